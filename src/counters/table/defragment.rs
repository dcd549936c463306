//! Moves the pages of a table towards the front of their pool.

use crate::Counters;

impl Counters {
    /// Moves the memory of a page to earlier free places in the pool, and returns its size. Only addresses change.
    /// Pages are numbered from 0; `None` after the last.
    pub fn defragment_page(&mut self, number: usize) -> Option<usize> {
        let page = self.table.pages.get_mut(number)?;
        page.defragment(&self.table.shared.pool);
        Some(page.heap_bytes())
    }
}
