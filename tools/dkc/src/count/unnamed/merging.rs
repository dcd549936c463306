//! Merges the equal keys of a group of lines, and divides the sums into requests, without I/O.
//!
//! Results are reported in *occurrences*: the keys that were added, merged or not. A request stands for no more
//! occurrences than a request can have increments, so those of a refused sum always fit into one request.

use dkc::client::batch::Batch;
use dkc::types::limits::{BATCH_KEYS_MAX, ENTRY_KEYS_TARGET, FLATBUFFER_TABLE_OVERHEAD_BYTES, REQUEST_BYTES_MAX};
use hashbrown::HashTable;
use std::hash::{BuildHasher, RandomState};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Bytes that an increment takes in a batch besides its key.
const INCREMENT_BYTES: usize = 12;

/// A key, as a range of [`Merger::bytes`], and its occurrences.
#[derive(Clone, Copy)]
struct Sum {
    start: u32,
    length: u32,
    repeats: u32,
}

impl Sum {
    #[inline]
    fn key(self, bytes: &[u8]) -> &[u8] {
        &bytes[self.start as usize..][..self.length as usize]
    }
}

/// The keys of a group. They have valid lengths, and less than 4 GiB in all.
pub(super) struct Merger {
    merges: bool,
    /// It is random, so that no input can be made to collide.
    seed: u64,
    bytes: Vec<u8>,
    sums: Vec<Sum>,
    /// Positions in `sums`, if keys are merged.
    positions: HashTable<u32>,
    occurrences: usize,
    unmerged_bytes: usize,
}

impl Merger {
    pub(super) fn new(merges: bool) -> Merger {
        let (bytes, sums, positions) = Default::default();
        Merger {
            merges,
            seed: RandomState::new().hash_one(0),
            bytes,
            sums,
            positions,
            occurrences: 0,
            unmerged_bytes: 0,
        }
    }

    pub(super) fn merges(&self) -> bool {
        self.merges
    }

    pub(super) fn increments(&self) -> usize {
        self.sums.len()
    }

    pub(super) fn occurrences(&self) -> usize {
        self.occurrences
    }

    /// The size that the requests would have without merging.
    pub(super) fn unmerged_bytes(&self) -> usize {
        self.unmerged_bytes
    }

    #[inline]
    pub(super) fn push(&mut self, key: &[u8]) {
        self.occurrences += 1;
        self.unmerged_bytes += key.len() + INCREMENT_BYTES;
        let Merger { merges, seed, bytes, sums, positions, .. } = self;
        if *merges {
            let hash = xxh3_64_with_seed(key, *seed);
            if let Some(&position) = positions.find(hash, |&position| sums[position as usize].key(bytes) == key) {
                sums[position as usize].repeats += 1;
                return;
            }
            let rehash = |&position: &u32| xxh3_64_with_seed(sums[position as usize].key(bytes), *seed);
            positions.insert_unique(hash, sums.len() as u32, rehash);
        }
        sums.push(Sum { start: bytes.len() as u32, length: key.len() as u32, repeats: 1 });
        bytes.extend_from_slice(key);
    }

    /// The requests for all keys. Each has the keys of one shard, and at most those of one log entry, because other
    /// clients wait while a store applies it.
    pub(super) fn requests(&self, shard_of: impl Fn(&[u8]) -> usize) -> Vec<Sums> {
        let mut requests = Vec::new();
        let mut open: Vec<Sums> = Vec::new();
        for sum in &self.sums {
            let key = sum.key(&self.bytes);
            let shard = shard_of(key);
            open.resize_with(open.len().max(shard + 1), Sums::default);
            let mut left = sum.repeats;
            while left > 0 {
                match open[shard].room_for(key).min(left) {
                    0 => requests.push(std::mem::take(&mut open[shard])),
                    repeats => {
                        open[shard].push(key, repeats);
                        left -= repeats;
                    }
                }
            }
        }
        requests.extend(open.into_iter().filter(|sums| sums.occurrences > 0));
        requests
    }

    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.sums.clear();
        self.positions.clear();
        (self.occurrences, self.unmerged_bytes) = (0, 0);
    }
}

/// The increments of one request.
#[derive(Default)]
pub(super) struct Sums {
    /// The delta of each key is the number of its occurrences.
    batch: Batch,
    occurrences: u32,
    unmerged_bytes: usize,
}

