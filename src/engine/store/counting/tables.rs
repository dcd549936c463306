//! The tables of a shard: one for each namespace and period that has keys in it. The default namespace is table 0. It
//! always exists, and is otherwise a table like any other.
//!
//! Parts say which table they are about. A table is made for its first key. It goes when its namespace is dropped or
//! cleared, and when its period has expired. All this depends on log entries alone, and so do the settings of
//! namespaces.
//!
//! **Periods.** The gateway decides to which period an increment belongs, so that a client that counts and then reads
//! sees its own count even if a period ends in between. So an entry may name a period that has ceased to be readable a
//! moment ago. `retention` has the rules for deleting periods.

mod division;
mod dropped;
mod held_back;
mod holds;
mod retention;
mod summary;
#[cfg(test)]
mod tests;
mod trends;

use std::collections::BTreeMap;
use std::iter;
use std::ops::Bound;

use crate::store::command::IdSweep;
use crate::store::counting::events::{EarliestDeadline, IdMap, ShardTimes};
use division::Division;
use dkc_cluster::codec::{DecodeError, Encode, Reader};
use dkc_counters::checkpoint::AppliedUpTo;
use dkc_counters::holds::HoldMap;
use dkc_counters::{Counters, CountersConfig, HashSecret};
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::hasher::Layout;
use dkc_types::held_back::Jumps;
use dkc_types::ids::{FormatLevel, HashRange, Index, NamespaceId, UnixMillis, UnixSeconds};
use dkc_types::limits::{NAMESPACE_PERIODS_MAX, NAMESPACES_MAX};
use dkc_types::metering::Metering;
use dkc_types::namespace::{NamespaceList, NamespaceSettings, PartScope, Periods, TableKey};
use dkc_types::prng::mix;
pub(crate) use dropped::DroppedTables;
pub(crate) use held_back::Freeable;
use retention::{EXTRA_PERIODS, late_seconds, newest_period, unreadable_seconds};
use summary::Marks;
pub(crate) use summary::Sizes;

/// Tables of a shard besides table 0, at most: those within the retention, and twice as many that a wrong clock can
/// leave outside it.
pub(crate) const NAMESPACE_TABLES_MAX: usize = 3 * (NAMESPACE_PERIODS_MAX + EXTRA_PERIODS * NAMESPACES_MAX);

/// The memory of a table besides its counters and ids: the table itself, its place in the map, and the allocator's
/// headers of its many small parts.
const TABLE_BYTES: u64 = size_of::<Table>() as u64 + 256;

/// The tables of a shard.
pub struct Tables {
    setup: CountersConfig,
    /// Which namespaces exist, as far as the shard has been told.
    pub(crate) list: NamespaceList,
    /// For each namespace, the period after the newest one that was deleted. Empty below format level 4.
    deleted_below: BTreeMap<NamespaceId, u64>,
    /// Shows which events may have lost their ids.
    pub(crate) event_times: ShardTimes,
    /// Table 0. It is kept outside the map, so that most increments need no lookup.
    default: Table,
    /// Boxed, because the nodes of a map are often half empty.
    others: BTreeMap<TableKey, Box<Table>>,
    /// Large tables that are gone, until they are freed in the background. Not part of the replicated state.
    dropped: DroppedTables,
    /// After a split: the tables of the parent that are not in `others` yet.
    division: Option<Division>,
    /// The sum over `others`.
    others_sizes: Sizes,
    /// The tables in `others` that need attention.
    marks: Marks,
    /// A time at which no table is expired. It saves the search for the other entries of that second.
    none_expired_at: Option<UnixSeconds>,
    /// The time by which the present entry deletes due keys.
    entry_millis: Option<UnixMillis>,
    /// The clock jumps (`types::held_back`) that the counters have. Not part of the replicated state.
    jumps: Jumps,
    /// The event ids that the sweep has not been told of. Not part of the replicated state.
    pub(crate) new_ids: EarliestDeadline,
    /// The work since it was last taken, without that of table 0. [`Tables::account`] collects it from `others`.
    work: usize,
}

/// The counters of a namespace, or of one of its periods.
pub struct Table {
    pub counters: Counters,
    pub ids: IdMap,
    pub holds: HoldMap,
    pub(crate) periods: Option<Periods>,
    pub metering: Metering,
    /// The entry that created it; 0 for table 0.
    pub(crate) born: Index,
    /// After a checkpoint was loaded: which entries its pages have already.
    pub(crate) applied: Option<AppliedUpTo>,
    /// Its share of `Tables::others_sizes`.
    sizes: Sizes,
}

