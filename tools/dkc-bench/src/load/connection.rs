//! One connection under load: its next request, the requests in flight, and the results of the others.
//!
//! The next request is always encoded in advance, while earlier ones are in flight. So encoding is not part of any
//! latency, and the server does not wait for it.

use crate::load::ledger::{Attempt, Ledger};
use crate::load::mix::Operation;
use crate::load::outages::place;
use crate::load::socket::Socket;
use crate::load::stream::{KeyColumn, RequestStream};
use crate::load::tally::Tallies;
use crate::plan::Plan;
use crate::protocol::{Answer, Events, Protocol, Request};
use dkc::types::error::ErrorCode;
use dkc::types::ids::UnixSeconds;
use dkc::types::keys::PackedKeys;
use dkc::types::limits::CONNECTION_REQUESTS_MAX;
use std::iter::repeat_n;
use std::time::Instant;

/// How many requests have an id at the same time: those in flight, and the next one.
const SLOTS_MAX: u64 = (CONNECTION_REQUESTS_MAX as u64 + 1).next_power_of_two();

/// What one connection did.
#[derive(Debug, Default)]
pub(crate) struct Record {
    /// Requests given to the socket, including those of the warm-up.
    pub(crate) sent: u64,
    /// What became of its increments and events. Only kept for a validation.
    pub(crate) ledger: Ledger,
    /// For each time that the connection broke: its node, and the reason.
    pub(crate) failures: Vec<String>,
}

/// A request in flight.
#[derive(Clone, Copy, Debug)]
struct InFlight {
    /// Its number among the requests of this connection, from 0.
    number: u64,
    operation: Operation,
    keys: usize,
    /// The time of its events, if the namespace has periods.
    time: Option<UnixSeconds>,
    /// When its latency starts.
    since: Instant,
    measured: bool,
}

/// Requests in flight, by id. An id consists of the slot's position and the request's number. So a request is found
/// without a search, and ids that are repeated or were never used are detected.
#[derive(Debug, Default)]
struct Slots {
    /// Grows to the highest number of requests in flight so far, which is low if there are many connections.
    slots: Vec<Option<InFlight>>,
    free: Vec<usize>,
    in_flight: usize,
}

impl Slots {
    fn reserve(&mut self) -> usize {
        self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            debug_assert!(self.slots.len() as u64 <= SLOTS_MAX, "an id for each request in flight, and for the next");
            self.slots.len() - 1
        })
    }

    fn id(slot: usize, number: u64) -> u64 {
        // Never 0, which is the id of a connection's first request.
        (number + 1) * SLOTS_MAX + slot as u64
    }

    fn take(&mut self, id: u64) -> Option<InFlight> {
        let slot = (id % SLOTS_MAX) as usize;
        let request = self.slots.get_mut(slot)?.take_if(|request| Slots::id(slot, request.number) == id)?;
        self.free.push(slot);
        self.in_flight -= 1;
        Some(request)
    }
}

/// The next request: encoded, but not yet given to the socket.
#[derive(Clone, Copy, Debug)]
struct Next {
    slot: usize,
    operation: Operation,
    keys: usize,
    time: Option<UnixSeconds>,
}

/// Buffers for encoding requests, shared by all connections of a thread.
#[derive(Debug)]
pub(crate) struct EncodeBuffers<W> {
    writer: W,
    column: KeyColumn,
    deltas: Vec<i64>,
    ids: PackedKeys,
    /// For top requests.
    no_keys: PackedKeys,
}

impl<W: Default> EncodeBuffers<W> {
    pub(crate) fn new(plan: &Plan) -> EncodeBuffers<W> {
        let (writer, column) = (W::default(), KeyColumn::new(plan));
        EncodeBuffers { writer, column, deltas: Vec::new(), ids: PackedKeys::default(), no_keys: PackedKeys::default() }
    }
}

/// One connection under load.
pub(crate) struct LoadConnection<P: Protocol> {
    /// The connection's number, from 0.
    pub(crate) number: usize,
    pub(crate) address: String,
    pub(crate) socket: Socket,
    /// Whether the socket has failed, and was not replaced yet.
    pub(crate) is_broken: bool,
    pub(crate) record: Record,
    /// When the last answer arrived, or, if that is later, when the first request was sent after a time with none in
    /// flight.
    pub(crate) last_progress: Instant,
    /// Whether the socket's send buffer is full.
    pub(crate) is_send_buffer_full: bool,
    protocol: P,
    stream: RequestStream,
    slots: Slots,
    /// The operation of the request that was taken from the stream and not sent yet, and the numbers of its keys. After a
    /// break it is encoded again, because the validation expects every request of the stream.
    drawn: Option<Operation>,
    numbers: Vec<u64>,
    next: Option<Next>,
    frame: Vec<u8>,
}

