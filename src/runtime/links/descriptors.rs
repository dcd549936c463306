//! How many file descriptors a node sets aside for its links.
//!
//! Each kind of link is counted as if it shared no connection with another kind, and as if all its lanes were open. So
//! healthy clusters use about a quarter of the result. Where the replicas are is not known in advance, so their number
//! is estimated, with a margin.

use crate::types::limits::{DIRECT_PAIRS_MAX, GROUP_VOTERS_MAX};

/// Connections between two stores that share a shard: each opens one for each of three lanes.
const RAFT_CONNECTIONS: u64 = 6;
/// Connections of a store that sends parts to another store: the main one, and one for pings.
const PART_CONNECTIONS: u64 = 2;
/// Connections between the controller and a store that it polls, or between the first stores of two nodes.
const CONTROL_CONNECTIONS: u64 = 2;

/// What decides the links of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkShape {
    /// The stores of this node.
    pub stores: u16,
    /// The stores of each other node that was not removed.
    pub others: Vec<u16>,
    /// The shards that exist now.
    pub shards: u32,
    /// The replication factor.
    pub copies: u8,
    /// The number of zones.
    pub zones: usize,
    /// The stores in this node's zone, its own among them.
    pub zone_stores: u64,
}

impl LinkShape {
    /// A node of a new cluster of equal nodes, without zones.
    #[must_use]
    pub fn uniform(nodes: usize, stores: u16, shards: u32, copies: u8) -> LinkShape {
        let others = vec![stores; nodes.saturating_sub(1)];
        let zone_stores = nodes as u64 * u64::from(stores);
        LinkShape { stores, others, shards, copies, zones: 1, zone_stores }
    }

    /// The descriptors for the links of the node.
    #[must_use]
    pub fn descriptors(&self) -> u64 {
        let own = u64::from(self.stores);
        let remote: u64 = self.others.iter().copied().map(u64::from).sum();
        let all = own + remote;

        // A node that forwards has one link to each remote store. Otherwise each of its stores has one.
        let forwards = |stores: u64| stores * (all - stores) > DIRECT_PAIRS_MAX as u64;
        let with_node = |&theirs: &u16| {
            let theirs = u64::from(theirs);
            let outgoing = if forwards(own) { theirs } else { own * theirs };
            let incoming = if forwards(theirs) { own } else { own * theirs };
            outgoing + incoming
        };
        let parts = PART_CONNECTIONS * self.others.iter().map(with_node).sum::<u64>();

        // With few zones, each zone has a replica of every shard, however small it is. A node with much memory may have
        // twice its even share.
        let shards = u64::from(self.shards);
        let copies = u64::from(self.copies);
        let zones = self.zones.max(1) as u64;
        let even_share = match zones <= copies {
            true => (shards * copies.div_ceil(zones) * own).div_ceil(self.zone_stores.max(own)),
            false => (shards * copies * own).div_ceil(all),
        };
        let replicas = shards.min(2 * even_share);

        // Each store may also move a replica, and one store has the meta shard.
        let raft = RAFT_CONNECTIONS * (replicas * copies.saturating_sub(1) + own + GROUP_VOTERS_MAX as u64);

        // Any node may get the controller. The links of former controllers stay until they are idle.
        let nodes = self.others.len() as u64;
        let control = CONTROL_CONNECTIONS * (remote + own * nodes.min(GROUP_VOTERS_MAX as u64) + nodes);

        // If the link between two other nodes breaks, all further nodes share its connections, with two sockets for
        // each.
        let direct = parts + raft + control;
        let relayed = (2 * direct).checked_div(nodes * nodes.saturating_sub(1)).unwrap_or(0);

        // Only a few stores use all lanes with each other, so the pairs of stores leave room for relays.
        (direct + relayed).min(RAFT_CONNECTIONS * own * remote)
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::links::descriptors::*;

    fn uniform(nodes: usize, stores: u16, shards: u32) -> LinkShape {
        LinkShape::uniform(nodes, stores, shards, 3)
    }

    #[test]
    fn links_grow_with_the_stores_and_not_with_their_pairs() {
        assert_eq!(uniform(1, 256, 512).descriptors(), 0);
        assert_eq!(uniform(3, 1, 12).descriptors(), 12);
        let (small, large) = (uniform(10, 16, 320).descriptors(), uniform(10, 64, 1_280).descriptors());
        assert!(large <= 4 * small, "{small} and {large}");
    }

    #[test]
    fn a_node_of_a_small_zone_has_room_for_its_many_replicas() {
        let shape = LinkShape { zones: 3, zone_stores: 4 * 32, ..uniform(100, 32, 4_096) };
        assert!(shape.descriptors() > uniform(100, 32, 4_096).descriptors() + RAFT_CONNECTIONS * 2 * 1_024);
    }
}
