//! When a node that was absent gets entries, and when a snapshot.

use std::ops::Range;

use crate::host::{ClusterHost, location};
use crate::store::StoreConfig;
use crate::store::input::Input;
use crate::store::output::ReplicaEvent;
use crate::store::part::PartResult;
use crate::store::tests::store::increments;
use dkc_cluster::FoundingMap;
use dkc_raft::Group;
use dkc_types::ids::{FormatLevel, KeyHash, Micros, ShardId};

const SHARD: ShardId = ShardId(1);
/// The usual cache of a replica.
const CACHE_BYTES: usize = 8_000;
const KEY_BYTES: usize = 1_000;
const KEYS: usize = 600;
const FIFTH: Range<usize> = 0..KEYS / 5;
/// Longer than the pause before leadership is handed back.
const LONG_MICROS: u64 = 8_000_000;

/// Three nodes with one shard of [`KEYS`] keys. Node 0 is its preferred leader, and leads.
fn filled(memory_bytes_max: u64) -> ClusterHost {
    let map = FoundingMap::formatted(9, &[0, 1, 2].map(|node| (location(node).node, 1)), 1, 3);
    let tune = |config| StoreConfig {
        cache_bytes_max: CACHE_BYTES,
        memory_bytes_max,
        compression: None,
        page_keys_max: 16,
        ..config
    };
    let mut cluster = ClusterHost::of_stores(map, 3, FormatLevel::OLDEST, tune);
    cluster.run_until(|cluster| cluster.leader(SHARD) == Some(0));
    count(&mut cluster, 0..KEYS);
    cluster
}

/// Increments each key with an entry of its own, and waits for the next maintenance.
fn count(cluster: &mut ClusterHost, keys: Range<usize>) {
    for key in keys.map(|key| format!("{key:<KEY_BYTES$}")) {
        let shard = cluster.map.shard_of(KeyHash::of(9, key.as_bytes()));
        cluster.run_until(|cluster| cluster.leader(shard).is_some());
        cluster.ask_shard(cluster.leader(shard).expect("elected"), shard, increments(&[(&key, 1)], None));
        let reply = cluster.next_reply();
        assert!(matches!(reply, PartResult::Incremented { .. }), "{reply:?}");
    }
    cluster.advance(600_000);
}

/// The largest cache of a node.
fn cached_bytes(cluster: &ClusterHost, node: usize) -> usize {
    cluster.map.ids().filter_map(|shard| cluster.group(node, shard)).map(Group::cached_bytes).fold(0, usize::max)
}

/// Restarts a node, and waits until it has caught up and all caches are small again. Returns whether it got a snapshot.
fn needs_snapshot(cluster: &mut ClusterHost, node: usize) -> bool {
    cluster.restart(node);
    cluster.down.remove(&node);
    cluster.run_until(|cluster| {
        let applied = |node, shard| cluster.group(node, shard).map(Group::applied);
        cluster.map.ids().all(|shard| applied(node, shard) == applied((node + 1) % 3, shard))
            && (0..3).all(|node| cached_bytes(cluster, node) <= CACHE_BYTES)
    });
    cluster.events.iter().any(|(_, event)| matches!(event, ReplicaEvent::CaughtUpByCheckpoint { .. }))
}

fn stop_gracefully(cluster: &mut ClusterHost, node: usize) {
    cluster.input(node, Input::Drain { until: Micros(u64::MAX) });
    cluster.run_until(|cluster| cluster.leader(SHARD).is_some_and(|leader| leader != node));
    cluster.kill(location(node).node);
}

#[test]
fn a_leader_or_follower_that_crashes_and_misses_a_fifth_gets_entries() {
    for node in [0, 1] {
        let mut cluster = filled(u64::MAX);
        cluster.down.insert(node);
        cluster.advance(LONG_MICROS);
        count(&mut cluster, FIFTH);
        assert!(!needs_snapshot(&mut cluster, node));
    }
}

#[test]
fn a_rolling_restart_needs_no_snapshot_and_leadership_returns_after_it() {
    let mut cluster = filled(u64::MAX);
    stop_gracefully(&mut cluster, 0);
    count(&mut cluster, FIFTH);
    assert!(!needs_snapshot(&mut cluster, 0));

    // The next node stops before the first one leads again.
    let leader = cluster.leader(SHARD).filter(|leader| *leader != 0).expect("the successor leads");
    let next = 3 - leader;
    stop_gracefully(&mut cluster, next);
    count(&mut cluster, FIFTH);
    cluster.advance(LONG_MICROS);
    assert!(!needs_snapshot(&mut cluster, next));
    cluster.run_until(|cluster| cluster.leader(SHARD) == Some(0));
}

#[test]
fn the_children_of_a_split_keep_entries_too() {
    let mut cluster = filled(u64::MAX);
    cluster.split_all();
    cluster.down.insert(0);
    count(&mut cluster, FIFTH);
    assert!(!needs_snapshot(&mut cluster, 0));
}

#[test]
fn entries_are_freed_when_a_snapshot_is_cheaper() {
    for node in [0, 1] {
        let mut cluster = filled(u64::MAX);
        cluster.down.insert(node);
        count(&mut cluster, 0..KEYS);
        assert!((0..3).all(|node| cached_bytes(&cluster, node) <= CACHE_BYTES));
        assert!(needs_snapshot(&mut cluster, node));
    }
}

#[test]
fn entries_stay_within_free_memory_and_give_way_to_counts() {
    let used = |cluster: &ClusterHost| cluster.hosts[0].store.memory.bytes();
    let limit = used(&filled(u64::MAX)) + 170_000;
    let mut cluster = filled(limit);
    cluster.down.insert(2);
    count(&mut cluster, FIFTH);
    assert!(cached_bytes(&cluster, 0) > FIFTH.len() * KEY_BYTES);

    // These keys need the memory that the entries have. None is refused.
    for first in (KEYS..KEYS + 80).step_by(10) {
        count(&mut cluster, first..first + 10);
        assert!(cached_bytes(&cluster, 0) <= CACHE_BYTES + limit.saturating_sub(used(&cluster)) as usize);
    }
    assert!(needs_snapshot(&mut cluster, 2));
}
