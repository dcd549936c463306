//! Requests that list or change namespaces.
//!
//! Every node knows all namespaces from the cluster state. A change that shards have to know takes these steps:
//!
//! 1. The meta shard decides it.
//! 2. Every shard is told.
//! 3. For a clear or a drop, the meta shard settles it (`cluster/namespaces.rs`).
//!
//! A drop repeats steps 2 and 3 until its name is free. A closing is confirmed and completed between steps 1 and 2
//! (`closing`).
//!
//! The reply comes after the last step. If this gateway does not get that far, the stores finish the change. Only a
//! retry completes a closing.

mod closing;

use std::sync::Arc;

use super::refusals::Refusals;
use crate::gateway::access::rights::Caller;
use crate::gateway::connections::Responder;
use crate::gateway::routing::PartSender;
use crate::gateway::view::GatewayView;
use crate::store::part::{PartBody, PartResult};
use closing::{Confirmation, Progress};
use dkc_cluster::codec::Encode;
use dkc_cluster::namespaces::Namespaces;
use dkc_mutant::mutant;
use dkc_types::cluster::ClusterChange;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{NamespaceId, UnixSeconds};
use dkc_types::user::Right;
use dkc_wire::client::NamespacesRequest;

/// The change that a request asks for, if any.
fn change_of(request: &NamespacesRequest, now: UnixSeconds) -> Option<ClusterChange> {
    Some(match *request {
        NamespacesRequest::List => return None,
        NamespacesRequest::Create(ref namespace) => ClusterChange::CreateNamespace(namespace.clone()),
        NamespacesRequest::Clear { id, after } => ClusterChange::ClearNamespace { id, after },
        NamespacesRequest::Drop(id) => ClusterChange::DropNamespace(id),
        NamespacesRequest::DropPlain(id) => ClusterChange::DropPlainNamespace(id),
        NamespacesRequest::Set { id, change, nonce } => ClusterChange::SetNamespace { id, change, nonce },
        NamespacesRequest::Closing { id, change, after } => ClusterChange::ChangeClosing { id, change, after, now },
        NamespacesRequest::CreateSet(ref name) => ClusterChange::CreateSet(name.clone()),
        NamespacesRequest::DeleteSet { id, after } => ClusterChange::DeleteSet { id, after },
    })
}

/// The current step of a request about namespaces.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Deciding,
    Confirming,
    Completing,
    Telling,
    Settling,
}

/// An answer of the meta shard that the gateway's own namespaces may stand for.
enum MetaAnswer {
    /// They are current.
    Unchanged,
    Encoded(Vec<u8>),
}

/// A request about namespaces that has no reply yet.
pub(crate) struct PendingNamespaces {
    /// Whether the shards have to be told.
    concerns_shards: bool,
    /// The namespace that the request may drop.
    dropped: Option<NamespaceId>,
    /// Only if the request closes periods.
    confirmation: Option<Box<Confirmation>>,
    step: Step,
    all: Option<Arc<Namespaces>>,
    /// The meta shard's latest answer, until [`PendingNamespaces::next_step`] has put it into `all`.
    answer: Option<MetaAnswer>,
    /// Why the change is not possible.
    why_not: Option<(ErrorCode, String)>,
    pub(super) refused: Refusals,
}

impl PendingNamespaces {
    pub(crate) fn start(sender: &mut PartSender<'_>, view: &GatewayView, request: &NamespacesRequest) -> Self {
        let concerns_shards = match request {
            NamespacesRequest::List | NamespacesRequest::Create(_) | NamespacesRequest::CreateSet(_) => false,
            NamespacesRequest::Closing { .. } => !mutant!("closing-returns-before-shards-know"),
            _ => true,
        };
        let change = change_of(request, view.unix_time(sender.now));
        let list = PartBody::ListNamespaces { known: view.namespaces.all().revision() };
        sender.send_to_meta(change.map_or(list, PartBody::ChangeCluster));
        let dropped = match *request {
            NamespacesRequest::Drop(id)
            | NamespacesRequest::DropPlain(id)
            | NamespacesRequest::DeleteSet { id, .. } => Some(id),
            _ => None,
        };
        let confirmation = match *request {
            NamespacesRequest::Closing { id, change, .. } if let Some(through) = change.closes_through() => {
                Some(Box::new(Confirmation::new(id, through)))
            }
            _ => None,
        };
        Self {
            concerns_shards,
            confirmation,
            dropped,
            step: Step::Deciding,
            all: None,
            answer: None,
            why_not: None,
            refused: Refusals::default(),
        }
    }

