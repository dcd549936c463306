//! The simulated world: nodes with one or more stores and their disks, the network between the nodes, and clients. Some
//! worlds have a single node whose groups have one voter each. Most have groups of three or five replicas, and spare
//! nodes that groups can be moved to.
//!
//! | file | what it holds |
//! |---|---|
//! | `shape` | the sizes, settings and hardware that a seed chooses |
//! | `node` | server processes: loop iterations of their stores, crashes, restarts |
//! | `peers` | the network between nodes and its faults; moves of groups; checks that all replicas agree |
//! | `wires` | packets on their links: connections, sizes and send buffers |
//! | `pings` | measurements of round trips |
//! | `slow` | worlds without faults, but with slow links and disks, pauses and bulk loads |
//! | `operators` | changes of the cluster: nodes that join, leave and are removed |
//! | `splits` | shards that split, during faults and afterwards |
//! | `raw_clients` | clients that speak the wire protocol, never retry, and see every answer |
//! | `network` | client connections, which delay, split and lose bytes; duplicates of requests that arrive much later |
//! | `full_disk` | the last phase of some runs: one disk is full, and the others have room |
//! | `broken_links` | a phase of some runs: one link is down for long, and every node must serve |
//! | `stalled_writes` | phases of some runs: applications keep writing at a quota, or through an outage |
//! | `namespaces` | clients create, clear and drop namespaces, and choose the counters of their requests |
//! | `users` | an admin creates and drops users; which nodes accept their tokens |
//! | `quotas` | an admin sets and removes memory quotas; which namespaces may be refused |
//! | `windows` | what shards answer about windows of time; a phase that fills their sketches |
//! | `damage/backups` | applications read by hash range, restore session names, and reset time windows |
//! | `clocks` | the true time, wrong clocks, and checks of the time that each store uses |
//! | `levels` | format levels: older programs, and upgrades node by node |
//! | `old_disks` | nodes that are started from wiped disks or old images |
//! | `damage/lost_disks` | a node that is lost for ever during other faults |
//! | `damage/drills` | when the disks of some nodes are salvaged, as if the other nodes were lost |
//! | `damage/scrubbing` | bits that flip in the files of running stores, and their repair |
//! | `damage/forgery` | replica checks: no false alarms, and a forged replica at the end of some runs |
//! | `damage/rebuilds` | a phase of some runs: a node gives up its data, and returns as a new node |
//! | `at_rest` | what must hold at the end: equal lists of nodes, no leftover sessions or replicas |
//! | `fast_forward` | long steps of time, for a healed world that waits |
//! | `applications` | clients with the library's own logic: deadlines, retries, sessions, crashes |
//!
//! The scheduler picks one event at a time: a client sends a request, a frame or an answer arrives, a store runs a loop
//! iteration, a disk operation completes, sectors of a write reach a file, time passes, a clock jumps, a process is
//! suspended, a message between nodes is delivered, a process is killed, the power fails. After a crash the node is
//! opened again from its disks, and may crash in the middle of that. Then every answer so far is checked against what
//! recovery has found.
//!
//! In the end the world heals: there are no more faults. At first a minority of the nodes may stay down, and then all
//! nodes run. Each time, within a bounded number of events, every request must be answered, every unknown outcome be
//! resolved, and every running replica catch up.

mod applications;
mod at_rest;
mod broken_links;
mod clocks;
mod damage;
mod fast_forward;
mod full_disk;
mod handshakes;
mod levels;
mod namespaces;
mod network;
mod node;
mod old_disks;
mod operators;
mod peers;
#[cfg(test)]
mod placement;
mod quotas;
mod raw_clients;
mod resizing;
mod shape;
mod slow;
mod splits;
mod stalled_writes;
mod users;
mod windows;

