//! Frees large tables page by page. Returning millions of blocks to the pool at once would stall the store.

use crate::Counters;

/// Memory that one slice frees, give or take a page.
const SLICE_BYTES: usize = 256 << 10;

/// Counters that nobody reads any more. Dropping them frees the rest at once.
pub struct DroppedCounters(Counters);

impl DroppedCounters {
    /// Frees nothing yet.
    #[must_use]
    pub fn new(mut counters: Counters) -> DroppedCounters {
        counters.forget_order();
        DroppedCounters(counters)
    }

    /// Bytes that are not freed yet.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.0.table.memory_bytes() as u64
    }

    /// Frees a few pages. Returns whether any are left.
    pub fn free_slice(&mut self) -> bool {
        let table = &mut self.0.table;
        let mut freed = 0;
        while freed < SLICE_BYTES
            && let Some(mut page) = table.pages.pop()
        {
            freed += page.heap_bytes();
            page.release(&table.shared);
        }
        table.page_bytes -= freed;
        !table.pages.is_empty() || table.hash_order.free(SLICE_BYTES)
    }
}
