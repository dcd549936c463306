//! Reads by rank and by prefix, and the ordered indexes that make them fast.
//!
//! | file | what it holds |
//! |---|---|
//! | `reads` | the reads: which of them an index answers, and which passes the others need |
//! | `rankings` | the same for the positions of many places, and for the rows around one |
//! | `pass` | a table scan that answers a read, or the ranks that have waited together |
//! | `index` | an ordered index, its build, and how it follows the table |
//! | `tree`, `leaf` | the B+ tree of an index |
//! | `ledger` | the memory of a store's indexes, and their freeing in slices |
//!
//! This file decides when a table has an index. No answer depends on that, so indexes are neither saved nor replicated.
//!
//! - A table that nobody reads in order has no state here. Its changes test one flag, which they share with scans.
//! - After a few reads that had to scan, a build begins. Reads go on scanning until it ends.
//! - Each change of the index adds its work to a debt, and each read pays off the work of a scan. An index whose debt
//!   exceeds the work of a build is dropped. So is one that has not been read for ten minutes.
//! - The store drops indexes for which it has no room. A split and a change of the hidden keys drop them, too.
//! - If an index is dropped before it has paid for its build, the next one needs twice as many scans.

mod index;
mod leaf;
mod ledger;
mod pass;
mod rankings;
mod reads;
#[cfg(test)]
mod tests;
mod tree;
mod whole;

use std::cell::RefCell;
use std::rc::Weak;

use super::Counters;
use super::table::{Cursor, Table};
use super::work::{TREE_WORK, VISITED_KEYS_PER_WORK};
use dkc_types::ids::Micros;
use dkc_types::limits::INDEX_IDLE_MICROS_MAX;
use index::OrderedIndex;
use pass::Pass;

pub use ledger::{IndexLedger, IndexTotals};
pub use reads::{OrderedRead, OrderedStep};

/// An index has paid for its build after this many reads.
const PAYING_READS: u32 = (TREE_WORK * VISITED_KEYS_PER_WORK) as u32;
/// The number of scans before a build doubles this often, at most.
const FAILURES_MAX: u32 = 6;
/// A table with no more than this fraction of a page gets no index, because a scan is as fast.
const SMALL_TABLE_DIVISOR: usize = 64;
/// The work of a step of a pass, besides its keys.
const PAGE_WORK: usize = 8;
/// The floor of an index is about this many times as deep as the deepest read.
const FLOOR_DEPTH_FACTOR: u64 = 4;
/// It is deeper by this fraction of the table, because it is estimated from a sample.
const FLOOR_MARGIN_DIVISOR: u64 = 256;

/// The order of an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum IndexOrder {
    /// By count, then by key. It serves ranks, ranges and ties.
    ByCount,
    /// By key. It serves prefixes.
    ByKey,
}

/// What a read needs from its store.
#[derive(Clone, Copy)]
pub struct IndexContext<'a> {
    /// The accounts of the store's indexes.
    pub ledger: &'a IndexLedger,
    /// The current time.
    pub now: Micros,
}

/// An index of a table, as its store sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexUse {
    /// Which index it is.
    pub order: IndexOrder,
    /// Its memory.
    pub bytes: u64,
    /// Whether keys are still being added.
    pub is_building: bool,
    /// When it was last read, or would have been.
    pub last_read: Micros,
}

/// A change of a key's count. `None` stands for a key that is missing or hidden.
struct Change<'a> {
    key: &'a [u8],
    /// The position of the key in the order of pages.
    at: Cursor,
    old: Option<i64>,
    new: Option<i64>,
}

/// The state of a table that was recently read in order.
#[derive(Default)]
pub(super) struct Ordered {
    /// By [`IndexOrder`].
    demands: [Demand; 2],
    /// Each belongs to its reads, so a read that is abandoned needs no cleanup.
    passes: Vec<Weak<RefCell<Pass>>>,
}

/// The recent reads in one order, and their index.
#[derive(Default)]
struct Demand {
    index: Option<OrderedIndex>,
    last_read: Micros,
    /// The scans since the last build began, and the deepest position that one has read.
    scans: u32,
    deepest: u64,
    /// The reads that the index has answered, and the work for changes that reads have not paid off.
    reads: u32,
    debt: usize,
    /// How many indexes in a row were dropped before they had paid for their builds.
    failures: u32,
}

impl Demand {
    fn drop_index(&mut self) {
        if self.index.is_some() {
            let failures = if self.reads >= PAYING_READS { 0 } else { FAILURES_MAX.min(self.failures + 1) };
            *self = Demand { last_read: self.last_read, failures, ..Demand::default() };
        }
    }
}

impl Ordered {
    /// Whether it has to learn of changes.
    pub(super) fn follows_changes(&self) -> bool {
        !self.passes.is_empty() || self.demands.iter().any(|demand| demand.index.is_some())
    }

    fn forget_ended_passes(&mut self) {
        self.passes.retain(|pass| pass.strong_count() > 0);
    }
}

fn scan_work(table: &Table) -> usize {
    table.page_count() * PAGE_WORK + table.len() as usize / VISITED_KEYS_PER_WORK
}

/// A floor for reads down to a position. The first page is a random sample, because pages are in hash order.
fn floor_for(table: &Table, deepest: u64) -> i64 {
    let mut counts: Vec<i64> = table.visible_at(Cursor::START).map(|entry| entry.count).collect();
    table.charge(counts.len() / VISITED_KEYS_PER_WORK);
    let depth = FLOOR_DEPTH_FACTOR * deepest + table.len() / FLOOR_MARGIN_DIVISOR;
    if 2 * depth >= table.len() || counts.is_empty() {
        return i64::MIN;
    }
    let number = (counts.len() as u64 * depth / table.len()) as usize;
    *counts.select_nth_unstable_by_key(number, |count| std::cmp::Reverse(*count)).1
}

