//! The known namespaces, and which of their counters a request is about.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::gateway::metering;
use dkc_cluster::namespaces::Namespaces;
use dkc_mutant::mutant;
use dkc_types::calendar::Calendar;
use dkc_types::error::{ErrorCode, NO_CLUSTER_TIME};
use dkc_types::ids::{NamespaceId, UnixSeconds};
use dkc_types::limits::EVENT_TTL_SECONDS_MAX;
use dkc_types::metering::Metering;
use dkc_types::namespace::{Namespace, PartScope, Periods, Scope};
use dkc_types::operation::Case;
use dkc_types::reservation::EventAction;
use dkc_wire::calls::AnyControl;
use dkc_wire::client::{IncrementRequest, NamespacesRequest, Request};

/// The namespaces, as far as this node knows: from the cluster state, or from a newer answer of the meta shard.
#[derive(Default)]
pub(crate) struct KnownNamespaces {
    all: Arc<Namespaces>,
    by_name: BTreeMap<String, NamespaceId>,
}

impl KnownNamespaces {
    pub(crate) fn all(&self) -> &Arc<Namespaces> {
        &self.all
    }

    /// Whether the cluster has ever had one.
    pub(crate) fn were_used(&self) -> bool {
        self.all.last() != NamespaceId::DEFAULT
    }

    pub(crate) fn learn(&mut self, all: &Arc<Namespaces>) {
        if all.version() <= self.all.version() {
            return;
        }
        // A name that is used again has a higher number, so it is removed before it is added.
        for (old, new) in all.differences(&self.all) {
            if let Some(old) = old {
                self.by_name.remove(&old.name);
            }
            self.by_name.extend(new.map(|new| (new.name.clone(), new.id)));
        }
        self.all = Arc::clone(all);
    }

    pub(crate) fn named(&self, name: &str) -> Option<&Namespace> {
        self.all.find(*self.by_name.get(name)?)
    }

