//! A cluster in memory, for tests and benchmarks. Disks and network take no time. Traffic between nodes is encoded and
//! decoded, as on a real link.
//!
//! All nodes have the same number of stores. The stores are numbered from 0, node by node; these numbers are called
//! *sites*.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use super::{CoreHost, MemoryDir, Outbox, store_config};
use crate::gateway::audit::AuditEvent;
use crate::gateway::{ConnectionId, ReplyFrame, Unencoded};
use crate::peer_wire::Encoder;
use crate::store::input::Input;
use crate::store::output::ReplicaEvent;
use crate::store::part::{PartBody, PartReply, PartRequest, PartResult, Ticket};
use crate::store::peer::{PeerMessage, unsent};
use crate::store::{OpenError, Store, StoreConfig};
use dkc_cluster::control::ControlMessage;
use dkc_cluster::{FoundingMap, ShardMap};
use dkc_raft::Group;
use dkc_types::clock::WallClock;
use dkc_types::cluster::NodeDescription;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{FormatLevel, Micros, NodeId, ShardId, StoreId};
use dkc_types::limits::WAL_SEGMENT_BYTES_MIN;
use dkc_types::location::StoreLocation;
use dkc_wal::WalConfig;
use dkc_wire::frame::Frame;

/// Sessions of a founded cluster expire at this age.
pub(super) const SESSION_AGE_MICROS: u64 = 600_000_000;
/// The longest step of time with which no heartbeat is late.
pub(super) const STEP_MICROS_MAX: u64 = 20_000;
/// The origin of parts that come from the test instead of a hosted gateway.
const OUTSIDE: StoreLocation = StoreLocation { node: NodeId(0), store: StoreId(0) };

/// The location of a site, if each node has one store.
#[must_use]
pub fn location(site: usize) -> StoreLocation {
    StoreLocation { node: NodeId(site as u64 + 1), store: StoreId(0) }
}

/// A message between two stores.
pub struct SentMessage {
    /// The sender's site.
    pub from: usize,
    /// The receiver's site.
    pub to: usize,
    /// The message.
    pub message: PeerMessage,
    /// Whether the network has dropped it.
    pub is_lost: bool,
}

/// The stores and gateways of a cluster, and the network between them.
pub struct ClusterHost {
    /// The cores, by site.
    pub hosts: Vec<CoreHost>,
    /// Sites that neither run nor get messages.
    pub down: BTreeSet<usize>,
    /// The shards after the splits of [`ClusterHost::split_all`].
    pub map: ShardMap,
    /// The monotonic clock of all nodes.
    pub now: Micros,
    /// The wall clock that each core reads in each turn.
    pub wall_clock: Option<WallClock>,
    /// The length of a step of time.
    pub step_micros: u64,
    /// Runs the turns of a step. The default is [`ClusterHost::settle`].
    pub scheduler: fn(&mut ClusterHost),
    /// The timeout of [`ClusterHost::run_until`].
    pub wait_micros_max: u64,
    /// Whether turns include background work. Without it there are no checkpoints.
    pub has_background_work: bool,
    /// This shard refuses all increments, with this code.
    pub refusing: Option<(ShardId, ErrorCode)>,
    /// Frames for clients.
    pub frames: Vec<(ReplyFrame, Vec<u8>)>,
    /// The replies of the frames that have no bytes, in the same order.
    pub unencoded: Vec<(u64, Unencoded)>,
    /// The audit logs of all gateways.
    pub audit: Vec<AuditEvent>,
    /// Replies to [`ClusterHost::submit`] and [`ClusterHost::ask_shard`].
    pub replies: Vec<PartReply>,
    /// The messages so far. Only [`ClusterHost::of_stores`] records them.
    pub sent: Vec<SentMessage>,
    /// The events so far, with their sites. Only [`ClusterHost::of_stores`] records them.
    pub events: Vec<(usize, ReplicaEvent)>,
    /// The number of parts that all stores have got.
    pub parts_taken: u64,
    /// The number of frames that nodes have sent to each other.
    pub peer_frames: u64,
    /// The bytes of these frames.
    pub peer_bytes: u64,
    is_recording: bool,
    loses: Box<dyn FnMut(&SentMessage) -> bool>,
    stores_per_node: usize,
    /// Sites with input, for [`ClusterHost::run_queued`].
    run_queue: VecDeque<usize>,
    encoder: Encoder,
    /// Buffers that all turns reuse, so that benchmarks count only the allocations of the engine.
    spare_outbox: Option<Box<Outbox>>,
    spare_frame: Vec<u8>,
}

