//! Keeps a stalled shard from filling the write window.
//!
//! A shard is *stalled* if it leaves a write without a reply for [`SHARD_STALL_MICROS`] while others wait. Its writes
//! then leave the window. It may only be slow, so it still gets [`GRACE_BYTES`]. Then it gets one bulk write at a time,
//! as with a half-open circuit breaker, and its parts of further writes are refused. That ends when it applies a write,
//! or has a new leader.

use std::mem;

use super::InFlight;
use crate::gateway::connections::ReplyContext;
use crate::gateway::requests::RequestState;
use crate::gateway::timing::GatewayTiming;
use crate::store::part::PartRequest;
use dkc_cluster::ShardMap;
use dkc_types::ids::{Micros, ShardId};
use dkc_types::limits::SHARD_STALL_MICROS;

/// The bytes of bulk writes that a stalled shard still gets. A refusal makes the client repeat its whole batch, which
/// adds load to all other shards.
pub(crate) const GRACE_BYTES: usize = 1 << 20;

/// The write that probes a stalled shard. It has ended once its slot has another generation.
#[derive(Clone, Copy)]
struct Probe {
    slot: u32,
    generation: u64,
}

/// The state of a stalled shard.
pub(crate) struct Stall {
    probe: Probe,
    /// The rest of [`GRACE_BYTES`].
    grace_bytes: usize,
}

impl InFlight {
    pub(crate) fn has_stalled_shards(&self) -> bool {
        !self.stalled.is_empty()
    }

    pub(crate) fn end_stall(&mut self, shard: ShardId) {
        self.stalled.remove(&shard);
    }

    pub(super) fn find_stalled_shards(&mut self, now: Micros, timing: GatewayTiming, map: &ShardMap) {
        let stall_micros = SHARD_STALL_MICROS + timing.transit_micros();
        for (number, slot) in (0..).zip(&mut self.slots) {
            if let Some(pending) = &slot.pending
                && slot.window_bytes > 0
                && pending.started.plus(stall_micros) <= now
                && let RequestState::Increment(write) = &pending.state
            {
                self.write_queue.release(mem::take(&mut slot.window_bytes), pending.context.is_bulk);
                for shard in write.unapplied_shards() {
                    let probe = Probe { slot: number, generation: slot.generation };
                    self.stalled.entry(shard).or_insert(Stall { probe, grace_bytes: GRACE_BYTES }).probe = probe;
                }
            }
        }

        self.stalled.retain(|shard, _| map.contains(*shard));
    }

    /// Applies these rules to a part of a write that has just started. Returns whether the part is refused.
    #[cold]
    pub(crate) fn sheds(&mut self, part: &PartRequest, write: &ReplyContext) -> bool {
        let Some(Stall { probe, grace_bytes }) = self.stalled.get_mut(&part.shard) else {
            return false;
        };

        if self.slots[probe.slot as usize].generation != probe.generation {
            // The last probe has ended, so this write is the next.
            *probe = Probe { slot: part.ticket.slot, generation: part.ticket.generation };
        } else if write.is_bulk {
            if *grace_bytes == 0 {
                return true;
            }
            *grace_bytes = grace_bytes.saturating_sub(write.payload_bytes);
        }

        // The write goes to the stalled shard, so it must not hold room in the window.
        self.write_queue.release(mem::take(&mut self.slots[part.ticket.slot as usize].window_bytes), write.is_bulk);
        false
    }
}
