//! The checkpoint scheduler of a store. It decides when each shard gets a checkpoint, has it written within the rate
//! limit, and knows which checkpoints are valid.
//!
//! ```text
//!            due                complete          synced           record in the log is durable
//!   idle ─────────► building ─────────► syncing ─────────► naming ─────────────────────────► idle
//!                       │ an operation fails  │                     the checkpoint before the last becomes the reserve
//!                       └──────────────► removing ─────────────────────────────────────────► idle, retry after a while
//! ```
//!
//! One checkpoint is written at a time, with one file operation in flight. After a failed operation the store keeps
//! serving: the file is removed, and the checkpoint is retried later, with exponential backoff. Meanwhile the other
//! shards get theirs. Only a failure of the log stops a store.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::CheckpointConfig;
use super::builder::CheckpointBuilder;
use super::envelope::Preamble;
use super::files::{FileAction, FileDone, FileOp, FileOpId};
use super::purge::{Purge, PurgeStep};
use super::rate_limit::RateLimit;
use crate::mutant::mutant;
use crate::raft::configuration::Configuration;
use crate::store::machine::StateMachine;
use crate::types::ids::{CheckpointNumber, EntryId, FormatLevel, Index, KeyHash, Lsn, Micros, ShardId};
use crate::types::limits::{
    CHECKPOINT_RETRY_MICROS_MAX, CHECKPOINT_RETRY_MICROS_MIN, CHECKPOINTS_PER_LOG, WAL_BLOCK_BYTES,
};
use crate::types::status::CheckpointStatus;
use crate::wal::{AlignedBuffer, CheckpointFile, CheckpointPair, CheckpointRef, DiskError, WalIdentity};

/// When this many bytes of a checkpoint wait to be written, no further pages are added.
const CHECKPOINT_PENDING_BYTES: usize = 1 << 20;
/// A checkpoint should be complete this fraction of the log growth before the next one is due.
const CHECKPOINT_SLACK_DIVISOR: u64 = 8;
/// Checkpoints of ordinary keys are about this many times smaller than the same counters in memory.
const CHECKPOINT_COMPRESSION: u64 = 2;
/// The disk space that is kept free for a checkpoint is the memory of the largest shard, a quarter more, and this.
pub(crate) const CHECKPOINT_RESERVE_BYTES_MIN: u64 = 64 << 10;
/// The reserve is made smaller if it is more than this many times as large as needed.
const CHECKPOINT_RESERVE_EXCESS_MAX: u64 = 2;
/// A shard that a restart could recover from a single file only gets its next checkpoint after this fraction of the
/// usual log growth.
const CHECKPOINT_SINGLE_DIVISOR: u64 = 8;
/// The pause before a file that could not be removed is retried.
const REMOVAL_RETRY_MICROS: u64 = 5_000_000;
/// Files that could not be removed and are retried. Further ones are left to the next start.
const FAILED_REMOVALS_MAX: usize = 1_024;

/// Events that the runtime logs for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckpointNotice {
    /// A checkpoint is valid.
    Completed {
        /// The shard.
        shard: ShardId,
        /// The checkpoint.
        reference: CheckpointRef,
        /// How many of its pages are page images.
        images: u64,
    },
    /// A checkpoint failed and will be retried. Reported once, until the shard's next one succeeds.
    Failed {
        /// The shard.
        shard: ShardId,
        /// The reason.
        why: String,
    },
    /// Disk space for checkpoints cannot be reserved, although the disk is not full. Reported once.
    ReserveFailed {
        /// The reason.
        why: String,
    },
}

