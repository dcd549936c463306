//! The steps between the beginning of a closing and its completion.
//!
//! ```text
//! count the holds in all shards ──► none is left: the meta shard completes the closing
//!   ▲        │         └──────────► some are left: `HoldsRemain`, and the client retries until its timeout
//!   └─ tell ◄┘ some shard does not know the closing yet
//! ```
//!
//! Counting comes first, so the retries of a client that waits write nothing to the counting shards' logs.

use std::sync::Arc;

use crate::gateway::routing::PartSender;
use crate::store::part::{PartBody, PartResult};
use dkc_cluster::namespaces::Namespaces;
use dkc_cluster::namespaces::closing::reopened_meanwhile;
use dkc_mutant::mutant;
use dkc_types::calendar::show_utc;
use dkc_types::cluster::ClusterChange;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{NamespaceId, UnixSeconds};
use dkc_types::plural::counted;
use dkc_wire::calls::closings::{CountHolds, RemainingHolds};
use dkc_wire::calls::{Control, Payload};

/// What a request that closes periods does next.
pub(super) enum Progress {
    /// It waits for the shards.
    Asking,
    /// It waits for the meta shard to complete the closing.
    Completing,
    /// It fails with this code and text.
    Failed(ErrorCode, String),
}

/// Finds out whether a pending closing can be completed.
pub(super) struct Confirmation {
    periods: CountHolds,
    /// What the shards have counted in this step.
    found: Option<RemainingHolds>,
}

impl Confirmation {
    pub(super) fn new(namespace: NamespaceId, through: UnixSeconds) -> Confirmation {
        Confirmation { periods: CountHolds { namespace, through }, found: None }
    }

    /// Takes a shard's reply. Returns whether it is a result.
    pub(super) fn merge(&mut self, answer: &PartResult) -> bool {
        match answer {
            PartResult::Called(reply) if let Ok(next) = RemainingHolds::decode(reply) => {
                self.found = Some(self.found.map_or(next, |first| CountHolds::combine(first, next)));
                true
            }
            other => matches!(other, PartResult::NamespacesLearned),
        }
    }

    /// Sends the parts of the next step. `None` if the periods are closed in `all`, which is the meta shard's reply.
    pub(super) fn next_step(&mut self, sender: &mut PartSender<'_>, all: &Namespaces) -> Option<Progress> {
        let CountHolds { namespace: id, through } = self.periods;
        let info = all.describe(id)?;
        let closing = info.namespace.closing;
        let start = info.period(through)?.start;
        if closing.covers_through(start) {
            return None;
        }

        // The reply shows the state after the whole log entry, in which a later change may have cancelled the closing.
        // Its periods then take new holds, so counting them would prove nothing.
        if closing.pending.is_none_or(|pending| pending.through < start) && !mutant!("cancelled-closings-complete") {
            return Some(Progress::Failed(ErrorCode::Refused, reopened_meanwhile(&info.namespace.name)));
        }

        match self.found.take() {
            None => sender.send_to_all_shards(&PartBody::Call(Arc::new(self.periods.into()))),
            Some(found) if found.revision < all.revision() && !mutant!("closings-complete-before-shards-know") => {
                sender.send_to_all_shards(&PartBody::LearnNamespaces(all.list()));
            }
            Some(RemainingHolds { holds: holds @ 1.., until, .. }) if !mutant!("closings-ignore-holds") => {
                let at_least = if holds > RemainingHolds::DEADLINES_MAX as u64 { "at least " } else { "" };
                let why = format!(
                    "waiting for {} in the periods through {}, until {at_least}{}; {}",
                    counted(holds, "hold"),
                    info.period_name(through),
                    show_utc(until),
                    ErrorCode::HoldsRemain.advice()
                );
                return Some(Progress::Failed(ErrorCode::HoldsRemain, why));
            }
            Some(_) => {
                let change = ClusterChange::CompleteClosing { id, through, after: closing.revision };
                sender.send_to_meta(PartBody::ChangeCluster(change));
                return Some(Progress::Completing);
            }
        }
        Some(Progress::Asking)
    }
}
