//! What other threads tell a store: messages of the other stores of its node, status requests, and the server's phase.
//!
//! A sender locks the mailbox for a moment, and writes to an eventfd only if the store sleeps. So messages between busy
//! stores cost no system call. A store never waits for another one, or two busy stores could deadlock:
//!
//! - *Requests* are refused once `REQUESTS_MAX` of the same store wait (backpressure); the gateway then answers
//!   `Overloaded`. Parts to forward and TopK rounds have a limit of their own. A batch is judged as a whole.
//! - *Everything else* is always accepted. Each answer ends a part that another store's gateway waits for, so there are
//!   never more than those gateways admit ([`STORE_REQUESTS_MAX`](crate::types::limits::STORE_REQUESTS_MAX) requests
//!   and [`STORE_REQUEST_BYTES_MAX`](crate::types::limits::STORE_REQUEST_BYTES_MAX) bytes each).

use std::collections::VecDeque;
use std::io;
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::{Mutex, MutexGuard, PoisonError, mpsc};

use rustix::event::{EventfdFlags, eventfd};
use tokio::sync::oneshot;

use crate::cluster::control::ControlMessage;
use crate::gateway::GatewayMessage;
use crate::runtime::reactor::metrics::StoreReport;
use crate::runtime::reactor::phase::Phase;
use crate::runtime::reactor::places::Place;
use crate::store::output::Broadcast;
use crate::store::part::{PartReply, PartRequest, PartResult, Ticket};
use crate::store::scrub::{ScrubReport, ScrubTarget};
use crate::tls::Tunnel;
use crate::types::calendar::UtcOffsets;
use crate::types::error::ErrorCode;
use crate::types::ids::{Micros, StoreId};
use crate::types::limits::ADMIN_CONNECTIONS_MAX;

/// How many parts of one store's requests may wait in the mailbox of another one.
pub(crate) const REQUESTS_MAX: usize = 2_048;
/// The same for parts to forward and for rounds, in bytes. One forwarder may get small parts for thousands of shards.
pub(crate) const GATEWAY_REQUEST_BYTES_MAX: usize = 16 << 20;

/// A message from one store to another of the same node.
#[derive(Debug)]
pub enum MeshMessage {
    /// A part for a shard of the receiving store.
    Request(PartRequest),
    /// The answer to a part of the receiving store's gateway.
    Reply(PartReply),
    /// A message for the receiving store's gateway.
    Gateway(GatewayMessage),
    /// What all stores of the node have to learn.
    Broadcast(Broadcast),
    /// A message from or to the cluster's controller.
    Control(ControlMessage),
    /// A client that speaks the Redis protocol, and what it has sent so far. The receiving store serves it.
    RedisClient(Box<MovedSocket>, Vec<u8>),
    /// From the store's own reader of time zones: the offsets that a request waits for.
    Zone(Ticket, Option<UtcOffsets>),
}

impl MeshMessage {
    /// The answer to a request that has not reached its store. `None` for other messages.
    pub(super) fn overloaded(&self) -> Option<MeshMessage> {
        match self {
            &MeshMessage::Request(PartRequest { ticket, shard, .. }) => {
                let body = PartResult::Refused { code: ErrorCode::Overloaded };
                Some(MeshMessage::Reply(PartReply { ticket, shard, body }))
            }
            MeshMessage::Gateway(message) => message.overloaded().map(MeshMessage::Gateway),
            _ => None,
        }
    }

    /// Bytes of keys and counts in an answer.
    #[must_use]
    pub fn reply_bytes(&self) -> usize {
        match self {
            MeshMessage::Reply(reply) => reply.bytes(),
            MeshMessage::Gateway(message) => message.reply_bytes(),
            _ => 0,
        }
    }
}

/// What the scrubber has to read of a store.
#[derive(Debug)]
pub struct ScrubList {
    /// The files.
    pub targets: Vec<ScrubTarget>,
    /// Whether their file system has direct I/O.
    pub direct_io: bool,
}

/// A message from the scrubber. It reports only after the store has listed its files, so these are bounded.
#[derive(Debug)]
pub enum ScrubMessage {
    /// A pass begins.
    List(mpsc::Sender<ScrubList>),
    /// What it has found.
    Report(ScrubReport),
}

/// A client's socket on its way to another store.
#[derive(Debug)]
pub struct MovedSocket {
    /// The socket.
    pub stream: TcpStream,
    /// Its TLS state, if it has one.
    pub tunnel: Option<Tunnel>,
    /// Bytes that have to be sent first, as they are.
    pub unsent: Vec<u8>,
    /// Its place among the connections of the node, if it has one already.
    pub place: Option<Place>,
    /// When another store accepted it. The time for a login counts from then.
    pub accepted_at: Option<Micros>,
}