/// Schedules the checkpoints of a store; see the top of this file.
pub struct CheckpointScheduler {
    store: WalIdentity,
    config: CheckpointConfig,
    shards: BTreeMap<ShardId, ShardCheckpoints>,
    next_number: CheckpointNumber,
    next_op: u64,
    op: Option<FileOpId>,
    task: FileTask,
    running: Option<RunningCheckpoint>,
    /// Files that are no longer needed, each with the disk space that it can give to the reserve; 0 for damaged ones.
    obsolete: VecDeque<(CheckpointFile, u64)>,
    /// Files that could not be removed, each with the time of the next attempt, in ascending order.
    failed_removals: VecDeque<(Micros, CheckpointFile)>,
    /// What to do once the log is durable up to an LSN, in ascending order.
    awaiting_fsync: VecDeque<(Lsn, Cleanup)>,
    /// Shards with a follower that is too far behind for the log, and needs a checkpoint as soon as possible.
    urgent: BTreeSet<ShardId>,
    /// Whether the last checkpoint that was begun was for such a shard.
    last_was_urgent: bool,
    /// Children of a split with fewer than two checkpoints. The first frees the parent's files, and the second protects
    /// against damage again.
    children: BTreeSet<ShardId>,
    /// For a repair, these shards get checkpoints until both contain this entry.
    repairs: BTreeMap<ShardId, Index>,
    /// The same for a purge of deleted keys. Nobody waits for it, so it has the usual rate.
    purges: BTreeMap<ShardId, Index>,
    purge: Option<Purge>,
    /// Files of an earlier process that a late log record might still name.
    leftovers: Vec<CheckpointFile>,
    reserve: Reserve,
    rate_limit: RateLimit,
    /// Shards whose last checkpoint failed.
    failing: BTreeMap<ShardId, Failures>,
    completed: u64,
    failed: u64,
    last_failure: String,
    /// Whether the last failed write of a checkpoint had another reason than space.
    has_disk_failed: bool,
    notices: Vec<CheckpointNotice>,
    spare_buffer: Option<AlignedBuffer>,
}

/// The checkpoints of one shard.
#[derive(Debug, Default)]
struct ShardCheckpoints {
    kept: CheckpointPair,
    /// [`Wal::total_disk_bytes`](crate::wal::Wal::total_disk_bytes) when the newest one began, or less.
    newest_at: u64,
    /// Memory of the shard's state when this process began the newest one; 0 if another process or node made it.
    newest_plain_bytes: u64,
    /// Damaged checkpoints that the log still names. Their files are removed when the next checkpoint is valid.
    unreadable: Vec<CheckpointFile>,
    /// The log no longer has the shard's first entry, so a restart needs one of the checkpoints.
    is_log_cut: bool,
}

/// What to do once a record is durable.
#[derive(Clone, Copy, Debug)]
enum Cleanup {
    /// Remove a checkpoint's file, or make it the reserve, to which it can give this much disk space.
    Remove(CheckpointFile, u64),
    /// Release a shard's log entries up to this one.
    Release(ShardId, Index),
}

/// What the file operation in flight is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FileTask {
    /// The checkpoint that is being written.
    RunningCheckpoint,
    /// Giving the reserve this size.
    Reserving(u64),
    /// Replacing the reserve by a new one of this size, at the end of a purge.
    ReplacingReserve(u64),
    /// Making the marker of a purge durable.
    MarkingPurge,
    /// Turning a file with this much disk space into the reserve.
    Retiring(CheckpointFile, u64),
    /// Removing a file.
    Removing(CheckpointFile),
}

/// A checkpoint that is being written.
struct RunningCheckpoint {
    file: CheckpointFile,
    builder: CheckpointBuilder,
    begun_at: u64,
    /// Memory of the shard's state when it began.
    plain_bytes: u64,
    phase: CheckpointPhase,
    /// How much disk space its file has from the reserve.
    reserved: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CheckpointPhase {
    /// Create its file, from the reserve or as a new one.
    Create { from_reserve: bool },
    /// Encode and write pieces.
    Build,
    /// Sync the file, after the last write.
    Sync,
    /// Sync the directory, after the file.
    SyncDirectory,
    /// Append the record that names it to the log.
    Name,
    /// Wait until the log is durable up to this LSN, the end of that record.
    Naming(Lsn),
}

#[derive(Debug, Default)]
struct Reserve {
    bytes: u64,
    wanted: u64,
    /// The last attempt to enlarge it found the disk full.
    short: bool,
    /// [`CheckpointNotice::ReserveFailed`] has been reported.
    is_refusal_told: bool,
    retry_at: Micros,
}

/// Failed checkpoints of a shard since its last successful one.
#[derive(Clone, Copy, Debug, Default)]
struct Failures {
    count: u32,
    /// Log size when the last one began.
    begun_at: u64,
    retry_at: Micros,
}

/// A shard that can be checkpointed now.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CheckpointCandidate {
    pub(crate) shard: ShardId,
    pub(crate) applied: Index,
}

