//! What operators are told about the replicas of a node: how many it has, and how much still has to move.
//!
//! The planner places only a few replicas at a time. So the rest is estimated, or the time left would be far too short.

use std::collections::{BTreeMap, BTreeSet};

use dkc_cluster::planner::{NODE_UNREACHABLE_MICROS_MAX, Observed};
use dkc_cluster::state::ClusterState;
use dkc_types::cluster::{MemberLoad, NodeDescription, NodeState, NodeStatus};
use dkc_types::ids::{NodeId, ShardId};

/// The replicas of one node.
#[derive(Clone, Copy, Default)]
struct Tally {
    held_bytes: u64,
    receives: bool,
}

/// Whether a member is a complete replica of its shard. Of two placed replicas, the second stays a learner.
pub(super) fn has_arrived(state: &ClusterState, shard: ShardId, member: &MemberLoad) -> bool {
    let is_second =
        || state.placement(shard).is_some_and(|placed| placed.locations.get(1..) == Some(&[member.location]));
    member.is_voter || (member.is_caught_up && is_second())
}

/// Adds the replicas to statuses that have each node's description, state and silence.
pub(super) fn count_replicas(state: &ClusterState, observed: &Observed, nodes: &mut [NodeStatus]) {
    let positions: BTreeMap<NodeId, usize> = nodes.iter().map(|status| status.description.node).zip(0..).collect();
    let mut tallies = vec![Tally::default(); nodes.len()];
    let mut bytes = 0u64;

    // Count what the leaders report. A replica is pending if it has yet to arrive at a node, or to leave it.
    for (shard, (leader, load)) in &observed.shards {
        bytes = bytes.saturating_add(load.bytes);
        let holders =
            load.members.iter().filter(|member| has_arrived(state, *shard, member)).map(|member| member.location.node);
        let placed = state.placement(*shard).map(|placement| placement.locations.iter().map(|at| at.node));
        let concerned: BTreeSet<NodeId> =
            holders.clone().chain(placed.clone().into_iter().flatten()).chain([leader.node]).collect();

        for (node, at) in concerned.into_iter().filter_map(|node| Some((node, *positions.get(&node)?))) {
            let status = &mut nodes[at];
            let tally = &mut tallies[at];
            let is_here = holders.clone().any(|holder| holder == node);
            status.replicas += u32::from(is_here);
            status.leaders += u32::from(leader.node == node);
            tally.held_bytes = load.bytes.saturating_mul(is_here.into()).saturating_add(tally.held_bytes);

            let moves = placed.clone().is_some_and(|mut placed| placed.any(|other| other == node) != is_here);
            if moves || (is_here && status.state != NodeState::Active) {
                status.pending_replicas += 1;
                status.pending_bytes = status.pending_bytes.saturating_add(load.bytes);
                tally.receives |= !is_here;
            }
        }
    }

    // Estimate what is not placed yet: a dead node loses all that it holds, and a receiving node gets its share.
    for (status, Tally { held_bytes, receives }) in nodes.iter_mut().zip(tallies) {
        let estimate = if status.pending_replicas > 0 && status.silent_micros >= state.settings().dead_after_micros {
            held_bytes
        } else if receives && status.state == NodeState::Active && state.settings().balance {
            share(state, observed, &status.description, bytes).saturating_sub(held_bytes)
        } else {
            0
        };
        status.pending_bytes = status.pending_bytes.max(estimate);
    }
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
