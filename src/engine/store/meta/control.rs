//! Runs the [`Controller`](super::controller::Controller) in the store that leads the meta shard: gives it the state
//! and the reports, and sends and proposes what it decides.

use std::sync::Arc;

use crate::store::Store;
use crate::store::calls::{CallError, Handled};
use crate::store::meta::cluster_view::MetaLeader;
use crate::store::part::{PartBody, PartResult};
use crate::store::replica::Replica;
use dkc_cluster::control::ControlMessage;
use dkc_cluster::health::Mark;
use dkc_cluster::state::{ClusterCommand, ClusterState};
use dkc_types::cluster::{ClusterChange, LoadReport, NodeState, SettingsChange};
use dkc_types::error::ErrorCode;
use dkc_types::ids::{Micros, Revision, ShardId, StoreId};
use dkc_types::location::StoreLocation;
use dkc_types::operator::PlannedNode;
use dkc_wire::calls::PlanCluster;

/// The position of the meta shard's replica in a store that has one. That shard has the lowest id.
const META: usize = 0;

/// The cluster state in a store that leads the meta shard.
fn state_of(replicas: &[Replica]) -> &ClusterState {
    replicas[META].machine.cluster().expect("the meta shard has a cluster state")
}

impl Store {
    /// Whether this store is the controller: it leads the meta shard, and has run in this term.
    pub(crate) fn is_controller(&self) -> bool {
        MetaLeader::find(&self.replicas).is_some_and(|meta| meta.term == self.controller.term)
    }

    /// When the controller has to run again, or this store has to ask whether its node was removed.
    pub(crate) fn controller_deadline(&self) -> Option<Micros> {
        match MetaLeader::find(&self.replicas) {
            // A new cluster gets its state at once: no user can log in before.
            Some(_) if self.cluster.awaits_users() && !self.is_controller() => Some(self.now),
            Some(meta) => Some(self.controller.deadline(meta.state, self.cluster.poll_micros)),
            None => self.cluster.ask_deadline(),
        }
    }

    /// Does what is due at the [deadline](Store::controller_deadline).
    pub(crate) fn run_controller(&mut self) {
        if self.controller_deadline().is_none_or(|at| self.now < at) || self.wal.poisoned().is_some() {
            return;
        }

        // In a store that is not the controller, the deadline means that no poll has come for too long.
        if MetaLeader::find(&self.replicas).is_none() {
            let nodes = self.cluster.nodes_to_ask(self.now);
            let report = Arc::new(self.load_report());
            return self.send_all(nodes.into_iter().map(|to| (to, ControlMessage::Report(Arc::clone(&report)))));
        }

        // A new cluster has no state yet. Its first change lists the founders.
        let now = self.now;
        let term = self.replicas[META].group.term();
        self.controller.begin_run(now, term, self.config.controller_poll_micros);
        if state_of(&self.replicas).is_empty() {
            let founders = &self.config.founders;
            let factor = self.config.founding_map.replication_factor() as u8;
            let found = (!founders.is_empty()).then(|| ClusterCommand::Found(founders.to_vec(), factor));
            let choice = SettingsChange { copies: Some(factor), ..SettingsChange::default() };
            let choice = self.config.is_factor_chosen.then_some(ClusterChange::ChangeSettings(choice));
            return self.propose_cluster(found.into_iter().chain(choice.map(ClusterCommand::Change)).collect());
        }

        let mut changes = self.controller.node_changes(now, state_of(&self.replicas));
        changes.extend(self.controller.splits_to_log(state_of(&self.replicas), self.cluster.map()));
        self.propose_cluster(changes);

        let (stores, is_due) = self.controller.stores_to_poll(now, state_of(&self.replicas));
        stores.into_iter().for_each(|store| self.send_control(store, ControlMessage::Poll(term)));
        let meta = MetaLeader { term, state: state_of(&self.replicas) };
        let requests = self.clock.sample(now, &self.cluster, meta, is_due);
        self.send_all(requests);

        self.mark_sick_nodes(is_due);
        self.run_planner();
        for (leader, message) in self.controller.placements_to_send(now, state_of(&self.replicas), self.cluster.map()) {
            self.send_control(leader, message);
        }
    }

