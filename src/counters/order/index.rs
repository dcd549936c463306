//! An ordered index of a table: a tree with a string for each visible key, which follows every change at once.
//!
//! ```text
//!   by count   │ count, 8 bytes │ key │
//!   by key     │ key │
//! ```
//!
//! So an index by count, read from its end, is the ranking with descending ties. For ascending ties, a read also finds
//! where the ties at its ends begin and end, and mirrors its positions within them.
//!
//! **Floor.** An index by count may omit the keys below a count, its *floor*. So reads near the top need little memory,
//! and changes of the other keys cost one comparison. A later build lowers the floor, while the keys above it stay
//! readable.
//!
//! **Build.** A cursor goes through the pages. A key belongs in the tree if its count reaches the floor, or if it reaches
//! the floor of the build and the cursor has passed it. Inserting a whole page would take milliseconds, so the build
//! copies the page and inserts the copy in slices. If a key changes while its copy waits, the copy is marked as stale.

use std::collections::BTreeSet;
use std::ops::Range;

use super::ledger::IndexLedger;
use super::tree::Tree;
use super::{Change, IndexOrder};
use crate::compression::KEY_BUFFER;
use crate::table::{Cursor, Table};
use crate::work::{TREE_WORK, VISITED_KEYS_PER_WORK};
use dkc_mutant::mutant;
use dkc_types::keys::PackedKeys;
use dkc_types::limits::KEY_BYTES_MAX;
use dkc_types::ranking::{RankWindow, TieOrder};

/// The room that a list of rows first has for each key.
const USUAL_KEY_BYTES: usize = 32;
const COUNT_BYTES: usize = size_of::<i64>();

/// An index, complete or not. When it is dropped, its ledger frees it in slices.
pub(super) struct OrderedIndex {
    order: IndexOrder,
    tree: Tree,
    /// The tree has all keys with at least this count. `None` until the first build has ended.
    floor: Option<i64>,
    build: Option<Build>,
    /// The string of the last key that was looked up or changed.
    string: Vec<u8>,
    ledger: IndexLedger,
    /// Its share of the ledger's bytes.
    accounted_bytes: u64,
}

struct Build {
    floor: i64,
    /// The next page to copy; `None` after the last.
    cursor: Option<Cursor>,
    /// The strings of the last page, and how many of them are done.
    copied: PackedKeys,
    done: usize,
    stale: BTreeSet<Box<[u8]>>,
}

/// Flips the sign bit, so that the bytes sort like the counts.
fn count_bytes(count: i64) -> [u8; COUNT_BYTES] {
    (count ^ i64::MIN).to_be_bytes()
}

fn count_and_key(string: &[u8]) -> (i64, &[u8]) {
    let (count, key) = string.split_first_chunk().expect("a string of an index by count begins with the count");
    (i64::from_be_bytes(*count) ^ i64::MIN, key)
}

impl IndexOrder {
    fn write<'a>(self, string: &'a mut Vec<u8>, count: i64, key: &[u8]) -> &'a [u8] {
        string.clear();
        if self == IndexOrder::ByCount {
            string.extend_from_slice(&count_bytes(count));
        }
        string.extend_from_slice(key);
        string
    }
}

impl OrderedIndex {
    /// An index without keys. [`OrderedIndex::begin_build`] has to follow.
    pub(super) fn new(order: IndexOrder, table: &Table, ledger: &IndexLedger) -> OrderedIndex {
        let (tree, ledger) = (Tree::new(table.pool()), ledger.clone());
        OrderedIndex { order, tree, floor: None, build: None, string: Vec::new(), ledger, accounted_bytes: 0 }
    }

    /// Begins to add the keys down to a count. If it has those already, it adds all the others.
    pub(super) fn begin_build(&mut self, floor: i64) {
        let floor = if self.floor.is_none_or(|present| floor < present) { floor } else { i64::MIN };
        let cursor = Some(Cursor::START);
        self.build = Some(Build { floor, cursor, copied: PackedKeys::default(), done: 0, stale: BTreeSet::new() });
        self.account();
    }

    pub(super) fn is_building(&self) -> bool {
        self.build.is_some()
    }

    /// Whether it has every key.
    pub(super) fn is_whole(&self) -> bool {
        self.floor == Some(i64::MIN)
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.accounted_bytes
    }

