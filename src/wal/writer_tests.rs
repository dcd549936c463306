//! Tests of the writer: what is durable when, rotation, recycling, and a disk that is full or fails.

use super::fixtures::{CONFIG, IDENTITY, MemoryLogDir, Shard};
use super::{DiskAction, DiskOp, Record, Wal, segment_file_name};
use crate::{CheckpointPair, CheckpointRef, DiskDone, DiskError, WalConfig};
use dkc_types::ids::{CheckpointNumber, EntryId, Index, Lsn, Micros, SegmentEpoch, ShardId, Term};
use dkc_types::limits::{WAL_PREPARE_RETRY_MICROS, WAL_SEGMENTS_AHEAD};

const NOW: Micros = Micros(0);

fn shard(number: u32) -> Shard {
    Shard { shard: ShardId(number), last: 0 }
}

/// A log with its first segment open and the next ones prepared.
fn fresh() -> (MemoryLogDir, Wal) {
    let mut dir = MemoryLogDir::default();
    let (mut wal, _) = dir.open();
    dir.drive(&mut wal, NOW);
    (dir, wal)
}

fn take(wal: &mut Wal) -> Vec<DiskOp> {
    let mut ops = Vec::new();
    wal.take_ops(NOW, &mut ops);
    ops
}

#[test]
fn a_segment_is_zero_filled_synced_and_durably_renamed_before_use() {
    let (mut wal, _) = MemoryLogDir::default().open();
    let mut dir = MemoryLogDir::default();
    let mut seen = Vec::new();
    for _ in 0..5 {
        for op in take(&mut wal) {
            seen.push(std::mem::discriminant(&op.action));
            let (result, buffer) = dir.perform(op.action);
            wal.done(NOW, DiskDone { id: op.id, result, buffer });
        }
    }
    let epoch = SegmentEpoch(1);
    let expected = [
        DiskAction::Zero { epoch, recycle: None, bytes: 0 },
        DiskAction::SyncFile { epoch },
        DiskAction::Publish { epoch },
        DiskAction::SyncDir,
    ];
    assert_eq!(seen[..4], expected.map(|action| std::mem::discriminant(&action)));
}

#[test]
fn records_are_batched_while_a_write_is_in_flight() {
    let (mut dir, mut wal) = fresh();
    let (mut a, mut b) = (shard(1), shard(2));
    wal.append(a.hard_state(1));
    wal.append(b.hard_state(1));
    let first = take(&mut wal);
    assert_eq!(first.len(), 1);
    let gathered = [a.entry(1, 10), b.entry(1, 10), a.entry(1, 10)].map(|record| wal.append(record));
    assert!(take(&mut wal).is_empty(), "a write is under way");
    assert_eq!(wal.durable(), Lsn(0));
    for op in first {
        let (result, buffer) = dir.perform(op.action);
        wal.done(NOW, DiskDone { id: op.id, result, buffer });
    }
    assert!(wal.durable() > Lsn(0) && wal.durable() < gathered[0]);
    assert_eq!(take(&mut wal).len(), 1, "everything that gathered, over both shards, leaves as one write");
}

#[test]
fn rotation_keeps_every_record_and_every_size_fits() {
    let (mut dir, mut wal) = fresh();
    let mut shard = shard(1);
    let mut records = vec![shard.hard_state(1)];
    wal.append(records[0].clone());
    let largest = wal.record_bytes_max() - super::record::RECORD_HEADER_BYTES;
    for step in 0..200 {
        let record = shard.entry(1, [1, 450, 3_000, largest][step % 4]);
        records.push(record.clone());
        wal.append(record);
        if step % 3 == 0 {
            dir.drive(&mut wal, NOW);
        }
    }
    dir.drive(&mut wal, NOW);
    assert!(wal.is_all_durable() && wal.segment() > SegmentEpoch(8));
    assert_eq!(dir.open().1, records);
}

#[test]
fn each_start_opens_a_segment_of_its_own() {
    let (mut dir, wal) = fresh();
    let first = wal.segment();
    let (mut wal, _) = dir.open();
    dir.drive(&mut wal, NOW);
    assert_eq!(wal.segment(), first.next());
}

