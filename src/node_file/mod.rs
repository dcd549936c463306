//! The node file, `node.toml` in the data directory: the identity, the shape and the secrets of a node.
//!
//! This module has the format, and reads the file. It builds without the server, for `dkc inspect`. Only the server
//! writes the file (`runtime::data_dir::node`).
//!
//! People may read the file. Its last line is a checksum of the others, so an edit is detected. Only its owner may read
//! it, because the secret is the key to the whole cluster.
//!
//! # Two copies
//!
//! The server writes `node.toml` first, and then the same text to `node.toml.copy`. If `node.toml` is intact, it
//! counts. Otherwise the copy does. A start rewrites the file that does not count, if it differs.
//!
//! The copy can be out of date in two cases:
//!
//! - The process died between the two writes. Nothing has relied on the change yet, so either version is right.
//! - An older release has run since, which writes only `node.toml`. It never changes the identity, the shape or the
//!   secret. The node learns the rest again: the format level, the incarnations of its peers, and that it was removed.

pub mod checksum;
mod format;
pub mod members;
mod read;

use std::sync::Arc;

use crate::cluster::FoundingMap;
use crate::sessions::secrets::Secrets;
use crate::types::ids::{ClusterId, FormatLevel, NodeId};
use crate::types::limits::WAL_SEGMENTS_MIN;
use members::{ClusterMember, JoinRecord};
pub use read::{Copies, ReadError, read, read_copies};

/// The name of the node file.
pub const FILE: &str = "node.toml";
/// The name of its copy.
pub const COPY_FILE: &str = "node.toml.copy";

/// The shape that a node was formatted with. It never changes; the successor of a rebuild may have other stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    /// Number of stores.
    pub stores: u16,
    /// Number of shards, without the meta shard.
    pub shards: u32,
    /// Size of a log segment.
    pub segment_bytes: u64,
}

impl Shape {
    /// The disk space that the logs of a new node take.
    #[must_use]
    pub fn log_bytes_min(self) -> u64 {
        u64::from(self.stores) * WAL_SEGMENTS_MIN * self.segment_bytes
    }
}

/// The content of the node file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// The cluster this node belongs to.
    pub cluster: ClusterId,
    /// The node's id in the cluster.
    pub node: NodeId,
    /// The incarnation of the node: a random number that is drawn when it is formatted. No other directory
    /// has the same one.
    pub incarnation: u64,
    /// Seed of the cluster's routing hash.
    pub routing_seed: u64,
    /// The cluster's secrets. A new node gets them with its admission, and a removed node erases them.
    pub secrets: Option<Secrets>,
    /// Number of stores and shards, and the segment size.
    pub shape: Shape,
    /// The replication factor that the cluster was created with.
    pub copies: u8,
    /// Whether the operator has chosen that factor, so that it does not grow with the cluster.
    pub is_factor_chosen: bool,
    /// The nodes that the cluster was created with; empty if this is the only one.
    pub nodes: Vec<ClusterMember>,
    /// The addresses of this node, if other nodes can connect to it. A founder has those in `nodes` until it moves.
    pub own: Option<ClusterMember>,
    /// How it has joined the cluster, unless that was created with it.
    pub join: Option<JoinRecord>,
    /// Whether it was removed from the cluster. Then it never serves again.
    pub removed: bool,
    /// Whether every store's log exists durably. Until then the node talks neither to clients nor to other nodes. From
    /// then on, a missing or empty log is a lost log, and recovery fails instead of starting from zero.
    pub opened: bool,
    /// The format level that a program must know to start here.
    pub level: FormatLevel,
    /// The format level that the cluster started with.
    pub founding_level: FormatLevel,
}

impl Node {
    /// The cluster map that the cluster was formatted with.
    #[must_use]
    pub fn cluster_map(&self) -> Arc<FoundingMap> {
        let Shape { stores, shards, .. } = self.shape;
        let nodes: Vec<(NodeId, u16)> = self.nodes.iter().map(|member| (member.node, member.stores)).collect();
        Arc::new(match nodes.is_empty() {
            true => FoundingMap::even(self.routing_seed, self.node, stores, shards),
            false => {
                let copies = usize::from(self.copies);
                FoundingMap::formatted_at(self.founding_level, self.routing_seed, &nodes, shards, copies)
            }
        })
    }

    /// The addresses of this node; `None` if no other node can connect to it.
    #[must_use]
    pub fn member(&self) -> Option<&ClusterMember> {
        self.own.iter().chain(&self.nodes).find(|member| member.node == self.node)
    }

    /// The nodes that the cluster was created with, as a new node lists them. A single server is the only founder.
    #[must_use]
    pub fn founding_members(&self) -> Vec<ClusterMember> {
        let founders = if self.nodes.is_empty() { self.own.as_slice() } else { &self.nodes };
        founders.iter().map(|member| ClusterMember { met: None, ..member.clone() }).collect()
    }

    /// Whether it was not admitted to its cluster yet.
    #[must_use]
    pub fn awaits_admission(&self) -> bool {
        self.join.as_ref().is_some_and(|join| join.number == 0)
    }

    /// This node after its removal from the cluster: without the secrets.
    #[must_use]
    pub fn as_removed(&self) -> Node {
        Node { removed: true, secrets: None, ..self.clone() }
    }
}