    /// The name by which permissions judge the namespace with this name, and whether that is a companion.
    pub(crate) fn owner_of<'a>(&'a self, name: &'a str) -> (&'a str, bool) {
        let found = Metering::parent_name(name.as_bytes()).and_then(|_| self.named(name));
        found.map_or((name, false), |namespace| (namespace.owner_name(), namespace.metering.is_companion()))
    }

    pub(crate) fn calendar(&self, id: NamespaceId) -> Option<&Calendar> {
        self.all.calendars().get(&id)
    }

    /// When a period ends whose end a shard has reported. Of a calendar period, shards know only the first slot.
    pub(crate) fn period_end(&self, id: NamespaceId, reported: UnixSeconds) -> UnixSeconds {
        match self.calendar(id) {
            Some(calendar) if !mutant!("calendar-resets-after-a-slot") => {
                calendar.start(UnixSeconds(reported.0.saturating_sub(1)), 1)
            }
            _ => reported,
        }
    }

    /// Whether a request needs the cluster's time, because it is about a window or a period.
    pub(crate) fn needs_time(&self, request: &Request<'_>) -> bool {
        let has_periods = |scope: Scope| self.all.find(scope.namespace).is_some_and(|one| one.periods.is_some());
        match request {
            Request::TopRecent { .. } => true,
            Request::Call(AnyControl::ReadRankings(call)) => call.queries.iter().any(|(scope, _)| has_periods(*scope)),
            _ => has_periods(request.scope()),
        }
    }

    /// The counters that a request is about in each shard.
    ///
    /// # Errors
    /// The counters do not exist, or do not have what the request asks for.
    pub(crate) fn counters_of(
        &self,
        request: &Request<'_>,
        time: impl Fn() -> UnixSeconds,
    ) -> Result<PartScope, (ErrorCode, &'static str)> {
        // Only the cluster's time shows whether a period has ended. The request is not parked, because it is audited.
        if matches!(request, Request::Namespaces(NamespacesRequest::Closing { change, .. }) if change.closes_through().is_some())
            && time() == UnixSeconds(0)
        {
            return Err((ErrorCode::Unavailable, NO_CLUSTER_TIME));
        }

        // A write with a session may be a retry, which must reach its shards even after its period has expired.
        let may_be_retry = match request {
            Request::Increment(increment) => increment.stamp.is_some(),
            Request::Operate(operate) => operate.options.stamp.is_some(),
            _ => false,
        };
        let scope = self.part_scope(request.scope(), may_be_retry, time).map_err(|code| (code, code.advice()))?;

        // A namespace with periods has neither trending keys nor deadlines.
        if scope.periods.is_some() && matches!(request, Request::TopRecent { .. }) {
            let text = "a namespace with periods has no trending keys; read a period instead, for example with \
                        `dkc top --at 1d`";
            return Err((ErrorCode::Unsupported, text));
        }
        if scope.periods.is_some()
            && matches!(request, Request::Operate(operate) if operate.cases().any(Case::sets_deadline))
        {
            return Err((
                ErrorCode::Unsupported,
                "keys cannot have a TTL in a namespace with periods; they end with their period",
            ));
        }
        if scope.periods.is_some()
            && matches!(request, Request::Operate(operate) if operate.operations.first_throttle().is_some())
            && !mutant!("buckets-in-periods")
        {
            let text = "a namespace with periods cannot have token buckets; use a namespace without periods";
            return Err((ErrorCode::Unsupported, text));
        }

        if let Request::Increment(IncrementRequest { events: Some(events), .. }) = request
            && events.ttl_seconds > EVENT_TTL_SECONDS_MAX
            && self.all.find(scope.namespace).is_none_or(|one| events.ttl_seconds > one.id_ttl_seconds_max())
        {
            let text = "the TTL of an event id is at most 35 days, or the namespace's retention if that is longer";
            return Err((ErrorCode::TooLarge, text));
        }

        let has_ids = || match request {
            Request::Increment(request) => {
                request.events.is_some_and(|events| events.action != EventAction::ReleaseHandle)
            }
            Request::Get(request) => request.ids.is_some_and(|ids| !ids.is_empty()),
            _ => false,
        };
        if scope.periods.is_some() && request.scope().at.is_none() && has_ids() && !mutant!("event-ids-without-a-time")
        {
            let text = "in a namespace with periods, an event id needs the time of the event (`at`); otherwise a \
                        duplicate would be applied in the next period";
            return Err((ErrorCode::Unsupported, text));
        }
        metering::refusal(request, scope.metering).map_or(Ok(scope), |text| Err((ErrorCode::Refused, text)))
    }

    /// Whether these are the counters of the period at a time. Without periods they always are.
    pub(crate) fn is_current(&self, scope: PartScope, now: UnixSeconds) -> bool {
        let current = self.part_scope(Scope { namespace: scope.namespace, at: None }, false, || now);
        current.is_ok_and(|current| current.period == scope.period)
    }

    /// The counters of a scope in each shard.
    #[inline]
    pub(crate) fn part_scope(
        &self,
        scope: Scope,
        may_be_retry: bool,
        time: impl FnOnce() -> UnixSeconds,
    ) -> Result<PartScope, ErrorCode> {
        if scope.namespace == PartScope::DEFAULT.namespace {
            return Ok(PartScope::DEFAULT);
        }

        let namespaces = &self.all;
        let Some(namespace) = namespaces.find(scope.namespace) else {
            // This node may not know a new namespace yet.
            let is_new = scope.namespace > namespaces.last();
            return Err(if is_new { ErrorCode::Unavailable } else { ErrorCode::NoNamespace });
        };

        let &Namespace { id, periods, metering, is_one_shard, .. } = namespace;
        let own = PartScope { namespace: id, periods, period: 0, metering, is_one_shard };
        let period = match namespace.periods {
            None => 0,
            Some(periods) => {
                // A request without a time means the present period. Shards know a calendar period by its first slot.
                let now = time();
                let at = if mutant!("every-period-is-the-present") { None } else { scope.at };
                let calendar = if mutant!("calendar-ignored") { None } else { self.calendar(namespace.id) };
                let start = calendar.map(|calendar| calendar.start(at.unwrap_or(now), 0)).or(at);
                let present = periods.number(now);
                let period = start.map_or(present, |start| periods.number(start));
                let age = present.checked_sub(period).and_then(|age| u32::try_from(age).ok());

                // The retention may have been raised, so the shards decide. The part says how much it needs.
                if let Some(kept) = age.filter(|age| *age > periods.kept && namespaces.has_settings()) {
                    let periods = Some(Periods { kept, ..periods });
                    return Ok(PartScope { periods, period, ..own });
                }

                // Shards keep a calendar period longer than its retention, because periods differ in length.
                let has_expired = calendar.zip(at).is_some_and(|(calendar, at)| at < calendar.oldest(now));
                if has_expired || period > present || present - period > periods.kept.into() {
                    // Only the shards know whether an earlier attempt was counted.
                    let scope = PartScope { period, ..own };
                    return may_be_retry.then_some(scope.for_retries_only()).ok_or(ErrorCode::NoPeriod);
                }
                period
            }
        };
        Ok(PartScope { period, ..own })
    }
}
