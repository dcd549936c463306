//! The network between nodes. Raft messages may be lost, delayed, repeated and reordered. A connection delivers parts
//! of requests, and their answers, at most once. Partitions cut one direction or both, between groups of nodes or on a
//! single link. Connections take the paths that the product's own logic chooses (`store/peer/relay_paths.rs`). This
//! module also checks that all replicas apply the same committed entries.

pub(super) mod pings;
pub(super) mod stalls;
pub(super) mod wires;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::World;
use super::node::{Event, SimNode};
use crate::physics::LinkSpeed;
use crate::sabotage::Sabotage;
use dkc_cluster::control::ControlMessage;
use dkc_engine::gateway::GatewayMessage;
use dkc_engine::store::input::Input;
use dkc_engine::store::output::ReplicaEvent as StoreEvent;
use dkc_engine::store::part::{PartBody, PartReply, PartRequest};
use dkc_engine::store::peer::relay_paths::{Path, RelayPaths};
use dkc_engine::store::peer::{Lane, PeerMessage, unknown_there, unsent};
use dkc_types::cluster::Placement;
use dkc_types::ids::{Index, Micros, NodeId, ReplicaId, Revision, ShardId, StoreId, Term};
use dkc_types::location::StoreLocation;
use dkc_types::prng::Prng;
use dkc_wal::Record;
use stalls::Stalls;
use wires::{Content, Packet, Wires};

/// Messages that faults delay, at most. Further ones are lost.
const PACKETS_MAX: usize = 4_096;
/// Old messages that are kept to be delivered again, at most.
const OLD_MAX: usize = 64;

/// What does not reach a node that lags.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lag {
    /// Entries of the meta shard, and the cluster state.
    Meta,
    /// Those, and the lists of namespaces that gateways send to shards.
    Namespaces,
    /// Entries of all other shards.
    Counts,
}

/// The network between nodes.
pub(super) struct Peers {
    wires: Wires,
    pub(super) stalls: Stalls,
    /// Packets that have crossed their links. Faults may delay them further.
    packets: VecDeque<Packet>,
    /// Whether connections keep the order, and lose nothing while they open.
    pub(super) is_fifo: bool,
    /// Copies of some messages. They may arrive at any time.
    old: Vec<Packet>,
    prng: Prng,
    /// Directions in which nothing arrives.
    cut: BTreeSet<(NodeId, NodeId)>,
    pub(super) lagging: Option<(NodeId, Lag)>,
    /// The paths of each store's connections.
    relay_paths: BTreeMap<StoreLocation, RelayPaths>,
    /// Of a hundred messages.
    lost: u64,
    repeated: u64,
    /// The store that led each shard in each term.
    leaders: BTreeMap<(ShardId, Term), StoreLocation>,
    /// The last replica of each shard that was removed from a store during the life of the store's process. In that
    /// time the store knows this without reading it from disk.
    ended: BTreeMap<(StoreLocation, ShardId), ReplicaId>,
    /// The placements of shards that are to be moved, the newest last.
    placements: BTreeMap<ShardId, Vec<Placement>>,
    /// The revision of the newest placement.
    revision: Revision,
}

impl Peers {
    pub(super) fn new(prng: &mut Prng) -> Peers {
        let lost = if prng.chance(1, 2) { prng.below(31) } else { 0 };
        let repeated = if prng.chance(1, 2) { prng.below(20) } else { 0 };
        Peers {
            wires: Wires::default(),
            stalls: Stalls::default(),
            packets: VecDeque::new(),
            is_fifo: false,
            old: Vec::new(),
            prng: Prng::new(prng.bits()),
            cut: BTreeSet::new(),
            lagging: None,
            relay_paths: BTreeMap::new(),
            lost,
            repeated,
            leaders: BTreeMap::new(),
            ended: BTreeMap::new(),
            placements: BTreeMap::new(),
            revision: Revision(0),
        }
    }

