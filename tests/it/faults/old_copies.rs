//! A node that is started from an old copy of its data directory must refuse to serve, every time. A node that crashes
//! again and again must never be mistaken for an old copy.

use std::process::Command;
use std::time::{Duration, Instant};

use crate::admin::get;
use crate::faults::wrong_disks::{copy, remembered, remembered_start};
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::server::{TEST_TIMEOUT, await_that, dkc, variable};

/// Adds 1 to each of 40 keys, and returns when all are acknowledged.
fn count(cluster: &Cluster) {
    let mut client = cluster.client(TEST_TIMEOUT);
    for key in 0..40 {
        client.increment(format!("key-{key}"), 1).expect("counted");
    }
}

fn total(cluster: &Cluster) -> i64 {
    let keys: Vec<String> = (0..40).map(|key| format!("key-{key}")).collect();
    cluster.client(TEST_TIMEOUT).get(&keys).expect("read").into_iter().flatten().sum()
}

/// If the old copy served, half of the acknowledged increments would be lost without any error.
#[test]
fn an_old_backup_of_a_node_is_refused_and_the_node_itself_is_not() {
    let mut cluster = Cluster::start(Setup::default());
    count(&cluster);
    cluster.terminate(1);
    let (data, backup) = (cluster.data_dir(1), cluster.data_dir(1).with_extension("backup"));
    copy(&data, &backup);
    cluster.start_node(1);
    cluster.await_agreement();
    await_that("the second start is saved", || remembered_start(&cluster, 2, 1) == 2);
    cluster.kill(2);
    // These are acknowledged by the first two nodes only.
    count(&cluster);
    cluster.kill(1);
    let newest = data.with_extension("newest");
    std::fs::rename(&data, &newest).expect("renamed");
    copy(&backup, &data);
    cluster.kill(0);
    cluster.start_node(2);
    for _ in 0..3 {
        let text = cluster.refusal(1);
        assert!(text.contains("is an old copy of node") && text.contains("used last"), "{text}");
        assert!(text.contains("If that directory is refused too, rebuild the node"), "{text}");
    }
    std::fs::remove_dir_all(&data).expect("removed");
    std::fs::rename(&newest, &data).expect("renamed");
    cluster.start_node(1);
    assert_eq!(total(&cluster), 80);
}

fn await_log(cluster: &Cluster, node: usize, text: &str) {
    await_that(text, || cluster.node(node).expect("it runs").log().contains(text));
}

/// Gives a stopped node a copy of its directory, as a move to a new disk does.
fn move_to_new_disk(cluster: &Cluster, node: usize) {
    let (data, old) = (cluster.data_dir(node), cluster.data_dir(node).with_extension("old"));
    std::fs::rename(&data, &old).expect("renamed");
    copy(&old, &data);
    std::fs::remove_dir_all(&old).expect("removed");
}

const WAITS: &str = "neither votes nor serves until these nodes confirm";
const ACCEPTED: &str = "have accepted this copy";

/// The copy and the node that was down would form a majority without the second half of the increments.
#[test]
fn a_copy_does_not_vote_while_the_only_node_that_knows_its_age_is_down() {
    let mut cluster = Cluster::start(Setup::default());
    count(&cluster);
    cluster.terminate(1);
    cluster.terminate(2);
    let data = cluster.data_dir(2);
    let [backup, newest] = ["backup", "newest"].map(|extension| data.with_extension(extension));
    copy(&data, &backup);
    cluster.start_node(2);
    count(&cluster);
    await_that("the second start is saved", || remembered_start(&cluster, 0, 2) == 2);
    cluster.kill(0);
    cluster.kill(2);
    std::fs::rename(&data, &newest).expect("renamed");
    copy(&backup, &data);

    cluster.start_node(1);
    // A restart does not end the wait.
    for _ in 0..2 {
        cluster.start_node(2);
        await_log(&cluster, 2, WAITS);
        assert!(cluster.client(Duration::from_secs(1)).get(&["key-0"]).is_err());
        let admin = cluster.node(2).and_then(|node| node.admin.as_deref()).expect("it has an admin port");
        assert_eq!(["/livez", "/readyz", "/readyz?balancer"].map(|path| get(admin, path).0), [200, 503, 503]);
        cluster.terminate(2);
    }

    // The node that has met the copy still accepts the original.
    std::fs::remove_dir_all(&data).expect("removed");
    std::fs::rename(&newest, &data).expect("renamed");
    cluster.start_node(2);
    assert_eq!(total(&cluster), 80);
}

