//! What every store knows of the cluster, and its side of the exchange with the controller: it learns the cluster state,
//! and reports its load.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::cluster::ClusterMap;
use crate::cluster::control::ControlMessage;
use crate::cluster::state::ClusterState;
use crate::mutant::mutant;
use crate::raft::PeerView;
use crate::store::output::Broadcast;
use crate::store::peer::PeerMessage;
use crate::store::replica::Replica;
use crate::store::{Store, StoreConfig};
use crate::types::cluster::{LoadReport, MemberLoad, ShardLoad, since};
use crate::types::ids::{FormatLevel, Micros, NodeId, Revision, StoreId, Term};
use crate::types::location::StoreLocation;

/// A node that was not polled for this number of intervals asks another one whether it was removed from the cluster.
const UNPOLLED_POLLS_MAX: u64 = 10;
/// The same for a node that was not polled since its start.
const FIRST_POLL_POLLS_MAX: u64 = 1;
/// It asks again after this number of intervals, until the controller polls it.
const ASK_AGAIN_POLLS: u64 = 2;
/// Number of nodes that are asked at once.
const ASKED_AT_ONCE: usize = 8;

/// What a store knows of the cluster, and of the controller.
pub(crate) struct ClusterView {
    /// The latest cluster state that it knows, without placements.
    pub(crate) state: Arc<ClusterState>,
    /// The revision of the users that its node has saved.
    pub(crate) saved_users: Revision,
    map: Arc<ClusterMap>,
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
    pub(crate) fn new(now: Micros, config: &StoreConfig) -> ClusterView {
        let (state, map) = (Arc::clone(&config.cluster_state), Arc::clone(&config.founding_map));
        let stores = if state.is_empty() { Arc::clone(&config.stores) } else { state.stores().into() };
        let saved_users = state.users().revision();
        ClusterView {
            state,
            saved_users,
            map,
            stores,
            controller: None,
            polled_at: now,
            asked_at: Micros(0),
            asked: NodeId(0),
        }
    }

    /// The founding map, which has the range and the first locations of every shard.
    pub(crate) fn map(&self) -> &ClusterMap {
        &self.map
    }

    /// All stores of the cluster, ascending.
    pub(crate) fn stores(&self) -> &Arc<[StoreLocation]> {
        &self.stores
    }

    /// Whether a node is drained, so that it should lead nothing.
    pub(crate) fn is_drained(&self, node: NodeId) -> bool {
        self.state.find(node).is_some_and(|(_, record)| record.drain_micros > 0)
    }

    /// When a store has to ask whether its node was removed, unless the controller polls it before.
    pub(super) fn ask_deadline(&self, store: StoreId, poll_micros: u64) -> Option<Micros> {
        (store == StoreId(0) && !self.state.is_empty()).then(|| {
            // A node that has just started may have a new address, at which the controller cannot find it.
            let polls = if self.controller.is_none() { FIRST_POLL_POLLS_MAX } else { UNPOLLED_POLLS_MAX };
            self.polled_at.plus(polls * poll_micros).max(self.asked_at.plus(ASK_AGAIN_POLLS * poll_micros))
        })
    }
}

impl Store {
    /// Handles a message from or to the controller.
    pub(crate) fn control(&mut self, from: StoreLocation, message: ControlMessage) {
        match message {
            ControlMessage::Poll(term) => {
                if self.cluster.controller.is_none_or(|(known, _)| known <= term) {
                    if self.cluster.controller.replace((term, from)) != Some((term, from)) {
                        self.controller_changed(from, term);
                    }
                    self.cluster.polled_at = self.now;
                    self.report_load();
                    self.report_namespaces(from);
                    self.synchronize_with(from);
                }
            }
            ControlMessage::Cluster(state) => self.learn_cluster(state),
            ControlMessage::Report(report) => self.take_report(from, &report),
            ControlMessage::NamespacesKnown(known) => self.settle_namespaces(&known),
            ControlMessage::Place(shard, placement) => self.relocate(shard, placement),
            ControlMessage::Split(shard) => self.begin_split(shard),
            ControlMessage::Splits(splits) => self.take_splits(from, &splits),
            ControlMessage::Announce(announcement) => self.queue_announcement(announcement),
            ControlMessage::Leaders(leaders) => {
                leaders.into_iter().for_each(|(shard, (leader, term))| self.take_announcement(leader, shard, term));
            }
            ControlMessage::DiskFull => self.controller.note_disk_full(self.now, from.node),
            // It is for the connections, which need the address.
            ControlMessage::Describe(_) => {}
            ControlMessage::Clock(unix_micros) => self.note_clock(from.node, unix_micros),
            ControlMessage::Time(unix_micros) => self.set_time(from, unix_micros),
            ControlMessage::ClockRequest(probe) => self.answer_clock_request(from, probe),
            ControlMessage::ClockReply(reading) => self.take_clock_reply(from, reading),
        }
    }

    /// Whether logins have to wait for the cluster state, which a new cluster gets with the controller's first entry.
    pub(crate) fn awaits_users(&self) -> bool {
        let has_users = self.config.adopted_level >= FormatLevel::CALLS && !self.config.founders.is_empty();
        has_users && self.cluster.state.is_empty()
    }

    /// Notes a newer cluster state, and passes it on to the whole node.
    pub(crate) fn learn_cluster(&mut self, state: Arc<ClusterState>) {
        if state.nodes_revision() <= self.cluster.state.nodes_revision() {
            return;
        }
        self.cluster.stores = state.stores().into();
        self.cluster.state = Arc::clone(&state);
        self.splits.has_news = true;
        self.output.broadcast(Broadcast::Cluster(state));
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
        self.report_splits(controller);
        let report = self.load_report();
        self.send_control(controller, ControlMessage::Report(Arc::new(report)));
    }

    fn load_report(&self) -> LoadReport {
        let led = self.replicas.iter().filter(|replica| replica.group.has_applied_own_term());
        LoadReport {
            revision: self.cluster.state.nodes_revision(),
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

    /// The controller does not poll this store. Perhaps the node was removed, and the message about it was lost. Every
    /// other node refuses its connections then, and says why. Or the node has a new address: the controller learns it from
    /// the report. Which node that is may not be known here, so all are asked in turn.
    pub(super) fn ask_other_nodes(&mut self) {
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

    /// The cluster state has changed by an applied entry: tells every node.
    pub(crate) fn cluster_changed(&mut self, position: usize) {
        let Some(state) = self.replicas[position].machine.cluster() else { return };
        if state.nodes_revision() <= self.cluster.state.nodes_revision() {
            return;
        }
        // The node has lost its copy of the state. Old entries would bring dropped users back, so it waits for another
        // node's copy, unless it leads.
        let may_have_lost_users = self.cluster.state.is_empty() && self.config.adopted_level >= FormatLevel::CALLS;
        if may_have_lost_users
            && !self.replicas[position].group.has_applied_own_term()
            && !mutant!("users-learned-from-replay")
        {
            return;
        }
        let shared = Arc::new(state.without_placements());
        // A node that was removed is told so, too.
        let stores: BTreeSet<StoreLocation> = self.cluster.stores.iter().copied().chain(state.stores()).collect();
        self.learn_cluster(Arc::clone(&shared));
        if self.is_controller() {
            let here = self.here.node;
            for store in stores.into_iter().filter(|at| at.store == StoreId(0) && at.node != here) {
                self.send_control(store, ControlMessage::Cluster(Arc::clone(&shared)));
            }
        }
    }
}
