//! What the planner cannot do, as lines for people.

use std::collections::BTreeMap;

use crate::types::ids::{NodeNumber, ShardId};

/// At most so many problems are listed.
const PROBLEMS_MAX: usize = 16;

/// Why a replica cannot be placed now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Obstacle {
    /// The stores that it could go to are receiving others. This ends by itself.
    Busy,
    /// Each node that answers has a replica of the shard, is drained or is leaving.
    Nodes,
    /// No store has room.
    Memory,
    /// Too few of its other replicas answer.
    Members,
}

/// What cannot be done. Equal problems of several shards are one line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Problem {
    /// No leader reports the shard.
    Leaderless,
    /// So many nodes are silent that the network may have failed.
    Paused(usize),
    /// The node's replica does not answer, and cannot be replaced.
    Dead(NodeNumber, Obstacle),
    /// A replica cannot leave the node.
    Leaving(NodeNumber, Obstacle),
    /// The node should get a replica, and does not answer. No other one can take it.
    Awaited(NodeNumber, Obstacle),
    /// A move cannot go on without the node, which does not answer and is not given up yet.
    Waiting(NodeNumber),
    /// The shard has so many replicas, and should have more.
    Copies(usize, Obstacle),
    /// The node has a store that is almost full, and nothing can leave it.
    Full(NodeNumber),
    /// The node has the only replica of every shard, and the other nodes get none.
    SingleServer(NodeNumber),
}

/// All problems, each with the first shard that has it, and the number of shards.
#[derive(Default)]
pub(super) struct Problems(BTreeMap<Problem, (ShardId, usize)>);

impl Problems {
    /// Notes a problem of a shard, unless it is about to end by itself.
    pub(super) fn add(&mut self, problem: Problem, shard: ShardId) {
        use Problem::{Awaited, Copies, Dead, Leaving};
        if !matches!(problem, Dead(_, why) | Leaving(_, why) | Awaited(_, why) | Copies(_, why) if why == Obstacle::Busy)
        {
            self.0.entry(problem).or_insert((shard, 0)).1 += 1;
        }
    }

    /// Drops what another look at the same reports finds again.
    pub(super) fn begin_again(&mut self) {
        self.0.retain(|problem, _| *problem == Problem::Leaderless);
    }

    /// A line for each.
    pub(super) fn lines(&self) -> Vec<String> {
        let shards = |(first, count): (ShardId, usize)| match count {
            1 => format!("shard {first}"),
            2 => format!("shard {first} and another one"),
            _ => format!("shard {first} and {} others", count - 1),
        };
        let line = |(problem, concerned): (&Problem, &(ShardId, usize))| format!("{problem} ({})", shards(*concerned));
        let mut lines: Vec<String> = self.0.iter().take(PROBLEMS_MAX).map(line).collect();
        if self.0.len() > PROBLEMS_MAX {
            lines.push(format!("and {} other problems", self.0.len() - PROBLEMS_MAX));
        }
        lines
    }
}

impl std::fmt::Display for Problem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Problem::Leaderless => {
                f.write_str("there is no leader: start the nodes that are silent, and keep their data directories")
            }
            Problem::Paused(nodes) => write!(
                f,
                "{nodes} nodes do not answer, which may be a failure of the network, so their replicas are not created \
                 anew: start these nodes again, or decommission those that are lost"
            ),
            Problem::Dead(node, why) => write!(f, "node {node} has a replica that does not answer, and {why}"),
            Problem::Leaving(node, why) => write!(f, "node {node} cannot be left, because {why}"),
            Problem::Awaited(node, why) => write!(f, "node {node} should get a replica and does not answer, and {why}"),
            Problem::Waiting(node) => write!(
                f,
                "a move waits for node {node}, which does not answer: start it, or decommission or replace it if it is lost"
            ),
            Problem::Copies(1, why) => write!(f, "there is only 1 replica, because {why}"),
            Problem::Copies(count, why) => write!(f, "there are only {count} replicas, because {why}"),
            Problem::SingleServer(node) => write!(
                f,
                "node {node} keeps the only replica of each shard: when there are three nodes, run `dkc cluster set --copies 3`"
            ),
            Problem::Full(node) => write!(
                f,
                "a store of node {node} uses more than {} % of its memory, and no other store has room: add a node",
                super::FULL_PERCENT
            ),
        }
    }
}

impl std::fmt::Display for Obstacle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Obstacle::Busy => "other replicas are being moved: wait",
            Obstacle::Nodes => "no other node is free for one: add a node, or start those that are silent",
            Obstacle::Memory => "no other store has room for one: add a node",
            Obstacle::Members => "too few of the other replicas answer: start the nodes that are silent",
        })
    }
}
