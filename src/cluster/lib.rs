//! The cluster map: which shard owns which keys, and where the replicas of each shard were created.
//!
//! This crate also has the cluster state, and the planner that places replicas. It may not do I/O, read a clock, or know
//! about stores and gateways: it computes decisions, and the engine carries them out.
//!
//! A key belongs to the shard whose range of hashes holds the key's hash. The map is written when a cluster is
//! formatted. Every node has a copy in its own file, and the first leader of the meta shard (shard 0, which stores no
//! counts) also writes it to that shard's log. A node whose file differs from that entry refuses to serve.
//!
//! The map does not change when replicas move. Where they are *now* is in the configuration in each shard's own log,
//! and leaders change at any time. So for routing requests the map is only a first guess.
//!
//! Nor does it change when shards split. It is the *founding* map; [`ShardMap`] has the shards that exist now.

pub mod codec;
pub mod control;
#[cfg(test)]
#[path = "../../tests/environment.rs"]
mod environment;
pub mod health;
pub mod latest;
mod membership;
pub mod namespaces;
mod placement;
pub mod planner;
pub mod quotas;
pub mod rebuild;
mod splits;
pub mod state;
pub mod users;

pub use membership::{is_at_target, next_membership_change};
pub use placement::{place_in_ring, place_replicas};
pub use splits::{PresentShard, ShardMap};

use std::collections::BTreeSet;

use dkc_types::ids::{FormatLevel, HashRange, KeyHash, NodeId, ShardId, StoreId};
use dkc_types::limits::{GROUP_VOTERS_MAX, SHARDS_MAX};
use dkc_types::location::StoreLocation;

/// The store that holds a node's replica of the meta shard, if the node has one.
pub const META_STORE: StoreId = StoreId(0);

/// From this many nodes on, replicas are placed in a ring.
const RING_NODES_MIN: usize = 9;

/// A shard as it was formatted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardPlacement {
    /// The first hash of its range, which ends before the start of the next shard.
    pub start: KeyHash,
    /// The shard.
    pub shard: ShardId,
    /// Where its replicas were created, with the ids from 1 on. The first one is the preferred leader.
    pub locations: Vec<StoreLocation>,
}

/// The founding map: the first shards, their hashes, and where their replicas were created.
///
/// It has no addresses. They may change at each start, so clients learn them when they connect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundingMap {
    /// The version of the map. It is always 1; [`ShardMap::epoch`] also counts splits.
    pub epoch: u64,
    /// Seed of the hash that assigns keys to shards. It is chosen when the cluster is created.
    pub routing_seed: u64,
    /// Where the replicas of the meta shard were created.
    pub meta: Vec<StoreLocation>,
    /// Sorted by `start`, and numbered from 1. The first shard starts at 0, so every hash belongs to exactly one.
    pub shards: Vec<ShardPlacement>,
}

impl FoundingMap {
    /// A map for one node: `shards` equal ranges, numbered from 1, distributed over the node's stores in turn.
    #[must_use]
    pub fn even(routing_seed: u64, node: NodeId, stores: u16, shards: u32) -> FoundingMap {
        FoundingMap::formatted(routing_seed, &[(node, stores)], shards, 1)
    }

    /// A map of `shards` equal ranges, numbered from 1. Each shard has `copies` replicas on different nodes. `nodes`
    /// says how many stores each node has.
    ///
    /// # Panics
    /// There are fewer nodes than copies, or more shards than the limit allows.
    #[must_use]
    pub fn formatted(routing_seed: u64, nodes: &[(NodeId, u16)], shards: u32, copies: usize) -> FoundingMap {
        FoundingMap::formatted_at(FormatLevel::FIRST, routing_seed, nodes, shards, copies)
    }

