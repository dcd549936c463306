//! Nodes with many stores are upgraded under load. Their forwarders send parts to nodes of the older version.

use std::sync::atomic::{AtomicBool, Ordering};

use dkc::client::blocking::Client;

use super::finalize;
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::server::{TEST_TIMEOUT, stdout};
use crate::harness::set_on_drop;

/// Counts keys of all shards, and checks their counts and the TopK after each batch. Returns the number of batches.
fn count_everywhere(mut client: Client, stop: &AtomicBool) -> i64 {
    let batch: Vec<(String, i64)> = (0..200).map(|key| (format!("key-{key}"), 1)).collect();
    let mut count = 0;
    while !stop.load(Ordering::SeqCst) {
        count += 1;
        assert_eq!(client.increment_many(&batch).expect("counted").values, [count; 200]);
        assert_eq!(client.top_k(10).expect("read").counts, [count; 10]);
    }
    count
}

#[test]
#[ignore = "it needs the programs of an older version: cargo xtask upgrade"]
fn nodes_of_six_stores_are_upgraded_under_load() {
    const { assert!(6 * 12 > dkc::types::limits::DIRECT_PAIRS_MAX) };
    let mut cluster =
        Cluster::start(Setup { stores: 6, shards: 18, checkpoints: true, older: true, ..Setup::default() });
    let (client, stop) = (cluster.client(TEST_TIMEOUT), AtomicBool::new(false));
    let batches = std::thread::scope(|scope| {
        let load = scope.spawn(|| count_everywhere(client, &stop));
        let stop = set_on_drop(&stop);
        for node in 0..cluster.len() {
            cluster.await_progress();
            cluster.change_program(node, false);
        }
        stdout(&finalize(&cluster, "60"));
        cluster.await_progress();
        drop(stop);
        load.join().expect("every reply was right")
    });
    cluster.await_agreement();
    println!("{batches} batches, all counted once");
}
