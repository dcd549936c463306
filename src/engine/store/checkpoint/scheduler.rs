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
//!
//! This file has the scheduler's state. Its methods are in these modules:
//!
//! | module | what it does |
//! |---|---|
//! | `due` | selects the shard that gets the next checkpoint |
//! | `running` | takes one checkpoint through the phases above |
//! | `kept` | knows the valid checkpoints, and when files and log entries may be freed |
//! | `purges` | drives a purge of deleted keys |
//! | `file_ops` | chooses the next file operation, and keeps the reserve at its size |

mod due;
mod file_ops;
mod kept;
mod purges;
mod running;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::CheckpointConfig;
use super::builder::CheckpointBuilder;
use super::files::FileOpId;
use super::purge::{Purge, PurgeStep};
use super::rate_limit::RateLimit;
use dkc_types::ids::{CheckpointNumber, Index, Lsn, Micros, ShardId};
use dkc_types::status::CheckpointStatus;
use dkc_wal::{AlignedBuffer, CheckpointFile, CheckpointPair, CheckpointRef, WalIdentity};

/// The disk space that is kept free for a checkpoint is the memory of the largest shard, a quarter more, and this.
pub(crate) const CHECKPOINT_RESERVE_BYTES_MIN: u64 = 64 << 10;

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
    /// [`Wal::total_disk_bytes`](dkc_wal::Wal::total_disk_bytes) when the newest one began, or less.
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
        // The marker of a purge shows that the earlier process has not finished it. That purge goes on.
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
            rate_limit: RateLimit::new(config.bytes_per_second, config.share_bytes_per_second, now),
            failing: BTreeMap::new(),
            completed: 0,
            failed: 0,
            last_failure: String::new(),
            has_disk_failed: false,
            notices: Vec::new(),
            spare_buffer: None,
        }
    }

    /// The next checkpoint number, which is never used again.
    pub fn number(&mut self) -> CheckpointNumber {
        let number = self.next_number;
        self.next_number = number.next();
        number
    }

    /// The next time at which work is due even if nothing else happens.
    #[must_use]
    pub fn deadline(&self, now: Micros) -> Option<Micros> {
        if self.can_write() {
            return self.rate_limit.ready_at();
        }

        let reserve = (self.reserve.short && self.op.is_none()).then_some(self.reserve.retry_at);
        let retries = self.failing.values().map(|failures| failures.retry_at);
        let removal = self.failed_removals.front().map(|(at, _)| *at);

        // Times that have passed are left out: that work waits for something else.
        let retry = if self.running.is_none() { retries.filter(|&at| at > now).min() } else { None };
        reserve.into_iter().chain(retry).chain(removal).filter(|&at| at > now).min()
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