    /// The map of a cluster that was created at this format level. All nodes have to compute the same one, so what
    /// exists must not change. From level 1 on, replicas in large clusters are placed in a ring.
    ///
    /// # Panics
    /// As [`FoundingMap::formatted`].
    #[must_use]
    pub fn formatted_at(
        level: FormatLevel,
        routing_seed: u64,
        nodes: &[(NodeId, u16)],
        shards: u32,
        copies: usize,
    ) -> FoundingMap {
        assert!((1..=nodes.len().min(GROUP_VOTERS_MAX)).contains(&copies), "each replica has a node of its own");
        assert!(shards > 0 && shards as usize <= SHARDS_MAX, "a cluster has shards");
        let is_ring = level > FormatLevel::FIRST && nodes.len() >= RING_NODES_MIN;
        let (locations, meta_replicas) = match is_ring {
            true => (place_in_ring(nodes, shards, copies), planner::meta_replicas(copies, nodes.len())),
            false => (place_replicas(nodes, shards, copies), copies),
        };
        let start = |number: u32| KeyHash(((u128::from(number) << 64) / u128::from(shards)) as u64);
        let home = |(number, locations)| ShardPlacement { start: start(number), shard: ShardId(number + 1), locations };
        let meta =
            nodes.iter().take(meta_replicas).map(|&(node, _)| StoreLocation { node, store: META_STORE }).collect();
        FoundingMap { epoch: 1, routing_seed, meta, shards: (0..).zip(locations).map(home).collect() }
    }

    /// The position in `shards` of the shard that owns a hash.
    #[inline]
    #[must_use]
    pub fn position_of(&self, hash: KeyHash) -> usize {
        position_in(&self.shards, hash, |home| home.start)
    }

    /// The hashes of the shard at a position in `shards`.
    #[must_use]
    pub fn range(&self, position: usize) -> HashRange {
        let last = self.shards.get(position + 1).map_or(u64::MAX, |next| next.start.0 - 1);
        HashRange { first: self.shards[position].start, last: KeyHash(last) }
    }

    /// All stores in which replicas were created, in ascending order.
    #[must_use]
    pub fn stores(&self) -> Vec<StoreLocation> {
        let made = self.shards.iter().flat_map(|home| &home.locations).chain(&self.meta);
        made.copied().collect::<BTreeSet<StoreLocation>>().into_iter().collect()
    }

    /// The replication factor that the cluster was created with. The meta shard of a large cluster has more replicas.
    #[must_use]
    pub fn replication_factor(&self) -> usize {
        self.shards.first().map_or(self.meta.len(), |home| home.locations.len())
    }

    /// Where the replicas of the meta shard, or of a shard's founding ancestor, were created. Empty for a number that
    /// no shard can have.
    #[must_use]
    pub fn locations_of(&self, shard: ShardId) -> &[StoreLocation] {
        if shard == ShardId::META {
            return &self.meta;
        }
        self.founder_of(shard).map_or(&[], |founder| &self.shards[founder.0 as usize - 1].locations)
    }

    /// The shards that were created with a replica in a store, in ascending order.
    pub fn shards_created_at(&self, location: StoreLocation) -> impl Iterator<Item = ShardId> {
        let counting = self.shards.iter().map(|home| (home.shard, &home.locations));
        let mut shards: Vec<ShardId> = std::iter::once((ShardId::META, &self.meta))
            .chain(counting)
            .filter(|(_, locations)| locations.contains(&location))
            .map(|(shard, _)| shard)
            .collect();
        shards.sort_unstable();
        shards.into_iter()
    }

