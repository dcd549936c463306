//! The id map against a `BTreeMap`, and its memory.

use std::collections::BTreeMap;

use super::*;
use dkc_types::event::{EventDigest, EventRecord, EventVerdict};
use dkc_types::ids::{HashRange, Index};
use dkc_types::prng::{Prng, mix};

fn config() -> CountersConfig {
    CountersConfig { pool: Pool::borrowed(), ..CountersConfig::new(HashRange::ALL, 0, 1) }
}

/// The event with this number, on one of `keys` keys.
fn id(number: u64, keys: u64, deadline: u64) -> StoredId {
    let digest = EventDigest(std::array::from_fn(|nth| (mix(number) >> (nth % 8 * 8)) as u8));
    let record = EventRecord::new(digest, 1, EventVerdict::Counted, UnixSeconds(deadline));
    StoredId::new(KeyHash(mix(number % keys)), record, Index(number))
}

fn insert(map: &mut IdMap, id: StoredId) {
    map.entry(id.key()).set(id, 1);
}

fn sweep_all(map: &mut IdMap, time: UnixSeconds) {
    let mut from = Some(IdKey::FIRST);
    while let Some((found, next)) = from.map(|from| map.find_due(from, time, Jump::default())) {
        if let Some(DueIds { range, len, due, .. }) = found {
            let before = map.len();
            map.sweep(&range, time, Jump::default(), false);
            assert!(len <= map.slice_ids().next_multiple_of(LEAF_IDS_MAX) && before - map.len() == due as u64);
        }
        from = next;
    }
}

#[test]
fn inserts_sweeps_and_splits_agree_with_an_ordered_map() {
    for (keys, page_keys_max) in [(1, 2), (7, 40), (5_000, 150)] {
        let (config, mut prng) = (CountersConfig { page_keys_max, ..config() }, Prng::new(keys));
        let (mut map, mut model) = (IdMap::new(&config), BTreeMap::new());
        for round in 0..60 {
            for _ in 0..prng.below(400) {
                let id = id(prng.below(4_000), keys, prng.below(100));
                assert_eq!(map.get(id.key()), model.insert(id.key(), id));
                insert(&mut map, id);
            }
            let ([first, last], time) = ([0; 2].map(|_| id(prng.below(4_000), keys, 0).key()), prng.below(110));
            if round % 6 == 0 {
                sweep_all(&mut map, UnixSeconds(time));
                model.retain(|_, id| u64::from(id.record.deadline) >= time);
            } else if round % 6 == 3 {
                let ([lower, upper], mut above) =
                    (map.divide(first.hash), model.split_off(&IdKey::first_of(first.hash)));
                // The id with the number 0 is keyless.
                above.extend(model.iter().filter(|(_, id)| id.is_keyless()));
                (map, model) = if prng.chance(1, 2) { (lower, model) } else { (upper, above) };
            } else {
                map.sweep(&(first..=last), UnixSeconds(time), Jump::default(), false);
                model.retain(|key, id| u64::from(id.record.deadline) >= time || !(first..=last).contains(key));
            }
            for from in [IdKey::FIRST, last] {
                assert!(map.iter_from(from).eq(model.range(from..).map(|(_, id)| *id)));
            }
            let page_bytes = map.pages.iter().map(IdPage::heap_bytes).sum();
            assert_eq!((map.len(), map.page_bytes), (model.len() as u64, page_bytes));
        }
        while map.free_slice() {}
        assert_eq!((map.memory_bytes(), config.pool.free_bytes()), (0, config.pool.bytes()));
    }
}

#[test]
fn an_id_takes_at_most_40_bytes_also_while_others_expire() {
    const LIVE: u64 = 40_000;
    for keys in [1, 10_000] {
        let mut map = IdMap::new(&config());
        for number in 0..2 * LIVE {
            insert(&mut map, id(number, keys, number + LIVE));
            if number >= LIVE / 2 && number % (LIVE / 8) == 0 {
                assert!(map.memory_bytes() <= 40 * map.len(), "{} bytes, {} ids", map.memory_bytes(), map.len());
                sweep_all(&mut map, UnixSeconds(number));
            }
        }
        sweep_all(&mut map, UnixSeconds(3 * LIVE));
        assert_eq!((map.len(), map.memory_bytes(), map.ttl_seconds_max()), (0, 0, 0));
    }
}

#[test]
fn log_indexes_compare_across_40_bit_wraparound_and_the_maximum_deadline_never_expires() {
    let (mut map, id) = (IdMap::new(&config()), id(1 << 40, 1, u64::MAX));
    insert(&mut map, id);
    map.sweep(&(IdKey::FIRST..=IdKey::LAST), UnixSeconds(u64::MAX), Jump::default(), false);
    let is_after = |applied| map.get(id.key()).unwrap().is_after(Index(applied));
    assert_eq!([(1 << 40) - 1, 1 << 40, 3 << 39].map(is_after), [true, false, false]);
}

#[test]
fn only_whole_ascending_ids_of_the_shard_are_loaded() {
    let [a, b, far] = [1, 2, 9].map(|hash| StoredId::new(KeyHash(hash), id(1, 1, 1).record, Index(1)).to_bytes());
    let loads = |pieces: [&[u8]; 2]| {
        let mut map = IdMap::new(&config());
        pieces.iter().all(|piece| map.load(HashRange { first: KeyHash(0), last: KeyHash(2) }, piece, 1).is_ok())
    };
    assert!(loads([&a, &b]));
    assert_eq!([[&b[..], &a], [&a, &a], [&a, &far], [&a, &b[..31]], [&[0; 32], &a]].map(loads), [false; 5]);
}
