//! Cases with a node that runs badly, and cases that only look so. Clients use the healthy nodes.

use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use dkc::client::ClientError;
use dkc::client::blocking::Client;
use dkc::types::cluster::ClusterChange;
use dkc::types::ids::NodeNumber;

use super::bulk::random_keys;
use super::light_clients::{Command, LightClients, Replies};
use super::links::with_round_trip;
use super::namespace::Namespace;
use super::report::{Report, figure};
use super::site::{ALL, Site, others, time_within};
use super::{seconds, times};
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::operator::SECURE;
use crate::harness::server::{STORES, dkc};

/// A slow node is marked well within this time.
pub(super) const SLOW_MARK_SECONDS: u64 = 30;
const SECOND: Duration = Duration::from_secs(1);
const WAIT_MAX: Duration = Duration::from_secs(2);
const FAILOVER_ERRORS: &[&str] = &["UNKNOWN", "UNAVAILABLE"];
const DISK_BYTES_PER_SECOND: u64 = 125_000_000;
const SLOW_SYNC: Duration = Duration::from_millis(200);
const FIRST_GROUP: u32 = 101;

/// The packets that a node loses.
#[derive(Clone, Copy)]
pub(super) enum Direction {
    Out,
    In,
}

/// Which node is sick.
#[derive(Clone, Copy)]
pub(super) enum Role {
    Controller,
    Other,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Transport {
    Plain,
    /// The packets of a handshake are small enough.
    Tls,
    /// They are lost too, so no new connection opens.
    TlsWithoutHandshakes,
}

impl Role {
    fn node(self, site: &Site) -> usize {
        match self {
            Role::Controller => site.controller(),
            Role::Other => others(site.controller())[0],
        }
    }
}

/// Drops packets between nodes. It drops them on arrival, because the kernel would tell the sender otherwise.
struct Firewall {
    namespace: Namespace,
    peer_ports: [String; 3],
}

impl Firewall {
    /// Starts a cluster in which each connection is tagged with the group of the node that has opened it.
    fn with_site(report: &Report, namespace: Namespace, flags: &'static [&'static str]) -> (Firewall, Site) {
        namespace.run("nft add table ip dkc");
        namespace.run("nft add chain ip dkc tags { type filter hook output priority 0 ; }");
        namespace.run("nft add chain ip dkc drops { type filter hook input priority 0 ; }");
        for group in ALL.map(|node| FIRST_GROUP + node as u32) {
            namespace.run(&format!("nft add rule ip dkc tags ct state new skgid {group} ct mark set {group}"));
        }

        let mut site =
            Site::start_balanced(report, Setup { first_group: Some(FIRST_GROUP), flags, ..Setup::default() });
        let peer_ports = ALL.map(|node| ports_of_stores(&site.cluster.addresses(node)[1]));
        (Firewall { namespace, peer_ports }, site)
    }

    /// Drops a node's larger packets, on the connections that it has accepted and on those that it has opened.
    fn limit(&self, node: usize, direction: Direction, bytes_max: u32) {
        let ports = &self.peer_ports[node];
        let group = FIRST_GROUP + node as u32;
        let rules = match direction {
            Direction::Out => [format!("tcp sport {ports}"), format!("ct mark {group} ct direction original")],
            Direction::In => [format!("tcp dport {ports}"), format!("ct mark {group} ct direction reply")],
        };
        for rule in rules {
            self.namespace.run(&format!("nft add rule ip dkc drops {rule} meta length > {bytes_max} drop"));
        }
    }

    fn heal(&self) {
        self.namespace.run("nft flush chain ip dkc drops");
    }
}

/// The ports of all stores of the node with this address, as a range for `nft`.
fn ports_of_stores(address: &str) -> String {
    let first: u16 = address.rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port");
    format!("{first}-{}", first + STORES - 1)
}

/// Drops the large packets that other nodes send to the node with this peer address.
pub(super) fn drop_large_packets_to(namespace: &Namespace, peer_address: &str) {
    let ports = ports_of_stores(peer_address);
    namespace.run("nft add table ip dkc");
    namespace.run("nft add chain ip dkc drops { type filter hook input priority 0 ; }");
    namespace.run(&format!("nft add rule ip dkc drops tcp dport {ports} meta length > 1400 drop"));
}

/// Repeats a step in another thread while something happens.
fn repeat<T>(mut step: impl FnMut() + Send, meanwhile: impl FnOnce() -> T) -> T {
    std::thread::scope(|scope| {
        // A panic drops it too.
        let running = Arc::new(());
        let watched = Arc::downgrade(&running);
        scope.spawn(move || {
            while watched.strong_count() > 0 {
                step();
            }
        });
        meanwhile()
    })
}

