//! Finds the successor of a rebuilt or replaced node.
//!
//! A replica that went elsewhere first would be copied twice, would use the quotas of that node meanwhile, and could end
//! on the host of another replica.

use super::layout::{Health, Layout, NodeEntry, ReplicaEntry};
use super::{Observed, SUCCESSOR_MICROS_MAX};
use dkc_mutant::mutant;
use dkc_types::cluster::NodeState;

impl Layout {
    /// Notes the successor of each leaving node, and whether it is still awaited.
    pub(super) fn find_successors(&mut self, observed: &Observed) {
        for at in 0..self.nodes.len() {
            let old = &self.nodes[at];
            if old.state != NodeState::Leaving || old.peer_address.is_empty() || mutant!("successors-ignored") {
                continue;
            }
            let succeeds = |node: &NodeEntry| node.state == NodeState::Active && node.peer_address == old.peer_address;
            let Some(successor) = self.nodes.iter().position(succeeds) else { continue };

            // A new controller must not begin the wait again. The old node fell silent before the admission.
            let waited_micros = *observed.admitted_micros.get(&self.nodes[successor].id).unwrap_or(&old.silent_micros);
            let node = &mut self.nodes[successor];
            node.is_awaited = !node.is_usable && !node.is_drained && waited_micros < SUCCESSOR_MICROS_MAX;
            self.nodes[at].successor = Some(successor);
        }
    }

    /// The node that should get the shard's replica that is not in the stores `others`. `None` if one of those is
    /// missing, too: then the shard must not wait.
    pub(super) fn successor_for(&self, shard: usize, others: &[usize]) -> Option<usize> {
        let replicas = &self.shards[shard].replicas;
        let successor = self.node_of(replicas.iter().find(|one| !others.contains(&one.store))?.store).successor?;
        let answers = |one: &&ReplicaEntry| others.contains(&one.store) && one.health >= Health::Behind;
        (replicas.iter().filter(answers).count() + 1 == replicas.len()).then_some(successor)
    }

    /// The successors that have not been given all replicas of their old nodes yet.
    pub(super) fn unfilled_successors(&self) -> impl Iterator<Item = usize> {
        self.stores.iter().filter(|store| !store.shards.is_empty()).filter_map(|store| self.nodes[store.node].successor)
    }
}
