//! Chaos with logs that wrap, so that faults hit segments that were reused without zero-filling.
//!
//! Such logs cannot serve as the record of a round. Instead, each client checks its own counts after every batch.
//! `cargo xtask chaos --wrapped-logs` runs this for long.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use dkc::client::blocking::Client;
use dkc::runtime::disk::segment_dir::LogDirectory;
use dkc::types::ids::{SegmentEpoch, StoreId};
use dkc::types::limits::WAL_SEGMENT_BYTES_MIN;
use dkc::types::prng::Prng;
use dkc::wal::inspection::{Beginning, beginning};

use super::splits::Splitter;
use super::{CLIENTS, Load, Report, disturb};
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::server::{STORES, TEST_TIMEOUT, await_that, stdout, variable};

/// Longer than other rounds, because a log has to wrap again after each restart.
const ROUND: Duration = Duration::from_secs(120);

/// Increments long keys until told to stop. Each batch adds about 200 kB to the logs.
fn count(mut client: Client, number: u64, load: &Load) {
    let keys: Vec<String> = (0..200).map(|key| format!("{number}:{key:x<1000}")).collect();
    let increments: Vec<_> = keys.iter().map(|key| (key, 1)).collect();
    for count in (1..i64::MAX).take_while(|_| !load.stop.load(Ordering::SeqCst)) {
        client.increment_many(&increments).expect("a majority returns in time");
        assert_eq!(client.get(&keys), Ok(vec![Some(count); keys.len()]), "each once");
        load.answered.fetch_add(1, Ordering::SeqCst);
    }
}

/// Whether a store of a running node writes to a file with stale sectors.
fn is_reusing(cluster: &Cluster, node: usize) -> bool {
    let has_stale_sectors = |store: StoreId, epoch| {
        let mut log = match LogDirectory::open_read_only(&cluster.data_dir(node), store) {
            // The server has renamed a segment while the directory was being listed. The caller polls again.
            Err(error) if error.to_string().contains("No such file or directory") => return false,
            opened => opened.expect("readable").expect("a log"),
        };
        matches!(beginning(&mut log, epoch, WAL_SEGMENT_BYTES_MIN), Ok(Beginning::Header(_, header)) if header.reuse_distance > 0)
    };
    let stores = cluster.connect(node).status().map_or(Vec::new(), |status| status.stores);
    stores.iter().any(|store| has_stale_sectors(store.store, SegmentEpoch(store.segment)))
}

/// Kills all nodes, so that no running replica can hide a lost write. Their files must raise no warning.
fn kill_all(cluster: &mut Cluster, report: &mut Report) {
    (0..cluster.len()).for_each(|node| cluster.kill(node));
    for node in 0..cluster.len() {
        let verified = stdout(&cluster.run(node, &["--verify"]));
        assert!(!verified.contains("damaged bytes"), "{verified}");
        cluster.start_node(node);
        report.kills += 1;
    }
}

fn round(nodes: usize, lasts: Duration, seed: u64, report: &mut Report) {
    let mut prng = Prng::new(seed);
    let stores = variable("DKC_CHAOS_STORES", STORES.into()) as u16;
    let (shards, copies, proxied) = (2 * u32::from(stores), nodes, seed.is_multiple_of(2));
    let mut cluster =
        Cluster::start(Setup { nodes, stores, shards, copies, proxied, checkpoints: true, ..Setup::default() });
    let load = Arc::new(Load::default());
    let spawn = |number| {
        let (client, load) = (cluster.client(TEST_TIMEOUT), Arc::clone(&load));
        std::thread::spawn(move || count(client, number, &load))
    };
    let clients: Vec<_> = (0..CLIENTS).map(spawn).collect();

    let (began, mut splitter) = (Instant::now(), Splitter::new(&cluster, shards, lasts));
    loop {
        // This wait also gives the clients time to check their counts after the last fault.
        (0..nodes).for_each(|node| await_that("the log has wrapped", || is_reusing(&cluster, node)));
        if began.elapsed() > lasts {
            break;
        }
        std::thread::sleep(Duration::from_millis(prng.below(1_000)));
        splitter.split_if_due(&mut prng, report);
        if prng.chance(1, 4) {
            kill_all(&mut cluster, report);
        } else {
            disturb(&mut cluster, nodes, None, &mut prng, report);
        }
    }

    splitter.finish(report);
    load.stop.store(true, Ordering::SeqCst);
    clients.into_iter().for_each(|client| client.join().expect("every count was right"));
    cluster.await_agreement();
    report.answered += load.answered.load(Ordering::SeqCst);
}

#[test]
#[ignore = "writes gigabytes of log: cargo xtask chaos --wrapped-logs"]
fn faults_in_reused_segments_lose_nothing_and_raise_no_alarm() {
    let lasts = Duration::from_secs(variable("DKC_CHAOS_SECONDS", ROUND.as_secs()));
    let nodes = variable("DKC_CHAOS_NODES", 3) as usize;
    let (began, mut report) = (Instant::now(), Report::default());
    for seed in (variable("DKC_CHAOS_SEED", 1)..).take_while(|_| began.elapsed() < lasts) {
        round(nodes, lasts.min(ROUND), seed, &mut report);
        println!("{} s, after seed {seed}: {report:?}", began.elapsed().as_secs());
    }
    assert!(report.answered > 0 && report.splits > 0, "{report:?}");
}
