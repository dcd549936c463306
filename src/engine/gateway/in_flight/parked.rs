//! Requests that have passed all checks and cannot start yet. They wait for the clock, for memory, or in the write
//! queue. Nothing of them has been sent, so a refusal is definite.

use super::{InFlight, OVERLOADED};
use crate::gateway::connections::ReplyContext;
use crate::gateway::timing::GatewayTiming;
use crate::gateway::wait::Wait;
use dkc_cluster::ShardMap;
use dkc_types::error::{ErrorCode, NO_CLUSTER_TIME};
use dkc_types::ids::Micros;
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{LEADER_WAIT_MICROS_MAX, REPLY_BYTES_MAX, REQUEST_BYTES_MAX, STORE_REQUEST_BYTES_MAX};
use dkc_types::update::Update;
use dkc_wire::client::{Encoder, Request, decode_request};
use dkc_wire::frame::Frame;
use dkc_wire::payload::PayloadError;

/// A TopK that has waited this long is refused.
pub(crate) const TOP_QUEUE_MICROS_MAX: u64 = 2_000_000;

/// How many bytes further reads may reserve for their replies, until the runtime sets it again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadRoom {
    /// For reads that can wait for memory: TopK, ranks and ranges.
    pub queued_bytes: usize,
    /// For other reads whose reply is much larger than their request. They are refused if they do not fit.
    pub other_bytes: usize,
}

impl ReadRoom {
    /// This much room admits any read that can wait, even one that reserves more for its parts in many shards.
    pub const LARGEST_READ_BYTES: usize = REPLY_BYTES_MAX + REQUEST_BYTES_MAX;
    pub(crate) const UNLIMITED: ReadRoom = ReadRoom { queued_bytes: usize::MAX, other_bytes: usize::MAX };

    pub(crate) fn take(&mut self, bytes: usize) {
        self.queued_bytes = self.queued_bytes.saturating_sub(bytes);
        self.other_bytes = self.other_bytes.saturating_sub(bytes);
    }
}

/// The reason why a request waits.
#[derive(Clone, Copy)]
pub(crate) enum Queue {
    /// It is about a period or a window, and the store does not know the cluster's clock. That usually takes one round
    /// trip after a start.
    Clock,
    /// A TopK reserves memory for `k` keys of the maximum size, so a few dozen large ones reach the budget. Further
    /// ones wait in order, and leave room for other requests.
    Memory,
    /// It is a write, and the write window is full.
    Write,
}

/// A request that waits.
pub(crate) struct Parked {
    pub(crate) context: ReplyContext,
    /// The kind of its frame.
    kind: u8,
    /// The payload of its frame.
    payload: Vec<u8>,
}

/// A request that has left its queue, and no longer counts as in flight.
pub(crate) struct Unparked {
    pub(crate) parked: Parked,
    /// The error, if it has waited too long.
    pub(crate) refusal: Option<(ErrorCode, &'static str)>,
}

impl Parked {
    /// Copies a request. `payload` is that of its frame, if it came in one.
    #[cold]
    pub(crate) fn new(encoder: &mut Encoder, context: ReplyContext, payload: &[u8], request: &Request<'_>) -> Parked {
        let (kind, payload) = match request {
            Request::Increment(increment) if !context.is_framed => {
                assert!(increment.events.is_none(), "events come in a frame");
                let mut keys = PackedKeys::default();
                let mut encoded = Vec::new();
                increment.keys.iter().for_each(|key| keys.push(key));
                let deltas: Vec<i64> = increment.deltas().collect();

                let stamp = increment.stamp.as_ref();
                encoder.within(increment.scope);
                match increment.update {
                    Update::Add => encoder.increment(&mut encoded, 0, &keys, &deltas, true, stamp),
                    update => encoder.update(&mut encoded, 0, (&keys, &deltas), update, stamp),
                }

                // A request that is too large for a frame is refused when it is decoded.
                let frame = Frame::parse(&encoded, REQUEST_BYTES_MAX).ok().flatten();
                frame.map_or((context.info.kind, Vec::new()), |frame| (frame.kind, frame.payload.to_vec()))
            }
            _ => (context.info.kind, payload.to_vec()),
        };
        Parked { context, kind, payload }
    }

    pub(crate) fn decode(&self) -> Result<Request<'_>, PayloadError> {
        decode_request(self.kind, &self.payload)
    }

    fn reply_bytes(&self) -> usize {
        self.context.charged_bytes - self.context.payload_bytes
    }
}