impl Table {
    pub(crate) fn new(
        mut counters: Counters,
        ids: IdMap,
        (periods, metering): (Option<Periods>, Metering),
        born: Index,
        applied: Option<AppliedUpTo>,
    ) -> Self {
        // Loading or dividing the counters is not the work of the next entry.
        counters.take_work();
        Table { counters, ids, holds: HoldMap::default(), periods, metering, born, applied, sizes: Sizes::default() }
            .with_holds(HoldMap::default())
    }

    /// Whether its namespace lives in one shard.
    pub fn is_one_shard(&self) -> bool {
        self.counters.hasher().layout == Layout::OneShard
    }

    /// Sets the holds of a table that no [`Tables`] has yet.
    pub(crate) fn with_holds(mut self, holds: HoldMap) -> Table {
        self.holds = holds;
        self.sizes = Sizes::of(&self);
        self
    }

    /// Bytes in use.
    pub(crate) fn memory_bytes(&self) -> u64 {
        TABLE_BYTES + self.counters.memory_bytes() + self.ids.memory_bytes() + self.holds.memory_bytes()
    }

    /// As [`Counters::defragment_page`]. The pages of event ids follow the pages of counters.
    pub(crate) fn defragment_page(&mut self, number: usize) -> Option<usize> {
        match number.checked_sub(self.counters.page_count()) {
            Some(number) => self.ids.defragment_page(number),
            None => self.counters.defragment_page(number),
        }
    }
}

/// The table that a part is about.
pub(crate) fn key_of(scope: PartScope) -> TableKey {
    if scope.is_default() { TableKey::DEFAULT } else { scope.table_key() }
}

/// What a checkpoint has about namespaces besides their tables.
#[derive(Default)]
pub(crate) struct SavedList {
    list: NamespaceList,
    deleted_below: Vec<(NamespaceId, u64)>,
}

impl Encode for SavedList {
    fn put(&self, out: &mut Vec<u8>) {
        self.list.put(out);
        if self.list.settings.is_some() {
            self.deleted_below.put(out);
        }
    }

    fn take(rest: &mut Reader<'_>) -> Result<SavedList, DecodeError> {
        let list = NamespaceList::take(rest)?;
        let deleted_below = if list.settings.is_some() { Encode::take(rest)? } else { Vec::new() };
        Ok(SavedList { list, deleted_below })
    }
}

impl Tables {
    /// Only table 0, which is empty. `setup` is that of the default namespace.
    pub(crate) fn new(setup: CountersConfig) -> Tables {
        Tables::restored(setup, SavedList::default(), BTreeMap::new())
    }

    /// The tables of a checkpoint, until [`Tables::end_replay`].
    pub(crate) fn restored(setup: CountersConfig, saved: SavedList, mut tables: BTreeMap<TableKey, Table>) -> Tables {
        let empty = || Table::new(Counters::new(setup.clone()), IdMap::new(&setup), Default::default(), Index(0), None);
        let mut restored = Tables {
            default: tables.remove(&TableKey::DEFAULT).unwrap_or_else(empty),
            setup,
            list: saved.list,
            deleted_below: saved.deleted_below.into_iter().collect(),
            event_times: ShardTimes::default(),
            division: None,
            others_sizes: Sizes::default(),
            marks: Marks::default(),
            entry_millis: None,
            jumps: Jumps::default(),
            new_ids: EarliestDeadline::default(),
            others: BTreeMap::new(),
            dropped: DroppedTables::default(),
            none_expired_at: None,
            work: 0,
        };
        tables.into_iter().for_each(|(key, table)| restored.insert(key, table));
        restored
    }

    /// Adds a table other than table 0.
    fn insert(&mut self, key: TableKey, mut table: Table) {
        table.counters.hold_back(&self.jumps);
        self.others_sizes.replace(Sizes::default(), table.sizes);
        self.marks.note(key, Some(&table));
        self.others.insert(key, Box::new(table));
        self.none_expired_at = None;
    }

    /// What a checkpoint has to save besides the tables.
    pub(crate) fn saved_list(&self) -> SavedList {
        SavedList { list: self.list.clone(), deleted_below: self.deleted_below.clone().into_iter().collect() }
    }

    /// All entries that a checkpoint spans have been replayed.
    pub(crate) fn end_replay(&mut self) {
        for table in self.values_mut() {
            table.applied = None;
            table.counters.end_replay();
        }
        self.others.keys().copied().collect::<Vec<_>>().into_iter().for_each(|key| self.account(key));
    }

