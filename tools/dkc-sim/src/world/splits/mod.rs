//! Shards split in some worlds: by direct orders to their leaders, and through the planner.
//!
//! A split needs every member of its shard, so it rarely begins during faults. Therefore the faults pause until a leader
//! has proposed the split entry. Then they return, and some are aimed at a node that has just taken a step of a split.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use super::World;
use super::node::Event;
use crate::sabotage::Sabotage;
use dkc_cluster::control::ControlMessage;
use dkc_cluster::state::ClusterState;
use dkc_cluster::{FoundingMap, ShardMap};
use dkc_engine::store::Store;
use dkc_engine::store::input::Input;
use dkc_engine::store::peer::PeerMessage;
use dkc_types::cluster::ClusterChange;
use dkc_types::ids::ShardId;
use dkc_types::prng::{Prng, mix};

/// Splits are requested only up to this number of shards. After one split the planner makes all shards equally wide.
const SHARDS_MAX: usize = 8;
/// In worlds with at most this many stores, a node that joins may cause splits.
const GROWING_STORES_MAX: usize = 5;
/// The longest time for which a pause of the faults waits for leaders and lagging replicas.
const CATCH_UP_MICROS_MAX: u64 = 800_000;
/// The most events for which it then waits for the split entry.
const PAUSE_EVENTS_MAX: u64 = 1_500;
/// During that time the order is repeated after this many events.
const ORDER_INTERVAL_EVENTS: u64 = 50;

/// The splits of a world. They have random numbers of their own.
pub(super) struct Splits {
    prng: Prng,
    /// Whether this world requests splits.
    pub(super) is_enabled: bool,
    /// The shards, according to the entries that some replica has applied.
    present: ShardMap,
    are_faults_paused: bool,
    /// The event at which a node gets a fault, and that node.
    aimed_fault: Option<(u64, usize)>,
}

impl Splits {
    /// A world without a second node requests splits only if it has one store. Its checks need each shard in one log, and
    /// the planner would move children to another store.
    pub(super) fn new(seed: u64, map: Arc<FoundingMap>, (nodes, stores): (usize, usize)) -> Splits {
        let mut prng = Prng::new(mix(seed ^ 0x5b11));
        let is_enabled = prng.chance(1, 3) && (nodes > 1 || stores == 1);
        Splits { prng, is_enabled, present: ShardMap::new(map), are_faults_paused: false, aimed_fault: None }
    }

    /// The number of shards that were split.
    pub(super) fn count(&self) -> u64 {
        self.present.splits().len() as u64
    }

    /// Notes shards whose split entry is committed.
    pub(super) fn note(&mut self, parents: impl IntoIterator<Item = ShardId>) {
        self.present.add_splits(parents);
    }

    /// Whether this world would request the split of a shard.
    fn may_split(&self, shard: ShardId) -> bool {
        let map = self.present.founding();
        self.is_enabled && map.shards.len() << (map.depth_of(shard) + 1) <= SHARDS_MAX
    }
}

/// The seed of a world that requests splits. Different numbers give different worlds.
#[must_use]
pub fn seed_with_splits(number: u64) -> u64 {
    // Phases are chosen by the low bits of a seed, so the distance is odd.
    let first = number.wrapping_mul(101);
    (first..)
        .filter(|seed| !super::slow::is_slow(*seed))
        .find(|seed| World::new(*seed, Sabotage::None, None).splits.is_enabled)
        .unwrap_or(first)
}

impl World {
    /// The meta shard, and the counting shards that exist now.
    pub(super) fn shards(&self) -> impl Iterator<Item = ShardId> {
        std::iter::once(ShardId::META).chain(self.splits.present.ids())
    }

    /// One of [`World::shards`].
    pub(super) fn random_shard(&mut self) -> ShardId {
        let position = self.prng.below(self.splits.present.shards().len() as u64 + 1);
        self.shards().nth(position as usize).expect("the position is below their number")
    }

    /// A counting shard that exists now.
    pub(super) fn random_counting_shard(&mut self) -> ShardId {
        let shards = self.splits.present.shards();
        shards[self.prng.below(shards.len() as u64) as usize].shard
    }