/// Starts and faults.
impl ClusterHost {
    /// A cluster in which no store has started yet.
    #[must_use]
    pub fn empty(map: FoundingMap, stores_per_node: u16) -> ClusterHost {
        ClusterHost {
            hosts: Vec::new(),
            down: BTreeSet::new(),
            map: ShardMap::new(Arc::new(map)),
            now: Micros(0),
            wall_clock: None,
            step_micros: STEP_MICROS_MAX,
            scheduler: ClusterHost::settle,
            wait_micros_max: 20_000_000,
            has_background_work: true,
            refusing: None,
            frames: Vec::new(),
            unencoded: Vec::new(),
            audit: Vec::new(),
            replies: Vec::new(),
            sent: Vec::new(),
            events: Vec::new(),
            parts_taken: 0,
            peer_frames: 0,
            peer_bytes: 0,
            is_recording: false,
            loses: Box::new(|_| false),
            stores_per_node: stores_per_node.into(),
            run_queue: VecDeque::new(),
            encoder: Encoder::default(),
            spare_outbox: None,
            spare_frame: Vec::new(),
        }
    }

    /// Starts nodes with one store each, and runs no turn. Unless `tune` names founders, there is no cluster state, and so
    /// no controller moves replicas.
    pub fn of_stores(
        map: FoundingMap,
        nodes: usize,
        level: FormatLevel,
        tune: impl Fn(StoreConfig) -> StoreConfig,
    ) -> ClusterHost {
        let mut cluster = ClusterHost { is_recording: true, ..ClusterHost::empty(map, 1) };
        (0..nodes).for_each(|_| _ = cluster.add_store(level, &tune));
        cluster
    }

    /// Founds a cluster at the newest format level, with a node for each address, and runs until it serves. The
    /// replication factor is 3, or 1 with fewer nodes.
    pub fn found(
        addresses: &[String],
        shards: u32,
        wall_clock: WallClock,
        tune: impl Fn(StoreConfig) -> StoreConfig,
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
        let map = FoundingMap::formatted(9, &stores, shards, if stores.len() < 3 { 1 } else { 3 });
        let mut cluster = ClusterHost { wall_clock: Some(wall_clock), ..ClusterHost::empty(map, 1) };
        for description in founders.iter() {
            cluster.add_store(FormatLevel::NEWEST, |config| {
                tune(StoreConfig {
                    stores: (0..founders.len()).map(location).collect(),
                    founders: Arc::clone(&founders),
                    description: description.clone(),
                    controller_poll_micros: 5 * STEP_MICROS_MAX,
                    wal: WalConfig::with_segments_of(WAL_SEGMENT_BYTES_MIN),
                    // A scan of a thousand keys has several chunks.
                    page_keys_max: 64,
                    session_age_micros: SESSION_AGE_MICROS,
                    ..config
                })
            });
        }
        // Long enough for elections, and for the controller to get the reports of all nodes.
        cluster.advance(2_000_000);
        cluster
    }

    /// Starts the next site, on an empty disk.
    pub fn add_store(&mut self, level: FormatLevel, tune: impl FnOnce(StoreConfig) -> StoreConfig) -> &mut CoreHost {
        let site = self.hosts.len();
        let store = StoreId((site % self.stores_per_node) as u16);
        let here = StoreLocation { store, ..location(site / self.stores_per_node) };
        let config = StoreConfig { level, adopted_level: level, ..store_config(Arc::clone(self.map.founding()), here) };
        self.hosts.push(CoreHost::start(tune(config), MemoryDir::default(), self.now).expect("an empty log opens"));
        &mut self.hosts[site]
    }

