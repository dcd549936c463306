//! The work budget of a turn. It bounds how long a request waits behind other work, whatever the number of keys, shards
//! and namespaces, and however large the backlog.
//!
//! Work is counted in one unit, a key touched. That is about 0.2 µs. No clock is read, so the simulator sees the same
//! turns as a server. Each job runs in *steps*: an entry, a page, one read. A step begins only while the budget is not
//! spent, so a turn exceeds its budget by one step at most. The budget decides when work is done, never its result.
//!
//! Jobs share the budget by deficit round robin (Shreedhar and Varghese, 1995). Each `Class` of jobs gets credit for
//! each turn, and pays for an overdraft in later turns. So bulk loads cannot starve checkpoints or sweeps, nor the
//! other way round.

use dkc_mutant::mutant;
use dkc_types::limits::SHORT_TURN_WORK_MAX;

/// Copying, hashing or compressing this many bytes is one unit of work.
const BYTES_PER_UNIT: usize = 128;
/// What any step costs besides its keys and bytes.
const STEP_WORK: usize = 8;
/// Each class but [`Class::Applying`] gets this fraction of a turn. Applying gets what they do not wait for.
const SHARE_DIVISOR: i64 = 4;
/// A large step begins only within this fraction of a turn.
const LARGE_STEP_DIVISOR: usize = 8;

/// Whether a turn is tuned for throughput or for latency.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TurnLength {
    /// The whole budget. A few long turns cost less than many short ones.
    Full,
    /// At most [`SHORT_TURN_WORK_MAX`], because light clients wait for the end of the turn.
    Short,
}

/// A kind of work that is done in steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Job {
    /// Applying committed entries, and the upkeep of tables that they wait for.
    Applying,
    /// TopK reads, reads by rank and by prefix, scans and range reads.
    LongReads,
    /// The search for expired keys and event ids, and the periodic maintenance of replicas.
    Sweeps,
    /// Decoding a snapshot that arrives.
    Snapshots,
    /// Encoding a checkpoint.
    Checkpoints,
    /// Upkeep, table scans for TopK, trends, repacking, dividing, and freeing dropped tables.
    Tables,
    /// Freeing dropped replicas, and defragmenting.
    Memory,
    /// Building and freeing ordered indexes.
    Indexes,
}

/// Jobs that have one share of the budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    Applying,
    LongReads,
    Sweeps,
    Background,
}

const CLASSES: usize = Class::Background as usize + 1;

impl Job {
    const ALL: [Job; 8] = [
        Job::Applying,
        Job::LongReads,
        Job::Sweeps,
        Job::Snapshots,
        Job::Checkpoints,
        Job::Tables,
        Job::Memory,
        Job::Indexes,
    ];

    /// Its name in logs.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Job::Applying => "applying",
            Job::LongReads => "long_reads",
            Job::Sweeps => "sweeps",
            Job::Snapshots => "snapshots",
            Job::Checkpoints => "checkpoints",
            Job::Tables => "tables",
            Job::Memory => "memory",
            Job::Indexes => "indexes",
        }
    }

    fn class(self) -> Class {
        match self {
            Job::Applying => Class::Applying,
            Job::LongReads => Class::LongReads,
            Job::Sweeps => Class::Sweeps,
            Job::Snapshots | Job::Checkpoints | Job::Tables | Job::Memory | Job::Indexes => Class::Background,
        }
    }
}

/// The work of copying, hashing or compressing these bytes.
pub(super) fn work_of_bytes(bytes: usize) -> usize {
    bytes / BYTES_PER_UNIT
}

/// What the jobs of a store may still do in this turn, and what they have done.
#[derive(Debug)]
pub struct WorkBudget {
    /// The budget of a turn that is not short.
    full_work_max: usize,
    work_max: usize,
    spent: usize,
    spent_by_job: [usize; Job::ALL.len()],
    largest_step: usize,
    is_paused: bool,
    /// By class. It is negative after an overdraft.
    credits: [i64; CLASSES],
}

