//! Tells leaders the backlog of this store. Every frame of heartbeats has it, and waits for no fsync. A leader also
//! gets a frame at once if it sends entries to a congested store, and when that congestion ends.

use super::APPLIED_BYTES_PER_MICRO;
use crate::store::budget::WorkBudget;
use crate::store::peer::BacklogReport;
use dkc_types::location::StoreLocation;

/// The limit of the backlog is this fraction of the bytes of the present turn. That is 128 KiB, or one and a half turns
/// of short keys. With light clients it is 32 KiB.
const BACKLOG_LIMIT_DIVISOR: usize = 4;
/// That backlog keeps a core busy during a commit of this time. With slower commits the limit is higher, or the core
/// would idle.
const FAST_COMMIT_MICROS: u64 = 2_000;

#[derive(Default)]
pub(crate) struct BacklogReporter {
    /// As of the last applying.
    report: BacklogReport,
    /// The stores that have sent appends since the last frames.
    leaders: Vec<StoreLocation>,
    /// The stores that take this store for congested.
    warned: Vec<StoreLocation>,
}

impl BacklogReporter {
    /// Notes what is left after the store has applied as much as its budget allows.
    #[inline]
    pub(crate) fn measure(&mut self, backlog_bytes: usize, budget: &WorkBudget, commit_micros: u64) {
        let narrow = |bytes: usize| u32::try_from(bytes).unwrap_or(u32::MAX);
        let burst_bytes = commit_micros.saturating_sub(FAST_COMMIT_MICROS) * APPLIED_BYTES_PER_MICRO;
        let bytes_max = budget.bytes_of_this_turn() / BACKLOG_LIMIT_DIVISOR + burst_bytes as usize;
        self.report = BacklogReport { bytes: narrow(backlog_bytes), bytes_max: narrow(bytes_max) };
    }

    #[inline]
    pub(crate) fn is_congested(&self) -> bool {
        self.report.is_congested()
    }

    #[inline]
    pub(crate) fn note_append(&mut self, leader: StoreLocation) {
        if !self.leaders.contains(&leader) {
            self.leaders.push(leader);
        }
    }

    /// The stores that need a frame now, because what they know is out of date.
    #[inline]
    pub(crate) fn take_receivers(&mut self) -> impl Iterator<Item = StoreLocation> {
        if self.is_congested() {
            self.leaders.retain(|leader| !self.warned.contains(leader));
        } else {
            self.leaders.clear();
            self.leaders.append(&mut self.warned);
        }
        self.leaders.drain(..)
    }

    /// The report for a frame that leaves now.
    pub(crate) fn report_to(&mut self, to: StoreLocation) -> BacklogReport {
        if self.is_congested() && !self.warned.contains(&to) {
            self.warned.push(to);
        }
        self.report
    }
}
