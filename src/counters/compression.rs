//! Key compression: when a symbol table is trained, and which symbol table a page takes.
//!
//! Compression is local to a store, and invisible. Hashes, answers and scans have plain keys, and a page is full by the
//! size that it would have with plain keys ([`super::arena`]). So replicas may have different symbols, or none. The
//! hash tables of a namespace in one store share their symbol tables and reviews ([`shared`]).
//!
//! **Pages.** All keys of a page are encoded with one symbol table, which the page keeps alive. A page changes to the
//! newest table when it is split or repacked, if that suits its keys. A growing page also tries the newest table twice
//! per doubling, and changes if that is much better. So no step encodes more than one page again. A shard split changes
//! no symbols.
//!
//! **Reviews.** When a hash table gets a key, and the namespace has got an eighth of that table's keys since its last
//! review, a sample is taken from one page, and from a few if that shows a change. Half of it is their newest keys,
//! because the next keys will resemble them. If the newest table does as well on the sample as it did when it was
//! chosen, the review ends. Otherwise, and now and then in any case, another table is trained on one half of the
//! sample, and both are compared on the other half. The new one must be clearly better, because pages then encode all
//! their keys again. Without a table that saves a sixth, pages stay plain. Training takes 1 to 2 ms, so a large
//! namespace spreads the rounds over its next new keys.

mod key_ref;
mod shared;
mod symbols;
#[cfg(test)]
mod tests;
mod training;

use std::rc::Rc;

use super::page::Page;
use super::pool::Pool;
use super::work::{Meter, REVIEWED_BYTES_PER_WORK, TRAINED_BYTES_PER_WORK, VISITED_KEYS_PER_WORK};
use dkc_mutant::mutant;
use dkc_types::keys::PackedKeys;
use dkc_types::limits::ENTRY_KEYS_TARGET;
use shared::{NamespaceSymbols, Reviews};
use training::ROUNDS;

pub use key_ref::KeyRef;
pub(super) use shared::SymbolStore;
pub use symbols::{KEY_BUFFER, KeyBuffer, Symbols};

/// A review is due when this fraction of the keys is new.
const NEW_KEYS_DIVISOR: usize = 8;
/// A symbol table must save this fraction of the bytes of the keys.
const SAVING_DIVISOR: u64 = 6;
/// A review trains if the codes are longer than expected by this fraction.
const DRIFT_DIVISOR: u64 = 6;
/// A page is encoded again without a split if its codes are longer by this fraction than those of the newest symbol
/// table.
const OUTDATED_DIVISOR: u64 = 3;
/// A new symbol table replaces the newest one if its codes are shorter by this fraction.
const IMPROVEMENT_DIVISOR: u64 = 16;
/// A namespace trains at the latest after this many new keys, or as many as the reviewed table has.
const TRAINING_INTERVAL_KEYS: u64 = 1 << 20;
/// The same while its keys are plain. Then no drift shows that they have changed.
const PLAIN_TRAINING_INTERVAL_KEYS: u64 = 1 << 15;
/// A namespace that would take this much memory with plain keys trains in steps.
const STEPWISE_NAMESPACE_BYTES_MIN: usize = 2 << 20;
/// New keys between two steps of a training. So a log entry of the usual size has one step at most.
const TRAINING_STEP_KEYS: u64 = ENTRY_KEYS_TARGET as u64;
/// A sample comes from at least this many pages, if the table has them.
const SAMPLE_PAGES_MIN: usize = 4;
/// A sample comes from at most this many pages. Deletes can leave any number of empty ones.
const SAMPLE_PAGES_MAX: usize = 256;
/// How many of its keys a page encodes to find out whether the newest symbol table suits it.
const TRIAL_KEYS: usize = 32;
/// A server's store keeps plain keys while its tables take less than this. Decoding would add a quarter to the
/// instructions of a batch, and save little memory.
const PLAIN_STORE_BYTES_MAX: u64 = 1 << 20;
/// The same limit as a fraction of the store's memory limit. The lower limit applies.
const PLAIN_STORE_DIVISOR: u64 = 32;

/// The thresholds of key compression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compression {
    /// A store whose tables take less memory does not train.
    store_bytes_min: usize,
    /// A namespace that takes less of the store's memory with plain keys does not train. The new keys between two
    /// reviews have at least this size, too.
    namespace_bytes_min: usize,
    /// A smaller table has too few keys for a sample.
    table_bytes_min: usize,
    /// New keys between two reviews, at least.
    review_keys_min: u64,
    /// The size of a sample.
    sample_bytes: usize,
    /// Whether every review makes a new symbol table, and every page takes it, however bad it is.
    is_restless: bool,
}

