//! Local reads at a node that was suspended, or has no majority: they may be stale, and report how old their state is.

use std::time::{Duration, Instant};

use dkc::client::blocking::{Client, survey};
use dkc::types::consistency::ReadConsistency;
use dkc::types::keys::PackedKeys;
use dkc::wire::client::{Encoder, GetReply, Reply};
use rustix::process::Signal;

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::raw::RawConnection;
use crate::harness::server::{TEST_TIMEOUT, await_that, run_dkc, stdout};
use crate::harness::time_zones::zone_or_utc;

const KEY: &str = "key";
/// The number of local reads after the node continues. The first ones are answered before it has processed the messages
/// that waited for it.
const READS: usize = 30;

fn ask(raw: &mut RawConnection) {
    let (mut keys, mut bytes) = (PackedKeys::default(), Vec::new());
    keys.push(KEY.as_bytes());
    Encoder::new().get(&mut bytes, 2, &keys, ReadConsistency::Local);
    raw.send(&bytes);
}

fn answer(raw: &mut RawConnection) -> GetReply {
    match raw.reply() {
        Some((_, Reply::Get(reply))) => reply,
        other => panic!("a local read is answered with {other:?}"),
    }
}

/// Suspends a node while others count. Afterwards every local read there must contain what was counted before the age
/// that it reports.
fn suspend_and_read(cluster: &Cluster, number: usize, client: &mut Client) {
    let node = cluster.node(number).expect("it runs");
    let mut raw = RawConnection::connect_with_hello(&node.address);
    let since = Instant::now();
    loop {
        ask(&mut raw);
        if answer(&mut raw).age_micros < u64::MAX {
            break;
        }
        assert!(since.elapsed() < TEST_TIMEOUT, "the node does not learn how old its state is");
    }
    node.send(Signal::STOP);
    let (stopped, mut counted) = (Instant::now(), Vec::new());
    while stopped.elapsed() < Duration::from_secs(1) {
        let count = client.increment(KEY, 1).expect("the others count");
        counted.push((Instant::now(), count));
    }
    let mut asked = Instant::now();
    ask(&mut raw);
    node.send(Signal::CONT);
    for read in 0..READS {
        let GetReply { counts, age_micros, .. } = answer(&mut raw);
        let had_all = asked.checked_sub(Duration::from_micros(age_micros));
        let known = counted.iter().rfind(|(at, _)| had_all.is_some_and(|had_all| *at < had_all));
        let (least, found) = (known.map_or(0, |(_, count)| *count), counts[0]);
        assert!(found >= least, "read {read} says it is {age_micros} us old, finds {found} and lacks {least}");
        asked = Instant::now();
        ask(&mut raw);
    }
}

#[test]
fn a_suspended_node_reports_the_age_of_its_local_reads() {
    let cluster = Cluster::start(Setup { shards: 1, ..Setup::default() });
    let mut client = cluster.client(TEST_TIMEOUT);
    client.increment(KEY, 1).expect("counted");
    for leads in [true, false] {
        let is_it = |number: &usize| cluster.led_by(*number).iter().any(|shard| shard.0 == 1) == leads;

        // No node leads during an election or a transfer of the leadership.
        let since = Instant::now();
        let number = loop {
            if let Some(number) = (0..cluster.len()).find(is_it) {
                break number;
            }
            assert!(since.elapsed() < TEST_TIMEOUT, "one leads, and others follow");
        };
        suspend_and_read(&cluster, number, &mut client);
    }
}

#[test]
fn the_last_node_has_the_true_numbers_and_serves_local_reads_in_a_namespace() {
    let mut cluster = Cluster::start(Setup { shards: 1, ..Setup::default() });
    let dkc =
        |cluster: &Cluster, line: &str| run_dkc(cluster.node(2).expect("it runs"), &Vec::from_iter(line.split(' ')));
    let zone = zone_or_utc("Europe/Berlin");
    stdout(&dkc(&cluster, &format!("namespace create usage --every month --zone {zone} --keep 2")));
    stdout(&dkc(&cluster, "-n usage incr acme 650"));

    // Node 4 replaces node 1, so the position of a node is no longer its number.
    cluster.lose(0);
    let fourth = cluster.join(1, Some(0));
    await_that("node 1 is removed", || {
        let status = dkc(&cluster, "status");
        status.status.success() && !String::from_utf8_lossy(&status.stdout).contains("node 1 ")
    });
    cluster.await_agreement();
    cluster.kill(1);
    cluster.kill(fourth);

    let survey =
        survey(&[cluster.node(2).expect("it runs").address.clone()], Duration::from_secs(5)).expect("it replies");
    let nodes = survey.nodes.iter().map(|node| (node.number.0, node.status.is_ok()));
    assert_eq!(Vec::from_iter(nodes), [(2, false), (3, true), (4, false)]);

    // The month may have ended since the increment.
    let counts = ["", " --at 1h"].map(|at| stdout(&dkc(&cluster, &format!("-n usage{at} top --local"))));
    assert!(counts.iter().any(|top| top.contains("acme") && top.contains("650")), "{counts:?}");
}
