//! A rolling upgrade of a cluster under load. One node is downgraded and upgraded again in between. After `dkc cluster
//! finalize` the older version must refuse to start. Then a fourth node joins, and gets its share.
//!
//! `cargo xtask upgrade` builds the older version and runs this (the variable `DKC_OLDER_PROGRAMS` names the folder
//! with its `dkc-server`).

use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use super::cluster::{Cluster, Setup};
use super::grow::is_settled;
use super::server::{TEST_TIMEOUT, await_that, dkc, stdout};

const CLIENTS: usize = 4;

/// Clients that increment one key each, and check the new count every time.
struct Load {
    stop: Arc<AtomicBool>,
    clients: Vec<JoinHandle<i64>>,
}

impl Load {
    fn start(cluster: &Cluster) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let count = |number: usize| {
            let (mut client, stop) = (cluster.client(TEST_TIMEOUT), Arc::clone(&stop));
            move || {
                let mut count = 0;
                while !stop.load(Ordering::SeqCst) {
                    count += 1;
                    assert_eq!(client.increment(format!("key-{number}"), 1), Ok(count), "each once, and in order");
                }
                count
            }
        };
        let clients = (0..CLIENTS).map(|number| std::thread::spawn(count(number))).collect();
        Load { stop, clients }
    }

    fn finish(self) -> Vec<Option<i64>> {
        self.stop.store(true, Ordering::SeqCst);
        self.clients.into_iter().map(|client| Some(client.join().expect("every answer was right"))).collect()
    }
}

fn finalize(cluster: &Cluster, timeout: &str) -> Output {
    let endpoints = cluster.endpoints().join(",");
    Command::new(dkc())
        .args(["--endpoints", &endpoints, "--timeout", timeout, "cluster", "finalize"])
        .output()
        .expect("dkc runs")
}

/// Adds a fourth node, and waits until each node has about a quarter of the 39 replicas and of the 13 leaders.
fn grow(cluster: &mut Cluster) {
    cluster.join(0, None);
    let (mut client, mut shares) = (cluster.client(TEST_TIMEOUT), Vec::new());
    await_that("four nodes are balanced", || {
        let Ok(status) = client.cluster_status() else { return false };
        shares = status.nodes.iter().map(|node| (node.replicas, node.leaders)).collect();
        is_settled(&status) && shares.len() == 4 && shares.iter().all(|share| matches!(share, (9..=11, 2..=5)))
    });
    println!("a fourth node has joined; replicas and leaders of each node: {shares:?}");
}

#[test]
#[ignore = "it needs the programs of an older version: cargo xtask upgrade"]
fn a_cluster_is_upgraded_under_load_and_no_count_is_wrong() {
    let mut cluster = Cluster::start(Setup { shards: 12, checkpoints: true, older: true, ..Setup::default() });
    let load = Load::start(&cluster);
    cluster.await_progress();
    cluster.change_program(0, false);
    cluster.await_progress();
    let refused = finalize(&cluster, "5");
    let text = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(!refused.status.success() && text.contains("older version"), "{text}");
    println!("one of three is upgraded; finalize says: {}", text.trim());
    cluster.change_program(1, false);
    cluster.await_progress();
    cluster.change_program(0, true);
    cluster.await_progress();
    println!("the first one has gone back");
    cluster.change_program(0, false);
    cluster.await_progress();
    cluster.change_program(2, false);
    cluster.await_progress();
    println!("all are upgraded; finalize says: {}", stdout(&finalize(&cluster, "60")).trim());
    stdout(&finalize(&cluster, "60"));
    cluster.terminate(1);
    cluster.set_program(1, true);
    let text = cluster.refusal(1);
    assert!(text.contains("this server knows 4"), "{text}");
    println!("the older version says: {}", text.trim());
    cluster.set_program(1, false);
    cluster.start_node(1);
    cluster.await_progress();
    grow(&mut cluster);
    let counted = load.finish();
    let keys: Vec<String> = (0..CLIENTS).map(|number| format!("key-{number}")).collect();
    assert_eq!(cluster.client(TEST_TIMEOUT).get(&keys).expect("read"), counted);
    cluster.await_agreement();
    println!("{} increments, all counted once", counted.iter().flatten().sum::<i64>());
}
