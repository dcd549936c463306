//! The event loop of one thread, which drives many connections.
//!
//! With one thread per connection, the machine would spend its time on context switches, and on a small one the server
//! would suffer. Instead, a thread waits with epoll, reads answers, sends the requests that have become possible or
//! due, and prepares the next ones. In the steady state, only decoding replies allocates memory.
//!
//! Small requests that are sent on one connection at the same time need one system call. A large one is sent at once.

use crate::load::connection::{EncodeBuffers, LoadConnection, Record};
use crate::load::distribution::Share;
use crate::load::outages::Outages;
use crate::load::redial::{self, Redialer};
use crate::load::schedule::Schedule;
use crate::load::socket::{TIMED_OUT, timespec};
use crate::load::tally::{Tallies, histogram, record};
use crate::plan::{LoopKind, Plan, Until};
use crate::protocol::Protocol;
use dkc::client::epoll_wait::epoll_wait;
use hdrhistogram::Histogram;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::fd::OwnedFd;
use std::num::NonZeroU64;
use std::time::{Duration, Instant};

/// A socket with more unsent bytes is flushed at once: the system call then costs little compared with the request.
const SEND_AT_ONCE_BYTES: usize = 4 << 10;
/// How often connections are checked for timeouts.
const TICK: Duration = Duration::from_millis(100);
/// Connections that one wait reports, at most.
const EVENTS_MAX: usize = 256;
/// Requests that an open loop sends before it checks for answers. Otherwise a generator that is too slow would fill all
/// connections, and mistake its own unread answers for a server without free slots.
const DUE_AT_ONCE_MAX: usize = 64;
/// A connection that has broken this often is not dialed again. Each break takes memory for its reason.
const BREAKS_MAX: usize = 1_000;
/// Random streams from 0 on are for connections, those from this number on for schedules.
const SCHEDULE_STREAM: u64 = 1 << 32;

/// How late the requests of an open loop were sent.
#[derive(Clone, Debug)]
pub(crate) struct Lateness {
    /// Delay that the generator caused: a connection had a free slot, and the request was still sent late.
    pub(crate) own: Histogram<u64>,
    /// Delay from any cause. It is included in the request's latency.
    pub(crate) all: Histogram<u64>,
}

impl Lateness {
    fn new() -> Lateness {
        Lateness { own: histogram(), all: histogram() }
    }

    /// Adds the figures of another thread.
    pub(crate) fn merge(&mut self, other: &Lateness) {
        for (sum, other) in [(&mut self.own, &other.own), (&mut self.all, &other.all)] {
            sum.add(other).expect("all histograms have the same bounds");
        }
    }
}

/// The results of one thread.
pub(crate) struct ThreadResults {
    /// Each connection's number and record.
    pub(crate) records: Vec<(usize, Record)>,
    pub(crate) tallies: Tallies,
    /// When the last answer arrived.
    pub(crate) last_answer: Option<Instant>,
    /// Only for an open loop.
    pub(crate) lateness: Option<Lateness>,
    /// CPU time of this thread.
    pub(crate) cpu_time: Duration,
    /// When its part of the run was over.
    pub(crate) end: Instant,
}

/// State of an open loop.
struct Open {
    schedule: Schedule,
    lateness: Lateness,
    /// Where the round-robin search for a connection with a free slot continues.
    search_from: usize,
    /// Whether a request is due, but no connection has a free slot.
    is_blocked: bool,
    /// Since when a connection has had a free slot.
    free_slot_since: Instant,
    /// Connections that were given requests and have to be flushed.
    to_flush: Vec<usize>,
}

/// The connections of one thread, and the state of its loop.
pub(crate) struct Generator<'a, P: Protocol> {
    plan: &'a Plan,
    /// This thread's position among all threads.
    share: Share,
    connections: Vec<LoadConnection<P>>,
    redialer: Redialer<'a, P>,
    outages: &'a Outages,
    buffers: EncodeBuffers<P::Writer>,
    epoll: OwnedFd,
    start: Instant,
    measure_from: Instant,
    /// Requests that this thread still has to measure, if the run ends after a number of requests.
    requests_left: u64,
    is_over: bool,
    tallies: Tallies,
    last_answer: Option<Instant>,
    next_tick: Instant,
}

