//! A *purge* removes deleted keys from a store's files.
//!
//! Checkpoints usually follow the growth of the log. But a drop, a clear or an expired period is one small entry. In a
//! quiet cluster the keys would stay on disk, and each start would load them.
//!
//! So a purge is due when the state has shrunk to half of its peak, and has then kept its size for a while. A state
//! that grows again, as after the end of a short period, needs no purge. A purge writes about twice the state that is
//! left.
//!
//! ```text
//! 1. a marker file is created                           a start that finds it begins again at step 2
//! 2. the log abandons its segments                      wal/writer/abandon.rs
//! 3. every shard gets two new checkpoints               they replace the old ones, and release the segments
//! 4. the reserve is replaced                            it is an old checkpoint
//! 5. the marker is removed
//! ```

use super::CheckpointConfig;
use super::files::FileAction;
use crate::types::ids::Micros;
use crate::wal::CheckpointFile;

/// A state has shrunk if it was this many times as large.
const SHRINK_FACTOR: u64 = 2;
/// It must also have lost this fraction of the log growth between two checkpoints. That is 1 MiB by default.
const SHRINK_MIN_DIVISOR: u64 = 256;
/// A state keeps its size if it changes by less than this fraction of its peak.
const STEADY_DIVISOR: u64 = 16;

/// Watches the size of a store's state.
pub(crate) struct PurgeTimer {
    shrink_bytes_min: u64,
    wait_micros: u64,
    /// The largest size since the last purge. The files may hold that much.
    peak_bytes: u64,
    /// While the state is small: when the purge is due, and the size that the state has to keep until then.
    due: Option<(Micros, u64)>,
}

impl PurgeTimer {
    /// `peak_bytes` is the largest state that the start has found in the files.
    pub(crate) fn new(config: CheckpointConfig, wait_micros: u64, peak_bytes: u64) -> PurgeTimer {
        PurgeTimer { shrink_bytes_min: config.log_bytes / SHRINK_MIN_DIVISOR, wait_micros, peak_bytes, due: None }
    }

    /// Whether most of `earlier_bytes` was deleted, if `bytes` are left.
    pub(crate) fn has_shrunk(&self, earlier_bytes: u64, bytes: u64) -> bool {
        earlier_bytes > (SHRINK_FACTOR * bytes).max(bytes.saturating_add(self.shrink_bytes_min))
    }

    /// Notes the size of the state. Returns whether a purge has to begin now.
    pub(crate) fn observe(&mut self, now: Micros, bytes: u64) -> bool {
        self.peak_bytes = self.peak_bytes.max(bytes);
        if !self.has_shrunk(self.peak_bytes, bytes) {
            self.due = None;
            return false;
        }

        // The wait begins again while keys are still being deleted, or come back.
        let steady = self.due.filter(|(_, before)| bytes.abs_diff(*before) <= self.peak_bytes / STEADY_DIVISOR);
        self.due = steady.or(Some((now.plus(self.wait_micros), bytes)));
        let is_due = self.due.take_if(|(at, _)| *at <= now).is_some();
        if is_due {
            self.peak_bytes = bytes;
        }
        is_due
    }

    /// When a purge begins, if nothing changes.
    pub(crate) fn deadline(&self) -> Option<Micros> {
        self.due.map(|(at, _)| at)
    }
}

/// A purge that is under way.
#[derive(Clone, Copy)]
pub(super) struct Purge {
    pub(super) marker: CheckpointFile,
    pub(super) step: PurgeStep,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PurgeStep {
    CreateMarker,
    SyncMarker,
    SyncDirectory,
    /// Wait until no checkpoint and no segment from before the purge is needed.
    ReplaceFiles,
    ReplaceReserve,
}

impl Purge {
    /// The next operation that makes its marker durable, if any is left.
    pub(super) fn marker_action(self) -> Option<FileAction> {
        match self.step {
            PurgeStep::CreateMarker => Some(FileAction::Create { file: self.marker, from_reserve: false }),
            PurgeStep::SyncMarker => Some(FileAction::Sync { file: self.marker, bytes: 0 }),
            PurgeStep::SyncDirectory => Some(FileAction::SyncDirectory),
            PurgeStep::ReplaceFiles | PurgeStep::ReplaceReserve => None,
        }
    }

    /// That operation has ended. After a failure the purge goes on without a marker, because it may free a full disk.
    pub(super) fn marker_action_done(&mut self, is_ok: bool) {
        self.step = match self.step {
            PurgeStep::CreateMarker if is_ok => PurgeStep::SyncMarker,
            PurgeStep::SyncMarker if is_ok => PurgeStep::SyncDirectory,
            _ => PurgeStep::ReplaceFiles,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::limits::PURGE_WAIT_MICROS;

    const MIB: u64 = 1 << 20;
    const NEVER: [u64; 0] = [];

    /// The seconds of an hour at which purges begin, if the state has this size in each second.
    fn purges(bytes_at: impl Fn(u64) -> u64) -> Vec<u64> {
        let mut timer = PurgeTimer::new(CheckpointConfig::default(), PURGE_WAIT_MICROS, 0);
        (0..3_600).filter(|second| timer.observe(Micros(second * 1_000_000), bytes_at(*second))).collect()
    }

    #[test]
    fn a_purge_begins_a_minute_after_most_of_the_state_is_gone() {
        let falls = |from, to| purges(|second| if second < 100 { from } else { to });
        assert_eq!(falls(100 * MIB, 49 * MIB), [160]);
        assert_eq!(falls(100 * MIB, 51 * MIB), NEVER);
        assert_eq!(falls(MIB, 0), NEVER, "that is not worth a checkpoint");
    }

    #[test]
    fn a_long_deletion_causes_one_purge_after_its_end() {
        let purges = purges(|second| 300_u64.saturating_sub(second) * MIB);
        assert!(matches!(purges[..], [300..=360]), "{purges:?}");
    }

    #[test]
    fn short_periods_cause_no_purge() {
        for period in [10, 60, 300, 900] {
            assert_eq!(purges(|second| second % period * MIB), NEVER, "periods of {period} s");
        }
    }
}
