//! Tests of which shard gets the next checkpoint.

use crate::store::checkpoint::files::{FileAction, FileDone, FileOp};
use crate::store::checkpoint::scheduler::due::CHECKPOINT_SINGLE_DIVISOR;
use crate::store::checkpoint::scheduler::file_ops::REMOVAL_RETRY_MICROS;
use crate::store::checkpoint::scheduler::*;
use dkc_types::ids::{ClusterId, EntryId, NodeId, StoreId, Term};
use dkc_wal::DiskError;

const LOG_BYTES: u64 = 1 << 20;
const SHARD: ShardId = ShardId(1);

fn scheduler() -> CheckpointScheduler {
    let store = WalIdentity { cluster: ClusterId(1), node: NodeId(1), store: StoreId(0) };
    let config = CheckpointConfig::new(LOG_BYTES, u64::MAX);
    CheckpointScheduler::new(store, config, CheckpointNumber(9), Vec::new(), Micros(0))
}

fn reference(number: u64, at: u64) -> CheckpointRef {
    let at = EntryId { index: Index(at), term: Term(1) };
    CheckpointRef { number: CheckpointNumber(number), from: at, to: at, bytes: 1, digest: 0 }
}

/// The next shard of these, all with new entries.
fn next(scheduler: &CheckpointScheduler, now: Micros, log: u64, shards: &[ShardId]) -> Option<ShardId> {
    let candidates = shards.iter().map(|&shard| CheckpointCandidate { shard, applied: Index(1_000) });
    scheduler.due(now, log, false, candidates).shard
}

/// A restart could not do without the only checkpoint, as long as the log does not reach back to the first entry.
#[test]
fn a_shard_that_has_a_single_checkpoint_and_no_whole_log_gets_the_next_one_early() {
    let single = CheckpointPair { newest: Some(reference(2, 50)), older: None };
    let two = CheckpointPair { older: Some(reference(1, 40)), ..single };
    let early = LOG_BYTES / CHECKPOINT_SINGLE_DIVISOR;
    for (kept, first_index, due_at) in [(single, 51, early), (single, 1, LOG_BYTES), (two, 41, LOG_BYTES)] {
        let mut scheduler = scheduler();
        scheduler.adopt(SHARD, kept, 0, Vec::new(), Index(first_index));
        assert_eq!(next(&scheduler, Micros(0), due_at - 1, &[SHARD]), None);
        assert_eq!(next(&scheduler, Micros(0), due_at, &[SHARD]), Some(SHARD));
    }
    let mut scheduler = scheduler();
    scheduler.install(SHARD, reference(2, 50), Lsn(0), LOG_BYTES);
    assert_eq!(next(&scheduler, Micros(0), LOG_BYTES + early, &[SHARD]), Some(SHARD));
}

#[test]
fn checkpoints_write_at_most_two_bytes_for_a_byte_of_log() {
    let (mut scheduler, shards) = (scheduler(), [1, 2, 3, 4].map(ShardId));
    let newest = Some(CheckpointRef { bytes: 4 * LOG_BYTES, ..reference(2, 50) });
    for shard in shards {
        scheduler.adopt(shard, CheckpointPair { newest, older: None }, 0, Vec::new(), Index(1));
    }
    assert_eq!(next(&scheduler, Micros(0), 8 * LOG_BYTES - 1, &shards), None);
    assert_eq!(next(&scheduler, Micros(0), 8 * LOG_BYTES, &shards), Some(SHARD));
}

#[test]
fn a_shard_whose_checkpoint_failed_waits_and_then_comes_after_the_others() {
    let mut scheduler = scheduler();
    let shards = [SHARD, ShardId(2)];
    assert_eq!(next(&scheduler, Micros(0), LOG_BYTES, &shards), Some(SHARD));
    scheduler.failing.insert(SHARD, Failures { count: 1, begun_at: LOG_BYTES, retry_at: Micros(5) });
    for at in [0, 5] {
        assert_eq!(next(&scheduler, Micros(at), LOG_BYTES, &shards), Some(ShardId(2)));
    }
    assert_eq!(next(&scheduler, Micros(4), LOG_BYTES, &[SHARD]), None);
    assert_eq!(scheduler.deadline(Micros(4)), Some(Micros(5)));
    assert_eq!(next(&scheduler, Micros(5), LOG_BYTES, &[SHARD]), Some(SHARD));
}

#[test]
fn a_failed_removal_is_retried_and_delays_no_checkpoint() {
    let (mut scheduler, mut ops) = (scheduler(), Vec::new());
    let file = CheckpointFile { shard: SHARD, number: CheckpointNumber(2) };
    scheduler.adopt(SHARD, CheckpointPair { newest: Some(reference(2, 50)), older: None }, 0, Vec::new(), Index(1));
    scheduler.forget(SHARD, Lsn(0));
    assert_eq!(scheduler.next_released(Lsn(0)), None);
    let mut now = Micros(0);
    for result in [Err(DiskError::Failed("rename".into())), Err(DiskError::Failed("unlink".into())), Ok(())] {
        scheduler.take_ops(now, &mut ops);
        let FileOp { id, action } = ops.pop().expect("an attempt");
        assert!(matches!(action, FileAction::Retire { file: one } | FileAction::Remove { file: one } if one == file));
        let retry_at = result.is_err().then_some(now.plus(REMOVAL_RETRY_MICROS));
        scheduler.done(now, FileDone { id, result, buffer: None });
        scheduler.take_ops(now, &mut ops);
        assert!(ops.is_empty() && scheduler.can_begin());
        assert_eq!(scheduler.deadline(now), retry_at);
        now = now.plus(REMOVAL_RETRY_MICROS);
    }
}
