//! The cluster's controller: the leader of the meta shard decides where the replicas of all shards should be.
//!
//! ```text
//! controller ── Poll ────► every store               every few seconds
//!            ◄─ Report ─── every store               its memory, and the shards that are led there
//!            ◄─ DiskFull ─ a store                   with each report, while it has no disk space for replicas
//!            ── Nodes ───► store 0 of each node      if it does not know the latest nodes and settings
//!            planner ────► meta shard's log          new placements, nodes to remove
//!            ── Place ───► the leader of the shard   until it reports that the placement is reached
//! ```
//!
//! What has to survive is in the [`ClusterState`]. Everything else comes from reports, so a new controller knows it a
//! few seconds after it has begun to lead. It does not use what it knew as an earlier controller: otherwise one that
//! stood still for minutes would take all others for dead. Nodes that it has never heard are silent for as long as the
//! leaders of shards say.

mod drain;
mod progress;
#[cfg(test)]
mod tests;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::cluster::ClusterMap;
use crate::cluster::control::ControlMessage;
use crate::cluster::planner::{ANSWER_MICROS_MAX, NODE_SILENT_MICROS_MAX, Observed, forecast, plan};
use crate::cluster::state::{ClusterCommand, ClusterState, NodeRecord};
use crate::mutant::mutant;
use crate::raft::PeerView;
use crate::store::Store;
use crate::store::part::{PartAnswer, PartBody};
use crate::store::peer::PeerMessage;
use crate::store::replica::Replica;
use crate::types::cluster::{
    ClusterChange, ClusterStatus, LoadReport, MemberLoad, NodeDescription, NodeState, NodeStatus, ShardLoad, since,
};
use crate::types::error::ErrorCode;
use crate::types::ids::{FormatLevel, Index, Micros, NodeId, NodeNumber, Revision, ShardId, StoreId, Term};
use crate::types::location::StoreLocation;
use crate::types::warning::Warning;
use drain::DrainCheck;
use progress::count_replicas;
use warnings::Problems;

/// How often the controller asks for reports, except in simulations.
pub const CONTROLLER_POLL_MICROS: u64 = 2_000_000;
/// So many times in this interval the controller looks at what is to be done.
const RUNS_PER_POLL: u64 = 4;
/// A report counts for so many intervals. A shard of which there is no younger one has no leader.
const REPORT_POLLS_MAX: u64 = 5;
/// A new controller waits for reports of all stores before it plans, for so many intervals at most. Nodes that it has not
/// heard by then get no replicas and no leaders.
const FIRST_PLAN_POLLS_MAX: u64 = 1;
/// After a process pause of this number of intervals, the controller restarts its failure timers.
const STOOD_STILL_POLLS: u64 = 2;
/// A node that was heard within so many intervals cannot be replaced, unless it counts as dead already.
const HEARD_POLLS: u64 = 5;
/// A node that was not polled for so many intervals asks another one whether it was removed from the cluster.
const UNPOLLED_POLLS_MAX: u64 = 10;
/// The same for a node that was not polled since its start.
const FIRST_POLL_POLLS_MAX: u64 = 1;
/// It asks again after so many intervals, until the controller polls it.
const ASK_AGAIN_POLLS: u64 = 2;
/// A node's disk counts as full for this number of intervals after it has said so.
const DISK_FULL_POLLS: u64 = 2;
/// Number of nodes that are asked at once.
const ASKED_AT_ONCE: usize = 8;
/// Shortest time between two plans, for each shard of the cluster, microseconds. So planning takes little of a core.
const PLAN_MICROS_PER_SHARD: u64 = 100;
/// Placements that one log entry changes, at most.
const PLACEMENTS_AT_ONCE: usize = 64;

/// What a store knows of the cluster's nodes, and of the controller.
pub(crate) struct ClusterView {
    /// The nodes and settings that it knows.
    pub(crate) nodes: Arc<ClusterState>,
    /// All stores, ascending.
    stores: Arc<[StoreLocation]>,
    /// The latest controller, and the term in which it leads the meta shard.
    pub(crate) controller: Option<(Term, StoreLocation)>,
    /// When the controller last polled this store.
    polled_at: Micros,
    /// When this store last asked other nodes, because the controller did not poll it.
    asked_at: Micros,
    /// The node that was asked last.
    asked: NodeId,
}

impl ClusterView {
    pub(crate) fn new(now: Micros, nodes: Arc<ClusterState>, stores: Arc<[StoreLocation]>) -> ClusterView {
        let stores = if nodes.is_empty() { stores } else { nodes.stores().into() };
        ClusterView { nodes, stores, controller: None, polled_at: now, asked_at: Micros(0), asked: NodeId(0) }
    }

