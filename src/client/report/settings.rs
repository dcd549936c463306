//! Closes and reopens the periods of a namespace.

use super::{Report, ShardStarts, refused};
use crate::core::{Answer, AnyOp, Op};
use crate::{ClientError, DescribeNamespace, Namespace, Scope};
use dkc_types::closing::ClosingChange;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{NamespaceId, Revision, UnixSeconds};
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