pub(super) use namespaces::day_start;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::disk::SimDisk;
use super::ledger::Ledger;
use super::metering::{self, is_metered, metered_seed};
use super::model::Model;
use super::physics::DiskQueue;
use super::report::{Report, Violation};
use super::sabotage::Sabotage;
use super::trending::WindowAsked;
use super::workload::{ClientRequest, CountersAsked, Workload};
use applications::Application;
use clocks::Clocks;
use damage::backups::Backups;
use damage::forgery::Forgery;
use dkc_cluster::FoundingMap;
use dkc_cluster::state::ClusterState;
use dkc_engine::store::StoreConfig;
use dkc_engine::store::part::Ticket;
use dkc_raft::configuration::Member;
use dkc_testkit::mutant::{self, Mutant, Search};
use dkc_types::cluster::ClusterChange;
use dkc_types::ids::{ClusterId, EntryId, FormatLevel, Index, Micros, NodeId, ShardId};
use dkc_types::limits::{GROUP_VOTERS_MAX, RAFT_ELECTION_MICROS, REQUEST_WAIT_MICROS_MAX};
use dkc_types::namespace::{Namespace, Scope};
use dkc_types::prng::{Prng, mix};
use dkc_wire::client::Encoder;
use handshakes::StartFiles;
use levels::{Levels, NodeLevels};
use namespaces::closing::has_closings;
pub use namespaces::one_shard_seed;
use network::Network;
use node::{Process, SimCore, SimNode};
use old_disks::OldDisks;
use peers::Peers;
use quotas::QuotaAdmin;
use raw_clients::{RawClient, rows_prng};
use shape::{Shape, fit_timing, hardware, has_one_node, memory_limits, store_config};
use slow::{Traffic, is_slow};
pub use slow::{sick_seed, slow_seed};
use splits::Splits;
pub use splits::seed_with_splits;
use users::Admins;

const CLUSTER: ClusterId = ClusterId(0x5eed);
/// The number of events within which a healed world must have answered every client.
const HEAL_EVENTS_MAX: u64 = 400_000;
/// Faults go on for so many more events at most, so that an upgrade can end during them.
const UPGRADE_EVENTS_MAX: u64 = 12_000;
/// More memory than any simulated store needs.
const AMPLE_MEMORY_BYTES: u64 = 1 << 30;

/// Called with every event of a run.
pub type Tracer = Box<dyn FnMut(&str)>;

/// One run.
pub struct World {
    seed: u64,
    prng: Prng,
    sabotage: Sabotage,
    /// The time of the world. A server's clock starts from another value in each life, and may jump.
    now: Micros,
    config: StoreConfig,
    nodes: Vec<SimNode>,
    /// Stores of each node.
    stores: usize,
    peers: Peers,
    /// Set while a slow world serves.
    traffic: Option<Traffic>,
    splits: Splits,
    raw_clients: Vec<RawClient>,
    /// Set if they also read by rank and by prefix.
    rows_prng: Option<Prng>,
    admins: Admins,
    quota_admin: QuotaAdmin,
    applications: Vec<Application>,
    /// How often applications have opened each named session.
    openings: BTreeMap<Vec<u8>, u32>,
    network: Network,
    /// The requests of each named session, by sequence number from 1 on. Every holder of the session sends the same
    /// ones.
    scripts: BTreeMap<Vec<u8>, Vec<usize>>,
    next_connection: u64,
    workload: Workload,
    /// The namespaces, as a client has heard of them last.
    namespaces: Vec<Namespace>,
    /// How many changes of their settings clients have asked for.
    settings_changed: u64,
    /// Whether most requests are about one namespace, which is changed often.
    is_about_namespaces: bool,
    backups: Backups,
    model: Model,
    ledger: Ledger,
    encoder: Encoder,
    is_healed: bool,
    clocks: Clocks,
    /// Nodes that are not started.
    away: BTreeSet<usize>,
    disk_pace: u64,
    /// The network is partitioned once in this many chances, and groups are moved once in this many.
    partition_odds: u64,
    move_odds: u64,
    /// What an operator has asked the controller for, and has no answer to.
    asked_change: Option<ClusterChange>,
    /// The smallest number of replicas that an operator has asked for.
    replication_factor_min: usize,
    applications_first: bool,
    levels: Levels,
    /// The newest nodes and settings that any store has known.
    roster: Arc<ClusterState>,
    /// What gateways have asked shards about windows of time.
    windows_asked: BTreeMap<(Ticket, ShardId), WindowAsked>,
    /// Whether nodes get the wrong disks, or lose their own.
    mistakes_disks: bool,
    old_disks: Option<OldDisks>,
    /// The node that was lost for ever during the faults.
    lost: Option<usize>,
    /// The last entry of each shard on each node, when that node was last seen running.
    log_ends: BTreeMap<(ShardId, usize), EntryId>,
    forgery: Forgery,
    /// What the run has done so far.
    pub report: Report,
    trace_to: Option<Tracer>,
}

