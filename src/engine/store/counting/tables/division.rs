//! Divides the tables of a shard between its children, a table at a time.
//!
//! A split divides only table 0, and hands the tables of one-shard namespaces whole to their child. The children share the other tables of their parent, and each takes its halves in
//! steps. Until it has all of them its state is not consistent: it applies no entry, and is not read. Its Raft group
//! runs meanwhile. The undivided tables do not change, so the result does not depend on when the steps run.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use super::{DroppedTables, SavedList, Sizes, Table, Tables};
use crate::store::counting::events::EarliestDeadline;
use dkc_counters::CountersConfig;
use dkc_mutant::mutant;
use dkc_types::ids::{KeyHash, NamespaceId};
use dkc_types::namespace::TableKey;

/// The work of making the two halves of a table, besides its pages.
const TABLE_WORK: usize = 48;

/// What a child has yet to take from its parent.
pub(super) struct Division {
    parent: Rc<RefCell<Parent>>,
    /// 0 for the lower child, 1 for the upper one.
    side: usize,
    /// An estimate of the child's share of what is left, so that the store's memory and keys stay accounted for.
    pub(super) left: Sizes,
}

struct Parent {
    undivided: BTreeMap<TableKey, Box<Table>>,
    children: [CountersConfig; 2],
    /// The halves that each child has not taken yet.
    halves: [VecDeque<(TableKey, Table)>; 2],
}

impl Table {
    fn divide(self, children: &[CountersConfig; 2]) -> [Table; 2] {
        let Table { counters, ids, holds, periods, metering, born, .. } = self;
        let upper_first = if mutant!("ids-go-to-one-child") { KeyHash(u64::MAX) } else { children[1].hashes.first };
        let [lower_ids, upper_ids] = ids.divide(upper_first);
        let [lower, upper] = counters.divide(children);
        let upper_first = if mutant!("holds-go-to-one-child") { KeyHash(u64::MAX) } else { children[1].hashes.first };
        let [lower_holds, upper_holds] = holds.divide(upper_first);
        [(lower, lower_ids, lower_holds), (upper, upper_ids, upper_holds)]
            .map(|(counters, ids, holds)| Table::new(counters, ids, (periods, metering), born, None).with_holds(holds))
    }

    /// The table of a one-shard namespace, for the child that owns its hashes.
    fn inherited(self) -> Table {
        let Table { counters, ids, holds, periods, metering, born, .. } = self;
        Table::new(counters.inherited(), ids, (periods, metering), born, None).with_holds(holds)
    }

    /// The work of [`Table::divide`]. Only one page is divided key by key. Each of its keys takes one unit: it is
    /// decoded, hashed for the cut and for the index, and copied.
    fn division_work(&self, page_keys_max: usize) -> usize {
        let keys = (self.counters.len() + self.ids.len()).min(page_keys_max as u64) as usize;
        TABLE_WORK + keys + self.counters.page_count() + self.ids.page_count()
    }
}

impl Parent {
    /// Divides the next table, or does a step of a merge of its trends, which needs the counts of both children.
    /// Returns the work.
    fn run_step(&mut self) -> usize {
        let Some(mut next) = self.undivided.first_entry() else { return 0 };
        if next.get().counters.is_merging_trends() {
            return next.get_mut().counters.run_trend_step();
        }
        let (key, table) = next.remove_entry();
        let work = table.division_work(self.children[0].page_keys_max);
        for (halves, half) in self.halves.iter_mut().zip(table.divide(&self.children)) {
            halves.push_back((key, half));
        }
        work
    }
}

impl Division {
    /// As [`Tables::visit_sizes`], for the tables that the child has yet to take. It will get about half of an
    /// undivided one.
    pub(super) fn visit_sizes(&self, mut visit: impl FnMut(NamespaceId, u64)) {
        let parent = self.parent.borrow();
        parent.undivided.iter().for_each(|(key, table)| visit(key.namespace, table.sizes.bytes / 2));
        parent.halves[self.side].iter().for_each(|(key, half)| visit(key.namespace, half.sizes.bytes));
    }

    /// Leaves the parent. The second child that does so frees what the first one has not taken.
    pub(super) fn leave(self, dropped: &mut DroppedTables) {
        let Some(Parent { undivided, halves, .. }) = Rc::into_inner(self.parent).map(RefCell::into_inner) else {
            return;
        };
        for table in
            undivided.into_values().map(|table| *table).chain(halves.into_iter().flatten().map(|(_, half)| half))
        {
            dropped.push(table);
        }
    }
}

impl Tables {
    /// The tables of the lower and the upper child of the shard, so far with only table 0 and those of one-shard
    /// namespaces. In the end both have every other table, also one without keys of theirs.
    pub(in crate::store::counting) fn begin_division(mut self, upper_first: KeyHash) -> [Tables; 2] {
        assert!(!self.is_dividing(), "a shard splits only after it has applied an entry of its own");
        let children = self.setup.of_children(upper_first);
        let upper_list = if mutant!("namespaces-go-to-one-child") { SavedList::default() } else { self.saved_list() };
        let lower_list = self.saved_list();
        let mut work = self.default.division_work(self.setup.page_keys_max);
        let mut taken = self.default.divide(&children).map(|half| BTreeMap::from([(TableKey::DEFAULT, half)]));
        for (key, table) in self.others.extract_if(.., |_, table| table.is_one_shard()) {
            let is_upper = table.counters.hashes().first >= upper_first && !mutant!("one-shard-tables-stay-below");
            self.others_sizes.replace(table.sizes, Sizes::default());
            taken[usize::from(is_upper)].insert(key, table.inherited());
            work += 1;
        }
        let [lower_taken, upper_taken] = taken;

        let has_others = !self.others.is_empty();
        let parent = Parent { undivided: self.others, children: children.clone(), halves: Default::default() };
        let parent = Rc::new(RefCell::new(parent));
        let left = self.others_sizes.zip(Sizes::default(), |all, _| all / 2);
        let child = |side: usize, list, taken| {
            let division = Division { parent: Rc::clone(&parent), side, left };
            let tables = Tables::restored(children[side].clone(), list, taken);
            Tables { division: has_others.then_some(division), event_times: self.event_times.clone(), ..tables }
        };
        let lower = Tables { dropped: self.dropped, work, ..child(0, lower_list, lower_taken) };
        [lower, child(1, upper_list, upper_taken)]
    }

    /// Whether tables of the parent are still missing.
    #[inline]
    pub(crate) fn is_dividing(&self) -> bool {
        self.division.is_some()
    }

    /// Runs one step of dividing the parent's tables after a shard split. Returns false if no division is in progress.
    #[cold]
    pub(crate) fn run_division_step(&mut self) -> bool {
        let Some(division) = &mut self.division else { return false };
        let mut parent = division.parent.borrow_mut();
        if parent.halves[division.side].is_empty() {
            self.work += parent.run_step();
        }
        let half = parent.halves[division.side].pop_front();
        let is_finished = parent.undivided.is_empty() && parent.halves[division.side].is_empty();
        drop(parent);

        if let Some((key, table)) = half {
            division.left = division.left.zip(table.sizes, u64::saturating_sub);
            self.new_ids = EarliestDeadline::default();
            self.insert(key, table);
        }
        if is_finished && let Some(division) = self.division.take() {
            division.leave(&mut self.dropped);
        }
        true
    }
}
