//! Splits with a node that hangs, or with a distant controller.

use std::thread::sleep;
use std::time::Duration;

use dkc::types::ids::ShardId;

use super::light_clients::{Command, LightClients, Replies};
use super::links::with_round_trip;
use super::report::Report;
use super::site::{ALL, SHARDS, Site, others};
use super::times;
use crate::harness::cluster::Setup;
use crate::harness::server::await_that;

const SHARDS_AFTER: u32 = 192;
const HANG: Duration = Duration::from_secs(4);
const WAIT_MAX: Duration = Duration::from_secs(2);

/// A node hangs when it has logged a split. Each try takes the next node, and every third one a later split.
pub(super) fn hang_on_loopback(report: &mut Report) {
    let attempt = |number: usize| {
        let node = number % ALL.len();
        let splits = 1 << (number / ALL.len() % 7);
        let site = Site::start(report, Setup::default());
        let clients = LightClients::start_with(&site, &others(node), Command::Incr, 24);

        std::thread::scope(|scope| {
            scope.spawn(|| site.begin_splits(SHARDS_AFTER));
            await_that("the node splits", || site.node(node).log().matches("replica split").count() >= splits);
            site.suspend(&[node], || sleep(HANG));
        });

        let replies = clients.stop();
        let what = format!("longest wait when node {} hangs at split {splits}", node + 1);
        report.at_most(&what, replies.longest_wait, WAIT_MAX);
        replies
    };
    (0..times(20)).map(attempt).collect::<Replies>().check_errors(report, &["UNKNOWN"]);
}

/// The controller's node is 150 ms from the other two, which are next to each other.
pub(super) fn distant_controller(report: &mut Report) {
    let site = Site::start_balanced(report, with_round_trip(0));
    let cluster = &site.cluster;

    // The first node is the preferred leader of the meta shard. Any other would hand it over.
    let controller = 0;
    await_that("the first node is the controller", || cluster.led_by(controller).contains(&ShardId::META));
    for near in others(controller) {
        cluster.network.set_round_trip(cluster.id(controller), cluster.id(near), Duration::from_millis(150));
    }

    let clients = LightClients::start_with(&site, &ALL, Command::Incr, 24);
    site.begin_splits(4 * SHARDS);
    site.check_splits_finish(report, 4 * SHARDS);

    let replies = clients.stop();
    replies.check_no_error(report);
    report.at_most("Redis clients: longest wait", replies.longest_wait, WAIT_MAX);
    let has_stayed = cluster.led_by(controller).contains(&ShardId::META);
    report.check("the distant node is still the controller", has_stayed, has_stayed);
    site.print_elections();
}
