//! Deleted keys leave the disks of a quiet cluster, and are neither loaded at a start nor sent to a follower.

use crate::sim::host::ClusterHost;
use crate::store::StoreConfig;
use crate::store::checkpoint::CheckpointConfig;
use crate::store::command;
use crate::store::part::{PartBody, PartResult};
use crate::store::tests::store::{SHARD, increments};
use crate::types::clock::WallClock;
use crate::types::ids::{Index, Micros};
use crate::types::limits::PURGE_WAIT_MICROS;
use crate::types::prng::mix;
use crate::types::update::Update;

const KEYS: u64 = 40_000;
const PART_KEYS: u64 = 500;

/// Three nodes with 4 MB of keys that do not compress.
fn filled(log_bytes: u64, absent: Option<usize>) -> ClusterHost {
    let addresses = ["a:1", "b:1", "c:1"].map(String::from);
    let checkpoints = CheckpointConfig { log_bytes, bytes_per_second: u64::MAX };
    let tune = |config| StoreConfig { checkpoints, page_keys_max: 1_024, cache_bytes_max: 64 << 10, ..config };
    let mut cluster = ClusterHost::found(&addresses, 1, WallClock::showing(Micros(0), 1 << 50), tune);
    cluster.down.extend(absent);
    write(&mut cluster, Update::Add, KEYS);
    cluster.advance(1_000_000);
    cluster
}

fn write(cluster: &mut ClusterHost, update: Update, keys: u64) {
    for first in (0..keys).step_by(PART_KEYS as usize) {
        let mut encoded = Vec::new();
        command::begin_part(&mut encoded, update, PART_KEYS as u32, None);
        for number in first..first + PART_KEYS {
            let key: Vec<u8> = (0..12).flat_map(|word| mix(12 * number + word).to_le_bytes()).collect();
            command::push_increment(&mut encoded, &key, 1);
        }
        ask(cluster, PartBody::Increment { count: PART_KEYS as u32, encoded, want_values: false, stamp: None });
    }
}

fn ask(cluster: &mut ClusterHost, body: PartBody) {
    cluster.run_until(|cluster| cluster.leader(SHARD).is_some());
    cluster.ask_shard(cluster.leader(SHARD).expect("it was waited for"), SHARD, body);
    assert!(matches!(cluster.next_reply(), PartResult::Incremented { .. }));
}

/// The size of a node's checkpoints and of their reserve.
fn checkpoint_bytes(cluster: &ClusterHost, node: usize) -> usize {
    cluster.hosts[node].dir.checkpoints.values().map(Vec::len).sum()
}

#[test]
fn deleted_keys_leave_the_checkpoints_also_after_a_restart() {
    let mut cluster = filled(512 << 10, None);
    let full_bytes = checkpoint_bytes(&cluster, 0);
    write(&mut cluster, Update::Delete, KEYS - PART_KEYS);
    cluster.advance(1_000_000);
    cluster.restart(0);
    cluster.advance(PURGE_WAIT_MICROS + 5_000_000);

    let completed = |cluster: &ClusterHost| cluster.hosts[0].store.status().checkpoints.completed;
    let checkpoints = completed(&cluster);
    for node in 0..3 {
        let bytes = checkpoint_bytes(&cluster, node);
        assert!(bytes <= full_bytes / 10, "{bytes} of {full_bytes} bytes");
    }
    ask(&mut cluster, increments(&[("a", 1)], None));
    cluster.advance(PURGE_WAIT_MICROS + 5_000_000);
    assert_eq!(completed(&cluster), checkpoints, "one purge is enough");
}

#[test]
fn deleted_keys_that_are_only_in_the_log_are_not_replayed() {
    for restarts_early in [false, true] {
        let mut cluster = filled(64 << 20, None);
        write(&mut cluster, Update::Delete, KEYS);
        cluster.advance(1_000_000);
        if restarts_early {
            cluster.restart(0);
        }
        assert_eq!(cluster.hosts[0].store.status().checkpoints.completed, 0);
        cluster.advance(PURGE_WAIT_MICROS + 5_000_000);

        let store = &cluster.hosts[0].store;
        for replica in &store.replicas {
            assert_eq!(store.checkpoints.scheduler.kept(replica.shard).released(), replica.group.applied());
        }
    }
}

#[test]
fn a_follower_gets_no_checkpoint_of_mostly_deleted_keys() {
    let mut cluster = filled(64 << 20, Some(2));
    let leader = cluster.leader(SHARD).expect("two nodes run");
    cluster.hosts[leader].store.checkpoints.request_now(SHARD);
    cluster.run_until(|cluster| cluster.hosts[leader].store.checkpoints.scheduler.kept(SHARD).newest.is_some());
    let store = &cluster.hosts[leader].store;
    let full = store.checkpoints.scheduler.kept(SHARD).newest;
    assert_eq!(store.checkpoints.snapshot_of(&store.replicas[1], Index(0)), full);

    write(&mut cluster, Update::Delete, KEYS);
    cluster.advance(1_000_000);
    let store = &cluster.hosts[leader].store;
    assert_eq!(store.checkpoints.snapshot_of(&store.replicas[1], Index(0)), None);

    cluster.down.clear();
    cluster.run_until(|cluster| cluster.hosts[2].store.checkpoints.scheduler.kept(SHARD).newest.is_some());
    assert!(checkpoint_bytes(&cluster, 2) < 256 << 10, "{} bytes", checkpoint_bytes(&cluster, 2));
}

#[test]
fn a_leader_that_cannot_write_a_checkpoint_sends_its_old_one() {
    let mut cluster = filled(64 << 20, Some(2));
    let leader = cluster.leader(SHARD).expect("two nodes run");
    cluster.hosts[leader].store.checkpoints.request_now(SHARD);
    cluster.run_until(|cluster| cluster.hosts[leader].store.checkpoints.scheduler.kept(SHARD).newest.is_some());
    write(&mut cluster, Update::Delete, KEYS);

    cluster.hosts[leader].dir.unwritable = Some(SHARD);
    cluster.hosts[leader].store.checkpoints.request_now(SHARD);
    cluster.advance(1_000_000);
    let store = &cluster.hosts[leader].store;
    assert!(store.checkpoints.snapshot_of(&store.replicas[1], Index(0)).is_some());
}