    /// Why an entry of this time can count nothing there by the rules of a level, if it cannot.
    #[inline]
    pub(crate) fn refusal(&self, scope: PartScope, level: FormatLevel, time: Option<UnixSeconds>) -> Option<ErrorCode> {
        if scope.is_default() { None } else { self.refusal_in_namespace(scope, level, time) }
    }

    fn refusal_in_namespace(
        &self,
        scope: PartScope,
        level: FormatLevel,
        time: Option<UnixSeconds>,
    ) -> Option<ErrorCode> {
        if self.list.was_dropped(scope.namespace) && !mutant!("dropped-namespaces-come-back") {
            return Some(ErrorCode::NoNamespace);
        }

        let settings = self.list.settings_of(scope.namespace);
        // The leader puts the settings into the log first.
        if level >= FormatLevel::NAMESPACE_SETTINGS && settings.is_none() {
            return Some(ErrorCode::Unavailable);
        }

        // The keys of a table must all be hashed alike.
        let hashing = settings.map(|settings| (settings.metering, settings.is_one_shard)).unwrap_or_default();
        if hashing != (scope.metering, scope.is_one_shard) {
            return Some(ErrorCode::Malformed);
        }

        // Other shards have no table of a one-shard namespace.
        if scope.is_one_shard && !self.setup.hashes.contains(scope.hasher(self.setup.routing_seed).hashes().first) {
            return Some(ErrorCode::WrongShard);
        }

        // The leader lost the cluster's clock after it had queued the part, so the period cannot be checked. Parts of
        // format level 3 count as they always did.
        let lacks_time = level >= FormatLevel::NAMESPACE_SETTINGS && scope.periods.is_some() && time.is_none();
        if lacks_time && !mutant!("periods-unchecked-without-a-time") {
            return Some(ErrorCode::Unavailable);
        }

        if self.others.len() >= NAMESPACE_TABLES_MAX && self.get(key_of(scope)).is_none() {
            return Some(ErrorCode::Overloaded);
        }

        // The period must not be over, in the future, or deleted. The shard's own settings take precedence over the
        // part's.
        let asked = scope.periods?;
        let time = time?;
        let periods = settings.and_then(|settings| settings.periods).unwrap_or(asked);
        let late = if mutant!("expired-periods-begin-again") { u64::MAX } else { late_seconds(periods) };
        let is_over = unreadable_seconds(periods, scope.period, time).is_some_and(|over| over >= late);
        let is_refused = is_over || scope.period > newest_period(periods, time) || self.lacks(scope, periods, time);
        is_refused.then_some(ErrorCode::NoPeriod)
    }

    /// The scope of a part about a table, by the list in the shard's own log.
    pub(crate) fn scope_of(&self, TableKey { namespace, period }: TableKey) -> PartScope {
        let scope = PartScope { namespace, period, ..PartScope::DEFAULT };
        self.list.settings_of(namespace).map_or(
            scope,
            |NamespaceSettings { periods, metering, is_one_shard, .. }| PartScope {
                periods,
                metering,
                is_one_shard,
                ..scope
            },
        )
    }

    /// Whether the period of a part is closed or closing, by the list in the shard's own log.
    #[inline]
    pub(crate) fn is_closed(&self, scope: PartScope) -> bool {
        let closing = || self.list.settings_of(scope.namespace).map(|settings| settings.closing);
        scope.period_start().is_some_and(|start| closing().is_some_and(|closing| closing.refuses_writes(start)))
    }

    /// Whether that period is still closing, so that its live holds can settle.
    pub(crate) fn is_closing(&self, scope: PartScope) -> bool {
        let settings = self.list.settings_of(scope.namespace);
        scope.period_start().zip(settings).is_some_and(|(start, settings)| settings.closing.is_pending(start))
    }

    /// A batch of increments begins. Table 0 is entered now, because its time windows move on with every entry.
    #[inline]
    pub(crate) fn begin_entry(&mut self, index: Index, time: Option<UnixSeconds>) {
        self.default.counters.begin_entry(index, time);
        self.expire_by_entry_time(time);
    }

    /// Sets the time by which the entry that has begun deletes due keys.
    #[inline]
    pub(crate) fn set_entry_millis(&mut self, time: Option<UnixMillis>) {
        // For an entry from before the jump, the hidden keys have not expired. The next read or sweep hides them again.
        if time.is_some_and(|time| time < self.jumps.until()) {
            self.hold_back(&Jumps::default());
        }
        self.entry_millis = time;
        self.default.counters.set_entry_millis(time);
    }

