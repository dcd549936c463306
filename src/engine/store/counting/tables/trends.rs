//! Runs the work that the trends of a shard's tables have deferred. No result depends on when it runs.

use super::Tables;
use dkc_types::namespace::TableKey;

impl Tables {
    /// Whether the trends of a table have deferred work. [`Tables::run_maintenance_slice`] does it.
    #[inline]
    pub(crate) fn has_trend_work(&self) -> bool {
        self.default.counters.has_trend_work() || !self.marks.with_trend_work.is_empty()
    }

    /// Does one step of the deferred work. Returns false if there was none.
    pub(super) fn run_trend_step(&mut self) -> bool {
        let default = self.default.counters.has_trend_work().then_some(TableKey::DEFAULT);
        let Some(key) = default.or(self.marks.with_trend_work.first().copied()) else { return false };
        let work = self.run_trend_step_of(key);
        self.charge(work);
        true
    }

    /// Does one step of an unfinished merge, and returns its work. `None` if there is no such merge. A checkpoint would
    /// have to finish all of them at once, so it calls this first.
    pub(crate) fn run_merge_step(&mut self) -> Option<usize> {
        let key = self.merging_table()?;
        Some(self.run_trend_step_of(key))
    }

    /// Whether any table has an unfinished merge.
    pub(crate) fn is_merging_trends(&self) -> bool {
        self.merging_table().is_some()
    }

    fn merging_table(&self) -> Option<TableKey> {
        let default = self.default.counters.is_merging_trends().then_some(TableKey::DEFAULT);
        default.or(self.marks.merging.first().copied())
    }

    fn run_trend_step_of(&mut self, key: TableKey) -> usize {
        let work = self.get_mut(key).map_or(0, |table| table.counters.run_trend_step());
        self.account(key);
        work
    }
}