impl RunningCheckpoint {
    /// How much disk space its file can give back to the reserve. Nothing, if a write is in flight or has failed: it
    /// could still reach the file when that has become another checkpoint. And nothing if the file may not exist.
    fn reusable_bytes(&self, has_open_write: bool) -> u64 {
        if has_open_write || matches!(self.phase, CheckpointPhase::Create { .. }) { 0 } else { self.reserved }
    }
}

impl CheckpointScheduler {
    /// A scheduler that knows no checkpoints yet. No checkpoint has used `next_number` or a higher one. `leftovers` are
    /// files of an earlier process that the log does not name.
    #[must_use]
    pub fn new(
        store: WalIdentity,
        config: CheckpointConfig,
        next_number: CheckpointNumber,
        mut leftovers: Vec<CheckpointFile>,
        now: Micros,
    ) -> CheckpointScheduler {
        let marker = leftovers.iter().position(CheckpointFile::is_purge_marker).map(|at| leftovers.remove(at));
        CheckpointScheduler {
            store,
            config,
            shards: BTreeMap::new(),
            next_number,
            next_op: 0,
            op: None,
            task: FileTask::RunningCheckpoint,
            running: None,
            obsolete: VecDeque::new(),
            failed_removals: VecDeque::new(),
            awaiting_fsync: VecDeque::new(),
            urgent: BTreeSet::new(),
            last_was_urgent: false,
            children: BTreeSet::new(),
            repairs: BTreeMap::new(),
            purges: BTreeMap::new(),
            purge: marker.map(|marker| Purge { marker, step: PurgeStep::ReplaceFiles }),
            leftovers,
            reserve: Reserve::default(),
            rate_limit: RateLimit::new(config.bytes_per_second, now),
            failing: BTreeMap::new(),
            completed: 0,
            failed: 0,
            last_failure: String::new(),
            has_disk_failed: false,
            notices: Vec::new(),
            spare_buffer: None,
        }
    }

    /// Registers what recovery found for a shard: the valid checkpoints, [`Wal::total_disk_bytes`](crate::wal::Wal::total_disk_bytes)
    /// when the newest one began, and the files of damaged ones. `first_index` is that of the first entry in the log.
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

    /// Schedules the leftover files for removal. [`CheckpointScheduler::take_ops`] must not be called before the log has a new
    /// durable header. Until then, a late record of the old log may still name one of them.
    pub fn discard_leftovers(&mut self) {
        self.obsolete.extend(self.leftovers.drain(..).map(|file| (file, 0)));
    }

    /// The valid checkpoints of a shard.
    #[must_use]
    pub fn kept(&self, shard: ShardId) -> CheckpointPair {
        self.shards.get(&shard).map_or(CheckpointPair::default(), |own| own.kept)
    }

    /// Whether a new checkpoint can begin: none is being written, and no file waits to be removed.
    #[must_use]
    pub fn can_begin(&self) -> bool {
        self.running.is_none() && self.op.is_none() && self.obsolete.is_empty() && self.leftovers.is_empty()
    }