    fn send(&mut self, now: Micros, speed: LinkSpeed, packet: Packet) {
        if self.stalls.blocks(now, &packet) {
            return;
        }
        let content = &packet.content;
        if matches!(content, Content::Peer(..)) && self.packets.len() >= PACKETS_MAX {
            return;
        }
        if matches!(content, Content::Peer(PeerMessage::Raft(_), _)) && self.prng.chance(1, 16) {
            let place = self.prng.below(OLD_MAX as u64) as usize;
            let copy = packet.clone();
            match self.old.get_mut(place) {
                Some(old) => *old = copy,
                None => self.old.push(copy),
            }
        }
        match speed.is_instant() {
            true => self.packets.push_back(packet),
            false => self.wires.send(now, speed, packet),
        }
    }

    /// Delivers an old message once more.
    pub(super) fn deliver_old_message(&mut self) {
        if self.old.is_empty() {
            return;
        }
        let place = self.prng.below(self.old.len() as u64) as usize;
        self.packets.push_back(self.old[place].clone());
    }

    /// Time has passed, and packets have crossed their links.
    pub(super) fn advance(&mut self, now: Micros) {
        self.wires.receive(now, &mut self.packets);
    }

    /// Loses all other packets.
    fn retain(&mut self, keep: impl Fn(&Packet) -> bool) {
        self.packets.retain(&keep);
        self.wires.retain(keep);
    }

    /// The path of one store's connection to another.
    fn path(&self, from: StoreLocation, to: StoreLocation) -> Path {
        self.relay_paths.get(&from).map_or(Path::Direct, |relay_paths| relay_paths.path(to))
    }

    /// Nothing gets from one node to another any more, nor back unless `one_way`.
    pub(super) fn cut_link(&mut self, from: NodeId, to: NodeId, one_way: bool) {
        self.cut.insert((from, to));
        self.cut.extend((!one_way).then_some((to, from)));
    }

    /// All links work again.
    pub(super) fn end_partition(&mut self) {
        self.cut.clear();
    }

    /// From now on the network loses and repeats nothing.
    pub(super) fn heal(&mut self) {
        self.end_partition();
        (self.lost, self.repeated) = (0, 0);
    }
}

impl World {
    pub(super) fn location(&self, site: usize) -> StoreLocation {
        let (node, store) = (site / self.stores, site % self.stores);
        StoreLocation { node: self.nodes[node].id, store: StoreId(store as u16) }
    }

    pub(super) fn site(&self, place: StoreLocation) -> usize {
        let node = self.nodes.iter().position(|node| node.id == place.node).expect("a node of this world");
        node * self.stores + usize::from(place.store.0)
    }

    /// A store sends a message to another one.
    pub(super) fn send_to_peer(&mut self, site: usize, to: StoreLocation, message: PeerMessage) {
        let from = self.location(site);
        let is_sabotaged = self.sabotage == Sabotage::RemovalsLost && matches!(message, PeerMessage::Removed { .. });
        let is_withheld = self.peers.lagging.is_some_and(|(node, lag)| match &message {
            _ if node != to.node => false,
            PeerMessage::Raft(envelope) => (envelope.shard == ShardId::META) != (lag == Lag::Counts),
            message => lag != Lag::Counts && matches!(message, PeerMessage::Control(ControlMessage::Cluster(_))),
        });
        if is_sabotaged || is_withheld || !self.has_address(site, to) {
            return;
        }
        if let (Some(_), PeerMessage::Raft(envelope)) = (&self.traffic, &message) {
            let term_before = Term(envelope.term.0.saturating_sub(1));
            let had_leader = self.peers.leaders.contains_key(&(envelope.shard, term_before));
            self.note_traffic([site, self.site(to)], envelope, had_leader);
        }
        if let (Some(traffic), PeerMessage::Heartbeats { .. }) = (&mut self.traffic, &message) {
            traffic.note_heartbeats(self.peers.wires.waiting_bytes(from, to, message.lane()));
        }
        let may_ping = message.lane() == Lane::Control;
        let progress = if matches!(message, PeerMessage::Heartbeats { .. }) { self.progress(site) } else { None };
        let content = if self.is_kept_apart(from, to) { Content::Hello } else { Content::Peer(message, progress) };
        self.choose_path(from, to);
        if matches!(content, Content::Hello) || !self.is_cut(from, to, self.peers.path(from, to)) {
            self.send_packet(from, to, content);
            if may_ping {
                self.ping_if_due(from, to);
            }
        }
    }

