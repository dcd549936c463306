//! A page of the id map: a sorted list of leaves. Each leaf is one block of the pool.

use super::stored::{IdBytes, SortKey, deadline, sort_key};
use crate::pool::{Block, Pool};
use crate::prefetch::{CACHE_LINE_BYTES, prefetch};
use dkc_types::limits::BLOCK_BYTES;

/// The capacity of a leaf.
pub(super) const LEAF_IDS_MAX: usize = BLOCK_BYTES / size_of::<IdBytes>();
/// A leaf gets at most this many ids when it is filled or balanced. The rest is room for inserts.
const LEAF_IDS_PACKED: usize = LEAF_IDS_MAX - 2;
/// A full leaf is balanced within a window of this many leaves, as in a B*-tree. Plain splits would leave 31 % unused.
const WINDOW_LEAVES: usize = 4;
/// The list of leaves grows in steps of this size, because doubling would waste half a byte for each id.
const LEAVES_STEP: usize = 8;

struct Leaf {
    first: SortKey,
    len: usize,
    block: Block,
}

impl Leaf {
    fn ids(&self) -> &[IdBytes] {
        &self.block.as_chunks().0[..self.len]
    }

    fn prefetch(&self) {
        (0..BLOCK_BYTES).step_by(CACHE_LINE_BYTES).for_each(|at| prefetch(self.block.as_ptr().addr() + at));
    }

    fn insert(&mut self, offset: usize, id: &IdBytes) {
        let ids: &mut [IdBytes] = self.block.as_chunks_mut().0;
        ids.copy_within(offset..self.len, offset + 1);
        ids[offset] = *id;
        self.first = sort_key(&ids[0]);
        self.len += 1;
    }

    fn fill(&mut self, ids: &[IdBytes]) {
        self.block[..size_of_val(ids)].copy_from_slice(ids.as_flattened());
        self.first = sort_key(&ids[0]);
        self.len = ids.len();
    }
}

/// Where an id is in its page, or would be inserted.
#[derive(Clone, Copy, Default)]
pub(super) struct Slot {
    leaf: usize,
    offset: usize,
}

/// A binary search for the leaf of an id, one step at a time. Each step prefetches what the next one reads.
#[derive(Clone, Copy, Default)]
pub(super) struct LeafSearch<'a> {
    key: SortKey,
    /// The leaves that may still be the right one.
    leaves: &'a [Leaf],
}

impl LeafSearch<'_> {
    /// Halves the leaves that are left. Returns whether another step is needed.
    #[inline]
    pub(super) fn step(&mut self) -> bool {
        let half = self.leaves.len() / 2;
        let skipped = half * usize::from(self.leaves[half].first <= self.key);
        self.leaves = &self.leaves[skipped..][..self.leaves.len() - half];
        self.prefetch_middle();
        self.leaves.len() > 1
    }

    /// Prefetches the ids of the leaf, once it is found.
    pub(super) fn prefetch_leaf(&self) {
        self.leaves[0].prefetch();
    }

    fn prefetch_middle(&self) {
        prefetch(self.leaves[self.leaves.len() / 2..].as_ptr().addr());
    }
}

/// Neither a page nor a leaf is ever empty.
pub(super) struct IdPage {
    pub(super) first: SortKey,
    pub(super) len: usize,
    /// No deadline in the page is earlier.
    pub(super) earliest: u32,
    leaves: Vec<Leaf>,
}

impl IdPage {
    pub(super) fn new(pool: &Pool, id: &IdBytes) -> IdPage {
        let mut page = IdPage { first: sort_key(id), len: 0, earliest: u32::MAX, leaves: Vec::new() };
        page.push(pool, id);
        page
    }

