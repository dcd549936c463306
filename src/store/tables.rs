//! The counters of namespaces: one table for each namespace and period that has keys in the shard. The default namespace is
//! not among them, because every shard has it.
//!
//! Parts say which table they are about. A table is made for its first key. It goes when its namespace is dropped or
//! cleared, which a log entry tells each shard, and when its period is too old. All this depends on log entries alone.
//!
//! **Periods.** The gateway decides to which period an increment belongs, so that a client that counts and then reads sees
//! its own count even if a period ends in between. So an entry may name a period that has ceased to be readable a moment
//! ago. Such a period goes with the first entry after a grace period. Periods that are much older than an entry stay, unless
//! there are too many: then the one goes that is farthest from the entry's own. So a leader whose clock is wrong for a minute
//! cannot push out all periods.

use std::collections::BTreeMap;

use crate::counters::checkpoint::AppliedUpTo;
use crate::counters::{Counters, CountersConfig, DroppedCounters};
use crate::mutant::mutant;
use crate::types::error::ErrorCode;
use crate::types::ids::{Index, NamespaceId, UnixSeconds};
use crate::types::limits::PAGE_KEYS_MAX;
use crate::types::namespace::{NamespaceList, PartScope, Periods};
use crate::types::prng::mix;

/// So much earlier than its log entry a gateway's clock may show that a period has begun.
const CLOCK_SKEW_SECONDS: u64 = 60;
/// For so long after a period has ceased to be readable, increments that were on their way still count in it.
const LATE_INCREMENT_SECONDS: u64 = 40;
/// After so long its table goes. That is later, because the clock of the next leader may be a little behind.
const PERIOD_GRACE_SECONDS: u64 = 50;

/// Namespace and period.
pub(super) type TableKey = (NamespaceId, u64);

/// The tables of a shard.
pub(crate) struct NamespaceTables {
    setup: CountersConfig,
    /// Which namespaces exist, as far as the shard has been told.
    pub(super) list: NamespaceList,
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
    pub(super) counters: Counters,
    pub(super) periods: Option<Periods>,
    /// The entry that made it.
    pub(super) born: Index,
    /// After a checkpoint was loaded: which entries its pages have already.
    pub(super) applied: Option<AppliedUpTo>,
    /// Its memory when it was last looked at.
    bytes: u64,
}

impl NamespaceTable {
    pub(super) fn new(counters: Counters, periods: Option<Periods>, born: Index, applied: Option<AppliedUpTo>) -> Self {
        let bytes = counters.memory_bytes();
        NamespaceTable { counters, periods, born, applied, bytes }
    }
}

/// The table that a part is about.
pub(super) fn key_of(scope: PartScope) -> TableKey {
    (scope.namespace, scope.period)
}

/// For how long a period has not been readable at this time. `None` if it is readable, or has not begun.
fn unreadable_seconds(periods: Periods, period: u64, time: UnixSeconds) -> Option<u64> {
    time.0.checked_sub(periods.start(period.saturating_add(u64::from(periods.kept) + 1)).0)
}

impl NamespaceTables {
    /// No tables. `setup` is that of the default namespace.
    pub(super) fn new(setup: CountersConfig) -> NamespaceTables {
        let list = NamespaceList::default();
        NamespaceTables { setup, list, tables: BTreeMap::new(), dropped: Vec::new(), bytes: 0, none_expired_at: None }
    }

    /// Tables of a checkpoint, until [`NamespaceTables::end_replay`].
    pub(super) fn restored(
        setup: CountersConfig,
        list: NamespaceList,
        tables: Vec<(TableKey, NamespaceTable)>,
    ) -> NamespaceTables {
        let bytes = tables.iter().map(|(_, table)| table.bytes).sum();
        NamespaceTables { list, tables: tables.into_iter().collect(), bytes, ..NamespaceTables::new(setup) }
    }

    /// All entries that a checkpoint spans have been replayed.
    pub(super) fn end_replay(&mut self) {
        for table in self.tables.values_mut() {
            table.applied = None;
            table.counters.end_replay();
            table.bytes = table.counters.memory_bytes();
        }
        self.bytes = self.tables.values().map(|table| table.bytes).sum();
    }

