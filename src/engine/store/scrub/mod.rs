//! Scrubbing: the store's share in finding damaged files while it runs, and their repair from memory.
//!
//! ```text
//! Store::scrub_targets ──► the runtime reads each file into a FileCheck ──► Input::Scrub ──► repair ──► ScrubNotice
//! ```
//!
//! The store goes on while its files are read, and recycles those that it no longer needs. So a finding counts only if
//! the file is still needed when the finding arrives. Names are never used twice, so such a file was needed, and
//! unchanged, all the time.
//!
//! | damaged | repair | complete when |
//! |---|---|---|
//! | a checkpoint | new checkpoints of its shard | the log names two valid ones again |
//! | a checkpoint of a split shard | checkpoints of its children | the parent is freed |
//! | a log segment | two checkpoints of every shard with entries in it or before it (`wal/writer/abandon.rs`) | it has left the log |
//! | another file | the runtime writes it again | the runtime says so |
//!
//! If a repair cannot write its files, the store becomes read-only, and still serves reads and backups
//! (`wal/writer.rs`).
//!
//! Nothing about a repair is durable. A store that stops before it is complete finds the damage at its next start.

pub(super) mod findings;

use std::collections::BTreeMap;
use std::fmt;

use super::Store;
use crate::store::checkpoint::CheckpointScheduler;
use crate::store::checkpoint::scrub::CheckpointCheck;
use crate::store::replica::{Replica, position_of};
use dkc_mutant::mutant;
use dkc_types::ids::{Index, Lsn, SegmentEpoch, StoreId};
use dkc_types::limits::WAL_BLOCK_BYTES;
use dkc_wal::scrub::SegmentCheck;
use dkc_wal::{CheckpointFile, CheckpointRef, Wal, segment_file_name};

/// A file that is scrubbed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ScrubFile {
    /// A segment of the store's log.
    Segment(SegmentEpoch),
    /// One of its checkpoints.
    Checkpoint(CheckpointFile),
    /// A file of the node, by its path in the data directory. The store only keeps the record.
    Other(String),
}

impl ScrubFile {
    /// Whether a start no longer depends on the damaged bytes.
    fn is_repaired(&self, wal: &Wal, scheduler: &CheckpointScheduler, replicas: &[Replica]) -> bool {
        match *self {
            ScrubFile::Segment(epoch) if mutant!("rotation-taken-for-repair") => epoch < wal.segment(),
            ScrubFile::Segment(epoch) => !wal.has_file(epoch),
            ScrubFile::Checkpoint(file) => {
                let lacks_one =
                    position_of(replicas, file.shard).is_some() && scheduler.kept(file.shard).older.is_none();
                !lacks_one && !scheduler.awaits_replacement(file)
            }
            ScrubFile::Other(_) => false,
        }
    }
}

/// The file's name.
impl fmt::Display for ScrubFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ScrubFile::Segment(epoch) => f.write_str(&segment_file_name(*epoch)),
            ScrubFile::Checkpoint(file) => f.write_str(&file.name()),
            ScrubFile::Other(name) => f.write_str(name),
        }
    }
}

/// A file that a start of the store would read, and what it must contain.
#[derive(Clone, Copy, Debug)]
pub enum ScrubTarget {
    /// A log segment.
    Segment {
        /// The store.
        store: StoreId,
        /// The segment.
        epoch: SegmentEpoch,
        /// Up to where it is durable.
        end: Lsn,
        /// The length of its file.
        bytes: u64,
    },
    /// A checkpoint, and the log's reference to it.
    Checkpoint(CheckpointFile, CheckpointRef),
}

impl ScrubTarget {
    /// The file.
    #[must_use]
    pub fn file(&self) -> ScrubFile {
        match *self {
            ScrubTarget::Segment { epoch, .. } => ScrubFile::Segment(epoch),
            ScrubTarget::Checkpoint(file, _) => ScrubFile::Checkpoint(file),
        }
    }

    /// Begins to check the file, which has this length.
    ///
    /// # Errors
    /// The length is wrong.
    pub fn begin_check(&self, file_bytes: u64) -> Result<FileCheck, String> {
        match *self {
            ScrubTarget::Segment { store, epoch, end, bytes } if file_bytes == bytes => {
                Ok(FileCheck::Segment(SegmentCheck::new(store, epoch, end)))
            }
            ScrubTarget::Checkpoint(_, reference)
                if file_bytes >= reference.bytes.next_multiple_of(WAL_BLOCK_BYTES as u64) =>
            {
                Ok(FileCheck::Checkpoint(CheckpointCheck::new(reference)))
            }
            _ => Err(format!("it has the wrong length, {file_bytes} bytes")),
        }
    }
}

/// The check of one file.
#[derive(Debug)]
pub enum FileCheck {
    /// Of a log segment.
    Segment(SegmentCheck),
    /// Of a checkpoint.
    Checkpoint(CheckpointCheck),
}

