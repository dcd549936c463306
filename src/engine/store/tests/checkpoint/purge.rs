//! Deleted keys leave the disks of a quiet cluster, and are neither loaded at a start nor sent to a follower.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::host::{ClusterHost, MemoryDir};
use crate::store::StoreConfig;
use crate::store::checkpoint::CheckpointConfig;
use crate::store::checkpoint::PurgeDelay;
use crate::store::command;
use crate::store::part::{PartBody, PartResult};
use crate::store::tests::store::{SHARD, increments};
use dkc_types::clock::WallClock;
use dkc_types::ids::{Index, KeyHash, Micros, ShardId};
use dkc_types::limits::PURGE_WAIT_MICROS;
use dkc_types::prng::mix;
use dkc_types::update::Update;
use dkc_wal::{CheckpointFile, WalConfig};

const KEYS: u64 = 40_000;
const PART_KEYS: u64 = 500;

/// Three nodes with 4 MB of keys that do not compress.
fn filled(log_bytes: u64, absent: Option<usize>) -> ClusterHost {
    let addresses = ["a:1", "b:1", "c:1"].map(String::from);
    let checkpoints = CheckpointConfig::new(log_bytes, u64::MAX);
    let tune = |config| StoreConfig { checkpoints, page_keys_max: 1_024, cache_bytes_max: 64 << 10, ..config };
    let mut cluster = ClusterHost::found(&addresses, 1, WallClock::showing(Micros(0), 1 << 50), tune);
    cluster.down.extend(absent);
    write(&mut cluster, Update::Add, KEYS);
    cluster.advance(1_000_000);
    cluster
}

fn key(number: u64) -> Vec<u8> {
    (0..12).flat_map(|word| mix(12 * number + word).to_le_bytes()).collect()
}