    /// Why an entry of this time can count nothing there, if it cannot.
    pub(super) fn refusal(&self, scope: PartScope, time: Option<UnixSeconds>) -> Option<ErrorCode> {
        if self.list.was_dropped(scope.namespace) && !mutant!("dropped-namespaces-come-back") {
            return Some(ErrorCode::NoNamespace);
        }
        let (periods, time) = (scope.periods?, time?);
        let newest = periods.number(UnixSeconds(time.0.saturating_add(CLOCK_SKEW_SECONDS)));
        let late = if mutant!("expired-periods-begin-again") { u64::MAX } else { LATE_INCREMENT_SECONDS };
        let is_over = unreadable_seconds(periods, scope.period, time)
            .is_some_and(|over| over >= late.min(periods.seconds.into()));
        (is_over || scope.period > newest).then_some(ErrorCode::NoPeriod)
    }

    /// The periods whose grace period is over at this time.
    pub(super) fn expired(&self, time: UnixSeconds) -> impl Iterator<Item = TableKey> {
        let is_expired = move |periods: Periods, period| {
            let over = unreadable_seconds(periods, period, time);
            over.is_some_and(|over| (PERIOD_GRACE_SECONDS..periods.seconds.into()).contains(&over))
        };
        self.iter()
            .filter(move |(key, table)| table.periods.is_some_and(|periods| is_expired(periods, key.1)))
            .map(|(key, _)| key)
    }

    /// An entry of this time begins: removes the periods that are expired.
    pub(super) fn begin_entry(&mut self, time: Option<UnixSeconds>) {
        if let Some(time) = time.filter(|time| self.none_expired_at != Some(*time)) {
            self.expired(time).collect::<Vec<_>>().into_iter().for_each(|key| self.remove(key));
            self.none_expired_at = Some(time);
        }
    }

    /// Returns the table that an entry increments, and creates it if it does not exist.
    pub(super) fn enter(&mut self, scope: PartScope, index: Index, time: Option<UnixSeconds>) -> &mut NamespaceTable {
        let key = key_of(scope);
        if !self.tables.contains_key(&key) {
            let routing_seed = scope.namespace.routing_seed(self.setup.routing_seed);
            let counters = Counters::new(CountersConfig { routing_seed, ..self.setup.clone() });
            let table = NamespaceTable::new(counters, scope.periods, index, None);
            self.bytes += table.bytes;
            self.tables.insert(key, table);
            self.none_expired_at = None;
            if let Some(periods) = scope.periods {
                self.limit_periods(
                    scope.namespace,
                    periods,
                    time.map_or(scope.period, |time| periods.number(time)),
                    key,
                );
            }
        }
        let table = self.tables.get_mut(&key).expect("it was there, or has just been made");
        // What begins anew has no windows: its periods are exact.
        table.counters.begin_entry(index, time.filter(|_| table.periods.is_none()));
        table
    }

    /// Notes the memory of a table after increments.
    pub(super) fn account(&mut self, key: TableKey) {
        if let Some(table) = self.tables.get_mut(&key) {
            let before = std::mem::replace(&mut table.bytes, table.counters.memory_bytes());
            self.bytes = self.bytes - before + table.bytes;
        }
    }

