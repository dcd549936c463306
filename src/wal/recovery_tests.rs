//! A test for each row of recovery's table, then every flipped byte and every truncation of a small log. The
//! tests of torn and damaged writes run in a new file, and in a file's third use.

use super::fixtures::{CONFIG, FILE_USES, IDENTITY, MemoryLogDir, Shard, SmallLog, sector_at, small_log};
use super::record::RECORD_HEADER_BYTES;
use super::recovery::{FirstWrite, LogReader, Recovered, RecoveryCase, RecoveryError, SegmentWithHeader, Window};
use super::sector::SECTOR_DATA_BYTES;
use super::segment::SegmentHeader;
use super::writer::WRITE_START_BYTES;
use super::{Record, WalConfig, WalIdentity, recover, segment_file_name, unfinished_file_name};
use crate::{CheckpointPair, CheckpointRef};
use dkc_types::ids::{CheckpointNumber, ClusterId, EntryId, Index, Micros, ReplicaId, SegmentEpoch, ShardId, Term};
use dkc_types::limits::{WAL_BLOCK_BYTES, WAL_SECTOR_BYTES};

const FIRST: SegmentEpoch = SegmentEpoch(1);

fn refused(dir: &mut MemoryLogDir) -> RecoveryCase {
    dir.recover(true).expect_err("the log is refused").case
}

#[test]
fn never_opened() {
    let (recovered, records) = MemoryLogDir::default().recover(false).unwrap();
    assert_eq!((recovered.case, records.len()), (RecoveryCase::NeverOpened, 0));
}

#[test]
fn log_missing() {
    assert_eq!(refused(&mut MemoryLogDir::default()), RecoveryCase::LogMissing);
    let (mut dir, ..) = small_log();
    dir.files.clear();
    assert_eq!(refused(&mut dir), RecoveryCase::LogMissing);
}

#[test]
fn preallocated_segments_that_were_never_used_are_removed() {
    let (mut dir, records, _) = small_log();
    assert_eq!(dir.files.len(), 3, "one used, two prepared");
    dir.files.insert(unfinished_file_name(SegmentEpoch(4)), vec![0; 100]);
    let (recovered, found) = dir.recover(true).unwrap();
    assert_eq!((recovered.case, found), (RecoveryCase::CleanEnd, records));
    assert_eq!(dir.files.keys().collect::<Vec<_>>(), [&segment_file_name(FIRST)]);
    let removed: Vec<_> = recovered.removed.iter().map(|(name, _)| name.clone()).collect();
    let second_and_third = [SegmentEpoch(3), SegmentEpoch(2)].map(segment_file_name);
    assert_eq!(removed[1..], second_and_third, "the newest goes first, so that no gap can appear");
}

#[test]
fn torn_header() {
    let (mut dir, records, _) = small_log();
    let (mut wal, _) = dir.open();
    dir.drive(&mut wal, Micros(0));
    // The second segment's header lacks a sector, at its start or in the middle.
    for missing in [0, 3] {
        let mut torn = dir.clone();
        torn.file(SegmentEpoch(2))[missing * WAL_SECTOR_BYTES..][..WAL_SECTOR_BYTES].fill(0);
        let (recovered, found) = torn.recover(true).unwrap();
        assert_eq!((recovered.case, &found), (RecoveryCase::CleanEnd, &records));
        assert!(!torn.files.contains_key(&segment_file_name(SegmentEpoch(2))));
        assert!(recovered.removed.iter().any(|(_, why)| *why == crate::Removal::TornHeader));
    }
}

#[test]
fn clean_end() {
    for log in FILE_USES.map(SmallLog::new) {
        let SmallLog { mut dir, records, ends, .. } = log.clone();
        let (recovered, found) = dir.recover(true).unwrap();
        assert_eq!((recovered.case, found, recovered.lsn), (RecoveryCase::CleanEnd, records, ends[4]));
        assert_eq!(
            dir.made_durable,
            [(log.epoch, recovered.end.offset)],
            "what was accepted is made durable before use"
        );
    }
}

