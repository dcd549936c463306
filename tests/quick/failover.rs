//! Failover: how long clients wait for answers when the leader of their shards crashes, is partitioned, has a disk that
//! hangs, or is stopped gracefully. None of this may return an error to a client.
//!
//! Short by default; `cargo xtask long failover::` measures (variable `DKC_FAILOVERS`). All nodes share the disk
//! of this machine, so each result also says how slow that disk was meanwhile. Nodes with a
//! [`FaultyDisk`](crate::harness::faulty_disk::FaultyDisk) have disks in memory.

use std::ops::Range;
use std::time::{Duration, Instant};

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::faulty_disk::Fault;
use crate::harness::proxy::LinkFault;
use crate::harness::server::{TEST_TIMEOUT, variable};
use crate::harness::writers::{KEYS, Writers};
use crate::probe::DiskProbe;

/// Longer than a leader waits for its disk before it steps down.
const STANDS_STILL: Duration = Duration::from_secs(3);

/// Injects a fault into the node that leads most shards, and removes it, this many times. Prints how long clients had to
/// wait, and returns the shortest of these times. `None` if faulty disks are needed and cannot be mounted here.
fn measure_outage(
    what: &str,
    setup: Setup,
    happens: impl Fn(&mut Cluster, usize),
    heals: impl Fn(&mut Cluster, usize),
) -> Option<Duration> {
    let times = variable("DKC_FAILOVERS", 2);
    let mut cluster = Cluster::start(Setup { shards: 6, checkpoints: true, ..setup });
    if setup.faulty_disks > 0 && cluster.disk(0).is_none() {
        return None;
    }
    let (writers, probe) = (Writers::start(&cluster), DiskProbe::start());
    let mut waits = Vec::new();
    for time in 0..times {
        // Time for the leaders to spread over the nodes again.
        std::thread::sleep(Duration::from_millis(if times > 10 { 6_500 } else { 300 }));
        let victim = (0..3).max_by_key(|&number| cluster.led_by(number).len()).expect("three");
        probe.longest();
        let longest_wait = writers.longest_wait(|| happens(&mut cluster, victim));
        let write = probe.longest();
        if times > 10 {
            println!(
                "{what}, {time}: {} ms (longest write to the machine's disk: {} ms)",
                longest_wait.as_millis(),
                write.as_millis()
            );
        }
        waits.push((longest_wait, write));
        heals(&mut cluster, victim);
    }
    writers.finish();
    waits.sort_unstable();
    let millis = |position: usize| waits[position.min(waits.len() - 1)].0.as_millis();
    println!(
        "{what}, {times} times: the longest wait for an answer of any of {KEYS} keys was {} ms at the median, {} ms at p90, {} ms at most (while the longest write to the machine's disk took {} ms)",
        millis(waits.len() / 2),
        millis(waits.len() * 9 / 10),
        millis(waits.len()),
        waits[waits.len() - 1].1.as_millis()
    );
    Some(waits[0].0)
}

#[test]
fn shards_fail_over_from_a_killed_leader() {
    measure_outage("killed", Setup::default(), Cluster::kill, Cluster::start_node);
}

/// Clients still reach the partitioned leader, and must get their answers elsewhere.
#[test]
fn shards_fail_over_from_a_partitioned_leader() {
    measure_outage(
        "cut off",
        Setup { proxied: true, ..Setup::default() },
        |cluster, victim| cluster.isolate(victim, LinkFault::Stalled),
        |cluster, _| cluster.network.heal(),
    );
}

/// Lets the disks of some nodes hang, for longer than any timeout.
fn hang_disks(cluster: &Cluster, numbers: Range<usize>) {
    let until = Instant::now() + 2 * TEST_TIMEOUT;
    numbers.filter_map(|number| cluster.disk(number)).for_each(|disk| disk.set(Fault::Hanging(until)));
}

