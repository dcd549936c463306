//! Many keys go while other clients count: a period ends, a namespace is dropped, half of all keys are deleted.
//!
//! Short by default; `cargo xtask long freed_memory::` uses millions of keys (variables `DKC_PERIOD_KEYS`,
//! `DKC_DROP_KEYS`, `DKC_DELETE_KEYS` and `DKC_FREED_NODES`).

use std::cmp::Reverse;
use std::ops::Range;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dkc::client::blocking::Client;
use dkc::client::{Namespace, Periods};
use dkc::types::error::ErrorCode;
use dkc::types::ids::ShardId;
use dkc::types::prng::Prng;

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::server::{TEST_TIMEOUT, await_that, variable};
use crate::harness::writers::{self, Writers};

const KEYS_DEFAULT: u64 = 50_000;
const SHARDS: u32 = 4;
/// Keys in a request.
const BATCH: u64 = 10_000;
/// A period is long enough to be filled at this rate, or at that in the variable `DKC_FILL_RATE`.
const KEYS_PER_SECOND: u64 = 300_000;
/// This many keys are counted in each later period. Then every shard has some.
const FEW_KEYS: u64 = 100;
/// The shards use less while they have only those keys and the keys of the other clients.
const FEW_KEYS_BYTES_MAX: u64 = 512 << 10;
/// The length of the TopK that is checked.
const TOP: usize = 1_000;

/// A key of 16 bytes. Keys are in the order of their numbers.
fn key(number: u64) -> String {
    format!("key-{number:012}")
}

/// The count of a key, and whether it is in the half that is deleted.
fn draw(number: u64) -> (i64, bool) {
    let mut prng = Prng::new(number);
    (1 + prng.below(1_000_000) as i64, prng.chance(1, 2))
}

fn batches(keys: u64) -> impl Iterator<Item = Range<u64>> {
    (0..keys).step_by(BATCH as usize).map(move |first| first..keys.min(first + BATCH))
}

/// What the first node has. It has a replica of each shard.
#[derive(Clone, Copy)]
struct Usage {
    /// Without those of the other clients.
    keys: u64,
    /// The memory that counts towards `--memory-max`.
    bytes: u64,
    /// The part of it that the shards use.
    shard_bytes: u64,
    resident_bytes: u64,
}

/// A cluster in whose default namespace other clients count.
struct Loaded {
    cluster: Cluster,
    client: Client,
    others: Writers,
}

impl Loaded {
    fn start() -> Loaded {
        let cluster = match variable("DKC_FREED_NODES", 1) as usize {
            1 => Cluster::start_single(SHARDS),
            nodes => {
                Cluster::start(Setup { nodes, copies: nodes, shards: SHARDS, checkpoints: true, ..Setup::default() })
            }
        };
        Loaded { client: cluster.client(TEST_TIMEOUT), others: Writers::start(&cluster), cluster }
    }

    /// Creates a namespace, and selects it.
    fn create(&mut self, name: &str, periods: Option<Periods>) -> Namespace {
        let namespace = Namespace { name: name.into(), periods, ..Namespace::default() };
        let namespace = self.client.create_namespace(namespace).expect("created");
        self.client.select(namespace.scope());
        namespace
    }

    /// Creates a namespace without periods, and fills it.
    fn create_with(&mut self, name: &str, keys: u64) -> (Namespace, Usage) {
        let namespace = self.create(name, None);
        fill(&mut self.client, keys);
        assert_eq!(self.client.top_k(1).expect("read").totals.keys, keys);
        await_that("the first node has all keys", || usage(&self.cluster).keys >= keys);
        (namespace, usage(&self.cluster))
    }

    /// Counts as many new keys as have gone. If their memory is used again, the shards are hardly larger than before.
    fn refill(mut self, keys: u64, full: Usage) {
        let freed = usage(&self.cluster);
        let (_, refilled) = self.create_with("refilled", keys);
        for (when, Usage { keys, bytes, shard_bytes, resident_bytes }) in
            [("full", full), ("freed", freed), ("refilled", refilled)]
        {
            let [used, shards, resident] = [bytes, shard_bytes, resident_bytes].map(|bytes| bytes as f64 / 1e6);
            println!(
                "  {when:<8} {keys:>9} keys in {used:>7.1} MB (shards {shards:>7.1} MB), process {resident:>7.1} MB"
            );
        }
        // A second namespace has its own trends and partly filled pages.
        let bytes_max = full.shard_bytes + full.shard_bytes / 2;
        await_that("the new keys fit in the memory of the old ones", || usage(&self.cluster).shard_bytes <= bytes_max);
        self.others.finish();
    }
}

fn usage(cluster: &Cluster) -> Usage {
    let stores = cluster.connect(0).status().expect("it answers").stores;
    let shards = || stores.iter().flat_map(|store| &store.shards);
    let counting = shards().filter(|shard| shard.shard != ShardId::META);
    let keys = counting.map(|shard| shard.keys).sum::<u64>().saturating_sub(writers::KEYS as u64);
    let shard_bytes = shards().map(|shard| shard.memory_bytes).sum();
    Usage {
        keys,
        bytes: stores.iter().map(|store| store.memory_bytes).sum(),
        shard_bytes,
        resident_bytes: cluster.node(0).expect("it runs").resident_bytes(),
    }
}