#[test]
fn released_segments_are_recycled_and_votes_survive_them() {
    let (mut dir, mut wal) = fresh();
    let (mut busy, idle) = (shard(1), shard(2));
    wal.append(busy.hard_state(1));
    wal.append(Record::HardState {
        shard: idle.shard,
        term: dkc_types::ids::Term(9),
        vote: dkc_types::ids::ReplicaId(4),
        commit: Index(0),
    });
    let mut files = 0;
    for _ in 0..400 {
        let lsn = wal.append(busy.entry(1, 3_000));
        dir.drive(&mut wal, NOW);
        assert!(wal.durable() >= lsn);
        wal.release(busy.shard, Index(busy.last));
        files = files.max(dir.files.len());
    }
    assert!(wal.segment() > SegmentEpoch(20));
    assert!(files <= 2 * WAL_SEGMENTS_AHEAD + 3, "{files} files");
    let (recovered, records) = dir.recover(true).unwrap();
    let kept = recovered.groups[&idle.shard];
    assert_eq!((kept.term.0, kept.vote.0), (9, 4), "an idle group's vote outlives its segment");
    let base = recovered.base[&busy.shard].last_index;
    assert_eq!(records.len() as u64, busy.last - base.0, "the log goes on exactly where its header says");
}

#[test]
fn a_recycled_file_of_a_dead_process_is_noticed() {
    dkc_testkit::mutant::assert_caught("dead-files-recycled", files_of_a_dead_process_are_removed_and_never_used_again);
}

/// A segment that was empty when its process died must not be recycled by the next process: a write that was in flight
/// could still reach it.
#[test]
fn files_of_a_dead_process_are_removed_and_never_used_again() {
    let (mut dir, mut wal) = fresh();
    let mut shard = shard(1);
    wal.append(shard.hard_state(1));
    dir.drive(&mut wal, NOW);
    let (mut wal, _) = dir.open();
    let mut ops = Vec::new();
    let mut removed = Vec::new();
    for _ in 0..200 {
        let lsn = wal.append(shard.entry(1, 3_000));
        for _ in 0..8 {
            wal.take_ops(NOW, &mut ops);
            for op in ops.drain(..) {
                match op.action {
                    DiskAction::Zero { recycle: Some(ref old), .. } => assert!(old.epoch > SegmentEpoch(1)),
                    DiskAction::Remove { epoch } => removed.push(epoch),
                    _ => {}
                }
                let (result, buffer) = dir.perform(op.action);
                wal.done(NOW, DiskDone { id: op.id, result, buffer });
            }
        }
        assert!(wal.durable() >= lsn);
        wal.release(shard.shard, Index(shard.last));
    }
    assert_eq!(removed, [SegmentEpoch(1)]);
}

#[test]
fn keep_log_retains_every_entry_across_restarts() {
    let (mut dir, _) = fresh();
    let config = WalConfig { keeps_all: true, ..CONFIG };
    let mut shard = shard(1);
    for _ in 0..3 {
        let (recovered, _) = dir.recover(true).unwrap();
        let mut wal = Wal::new(IDENTITY, config, &recovered);
        wal.release(shard.shard, Index(shard.last));
        wal.merge_segments(&mut dir).unwrap();
        wal.append(shard.hard_state(1));
        for _ in 0..100 {
            wal.append(shard.entry(1, 3_000));
            dir.drive(&mut wal, NOW);
            wal.release(shard.shard, Index(shard.last));
        }
    }
    let (_, records) = dir.recover(true).unwrap();
    assert_eq!(records.iter().filter(|record| matches!(record, Record::Entry { .. })).count(), 300);
}

#[test]
fn unreleased_segments_are_kept() {
    let (mut dir, mut wal) = fresh();
    let mut shard = shard(1);
    wal.append(shard.hard_state(1));
    for _ in 0..60 {
        wal.append(shard.entry(1, 3_000));
        dir.drive(&mut wal, NOW);
    }
    assert!(dir.files.contains_key(&segment_file_name(SegmentEpoch(1))));
}

