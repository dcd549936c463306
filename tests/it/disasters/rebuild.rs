//! A node of a secure cluster has a damaged log, and gets its data back from its peers. It needs no login for that.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use dkc::runtime::data_dir::node::Node;
use dkc::types::cluster::NodeState;

use crate::harness::cluster::Cluster;
use crate::harness::operator::{SECURE, copy_directory, failure, files, killed_at_rename};
use crate::harness::process::has_failed;
use crate::harness::server::{STORES, Server, await_that, stdout};

/// The node that is damaged.
const DAMAGED: usize = 2;
const KEYS: i64 = 200;
/// The key whose log entry is damaged, and the key of the last entry. Each has its word twice, because the end of a sector
/// may cut one.
const MARKED: &str = "marked marked";
const LAST: &str = "hindmost hindmost";

fn counts() -> Vec<(String, i64)> {
    (1..=KEYS).map(|number| (format!("key {number}"), number)).collect()
}

/// A cluster with counts, whose last node is stopped and does not start.
fn damaged_cluster() -> Cluster {
    let mut cluster = Cluster::with_admin(3, SECURE);
    // The cluster replaces a node after this time, if it is less than 10 seconds.
    stdout(&cluster.dkc(&["cluster", "set", "--dead-after", "5s"]));
    let mut client = cluster.admin();
    client.increment(MARKED, 1).unwrap();
    counts().chunks(20).for_each(|counts| drop(client.increment_many(counts).unwrap()));
    client.increment(LAST, 1).unwrap();
    await_that("the node has the last entry", || find_in_log(&cluster.data_dir(DAMAGED), "hindmost").is_some());
    cluster.terminate(DAMAGED);
    damage(&cluster.data_dir(DAMAGED), "marked");
    assert!(failure(&cluster.command(DAMAGED).output().unwrap()).contains("dkc-server rebuild"));
    cluster
}

/// The segment and the offset at which a text first occurs in the logs.
fn find_in_log(data_dir: &Path, text: &str) -> Option<(PathBuf, u64)> {
    let log = |store| files(&data_dir.join(format!("store-{store:03}/wal")));
    (0..STORES).flat_map(log).find_map(|path| {
        let mut start = vec![0; 1 << 20];
        File::open(&path).ok()?.read_exact_at(&mut start, 0).ok()?;
        let offset = start.windows(text.len()).position(|window| window == text.as_bytes())?;
        Some((path, offset as u64))
    })
}

pub(super) fn damage(data_dir: &Path, text: &str) {
    let (path, offset) = find_in_log(data_dir, text).expect("it was logged");
    File::options().write(true).open(path).unwrap().write_all_at(b"#", offset).unwrap();
}

/// The other nodes cannot admit a successor while one of them is down, too.
fn fail_without_a_majority(cluster: &mut Cluster) {
    cluster.terminate(1);
    let data_dir = cluster.data_dir(DAMAGED);
    let state = || (files(&data_dir.join("store-000")), fs::read(data_dir.join("node.toml")).unwrap());
    let before = state();
    assert!(failure(&cluster.run(DAMAGED, &["rebuild", "--timeout=1s"])).contains("No file was moved"));
    assert!(state() == before && !data_dir.join("replaced").exists());
    cluster.start_node(1);
}

/// Waits until the successor has all replicas, and checks the counts while it is needed for a majority.
fn check_rebuilt(cluster: &mut Cluster) {
    let mut client = cluster.admin();
    await_that("the old files are deleted", || !cluster.data_dir(DAMAGED).join("replaced").exists());
    await_that("the successor has all replicas", || {
        let status = client.cluster_status().unwrap();
        status.splits_pending == 0 && status.nodes[3].replicas == status.shards
    });
    let states: Vec<NodeState> = client.cluster_status().unwrap().nodes.iter().map(|node| node.state).collect();
    assert_eq!(states, [NodeState::Active, NodeState::Active, NodeState::Removed, NodeState::Active]);
    cluster.terminate(0);
    for (key, count) in counts().into_iter().chain([(MARKED.to_owned(), 1), (LAST.to_owned(), 1)]) {
        assert_eq!(client.increment(&key, 1), Ok(count + 1), "{key}");
    }
}

#[test]
fn a_damaged_node_is_rebuilt_once_there_is_a_majority() {
    let mut cluster = damaged_cluster();
    fail_without_a_majority(&mut cluster);
    assert!(stdout(&cluster.run(DAMAGED, &["rebuild"])).contains("is now node 4"));
    let replaced = cluster.data_dir(DAMAGED).join("replaced");
    assert!(find_in_log(&replaced, "hindmost").is_some() && Node::read_identity(&replaced).unwrap().secrets.is_none());
    cluster.start_node(DAMAGED);
    check_rebuilt(&mut cluster);
}

#[test]
#[ignore = "takes long, and needs strace"]
fn a_rebuild_that_is_killed_at_each_step_continues_at_full_size() {
    let mut cluster = damaged_cluster();
    // From now on the successor's identity is saved, so every attempt below is the same request.
    fail_without_a_majority(&mut cluster);
    let (data_dir, before) = (cluster.data_dir(DAMAGED), cluster.path("before"));
    copy_directory(&data_dir, &before);
    let rebuild = || cluster.subcommand(DAMAGED, &["rebuild"]);
    let outcome = || (files(&data_dir), Node::read_identity(&data_dir).unwrap());
    stdout(&rebuild().output().unwrap());
    let expected = outcome();
    let is_killed_at = |nth: &usize| {
        copy_directory(&before, &data_dir);
        has_failed(&killed_at_rename(&rebuild(), *nth).output().expect("strace runs"))
    };
    let steps = (1..).take_while(is_killed_at).inspect(|nth| {
        stdout(&rebuild().output().unwrap());
        assert_eq!(outcome(), expected, "killed at step {nth}");
    });
    assert!(steps.count() >= 10);
    // In the middle of the move; a start continues, too.
    assert!(is_killed_at(&6));
    cluster.start_node(DAMAGED);
    check_rebuilt(&mut cluster);
}

#[test]
#[ignore = "takes long"]
fn a_node_rebuilds_itself_once_a_day_at_full_size() {
    let mut cluster = damaged_cluster();
    let mut command = cluster.command(DAMAGED);
    command.arg("--auto-rebuild");
    // A missing directory is no damage: its disk may not be mounted.
    let (store, aside) = (cluster.data_dir(DAMAGED).join("store-000"), cluster.path("aside"));
    fs::rename(&store, &aside).unwrap();
    failure(&command.output().unwrap());
    assert!(!cluster.data_dir(DAMAGED).join("rebuild.toml").exists());
    fs::rename(&aside, &store).unwrap();
    let successor = Server::await_ready(&mut command);
    check_rebuilt(&mut cluster);
    assert!(successor.terminate().success());
    damage(&cluster.data_dir(DAMAGED), "key 1");
    assert!(failure(&command.output().unwrap()).contains("within the last 24 hours"));
}