impl Default for WorkBudget {
    /// No limit, for a store that runs without turns.
    fn default() -> WorkBudget {
        WorkBudget {
            full_work_max: usize::MAX,
            work_max: usize::MAX,
            spent: 0,
            spent_by_job: [0; Job::ALL.len()],
            largest_step: 0,
            is_paused: false,
            credits: [i64::MAX / 2; CLASSES],
        }
    }
}

impl WorkBudget {
    /// Begins a turn with this budget. `waits` says for each class whether it has work left from earlier turns.
    pub(super) fn begin_turn(&mut self, full_work_max: usize, length: TurnLength, waits: [bool; CLASSES]) {
        let work_max = match length {
            TurnLength::Full => full_work_max,
            TurnLength::Short => full_work_max.min(SHORT_TURN_WORK_MAX),
        };
        self.full_work_max = full_work_max;
        self.work_max = work_max;
        self.spent = 0;
        self.spent_by_job = [0; Job::ALL.len()];
        self.largest_step = 0;

        let whole = work_max as i64;
        let share = (whole / SHARE_DIVISOR).max(1);
        let others_waiting = waits[Class::Applying as usize + 1..].iter().filter(|waits| **waits).count() as i64;
        let mut shares = [share; CLASSES];
        shares[Class::Applying as usize] = (whole - others_waiting * share).max(share);

        // A class that waits keeps the credit that it could not use, because other classes had spent the turn.
        let mut can_work = false;
        for ((credit, share), waits) in self.credits.iter_mut().zip(shares).zip(waits) {
            *credit = (*credit + share).min(if waits { whole } else { share });
            can_work |= waits && *credit > 0;
        }

        // An overdraft matters only while another class needs the time. Otherwise the turn would be empty.
        if !can_work {
            self.credits = shares;
        }
    }

    /// While the budget is paused, no step begins.
    pub(super) fn set_paused(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
    }

    /// Whether a job may begin another step in this turn.
    #[inline]
    #[must_use]
    pub fn allows(&self, job: Job) -> bool {
        (self.spent < self.work_max && !self.is_paused && self.credits[job.class() as usize] > 0)
            || mutant!("steps-ignore-the-budget")
    }

    /// Whether a large step of upkeep may begin. Rewriting a page can take a whole budget, so it does not follow much
    /// applying or other work on tables. Other jobs do not count, or they could starve the entries that wait for the
    /// step.
    #[inline]
    pub(super) fn allows_large_step(&self) -> bool {
        let spent = self.spent_by_job[Job::Applying as usize] + self.spent_by_job[Job::Tables as usize];
        spent <= self.work_max / LARGE_STEP_DIVISOR
    }

    /// Charges a step that has ended.
    #[inline]
    pub(super) fn charge(&mut self, job: Job, work: usize) {
        let work = STEP_WORK + work;
        self.spent += work;
        self.spent_by_job[job as usize] += work;
        self.largest_step = self.largest_step.max(work);
        self.credits[job.class() as usize] -= work as i64;
    }

    /// Makes a job pay for work that it causes in later turns.
    pub(super) fn bill(&mut self, job: Job, work: usize) {
        self.credits[job.class() as usize] -= work as i64;
    }

    /// Lets another job pay for work that was charged to `job`.
    pub(super) fn shift(&mut self, job: Job, payer: Job, work: usize) {
        self.credits[job.class() as usize] += work as i64;
        self.bill(payer, work);
    }

    /// Whether this turn is short, because light clients wait for its end.
    pub(super) fn is_short(&self) -> bool {
        self.work_max < self.full_work_max
    }

    /// Whether a job has had a step in this turn.
    pub(super) fn has_run(&self, job: Job) -> bool {
        self.spent_by_job[job as usize] > 0
    }

