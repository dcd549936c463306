//! Why a handshake between two stores fails.

use super::PEER_VERSION;
use crate::store::peer::starts::OldCopy;
use dkc_types::ids::{ClusterId, FormatLevel, NodeId};
use dkc_types::location::StoreLocation;

const REFORMATTED: &str =
    "was formatted again since it joined the cluster, and has lost its votes and acknowledged entries";
const USE_LAST_DIRECTORY: &str = "Start the node from the directory that was used last; if that is lost, keep this \
                                  node stopped and replace it (dkc-server invite --replaces)";

/// Why this store does not talk to another store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)] // The messages say it.
pub enum Refusal {
    #[error(
        "store {} of node {}: it supports versions {min} to {max} of the peer protocol, and this store version \
         {PEER_VERSION}",
        from.store, from.node
    )]
    Version { from: StoreLocation, min: u16, max: u16 },
    #[error("store {} of node {}: it belongs to another cluster, {:032x}", from.store, from.node, cluster.0)]
    OtherCluster { from: StoreLocation, cluster: ClusterId },
    #[error(
        "store {} of node {}: it expected store {} of node {} at this address; check the addresses",
        from.store, from.node, to.store, to.node
    )]
    WrongStore { from: StoreLocation, to: StoreLocation },
    #[error("store {} of node {}: its node was formatted from another cluster file", .0.store, .0.node)]
    OtherClusterFile(StoreLocation),
    #[error("store {} of node {} needs no relay", .0.store, .0.node)]
    NeedlessRelay(StoreLocation),
    #[error("this peer port accepts only TLS; upgrade the connecting node to a version with TLS")]
    TlsRequired,
    /// The incarnation has to be saved, and then passed to [`KnownPeers::remember`](super::KnownPeers::remember).
    #[error("first contact: the identity of node {node} is being saved; connect again in a moment")]
    FirstContact { node: NodeId, incarnation: u64 },
    /// The other store may send its cluster state.
    #[error("node {0} is not known here yet; connect again")]
    UnknownNode(NodeId),
    #[error("node {0} was removed from the cluster for ever")]
    Removed(NodeId),
    #[error("node {0} {REFORMATTED}; keep it stopped")]
    Reformatted(NodeId),
    #[error("node {node} runs a version that does not know the cluster's format level {level}; upgrade it")]
    OldProgram { node: NodeId, level: FormatLevel },
    #[error("another process is running with the identity of store {} of node {}; stop the copy", .0.store, .0.node)]
    Duplicate(StoreLocation),
    #[error(
        "this data directory is an old copy of node {node}: {why}, as node {by} remembers. {USE_LAST_DIRECTORY}. If \
         that directory is refused too, rebuild the node (dkc-server rebuild) or replace it. Only if all nodes were \
         restored from the same backup: remove peers.toml from each data directory first"
    )]
    SelfIsOldCopy { node: NodeId, by: NodeId, why: OldCopy },
    #[error("node {node} {REFORMATTED}, as node {by} remembers. {USE_LAST_DIRECTORY}")]
    SelfIsReformatted { node: NodeId, by: NodeId },
}

/// What a refusal means for the store that is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalKind {
    /// It lasts until an operator changes something.
    Permanent,
    /// The store connects again. Its node may be unknown there, so it sends its cluster state.
    Temporary,
    /// Another process runs as the same store. The store connects again, because that process may be about to end.
    Duplicate,
    /// The store connects again at once, with TLS.
    TlsRequired,
    /// Its node was removed from the cluster, and stops.
    Removed,
}

impl Refusal {
    /// What the other store is told, besides the text.
    #[must_use]
    pub fn kind(&self) -> RefusalKind {
        match self {
            Refusal::Version { .. }
            | Refusal::OtherCluster { .. }
            | Refusal::WrongStore { .. }
            | Refusal::OtherClusterFile(_)
            | Refusal::NeedlessRelay(_)
            | Refusal::Reformatted(_)
            | Refusal::OldProgram { .. } => RefusalKind::Permanent,
            Refusal::FirstContact { .. }
            | Refusal::UnknownNode(_)
            | Refusal::SelfIsOldCopy { .. }
            | Refusal::SelfIsReformatted { .. } => RefusalKind::Temporary,
            Refusal::Duplicate(_) => RefusalKind::Duplicate,
            Refusal::TlsRequired => RefusalKind::TlsRequired,
            Refusal::Removed(_) => RefusalKind::Removed,
        }
    }

    /// Whether this node has to stop, because its data directory would undo what was acknowledged.
    #[must_use]
    pub fn is_fatal(&self) -> bool {
        matches!(self, Refusal::SelfIsOldCopy { .. } | Refusal::SelfIsReformatted { .. })
    }
}
