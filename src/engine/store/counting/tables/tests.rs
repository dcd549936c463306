//! Tests of the tables of namespaces, and of their retention.

use crate::store::command::ExpiredPeriods;
use crate::store::counting::tables::retention::{CLOCK_SKEW_SECONDS, LATE_INCREMENT_SECONDS, PERIOD_GRACE_SECONDS};
use crate::store::counting::tables::*;
use dkc_counters::{Increment, IncrementOutcome};
use dkc_testkit::mutant;
use dkc_types::closing::Closing;
use dkc_types::ids::{HashRange, KeyHash, Revision};
use dkc_types::namespace::{NamespaceSettings, TableKey};
use dkc_types::update::{Bounds, Update};

const DAILY: Periods = Periods { seconds: 86_400, kept: 2 };

fn tables() -> Tables {
    Tables::new(CountersConfig::new(HashRange::ALL, 7, 16))
}

fn scope(namespace: u32, period: Option<u64>) -> PartScope {
    let (namespace, periods) = (NamespaceId(namespace), period.map(|_| DAILY));
    PartScope { namespace, periods, period: period.unwrap_or(0), ..PartScope::DEFAULT }
}

fn noon(day: u64) -> Option<UnixSeconds> {
    Some(UnixSeconds(day * 86_400 + 43_200))
}

fn count(tables: &mut Tables, scope: PartScope, time: Option<UnixSeconds>) {
    let last = tables.iter().map(|(_, table)| table.born).max().unwrap_or_default();
    let table = tables.enter(scope, Index(last.0 + 1), time);
    let increment = Increment { hash: KeyHash::of(scope.namespace.routing_seed(7), b"a"), key: b"a", delta: 1 };
    let mut outcomes = Vec::new();
    table.counters.update(Update::Add, &[increment], &mut outcomes);
    assert!(matches!(outcomes[..], [IncrementOutcome::Applied(_)]));
    tables.account(key_of(scope));
}

fn periods(tables: &Tables) -> Vec<u64> {
    tables.others.keys().map(|key| key.period).collect()
}

fn list(revision: u64, last: u32, existing: &[(u32, u64)]) -> NamespaceList {
    let existing = existing.iter().map(|(id, cleared)| (NamespaceId(*id), Revision(*cleared))).collect();
    NamespaceList { revision: Revision(revision), last: NamespaceId(last), existing, settings: None }
}

#[test]
fn the_current_period_and_the_retained_ones_are_kept() {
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
    let refusal = |period, time| tables.refusal(scope(1, Some(period)), FormatLevel::FIRST, time);
    for period in [100, 99, 98] {
        assert_eq!(refusal(period, noon(100)), None);
    }
    assert_eq!(refusal(97, noon(100)), Some(ErrorCode::NoPeriod));
    assert_eq!(refusal(101, noon(100)), Some(ErrorCode::NoPeriod));
    let midnight = 101 * 86_400;
    assert_eq!(refusal(101, Some(UnixSeconds(midnight - CLOCK_SKEW_SECONDS))), None, "clocks differ a little");
    assert_eq!(tables.refusal(scope(1, None), FormatLevel::FIRST, None), None);
}