    /// All stores of the cluster, ascending.
    pub(crate) fn stores(&self) -> &Arc<[StoreLocation]> {
        &self.stores
    }

    /// Whether a node is drained, so that it should lead nothing.
    pub(crate) fn is_drained(&self, node: NodeId) -> bool {
        self.nodes.find(node).is_some_and(|(_, record)| record.drain_micros > 0)
    }
}

/// What the leader of the meta shard has learned since it leads.
#[derive(Default)]
pub(crate) struct Controller {
    /// How often it asks for reports.
    poll_micros: u64,
    term: Term,
    since: Micros,
    ran_at: Micros,
    polled_at: Micros,
    planned_at: Micros,
    /// The last entry that it has proposed.
    proposed: Index,
    /// The revision of the cluster state when it last sent placements.
    sent: Revision,
    /// The last report of each store, and when it came.
    reports: BTreeMap<StoreLocation, (Micros, Arc<LoadReport>)>,
    /// The last report of each shard, when it came, and from where. Until a new leader reports, that of the one before
    /// it counts.
    shards: BTreeMap<ShardId, (Micros, StoreLocation, ShardLoad)>,
    /// For how long a node has not answered the leader of a shard, and when that was reported.
    unanswered: BTreeMap<NodeId, (Micros, u64)>,
    /// Until when nodes are drained, by the change that drained them.
    drains: BTreeMap<(NodeNumber, Revision), Micros>,
    /// What nodes have said about themselves, and was proposed.
    described: BTreeMap<NodeId, NodeDescription>,
    /// When nodes last said that they have no disk space for replicas.
    disk_full: BTreeMap<NodeId, Micros>,
    /// The placement of each shard that is moving, and when it was first sent.
    moves: BTreeMap<ShardId, (Revision, Micros)>,
    /// When the checks of requests to drain nodes began.
    drain_checks: BTreeMap<NodeNumber, Micros>,
    problems: Problems,
}

impl Controller {
    /// Forgets everything in another term, and after a process pause.
    fn begin_run(&mut self, now: Micros, term: Term, poll_micros: u64) {
        let stood_still = since(now, self.ran_at) > STOOD_STILL_POLLS * poll_micros;
        if self.term != term || (stood_still && !mutant!("own-pause-taken-for-silence")) {
            *self = Controller { poll_micros, term, since: now, ..Controller::default() };
        }
        self.ran_at = now;
    }

    /// When a node has reported last.
    fn heard(&self, node: NodeId) -> Option<Micros> {
        let of_node = StoreLocation { node, store: StoreId(0) }..=StoreLocation { node, store: StoreId(u16::MAX) };
        self.reports.range(of_node).map(|(_, (at, _))| *at).max()
    }

    /// How long a node has been silent.
    fn silent_micros(&self, now: Micros, node: NodeId) -> u64 {
        let reported = |(at, silent): &(Micros, u64)| silent.saturating_add(since(now, *at));
        match self.heard(node) {
            Some(at) => since(now, at),
            None if mutant!("silence-from-before-leading") => now.0,
            None => self.unanswered.get(&node).map_or(0, reported).max(since(now, self.since)),
        }
    }

    /// Notes what a store reports of the shards that it leads.
    fn note_shards(&mut self, now: Micros, from: StoreLocation, report: &LoadReport) {
        for load in &report.shards {
            // That of a lost replica says nothing about the node.
            for member in load.members.iter().filter(|member| member.silent_micros != u64::MAX) {
                let known = self.unanswered.entry(member.location.node).or_insert((now, 0));
                if member.silent_micros > known.1.saturating_add(since(now, known.0)) {
                    *known = (now, member.silent_micros);
                }
            }
            self.shards.insert(load.shard, (now, from, load.clone()));
        }
    }

    /// The cluster, as the latest reports describe it.
    fn observed(&self, now: Micros, state: &ClusterState) -> Observed {
        let mut observed = Observed::default();
        observed.stores.extend(self.reports.iter().map(|(&at, (_, report))| (at, report.memory_bytes)));
        for (_, node) in state.nodes() {
            let node = node.description.node;
            observed.silent_micros.insert(node, self.silent_micros(now, node));
            observed.unheard.extend(self.heard(node).is_none().then_some(node));
        }
        let full = self.disk_full.iter().filter(|(_, at)| since(now, **at) <= DISK_FULL_POLLS * self.poll_micros);
        observed.disk_full.extend(full.map(|(node, _)| *node));
        observed.moving_micros.extend(self.moves.iter().map(|(shard, (_, began))| (*shard, since(now, *began))));
        for (&shard, (heard, leader, load)) in &self.shards {
            if since(now, *heard) > REPORT_POLLS_MAX * self.poll_micros {
                continue;
            }
            let mut load = load.clone();
            // A new leader has not waited for them as long as others have.
            for member in load.members.iter_mut().filter(|member| member.silent_micros > ANSWER_MICROS_MAX) {
                let silent = observed.silent_micros.get(&member.location.node).copied();
                member.silent_micros = member.silent_micros.max(silent.unwrap_or(0));
            }
            observed.shards.insert(shard, (*leader, load));
        }
        observed
    }

