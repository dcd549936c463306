//! Tests of the table: page splits, subtables, repacking and batched lookups.

use crate::HashSecret;
use crate::table::*;
use dkc_types::ids::HashRange;
use dkc_types::prng::Prng;

/// A routing hash for tests: the first eight bytes of the key.
fn first_bytes(_: u64, key: &[u8]) -> KeyHash {
    KeyHash(u64::from_be_bytes(key[..8].try_into().expect("test keys begin with their hash")))
}

fn empty(start: u64, last: u64, keys_max: usize) -> Table {
    let secret = HashSecret([1, 2]);
    let hashing = Hashing::new(HashRange { first: KeyHash(start), last: KeyHash(last) }, 0, secret, first_bytes);
    Table::new(hashing, Pool::default(), keys_max, Some(Compression::restless(20)))
}

fn key(hash: u64, number: u64) -> [u8; 16] {
    let mut key = [0; 16];
    key[..8].copy_from_slice(&hash.to_be_bytes());
    key[8..].copy_from_slice(&number.to_be_bytes());
    key
}

fn finish_upkeep(table: &mut Table) {
    while table.needs_upkeep() {
        table.run_upkeep_step();
    }
}

/// Inserts a key for each of the given hashes, checks the table after every insert, and returns it.
fn filled(start: u64, last: u64, keys_max: usize, hashes: impl Iterator<Item = u64>) -> Table {
    let mut table = empty(start, last, keys_max);
    for (number, hash) in (0u64..).zip(hashes) {
        let key = key(hash, number);
        assert_eq!(table.find(KeyHash(hash), &key), None);
        let entry_ref = table.insert(KeyHash(hash), &key, (number as i64).into());
        assert_eq!(table.find(KeyHash(hash), &key), Some(entry_ref));
        assert_eq!(table.entry(entry_ref), TableEntry::new(&key, (number as i64).into()));
        finish_upkeep(&mut table);
        table.invariants();
    }
    table
}

/// The hashes in the table, page by page in page order.
fn walk(table: &Table) -> Vec<Vec<u64>> {
    std::iter::successors(Some(table.page_at(Cursor::START)), |page| table.end_of(page).map(|at| table.page_at(at)))
        .map(|page| page.offsets().map(|offset| first_bytes(0, &page.key(offset).to_vec()).0).collect())
        .collect()
}

#[test]
fn pages_split_at_every_limit() {
    for keys_max in [1, 2, 3, 4, 7, 16, 28, 64] {
        let mut prng = Prng::new(keys_max as u64);
        let table = filled(0, u64::MAX, keys_max, (0..400).map(|_| prng.bits()));
        assert!(table.pages.len() >= 400 / keys_max, "pages of {keys_max} keys");
    }
}

#[test]
fn walks_in_hash_order_in_any_range() {
    let ranges = [
        (0, u64::MAX),
        (0, 999),
        (5, 5),
        (7, 8),
        (u64::MAX - 1_000, u64::MAX),
        (u64::MAX, u64::MAX),
        (3 << 61, (5 << 61) + 12_345),
        (1 << 63, u64::MAX),
        (0, 1 << 63),
    ];
    for (start, last) in ranges {
        let mut prng = Prng::new(start ^ last);
        let width = u128::from(last - start) + 1;
        let hashes: Vec<u64> = [start, last]
            .into_iter()
            .chain((0..300).map(|_| start + ((u128::from(prng.bits()) * width) >> 64) as u64))
            .collect();
        let table = filled(start, last, 8, hashes.iter().copied());
        let pages = walk(&table);
        assert_eq!(pages.iter().map(Vec::len).sum::<usize>(), hashes.len());
        if table.subtables.is_empty() {
            let mut before = None;
            for page in pages.iter().filter(|page| !page.is_empty()) {
                assert!(before < page.iter().min(), "pages are in hash order");
                before = page.iter().max();
            }
        }
        if width > 300 {
            let directory_max = 64 * hashes.len() / 8;
            assert!(pages.len() > 20 && table.directory.slots.len() <= directory_max, "range {start}..={last}");
            assert!(table.subtables.is_empty(), "range {start}..={last}");
        }
    }
}

#[test]
fn keys_that_share_a_prefix_become_a_subtable_of_bounded_pages() {
    // All keys have the same hash, so no depth would separate them.
    let table = filled(0, u64::MAX, 4, (0..300).map(|_| 0));
    assert_eq!(walk(&table).concat().len(), 300);
    assert_eq!(table.subtables.len(), 1);
    assert!(table.directory.slots.len() <= 64, "the directory is no larger than that of a small table");
    assert!(table.subtables[0].directory.slots.len() <= 64 * 300 / 4);

    // Keys whose hashes differ only in the last bits, mixed with ordinary ones.
    let mut prng = Prng::new(1);
    let others = std::iter::repeat_with(|| prng.bits());
    let mixed = (0..100).zip(others).flat_map(|(hash, other)| [hash, other]);
    let table = filled(0, u64::MAX, 4, mixed);
    assert_eq!(table.subtables.len(), 1);
    assert!(table.directory.slots.len() <= 64 * 200 / 4);
}

