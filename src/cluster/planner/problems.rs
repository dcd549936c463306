//! What the planner cannot do, as warnings for operators.

use std::collections::BTreeMap;
use std::fmt;

use dkc_types::ids::{NodeNumber, ShardId};
use dkc_types::warning::{Warning, WarningKind};

/// Maximum number of problems of one kind that are listed.
const PROBLEMS_PER_KIND_MAX: usize = 8;

/// Why a replica cannot be placed now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Obstacle {
    /// The stores that it could go to are receiving others. This ends by itself.
    Busy,
    /// Each reachable node has a replica of the shard or is leaving.
    Nodes,
    /// Only drained nodes could take it, such as this node.
    Drained(NodeNumber),
    /// It should go to this successor of its node, which has not started yet.
    Successor(NodeNumber),
    /// One host would get the shard's majority, unless the shard waits for this node to recover.
    HostMajority(NodeNumber),
    /// No store has enough memory.
    Memory,
    /// Too few of its other replicas are reachable.
    Members,
}

/// What cannot be done. Equal problems of several shards are one line.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Problem {
    /// No leader reports the shard.
    Leaderless,
    /// This number of nodes is unreachable, so the network may have failed.
    Paused(usize),
    /// The node's replica is unreachable, and cannot be replaced.
    Dead(NodeNumber, Obstacle),
    /// A replica cannot leave the node.
    Leaving(NodeNumber, Obstacle),
    /// The node should get a replica, and is unreachable. No other node can take it.
    Awaited(NodeNumber, Obstacle),
    /// A move cannot go on without the node, which is unreachable and is not given up yet.
    Waiting(NodeNumber),
    /// The node reports to the controller, but a leader cannot reach it at this address.
    PortClosed(NodeNumber, String),
    /// The node should get a replica, and has no disk space.
    DiskFull(NodeNumber),
    /// The node should get a replica, and is marked for stalled links.
    Stalled(NodeNumber),
    /// The node should get a replica, and that takes too long for no known reason.
    Slow(NodeNumber),
    /// The shard's leader does not carry out a split.
    SlowSplit,
    /// The shard has this number of replicas, and should have more.
    Copies(usize, Obstacle),
    /// The shard has more replicas than it should.
    Surplus(Obstacle),
    /// The node has a store that is almost full, and nothing can leave it.
    Full(NodeNumber),
    /// Like `Full`, but adding nodes would not help, because this shard is much larger than the others.
    Oversized(NodeNumber),
    /// The node has the only replica of every shard, and the other nodes get none.
    SingleServer(NodeNumber),
    /// The same, while the replication factor is automatic.
    Growing(NodeNumber),
    /// The automatic replication factor cannot rise, although there are enough nodes.
    NoRoomToGrow,
    /// The shard has no majority without this zone.
    Zone(String),
}

impl Problem {
    fn kind(&self) -> WarningKind {
        use Problem::{
            Awaited, Copies, Dead, DiskFull, Full, Growing, Leaderless, Leaving, NoRoomToGrow, Oversized, Paused,
            PortClosed, SingleServer, Slow, SlowSplit, Stalled, Surplus, Waiting, Zone,
        };
        match self {
            Leaderless => WarningKind::Leaderless,
            Paused(_) | Dead(..) | Copies(..) | SingleServer(_) | Growing(_) | NoRoomToGrow => {
                WarningKind::UnderReplicated
            }
            Leaving(..) | Awaited(..) | Waiting(_) | PortClosed(..) | DiskFull(_) | Stalled(_) | Slow(_)
            | SlowSplit | Surplus(_) => WarningKind::MoveBlocked,
            Full(_) | Oversized(_) => WarningKind::MemoryLow,
            Zone(_) => WarningKind::Zones,
        }
    }
}

/// All problems, each with the first shard that has it, and the number of shards.
#[derive(Default)]
pub(super) struct Problems(BTreeMap<Problem, (ShardId, usize)>);

impl Problems {
    /// Notes a problem of a shard, unless it is about to end by itself.
    pub(super) fn add(&mut self, problem: Problem, shard: ShardId) {
        use Problem::{Awaited, Copies, Dead, Leaving};
        let ends_by_itself = match problem {
            Dead(_, why) | Leaving(_, why) | Awaited(_, why) | Copies(_, why) => why == Obstacle::Busy,
            _ => false,
        };
        if !ends_by_itself {
            self.0.entry(problem).or_insert((shard, 0)).1 += 1;
        }
    }

    /// Drops the problems that the next round of a forecast finds again, if they remain.
    pub(super) fn begin_again(&mut self) {
        use Problem::{DiskFull, Leaderless, PortClosed, Slow, Stalled};
        self.0.retain(|problem, _| matches!(problem, Leaderless | PortClosed(..) | DiskFull(_) | Stalled(_) | Slow(_)));
    }

