//! Chooses the next file operation, and handles its completion. The operations serve the marker of a purge, the running
//! checkpoint, files that are no longer needed, and the *reserve*: the file that keeps disk space for a checkpoint.
//!
//! A *purge* removes deleted keys from the store's files (`purge.rs`). Its *marker* is a file that makes a start repeat
//! an unfinished purge.

use super::{CHECKPOINT_RESERVE_BYTES_MIN, CheckpointNotice, CheckpointPhase, CheckpointScheduler, FileTask, Reserve};
use crate::store::checkpoint::files::{FileAction, FileDone, FileOp, FileOpId};
use crate::store::checkpoint::purge::{Purge, PurgeStep};
use dkc_types::ids::Micros;
use dkc_types::limits::{CHECKPOINT_RETRY_MICROS_MIN, WAL_BLOCK_BYTES};
use dkc_wal::{CheckpointFile, DiskError};

/// The reserve is made smaller if it is more than this many times as large as needed.
const CHECKPOINT_RESERVE_EXCESS_MAX: u64 = 2;
/// The pause before a file that could not be removed is retried.
pub(super) const REMOVAL_RETRY_MICROS: u64 = 5_000_000;
/// Files that could not be removed and are retried. Further ones are left to the next start.
const FAILED_REMOVALS_MAX: usize = 1_024;

impl CheckpointScheduler {
    /// Schedules the leftover files for removal. [`CheckpointScheduler::take_ops`] must not be called before the log
    /// has a new durable header. Until then, a late record of the old log may still name one of them.
    pub fn discard_leftovers(&mut self) {
        self.obsolete.extend(self.leftovers.drain(..).map(|file| (file, 0)));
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
        self.op = Some(id);
        self.task = task;
        out.push(FileOp { id, action });
    }

    /// The most important file operation that is possible now, and what it is for. The caller must submit it: its
    /// file, buffer or reserved space has been taken from the scheduler.
    fn next_action(&mut self, now: Micros) -> Option<(FileTask, FileAction)> {
        // The marker comes first. A purge is due because the state has shrunk, and a start that loads the next,
        // smaller checkpoint may no longer see that.
        if let Some(action) = self.purge.and_then(Purge::marker_action) {
            return Some((FileTask::MarkingPurge, action));
        }

        // While a checkpoint is running, removals and the reserve wait, even if it has no operation now.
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
                // These phases record the checkpoint in the log, and need no file operation.
                CheckpointPhase::Name | CheckpointPhase::Naming(_) => return None,
            };
            return Some((FileTask::RunningCheckpoint, action));
        }

        // A file that is no longer needed becomes the reserve if it is at least as large. Otherwise it is removed.
        // Leftovers and retries are given the size 0, so they are always removed.
        let retry = || self.failed_removals.pop_front_if(|(at, _)| *at <= now).map(|(_, file)| (file, 0));
        if let Some((file, bytes)) = self.obsolete.pop_front().or_else(retry) {
            return Some(match bytes >= self.reserve.bytes && bytes > 0 {
                true => (FileTask::Retiring(file, bytes), FileAction::Retire { file }),
                false => (FileTask::Removing(file), FileAction::Remove { file }),
            });
        }

        // Last comes the reserve. A purge replaces it, because it may be an old checkpoint with deleted keys.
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
}