    /// Encodes the map for the meta shard's log and the nodes' files.
    ///
    /// ```text
    /// u64 epoch │ u64 routing seed │ meta shard's stores │ u32 shards │ shards × ( u64 start │ u32 shard │ stores )
    /// stores   u8 how many │ × ( u64 node │ u16 store )
    /// ```
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.extend_from_slice(&self.epoch.to_le_bytes());
        bytes.extend_from_slice(&self.routing_seed.to_le_bytes());
        push_locations(&mut bytes, &self.meta);
        bytes.extend_from_slice(&(self.shards.len() as u32).to_le_bytes());
        for home in &self.shards {
            bytes.extend_from_slice(&home.start.0.to_le_bytes());
            bytes.extend_from_slice(&home.shard.0.to_le_bytes());
            push_locations(&mut bytes, &home.locations);
        }
        bytes
    }

    /// A digest of the whole map.
    #[must_use]
    pub fn digest(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64(&self.encode())
    }

    /// Decodes what [`FoundingMap::encode`] has written.
    ///
    /// # Errors
    /// Why the bytes are not a valid map.
    pub fn decode(bytes: &[u8]) -> Result<FoundingMap, &'static str> {
        let mut rest = MapReader(bytes);
        let epoch = rest.u64()?;
        let routing_seed = rest.u64()?;
        let meta = rest.locations()?;
        let count = rest.u32()? as usize;
        if count == 0 || count > SHARDS_MAX {
            return Err("the cluster map has no shards, or too many");
        }
        let home = |_| {
            Ok(ShardPlacement {
                start: KeyHash(rest.u64()?),
                shard: ShardId(rest.u32()?),
                locations: rest.locations()?,
            })
        };
        let shards = (0..count).map(home).collect::<Result<Vec<_>, &'static str>>()?;
        if !rest.0.is_empty() {
            return Err("the cluster map is followed by unexpected bytes");
        }
        if shards[0].start != KeyHash(0) || !shards.is_sorted_by(|a, b| a.start < b.start) {
            return Err("the ranges of the cluster map have a gap or an overlap");
        }
        if !(1..).zip(&shards).all(|(number, home)| home.shard == ShardId(number)) {
            return Err("the shards of the cluster map are not numbered in the order of their ranges");
        }
        Ok(FoundingMap { epoch, routing_seed, meta, shards })
    }
}

/// The position of the range that holds a hash. The ranges are sorted, and the first one starts at 0.
#[inline]
fn position_in<T>(ranges: &[T], hash: KeyHash, start: impl Fn(&T) -> KeyHash) -> usize {
    // Ranges of equal size need no search.
    let guess = ((u128::from(hash.0) * ranges.len() as u128) >> 64) as usize;
    if start(&ranges[guess]) <= hash && ranges.get(guess + 1).is_none_or(|next| hash < start(next)) {
        return guess;
    }
    ranges.partition_point(|range| start(range) <= hash) - 1
}

fn push_locations(bytes: &mut Vec<u8>, locations: &[StoreLocation]) {
    bytes.push(locations.len() as u8);
    for location in locations {
        bytes.extend_from_slice(&location.node.0.to_le_bytes());
        bytes.extend_from_slice(&location.store.0.to_le_bytes());
    }
}

struct MapReader<'a>(&'a [u8]);

impl MapReader<'_> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], &'static str> {
        let (taken, rest) = self.0.split_first_chunk().ok_or("the cluster map is truncated")?;
        self.0 = rest;
        Ok(*taken)
    }

    fn u64(&mut self) -> Result<u64, &'static str> {
        self.take().map(u64::from_le_bytes)
    }

    fn u32(&mut self) -> Result<u32, &'static str> {
        self.take().map(u32::from_le_bytes)
    }

    fn locations(&mut self) -> Result<Vec<StoreLocation>, &'static str> {
        let [count] = self.take()?;
        if !(1..=GROUP_VOTERS_MAX).contains(&usize::from(count)) {
            return Err("a shard in the cluster map has no replicas, or too many");
        }
        let location =
            |_| Ok(StoreLocation { node: NodeId(self.u64()?), store: StoreId(self.take().map(u16::from_le_bytes)?) });
        let locations = (0..count).map(location).collect::<Result<Vec<_>, &'static str>>()?;
        let twice = |at: usize| locations[..at].iter().any(|other| other.node == locations[at].node);
        if (0..locations.len()).any(twice) {
            return Err("two replicas of a shard are on one node");
        }
        Ok(locations)
    }
}

#[cfg(test)]
mod tests {
    use crate::*;
    use dkc_types::ids::{HashRange, KeyHash};