/// Runs one seed to its end.
///
/// # Errors
/// The check that failed.
pub fn run(seed: u64) -> Result<Report, Violation> {
    run_sabotaged(seed, Sabotage::None)
}

/// Runs one seed with a broken guarantee of the runtime.
///
/// # Errors
/// The check that failed.
pub fn run_sabotaged(seed: u64, sabotage: Sabotage) -> Result<Report, Violation> {
    run_traced(seed, sabotage, None)
}

/// Runs one seed, and calls `trace_to` with every event. A metered world has no runtime to sabotage.
///
/// # Errors
/// The check that failed.
pub fn run_traced(seed: u64, sabotage: Sabotage, trace_to: Option<Tracer>) -> Result<Report, Violation> {
    if is_metered(seed) { metering::run(seed, trace_to) } else { World::new(seed, sabotage, trace_to).run() }
}

/// Runs worlds with an injected bug until one notices it, `runs_max` at most. Bugs that a single node can show are
/// searched for in worlds of one node, bugs of splits, event ids, holds, buckets and metering in worlds that have them,
/// bugs of timing in slow worlds, and the rest in clusters with faults. A search from 0 first tries the
/// [stored seed](Mutant::stored_seed).
#[must_use]
pub fn search(mutant: &Mutant, first: u64, runs_max: u64) -> Search {
    let of_one_node = mutant::NODE.contains(mutant);
    let seed = |number| match mutant {
        _ if mutant::SPLITS.contains(mutant) => Some(seed_with_splits(number)),
        _ if mutant::METERING.contains(mutant) => Some(metered_seed(number)),
        _ if mutant::EVENTS.contains(mutant) => {
            (has_one_node(number) && World::new(number, Sabotage::None, None).workload.has_events()).then_some(number)
        }
        _ if mutant::HOLDS.contains(mutant) => {
            World::new(number, Sabotage::None, None).workload.has_holds().then_some(number)
        }
        _ if mutant::BUCKETS.contains(mutant) => {
            (has_one_node(number) && World::new(number, Sabotage::None, None).workload.has_buckets()).then_some(number)
        }
        _ if mutant::INCREMENT_USERS.contains(mutant) => {
            World::new(number, Sabotage::None, None).has_increment_users().then_some(number)
        }
        _ if mutant::ONE_SHARD.contains(mutant) => Some(one_shard_seed(number)),
        _ if mutant::RANKS.contains(mutant) => rows_prng(number).map(|_| number),
        _ if mutant::CLOSED_PERIODS.contains(mutant) => (has_closings(number) && !is_slow(number)).then_some(number),
        _ if mutant::SICK_NODES.contains(mutant) => Some(sick_seed(number)),
        _ if mutant::TURN.contains(mutant) || mutant::NETWORK.contains(mutant) => Some(slow_seed(number)),
        _ => (has_one_node(number) == of_one_node && !is_slow(number)).then_some(number),
    };
    let seeds = mutant.stored_seed().filter(|_| first == 0).into_iter().chain((first..).filter_map(seed));
    mutant::search(mutant, seeds.take(runs_max as usize), |seed| match run(seed) {
        Ok(report) => (report.events, None),
        Err(violation) => (violation.event, Some(violation.what)),
    })
}

impl World {
    /// Makes the world of a seed. `trace_to` is called with every event.
    #[must_use]
    pub fn new(seed: u64, sabotage: Sabotage, trace_to: Option<Tracer>) -> World {
        let mut prng = Prng::new(mix(seed ^ 0x00c0_ffee));
        let shape = Shape::new(seed, &mut prng);
        World::with_shape(seed, prng, shape, sabotage, trace_to)
    }

