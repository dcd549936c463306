//! The loads. Those of a scenario run one after another on the same server, which saves their set-up.

use std::ops::Range;

use dkc::cluster::FoundingMap;
use dkc::types::consistency::ReadConsistency::Linearizable;
use dkc::types::ids::{KeyHash, NamespaceId, ShardId};
use dkc::types::keys::PackedKeys;
use dkc::types::limits::{BATCH_KEYS_MAX, DELETE_REQUEST_KEYS, TOP_KEYS_MAX};
use dkc::types::namespace::{Namespace, Periods, Scope};
use dkc::types::operation::{Case, CountEffect, DeadlineEffect, Guard, Operations};
use dkc::types::prng::Prng;
use dkc::types::update::Update;
use dkc::wire::client::{NamespacesRequest, OperateOptions, Reply, ScanRequest};

use crate::node::Node;

const PREFIX: &str = "key:";
/// Keys of another form make a table of any size train new symbols, and encode its pages again.
const OTHER_PREFIX: &str = "rate:login:";
const BATCH_KEYS: usize = 1_024;
/// A load of random keys sends this many, at each measured size. Among more turns, the longest would be longer by chance.
const RANDOM_KEYS: usize = 500_000;
/// Batches that a bulk load has in flight.
const BULK_DEPTH: usize = 32;
/// The highest count by Zipf's law. It is so high that the first 10,000 counts all differ.
const ZIPF_COUNT_MAX: usize = 1_000_000_000;
const HOUR_SECONDS: u64 = 3_600;
/// One namespace in this many is busy for an hour, and as many have periods.
const BUSY_DIVISOR: usize = 16;
/// Increments of a busy namespace in a minute, and of the others in all.
const MINUTE_INCREMENTS: usize = 1_000;
const QUIET_INCREMENTS: usize = 64;
/// Increments in a pipeline of `ZINCRBY`.
const PIPELINE_COMMANDS: usize = 20;

/// The size of a scenario.
#[derive(Clone, Copy)]
pub(crate) struct Size {
    /// Keys of the default namespace, or possible members of each sorted set.
    pub(crate) keys: usize,
    pub(crate) shards: u32,
    pub(crate) namespaces: usize,
}

fn key_of(prefix: &str, number: usize) -> Vec<u8> {
    format!("{prefix}{number:012}").into_bytes()
}

fn keys_of(numbers: impl Iterator<Item = usize>) -> PackedKeys {
    let mut keys = PackedKeys::default();
    numbers.for_each(|number| keys.push(&key_of(PREFIX, number)));
    keys
}

fn random_keys(prng: &mut Prng, count: usize, below: usize) -> PackedKeys {
    keys_of((0..count).map(|_| prng.below(below as u64) as usize))
}

/// The numbers of each shard's keys.
fn numbers_by_shard(keys: usize, map: &FoundingMap) -> Vec<Vec<usize>> {
    let mut by_shard = vec![Vec::new(); map.shards.len()];
    for number in 0..keys {
        let hash = KeyHash::of(map.routing_seed, &key_of(PREFIX, number));
        by_shard[map.position_of(hash)].push(number);
    }
    by_shard
}

/// The numbers of the keys in one of the batches that cover `all`.
fn batch_of(all: &Range<usize>, batch_keys: usize, position: usize) -> Range<usize> {
    let first = all.start + position * batch_keys;
    first..all.end.min(first + batch_keys)
}

fn scope_of(set: usize) -> Scope {
    Scope { namespace: NamespaceId(set as u32 + 1), at: None }
}

/// Adds 1 to the keys of each batch. `batch` gets the position of the request.
fn increment(node: &mut Node, requests: usize, depth: usize, mut batch: impl FnMut(usize) -> (Scope, PackedKeys)) {
    node.send(requests, depth, |encoder, frame, id, position| {
        let (scope, keys) = batch(position);
        encoder.within(scope).increment(frame, id, &keys, &vec![1; keys.len()], false, None);
    });
}