#[test]
fn a_subtable_is_permanent_and_takes_ordinary_keys_too() {
    let shared = (0..64u64).map(|i| i << 46);
    let mut prng = Prng::new(2);
    let others = (0..2_000).map(|_| prng.bits());
    let table = filled(0, u64::MAX, 4, shared.chain(others));
    let in_subtable = table.pages.iter().filter(|page| page.subtable().is_some());
    assert!(table.subtables.len() == 1 && in_subtable.map(Page::len).sum::<usize>() > 64);
}

#[test]
fn wider_counts_move_and_pages_are_packed() {
    let mut table = empty(0, u64::MAX, 64);
    let mut prng = Prng::new(4);
    let keys: Vec<[u8; 16]> = (0..500).map(|number| key(prng.bits(), number)).collect();
    for key in &keys {
        table.insert(first_bytes(0, key), key, 0.into());
    }
    let entry_ref = table.find(first_bytes(0, &keys[0]), &keys[0]).expect("it was inserted");
    table.set_member(entry_ref, true);
    let mut count = 0;
    for delta in [1 << 7, 1 << 15, 1 << 31, 3 - (1 << 31), 1 << 7] {
        count += delta;
        for key in &keys {
            let entry_ref = table.find(first_bytes(0, key), key).expect("it was inserted");
            let entry_ref = table.add(entry_ref, first_bytes(0, key), delta).expect("it fits").entry_ref;
            assert_eq!(
                table.entry(entry_ref),
                TableEntry { count, member: *key == keys[0], key: key[..].into(), deadline: None, rate: None }
            );
            assert_eq!(table.find(first_bytes(0, key), key), Some(entry_ref));
        }
        finish_upkeep(&mut table);
        table.invariants();
    }
    assert!(table.layout_version > 0, "pages were packed");
}

#[test]
fn pipelined_lookups_are_correct_even_if_the_table_changes_meanwhile() {
    let hash = |key: &[u8]| first_bytes(0, key);
    let mut prng = Prng::new(5);
    for count in [1, 2, 7, 8, 31, 32, 33, 500] {
        let mut table = empty(0, u64::MAX, 16);
        // Each key comes twice, so the second lookup may begin before the first one ends with an insert.
        let keys: Vec<[u8; 16]> = (0..count).map(|number| key(prng.bits(), number)).collect();
        let keys: Vec<[u8; 16]> = keys.iter().flat_map(|key| [*key, *key]).collect();
        for round in 0..4 {
            let (mut lookups, mut next) = (Lookups::of(keys.len()), 0);
            for step in lookups.steps() {
                let key = |number: usize| (hash(&keys[number]), keys[number].as_slice());
                let Some(number) = table.look_ahead_for(&mut lookups, step, key) else { continue };
                assert_eq!(number, next, "lookups end in order");
                next += 1;
                let key = &keys[number];
                let found = table.finish(lookups.probe(number), hash(key), key);
                assert_eq!(found, table.find(hash(key), key));
                match found {
                    // Pages are split.
                    None => _ = table.insert(hash(key), key, 1.into()),
                    // Counts are widened, and pages are packed.
                    Some(entry_ref) => assert!(table.add(entry_ref, hash(key), 1 << (7 * round)).is_some()),
                }
            }
            assert_eq!(next, keys.len());
            finish_upkeep(&mut table);
            table.invariants();
        }
        assert_eq!(table.len(), count);
    }
}

#[test]
fn a_dropped_table_gives_its_blocks_back() {
    let pool = Pool::borrowed();
    let hashing = Hashing::new(HashRange::ALL, 0, HashSecret::default(), KeyHash::of);
    for _ in 0..3 {
        let mut table = Table::new(hashing.clone(), pool.clone(), 100, None);
        for number in 0..5_000u64 {
            let key = number.to_be_bytes();
            table.insert(KeyHash::of(0, &key), &key, 1.into());
        }
        assert!(pool.free_bytes() < pool.bytes());
        let bytes = pool.bytes();
        drop(table);
        assert!(pool.free_bytes() >= bytes && pool.bytes() == bytes);
    }
}

#[test]
fn pages_split_between_log_entries_and_hardly_earlier_than_they_must() {
    // Returns the splits within entries of 128 inserts, and the number of pages. Without upkeep, only full pages split.
    let grow = |has_upkeep: bool| {
        let hashing = Hashing::new(HashRange::ALL, 0, HashSecret([1, 2]), first_bytes);
        let mut table = Table::new(hashing, Pool::default(), 480, None);
        let mut prng = Prng::new(1);
        let mut splits = 0;
        for _ in 0..2_000 {
            let pages = table.pages.len();
            for hash in (0..128).map(|_| prng.bits()) {
                table.insert(KeyHash(hash), &key(hash, 0), 1.into());
            }
            splits += table.pages.len() - pages;
            if has_upkeep {
                finish_upkeep(&mut table);
            }
        }
        table.invariants();
        (splits, table.pages.len())
    };
    let [(splits, pages), (splits_without_upkeep, pages_min)] = [true, false].map(grow);
    assert_eq!(splits, 0);
    assert!(splits_without_upkeep >= 500, "{splits_without_upkeep}");
    assert!(pages <= pages_min * 104 / 100, "{pages} pages instead of {pages_min}");
}
