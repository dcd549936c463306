//! The inputs of a store.

use dkc_wal::DiskDone;
use std::sync::Arc;

use crate::sessions::ended::SessionRange;
use crate::store::checkpoint::FileDone;
use crate::store::part::PartRequest;
use crate::store::peer::PeerMessage;
use crate::store::scrub::ScrubReport;
use dkc_cluster::state::ClusterState;
use dkc_types::cluster::Placement;
use dkc_types::ids::{Micros, NodeId, Revision, SessionId, ShardId};
use dkc_types::location::StoreLocation;

/// One event. The time is a separate argument of `step`.
#[derive(Debug)]
pub enum Input {
    /// Time has passed. Needed at the deadline of the last output; at any other time it does no harm.
    Tick,
    /// Continue the long reads, as far as the budget allows. They were deferred so that nothing else waits for them.
    RunLongReads,
    /// Everything urgent of this loop iteration is on its way: each background job may do a step.
    Idle,
    /// A gateway sends a part of a request, for a shard of this store.
    Part(PartRequest),
    /// A disk operation of an earlier output has finished.
    Disk(DiskDone),
    /// An operation on a checkpoint's file has finished.
    Checkpoint(FileDone),
    /// A store of this node lacks disk space. It is repeated with each retry that fails.
    DiskFull,
    /// An operator has confirmed the cluster's time: a store of this node says so.
    TimeAccepted,
    /// The meta shard has expired all sessions up to this id. May be late, repeated or lost: a later one includes it.
    SessionsExpired(SessionId),
    /// Sessions in these ranges, which are ascending, have ended. May be late, repeated or lost: it is sent again.
    SessionsEnded(Arc<[SessionRange]>),
    /// The cluster state has changed: a store of this node says so. An older state changes nothing.
    Cluster(Arc<ClusterState>),
    /// The node has saved a cluster state with this revision of the users, so it has them after a restart.
    UsersSaved(Revision),
    /// A message of a store of another node; from or to the controller, also of another store of this node.
    Peer(StoreLocation, PeerMessage),
    /// Another node's process is down: its connections broke, and it refused a new one.
    PeerDown(NodeId),
    /// A round trip to another node has taken this many microseconds.
    RoundTrip(NodeId, u64),
    /// The kernel has ended a connection, because no byte was acknowledged for seconds.
    LinkTimedOut {
        /// The store at its other end.
        to: StoreLocation,
        /// For how long it was open.
        age_micros: u64,
    },
    /// The store had work, and did not run for this many microseconds.
    Paused(u64),
    /// Where a shard's replicas should be. Only the shard's leader acts on it, and the next leader may not know it. So
    /// the sender repeats it until the shard's configuration follows it.
    Relocate {
        /// The shard.
        shard: ShardId,
        /// The target stores, each on a node of its own.
        placement: Placement,
    },
    /// The scrubber has read files of this store.
    Scrub(ScrubReport),
    /// Graceful shutdown: finish what this node has accepted, refuse other increments, and transfer leadership.
    Drain {
        /// When to stop waiting for the new leaders at the latest.
        until: Micros,
    },
}
