//! The children of a shard, compared with the reference implementation.

use super::deadlines::{Change, Pair, change, key, saved};
use crate::*;
use dkc_testkit::mutant;
use dkc_types::ids::HashRange;
use dkc_types::prng::Prng;

fn middle(hashes: HashRange) -> KeyHash {
    KeyHash(hashes.first.0.midpoint(hashes.last.0) + 1)
}

fn divide(parent: Pair) -> [Pair; 2] {
    let Pair { counters, simple, config, route } = parent;
    let cut = middle(config.hashes);
    let configs = config.of_children(cut);
    let parts = counters.divide(&configs).into_iter().zip(simple.divide(|key| route(0, key) >= cut)).zip(configs);
    let mut children = parts.map(|((counters, simple), config)| Pair { counters, simple, config, route });
    [(); 2].map(|()| children.next().expect("there are two"))
}

/// Saves the counters, and goes on with the restored ones. A rebuild of their candidate set has begun.
fn restart(pair: &mut Pair, index: Index) {
    let pieces = pair.counters.pages().map(|page| saved(page, index)).collect();
    let (mut counters, _) = pair.restore(pieces).expect("the checkpoint of a child loads");
    counters.end_replay();
    counters.run_maintenance_slice();
    assert_eq!(counters.digest(), pair.counters.digest());
    pair.counters = counters;
}

#[test]
fn children_equal_the_reference_through_ten_splits() {
    // Enough keys that the narrowest shards have some.
    let all: Vec<Vec<u8>> = (0..40_000).map(key).collect();
    for seed in 0..14 {
        let mut prng = Prng::new(seed);
        let range = if seed % 4 < 2 {
            HashRange::ALL
        } else {
            HashRange { first: KeyHash(3 << 60), last: KeyHash((13 << 60) + 76) }
        };
        let mut pair = Pair::new(seed, range);
        let mut own: Vec<(KeyHash, &Vec<u8>)> = all.iter().map(|key| ((pair.route)(0, key), key)).collect();
        let (mut index, mut now) = (Index(0), UnixMillis(1 << 40));
        for _ in 0..10 {
            own.retain(|(hash, _)| pair.config.hashes.contains(*hash));
            let keys: Vec<Vec<u8>> = own.iter().take(120).map(|(_, key)| (*key).clone()).collect();
            for _ in 0..if keys.is_empty() { 0 } else { 120 } {
                (index, now) = (index.next(), UnixMillis(now.0 + prng.below(5)));
                pair.apply(index, now, &change(&mut prng, &keys, now));
            }
            match prng.below(3) {
                0 => restart(&mut pair, index),
                // Leaves a rebuild or a compaction under way.
                1 => drop(pair.counters.try_top(40)),
                _ => pair.counters.begin_scan(9),
            }
            let mut children = divide(pair);
            for child in &mut children {
                child.check();
                child.due_keys(now);
                if prng.chance(1, 2) {
                    restart(child, index);
                }
            }
            let is_upper = own.get(prng.below(own.len().max(1) as u64) as usize).map(|one| one.0);
            let [lower, upper] = children;
            pair = if is_upper.is_some_and(|hash| upper.config.hashes.contains(hash)) { upper } else { lower };
        }
    }
}

#[test]
fn a_narrow_child_grows_without_subtables_and_its_checkpoint_loads() {
    let narrow = |_, key: &[u8]| KeyHash(KeyHash::of(0, key).0 >> 12);
    let mut pair = Pair::new(0, HashRange::ALL);
    (pair.counters, pair.route) = (Counters::with_hash(pair.config.clone(), narrow), narrow);
    for _ in 0..12 {
        [pair, _] = divide(pair);
    }
    let batch = (0..600).map(|number| (key(number), 1)).collect();
    pair.config.page_keys_max = 16;
    restart(&mut pair, Index(0));
    pair.apply(Index(1), UnixMillis(1), &Change::Update(Update::Add, batch));
    assert!(pair.counters.pages().all(|page| page.extent().second.is_none()));
    restart(&mut pair, Index(1));
    pair.check();
}

#[test]
fn a_child_refuses_saved_keys_of_its_sibling() {
    let mut pair = Pair::new(12, HashRange::ALL);
    pair.apply(Index(1), UnixMillis(1), &Change::Update(Update::Add, (0..12).map(|number| (key(number), 1)).collect()));
    let pieces: Vec<_> = pair.counters.pages().map(|page| saved(page, Index(1))).collect();
    for child in divide(pair) {
        assert!(child.restore(pieces.clone()).is_err());
    }
}

#[test]
fn sizes_follow_from_the_range_alone() {
    let founding = CountersConfig::of_shard(HashRange { first: KeyHash(0), last: KeyHash(u64::MAX / 3) }, 0, 3);
    let mut config = founding.clone();
    for splits in 1..=10 {
        config = config.of_children(middle(config.hashes))[splits as usize % 2].clone();
        let expected = CountersConfig::of_shard(HashRange::ALL, 0, 3 << splits);
        for found in [&config, &founding.of_descendant(config.hashes)] {
            assert_eq!(found.splits(), splits);
            assert_eq!(
                (found.candidates, found.sketch_members_max),
                (expected.candidates, expected.sketch_members_max)
            );
        }
    }
}

