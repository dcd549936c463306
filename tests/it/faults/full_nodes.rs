//! Nodes that are full of connections, keys or unread replies.

use std::process::Output;

use dkc::client::blocking::{Connection, Surveyor};
use dkc::client::{Credentials, Options};
use dkc::types::error::ErrorCode;

use crate::admin::{get, metric};
use crate::back_ends::restricted;
use crate::harness::cluster::Cluster;
use crate::harness::operator::options;
use crate::harness::redis_client::RedisClient;
use crate::harness::server::{Server, TEST_TIMEOUT, await_that, command, run_dkc};

fn assert_warns(status: &Output, warning: &str) {
    let text = String::from_utf8_lossy(&status.stdout);
    assert!(text.contains(warning) && !text.contains("UNREACHABLE") && status.status.code() == Some(1), "{status:?}");
}

#[test]
fn a_node_without_free_descriptors_tells_its_operator() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::await_ready(restricted("few-files", &command(folder.path())).arg("--stores=2"));
    let admin = server.admin.as_ref().unwrap();
    assert!(run_dkc(&server, &["status"]).status.success());

    // A leaking application never closes a connection, not even a refused one.
    let mut leaked = Vec::new();
    let mut refused = 0;
    while refused < 50 {
        let mut client = RedisClient::connect(&server.address);
        refused += u32::from(client.ask("PING") != "+PONG");
        leaked.push(client);
    }

    let warning = "new clients are refused: the limit of open files allows 77 client connections";
    assert_warns(&run_dkc(&server, &["status"]), warning);
    await_that("the warning is logged", || server.log().contains("the limit of open files allows 77 client"));
    assert_eq!(metric(admin, "dkc_connections_refused_total"), 50.0);
    assert!(get(admin, "/metrics").1.contains("dkc_warning{kind=\"connections\"} 1"));

    let error = Connection::connect(std::slice::from_ref(&server.address), TEST_TIMEOUT).unwrap_err();
    assert!(
        error.code() == Some(ErrorCode::Overloaded) && error.to_string().contains("too many connections"),
        "{error}"
    );
}

#[test]
fn a_full_secure_node_tells_its_status_only_after_a_login() {
    let cluster = Cluster::with_admin(3, &["--member", "--tls=always", "--connections-max=4"]);
    let options = options(&cluster.credentials("admin.pem"));
    let second = &cluster.endpoints()[1..2];
    let mut leaked = Vec::new();
    await_that("the second node is full", || match Connection::open(&options.clone().with_endpoints(second)) {
        Ok(connection) => {
            leaked.push(connection);
            false
        }
        Err(error) => error.code() == Some(ErrorCode::Overloaded) && leaked.len() == 4,
    });

    // The full node is asked as one of the others, and as the first.
    let warning = "WARNING from node 2: new clients are refused: --connections-max allows 4 connections";
    assert_warns(&cluster.dkc(&["status"]), warning);
    assert_warns(&cluster.dkc(&["--endpoints", &second[0], "status"]), warning);

    // A watcher goes on although the node closes each of its connections.
    let mut surveyor = Surveyor::new(options.clone());
    for _ in 0..4 {
        assert!(surveyor.survey().unwrap().nodes[1].status.is_ok());
    }

    let trusted = cluster.credentials("admin.pem");
    let stranger = Options::new(second).timeout(TEST_TIMEOUT).credentials(&Credentials::new(trusted.ca)).unwrap();
    let nodes = Surveyor::new(stranger).survey().unwrap().nodes;
    assert_eq!(nodes[0].status.as_ref().unwrap_err().code(), Some(ErrorCode::Unauthenticated));
}

#[test]
fn full_memory_names_the_largest_namespace() {
    for (filled, named) in [("ZINCRBY large 1", "\"large\""), ("INCR", "the default one")] {
        let folder = tempfile::tempdir().unwrap();
        let server = Server::start(folder.path(), &["--stores=1", "--memory-max=4MiB", "--compress-keys=false"]);
        let mut client = RedisClient::connect(&server.address);
        for namespace in ["early", "large", "late"] {
            assert_eq!(client.ask(&format!("ZINCRBY {namespace} 1 a")), "$1 1");
        }

        let is_refused = |batch: u32| {
            let commands = Vec::from_iter((0..100).map(|key| format!("{filled} {batch}:{key:0990}\r\n").into_bytes()));
            client.pipeline(&commands).iter().any(|reply| reply.starts_with('-'))
        };
        assert!((0..100).any(is_refused));
        assert_warns(&run_dkc(&server, &["status"]), &format!("The largest namespace is {named}, with "));
    }
}