/// Lets nodes run a fifth of the time while something happens.
fn starve<T>(site: &Site, nodes: &[usize], meanwhile: impl FnOnce() -> T) -> T {
    let step = || {
        site.suspend(nodes, || sleep(Duration::from_millis(200)));
        sleep(Duration::from_millis(50));
    };
    repeat(step, meanwhile)
}

fn healthy_endpoints(site: &Site, sick: usize) -> [String; 2] {
    others(sick).map(|node| site.node(node).address.clone())
}

/// One client on each healthy node. Each meets all leaders several times a second.
fn start_clients(site: &Site, sick: usize) -> LightClients {
    LightClients::start_with(site, &others(sick), Command::Incr, 2)
}

fn check_status(report: &mut Report, site: &Site, sick: usize, reason: &str) {
    check_status_says_any(report, site, sick, &[format!("node {} {reason}", sick + 1)]);
}

/// Checks that `dkc status` fails, and prints one of these lowercase texts.
fn check_status_says_any(report: &mut Report, site: &Site, sick: usize, wanted: &[String]) {
    let endpoints = healthy_endpoints(site, sick).join(",");
    let output = site.tool(dkc()).env("DKC_ENDPOINTS", endpoints).arg("status").output().expect("dkc runs");
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let line = printed.lines().find(|line| wanted.iter().any(|text| line.to_lowercase().contains(text)));
    report.check("dkc status names it", line.unwrap_or(&printed).trim(), line.is_some() && !output.status.success());
}

fn check_within(report: &mut Report, what: &str, limit: Duration, is_true: impl FnMut() -> bool) {
    match time_within(limit, is_true) {
        Some(took) => report.at_most(what, took, limit),
        None => report.check(what, format!("more than {limit:?}"), false),
    }
}

/// Watches for this long that a node leads nothing.
fn check_stays_follower(report: &mut Report, site: &Site, sick: usize, time: Duration) {
    let led = time_within(time, || !site.cluster.led_by(sick).is_empty());
    let text = led.map_or_else(|| format!("for {time:?}"), |led| format!("only for {led:.1?}"));
    report.check("it goes on leading nothing", text, led.is_none());
}

/// A node loses its large packets, while each shard gets a large entry every second.
pub(super) fn wrong_mtu(report: &mut Report, direction: Direction, role: Role, transport: Transport) {
    let Some(namespace) = Namespace::enter(report) else { return };
    let mtu = if transport == Transport::Tls { 4_500 } else { 1_500 };
    namespace.run(&format!("ip link set lo mtu {mtu}"));
    let flags = if transport == Transport::Plain { &[] } else { SECURE };
    let (firewall, site) = Firewall::with_site(report, namespace, flags);
    let sick = role.node(&site);

    let batch: Vec<(String, i64)> = random_keys(120_000, 1_000).into_iter().map(|key| (key, 1)).collect();
    let mut client = Client::with_options(&site.cluster.options(&healthy_endpoints(&site, sick), WAIT_MAX));
    client.increment_many(&batch).expect("counted");

    firewall.limit(sick, direction, mtu - 100);
    let began = Instant::now();
    let failover_max = 15 * SECOND;
    let mut last_failure = Duration::ZERO;
    let send_batch = || {
        let sent_after = began.elapsed();
        if client.increment_many(&batch).is_err() {
            last_failure = sent_after;
        }
        sleep(SECOND);
    };
    repeat(send_batch, || {
        let early = start_clients(&site, sick);
        check_within(report, "it leads nothing after", failover_max, || site.cluster.led_by(sick).is_empty());
        sleep(failover_max.saturating_sub(began.elapsed()));
        let late = start_clients(&site, sick);
        early.stop().check_errors(report, FAILOVER_ERRORS);

        // A mark that is not renewed ends 40 s after the last timeout.
        check_stays_follower(report, &site, sick, seconds(40));
        let replies = late.stop();
        replies.check_no_error(report);
        report.at_most("longest wait after the first 15 s", replies.longest_wait, WAIT_MAX);
    });
    report.at_most("the last batch that failed was sent after", last_failure, failover_max);

    if transport == Transport::TlsWithoutHandshakes {
        // A connection on which the node never sent a large packet stays open, so some leaders may still reach it.
        let node = sick + 1;
        let wholly = format!("no leader can reach node {node}");
        let partly = format!("node {node} is running, but other nodes cannot reach it");
        check_status_says_any(report, &site, sick, &[wholly, partly]);
    } else {
        check_status(report, &site, sick, "has connections that deliver no data");
    }
    let drain = ClusterChange::Drain { node: NodeNumber(sick as u32 + 1), micros: 60_000_000 };
    let mut operator = Client::with_options(&site.cluster.options(&healthy_endpoints(&site, sick), 10 * SECOND));
    let drained = operator.change_cluster(site.cluster.operator_key(), drain).map(drop);
    report.check("it can be drained", format!("{drained:?}"), drained.is_ok());
}

