//! Tests of nodes that share a host.

use super::*;

fn on_host(node: u64, host: &str, shape: Shape) -> NodeDescription {
    let port = 7400 + 100 * node;
    let (clients, peers) = (format!("{host}:{port}"), format!("{host}:{}", port + 10_000));
    NodeDescription { clients, peers, ..description(node, shape) }
}

/// A new cluster with a node on each of these hosts. Its replicas were placed without regard to them.
pub(super) fn founded_on(hosts: &[&str]) -> World {
    let mut world = World::new(1, hosts.len() as u64, PLAIN, 24, 3, 1 << 20);
    for (node, host) in (1..).zip(hosts) {
        world.state.apply(&ClusterCommand::Describe(on_host(node, host, PLAIN))).expect("the same node");
    }
    world
}

impl World {
    pub(super) fn join_on(&mut self, node: u64, host: &str, shape: Shape) {
        let description = on_host(node, host, shape);
        assert!(self.change(ClusterChange::Join { invitation: node, replaces: None, description }));
        self.silent_micros.insert(NodeId(node), 0);
    }

    /// How many shards have a majority of their voters on one host.
    fn host_majorities(&self) -> usize {
        let host = |at: &StoreLocation| self.state.find(at.node).expect("known").1.description.host();
        let has_majority = |group: &&Group| {
            let with = |one| group.voters.iter().filter(|other| host(other) == host(one)).count();
            group.voters.iter().any(|one| 2 * with(one) > group.voters.len())
        };
        self.groups.values().filter(has_majority).count()
    }

    /// Settles, and checks after each step that no host has a majority.
    pub(super) fn settle_on_different_hosts(&mut self, is_slow: bool) {
        for _ in 0..200 {
            self.step(is_slow);
            assert_eq!(self.host_majorities(), 0);
        }
        assert!(!self.step(false), "it is at rest");
    }

    fn replicas_on(&self, node: u64) -> usize {
        self.replicas().iter().filter(|(at, _)| at.node == NodeId(node)).map(|(_, count)| count).sum()
    }
}

#[test]
fn a_second_node_on_a_host_takes_replicas_only_from_the_first() {
    let mut world = founded_on(&["a", "b", "c"]);
    world.join_on(4, "A", Shape { stores: 4, ..PLAIN });
    world.settle_on_different_hosts(true);
    assert_eq!([1, 2, 3, 4].map(|node| world.replicas_on(node)), [8, 24, 24, 16]);

    assert!(world.change(ClusterChange::Decommission(NodeNumber(1))));
    world.settle_on_different_hosts(true);
    assert_eq!((world.replicas_on(4), &world.problems[..]), (24, &[][..]));
}

/// The stores of the spare host are busy at once, and those of the shared host are emptier.
#[test]
fn re_replication_waits_for_another_host() {
    let mut world = founded_on(&["a", "b", "c"]);
    world.groups.values_mut().skip(1).for_each(|group| group.bytes = 20 << 20);
    world.change(ClusterChange::Configure(ClusterSettings { balance: false, ..*world.state.settings() }));
    world.join_on(4, "a", Shape { stores: 8, ..PLAIN });
    world.join_on(5, "d", Shape { stores: 1, ..PLAIN });
    world.silent_micros.insert(NodeId(3), DEAD_AFTER_MICROS + 1);
    world.settle_on_different_hosts(false);
    assert_eq!([3, 4, 5].map(|node| world.replicas_on(node)), [0, 0, 24]);
}

#[test]
fn a_shared_host_is_better_than_a_missing_replica() {
    let mut world = founded_on(&["a", "b", "c"]);
    world.join_on(4, "a", PLAIN);
    world.silent_micros.insert(NodeId(3), DEAD_AFTER_MICROS + 1);
    world.settle(false);
    assert_eq!((world.replicas_on(3), &world.problems[..]), (0, &[][..]));
}

#[test]
fn the_meta_shard_grows_only_if_no_host_gets_its_majority() {
    for (joining, replicas) in [(["a", "a"], 3), (["a", "b"], 5)] {
        let mut world = founded_on(&["a", "b", "c"]);
        (4..).zip(joining).for_each(|(node, host)| world.join_on(node, host, PLAIN));
        world.settle_on_different_hosts(false);
        assert_eq!(world.groups[&ShardId::META].voters.len(), replicas);
    }
}

#[test]
fn a_lower_replication_factor_keeps_replicas_on_different_hosts() {
    let mut world = founded_on(&["a", "b", "c", "a", "b"]);
    assert!(world.set_replication_factor(5));
    world.settle(false);
    assert!(world.set_replication_factor(3));
    world.settle_on_different_hosts(false);
}

#[test]
fn each_rule_for_hosts_is_checked() {
    assert_caught("hosts-ignored", a_second_node_on_a_host_takes_replicas_only_from_the_first);
    assert_caught("hosts-ignored", re_replication_waits_for_another_host);
    assert_caught("hosts-ignored", the_meta_shard_grows_only_if_no_host_gets_its_majority);
    assert_caught("hosts-ignored", a_lower_replication_factor_keeps_replicas_on_different_hosts);
}