    fn with_shape(seed: u64, mut prng: Prng, shape: Shape, sabotage: Sabotage, trace_to: Option<Tracer>) -> World {
        let Shape { copies, spare, stores, shards, faults, levels } = shape;
        crate::hashes::forget_namespaces();
        let ids: Vec<_> = (1..=copies as u64).map(|node| (NodeId(node), stores as u16)).collect();
        let map = Arc::new(FoundingMap::formatted(prng.bits(), &ids, shards, copies));
        let nodes: Vec<_> = (1..)
            .zip(memory_limits(&mut prng, copies + spare))
            .zip(hardware(seed, copies + spare))
            .map(|((id, memory_bytes_max), hardware)| SimNode {
                disk_queue: DiskQueue::new(hardware.disk),
                link_speed: hardware.link,
                id: NodeId(id),
                disks: (0..stores).map(|_| SimDisk::new(prng.bits(), faults, sabotage)).collect(),
                opened: false,
                process: None,
                zone: if prng.chance(1, 2) { String::new() } else { format!("zone {}", prng.below(3)) },
                machine: id,
                moves: 0,
                saved_cluster: Arc::default(),
                is_removed: false,
                // Nodes that join later have the last program from the beginning.
                levels: NodeLevels::new(if id <= copies as u64 { levels.present } else { levels.last }),
                starts: StartFiles::new(stores),
                memory_bytes_max: memory_bytes_max.filter(|_| !is_slow(seed)),
            })
            .collect();
        let mut config = store_config(&mut prng, Arc::clone(&map), (copies + spare, stores), levels.present);
        fit_timing(seed, copies + spare, &mut config);
        let founders = copies;
        let mut workload = Workload::new(&mut prng);
        if mix(seed ^ 0x771).is_multiple_of(2) {
            workload.use_deadlines();
            if mix(seed ^ 0xb0c).is_multiple_of(2) {
                workload.use_buckets();
            }
        }
        if mix(seed ^ 0xe7e).is_multiple_of(3) {
            workload.use_events();
        } else if mix(seed ^ 0x401d).is_multiple_of(if has_closings(seed) { 2 } else { 5 }) && !is_slow(seed) {
            workload.use_holds();
        }
        let (raw, real) = (prng.below(4), if is_slow(seed) { 2 } else { 1 + prng.below(4) });
        let age = config.session_age_micros;
        let quota_admin = QuotaAdmin::new(Prng::new(mix(seed ^ 0x9074)), &nodes);
        let mut world = World {
            seed,
            prng,
            sabotage,
            now: Micros(1),
            config,
            nodes,
            stores,
            peers: Peers::new(&mut Prng::new(mix(seed ^ 0xfeed))),
            splits: Splits::new(seed, Arc::clone(&map), (copies + spare, stores)),
            traffic: None,
            raw_clients: Vec::new(),
            rows_prng: rows_prng(seed),
            admins: Admins::new(seed),
            quota_admin,
            applications: Vec::new(),
            openings: BTreeMap::new(),
            network: Network::default(),
            scripts: BTreeMap::new(),
            next_connection: 0,
            workload,
            namespaces: Vec::new(),
            settings_changed: 0,
            is_about_namespaces: false,
            backups: Backups::default(),
            model: Model::default(),
            ledger: Ledger::new(map),
            encoder: Encoder::new(),
            is_healed: false,
            clocks: Clocks::default(),
            away: BTreeSet::new(),
            disk_pace: 1,
            partition_odds: 10,
            move_odds: 4,
            asked_change: None,
            replication_factor_min: GROUP_VOTERS_MAX,
            applications_first: false,
            levels,
            roster: Arc::default(),
            windows_asked: BTreeMap::new(),
            mistakes_disks: false,
            old_disks: None,
            lost: None,
            log_ends: BTreeMap::new(),
            forgery: Forgery::new(seed),
            report: Report::default(),
            trace_to,
        };
        world.config.founders = (0..founders).map(|node| world.description(node)).collect();
        world.clocks = Clocks::new(&mut world.prng, copies, copies + spare);
        world.mistakes_disks = copies > 1 && world.prng.chance(1, 4);
        world.applications_first = world.prng.chance(1, 2);
        world.disk_pace = 1 + world.prng.below(3);
        (world.partition_odds, world.move_odds) = [(10, 4), (1, 8), (40, 1)][world.prng.below(3) as usize];
        // The first raw client sends the requests that the healed world must answer.
        for _ in 0..1 + raw {
            let store = world.prng.below(world.sites() as u64) as usize;
            world.raw_clients.push(RawClient::new(store));
        }
        for number in 0..real as usize {
            let application = Application::new(&mut world.prng, number);
            world.applications.push(application);
        }
        world.note(&format!(
            "{copies} nodes and {spare} to spare, {stores} stores each, {shards} shards, {} raw and {real} real clients, sessions of {age} us, {levels:?}, {faults:?}, {sabotage:?}",
            raw + 1
        ));
        world.note(&format!("{:?}", hardware(seed, copies + spare)));
        world
    }