/// One of five nodes is replaced, and no large packet reaches its successor. The other nodes have room for its replicas.
pub(super) fn successor_with_wrong_mtu(report: &mut Report) {
    const LOST: usize = 4;
    let Some(namespace) = Namespace::enter(report) else { return };
    namespace.run("ip link set lo mtu 1500");
    let mut cluster = Cluster::start(Setup { nodes: 5, shards: 60, checkpoints: true, ..Setup::default() });
    let mut client = Client::with_options(&cluster.options(&cluster.endpoints()[..LOST], 30 * SECOND));
    let batch: Vec<(String, i64)> = random_keys(2_000_000, 200).into_iter().map(|key| (key, 1)).collect();
    for part in batch.chunks(1_000) {
        client.increment_many(part).expect("counted");
    }

    let [_, peers] = cluster.addresses(LOST);
    cluster.lose(LOST);
    drop_large_packets_to(&namespace, &peers);
    let successor = cluster.join(0, Some(LOST));

    // The meta shard has a replica on each of five nodes, so that one has nowhere else to go.
    let mut replicas = |node: usize| {
        let status = client.cluster_status().ok().filter(|status| status.shards_without_leader == 0)?;
        Some(status.nodes[node].replicas)
    };
    figure("replicas of the lost node", format!("{:?}", replicas(LOST)));
    check_within(report, "the counting shards are repaired after", 150 * SECOND, || {
        replicas(LOST).is_some_and(|count| count <= 1)
    });
    figure("replicas of the successor", format!("{:?}", replicas(successor)));

    namespace.run("nft flush chain ip dkc drops");
    check_within(report, "with a correct MTU, it has its share after", 150 * SECOND, || {
        replicas(LOST) == Some(0) && replicas(successor) >= Some(30)
    });
}

/// Five nodes have a replica of each shard, and no large packet reaches one of them. The others are drained in turn.
pub(super) fn drains_beside_wrong_mtu(report: &mut Report) {
    const HEALTHY: [usize; 4] = [0, 1, 2, 3];
    const SICK: usize = 4;
    let Some(namespace) = Namespace::enter(report) else { return };
    namespace.run("ip link set lo mtu 1500");
    let mut site = Site::start(report, Setup { nodes: 5, copies: 5, ..Setup::default() });
    let [_, peers] = site.cluster.addresses(SICK);
    let cluster = &site.cluster;
    let connect = || Client::with_options(&cluster.options(&cluster.endpoints()[..SICK], 30 * SECOND));

    // Large entries keep the links to the sick node stalled. Until it is marked, batches may fail.
    let batch: Vec<(String, i64)> = random_keys(120_000, 1_000).into_iter().map(|key| (key, 1)).collect();
    let mut client = connect();
    let send_batch = || {
        let _ = client.increment_many(&batch);
        sleep(SECOND);
    };
    drop_large_packets_to(&namespace, &peers);
    repeat(send_batch, || {
        let has_left = || site.marks_logged() > 0 && cluster.led_by(SICK).is_empty();
        check_within(report, "it is marked and leads nothing after", 60 * SECOND, has_left);
        check_stays_follower(report, &site, SICK, 5 * SECOND);

        let clients = LightClients::start(&site, &HEALTHY);
        let mut operator = connect();
        let mut drain = |node: usize, micros| {
            let change = ClusterChange::Drain { node: NodeNumber(node as u32 + 1), micros };
            // A late retry can renew an earlier drain, which then blocks this one until it expires.
            let is_accepted = || match operator.change_cluster(cluster.operator_key(), change.clone()) {
                Ok(_) => true,
                Err(ClientError::Refused { text, .. }) if text.contains("is drained; first run") => false,
                Err(error) => panic!("{change:?}: {error}"),
            };
            time_within(45 * SECOND, is_accepted).expect("the earlier drain expires");
        };
        let mut transfers = 0;
        for node in HEALTHY.into_iter().cycle().take(times(12)) {
            transfers += cluster.led_by(node).len();
            drain(node, 30_000_000);
            time_within(30 * SECOND, || cluster.led_by(node).is_empty()).expect("its leaders leave");
            drain(node, 0);
            sleep(3 * SECOND);
        }
        report.check("leaders that left a drained node", transfers, transfers > 0);
        clients.stop().check_no_error(report);
    });
}

