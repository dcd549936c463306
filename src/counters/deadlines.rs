//! Keys that expire.
//!
//! A deadline is stored in its key's table entry ([`super::arena`]), so it is saved with its page. A key is *due* once
//! its deadline is reached. Nothing here reads a clock: a due key is deleted when a log entry names it, by the time of
//! that entry.
//!
//! **Bounds.** Each block of a page with deadlines has a lower bound of its deadlines, and the page has the lowest of
//! them. Setting a deadline lowers both. A search visits only blocks whose bounds are reached, and makes these bounds
//! exact. They include the due keys, because the entry that is to delete them may be lost. So a page or block whose
//! bound is in the future has no due key. Bounds differ between replicas. They only save work, and decide no outcome.
//! A key that is held back counts at its release time (`table/held_back.rs`).
//!
//! A separate index of deadlines would not match the pages of a fuzzy checkpoint.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::arena::{Arena, TableEntry};
use super::table::{EntryRef, Lookups};
use super::{Counters, EntryState, Increment, PageCursor};
use dkc_mutant::mutant;
use dkc_types::held_back::Jumps;
use dkc_types::ids::{KeyHash, UnixMillis};
use dkc_types::keys::PackedKeys;
use dkc_types::operation::KeyState;

/// Pages that one slice of a search for due keys skips or visits, at most.
const SEARCH_PAGES_MAX: usize = 1_024;
/// The bound where there is no deadline.
const NEVER: UnixMillis = UnixMillis(u64::MAX);
/// The list of a page's bounds grows by this many blocks at a time.
const BOUNDS_STEP_BLOCKS: usize = 8;

/// A lower bound of the deadlines in each block of a page. Blocks after the end of the list have no deadlines.
#[derive(Default)]
pub(super) struct BlockDeadlines {
    bounds: Vec<UnixMillis>,
}

impl BlockDeadlines {
    /// Notes the deadline of the table entry at an offset.
    pub(super) fn add(&mut self, offset: u16, deadline: UnixMillis) {
        let block = Arena::block_of(offset);
        if block >= self.bounds.len() {
            let blocks = (block + 1).next_multiple_of(BOUNDS_STEP_BLOCKS);
            self.bounds.reserve_exact(blocks - self.bounds.len());
            self.bounds.resize(blocks, NEVER);
        }
        if self.bounds[block] == NEVER || !mutant!("block-bounds-not-lowered") {
            self.bounds[block] = self.bounds[block].min(deadline);
        }
    }

    /// Appends the due keys, and makes the bounds up to `now` exact. Returns how many keys it has visited.
    pub(super) fn visit(&mut self, arena: &Arena, now: UnixMillis, jumps: &Jumps, due: &mut PackedKeys) -> usize {
        let mut visited = 0;
        for (block, bound) in self.bounds.iter_mut().enumerate().filter(|(_, bound)| **bound <= now) {
            *bound = NEVER;
            for entry in arena.offsets_in(block).map(|offset| arena.entry(offset)) {
                visited += 1;
                let Some(deadline) = entry.deadline else { continue };
                let deadline = jumps.release_time(deadline);
                if deadline <= now {
                    entry.key.with(|key| due.push(key));
                }
                if deadline > now || !mutant!("bound-without-due-keys") {
                    *bound = deadline.min(*bound);
                }
            }
        }
        visited
    }

    /// Makes the next search visit every block.
    pub(super) fn lower_all(&mut self) {
        self.bounds.fill(UnixMillis(0));
    }

    /// Forgets all bounds. Keeps the memory, because a page's only deadline may be replaced by every write.
    pub(super) fn clear(&mut self) {
        self.bounds.clear();
    }

    /// The lowest bound.
    pub(super) fn earliest(&self) -> UnixMillis {
        self.bounds.iter().copied().min().unwrap_or(NEVER)
    }

    /// Whether a search at the deadline of the table entry at an offset would visit it.
    pub(super) fn covers(&self, offset: u16, deadline: UnixMillis) -> bool {
        self.bounds.get(Arena::block_of(offset)).is_some_and(|bound| *bound <= deadline)
    }

    /// Bytes in use, with its own fields.
    pub(super) fn bytes(&self) -> usize {
        size_of::<BlockDeadlines>() + self.bounds.capacity() * size_of::<UnixMillis>()
    }
}