    /// A counting shard for a scan. Sometimes it was split, as for a client with an old map.
    pub(super) fn shard_to_scan(&mut self) -> ShardId {
        let shard = self.random_counting_shard();
        self.config.founding_map.parent_of(shard).filter(|_| self.splits.prng.chance(1, 4)).unwrap_or(shard)
    }

    /// Whether nodes may crash, be suspended or be cut off now.
    pub(super) fn has_faults(&self) -> bool {
        !self.is_healed && !self.splits.are_faults_paused
    }

    /// Runs this many events with faults. In some worlds splits begin in between.
    pub(super) fn run_with_faults(&mut self, events: u64) -> Result<(), String> {
        let rounds = if self.splits.is_enabled { 1 + self.splits.prng.below(3) } else { 1 };
        for _ in 0..rounds {
            let pause_at = self.splits.is_enabled.then(|| self.splits.prng.below(events / rounds));
            for event in 0..events / rounds {
                if pause_at == Some(event) {
                    self.begin_split_without_faults()?;
                }
                self.event()?;
            }
        }
        Ok(())
    }

    /// Pauses the faults until a leader has proposed the split of a shard. Clients go on.
    fn begin_split_without_faults(&mut self) -> Result<(), String> {
        let Some(shard) = self.choose_shard_to_split() else { return Ok(()) };
        self.note(&format!("the faults pause for a split of shard {shard}"));
        self.splits.are_faults_paused = true;
        self.peers.end_partition();
        let deadline = self.now.plus(CATCH_UP_MICROS_MAX);
        self.fast_forward("time does not pass", |world| world.agree() || world.now >= deadline)?;
        // Requests are under way when the order arrives.
        let first_order = self.splits.prng.below(PAUSE_EVENTS_MAX / 2);
        for event in 0..PAUSE_EVENTS_MAX {
            if event >= first_order && event.is_multiple_of(ORDER_INTERVAL_EVENTS) {
                self.order_split(shard);
            }
            self.event()?;
            if let Some(node) = self.node_with_split_entry(shard) {
                self.aim_fault_sometimes(node);
                break;
            }
        }
        self.splits.are_faults_paused = false;
        Ok(())
    }

    /// Often the newest shard, whose stores may still have the files of its parent.
    fn choose_shard_to_split(&mut self) -> Option<ShardId> {
        let Splits { prng, present, .. } = &mut self.splits;
        let random = present.shards()[prng.below(present.shards().len() as u64) as usize].shard;
        let shard = present.ids().max().filter(|_| prng.chance(1, 3)).unwrap_or(random);
        self.splits.may_split(shard).then_some(shard)
    }

    /// Tells all stores to split a shard. Only its leader acts.
    pub(super) fn order_split(&mut self, shard: ShardId) {
        for core in self.nodes.iter_mut().filter_map(|node| node.process.as_mut()).flat_map(|one| &mut one.stores) {
            let order = PeerMessage::Control(ControlMessage::Split(shard));
            core.inbox.push_back(Event::Input(Input::Peer(core.store.location(), order)));
        }
    }

    /// In some worlds, orders the split of a shard.
    pub(super) fn order_any_split(&mut self) {
        if let Some(shard) = self.choose_shard_to_split() {
            self.note(&format!("a split of shard {shard} is ordered"));
            self.order_split(shard);
        }
    }

    /// A node whose replica of a shard has the split entry, or has applied it.
    fn node_with_split_entry(&self, shard: ShardId) -> Option<usize> {
        let children = self.config.founding_map.children_of(shard)?;
        let has_entry = |store: &Store| {
            store.group(shard).is_some_and(|group| group.has_split_entry()) || store.group(children[0]).is_some()
        };
        self.nodes
            .iter()
            .position(|node| node.process.iter().flat_map(|one| &one.stores).any(|core| has_entry(&core.store)))
    }

    /// In some worlds, sometimes: a change that makes the planner split shards.
    pub(super) fn choose_more_shards(&mut self) -> Option<ClusterChange> {
        let shards = self.splits.present.shards().len() as u32;
        let is_chosen = self.splits.present.ids().all(|shard| self.splits.may_split(shard))
            && !self.levels.is_upgrading()
            && self.splits.prng.chance(1, 4);
        is_chosen.then_some(ClusterChange::SetMinShards(shards + 1))
    }

