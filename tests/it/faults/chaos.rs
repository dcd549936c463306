//! Real clusters under faults: nodes are killed, suspended and partitioned, their disks fail, and they are started from
//! wiped disks and old images, while clients send requests. In every second round nodes also join and leave the cluster,
//! and lose their disks for ever. No acknowledged increment may be lost, none may count twice, and no read may be stale.
//!
//! All through each round the shards split, so that faults hit splits that are under way.
//!
//! Single links are cut, too, and then every node must go on serving. If libfaketime is installed,
//! a minority of the nodes is restarted with clocks that are hours to years off. Counts in periods
//! and keys with a TTL must not suffer from that (`periods`, `limits`).
//!
//! With the variable `DKC_OLDER_PROGRAMS`, an earlier release begins every third round. Nodes change their program between
//! the faults, and halfway through the round the upgrade is finalized.
//!
//! Every answer is checked against the logs that the nodes leave, with the checks of the simulator. Short by default;
//! `cargo xtask chaos --minutes 60` runs for long (variables `DKC_CHAOS_SECONDS`, `DKC_CHAOS_NODES`,
//! `DKC_CHAOS_STORES` and `DKC_CHAOS_SEED`). `DKC_CHAOS_ROUND_TRIP_MILLIS` and `DKC_CHAOS_MBIT` make all links slow.
//! `DKC_CHAOS_TLS=1` turns on TLS and logins. The proxies cannot read such links, so no link is cut then.

mod limits;
mod periods;
mod splits;
mod wrapped;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use dkc::client::blocking::Client;
use dkc::client::core::{Answer, Delivery};
use dkc::client::{ClientError, Namespace};
use dkc::types::cluster::{ClusterChange, ClusterSettings, ClusterStatus, NodeState};
use dkc::types::ids::{FormatLevel, Micros, NodeNumber, ShardId};
use dkc::types::operator::OperatorKey;
use dkc::types::prng::Prng;
use dkc::types::update::Update;
use dkc_sim::audit::{Audit, ClientRequest, Workload};
use rustix::process::Signal;

use crate::faults::chaos::splits::Splitter;
use crate::faults::wrong_disks;
use crate::harness::cluster::{Cluster, REPLACED_AFTER_MICROS, Setup};
use crate::harness::faulty_disk::Fault;
use crate::harness::operator::SECURE;
use crate::harness::proxy::LinkFault;
use crate::harness::server::{STORES, TEST_TIMEOUT, await_that, faketime, older_server, variable};
use crate::harness::slow_link::LinkSpeed;

/// The length of a round. At its end the whole logs are read into memory.
const ROUND: Duration = Duration::from_secs(40);
const CLIENTS: u64 = 4;
/// Long enough for every request, because most nodes are up most of the time.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The least time between two reads of a window by one client. The check of each one goes through the whole log.
const WINDOW_INTERVAL: Duration = Duration::from_secs(1);

/// This many nodes more than at first a cluster has at most.
const JOINED_MAX: usize = 2;
/// The shortest time after which an unreachable node can count as dead.
const DEAD_AFTER_MICROS: u64 = 5_000_000;

/// What happened in all rounds.
#[derive(Debug, Default)]
struct Report {
    kills: u64,
    leaders_killed: u64,
    pauses: u64,
    stops: u64,
    partitions: u64,
    links_cut: u64,
    wrong_clocks: u64,
    hung_disks: u64,
    full_disks: u64,
    failed_disks: u64,
    wiped_disks: u64,
    old_images: u64,
    upgrades: u64,
    downgrades: u64,
    finalized: u64,
    joined: u64,
    decommissioned: u64,
    cancelled: u64,
    lost_disks: u64,
    replaced: u64,
    splits: u64,
    /// Faults that began while splits were pending.
    faults_during_splits: u64,
    answered: u64,
    /// Answered requests with bounds, and deletes.
    updates: u64,
    /// Answered reads of a window of time.
    windows: u64,
    /// Increments that were found in their true period.
    in_periods: u64,
    /// Keys that were created with a TTL and have expired, and attempts that their limits refused.
    expired: u64,
    rate_limited: u64,
    unknown: u64,
    entries: usize,
}

