//! The requests between admission and reply, and the limits on them (backpressure).
//!
//! A request is either *parked* in a queue (`parked`), or has a *slot* and waits for answers. Both count against the
//! limits of requests and bytes. Writes also pass the `write_queue`, whose window a `stalled` shard must not fill.
//!
//! Answers may come in any order, late, or never. So a slot times out after [`REQUEST_WAIT_MICROS_MAX`]. A ticket
//! carries the generation of its slot, so an answer that comes after the end of its request finds nothing.

pub(crate) mod parked;
pub(crate) mod stalled;
pub(crate) mod write_queue;

use std::collections::{BTreeMap, VecDeque};

use super::access::audit::AuditEvent;
use super::connections::ReplyContext;
use super::requests::RequestState;
use super::timers::earlier;
use super::timing::GatewayTiming;
use super::wait::Wait;
use crate::store::part::Ticket;
use dkc_mutant::mutant;
use dkc_types::ids::{Micros, ShardId};
use dkc_types::limits::{REQUEST_WAIT_MICROS_MAX, STORE_REQUEST_BYTES_MAX, STORE_REQUESTS_MAX};
use dkc_types::location::StoreLocation;
use parked::{Parked, ReadRoom};
use stalled::Stall;
use write_queue::WriteQueue;

pub(crate) const OVERLOADED: &str = "too many requests are in flight at this store; try again later";

/// How many deadlines of answered requests may pile up before they are removed.
const DEADLINES_SLACK: usize = 1_024;

/// A request that waits for answers to its parts.
pub(crate) struct Pending {
    pub(crate) context: ReplyContext,
    pub(crate) state: RequestState,
    /// The event for the audit log, without the outcome.
    pub(crate) audit: Option<Box<AuditEvent>>,
    /// When its parts were first sent.
    pub(crate) started: Micros,
    pub(crate) parts_outstanding: usize,
    /// How many redirects each part has got; nothing for a part without any. Many parts may get one at the same time,
    /// if a node has died that led many shards.
    pub(crate) redirects: BTreeMap<u16, u32>,
}

struct Slot {
    generation: u64,
    /// The request's bytes in the write window.
    window_bytes: usize,
    pending: Option<Pending>,
}

/// When the request in a slot times out, unless the slot has another generation by then.
#[derive(Clone, Copy)]
struct Deadline {
    at: Micros,
    slot: u32,
    generation: u64,
}

/// All requests in flight.
pub(crate) struct InFlight {
    origin: StoreLocation,
    first_generation: u64,
    slots: Vec<Slot>,
    free: Vec<u32>,
    /// The earliest first. Deadlines of answered requests are removed lazily.
    deadlines: VecDeque<Deadline>,
    /// No request times out before this time.
    timeouts_extended_until: Micros,
    requests: usize,
    /// What the node's memory account has left for large replies.
    pub(crate) read_room: ReadRoom,
    charged_bytes: usize,
    awaiting_clock: VecDeque<Parked>,
    awaiting_memory: VecDeque<Parked>,
    /// The size of the replies in `awaiting_memory`. Their connections are charged for it, but it is not reserved yet.
    unreserved_bytes: usize,
    write_queue: WriteQueue,
    stalled: BTreeMap<ShardId, Stall>,
}

impl InFlight {
    pub(crate) fn new(origin: StoreLocation, first_generation: u64) -> InFlight {
        InFlight {
            origin,
            first_generation,
            slots: Vec::new(),
            free: Vec::new(),
            deadlines: VecDeque::new(),
            timeouts_extended_until: Micros(0),
            requests: 0,
            read_room: ReadRoom::UNLIMITED,
            charged_bytes: 0,
            awaiting_clock: VecDeque::new(),
            awaiting_memory: VecDeque::new(),
            unreserved_bytes: 0,
            write_queue: WriteQueue::new(),
            stalled: BTreeMap::new(),
        }
    }

    pub(crate) fn requests(&self) -> usize {
        self.requests
    }

    /// The bytes that replies will release.
    pub(crate) fn charged_bytes(&self) -> usize {
        self.charged_bytes
    }

    /// The used share of the byte budget.
    pub(crate) fn reserved_bytes(&self) -> usize {
        self.charged_bytes - self.unreserved_bytes
    }

