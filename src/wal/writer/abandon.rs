//! Leaving a segment behind, because it is damaged or holds deleted keys. The log stops needing it in three steps:
//!
//! ```text
//! 1. if it is the current segment, a new one begins
//! 2. checkpoints release the entries in it and before it     Wal::entries_to_release
//! 3. another segment begins, whose header frees it           its file is removed, not recycled
//! ```
//!
//! All segments up to the abandoned one are freed together, also with `keeps_all`: a start reads the whole log.
//!
//! Deleted keys may also be in the stale sectors of spare segments. Removing those files would give up the reserve for
//! a full disk. Instead, a purge repeats step 1 until the log has passed through them.

use super::{LastEntry, UsedSegment, Wal};
use dkc_mutant::mutant;
use dkc_types::ids::{Lsn, SegmentEpoch};
use dkc_types::limits::WAL_SEGMENTS_AHEAD;

impl Wal {
    /// The segments that a start would read, each with the LSN up to which it is durable.
    pub fn durable_segments(&self) -> impl Iterator<Item = (SegmentEpoch, Lsn)> {
        let is_writing_header = self.write.as_ref().is_some_and(|write| write.frees_below.is_some());
        let durable = self.segments.iter().take(self.segments.len() - usize::from(is_writing_header));
        durable.map(|segment| (segment.epoch, segment.end.min(self.durable)))
    }

    /// Whether a segment is part of the log, or waits to be removed.
    #[must_use]
    pub fn has_file(&self, epoch: SegmentEpoch) -> bool {
        self.segments.iter().any(|segment| segment.epoch == epoch) || self.recycler.to_remove.contains(&epoch)
    }

    /// Leaves a segment of the log behind as soon as possible, with all segments before it.
    pub fn abandon(&mut self, epoch: SegmentEpoch) {
        self.abandoned = self.abandoned.max(Some(epoch));
    }

    /// Keeps the damaged file of a freed segment from being reused, which would not overwrite the damage at once.
    pub fn remove_if_freed(&mut self, epoch: SegmentEpoch) {
        self.recycler.remove_before(epoch.next());
    }

    /// Leaves all records so far behind, unless the log keeps all.
    pub fn purge(&mut self) {
        if !self.config.keeps_all {
            self.purge_through = self.recycler.newest_stale_spare().filter(|_| !mutant!("purge-skips-spares"));
            self.abandon(self.purge_through.filter(|_| mutant!("future-abandoned")).unwrap_or(self.segment()));
        }
    }

    /// Whether abandoned segments are still part of the log.
    #[must_use]
    pub fn has_abandoned(&self) -> bool {
        self.abandoned.is_some()
    }

    /// The last entry of each group that has to be released before the abandoned segments can be freed.
    pub fn entries_to_release(&self) -> impl Iterator<Item = &LastEntry> {
        let last_entries = self.abandoned_segment().into_iter().flat_map(|segment| &segment.last);
        last_entries.filter(|last| self.is_entry_needed(last))
    }

    fn abandoned_segment(&self) -> Option<&UsedSegment> {
        self.segments.iter().find(|segment| Some(segment.epoch) == self.abandoned)
    }

    /// Whether to begin the next segment now, for step 1 or 3.
    pub(super) fn must_rotate_past_abandoned(&mut self) -> bool {
        // Entries that were truncated since are never applied, so no checkpoint of an idle shard would release them.
        // The segment with the truncation ends with entries that can be released.
        let is_truncated = |last: &LastEntry| self.groups[&last.shard].last_index < last.index;
        if self.entries_to_release().any(is_truncated) {
            self.abandoned = Some(self.segment());
        }
        // The last prepared segment is the reserve for a full disk.
        self.prepared.len() == WAL_SEGMENTS_AHEAD
            && (self.abandoned == Some(self.segment()) || self.entries_to_release().next().is_none())
    }

