//! The gateways and stores of a cluster in one process. The log is discarded, checkpoints are in memory, and the network
//! takes no time. What crosses between nodes is encoded and decoded, as on a real link.
//!
//! The stores take turns, and each turn takes all input that has arrived. So a busy store commits in groups.

use std::collections::VecDeque;
use std::sync::Arc;

use dkc::cluster::ClusterMap;
use dkc::cluster::state::ClusterState;
use dkc::counters::Pool;
use dkc::gateway::{ConnectionId, Gateway, GatewayConfig};
use dkc::peer_wire::{self, PeerFrame};
use dkc::sessions::token::SessionSecret;
use dkc::sim::host::{MemoryDir, Outbox, store_config};
use dkc::store::checkpoint::FileDone;
use dkc::store::input::Input;
use dkc::store::output::{Broadcast, Output};
use dkc::store::part::{PartAnswer, PartBody, PartReply, PartRequest, Ticket};
use dkc::store::peer::{PeerMessage, unsent};
use dkc::store::{Store, StoreConfig};
use dkc::turn::Core;
use dkc::types::clock::WallClock;
use dkc::types::cluster::NodeDescription;
use dkc::types::ids::{FormatLevel, Micros, NodeId, ShardId, StoreId};
use dkc::types::limits::{PEER_FRAME_BYTES_MAX, REQUEST_BYTES_MAX, TOP_FIRST_MARGIN, WAL_SEGMENT_BYTES_DEFAULT};
use dkc::types::location::StoreLocation;
use dkc::wal::{DiskAction, DiskDone, WalConfig};
use dkc::wire::frame::Frame;

const SECRET: SessionSecret = SessionSecret([7; 16]);
/// The slot in the tickets of the operator. No gateway has this many.
const OPERATOR_SLOT: u32 = u32::MAX;
/// Time passes in steps of this length.
pub(crate) const STEP_MICROS: u64 = 1_000;

/// What arrives at a core.
enum Event {
    Request(Vec<u8>),
    Input(Input),
    Part(PartRequest),
    PeerDown(NodeId),
    Reply(PartReply),
    Broadcast(Broadcast),
    /// A frame from a store of another node.
    Link(StoreLocation, Vec<u8>),
}

/// A core with its disk and its input.
struct Site {
    core: Core,
    checkpoints: MemoryDir,
    inbox: Vec<Event>,
    is_scheduled: bool,
}

/// A cluster at the newest format level, with replication factor 3. Its stores are numbered node by node; these numbers
/// are called sites.
pub(crate) struct Cluster {
    /// `None` for the stores of dead nodes.
    cores: Vec<Option<Site>>,
    stores_per_node: u16,
    founders: Arc<[NodeDescription]>,
    founding_map: Arc<ClusterMap>,
    scheduled: VecDeque<usize>,
    encoder: peer_wire::Encoder,
    pub(crate) now: Micros,
    /// The frames that gateways have sent to clients.
    pub(crate) replies: Vec<Vec<u8>>,
    /// The latest reply to [`Cluster::send_to_controller`].
    pub(crate) controller_reply: Option<PartAnswer>,
}

fn describe(node: usize, stores: u16) -> NodeDescription {
    let number = node as u64 + 1;
    NodeDescription {
        node: NodeId(number),
        incarnation: number,
        stores,
        clients: format!("node{number}:7400"),
        peers: format!("node{number}:8400"),
        memory_bytes_max: 64 << 30,
        ..NodeDescription::default()
    }
}

