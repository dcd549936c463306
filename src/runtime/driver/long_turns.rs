//! The log line for a long turn. Every request of the store has waited for that turn, so the line names its costliest
//! job.

use crate::store::budget::Job;
use crate::types::ids::{Micros, StoreId};
use crate::types::limits::TURN_WORK_MAX;

/// A turn is long from here on. Its budget is about a millisecond.
const LONG_TURN_MICROS_MIN: u64 = 25_000;
/// Shortest time between two lines of a store.
const LINE_INTERVAL_MICROS: u64 = 10_000_000;
/// A job with less work cannot have caused a long turn. Then reading and answering requests has.
const JOB_WORK_MIN: usize = TURN_WORK_MAX / 4;

/// A line about a long turn.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LongTurn {
    millis: u64,
    job: &'static str,
    /// Long turns since the last line that got no line.
    suppressed: u64,
}

impl LongTurn {
    pub(super) fn log(&self, store: StoreId) {
        let LongTurn { millis, job, suppressed } = *self;
        tracing::info!(store = store.0, millis, job, suppressed, "long turn of the event loop");
    }
}

/// Finds the long turns of a store.
#[derive(Debug, Default)]
pub(super) struct LongTurnLog {
    next_line_at: Micros,
    suppressed: u64,
}

impl LongTurnLog {
    /// Notes a turn that has ended. Returns its line if it was long, unless the rate limit forbids that.
    #[inline]
    pub(super) fn note(
        &mut self,
        now: Micros,
        micros: u64,
        costliest_job: impl FnOnce() -> Option<(Job, usize)>,
    ) -> Option<LongTurn> {
        if micros < LONG_TURN_MICROS_MIN {
            return None;
        }
        if now < self.next_line_at {
            self.suppressed += 1;
            return None;
        }

        self.next_line_at = now.plus(LINE_INTERVAL_MICROS);
        let job = costliest_job().filter(|(_, work)| *work >= JOB_WORK_MIN).map_or("requests", |(job, _)| job.name());
        Some(LongTurn { millis: micros / 1_000, job, suppressed: std::mem::take(&mut self.suppressed) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_turn_names_its_costliest_job_within_the_rate_limit() {
        let mut log = LongTurnLog::default();
        let mut turn = |seconds: u64, millis: u64, work| {
            let line = log.note(Micros(seconds * 1_000_000), millis * 1_000, || Some((Job::Checkpoints, work)));
            line.map(|line| (line.millis, line.job, line.suppressed))
        };
        assert_eq!(turn(1, 24, 50_000), None);
        assert_eq!(turn(2, 30, 50_000), Some((30, "checkpoints", 0)));
        assert_eq!(turn(11, 90, 50_000), None);
        assert_eq!(turn(12, 40, 10), Some((40, "requests", 1)));
    }
}
