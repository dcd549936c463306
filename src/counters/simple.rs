//! A simple reference implementation of the counters. Tests compare [`super::Counters`] with it, and benches measure
//! both.
//!
//! It also uses extendible hashing over bounded pages, but nothing that saves memory or time: an entry has 48 bytes,
//! with its hash, a 64-bit count and a pointer-sized key. There are no blocks, variable-width counts, subtables,
//! batches or candidate set. A top-k read sorts all keys.
//!
//! [`SimpleStates`] is the reference for deadlines and for splits of a shard: a sorted map.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use hashbrown::HashTable;

use super::{Increment, IncrementOutcome};
use dkc_types::ids::{KeyHash, UnixMillis};
use dkc_types::limits::{DIRECTORY_DEPTH_SLACK, PAGE_KEYS_MAX};
use dkc_types::operation::KeyState;
use dkc_types::prng::mix;
use dkc_types::totals::Totals;
use dkc_types::update::{Bounds, Update};

const KEY_INLINE_BYTES: usize = 22;

enum Key {
    Inline { len: u8, bytes: [u8; KEY_INLINE_BYTES] },
    Boxed(Box<[u8]>),
}

impl Key {
    fn new(key: &[u8]) -> Key {
        let mut bytes = [0; KEY_INLINE_BYTES];
        match bytes.get_mut(..key.len()) {
            Some(start) => {
                start.copy_from_slice(key);
                Key::Inline { len: key.len() as u8, bytes }
            }
            None => Key::Boxed(key.into()),
        }
    }

    fn bytes(&self) -> &[u8] {
        match self {
            Key::Inline { len, bytes } => &bytes[..usize::from(*len)],
            Key::Boxed(bytes) => bytes,
        }
    }

    fn heap_bytes(&self) -> usize {
        match self {
            Key::Inline { .. } => 0,
            Key::Boxed(bytes) => bytes.len(),
        }
    }
}

struct Entry {
    hash: KeyHash,
    count: i64,
    key: Key,
}

/// The counters whose hashes begin with the top `depth` bits of `prefix`.
struct Page {
    prefix: u64,
    depth: u32,
    index: HashTable<u32>,
    entries: Vec<Entry>,
}

impl Page {
    fn with_capacity(prefix: u64, depth: u32, keys: usize) -> Page {
        Page { prefix, depth, index: HashTable::with_capacity(keys), entries: Vec::with_capacity(keys) }
    }

    fn find(&self, hash: KeyHash, key: &[u8]) -> Option<u32> {
        let same = |&slot: &u32| {
            let entry = &self.entries[slot as usize];
            entry.hash == hash && entry.key.bytes() == key
        };
        self.index.find(mix(hash.0), same).copied()
    }

    fn push(&mut self, entry: Entry) {
        let slot = self.entries.len() as u32;
        if self.entries.len() == self.entries.capacity() {
            self.entries.reserve_exact(1 + self.entries.len() / 4);
        }
        let hash = entry.hash;
        self.entries.push(entry);
        let entries = &self.entries;
        self.index.insert_unique(mix(hash.0), slot, |&slot| mix(entries[slot as usize].hash.0));
    }

    fn split(&mut self) -> Page {
        let depth = self.depth + 1;
        let bit = 1 << (u64::BITS - depth);
        let upper_len = self.entries.iter().filter(|entry| entry.hash.0 & bit != 0).count();
        let mut lower = Page::with_capacity(self.prefix, depth, self.entries.len() - upper_len);
        let mut upper = Page::with_capacity(self.prefix | bit, depth, upper_len);
        for entry in self.entries.drain(..) {
            let half = if entry.hash.0 & bit == 0 { &mut lower } else { &mut upper };
            half.push(entry);
        }
        *self = lower;
        upper
    }

    fn memory_bytes(&self) -> usize {
        self.index.allocation_size()
            + self.entries.capacity() * size_of::<Entry>()
            + self.entries.iter().map(|entry| entry.key.heap_bytes()).sum::<usize>()
    }
}

