//! Every store's side of the exchange with the controller: it routes control messages, learns the cluster state, and
//! reports.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::store::Store;
use crate::store::health::marks::Marks;
use crate::store::meta::cluster_view::{MetaLeader, Outgoing};
use crate::store::output::Broadcast;
use crate::store::peer::PeerMessage;
use dkc_cluster::control::ControlMessage;
use dkc_cluster::latest::LatestState;
use dkc_cluster::state::ClusterState;
use dkc_mutant::mutant;
use dkc_types::cluster::LoadReport;
use dkc_types::ids::{ShardId, StoreId, Term};
use dkc_types::location::StoreLocation;

impl Store {
    /// Handles a message from or to the controller.
    pub(crate) fn control(&mut self, from: StoreLocation, message: ControlMessage) {
        match message {
            // Polls, the reports that answer them, and the cluster state.
            ControlMessage::Poll(term) => self.take_poll(from, term),
            ControlMessage::Cluster(state) => self.learn_cluster(state),
            ControlMessage::Report(report) => self.take_report(from, &report),
            ControlMessage::NamespacesKnown(known) => self.settle_namespaces(&known),
            ControlMessage::DiskFull => self.controller.note_disk_full(self.now, from.node),
            ControlMessage::IdleSessions(sessions) => {
                if self.is_controller() {
                    self.replicas[0].note_idle_sessions(self.now, sessions);
                }
            }

            // Moves and splits of shards.
            ControlMessage::Place(shard, placement) => self.relocate(shard, placement),
            ControlMessage::Split(shard) => self.begin_split(shard),
            ControlMessage::Splits(splits) => self.take_splits(from, &splits),

            // New leaders, for the nodes without a replica of their shard.
            ControlMessage::Announce(announcement) => self.announcements.queue(&self.cluster, announcement),
            ControlMessage::Leaders(leaders) => {
                for (shard, (leader, term)) in leaders {
                    self.output.events.extend(self.announcements.receive(&self.cluster, leader, shard, term));
                }
            }

            // Sick nodes. A large probe only tests the link that carries it.
            ControlMessage::Health(report) => self.controller.diagnosis.note_report(self.now, from, *report),
            ControlMessage::Marks(marks) => {
                if self.cluster.controller.is_some_and(|(_, controller)| controller == from) {
                    self.health.marks = Marks::new(self.now, marks);
                }
            }
            ControlMessage::LargeProbe => {}

            // It is for the connections, which need the address.
            ControlMessage::Describe(_) => {}

            // The cluster's clock.
            ControlMessage::ClockRequest(probe) => {
                let meta = MetaLeader::find(&self.replicas);
                let messages = self.clock.reply(self.now, &self.cluster, meta, from, probe);
                self.send_all(messages);
            }
            ControlMessage::ClockReply(reading, record) => {
                let meta = MetaLeader::find(&self.replicas);
                let polls = self.clock.take_reply(self.now, &self.cluster, meta, from, (reading, record));
                self.send_all(polls);
            }
        }
    }

    /// Replies to a poll, unless it comes from a former controller.
    fn take_poll(&mut self, from: StoreLocation, term: Term) {
        if self.cluster.controller.is_some_and(|(known, _)| term < known) {
            return;
        }

        let is_new = self.cluster.controller.replace((term, from)) != Some((term, from));
        if is_new {
            // After a restart, the gateways know only where the meta shard was created.
            if self.cluster.here.store == StoreId(0) && self.position_of(ShardId::META).is_none() {
                self.output.events.extend(self.announcements.receive(&self.cluster, from, ShardId::META, term));
            }
            // The former controller may have failed together with the former leaders.
            for position in 0..self.replicas.len() {
                if self.replicas[position].group.is_leader() {
                    self.announce_leader(position);
                }
            }
        }

        self.cluster.polled_at = self.now;
        // The small report comes first, because a large one may block the connection.
        self.report_health();
        self.report_load();
        self.report_idle_sessions(from);

        if self.cluster.state.namespaces().unsettled().is_some() && !mutant!("only-gateways-settle") {
            // A clear or a drop is settled once all shards have reported a list that has it.
            let mut known = Vec::new();
            for position in 0..self.replicas.len() {
                let replica = &mut self.replicas[position];
                if !replica.group.is_leader() {
                    continue;
                }
                let Some(shard) = replica.machine.counting() else { continue };
                known.push((replica.shard, shard.tables.list.revision));
                // A shard with one replica and no tables has no maintenance that would do it.
                replica.propose_namespaces(self.clock.at(self.now, &self.cluster), &mut self.effects);
                self.handle_effects(position);
            }
            self.send_control(from, ControlMessage::NamespacesKnown(known));
        }

        self.send_all(self.clock.reply_to_poll(self.now, &self.cluster, from));
    }

