//! Decides which shards split.
//!
//! Hashing makes the bytes and the load of a shard follow the width of its range. So all shards should be equally wide:
//! the planner chooses one depth for all, and splits each shard until it is there. Every shard adds to the cost of
//! batches and of TopK, so it chooses the lowest depth that gives enough of them.

use super::Observed;
use super::layout::{Health, Layout, ReplicaEntry};
use super::problems::Problem;
use crate::FoundingMap;
use crate::state::{ClusterCommand, ClusterState, NodeRecord};
use dkc_mutant::mutant;
use dkc_types::cluster::{NodeState, ShardLoad};
use dkc_types::ids::{EntryId, FormatLevel, ShardId};
use dkc_types::limits::SHARDS_MAX;

/// Lowest number of shards for two stores. Doubling leaves 1.5 to 3 shards a store, which is enough to balance them.
const SHARDS_PER_TWO_STORES_MIN: usize = 3;
/// A split that takes longer is reported, and holds up neither other splits nor balancing.
pub(super) const SLOW_SPLIT_MICROS: u64 = 30_000_000;

/// The highest number of shards that splits can give a cluster.
#[must_use]
pub fn shards_max(map: &FoundingMap) -> usize {
    map.shards.len() << (SHARDS_MAX / map.shards.len()).ilog2()
}

/// The number of splits that are still wanted.
#[must_use]
pub fn splits_pending(state: &ClusterState, map: &FoundingMap) -> u32 {
    let wanted = map.shards.len() << target_depth(state, map);
    wanted.saturating_sub(map.shards.len() + state.splits().len()) as u32
}

/// How often each founding shard should be halved.
fn target_depth(state: &ClusterState, map: &FoundingMap) -> u32 {
    if state.level() < FormatLevel::SPLITS {
        return 0;
    }
    let stores_of = |counts: fn(&NodeRecord) -> bool| -> usize {
        state.nodes().filter(|(_, node)| counts(node)).map(|(_, node)| usize::from(node.description.stores)).sum()
    };
    let founding = stores_of(|node| node.invitation == 0);
    let active = stores_of(|node| node.state == NodeState::Active);

    // Until it grows, the cluster keeps the number of shards that it was created with. A node that replaces another one
    // is no growth.
    let stores = if active > founding { active } else { 0 };
    let wanted = (stores * SHARDS_PER_TWO_STORES_MIN).div_ceil(2).max(state.min_shards() as usize);
    let needed = wanted.min(shards_max(map)).div_ceil(map.shards.len()).next_power_of_two().ilog2();

    // A round of splits is finished even if its reason is gone. Deeper shards have higher numbers.
    let begun = state.splits().keys().next_back().map_or(0, |deepest| map.depth_of(*deepest) + 1);
    if mutant!("split-rounds-left-unfinished") { needed } else { needed.max(begun) }
}

impl Layout {
    /// Chooses the shards to split now: the widest first, and one at a time in each store. Returns whether balancing
    /// has to wait for them.
    pub(super) fn split_shards(&mut self, state: &ClusterState, map: &FoundingMap, observed: &Observed) -> bool {
        let depth = target_depth(state, map);
        let is_due = |shard: &usize| map.depth_of(self.shards[*shard].id) < depth && self.may_split(*shard);
        let mut due: Vec<usize> = (1..self.shards.len()).filter(is_due).collect();
        // A split that was ordered keeps its stores.
        due.sort_by_key(|shard| !observed.splitting_micros.contains_key(&self.shards[*shard].id));

        let mut is_busy = vec![false; self.stores.len()];
        for shard in due {
            let id = self.shards[shard].id;
            let replicas = &self.shards[shard].replicas;
            let is_slow = observed.splitting_micros.get(&id).is_some_and(|micros| *micros > SLOW_SPLIT_MICROS);
            if is_slow && !mutant!("refused-splits-block-balancing") {
                self.problems.add(Problem::SlowSplit, id);
            } else if replicas.iter().any(|replica| is_busy[replica.store]) && !mutant!("stores-split-all-at-once") {
                continue;
            } else {
                replicas.iter().for_each(|replica| is_busy[replica.store] = true);
            }
            self.splits.push(id);
        }
        is_busy.contains(&true)
    }

    /// Whether a shard's leader can be expected to carry out a split. It needs every replica, and disk space for the
    /// checkpoints of the children.
    fn may_split(&self, shard: usize) -> bool {
        let is_ready = |replica: &ReplicaEntry| {
            let node = self.node_of(replica.store);
            replica.health == Health::Ready && !node.is_drained && !node.is_disk_full
        };
        self.is_open(shard) && self.shards[shard].replicas.iter().all(is_ready)
    }
}

/// For a forecast: carries out all pending splits. Each child gets half of the bytes.
pub(super) fn finish_splits(state: &mut ClusterState, map: &FoundingMap, observed: &mut Observed) {
    let depth = target_depth(state, map);
    // Parents have lower numbers than their children.
    for parent in (1..).map(ShardId).take_while(|shard| map.depth_of(*shard) < depth) {
        let Some(children) = map.children_of(parent) else { continue };
        if state.splits().contains_key(&parent) {
            continue;
        }
        if state.apply(&ClusterCommand::Split { parent, entry: EntryId::default(), children }).is_ok()
            && let Some((leader, load)) = observed.shards.remove(&parent)
        {
            let half = |shard| (shard, (leader, ShardLoad { shard, bytes: load.bytes / 2, ..load.clone() }));
            observed.shards.extend(children.map(half));
        }
    }
}
