//! Cases in which `dkc-bench` offers more than the CPUs or the disks can take.

use std::time::{Duration, Instant};

use serde_json::Value;

use super::light_clients::LightClients;
use super::report::{Report, figure};
use super::seconds;
use super::sick::SLOW_MARK_SECONDS;
use super::site::{ALL, Site};
use crate::harness::cluster::Setup;
use crate::harness::server::{STORES, dkc_bench};

/// The memory that a node reserves beside its counters. The counters of these cases are small.
const RESIDENT_MIB_MAX: u64 = 320 * STORES as u64 + 512;
const LIGHT_WAIT_MAX: Duration = Duration::from_secs(1);
const OVERLOAD_FACTOR: u32 = 5;

/// The result of a `dkc-bench run`.
struct Run(Value);

impl Run {
    fn new(site: &Site, lasts: Duration, flags: &str) -> Run {
        Run::with_keys(site, 100_000, lasts, flags)
    }

    fn with_keys(site: &Site, keys: u64, lasts: Duration, flags: &str) -> Run {
        let line =
            format!("run --json --yes --keys {keys} --prefix heavy --seconds {:.3} {flags}", lasts.as_secs_f64());
        let output = site.tool(dkc_bench()).args(line.split(' ')).output().expect("dkc-bench runs");
        Run(serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("dkc-bench has no result: {output:?}")))
    }

    fn total(&self, name: &str) -> f64 {
        self.0["total"][name].as_f64().expect("a number")
    }

    fn check(&self, report: &mut Report) {
        figure(
            "heavy clients: keys counted",
            format!("{}, {:.0} a second", self.total("keys"), self.total("keys_per_second")),
        );
        figure("heavy clients: keys refused", &self.0["total"]["refused"]);
        report.at_most("heavy clients: keys with an unknown outcome", self.total("unknown") as u64, 0);
        let failures = self.0["failures"].as_array().expect("a list");
        report.at_most("heavy clients: failed connections", failures.len(), 0);
        if let Some(reason) = failures.first() {
            figure("the first reason", reason);
        }
    }
}

/// Checks that the load has done no harm to light clients, leaders and memory.
fn check_backpressure(report: &mut Report, site: &Site, clients: LightClients) {
    let replies = clients.stop();
    replies.check_no_error(report);
    report.at_most("Redis clients: longest wait", replies.longest_wait, LIGHT_WAIT_MAX);
    site.check_no_election(report);
    site.check_no_mark(report);
    let peak = ALL.into_iter().map(|node| site.node(node).peak_resident_bytes() >> 20).max();
    report.at_most("peak memory of a node, MiB", peak.expect("there are nodes"), RESIDENT_MIB_MAX);
}

/// 128 connections offer five times the capacity for a minute.
pub(super) fn overload(report: &mut Report) {
    let site = Site::start_balanced(report, Setup::default());
    let clients = LightClients::start(&site, &ALL);
    let capacity = Run::new(&site, seconds(5), "--warmup 1");
    figure("capacity", format!("{:.0} keys a second", capacity.total("keys_per_second")));
    let rate = f64::from(OVERLOAD_FACTOR) * capacity.total("requests_per_second");
    let began = Instant::now();
    // A run ends when its whole schedule is sent. That takes five times as long under backpressure, but not if requests
    // are refused.
    while let Some(left) = seconds(60).checked_sub(began.elapsed()) {
        let schedule = (left / OVERLOAD_FACTOR).max(seconds(3));
        let run = Run::new(&site, schedule, &format!("--warmup 0 --connections 128 --rate {rate:.0}"));
        run.check(report);
        let share = run.total("keys_per_second") / capacity.total("keys_per_second");
        figure("share of the capacity that is counted", format!("{share:.2} (aim: 0.9) until {:.0?}", began.elapsed()));
    }
    check_backpressure(report, &site, clients);
}

/// A closed loop on one key, which keeps one leader much busier than the other nodes.
pub(super) fn hot_key(report: &mut Report) {
    let site = Site::start_balanced(report, Setup::default());
    Run::with_keys(&site, 1, seconds(SLOW_MARK_SECONDS), "--warmup 0").check(report);
    site.check_no_mark(report);
}

/// A closed loop on disks of 20 MB/s.
pub(super) fn disk_bandwidth(report: &mut Report) {
    let site = Site::start_balanced(report, Setup { faulty_disks: 3, ..Setup::default() });
    ALL.into_iter().for_each(|node| site.disk(node).slow_down(20_000_000, Duration::from_millis(1)));
    let clients = LightClients::start(&site, &ALL);
    Run::new(&site, seconds(20), "--warmup 0 --connections 32 --key-bytes 100").check(report);
    check_backpressure(report, &site, clients);
}

/// An fsync takes 300 ms on one node, under 500 batches a second.
pub(super) fn one_slow_disk(report: &mut Report) {
    let site = Site::start_balanced(report, Setup { faulty_disks: 1, ..Setup::default() });
    site.disk(0).slow_down(125_000_000, Duration::from_millis(300));
    let clients = LightClients::start(&site, &ALL);
    Run::new(&site, seconds(15), "--warmup 0 --rate 500").check(report);
    clients.stop().check_no_error(report);
    site.print_elections();
    figure("shards that the slow node leads", site.cluster.led_by(0).len());
}
