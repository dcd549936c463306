//! Reads of a window, in bounded steps.
//!
//! A read shows the moment at which it began. It shares the slices of that moment, and merges them one range of keys at
//! a time. Meanwhile the first change of a key saves its old state, unless the read has passed the key (copy-on-write).
//! A table has one such read at a time, so a change is saved once.

use std::cell::RefCell;
use std::cmp::Ordering;
use std::ops::RangeInclusive;
use std::rc::{Rc, Weak};

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use super::deferred::{SEQUENTIAL_PER_UNIT, Source, next_range};
use super::dips::WindowStart;
use super::{ClosedSlice, KeyList, Members, Risen, SPANS, Trending, TrendingTop, minute_of};
use crate::table::{MemberHashes, Table};
use dkc_mutant::mutant;
use dkc_types::ids::UnixSeconds;
use dkc_types::keys::PackedKeys;

/// A range has at most as many members as this fraction of a page has keys.
const RANGE_DIVISOR: usize = 2;
/// A step merges ranges until its work reaches this fraction of the keys of a page.
const STEP_DIVISOR: usize = 4;

/// A read of trending keys that has begun. Dropping it ends the read.
pub struct TrendRead(Rc<RefCell<WindowMerge>>);

/// The result of one step of a [`TrendRead`].
#[derive(Debug, PartialEq, Eq)]
pub enum TrendStep {
    /// The trending keys at the moment at which the read began.
    Answered(TrendingTop),
    /// The next step continues the read.
    Unfinished,
    /// The trends were reset or replaced. The read has to begin again.
    Lost,
}

/// The read for which a sketch saves old states.
#[derive(Default)]
pub(super) struct Reader(Option<Weak<RefCell<WindowMerge>>>);

/// A copy of a sketch sees no changes, so it has no reader.
impl Clone for Reader {
    fn clone(&self) -> Reader {
        Reader::default()
    }
}

impl Reader {
    /// Whether a read may be under way.
    #[inline]
    pub(super) fn is_set(&self) -> bool {
        self.0.is_some()
    }

    fn merge(&self) -> Option<Rc<RefCell<WindowMerge>>> {
        self.0.as_ref()?.upgrade()
    }
}

/// The progress of a read.
#[derive(Default)]
struct WindowMerge {
    k: usize,
    /// The newest first. Empty after the last range.
    sources: Vec<Source>,
    keys: KeyList,
    lowest: i64,
    /// The last key of the ranges so far.
    passed: Option<MemberHashes>,
    old_states: HashTable<OldState>,
    old_keys: PackedKeys,
    /// The best `k` keys so far, and up to as many others.
    listed: Vec<Listed>,
    /// A key that rose less is not among the best `k`.
    rise_min: i64,
    /// The answer, still without keys.
    top: TrendingTop,
}

/// A key that has changed since the read began.
struct OldState {
    key: MemberHashes,
    /// `None` if the key did not exist.
    count: Option<i64>,
    /// Its position in [`WindowMerge::old_keys`]. The table may no longer have it.
    position: usize,
}

/// A key that may be in the answer.
struct Listed {
    rise: i64,
    rise_max: u64,
    key: Vec<u8>,
}

/// Highest rise first, ties in ascending byte order.
fn order(one: &Listed, other: &Listed) -> Ordering {
    other.rise.cmp(&one.rise).then_with(|| one.key.cmp(&other.key))
}

impl Trending {
    /// The keys whose counts rose most in a window that ends now. It begins with a minute; if the minutes do not go
    /// back so far, with an hour or a day. At most `k`, in the order of what is certain: a key that begins to rise late
    /// was rarely near the floor of the slices before.
    pub(crate) fn top(&self, table: &Table, k: usize, window: RangeInclusive<UnixSeconds>) -> TrendingTop {
        let Some(mut merge) = self.merge_of(table, k, &window) else {
            let mut copy = self.clone();
            copy.take_share();
            copy.finish_merges(table);
            return copy.top(table, k, window);
        };
        while !merge.is_finished() {
            merge.run_step(table);
        }
        merge.take_answer(table)
    }