impl<P: Protocol> LoadConnection<P> {
    pub(crate) fn new(plan: &Plan, number: usize, address: &str, (socket, protocol): (Socket, P)) -> Self {
        LoadConnection {
            number,
            address: address.to_owned(),
            socket,
            is_broken: false,
            record: Record::default(),
            last_progress: Instant::now(),
            is_send_buffer_full: false,
            protocol,
            stream: RequestStream::new(plan, number),
            slots: Slots::default(),
            drawn: None,
            numbers: Vec::new(),
            next: None,
            frame: Vec::new(),
        }
    }

    /// Number of requests without an answer.
    pub(crate) fn in_flight(&self) -> usize {
        self.slots.in_flight
    }

    /// Whether another request may be sent.
    pub(crate) fn has_free_slot(&self, plan: &Plan) -> bool {
        self.slots.in_flight < plan.depth && self.protocol.has_free_slot() && !self.is_broken
    }

    /// Encodes the next request, unless that is done already. Returns whether there is one.
    pub(crate) fn prepare(&mut self, plan: &Plan, buffers: &mut EncodeBuffers<P::Writer>) -> bool {
        if self.next.is_some() || !self.protocol.has_free_slot() || self.is_broken {
            return self.next.is_some();
        }
        if self.drawn.is_none() {
            self.numbers.clear();
            self.drawn = self.stream.next(|number| self.numbers.push(number));
        }
        let Some(operation) = self.drawn else { return false };

        let EncodeBuffers { writer, column, deltas, ids, no_keys } = buffers;
        column.clear();
        self.numbers.iter().for_each(|&number| column.push(number));
        let keys = if operation == Operation::Top { no_keys } else { column.keys() };
        deltas.resize(keys.len(), 1);

        let events = if operation == Operation::Event {
            plan.event_ids.fill(ids, self.number, self.record.sent, keys.len());
            Some(Events { ids, time: plan.clock.map(|clock| clock.event_time(Instant::now())) })
        } else {
            None
        };

        let slot = self.slots.reserve();
        let request =
            Request { operation, keys, deltas, events, want_values: plan.want_values, top_keys: plan.top_keys };
        self.protocol.write(writer, &mut self.frame, Slots::id(slot, self.record.sent), &request);
        self.next = Some(Next { slot, operation, keys: keys.len(), time: events.and_then(|events| events.time) });
        true
    }

    /// Gives the next request to the socket, which still has to send it.
    pub(crate) fn submit(&mut self, since: Instant, now: Instant, measured: bool) {
        let Next { slot, operation, keys, time } = self.next.take().expect("prepared");
        self.drawn = None;
        self.slots.slots[slot] = Some(InFlight { number: self.record.sent, operation, keys, time, since, measured });
        if self.slots.in_flight == 0 {
            self.last_progress = now;
        }
        self.slots.in_flight += 1;
        self.record.sent += 1;
        self.socket.push(&mut self.frame);
    }

    /// Reads what has arrived, and records the answers.
    ///
    /// # Errors
    /// The reason why the connection cannot be used any longer.
    pub(crate) fn receive(&mut self, plan: &Plan, tallies: &mut Tallies) -> Result<(), String> {
        if !self.socket.read()? {
            return Ok(());
        }
        let now = Instant::now();
        while let Some((id, answer)) = self.protocol.next_answer(self.socket.received())? {
            let request =
                self.slots.take(id).ok_or_else(|| format!("a reply to request {id}, which is not in flight"))?;
            if !answer.fits(request.operation, request.keys) {
                self.note_whole(plan, tallies, &request, ErrorCode::Unknown);
                return Err(format!("the reply to request {id} does not match the request"));
            }
            self.last_progress = now;
            self.note(plan, tallies, &request, answer, now);
        }
        Ok(())
    }