    #[test]
    fn maps_cover_every_hash_once_and_round_trip() {
        for (stores, shards) in [(1, 1), (2, 2), (3, 7), (2, 64), (5, 1_000)] {
            let nodes: Vec<_> = (1..=u64::from(stores)).map(|node| (NodeId(node), stores)).collect();
            for copies in 1..=nodes.len() {
                let map = FoundingMap::formatted(5, &nodes, shards, copies);
                let mut next = 0u64;
                for position in 0..map.shards.len() {
                    let HashRange { first, last } = map.range(position);
                    assert_eq!(first.0, next);
                    assert_eq!((map.position_of(first), map.position_of(last)), (position, position));
                    next = last.0.wrapping_add(1);
                }
                assert_eq!(next, 0, "the last range ends at the last hash");
                assert_eq!(FoundingMap::decode(&map.encode()), Ok(map));
            }
        }
    }

    /// Nodes compare the digests of their maps, so these must never change.
    #[test]
    fn maps_of_existing_clusters_stay_as_they_are() {
        let digest = |level, nodes: u64, shards, copies| {
            let nodes: Vec<_> = (1..=nodes).map(|node| (NodeId(node), 4)).collect();
            FoundingMap::formatted_at(FormatLevel(level), 5, &nodes, shards, copies).digest()
        };
        assert_eq!(digest(0, 3, 48, 3), 9_034_261_218_466_516_481);
        assert_eq!(digest(0, 12, 192, 3), 9_691_627_012_664_225_866);
        assert_eq!(digest(1, 12, 192, 3), 5_959_286_645_693_808_633);
        for (nodes, shards, copies) in [(1, 16, 1), (3, 48, 3), (8, 128, 5)] {
            assert_eq!(digest(1, nodes, shards, copies), digest(0, nodes, shards, copies));
        }
    }

    #[test]
    fn damaged_maps_are_refused() {
        let map = FoundingMap::formatted(5, &[(NodeId(1), 2), (NodeId(2), 2)], 3, 2);
        let bytes = map.encode();
        for len in 0..bytes.len() {
            assert!(FoundingMap::decode(&bytes[..len]).is_err());
        }
        let refused = |change: fn(&mut FoundingMap)| {
            let mut changed = map.clone();
            change(&mut changed);
            assert!(FoundingMap::decode(&changed.encode()).is_err());
        };
        refused(|map| map.shards[0].start = KeyHash(1));
        refused(|map| map.shards.swap(1, 2));
        refused(|map| map.shards[2].shard = ShardId(1));
        refused(|map| map.shards[1].shard = ShardId::META);
        refused(|map| map.shards[1].locations.clear());
        refused(|map| map.shards[1].locations[1] = map.shards[1].locations[0]);
        refused(|map| map.meta = vec![StoreLocation::default(); 9]);
    }

    #[test]
    fn the_founding_map_lists_the_shards_created_on_each_store() {
        let map = FoundingMap::even(5, NodeId(1), 2, 4);
        let at = |store| {
            map.shards_created_at(StoreLocation { node: NodeId(1), store: StoreId(store) })
                .map(|id| id.0)
                .collect::<Vec<_>>()
        };
        assert_eq!((at(0), at(1), at(2)), (vec![0, 1, 3], vec![2, 4], vec![]));
        assert_eq!(map.locations_of(ShardId(2)), [StoreLocation { node: NodeId(1), store: StoreId(1) }]);
        assert_eq!(map.range_of(ShardId(9_000)), None);
    }

    #[test]
    fn a_larger_meta_shard_does_not_raise_the_replication_factor() {
        let nodes: Vec<_> = (1..=RING_NODES_MIN as u64).map(|node| (NodeId(node), 1)).collect();
        let map = FoundingMap::formatted_at(FormatLevel::NEWEST, 0, &nodes, 18, 3);
        assert_eq!((map.meta.len(), map.replication_factor()), (5, 3));
    }
}
