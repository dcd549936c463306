//! Operators change the cluster: nodes join, are drained, decommissioned and removed, and the number of replicas changes.
//! The cluster's controller moves the replicas.
//!
//! Clusters at format level 0 have no controller. There an operator moves shards by hand (`peers`).

use std::sync::Arc;

use super::World;
use super::node::{Event, SimNode};
use dkc_cluster::is_at_target;
use dkc_cluster::state::ClusterState;
use dkc_engine::host::classed_part;
use dkc_engine::store::input::Input;
use dkc_engine::store::part::{PartBody, PartReply, PartResult, Ticket};
use dkc_types::cluster::{ClusterChange, ClusterSettings, NodeDescription, NodeState, Placement};
use dkc_types::ids::{NodeId, NodeNumber, ShardId};

/// The slot in the tickets of operators. No gateway has this many.
pub(super) const OPERATOR_SLOT: u32 = Ticket::SLOTS - 3;

impl World {
    /// Whether the cluster has a controller, which moves replicas by itself.
    pub(super) fn has_controller(&self) -> bool {
        self.is_cluster()
    }

    /// In a quarter of the worlds, the nodes share three hosts. A slow world demands that a new node gets a replica.
    /// Balancing must give it none if it shares its host with one node, and its zone with another.
    pub(super) fn shares_hosts(&self) -> bool {
        self.config.founding_map.routing_seed.is_multiple_of(4) && !self.is_slow()
    }

    /// What a node says about itself.
    pub(super) fn description(&self, node: usize) -> NodeDescription {
        let SimNode { id, machine, .. } = self.nodes[node];
        let port = 8400 + u64::from(self.nodes[node].moves);
        let peers = match self.shares_hosts() {
            true => format!("host{}:{}", machine % 3, port + 200 * machine),
            false => format!("node{machine}:{port}"),
        };
        NodeDescription {
            node: id,
            incarnation: id.0,
            stores: self.stores as u16,
            zone: self.nodes[node].zone.clone(),
            clients: format!("store:{}", node * self.stores + 1),
            peers,
            // The checks of a single node need each shard in one log, so its planner must find no store full.
            memory_bytes_max: self.nodes[node].memory_bytes_max.filter(|_| self.is_cluster()).unwrap_or(0),
        }
    }

    /// Whether the cluster state has the present address of each node.
    pub(super) fn are_addresses_known(&self) -> bool {
        let is_known = |(node, one): (usize, &SimNode)| match self.cluster_state().and_then(|state| state.find(one.id))
        {
            Some((_, record)) => record.description.peers == self.description(node).peers,
            None => one.moves == 0,
        };
        self.nodes.iter().enumerate().all(is_known)
    }

    /// A node may start with a new address. A majority must be reachable at the known ones, so one moves at a time.
    /// Before its admission it stays: the request to join is repeated with the first address, unlike that of a real node.
    pub(super) fn move_sometimes(&mut self, node: usize) {
        let is_member = self.nodes[node].saved_cluster.find(self.nodes[node].id).is_some();
        // Nobody else can find it at first.
        let can_tell = self.nodes.len() == 1 || self.can_ask(&self.nodes[node]);
        let may_move = can_tell && !self.is_healed && self.lost.is_none() && !self.has_old_disks(node);
        if may_move && is_member && self.prng.chance(3, 4) && self.are_addresses_known() {
            self.nodes[node].moves += 1;
            self.report.nodes_moved += 1;
            self.note(&format!("node {node} has a new address"));
        }
    }

    /// Operators ask for changes while there are faults, and repeat what was not answered.
    pub(super) fn operate_sometimes(&mut self) {
        if self.asked_change.is_some() || self.has_faults() && self.prng.chance(1, self.move_odds) {
            self.operate();
        }
    }

    /// An operator asks for a change, again and again until there is an answer.
    pub(super) fn operate(&mut self) {
        if let Some(change) = self.asked_change.take() {
            self.ask_controller(&change);
            self.asked_change = Some(change);
        } else {
            let change = self.choose_change();
            self.ask_for(change);
        }
    }

    /// An operator asks for this change.
    pub(super) fn ask_for(&mut self, change: ClusterChange) {
        self.note(&format!("an operator asks for {change:?}"));
        self.report.cluster_changes += 1;
        self.ask_controller(&change);
        self.asked_change = Some(change);
    }

    /// An operator has got an answer.
    pub(super) fn answer_operator(&mut self, site: usize, reply: &PartReply) {
        self.note(&format!("an operator is answered by store {site}: {:?}", reply.body));
        let is_latest = reply.ticket.generation == self.report.cluster_changes;
        if is_latest && matches!(reply.body, PartResult::ClusterChanged { .. } | PartResult::ChangeRefused(_)) {
            self.asked_change = None;
        }
    }