fn fill(client: &mut Client, keys: u64) {
    for batch in batches(keys) {
        let items: Vec<(String, i64)> = batch.map(|number| (key(number), draw(number).0)).collect();
        // On a busy machine a request may be under way for longer than a short period is kept.
        if let Err(error) = client.increment_many(&items) {
            assert_eq!(error.code(), Some(ErrorCode::NoPeriod), "{error}");
        }
    }
}

/// Counts a few keys again and again, at least once.
fn count_until(client: &mut Client, end: SystemTime) {
    fill(client, FEW_KEYS);
    while SystemTime::now() < end {
        std::thread::sleep(Duration::from_millis(10));
        fill(client, FEW_KEYS);
    }
}

/// The keys go 50 seconds after the end of their period, or two periods later if that is sooner.
#[test]
fn a_large_period_ends_under_load_and_its_keys_go() {
    let keys = variable("DKC_PERIOD_KEYS", KEYS_DEFAULT);
    let seconds = 1 + keys / variable("DKC_FILL_RATE", KEYS_PER_SECOND);
    let next_end = || {
        let now = UNIX_EPOCH.elapsed().expect("after 1970").as_secs();
        UNIX_EPOCH + Duration::from_secs((now / seconds + 1) * seconds)
    };
    let mut loaded = Loaded::start();
    loaded.create("periods", Some(Periods { seconds: seconds as u32, kept: 0 }));
    let Loaded { cluster, client, .. } = &mut loaded;
    count_until(client, next_end() + Duration::from_millis(50));
    fill(client, keys);
    let (full, first_end) = (usage(cluster), next_end());
    let present = client.top_k(1).map_or(0, |top| top.totals.keys);
    println!("\na period of {seconds} s has {present} of {keys} keys");
    if present < keys {
        println!("  it was too short for all; a lower DKC_FILL_RATE makes it longer");
    }
    while usage(cluster).keys > 4 * FEW_KEYS {
        let limit = TEST_TIMEOUT + Duration::from_secs(2 * seconds);
        assert!(first_end.elapsed().unwrap_or_default() < limit, "the keys of the period stay");
        count_until(client, next_end());
    }
    let bytes_max = (full.shard_bytes / 5).max(FEW_KEYS_BYTES_MAX);
    await_that("the memory of the period is free", || usage(cluster).shard_bytes <= bytes_max);
    loaded.others.finish();
}

#[test]
fn a_large_namespace_is_dropped_under_load_and_its_memory_is_freed() {
    let keys = variable("DKC_DROP_KEYS", KEYS_DEFAULT);
    let mut loaded = Loaded::start();
    let (namespace, full) = loaded.create_with("large", keys);
    loaded.client.drop_namespace(&namespace).expect("dropped");
    await_that("four fifths of the memory of the shards are free", || {
        let now = usage(&loaded.cluster);
        now.keys == 0 && now.shard_bytes <= full.shard_bytes / 5 && now.bytes < full.bytes
    });
    loaded.refill(keys, full);
}

#[test]
fn half_of_all_keys_are_deleted_under_load_and_top_k_stays_exact() {
    let keys = variable("DKC_DELETE_KEYS", KEYS_DEFAULT);
    let mut highest: Vec<(Reverse<i64>, u64)> = (0..keys).map(|number| (Reverse(draw(number).0), number)).collect();
    let (mut left, mut sum) = (keys, highest.iter().map(|(count, _)| i128::from(count.0)).sum::<i128>());
    highest.sort_unstable();
    let mut loaded = Loaded::start();
    let (_, full) = loaded.create_with("large", keys);
    for batch in batches(keys) {
        let deleted = batch.clone().filter(|number| draw(*number).1);
        let (names, counts): (Vec<_>, Vec<_>) = deleted.map(|number| (key(number), Some(draw(number).0))).unzip();
        assert!(loaded.client.delete(&names).expect("deleted") == counts, "the counts of {batch:?}");
        left -= names.len() as u64;
        sum -= counts.into_iter().flatten().map(i128::from).sum::<i128>();
        let top = loaded.client.top_k(TOP as u32).expect("read");
        assert_eq!((top.totals.keys, top.totals.sum), (left, sum));
        let expected = highest.iter().filter(|(_, number)| *number >= batch.end || !draw(*number).1).take(TOP);
        let expected = expected.map(|(count, number)| (key(*number).into_bytes(), count.0));
        assert!(top.keys.iter().map(<[u8]>::to_vec).zip(top.counts).eq(expected), "TopK after {batch:?}");
    }
    await_that("the first node has deleted them", || usage(&loaded.cluster).keys == left);
    // Pages are compacted in the background.
    await_that("a tenth of the memory of the shards is free", || {
        usage(&loaded.cluster).shard_bytes <= full.shard_bytes / 10 * 9
    });
    loaded.refill(keys - left, full);
}