impl Sums {
    /// How many occurrences of a key can be added as one increment.
    fn room_for(&self, key: &[u8]) -> u32 {
        let bytes = REQUEST_BYTES_MAX - FLATBUFFER_TABLE_OVERHEAD_BYTES - self.unmerged_bytes;
        let room = (bytes / (key.len() + INCREMENT_BYTES)).min(BATCH_KEYS_MAX - self.occurrences as usize);
        if self.batch.len() < ENTRY_KEYS_TARGET { room as u32 } else { 0 }
    }

    fn push(&mut self, key: &[u8], repeats: u32) {
        self.batch.push(key, repeats.into()).expect("the key is valid, and all its occurrences would fit");
        self.occurrences += repeats;
        self.unmerged_bytes += repeats as usize * (key.len() + INCREMENT_BYTES);
    }

    pub(super) fn occurrences(&self) -> u32 {
        self.occurrences
    }

    /// The occurrences of the increment at a position of the request.
    pub(super) fn repeats(&self, position: usize) -> u64 {
        self.batch.deltas().get(position).map_or(1, |delta| delta.unsigned_abs())
    }

    /// Returns the batch to send. It stays here too if it has sums, which may have to be sent again.
    pub(super) fn take_request(&mut self) -> Batch {
        if self.batch.len() == self.occurrences as usize { self.batch.take() } else { self.batch.clone() }
    }

    /// Adds each occurrence of the sum at a position to `singles`, which has only occurrences of this batch.
    pub(super) fn unmerge(&self, position: usize, singles: &mut Sums) {
        (0..self.repeats(position)).for_each(|_| singles.push(self.batch.keys().key(position), 1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn content(batch: &Batch) -> Vec<(&[u8], i64)> {
        batch.keys().iter().zip(batch.deltas().iter().copied()).collect()
    }

    #[test]
    fn equal_keys_are_merged_only_on_request() {
        let request = |merges| {
            let mut merger = Merger::new(merges);
            [b"a", b"b", b"a"].into_iter().for_each(|key| merger.push(key));
            merger.requests(|_| 0).remove(0).take_request()
        };
        assert_eq!(content(&request(true)), [(&b"a"[..], 2), (b"b", 1)]);
        assert_eq!(content(&request(false)), [(&b"a"[..], 1), (b"b", 1), (b"a", 1)]);
    }

    #[test]
    fn a_request_is_full_where_it_would_be_without_merging_and_its_sum_can_be_unmerged() {
        for key in [vec![b'k'], vec![b'k'; 1_024]] {
            let mut plain = Batch::new();
            while plain.push(&key, 1).is_ok() {}

            let mut merger = Merger::new(true);
            (0..=plain.len()).for_each(|_| merger.push(&key));
            let Ok([mut full, mut rest]) = <[Sums; 2]>::try_from(merger.requests(|_| 0)) else {
                panic!("two requests")
            };
            assert_eq!(content(&full.take_request()), [(&key[..], plain.len() as i64)]);
            assert_eq!(content(&rest.take_request()), [(&key[..], 1)]);

            let mut singles = Sums::default();
            full.unmerge(0, &mut singles);
            assert!(singles.take_request() == plain);
        }
    }

    #[test]
    fn each_group_keeps_its_own_totals_in_requests_for_one_shard() {
        let mut merger = Merger::new(true);
        let shard_of = |key: &[u8]| usize::from(key[0] % 3);
        for distinct in [7_001_u32, 5, 4_000] {
            let mut expected = BTreeMap::new();
            for key in (0..40_000).map(|line: u32| (line * line % distinct).to_le_bytes()) {
                merger.push(&key);
                *expected.entry(key.to_vec()).or_insert(0) += 1;
            }
            let mut totals = BTreeMap::new();
            for mut sums in merger.requests(shard_of) {
                let request = sums.take_request();
                assert!(request.len() <= ENTRY_KEYS_TARGET);
                for (position, (key, delta)) in content(&request).into_iter().enumerate() {
                    assert_eq!(shard_of(key), shard_of(request.keys().key(0)));
                    assert_eq!(delta.unsigned_abs(), sums.repeats(position));
                    *totals.entry(key.to_vec()).or_insert(0) += delta;
                }
            }
            assert_eq!(totals, expected);
            merger.clear();
        }
    }
}
