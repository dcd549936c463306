//! Splits the keys of a request by shard.

use super::key_order::PartEnds;
use dkc_cluster::ShardMap;
use dkc_mutant::mutant;
use dkc_types::hasher::{KeyHasher, Layout};
use dkc_types::ids::KeyHash;
use dkc_types::limits::SHARDS_MAX;
use dkc_types::namespace::PartScope;
use dkc_wire::client::Keys;

/// Which key of a request belongs to which shard. The buffers are reused for the next request.
#[derive(Default)]
pub(crate) struct Split {
    /// The part of each key, in the order of the request.
    part_of: Vec<u16>,
    /// The part of each shard, by its position in the map; `NO_PART` if the request has no keys there.
    part_of_shard: Vec<u16>,
    pub(crate) parts: Vec<SplitPart>,
}

/// The keys that a request has in one shard.
#[derive(Clone, Copy)]
pub(crate) struct SplitPart {
    /// The shard's position in the map.
    pub(crate) position: usize,
    pub(crate) keys: u32,
    /// Bytes of these keys together.
    pub(crate) key_bytes: u32,
}

const NO_PART: u16 = u16::MAX;
const _: () = assert!(SHARDS_MAX < NO_PART as usize);

impl Split {
    /// Assigns each key of a namespace to a part.
    pub(crate) fn keys(&mut self, map: &ShardMap, scope: PartScope, keys: &Keys<'_>) {
        // Forget the last request. Only the shards of its parts have to be reset.
        self.part_of_shard.resize(map.shards().len(), NO_PART);
        for SplitPart { position, .. } in self.parts.drain(..) {
            self.part_of_shard[position] = NO_PART;
        }
        self.part_of.clear();

        // With a single shard, no key needs to be hashed.
        if map.shards().len() == 1 || scope.is_one_shard {
            let position = if scope.is_one_shard { map.position_of_one_shard(scope.namespace) } else { 0 };
            self.part_of_shard[position] = 0;
            self.parts.push(SplitPart { position, keys: keys.len() as u32, key_bytes: keys.bytes().len() as u32 });
            return;
        }

        let scope = if mutant!("namespaces-share-a-seed") { PartScope::DEFAULT } else { scope };
        match scope.hasher(map.founding().routing_seed) {
            _ if scope.metering.is_companion() && mutant!("companions-have-their-own-seed") => {
                let seed = scope.namespace.routing_seed(map.founding().routing_seed);
                self.assign(map, keys, |key| KeyHash::grouped(seed, key));
            }
            // Most requests get a loop that does not ask each key how to hash it.
            KeyHasher { seed, layout: Layout::Spread } => self.assign(map, keys, |key| KeyHash::of(seed, key)),
            hasher => self.assign(map, keys, |key| hasher.hash(key)),
        }
    }

    #[inline]
    fn assign(&mut self, map: &ShardMap, keys: &Keys<'_>, hash: impl Fn(&[u8]) -> KeyHash) {
        self.part_of.resize(keys.len(), 0);
        let part_of_shard = &mut self.part_of_shard[..];
        for (key, part_of_key) in keys.iter().zip(&mut self.part_of) {
            let position = map.position_of(hash(key));
            *part_of_key = part_of_shard[position];
            let bytes = key.len() as u32;
            match self.parts.get_mut(usize::from(*part_of_key)) {
                Some(part) => {
                    part.keys += 1;
                    part.key_bytes += bytes;
                }
                None => {
                    *part_of_key = self.parts.len() as u16;
                    part_of_shard[position] = *part_of_key;
                    self.parts.push(SplitPart { position, keys: 1, key_bytes: bytes });
                }
            }
        }
    }

    /// Positions of the keys in the request, part after part, and where each part ends. Empty if there is only one
    /// part.
    pub(crate) fn order(&self) -> (Vec<u32>, PartEnds) {
        if self.parts.len() == 1 {
            return Default::default();
        }

        // A counting sort: `next` is where the next key of each part goes. In the end, that is where the part ends.
        let mut next = Vec::with_capacity(self.parts.len());
        let mut start = 0;
        for part in &self.parts {
            next.push(start);
            start += part.keys;
        }

        let mut order = vec![0; self.part_of.len()];
        for (position, &part) in (0..).zip(&self.part_of) {
            let slot = &mut next[part as usize];
            order[*slot as usize] = position;
            *slot += 1;
        }
        (order, PartEnds(next))
    }

    /// The part of the key at a position of the request.
    pub(crate) fn part(&self, position: usize) -> usize {
        self.part_of.get(position).map_or(0, |&part| part as usize)
    }
}
