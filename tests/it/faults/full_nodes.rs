//! Nodes that are full of connections, keys or unread replies.

use std::io::Write;
use std::net::TcpStream;
use std::process::Output;

use dkc::client::blocking::{Connection, Surveyor};
use dkc::client::{Credentials, Options};
use dkc::types::error::ErrorCode;
use dkc::wire::client::Reply;

use crate::admin::{get, metric};
use crate::harness::cluster::Cluster;
use crate::harness::operator::options;
use crate::harness::raw::{RawConnection, increment, top};
use crate::harness::redis_client::RedisClient;
use crate::harness::server::{Server, TEST_TIMEOUT, await_that, command, restricted, run_dkc, stdout};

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

    let list = stdout(&cluster.dkc(&["node", "list"]));
    assert_eq!(list.matches("WARNING: Node 2: new clients are refused").count(), 1, "{list}");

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
        let server = Server::start(folder.path(), &["--memory-max=4MiB", "--compress-keys=false"]);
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

#[test]
fn sorted_sets_cause_a_warning_before_the_namespaces_run_out() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &[]);
    let mut client = RedisClient::connect(&server.address);
    let commands = Vec::from_iter((0..896).map(|hour| format!("ZADD recent:{hour} 1 x\r\n").into_bytes()));
    assert!(commands.chunks(64).flat_map(|chunk| client.pipeline(chunk)).all(|reply| reply == ":1"));
    assert_warns(&run_dkc(&server, &["status"]), "896 of 1024 namespaces are in use");
    assert!(get(server.admin.as_ref().unwrap(), "/metrics").1.contains("dkc_warning{kind=\"namespaces\"} 1"));

    assert_eq!(client.ask("DEL recent:0"), ":1");
    assert!(run_dkc(&server, &["status"]).status.success());
}

/// The smallest memory limit that the manual allows.
const MEMORY_BYTES_MAX: u64 = 256 << 20;
/// Its reply has 1 MB.
const LONG_READ: &str = "ZREVRANGE z 0 999\r\n";

/// A server whose counters leave no memory, so that replies get as little as under [`MEMORY_BYTES_MAX`].
fn server_with_long_keys(data_dir: &std::path::Path, stores: &str) -> Server {
    let server = Server::start(data_dir, &[stores, "--memory-max=65536GiB", "--reply-timeout=1h"]);
    let commands = Vec::from_iter((0..1_000).map(|key| format!("ZINCRBY z 1 {key:01000}\r\n").into_bytes()));
    assert!(RedisClient::connect(&server.address).pipeline(&commands).iter().all(|reply| reply == "$1 1"));
    server
}

#[test]
fn stalled_redis_readers_stay_within_the_memory_limit() {
    // The stores share the limit, so it must hold for one as for many.
    for stores in ["--stores=1", "--stores=4"] {
        let folder = tempfile::tempdir().unwrap();
        let server = server_with_long_keys(folder.path(), stores);
        let mut other = RedisClient::connect(&server.address);

        // The last command of a reader shows that all its replies are queued.
        let stall = |number: usize| {
            let mut stream = TcpStream::connect(&server.address).unwrap();
            stream.write_all(format!("{}ZINCRBY z -1 done:{number}\r\n", LONG_READ.repeat(60)).as_bytes()).unwrap();
            stream
        };
        let readers = Vec::from_iter((0..6).map(stall));
        for (number, reader) in readers.iter().enumerate() {
            let closed = format!("address={} ", reader.local_addr().unwrap());
            await_that("the reader is closed or has all replies queued", || {
                other.ask(&format!("ZSCORE z done:{number}")) == "$2 -1" || server.log().contains(&closed)
            });
        }

        // A pipeline that is read only after it has been sent still works.
        let replies = other.pipeline(&vec![LONG_READ.into(); 30]);
        assert!(replies.iter().all(|reply| reply.starts_with("*1000 ")));
        let peak = server.peak_resident_bytes();
        println!("{stores}: {} MiB", peak >> 20);
        assert!(peak <= MEMORY_BYTES_MAX, "{} MiB", peak >> 20);
    }
}

#[test]
fn one_pipeline_may_have_more_replies_than_the_node_has_memory_for() {
    let folder = tempfile::tempdir().unwrap();
    let server = server_with_long_keys(folder.path(), "--stores=2");
    let mut client = RedisClient::connect(&server.address);
    client.send(format!("{}ZINCRBY z -1 queued\r\n{}", LONG_READ.repeat(64), LONG_READ.repeat(40)));
    let mut other = RedisClient::connect(&server.address);
    await_that("the queue is almost full", || other.ask("ZSCORE z queued") == "$2 -1");
    assert_eq!((0..105).filter(|_| client.reply().unwrap().starts_with("*1000 ")).count(), 104);
}

#[test]
fn stalled_native_readers_stay_within_the_memory_limit() {
    let folder = tempfile::tempdir().unwrap();
    let server = server_with_long_keys(folder.path(), "--stores=2");
    let mut other = RawConnection::connect_with_hello(&server.address);
    other.send(&increment(2, 1_000, 1_000));
    assert!(matches!(other.reply(), Some((2, Reply::Increment(_)))));

    // Each reader leaves at least 1 MiB unread, so some number of them exceeds the budget.
    let requests: Vec<u8> = (2..60).flat_map(|id| top(id, 1_000)).collect();
    let mut readers = Vec::new();
    await_that("a reader is closed", || {
        for _ in 0..if readers.len() < 90 { 6 } else { 0 } {
            let mut reader = RawConnection::connect_with_hello(&server.address);
            reader.send(&requests);
            readers.push(reader);
        }
        other.send(&top(3, 10));
        assert!(matches!(other.reply(), Some((3, Reply::TopK(_)))));
        server.log().contains("are nearly used up")
    });
    let peak = server.peak_resident_bytes();
    println!("{} readers: {} MiB", readers.len(), peak >> 20);
    assert!(peak <= MEMORY_BYTES_MAX, "{} MiB", peak >> 20);
}
