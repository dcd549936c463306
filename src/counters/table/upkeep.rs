//! The upkeep of a table: the page splits and the compression work that a log entry has made due.

use std::collections::BTreeSet;

use super::Table;
use crate::page::Page;

/// Upkeep of one page. Splits come first, because they also give their pages the newest symbols.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PageTask {
    /// Split or repack the page, if it is nearly full or fragmented.
    MakeRoom(u32),
    /// Encode the page again, if its symbols are outdated.
    UpdateSymbols(u32),
}

/// The upkeep that is due.
#[derive(Default)]
pub(super) struct Upkeep {
    pub(super) needs_review: bool,
    tasks: BTreeSet<PageTask>,
}

impl Upkeep {
    #[cold]
    pub(super) fn add(&mut self, task: PageTask) {
        self.tasks.insert(task);
    }
}

impl Table {
    /// Whether [`Table::run_upkeep_step`] has work.
    #[inline]
    pub(crate) fn needs_upkeep(&self) -> bool {
        self.upkeep.needs_review || !self.upkeep.tasks.is_empty()
    }

    /// Does a step of a review, or rewrites one page. This makes every earlier [`super::EntryRef`] invalid.
    pub(crate) fn run_upkeep_step(&mut self) {
        // Another table of the namespace may have done the review meanwhile.
        if std::mem::take(&mut self.upkeep.needs_review) && self.count_new_keys(0, 0) {
            self.review();
            // A large entry has earned several rounds of a training.
            self.upkeep.needs_review = self.shared.compressor.is_training() && self.count_new_keys(0, 0);
            return;
        }

        // A page that became full within the entry was split at once.
        let lacks_room = |page: &Page| page.is_nearly_full(&self.shared) || page.is_fragmented();
        match self.upkeep.tasks.pop_first() {
            Some(PageTask::MakeRoom(number)) if lacks_room(&self.pages[number as usize]) => self.make_room(number),
            Some(PageTask::UpdateSymbols(number)) => self.update_symbols(number),
            Some(PageTask::MakeRoom(_)) | None => {}
        }
    }

    /// Tells the compressor of new keys. Returns whether a review has work.
    #[inline]
    pub(super) fn count_new_keys(&self, keys: u64, bytes: usize) -> bool {
        let compressor = &self.shared.compressor;
        compressor.count_new_keys(keys, bytes, self.totals.keys)
            && (self.upkeep.needs_review
                || compressor.may_review(&self.shared.pool, self.page_bytes + self.saved_bytes))
    }

    /// Does a step of a review. Returns whether it has made a new symbol table. No page changes.
    pub(super) fn review(&self) -> bool {
        let plain_bytes = self.page_bytes + self.saved_bytes;
        self.shared.compressor.review(&self.shared.meter, &self.pages, self.totals.keys, plain_bytes)
    }

    /// Encodes the keys of a page again if its symbol table is outdated.
    pub(super) fn update_symbols(&mut self, number: u32) {
        if self.shared.compressor.is_outdated(&self.pages[number as usize], &self.shared.meter) {
            self.change_page(number, Page::encode_again);
        }
    }
}