    /// Whether the limits allow another request that reserves `bytes`.
    #[inline]
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        self.requests < STORE_REQUESTS_MAX && self.reserved_bytes() + bytes <= STORE_REQUEST_BYTES_MAX
    }

    pub(crate) fn write_queue(&self) -> &WriteQueue {
        &self.write_queue
    }

    /// Takes a slot and starts its timeout. The caller sends parts with the ticket, and then calls
    /// [`InFlight::insert`].
    #[inline]
    pub(crate) fn open(&mut self, now: Micros) -> Ticket {
        let slot = self.free.pop().unwrap_or_else(|| {
            let generation = if mutant!("answers-to-the-process-before") { 0 } else { self.first_generation };
            self.slots.push(Slot { generation, window_bytes: 0, pending: None });
            self.slots.len() as u32 - 1
        });

        // Remove the deadlines of answered requests. Otherwise one stuck request would keep all that are behind it.
        if self.deadlines.len() > 2 * self.slots.len() + DEADLINES_SLACK {
            self.deadlines.retain(|deadline| self.slots[deadline.slot as usize].generation == deadline.generation);
        }

        let generation = self.slots[slot as usize].generation;
        self.deadlines.push_back(Deadline { at: now.plus(REQUEST_WAIT_MICROS_MAX), slot, generation });
        Ticket { origin: self.origin, slot, generation, part: 0 }
    }

    /// Frees a slot that was opened for a request without parts.
    #[cold]
    pub(crate) fn abandon(&mut self, ticket: Ticket) {
        self.slots[ticket.slot as usize].generation = ticket.generation.wrapping_add(1);
        self.free.push(ticket.slot);
    }

    /// Puts a request into its slot, and charges the budget and the write window.
    #[inline]
    pub(crate) fn insert(&mut self, ticket: Ticket, pending: Pending, window_bytes: usize) {
        self.requests += 1;
        self.charged_bytes += pending.context.charged_bytes;
        self.write_queue.acquire(window_bytes, pending.context.is_bulk);
        let slot = &mut self.slots[ticket.slot as usize];
        slot.window_bytes = window_bytes;
        slot.pending = Some(pending);
    }

    /// The request that a ticket belongs to, if it still waits. Tickets come from other nodes too, so they are checked.
    #[inline]
    pub(crate) fn get(&mut self, ticket: Ticket) -> Option<&mut Pending> {
        let slot = self.slots.get_mut(ticket.slot as usize)?;
        let pending = slot.pending.as_mut()?;
        if slot.generation == ticket.generation { Some(pending) } else { None }
    }

    pub(crate) fn state(&mut self, ticket: Ticket) -> Option<&mut RequestState> {
        Some(&mut self.get(ticket)?.state)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Ticket, &Pending)> {
        (0..).zip(&self.slots).filter_map(|(number, slot)| {
            Some((
                Ticket { origin: self.origin, slot: number, generation: slot.generation, part: 0 },
                slot.pending.as_ref()?,
            ))
        })
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Pending> {
        self.slots.iter_mut().filter_map(|slot| slot.pending.as_mut())
    }

    /// Removes a request, if it still waits, and releases its slot and bytes.
    pub(crate) fn close(&mut self, now: Micros, timing: GatewayTiming, ticket: Ticket) -> Option<Pending> {
        let slot = self.slots.get_mut(ticket.slot as usize).filter(|slot| slot.generation == ticket.generation)?;
        let Pending { context, state, started, .. } = slot.pending.as_ref()?;

        // With the next generation, late answers and the request's deadline no longer match the slot.
        slot.generation = slot.generation.wrapping_add(1);
        self.free.push(ticket.slot);
        self.requests -= 1;
        self.charged_bytes -= context.charged_bytes;

        if let RequestState::Increment(write) = state {
            // A refusal, or a wait for a leader or the clock, says nothing about the queues.
            if write.refusal().is_none() && !matches!(context.info.wait, Wait::Leader | Wait::Clock) {
                self.write_queue.measured(slot.window_bytes, now.0.saturating_sub(started.0), timing.transit_micros());
            }
        }
        self.write_queue.release(slot.window_bytes, context.is_bulk);
        slot.pending.take()
    }

    /// Lets a request time out at this time, unless it does earlier.
    pub(crate) fn add_deadline(&mut self, ticket: Ticket, deadline: Micros) {
        let position = self.deadlines.partition_point(|other| other.at <= deadline);
        self.deadlines.insert(position, Deadline { at: deadline, slot: ticket.slot, generation: ticket.generation });
    }

    /// Gives a request a new ticket and deadline. Answers and timers with the old ticket are dropped.
    pub(crate) fn renew(&mut self, ticket: Ticket, deadline: Micros) -> Ticket {
        let ticket = Ticket { generation: ticket.generation.wrapping_add(1), ..ticket };
        self.slots[ticket.slot as usize].generation = ticket.generation;
        self.add_deadline(ticket, deadline);
        ticket
    }

    pub(crate) fn extend_timeouts(&mut self, until: Micros) {
        self.timeouts_extended_until = until;
    }

    pub(crate) fn are_timeouts_extended(&self, now: Micros) -> bool {
        now < self.timeouts_extended_until
    }

    /// The next request whose deadline has passed. The caller closes or renews it.
    pub(crate) fn pop_timed_out(&mut self, now: Micros) -> Option<Ticket> {
        if self.next_timeout()? > now {
            return None;
        }
        let Deadline { slot, generation, .. } = self.deadlines.pop_front()?;
        Some(Ticket { origin: self.origin, slot, generation, part: 0 })
    }

    #[inline]
    pub(crate) fn next_timeout(&mut self) -> Option<Micros> {
        while let Some(&Deadline { slot, generation, .. }) = self.deadlines.front()
            && self.slots[slot as usize].generation != generation
        {
            self.deadlines.pop_front();
        }
        self.deadlines.front().map(|deadline| deadline.at.max(self.timeouts_extended_until))
    }

    /// The next time at which a queue needs a check.
    #[inline]
    pub(crate) fn deadline(&self, now: Micros, has_clock: bool) -> Option<Micros> {
        let parked = earlier(self.clock_deadline(has_clock), self.memory_deadline());
        earlier(parked, self.write_queue.deadline(now))
    }

    /// Number of deadlines in memory, including those of answered requests.
    #[cfg(test)]
    pub(crate) fn deadlines(&self) -> usize {
        self.deadlines.len()
    }
}
