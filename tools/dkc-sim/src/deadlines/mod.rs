//! Deadlines and conditional operations: what they do, implemented a second time, and the laws of time.
//!
//! A linearizable read must equal the replayed log, due keys included. So it hides no key, and a key that was seen to be gone
//! stays gone. But a read may omit all keys that a jump of the clock has made expire. The laws here add the clocks:
//!
//! 1. the time of an entry is one that a store had for the cluster's time, while the entry's requests were under way;
//! 2. an entry without a time touches no key that has a deadline, and none of its cases names a time;
//! 3. no linearizable read covers a key that was due by every store's clock during the whole read. A scan or a range read may,
//!    if a store has skipped a sweep meanwhile because of a full or read-only disk. A TopK with `keys_only` covers only
//!    the keys that it returns;
//! 4. a local read hides only keys that were due by some store's clock;
//! 5. a throttle has an entry with a time, and a namespace without periods.

mod buckets;
mod clocks;
#[cfg(test)]
mod tests;
mod workload;

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

use super::replay::AppliedIncrement;
pub(super) use buckets::ModelBuckets;
pub(super) use clocks::{ClockLog, ClockMark, TimeSpan};
use dkc_counters::IncrementOutcome;
use dkc_counters::simple::updated;
use dkc_types::error::ErrorCode;
use dkc_types::ids::UnixMillis;
use dkc_types::keys::PackedKeys;
use dkc_types::limits::DEADLINE_MILLIS_MAX;
use dkc_types::operation::{
    Case, CountEffect, DeadlineEffect, DeadlineGuard, Guard, KeyState, Operation, OperationKind, Outcome, Verdict,
};
use dkc_types::update::Bounds;
use dkc_wire::client::GetReply;
pub(super) use workload::{BUCKET_KEYS, cases, is_keys_only, throttle};

/// The keys of a table that have a deadline.
pub(super) type Deadlines<'a> = BTreeMap<&'a [u8], UnixMillis>;

/// Identifies an operation in the log, as the delta identifies an increment.
pub(super) fn fingerprint(operation: Operation<'_>) -> i64 {
    let text = match operation.kind() {
        OperationKind::Cases(cases) => format!("{cases:?}"),
        OperationKind::Throttle(throttle) => format!("{:?}", throttle.numbers()),
    };
    xxh3_64(text.as_bytes()).cast_signed()
}

/// What became of one key of a request.
#[derive(Clone, Copy, Debug)]
pub(super) enum KeyOutcome {
    Increment(IncrementOutcome),
    Operation(Outcome),
    /// The code and the count.
    Event(ErrorCode, i64),
}

impl AppliedIncrement {
    /// A stored key as the entry sees it.
    pub(super) fn unless_due(&self, stored: Option<KeyState>) -> Option<KeyState> {
        stored.filter(|state| state.deadline.zip(self.millis).is_none_or(|(deadline, time)| time < deadline))
    }

    /// What it makes of a key that is not due.
    pub(super) fn apply(&self, before: Option<KeyState>) -> (Option<KeyState>, KeyOutcome) {
        let Some(cases) = &self.cases else {
            let count = before.map(|state| state.count);
            let (after, outcome) = updated(self.update_of(count.unwrap_or(0)), count, self.delta);
            return (
                after.map(|count| KeyState { count, ..before.unwrap_or_default() }),
                KeyOutcome::Increment(outcome),
            );
        };
        let time = self.millis.unwrap_or_default();
        let (after, verdict) = match cases.iter().position(|case| holds(case, before, time)) {
            None => (before, Verdict::NoCase),
            Some(chosen) => match effect(&cases[chosen], before, time, self.bounds) {
                Ok(after) => (after, Verdict::Applied(chosen as u8)),
                Err(refusal) => (before, refusal),
            },
        };
        (after, KeyOutcome::Operation(Outcome { before, time, verdict }))
    }

    /// Whether it is a throttle, or one of its cases has a time limit or sets a deadline.
    pub(super) fn names_a_time(&self) -> bool {
        let is_timeless =
            |case: &Case| case.until.is_none() && matches!(case.deadline, DeadlineEffect::Keep | DeadlineEffect::Clear);
        self.throttle.is_some() || !self.cases.iter().flatten().all(is_timeless)
    }

    /// Whether it only deletes its key if that is due. Leaders send such operations by themselves.
    pub(super) fn is_sweep(&self) -> bool {
        self.cases.as_ref().is_some_and(Vec::is_empty)
    }
}

