//! Stores that reuse log files: when they may, and how they share the disk.

use crate::host::ClusterHost;
use crate::store::StoreConfig;
use crate::store::checkpoint::CheckpointConfig;
use crate::store::part::PartResult;
use crate::store::tests::store::increments;
use dkc_cluster::FoundingMap;
use dkc_testkit::mutant::assert_caught;
use dkc_types::ids::{FormatLevel, KeyHash, NodeId, ShardId};
use dkc_types::limits::WAL_SEGMENTS_AHEAD;
use dkc_wal::segment_file_name;

/// One node with two stores. Their checkpoints are six segments apart.
fn node(level: FormatLevel) -> ClusterHost {
    let mut cluster = ClusterHost::empty(FoundingMap::even(9, NodeId(1), 2, 2), 2);
    let checkpoints = CheckpointConfig::new(6 * (64 << 10), u64::MAX);
    (0..2).for_each(|_| _ = cluster.add_store(level, |config| StoreConfig { checkpoints, ..config }));
    cluster.advance(1_000_000);
    cluster
}

/// Increments keys of a store until the condition holds. It takes turns among `keys` long keys.
fn write_until(cluster: &mut ClusterHost, site: usize, keys: usize, holds: impl Fn(&ClusterHost) -> bool) {
    let map = cluster.map.clone();
    let shard =
        map.ids().find(|shard| *shard != ShardId::META && cluster.leader(*shard) == Some(site)).expect("a shard");
    let is_own = |key: &String| map.shard_of(KeyHash::of(map.founding().routing_seed, key.as_bytes())) == shard;
    for key in (0..).map(|number| format!("{number:x<1000}")).filter(is_own).take(keys).cycle().take(2_000) {
        if holds(cluster) {
            return;
        }
        cluster.ask_shard(site, shard, increments(&[(key.as_str(), 1)], None));
        cluster.step_by(1_000);
        assert!(matches!(cluster.next_reply(), PartResult::Incremented { .. }));
    }
    panic!("the condition never holds");
}

fn has_stale_spare(cluster: &ClusterHost) -> bool {
    let host = &cluster.hosts[0];
    let spare = host.dir.log.files.get(&segment_file_name(host.store.wal.segment().next()));
    spare.is_some_and(|file| !dkc_wal::sector::is_zero(file))
}

#[test]
fn stale_sectors_are_kept_only_once_the_node_has_saved_the_level() {
    let mut cluster = node(FormatLevel(FormatLevel::LOG_REUSE.0 - 1));
    write_until(&mut cluster, 0, 1, |cluster| {
        assert!(!has_stale_spare(cluster));
        cluster.hosts[0].store.wal.segment().0 == 25
    });

    // This takes effect without a restart.
    cluster.hosts[0].config.adopted_level = FormatLevel::LOG_REUSE;
    write_until(&mut cluster, 0, 1, has_stale_spare);
}

#[test]
fn an_idle_store_gives_up_its_pool_when_another_store_lacks_disk_space() {
    let pooled_files = |cluster: &ClusterHost| {
        let host = &cluster.hosts[0];
        host.dir.log.files.len().saturating_sub(host.store.wal.durable_segments().count() + WAL_SEGMENTS_AHEAD)
    };
    for is_for_checkpoint in [false, true] {
        let mut cluster = node(FormatLevel::NEWEST);
        write_until(&mut cluster, 0, 1, |cluster| pooled_files(cluster) >= 4);
        write_until(&mut cluster, 1, 1, |cluster| cluster.hosts[1].store.wal.segment().0 == 3);
        assert!(pooled_files(&cluster) >= 4, "nobody needs the space yet");

        let dir = &mut cluster.hosts[1].dir;
        (dir.reserve_full, dir.log.full) = (is_for_checkpoint, !is_for_checkpoint);
        let keys = if is_for_checkpoint { 2_000 } else { 1 };
        write_until(&mut cluster, 1, keys, |cluster| cluster.hosts[1].store.is_disk_full());
        cluster.step();
        assert_eq!(pooled_files(&cluster), WAL_SEGMENTS_AHEAD);
    }
}

#[test]
fn bugs_of_stores_that_reuse_files_are_caught() {
    assert_caught("reuse-before-level", stale_sectors_are_kept_only_once_the_node_has_saved_the_level);
    assert_caught("pool-kept-when-full", an_idle_store_gives_up_its_pool_when_another_store_lacks_disk_space);
}
