//! A pass: a table scan that answers a read without an index. Reads that only count rows can share one.
//!
//! It visits a page per step, and follows the changes of the keys that it has passed. So after the last page it describes
//! the current state of the table, and it saves no old counts.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use super::{Change, IndexLedger};
use crate::compression::KEY_BUFFER;
use crate::table::{Cursor, Table};
use crate::work::VISITED_KEYS_PER_WORK;
use dkc_mutant::mutant;
use dkc_types::ranking::{PrefixRows, TieOrder};

/// Reads join a tally up to this many places. Each answer sums its gaps.
const SHARED_PLACES_MAX: usize = 1_024;

pub(super) struct Pass {
    /// The next page; `None` after the last.
    cursor: Option<Cursor>,
    /// How many keys the pages before it had.
    pub(super) visited: u64,
    pub(super) found: Found,
    /// Its share of the ledger's rows.
    rows_max: u64,
    ledger: IndexLedger,
}

/// What a pass collects.
pub(super) enum Found {
    Window(Window),
    Matches(Matches),
    Tally(Tally),
}

impl Pass {
    pub(super) fn new(found: Found, table: &Table, ledger: &IndexLedger) -> Pass {
        let rows_max = found.rows_max().min(table.len());
        ledger.update(|totals| totals.pass_rows += rows_max);
        Pass { cursor: Some(Cursor::START), visited: 0, found, rows_max, ledger: ledger.clone() }
    }

    pub(super) fn is_done(&self) -> bool {
        self.cursor.is_none()
    }

    /// Counts the rows before the places of another read, too. Returns false if it has begun, or cannot take them.
    pub(super) fn join(&mut self, other: &Found) -> bool {
        let (Found::Tally(own), Found::Tally(other)) = (&mut self.found, other) else { return false };
        let ties = |tally: &Tally| tally.places.first().map(|place| place.ties);
        let joins = self.cursor == Some(Cursor::START)
            && ties(own) == ties(other)
            && own.places.len() + other.places.len() <= SHARED_PLACES_MAX;
        if joins {
            own.places.extend_from_slice(&other.places);
            // It merges the two sorted runs.
            own.places.sort();
            own.gaps.resize(own.places.len() + 1, 0);
        }
        joins
    }

    pub(super) fn visit_page(&mut self, table: &Table) {
        let Some(cursor) = self.cursor else { return };
        let mut buffer = KEY_BUFFER;
        let (mut visited, mut decoded, mut kept) = (0, 0, 0);
        for entry in table.visible_at(cursor) {
            visited += 1;
            let needs_no_key = match &mut self.found {
                Found::Window(window) => window.add_if_far(entry.count),
                Found::Tally(tally) => tally.add_if_untied(entry.count),
                Found::Matches(_) => false,
            };
            if needs_no_key {
                continue;
            }
            decoded += 1;
            kept += usize::from(self.found.add(entry.count, entry.key.decode(&mut buffer)));
        }
        table.charge(1 + (visited + decoded) / VISITED_KEYS_PER_WORK + kept);
        self.visited += visited as u64;
        self.cursor = table.end_of(table.page_at(cursor));
    }

    pub(super) fn change(&mut self, &Change { key, at, old, new }: &Change<'_>) {
        if self.cursor.is_none_or(|next| at < next) && !mutant!("passes-miss-changes") {
            old.into_iter().for_each(|count| self.found.remove(count, key));
            new.into_iter().for_each(|count| _ = self.found.add(count, key));
        }
    }
}

impl Drop for Pass {
    fn drop(&mut self) {
        self.ledger.update(|totals| totals.pass_rows -= self.rows_max);
    }
}

impl Found {
    /// How many rows it keeps, at most.
    pub(super) fn rows_max(&self) -> u64 {
        match self {
            Found::Window(window) => window.above_max + window.below_max,
            Found::Matches(matches) => matches.keys_max as u64,
            Found::Tally(tally) => tally.places.len() as u64,
        }
    }

    /// Returns whether the key was copied.
    #[inline]
    fn add(&mut self, count: i64, key: &[u8]) -> bool {
        match self {
            Found::Window(window) => window.add(count, key),
            Found::Matches(matches) => matches.add(key),
            Found::Tally(tally) => {
                *tally.gap_of(count, key) += 1;
                false
            }
        }
    }

    fn remove(&mut self, count: i64, key: &[u8]) {
        match self {
            Found::Window(window) => window.remove(count, key),
            Found::Matches(matches) => matches.remove(key),
            Found::Tally(tally) => *tally.gap_of(count, key) -= 1,
        }
    }
}

/// A key and its count, ordered by rank.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) count: i64,
    pub(super) key: Box<[u8]>,
    ties: TieOrder,
}

impl Row {
    pub(super) fn new(ties: TieOrder, count: i64, key: &[u8]) -> Row {
        Row { count, key: key.into(), ties }
    }

    #[inline]
    fn compare(&self, count: i64, key: &[u8]) -> Ordering {
        self.ties.compare((self.count, &*self.key), (count, key))
    }
}

impl Ord for Row {
    fn cmp(&self, other: &Row) -> Ordering {
        self.compare(other.count, &other.key)
    }
}