    /// Tells the gateways of the node which cluster state is the newest.
    pub(crate) fn share_latest_state(&mut self, latest: Arc<LatestState>) {
        self.cluster.latest = latest;
    }

    /// Notes a newer cluster state, and passes it on to the whole node.
    pub(crate) fn learn_cluster(&mut self, state: Arc<ClusterState>) {
        if self.cluster.learn(&state) {
            self.splits.has_news = true;
            self.learn_quotas();
            self.output.broadcast(Broadcast::Cluster(state));
        }
    }

    /// Sends control messages in order.
    pub(crate) fn send_all(&mut self, messages: impl IntoIterator<Item = Outgoing>) {
        messages.into_iter().for_each(|(to, message)| self.send_control(to, message));
    }

    /// Handles the control messages that the store has sent to itself, and those that they cause.
    #[inline]
    pub(crate) fn handle_own_messages(&mut self) {
        while let Some(message) = self.own_messages.pop_front() {
            self.peer(self.cluster.here, PeerMessage::Control(message));
        }
    }

    /// Sends a control message. A message to this store waits for [`Store::handle_own_messages`]: its handler may
    /// remove a replica, and the caller may hold a position in `replicas`.
    pub(super) fn send_control(&mut self, to: StoreLocation, message: ControlMessage) {
        if to == self.cluster.here {
            self.own_messages.push_back(message);
        } else if to.node == self.cluster.here.node {
            self.output.neighbours.push((to.store, message));
        } else {
            self.output.peers.push((to, PeerMessage::Control(message)));
        }
    }

    /// Reports to the controller, if one has asked.
    pub(crate) fn report_load(&mut self) {
        let Some((_, controller)) = self.cluster.controller else { return };
        if self.lacks_disk_for_replicas() {
            self.send_control(controller, ControlMessage::DiskFull);
        }
        self.send_all(self.splits.report(&self.cluster));
        let report = self.load_report();
        self.send_control(controller, ControlMessage::Report(Arc::new(report)));
    }

    /// Tells the controller what this store has observed about sick nodes.
    pub(crate) fn report_health(&mut self) {
        let report = self.health.report(self.now, &self.cluster);
        self.send_all(report);
    }

    pub(super) fn load_report(&self) -> LoadReport {
        let led = self.replicas.iter().filter(|replica| replica.group.has_applied_own_term());
        LoadReport {
            revision: self.cluster.state.nodes_revision(),
            description: self.config.description.clone(),
            memory_bytes: self.reported_bytes(),
            shards: led.map(|replica| self.followers(replica).shard_load()).collect(),
        }
    }

    /// The cluster state has changed by an applied entry: tells every node.
    pub(crate) fn cluster_changed(&mut self, position: usize) {
        let Some(state) = self.replicas[position].machine.cluster() else { return };
        self.cluster.latest.note(state, self.replicas[position].group.has_applied_own_term());
        if state.nodes_revision() <= self.cluster.state.nodes_revision() {
            return;
        }

        // The node has lost its copy of the state. Old entries would bring dropped users back, so it waits for another
        // node's copy, unless it leads.
        if self.cluster.state.is_empty()
            && !self.replicas[position].group.has_applied_own_term()
            && !mutant!("users-learned-from-replay")
        {
            return;
        }

        let shared = Arc::new(state.without_placements());
        // A node that was removed is told so, too.
        let stores: BTreeSet<StoreLocation> = self.cluster.stores().iter().copied().chain(state.stores()).collect();
        self.learn_cluster(Arc::clone(&shared));
        if self.is_controller() {
            let here = self.cluster.here.node;
            for store in stores.into_iter().filter(|at| at.store == StoreId(0) && at.node != here) {
                self.send_control(store, ControlMessage::Cluster(Arc::clone(&shared)));
            }
        }
    }
}
