//! Buffers single increments in batches: one for each shard, so that each request goes directly to the store that owns
//! its keys.

use super::batch::{Batch, BatchError};
use dkc_types::ids::KeyHash;
use dkc_types::limits::{BATCH_KEYS_MAX, ENTRY_KEYS_TARGET};
use hashbrown::HashTable;

/// Increments in a batch, at most, unless configured otherwise. Other clients wait while a store applies a batch, so
/// it has the size of one log entry.
pub(super) const BATCH_KEYS_DEFAULT: usize = ENTRY_KEYS_TARGET;

/// Increments in the batches of all shards together, at most. So memory does not grow with the number of shards.
const BUFFERED_KEYS_MAX: usize = 1 << 20;

/// The increments that wait to be sent, by shard.
#[derive(Debug)]
pub(super) struct Batcher {
    shards: Vec<ShardBatch>,
    keys_max: usize,
    /// Each shard's share of [`BUFFERED_KEYS_MAX`].
    share: usize,
    merging: bool,
}

#[derive(Debug, Default)]
struct ShardBatch {
    batch: Batch,
    /// Position of each key in the batch; used only if increments of the same key are merged.
    positions: HashTable<u32>,
    /// The batch was not empty when [`Batcher::drain_waiting`] was last called.
    waited: bool,
}

impl Batcher {
    pub(super) fn new() -> Batcher {
        Batcher { shards: Vec::new(), keys_max: BATCH_KEYS_DEFAULT, share: BUFFERED_KEYS_MAX, merging: false }
    }

    pub(super) fn set_keys_max(&mut self, keys_max: usize) {
        self.keys_max = keys_max.clamp(1, BATCH_KEYS_MAX);
    }

    pub(super) fn set_merging(&mut self, merging: bool) {
        self.merging = merging;
    }

    /// Adds an increment to its shard's batch. Returns a batch that is full and must be sent, if there is one.
    ///
    /// # Errors
    /// The key breaks a limit; nothing was added.
    pub(super) fn push(&mut self, shard: usize, key: &[u8], delta: i64) -> Result<Option<Batch>, BatchError> {
        if self.shards.len() <= shard {
            self.shards.resize_with(shard + 1, ShardBatch::default);
            self.share = BUFFERED_KEYS_MAX / self.shards.len();
        }

        let shard_batch = &mut self.shards[shard];
        if self.merging && shard_batch.merge(key, delta) {
            return Ok(None);
        }

        // If the request has no room for the key, the batch is returned, and the key begins the next one.
        let full = match shard_batch.batch.push(key, delta) {
            Ok(()) => None,
            Err(BatchError::Full) => {
                let full = shard_batch.take();
                shard_batch.batch.push(key, delta)?;
                Some(full)
            }
            Err(error) => return Err(error),
        };
        if self.merging {
            shard_batch.remember_position(key);
        }

        let complete = full.is_none() && shard_batch.batch.len() >= self.keys_max.min(self.share);
        Ok(if complete { Some(shard_batch.take()) } else { full })
    }

    /// Number of buffered increments.
    pub(super) fn len(&self) -> usize {
        self.shards.iter().map(|shard_batch| shard_batch.batch.len()).sum()
    }

    /// Takes the batches that were not empty at the last call, so that no increment waits for longer than two calls
    /// (compare Kafka's `linger.ms`). Full batches do not wait for that: [`Batcher::push`] returns them.
    pub(super) fn drain_waiting(&mut self) -> impl Iterator<Item = Batch> {
        self.shards.iter_mut().filter_map(|shard_batch| {
            let waited = std::mem::replace(&mut shard_batch.waited, !shard_batch.batch.is_empty());
            waited.then(|| shard_batch.take())
        })
    }

    /// Takes all buffered increments.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = Batch> {
        self.shards.iter_mut().map(ShardBatch::take).filter(|batch| !batch.is_empty())
    }
}

impl ShardBatch {
    fn take(&mut self) -> Batch {
        self.positions.clear();
        self.waited = false;
        std::mem::take(&mut self.batch)
    }