impl Compression {
    /// The thresholds for namespaces and tables, in a store of any size.
    pub const DEFAULT: Compression = Compression {
        store_bytes_min: 0,
        namespace_bytes_min: 64 << 10,
        table_bytes_min: 4 << 10,
        review_keys_min: 256,
        sample_bytes: 32 << 10,
        is_restless: false,
    };

    /// What a server uses for a store with this memory limit.
    #[must_use]
    pub fn for_store(memory_bytes_max: u64) -> Compression {
        let store_bytes_min = (memory_bytes_max / PLAIN_STORE_DIVISOR).min(PLAIN_STORE_BYTES_MAX) as usize;
        Compression { store_bytes_min, ..Compression::DEFAULT }
    }

    /// For tests: a table of any size changes its symbols after every `keys` new keys.
    #[cfg(any(test, feature = "sim"))]
    #[must_use]
    pub const fn restless(keys: u64) -> Compression {
        Compression {
            store_bytes_min: 0,
            namespace_bytes_min: 0,
            table_bytes_min: 0,
            review_keys_min: keys,
            sample_bytes: 128,
            is_restless: true,
        }
    }
}

/// The size of some keys, plain and as they would be stored.
#[derive(Clone, Copy, Debug, Default)]
struct Sizes {
    plain: u64,
    stored: u64,
}

impl Sizes {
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

/// How many bytes a few keys of a page take in each of two encodings.
#[derive(Clone, Copy)]
struct Trial {
    /// As the page stores them.
    own: u64,
    /// With the newest symbol table.
    newest: u64,
}

/// A symbol table that is being trained on one half of a sample.
struct Training {
    sample: PackedKeys,
    symbols: Symbols,
    /// The rounds that are done.
    rounds: usize,
}

impl Training {
    fn run_round(&mut self, meter: &Meter) {
        let (symbols, bytes) = self.symbols.train_round(&half(&self.sample, 0), self.rounds);
        meter.charge(bytes / TRAINED_BYTES_PER_WORK);
        self.symbols = symbols;
        self.rounds += 1;
    }

    fn memory_bytes(&self) -> usize {
        size_of::<Training>() + self.sample.size_bytes()
    }
}

/// Every second key of a sample.
fn half(sample: &PackedKeys, first: usize) -> Vec<&[u8]> {
    sample.iter().skip(first).step_by(2).collect()
}

/// Chooses the symbol tables for the pages of one hash table.
pub(super) struct Compressor {
    /// `None` if keys are not compressed.
    thresholds: Option<Compression>,
    namespace: Rc<NamespaceSymbols>,
}

impl Compressor {
    /// For a hash table of the namespace with this routing seed.
    pub(super) fn new(store: &SymbolStore, routing_seed: u64, thresholds: Option<Compression>) -> Compressor {
        Compressor { thresholds, namespace: store.of_namespace(routing_seed) }
    }

    /// `None` if keys are not compressed.
    pub(super) fn thresholds(&self) -> Option<Compression> {
        self.thresholds
    }

    /// The symbol table for a new page.
    pub(super) fn newest(&self) -> Option<Rc<Symbols>> {
        self.thresholds.and_then(|_| self.namespace.newest())
    }

    /// The symbol table for a page whose image has these symbols; `None` if keys are not compressed. Until the
    /// namespace has trained, other pages take it too.
    pub(super) fn adopt(&self, symbols: &Symbols) -> Option<Rc<Symbols>> {
        self.thresholds?;
        if let Some(newest) = self.newest()
            && mutant!("images-take-the-newest-symbols")
        {
            return Some(newest);
        }
        let shared = self.namespace.intern(symbols);
        if self.namespace.reviews.borrow().trained_at == 0 {
            self.namespace.set_newest(Some(Rc::clone(&shared)));
        }
        Some(shared)
    }

    /// A page no longer uses this symbol table.
    pub(super) fn release(&self, symbols: Option<Rc<Symbols>>) {
        self.namespace.release(symbols);
    }

    /// Counts `keys` new keys of `bytes` in all, in a table of `table_keys`. Returns whether a review has work.
    #[inline]
    pub(super) fn count_new_keys(&self, keys: u64, bytes: usize, table_keys: u64) -> bool {
        let Some(thresholds) = &self.thresholds else { return false };
        let mut reviews = self.namespace.reviews.borrow_mut();
        reviews.new_keys += keys;
        reviews.new_bytes += bytes;
        if let Some(held) = &reviews.training {
            return reviews.new_keys >= (held.training.rounds as u64 + 1) * TRAINING_STEP_KEYS;
        }
        (reviews.new_keys >= table_keys / NEW_KEYS_DIVISOR as u64 || thresholds.is_restless)
            && reviews.new_keys >= thresholds.review_keys_min
            && reviews.new_bytes >= thresholds.namespace_bytes_min
    }