    /// Selects the next shard to checkpoint. A shard is due when the log has grown enough since its last checkpoint, or
    /// the disk is full. Also returns the log size ([`Wal::total_disk_bytes`](crate::wal::Wal::total_disk_bytes)) at which to ask
    /// again.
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
    ) -> (Option<ShardId>, u64) {
        let nothing = ShardCheckpoints::default();
        let mut urgent: Option<(u64, ShardId)> = None;
        let mut longest: Option<(u64, ShardId)> = None;
        let all: u64 = self.shards.values().filter_map(|own| own.kept.newest).map(|newest| newest.bytes).sum();
        // A shard that is skipped now may have new entries by then.
        let mut look_again_at = total_disk_bytes.saturating_add(self.config.log_bytes / 16 + 1);
        for CheckpointCandidate { shard, applied } in candidates {
            let own = self.shards.get(&shard).unwrap_or(&nothing);
            let failures = self.failing.get(&shard).copied().unwrap_or_default();
            if failures.retry_at > now {
                // Not the log's growth decides when it is due, but time.
                look_again_at = total_disk_bytes;
                continue;
            }
            let (newest, rank) = (own.kept.newest, (own.newest_at.max(failures.begun_at), shard));
            let is_child = self.children.contains(&shard);
            if is_child && newest.is_none() && failures.count == 0 {
                return (Some(shard), total_disk_bytes);
            }
            if self.urgent.contains(&shard) && newest.is_none_or(|newest| newest.from.index < applied) {
                urgent = Some(urgent.map_or(rank, |before| before.min(rank)));
                continue;
            }
            let is_single = own.is_log_cut && own.kept.older.is_none();
            let between = self.log_growth_between(all) / if is_single { CHECKPOINT_SINGLE_DIVISOR } else { 1 };
            let due_at = own.newest_at.saturating_add(between);
            let repairs = self.repairs.get(&shard).is_some_and(|last| own.kept.released() < *last && *last <= applied);
            let is_requested = repairs || is_child || self.purges.contains_key(&shard);
            if due_at > total_disk_bytes && own.unreadable.is_empty() && !disk_is_full && !is_requested {
                look_again_at = look_again_at.min(due_at);
            } else if own.kept.released() < applied {
                longest = Some(longest.map_or(rank, |before| before.min(rank)));
            }
        }
        // Followers wait for the urgent ones, and freeing disk space depends on the others. So they alternate.
        let next = if self.last_was_urgent { longest.or(urgent) } else { urgent.or(longest) };
        match next {
            Some((_, shard)) => (Some(shard), total_disk_bytes),
            None => (None, look_again_at),
        }
    }

    /// How much the log may grow between two checkpoints of a shard. `all` is the size of the newest checkpoints of all shards.
    /// Larger checkpoints are written less often, so that their writes stay in proportion to the log's.
    fn log_growth_between(&self, all: u64) -> u64 {
        self.config.log_bytes.max(all / CHECKPOINTS_PER_LOG)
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

    /// Begins a checkpoint of a shard whose state is as of entry `at`. `total_disk_bytes` is the log's total size now.
    pub(crate) fn begin(
        &mut self,
        shard: ShardId,
        machine: &StateMachine,
        range: (KeyHash, KeyHash),
        configuration: (Index, &Configuration),
        at: EntryId,
        total_disk_bytes: u64,
    ) {
        self.last_was_urgent = self.urgent.contains(&shard);
        let file = CheckpointFile { shard, number: self.number() };
        let preamble = Preamble { store: self.store, file };
        let builder = CheckpointBuilder::begin(&preamble, machine, range, configuration, at);
        // A small checkpoint leaves the reserve to large ones, unless the last attempt failed.
        let from_reserve = self.failing.contains_key(&shard) || machine.plain_bytes() >= self.reserve.bytes / 4;
        self.running = Some(RunningCheckpoint {
            file,
            builder,
            begun_at: total_disk_bytes,
            plain_bytes: machine.plain_bytes(),
            phase: CheckpointPhase::Create { from_reserve },
            reserved: 0,
        });
    }

    /// The next checkpoint number, which is never used again.
    pub fn number(&mut self) -> CheckpointNumber {
        let number = self.next_number;
        self.next_number = number.next();
        number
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

    /// Whether the last checkpoint of a shard has failed.
    pub(crate) fn is_failing(&self, shard: ShardId) -> bool {
        self.failing.contains_key(&shard)
    }

    /// The shards that a start could not recover, and whose last checkpoint has failed for another reason than space. Empty while
    /// a new checkpoint waits for the log.
    pub(crate) fn unrecoverable(&self) -> impl Iterator<Item = ShardId> {
        let phase = self.running.as_ref().map(|running| running.phase);
        let is_failing =
            self.has_disk_failed && !matches!(phase, Some(CheckpointPhase::Name | CheckpointPhase::Naming(_)));
        let is_lost =
            |own: &ShardCheckpoints| own.is_log_cut && own.kept.newest.is_none() && !own.unreadable.is_empty();
        self.failing.keys().copied().filter(move |shard| is_failing && self.shards.get(shard).is_some_and(is_lost))
    }

    /// From now on, each of these shards is due until both of its checkpoints contain this entry.
    pub fn set_repairs(&mut self, repairs: BTreeMap<ShardId, Index>) {
        self.repairs = repairs;
    }

    /// Begins a purge, or extends the one under way.
    pub(crate) fn begin_purge(&mut self) {
        match &mut self.purge {
            Some(purge) if purge.step == PurgeStep::ReplaceReserve => purge.step = PurgeStep::ReplaceFiles,
            Some(_) => {}
            None => {
                let marker = CheckpointFile::purge_marker(self.number());
                self.purge = Some(Purge { marker, step: PurgeStep::CreateMarker });
            }
        }
    }

    /// Whether a purge is under way.
    #[must_use]
    pub fn is_purging(&self) -> bool {
        self.purge.is_some()
    }

    /// Whether a purge has got all checkpoints that it has requested, and waits for more requests or for its end.
    pub(crate) fn is_purge_waiting(&self) -> bool {
        self.purge.is_some_and(|purge| purge.step == PurgeStep::ReplaceFiles) && self.purges.is_empty()
    }

    /// Lets a waiting purge do its last steps, unless an old checkpoint can still become the reserve.
    pub(crate) fn finish_purge(&mut self) {
        if let Some(purge) = &mut self.purge
            && self.awaiting_fsync.is_empty()
        {
            purge.step = PurgeStep::ReplaceReserve;
        }
    }

    /// The shard is due until both of its checkpoints contain this applied entry.
    pub fn request_purge(&mut self, shard: ShardId, applied: Index) {
        if self.kept(shard).released() < applied {
            self.purges.insert(shard, applied);
        }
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

    /// A child of a split gets its first checkpoint before any other shard, and the second without waiting for the log to
    /// grow.
    pub fn request_both(&mut self, child: ShardId) {
        self.children.extend(self.kept(child).older.is_none().then_some(child));
    }

    /// Whether children of a split wait for checkpoints.
    #[must_use]
    pub fn has_children(&self) -> bool {
        !self.children.is_empty()
    }

    /// The shard was split. Its valid checkpoints stay, and one under way is given up, unless the log names it already.
    pub fn cancel(&mut self, shard: ShardId) {
        let is_unnamed = |phase| !matches!(phase, CheckpointPhase::Name | CheckpointPhase::Naming(_));
        if let Some(running) = self.running.take_if(|running| running.file.shard == shard && is_unnamed(running.phase))
        {
            self.obsolete.push_back((running.file, running.reusable_bytes(self.op.is_some())));
        }
        self.drop_requests(shard);
    }

    /// The newest checkpoint of a shard alone, if the older one can be given up now. After appending a record with it, call
    /// [`CheckpointScheduler::drop_older`].
    #[must_use]
    pub fn without_older(&self, shard: ShardId) -> Option<CheckpointPair> {
        let (kept, is_running) = (self.kept(shard), self.running.as_ref().is_some_and(|one| one.file.shard == shard));
        (kept.older.is_some() && !is_running).then_some(CheckpointPair { older: None, ..kept })
    }

    /// Once the log is durable up to `at`, it no longer names the older checkpoint of a shard, whose file is then freed.
    pub fn drop_older(&mut self, shard: ShardId, at: Lsn) {
        if let Some(older) = self.shards.get_mut(&shard).and_then(|own| own.kept.older.take()) {
            let file = CheckpointFile { shard, number: older.number };
            self.awaiting_fsync.push_back((at, Cleanup::Remove(file, older.bytes)));
        }
    }

    fn drop_requests(&mut self, shard: ShardId) {
        self.urgent.remove(&shard);
        self.children.remove(&shard);
        self.purges.remove(&shard);
        self.failing.remove(&shard);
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

    /// Sets the pace of the running checkpoint. `bytes` is the sum over the checkpoints of all shards. They are spread
    /// over the log growth between two checkpoints of this shard.
    pub fn set_pace(&mut self, bytes: u64, total_disk_bytes: u64) {
        if self.running.is_none() {
            return;
        }
        let over = self.log_growth_between(bytes);
        self.rate_limit.set_pace(bytes, total_disk_bytes, over - over / CHECKPOINT_SLACK_DIVISOR);
    }

    /// Gives the rate limit its tokens for the time and the growth of the log since the last call.
    pub fn refill(&mut self, now: Micros, total_disk_bytes: u64, disk_is_full: bool) {
        let is_awaited = disk_is_full || !self.urgent.is_empty() || !self.repairs.is_empty() || self.has_children();
        self.rate_limit.refill(now, total_disk_bytes, is_awaited);
    }

    /// The shard whose checkpoint may write another piece now, if any.
    #[must_use]
    pub fn shard_to_write(&self) -> Option<ShardId> {
        let running = self.running.as_ref()?;
        (self.can_write() && self.rate_limit.has_tokens()).then_some(running.file.shard)
    }

    fn can_write(&self) -> bool {
        self.running.as_ref().is_some_and(|running| {
            let phase = matches!(running.phase, CheckpointPhase::Create { .. } | CheckpointPhase::Build);
            phase && !running.builder.is_whole() && running.builder.pending_bytes() < CHECKPOINT_PENDING_BYTES
        })
    }

    /// Encodes the next piece of the running checkpoint, from its shard's state as of entry `at`. Encodes one more for
    /// each page that the table has gained since the last call, up to a bound. Returns the work.
    pub(crate) fn grow(&mut self, machine: &mut StateMachine, at: EntryId, level: FormatLevel) -> usize {
        let Some(running) = &mut self.running else { return 0 };
        let work = running.builder.advance(machine, (at, level), |bytes| {
            self.rate_limit.spend(bytes);
            self.rate_limit.has_tokens()
        });
        if running.builder.is_whole() && !running.builder.is_in_proportion() {
            let why = "the table grew too much while the checkpoint was written".to_string();
            self.abandon(self.rate_limit.at(), why, self.op.is_some());
        }
        work
    }

    /// Whether the running checkpoint has work that the rate limit allows now.
    #[must_use]
    pub fn can_write_now(&self) -> bool {
        self.can_write() && self.rate_limit.has_tokens()
    }

    /// The next time at which work is due even if nothing else happens.
    #[must_use]
    pub fn deadline(&self, now: Micros) -> Option<Micros> {
        if self.can_write() {
            return self.rate_limit.ready_at();
        }
        let reserve = (self.reserve.short && self.op.is_none()).then_some(self.reserve.retry_at);
        let retries = self.failing.values().filter(|_| self.running.is_none()).map(|failures| failures.retry_at);
        // Times that have passed are left out: that work waits for something else.
        let removal = self.failed_removals.front().map(|(at, _)| *at);
        reserve.into_iter().chain(retries).chain(removal).filter(|&at| at > now).min()
    }

    /// Sets how much disk space the next checkpoint may need.
    pub fn want_reserve(&mut self, bytes: u64) {
        let wanted = (bytes + CHECKPOINT_RESERVE_BYTES_MIN).next_multiple_of(WAL_BLOCK_BYTES as u64);
        self.reserve.wanted = wanted;
        if self.reserve.bytes >= wanted {
            self.reserve.short = false;
        }
    }

    /// Backpressure: whether there is no disk space for a checkpoint of the current state. The store must then refuse
    /// new keys.
    #[must_use]
    pub fn is_short_of_room(&self) -> bool {
        self.reserve.short
    }

    /// Appends the next file operation to `out`, if none is in flight.
    pub fn take_ops(&mut self, now: Micros, out: &mut Vec<FileOp>) {
        if self.op.is_some() {
            return;
        }
        let Some((task, action)) = self.next_action(now) else { return };
        self.next_op += 1;
        let id = FileOpId(self.next_op);
        (self.op, self.task) = (Some(id), task);
        out.push(FileOp { id, action });
    }

    fn next_action(&mut self, now: Micros) -> Option<(FileTask, FileAction)> {
        // The marker comes first: after the next checkpoint, a start may no longer see that the state has shrunk.
        if let Some(action) = self.purge.and_then(Purge::marker_action) {
            return Some((FileTask::MarkingPurge, action));
        }
        if let Some(running) = &mut self.running {
            let file = running.file;
            let action = match running.phase {
                CheckpointPhase::Create { from_reserve } => {
                    if from_reserve {
                        running.reserved = std::mem::take(&mut self.reserve.bytes);
                    }
                    FileAction::Create { file, from_reserve }
                }
                CheckpointPhase::Build => {
                    let (offset, buffer) = running.builder.take_write(&mut self.spare_buffer)?;
                    FileAction::Write { file, offset, buffer }
                }
                CheckpointPhase::Sync => {
                    let bytes = running.builder.submitted_bytes().next_multiple_of(WAL_BLOCK_BYTES as u64);
                    running.reserved = running.reserved.min(bytes);
                    FileAction::Sync { file, bytes }
                }
                CheckpointPhase::SyncDirectory => FileAction::SyncDirectory,
                CheckpointPhase::Name | CheckpointPhase::Naming(_) => return None,
            };
            return Some((FileTask::RunningCheckpoint, action));
        }
        let retry = || self.failed_removals.pop_front_if(|(at, _)| *at <= now).map(|(_, file)| (file, 0));
        if let Some((file, bytes)) = self.obsolete.pop_front().or_else(retry) {
            return Some(match bytes >= self.reserve.bytes && bytes > 0 {
                true => (FileTask::Retiring(file, bytes), FileAction::Retire { file }),
                false => (FileTask::Removing(file), FileAction::Remove { file }),
            });
        }
        let Reserve { bytes: reserved, wanted, retry_at, .. } = self.reserve;
        // Reserve a quarter more, so that it need not be enlarged by a little each time.
        let bytes = (wanted + wanted / 4).next_multiple_of(WAL_BLOCK_BYTES as u64);
        if self.purge.is_some_and(|purge| purge.step == PurgeStep::ReplaceReserve) && retry_at <= now {
            return Some((FileTask::ReplacingReserve(bytes), FileAction::ReplaceReserve { bytes }));
        }
        let is_right = (wanted..=bytes.saturating_mul(CHECKPOINT_RESERVE_EXCESS_MAX)).contains(&reserved);
        (!is_right && retry_at <= now).then_some((FileTask::Reserving(bytes), FileAction::Reserve { bytes }))
    }

    /// Reports the completion of an operation.
    pub fn done(&mut self, now: Micros, done: FileDone) {
        if let Some(buffer) = done.buffer {
            self.spare_buffer = Some(buffer);
        }
        assert_eq!(self.op.take(), Some(done.id), "the end of an operation that is not under way");
        match (self.task, done.result) {
            (FileTask::RunningCheckpoint, Ok(())) => self.advance(),
            // A write that does not fit on the disk was not begun.
            (FileTask::RunningCheckpoint, Err(error)) => {
                // A lack of descriptors says nothing about the disk.
                if error != DiskError::TooManyFiles {
                    self.has_disk_failed = matches!(error, DiskError::Failed(_));
                }
                self.abandon(now, error.to_string(), error != DiskError::Full);
            }
            (FileTask::Reserving(bytes), result) => self.reserved(now, bytes, result),
            (FileTask::ReplacingReserve(bytes), result) => {
                // The old file may be gone, also after an error.
                self.reserve.bytes = 0;
                self.reserved(now, bytes, result);

                // A lack of space or descriptors passes, so the purge tries again.
                let is_over = |purge: &mut Purge| purge.step == PurgeStep::ReplaceReserve && !self.reserve.short;
                self.obsolete.extend(self.purge.take_if(is_over).map(|purge| (purge.marker, 0)));
            }
            (FileTask::MarkingPurge, result) => {
                if let Some(purge) = &mut self.purge {
                    purge.marker_action_done(result.is_ok());
                }
            }
            (FileTask::Retiring(_, bytes), Ok(())) => {
                self.reserve.bytes = bytes;
                self.reserve.short &= bytes < self.reserve.wanted;
            }
            (FileTask::Removing(_), Ok(())) => {}
            (FileTask::Retiring(file, _) | FileTask::Removing(file), Err(_)) => self.retry_removal(now, file),
        }
    }

    /// The attempt to give the reserve this size has ended.
    fn reserved(&mut self, now: Micros, bytes: u64, result: Result<(), DiskError>) {
        let Err(error) = result else {
            self.reserve.bytes = bytes;
            self.reserve.short = false;
            return;
        };
        self.reserve.short = matches!(error, DiskError::Full | DiskError::TooManyFiles);
        self.reserve.retry_at = now.plus(CHECKPOINT_RETRY_MICROS_MIN);
        if let DiskError::Failed(why) = error
            && !std::mem::replace(&mut self.reserve.is_refusal_told, true)
        {
            self.notices.push(CheckpointNotice::ReserveFailed { why });
        }
    }

    /// A file could not be removed. It is retried after a pause.
    pub(crate) fn retry_removal(&mut self, now: Micros, file: CheckpointFile) {
        if self.failed_removals.len() < FAILED_REMOVALS_MAX {
            self.failed_removals.push_back((now.plus(REMOVAL_RETRY_MICROS), file));
        }
    }

    fn advance(&mut self) {
        let Some(running) = &mut self.running else { return };
        running.phase = match running.phase {
            CheckpointPhase::Create { .. } | CheckpointPhase::Build
                if running.builder.is_whole() && running.builder.pending_bytes() == 0 =>
            {
                if mutant!("checkpoint-not-synced") { CheckpointPhase::SyncDirectory } else { CheckpointPhase::Sync }
            }
            CheckpointPhase::Create { .. } | CheckpointPhase::Build => CheckpointPhase::Build,
            CheckpointPhase::Sync => CheckpointPhase::SyncDirectory,
            CheckpointPhase::SyncDirectory => CheckpointPhase::Name,
            named @ (CheckpointPhase::Name | CheckpointPhase::Naming(_)) => named,
        };
    }

    fn abandon(&mut self, now: Micros, why: String, has_open_write: bool) {
        let Some(running) = self.running.take() else { return };
        let shard = running.file.shard;
        // On a full disk, the log could take the space of a removed file before it is reserved again.
        self.obsolete.push_back((running.file, running.reusable_bytes(has_open_write)));
        let failures = self.failing.entry(shard).or_default();
        let wait = CHECKPOINT_RETRY_MICROS_MIN << failures.count.min(16);
        failures.retry_at = now.plus(wait.min(CHECKPOINT_RETRY_MICROS_MAX));
        failures.count = failures.count.saturating_add(1);
        failures.begun_at = running.begun_at;
        if failures.count == 1 {
            self.notices.push(CheckpointNotice::Failed { shard, why: why.clone() });
        }
        self.failed += 1;
        self.last_failure = why;
    }

    /// Once a checkpoint's file is durable: the shard and the references that the log has to name. After appending that
    /// record, call [`CheckpointScheduler::named`].
    pub fn to_name(&self) -> Option<(ShardId, CheckpointPair)> {
        let running = self.running.as_ref().filter(|running| running.phase == CheckpointPhase::Name)?;
        let shard = running.file.shard;
        Some((shard, CheckpointPair { newest: Some(running.builder.reference()), older: self.kept(shard).newest }))
    }

    /// The record that names the running checkpoint was appended, and ends at this LSN.
    pub fn named(&mut self, at: Lsn) {
        if let Some(running) = &mut self.running {
            running.phase = CheckpointPhase::Naming(at);
        }
    }

    /// The log is durable up to this LSN. Returns the shard whose new checkpoint has become valid by that.
    pub fn log_durable(&mut self, durable: Lsn) -> Option<ShardId> {
        let installed =
            self.running.take_if(|running| matches!(running.phase, CheckpointPhase::Naming(at) if at <= durable))?;
        let shard = installed.file.shard;
        let reference = installed.builder.reference();
        self.urgent.remove(&shard);
        let own = self.shards.entry(shard).or_default();
        let file = |number| CheckpointFile { shard, number };
        self.obsolete.extend(own.kept.older.map(|older| (file(older.number), older.bytes)));
        self.obsolete.extend(own.unreadable.drain(..).map(|file| (file, 0)));
        own.kept = CheckpointPair { newest: Some(reference), older: own.kept.newest };
        (own.newest_at, own.newest_plain_bytes) = (installed.begun_at, installed.plain_bytes);
        own.is_log_cut |= own.kept.released() > Index(0);
        if own.kept.older.is_some() {
            self.children.remove(&shard);
        }
        if self.purges.get(&shard).is_some_and(|last| *last <= own.kept.released()) {
            self.purges.remove(&shard);
        }
        self.completed += 1;
        self.failing.remove(&shard);
        self.notices.push(CheckpointNotice::Completed { shard, reference, images: installed.builder.images() });
        Some(shard)
    }

    /// Moves the events since the last call to `out`.
    pub fn take_notices(&mut self, out: &mut Vec<CheckpointNotice>) {
        out.append(&mut self.notices);
    }

    /// Checkpoint figures for the store's status.
    #[must_use]
    pub fn status(&self) -> CheckpointStatus {
        let running = self.running.as_ref();
        CheckpointStatus {
            running: running.map(|running| running.file.shard),
            running_bytes: running.map_or(0, |running| running.builder.submitted_bytes()),
            completed: self.completed,
            failed: self.failed,
            last_failure: if self.failing.is_empty() { String::new() } else { self.last_failure.clone() },
            reserve_bytes: self.reserve.bytes,
        }
    }
}

#[cfg(test)]
mod tests;
