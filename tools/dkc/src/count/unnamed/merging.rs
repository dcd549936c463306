//! Merges equal keys of a batch into one increment, without I/O.
//!
//! A batch is measured in *occurrences*: the keys that were added, merged or not. So merging changes neither where a
//! request ends nor what is reported about it. And the occurrences of a refused sum always fit into one request.

use dkc::client::batch::{Batch, BatchError};
use dkc::types::limits::{BATCH_KEYS_MAX, ENTRY_KEYS_TARGET, FLATBUFFER_TABLE_OVERHEAD_BYTES, REQUEST_BYTES_MAX};
use xxhash_rust::xxh3::xxh3_64;

/// Bytes that an increment takes in a batch besides its key.
pub(super) const INCREMENT_BYTES: usize = 12;
/// Slots of a [`KeyCache`]. With several for each key of a batch, few keys share one.
const CACHE_SLOTS: usize = 4 * ENTRY_KEYS_TARGET;

const _: () = assert!(BATCH_KEYS_MAX <= 1 << u16::BITS, "a slot holds any position");

/// A direct-mapped cache of the positions of keys in a batch. The key at a position is compared before it is used. So
/// the cache is never cleared, and a collision only costs a further increment.
pub(super) struct KeyCache(Box<[u16; CACHE_SLOTS]>);

impl KeyCache {
    pub(super) fn new() -> KeyCache {
        KeyCache(Box::new([0; CACHE_SLOTS]))
    }
}

/// The increments of one request.
#[derive(Default)]
pub(super) struct Sums {
    /// Each key, with the delta of one occurrence.
    batch: Batch,
    /// The occurrences of each key.
    repeats: Vec<u32>,
    occurrences: u32,
    /// The size that the batch would have without merging.
    unmerged_bytes: usize,
}

impl Sums {
    /// Adds an occurrence. It is merged only if there is a cache.
    ///
    /// # Errors
    /// The key breaks a limit, or the batch is full.
    #[inline]
    pub(super) fn push(&mut self, key: &[u8], delta: i64, cache: Option<&mut KeyCache>) -> Result<(), BatchError> {
        let unmerged_bytes = self.unmerged_bytes + key.len() + INCREMENT_BYTES;
        if self.occurrences as usize == BATCH_KEYS_MAX
            || unmerged_bytes + FLATBUFFER_TABLE_OVERHEAD_BYTES > REQUEST_BYTES_MAX
        {
            return Err(BatchError::Full);
        }

        // Only deltas of 1 are merged. Their sum cannot overflow, and their order does not matter.
        let slot = match cache {
            Some(cache) if delta == 1 => Some(&mut cache.0[xxh3_64(key) as usize % CACHE_SLOTS]),
            _ => None,
        };
        let is_equal = |at: &usize| self.batch.deltas().get(*at) == Some(&1) && self.batch.keys().key(*at) == key;
        if let Some(position) = slot.as_deref().copied().map(usize::from).filter(is_equal) {
            self.repeats[position] += 1;
        } else {
            self.batch.push(key, delta)?;
            if let Some(slot) = slot {
                *slot = self.repeats.len() as u16;
            }
            self.repeats.push(1);
        }
        self.occurrences += 1;
        self.unmerged_bytes = unmerged_bytes;
        Ok(())
    }

    pub(super) fn occurrences(&self) -> u32 {
        self.occurrences
    }

    /// The occurrences of the increment at a position of the request. Only a faulty server names a position beyond it.
    pub(super) fn repeats(&self, position: usize) -> u32 {
        self.repeats.get(position).copied().unwrap_or(0)
    }

    /// Returns the batch to send. The keys stay here only if there are sums, which may have to be sent again.
    pub(super) fn take_request(&mut self) -> Batch {
        if self.repeats.len() == self.occurrences as usize {
            return self.batch.take();
        }
        let mut request = Batch::new();
        request.reserve(self.batch.len(), self.batch.keys().bytes.len());
        for ((key, delta), repeats) in self.batch.keys().iter().zip(self.batch.deltas()).zip(&self.repeats) {
            request.push(key, delta * i64::from(*repeats)).expect("the same keys have fitted into a batch");
        }
        request
    }

    /// Adds each occurrence of the sum at a position to `singles`, which has only occurrences of this batch.
    pub(super) fn unmerge(&self, position: usize, singles: &mut Sums) {
        let key = self.batch.keys().key(position);
        for _ in 0..self.repeats[position] {
            singles.push(key, 1, None).expect("all occurrences of a batch fit into one request");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn content(batch: &Batch) -> Vec<(&[u8], i64)> {
        batch.keys().iter().zip(batch.deltas().iter().copied()).collect()
    }

    #[test]
    fn only_equal_keys_with_a_delta_of_one_are_merged_and_only_with_a_cache() {
        let added: [(&[u8], i64); 6] = [(b"a", -1), (b"a", 1), (b"b", 1), (b"a", 1), (b"a", i64::MAX), (b"a", 1)];
        let request = |mut cache: Option<KeyCache>| {
            let mut sums = Sums::default();
            added.iter().for_each(|(key, delta)| sums.push(key, *delta, cache.as_mut()).expect("there is room"));
            assert_eq!(sums.occurrences(), 6);
            sums.take_request()
        };
        let merged: [(&[u8], i64); 4] = [(b"a", -1), (b"a", 3), (b"b", 1), (b"a", i64::MAX)];
        assert_eq!(content(&request(Some(KeyCache::new()))), merged);
        assert_eq!(content(&request(None)), added);
    }

    #[test]
    fn a_batch_is_full_where_it_would_be_without_merging_and_its_sum_can_be_unmerged() {
        for key in [vec![b'k'], vec![b'k'; 1_024]] {
            let mut plain = Batch::new();
            while plain.push(&key, 1).is_ok() {}

            let mut sums = Sums::default();
            let mut cache = KeyCache::new();
            while sums.push(&key, 1, Some(&mut cache)).is_ok() {}
            assert_eq!(content(&sums.take_request()), [(&key[..], plain.len() as i64)]);

            let mut singles = Sums::default();
            sums.unmerge(0, &mut singles);
            assert!(singles.take_request() == plain);
        }
    }

    proptest! {
        #[test]
        fn batches_that_share_a_cache_each_keep_their_own_totals(
            batches in prop::collection::vec(prop::collection::vec(0_u8..20, 1..40), 1..5),
        ) {
            let mut cache = KeyCache::new();
            for keys in batches {
                let mut sums = Sums::default();
                let mut expected = BTreeMap::new();
                for key in keys {
                    sums.push(&[key], 1, Some(&mut cache)).expect("there is room");
                    *expected.entry(key).or_insert(0) += 1;
                }
                let mut totals = BTreeMap::new();
                for (position, (key, delta)) in content(&sums.take_request()).into_iter().enumerate() {
                    prop_assert_eq!(delta, i64::from(sums.repeats(position)));
                    *totals.entry(key[0]).or_insert(0) += delta;
                }
                prop_assert_eq!(totals, expected);
            }
        }
    }
}