    /// Restarts a site, as after a crash.
    pub fn restart(&mut self, site: usize) {
        let dir = std::mem::take(&mut self.hosts[site].dir);
        self.restart_from(site, dir).expect("its disk is intact");
    }

    /// Restarts a site on another disk.
    ///
    /// # Errors
    /// The log or the checkpoints cannot be trusted.
    pub fn restart_from(&mut self, site: usize, dir: MemoryDir) -> Result<(), OpenError> {
        self.hosts[site] = CoreHost::start(self.hosts[site].config.clone(), dir, self.now)?;
        Ok(())
    }

    /// Ends the process of a node. The other nodes notice it at once.
    pub fn kill(&mut self, node: NodeId) {
        self.down.extend(self.sites_of(node));
        (0..self.hosts.len()).for_each(|site| self.deliver(site, |host, now| host.peer_down(now, node)));
    }

    /// From now on, the network drops the messages for which `loses` is true.
    pub fn lose(&mut self, loses: impl FnMut(&SentMessage) -> bool + 'static) {
        self.loses = Box::new(loses);
    }

    /// From now on, the network drops no message between running sites.
    pub fn heal(&mut self) {
        self.lose(|_| false);
        self.hosts.iter_mut().for_each(|host| host.is_cut_off = false);
    }
}

/// Requests and state.
impl ClusterHost {
    /// The site of a store.
    #[must_use]
    pub fn site(&self, location: StoreLocation) -> usize {
        self.sites_of(location.node).start + usize::from(location.store.0)
    }

    fn sites_of(&self, node: NodeId) -> Range<usize> {
        (node.0 as usize - 1) * self.stores_per_node..node.0 as usize * self.stores_per_node
    }

    fn is_running(&self, site: usize) -> bool {
        site < self.hosts.len() && !self.down.contains(&site)
    }

    /// The running stores, with their sites.
    pub fn stores(&self) -> impl Iterator<Item = (usize, &Store)> {
        self.hosts.iter().map(|host| &host.store).enumerate().filter(|(site, _)| self.is_running(*site))
    }

    /// A site's member of the Raft group of a shard.
    #[must_use]
    pub fn group(&self, site: usize, shard: ShardId) -> Option<&Group> {
        self.hosts[site].store.group(shard)
    }

    /// The first running site that leads a shard and has applied an entry of its term.
    #[must_use]
    pub fn leader(&self, shard: ShardId) -> Option<usize> {
        let mut sites = self.stores().map(|(site, _)| site);
        sites.find(|site| self.group(*site, shard).is_some_and(Group::has_applied_own_term))
    }

    /// Gives a store an input.
    pub fn input(&mut self, site: usize, input: Input) {
        self.deliver(site, |host, now| host.store.step(now, input));
    }

    /// Gives a gateway the frame of a client.
    pub fn request(&mut self, site: usize, connection: ConnectionId, frame: Frame<'_>) {
        self.deliver(site, |host, now| _ = host.gateway.request(now, connection, frame));
    }

    /// Sends a store a part from a gateway outside the cluster.
    pub fn submit(&mut self, site: usize, mut part: PartRequest) {
        part.ticket.origin = OUTSIDE;
        self.deliver(site, |host, _| host.parts.push(part));
    }

    /// Sends a store a part without any gateway.
    pub fn ask_shard(&mut self, site: usize, shard: ShardId, body: PartBody) {
        let ticket = Ticket { origin: OUTSIDE, slot: 0, generation: 0, part: 0 };
        self.submit(site, super::classed_part(ticket, shard, body));
    }

    /// Waits for the next of [`ClusterHost::replies`], and takes it.
    #[track_caller]
    pub fn next_reply(&mut self) -> PartResult {
        self.run_until(|cluster| !cluster.replies.is_empty());
        self.replies.remove(0).body
    }

