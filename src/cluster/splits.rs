//! Shard numbers, and the map of the shards that exist now.
//!
//! A split ends one shard and begins two. With N founding shards, the children of shard n are N + 2n − 1 (the lower
//! half of its hashes) and N + 2n (the upper half):
//!
//! ```text
//! founding   │       1       │       2       │
//! one split  │   3   │   4   │   5   │   6   │
//! two splits │ 7 │ 8 │ 9 │ 10│ 11│ 12│ 13│ 14│
//! ```
//!
//! So a number means the same range for ever, and no node has to assign it. What changes is only the set of shards that
//! were split. That set only grows, so two views of it merge by union, in any order.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::FoundingMap;
use dkc_mutant::mutant;
use dkc_types::ids::{HashRange, KeyHash, NamespaceId, ShardId};
use dkc_types::limits::SHARDS_MAX;
use dkc_types::namespace::PartScope;

impl FoundingMap {
    /// The lower and the upper child of a shard. `None` if the shard cannot be split: it is the meta shard, there is no
    /// such shard, or its children would own less than one [`SHARDS_MAX`]th of all hashes.
    #[must_use]
    pub fn children_of(&self, shard: ShardId) -> Option<[ShardId; 2]> {
        let founders = self.shards.len() as u32;
        self.founder_of(shard)?;
        let upper = ShardId(founders + 2 * shard.0);
        self.founder_of(upper).map(|_| [ShardId(upper.0 - 1), upper])
    }

    /// The shard whose split begins this shard. `None` for the meta shard and for founding shards.
    #[must_use]
    pub fn parent_of(&self, shard: ShardId) -> Option<ShardId> {
        let beyond = shard.0.checked_sub(self.shards.len() as u32).filter(|beyond| *beyond > 0)?;
        Some(ShardId(beyond.div_ceil(2)))
    }

    /// The parent of a shard, then its parent, and so on up to the founding shard.
    pub fn ancestors_of(&self, shard: ShardId) -> impl Iterator<Item = ShardId> {
        std::iter::successors(self.parent_of(shard), |parent| self.parent_of(*parent))
    }

    /// The number of splits between a shard and its founding ancestor.
    #[must_use]
    pub fn depth_of(&self, shard: ShardId) -> u32 {
        // The shards of depth d have the numbers from N × (2^d − 1) + 1 to N × (2^(d + 1) − 1).
        shard.0.div_ceil(self.shards.len() as u32).max(1).ilog2()
    }

    /// The founding shard that a shard descends from; a founding shard is its own. `None` for the meta shard, and for a
    /// number that no shard can have.
    #[must_use]
    pub fn founder_of(&self, shard: ShardId) -> Option<ShardId> {
        // Clients refuse a map with more shards.
        let shards_max = if mutant!("shards-split-without-end") { 2 * SHARDS_MAX } else { SHARDS_MAX };
        let can_exist =
            shard != ShardId::META && (self.shards.len() as u64) << self.depth_of(shard) <= shards_max as u64;
        can_exist.then(|| self.ancestors_of(shard).last().unwrap_or(shard))
    }

    /// Whether a shard got the upper half of its parent's hashes.
    #[must_use]
    pub fn is_upper_child(&self, shard: ShardId) -> bool {
        self.parent_of(shard).is_some() && (shard.0 - self.shards.len() as u32).is_multiple_of(2)
    }

    /// The hashes of a shard, if a shard can have this number. It need not exist now. The meta shard owns
    /// no keys; its range is only hash 0.
    #[must_use]
    pub fn range_of(&self, shard: ShardId) -> Option<HashRange> {
        if shard == ShardId::META {
            return Some(HashRange { first: KeyHash(0), last: KeyHash(0) });
        }
        self.founder_of(shard).map(|_| self.counting_range(shard))
    }

    fn counting_range(&self, shard: ShardId) -> HashRange {
        let Some(parent) = self.parent_of(shard) else { return self.range(shard.0 as usize - 1) };
        let HashRange { first, last } = self.counting_range(parent);
        let middle = first.0.midpoint(last.0);
        if self.is_upper_child(shard) {
            HashRange { first: KeyHash(middle + 1), last }
        } else {
            HashRange { first, last: KeyHash(middle) }
        }
    }
}

/// A shard that exists now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PresentShard {
    /// The first hash of its range, which ends before the start of the next shard.
    pub start: KeyHash,
    /// The shard.
    pub shard: ShardId,
}

/// The counting shards that exist now, as far as a node knows: the founding map, and the set of shards that were split.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardMap {
    founding: Arc<FoundingMap>,
    /// Contains the ancestors of each of its shards.
    splits: BTreeSet<ShardId>,
    /// Sorted by `start`.
    shards: Vec<PresentShard>,
}

impl ShardMap {
    /// The map before any split.
    #[must_use]
    pub fn new(founding: Arc<FoundingMap>) -> ShardMap {
        let shards = founding.shards.iter().map(|home| PresentShard { start: home.start, shard: home.shard }).collect();
        ShardMap { founding, splits: BTreeSet::new(), shards }
    }