fn holds(case: &Case, state: Option<KeyState>, time: UnixMillis) -> bool {
    let deadline = state.and_then(|state| state.deadline).map(|deadline| deadline.0 as i64);
    let fits = match case.guard {
        Guard::Always => true,
        Guard::Missing => state.is_none(),
        Guard::Maximum(_) => false,
        Guard::Exists(counts, _) if state.is_none_or(|state| !counts.contains(state.count)) => false,
        Guard::Exists(_, DeadlineGuard::Any) => true,
        Guard::Exists(_, DeadlineGuard::Never) => deadline.is_none(),
        Guard::Exists(_, DeadlineGuard::At(bounds)) => deadline.is_some_and(|at| bounds.contains(at)),
        Guard::Exists(_, DeadlineGuard::Left(bounds)) => deadline.is_some_and(|at| bounds.contains(at - time.0 as i64)),
    };
    fits && case.until.is_none_or(|until| time < until)
}

fn effect(case: &Case, state: Option<KeyState>, time: UnixMillis, bounds: Bounds) -> Result<Option<KeyState>, Verdict> {
    let KeyState { count, deadline } = state.unwrap_or_default();
    let count = match case.count {
        CountEffect::Keep if state.is_some() => count,
        CountEffect::Keep | CountEffect::Delete => return Ok(None),
        CountEffect::Set(new) if bounds.contains(new) => new,
        CountEffect::Set(_) => return Err(Verdict::OutOfBounds),
        CountEffect::Add(delta) => match count.checked_add(delta) {
            None => return Err(Verdict::Overflow),
            // A step towards the bounds is allowed.
            Some(new) if (new > bounds.maximum && delta >= 0) || (new < bounds.minimum && delta <= 0) => {
                return Err(Verdict::OutOfBounds);
            }
            Some(new) => new,
        },
    };
    let deadline = match case.deadline {
        DeadlineEffect::Keep => deadline.map(|at| at.0),
        DeadlineEffect::Clear => None,
        DeadlineEffect::In(millis) => Some(time.0.saturating_add(millis)),
        DeadlineEffect::At(at) => Some(at.0),
    };
    let deadline = deadline.map(|at| UnixMillis(at.min(DEADLINE_MILLIS_MAX)));
    Ok(deadline.is_none_or(|at| time < at).then_some(KeyState { count, deadline }))
}

/// Checks what a get says of one key. `clocks` are the times of the stores during the read.
pub(super) fn check_get(
    (reply, position): (&GetReply, usize),
    stored: Option<KeyState>,
    is_local: bool,
    clocks: Option<TimeSpan>,
) -> Result<(), String> {
    let state = KeyState { count: reply.counts[position], deadline: reply.deadline(position) };
    let found = (reply.found[position] != 0).then_some(state);
    let may_be_due = stored.zip(clocks).is_some_and(|(stored, clocks)| stored.is_due(clocks.latest));
    if found != stored && !(is_local && found.is_none() && may_be_due) {
        return Err(format!("read {found:?}, the log says {stored:?}"));
    }
    let (Some(deadline), Some(clocks), false) = (state.deadline, clocks, is_local) else { return Ok(()) };
    let read_at = UnixMillis(deadline.0.saturating_sub(reply.time_left(position).unwrap_or(0)));
    if !clocks.contains(read_at) {
        return Err(format!("the time left until {deadline} is from {read_at}; the clocks showed {clocks:?}"));
    }
    check_none_due([deadline], Some(clocks))
}

/// Checks the deadlines of the keys that a linearizable read covers.
pub(super) fn check_none_due(
    deadlines: impl IntoIterator<Item = UnixMillis>,
    clocks: Option<TimeSpan>,
) -> Result<(), String> {
    match deadlines.into_iter().min().zip(clocks) {
        Some((deadline, clocks)) if deadline <= clocks.earliest => {
            Err(format!("a read covers a key that was due at {deadline}; the clocks showed {clocks:?}"))
        }
        _ => Ok(()),
    }
}

/// Checks the column of deadlines of a scan or a range read. It is empty if no key has one.
pub(super) fn check_column(
    keys: &PackedKeys,
    column: &[Option<UnixMillis>],
    deadlines: &Deadlines<'_>,
    clocks: Option<TimeSpan>,
) -> Result<(), String> {
    for (position, key) in keys.iter().enumerate() {
        let (shown, logged) = (column.get(position).copied().flatten(), deadlines.get(key).copied());
        if shown != logged {
            return Err(format!("{key:?} is shown with the deadline {shown:?}, the log says {logged:?}"));
        }
    }
    check_none_due(column.iter().flatten().copied(), clocks.filter(|span| !span.has_skipped_sweep))
}