fn check_leaders_leave(report: &mut Report, site: &Site, sick: usize, reason: &str) {
    // On a busy machine, it may also lose its shards by timeouts before it is marked.
    let has_left = || site.marks_logged() > 0 && site.cluster.led_by(sick).is_empty();
    check_within(report, "it is marked and leads nothing after", 60 * SECOND, has_left);
    check_stays_follower(report, site, sick, seconds(5));
    check_status(report, site, sick, reason);
}

fn check_leaders_return(report: &mut Report, site: &Site, sick: usize) {
    check_within(report, "it has recovered, and leads after", 600 * SECOND, || site.cluster.led_by(sick).len() >= 3);
}

/// The controller runs a fifth of the time, and recovers.
pub(super) fn starved(report: &mut Report) {
    let site = Site::start_balanced(report, Setup::default());
    let sick = Role::Controller.node(&site);
    let clients = start_clients(&site, sick);
    starve(&site, &[sick], || check_leaders_leave(report, &site, sick, "gets too little cpu time"));
    check_leaders_return(report, &site, sick);
    clients.stop().check_no_error(report);
}

/// An fsync takes 200 ms on one node, which then recovers.
pub(super) fn slow_disk(report: &mut Report) {
    let site = Site::start_balanced(report, Setup { faulty_disks: 3, ..Setup::default() });
    let sick = Role::Other.node(&site);
    let clients = start_clients(&site, sick);
    site.disk(sick).slow_down(DISK_BYTES_PER_SECOND, SLOW_SYNC);
    check_leaders_leave(report, &site, sick, "has a much slower disk");

    site.disk(sick).slow_down(DISK_BYTES_PER_SECOND, Duration::ZERO);
    check_leaders_return(report, &site, sick);
    clients.stop().check_no_error(report);
}

/// The controller is cut off for 3 s, eight times. In the 8 s after each cut, a node without a mark gets its shards back.
pub(super) fn flapping(report: &mut Report) {
    let Some(namespace) = Namespace::enter(report) else { return };
    let (firewall, site) = Firewall::with_site(report, namespace, &[]);
    let sick = Role::Controller.node(&site);

    let cut = |number: usize| {
        let led = site.cluster.led_by(sick).len();
        let clients = start_clients(&site, sick);
        firewall.limit(sick, Direction::Out, 0);
        firewall.limit(sick, Direction::In, 0);
        sleep(3 * SECOND);
        firewall.heal();

        let replies = clients.stop_after(8 * SECOND);
        figure(&format!("cut {number}"), format!("it led {led} shards; errors: {:?}", replies.errors));
        replies
    };
    (1..=3).map(cut).collect::<Replies>().check_errors(report, FAILOVER_ERRORS);
    (4..).take(times(5)).map(cut).collect::<Replies>().check_no_error(report);
    check_status(report, &site, sick, "was unreachable several times");
}

/// All nodes run a fifth of the time, and each fsync takes 200 ms.
pub(super) fn all_slow(report: &mut Report) {
    let site = Site::start_balanced(report, Setup { faulty_disks: 3, ..Setup::default() });
    ALL.into_iter().for_each(|node| site.disk(node).slow_down(DISK_BYTES_PER_SECOND, SLOW_SYNC));
    let clients = LightClients::start(&site, &ALL);
    starve(&site, &ALL, || sleep(seconds(SLOW_MARK_SECONDS)));
    clients.stop().check_no_error(report);
    site.check_no_mark(report);
}

/// One node is 100 ms from the other two, which are next to each other.
pub(super) fn distant(report: &mut Report) {
    let site = Site::start_balanced(report, with_round_trip(0));
    let cluster = &site.cluster;
    let distant = Role::Other.node(&site);
    for near in others(distant) {
        cluster.network.set_round_trip(cluster.id(distant), cluster.id(near), Duration::from_millis(100));
    }

    start_clients(&site, distant).stop_after(seconds(SLOW_MARK_SECONDS)).check_no_error(report);
    site.check_no_mark(report);
}
