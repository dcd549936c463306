//! Rate limit for checkpoints, so that log writes and requests do not wait for the disk. It is a token bucket, in
//! bytes.
//!
//! A checkpoint must be complete before the next one is due, which is when the log has grown by a certain length. So
//! its writes are spread over that growth: each byte of log adds tokens, enough to finish shortly before.
//!
//! | situation | rate |
//! |---|---|
//! | the log grows | in proportion to the log, up to the maximum rate |
//! | it grows slowly or not at all | at least a small fraction of the store's share of the disk |
//! | a follower, a repair or a split waits | at least the whole share |
//! | the disk is full | the maximum rate |
//!
//! With many stores, the share is below the maximum. It bounds the work that can begin in all stores together, whatever
//! their load is. The maximum must not depend on their number, or the log of a busy store would outgrow its checkpoints.

use dkc_types::ids::Micros;

/// A checkpoint is written at this fraction of the store's share, at least, even if the log does not grow.
const CHECKPOINT_IDLE_DIVISOR: u64 = 8;
/// By which fraction of a second checkpoints may be ahead of their rate limit (burst).
const CHECKPOINT_BURST_DIVISOR: u64 = 64;

/// What waits for a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// Nothing but the truncation of the log.
    Routine,
    /// A follower, a repair or a split.
    Awaited,
    /// All writes, until the log is truncated.
    DiskFull,
}

/// The token bucket. A piece may start while any tokens are left, and is written whole, so the balance may become
/// negative by one piece.
#[derive(Debug)]
pub struct RateLimit {
    /// Maximum rate, in bytes per second.
    most: u64,
    /// The store's share of the disk, in bytes per second.
    share: u64,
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
    pub fn new(bytes_per_second: u64, share: u64, now: Micros) -> RateLimit {
        let share = share.min(bytes_per_second);
        let least = (share / CHECKPOINT_IDLE_DIVISOR).max(1);
        RateLimit { most: bytes_per_second, share, least, per_log: 0, log: 0, tokens: burst(share), at: now }
    }

    /// A bucket that is always refilled at this rate.
    #[must_use]
    pub fn steady(bytes_per_second: u64, now: Micros) -> RateLimit {
        RateLimit { least: bytes_per_second.max(1), ..RateLimit::new(bytes_per_second, bytes_per_second, now) }
    }

    /// From now on, `bytes` are to be written while the log, which is at position `log`, grows by `over`.
    pub fn set_pace(&mut self, bytes: u64, log: u64, over: u64) {
        self.per_log =
            u64::try_from(u128::from(bytes) * u128::from(PER_LOG) / u128::from(over.max(1))).unwrap_or(u64::MAX);
        self.log = log;
        // Checkpoints become due in all stores together, so each begins with no more than the burst of its share.
        self.tokens = self.tokens.min(burst(self.share));
    }

    /// Adds the tokens since the last call.
    pub fn refill(&mut self, now: Micros, log: u64, urgency: Urgency) {
        let micros = u128::from(now.0.saturating_sub(self.at.0));
        let at_rate = |rate: u64| u64::try_from(micros * u128::from(rate) / 1_000_000).unwrap_or(u64::MAX);
        let earned = u128::from(log.saturating_sub(self.log)) * u128::from(self.per_log) / u128::from(PER_LOG);
        let earned = u64::try_from(earned).unwrap_or(u64::MAX);
        let least = match urgency {
            Urgency::Routine => self.least,
            Urgency::Awaited => self.share,
            Urgency::DiskFull => self.most,
        };
        let grown = earned.max(at_rate(least)).min(at_rate(self.most));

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
        let mut rate_limit = RateLimit::new(RATE, RATE, Micros(0));
        rate_limit.spend(burst(RATE) as usize);
        rate_limit
    }

