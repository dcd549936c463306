//! The valid checkpoints of each shard, and when their files and the log before them may be freed.

use super::{CheckpointPhase, CheckpointScheduler, Cleanup, ShardCheckpoints};
use dkc_types::ids::{CheckpointNumber, Index, Lsn, ShardId};
use dkc_wal::{CheckpointFile, CheckpointPair, CheckpointRef};

/// Checkpoints of ordinary keys are about this many times smaller than the same counters in memory.
const CHECKPOINT_COMPRESSION: u64 = 2;

impl CheckpointScheduler {
    /// Registers what recovery found for a shard: the valid checkpoints,
    /// [`Wal::total_disk_bytes`](dkc_wal::Wal::total_disk_bytes) when the newest one began, and the files of damaged
    /// ones. `first_index` is that of the first entry in the log.
    pub fn adopt(
        &mut self,
        shard: ShardId,
        kept: CheckpointPair,
        newest_at: u64,
        unreadable: Vec<CheckpointFile>,
        first_index: Index,
    ) {
        let is_log_cut = first_index > Index(1);
        self.shards.insert(shard, ShardCheckpoints { kept, newest_at, newest_plain_bytes: 0, unreadable, is_log_cut });
    }

    /// The valid checkpoints of a shard.
    #[must_use]
    pub fn kept(&self, shard: ShardId) -> CheckpointPair {
        self.shards.get(&shard).map_or(CheckpointPair::default(), |own| own.kept)
    }

    /// Estimates the size of a checkpoint of a shard whose state would now use `plain_bytes` without compression. The
    /// shard may have grown a lot since its last one.
    pub(crate) fn estimated_bytes(&self, shard: ShardId, plain_bytes: u64) -> u64 {
        let Some(own) = self.shards.get(&shard) else { return plain_bytes };
        match (own.kept.newest, own.newest_plain_bytes) {
            (None, _) => plain_bytes,
            (Some(newest), 0) => newest.bytes.max(plain_bytes / CHECKPOINT_COMPRESSION),
            (Some(newest), then) => {
                let bytes = u128::from(newest.bytes) * u128::from(plain_bytes) / u128::from(then);
                u64::try_from(bytes).unwrap_or(u64::MAX)
            }
        }
    }

    /// Marks a checkpoint as damaged: it could not be read, or a follower that received it found it damaged. Its file
    /// is removed when the next checkpoint is valid.
    pub fn mark_corrupt(&mut self, shard: ShardId, number: CheckpointNumber) {
        let Some(own) = self.shards.get_mut(&shard) else { return };
        let is_this = |one: &mut CheckpointRef| one.number == number;
        if own.kept.newest.take_if(is_this).is_some() {
            own.kept.newest = own.kept.older.take();
        } else if own.kept.older.take_if(is_this).is_none() {
            return;
        }
        own.unreadable.push(CheckpointFile { shard, number });

        if let Some(running) = self.running.as_mut().filter(|running| running.file.shard == shard)
            && matches!(running.phase, CheckpointPhase::Naming(_))
        {
            // The record in flight also names the damaged checkpoint, whose file would be removed. Append another
            // record without it.
            running.phase = CheckpointPhase::Name;
        }
    }

    /// Whether a checkpoint is no longer valid, but a start would still find its name in the log.
    #[must_use]
    pub fn awaits_replacement(&self, file: CheckpointFile) -> bool {
        self.shards.get(&file.shard).is_some_and(|own| own.unreadable.contains(&file))
            || self.awaiting_fsync.iter().any(|(_, then)| matches!(then, Cleanup::Remove(one, _) if *one == file))
    }

    /// The shards that a start could not recover, and whose last checkpoint has failed for another reason than space.
    /// Empty while a new checkpoint waits for the log.
    pub(crate) fn unrecoverable(&self) -> impl Iterator<Item = ShardId> {
        let phase = self.running.as_ref().map(|running| running.phase);
        let is_failing =
            self.has_disk_failed && !matches!(phase, Some(CheckpointPhase::Name | CheckpointPhase::Naming(_)));
        let is_lost =
            |own: &ShardCheckpoints| own.is_log_cut && own.kept.newest.is_none() && !own.unreadable.is_empty();
        self.failing.keys().copied().filter(move |shard| is_failing && self.shards.get(shard).is_some_and(is_lost))
    }

    /// The newest checkpoint of a shard alone, if the older one can be given up now. After appending a record with it,
    /// call [`CheckpointScheduler::drop_older`].
    #[must_use]
    pub fn without_older(&self, shard: ShardId) -> Option<CheckpointPair> {
        let kept = self.kept(shard);
        let is_running = self.running.as_ref().is_some_and(|one| one.file.shard == shard);
        (kept.older.is_some() && !is_running).then_some(CheckpointPair { older: None, ..kept })
    }

    /// Once the log is durable up to `at`, it no longer names the older checkpoint of a shard, whose file is then
    /// freed.
    pub fn drop_older(&mut self, shard: ShardId, at: Lsn) {
        if let Some(older) = self.shards.get_mut(&shard).and_then(|own| own.kept.older.take()) {
            let file = CheckpointFile { shard, number: older.number };
            self.awaiting_fsync.push_back((at, Cleanup::Remove(file, older.bytes)));
        }
    }

    /// The shard's replica was removed, or replaced by a new one with an empty state. Once the log is durable up to
    /// `at`, it names none of the shard's checkpoints, and their files are removed.
    pub fn forget(&mut self, shard: ShardId, at: Lsn) {
        if let Some(running) = self.running.take_if(|running| running.file.shard == shard) {
            let bytes = running.reusable_bytes(self.op.is_some());
            self.awaiting_fsync.push_back((at, Cleanup::Remove(running.file, bytes)));
        }
        self.drop_requests(shard);
        // A new replica's log starts at a lower index, and an old index must not release its entries.
        self.awaiting_fsync.retain(|(_, then)| !matches!(then, Cleanup::Release(of, _) if *of == shard));

        let Some(own) = self.shards.remove(&shard) else { return };
        let file = |number| CheckpointFile { shard, number };
        let kept = own.kept.iter().map(|one| Cleanup::Remove(file(one.number), one.bytes));
        let unreadable = own.unreadable.iter().map(|file| Cleanup::Remove(*file, 0));
        self.awaiting_fsync.extend(kept.chain(unreadable).map(|then| (at, then)));
    }

    /// A checkpoint received from another store replaces all others of the shard. The log names it once it is durable
    /// up to `at`.
    pub fn install(&mut self, shard: ShardId, reference: CheckpointRef, at: Lsn, total_disk_bytes: u64) {
        self.forget(shard, at);
        self.awaiting_fsync.push_back((at, Cleanup::Release(shard, reference.from.index)));
        let kept = CheckpointPair { newest: Some(reference), older: None };
        self.adopt(shard, kept, total_disk_bytes, Vec::new(), reference.from.index.next());
    }

    /// The log is durable up to this LSN. Returns a shard and the index up to which its entries can be released. Call
    /// it again until it returns `None`.
    pub fn next_released(&mut self, durable: Lsn) -> Option<(ShardId, Index)> {
        while let Some((_, then)) = self.awaiting_fsync.pop_front_if(|(at, _)| *at <= durable) {
            match then {
                Cleanup::Remove(file, bytes) => self.obsolete.push_back((file, bytes)),
                Cleanup::Release(shard, index) => return Some((shard, index)),
            }
        }
        None
    }
}