#[test]
fn a_cluster_on_one_host_balances_and_repairs() {
    for host in ["a", "127.0.0.1"] {
        let mut world = founded_on(&[host; 3]);
        world.join_on(4, host, PLAIN);
        world.settle(false);
        assert_eq!(world.replicas().into_values().collect::<Vec<_>>(), [9; 8]);
        world.silent_micros.insert(NodeId(2), STEP_MICROS);
        world.settle(false);
        assert_eq!(world.replicas_on(2), 0);
        assert!(world.problems.is_empty() && world.zone_problems.is_empty());
    }
}

/// A balanced cluster whose nodes turn out to be on these hosts and in these zones. Nothing was copied yet.
fn moved_to(hosts: &[&str], zones: &[&str], copies: u8) -> World {
    let mut world = World::new(1, hosts.len() as u64, PLAIN, 40, copies, 1 << 20);
    world.settle(false);
    world.copied.clear();
    for (at, host) in hosts.iter().enumerate() {
        let zone = zones.get(at).copied().unwrap_or_default().into();
        let description = NodeDescription { zone, ..on_host(at as u64 + 1, host, PLAIN) };
        world.state.apply(&ClusterCommand::Describe(description)).expect("the same node");
    }
    world
}

#[test]
fn only_as_many_replicas_move_as_it_takes_to_end_the_majorities_of_hosts() {
    let check = || {
        for (hosts, copies) in
            [(&["a", "a", "b", "c"][..], 3), (&["a", "a", "a", "b", "c"], 3), (&["a", "a", "a", "a", "b", "b", "c"], 5)]
        {
            let mut world = moved_to(hosts, &[], copies);
            world.change(ClusterChange::Configure(ClusterSettings { balance: false, ..*world.state.settings() }));
            let is_on_a = |at: &&StoreLocation| hosts[at.node.0 as usize - 1] == "a";
            let excess =
                |group: &Group| group.voters.iter().filter(is_on_a).count().saturating_sub(group.voters.len() / 2);
            let needed: usize = world.groups.values().skip(1).map(excess).sum();
            world.settle(true);
            let copied = world.copied.iter().filter(|(shard, _)| *shard != ShardId::META).count();
            assert!(needed > 0);
            assert_eq!((world.host_majorities(), copied, &world.problems[..]), (0, needed, &[][..]), "{hosts:?}");

            world.change(ClusterChange::Configure(ClusterSettings { balance: true, ..*world.state.settings() }));
            world.settle_on_different_hosts(true);
        }
    };
    check();
    assert_caught("hosts-keep-majorities", check);
}

#[test]
fn no_replica_moves_unless_that_ends_a_majority() {
    let check = || {
        for (hosts, copies) in [
            (&["a"; 4][..], 3),
            (&["127.0.0.1"; 4], 3),
            (&["a", "a", "a", "b"], 3),
            (&["a", "a", "b", "b"], 3),
            (&["a", "a", "a", "b", "b"], 3),
            (&["a", "a", "b", "c"], 1),
            (&["a", "a", "b", "b", "c", "d"], 5),
            (&["a", "a", "a", "a", "b", "c"], 5),
        ] {
            let world = moved_to(hosts, &[], copies);
            assert_eq!(plan(&world.state, &world.map, &world.observe()).placements, [], "{hosts:?}");
        }
    };
    check();
    assert_caught("replicas-move-between-two-hosts", check);
}

#[test]
fn the_meta_shard_does_not_grow_while_the_third_host_is_away() {
    let mut world = moved_to(&["a", "a", "a", "a", "b", "c"], &[], 3);
    world.settle(false);
    world.silent_micros.insert(NodeId(6), DEAD_AFTER_MICROS + 1);
    world.settle(false);
    assert_eq!(world.groups[&ShardId::META].voters.len(), 3);
}

#[test]
fn zones_rank_above_hosts() {
    // Every shard needs both nodes of host a to be in three zones.
    let mut world = moved_to(&["a", "a", "b", "c"], &["x", "y", "z", "z"], 3);
    world.settle(true);
    assert_eq!((world.replicas_on(1), world.replicas_on(2)), (40, 40));
    // Here only the replica on node 1 can leave.
    let mut world = moved_to(&["a", "a", "b", "c"], &["x", "y", "z", "x"], 3);
    world.settle(true);
    assert_eq!((world.host_majorities(), world.replicas_on(1), &world.zone_problems[..]), (0, 0, &[][..]));
}

#[test]
fn a_third_host_ends_the_majorities_as_far_as_it_has_room() {
    for (memory_bytes_max, has_room) in [(PLAIN.memory_bytes_max, true), (4 << 20, false)] {
        let mut world = founded_on(&["a", "a", "b"]);
        world.join_on(4, "c", Shape { memory_bytes_max, ..PLAIN });
        world.settle(true);
        assert_eq!((world.host_majorities() == 0, &world.problems[..]), (has_room, &[][..]));
    }
}

/// Five nodes on the hosts a, b, c, a and b. No host has the majority of a shard.
fn with_shared_hosts() -> World {
    let mut world = founded_on(&["a", "b", "c"]);
    world.join_on(4, "a", PLAIN);
    world.join_on(5, "b", PLAIN);
    world.settle_on_different_hosts(false);
    world
}

