//! The known namespaces, and which of their counters a request is about.

use std::collections::BTreeMap;

use crate::cluster::namespaces::Namespaces;
use crate::mutant::mutant;
use crate::types::error::ErrorCode;
use crate::types::ids::{NamespaceId, UnixSeconds};
use crate::types::namespace::{Namespace, PartScope, Periods, Scope};
use crate::types::operation::Case;
use crate::types::update::Bounds;
use crate::wire::client::Request;

/// The namespaces, as far as this node knows: from the cluster state, or from a newer answer of the meta shard.
#[derive(Default)]
pub(crate) struct KnownNamespaces {
    all: Namespaces,
    by_name: BTreeMap<String, NamespaceId>,
}

impl KnownNamespaces {
    pub(crate) fn all(&self) -> &Namespaces {
        &self.all
    }

    /// Whether the cluster has ever had one.
    pub(crate) fn were_used(&self) -> bool {
        self.all.last() != NamespaceId::DEFAULT
    }

    pub(crate) fn learn(&mut self, all: &Namespaces) {
        if all.version() > self.all.version() {
            self.by_name = all.all().iter().map(|namespace| (namespace.name.clone(), namespace.id)).collect();
            self.all = all.clone();
        }
    }

    pub(crate) fn named(&self, name: &str) -> Option<&Namespace> {
        self.all.find(*self.by_name.get(name)?)
    }

    /// Whether a request needs the cluster's time, because it is about a window or a period.
    pub(crate) fn needs_time(&self, request: &Request<'_>) -> bool {
        matches!(request, Request::TopRecent { .. })
            || self.all.find(request.scope().namespace).is_some_and(|namespace| namespace.periods.is_some())
    }

    /// The counters that a request is about in each shard, and the bounds of their counts.
    ///
    /// # Errors
    /// They do not exist, or do not have what the request asks for.
    pub(crate) fn counters_of(
        &self,
        request: &Request<'_>,
        time: impl FnOnce() -> UnixSeconds,
    ) -> Result<(PartScope, Bounds), (ErrorCode, &'static str)> {
        let may_be_retry = match request {
            Request::Increment(increment) => increment.stamp.is_some(),
            Request::Operate(operate) => operate.options.stamp.is_some(),
            _ => false,
        };
        let (scope, bounds) =
            self.part_scope(request.scope(), may_be_retry, time).map_err(|code| (code, code.advice()))?;
        if scope.periods.is_some() && matches!(request, Request::TopRecent { .. }) {
            let text = "`--last` does not work in a namespace that resets; read a period, such as with `top --at 1d`";
            return Err((ErrorCode::Unsupported, text));
        }
        if scope.periods.is_some()
            && matches!(request, Request::Operate(operate) if operate.cases().any(Case::sets_deadline))
        {
            return Err((
                ErrorCode::Unsupported,
                "keys cannot have a TTL in a namespace that resets; they end with their period",
            ));
        }
        Ok((scope, bounds))
    }

    /// The counters of a scope in each shard, and the bounds of their counts.
    fn part_scope(
        &self,
        scope: Scope,
        may_be_retry: bool,
        time: impl FnOnce() -> UnixSeconds,
    ) -> Result<(PartScope, Bounds), ErrorCode> {
        if scope.namespace == PartScope::DEFAULT.namespace {
            return Ok((PartScope::DEFAULT, Bounds::NONE));
        }
        let namespaces = &self.all;
        let Some(namespace) = namespaces.find(scope.namespace) else {
            // This node may not know a new namespace yet.
            let is_new = scope.namespace > namespaces.last();
            return Err(if is_new { ErrorCode::Unavailable } else { ErrorCode::NoNamespace });
        };
        let period = match namespace.periods {
            None => 0,
            Some(periods) => {
                let present = periods.number(time());
                let at = scope.at.filter(|_| !mutant!("every-period-is-the-present"));
                let period = at.map_or(present, |at| periods.number(at));
                let age = present.checked_sub(period).and_then(|age| u32::try_from(age).ok());
                // The retention may have been raised, so the shards decide. The part says how much it needs.
                if let Some(kept) = age.filter(|age| *age > periods.kept && namespaces.has_settings()) {
                    let periods = Some(Periods { kept, ..periods });
                    return Ok((PartScope { namespace: namespace.id, periods, period }, namespace.bounds));
                }
                if period > present || present - period > periods.kept.into() {
                    // Only the shards know whether an earlier attempt was counted.
                    let scope = PartScope { namespace: namespace.id, periods: namespace.periods, period };
                    return may_be_retry
                        .then_some((scope.for_retries_only(), namespace.bounds))
                        .ok_or(ErrorCode::NoPeriod);
                }
                period
            }
        };
        Ok((PartScope { namespace: namespace.id, periods: namespace.periods, period }, namespace.bounds))
    }
}
