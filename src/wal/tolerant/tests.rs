//! Each kind of damage, and what the tolerant reader makes of it.

use super::{Found, LogDamage, TolerantLog};
use crate::fixtures::{CONFIG, FILE_USES, IDENTITY, MemoryLogDir, Shard, SmallLog, sector_at, small_log};
use crate::{AlignedBuffer, DiskError, FileInfo, Record, SegmentDir, segment_file_name};
use dkc_types::ids::{Micros, SegmentEpoch, ShardId};
use dkc_types::limits::{WAL_BLOCK_BYTES, WAL_SECTOR_BYTES};

const FIRST: SegmentEpoch = SegmentEpoch(1);

/// The records of a log, with `None` for each gap.
fn read(dir: &mut dyn SegmentDir) -> (Vec<Option<Record>>, LogDamage) {
    let mut all = Vec::new();
    let damage = TolerantLog::open(dir, IDENTITY, CONFIG, true).read(dir, &mut |_, found| match found {
        Found::Record(record) => all.push(Some(record)),
        Found::Gap | Found::LostHeader => all.push(None),
        Found::Groups(_) => {}
    });
    all.dedup();
    (all, damage)
}

/// The records, with one gap instead of those in `lost`.
fn without(records: &[Record], lost: std::ops::Range<usize>) -> Vec<Option<Record>> {
    let mut all: Vec<_> = records.iter().cloned().map(Some).collect();
    all.splice(lost.clone(), (!lost.is_empty()).then_some(None));
    all
}

/// Logs with three entries in each write: in new files, and in files that are in their third use.
fn logs_of(writes: usize) -> [SmallLog; 2] {
    let mut shard = Shard { shard: ShardId(1), last: 0 };
    let mut all = vec![vec![shard.hard_state(1)]];
    all.extend((0..writes).map(|_| [20, 600, 30].map(|bytes| shard.entry(1, bytes)).to_vec()));
    FILE_USES.map(|file_use| SmallLog::of_writes(file_use, &all))
}

/// The first block whose damage is handled alike in both logs. A reused file's header has a test of its own.
fn first_common_block(log: &SmallLog) -> usize {
    usize::from(log.epoch > FIRST)
}

#[test]
fn without_the_newest_header_stale_sectors_count_as_a_damaged_end() {
    let [_, log] = logs_of(3);
    for offset in 0..WAL_SECTOR_BYTES {
        let mut damaged = log.dir.clone();
        damaged.file(log.epoch)[offset] ^= 1 << (offset % 8);
        let (all, damage) = read(&mut damaged);
        assert_eq!(all.into_iter().flatten().collect::<Vec<_>>(), log.records, "byte {offset}");
        assert_eq!(damage.is_end_damaged, damage.is_start_damaged, "byte {offset}");
    }
    let (all, damage) = read(&mut BadBlock(log.dir, log.epoch, 0));
    assert_eq!((all.into_iter().flatten().collect::<Vec<_>>(), damage.is_end_damaged), (log.records, true));
}

#[test]
fn a_torn_last_write_is_left_out_and_is_no_damage() {
    for log in logs_of(3) {
        for missing in (4 * WAL_BLOCK_BYTES..5 * WAL_BLOCK_BYTES).step_by(WAL_SECTOR_BYTES) {
            let expected = (without(&log.records[..7], 0..0), LogDamage::default());
            assert_eq!(read(&mut log.without([sector_at(missing)])), expected, "byte {missing}");
        }
    }
}

#[test]
fn a_log_that_recovery_accepts_has_the_same_records_and_no_gap() {
    for log in logs_of(40) {
        let SmallLog { mut dir, .. } = log.clone();
        let last = *dir.writes.last().unwrap();
        dir.file(last.epoch)[last.offset + WAL_SECTOR_BYTES..][..WAL_SECTOR_BYTES].fill(0);
        dir.file(last.epoch.next())[9_000..].fill(7);
        let (all, damage) = read(&mut dir);
        assert_eq!((all, damage), (without(&dir.recover(true).unwrap().1, 0..0), LogDamage::default()));
    }
}

#[test]
fn a_flipped_bit_loses_one_record_at_most_and_leaves_a_gap() {
    for log in logs_of(2).map(SmallLog::first_segment_only) {
        let SmallLog { dir, records, .. } = log.clone();
        let mut lost_bytes = 0;
        for offset in
            (first_common_block(&log)..4).flat_map(|write| write * WAL_BLOCK_BYTES..write * WAL_BLOCK_BYTES + 900)
        {
            let mut damaged = dir.clone();
            damaged.file(log.epoch)[offset] ^= 1 << (offset % 8);
            let (all, damage) = read(&mut damaged);
            let gap = all.iter().position(Option::is_none).filter(|&gap| gap < records.len());
            let expected = without(&records, gap.map_or(0..0, |gap| gap..gap + 1));
            // A damaged length of the last write leaves open whether more records followed.
            assert_eq!(all[..records.len()], expected, "byte {offset}");
            assert_eq!(damage.may_lack_records(), all.contains(&None), "byte {offset}");
            lost_bytes += usize::from(gap.is_some());
        }
        assert_eq!(lost_bytes, records.iter().map(Record::stream_bytes).sum::<usize>(), "other bytes lose nothing");
    }
}

#[test]
fn a_destroyed_first_sector_loses_its_write() {
    for log in logs_of(3) {
        for junk in [0, 0x5a] {
            let SmallLog { mut dir, records, .. } = log.clone();
            dir.file(log.epoch)[3 * WAL_BLOCK_BYTES..][..WAL_SECTOR_BYTES].fill(junk);
            let (all, damage) = read(&mut dir);
            assert_eq!(all, without(&records, 4..7));
            let gap_bytes = records[4..7].iter().map(Record::stream_bytes).sum::<usize>() as u64;
            assert_eq!(damage, LogDamage { gaps: 1, gap_bytes, ..LogDamage::default() });
        }
    }
}

