//! Files that are reused without zero-filling: their stamps, their pool, and purges. The tests of torn and damaged
//! writes run on such files too (`SmallLog`).

use super::fixtures::{CONFIG, IDENTITY, MemoryLogDir, Shard};
use super::inspection::{Beginning, beginning};
use super::recovery::RecoveryCase;
use super::sector::{spread, stamp_distance};
use super::{DiskAction, DiskDone, DiskError, segment_file_name};
use crate::busy_log::BusyLog;
use dkc_testkit::mutant::assert_caught;
use dkc_types::ids::{FormatLevel, Micros, SegmentEpoch, ShardId, StoreId};
use dkc_types::limits::{WAL_BLOCK_BYTES, WAL_POOL_SHRUNK_MICROS, WAL_SECTOR_BYTES, WAL_SEGMENTS_AHEAD};

/// Payload sizes whose writes take one block and two.
const ONE_BLOCK: usize = 3_900;
const TWO_BLOCKS: usize = 6_000;
/// How many writes of one block fill a segment after its header.
const WRITES_PER_SEGMENT: usize = 15;
/// The reuse distance in a log that releases every entry at once.
const DISTANCE: u64 = 3;

/// A log and its directory.
struct Rig {
    log: BusyLog,
    dir: MemoryLogDir,
    now: Micros,
    /// Whether a crash after each disk operation is checked.
    checks_each_step: bool,
    files_created_or_removed: usize,
    zeroed_bytes: u64,
}

impl Rig {
    fn starting_at(first: u64) -> Rig {
        let (log, dir) = (BusyLog::starting_at(first), MemoryLogDir::default());
        Rig { log, dir, now: Micros(0), checks_each_step: false, files_created_or_removed: 0, zeroed_bytes: 0 }
    }

    /// A log whose current segment and spare segments all have stale sectors.
    fn wrapped() -> Rig {
        let mut rig = Rig::starting_at(1);
        rig.write_until(7, ONE_BLOCK);
        rig
    }

    /// Performs the operations that the log requests now. Returns whether there were any.
    fn step(&mut self) -> bool {
        let mut ops = Vec::new();
        self.log.wal.take_ops(self.now, &mut ops);
        let is_busy = !ops.is_empty();
        for op in ops {
            match &op.action {
                DiskAction::Zero { recycle: Some(old), bytes, .. } => {
                    self.zeroed_bytes += bytes - (old.keep.end - old.keep.start);
                }
                DiskAction::Zero { .. } | DiskAction::Remove { .. } => self.files_created_or_removed += 1,
                _ => {}
            }
            let (result, buffer) = self.dir.perform(op.action);
            self.log.wal.done(self.now, DiskDone { id: op.id, result, buffer });
            if self.checks_each_step {
                assert_eq!(self.log.assert_intact(&self.dir), RecoveryCase::CleanEnd);
            }
        }
        is_busy
    }

    fn settle(&mut self) {
        while self.step() {}
    }

    fn write(&mut self, writes: usize, bytes: usize) {
        for _ in 0..writes {
            self.log.append(vec![7; bytes]);
            self.settle();
        }
    }

    /// Writes and releases entries until this segment has its first one.
    fn write_until(&mut self, epoch: u64, bytes: usize) {
        while self.log.wal.segment() < SegmentEpoch(epoch) {
            self.log.release_all_but(0);
            self.write(1, bytes);
        }
    }

    /// Writes for this many checkpoint intervals, each of about `segments` segments. The log keeps one interval.
    fn write_intervals(&mut self, intervals: usize, segments: usize) {
        let writes = segments * WRITES_PER_SEGMENT + 4;
        for _ in 0..intervals {
            self.write(writes, ONE_BLOCK);
            self.log.release_all_but(writes);
        }
    }

    fn pooled_files(&self) -> usize {
        self.dir.files.len() - self.log.wal.durable_segments().count() - WAL_SEGMENTS_AHEAD
    }

    /// What the header of the current segment says.
    fn previous_use(&mut self) -> Option<u64> {
        let epoch = self.log.wal.segment();
        let Ok(Beginning::Header(_, header)) = beginning(&mut self.dir, epoch, CONFIG.segment_bytes) else {
            panic!("it is in use")
        };
        header.previous_use(epoch).map(|previous| previous.0)
    }