    /// The newest segment that the next header frees because it was abandoned. All segments must be complete.
    pub(super) fn abandoned_and_released(&self) -> Option<SegmentEpoch> {
        let abandoned = self.abandoned?;
        if self.entries_to_release().next().is_none() { Some(abandoned) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use crate::fixtures::{CONFIG, IDENTITY, MemoryLogDir, Shard};
    use crate::writer::abandon::*;
    use crate::{DiskDone, Record, WalConfig, segment_file_name};
    use dkc_types::ids::{EntryId, Index, Micros, ShardId, Term};

    const NOW: Micros = Micros(0);
    const FIRST: SegmentEpoch = SegmentEpoch(1);
    const SHARD: ShardId = ShardId(1);

    /// A log with three entries in its first segment, which is abandoned.
    fn abandoned(config: WalConfig) -> (MemoryLogDir, Wal) {
        let mut dir = MemoryLogDir::default();
        let mut wal = Wal::new(IDENTITY, config, &dir.recover(false).expect("it is empty").0);
        let mut shard = Shard { shard: SHARD, last: 0 };
        for record in [shard.hard_state(1), shard.entry(1, 10), shard.entry(1, 10), shard.entry(1, 10)] {
            wal.append(record);
        }
        dir.drive(&mut wal, NOW);
        wal.abandon(FIRST);
        dir.drive(&mut wal, NOW);
        (dir, wal)
    }

    fn to_release(wal: &Wal) -> Vec<Index> {
        wal.entries_to_release().map(|last| last.index).collect()
    }

    #[test]
    fn an_abandoned_segment_is_removed_once_its_entries_are_released() {
        for keeps_all in [false, true] {
            let (mut dir, mut wal) = abandoned(WalConfig { keeps_all, ..CONFIG });
            assert_eq!((wal.segment(), to_release(&wal)), (SegmentEpoch(2), vec![Index(3)]));
            for (released, has_file) in [(2, true), (3, false)] {
                wal.release(SHARD, Index(released));
                dir.drive(&mut wal, NOW);
                assert_eq!(
                    (wal.has_file(FIRST), dir.files.contains_key(&segment_file_name(FIRST))),
                    (has_file, has_file)
                );
            }
            assert_eq!(wal.segment(), SegmentEpoch(3), "no further segment begins");
            dir.recover(true).expect("the rest is a log");
        }
    }

    /// Like [`MemoryLogDir::drive`], but the next segment is prepared while a header is written, as in a server.
    fn drive_with_overlap(dir: &mut MemoryLogDir, wal: &mut Wal) {
        let mut ops = Vec::new();
        loop {
            (0..2).for_each(|_| wal.take_ops(NOW, &mut ops));
            if ops.is_empty() {
                return;
            }
            for op in ops.drain(..) {
                let (result, buffer) = dir.perform(op.action);
                wal.done(NOW, DiskDone { id: op.id, result, buffer });
            }
        }
    }

    #[test]
    fn a_purge_also_removes_the_files_that_wait_for_recycling() {
        let mut dir = MemoryLogDir::default();
        let mut wal = Wal::new(IDENTITY, CONFIG, &dir.recover(false).expect("it is empty").0);
        let mut shard = Shard { shard: SHARD, last: 0 };
        wal.append(shard.hard_state(1));
        let mut fill_until = |wal: &mut Wal, dir: &mut MemoryLogDir, epoch| {
            while wal.segment() < SegmentEpoch(epoch) {
                wal.append(shard.entry(1, 4_000));
                drive_with_overlap(dir, wal);
            }
            wal.release(SHARD, Index(shard.last));
        };
        fill_until(&mut wal, &mut dir, 5);
        fill_until(&mut wal, &mut dir, 6);
        assert_eq!(wal.recycler.pooled_files(), 2 + WAL_SEGMENTS_AHEAD);

        // All entries are released, so one rotation ends the purge. It can recycle only one file.
        wal.purge();
        drive_with_overlap(&mut dir, &mut wal);
        assert!(!wal.has_abandoned());
        assert_eq!(
            Vec::from_iter(dir.files.into_keys()),
            [7, 8, 9].map(|epoch| segment_file_name(SegmentEpoch(epoch)))
        );
    }

    #[test]
    fn a_purge_removes_nothing_with_keep_log() {
        let (mut dir, mut wal) = abandoned(WalConfig { keeps_all: true, ..CONFIG });
        wal.release(SHARD, Index(3));
        dir.drive(&mut wal, NOW);
        let segment = wal.segment();
        wal.purge();
        dir.drive(&mut wal, NOW);
        assert!(wal.has_file(segment));
    }

    #[test]
    fn truncated_entries_do_not_keep_an_abandoned_segment() {
        let (mut dir, mut wal) = abandoned(CONFIG);
        wal.append(Record::Truncate { shard: SHARD, last: EntryId { index: Index(2), term: Term(1) } });
        dir.drive(&mut wal, NOW);
        assert_eq!(to_release(&wal), [Index(2)]);
        wal.release(SHARD, Index(2));
        dir.drive(&mut wal, NOW);
        assert!(!wal.has_file(FIRST));
        assert_eq!(dir.recover(true).expect("the rest is a log").0.base[&SHARD].last_index, Index(2));
    }
}