    /// Begins to search the leaf that [`IdPage::find`] will read.
    pub(super) fn search(&self, key: SortKey) -> LeafSearch<'_> {
        let search = LeafSearch { key, leaves: &self.leaves };
        search.prefetch_middle();
        search
    }

    pub(super) fn find(&self, key: SortKey) -> (Slot, Option<&IdBytes>) {
        let leaf = self.leaves.partition_point(|leaf| leaf.first <= key).saturating_sub(1);
        let ids = self.leaves[leaf].ids();
        // Otherwise each step of the search would wait for memory.
        self.leaves[leaf].prefetch();
        let offset = ids.partition_point(|id| sort_key(id) < key);
        (Slot { leaf, offset }, ids.get(offset).filter(|id| sort_key(id) == key))
    }

    /// The ids from a slot on, ascending.
    pub(super) fn ids_from(&self, slot: Slot) -> impl Iterator<Item = &IdBytes> {
        self.leaves[slot.leaf..].iter().flat_map(Leaf::ids).skip(slot.offset)
    }

    pub(super) fn ids(&self) -> impl DoubleEndedIterator<Item = &IdBytes> {
        self.leaves.iter().flat_map(Leaf::ids)
    }

    pub(super) fn replace(&mut self, slot: Slot, id: &IdBytes) {
        self.leaves[slot.leaf].block.as_chunks_mut().0[slot.offset] = *id;
        self.earliest = self.earliest.min(deadline(id));
    }

    pub(super) fn insert(&mut self, pool: &Pool, mut slot: Slot, id: &IdBytes) {
        if self.leaves[slot.leaf].len == LEAF_IDS_MAX {
            self.balance(pool, slot.leaf);
            slot = self.find(sort_key(id)).0;
        }
        self.leaves[slot.leaf].insert(slot.offset, id);
        self.first = self.first.min(sort_key(id));
        self.len += 1;
        self.earliest = self.earliest.min(deadline(id));
    }

    /// Appends an id that follows all others.
    pub(super) fn push(&mut self, pool: &Pool, id: &IdBytes) {
        if self.leaves.last().is_none_or(|leaf| leaf.len >= LEAF_IDS_PACKED) {
            self.add_leaf(pool, self.leaves.len());
        }
        let leaf = self.leaves.len() - 1;
        self.insert(pool, Slot { leaf, offset: self.leaves[leaf].len }, id);
    }

    /// Spreads the ids of a full leaf and its neighbours evenly, over one more leaf if they are nearly full.
    fn balance(&mut self, pool: &Pool, full: usize) {
        let mut end = (full.saturating_sub(1) + WINDOW_LEAVES).min(self.leaves.len());
        let start = end.saturating_sub(WINDOW_LEAVES);
        let mut all = [IdBytes::default(); WINDOW_LEAVES * LEAF_IDS_MAX];
        let mut len = 0;
        for leaf in &self.leaves[start..end] {
            all[len..len + leaf.len].copy_from_slice(leaf.ids());
            len += leaf.len;
        }

        if len > (end - start) * LEAF_IDS_PACKED {
            self.add_leaf(pool, end);
            end += 1;
        }
        for (nth, leaf) in self.leaves[start..end].iter_mut().enumerate() {
            leaf.fill(&all[len * nth / (end - start)..len * (nth + 1) / (end - start)]);
        }
    }

    fn add_leaf(&mut self, pool: &Pool, at: usize) {
        if self.leaves.len() == self.leaves.capacity() {
            self.leaves.reserve_exact(LEAVES_STEP);
        }
        self.leaves.insert(at, Leaf { first: SortKey::default(), len: 0, block: pool.take() });
    }

    /// Takes out the upper half, if there are more than `leaves_max` leaves. That must be at least 1.
    pub(super) fn split_above(&mut self, leaves_max: usize) -> Option<IdPage> {
        let leaves = (self.leaves.len() > leaves_max).then(|| self.leaves.split_off(self.leaves.len() / 2))?;
        let len = leaves.iter().map(|leaf| leaf.len).sum();
        self.leaves.shrink_to_fit();
        self.len -= len;
        Some(IdPage { first: leaves[0].first, len, earliest: self.earliest, leaves })
    }

    pub(super) fn defragment(&mut self, pool: &Pool) {
        self.leaves.iter_mut().for_each(|leaf| pool.defragment_block(&mut leaf.block));
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.leaves.len() * BLOCK_BYTES + self.leaves.capacity() * size_of::<Leaf>()
    }

    pub(super) fn release(self, pool: &Pool) {
        pool.give_back(self.leaves.into_iter().map(|leaf| leaf.block));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A wrong leaf would change no result, and only waste the prefetch.
    #[test]
    fn a_search_in_steps_ends_at_the_leaf_that_a_lookup_reads() {
        let pool = Pool::default();
        let id = |number: u16| std::array::from_fn(|at| number.to_le_bytes().get(at).copied().unwrap_or(0));
        let mut all: Vec<IdBytes> = (0..1_000).map(id).collect();
        all.sort_by_key(sort_key);

        let mut page = IdPage::new(&pool, &all[1]);
        for next in all[2..].iter().step_by(2) {
            page.push(&pool, next);
            for key in all.iter().step_by(7).map(sort_key) {
                let mut search = page.search(key);
                while search.step() {}
                assert_eq!(search.leaves[0].first, page.leaves[page.find(key).0.leaf].first);
            }
        }
        assert!(page.leaves.len() > 10);
        page.release(&pool);
    }
}
