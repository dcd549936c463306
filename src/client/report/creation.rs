//! Creates a namespace. A server accepts an existing one only with the same settings, so after a refusal the report
//! looks whether it differs only in what the caller has left open.

use super::{NamespacesReport, Report, ShardStarts};
use crate::core::{Answer, AnyOp, Op};
use crate::{ClientError, CreateCalendar, Metering, Namespace, NamespaceInfo, Scope, find_namespace};
use dkc_types::error::ErrorCode;
use dkc_types::update::Bounds;
use dkc_wire::client::NamespacesRequest;

#[derive(Clone, Debug)]
enum Wanted {
    /// Fixed periods, or none.
    Fixed {
        namespace: Namespace,
        accepts_changes: bool,
    },
    Calendar(CreateCalendar),
}

/// Creates a namespace, or finds one that is good enough.
#[derive(Clone, Debug)]
pub struct CreationReport {
    wanted: Wanted,
    /// Whether the maximum is only the default for a new metered namespace.
    accepts_any_maximum: bool,
    /// The refusal, and the search that follows it.
    lookup: Option<(ClientError, NamespacesReport)>,
}

impl CreationReport {
    /// For a namespace without a calendar. `accepts_changes` is as [`CreateCalendar::accepts_changes`].
    #[must_use]
    pub fn fixed(mut namespace: Namespace, accepts_changes: bool) -> CreationReport {
        let accepts_any_maximum = namespace.metering == Metering::Usage && fill_in_maximum(&mut namespace.bounds);
        CreationReport { wanted: Wanted::Fixed { namespace, accepts_changes }, accepts_any_maximum, lookup: None }
    }

    /// For a calendar namespace.
    #[must_use]
    pub fn calendar(mut call: CreateCalendar) -> CreationReport {
        let accepts_any_maximum = call.is_metered && fill_in_maximum(&mut call.bounds);
        CreationReport { wanted: Wanted::Calendar(call), accepts_any_maximum, lookup: None }
    }

    fn name(&self) -> &str {
        let (Wanted::Fixed { namespace: Namespace { name, .. }, .. } | Wanted::Calendar(CreateCalendar { name, .. })) =
            &self.wanted;
        name
    }

    /// Whether the creation may have failed only because the namespace exists.
    fn may_accept_existing(&self, refusal: &ClientError) -> bool {
        let ClientError::Refused { code, .. } = refusal else { return false };
        match (code, &self.wanted) {
            (ErrorCode::Refused, _) if self.accepts_any_maximum => true,
            (ErrorCode::Refused | ErrorCode::Forbidden, Wanted::Fixed { accepts_changes, .. }) => *accepts_changes,
            (ErrorCode::Refused, Wanted::Calendar(call)) => call.kept == CreateCalendar::DEFAULT_RETENTION,
            (ErrorCode::Forbidden, Wanted::Calendar(call)) => call.accepts_changes,
            _ => false,
        }
    }

    fn accepts(&self, NamespaceInfo { namespace: known, calendar, .. }: &NamespaceInfo) -> bool {
        let has_settings = |bounds: Bounds, id_ttl_seconds, is_one_shard| {
            known.bounds.minimum == bounds.minimum
                && (known.bounds.maximum == bounds.maximum || self.accepts_any_maximum)
                && known.accepts_id_ttl(id_ttl_seconds)
                && known.accepts_layout(is_one_shard)
        };
        match (&self.wanted, calendar) {
            (Wanted::Fixed { namespace, accepts_changes }, None) => {
                let is_same = known.periods == namespace.periods
                    && has_settings(namespace.bounds, namespace.id_ttl_seconds, namespace.is_one_shard);
                known.is_compatible_with(namespace) && (is_same || *accepts_changes)
            }
            (Wanted::Calendar(call), Some(calendar)) => {
                let is_same = calendar.zone == call.zone
                    && [calendar.kept, CreateCalendar::DEFAULT_RETENTION].contains(&call.kept)
                    && has_settings(call.bounds, call.id_ttl_seconds, call.is_one_shard);
                (calendar.unit, known.metering == Metering::Usage) == (call.unit, call.is_metered)
                    && (is_same || call.accepts_changes)
            }
            _ => false,
        }
    }

    fn created(&self, answer: Answer) -> Result<NamespaceInfo, ClientError> {
        match self.wanted {
            Wanted::Fixed { .. } => find_namespace(answer.into_namespaces()?, self.name()).map(Into::into),
            Wanted::Calendar(_) => answer.into_reply::<CreateCalendar>(),
        }
    }
}

/// Gives a new metered namespace its maximum. Returns whether the caller has left it open.
fn fill_in_maximum(bounds: &mut Bounds) -> bool {
    let is_open = bounds.maximum == i64::MAX;
    bounds.maximum = match bounds.maximum {
        i64::MAX => 0,
        Namespace::UNLIMITED => i64::MAX,
        given => given,
    };
    is_open
}

impl Report for CreationReport {
    type Output = NamespaceInfo;

    fn request(&self) -> (Scope, AnyOp) {
        let op = match (&self.lookup, &self.wanted) {
            (Some((_, lookup)), _) => return lookup.request(),
            (None, Wanted::Fixed { namespace, .. }) => {
                Op::Namespaces(NamespacesRequest::Create(namespace.clone())).into()
            }
            (None, Wanted::Calendar(call)) => call.clone().into(),
        };
        (Scope::default(), op)
    }

    fn step(
        &mut self,
        result: Result<Answer, ClientError>,
        shards: &ShardStarts,
    ) -> Result<Option<NamespaceInfo>, ClientError> {
        let Some((refusal, lookup)) = &mut self.lookup else {
            return match result.and_then(|answer| self.created(answer)) {
                Err(refusal) if self.may_accept_existing(&refusal) => {
                    self.lookup = Some((refusal, NamespacesReport::named(self.name())));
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
