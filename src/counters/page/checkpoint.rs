//! Restores a page from a checkpoint. The page is built at its final size, so nothing is moved or grown on the way.

use super::{Page, Place, TableContext};
use crate::types::ids::Index;
use crate::types::limits::{DEADLINE_MILLIS_MAX, KEY_BYTES_MAX};
use crate::types::operation::KeyState;

impl Page {
    /// Builds a page of `keys` counters that was last changed at `changed`. No key is marked as a candidate.
    ///
    /// # Errors
    /// The counters cannot belong to such a page. All memory goes back to the pool.
    pub(in crate::counters) fn of_counters<'a>(
        shared: &TableContext,
        place: Place,
        changed: Index,
        keys: usize,
        counters: impl Iterator<Item = (&'a [u8], KeyState)>,
    ) -> Result<Page, &'static str> {
        if keys > shared.keys_max {
            return Err("a page has too many counters");
        }
        let mut page = Page::with_capacity(shared, place, changed, keys, shared.compressor.newest());
        let filled = page.fill(shared, counters);
        if filled.is_err() {
            page.release(&shared.pool);
        }
        filled.map(|()| page)
    }

    fn fill<'a>(
        &mut self,
        shared: &TableContext,
        counters: impl Iterator<Item = (&'a [u8], KeyState)>,
    ) -> Result<(), &'static str> {
        for (key, state) in counters {
            if key.is_empty() || key.len() > KEY_BYTES_MAX {
                return Err("a key is empty or too long");
            }
            if state.deadline.is_some_and(|deadline| deadline.0 > DEADLINE_MILLIS_MAX) {
                return Err("a deadline is too late");
            }
            let bits = shared.hashing.bits(self.subtable.is_some(), key);
            if (bits.position ^ self.prefix).leading_zeros() < self.depth {
                return Err("a key is in the wrong page");
            }
            if self.find(bits.index, key).is_some() {
                return Err("a page has a duplicate key");
            }
            // Table entries come in their original order and are not longer than they were, so with plain keys they need no more
            // blocks. Their codes may.
            if self.insert(shared, bits.index, key, state).is_none() {
                self.repack(shared, self.place(), None);
                self.insert(shared, bits.index, key, state).ok_or("a page is too large")?;
            }
        }
        Ok(())
    }
}
