//! The cluster of a case, as its operator sees it.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use dkc::types::cluster::{ClusterChange, ClusterStatus};
use dkc::types::ids::ShardId;
use rustix::process::Signal;

use super::report::Report;
use crate::admin::{get, metric};
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::faulty_disk::FaultyDisk;
use crate::harness::operator::SECURE;
use crate::harness::redis_client::RedisClient;
use crate::harness::server::{Server, bare_command_of};
use crate::harness::tls::{self as secure, Keys};
use crate::resizing::grow::is_settled;

pub(super) const ALL: [usize; 3] = [0, 1, 2];
/// The default of `dkc-server new-cluster`.
pub(super) const SHARDS: u32 = 12;
/// The longest wait for a start, for splits, or for a join.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(90);
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

const ELECTIONS: &str = "dkc_timeout_elections_total";
/// Version 0.1.0 has only this. It also counts transfers of leadership, and the first leaders after a split.
const LEADERSHIPS: &str = "dkc_elections_won_total";

const CREDENTIALS: &str = "admin.pem";

/// A Redis connection, with or without TLS. It takes a command, and returns the reply.
pub(super) type Redis = Box<dyn FnMut(&str) -> String + Send>;

pub(super) struct Site {
    pub(super) cluster: Cluster,
    /// Only if the nodes need TLS and logins.
    keys: Option<Keys>,
    case: &'static str,
    elections_before: u64,
}

/// The nodes but one.
pub(super) fn others(node: usize) -> [usize; 2] {
    [(node + 1) % 3, (node + 2) % 3]
}

/// How long it takes until something is true. `None` after [`CHANGE_TIMEOUT`].
fn time_until(is_true: impl FnMut() -> bool) -> Option<Duration> {
    time_within(CHANGE_TIMEOUT, is_true)
}