/// The loads on the keys of the default namespace.
pub(crate) fn keys(node: &mut Node, Size { keys, shards, .. }: Size) {
    let mut prng = Prng::new(1);
    node.measure("new-keys", |node| {
        let batch = |position| (Scope::default(), keys_of(batch_of(&(0..keys), BATCH_KEYS, position)));
        increment(node, keys.div_ceil(BATCH_KEYS), BULK_DEPTH, batch);
    });
    node.measure("top-equal", |node| top(node, keys));

    let random_keys_sent = RANDOM_KEYS.min(2 * keys);
    for (load, batch_keys) in [("old-keys", BATCH_KEYS), ("large-batches", BATCH_KEYS_MAX)] {
        let batch = |_| (Scope::default(), random_keys(&mut prng, batch_keys, keys));
        node.measure(load, |node| increment(node, random_keys_sent.div_ceil(batch_keys), BULK_DEPTH, batch));
    }

    // Batches by shard, as `dkc count` sends them. Each fills a log entry; batches for all shards do so only by chance.
    let by_shard = numbers_by_shard(keys, &node.map);
    let batch = |position: usize| {
        let numbers = &by_shard[position % by_shard.len()];
        (Scope::default(), keys_of((0..BATCH_KEYS).map(|_| numbers[prng.below(numbers.len() as u64) as usize])))
    };
    node.measure("shard-batches", |node| increment(node, random_keys_sent.div_ceil(BATCH_KEYS), BULK_DEPTH, batch));

    let highest = 0..keys.min(2 * TOP_KEYS_MAX);
    node.send(highest.len().div_ceil(BATCH_KEYS), BULK_DEPTH, |encoder, frame, id, position| {
        let numbers = batch_of(&highest, BATCH_KEYS, position);
        let deltas: Vec<i64> = numbers.clone().map(|number| (ZIPF_COUNT_MAX / (number + 1)) as i64).collect();
        encoder.increment(frame, id, &keys_of(numbers), &deltas, false, None);
    });
    node.measure("top-zipf", |node| top(node, keys));

    // The Redis port makes one batch of a pipeline of `INCRBY`, and asks for the new counts.
    let new = keys..keys + keys / 4;
    node.measure("pipelines", |node| {
        node.send(new.len().div_ceil(1_000), BULK_DEPTH, |encoder, frame, id, position| {
            let keys = keys_of(batch_of(&new, 1_000, position));
            encoder.increment(frame, id, &keys, &vec![1; keys.len()], true, None);
        });
    });

    expiry(node, 0..keys, new.end..new.end + keys);
    node.measure("delete", |node| {
        let deleted: usize = (1..=shards).map(|shard| delete_prefix(node, ShardId(shard))).sum();
        assert_eq!(deleted, new.len(), "the keys without a deadline were left");
    });
    let reply = node.ask(|encoder, frame, id| encoder.top_k(frame, id, 1, Linearizable));
    assert!(matches!(reply, Reply::TopK(top) if top.counts.is_empty()), "all keys are deleted");
}

/// Reads the largest TopK. The first read may need a table scan. A changed count keeps the next one from its cache.
fn top(node: &mut Node, keys: usize) {
    for _ in 0..2 {
        let reply = node.ask(|encoder, frame, id| encoder.top_k(frame, id, TOP_KEYS_MAX as u32, Linearizable));
        assert!(matches!(reply, Reply::TopK(top) if top.counts.len() == keys.min(TOP_KEYS_MAX)));
        increment(node, 1, 1, |_| (Scope::default(), keys_of(0..100)));
    }
}

/// Does what `dkc delete --prefix` does in a shard. Returns the number of keys.
fn delete_prefix(node: &mut Node, shard: ShardId) -> usize {
    let (mut request, mut deleted) = (ScanRequest { shard, scan: 1, piece: 0, cursor: 0 }, 0);
    loop {
        let reply = node.ask(|encoder, frame, id| encoder.scan(frame, id, &request, PREFIX.as_bytes()));
        let Reply::Scan(piece) = reply else { panic!("a scan is answered with a piece") };
        let all = 0..piece.keys.len();
        node.send(all.len().div_ceil(DELETE_REQUEST_KEYS), 1, |encoder, frame, id, position| {
            let mut keys = PackedKeys::default();
            batch_of(&all, DELETE_REQUEST_KEYS, position).for_each(|number| keys.push(piece.keys.key(number)));
            encoder.update(frame, id, (&keys, &vec![0; keys.len()]), Update::Delete, None);
        });
        deleted += all.len();
        if piece.last {
            return deleted;
        }
        request = ScanRequest { piece: request.piece + 1, cursor: piece.cursor, ..request };
    }
}

