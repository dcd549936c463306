//! Decides where the replicas of all shards should be, and which shards split.
//!
//! The planner is a pure function of the cluster state and of what stores report. The controller, which is the leader
//! of the meta shard, calls it again and again, and writes what it returns to the meta shard's log as placements. Each
//! shard then follows its placement by itself.
//!
//! In this order:
//! 1. moves whose target is unreachable, has no disk space or has stalled links; then lost replicas, first those of the
//!    shards that have the fewest left
//! 2. leaders on drained nodes, and replicas on leaving nodes
//! 3. the number of replicas, which rises to three in a cluster that has grown (`growth`)
//! 4. two replicas in one zone, although another zone has room; then a majority on one host (`hosts`)
//! 5. stores that use more than 85 % of their memory
//! 6. splits, if there are too few shards for the stores
//! 7. memory in balance over stores, and leaders in balance over nodes and their stores
//!
//! A shard moves by one replica at a time, and only when its leader has reported that it is where the last placement
//! wants it. The planner remembers nothing: it can stop after any step, on any node, and go on elsewhere.
//!
//! Hosts are failure domains below zones. A new replica goes to a host without another one if possible, and balancing
//! never raises their number on a host. Unlike a lost zone, a lost host does not pause repair.
//!
//! The replicas of a leaving node go to its *successor*, the active node at the same address, unless memory, disk space,
//! zones or hosts favour another node. They wait a minute for it to start, except in shards that miss another replica.
//!
//! A node without disk space or with stalled links is the last choice for a replica, even as a successor, and moves to it
//! are redirected if another node has room, subject to the rule for hosts. A move that is only slow is never cancelled,
//! but once it is overdue, other repairs no longer queue behind it.
//!
//! The stores of a returning node start one after another, and each replica counts as dead until its own leader has
//! reached it. So these replicas get a minute to answer. They move to another store of their own node only when that
//! has been running for `dead-after`.
//!
//! If two nodes fail, the shards lose their majority that have two of three replicas there. So each node should have
//! shards in common with few others, in the way of copysets (Cidon and others, USENIX ATC 2013). New clusters are
//! created like this (`place_in_ring`), and where several stores are equally good for a replica, the planner prefers
//! one whose node has shards in common with the nodes of the other replicas.

mod balance;
mod growth;
mod hosts;
mod layout;
mod leaders;
mod problems;
mod repair;
mod splits;
mod successors;
mod target;

pub use splits::{shards_max, splits_pending};

use std::collections::{BTreeMap, BTreeSet};

use super::FoundingMap;
use super::state::ClusterState;
use dkc_mutant::mutant;
use dkc_types::cluster::{NodeState, ShardLoad};
use dkc_types::ids::{NodeId, NodeNumber, ShardId};
use dkc_types::limits::{CHECKPOINT_RATE_MIN, DEAD_AFTER_MICROS_MIN};
use dkc_types::location::StoreLocation;
use dkc_types::warning::Warning;
use growth::Growth;
use layout::Layout;

/// A node gets replicas and leaders only if it was heard within this time, and is not dead. Nodes report more often.
pub const NODE_UNREACHABLE_MICROS_MAX: u64 = 8_000_000;
/// A replica that was unreachable for longer does not answer at the moment. Leaders send heartbeats much more often.
pub const ANSWER_MICROS_MAX: u64 = DEAD_AFTER_MICROS_MIN;
/// A store that should get a replica and is unreachable for this long is given up for another one.
const TARGET_UNREACHABLE_MICROS_MAX: u64 = 60_000_000;
/// After a node has returned, its replicas have this long to answer before they are re-replicated to other nodes.
const RETURN_MICROS_MAX: u64 = 60_000_000;
/// After its admission, a successor has this long to report before the replicas of the old node go to other nodes.
const SUCCESSOR_MICROS_MAX: u64 = 60_000_000;
/// A move is reported as slow if it takes this much longer than its bytes need at the lowest rate of transfers.
const SLOW_MOVE_MICROS: u64 = 120_000_000;
/// A store is full when it uses this much of its memory limit.
pub const FULL_PERCENT: u64 = 85;
/// Smaller replicas count like this one for balancing: then their number matters, and not their size.
const REPLICA_BYTES_MIN: u64 = 16 << 20;
/// A shard that is reported as larger counts with this size.
const SHARD_BYTES_MAX: u64 = 1 << 48;
/// While a store has this many bytes to receive, it gets no other replica. That is about a second of transfers.
const RECEIVED_BYTES_MAX: u64 = 64 << 20;
/// While a store has this many replicas to receive, it gets no other one.
const RECEIVED_REPLICAS_MAX: usize = 8;
/// Maximum number of placements in a plan.
const PLACEMENTS_MAX: usize = 64;
/// A forecast ends after this many plans.
const FORECAST_PLANS_MAX: usize = 1_000;
/// Replicas of the meta shard, if the others have at least three and there are this many nodes.
const META_REPLICAS: usize = 5;