    /// Prepares a table for the increments of an entry, and creates it if it does not exist.
    pub(crate) fn enter(&mut self, scope: PartScope, index: Index, time: Option<UnixSeconds>) -> &mut Table {
        let key = key_of(scope);
        if self.get(key).is_none() {
            let counters = Counters::new(self.setup.hashed_by(scope.hasher(self.setup.routing_seed)));
            let kind = (scope.periods, scope.metering);
            self.insert(key, Table::new(counters, IdMap::new(&self.setup), kind, index, None));
            if let Some(periods) = scope.periods
                && self.deletes_by_entry_time()
            {
                let present = time.map_or(scope.period, |time| periods.number(time));
                self.limit_periods(scope.namespace, periods, present, key);
            }
        }

        let millis = self.entry_millis;
        let table = self.get_mut(key).expect("it was there, or has just been created");
        // Periodic tables track no trends.
        table.counters.begin_entry(index, if table.periods.is_none() { time } else { None });
        table.counters.set_entry_millis(if mutant!("namespaces-keep-due-keys") { None } else { millis });
        table
    }

    /// Notes the size and the work of a table after a change, and whether it has deadlines, gaps or deferred work.
    #[inline]
    pub(crate) fn account(&mut self, key: TableKey) {
        if key != TableKey::DEFAULT
            && let Some(table) = self.others.get_mut(&key)
        {
            self.work += table.counters.take_work();
            let sizes = Sizes::of(table);
            self.others_sizes.replace(std::mem::replace(&mut table.sizes, sizes), sizes);
            self.marks.note(key, Some(table));
        }
    }

    /// Counts work that no table counts by itself.
    #[inline]
    pub(super) fn charge(&mut self, work: usize) {
        self.work += work;
    }

    /// The work of all tables since the last call.
    #[inline]
    pub(super) fn take_work(&mut self) -> usize {
        std::mem::take(&mut self.work) + self.default.counters.take_work()
    }

    /// Forgets the event ids that an entry names. Their table may be gone by now.
    pub(crate) fn sweep_ids(&mut self, sweep: &IdSweep) {
        self.event_times.change(sweep.table.namespace, |times| times.sweep(sweep.time, sweep.leaves_markers));
        if let Some(table) = self.get_mut(sweep.table) {
            let work = table.ids.sweep(&sweep.range, sweep.time, sweep.jump, sweep.leaves_markers);
            self.charge(work);
            self.account(sweep.table);
        }
    }

    fn remove(&mut self, key: TableKey) {
        if let Some(table) = self.others.remove(&key) {
            self.others_sizes.replace(table.sizes, Sizes::default());
            self.marks.note(key, None);
            self.work += self.dropped.push(*table);
        }
    }

    /// Gives up all tables, so that they can be freed in slices.
    pub(crate) fn drop_into(self, dropped: &mut DroppedTables) {
        dropped.append(self.dropped);
        self.division.into_iter().for_each(|division| division.leave(dropped));
        iter::once(self.default)
            .chain(self.others.into_values().map(|table| *table))
            .for_each(|table| _ = dropped.push(table));
    }

    /// Whether maintenance slices would free memory: that of dropped tables, or the gaps in pages.
    #[inline]
    pub(crate) fn has_memory_to_free(&self) -> bool {
        !self.dropped.is_empty() || self.default.counters.needs_repack() || !self.marks.fragmented.is_empty()
    }

    /// Whether steps have to run before the next entry: those of a division, or the upkeep after the last entry.
    #[inline]
    pub(crate) fn needs_upkeep(&self) -> bool {
        let is_dividing = self.is_dividing() && !mutant!("children-apply-before-they-have-their-tables");
        is_dividing || self.default.counters.needs_upkeep() || !self.marks.with_upkeep.is_empty()
    }

    /// Whether the next [`Tables::run_upkeep_step`] is a large step of a table.
    pub(crate) fn has_large_step(&self) -> bool {
        let default = Some(&self.default).filter(|table| table.counters.needs_upkeep());
        let next = default.or_else(|| self.get(*self.marks.with_upkeep.first()?));
        !self.is_dividing() && next.is_some_and(|table| table.counters.has_large_step())
    }