    /// Whether a hash table that would take `plain_bytes` without compression is large enough for a review.
    #[cold]
    pub(super) fn may_review(&self, pool: &Pool, plain_bytes: usize) -> bool {
        let is_large_enough = |thresholds: Compression| {
            plain_bytes >= thresholds.table_bytes_min
                && self.namespace_bytes(plain_bytes) >= thresholds.namespace_bytes_min
                && (self.newest().is_some() || pool.bytes() - pool.free_bytes() >= thresholds.store_bytes_min)
        };
        self.is_training() || self.thresholds.is_some_and(is_large_enough)
    }

    /// Whether the namespace has a training under way.
    pub(super) fn is_training(&self) -> bool {
        self.namespace.reviews.borrow().training.is_some()
    }

    /// Hashing gives the tables of a namespace about the same size.
    fn namespace_bytes(&self, table_bytes: usize) -> usize {
        table_bytes * Rc::strong_count(&self.namespace)
    }

    /// Reviews the newest symbol table with a hash table of `keys` keys that would take `plain_bytes` without
    /// compression. Returns whether there is a new symbol table.
    pub(super) fn review(&self, meter: &Meter, pages: &[Page], keys: u64, plain_bytes: usize) -> bool {
        let Some(thresholds) = self.thresholds else { return false };
        if let Some(has_new_symbols) = self.continue_training(meter) {
            return has_new_symbols;
        }

        // A small namespace may get no further keys, and a sample would be much of its memory. So it trains in one go.
        let reviews = &mut *self.namespace.reviews.borrow_mut();
        let Some(sample) = self.sample_to_train(thresholds, reviews, meter, pages, keys) else { return false };
        let mut training = Training { sample, symbols: Symbols::EMPTY, rounds: 0 };
        if self.namespace_bytes(plain_bytes) >= STEPWISE_NAMESPACE_BYTES_MIN && !thresholds.is_restless {
            reviews.training = Some(self.namespace.hold(training));
            return false;
        }
        (0..ROUNDS).for_each(|_| training.run_round(meter));
        self.end_training(reviews, meter, &training)
    }

    /// Ends the interval between two reviews. Returns a sample of the pages if another symbol table is to be trained.
    fn sample_to_train(
        &self,
        thresholds: Compression,
        reviews: &mut Reviews,
        meter: &Meter,
        pages: &[Page],
        keys: u64,
    ) -> Option<PackedKeys> {
        let inserted = reviews.reviewed_keys + reviews.new_keys;
        reviews.reviewed_keys = inserted;
        reviews.new_keys = 0;
        reviews.new_bytes = 0;

        let interval = if self.newest().is_some() { TRAINING_INTERVAL_KEYS } else { PLAIN_TRAINING_INTERVAL_KEYS };
        let interval = (3 * reviews.trained_at).min(interval.max(keys));
        let must_train = inserted >= reviews.trained_at + interval || thresholds.is_restless;
        if self.newest().is_none() && !must_train {
            return None;
        }

        let sample_if_needed = |pages, bytes| {
            let sample = sample(pages, inserted as usize, bytes);
            meter.charge(sample.bytes.len() / REVIEWED_BYTES_PER_WORK);
            let sizes = || Sizes::of(&half(&sample, 1), self.newest().as_deref());
            (must_train || sizes().has_drifted_from(reviews.expected)).then_some(sample)
        };

        // Most reviews find no drift, and one page is enough to see that.
        let page = &pages[inserted as usize % pages.len()];
        if !must_train && page.len() >= TRIAL_KEYS {
            sample_if_needed(std::slice::from_ref(page), thresholds.sample_bytes / SAMPLE_PAGES_MIN)?;
        }
        let sample = sample_if_needed(pages, thresholds.sample_bytes)?;
        reviews.trained_at = inserted;
        Some(sample)
    }

    /// Does the remaining steps of the namespace's training. Returns whether there is a new symbol table.
    pub(super) fn finish_training(&self, meter: &Meter) -> bool {
        std::iter::from_fn(|| self.continue_training(meter)).any(|has_new_symbols| has_new_symbols)
    }

    /// Does a step of the namespace's training, if one is under way. Returns whether there is a new symbol table.
    fn continue_training(&self, meter: &Meter) -> Option<bool> {
        let reviews = &mut *self.namespace.reviews.borrow_mut();
        let held = reviews.training.as_mut()?;
        if held.training.rounds < ROUNDS {
            held.training.run_round(meter);
            return Some(false);
        }
        let held = reviews.training.take()?;
        Some(self.end_training(reviews, meter, &held.training))
    }

