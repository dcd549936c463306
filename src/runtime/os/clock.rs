//! The clock that gives the engine its time.

use std::time::{Instant, SystemTime};

use crate::types::clock::WallClock;
use crate::types::ids::{Micros, UnixSeconds};

/// The two clocks count as read at the same moment if reading them took no longer than this.
const READING_MICROS_MAX: u64 = 1_000;
/// How often the clocks are read at most, if the thread is preempted between them.
const READINGS_MAX: usize = 3;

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