    /// Whether the jobs are paused.
    pub(super) fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// As many bytes as take the work of this turn.
    pub(super) fn bytes_of_this_turn(&self) -> usize {
        self.work_max.saturating_mul(BYTES_PER_UNIT)
    }

    /// As many bytes as take the work of a full turn.
    pub(super) fn bytes_of_a_turn(&self) -> usize {
        self.full_work_max.saturating_mul(BYTES_PER_UNIT)
    }

    /// The work of this turn so far.
    #[must_use]
    pub fn spent(&self) -> usize {
        self.spent
    }

    /// The job that has done the most work in this turn, and that work.
    #[must_use]
    pub fn costliest_job(&self) -> Option<(Job, usize)> {
        Job::ALL.into_iter().zip(self.spent_by_job).filter(|(_, work)| *work > 0).max_by_key(|(_, work)| *work)
    }

    /// Whether this turn has exceeded its budget by no more than one step.
    #[must_use]
    pub fn is_kept(&self) -> bool {
        self.spent - self.largest_step < self.work_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TURN: usize = 4_096;
    const TURNS: usize = 1_000;
    const JOBS: [Job; CLASSES] = [Job::Applying, Job::LongReads, Job::Sweeps, Job::Checkpoints];

    /// Runs classes that always have work, in steps of these sizes; 0 is no work. Returns the percent of each.
    fn percents(steps: [usize; CLASSES]) -> [usize; CLASSES] {
        let mut budget = WorkBudget::default();
        let mut totals = [0; CLASSES];
        for _ in 0..TURNS {
            budget.begin_turn(TURN, TurnLength::Full, steps.map(|step| step > 0));
            for (class, job) in JOBS.into_iter().enumerate() {
                while steps[class] > 0 && budget.allows(job) {
                    budget.charge(job, steps[class] - STEP_WORK);
                    totals[class] += steps[class];
                }
            }
            assert!(budget.is_kept() && budget.spent() > 0, "{budget:?}");
        }
        let sum: usize = totals.iter().sum();
        totals.map(|total| (100 * total + sum / 2) / sum)
    }

    #[test]
    fn each_class_gets_its_share_whatever_the_size_of_its_steps() {
        assert_eq!(percents([100, 100, 100, 100]), [25, 25, 25, 25]);
        assert_eq!(percents([1_024, 0, 0, 300]), [75, 0, 0, 25]);
        assert_eq!(percents([0, 10_000, 0, 0]), [0, 100, 0, 0]);
        for steps in [[16_384, 0, 0, 100], [100, 0, 0, 16_384]] {
            let [applying, _, _, background] = percents(steps);
            assert!(applying >= 50 && background >= 15, "{steps:?}: {applying} and {background} percent");
        }
    }

    #[test]
    fn an_overdraft_is_forgiven_if_no_other_class_waits() {
        let mut budget = WorkBudget::default();
        budget.begin_turn(TURN, TurnLength::Full, [false; CLASSES]);
        budget.charge(Job::Applying, 100 * TURN);
        assert!(!budget.allows(Job::Checkpoints), "the turn is spent");
        assert_eq!(budget.costliest_job(), Some((Job::Applying, 100 * TURN + STEP_WORK)));

        budget.begin_turn(TURN, TurnLength::Full, [true, false, false, true]);
        assert_eq!((budget.allows(Job::Applying), budget.allows(Job::Checkpoints)), (false, true));
        budget.begin_turn(TURN, TurnLength::Full, [true, false, false, false]);
        assert!(budget.allows(Job::Applying));
    }

    #[test]
    fn a_second_step_beyond_the_budget_is_noticed() {
        let mut budget = WorkBudget::default();
        budget.begin_turn(TURN, TurnLength::Full, [false; CLASSES]);
        budget.charge(Job::Applying, TURN);
        assert!(budget.is_kept());
        budget.charge(Job::Tables, TURN);
        assert!(!budget.is_kept());
    }
}
