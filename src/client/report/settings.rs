//! Changes of a namespace that take more than one request.

use super::{NamespacesReport, Report, ShardStarts, refused};
use crate::core::{Answer, AnyOp, Op};
use crate::{ClientError, CreateCalendar, DescribeNamespace, Namespace, NamespaceInfo, Scope};
use dkc_types::closing::ClosingChange;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{NamespaceId, Revision, UnixSeconds};
use dkc_types::metering::Metering;
use dkc_wire::client::NamespacesRequest;

/// Closes or reopens periods. It first reads the present closing, so that a late attempt cannot undo a later change.
#[derive(Debug)]
pub struct ClosingReport {
    id: NamespaceId,
    change: ClosingChange,
    after: Option<Revision>,
}

impl ClosingReport {
    /// Closes the period that contains a time, and all earlier periods.
    #[must_use]
    pub fn close(id: NamespaceId, through: UnixSeconds) -> ClosingReport {
        ClosingReport { id, change: ClosingChange::Close(through), after: None }
    }

    /// The same, but ends their holds instead of waiting for them.
    #[must_use]
    pub fn force_close(id: NamespaceId, through: UnixSeconds) -> ClosingReport {
        ClosingReport { id, change: ClosingChange::ForceClose(through), after: None }
    }

    /// Reopens the period that contains a time, or all periods.
    #[must_use]
    pub fn reopen(id: NamespaceId, at: Option<UnixSeconds>) -> ClosingReport {
        ClosingReport { id, change: at.map_or(ClosingChange::ReopenAll, ClosingChange::Reopen), after: None }
    }
}

impl Report for ClosingReport {
    type Output = Namespace;

    fn request(&self) -> (Scope, AnyOp) {
        let ClosingReport { id, change, after } = *self;
        let changing = |after| Op::Namespaces(NamespacesRequest::Closing { id, change, after }).into();
        (Scope::default(), after.map_or(DescribeNamespace(id).into(), changing))
    }

    fn step(&mut self, result: Result<Answer, ClientError>, _: &ShardStarts) -> Result<Option<Namespace>, ClientError> {
        if self.id == NamespaceId::DEFAULT {
            return Err(refused(ErrorCode::Refused, "the default namespace has no periods to close or reopen"));
        }
        if self.after.is_none() {
            self.after = Some(result?.into_reply::<DescribeNamespace>()?.namespace.closing.revision);
            return Ok(None);
        }
        let changed = result?.into_namespaces()?.into_iter().find(|namespace| namespace.id == self.id);
        changed.map(Some).ok_or_else(|| refused(ErrorCode::NoNamespace, ErrorCode::NoNamespace.advice()))
    }
}

/// Creates a calendar namespace. After a refusal, it looks whether an existing namespace is good enough.
#[derive(Debug)]
pub struct CalendarReport {
    call: CreateCalendar,
    /// The refusal, and the search that follows it.
    lookup: Option<(ClientError, NamespacesReport)>,
}

impl CalendarReport {
    /// Begins with this call.
    #[must_use]
    pub fn new(call: CreateCalendar) -> CalendarReport {
        CalendarReport { call, lookup: None }
    }

    /// Whether the call may have failed only because the namespace exists.
    fn may_accept_existing(&self, refusal: &ClientError) -> bool {
        match refusal {
            ClientError::Refused { code: ErrorCode::Forbidden, .. } => self.call.accepts_changes,
            ClientError::Refused { code: ErrorCode::Refused, .. } => {
                self.call.kept == CreateCalendar::DEFAULT_RETENTION
            }
            _ => false,
        }
    }

    fn accepts(&self, NamespaceInfo { namespace, calendar, .. }: &NamespaceInfo) -> bool {
        let CreateCalendar { unit, zone, bounds, id_ttl_seconds, accepts_changes, is_metered, .. } = &self.call;
        calendar.as_ref().is_some_and(|calendar| {
            let is_same =
                (&calendar.zone, namespace.bounds) == (zone, *bounds) && namespace.accepts_id_ttl(*id_ttl_seconds);
            (calendar.unit, namespace.metering == Metering::Usage) == (*unit, *is_metered)
                && (*accepts_changes || is_same)
        })
    }
}

impl Report for CalendarReport {
    type Output = NamespaceInfo;

    fn request(&self) -> (Scope, AnyOp) {
        self.lookup
            .as_ref()
            .map_or_else(|| (Scope::default(), self.call.clone().into()), |(_, lookup)| lookup.request())
    }

    fn step(
        &mut self,
        result: Result<Answer, ClientError>,
        shards: &ShardStarts,
    ) -> Result<Option<NamespaceInfo>, ClientError> {
        let Some((refusal, lookup)) = &mut self.lookup else {
            return match result.and_then(Answer::into_reply::<CreateCalendar>) {
                Err(refusal) if self.may_accept_existing(&refusal) => {
                    self.lookup = Some((refusal, NamespacesReport::named(&self.call.name)));
                    Ok(None)
                }
                result => result.map(Some),
            };
        };
        let Some(mut found) = lookup.step(result, shards)? else { return Ok(None) };
        let refusal = refusal.clone();

        // A namespace that is being dropped is still listed.
        let is_dropping = refusal.reason().ends_with("try again");
        found.pop().filter(|info| self.accepts(info) && !is_dropping).map(Some).ok_or(refusal)
    }
}