    /// Runs one step of a shard split, or of the upkeep of a table. Returns false if neither has work.
    pub(crate) fn run_upkeep_step(&mut self) -> bool {
        if self.run_division_step() {
            return true;
        }
        let default = self.default.counters.needs_upkeep().then_some(TableKey::DEFAULT);
        let Some(key) = default.or_else(|| self.marks.with_upkeep.pop_first()) else { return false };
        if let Some(table) = self.get_mut(key) {
            table.counters.run_upkeep_step();
        }
        self.account(key);
        true
    }

    /// Repacks one fragmented page. Returns false if there is none.
    pub(crate) fn repack_page(&mut self) -> bool {
        self.repack_page_of(|_| true)
    }

    /// The same, among the pages of some namespaces.
    pub(crate) fn repack_page_of(&mut self, is_chosen: impl Fn(NamespaceId) -> bool) -> bool {
        let mut keys = self.marks.fragmented.iter().copied().chain([TableKey::DEFAULT]);
        let Some(key) = keys.find(|key| is_chosen(key.namespace)) else { return false };
        let Some(table) = self.get_mut(key).filter(|table| table.counters.needs_repack()) else { return false };
        table.counters.repack_page();
        self.account(key);
        true
    }

    /// Frees the dropped tables at once.
    pub(crate) fn free_dropped(&mut self) {
        self.dropped = DroppedTables::default();
    }

    /// An entry of this time tells the shard which namespaces exist. An older list changes nothing.
    pub(crate) fn learn(&mut self, list: NamespaceList, time: Option<UnixSeconds>) {
        if list.version() <= self.list.version() {
            return;
        }
        if let Some(time) = time
            && self.list.settings.is_none()
        {
            self.note_earlier_deletions(&list, time);
        }

        // Namespaces that were dropped or cleared since the last list lose their tables, their marks of deleted
        // periods, and the times of their events.
        let before = std::mem::replace(&mut self.list, list);
        let cleared = |list: &NamespaceList, id| list.cleared(id).unwrap_or_default();
        let is_emptied = |id| self.list.was_dropped(id) || cleared(&self.list, id) > cleared(&before, id);
        self.deleted_below.retain(|id, _| !is_emptied(*id));
        self.event_times.retain(|id| !is_emptied(id));
        let emptied: Vec<TableKey> = self.others.keys().copied().filter(|key| is_emptied(key.namespace)).collect();
        emptied.into_iter().for_each(|key| self.remove(key));
        self.end_forced_holds();
    }

    #[inline]
    pub(crate) fn get(&self, key: TableKey) -> Option<&Table> {
        if key == TableKey::DEFAULT { Some(&self.default) } else { self.others.get(&key).map(Box::as_ref) }
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, key: TableKey) -> Option<&mut Table> {
        if key == TableKey::DEFAULT { Some(&mut self.default) } else { self.others.get_mut(&key).map(Box::as_mut) }
    }

    /// All tables, ascending by key. Table 0 is the first.
    pub fn iter(&self) -> impl Iterator<Item = (TableKey, &Table)> {
        iter::once((TableKey::DEFAULT, &self.default)).chain(self.others.iter().map(|(key, table)| (*key, &**table)))
    }

    /// The tables from a key on, ascending.
    pub(crate) fn iter_from(&self, from: TableKey) -> impl Iterator<Item = (TableKey, &Table)> {
        let default = (from == TableKey::DEFAULT).then_some((TableKey::DEFAULT, &self.default));
        default.into_iter().chain(self.others.range(from..).map(|(key, table)| (*key, &**table)))
    }

    /// The tables of a namespace from one period back to the period `oldest`, descending.
    pub(super) fn back_from(&self, newest: TableKey, oldest: u64) -> impl Iterator<Item = (TableKey, &Table)> {
        let oldest = TableKey { period: oldest.min(newest.period), ..newest };
        self.others.range(oldest..=newest).rev().map(|(key, table)| (*key, &**table))
    }

    /// Whether any key has a deadline.
    #[inline]
    pub(crate) fn has_deadlines(&self) -> bool {
        self.default.counters.deadline_count() > 0 || !self.marks.expiring.is_empty()
    }

    /// Table 0 and the other tables that have deadlines, ascending by key.
    pub(crate) fn with_deadlines(&self) -> impl Iterator<Item = (TableKey, &Counters)> {
        let keys = iter::once(TableKey::DEFAULT).chain(self.marks.expiring.iter().copied());
        keys.filter_map(|key| Some((key, &self.get(key)?.counters)))
    }

