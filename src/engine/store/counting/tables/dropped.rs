//! Tables that are gone. Freeing a large table at once would stall its store, so that is done in slices.

use super::Table;
use dkc_counters::event_ids::IdMap;
use dkc_counters::holds::HoldMap;
use dkc_counters::{DroppedCounters, FREED_BYTES_PER_WORK};
use dkc_types::limits::PAGE_KEYS_MAX;

/// Counters, event ids and holds that wait to be freed.
#[derive(Default)]
pub(crate) struct DroppedTables {
    counters: Vec<DroppedCounters>,
    ids: Vec<IdMap>,
    holds: Vec<HoldMap>,
}

impl DroppedTables {
    /// Takes the parts of a table. A small part is freed at once. Returns the work of that.
    pub(super) fn push(&mut self, Table { counters, ids, holds, .. }: Table) -> usize {
        let mut freed_bytes = self.keep_or_free(holds);
        if ids.page_count() > 1 {
            self.ids.push(ids);
        } else {
            freed_bytes += ids.memory_bytes();
        }
        if counters.len() > PAGE_KEYS_MAX as u64 {
            self.counters.push(DroppedCounters::new(counters));
        } else {
            freed_bytes += counters.memory_bytes();
        }
        work_of_freeing(freed_bytes)
    }

    /// The same for the holds of a table that stays.
    pub(super) fn push_holds(&mut self, holds: HoldMap) -> usize {
        work_of_freeing(self.keep_or_free(holds))
    }

    /// Returns the bytes that were freed at once.
    fn keep_or_free(&mut self, holds: HoldMap) -> u64 {
        if holds.len() > PAGE_KEYS_MAX as u64 {
            self.holds.push(holds);
            0
        } else {
            holds.memory_bytes()
        }
    }

    pub(super) fn append(&mut self, other: DroppedTables) {
        self.counters.extend(other.counters);
        self.ids.extend(other.ids);
        self.holds.extend(other.holds);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.counters.is_empty() && self.ids.is_empty() && self.holds.is_empty()
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        let maps = self.ids.iter().map(IdMap::memory_bytes).chain(self.holds.iter().map(HoldMap::memory_bytes));
        self.counters.iter().map(DroppedCounters::memory_bytes).chain(maps).sum()
    }

    /// Frees a few pages, and returns the work of that.
    pub(crate) fn free_slice(&mut self) -> usize {
        let bytes_before = self.memory_bytes();
        self.counters.pop_if(|counters| !counters.free_slice());
        self.ids.pop_if(|ids| !ids.free_slice());
        self.holds.pop_if(|holds| !holds.take_slice(|_| ()));
        work_of_freeing(bytes_before.saturating_sub(self.memory_bytes()))
    }
}

fn work_of_freeing(bytes: u64) -> usize {
    1 + bytes as usize / FREED_BYTES_PER_WORK
}