impl<'a, P: Protocol> Generator<'a, P> {
    /// Creates the generator for one thread's share of the load.
    ///
    /// # Errors
    /// The kernel cannot create an epoll instance.
    pub(crate) fn new(
        plan: &'a Plan,
        share: Share,
        connections: Vec<LoadConnection<P>>,
        outages: &'a Outages,
        start: Instant,
    ) -> std::io::Result<Self> {
        let requests = if let Until::Requests(requests) = plan.until { requests } else { 0 };
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        for (position, connection) in connections.iter().enumerate() {
            epoll::add(&epoll, &connection.socket, EventData::new_u64(position as u64), EventFlags::IN)?;
        }
        Ok(Generator {
            plan,
            share,
            connections,
            redialer: Redialer::new(plan, outages),
            outages,
            buffers: EncodeBuffers::new(plan),
            epoll,
            start,
            measure_from: start + plan.warmup,
            requests_left: requests / share.of + u64::from(share.number < requests % share.of),
            is_over: false,
            tallies: Tallies::new(start + plan.warmup),
            last_answer: None,
            next_tick: start,
        })
    }

    /// Sends until the run is over, and waits for all answers.
    pub(crate) fn run(mut self) -> ThreadResults {
        let lateness = match self.plan.loop_kind {
            LoopKind::Closed => {
                self.run_closed();
                None
            }
            LoopKind::Open { rate, arrivals } => {
                let seed = self.plan.seed_of(SCHEDULE_STREAM + self.share.number);
                Some(self.run_open(Schedule::new(rate, arrivals, self.share, seed)))
            }
        };
        let cpu_time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
        let end = Instant::now();
        self.close_sessions();
        ThreadResults {
            records: self.connections.into_iter().map(|connection| (connection.number, connection.record)).collect(),
            tallies: self.tallies,
            last_answer: self.last_answer,
            lateness,
            cpu_time: Duration::try_from(cpu_time).unwrap_or_default(),
            end,
        }
    }

    /// Ends the sessions of all connections. Otherwise servers would keep them for hours, and run out of slots for those
    /// of applications. If that fails, they expire in the end.
    fn close_sessions(&mut self) {
        for (position, opened) in self.redialer.finish() {
            self.connections[position].resume(opened);
        }
        let deadline = Instant::now() + self.plan.timeout;
        let mut closing: Vec<_> = self.connections.iter_mut().filter(|connection| !connection.is_broken).collect();
        closing.retain_mut(|connection| connection.close());
        for connection in closing {
            let _ = connection.finish_close(deadline);
        }
    }

    fn run_closed(&mut self) {
        let mut events = Vec::with_capacity(EVENTS_MAX);
        (0..self.connections.len()).for_each(|position| self.fill(position));
        // Only an answer or a connection that is back makes room for the next request.
        while self.is_waiting() || (self.redialer.is_trying() && !self.has_ended(Instant::now())) {
            self.wait(&mut events, TICK);
            for event in events.drain(..) {
                let position = event.data.u64() as usize;
                self.read_answers(position);
                self.fill(position);
            }
            for position in self.resume() {
                self.fill(position);
            }
        }
    }

    /// Whether any request is in flight. Until the end of the run, the search stops at one of the first connections.
    fn is_waiting(&self) -> bool {
        self.connections.iter().any(|connection| connection.in_flight() > 0)
    }

    /// Sends as many requests as a connection has free slots for.
    fn fill(&mut self, position: usize) {
        while self.connections[position].has_free_slot(self.plan)
            && self.connections[position].prepare(self.plan, &mut self.buffers)
        {
            let now = Instant::now();
            let Some(measured) = self.admit(now) else { break };
            let connection = &mut self.connections[position];
            connection.submit(now, now, measured);
            if !connection.has_free_slot(self.plan) || connection.socket.unsent() >= SEND_AT_ONCE_BYTES {
                self.flush(position);
            }
            // Prepare the next request while this one is in flight.
            self.connections[position].prepare(self.plan, &mut self.buffers);
        }
        self.flush(position);
    }

