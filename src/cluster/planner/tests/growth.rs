//! Tests of the automatic replication factor.

use super::*;

/// A cluster with a replica of each of its eight shards on each node.
fn small(nodes: u64, bytes: u64) -> World {
    let mut world = World::new(1, nodes, PLAIN, 8, nodes as u8, bytes);
    world.state.raise_level(FormatLevel::CHOSEN_SETTINGS);
    world
}

fn has_three_replicas(world: &World) -> bool {
    world.groups.values().all(|group| group.voters.len() == 3) && world.problems.is_empty()
}

#[test]
fn the_factor_rises_once_a_third_node_answers() {
    let mut world = small(1, 1 << 20);
    world.join(2, PLAIN);
    world.join(3, PLAIN);
    let planned = forecast(&world.state, &world.map, &world.observe());
    assert!(planned.replicas >= 16 && planned.problems.is_empty(), "{planned:?}");

    world.silent_micros.insert(NodeId(3), STEP_MICROS);
    world.settle(false);
    assert_eq!((world.state.settings().copies, &world.copied[..]), (1, &[][..]));
    assert!(world.problems[0].contains("until three nodes are running"), "{:?}", world.problems);

    world.silent_micros.insert(NodeId(3), 0);
    world.settle(false);
    assert!(has_three_replicas(&world));
    assert_eq!(world.copied.len(), planned.replicas as usize);
}

#[test]
fn two_replicas_become_three() {
    let mut world = small(2, 1 << 20);
    world.join(3, PLAIN);
    world.settle(false);
    assert!(has_three_replicas(&world));
}

#[test]
fn the_factor_waits_for_room() {
    let check = || {
        // Too little memory, a limit that is not known yet, and a full disk.
        for (memory_bytes_max, is_disk_full) in [(256 << 20, false), (0, false), (PLAIN.memory_bytes_max, true)] {
            let mut world = small(1, 100 << 20);
            world.join(2, PLAIN);
            world.join(3, Shape { memory_bytes_max, ..PLAIN });
            world.disk_full.extend(is_disk_full.then_some(NodeId(3)));
            world.settle(false);
            assert_eq!((world.state.settings().copies, &world.copied[..]), (1, &[][..]));
            let is_explained = world.problems.iter().any(|problem| problem.contains("raise --memory-max"));
            assert_eq!(is_explained, memory_bytes_max > 0, "{:?}", world.problems);

            world.disk_full.clear();
            world.state.apply(&ClusterCommand::Describe(description(3, PLAIN))).expect("the same node");
            world.settle(false);
            assert!(has_three_replicas(&world));
        }
    };
    check();
    assert_caught("factors-raised-without-room", check);
}
