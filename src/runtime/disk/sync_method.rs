//! Chooses how small appends are synced: by a write that syncs by itself (`RWF_DSYNC`), or by a write with a linked
//! fdatasync.
//!
//! `RWF_DSYNC` has one completion instead of two, so the store and the kernel's worker each wake up once less. But the
//! kernel finishes such a write in a work queue of the core that submitted it, and if something else keeps that core
//! busy, the write waits for a scheduler tick: 4 ms instead of 60 µs. Which one is faster depends on the machine and
//! on its other processes, so it is measured. The other method gets a short trial now and then, less often each time it
//! loses. Disks stall now and then with either method, so the slowest append of a series does not count, and a bad
//! trial ends with its second slow one. `RWF_DSYNC` wins even if it is a little slower, because it saves processor
//! time. Where it may not be durable ([`FileSystem`]), it is never tried.

use std::collections::VecDeque;
use std::time::Duration;

use crate::runtime::os::file_system::FileSystem;
use crate::types::limits::{APPEND_TRIAL_EVERY_MAX, APPEND_TRIAL_EVERY_MIN, APPEND_TRIAL_LENGTH};

/// An append is slow if it takes this many times longer than usual.
const SLOW_FACTOR: u32 = 8;

/// A method to make an append durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SyncMethod {
    /// A write with a linked fdatasync.
    LinkedSync,
    /// A write with `RWF_DSYNC`.
    SyncedWrite,
}

impl SyncMethod {
    fn other(self) -> SyncMethod {
        match self {
            SyncMethod::LinkedSync => SyncMethod::SyncedWrite,
            SyncMethod::SyncedWrite => SyncMethod::LinkedSync,
        }
    }
}

/// How long the last appends took, at most [`APPEND_TRIAL_LENGTH`].
#[derive(Debug, Default)]
struct Series(VecDeque<Duration>);

impl Series {
    fn push(&mut self, took: Duration) {
        if self.is_full() {
            self.0.pop_front();
        }
        self.0.push_back(took);
    }

    fn is_full(&self) -> bool {
        self.0.len() >= APPEND_TRIAL_LENGTH as usize
    }

    /// The mean without the slowest append.
    fn mean(&self) -> Duration {
        let slowest = self.0.iter().max().copied().unwrap_or_default();
        (self.0.iter().sum::<Duration>() - slowest) / (self.0.len() as u32).saturating_sub(1).max(1)
    }

    /// Whether several appends were slow, compared with this time.
    fn has_slow_ones(&self, usual: Duration) -> bool {
        self.0.iter().filter(|took| **took > SLOW_FACTOR * usual).count() > 1
    }
}

/// The choice, and the measurements behind it.
#[derive(Debug)]
pub(super) struct SyncMethodChooser {
    /// Whether `RWF_DSYNC` may be tried.
    may_use_dsync: bool,
    current: SyncMethod,
    /// The last appends with the present method.
    times: Series,
    /// Those of the trial of the other method, if there is one.
    trial: Option<Series>,
    until_trial: u32,
    trial_every: u32,
}

impl SyncMethodChooser {
    /// Without any measurements on this file system.
    pub(super) fn on(file_system: FileSystem) -> SyncMethodChooser {
        SyncMethodChooser {
            may_use_dsync: file_system == FileSystem::SyncsWrites,
            current: SyncMethod::LinkedSync,
            times: Series::default(),
            trial: None,
            until_trial: APPEND_TRIAL_EVERY_MIN,
            trial_every: APPEND_TRIAL_EVERY_MIN,
        }
    }

    /// The method for the next append.
    pub(super) fn choose(&mut self) -> SyncMethod {
        if self.trial.is_some() {
            return self.current.other();
        }
        self.until_trial = self.until_trial.saturating_sub(1);
        if self.until_trial == 0 && self.times.is_full() && self.may_use_dsync {
            self.trial = Some(Series::default());
        }
        self.current
    }

