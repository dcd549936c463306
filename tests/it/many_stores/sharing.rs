//! The stores of a node share their links to other nodes, and their TopK rounds.

use std::net::SocketAddr;

use dkc::client::blocking::Connection;
use dkc::runtime::config::commands::shards_for;
use dkc::runtime::links::LinkShape;
use dkc::types::error::ErrorCode;

use crate::admin::{metric, samples};
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::redis_client::{RedisClient, array};
use crate::harness::server::{Server, TEST_TIMEOUT, await_that};

/// Connects to the gateway of one store.
fn connect(server: &Server, store: u16) -> Connection {
    let mut address: SocketAddr = server.address.parse().unwrap();
    address.set_port(address.port() + store);
    Connection::connect(&[address.to_string()], TEST_TIMEOUT).unwrap()
}

/// Every gateway sends parts to every shard, for a Redis client and for a native one. Checks all counts, and returns the
/// most sockets that a node has to other nodes.
fn links_under_load(nodes: usize, stores: u16, restriction: Option<&'static str>) -> u64 {
    let shards = shards_for(nodes, stores);
    let cluster = Cluster::start(Setup { nodes, stores, shards, restriction, ..Setup::default() });
    let keys: Vec<String> = (0..4 * shards).map(|key| format!("key-{key}")).collect();
    let batch: Vec<(&str, i64)> = keys.iter().map(|key| (key.as_str(), 1)).collect();
    let pipeline: Vec<Vec<u8>> = keys.iter().map(|key| array(["INCR", key])).collect();
    await_that("all shards have leaders", || cluster.client(TEST_TIMEOUT).top_k(1).is_ok());

    // Redis connections are dealt out to the stores in turn.
    let mut count = 0;
    for server in cluster.servers() {
        for store in 0..stores {
            let reply = connect(server, store).increment(&batch).unwrap();
            let errors: Vec<_> =
                (0..reply.len()).map(|key| reply.outcome(key)).filter(|code| *code != ErrorCode::Ok).collect();
            assert_eq!(errors, [], "store {store} of {}", server.address);
            assert_eq!(reply.values, vec![count + 1; keys.len()]);
            count += 2;
            let replies = RedisClient::connect(&server.address).pipeline(&pipeline);
            assert!(replies.iter().all(|reply| reply.trim() == format!(":{count}")), "{replies:?}");
        }
    }

    // Each store listens on two ports, and the node on the admin port.
    let links =
        cluster.servers().iter().map(|server| server.open_sockets() - 2 * usize::from(stores) - 1).max().unwrap();
    let shape = LinkShape::uniform(nodes, stores, shards, 3);
    println!("{nodes} x {stores}: {links} sockets to other nodes; the formula allows {}", shape.descriptors());
    assert!(links as u64 <= shape.descriptors());
    links as u64
}

#[test]
#[ignore = "writes 7 GiB"]
fn the_links_of_real_clusters_stay_within_the_formula() {
    for (nodes, stores) in [(3, 2), (3, 8), (8, 4), (3, 16)] {
        let links = links_under_load(nodes, stores, None);
        // Direct links would be one connection in each direction for each pair.
        let pairs = (nodes as u64 - 1) * u64::from(stores).pow(2);
        assert!(stores < 16 || links < 2 * pairs, "{links} sockets for {pairs} pairs");
    }
}

#[test]
#[ignore = "writes 9 GiB"]
fn three_nodes_of_64_stores_serve_with_20000_files() {
    let (links, pairs) = (links_under_load(3, 64, Some("cluster-limits")), 2 * 64 * 64);
    assert!(links < pairs / 2, "{links} sockets for {pairs} pairs");
}

/// The rounds for 48 clients that each read 300 top tens, at this many stores.
fn rounds(server: &Server, stores: u16) -> f64 {
    let rounds = || metric(server.admin.as_ref().unwrap(), "dkc_top_rounds_total");
    let before = rounds();
    let clients: Vec<Connection> = (0..48).map(|client| connect(server, client % stores)).collect();
    std::thread::scope(|scope| {
        for mut client in clients {
            scope.spawn(move || (0..300).for_each(|_| assert_eq!(client.top_k(10).unwrap().counts, [1; 10])));
        }
    });
    rounds() - before
}

#[test]
#[ignore = "writes 1 GiB"]
fn top_tens_cost_the_shards_no_more_if_their_clients_are_spread_over_the_stores() {
    let cluster = Cluster::start(Setup { nodes: 1, stores: 16, shards: 32, copies: 1, ..Setup::default() });
    let server = cluster.node(0).unwrap();
    let keys: Vec<(String, i64)> = (0..1_000).map(|key| (key.to_string(), 1)).collect();
    server.connect().increment(&keys).unwrap();

    // The kernel's scheduler decides how many requests meet in a round, so a few pairs are too small a sample.
    let (mut together, mut spread) = (0.0, 0.0);
    for _ in 0..20 {
        together += rounds(server, 1);
        spread += rounds(server, 16);
    }
    println!("rounds: {together} at one store, {spread} at 16");
    assert!(together > 0.0 && spread <= 1.5 * together);

    let by_store = samples(server.admin.as_ref().unwrap(), "dkc_top_rounds_total");
    let runners = by_store.iter().filter(|rounds| **rounds > 0.0).count();
    assert_eq!(runners, 1, "one store runs all rounds of a kind: {by_store:?}");
}
