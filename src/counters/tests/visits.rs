//! How many keys top-k reads and the search for due keys visit.

use crate::checkpoint::CountersRestore;
use crate::*;
use dkc_testkit::mutant::assert_caught;
use dkc_types::ids::HashRange;
use dkc_types::limits::{TOP_KEYS_MAX, TOP_LARGER_INCREMENTS};

/// Keys that sort by their numbers, and share more than 16 bytes.
fn key(number: u64) -> Vec<u8> {
    format!("https://example.org/{number:07}").into_bytes()
}

fn update(counters: &mut Counters, update: Update, number: u64, delta: i64) {
    let key = key(number);
    counters.update(update, &[Increment { hash: KeyHash::of(0, &key), key: &key, delta }], &mut Vec::new());
}

/// A table is large from 1,280 keys on.
fn small_config() -> CountersConfig {
    CountersConfig { candidates_if_large: 20, page_keys_max: 64, ..CountersConfig::new(HashRange::ALL, 0, 4) }
}

/// Keys with equal counts. The best keys come first, so a set that has dropped one never sees it again.
fn tied(config: CountersConfig, keys: u64) -> Counters {
    let mut counters = Counters::new(config);
    (0..keys).for_each(|number| update(&mut counters, Update::Add, number, 1));
    counters
}

fn restored(config: CountersConfig, counters: &Counters) -> Counters {
    let mut restore = CountersRestore::new(config);
    for page in counters.pages() {
        let saved: Vec<_> = page.counters().map(|counter| (counter.key.to_vec(), counter.count)).collect();
        let each = saved.iter().map(|(key, count)| (&key[..], *count));
        restore.page(page.extent(), Index(1), saved.len(), each).unwrap();
    }
    restore.finish().unwrap().0
}

fn assert_top_without_scan(counters: &mut Counters, numbers: impl Iterator<Item = u64>) {
    let expected: Vec<_> = numbers.map(key).collect();
    assert!(counters.top(expected.len()).keys.iter().eq(expected.iter().map(Vec::as_slice)));
    assert_eq!(counters.take_scanned_keys(), 0);
}

#[test]
fn a_restored_table_needs_no_scan_although_all_counts_tie() {
    for (keys, k) in [(3, 3), (1_000, 4), (2_000, 20)] {
        let mut counters = restored(small_config(), &tied(small_config(), keys));
        counters.invariants();
        assert!(!counters.needs_maintenance());
        assert_top_without_scan(&mut counters, 0..k);
        update(&mut counters, Update::Add, keys, 2);
        assert_top_without_scan(&mut counters, [keys].into_iter().chain(0..k - 1));
    }
}

#[test]
fn only_a_large_table_serves_a_large_top_k_without_a_scan() {
    let mut small = tied(small_config(), 1_000);
    small.top(20);
    assert_eq!(small.take_scanned_keys(), 1_000);

    let mut large = tied(small_config(), 2_000);
    assert_top_without_scan(&mut large, 0..20);
    large.candidates.note_increments(2 * TOP_LARGER_INCREMENTS as usize);
    (0..500).for_each(|number| update(&mut large, Update::Add, number, number as i64));
    assert_top_without_scan(&mut large, (480..500).rev());
    large.invariants();
}

#[test]
fn the_largest_read_of_an_only_shard_needs_no_scan_even_after_a_restore_and_a_split() {
    let config = CountersConfig { compression: None, ..CountersConfig::of_shard(HashRange::ALL, 0, 1) };
    let mut counters = tied(config.clone(), 900_000);
    assert_top_without_scan(&mut counters, 0..TOP_KEYS_MAX as u64);
    assert_top_without_scan(&mut restored(config.clone(), &counters), 0..TOP_KEYS_MAX as u64);
    for mut child in counters.divide(&config.of_children(KeyHash(1 << 63))) {
        child.top(5_284);
        assert_eq!(child.take_scanned_keys(), 0, "the share of one of two shards, and the margin");
    }
}

/// A large set in a small table makes increments slow, because many of them replace a candidate.
#[test]
fn a_table_of_100000_keys_keeps_the_small_set() {
    let config = CountersConfig::of_shard(HashRange::ALL, 0, 1);
    assert_eq!(tied(config.clone(), 100_000).candidates.target, config.candidates);
}

#[test]
fn no_read_waits_while_the_highest_keys_are_deleted_or_lowered() {
    for change in [Update::Delete, Update::Add] {
        let (mut counters, mut scanned) = (tied(small_config(), 2_000), 0);
        for first in 0..100 {
            assert_top_without_scan(&mut counters, first..first + 2);
            while counters.run_maintenance_slice() {}
            scanned += counters.take_scanned_keys();
            update(&mut counters, change, first, -1);
        }
        counters.invariants();
        assert!((1..=10 * 2_000).contains(&scanned), "{scanned} keys were visited in the background");
    }
}

