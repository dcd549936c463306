//! Which requests a namespace refuses because of its role in metering.

use crate::types::metering::Metering;
use crate::types::operation::{Case, CountEffect};
use crate::wire::client::{IncrementRequest, Request};

/// Why a request cannot be served in a namespace with this role, if it cannot.
#[inline]
pub(super) fn refusal(request: &Request<'_>, metering: Metering) -> Option<&'static str> {
    match request {
        Request::Increment(IncrementRequest { events: Some(events), .. })
            if !events.links.is_empty() && metering != Metering::Usage =>
        {
            Some("only a metered namespace can link keys; create one with `dkc namespace create --metered`")
        }
        _ if metering.is_companion() => refusal_in_companion(request, metering),
        _ => None,
    }
}

#[cold]
fn refusal_in_companion(request: &Request<'_>, metering: Metering) -> Option<&'static str> {
    const ONLY_SET: &str = "a stored limit can only be set or deleted; to raise a limit for one period, add a top-up in \
                            the namespace `NAME:topups`";
    let replaces = |case: &Case| matches!(case.count, CountEffect::Keep | CountEffect::Set(_) | CountEffect::Delete);
    match request {
        Request::Increment(IncrementRequest { events: Some(events), .. }) if !events.action.counts() => {
            Some("limits and top-ups have no holds; reserve in their metered namespace")
        }
        _ if metering != Metering::Limits => None,
        Request::Increment(write) if !write.update.deletes() && !write.ignores_limits => Some(ONLY_SET),
        Request::Operate(write) if write.operations.first_throttle().is_some() => Some(ONLY_SET),
        Request::Operate(write) if write.cases().any(Case::sets_deadline) => {
            Some("a stored limit cannot have a TTL; a top-up ends with its period")
        }
        Request::Operate(write) if !write.cases().all(replaces) && !write.ignores_limits => Some(ONLY_SET),
        _ => None,
    }
}
