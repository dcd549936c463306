//! Operations about the cluster as a whole: its nodes, its settings and its problems.
//!
//! A change may be repeated: asking twice leads to the same state. So the client retries it like a read, and its answer
//! may be that of an earlier attempt.

use super::{Answer, SubmitError, refused};
use crate::pipeline::{Expected, Pipeline};
use crate::{ClientError, unexpected_reply};
use dkc_types::cluster::{ClusterChange, ClusterStatus};
use dkc_types::error::ErrorCode;
use dkc_types::ids::NodeNumber;
use dkc_types::limits::PLANNED_NODES_MAX;
use dkc_types::operator::{ClusterPlan, OperatorKey, PlannedNode};

/// A cluster-wide operation.
#[derive(Clone, Debug)]
pub enum ClusterOp {
    /// Read the nodes, the settings and the problems. Returns [`ClusterAnswer::Status`].
    Status,
    /// Change the nodes or the settings. Returns [`ClusterAnswer::Changed`].
    Change {
        /// The operator's key.
        key: OperatorKey,
        /// Anything but a new node.
        change: ClusterChange,
    },
    /// Find out what would move if nodes left and others joined. Returns [`ClusterAnswer::Planned`].
    Plan {
        /// The nodes that would leave, at most [`PLANNED_NODES_MAX`].
        leaving: Vec<NodeNumber>,
        /// The nodes that would join, at most [`PLANNED_NODES_MAX`].
        joining: Vec<PlannedNode>,
    },
}

/// The result of a cluster-wide operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterAnswer {
    /// The state of the cluster.
    Status(ClusterStatus),
    /// The change is made. This is the node that it is about; 0: none.
    Changed(NodeNumber),
    /// What would move.
    Planned(ClusterPlan),
}

impl ClusterOp {
    /// Whether it may change the cluster.
    pub(super) fn is_change(&self) -> bool {
        matches!(self, ClusterOp::Change { .. })
    }

    /// Checks the rules that need no server.
    pub(super) fn check(&self) -> Result<(), SubmitError> {
        match self {
            ClusterOp::Change { change: ClusterChange::Join { .. }, .. } => Err(refused(
                ErrorCode::Malformed,
                "a node joins with an invitation, not with the operator's key".into(),
            )),
            ClusterOp::Change { change, .. } if change.namespaces_level().is_some() => {
                Err(refused(ErrorCode::Malformed, "namespaces have requests of their own: use Op::Namespaces".into()))
            }
            ClusterOp::Plan { leaving, joining } if leaving.len().max(joining.len()) > PLANNED_NODES_MAX => {
                let text = format!("at most {PLANNED_NODES_MAX} nodes can leave in a plan, and as many can join");
                Err(refused(ErrorCode::TooLarge, text))
            }
            _ => Ok(()),
        }
    }

    /// Queues an attempt on a connection. Returns its request id.
    pub(super) fn write(&self, pipeline: &mut Pipeline) -> u64 {
        match self {
            ClusterOp::Status => pipeline.request(Expected::ClusterStatus, |encoder, out, id| {
                encoder.cluster_status(out, id);
            }),
            ClusterOp::Change { key, change } => pipeline.request(Expected::ClusterChange, |encoder, out, id| {
                encoder.change_cluster(out, id, *key, change);
            }),
            ClusterOp::Plan { leaving, joining } => pipeline.request(Expected::ClusterPlan, |encoder, out, id| {
                encoder.plan_cluster(out, id, leaving, joining);
            }),
        }
    }
}

/// What the operation of a call is answered with. Any other answer is an error that never happens.
impl Answer {
    pub(crate) fn into_cluster_status(self) -> Result<ClusterStatus, ClientError> {
        match self {
            Answer::Cluster(ClusterAnswer::Status(status)) => Ok(status),
            _ => Err(unexpected_reply()),
        }
    }

    pub(crate) fn into_changed(self) -> Result<NodeNumber, ClientError> {
        match self {
            Answer::Cluster(ClusterAnswer::Changed(node)) => Ok(node),
            _ => Err(unexpected_reply()),
        }
    }

    pub(crate) fn into_plan(self) -> Result<ClusterPlan, ClientError> {
        match self {
            Answer::Cluster(ClusterAnswer::Planned(plan)) => Ok(plan),
            _ => Err(unexpected_reply()),
        }
    }
}
