//! Plain copies of (count, key) pairs, and their order. Keys are decoded once, when they are copied, so ties cost
//! little.

use std::cmp::{Ordering, Reverse};

use dkc_types::keys::PackedKeys;
use dkc_types::keys::first_bytes;

/// Copies of (count, key) pairs. A pair is identified by its position.
#[derive(Default)]
pub(crate) struct Pairs {
    counts: Vec<i64>,
    keys: PackedKeys,
}

/// What decides nearly all comparisons of a pair.
struct SortKey {
    count: i64,
    /// The first bytes of the key, after those that all keys share.
    bytes: u64,
    position: usize,
}

impl Pairs {
    /// With room for this many pairs, if their keys have a usual length.
    pub(super) fn with_capacity(pairs: usize) -> Pairs {
        const USUAL_KEY_BYTES: usize = 32;
        Pairs { counts: Vec::with_capacity(pairs), keys: PackedKeys::with_capacity(pairs, pairs * USUAL_KEY_BYTES) }
    }

    pub(crate) fn push(&mut self, count: i64, key: &[u8]) {
        self.counts.push(count);
        self.keys.push(key);
    }

    pub(crate) fn len(&self) -> usize {
        self.counts.len()
    }

    /// Keeps the first `len` pairs.
    pub(crate) fn truncate(&mut self, len: usize) {
        self.counts.truncate(len);
        self.keys.ends.truncate(len);
        self.keys.bytes.truncate(self.keys.ends.last().map_or(0, |&end| end as usize));
    }

    pub(crate) fn pair(&self, position: usize) -> (i64, &[u8]) {
        (self.counts[position], self.keys.key(position))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (i64, &[u8])> {
        self.counts.iter().copied().zip(self.keys.iter())
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        let PackedKeys { bytes, ends } = &self.keys;
        self.counts.capacity() * size_of::<i64>() + bytes.capacity() + ends.capacity() * size_of::<u32>()
    }

    /// The `m`-th best pair, if there are that many.
    pub(crate) fn select(&self, m: usize) -> Option<(i64, &[u8])> {
        (m <= self.len()).then(|| self.pair(self.partitioned(m)[m - 1].position))
    }

    /// All positions. Those of the best `m` pairs come first, and end with that of the `m`-th best.
    pub(super) fn partition(&self, m: usize) -> Vec<usize> {
        self.partitioned(m).iter().map(|sort_key| sort_key.position).collect()
    }

    /// The positions of the best `m` pairs, or of all if there are fewer. The best comes first.
    pub(super) fn best(&self, m: usize) -> Vec<usize> {
        let mut best = self.partitioned(m);
        best.truncate(m);
        best.sort_unstable_by(|a, b| self.order(a, b));
        best.iter().map(|sort_key| sort_key.position).collect()
    }

    /// The order of answers for two positions. Equal pairs are ordered by their positions.
    #[inline]
    pub(super) fn order_of(&self, a: usize, b: usize) -> Ordering {
        let by_keys = || self.keys.key(a).cmp(self.keys.key(b)).then(a.cmp(&b));
        self.counts[b].cmp(&self.counts[a]).then_with(by_keys)
    }

    fn partitioned(&self, m: usize) -> Vec<SortKey> {
        let shared = self.shared_bytes();
        let sort_key = |position| {
            let (count, key) = self.pair(position);
            SortKey { count, bytes: first_bytes(&key[shared..]), position }
        };
        let mut sort_keys: Vec<SortKey> = (0..self.len()).map(sort_key).collect();
        if m <= sort_keys.len() {
            sort_keys.select_nth_unstable_by(m - 1, |a, b| self.order(a, b));
        }
        sort_keys
    }

    /// The length of the prefix that all keys have.
    fn shared_bytes(&self) -> usize {
        let mut shared = self.keys.iter().next().unwrap_or_default();
        for key in self.keys.iter() {
            while !key.starts_with(shared) {
                shared = &shared[..shared.len() - 1];
            }
        }
        shared.len()
    }

    /// The order of answers: highest count first, equal counts by ascending key.
    #[inline]
    fn order(&self, a: &SortKey, b: &SortKey) -> Ordering {
        let by_keys = || self.keys.key(a.position).cmp(self.keys.key(b.position));
        (Reverse(a.count), a.bytes).cmp(&(Reverse(b.count), b.bytes)).then_with(by_keys)
    }
}