#[test]
fn a_period_that_cannot_be_read_goes_after_the_grace_period() {
    let mut tables = tables();
    (97..100).for_each(|day| count(&mut tables, scope(1, Some(day)), noon(day)));
    let after_midnight = |seconds| Some(UnixSeconds(100 * 86_400 + seconds));
    assert_eq!(
        tables.refusal(scope(1, Some(97)), FormatLevel::FIRST, after_midnight(LATE_INCREMENT_SECONDS - 1)),
        None
    );
    tables.expire_by_entry_time(after_midnight(PERIOD_GRACE_SECONDS - 1));
    tables.expire_by_entry_time(noon(475));
    assert_eq!(periods(&tables), [97, 98, 99], "also with a clock that is wrong by a year");
    tables.expire_by_entry_time(after_midnight(PERIOD_GRACE_SECONDS));
    assert_eq!(periods(&tables), [98, 99]);
    // Otherwise its counts would begin at 0 again, and a limit would be exceeded.
    let behind = after_midnight(LATE_INCREMENT_SECONDS);
    assert_eq!(tables.refusal(scope(1, Some(97)), FormatLevel::FIRST, behind), Some(ErrorCode::NoPeriod));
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
    let (empty, all) =
        (tables.others[&TableKey { namespace: NamespaceId(1), period: 0 }].memory_bytes(), tables.memory_bytes());
    tables.learn(list(5, 2, &[(1, 0), (2, 0)]), None);
    assert_eq!((tables.others.len(), tables.memory_bytes()), (3, all), "3 is newer than the list");
    tables.learn(list(6, 3, &[(1, 6), (3, 0)]), None);
    assert_eq!(
        tables.iter().map(|(key, _)| key).collect::<Vec<_>>(),
        [TableKey::DEFAULT, TableKey { namespace: NamespaceId(3), period: 0 }]
    );
    assert_eq!(tables.others_sizes.bytes, empty);
    tables.learn(list(5, 2, &[(1, 0), (2, 0)]), None);
    assert_eq!(
        tables.refusal(scope(2, None), FormatLevel::FIRST, noon(1)),
        Some(ErrorCode::NoNamespace),
        "an older list comes late"
    );
    assert_eq!(tables.refusal(scope(1, None), FormatLevel::FIRST, noon(1)), None, "it was only cleared");
    count(&mut tables, scope(1, None), noon(1));
    tables.learn(list(7, 3, &[(1, 6), (3, 0)]), None);
    assert_eq!(tables.others.len(), 2, "what was counted since stays");
}

#[test]
fn a_namespace_is_cleared_and_dropped_for_good() {
    what_was_dropped_stays_away();
    mutant::assert_caught("dropped-namespaces-come-back", what_was_dropped_stays_away);
}

#[test]
fn a_wrong_period_that_stays_is_noticed() {
    mutant::assert_caught("oldest-period-goes", the_current_period_and_the_retained_ones_are_kept);
}

/// A list of format level 4 with one namespace, which was created as [`DAILY`].
fn keeping(revision: u64, periods: Periods) -> NamespaceList {
    let first_kept = (periods.kept != DAILY.kept).then_some(DAILY.kept);
    let settings = NamespaceSettings {
        id: NamespaceId(1),
        periods: Some(periods),
        bounds: Bounds::NONE,
        first_kept,
        closing: Closing::default(),
        metering: Default::default(),
        is_one_shard: false,
    };
    NamespaceList { settings: Some(vec![settings]), ..list(revision, 1, &[(1, 0)]) }
}

/// Tables of format level 4, with counts on days 98 to 100.
fn three_days() -> Tables {
    let mut tables = tables();
    tables.learn(keeping(1, DAILY), None);
    (98..=100).for_each(|day| count(&mut tables, scope(1, Some(day)), noon(day)));
    tables
}

/// What a leader would delete.
fn due(tables: &Tables, time: Option<UnixSeconds>, is_trusted: bool) -> ExpiredPeriods {
    let time = time.expect("a time");
    let periods = tables.due(time, &Jumps::default(), |_| is_trusted.then_some(time), |_, _| false);
    ExpiredPeriods { time, revision: tables.list.revision, periods }
}

fn refusal_on(tables: &Tables, day: u64, today: u64) -> Option<ErrorCode> {
    tables.refusal(scope(1, Some(day)), FormatLevel::NEWEST, noon(today))
}

