//! Checks every column of the reply to a write: outcome, value, capped count, held amount, operation and limit.

use crate::deadlines::KeyOutcome;
use crate::holds::check_held;
use crate::replay::AppliedIncrement;
use dkc_counters::IncrementOutcome;
use dkc_types::error::ErrorCode;
use dkc_types::namespace::Limit;
use dkc_types::operation::Verdict;
use dkc_wire::client::IncrementReply;

/// What the log says about one key of a write.
#[derive(Debug)]
pub(super) struct LoggedResult<'a> {
    pub(super) item: &'a AppliedIncrement,
    pub(super) outcome: KeyOutcome,
    /// The key's count afterwards.
    pub(super) count: i64,
    /// The sum of its holds afterwards.
    pub(super) held: i64,
}

impl LoggedResult<'_> {
    /// Checks the key at a position of the request.
    pub(super) fn check(&self, reply: &IncrementReply, position: usize, want_values: bool) -> Result<(), String> {
        use ErrorCode::{NoKey, OutOfBounds, Overflow};
        let (code, value, capped_count, operation) = match self.outcome {
            KeyOutcome::Increment(IncrementOutcome::Applied(_)) => (ErrorCode::Ok, self.count, 0, None),
            KeyOutcome::Increment(IncrementOutcome::Deleted(before)) => (ErrorCode::Ok, before, 0, None),
            KeyOutcome::Increment(IncrementOutcome::NoKey) => (NoKey, 0, 0, None),
            KeyOutcome::Increment(IncrementOutcome::Overflow | IncrementOutcome::TooFar(_)) => (Overflow, 0, 0, None),
            KeyOutcome::Increment(IncrementOutcome::OutOfBounds(_)) => (OutOfBounds, self.count, 0, None),
            KeyOutcome::Increment(IncrementOutcome::Capped(added)) => (OutOfBounds, added, self.count, None),
            KeyOutcome::Event(code, count) => (code, count, 0, None),
            KeyOutcome::Operation(outcome) => match outcome.verdict {
                Verdict::Applied(_) | Verdict::NoCase => (ErrorCode::Ok, 0, 0, Some(outcome)),
                Verdict::OutOfBounds => (OutOfBounds, 0, 0, Some(outcome)),
                Verdict::Overflow => (Overflow, 0, 0, Some(outcome)),
            },
        };

        // A capped count of 0 must be shown too, or a client would derive one from the bounds.
        let is_capped = matches!(self.outcome, KeyOutcome::Increment(IncrementOutcome::Capped(_)));
        let shown_count = reply.capped_counts.get(position).copied().or((!is_capped).then_some(0));
        let shown =
            (reply.outcome(position), reply.values.get(position).copied(), shown_count, reply.operation(position));
        let logged = (code, want_values.then_some(value), Some(capped_count), operation);
        if shown != logged {
            return Err(format!("answered {shown:?}, the log says {logged:?} after {self:?}"));
        }
        if code == OutOfBounds {
            self.check_limit(reply)?;
        }
        check_held((reply, position), self.item, self.held)
    }

    /// A reply has one limit: the highest one of its parts.
    fn check_limit(&self, reply: &IncrementReply) -> Result<(), String> {
        let is_only_part = reply.parts.len() == 1;
        let agrees = |logged: Limit, shown: Limit| {
            // A calendar period ends after its first slot, which is all that the log has.
            let ends_in_time =
                shown.resets_at.is_some() == logged.resets_at.is_some() && shown.resets_at >= logged.resets_at;
            ends_in_time && if is_only_part { shown.bounds == logged.bounds } else { shown.bounds >= logged.bounds }
        };
        match (self.item.limit(), reply.limit) {
            (None, shown) if shown.is_none() || !is_only_part => Ok(()),
            (Some(logged), Some(shown)) if agrees(logged, shown) => Ok(()),
            (logged, shown) => Err(format!("the limit is shown as {shown:?}, the log says {logged:?} after {self:?}")),
        }
    }
}