/// A summary of the deadlines of one page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PageDeadlines {
    /// A lower bound of the deadlines in the page; [`NEVER`] if no key has a deadline.
    bound: UnixMillis,
    count: u32,
}

impl PageDeadlines {
    pub(super) const NONE: PageDeadlines = PageDeadlines { bound: NEVER, count: 0 };

    /// Notes the deadline of a key that enters the page.
    #[inline]
    pub(super) fn add(&mut self, deadline: Option<UnixMillis>) {
        if let Some(deadline) = deadline {
            *self = PageDeadlines { bound: self.bound.min(deadline), count: self.count + 1 };
        }
    }

    /// Notes the deadline of a key that leaves the page.
    pub(super) fn remove(&mut self, deadline: Option<UnixMillis>) {
        self.count -= u32::from(deadline.is_some());
        if self.count == 0 {
            *self = PageDeadlines::NONE;
        }
    }

    /// Raises the bound to the lowest bound of the page's blocks.
    pub(super) fn set_bound(&mut self, earliest: UnixMillis) {
        self.bound = earliest;
    }

    /// Number of keys with a deadline.
    pub(super) fn len(self) -> usize {
        self.count as usize
    }

    pub(super) fn is_empty(self) -> bool {
        self.count == 0
    }

    pub(super) fn may_have_due(self, now: UnixMillis) -> bool {
        !self.is_empty() && self.bound <= now
    }

    /// Whether this is a true summary of a page whose exact summary is `exact`.
    pub(super) fn covers(self, exact: PageDeadlines) -> bool {
        self.count == exact.count && self.bound <= exact.bound
    }
}

/// A summary of the deadlines of all pages of a table.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct TableDeadlines {
    count: u64,
    /// How many pages have each bound.
    bounds: BTreeMap<UnixMillis, u32>,
}

impl TableDeadlines {
    /// Notes that the summary of a page has changed.
    #[inline]
    pub(super) fn replace(&mut self, before: PageDeadlines, after: PageDeadlines) {
        if !(before.is_empty() && after.is_empty()) {
            self.replace_some(before, after);
        }
    }

    fn replace_some(&mut self, before: PageDeadlines, after: PageDeadlines) {
        self.count = self.count + u64::from(after.count) - u64::from(before.count);
        if before.bound == after.bound {
            return;
        }
        if let Entry::Occupied(mut pages) = self.bounds.entry(before.bound) {
            *pages.get_mut() -= 1;
            if *pages.get() == 0 {
                pages.remove();
            }
        }
        if !after.is_empty() {
            *self.bounds.entry(after.bound).or_default() += 1;
        }
    }
}

/// The result of [`Counters::find_due`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DueSearch {
    /// How many keys it looked at.
    pub visited: usize,
    /// Where the search goes on; `None` after the last page.
    pub next: Option<PageCursor>,
}

impl Counters {
    /// Sets the time by which the present log entry deletes due keys. [`Counters::begin_entry`] resets it, and without
    /// one no key is due.
    pub fn set_entry_millis(&mut self, time: Option<UnixMillis>) {
        self.entry_millis = time;
    }

    /// What is stored for a key, even if it is due.
    #[must_use]
    pub fn state(&self, hash: KeyHash, key: &[u8]) -> Option<KeyState> {
        self.table.find(hash, key).map(|entry_ref| self.table.entry(entry_ref).key_state())
    }

    /// Appends the state of each key. Faster than calling [`Counters::state`] for each, because lookups are batched.
    pub fn states(&self, keys: &[(KeyHash, &[u8])], states: &mut Vec<Option<KeyState>>) {
        self.look_up(keys, |entry| states.push(entry.map(TableEntry::key_state)));
    }

    /// Replaces the state of a key by what `change` returns for it, where `None` is a missing key. A due key is deleted
    /// first. Returns the state that `change` was given. A bucket keeps its rate only if it keeps its deadline.
    pub fn operate(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        change: impl FnOnce(Option<KeyState>) -> Option<KeyState>,
    ) -> Option<KeyState> {
        let before = self.operate_on_entry(hash, key, |before| {
            let after = change(before.map(EntryState::key_state))?;
            let rate = before.filter(|before| before.deadline == after.deadline).and_then(|before| before.rate);
            Some(EntryState::new(after, rate))
        });
        before.map(EntryState::key_state)
    }

