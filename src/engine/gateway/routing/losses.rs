//! Tells a lost shard from one that is electing a leader.
//!
//! Only the answers of replicas count. A store without a replica, or one that cannot be reached, may just show that the
//! route is old. A shard is *lost* if its replicas have known no leader for longer than a request waits for one.

use std::collections::BTreeMap;

use dkc_types::ids::{Micros, ShardId};

/// For this long after a replica's answer, any other attempt that finds no leader confirms the loss too.
const FRESH_MICROS: u64 = 100_000;

/// The first and the last of a series of answers without a leader.
#[derive(Clone, Copy)]
struct Leaderless {
    first: Micros,
    last: Micros,
    is_lost: bool,
}

/// The shards whose replicas know no leader.
#[derive(Default)]
pub(crate) struct Losses(BTreeMap<ShardId, Leaderless>);

impl Losses {
    /// A replica knows no leader. A request waits `wait_micros` for one.
    pub(crate) fn note_no_leader(&mut self, now: Micros, shard: ShardId, wait_micros: u64) {
        // After a longer gap, this may be another election.
        let series = self.0.get(&shard).filter(|series| now <= series.last.plus(wait_micros));
        let first = series.map_or(now, |series| series.first);
        self.0.insert(shard, Leaderless { first, last: now, is_lost: first.plus(wait_micros) <= now });
    }

    /// A shard has a leader. If it was lost, a node has returned, so requests wait for the other shards' elections too.
    #[inline]
    pub(crate) fn note_leader(&mut self, shard: ShardId) {
        if !self.0.is_empty() && self.0.remove(&shard).is_some_and(|series| series.is_lost) {
            self.0.clear();
        }
    }

    pub(crate) fn is_lost(&self, now: Micros, shard: ShardId) -> bool {
        self.0.get(&shard).is_some_and(|series| series.is_lost && now <= series.last.plus(FRESH_MICROS))
    }
}
