//! What a request does once its namespace is known: one operation, or the operations of a report.

use crate::outcome::{Failure, Outcome};
use crate::request::At;
use dkc::client::core::{Answer, AnyOp, Op};
use dkc::client::report::{
    AroundReport, ClosingReport, CreationReport, Cursor, EraseReport, HoldsReport, KeyCountReport, NamespacesReport,
    PageReport, RangeReport, RankReport, RanksReport, Report, SeriesReport, ShardStarts, TopReport, UsageCursor,
    UsageFilter, UsagePageReport, UsageReport,
};
use dkc::client::{ClientError, Namespace, NamespaceChange, NamespaceInfo, Scope};
use dkc::types::consistency::ReadConsistency::Local;
use dkc::types::keys::PackedKeys;
use dkc::types::metering::is_group;
use dkc::types::update::Bounds;
use dkc::wire::client::NamespacesRequest;
use std::ops::ControlFlow;

#[derive(Clone)]
pub(crate) enum Work {
    Op(AnyOp),
    Series {
        key: Vec<u8>,
        periods: u32,
    },
    TopOfPeriods {
        k: u32,
        periods: u32,
    },
    Rank {
        key: Vec<u8>,
    },
    Ranks(PackedKeys),
    Around {
        key: Vec<u8>,
        rows: u32,
    },
    CountKeys(Bounds),
    Range {
        offset: u64,
        k: u32,
    },
    Page {
        prefix: Vec<u8>,
        cursor: Option<Cursor>,
        groups_only: bool,
    },
    Holds {
        key: Vec<u8>,
    },
    Usage(UsageFilter),
    UsagePage(UsageFilter, Option<Box<UsageCursor>>),
    Erase {
        key: Vec<u8>,
    },
    ListNamespaces,
    Create(Box<CreationReport>),
    SetNamespace(NamespaceChange),
    /// Closes the period of the request, and all earlier ones.
    ClosePeriods {
        is_forced: bool,
    },
    /// Reopens the period of the request. Without a time, it reopens all.
    Reopen,
    ClearNamespace,
    DropNamespace,
}

/// The first operation of a request.
pub(crate) struct Start {
    pub(crate) op: AnyOp,
    pub(crate) scope: Scope,
    /// It takes the result, and may send more operations.
    pub(crate) report: Option<Box<dyn AnyReport>>,
}

impl Start {
    pub(crate) fn of_report<R: Report + Send + 'static>(
        report: R,
        convert: impl Fn(R::Output) -> Outcome + Send + 'static,
    ) -> Start {
        let (scope, op) = report.request();
        Start { op, scope, report: Some(Box::new(Converted { report, convert })) }
    }
}

impl Work {
    /// Whether a cached namespace will not do. Servers take a change with an old id or revision for a retry, and the
    /// usage report takes a dropped namespace for one that is not metered.
    pub(crate) fn needs_lookup(&self) -> bool {
        matches!(
            self,
            Work::SetNamespace(_)
                | Work::Usage(_)
                | Work::UsagePage(_, None)
                | Work::ClosePeriods { .. }
                | Work::Reopen
                | Work::ClearNamespace
                | Work::DropNamespace
        )
    }

    /// Whether any node can answer it, also without a majority.
    pub(crate) fn is_local_read(&self) -> bool {
        let Work::Op(AnyOp::Op(op)) = self else { return false };
        matches!(
            op,
            Op::Get { reading: Local, .. } | Op::TopK { reading: Local, .. } | Op::TopRecent { reading: Local, .. }
        )
    }

    /// Whether [`Polled::take_request`](dkc::client::blocking::Polled::take_request) can return it after its end.
    pub(crate) fn can_be_returned(&self) -> bool {
        matches!(self, Work::Op(AnyOp::Op(Op::Increment { .. } | Op::Get { .. })))
    }

    /// Whether the client itself has to know the namespace's time zone, if there is one.
    pub(crate) fn needs_calendar(&self, at: Option<At>) -> bool {
        matches!(self, Work::Series { .. }) || matches!(at, Some(At::Date(_)))
    }

