//! Data below the oldest format level that servers run at is migrated when it is opened, whatever interrupts that.
//!
//! `tests/released/clusters/make.sh` makes the clusters.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use dkc::client::Options;
use dkc::client::blocking::Client;
use dkc::runtime::data_dir::node::Node;
use dkc::types::ids::{FormatLevel, Index, ShardId};
use dkc::types::limits::REQUEST_BYTES_MAX;
use dkc::types::status::{ShardStatus, StoreStatus};
use dkc::wire::client::{Encoder, PROTOCOL_VERSION, Request, Status, Welcome, decode_request};
use dkc::wire::frame::Decoder;

use crate::admin::get;
use crate::harness::process::Process;
use crate::harness::server::{Server, TEST_TIMEOUT, await_that, bare_command, command, run_dkc, stdout};
use crate::released::{FIRST, exported, reserve, sorted_lines, start_nodes, unpack};

const CLUSTERS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/clusters");

fn node_command(folder: &Path, node: &str) -> Command {
    let mut command = bare_command();
    command.arg("--data-dir").arg(folder.join(node)).args(["--admin-listen", "127.0.0.1:0"]);
    command
}

fn level_of(data_dir: &Path) -> FormatLevel {
    Node::read_identity(data_dir).expect("a node file").level
}

/// Checks that each node becomes ready, that the cluster has its counts and its session, and that it can still roll back.
fn assert_migrated(folder: &Path, nodes: &[Server; 3]) {
    for node in nodes {
        await_that("the node is ready", || get(node.admin.as_deref().expect("an admin port"), "/readyz").0 == 200);
    }
    stdout(&run_dkc(&nodes[0], &["count", "--session", "nightly", &format!("{CLUSTERS}/lines.txt")]));
    let expected: String = (1..=20).map(|line| format!("line {line},{}\n", if line <= 5 { 2 } else { 1 })).collect();
    nodes.iter().for_each(|node| assert_eq!(exported(node), sorted_lines(&expected)));
    assert_eq!(["node-1", "node-2", "node-3"].map(|node| level_of(&folder.join(node))), [FormatLevel::OLDEST; 3]);

    // No release before level 7 had event ids.
    let event = ["incr", "line 1", "0", "--id", "1"];
    assert_eq!(stdout(&run_dkc(&nodes[1], &event)), "2\n");
}

#[test]
fn a_cluster_is_migrated_when_all_its_nodes_start_and_after_a_half_finished_finalize() {
    for (name, address) in [("level-0", "127.43.6.20:26100"), ("half-finalized", "127.43.6.22:26100")] {
        let _reservation = reserve(address);
        let folder = unpack(&format!("{CLUSTERS}/{name}.tar.gz"));
        let nodes = start_nodes(folder.path());
        assert_migrated(folder.path(), &nodes);
        stdout(&run_dkc(&nodes[0], &["cluster", "finalize"]));
        assert_eq!(level_of(&folder.path().join("node-3")), FormatLevel::NEWEST);
    }
}

#[test]
fn a_cluster_that_is_killed_during_its_migration_completes_it() {
    let _reservation = reserve("127.43.6.21:26100");
    let folder = unpack(&format!("{CLUSTERS}/level-10.tar.gz"));

    // One node has saved the level, but has no majority to raise it.
    let mut alone = Server::await_ready(&mut node_command(folder.path(), "node-1"));
    let options = Options::new(std::slice::from_ref(&alone.address)).timeout(TEST_TIMEOUT);
    let refusal = alone.connect().get(&["line 1"]).expect_err("it is not migrated").to_string();
    assert!(refusal.contains("migrating"), "{refusal}");
    assert!(Client::with_options(&options).status().is_ok());
    alone.kill();

    // All are killed while they elect the leader that raises it.
    drop(start_nodes(folder.path()));
    assert_migrated(folder.path(), &start_nodes(folder.path()));
}

#[test]
fn a_single_server_that_is_killed_once_it_has_saved_the_level_completes_the_migration() {
    let folder = unpack(&format!("{FIRST}/one.tar.gz"));
    let (mut process, _) = Process::spawn(&mut command(folder.path()));
    await_that("the level is saved", || level_of(folder.path()) == FormatLevel::OLDEST);
    process.kill();

    let expected = sorted_lines(&fs::read_to_string(format!("{FIRST}/one.csv")).expect("the export"));
    assert_eq!(exported(&Server::start(folder.path(), &[])), expected);
}

/// Answers one connection like a node of 0.12.0 whose cluster has this level.
fn older_node(listener: &TcpListener, node: &Node, level: FormatLevel) {
    let (mut stream, _) = listener.accept().expect("the node asks");
    let (mut decoder, mut encoder) = (Decoder::new(REQUEST_BYTES_MAX), Encoder::new());
    let meta = ShardStatus { shard: ShardId::META, level, applied_index: Index(9), ..ShardStatus::default() };
    let status = Status {
        server_version: "0.12.0".into(),
        level_newest: FormatLevel::OLDEST,
        stores: vec![StoreStatus { shards: vec![meta], ..StoreStatus::default() }],
        ..Status::default()
    };
    let welcome = Welcome { protocol: PROTOCOL_VERSION, cluster_id: node.cluster, ..Welcome::default() };
    while let Ok(count @ 1..) = stream.read(decoder.space(4096)) {
        decoder.filled(count);
        let mut out = Vec::new();
        while let Some(frame) = decoder.next_frame().expect("frames") {
            match decode_request(frame.kind, frame.payload).expect("a request") {
                Request::Status => encoder.status_reply(&mut out, frame.request_id, &status),
                _ => encoder.welcome(&mut out, frame.request_id, &welcome),
            }
        }
        stream.write_all(&out).expect("the node waits");
    }
}

/// All files below a directory, except the lock.
fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("an entry").path());
    let read = |path: PathBuf| match path.is_dir() {
        true => files(&path),
        false => [(path.clone(), fs::read(path).expect("a file"))].into(),
    };
    paths.filter(|path| !path.ends_with("LOCK")).flat_map(read).collect()
}

#[test]
fn a_node_that_is_upgraded_alone_refuses_and_changes_nothing() {
    let _reservation = reserve("127.43.6.21:26100");
    let folder = unpack(&format!("{CLUSTERS}/level-10.tar.gz"));
    let data_dir = folder.path().join("node-1");
    let (node, before) = (Node::read_identity(&data_dir).expect("a node file"), files(&data_dir));
    let listener = TcpListener::bind("127.43.6.21:26110").expect("the address of node 2");
    let start_beside = |level| {
        std::thread::scope(|scope| {
            scope.spawn(|| older_node(&listener, &node, level));
            Server::await_ready_or_end(&mut node_command(folder.path(), "node-1"))
        })
    };

    let Err(log) = start_beside(FormatLevel(12)) else { panic!("the node has started") };
    for part in ["127.43.6.21:26110 still runs version 0.12.0", "dkc cluster finalize", "stop all nodes"] {
        assert!(log.contains(part), "{log}");
    }
    assert!(files(&data_dir) == before, "the data directory has changed");

    // The cluster was finalized while this node was away.
    assert!(start_beside(FormatLevel::OLDEST).is_ok());
}
