//! Tests of segment merging: how few files remain, what a crash between two steps leaves, and when the log stays as it
//! is.

use super::fixtures::{CONFIG, IDENTITY, MemoryLogDir, Shard};
use super::inspection::{read_headers, read_segment};
use super::recovery::RecoveryCase;
use super::{Record, RecordPosition, Wal, parse_segment_file_name, segment_file_name, unfinished_file_name};
use dkc_types::ids::{Index, Micros, SegmentEpoch, ShardId};
use dkc_types::limits::WAL_SEGMENTS_AHEAD;

const NOW: Micros = Micros(0);
const SHARD: ShardId = ShardId(1);

/// A start as a store does it. Entries up to `released` are not needed.
fn start(dir: &mut MemoryLogDir, released: u64) -> (Wal, Vec<Record>) {
    let opened_before = dir.files.keys().any(|name| name.ends_with(".wal"));
    let (recovered, records) = dir.recover(opened_before).expect("the log can be trusted");
    let mut wal = Wal::new(IDENTITY, CONFIG, &recovered);
    wal.release(SHARD, Index(released));
    wal.merge_segments(dir).expect("the directory answers");
    (wal, records)
}

/// One process for each count: it writes that many records, entries with `bytes` of payload, and is killed.
fn lives(dir: &mut MemoryLogDir, shard: &mut Shard, counts: &[usize], bytes: usize) -> Vec<Record> {
    let mut written = Vec::new();
    for &count in counts {
        let (mut wal, _) = start(dir, 0);
        for _ in 0..count {
            let record =
                if shard.last == 0 && written.is_empty() { shard.hard_state(1) } else { shard.entry(1, bytes) };
            wal.append(record.clone());
            written.push(record);
            dir.drive(&mut wal, NOW);
        }
        dir.drive(&mut wal, NOW);
    }
    written
}

fn epochs(dir: &MemoryLogDir) -> Vec<u64> {
    dir.files.keys().filter_map(|name| Some(parse_segment_file_name(name)?.0)).collect()
}

fn shard() -> Shard {
    Shard { shard: SHARD, last: 0 }
}

#[test]
fn a_crash_loop_leaves_few_segments() {
    let (mut dir, mut shard) = (MemoryLogDir::default(), shard());
    let mut written = lives(&mut dir, &mut shard, &[2], 100);
    for life in 0..200 {
        written.extend(lives(&mut dir, &mut shard, &[1], 100));
        // No entry is ever released, so the records need more segments over time.
        let stream: usize = written.iter().map(Record::stream_bytes).sum();
        let few = 2 + 8 * stream / CONFIG.segment_bytes as usize;
        assert!(dir.files.len() <= few + WAL_SEGMENTS_AHEAD, "{} files after {life} lives", dir.files.len());
    }
    let (wal, found) = start(&mut dir, 0);
    assert_eq!(found, written);
    assert!(wal.segment_files() < 8);
}

/// The process may die before a removal, and a power failure may undo any removal.
#[test]
fn recovery_skips_and_removes_leftover_merged_segments() {
    let (mut dir, mut shard) = (MemoryLogDir::default(), shard());
    // First a full segment, which stays; then small ones that were not merged.
    let mut written = lives(&mut dir, &mut shard, &[20], 2_000);
    for _ in 0..3 {
        let (mut wal, _) = dir.open();
        let record = shard.entry(1, 10);
        wal.append(record.clone());
        dir.drive(&mut wal, NOW);
        written.push(record);
    }
    dir.recover(true).expect("it removes what was only prepared");
    let before = dir.files.clone();
    start(&mut dir, 0);
    let merged: Vec<_> = before.keys().filter(|name| !dir.files.contains_key(*name)).cloned().collect();
    assert!(merged.len() >= 3 && dir.files.len() == 1 + before.len() - merged.len(), "{merged:?}");
    for left in 0..1u32 << merged.len() {
        let mut crashed = dir.clone();
        let still_there =
            (0..merged.len()).filter(|position| left & (1 << position) != 0).map(|position| &merged[position]);
        crashed.files.extend(still_there.map(|name| (name.clone(), before[name].clone())));
        let (recovered, found) = crashed.recover(true).expect("the log can be trusted");
        assert_eq!((recovered.case, &found), (RecoveryCase::CleanEnd, &written));
        assert_eq!(crashed.files, dir.files, "what was merged is removed");
    }
    // Tools that read one segment after another find the same records.
    let mut found = Vec::new();
    for segment in read_headers(&mut dir).expect("it is listed").segments {
        let mut visit = |_: RecordPosition, record| {
            found.push(record);
            Ok(())
        };
        read_segment(&mut dir, &segment, &mut visit).expect("nothing is wrong");
    }
    assert_eq!(found, written);
    // The segment before is still required.
    let first = segment_file_name(SegmentEpoch(epochs(&dir)[0]));
    dir.files.remove(&first);
    assert_eq!(dir.recover(true).expect_err("a segment is missing").case, RecoveryCase::SegmentMissing);
}

/// A node may go back to the first release until its cluster's formats are finalized.
#[test]
fn released_segments_are_removed_at_startup_before_a_new_one_is_allocated() {
    let (mut dir, mut shard) = (MemoryLogDir::default(), shard());
    let written = lives(&mut dir, &mut shard, &[25, 25, 25], 2_000);
    let before = epochs(&dir).len();
    let last = shard.last;
    start(&mut dir, last);
    assert_eq!(epochs(&dir).len(), 1, "of {before}");
    // The new header repeats what the records said, although none of them remains.
    let (recovered, found) = dir.recover(true).expect("the log can be trusted");
    assert_eq!(
        (recovered.groups[&SHARD].last_index, recovered.groups[&SHARD].term.0, found.len()),
        (Index(last), 1, 0)
    );
    let next = shard.entry(1, 10);
    let (mut wal, _) = start(&mut dir, last);
    wal.append(next.clone());
    dir.drive(&mut wal, NOW);
    assert_eq!(start(&mut dir, last).1, [next]);
    assert!(written.len() > 70);
}

#[test]
fn large_segments_are_not_copied() {
    let (mut dir, mut shard) = (MemoryLogDir::default(), shard());
    lives(&mut dir, &mut shard, &[12, 12], 2_000);
    dir.recover(true).expect("it removes what was only prepared");
    let before = dir.files.clone();
    start(&mut dir, 0);
    assert!(dir.files == before);
}

#[test]
fn on_a_full_disk_the_log_stays_as_it_is() {
    let (mut dir, mut shard) = (MemoryLogDir::default(), shard());
    let mut written = Vec::new();
    for life in 0..4 {
        let (mut wal, _) = dir.open();
        let records = if life == 0 { vec![shard.hard_state(1), shard.entry(1, 10)] } else { vec![shard.entry(1, 10)] };
        for record in &records {
            wal.append(record.clone());
        }
        dir.drive(&mut wal, NOW);
        written.extend(records);
    }
    dir.full = true;
    let (wal, found) = start(&mut dir, 0);
    assert_eq!((&found, wal.segment_files()), (&written, 4));
    dir.full = false;
    // An unfinished file of an earlier attempt is removed like any other.
    dir.files.insert(unfinished_file_name(SegmentEpoch(5)), vec![1; 10]);
    let (wal, found) = start(&mut dir, 0);
    assert_eq!((&found, wal.segment_files(), dir.files.len()), (&written, 1, 1));
}
