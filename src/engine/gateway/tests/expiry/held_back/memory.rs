//! Held-back data makes way for writes.

use super::clusters::{DAILY, YESTERDAY};
use super::*;
use dkc_types::limits::PAGE_KEYS_MAX;

const MEMORY_BYTES_MAX: u64 = 1 << 20;

impl Rig {
    /// Only the last node has a limit of memory.
    fn limited(nodes: u64) -> Rig {
        let tune = |config: StoreConfig| StoreConfig {
            memory_bytes_max: if config.location().node.0 == nodes { MEMORY_BYTES_MAX } else { u64::MAX },
            sketch_members_max: Some(16),
            page_keys_max: PAGE_KEYS_MAX / 4,
            ..config
        };
        Rig::with(nodes as usize, 2, &tune).trust()
    }

    /// Adds keys with a TTL of an hour until the first node uses this much memory. Returns their number.
    fn fill_to(&mut self, bytes: u64) -> u64 {
        let mut keys = 0;
        while self.memory_bytes() < bytes {
            self.fill(keys..keys + 1_000, |_| DeadlineEffect::In(HOUR_MILLIS)).expect("set");
            keys += 1_000;
        }
        keys
    }
}

#[test]
fn a_part_time_server_takes_each_days_keys_and_only_gives_a_notice() {
    let check = || {
        let mut rig = Rig::limited(1);
        let keys = rig.fill_to(MEMORY_BYTES_MAX / 2);
        for day in 1..5 {
            rig.restart_ahead(0..1, day * DAY);
            assert_eq!(rig.fill(day * keys..(day + 1) * keys, |_| DeadlineEffect::In(HOUR_MILLIS)), Ok(()));
            rig.pass(SECOND);
            assert_eq!(rig.top().totals.keys, keys);
            assert!(rig.warnings().iter().all(|kind| *kind == WarningKind::HeldBack), "{:?}", rig.warnings());
            assert!(rig.memory_bytes() < MEMORY_BYTES_MAX * 85 / 100);
        }
    };
    check();
    assert_caught("held-back-data-refuses-writes", check);
}

#[test]
fn a_start_with_a_wrong_clock_deletes_nothing_and_warns_of_no_memory() {
    let mut rig = Rig::limited(1);
    let keys = rig.fill_to(MEMORY_BYTES_MAX * 84 / 100);
    let bytes = rig.memory_bytes();
    rig.restart_ahead(0..1, 2 * DAY);
    rig.pass(8 * SECOND);
    assert_eq!((rig.stored_keys(), rig.warnings()), (keys, vec![WarningKind::HeldBack]));
    let store = &rig.cluster.hosts[0].store;
    assert!(store.held_back_bytes() > bytes / 2 && store.status().memory_bytes < bytes / 2);
}

#[test]
fn nothing_is_freed_after_a_wrong_jump_while_writes_have_room() {
    let mut rig = Rig::limited(1);
    let keys = rig.fill_to(MEMORY_BYTES_MAX * 82 / 100);
    rig.run_ahead(400 * DAY);
    assert_eq!((rig.increment("new"), rig.stored_keys()), (Ok(1), keys + 1));
}

#[test]
fn leaders_free_keys_for_a_follower_that_is_full() {
    let mut rig = Rig::limited(3);
    let keys = rig.fill_to(MEMORY_BYTES_MAX * 3 / 4);
    rig.run_ahead(400 * DAY);
    for first in (keys..2 * keys).step_by(1_000) {
        assert_eq!(rig.fill(first..first + 1_000, |_| DeadlineEffect::In(HOUR_MILLIS)), Ok(()));
        rig.pass(200 * MILLI);
    }
    assert_eq!(rig.top().totals.keys, keys);
    assert!(rig.stored_keys() < 2 * keys);
}