/// What the controller has observed: the latest reports of all stores.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    /// Memory that each store's counters use, bytes.
    pub stores: BTreeMap<StoreLocation, u64>,
    /// Each shard, as its leader reported it last, and where that leader is. A shard that is missing has no leader.
    pub shards: BTreeMap<ShardId, (StoreLocation, ShardLoad)>,
    /// How long ago each node was last heard, microseconds; 0 for the controller's own. A node that is missing here was
    /// never heard.
    pub silent_micros: BTreeMap<NodeId, u64>,
    /// The nodes that have not reported to this controller. They may have been unreachable for much longer than it
    /// knows.
    pub unseen: BTreeSet<NodeId>,
    /// How long ago each node came back from a long outage, or first reported to this controller, microseconds. A node
    /// that is missing here has been running for long, or is unseen.
    pub returned_micros: BTreeMap<NodeId, u64>,
    /// How long ago this controller has admitted each new node, microseconds.
    pub admitted_micros: BTreeMap<NodeId, u64>,
    /// The nodes that have no disk space for replicas.
    pub disk_full: BTreeSet<NodeId>,
    /// The nodes that are marked for stalled links. They answer heartbeats, but a snapshot does not get through.
    pub stalled: BTreeSet<NodeId>,
    /// For how long each shard that is moving has had its placement, microseconds.
    pub moving_micros: BTreeMap<ShardId, u64>,
    /// For how long each shard that should split has been told so, microseconds.
    pub splitting_micros: BTreeMap<ShardId, u64>,
}

/// What should be done now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// New placements: a shard and its stores, the preferred leader first. Each differs from where the replicas are by
    /// one replica, or in the number of replicas. There is at most one for each shard, and at most one adds a replica
    /// to any one store. The most urgent ones are first.
    pub placements: Vec<(ShardId, Vec<StoreLocation>)>,
    /// Whether the automatic replication factor should rise now. Then the plan has nothing else.
    pub raises_factor: bool,
    /// The shards that should split now.
    pub splits: Vec<ShardId>,
    /// Nodes that are leaving and have no replica left: every shard has reported a stable configuration without them
    /// that follows its newest placement.
    pub removable: Vec<NodeNumber>,
    /// What cannot be done now and why, with the remedy: one line for people each.
    pub problems: Vec<Warning>,
}

/// What would be done until nothing is left to do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Forecast {
    /// Number of splits.
    pub splits: u32,
    /// Number of replicas that move.
    pub replicas: u32,
    /// Their bytes.
    pub bytes: u64,
    /// Bytes of the replicas that the busiest store receives.
    pub store_bytes_max: u64,
    /// What cannot be done and why, with the remedy: one line for people each.
    pub problems: Vec<String>,
}

