//! Keys that expire, and conditional operations: the requests and results that all clients share.

use std::time::Duration;

use super::batch::Batch;
use super::{BoundedCount, ClientError, unexpected_reply};
use dkc_types::error::ErrorCode;
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, DeadlineGuard, Guard, Outcome, Verdict};
use dkc_types::update::Bounds;
use dkc_wire::client::{GetReply, IncrementReply};

/// The result of an increment with a TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExpiringCount {
    /// Whether it was applied, and the count.
    pub count: BoundedCount,
    /// The time until the key expires. `None` if it has no deadline, or does not exist.
    pub time_left: Option<Duration>,
}

/// A key's count, and how long it lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeToLive {
    /// The count.
    pub count: i64,
    /// The time until the key expires. `None`: never.
    pub time_left: Option<Duration>,
}

/// The effect that sets a TTL, rounded up to milliseconds, or removes it.
fn deadline_after(ttl: Option<Duration>) -> DeadlineEffect {
    let millis = |ttl: Duration| u64::try_from(ttl.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
    ttl.map_or(DeadlineEffect::Clear, |ttl| DeadlineEffect::In(millis(ttl)))
}

/// An increment within bounds that gives its key a TTL if it has none.
#[derive(Debug)]
pub struct ExpiringIncrement {
    cases: Vec<Case>,
}

impl ExpiringIncrement {
    /// With [`Bounds::NONE`], the bounds of the namespace apply.
    #[must_use]
    pub fn new(delta: i64, bounds: Bounds, ttl: Duration) -> ExpiringIncrement {
        ExpiringIncrement::with_deadline(delta, bounds, deadline_after(Some(ttl)))
    }

    #[doc(hidden)]
    pub fn with_deadline(delta: i64, bounds: Bounds, deadline: DeadlineEffect) -> ExpiringIncrement {
        let case = |guard, deadline| Case::new(guard, CountEffect::Add(delta), deadline);
        let mut cases = Vec::new();
        if bounds.contains(delta) {
            cases.push(case(Guard::Missing, deadline));
        }

        // The counts from which the step ends within the bounds. Without bounds, the shard reports an overflow.
        let lowest = i64::try_from((i128::from(bounds.minimum) - i128::from(delta)).max(i64::MIN.into()));
        let highest = i64::try_from((i128::from(bounds.maximum) - i128::from(delta)).min(i64::MAX.into()));
        let has_bounds = bounds != Bounds::NONE;
        if let (Ok(minimum), Ok(maximum)) = (lowest, highest) {
            let counts = if has_bounds { Bounds { minimum, maximum } } else { Bounds::NONE };
            cases.push(case(Guard::Exists(counts, DeadlineGuard::Never), deadline));
            cases.push(case(Guard::Exists(counts, DeadlineGuard::Any), DeadlineEffect::Keep));
        }
        ExpiringIncrement { cases }
    }

    /// The cases, for [`Batch::push_operation`] on an [`empty_batch`](super::IncrementOptions::empty_batch).
    #[must_use]
    pub fn cases(&self) -> &[Case] {
        &self.cases
    }

    pub(super) fn result(&self, reply: &IncrementReply) -> Result<ExpiringCount, ClientError> {
        self.count(single_outcome(reply)?)
    }

    /// What the outcome of its operation means.
    ///
    /// # Errors
    /// The count would have overflowed.
    pub fn count(&self, outcome: Outcome) -> Result<ExpiringCount, ClientError> {
        let after = outcome.after(&self.cases);
        let before = outcome.before.map_or(0, |state| state.count);
        let count = match outcome.verdict {
            // A TTL of 0 deletes the key at once, so the count is not always in `after`.
            Verdict::Applied(_) if let Some(Case { count: CountEffect::Add(delta), .. }) = self.cases.first() => {
                BoundedCount::Applied(before.saturating_add(*delta))
            }
            Verdict::Applied(_) => return Err(unexpected_reply()),
            Verdict::NoCase | Verdict::OutOfBounds => BoundedCount::OutOfBounds(before),
            Verdict::Overflow => return Err(refusal(ErrorCode::Overflow)),
        };
        let time_left = after.and_then(|state| state.millis_left(outcome.time)).map(Duration::from_millis);
        Ok(ExpiringCount { count, time_left })
    }
}

/// The case that sets a count, and replaces the TTL.
#[must_use]
pub fn set_case(count: i64, ttl: Option<Duration>) -> Case {
    Case::new(Guard::Always, CountEffect::Set(count), deadline_after(ttl))
}

/// The case that replaces the TTL of a key that exists.
#[must_use]
pub fn expire_case(ttl: Option<Duration>) -> Case {
    Case::new(Guard::Exists(Bounds::NONE, DeadlineGuard::Any), CountEffect::Keep, deadline_after(ttl))
}

/// A batch with one operation. Fails if it breaks a limit.
pub(super) fn single_operation(key: &[u8], cases: &[Case]) -> Result<Batch, ClientError> {
    let mut batch = Batch::new();
    batch.push_operation(key, cases)?;
    Ok(batch)
}

/// The outcome of a request with one operation.
pub(super) fn single_outcome(reply: &IncrementReply) -> Result<Outcome, ClientError> {
    reply.operation(0).ok_or_else(|| refusal(reply.outcome(0)))
}

/// The count before a request with one operation. Fails if the new count was not allowed.
pub(super) fn count_before(reply: &IncrementReply) -> Result<Option<i64>, ClientError> {
    let outcome = single_outcome(reply)?;
    let count = outcome.before.map(|state| state.count);
    match reply.limit {
        _ if !outcome.is_refused() => Ok(count),
        Some(limit) => Err(ClientError::Refused {
            code: reply.outcome(0),
            text: limit.explain_with_holds(count.unwrap_or(0), reply.held(0)),
        }),
        None => Err(refusal(reply.outcome(0))),
    }
}

/// The result of a read of one key.
pub(super) fn time_to_live(reply: &GetReply) -> Option<TimeToLive> {
    let count = reply.to_vec().first().copied().flatten()?;
    Some(TimeToLive { count, time_left: reply.time_left(0).map(Duration::from_millis) })
}

fn refusal(code: ErrorCode) -> ClientError {
    if code == ErrorCode::Ok { unexpected_reply() } else { ClientError::from_code(code, code.advice().to_owned(), 1) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blocking::Client;
    use crate::core::{Delivery, Op};
    use dkc_engine::host::Server;
    use dkc_types::bounds::Limits;
    use dkc_types::ids::UnixMillis;
    use dkc_types::limits::DEADLINE_MILLIS_MAX;
    use dkc_types::operation::{KeyState, evaluate};

    const HOUR: Duration = Duration::from_secs(3_600);

    #[test]
    fn an_expiring_increment_applies_exactly_when_the_new_count_is_within_its_bounds() {
        let numbers = [i64::MIN, i64::MIN + 1, -1, 0, 1, 5, i64::MAX - 1, i64::MAX];
        let pairs = || numbers.into_iter().flat_map(|one| numbers.map(|other| (one, other)));
        for ((minimum, maximum), (count, delta)) in pairs().flat_map(|bounds| pairs().map(move |step| (bounds, step))) {
            let bounds = Bounds { minimum, maximum };
            for stored in [Some(KeyState::from(count)), None] {
                let increment = ExpiringIncrement::new(delta, bounds, HOUR);
                let (outcome, _) = evaluate(increment.cases.clone(), stored, UnixMillis(1), &Limits::NONE);
                let result =
                    increment.result(&IncrementReply { operations: vec![Some(outcome)], ..IncrementReply::default() });
                let before = stored.map_or(0, |state| state.count);
                let expected = match before.checked_add(delta).filter(|sum| bounds.contains(*sum)) {
                    Some(sum) => Some(ExpiringCount { count: BoundedCount::Applied(sum), time_left: Some(HOUR) }),
                    None if bounds == Bounds::NONE => None,
                    None => Some(ExpiringCount { count: BoundedCount::OutOfBounds(before), time_left: None }),
                };
                assert_eq!(result.ok(), expected, "{bounds:?} {stored:?} {delta}");
            }
        }
    }

    #[test]
    fn operations_apply_once_although_connections_break() {
        let server = Server::start_breaking(5);
        let mut client = Client::connect(&[server.endpoint()], Duration::from_secs(60)).expect("connected");
        for attempt in 1..=12 {
            let ExpiringCount { count, time_left } = client.increment_expiring("a", 1, ..=10, HOUR).expect("answered");
            assert_eq!(
                count,
                if attempt <= 10 { BoundedCount::Applied(attempt) } else { BoundedCount::OutOfBounds(10) }
            );
            assert!(time_left.is_some_and(|left| left <= HOUR));
        }
        assert_eq!((client.set("a", 3, None), client.set("b", 4, Some(HOUR))), (Ok(Some(10)), Ok(None)));
        assert_eq!(client.ttl("a"), Ok(Some(TimeToLive { count: 3, time_left: None })));
        assert_eq!((client.expire("b", Some(Duration::ZERO)), client.expire("b", None)), (Ok(Some(4)), Ok(None)));
    }

    #[test]
    fn an_imported_row_gives_its_deadline_only_to_a_new_key_and_adds_nothing_once_it_has_passed() {
        let server = Server::start();
        let mut client = Client::connect(&[server.endpoint()], Duration::from_secs(60)).expect("connected");
        let (mut batch, future) = (Batch::new(), UnixMillis(DEADLINE_MILLIS_MAX));
        batch.push(b"old", 1).expect("it fits");
        for (key, deadline) in [("old", future), ("old", UnixMillis(1)), ("new", future), ("expired", UnixMillis(1))] {
            batch.push_expiring(key.as_bytes(), 10, deadline).expect("it fits");
        }
        batch.push(b"new", 2).expect("it fits");
        client.call(Op::Increment { batch, want_values: false, delivery: Delivery::ExactlyOnce }).expect("applied");
        let read = client.get_local(&["old", "new", "expired"]).expect("read");
        assert_eq!((read.to_vec(), read.deadlines), (vec![Some(11), Some(12), None], vec![None, Some(future), None]));
    }
}
