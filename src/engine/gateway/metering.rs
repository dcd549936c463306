//! Which requests a namespace refuses because of its role in metering, and the metrics of metering.

use dkc_types::error::ErrorCode;
use dkc_types::metering::{LIMITS_ARE_SET, LINKS_NEED_METERING, Metering, refusal_in_limits};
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
        self.corrections += u64::from(is_correction && reply.decisive_key(&keys).0 == ErrorCode::Ok);
        self.limit_refusals += keys.filter(is_refused).count() as u64;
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
        _ if metering.is_companion() => refusal_in_companion(request, metering),
        _ => None,
    }
}

#[cold]
fn refusal_in_companion(request: &Request<'_>, metering: Metering) -> Option<&'static str> {
    match request {
        Request::Increment(IncrementRequest { events: Some(events), .. }) if !events.action.counts() => {
            Some("limits and top-ups have no holds; reserve in their metered namespace")
        }
        _ if metering != Metering::Limits => None,
        Request::Increment(write) if !write.update.deletes() && !write.ignores_limits => Some(LIMITS_ARE_SET),
        Request::Operate(write) => refusal_in_limits(&write.operations, write.ignores_limits),
        _ => None,
    }
}
