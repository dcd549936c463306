//! Checks the checkpoints that a log refers to. Recovery loads checkpoints through `load_reached`, and the offline
//! checks, `dkc-server --verify` and `dkc inspect checkpoint --verify`, through [`CheckpointChecker`]. So all of them
//! accept and reject the same files.

use std::collections::BTreeMap;

use super::envelope::Preamble;
use super::files::{CheckpointDir, OpenProgress};
use super::loader::{LoadError, LoadOptions, LoadedCheckpoint, load};
use crate::store::machine::StateMachine;
use dkc_cluster::FoundingMap;
use dkc_counters::{HashSecret, Pool};
use dkc_types::ids::{Index, ShardId};
use dkc_types::limits::PAGE_KEYS_MAX;
use dkc_wal::{CheckpointFile, CheckpointRef, GroupState, WalIdentity};

/// A checkpoint that a log refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReferencedCheckpoint {
    /// Its file.
    pub file: CheckpointFile,
    /// The log's reference to it.
    pub reference: CheckpointRef,
    /// Whether it is the newest of its shard. Recovery uses the older one only if it cannot use the newest.
    pub is_newest: bool,
    /// The last entry of the shard that is not in the log any more. Replay cannot start before it.
    pub log_begins_after: Index,
}

/// All checkpoints that a log refers to. `base` is the state of every group before the oldest record of the log, `end`
/// the state at its end.
#[must_use]
pub fn referenced_checkpoints(
    base: &BTreeMap<ShardId, GroupState>,
    end: &BTreeMap<ShardId, GroupState>,
) -> Vec<ReferencedCheckpoint> {
    let of_group = |(&shard, group): (&ShardId, &GroupState)| {
        let log_begins_after = base.get(&shard).copied().unwrap_or_default().of(group.replica).last_index;
        let newest = group.kept.newest;
        let checkpoint = move |reference: CheckpointRef| ReferencedCheckpoint {
            file: CheckpointFile { shard, number: reference.number },
            reference,
            is_newest: newest == Some(reference),
            log_begins_after,
        };
        group.kept.iter().map(checkpoint).collect::<Vec<_>>()
    };
    end.iter().flat_map(of_group).collect()
}

/// Loads a checkpoint if the log goes on where it begins.
///
/// # Errors
/// As [`load`]; also if the log begins later.
pub(in crate::store) fn load_reached(
    dir: &mut dyn CheckpointDir,
    preamble: &Preamble,
    reference: &CheckpointRef,
    log_begins_after: Index,
    wanted: &LoadOptions,
    progress: &mut dyn FnMut(OpenProgress),
) -> Result<LoadedCheckpoint, LoadError> {
    if log_begins_after > reference.from.index {
        let what =
            format!("the log begins after entry {log_begins_after}, which is past the beginning of the checkpoint");
        return Err(LoadError { file: preamble.file.name(), offset: 0, what, is_damage: false });
    }
    load(dir, preamble, reference, wanted, progress)
}

/// Checks checkpoints without opening their store.
#[derive(Clone, Copy)]
pub struct CheckpointChecker<'a> {
    /// The store that the checkpoints belong to.
    pub store: WalIdentity,
    /// The cluster map, which has the range of each shard.
    pub map: &'a FoundingMap,
    /// Supplies the memory for all counters of one checkpoint at a time.
    pub pool: &'a Pool,
}

impl CheckpointChecker<'_> {
    /// Restores the state from a checkpoint, as recovery does.
    ///
    /// # Errors
    /// Why recovery would reject the checkpoint.
    pub fn check(
        &self,
        dir: &mut dyn CheckpointDir,
        checkpoint: &ReferencedCheckpoint,
    ) -> Result<LoadedCheckpoint, LoadError> {
        let ReferencedCheckpoint { file, reference, log_begins_after, .. } = checkpoint;
        let Some(range) = self.map.range_of(file.shard) else {
            let what = "its shard is not in the cluster map".to_string();
            return Err(LoadError { file: file.name(), offset: 0, what, is_damage: false });
        };
        // The checkpoint has its own secret, which replaces this one.
        let setup = || StateMachine::setup(range, self.map, HashSecret::default(), PAGE_KEYS_MAX, self.pool);
        let wanted = LoadOptions { range, setup: (file.shard != ShardId::META).then(setup) };
        let preamble = Preamble { store: self.store, file: *file };
        load_reached(dir, &preamble, reference, *log_begins_after, &wanted, &mut |_| {})
    }
}
