//! The nodes of the cluster, as a gateway knows them: where clients can reach their stores, and which of them are asked
//! when a question is for every node.

use std::sync::Arc;

use super::{Gateway, GatewayConfig};
use crate::cluster::state::{ClusterState, NodeRecord};
use crate::mutant::mutant;
use crate::store::Store;
use crate::store::output::Broadcast;
use crate::types::cluster::NodeState;
use crate::types::ids::{FormatLevel, Micros, NodeId};
use crate::types::location::StoreAddress;

impl Gateway {
    /// Hands a broadcast within the node to this gateway, and to the store on its core.
    pub fn deliver(&mut self, now: Micros, store: &mut Store, broadcast: Broadcast) {
        match &broadcast {
            Broadcast::Cluster(state) => self.cluster_changed(state),
            Broadcast::Leader(shard, leader) => self.leader_changed(*shard, *leader),
            Broadcast::UsersSaved(_) | Broadcast::SessionsExpired(_) | Broadcast::SessionsEnded(_) => {}
        }
        if let Some(input) = broadcast.into_input() {
            store.step(now, input);
        }
    }

    /// The nodes of the cluster have changed. Clients learn it with their next answer. An empty state changes nothing:
    /// then only the configured nodes are known.
    pub fn cluster_changed(&mut self, state: &Arc<ClusterState>) {
        if state.nodes_revision() <= self.cluster.nodes_revision() {
            return;
        }
        let before = std::mem::replace(&mut self.cluster, Arc::clone(state));
        if before.is_empty() || before.users().list().last_drop != state.users().list().last_drop {
            self.review_logins();
        }
        self.namespaces.learn(state.namespaces());
        if state.splits().len() > before.splits().len() {
            self.routes.add_splits(state.splits().keys().copied());
        }
        let addresses = addresses(&self.config, state);
        self.routes.all_stores = state.stores();
        self.routes.has_lookups = self.level() >= FormatLevel::SPLITS && !mutant!("moved-shards-searched");
        if addresses != self.config.addresses {
            self.routes.changes += 1;
            self.config.addresses = addresses;
        }
    }

    /// The epoch of the map that clients get: 1, plus the number of splits that this gateway knows.
    #[must_use]
    pub fn map_epoch(&self) -> u64 {
        self.routes.map().epoch()
    }

    /// All nodes that were not removed, by number. Below format level 1 these are the configured ones.
    pub(super) fn present_nodes(&self) -> Vec<NodeId> {
        if !self.cluster.is_empty() {
            return present(&self.cluster).map(|node| node.description.node).collect();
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

/// Where clients reach all stores. The addresses of this node are as configured, because the state may have older ones.
fn addresses(config: &GatewayConfig, state: &ClusterState) -> Vec<StoreAddress> {
    let own = config.addresses.iter().filter(|address| address.node == config.node);
    let others = present(state).filter(|node| node.description.node != config.node);
    let mut addresses: Vec<StoreAddress> = own.cloned().collect();
    addresses.extend(others.flat_map(|node| node.description.client_addresses()));
    addresses.sort_by_cached_key(|address| (state.find(address.node).map(|(number, _)| number), address.store));
    addresses
}
