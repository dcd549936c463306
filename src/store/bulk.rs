//! Bulk loads queue before the log, not in it.
//!
//! A log is applied in order, and a linearizable read waits for all that is committed. So whatever a bulk load puts into the
//! log delays light clients. Large parts therefore need room in a *window*: the bytes of large parts that a store has accepted
//! and not applied yet. Small parts pass them, and take no room, so they cannot starve large parts. To everything else, a
//! part that is held here is a message that arrives late.
//!
//! The window is as small as keeps the core busy. It grows when the store has nothing to apply although parts are held: then
//! a disk or a link is the limit, and needs more in flight. Otherwise it shrinks.
//!
//! Jitter also makes it grow, and light clients pay for that. So in short turns the window is capped at its minimum plus the
//! bandwidth-delay product of a commit.

use std::collections::VecDeque;

use crate::store::budget::WorkBudget;
use crate::store::health::latencies::Latencies;
use crate::store::part::{PartBody, PartRequest};
use crate::store::replica::{Replica, position_of};
use crate::types::ids::{Index, Micros, ShardId};
use crate::types::limits::SHARD_UNCOMMITTED_BYTES_MAX;

/// The smallest window is this fraction of the bytes of a turn: 128 KiB, or two turns of short keys.
const WINDOW_MIN_DIVISOR: usize = 4;
/// The same in short turns: 32 KiB.
const SHORT_WINDOW_MIN_DIVISOR: usize = 16;
/// The bandwidth for the cap in short turns. A core applies short keys about as fast.
const CAP_BYTES_PER_MICRO: u64 = 48;
/// The commit delay of a shard is its shortest sample in such an interval, so that queues and jitter do not count.
const DELAY_INTERVAL_MICROS: u64 = 500_000;
/// A part is large from this fraction of the bytes of a turn on: 1 KiB.
const LARGE_PART_DIVISOR: usize = 512;
/// The window grows by this fraction of what it has admitted. The new room is used at once, so it gains half in a round trip.
const GROWTH_DIVISOR: usize = 3;
/// It shrinks by this fraction of itself, each time that as much has passed and the core has stayed busy.
const SHRINK_DIVISOR: usize = 4;
/// Beyond this many bytes, held parts go on to their shards, which refuse what is too much.
const HELD_BYTES_MAX: usize = SHARD_UNCOMMITTED_BYTES_MAX;

/// The window of a store for large parts, and the parts that wait for it.
#[derive(Default)]
pub(super) struct BulkWindow {
    /// The window's size beyond its minimum.
    extra_bytes: usize,
    /// What is in the window. It is counted again only when the window seems full, so it may be too high.
    used_bytes: usize,
    /// What was admitted since the size last changed.
    admitted_bytes: usize,
    /// Shards take turns. No queue is empty.
    held: VecDeque<(ShardId, VecDeque<PartRequest>)>,
    held_bytes: usize,
    commit_delay: CommitDelay,
}

/// The time from the proposal of a large part to its commit. One entry is timed at a time, as TCP times one segment.
#[derive(Default)]
struct CommitDelay {
    /// The shard of a part that was just admitted.
    next_shard: Option<ShardId>,
    timed: Option<(ShardId, Index, Micros)>,
    /// The shortest sample of each shard in the current interval.
    shortest_micros: Vec<(ShardId, u64)>,
    interval_ends_at: Micros,
    /// The delay of the slowest shard in the previous interval.
    sampled_micros: u64,
}

impl CommitDelay {
    #[inline]
    fn observe(&mut self, now: Micros, replicas: &[Replica]) {
        let leader_of = |shard| Some(&replicas[position_of(replicas, shard)?]).filter(|led| led.group.is_leader());
        let next_shard = self.next_shard.take();
        if let Some((shard, index, since)) = self.timed {
            match leader_of(shard) {
                Some(leader) if leader.group.commit() < index => return,
                Some(_) => self.add_sample(now, shard, now.0 - since.0),
                None => {}
            }
        }

        // If the part still waits for its proposal, the last entry is an older one, and would give too short a sample.
        self.timed = next_shard.and_then(|shard| {
            let group = &leader_of(shard).filter(|leader| !leader.has_waiting())?.group;
            (group.commit() < group.last()).then(|| (shard, group.last(), now))
        });
    }

    fn add_sample(&mut self, now: Micros, shard: ShardId, micros: u64) {
        match self.shortest_micros.iter_mut().find(|(sampled, _)| *sampled == shard) {
            Some((_, shortest)) => *shortest = micros.min(*shortest),
            None => self.shortest_micros.push((shard, micros)),
        }
        if self.interval_ends_at <= now {
            self.interval_ends_at = now.plus(DELAY_INTERVAL_MICROS);
            self.sampled_micros = self.shortest_micros.drain(..).map(|(_, micros)| micros).max().unwrap_or(0);
        }
    }

    /// The samples include the disks of followers. But they may miss a shard, so the farthest node counts too.
    fn micros(&self, latencies: &Latencies) -> u64 {
        self.sampled_micros.max(latencies.base_sync_micros() + latencies.timing().round_trip_micros)
    }
}

fn bytes_of(body: &PartBody) -> usize {
    if let PartBody::Increment { encoded, .. } = body { encoded.len() } else { 0 }
}

