//! Which shard gets the next checkpoint: by the growth of the log, or on request.

use std::collections::BTreeMap;

use super::{CheckpointCandidate, CheckpointScheduler, ShardCheckpoints};
use dkc_types::ids::{Index, Micros, ShardId};
use dkc_types::limits::CHECKPOINTS_PER_LOG;

/// A shard that a restart could recover from a single file only gets its next checkpoint after this fraction of the
/// usual log growth.
pub(super) const CHECKPOINT_SINGLE_DIVISOR: u64 = 8;

/// The result of [`CheckpointScheduler::due`].
pub(crate) struct Due {
    /// The shard that gets the next checkpoint, if any is due.
    pub(crate) shard: Option<ShardId>,
    /// The log size ([`Wal::total_disk_bytes`](dkc_wal::Wal::total_disk_bytes)) at which to ask again.
    pub(crate) look_again_at: u64,
}

impl CheckpointScheduler {
    /// Whether a new checkpoint can begin: none is being written, and no file waits to be removed.
    #[must_use]
    pub fn can_begin(&self) -> bool {
        self.running.is_none() && self.op.is_none() && self.obsolete.is_empty() && self.leftovers.is_empty()
    }

    /// Selects the next shard to checkpoint. A shard is due when the log has grown enough since its last checkpoint, or
    /// the disk is full.
    ///
    /// A shard is skipped if its older checkpoint contains all of its entries, since a new one would free no log. A
    /// shard with few writes gets its checkpoint like any other, because its entries keep the log of all shards from
    /// being freed. After a failure the others come first, so that a shard whose checkpoint fails each time does not
    /// keep them from theirs.
    pub(crate) fn due(
        &self,
        now: Micros,
        total_disk_bytes: u64,
        disk_is_full: bool,
        candidates: impl Iterator<Item = CheckpointCandidate>,
    ) -> Due {
        let nothing = ShardCheckpoints::default();
        // The best shard that a follower waits for, and the best of the others, each with its rank: the log size when
        // its last attempt began. The lowest rank wins.
        let mut urgent: Option<(u64, ShardId)> = None;
        let mut longest: Option<(u64, ShardId)> = None;
        let all: u64 = self.shards.values().filter_map(|own| own.kept.newest).map(|newest| newest.bytes).sum();
        // A shard that is skipped now may have new entries by then.
        let mut look_again_at = total_disk_bytes.saturating_add(self.config.log_bytes / 16 + 1);

        for CheckpointCandidate { shard, applied } in candidates {
            let own = self.shards.get(&shard).unwrap_or(&nothing);
            let failures = self.failing.get(&shard).copied().unwrap_or_default();
            if failures.retry_at > now {
                // Its retry depends on the time and not on the log, so the caller has to keep asking.
                look_again_at = total_disk_bytes;
                continue;
            }

            // The first checkpoint of a split's child comes before all others. The parent's files are kept until both
            // children have one.
            let newest = own.kept.newest;
            let rank = (own.newest_at.max(failures.begun_at), shard);
            let is_child = self.children.contains(&shard);
            if is_child && newest.is_none() && failures.count == 0 {
                return Due { shard: Some(shard), look_again_at: total_disk_bytes };
            }

            // A follower waits for an urgent shard, so the growth of the log does not matter.
            if self.urgent.contains(&shard) && newest.is_none_or(|newest| newest.from.index < applied) {
                urgent = Some(urgent.map_or(rank, |before| before.min(rank)));
                continue;
            }

            // Any other shard is due by the growth of the log. It is due at once if a checkpoint is damaged, the disk
            // is full, or a repair, a split or a purge has requested it.
            let is_single = own.is_log_cut && own.kept.older.is_none();
            let between = self.log_growth_between(all) / if is_single { CHECKPOINT_SINGLE_DIVISOR } else { 1 };
            let due_at = own.newest_at.saturating_add(between);
            let is_repair_due =
                self.repairs.get(&shard).is_some_and(|last| own.kept.released() < *last && *last <= applied);
            let is_requested = is_repair_due || is_child || self.purges.contains_key(&shard);
            if due_at > total_disk_bytes && own.unreadable.is_empty() && !disk_is_full && !is_requested {
                look_again_at = look_again_at.min(due_at);
            } else if own.kept.released() < applied {
                longest = Some(longest.map_or(rank, |before| before.min(rank)));
            }
        }

        // Followers wait for the urgent ones, and freeing disk space depends on the others. So they alternate.
        let next = if self.last_was_urgent { longest.or(urgent) } else { urgent.or(longest) };
        match next {
            Some((_, shard)) => Due { shard: Some(shard), look_again_at: total_disk_bytes },
            None => Due { shard: None, look_again_at },
        }
    }

    /// How much the log may grow between two checkpoints of a shard. `all` is the size of the newest checkpoints of all
    /// shards. Larger checkpoints are written less often, so that their writes stay in proportion to the log's.
    pub(super) fn log_growth_between(&self, all: u64) -> u64 {
        self.config.log_bytes.max(all / CHECKPOINTS_PER_LOG)
    }

    /// From now on, each of these shards is due until both of its checkpoints contain this entry.
    pub fn set_repairs(&mut self, repairs: BTreeMap<ShardId, Index>) {
        self.repairs = repairs;
    }

    /// Whether shards are due however little the log grows: for a purge, or as the children of a split.
    #[must_use]
    pub fn has_requests(&self) -> bool {
        self.has_children() || !self.purges.is_empty()
    }

    /// A follower of this shard needs a checkpoint: begin one as soon as possible.
    pub fn request_now(&mut self, shard: ShardId) {
        self.urgent.insert(shard);
    }

    /// A child of a split gets its first checkpoint before any other shard, and the second without waiting for the log
    /// to grow.
    pub fn request_both(&mut self, child: ShardId) {
        self.children.extend(self.kept(child).older.is_none().then_some(child));
    }

    /// Whether children of a split wait for checkpoints.
    #[must_use]
    pub fn has_children(&self) -> bool {
        !self.children.is_empty()
    }

    pub(super) fn drop_requests(&mut self, shard: ShardId) {
        self.urgent.remove(&shard);
        self.children.remove(&shard);
        self.purges.remove(&shard);
        self.failing.remove(&shard);
    }
}