#[test]
fn torn_tail() {
    for log in FILE_USES.map(SmallLog::new) {
        let SmallLog { records, ends, .. } = log.clone();
        let last = *log.offsets().last().unwrap();
        let sectors = 2 * WAL_BLOCK_BYTES / WAL_SECTOR_BYTES;
        for missing in 0..sectors {
            let mut torn = log.without([sector_at(last + missing * WAL_SECTOR_BYTES)]);
            let (recovered, found) = torn.recover(true).unwrap();
            assert_eq!((recovered.case, &found[..]), (RecoveryCase::TornTail, &records[..4]), "sector {missing}");
            assert_eq!((recovered.lsn, recovered.end.offset), (ends[3], last as u64));
            // The log continues in a new segment, and the torn bytes are never read again.
            let (mut wal, _) = torn.open();
            wal.append(Shard { shard: ShardId(1), last: 3 }.entry(1, 40));
            torn.drive(&mut wal, Micros(0));
            let (recovered, found) = torn.recover(true).unwrap();
            assert_eq!((recovered.case, found.len()), (RecoveryCase::CleanEnd, 5));
        }
    }
}

#[test]
fn wrong_size() {
    let (mut dir, ..) = small_log();
    dir.file(FIRST).push(0);
    assert_eq!(refused(&mut dir), RecoveryCase::WrongSize);
}

/// A log whose records span several segments.
fn long_log() -> (MemoryLogDir, usize) {
    let mut dir = MemoryLogDir::default();
    let (mut wal, _) = dir.open();
    let mut shard = Shard { shard: ShardId(1), last: 0 };
    wal.append(shard.hard_state(1));
    for _ in 0..60 {
        wal.append(shard.entry(1, 3_000));
        dir.drive(&mut wal, Micros(0));
    }
    assert!(wal.segment() >= SegmentEpoch(4), "the log spans segments");
    (dir, 61)
}

#[test]
fn segment_missing() {
    let (dir, records) = long_log();
    assert_eq!(dir.clone().recover(true).unwrap().1.len(), records);
    for epoch in [1, 2, 3] {
        let mut gap = dir.clone();
        gap.files.remove(&segment_file_name(SegmentEpoch(epoch)));
        assert_eq!(refused(&mut gap), RecoveryCase::SegmentMissing, "segment {epoch}");
    }
}

#[test]
fn header_unreadable() {
    let (dir, _) = long_log();
    let mut blank = dir.clone();
    blank.file(SegmentEpoch(2)).fill(0);
    assert_eq!(refused(&mut blank), RecoveryCase::HeaderUnreadable);
    let mut torn = dir.clone();
    torn.file(SegmentEpoch(2))[..].fill(0);
    let header = dir.files[&segment_file_name(SegmentEpoch(2))][..WAL_SECTOR_BYTES].to_vec();
    torn.file(SegmentEpoch(2))[..WAL_SECTOR_BYTES].copy_from_slice(&header);
    assert_eq!(refused(&mut torn), RecoveryCase::HeaderUnreadable);
}

#[test]
fn a_log_of_another_cluster_or_segment_size_is_refused() {
    let (mut dir, ..) = small_log();
    let mut recover_as =
        |identity, config| recover(&mut dir, identity, config, true, &mut |_| Ok(())).unwrap_err().case;
    let other = WalIdentity { cluster: ClusterId(78), ..IDENTITY };
    assert_eq!(recover_as(other, CONFIG), RecoveryCase::Foreign);
    let larger = WalConfig { segment_bytes: 2 * CONFIG.segment_bytes, ..CONFIG };
    assert_eq!(recover_as(IDENTITY, larger), RecoveryCase::WrongSize);
}

#[test]
fn chain_broken_or_end_moved() {
    // Another log of the same store, with different records: its segments do not continue this one.
    let (dir, _) = long_log();
    let mut other = MemoryLogDir::default();
    let (mut wal, _) = other.open();
    let mut shard = Shard { shard: ShardId(1), last: 0 };
    wal.append(shard.hard_state(1));
    for _ in 0..60 {
        wal.append(shard.entry(1, 2_999));
        other.drive(&mut wal, Micros(0));
    }
    let mut spliced = dir.clone();
    *spliced.file(SegmentEpoch(2)) = other.files[&segment_file_name(SegmentEpoch(2))].clone();
    assert!(matches!(refused(&mut spliced), RecoveryCase::ChainBroken | RecoveryCase::EndMoved));
}