    /// Runs to the end.
    ///
    /// # Errors
    /// The check that failed.
    pub fn run(mut self) -> Result<Report, Violation> {
        let outcome = if self.is_slow() { self.run_slow_phases() } else { self.run_phases() };
        self.report.virtual_micros = self.now.0;
        (self.report.repeats, self.report.expired) = self.model.copies();
        (self.report.operations, self.report.swept) = self.model.operations();
        self.report.throttles = self.model.throttles();
        self.report.final_reads = self.model.closed_periods.final_reads;
        (self.report.event_copies, self.report.id_sweeps) = self.model.events();
        (self.report.reserves, self.report.hold_sweeps) = self.model.holds();
        (self.report.scans, self.report.emptied) = (self.model.whole_scans, self.model.tables_emptied());
        (self.report.splits, self.report.split_worlds) = (self.splits.count(), self.splits.count().min(1));
        self.report.newest_worlds = u64::from(self.levels.present == FormatLevel::NEWEST);
        match outcome {
            Ok(()) => Ok(self.report),
            Err(what) => Err(Violation { seed: self.seed, sabotage: self.sabotage, event: self.report.events, what }),
        }
    }

    fn run_phases(&mut self) -> Result<(), String> {
        let events = if self.is_cluster() { 2_000 + self.prng.below(6_000) } else { 200 + self.prng.below(1_800) };
        for node in 0..self.nodes.len() {
            self.open(node)?;
        }
        self.begin_with_namespaces()?;
        self.ask_about_rows_in_a_burst()?;
        self.upgrade_during_faults(events / 2)?;
        self.run_with_faults(events)?;
        self.heal()?;
        self.fast_forward("the upgrade cannot be finalized", |world| !world.levels.is_upgrading())?;
        self.write_at_a_quota()?;
        self.remove_quotas()?;
        self.ask_about_rows_in_a_burst()?;
        let keys = self.workload.all_keys();
        for ask in [
            ClientRequest::Get { keys, local: false },
            ClientRequest::TopK { k: 1_000, local: false },
            ClientRequest::Status,
        ] {
            self.ask(0, CountersAsked::default(), ask);
        }
        for Namespace { id, periods, .. } in self.namespaces.clone() {
            if periods.is_none() {
                let counters =
                    CountersAsked { namespace: id, period: Some(0), scope: Scope { namespace: id, at: None } };
                self.ask(0, counters, ClientRequest::TopK { k: 1_000, local: false });
            }
        }
        self.settle()?;
        self.await_true_time()?;
        self.write_without_time()?;
        self.fill_windows()?;
        self.repair_clocks();
        self.redeliver_around(World::await_sweeps)?;
        self.run_with_a_wrong_clock()?;
        if let Some(lost) = self.lost {
            self.replace_lost(lost)?;
            return self.check_at_end();
        }
        if !self.away.is_empty() {
            self.away.clear();
            self.note("the nodes that were away come back");
            self.open_all()?;
            self.settle()?;
        }
        if self.will_forge() {
            return self.end_with_forgery();
        }
        if self.has_controller() {
            self.clear_while_a_node_lags()?;
            self.close_while_a_node_lags()?;
            self.break_links()?;
            self.write_through_an_outage()?;
            self.resize()?;
        }
        if self.has_disk_to_fill() {
            self.fill_disk()?;
            self.settle()?;
        }
        self.rebuild_sometimes()?;
        if self.splits.count() > 0 {
            self.read_all_tables()?;
        }
        self.shift_one_machine_sometimes()?;
        self.check_at_end()
    }

