//! An application keeps writing while a quota or an outage stalls its writes, and some replies are lost.
//!
//! A refused write changes its sequence number, and often its session. One that was applied in part, or whose reply
//! was lost, must keep both, or the model finds it twice in the log. Random faults seldom last long enough for a write
//! to be applied, refused and retried, so these phases arrange that.

use super::World;
use crate::workload::ClientRequest;
use dkc_types::quota::QuotaSize;
use dkc_types::update::Update;

const SECOND_MICROS: u64 = 1_000_000;
const STEP_MICROS: u64 = 10_000;
/// The mean time between two writes.
const WRITE_INTERVAL_MICROS: u64 = 80_000;
/// Replies are lost in one of this many steps.
const LOSS_ODDS: u64 = 16;
/// The application that writes. Every world has it.
const WRITER: usize = 0;
/// Half of the increments are for these few keys, which a quota does not refuse once they exist.
const KNOWN_KEYS: u64 = 4;
/// Longer than the timeout of any operation.
const DRAIN_MICROS_MAX: u64 = 30 * SECOND_MICROS;

impl World {
    /// In worlds with a quota for the default namespace, new keys are refused for a while.
    pub(super) fn write_at_a_quota(&mut self) -> Result<(), String> {
        if !self.may_limit_default_namespace() {
            return Ok(());
        }
        self.set_all_quotas(None);
        self.write_for(SECOND_MICROS)?;
        self.set_all_quotas(Some(QuotaSize::Bytes(1)));
        self.write_for(4 * SECOND_MICROS)?;
        self.set_all_quotas(None);
        self.finish_writes()
    }

    /// In some clusters, all nodes are cut off from each other until their gateways refuse writes.
    pub(super) fn write_through_an_outage(&mut self) -> Result<(), String> {
        if self.seed % 16 != 7 {
            return Ok(());
        }
        self.write_for(SECOND_MICROS)?;

        // The last writes before the outage are applied, but the application never learns that.
        (0..4).try_for_each(|_| self.submit_write())?;
        self.deliver_to_sockets()?;
        (0..10).try_for_each(|_| self.timed_step(STEP_MICROS))?;
        self.lose_replies()?;

        self.note("all nodes are cut off from each other");
        for (position, one) in self.nodes.iter().enumerate() {
            self.nodes[..position].iter().for_each(|other| self.peers.cut_link(one.id, other.id, false));
        }
        self.write_for(4 * SECOND_MICROS)?;
        self.peers.end_partition();
        self.finish_writes()?;
        self.settle()
    }

    fn write_for(&mut self, micros: u64) -> Result<(), String> {
        for _ in 0..micros / STEP_MICROS {
            if self.prng.chance(STEP_MICROS, WRITE_INTERVAL_MICROS) {
                self.submit_write()?;
            }
            self.serve_applications()?;
            if self.prng.chance(1, LOSS_ODDS) {
                self.lose_replies()?;
            }
        }
        Ok(())
    }

    /// Each write has a delta of its own, so a duplicate cannot pass for another write whose outcome is unknown.
    fn submit_write(&mut self) -> Result<(), String> {
        let number = self.model.requests.len() as i64;
        let items = (0..=self.prng.below(2)).map(|_| match self.prng.chance(1, 2) {
            true => format!("known {}", self.prng.below(KNOWN_KEYS)),
            false => format!("new {number}"),
        });
        let items = items.map(|key| (key.into_bytes(), number)).collect();
        self.submit_exactly_once(WRITER, ClientRequest::Increment { items, update: Update::Add, want_values: true })
    }

    /// Lets the writes end, and resolves the unknown ones. The next `settle` reports any that remain.
    fn finish_writes(&mut self) -> Result<(), String> {
        self.report.side_sessions += u64::from(self.applications[WRITER].has_side_session());
        let deadline = self.now.plus(DRAIN_MICROS_MAX);
        while !self.applications[WRITER].is_done() && self.now < deadline {
            self.application_step()?;
            self.serve_applications()?;
        }
        Ok(())
    }

    fn serve_applications(&mut self) -> Result<(), String> {
        self.open_all()?;
        self.deliver_to_sockets()?;
        self.applications_tick()?;
        self.timed_step(STEP_MICROS)
    }
}

#[cfg(test)]
mod tests {
    use crate::{Sabotage, World, run};
    use dkc_testkit::mutant;

    /// The search for all mutants uses single nodes, and so needs a quota for this bug.
    #[test]
    fn a_write_that_is_renumbered_in_an_outage_is_caught() {
        let lacks_quota = |seed: &u64| !World::new(*seed, Sabotage::None, None).may_limit_default_namespace();
        let seeds = (7..).step_by(16).filter(lacks_quota).take(20);
        let search = mutant::search(mutant::caught_here("writes-in-doubt-renumbered"), seeds, |seed| {
            (0, run(seed).err().map(|violation| violation.what))
        });
        assert!(search.found.is_some());
    }
}