impl Cluster {
    /// Starts the nodes of a new cluster.
    pub(crate) fn found(nodes: usize, stores_per_node: u16, shards: u32) -> Cluster {
        let founders: Arc<[NodeDescription]> = (0..nodes).map(|node| describe(node, stores_per_node)).collect();
        let stores: Vec<_> = founders.iter().map(|founder| (founder.node, founder.stores)).collect();
        let mut cluster = Cluster {
            cores: Vec::new(),
            stores_per_node,
            founders,
            founding_map: Arc::new(ClusterMap::formatted_at(FormatLevel::NEWEST, 9, &stores, shards, 3)),
            scheduled: VecDeque::new(),
            encoder: peer_wire::Encoder::default(),
            now: Micros(1),
            replies: Vec::new(),
            controller_reply: None,
        };
        (0..nodes).for_each(|_| cluster.start_node(&Arc::default()));
        cluster
    }

    /// The number of nodes that were started, including dead ones.
    pub(crate) fn nodes(&self) -> usize {
        self.cores.len() / usize::from(self.stores_per_node)
    }

    /// The description of the node that [`Cluster::start_node`] starts next.
    pub(crate) fn next_node(&self) -> NodeDescription {
        describe(self.nodes(), self.stores_per_node)
    }

    /// Starts a node with empty disks, which knows this cluster state.
    pub(crate) fn start_node(&mut self, state: &Arc<ClusterState>) {
        let description = self.next_node();
        for store in (0..description.stores).map(StoreId) {
            let location = StoreLocation { node: description.node, store };
            let config = StoreConfig {
                founders: Arc::clone(&self.founders),
                description: description.clone(),
                cluster_state: Arc::clone(state),
                wal: WalConfig::with_segments_of(WAL_SEGMENT_BYTES_DEFAULT),
                level: FormatLevel::NEWEST,
                adopted_level: FormatLevel::NEWEST,
                ..store_config(Arc::clone(&self.founding_map), location)
            };
            let mut checkpoints = MemoryDir::default();
            let opened = Store::open(config, Pool::borrowed(), &mut checkpoints, false, self.now, &mut |_| {});
            let mut store = opened.expect("an empty disk opens").0;
            store.set_wall_clock(WallClock::showing(Micros(1), 1_800_000_000_000_000));
            self.cores.push(Some(Site {
                core: Core::new(store, self.new_gateway(location, state), self.now),
                checkpoints,
                inbox: Vec::new(),
                is_scheduled: false,
            }));
        }
    }

    fn new_gateway(&self, StoreLocation { node, store }: StoreLocation, state: &Arc<ClusterState>) -> Gateway {
        let own = describe(node.0 as usize - 1, self.stores_per_node);
        let known = self.founders.iter().filter(|founder| founder.node != node).chain([&own]);
        let defaults = store_config(Arc::clone(&self.founding_map), StoreLocation { node, store });
        let config = GatewayConfig {
            cluster: defaults.cluster,
            node,
            store,
            founding_map: defaults.founding_map,
            addresses: known.flat_map(NodeDescription::client_addresses).collect(),
            session_secret: SECRET,
            operator_secrets: vec![SECRET],
            requires_login: false,
            session_age_micros: defaults.session_age_micros,
            top_margin: TOP_FIRST_MARGIN,
            level: FormatLevel::NEWEST,
            adopted_level: FormatLevel::NEWEST,
            first_generation: self.now.0,
        };
        let mut gateway = Gateway::new(config, self.now);
        gateway.cluster_changed(state);
        gateway
    }

    /// Replaces a gateway by one that knows only what its node has saved.
    pub(crate) fn restart_gateway(&mut self, site: usize) {
        let state = Arc::new(self.cores[site].as_ref().expect("its node runs").core.store.known_cluster().clone());
        let gateway = self.new_gateway(self.location(site), &state);
        self.cores[site].as_mut().expect("its node runs").core.gateway = gateway;
    }

    /// Ends the process of a node for ever. The other nodes notice it at once.
    pub(crate) fn kill(&mut self, node: NodeId) {
        self.sites_of(node).for_each(|site| self.cores[site] = None);
        for site in 0..self.cores.len() {
            self.post(site, Event::PeerDown(node));
        }
    }