    fn files_with_entries(&self) -> usize {
        self.dir.files.values().filter(|file| file.chunks(32).any(|bytes| bytes == [7; 32])).count()
    }
}

#[test]
fn a_healthy_log_raises_no_alarm_after_long_and_short_uses_of_a_file() {
    let mut rig = Rig::starting_at(1);
    rig.write_until(4, ONE_BLOCK);
    rig.checks_each_step = true;
    // These leave the last block of segment 5 unused, so it still has the stamps of segment 2.
    rig.write_until(7, TWO_BLOCKS);
    rig.write_until(9, ONE_BLOCK);
    assert_eq!(rig.previous_use(), Some(9 - DISTANCE));
}

/// Lets the file of the segment `old` become a segment whose stamp at `sector` is `bits` bits from the stale one. The
/// log must be intact at each step, and no flipped bit of that stamp may drop the last write. Returns whether stale
/// sectors were kept.
fn reuse_with_close_stamps(old: u64, sector: usize, bits: u32) -> bool {
    let (new, offset) = (SegmentEpoch(old + DISTANCE), sector * WAL_SECTOR_BYTES);
    let mut rig = Rig::starting_at(old);
    rig.write(1, ONE_BLOCK);
    rig.write_until(new.0, ONE_BLOCK);
    rig.log.assert_intact(&rig.dir);
    rig.checks_each_step = true;
    rig.write(offset / WAL_BLOCK_BYTES - 1, ONE_BLOCK);
    assert_eq!(stamp_distance(&rig.dir.file(new)[offset..], IDENTITY.store, SegmentEpoch(old), sector as u64), bits);

    for bit in 0..32 {
        let mut damaged = rig.dir.clone();
        damaged.file(new)[offset + bit / 8] ^= 1 << (bit % 8);
        assert_eq!(damaged.recover(true).err().map(|error| error.case), Some(RecoveryCase::SectorForeign), "bit {bit}");
    }
    rig.previous_use().is_some()
}

/// Small segments hardly ever have close stamps, so these epochs were found by a search. They also pin the format.
#[test]
fn a_file_is_zeroed_if_any_stale_stamp_is_within_one_bit_of_a_new_one() {
    // Equal, complementary, one bit from either, and one bit from either in the zeroed head.
    let cases = [
        (5_722_150, 95, 0),
        (17_682_095, 48, 0),
        (209_292, 96, 1),
        (241_264, 125, 1),
        (4_878_907, 9, 1),
        (83_541, 11, 1),
    ];
    for (old, sector, bits) in cases {
        let reuse = || reuse_with_close_stamps(old, sector, bits);
        assert!(!reuse(), "segment {old}");
        assert_caught("close-stamps-kept", || _ = reuse());
    }
}

#[test]
fn stale_stamps_that_are_two_bits_away_are_kept_and_no_flip_drops_a_write() {
    assert!(reuse_with_close_stamps(416_419, 32, 2));
    assert!(reuse_with_close_stamps(144_339, 72, 2));
}

#[test]
fn the_largest_header_may_tear_in_a_reused_file() {
    // The header grows to the size of the largest write after the next segment was prepared.
    let mut rig = Rig::wrapped();
    for shard in 2..40 {
        rig.log.wal.append(Shard { shard: ShardId(shard), last: 0 }.hard_state(1));
    }
    rig.settle();
    rig.write(WRITES_PER_SEGMENT - 2, ONE_BLOCK);
    rig.log.append(vec![7; ONE_BLOCK]);
    rig.step();
    let header = *rig.dir.writes.last().unwrap();
    assert_eq!((header.offset, header.bytes, rig.previous_use()), (0, CONFIG.write_bytes_max, Some(5)));

    for missing in (0..header.bytes).step_by(WAL_SECTOR_BYTES) {
        let mut torn = rig.dir.clone();
        torn.file(header.epoch)[missing..][..WAL_SECTOR_BYTES].fill(0);
        rig.log.assert_intact(&torn);
    }
}

#[test]
fn a_used_segment_whose_head_reads_as_zeros_is_not_taken_for_a_spare_one() {
    let mut rig = Rig::wrapped();
    rig.write(5, ONE_BLOCK);
    rig.dir.file(SegmentEpoch(7))[..CONFIG.head_bytes() as usize].fill(0);
    assert_eq!(rig.dir.recover(true).unwrap_err().case, RecoveryCase::BytesBeyondEnd);
}