/// A restart must not wait for two more checkpoints before it frees what a snapshot transfer has replaced.
#[test]
fn a_restart_still_frees_the_log_before_a_received_checkpoint() {
    let (mut dir, mut wal) = fresh();
    let mut shard = shard(1);
    wal.append(shard.hard_state(1));
    for _ in 0..60 {
        wal.append(shard.entry(1, 3_000));
        dir.drive(&mut wal, NOW);
    }
    let at = EntryId { index: Index(1_000), term: Term(1) };
    let newest = Some(CheckpointRef { number: CheckpointNumber(1), from: at, to: at, bytes: 1, digest: 0 });
    let kept = CheckpointPair { newest, older: None };
    wal.append(Record::ReceivedCheckpoint { shard: shard.shard, kept });
    dir.drive(&mut wal, NOW);
    let before = wal.segment();
    let (mut wal, _) = dir.open();
    dir.drive(&mut wal, NOW);
    assert!((1..=before.0).all(|epoch| !dir.files.contains_key(&segment_file_name(SegmentEpoch(epoch)))));
}

#[test]
fn the_bytes_before_an_entry_include_the_log_from_before_its_shard_was_added() {
    let (mut dir, mut wal) = fresh();
    let (mut old, mut new) = (shard(1), shard(2));
    for shard in [&mut old, &mut new] {
        wal.append(shard.hard_state(1));
        for _ in 0..60 {
            wal.append(shard.entry(1, 3_000));
            dir.drive(&mut wal, NOW);
        }
    }
    let before = |index: u64| wal.total_disk_bytes_before(ShardId(2), Index(index));
    let full = wal.total_disk_bytes() - before(new.last);
    assert!(full <= wal.segment_bytes(), "all but the current segment");
    assert!(before(0) > wal.segment_bytes() && before(0) < before(new.last));
}

#[test]
fn a_full_disk_leaves_a_reserve_and_recovers() {
    let (mut dir, mut wal) = fresh();
    let mut shard = shard(1);
    wal.append(shard.hard_state(1));
    dir.full = true;
    let mut accepted = 0;
    while wal.accepts(1_000) {
        wal.append(shard.entry(1, 900));
        dir.drive(&mut wal, NOW);
        accepted += 1;
        assert!(accepted < 1_000, "the log must stop accepting");
    }
    assert!(wal.is_disk_full() && wal.is_all_durable() && wal.poisoned().is_none());
    // The reserve still has room for records that must be logged in any case.
    for term in 2..14 {
        wal.append(shard.hard_state(term));
        dir.drive(&mut wal, NOW);
    }
    assert!(wal.is_all_durable());
    dir.full = false;
    let retry = wal.deadline().expect("a retry is planned");
    assert!(retry <= NOW.plus(WAL_PREPARE_RETRY_MICROS));
    dir.drive(&mut wal, retry);
    assert!(wal.accepts(1_000) && !wal.is_disk_full());
    assert_eq!(dir.open().1.len(), 1 + accepted + 12);
}

/// With a single segment, no older file triggers the rotation that frees it.
#[test]
fn a_log_of_one_file_and_its_reserve_frees_itself_on_a_full_disk() {
    let mut dir = MemoryLogDir::default();
    let (mut wal, _) = dir.open();
    while wal.segment_files() < 2 {
        for op in take(&mut wal) {
            let (result, buffer) = dir.perform(op.action);
            wal.done(NOW, DiskDone { id: op.id, result, buffer });
        }
    }
    dir.full = true;
    let mut shard = shard(1);
    for _ in 0..10 {
        let before = shard.last;
        while wal.accepts(1_000) {
            wal.append(shard.entry(1, 900));
            dir.drive(&mut wal, NOW);
        }
        assert!(shard.last > before, "room was made");
        wal.release(shard.shard, Index(shard.last));
        dir.drive(&mut wal, NOW);
        let retry = wal.deadline().unwrap_or(NOW);
        dir.drive(&mut wal, retry);
    }
}