    fn run_open(&mut self, schedule: Schedule) -> Lateness {
        // By default, the kernel wakes sleeping threads up to 50 microseconds late, to save power. If it refuses the
        // change, the run is only less precise.
        let _ = rustix::thread::set_current_timer_slack(NonZeroU64::new(1));
        let mut open = Open {
            schedule,
            lateness: Lateness::new(),
            search_from: 0,
            is_blocked: false,
            free_slot_since: self.start,
            to_flush: Vec::with_capacity(DUE_AT_ONCE_MAX),
        };
        for connection in &mut self.connections {
            connection.prepare(self.plan, &mut self.buffers);
        }
        let mut events = Vec::with_capacity(EVENTS_MAX);
        loop {
            self.send_due(&mut open);
            if self.is_over && !self.is_waiting() {
                break;
            }
            let next = self.start + open.schedule.next();
            let idle = if self.is_over || open.is_blocked {
                TICK
            } else {
                next.saturating_duration_since(Instant::now()).min(TICK)
            };
            self.wait(&mut events, idle);
            for event in events.drain(..) {
                let position = event.data.u64() as usize;
                self.read_answers(position);
                self.flush_and_unblock(position, &mut open);
            }
            for position in self.resume() {
                self.flush_and_unblock(position, &mut open);
            }
        }
        open.lateness
    }

    fn flush_and_unblock(&mut self, position: usize, open: &mut Open) {
        self.flush(position);
        if open.is_blocked && self.connections[position].has_free_slot(self.plan) {
            open.is_blocked = false;
            open.free_slot_since = Instant::now();
        }
    }

    /// Assigns the requests that are due to connections with free slots, and sends them. Requests that were due before
    /// the end of the run are sent even after it: leaving them out would hide the longest waits.
    fn send_due(&mut self, open: &mut Open) {
        while !self.is_over && open.to_flush.len() < DUE_AT_ONCE_MAX {
            let (due, now) = (self.start + open.schedule.next(), Instant::now());
            if due > now || self.has_ended(due) {
                break;
            }
            let Some(position) = self.next_free_connection(open) else { break };
            let Some(measured) = self.admit(due) else { break };
            open.schedule.advance();
            let connection = &mut self.connections[position];
            connection.submit(due, now, measured);
            if connection.socket.unsent() >= SEND_AT_ONCE_BYTES {
                self.flush(position);
            }
            open.to_flush.push(position);
            if measured {
                record(&mut open.lateness.own, now - due.max(open.free_slot_since).min(now));
                record(&mut open.lateness.all, now - due);
            }
        }
        for position in open.to_flush.drain(..) {
            self.flush(position);
            self.connections[position].prepare(self.plan, &mut self.buffers);
        }
    }

    /// The next connection, round robin, that has a free slot and a request to send.
    fn next_free_connection(&mut self, open: &mut Open) -> Option<usize> {
        let count = self.connections.len();
        let mut may_have_later = false;
        for step in 0..count {
            let position = (open.search_from + step) % count;
            let connection = &mut self.connections[position];
            if connection.is_broken {
                continue;
            }
            if !connection.has_free_slot(self.plan) {
                may_have_later = true;
            } else if connection.prepare(self.plan, &mut self.buffers) {
                open.search_from = position + 1;
                return Some(position);
            }
        }
        may_have_later |= self.redialer.is_trying();
        open.is_blocked = may_have_later;
        self.is_over |= !may_have_later;
        None
    }

    /// Whether the run is over for a request at this time.
    fn has_ended(&mut self, moment: Instant) -> bool {
        self.is_over |= moment >= self.measure_from
            && match self.plan.until {
                Until::Elapsed(duration) => moment >= self.measure_from + duration,
                Until::Requests(_) => self.requests_left == 0,
                Until::Exhausted => false,
            };
        self.is_over |= self.plan.stop_at.get().is_some_and(|stop_at| moment >= *stop_at);
        self.is_over
    }

