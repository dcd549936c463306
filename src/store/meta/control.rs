//! Runs the [`Controller`](super::controller::Controller) in the store that leads the meta shard: gives it the state and the
//! reports, and sends and proposes what it decides.

use std::sync::Arc;

use crate::cluster::control::ControlMessage;
use crate::cluster::state::{ClusterCommand, ClusterState};
use crate::store::Store;
use crate::store::calls::{CallError, Handled};
use crate::store::part::{PartAnswer, PartBody};
use crate::store::replica::Replica;
use crate::types::cluster::LoadReport;
use crate::types::error::ErrorCode;
use crate::types::ids::{EntryId, FormatLevel, Micros, ShardId, StoreId};
use crate::types::location::StoreLocation;
use crate::types::operator::{ClusterPlan, PlannedNode};
use crate::types::warning::Warning;
use crate::wire::calls::PlanCluster;

/// The position of the meta shard's replica in a store that has one. That shard has the lowest id.
const META: usize = 0;

/// The cluster state in a store that leads the meta shard.
fn state_of(replicas: &[Replica]) -> &ClusterState {
    replicas[META].machine.cluster().expect("the meta shard has a cluster state")
}

impl Store {
    /// Whether the meta shard is led here, in a cluster with a state.
    pub(crate) fn leads_meta(&self) -> bool {
        let meta = self.replicas.first().filter(|replica| replica.shard == ShardId::META);
        meta.is_some_and(|meta| meta.group.has_applied_own_term() && meta.machine.level() > FormatLevel::FIRST)
    }

    /// Whether this store is the controller: it leads the meta shard, and has run in this term.
    pub(crate) fn is_controller(&self) -> bool {
        self.leads_meta() && self.controller.term == self.replicas[META].group.term()
    }

    /// The cluster state, if this store is the controller.
    #[cfg(any(test, feature = "sim"))]
    #[must_use]
    pub fn controlled_state(&self) -> Option<&ClusterState> {
        self.is_controller().then(|| state_of(&self.replicas))
    }

    /// What the controller cannot do, and why.
    #[cfg(any(test, feature = "sim"))]
    #[must_use]
    pub fn planning_problems(&self) -> Vec<String> {
        self.controller.problems()
    }

    /// The warnings about the whole cluster, if this store is the controller.
    pub(crate) fn cluster_warnings(&self) -> impl Iterator<Item = Warning> {
        let is_controller = self.is_controller();
        self.controller.warnings(self.now).filter(move |_| is_controller).cloned()
    }

    /// When the controller has to run again, or this store has to ask whether its node was removed.
    pub(crate) fn controller_deadline(&self) -> Option<Micros> {
        let poll_micros = self.config.controller_poll_micros;
        match self.leads_meta() {
            // A new cluster gets its state at once: nobody can log in before.
            true if self.awaits_users() && !self.is_controller() => Some(self.now),
            true => Some(self.controller.deadline(state_of(&self.replicas), poll_micros)),
            false => self.cluster.ask_deadline(self.here.store, poll_micros),
        }
    }

    /// Does what is due at the [deadline](Store::controller_deadline).
    pub(crate) fn run_controller(&mut self) {
        if self.controller_deadline().is_none_or(|at| self.now < at) || self.wal.poisoned().is_some() {
            return;
        }
        if !self.leads_meta() {
            return self.ask_other_nodes();
        }
        let (now, term) = (self.now, self.replicas[META].group.term());
        self.controller.begin_run(now, term, self.config.controller_poll_micros);
        if state_of(&self.replicas).is_empty() {
            let (founders, factor) = (&self.config.founders, self.config.founding_map.replication_factor() as u8);
            let found = (!founders.is_empty()).then(|| ClusterCommand::Found(founders.to_vec(), factor));
            return self.propose_cluster(found.into_iter().collect());
        }
        let mut changes = self.controller.node_changes(now, state_of(&self.replicas));
        changes.extend(self.controller.splits_to_log(state_of(&self.replicas), self.cluster.map()));
        self.propose_cluster(changes);
        let (stores, is_due) = self.controller.stores_to_poll(now, state_of(&self.replicas));
        stores.into_iter().for_each(|store| self.send_control(store, ControlMessage::Poll(term)));
        self.sample_clocks(is_due);
        self.run_planner();
        for (leader, message) in self.controller.placements_to_send(now, state_of(&self.replicas), self.cluster.map()) {
            self.send_control(leader, message);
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
        if self.is_controller() && self.controller.note_report(self.now, from, report) {
            self.run_planner();
        }
    }

    /// As the controller: notes the splits that a store has carried out. Its next run logs them.
    pub(crate) fn note_splits(&mut self, splits: &[(ShardId, EntryId)]) {
        if self.is_controller() {
            self.controller.note_splits(state_of(&self.replicas), self.cluster.map(), splits);
        }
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
            decisions.orders.into_iter().for_each(|(leader, order)| self.send_control(leader, order));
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
        let (state, joining) = (state.ok_or(CallError::Postponed)?, PlannedNode::describe_all(&call.joining));
        Ok(self.controller.plan_cluster(self.now, state, self.cluster.map(), &call.leaving, &joining))
    }

    /// The controller's reply to a request of an operator. `None`: it has to be proposed.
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
        if !self.is_controller() || state.is_empty() {
            return Some(PartAnswer::Refused { code: ErrorCode::Unavailable });
        }
        let (now, map, is_changing) = (self.now, self.cluster.map(), self.is_cluster_changing());
        match body {
            PartBody::DescribeCluster => Some(PartAnswer::Cluster(Box::new(self.controller.status(now, state, map)))),
            PartBody::PlanCluster { without, with } => {
                let ClusterPlan { replicas, bytes, busiest_bytes, problems, .. } =
                    self.controller.plan_cluster(now, state, map, without, with);
                Some(PartAnswer::ClusterPlan { replicas, bytes, busiest_bytes, problems })
            }
            PartBody::ChangeCluster(change) => self.controller.refusal(now, (state, map), change, is_changing),
            _ => None,
        }
    }
}
