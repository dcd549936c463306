//! The clock that gives the engine its time.

use std::time::{Instant, SystemTime};

use crate::types::clock::WallClock;
use crate::types::ids::{Micros, UnixSeconds};

/// The two clocks count as read at the same moment if reading them took no longer than this.
const READING_MICROS_MAX: u64 = 1_000;
/// How often the clocks are read at most, if the thread is preempted between them.
const READINGS_MAX: usize = 3;
/// If the wall clock has gained more than this on the monotonic clock, the machine may have slept.
const SLEEP_MICROS_MIN: i64 = 100_000;

/// What the machine's clock shows now. It may jump.
pub(crate) fn unix_seconds() -> UnixSeconds {
    UnixSeconds(SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_secs()))
}

/// A monotonic clock. All copies show the same time.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    origin: Instant,
}

impl Clock {
    /// A clock that shows 0 now.
    #[must_use]
    pub fn start() -> Clock {
        Clock { origin: Instant::now() }
    }

    /// The time since the start.
    #[must_use]
    pub fn now(&self) -> Micros {
        Micros(self.origin.elapsed().as_micros() as u64)
    }

    /// What the machine's clock shows now. It may jump.
    #[must_use]
    pub fn wall_clock(&self) -> WallClock {
        let mut readings = 1;
        loop {
            let before = self.now();
            let since_1970 = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            if self.now() <= before.plus(READING_MICROS_MAX) || readings == READINGS_MAX {
                return WallClock::showing(before, since_1970.as_micros() as u64);
            }
            readings += 1;
        }
    }
}

/// Tells a sleep of the machine from a step of its wall clock.
#[derive(Default)]
pub(crate) struct SleepWatch {
    last: Option<WallClock>,
    slept_micros: u64,
}

impl SleepWatch {
    /// Takes a reading of the wall clock. If that has stepped ahead, returns how long the machine has slept since the
    /// reading before. `total` is [`super::c_library::slept_micros`], except in tests.
    pub(crate) fn observe(&mut self, clock: WallClock, total: impl FnOnce() -> u64) -> Option<u64> {
        let last = self.last.replace(clock);
        if last.is_some_and(|last| clock.micros_ahead_of(last) <= SLEEP_MICROS_MIN) {
            return None;
        }
        let before = std::mem::replace(&mut self.slept_micros, total());
        last.map(|_| self.slept_micros.saturating_sub(before))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_sleep_since_the_last_reading_explains_a_step() {
        let mut watch = SleepWatch::default();
        let seen = [(0, 50), (0, 50), (9, 50), (16, 57)].map(|(ahead, slept)| {
            watch.observe(WallClock::showing(Micros(0), ahead * 1_000_000), || slept * 1_000_000)
        });
        assert_eq!(seen, [None, None, Some(0), Some(7_000_000)]);
    }
}