    fn account(&mut self) {
        let copied_bytes = self.build.as_ref().map_or(0, |build| build.copied.size_bytes());
        let bytes = (self.tree.memory_bytes() + copied_bytes) as u64;
        let before = std::mem::replace(&mut self.accounted_bytes, bytes);
        if bytes != before {
            self.ledger.update(|totals| {
                totals.bytes = totals.bytes + bytes - before;
                totals.grown_bytes += bytes.saturating_sub(before);
            });
        }
    }

    /// Copies a page, or inserts up to `keys_max` keys of the copy.
    pub(super) fn run_build_slice(&mut self, table: &Table, keys_max: usize) {
        let Some(build) = &mut self.build else { return };
        if build.done < build.copied.len() {
            let end = build.copied.len().min(build.done + keys_max);
            table.charge((end - build.done) * TREE_WORK);
            for string in (build.done..end).map(|number| build.copied.key(number)) {
                if !build.stale.remove(string) || mutant!("stale-copies-are-indexed") {
                    self.tree.insert(string);
                }
            }
            build.done = end;
        } else if let Some(cursor) = build.cursor {
            build.copied.clear();
            build.done = 0;
            let is_missing = |count| count >= build.floor && self.floor.is_none_or(|floor| count < floor);
            let mut buffer = KEY_BUFFER;
            for entry in table.visible_at(cursor).filter(|entry| is_missing(entry.count)) {
                build.copied.push(self.order.write(&mut self.string, entry.count, entry.key.decode(&mut buffer)));
            }
            let page = table.page_at(cursor);
            table.charge(1 + (page.len() + build.copied.len()) / VISITED_KEYS_PER_WORK);
            build.cursor = table.end_of(page);
        } else {
            self.floor = self.build.take().map(|build| build.floor);
            self.ledger.update(|totals| totals.builds += 1);
        }
        self.account();
    }

    /// Whether a key with this count and position belongs in the tree.
    fn has(&self, count: i64, at: Cursor) -> bool {
        let is_copied = |build: &Build| {
            count >= build.floor && build.cursor.is_none_or(|next| at < next) && !mutant!("builds-miss-changes")
        };
        self.floor.is_some_and(|floor| count >= floor) || self.build.as_ref().is_some_and(is_copied)
    }

    /// Follows a change of the table, and returns the work of that.
    pub(super) fn change(&mut self, &Change { key, at, old, new }: &Change<'_>) -> usize {
        if self.order == IndexOrder::ByKey && old.is_some() == new.is_some() {
            return 0;
        }
        let [old, new] = [old, new].map(|count| count.filter(|count| self.has(*count, at)));
        if let Some(count) = old.filter(|_| new.is_some() || !mutant!("deleted-keys-stay-indexed")) {
            let string = self.order.write(&mut self.string, count, key);
            if !self.tree.remove(string)
                && let Some(build) = &mut self.build
            {
                build.stale.insert(string.into());
            }
        }
        if let Some(count) = new {
            self.tree.insert(self.order.write(&mut self.string, count, key));
        }
        self.account();
        (usize::from(old.is_some()) + usize::from(new.is_some())) * TREE_WORK
    }

    /// How many keys have a higher count.
    fn higher_than(&self, count: i64) -> u64 {
        count.checked_add(1).map_or(0, |higher| self.at_least(higher))
    }

    /// How many keys have at least this count.
    pub(super) fn at_least(&self, count: i64) -> u64 {
        self.tree.len() - self.tree.position(&count_bytes(count)).0
    }

    /// How many keys precede a pair. `None` if it is below the floor.
    pub(super) fn preceding(&mut self, ties: TieOrder, count: i64, key: &[u8]) -> Option<u64> {
        self.floor.filter(|floor| count >= *floor || mutant!("index-read-below-its-floor"))?;
        let (skipped, leaf, place) = self.tree.find(self.order.write(&mut self.string, count, key));
        let not_less = self.tree.len() - skipped - place.position as u64;
        let greater = not_less - u64::from(place.is_found);
        if ties == TieOrder::Descending {
            return Some(greater);
        }

        // The end of a tie takes another search, unless the neighbour on that side has another count.
        let [may_tie_before, may_tie_after] = leaf.may_share(&place, COUNT_BYTES);
        let higher = if may_tie_after { self.higher_than(count) } else { greater };
        Some(higher + if may_tie_before { self.at_least(count) - not_less } else { 0 })
    }