#[test]
fn an_overwritten_last_write_is_a_gap_of_unknown_size() {
    for log in logs_of(3) {
        let SmallLog { mut dir, records, .. } = log.clone();
        dir.file(log.epoch)[4 * WAL_BLOCK_BYTES..][..WAL_BLOCK_BYTES].fill(0x5a);
        assert_eq!(
            read(&mut dir),
            (without(&records, 7..10), LogDamage { is_end_damaged: true, ..LogDamage::default() })
        );
    }
}

#[test]
fn a_missing_segment_is_a_gap() {
    for log in logs_of(40) {
        // The first segment has the hard state and 14 writes, the second one 15, the third one the rest.
        let SmallLog { dir, records, .. } = log.clone();
        for (epoch, lost) in [(1, 0..43), (2, 43..88), (3, 88..121)] {
            let mut damaged = dir.clone();
            damaged.files.remove(&segment_file_name(SegmentEpoch(log.epoch.0 + epoch - 1)));
            assert_eq!(read(&mut damaged).0, without(&records, lost), "segment {epoch}");
        }
        assert_eq!(read(&mut MemoryLogDir::default()).0, [None]);
    }
}

#[test]
fn a_destroyed_header_loses_no_record() {
    for log in logs_of(40) {
        let SmallLog { dir, records, .. } = log.clone();
        for epoch in 1..=3 {
            let mut damaged = dir.clone();
            damaged.file(SegmentEpoch(log.epoch.0 + epoch - 1))[..WAL_BLOCK_BYTES].fill(0x5a);
            let (all, damage) = read(&mut damaged);
            assert_eq!(all.into_iter().flatten().collect::<Vec<_>>(), records, "segment {epoch}");
            assert_eq!((damage.gaps, damage.lost_headers), (0, u64::from(epoch > 1)), "segment {epoch}");
        }
    }
}

#[test]
fn a_late_write_is_left_out_even_if_the_next_header_is_damaged() {
    let (mut dir, mut records, _) = small_log();
    let with_late_write = dir.file(FIRST).clone();
    let late = *dir.writes.last().unwrap();
    dir.file(FIRST)[late.offset..].fill(0);
    let (mut wal, _) = dir.open();
    records[4] = Shard { shard: ShardId(1), last: 3 }.entry(1, 77);
    wal.append(records[4].clone());
    dir.drive(&mut wal, Micros(0));
    *dir.file(FIRST) = with_late_write;
    dir.file(SegmentEpoch(2))[120] ^= 1;
    assert_eq!(read(&mut dir).0, without(&records, 0..0));
}

#[test]
fn merged_segments_that_were_not_removed_are_read_once() {
    for log in logs_of(1) {
        let SmallLog { mut dir, mut records, .. } = log.clone();
        let (mut wal, _) = dir.open();
        records.push(Shard { shard: ShardId(1), last: 3 }.entry(1, 77));
        wal.append(records[4].clone());
        dir.drive(&mut wal, Micros(0));
        let (mut wal, _) = dir.open();
        let unmerged = dir.files.clone();
        wal.merge_segments(&mut dir).unwrap();
        assert_eq!((unmerged.len(), dir.files.len()), (2, 1));
        dir.files.extend(unmerged);
        assert_eq!(read(&mut dir), (without(&records, 0..0), LogDamage::default()));
    }
}

/// A disk that cannot read one block of a segment.
struct BadBlock(MemoryLogDir, SegmentEpoch, u64);

impl SegmentDir for BadBlock {
    fn list(&mut self) -> Result<Vec<FileInfo>, DiskError> {
        self.0.list()
    }

    fn read(&mut self, epoch: SegmentEpoch, offset: u64, into: &mut AlignedBuffer) -> Result<(), DiskError> {
        if epoch == self.1 && (offset..offset + into.len() as u64).contains(&self.2) {
            return Err(DiskError::Failed("EIO".into()));
        }
        self.0.read(epoch, offset, into)
    }

    fn make_durable(&mut self, _: SegmentEpoch, _: u64) -> Result<(), DiskError> {
        unreachable!("the reader changes nothing")
    }

    fn write_segment(&mut self, _: SegmentEpoch, _: &AlignedBuffer, _: u64) -> Result<(), DiskError> {
        unreachable!("the reader changes nothing")
    }

    fn remove(&mut self, _: &str) -> Result<(), DiskError> {
        unreachable!("the reader changes nothing")
    }

    fn sync_dir(&mut self) -> Result<(), DiskError> {
        unreachable!("the reader changes nothing")
    }
}

#[test]
fn a_read_error_loses_only_its_block() {
    for log in logs_of(3) {
        let SmallLog { dir, records, .. } = log.clone();
        for (block, lost) in [(0, 0..0), (3, 4..7), (4, 7..10), (9, 0..0)].into_iter().skip(first_common_block(&log)) {
            let (all, damage) = read(&mut BadBlock(dir.clone(), log.epoch, block * WAL_BLOCK_BYTES as u64));
            assert_eq!(
                (all, damage.unreadable_bytes),
                (without(&records, lost), WAL_BLOCK_BYTES as u64),
                "block {block}"
            );
        }
    }
}

#[test]
fn a_file_that_was_cut_keeps_its_beginning() {
    for log in logs_of(3) {
        let SmallLog { mut dir, records, .. } = log.clone();
        dir.file(log.epoch).truncate(4 * WAL_BLOCK_BYTES + 100);
        assert_eq!(read(&mut dir).0, without(&records, 7..10));
    }
}