impl PartialOrd for Row {
    fn partial_cmp(&self, other: &Row) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Counts the rows that precede a pivot, and keeps the nearest ones on both sides of it.
///
/// It has all rows between two bounds, so its rows are consecutive. When a side is full, its farthest row becomes the
/// bound. Bounds never recede, so changes can leave a side with fewer rows than the table has there.
pub(super) struct Window {
    ties: TieOrder,
    /// `None` for the place before the first row.
    pub(super) pivot: Option<Row>,
    pub(super) preceding: u64,
    pub(super) rows: BTreeSet<Row>,
    /// How many of the rows precede the pivot.
    pub(super) above: u64,
    above_max: u64,
    below_max: u64,
    upper_bound: Option<Row>,
    lower_bound: Option<Row>,
}

impl Window {
    /// It keeps up to `above_max` rows that precede the pivot, and `below_max` from the pivot on.
    pub(super) fn new(ties: TieOrder, pivot: Option<Row>, above_max: u64, below_max: u64) -> Window {
        let rows = BTreeSet::new();
        Window { ties, pivot, preceding: 0, rows, above: 0, above_max, below_max, upper_bound: None, lower_bound: None }
    }

    /// Adds a row if its count alone puts it outside the bounds. Returns whether it does.
    #[inline]
    fn add_if_far(&mut self, count: i64) -> bool {
        let is_above = self.upper_bound.as_ref().is_some_and(|bound| count > bound.count);
        self.preceding += u64::from(is_above);
        is_above | self.lower_bound.as_ref().is_some_and(|bound| count < bound.count)
    }

    /// Whether a row precedes the pivot, and whether it is between the bounds.
    #[inline]
    fn locate(&self, count: i64, key: &[u8]) -> (bool, bool) {
        if self.pivot.as_ref().is_some_and(|pivot| pivot.compare(count, key).is_gt()) {
            (true, self.upper_bound.as_ref().is_none_or(|bound| bound.compare(count, key).is_lt()))
        } else {
            (false, self.lower_bound.as_ref().is_none_or(|bound| bound.compare(count, key).is_gt()))
        }
    }

    /// Returns whether the row was between the bounds.
    #[inline]
    pub(super) fn add(&mut self, count: i64, key: &[u8]) -> bool {
        let (is_above, is_inside) = self.locate(count, key);
        self.preceding += u64::from(is_above);
        if is_inside && self.rows.insert(Row::new(self.ties, count, key)) {
            self.above += u64::from(is_above);
            if self.above > self.above_max {
                self.upper_bound = self.rows.pop_first();
                self.above -= 1;
            } else if self.rows.len() as u64 - self.above > self.below_max {
                self.lower_bound = self.rows.pop_last();
            }
        }
        is_inside
    }

    pub(super) fn remove(&mut self, count: i64, key: &[u8]) {
        let (is_above, is_inside) = self.locate(count, key);
        self.preceding -= u64::from(is_above);
        if is_inside && self.rows.remove(&Row::new(self.ties, count, key)) {
            self.above -= u64::from(is_above);
        }
    }
}

/// Counts the rows that precede each of many places.
pub(super) struct Tally {
    /// Sorted.
    places: Vec<Row>,
    /// How many rows precede each place but not the one before it. The last element has the rest.
    gaps: Vec<u64>,
}

impl Tally {
    pub(super) fn new(mut places: Vec<Row>) -> Tally {
        places.sort_unstable();
        Tally { gaps: vec![0; places.len() + 1], places }
    }

    /// Adds a row unless a place has its count. Returns whether it does.
    #[inline]
    fn add_if_untied(&mut self, count: i64) -> bool {
        let gap = self.places.partition_point(|place| place.count > count);
        let is_untied = self.places.get(gap).is_none_or(|place| place.count != count);
        self.gaps[gap] += u64::from(is_untied);
        is_untied
    }

    fn gap_of(&mut self, count: i64, key: &[u8]) -> &mut u64 {
        &mut self.gaps[self.places.partition_point(|place| place.compare(count, key).is_le())]
    }

    /// How many rows precede one of its places.
    pub(super) fn preceding(&self, count: i64, key: &[u8]) -> u64 {
        self.gaps[..=self.places.partition_point(|place| place.compare(count, key).is_lt())].iter().sum()
    }
}

/// The keys with a prefix, until they are too many.
pub(super) struct Matches {
    prefix: Box<[u8]>,
    /// `None` once they were too many.
    pub(super) keys: Option<BTreeSet<Box<[u8]>>>,
    keys_max: usize,
    bytes_left: usize,
}

impl Matches {
    pub(super) fn new(prefix: &[u8], keys_max: usize, bytes_max: usize) -> Matches {
        Matches { prefix: prefix.into(), keys: Some(BTreeSet::new()), keys_max, bytes_left: bytes_max }
    }

    #[inline]
    fn add(&mut self, key: &[u8]) -> bool {
        let Some(keys) = self.keys.as_mut().filter(|_| key.starts_with(&self.prefix)) else { return false };
        match self.bytes_left.checked_sub(PrefixRows::row_bytes(key)).filter(|_| keys.len() < self.keys_max) {
            Some(bytes_left) => {
                self.bytes_left = bytes_left;
                keys.insert(key.into());
            }
            None => self.keys = None,
        }
        true
    }

    fn remove(&mut self, key: &[u8]) {
        if key.starts_with(&self.prefix) && self.keys.as_mut().is_some_and(|keys| keys.remove(key)) {
            self.bytes_left += PrefixRows::row_bytes(key);
        }
    }
}
