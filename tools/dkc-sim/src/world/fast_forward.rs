//! Lets a healed world wait cheaply. The random scheduler needs more than ten thousand events for a second. Here time
//! passes in even steps, and all that is due is done at once.

use super::World;

/// How often operators act, and the condition is checked.
const STEP_MICROS: u64 = 40_000;
/// Five minutes.
const STEPS_MAX: u64 = 7_500;
/// So often in a step every store handles its input.
const PASSES: u64 = 8;

impl World {
    /// Runs until a condition holds. `what` is wrong if it never does.
    pub(super) fn fast_forward(&mut self, what: &str, is_done: impl Fn(&World) -> bool) -> Result<(), String> {
        for _ in 0..STEPS_MAX {
            if is_done(self) {
                return Ok(());
            }
            self.long_step()?;
        }
        Err(what.into())
    }

    fn long_step(&mut self) -> Result<(), String> {
        self.operate_sometimes();
        self.continue_upgrade()?;
        self.open_all()?;
        (0..PASSES).try_for_each(|_| self.timed_step(STEP_MICROS / PASSES))
    }

    /// Lets time pass. Then packets and disk operations that are due arrive, and each core that is awake runs a turn.
    pub(super) fn timed_step(&mut self, micros: u64) -> Result<(), String> {
        self.advance_clock(micros);
        self.deliver_arrived_packets()?;
        for node in 0..self.nodes.len() {
            while self.deliver_frame_to(node) {}
            while self.deliver_answer_of(node)? {}
        }
        for site in 0..self.sites() {
            while self.complete_disk_op(site) {}
            if self.is_awake(site) {
                self.report.events += 1;
                self.turn_with(site, usize::MAX, 1)?;
            }
        }
        Ok(())
    }
}
