//! Clusters that place their replicas without being told, while clients count and nodes crash.

use super::World;
use super::levels::Levels;
use super::shape::{Shape, has_one_node};
use super::slow::is_slow;
use crate::disk::Faults;
use crate::sabotage::Sabotage;
use dkc_cluster::state::ClusterState;
use dkc_testkit::mutant::assert_caught;
use dkc_types::cluster::{ClusterChange, SettingsChange};
use dkc_types::ids::{FormatLevel, ShardId};
use dkc_types::prng::Prng;

/// How many worlds each scenario runs in.
const WORLDS: usize = 2;

/// Worlds with this many founders and spare nodes, without zones, in which operators change nothing by themselves.
fn worlds(founders: usize, spare: usize) -> impl Iterator<Item = World> {
    (0..).filter(|seed| !has_one_node(*seed) && !is_slow(*seed)).map(move |seed| {
        let levels = Levels { present: FormatLevel::NEWEST, last: FormatLevel::NEWEST, has_begun: false };
        let stores = 1 + seed as usize % 2;
        let shape = Shape { copies: founders, spare, stores, shards: 3, faults: Faults::default(), levels };
        let mut world = World::with_shape(seed, Prng::new(seed), shape, Sabotage::None, None);
        (world.mistakes_disks, world.move_odds) = (false, u64::MAX);
        world.nodes.iter_mut().for_each(|node| (node.zone, node.memory_bytes_max) = (String::new(), None));
        world
    })
}

fn run_all(worlds: impl Iterator<Item = World>, scenario: impl Fn(&mut World) -> Result<(), String>) {
    for mut world in worlds.take(WORLDS) {
        assert_eq!(scenario(&mut world), Ok(()), "seed {}", world.seed);
    }
}

impl World {
    /// Lets clients count during faults, and then heals the world.
    fn count_and_heal(&mut self) -> Result<(), String> {
        self.config.founders = (0..self.config.founders.len()).map(|node| self.description(node)).collect();
        self.open_all()?;
        self.begin_with_namespaces()?;
        (0..1_000).try_for_each(|_| self.event())?;
        self.heal()?;
        self.away.clear();
        self.repair_clocks();
        self.fast_forward("there is no controller", |world| !world.roster.is_empty())
    }

    fn change_and_wait(&mut self, change: ClusterChange) -> Result<(), String> {
        self.ask_for(change);
        self.fast_forward("the operator gets no reply", |world| world.asked_change.is_none())
    }

    /// Admits the spare nodes, and cuts the power of some nodes while the controller reacts.
    fn grow_with_crashes(&mut self) -> Result<(), String> {
        for node in self.config.founders.len()..self.nodes.len() {
            let (invitation, description) = (self.invitation(node), self.description(node));
            self.change_and_wait(ClusterChange::Join { invitation, replaces: None, description })?;
        }
        for _ in 0..3 {
            (0..self.prng.below(2_000)).try_for_each(|_| self.event())?;
            let node = self.prng.below(self.nodes.len() as u64) as usize;
            self.crash(node, true)?;
            self.open_all()?;
        }
        Ok(())
    }

    /// Whether every shard is where it was placed, and would keep its majority without these nodes.
    fn can_lose(&self, nodes: &[usize]) -> bool {
        let survives = |state: &ClusterState, shard: ShardId| {
            let stores = state.locations_of(&self.config.founding_map, shard);
            let lost = stores.iter().filter(|at| nodes.iter().any(|node| self.nodes[*node].id == at.node));
            2 * lost.count() < stores.len()
        };
        self.is_placed() && self.cluster_state().is_some_and(|state| self.shards().all(|shard| survives(state, shard)))
    }

    /// Waits until the cluster can do without these nodes. Then the others must serve and keep everything.
    fn outlive(&mut self, nodes: &[usize]) -> Result<(), String> {
        self.fast_forward("a shard depends on one machine", |world| world.can_lose(nodes) && world.agree())?;
        self.stop_nodes(nodes)?;
        self.fast_forward("the other nodes do not take over", World::agree)?;
        self.settle()?;
        self.away.clear();
        self.open_all()?;
        self.settle()?;
        self.check_at_end()
    }
}

#[test]
fn a_server_that_grows_to_three_nodes_survives_the_loss_of_the_first() {
    let check = || {
        run_all(worlds(1, 2), |world| {
            world.count_and_heal()?;
            world.grow_with_crashes()?;
            world.outlive(&[0])
        });
    };
    check();
    assert_caught("grown-servers-keep-one-replica", check);
}

#[test]
fn a_chosen_replication_factor_stays() {
    let check = || {
        run_all(worlds(1, 2), |world| {
            world.count_and_heal()?;
            let one = SettingsChange { copies: Some(1), ..SettingsChange::default() };
            world.change_and_wait(ClusterChange::ChangeSettings(one))?;
            world.grow_with_crashes()?;
            let later = world.now.plus(10_000_000);
            world.fast_forward("time does not pass", |world| world.now >= later)?;
            world.settle()?;
            assert_eq!(world.cluster_state().map(|state| state.settings().copies), Some(1));
            world.check_at_end()
        });
    };
    check();
    assert_caught("chosen-factors-raised", check);
}

#[test]
fn a_cluster_that_gets_a_third_host_survives_the_loss_of_the_shared_one() {
    let check = || {
        run_all(worlds(3, 1).filter(World::shares_hosts), |world| {
            // Machines 1 and 4 are one host. Balancing must not be what moves the replicas.
            world.nodes.iter_mut().zip([1, 4, 2, 3]).for_each(|(node, machine)| node.machine = machine);
            world.count_and_heal()?;
            let unbalanced = SettingsChange { balance: Some(false), ..SettingsChange::default() };
            world.change_and_wait(ClusterChange::ChangeSettings(unbalanced))?;
            world.grow_with_crashes()?;
            world.outlive(&[0, 1])
        });
    };
    check();
    assert_caught("hosts-keep-majorities", check);
}
