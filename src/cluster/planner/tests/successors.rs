//! Tests of a node that is replaced at its own address, by a successor with another number of stores.

use super::*;
use crate::types::ids::StoreId;

/// The memory of each node, which its stores share.
const MEMORY_BYTES: u64 = 64 << 30;
/// A store receives one shard of this size at a time.
const SHARD_BYTES: u64 = 100 << 20;

fn shape(stores: u16) -> Shape {
    Shape { stores, memory_bytes_max: MEMORY_BYTES / u64::from(stores), zones: 0 }
}

impl World {
    /// Stops a node, and admits its successor.
    fn rebuild(&mut self, old: u64, stores: u16) -> NodeId {
        let number = self.state.nodes().count() as u64 + 1;
        let description = NodeDescription { node: NodeId(number), ..description(old, shape(stores)) };
        let replaces = Some(NodeNumber(old as u32));
        assert!(self.change(ClusterChange::Join { invitation: number, replaces, description }));
        self.silent_micros.extend([(NodeId(old), STEP_MICROS), (NodeId(number), 0)]);
        self.copied.clear();
        NodeId(number)
    }

    fn replicas_of(&self, node: NodeId) -> BTreeMap<StoreLocation, usize> {
        self.replicas().into_iter().filter(|(at, _)| at.node == node).collect()
    }

    fn is_removed(&self, node: u64) -> bool {
        self.state.node(NodeNumber(node as u32)).expect("known").state == NodeState::Removed
    }
}

/// Some transfers take much longer than others, and balancing is off: it would hide an uneven start.
#[test]
fn re_replication_fills_the_stores_of_a_successor_evenly() {
    for (before, after, shards) in [(1, 4, 12), (1, 4, 6), (4, 2, 24), (1, 32, 48), (1, 32, 96)] {
        for seed in 0..5 {
            let mut world = World::new(seed, 3, shape(before), shards, 3, SHARD_BYTES);
            world.change(ClusterChange::Configure(ClusterSettings { balance: false, ..*world.state.settings() }));
            for old in 1..=3 {
                let successor = world.rebuild(old, after);
                world.settle(true);
                let replicas = world.replicas_of(successor);
                assert!(spread(&replicas) <= 1, "{before} to {after} stores, seed {seed}: {replicas:?}");
                assert_eq!(world.copied.len(), shards as usize + 1, "each shard once, and the meta shard");
                assert!(world.is_removed(old) && world.problems.is_empty(), "{:?}", world.problems);
            }
        }
    }
}

#[test]
fn uneven_stores_of_a_successor_are_noticed() {
    assert_caught("fast-stores-get-more", re_replication_fills_the_stores_of_a_successor_evenly);
}

/// With other nodes that can take replicas, and with splits for the new stores.
#[test]
fn each_store_of_a_successor_ends_with_replicas() {
    for nodes in [3, 5] {
        for (before, after, shards) in [(1, 4, 4), (4, 2, 8), (1, 32, 16)] {
            let mut world = World::new(1, nodes, shape(before), shards * nodes as u32, 3, SHARD_BYTES);
            world.state.raise_level(FormatLevel::SPLITS);
            world.settle(false);
            for old in 1..=nodes {
                let successor = world.rebuild(old, after);
                world.settle(true);
                let replicas = world.replicas_of(successor);
                assert!(replicas.values().all(|count| *count > 0), "{nodes} nodes, {before} to {after}: {replicas:?}");
                assert!(world.is_removed(old) && world.problems.is_empty(), "{:?}", world.problems);
            }
            assert!(world.replicas().values().all(|count| *count > 0), "{:?}", world.replicas());
        }
    }
}

/// The port of a new store may be closed.
#[test]
fn re_replication_waits_for_the_emptiest_store_only_while_that_answers() {
    let mut world = World::new(1, 3, shape(1), 12, 3, SHARD_BYTES);
    let successor = world.rebuild(1, 2);
    let [open, closed] = [0, 1].map(|store| StoreLocation { node: successor, store: StoreId(store) });
    let placements = |world: &World, silent_micros| {
        let mut observed = world.observe();
        let members = observed.shards.values_mut().flat_map(|(_, load)| &mut load.members);
        members.filter(|member| member.location == closed).for_each(|member| member.silent_micros = silent_micros);
        plan(&world.state, &world.map, &observed).placements
    };

    // Only the transfers to the open store finish.
    for _ in 0..20 {
        for (shard, locations) in placements(&world, 0) {
            let after = world.wanted(shard).0;
            world.state.apply(&ClusterCommand::Place { shard, locations, after }).expect("valid");
            while !world.groups[&shard].learners.contains(&closed) && world.follow(shard) {}
        }
    }
    assert_eq!(world.replicas()[&open], 2);
    assert!(placements(&world, ANSWER_MICROS_MAX + 1).iter().any(|(_, stores)| stores.contains(&open)));
}