#[test]
fn keys_go_first_then_ids_then_open_periods_and_only_then_writes_are_refused() {
    let mut rig = Rig::limited(1);
    rig.fill_to(MEMORY_BYTES_MAX / 4);
    assert_eq!(rig.events(Scope::default(), 0..4_000, 3_600), Ok(()));
    rig.create(Namespace { periods: Some(DAILY), ..Namespace::default() });
    let (today, yesterday) = (rig.scope, Scope { at: Some(YESTERDAY), ..rig.scope });
    assert_eq!(rig.increment("bill"), Ok(1));
    assert_eq!(rig.add(yesterday, 0..4_000), Ok(()));
    rig.run_ahead(400 * DAY);

    let mut left = vec![(true, true, true)];
    rig.write_until_refused(|rig, numbers| {
        let store = &rig.cluster.hosts[0].store;
        left.push((store.expiring_keys() > 0, rig.stored_ids() > 0, store.namespace_sizes()[0].keys > 1));
        assert!(store.expiring_keys() == 0 || rig.stored_ids() == 4_000, "keys go before any id");
        assert!(rig.stored_ids() == 0 || store.namespace_sizes()[0].keys == 4_001, "ids go before any period");
        rig.add(Scope::default(), numbers)
    });
    left.dedup();
    assert_eq!(left[..2], [(true, true, true), (false, true, true)]);
    assert_eq!(left.last(), Some(&(false, false, false)));

    rig.run_ahead(0);
    rig.scope = today;
    assert_eq!(rig.get("bill"), Ok(Some(1)), "the true present period stays");
    rig.scope = yesterday;
    assert_eq!(rig.get("bill"), Err(ErrorCode::NoPeriod));
}

#[test]
fn closed_periods_and_those_after_them_stay_when_memory_is_full() {
    fn check(is_closing: bool) {
        let mut rig = Rig::limited(1);
        rig.close_yesterday(is_closing);
        let daily = rig.scope;
        assert_eq!(rig.add(daily, 0..4_000), Ok(()));
        rig.restart_ahead(0..1, 10 * DAY);
        rig.write_until_refused(|rig, numbers| rig.add(Scope::default(), numbers));
        assert_eq!(rig.cluster.hosts[0].store.namespace_sizes()[0].keys, 4_001);

        rig.run_ahead(0);
        rig.scope = Scope { at: Some(YESTERDAY), ..daily };
        assert_eq!(rig.top().counts, [1]);
    }
    check(false);
    check(true);
    assert_caught("closed-periods-are-freed", || check(true));
}

#[test]
fn a_quota_frees_only_what_its_own_namespaces_hold_back() {
    let check = || {
        let mut rig = Rig::new(3, 2).trust();
        let [ads, bills] = ["ads", "bills"].map(|name| rig.team(name));
        for team in [ads, bills] {
            rig.scope = team;
            rig.fill(0..5_000, |_| DeadlineEffect::In(HOUR_MILLIS)).expect("set");
        }
        rig.set_quota("ads=1GiB");
        let used_bytes = rig.quota_use(0).used_bytes;
        rig.run_ahead(400 * DAY);
        rig.set_quota(&format!("ads={}B", used_bytes * 5 / 4));
        rig.pass(SECOND);
        assert!(rig.quota_use(0).used_bytes < used_bytes / 2, "held-back data is not reported");
        let added = rig.write_until_refused(|rig, numbers| rig.add(ads, numbers));
        assert_eq!(rig.stored_keys().checked_sub(added + 5_000).map(|more| more < 500), Some(true));

        rig.run_ahead(0);
        rig.scope = bills;
        assert_eq!(rig.top().totals.keys, 5_000);
    };
    check();
    assert_caught("held-back-data-refuses-writes", check);
}

#[test]
fn without_held_back_data_a_full_server_refuses_without_waiting() {
    let mut rig = Rig::limited(1);
    rig.restart_ahead(0..1, 2 * DAY);
    let added = rig.write_until_refused(|rig, numbers| rig.add(Scope::default(), numbers));
    let before = rig.cluster.now;
    assert_eq!(rig.add(Scope::default(), added..added + 500), Err(ErrorCode::MemoryFull));
    assert!(rig.cluster.now < before.plus(MILLI) && rig.warnings().contains(&WarningKind::MemoryFull));
}
