//! Which requests a namespace refuses because of its role in metering, why a sub-key was refused, and the metrics of
//! metering.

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

/// The positions of the writes without ids that raise a sub-key alone.
#[derive(Default)]
pub(crate) struct LoneSubKeys(pub(super) Vec<usize>);

impl LoneSubKeys {
    /// For a request that wants no counts. Its results have no rows that could give the reason for a refusal.
    #[cold]
    pub(super) fn of(request: &IncrementRequest<'_>) -> Box<LoneSubKeys> {
        let raises = |position: &usize| request.delta(*position) > 0 && !is_group(request.keys.key(*position));
        Box::new(LoneSubKeys((0..request.keys.len()).filter(raises).collect()))
    }

    /// Gives the exact code to those that their shards have refused.
    #[cold]
    pub(super) fn explain(&self, reply: &mut IncrementReply) {
        for &position in &self.0 {
            // Without a limit, the refusal of an increment passes for an overflow.
            if matches!(reply.outcome(position), ErrorCode::OutOfBounds | ErrorCode::Overflow) {
                reply.outcomes[position] = ErrorCode::OmitsGroup as u8;
                reply.operations.get_mut(position).into_iter().for_each(|outcome| *outcome = None);
            }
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