impl Counters {
    fn index(&mut self, order: IndexOrder) -> Option<&mut OrderedIndex> {
        self.ordered.as_mut()?.demands[order as usize].index.as_mut()
    }

    /// Notes a read that an index has answered.
    fn note_indexed_read(&mut self, order: IndexOrder, context: IndexContext<'_>) {
        let demand = &mut self.ordered.get_or_insert_default().demands[order as usize];
        demand.last_read = context.now;
        demand.reads = demand.reads.saturating_add(1);
        demand.debt = demand.debt.saturating_sub(scan_work(&self.table));
        context.ledger.update(|totals| totals.reads += 1);
    }

    /// Notes a read that has scanned the table for the rows before a position, and begins a build if it is due.
    fn note_scan(&mut self, order: IndexOrder, depth: u64, context: IndexContext<'_>) {
        let (table, ledger) = (&self.table, context.ledger);
        ledger.update(|totals| totals.scans += 1);
        if table.len() <= (table.page_keys_max() / SMALL_TABLE_DIVISOR) as u64 {
            return;
        }

        let demand = &mut self.ordered.get_or_insert_default().demands[order as usize];
        demand.last_read = context.now;
        demand.debt = demand.debt.saturating_sub(scan_work(table));
        if demand.index.as_ref().is_some_and(|index| index.is_building() || index.is_whole()) {
            return;
        }
        demand.deepest = demand.deepest.max(depth);
        demand.scans = demand.scans.saturating_add(1);
        if u64::from(demand.scans) >= u64::from(ledger.scans_before_index()) << demand.failures {
            let floor = if order == IndexOrder::ByCount { floor_for(table, demand.deepest) } else { i64::MIN };
            demand.index.get_or_insert_with(|| OrderedIndex::new(order, table, ledger)).begin_build(floor);
            (demand.scans, demand.deepest) = (0, 0);
            self.update_watch();
        }
    }

    /// Tells the passes and the indexes that the visible count of a key is about to change.
    pub(super) fn change_order(&mut self, key: &[u8], at: Cursor, old: Option<i64>, new: Option<i64>) {
        let Some(ordered) = self.ordered.as_mut().filter(|_| old != new) else { return };
        let change = Change { key, at, old, new };
        ordered.forget_ended_passes();
        ordered.passes.iter().filter_map(Weak::upgrade).for_each(|pass| pass.borrow_mut().change(&change));

        for demand in &mut ordered.demands {
            let work = demand.index.as_mut().map_or(0, |index| index.change(&change));
            if work > 0 {
                self.table.charge(work);
                demand.debt += work;
                if demand.debt > scan_work(&self.table) + self.table.len() as usize * TREE_WORK {
                    demand.drop_index();
                }
            }
        }
        self.update_watch();
    }

    /// Whether the table has state for reads in order. Its store then has to call [`Counters::forget_idle_reads`].
    #[must_use]
    pub fn is_read_in_order(&self) -> bool {
        self.ordered.is_some()
    }

    /// The ordered indexes. Their memory is not part of [`Counters::memory_bytes`].
    pub fn indexes(&self) -> impl Iterator<Item = IndexUse> {
        [IndexOrder::ByCount, IndexOrder::ByKey].into_iter().filter_map(|order| {
            let Demand { index, last_read, .. } = &self.ordered.as_ref()?.demands[order as usize];
            let index = index.as_ref()?;
            Some(IndexUse {
                order,
                bytes: index.memory_bytes(),
                is_building: index.is_building(),
                last_read: *last_read,
            })
        })
    }

    /// Whether [`Counters::run_index_slice`] has work.
    #[must_use]
    pub fn is_building_index(&self) -> bool {
        self.indexes().any(|index| index.is_building)
    }

    /// Does one slice of a build: it copies a page, or inserts up to `keys_max` keys. It changes no answer.
    pub fn run_index_slice(&mut self, keys_max: usize) {
        let demands = self.ordered.iter_mut().flat_map(|ordered| &mut ordered.demands);
        if let Some(index) = demands.filter_map(|demand| demand.index.as_mut()).find(|index| index.is_building()) {
            index.run_build_slice(&self.table, keys_max);
        }
    }

    /// Drops an index for which there is no room.
    pub fn drop_index(&mut self, order: IndexOrder) {
        if let Some(ordered) = &mut self.ordered {
            ordered.demands[order as usize].drop_index();
        }
        self.update_watch();
    }

    /// Forgets the reads in an order, and drops their index, if the last one was long ago.
    pub fn forget_idle_reads(&mut self, now: Micros) {
        let Some(ordered) = &mut self.ordered else { return };
        ordered.forget_ended_passes();
        let is_idle = |demand: &Demand| demand.last_read.plus(INDEX_IDLE_MICROS_MAX) <= now;
        ordered.demands.iter_mut().filter(|demand| is_idle(demand)).for_each(|demand| *demand = Demand::default());
        self.ordered.take_if(|ordered| ordered.passes.is_empty() && ordered.demands.iter().all(is_idle));
        self.update_watch();
    }

    /// Drops the indexes. Passes that are under way begin again.
    pub(super) fn forget_order(&mut self) {
        self.ordered = None;
        self.update_watch();
    }

    pub(super) fn index_invariants(&self) {
        let demands = self.ordered.iter().flat_map(|ordered| &ordered.demands);
        demands.filter_map(|demand| demand.index.as_ref()).for_each(|index| index.invariants(&self.table));
    }
}