/// Decides what should be done now. Nothing at format level 0, where no nodes are recorded. `map` is the founding map.
#[must_use]
pub fn plan(state: &ClusterState, map: &FoundingMap, observed: &Observed) -> Plan {
    if state.is_empty() {
        return Plan::default();
    }

    // The most urgent steps come first, because a shard gets only one new placement in a plan.
    let mut layout = Layout::new(state, map, observed, false);
    match layout.growth(state, map, observed) {
        Growth::Ready(_) => return Plan { raises_factor: true, ..Plan::default() },
        Growth::LacksRoom => layout.note_lack_of_room(),
        Growth::NotDue => {}
    }
    layout.give_up_targets();
    layout.redirect_blocked_moves();
    layout.replace_dead();
    layout.free_drained_nodes();
    layout.repair();
    // A shard that moved before its split could have to move again.
    if state.settings().balance && !layout.split_shards(state, map, observed) {
        layout.balance_bytes();
        layout.balance_leaders();
    }

    // A shard that has not reported its newest placement may still have a replica on any node.
    let is_removable = |node: &&layout::NodeEntry| node.state == NodeState::Leaving && !node.has_replicas;
    let removable = if layout.is_all_reported {
        layout.nodes.iter().filter(is_removable).map(|node| node.number).collect()
    } else {
        Vec::new()
    };
    let (placements, problems) = (layout.placements(), layout.problems.warnings());
    Plan { raises_factor: false, removable, placements, problems, splits: layout.splits }
}

/// What [`plan`] would do until nothing is left to do, if all nodes stay as they are. Replicas that are moving already
/// are not counted. All splits are taken to come before the first move.
#[must_use]
pub fn forecast(state: &ClusterState, map: &FoundingMap, observed: &Observed) -> Forecast {
    let growth = Layout::new(state, map, observed, true).growth(state, map, observed);
    let lacks_room = matches!(growth, Growth::LacksRoom);
    let mut after_splits = if let Growth::Ready(raised) = growth { *raised } else { state.clone() };
    let mut observed = observed.clone();
    let balances = state.settings().balance;
    if balances {
        splits::finish_splits(&mut after_splits, map, &mut observed);
    }

    let mut layout = Layout::new(&after_splits, map, &observed, true);
    for _ in 0..FORECAST_PLANS_MAX {
        layout.replace_dead();
        layout.repair();
        if balances {
            layout.balance_bytes();
        }
        if layout.placed.is_empty() {
            break;
        }
        layout.follow();
    }
    if lacks_room {
        layout.note_lack_of_room();
    }

    let mut received: BTreeMap<usize, u64> = BTreeMap::new();
    for replica in &layout.added {
        *received.entry(replica.store).or_default() += replica.bytes;
    }
    Forecast {
        splits: (after_splits.splits().len() - state.splits().len()) as u32,
        replicas: layout.added.len() as u32,
        bytes: received.values().sum(),
        store_bytes_max: received.values().copied().max().unwrap_or(0),
        problems: layout.problems.warnings().into_iter().map(|problem| problem.text).collect(),
    }
}

impl Layout {
    fn repair(&mut self) {
        self.empty_leaving_nodes();
        self.set_replication_factor();
        self.spread_zones();
        self.spread_hosts();
        self.relieve_full_stores();
    }

    fn placements(&self) -> Vec<(ShardId, Vec<StoreLocation>)> {
        let placement = |shard: &usize| {
            let shard = &self.shards[*shard];
            (shard.id, shard.replicas.iter().map(|replica| self.stores[replica.store].location).collect())
        };
        self.placed.iter().map(placement).collect()
    }
}

/// The time after which the move of a replica is reported as slow.
fn slow_move_micros(bytes: u64) -> u64 {
    SLOW_MOVE_MICROS + bytes / CHECKPOINT_RATE_MIN * 1_000_000
}

/// How many nodes count for the size of the meta shard. `zones` has the zone of each node. Three replicas in three
/// zones survive the loss of a zone; five do so only if no zone has a majority of them.
fn meta_nodes(mut zones: Vec<impl Ord>) -> usize {
    zones.sort_unstable();
    let by_zone = || zones.chunk_by(|one, other| one == other);
    let per_zone_max = if by_zone().count() >= 3 { META_REPLICAS / 2 } else { usize::MAX };
    by_zone().map(|zone| zone.len().min(per_zone_max)).sum()
}

/// How many replicas the meta shard should have, if other shards have `copies`, on this number of nodes.
#[must_use]
pub(super) fn meta_replicas(copies: usize, nodes: usize) -> usize {
    if copies >= 3 && nodes >= META_REPLICAS && !mutant!("meta-shard-stays-small") {
        copies.max(META_REPLICAS)
    } else {
        copies
    }
}

#[cfg(test)]
mod tests;
