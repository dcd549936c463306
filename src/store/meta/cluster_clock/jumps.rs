//! How a single server notices that its clock has jumped, also across a restart.
//! [`crate::types::held_back`] says what follows.

use crate::mutant::mutant;
use crate::types::clock::WallClock;
use crate::types::held_back::{ClockRecord, Jumps};
use crate::types::ids::Micros;
use crate::types::limits::{CLOCK_SKEW_MICROS_MAX, CLOCK_STEADY_MICROS};

/// How often the time is saved.
const SAVE_MICROS: u64 = 5 * 60 * 1_000_000;
/// If the clock is up to this far ahead of the saved time at startup, that time has passed.
const RESTART_MICROS_MAX: u64 = CLOCK_STEADY_MICROS;

const _: () = assert!(2 * SAVE_MICROS < RESTART_MICROS_MAX);

/// The jumps of a single server's clock.
#[derive(Default)]
pub(super) struct JumpTracker {
    pub(super) jumps: Jumps,
    /// What the last process has saved, until the clock is first read.
    pub(super) restored: Option<ClockRecord>,
    /// The last record that was taken, and when.
    saved: Option<(Micros, ClockRecord)>,
}

impl JumpTracker {
    /// The clock was read. It was `before` the last time.
    pub(super) fn note_reading(&mut self, now: Micros, before: Option<WallClock>, own: WallClock) {
        let micros_ahead = match self.restored.take().filter(|_| !mutant!("jumps-forgotten-at-a-restart")) {
            Some(ClockRecord { time, jumps }) => {
                self.jumps = jumps;
                let micros = own.micros_ahead_of(WallClock::showing(now, time.0.saturating_mul(1_000)));
                if (0..=RESTART_MICROS_MAX as i64).contains(&micros) { 0 } else { micros }
            }
            None => before.map_or(0, |before| own.micros_ahead_of(before)),
        };
        if micros_ahead.unsigned_abs() > CLOCK_SKEW_MICROS_MAX {
            self.jumps.note_jump(own.millis(now), micros_ahead / 1_000);
        }
        self.jumps.advance(own.millis(now));
    }

    /// Returns the record if it is due to be saved: at first, when the jumps have changed, and at intervals.
    pub(super) fn take_record(&mut self, now: Micros, own: WallClock) -> Option<ClockRecord> {
        let record = ClockRecord { time: own.millis(now), jumps: self.jumps.clone() };
        let is_current = |(at, saved): &(Micros, ClockRecord)| {
            now < at.plus(SAVE_MICROS) && saved.jumps == record.jumps && saved.time <= record.time
        };
        if self.saved.as_ref().is_some_and(is_current) {
            return None;
        }
        self.saved = Some((now, record.clone()));
        Some(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000_000;
    const DAY: u64 = 1_440 * MINUTE;

    fn clock(micros_ahead: u64) -> WallClock {
        WallClock::showing(Micros(0), 20_000 * DAY + micros_ahead)
    }

    /// Restarts with a clock, and returns the minutes of the longest delay.
    fn restart(tracker: &mut JumpTracker, from: WallClock, to: WallClock) -> u64 {
        *tracker = JumpTracker { restored: tracker.take_record(Micros(0), from), ..JumpTracker::default() };
        tracker.note_reading(Micros(0), None, to);
        tracker.jumps.widest().delay_millis * 1_000 / MINUTE
    }

    #[test]
    fn a_long_stop_is_a_jump_and_a_short_one_is_not() {
        let mut tracker = JumpTracker::default();
        assert_eq!(restart(&mut tracker, clock(0), clock(15 * MINUTE)), 0);
        assert_eq!(restart(&mut tracker, clock(0), clock(DAY)), 1_440);
        assert_eq!(restart(&mut tracker, clock(DAY), clock(DAY + MINUTE)), 1_440, "the jump is saved");
        assert_eq!(restart(&mut tracker, clock(DAY), clock(0)), 0, "the clock was corrected");
    }

    #[test]
    fn the_record_is_saved_at_first_after_a_jump_and_every_five_minutes() {
        let (mut tracker, mut before) = (JumpTracker::default(), None);
        let readings = [(0, DAY), (1, DAY), (2, 2 * DAY), (6, 2 * DAY), (7, 2 * DAY), (8, DAY), (9, 0)];
        let is_saved = readings.map(|(minute, ahead)| {
            tracker.note_reading(Micros(minute * MINUTE), before.replace(clock(ahead)), clock(ahead));
            tracker.take_record(Micros(minute * MINUTE), clock(ahead)).is_some()
        });
        assert_eq!(is_saved, [true, false, true, false, true, true, true]);
    }
}
