//! The work meter. It counts what a table has done, so that a store can limit the work of a turn without a clock.
//!
//! The unit is one increment in a batch, about 0.2 µs. Work is counted once for each chunk, page or slice, and for a
//! key only on a slow path. No answer depends on it.

use std::cell::Cell;

/// An update with bounds, or a delete. It often comes alone, and then no other lookup overlaps with it.
pub(super) const UPDATE_WORK: usize = 2;
/// What a new key costs besides its lookup. It is encoded, stored and indexed.
pub(super) const INSERT_WORK: usize = 1;
/// The lookup of a member of the candidate set. Its key is decoded, hashed and ranked.
pub(super) const MEMBER_WORK: usize = 2;
/// An insert or a removal in an ordered index.
pub(super) const TREE_WORK: usize = 3;
/// Keys that a split or a repack copies in one unit, or that a growing index rehashes. A key with a deadline counts
/// twice. Encoding a key with other symbols takes one more unit.
pub(super) const COPIED_KEYS_PER_WORK: usize = 2;
/// Keys that a table scan visits in one unit. A key that it decodes counts twice.
/// Ranking copies of keys, and copying event ids, are as fast.
pub(super) const VISITED_KEYS_PER_WORK: usize = 8;
/// Comparisons of copied pairs that the search for a boundary does in one unit.
pub(super) const COMPARISONS_PER_WORK: usize = 6;
/// Bytes of a sample that a review takes and encodes in one unit.
pub(super) const REVIEWED_BYTES_PER_WORK: usize = 16;
/// Bytes of a sample that a round of training reads in one unit.
pub(super) const TRAINED_BYTES_PER_WORK: usize = 6;
/// Bytes that return to the pool in one unit.
pub const FREED_BYTES_PER_WORK: usize = 512;

/// The work since it was last taken. Reads count too, so counting needs no mutable reference.
#[derive(Default)]
pub(super) struct Meter(Cell<usize>);

impl Meter {
    #[inline]
    pub(super) fn charge(&self, work: usize) {
        self.0.set(self.0.get() + work);
    }

    #[inline]
    pub(super) fn take(&self) -> usize {
        self.0.take()
    }
}