    pub(crate) fn merge(&mut self, answer: PartResult) {
        match (self.step, answer) {
            (Step::Deciding, PartResult::Namespaces(all)) => self.all = Some(all),
            (Step::Deciding, PartResult::NamespacesLearned) => self.answer = Some(MetaAnswer::Unchanged),
            (Step::Deciding | Step::Completing, PartResult::ChangeRefused(why)) => {
                self.why_not = Some((ErrorCode::Refused, why));
            }
            (Step::Deciding | Step::Completing | Step::Settling, PartResult::ClusterChanged { state, .. }) => {
                self.answer = Some(MetaAnswer::Encoded(state));
            }
            (Step::Deciding, other) => self.refused.note_answer(&other),
            (Step::Telling, PartResult::NamespacesLearned) => {}
            (Step::Confirming, answer) if self.confirmation.as_mut().is_some_and(|it| it.merge(&answer)) => {}
            // The change is decided, and will take effect.
            _ => self.refused.note(ErrorCode::Unknown),
        }
    }

    /// Tells the shards of the change, or lets the meta shard settle it. Returns false if no step is left. `known` is
    /// what the gateway knows by now: the news of a change usually arrives before the answer.
    pub(crate) fn next_step(&mut self, sender: &mut PartSender<'_>, known: &Arc<Namespaces>) -> bool {
        match self.answer.take() {
            Some(MetaAnswer::Encoded(bytes)) if !known.is_encoded_in(&bytes) => match Namespaces::decode(&bytes) {
                Ok(all) => self.all = Some(Arc::new(all)),
                Err(_) => self.refused.note(ErrorCode::Unknown),
            },
            Some(_) => self.all = Some(Arc::clone(known)),
            None => {}
        }
        let Some(all) = &self.all else { return false };
        if !self.concerns_shards || self.refused.is_any() || self.why_not.is_some() {
            return false;
        }

        let confirmation =
            self.confirmation.as_mut().filter(|_| matches!(self.step, Step::Deciding | Step::Confirming));
        if let Some(progress) = confirmation.and_then(|confirmation| confirmation.next_step(sender, all)) {
            match progress {
                Progress::Asking => self.step = Step::Confirming,
                Progress::Completing => self.step = Step::Completing,
                Progress::Failed(code, why) => self.why_not = Some((code, why)),
            }
            return self.why_not.is_none();
        }

        // A clear during a drop gives the namespace a later revision. The name is free only when that is settled too.
        let is_dropping = self.dropped.is_some_and(|id| all.is_dropping(id));
        self.step = match self.step {
            Step::Settling if !is_dropping => return false,
            Step::Deciding | Step::Confirming | Step::Completing | Step::Settling => {
                sender.send_to_all_shards(&PartBody::LearnNamespaces(all.list()));
                Step::Telling
            }
            Step::Telling if let Some(unsettled) = all.unsettled() => {
                sender.send_to_meta(PartBody::ChangeCluster(ClusterChange::SettleNamespaces(unsettled)));
                Step::Settling
            }
            Step::Telling => return false,
        };
        true
    }

    /// A framed request gets the namespaces that its user may read. Returns all namespaces, for the gateway's view.
    pub(crate) fn reply(self, to: &mut Responder<'_>, caller: &Caller<'_>) -> Option<Arc<Namespaces>> {
        if let Some((code, why)) = self.why_not {
            to.error(code, &why);
            return None;
        }

        let to_list = if to.context.is_framed { self.all.as_deref() } else { None };
        let all = to_list.into_iter().flat_map(Namespaces::all);
        let listed: Vec<_> = all.filter(|namespace| caller.may(Right::Read, Some(&namespace.name))).cloned().collect();
        to.send(|encoder, out, id| encoder.namespaces_reply(out, id, &listed));
        self.all
    }
}
