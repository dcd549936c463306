//! Worlds with one sick node. Their rule: while a healthy majority is connected, every shard commits within a bound.
//!
//! A client of the healthy nodes sends a batch for all shards each second. After a time that depends on the fault, all
//! batches succeed, the sick node leads nothing, and the controller names it. After its recovery it leads again.

use crate::lineage::owns;
use crate::physics::{DiskQueue, DiskSpeed};
use crate::workload::{ClientRequest, CountersAsked};
use crate::world::World;
use crate::world::peers::stalls::StallRule;
use dkc_engine::store::peer::Lane;
use dkc_types::ids::NamespaceId;
use dkc_types::update::Update;
use dkc_types::warning::WarningKind;

/// One of this many worlds has a sick node. All of them are slow worlds.
const SICK_EVERY: u64 = 64;
const STEP_MICROS: u64 = 10_000;
/// For how long the rule is checked: longer than a mark of stalled links lasts without a renewal.
const CHECKED_SECONDS: u64 = 50;
const RECOVERY_SECONDS_MAX: u64 = 600;
/// A flapping node is cut off for the first three seconds of each such period.
const FLAP_SECONDS: u64 = 11;
/// A batch has this many keys of 400 bytes. The shards get equal shares, so each part needs several packets.
const BATCH_KEYS: usize = 32;

/// The seed of a world with a sick node. Different numbers give different worlds.
#[must_use]
pub fn sick_seed(number: u64) -> u64 {
    number.wrapping_mul(SICK_EVERY) + 54
}

pub(in crate::world) fn is_sick(seed: u64) -> bool {
    seed % SICK_EVERY == sick_seed(0)
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Stalls(StallRule),
    /// The process runs a fifth of the time.
    Starved,
    Flaps,
    SlowDisk,
}

impl World {
    pub(super) fn run_sick_phases(&mut self) -> Result<(), String> {
        self.report.sick_nodes = 1;
        self.start_slow_cluster(false)?;
        (0..8).try_for_each(|second| self.serve_a_second(None, second))?;

        // The sick node leads a counting shard, or it would send no large message. Often it leads the meta shard, too.
        let shards = &self.config.founding_map.shards;
        let shard = shards[self.prng.below(shards.len() as u64) as usize].shard;
        let preferred = |world: &World| Some(world.cluster_state()?.locations_of(&world.config.founding_map, shard)[0]);
        let leader = |world: &World| world.leader_of(shard).map(|(store, _)| store.location());
        self.fast_forward("the leaders are not spread", |world| {
            leader(world).is_some() && leader(world) == preferred(world)
        })?;
        let id = leader(self).expect("it was awaited").node;
        let node = self.nodes.iter().position(|node| node.id == id).expect("a founder");
        let rule = StallRule { node: id, is_outgoing: self.prng.chance(1, 2), lane: None };
        let (fault, seconds_max) = match self.prng.below(6) {
            0 => (Fault::Starved, 60),
            1 => (Fault::SlowDisk, 60),
            2 => (Fault::Flaps, 3 * FLAP_SECONDS),
            3 => (Fault::Stalls(StallRule { lane: Some(Lane::Data), ..rule }), 15),
            _ => (Fault::Stalls(rule), 15),
        };
        self.note(&format!("node {node} is sick: {fault:?}"));
        let healthy_disk = self.nodes[node].disk_queue.clone();
        self.check_sick_node(node, fault, seconds_max).map_err(|what| format!("node {node}, {fault:?}: {what}"))?;

        self.peers.stalls.rule = None;
        self.peers.end_partition();
        self.nodes[node].disk_queue = healthy_disk;
        let deadline = self.now.plus(RECOVERY_SECONDS_MAX * 1_000_000);
        while !self.leads(node) {
            if deadline < self.now {
                return Err(format!("node {node} does not lead again after {fault:?}"));
            }
            self.time_out_connections();
            self.timed_step(2 * STEP_MICROS)?;
        }

        self.run_short_timeouts()?;
        self.check_at_end()
    }

    fn check_sick_node(&mut self, node: usize, fault: Fault, seconds_max: u64) -> Result<(), String> {
        (0..seconds_max).try_for_each(|second| self.serve_a_second(Some((node, fault)), second))?;

        for second in seconds_max..seconds_max + CHECKED_SECONDS {
            let first = self.model.requests.len();
            self.serve_a_second(Some((node, fault)), second)?;
            if let Some(what) = self.failed_requests(first) {
                return Err(format!("after {second} s, {what}"));
            }
            if self.leads(node) {
                return Err(format!("it leads after {second} s"));
            }
        }

        match &self.sick_node_warnings()[..] {
            [text] if text.starts_with(&format!("node {} ", node + 1)) => Ok(()),
            texts => Err(format!("the warnings are {texts:?}")),
        }
    }

    /// Sends a batch through a healthy node, and lets a second pass. Its part for each shard is a large message.
    fn serve_a_second(&mut self, sick: Option<(usize, Fault)>, second: u64) -> Result<(), String> {
        let founders = self.config.founders.len();
        let healthy = (sick.map_or(0, |(node, _)| node) + 1 + self.prng.below(founders as u64 - 1) as usize) % founders;
        let map = &self.config.founding_map;
        let keys_of = |shard| {
            let keys = (0..).map(|number: u32| format!("{number:0400}").into_bytes());
            keys.filter(move |key| owns(map, shard, NamespaceId::DEFAULT, key)).take(BATCH_KEYS / map.shards.len())
        };
        let items = map.shards.iter().flat_map(|one| keys_of(one.shard)).map(|key| (key, 1)).collect();
        let batch = ClientRequest::Increment { items, update: Update::Add, want_values: false };
        self.ask(healthy * self.stores, CountersAsked::default(), batch);

        for micros in (0..1_000_000).step_by(STEP_MICROS as usize) {
            if let Some((node, fault)) = sick {
                self.inject(node, fault, second * 1_000_000 + micros);
            }
            self.time_out_connections();
            self.timed_step(STEP_MICROS)?;
        }
        Ok(())
    }

    /// Does what a fault does at this time since its start.
    fn inject(&mut self, node: usize, fault: Fault, micros: u64) {
        match fault {
            Fault::Stalls(rule) => self.peers.stalls.rule = Some(rule),
            Fault::Starved if micros.is_multiple_of(250_000) => self.suspend_process(node, 200_000),
            Fault::SlowDisk if micros == 0 => {
                self.nodes[node].disk_queue = DiskQueue::new(DiskSpeed { sync_micros: 200_000, nanos_per_byte: 0 });
            }
            Fault::Flaps if micros / 1_000_000 % FLAP_SECONDS < 3 => {
                self.nodes.iter().for_each(|other| self.peers.cut_link(self.nodes[node].id, other.id, false));
            }
            Fault::Flaps => self.peers.end_partition(),
            Fault::Starved | Fault::SlowDisk => {}
        }
    }

    fn leads(&self, node: usize) -> bool {
        let mut leaders = self.shards().filter_map(|shard| self.leader_of(shard));
        leaders.any(|(store, _)| store.location().node == self.nodes[node].id)
    }

    fn sick_node_warnings(&self) -> Vec<String> {
        let warnings = self.present_stores().flat_map(|(_, store)| store.warnings());
        warnings.filter(|warning| warning.kind == WarningKind::SickNode).map(|warning| warning.text).collect()
    }
}
