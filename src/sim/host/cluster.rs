//! The gateways and stores of a cluster, with a network that loses nothing and takes no time.

use std::sync::Arc;

use super::{MemoryDir, Outbox, StoreHost, store_config};
use crate::cluster::control::ControlMessage;
use crate::cluster::{ClusterMap, PresentMap};
use crate::counters::Pool;
use crate::gateway::ReplyFrame;
use crate::gateway::{Gateway, GatewayConfig};
use crate::sessions::token::SessionSecret;
use crate::store::StoreConfig;
use crate::store::checkpoint::FileDone;
use crate::store::input::Input;
use crate::store::output::Broadcast;
use crate::store::part::PartRequest;
use crate::store::peer::PeerMessage;
use crate::turn::Core;
use crate::types::clock::WallClock;
use crate::types::cluster::NodeDescription;
use crate::types::error::ErrorCode;
use crate::types::ids::{ClusterId, FormatLevel, Micros, NodeId, ShardId, StoreId};
use crate::types::limits::{TOP_FIRST_MARGIN, WAL_SEGMENT_BYTES_MIN};
use crate::types::location::{StoreAddress, StoreLocation};
use crate::wal::{DiskDone, DiskOp, WalConfig};

/// The secret of every hosted cluster.
pub(crate) const SECRET: SessionSecret = SessionSecret([7; 16]);
/// Sessions expire at this age.
pub(crate) const SESSION_AGE_MICROS: u64 = 600_000_000;
/// Time passes in steps of at most this length, so that no heartbeat is late.
pub(crate) const STEP_MICROS_MAX: u64 = 20_000;
/// Steps after which all shards have to be split.
const SPLIT_STEPS_MAX: u32 = 500;

/// A node with one store.
pub(crate) struct HostedNode {
    pub(crate) core: Core,
    pub(crate) dir: MemoryDir,
    /// Whether operations on its log wait.
    pub(crate) is_log_stalled: bool,
    log_ops: Vec<DiskOp>,
    /// Parts from other nodes, for its next turn.
    parts: Vec<PartRequest>,
    /// Its clock, if that differs from the others.
    pub(crate) own_clock: Option<WallClock>,
    /// Whether messages between its store and other stores are lost.
    pub(crate) is_cut_off: bool,
    /// Frames for its clients.
    pub(crate) replies: Vec<(ReplyFrame, Vec<u8>)>,
}

/// A cluster at the newest format level. Node `n` is at position `n - 1`.
pub(crate) struct ClusterHost {
    pub(crate) nodes: Vec<HostedNode>,
    /// The shards after the splits of [`ClusterHost::split_all`].
    pub(crate) map: PresentMap,
    pub(crate) now: Micros,
    pub(crate) wall_clock: WallClock,
    /// This shard refuses all increments, with this code.
    pub(crate) refusing: Option<(ShardId, ErrorCode)>,
}

impl ClusterHost {
    /// Founds a cluster with a node for each address. The replication factor is 3, or 1 with fewer nodes.
    pub(crate) fn found(addresses: &[String], shards: u32, wall_clock: WallClock) -> ClusterHost {
        ClusterHost::found_with(addresses, shards, wall_clock, &|config| config)
    }

    /// The same, with a function that changes the configuration of each store.
    pub(crate) fn found_with(
        addresses: &[String],
        shards: u32,
        wall_clock: WallClock,
        tune: &dyn Fn(StoreConfig) -> StoreConfig,
    ) -> ClusterHost {
        let describe = |(number, address): (u64, &String)| NodeDescription {
            node: NodeId(number),
            stores: 1,
            clients: address.clone(),
            peers: format!("node{number}:8400"),
            memory_bytes_max: 16 << 30,
            ..NodeDescription::default()
        };
        let founders: Arc<[NodeDescription]> = (1..).zip(addresses).map(describe).collect();
        let stores: Vec<_> = founders.iter().map(|founder| (founder.node, founder.stores)).collect();
        let map = Arc::new(ClusterMap::formatted(9, &stores, shards, if stores.len() < 3 { 1 } else { 3 }));
        let nodes = founders.iter().map(|own| HostedNode::start(own, &founders, &map, tune)).collect();
        let mut cluster = ClusterHost { nodes, map: PresentMap::new(map), now: Micros(0), wall_clock, refusing: None };
        // Long enough for elections, and for the controller to get the reports of all nodes.
        cluster.advance(2_000_000);
        cluster
    }

    /// Lets time pass, and does all the work that is due.
    pub(crate) fn advance(&mut self, micros: u64) {
        let until = self.now.plus(micros);
        loop {
            self.now = self.now.plus(STEP_MICROS_MAX).min(until);
            self.settle();
            if self.now == until {
                return;
            }
        }
    }

