//! The files of a single server across splits: when the parent's are freed, and what a start makes of them.

use std::collections::BTreeSet;

use super::cluster::{CHILDREN, PARENT};
use crate::host::{ClusterHost, MemoryDir};
use crate::store::input::Input;
use crate::store::scrub::{ScrubFile, ScrubReport};
use crate::store::{OpenError, Store};
use dkc_testkit::mutant::assert_caught;
use dkc_types::ids::ShardId;
use dkc_wal::CheckpointFile;

/// A single server whose parent has a checkpoint, and an entry after it.
fn with_checkpoint() -> ClusterHost {
    let mut cluster = ClusterHost::with_parent(1);
    cluster.hosts[0].store.checkpoints.request_now(PARENT);
    cluster.run_until(|cluster| has_checkpoint(cluster, PARENT));
    cluster.count(&[PARENT]);
    cluster
}

fn has_checkpoint(cluster: &ClusterHost, shard: ShardId) -> bool {
    cluster.hosts[0].store.checkpoints.scheduler.kept(shard).newest.is_some()
}

fn files(dir: &MemoryDir) -> impl Iterator<Item = CheckpointFile> {
    dir.checkpoints.keys().filter_map(|name| CheckpointFile::parse(name))
}

fn shards_of_files(cluster: &ClusterHost) -> Vec<ShardId> {
    files(&cluster.hosts[0].dir).map(|file| file.shard).collect()
}

fn damaged(mut dir: MemoryDir, shard: ShardId) -> MemoryDir {
    let names: Vec<_> = files(&dir).filter(|file| file.shard == shard).map(|file| file.name()).collect();
    names.iter().for_each(|name| dir.checkpoints.get_mut(name).expect("it was listed")[100] ^= 1);
    dir
}

/// Checks that a start on this disk leads to these shards and counts, and in the end frees all parents.
#[track_caller]
fn assert_recovers(cluster: &mut ClusterHost, mut dir: MemoryDir, shards: &[ShardId], count: i64) {
    (dir.unwritable, dir.reserve_full, cluster.has_background_work) = (None, false, true);
    cluster.restart_from(0, dir).expect("it starts");
    cluster.assert_counts(0, shards, count);
    cluster.run_until(|cluster| {
        cluster.has_freed_parents() && shards_of_files(cluster).iter().all(|one| shards.contains(one))
    });
}

/// Runs until the parents are freed, and returns the disk after each turn that has written to the log.
fn disks_until_freed(cluster: &mut ClusterHost) -> Vec<MemoryDir> {
    let mut disks = vec![cluster.hosts[0].dir.clone()];
    while !(cluster.has_freed_parents() && cluster.hosts[0].store.wal.is_all_durable()) {
        let written = cluster.hosts[0].dir.log.writes.len();
        cluster.run_until(|cluster| cluster.hosts[0].dir.log.writes.len() > written);
        disks.push(cluster.hosts[0].dir.clone());
    }
    disks
}

#[test]
fn a_crash_after_any_log_write_of_a_split_loses_nothing() {
    let test = || {
        let mut cluster = with_checkpoint();
        cluster.order(PARENT);
        let mut disks = Vec::new();
        while cluster.split_nodes().is_empty() {
            cluster.step();
            disks.push(cluster.hosts[0].dir.clone());
        }
        disks.extend(disks_until_freed(&mut cluster));
        disks.into_iter().for_each(|dir| assert_recovers(&mut cluster, dir, &CHILDREN, 2));
    };
    test();
    assert_caught("parents-freed-at-once", test);
}

#[test]
fn a_child_that_splits_before_its_checkpoint_keeps_its_parent() {
    let test = || {
        let mut cluster = with_checkpoint();
        let [lower, upper] = CHILDREN;
        cluster.hosts[0].dir.unwritable = Some(lower);
        cluster.split(PARENT);
        cluster.count(&CHILDREN);
        cluster.run_until(|cluster| has_checkpoint(cluster, upper));
        let [first, second] = cluster.split(lower);
        for dir in disks_until_freed(&mut cluster) {
            assert_recovers(&mut cluster, dir, &[upper, first, second], 3);
        }
    };
    test();
    assert_caught("grandparents-freed-early", test);
}