/// Reads the `k` highest keys in steps, with `between` before each. Returns the work of each step.
fn work_of_steps(counters: &mut Counters, k: usize, mut between: impl FnMut(&mut Counters)) -> Vec<usize> {
    let mut work = Vec::new();
    loop {
        between(counters);
        counters.take_work();
        let top = counters.top_step(k);
        work.push(counters.take_work());
        if top.is_some() {
            return work;
        }
        assert!(work.len() < 1_000, "the read ends");
    }
}

/// A set of at least 2,000 members, which is read in slices of 64.
fn with_large_set() -> Counters {
    tied(
        CountersConfig { top_slice_members: 64, page_keys_max: 64, ..CountersConfig::new(HashRange::ALL, 0, 2_000) },
        6_000,
    )
}

#[test]
fn a_step_of_a_read_does_not_grow_with_the_set() {
    let mut counters = with_large_set();
    let work = work_of_steps(&mut counters, 10, |_| {});
    assert!(work.iter().sum::<usize>() >= 4_000, "all members are visited, and charged: {work:?}");
    assert!(work.iter().all(|step| *step <= 600), "{work:?}");
    assert_top_without_scan(&mut counters, 0..10);
}

#[test]
fn a_read_ends_in_short_steps_while_new_keys_pass_all_others() {
    let mut counters = with_large_set();
    let mut next = 6_000;
    let work = work_of_steps(&mut counters, 10, |counters| {
        (next..next + 100).for_each(|number| update(counters, Update::Add, number, number as i64));
        next += 100;
    });
    assert!(work.iter().all(|step| *step <= 900), "{work:?}");
    counters.invariants();
    assert_top_without_scan(&mut counters, (next - 10..next).rev());
}

#[test]
fn small_and_large_reads_keep_their_own_heads() {
    let mut counters = with_large_set();
    counters.top(500);
    counters.top(10);
    for (k, work_max) in [(500, 1_600), (10, 40), (500, 1_600)] {
        let work = work_of_steps(&mut counters, k, |counters| update(counters, Update::Add, 0, 1));
        assert!(matches!(work[..], [step] if step <= work_max), "the top {k}: {work:?}");
    }
}

#[test]
fn single_increments_share_a_slice_of_the_growth() {
    let config = CountersConfig { page_keys_max: 256, compression: None, ..small_config() };
    let mut counters = tied(config, 1_280);
    (0..15).for_each(|_| update(&mut counters, Update::Add, 0, 0));
    assert!(counters.needs_maintenance(), "15 increments have visited all {} pages", counters.page_count());
}

#[test]
fn the_search_for_due_keys_visits_at_most_250_keys_for_each() {
    const KEYS: u64 = 20_000;
    let mut counters = Counters::new(CountersConfig::new(HashRange::ALL, 0, 16));
    let deadline = |number| UnixMillis(mix(number + 1) % 3_600_000);
    for number in 0..KEYS {
        let state = KeyState { count: 1, deadline: Some(deadline(number)) };
        counters.operate(KeyHash::of(0, &key(number)), &key(number), |_| Some(state));
    }
    let (mut visited, end) = (0, UnixMillis(100_000));
    for now in (0..=end.0).step_by(500).map(UnixMillis) {
        let (mut due, mut cursor) = (PackedKeys::default(), Some(PageCursor::START));
        while let Some(from) = cursor {
            let search = counters.find_due(now, from, &mut due);
            (visited, cursor) = (visited + search.visited, search.next);
        }
        counters.set_entry_millis(Some(now));
        due.iter().for_each(|key| _ = counters.operate(KeyHash::of(0, key), key, |state| state));
    }
    counters.invariants();
    let expired = (0..KEYS).filter(|number| deadline(*number) <= end).count();
    assert_eq!(counters.len(), KEYS - expired as u64);
    assert!((expired..=250 * expired).contains(&visited), "{visited} visits for {expired} keys");
}

#[test]
fn bugs_in_the_candidates_of_restored_and_large_tables_are_noticed() {
    assert_caught("restored-ties-dropped", a_restored_table_needs_no_scan_although_all_counts_tie);
    assert_caught("set-grows-without-a-rebuild", only_a_large_table_serves_a_large_top_k_without_a_scan);
    assert_caught("answers-keep-deleted-keys", no_read_waits_while_the_highest_keys_are_deleted_or_lowered);
}
