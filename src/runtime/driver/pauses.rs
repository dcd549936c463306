//! Measures the pauses of a store's thread: the time in which it had work, and did not run. A long turn is no pause.

use crate::types::cluster::since;
use crate::types::ids::Micros;

/// Shorter delays are ordinary scheduling.
const PAUSE_MICROS_MIN: u64 = 20_000;
/// Reading the CPU time is a system call, so it happens at most once in this time. A pause may seem shorter by as much.
const READING_MICROS: u64 = 10_000;

#[derive(Default)]
pub(super) struct PauseMeter {
    turn_ended_at: Micros,
    read_at: Micros,
    cpu_micros: u64,
}

impl PauseMeter {
    /// Notes a turn that should have begun at `due_at`. Returns the length of a pause before or in it.
    pub(super) fn note_turn(&mut self, due_at: Micros, ended: Micros, cpu_micros: impl Fn() -> u64) -> Option<u64> {
        let due_at = due_at.max(std::mem::replace(&mut self.turn_ended_at, ended));
        if since(ended, self.read_at) < READING_MICROS {
            return None;
        }
        self.read_at = ended;

        let before = std::mem::replace(&mut self.cpu_micros, cpu_micros());
        let ran_micros = self.cpu_micros.saturating_sub(before);
        // A long turn on a shared core is interrupted many times, but never for long. Load causes that, so it does not
        // count.
        since(ended, due_at).checked_sub(ran_micros).filter(|micros| *micros >= PAUSE_MICROS_MIN.max(3 * ran_micros))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_wake_up_is_a_pause_but_sleep_and_work_are_not() {
        let mut meter = PauseMeter::default();
        let mut turn = |due: u64, ended: u64, cpu: u64| {
            meter.note_turn(Micros(due * 1_000), Micros(ended * 1_000), || cpu * 1_000)
        };
        assert_eq!(turn(500, 501, 1), None);
        assert_eq!(turn(501, 900, 301), None);
        assert_eq!(turn(600, 915, 302), None, "it was due during the last turn");
        assert_eq!(turn(1_000, 1_201, 303), Some(200_000));
    }
}
