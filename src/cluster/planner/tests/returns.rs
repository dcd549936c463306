//! Tests of a node that comes back after `dead-after`.

use super::*;
use dkc_types::ids::StoreId;

const SECOND: u64 = 1_000_000;
const LATE: NodeId = NodeId(3);

/// The reports when the late node has been back for some time, and the leaders have reached only its store 0.
fn after_return(nodes: u64, returned_micros: u64) -> (World, Observed) {
    let world = World::new(1, nodes, Shape { stores: 4, ..PLAIN }, 8 * nodes as u32, 3, 1 << 20);
    let mut observed = world.observe();
    observed.returned_micros.insert(LATE, returned_micros);
    set_silence(&mut observed, DEAD_AFTER_MICROS + SECOND + returned_micros);
    (world, observed)
}

fn set_silence(observed: &mut Observed, silent_micros: u64) {
    let members = observed.shards.values_mut().flat_map(|(_, load)| &mut load.members);
    for member in members.filter(|member| member.location.node == LATE && member.location.store != StoreId(0)) {
        (member.silent_micros, member.is_caught_up) = (silent_micros, false);
    }
}

/// The nodes to which the next plan copies replicas.
fn receivers((world, observed): &(World, Observed)) -> BTreeSet<NodeId> {
    let placements = plan(&world.state, &world.map, observed).placements;
    let added = |(shard, stores): (ShardId, Vec<StoreLocation>)| {
        stores.into_iter().filter(move |at| !world.groups[&shard].voters.contains(at))
    };
    placements.into_iter().flat_map(added).map(|at| at.node).collect()
}

#[test]
fn a_returning_node_keeps_its_replicas_while_its_stores_start() {
    for (nodes, returned_micros) in [(3, 0), (3, 3 * SECOND), (3, DEAD_AFTER_MICROS), (4, 0), (4, RETURN_MICROS_MAX)] {
        assert_eq!(receivers(&after_return(nodes, returned_micros)), [].into(), "{nodes} {returned_micros}");
    }
}

#[test]
fn needless_re_replication_after_a_node_returns_is_caught() {
    for name in ["returning-replicas-replaced", "returning-nodes-copy-their-replicas"] {
        assert_caught(name, a_returning_node_keeps_its_replicas_while_its_stores_start);
    }
}

#[test]
fn a_store_that_stays_silent_is_replaced() {
    assert_eq!(receivers(&after_return(3, DEAD_AFTER_MICROS + 1)), [LATE].into());
    let with_a_spare = receivers(&after_return(4, RETURN_MICROS_MAX + 1));
    assert!(!with_a_spare.is_empty() && !with_a_spare.contains(&LATE), "{with_a_spare:?}");
}

#[test]
fn a_replica_that_has_lost_its_log_is_not_awaited() {
    let mut returned = after_return(3, 0);
    set_silence(&mut returned.1, u64::MAX);
    assert_eq!(receivers(&returned), [LATE].into());
}

#[test]
fn a_node_that_fails_again_after_its_return_is_not_awaited() {
    let mut returned = after_return(4, STEP_MICROS);
    returned.1.silent_micros.insert(LATE, STEP_MICROS);
    assert!(!receivers(&returned).is_empty());
}