/// All requests and answers, with the time at which the round began.
struct TimedAudit {
    audit: Audit,
    began: Instant,
}

impl TimedAudit {
    fn ask(&mut self, ask: ClientRequest) -> usize {
        let now = self.now();
        self.audit.ask(now, ask)
    }

    fn ask_in(&mut self, namespace: &Namespace, ask: ClientRequest) -> usize {
        let now = self.now();
        self.audit.ask_in(now, namespace, ask)
    }

    fn answer(&mut self, number: usize, result: Result<Answer, ClientError>) {
        let now = self.now();
        self.audit.answer(now, number, result).expect("a possible answer");
    }

    fn now(&self) -> Micros {
        Micros(self.began.elapsed().as_micros() as u64)
    }
}

/// What the clients of a round are told, and their numbers for the [`Report`].
#[derive(Default)]
struct Load {
    stop: AtomicBool,
    answered: AtomicU64,
    updates: AtomicU64,
    windows: AtomicU64,
    unknown: AtomicU64,
}

/// Sends requests until told to stop.
fn ask(mut client: Client, seed: u64, watch: &Mutex<TimedAudit>, load: &Load) {
    let mut prng = Prng::new(seed);
    // All clients use the same keys. A delta identifies the client that sent it.
    let mut workload = Workload::shared(seed % CLIENTS, CLIENTS);
    let mut next_window = Instant::now();
    while !load.stop.load(Ordering::SeqCst) {
        let ask = workload.next(&mut prng);
        let counted_kind = match &ask {
            ClientRequest::Status => continue,
            ClientRequest::TopRecent { .. } if Instant::now() < next_window => continue,
            ClientRequest::TopRecent { .. } => {
                next_window = Instant::now() + WINDOW_INTERVAL;
                Some(&load.windows)
            }
            ClientRequest::Increment { update, .. } if *update != Update::Add => Some(&load.updates),
            ClientRequest::Events { .. } => Some(&load.updates),
            _ => None,
        };
        let operation = ask.operation(Delivery::ExactlyOnce);
        let number = watch.lock().unwrap().ask(ask);
        let result = client.call(operation);
        let outcome = if result.is_ok() { &load.answered } else { &load.unknown };
        outcome.fetch_add(1, Ordering::SeqCst);
        if let Some(kind) = counted_kind.filter(|_| result.is_ok()) {
            kind.fetch_add(1, Ordering::SeqCst);
        }
        watch.lock().unwrap().answer(number, result);
    }
}

/// An operator who lets nodes join and leave. One node at a time leaves, or has lost its disk.
struct Operator {
    client: Client,
    key: OperatorKey,
    /// Number of nodes at first.
    nodes: usize,
    leaving: Option<usize>,
    lost: Option<usize>,
}

/// The number by which the cluster knows a node.
fn number_of(node: usize) -> NodeNumber {
    NodeNumber(node as u32 + 1)
}

impl Operator {
    fn new(cluster: &Cluster) -> Operator {
        let (mut client, key) = (cluster.client(TEST_TIMEOUT), cluster.operator_key());
        let settings = ClusterSettings { copies: 3, dead_after_micros: DEAD_AFTER_MICROS, balance: true };
        client.change_cluster(key, ClusterChange::Configure(settings)).expect("possible settings");
        Operator { client, key, nodes: cluster.len(), leaving: None, lost: None }
    }

    fn status(&mut self) -> ClusterStatus {
        self.client.cluster_status().expect("the controller answers in time")
    }