    /// If this world is upgraded: runs this many events at the old level, and then until the level has risen, or for long.
    fn upgrade_during_faults(&mut self, events: u64) -> Result<(), String> {
        if self.levels.is_upgrading() && self.prng.chance(3, 4) {
            self.is_healed = true;
            let elected = self.now.plus(1_000_000);
            self.fast_forward("time does not pass", |world| world.agree() || world.now >= elected)?;
            self.is_healed = false;
        }
        for event in 0..events + UPGRADE_EVENTS_MAX {
            if !self.levels.is_upgrading() {
                break;
            }
            self.levels.has_begun = event >= events;
            self.event()?;
        }
        Ok(())
    }

    /// Runs the healed world until everything is answered and all replicas agree. When all nodes run, every shard must
    /// also get to where it was placed.
    fn settle(&mut self) -> Result<(), String> {
        let is_settled =
            |world: &World| world.is_answered() && (world.is_placed() || !world.away.is_empty()) && world.agree();
        for _ in 0..HEAL_EVENTS_MAX {
            if is_settled(self) {
                return Ok(());
            }
            self.event()?;
        }
        // After a snapshot has not fitted, a disk counts as full for two minutes. Splits and moves wait for it.
        if self.present_stores().any(|(_, store)| store.lacks_disk_for_replicas()) {
            return self.fast_forward("a disk with free space keeps the cluster from settling", is_settled);
        }
        Err(match (self.agree(), self.is_answered()) {
            (false, _) => self.describe_lagging_replicas(),
            (true, false) => self.describe_waiting_clients(),
            (true, true) => format!("a shard does not get to where it was placed; {}", self.describe_controller()),
        })
    }

    /// Whether no client waits for an answer.
    fn is_answered(&self) -> bool {
        self.raw_clients[0].waiting.is_empty() && self.applications.iter().all(Application::is_done)
    }

    /// The world heals: from now on there are no faults. The other nodes of a cluster must do without those that stay
    /// away.
    fn heal(&mut self) -> Result<(), String> {
        self.is_healed = true;
        self.peers.heal();
        self.return_own_disks()?;
        let mut was_short = false;
        for limit in self.nodes.iter_mut().filter_map(|node| node.memory_bytes_max.as_mut()) {
            was_short |= *limit < AMPLE_MEMORY_BYTES;
            *limit = AMPLE_MEMORY_BYTES.max(*limit);
        }
        self.nodes.iter_mut().flat_map(|node| &mut node.disks).for_each(SimDisk::heal);
        if !self.is_cluster() {
            return self.crash(0, false);
        }
        self.choose_nodes_that_stay_away();
        self.heal_clocks();
        for node in 0..self.nodes.len() {
            if was_short || self.away.contains(&node) || self.prng.chance(1, 2) {
                self.crash(node, false)?;
            }
        }
        self.open_all()?;
        self.note(&format!("the world has healed, and nodes {:?} are away", self.away));
        Ok(())
    }

    /// Every group has its replicas on different nodes. So it can do without this many nodes as are a minority of its
    /// replicas, whichever they are, and also while it is being moved.
    fn choose_nodes_that_stay_away(&mut self) {
        self.away.extend(self.lost);
        // An upgrade needs every node.
        if self.lost.is_some() || self.levels.is_upgrading() {
            return;
        }
        // Two nodes whose new addresses the others do not know could not elect a leader while a third one is away.
        if !self.are_addresses_known() {
            return;
        }
        let minority = (self.config.founding_map.meta.len().min(self.replication_factor_min) - 1) / 2;
        for _ in 0..self.prng.below(minority as u64 + 1) {
            self.away.insert(self.prng.below(self.nodes.len() as u64) as usize);
        }
    }

    /// Starts the nodes that are down, except those that are away.
    fn open_all(&mut self) -> Result<(), String> {
        for node in 0..self.nodes.len() {
            if self.nodes[node].process.is_none() && !self.away.contains(&node) && !self.nodes[node].is_removed {
                self.open(node)?;
            }
        }
        Ok(())
    }

