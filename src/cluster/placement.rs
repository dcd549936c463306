//! Chooses the stores for the replicas of a new cluster.
//!
//! The replicas of a shard are on different nodes, and the first one is the preferred leader. Leaders are assigned to
//! the nodes in turn, and so are followers. So all nodes have about the same number of replicas and of leaders, spread
//! over their stores. Which nodes follow a leader changes from round to round: when a node fails, its leaderships go to
//! all other nodes and not just to its neighbour. In a large cluster this would be too many: [`place_in_ring`].

use dkc_types::ids::{NodeId, StoreId};
use dkc_types::location::StoreLocation;

/// How many leaders and followers each node has got. Both kinds are assigned to the node's stores in turn.
struct Given<'a> {
    nodes: &'a [(NodeId, u16)],
    counts: Vec<[usize; 2]>,
}

impl Given<'_> {
    fn new(nodes: &[(NodeId, u16)]) -> Given<'_> {
        Given { nodes, counts: vec![[0; 2]; nodes.len()] }
    }

    /// The store for the node's next leader or follower.
    fn next(&mut self, at: usize, follows: bool) -> StoreLocation {
        let (node, stores) = self.nodes[at];
        assert!(stores > 0, "a node has stores");
        let turn = &mut self.counts[at][usize::from(follows)];
        // Followers begin with the last store, which has the fewest leaders.
        let store =
            if follows { usize::from(stores) - 1 - *turn % usize::from(stores) } else { *turn % usize::from(stores) };
        *turn += 1;
        StoreLocation { node, store: StoreId(store as u16) }
    }
}

/// The stores for `copies` replicas of each of `shards` shards. `nodes` says how many stores each node has.
///
/// # Panics
/// There are fewer nodes than copies, or a node has no store.
#[must_use]
pub fn place_replicas(nodes: &[(NodeId, u16)], shards: u32, copies: usize) -> Vec<Vec<StoreLocation>> {
    assert!(copies <= nodes.len(), "each replica of a shard has a node of its own");
    let count = nodes.len();
    let mut given = Given::new(nodes);
    (0..shards as usize)
        .map(|number| {
            let (first, round) = (number % count, number / count);
            let others = |follower: usize| (first + 1 + (round + follower) % (count - 1)) % count;
            let leader = given.next(first, false);
            let followers = (0..copies - 1).map(|follower| given.next(others(follower), true));
            std::iter::once(leader).chain(followers).collect()
        })
        .collect()
}

/// As [`place_replicas`], for clusters of many nodes: the nodes form a ring, and each shard is on neighbours. So a node
/// has shards in common with few others, and if two nodes fail, it is unlikely that a shard has lost two replicas. What
/// a node led falls to its neighbours only.
///
/// # Panics
/// There are fewer nodes than copies, or a node has no store.
#[must_use]
pub fn place_in_ring(nodes: &[(NodeId, u16)], shards: u32, copies: usize) -> Vec<Vec<StoreLocation>> {
    assert!((1..=nodes.len()).contains(&copies), "each replica of a shard has a node of its own");
    let count = nodes.len();
    let shards = shards as usize;
    let mut given = Given::new(nodes);
    (0..shards)
        .map(|number| {
            let round = number / count;
            // The last round may have fewer shards than nodes. They are spread over the ring.
            let in_round = (shards - round * count).min(count);
            let first = number % count * count / in_round;
            // In each round another one of the neighbours leads.
            let node = |replica: usize| (first + (round + replica) % copies) % count;
            (0..copies).map(|replica| given.next(node(replica), replica > 0)).collect()
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use crate::placement::*;
    use std::collections::BTreeMap;

    type Place = fn(&[(NodeId, u16)], u32, usize) -> Vec<Vec<StoreLocation>>;

    #[test]
    fn replicas_and_leaders_are_spread_over_nodes_and_stores() {
        for (nodes, stores, shards, copies, place, spread_max) in [
            (1, 4, 9, 1, place_replicas as Place, 3),
            (3, 2, 12, 3, place_replicas, 3),
            (5, 2, 40, 3, place_replicas, 3),
            (7, 3, 210, 5, place_replicas, 3),
            (2, 1, 6, 2, place_replicas, 3),
            (9, 2, 72, 3, place_in_ring, 1),
            (10, 4, 165, 3, place_in_ring, 1),
            (13, 3, 500, 5, place_in_ring, 1),
            (9, 1, 31, 7, place_in_ring, 1),
            (12, 1, 32, 1, place_in_ring, 1),
            (100, 8, 3_200, 3, place_in_ring, 1),
        ] {
            let cluster: Vec<_> = (0..nodes).map(|node| (NodeId(node), stores)).collect();
            let locations = place(&cluster, shards, copies);
            let (mut all, mut leaders) = (BTreeMap::new(), BTreeMap::new());
            for replicas in &locations {
                assert_eq!(replicas.len(), copies);
                let mut on: Vec<_> = replicas.iter().map(|location| location.node).collect();
                on.sort_unstable();
                on.dedup();
                assert_eq!(on.len(), copies, "each on a node of its own");
                *leaders.entry(replicas[0].node).or_insert(0u32) += 1;
                replicas.iter().for_each(|location| *all.entry(*location).or_insert(0u32) += 1);
            }
            let spread = |counts: Vec<u32>| counts.iter().max().unwrap() - counts.iter().min().unwrap();
            assert!(spread(leaders.into_values().collect()) <= 1);
            assert_eq!(all.len(), nodes as usize * usize::from(stores), "every store has some");
            assert!(spread(all.into_values().collect()) <= spread_max, "{nodes} {stores} {shards} {copies}");
        }
    }

    #[test]
    fn the_shards_that_a_node_leads_fail_over_to_all_other_nodes() {
        let cluster: Vec<_> = (0..4).map(|node| (NodeId(node), 1)).collect();
        let locations = place_replicas(&cluster, 40, 2);
        let heirs: std::collections::BTreeSet<_> = locations
            .iter()
            .filter(|replicas| replicas[0].node == NodeId(0))
            .map(|replicas| replicas[1].node)
            .collect();
        assert_eq!(heirs.len(), 3);
    }

    /// The share of all pairs of nodes that hold two of three replicas of some shard.
    fn fatal_pairs(nodes: u64, locations: &[Vec<StoreLocation>]) -> f64 {
        let pairs: std::collections::BTreeSet<(NodeId, NodeId)> = locations
            .iter()
            .flat_map(|replicas| replicas.iter().flat_map(|one| replicas.iter().map(|other| (one.node, other.node))))
            .filter(|(one, other)| one < other)
            .collect();
        pairs.len() as f64 / (nodes * (nodes - 1) / 2) as f64
    }

    #[test]
    fn in_a_large_cluster_two_lost_nodes_rarely_stop_a_shard() {
        let cluster: Vec<_> = (0..100).map(|node| (NodeId(node), 8)).collect();
        assert!(fatal_pairs(100, &place_in_ring(&cluster, 3_200, 3)) < 0.05);
        assert!(fatal_pairs(100, &place_replicas(&cluster, 3_200, 3)) > 0.5);
    }
}
