//! Locations of replicas, and addresses of stores.

use crate::ids::{KeyHash, NodeId, ShardId, StoreId};

/// The location of a replica: a node, and a store on it. Node ids are never reused in a cluster: a node that has lost
/// its disk gets a new one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct StoreLocation {
    /// The node.
    pub node: NodeId,
    /// The store on that node.
    pub store: StoreId,
}

/// The address at which clients reach a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreAddress {
    /// Its node.
    pub node: NodeId,
    /// The store.
    pub store: StoreId,
    /// host:port
    pub address: String,
}

/// One shard in the map that clients get: its range of hashes, and the last known location of its leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardRange {
    /// First hash of the range; it ends before the next shard's start.
    pub start: KeyHash,
    /// The shard.
    pub shard: ShardId,
    /// The leader's node.
    pub node: NodeId,
    /// The leader's store.
    pub store: StoreId,
}