    /// Makes a trained symbol table the newest if it is clearly better. Returns whether it did.
    fn end_training(&self, reviews: &mut Reviews, meter: &Meter, training: &Training) -> bool {
        meter.charge(training.sample.bytes.len() / REVIEWED_BYTES_PER_WORK);
        let trial = half(&training.sample, 1);
        let present = Sizes::of(&trial, self.newest().as_deref());
        let new = Sizes::of(&trial, Some(&training.symbols));
        let is_better = new.saves_enough() && new.stored + new.stored / IMPROVEMENT_DIVISOR < present.stored;
        if is_better || self.is_restless() {
            self.namespace.set_newest(Some(self.namespace.intern(&training.symbols)));
            reviews.expected = new;
            return true;
        }
        reviews.expected = present;
        if !present.saves_enough() {
            self.namespace.set_newest(None);
        }
        false
    }

    /// The symbol table for a page that is about to be split or repacked. It is the newest one, unless the page's own
    /// is clearly better for its keys.
    pub(super) fn choose_for(&self, page: &Page, meter: &Meter) -> Option<Rc<Symbols>> {
        let is_clearly_better = |Trial { own, newest }| own + own / IMPROVEMENT_DIVISOR < newest;
        let keeps_own = self.trial(page, meter).is_some_and(is_clearly_better);
        if keeps_own && !self.is_restless() { page.symbols().cloned() } else { self.newest() }
    }

    /// Whether to recompress a page now, because the newest symbol table compresses its keys much better.
    pub(super) fn is_outdated(&self, page: &Page, meter: &Meter) -> bool {
        let divisor = if page.symbols().is_some() { OUTDATED_DIVISOR } else { SAVING_DIVISOR };
        let is_much_better = |Trial { own, newest }| newest + newest / divisor < own || self.is_restless();
        self.newest().is_some() && self.trial(page, meter).is_some_and(is_much_better)
    }

    /// Whether a page is encoded as a new page would be.
    pub(super) fn has_newest(&self, page: &Page) -> bool {
        page.symbols().map(Rc::as_ptr) == self.newest().as_ref().map(Rc::as_ptr)
    }

    /// Encodes some keys of a page with the newest symbol table. `None` if the page has that table.
    fn trial(&self, page: &Page, meter: &Meter) -> Option<Trial> {
        if self.has_newest(page) {
            return None;
        }
        let symbols = self.newest();
        meter.charge(page.len() / VISITED_KEYS_PER_WORK);
        let mut buffer = KEY_BUFFER;
        let mut codes = KEY_BUFFER;
        let mut trial = Trial { own: 0, newest: 0 };
        for stored in page.offsets().step_by(1 + page.len() / TRIAL_KEYS).map(|offset| page.key(offset)) {
            let key = stored.decode(&mut buffer);
            trial.own += stored.stored_len() as u64;
            trial.newest += symbols.as_ref().map_or(key.len(), |symbols| symbols.encode(key, &mut codes).len()) as u64;
        }
        Some(trial)
    }

    fn is_restless(&self) -> bool {
        self.thresholds.is_some_and(|thresholds| thresholds.is_restless)
    }

    /// Checks that the symbol tables are those of the pages, and panics if they are not.
    pub(super) fn invariants(&self, pages: &[Page]) {
        self.namespace.invariants(pages.iter().filter_map(Page::symbols));
    }
}

/// About `bytes` of keys from the pages, beginning with any page. Pages are selected by hashes, so each is a fair
/// sample. Half of the keys are from the ends of the arenas, where the newest are.
fn sample(pages: &[Page], first: usize, bytes: usize) -> PackedKeys {
    let mut sample = PackedKeys::default();
    let mut buffer = KEY_BUFFER;
    let share = bytes / pages.len().clamp(1, SAMPLE_PAGES_MIN);
    for page in (first..).take(pages.len().min(SAMPLE_PAGES_MAX)).map(|number| &pages[number % pages.len()]) {
        let new = page.len().div_ceil(NEW_KEYS_DIVISOR);
        let stride = 1 + 2 * page.plain_bytes() / NEW_KEYS_DIVISOR / share;
        let old = page.len() - new;
        let mut next = 0;
        for (position, offset) in page.offsets().enumerate() {
            if position == next {
                sample.push(page.key(offset).decode(&mut buffer));
                next = if position < old { old.min(next + stride * (NEW_KEYS_DIVISOR - 1)) } else { next + stride };
            }
        }
        if sample.bytes.len() >= bytes {
            break;
        }
    }
    sample
}
