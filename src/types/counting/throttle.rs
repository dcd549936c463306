//! Token buckets, by the generic cell rate algorithm (GCRA).
//!
//! A bucket is an ordinary key. Its count is the tokens taken since it was last full. Its deadline is when it is full
//! again, rounded up to a millisecond. A full bucket has no key. So splits, backups and sweeps know nothing of buckets.
//!
//! The *debt* is the tokens that a bucket lacks, times the period. The count gives the remainder of the deadline's
//! rounding, so the debt is exact, even if many tokens come in one millisecond:
//!
//! ```text
//! debt      (deadline − time) × rate − (−count × period) mod rate
//! after     debt + cost × period
//! allowed   cost ≤ 0, or after ≤ burst × period
//! then      count += cost, deadline = time + ⌈after / rate⌉
//! ```
//!
//! Count and deadline have a meaning only together with the rate. So a shard stores the [`Rate`] beside them, and
//! converts the key before it applies a throttle with another one ([`Throttle::converted`]).

pub mod durations;

use std::num::NonZero;

use thiserror::Error;

use crate::ids::UnixMillis;
use crate::limits::{BUCKET_REFILL_MILLIS_MAX, DEADLINE_MILLIS_MAX};
use crate::operation::{Case, CountEffect, DeadlineEffect, Guard, KeyState};

/// How fast a bucket fills.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    tokens: NonZero<u64>,
    period_millis: u64,
}

impl Rate {
    /// The numbers in files: tokens, and their period in milliseconds. The period has at most 48 bits.
    #[must_use]
    pub fn numbers(self) -> [u64; 2] {
        [self.tokens.get(), self.period_millis]
    }

    /// The opposite of [`Rate::numbers`]. `None` if a number is out of range.
    #[must_use]
    pub fn of_numbers([tokens, period_millis]: [u64; 2]) -> Option<Rate> {
        let is_valid = i64::try_from(tokens).is_ok() && (1..=DEADLINE_MILLIS_MAX).contains(&period_millis);
        is_valid.then_some(Rate { tokens: NonZero::new(tokens)?, period_millis })
    }
}

/// A request for tokens, with the rate and the size of their bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Throttle {
    rate: i64,
    period_millis: i64,
    burst: i64,
    cost: i64,
    is_forced: bool,
}

/// Why a throttle is not possible. Nothing has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ThrottleError {
    /// The rate is 0, or has more than 63 bits.
    #[error("the rate of a token bucket must be from 1 to 2^63 - 1")]
    Rate,
    /// The period is 0, or above [`DEADLINE_MILLIS_MAX`].
    #[error("the period of a token bucket must be from 1 ms to 8,000 years")]
    Period,
    /// The burst is 0, or has more than 63 bits.
    #[error("the burst of a token bucket must be from 1 to 2^63 - 1")]
    Burst,
    /// An empty bucket would take longer than [`BUCKET_REFILL_MILLIS_MAX`] to fill.
    #[error("the token bucket would take more than 4,000 years to fill; raise the rate, or lower the burst")]
    Refill,
    /// The key exists, and has no deadline. A throttle would make its count expire.
    #[error("the key is a counter without a TTL, not a token bucket; give the bucket a key of its own")]
    NotABucket,
}

/// A decision about a throttle, with times in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct DecisionMillis {
    #[doc(hidden)]
    pub allowed: bool,
    #[doc(hidden)]
    pub remaining: u64,
    #[doc(hidden)]
    pub retry_after: Option<u64>,
    #[doc(hidden)]
    pub reset_after: u64,
}

impl Throttle {
    /// Takes this many tokens. 0 only looks at the bucket. A negative cost is a refund, which fills the bucket at most.
    #[must_use]
    pub fn cost(self, cost: i64) -> Throttle {
        Throttle { cost, ..self }
    }

    /// Takes the tokens even if the bucket lacks them, for a cost that is known only afterwards. Later requests wait
    /// until that debt is paid. Only a debt of more than [`BUCKET_REFILL_MILLIS_MAX`] is refused.
    #[must_use]
    pub fn force(self, is_forced: bool) -> Throttle {
        Throttle { is_forced, ..self }
    }

    /// The numbers in messages and files: rate, period in milliseconds, burst and cost. A forced throttle has the
    /// largest burst.
    #[must_use]
    pub fn numbers(self) -> [i64; 4] {
        [self.rate, self.period_millis, self.burst_in_effect(), self.cost]
    }

