//! What operators are told about the replicas of a node: how many it has, and how much still has to move.
//!
//! The planner places only a few replicas at a time. So the rest is estimated, or the time left would be far too short.

use crate::cluster::planner::{NODE_UNREACHABLE_MICROS_MAX, Observed};
use crate::cluster::state::ClusterState;
use crate::types::cluster::{NodeDescription, NodeState, NodeStatus};

/// Adds the replicas to a status that has the node's description, state and silence.
pub(super) fn count_replicas(state: &ClusterState, observed: &Observed, status: &mut NodeStatus) {
    let node = status.description.node;
    let (mut held, mut bytes, mut receives) = (0, 0u64, false);
    for (shard, (leader, load)) in &observed.shards {
        let is_here = load.members.iter().any(|member| member.location.node == node && member.is_voter);
        status.replicas += u32::from(is_here);
        status.leaders += u32::from(leader.node == node);
        held = load.bytes.saturating_mul(is_here.into()).saturating_add(held);
        bytes = bytes.saturating_add(load.bytes);
        let placed = state.placement(*shard).map(|placement| placement.locations.iter().any(|at| at.node == node));
        if placed.is_some_and(|placed| placed != is_here) || (is_here && status.state != NodeState::Active) {
            status.pending_replicas += 1;
            status.pending_bytes = status.pending_bytes.saturating_add(load.bytes);
            receives |= !is_here;
        }
    }
    let estimate = if status.pending_replicas > 0 && status.silent_micros >= state.settings().dead_after_micros {
        held
    } else if receives && status.state == NodeState::Active && state.settings().balance {
        share(state, observed, &status.description, bytes).saturating_sub(held)
    } else {
        0
    };
    status.pending_bytes = status.pending_bytes.max(estimate);
}

/// What a node has in a balanced cluster whose shards have this many bytes together.
fn share(state: &ClusterState, observed: &Observed, node: &NodeDescription, bytes: u64) -> u64 {
    let memory = |node: &NodeDescription| f64::from(node.stores) * node.memory_bytes_max.max(1) as f64;
    let answers = |node: &&NodeDescription| {
        observed.silent_micros.get(&node.node).is_some_and(|silent| *silent <= NODE_UNREACHABLE_MICROS_MAX)
    };
    let active = state.nodes().filter(|(_, node)| node.state == NodeState::Active);
    let all: f64 = active.map(|(_, node)| &node.description).filter(answers).map(memory).sum();
    // A node has one replica of a shard at most.
    (bytes as f64 * (f64::from(state.settings().copies) * memory(node) / all).min(1.0)) as u64
}
