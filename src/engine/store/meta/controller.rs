//! The cluster's controller: the leader of the meta shard decides where the replicas of all shards should be.
//!
//! ```text
//! controller ── Poll ────► every store               every few seconds
//!            ◄─ Report ─── every store               its memory, and the shards that are led there
//!            ◄─ DiskFull ─ a store                   with each report, while it has no disk space for replicas
//!            ◄─ Health ─── a store                   what it has observed about sick nodes
//!            ── Marks ───► every store               while nodes are sick
//!            ── Cluster ─► store 0 of each node      if it does not know the latest cluster state
//!            planner ────► meta shard's log          new placements, nodes to remove
//!            ── Place ───► the leader of the shard   until it reports that the placement is reached
//!            ── Split ───► the leader of the shard   while the planner wants it
//!            ◄─ Splits ─── a store that has split    until the cluster state has these splits
//! ```
//!
//! What has to survive is in the [`ClusterState`]. Everything else comes from reports, so a new controller knows it a
//! few seconds after it has begun to lead. It does not use what it knew as an earlier controller: otherwise a
//! controller that was paused for minutes would declare all other nodes dead. For a node that has not reported to it
//! yet, the shard leaders say how long the node has been unreachable.
//!
//! [`Controller`] only decides. `control` feeds it, and sends and proposes what it returns.

mod diagnosis;
mod drain;
mod locate;
mod progress;
mod requests;
mod splits;
#[cfg(test)]
mod tests;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use diagnosis::Diagnosis;
use dkc_cluster::FoundingMap;
use dkc_cluster::control::ControlMessage;
use dkc_cluster::health::{Mark, Sickness};
use dkc_cluster::planner::{ANSWER_MICROS_MAX, NODE_UNREACHABLE_MICROS_MAX, Observed, plan};
use dkc_cluster::state::{ClusterCommand, ClusterState};
use dkc_mutant::mutant;
use dkc_types::cluster::{LoadReport, NodeDescription, NodeState, ShardLoad, since};
use dkc_types::ids::{EntryId, Index, Micros, NodeId, NodeNumber, Revision, ShardId, StoreId, Term};
use dkc_types::location::StoreLocation;
use dkc_types::warning::Warning;
use warnings::Problems;

/// How often the controller asks for reports, except in simulations.
pub const CONTROLLER_POLL_MICROS: u64 = 2_000_000;
/// How many times the controller runs per poll interval.
const RUNS_PER_POLL: u64 = 4;
/// A report counts for this many intervals. A shard of which there is no younger one has no leader.
const REPORT_POLLS_MAX: u64 = 5;
/// A new controller waits for reports of all stores before it plans, for this many intervals at most. Nodes that it has
/// not heard by then get no replicas and no leaders.
const FIRST_PLAN_POLLS_MAX: u64 = 1;
/// After a process pause of this number of intervals, the controller restarts its failure timers.
const STOOD_STILL_POLLS: u64 = 2;
/// A node's disk counts as full for this number of intervals after it has said so.
const DISK_FULL_POLLS: u64 = 2;
/// Shortest time between two plans, for each shard of the cluster, microseconds. So planning takes little of a core.
const PLAN_MICROS_PER_SHARD: u64 = 100;
/// Placements that one log entry changes, at most.
const PLACEMENTS_AT_ONCE: usize = 64;

