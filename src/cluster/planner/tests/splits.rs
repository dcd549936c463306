//! Tests of when the planner splits shards.

use super::*;
use crate::planner::splits::SLOW_SPLIT_MICROS;

const ONE_STORE: Shape = Shape { stores: 1, ..PLAIN };

fn world(nodes: u64, shape: Shape, shards: u32, copies: u8, bytes: u64) -> World {
    let mut world = World::new(1, nodes, shape, shards, copies, bytes);
    world.state.raise_level(FormatLevel::SPLITS);
    world
}

fn shards(world: &World) -> usize {
    world.state.shards(&world.map).count()
}

fn planned(world: &World) -> Plan {
    plan(&world.state, &world.map, &world.observe())
}

#[test]
fn a_single_server_that_grows_to_twelve_nodes_gets_32_shards() {
    let mut world = world(1, ONE_STORE, 4, 1, 100 << 20);
    let mut counts = Vec::new();
    for node in 2..=12 {
        world.join(node, ONE_STORE);
        world.set_replication_factor(3);
        world.settle(true);
        counts.push(shards(&world));
    }
    assert_eq!(counts, [4, 8, 8, 8, 16, 16, 16, 16, 16, 32, 32]);
    assert!(world.replicas().values().all(|replicas| (7..=9).contains(replicas)), "{:?}", world.replicas());
    world.check_end(true);
}

#[test]
fn shards_split_before_they_move_as_the_forecast_says() {
    let mut world = world(3, PLAIN, 12, 3, 100 << 20);
    (4..=12).for_each(|node| world.join(node, PLAIN));
    let expected = forecast(&world.state, &world.map, &world.observe());
    assert_eq!((expected.splits, splits_pending(&world.state, &world.map)), (36, 36));
    world.settle(false);
    assert_eq!((shards(&world), splits_pending(&world.state, &world.map)), (48, 0));
    let moved: Vec<_> = world.copied.iter().filter(|(shard, _)| *shard != ShardId::META).collect();
    assert!(moved.iter().all(|(shard, _)| world.map.depth_of(*shard) == 2), "{moved:?}");
    // Nine of twelve nodes are new. The forecast also counts two replicas of the meta shard.
    assert_eq!((moved.len(), expected.replicas, expected.bytes), (108, 110, 108 * (25 << 20)));
}

#[test]
fn no_shard_splits_until_a_node_joins_and_the_cluster_is_finalized() {
    assert_eq!(planned(&world(3, PLAIN, 3, 3, 0)).splits, []);
    let mut world = World::new(1, 3, PLAIN, 3, 3, 0);
    world.join(4, PLAIN);
    assert_eq!(planned(&world).splits, []);
    world.state.raise_level(FormatLevel::SPLITS);
    assert_eq!(planned(&world).splits[0], ShardId(1));
}

#[test]
fn a_node_that_replaces_another_one_causes_no_split() {
    let mut world = world(3, PLAIN, 3, 3, 0);
    world.join(4, PLAIN);
    assert!(world.change(ClusterChange::Decommission(NodeNumber(3))));
    world.settle(false);
    assert_eq!((shards(&world), splits_pending(&world.state, &world.map)), (3, 0));
}

#[test]
fn a_round_of_splits_is_finished_when_its_reason_is_gone() {
    let mut world = world(3, ONE_STORE, 6, 3, 0);
    assert!(world.change(ClusterChange::SetMinShards(40)));
    assert_eq!(splits_pending(&world.state, &world.map), 42);
    assert!(world.step(false));
    assert!(world.change(ClusterChange::SetMinShards(0)));
    world.settle(false);
    assert_eq!(shards(&world), 12);
}

#[test]
fn splits_end_at_the_limit() {
    let mut world = world(3, ONE_STORE, 12, 3, 0);
    assert!(world.change(ClusterChange::SetMinShards(4_096)));
    assert_eq!((shards_max(&world.map), splits_pending(&world.state, &world.map)), (3_072, 3_060));
    assert!(!world.change(ClusterChange::SetMinShards(4_097)));
}

#[test]
fn nothing_splits_without_balancing_or_without_every_replica() {
    let splits_after = |change: &dyn Fn(&mut World)| {
        let mut world = world(3, ONE_STORE, 6, 3, 0);
        assert!(world.change(ClusterChange::SetMinShards(12)));
        change(&mut world);
        planned(&world).splits.len()
    };
    let off = |world: &World| ClusterChange::Configure(ClusterSettings { balance: false, ..*world.state.settings() });
    assert_eq!(splits_after(&|_| {}), 1);
    assert_eq!(splits_after(&|world| _ = world.change(off(world))), 0);
    assert_eq!(splits_after(&|world| _ = world.silent_micros.insert(NodeId(2), STEP_MICROS)), 0);
    assert_eq!(splits_after(&|world| _ = world.disk_full.insert(NodeId(2))), 0);
    assert_eq!(splits_after(&|world| _ = world.change(ClusterChange::Drain { node: NodeNumber(2), micros: 1 })), 0);
}

#[test]
fn a_split_that_its_leader_refuses_is_reported_and_balancing_goes_on() {
    let mut world = world(3, ONE_STORE, 1, 3, 0);
    assert!(world.change(ClusterChange::SetMinShards(4)));
    assert!(world.step(false) && world.step(false));
    world.join(4, ONE_STORE);
    let mut observed = world.observe();
    let waiting = plan(&world.state, &world.map, &observed);
    assert_eq!((&waiting.splits[..], waiting.placements.len()), (&[ShardId(3)][..], 0));
    observed.splitting_micros.extend(world.groups.keys().map(|shard| (*shard, SLOW_SPLIT_MICROS + 1)));
    let going_on = plan(&world.state, &world.map, &observed);
    assert!(!going_on.placements.is_empty());
    assert!(going_on.problems[0].text.starts_with("a split has not finished"), "{:?}", going_on.problems);
}

#[test]
fn random_clusters_with_splits_keep_all_rules_and_come_to_rest() {
    for seed in 0..RANDOM_CLUSTERS / 4 {
        let result = std::panic::catch_unwind(|| random_cluster(seed, true));
        assert!(result.is_ok(), "seed {seed}");
    }
}

#[test]
fn each_rule_of_splits_is_checked() {
    assert_caught("split-rounds-left-unfinished", a_round_of_splits_is_finished_when_its_reason_is_gone);
    assert_caught("stores-split-all-at-once", shards_split_before_they_move_as_the_forecast_says);
    assert_caught("refused-splits-block-balancing", a_split_that_its_leader_refuses_is_reported_and_balancing_goes_on);
}
