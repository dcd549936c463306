//! The outputs of a store: everything that the runtime has to do.
//!
//! | class | waits for |
//! |---|---|
//! | `peers` | nothing |
//! | `disk` | nothing: operations that must follow one another are handed out one after another |
//! | `checkpoint` | nothing, but `disk` has priority |
//! | `replies` | nothing: they are made only once the entry is committed and applied |
//!
//! A Raft group sends two kinds of messages (`raft::Effects`): those that may leave at once, and those that must wait
//! until the log is durable. The store itself holds the second kind back, so the runtime has nothing to decide:
//! everything in an output may leave.

use std::sync::Arc;

use crate::sessions::ended::SessionRange;
use crate::store::checkpoint::{CheckpointNotice, FileOp};
use crate::store::input::Input;
use crate::store::part::PartReply;
use crate::store::peer::PeerMessage;
use crate::store::scrub::ScrubNotice;
use dkc_cluster::control::ControlMessage;
use dkc_cluster::state::ClusterState;
use dkc_types::held_back::HeldBackKind;
use dkc_types::ids::{EntryId, Index, Micros, ReplicaId, Revision, SessionId, ShardId, StoreId, Term};
use dkc_types::location::StoreLocation;
use dkc_wal::DiskOp;

/// The lists of an output keep room for this many items.
const OUTPUT_ITEMS_KEPT: usize = 1_024;

/// What has happened to replicas, for logs and metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaEvent {
    /// A replica here has become the leader of its group.
    Leads {
        /// The group's shard.
        shard: ShardId,
        /// The term in which it leads.
        term: Term,
    },
    /// A replica here has learned who leads its group.
    Follows {
        /// The group's shard.
        shard: ShardId,
        /// Where the leader is.
        leader: StoreLocation,
    },
    /// The leader of a shard without a replica on this node has announced itself.
    LeaderAnnounced {
        /// The shard.
        shard: ShardId,
        /// Where the leader is.
        leader: StoreLocation,
    },
    /// A replica that was added to its group has begun here.
    Begins {
        /// The group's shard.
        shard: ShardId,
        /// The replica.
        replica: ReplicaId,
    },
    /// A replica here was too far behind, and has loaded a checkpoint of another store (Raft's InstallSnapshot).
    CaughtUpByCheckpoint {
        /// The group's shard.
        shard: ShardId,
        /// Its log goes on after this entry.
        from: Index,
    },
    /// A replica was removed from its group and from this store.
    Ends {
        /// The group's shard.
        shard: ShardId,
        /// The replica.
        replica: ReplicaId,
    },
    /// A replica here was divided into those of two child shards.
    Split {
        /// The parent shard.
        shard: ShardId,
        /// Its last entry.
        entry: EntryId,
        /// The children, the one with the lower hashes first.
        children: [ShardId; 2],
    },
    /// A replica elsewhere has lost log entries that it had acknowledged: its disk was replaced, or ignores fsync. Its
    /// node has to be replaced.
    Lost {
        /// The group's shard.
        shard: ShardId,
        /// The replica.
        replica: ReplicaId,
    },
    /// A replica elsewhere finds each checkpoint damaged that it receives, and so never catches up. The memory or disk
    /// of its node is probably broken.
    DamagedCheckpoints {
        /// The group's shard.
        shard: ShardId,
        /// The replica.
        replica: ReplicaId,
    },
    /// A leader here deletes held-back data to make room for writes. A store reports each kind once a minute at most.
    FreesHeldBack {
        /// The shard.
        shard: ShardId,
        /// What it deletes.
        kind: HeldBackKind,
    },
    /// A leader here has finished a pass of replica checks over its shard.
    CheckPassEnded {
        /// The shard.
        shard: ShardId,
    },
    /// A leader here has found that two replicas of its shard differ, and has no majority yet.
    Disputed {
        /// The shard.
        shard: ShardId,
    },
    /// A leader here has found that a replica of its shard differs from a majority.
    Mismatch {
        /// The shard.
        shard: ShardId,
        /// That replica.
        diverged: StoreLocation,
    },
}

impl ReplicaEvent {
    /// What the whole node has to learn of it.
    #[must_use]
    pub fn broadcast(self) -> Option<Broadcast> {
        match self {
            ReplicaEvent::Follows { shard, leader } | ReplicaEvent::LeaderAnnounced { shard, leader } => {
                Some(Broadcast::Leader(shard, leader))
            }
            _ => None,
        }
    }
}