    /// Whether every shard has a leader that can commit, and every replica on a running node has applied all committed
    /// entries.
    fn agree(&self) -> bool {
        !self.is_cluster()
            || self.shards().all(|shard| {
                let known = self.ledger.entries(shard).len() as u64;
                let stores =
                    self.nodes.iter().filter_map(|node| node.process.as_ref()).flat_map(|process| &process.stores);
                let groups: Vec<_> = stores.filter_map(|core| core.store.group(shard)).collect();
                let leader = groups.iter().find(|group| group.has_applied_own_term());
                leader.is_some_and(|leader| {
                    let configuration = leader.current_configuration();
                    let runs = |member: &&Member| {
                        self.nodes.iter().any(|node| node.id == member.location.node && node.process.is_some())
                    };
                    let members = configuration.members().iter().filter(runs).count();
                    let up_to_date = groups.iter().filter(|group| {
                        configuration.member(group.replica()).is_some() && group.applied() == Index(known)
                    });
                    !configuration.is_joint() && up_to_date.count() == members
                })
            })
    }

    /// Lists the clients that wait for answers.
    fn describe_waiting_clients(&self) -> String {
        let mut text = format!("the healed world does not answer; raw requests: {:?}", self.raw_clients[0].waiting);
        for application in &self.applications {
            text += &format!("\n  {}", application.waits_for());
        }
        text
    }

    /// Lists the replicas that have not caught up.
    fn describe_lagging_replicas(&self) -> String {
        let mut text = "the replicas do not catch up".to_owned();
        for (site, core) in
            self.nodes.iter().flat_map(|node| node.process.iter()).flat_map(|one| &one.stores).enumerate()
        {
            for shard in self.shards() {
                let Some(group) = core.store.group(shard) else { continue };
                let known = self.ledger.entries(shard).len();
                if group.applied().0 as usize != known || group.campaigns() {
                    let (role, term, applied) = (group.role_name(), group.term(), group.applied());
                    let (replica, members) = (group.replica(), group.configuration());
                    text += &format!(
                        "\n  {site}, shard {shard}: {replica} is {role} in {term}, has {applied} of {known}, knows {members:?}"
                    );
                }
            }
        }
        for core in self.nodes.iter().flat_map(|node| node.process.iter()).flat_map(|one| &one.stores) {
            for group in self.shards().filter_map(|shard| core.store.group(shard)) {
                for peer in group.peers().filter(|peer| peer.matched < group.applied()) {
                    let configuration = group.configuration();
                    text +=
                        &format!("\n  the leader of shard {} has {peer:?}, and knows {configuration:?}", group.shard());
                }
            }
        }
        text
    }

    /// At the end of a run: the states of all replicas must be what the log makes, and every answer must agree with the
    /// log.
    fn check_at_end(&mut self) -> Result<(), String> {
        if self.is_scrubbed() {
            self.repair_all_damage()?;
        }
        self.come_to_rest()?;
        if !self.is_cluster() {
            return self.crash(0, true);
        }
        for node in 0..self.nodes.len() {
            let Some(process) = &self.nodes[node].process else { continue };
            process.stores.iter().try_for_each(|core| self.check_state(&core.store))?;
        }
        self.model.check(&self.config.founding_map, &self.ledger.records())
    }

    fn is_cluster(&self) -> bool {
        self.nodes.len() > 1
    }

    /// The number of stores in the world, running or not. The number of a store, from 0 on, is called its *site*.
    fn sites(&self) -> usize {
        self.nodes.len() * self.stores
    }

    fn process_of(&mut self, site: usize) -> Option<&mut Process> {
        self.nodes.get_mut(site / self.stores)?.process.as_mut()
    }

    fn core(&mut self, site: usize) -> Option<&mut SimCore> {
        let store = site % self.stores;
        self.process_of(site).map(|process| &mut process.stores[store])
    }

