//! Saves a page as an image, and restores a page from a checkpoint. It is built at its final size, so nothing is moved
//! or grown on the way. No restored key is marked as a candidate.

use std::rc::Rc;

use super::{Page, PagePlace, TableContext};
use crate::EntryState;
use crate::archive::{ArchivedPageImage, PageImage};
use crate::compression::Symbols;
use dkc_types::ids::Index;
use dkc_types::limits::{DEADLINE_MILLIS_MAX, KEY_BYTES_MAX};

impl Page {
    /// Copies the page into an image. Returns false if it has to be saved with plain keys.
    pub(crate) fn save_image(&self, image: &mut PageImage) -> bool {
        image.position = self.prefix;
        image.depth = self.depth;
        image.keys = self.len() as u32;

        // The disk reserve goes by the memory with plain keys. With its symbols, a very small page can exceed that.
        let bytes_max = self.heap_bytes() + self.saved_bytes();
        self.subtable.is_none() && self.arena.save_image(image) && image.symbols.len() + image.blocks.len() <= bytes_max
    }

    /// Builds a page of `keys` counters that was last changed at `changed`.
    ///
    /// # Errors
    /// The counters cannot belong to such a page.
    pub(crate) fn of_counters<'a>(
        shared: &TableContext,
        place: PagePlace,
        changed: Index,
        keys: usize,
        mut counters: impl Iterator<Item = Result<(&'a [u8], EntryState), &'static str>>,
    ) -> Result<Page, &'static str> {
        Page::filled(shared, place, changed, keys, shared.compressor.newest(), |page| {
            counters.try_for_each(|counter| {
                let (key, state) = counter?;
                page.restore_key(shared, page.check_key(shared, key, state)?, key, state)
            })
        })
    }

    /// Builds the page of an image. `each` gets every plain key and its state, and may refuse it.
    ///
    /// # Errors
    /// The image is malformed, or its counters cannot belong to such a page.
    pub(crate) fn of_image(
        shared: &TableContext,
        place: PagePlace,
        image: &ArchivedPageImage,
        mut each: impl FnMut(&[u8], EntryState) -> Result<(), &'static str>,
    ) -> Result<Page, &'static str> {
        let changed = Index(image.applied.to_native());
        let keys = image.keys.to_native() as usize;
        let symbols = Symbols::load(&image.symbols)?;
        Page::filled(shared, place, changed, keys, shared.compressor.adopt(&symbols), |page| {
            image.read_entries(&symbols, |key, state, entry| {
                each(key, state)?;
                let index_hash = page.check_key(shared, key, state)?;
                if page.symbols().is_some()
                    && let Some(offset) = page.arena.push_image_entry(&shared.pool, entry, key.len(), state)
                {
                    page.add_to_index(shared, index_hash, offset);
                    page.add_to_sums(offset, state);
                    return Ok(());
                }
                page.restore_key(shared, index_hash, key, state)
            })
        })
    }

    /// A new page for `keys` keys, after `fill`. If that fails, all memory goes back to the pool.
    fn filled(
        shared: &TableContext,
        place: PagePlace,
        changed: Index,
        keys: usize,
        symbols: Option<Rc<Symbols>>,
        fill: impl FnOnce(&mut Page) -> Result<(), &'static str>,
    ) -> Result<Page, &'static str> {
        let mut page = Page::with_capacity(shared, place, changed, keys.min(shared.keys_max), symbols);
        let filled = if keys > shared.keys_max { Err("a page has too many counters") } else { fill(&mut page) };
        if filled.is_err() {
            page.release(shared);
        }
        filled.map(|()| page)
    }

    /// Checks that a counter can be added to the page, and returns its index hash.
    #[inline(always)]
    fn check_key(&self, shared: &TableContext, key: &[u8], state: EntryState) -> Result<u64, &'static str> {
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
        Ok(bits.index)
    }

    /// Adds a checked counter by its plain key.
    fn restore_key(
        &mut self,
        shared: &TableContext,
        index_hash: u64,
        key: &[u8],
        state: EntryState,
    ) -> Result<(), &'static str> {
        // Table entries come in their original order and are not longer than they were, so with plain keys they need no
        // more blocks. Their codes may.
        if self.insert(shared, index_hash, key, state).is_none() {
            self.repack(shared, self.place(), None);
            self.insert(shared, index_hash, key, state).ok_or("a page is too large")?;
        }
        Ok(())
    }
}
