//! Dials broken connections again. Each attempt has a thread, so the other connections keep their load meanwhile.

use crate::load::outages::Outages;
use crate::load::socket::Socket;
use crate::plan::Plan;
use crate::protocol::Protocol;
use dkc::client::ClientError;
use std::collections::VecDeque;
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

/// How often attempts are started and collected.
pub(crate) const POLL: Duration = Duration::from_millis(10);
/// The pause before an attempt. It doubles after each failure.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// Attempts of one generator thread that run at the same time.
const ATTEMPTS_MAX: usize = 64;

/// A broken connection.
struct Broken {
    /// Its position among the connections of the thread.
    position: usize,
    address: String,
    pause: Duration,
    dial_at: Instant,
}

type Attempt<P> = JoinHandle<Result<(Socket, P), ClientError>>;

/// The broken connections of one generator thread.
pub(crate) struct Redialer<'a, P> {
    plan: &'a Plan,
    outages: &'a Outages,
    /// In the order of their last failures, so a node that hangs cannot take all attempts.
    pausing: VecDeque<Broken>,
    dialing: Vec<(Broken, Attempt<P>)>,
    poll_at: Instant,
}

impl<'a, P: Protocol> Redialer<'a, P> {
    pub(crate) fn new(plan: &'a Plan, outages: &'a Outages) -> Self {
        Redialer { plan, outages, pausing: VecDeque::new(), dialing: Vec::new(), poll_at: Instant::now() }
    }

    pub(crate) fn add(&mut self, position: usize, address: String) {
        self.pausing.push_back(Broken { position, address, pause: PAUSE_MIN, dial_at: Instant::now() + PAUSE_MIN });
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.pausing.is_empty() && self.dialing.is_empty()
    }

    /// Whether a broken connection may come back. A node may take any time for its restart while other nodes reply. If
    /// no node replies, the plan's timeout ends the wait.
    pub(crate) fn is_trying(&self) -> bool {
        !self.is_empty() && self.outages.last_answer().elapsed() <= self.plan.timeout
    }

    /// Starts the attempts that are due. Returns the connections that were opened, with their positions.
    pub(crate) fn poll(&mut self) -> Vec<(usize, (Socket, P))> {
        let (now, mut opened) = (Instant::now(), Vec::new());
        if now < self.poll_at {
            return opened;
        }
        self.poll_at = now + POLL;

        let finished: Vec<_> = self.dialing.extract_if(.., |(_, attempt)| attempt.is_finished()).collect();
        for (broken, attempt) in finished {
            match attempt.join().expect("dialing does not panic") {
                Ok(connection) => {
                    self.outages.note_return(self.plan, &broken.address);
                    opened.push((broken.position, connection));
                }
                Err(error) => self.back_off(broken, error.to_string()),
            }
        }

        if self.is_trying() {
            for broken in std::mem::take(&mut self.pausing) {
                if broken.dial_at <= now && self.dialing.len() < ATTEMPTS_MAX {
                    self.dial(broken);
                } else {
                    self.pausing.push_back(broken);
                }
            }
        }
        opened
    }

    fn dial(&mut self, broken: Broken) {
        let (plan, address) = (self.plan.clone(), broken.address.clone());
        let open = move || P::open(&plan, &address, Instant::now() + plan.dial_timeout);
        match Builder::new().name("redial".to_owned()).spawn(open) {
            Ok(attempt) => self.dialing.push((broken, attempt)),
            Err(error) => self.back_off(broken, format!("cannot start a thread to dial: {error}")),
        }
    }

    fn back_off(&mut self, broken: Broken, error: String) {
        self.outages.note_failed_dial(self.plan, &broken.address, error);
        let pause = (broken.pause * 2).min(PAUSE_MAX);
        self.pausing.push_back(Broken { pause, dial_at: Instant::now() + pause, ..broken });
    }

    /// Waits for the attempts that still run. Returns the connections that they open, whose sessions must be closed.
    pub(crate) fn finish(&mut self) -> Vec<(usize, (Socket, P))> {
        let join = |(broken, attempt): (Broken, Attempt<P>)| Some((broken.position, attempt.join().ok()?.ok()?));
        self.dialing.drain(..).filter_map(join).collect()
    }
}