    /// Records how long an append took.
    pub(super) fn note(&mut self, method: SyncMethod, took: Duration) {
        if method == self.current {
            let fastest = self.times.0.iter().min().copied().unwrap_or(took);
            self.times.push(took);
            // The core may have become busy. Find out at once, and not after thousands of slow appends.
            if method == SyncMethod::SyncedWrite && took > SLOW_FACTOR * fastest && self.times.has_slow_ones(fastest) {
                self.until_trial = self.until_trial.min(1);
            }
            return;
        }
        let Some(trial) = &mut self.trial else { return };
        trial.push(took);
        let usual = self.times.mean();
        let time_max = match method {
            SyncMethod::SyncedWrite => usual * 5 / 4,
            // Well below the inverse, so that noise does not switch back and forth.
            SyncMethod::LinkedSync => usual * 2 / 3,
        };
        if trial.is_full() && trial.mean() <= time_max {
            self.current = method;
            self.times = std::mem::take(trial);
            self.trial_every = APPEND_TRIAL_EVERY_MIN;
        } else if trial.is_full() || trial.has_slow_ones(usual) {
            self.trial_every = (2 * self.trial_every).min(APPEND_TRIAL_EVERY_MAX);
        } else {
            return;
        }
        self.trial = None;
        self.until_trial = self.trial_every;
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::disk::sync_method::*;

    /// Makes appends that take this long; returns how many of them used `RWF_DSYNC`.
    fn appends(sync_method: &mut SyncMethodChooser, count: usize, linked: u64, synced: u64) -> usize {
        let mut chosen = 0;
        for _ in 0..count {
            let method = sync_method.choose();
            let micros = if method == SyncMethod::LinkedSync { linked } else { synced };
            chosen += usize::from(method == SyncMethod::SyncedWrite);
            sync_method.note(method, Duration::from_micros(micros));
        }
        chosen
    }

    #[test]
    fn the_faster_sync_method_is_chosen_and_dropped_when_it_slows_down() {
        let mut sync_method = SyncMethodChooser::on(FileSystem::SyncsWrites);
        let first = appends(&mut sync_method, 10_000, 100, 80);
        assert!(first > 9_000, "{first}");
        // Another process begins to keep the core busy.
        let then = appends(&mut sync_method, 10_000, 110, 4_000);
        assert!(then < 30, "{then}");
        let later = appends(&mut sync_method, 100_000, 110, 4_000);
        assert!(later < 20, "a lost trial is two appends, and they become rare: {later}");
    }

    #[test]
    fn if_both_are_alike_the_one_with_fewer_wake_ups_stays() {
        let mut sync_method = SyncMethodChooser::on(FileSystem::SyncsWrites);
        assert!(appends(&mut sync_method, 10_000, 100, 100) > 9_000);
        let left = 100_000 - appends(&mut sync_method, 100_000, 95, 100);
        assert!(left < 200, "{left}");
        // It has to be nearly as fast.
        let tried = appends(&mut SyncMethodChooser::on(FileSystem::SyncsWrites), 100_000, 100, 130);
        assert!(tried < 200, "{tried}");
    }

    #[test]
    fn stalls_of_the_disk_do_not_change_the_method() {
        let mut sync_method = SyncMethodChooser::on(FileSystem::SyncsWrites);
        appends(&mut sync_method, 1_000, 100, 100);
        let mut round = || appends(&mut sync_method, 1, 6_000, 6_000) + appends(&mut sync_method, 99, 100, 100);
        let left = 100_000 - (0..1_000).map(|_| round()).sum::<usize>();
        assert!(left < 200, "{left}");
    }

    /// It is faster only because nothing is synced.
    #[test]
    fn a_write_that_may_not_be_durable_is_never_tried() {
        for file_system in [FileSystem::Memory, FileSystem::Other] {
            assert_eq!(appends(&mut SyncMethodChooser::on(file_system), 100_000, 100, 10), 0, "{file_system:?}");
        }
    }
}
