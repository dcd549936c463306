//! A cluster of an earlier release takes the four steps of docs/SECURITY.md from `--insecure` to secure, while clients count.
//! Its nodes are on loopback, so they need `--tls always` to become secure.

use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dkc::client::Options;
use dkc::client::blocking::Client;
use dkc::types::error::ErrorCode;

use super::count_until;
use crate::admin::{get, metric};
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::operator::{SECURE, options};
use crate::harness::server::{TEST_TIMEOUT, await_that, bare_command_of, dkc, stdout};

const NODES: usize = 3;
const KEYS: [&str; 4] = ["plain-1", "plain-2", "web-1", "web-2"];

/// Runs `dkc` without credentials.
fn anonymous_dkc(endpoints: &[String], args: &[&str]) -> Output {
    let mut command = bare_command_of(dkc());
    command.args(["--timeout", &TEST_TIMEOUT.as_secs().to_string(), "--endpoints", &endpoints.join(",")]);
    command.args(args).output().expect("dkc runs")
}

fn admin_port(cluster: &Cluster, node: usize) -> &str {
    cluster.node(node).and_then(|server| server.admin.as_deref()).expect("the node runs")
}

/// Restarts a node with this version. The client has to count while the node is down, and afterwards.
fn restart(cluster: &mut Cluster, node: usize, reader: &mut Client, key: &str) {
    cluster.terminate(node);
    await_increments(reader, key);
    cluster.set_program(node, false);
    cluster.start_node(node);
    await_that("the node is ready", || get(admin_port(cluster, node), "/readyz").0 == 200);
    await_increments(reader, key);
}

fn new_admin(cluster: &Cluster) -> Client {
    cluster.save("admin.pem", &cluster.run(0, &["credentials"]));
    cluster.admin()
}

fn anonymous_connections(cluster: &Cluster) -> f64 {
    (0..NODES).map(|node| metric(admin_port(cluster, node), "dkc_connections_anonymous")).sum()
}

/// Starts a client that increments one key, and checks each new count. The result stops it, and returns its count.
fn start_counting(options: &Options, key: &'static str) -> impl FnOnce() -> Option<i64> + use<> {
    let (client, stop) = (Client::with_options(options), Arc::new(AtomicBool::new(false)));
    let stopped = Arc::clone(&stop);
    let thread = std::thread::spawn(move || count_until(client, key, &stopped));
    move || {
        stop.store(true, Ordering::SeqCst);
        Some(thread.join().expect("every reply was right"))
    }
}

fn await_increments(reader: &mut Client, key: &str) {
    let mut count = || reader.get(&[key]).expect("the cluster serves")[0].unwrap_or(0);
    let before = count();
    await_that("a client counts", || count() > before + 20);
}

#[test]
#[ignore = "it needs the programs of an older version: cargo xtask upgrade"]
fn an_insecure_cluster_becomes_secure_while_clients_count() {
    let setup = Setup { shards: 4, checkpoints: true, older: true, flags: &["--insecure"], ..Setup::default() };
    let mut cluster = Cluster::start(setup);
    let endpoints = cluster.endpoints();
    let plain = Options::new(&endpoints).timeout(TEST_TIMEOUT);
    let anonymous = [KEYS[0], KEYS[1]].map(|key| start_counting(&plain, key));

    // Step 1: upgrade.
    (0..NODES).for_each(|node| restart(&mut cluster, node, &mut Client::with_options(&plain), KEYS[0]));
    stdout(&anonymous_dkc(&endpoints[..1], &["cluster", "finalize"]));

    // Step 2: all clients get credentials.
    let mut admin = new_admin(&cluster);
    cluster.save("web.pem", &cluster.dkc(&["user", "create", "web", "--may", "count"]));
    let web = options(&cluster.credentials("web.pem"));
    let users = [KEYS[2], KEYS[3]].map(|key| start_counting(&web, key));
    await_increments(&mut admin, KEYS[2]);
    assert!(anonymous_connections(&cluster) > 0.0);
    let anonymous_counts = anonymous.map(|stop| stop());
    await_that("no connection is anonymous", || anonymous_connections(&cluster) == 0.0);

    // Step 3: a rolling restart.
    cluster.flags = SECURE;
    for node in 0..NODES {
        assert_eq!(cluster.dkc(&["status"]).status.code(), Some(1), "a node is open");
        restart(&mut cluster, node, &mut admin, KEYS[2]);
    }
    await_that("the cluster is secure", || cluster.dkc(&["status"]).status.success());
    assert_eq!(anonymous_dkc(&endpoints, &["incr", KEYS[0]]).status.code(), Some(3));

    // Step 4: a new key for the operator.
    stdout(&cluster.dkc(&["user", "drop", "operator"]));
    assert_eq!(admin.get(&KEYS).map_err(|error| error.code()), Err(Some(ErrorCode::Unauthenticated)));
    let mut admin = new_admin(&cluster);
    assert!(stdout(&cluster.dkc(&["user", "list"])).contains("web"));
    await_increments(&mut admin, KEYS[2]);

    let counts = [anonymous_counts, users.map(|stop| stop())].concat();
    assert_eq!(admin.get(&KEYS), Ok(counts.clone()), "none is lost or doubled");
    println!("all counted once: {counts:?}");
}
