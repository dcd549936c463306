//! The rules of a rebuild: a node gives up its damaged data, and gets it back from its peers.
//!
//! ```text
//! save a new identity ─► request admission ─► move the old files aside ─► take the new identity
//!                              │                         └─► they are deleted when the old node is removed
//!                              └─► no admission in time: give up; the old node is unchanged
//! ```
//!
//! - **The node returns as a new node**, which replaces the old one. With its old identity and less log, it could vote
//!   twice in a term, or elect a leader that lacks an acknowledged entry.
//! - **No file moves before the admission.** The cluster admits the successor only if every shard has a majority
//!   without the old node. Otherwise two damaged nodes could each discard the only replicas of an entry.
//! - **The old files stay until the old node is removed.** Until then a second failure can make them the best source
//!   for `dkc-server salvage`.
//!
//! The runtime saves the [`Rebuild`] after each step, and each step can be repeated. So a rebuild continues after a
//! crash.

use super::state::ClusterState;
use dkc_mutant::mutant;
use dkc_types::cluster::NodeState;
use dkc_types::ids::NodeId;

/// The next thing that a rebuild has to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum Step {
    /// Request that the cluster admits the successor in place of the old node.
    RequestAdmission,
    /// Move the old node's files aside.
    MoveOldFiles,
    /// Give the data directory the successor's identity.
    TakeIdentity,
    /// Nothing: the successor can start.
    Finished,
}

/// The durable state of a rebuild.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rebuild {
    /// The node that is replaced.
    pub old: NodeId,
    /// The node that replaces it.
    pub successor: NodeId,
    /// The next step.
    pub step: Step,
    /// Whether the last request for admission timed out. The cluster may still apply it.
    pub is_given_up: bool,
}

impl Rebuild {
    /// Begins the rebuild of node `old`. `unused` is an id that no node has had.
    #[must_use]
    pub fn begin(old: NodeId, unused: NodeId) -> Rebuild {
        let successor = if mutant!("rebuilt-with-the-old-identity") { old } else { unused };
        let step = if mutant!("files-moved-before-admission") { Step::MoveOldFiles } else { Step::RequestAdmission };
        Rebuild { old, successor, step, is_given_up: false }
    }

    /// The present step is durable.
    pub fn advance(&mut self) {
        self.is_given_up = false;
        self.step = match self.step {
            Step::RequestAdmission if mutant!("files-moved-before-admission") => Step::TakeIdentity,
            Step::RequestAdmission => Step::MoveOldFiles,
            Step::MoveOldFiles if mutant!("files-moved-before-admission") => Step::RequestAdmission,
            Step::MoveOldFiles => Step::TakeIdentity,
            Step::TakeIdentity | Step::Finished => Step::Finished,
        };
    }

    /// Whether a start continues the rebuild. After a timeout it starts the old node instead, which the cluster may
    /// need for a majority, unless the successor was admitted after all.
    #[must_use]
    pub fn continues_at_start(&self, state: &ClusterState) -> bool {
        self.step != Step::Finished && (!self.is_given_up || state.find(self.successor).is_some())
    }

    /// Whether the old files can be deleted: no shard has a replica on the old node any more.
    #[must_use]
    pub fn may_delete_old_files(&self, state: &ClusterState) -> bool {
        let is_removed = state.find(self.old).is_some_and(|(_, old)| old.state == NodeState::Removed);
        self.step == Step::Finished && (is_removed || mutant!("old-files-deleted-at-once"))
    }
}
