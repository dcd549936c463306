//! A node of a healed cluster is rebuilt, by the steps of `cluster::rebuild`. The laws:
//!
//! - Without a majority the rebuild gives up, and the old node can start from its directory as it was.
//! - With a majority it finishes, and nothing is lost.
//! - No shard has a replica on the old node when its files are deleted.
//!
//! The successor is a further node of the world, at the old node's address. It stays away until it has the data
//! directory.

use std::sync::Arc;

use crate::disk::{Faults, SimDisk};
use crate::world::World;
use crate::world::handshakes::StartFiles;
use crate::world::levels::NodeLevels;
use crate::world::node::SimNode;
use dkc_cluster::rebuild::{Rebuild, Step};
use dkc_types::cluster::{ClusterChange, NodeState};
use dkc_types::ids::{NodeId, ShardId};

/// How long a rebuild waits for its admission, and how long it waits in vain if there is no majority.
const ADMISSION_MICROS_MAX: u64 = 60_000_000;
const HOPELESS_MICROS: u64 = 2_000_000;
/// The pause between two requests for admission.
const RETRY_MICROS: u64 = 250_000;

impl World {
    /// Rebuilds a node in some of the worlds that can.
    pub(in crate::world) fn rebuild_sometimes(&mut self) -> Result<(), String> {
        if !self.has_controller() || self.has_disk_to_fill() || !self.prng.chance(1, 4) {
            return Ok(());
        }
        let is_majority_lost = self.prng.chance(1, 2);
        self.rebuild_node(is_majority_lost)
    }

    fn rebuild_node(&mut self, is_majority_lost: bool) -> Result<(), String> {
        self.fast_forward("there is no controller", |world| {
            world.cluster_state().is_some_and(|state| !state.is_empty())
        })?;
        let state = self.cluster_state().cloned().unwrap_or_default();
        let is_active = |node: &usize| {
            let one = &self.nodes[*node];
            !one.is_removed && state.find(one.id).is_some_and(|(_, record)| record.state == NodeState::Active)
        };
        let mut active: Vec<usize> = (0..self.nodes.len()).filter(is_active).collect();
        if state.settings().copies < 3 || active.len() < usize::from(state.settings().copies) {
            return Ok(());
        }
        let old = active.swap_remove(self.prng.below(active.len() as u64) as usize);
        self.note(&format!("node {old} is rebuilt"));
        self.stop_nodes(&[old])?;
        let mut rebuild = Rebuild::begin(self.nodes[old].id, self.add_successor(old));
        if is_majority_lost {
            self.rebuild_without_majority(&mut rebuild, old, &active[1..])?;
        }
        if !self.run_rebuild(&mut rebuild, old, ADMISSION_MICROS_MAX)? {
            return Err(format!("the successor of node {old} is not admitted; {}", self.describe_controller()));
        }
        self.await_old_files_deleted(&rebuild)?;
        self.report.nodes_rebuilt += 1;
        self.settle()
    }

    /// The rebuild gives up, because `others` are down, too. Then all nodes start again, and the old one stops once more.
    fn rebuild_without_majority(&mut self, rebuild: &mut Rebuild, old: usize, others: &[usize]) -> Result<(), String> {
        self.stop_nodes(others)?;
        if self.run_rebuild(rebuild, old, HOPELESS_MICROS)? {
            return Err(format!("node {old} is rebuilt without a majority"));
        }
        self.report.rebuilds_given_up += 1;
        rebuild.is_given_up = true;
        if rebuild.continues_at_start(&self.nodes[old].saved_cluster) {
            return Err(format!("node {old} does not start, although the cluster needs it for a majority"));
        }
        self.away.retain(|node| *node != old && !others.contains(node));
        self.open_all()?;
        self.fast_forward("the nodes do not serve after a rebuild was given up", World::agree)?;
        self.stop_nodes(&[old])
    }

    pub(in crate::world) fn stop_nodes(&mut self, nodes: &[usize]) -> Result<(), String> {
        self.away.extend(nodes);
        nodes.iter().try_for_each(|node| self.crash(*node, true))
    }

    fn empty_disks(&mut self) -> Vec<SimDisk> {
        (0..self.stores).map(|_| SimDisk::new(self.prng.bits(), Faults::default(), self.sabotage)).collect()
    }

