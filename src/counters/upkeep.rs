//! Upkeep: the work that a log entry makes due, but that its outcomes do not depend on. It splits pages that are nearly
//! full, trains symbols, encodes pages again, and grows and compacts a large candidate set.
//!
//! Applying pauses only between entries, and one step of upkeep can cost more than an entry. So an entry only notes
//! what is due, and the store runs the steps afterwards, within its work budget. All steps are done before the next
//! entry begins. So upkeep never falls behind.

use super::Counters;
use dkc_types::ids::Index;

impl Counters {
    /// Whether [`Counters::run_upkeep_step`] has work.
    #[inline]
    #[must_use]
    pub fn needs_upkeep(&self) -> bool {
        self.table.needs_upkeep() || self.candidates.needs_upkeep(&self.table)
    }

    /// Whether the next step of upkeep may rewrite a page or train symbols. The steps of the candidate set are smaller.
    #[inline]
    #[must_use]
    pub fn has_large_step(&self) -> bool {
        self.table.needs_upkeep()
    }

    /// Does one step of the upkeep that the last entry has made due. It changes no answer.
    #[cold]
    pub fn run_upkeep_step(&mut self) {
        if self.table.needs_upkeep() {
            self.table.run_upkeep_step();
        } else {
            self.candidates.run_upkeep_step(&mut self.table);
        }
    }

    /// Does the steps that are left, for a caller without a work budget.
    #[inline]
    pub(super) fn finish_upkeep(&mut self) {
        while self.needs_upkeep() {
            self.run_upkeep_step();
        }
    }

    /// Counters that are used without a log take each batch for an entry.
    #[inline]
    pub(super) fn end_batch(&mut self) {
        if self.table.applying() == Index(0) {
            self.finish_upkeep();
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::*;
    use dkc_types::ids::HashRange;
    use dkc_types::limits::ENTRY_KEYS_TARGET;

    fn empty() -> Counters {
        let config = CountersConfig::new(HashRange::ALL, 0, 3_000);
        Counters::new(CountersConfig { compression: Some(Compression::DEFAULT), ..config })
    }

    /// Applies an entry of new keys, each with the highest count so far. Later keys have another form.
    fn apply_entry(counters: &mut Counters, index: usize, keys: usize) {
        counters.begin_entry(Index(index as u64), None);
        for number in index * keys..(index + 1) * keys {
            let key = format!("{}:{number:012}", if index < 40 { "key" } else { "login" }).into_bytes();
            let increment = Increment { hash: KeyHash::of(0, &key), key: &key, delta: number as i64 };
            counters.apply_batch(&[increment], &mut Vec::new());
        }
    }

    #[test]
    fn an_entry_leaves_its_upkeep_for_later_and_no_result_depends_on_when_it_runs() {
        let (mut stepwise, mut unattended) = (empty(), empty());
        for index in 1..=80 {
            let pages = stepwise.page_count();
            apply_entry(&mut stepwise, index, ENTRY_KEYS_TARGET);
            let work = stepwise.take_work();
            // The first pages take all keys of an entry, so they become full within it.
            assert!(pages < 4 || stepwise.page_count() == pages, "entry {index} has split a page");
            assert!(pages < 4 || work <= 6 * ENTRY_KEYS_TARGET, "entry {index} took {work}");
            stepwise.finish_upkeep();
            stepwise.take_work();
            assert!(stepwise.candidates.members.len() <= 9_000);
            apply_entry(&mut unattended, index, ENTRY_KEYS_TARGET);
        }

        unattended.begin_entry(Index(81), None);
        let [stepwise, unattended] = [stepwise, unattended].map(|mut counters| {
            counters.invariants();
            assert!(counters.saved_bytes() > 4 * counters.len());
            (counters.pages().map(PageView::extent).collect::<Vec<_>>(), counters.memory_bytes(), counters.top(100))
        });
        assert_eq!(stepwise, unattended);
    }

    #[test]
    fn oversized_entries_keep_the_candidate_set_bounded_and_still_train_compression() {
        let mut counters = empty();
        apply_entry(&mut counters, 1, 100_000);
        assert!(counters.candidates.members.len() <= 9_000);
        apply_entry(&mut counters, 2, 100_000);
        counters.finish_upkeep();
        assert!(counters.saved_bytes() > 0);
        counters.invariants();
    }
}
