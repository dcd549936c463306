//! Resolves a write into the [`WriteRule`] by which shards apply it. The bounds of a namespace can change, so the rule
//! says only which of them apply, and the shard looks them up.

use crate::gateway::view::GatewayView;
use crate::store::command::{Obeys, WriteRule};
use dkc_mutant::mutant;
use dkc_types::ids::{FormatLevel, Micros};
use dkc_types::metering::Metering;
use dkc_types::namespace::PartScope;
use dkc_types::reservation::EventAction;
use dkc_types::update::{Bounds, Update};
use dkc_wire::client::{IncrementRequest, OperateRequest};

/// The rule of increments, events and deletes.
#[inline]
pub(super) fn of_increments(
    view: &GatewayView,
    now: Micros,
    request: &IncrementRequest<'_>,
    scope: PartScope,
) -> WriteRule {
    let (update, action) = (request.update, request.events.map(|events| events.action));
    // No rule for the most common write has ever changed, so it needs no tag.
    if scope.is_default() && update == Update::Add && action.is_none() {
        return WriteRule::PLAIN;
    }

    let (level, is_metered) = (view.level(), scope.metering == Metering::Usage);
    let seems_unbounded = || view.namespaces.all().find(scope.namespace).is_some_and(|one| one.bounds == Bounds::NONE);
    let is_late_event = || {
        action == Some(EventAction::Count)
            && level >= FormatLevel::WRITE_RULES
            && !view.namespaces.is_current(scope, view.unix_time(now))
    };
    let obeys = match update {
        _ if request.ignores_limits || update.deletes() || action.is_some_and(|action| !action.is_bounded()) => {
            Obeys::Request
        }
        Update::AddWithin(_) if is_metered && mutant!("own-maximum-replaces-the-limit") => Obeys::Request,
        Update::Add if !is_metered && mutant!("bounds-by-the-gateway") && seems_unbounded() => Obeys::Request,
        // Limits have no history, so today's may be wrong for an ended period.
        _ if is_metered && is_late_event() && !mutant!("late-events-obey-limits") => Obeys::NamespaceMinimum,
        _ if request.unbounded && !is_metered => Obeys::Request,
        _ => Obeys::Namespace,
    };
    WriteRule { update, obeys, level }
}

/// The rule of conditional operations. Their cases check their own bounds, so its update only says which bounds of the
/// namespace these override.
pub(super) fn of_operations(view: &GatewayView, request: &OperateRequest<'_>, scope: PartScope) -> WriteRule {
    let update = match (request.options.unbounded, request.options.own_bound) {
        _ if request.ignores_limits || scope.is_default() => Update::Add,
        (true, Some(own)) => Update::AddInheriting(own),
        (true, None) => Update::AddWithin(Bounds::NONE),
        (false, _) => Update::Add,
    };
    let obeys = if request.ignores_limits { Obeys::Request } else { Obeys::Namespace };
    WriteRule { update, obeys, level: view.level() }
}
