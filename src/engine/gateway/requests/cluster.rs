//! Requests about the cluster as a whole: its nodes, its settings and its problems. The meta shard's leader answers
//! them.

use super::refusals::error_of;
use crate::gateway::GatewayConfig;
use crate::gateway::access::join;
use crate::gateway::connections::Responder;
use crate::gateway::routing::PartSender;
use crate::store::part::{PartBody, PartResult};
use dkc_types::cluster::{ClusterChange, NodeDescription};
use dkc_types::error::ErrorCode;
use dkc_types::operator::{Invitation, InvitationPurpose, limit_problems};
use dkc_wire::calls::Payload;
use dkc_wire::calls::admission::Admitted;

/// The kind of a request about the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClusterRequest {
    Describe,
    Change,
    Admit(InvitationPurpose),
}

impl ClusterRequest {
    /// Whether this can be the answer.
    fn fits(self, answer: &PartResult) -> bool {
        match self {
            ClusterRequest::Describe => matches!(answer, PartResult::Cluster(_)),
            ClusterRequest::Change | ClusterRequest::Admit(_) => {
                matches!(answer, PartResult::ClusterChanged { .. } | PartResult::ChangeRefused(_))
            }
        }
    }
}

pub(crate) struct PendingCluster {
    kind: ClusterRequest,
    answer: PartResult,
}

impl PendingCluster {
    pub(crate) fn start(sender: &mut PartSender<'_>, kind: ClusterRequest, body: PartBody) -> Self {
        sender.send_to_meta(body);
        PendingCluster { kind, answer: PartResult::Refused { code: ErrorCode::Unknown } }
    }

    pub(crate) fn merge(&mut self, answer: PartResult) {
        self.answer = if self.kind.fits(&answer) { answer } else { PartResult::Refused { code: error_of(&answer) } };
    }

    pub(crate) fn reply(self, to: &mut Responder<'_>, config: &GatewayConfig) {
        match self.answer {
            PartResult::Cluster(mut status) => {
                limit_problems(&mut status.problems);
                to.send(|encoder, out, id| encoder.cluster_status_reply(out, id, &status));
            }
            PartResult::ClusterChanged { node, state } => match self.kind {
                ClusterRequest::Admit(purpose) => {
                    let secrets = join::grant(&config.session_secret, &config.operator_secrets, purpose);
                    let reply = Admitted { number: node, state, secrets }.encode();
                    to.send(|encoder, out, id| encoder.call_reply(out, id, &reply));
                }
                _ => to.send(|encoder, out, id| encoder.change_cluster_reply(out, id, node)),
            },
            PartResult::ChangeRefused(why) => to.error(ErrorCode::Refused, &why),
            other => to.error(error_of(&other), error_of(&other).advice()),
        }
    }
}

/// The part for a new node.
pub(crate) fn join_part(invitation: &Invitation, description: NodeDescription) -> PartBody {
    let replaces = invitation.replaces;
    PartBody::ChangeCluster(ClusterChange::Join { invitation: invitation.number, replaces, description })
}
