//! Tests of a node that is replaced at its own address, by a successor that may have another number of stores.

use super::*;
use dkc_types::ids::StoreId;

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
        self.replace(old, description(old, shape(stores)))
    }

    /// The same, for a successor that is like this except for its id and addresses.
    fn replace(&mut self, old: u64, like: NodeDescription) -> NodeId {
        let number = self.state.nodes().count() as u64 + 1;
        let NodeDescription { clients, peers, .. } = self.state.find(NodeId(old)).expect("known").1.description.clone();
        let description = NodeDescription { node: NodeId(number), clients, peers, ..like };
        let replaces = Some(NodeNumber(old as u32));
        assert!(self.change(ClusterChange::Join { invitation: number, replaces, description }));
        self.silent_micros.extend([(NodeId(old), STEP_MICROS), (NodeId(number), 0)]);
        self.copied.clear();
        NodeId(number)
    }

    fn replicas_of(&self, node: NodeId) -> BTreeMap<StoreLocation, usize> {
        self.replicas().into_iter().filter(|(at, _)| at.node == node).collect()
    }

    fn shards_of(&self, node: NodeId) -> BTreeSet<ShardId> {
        let held = self.groups.iter().filter(|(_, group)| group.voters.iter().any(|at| at.node == node));
        held.map(|(shard, _)| *shard).collect()
    }

    /// The shards whose replicas the next plan takes from a node.
    fn taken_from(&self, node: NodeId, observed: &Observed) -> BTreeSet<ShardId> {
        let mut placements = plan(&self.state, &self.map, observed).placements;
        placements.retain(|(_, stores)| stores.iter().all(|at| at.node != node));
        &placements.into_iter().map(|(shard, _)| shard).collect() & &self.shards_of(node)
    }

    /// Plans twice before a node starts.
    fn start_late(&mut self, node: NodeId) {
        self.silent_micros.insert(node, STEP_MICROS);
        (0..2).for_each(|_| _ = self.step(false));
        self.silent_micros.insert(node, 0);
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

#[test]
fn a_successor_gets_the_replicas_of_the_old_node_and_nothing_else_moves() {
    for seed in 0..24 {
        let (nodes, stores) = (4 + seed % 3, 1 + seed as u16 % 4);
        let mut world = World::new(seed, nodes, shape(stores), 4 * nodes as u32 * u32::from(stores), 3, SHARD_BYTES);
        world.settle(false);
        let before = world.shards_of(NodeId(2));
        let successor = world.rebuild(2, stores);
        world.start_late(successor);
        let advice = format!("replacement; start node {}", nodes + 1);
        assert!(world.problems.first().is_some_and(|problem| problem.contains(&advice)), "{:?}", world.problems);
        world.settle(true);
        assert_eq!((world.copied.len(), world.shards_of(successor)), (before.len(), before), "seed {seed}");
        assert!(world.is_removed(2));
    }
}

#[test]
fn a_rebuild_of_one_of_four_nodes_on_three_hosts_gives_no_host_a_majority() {
    let mut world = hosts::founded_on(&["a", "b", "c"]);
    world.join_on(4, "a", PLAIN);
    world.settle(false);
    for old in 1..=4 {
        let successor = world.replace(old, description(old, PLAIN));
        world.start_late(successor);
        world.settle_on_different_hosts(true);
        assert!(world.is_removed(old));
    }
}

#[test]
fn an_ignored_successor_is_noticed() {
    assert_caught("successors-ignored", a_successor_gets_the_replicas_of_the_old_node_and_nothing_else_moves);
}

#[test]
fn replicas_wait_a_minute_for_a_successor_also_across_controllers() {
    let mut world = World::new(1, 4, shape(1), 12, 3, SHARD_BYTES);
    let successor = world.rebuild(1, 1);
    for (admitted_seconds, silent_seconds, waits) in
        [(Some(59), 100, true), (Some(60), 100, false), (None, 59, true), (None, 60, false)]
    {
        world.silent_micros.insert(NodeId(1), silent_seconds * 1_000_000);
        let mut observed = world.observe();
        observed.unseen.insert(successor);
        observed.admitted_micros.extend(admitted_seconds.map(|seconds: u64| (successor, seconds * 1_000_000)));
        assert_eq!(world.taken_from(NodeId(1), &observed).is_empty(), waits, "{admitted_seconds:?} {silent_seconds}");
    }

    world.silent_micros.insert(successor, STEP_MICROS);
    world.settle(true);
    assert!(world.is_removed(1) && world.shards_of(successor).is_empty(), "it never starts");
}

#[test]
fn a_shard_that_misses_another_replica_does_not_wait_for_a_successor() {
    let mut world = World::new(1, 7, shape(4), 28, 5, SHARD_BYTES);
    let successor = world.rebuild(1, 4);
    world.silent_micros.extend([(successor, STEP_MICROS), (NodeId(4), STEP_MICROS)]);
    let taken = world.taken_from(NodeId(1), &world.observe());
    assert!(!taken.is_empty() && taken.is_subset(&world.shards_of(NodeId(4))), "{taken:?}");
}

#[test]
fn memory_disk_space_zones_and_drains_count_for_a_successor_too() {
    let zoned = Shape { zones: 3, ..shape(1) };
    for obstacle in ["memory", "disk", "zone", "drain"] {
        let mut world = World::new(1, 6, zoned, 24, 3, SHARD_BYTES);
        world.settle(false);
        world.change(ClusterChange::Configure(ClusterSettings { balance: false, ..*world.state.settings() }));
        let like = match obstacle {
            "memory" => description(1, Shape { memory_bytes_max: SHARD_BYTES, ..zoned }),
            "zone" => description(2, zoned),
            _ => description(1, zoned),
        };
        let successor = world.replace(1, like);
        world.disk_full.extend((obstacle == "disk").then_some(successor));
        world.change(ClusterChange::Drain { node: NodeNumber(7), micros: (obstacle == "drain").into() });
        world.start_late(successor);
        assert!(!world.copied.is_empty(), "{obstacle}: they do not wait");
        world.settle(true);
        assert!(world.is_removed(1), "{obstacle}");
        assert!(world.copied.iter().all(|(shard, at)| *shard == ShardId::META || at.node != successor), "{obstacle}");
    }
}

/// Rebuilds node 2, and starts the first move to its successor.
fn begin_rebuild(nodes: u64) -> (World, NodeId) {
    let mut world = World::new(1, nodes, shape(1), 60, 3, SHARD_BYTES);
    world.settle(false);
    let successor = world.rebuild(2, 1);
    while world.copied.is_empty() {
        assert!(world.step(false));
    }
    (world, successor)
}

#[test]
fn repairs_go_around_a_successor_with_stalled_links_and_it_is_filled_when_it_recovers() {
    let (mut world, successor) = begin_rebuild(5);
    world.stalled.insert(successor);
    world.settle(true);
    assert_eq!(world.shards_of(NodeId(2)), [ShardId::META].into(), "only the meta shard needs all five nodes");
    assert!(world.groups.iter().all(|(shard, group)| *shard == ShardId::META || group.learners.is_empty()));

    world.stalled.clear();
    world.settle(true);
    assert!(world.is_removed(2) && world.problems.is_empty(), "{:?}", world.problems);
    world.check_end(true);
}

#[test]
fn a_wait_for_a_stalled_successor_is_noticed() {
    assert_caught(
        "stalled-targets-awaited",
        repairs_go_around_a_successor_with_stalled_links_and_it_is_filled_when_it_recovers,
    );
}

#[test]
fn a_move_to_a_stalled_node_is_reported_and_kept_if_no_other_node_has_room() {
    let (mut world, successor) = begin_rebuild(3);
    world.stalled.insert(successor);
    world.settle(true);
    assert!(world.problems[0].contains("node 4, whose connections deliver no data"), "{:?}", world.problems);

    world.stalled.clear();
    world.settle(true);
    assert!(world.is_removed(2));
    assert_eq!(world.copied.len(), 61, "no transfer was started twice");
}

#[test]
fn a_slow_move_finishes_and_other_repairs_do_not_queue_behind_it() {
    let (mut world, successor) = begin_rebuild(5);
    world.slow.insert(successor);
    world.settle(true);
    let moving: BTreeSet<_> =
        world.copied.iter().filter(|(_, at)| at.node == successor).map(|(shard, _)| *shard).collect();
    assert_eq!(world.shards_of(NodeId(2)), &moving | &[ShardId::META].into());

    world.slow.clear();
    world.settle(true);
    assert!(world.is_removed(2) && moving.is_subset(&world.shards_of(successor)));
}

#[test]
fn repairs_that_queue_behind_a_slow_move_are_noticed() {
    assert_caught("overdue-moves-hold-up-repairs", a_slow_move_finishes_and_other_repairs_do_not_queue_behind_it);
}
