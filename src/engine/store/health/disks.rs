//! Disks that hang or are full, here and at other stores.

use std::collections::BTreeSet;

use dkc_mutant::mutant;
use dkc_types::ids::Micros;
use dkc_types::limits::LOG_STALL_MICROS_MAX;
use dkc_types::location::StoreLocation;

/// How long a store's disk must have had free space before other stores transfer leaderships to it again.
const DISK_SPACE_STABLE_MICROS: u64 = 5_000_000;
/// How long a wait for the log counts as recent.
const RECENT_MICROS: u64 = 10_000_000;
/// A stalled log accepts entries for this long. The leaders' windows limit their size.
const STALLED_ENTRIES_MICROS_MAX: u64 = 3 * LOG_STALL_MICROS_MAX;

/// What a store knows about its own disk and those of other stores.
pub(crate) struct DiskHealth {
    /// When the log last made progress, or had nothing to do.
    log_progress_at: Micros,
    /// The longest recent wait for the log, and when it ended.
    longest_wait_micros: u64,
    longest_wait_at: Micros,
    /// From this time on the disk counts as having room.
    full_until: Micros,
    /// Other stores that report a full disk.
    full_stores: BTreeSet<StoreLocation>,
}

impl DiskHealth {
    pub(crate) fn new(now: Micros) -> DiskHealth {
        DiskHealth {
            log_progress_at: now,
            longest_wait_micros: 0,
            longest_wait_at: now,
            full_until: Micros(0),
            full_stores: BTreeSet::new(),
        }
    }

    /// Notes the present state of the store's own disk. Called with each event.
    pub(crate) fn observe(&mut self, now: Micros, log_is_idle: bool, disk_full: bool) {
        if log_is_idle {
            self.log_progress_at = now;
        }
        if disk_full {
            self.full_until = now.plus(DISK_SPACE_STABLE_MICROS);
        }
    }

    /// More of the log has become durable.
    pub(crate) fn log_progressed(&mut self, now: Micros) {
        if self.log_waits_micros(now) >= self.recent_wait_micros(now) {
            self.longest_wait_micros = self.log_waits_micros(now);
            self.longest_wait_at = now;
        }
        self.log_progress_at = now;
    }

    /// How long the log has made no progress, in microseconds.
    pub(crate) fn log_waits_micros(&self, now: Micros) -> u64 {
        now.0 - self.log_progress_at.0
    }

    /// Whether the log has made no progress for too long. Answers would only queue up behind it.
    pub(crate) fn log_stalls(&self, now: Micros) -> bool {
        self.log_progress_at.plus(LOG_STALL_MICROS_MAX) < now
    }

    /// The longest wait for the log that has ended recently, in microseconds.
    pub(crate) fn recent_wait_micros(&self, now: Micros) -> u64 {
        if now < self.longest_wait_at.plus(RECENT_MICROS) { self.longest_wait_micros } else { 0 }
    }

    /// Whether the log is stalled, or was within the last seconds.
    pub(crate) fn has_stalled_lately(&self, now: Micros) -> bool {
        self.log_stalls(now) || self.recent_wait_micros(now) > LOG_STALL_MICROS_MAX
    }

    /// Whether an append is dropped because the log is stalled. Entries are accepted for longer: they would be sent
    /// again.
    pub(crate) fn drops_append(&self, now: Micros, has_entries: bool) -> bool {
        self.log_stalls(now) && (!has_entries || self.log_waits_micros(now) > STALLED_ENTRIES_MICROS_MAX)
    }

    /// Whether other stores should lead this store's groups: its disk is full, or was a moment ago. The delay keeps
    /// leaders from moving back and forth while a little room comes and goes.
    pub(crate) fn was_full_lately(&self, now: Micros) -> bool {
        now < self.full_until && !mutant!("full-disks-lead")
    }

    /// Another store reports whether its disk is full.
    pub(crate) fn note_full(&mut self, store: StoreLocation, disk_full: bool) {
        if disk_full {
            self.full_stores.insert(store);
        } else {
            self.full_stores.remove(&store);
        }
    }

    /// Whether another store has reported a full disk.
    pub(crate) fn is_full_at(&self, store: StoreLocation) -> bool {
        self.full_stores.contains(&store)
    }
}
