//! Divides the pages of a table between the two children of its shard.

use std::cmp::Ordering;
use std::{iter, mem};

use super::checkpoint::{Extent, TableRestore};
use super::{Cursor, Table};
use crate::CountersConfig;
use crate::page::Page;

impl Table {
    /// The tables of the lower and the upper child. If the cut is in a subtable, both get all its pages, each with
    /// their own keys.
    pub(crate) fn divide(mut self, children: &[CountersConfig; 2]) -> [Table; 2] {
        let upper_first = children[1].hashes.first;
        let cut = self.extent(self.page_at(Cursor::at(self.hashing().position(upper_first))));
        let compression = self.shared.compressor.thresholds();
        let [mut lower, mut upper] = children.each_ref().map(|config| {
            TableRestore::new(
                self.hashing().of_child(config),
                self.shared.pool.clone(),
                self.shared.keys_max,
                compression,
            )
        });
        let pool = self.shared.pool.clone();
        let empty = |extent: Extent| Page::empty(&pool, None, extent.position, extent.depth);

        // The largest extents come first before the cut, and last after it.
        for extent in siblings(cut).filter(|sibling| sibling.position < cut.position) {
            upper.adopt(extent, empty(extent));
        }

        let cursors = iter::successors(Some(Cursor::START), |cursor| self.end_of(self.page_at(*cursor)));
        let numbers: Vec<u32> = cursors.map(|cursor| self.page_number(cursor)).collect();
        for number in numbers {
            let extent = self.extent(&self.pages[number as usize]);
            let mut page = mem::replace(&mut self.pages[number as usize], empty(extent));
            match extent.position.cmp(&cut.position) {
                Ordering::Less => lower.adopt(extent, page),
                Ordering::Greater => upper.adopt(extent, page),
                Ordering::Equal => {
                    upper.adopt(extent, page.divide(&self.shared, upper_first));
                    lower.adopt(extent, page);
                }
            }
        }

        for extent in siblings(cut).rev().filter(|sibling| sibling.position > cut.position) {
            lower.adopt(extent, empty(extent));
        }
        let (mut lower, mut upper) = (lower.assemble(), upper.assemble());
        upper.hash_order = self.hash_order.split_off(upper_first);
        lower.hash_order = mem::take(&mut self.hash_order);
        [lower, upper]
    }
}

/// The fewest extents that cover all positions outside `extent`, the largest first: one for each bit of its prefix.
fn siblings(extent: Extent) -> impl DoubleEndedIterator<Item = Extent> {
    (1..=extent.depth).map(move |depth| {
        let rest = u64::BITS - depth;
        Extent { position: (extent.position >> rest ^ 1) << rest, depth, second: None }
    })
}