#[test]
fn a_split_ends_the_checkpoint_of_the_parent_at_any_step() {
    let test = || {
        for steps in 1.. {
            let mut cluster = ClusterHost::with_parent(1);
            cluster.hosts[0].store.checkpoints.request_now(PARENT);
            (0..steps).for_each(|_| cluster.step());
            let is_last = has_checkpoint(&cluster, PARENT);
            cluster.has_background_work = false;
            cluster.split(PARENT);
            cluster.has_background_work = true;
            let dir = cluster.hosts[0].dir.clone();
            let [lower, upper] = CHILDREN;
            cluster.run_until(|cluster| {
                cluster.has_freed_parents() && shards_of_files(cluster) == [lower, lower, upper, upper]
            });
            assert_recovers(&mut cluster, dir, &CHILDREN, 1);
            if is_last {
                return;
            }
        }
    };
    test();
    assert_caught("checkpoint-outlives-its-shard", test);
}

#[test]
fn a_child_with_a_damaged_checkpoint_starts_from_its_parent_while_that_is_kept() {
    let mut cluster = with_checkpoint();
    let [lower, upper] = CHILDREN;
    cluster.hosts[0].dir.unwritable = Some(upper);
    cluster.split(PARENT);
    cluster.count(&CHILDREN);
    cluster.run_until(|cluster| has_checkpoint(cluster, lower));
    let dir = damaged(cluster.hosts[0].dir.clone(), lower);
    assert_recovers(&mut cluster, dir, &CHILDREN, 3);
    cluster.run_until(|cluster| cluster.hosts[0].store.wal.is_all_durable());
    let refusal =
        cluster.restart_from(0, damaged(cluster.hosts[0].dir.clone(), lower)).expect_err("the parent is freed");
    assert!(matches!(refusal, OpenError::NoCheckpoint(shard, ..) if shard == lower) && refusal.is_damage());
}

#[test]
fn a_damaged_checkpoint_of_a_parent_is_repaired_by_those_of_its_children() {
    let mut cluster = with_checkpoint();
    cluster.has_background_work = false;
    cluster.split(PARENT);
    let unrepaired = |cluster: &ClusterHost| cluster.hosts[0].store.scrub_status().unrepaired_files;
    let file = files(&cluster.hosts[0].dir).next().expect("the parent has a checkpoint");
    cluster.input(0, Input::Scrub(ScrubReport::Damaged(ScrubFile::Checkpoint(file), String::new())));
    assert_eq!(unrepaired(&cluster), 1);
    cluster.has_background_work = true;
    cluster.run_until(|cluster| unrepaired(cluster) == 0);
    let dir = damaged(cluster.hosts[0].dir.clone(), PARENT);
    assert_recovers(&mut cluster, dir, &CHILDREN, 2);
}

#[test]
fn on_a_full_disk_a_parent_frees_its_older_checkpoint() {
    let test = || {
        let mut cluster = with_checkpoint();
        cluster.hosts[0].store.checkpoints.request_now(PARENT);
        cluster.run_until(|cluster| cluster.hosts[0].store.checkpoints.scheduler.kept(PARENT).older.is_some());
        cluster.has_background_work = false;
        cluster.split(PARENT);
        assert_eq!(shards_of_files(&cluster), [PARENT; 2]);
        cluster.hosts[0].dir.reserve_full = true;
        cluster.hosts[0].store.checkpoints.scheduler.want_reserve(1 << 30);
        cluster.run_until(|cluster| shards_of_files(cluster) == [PARENT]);
        let dir = cluster.hosts[0].dir.clone();
        assert_recovers(&mut cluster, dir, &CHILDREN, 2);
    };
    test();
    assert_caught("parents-keep-two-checkpoints", test);
}

#[test]
fn the_memory_of_the_children_replaces_that_of_the_parent() {
    let mut cluster = with_checkpoint();
    cluster.split(PARENT);
    let store: &Store = &cluster.hosts[0].store;
    let shards: BTreeSet<_> = store.replicas.iter().map(|replica| replica.shard).collect();
    assert_eq!(shards, BTreeSet::from([ShardId::META, CHILDREN[0], CHILDREN[1]]));
    assert_eq!(store.memory.replica_bytes(), store.replicas.iter().map(|replica| replica.memory().bytes).sum::<u64>());
}
