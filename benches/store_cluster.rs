//! A whole cluster of stores in one process, each with a replica of every shard. Disk operations complete at once, and
//! messages arrive at once. Unlike `ClusterHost` it has no gateways and decodes nothing, so only the stores are measured.

use std::sync::Arc;
use std::time::Duration;

use dkc::cluster::FoundingMap;
use dkc::counters::Pool;
use dkc::peer_wire::Encoder;
use dkc::sim::host::{MemoryDir, store_config};
use dkc::store::checkpoint::{FileAction, FileDone};
use dkc::store::command::{begin_part, push_increment};
use dkc::store::input::Input;
use dkc::store::part::{PartBody, PartRequest, Ticket};
use dkc::store::{Store, StoreConfig};
use dkc::types::clock::WallClock;
use dkc::types::ids::{FormatLevel, KeyHash, Micros, NodeId, ShardId, StoreId};
use dkc::types::limits::WAL_SEGMENT_BYTES_DEFAULT;
use dkc::types::location::StoreLocation;
use dkc::wal::{DiskAction, DiskDone, WalConfig};

/// What a cluster has done.
#[derive(Clone, Copy, Default)]
pub(crate) struct Cost {
    pub(crate) steps: u64,
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    pub(crate) answers: u64,
}

/// Three stores.
pub(crate) struct StoreCluster {
    stores: Vec<(Store, Option<Micros>)>,
    /// One key of each shard.
    keys: Vec<String>,
    now: Micros,
    pub(crate) cost: Cost,
    /// This store does nothing, and gets no messages.
    pub(crate) dead: Option<usize>,
    encoder: Encoder,
    frame: Vec<u8>,
}

fn place(node: usize) -> StoreLocation {
    StoreLocation { node: NodeId(node as u64 + 1), store: StoreId(0) }
}

/// A key of each shard, in the order of the map.
fn keys_of(map: &FoundingMap) -> Vec<String> {
    let mut keys = vec![String::new(); map.shards.len()];
    let mut left = keys.len();
    for number in 0u64.. {
        let key = format!("key {number:012}");
        let place = &mut keys[map.position_of(KeyHash::of(map.routing_seed, key.as_bytes()))];
        if place.is_empty() {
            *place = key;
            left -= 1;
        }
        if left == 0 {
            break;
        }
    }
    keys
}

impl StoreCluster {
    /// A cluster with leaders. `groups` is the number of shards without the meta shard.
    pub(crate) fn new(groups: u32, level: FormatLevel) -> StoreCluster {
        let nodes: Vec<_> = (0..3).map(|node| (place(node).node, 1)).collect();
        let map = Arc::new(FoundingMap::formatted(0, &nodes, groups, 3));
        let open = |node: usize| {
            let config = StoreConfig {
                wal: WalConfig::with_segments_of(WAL_SEGMENT_BYTES_DEFAULT),
                level,
                adopted_level: level,
                ..store_config(Arc::clone(&map), place(node))
            };
            let opened =
                Store::open(config, Pool::borrowed(), &mut MemoryDir::default(), false, Micros(1), &mut |_| {});
            let mut store = opened.expect("an empty disk").0;
            store.set_wall_clock(WallClock::showing(Micros(1), 1_800_000_000_000_000));
            (store, None)
        };
        let stores = (0..3).map(open).collect();
        let (keys, cost, encoder) = (keys_of(&map), Cost::default(), Encoder::default());
        let mut cluster = StoreCluster { stores, keys, now: Micros(1), cost, dead: None, encoder, frame: Vec::new() };
        // Time for elections, and for leaders to move to their preferred stores.
        cluster.pass(Duration::from_secs(12));
        cluster
    }

    fn step(&mut self, node: usize, input: Input) {
        if self.dead != Some(node) {
            self.cost.steps += 1;
            self.stores[node].0.step(self.now, input);
        }
    }

    /// Runs the stores until all are idle. Their disk operations complete and their messages arrive at once. No time passes.
    pub(crate) fn settle(&mut self) {
        let mut is_quiet = false;
        while !std::mem::replace(&mut is_quiet, true) {
            for node in 0..3 {
                if self.dead == Some(node) {
                    self.stores[node].1 = None;
                    continue;
                }
                let output = self.stores[node].0.take_output();
                self.stores[node].1 = output.deadline;
                self.cost.answers += output.replies.len() as u64;
                assert!(output.poisoned.is_none(), "{:?}", output.poisoned);
                is_quiet &= output.disk.is_empty() && output.checkpoint.is_empty() && output.peers.is_empty();
                for op in output.disk {
                    let buffer = if let DiskAction::Write { buffer, .. } = op.action { Some(buffer) } else { None };
                    self.step(node, Input::Disk(DiskDone { id: op.id, result: Ok(()), buffer }));
                }
                for op in output.checkpoint {
                    let buffer = if let FileAction::Write { buffer, .. } = op.action { Some(buffer) } else { None };
                    self.step(node, Input::Checkpoint(FileDone { id: op.id, result: Ok(()), buffer }));
                }
                for (to, message) in output.peers {
                    self.frame.clear();
                    self.encoder.message(&mut self.frame, &message);
                    self.cost.messages += 1;
                    self.cost.bytes += self.frame.len() as u64;
                    self.step(to.node.0 as usize - 1, Input::Peer(place(node), message));
                }
            }
        }
    }

    /// Lets time pass, timeout by timeout.
    pub(crate) fn pass(&mut self, time: Duration) {
        let until = self.now.plus(time.as_micros() as u64);
        loop {
            self.settle();
            let next =
                self.stores.iter().filter_map(|(_, deadline)| *deadline).min().unwrap_or(until).max(self.now.plus(1));
            if next > until {
                self.now = until;
                return;
            }
            self.now = next;
            (0..3).for_each(|node| self.step(node, Input::Tick));
        }
    }

    /// Increments a key of each shard, one shard after the other, and awaits the answers.
    pub(crate) fn increment_each(&mut self, groups: u32) {
        for number in 1..=groups {
            let key = self.keys[number as usize - 1].clone();
            self.increment(ShardId(number), std::iter::once(key.as_bytes()));
        }
        self.settle();
    }

    /// Sends a request that increments keys of a shard.
    pub(crate) fn increment<'a>(&mut self, shard: ShardId, keys: impl ExactSizeIterator<Item = &'a [u8]>) {
        let leads = |node: &usize| {
            let store = &self.stores[*node].0;
            store.group(shard).is_some_and(dkc::raft::Group::is_leader)
        };
        let leader = (0..3).find(leads).expect("somebody leads");
        let (mut encoded, count) = (Vec::new(), keys.len() as u32);
        begin_part(&mut encoded, dkc::types::update::Update::Add, count, None);
        keys.for_each(|key| push_increment(&mut encoded, key, 1));
        let ticket = Ticket { origin: place(leader), slot: shard.0, generation: 0, part: 0 };
        let body = PartBody::Increment { count, encoded, want_values: false, stamp: None };
        self.step(leader, Input::Part(PartRequest::new(ticket, shard, body)));
    }
}
