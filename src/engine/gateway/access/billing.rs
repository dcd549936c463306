//! The audit of the requests that need the `bill` permission: closings, corrections, erasures, and writes of limits and
//! top-ups.
//!
//! Each has one line before it is forwarded, and one with its outcome. The second line alone would be lost if the node
//! died while a shard applied the request. An erasure leaves no key in the log.

use std::collections::BTreeMap;

use super::audit::{describe_namespace, list};
use dkc_cluster::namespaces::Namespaces;
use dkc_types::error::ErrorCode;
use dkc_types::metering::Metering;
use dkc_types::namespace::PartScope;
use dkc_types::operation::{Case, CountEffect, Guard, Verdict};
use dkc_types::user::Right;
use dkc_wire::client::{IncrementReply, IncrementRequest, NamespacesRequest, Request};
use dkc_wire::spec::Access;

/// How many keys of a request a line names. That is enough for any linked call.
const KEYS_SHOWN_MAX: usize = 32;

/// Whether a request needs `bill`, in a namespace with this role.
#[inline]
pub(crate) fn needs_bill(request: &Request<'_>, metering: Metering) -> bool {
    match request {
        Request::Increment(write) => metering.is_companion() || write.amends(),
        Request::Operate(_) => {
            metering.is_companion() && !matches!(request.spec().access, Access::Namespace(Right::Read, _))
        }
        Request::Namespaces(NamespacesRequest::Closing { change, .. }) => change.closes_through().is_some(),
        _ => false,
    }
}

/// Describes a request that needs `bill`, and is about these counters.
pub(super) fn describe(namespaces: &Namespaces, request: &Request<'_>, scope: PartScope) -> String {
    let period = scope.period_start().zip(namespaces.describe(scope.namespace));
    let period = period.map(|(start, info)| format!(", period {}", info.period_name(start))).unwrap_or_default();
    let counters = format!("{}{period}", describe_namespace(namespaces, scope.namespace));
    match request {
        Request::Increment(write @ IncrementRequest { events: Some(events), .. }) if write.amends() => {
            let keys = first_of(write.keys.len(), write.keys.iter().map(quoted));
            format!("correct {counters}: id {}, amount {}, keys {keys}", quoted(events.ids.key(0)), write.delta(0))
        }
        Request::Increment(write) if write.amends() => format!("erase in {counters}: {} of its keys", write.keys.len()),
        Request::Increment(write) => {
            let change = |(position, key)| match &write.events {
                _ if write.update.deletes() => format!("{} delete", quoted(key)),
                Some(events) => {
                    format!(
                        "{} add {} with id {}",
                        quoted(key),
                        write.delta(position),
                        quoted(events.ids.key(position))
                    )
                }
                None => format!("{} add {}", quoted(key), write.delta(position)),
            };
            format!("change {counters}: {}", first_of(write.keys.len(), write.keys.iter().enumerate().map(change)))
        }
        Request::Operate(write) => {
            let change = |(key, cases): (_, &[Case])| {
                let effects = Vec::from_iter(cases.iter().filter_map(describe_case));
                format!("{} {}", quoted(key), if effects.is_empty() { "keep".into() } else { effects.join(" or ") })
            };
            format!("change {counters}: {}", first_of(write.keys.len(), write.operations.iter().map(change)))
        }
        _ => super::audit::describe(namespaces, request),
    }
}

/// What a case does to a count, if anything.
fn describe_case(case: &Case) -> Option<String> {
    let condition = match case.guard {
        Guard::Always => "",
        Guard::Missing => " if missing",
        Guard::Exists(..) => " conditionally",
        Guard::Maximum(_) => return None,
    };
    match case.count {
        CountEffect::Keep => None,
        CountEffect::Add(delta) => Some(format!("add {delta}{condition}")),
        CountEffect::Set(value) => Some(format!("set to {value}{condition}")),
        CountEffect::Delete => Some(format!("delete{condition}")),
    }
}

/// How many keys of a write had each outcome.
pub(crate) fn describe_outcomes(reply: &IncrementReply) -> String {
    let mut keys = BTreeMap::<String, usize>::new();
    for position in 0..reply.len() {
        let outcome = match (reply.operation(position).map(|outcome| outcome.verdict), reply.outcome(position)) {
            (Some(Verdict::Applied(_)), _) | (None, ErrorCode::Ok) => "applied".to_owned(),
            (Some(Verdict::NoCase), _) => "unchanged".to_owned(),
            (Some(refusal), _) => format!("{refusal:?}"),
            (None, code) => format!("{code:?}"),
        };
        *keys.entry(outcome).or_default() += 1;
    }
    list(keys.into_iter().map(|(outcome, count)| format!("{count} {outcome}")), "no keys")
}

fn first_of(count: usize, items: impl Iterator<Item = String>) -> String {
    let rest = (count > KEYS_SHOWN_MAX).then(|| format!("and {} more", count - KEYS_SHOWN_MAX));
    list(items.take(KEYS_SHOWN_MAX).chain(rest), "no keys")
}

fn quoted(bytes: &[u8]) -> String {
    format!("\"{}\"", bytes.escape_ascii())
}