fn write(cluster: &mut ClusterHost, update: Update, keys: u64) {
    for first in (0..keys).step_by(PART_KEYS as usize) {
        let mut encoded = Vec::new();
        command::begin_part(&mut encoded, update, PART_KEYS as u32, None);
        for number in first..first + PART_KEYS {
            command::push_increment(&mut encoded, &key(number), 1);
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

/// A cluster whose segments hold about 600 keys each, and whose files are searched for keys.
struct Searched {
    cluster: ClusterHost,
    /// The first bytes of each key that must leave the disk.
    deleted: BTreeSet<Vec<u8>>,
}

impl Searched {
    const KEYS: u64 = 3_000;
    const KEPT: Range<u64> = 0..400;
    const HEAD_BYTES: usize = 8;
    const WAIT_MICROS: u64 = 400_000;

    /// Counts keys, and deletes most of them. The purge has not begun.
    fn start(nodes: usize, shards: u32, log_bytes: u64) -> Searched {
        let addresses = Vec::from_iter((0..nodes).map(|node| format!("db{node}:1")));
        let tune = |config| StoreConfig {
            wal: WalConfig { segment_bytes: 64 << 10, write_bytes_max: 8 << 10, keeps_all: false },
            checkpoints: CheckpointConfig::new(log_bytes, u64::MAX),
            purge_delay: PurgeDelay {
                steady_micros: Searched::WAIT_MICROS / 2,
                turn_micros: Searched::WAIT_MICROS / 2,
            },
            // Trending keys remember deleted keys.
            sketch_members_max: Some(4),
            page_keys_max: 1_024,
            ..config
        };
        let cluster = ClusterHost::found(&addresses, shards, WallClock::showing(Micros(0), 1 << 50), tune);
        let deleted = Searched::KEPT.end..Searched::KEYS;
        let heads = deleted.clone().map(|number| key(number)[..Searched::HEAD_BYTES].to_vec());
        let mut searched = Searched { cluster, deleted: heads.collect() };
        searched.write(Update::Add, 0..Searched::KEYS);
        searched.write(Update::Delete, deleted);
        searched
    }

    fn write(&mut self, update: Update, numbers: Range<u64>) {
        let (cluster, keys) = (&mut self.cluster, Vec::from_iter(numbers.map(key)));
        let seed = cluster.map.founding().routing_seed;
        for shard in Vec::<ShardId>::from_iter(cluster.map.ids()) {
            let own = Vec::from_iter(keys.iter().filter(|key| cluster.map.shard_of(KeyHash::of(seed, key)) == shard));
            for part in own.chunks(50) {
                let (count, mut encoded) = (part.len() as u32, Vec::new());
                command::begin_part(&mut encoded, update, count, None);
                part.iter().for_each(|key| command::push_increment(&mut encoded, key, 1));
                let body = PartBody::Increment { count, encoded, want_values: false, stamp: None };
                cluster.ask_shard(cluster.leader(shard).expect("a leader"), shard, body);
                cluster.settle();
                assert!(matches!(cluster.next_reply(), PartResult::Incremented { .. }));
            }
        }
    }

    /// The names of a node's files that hold a deleted key.
    fn files_with_deleted_keys(&self, node: usize) -> Vec<&str> {
        let MemoryDir { log, checkpoints, .. } = &self.cluster.hosts[node].dir;
        let is_deleted = |head: &[u8]| head != [0; Searched::HEAD_BYTES] && self.deleted.contains(head);
        let found = log
            .files
            .iter()
            .chain(checkpoints)
            .filter(|(_, bytes)| bytes.windows(Searched::HEAD_BYTES).any(is_deleted));
        found.map(|(name, _)| name.as_str()).collect()
    }

    fn has_marker(&self, node: usize) -> bool {
        let mut names = self.cluster.hosts[node].dir.checkpoints.keys();
        names.any(|name| CheckpointFile::parse(name).is_some_and(|file| file.is_purge_marker()))
    }

    #[track_caller]
    fn assert_purged(&self, node: usize) {
        assert_eq!(self.files_with_deleted_keys(node), [""; 0]);
        assert!(!self.has_marker(node));
        assert_eq!(self.cluster.hosts[node].store.sum_of_counts(), i128::from(Searched::KEPT.end));
    }
}

/// With the smaller growth between two checkpoints, deleted keys are also in checkpoints, the reserve and freed segments.
const LOG_BYTES: [u64; 2] = [128 << 10, 16 << 20];

#[test]
fn no_file_of_any_node_holds_a_deleted_key_after_a_purge() {
    for (nodes, shards) in [(1, 1), (3, 8)] {
        for log_bytes in LOG_BYTES {
            let mut searched = Searched::start(nodes, shards, log_bytes);
            assert!((0..nodes).all(|node| searched.files_with_deleted_keys(node).len() >= 3));
            searched.cluster.advance(5 * Searched::WAIT_MICROS);
            (0..nodes).for_each(|node| searched.assert_purged(node));

            let segment = searched.cluster.hosts[0].store.status().segment;
            searched.cluster.advance(5 * Searched::WAIT_MICROS);
            assert_eq!(searched.cluster.hosts[0].store.status().segment, segment, "the log is at rest");
        }
    }
}

#[test]
fn a_purge_goes_on_after_a_crash_in_any_of_its_turns() {
    for log_bytes in LOG_BYTES {
        // The disk after each turn of the purge.
        let mut searched = Searched::start(1, 2, log_bytes);
        let mut disks: Vec<MemoryDir> = Vec::new();
        while disks.is_empty() || searched.has_marker(0) {
            assert!(searched.cluster.now < Micros(60_000_000), "the purge does not end");
            searched.cluster.now = searched.cluster.now.plus(1_000);
            searched.cluster.turn(0);
            if searched.has_marker(0) || !disks.is_empty() {
                disks.push(searched.cluster.hosts[0].dir.clone());
            }
        }

        assert!(disks.len() > 10, "{} turns", disks.len());

        // Enough turns for a purge, in less time than a new one would wait.
        searched.cluster.step_micros = 500;
        for disk in disks {
            searched.cluster.restart_from(0, disk).expect("it is intact");
            searched.cluster.advance(Searched::WAIT_MICROS / 2);
            searched.assert_purged(0);
        }
    }
}

#[test]
fn a_purge_waits_for_entries_that_are_not_committed_yet() {
    let mut searched = Searched::start(3, 1, LOG_BYTES[1]);
    let cluster = &mut searched.cluster;
    let leader = cluster.leader(SHARD).expect("a leader");
    cluster.hosts[leader].is_cut_off = true;
    cluster.ask_shard(leader, SHARD, increments(&[("in doubt", 0)], None));
    cluster.advance(10 * Searched::WAIT_MICROS);
    assert!(searched.has_marker(leader));

    searched.cluster.heal();
    searched.cluster.advance(10 * Searched::WAIT_MICROS);
    (0..3).for_each(|node| searched.assert_purged(node));
}