    /// The stores that run, with their sites.
    pub(crate) fn stores(&self) -> impl Iterator<Item = (usize, &Store)> {
        self.cores.iter().enumerate().filter_map(|(site, core)| Some((site, &core.as_ref()?.core.store)))
    }

    pub(crate) fn site(&self, location: StoreLocation) -> usize {
        self.sites_of(location.node).start + usize::from(location.store.0)
    }

    fn sites_of(&self, node: NodeId) -> std::ops::Range<usize> {
        let stores = usize::from(self.stores_per_node);
        (node.0 as usize - 1) * stores..node.0 as usize * stores
    }

    fn location(&self, site: usize) -> StoreLocation {
        let stores = usize::from(self.stores_per_node);
        StoreLocation { node: NodeId((site / stores) as u64 + 1), store: StoreId((site % stores) as u16) }
    }

    /// A client sends a frame to a gateway.
    pub(crate) fn request(&mut self, site: usize, frame: Vec<u8>) {
        self.post(site, Event::Request(frame));
    }

    /// Sends a part to the controller, if there is one.
    pub(crate) fn send_to_controller(&mut self, body: PartBody) {
        self.controller_reply = None;
        let Some((site, _)) = self.stores().find(|(_, store)| store.controlled_state().is_some()) else { return };
        let ticket = Ticket { origin: StoreLocation::default(), slot: OPERATOR_SLOT, generation: 0, part: 0 };
        self.post(site, Event::Part(PartRequest { ticket, shard: ShardId::META, body }));
    }

    /// Lets time pass, and does all the work that is due.
    pub(crate) fn pass(&mut self, micros: u64) {
        let until = self.now.plus(micros);
        self.settle();
        while self.now < until {
            self.now = self.now.plus(STEP_MICROS);
            for site in 0..self.cores.len() {
                if self.cores[site].as_ref().is_some_and(|one| one.core.has_work(self.now)) {
                    self.schedule(site);
                }
            }
            self.settle();
        }
    }

    /// Does all the work that needs no time to pass.
    pub(crate) fn settle(&mut self) {
        while let Some(site) = self.scheduled.pop_front() {
            self.turn(site);
        }
    }

    fn schedule(&mut self, site: usize) {
        if self.cores[site].as_mut().is_some_and(|core| !std::mem::replace(&mut core.is_scheduled, true)) {
            self.scheduled.push_back(site);
        }
    }

    fn runs(&self, site: usize) -> bool {
        self.cores.get(site).is_some_and(Option::is_some)
    }

    /// Delivers an event. It is lost if the node does not run.
    fn post(&mut self, site: usize, event: Event) {
        if let Some(Some(core)) = self.cores.get_mut(site) {
            core.inbox.push(event);
            self.schedule(site);
        }
    }

    /// Sends a frame to a store of another node.
    fn send(
        &mut self,
        from: StoreLocation,
        to: StoreLocation,
        encode: impl FnOnce(&mut peer_wire::Encoder, &mut Vec<u8>),
    ) {
        let mut frame = Vec::new();
        encode(&mut self.encoder, &mut frame);
        self.post(self.site(to), Event::Link(from, frame));
    }

    /// One iteration of a store's event loop.
    fn turn(&mut self, site: usize) {
        let (now, here) = (self.now, self.location(site));
        let Some(one) = &mut self.cores[site] else { return };
        let mut outbox = Outbox::new(FormatLevel::NEWEST);
        one.take_input(now, &mut outbox);
        outbox.finish_turn(now, &mut one.core);
        let Outbox { mut output, parts, frames, .. } = outbox;
        one.perform_disk_ops(&mut output);
        self.replies.extend(frames.into_iter().filter(|(frame, _)| frame.answers).map(|(_, bytes)| bytes));
        let has_work = one.core.has_background_work() || one.core.store.has_reads_waiting() || !one.inbox.is_empty();
        for (to, part) in parts {
            match self.site(to) {
                other if !self.runs(other) => self.post(site, Event::Reply(unsent(part))),
                other if to.node == here.node => self.post(other, Event::Part(part)),
                _ => self.send(here, to, |encoder, frame| encoder.part(frame, &part)),
            }
        }
        self.route(here, output);
        if has_work {
            self.schedule(site);
        }
    }

