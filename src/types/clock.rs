//! The time of day.
//!
//! No vote or commit depends on it. It says to which minute or period an increment belongs, and when periods and keys
//! expire.

use crate::ids::{Micros, UnixMillis, UnixSeconds};

/// A clock that shows the time since 1970, as its distance from the monotonic clock of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WallClock {
    micros_ahead: i64,
}

impl WallClock {
    /// The clock that shows this many microseconds since 1970 now.
    #[must_use]
    pub fn showing(now: Micros, unix_micros: u64) -> WallClock {
        WallClock { micros_ahead: unix_micros.wrapping_sub(now.0) as i64 }
    }

    /// Microseconds since 1970.
    #[must_use]
    pub fn unix_micros(self, now: Micros) -> u64 {
        now.0.wrapping_add(self.micros_ahead as u64)
    }

    /// Milliseconds since 1970.
    #[must_use]
    pub fn millis(self, now: Micros) -> UnixMillis {
        UnixMillis(self.unix_micros(now) / 1_000)
    }

    /// Seconds since 1970.
    #[must_use]
    pub fn seconds(self, now: Micros) -> UnixSeconds {
        UnixSeconds(self.unix_micros(now) / 1_000_000)
    }

    /// How far it is ahead of another clock, in microseconds. Negative if it is behind.
    #[must_use]
    pub fn micros_ahead_of(self, other: WallClock) -> i64 {
        self.micros_ahead.saturating_sub(other.micros_ahead)
    }
}

/// What is known of a clock that cannot be read directly: it is between two others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockBounds {
    earliest: WallClock,
    latest: WallClock,
}

impl ClockBounds {
    /// A clock that is known exactly.
    #[must_use]
    pub fn exactly(clock: WallClock) -> ClockBounds {
        ClockBounds { earliest: clock, latest: clock }
    }

    /// A clock that showed `unix_micros` at some moment between a request and its reply (Cristian 1989). A delay makes
    /// the bounds wider, and never wrong.
    #[must_use]
    pub fn of_round_trip(sent: Micros, received: Micros, unix_micros: u64) -> ClockBounds {
        let one = WallClock::showing(received, unix_micros);
        let other = WallClock::showing(sent, unix_micros);
        ClockBounds { earliest: one.min(other), latest: one.max(other) }
    }

    /// Bounds of the median of `voters` clocks, whatever the clocks without a sample show. `None` without samples of a
    /// majority.
    ///
    /// A majority is not later than the upper bound, and a majority is not earlier than the lower one. If only a
    /// minority of the clocks is wrong, each of these majorities has a correct clock.
    #[must_use]
    pub fn of_median(samples: &[ClockBounds], voters: usize) -> Option<ClockBounds> {
        let majority = voters / 2 + 1;
        let mut earliest: Vec<WallClock> = samples.iter().map(|sample| sample.earliest).collect();
        let mut latest: Vec<WallClock> = samples.iter().map(|sample| sample.latest).collect();
        earliest.sort_unstable();
        latest.sort_unstable();
        Some(ClockBounds { earliest: earliest[samples.len().checked_sub(majority)?], latest: latest[majority - 1] })
    }

    /// How far the two clocks are apart at least. 0 if their bounds overlap.
    #[must_use]
    pub fn gap_micros(self, other: ClockBounds) -> u64 {
        self.earliest.max(other.earliest).micros_ahead_of(self.latest.min(other.latest)).max(0).unsigned_abs()
    }

    /// The clock within the bounds that is nearest to `clock`.
    #[must_use]
    pub fn nearest(self, clock: WallClock) -> WallClock {
        clock.max(self.earliest).min(self.latest)
    }

    /// The clock in the middle, unless the bounds are more than `micros_max` apart.
    #[must_use]
    pub fn middle(self, micros_max: u64) -> Option<WallClock> {
        let is_narrow = self.latest.micros_ahead.abs_diff(self.earliest.micros_ahead) <= micros_max;
        is_narrow.then(|| WallClock { micros_ahead: self.earliest.micros_ahead.midpoint(self.latest.micros_ahead) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Micros = Micros(5_000_000);
    const RIGHT: u64 = 1_700_000_000_000_000;

    fn clock(unix_micros: u64) -> WallClock {
        WallClock::showing(NOW, unix_micros)
    }

    fn median(samples: &[u64], voters: usize) -> Option<ClockBounds> {
        let samples: Vec<ClockBounds> = samples.iter().map(|shown| ClockBounds::exactly(clock(*shown))).collect();
        ClockBounds::of_median(&samples, voters)
    }

    #[test]
    fn a_minority_of_wrong_clocks_neither_sets_nor_moves_a_clock() {
        assert_eq!(clock(RIGHT).seconds(NOW.plus(1_500_000)), UnixSeconds(1_700_000_001));
        for wrong in [0, RIGHT - 7_200_000_000, RIGHT + 7_200_000_000, u64::MAX, 1 << 63] {
            for (samples, voters) in [(&[RIGHT, wrong, RIGHT][..], 3), (&[wrong, RIGHT, RIGHT, RIGHT], 4)] {
                assert_eq!(median(samples, voters).and_then(|bounds| bounds.middle(0)), Some(clock(RIGHT)));
            }
            // With a node down, either clock could be the wrong one.
            for (samples, voters) in [(&[RIGHT, wrong][..], 3), (&[wrong, wrong, RIGHT], 5)] {
                let bounds = median(samples, voters).expect("a majority");
                assert_eq!((bounds.middle(1_000_000), bounds.nearest(clock(RIGHT))), (None, clock(RIGHT)));
            }
        }
        assert_eq!((median(&[RIGHT], 3), median(&[RIGHT, RIGHT], 4), median(&[], 0)), (None, None, None));
    }

    #[test]
    fn a_slow_round_trip_has_wide_bounds() {
        let sent = Micros(1_000_000);
        let slow = ClockBounds::of_round_trip(sent, NOW, RIGHT - 3_900_000);
        assert_eq!((slow.nearest(clock(RIGHT)), slow.middle(1_000_000)), (clock(RIGHT), None));
        let fast = ClockBounds::of_round_trip(Micros(NOW.0 - 200), NOW, RIGHT - 100);
        assert_eq!((fast.nearest(clock(0)), fast.middle(1_000)), (clock(RIGHT - 100), Some(clock(RIGHT))));
    }
}