#[test]
fn a_last_write_that_reads_as_garbage_or_as_an_even_earlier_use_is_refused() {
    let mut rig = Rig::wrapped();
    rig.write(5, ONE_BLOCK);
    let last = *rig.dir.writes.last().unwrap();
    let mut first_use = [0; WAL_BLOCK_BYTES];
    spread(&[7], &mut first_use, IDENTITY.store, SegmentEpoch(1), last.offset as u64);
    for block in [first_use, [0x5a; WAL_BLOCK_BYTES]] {
        rig.dir.file(last.epoch)[last.offset..][..last.bytes].copy_from_slice(&block);
        assert_eq!(rig.dir.recover(true).unwrap_err().case, RecoveryCase::SectorForeign);
    }
}

/// If recovery accepted the write, and the bit read correctly next time, the log would be torn before its fixed end.
#[test]
fn a_flipped_stale_stamp_does_not_complete_a_torn_write() {
    let mut rig = Rig::wrapped();
    let before = rig.dir.file(SegmentEpoch(7)).clone();
    rig.write(5, 10);
    let padding = rig.dir.writes.last().unwrap().offset + 3 * WAL_SECTOR_BYTES;
    let sector = &mut rig.dir.file(SegmentEpoch(7))[padding..][..WAL_SECTOR_BYTES];
    sector.copy_from_slice(&before[padding..][..WAL_SECTOR_BYTES]);
    sector[1] ^= 4;
    assert_eq!(rig.dir.recover(true).unwrap_err().case, RecoveryCase::SectorForeign);
}

/// Inspection has to guess the store of a spare segment, and a stale stamp may equal one of the guessed store.
#[test]
fn inspection_accepts_a_spare_segment_with_a_stamp_of_another_store() {
    let (mut dir, spare, bytes) = (MemoryLogDir::default(), SegmentEpoch(8), 4 << 20);
    let mut file = vec![0; bytes];
    let offset = bytes - WAL_BLOCK_BYTES;
    spread(&[7], &mut file[offset..], StoreId(0), spare, offset as u64);
    dir.files.insert(segment_file_name(spare), file);
    assert_eq!(beginning(&mut dir, spare, bytes as u64), Ok(Beginning::Unused));
}

#[test]
fn a_steady_log_creates_and_removes_no_file_and_zeroes_only_heads() {
    // The checkpoints of a large state are far apart, and free many files at once.
    for segments in [1, 4, 40] {
        let mut rig = Rig::starting_at(1);
        rig.write_intervals(6, segments);
        let first = rig.log.wal.segment().0;
        (rig.files_created_or_removed, rig.zeroed_bytes) = (0, 0);
        rig.write_intervals(8, segments);
        let heads = (rig.log.wal.segment().0 - first) * CONFIG.head_bytes();
        assert_eq!((rig.files_created_or_removed, rig.zeroed_bytes), (0, heads), "intervals of {segments} segments");
        rig.log.assert_intact(&rig.dir);
    }
}

#[test]
fn the_files_of_an_unusual_peak_are_removed() {
    let mut rig = Rig::starting_at(1);
    rig.write(30 * WRITES_PER_SEGMENT, ONE_BLOCK);
    rig.write_until(31, ONE_BLOCK);
    assert_eq!((rig.pooled_files(), rig.log.wal.segment_files()), (2, 5));
}

#[test]
fn a_file_that_is_found_damaged_while_it_waits_is_not_reused() {
    let mut rig = Rig::starting_at(1);
    rig.write(3 * WRITES_PER_SEGMENT, ONE_BLOCK);
    rig.write_until(4, ONE_BLOCK);
    rig.log.wal.remove_if_freed(SegmentEpoch(2));
    rig.write_until(7, ONE_BLOCK);
    assert_eq!(rig.previous_use(), Some(3));
}

