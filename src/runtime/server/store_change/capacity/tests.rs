//! Tests of which changes of the stores are refused, and with which advice.

use super::*;
use crate::types::cluster::{ClusterSettings, NodeDescription};
use crate::types::ids::StoreId;

const MIB: u64 = 1 << 20;
const MEMORY_BYTES: u64 = 10_000 * MIB;
const PERCENT: f64 = (MEMORY_BYTES / 100) as f64;

/// Twelve even shards on each of three nodes with one store. They use this share of the memory.
fn even(percent: u32) -> Shards {
    Shards { sizes: vec![f64::from(percent) * PERCENT / 12.0; 12], count_max: 3_072, held: 12, quotas: Vec::new() }
}

fn stores(count: u16) -> Stores {
    Stores { count, memory_bytes: MEMORY_BYTES, old_memory_bytes: MEMORY_BYTES }
}

impl Shards {
    /// Keys in different shards, whose event ids take these shares of the memory, descending.
    fn with_ids(mut self, percents: &[f64]) -> Shards {
        self.sizes.iter_mut().zip(percents).for_each(|(size, percent)| *size += percent * PERCENT);
        self
    }

    fn with_quota(mut self, size: &str, used_percent: u64) -> Shards {
        let size: QuotaSize = size.parse().expect("a size");
        let part = size.store_bytes(1, MEMORY_BYTES);
        let usage = QuotaUse::new("ads".parse().expect("a name"), size, StoreId(0), part * used_percent / 100, part);
        self.quotas.push(QuotaSample { usage, hash_share: 1.0 });
        self
    }
}

#[test]
fn the_named_split_is_the_smallest_that_passes() {
    let six_nodes = || Shards { held: 6, ..even(100) };
    for (mut shards, count, needed) in [
        (even(50), 1, 12),
        (even(50), 12, 12),
        (even(50), 13, 24),
        (even(50), 32, 48),
        // Each store gets a shard, but one with two would be too full.
        (even(50), 11, 24),
        (even(70), 32, 96),
        // A store with two of twelve shards would be over its tenth of a quota.
        (even(10).with_quota("1%", 99), 6, 12),
        (even(10).with_quota("1%", 80), 10, 48),
        (even(10).with_quota("1%", 50), 10, 12),
        (even(10).with_quota("1%", 900), 6, 12),
        (even(10).with_quota("1%", 900), 10, 48),
        (six_nodes(), 6, 12),
        (six_nodes(), 8, 24),
        // Large shards that fit, and one that fits once its neighbours are smaller.
        (even(1).with_ids(&[23.0]), 3, 12),
        (even(1).with_ids(&[15.0; 3]), 2, 12),
        (even(40).with_ids(&[5.0]), 8, 24),
        (even(0).with_ids(&[3.9]).with_quota("10%", 39), 2, 12),
        // Shards differ by more than a small team has. A team cannot have more of a large shard than it uses.
        (even(50).with_ids(&[0.1]).with_quota("0.1%", 70), 12, 12),
        (even(1).with_ids(&[10.0]).with_quota("1%", 20), 4, 12),
    ] {
        while shards.sizes.len() < needed {
            let refusal = shards.check(stores(count)).expect_err("too large");
            assert!(refusal.contains(&format!("`dkc cluster set --min-shards {needed}`")), "{refusal}");
            shards = shards.split();
        }
        assert_eq!(shards.check(stores(count)), Ok(()), "{shards:?} {count}");
    }
}

#[test]
fn no_split_is_named_if_none_helps() {
    for (shards, count, advice) in [
        (even(90), 32, "Raise --memory-max"),
        (Shards { count_max: 24, ..even(50) }, 32, "at most 24 shards, so choose fewer --stores"),
        (Shards { count_max: 48, ..even(50) }.with_quota("1%", 80), 32, "Raise the quota"),
        (Shards { count_max: 48, ..even(90) }.with_quota("1%", 80), 32, "Raise --memory-max"),
        (even(10).with_quota("1%", 95), 7, "from 95 % to 111 %"),
        (even(0).with_ids(&[23.0]), 8, "2300.0 MiB more than most"),
        (even(0).with_ids(&[2.7]), 32, "event ids"),
        // Each fits into a store, but two have to share one.
        (even(0).with_ids(&[23.0; 3]), 2, "event ids"),
        (even(0).with_ids(&[3.9]).with_quota("10%", 39), 4, "from 39 % to 156 %"),
        (Shards { sizes: vec![u64::MAX as f64; 12], ..even(0) }, 32, "Raise --memory-max"),
    ] {
        let refusal = shards.check(stores(count)).expect_err(advice);
        assert!(refusal.contains(advice) && !refusal.contains("--min-shards"), "{refusal}");
    }
}

#[test]
fn a_quota_in_percent_shrinks_with_the_memory() {
    let check = |size, used_percent, memory_mib| {
        even(1).with_quota(size, used_percent).check(Stores { memory_bytes: memory_mib * MIB, ..stores(12) })
    };
    let refusal = check("0.5%", 68, 5_565).expect_err("it would stop the team");
    assert!(refusal.contains("from 68 % to 122 %") && refusal.contains("from 10000 to 5565 MiB"), "{refusal}");
    assert!(check("0.5%", 90, 8_500).is_err_and(|refusal| refusal.contains("Raise the quota")));
    assert_eq!([check("0.5%", 55, 5_565), check("50MiB", 68, 5_565)], [Ok(()), Ok(())]);
}

#[test]
fn a_node_may_return_to_fewer_stores_when_one_key_has_reached_a_quota() {
    let mut shards = even(0).with_ids(&[3.9]).with_quota("10%", 39);
    shards.quotas[0].usage.bytes_max /= 4;
    shards.quotas[0].hash_share = 0.25;
    assert_eq!([1, 2, 12].map(|count| shards.check(stores(count)).is_ok()), [true, true, false]);
}

#[test]
fn the_replacement_is_sized_for_the_old_nodes_replicas_and_those_that_fit_nowhere_else() {
    // The replicas of the old node depend on its zone. It has none if they were re-replicated.
    for (others, replicas, has_meta, expected) in
        [(5, 25, true, 24), (5, 7, true, 6), (5, 7, false, 7), (5, 0, true, 12), (2, 7, true, 24)]
    {
        let description = NodeDescription { node: NodeId(9), ..NodeDescription::default() };
        let mut nodes = vec![NodeStatus::default(); others];
        nodes.push(NodeStatus { description, replicas, ..NodeStatus::default() });
        let settings = ClusterSettings { copies: 3, ..ClusterSettings::default() };
        let status = ClusterStatus { nodes, settings, shards: 25, ..ClusterStatus::default() };
        assert_eq!(held(&status, NodeId(9), has_meta, 24), expected, "{others} {replicas}");
    }
}

#[test]
fn a_round_of_splits_counts_when_it_is_complete() {
    let map = FoundingMap::formatted(1, &[(NodeId(1), 1)], 12, 1);
    for (splits, count) in [(0, 12), (11, 12), (12, 24), (35, 24), (36, 48)] {
        // One replica of each shard is still empty.
        let shards = (splits + 1..=12 + 2 * splits).map(ShardId);
        let replicas = shards.flat_map(|shard| [(shard, 400 >> map.depth_of(shard)), (shard, 0)]);
        assert_eq!(sizes(&map, splits, replicas.clone()), Ok(vec![4_800.0 / count as f64; count]));
        assert!(sizes(&map, splits, replicas.skip(2)).is_err_and(|why| why.contains("no node with shard")));
    }
}
