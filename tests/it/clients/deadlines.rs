//! Rate limits hold while leaders are killed, and deadlines survive crashes, snapshot transfers, exports and salvage.

use std::path::Path;
use std::thread::JoinHandle;
use std::time::Duration;

use dkc::client::blocking::Client;
use dkc::client::{BoundedCount, ExpiringCount};
use dkc::types::cluster::ClusterChange;
use dkc::types::ids::NodeNumber;
use serde_json::Value;

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::server::{Server, TEST_TIMEOUT, await_that, bare_command, run_dkc, stdout};

const LIMIT: i64 = 100;
/// Attempts for each key, by all clients together.
const ATTEMPTS: u64 = 128;
const TTL: Duration = Duration::from_secs(3_600);

/// All keys with their counts and deadlines.
fn rows(server: &Server) -> String {
    stdout(&run_dkc(server, &["-o", "json", "list", "--sorted"]))
}

fn rows_of(cluster: &Cluster, node: usize) -> String {
    rows(cluster.node(node).expect("it runs"))
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a temporary path is text")
}

/// Tries each key several times. Returns the key and the new count of each increment that was applied.
fn attempt_all(mut client: Client, keys: u64, rounds: u64) -> Vec<(u64, i64)> {
    let mut applied = Vec::new();
    for key in (0..rounds).flat_map(|_| 0..keys) {
        let reply = client.increment_expiring(format!("key-{key}"), 1, ..=LIMIT, TTL);
        let ExpiringCount { count, time_left } = reply.expect("it gets a reply in time");
        assert!(time_left.is_some(), "key {key} has no deadline");
        match count {
            BoundedCount::Applied(count) => applied.push((key, count)),
            BoundedCount::OutOfBounds(count) => assert_eq!(count, LIMIT),
        }
    }
    applied
}

/// Returns a cluster in which each key has reached its limit while leaders were killed.
fn reach_limits(clients: u64, keys: u64) -> Cluster {
    let mut cluster = Cluster::start(Setup { checkpoints: true, ..Setup::default() });
    let spawn = |_| {
        let client = cluster.client(TEST_TIMEOUT);
        std::thread::spawn(move || attempt_all(client, keys, ATTEMPTS / clients))
    };
    let threads: Vec<_> = (0..clients).map(spawn).collect();
    let kills = cluster.kill_leaders_until(|| threads.iter().all(JoinHandle::is_finished));
    let mut applied: Vec<_> = threads.into_iter().flat_map(|one| one.join().expect("each reply was right")).collect();
    applied.sort_unstable();
    assert!(applied.into_iter().eq((0..keys).flat_map(|key| (1..=LIMIT).map(move |count| (key, count)))));
    println!("{kills} kills: each of {keys} keys has let exactly {LIMIT} of {ATTEMPTS} attempts pass");
    cluster
}

/// Moves all shards of a single server to a new node. A single server keeps no log for followers, so these are snapshot
/// transfers.
fn move_to_new_node(single: &mut Cluster) -> usize {
    single.open_to_others();
    let new = single.join(0, None);
    let (mut client, leave) = (single.client(TEST_TIMEOUT), ClusterChange::Decommission(NodeNumber(1)));
    client.change_cluster(single.operator_key(), leave).expect("the new node can take all shards");
    await_that("the first node has left", || single.has_left(0));
    assert!(single.was_sent_checkpoints(new));
    new
}

/// A move takes seconds, because it waits for the controller.
fn limits_hold_and_deadlines_survive(clients: u64, keys: u64, with_move: bool) {
    let mut cluster = reach_limits(clients, keys);
    let expected = rows_of(&cluster, 0);
    let is_limited = |row: &Value| row["count"] == LIMIT && row["expires_at_millis"].is_u64();
    let parsed = expected.lines().map(|line| serde_json::from_str(line).expect("JSON"));
    assert_eq!(parsed.filter(is_limited).count() as u64, keys, "{expected}");

    (0..3).for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| cluster.start_node(node));
    assert_eq!(rows_of(&cluster, 1), expected, "after kill -9");

    let folder = tempfile::tempdir().expect("a temporary directory");
    let [export, salvaged, restored] = ["export", "salvaged.dkc", "restored"].map(|name| folder.path().join(name));
    stdout(&run_dkc(cluster.node(0).expect("it runs"), &["export", "--all", text(&export)]));
    drop(cluster);
    let mut single = Cluster::start_single(2);
    stdout(&run_dkc(single.node(0).expect("it runs"), &["import", "--all", text(&export)]));
    assert_eq!(rows_of(&single, 0), expected, "after export and import");

    let node = if with_move { move_to_new_node(&mut single) } else { 0 };
    assert_eq!(rows_of(&single, node), expected, "after snapshot transfers");

    single.kill(node);
    let salvage = bare_command().arg("salvage").arg("--data-dir").arg(single.data_dir(node)).arg(&salvaged).output();
    stdout(&salvage.expect("it runs"));
    let server = Server::start(&restored, &[]);
    stdout(&run_dkc(&server, &["restore", text(&salvaged)]));
    assert_eq!(rows(&server), expected, "after salvage and restore");
}

#[test]
fn limits_hold_while_leaders_are_killed_and_deadlines_survive() {
    limits_hold_and_deadlines_survive(16, 6, false);
}

#[test]
#[ignore = "takes long"]
fn limits_hold_while_leaders_are_killed_and_deadlines_survive_at_full_size() {
    limits_hold_and_deadlines_survive(64, 1_000, true);
}
