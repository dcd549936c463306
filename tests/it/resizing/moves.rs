//! Watches how replicas move between nodes.

use std::collections::{BTreeMap, BTreeSet};

use dkc::types::ids::{NodeId, ShardId, Term};

use crate::harness::cluster::Cluster;

/// Counts each replica that is added to a shard, also one that is removed again later.
#[derive(Default)]
pub(crate) struct Moves {
    /// The nodes of each shard, as its latest leader has reported them.
    members: BTreeMap<ShardId, (Term, BTreeSet<NodeId>)>,
    /// How many replicas each node has received, and their bytes.
    received: BTreeMap<NodeId, (u32, u64)>,
}

impl Moves {
    /// Asks the leaders for their replicas. Call it more often than the controller plans.
    pub(crate) fn look(&mut self, cluster: &Cluster) {
        for status in cluster.statuses() {
            for shard in status.stores.iter().flat_map(|store| &store.shards).filter(|shard| shard.role == "leader") {
                let nodes: BTreeSet<_> = shard.peers.iter().map(|peer| peer.place.node).chain([status.node]).collect();
                let (term, known) = self.members.entry(shard.shard).or_insert_with(|| (shard.term, nodes.clone()));
                if shard.term < *term {
                    continue;
                }
                for node in nodes.difference(known) {
                    let (replicas, bytes) = self.received.entry(*node).or_default();
                    *replicas += 1;
                    *bytes += shard.memory_bytes;
                }
                (*term, *known) = (shard.term, nodes);
            }
        }
    }

    /// The number of replicas that a node has.
    pub(crate) fn replicas_of(&self, node: NodeId) -> u32 {
        self.members.values().filter(|(_, nodes)| nodes.contains(&node)).count() as u32
    }

    /// Counts from 0 again.
    pub(crate) fn reset(&mut self) {
        self.received.clear();
    }

    /// The replicas that all nodes have received, and their bytes.
    pub(crate) fn total(&self) -> (u32, u64) {
        self.received.values().fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1))
    }
}