impl World {
    fn has_problem(&self, text: &str) -> bool {
        self.problems.iter().any(|problem| problem.contains(text))
    }
}

#[test]
fn a_decommission_waits_for_a_stalled_node_rather_than_give_a_host_the_majority() {
    // The first moves may begin before the node is marked.
    for steps_before_mark in [0, 1] {
        let mut world = with_shared_hosts();
        assert!(world.change(ClusterChange::Decommission(NodeNumber(2))));
        (0..steps_before_mark).for_each(|_| _ = world.step(false));
        world.stalled.insert(NodeId(5));
        world.settle_on_different_hosts(true);
        assert!(world.has_problem("a move is waiting for node 5"), "{:?}", world.problems);

        world.stalled.clear();
        world.settle_on_different_hosts(true);
        assert_eq!((world.replicas_on(5), &world.problems[..]), (24, &[][..]));
    }
}

#[test]
fn a_rebuild_waits_for_its_stalled_successor_rather_than_give_a_host_the_majority() {
    let mut world = founded_on(&["a", "b", "c"]);
    world.join_on(4, "a", PLAIN);
    world.settle_on_different_hosts(false);
    let description = NodeDescription { node: NodeId(5), incarnation: 5, ..on_host(2, "b", PLAIN) };
    assert!(world.change(ClusterChange::Join { invitation: 5, replaces: Some(NodeNumber(2)), description }));
    world.silent_micros.extend([(NodeId(2), STEP_MICROS), (NodeId(5), 0)]);
    world.stalled.insert(NodeId(5));
    world.settle_on_different_hosts(true);

    world.stalled.clear();
    world.settle_on_different_hosts(true);
    assert_eq!((world.replicas_on(5), &world.problems[..]), (24, &[][..]));
}

/// With four nodes, the meta shard also drops two of its five replicas.
#[test]
fn a_decommission_waits_for_a_node_that_restarts() {
    let mut world = with_shared_hosts();
    world.silent_micros.insert(NodeId(5), STEP_MICROS);
    assert!(world.change(ClusterChange::Decommission(NodeNumber(2))));
    (0..2).for_each(|_| _ = world.step(false));
    assert!(world.has_problem("cannot move replicas off node 2: without node 5, one host"), "{:?}", world.problems);
    assert!(world.has_problem("cannot remove surplus replicas: without node 5, one host"), "{:?}", world.problems);

    world.silent_micros.insert(NodeId(5), 0);
    world.settle_on_different_hosts(false);
    assert_eq!((world.replicas_on(5), &world.problems[..]), (24, &[][..]));
}

#[test]
fn a_majority_that_a_passing_fault_gives_to_a_host_is_noticed() {
    for test in [
        a_decommission_waits_for_a_stalled_node_rather_than_give_a_host_the_majority,
        a_rebuild_waits_for_its_stalled_successor_rather_than_give_a_host_the_majority,
        a_decommission_waits_for_a_node_that_restarts,
    ] {
        assert_caught("faults-give-hosts-majorities", test);
    }
}

#[test]
fn no_move_waits_for_a_node_that_is_not_expected_to_recover() {
    let faults: [fn(&mut World); 3] = [
        |world| _ = world.silent_micros.insert(NodeId(4), TARGET_UNREACHABLE_MICROS_MAX),
        |world| world.disk_full.extend([NodeId(4)]),
        |world| {
            world.stalled.insert(NodeId(4));
            assert!(world.change(ClusterChange::Drain { node: NodeNumber(4), micros: 1 }));
        },
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        let mut world = founded_on(&["a", "b", "c"]);
        world.join_on(4, "b", PLAIN);
        world.join_on(5, "a", PLAIN);
        fault(&mut world);
        assert!(world.change(ClusterChange::Decommission(NodeNumber(2))));
        assert!(world.step(false), "fault {number}");
        world.settle(false);
        assert_eq!((world.replicas_on(2), world.replicas_on(5)), (0, 24), "fault {number}");
    }
}

/// The other node is on a host of its own, or on one whose two replicas are no majority, or all share one host.
#[test]
fn a_repair_avoids_a_stalled_node_if_that_gives_no_host_a_new_majority() {
    for (founders, [stalled, other]) in
        [(&["a", "b", "c"][..], ["b", "d"]), (&["a", "b", "c", "d", "e"], ["b", "a"]), (&["a"; 3], ["a", "a"])]
    {
        let mut world = founded_on(founders);
        assert!(world.set_replication_factor(founders.len() as u8));
        world.settle(false);
        world.change(ClusterChange::Configure(ClusterSettings { balance: false, ..*world.state.settings() }));
        world.join_on(6, stalled, PLAIN);
        world.join_on(7, other, PLAIN);
        world.stalled.insert(NodeId(6));
        world.silent_micros.insert(NodeId(2), DEAD_AFTER_MICROS + 1);
        world.settle(true);
        assert_eq!([2, 6, 7].map(|node| world.replicas_on(node)), [0, 0, 24], "{founders:?}");
    }
}
