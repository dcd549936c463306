//! Splits the keys of a request by shard.

use super::key_order::PartEnds;
use crate::cluster::PresentMap;
use crate::mutant::mutant;
use crate::types::ids::{KeyHash, NamespaceId};
use crate::types::limits::SHARDS_MAX;
use crate::wire::client::Keys;

/// Which key of a request belongs to which shard. The buffers are reused for the next request.
#[derive(Default)]
pub(super) struct Split {
    /// The part of each key, in the order of the request.
    part_of: Vec<u16>,
    /// The part of each shard, by its position in the map; `NO_PART` if the request has no keys there.
    part_of_shard: Vec<u16>,
    /// For each part, its shard's position in the map, and the number of keys.
    pub(super) parts: Vec<(usize, u32)>,
}

const NO_PART: u16 = u16::MAX;
const _: () = assert!(SHARDS_MAX < NO_PART as usize);

impl Split {
    /// Assigns each key of a namespace to a part.
    pub(super) fn keys(&mut self, map: &PresentMap, namespace: NamespaceId, keys: &Keys<'_>) {
        self.part_of_shard.resize(map.shards().len(), NO_PART);
        for (position, _) in self.parts.drain(..) {
            self.part_of_shard[position] = NO_PART;
        }
        self.part_of.clear();
        if map.shards().len() == 1 {
            self.part_of_shard[0] = 0;
            self.parts.push((0, keys.len() as u32));
            return;
        }
        let namespace = if mutant!("namespaces-share-a-seed") { NamespaceId::DEFAULT } else { namespace };
        let seed = namespace.routing_seed(map.founding().routing_seed);
        // In a loop of their own the hashes of several keys are computed at the same time.
        self.part_of.extend(keys.iter().map(|key| map.position_of(KeyHash::of(seed, key)) as u16));
        for shard_then_part in &mut self.part_of {
            let position = usize::from(*shard_then_part);
            let part = &mut self.part_of_shard[position];
            if *part == NO_PART {
                *part = self.parts.len() as u16;
                self.parts.push((position, 0));
            }
            self.parts[*part as usize].1 += 1;
            *shard_then_part = *part;
        }
    }

    /// Positions of the keys in the request, part after part, and where each part ends. Empty if there is only one part.
    pub(super) fn order(&self) -> (Vec<u32>, PartEnds) {
        if self.parts.len() == 1 {
            return Default::default();
        }
        let mut next = Vec::with_capacity(self.parts.len());
        let mut start = 0;
        for &(_, keys) in &self.parts {
            next.push(start);
            start += keys;
        }
        let mut order = vec![0; self.part_of.len()];
        for (position, &part) in self.part_of.iter().enumerate() {
            let slot = &mut next[part as usize];
            order[*slot as usize] = position as u32;
            *slot += 1;
        }
        (order, PartEnds(next))
    }

    /// The part of the key at a position of the request.
    pub(super) fn part(&self, position: usize) -> usize {
        self.part_of.get(position).map_or(0, |&part| part as usize)
    }
}
