//! Tests of how the planner spreads leaders over stores.

use super::*;

const EIGHT_STORES: Shape = Shape { stores: 8, ..PLAIN };

/// A new cluster with the default number of shards.
fn world(seed: u64, nodes: u64, shape: Shape) -> World {
    let mut world = World::new(seed, nodes, shape, 2 * nodes as u32 * u32::from(shape.stores), 3, 1 << 20);
    world.state.raise_level(FormatLevel::SPLITS);
    world
}

impl World {
    /// The preferred leaders of each store that can lead.
    fn leaders_of_stores(&self, with_meta: bool) -> BTreeMap<StoreLocation, usize> {
        let can_lead = |at: &StoreLocation| self.is_active(at) && self.is_up(at) && !self.is_drained(at);
        let mut counts: BTreeMap<_, usize> =
            self.state.stores().into_iter().filter(can_lead).map(|at| (at, 0)).collect();
        for shard in self.groups.keys().filter(|shard| **shard != ShardId::META) {
            *counts.get_mut(&self.wanted(*shard).1[0]).expect("the store can lead") += 1;
        }
        if with_meta {
            counts.entry(self.wanted(ShardId::META).1[0]).and_modify(|count| *count += 1);
        }
        counts
    }

    #[track_caller]
    fn assert_even_stores(&self, context: &str) {
        for with_meta in [false, true] {
            let leaders = self.leaders_of_stores(with_meta);
            assert!(spread(&leaders) <= 1, "{context}, meta {with_meta}: {:?}", leaders.values());
        }
    }
}

#[test]
fn stores_differ_by_one_leader_after_8_stores_join_3_nodes_of_8() {
    for seed in 0..8 {
        let mut world = world(seed, 3, EIGHT_STORES);
        world.join(4, EIGHT_STORES);
        world.settle(seed > 0);
        world.assert_even_stores(&format!("seed {seed}"));
        assert!(spread(&world.leaders()) <= 1, "{:?}", world.leaders());
        assert!(world.copied.iter().all(|(_, at)| at.node == NodeId(4)), "no replica moves for the sake of a leader");
    }
}

#[test]
fn balancing_only_nodes_is_noticed() {
    assert_caught("leaders-balanced-only-over-nodes", stores_differ_by_one_leader_after_8_stores_join_3_nodes_of_8);
}

/// Of three nodes, none can take the replicas of a dead one.
#[test]
fn stores_differ_by_one_leader_after_a_loss_and_after_the_return() {
    for (nodes, lost) in [(3, 1), (3, 2), (4, 1), (4, 3), (5, 2), (10, 7)] {
        let mut world = world(lost, nodes, EIGHT_STORES);
        world.settle(false);
        world.silent_micros.insert(NodeId(lost), STEP_MICROS);
        world.settle(true);
        world.assert_even_stores(&format!("node {lost} of {nodes} is dead"));

        world.silent_micros.insert(NodeId(lost), 0);
        world.settle(true);
        world.assert_even_stores(&format!("node {lost} of {nodes} is back"));
    }
}

#[test]
fn stores_differ_by_one_leader_while_a_node_is_drained_and_after_it_has_left() {
    for nodes in [4, 5] {
        let mut world = world(1, nodes, EIGHT_STORES);
        assert!(world.change(ClusterChange::Drain { node: NodeNumber(2), micros: 1 }));
        world.settle(true);
        world.assert_even_stores(&format!("one of {nodes} is drained"));

        assert!(world.change(ClusterChange::Decommission(NodeNumber(2))));
        world.settle(true);
        world.assert_even_stores(&format!("one of {nodes} has left"));
    }
}

#[test]
fn stores_differ_by_one_leader_on_nodes_of_any_size() {
    for (nodes, stores, joining) in [(3, 1, &[16][..]), (3, 8, &[1, 2]), (3, 4, &[8, 2, 5]), (12, 4, &[4, 6])] {
        let mut world = world(1, nodes, Shape { stores, ..PLAIN });
        for (node, stores) in (nodes + 1..).zip(joining.iter().copied()) {
            world.join(node, Shape { stores, ..PLAIN });
            world.settle(true);
            world.assert_even_stores(&format!("node {node} has joined with {stores} stores"));
        }
    }
}

/// The leaders that the shards report are not the preferred ones here, as with a sick node.
#[test]
fn no_leader_moves_in_a_new_cluster_or_while_a_node_restarts() {
    let mut world = world(1, 3, EIGHT_STORES);
    assert!(!world.step(false));
    world.silent_micros.insert(NodeId(2), STEP_MICROS);
    assert!(!world.step(false));
}

#[test]
fn a_replica_that_lags_gets_no_leadership() {
    let mut world = world(1, 3, EIGHT_STORES);
    let drain = |micros| ClusterChange::Drain { node: NodeNumber(2), micros };
    assert!(world.change(drain(1)));
    world.settle(false);
    assert!(world.change(drain(0)));

    let lagging = StoreLocation { node: NodeId(2), store: dkc_types::ids::StoreId(3) };
    let mut observed = world.observe();
    let members = observed.shards.values_mut().flat_map(|(_, load)| &mut load.members);
    members.for_each(|member| member.is_caught_up = member.location != lagging);
    let placements = plan(&world.state, &world.map, &observed).placements;
    assert!(!placements.is_empty() && placements.iter().all(|(_, stores)| stores[0] != lagging), "{placements:?}");
}

/// Leaders begin anywhere. Once the nodes are even they stay so, and every plan makes the stores more even.
#[test]
fn no_plan_undoes_an_earlier_one() {
    for seed in 0..20 {
        let mut world = world(seed, 3 + seed % 2, Shape { stores: 2 + seed as u16 % 7, ..PLAIN });
        for shard in world.state.shards(&world.map).collect::<Vec<_>>() {
            let (after, mut locations) = world.wanted(shard);
            locations.rotate_left(world.prng.below(3) as usize);
            world.state.apply(&ClusterCommand::Place { shard, locations, after }).expect("the placement is valid");
            while world.follow(shard) {}
        }

        // The meta shard's leader counts half.
        let unevenness = |world: &World| {
            let (without, with) = (world.leaders_of_stores(false), world.leaders_of_stores(true));
            let mut nodes: BTreeMap<NodeId, usize> = BTreeMap::new();
            without.iter().chain(&with).for_each(|(at, count)| *nodes.entry(at.node).or_default() += count);
            let of_stores: usize = without.iter().map(|(at, count)| (count + with[at]).pow(2)).sum();
            (nodes.values().map(|weight| weight.pow(2)).sum::<usize>(), of_stores)
        };
        let mut before = unevenness(&world);
        while world.step(false) {
            let after = unevenness(&world);
            assert!(after < before, "seed {seed}: from {before:?} to {after:?}");
            before = after;
        }
        world.assert_even_stores(&format!("seed {seed}"));
    }
}