fn window_bytes_min(budget: &WorkBudget) -> usize {
    budget.bytes_of_a_turn() / if budget.is_short() { SHORT_WINDOW_MIN_DIVISOR } else { WINDOW_MIN_DIVISOR }
}

impl BulkWindow {
    /// Whether parts are held.
    #[inline]
    pub(super) fn has_held(&self) -> bool {
        !self.held.is_empty()
    }

    /// Whether a part needs room in the window.
    #[inline]
    pub(super) fn is_large(body: &PartBody, budget: &WorkBudget) -> bool {
        bytes_of(body) > budget.bytes_of_a_turn() / LARGE_PART_DIVISOR
    }

    /// Returns a large part if it may go on now. Otherwise holds it.
    pub(super) fn admit(
        &mut self,
        part: PartRequest,
        replicas: &[Replica],
        budget: &WorkBudget,
    ) -> Option<PartRequest> {
        if !self.has_held() && self.has_room(replicas, budget) {
            self.note_admitted(&part);
            return Some(part);
        }
        self.held_bytes += bytes_of(&part.body);
        match self.held.iter_mut().find(|(shard, _)| *shard == part.shard) {
            Some((_, parts)) => parts.push_back(part),
            None => self.held.push_back((part.shard, VecDeque::from([part]))),
        }
        None
    }

    /// The next held part that may go on.
    pub(super) fn release(&mut self, replicas: &[Replica], budget: &WorkBudget) -> Option<PartRequest> {
        // A shard with nothing in the window needs no room: a shard without a quorum must not stop the other shards.
        // Nor does a part that will be redirected.
        let needs_room = |shard| {
            let replica = position_of(replicas, shard).map(|position| &replicas[position]);
            replica.is_some_and(|replica| replica.group.is_leader() && replica.accepted_bytes().bulk > 0)
        };
        let has_room = self.held_bytes > HELD_BYTES_MAX || self.has_room(replicas, budget);
        let position = self.held.iter().position(|(shard, _)| has_room || !needs_room(*shard))?;

        let (shard, mut parts) = self.held.remove(position)?;
        let part = parts.pop_front()?;
        if !parts.is_empty() {
            self.held.push_back((shard, parts));
        }
        self.held_bytes -= bytes_of(&part.body);
        self.note_admitted(&part);
        Some(part)
    }

    /// Adapts the window's size, after the store has applied what it could.
    #[inline]
    pub(super) fn adapt(&mut self, has_backlog: bool, budget: &WorkBudget, latencies: &Latencies) {
        if self.admitted_bytes == 0 {
            return;
        }
        let window_bytes = window_bytes_min(budget) + self.extra_bytes;
        if self.has_held() && !has_backlog {
            let gain = std::mem::take(&mut self.admitted_bytes).min(window_bytes) / GROWTH_DIVISOR;
            self.extra_bytes = (self.extra_bytes + gain).min(HELD_BYTES_MAX);
        } else if self.admitted_bytes >= window_bytes {
            self.extra_bytes = self.extra_bytes.saturating_sub(window_bytes / SHRINK_DIVISOR);
            self.admitted_bytes = 0;
        }

        if budget.is_short() {
            let delay_micros = self.commit_delay.micros(latencies);
            self.extra_bytes = self.extra_bytes.min((delay_micros * CAP_BYTES_PER_MICRO) as usize);
        }
    }

    /// Times commits. Has to be called after the store has proposed the admitted parts.
    #[inline]
    pub(super) fn time_commits(&mut self, now: Micros, replicas: &[Replica]) {
        self.commit_delay.observe(now, replicas);
    }

    fn has_room(&mut self, replicas: &[Replica], budget: &WorkBudget) -> bool {
        let window_bytes = window_bytes_min(budget) + self.extra_bytes;
        if self.used_bytes >= window_bytes {
            self.used_bytes = replicas.iter().map(|replica| replica.accepted_bytes().bulk).sum();
        }
        self.used_bytes < window_bytes
    }

    fn note_admitted(&mut self, part: &PartRequest) {
        self.used_bytes += bytes_of(&part.body);
        self.admitted_bytes += bytes_of(&part.body);
        self.commit_delay.next_shard = Some(part.shard);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The delay after each sample. A sample has its time in milliseconds, its shard, and its length in microseconds.
    fn delays<const N: usize>(samples: [(u64, u32, u64); N]) -> [u64; N] {
        let mut delay = CommitDelay::default();
        samples.map(|(at_millis, shard, micros)| {
            delay.add_sample(Micros(at_millis * 1_000), ShardId(shard), micros);
            delay.micros(&Latencies::new(None))
        })
    }

    #[test]
    fn the_commit_delay_ignores_a_short_queue_and_follows_a_lasting_change() {
        let samples = [(0, 1, 1_000), (100, 1, 900), (500, 1, 9_000), (600, 1, 8_000), (1_000, 1, 9_000)];
        assert_eq!(delays(samples), [1_000, 1_000, 900, 900, 8_000]);
    }

    #[test]
    fn the_commit_delay_is_that_of_the_slowest_shard_with_load() {
        assert_eq!(delays([(0, 1, 300), (100, 2, 20_000), (500, 1, 300), (1_000, 1, 300)]), [300, 300, 20_000, 300]);
    }
}