/// Gives keys a common deadline, and lets them expire.
fn expiry(node: &mut Node, old: Range<usize>, new: Range<usize>) {
    let expiring = old.len() + 2 * new.len();
    let case = Case::new(Guard::Always, CountEffect::Set(1), DeadlineEffect::At(Node::wall_time(HOUR_SECONDS)));
    let loads =
        [("set-deadlines", PREFIX, old), ("new-deadlines", PREFIX, new.clone()), ("new-symbols", OTHER_PREFIX, new)];
    for (load, prefix, keys) in loads {
        node.measure(load, |node| {
            node.send(keys.len().div_ceil(BATCH_KEYS), BULK_DEPTH, |encoder, frame, id, position| {
                let mut operations = Operations::default();
                batch_of(&keys, BATCH_KEYS, position)
                    .for_each(|number| operations.push(&key_of(prefix, number), &[case]));
                encoder.operate(frame, id, &operations, OperateOptions::default());
            });
        });
    }
    assert_eq!(node.core.store.expiring_keys(), expiring as u64);
    node.measure("expiry", |node| {
        node.sleep_until(HOUR_SECONDS);
        node.run_until(|node| node.core.store.expiring_keys() == 0);
    });
}

/// The loads on sorted sets that have an hour of trending keys.
pub(crate) fn sets(node: &mut Node, Size { keys, shards, namespaces }: Size) {
    let mut prng = Prng::new(1);
    let busy = namespaces.div_ceil(BUSY_DIVISOR);
    for set in 0..namespaces {
        let periods = (set >= namespaces - busy).then_some(Periods { seconds: 86_400, kept: 1 });
        let create =
            NamespacesRequest::Create(Namespace { name: format!("set-{set}"), periods, ..Namespace::default() });
        node.ask(|encoder, frame, id| encoder.namespaces(frame, id, &create));
    }
    for minute in 0..60 {
        node.sleep_until(HOUR_SECONDS + 60 * minute);
        increment(node, if minute == 0 { namespaces } else { busy }, BULK_DEPTH, |set| {
            let increments = if set < busy { MINUTE_INCREMENTS } else { QUIET_INCREMENTS };
            (scope_of(set), random_keys(&mut prng, increments, keys))
        });
        node.settle();
    }

    // The members of the last hour are merged after the first increment of the next one.
    let mut pipelines = |node: &mut Node| {
        increment(node, namespaces, PIPELINE_COMMANDS, |set| (scope_of(set), random_keys(&mut prng, 1, keys)));
    };
    node.measure("hour", |node| {
        node.sleep_until(2 * HOUR_SECONDS);
        pipelines(node);
    });
    node.measure("trending", |node| {
        node.send(busy, busy, |encoder, frame, id, set| {
            encoder.within(scope_of(set)).top_recent(frame, id, 100, HOUR_SECONDS as u32, Linearizable);
        });
    });

    // The checkpoints of the children wait, so that they are a load of their own.
    node.is_checkpoint_disk_stalled = true;
    node.measure("split", |node| {
        for shard in (1..=shards).map(ShardId) {
            node.order_split(shard);
            node.run_until(|node| node.core.store.group(shard).is_none());
            node.settle();
        }
        pipelines(node);
    });
    node.is_checkpoint_disk_stalled = false;
    node.measure("checkpoints", |node| {
        pipelines(node);
        node.run_until(|node| node.core.store.retained_parents().next().is_none());
    });

    // After a pause, the timers of all shards are due together.
    node.measure("ticks-and-status", |node| {
        for second in 1..=3 {
            node.sleep_until(2 * HOUR_SECONDS + 600 + second);
            node.send(BULK_DEPTH, BULK_DEPTH, |encoder, frame, id, position| match position % 4 {
                0 => encoder.status(frame, id),
                _ => {
                    let keys = random_keys(&mut prng, BATCH_KEYS, 4 * BATCH_KEYS);
                    encoder.within(Scope::default()).increment(frame, id, &keys, &[1; BATCH_KEYS], false, None);
                }
            });
        }
    });
}