    /// A warning for each. The limit is for each kind, so that many problems of one kind hide no other.
    pub(super) fn warnings(&self) -> Vec<Warning> {
        let mut warnings = Vec::new();
        let mut counts = BTreeMap::<WarningKind, usize>::new();
        for (problem, (first, shards)) in &self.0 {
            let count = counts.entry(problem.kind()).or_default();
            *count += 1;
            if *count <= PROBLEMS_PER_KIND_MAX {
                let more = if *shards > 1 { format!(" and {} more", shards - 1) } else { String::new() };
                warnings.push(Warning { kind: problem.kind(), text: format!("{problem} (shard {first}{more})") });
            }
        }
        for (kind, count) in counts.into_iter().filter(|(_, count)| *count > PROBLEMS_PER_KIND_MAX) {
            warnings.push(Warning { kind, text: format!("and {} similar problems", count - PROBLEMS_PER_KIND_MAX) });
        }
        warnings
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Problem::Leaderless => {
                f.write_str("there is no leader: start the unreachable nodes, and keep their data directories")
            }
            Problem::Paused(nodes) => write!(
                f,
                "automatic repair is paused, because {nodes} nodes are unreachable: fix the network, start the nodes, \
                 or decommission lost ones"
            ),
            Problem::Dead(node, why) => write!(f, "cannot re-replicate the unreachable replicas of node {node}: {why}"),
            Problem::Leaving(node, why) => write!(f, "cannot move replicas off node {node}: {why}"),
            Problem::Awaited(node, why) => {
                write!(f, "replicas are waiting for node {node}, which is unreachable: {why}")
            }
            Problem::Waiting(node) => write!(
                f,
                "a move is waiting for node {node}, which is unreachable: start it or, if it is lost, decommission \
                 or replace it"
            ),
            Problem::PortClosed(node, address) => write!(
                f,
                "node {node} is running, but other nodes cannot reach it at {address}: check this address and the \
                 firewall"
            ),
            Problem::DiskFull(node) => {
                write!(f, "node {node} has no disk space for replicas: free or add space on it, or add a node")
            }
            Problem::Stalled(node) => write!(
                f,
                "a move is waiting for node {node}, whose connections deliver no data: check its MTU and firewall, or \
                 add a node"
            ),
            Problem::Slow(node) => {
                write!(
                    f,
                    "a move to node {node} has not finished after several minutes: check its log, disk and network"
                )
            }
            Problem::SlowSplit => f.write_str(
                "a split has not finished, because a replica is lagging, has diverged or has a full disk: see the \
                 other warnings and the log of the shard's leader",
            ),
            Problem::Copies(1, why) => write!(f, "under-replicated with 1 replica: {why}"),
            Problem::Copies(count, why) => write!(f, "under-replicated with {count} replicas: {why}"),
            Problem::Surplus(why) => write!(f, "cannot remove surplus replicas: {why}"),
            Problem::SingleServer(node) => write!(
                f,
                "node {node} holds the only replica of each shard: once there are three nodes, run `dkc cluster set \
                 --replication-factor 3`"
            ),
            Problem::Growing(node) => write!(
                f,
                "node {node} holds the only replica of each shard, until three nodes are running and have room for all \
                 shards"
            ),
            Problem::NoRoomToGrow => f.write_str(
                "the nodes lack the memory or disk space for three replicas of each shard: raise --memory-max, free \
                 disk space, or add a node",
            ),
            Problem::Full(node) => write!(
                f,
                "a store on node {node} uses more than {} % of its memory, and no other store has room: add a node, \
                 or raise --memory-max",
                super::FULL_PERCENT
            ),
            Problem::Oversized(node) => write!(
                f,
                "a store on node {node} uses more than {} % of its memory for data that no split divides, such as a \
                 one-shard namespace: raise --memory-max, or spread that namespace",
                super::FULL_PERCENT
            ),
            Problem::Zone(zone) => write!(
                f,
                "the loss of zone {zone:?} would stop shards, because it holds a majority of their replicas: add \
                 nodes so that there are at least three zones"
            ),
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::Busy => f.write_str("other replicas are being moved; wait for them to finish"),
            Obstacle::Nodes => f.write_str("no other node can take replicas; add a node, or start an unreachable one"),
            Obstacle::Drained(node) => {
                write!(f, "only drained nodes can take replicas; wait, or run `dkc node drain {node} --end`")
            }
            Obstacle::Successor(node) => {
                write!(f, "the cluster waits up to a minute for the replacement; start node {node}")
            }
            Obstacle::HostMajority(node) => write!(
                f,
                "without node {node}, one host would hold a majority of the replicas; start or repair node {node}, or \
                 add a node on another host"
            ),
            Obstacle::Memory => f.write_str("no other store has enough memory; add a node, or raise --memory-max"),
            Obstacle::Members => f.write_str("too few of the other replicas are reachable; start their nodes"),
        }
    }
}
