//! What commands and logs say while a cluster has no majority.

use std::io::{BufRead, BufReader};
use std::process::{Output, Stdio};

use serde_json::Value;

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::operator::SECURE;
use crate::harness::redis_client::RedisClient;
use crate::harness::server::{await_that, bare_command_of, dkc};
use crate::harness::tls::{Keys, TlsStream};

fn start() -> Cluster {
    Cluster::with_login(Setup { stores: 2, shards: 6, flags: SECURE, ..Setup::default() })
}

/// Standard output and standard error.
fn said(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

fn log(cluster: &Cluster, number: usize) -> String {
    cluster.node(number).expect("it runs").log()
}

#[test]
#[ignore = "waits for several timeouts"]
fn every_command_and_the_log_report_the_loss_of_two_nodes() {
    let mut cluster = start();
    cluster.await_progress();
    await_that("an election is logged", || (0..3).any(|node| log(&cluster, node).contains("became the leader")));

    // A closed pipe ends the watch if the test fails.
    let mut command = bare_command_of(dkc());
    command.env("DKC_CREDENTIALS", cluster.path("admin.pem")).args(["status", "--watch"]).stderr(Stdio::null());
    let mut watch = command.stdout(Stdio::piped()).spawn().expect("dkc runs");
    let mut lines = BufReader::new(watch.stdout.take().expect("piped")).lines().map(|line| line.expect("text"));
    let mut shows = |text: &str| lines.by_ref().take(500).any(|line| line.contains(text));
    assert!(shows("each with 3 replicas"));
    (1..3).for_each(|node| cluster.kill(node));
    assert!(shows("1 of 3 nodes is reachable"));
    await_that("the log names both nodes", || {
        let text = log(&cluster, 0);
        let names = |node: &str| text.lines().any(|line| line.contains("process has ended") && line.contains(node));
        names(" node=2 ") && names(" node=3 ")
    });

    let listed = cluster.dkc(&["node", "list", "-o", "json", "--timeout", "10s"]);
    assert_eq!(listed.status.code(), Some(3), "{listed:?}");
    let list: Value = serde_json::from_slice(&listed.stdout).expect("JSON");
    assert_eq!([0, 1, 2].map(|node| &list["nodes"][node]["condition"]), ["reachable", "unreachable", "unreachable"]);
    for line in ["node list -o csv", "cluster plan --without 3", "user list"] {
        let output = cluster.dkc(&line.split(' ').chain(["--timeout", "10s"]).collect::<Vec<_>>());
        assert!(output.status.code() == Some(3) && output.stdout.is_empty(), "{output:?}");
        assert!(said(&output).contains("no majority: 7 of 7 shards have no leader; 1 of 3 nodes"), "{output:?}");
    }

    cluster.kill(0);
    assert!(shows("the state of the cluster is UNKNOWN"));
    (0..3).for_each(|node| cluster.start_node(node));
    assert!(shows("each with 3 replicas"));
    watch.kill().expect("it runs");
    watch.wait().expect("it ends");
}

#[test]
#[ignore = "waits for several timeouts"]
fn a_cluster_that_has_not_formed_blames_neither_the_token_nor_ntp() {
    // Nobody remembers the first run of these nodes.
    let mut cluster = start();
    (0..3).for_each(|node| cluster.kill(node));
    std::fs::remove_dir_all(cluster.data_dir(0)).expect("removed");
    cluster.format(0, &cluster.data_dir(0));
    cluster.start_node(0);

    await_that("the node warns", || said(&cluster.dkc(&["status"])).contains("check the peer ports"));
    for line in ["status", "incr a", "node list"] {
        let said = said(&cluster.dkc(&line.split(' ').chain(["--timeout", "5s"]).collect::<Vec<_>>()));
        assert!(said.contains("has not reached a majority"), "{said}");
        assert!(!said.contains("token") && !said.contains("NTP"), "{said}");
    }
    let (keys, token) = (Keys::of(&cluster.data_dir(0)), cluster.credentials("admin.pem").token.expect("a login"));
    let mut redis = RedisClient::over(TlsStream::connect(&cluster.endpoints()[0], &keys.connector));
    assert!(redis.ask(&format!("AUTH {token}")).starts_with("-LOADING this node has not reached a majority"));
    await_that("the log has the node's number", || log(&cluster, 0).contains("will retry node=3 "));
}
