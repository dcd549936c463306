//! Key compression: when a table trains a symbol table, and which one a page takes.
//!
//! Compression is local to a replica, and invisible. Hashes, answers, scans and checkpoints have plain keys, and a page is full
//! by the size that it would have with plain keys ([`super::arena`]). So replicas may have different symbols, or none.
//!
//! **Pages.** All keys of a page are encoded with one symbol table, which the page keeps alive. A page changes to the newest
//! table when it is split or repacked, if that suits its keys. A growing page also tries the newest table twice per doubling,
//! and changes if that is much better. So no step encodes more than one page again.
//!
//! **Reviews.** Whenever an eighth of the keys is new, a sample is taken from a few pages. Half of it is their newest keys,
//! because the next keys will resemble them. If the newest table does as well on the sample as it did when it was chosen, the
//! review ends. Otherwise, and now and then in any case, another table is trained on one half of the sample, and both are compared on
//! the other half. The new one must be clearly better, because pages then encode all their keys again. Without a table that saves
//! a sixth, pages stay plain. Training takes 1 to 2 ms.

mod key_ref;
mod symbols;
#[cfg(test)]
mod tests;
mod training;

use std::rc::Rc;

use super::page::Page;
use crate::types::keys::PackedKeys;

pub use key_ref::KeyRef;
pub use symbols::{KEY_BUFFER, KeyBuffer, Symbols};

/// A review is due when this fraction of the keys is new.
const NEW_KEYS_DIVISOR: usize = 8;
/// A symbol table must save this fraction of the bytes of the keys.
const SAVING_DIVISOR: u64 = 6;
/// A review trains if the codes are longer than expected by this fraction.
const DRIFT_DIVISOR: u64 = 6;
/// A page is encoded again without a split if its codes are longer by this fraction than those of the newest symbol table.
const OUTDATED_DIVISOR: u64 = 3;
/// A new symbol table replaces the newest one if its codes are shorter by this fraction.
const IMPROVEMENT_DIVISOR: u64 = 16;
/// A table trains at the latest after this many new keys, or as many as it has.
const TRAINING_INTERVAL_KEYS: u64 = 1 << 20;
/// A sample comes from at least this many pages, if the table has them.
const SAMPLE_PAGES_MIN: usize = 4;
/// A sample comes from at most this many pages. Deletes can leave any number of empty ones.
const SAMPLE_PAGES_MAX: usize = 256;
/// How many of its keys a page encodes to find out whether the newest symbol table suits it.
const TRIAL_KEYS: usize = 32;

/// The thresholds of key compression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compression {
    /// A table that takes less memory with plain keys does not train.
    table_bytes_min: usize,
    /// New keys between two reviews, at least.
    review_keys_min: u64,
    /// The size of a sample.
    sample_bytes: usize,
    /// Whether every review makes a new symbol table, and every page takes it, however bad it is.
    is_restless: bool,
}

impl Compression {
    /// What servers use.
    pub const DEFAULT: Compression =
        Compression { table_bytes_min: 256 << 10, review_keys_min: 2_048, sample_bytes: 32 << 10, is_restless: false };

    /// For tests: a table of any size changes its symbols after every `keys` new keys.
    #[cfg(any(test, feature = "sim"))]
    #[must_use]
    pub const fn restless(keys: u64) -> Compression {
        Compression { table_bytes_min: 0, review_keys_min: keys, sample_bytes: 128, is_restless: true }
    }
}

/// The size of some keys, plain and as they would be stored.
#[derive(Clone, Copy, Debug)]
struct Sizes {
    plain: u64,
    stored: u64,
}

impl Sizes {
    const PLAIN: Sizes = Sizes { plain: 1, stored: 1 };

    fn of(keys: &[&[u8]], symbols: Option<&Symbols>) -> Sizes {
        let mut codes = KEY_BUFFER;
        let plain = keys.iter().map(|key| key.len() as u64).sum();
        let encoded = |symbols: &Symbols| keys.iter().map(|key| symbols.encode(key, &mut codes).len() as u64).sum();
        Sizes { plain, stored: symbols.map_or(plain, encoded) }
    }

    fn saves_enough(self) -> bool {
        self.stored + self.plain / SAVING_DIVISOR < self.plain
    }

    fn has_drifted_from(self, expected: Sizes) -> bool {
        self.stored * expected.plain * DRIFT_DIVISOR > expected.stored * self.plain * (DRIFT_DIVISOR + 1)
    }
}