    fn ping_if_due(&mut self, from: StoreLocation, to: StoreLocation) {
        let now = self.now;
        let Some(process) = self.process_of(self.site(from)) else { return };
        if process.connected.contains(&(from.store, to))
            && process.stores[usize::from(from.store.0)].pings.take_due(now, to)
        {
            self.send_packet(from, to, Content::Ping(now));
        }
    }

    fn link_speed(&self, from: StoreLocation, to: StoreLocation) -> LinkSpeed {
        let speed = |store| self.nodes[self.site(store) / self.stores].link_speed;
        speed(from).slower(speed(to))
    }

    pub(super) fn send_packet(&mut self, from: StoreLocation, to: StoreLocation, content: Content) {
        let packet = Packet { from, to, content };
        if let Some(trace_to) = &mut self.trace_to {
            trace_to(&format!("{:>6} {:>9} {packet}", self.report.events, self.now.0));
        }
        self.peers.send(self.now, self.link_speed(from, to), packet);
    }

    fn runs(&self, store: StoreLocation) -> bool {
        self.nodes[self.site(store) / self.stores].process.is_some()
    }

    /// Whether nothing gets from one store to another on a path.
    fn is_cut(&self, from: StoreLocation, to: StoreLocation, path: Path) -> bool {
        match path {
            Path::Direct => self.peers.cut.contains(&(from.node, to.node)),
            Path::Via(relay) => {
                !self.runs(relay) || self.is_cut(from, relay, Path::Direct) || self.is_cut(relay, to, Path::Direct)
            }
        }
    }

    /// Whether a connection can be made on a path. That needs both directions.
    fn can_connect(&self, from: StoreLocation, to: StoreLocation, path: Path) -> bool {
        self.runs(to) && !self.is_cut(from, to, path) && !self.is_cut(to, from, path)
    }

    /// A store has something to send, and may notice that its path has failed, or that it needs its relay path no more.
    /// Returns whether it knows that it has no connection.
    fn choose_path(&mut self, from: StoreLocation, to: StoreLocation) -> bool {
        let path = self.peers.path(from, to);
        let works = self.can_connect(from, to, path);
        if (works && path == Path::Direct) || !(self.is_healed || self.peers.prng.chance(1, 8)) {
            return false;
        }
        let is_direct_back = works && self.can_connect(from, to, Path::Direct);
        let Some(process) = &self.nodes[self.site(from) / self.stores].process else { return false };
        let was_connected = process.connected.contains(&(from.store, to));
        let relay_paths = self.peers.relay_paths.entry(from).or_insert_with(|| RelayPaths::new(from));
        match is_direct_back {
            true => relay_paths.note_direct(to),
            false => relay_paths.note_failure(
                self.now,
                to,
                if works { Path::Direct } else { path },
                process.peers.known.cluster(),
            ),
        }
        let next = relay_paths.path(to);
        if works {
            return false;
        }
        if was_connected && next != path {
            self.connection_breaks(from.node, to.node);
        }
        let connects = self.can_connect(from, to, next);
        self.report.path_changes += u64::from(connects);
        !connects
    }

    /// Whether one of two stores has the wrong disk. They get no further than the handshake.
    fn is_kept_apart(&self, one: StoreLocation, other: StoreLocation) -> bool {
        self.old_disks.is_some() && [one, other].into_iter().any(|at| self.has_old_disks(self.site(at) / self.stores))
    }

    /// Whether a node knows the present address of another one.
    fn has_address(&mut self, site: usize, to: StoreLocation) -> bool {
        let present = self.description(self.site(to) / self.stores).peers;
        let Some(process) = self.process_of(site) else { return false };
        // If nobody is reached at the address that the node has told, the noted one is tried.
        process.addresses.get(&to.node) == Some(&present)
            || process.peers.known.cluster().find(to.node).is_none_or(|(_, record)| record.description.peers == present)
    }

