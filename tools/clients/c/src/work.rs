//! What a request does once its namespace is known: one operation, or the operations of a report.

use crate::outcome::{Failure, Outcome};
use dkc::client::core::{Answer, Op};
use dkc::client::report::{Cursor, PageReport, RankReport, Report, SeriesReport, ShardStarts, TopReport};
use dkc::client::{ClientError, Namespace, NamespaceChange, Scope};
use dkc::types::error::ErrorCode;
use dkc::wire::client::NamespacesRequest;
use std::ops::ControlFlow;

#[derive(Clone)]
pub(crate) enum Work {
    Op(Op),
    Series { key: Vec<u8>, periods: u32 },
    TopOfPeriods { k: u32, periods: u32 },
    Rank { key: Vec<u8> },
    Page { prefix: Vec<u8>, cursor: Option<Cursor> },
    SetNamespace(NamespaceChange),
    ClearNamespace,
    DropNamespace,
}

/// The first operation of a request.
pub(crate) struct Start {
    pub(crate) op: Op,
    pub(crate) scope: Scope,
    /// It takes the result, and may send more operations.
    pub(crate) report: Option<Box<dyn AnyReport>>,
}

impl Work {
    /// Whether a cached namespace will not do. Servers take a change with an old id or revision for a retry.
    pub(crate) fn needs_lookup(&self) -> bool {
        matches!(self, Work::SetNamespace(_) | Work::ClearNamespace | Work::DropNamespace)
    }

    pub(crate) fn start(self, namespace: &Namespace, scope: Scope) -> Result<Start, Failure> {
        let Namespace { id, cleared: after, .. } = *namespace;
        let op = match self {
            Work::Op(op) => op,
            Work::Series { key, periods } => return start_report(SeriesReport::new(scope, &key, periods)),
            Work::TopOfPeriods { k, periods } => return start_report(TopReport::new(scope, k, periods)),
            Work::Rank { key } => return start_report(RankReport::new(scope, &key)),
            Work::Page { prefix, cursor } => return start_report(PageReport::new(scope, &prefix, cursor)),
            Work::SetNamespace(change) => Op::Namespaces(NamespacesRequest::Set { id, change, nonce: 0 }),
            Work::ClearNamespace => Op::Namespaces(NamespacesRequest::Clear { id, after }),
            Work::DropNamespace => Op::Namespaces(NamespacesRequest::Drop(id)),
        };
        Ok(Start { op, scope, report: None })
    }
}

/// A report in progress, whatever its output is.
pub(crate) trait AnyReport: Send {
    /// Takes a result. Continues with the next operation, or ends.
    fn advance(
        &mut self,
        result: Result<Answer, ClientError>,
        shards: &ShardStarts,
    ) -> ControlFlow<Outcome, (Scope, Op)>;
}

impl<R: Report<Output: Into<Outcome>> + Send> AnyReport for R {
    fn advance(
        &mut self,
        result: Result<Answer, ClientError>,
        shards: &ShardStarts,
    ) -> ControlFlow<Outcome, (Scope, Op)> {
        match self.step(result, shards) {
            Ok(None) => ControlFlow::Continue(self.request()),
            Ok(Some(output)) => ControlFlow::Break(output.into()),
            Err(error) => ControlFlow::Break(failure(error).into()),
        }
    }
}

fn start_report(report: Result<impl Report + AnyReport + 'static, ClientError>) -> Result<Start, Failure> {
    let report = report.map_err(failure)?;
    let (scope, op) = report.request();
    Ok(Start { op, scope, report: Some(Box::new(report)) })
}

fn failure(error: ClientError) -> Failure {
    if error.code() == Some(ErrorCode::Malformed) { Failure::invalid(error) } else { error.into() }
}