    /// Marks the connection as broken. The requests in flight will never be answered.
    pub(crate) fn fail(&mut self, plan: &Plan, tallies: &mut Tallies, reason: &str) {
        let requests: Vec<InFlight> = self.slots.slots.iter_mut().filter_map(Option::take).collect();
        requests.iter().for_each(|request| self.note_whole(plan, tallies, request, ErrorCode::Unknown));
        (self.slots, self.next, self.is_broken) = (Slots::default(), None, true);
        self.frame.clear();
        self.socket.shut_down();
        self.record.failures.push(format!("{}: {reason}", place(plan.node_at(&self.address), &self.address)));
    }

    /// Replaces the socket of a broken connection. The new socket still has to send the end of the old session.
    pub(crate) fn resume(&mut self, (socket, protocol): (Socket, P)) {
        (self.socket, self.is_broken, self.is_send_buffer_full) = (socket, false, false);
        std::mem::replace(&mut self.protocol, protocol).close(&mut self.frame);
        self.socket.push(&mut self.frame);
    }

    /// Sends the request that ends the session, if there is one. Returns whether there will be an answer.
    pub(crate) fn close(&mut self) -> bool {
        // The next request may be encoded already, but it was never sent.
        self.frame.clear();
        let has_session = self.protocol.close(&mut self.frame);
        self.socket.push(&mut self.frame);
        has_session && self.socket.flush().is_ok()
    }

    /// Waits for the answer to [`close`](Self::close).
    ///
    /// # Errors
    /// There was none.
    pub(crate) fn finish_close(&mut self, deadline: Instant) -> Result<(), String> {
        self.protocol.finish_close(&mut self.socket, deadline)
    }

    fn note(&mut self, plan: &Plan, tallies: &mut Tallies, request: &InFlight, answer: Answer, now: Instant) {
        let keys = match answer {
            Answer::Refused(code) => return self.note_whole(plan, tallies, request, code),
            Answer::Acknowledged { keys } | Answer::Counts { keys, .. } | Answer::Top { keys } => keys,
            Answer::Each(_) => 0,
        };
        if request.measured {
            let operation = request.operation;
            tallies.note_answer(operation, now, now.saturating_duration_since(request.since));
            tallies.note_keys(operation, now, ErrorCode::Ok, keys as u64);
            match &answer {
                Answer::Counts { found, .. } => tallies.of_mut(operation).found += *found as u64,
                Answer::Each(codes) => tallies.note_each(operation, now, codes),
                _ => {}
            }
        }
        if let Answer::Each(codes) = answer {
            self.remember(plan, request, codes.iter().copied());
        }
    }

    /// Records a request that was refused as a whole, or whose outcome is unknown.
    fn note_whole(&mut self, plan: &Plan, tallies: &mut Tallies, request: &InFlight, code: ErrorCode) {
        if request.measured {
            tallies.note_keys(request.operation, Instant::now(), code, request.keys.max(1) as u64);
        }
        self.remember(plan, request, repeat_n(code, request.keys));
    }

    fn remember(&mut self, plan: &Plan, request: &InFlight, mut codes: impl Iterator<Item = ErrorCode> + Clone) {
        if !plan.validate || !request.operation.counts() {
            return;
        }
        let ledger = &mut self.record.ledger;
        ledger.note(request.number * plan.batch as u64, codes.clone());
        if request.operation == Operation::Event && codes.any(|code| code == ErrorCode::Unknown) {
            ledger.note_unanswered(request.number, Attempt { since: request.since, time: request.time });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_id_is_found_once() {
        let mut slots = Slots::default();
        let mut ids = Vec::new();
        for number in 0..3 {
            let slot = slots.reserve();
            let request = InFlight {
                number,
                operation: Operation::Get,
                keys: 1,
                time: None,
                since: Instant::now(),
                measured: true,
            };
            slots.slots[slot] = Some(request);
            slots.in_flight += 1;
            ids.push(Slots::id(slot, number));
        }
        assert!(slots.take(ids[1] + SLOTS_MAX).is_none(), "the slot with another number");
        assert!(slots.take(ids[1] + 3).is_none(), "no such slot in use");
        assert!(slots.take(0).is_none());
        assert_eq!(slots.take(ids[1]).expect("in flight").number, 1);
        assert!(slots.take(ids[1]).is_none(), "twice");
        assert_eq!((slots.in_flight, slots.reserve(), slots.reserve()), (2, 1, 3));
    }
}