    fn answers(&self, now: Micros, node: NodeId) -> bool {
        self.silent_micros(now, node) <= NODE_SILENT_MICROS_MAX
    }

    /// The nodes with the voters of a shard, as they were reported last. If that leader is silent, the shard may have
    /// reached its placement since, which is then a second possibility.
    fn possible_voters(&self, now: Micros, state: &ClusterState, map: &ClusterMap, shard: ShardId) -> Vec<Vec<NodeId>> {
        let report = self.shards.get(&shard);
        let mut possible = Vec::new();
        if let Some((_, _, load)) = report {
            possible.push(load.members.iter().filter(|one| one.is_voter).map(|one| one.location.node).collect());
        }
        if report.is_none_or(|(at, _, _)| since(now, *at) > ANSWER_MICROS_MAX) {
            let placed = state.placement(shard).map_or(map.locations_of(shard), |placement| &placement.locations[..]);
            possible.push(placed.iter().map(|at| at.node).collect());
        }
        possible
    }

    /// Why a silent node cannot be replaced: a shard has no majority without it, so a successor would get no replica.
    fn why_irreplaceable(
        &self,
        now: Micros,
        state: &ClusterState,
        map: &ClusterMap,
        number: NodeNumber,
    ) -> Option<String> {
        let node = state.node(number)?.description.node;
        let needs_it = |voters: &Vec<NodeId>| {
            let others = voters.iter().filter(|voter| **voter != node && self.answers(now, **voter));
            voters.contains(&node) && 2 * others.count() <= voters.len()
        };
        map.shards.iter().find_map(|home| {
            let shard = home.shard;
            let voters = self.possible_voters(now, state, map, shard).into_iter().find(needs_it)?;
            let why = match voters.len() {
                1 => format!("it has the only replica of shard {shard}; start it from its data directory"),
                _ => format!("shard {shard} has no majority without it; first start the unreachable nodes"),
            };
            Some(format!(
                "node {number} cannot be replaced, because {why}. If that is impossible, the counts of this shard are lost: \
                 import an export into a new cluster"
            ))
        })
    }

    /// Adds the shards without a leader to a status. Nobody reports them, but their replicas are needed most.
    fn count_leaderless(
        &self,
        now: Micros,
        state: &ClusterState,
        map: &ClusterMap,
        observed: &Observed,
        status: &mut ClusterStatus,
    ) {
        for home in map.shards.iter().filter(|home| !observed.shards.contains_key(&home.shard)) {
            let voters = self.possible_voters(now, state, map, home.shard).concat();
            status.shards_lacking_copies += u32::from(voters.iter().any(|voter| !self.answers(now, *voter)));
            for node in &mut status.nodes {
                node.replicas += u32::from(voters.contains(&node.description.node));
            }
        }
    }

    /// Why a node that answers has to stay: the others that answer are too few for the replicas. Its own ones could not
    /// leave, and those of silent nodes could not be re-replicated to it.
    fn removal_blocker(&self, now: Micros, state: &ClusterState, number: NodeNumber) -> Option<String> {
        let answers = |node: &NodeRecord| node.state == NodeState::Active && self.answers(now, node.description.node);
        // If none is silent, the cluster state decides, and has the better advice.
        state.nodes().find(|(_, node)| node.state == NodeState::Active && !answers(node))?;
        state.node(number).filter(|node| answers(node))?;
        let left = state.nodes().filter(|(_, node)| answers(node)).count() - 1;
        let copies = state.settings().copies;
        (left < usize::from(copies)).then(|| {
            format!(
                "each shard has {copies} replicas on nodes of their own, and only {left} reachable nodes would be left; start \
                 the unreachable ones, or add a node first"
            )
        })
    }

    /// Whether it knows enough to plan: all stores have reported or are known to be silent, or it has waited long enough.
    fn may_plan(&self, now: Micros, state: &ClusterState) -> bool {
        let is_known = |store: &StoreLocation| {
            self.reports.contains_key(store) || self.silent_micros(now, store.node) > ANSWER_MICROS_MAX
        };
        let has_all = || state.stores().iter().all(is_known);
        since(now, self.since) > FIRST_PLAN_POLLS_MAX * self.poll_micros || has_all()
    }
}