    /// Splits each shard once, and lets time pass until all children have leaders.
    pub fn split_all(&mut self) {
        let (parents, deadline) = (self.map.ids().collect::<Vec<_>>(), self.now.plus(self.wait_micros_max));
        self.map.add_splits(parents.iter().copied());
        while self.map.ids().any(|shard| self.leader(shard).is_none()) {
            assert!(self.now < deadline, "the shards are not split");
            for (site, parent) in (0..self.hosts.len()).flat_map(|site| parents.iter().map(move |id| (site, *id))) {
                self.input(site, Input::Peer(OUTSIDE, PeerMessage::Control(ControlMessage::Split(parent))));
            }
            self.step();
        }
    }
}

/// Time and turns.
impl ClusterHost {
    /// Lets one step of time pass.
    pub fn step(&mut self) {
        self.step_by(self.step_micros);
    }

    /// Lets time pass in one step.
    pub fn step_by(&mut self, micros: u64) {
        self.now = self.now.plus(micros);
        (self.scheduler)(self);
    }

    /// Lets time pass, step by step.
    pub fn advance(&mut self, micros: u64) {
        let until = self.now.plus(micros);
        while self.now < until {
            self.step_by(self.step_micros.min(until.0 - self.now.0));
        }
    }

    /// Lets time pass until a condition holds. Returns how long that took, in microseconds.
    #[track_caller]
    pub fn run_until(&mut self, holds: impl Fn(&ClusterHost) -> bool) -> u64 {
        let began = self.now;
        while !holds(self) {
            assert!(self.now < began.plus(self.wait_micros_max), "the condition does not hold in time");
            self.step();
        }
        self.now.0 - began.0
    }

    /// Runs rounds until they have no effects. No time passes.
    pub fn settle(&mut self) {
        while self.round() {}
    }

    /// Runs a turn of each site. Returns whether any turn had effects.
    pub fn round(&mut self) -> bool {
        (0..self.hosts.len()).fold(false, |is_busy, site| self.turn(site) | is_busy)
    }

    /// Wakes only the cores whose deadlines have come, as servers do, and calls [`ClusterHost::run_queued`].
    pub fn run_due(&mut self) {
        self.wake_due();
        self.run_queued();
    }

    /// Runs one turn of each core that has input or work. So further requests can arrive while others are under way.
    pub fn run_due_once(&mut self) {
        self.wake_due();
        (0..self.run_queue.len()).for_each(|_| self.run_next());
    }

    /// Runs only the cores that have input or work, until none has. It misses direct changes of [`ClusterHost::hosts`].
    pub fn run_queued(&mut self) {
        while !self.run_queue.is_empty() {
            self.run_next();
        }
    }

    fn wake_due(&mut self) {
        for site in 0..self.hosts.len() {
            if self.hosts[site].has_work(self.hosts[site].monotonic(self.now)) {
                self.wake(site);
            }
        }
    }

    fn run_next(&mut self) {
        if let Some(site) = self.run_queue.pop_front() {
            self.hosts[site].is_queued = false;
            self.turn(site);
        }
    }