    /// Opens the connection from one store to another, unless it is open. Returns whether a message is lost. Every connection
    /// begins with the address of the connecting node, and with the cluster state that it knows.
    fn connect_to_peer(&mut self, from: StoreLocation, to: StoreLocation) -> Result<bool, String> {
        let (from_site, to_site) = (self.site(from), self.site(to));
        if self.process_of(to_site).is_none() {
            return Ok(true);
        }
        if self.process_of(from_site).is_none_or(|process| process.connected.contains(&(from.store, to))) {
            return Ok(false);
        }
        let (opens, address) = (self.shake_hands(from, to)?, self.description(from_site / self.stores).peers);
        let Some(process) = self.process_of(from_site).filter(|_| opens) else { return Ok(true) };
        process.connected.insert((from.store, to));
        let cluster = ControlMessage::Cluster(Arc::clone(process.peers.known.cluster()));
        if let Some(process) = self.process_of(to_site) {
            process.addresses.insert(from.node, address);
            let store = &mut process.stores[usize::from(to.store.0)];
            store.inbox.push_back(Event::Input(Input::Peer(from, PeerMessage::Control(cluster))));
        }
        Ok(!self.peers.is_fifo)
    }

    /// A gateway sends a part of a request to a store.
    pub(super) fn send_part(&mut self, site: usize, to: StoreLocation, part: PartRequest) {
        let from = self.location(site);
        let to_site = self.site(to);
        if from.node == to.node {
            if let Some(core) = self.core(to_site) {
                core.inbox.push_back(Event::Part(part));
            }
            return;
        }
        let is_withheld =
            self.peers.lagging == Some((to.node, Lag::Namespaces)) && matches!(part.body, PartBody::LearnNamespaces(_));
        let is_there = self.nodes[to_site / self.stores].process.is_some()
            && !is_withheld
            && self.has_address(site, to)
            && !self.is_kept_apart(from, to)
            && !self.choose_path(from, to)
            && !self.peers.wires.refuses_parts(from, to);
        let is_known = part.body.level() <= self.nodes[to_site / self.stores].levels.program;
        let Some(process) = self.process_of(site) else { return };
        if !is_there || !is_known {
            let reply = if is_there { unknown_there(&part) } else { unsent(part) };
            process.stores[usize::from(from.store.0)].inbox.push_back(Event::Reply(reply));
            return;
        }
        assert!(!process.forwards || from.store == to.store, "only its forwarder sends parts to a store: {part:?}");
        process.remote_parts.sent(to, &part);
        self.report.remote_parts += 1;
        self.send_packet(from, to, Content::Part(part));
    }

    /// A gateway sends a message to another one of its node. A mailbox loses nothing, but a full one refuses requests.
    pub(super) fn send_to_gateway(&mut self, site: usize, to: StoreId, message: GatewayMessage) {
        self.report.forwarded += u64::from(matches!(message, GatewayMessage::Forward(..)));
        self.report.rounds_passed += u64::from(matches!(message, GatewayMessage::Round(_)));
        let is_full = !self.is_healed && !self.is_slow() && self.peers.prng.chance(1, 64);
        let (receiver, message) = match message.overloaded().filter(|_| is_full) {
            Some(refusal) => (site, refusal),
            None => (site - site % self.stores + usize::from(to.0), message),
        };
        if let Some(core) = self.core(receiver) {
            core.inbox.push_back(Event::Gateway(message));
        }
    }

    /// A store answers a part.
    pub(super) fn answer_part(&mut self, site: usize, reply: PartReply) {
        let (from, to) = (self.location(site), reply.ticket.origin);
        if from.node != to.node {
            return self.send_packet(from, to, Content::Reply(reply));
        }
        let to = self.site(to);
        if let Some(core) = self.core(to) {
            core.inbox.push_back(Event::Reply(reply));
        }
    }