/// W6: without the reserve, a full disk stops the log.
#[test]
fn giving_away_the_reserve_of_a_full_disk_is_caught() {
    dkc_testkit::mutant::assert_caught("reserve-given-away", a_full_disk_leaves_a_reserve_and_recovers);
}

#[test]
fn accepting_never_leads_to_a_stall_on_a_full_disk() {
    for bytes in [1, 200, 451, 452, 2_000, 3_500] {
        let (mut dir, mut wal) = fresh();
        let mut shard = shard(1);
        wal.append(shard.hard_state(1));
        dir.full = true;
        // The worst case: everything that the log accepts is appended before anything is written.
        while wal.accepts(bytes + 48) {
            wal.append(shard.entry(1, bytes));
        }
        dir.drive(&mut wal, NOW);
        assert!(wal.is_all_durable(), "{bytes}-byte entries were accepted without room");
    }
}

#[test]
fn a_failed_write_poisons_the_log_permanently() {
    let (mut dir, mut wal) = fresh();
    let mut shard = shard(1);
    wal.append(shard.hard_state(1));
    let ops = take(&mut wal);
    for op in ops {
        wal.done(NOW, DiskDone { id: op.id, result: Err(DiskError::Failed("EIO".into())), buffer: None });
    }
    assert!(wal.poisoned().is_some_and(|why| why.contains("EIO")));
    assert!(!wal.accepts(1));
    wal.append(shard.entry(1, 10));
    dir.drive(&mut wal, NOW);
    assert_eq!(wal.durable(), Lsn(0), "nothing is retried and nothing becomes durable");
}

#[test]
fn a_failure_to_prepare_the_first_segment_poisons_the_log_unless_it_is_transient() {
    for step in 0..4 {
        for error in [DiskError::Full, DiskError::TooManyFiles, DiskError::Failed("EIO".into())] {
            let (mut wal, _) = MemoryLogDir::default().open();
            let mut dir = MemoryLogDir::default();
            let mut failed = false;
            for turn in 0..6 {
                for op in take(&mut wal) {
                    let (result, buffer) = if turn == step && !failed {
                        failed = true;
                        (Err(error.clone()), None)
                    } else {
                        dir.perform(op.action)
                    };
                    wal.done(NOW, DiskDone { id: op.id, result, buffer });
                }
            }
            let survives = !matches!(error, DiskError::Failed(_)) && step < 3;
            assert_eq!(wal.poisoned().is_none(), survives, "step {step}, {error}");
        }
    }
}

/// The directory fails while the log needs a new segment, or while it has one to remove.
fn the_directory_fails_for_a_while(removes: bool) {
    let (mut dir, mut wal) = fresh();
    let shard = shard(1);
    wal.append(shard.hard_state(1));
    dir.drive(&mut wal, NOW);
    wal.abandon(wal.segment());
    for _ in 0..20 {
        for op in take(&mut wal) {
            dir.log_directory_fails |= !removes || matches!(op.action, crate::DiskAction::Remove { .. });
            let (result, buffer) = dir.perform(op.action);
            wal.done(NOW, DiskDone { id: op.id, result, buffer });
        }
    }
    let vote = wal.append(shard.hard_state(2));
    for fails in [true, true, false] {
        assert!(wal.read_only().is_some_and(|why| why.starts_with(if removes { "removing" } else { "preparing" })));
        assert!(wal.durable() < vote && !wal.accepts(1) && wal.poisoned().is_none());
        dir.log_directory_fails = fails;
        let retry = wal.deadline().expect("a retry is planned");
        dir.drive(&mut wal, retry);
    }
    assert_eq!((wal.read_only(), wal.durable(), dir.files.len()), (None, vote, wal.segment_files()));
    dir.recover(true).expect("the files are a log");
}

#[test]
fn nothing_becomes_durable_while_the_directory_fails() {
    [false, true].into_iter().for_each(the_directory_fails_for_a_while);
    dkc_testkit::mutant::assert_caught("read-only-logs-write", || the_directory_fails_for_a_while(false));
}
