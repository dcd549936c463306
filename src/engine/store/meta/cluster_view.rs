//! What every store knows of the cluster: its nodes, its format level, and the controller.

use std::sync::Arc;

use crate::store::StoreConfig;
use crate::store::replica::Replica;
use dkc_cluster::FoundingMap;
use dkc_cluster::control::ControlMessage;
use dkc_cluster::latest::LatestState;
use dkc_cluster::state::ClusterState;
use dkc_types::ids::{FormatLevel, Micros, NodeId, Revision, ShardId, StoreId, Term};
use dkc_types::location::StoreLocation;

/// A node that was not polled for this number of intervals asks another one whether it was removed from the cluster.
const UNPOLLED_POLLS_MAX: u64 = 10;
/// The same for a node that was not polled since its start.
const FIRST_POLL_POLLS_MAX: u64 = 1;
/// It asks again after this number of intervals, until the controller polls it.
const ASK_AGAIN_POLLS: u64 = 2;
/// Number of nodes that are asked at once.
const ASKED_AT_ONCE: usize = 8;

/// A control message and its receiver, which may be the sending store.
pub(crate) type Outgoing = (StoreLocation, ControlMessage);

/// The meta shard, in the store that leads it.
#[derive(Clone, Copy)]
pub(crate) struct MetaLeader<'a> {
    pub(crate) term: Term,
    pub(crate) state: &'a ClusterState,
}

impl MetaLeader<'_> {
    /// `None` unless one of a store's replicas leads the meta shard, in a cluster with a state.
    #[inline]
    pub(in crate::store) fn find(replicas: &[Replica]) -> Option<MetaLeader<'_>> {
        let Replica { group, machine, .. } = replicas.first().filter(|replica| replica.shard == ShardId::META)?;
        let state = machine.cluster()?;
        if !group.has_applied_own_term() || machine.level() <= FormatLevel::FIRST {
            return None;
        }
        Some(MetaLeader { term: group.term(), state })
    }
}

/// A store's knowledge of the cluster and the controller.
pub(crate) struct ClusterView {
    /// The location of the store.
    pub(crate) here: StoreLocation,
    /// The format level that the cluster was founded with.
    pub(crate) founding_level: FormatLevel,
    /// The controller's poll interval.
    pub(crate) poll_micros: u64,
    has_founders: bool,
    /// The latest cluster state that it knows, without placements.
    pub(crate) state: Arc<ClusterState>,
    /// Shared with the gateways of the node.
    pub(crate) latest: Arc<LatestState>,
    /// The revision of the users that its node has saved.
    pub(crate) saved_users: Revision,
    map: Arc<FoundingMap>,
    /// All stores, ascending.
    stores: Arc<[StoreLocation]>,
    /// The latest controller, and the term in which it leads the meta shard.
    pub(crate) controller: Option<(Term, StoreLocation)>,
    /// When the controller last polled this store.
    pub(super) polled_at: Micros,
    /// When this store last asked other nodes, because the controller did not poll it.
    asked_at: Micros,
    /// The node that was asked last.
    asked: NodeId,
}

impl ClusterView {
    pub(crate) fn new(now: Micros, config: &StoreConfig) -> ClusterView {
        let state = Arc::clone(&config.cluster_state);
        let map = Arc::clone(&config.founding_map);
        let stores = if state.is_empty() { Arc::clone(&config.stores) } else { state.stores().into() };
        let saved_users = state.users().revision();
        ClusterView {
            here: config.location(),
            founding_level: config.level,
            poll_micros: config.controller_poll_micros,
            has_founders: !config.founders.is_empty(),
            state,
            latest: Arc::default(),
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
    pub(crate) fn map(&self) -> &FoundingMap {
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
    pub(super) fn ask_deadline(&self) -> Option<Micros> {
        (self.here.store == StoreId(0) && !self.state.is_empty()).then(|| {
            // A node that has just started may have a new address, at which the controller cannot find it.
            let polls = if self.controller.is_none() { FIRST_POLL_POLLS_MAX } else { UNPOLLED_POLLS_MAX };
            self.polled_at.plus(polls * self.poll_micros).max(self.asked_at.plus(ASK_AGAIN_POLLS * self.poll_micros))
        })
    }

    /// The cluster's format level, as far as this store knows.
    pub(crate) fn level(&self) -> FormatLevel {
        self.founding_level.max(self.state.level())
    }

    /// Whether the cluster has no other node.
    pub(crate) fn is_single_server(&self) -> bool {
        let stores = self.stores();
        [stores.first(), stores.last()].into_iter().flatten().all(|store| store.node == self.here.node)
    }

    /// Store 0 of each node.
    pub(crate) fn first_stores(&self) -> impl Iterator<Item = StoreLocation> {
        self.stores().iter().copied().filter(|location| location.store == StoreId(0))
    }

    /// Store 0 of each other node.
    pub(crate) fn other_nodes(&self) -> impl Iterator<Item = StoreLocation> {
        self.first_stores().filter(|at| at.node != self.here.node)
    }

    /// Whether logins have to wait for the cluster state, which a new cluster gets with the controller's first entry.
    pub(crate) fn awaits_users(&self) -> bool {
        self.has_founders && self.state.is_empty()
    }

    /// Notes a newer cluster state, and returns whether it is newer.
    pub(crate) fn learn(&mut self, state: &Arc<ClusterState>) -> bool {
        let is_newer = state.nodes_revision() > self.state.nodes_revision();
        if is_newer {
            self.stores = state.stores().into();
            self.state = Arc::clone(state);
        }
        is_newer
    }

    /// Whether some nodes learn of new leaders only through the controller. Then the meta shard is never idle.
    /// Otherwise a node that hangs with the controller would delay the announcements of active shards, too.
    pub(crate) fn must_replace_controller_fast(&self) -> bool {
        let state = &self.state;
        let replication_factor =
            if state.is_empty() { self.map.replication_factor() } else { state.settings().copies.into() };
        self.first_stores().nth(replication_factor).is_some()
    }

    /// The controller does not poll this store. Perhaps the node was removed, and the message about it was lost. Every
    /// other node refuses its connections then, and says why. Or the node has a new address: the controller learns it
    /// from the report. Which node that is may not be known here, so all are asked in turn.
    pub(super) fn nodes_to_ask(&mut self, now: Micros) -> Vec<StoreLocation> {
        self.asked_at = now;
        let (before, after): (Vec<_>, Vec<_>) = self.other_nodes().partition(|at| at.node <= self.asked);
        let mut asked: Vec<StoreLocation> = after.into_iter().chain(before).take(ASKED_AT_ONCE).collect();
        self.asked = asked.last().map_or(self.asked, |to| to.node);
        // The controller is mostly where the meta shard was created.
        let is_other = |at: &&StoreLocation| at.node != self.here.node && self.stores.contains(at);
        let likely: Vec<StoreLocation> =
            self.map.meta.iter().filter(is_other).filter(|at| !asked.contains(at)).copied().collect();
        asked.extend(likely);
        asked
    }
}
