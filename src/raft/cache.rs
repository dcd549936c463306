//! The entry cache: which applied entries stay in memory for followers that are behind.
//!
//! | who keeps entries | for whom | limit |
//! |---|---|---|
//! | every replica | any follower, also under a later leader | a share of the store's cache |
//! | the leader | a follower that is absent or lags | that, and half of the shard's size within free memory |
//! | the leader | a follower that receives a snapshot | the same, but at least a fixed size |
//!
//! A follower that passes the second limit needs a snapshot, so all entries that were kept for it are freed. The memory
//! limit does not count entries: when the counters grow, the cache shrinks.
//!
//! A successor would lack the leader's entries, so leadership is not handed back meanwhile
//! ([`PeerView::is_catching_up`](super::PeerView::is_catching_up)). A split waits for all members anyway.

use super::progress::Progress;
use super::{Group, Role};
use dkc_mutant::mutant;
use dkc_types::limits::{
    RAFT_CACHE_BYTES_MAX, RAFT_CACHE_PINNED_BYTES_MAX, REPLICA_CACHE_BYTES_MIN, STORE_CACHE_PINNED_FACTOR,
};

/// A leader keeps a byte of entries for this many bytes of state. Beyond that, a snapshot costs about as much as the
/// entries: it is smaller than the state in memory, and faster to load.
const STATE_PER_CACHED_BYTE: u64 = 2;
/// How many bytes of old entries an idle replica removes from memory at a time.
const RAFT_TRIM_BYTES: usize = 4 << 20;

/// The memory of a store, which its replicas share.
#[derive(Clone, Copy, Debug)]
pub struct CacheBudget {
    /// Reserved for entries, beside the memory limit.
    pub reserved_bytes: usize,
    /// The number of replicas; at least one.
    pub replicas: usize,
    /// The size of all their states.
    pub state_bytes: u64,
    /// The unused part of the memory limit.
    pub free_bytes: u64,
}

impl CacheBudget {
    /// The limits of a replica whose state has this size.
    #[must_use]
    pub fn limits(self, state_bytes: u64) -> CacheLimits {
        let least = REPLICA_CACHE_BYTES_MIN.min(self.reserved_bytes);
        let share = |bytes: usize, most: usize| (bytes / self.replicas).clamp(least, most);
        let usual_bytes = share(self.reserved_bytes, RAFT_CACHE_BYTES_MAX);

        // Free memory is divided in proportion to the states.
        let room = u128::from(self.free_bytes) * u128::from(state_bytes) / u128::from(self.state_bytes.max(1));
        let borrowed_bytes = room.min((state_bytes / STATE_PER_CACHED_BYTE).into()) as usize;
        let grown_bytes = usual_bytes + if mutant!("checkpoints-outdated-under-way") { 0 } else { borrowed_bytes };

        // The snapshot of a small shard costs less than the entries of the smallest cache.
        let lagging_bytes = if state_bytes < REPLICA_CACHE_BYTES_MIN as u64 { usual_bytes } else { grown_bytes };

        // Without this floor, a full store under load would send one outdated snapshot after another.
        let floor = share(STORE_CACHE_PINNED_FACTOR * self.reserved_bytes, RAFT_CACHE_PINNED_BYTES_MAX);
        CacheLimits { usual_bytes, lagging_bytes, snapshot_bytes: grown_bytes.max(floor) }
    }
}

/// How many bytes of entries a replica keeps. Each limit is at least the one before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CacheLimits {
    usual_bytes: usize,
    /// While a follower needs them to catch up without a snapshot.
    lagging_bytes: usize,
    /// While a follower receives a snapshot: it needs the entries after it.
    snapshot_bytes: usize,
}

impl Default for CacheLimits {
    fn default() -> CacheLimits {
        CacheLimits {
            usual_bytes: RAFT_CACHE_BYTES_MAX,
            lagging_bytes: RAFT_CACHE_BYTES_MAX,
            snapshot_bytes: RAFT_CACHE_PINNED_BYTES_MAX,
        }
    }
}

impl Group {
    /// Sets the limits. Calling it from time to time also frees the entries that an idle group no longer needs.
    pub fn set_cache(&mut self, cache: CacheLimits) {
        // Memory that the counters have taken is freed at once.
        let taken_bytes = self.cache.lagging_bytes.saturating_sub(cache.lagging_bytes);
        self.cache = cache;
        self.trim(RAFT_TRIM_BYTES + taken_bytes);
    }

    /// The approximate size of the entries in memory.
    #[must_use]
    pub fn cached_bytes(&self) -> usize {
        self.log.bytes()
    }

    /// Whether the leader keeps entries for this follower that other replicas have dropped.
    pub(super) fn keeps_entries_for(&self, peer: &Progress) -> bool {
        let before = self.log.before().index;
        let needs_oldest = peer.may_catch_up_from(before) && peer.matched() <= before;
        peer.follows_snapshot() || (needs_oldest && self.log.bytes() > self.cache.usual_bytes)
    }

    /// Removes applied entries from memory that neither this replica nor, within limits, its followers need. Each call
    /// does a bounded amount of work, but frees at least `bytes` if it can.
    pub(super) fn trim(&mut self, bytes: usize) {
        let CacheLimits { usual_bytes, lagging_bytes, snapshot_bytes } = self.cache;
        let is_alone = self.history.current().members().len() <= 1;
        match &mut self.role {
            _ if is_alone => self.log.trim_step(self.applied, 0, bytes),
            _ if self.log.bytes() <= usual_bytes => return,
            Role::Leader(leader) => {
                let before = self.log.before().index;
                let released = self.applied.min(leader.released());
                let receivers = leader.peers.iter().filter(|peer| peer.follows_snapshot());
                let receivers_have = receivers.map(Progress::matched).fold(released, Ord::min);
                let others = leader.peers.iter().filter(|peer| peer.may_catch_up_from(before));
                let all_have = others.map(Progress::matched).fold(receivers_have, Ord::min);

                // The more an entry is needed, the higher the limit at which it goes.
                self.log.trim_step(all_have, usual_bytes, bytes);
                self.log.trim_step(receivers_have, lagging_bytes, bytes);
                self.log.trim_step(released, snapshot_bytes, bytes);
                if self.log.bytes() <= usual_bytes {
                    leader.peers.iter_mut().for_each(Progress::end_catch_up);
                }
            }
            // A leader that has stepped down may be elected again.
            _ if self.leader.is_none() => self.log.trim_step(self.applied, lagging_bytes, bytes),
            _ => self.log.trim_step(self.applied, usual_bytes, bytes),
        }
        self.history.forget_before(self.log.before().index);
    }

    /// Removes applied entries from memory beyond `bytes_max`, even if followers still need them. They get a checkpoint
    /// then.
    pub fn forget(&mut self, bytes_max: usize) {
        let up_to = match &self.role {
            Role::Leader(leader) => leader.released().min(self.applied),
            _ => self.applied,
        };
        self.log.trim(up_to, bytes_max);
        self.history.forget_before(self.log.before().index);
    }
}
