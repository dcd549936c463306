//! The two forms in which requests and log entries state the maximum of an operation (`schema/README.md`).
//! Decoders turn both into a [`Guard::Maximum`], which is all that the rule for bounds sees.

use super::Guard;
use super::{Case, CountEffect, DeadlineEffect, DeadlineGuard};
use crate::update::Bounds;

/// The usual form of the highest maximum would match the highest count.
const NO_MAXIMUM: Bounds = Bounds { minimum: i64::MAX - 1, maximum: i64::MIN };

/// The counts of the guard `Exists` that stands for a maximum. No key has such a count.
#[doc(hidden)]
pub fn encode_maximum(maximum: i64) -> Bounds {
    if maximum == i64::MAX { NO_MAXIMUM } else { Bounds { minimum: i64::MAX, maximum } }
}

/// The maximum that a guard stands for, or else the guard.
#[doc(hidden)]
pub fn decode_maximum(guard: Guard) -> Guard {
    match guard {
        Guard::Exists(NO_MAXIMUM, _) => Guard::Maximum(i64::MAX),
        Guard::Exists(Bounds { minimum: i64::MAX, maximum }, _) if maximum < i64::MAX => Guard::Maximum(maximum),
        guard => guard,
    }
}

/// An increment with its own bounds and a TTL, as `client/expiry.rs` makes it. It adds to keys with and without a
/// deadline, so only the count can fail its guards.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct ExpiringForm {
    #[doc(hidden)]
    pub maximum: Option<i64>,
    /// The deadline that it gives to a key without one.
    #[doc(hidden)]
    pub window: Option<DeadlineEffect>,
}

impl ExpiringForm {
    #[doc(hidden)]
    pub fn of(cases: &[Case]) -> Option<ExpiringForm> {
        let [
            ..,
            without_ttl,
            Case { guard: Guard::Exists(counts, DeadlineGuard::Any), count: CountEffect::Add(delta), .. },
        ] = *cases
        else {
            return None;
        };
        let adds = |case: &Case| matches!(case.count, CountEffect::Add(_)) && case.until.is_none();
        let maximum = (counts.maximum < i64::MAX).then(|| counts.maximum.saturating_add(delta));
        (without_ttl.guard == Guard::Exists(counts, DeadlineGuard::Never) && cases.iter().all(adds))
            .then_some(ExpiringForm { maximum, window: without_ttl.sets_deadline().then_some(without_ttl.deadline) })
    }
}