    /// Delivers a message between nodes, or loses it.
    pub(super) fn deliver_packet(&mut self) -> Result<(), String> {
        if self.peers.packets.is_empty() {
            return Ok(());
        }
        let count = if self.peers.is_fifo { 1 } else { self.peers.packets.len() as u64 };
        // Mostly in order, with some reordering.
        let place =
            if self.prng.chance(1, 8) { self.prng.below(count) } else { self.prng.below(count.min(4)) } as usize;
        let Packet { from, to, .. } = self.peers.packets[place];
        // A reply returns on the connection of its part.
        let is_reply = self.peers.packets[place].content.is_reply();
        let is_cut =
            self.is_cut(from, to, if is_reply { self.peers.path(to, from) } else { self.peers.path(from, to) });
        if !is_cut && self.closes_links(to, from) {
            self.connection_breaks(from.node, to.node);
            self.peers.retain(|packet| (packet.from.node, packet.to.node) != (from.node, to.node));
            return self.shake_hands(from, to).map(drop);
        }
        if matches!(self.peers.packets[place].content, Content::Hello) || self.is_kept_apart(from, to) {
            self.peers.packets.remove(place);
            return if is_cut { Ok(()) } else { self.shake_hands(from, to).map(drop) };
        }
        if is_cut && matches!(self.peers.packets[place].content, Content::Ping(_) | Content::Pong(_)) {
            self.peers.packets.remove(place);
            return Ok(());
        }
        let is_message = matches!(self.peers.packets[place].content, Content::Peer(..));
        if is_cut && !is_message {
            // It waits until the partition heals or the connection breaks.
            if self.prng.chance(1, 30) {
                self.connection_breaks(from.node, to.node);
            }
            return Ok(());
        }
        let repeats = is_message && self.prng.chance(self.peers.repeated, 100);
        let content = if repeats {
            self.report.messages_repeated += 1;
            self.peers.packets[place].content.clone()
        } else {
            self.peers.packets.remove(place).expect("it was chosen among them").content
        };
        if is_message && (is_cut || self.prng.chance(self.peers.lost, 100)) {
            self.report.messages_lost += 1;
            return Ok(());
        }
        if is_message && self.connect_to_peer(from, to)? {
            // What a store sends before the connection is open is lost.
            self.report.messages_lost += 1;
            return Ok(());
        }
        self.receive(Packet { from, to, content })
    }

    /// Delivers the packets that have crossed their links.
    pub(super) fn deliver_arrived_packets(&mut self) -> Result<(), String> {
        (0..self.peers.packets.len()).try_for_each(|_| self.deliver_packet())
    }

    fn receive(&mut self, Packet { from, to, content }: Packet) -> Result<(), String> {
        let site = self.site(to);
        if let Content::Peer(message, progress) = &content {
            if message.level() > self.nodes[site / self.stores].levels.program {
                return Ok(());
            }
            self.check_message_level(site / self.stores, message)?;
            if let Some(progress) = progress {
                self.note_progress(site, from, *progress);
            }
        }
        let Some(process) = self.process_of(site) else { return Ok(()) };
        let event = match content {
            Content::Peer(message, _) => Event::Input(Input::Peer(from, message)),
            Content::Ping(sent_at) => Event::Ping(from, sent_at),
            Content::Pong(sent_at) => Event::Pong(from, sent_at),
            Content::Part(part) => Event::Part(part),
            Content::Reply(reply) if process.remote_parts.answered(from, &reply) => Event::Reply(reply),
            Content::Reply(_) | Content::Hello => return Ok(()),
        };
        process.stores[usize::from(to.store.0)].inbox.push_back(event);
        Ok(())
    }

    /// The connection between two nodes breaks. Both are told, and what was under way on it is lost.
    pub(super) fn connection_breaks(&mut self, one: NodeId, other: NodeId) {
        let between = |packet: &Packet| {
            let ends = (packet.from.node, packet.to.node);
            ends == (one, other) || ends == (other, one)
        };
        self.peers.retain(|packet| matches!(packet.content, Content::Peer(..)) || !between(packet));
        for (here, there) in [(one, other), (other, one)] {
            let node = self.nodes.iter_mut().find(|node| node.id == here).expect("a node of this world");
            let Some(process) = &mut node.process else { continue };
            process.connected.retain(|(_, place)| place.node != there);
            process.stores.iter_mut().for_each(|core| core.pings.reset(there));
            for reply in process.remote_parts.connections_broke(|place| place.node == there) {
                process.stores[usize::from(reply.ticket.origin.store.0)].inbox.push_back(Event::Reply(reply));
            }
        }
    }

    /// A node has crashed: its connections break, and new ones may be refused.
    pub(super) fn node_crashed(&mut self, dead: NodeId) {
        self.peers.ended.retain(|(place, _), _| place.node != dead);
        self.peers.relay_paths.retain(|store, _| store.node != dead);
        let others: Vec<NodeId> = self.nodes.iter().map(|node| node.id).filter(|id| *id != dead).collect();
        for other in others {
            self.connection_breaks(dead, other);
            if self.prng.chance(1, 2) || self.peers.cut.contains(&(other, dead)) {
                continue;
            }
            let node = self.nodes.iter_mut().find(|node| node.id == other).expect("a node of this world");
            for core in node.process.iter_mut().flat_map(|process| &mut process.stores) {
                core.inbox.push_back(Event::PeerDown(dead));
            }
        }
    }