    /// Calls `each` with the rows at these positions of the ranking with descending ties, the last row first.
    fn visit_backwards(&self, positions: Range<u64>, mut each: impl FnMut(i64, &[u8])) {
        self.tree.visit(self.tree.len() - positions.end..self.tree.len() - positions.start, |string| {
            let (count, key) = count_and_key(string);
            each(count, key);
        });
    }

    /// The positions of the keys that have the same count as the key at a position.
    fn tie_at(&self, position: u64) -> Range<u64> {
        let mut tied_count = 0;
        self.visit_backwards(position..position + 1, |count, _| tied_count = count);
        self.higher_than(tied_count)..self.at_least(tied_count)
    }

    /// The rows at these positions, which the table must have. `None` if some are below the floor.
    pub(super) fn rows(&self, ties: TieOrder, Range { start, end }: Range<u64>) -> Option<RankWindow> {
        let floor = self.floor?;
        if start == end {
            return Some(RankWindow::default());
        }
        if end > if self.is_building() { self.at_least(floor) } else { self.tree.len() } {
            return None;
        }

        let length = (end - start) as usize;
        let mut backwards = PackedKeys::with_capacity(length, length * USUAL_KEY_BYTES);
        let mut counts = Vec::with_capacity(length);
        let mut read = |positions| {
            self.visit_backwards(positions, |count, key| {
                backwards.push(key);
                counts.push(count);
            });
        };
        if ties == TieOrder::Descending || mutant!("index-cuts-ties-descending") {
            read(start..end);
        } else {
            // A tie has the same positions in both orders. Of the ties at both ends, the mirrored part is read.
            let first = self.tie_at(start);
            if end > first.end {
                let last = self.tie_at(end - 1);
                read(last.start + last.end - end..last.end);
                read(first.end..last.start);
            }
            read(first.start + first.end - end.min(first.end)..first.start + first.end - start);
        }

        // The rows are reversed. Ascending ties are in order already, so each of them moves as a whole.
        let (mut keys, mut run_end) = (PackedKeys::with_capacity(length, backwards.bytes.len()), length);
        for run in counts.chunk_by(|one, other| ties == TieOrder::Ascending && one == other).rev() {
            (run_end - run.len()..run_end).for_each(|number| keys.push(backwards.key(number)));
            run_end -= run.len();
        }
        counts.reverse();
        Some(RankWindow { keys, counts, ..RankWindow::default() })
    }

    /// The positions of the keys with a prefix, in an index by key.
    pub(super) fn matches(&mut self, prefix: &[u8]) -> Range<u64> {
        self.order.write(&mut self.string, 0, prefix);
        self.string.resize(prefix.len().max(KEY_BYTES_MAX + 1), u8::MAX);
        self.tree.position(prefix).0..self.tree.position(&self.string).0
    }

    /// The position after a key, in an index by key.
    pub(super) fn position_after(&self, key: &[u8]) -> u64 {
        let (position, is_found) = self.tree.position(key);
        position + u64::from(is_found)
    }

    /// The keys at these positions, in an index by key.
    pub(super) fn keys(&self, positions: Range<u64>) -> PackedKeys {
        let mut keys = PackedKeys::default();
        self.tree.visit(positions, |key| keys.push(key));
        keys
    }

    /// Checks that a complete index has exactly the visible keys that reach its floor.
    pub(super) fn invariants(&self, table: &Table) {
        let Some(floor) = self.floor.filter(|_| !self.is_building()) else { return };
        let cursors = std::iter::successors(Some(Cursor::START), |cursor| table.end_of(table.page_at(*cursor)));
        let (mut string, mut keys) = (Vec::new(), 0);
        for entry in cursors.flat_map(|cursor| table.visible_at(cursor)).filter(|entry| entry.count >= floor) {
            let string = self.order.write(&mut string, entry.count, &entry.key.to_vec());
            assert!(self.tree.position(string).1, "an index has every key that reaches its floor");
            keys += 1;
        }
        assert_eq!(self.tree.len(), keys, "an index has no other keys");
    }
}

impl Drop for OrderedIndex {
    fn drop(&mut self) {
        self.ledger.update(|totals| totals.bytes -= self.accounted_bytes);
        self.ledger.free_later(self.tree.take());
    }
}