/// The mailbox of one store.
#[derive(Debug)]
pub struct Mailbox {
    /// Ends the store's sleep.
    eventfd: OwnedFd,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    mail: Mail,
    /// How many of the messages are requests, by the store that sent them.
    requests: Vec<WaitingRequests>,
    /// Whether the store sleeps, or is about to: the next sender has to wake it.
    is_asleep: bool,
    /// How often a sender had to.
    wakeups: u64,
}

/// The requests of one sender in a mailbox.
#[derive(Clone, Copy, Debug, Default)]
struct WaitingRequests {
    for_store: usize,
    gateway_bytes: usize,
}

/// What a store has been told.
#[derive(Debug, Default)]
pub struct Mail {
    /// Messages from other stores of the node, in the order in which each of them sent its own.
    pub messages: VecDeque<(StoreId, MeshMessage)>,
    /// Tasks that wait for the store's status.
    pub status_requests: Vec<oneshot::Sender<StoreReport>>,
    /// Messages from the scrubber.
    pub scrub: Vec<ScrubMessage>,
    /// The phase that the server has entered last.
    pub phase: Option<Phase>,
}

impl Mail {
    /// Whether there is nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.status_requests.is_empty() && self.scrub.is_empty() && self.phase.is_none()
    }
}

impl Mailbox {
    /// An empty mailbox.
    ///
    /// # Errors
    /// If the process cannot open another file descriptor.
    pub fn new() -> io::Result<Mailbox> {
        let eventfd = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        Ok(Mailbox { eventfd, state: Mutex::default() })
    }