    /// The opposite of [`Throttle::numbers`].
    ///
    /// # Errors
    /// A number is below 1 or too large.
    pub fn of_numbers([rate, period_millis, burst, cost]: [i64; 4]) -> Result<Throttle, ThrottleError> {
        let throttle = Throttle { rate, period_millis, burst, cost, is_forced: false };
        if rate < 1 {
            Err(ThrottleError::Rate)
        } else if !(1..=DEADLINE_MILLIS_MAX.cast_signed()).contains(&period_millis) {
            Err(ThrottleError::Period)
        } else if burst < 1 {
            Err(ThrottleError::Burst)
        } else if throttle.debt_of(burst) > throttle.debt_max() {
            Err(ThrottleError::Refill)
        } else {
            Ok(throttle)
        }
    }

    /// Its rate.
    #[must_use]
    pub fn rate(self) -> Rate {
        Rate::of_numbers([self.rate, self.period_millis].map(i64::cast_unsigned)).expect("`of_numbers` checked them")
    }

    /// Whether it only looks at its bucket.
    #[must_use]
    pub fn is_peek(self) -> bool {
        self.cost == 0
    }

    /// The key that lacks as many tokens at this throttle's rate as `bucket` does at the rate `old`. The bucket must
    /// not be due at `time`.
    ///
    /// A slower rate would turn the ordinary use of a large bucket into a long debt. So what exceeds the new burst is
    /// kept only as far as it is paid by the old deadline. A forced throttle does not tell its burst, and keeps no
    /// more than that either.
    #[must_use]
    pub fn converted(self, bucket: KeyState, old: Rate, time: UnixMillis) -> KeyState {
        let [rate, period_millis] = old.numbers().map(u64::cast_signed);
        if self.debt_of(rate) == i128::from(self.rate) * i128::from(period_millis) {
            return bucket;
        }
        let Ok(old_debt) = Throttle { rate, period_millis, ..self }.debt(Some(bucket), time) else { return bucket };
        let divided_up = |number: i128, by: i64| (number + i128::from(by) - 1) / i128::from(by);

        // The whole tokens and the rest are converted separately, because the product could overflow.
        let (whole, rest) = (old_debt / i128::from(period_millis), old_debt % i128::from(period_millis));
        let period = i128::from(self.period_millis);
        let same_tokens = whole.saturating_mul(period).saturating_add(divided_up(rest * period, period_millis));
        let same_time = divided_up(old_debt, rate) * i128::from(self.rate);
        let burst_max = self.force(true).burst_in_effect();
        let burst = if self.burst_in_effect() == burst_max { 0 } else { self.burst };
        let debt = same_tokens.min(same_time.max(self.debt_of(burst))).min(self.debt_of(burst_max));

        // It becomes a bucket that gave away all missing tokens at once, some whole milliseconds ago.
        let count = divided_up(debt, self.period_millis) as i64;
        let millis_ago = ((self.debt_of(count) - debt) / i128::from(self.rate)) as u64;
        let deadline = time.0.saturating_add(self.millis_to_pay(self.debt_of(count)) - millis_ago);
        KeyState { count, deadline: Some(UnixMillis(deadline.min(DEADLINE_MILLIS_MAX))) }
    }

    /// Whether it creates its key if that is missing.
    #[must_use]
    pub fn creates(self) -> bool {
        (1..=self.burst_in_effect()).contains(&self.cost)
    }

    /// What it does to a `stored` key at `time`. `None` if it changes nothing.
    #[must_use]
    pub fn case(self, stored: Option<KeyState>, time: UnixMillis) -> Option<Case> {
        let before = stored.filter(|state| !state.is_due(time));
        let debt = self.debt(before, time).ok()?;
        if self.cost == 0 || self.shortfall(debt) > 0 {
            return None;
        }

        // A bucket that is never full can use up the range of its count. The debt needs the count only modulo the rate.
        let count = before.map_or(0, |state| state.count);
        let count_effect = match count.checked_add(self.cost) {
            Some(_) => CountEffect::Add(self.cost),
            None => CountEffect::Set((i128::from(count) + i128::from(self.cost)).rem_euclid(self.rate.into()) as i64),
        };

        // A refund that fills the bucket gives a TTL of 0, which leaves no key.
        let ttl_millis = self.millis_to_pay(debt + self.debt_of(self.cost));
        Some(Case::new(Guard::Always, count_effect, DeadlineEffect::In(ttl_millis)))
    }

    /// The decision about a key that is not due at `time`.
    #[doc(hidden)]
    pub fn decision_at(self, before: Option<KeyState>, time: UnixMillis) -> Result<DecisionMillis, ThrottleError> {
        let debt = self.debt(before, time)?;
        let shortfall = self.shortfall(debt);
        let allowed = shortfall == 0;
        let debt_after = if allowed { debt + self.debt_of(self.cost) } else { debt };
        let tokens = (self.debt_of(self.burst) - debt_after) / i128::from(self.period_millis);
        let can_pass = self.cost <= self.burst_in_effect();
        Ok(DecisionMillis {
            allowed,
            remaining: tokens.clamp(0, self.burst.into()) as u64,
            retry_after: can_pass.then(|| self.millis_to_pay(shortfall)),
            reset_after: self.millis_to_pay(debt_after),
        })
    }