impl InFlight {
    /// A TopK waits if the requests in flight would reserve more than this with it.
    pub(crate) const TOP_BYTES_MAX: usize = STORE_REQUEST_BYTES_MAX / 8 * 7;

    pub(crate) fn has_room_for_top(&self, bytes: usize) -> bool {
        self.reserved_bytes() + bytes <= InFlight::TOP_BYTES_MAX
            && bytes.min(ReadRoom::LARGEST_READ_BYTES) <= self.read_room.queued_bytes
    }

    pub(crate) fn awaits_memory(&self) -> bool {
        !self.awaiting_memory.is_empty()
    }

    /// Whether the oldest TopK that waits could start.
    pub(crate) fn has_room_for_waiting_top(&self) -> bool {
        self.awaiting_memory.front().is_some_and(|top| self.has_room_for_top(top.reply_bytes()))
    }

    /// Whether any request waits for the clock.
    pub(crate) fn awaits_clock(&self) -> bool {
        !self.awaiting_clock.is_empty()
    }

    /// Whether any request waits for memory or in the write queue.
    pub(crate) fn awaits_room(&self) -> bool {
        self.write_queue.has_queue() || self.awaits_memory()
    }

    #[cold]
    pub(crate) fn park(&mut self, queue: Queue, mut parked: Parked) {
        self.requests += 1;
        self.charged_bytes += parked.context.charged_bytes;
        match queue {
            Queue::Clock => {
                parked.context.info.wait = Wait::Clock;
                self.awaiting_clock.push_back(parked);
            }
            Queue::Memory => {
                self.unreserved_bytes += parked.reply_bytes();
                self.awaiting_memory.push_back(parked);
            }
            Queue::Write => self.write_queue.push(parked),
        }
    }

    fn unpark(&mut self, parked: Parked, refusal: Option<(ErrorCode, &'static str)>) -> Unparked {
        self.requests -= 1;
        self.charged_bytes -= parked.context.charged_bytes;
        Unparked { parked, refusal }
    }

    pub(super) fn clock_deadline(&self, has_clock: bool) -> Option<Micros> {
        let since = self.awaiting_clock.front()?.context.info.since;
        Some(if has_clock { since } else { since.plus(LEADER_WAIT_MICROS_MAX) })
    }

    /// The next request whose wait for the clock is over. Writes may move on to the write queue instead.
    pub(crate) fn unpark_for_clock(&mut self, now: Micros, has_clock: bool) -> Option<Unparked> {
        while self.clock_deadline(has_clock)? <= now {
            let parked = self.awaiting_clock.pop_front()?;
            if !has_clock || parked.context.is_read || self.write_queue.may_start(&parked.context) {
                return Some(self.unpark(parked, (!has_clock).then_some((ErrorCode::Unavailable, NO_CLUSTER_TIME))));
            }
            self.write_queue.push(parked);
        }
        None
    }

    pub(super) fn memory_deadline(&self) -> Option<Micros> {
        self.awaiting_memory.front().map(|top| top.context.info.since.plus(TOP_QUEUE_MICROS_MAX))
    }

    /// The oldest TopK, if there is memory for it now, or if it has waited too long.
    pub(crate) fn unpark_top(&mut self, now: Micros) -> Option<Unparked> {
        let fits = self.has_room_for_waiting_top();
        let is_due = fits || self.memory_deadline()? <= now;
        if !is_due {
            return None;
        }

        let top = self.awaiting_memory.pop_front()?;
        self.unreserved_bytes -= top.reply_bytes();
        self.read_room.take(if fits { top.reply_bytes() } else { 0 });
        Some(self.unpark(top, (!fits).then_some((ErrorCode::Overloaded, OVERLOADED))))
    }

    /// The next write, if the write window has room.
    pub(crate) fn unpark_write(&mut self) -> Option<Unparked> {
        self.write_queue.pop().map(|write| self.unpark(write, None))
    }

    /// Removes the writes that have waited too long, and looks for shards that hold up the queue.
    pub(crate) fn expire_writes(&mut self, now: Micros, timing: GatewayTiming, map: &ShardMap) -> Vec<Unparked> {
        let Some(expired) = self.write_queue.check(now) else { return Vec::new() };
        self.find_stalled_shards(now, timing, map);
        expired.into_iter().map(|write| self.unpark(write, Some((ErrorCode::Overloaded, OVERLOADED)))).collect()
    }
}