/// The symbol tables of one hash table.
pub(super) struct Compressor {
    /// `None` if keys are not compressed.
    thresholds: Option<Compression>,
    /// The symbol table that pages take; `None` if they stay plain.
    newest: Option<Rc<Symbols>>,
    /// Earlier symbol tables that pages still use.
    older: Vec<Rc<Symbols>>,
    /// What `newest` made of the sample of the last training.
    expected: Sizes,
    /// Keys that were inserted so far.
    inserted: u64,
    /// The value of `inserted` at which the next review is due.
    review_at: u64,
    /// The value of `inserted` from which a review trains in any case; 0 before the first training.
    training_at: u64,
}

impl Compressor {
    pub(super) fn new(thresholds: Option<Compression>) -> Compressor {
        Compressor {
            thresholds,
            newest: None,
            older: Vec::new(),
            expected: Sizes::PLAIN,
            inserted: 0,
            review_at: thresholds.map_or(u64::MAX, |thresholds| thresholds.review_keys_min),
            training_at: 0,
        }
    }

    /// The symbol table for a new page.
    pub(super) fn newest(&self) -> Option<Rc<Symbols>> {
        self.newest.clone()
    }

    /// Bytes allocated.
    pub(super) fn heap_bytes(&self) -> usize {
        self.tables().count() * size_of::<Symbols>() + self.older.capacity() * size_of::<Rc<Symbols>>()
    }

    fn tables(&self) -> impl Iterator<Item = &Rc<Symbols>> {
        self.newest.iter().chain(&self.older)
    }

    /// Counts a new key. Returns whether a review is due.
    #[inline]
    pub(super) fn count_new_key(&mut self) -> bool {
        self.inserted += 1;
        self.inserted >= self.review_at
    }

    /// Counts the keys of a page from a checkpoint. The pages so far take `bytes`. Returns whether the first review is due.
    pub(super) fn count_restored_keys(&mut self, keys: u64, bytes: usize) -> bool {
        self.inserted += keys;
        self.training_at == 0 && self.thresholds.is_some_and(|thresholds| bytes >= thresholds.table_bytes_min)
    }

    /// All pages of a checkpoint are restored. If it has trained on them, that counts for all `keys`.
    pub(super) fn end_restore(&mut self, keys: u64) {
        self.schedule_review(keys);
        if self.training_at > 0 {
            self.schedule_training(keys);
        }
    }

    fn schedule_review(&mut self, keys: u64) {
        if let Some(thresholds) = self.thresholds {
            let interval = if thresholds.is_restless { 0 } else { keys / NEW_KEYS_DIVISOR as u64 };
            self.review_at = self.inserted + interval.max(thresholds.review_keys_min);
        }
    }

    fn schedule_training(&mut self, keys: u64) {
        self.training_at = self.inserted + (3 * self.inserted).clamp(1, keys.max(TRAINING_INTERVAL_KEYS));
    }

    /// Reviews the newest symbol table, for a table of `keys` keys that would take `plain_bytes` without compression.
    #[cold]
    pub(super) fn review(&mut self, pages: &[Page], keys: u64, plain_bytes: usize) {
        let Some(thresholds) = self.thresholds else { return };
        self.schedule_review(keys);
        let must_train = self.inserted >= self.training_at || thresholds.is_restless;
        if plain_bytes < thresholds.table_bytes_min || self.newest.is_none() && !must_train {
            return;
        }
        let sample = sample(pages, self.inserted as usize, thresholds.sample_bytes);
        let half = |first| sample.iter().skip(first).step_by(2).collect::<Vec<_>>();
        let trial = half(1);
        let present = Sizes::of(&trial, self.newest.as_deref());
        if !must_train && !present.has_drifted_from(self.expected) {
            return;
        }
        self.schedule_training(keys);
        let trained = Symbols::train(&half(0));
        let new = Sizes::of(&trial, Some(&trained));
        let is_better = new.saves_enough() && new.stored + new.stored / IMPROVEMENT_DIVISOR < present.stored;
        if is_better || thresholds.is_restless {
            self.replace_newest(Some(trained), new);
        } else if present.saves_enough() {
            self.expected = present;
        } else {
            self.replace_newest(None, Sizes::PLAIN);
        }
    }

    fn replace_newest(&mut self, symbols: Option<Symbols>, expected: Sizes) {
        self.older.extend(std::mem::replace(&mut self.newest, symbols.map(Rc::new)));
        self.expected = expected;
        self.free_unused();
    }