#[test]
fn windows_keep_their_bounds_and_their_total() {
    const MINUTES: u64 = 9;
    let keys: Vec<Vec<u8>> = (0..60).map(key).collect();
    for seed in 0..6 {
        let mut prng = Prng::new(seed);
        let mut shards = vec![Pair::new(seed, HashRange::ALL)];
        // By minute and key. Counts only rise.
        let mut rises = [[0i64; 60]; MINUTES as usize];
        for step in 0..MINUTES * 30 {
            if step % 70 == 69 {
                shards = shards.into_iter().flat_map(divide).collect();
            }
            let among = 1 + prng.below(60);
            let (number, delta) = (prng.below(among) as usize, 1 + prng.below(50) as i64);
            rises[step as usize / 30][number] += delta;
            let owns = |pair: &&mut Pair| pair.config.hashes.contains((pair.route)(0, &keys[number]));
            let owner = shards.iter_mut().find(owns).expect("each hash has an owner");
            let change = Change::Update(Update::Add, vec![(keys[number].clone(), delta)]);
            owner.apply(Index(1 + step), UnixMillis(3_600_000 + 2_000 * step), &change);
        }
        for from in 0..MINUTES {
            let rise = |number: usize| rises[from as usize..].iter().map(|minute| minute[number]).sum::<i64>();
            let mut total: i128 = 0;
            for shard in &shards {
                let top =
                    shard.counters.top_recent(60, UnixSeconds(3_600 + 60 * from)..=UnixSeconds(3_600 + 60 * MINUTES));
                total += top.total;
                for (number, key) in keys.iter().enumerate() {
                    let is_own = shard.config.hashes.contains((shard.route)(0, key));
                    let bounds = match top.keys.iter().position(|listed| listed == key) {
                        Some(at) => top.rises[at]..=top.rises[at] + top.errors[at] as i64,
                        None => 0..=top.unlisted_max as i64,
                    };
                    assert!(bounds.contains(&if is_own { rise(number) } else { 0 }), "seed {seed}, minute {from}");
                }
            }
            assert_eq!(total, i128::from((0..60).map(rise).sum::<i64>()), "seed {seed}, minute {from}");
        }
    }
}

#[test]
fn window_sums_that_are_not_divided_are_noticed() {
    mutant::assert_caught("window-sums-not-divided", windows_keep_their_bounds_and_their_total);
}

fn dividing_takes_little_memory(keys: u64) {
    let config = CountersConfig::of_shard(HashRange::ALL, 0, 1);
    let mut counters = Counters::new(config.clone());
    for key in (0..keys).map(|number| u128::from(number).to_le_bytes()) {
        counters.apply_batch(&[Increment { hash: KeyHash::of(0, &key), key: &key, delta: 3 }], &mut Vec::new());
    }
    let (bytes, totals, digest) = (counters.memory_bytes(), counters.totals(), counters.digest());
    let [lower, upper] = counters.divide(&config.of_children(middle(HashRange::ALL)));
    let after = lower.memory_bytes() + upper.memory_bytes();
    println!("{keys} keys: {bytes} bytes before, {after} after");
    assert!(after <= bytes + bytes / 50);
    assert_eq!((lower.totals() + upper.totals(), lower.digest().wrapping_add(upper.digest())), (totals, digest));
}

#[test]
fn dividing_takes_at_most_2_percent_more_memory() {
    dividing_takes_little_memory(100_000);
}

#[test]
#[ignore = "10 million keys"]
fn dividing_takes_at_most_2_percent_more_memory_at_full_size() {
    dividing_takes_little_memory(10_000_000);
}

#[test]
fn a_one_shard_table_has_ordinary_pages_and_is_read_from_any_hash_of_its_shard() {
    use dkc_types::hasher::{KeyHasher, Layout};

    let hasher = KeyHasher { seed: 0x5555 << 48, layout: Layout::OneShard };
    let shard = HashRange { first: KeyHash(1 << 62), last: KeyHash(1 << 63) };
    let config = CountersConfig { page_keys_max: 64, ..CountersConfig::of_shard(shard, 0, 48) }.hashed_by(hasher);
    assert_eq!(config.candidates, crate::candidates_per_shard(1));
    let mut counters = Counters::new(config);
    for key in (0..5_000).map(key) {
        counters.apply_batch(&[Increment { hash: hasher.hash(&key), key: &key, delta: 1 }], &mut Vec::new());
    }
    assert!(counters.page_count() < 200 && counters.pages().all(|page| page.extent().second.is_none()));

    let (mut next, mut keys) = (Some(shard.first), 0);
    while let Some(from) = next {
        let read = counters.read_range((from, &[]), 100, 10_000);
        (next, keys) = (read.next.map(|(hash, _)| hash), keys + read.counters.len());
    }
    assert_eq!((keys, counters.counters_in(shard).count()), (5_000, 5_000));
    let beyond = counters.read_range((shard.last, &[]), 100, 10_000);
    assert!(beyond.counters.is_empty() && beyond.next.is_none());
    assert_eq!(counters.counters_in(HashRange { last: shard.first, ..shard }).count(), 0);
}
