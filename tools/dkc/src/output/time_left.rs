//! Estimates when the replicas of a node will have moved.
//!
//! The cluster reports only whole replicas, and several move at once. So the bytes left fall in steps, and each look
//! misses what is under way. The recent step with the highest rate since the first look misses least. It gives the time
//! of the end, and the time left counts down to that.

use std::time::Duration;

/// If what is left to move grows by more than this fraction between two looks, other moves have begun.
const GROWTH_DIVISOR: u64 = 8;
/// A time is shown once this fraction has moved. Less may be only a change of the replicas' size.
const PROGRESS_DIVISOR: u64 = 50;

/// A look at the cluster: its time after any fixed time, and the bytes that still have to move.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Look {
    pub(crate) at: Duration,
    pub(crate) left: u64,
}

/// The estimate for one node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimeLeft {
    first: Look,
    /// The step with the highest rate since the first look, in about the later half of the time.
    best: Look,
    last: Look,
}

impl TimeLeft {
    pub(crate) fn new(first: Look) -> TimeLeft {
        TimeLeft { first, best: first, last: first }
    }

    /// Notes a later look.
    pub(crate) fn note(&mut self, look: Look) {
        // More replicas than before: the measurement restarts. Under load the same replicas grow a little.
        if look.left.saturating_sub(self.last.left) > self.last.left / GROWTH_DIVISOR {
            *self = TimeLeft::new(look);
        } else if look.left < self.best.left.min(self.last.left) {
            let is_old = 2 * self.since_first(self.best) < self.since_first(look);
            if is_old || self.whole_time(look) <= self.whole_time(self.best) {
                self.best = look;
            }
        }
        self.last = look;
    }

    /// The bytes at the first look.
    pub(crate) fn total_bytes(&self) -> u64 {
        self.first.left
    }

    /// The time left at the last look. `None` until enough has moved.
    pub(crate) fn micros(&self) -> Option<u64> {
        let total = self.first.left;
        let Look { at, left } = self.last;
        if left.max(self.best.left) >= total - total / PROGRESS_DIVISOR {
            return None;
        }
        // If the next step is late, the time grows again: at best it comes now, and is as large as all before it.
        let at_best = Look { at, left: left - (total - left).min(left / 2) };
        let whole_time = self.whole_time(self.best).max(self.whole_time(at_best));
        Some(u64::try_from(whole_time - self.since_first(self.last)).unwrap_or(u64::MAX))
    }

    fn since_first(&self, look: Look) -> u128 {
        look.at.saturating_sub(self.first.at).as_micros()
    }

    /// The microseconds that all bytes take at the rate between the first look and this one.
    fn whole_time(&self, look: Look) -> u128 {
        let moved = self.first.left.saturating_sub(look.left).max(1);
        self.since_first(look) * u128::from(self.first.left) / u128::from(moved)
    }
}

#[cfg(test)]
mod tests {
    use crate::output::time_left::*;

    fn look(seconds: u64, left: u64) -> Look {
        Look { at: Duration::from_secs(seconds), left }
    }

    /// Each of the `targets` receives a replica in 20 seconds, each a second after the one before.
    #[test]
    fn from_a_quarter_on_the_time_is_right_within_a_third() {
        for (replicas, targets) in [(9, 1), (9, 3), (10, 3), (24, 3), (96, 3), (96, 12)] {
            let arrivals: Vec<u64> = (0..replicas).map(|one| 20 * (one / targets + 1) + one % targets).collect();
            let (end, mut time_left) = (arrivals[replicas as usize - 1], TimeLeft::new(look(0, replicas << 30)));
            for second in 1..end / 2 {
                let left = arrivals.iter().filter(|at| **at > second).count() as u64;
                time_left.note(look(second, left << 30));
                let shown = time_left.micros().map_or(0, |micros| micros / 1_000_000);
                let is_right = 3 * shown.abs_diff(end - second) <= end - second;
                assert!(is_right || 4 * left > 3 * replicas, "{replicas} to {targets}: {shown} s at {second} of {end}");
            }
        }
    }

    #[test]
    fn the_time_counts_down_between_steps_and_grows_if_none_comes() {
        let mut time_left = TimeLeft::new(look(0, 400));
        let seconds = [(5, 399), (6, 401), (10, 300), (15, 300), (18, 301), (60, 300)].map(|(at, left)| {
            time_left.note(look(at, left));
            time_left.micros().map(|micros| micros.div_ceil(1_000_000))
        });
        assert_eq!(seconds, [None, None, Some(30), Some(25), Some(22), Some(60)]);
    }
}