#[test]
fn a_misdirected_sector_is_refused() {
    for log in FILE_USES.map(SmallLog::new) {
        let SmallLog { dir, .. } = log.clone();
        let offsets = log.offsets();
        // A misdirected write: a sector of the log at a wrong offset.
        let last_block = offsets[5] + 3 * WAL_BLOCK_BYTES - WAL_SECTOR_BYTES;
        for (from, to) in
            [(offsets[1], offsets[2]), (offsets[4], offsets[4] + WAL_SECTOR_BYTES), (offsets[1], last_block)]
        {
            let mut misdirected = dir.clone();
            let file = misdirected.file(log.epoch);
            file.copy_within(from..from + WAL_SECTOR_BYTES, to);
            assert_eq!(refused(&mut misdirected), RecoveryCase::SectorForeign);
        }
    }
}

#[test]
fn junk_in_unused_space_is_ignored() {
    for log in FILE_USES.map(SmallLog::new) {
        let SmallLog { dir, records, .. } = log.clone();
        let end = log.offsets()[5] + 2 * WAL_BLOCK_BYTES;
        // After the head of a spare segment, junk cannot be told from stale sectors.
        let spare = log.epoch.next();
        for (epoch, from, is_reported) in
            [(log.epoch, end + WAL_BLOCK_BYTES, true), (spare, WAL_BLOCK_BYTES, true), (spare.next(), 50_000, false)]
        {
            let mut damaged = dir.clone();
            damaged.file(epoch)[from..].fill(0x5a);
            let (recovered, found) = damaged.recover(true).unwrap();
            assert_eq!((recovered.case, &found), (RecoveryCase::CleanEnd, &records));
            assert!(recovered.junk.into_iter().eq(is_reported.then_some(epoch)));
            let (mut wal, _) = damaged.open();
            wal.append(Shard { shard: ShardId(1), last: 4 }.entry(1, 40));
            damaged.drive(&mut wal, Micros(0));
            let (recovered, found) = damaged.recover(true).unwrap();
            assert_eq!((found.len(), recovered.junk.len()), (6, 0), "the next segment fixes the end");
        }
    }
}

#[test]
fn one_flipped_bit_in_unused_space_is_ignored_even_in_the_first_block() {
    let (dir, records, _) = small_log();
    let end = dir.writes[5].offset + 2 * WAL_BLOCK_BYTES;
    for (epoch, first) in [(FIRST, end), (SegmentEpoch(2), 0)] {
        for offset in [0, 3, 4, 511, 512, 4_095, 4_096] {
            let mut damaged = dir.clone();
            damaged.file(epoch)[first + offset] ^= 0x10;
            assert_eq!(damaged.recover(true).unwrap().1, records, "segment {epoch}, byte {offset}");
        }
    }
}

#[test]
fn several_bits_in_the_zeroed_block_after_the_end_are_refused() {
    let (mut dir, ..) = small_log();
    let end = dir.writes[5].offset + 2 * WAL_BLOCK_BYTES;
    dir.file(FIRST)[end + 3_000] = 0x5a;
    assert_eq!(refused(&mut dir), RecoveryCase::SectorForeign);
}

