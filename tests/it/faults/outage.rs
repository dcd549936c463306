//! Many native clients while a cluster has no majority.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::redis_client::RedisClient;
use crate::harness::server::await_that;

const CLIENTS: usize = 60;
const SECOND: Duration = Duration::from_secs(1);

/// How many connections the first node has accepted, with the one that asks.
fn accepted(cluster: &Cluster) -> u64 {
    let info = RedisClient::connect(&cluster.endpoints()[0]).ask("INFO stats");
    let (_, rest) = info.split_once("total_connections_received:").expect(&info);
    rest.split('\\').next().unwrap().parse().unwrap()
}

/// Two of three nodes are down for a minute, while each client counts once a second.
fn clients_back_off(fail: fn(&mut Cluster, usize), recover: fn(&mut Cluster, usize)) {
    let mut cluster = Cluster::start(Setup { stores: 2, shards: 6, ..Setup::default() });
    let (round, counted, is_over) = (AtomicUsize::new(1), AtomicUsize::new(0), AtomicBool::new(false));
    let (connections, recovery) = std::thread::scope(|scope| {
        // Each client reports its first success before the outage, and its first one after it.
        for number in 0..CLIENTS {
            let mut client = cluster.client([1, 10][number % 2] * SECOND);
            let (round, counted, is_over) = (&round, &counted, &is_over);
            scope.spawn(move || {
                let (mut reported, began) = (0, Instant::now());
                while !is_over.load(Ordering::SeqCst) && began.elapsed() < 300 * SECOND {
                    if client.increment(format!("key {number}"), 1).is_ok() && reported < round.load(Ordering::SeqCst) {
                        reported += 1;
                        counted.fetch_add(1, Ordering::SeqCst);
                    }
                    sleep(SECOND);
                }
            });
        }
        await_that("all clients count", || counted.load(Ordering::SeqCst) == CLIENTS);
        sleep(5 * SECOND);

        (1..3).for_each(|node| fail(&mut cluster, node));
        sleep(40 * SECOND);
        let before = accepted(&cluster);
        sleep(20 * SECOND);
        let connections = accepted(&cluster) - before - 1;

        round.store(2, Ordering::SeqCst);
        (1..3).for_each(|node| recover(&mut cluster, node));
        let ended = Instant::now();
        await_that("all clients count again", || counted.load(Ordering::SeqCst) == 2 * CLIENTS);
        is_over.store(true, Ordering::SeqCst);
        (connections, ended.elapsed())
    });

    println!("{connections} connections in the last 20 s; all clients count after {recovery:.1?}");
    assert!(connections <= 6 * 20 && recovery <= 5 * SECOND);
}

#[test]
#[ignore = "takes over a minute"]
fn clients_back_off_while_two_nodes_are_killed() {
    clients_back_off(Cluster::kill, Cluster::start_node);
}

#[test]
#[ignore = "takes over a minute"]
fn clients_back_off_while_two_nodes_hang() {
    clients_back_off(
        |cluster, node| cluster.node(node).unwrap().send(Signal::STOP),
        |cluster, node| cluster.node(node).unwrap().send(Signal::CONT),
    );
}