#[test]
fn periods_of_every_length_expire_however_late_that_is_noticed() {
    for seconds in [1, 10, 50, 3_600] {
        let (mut tables, every) = (tables(), Periods { seconds, kept: 2 });
        tables.learn(keeping(1, every), None);
        count(&mut tables, PartScope { periods: Some(every), ..scope(1, Some(100)) }, Some(every.start(100)));
        let after = |seconds| Some(UnixSeconds(every.start(103).0 + seconds));
        assert_eq!(due(&tables, after(late_seconds(every)), true).periods, []);
        assert_eq!(
            due(&tables, after(PERIOD_GRACE_SECONDS), true).periods,
            [TableKey { namespace: NamespaceId(1), period: 100 }]
        );
        tables.expire(&due(&tables, after(1_000_000), true));
        assert_eq!(tables.memory_bytes(), tables.default.memory_bytes());
    }
}

#[test]
fn a_wrong_clock_that_is_not_trusted_deletes_no_true_period() {
    for wrong in [101, 2_000, 10] {
        let mut tables = three_days();
        for day in wrong..wrong + 50 {
            tables.expire_by_entry_time(noon(day));
            count(&mut tables, scope(1, Some(day)), noon(day));
            tables.expire(&due(&tables, noon(day), false));
        }
        assert!(periods(&tables).len() <= 3 * (2 + EXTRA_PERIODS), "{:?}", periods(&tables));
        tables.expire(&due(&tables, noon(100), true));
        assert!((98..=100).all(|day| periods(&tables).contains(&day)), "{:?}", periods(&tables));
        assert_eq!([refusal_on(&tables, 100, 100), refusal_on(&tables, 101, 101)], [None, None]);
        let outlived = tables.due(UnixSeconds(100 * 86_400), &Jumps::default(), |_| None, |_, _| true);
        let ahead: Vec<TableKey> = tables.iter().map(|(key, _)| key).filter(|key| key.period > 100).collect();
        assert_eq!(outlived, ahead);
    }
}

#[test]
fn counting_goes_on_after_a_wrong_clock_has_deleted_everything() {
    let mut tables = three_days();
    count(&mut tables, scope(1, Some(2_000)), noon(2_000));
    tables.expire(&due(&tables, noon(2_010), true));
    assert_eq!((periods(&tables), refusal_on(&tables, 100, 100)), (vec![], None));
}

#[test]
fn a_deleted_period_stays_refused_when_the_retention_is_raised() {
    let mut tables = three_days();
    tables.expire(&due(&tables, noon(101), true));
    tables.learn(keeping(2, Periods { kept: 30, ..DAILY }), noon(101));
    let saved = SavedList::decode(&tables.saved_list().encode()).expect("it was encoded");
    let tables =
        Tables::restored(tables.setup, saved, tables.others.into_iter().map(|(key, table)| (key, *table)).collect());
    assert_eq!([refusal_on(&tables, 98, 110), refusal_on(&tables, 99, 110)], [Some(ErrorCode::NoPeriod), None]);
    assert_eq!(refusal_on(&tables, 101, 110), None, "nothing was counted on that day");
}

#[test]
fn a_period_that_format_level_3_has_deleted_stays_refused() {
    let mut tables = tables();
    tables.learn(list(1, 1, &[(1, 0)]), None);
    count(&mut tables, scope(1, Some(97)), noon(97));
    tables.expire_by_entry_time(noon(100));
    tables.learn(keeping(2, Periods { kept: 30, ..DAILY }), noon(100));
    assert_eq!([refusal_on(&tables, 97, 100), refusal_on(&tables, 98, 100)], [Some(ErrorCode::NoPeriod), None]);
}

#[test]
fn an_older_retention_deletes_nothing() {
    let mut tables = three_days();
    let late = due(&tables, noon(101), true);
    tables.learn(keeping(2, Periods { kept: 30, ..DAILY }), noon(101));
    tables.expire(&late);
    (101..110).for_each(|day| count(&mut tables, scope(1, Some(day)), noon(day)));
    assert_eq!(periods(&tables), (98..110).collect::<Vec<_>>());
}