impl Store {
    /// Handles a message from or to the controller.
    pub(crate) fn control(&mut self, from: StoreLocation, message: ControlMessage) {
        match message {
            ControlMessage::Poll(term) => {
                if self.cluster.controller.is_none_or(|(known, _)| known <= term) {
                    self.cluster.controller = Some((term, from));
                    self.cluster.polled_at = self.now;
                    self.report_load();
                    self.report_namespaces(from);
                    self.synchronize_with(from);
                }
            }
            ControlMessage::Cluster(nodes) => self.learn_cluster(nodes),
            ControlMessage::Report(report) => self.take_report(from, &report),
            ControlMessage::NamespacesKnown(known) => self.settle_namespaces(&known),
            ControlMessage::Place(shard, placement) => self.relocate(shard, placement),
            ControlMessage::DiskFull => _ = self.controller.disk_full.insert(from.node, self.now),
            // It is for the connections, which need the address.
            ControlMessage::Describe(_) => {}
            ControlMessage::Clock(unix_micros) => self.note_clock(from.node, unix_micros),
            ControlMessage::Time(unix_micros) => self.set_time(from, unix_micros),
            ControlMessage::ClockRequest(probe) => self.answer_clock_request(from, probe),
            ControlMessage::ClockReply(reading) => self.take_clock_reply(from, reading),
        }
    }

    /// Notes the latest nodes and settings, and passes them on to the whole node.
    pub(crate) fn learn_cluster(&mut self, nodes: Arc<ClusterState>) {
        if nodes.nodes_revision() <= self.cluster.nodes.nodes_revision() {
            return;
        }
        self.cluster.stores = nodes.stores().into();
        self.cluster.nodes = Arc::clone(&nodes);
        self.output.nodes = Some(nodes);
    }

    pub(crate) fn send_control(&mut self, to: StoreLocation, message: ControlMessage) {
        if to == self.here {
            self.control(to, message);
        } else if to.node == self.here.node {
            self.output.neighbours.push((to.store, message));
        } else {
            self.output.peers.push((to, PeerMessage::Control(message)));
        }
    }

    /// Reports to the controller, if one has asked.
    pub(crate) fn report_load(&mut self) {
        let Some((_, controller)) = self.cluster.controller else { return };
        if self.lacks_disk_for_replicas() && self.level() >= ControlMessage::DiskFull.level() {
            self.send_control(controller, ControlMessage::DiskFull);
        }
        let report = self.load_report();
        self.send_control(controller, ControlMessage::Report(Arc::new(report)));
    }

    fn load_report(&self) -> LoadReport {
        let led = self.replicas.iter().filter(|replica| replica.group.has_applied_own_term());
        LoadReport {
            revision: self.cluster.nodes.nodes_revision(),
            description: self.config.description.clone(),
            memory_bytes: self.memory.replica_bytes(),
            shards: led.map(|replica| self.shard_load(replica)).collect(),
        }
    }

    /// A shard that is led here, with its last committed configuration.
    fn shard_load(&self, replica: &Replica) -> ShardLoad {
        let group = &replica.group;
        let (at, latest) = group.configuration();
        let (_, committed) = group.configuration_at(group.applied());
        let members = committed.members().iter().map(|member| {
            let peer = group.peers().find(|peer| peer.replica == member.replica);
            let silent = |peer: &PeerView| if peer.is_lost { u64::MAX } else { since(self.now, peer.last_contact) };
            MemberLoad {
                location: member.location,
                is_voter: member.incoming,
                is_caught_up: peer.is_none_or(|peer| self.is_close(replica, &peer)),
                silent_micros: peer.as_ref().map_or(0, silent),
            }
        });
        ShardLoad {
            shard: replica.shard,
            revision: committed.placement(),
            is_stable: at <= group.applied() && !latest.is_joint(),
            bytes: replica.machine.memory_bytes(),
            members: members.collect(),
        }
    }

    /// Tells a store that has reported of newer nodes. As the controller, notes the report.
    fn take_report(&mut self, from: StoreLocation, report: &Arc<LoadReport>) {
        if report.description.node != from.node {
            return;
        }
        // Not only the controller tells them: if that one and the reporting node have both moved, neither can reach the
        // other, and the addresses of both are known only elsewhere.
        if from.store == StoreId(0) && report.revision < self.cluster.nodes.nodes_revision() {
            self.send_control(from, ControlMessage::Cluster(Arc::clone(&self.cluster.nodes)));
        }
        let Some(position) = self.controlled() else { return };
        self.controller.note_shards(self.now, from, report);
        let before = self.controller.reports.insert(from, (self.now, Arc::clone(report)));
        // A finished move makes room for the next one.
        if before.is_none_or(|(_, before)| !has_same_replicas(&before, report)) {
            self.run_planner(position);
        }
    }

