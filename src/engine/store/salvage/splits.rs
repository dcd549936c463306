//! Salvage across splits. A child without a usable checkpoint begins with its half of the parent, and has lost whatever
//! the parent has lost. The parent itself is not written.
//!
//! The record of the split may be lost. Then any record or checkpoint of a child shows that the parent was split.

use std::collections::BTreeMap;

use super::FoundReplica;
use super::replay::Replay;
use dkc_cluster::FoundingMap;
use dkc_types::ids::{EntryId, Lsn, ReplicaId, ShardId};
use dkc_wal::tolerant::Found;

/// Marks the parents of the children that were not added by a leader, and adds their other children.
pub(super) fn link_children(map: &FoundingMap, replicas: &mut BTreeMap<ShardId, FoundReplica>) {
    let children: Vec<_> = replicas.iter().filter(|(_, one)| !one.was_added).map(|(shard, _)| *shard).collect();
    for (child, parent) in children.into_iter().filter_map(|child| Some((child, map.parent_of(child)?))) {
        let child_id = replicas[&child].logged_id;
        let Some(found) = replicas.get_mut(&parent).filter(|found| !found.has_ended) else { continue };
        // A split passes the id on. So the record that has added this child is no longer in the log.
        if found.logged_id != child_id && ![found.logged_id, child_id].contains(&ReplicaId::NONE) {
            replicas.entry(child).or_default().was_added = true;
            continue;
        }
        found.is_split = true;
        map.children_of(parent).into_iter().flatten().for_each(|child| _ = replicas.entry(child).or_default());
    }
}

/// The replays of a store's replicas.
pub(super) struct Replays<'a> {
    map: &'a FoundingMap,
    replicas: &'a BTreeMap<ShardId, FoundReplica>,
    running: BTreeMap<ShardId, Replay>,
    /// Children that wait for their half, each with its parent and the parent's split entry, if that is known.
    waiting: BTreeMap<ShardId, (ShardId, Option<EntryId>)>,
}

impl<'a> Replays<'a> {
    /// Begins the replays of all replicas, and of the parents that they need.
    pub(super) fn begin(
        map: &'a FoundingMap,
        replicas: &'a BTreeMap<ShardId, FoundReplica>,
        mut begin: impl FnMut(ShardId, &FoundReplica) -> Option<Replay>,
    ) -> Replays<'a> {
        let mut replays = Replays { map, replicas, running: BTreeMap::new(), waiting: BTreeMap::new() };
        // A parent is needed only if a child waits for it, so children come first. They have higher numbers than their
        // parents.
        let parents = replicas.iter().rev().filter(|(_, replica)| replica.is_split);
        for (&shard, replica) in replicas.iter().filter(|(_, replica)| !replica.is_split).chain(parents) {
            let is_needed = !replica.is_split || replays.waiting.values().any(|(parent, _)| *parent == shard);
            let Some(replay) = is_needed.then(|| begin(shard, replica)).flatten() else { continue };
            let parent = map.parent_of(shard).and_then(|parent| replicas.get_key_value(&parent));
            match parent.filter(|(_, parent)| parent.is_split && !replica.was_added && !replay.has_checkpoint()) {
                Some((parent, found)) => _ = replays.waiting.insert(shard, (*parent, found.split_entry)),
                None => replays.run(shard, replay),
            }
        }
        replays
    }

    /// Replays what was found at a position of the log.
    pub(super) fn take(&mut self, lsn: Lsn, found: Found) {
        match found {
            Found::Record(record) => _ = self.replay_of(record.shard()).map(|replay| replay.record(lsn, record)),
            Found::Groups(groups) => {
                groups.iter().for_each(|(shard, group)| _ = self.replay_of(*shard).map(|one| one.header(lsn, group)));
            }
            Found::Gap => self.running.values_mut().for_each(|replay| replay.gap(lsn)),
            Found::LostHeader => self.running.values_mut().for_each(|replay| replay.lost_header(lsn)),
        }
    }

    /// The replays of all replicas that were not split.
    pub(super) fn finish(mut self) -> BTreeMap<ShardId, Replay> {
        while let Some((&child, _)) = self.waiting.first_key_value() {
            self.divide_parent_of(child);
        }
        self.running
    }

    fn run(&mut self, shard: ShardId, replay: Replay) {
        let rewinds = self.replicas.get(&shard).map(|replica| replica.rewinds.clone());
        self.running.insert(shard, replay.with_rewinds(rewinds.unwrap_or_default()));
    }

    fn replay_of(&mut self, shard: ShardId) -> Option<&mut Replay> {
        self.divide_parent_of(shard);
        self.running.get_mut(&shard)
    }

    /// If a child waits, divides its parent. The parent has no records after the first one of a child.
    fn divide_parent_of(&mut self, child: ShardId) {
        let Some((parent, entry)) = self.waiting.remove(&child) else { return };
        self.divide_parent_of(parent);
        let halves = self.running.remove(&parent).and_then(|replay| replay.divide(self.map, parent, entry));
        for (shard, half) in halves.into_iter().flatten() {
            if shard == child || self.waiting.remove(&shard).is_some() {
                self.run(shard, half);
            }
        }
    }
}