impl FileCheck {
    /// Checks the next whole blocks of the file; none means that it has ended. Returns whether the check is complete.
    ///
    /// # Errors
    /// What is damaged, and where.
    pub fn feed(&mut self, chunk: &[u8]) -> Result<bool, String> {
        let result = match self {
            _ if chunk.is_empty() => Err("the file ends too early"),
            FileCheck::Segment(check) => check.feed(chunk),
            FileCheck::Checkpoint(check) => check.feed(chunk),
        };
        result.map_err(|what| format!("{what}, at byte {} or soon after", self.offset()))
    }

    /// How many bytes of the file are known to be intact.
    #[must_use]
    pub fn offset(&self) -> u64 {
        match self {
            FileCheck::Segment(check) => check.offset(),
            FileCheck::Checkpoint(check) => check.offset(),
        }
    }
}

/// What the scrubber tells a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScrubReport {
    /// A file does not contain what it should; the text says how.
    Damaged(ScrubFile, String),
    /// A [`ScrubFile::Other`] is intact, perhaps because it was written again.
    Intact(ScrubFile),
    /// All files were read.
    PassEnded,
}

/// What the runtime logs about damage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScrubNotice {
    /// A file that is needed is damaged, and its repair has begun.
    Damaged {
        /// The file.
        file: ScrubFile,
        /// What is wrong with it.
        what: String,
        /// What an operator should do.
        advice: String,
    },
    /// A start no longer depends on the damaged bytes.
    Repaired {
        /// The file.
        file: ScrubFile,
        /// What an operator should do.
        advice: &'static str,
    },
}

/// Counters for metrics, since the start of the process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubStatus {
    /// Complete passes over the store's files.
    pub passes: u64,
    /// Damaged files that were found.
    pub damaged_files: u64,
    /// How many of them are not repaired yet.
    pub unrepaired_files: u64,
}

impl Store {
    /// The files that a start would read: the log up to its durable end, and all valid checkpoints.
    #[must_use]
    pub fn scrub_targets(&self) -> Vec<ScrubTarget> {
        let store = self.config.store;
        let bytes = self.wal.segment_bytes();
        let segments =
            self.wal.durable_segments().map(|(epoch, end)| ScrubTarget::Segment { store, epoch, end, bytes });
        let shards = self.replicas.iter().map(|replica| replica.shard).chain(self.splits.retained_parents());
        let checkpoints = shards.flat_map(|shard| {
            let kept = self.checkpoints.scheduler.kept(shard);
            let target =
                move |one: CheckpointRef| ScrubTarget::Checkpoint(CheckpointFile { shard, number: one.number }, one);
            [kept.newest, kept.older].into_iter().flatten().map(target)
        });
        segments.chain(checkpoints).collect()
    }

    pub(super) fn take_scrub_report(&mut self, report: ScrubReport) {
        let (file, what) = match report {
            ScrubReport::Damaged(file, what) => (file, what),
            ScrubReport::Intact(file) => {
                return self.output.scrub.extend(self.findings.end_repair(&self.cluster, &file));
            }
            ScrubReport::PassEnded => return self.findings.end_pass(),
        };

        let is_needed =
            matches!(file, ScrubFile::Other(_)) || self.scrub_targets().iter().any(|target| target.file() == file);
        if !is_needed && let ScrubFile::Segment(epoch) = file {
            self.wal.remove_if_freed(epoch);
        }
        if (is_needed || mutant!("stale-findings-believed"))
            && let Some(notice) = self.findings.begin_repair(&self.cluster, &file, what)
        {
            self.output.scrub.push(notice);
            match file {
                ScrubFile::Segment(epoch) => self.wal.abandon(epoch),
                ScrubFile::Checkpoint(file) => self.checkpoints.mark_corrupt(&mut self.wal, file.shard, file.number),
                ScrubFile::Other(_) => {}
            }
        }
    }

    /// Ends the repairs that are complete, and requests the checkpoints that the remaining repairs need.
    pub(super) fn continue_repairs(&mut self) {
        if self.findings.unrepaired().is_empty() {
            return;
        }

        let is_repaired = |file: &&ScrubFile| file.is_repaired(&self.wal, &self.checkpoints.scheduler, &self.replicas);
        let repaired: Vec<_> = self.findings.unrepaired().iter().filter(is_repaired).cloned().collect();
        self.output.scrub.extend(repaired.iter().filter_map(|file| self.findings.end_repair(&self.cluster, file)));

        let mut to_release = BTreeMap::new();
        for file in self.findings.unrepaired() {
            if let ScrubFile::Checkpoint(file) = file {
                // The first entry counts as released once there are two checkpoints.
                to_release.insert(file.shard, Index(1));
            }
        }
        if !self.findings.unrepaired().is_empty() {
            to_release.extend(self.wal.entries_to_release().map(|last| (last.shard, last.index)));
        }
        self.checkpoints.request_repairs(to_release);
    }
}