    /// Whether the key, which is not due at `time`, is a bucket with too few tokens.
    #[doc(hidden)]
    pub fn lacks_tokens(self, before: Option<KeyState>, time: UnixMillis) -> bool {
        self.debt(before, time).is_ok_and(|debt| self.shortfall(debt) > 0)
    }

    /// The debt of a key that is not due. It is below 2¹¹¹, like that of any cost, so no sum of debts overflows.
    fn debt(self, before: Option<KeyState>, time: UnixMillis) -> Result<i128, ThrottleError> {
        let Some(state) = before else { return Ok(0) };
        let millis_left = state.millis_left(time).ok_or(ThrottleError::NotABucket)?.min(DEADLINE_MILLIS_MAX);
        let rounding = (-self.debt_of(state.count)).rem_euclid(self.rate.into());
        Ok(i128::from(millis_left) * i128::from(self.rate) - rounding)
    }

    /// How much of a debt must be paid before the cost is allowed.
    fn shortfall(self, debt: i128) -> i128 {
        if self.cost <= 0 { 0 } else { (debt + self.debt_of(self.cost) - self.debt_of(self.burst_in_effect())).max(0) }
    }

    fn debt_of(self, tokens: i64) -> i128 {
        i128::from(tokens) * i128::from(self.period_millis)
    }

    /// A higher debt could have a deadline that no key can store.
    fn debt_max(self) -> i128 {
        i128::from(BUCKET_REFILL_MILLIS_MAX) * i128::from(self.rate)
    }

    fn burst_in_effect(self) -> i64 {
        if !self.is_forced {
            return self.burst;
        }
        i64::try_from(self.debt_max() / i128::from(self.period_millis)).unwrap_or(i64::MAX)
    }