    /// Partitions the network, or heals it.
    pub(super) fn change_partition(&mut self) {
        if self.prng.chance(1, 2) {
            self.peers.end_partition();
            return self.note("the network is whole");
        }
        let ids: Vec<NodeId> = self.nodes.iter().map(|node| node.id).collect();
        if self.prng.chance(1, 3) {
            let one = self.prng.below(ids.len() as u64) as usize;
            let other = (one + 1 + self.prng.below(ids.len() as u64 - 1) as usize) % ids.len();
            let one_way = self.prng.chance(1, 2);
            self.peers.cut_link(ids[one], ids[other], one_way);
            return self.note(&format!("the link from node {one} to node {other} is down, one way: {one_way}"));
        }
        let side: Vec<bool> = match self.prng.below(2) {
            // A single node is isolated, or the nodes are divided at random.
            0 => {
                // Mostly the leader of some shard.
                let shard = self.random_shard();
                let leads = |node: &SimNode| {
                    let stores = node.process.iter().flat_map(|process| &process.stores);
                    stores.filter_map(|core| core.store.group(shard)).any(|group| group.is_leader())
                };
                let leader = self.nodes.iter().position(leads).filter(|_| self.prng.chance(3, 4));
                let alone = leader.unwrap_or_else(|| self.prng.below(ids.len() as u64) as usize);
                (0..ids.len()).map(|node| node == alone).collect()
            }
            _ => ids.iter().map(|_| self.prng.chance(1, 2)).collect(),
        };
        let one_way = self.prng.chance(1, 3);
        for (from, &id) in ids.iter().enumerate() {
            for (to, &other) in ids.iter().enumerate() {
                if side[from] != side[to] && !(one_way && side[from]) {
                    self.peers.cut.insert((id, other));
                }
            }
        }
        self.report.partitions += 1;
        self.note(&format!("the network is cut: {side:?}{}", if one_way { ", one way" } else { "" }));
    }

    /// An operator moves a shard to other nodes, or repeats the request.
    pub(super) fn request_move(&mut self) {
        let shard = self.random_shard();
        if !self.peers.placements.contains_key(&shard) || self.prng.chance(1, 8) {
            let copies = self.config.founding_map.locations_of(shard).len();
            let mut nodes: Vec<usize> = (0..self.nodes.len()).collect();
            let mut locations = Vec::new();
            while locations.len() < copies {
                let node = nodes.swap_remove(self.prng.below(nodes.len() as u64) as usize);
                // The meta shard stays in store 0, where gateways look for it.
                let store = if shard == ShardId::META { 0 } else { self.prng.below(self.stores as u64) as usize };
                locations.push(self.location(node * self.stores + store));
            }
            self.peers.revision = Revision(self.peers.revision.0 + 1);
            let placement = Placement { revision: self.peers.revision, locations };
            self.peers.placements.entry(shard).or_default().push(placement);
        }
        self.announce_placement(shard);
    }

    /// Tells all stores where a shard is to be. Its leader starts to move it. Sometimes a late copy of an older placement
    /// arrives instead.
    pub(super) fn announce_placement(&mut self, shard: ShardId) {
        let Some(placements) = self.peers.placements.get(&shard) else { return };
        let age = if self.prng.chance(1, 4) { self.prng.below(placements.len() as u64) as usize } else { 0 };
        let placement = placements[placements.len() - 1 - age].clone();
        for core in
            self.nodes.iter_mut().filter_map(|node| node.process.as_mut()).flat_map(|process| &mut process.stores)
        {
            core.inbox.push_back(Event::Input(Input::Relocate { shard, placement: placement.clone() }));
        }
    }

    /// Where operators have moved shards by hand, last.
    pub(super) fn last_placements(&self) -> impl Iterator<Item = (ShardId, &Placement)> {
        self.peers.placements.iter().filter_map(|(shard, placements)| Some((*shard, placements.last()?)))
    }