    /// The map after these shards were split.
    #[must_use]
    pub fn with_splits(founding: Arc<FoundingMap>, splits: impl IntoIterator<Item = ShardId>) -> ShardMap {
        let mut map = ShardMap::new(founding);
        map.add_splits(splits);
        map
    }

    /// Notes that these shards were split, and therefore their ancestors too. Shards that cannot be split are ignored.
    /// Returns whether the map has changed.
    pub fn add_splits(&mut self, splits: impl IntoIterator<Item = ShardId>) -> bool {
        let known = self.splits.len();
        splits.into_iter().for_each(|shard| self.add_split(shard));
        self.splits.len() > known
    }

    fn add_split(&mut self, shard: ShardId) {
        if self.is_split(shard) {
            return;
        }
        let Some([lower, upper]) = self.founding.children_of(shard) else { return };
        if let Some(parent) = self.founding.parent_of(shard) {
            self.add_split(parent);
        }
        let start = self.founding.counting_range(upper).first;
        let position = self.position_of(start);
        self.shards[position].shard = lower;
        self.shards.insert(position + 1, PresentShard { start, shard: upper });
        self.splits.insert(shard);
    }

    /// The founding map, which computes children, parents and ranges.
    #[must_use]
    pub fn founding(&self) -> &Arc<FoundingMap> {
        &self.founding
    }

    /// The version of the map that clients see: 1, plus the number of splits.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.founding.epoch + self.splits.len() as u64
    }

    /// The shards that were split, in ascending order.
    pub fn splits(&self) -> impl ExactSizeIterator<Item = ShardId> {
        self.splits.iter().copied()
    }

    /// Whether a shard is known to be split.
    #[must_use]
    pub fn is_split(&self, shard: ShardId) -> bool {
        self.splits.contains(&shard)
    }

    /// Whether a counting shard exists now: it has begun, and was not split.
    #[must_use]
    pub fn contains(&self, shard: ShardId) -> bool {
        let has_begun = self.founding.parent_of(shard).is_none_or(|parent| self.is_split(parent));
        shard != ShardId::META && has_begun && !self.is_split(shard)
    }

    /// The shards that exist now, in the order of their ranges.
    #[inline]
    #[must_use]
    pub fn shards(&self) -> &[PresentShard] {
        &self.shards
    }

    /// The numbers of [`ShardMap::shards`].
    pub fn ids(&self) -> impl ExactSizeIterator<Item = ShardId> {
        self.shards.iter().map(|present| present.shard)
    }

    /// The position in [`ShardMap::shards`] of the shard that owns a hash.
    #[inline]
    #[must_use]
    pub fn position_of(&self, hash: KeyHash) -> usize {
        super::position_in(&self.shards, hash, |present| present.start)
    }

    /// The shard that owns a hash.
    #[must_use]
    pub fn shard_of(&self, hash: KeyHash) -> ShardId {
        self.shards[self.position_of(hash)].shard
    }

    /// The position in [`ShardMap::shards`] of the shard that has all keys of a one-shard namespace.
    #[must_use]
    pub fn position_of_one_shard(&self, namespace: NamespaceId) -> usize {
        self.position_of(HashRange::of_one_shard(namespace.routing_seed(self.founding.routing_seed)).first)
    }

    /// The shards that can have keys of a namespace: all, or one.
    #[inline]
    #[must_use]
    pub fn shards_of(&self, scope: PartScope) -> &[PresentShard] {
        match scope.is_one_shard {
            true => std::slice::from_ref(&self.shards[self.position_of_one_shard(scope.namespace)]),
            false => &self.shards,
        }
    }

    /// Whether a shard, which need not exist now, is known to own none of the hashes of a namespace.
    #[must_use]
    pub fn excludes(&self, shard: ShardId, scope: PartScope) -> bool {
        let hashes = || scope.hasher(self.founding.routing_seed).hashes();
        scope.is_one_shard && self.founding.range_of(shard).is_some_and(|range| range.within(hashes()).is_empty())
    }

    /// The shards that own the hashes of a counting shard now, in the order of their ranges. A shard that was not split
    /// is its own successor. One that has not begun has none.
    #[must_use]
    pub fn successors_of(&self, shard: ShardId) -> &[PresentShard] {
        if !self.is_split(shard) && !self.contains(shard) {
            return &[];
        }
        let HashRange { first, last } = self.founding.counting_range(shard);
        &self.shards[self.position_of(first)..=self.position_of(last)]
    }
}

#[cfg(test)]
mod tests {
    use crate::splits::*;
    use dkc_testkit::mutant::assert_caught;
    use dkc_types::ids::{HashRange, KeyHash, NodeId};
    use dkc_types::prng::Prng;

    fn founding(shards: u32) -> Arc<FoundingMap> {
        Arc::new(FoundingMap::even(5, NodeId(1), 3, shards))
    }

