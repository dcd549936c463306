//! Recovery across splits. A child without a usable checkpoint gets its state from its parent, which the log keeps for
//! that.
//!
//! Only [`Record::Split`](dkc_wal::Record::Split) divides a state. Without it, a split entry stays unapplied, and
//! the running store reaches it again. The record also proves that all entries before the split entry are committed,
//! which the commit index on disk may not show yet.

use std::collections::BTreeMap;

use super::{Own, RecoveredShard, Recovering};
use crate::store::machine::{EntryResults, StateMachine};
use dkc_cluster::FoundingMap;
use dkc_mutant::mutant;
use dkc_raft::configuration::Configuration;
use dkc_types::ids::{EntryId, Index, ReplicaId, ShardId};
use dkc_wal::GroupState;

/// The split that has created a replica in this store.
#[derive(Clone, Copy)]
pub(super) struct Origin {
    pub(super) parent: ShardId,
    pub(super) entry: EntryId,
    /// Whether the parent's log and checkpoints still exist.
    pub(super) is_retained: bool,
}

impl Origin {
    /// `None` for a replica that the store was formatted with, or that a leader has added. `replicas` includes the
    /// retained parents, and `end` is the state of the groups at the end of the log.
    pub(super) fn of(
        map: &FoundingMap,
        replicas: &BTreeMap<ShardId, Own>,
        end: &BTreeMap<ShardId, GroupState>,
        shard: ShardId,
    ) -> Option<Origin> {
        let parent = map.parent_of(shard)?;
        let group = end.get(&parent)?;
        let origin = Origin { parent, entry: group.split_entry()?, is_retained: !group.has_ended };
        let replica = replicas.get(&parent).map_or(group.replica, |own| own.replica);
        (replica == replicas.get(&shard)?.replica).then_some(origin)
    }
}

/// Replays the record of a split. Returns how the parent was recovered, if a child needed it.
pub(super) fn replay_split(
    map: &FoundingMap,
    recovering: &mut BTreeMap<ShardId, Recovering>,
    shard: ShardId,
    replica: ReplicaId,
    entry: EntryId,
    children: [ShardId; 2],
) -> Result<Option<RecoveredShard>, String> {
    if map.children_of(shard) != Some(children) {
        return Err(format!("the children of shard {shard} contradict the cluster map"));
    }

    let mut halves = [None, None];
    let mut restored = None;
    if let Some(mut parent) = recovering.remove(&shard) {
        parent.apply_before_split(map.routing_seed, entry)?;
        let configuration = parent.last_configuration();
        let machines = parent.machine.divide(map, shard, entry).ok_or("its shard cannot be split")?;
        halves = machines.map(|machine| Some((machine, configuration.clone())));
        restored = Some(parent.restored);
    }

    for (child, half) in children.into_iter().zip(halves) {
        if let Some(child) = recovering.get_mut(&child).filter(|child| child.own.replica == replica) {
            child.begin_after_split(entry, half)?;
        }
    }
    Ok(restored)
}

impl Recovering {
    /// Applies all entries before the split entry, and drops the others.
    fn apply_before_split(&mut self, routing_seed: u64, split: EntryId) -> Result<(), String> {
        let last = EntryId { index: Index(split.index.0 - 1), term: split.term };
        self.truncate(last)?;
        if !mutant!("split-record-commits-nothing") {
            self.commit = self.commit.max(last.index);
        }
        self.apply_committed(routing_seed, &mut EntryResults::default())?;
        if self.applied != last || !self.machine.is_consistent() {
            return Err(format!("the log lacks the entry before the split at entry {}", split.index));
        }
        Ok(())
    }

    /// The configuration at the end of the log, and the index of its entry.
    fn last_configuration(&self) -> (Index, Configuration) {
        let mut newest_first = self.entries.iter().rev();
        let logged = newest_first.find_map(|entry| Some((entry.index, Configuration::decode(&entry.payload)?.ok()?)));
        logged.unwrap_or_else(|| self.configuration.clone())
    }

    /// A child's log begins. It takes its `half` of the parent, unless it has a checkpoint of its own.
    fn begin_after_split(
        &mut self,
        split: EntryId,
        half: Option<(StateMachine, (Index, Configuration))>,
    ) -> Result<(), String> {
        self.awaits_begin = false;
        if self.restored.checkpoint.is_some() {
            self.term_at_from = (self.from.index == split.index).then_some(split.term);
            return Ok(());
        }

        (self.machine, self.configuration) = half.ok_or("a child has neither a checkpoint nor a parent")?;
        self.has_peers = self.configuration.1.members().len() != 1;
        self.before = split;
        self.from = split;
        self.to = split;
        self.applied = split;
        self.commit = split.index;
        Ok(())
    }
}