    /// The key of the next table.
    pub(crate) fn key_after(&self, key: TableKey) -> Option<TableKey> {
        self.others.range((Bound::Excluded(key), Bound::Unbounded)).next().map(|(key, _)| *key)
    }

    fn values_mut(&mut self) -> impl Iterator<Item = &mut Table> {
        iter::once(&mut self.default).chain(self.others.values_mut().map(Box::as_mut))
    }

    /// Whether there are tables besides table 0, event ids or holds. They may have to go although no requests come.
    pub(crate) fn needs_maintenance(&self) -> bool {
        !self.others.is_empty() || !self.default.ids.is_empty() || self.has_holds()
    }

    /// Table 0, without the others.
    pub(crate) fn into_default(self) -> Table {
        self.default
    }

    /// The hashes that the shard owns.
    pub fn hashes(&self) -> HashRange {
        self.setup.hashes
    }

    /// The key of the secret hash, which all tables share.
    pub(crate) fn secret(&self) -> HashSecret {
        self.setup.secret
    }

    /// Bytes in use.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let undivided_bytes = self.division.as_ref().map_or(0, |division| division.left.bytes);
        self.default.memory_bytes()
            + self.others_sizes.bytes
            + undivided_bytes
            + self.dropped.memory_bytes()
            + self.event_times.memory_bytes()
    }

    /// Calls `visit` with the namespace and the bytes of each table. During a division some sizes are estimates.
    pub(crate) fn visit_sizes(&self, mut visit: impl FnMut(NamespaceId, u64)) {
        self.iter().for_each(|(key, table)| visit(key.namespace, table.memory_bytes()));
        if let Some(division) = &self.division {
            division.visit_sizes(visit);
        }
    }

    /// How many more bytes the tables would use without compression.
    pub(crate) fn saved_bytes(&self) -> u64 {
        let undivided_bytes = self.division.as_ref().map_or(0, |division| division.left.saved_bytes);
        self.default.counters.saved_bytes() + self.others_sizes.saved_bytes + undivided_bytes
    }

    /// The size of all tables together. Takes constant time. During a division it is an estimate.
    pub(crate) fn sizes(&self) -> Sizes {
        let mut sizes = self.others_sizes;
        sizes.replace(Sizes::default(), Sizes::of(&self.default));
        sizes.replace(Sizes::default(), self.division.as_ref().map_or_else(Sizes::default, |division| division.left));
        sizes
    }

    /// Number of keys of all tables.
    pub(crate) fn key_count(&self) -> u64 {
        self.sizes().keys
    }

    /// Number of tables, with table 0.
    pub(crate) fn table_count(&self) -> usize {
        1 + self.others.len()
    }

    /// Number of tables besides table 0 that have deadlines.
    pub(crate) fn expiring_table_count(&self) -> usize {
        self.marks.expiring.len()
    }

    /// Number of pages of all tables, with counters or with event ids.
    pub(crate) fn page_count(&self) -> usize {
        self.iter().map(|(_, table)| table.counters.page_count() + table.ids.page_count()).sum()
    }

    /// Does one slice of background work, and adds the keys that it scans to `scanned_keys`. Returns whether there is
    /// more to do, besides a large step of upkeep that is not allowed.
    pub(crate) fn run_maintenance_slice(&mut self, allows_large_step: bool, scanned_keys: &mut u64) -> bool {
        if !self.dropped.is_empty() {
            self.work += self.dropped.free_slice();
            return true;
        }
        if ((allows_large_step || !self.has_large_step()) && self.run_upkeep_step()) || self.repack_page() {
            return true;
        }

        let default = self.default.counters.needs_maintenance().then_some(TableKey::DEFAULT);
        let Some(key) = default.or(self.marks.scanning.first().copied()) else { return self.run_trend_step() };
        if let Some(table) = self.get_mut(key) {
            table.counters.run_maintenance_slice();
            *scanned_keys += table.counters.take_scanned_keys();
        }
        self.account(key);
        true
    }

    /// A hash of all tables, for comparing replicas.
    pub(crate) fn digest(&self) -> u64 {
        let table = |(TableKey { namespace, period }, table): (TableKey, &Table)| {
            let content = table.counters.digest() ^ table.ids.digest() ^ table.holds.digest();
            mix(content ^ mix(period ^ mix(u64::from(namespace.0))))
        };
        let deleted = self.deleted_below.iter().map(|(namespace, period)| mix(!period ^ mix(namespace.0.into())));
        self.iter().map(table).chain(deleted).fold(self.list.revision.0 ^ self.event_times.digest(), u64::wrapping_add)
    }
}
