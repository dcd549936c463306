//! A *purge* removes deleted keys from a store's files.
//!
//! Checkpoints usually follow the growth of the log. But a drop, a clear or an expired period is one small entry. In a
//! quiet cluster the keys would stay on disk, and each start would load them.
//!
//! So a purge is due when the state has shrunk to half of its peak, and has then kept its size for a while. A state
//! that grows again, as after the end of a short period, needs no purge.
//!
//! A purge writes about twice the state that is left, and zero-fills up to four log segments. The stores of a node
//! share a disk, and a clear shrinks all of them at once. So they take turns: each waits a fixed time longer than the
//! store before it.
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
use dkc_types::ids::{Micros, StoreId};
use dkc_types::limits::{PURGE_TURN_MICROS, PURGE_TURNS_MICROS_MAX, PURGE_WAIT_MICROS};
use dkc_wal::CheckpointFile;

/// A state has shrunk if it was this many times as large.
const SHRINK_FACTOR: u64 = 2;
/// It must also have lost this fraction of the log growth between two checkpoints. That is 1 MiB by default.
const SHRINK_MIN_DIVISOR: u64 = 256;
/// A state keeps its size if it changes by less than this fraction of its peak.
const STEADY_DIVISOR: u64 = 16;

/// When a store purges, after its state has shrunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PurgeDelay {
    /// How long the state has to keep its size. Then the purge is due.
    pub steady_micros: u64,
    /// How long a due purge waits for the store's turn, whatever happens to the size.
    pub turn_micros: u64,
}

impl PurgeDelay {
    /// The delay of a store in a node with this many stores.
    #[must_use]
    pub fn of_store(store: StoreId, stores: u16) -> PurgeDelay {
        let spacing_micros = PURGE_TURN_MICROS.min(PURGE_TURNS_MICROS_MAX / u64::from(stores.max(1)));
        PurgeDelay { steady_micros: PURGE_WAIT_MICROS, turn_micros: u64::from(store.0) * spacing_micros }
    }
}

/// Watches the size of a store's state.
pub(crate) struct PurgeTimer {
    shrink_bytes_min: u64,
    delay: PurgeDelay,
    /// The largest size since the last purge. The files may hold that much.
    peak_bytes: u64,
    /// While the state is small: when the purge is due, and the size that the state has to keep until then.
    due: Option<(Micros, u64)>,
    /// Once a purge is due: when it begins.
    turn_at: Option<Micros>,
}

impl PurgeTimer {
    /// `peak_bytes` is the largest state that the start has found in the files.
    pub(crate) fn new(config: CheckpointConfig, delay: PurgeDelay, peak_bytes: u64) -> PurgeTimer {
        let shrink_bytes_min = config.log_bytes / SHRINK_MIN_DIVISOR;
        PurgeTimer { shrink_bytes_min, delay, peak_bytes, due: None, turn_at: None }
    }

    /// Whether most of `earlier_bytes` was deleted, if `bytes` are left.
    pub(crate) fn has_shrunk(&self, earlier_bytes: u64, bytes: u64) -> bool {
        earlier_bytes > (SHRINK_FACTOR * bytes).max(bytes.saturating_add(self.shrink_bytes_min))
    }

    /// Notes the size of the state. Returns whether a purge has to begin now.
    pub(crate) fn observe(&mut self, now: Micros, bytes: u64) -> bool {
        if self.turn_at.is_none() && self.becomes_due(now, bytes) {
            self.turn_at = Some(now.plus(self.delay.turn_micros));
        }
        let begins = self.turn_at.take_if(|at| *at <= now).is_some();
        if begins {
            self.peak_bytes = bytes;
        }
        begins
    }

    /// Whether the state has shrunk, and has kept its size for long enough.
    fn becomes_due(&mut self, now: Micros, bytes: u64) -> bool {
        self.peak_bytes = self.peak_bytes.max(bytes);
        if !self.has_shrunk(self.peak_bytes, bytes) {
            self.due = None;
            return false;
        }

        // The wait begins again while keys are still being deleted, or come back.
        let steady = self.due.filter(|(_, before)| bytes.abs_diff(*before) <= self.peak_bytes / STEADY_DIVISOR);
        self.due = steady.or(Some((now.plus(self.delay.steady_micros), bytes)));
        self.due.take_if(|(at, _)| *at <= now).is_some()
    }

    /// When a purge becomes due or begins, if nothing changes.
    pub(crate) fn deadline(&self) -> Option<Micros> {
        self.turn_at.or(self.due.map(|(at, _)| at))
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

    const MIB: u64 = 1 << 20;
    const NEVER: [u64; 0] = [];

    /// The seconds of an hour at which purges begin, if the state has this size in each second.
    fn purges(bytes_at: impl Fn(u64) -> u64) -> Vec<u64> {
        purges_of(PurgeDelay::of_store(StoreId(0), 16), bytes_at)
    }

    fn purges_of(delay: PurgeDelay, bytes_at: impl Fn(u64) -> u64) -> Vec<u64> {
        let mut timer = PurgeTimer::new(CheckpointConfig::default(), delay, 0);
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
    fn the_stores_of_a_node_take_turns_within_five_minutes() {
        let cleared = |second| if second < 100 { 100 * MIB } else { 0 };
        let starts =
            |stores| (0..stores).flat_map(move |at| purges_of(PurgeDelay::of_store(StoreId(at), stores), cleared));
        assert!(starts(16).eq((160..).step_by(5).take(16)));
        let many: Vec<u64> = starts(256).collect();
        assert!(many.is_sorted_by(|one, next| one < next) && many[255] <= 160 + 300, "{many:?}");
    }

    #[test]
    fn changes_of_size_restart_the_minute_but_not_the_wait_for_the_turn() {
        let last = PurgeDelay::of_store(StoreId(15), 16);
        let swings_from = |start| {
            purges_of(last, |second| match second {
                0..100 => 100 * MIB,
                _ if second < start => 0,
                _ => second / 10 % 2 * 20 * MIB,
            })
        };
        assert_eq!(swings_from(170), [160 + 75]);
        assert_eq!(swings_from(150), NEVER);
        assert_eq!(purges_of(last, |second| second % 300 * MIB), NEVER, "short periods still cause none");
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