    /// The boundaries of founding shards are checked for every number of them, and those of splits at the full depth.
    #[test]
    fn no_boundary_cuts_a_one_shard_namespace() {
        let is_cut_at = |start: KeyHash| {
            let hashes = HashRange::of_one_shard(start.0);
            hashes.first < start && start <= hashes.last
        };
        let seeds_of_neighbours = [0x1238 << 48, (0x1238 << 48) + 1, (0x1238 << 48) + (1 << 39) - 1].map(KeyHash);
        assert_eq!(seeds_of_neighbours.map(is_cut_at), [false, true, true]);

        let counts = dkc_testkit::size(61, 1);
        for shards in (1..=SHARDS_MAX as u32).filter(|shards| *shards < 50 || (SHARDS_MAX as u32 - shards) % counts < 2)
        {
            let map = ShardMap::with_splits(founding(shards), (1..2 * SHARDS_MAX as u32).map(ShardId));
            assert!(map.shards().len() > SHARDS_MAX / 2);
            assert!(!map.shards().iter().any(|present| is_cut_at(present.start)), "{shards} founding shards");
        }
    }

    #[test]
    fn children_divide_the_range_of_their_parent_and_inherit_its_locations() {
        for map in [1, 2, 7, 12].map(founding) {
            for parent in (1..500).map(ShardId) {
                let [lower, upper] = map.children_of(parent).expect("it is wide enough");
                let [whole, low, high] = [parent, lower, upper].map(|shard| map.range_of(shard).expect("a range"));
                assert_eq!((low.first, low.last.0 + 1, high.last), (whole.first, high.first.0, whole.last));
                assert!(low.width().abs_diff(high.width()) <= 1);
                assert_eq!([lower, upper].map(|child| map.is_upper_child(child)), [false, true]);
                for child in [lower, upper] {
                    assert_eq!(map.parent_of(child), Some(parent));
                    assert_eq!(map.depth_of(child) as usize, map.ancestors_of(child).count());
                    assert_eq!(map.locations_of(child), map.locations_of(parent));
                }
            }
        }
    }

    /// Checkpoints and logs depend on these, so they must never change.
    #[test]
    fn numbers_and_ranges_are_stable() {
        let map = founding(4);
        assert_eq!(map.children_of(ShardId(1)), Some([ShardId(5), ShardId(6)]));
        assert_eq!(map.children_of(ShardId(5)), Some([ShardId(13), ShardId(14)]));
        assert_eq!(
            map.range_of(ShardId(14)),
            Some(HashRange { first: KeyHash(1 << 60), last: KeyHash((1 << 61) - 1) })
        );
        assert_eq!(founding(3).range_of(ShardId(5)).map(|range| range.first), Some(KeyHash(0x2aaa_aaaa_aaaa_aaab)));
    }

    #[test]
    fn splits_end_at_the_shard_limit() {
        for (founders, shards) in [(1, 4_096), (12, 3_072), (2_048, 4_096), (2_049, 2_049)] {
            let map = ShardMap::with_splits(founding(founders), (0..20_000).chain([u32::MAX]).map(ShardId));
            assert_eq!(map.shards().len(), shards);
            assert!(map.ids().all(|shard| map.founding().children_of(shard).is_none()));
            assert_eq!(map.founding().range_of(ShardId(u32::MAX)), None);
        }
    }

    #[test]
    fn splits_beyond_the_shard_limit_are_caught() {
        assert_caught("shards-split-without-end", splits_end_at_the_shard_limit);
    }

    #[test]
    fn views_merge_in_any_order_and_cover_every_hash_once() {
        let mut prng = Prng::new(3);
        for _ in 0..100 {
            let founding = founding(1 + prng.below(6) as u32);
            let splits: Vec<_> = (0..prng.below(12)).map(|_| ShardId(prng.below(60) as u32)).collect();
            let map = ShardMap::with_splits(Arc::clone(&founding), splits.iter().copied());
            let mut other = ShardMap::new(Arc::clone(&founding));
            for &shard in splits.iter().rev() {
                other.add_splits([shard]);
            }
            assert_eq!(other, map);
            assert!(!other.add_splits(map.splits()));
            assert_eq!(map.epoch() as usize, 1 + map.shards().len() - founding.shards.len());
            let mut next = 0;
            for shard in map.ids() {
                let HashRange { first, last } = founding.range_of(shard).expect("a range");
                assert_eq!((first.0, map.shard_of(first), map.shard_of(last)), (next, shard, shard));
                next = last.0.wrapping_add(1);
            }
            assert_eq!(next, 0, "the last range ends at the last hash");
            for shard in (0..130).map(ShardId) {
                let descends = |id: &ShardId| *id == shard || founding.ancestors_of(*id).any(|other| other == shard);
                assert!(map.successors_of(shard).iter().map(|present| present.shard).eq(map.ids().filter(descends)));
                assert_eq!(map.contains(shard), map.ids().any(|id| id == shard));
            }
        }
    }
}