    /// Runs a turn of a site, and delivers its effects. Returns whether it had any, or has reads or entries left.
    pub fn turn(&mut self, site: usize) -> bool {
        if !self.is_running(site) {
            return false;
        }
        let (now, host) = (self.hosts[site].monotonic(self.now), &mut self.hosts[site]);
        let mut outbox = self.spare_outbox.take().unwrap_or_else(|| Box::new(Outbox::new(FormatLevel::FIRST)));
        outbox.reset(host.config.adopted_level);
        outbox.refusing = self.refusing;
        host.run_foreground(now, self.wall_clock, &mut outbox);
        if self.has_background_work {
            host.run_background_work(now, &mut *outbox);
        }
        let has_work_left = host.store.has_reads_waiting() || host.store.has_backlog();
        let is_busy = !outbox.is_empty() || has_work_left;
        let has_work = host.perform_disk_ops(now, &mut outbox)
            || has_work_left
            || (self.has_background_work && host.has_background_work());
        self.parts_taken += outbox.parts_taken;
        self.frames.append(&mut outbox.frames);
        self.unencoded.append(&mut outbox.unencoded);
        self.audit.append(&mut outbox.audit);
        self.route(site, &mut outbox);
        let first_site = site - site % self.stores_per_node;
        for (to, message) in outbox.messages.drain(..) {
            self.deliver(first_site + usize::from(to.0), |host, now| host.gateway.receive(now, message));
        }
        self.spare_outbox = Some(outbox);
        if has_work {
            self.wake(site);
        }
        is_busy
    }
}

/// The network.
impl ClusterHost {
    fn route(&mut self, site: usize, Outbox { parts, output, .. }: &mut Outbox) {
        let here = self.hosts[site].store.location();
        for (to, part) in parts.drain(..) {
            match self.site(to) {
                other if !self.is_running(other) => self.deliver(site, |host, _| host.gateway.on_reply(unsent(part))),
                other if to.node == here.node => self.deliver(other, |host, _| host.parts.push(part)),
                other => self.send_frame(site, other, |encoder, frame| encoder.part(frame, &part)),
            }
        }
        for (to, message) in output.peers.drain(..) {
            self.send_message(site, self.site(to), message);
        }
        for (store, message) in output.neighbours.drain(..) {
            self.input(self.site(StoreLocation { store, ..here }), Input::Peer(here, PeerMessage::Control(message)));
        }
        for broadcast in output.broadcasts.drain(..) {
            for other in self.sites_of(here.node).filter(|other| *other != site) {
                self.deliver(other, |host, now| host.take_broadcast(now, broadcast.clone()));
            }
        }
        for reply in output.replies.drain(..) {
            match reply.ticket.origin {
                OUTSIDE => self.replies.push(reply),
                to if to.node == here.node => self.deliver(self.site(to), |host, _| host.gateway.on_reply(reply)),
                to => self.send_frame(site, self.site(to), |encoder, frame| encoder.reply(frame, &reply)),
            }
        }
        if self.is_recording {
            self.events.extend(output.events.drain(..).map(|event| (site, event)));
        }
    }

    fn send_message(&mut self, from: usize, to: usize, message: PeerMessage) {
        let mut sent = SentMessage { from, to, message, is_lost: false };
        sent.is_lost = !self.is_running(to)
            || (from != to && (self.hosts[from].is_cut_off || self.hosts[to].is_cut_off))
            || (self.loses)(&sent);
        if !sent.is_lost {
            self.send_frame(from, to, |encoder, frame| encoder.message(frame, &sent.message));
        }
        if self.is_recording {
            self.sent.push(sent);
        }
    }

    fn send_frame(&mut self, from: usize, to: usize, encode: impl FnOnce(&mut Encoder, &mut Vec<u8>)) {
        let sender = self.hosts[from].store.location();
        let mut frame = std::mem::take(&mut self.spare_frame);
        frame.clear();
        encode(&mut self.encoder, &mut frame);
        if !self.sites_of(sender.node).contains(&to) {
            self.peer_frames += 1;
            self.peer_bytes += frame.len() as u64;
        }
        self.deliver(to, |host, now| host.receive(now, sender, &frame));
        self.spare_frame = frame;
    }

    /// Gives a site some input, if it runs.
    fn deliver(&mut self, site: usize, give: impl FnOnce(&mut CoreHost, Micros)) {
        if self.is_running(site) {
            let now = self.hosts[site].monotonic(self.now);
            give(&mut self.hosts[site], now);
            self.wake(site);
        }
    }

    fn wake(&mut self, site: usize) {
        if !std::mem::replace(&mut self.hosts[site].is_queued, true) {
            self.run_queue.push_back(site);
        }
    }
}