fn heal_disks(cluster: &Cluster) {
    (0..cluster.len()).filter_map(|number| cluster.disk(number)).for_each(|disk| disk.set(Fault::None));
}

/// The other replicas have its entries on healthy disks. One of them must become leader.
#[test]
fn shards_fail_over_from_a_leader_with_a_hanging_disk() {
    let setup = Setup { faulty_disks: 3, ..Setup::default() };
    let happens = |cluster: &mut Cluster, victim| {
        hang_disks(cluster, victim..victim + 1);
        // At first it still leads. It must have stepped down by the end of this.
        std::thread::sleep(STANDS_STILL);
    };
    measure_outage("disk still", setup, happens, |cluster, _| heal_disks(cluster));
}

/// As on a shared disk that hangs. Nothing can be answered until the disk works again, and then everything must be.
#[test]
fn a_cluster_recovers_after_all_disks_have_hung() {
    let setup = Setup { faulty_disks: 3, ..Setup::default() };
    let happens = |cluster: &mut Cluster, _| {
        hang_disks(cluster, 0..3);
        std::thread::sleep(STANDS_STILL);
        heal_disks(cluster);
    };
    let shortest = measure_outage("all disks still", setup, happens, |_, _| ());
    assert!(shortest.is_none_or(|shortest| shortest > STANDS_STILL / 2), "what was answered was not durable");
}

#[test]
fn a_node_with_a_failing_disk_stops_and_can_be_restarted() {
    let mut cluster = Cluster::start(Setup { shards: 6, faulty_disks: 1, ..Setup::default() });
    if cluster.disk(0).is_none() {
        return;
    }
    let set = |cluster: &Cluster, fault| cluster.disk(0).expect("it was just seen").set(fault);
    let writers = Writers::start(&cluster);
    let longest_wait = writers.longest_wait(|| {
        set(&cluster, Fault::Failing);
        assert!(!cluster.await_end(0).0.success(), "it says what is wrong");
        set(&cluster, Fault::None);
        cluster.start_node(0);
    });
    writers.finish();
    cluster.await_agreement();
    println!("a failing disk: the longest wait for an answer was {} ms", longest_wait.as_millis());
}

#[test]
fn a_node_with_a_full_disk_transfers_its_leaderships() {
    let cluster = Cluster::start(Setup { shards: 8, faulty_disks: 1, ..Setup::default() });
    let Some(disk) = cluster.disk(0) else { return };
    // A node saves the identities of the others before it connects to them, so that has to happen first.
    let since = Instant::now();
    while (0..3).any(|number| cluster.led_by(number).is_empty()) || cluster.replica_lag(0) > 0 {
        assert!(since.elapsed() < TEST_TIMEOUT, "the leaderships are not spread");
        std::thread::sleep(Duration::from_millis(20));
    }
    disk.set(Fault::Full);
    let mut client = cluster.client(TEST_TIMEOUT);
    // The log first fills the segments that are already allocated.
    let long: Vec<(String, i64)> = (0..900).map(|number| (format!("{number:x<1000}"), 1)).collect();
    let since = Instant::now();
    while !cluster.is_disk_full(0) {
        assert!(since.elapsed() < TEST_TIMEOUT, "the node still has free segments");
        client.increment_many(&long).expect("counted, by a node with free disk space");
    }
    let since = Instant::now();
    while !cluster.led_by(0).is_empty() {
        assert!(since.elapsed() < TEST_TIMEOUT, "the node leads on");
        client.increment_many(&long).expect("counted, by a node with free disk space");
    }
    for number in 0..24 {
        assert_eq!(client.increment(format!("new {number}"), 1).expect("counted"), 1);
    }
    assert_eq!(cluster.led_by(0), [], "and leads nothing again");
}

#[test]
fn a_rolling_restart_causes_no_errors() {
    measure_outage("stopped", Setup::default(), Cluster::terminate, Cluster::start_node);
}
