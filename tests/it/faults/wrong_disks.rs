//! Faults in which a node is started from the wrong disk. It must be refused. Then it is started from the right one.
//!
//! Only nodes that remember a later start refuse an old image, or a disk that was formatted again
//! (see docs/operating/recovery.md). So these two faults are left out unless all others do.

use std::path::Path;
use std::time::{Duration, Instant};

use dkc::node_file::Node;

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::server::await_that;
use crate::harness::writers::Writers;

/// How long a fault waits for the other nodes to save a start. A node that has just left the cluster never does.
const SAVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Copies a directory with all that is in it.
pub(crate) fn copy(from: &Path, to: &Path) {
    std::fs::create_dir(to).expect("created");
    for entry in std::fs::read_dir(from).expect("there").map(|entry| entry.expect("readable")) {
        let there = to.join(entry.file_name());
        match entry.path().is_dir() {
            true => copy(&entry.path(), &there),
            false => drop(std::fs::copy(entry.path(), there).expect("copied")),
        }
    }
}

/// An array in a TOML file. Empty if there is no such file yet.
fn array(file: &Path, name: &str) -> Vec<toml::Value> {
    let table: toml::Table = std::fs::read_to_string(file).unwrap_or_default().parse().expect("TOML");
    table.get(name).and_then(toml::Value::as_array).cloned().unwrap_or_default()
}

/// The `number` or the `position` of each start that a node has saved of another one. It saves them in the background,
/// and only for the stores that it has had a link with.
pub(crate) fn remembered(cluster: &Cluster, by: usize, of: usize, field: &str) -> Vec<i64> {
    let stores = array(&cluster.data_dir(by).join("peers.toml"), "stores");
    let stores = stores.iter().filter(|store| store["node"].as_integer() == Some(cluster.id(of).0 as i64));
    stores.map(|store| store["start"][field].as_integer().expect("a number")).collect()
}

/// The number of the last start of a node that another one has saved, or 0. A store that has had no link with it
/// since then is still listed with an earlier start.
pub(crate) fn remembered_start(cluster: &Cluster, by: usize, of: usize) -> i64 {
    remembered(cluster, by, of, "number").into_iter().max().unwrap_or(0)
}

/// Whether all other nodes soon remember a later start than `start`, for this many `stores` of the node.
fn all_remember_start_after(cluster: &Cluster, node: usize, stores: usize, start: i64) -> bool {
    let remembers =
        |other| remembered(cluster, other, node, "number").iter().filter(|it| **it > start).count() >= stores;
    let since = Instant::now();
    while cluster.present().into_iter().any(|other| other != node && !remembers(other)) {
        if since.elapsed() > SAVE_TIMEOUT {
            return false;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    true
}

fn expect_refusal(cluster: &mut Cluster, node: usize, data: &Path, reason: &str) {
    cluster.kill(node);
    let log = cluster.refusal_from(node, data);
    assert!(log.contains(reason), "node {node} does not say {reason:?}:\n{log}");
    cluster.start_node(node);
}

/// Starts a node from an empty disk.
pub(crate) fn start_empty(cluster: &mut Cluster, node: usize) {
    let disk = tempfile::tempdir().expect("a temporary directory");
    // An invitation is valid for a day. A node checks that by its own clock, before it asks the cluster.
    let is_a_day_ahead = cluster.wrong_clocks.get(&node).is_some_and(|(_, seconds)| *seconds >= 86_400.0);
    let reason = match (cluster.was_invited(node), is_a_day_ahead) {
        (true, true) => "check the clocks of this machine",
        (true, false) => "the invitation was used already",
        (false, _) => "has no node.toml",
    };
    expect_refusal(cluster, node, disk.path(), reason);
}

/// Starts a node from a disk that was wiped and formatted again. Returns false if the fault was left out.
pub(crate) fn start_formatted_again(cluster: &mut Cluster, node: usize) -> bool {
    if !all_remember_start_after(cluster, node, 1, 0) {
        return false;
    }
    let disk = tempfile::tempdir().expect("a temporary directory");
    let data = disk.path().join("data");
    cluster.format(node, &data);
    expect_refusal(cluster, node, &data, "was formatted again");
    true
}

/// Takes an image of a node's disk, lets the node work on for `age`, and starts it from the image. Returns false if the
/// fault was left out.
pub(crate) fn start_from_old_image(cluster: &mut Cluster, node: usize, age: Duration) -> bool {
    let disk = tempfile::tempdir().expect("a temporary directory");
    let image = disk.path().join("data");
    cluster.kill(node);
    copy(&cluster.data_dir(node), &image);
    cluster.start_node(node);
    let starts = array(&image.join("store-000/starts.toml"), "starts");
    let last = starts.last().and_then(|start| start["number"].as_integer()).expect("it has run before");
    // Starts are remembered per store. If one store of the image rejoined, the newer directory would be refused too.
    let stores = Node::read_identity(&image).expect("it is formatted").shape.stores;
    if !all_remember_start_after(cluster, node, stores.into(), last) {
        return false;
    }
    std::thread::sleep(age);
    expect_refusal(cluster, node, &image, "is an old copy of node");
    true
}

/// A short run of random faults may have none of these.
#[test]
fn each_wrong_disk_is_refused_under_load() {
    let mut cluster = Cluster::start(Setup::default());
    let writers = Writers::start(&cluster);
    start_empty(&mut cluster, 0);
    await_that("a node is formatted again", || start_formatted_again(&mut cluster, 1));
    let joined = cluster.join(0, None);
    start_empty(&mut cluster, joined);
    await_that("an image is started", || start_from_old_image(&mut cluster, joined, Duration::ZERO));
    writers.finish();
}
