//! What a shard knows of its tables without visiting them. There may be thousands.

use std::collections::BTreeSet;

use super::Table;
use dkc_counters::Counters;
use dkc_types::namespace::TableKey;

/// The size of a table, or of several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sizes {
    /// Memory in use.
    pub(crate) bytes: u64,
    /// How much more that would be without compression.
    pub(crate) saved_bytes: u64,
    pub(crate) keys: u64,
    /// Keys with a deadline.
    pub(crate) deadlines: u64,
    pub(crate) ids: u64,
    /// The part of `bytes` that event ids take.
    pub(crate) id_bytes: u64,
    pub(crate) holds: u64,
    /// The part of `bytes` that holds take.
    pub(crate) hold_bytes: u64,
}

impl Sizes {
    pub(super) fn of(table: &Table) -> Sizes {
        let Table { counters, ids, holds, .. } = table;
        Sizes {
            bytes: table.memory_bytes(),
            saved_bytes: counters.saved_bytes(),
            keys: counters.len(),
            deadlines: counters.deadline_count(),
            ids: ids.len(),
            id_bytes: ids.memory_bytes(),
            holds: holds.len(),
            hold_bytes: holds.memory_bytes(),
        }
    }

    /// Combines each size with the same size of `other`.
    pub(super) fn zip(self, other: Sizes, combine: impl Fn(u64, u64) -> u64) -> Sizes {
        Sizes {
            bytes: combine(self.bytes, other.bytes),
            saved_bytes: combine(self.saved_bytes, other.saved_bytes),
            keys: combine(self.keys, other.keys),
            deadlines: combine(self.deadlines, other.deadlines),
            ids: combine(self.ids, other.ids),
            id_bytes: combine(self.id_bytes, other.id_bytes),
            holds: combine(self.holds, other.holds),
            hold_bytes: combine(self.hold_bytes, other.hold_bytes),
        }
    }

    /// Replaces one term of a sum.
    pub(super) fn replace(&mut self, old: Sizes, new: Sizes) {
        self.bytes = self.bytes - old.bytes + new.bytes;
        self.saved_bytes = self.saved_bytes - old.saved_bytes + new.saved_bytes;
        self.keys = self.keys - old.keys + new.keys;
        self.deadlines = self.deadlines - old.deadlines + new.deadlines;
        self.ids = self.ids - old.ids + new.ids;
        self.id_bytes = self.id_bytes - old.id_bytes + new.id_bytes;
        self.holds = self.holds - old.holds + new.holds;
        self.hold_bytes = self.hold_bytes - old.hold_bytes + new.hold_bytes;
    }
}

/// The tables that need attention. Not part of the replicated state.
#[derive(Default)]
pub(super) struct Marks {
    /// Keys have deadlines.
    pub(super) expiring: BTreeSet<TableKey>,
    /// Keys have holds.
    pub(super) with_holds: BTreeSet<TableKey>,
    /// The last entry has made upkeep due.
    pub(super) with_upkeep: BTreeSet<TableKey>,
    /// Pages wait to be repacked.
    pub(super) fragmented: BTreeSet<TableKey>,
    /// A table scan or a compaction of the TopK candidates is under way.
    pub(super) scanning: BTreeSet<TableKey>,
    /// The trends have deferred work.
    pub(super) with_trend_work: BTreeSet<TableKey>,
    /// That work includes a merge.
    pub(super) merging: BTreeSet<TableKey>,
}

impl Marks {
    /// Notes the state of a table. `None` if it is gone.
    pub(super) fn note(&mut self, key: TableKey, table: Option<&Table>) {
        if table.is_some_and(|table| !table.holds.is_empty()) {
            self.with_holds.insert(key);
        } else if !self.with_holds.is_empty() {
            self.with_holds.remove(&key);
        }

        let counters = table.map(|table| &table.counters);
        let mark = |set: &mut BTreeSet<TableKey>, holds: fn(&Counters) -> bool| {
            if counters.is_some_and(holds) { set.insert(key) } else { set.remove(&key) }
        };
        mark(&mut self.expiring, |counters| counters.deadline_count() > 0);
        mark(&mut self.with_upkeep, Counters::needs_upkeep);
        mark(&mut self.fragmented, Counters::needs_repack);
        mark(&mut self.scanning, Counters::needs_maintenance);
        mark(&mut self.with_trend_work, Counters::has_trend_work);
        mark(&mut self.merging, Counters::is_merging_trends);
    }
}
