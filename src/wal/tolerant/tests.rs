//! Each kind of damage, and what the tolerant reader makes of it.

use super::{Found, LogDamage, TolerantLog};
use crate::types::ids::{Micros, SegmentEpoch, ShardId};
use crate::types::limits::{WAL_BLOCK_BYTES, WAL_SECTOR_BYTES};
use crate::wal::memory_dir::{CONFIG, IDENTITY, MemoryDir, Shard, small_log};
use crate::wal::{AlignedBuffer, DiskError, FileInfo, Record, SegmentDir, segment_file_name};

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

/// A log with three entries in each write.
fn log_of(writes: usize) -> (MemoryDir, Vec<Record>) {
    let mut dir = MemoryDir::default();
    let (mut wal, _) = dir.open();
    let mut shard = Shard { shard: ShardId(1), last: 0 };
    let mut records = vec![shard.hard_state(1)];
    wal.append(records[0].clone());
    dir.drive(&mut wal, Micros(0));
    for _ in 0..writes {
        for bytes in [20, 600, 30] {
            records.push(shard.entry(1, bytes));
            wal.append(records[records.len() - 1].clone());
        }
        dir.drive(&mut wal, Micros(0));
    }
    (dir, records)
}

#[test]
fn a_log_that_recovery_accepts_has_the_same_records_and_no_gap() {
    let (mut dir, _) = log_of(40);
    let last = *dir.writes.last().unwrap();
    dir.file(last.epoch)[last.offset + WAL_SECTOR_BYTES..][..WAL_SECTOR_BYTES].fill(0);
    dir.file(last.epoch.next())[9_000..].fill(7);
    let (all, damage) = read(&mut dir);
    assert_eq!((all, damage), (without(&dir.recover(true).unwrap().1, 0..0), LogDamage::default()));
}

#[test]
fn a_flipped_bit_loses_one_record_at_most_and_leaves_a_gap() {
    let (mut dir, records) = log_of(2);
    dir.files.retain(|name, _| *name == segment_file_name(FIRST));
    let mut lost_bytes = 0;
    for offset in (0..4).flat_map(|write| write * WAL_BLOCK_BYTES..write * WAL_BLOCK_BYTES + 900) {
        let mut damaged = dir.clone();
        damaged.file(FIRST)[offset] ^= 1 << (offset % 8);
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

#[test]
fn a_destroyed_first_sector_loses_its_write() {
    for junk in [0, 0x5a] {
        let (mut dir, records) = log_of(3);
        dir.file(FIRST)[3 * WAL_BLOCK_BYTES..][..WAL_SECTOR_BYTES].fill(junk);
        let (all, damage) = read(&mut dir);
        assert_eq!(all, without(&records, 4..7));
        let gap_bytes = records[4..7].iter().map(Record::stream_bytes).sum::<usize>() as u64;
        assert_eq!(damage, LogDamage { gaps: 1, gap_bytes, ..LogDamage::default() });
    }
}

#[test]
fn an_overwritten_last_write_is_a_gap_of_unknown_size() {
    let (mut dir, records) = log_of(3);
    dir.file(FIRST)[4 * WAL_BLOCK_BYTES..][..WAL_BLOCK_BYTES].fill(0x5a);
    assert_eq!(read(&mut dir), (without(&records, 7..10), LogDamage { is_end_damaged: true, ..LogDamage::default() }));
}

#[test]
fn a_missing_segment_is_a_gap() {
    // The first segment has the hard state and 14 writes, the second one 15, the third one the rest.
    let (dir, records) = log_of(40);
    for (epoch, lost) in [(1, 0..43), (2, 43..88), (3, 88..121)] {
        let mut damaged = dir.clone();
        damaged.files.remove(&segment_file_name(SegmentEpoch(epoch)));
        assert_eq!(read(&mut damaged).0, without(&records, lost), "segment {epoch}");
    }
    assert_eq!(read(&mut MemoryDir::default()).0, [None]);
}

#[test]
fn a_destroyed_header_loses_no_record() {
    let (dir, records) = log_of(40);
    for epoch in 1..=3 {
        let mut damaged = dir.clone();
        damaged.file(SegmentEpoch(epoch))[..WAL_BLOCK_BYTES].fill(0x5a);
        let (all, damage) = read(&mut damaged);
        assert_eq!(all.into_iter().flatten().collect::<Vec<_>>(), records, "segment {epoch}");
        assert_eq!((damage.gaps, damage.lost_headers), (0, u64::from(epoch > 1)), "segment {epoch}");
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
    let (mut dir, mut records) = log_of(1);
    let (mut wal, _) = dir.open();
    records.push(Shard { shard: ShardId(1), last: 3 }.entry(1, 77));
    wal.append(records[4].clone());
    dir.drive(&mut wal, Micros(0));
    let (mut wal, _) = dir.open();
    let unmerged = dir.files.clone();
    wal.merge_segments(&mut dir, true).unwrap();
    assert_eq!((unmerged.len(), dir.files.len()), (2, 1));
    dir.files.extend(unmerged);
    assert_eq!(read(&mut dir), (without(&records, 0..0), LogDamage::default()));
}

/// A disk that cannot read one block of the first segment.
struct BadBlock(MemoryDir, u64);

impl SegmentDir for BadBlock {
    fn list(&mut self) -> Result<Vec<FileInfo>, DiskError> {
        self.0.list()
    }

    fn read(&mut self, epoch: SegmentEpoch, offset: u64, into: &mut AlignedBuffer) -> Result<(), DiskError> {
        if epoch == FIRST && (offset..offset + into.len() as u64).contains(&self.1) {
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
    let (dir, records) = log_of(3);
    for (block, lost) in [(0, 0..0), (3, 4..7), (4, 7..10), (9, 0..0)] {
        let (all, damage) = read(&mut BadBlock(dir.clone(), block * WAL_BLOCK_BYTES as u64));
        assert_eq!((all, damage.unreadable_bytes), (without(&records, lost), WAL_BLOCK_BYTES as u64), "block {block}");
    }
}

#[test]
fn a_file_that_was_cut_keeps_its_beginning() {
    let (mut dir, records) = log_of(3);
    dir.file(FIRST).truncate(4 * WAL_BLOCK_BYTES + 100);
    assert_eq!(read(&mut dir).0, without(&records, 7..10));
}