    /// Position of the meta shard's replica, if this store is the controller.
    fn controlled(&self) -> Option<usize> {
        (self.leads_meta() && self.controller.term == self.replicas[0].group.term()).then_some(0)
    }

    /// The cluster state, if this store is the controller.
    #[cfg(any(test, feature = "sim"))]
    #[must_use]
    pub fn controlled_state(&self) -> Option<&ClusterState> {
        self.controlled().and_then(|position| self.replicas[position].machine.cluster())
    }

    /// What the controller cannot do, and why.
    #[cfg(any(test, feature = "sim"))]
    #[must_use]
    pub fn planning_problems(&self) -> Vec<String> {
        self.controller.problems.lines()
    }

    /// The warnings about the whole cluster, if this store is the controller.
    pub(crate) fn cluster_warnings(&self) -> impl Iterator<Item = Warning> {
        let is_controller = self.controlled().is_some();
        self.controller.problems.warnings(self.now, self.controller.poll_micros).filter(move |_| is_controller).cloned()
    }

    /// When the controller has to run again, or this store has to ask whether its node was removed.
    pub(crate) fn controller_deadline(&self) -> Option<Micros> {
        let poll_micros = self.config.controller_poll_micros;
        if self.leads_meta() {
            // New placements are sent at once, and a change by an operator is planned at once.
            let state = self.replicas[0].machine.cluster().filter(|state| !state.is_empty());
            let has_changed = state.is_some_and(|state| state.revision() != self.controller.sent);
            return Some(self.controller.ran_at.plus(if has_changed { 0 } else { poll_micros / RUNS_PER_POLL }));
        }
        let asks = self.here.store == StoreId(0) && !self.cluster.nodes.is_empty();
        let ClusterView { polled_at, asked_at, .. } = self.cluster;
        asks.then(|| {
            // A node that has just started may have a new address, at which the controller cannot find it.
            let polls = if self.cluster.controller.is_none() { FIRST_POLL_POLLS_MAX } else { UNPOLLED_POLLS_MAX };
            let first = polled_at.plus(polls * poll_micros);
            first.max(asked_at.plus(ASK_AGAIN_POLLS * poll_micros))
        })
    }

    /// The controller does not poll this store. Perhaps the node was removed, and the message about it was lost. Every
    /// other node refuses its connections then, and says why. Or the node has a new address: the controller learns it from
    /// the report. Which node that is may not be known here, so all are asked in turn.
    fn ask_other_nodes(&mut self) {
        self.cluster.asked_at = self.now;
        let others = self.cluster.stores.iter().filter(|at| at.store == StoreId(0) && at.node != self.here.node);
        let (before, after): (Vec<_>, Vec<_>) = others.copied().partition(|at| at.node <= self.cluster.asked);
        let report = Arc::new(self.load_report());
        let mut asked: Vec<StoreLocation> = after.into_iter().chain(before).take(ASKED_AT_ONCE).collect();
        self.cluster.asked = asked.last().map_or(self.cluster.asked, |to| to.node);
        // The controller is mostly where the meta shard was created.
        let is_other = |at: &&StoreLocation| at.node != self.here.node && self.cluster.stores.contains(at);
        let likely: Vec<StoreLocation> =
            self.config.founding_map.meta.iter().filter(is_other).filter(|at| !asked.contains(at)).copied().collect();
        asked.extend(likely);
        for to in asked {
            self.send_control(to, ControlMessage::Report(Arc::clone(&report)));
        }
    }

    /// Whether the meta shard is led here, in a cluster with a state.
    pub(crate) fn leads_meta(&self) -> bool {
        let meta = self.replicas.first().filter(|replica| replica.shard == ShardId::META);
        meta.is_some_and(|meta| meta.group.has_applied_own_term() && meta.machine.level() > FormatLevel::FIRST)
    }