/// What an update does to a key with this count, or without any: the count afterwards, and the outcome.
#[must_use]
pub fn updated(update: Update, count: Option<i64>, delta: i64) -> (Option<i64>, IncrementOutcome) {
    let before = i128::from(count.unwrap_or(0));
    let wanted = i128::from(delta);
    let (lowest, highest) = match update.bounds() {
        Some(Bounds { minimum, maximum }) => (i128::from(minimum), i128::from(maximum)),
        None => (i64::MIN.into(), i64::MAX.into()),
    };

    let fits = (lowest..=highest).contains(&(before + wanted));
    let added = match update {
        Update::Delete | Update::Erase => {
            return (None, count.map_or(IncrementOutcome::NoKey, IncrementOutcome::Deleted));
        }
        Update::Add if !fits => return (count, IncrementOutcome::Overflow),
        Update::AddWithin(_) | Update::AddInheriting(_) if !fits => {
            return (count, IncrementOutcome::OutOfBounds(before as i64));
        }
        _ if update.saturates() && before + wanted > highest => highest - before,
        _ if update.saturates() && !fits => lowest - before,
        _ => wanted,
    };
    if i64::try_from(added).is_err() && delta != 0 {
        return (count, IncrementOutcome::TooFar(delta));
    }

    let added = i64::try_from(added).unwrap_or(0);
    let sum = before as i64 + added;
    let is_whole = i128::from(added) == wanted;
    (Some(sum), if is_whole { IncrementOutcome::Applied(sum) } else { IncrementOutcome::Capped(added) })
}

/// Counts with deadlines, in a sorted map.
#[derive(Clone, Debug, Default)]
pub struct SimpleStates(BTreeMap<Vec<u8>, KeyState>);

impl SimpleStates {
    /// Replaces the state of a key at a time. Returns the state before; `None` if the key was missing or due.
    pub fn operate(
        &mut self,
        key: &[u8],
        now: UnixMillis,
        change: impl FnOnce(Option<KeyState>) -> Option<KeyState>,
    ) -> Option<KeyState> {
        let before = self.0.remove(key).filter(|state| !state.is_due(now));
        self.0.extend(change(before).map(|after| (key.to_vec(), after)));
        before
    }

    /// Applies an update to a key at a time. The key keeps its deadline.
    pub fn update(&mut self, update: Update, key: &[u8], delta: i64, now: UnixMillis) -> IncrementOutcome {
        let before = self.operate(key, now, |state| state);
        let (count, outcome) = updated(update, before.map(|state| state.count), delta);
        self.operate(key, now, |_| Some(KeyState { count: count?, ..before.unwrap_or_default() }));
        outcome
    }

    /// All keys in ascending order, including the due keys.
    pub fn states(&self) -> impl Iterator<Item = (&[u8], KeyState)> {
        self.0.iter().map(|(key, state)| (&key[..], *state))
    }

    /// Number of keys, and the sum of their counts.
    #[must_use]
    pub fn totals(&self) -> Totals {
        Totals { keys: self.0.len() as u64, sum: self.0.values().map(|state| i128::from(state.count)).sum() }
    }

    /// The `k` highest keys, equal counts by ascending key.
    #[must_use]
    pub fn top(&self, k: usize) -> Vec<(&[u8], i64)> {
        let mut ranking: Vec<_> = self.states().map(|(key, state)| (key, state.count)).collect();
        ranking.sort_by_key(|(_, count)| Reverse(*count));
        ranking.truncate(k);
        ranking
    }

    /// The keys for which `is_upper` is false, and the other keys.
    #[must_use]
    pub fn divide(self, is_upper: impl Fn(&[u8]) -> bool) -> [SimpleStates; 2] {
        let (upper, lower) = self.0.into_iter().partition(|(key, _)| is_upper(key));
        [SimpleStates(lower), SimpleStates(upper)]
    }
}