    /// Begins [`Trending::top`] in steps. `None` while another read is under way, or if this call has done a step of
    /// the deferred work that the read needs.
    pub(crate) fn begin_read(
        &mut self,
        table: &Table,
        k: usize,
        window: &RangeInclusive<UnixSeconds>,
    ) -> Option<TrendRead> {
        if self.reader.merge().is_some() {
            return None;
        }
        let Some(merge) = self.merge_of(table, k, window) else {
            self.run_step(table);
            return None;
        };
        let merge = Rc::new(RefCell::new(merge));
        self.reader = Reader(Some(Rc::downgrade(&merge)));
        Some(TrendRead(merge))
    }

    /// Does one step of a read.
    pub(crate) fn continue_read(&mut self, table: &Table, read: &TrendRead) -> TrendStep {
        if !self.reader.merge().is_some_and(|merge| Rc::ptr_eq(&merge, &read.0)) {
            return TrendStep::Lost;
        }
        let mut merge = read.0.borrow_mut();
        merge.run_step(table);
        if !merge.is_finished() {
            return TrendStep::Unfinished;
        }
        self.reader = Reader::default();
        TrendStep::Answered(merge.take_answer(table))
    }

    /// Saves the count that a key had before a change, if a read needs it. `None` if the key is new.
    pub(super) fn save_for_read(&mut self, table: &Table, hashes: MemberHashes, key: &[u8], count: Option<i64>) {
        match self.reader.merge() {
            Some(_) if mutant!("trend-reads-see-later-counts") => {}
            Some(merge) => merge.borrow_mut().save(table, hashes, key, count),
            None => self.reader = Reader::default(),
        }
    }

    /// The slices of a window, ready to be merged. `None` if deferred work has yet to make one of them.
    fn merge_of(&self, table: &Table, k: usize, window: &RangeInclusive<UnixSeconds>) -> Option<WindowMerge> {
        if self.division.is_some() {
            return None;
        }
        let from = *window.start();
        let mut merge = WindowMerge { k, keys: self.keys.clone(), lowest: self.lowest, ..WindowMerge::default() };
        let Some(open) = &self.open else {
            merge.top.since = if table.len() == 0 { from } else { UnixSeconds(u64::MAX) };
            return Some(merge);
        };
        merge.top.since = from;
        let mut start = WindowStart::find(&self.rings[..], minute_of(open.start), window);
        if !start.admits(minute_of(open.start)) {
            return Some(merge);
        }

        let (closed, is_whole) = self.closed_since(from, &start);
        if closed.iter().any(|slice| matches!(slice.members, Members::Merging)) {
            return None;
        }
        table.charge(open.members.len() / 2 + closed.len() / SEQUENTIAL_PER_UNIT);
        merge.sources.push(Source::new(open.floor(self.step_bits), Members::Plain(open.sorted_members().into())));
        merge.sources.extend(closed.iter().map(|slice| Source::new(slice.floor, slice.members.clone())));
        merge.top.total = table.totals().sum - closed.last().map_or(open.sum_before, |oldest| oldest.sum_before);
        if !is_whole {
            merge.top.since = closed.last().map_or(open.start, |oldest| oldest.start).max(from);
        }
        Some(merge)
    }

    /// The closed slices since a time, the newest first. Also whether nothing is missing before the oldest of them.
    fn closed_since(&self, from: UnixSeconds, start: &WindowStart) -> (Vec<&ClosedSlice>, bool) {
        let mut newer: Vec<&ClosedSlice> = Vec::new();
        for (length, ring) in self.rings.iter().enumerate() {
            let mut found = newer.clone();
            let mut start = start.clone();
            for slice in ring.slices.iter().rev() {
                if !start.admits(slice.start) {
                    return (found, true);
                }
                found.push(slice);
            }
            // Longer slices go back further, if one of them begins at this time.
            let is_last = SPANS.get(length + 1).is_none_or(|(span, _)| !from.0.is_multiple_of(*span));
            if !ring.has_dropped || is_last {
                return (found, !ring.has_dropped && !self.has_past);
            }
            newer.extend(ring.slices.range(ring.merged..).rev());
        }
        (newer, false)
    }
}