    /// Whether a request at this time is part of the run, and if so, whether it is measured.
    fn admit(&mut self, moment: Instant) -> Option<bool> {
        if self.has_ended(moment) {
            return None;
        }
        let measured = moment >= self.measure_from;
        self.requests_left = self.requests_left.saturating_sub(u64::from(measured));
        Some(measured)
    }

    /// Waits until connections are readable or writable, or until the time is over. Also checks for timeouts.
    fn wait(&mut self, events: &mut Vec<Event>, time: Duration) {
        let time = if self.redialer.is_empty() { time } else { time.min(redial::POLL) };
        match epoll_wait(&self.epoll, events, Some(&timespec(time))) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => (0..self.connections.len()).for_each(|position| self.fail(position, &error.to_string())),
        }
        let now = Instant::now();
        if now < self.next_tick {
            return;
        }
        self.next_tick = now + TICK;
        self.share_last_answer();
        for position in 0..self.connections.len() {
            let connection = &self.connections[position];
            if connection.in_flight() > 0 && now.saturating_duration_since(connection.last_progress) > self.plan.timeout
            {
                self.fail(position, TIMED_OUT);
            }
        }
    }

    /// Reads answers from a connection.
    fn read_answers(&mut self, position: usize) {
        let connection = &mut self.connections[position];
        if connection.is_broken {
            return;
        }
        match connection.receive(self.plan, &mut self.tallies) {
            Ok(()) => self.last_answer = self.last_answer.max(Some(connection.last_progress)),
            Err(reason) => self.fail(position, &reason),
        }
    }

    /// Sends as much as a connection accepts. If something is left, epoll reports when it accepts more.
    fn flush(&mut self, position: usize) {
        let connection = &mut self.connections[position];
        if connection.is_broken || (connection.socket.unsent() == 0 && !connection.is_send_buffer_full) {
            return;
        }
        let sent = connection.socket.flush();
        let is_send_buffer_full = connection.socket.unsent() > 0;
        let result = sent.and_then(|()| {
            if std::mem::replace(&mut connection.is_send_buffer_full, is_send_buffer_full) == is_send_buffer_full {
                return Ok(());
            }
            let flags = if is_send_buffer_full { EventFlags::IN | EventFlags::OUT } else { EventFlags::IN };
            let data = EventData::new_u64(position as u64);
            epoll::modify(&self.epoll, &connection.socket, data, flags).map_err(|error| error.to_string())
        });
        if let Err(reason) = result {
            // The received bytes may contain answers, and the reason.
            self.read_answers(position);
            self.fail(position, &reason);
        }
    }

    fn fail(&mut self, position: usize, reason: &str) {
        self.share_last_answer();
        let connection = &mut self.connections[position];
        if connection.is_broken {
            return;
        }
        // The socket is not waited for any more. If removing it fails, closing it soon does the same.
        let _ = epoll::delete(&self.epoll, &connection.socket);
        connection.fail(self.plan, &mut self.tallies, reason);
        if self.plan.redials {
            self.outages.note_break(self.plan, &connection.address, reason);
            if connection.record.failures.len() < BREAKS_MAX {
                self.redialer.add(position, connection.address.clone());
            }
        }
    }

    /// Tells all threads that the cluster still replies, so that they go on dialing.
    fn share_last_answer(&self) {
        if let Some(at) = self.last_answer {
            self.outages.note_answer(at);
        }
    }

    /// Takes the connections that are back into the loop. Returns their positions.
    #[inline]
    fn resume(&mut self) -> Vec<usize> {
        let mut positions = Vec::new();
        if self.redialer.is_empty() {
            return positions;
        }
        for (position, opened) in self.redialer.poll() {
            self.connections[position].resume(opened);
            let data = EventData::new_u64(position as u64);
            match epoll::add(&self.epoll, &self.connections[position].socket, data, EventFlags::IN) {
                Ok(()) => positions.push(position),
                Err(error) => self.fail(position, &error.to_string()),
            }
        }
        positions
    }
}