/// What one store tells all stores and gateways of its node. The runtime only carries it: `Gateway::deliver` knows
/// which of the two needs what.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Broadcast {
    /// A newer cluster state. The runtime also saves it.
    Cluster(Arc<ClusterState>),
    /// The node has saved a cluster state with this revision of the users. The runtime sends it.
    UsersSaved(Revision),
    /// All sessions up to this id have expired.
    SessionsExpired(SessionId),
    /// Sessions in these ranges have ended.
    SessionsEnded(Arc<[SessionRange]>),
    /// A shard has this leader.
    Leader(ShardId, StoreLocation),
    /// A disk operation of a store has failed for lack of space.
    DiskFull,
    /// An operator has confirmed the cluster's time.
    TimeAccepted,
}

impl Broadcast {
    /// The input for a store, if stores need it.
    #[must_use]
    pub fn into_input(self) -> Option<Input> {
        match self {
            Broadcast::Cluster(state) => Some(Input::Cluster(state)),
            Broadcast::SessionsExpired(session) => Some(Input::SessionsExpired(session)),
            Broadcast::SessionsEnded(ranges) => Some(Input::SessionsEnded(ranges)),
            Broadcast::UsersSaved(revision) => Some(Input::UsersSaved(revision)),
            Broadcast::DiskFull => Some(Input::DiskFull),
            Broadcast::TimeAccepted => Some(Input::TimeAccepted),
            Broadcast::Leader(..) => None,
        }
    }
}

/// Everything that a store wants done since the last output.
#[derive(Debug, Default)]
pub struct Output {
    /// Messages to stores of other nodes. Each may be lost.
    pub peers: Vec<(StoreLocation, PeerMessage)>,
    /// Disk operations to start. At most one log write is under way at a time.
    pub disk: Vec<DiskOp>,
    /// Operations on checkpoint files to start. At most two are under way at a time.
    pub checkpoint: Vec<FileOp>,
    /// What has happened to checkpoints, for logs.
    pub notices: Vec<CheckpointNotice>,
    /// Damaged and repaired files, for logs.
    pub scrub: Vec<ScrubNotice>,
    /// What has happened to replicas.
    pub events: Vec<ReplicaEvent>,
    /// Answers to parts.
    pub replies: Vec<PartReply>,
    /// For all stores and gateways of this node, including this one. They leave before the replies.
    pub broadcasts: Vec<Broadcast>,
    /// Messages from or to the controller for other stores of this node. Each may be lost.
    pub neighbours: Vec<(StoreId, ControlMessage)>,
    /// Whether background work waits (`Input::Idle`), so that the next loop iteration should come soon.
    pub has_background_work: bool,
    /// When to step with `Tick` at the latest, if nothing else happens.
    pub deadline: Option<Micros>,
    /// Set once, when the log is poisoned by a failed write or fsync, or when the store has found a contradiction. It
    /// has stopped for good, and the process must exit.
    pub poisoned: Option<String>,
}

impl Output {
    /// Adds a broadcast, unless it repeats the last one.
    pub(super) fn broadcast(&mut self, broadcast: Broadcast) {
        if self.broadcasts.last() != Some(&broadcast) {
            self.broadcasts.push(broadcast);
        }
    }

    /// Empties it, and keeps its buffers.
    pub(super) fn clear(&mut self) {
        #[inline(always)]
        fn empty<T>(list: &mut Vec<T>) {
            // Most lists are empty, and `clear` would still make a call to drop their items.
            if !list.is_empty() {
                list.clear();
            }
            list.shrink_to(OUTPUT_ITEMS_KEPT);
        }

        // The store sets the first two in each output.
        let Output {
            has_background_work: _,
            deadline: _,
            poisoned,
            peers,
            disk,
            checkpoint,
            notices,
            scrub,
            events,
            replies,
            broadcasts,
            neighbours,
        } = self;
        *poisoned = None;
        empty(peers);
        empty(disk);
        empty(checkpoint);
        empty(notices);
        empty(scrub);
        empty(events);
        empty(replies);
        empty(broadcasts);
        empty(neighbours);
    }

    /// Whether there is nothing to do but wait.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.peers.is_empty()
            && self.disk.is_empty()
            && self.checkpoint.is_empty()
            && self.notices.is_empty()
            && self.scrub.is_empty()
            && self.events.is_empty()
            && self.replies.is_empty()
            && self.broadcasts.is_empty()
            && self.neighbours.is_empty()
            && self.poisoned.is_none()
    }
}