    /// Does what is due at the [deadline](Store::controller_deadline).
    pub(crate) fn run_controller(&mut self) {
        if self.controller_deadline().is_none_or(|at| self.now < at) || self.wal.poisoned().is_some() {
            return;
        }
        if !self.leads_meta() {
            return self.ask_other_nodes();
        }
        let (position, now, poll_micros) = (0, self.now, self.config.controller_poll_micros);
        let term = self.replicas[position].group.term();
        self.controller.begin_run(now, term, poll_micros);
        self.write_cluster(position);
        let state = self.replicas[position].machine.cluster().expect("the meta shard has a cluster state");
        if state.is_empty() {
            return;
        }
        let stores = state.stores();
        let is_due = since(now, self.controller.polled_at) >= poll_micros;
        if is_due {
            self.controller.polled_at = now;
            self.controller.reports.retain(|store, _| stores.binary_search(store).is_ok());
        }
        // Others are asked more often until they have reported: the first messages between two nodes are lost.
        for store in stores {
            if is_due || !self.controller.reports.contains_key(&store) {
                self.send_control(store, ControlMessage::Poll(term));
            }
        }
        self.sample_clocks(is_due);
        self.run_planner(position);
        self.send_placements(position);
    }

    /// Writes what is known of nodes into the log: those that the cluster was created with, what a node says about
    /// itself, and the end of a drain.
    fn write_cluster(&mut self, position: usize) {
        let state = self.replicas[position].machine.cluster().expect("the meta shard has a cluster state");
        if state.is_empty() {
            let copies = self.config.founding_map.meta.len() as u8;
            if self.config.founders.is_empty() {
                return;
            }
            self.propose_cluster(position, &[ClusterCommand::Found(self.config.founders.to_vec(), copies)]);
            return;
        }
        let mut commands = Vec::new();
        for (number, node) in state.nodes().filter(|(_, node)| node.state != NodeState::Removed) {
            let id = node.description.node;
            let said = self.controller.reports.get(&StoreLocation { node: id, store: StoreId(0) });
            let said = said.map(|(_, report)| &report.description).filter(|said| said.node == id);
            let is_new = |said: &&NodeDescription| {
                **said != node.description && self.controller.described.get(&id) != Some(*said)
            };
            if let Some(said) = said.filter(is_new) {
                commands.push(ClusterCommand::Describe(said.clone()));
            }
            if node.drain_micros > 0 {
                let drain = (number, node.drained_at);
                let until = *self.controller.drains.entry(drain).or_insert(self.now.plus(node.drain_micros));
                if until <= self.now {
                    commands.push(ClusterCommand::EndDrain(number, node.drained_at));
                }
            }
        }
        if self.propose_cluster(position, &commands) {
            let said = commands.into_iter().filter_map(|command| match command {
                ClusterCommand::Describe(said) => Some((said.node, said)),
                _ => None,
            });
            self.controller.described.extend(said);
        }
    }

    /// Proposes changes of the cluster state as one entry. One is under way at a time. Returns whether they were
    /// proposed.
    fn propose_cluster(&mut self, position: usize, commands: &[ClusterCommand]) -> bool {
        let meta = &mut self.replicas[position];
        if commands.is_empty() || meta.group.applied() < self.controller.proposed {
            return false;
        }
        let proposed = meta.propose_cluster(self.now, commands, &mut self.effects);
        self.controller.proposed = proposed.unwrap_or(self.controller.proposed);
        self.handle_effects(position);
        proposed.is_some()
    }

    /// Decides where replicas should be.
    fn run_planner(&mut self, position: usize) {
        let meta = &self.replicas[position];
        let state = meta.machine.cluster().expect("the meta shard has a cluster state");
        let pause = PLAN_MICROS_PER_SHARD * self.config.founding_map.shards.len() as u64;
        let is_early = since(self.now, self.controller.planned_at) < pause;
        // Otherwise a plan for the old settings would come behind the change: it could remove replicas that are wanted now.
        let is_changing = meta.group.applied() < self.controller.proposed || meta.has_cluster_change_under_way();
        let is_waiting = is_changing || !self.controller.may_plan(self.now, state);
        if is_early || is_waiting || state.is_empty() {
            return;
        }
        self.controller.planned_at = self.now;
        let observed = self.controller.observed(self.now, state);
        let planned = plan(state, &self.config.founding_map, &observed);
        self.controller.problems.note(self.now, planned.problems, state, &observed);
        let revision = |shard| state.placement(shard).map_or(Revision(0), |placement| placement.revision);
        let placements = planned.placements.into_iter().take(PLACEMENTS_AT_ONCE);
        let mut commands: Vec<ClusterCommand> = placements
            .map(|(shard, locations)| ClusterCommand::Place { shard, locations, after: revision(shard) })
            .collect();
        // It was found to be empty in this state, so nothing else may change in the same entry.
        if let Some(node) = planned.removable.first().filter(|_| commands.is_empty()) {
            commands.push(ClusterCommand::Remove(*node, state.revision()));
        }
        self.propose_cluster(position, &commands);
    }

