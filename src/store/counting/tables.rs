//! The counters of namespaces: one table for each namespace and period that has keys in the shard. The default namespace is
//! not among them, because every shard has it.
//!
//! Parts say which table they are about. A table is made for its first key. It goes when its namespace is dropped or
//! cleared, and when its period has expired. All this depends on log entries alone, and so do the settings of namespaces.
//!
//! **Periods.** The gateway decides to which period an increment belongs, so that a client that counts and then reads sees
//! its own count even if a period ends in between. So an entry may name a period that has ceased to be readable a moment
//! ago. `retention` has the rules for deleting periods.

mod retention;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use crate::cluster::codec::{DecodeError, Encode, Reader};
use crate::counters::checkpoint::AppliedUpTo;
use crate::counters::{Counters, CountersConfig, DroppedCounters};
use crate::mutant::mutant;
use crate::store::command::BoundsFrom;
use crate::types::error::ErrorCode;
use crate::types::ids::{Index, NamespaceId, UnixSeconds};
use crate::types::limits::{NAMESPACE_PERIODS_MAX, NAMESPACES_MAX, PAGE_KEYS_MAX};
use crate::types::namespace::{NamespaceList, PartScope, Periods};
use crate::types::prng::mix;
use retention::{EXTRA_PERIODS, late_seconds, newest_period, unreadable_seconds};

/// Tables of a shard, at most: those within the retention, and twice as many that a wrong clock can leave outside it.
pub(crate) const NAMESPACE_TABLES_MAX: usize = 3 * (NAMESPACE_PERIODS_MAX + EXTRA_PERIODS * NAMESPACES_MAX);

/// Namespace and period.
pub(crate) type TableKey = (NamespaceId, u64);

/// The tables of a shard.
pub(crate) struct NamespaceTables {
    setup: CountersConfig,
    /// Which namespaces exist, as far as the shard has been told.
    pub(crate) list: NamespaceList,
    /// For each namespace, the period after the newest one that was deleted. Empty below format level 4.
    deleted_below: BTreeMap<NamespaceId, u64>,
    tables: BTreeMap<TableKey, NamespaceTable>,
    /// Large tables that are gone, until they are freed in the background. Not part of the replicated state.
    dropped: Vec<DroppedCounters>,
    /// Memory of all tables, without the dropped ones.
    bytes: u64,
    /// A time at which no table is expired. It saves the search for the other entries of that second.
    none_expired_at: Option<UnixSeconds>,
}

/// The counters of a namespace, or of one of its periods.
pub(crate) struct NamespaceTable {
    pub(crate) counters: Counters,
    pub(crate) periods: Option<Periods>,
    /// The entry that made it.
    pub(crate) born: Index,
    /// After a checkpoint was loaded: which entries its pages have already.
    pub(crate) applied: Option<AppliedUpTo>,
    /// Its memory when it was last looked at.
    bytes: u64,
}

impl NamespaceTable {
    pub(crate) fn new(counters: Counters, periods: Option<Periods>, born: Index, applied: Option<AppliedUpTo>) -> Self {
        let bytes = counters.memory_bytes();
        NamespaceTable { counters, periods, born, applied, bytes }
    }
}

