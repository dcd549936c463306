//! Increments without disks and network, for `cargo xtask instructions`, which counts the instructions of the processor:
//! they hardly differ from run to run, however busy the machine is.
//!
//! `cargo bench --bench turn -- LOAD TIMES`; otherwise it does each load a few times.

mod mode;
mod store_cluster;

use dkc::types::ids::{FormatLevel, ShardId};
use dkc::types::prng::{Prng, mix};
use store_cluster::StoreCluster;

/// Keys in a batch, and batches with different keys.
const BATCH: usize = 1_024;
const BATCHES: usize = 64;
/// Keys of a large table, which fits no CPU cache; and of its stand-in for the short test.
const TABLE_KEYS: u64 = 2_000_000;
const TEST_TABLE_KEYS: u64 = 2_000;

/// A load, on three replicas. It takes the number of requests.
type Load = fn(u64);

const LOADS: [(&str, Load); 4] =
    [("single", single), ("batch", batch), ("new-keys", new_keys), ("uniform-keys", uniform_keys)];

/// One increment at a time.
fn single(times: u64) {
    let mut cluster = StoreCluster::new(1, FormatLevel::NEWEST);
    (0..times).for_each(|_| cluster.increment_each(1));
    assert!(cluster.cost.answers >= times, "each increment is answered");
}

/// Batches of increments. New keys come only in the first few.
fn batch(times: u64) {
    let mut cluster = StoreCluster::new(1, FormatLevel::NEWEST);
    let keys: Vec<[u8; 16]> = (0..BATCH * BATCHES).map(|number| (number as u128).to_be_bytes()).collect();
    let batches = keys.chunks(BATCH).cycle();
    for keys in batches.take(BATCHES + times as usize) {
        cluster.increment(ShardId(1), keys.iter().map(<[u8; 16]>::as_slice));
        cluster.settle();
    }
    assert!(cluster.cost.answers >= times, "each batch is answered");
}

/// Batches of keys that a large table does not have yet.
fn new_keys(times: u64) {
    let (mut cluster, keys) = large_table();
    increment_in_batches(&mut cluster, keys..keys + times * BATCH as u64);
}

/// Batches of keys that are drawn uniformly from a large table.
fn uniform_keys(times: u64) {
    let (mut cluster, keys) = large_table();
    let mut prng = Prng::new(1);
    increment_in_batches(&mut cluster, (0..times * BATCH as u64).map(|_| prng.below(keys)));
}

/// A cluster with a large table, and the number of its keys.
fn large_table() -> (StoreCluster, u64) {
    let keys = if mode::is_measuring() { TABLE_KEYS } else { TEST_TABLE_KEYS };
    let mut cluster = StoreCluster::new(1, FormatLevel::NEWEST);
    increment_in_batches(&mut cluster, 0..keys);
    (cluster, keys)
}

/// Increments the keys with these numbers, one batch at a time.
fn increment_in_batches(cluster: &mut StoreCluster, numbers: impl Iterator<Item = u64>) {
    let mut keys = numbers.map(key).peekable();
    let mut batch = Vec::with_capacity(BATCH);
    while keys.peek().is_some() {
        batch.clear();
        batch.extend(keys.by_ref().take(BATCH));

        let answers_before = cluster.cost.answers;
        cluster.increment(ShardId(1), batch.iter().map(<[u8; 16]>::as_slice));
        cluster.settle();
        assert!(cluster.cost.answers > answers_before, "each batch is answered");
    }
}

/// A key like those of `dkc-bench run`: a prefix of 8 bytes, and the scrambled number.
fn key(number: u64) -> [u8; 16] {
    let mut key = *b"0123abcd________";
    key[8..].copy_from_slice(&mix(number).to_le_bytes());
    key
}

fn main() {
    let mut words = std::env::args().skip(1).filter(|word| !word.starts_with('-'));
    let (name, times) = (words.next(), words.next());
    let times = times.map_or(3, |times| times.parse().expect("TIMES is a number"));
    let chosen = LOADS.iter().filter(|(load, _)| name.as_deref().is_none_or(|name| name == *load));
    let done = chosen.map(|(_, load)| load(times)).count();
    assert!(done > 0, "there is no such load");
}