    /// Tells the leaders of shards where their replicas should be, as long as they are not there.
    fn send_placements(&mut self, position: usize) {
        let state = self.replicas[position].machine.cluster().expect("the meta shard has a cluster state");
        let observed = self.controller.observed(self.now, state);
        self.controller.sent = state.revision();
        let (mut open, moves) = (Vec::new(), std::mem::take(&mut self.controller.moves));
        for (shard, placement) in state.placements() {
            let Some((leader, load)) = observed.shards.get(&shard) else { continue };
            let is_there = load.revision == placement.revision
                && load.is_stable
                && load.members.len() == placement.locations.len()
                && load.members.iter().all(|member| member.is_voter && placement.locations.contains(&member.location));
            if !is_there {
                let known = moves.get(&shard).filter(|(revision, _)| *revision == placement.revision);
                self.controller.moves.insert(shard, known.copied().unwrap_or((placement.revision, self.now)));
            }
            if !is_there || placement.locations.first() != Some(leader) {
                open.push((*leader, ControlMessage::Place(shard, placement.clone())));
            }
        }
        open.into_iter().for_each(|(leader, message)| self.send_control(leader, message));
    }

    /// The cluster state has changed by an applied entry: tells every node of new nodes and settings.
    pub(crate) fn cluster_changed(&mut self, position: usize) {
        let Some(state) = self.replicas[position].machine.cluster() else { return };
        if state.nodes_revision() <= self.cluster.nodes.nodes_revision() {
            return;
        }
        let nodes = Arc::new(state.without_placements());
        // A node that was removed is told so, too.
        let stores: BTreeSet<StoreLocation> = self.cluster.stores.iter().copied().chain(state.stores()).collect();
        self.learn_cluster(Arc::clone(&nodes));
        if self.controlled().is_some() {
            let here = self.here.node;
            for store in stores.into_iter().filter(|at| at.store == StoreId(0) && at.node != here) {
                self.send_control(store, ControlMessage::Cluster(Arc::clone(&nodes)));
            }
        }
    }

    /// Answers what operators ask the controller, if this replica can. `None`: it has to be proposed.
    pub(crate) fn ask_controller(&mut self, position: usize, body: &PartBody) -> Option<PartAnswer> {
        let is_for_controller =
            matches!(body, PartBody::DescribeCluster | PartBody::PlanCluster { .. } | PartBody::ChangeCluster(_));
        let machine = &self.replicas[position].machine;
        let state = machine.cluster().filter(|_| is_for_controller)?;
        if machine.level() == FormatLevel::FIRST {
            // A new cluster writes its level into the log together with its map.
            let code = if machine.lacks_map() { ErrorCode::Unavailable } else { ErrorCode::Unsupported };
            return Some(PartAnswer::Refused { code });
        }
        if self.controlled().is_none() || state.is_empty() {
            return Some(PartAnswer::Refused { code: ErrorCode::Unavailable });
        }
        match body {
            PartBody::DescribeCluster => Some(PartAnswer::Cluster(Box::new(self.cluster_status(state)))),
            PartBody::PlanCluster { without, with } => Some(self.plan_cluster(state, without, with)),
            PartBody::ChangeCluster(ClusterChange::Join { replaces: Some(replaced), description, .. }) => {
                // It was admitted, and the answer was lost.
                if state.find(description.node).is_some() {
                    return None;
                }
                let node = state.node(*replaced).filter(|node| node.state != NodeState::Removed)?;
                let node = node.description.node;
                let heard = self.controller.heard(node);
                let silent = since(self.now, heard.unwrap_or(self.controller.since));
                let heard_max = (HEARD_POLLS * self.controller.poll_micros).min(state.settings().dead_after_micros);
                if silent >= heard_max {
                    let why = self.controller.why_irreplaceable(self.now, state, &self.config.founding_map, *replaced);
                    return why.map(PartAnswer::ChangeRefused);
                }
                // A new controller does not know yet, so the new node asks again.
                if heard.is_none() {
                    return Some(PartAnswer::Refused { code: ErrorCode::Unavailable });
                }
                let seconds = heard_max.div_ceil(1_000_000);
                Some(PartAnswer::ChangeRefused(format!(
                    "node {replaced} was seen in the last {seconds} seconds; if it still runs, stop it. Then \
                     wait for {seconds} seconds, and run this command again"
                )))
            }
            PartBody::ChangeCluster(ClusterChange::Drain { node, micros: 1.. }) => {
                // Another drain, or a placement, may be on its way into the state.
                let meta = &self.replicas[position];
                let is_changing =
                    meta.has_cluster_change_under_way() || meta.group.applied() < self.controller.proposed;
                let check = match is_changing {
                    true => DrainCheck::Pending,
                    false => self.controller.check_drain(self.now, state, &self.config.founding_map, *node),
                };
                match check {
                    DrainCheck::Safe => None,
                    DrainCheck::Pending => Some(PartAnswer::Refused { code: ErrorCode::Unavailable }),
                    DrainCheck::Unsafe(why) => Some(PartAnswer::ChangeRefused(why)),
                }
            }
            PartBody::ChangeCluster(ClusterChange::Decommission(number)) => {
                self.controller.removal_blocker(self.now, state, *number).map(PartAnswer::ChangeRefused)
            }
            _ => None,
        }
    }

