//! Describes the cases of a conditional operation in a log entry.

use dkc::types::operation::{Case, CountEffect, DeadlineEffect, DeadlineGuard, Guard, Operation, OperationKind};
use dkc::types::update::Bounds;

/// All cases in one line. Times are milliseconds; absolute ones count from 1970.
pub(super) fn describe(operation: Operation<'_>) -> String {
    match operation.kind() {
        OperationKind::Cases([]) => "read, and delete if expired".to_owned(),
        OperationKind::Cases(cases) => cases.iter().map(describe_case).collect::<Vec<_>>().join("; "),
        OperationKind::Throttle(throttle) => {
            let [rate, period_millis, burst, cost] = throttle.numbers();
            format!("throttle: cost {cost}, rate {rate} in {period_millis} ms, burst {burst}")
        }
    }
}

fn describe_case(case: &Case) -> String {
    let until = case.until.map_or_else(String::new, |until| format!(" before {}", until.0));
    let count = match case.count {
        CountEffect::Keep => "keep the count".to_owned(),
        CountEffect::Add(delta) => format!("add {delta}"),
        CountEffect::Set(count) => format!("set {count}"),
        CountEffect::Delete => "delete".to_owned(),
    };
    let deadline = match case.deadline {
        DeadlineEffect::Keep => String::new(),
        DeadlineEffect::Clear => ", never expire".to_owned(),
        DeadlineEffect::In(millis) => format!(", expire in {millis} ms"),
        DeadlineEffect::At(at) => format!(", expire at {}", at.0),
    };
    format!("{}{until}: {count}{deadline}", describe_guard(case.guard))
}

fn describe_guard(guard: Guard) -> String {
    let (counts, deadlines) = match guard {
        Guard::Always => return "always".to_owned(),
        Guard::Missing => return "if missing".to_owned(),
        Guard::Maximum(maximum) => return format!("never, but the cases before have a maximum of {maximum}"),
        Guard::Exists(counts, deadlines) => (counts, deadlines),
    };
    let deadline = match deadlines {
        DeadlineGuard::Any => String::new(),
        DeadlineGuard::Never => " without a deadline".to_owned(),
        DeadlineGuard::Left(millis) => format!(" with {} ms left", range(millis)),
        DeadlineGuard::At(times) => format!(" with a deadline in {}", range(times)),
    };
    format!("if the count is in {}{deadline}", range(counts))
}

/// An inclusive range. An end without a limit is left out.
fn range(Bounds { minimum, maximum }: Bounds) -> String {
    let end = |bound: i64, none: i64| if bound == none { String::new() } else { bound.to_string() };
    format!("[{}..{}]", end(minimum, i64::MIN), end(maximum, i64::MAX))
}