#[test]
fn a_cluster_starts_after_all_nodes_have_moved_to_new_disks() {
    let mut cluster = Cluster::start(Setup::default());
    count(&cluster);
    cluster.terminate_all();
    for node in 0..3 {
        move_to_new_disk(&cluster, node);
        cluster.start_node(node);
    }
    count(&cluster);
    (0..3).for_each(|node| await_log(&cluster, node, ACCEPTED));

    // From now on, a majority is enough again.
    (0..3).for_each(|node| cluster.kill(node));
    (0..2).for_each(|node| cluster.start_node(node));
    assert_eq!(total(&cluster), 80);

    // An operator vouches for a copy while a node is lost.
    cluster.terminate(1);
    move_to_new_disk(&cluster, 1);
    cluster.start_node(1);
    await_log(&cluster, 1, WAITS);
    let node = cluster.node(1).expect("it runs");
    let ready = get(node.admin.as_deref().expect("it has an admin port"), "/readyz?verbose").1;
    assert!(ready.contains(WAITS) && !ready.contains("catching up"), "{ready}");
    let status = Command::new(dkc()).args(["status", "--endpoints", &node.address]).output().expect("dkc runs");
    let status = String::from_utf8_lossy(&status.stdout);
    assert!(status.contains(&format!("{WAITS} that the copy is up to date: [3]")), "{status}");
    assert!(status.contains("2 of 3 nodes are reachable") && !status.contains("salvage"), "{status}");
    std::fs::remove_file(cluster.data_dir(1).join("copy-marker.toml")).expect("removed");
    cluster.terminate(1);
    cluster.start_node(1);
    assert_eq!(total(&cluster), 80);
}

/// Scripts and service managers would go on to the next node.
#[test]
fn a_node_that_was_formatted_again_never_says_that_it_is_ready() {
    let mut cluster = Cluster::start(Setup::default());
    count(&cluster);
    cluster.await_agreement();
    cluster.terminate(1);
    let log = cluster.format_again(1).expect("it ends before it is ready");
    assert!(log.contains("was formatted again since it joined the cluster"), "{log}");
}

#[test]
fn a_node_that_is_killed_again_and_again_is_never_taken_for_an_old_copy() {
    let mut cluster = Cluster::start(Setup::default());
    let kills = variable("DKC_KILLS", 6) as usize;
    for number in 0..kills {
        count(&cluster);
        let node = number % 3;
        cluster.kill(node);
        // The node is killed at some point between its start and its first contact with the others.
        cluster.kill_while_it_starts(node, Duration::from_millis(7 * number as u64 % 100));
        cluster.start_node(node);
    }
    cluster.await_agreement();
    assert_eq!(total(&cluster), 40 * kills as i64);
}

/// The sum of the log positions that node 0 has saved of the two others; `None` until it has saved a store of each.
/// After a slow start it also lists its own stores, because a replica without a leader asks all stores in turn.
fn saved_positions(cluster: &Cluster) -> Option<i64> {
    let sum_of = |node| remembered(cluster, 0, node, "position").into_iter().reduce(|sum, position| sum + position);
    Some(sum_of(1)? + sum_of(2)?)
}

/// Only these positions tell a snapshot of a running node from the node itself.
#[test]
fn positions_of_other_nodes_are_saved_while_a_node_runs_and_when_it_stops() {
    let mut cluster = Cluster::start(Setup::default());
    let deadline = Instant::now() + TEST_TIMEOUT;
    let mut saved = None;
    // The first file is written because of new starts, and the second one because of positions alone.
    for _ in 0..2 {
        while saved_positions(&cluster) <= saved {
            assert!(Instant::now() < deadline, "nothing is saved after {saved:?}");
            count(&cluster);
        }
        saved = saved_positions(&cluster);
    }
    cluster.terminate(2);
    count(&cluster);
    // Reads need heartbeats between the two nodes that are left, and those carry the positions.
    assert!(total(&cluster) > 0);
    cluster.terminate(0);
    assert!(saved_positions(&cluster) > saved);
}
