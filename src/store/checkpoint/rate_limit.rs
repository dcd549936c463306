//! Rate limit for checkpoints, so that log writes and requests do not wait for the disk. It is a token bucket, in
//! bytes.
//!
//! A checkpoint must be complete before the next one is due, which is when the log has grown by a certain length. So
//! its writes are spread over that growth: each byte of log adds tokens, enough to finish shortly before. If the log
//! grows slowly, the checkpoint continues at a small fraction of the maximum rate. If a follower or a full disk waits
//! for it, it is written at the maximum rate.

use crate::types::ids::Micros;

/// A checkpoint is written at this fraction of the rate limit, at least, even if the log does not grow.
const CHECKPOINT_IDLE_DIVISOR: u64 = 8;
/// By which fraction of a second checkpoints may be ahead of their rate limit (burst).
const CHECKPOINT_BURST_DIVISOR: u64 = 64;

/// The token bucket. A piece may start while any tokens are left, and is written whole, so the balance may become
/// negative by one piece.
#[derive(Debug)]
pub struct RateLimit {
    /// Maximum rate, in bytes per second.
    most: u64,
    /// Minimum rate, in bytes per second, even if the log does not grow.
    least: u64,
    /// Tokens for each [`PER_LOG`] bytes of log.
    per_log: u64,
    /// Log position up to which tokens have been added.
    log: u64,
    tokens: i64,
    at: Micros,
}

/// Unit of log growth in which `per_log` is measured.
const PER_LOG: u64 = 1 << 10;

impl RateLimit {
    /// A full bucket that is refilled at the minimum rate until [`RateLimit::set_pace`] is called.
    #[must_use]
    pub fn new(bytes_per_second: u64, now: Micros) -> RateLimit {
        let least = (bytes_per_second / CHECKPOINT_IDLE_DIVISOR).max(1);
        RateLimit { most: bytes_per_second, least, per_log: 0, log: 0, tokens: burst(bytes_per_second), at: now }
    }

    /// A bucket that is always refilled at this rate.
    #[must_use]
    pub fn steady(bytes_per_second: u64, now: Micros) -> RateLimit {
        RateLimit { least: bytes_per_second.max(1), ..RateLimit::new(bytes_per_second, now) }
    }

    /// From now on, `bytes` are to be written while the log, which is at position `log`, grows by `over`.
    pub fn set_pace(&mut self, bytes: u64, log: u64, over: u64) {
        self.per_log =
            u64::try_from(u128::from(bytes) * u128::from(PER_LOG) / u128::from(over.max(1))).unwrap_or(u64::MAX);
        self.log = log;
    }

    /// Adds the tokens since the last call. If a follower or a full disk waits (`is_awaited`), they are added at the
    /// maximum rate.
    pub fn refill(&mut self, now: Micros, log: u64, is_awaited: bool) {
        let micros = u128::from(now.0.saturating_sub(self.at.0));
        let at_rate = |rate: u64| u64::try_from(micros * u128::from(rate) / 1_000_000).unwrap_or(u64::MAX);
        let most = at_rate(self.most);
        let share = u128::from(log.saturating_sub(self.log)) * u128::from(self.per_log) / u128::from(PER_LOG);
        let share = u64::try_from(share).unwrap_or(u64::MAX);
        let grown = if is_awaited { most } else { share.max(at_rate(self.least)).min(most) };
        // If the time was too short for one byte, it counts at the next call.
        if grown > 0 {
            self.tokens = self.tokens.saturating_add_unsigned(grown).min(burst(self.most));
            self.at = now;
            // Log growth beyond the maximum rate is not lost: it adds tokens later.
            let used = u128::from(grown) * u128::from(PER_LOG) / u128::from(self.per_log.max(1));
            self.log = log.min(self.log.saturating_add(u64::try_from(used).unwrap_or(u64::MAX)));
        }
    }

    /// Whether a piece may be written now.
    #[must_use]
    pub fn has_tokens(&self) -> bool {
        self.tokens > 0
    }

    /// Takes tokens for what was written.
    pub fn spend(&mut self, bytes: usize) {
        self.tokens -= bytes as i64;
    }

    /// When the next piece may be written at the latest, even if the log does not grow. `None` if it may be now.
    #[must_use]
    pub fn ready_at(&self) -> Option<Micros> {
        let debt = u128::from((1 - self.tokens).max(0) as u64);
        let micros = (debt * 1_000_000).div_ceil(u128::from(self.least));
        (!self.has_tokens()).then(|| self.at.plus(u64::try_from(micros).unwrap_or(u64::MAX)))
    }

    /// The time of the last refill.
    #[must_use]
    pub fn at(&self) -> Micros {
        self.at
    }
}

fn burst(bytes_per_second: u64) -> i64 {
    i64::try_from(bytes_per_second / CHECKPOINT_BURST_DIVISOR + 1).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use crate::store::checkpoint::rate_limit::*;

    const RATE: u64 = 1_000_000 * CHECKPOINT_IDLE_DIVISOR;

    fn spent() -> RateLimit {
        let mut rate_limit = RateLimit::new(RATE, Micros(0));
        rate_limit.spend(burst(RATE) as usize);
        rate_limit
    }

    #[test]
    fn spent_tokens_refill_at_the_minimum_rate() {
        let mut rate_limit = RateLimit::new(RATE, Micros(0));
        assert!(rate_limit.has_tokens() && rate_limit.ready_at().is_none());
        rate_limit.spend(burst(RATE) as usize + 499);
        assert_eq!(rate_limit.ready_at(), Some(Micros(500)));
        for at in [100, 499] {
            rate_limit.refill(Micros(at), 0, false);
            assert!(!rate_limit.has_tokens());
        }
        rate_limit.refill(rate_limit.ready_at().expect("a debt"), 0, false);
        assert!(rate_limit.has_tokens());
        rate_limit.refill(Micros(u64::MAX), 0, false);
        assert_eq!(rate_limit.tokens, burst(RATE), "no more than a burst is saved up");
    }

    #[test]
    fn very_short_refill_intervals_add_up() {
        let mut rate_limit = RateLimit::new(1_000, Micros(0));
        rate_limit.spend(burst(1_000) as usize + 9);
        (1..=100_000).for_each(|at| rate_limit.refill(Micros(at), 0, false));
        assert!(rate_limit.has_tokens());
    }

    #[test]
    fn log_growth_adds_tokens_up_to_the_maximum_rate() {
        let mut rate_limit = spent();
        rate_limit.set_pace(30_000, 1_000_000, 10_000);
        rate_limit.refill(Micros(1_000), 1_002_000, false);
        assert_eq!(rate_limit.tokens, 6_000, "three for each byte");
        rate_limit.refill(Micros(2_000), 1_010_000, false);
        let most = CHECKPOINT_IDLE_DIVISOR as i64 * 1_000;
        assert_eq!(rate_limit.tokens, 6_000 + most);
        rate_limit.spend(6_000 + most as usize);
        (3..=10).for_each(|millisecond| rate_limit.refill(Micros(1_000 * millisecond), 1_010_000, false));
        assert!(
            (24_000 - most..=24_000 - most + 8_000).contains(&rate_limit.tokens),
            "{} came later",
            rate_limit.tokens
        );
    }

    #[test]
    fn an_awaited_checkpoint_gets_the_maximum_rate() {
        let mut rate_limit = spent();
        rate_limit.refill(Micros(1_000), 0, true);
        assert_eq!(rate_limit.tokens, CHECKPOINT_IDLE_DIVISOR as i64 * 1_000);
    }
}