    /// Frees the older symbol tables that no page uses.
    pub(super) fn free_unused(&mut self) {
        self.older.retain(|symbols| Rc::strong_count(symbols) > 1);
    }

    /// The symbol table for a page that is about to be split or repacked. It is the newest one, unless the page's own is
    /// clearly better for its keys.
    pub(super) fn choose_for(&self, page: &Page) -> Option<Rc<Symbols>> {
        let keeps_own = self.trial(page).is_some_and(|(own, newest)| own + own / IMPROVEMENT_DIVISOR < newest);
        if keeps_own && !self.is_restless() { page.symbols().cloned() } else { self.newest() }
    }

    /// Whether to recompress a page now, because the newest symbol table compresses its keys much better.
    pub(super) fn is_outdated(&self, page: &Page) -> bool {
        let is_much_better = |(own, newest)| newest + newest / OUTDATED_DIVISOR < own || self.is_restless();
        self.newest.is_some() && self.trial(page).is_some_and(is_much_better)
    }

    /// The size of some keys of a page as they are stored, and with the newest symbol table. `None` if the page has that table.
    fn trial(&self, page: &Page) -> Option<(u64, u64)> {
        if page.symbols().map(Rc::as_ptr) == self.newest.as_ref().map(Rc::as_ptr) {
            return None;
        }
        let (mut buffer, mut codes) = (KEY_BUFFER, KEY_BUFFER);
        let (mut own, mut newest) = (0, 0);
        for stored in page.offsets().step_by(1 + page.len() / TRIAL_KEYS).map(|offset| page.key(offset)) {
            let key = stored.decode(&mut buffer);
            own += stored.stored_len() as u64;
            newest += self.newest.as_ref().map_or(key.len(), |symbols| symbols.encode(key, &mut codes).len()) as u64;
        }
        Some((own, newest))
    }

    fn is_restless(&self) -> bool {
        self.thresholds.is_some_and(|thresholds| thresholds.is_restless)
    }

    /// The same state with copies of the symbol tables, for the second child of a split. So each table has one owner, which
    /// counts its memory.
    pub(super) fn duplicate(&self) -> Compressor {
        let copy = |symbols: &Rc<Symbols>| Rc::new(Symbols::clone(symbols));
        Compressor { newest: self.newest.as_ref().map(copy), older: self.older.iter().map(copy).collect(), ..*self }
    }

    /// Makes a page that uses a symbol table of `original` use its copy. This is a [`Compressor::duplicate`] of `original`.
    pub(super) fn adopt(&self, original: &Compressor, page: &mut Page) {
        let Some(used) = page.symbols() else { return };
        let pair = original.tables().zip(self.tables()).find(|(original, _)| Rc::ptr_eq(original, used));
        let (_, copy) = pair.expect("a page uses a symbol table of its hash table");
        page.replace_symbols(Rc::clone(copy));
    }

    /// Checks that the symbol tables are those of the pages, and panics if they are not.
    pub(super) fn invariants(&self, pages: &[Page]) {
        let used = || pages.iter().filter_map(Page::symbols);
        assert!(used().all(|used| self.tables().any(|own| Rc::ptr_eq(own, used))), "all symbol tables are counted");
        assert!(self.older.iter().all(|old| used().any(|used| Rc::ptr_eq(old, used))), "unused tables are freed");
    }
}

/// About `bytes` of keys from the pages, beginning with any page. Pages are selected by hashes, so each is a fair sample. Half
/// of the keys are from the ends of the arenas, where the newest are.
fn sample(pages: &[Page], first: usize, bytes: usize) -> PackedKeys {
    let (mut sample, mut buffer) = (PackedKeys::default(), KEY_BUFFER);
    let share = bytes / pages.len().clamp(1, SAMPLE_PAGES_MIN);
    for page in (first..).take(pages.len().min(SAMPLE_PAGES_MAX)).map(|number| &pages[number % pages.len()]) {
        let new = page.len().div_ceil(NEW_KEYS_DIVISOR);
        let stride = 1 + 2 * page.plain_bytes() / NEW_KEYS_DIVISOR / share;
        let mut add = |offset| sample.push(page.key(offset).decode(&mut buffer));
        page.offsets().take(page.len() - new).step_by(stride * (NEW_KEYS_DIVISOR - 1)).for_each(&mut add);
        page.offsets().skip(page.len() - new).step_by(stride).for_each(&mut add);
        if sample.bytes.len() >= bytes {
            break;
        }
    }
    sample
}