    /// Chooses a random change. Most are possible.
    fn choose_change(&mut self) -> ClusterChange {
        if let Some(change) = self.choose_more_shards() {
            self.report.planned_splits += 1;
            return change;
        }
        let random = self.prng.below(self.nodes.len() as u64) as usize;
        let state = self.cluster_state().cloned().unwrap_or_default();
        let number = match state.find(self.nodes[random].id) {
            Some((number, _)) => number,
            // It has not joined yet.
            None if self.prng.chance(3, 4) => {
                return ClusterChange::Join {
                    invitation: self.invitation(random),
                    replaces: self.prng.chance(1, 4).then(|| NodeNumber(1 + self.prng.below(3) as u32)),
                    description: self.description(random),
                };
            }
            None => NodeNumber(1 + random as u32),
        };
        match self.prng.below(10) {
            0..=4 => ClusterChange::Decommission(number),
            5 => ClusterChange::Recommission(number),
            6 => ClusterChange::Drain { node: number, micros: self.prng.below(1 << 21) },
            _ => {
                // A sole replica on a full or lost disk could not be replaced.
                let least = if self.has_disk_to_fill() || self.mistakes_disks || self.lost.is_some() { 3 } else { 1 };
                let copies = least + 2 * self.prng.below(2) as u8;
                self.replication_factor_min = self.replication_factor_min.min(usize::from(copies));
                ClusterChange::Configure(ClusterSettings { copies, ..ClusterSettings::default() })
            }
        }
    }

    /// Sends a change to all replicas of the meta shard. It may have been made already.
    fn ask_controller(&mut self, change: &ClusterChange) {
        let generation = self.report.cluster_changes;
        for core in self.nodes.iter_mut().filter_map(|node| node.process.as_mut()).flat_map(|one| &mut one.stores) {
            let Some(group) = core.store.group(ShardId::META) else { continue };
            let Some(member) = group.current_configuration().member(group.replica()) else { continue };
            let ticket = Ticket { origin: member.location, slot: OPERATOR_SLOT, generation, part: 0 };
            let body = PartBody::ChangeCluster(change.clone());
            core.inbox.push_back(Event::Part(classed_part(ticket, ShardId::META, body)));
        }
    }

    /// A node has learned of new nodes and settings, and saves them. A node that was removed ends for ever.
    pub(super) fn save_cluster(&mut self, node: usize, nodes: &Arc<ClusterState>) {
        if nodes.nodes_revision() > self.roster.nodes_revision() {
            self.roster = Arc::clone(nodes);
        }
        // A process may die before they are saved.
        let is_newer = nodes.nodes_revision() > self.nodes[node].saved_cluster.nodes_revision();
        if (self.is_healed || self.prng.chance(3, 4)) && is_newer {
            let before = std::mem::replace(&mut self.nodes[node].saved_cluster, Arc::clone(nodes));
            let revision = Some(nodes.users().revision()).filter(|revision| *revision > before.users().revision());
            for core in self.nodes[node].process.iter_mut().flat_map(|process| &mut process.stores) {
                core.inbox.extend(revision.map(|revision| Event::Input(Input::UsersSaved(revision))));
            }
        }
        if is_removed(nodes, self.nodes[node].id) {
            self.remove_node(node);
        }
    }

    /// Whether the cluster has removed a node, which may not know it yet.
    pub(super) fn was_removed(&self, node: usize) -> bool {
        is_removed(&self.roster, self.nodes[node].id)
    }

    pub(super) fn remove_node(&mut self, node: usize) {
        if !std::mem::replace(&mut self.nodes[node].is_removed, true) {
            self.report.nodes_removed += 1;
            self.note(&format!("node {node} was removed, and ends"));
        }
    }

    /// The cluster state, as the leader of the meta shard has it.
    pub(super) fn cluster_state(&self) -> Option<&ClusterState> {
        let stores = self.nodes.iter().filter_map(|node| node.process.as_ref()).flat_map(|process| &process.stores);
        // A deposed one may not know it yet.
        stores.filter_map(|core| core.store.controlled_state()).max_by_key(|state| state.revision())
    }

    /// What the controller wants, and what hinders it.
    pub(super) fn describe_controller(&self) -> String {
        let stores = self.nodes.iter().filter_map(|node| node.process.as_ref()).flat_map(|process| &process.stores);
        let controller = stores.filter(|core| core.store.controlled_state().is_some()).map(|core| &core.store).next();
        let Some(controller) = controller else { return "there is no controller".into() };
        format!("{:?}; problems: {:?}", controller.controlled_state(), controller.planning_problems())
    }

    /// Whether every shard is where the controller wants it, and nobody is about to leave. Without a controller, shards
    /// have to be where operators have moved them last.
    pub(super) fn is_placed(&self) -> bool {
        let is_there = |shard: ShardId, placement: &Placement| {
            let stores = self.nodes.iter().filter_map(|node| node.process.as_ref()).flat_map(|one| &one.stores);
            let leader = stores.filter_map(|core| core.store.group(shard)).find(|group| group.has_applied_own_term());
            leader.is_some_and(|leader| is_at_target(leader.current_configuration(), placement))
        };
        if !self.has_controller() {
            return self.last_placements().all(|(shard, placement)| is_there(shard, placement));
        }
        let Some(state) = self.cluster_state() else { return false };
        let copies = usize::from(state.settings().copies);
        let is_done = |shard| match state.placement(shard) {
            Some(placement) => placement.locations.len() >= copies && is_there(shard, placement),
            None => self.config.founding_map.locations_of(shard).len() >= copies,
        };
        let leaving = state.nodes().any(|(_, node)| node.state == NodeState::Leaving);
        !leaving && self.shards().all(is_done) && self.are_splits_done(state)
    }
}

pub(super) fn is_removed(nodes: &ClusterState, node: NodeId) -> bool {
    nodes.find(node).is_some_and(|(_, record)| record.state == NodeState::Removed)
}
