//! Cases with slow links between the nodes. Clients are next to their nodes.

use std::time::{Duration, Instant};

use super::bulk::random_keys;
use super::light_clients::{Command, LightClients, Replies};
use super::report::{Report, figure};
use super::site::{ALL, SHARDS, Site, others};
use super::{seconds, times};
use crate::harness::cluster::Setup;
use crate::harness::server::TEST_TIMEOUT;
use crate::harness::slow_link::LinkSpeed;

pub(super) fn with_round_trip(millis: u64) -> Setup {
    Setup { links: Some(LinkSpeed::with_round_trip(millis)), ..Setup::default() }
}

/// Clients count for a minute from the first reply on. Meanwhile latencies are measured, shards split, and a node joins.
pub(super) fn round_trip(report: &mut Report, millis: u64) {
    let (began, round_trip) = (Instant::now(), Duration::from_millis(millis));
    let mut site = Site::start(report, with_round_trip(millis));
    figure("first reply of all shards", format!("after {:.1?}", began.elapsed()));
    let (began, clients) = (Instant::now(), LightClients::start(&site, &ALL));
    let measure = |command| {
        let replies = LightClients::start_with(&site, &ALL, command, 18).stop_after(seconds(4).max(8 * round_trip));
        let round_trips = [10, 50, 90].map(|percent| replies.percentile(percent).div_duration_f64(round_trip));
        figure(&format!("{command:?}, 18 clients: p10, median, p90"), format!("{round_trips:.1?} round trips"));
        replies
    };
    let measured = [Command::Incr, Command::Get, Command::Top].map(measure);
    site.begin_splits(2 * SHARDS);
    site.check_splits_finish(report, 2 * SHARDS);
    site.join(report);
    let replies = clients.stop_after(seconds(60).saturating_sub(began.elapsed()));
    measured.into_iter().chain([replies]).collect::<Replies>().check_no_error(report);
    site.check_no_election(report);
}

/// Each node is stopped gracefully and started again, twice, while clients count on the others.
pub(super) fn rolling_restart(report: &mut Report) {
    let mut site = Site::start_balanced(report, with_round_trip(30));
    let restart = |node| {
        let clients = LightClients::start(&site, &others(node));
        std::thread::sleep(Duration::from_millis(500));
        let began = Instant::now();
        site.cluster.terminate(node);
        let took = began.elapsed();
        site.cluster.start_node(node);
        site.await_balance();
        let replies = clients.stop();
        let errors: u64 = replies.errors.values().sum();
        figure(&format!("restart of node {}", node + 1), format!("stops in {took:.1?}; {errors} errors"));
        replies
    };
    ALL.into_iter().cycle().take(times(6)).map(restart).collect::<Replies>().check_no_error(report);
}

/// A node joins an idle cluster over slow links. All bytes that it is sent are compared with its checkpoints.
pub(super) fn snapshot(report: &mut Report, speed: LinkSpeed) {
    let mut site = Site::start_balanced(report, Setup { proxied: true, ..Setup::default() });
    let mut client = site.cluster.client(TEST_TIMEOUT);
    let increments: Vec<(String, i64)> = random_keys(24_000_000, 200).into_iter().map(|key| (key, 1)).collect();
    for batch in increments.chunks(1_000) {
        client.increment_many(batch).expect("counted");
    }
    // After a split the keys are in no shard's log, so replicas can only move by snapshot transfers.
    site.begin_splits(2 * SHARDS);
    site.check_splits_finish(report, 2 * SHARDS);
    site.cluster.network.slow_down(speed);
    let joined = site.join(report);
    let sent = site.cluster.network.bytes_sent_to(site.cluster.id(joined)) as f64;
    let stores = site.cluster.connect(joined).status().expect("it replies").stores;
    let arrived: f64 = stores.iter().flat_map(|store| &store.shards).map(|shard| shard.checkpoint_bytes as f64).sum();
    let transfers = site.metric(joined, "dkc_snapshot_transfers_received_total");
    let sizes = format!("{transfers}, with {:.1} MB; {:.1} MB were sent", arrived / 1e6, sent / 1e6);
    // Fewer bytes sent would mean that some were not counted.
    report.check("snapshot transfers", sizes, transfers > 0 && sent > 0.95 * arrived);
    report.at_most("bytes sent for a byte of snapshot", sent / arrived, 1.3);
}
