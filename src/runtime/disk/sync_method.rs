//! Chooses how small appends are synced: by a write that syncs by itself (`RWF_DSYNC`), or by a write with a linked
//! fdatasync.
//!
//! `RWF_DSYNC` has one completion instead of two and needs no worker thread of the kernel. So small writes are 10 to 20
//! % faster, and the store wakes up once less: on three nodes that saves a fifth of a lone increment's processor time.
//! But the kernel finishes such a write in a work queue of the core that submitted it, and if something else keeps that
//! core busy, the write waits for a scheduler tick: 4 ms instead of 60 µs. Which one is faster depends on the machine and
//! on its other processes, so it is measured. The other method gets a short trial now and then, less often each time it
//! loses, and a bad trial ends with its first append. `RWF_DSYNC` wins even if it is a little slower, because it
//! saves a tenth of a busy store's processor time. Where it may not be durable ([`FileSystem`]), it is never tried.

use std::time::Duration;

use crate::runtime::file_system::FileSystem;
use crate::types::limits::{APPEND_TRIAL_EVERY_MAX, APPEND_TRIAL_EVERY_MIN, APPEND_TRIAL_LENGTH};

/// A trial ends at once if an append takes this many times longer than with the present method.
const BAD: u32 = 8;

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

/// The choice, and the measurements behind it.
#[derive(Debug)]
pub(super) struct SyncMethodChooser {
    /// Whether `RWF_DSYNC` may be tried.
    may_use_dsync: bool,
    current: SyncMethod,
    /// How long appends take with the present method: a moving average.
    time: Option<Duration>,
    /// The trial of the other method, if there is one: how many appends have ended, and how long they took together.
    trial: Option<(u32, Duration)>,
    until_trial: u32,
    trial_every: u32,
}

impl SyncMethodChooser {
    /// Without any measurements on this file system.
    pub(super) fn on(file_system: FileSystem) -> SyncMethodChooser {
        SyncMethodChooser {
            may_use_dsync: file_system == FileSystem::SyncsWrites,
            current: SyncMethod::LinkedSync,
            time: None,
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
        if self.until_trial == 0 && self.time.is_some() && self.may_use_dsync {
            self.trial = Some((0, Duration::ZERO));
        }
        self.current
    }

    /// Records how long an append took.
    pub(super) fn note(&mut self, method: SyncMethod, took: Duration) {
        if method == self.current {
            // The core may have become busy. Find out at once, and not after thousands of slow appends.
            if method == SyncMethod::SyncedWrite && self.time.is_some_and(|time| took > BAD * time) {
                self.until_trial = self.until_trial.min(1);
            }
            self.time = Some(self.time.map_or(took, |time| (15 * time + took) / 16));
            return;
        }
        let (Some((count, sum)), Some(time)) = (self.trial, self.time) else { return };
        let (count, sum) = (count + 1, sum + took);
        self.trial = Some((count, sum));
        if took > BAD * time {
            self.end_trial(None);
        } else if count == APPEND_TRIAL_LENGTH {
            let time_max = match method {
                SyncMethod::SyncedWrite => time * 5 / 4,
                // Well below the inverse, so that noise does not switch back and forth.
                SyncMethod::LinkedSync => time * 2 / 3,
            };
            self.end_trial(Some(sum / count).filter(|tried| *tried <= time_max));
        }
    }

    fn end_trial(&mut self, faster: Option<Duration>) {
        self.trial = None;
        match faster {
            Some(time) => {
                (self.current, self.time) = (self.current.other(), Some(time));
                self.trial_every = APPEND_TRIAL_EVERY_MIN;
            }
            None => self.trial_every = (2 * self.trial_every).min(APPEND_TRIAL_EVERY_MAX),
        }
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
    fn the_faster_way_is_found_and_left_again_when_it_is_no_longer() {
        let mut sync_method = SyncMethodChooser::on(FileSystem::SyncsWrites);
        let first = appends(&mut sync_method, 10_000, 100, 80);
        assert!(first > 9_000, "{first}");
        // Another process begins to keep the core busy.
        let then = appends(&mut sync_method, 10_000, 110, 4_000);
        assert!(then < 30, "{then}");
        let later = appends(&mut sync_method, 100_000, 110, 4_000);
        assert!(later < 20, "a lost trial is one append, and they become rare: {later}");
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

    /// It is faster only because nothing is synced.
    #[test]
    fn a_write_that_may_not_be_durable_is_never_tried() {
        for file_system in [FileSystem::Memory, FileSystem::Other] {
            assert_eq!(appends(&mut SyncMethodChooser::on(file_system), 100_000, 100, 10), 0, "{file_system:?}");
        }
    }
}