    /// What would move if nodes left and joined.
    fn plan_cluster(&self, state: &ClusterState, without: &[NodeNumber], with: &[NodeDescription]) -> PartAnswer {
        let mut imagined = state.clone();
        let mut problems = apply_hypothetical(&mut imagined, without, with);
        let mut observed = self.controller.observed(self.now, state);
        // Nodes that a new controller has not heard yet may answer in a moment. Imagined nodes answer.
        observed.unheard.clear();
        for (_, node) in imagined.nodes() {
            observed.silent_micros.entry(node.description.node).or_insert(0);
        }
        let forecast = forecast(&imagined, &self.config.founding_map, &observed);
        problems.extend(forecast.problems);
        PartAnswer::ClusterPlan {
            replicas: forecast.replicas,
            bytes: forecast.bytes,
            busiest_bytes: forecast.store_bytes_max,
            problems,
        }
    }

    pub(crate) fn cluster_status(&self, state: &ClusterState) -> ClusterStatus {
        let observed = self.controller.observed(self.now, state);
        let copies = usize::from(state.settings().copies);
        let dead_after = state.settings().dead_after_micros;
        let live =
            |load: &ShardLoad| load.members.iter().filter(|one| one.is_voter && one.silent_micros < dead_after).count();
        let shards = self.config.founding_map.shards.len() + 1;
        let mut status = ClusterStatus {
            revision: state.revision(),
            settings: *state.settings(),
            nodes: state.nodes().map(|(number, node)| self.node_status(state, &observed, number, node)).collect(),
            shards: shards as u32,
            shards_lacking_copies: observed.shards.values().filter(|(_, load)| live(load) < copies).count() as u32,
            shards_without_leader: shards.saturating_sub(observed.shards.len()) as u32,
            problems: self.controller.problems.lines(),
        };
        self.controller.count_leaderless(self.now, state, &self.config.founding_map, &observed, &mut status);
        status
    }

    fn node_status(
        &self,
        state: &ClusterState,
        observed: &Observed,
        number: NodeNumber,
        record: &NodeRecord,
    ) -> NodeStatus {
        let node = record.description.node;
        let mut status = NodeStatus {
            number,
            description: record.description.clone(),
            state: record.state,
            silent_micros: observed.silent_micros.get(&node).copied().unwrap_or_default(),
            ..NodeStatus::default()
        };
        if record.drain_micros > 0 {
            let until = self.controller.drains.get(&(number, record.drained_at));
            status.drained_micros = until.map_or(record.drain_micros, |until| since(*until, self.now)).max(1);
        }
        status.memory_bytes = record.description.locations().filter_map(|at| observed.stores.get(&at)).sum();
        count_replicas(state, observed, &mut status);
        status
    }
}

/// Whether two reports name the same replicas of the same shards.
fn has_same_replicas(one: &LoadReport, other: &LoadReport) -> bool {
    let replicas = |report: &LoadReport| {
        let voters = |load: &ShardLoad| load.members.iter().map(|one| (one.location, one.is_voter)).collect::<Vec<_>>();
        report.shards.iter().map(|load| (load.shard, load.revision, load.is_stable, voters(load))).collect::<Vec<_>>()
    };
    replicas(one) == replicas(other)
}

/// Applies imagined changes of the nodes. Returns why some are impossible.
fn apply_hypothetical(state: &mut ClusterState, without: &[NodeNumber], with: &[NodeDescription]) -> Vec<String> {
    let joins = with.iter().zip(1..).map(|(description, nth)| {
        // Such ids and addresses belong to nobody.
        let description = NodeDescription { node: NodeId(u64::MAX - nth), incarnation: nth, ..description.clone() };
        ClusterChange::Join { invitation: u64::MAX - nth, replaces: None, description }
    });
    let changes = joins.chain(without.iter().map(|node| ClusterChange::Decommission(*node)));
    changes.filter_map(|change| state.apply(&ClusterCommand::Change(change)).err()).map(|why| why.to_string()).collect()
}