/// The table that a part is about.
pub(crate) fn key_of(scope: PartScope) -> TableKey {
    (scope.namespace, scope.period)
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

impl NamespaceTables {
    /// No tables. `setup` is that of the default namespace.
    pub(crate) fn new(setup: CountersConfig) -> NamespaceTables {
        NamespaceTables::restored(setup, SavedList::default(), Vec::new())
    }

    /// Tables of a checkpoint, until [`NamespaceTables::end_replay`].
    pub(crate) fn restored(
        setup: CountersConfig,
        saved: SavedList,
        tables: Vec<(TableKey, NamespaceTable)>,
    ) -> NamespaceTables {
        NamespaceTables {
            setup,
            list: saved.list,
            deleted_below: saved.deleted_below.into_iter().collect(),
            bytes: tables.iter().map(|(_, table)| table.bytes).sum(),
            tables: tables.into_iter().collect(),
            dropped: Vec::new(),
            none_expired_at: None,
        }
    }

    /// What a checkpoint has to save besides the tables.
    pub(crate) fn saved_list(&self) -> SavedList {
        SavedList { list: self.list.clone(), deleted_below: self.deleted_below.clone().into_iter().collect() }
    }

    /// All entries that a checkpoint spans have been replayed.
    pub(crate) fn end_replay(&mut self) {
        for table in self.tables.values_mut() {
            table.applied = None;
            table.counters.end_replay();
            table.bytes = table.counters.memory_bytes();
        }
        self.bytes = self.tables.values().map(|table| table.bytes).sum();
    }

    /// Why an entry of this time can count nothing there, if it cannot.
    #[inline]
    pub(crate) fn refusal(&self, scope: PartScope, from: BoundsFrom, time: Option<UnixSeconds>) -> Option<ErrorCode> {
        if scope.is_default() { None } else { self.refusal_in_namespace(scope, from, time) }
    }

    fn refusal_in_namespace(&self, scope: PartScope, from: BoundsFrom, time: Option<UnixSeconds>) -> Option<ErrorCode> {
        if self.list.was_dropped(scope.namespace) && !mutant!("dropped-namespaces-come-back") {
            return Some(ErrorCode::NoNamespace);
        }
        let settings = self.list.settings_of(scope.namespace);
        // The leader puts the settings into the log first.
        if from != BoundsFrom::Gateway && settings.is_none() {
            return Some(ErrorCode::Unavailable);
        }
        // The leader lost the cluster's clock after it had queued the part, so the period cannot be checked. Parts of
        // format level 3 count as they always did.
        let lacks_time = from != BoundsFrom::Gateway && scope.periods.is_some() && time.is_none();
        if lacks_time && !mutant!("periods-unchecked-without-a-time") {
            return Some(ErrorCode::Unavailable);
        }
        if self.tables.len() >= NAMESPACE_TABLES_MAX && self.get(key_of(scope)).is_none() {
            return Some(ErrorCode::Overloaded);
        }
        let (asked, time) = (scope.periods?, time?);
        let periods = settings.and_then(|settings| settings.periods).unwrap_or(asked);
        let late = if mutant!("expired-periods-begin-again") { u64::MAX } else { late_seconds(periods) };
        let is_over = unreadable_seconds(periods, scope.period, time).is_some_and(|over| over >= late);
        let is_refused = is_over || scope.period > newest_period(periods, time) || self.lacks(scope, periods, time);
        is_refused.then_some(ErrorCode::NoPeriod)
    }

    /// Returns the table that an entry increments, and creates it if it does not exist.
    pub(crate) fn enter(&mut self, scope: PartScope, index: Index, time: Option<UnixSeconds>) -> &mut NamespaceTable {
        let key = key_of(scope);
        if !self.tables.contains_key(&key) {
            let routing_seed = scope.namespace.routing_seed(self.setup.routing_seed);
            let counters = Counters::new(CountersConfig { routing_seed, ..self.setup.clone() });
            let table = NamespaceTable::new(counters, scope.periods, index, None);
            self.bytes += table.bytes;
            self.tables.insert(key, table);
            self.none_expired_at = None;
            if let Some(periods) = scope.periods.filter(|_| self.deletes_by_entry_time()) {
                self.limit_periods(
                    scope.namespace,
                    periods,
                    time.map_or(scope.period, |time| periods.number(time)),
                    key,
                );
            }
        }
        let table = self.tables.get_mut(&key).expect("it was there, or has just been made");
        // Periodic tables track no trends.
        table.counters.begin_entry(index, time.filter(|_| table.periods.is_none()));
        table
    }

    /// Notes the memory of a table after increments.
    pub(crate) fn account(&mut self, key: TableKey) {
        if let Some(table) = self.tables.get_mut(&key) {
            let before = std::mem::replace(&mut table.bytes, table.counters.memory_bytes());
            self.bytes = self.bytes - before + table.bytes;
        }
    }

    fn remove(&mut self, key: TableKey) {
        if let Some(table) = self.tables.remove(&key) {
            self.bytes -= table.bytes;
            if table.counters.len() > PAGE_KEYS_MAX as u64 {
                self.dropped.push(DroppedCounters::new(table.counters));
            }
        }
    }

    /// Whether tables wait to be freed.
    pub(crate) fn has_dropped(&self) -> bool {
        !self.dropped.is_empty()
    }

    /// Frees them at once.
    pub(crate) fn free_dropped(&mut self) {
        self.dropped.clear();
    }

    /// An entry of this time tells the shard which namespaces exist. An older list changes nothing.
    pub(crate) fn learn(&mut self, list: NamespaceList, time: Option<UnixSeconds>) {
        if list.version() <= self.list.version() {
            return;
        }
        if let Some(time) = time.filter(|_| self.list.settings.is_none()) {
            self.note_earlier_deletions(&list, time);
        }
        let before = std::mem::replace(&mut self.list, list);
        let cleared = |list: &NamespaceList, id| list.cleared(id).unwrap_or_default();
        let is_emptied = |id| self.list.was_dropped(id) || cleared(&self.list, id) > cleared(&before, id);
        self.deleted_below.retain(|id, _| !is_emptied(*id));
        let emptied: Vec<TableKey> = self.tables.keys().copied().filter(|(id, _)| is_emptied(*id)).collect();
        emptied.into_iter().for_each(|key| self.remove(key));
    }

    pub(crate) fn get(&self, key: TableKey) -> Option<&NamespaceTable> {
        self.tables.get(&key)
    }

    pub(crate) fn get_mut(&mut self, key: TableKey) -> Option<&mut NamespaceTable> {
        self.tables.get_mut(&key)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (TableKey, &NamespaceTable)> {
        self.tables.iter().map(|(key, table)| (*key, table))
    }

    /// Bytes in use.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.bytes + self.dropped.iter().map(DroppedCounters::memory_bytes).sum::<u64>()
    }

    /// Number of keys of all tables.
    pub(crate) fn key_count(&self) -> u64 {
        self.tables.values().map(|table| table.counters.len()).sum()
    }

    /// Number of pages of all tables.
    pub(crate) fn page_count(&self) -> usize {
        self.tables.values().map(|table| table.counters.page_count()).sum()
    }

    /// Does one slice of background work. Returns whether there is more to do.
    pub(crate) fn run_maintenance_slice(&mut self) -> bool {
        if self.has_dropped() {
            self.dropped.pop_if(|dropped| !dropped.free_slice());
            return true;
        }
        self.tables.values_mut().any(|table| table.counters.run_maintenance_slice())
    }

    /// A hash of all tables, for comparing replicas.
    pub(crate) fn digest(&self) -> u64 {
        let table = |((namespace, period), table): (&TableKey, &NamespaceTable)| {
            mix(table.counters.digest() ^ mix(period ^ mix(u64::from(namespace.0))))
        };
        let deleted = self.deleted_below.iter().map(|(namespace, period)| mix(!period ^ mix(namespace.0.into())));
        self.tables.iter().map(table).chain(deleted).fold(self.list.revision.0, u64::wrapping_add)
    }
}