    /// Adds a node that is like `old`, and stays away. Returns its id.
    fn add_successor(&mut self, old: usize) -> NodeId {
        let (position, disks) = (self.nodes.len(), self.empty_disks());
        let id = NodeId(position as u64 + 1);
        self.nodes.push(SimNode {
            id,
            disks,
            disk_queue: self.nodes[old].disk_queue.clone(),
            link_speed: self.nodes[old].link_speed,
            opened: false,
            process: None,
            zone: self.nodes[old].zone.clone(),
            machine: self.nodes[old].machine,
            moves: self.nodes[old].moves,
            saved_cluster: Arc::default(),
            is_removed: false,
            levels: NodeLevels::new(self.levels.last),
            starts: StartFiles::new(self.stores),
            memory_bytes_max: self.nodes[old].memory_bytes_max,
        });
        self.config.stores = (0..self.sites()).map(|site| self.location(site)).collect();
        self.away.insert(position);
        id
    }

    fn position_of(&self, id: NodeId) -> usize {
        self.nodes.iter().position(|node| node.id == id).expect("a node of this world")
    }

    /// Does the remaining steps. Returns false if the successor is not admitted in time.
    fn run_rebuild(&mut self, rebuild: &mut Rebuild, old: usize, timeout_micros: u64) -> Result<bool, String> {
        let successor = self.position_of(rebuild.successor);
        loop {
            match rebuild.step {
                Step::RequestAdmission if self.request_admission(old, successor, timeout_micros)? => {}
                Step::RequestAdmission => return Ok(false),
                Step::MoveOldFiles => {
                    (self.nodes[old].disks, self.nodes[old].opened) = (self.empty_disks(), false);
                    self.nodes[old].starts.own = StartFiles::new(self.stores).own;
                }
                Step::TakeIdentity => {
                    self.nodes[old].is_removed = true;
                    let (starts, cluster) = (self.nodes[old].starts.clone(), Arc::clone(&self.roster));
                    let node = &mut self.nodes[successor];
                    (node.is_removed, node.opened, node.starts, node.saved_cluster) = (false, false, starts, cluster);
                }
                Step::Finished => {
                    self.away.clear();
                    return self.open_all().map(|()| true);
                }
            }
            // The process may die before it has saved its progress. Then the step is repeated.
            if self.prng.chance(3, 4) {
                rebuild.advance();
            }
        }
    }

    fn request_admission(&mut self, old: usize, successor: usize, timeout_micros: u64) -> Result<bool, String> {
        let replaces = self.roster.find(self.nodes[old].id).map(|(number, _)| number);
        let (id, deadline) = (self.nodes[successor].id, self.now.plus(timeout_micros));
        loop {
            let description = self.description(successor);
            self.ask_for(ClusterChange::Join { invitation: self.invitation(successor), replaces, description });
            let retry = self.now.plus(RETRY_MICROS);
            self.fast_forward("time does not pass", |world| world.now >= retry)?;
            self.asked_change = None;
            let is_admitted = self.roster.find(id).is_some();
            if is_admitted || self.now >= deadline {
                return Ok(is_admitted);
            }
        }
    }