/// Junk may be all that is left of an acknowledged write.
#[test]
fn junk_that_may_hide_a_write_is_refused() {
    for log in FILE_USES.map(SmallLog::new) {
        let offsets = log.offsets();
        let damaged = |lost: std::ops::Range<usize>, junk: std::ops::Range<usize>| {
            let mut damaged = log.without([lost]);
            damaged.file(log.epoch)[junk].fill(0x5a);
            refused(&mut damaged)
        };
        let (fourth, last, end) = (offsets[4], offsets[5], offsets[5] + 2 * WAL_BLOCK_BYTES);
        assert_eq!(damaged(0..0, last..end), RecoveryCase::SectorForeign, "the last write is overwritten");
        assert_eq!(damaged(last..end, last + 3_072..last + 3_074), RecoveryCase::SectorForeign, "or is almost blank");
        assert_eq!(damaged(fourth..fourth + 512, last..end), RecoveryCase::SectorForeign, "the one before looks torn");
        assert_eq!(damaged(fourth + 512..last, last..end), RecoveryCase::SectorForeign, "or lacks its later sectors");
        assert_eq!(damaged(offsets[3]..fourth, fourth..last), RecoveryCase::BytesBeyondEnd, "a write follows the junk");
    }
}

#[test]
fn write_unreadable() {
    for log in FILE_USES.map(SmallLog::new) {
        let SmallLog { mut dir, .. } = log.clone();
        let last = *log.offsets().last().unwrap();
        // The last write is complete, so it may have been acknowledged: a flipped bit in it must not be mistaken for a torn
        // write.
        dir.file(log.epoch)[last + 100] ^= 1;
        assert_eq!(refused(&mut dir), RecoveryCase::WriteUnreadable);
    }
}

#[test]
fn bytes_beyond_end() {
    for log in FILE_USES.map(SmallLog::new) {
        // The disk lost a sector of a write that is not the last one. Other writes start after it, so it is not torn.

        for lost in log.offsets().into_iter().rev().skip(1) {
            let mut holed = log.without([sector_at(lost)]);
            assert_eq!(refused(&mut holed), RecoveryCase::BytesBeyondEnd, "write at {lost}");
        }
    }
}

#[test]
fn end_moved() {
    let (dir, _) = long_log();
    let mut cut = dir.clone();
    let file = cut.file(SegmentEpoch(2));
    let tail = file.len() / 2 / WAL_BLOCK_BYTES * WAL_BLOCK_BYTES;
    file[tail..].fill(0);
    assert!(matches!(refused(&mut cut), RecoveryCase::EndMoved | RecoveryCase::BytesBeyondEnd));
}

#[test]
fn records_that_contradict_each_other_are_refused() {
    let (mut dir, ..) = small_log();
    let (mut wal, _) = dir.open();
    wal.append(Shard { shard: ShardId(1), last: 7 }.entry(1, 10));
    dir.drive(&mut wal, Micros(0));
    assert_eq!(refused(&mut dir), RecoveryCase::Contradiction);
    let (mut dir, ..) = small_log();
    let error = recover(&mut dir, IDENTITY, CONFIG, true, &mut |_| Err("no".into())).unwrap_err();
    assert_eq!((error.case, &error.what[..]), (RecoveryCase::Contradiction, "no"));
}

#[test]
fn a_cut_and_an_installed_checkpoint_are_found_again() {
    let entry_id = |index, term| EntryId { index: Index(index), term: Term(term) };
    let (shard, at) = (ShardId(1), entry_id(40, 2));
    let installed = CheckpointRef { number: CheckpointNumber(3), from: at, to: entry_id(44, 2), bytes: 9, digest: 7 };
    let kept = CheckpointPair { newest: Some(installed), older: None };
    let (mut dir, mut records, _) = small_log();
    let (mut wal, _) = dir.open();
    let (mut replaced, mut after) = (Shard { shard, last: 3 }, Shard { shard, last: 40 });
    let changes = [
        // Entry 4 is not known to be committed, and another one replaces it.
        Record::Truncate { shard, last: entry_id(3, 1) },
        replaced.hard_state(2),
        replaced.entry(2, 100),
        Record::ReceivedCheckpoint { shard, kept },
        after.entry(2, 200),
    ];
    for record in &changes {
        wal.append(record.clone());
        dir.drive(&mut wal, Micros(0));
    }
    records.extend(changes);
    let (recovered, found) = dir.recover(true).unwrap();
    assert_eq!((recovered.case, &found), (RecoveryCase::CleanEnd, &records));
    let group = recovered.groups[&shard];
    assert_eq!((group.last_index, group.last_term, group.first_index), (Index(41), Term(2), Index(41)));
    assert_eq!((group.kept, group.commit), (kept, Index(40)));
    // Each of these records is invalid here.
    let older = CheckpointPair {
        newest: Some(CheckpointRef { from: entry_id(2, 1), to: entry_id(2, 1), ..installed }),
        older: None,
    };
    for wrong in [
        Record::Truncate { shard, last: entry_id(41, 2) },
        Record::Truncate { shard, last: entry_id(39, 2) },
        Record::ReceivedCheckpoint { shard, kept: CheckpointPair::default() },
        Record::ReceivedCheckpoint { shard, kept: older },
    ] {
        let mut dir = dir.clone();
        let (mut wal, _) = dir.open();
        wal.append(wrong);
        dir.drive(&mut wal, Micros(0));
        assert_eq!(refused(&mut dir), RecoveryCase::Contradiction);
    }
}