    /// What the store has to watch while it sleeps.
    #[must_use]
    pub fn eventfd(&self) -> BorrowedFd<'_> {
        self.eventfd.as_fd()
    }

    /// Sends a single message, from a thread that runs no store.
    pub(crate) fn send(&self, from: StoreId, message: MeshMessage) {
        self.change(|state| state.mail.messages.push_back((from, message)));
    }

    /// Sends the messages of a turn of a store. Requests of which too many wait already stay in `batch`.
    pub(super) fn send_batch(&self, from: StoreId, batch: &mut Vec<MeshMessage>) {
        self.change(|state| {
            let sender = usize::from(from.0);
            if state.requests.len() <= sender {
                state.requests.resize(sender + 1, WaitingRequests::default());
            }
            let waiting = &mut state.requests[sender];

            // Only earlier batches count: a receiver that keeps up refuses nothing, however large a batch is.
            let store_has_room = waiting.for_store < REQUESTS_MAX;
            let gateway_has_room = waiting.gateway_bytes < GATEWAY_REQUEST_BYTES_MAX;
            let admit = |message: &mut MeshMessage| {
                let (has_room, used, size) = match message {
                    MeshMessage::Request(_) => (store_has_room, &mut waiting.for_store, 1),
                    MeshMessage::Gateway(GatewayMessage::Forward(_, part)) => {
                        (gateway_has_room, &mut waiting.gateway_bytes, part.bytes())
                    }
                    MeshMessage::Gateway(GatewayMessage::Round(_)) => {
                        (gateway_has_room, &mut waiting.gateway_bytes, size_of::<MeshMessage>())
                    }
                    _ => return true,
                };
                *used += if has_room { size } else { 0 };
                has_room
            };
            state.mail.messages.extend(batch.extract_if(.., admit).map(|message| (from, message)));
        });
    }

    /// Asks for a report, which comes through the channel. If the channel is closed instead, too many others have asked
    /// since.
    pub fn ask_status(&self, reply_to: oneshot::Sender<StoreReport>) {
        self.change(|state| {
            // A store that is still opening answers nobody, so the queue must be bounded.
            if state.mail.status_requests.len() >= ADMIN_CONNECTIONS_MAX {
                state.mail.status_requests.remove(0);
            }
            state.mail.status_requests.push(reply_to);
        });
    }

    /// Asks for the files to scrub. An earlier request that still waits is dropped.
    pub fn request_scrub_list(&self, reply_to: mpsc::Sender<ScrubList>) {
        self.change(|state| {
            state.mail.scrub.retain(|message| matches!(message, ScrubMessage::Report(_)));
            state.mail.scrub.push(ScrubMessage::List(reply_to));
        });
    }

    /// Tells the store what the scrubber has found.
    pub fn report_scrub(&self, report: ScrubReport) {
        self.change(|state| state.mail.scrub.push(ScrubMessage::Report(report)));
    }

    /// The server has entered a phase.
    pub(crate) fn enter(&self, phase: Phase) {
        self.change(|state| state.mail.phase = Some(phase));
    }

    /// Says that the store is about to sleep. False if it must not, because there is mail.
    pub fn fall_asleep(&self) -> bool {
        let mut state = self.state();
        state.is_asleep = state.mail.is_empty();
        state.is_asleep
    }

    /// Takes what has come; messages only if all earlier ones were handled. The store is awake from now on.
    pub fn take(&self, mail: &mut Mail) {
        let mut state = self.state();
        state.is_asleep = false;
        mail.phase = state.mail.phase.take().or(mail.phase);
        mail.status_requests.append(&mut state.mail.status_requests);
        if !state.mail.scrub.is_empty() {
            mail.scrub.append(&mut state.mail.scrub);
        }
        if mail.messages.is_empty() && !state.mail.messages.is_empty() {
            std::mem::swap(&mut mail.messages, &mut state.mail.messages);
            state.requests.fill(WaitingRequests::default());
        }
    }

    /// How often another thread has woken the store.
    #[must_use]
    pub fn wakeups(&self) -> u64 {
        self.state().wakeups
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let (result, was_asleep) = {
            let mut state = self.state();
            state.wakeups += u64::from(state.is_asleep);
            (change(&mut state), std::mem::take(&mut state.is_asleep))
        };
        if was_asleep {
            // Adding 1 to a 64-bit counter fails only if it is nearly full, and nobody lives to see that.
            let _ = rustix::io::write(&self.eventfd, &1_u64.to_ne_bytes());
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use crate::runtime::reactor::inbox::Inbox;
    use std::sync::Arc;

    use crate::runtime::reactor::mailbox::*;
    use crate::types::ids::SessionId;

    const PATIENCE: Duration = Duration::from_secs(60);

    fn number(mail: &mut Mail) -> Option<u64> {
        match mail.messages.pop_front()? {
            (_, MeshMessage::Broadcast(Broadcast::SessionsExpired(SessionId(number)))) => Some(number),
            other => panic!("nobody said {other:?}"),
        }
    }

    /// Waits as a driver does, and returns the next message.
    fn next(mailbox: &Mailbox, inbox: &Inbox, mail: &mut Mail) -> u64 {
        loop {
            if let Some(number) = number(mail) {
                return number;
            }
            let began = Instant::now();
            inbox.wait(if mailbox.fall_asleep() { PATIENCE } else { Duration::ZERO });
            assert!(began.elapsed() < PATIENCE, "a wake-up was lost");
            mailbox.take(mail);
        }
    }

    /// Two stores answer each other, and each sleeps whenever it finds nothing.
    #[test]
    fn no_message_is_left_with_a_sleeping_store() {
        const ROUNDS: u64 = 20_000;
        let mailboxes = [(); 2].map(|()| Arc::new(Mailbox::new().expect("a descriptor")));
        let play = |here: usize| {
            let mailboxes = mailboxes.clone();
            move || {
                let (mut mail, inbox) = (Mail::default(), Inbox::new().expect("a descriptor"));
                inbox.epoll().add_eventfd(mailboxes[here].eventfd()).expect("room");
                for round in 0..ROUNDS {
                    mailboxes[1 - here].send(
                        StoreId(here as u16),
                        MeshMessage::Broadcast(Broadcast::SessionsExpired(SessionId(round))),
                    );
                    assert_eq!(next(&mailboxes[here], &inbox, &mut mail), round);
                }
            }
        };
        let other = std::thread::spawn(play(1));
        play(0)();
        other.join().expect("it ends, too");
    }

    #[test]
    fn only_the_first_message_for_a_sleeping_store_wakes_it() {
        let mailbox = Mailbox::new().expect("a descriptor");
        assert!(mailbox.fall_asleep());
        (1..4).for_each(|number| {
            mailbox.send(StoreId(1), MeshMessage::Broadcast(Broadcast::SessionsExpired(SessionId(number))));
        });
        assert_eq!(mailbox.wakeups(), 1);
    }

    #[test]
    fn a_sleeping_store_hears_of_a_phase_and_of_status_requests() {
        let (mailbox, inbox) = (Mailbox::new().expect("a descriptor"), Inbox::new().expect("a descriptor"));
        inbox.epoll().add_eventfd(mailbox.eventfd()).expect("room");
        assert!(mailbox.fall_asleep());
        mailbox.enter(Phase::Serving);
        inbox.wait(PATIENCE);
        let mut mail = Mail::default();
        mailbox.take(&mut mail);
        assert_eq!(mail.phase, Some(Phase::Serving));
        let ask = |_| {
            let (tell, told) = oneshot::channel();
            mailbox.ask_status(tell);
            told
        };
        let told: Vec<_> = (0..2 * ADMIN_CONNECTIONS_MAX).map(ask).collect();
        assert!(!mailbox.fall_asleep());
        mailbox.take(&mut mail);
        assert_eq!(mail.status_requests.len(), ADMIN_CONNECTIONS_MAX);
        mail.status_requests.clear();
        assert!(told.into_iter().all(|told| told.blocking_recv().is_err()));
    }
}
