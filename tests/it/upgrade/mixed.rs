//! Snapshot transfers under load in a mixed-version cluster, before `finalize`.

use dkc::types::cluster::ClusterChange;
use dkc::types::prng::Prng;

use super::Load;
use crate::admin::metric;
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::server::{TEST_TIMEOUT, await_that};
use crate::resizing::grow::is_settled;

const SHARDS: u32 = 4;
/// Enough keys of 512 bytes for several chunks in each snapshot.
const KEYS: i64 = 12_000;

/// Adds a node with the program that no other node runs, and waits until it has received replicas.
fn join(cluster: &mut Cluster, older: bool) {
    assert!((0..cluster.len()).all(|node| cluster.runs_older(node) != older));
    cluster.set_program(cluster.len(), older);
    let (joined, mut client) = (cluster.join(0, None), cluster.client(TEST_TIMEOUT));
    await_that("the new node has replicas", || {
        let status = client.cluster_status();
        status
            .is_ok_and(|status| is_settled(&status) && status.nodes.get(joined).is_some_and(|node| node.replicas >= 2))
    });
    let admin = cluster.node(joined).and_then(|node| node.admin.as_ref()).expect("it has an admin port");
    let transfers = || metric(admin, "dkc_snapshot_transfers_received_total");
    await_that("the node reports a snapshot transfer", || transfers() > 0.0);
    println!("a node of {} version has received {} snapshots", if older { "the older" } else { "this" }, transfers());
}

/// Restarts each older node with this version.
fn upgrade(cluster: &mut Cluster) {
    let mut client = cluster.client(TEST_TIMEOUT);
    for node in 0..cluster.len() {
        if cluster.runs_older(node) {
            cluster.change_program(node, false);
            await_that("the cluster is whole", || client.cluster_status().is_ok_and(|status| is_settled(&status)));
        }
    }
}

#[test]
#[ignore = "it needs the programs of an older version: cargo xtask upgrade"]
fn snapshots_move_between_the_versions_in_both_directions() {
    let mut cluster = Cluster::start(Setup { shards: SHARDS / 2, checkpoints: true, older: true, ..Setup::default() });
    let (mut client, mut prng) = (cluster.client(TEST_TIMEOUT), Prng::new(1));
    let mut key = || (0..512).map(|_| prng.below(256) as u8).collect();
    let stored: Vec<(Vec<u8>, i64)> = (1..=KEYS).map(|count| (key(), count)).collect();
    for batch in stored.chunks(200) {
        client.increment_many(batch).expect("counted");
    }
    // After a split the keys are in no shard's log, so replicas can only move by snapshot transfers.
    client.change_cluster(cluster.operator_key(), ClusterChange::SetMinShards(SHARDS)).expect("set");
    await_that("the shards are split", || {
        client.cluster_status().is_ok_and(|status| status.shards > SHARDS && is_settled(&status))
    });

    let load = Load::start(&cluster);
    for older in [false, true] {
        join(&mut cluster, older);
        upgrade(&mut cluster);
    }
    let counted = load.finish(&cluster);
    cluster.await_agreement();
    for node in 0..cluster.len() {
        let mut reader = cluster.connect(node);
        for batch in stored.chunks(200) {
            let (keys, counts): (Vec<_>, Vec<_>) = batch.iter().map(|(key, count)| (key, Some(*count))).unzip();
            await_that("a node serves reads", || reader.get(&keys).map(|read| assert_eq!(read, counts)).is_ok());
        }
    }
    println!("{counted} increments, all counted once");
}