    /// Tells all stores the sick nodes: when they change, and with each poll.
    fn mark_sick_nodes(&mut self, is_poll_due: bool) {
        let state = state_of(&self.replicas);
        let nodes = state.nodes().filter(|(_, node)| node.state != NodeState::Removed);
        let nodes = nodes.map(|(_, node)| node.description.node).collect();
        let present: Vec<Mark> = self.health.marks.at(self.now).collect();
        let marks = self.controller.diagnosis.decide(self.now, &nodes, &present);
        self.controller.note_marks(&marks);

        let diagnosis = |mark: &Mark| (mark.node, mark.sickness);
        if marks.iter().map(diagnosis).ne(present.iter().map(diagnosis)) || (is_poll_due && !marks.is_empty()) {
            let stores = state.stores();
            self.send_all(stores.into_iter().map(|store| (store, ControlMessage::Marks(marks.clone()))));
        }
    }

    /// Sends a newer cluster state to a store that has reported. As the controller, notes the report.
    pub(super) fn take_report(&mut self, from: StoreLocation, report: &Arc<LoadReport>) {
        if report.description.node != from.node {
            return;
        }
        // Not only the controller sends it: if the controller and the reporting node have both moved, neither can reach
        // the other, and the addresses of both are known only elsewhere.
        if from.store == StoreId(0) && report.revision < self.cluster.state.nodes_revision() {
            self.send_control(from, ControlMessage::Cluster(Arc::clone(&self.cluster.state)));
        }
        if self.is_controller() && self.controller.note_report(self.now, &self.cluster.state, from, report) {
            self.run_planner();
        }
    }

    /// As the controller: settles the clears and drops that all shards know.
    pub(super) fn settle_namespaces(&mut self, reported: &[(ShardId, Revision)]) {
        let Some(meta) = self.replicas.get_mut(META) else { return };
        let settle = |state| meta.namespace_proposals.settle(&meta.group, state, self.cluster.map(), reported);
        let Some(settle) = meta.machine.cluster().and_then(settle) else { return };
        if let Some(index) = meta.propose_cluster(self.now, &[settle], &mut self.effects) {
            meta.namespace_proposals.note_entry(&meta.group, index);
        }
        self.handle_effects(META);
    }

    /// Whether a change by the controller or by an operator is on its way into the cluster state.
    fn is_cluster_changing(&self) -> bool {
        let meta = &self.replicas[META];
        meta.group.applied() < self.controller.proposed || meta.has_cluster_change_under_way()
    }

    fn run_planner(&mut self) {
        // A plan for the old settings would come behind the change: it could remove replicas that are wanted now.
        if !self.is_cluster_changing() {
            let decisions = self.controller.plan(self.now, state_of(&self.replicas), self.cluster.map());
            self.propose_cluster(decisions.commands);
            self.send_all(decisions.orders);
        }
    }

    /// Proposes changes of the cluster state as one entry, unless the controller's last one is still under way.
    fn propose_cluster(&mut self, commands: Vec<ClusterCommand>) {
        let meta = &mut self.replicas[META];
        if commands.is_empty() || meta.group.applied() < self.controller.proposed {
            return;
        }
        if let Some(index) = meta.propose_cluster(self.now, &commands, &mut self.effects) {
            self.controller.note_proposed(index, commands);
        }
        self.handle_effects(META);
    }

    /// The handler of [`PlanCluster`].
    pub(crate) fn plan_cluster(&mut self, position: usize, call: &PlanCluster) -> Handled<PlanCluster> {
        let state = self.replicas[position].machine.cluster().filter(|state| self.is_controller() && !state.is_empty());
        let state = state.ok_or(CallError::Postponed)?;
        let joining = PlannedNode::describe_all(&call.joining);
        Ok(self.controller.plan_cluster(self.now, state, self.cluster.map(), &call.leaving, &joining))
    }

    /// The controller's reply to a request of an operator. `None`: it has to be proposed.
    pub(crate) fn ask_controller(&mut self, position: usize, body: &PartBody) -> Option<PartResult> {
        if !matches!(body, PartBody::DescribeCluster | PartBody::ChangeCluster(_)) {
            return None;
        }

        let state = self.replicas[position].machine.cluster()?;
        if !self.is_controller() || state.is_empty() {
            return Some(PartResult::Refused { code: ErrorCode::Unavailable });
        }

        let now = self.now;
        let map = self.cluster.map();
        let is_changing = self.is_cluster_changing();
        match body {
            PartBody::DescribeCluster => Some(PartResult::Cluster(Box::new(self.controller.status(now, state, map)))),
            PartBody::ChangeCluster(change) => self.controller.refusal(now, state, map, change, is_changing),
            _ => None,
        }
    }
}