/// The same with another timeout.
pub(super) fn time_within(timeout: Duration, mut is_true: impl FnMut() -> bool) -> Option<Duration> {
    let began = Instant::now();
    while !is_true() {
        if began.elapsed() > timeout {
            return None;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Some(began.elapsed())
}

impl Site {
    /// Starts three nodes, and waits for the first reply of each shard. Elections count from then on.
    pub(super) fn start(report: &Report, setup: Setup) -> Site {
        let mut cluster = Cluster::start(Setup { shards: SHARDS, checkpoints: true, default_sizes: true, ..setup });
        let keys = (setup.flags == SECURE).then(|| Keys::of(&cluster.data_dir(0)));
        if let Some(keys) = &keys {
            cluster.servers().into_iter().for_each(|node| drop(keys.log_in(&node.address)));
            cluster.save(CREDENTIALS, &cluster.run(0, &["credentials"]));
            cluster.login = Some(cluster.credentials(CREDENTIALS));
        }

        let mut site = Site { cluster, keys, case: report.case, elections_before: 0 };
        let mut redis = site.redis(0);
        time_until(|| redis("DKC.TOP 1").starts_with('*')).expect("the cluster serves");
        site.await_status(|_| true).expect("the meta shard serves");
        site.elections_before = site.elections().1;
        site
    }

    /// The same, but also waits until the leaders are spread.
    pub(super) fn start_balanced(report: &Report, setup: Setup) -> Site {
        let mut site = Site::start(report, setup);
        site.await_balance();
        site.elections_before = site.elections().1;
        site
    }

    pub(super) fn node(&self, node: usize) -> &Server {
        self.cluster.node(node).expect("it runs")
    }

    pub(super) fn redis(&self, node: usize) -> Redis {
        let address = &self.node(node).address;
        if let Some(keys) = &self.keys {
            let mut client = keys.log_in(address);
            return Box::new(move |command| client.ask(command));
        }
        let mut client = RedisClient::connect(address);
        Box::new(move |command| client.ask(command))
    }

    /// The node that leads the meta shard.
    pub(super) fn controller(&self) -> usize {
        let mut controller = None;
        time_until(|| {
            controller = ALL.into_iter().find(|&node| self.cluster.led_by(node).contains(&ShardId::META));
            controller.is_some()
        });
        controller.expect("there is a controller")
    }

    pub(super) fn disk(&self, node: usize) -> &FaultyDisk {
        self.cluster.disk(node).expect("this case needs root and /dev/fuse")
    }

    fn admin(&self, node: usize) -> &str {
        self.node(node).admin.as_deref().expect("it has an admin port")
    }

    pub(super) fn metric(&self, node: usize, name: &str) -> u64 {
        metric(self.admin(node), name) as u64
    }

    /// A command of `dkc` or `dkc-bench` for this cluster.
    pub(super) fn tool(&self, program: &Path) -> Command {
        let mut command = bare_command_of(program);
        command.env("DKC_ENDPOINTS", self.cluster.endpoints().join(","));
        command.envs(self.keys.as_ref().map(|_| ("DKC_CREDENTIALS", self.cluster.path(CREDENTIALS))));
        command
    }

    /// The name of the figure, and its sum over all nodes.
    fn elections(&self) -> (&'static str, u64) {
        // A busy store may miss a scrape. Its elections must not count as none.
        let of_node = |node| {
            let mut metrics = String::new();
            let scraped = time_until(|| {
                metrics = match &self.keys {
                    Some(keys) => secure::metrics(self.node(node), keys),
                    None => get(self.admin(node), "/metrics").1,
                };
                metrics.lines().any(|line| line.starts_with(LEADERSHIPS))
                    && metrics.lines().any(|line| line == "dkc_stores_unresponsive 0")
            });
            scraped.expect("the stores report their metrics");
            let value = |name| {
                let samples = metrics.lines().filter(|line| line.starts_with(name));
                samples.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).reduce(|sum, count| sum + count)
            };
            match value(ELECTIONS) {
                Some(count) => ("elections", count),
                None => ("elections, with transfers and splits", value(LEADERSHIPS).expect("a number")),
            }
        };
        let counts: Vec<(&str, u64)> = (0..self.cluster.len()).map(of_node).collect();
        (counts[0].0, counts.iter().map(|(_, count)| count).sum())
    }

    /// No node may have been restarted.
    pub(super) fn check_no_election(&self, report: &mut Report) {
        let (what, count) = self.elections();
        report.at_most(what, count - self.elections_before, 0);
    }

    /// How often a controller has logged that a node is sick.
    pub(super) fn marks_logged(&self) -> usize {
        self.cluster.servers().into_iter().map(|node| node.log().matches("sick_node").count()).sum()
    }

    pub(super) fn check_no_mark(&self, report: &mut Report) {
        report.at_most("warnings about a sick node", self.marks_logged(), 0);
    }

    pub(super) fn print_elections(&self) {
        let (what, count) = self.elections();
        super::report::figure(what, count - self.elections_before);
    }

    fn await_status(&self, is_true: impl Fn(&ClusterStatus) -> bool) -> Option<Duration> {
        let mut client = self.cluster.client(STATUS_TIMEOUT);
        time_until(|| client.cluster_status().is_ok_and(|status| is_true(&status)))
    }

    /// Waits until each node is ready, and leads about a third of the shards.
    pub(super) fn await_balance(&self) {
        let has_share = |node| get(self.admin(node), "/readyz").0 == 200 && self.cluster.led_by(node).len() >= 3;
        time_until(|| ALL.into_iter().all(has_share)).expect("the leaders are spread");
    }

    /// Waits until each shard of a new cluster is led by its preferred node, so that no leadership transfer is pending.
    pub(super) fn await_preferred_leaders(&self) {
        time_until(|| self.cluster.has_preferred_leaders(1, SHARDS)).expect("the leaders settle");
    }

    pub(super) fn begin_splits(&self, shards: u32) {
        let (mut client, key) = (self.cluster.client(STATUS_TIMEOUT), self.cluster.operator_key());
        time_until(|| client.change_cluster(key, ClusterChange::SetMinShards(shards)).is_ok()).expect("it is set");
    }

    pub(super) fn check_splits_finish(&self, report: &mut Report, shards: u32) {
        self.check_finishes(report, &format!("splits into {shards} shards finish"), |status| status.shards > shards);
    }

    /// Adds a fourth node, and waits until it has nearly its share, which is three quarters of the shards.
    pub(super) fn join(&mut self, report: &mut Report) -> usize {
        let joined = self.cluster.join(0, None);
        self.check_finishes(report, "a join finishes", |status| {
            status.nodes.get(joined).is_some_and(|node| node.replicas >= status.shards * 2 / 3)
        });
        joined
    }

    fn check_finishes(&self, report: &mut Report, what: &str, is_done: impl Fn(&ClusterStatus) -> bool) {
        let took = self.await_status(|status| is_done(status) && is_settled(status));
        let text = took.map_or_else(|| format!("not in {CHANGE_TIMEOUT:?}"), |took| format!("in {took:.1?}"));
        report.check(what, text, took.is_some());
    }

    /// Suspends nodes while something happens.
    pub(super) fn suspend<T>(&self, nodes: &[usize], meanwhile: impl FnOnce() -> T) -> T {
        nodes.iter().for_each(|&node| self.node(node).send(Signal::STOP));
        let result = meanwhile();
        nodes.iter().for_each(|&node| self.node(node).send(Signal::CONT));
        result
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("network");
        let _ = std::fs::create_dir_all(&folder);
        for node in 0..self.cluster.len() {
            let log = self.cluster.node(node).map(Server::log).unwrap_or_default();
            let _ = std::fs::write(folder.join(format!("{}-{}.log", self.case, node + 1)), log);
        }
    }
}