/// R1: a replica's records do not affect a later replica, and a removed replica is remembered for ever.
#[test]
fn a_replica_that_was_removed_is_remembered_and_a_later_one_begins_with_nothing() {
    let (shard, fifth) = (ShardId(1), ReplicaId(5));
    let (mut dir, mut records, _) = small_log();
    let (mut wal, _) = dir.open();
    let mut after = Shard { shard, last: 0 };
    let changes = [
        Record::ReplicaRemoved { shard, replica: ReplicaId(1) },
        Record::ReplicaAdded { shard, replica: fifth },
        after.hard_state(1),
        after.entry(1, 100),
    ];
    for record in &changes {
        wal.append(record.clone());
        dir.drive(&mut wal, Micros(0));
    }
    records.extend(changes);
    let (recovered, found) = dir.recover(true).unwrap();
    assert_eq!((recovered.case, &found), (RecoveryCase::CleanEnd, &records));
    let group = recovered.groups[&shard];
    assert_eq!((group.replica, group.has_ended, group.last_index, group.term), (fifth, false, Index(1), Term(1)));
    let removed = Record::ReplicaRemoved { shard, replica: fifth };
    let tombstone = |dir: &MemoryLogDir| {
        let mut dir = dir.clone();
        let (mut wal, _) = dir.open();
        wal.append(removed.clone());
        dir.drive(&mut wal, Micros(0));
        (dir.clone(), dir.recover(true).unwrap().0.groups[&shard])
    };
    let (ended, group) = tombstone(&dir);
    assert_eq!((group.replica, group.has_ended, group.last_index), (fifth, true, Index(0)));
    // Invalid records: an id that is reused, an unknown replica that is removed, and a removed replica that writes
    // again.
    for (before, wrong) in [
        (&dir, Record::ReplicaAdded { shard, replica: fifth }),
        (&dir, Record::ReplicaRemoved { shard, replica: ReplicaId(4) }),
        (&ended, Record::ReplicaAdded { shard, replica: fifth }),
        (&ended, after.hard_state(2)),
    ] {
        let mut dir = before.clone();
        let (mut wal, _) = dir.open();
        wal.append(wrong);
        dir.drive(&mut wal, Micros(0));
        assert_eq!(refused(&mut dir), RecoveryCase::Contradiction);
    }
}

#[test]
fn an_io_error_is_not_reported_as_damage() {
    struct Broken;
    impl super::SegmentDir for Broken {
        fn list(&mut self) -> Result<Vec<super::FileInfo>, crate::DiskError> {
            Err(crate::DiskError::Failed("gone".into()))
        }
        fn read(&mut self, _: SegmentEpoch, _: u64, _: &mut super::AlignedBuffer) -> Result<(), crate::DiskError> {
            unreachable!("nothing is listed")
        }
        fn make_durable(&mut self, _: SegmentEpoch, _: u64) -> Result<(), crate::DiskError> {
            unreachable!("nothing is listed")
        }
        fn write_segment(&mut self, _: SegmentEpoch, _: &super::AlignedBuffer, _: u64) -> Result<(), crate::DiskError> {
            unreachable!("nothing is listed")
        }
        fn remove(&mut self, _: &str) -> Result<(), crate::DiskError> {
            unreachable!("nothing is listed")
        }
        fn sync_dir(&mut self) -> Result<(), crate::DiskError> {
            unreachable!("nothing is listed")
        }
    }
    let error = recover(&mut Broken, IDENTITY, CONFIG, true, &mut |_| Ok(())).unwrap_err();
    assert_eq!((error.case, error.is_damage()), (RecoveryCase::Io, false));
}

