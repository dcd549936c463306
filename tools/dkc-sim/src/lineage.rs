//! How the checks relate shards that were split to their children.
//!
//! A child's log is that of its parent up to the split entry, and then its own. So log indexes of a shard, its ancestors
//! and its descendants can be compared.

use std::collections::BTreeMap;

use crate::hashes::{hash_of, is_one_shard, may_have_keys};
use dkc_cluster::FoundingMap;
use dkc_engine::store::command::{self, Command};
use dkc_types::ids::{HashRange, NamespaceId, ShardId};
use dkc_wal::Record;

/// Whether a record is the entry that ends a shard.
pub(super) fn is_split_entry(record: &Record) -> bool {
    matches!(record, Record::Entry { payload, .. } if matches!(command::decode(payload), Ok(Command::Split)))
}

/// Whether a key is in the range of a shard.
pub(super) fn owns(map: &FoundingMap, shard: ShardId, namespace: NamespaceId, key: &[u8]) -> bool {
    let hash = hash_of(map, namespace, key);
    map.range_of(shard).is_some_and(|range| range.contains(hash))
}

/// The values of a shard, of its ancestors, and of its descendants.
pub(super) fn of_relatives<'a, T>(
    map: &'a FoundingMap,
    shard: ShardId,
    values: &'a BTreeMap<ShardId, T>,
) -> impl Iterator<Item = &'a T> {
    let descends = |one: ShardId, other: ShardId| map.ancestors_of(one).any(|ancestor| ancestor == other);
    let is_relative = move |other: ShardId| other == shard || descends(other, shard) || descends(shard, other);
    values.iter().filter(move |(other, _)| is_relative(**other)).map(|(_, value)| value)
}

/// Checks that each hash belongs to exactly one of these shards.
pub(super) fn check_cover(map: &FoundingMap, shards: impl Iterator<Item = ShardId>) -> Result<(), String> {
    let shards: Vec<ShardId> = shards.collect();
    let mut ranges: Vec<_> = shards.iter().filter_map(|shard| map.range_of(*shard)).collect();
    ranges.sort_unstable();
    let follow =
        |next: u128, range: &HashRange| (u128::from(range.first.0) == next).then_some(u128::from(range.last.0) + 1);
    match ranges.iter().try_fold(0, follow) {
        Some(end) if end == 1 << 64 => Ok(()),
        _ => Err(format!("the ranges of shards {shards:?} have a gap or an overlap")),
    }
}

/// Checks the shards that a read of a whole namespace names: its only shard, or one for each hash.
pub(super) fn check_read_shards(
    map: &FoundingMap,
    namespace: NamespaceId,
    shards: impl Iterator<Item = ShardId>,
) -> Result<(), String> {
    if !is_one_shard(map, namespace) {
        return check_cover(map, shards);
    }
    match Vec::from_iter(shards)[..] {
        [only] if may_have_keys(map, only, namespace) => Ok(()),
        ref shards => Err(format!("shards {shards:?} were read for namespace {namespace}, which lives in one shard")),
    }
}

#[cfg(test)]
mod tests {
    use crate::lineage::*;
    use dkc_types::ids::NodeId;

    #[test]
    fn a_shard_is_covered_by_itself_or_by_both_children() {
        let map = FoundingMap::even(0, NodeId(1), 1, 2);
        let covers = |shards: &[u32]| check_cover(&map, shards.iter().copied().map(ShardId)).is_ok();
        assert!(covers(&[1, 2]) && covers(&[2, 4, 3]) && covers(&[3, 9, 10, 2]));
        assert!(!covers(&[3, 2]) && !covers(&[1, 3, 4, 2]) && !covers(&[1]) && !covers(&[1, 2, 2]));
    }
}
