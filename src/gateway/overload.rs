//! Carries out the decisions of the `throttle`, and keeps a stalled shard from filling its window.
//!
//! A shard is *stalled* if it leaves a write without a reply for [`STALL_MICROS`] while others wait. Its writes then leave the
//! window. It may only be slow, so it still gets [`GRACE_BYTES`]. Then it gets one large write at a time, as with a half-open circuit
//! breaker, and its parts of further writes are refused. That ends when it applies a write, or has a new leader.

use std::collections::BTreeMap;
use std::mem;

use super::reply_builder::ReplyBuilder;
use super::throttle::is_small;
use super::{Gateway, OVERLOADED};
use crate::store::part::{PartAnswer, Ticket};
use crate::types::error::ErrorCode;
use crate::types::ids::{Index, ShardId};

/// How long a write may hold its bytes of the window, besides its round trips. It outlasts a disk stall of 1.5 s, and is
/// shorter than the wait for a leader.
pub(super) const STALL_MICROS: u64 = 1_900_000;

/// The bytes of large writes that a stalled shard still gets. A refusal makes the client repeat its whole batch, which adds load to
/// all other shards.
pub(super) const GRACE_BYTES: usize = 1 << 20;

pub(super) type StalledShards = BTreeMap<ShardId, Stall>;

/// The state of a stalled shard.
pub(super) struct Stall {
    /// Slot and generation of the write that probes the shard.
    probe: (u32, u64),
    /// The rest of [`GRACE_BYTES`].
    grace_bytes: usize,
}

impl Gateway {
    /// Refuses the writes that have waited too long, and starts those that fit into the window.
    #[cold]
    pub(super) fn resume_writes(&mut self) {
        if let Some(expired) = self.throttle.check(self.now) {
            expired.iter().for_each(|write| self.refuse_parked(write, ErrorCode::Overloaded, OVERLOADED));
            self.find_stalled_shards();
        }
        while let Some(write) = self.throttle.pop() {
            self.start_parked(write);
        }
    }

    fn find_stalled_shards(&mut self) {
        let stall_micros = STALL_MICROS + self.timing.transit_micros();
        for (number, slot) in (0..).zip(&mut self.slots) {
            if let Some(pending) = &mut slot.pending
                && pending.window_bytes > 0
                && pending.started.plus(stall_micros) <= self.now
                && let ReplyBuilder::Increment { reply, .. } = &pending.answer
            {
                self.throttle.release(mem::take(&mut pending.window_bytes));
                for part in reply.parts.iter().filter(|part| part.applied_index == Index(0)) {
                    let probe = (number, slot.generation);
                    self.stalled.entry(part.shard).or_insert(Stall { probe, grace_bytes: GRACE_BYTES }).probe = probe;
                }
            }
        }
        self.stalled.retain(|shard, _| self.routes.map().contains(*shard));
    }

    /// Applies the rules for stalled shards to a write that has just started. Its `parts` are the last ones in the output.
    #[cold]
    pub(super) fn shed_stalled_parts(&mut self, ticket: Ticket, parts: usize, bytes: usize) {
        for (to, part) in self.output.parts.split_off(self.output.parts.len() - parts) {
            if let Some(Stall { probe: (slot, generation), grace_bytes }) = self.stalled.get_mut(&part.shard) {
                if self.slots[*slot as usize].generation != *generation {
                    (*slot, *generation) = (ticket.slot, ticket.generation);
                } else if !is_small(bytes) {
                    if *grace_bytes == 0 {
                        self.take_answer(part.ticket, part.shard, PartAnswer::Refused { code: ErrorCode::Unavailable });
                        continue;
                    }
                    *grace_bytes = grace_bytes.saturating_sub(bytes);
                }
                let window_bytes = self.pending(ticket).map_or(0, |pending| mem::take(&mut pending.window_bytes));
                self.throttle.release(window_bytes);
            }
            self.output.parts.push((to, part));
        }
    }
}
