//! Tables that are gone. Freeing a large table at once would stall its store, so that is done in slices.

use crate::counters::event_ids::IdMap;
use crate::counters::{Counters, DroppedCounters};
use crate::types::limits::PAGE_KEYS_MAX;

/// Counters and event ids that wait to be freed.
#[derive(Default)]
pub(crate) struct DroppedTables {
    counters: Vec<DroppedCounters>,
    ids: Vec<IdMap>,
}

impl DroppedTables {
    /// Takes the parts of a table. A small part is freed at once.
    pub(super) fn push(&mut self, counters: Counters, ids: IdMap) {
        if ids.page_count() > 1 {
            self.ids.push(ids);
        }
        if counters.len() > PAGE_KEYS_MAX as u64 {
            self.counters.push(DroppedCounters::new(counters));
        }
    }

    pub(super) fn append(&mut self, other: DroppedTables) {
        self.counters.extend(other.counters);
        self.ids.extend(other.ids);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.counters.is_empty() && self.ids.is_empty()
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.counters.iter().map(DroppedCounters::memory_bytes).chain(self.ids.iter().map(IdMap::memory_bytes)).sum()
    }

    /// Frees a few pages.
    pub(crate) fn free_slice(&mut self) {
        self.counters.pop_if(|counters| !counters.free_slice());
        self.ids.pop_if(|ids| !ids.free_slice());
    }
}