    /// The number of the invitation with which a node joins. With 0 it counts as a founder, for whose stores the planner
    /// splits no shards. That keeps most worlds small.
    pub(super) fn invitation(&self, node: usize) -> u64 {
        if self.splits.is_enabled && self.sites() <= GROWING_STORES_MAX { 1_000 + node as u64 } else { 0 }
    }

    /// A node has taken a step of a split. It may get a fault soon.
    pub(super) fn aim_fault_sometimes(&mut self, node: usize) {
        let Splits { prng, aimed_fault, .. } = &mut self.splits;
        if !self.is_healed && aimed_fault.is_none() && prng.chance(1, 3) {
            let events_max = 1 << prng.below(9);
            *aimed_fault = Some((self.report.events + prng.below(events_max), node));
        }
    }

    /// The part of an event that concerns splits: a fault that is due, or an order at a random moment.
    pub(super) fn split_event(&mut self) -> Result<(), String> {
        if !self.has_faults() {
            return Ok(());
        }
        if self.splits.is_enabled && self.splits.prng.chance(1, 500) {
            self.order_any_split();
        }
        let now = self.report.events;
        let Some((_, node)) = self.splits.aimed_fault.take_if(|(due, _)| *due <= now) else { return Ok(()) };
        self.report.faults_in_splits += 1;
        let (other, power) = (self.splits.prng.below(self.nodes.len() as u64) as usize, self.splits.prng.chance(2, 3));
        match self.splits.prng.below(8) {
            0 => (0..self.nodes.len()).try_for_each(|node| self.crash(node, power)),
            1 => self.crash(other, power),
            kind @ 2..=4 if self.is_cluster() => {
                self.cut_off(if kind == 2 { node } else { other });
                Ok(())
            }
            _ => self.crash(node, power),
        }
    }

    fn cut_off(&mut self, node: usize) {
        let alone = self.nodes[node].id;
        self.nodes
            .iter()
            .filter(|other| other.id != alone)
            .for_each(|other| self.peers.cut_link(alone, other.id, false));
        self.note(&format!("node {node} is cut off"));
    }

    /// A cluster state may have only splits whose entry is committed.
    pub(super) fn check_logged_splits(&self, state: &ClusterState) -> Result<(), String> {
        let is_committed = |shard: ShardId, entry| match self.is_cluster() {
            true => self.ledger.split_entry(shard) == Some(entry),
            // The ledger of a single node lags behind.
            false => self.splits.present.is_split(shard),
        };
        match state.splits().iter().find(|(shard, entry)| !is_committed(**shard, **entry)) {
            Some((shard, entry)) => {
                Err(format!("the cluster state splits shard {shard} at {entry:?}, its log does not"))
            }
            None => Ok(()),
        }
    }

    /// Whether the controller knows of all splits, and wants no more. A lost node blocks splits until it is replaced.
    pub(super) fn are_splits_done(&self, state: &ClusterState) -> bool {
        let status = || self.leader_of(ShardId::META).and_then(|(store, _)| store.controller_status());
        let is_blocked = self.lost.is_some_and(|lost| !self.was_removed(lost));
        state.splits().keys().copied().eq(self.splits.present.splits())
            && (is_blocked || status().is_some_and(|status| status.splits_pending == 0))
    }

    /// At rest, a store has nothing left of the shards that were split.
    pub(super) fn check_parents_are_gone(&self, site: usize, store: &Store) -> Result<(), String> {
        let disk = &self.nodes[site / self.stores].disks[site % self.stores];
        for parent in self.splits.present.splits() {
            let left = if store.group(parent).is_some() {
                "a replica"
            } else if store.retained_parents().any(|retained| retained == parent) {
                "the log"
            } else if disk.checkpoint_files().iter().any(|file| file.shard == parent) {
                "a checkpoint"
            } else {
                continue;
            };
            return Err(format!("store {site} still has {left} of shard {parent}, which was split"));
        }
        Ok(())
    }
}
