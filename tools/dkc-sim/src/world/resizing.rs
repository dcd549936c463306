//! A healed cluster is changed by operators: every change must come to its end, whatever crashes meanwhile, and nothing
//! may be lost by it. In some runs a node is lost with its disks, and its replicas must be rebuilt on others.

use super::World;
use super::node::SimNode;
use dkc_cluster::state::ClusterState;
use dkc_types::cluster::{ClusterChange, ClusterSettings, NodeState};
use dkc_types::ids::NodeNumber;
use dkc_types::limits::DEAD_AFTER_MICROS_MIN;

/// The number of events within which the controller must answer an operator.
const ANSWER_EVENTS_MAX: u64 = 400_000;
/// The number of events within which the replicas of a lost node must be rebuilt.
const REBUILD_EVENTS_MAX: u64 = 2_000_000;

impl World {
    /// Changes the cluster several times, and waits for the end of each change.
    pub(super) fn resize(&mut self) -> Result<(), String> {
        for _ in 0..=self.prng.below(4) {
            self.ask_and_wait(None)?;
            // Sometimes the next change is asked for while this one is under way.
            if self.prng.chance(1, 3) {
                self.ask_and_wait(None)?;
            }
            for _ in 0..self.prng.below(3) {
                self.order_any_split();
                let node = self.prng.below(self.nodes.len() as u64) as usize;
                let power = self.prng.chance(1, 2);
                self.crash(node, power)?;
                for _ in 0..self.prng.below(4_000) {
                    self.event()?;
                }
                self.open_all()?;
            }
            self.settle()?;
            self.await_ends()?;
        }
        if self.prng.chance(1, 4) { self.lose_node() } else { Ok(()) }
    }

    /// Asks for this change, or for any. Returns when there is an answer.
    pub(super) fn ask_and_wait(&mut self, change: Option<ClusterChange>) -> Result<(), String> {
        self.await_controller()?;
        match change {
            Some(change) => self.ask_for(change),
            None => self.operate(),
        }
        self.await_controller()
    }

    /// Returns when the controller has answered everything.
    fn await_controller(&mut self) -> Result<(), String> {
        for _ in 0..ANSWER_EVENTS_MAX {
            if self.asked_change.is_none() {
                return Ok(());
            }
            self.event()?;
        }
        Err(format!("no answer to {:?}; {}", self.asked_change, self.describe_controller()))
    }

    /// Returns when every node that was removed knows it, and has ended.
    pub(super) fn await_ends(&mut self) -> Result<(), String> {
        for _ in 0..ANSWER_EVENTS_MAX {
            let state = self.cluster_state().cloned().unwrap_or_default();
            let has_ended = |node: &SimNode| node.is_removed || !self.can_ask(node);
            let mut removed = state.nodes().filter(|(_, record)| record.state == NodeState::Removed);
            if removed
                .all(|(_, record)| self.nodes.iter().any(|node| node.id == record.description.node && has_ended(node)))
            {
                return Ok(());
            }
            self.event()?;
        }
        Err("a node does not notice that it was removed".into())
    }

    /// Whether a node knows the present address of another one that stays. All may have moved or left while it was away. And a new
    /// node knows the cluster from its admission, which is not simulated.
    pub(super) fn can_ask(&self, node: &SimNode) -> bool {
        (0..self.nodes.len()).filter(|other| self.nodes[*other].id != node.id && !self.was_removed(*other)).any(
            |other| {
                let known = node.saved_cluster.find(self.nodes[other].id);
                known.is_some_and(|(_, record)| record.description.peers == self.description(other).peers)
            },
        )
    }

    /// A node is lost with its disks. Its replicas must be rebuilt elsewhere, if there are enough nodes. Then it is
    /// decommissioned.
    fn lose_node(&mut self) -> Result<(), String> {
        if self.active_nodes().len() < 4 {
            return Ok(());
        }
        let settings = ClusterSettings { copies: 3, dead_after_micros: DEAD_AFTER_MICROS_MIN, ..Default::default() };
        self.ask_and_wait(Some(ClusterChange::Configure(settings)))?;
        self.settle()?;
        // An earlier request to decommission a node may have arrived late.
        let active = self.active_nodes();
        let nodes: Vec<usize> = (0..self.nodes.len()).filter(|node| active.contains(&self.nodes[*node].id)).collect();
        if nodes.len() < 4 {
            return Ok(());
        }
        let lost = nodes[self.prng.below(nodes.len() as u64) as usize];
        self.crash(lost, true)?;
        self.nodes[lost].is_removed = true;
        self.report.nodes_lost += 1;
        self.note(&format!("node {lost} is lost with its disks"));
        // Nothing happens until it counts as dead.
        let almost_dead = self.now.plus(DEAD_AFTER_MICROS_MIN - 500_000);
        self.fast_forward("time does not pass", |world| world.now >= almost_dead)?;
        for _ in 0..REBUILD_EVENTS_MAX {
            if self.is_rebuilt(lost) && self.is_placed() && self.agree() {
                let number = self.cluster_state().and_then(|state| state.find(self.nodes[lost].id));
                let number = number.map_or(NodeNumber(0), |(number, _)| number);
                self.ask_and_wait(Some(ClusterChange::Decommission(number)))?;
                return self.settle();
            }
            self.event()?;
        }
        Err(format!("the replicas of node {lost} are not rebuilt elsewhere; {}", self.describe_controller()))
    }

    /// Whether no shard should have a replica on a node any more.
    fn is_rebuilt(&self, lost: usize) -> bool {
        let lost = self.nodes[lost].id;
        let is_elsewhere = |state: &ClusterState| {
            self.shards().all(|shard| {
                let created = self.config.founding_map.locations_of(shard);
                let locations = state.placement(shard).map_or(created, |placement| &placement.locations[..]);
                locations.iter().all(|at| at.node != lost)
            })
        };
        self.cluster_state().is_some_and(is_elsewhere)
    }
}