/// What the leader of the meta shard has learned since it leads.
#[derive(Default)]
pub(crate) struct Controller {
    /// How often it asks for reports.
    poll_micros: u64,
    pub(super) term: Term,
    since: Micros,
    ran_at: Micros,
    polled_at: Micros,
    planned_at: Micros,
    /// The last entry that it has proposed.
    pub(super) proposed: Index,
    /// The revision of the cluster state when it last sent placements.
    sent: Revision,
    /// The last report of each store, and when it came.
    reports: BTreeMap<StoreLocation, (Micros, Arc<LoadReport>)>,
    /// The last report of each shard, when it came, and from where. Until a new leader reports, that of the one before
    /// it counts.
    shards: BTreeMap<ShardId, (Micros, StoreLocation, ShardLoad)>,
    /// For how long a node has not answered the leader of a shard, and when that was reported.
    unanswered: BTreeMap<NodeId, (Micros, u64)>,
    /// When each node came back from a long outage. For all that this controller knows, its first report was a return.
    returned: BTreeMap<NodeId, Micros>,
    /// When new nodes have asked for their admission. That counts as contact until they report.
    admitted: BTreeMap<NodeId, Micros>,
    /// Until when nodes are drained, by the change that drained them.
    drains: BTreeMap<(NodeNumber, Revision), Micros>,
    /// What nodes have said about themselves, and was proposed.
    described: BTreeMap<NodeId, NodeDescription>,
    /// When nodes last said that they have no disk space for replicas.
    disk_full: BTreeMap<NodeId, Micros>,
    /// The nodes that are marked for stalled links.
    stalled: BTreeSet<NodeId>,
    /// The placement of each shard that is moving, and when it was first sent.
    moves: BTreeMap<ShardId, (Revision, Micros)>,
    /// The shards that should split, and when that was first ordered.
    ordered_splits: BTreeMap<ShardId, Micros>,
    /// The splits that stores have reported, until the cluster state has them.
    reported_splits: BTreeMap<ShardId, EntryId>,
    /// Whether one was added since the last run.
    has_new_splits: bool,
    /// When to make up for a plan that came too early. Only while shards split, because each store splits one at a
    /// time.
    replan_at: Option<Micros>,
    /// When the checks of requests to drain nodes began.
    drain_checks: BTreeMap<NodeNumber, Micros>,
    problems: Problems,
    pub(crate) diagnosis: Diagnosis,
}

/// What the controller has decided in one plan.
#[derive(Default)]
pub(super) struct Decisions {
    /// Changes of the cluster state, for one log entry.
    pub(super) commands: Vec<ClusterCommand>,
    /// Orders to the leaders of shards.
    pub(super) orders: Vec<(StoreLocation, ControlMessage)>,
}

impl Controller {
    /// Forgets everything in another term, and after a process pause.
    pub(super) fn begin_run(&mut self, now: Micros, term: Term, poll_micros: u64) {
        let stood_still = since(now, self.ran_at) > STOOD_STILL_POLLS * poll_micros;
        if self.term != term || (stood_still && !mutant!("own-pause-taken-for-silence")) {
            *self = Controller { poll_micros, term, since: now, ..Controller::default() };
        }
        self.ran_at = now;
        self.replan_at = None;
        self.has_new_splits = false;
    }

    /// When a node has reported last.
    fn heard(&self, node: NodeId) -> Option<Micros> {
        let of_node = StoreLocation { node, store: StoreId(0) }..=StoreLocation { node, store: StoreId(u16::MAX) };
        self.reports.range(of_node).map(|(_, (at, _))| *at).max()
    }

    /// How long a node has been unreachable.
    fn silent_micros(&self, now: Micros, node: NodeId) -> u64 {
        let reported = |(at, silent): &(Micros, u64)| silent.saturating_add(since(now, *at));
        match self.heard(node).or(self.admitted.get(&node).copied()) {
            Some(at) => since(now, at),
            None if mutant!("silence-from-before-leading") => now.0,
            None => self.unanswered.get(&node).map_or(0, reported).max(since(now, self.since)),
        }
    }

    /// Notes what a store reports of the shards that it leads.
    fn note_shards(&mut self, now: Micros, from: StoreLocation, report: &LoadReport) {
        for load in &report.shards {
            // The silence of a lost replica says nothing about the node.
            for member in load.members.iter().filter(|member| member.silent_micros != u64::MAX) {
                let known = self.unanswered.entry(member.location.node).or_insert((now, 0));
                if member.silent_micros > known.1.saturating_add(since(now, known.0)) {
                    *known = (now, member.silent_micros);
                }
            }
            self.shards.insert(load.shard, (now, from, load.clone()));
        }
    }

