//! Quickselect in slices. It finds the m-th best of many pairs without blocking the core.
//!
//! Each pass partitions the open positions around a pivot, and keeps the side with the wanted rank. A pass can pause
//! after any comparison.

use std::ops::Range;

use super::Pairs;

/// The pivot is the median of this many pairs. So a pass about halves the open positions.
const SAMPLE_PAIRS: usize = 15;
/// The limit of passes. Then the search ends in one step. Only an adversarial order of the pairs reaches the limit.
const PASSES_MAX: usize = 32;
/// About how many comparisons a selection at once takes for each pair.
const COMPARISONS_PER_PAIR: usize = 4;

/// A running search for the `m`-th best pair.
pub(crate) struct Quickselect {
    pairs: Pairs,
    m: usize,
    /// All positions of `pairs`. Those before `open` are better than those in it, and those after it are worse.
    positions: Vec<u32>,
    /// Contains the index `m - 1`. During a pass, its last position is the pivot.
    open: Range<usize>,
    /// The running pass has compared the positions before this index.
    compared_end: usize,
    /// Of those, the positions before this index are better than the pivot.
    better_end: usize,
    passes_left: usize,
}

impl Quickselect {
    /// `m` is at least 1, and at most the number of pairs.
    pub(crate) fn new(pairs: Pairs, m: usize) -> Quickselect {
        let positions = (0..pairs.len() as u32).collect();
        let open = 0..pairs.len();
        Quickselect { pairs, m, positions, open, compared_end: 0, better_end: 0, passes_left: PASSES_MAX }
    }

    pub(crate) fn m(&self) -> usize {
        self.m
    }

    pub(crate) fn into_pairs(self) -> Pairs {
        self.pairs
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.pairs.heap_bytes() + self.positions.capacity() * size_of::<u32>()
    }

    /// The `m`-th best pair, once it is found.
    pub(crate) fn found(&self) -> Option<(i64, &[u8])> {
        self.open.is_empty().then(|| self.pairs.pair(self.positions[self.m - 1] as usize))
    }

    /// Does about `comparisons_max` comparisons, or fewer if that finds the pair. Returns their number.
    pub(crate) fn run_slice(&mut self, comparisons_max: usize) -> usize {
        let mut comparisons = 0;
        while comparisons < comparisons_max && !self.open.is_empty() {
            if self.compared_end == self.open.start {
                if self.open.len() <= SAMPLE_PAIRS || self.passes_left == 0 {
                    return comparisons + self.select_at_once();
                }
                comparisons += self.choose_pivot();
            }
            comparisons += self.continue_pass(comparisons_max.saturating_sub(comparisons).max(1));
        }
        comparisons
    }

    fn select_at_once(&mut self) -> usize {
        let open = std::mem::take(&mut self.open);
        let order = |a: &u32, b: &u32| self.pairs.order_of(*a as usize, *b as usize);
        self.positions[open.clone()].select_nth_unstable_by(self.m - 1 - open.start, order);
        COMPARISONS_PER_PAIR * open.len()
    }

    /// Begins a pass: moves the median of a sample to the end of the open positions.
    fn choose_pivot(&mut self) -> usize {
        let stride = self.open.len() / SAMPLE_PAIRS;
        let mut sample: [usize; SAMPLE_PAIRS] = std::array::from_fn(|number| self.open.start + number * stride);
        let order =
            |a: &usize, b: &usize| self.pairs.order_of(self.positions[*a] as usize, self.positions[*b] as usize);
        let median = *sample.select_nth_unstable_by(SAMPLE_PAIRS / 2, order).1;
        self.positions.swap(median, self.open.end - 1);
        self.passes_left -= 1;
        COMPARISONS_PER_PAIR * SAMPLE_PAIRS
    }

    fn continue_pass(&mut self, comparisons_max: usize) -> usize {
        let last = self.open.end - 1;
        let pivot = self.positions[last] as usize;
        let slice = self.compared_end..last.min(self.compared_end + comparisons_max);

        // Always swapping saves a branch that the CPU would guess wrong half of the time.
        for index in slice.clone() {
            let is_better = self.pairs.order_of(self.positions[index] as usize, pivot).is_lt();
            self.positions.swap(self.better_end, index);
            self.better_end += usize::from(is_better);
        }
        self.compared_end = slice.end;

        // The pivot goes between the two sides. If it has the wanted rank, no position stays open.
        if slice.end == last {
            let rank = self.better_end;
            self.positions.swap(rank, last);
            let start = if rank < self.m { rank + 1 } else { self.open.start };
            let end = if rank + 1 >= self.m { rank } else { self.open.end };
            self.open = start..end;
            self.compared_end = start;
            self.better_end = start;
        }
        slice.len()
    }
}

#[cfg(test)]
mod tests {
    use std::cmp::Reverse;

    use super::*;
    use dkc_types::prng::Prng;

    const SLICE: usize = 100;

    fn pairs(len: usize, mut pair: impl FnMut(usize) -> (i64, u64)) -> Pairs {
        let mut pairs = Pairs::default();
        (0..len).map(&mut pair).for_each(|(count, key)| pairs.push(count, format!("key:{key:08}").as_bytes()));
        pairs
    }

    /// Checks the result against a sorted copy. Returns the comparisons of each slice.
    fn run(mut search: Quickselect) -> Vec<usize> {
        let mut sorted: Vec<_> = search.pairs.iter().map(|(count, key)| (Reverse(count), key.to_vec())).collect();
        sorted.sort_unstable();
        let slices = std::iter::from_fn(|| search.found().is_none().then(|| search.run_slice(SLICE))).collect();
        let (Reverse(count), key) = &sorted[search.m - 1];
        assert_eq!(search.found(), Some((*count, &key[..])));
        slices
    }

    #[test]
    fn every_rank_is_found_in_small_sets() {
        let mut prng = Prng::new(1);
        for len in 1..70 {
            for m in 1..=len {
                run(Quickselect::new(pairs(len, |_| (prng.below(4) as i64, prng.below(30))), m));
            }
        }
    }

    #[test]
    fn the_size_of_a_slice_depends_neither_on_the_number_of_pairs_nor_on_their_order() {
        const LEN: usize = 20_000;
        let mut prng = Prng::new(2);
        let orders = [
            pairs(LEN, |_| (prng.below(3) as i64, prng.below(1 << 20))),
            pairs(LEN, |position| (position as i64, 0)),
            pairs(LEN, |position| (1, position as u64)),
            pairs(LEN, |_| (1, 1)),
        ];
        for pairs in orders {
            let slices = run(Quickselect::new(pairs, LEN / 2));
            assert!(slices.iter().all(|&slice| slice <= SLICE + COMPARISONS_PER_PAIR * SAMPLE_PAIRS), "{slices:?}");
            assert!(slices.iter().sum::<usize>() <= 3 * LEN, "{} slices", slices.len());
        }
    }

    #[test]
    fn the_search_ends_after_its_last_pass() {
        let search = Quickselect::new(pairs(1_000, |position| (1, position as u64)), 1);
        let slices = run(Quickselect { passes_left: 1, ..search });
        assert!(slices.last().is_some_and(|&last| last > 1_000), "{slices:?}");
    }
}