    /// Runs until the successor deletes the old files. Clients count meanwhile, and the successor may crash.
    fn await_old_files_deleted(&mut self, rebuild: &Rebuild) -> Result<(), String> {
        let successor = self.position_of(rebuild.successor);
        let deletes = |world: &World| rebuild.may_delete_old_files(&world.nodes[successor].saved_cluster);
        for _ in 0..self.prng.below(4_000) {
            if !deletes(self) {
                self.event()?;
            }
        }
        if self.prng.chance(1, 2) {
            self.crash(successor, true)?;
        }
        self.fast_forward("the old node is not removed", deletes)
            .map_err(|what| format!("{what}; {}", self.describe_controller()))?;
        let counts_on_it = |shard: &ShardId| {
            let members = self.leader_of(*shard).map(|(_, leader)| leader.current_configuration().members());
            members.is_some_and(|members| members.iter().any(|member| member.location.node == rebuild.old))
        };
        match self.shards().find(counts_on_it) {
            Some(shard) => Err(format!("the old files are deleted while shard {shard} has a replica in them")),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::sabotage::Sabotage;
    use crate::world::damage::rebuilds::*;
    use dkc_testkit::mutant::assert_caught;
    use dkc_types::cluster::ClusterSettings;

    /// Rebuilds a node in the first worlds that can, after a short time of faults.
    fn rebuild_nodes(worlds: usize, is_majority_lost: bool) {
        let run = |mut world: World| {
            (world.mistakes_disks, world.move_odds) = (false, u64::MAX);
            world.open_all()?;
            world.begin_with_namespaces()?;
            (0..2_000).try_for_each(|_| world.event())?;
            world.heal()?;
            world.away.clear();
            world.repair_clocks();
            world.settle()?;
            world.rebuild_node(is_majority_lost)?;
            world.check_at_end().map(|()| world.report.nodes_rebuilt)
        };
        let all = (0..).map(|seed| World::new(seed, Sabotage::None, None)).filter(|world| !world.is_slow());
        for world in all.filter(|world| world.has_controller() && !world.levels.is_upgrading()).take(worlds) {
            let seed = world.seed;
            assert_eq!(run(world), Ok::<_, String>(1), "seed {seed}");
        }
    }

    #[test]
    fn a_rebuild_loses_nothing() {
        rebuild_nodes(2, false);
        assert_caught("rebuilt-with-the-old-identity", || rebuild_nodes(1, false));
        assert_caught("old-files-deleted-at-once", || rebuild_nodes(1, false));
    }

    #[test]
    fn a_rebuild_without_a_majority_leaves_the_node_as_it_was() {
        rebuild_nodes(2, true);
        assert_caught("files-moved-before-admission", || rebuild_nodes(1, true));
    }

    /// Rebuilds a node beside an empty spare node. The successor starts after the old replicas count as dead.
    fn rebuild_with_a_late_start(mut world: World) -> Result<(), String> {
        (world.mistakes_disks, world.move_odds) = (false, u64::MAX);
        world.nodes.iter_mut().for_each(|node| (node.zone, node.memory_bytes_max) = (String::new(), None));
        world.open_all()?;
        world.begin_with_namespaces()?;
        world.heal()?;
        world.away.clear();
        world.repair_clocks();
        world.fast_forward("there is no controller", |world| !world.roster.is_empty())?;
        for change in [
            ClusterChange::Configure(ClusterSettings { balance: false, ..*world.roster.settings() }),
            ClusterChange::Join { invitation: world.invitation(3), replaces: None, description: world.description(3) },
        ] {
            world.ask_for(change);
            world.fast_forward("the operator gets no reply", |world| world.asked_change.is_none())?;
        }
        world.settle()?;

        world.stop_nodes(&[1])?;
        let mut rebuild = Rebuild::begin(world.nodes[1].id, world.add_successor(1));
        assert!(world.request_admission(1, world.position_of(rebuild.successor), ADMISSION_MICROS_MAX)?);
        let start = world.now.plus(6_000_000);
        world.fast_forward("time does not pass", |world| world.now >= start)?;
        assert!(world.run_rebuild(&mut rebuild, 1, ADMISSION_MICROS_MAX)?);
        world.fast_forward("the old node is not removed", |world| rebuild.may_delete_old_files(&world.roster))?;

        world.settle()?;
        let state = world.cluster_state().ok_or("there is no controller")?;
        for shard in world.shards() {
            let stores = state.locations_of(&world.config.founding_map, shard);
            assert!(stores.iter().any(|at| at.node == rebuild.successor), "shard {shard} went elsewhere");
        }
        world.check_at_end()
    }

    #[test]
    fn the_replicas_of_a_rebuilt_node_wait_for_its_successor() {
        let check = || {
            let mut all = (0..).map(|seed| World::new(seed, Sabotage::None, None)).filter(|world| !world.is_slow());
            let has_spare = |world: &World| world.config.founders.len() == 3 && world.nodes.len() > 3;
            let world = all.find(|world| world.has_controller() && !world.levels.is_upgrading() && has_spare(world));
            assert_eq!(world.map(rebuild_with_a_late_start), Some(Ok(())));
        };
        check();
        assert_caught("successors-ignored", check);
    }
}