    /// Splits each shard once, and lets time pass until all children have leaders.
    pub(crate) fn split_all(&mut self) {
        let parents: Vec<ShardId> = self.map.ids().collect();
        self.map.add_splits(parents.iter().copied());
        for _ in 0..SPLIT_STEPS_MAX {
            let leads = |node: &HostedNode, shard| node.core.store.group(shard).is_some_and(|group| group.is_leader());
            if self.map.ids().all(|shard| self.nodes.iter().any(|node| leads(node, shard))) {
                return;
            }
            for (node, parent) in (0..self.nodes.len()).flat_map(|node| parents.iter().map(move |id| (node, *id))) {
                let order = PeerMessage::Control(ControlMessage::Split(parent));
                self.nodes[node].core.store.step(self.now, Input::Peer(StoreLocation::default(), order));
            }
            self.advance(STEP_MICROS_MAX);
        }
        panic!("the shards are not split");
    }

    /// Does all the work that needs no time to pass.
    pub(crate) fn settle(&mut self) {
        while (0..self.nodes.len()).fold(false, |busy, node| self.turn(node) | busy) {}
    }

    fn node(&mut self, location: StoreLocation) -> &mut HostedNode {
        &mut self.nodes[location.node.0 as usize - 1]
    }

    /// Runs a turn of a node, and delivers its effects. Returns whether it had any, or has work left.
    fn turn(&mut self, position: usize) -> bool {
        let (now, node) = (self.now, &mut self.nodes[position]);
        let from = node.core.store.location();
        let mut outbox = Outbox::new(FormatLevel::NEWEST);
        outbox.refusing = self.refusing;
        node.core.begin_turn(now, Some(node.own_clock.unwrap_or(self.wall_clock)));
        node.complete_log_ops(now);
        node.parts.drain(..).for_each(|part| node.core.take_part(now, part, &mut outbox));
        outbox.finish_turn(now, &mut node.core);
        let is_busy = !outbox.is_empty() || node.core.store.has_reads_waiting();
        let Outbox { output, parts, frames, .. } = outbox;
        assert_eq!(output.poisoned, None, "a healthy disk never stops a store");
        node.replies.extend(frames);
        node.log_ops.extend(output.disk);
        for op in output.checkpoint {
            let (result, buffer) = node.dir.perform_file(op.action);
            node.core.store.step(now, Input::Checkpoint(FileDone { id: op.id, result, buffer }));
        }
        for broadcast in output.broadcasts {
            if let Broadcast::Cluster(state) = broadcast {
                node.core.take_broadcast(now, Broadcast::UsersSaved(state.users().revision()));
            }
        }
        for (to, message) in output.peers {
            if to == from || !(self.node(from).is_cut_off || self.node(to).is_cut_off) {
                self.node(to).core.store.step(now, Input::Peer(from, message));
            }
        }
        parts.into_iter().for_each(|(to, part)| self.node(to).parts.push(part));
        output.replies.into_iter().for_each(|reply| self.node(reply.ticket.origin).core.gateway.answer(reply));
        is_busy
    }
}

impl HostedNode {
    fn complete_log_ops(&mut self, now: Micros) {
        if self.is_log_stalled {
            return;
        }
        for op in self.log_ops.drain(..) {
            let (result, buffer) = self.dir.perform(op.action);
            self.core.store.step(now, Input::Disk(DiskDone { id: op.id, result, buffer }));
        }
    }

    fn start(
        own: &NodeDescription,
        founders: &Arc<[NodeDescription]>,
        map: &Arc<ClusterMap>,
        tune: &dyn Fn(StoreConfig) -> StoreConfig,
    ) -> HostedNode {
        let (node, store, now, level) = (own.node, StoreId(0), Micros(0), FormatLevel::NEWEST);
        let address = |of: &NodeDescription| StoreAddress { node: of.node, store, address: of.clients.clone() };
        let gateway = GatewayConfig {
            cluster: ClusterId(1),
            node,
            store,
            founding_map: Arc::clone(map),
            addresses: founders.iter().map(address).collect(),
            operator_secrets: vec![SECRET],
            requires_login: false,
            adopted_level: FormatLevel::FIRST,
            session_secret: SECRET,
            session_age_micros: SESSION_AGE_MICROS,
            top_margin: TOP_FIRST_MARGIN,
            level,
            first_generation: 0,
        };
        let config = StoreConfig {
            stores: founders.iter().map(|founder| StoreLocation { node: founder.node, store }).collect(),
            founders: Arc::clone(founders),
            description: own.clone(),
            controller_poll_micros: 5 * STEP_MICROS_MAX,
            wal: WalConfig::with_segments_of(WAL_SEGMENT_BYTES_MIN),
            // A scan of a thousand keys has several pieces.
            page_keys_max: 64,
            session_age_micros: SESSION_AGE_MICROS,
            level,
            adopted_level: level,
            ..store_config(Arc::clone(map), StoreLocation { node, store })
        };
        let StoreHost { store, dir, .. } =
            StoreHost::start(Pool::borrowed(), tune(config), MemoryDir::default(), now).expect("an empty log opens");
        HostedNode {
            core: Core::new(store, Gateway::new(gateway, now), now),
            dir,
            is_log_stalled: false,
            log_ops: Vec::new(),
            parts: Vec::new(),
            own_clock: None,
            is_cut_off: false,
            replies: Vec::new(),
        }
    }
}