    #[test]
    fn spent_tokens_refill_at_the_minimum_rate() {
        let mut rate_limit = RateLimit::new(RATE, RATE, Micros(0));
        assert!(rate_limit.has_tokens() && rate_limit.ready_at().is_none());
        rate_limit.spend(burst(RATE) as usize + 499);
        assert_eq!(rate_limit.ready_at(), Some(Micros(500)));
        for at in [100, 499] {
            rate_limit.refill(Micros(at), 0, Urgency::Routine);
            assert!(!rate_limit.has_tokens());
        }
        rate_limit.refill(rate_limit.ready_at().expect("a debt"), 0, Urgency::Routine);
        assert!(rate_limit.has_tokens());
        rate_limit.refill(Micros(u64::MAX), 0, Urgency::Routine);
        assert_eq!(rate_limit.tokens, burst(RATE), "no more than a burst is saved up");
    }

    #[test]
    fn very_short_refill_intervals_add_up() {
        let mut rate_limit = RateLimit::new(1_000, 1_000, Micros(0));
        rate_limit.spend(burst(1_000) as usize + 9);
        (1..=100_000).for_each(|at| rate_limit.refill(Micros(at), 0, Urgency::Routine));
        assert!(rate_limit.has_tokens());
    }

    #[test]
    fn log_growth_adds_tokens_up_to_the_maximum_rate() {
        let mut rate_limit = spent();
        rate_limit.set_pace(30_000, 1_000_000, 10_000);
        rate_limit.refill(Micros(1_000), 1_002_000, Urgency::Routine);
        assert_eq!(rate_limit.tokens, 6_000, "three for each byte");
        rate_limit.refill(Micros(2_000), 1_010_000, Urgency::Routine);
        let most = CHECKPOINT_IDLE_DIVISOR as i64 * 1_000;
        assert_eq!(rate_limit.tokens, 6_000 + most);
        rate_limit.spend(6_000 + most as usize);
        (3..=10).for_each(|millisecond| rate_limit.refill(Micros(1_000 * millisecond), 1_010_000, Urgency::Routine));
        assert!(
            (24_000 - most..=24_000 - most + 8_000).contains(&rate_limit.tokens),
            "{} came later",
            rate_limit.tokens
        );
    }

    #[test]
    fn an_awaited_checkpoint_gets_the_maximum_rate() {
        let mut rate_limit = spent();
        rate_limit.refill(Micros(1_000), 0, Urgency::Awaited);
        assert_eq!(rate_limit.tokens, CHECKPOINT_IDLE_DIVISOR as i64 * 1_000);
    }

    /// The bytes that a store with an eighth of `RATE` as its share writes in a second, at two per byte of log.
    fn written_in_a_second(log_bytes: u64, urgency: Urgency) -> u64 {
        let mut rate_limit = RateLimit::new(RATE, RATE / 8, Micros(0));
        rate_limit.set_pace(2, 0, 1);
        rate_limit.tokens = 0;
        let turns = (1..=100).map(|turn| {
            rate_limit.refill(Micros(turn * 10_000), turn * log_bytes / 100, urgency);
            std::mem::take(&mut rate_limit.tokens) as u64
        });
        turns.sum()
    }

    #[test]
    fn checkpoints_exceed_the_share_of_a_store_to_keep_up_with_its_log() {
        for urgency in [Urgency::Routine, Urgency::Awaited] {
            assert_eq!(written_in_a_second(RATE / 4, urgency), RATE / 2);
            assert_eq!(written_in_a_second(RATE, urgency), RATE, "the maximum is a hard limit");
        }
    }

    #[test]
    fn an_idle_store_exceeds_its_share_only_on_a_full_disk() {
        let written = [Urgency::Routine, Urgency::Awaited, Urgency::DiskFull].map(|one| written_in_a_second(0, one));
        assert_eq!(written, [RATE / 64, RATE / 8, RATE]);
    }

    #[test]
    fn a_checkpoint_begins_with_the_burst_of_the_share() {
        let mut rate_limit = RateLimit::new(RATE, RATE / 8, Micros(0));
        rate_limit.refill(Micros(60_000_000), 0, Urgency::Routine);
        rate_limit.set_pace(2, 0, 1);
        assert_eq!(rate_limit.tokens, burst(RATE / 8));
    }
}
