//! Divides one table between the two children of its shard, for `cargo xtask instructions --divide`.
//!
//! With the argument `0` it only fills a table of 10 million keys. With `1` it also divides it, so the difference of the two
//! runs is the split alone. Without a number it divides a small table.

mod filter;

use std::hint::black_box;
use std::mem;

use dkc::counters::{Counters, CountersConfig, Increment};
use dkc::types::ids::{HashRange, Index, KeyHash, UnixSeconds};

/// The keys come over this many minutes, so that the sketch has a full hour of slices.
const MINUTES: u64 = 100;

fn main() {
    if filter::matches_nothing(&["divide", "splits"]) {
        return;
    }
    let splits: Option<u64> = std::env::args().find_map(|word| word.parse().ok());
    let keys: u64 = if splits.is_some() { 10_000_000 } else { 10_000 };
    let config = CountersConfig::of_shard(HashRange::ALL, 0, 4);
    let (mut counters, mut outcomes) = (Counters::new(config.clone()), Vec::new());
    for number in 0..keys {
        if number.is_multiple_of(keys / MINUTES) {
            counters.begin_entry(Index(1 + number), Some(UnixSeconds(60 * MINUTES * number / keys)));
        }
        let key = u128::from(number).to_le_bytes();
        let hash = KeyHash::of(0, &key);
        outcomes.clear();
        counters.apply_batch(&[Increment { hash, key: &key, delta: (hash.0 % 1_000_003) as i64 }], &mut outcomes);
    }
    // Neither run frees its tables.
    if splits == Some(0) {
        return mem::forget(black_box(counters));
    }
    let totals = counters.totals();
    let children = counters.divide(&config.of_children(KeyHash(1 << 63)));
    assert_eq!(children[0].totals() + children[1].totals(), totals);
    mem::forget(black_box(children));
}