    fn millis_to_pay(self, debt: i128) -> u64 {
        let millis = debt.max(0).cast_unsigned().div_ceil(self.rate.cast_unsigned().into());
        u64::try_from(millis).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bounds::Limits;
    use crate::operation::Operation;

    const NOW: UnixMillis = UnixMillis(1_800_000_000_000);

    /// Applies a throttle to a key, in a namespace whose bounds allow nothing.
    fn apply(
        throttle: Throttle,
        key: &mut Option<KeyState>,
        time: UnixMillis,
    ) -> Result<DecisionMillis, ThrottleError> {
        let on_the_wire = Throttle::of_numbers(throttle.numbers()).expect("its numbers are valid");
        let (outcome, after) =
            Operation::Throttle(on_the_wire).evaluate(*key, time, &Limits::inheriting((0..=0).into()));
        *key = after;
        throttle.decision_at(outcome.before, outcome.time)
    }

    /// The four fields of the decision, this long after `NOW`.
    fn fields(throttle: Throttle, key: &mut Option<KeyState>, millis: u64) -> (bool, u64, Option<u64>, u64) {
        let decision = apply(throttle, key, UnixMillis(NOW.0 + millis)).expect("it is a bucket");
        (decision.allowed, decision.remaining, decision.retry_after, decision.reset_after)
    }

    #[test]
    fn a_bucket_gives_its_burst_and_then_its_rate() {
        let throttle = Throttle::of_numbers([3, 1_000, 2, 1]).expect("valid");
        let key = &mut None;
        assert_eq!(fields(throttle, key, 0), (true, 1, Some(0), 334));
        assert_eq!(fields(throttle, key, 0), (true, 0, Some(0), 667));
        assert_eq!(fields(throttle, key, 333), (false, 0, Some(1), 334));
        assert_eq!(fields(throttle, key, 334), (true, 0, Some(0), 666));
        assert_eq!(*key, Some(KeyState { count: 3, deadline: Some(UnixMillis(NOW.0 + 1_000)) }));
        assert_eq!(fields(throttle.cost(3), key, 1_000), (false, 2, None, 0));
        assert_eq!(*key, None);
    }

    #[test]
    fn a_zero_cost_or_a_refund_creates_no_key_and_force_overdraws_the_bucket() {
        let throttle = Throttle::of_numbers([1, 1_000, 5, 1]).expect("valid");
        let key = &mut None;
        for cost in [0, -1, i64::MIN] {
            assert_eq!((fields(throttle.cost(cost), key, 0), *key), ((true, 5, Some(0), 0), None));
        }
        assert_eq!(fields(throttle.cost(8).force(true), key, 0), (true, 0, Some(0), 8_000));
        assert_eq!(fields(throttle, key, 0), (false, 0, Some(4_000), 8_000));
        assert_eq!(fields(throttle.cost(0), key, 0), (true, 0, Some(0), 8_000));
        assert_eq!(fields(throttle.cost(-4), key, 0), (true, 1, Some(0), 4_000));
        assert_eq!(fields(throttle.cost(i64::MAX).force(true), key, 0), (false, 1, None, 4_000));
        assert_eq!((fields(throttle.cost(-9), key, 0), *key), ((true, 5, Some(0), 0), None));
    }

    #[test]
    fn a_count_without_a_deadline_is_no_bucket_and_stays() {
        for cost in [-1, 0, 1, 9] {
            let mut key = Some(KeyState::from(7));
            let throttle = Throttle::of_numbers([1, 1_000, 5, 1]).expect("valid").cost(cost);
            assert_eq!((apply(throttle, &mut key, NOW), key), (Err(ThrottleError::NotABucket), Some(7.into())));
        }
    }

    #[test]
    fn a_bucket_stays_exact_when_its_count_would_overflow() {
        let throttle = Throttle::of_numbers([i64::MAX, 7, i64::MAX, i64::MAX / 2]).expect("valid");
        let key = &mut None;
        let allowed = (0..700).filter(|millis| fields(throttle, key, *millis).0).count();
        assert_eq!(allowed, 2 + 699 * 2 / 7);
    }

    #[test]
    fn a_new_rate_keeps_the_missing_tokens_and_makes_no_debt_longer() {
        const HOUR: i64 = 3_600_000;
        let bucket = |rate, period, burst| Throttle::of_numbers([rate, period, burst, 1]).expect("valid");
        let (slow, fast) = (bucket(1, HOUR, 3), bucket(100, 1_000, 100));
        // The last column has the tokens left, and the milliseconds until the bucket is full.
        for (old, taken, millis, new, expected) in [
            (slow, 3, 0, fast, (97, 30)),
            (slow, 3, 1_800_000, fast, (97, 25)),
            (slow, 500, 0, fast, (0, 5_000)),
            (fast, 2, 0, slow, (1, 2 * HOUR)),
            (fast, 100, 0, slow, (0, 3 * HOUR)),
            (fast, 100, 0, slow.force(true), (2, 1_000)),
            (slow, 100, 0, bucket(1, 2 * HOUR, 3), (0, 100 * HOUR)),
            (bucket(1_000_000, 1_000, 9), 1, 0, slow, (2, HOUR)),
            (slow, 2, 7, bucket(24, 24 * HOUR, 3), (1, 2 * HOUR - 7)),
        ] {
            let key = &mut None;
            fields(old.cost(taken).force(true), key, 0);
            let converted = new.converted(key.expect("taken"), old.rate(), UnixMillis(NOW.0 + millis));
            let (_, remaining, _, reset_after) = fields(new.cost(0), &mut Some(converted), millis);
            assert_eq!((remaining, reset_after.cast_signed()), expected, "{old:?} {taken} {new:?}");
        }
    }

    #[test]
    fn valid_numbers_never_overflow() {
        // Each combination of the ends of all ranges, also of keys that only a faulty server reports.
        let ends = [i64::MIN, -1, 0, 1, DEADLINE_MILLIS_MAX.cast_signed(), i64::MAX];
        for combination in 0..6usize.pow(6) {
            let [rate, period, burst, cost, count, deadline] =
                std::array::from_fn(|digit| ends[combination / 6usize.pow(digit as u32) % 6]);
            let Ok(throttle) = Throttle::of_numbers([rate, period, burst, cost]) else { continue };
            for throttle in [throttle, throttle.force(true)] {
                let mut key = Some(KeyState { count, deadline: Some(UnixMillis(deadline.cast_unsigned())) });
                for old in [[1, 1], [1, DEADLINE_MILLIS_MAX], [u64::MAX / 2, 1], [u64::MAX / 2, DEADLINE_MILLIS_MAX]] {
                    let (bucket, old) = (key.filter(|key| !key.is_due(NOW)), Rate::of_numbers(old).expect("valid"));
                    assert!(bucket.is_none_or(|bucket| !throttle.converted(bucket, old, NOW).is_due(NOW)));
                }
                let decision = apply(throttle, &mut key, NOW).expect("it has a deadline");
                assert!(decision.remaining <= burst.cast_unsigned() && (decision.allowed || cost > 0), "{throttle:?}");
            }
        }
    }
}
