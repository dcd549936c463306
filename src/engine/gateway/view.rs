//! The cluster as a gateway knows it. Requests only read this view, which may be behind the meta shard.

use std::mem;
use std::sync::Arc;

use super::GatewayConfig;
use super::access::login::{Identity, authenticate};
use super::namespaces::KnownNamespaces;
use dkc_cluster::state::{ClusterState, NodeRecord};
use dkc_types::clock::WallClock;
use dkc_types::cluster::NodeState;
use dkc_types::ids::{FormatLevel, Micros, NodeId, UnixSeconds};
use dkc_types::location::StoreAddress;
use dkc_types::namespace::PartScope;
use dkc_types::user::{LoginError, Token};
use dkc_wire::client::{IncrementRequest, Request};

/// Configuration, nodes, users, namespaces and time.
pub(crate) struct GatewayView {
    pub(crate) config: GatewayConfig,
    /// Empty until the node has learned it.
    pub(crate) state: Arc<ClusterState>,
    pub(crate) namespaces: KnownNamespaces,
    /// The cluster's clock, if the store knows it. The clock of this node alone never chooses a period.
    pub(crate) clock: Option<WallClock>,
}

impl GatewayView {
    pub(crate) fn new(config: GatewayConfig) -> GatewayView {
        GatewayView { config, state: Arc::default(), namespaces: KnownNamespaces::default(), clock: None }
    }

    /// Adopts a cluster state if it is newer, and then returns the previous state.
    pub(crate) fn learn(&mut self, state: &Arc<ClusterState>) -> Option<Arc<ClusterState>> {
        (state.nodes_revision() > self.state.nodes_revision()).then(|| {
            self.namespaces.learn(state.shared_namespaces());
            mem::replace(&mut self.state, Arc::clone(state))
        })
    }

    /// Takes the client addresses of other nodes from the state. Returns whether they have changed. The addresses of
    /// this node stay as configured, because the state may have older ones.
    pub(crate) fn update_addresses(&mut self) -> bool {
        let GatewayView { config, state, .. } = self;
        let own = config.addresses.iter().filter(|address| address.node == config.node);
        let others = present(state).filter(|node| node.description.node != config.node);
        let mut addresses: Vec<StoreAddress> = own.cloned().collect();
        addresses.extend(others.flat_map(|node| node.description.client_addresses()));
        addresses.sort_by_cached_key(|address| (state.find(address.node).map(|(number, _)| number), address.store));
        mem::replace(&mut config.addresses, addresses) != config.addresses
    }

    pub(crate) fn level(&self) -> FormatLevel {
        self.config.level.max(self.state.level())
    }

    /// The cluster's time. Requests that depend on it get here only if it is known.
    pub(crate) fn unix_time(&self, now: Micros) -> UnixSeconds {
        self.clock.map_or(UnixSeconds(0), |clock| clock.seconds(now))
    }

    /// Why a request has to wait, if it has events and a restore is filling their counters.
    #[cold]
    pub(crate) fn block_on_events(&self, now: Micros, request: &Request<'_>, scope: PartScope) -> Option<String> {
        let Request::Increment(IncrementRequest { events: Some(_), .. }) = request else { return None };
        let name = if scope.is_default() { "" } else { self.namespaces.all().find(scope.namespace)?.name.as_str() };
        let time = self.clock.map(|clock| clock.seconds(now));
        let block = self.state.event_blocks().iter().find(|block| block.refuses(name, scope.period, time))?;
        Some(format!(
            "restore {} is filling this namespace, and an event could be counted twice until its ids are back; send \
             the event again later, or see `dkc restore --list`",
            block.restore
        ))
    }

    pub(crate) fn authenticate(&self, token: Token) -> Result<Identity, LoginError> {
        authenticate(&self.config.operator_secrets, &self.state, token)
    }

    /// All nodes that were not removed, by number. Without a cluster state, these are the configured ones.
    pub(crate) fn present_nodes(&self) -> Vec<NodeId> {
        if !self.state.is_empty() {
            return present(&self.state).map(|node| node.description.node).collect();
        }
        let listed = self.config.addresses.iter().map(|address| address.node);
        let mut nodes: Vec<NodeId> = Vec::new();
        for node in listed.chain(self.config.founding_map.stores().into_iter().map(|location| location.node)) {
            if !nodes.contains(&node) {
                nodes.push(node);
            }
        }
        nodes
    }
}

fn present(state: &ClusterState) -> impl Iterator<Item = &NodeRecord> {
    state.nodes().map(|(_, node)| node).filter(|node| node.state != NodeState::Removed)
}