    /// The cluster, as the latest reports describe it. Only the shards of the state count, so a parent stands for its
    /// children until its split is logged.
    fn observed(&self, now: Micros, state: &ClusterState, map: &FoundingMap) -> Observed {
        let mut observed = Observed::default();
        observed.stores.extend(self.reports.iter().map(|(&at, (_, report))| (at, report.memory_bytes)));
        for (_, node) in state.nodes() {
            let node = node.description.node;
            observed.silent_micros.insert(node, self.silent_micros(now, node));
            observed.unseen.extend(self.heard(node).is_none().then_some(node));
        }
        observed.returned_micros.extend(self.returned.iter().map(|(node, at)| (*node, since(now, *at))));
        observed.admitted_micros.extend(self.admitted.iter().map(|(node, at)| (*node, since(now, *at))));

        let full = self.disk_full.iter().filter(|(_, at)| since(now, **at) <= DISK_FULL_POLLS * self.poll_micros);
        observed.disk_full.extend(full.map(|(node, _)| *node));
        observed.stalled.clone_from(&self.stalled);
        observed.moving_micros.extend(self.moves.iter().map(|(shard, (_, began))| (*shard, since(now, *began))));
        observed.splitting_micros.extend(self.ordered_splits.iter().map(|(shard, at)| (*shard, since(now, *at))));

        for (&shard, (heard, leader, load)) in &self.shards {
            if since(now, *heard) > REPORT_POLLS_MAX * self.poll_micros || !state.has_shard(map, shard) {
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
        self.silent_micros(now, node) <= NODE_UNREACHABLE_MICROS_MAX
    }

    /// The nodes with the voters of a shard, as they were reported last. If that leader is unreachable, the shard may
    /// have reached its placement since, which is then a second possibility.
    fn possible_voters(
        &self,
        now: Micros,
        state: &ClusterState,
        map: &FoundingMap,
        shard: ShardId,
    ) -> Vec<Vec<NodeId>> {
        let report = self.shards.get(&shard);
        let mut possible = Vec::new();
        if let Some((_, _, load)) = report {
            possible.push(load.members.iter().filter(|one| one.is_voter).map(|one| one.location.node).collect());
        }
        if report.is_none_or(|(at, _, _)| since(now, *at) > ANSWER_MICROS_MAX) {
            possible.push(state.locations_of(map, shard).iter().map(|at| at.node).collect());
        }
        possible
    }

    /// Whether it knows enough to plan: all stores have reported or are known to be unreachable, or it has waited long
    /// enough.
    fn may_plan(&self, now: Micros, state: &ClusterState) -> bool {
        let is_known = |store: &StoreLocation| {
            self.reports.contains_key(store) || self.silent_micros(now, store.node) > ANSWER_MICROS_MAX
        };
        let has_all = || state.stores().iter().all(is_known);
        since(now, self.since) > FIRST_PLAN_POLLS_MAX * self.poll_micros || has_all()
    }

    /// When it has to run again. New placements are sent at once, and a change by an operator is planned at once.
    pub(super) fn deadline(&self, state: &ClusterState, poll_micros: u64) -> Micros {
        let has_changed = !state.is_empty() && (state.revision() != self.sent || self.has_new_splits);
        let next_run = self.ran_at.plus(if has_changed { 0 } else { poll_micros / RUNS_PER_POLL });
        self.replan_at.map_or(next_run, |at| at.min(next_run))
    }

    /// Notes the report of a store. Returns whether its replicas have changed: a finished move makes room for the next
    /// one.
    pub(super) fn note_report(
        &mut self,
        now: Micros,
        state: &ClusterState,
        from: StoreLocation,
        report: &Arc<LoadReport>,
    ) -> bool {
        // After a shorter outage, the node's replicas have the other half of `dead-after` to answer. If that counted
        // too, a silent store of a flapping node would never be replaced.
        let outage_min = state.settings().dead_after_micros / 2;
        if self.heard(from.node).is_none_or(|at| since(now, at) > outage_min) {
            self.returned.insert(from.node, now);
        }

        self.note_shards(now, from, report);
        let before = self.reports.insert(from, (now, Arc::clone(report)));
        before.is_none_or(|(_, before)| !has_same_replicas(&before, report))
    }

    /// Notes that a node has no disk space for replicas.
    pub(super) fn note_disk_full(&mut self, now: Micros, node: NodeId) {
        self.disk_full.insert(node, now);
    }

    /// Notes the marks of sick nodes for the planner. Only stalled links stop a transfer; other faults slow it down.
    pub(super) fn note_marks(&mut self, marks: &[Mark]) {
        let stalled = marks.iter().filter(|mark| mark.sickness == Sickness::StalledLinks);
        self.stalled = stalled.map(|mark| mark.node).collect();
    }

    /// The stores to poll now, and whether a new interval begins. Stores that have not reported are polled more often,
    /// because the first messages between two nodes are lost.
    pub(super) fn stores_to_poll(&mut self, now: Micros, state: &ClusterState) -> (Vec<StoreLocation>, bool) {
        let mut stores = state.stores();
        let is_due = since(now, self.polled_at) >= self.poll_micros;
        if is_due {
            self.polled_at = now;
            self.reports.retain(|store, _| stores.binary_search(store).is_ok());
            self.admitted.retain(|node, at| state.find(*node).is_some() || since(now, *at) <= ANSWER_MICROS_MAX);
            self.shards.retain(|shard, _| !state.splits().contains_key(shard));
        } else {
            stores.retain(|store| !self.reports.contains_key(store));
        }
        (stores, is_due)
    }

    /// The changes of nodes that are due: a new description of a node, and the end of a drain.
    pub(super) fn node_changes(&mut self, now: Micros, state: &ClusterState) -> Vec<ClusterCommand> {
        let mut commands = Vec::new();
        for (number, node) in state.nodes().filter(|(_, node)| node.state != NodeState::Removed) {
            let id = node.description.node;
            let reported = self.reports.get(&StoreLocation { node: id, store: StoreId(0) });
            let reported = reported.map(|(_, report)| &report.description).filter(|reported| reported.node == id);
            let is_new = |one: &&NodeDescription| **one != node.description && self.described.get(&id) != Some(*one);
            commands.extend(reported.filter(is_new).cloned().map(ClusterCommand::Describe));
            if node.drain_micros > 0 {
                let until = *self.drains.entry((number, node.drained_at)).or_insert(now.plus(node.drain_micros));
                commands.extend((until <= now).then_some(ClusterCommand::EndDrain(number, node.drained_at)));
            }
        }
        commands
    }

    /// Its commands were proposed as the entry at `index`.
    pub(super) fn note_proposed(&mut self, index: Index, commands: Vec<ClusterCommand>) {
        self.proposed = index;
        for command in commands {
            if let ClusterCommand::Describe(description) = command {
                self.described.insert(description.node, description);
            }
        }
    }

    /// Decides where replicas should be, which shards split, and which node can be removed. Returns nothing if it is
    /// too early for a plan.
    pub(super) fn plan(&mut self, now: Micros, state: &ClusterState, map: &FoundingMap) -> Decisions {
        let due_at = self.planned_at.plus(PLAN_MICROS_PER_SHARD * (map.shards.len() + state.splits().len()) as u64);
        self.replan_at = (now < due_at && !self.ordered_splits.is_empty()).then_some(due_at);
        if now < due_at || !self.may_plan(now, state) || state.is_empty() {
            return Decisions::default();
        }

        self.planned_at = now;
        let observed = self.observed(now, state, map);
        let planned = plan(state, map, &observed);
        self.problems.note(now, planned.problems, state, &observed);

        let revision = |shard| state.placement(shard).map_or(Revision(0), |placement| placement.revision);
        let placements = planned.placements.into_iter().take(PLACEMENTS_AT_ONCE);
        let mut commands: Vec<ClusterCommand> = placements
            .map(|(shard, locations)| ClusterCommand::Place { shard, locations, after: revision(shard) })
            .collect();
        commands.extend(planned.raises_factor.then_some(ClusterCommand::RaiseFactor));
        // The node was found to be empty in this state, so nothing else may change in the same entry.
        if commands.is_empty()
            && let Some(node) = planned.removable.first()
        {
            commands.push(ClusterCommand::Remove(*node, state.revision()));
        }
        Decisions { commands, orders: self.order_splits(now, &planned.splits) }
    }

    /// The placements that are not reached yet, each for the leader of its shard.
    pub(super) fn placements_to_send(
        &mut self,
        now: Micros,
        state: &ClusterState,
        map: &FoundingMap,
    ) -> Vec<(StoreLocation, ControlMessage)> {
        let observed = self.observed(now, state, map);
        self.sent = state.revision();

        let mut open = Vec::new();
        let moves = std::mem::take(&mut self.moves);
        for (shard, placement) in state.placements() {
            let Some((leader, load)) = observed.shards.get(&shard) else { continue };
            let is_there = load.revision == placement.revision
                && load.is_stable
                && load.members.len() == placement.locations.len()
                && load.members.iter().all(|member| placement.locations.contains(&member.location))
                && load.members.iter().all(|member| progress::has_arrived(state, shard, member));

            if !is_there {
                let known = moves.get(&shard).filter(|(revision, _)| *revision == placement.revision);
                self.moves.insert(shard, known.copied().unwrap_or((placement.revision, now)));
            }
            if !is_there || placement.locations.first() != Some(leader) {
                open.push((*leader, ControlMessage::Place(shard, placement.clone())));
            }
        }
        open
    }

    /// What it cannot do, and why.
    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn problems(&self) -> Vec<String> {
        self.problems.lines()
    }

    /// The warnings about the whole cluster.
    pub(crate) fn warnings(&self, now: Micros) -> impl Iterator<Item = &Warning> {
        self.problems.warnings(now, self.poll_micros)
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