#[test]
fn the_pool_stays_small_for_a_while_after_the_disk_was_full() {
    let mut rig = Rig::starting_at(1);
    let pool_after_checkpoint = |rig: &mut Rig| {
        rig.write_intervals(2, 8);
        rig.write(WRITES_PER_SEGMENT, ONE_BLOCK);
        rig.pooled_files()
    };
    assert!(pool_after_checkpoint(&mut rig) >= 7);
    rig.log.wal.shrink_pool(rig.now);
    rig.settle();
    assert_eq!(rig.pooled_files(), WAL_SEGMENTS_AHEAD);
    assert!(pool_after_checkpoint(&mut rig) <= WAL_SEGMENTS_AHEAD);
    rig.now = Micros(WAL_POOL_SHRUNK_MICROS);
    assert!(pool_after_checkpoint(&mut rig) >= 7);
}

#[test]
fn a_file_whose_rename_has_failed_is_removed_and_its_replacement_has_no_stale_sectors() {
    for error in [DiskError::Full, DiskError::TooManyFiles, DiskError::Failed("EIO".into())] {
        let mut rig = Rig::wrapped();
        rig.write(WRITES_PER_SEGMENT - 1, ONE_BLOCK);
        rig.log.release_all_but(0);
        rig.log.append(vec![7; ONE_BLOCK]);
        rig.step();
        for op in rig.log.next_ops() {
            let is_rename = matches!(op.action, DiskAction::Zero { recycle: Some(_), .. });
            let (result, buffer) = if is_rename { (Err(error.clone()), None) } else { rig.dir.perform(op.action) };
            rig.log.wal.done(rig.now, DiskDone { id: op.id, result, buffer });
        }
        rig.settle();

        rig.now = rig.log.wal.deadline().expect("a retry is planned");
        rig.settle();
        assert!(!rig.dir.files.contains_key(&segment_file_name(SegmentEpoch(7))), "{error}");
        rig.write_until(10, ONE_BLOCK);
        assert_eq!((rig.previous_use(), rig.dir.files.len()), (None, rig.log.wal.segment_files()), "{error}");
    }
}

/// The purge begins after each step of a rotation in turn, so it also meets a segment in preparation.
#[test]
fn a_purge_clears_the_spare_segments_and_frees_nothing_that_is_needed() {
    for (has_clean_spare, steps) in [false, true].into_iter().flat_map(|clean| (0..6).map(move |steps| (clean, steps)))
    {
        let mut rig = Rig::starting_at(1);
        rig.log.wal.set_level(if has_clean_spare { FormatLevel::FIRST } else { FormatLevel::NEWEST });
        rig.write_until(7, ONE_BLOCK);
        rig.log.wal.set_level(FormatLevel::NEWEST);
        rig.write(WRITES_PER_SEGMENT - 1, ONE_BLOCK);
        rig.log.release_all_but(0);
        rig.log.append(vec![1; ONE_BLOCK]);
        (0..steps).for_each(|_| _ = rig.step());

        rig.checks_each_step = true;
        rig.log.wal.purge();
        rig.settle();
        rig.log.release_all_but(0);
        rig.settle();
        assert_eq!((rig.log.wal.has_abandoned(), rig.files_with_entries()), (false, 0), "after {steps} steps");

        rig.checks_each_step = false;
        rig.write_until(rig.log.wal.segment().0 + 4, ONE_BLOCK);
        assert!(rig.previous_use().is_some(), "reuse resumes");
    }
}

#[test]
fn bugs_of_reuse_are_caught() {
    assert_caught("tail-kept", a_healthy_log_raises_no_alarm_after_long_and_short_uses_of_a_file);
    assert_caught("stale-is-junk", a_healthy_log_raises_no_alarm_after_long_and_short_uses_of_a_file);
    assert_caught("near-stamp-is-blank", stale_stamps_that_are_two_bits_away_are_kept_and_no_flip_drops_a_write);
    assert_caught("head-too-short", the_largest_header_may_tear_in_a_reused_file);
    assert_caught("scan-ends-at-head", a_used_segment_whose_head_reads_as_zeros_is_not_taken_for_a_spare_one);
    assert_caught("any-stamp-is-blank", a_last_write_that_reads_as_garbage_or_as_an_even_earlier_use_is_refused);
    assert_caught("purge-skips-spares", a_purge_clears_the_spare_segments_and_frees_nothing_that_is_needed);
    assert_caught("future-abandoned", a_purge_clears_the_spare_segments_and_frees_nothing_that_is_needed);
}
