//! The wait of a node whose data directory is a file copy (`runtime/links/copy_marker.rs` notices that).
//!
//! The copy may be current, as after a move to a new disk, or it may lack votes and acknowledged entries. Only a node
//! that has seen a later state can tell (`store/peer/starts.rs`), and that may be any node with a replica of the same
//! shard. So until each of them has welcomed each store that it shares a shard with, the node only shakes hands. It
//! still welcomes others, or a cluster whose nodes have all moved would never start.
//!
//! Meanwhile its handshakes leave out the number of its start, so that no peer remembers it. Otherwise that peer would
//! refuse the directory that the node used last.

use std::collections::{BTreeMap, BTreeSet};

use dkc_cluster::state::ClusterState;
use dkc_mutant::mutant;
use dkc_types::cluster::NodeState;
use dkc_types::ids::{NodeId, StoreId};
use dkc_types::location::StoreLocation;

/// Which nodes have yet to accept a copy.
#[derive(Clone, Debug)]
pub(super) struct CopyCheck {
    node: NodeId,
    stores: u16,
    /// The members of the Raft groups of each store that has opened.
    members: BTreeMap<StoreId, BTreeSet<StoreLocation>>,
    /// A store of this node, and a node that has welcomed it.
    accepted: BTreeSet<(StoreId, NodeId)>,
}

impl CopyCheck {
    pub(super) fn new(node: NodeId, stores: u16) -> CopyCheck {
        CopyCheck { node, stores, members: BTreeMap::new(), accepted: BTreeSet::new() }
    }

    pub(super) fn note_members(&mut self, store: StoreId, members: BTreeSet<StoreLocation>) {
        self.members.insert(store, members);
    }

    pub(super) fn note_accepted(&mut self, store: StoreId, by: NodeId) {
        self.accepted.insert((store, by));
    }

    /// One store of each node that has yet to welcome `store`.
    pub(super) fn awaited_by(&self, store: StoreId, cluster: &ClusterState) -> Vec<StoreLocation> {
        let members = self.members.get(&store).into_iter().flatten();
        let mut awaited: BTreeMap<NodeId, StoreLocation> = members.map(|at| (at.node, *at)).collect();
        let is_removed =
            |node: &NodeId| cluster.find(*node).is_some_and(|(_, record)| record.state == NodeState::Removed);
        // The replicas of a removed node may have gone to any other.
        if awaited.keys().any(is_removed) {
            for at in cluster.stores() {
                awaited.entry(at.node).or_insert(at);
            }
        }
        awaited.retain(|node, _| *node != self.node && !is_removed(node) && !self.accepted.contains(&(store, *node)));
        awaited.into_values().collect()
    }

    /// The nodes that have yet to welcome some store.
    pub(super) fn awaited_nodes(&self, cluster: &ClusterState) -> BTreeSet<NodeId> {
        self.members.keys().flat_map(|store| self.awaited_by(*store, cluster)).map(|at| at.node).collect()
    }

    pub(super) fn is_passed(&self, cluster: &ClusterState) -> bool {
        if mutant!("copies-accepted-by-one-peer") && !self.accepted.is_empty() {
            return true;
        }
        self.members.len() == usize::from(self.stores)
            && self.members.keys().all(|store| self.awaited_by(*store, cluster).is_empty())
    }
}
