//! Keys that have expired, but are held back after a jump of the clock ([`dkc_types::held_back`]).
//!
//! A key is *hidden* if its deadline is not after [`Jumps::until`]. It stays in its page, in checkpoints and in replica
//! checks, but top-k reads, totals and scans omit it. The bounds of deadlines count it at its release time, so searches
//! for due keys pass it until then. Log entries treat it like any due key, so nothing here is replicated.
//!
//! No key becomes hidden while the jumps stay the same, and a hidden key can only be deleted. The caller has to end the
//! jumps before an entry whose time is before their end.
//!
//! When the jumps change, a *survey* visits all pages. It counts the hidden keys, takes them out of the candidate set,
//! offers it the others, and resets the bounds. Until it ends, any key may be due. It runs in the
//! background, and sweeps and top-k reads continue it.

use super::{Cursor, EntryRef, Table};
use crate::arena::TableEntry;
use crate::work::VISITED_KEYS_PER_WORK;
use crate::{Counters, PageCursor};
use dkc_mutant::mutant;
use dkc_types::held_back::Jumps;
use dkc_types::ids::{KeyHash, UnixMillis};
use dkc_types::keys::PackedKeys;
use dkc_types::totals::Totals;

/// The clock jumps that a table knows, and its hidden keys.
pub(crate) struct HeldBack {
    /// Empty during the survey that follows their end.
    pub(crate) jumps: Jumps,
    /// The next page of the survey. `None` after the last.
    survey: Option<Cursor>,
    /// The hidden keys in the pages before that.
    hidden: Totals,
}

impl HeldBack {
    pub(crate) fn new(jumps: Jumps) -> Box<HeldBack> {
        Box::new(HeldBack { jumps, survey: Some(Cursor::START), hidden: Totals::default() })
    }
}

impl Table {
    /// Keys with a deadline up to this time are hidden.
    #[inline]
    pub(crate) fn hidden_until(&self) -> Option<UnixMillis> {
        self.held_back.as_ref().filter(|held_back| !held_back.jumps.is_empty()).map(|held_back| held_back.jumps.until())
    }

    #[inline]
    pub(crate) fn is_hidden(&self, deadline: Option<UnixMillis>) -> bool {
        deadline.zip(self.hidden_until()).is_some_and(|(deadline, until)| deadline <= until)
    }

    #[inline]
    pub(crate) fn needs_survey(&self) -> bool {
        self.held_back.as_ref().is_some_and(|held_back| held_back.survey.is_some())
    }

    /// The entries of the page at a cursor, without the hidden keys.
    #[inline]
    pub(crate) fn visible_at(&self, cursor: Cursor) -> impl Iterator<Item = TableEntry<'_>> {
        let (page, until) = (self.page_at(cursor), self.hidden_until());
        let is_visible = move |entry: &TableEntry<'_>| entry.deadline.is_none() || entry.deadline > until;
        page.offsets().map(move |offset| page.entry(offset)).filter(is_visible)
    }

    /// The totals without the hidden keys. They are exact once the survey has ended.
    pub(crate) fn visible_totals(&self) -> Totals {
        let (all, hidden) =
            (self.totals(), self.held_back.as_ref().map(|held_back| held_back.hidden).unwrap_or_default());
        Totals { keys: all.keys - hidden.keys, sum: all.sum - hidden.sum }
    }

    /// A key is about to be deleted, in a table with jumps.
    #[cold]
    pub(crate) fn note_deleted_if_hidden(&mut self, entry_ref: EntryRef, hash: KeyHash, key: &[u8]) {
        let state = self.entry(entry_ref).state();
        let (is_hidden, at) = (self.is_hidden(state.deadline), self.cursor_of(hash, key));
        if let Some(held_back) =
            self.held_back.as_mut().filter(|held_back| is_hidden && held_back.survey.is_none_or(|next| at < next))
        {
            held_back.hidden.keys -= 1;
            held_back.hidden.sum -= i128::from(state.count);
        }
    }
}

impl Counters {
    /// Replaces the jumps.
    pub fn hold_back(&mut self, jumps: &Jumps) {
        if self.table.held_back.is_some() || (self.deadline_count() > 0 && !jumps.is_empty()) {
            self.table.held_back = Some(HeldBack::new(jumps.clone()));
            if !mutant!("indexes-outlast-a-jump") {
                self.forget_order();
            }
        }
    }

    /// Whether a key with this deadline has expired and is held back.
    #[must_use]
    pub fn is_hidden(&self, deadline: Option<UnixMillis>) -> bool {
        self.table.is_hidden(deadline)
    }

    /// [`Counters::totals`] and [`Counters::deadline_count`] without the hidden keys, as readers get them.
    #[must_use]
    pub fn visible_totals(&self) -> (Totals, u64) {
        let visible = self.table.visible_totals();
        (visible, self.deadline_count() - (self.len() - visible.keys))
    }

    /// The number of hidden keys that the survey has found.
    #[must_use]
    pub fn hidden_keys(&self) -> u64 {
        self.table.held_back.as_ref().map_or(0, |held_back| held_back.hidden.keys)
    }

    /// Whether the survey may find more.
    #[must_use]
    pub fn may_find_hidden_keys(&self) -> bool {
        self.table.needs_survey() && self.deadline_count() > 0
    }

    /// Appends the hidden keys of one page. Returns where the next page begins.
    pub fn find_hidden(&self, from: PageCursor, keys: &mut PackedKeys) -> Option<PageCursor> {
        let page = self.table.page_at(from.0);
        if !page.deadlines().is_empty() {
            let hidden = page.offsets().map(|offset| page.entry(offset)).filter(|entry| self.is_hidden(entry.deadline));
            hidden.for_each(|entry| entry.key.with(|key| keys.push(key)));
        }
        self.table.end_of(page).map(PageCursor)
    }

    /// Visits the next page of the survey, and returns its number of keys. `None` if there is no survey.
    pub(crate) fn continue_survey(&mut self) -> Option<usize> {
        let cursor = self.table.held_back.as_ref()?.survey?;
        let visited = self.table.page_at(cursor).len();
        // A key that was hidden may have lost its deadline since.
        let entries: Vec<EntryRef> = self.table.entries_at(cursor).map(|(entry_ref, _)| entry_ref).collect();
        self.table.charge(1 + visited / VISITED_KEYS_PER_WORK);

        let mut hidden = Totals::default();
        for entry_ref in entries {
            let entry = self.table.entry(entry_ref);
            let (count, is_member) = (entry.count, entry.member);
            if self.table.is_hidden(entry.deadline) {
                hidden = hidden + Totals { keys: 1, sum: count.into() };
                if is_member && !mutant!("held-keys-stay-candidates") {
                    self.candidates.delete(self.table.member(entry_ref));
                    self.table.set_member(entry_ref, false);
                }
            } else if !is_member && self.candidates.may_admit(count, &[]) && !mutant!("released-keys-stay-hidden") {
                let key = entry.key.to_vec();
                let hash = self.table.hashing().hash(&key);
                self.candidates.consider(&mut self.table, entry_ref, hash, &key);
            }
        }
        self.table.renew_deadline_bounds(cursor);

        let next = self.table.end_of(self.table.page_at(cursor));
        let held_back = self.table.held_back.as_mut()?;
        held_back.hidden = held_back.hidden + hidden;
        held_back.survey = next;
        self.table.held_back.take_if(|held_back| held_back.survey.is_none() && held_back.jumps.is_empty());
        Some(visited)
    }
}
