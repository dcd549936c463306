//! Token buckets as applications see them: with durations instead of milliseconds.

use core::time::Duration;

use super::{Throttle, ThrottleError};
use crate::operation::Outcome;

/// The result of a throttle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "a refusal is not an error: check `allowed`"]
pub struct Decision {
    /// Whether the tokens were taken. Otherwise nothing has changed.
    pub allowed: bool,
    /// The whole tokens that are left.
    pub remaining: u64,
    /// The time until the bucket has the tokens; zero if they were taken. `None`: never, because the cost is above the
    /// burst.
    pub retry_after: Option<Duration>,
    /// The time until the bucket is full.
    pub reset_after: Duration,
}

impl Throttle {
    /// Takes one token from a bucket that holds `burst` tokens, and gains `rate` tokens in each `period`, evenly. The
    /// period is rounded up to milliseconds.
    ///
    /// # Errors
    /// A number is 0 or too large.
    pub fn new(rate: u64, period: Duration, burst: u64) -> Result<Throttle, ThrottleError> {
        let rate = rate.try_into().map_err(|_| ThrottleError::Rate)?;
        let period_millis = period.as_nanos().div_ceil(1_000_000).try_into().map_err(|_| ThrottleError::Period)?;
        let burst = burst.try_into().map_err(|_| ThrottleError::Burst)?;
        Throttle::of_numbers([rate, period_millis, burst, 1])
    }

    /// What the outcome of its operation means.
    ///
    /// # Errors
    /// [`ThrottleError::NotABucket`].
    pub fn decision(self, outcome: Outcome) -> Result<Decision, ThrottleError> {
        let decision = self.decision_at(outcome.before, outcome.time)?;
        Ok(Decision {
            allowed: decision.allowed,
            remaining: decision.remaining,
            retry_after: decision.retry_after.map(Duration::from_millis),
            reset_after: Duration::from_millis(decision.reset_after),
        })
    }
}
