//! Which requests a namespace refuses because of its role in metering, why a sub-key was refused, and the metrics of
//! metering.

use crate::store::part::results::OMITS_GROUP;
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::metering::{CREDIT_LASTS, LIMITS_ARE_SET, LINKS_NEED_METERING, Metering, is_group, refusal_in_limits};
use dkc_types::operation::Case;
use dkc_types::update::Update;
use dkc_wire::client::{IncrementReply, IncrementRequest, Request};

/// What a gateway has answered since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MeteringCounts {
    /// Keys of metered namespaces that had no room for a write or a reservation.
    pub limit_refusals: u64,
    /// Corrections that were applied.
    pub corrections: u64,
}

impl MeteringCounts {
    #[cold]
    pub(super) fn note(&mut self, reply: &IncrementReply, is_correction: bool) {
        let keys = 0..reply.len();
        let is_refused = |key: &usize| reply.lacks_room(*key) && reply.outcome(*key) == ErrorCode::OutOfBounds;
        self.corrections += u64::from(is_correction && reply.verdict(&keys, Update::Add).code == ErrorCode::Ok);
        self.limit_refusals += keys.filter(is_refused).count() as u64;
    }
}

/// The positions of the increments that raise a sub-key, in a request that wants no counts. Its results have no rows
/// that could carry [`OMITS_GROUP`].
pub(crate) struct LoneSubKeys(Vec<usize>);

impl LoneSubKeys {
    #[cold]
    pub(super) fn of(request: &IncrementRequest<'_>) -> Box<LoneSubKeys> {
        let raises = |position: &usize| request.delta(*position) > 0 && !is_group(request.keys.key(*position));
        Box::new(LoneSubKeys((0..request.keys.len()).filter(raises).collect()))
    }
}

/// Gives the exact code to the writes without ids that shards have refused for raising a sub-key.
#[inline(never)]
pub(super) fn explain_omissions(reply: &mut IncrementReply, without_rows: Option<&LoneSubKeys>) {
    for (position, held) in reply.held.iter_mut().enumerate().filter(|(_, held)| **held == OMITS_GROUP) {
        *held = 0;
        reply.outcomes.get_mut(position).into_iter().for_each(|code| *code = ErrorCode::OmitsGroup as u8);
        reply.operations.get_mut(position).into_iter().for_each(|outcome| *outcome = None);
    }
    for &position in without_rows.iter().flat_map(|keys| &keys.0) {
        if reply.outcome(position) == ErrorCode::OutOfBounds {
            reply.outcomes[position] = ErrorCode::OmitsGroup as u8;
        }
    }
}

/// Why a request cannot be served in a namespace with this role, if it cannot.
#[inline]
pub(super) fn refusal(request: &Request<'_>, metering: Metering) -> Option<&'static str> {
    match request {
        Request::Increment(IncrementRequest { events: Some(events), .. })
            if !events.links.is_empty() && metering != Metering::Usage =>
        {
            Some(LINKS_NEED_METERING)
        }
        _ if metering == Metering::Off => None,
        _ => refusal_by_role(request, metering),
    }
}

fn refusal_by_role(request: &Request<'_>, metering: Metering) -> Option<&'static str> {
    match request {
        Request::Operate(write) if metering != Metering::Limits => {
            let expires = write.operations.first_throttle().is_some() || write.cases().any(Case::sets_deadline);
            (expires && !mutant!("prepaid-usage-expires")).then_some(CREDIT_LASTS)
        }
        _ if metering == Metering::Usage => None,
        Request::Increment(IncrementRequest { events: Some(events), .. }) if !events.action.counts() => {
            Some("limits and top-ups have no holds; reserve in their metered namespace")
        }
        _ if metering != Metering::Limits => None,
        Request::Increment(write) if !write.update.deletes() && !write.ignores_limits => Some(LIMITS_ARE_SET),
        Request::Operate(_) if mutant!("any-limit-is-stored") => None,
        Request::Operate(write) => refusal_in_limits(&write.operations, write.ignores_limits),
        _ => None,
    }
}