    /// Lets a node join or leave or lose its disk, or cancels a decommission.
    fn change_nodes(&mut self, cluster: &mut Cluster, prng: &mut Prng, report: &mut Report) {
        self.notice_end(cluster);
        let present = cluster.present();
        let chosen = present[prng.below(present.len() as u64) as usize];
        match (self.leaving, self.lost) {
            (Some(leaving), _) => {
                if prng.chance(1, 3) && self.cancel(leaving) {
                    report.cancelled += 1;
                    self.leaving = None;
                }
            }
            (None, Some(lost)) => self.replace(cluster, lost, chosen, prng, report),
            (None, None)
                if present.len() == self.nodes || (present.len() < self.nodes + JOINED_MAX && prng.chance(1, 3)) =>
            {
                report.joined += 1;
                cluster.join(chosen, None);
            }
            // The others must have room for all replicas, and must have them all: no second copy may be lost.
            (None, None) if present.len() > self.nodes && self.status().shards_lacking_copies == 0 => {
                if prng.chance(1, 4) {
                    report.lost_disks += 1;
                    cluster.lose(chosen);
                    self.lost = Some(chosen);
                } else {
                    self.leaving = self.decommission(chosen, report).then_some(chosen);
                }
            }
            (None, None) => {}
        }
    }

    /// Cancels a decommission. Returns whether the node stays.
    fn cancel(&mut self, node: usize) -> bool {
        match self.client.change_cluster(self.key, ClusterChange::Recommission(number_of(node))) {
            Err(error) if error.may_be_done() => self.status().nodes[node].state == NodeState::Active,
            result => result.is_ok(),
        }
    }

    /// Returns false if it is refused because too few other nodes answer: one has been down until a moment ago.
    fn decommission(&mut self, node: usize, report: &mut Report) -> bool {
        match self.client.change_cluster(self.key, ClusterChange::Decommission(number_of(node))) {
            Ok(_) => report.decommissioned += 1,
            Err(ClientError::Refused { text, .. }) if text.contains("reachable nodes would be left") => return false,
            Err(error) if error.may_be_done() => return self.status().nodes[node].state != NodeState::Active,
            Err(error) => panic!("there are enough nodes: {error}"),
        }
        true
    }

    /// Notices that a node has left, or that the cluster has removed one that had lost its disk.
    fn notice_end(&mut self, cluster: &mut Cluster) {
        self.leaving = self.leaving.filter(|leaving| !cluster.has_left(*leaving));
        if let Some(lost) = self.lost
            && self.status().nodes[lost].state == NodeState::Removed
        {
            self.lost = None;
        }
    }

    /// Invites a node that replaces a lost one, if that was unreachable for long enough; or decommissions the lost one.
    fn replace(&mut self, cluster: &mut Cluster, lost: usize, invited_by: usize, prng: &mut Prng, report: &mut Report) {
        let node = &self.status().nodes[lost];
        if node.state != NodeState::Active {
            return;
        }
        if node.silent_micros > REPLACED_AFTER_MICROS {
            report.replaced += 1;
            cluster.join(invited_by, Some(lost));
        } else if prng.chance(1, 4) {
            self.decommission(lost, report);
        }
    }

