//! Deletes and bounds, compared with a plain map.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::simple::updated;
use crate::work::{COPIED_KEYS_PER_WORK, UPDATE_WORK};
use crate::{Counters, CountersConfig, HashSecret, Increment, ScanProgress};
use dkc_testkit::mutant;
use dkc_types::ids::{HashRange, KeyHash};
use dkc_types::keys::PackedKeys;
use dkc_types::prng::Prng;
use dkc_types::totals::Totals;
use dkc_types::update::{Bounds, Update};

/// A routing hash with few different values, so that keys collide and pages become subtables.
fn colliding_hash(_: u64, key: &[u8]) -> KeyHash {
    KeyHash(u64::from(key[0] % 7) << 61 | u64::from(key[0] % 3))
}

fn update(prng: &mut Prng) -> Update {
    let bounds = Bounds { minimum: -(prng.below(100) as i64), maximum: prng.below(200) as i64 };
    match prng.below(6) {
        0 | 1 => Update::Add,
        2 => Update::AddWithin(bounds),
        3 => Update::Saturate(bounds),
        _ => Update::Delete,
    }
}

fn compare_with_a_map(seed: u64) {
    let mut prng = Prng::new(seed);
    let route = if seed.is_multiple_of(3) { colliding_hash } else { KeyHash::of };
    let setup = CountersConfig {
        secret: HashSecret([seed, 1]),
        page_keys_max: 8,
        top_slice_members: 4,
        ..CountersConfig::new(HashRange::ALL, 0, 1 + prng.below(8) as usize)
    };
    let mut counters = Counters::with_hash(setup, route);
    let mut expected: BTreeMap<Vec<u8>, i64> = BTreeMap::new();
    let keys = 1 + prng.below(300);
    for step in 0..400 {
        let (update, mut outcomes) = (update(&mut prng), Vec::new());
        let batch: Vec<(Vec<u8>, i64)> = (0..1 + prng.below(12))
            .map(|_| {
                let mut key = prng.below(keys).to_le_bytes()[..3].to_vec();
                // Some keys are stored out of line.
                key.resize(if key[0].is_multiple_of(16) { 300 } else { 3 }, b'x');
                (key, if update == Update::Delete { 0 } else { prng.below(60) as i64 - 15 })
            })
            .collect();
        let increments: Vec<Increment<'_>> =
            batch.iter().map(|(key, delta)| Increment { hash: route(0, key), key, delta: *delta }).collect();
        counters.update(update, &increments, &mut outcomes);
        for ((key, delta), outcome) in batch.iter().zip(outcomes) {
            let (after, expected_outcome) = updated(update, expected.remove(key), *delta);
            expected.extend(after.map(|after| (key.clone(), after)));
            assert_eq!(outcome, expected_outcome, "seed {seed}, step {step}");
        }
        if prng.chance(1, 4) {
            let k = prng.below(12) as usize;
            let top = counters.top(k);
            let mut all: Vec<(Reverse<i64>, &[u8])> =
                expected.iter().map(|(key, count)| (Reverse(*count), &key[..])).collect();
            all.sort_unstable();
            all.truncate(k);
            let found = top.counts.iter().map(|count| Reverse(*count)).zip(top.keys.iter());
            assert!(found.eq(all), "seed {seed}, step {step}: the top {k}");
        }
        if prng.chance(1, 16) {
            counters.run_maintenance_slice();
        }
        if prng.chance(1, 3) {
            counters.repack_page();
        }
        if step % 64 == 0 {
            counters.invariants();
        }
    }
    counters.invariants();
    let sum = expected.values().map(|count| i128::from(*count)).sum();
    assert_eq!(counters.totals(), Totals { keys: expected.len() as u64, sum }, "seed {seed}");
    counters.begin_scan(1);
    let (mut shown, mut counts) = (PackedKeys::default(), Vec::new());
    while counters.scan_page(1, &mut shown, &mut counts) == ScanProgress::Partly {}
    let shown: BTreeMap<Vec<u8>, i64> = shown.iter().map(<[u8]>::to_vec).zip(counts).collect();
    assert_eq!(shown, expected, "seed {seed}");
}

#[test]
fn deletes_and_bounds_do_what_a_map_would() {
    (0..150).for_each(compare_with_a_map);
}

#[test]
fn a_deleted_key_that_stays_a_candidate_is_noticed() {
    mutant::assert_caught("deleted-keys-stay-candidates", deletes_and_bounds_do_what_a_map_would);
}

#[test]
fn deleted_keys_give_their_memory_back() {
    let mut counters = Counters::new(CountersConfig::new(HashRange::ALL, 0, 100));
    let keys: Vec<[u8; 16]> = (0..100_000u128).map(|key| (key << 64 | key).to_be_bytes()).collect();
    let all: Vec<Increment<'_>> =
        keys.iter().map(|key| Increment { hash: KeyHash::of(0, key), key, delta: 1 }).collect();
    let mut outcomes = Vec::new();
    counters.update(Update::Add, &all, &mut outcomes);
    let (half, _) = all.split_at(50_000);
    counters.update(Update::Delete, half, &mut outcomes);
    while counters.needs_repack() {
        counters.repack_page();
    }
    let bytes = counters.memory_bytes() / counters.len();
    assert!(counters.len() == 50_000 && bytes <= 30, "{bytes} bytes a key");
    counters.update(Update::Delete, &all, &mut outcomes);
    assert!(counters.is_empty() && counters.memory_bytes() < 100_000, "{} bytes for nothing", counters.memory_bytes());
    // The directory is still as deep as it was, and the table works.
    counters.update(Update::Add, &all, &mut outcomes);
    counters.invariants();
}

#[test]
fn a_run_of_deletes_copies_about_one_key_for_each() {
    let config = CountersConfig::new(HashRange::ALL, 0, 4);
    let mut counters = Counters::new(CountersConfig { compression: None, ..config });
    let keys: Vec<[u8; 16]> = (0..3_000).map(u128::to_be_bytes).collect();
    let all: Vec<Increment<'_>> =
        keys.iter().map(|key| Increment { hash: KeyHash::of(0, key), key, delta: 1 }).collect();
    counters.update(Update::Add, &all, &mut Vec::new());
    counters.take_work();

    counters.update(Update::Delete, &all, &mut Vec::new());
    let copied = (counters.take_work() - all.len() * UPDATE_WORK) * COPIED_KEYS_PER_WORK;
    assert!(copied <= all.len() * 5 / 4, "{copied} keys were copied");
}
