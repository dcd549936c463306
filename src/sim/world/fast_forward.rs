//! Lets a healed world wait cheaply. The random scheduler needs more than ten thousand events for a second. Here all
//! that is under way is done at once, and then time takes a long step.

use super::World;

/// Not longer than the shortest interval of a controller, or it would think that it had stood still.
const STEP_MICROS: u64 = 40_000;
/// Five minutes.
const STEPS_MAX: u64 = 7_500;
/// So often in a step every store handles its input, at most.
const PASSES_MAX: usize = 8;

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
        self.now = self.now.plus(STEP_MICROS);
        self.model.set_time(self.now);
        self.operate_sometimes();
        self.continue_upgrade()?;
        self.open_all()?;
        for pass in 0..PASSES_MAX {
            for node in 0..self.nodes.len() {
                while self.deliver_frame_to(node) {}
                while self.deliver_answer_of(node)? {}
            }
            for site in 0..self.sites() {
                while self.complete_disk_op(site) {}
                if self.core(site).is_some_and(|core| pass == 0 || !core.inbox.is_empty()) {
                    self.report.events += 1;
                    self.turn_with(site, usize::MAX, 1)?;
                }
            }
            for _ in 0..self.peers.under_way() {
                self.deliver_packet()?;
            }
        }
        Ok(())
    }
}
