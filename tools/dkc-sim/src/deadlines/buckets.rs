//! Token buckets, implemented a second time: each keeps its tokens and a time. Their key must follow from these.

use std::collections::BTreeMap;

use super::KeyOutcome;
use crate::replay::AppliedIncrement;
use dkc_types::ids::UnixMillis;
use dkc_types::limits::DEADLINE_MILLIS_MAX;
use dkc_types::operation::{KeyState, Outcome, Verdict};
use dkc_types::throttle::{Rate, Throttle};

/// A bucket after the last throttle that has changed it. A token has as many parts as the period has milliseconds.
#[derive(Clone, Copy)]
struct Bucket {
    /// The parts that it gains in a millisecond.
    rate: i128,
    /// The parts of a token.
    period: i128,
    /// The parts that it held at `time`, less those of a full bucket. Each throttle may name another burst.
    level: i128,
    time: i128,
    key: KeyState,
}

impl Bucket {
    /// The bucket that a key stands for: it was full at some time, and has given away its count since.
    fn of_key(key: KeyState, deadline: UnixMillis, rate: i128, period: i128) -> Bucket {
        let level = -i128::from(key.count) * period;
        Bucket { rate, period, level, time: i128::from(deadline.0) + level.div_euclid(rate), key }
    }

    /// The time of entries can go back. Then the bucket loses tokens.
    fn level_at(self, time: i128) -> i128 {
        self.level + (time - self.time) * self.rate
    }
}

/// The buckets of one table.
#[derive(Default)]
pub(crate) struct ModelBuckets<'a> {
    buckets: BTreeMap<&'a [u8], Bucket>,
    /// The rates that keys have stored.
    rates: BTreeMap<&'a [u8], Rate>,
}

impl<'a> ModelBuckets<'a> {
    /// What a write makes of a key that is not due. `other` applies it if it is not a throttle.
    pub(crate) fn apply(
        &mut self,
        item: &'a AppliedIncrement,
        before: Option<KeyState>,
        other: impl FnOnce() -> (Option<KeyState>, KeyOutcome),
    ) -> (Option<KeyState>, KeyOutcome) {
        let (name, time) = (&item.key[..], item.millis.unwrap_or_default());
        let deadline = |state: Option<KeyState>| state.and_then(|state| state.deadline);
        let old_rate = self.rates.remove(name).filter(|_| deadline(before).is_some());
        let (after, outcome) = match item.throttle {
            Some(throttle) if item.stores_rate => {
                // The conversion is the shard's own. The model checks that each replica has the right rate for it.
                let converted = before.map(|key| old_rate.map_or(key, |old| throttle.converted(key, old, time)));
                let (after, outcome) = self.take(name, throttle, converted, time);
                if !throttle.is_peek() {
                    self.rates.extend(deadline(after).map(|_| (name, throttle.rate())));
                    return (after, outcome);
                }
                (before, outcome)
            }
            Some(throttle) => self.take(name, throttle, before, time),
            None => other(),
        };
        self.rates.extend(old_rate.filter(|_| deadline(after) == deadline(before)).map(|rate| (name, rate)));
        (after, outcome)
    }

    /// What a throttle makes of a key that is not due.
    fn take(
        &mut self,
        name: &'a [u8],
        throttle: Throttle,
        before: Option<KeyState>,
        time: UnixMillis,
    ) -> (Option<KeyState>, KeyOutcome) {
        let [rate, period, burst, cost] = throttle.numbers().map(i128::from);
        let now = i128::from(time.0);
        let outcome = |verdict| KeyOutcome::Operation(Outcome { before, time, verdict });

        // The tokens come from the history. Only after another kind of write, or with another rate, they come from the key.
        let is_current = |bucket: &Bucket| (Some(bucket.key), bucket.rate, bucket.period) == (before, rate, period);
        let level = match (self.buckets.get(name).copied().filter(is_current), before) {
            (Some(bucket), _) => bucket.level_at(now),
            (None, Some(key)) => match key.deadline {
                Some(deadline) => Bucket::of_key(key, deadline, rate, period).level_at(now),
                None => return (before, outcome(Verdict::NoCase)),
            },
            (None, None) => 0,
        };

        let parts_held = burst * period + level;
        if cost == 0 || (cost > 0 && parts_held < cost * period) {
            return (before, outcome(Verdict::NoCase));
        }

        // A full bucket has no key. Any other key ends in the first millisecond in which its bucket is full.
        let level = level - cost * period;
        if level >= 0 {
            return (None, outcome(Verdict::Applied(0)));
        }
        let taken = i128::from(before.unwrap_or_default().count) + cost;
        let count = i64::try_from(taken).unwrap_or(taken.rem_euclid(rate) as i64);
        let full_at = (now - level.div_euclid(rate)).min(DEADLINE_MILLIS_MAX.into());
        let key = KeyState { count, deadline: Some(UnixMillis(full_at as u64)) };
        self.buckets.insert(name, Bucket { rate, period, level, time: now, key });
        (Some(key), outcome(Verdict::Applied(0)))
    }
}