    /// Every replica of a shard must apply the same entries.
    pub(super) fn check_applied(&mut self, site: usize) -> Result<(), String> {
        let is_cluster = self.is_cluster();
        let Some(core) = self.core(site) else { return Ok(()) };
        let applied = core.store.take_applied_entries();
        applied.iter().try_for_each(|(_, entry)| self.check_entry_level(site / self.stores, entry))?;
        self.splits.note(applied.iter().filter(|(_, entry)| entry.is_split()).map(|(shard, _)| *shard));
        if !is_cluster {
            return Ok(());
        }
        let record = |(shard, entry): (ShardId, dkc_raft::Entry)| Record::Entry {
            shard,
            term: entry.term,
            index: entry.index,
            commit: Index(0),
            payload: entry.payload,
        };
        for (shard, entry) in &applied {
            self.note(&format!("store {site} applies entry {}/{} of shard {shard}", entry.index, entry.term));
        }
        let records: Vec<Record> = applied.into_iter().map(record).collect();
        self.ledger.add(&records)?;
        let is_behind_split = |record: &&Record| {
            matches!(record, Record::Entry { shard, index, .. }
                if self.ledger.split_entry(*shard).is_some_and(|split| split.index < *index))
        };
        match records.iter().find(is_behind_split) {
            Some(record) => Err(format!("store {site} applies an entry of shard {} behind its split", record.shard())),
            None => Ok(()),
        }
    }

    /// Handles an event of a store. A shard has at most one leader in a term.
    pub(super) fn handle_store_event(&mut self, site: usize, event: StoreEvent) -> Result<(), String> {
        let place = self.location(site);
        self.note(&format!("store {site}: {event:?}"));
        match event {
            StoreEvent::Leads { shard, term } => {
                self.report.elections += 1;
                let known = *self.peers.leaders.entry((shard, term)).or_insert(place);
                if known != place {
                    return Err(format!("shard {shard} has two leaders in term {term}: {known:?} and {place:?}"));
                }
            }
            StoreEvent::Follows { shard, leader } | StoreEvent::LeaderAnnounced { shard, leader } => {
                // A server gives up only on a former leader that is unreachable.
                let gives_up = !self.peers.is_fifo && self.prng.chance(1, 4);
                let Some(process) = self.process_of(site) else { return Ok(()) };
                let given_up = process.remote_parts.sent_to_others(shard, leader);
                let given_up = if gives_up { process.remote_parts.give_up(&given_up, leader) } else { Vec::new() };
                for reply in given_up {
                    process.stores[usize::from(reply.ticket.origin.store.0)].inbox.push_back(Event::Reply(reply));
                }
            }
            StoreEvent::Begins { shard, replica } => {
                self.report.replicas_begun += 1;
                if self.peers.ended.get(&(place, shard)).is_some_and(|ended| replica <= *ended) {
                    return Err(format!(
                        "replica {replica} of shard {shard} was removed from {place:?}, and begins again"
                    ));
                }
            }
            StoreEvent::Ends { shard, replica } => {
                self.report.replicas_ended += 1;
                self.peers.ended.insert((place, shard), replica);
            }
            StoreEvent::FreesHeldBack { .. } => {}
            StoreEvent::Split { shard, .. } => {
                self.peers.ended.insert((place, shard), ReplicaId(u64::MAX));
                self.aim_fault_sometimes(site / self.stores);
            }
            StoreEvent::CheckPassEnded { .. } | StoreEvent::Mismatch { .. } | StoreEvent::Disputed { .. } => {
                self.note_check_event(event)?;
            }
            StoreEvent::CaughtUpByCheckpoint { shard, .. } => self.note_snapshot(shard),
            // Bits may have flipped in two checkpoints of the leader. The replica must still catch up in the end.
            StoreEvent::DamagedCheckpoints { .. } if self.is_scrubbed() => {}
            StoreEvent::DamagedCheckpoints { shard, replica } => {
                return Err(format!("replica {replica} of shard {shard} finds each checkpoint damaged"));
            }
            StoreEvent::Lost { shard, replica } => {
                return Err(format!("replica {replica} of shard {shard} has lost what it had acknowledged"));
            }
        }
        Ok(())
    }
}