/// Any single changed byte must yield all records or a refusal. Nothing may be dropped, because every write was
/// acknowledged. Only damage to padding and unused space is accepted.
#[test]
fn every_flipped_byte_is_refused_or_harmless() {
    for log in FILE_USES.map(SmallLog::new).map(SmallLog::first_segment_only) {
        let SmallLog { dir, records, .. } = log.clone();
        let used = log.offsets().last().unwrap() + 2 * WAL_BLOCK_BYTES;
        let is_reused = log.epoch > SegmentEpoch(1);
        let mut refusals = 0;
        for offset in 0..used + WAL_BLOCK_BYTES {
            for flip in [0x01, 0x80, 0xff].into_iter().take(if offset % 7 == 0 { 3 } else { 1 }) {
                let mut damaged = dir.clone();
                damaged.file(log.epoch)[offset] ^= flip;
                match damaged.recover(true) {
                    Ok((recovered, found)) => {
                        let is_stale_data = is_reused && offset >= used;
                        assert!(found == records && recovered.junk.is_empty() == is_stale_data, "byte {offset}");
                    }
                    Err(error) => {
                        assert!(error.is_damage(), "byte {offset}: {error}");
                        refusals += usize::from(flip == 0x01);
                    }
                }
            }
        }
        let header = RECORD_HEADER_BYTES + SegmentHeader::payload_bytes(usize::from(is_reused));
        let streams = records.iter().map(Record::stream_bytes).chain([header]).map(|bytes| WRITE_START_BYTES + bytes);
        let with_stamps = |bytes: usize| bytes + 4 * bytes.div_ceil(SECTOR_DATA_BYTES);
        // The stale stamps in the block after the end must be intact too.
        let stale_stamps = usize::from(is_reused) * 4 * WAL_BLOCK_BYTES / WAL_SECTOR_BYTES;
        assert_eq!(
            refusals,
            streams.map(with_stamps).sum::<usize>() + stale_stamps,
            "the bytes of records, and their stamps"
        );
    }
}

/// In this segment, the last sector of the first write after the header has the stamp 1.
#[test]
fn a_sector_that_loses_its_only_bit_drops_no_write() {
    let (epoch, sector) = (SegmentEpoch(4_809_760_146_847_612), sector_at(15 * WAL_SECTOR_BYTES));
    for (payload, case) in [
        (vec![7; 10], RecoveryCase::CleanEnd),
        (vec![0; 3_900], RecoveryCase::CleanEnd),
        (vec![7; 3_900], RecoveryCase::TornTail),
    ] {
        let (mut log, mut dir) = (crate::busy_log::BusyLog::starting_at(epoch.0), MemoryLogDir::default());
        log.append(payload);
        dir.drive(&mut log.wal, Micros(0));
        assert_eq!(dir.file(epoch)[sector.clone()][..4], [1, 0, 0, 0]);
        dir.file(epoch)[sector.clone()].fill(0);
        let (recovered, found) = dir.recover(true).unwrap();
        assert_eq!((recovered.case, found.is_empty()), (case, case == RecoveryCase::TornTail));
    }
}

#[test]
fn a_file_cut_at_any_length_is_refused() {
    let (dir, ..) = small_log();
    let whole = dir.files[&segment_file_name(FIRST)].len();
    for len in (0..whole).step_by(7).chain(whole - 600..whole) {
        let mut cut = dir.clone();
        cut.file(FIRST).truncate(len);
        assert_eq!(refused(&mut cut), RecoveryCase::WrongSize, "length {len}");
    }
}

