//! Tests of what the planner does about obstacles, and what it reports.

use super::*;
use dkc_types::ids::StoreId;

fn has(problems: &[String], text: &str) -> bool {
    problems.iter().any(|problem| problem.contains(text))
}

/// Three nodes and a fourth, which is found to have no disk space after it was chosen for the replicas of node 3.
fn with_full_disk() -> World {
    let mut world = World::new(1, 3, PLAIN, 12, 3, 1 << 20);
    world.join(4, PLAIN);
    assert!(world.change(ClusterChange::Decommission(NodeNumber(3))));
    assert!(world.step(false));
    world.disk_full.insert(NodeId(4));
    world.settle(false);
    world
}

fn is_removed(world: &World, node: u32) -> bool {
    world.state.node(NodeNumber(node)).expect("known").state == NodeState::Removed
}

#[test]
fn a_move_to_a_full_disk_is_reported_and_goes_on_when_there_is_space() {
    let mut world = with_full_disk();
    let planned = forecast(&world.state, &world.map, &world.observe()).problems;
    for problems in [&world.problems, &planned] {
        assert!(has(problems, "node 4 has no disk space for replicas"), "{problems:?}");
    }
    world.disk_full.clear();
    world.settle(false);
    assert!(is_removed(&world, 3) && world.problems.is_empty(), "{:?}", world.problems);
}

#[test]
pub(super) fn a_replica_goes_elsewhere_if_its_target_has_no_disk_space() {
    let mut world = with_full_disk();
    world.join(5, PLAIN);
    world.settle(false);
    assert!(is_removed(&world, 3) && world.problems.is_empty(), "{:?}", world.problems);
    assert!(world.groups.values().all(|group| group.learners.is_empty()));
}

#[test]
fn nothing_moves_to_a_full_disk_for_balance() {
    let mut world = World::new(1, 3, PLAIN, 12, 3, 1 << 20);
    world.join(4, PLAIN);
    assert!(world.step(false));
    world.disk_full.insert(NodeId(4));
    world.settle(false);
    assert!(world.groups.values().all(|group| group.learners.is_empty()));
    assert!(world.replicas().iter().all(|(at, count)| (at.node == NodeId(4)) == (*count == 0)));
}

/// The problems while a replica moves to node 4, after `change` has edited the reports.
fn while_moving(change: impl Fn(&mut Observed)) -> Vec<String> {
    let mut world = World::new(1, 3, PLAIN, 12, 3, 1 << 20);
    world.join(4, PLAIN);
    while world.groups.values().all(|group| group.learners.is_empty()) {
        assert!(world.step(false));
    }
    let mut observed = world.observe();
    change(&mut observed);
    plan(&world.state, &world.map, &observed).problems.into_iter().map(|problem| problem.text).collect()
}

#[test]
fn a_move_that_takes_too_long_is_reported() {
    let after =
        |micros| while_moving(|seen| seen.moving_micros = seen.shards.keys().map(|one| (*one, micros)).collect());
    assert_eq!(after(SLOW_MOVE_MICROS), [""; 0]);
    assert!(has(&after(2 * SLOW_MOVE_MICROS), "a move to node 4 has not finished"));
}

#[test]
fn a_closed_node_port_is_named() {
    for (store, closed, open) in [(0, "db4:8400", "db4:8401"), (1, "db4:8401", "db4:8400")] {
        let silent = StoreLocation { node: NodeId(4), store: StoreId(store) };
        let problems = while_moving(|observed| {
            let members = observed.shards.values_mut().flat_map(|(_, load)| &mut load.members);
            members.filter(|member| member.location == silent).for_each(|one| one.silent_micros = STEP_MICROS);
        });
        assert!(has(&problems, &format!("cannot reach it at {closed}")), "{problems:?}");
        assert!(!has(&problems, open) && !has(&problems, "start it"), "{problems:?}");
    }
}

#[test]
fn a_drained_node_that_blocks_a_decommission_is_named() {
    let mut world = World::new(1, 4, PLAIN, 12, 3, 1 << 20);
    assert!(world.change(ClusterChange::Drain { node: NodeNumber(1), micros: 1 }));
    assert!(world.change(ClusterChange::Decommission(NodeNumber(2))));
    world.settle(false);
    assert!(
        has(&world.problems, "`dkc node drain 1 --end`") && !has(&world.problems, "add a node"),
        "{:?}",
        world.problems
    );
}

/// A cluster at rest with a node in each of these zones.
fn in_zones(zones: &str) -> World {
    let mut world = World::new(1, zones.len() as u64, PLAIN, 12, 3, 1 << 20);
    for (node, zone) in (1..).zip(zones.chars()) {
        let description = NodeDescription { zone: zone.into(), ..description(node, PLAIN) };
        world.state.apply(&ClusterCommand::Describe(description)).expect("the same node");
    }
    world.settle(false);
    world
}

#[test]
fn a_zone_that_shards_cannot_lose_is_reported() {
    let mut world = in_zones("aabc");
    assert_eq!(world.zone_problems, [""; 0]);
    assert!(world.change(ClusterChange::Decommission(NodeNumber(4))));
    let planned = forecast(&world.state, &world.map, &world.observe()).problems;
    world.settle(false);
    for problems in [&world.zone_problems, &planned] {
        assert!(has(problems, "the loss of zone \"a\" would stop shards"), "{problems:?}");
    }
    assert_eq!(in_zones("aaaa").zone_problems, [""; 0], "one zone promises nothing");
}

#[test]
fn the_meta_shard_survives_the_loss_of_one_of_three_zones() {
    for (zones, replicas) in [("aaabc", 3), ("aaabbc", 5)] {
        let world = in_zones(zones);
        assert_eq!(
            (world.groups[&ShardId::META].voters.len(), &world.zone_problems[..]),
            (replicas, &[][..]),
            "{zones}"
        );
    }
}

#[test]
fn a_shard_that_shrinks_does_not_wait_a_minute_for_a_dead_node() {
    let mut world = World::new(1, 3, PLAIN, 6, 3, 1 << 20);
    assert!(world.set_replication_factor(1));
    assert!(world.step(false));
    let dead = world.wanted(ShardId(1)).1[0].node;
    world.silent_micros.insert(dead, ANSWER_MICROS_MAX);
    world.step(false);
    assert_eq!(world.wanted(ShardId(1)).1.len(), 3, "the choice is taken back");
}
