//! Cases in which processes or disks stop.

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::light_clients::{Command, LightClients, Replies};
use super::links::with_round_trip;
use super::report::{Report, figure};
use super::site::{ALL, Site, others};
use super::times;
use crate::harness::cluster::Setup;
use crate::harness::faulty_disk::Fault;
use crate::harness::server::TEST_TIMEOUT;

const SECOND: Duration = Duration::from_secs(1);
/// A node that fails takes the outcome of the increments with it that were forwarded to it.
const FORWARDED: &[&str] = &["UNKNOWN"];

/// Two nodes pause for 250 ms, ten times, while clients count on the third.
pub(super) fn pauses(report: &mut Report) {
    let site = Site::start_balanced(report, Setup::default());
    let clients = LightClients::start(&site, &[0]);
    for _ in 0..times(10) {
        sleep(SECOND);
        site.suspend(&others(0), || sleep(SECOND / 4));
    }
    clients.stop_after(SECOND).check_no_error(report);
    site.print_elections();
}

/// All disks stall for 1.5 s, five times.
pub(super) fn disk_stalls(report: &mut Report) {
    let site = Site::start_balanced(report, Setup { faulty_disks: 3, ..Setup::default() });
    let (clients, stall) = (LightClients::start(&site, &ALL), Duration::from_millis(1_500));
    for _ in 0..times(5) {
        sleep(stall);
        ALL.into_iter().for_each(|node| site.disk(node).set(Fault::Hanging(Instant::now() + stall)));
        sleep(stall);
    }
    clients.stop_after(SECOND).check_no_error(report);
    site.print_elections();
}

/// A node is killed while an fsync takes 300 ms on all disks.
pub(super) fn election_on_slow_disks(report: &mut Report) {
    let sync = Duration::from_millis(300);
    let mut site = Site::start_balanced(report, Setup { faulty_disks: 3, ..Setup::default() });
    // The limit below is for one election. A leadership transfer that is left over from startup would add another.
    site.await_preferred_leaders();
    ALL.into_iter().for_each(|node| site.disk(node).slow_down(125_000_000, sync));
    let clients = LightClients::start(&site, &others(0));
    sleep(2 * SECOND);
    site.cluster.kill(0);
    let replies = clients.stop_after(8 * SECOND);
    replies.check_errors(report, FORWARDED);
    // The lost attempt, the candidate's vote, the voter's, the leader's first entry, and the increment. Each may wait for
    // an fsync that is under way.
    report.at_most("longest wait, in fsyncs", replies.longest_wait.div_duration_f64(sync), 10.0);
}

/// A leader hangs for 4 s just after it has split a shard. The clients of the other nodes must not wait for its return.
/// The delay of the links makes it likely that requests for the parent are in flight then.
pub(super) fn hang_during_splits(report: &mut Report) {
    let (shards, hang) = (192, 4 * SECOND);
    let attempt = |_| {
        let site = Site::start(report, with_round_trip(30));
        let mut clients = Vec::from(ALL.map(|node| LightClients::start_with(&site, &[node], Command::Incr, 24)));
        sleep(SECOND);
        let leader = std::thread::scope(|scope| {
            scope.spawn(|| site.begin_splits(shards));
            let leader = first_to_split(&site);
            site.suspend(&[leader], || sleep(hang));
            leader
        });
        clients.remove(leader).stop();
        let replies: Replies = clients.into_iter().map(LightClients::stop).collect();
        report.at_most(&format!("longest wait when node {} hangs", leader + 1), replies.longest_wait, hang / 2);
        site.check_splits_finish(report, shards);
        replies
    };
    (0..times(3)).map(attempt).collect::<Replies>().check_errors(report, FORWARDED);
}

/// Waits until a node logs a split, and has had a moment to tell its followers.
fn first_to_split(site: &Site) -> usize {
    let began = Instant::now();
    loop {
        let node = ALL.into_iter().find(|&node| site.node(node).log().contains("replica split"));
        sleep(Duration::from_millis(3));
        match node {
            Some(node) => return node,
            None => assert!(began.elapsed() < TEST_TIMEOUT, "no node logs a split"),
        }
    }
}

/// The longest wait of the other nodes' clients when a node fails. The times are no conditions.
pub(super) fn failover(report: &mut Report) {
    let mut site = Site::start(report, Setup::default());
    let mut measure = |what: &str, fail: fn(&mut Site, usize) -> Replies| {
        let attempt = |node| {
            site.await_balance();
            fail(&mut site, node)
        };
        let attempts: Vec<Replies> = ALL.into_iter().cycle().take(times(3)).map(attempt).collect();
        figure(what, format!("{:.2?}", attempts.iter().map(|replies| replies.longest_wait).collect::<Vec<_>>()));
        attempts
    };
    let killed = measure("failover after kill -9", |site, node| {
        let clients = LightClients::start(site, &others(node));
        sleep(SECOND / 2);
        site.cluster.kill(node);
        let replies = clients.stop_after(2 * SECOND);
        site.cluster.start_node(node);
        replies
    });
    let busy = measure("failover after a hang under load (aim: 1 s)", |site, node| {
        let clients = LightClients::start(site, &others(node));
        sleep(SECOND / 2);
        site.suspend(&[node], || clients.stop_after(2 * SECOND))
    });
    let idle = measure("failover after a hang when idle (aim: 2 s)", |site, node| {
        sleep(3 * SECOND);
        site.suspend(&[node], || LightClients::start(site, &others(node)).stop_after(3 * SECOND))
    });
    [killed, busy, idle].into_iter().flatten().collect::<Replies>().check_errors(report, &["UNKNOWN", "UNAVAILABLE"]);
}