    fn event(&mut self) -> Result<(), String> {
        self.report.events += 1;
        self.drill_sometimes()?;
        self.split_event()?;
        let site = self.prng.below(self.sites() as u64) as usize;
        self.users_event(site)?;
        self.quotas_event(site)?;
        self.closing_event();
        if self.is_cluster() && self.prng.chance(2, 3) {
            return self.cluster_event(site);
        }
        match self.prng.below(160) {
            // In some runs applications act more often, so that their sessions get further.
            0..=7 if self.applications_first => self.application_step()?,
            8..=35 if self.applications_first && !self.is_healed => self.socket_event()?,
            0..=15 => self.raw_client_asks(),
            16..=27 => _ = self.deliver_frame_to(site / self.stores),
            28..=37 => _ = self.deliver_answer_of(site / self.stores)?,
            38..=57 => self.turn(site)?,
            58..=77 => {
                // Some disks are faster, so that more checkpoints complete between two crashes.
                for _ in 0..self.disk_pace {
                    self.complete_disk_op(site);
                }
            }
            78..=81 => {
                self.nodes[site / self.stores].disks[site % self.stores].background_event();
                if self.is_scrubbed() {
                    self.scrub_event(site);
                }
            }
            82..=87 => self.time_passes()?,
            88..=99 => self.application_step()?,
            100..=101 if self.levels.is_upgrading() => self.continue_upgrade()?,
            102 if self.mistakes_disks && self.has_faults() => match self.prng.below(32) {
                0 => self.lose_disks(site / self.stores)?,
                1..=16 => self.mistake_disks()?,
                _ => {}
            },
            100..=150 => self.socket_event()?,
            151..=156 if !self.is_healed => self.deliver_delayed_duplicate(),
            157 if !self.is_healed && self.prng.chance(1, 4) => self.application_crashes()?,
            158.. if self.has_faults() && self.prng.chance(1, 6) => {
                let power = self.prng.chance(1, 2);
                self.crash(site / self.stores, power)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Events that need several nodes.
    fn cluster_event(&mut self, site: usize) -> Result<(), String> {
        match self.prng.below(100) {
            0..=49 => self.deliver_packet()?,
            50..=74 => self.turn(site)?,
            75..=94 => {
                for _ in 0..self.disk_pace {
                    self.complete_disk_op(site);
                }
            }
            95..=96 => {
                let is_down = |node: &usize| {
                    let one = &self.nodes[*node];
                    one.process.is_none() && !one.is_removed && !self.away.contains(node)
                };
                if let Some(node) = (0..self.nodes.len()).find(is_down) {
                    self.open(node)?;
                }
            }
            97 if self.has_faults() && self.prng.chance(1, self.partition_odds) => self.change_partition(),
            98 if self.has_controller() => self.operate_sometimes(),
            98 if self.prng.chance(1, self.move_odds) => {
                if self.is_healed {
                    let shard = self.random_shard();
                    self.announce_placement(shard);
                } else if self.nodes.len() > self.config.founding_map.meta.len() {
                    self.request_move();
                }
            }
            99 if !self.is_healed => self.peers.deliver_old_message(),
            _ => {}
        }
        Ok(())
    }

    fn note(&mut self, what: &str) {
        let hash = what.bytes().fold(self.report.trace, |hash, byte| mix(hash ^ u64::from(byte)));
        self.report.trace = mix(hash ^ self.report.events);
        if let Some(trace_to) = &mut self.trace_to {
            trace_to(&format!("{:>6} {:>9} {what}", self.report.events, self.now.0));
        }
    }

    fn advance_clock(&mut self, micros: u64) {
        self.now = self.now.plus(micros);
        self.model.set_time(self.now);
        self.peers.advance(self.now);
    }

    fn time_passes(&mut self) -> Result<(), String> {
        let long = self.prng.chance(1, if self.is_cluster() { 400 } else { 40 }) && self.has_faults();
        // In a cluster the steps are short, so that heartbeats arrive in time.
        let election_micros = self.config.election_micros.unwrap_or(RAFT_ELECTION_MICROS);
        let most = if self.is_cluster() { election_micros / 12 } else { 300_000 };
        let micros = if long { REQUEST_WAIT_MICROS_MAX + 1 } else { 1 + self.prng.below(most) };
        // Only faults delay a packet beyond the time that its link takes.
        if self.is_healed {
            self.deliver_arrived_packets()?;
        }
        self.advance_clock(micros);
        if !self.is_healed && self.prng.chance(1, 60) {
            let node = self.prng.below(self.nodes.len() as u64) as usize;
            self.disturb_clocks(node);
        }
        if self.has_faults() && self.prng.chance(1, 12) {
            let node = self.prng.below(self.nodes.len() as u64) as usize;
            let micros = 1 << (10 + self.prng.below(10));
            self.suspend_process(node, micros);
        }
        self.applications_tick()
    }
}