    /// Delivers the messages, broadcasts and replies of a store.
    fn route(&mut self, here: StoreLocation, output: Output) {
        for (to, message) in output.peers {
            self.send(here, to, |encoder, frame| encoder.message(frame, &message));
        }
        for (store, message) in output.neighbours {
            let input = Input::Peer(here, PeerMessage::Control(message));
            self.post(self.site(StoreLocation { store, ..here }), Event::Input(input));
        }
        let sender = self.site(here);
        for broadcast in output.broadcasts {
            let others = self.sites_of(here.node).filter(|site| *site != sender);
            others.for_each(|site| self.post(site, Event::Broadcast(broadcast.clone())));
        }
        for reply in output.replies {
            match reply.ticket.origin {
                _ if reply.ticket.slot == OPERATOR_SLOT => self.controller_reply = Some(reply.body),
                to if to.node == here.node => self.post(self.site(to), Event::Reply(reply)),
                to => self.send(here, to, |encoder, frame| encoder.reply(frame, &reply)),
            }
        }
    }
}

fn parse(bytes: &[u8], bytes_max: usize) -> Frame<'_> {
    Frame::parse(bytes, bytes_max).expect("our own encoding").expect("a whole frame")
}

impl Site {
    fn take_input(&mut self, now: Micros, outbox: &mut Outbox) {
        self.is_scheduled = false;
        self.core.begin_turn(now, None);
        let mut inbox = std::mem::take(&mut self.inbox);
        for event in inbox.drain(..) {
            match event {
                Event::Request(bytes) => {
                    self.core.gateway.request(now, ConnectionId(1), parse(&bytes, REQUEST_BYTES_MAX));
                }
                Event::Input(input) => self.core.store.step(now, input),
                Event::Reply(reply) => self.core.gateway.answer(reply),
                Event::Broadcast(broadcast) => self.core.take_broadcast(now, broadcast),
                Event::Part(part) => self.core.take_part(now, part, outbox),
                Event::PeerDown(node) => self.core.peer_down(now, node),
                Event::Link(from, bytes) => self.receive(now, from, parse(&bytes, PEER_FRAME_BYTES_MAX), outbox),
            }
        }
        self.inbox = inbox;
    }

    fn receive(&mut self, now: Micros, from: StoreLocation, frame: Frame<'_>, outbox: &mut Outbox) {
        match peer_wire::decode(frame.kind, frame.payload, from).expect("our own encoding") {
            PeerFrame::Message(message) | PeerFrame::Beats(message, _) => {
                self.core.store.step(now, Input::Peer(from, message));
            }
            PeerFrame::Part(part) => self.core.take_part(now, part, outbox),
            PeerFrame::Reply(mut reply) => {
                reply.ticket.origin = self.core.store.location();
                self.core.gateway.answer(reply);
            }
            other => panic!("no store sends {other:?}"),
        }
    }

    /// The store learns of the results in its next turn.
    fn perform_disk_ops(&mut self, output: &mut Output) {
        assert_eq!(output.poisoned, None, "a healthy disk never stops a store");
        for op in output.disk.drain(..) {
            let buffer = if let DiskAction::Write { buffer, .. } = op.action { Some(buffer) } else { None };
            self.inbox.push(Event::Input(Input::Disk(DiskDone { id: op.id, result: Ok(()), buffer })));
        }
        for op in output.checkpoint.drain(..) {
            let (result, buffer) = self.checkpoints.perform_file(op.action);
            self.inbox.push(Event::Input(Input::Checkpoint(FileDone { id: op.id, result, buffer })));
        }
    }
}