/// The counters of all hashes, in a simple implementation.
pub struct SimpleCounters {
    depth: u32,
    directory: Vec<u32>,
    pages: Vec<Page>,
    len: u64,
}

impl Default for SimpleCounters {
    fn default() -> SimpleCounters {
        SimpleCounters { depth: 0, directory: vec![0], pages: vec![Page::with_capacity(0, 0, 0)], len: 0 }
    }
}

impl SimpleCounters {
    /// Applies increments in order and appends an outcome for each.
    pub fn apply_batch(&mut self, batch: &[Increment<'_>], outcomes: &mut Vec<IncrementOutcome>) {
        outcomes.extend(batch.iter().map(|increment| self.apply(increment)));
    }

    fn apply(&mut self, increment: &Increment<'_>) -> IncrementOutcome {
        let page = &mut self.pages[self.directory[top_bits(increment.hash.0, self.depth)] as usize];
        let Some(slot) = page.find(increment.hash, increment.key) else {
            self.insert(increment);
            return IncrementOutcome::Applied(increment.delta);
        };
        let entry = &mut page.entries[slot as usize];
        match entry.count.checked_add(increment.delta) {
            Some(count) => {
                entry.count = count;
                IncrementOutcome::Applied(count)
            }
            None => IncrementOutcome::Overflow,
        }
    }

    fn insert(&mut self, increment: &Increment<'_>) {
        let depth_max = (self.len / PAGE_KEYS_MAX as u64).checked_ilog2().unwrap_or(0) + DIRECTORY_DEPTH_SLACK;
        loop {
            let number = self.directory[top_bits(increment.hash.0, self.depth)];
            let page = &mut self.pages[number as usize];
            // At the depth limit a page may grow beyond its maximum size.
            if page.entries.len() < PAGE_KEYS_MAX || page.depth >= depth_max {
                page.push(Entry { hash: increment.hash, count: increment.delta, key: Key::new(increment.key) });
                self.len += 1;
                return;
            }
            self.split(number);
        }
    }

    fn split(&mut self, number: u32) {
        let upper = self.pages[number as usize].split();
        if upper.depth > self.depth {
            self.directory = self.directory.iter().flat_map(|&page| [page, page]).collect();
            self.depth += 1;
        }
        let first = top_bits(upper.prefix, self.depth);
        let slots = 1 << (self.depth - upper.depth);
        self.directory[first..first + slots].fill(self.pages.len() as u32);
        self.pages.push(upper);
    }

    /// The count of a key; `None` if it was never incremented.
    #[must_use]
    pub fn count(&self, hash: KeyHash, key: &[u8]) -> Option<i64> {
        let page = &self.pages[self.directory[top_bits(hash.0, self.depth)] as usize];
        page.find(hash, key).map(|slot| page.entries[slot as usize].count)
    }

    /// All keys with their counts, in no particular order.
    pub fn counters(&self) -> impl Iterator<Item = (&[u8], i64)> {
        self.pages.iter().flat_map(|page| page.entries.iter().map(|entry| (entry.key.bytes(), entry.count)))
    }

    /// The `k` highest keys, equal counts by ascending key.
    #[must_use]
    pub fn top(&self, k: usize) -> Vec<(&[u8], i64)> {
        let mut ranking: Vec<_> = self.counters().collect();
        ranking.sort_unstable_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(b.0)));
        ranking.truncate(k);
        ranking
    }

    /// Bytes allocated. Visits all keys.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        let pages: usize = self.pages.iter().map(Page::memory_bytes).sum();
        (pages + self.pages.capacity() * size_of::<Page>() + self.directory.capacity() * size_of::<u32>()) as u64
    }

    /// Number of keys.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Whether there are no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }
}

fn top_bits(hash: u64, count: u32) -> usize {
    hash.checked_shr(u64::BITS - count).unwrap_or(0) as usize
}