    /// Like [`Counters::operate`], with the rate of a bucket.
    #[inline]
    pub fn operate_on_entry(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        change: impl FnOnce(Option<EntryState>) -> Option<EntryState>,
    ) -> Option<EntryState> {
        self.candidates.note_increments(1);
        let found = self.table.find(hash, key);
        let found = self.delete_if_due(hash, key, found);
        let before = found.map(|entry_ref| self.table.entry(entry_ref).state());
        match (change(before), found) {
            (after, _) if after == before => {}
            (Some(after), _) => self.set(hash, key, found, after),
            (None, Some(entry_ref)) => _ = self.remove(hash, key, entry_ref),
            (None, None) => {}
        }
        self.end_batch();
        before
    }

    fn set(&mut self, hash: KeyHash, key: &[u8], found: Option<EntryRef>, state: EntryState) {
        if self.is_watched {
            self.announce_change(hash, key, found, Some(state.key_state()));
        }
        let Some(entry_ref) = found else { return self.insert(hash, key, state) };
        let change = self.table.set(entry_ref, hash, state);
        if change.new != change.old && !mutant!("set-not-reported") {
            self.report(hash, key, change, change.new > change.old);
        }
    }

    /// Deletes the due keys of a batch. That can be done ahead of the batch, because increments set no deadlines.
    #[inline]
    pub(super) fn delete_due(&mut self, batch: &[Increment<'_>]) {
        if self.table.deadlines().count > 0 && !mutant!("due-keys-are-incremented") {
            self.look_for_due(batch);
        }
    }

    #[inline(never)]
    fn look_for_due(&mut self, batch: &[Increment<'_>]) {
        // The bounds do not show held keys, but an entry deletes them like any due key.
        let has_held_back = self.table.held_back.is_some() && !mutant!("held-keys-are-incremented");
        if !self.entry_millis.is_some_and(|now| has_held_back || self.may_have_due(now)) {
            return;
        }
        self.table.charge(batch.len());
        let mut lookups = Lookups::of(batch.len());
        for step in lookups.steps() {
            let key = |number: usize| (batch[number].hash, batch[number].key);
            if let Some(number) = self.table.look_ahead_for(&mut lookups, step, key) {
                let Increment { hash, key, .. } = batch[number];
                self.delete_if_due(hash, key, self.table.finish(lookups.probe(number), hash, key));
            }
        }
    }

    /// Returns where the key is, unless it was due or missing.
    fn delete_if_due(&mut self, hash: KeyHash, key: &[u8], found: Option<EntryRef>) -> Option<EntryRef> {
        let entry_ref = found?;
        if self.entry_millis.is_some_and(|now| self.table.entry(entry_ref).key_state().is_due(now)) {
            self.remove(hash, key, entry_ref);
            return None;
        }
        found
    }

    /// Number of keys that have a deadline, including the due keys.
    #[must_use]
    pub fn deadline_count(&self) -> u64 {
        self.table.deadlines().count
    }

    /// The lowest bound of all pages: no deadline is earlier. `None` if no key has a deadline.
    #[must_use]
    pub fn earliest_deadline(&self) -> Option<UnixMillis> {
        self.table.deadlines().bounds.first_key_value().map(|(bound, _)| *bound)
    }

    /// Whether a key that is not held back may be due. If none is, [`Counters::find_due`] makes this false
    /// by going through all pages.
    #[must_use]
    pub fn may_have_due(&self, now: UnixMillis) -> bool {
        self.earliest_deadline().is_some_and(|earliest| earliest <= now || self.table.needs_survey())
    }

    /// One slice of a search for due keys. It skips pages and blocks by their bounds, visits about as many keys as a
    /// page has, and appends the due keys. No replicated state changes.
    pub fn find_due(&mut self, now: UnixMillis, from: PageCursor, keys: &mut PackedKeys) -> DueSearch {
        if let Some(visited) = self.continue_survey() {
            return DueSearch { visited, next: Some(from) };
        }
        let mut next = if self.may_have_due(now) { Some(from.0) } else { None };
        let mut visited = 0;
        for _ in 0..SEARCH_PAGES_MAX {
            let Some(cursor) = next else { break };
            let page = self.table.page_at(cursor);
            next = self.table.end_of(page);
            if page.deadlines().may_have_due(now) {
                let page_keys = page.len();
                visited += self.table.visit_deadlines(cursor, now, keys);
                if 2 * visited >= page_keys {
                    break;
                }
            }
        }
        DueSearch { visited, next: next.map(PageCursor) }
    }
}