/// After a crash, any subset of the last write's sectors can be on disk. Acknowledged records must all be there.
#[test]
fn every_tear_of_the_last_write_keeps_what_was_acknowledged() {
    for log in FILE_USES.map(SmallLog::new) {
        let SmallLog { records, .. } = log.clone();
        let last = *log.offsets().last().unwrap();
        let sectors = 2 * WAL_BLOCK_BYTES / WAL_SECTOR_BYTES;
        for arrived in 0..1u32 << sectors {
            if arrived.count_ones() > 3 && arrived.count_ones() < sectors as u32 - 2 {
                continue;
            }
            let missing = (0..sectors).filter(|sector| arrived & (1 << sector) == 0);
            let mut torn = log.without(missing.map(|sector| sector_at(last + sector * WAL_SECTOR_BYTES)));
            let (recovered, found) = torn.recover(true).unwrap();
            assert!(recovered.junk.is_empty(), "sectors {arrived:b}");
            let expected = if arrived.count_ones() == sectors as u32 { 5 } else { 4 };
            assert_eq!(found, records[..expected], "sectors {arrived:b}");
        }
    }
}

/// Reads a segment to its end, through a window of this size.
fn read_through(
    dir: &mut MemoryLogDir,
    epoch: SegmentEpoch,
    window_bytes: u64,
) -> Result<(Recovered, Vec<Record>), RecoveryError> {
    let mut reader = LogReader::new(dir, IDENTITY, CONFIG);
    reader.window = Window::of_size(window_bytes);
    let mut records = Vec::new();
    let FirstWrite::Header(header, after_header) = reader.first_write(epoch)? else {
        return Ok((Recovered::starting_with(&SegmentHeader::default()), records));
    };
    let mut recovered = Recovered::starting_with(&header);
    let segment = SegmentWithHeader { epoch, header: *header, after_header };
    reader.replay_segment(&segment, None, &mut recovered, &mut |_, record| {
        records.push(record);
        Ok(())
    })?;
    Ok((recovered, records))
}

/// Each sector of the segment in turn is lost, gets a flipped bit, or is overwritten.
#[test]
fn the_size_of_the_window_changes_no_outcome() {
    for log in FILE_USES.map(SmallLog::new) {
        let SmallLog { dir, .. } = log.clone();
        let damages: [fn(&mut [u8]); 3] = [|sector| sector.fill(0), |sector| sector[9] ^= 1, |sector| sector.fill(7)];
        let mut cases = Vec::new();
        for offset in (0..CONFIG.segment_bytes as usize).step_by(WAL_SECTOR_BYTES) {
            for damage in damages {
                let mut damaged = dir.clone();
                damage(&mut damaged.file(log.epoch)[offset..][..WAL_SECTOR_BYTES]);
                let whole = read_through(&mut damaged, log.epoch, CONFIG.segment_bytes);
                for blocks in [1, 3] {
                    assert_eq!(
                        read_through(&mut damaged, log.epoch, blocks * WAL_BLOCK_BYTES as u64),
                        whole,
                        "byte {offset}"
                    );
                }
                cases.push(whole.map_or_else(|error| error.case, |(recovered, _)| recovered.case));
            }
        }
        for case in [RecoveryCase::CleanEnd, RecoveryCase::TornTail, RecoveryCase::BytesBeyondEnd] {
            assert!(cases.contains(&case), "{case:?}");
        }
    }
}

#[test]
fn a_write_in_the_last_window_shows_that_the_log_was_lost_and_not_torn() {
    for log in FILE_USES.map(SmallLog::new) {
        let SmallLog { mut dir, .. } = log.clone();
        let offset = CONFIG.segment_bytes - WAL_BLOCK_BYTES as u64;
        super::sector::spread(&[1], &mut dir.file(log.epoch)[offset as usize..], IDENTITY.store, log.epoch, offset);
        let error = read_through(&mut dir, log.epoch, WAL_BLOCK_BYTES as u64).expect_err("the log is refused");
        assert_eq!((error.case, error.offset), (RecoveryCase::BytesBeyondEnd, offset));
    }
}
