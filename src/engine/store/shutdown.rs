//! Graceful shutdown: how long a store goes on redirecting after it has handed over its leaderships.
//!
//! Other nodes send writes here until they know the new leaders. If the process ended with one on the way, its outcome
//! would be `Unknown`.

#[cfg(test)]
mod cluster_tests;

use std::collections::BTreeSet;

use dkc_raft::Timing;
use dkc_types::ids::{Micros, ShardId};

/// How long a store lingers on a local network. Its peers may be busy.
const LINGER_MICROS_MIN: u64 = 100_000;
/// Round trips until a new leader is announced through the controller, and the last write for the old one has arrived.
const LINGER_ROUND_TRIPS: u64 = 2;

/// A graceful shutdown in progress.
pub(super) struct Shutdown {
    /// The shards that were handed over, and whose new leader is not known yet.
    handed_over: BTreeSet<ShardId>,
    linger_until: Micros,
    /// The end of all waiting. The other nodes may be stopping too, and then hand every leadership back.
    give_up_at: Micros,
}

impl Shutdown {
    /// It ends by `until`, even if elections take longer.
    pub(super) fn new(now: Micros, until: Micros, timing: Timing) -> Shutdown {
        let give_up_at = until.min(now.plus(timing.election_micros + 2 * timing.campaign_micros()));
        Shutdown { handed_over: BTreeSet::new(), linger_until: now, give_up_at }
    }

    /// A leader here has begun a leadership transfer.
    pub(super) fn note_transfer(&mut self, shard: ShardId) {
        self.handed_over.insert(shard);
    }

    /// A shard with a replica here has a new leader.
    pub(super) fn note_leader(&mut self, now: Micros, timing: Timing, shard: ShardId) {
        self.handed_over.remove(&shard);
        self.linger(now, timing);
    }

    /// Another node may still take this store for a leader.
    pub(super) fn linger(&mut self, now: Micros, timing: Timing) {
        self.linger_until = now.plus(LINGER_MICROS_MIN + LINGER_ROUND_TRIPS * timing.round_trip_micros);
    }

    /// Until when the store has to keep running. `None` if it may exit now. `can_hand_over` says whether it leads a
    /// shard that has a successor.
    pub(super) fn deadline(&self, now: Micros, can_hand_over: bool) -> Option<Micros> {
        let awaits_leaders = can_hand_over || !self.handed_over.is_empty();
        let until = if awaits_leaders { self.give_up_at } else { self.linger_until.min(self.give_up_at) };
        (now < until).then_some(until)
    }
}

#[cfg(test)]
mod tests {
    use crate::store::shutdown::*;

    #[test]
    fn a_stopping_store_waits_a_limited_time_for_new_leaders_and_late_writes() {
        let timing = Timing::for_round_trip(30_000);
        let mut shutdown = Shutdown::new(Micros(0), Micros(u64::MAX), timing);
        assert_eq!(shutdown.deadline(Micros(0), false), None, "it has led nothing");
        shutdown.note_transfer(ShardId(1));
        assert_eq!(shutdown.deadline(Micros(200_000), false), Some(Micros(1_380_000)));
        shutdown.note_leader(Micros(200_000), timing, ShardId(1));
        assert_eq!(shutdown.deadline(Micros(200_000), false), Some(Micros(360_000)));
        shutdown.linger(Micros(1_379_000), timing);
        assert_eq!(shutdown.deadline(Micros(1_380_000), false), None);
    }

    #[test]
    fn a_leadership_that_has_come_back_is_awaited_only_until_the_same_deadline() {
        let shutdown = Shutdown::new(Micros(0), Micros(500_000), Timing::default());
        assert_eq!(shutdown.deadline(Micros(499_999), true), Some(Micros(500_000)));
        assert_eq!(shutdown.deadline(Micros(500_000), true), None);
    }

    #[test]
    fn the_wait_for_new_leaders_ends_in_time_for_the_exit() {
        let mut shutdown = Shutdown::new(Micros(0), Micros(500_000), Timing::for_round_trip(30_000));
        shutdown.note_transfer(ShardId(1));
        assert_eq!(shutdown.deadline(Micros(0), false), Some(Micros(500_000)));
    }
}
