//! Background jobs: snapshots, checkpoints, the maintenance of tables, freeing memory, and ordered indexes. They take
//! turns within one share of the budget.

use crate::store::Store;
use crate::store::budget::{Job, work_of_bytes};
use crate::store::counting::memory_use::RECLAIM_BYTES_USUAL;

const JOBS: [Job; 5] = [Job::Snapshots, Job::Checkpoints, Job::Tables, Job::Memory, Job::Indexes];

impl Store {
    /// Whether a background job can do a step now.
    pub(super) fn has_background_work(&self) -> bool {
        self.shutdown.is_none()
            && (self.checkpoints.has_work()
                || self.indexes.has_work()
                || self.memory.can_reclaim(self.bytes_max_without_indexes()))
    }

    /// Whether upkeep waits for another turn.
    pub(super) fn has_deferred_upkeep(&self) -> bool {
        self.shutdown.is_none() && !self.checkpoints.deferred_upkeep.is_empty()
    }

    /// Gives each background job a step, as far as the budget allows.
    pub(super) fn run_background_jobs(&mut self) {
        self.continue_repairs();
        if self.may_checkpoint() {
            self.plan_checkpoints();
        }

        // The job that the budget stops goes first next time, so none of them starves.
        let first = JOBS.iter().position(|job| *job == self.next_job).unwrap_or(0);
        for job in JOBS.into_iter().cycle().skip(first).take(JOBS.len()) {
            if !self.budget.allows(job) {
                self.next_job = job;
                break;
            }
            self.step_job(job);
        }
        self.checkpoints.suspend_log_if_lost(&mut self.wal, &self.replicas);
    }

    fn may_checkpoint(&self) -> bool {
        self.shutdown.is_none() && self.wal.poisoned().is_none()
    }

    /// Does and charges one step of a job, if it has work.
    fn step_job(&mut self, job: Job) {
        match job {
            Job::Snapshots if self.may_checkpoint() => self.decode_snapshot(),
            Job::Checkpoints if self.may_checkpoint() => self.encode_checkpoint(),
            Job::Tables => self.checkpoints.maintain_tables(
                &mut self.replicas,
                &mut self.memory,
                &mut self.budget,
                &mut self.reads.top_scanned_keys,
            ),
            Job::Memory => self.reclaim_memory(),
            Job::Indexes => self.run_index_slice(),
            _ => {}
        }
    }

    fn reclaim_memory(&mut self) {
        let bytes = self.memory.reclaim(self.bytes_max_without_indexes(), &mut self.replicas);
        if bytes > 0 {
            self.budget.charge(Job::Memory, work_of_bytes(bytes));
            // A slice is larger when the store has grown. Writers pay for that, so they cannot outrun the defragmenter.
            self.budget.shift(Job::Memory, Job::Applying, work_of_bytes(bytes.saturating_sub(RECLAIM_BYTES_USUAL)));
        }
    }
}