fn step_work(table: &Table) -> usize {
    table.page_keys_max().div_ceil(STEP_DIVISOR)
}

impl WindowMerge {
    fn is_finished(&self) -> bool {
        self.sources.is_empty()
    }

    fn run_step(&mut self, table: &Table) {
        let mut work = 0;
        while !self.is_finished() && work < step_work(table) {
            work += self.merge_range(table);
        }
        table.charge(work);
    }

    /// Merges the next range of keys, and returns the work. Each key is in one range, so its result is final.
    fn merge_range(&mut self, table: &Table) -> usize {
        let members_max = (table.page_keys_max() / RANGE_DIVISOR / self.sources.len()).max(1);
        let (range, last_key) = next_range(&mut self.sources, &self.keys, members_max);
        let work = range.work();
        let old_count = |key| self.old_state(key).map(|old| old.count.unwrap_or(0));
        let (risen, floor) = range.finish(table, self.lowest, old_count);

        // The floor only bounds the keys that no slice has. A key with a known increase is listed even if it is below
        // the floor, because one flood of keys raises the floor for the rest of the window.
        self.top.unlisted_max = self.top.unlisted_max.max(floor);
        for one in &risen {
            if one.rise_max > floor || !mutant!("trends-hide-keys-below-the-floor") {
                self.offer(table, one);
            }
        }
        if self.listed.len() > self.k.saturating_mul(2) {
            self.keep_best(table);
        }

        self.passed = last_key;
        if last_key.is_none() {
            self.sources.clear();
        }
        work
    }

    /// Lists a key if it may be among the best. Keys that may not have risen at all are not listed.
    fn offer(&mut self, table: &Table, risen: &Risen) {
        let key = match self.old_state(risen.key) {
            Some(old) => old.count.map(|_| self.old_keys.key(old.position).into()),
            None => risen.entry_ref.map(|entry_ref| table.key(entry_ref)),
        };
        let Some(key) = key else { return };
        let rise = i64::try_from(risen.rise).unwrap_or(i64::MAX);
        if rise >= self.rise_min.max(1) {
            self.listed.push(Listed { rise, rise_max: risen.rise_max, key: key.to_vec() });
        } else {
            self.top.unlisted_max = self.top.unlisted_max.max(risen.rise_max);
        }
    }

    fn keep_best(&mut self, table: &Table) {
        if self.listed.len() > self.k {
            table.charge(self.listed.len() / SEQUENTIAL_PER_UNIT);
            self.rise_min = self.listed.select_nth_unstable_by(self.k, order).1.rise;
            let dropped = self.listed.drain(self.k..).map(|one| one.rise_max);
            self.top.unlisted_max = dropped.fold(self.top.unlisted_max, u64::max);
        }
    }

    fn take_answer(&mut self, table: &Table) -> TrendingTop {
        self.keep_best(table);
        table.charge(self.listed.len());
        self.listed.sort_unstable_by(order);
        let mut top = std::mem::take(&mut self.top);
        for Listed { rise, rise_max, key } in self.listed.drain(..) {
            top.keys.push(&key);
            top.rises.push(rise);
            top.errors.push(rise_max.saturating_sub(rise.unsigned_abs()));
        }
        top
    }

    fn old_state(&self, key: MemberHashes) -> Option<&OldState> {
        self.old_states.find(key.second(), |old| old.key == key)
    }

    fn save(&mut self, table: &Table, hashes: MemberHashes, key: &[u8], count: Option<i64>) {
        if self.is_finished() || self.passed.is_some_and(|passed| hashes <= passed) {
            return;
        }
        let entry = self.old_states.entry(hashes.second(), |old| old.key == hashes, |old| old.key.second());
        let Entry::Vacant(place) = entry else { return };
        place.insert(OldState { key: hashes, count, position: self.old_keys.len() });
        self.old_keys.push(key);
        table.charge(1);

        // A read has a bounded number of steps, so this bounds the old states however long the read waits.
        if self.old_states.len().is_multiple_of(step_work(table)) {
            self.run_step(table);
        }
    }
}
