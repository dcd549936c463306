//! Increments without disks and network, for `cargo xtask instructions`, which counts the instructions of the processor:
//! they hardly differ from run to run, however busy the machine is.
//!
//! `cargo bench --bench turn -- LOAD TIMES`; otherwise it does each load a few times.

mod store_cluster;

use dkc::types::ids::{FormatLevel, ShardId};
use store_cluster::StoreCluster;

/// Keys in a batch, and batches with different keys.
const BATCH: usize = 1_024;
const BATCHES: usize = 64;

/// A load, on three replicas. It takes the number of requests.
type Load = fn(u64);

const LOADS: [(&str, Load); 2] = [("single", single), ("batch", batch)];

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

fn main() {
    let mut words = std::env::args().skip(1).filter(|word| !word.starts_with('-'));
    let (name, times) = (words.next(), words.next());
    let times = times.map_or(3, |times| times.parse().expect("TIMES is a number"));
    let chosen = LOADS.iter().filter(|(load, _)| name.as_deref().is_none_or(|name| name == *load));
    let done = chosen.map(|(_, load)| load(times)).count();
    assert!(done > 0, "there is no such load");
}
