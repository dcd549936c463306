//! Cases in which processes or disks stop.

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::light_clients::{LightClients, Replies};
use super::report::{Report, figure};
use super::site::{ALL, Site, others};
use super::times;
use crate::harness::cluster::Setup;
use crate::harness::faulty_disk::Fault;
use crate::harness::server::await_that;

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

/// A node hangs for 4 s in the middle of many splits. The clients of the others must not wait for its return.
pub(super) fn hang_during_splits(report: &mut Report) {
    let (shards, hang) = (192, 4 * SECOND);
    let attempt = |node| {
        let site = Site::start_balanced(report, Setup::default());
        let clients = LightClients::start(&site, &others(node));
        site.begin_splits(shards);
        await_that("the node splits a shard", || site.metric(node, "dkc_replica_splits_total") > 0);
        site.suspend(&[node], || sleep(hang));
        site.check_splits_finish(report, shards);
        let replies = clients.stop();
        report.at_most(&format!("longest wait when node {} hangs", node + 1), replies.longest_wait, hang / 2);
        replies
    };
    ALL.into_iter().cycle().take(times(4)).map(attempt).collect::<Replies>().check_errors(report, FORWARDED);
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