    /// Removes the periods that are farthest from the present one, if there are too many. The new one stays.
    fn limit_periods(&mut self, namespace: NamespaceId, periods: Periods, present: u64, new: TableKey) {
        let all = (namespace, 0)..=(namespace, u64::MAX);
        let kept = periods.kept as usize + 2;
        let present = if mutant!("oldest-period-goes") { u64::MAX } else { present };
        while self.tables.range(all.clone()).count() > kept {
            let others = self.tables.range(all.clone()).map(|(key, _)| *key).filter(|key| *key != new);
            let Some(farthest) = others.max_by_key(|(_, period)| period.abs_diff(present)) else { return };
            self.remove(farthest);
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
    pub(super) fn has_dropped(&self) -> bool {
        !self.dropped.is_empty()
    }

    /// Frees them at once.
    pub(super) fn free_dropped(&mut self) {
        self.dropped.clear();
    }

    /// The shard is told which namespaces exist. An older list changes nothing.
    pub(super) fn learn(&mut self, list: NamespaceList) {
        if list.revision <= self.list.revision {
            return;
        }
        let is_over = |key: &TableKey| {
            let cleared = list.cleared(key.0);
            list.was_dropped(key.0) || cleared.unwrap_or_default() > self.list.cleared(key.0).unwrap_or_default()
        };
        let over: Vec<TableKey> = self.tables.keys().copied().filter(is_over).collect();
        over.into_iter().for_each(|key| self.remove(key));
        self.list = list;
    }

    pub(super) fn get(&self, key: TableKey) -> Option<&NamespaceTable> {
        self.tables.get(&key)
    }

    pub(super) fn get_mut(&mut self, key: TableKey) -> Option<&mut NamespaceTable> {
        self.tables.get_mut(&key)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (TableKey, &NamespaceTable)> {
        self.tables.iter().map(|(key, table)| (*key, table))
    }

    /// Bytes in use.
    pub(super) fn memory_bytes(&self) -> u64 {
        self.bytes + self.dropped.iter().map(DroppedCounters::memory_bytes).sum::<u64>()
    }

    /// Number of keys of all tables.
    pub(super) fn key_count(&self) -> u64 {
        self.tables.values().map(|table| table.counters.len()).sum()
    }

    /// Number of pages of all tables.
    pub(super) fn page_count(&self) -> usize {
        self.tables.values().map(|table| table.counters.page_count()).sum()
    }

    /// Does one slice of background work. Returns whether there is more to do.
    pub(super) fn run_maintenance_slice(&mut self) -> bool {
        if self.has_dropped() {
            self.dropped.pop_if(|dropped| !dropped.free_slice());
            return true;
        }
        self.tables.values_mut().any(|table| table.counters.run_maintenance_slice())
    }

    /// A hash of all tables, for comparing replicas.
    pub(super) fn digest(&self) -> u64 {
        let table = |((namespace, period), table): (&TableKey, &NamespaceTable)| {
            mix(table.counters.digest() ^ mix(period ^ mix(u64::from(namespace.0))))
        };
        self.tables.iter().map(table).fold(self.list.revision.0, u64::wrapping_add)
    }
}

#[cfg(test)]
mod tests {
    use crate::counters::{Increment, IncrementOutcome};
    use crate::mutant;
    use crate::store::tables::*;
    use crate::types::ids::{KeyHash, Revision};
    use crate::types::update::Update;

    const DAILY: Periods = Periods { seconds: 86_400, kept: 2 };

    fn tables() -> NamespaceTables {
        NamespaceTables::new(CountersConfig::new(KeyHash(0)..=KeyHash(u64::MAX), 7, 16))
    }

    fn scope(namespace: u32, period: Option<u64>) -> PartScope {
        let (namespace, periods) = (NamespaceId(namespace), period.map(|_| DAILY));
        PartScope { namespace, periods, period: period.unwrap_or(0) }
    }

    fn noon(day: u64) -> Option<UnixSeconds> {
        Some(UnixSeconds(day * 86_400 + 43_200))
    }

    fn count(tables: &mut NamespaceTables, scope: PartScope, time: Option<UnixSeconds>) {
        let table = tables.enter(scope, Index(1), time);
        let increment = Increment { hash: KeyHash::of(scope.namespace.routing_seed(7), b"a"), key: b"a", delta: 1 };
        let mut outcomes = Vec::new();
        table.counters.update(Update::Add, &[increment], &mut outcomes);
        assert!(matches!(outcomes[..], [IncrementOutcome::Applied(_)]));
        tables.account(key_of(scope));
    }

    fn periods(tables: &NamespaceTables) -> Vec<u64> {
        tables.iter().map(|((_, period), _)| period).collect()
    }

    fn list(revision: u64, last: u32, existing: &[(u32, u64)]) -> NamespaceList {
        let existing = existing.iter().map(|(id, cleared)| (NamespaceId(*id), Revision(*cleared))).collect();
        NamespaceList { revision: Revision(revision), last: NamespaceId(last), existing, settings: None }
    }

    #[test]
    fn the_present_period_and_those_to_keep_stay() {
        let mut tables = tables();
        for day in 100..110 {
            count(&mut tables, scope(1, Some(day)), noon(day));
        }
        assert_eq!(periods(&tables), [106, 107, 108, 109], "one more than are kept, for increments on their way");
        // A leader whose clock is wrong by a year pushes out one period and not all.
        count(&mut tables, scope(1, Some(475)), noon(475));
        assert_eq!(periods(&tables), [107, 108, 109, 475]);
        count(&mut tables, scope(1, Some(110)), noon(110));
        assert_eq!(periods(&tables), [107, 108, 109, 110]);
    }

    #[test]
    fn increments_for_other_times_are_refused() {
        let tables = tables();
        let refusal = |period, time| tables.refusal(scope(1, Some(period)), time);
        for period in [100, 99, 98] {
            assert_eq!(refusal(period, noon(100)), None);
        }
        assert_eq!(refusal(97, noon(100)), Some(ErrorCode::NoPeriod));
        assert_eq!(refusal(101, noon(100)), Some(ErrorCode::NoPeriod));
        let midnight = 101 * 86_400;
        assert_eq!(refusal(101, Some(UnixSeconds(midnight - CLOCK_SKEW_SECONDS))), None, "clocks differ a little");
        assert_eq!(tables.refusal(scope(1, None), None), None);
    }

    #[test]
    fn a_period_that_cannot_be_read_goes_after_the_grace_period() {
        let mut tables = tables();
        (97..100).for_each(|day| count(&mut tables, scope(1, Some(day)), noon(day)));
        let after_midnight = |seconds| Some(UnixSeconds(100 * 86_400 + seconds));
        assert_eq!(tables.refusal(scope(1, Some(97)), after_midnight(LATE_INCREMENT_SECONDS - 1)), None);
        tables.begin_entry(after_midnight(PERIOD_GRACE_SECONDS - 1));
        tables.begin_entry(noon(475));
        assert_eq!(periods(&tables), [97, 98, 99], "also with a clock that is wrong by a year");
        tables.begin_entry(after_midnight(PERIOD_GRACE_SECONDS));
        assert_eq!(periods(&tables), [98, 99]);
        // Otherwise its counts would begin at 0 again, and a limit would be exceeded.
        let behind = after_midnight(LATE_INCREMENT_SECONDS);
        assert_eq!(tables.refusal(scope(1, Some(97)), behind), Some(ErrorCode::NoPeriod));
    }

    #[test]
    fn an_expired_period_that_begins_again_is_noticed() {
        mutant::assert_caught("expired-periods-begin-again", a_period_that_cannot_be_read_goes_after_the_grace_period);
    }

    fn what_was_dropped_stays_away() {
        let mut tables = tables();
        count(&mut tables, scope(1, None), noon(1));
        count(&mut tables, scope(2, Some(1)), noon(1));
        count(&mut tables, scope(3, None), noon(1));
        let (empty, all) = (tables.tables[&(NamespaceId(1), 0)].counters.memory_bytes(), tables.memory_bytes());
        tables.learn(list(5, 2, &[(1, 0), (2, 0)]));
        assert_eq!((tables.iter().count(), tables.memory_bytes()), (3, all), "3 is newer than the list");
        tables.learn(list(6, 3, &[(1, 6), (3, 0)]));
        assert_eq!(tables.iter().map(|(key, _)| key).collect::<Vec<_>>(), [(NamespaceId(3), 0)]);
        assert_eq!(tables.memory_bytes(), empty);
        tables.learn(list(5, 2, &[(1, 0), (2, 0)]));
        assert_eq!(tables.refusal(scope(2, None), noon(1)), Some(ErrorCode::NoNamespace), "an older list comes late");
        assert_eq!(tables.refusal(scope(1, None), noon(1)), None, "it was only cleared");
        count(&mut tables, scope(1, None), noon(1));
        tables.learn(list(7, 3, &[(1, 6), (3, 0)]));
        assert_eq!(tables.iter().count(), 2, "what was counted since stays");
    }

    #[test]
    fn a_namespace_is_cleared_and_dropped_for_good() {
        what_was_dropped_stays_away();
        mutant::assert_caught("dropped-namespaces-come-back", what_was_dropped_stays_away);
    }

    #[test]
    fn a_wrong_period_that_stays_is_noticed() {
        mutant::assert_caught("oldest-period-goes", the_present_period_and_those_to_keep_stay);
    }
}
