//! A node is lost with its disks in the middle of other faults. The healed world must answer without it. Then an operator
//! replaces it, if there are enough nodes.

use crate::world::World;
use dkc_types::cluster::{ClusterChange, ClusterSettings, NodeState};
use dkc_types::limits::DEAD_AFTER_MICROS_MIN;

/// So often an operator asks. The controller refuses until it has heard the nodes that have just joined.
const DECOMMISSIONS_MAX: usize = 250;

impl World {
    /// Loses a node for ever, if a majority of every shard survives that.
    pub(in crate::world) fn lose_disks(&mut self, node: usize) -> Result<(), String> {
        let is_founder = node < self.config.founding_map.meta.len() && !self.nodes[node].is_removed;
        // Two nodes with new addresses may need a third one to find each other.
        let moved = (0..self.nodes.len()).filter(|other| *other != node && self.nodes[*other].moves > 0).count();
        let has_majority = self.lost.is_none() && self.replication_factor_min >= 3 && moved <= 1;
        // An upgrade needs every node.
        if !is_founder || !has_majority || self.levels.is_upgrading() || self.has_old_disks(node) {
            return Ok(());
        }
        self.crash(node, true)?;
        self.nodes[node].is_removed = true;
        self.lost = Some(node);
        self.report.nodes_lost_during_faults += 1;
        self.note(&format!("node {node} is lost with its disks"));
        Ok(())
    }

    /// Makes all other nodes active members, and decommissions the lost one. All replicas must be rebuilt.
    pub(in crate::world) fn replace_lost(&mut self, lost: usize) -> Result<(), String> {
        if !self.has_controller() {
            return Ok(());
        }
        self.await_answer()?;
        for node in (0..self.nodes.len()).filter(|node| *node != lost) {
            let change = match self.roster.find(self.nodes[node].id) {
                None => ClusterChange::Join {
                    invitation: self.invitation(node),
                    replaces: None,
                    description: self.description(node),
                },
                Some((number, record)) if record.state == NodeState::Leaving => ClusterChange::Recommission(number),
                Some(_) => continue,
            };
            self.ask_for(change);
            self.await_answer()?;
        }
        if (0..self.nodes.len()).filter(|node| *node != lost && !self.was_removed(*node)).count() < 3 {
            return Ok(());
        }
        let (number, _) =
            self.roster.find(self.nodes[lost].id).ok_or("the cluster does not know one of its first nodes")?;
        let settings = ClusterSettings { copies: 3, dead_after_micros: DEAD_AFTER_MICROS_MIN, ..Default::default() };
        self.ask_for(ClusterChange::Configure(settings));
        self.await_answer()?;
        for _ in 0..DECOMMISSIONS_MAX {
            if self.roster.node(number).is_some_and(|record| record.state == NodeState::Active) {
                self.ask_for(ClusterChange::Decommission(number));
                self.await_answer()?;
            }
        }
        let is_replaced = |world: &World| world.was_removed(lost) && world.is_placed() && world.agree();
        self.fast_forward("a lost node is not replaced", is_replaced)
            .map_err(|what| format!("{what}; {}", self.describe_controller()))?;
        self.report.nodes_replaced += 1;
        Ok(())
    }

    fn await_answer(&mut self) -> Result<(), String> {
        self.fast_forward("the controller does not answer", |world| {
            world.asked_change.is_none() && !world.roster.is_empty()
        })
    }
}
