//! Requests about the cluster as a whole: its nodes, its settings and its problems. The meta shard's leader answers
//! them.

use super::{ConnectionId, Gateway, admission};
use crate::store::part::{PartAnswer, PartBody};
use crate::types::cluster::{ClusterChange, NodeDescription};
use crate::types::error::ErrorCode;
use crate::types::operator::{ClusterPlan, Invitation, InvitationPurpose, limit_problems};
use crate::wire::calls::Payload as _;
use crate::wire::calls::admission::Admitted;

/// What was asked about the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClusterRequest {
    Describe,
    Plan,
    Change,
    Join,
    Admit(InvitationPurpose),
}

impl ClusterRequest {
    /// Whether this can be the answer.
    pub(super) fn fits(self, answer: &PartAnswer) -> bool {
        match self {
            ClusterRequest::Describe => matches!(answer, PartAnswer::Cluster(_)),
            ClusterRequest::Plan => matches!(answer, PartAnswer::ClusterPlan { .. } | PartAnswer::ChangeRefused(_)),
            ClusterRequest::Change | ClusterRequest::Join | ClusterRequest::Admit(_) => {
                matches!(answer, PartAnswer::ClusterChanged { .. } | PartAnswer::ChangeRefused(_))
            }
        }
    }
}

/// Explains why a request about the cluster was refused.
pub(super) fn refusal_text(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::Unsupported => {
            "the cluster's format level is too low for this; finish the upgrade first: `dkc cluster finalize`"
        }
        _ => code.advice(),
    }
}

impl Gateway {
    /// Sends the answer of the meta shard's leader to the client.
    pub(super) fn answer_about_cluster(
        &mut self,
        connection: ConnectionId,
        id: u64,
        asked: ClusterRequest,
        answer: PartAnswer,
    ) {
        match answer {
            PartAnswer::Cluster(mut status) => {
                limit_problems(&mut status.problems);
                self.reply(connection, false, |encoder, out| encoder.cluster_status_reply(out, id, &status));
            }
            PartAnswer::ClusterPlan { replicas, bytes, busiest_bytes, mut problems } => {
                limit_problems(&mut problems);
                let plan = ClusterPlan { replicas, bytes, busiest_bytes, problems, splits: 0 };
                self.reply(connection, false, |encoder, out| encoder.plan_cluster_reply(out, id, &plan));
            }
            PartAnswer::ClusterChanged { node, state } => match asked {
                ClusterRequest::Admit(purpose) => {
                    let secrets = admission::grant(&self.config.session_secret, &self.config.operator_secrets, purpose);
                    let reply = Admitted { number: node, state, secrets }.encode();
                    self.reply(connection, false, |encoder, out| encoder.call_reply(out, id, &reply));
                }
                ClusterRequest::Join => {
                    self.reply(connection, false, |encoder, out| encoder.join_cluster_reply(out, id, node, &state));
                }
                _ => self.reply(connection, false, |encoder, out| encoder.change_cluster_reply(out, id, node)),
            },
            PartAnswer::ChangeRefused(why) => self.reply_error(connection, id, ErrorCode::Refused, &why, false),
            _ => unreachable!("an answer fits its question"),
        }
    }
}

/// The part for a new node.
pub(super) fn join(invitation: &Invitation, description: NodeDescription) -> PartBody {
    let (invitation, replaces) = (invitation.number, invitation.replaces);
    PartBody::ChangeCluster(ClusterChange::Join { invitation, replaces, description })
}