#[test]
fn an_entry_without_a_time_does_not_count_in_a_period() {
    let mut tables = three_days();
    tables.expire(&due(&tables, noon(101), true));
    for from in [FormatLevel::NAMESPACE_SETTINGS, FormatLevel::NEWEST] {
        assert_eq!(tables.refusal(scope(1, Some(98)), from, None), Some(ErrorCode::Unavailable));
        assert_eq!(tables.refusal(scope(1, None), from, None), None, "only periods need a time");
    }
    assert_eq!(tables.refusal(scope(1, Some(100)), FormatLevel::FIRST, None), None, "old logs replay as before");
}

#[test]
fn a_period_that_is_not_checked_is_noticed() {
    mutant::assert_caught("periods-unchecked-without-a-time", an_entry_without_a_time_does_not_count_in_a_period);
}

#[test]
fn wrong_deletions_of_periods_are_noticed() {
    mutant::assert_caught("entries-delete-by-their-time", a_wrong_clock_that_is_not_trusted_deletes_no_true_period);
    mutant::assert_caught("deleted-periods-are-empty", a_deleted_period_stays_refused_when_the_retention_is_raised);
    mutant::assert_caught("expiry-by-an-older-retention", an_older_retention_deletes_nothing);
}

#[test]
fn the_tables_of_a_dropped_replica_are_freed_in_slices() {
    let pool = dkc_counters::Pool::borrowed();
    let mut tables = Tables::new(CountersConfig { pool: pool.clone(), ..tables().setup });
    for key in (0..40_000).map(|number| mix(number).to_le_bytes()) {
        let increment = Increment { hash: KeyHash::of(7, &key), key: &key, delta: 1 };
        tables.default.counters.update(Update::Add, &[increment], &mut Vec::new());
    }
    let (free_bytes, mut dropped) = (pool.free_bytes(), DroppedTables::default());
    tables.drop_into(&mut dropped);
    assert_eq!(pool.free_bytes(), free_bytes);
    dropped.free_slice();
    assert!(pool.free_bytes() > free_bytes && !dropped.is_empty());
    while !dropped.is_empty() {
        dropped.free_slice();
    }
    assert_eq!(pool.free_bytes(), pool.bytes());
}

#[test]
fn the_work_of_all_tables_is_accounted_for_once() {
    let mut tables = tables();
    (0..100).for_each(|namespace| count(&mut tables, scope(namespace, None), None));
    assert_eq!([tables.take_work(), tables.take_work()], [300, 0], "each key is looked up, inserted and admitted");

    tables.learn(list(1, 99, &[]), None);
    assert!(tables.take_work() >= 99, "small tables are freed at once");
}

#[test]
fn page_splits_and_index_growth_count_as_work() {
    let mut tables = Tables::new(CountersConfig { page_keys_max: 300, compression: None, ..tables().setup });
    tables.begin_entry(Index(1), None);
    let work_of_key = |number: u64| {
        let key = number.to_be_bytes();
        let increment = Increment { hash: KeyHash::of(7, &key), key: &key, delta: 1 };
        tables.default.counters.update(Update::Add, &[increment], &mut Vec::new());
        tables.take_work()
    };
    let work: Vec<usize> = (0..=300).map(work_of_key).collect();
    assert_eq!(work[223..226], [2, 114, 2], "an index of 256 buckets holds 224 keys");
    assert_eq!(work[299..], [2, 152]);
}

#[test]
fn the_memory_of_a_table_includes_the_table_itself() {
    let mut tables = tables();
    let before = tables.memory_bytes();
    count(&mut tables, scope(1, None), noon(1));
    let table = &tables.others[&TableKey { namespace: NamespaceId(1), period: 0 }];
    assert_eq!(tables.memory_bytes() - before, table.memory_bytes());
    assert!(table.memory_bytes() >= table.counters.memory_bytes() + size_of::<Table>() as u64);
}
