//! The gateways and stores of a cluster, with a network that loses nothing and takes no time.

use std::sync::Arc;

use super::{MemoryDir, StoreHost, store_config};
use crate::cluster::control::ControlMessage;
use crate::cluster::{ClusterMap, PresentMap};
use crate::counters::Pool;
use crate::gateway::ReplyFrame;
use crate::gateway::{Gateway, GatewayConfig};
use crate::sessions::token::SessionSecret;
use crate::store::StoreConfig;
use crate::store::input::Input;
use crate::store::output::{Broadcast, ReplicaEvent};
use crate::store::part::{PartAnswer, PartBody, PartReply, PartRequest};
use crate::store::peer::PeerMessage;
use crate::types::clock::WallClock;
use crate::types::cluster::NodeDescription;
use crate::types::error::ErrorCode;
use crate::types::ids::{ClusterId, FormatLevel, Micros, NodeId, ShardId, StoreId};
use crate::types::limits::{TOP_FIRST_MARGIN, WAL_SEGMENT_BYTES_MIN};
use crate::types::location::{StoreAddress, StoreLocation};
use crate::wal::WalConfig;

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
    pub(crate) gateway: Gateway,
    pub(crate) host: StoreHost,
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
            for node in &mut self.nodes {
                node.host.now = self.now;
                node.host.store.set_wall_clock(node.own_clock.unwrap_or(self.wall_clock));
                node.host.step(Input::Tick);
                node.gateway.set_clock(node.host.store.clock());
                node.gateway.tick(self.now);
            }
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
            let leads = |node: &HostedNode, shard| node.host.store.group(shard).is_some_and(|group| group.is_leader());
            if self.map.ids().all(|shard| self.nodes.iter().any(|node| leads(node, shard))) {
                return;
            }
            for (node, parent) in (0..self.nodes.len()).flat_map(|node| parents.iter().map(move |id| (node, *id))) {
                let order = PeerMessage::Control(ControlMessage::Split(parent));
                self.nodes[node].host.step(Input::Peer(StoreLocation::default(), order));
            }
            self.advance(STEP_MICROS_MAX);
        }
        panic!("the shards are not split");
    }

    /// Does all the work that needs no time to pass.
    pub(crate) fn settle(&mut self) {
        while (0..self.nodes.len()).fold(false, |busy, node| self.run_gateway(node) | self.run_store(node) | busy) {}
    }

    fn node(&mut self, location: StoreLocation) -> &mut HostedNode {
        &mut self.nodes[location.node.0 as usize - 1]
    }

    /// Performs the output of a gateway. Returns whether it has sent parts.
    fn run_gateway(&mut self, position: usize) -> bool {
        let node = &mut self.nodes[position];
        let output = node.gateway.take_output();
        node.replies
            .extend(output.frames.iter().map(|frame| (frame.clone(), output.bytes[frame.range.clone()].to_vec())));
        let has_parts = !output.parts.is_empty();
        for (to, part) in output.parts {
            let PartRequest { ticket, shard, .. } = part;
            let body = match (&part.body, self.refusing) {
                // A server answers these itself.
                (PartBody::AskLevel(_) | PartBody::AdoptLevel(_), _) => PartAnswer::Level(FormatLevel::NEWEST),
                (PartBody::Increment { .. }, Some((refusing, code))) if refusing == shard => {
                    PartAnswer::Refused { code }
                }
                _ => {
                    self.node(to).host.step(Input::Part(part));
                    continue;
                }
            };
            self.nodes[position].gateway.answer(PartReply { ticket, shard, body });
        }
        has_parts
    }

    /// Performs the output of a store. Returns whether there was any.
    fn run_store(&mut self, position: usize) -> bool {
        let from = StoreLocation { node: NodeId(position as u64 + 1), store: StoreId(0) };
        let HostedNode { gateway, host, .. } = &mut self.nodes[position];
        host.step(Input::RunLongReads);
        host.step(Input::Idle);
        let turn = host.turn();
        assert_eq!(turn.output.poisoned, None, "a healthy disk never stops a store");
        let messages = std::mem::take(&mut host.said);
        let has_work = turn.had_work || turn.had_files || host.store.has_reads_waiting();
        let is_busy = has_work || !messages.is_empty() || !turn.output.is_empty();
        let leaders = turn.output.events.into_iter().filter_map(ReplicaEvent::broadcast);
        for broadcast in turn.output.broadcasts.into_iter().chain(leaders) {
            if let Broadcast::Cluster(state) = &broadcast {
                host.step(Input::UsersSaved(state.users().revision()));
            }
            gateway.deliver(host.now, &mut host.store, broadcast);
        }
        for (to, message) in messages {
            if to == from || !(self.node(from).is_cut_off || self.node(to).is_cut_off) {
                self.node(to).host.step(Input::Peer(from, message));
            }
        }
        for reply in turn.output.replies {
            self.node(reply.ticket.origin).gateway.answer(reply);
        }
        is_busy
    }
}

impl HostedNode {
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
        let host =
            StoreHost::start(Pool::borrowed(), tune(config), MemoryDir::default(), now).expect("an empty log opens");
        HostedNode {
            gateway: Gateway::new(gateway, now),
            host,
            own_clock: None,
            is_cut_off: false,
            replies: Vec::new(),
        }
    }
}