    /// Adds to the increment of the same key, if there is one and the sum does not overflow. Returns whether it did.
    fn merge(&mut self, key: &[u8], delta: i64) -> bool {
        let keys = self.batch.keys();
        let position = self.positions.find(hash(key), |position| keys.key(*position as usize) == key).copied();
        position.is_some_and(|position| self.batch.add(position as usize, delta))
    }

    /// Remembers the position of the last increment.
    fn remember_position(&mut self, key: &[u8]) {
        let position = self.batch.len() as u32 - 1;
        let keys = self.batch.keys();
        let found = self.positions.find_mut(hash(key), |position| keys.key(*position as usize) == key);
        match found {
            Some(found) => *found = position,
            None => {
                self.positions.insert_unique(hash(key), position, |position| hash(keys.key(*position as usize)));
            }
        }
    }
}

fn hash(key: &[u8]) -> u64 {
    KeyHash::of(0, key).0
}

#[cfg(test)]
mod tests {
    use crate::batcher::*;

    fn content(batch: &Batch) -> Vec<(Vec<u8>, i64)> {
        batch.keys().iter().map(<[u8]>::to_vec).zip(batch.deltas().iter().copied()).collect()
    }

    #[test]
    fn each_shard_has_its_own_batch_which_is_returned_when_it_is_full() {
        let mut batcher = Batcher::new();
        batcher.set_keys_max(2);
        assert_eq!(batcher.push(0, b"a", 1), Ok(None));
        assert_eq!(batcher.push(3, b"b", 1), Ok(None));
        let full = batcher.push(0, b"a", 2).expect("valid").expect("full");
        assert_eq!(content(&full), [(b"a".to_vec(), 1), (b"a".to_vec(), 2)], "nothing is merged unasked");
        assert_eq!(batcher.push(0, b"", 2), Err(BatchError::KeyEmpty));
        assert_eq!(batcher.drain().map(|batch| batch.len()).sum::<usize>(), 1);
        assert_eq!(batcher.drain().count(), 0);
    }

    #[test]
    fn with_many_shards_batches_are_smaller() {
        let mut batcher = Batcher::new();
        let full = std::iter::repeat_with(|| batcher.push(4_095, b"a", 1).expect("valid")).flatten().next();
        assert_eq!(full.map(|batch| batch.len()), Some(BUFFERED_KEYS_MAX / 4_096));
    }

    #[test]
    fn only_batches_that_have_waited_are_drained() {
        let mut batcher = Batcher::new();
        batcher.set_keys_max(2);
        assert_eq!(batcher.push(0, b"a", 1), Ok(None));
        assert_eq!(batcher.drain_waiting().count(), 0);
        assert_eq!(batcher.push(1, b"b", 1), Ok(None));
        let waiting: Vec<Batch> = batcher.drain_waiting().collect();
        assert_eq!(waiting.iter().map(content).collect::<Vec<_>>(), [[(b"a".to_vec(), 1)]]);
        assert!(batcher.push(1, b"b", 1).expect("valid").is_some(), "full by itself");
        assert_eq!(batcher.push(1, b"c", 1), Ok(None));
        assert_eq!((batcher.drain_waiting().count(), batcher.len()), (0, 1), "it began after the last look");
    }

    #[test]
    fn merging_adds_up_equal_keys_unless_the_sum_overflows() {
        let mut batcher = Batcher::new();
        batcher.set_merging(true);
        for (key, delta) in [("a", 1), ("b", i64::MAX), ("a", 2), ("b", 1), ("b", 1), ("a", -5)] {
            assert_eq!(batcher.push(0, key.as_bytes(), delta), Ok(None));
        }
        let batches: Vec<Batch> = batcher.drain().collect();
        let expected = [(b"a".to_vec(), -2), (b"b".to_vec(), i64::MAX), (b"b".to_vec(), 2)];
        assert_eq!(content(&batches[0]), expected);
        assert_eq!(batcher.push(0, b"a", 7), Ok(None));
        assert_eq!(content(&batcher.drain().next().expect("one")), [(b"a".to_vec(), 7)], "the next batch starts empty");
    }
}