    pub(crate) fn start(self, info: &NamespaceInfo, scope: Scope) -> Result<Start, Failure> {
        let Namespace { id, cleared: after, .. } = info.namespace;
        let op = match self {
            Work::Op(op) => op,
            Work::Series { key, periods } => {
                let report = SeriesReport::new(scope, &key, periods).map_err(Failure::of_arguments)?;
                let calendar = info.calendar.clone();
                return Ok(Start::of_report(report, move |series| Outcome::of_series(&series, calendar.as_ref())));
            }
            Work::ListNamespaces => return start_report(Ok(NamespacesReport::all())),
            Work::TopOfPeriods { k, periods } => return start_report(TopReport::new(scope, k, periods)),
            Work::Rank { key } => return start_report(RankReport::new(scope, &key)),
            Work::Ranks(keys) => return start_report(RanksReport::new(scope, &keys.iter().collect::<Vec<_>>())),
            Work::Around { key, rows } => return start_report(AroundReport::new(scope, &key, rows)),
            Work::CountKeys(Bounds { minimum, maximum }) => {
                let report = KeyCountReport::new(scope, minimum..=maximum).map_err(Failure::of_arguments)?;
                return Ok(Start::of_report(report, |keys| Outcome::of_rows(vec![keys.cast_signed()])));
            }
            Work::Range { offset, k } => return start_report(RangeReport::new(scope, offset, k)),
            Work::Page { prefix, cursor, groups_only } => {
                let report = PageReport::new(scope, &prefix, cursor);
                return start_report(report.map(|report| if groups_only { report.only(is_group) } else { report }));
            }
            Work::Holds { key } => return start_report(HoldsReport::new(scope, &key)),
            Work::Usage(filter) => return start_report(Ok(UsageReport::new(scope, filter))),
            Work::UsagePage(filter, cursor) => {
                return start_report(UsagePageReport::new(scope, filter, cursor.map(|cursor| *cursor)));
            }
            Work::Erase { key } => {
                let report = EraseReport::new(id, &key).map_err(Failure::of_arguments)?;
                return Ok(Start::of_report(report, |removed| Outcome::of_rows(vec![removed.cast_signed()])));
            }
            Work::Create(report) => return Ok(start_change(*report)),
            Work::ClosePeriods { is_forced } => {
                let through = scope.at.expect("`change_period` requires a time");
                let close = if is_forced { ClosingReport::force_close } else { ClosingReport::close };
                return Ok(start_change(close(id, through)));
            }
            Work::Reopen => return Ok(start_change(ClosingReport::reopen(id, scope.at))),
            Work::SetNamespace(change) => Op::Namespaces(NamespacesRequest::Set { id, change, nonce: 0 }).into(),
            Work::ClearNamespace => Op::Namespaces(NamespacesRequest::Clear { id, after }).into(),
            Work::DropNamespace => Op::Namespaces(NamespacesRequest::Drop(id)).into(),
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
    ) -> ControlFlow<Outcome, (Scope, AnyOp)>;
}

struct Converted<R, F> {
    report: R,
    convert: F,
}

impl<R: Report + Send, F: Fn(R::Output) -> Outcome + Send> AnyReport for Converted<R, F> {
    fn advance(
        &mut self,
        result: Result<Answer, ClientError>,
        shards: &ShardStarts,
    ) -> ControlFlow<Outcome, (Scope, AnyOp)> {
        match self.report.step(result, shards) {
            Ok(None) => ControlFlow::Continue(self.report.request()),
            Ok(Some(output)) => ControlFlow::Break((self.convert)(output)),
            Err(error) => ControlFlow::Break(Failure::of_arguments(error).into()),
        }
    }
}

fn start_report(
    report: Result<impl Report<Output: Into<Outcome>> + Send + 'static, ClientError>,
) -> Result<Start, Failure> {
    Ok(Start::of_report(report.map_err(Failure::of_arguments)?, Into::into))
}

/// Starts a report whose output the caller does not get.
fn start_change(report: impl Report + Send + 'static) -> Start {
    Start::of_report(report, |_| Outcome::default())
}