    /// Waits until no node leaves, and all shards have their replicas where they should be. A node that has lost its disk
    /// need not be replaced if the others have its replicas.
    fn settle(mut self, cluster: &mut Cluster) {
        let since = Instant::now();
        loop {
            self.notice_end(cluster);
            let status = self.status();
            let is_quiet = status.splits_pending == 0 && status.nodes.iter().all(|node| node.pending_replicas == 0);
            let has_all = status.shards_lacking_copies == 0 && status.shards_without_leader == 0;
            let is_given_up = self.lost.is_none_or(|lost| status.nodes[lost].replicas == 0);
            if is_quiet && has_all && is_given_up && self.leaving.is_none() {
                return;
            }
            assert!(since.elapsed() < TEST_TIMEOUT, "replicas are not where they should be: {status:#?}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

/// Injects a random fault into the cluster, and removes it after a while. `leaving`: a node that leaves the cluster now.
fn inject_fault(cluster: &mut Cluster, leaving: Option<usize>, prng: &mut Prng, report: &mut Report) {
    let present = cluster.present();
    let mut victim = present[prng.below(present.len() as u64) as usize];
    if leaving == Some(victim) {
        report.kills += 1;
        cluster.kill(victim);
        cluster.start_leaving_node(victim);
        return;
    }
    let for_a_while = |prng: &mut Prng, most: u64| std::thread::sleep(Duration::from_millis(prng.below(most)));
    // Only the proxies between the nodes can disturb their links.
    let faults = if cluster.is_proxied() { 10 } else { 7 };
    match prng.below(faults) {
        0..=4 => {
            report.leaders_killed += u64::from(!cluster.led_by(victim).is_empty());
            report.kills += 1;
            cluster.kill(victim);
            for_a_while(prng, 800);
            cluster.start_node(victim);
        }
        5 => {
            report.pauses += 1;
            let node = cluster.node(victim).expect("all run");
            node.send(Signal::STOP);
            for_a_while(prng, 1_500);
            node.send(Signal::CONT);
        }
        6 if cluster.disk(0).is_some() && prng.chance(1, 2) => {
            let until = Instant::now() + Duration::from_millis(prng.below(3_000));
            let struck = (0..cluster.len()).filter(|_| prng.chance(1, 2));
            for disk in struck.filter_map(|number| cluster.disk(number)) {
                report.hung_disks += 1;
                disk.set(Fault::Hanging(until));
            }
            if prng.chance(1, 3) {
                // If its disk is one of those that hang, it is killed with writes under way.
                cluster.kill(victim);
                cluster.start_node(victim);
            }
            std::thread::sleep(until.saturating_duration_since(Instant::now()));
        }
        6 if cluster.disk(0).is_some() => {
            victim = 0;
            // This node may lose parts of its log. The others keep complete ones.
            let fails = prng.chance(1, 2);
            let set = |cluster: &Cluster, fault| cluster.disk(victim).expect("it was just seen").set(fault);
            set(cluster, if fails { Fault::Failing } else { Fault::Full });
            for_a_while(prng, 1_500);
            if fails {
                // It has stopped by itself if it tried to write anything.
                cluster.node(victim).expect("it was started").process.allow_error_exit();
                cluster.kill(victim);
            }
            set(cluster, Fault::None);
            cluster.start_node(victim);
            (report.failed_disks, report.full_disks) =
                (report.failed_disks + u64::from(fails), report.full_disks + u64::from(!fails));
        }
        6 => {
            report.stops += 1;
            cluster.terminate(victim);
            cluster.start_node(victim);
        }
        _ => {
            report.partitions += 1;
            let way = match prng.below(3) {
                0 => LinkFault::Cut,
                1 => LinkFault::Stalled,
                _ => LinkFault::Late(1 + prng.below(30)),
            };
            let directions = prng.below(3);
            for other in (0..cluster.len()).filter(|other| *other != victim) {
                let (one, other) = (cluster.id(victim), cluster.id(other));
                if directions != 1 {
                    cluster.network.set(one, other, way);
                }
                if directions != 2 {
                    cluster.network.set(other, one, way);
                }
            }
            for_a_while(prng, 1_500);
            cluster.network.heal();
        }
    }
    for_a_while(prng, 600);
}

/// The nodes that are present and do not leave the cluster.
fn staying(cluster: &Cluster, leaving: Option<usize>) -> Vec<usize> {
    cluster.present().into_iter().filter(|node| Some(*node) != leaving).collect()
}

/// Cuts the link between two nodes. Each node must reach the controller all the same, and that one every leader.
fn cut_link(cluster: &Cluster, leaving: Option<usize>, prng: &mut Prng, report: &mut Report) {
    let nodes = staying(cluster, leaving);
    let mut ends = nodes.clone();
    let [one, other] = [(); 2].map(|()| cluster.id(ends.swap_remove(prng.below(ends.len() as u64) as usize)));
    report.links_cut += 1;
    cluster.network.set(one, other, LinkFault::Cut);
    std::thread::sleep(Duration::from_millis(prng.below(2_500)));
    for node in nodes {
        await_that("every node is served while one link is down", || {
            cluster.connect(node).cluster_status().is_ok_and(|status| status.shards_without_leader == 0)
        });
    }
    cluster.network.heal();
}

/// Restarts a node with a clock that is wrong by an hour to 15 years, or with the right one again. Only a minority of
/// `nodes` is wrong at a time.
fn restart_with_other_clock(cluster: &mut Cluster, nodes: usize, victim: usize, prng: &mut Prng, report: &mut Report) {
    let Ok(library) = faketime() else { return };
    let is_minority_full = cluster.wrong_clocks.len() >= (nodes - 1) / 2;
    let victim = cluster.wrong_clocks.keys().next().copied().filter(|_| is_minority_full).unwrap_or(victim);
    if cluster.wrong_clocks.remove(&victim).is_none() || prng.chance(2, 3) {
        let seconds = (3_600 << prng.below(18)) + prng.below(3_600);
        let sign = if prng.chance(1, 2) { 1.0 } else { -1.0 };
        cluster.wrong_clocks.insert(victim, (library, sign * seconds as f64));
        report.wrong_clocks += 1;
    }
    cluster.kill(victim);
    cluster.start_node(victim);
}

/// Injects one fault of any kind into a cluster of the newest format level, which had `nodes` at first.
fn disturb(cluster: &mut Cluster, nodes: usize, operator: Option<&Operator>, prng: &mut Prng, report: &mut Report) {
    let leaving = operator.and_then(|operator| operator.leaving);
    let staying = staying(cluster, leaving);
    match prng.below(12) {
        // Beside a lost node there may be no majority that could refuse an invitation.
        0..=1 if operator.is_none_or(|operator| operator.lost.is_none()) => {
            start_from_wrong_disk(cluster, leaving, prng, report);
        }
        2..=3 if cluster.is_proxied() => cut_link(cluster, leaving, prng, report),
        // A node that leaves or is lost keeps its wrong clock, and its place in the minority, until it is removed.
        4..=5 if operator.is_none_or(|operator| operator.leaving.or(operator.lost).is_none()) => {
            cluster.wrong_clocks.retain(|node, _| staying.contains(node));
            let victim = staying[prng.below(staying.len() as u64) as usize];
            restart_with_other_clock(cluster, nodes, victim, prng, report);
        }
        _ => inject_fault(cluster, leaving, prng, report),
    }
}

/// Starts a node from a wiped disk or from an old image, which must be refused, and then from the right disk.
fn start_from_wrong_disk(cluster: &mut Cluster, leaving: Option<usize>, prng: &mut Prng, report: &mut Report) {
    let staying = staying(cluster, leaving);
    let victim = staying[prng.below(staying.len() as u64) as usize];
    let was_refused = match prng.below(4) {
        // Such a node knows only the nodes that the cluster was created with.
        0 if !cluster.was_invited(cluster.len() - 1) => wrong_disks::start_formatted_again(cluster, victim),
        // A node with an invitation asks the nodes that it names, for ever if they have all left.
        0 | 1 if !cluster.was_invited(staying[0]) => {
            wrong_disks::start_empty(cluster, victim);
            true
        }
        _ => {
            let age = Duration::from_millis(prng.below(800));
            report.old_images += u64::from(wrong_disks::start_from_old_image(cluster, victim, age));
            return;
        }
    };
    report.wiped_disks += u64::from(was_refused);
}

/// Stops or kills a node, and starts it with the other program.
fn change_program(cluster: &mut Cluster, node: usize, prng: &mut Prng, report: &mut Report) {
    let to_older = !cluster.runs_older(node);
    report.downgrades += u64::from(to_older);
    report.upgrades += u64::from(!to_older);
    if prng.chance(1, 2) {
        cluster.kill(node);
    }
    cluster.change_program(node, to_older);
}

/// Upgrades and downgrades nodes between faults for this long. Then upgrades the rest, and finalizes.
fn upgrade(cluster: &mut Cluster, lasts: Duration, prng: &mut Prng, report: &mut Report) {
    let (began, nodes) = (Instant::now(), cluster.len());
    while began.elapsed() < lasts {
        inject_fault(cluster, None, prng, report);
        change_program(cluster, prng.below(nodes as u64) as usize, prng, report);
    }
    for node in 0..nodes {
        if cluster.runs_older(node) {
            change_program(cluster, node, prng, report);
        }
    }
    let finalize = |cluster: &Cluster| cluster.connect(0).finalize().is_ok_and(|reply| reply.is_raised);
    // The first request only begins it, so the fault hits while it is under way.
    finalize(cluster);
    inject_fault(cluster, None, prng, report);
    await_that("the upgrade is finalized", || finalize(cluster));
    for node in 0..nodes {
        await_that("all nodes know the new level", || {
            let mut connection = cluster.connect(node);
            let stores = connection.status().expect("it answers").stores;
            let meta = stores[0].shards.iter().find(|shard| shard.shard == ShardId::META);
            meta.is_none_or(|meta| meta.level == FormatLevel::NEWEST) && connection.cluster_status().is_ok()
        });
    }
    report.finalized += 1;
}

/// Starts a client that works in a namespace of its own.
fn spawn_client<T: Send + 'static>(
    cluster: &Cluster,
    namespace: Namespace,
    (watch, load): (&Arc<Mutex<TimedAudit>>, &Arc<Load>),
    run: fn(Client, &Namespace, &Mutex<TimedAudit>, &Load) -> T,
) -> JoinHandle<T> {
    let (client, watch, load) = (cluster.client(TIMEOUT), Arc::clone(watch), Arc::clone(load));
    std::thread::spawn(move || run(client, &namespace, &watch, &load))
}

/// The speed of the links, if they are to be slow.
fn link_speed() -> Option<LinkSpeed> {
    match (variable("DKC_CHAOS_ROUND_TRIP_MILLIS", 0), variable("DKC_CHAOS_MBIT", 0)) {
        (0, 0) => None,
        (millis, 0) => Some(LinkSpeed::with_round_trip(millis)),
        (round_trip_millis, mbit_per_second) => Some(LinkSpeed { round_trip_millis, mbit_per_second }),
    }
}

fn round(nodes: usize, changes_nodes: bool, older: bool, lasts: Duration, seed: u64, report: &mut Report) {
    let mut prng = Prng::new(seed);
    let stores = variable("DKC_CHAOS_STORES", STORES.into()) as u16;
    let (shards, proxied) = (u32::from(stores) + prng.below(6) as u32, prng.chance(3, 4));
    // A disk that fails may lose entries, and then no other one may be lost.
    let faulty_disks = if changes_nodes || older { 0 } else { [0, 0, 1, nodes][prng.below(4) as usize] };
    let copies = if changes_nodes { 3 } else { nodes.min(5) };
    let links = link_speed();
    let setup = Setup { nodes, stores, shards, copies, proxied, links, faulty_disks, older, ..Setup::default() };
    let mut cluster = match variable("DKC_CHAOS_TLS", 0) {
        0 => Cluster::start(setup),
        _ => Cluster::with_login(Setup { flags: SECURE, proxied: false, ..setup }),
    };
    let watch = Arc::new(Mutex::new(TimedAudit { audit: Audit::default(), began: Instant::now() }));
    let load = Arc::new(Load::default());
    let clients: Vec<_> = (0..CLIENTS)
        .map(|number| {
            let (client, watch, load) = (cluster.client(TIMEOUT), Arc::clone(&watch), Arc::clone(&load));
            std::thread::spawn(move || ask(client, seed * CLIENTS + number, &watch, &load))
        })
        .collect();
    let lasts = if older { lasts / 2 } else { lasts };
    if older {
        upgrade(&mut cluster, lasts, &mut prng, report);
    }
    let namespace = periods::create_namespace(&mut cluster.client(TEST_TIMEOUT));
    let in_periods = spawn_client(&cluster, namespace.clone(), (&watch, &load), periods::count);
    let limited = limits::create_namespace(&mut cluster.client(TEST_TIMEOUT));
    let limited = spawn_client(&cluster, limited, (&watch, &load), limits::attempt);
    let mut operator = changes_nodes.then(|| Operator::new(&cluster));
    let (began, mut splitter) = (Instant::now(), Splitter::new(&cluster, shards, lasts));
    while began.elapsed() < lasts && clients.iter().all(|client| !client.is_finished()) {
        if let Some(operator) = &mut operator {
            operator.change_nodes(&mut cluster, &mut prng, report);
        }
        splitter.split_if_due(&mut prng, report);
        disturb(&mut cluster, nodes, operator.as_ref(), &mut prng, report);
    }
    if let Some(operator) = operator {
        operator.settle(&mut cluster);
    }
    splitter.finish(report);
    load.stop.store(true, Ordering::SeqCst);
    clients.into_iter().for_each(|client| client.join().expect("a client"));
    let (counts, limits) = (in_periods.join().expect("a client"), limited.join().expect("a client"));
    report.expired += limits.lifetimes();
    report.rate_limited += limits.refused;
    let checked = periods::check(&mut cluster.client(TIMEOUT), &namespace, &counts);
    report.in_periods += checked.unwrap_or_else(|why| panic!("seed {seed}, {nodes} nodes: {why}"));
    let mut watch = Arc::into_inner(watch).expect("the clients have ended").into_inner().unwrap();
    // A last read, after all faults.
    let all = ClientRequest::TopK { k: 1_000, local: false };
    let number = watch.ask(all.clone());
    let seen = cluster.client(TIMEOUT).call(all.operation(Delivery::ExactlyOnce));
    watch.answer(number, seen);
    cluster.await_agreement();
    let checked = watch.audit.check(&cluster.into_logs());
    let entries = checked.unwrap_or_else(|why| panic!("seed {seed}, {nodes} nodes: {why}"));
    report.entries += entries;
    report.answered += load.answered.load(Ordering::SeqCst);
    report.updates += load.updates.load(Ordering::SeqCst);
    report.windows += load.windows.load(Ordering::SeqCst);
    report.unknown += load.unknown.load(Ordering::SeqCst);
}

#[test]
fn nothing_is_lost_or_doubled_whatever_happens_to_the_nodes() {
    let lasts = Duration::from_secs(variable("DKC_CHAOS_SECONDS", 10));
    let nodes = variable("DKC_CHAOS_NODES", 3) as usize;
    let seed = variable("DKC_CHAOS_SEED", 1);
    let (began, mut report) = (Instant::now(), Report::default());
    for number in 0.. {
        let left = lasts.saturating_sub(began.elapsed());
        if left.is_zero() && number > 1 {
            break;
        }
        // The seed decides the kind of a round, so that a run with this seed begins with the same round.
        let seed = seed + number;
        let (changes_nodes, older) = (seed.is_multiple_of(2), seed.is_multiple_of(3) && older_server().is_some());
        round(nodes, changes_nodes, older, (lasts / 2).min(ROUND), seed, &mut report);
        if lasts > ROUND {
            println!("{} s, after seed {seed}: {report:?}", began.elapsed().as_secs());
        }
    }
    assert!(
        report.answered > 0 && report.entries > 0 && report.in_periods > 0 && report.splits > 0 && report.expired > 0,
        "{report:?}"
    );
    if let Err(advice) = faketime() {
        println!("wrong clocks were NOT tested: {advice}");
    }
    println!("{nodes} nodes, {} s, 0 violations: {report:?}", began.elapsed().as_secs());
}
