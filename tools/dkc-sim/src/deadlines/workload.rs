//! The conditional operations of simulated clients: rate limits, token buckets, TTLs that are set, extended and removed, and imports.

use dkc_types::ids::UnixMillis;
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, DeadlineGuard, Guard};
use dkc_types::prng::Prng;
use dkc_types::throttle::Throttle;
use dkc_types::update::Bounds;

/// When simulated worlds begin.
const WORLD_BEGINS_MILLIS: u64 = 1_700_000_000_000;

/// From a millisecond to days. Most end within the run, because clocks leap and jump.
fn ttl_millis(prng: &mut Prng) -> u64 {
    let bits = 1 + prng.below(30);
    let longest = 2 << prng.below(bits);
    1 + prng.below(longest)
}

/// The cases of a random operation. `delta` is one that no other request uses.
pub(crate) fn cases(prng: &mut Prng, delta: i64) -> Vec<Case> {
    let (add, keep) = (CountEffect::Add(delta), CountEffect::Keep);
    let (ttl, at) = (ttl_millis(prng), UnixMillis(WORLD_BEGINS_MILLIS + ttl_millis(prng)));
    let exists = |deadlines| Guard::Exists(Bounds::NONE, deadlines);
    let limited = |deadlines| Guard::Exists((..=delta.saturating_mul(3)).into(), deadlines);
    let case = Case::new;
    match prng.below(16) {
        // A rate limit.
        0..=4 => vec![
            case(Guard::Missing, add, DeadlineEffect::In(ttl)),
            case(limited(DeadlineGuard::Never), add, DeadlineEffect::In(ttl)),
            case(limited(DeadlineGuard::Any), add, DeadlineEffect::Keep),
        ],
        5..=7 => vec![case(Guard::Always, CountEffect::Set(delta), DeadlineEffect::In(ttl))],
        8 => vec![case(Guard::Always, CountEffect::Set(delta), DeadlineEffect::Clear)],
        9 => vec![case(Guard::Always, keep, DeadlineEffect::In([0, ttl, u64::MAX][prng.below(3) as usize]))],
        10 => vec![case(exists(DeadlineGuard::Left((..=ttl as i64).into())), keep, DeadlineEffect::In(ttl))],
        11 => vec![case(exists(DeadlineGuard::At((at.0 as i64..).into())), keep, DeadlineEffect::At(at))],
        12 => vec![case(exists(DeadlineGuard::Any), keep, DeadlineEffect::Clear)],
        13 => vec![case(limited(DeadlineGuard::Any), CountEffect::Delete, DeadlineEffect::Keep)],
        // A row of an import.
        14 => [case(Guard::Missing, add, DeadlineEffect::At(at)), case(Guard::Always, add, DeadlineEffect::Keep)]
            .map(|case| Case { until: Some(at), ..case })
            .into(),
        _ => Vec::new(),
    }
}

/// Keys that only throttles change, so that their buckets have long histories.
pub(crate) const BUCKET_KEYS: [&[u8]; 4] = [b"b0", b"b1", b"b2", b"b3"];
/// The rate and the period of each of these keys. Most deadlines are rounded. The last rate lets counts overflow.
const RATES: [(i64, i64); BUCKET_KEYS.len()] = [(7, 1_000), (6_000, 1_000), (301, 3_600_000), (i64::MAX / 3, 60_000)];

/// A random throttle for one of the [`BUCKET_KEYS`], now and then with another rate. `cost` is one that no other request uses.
pub(crate) fn throttle(prng: &mut Prng, bucket: usize, cost: i64) -> Throttle {
    let plan = if prng.chance(1, 12) { prng.below(RATES.len() as u64) as usize } else { bucket };
    let (rate, period_millis) = RATES[plan];
    let burst = 1 + prng.below(4 * cost.unsigned_abs().clamp(1, 1 << 20)) as i64;
    let throttle = Throttle::of_numbers([rate, period_millis, burst, cost]).expect("it fills within years");
    throttle.force(cost > i64::from(i32::MAX) || prng.chance(1, 8))
}

/// Whether raw clients send a linearizable TopK of `k` keys with `keys_only`.
pub(crate) fn is_keys_only(k: u32) -> bool {
    k % 4 == 3
}
