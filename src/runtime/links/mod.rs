//! Links: connections between stores of different nodes.
//!
//! ```text
//!  store a ── hello, messages, parts ──► store b        a has connected
//!          ◄── welcome, answers to parts ──
//!  store a ◄── hello, messages, parts ── store b        b has connected
//!          ── welcome, answers to parts ──►
//! ```
//!
//! - **One connection per direction.** A store connects to another one when it has something to send. So there is never
//!   a question of which of two connections counts. Answers to parts return on the connection that the parts came by:
//!   if it breaks, its owner knows which of them will never be answered.
//! - **Idle links are closed** by the store that has connected (`timers.rs`). So only stores that share a shard, or
//!   that have requests for each other, stay connected. The controller stays connected with all. In a large cluster
//!   only one store of a node sends parts to a remote store (`gateway/neighbours.rs`); `descriptors.rs` counts the
//!   links.
//! - **Bounded queues.** What cannot be sent is queued up to a limit. Beyond it, messages are dropped, which Raft
//!   tolerates; parts are refused, and their gateway learns that at once; and a store that does not read the answers to
//!   its own parts is disconnected.
//! - **Further connections for snapshots and for heartbeats** (`lanes.rs`), so that no heartbeat waits behind data.
//! - **Pings** travel with heartbeats, and measure the round-trip time (`pings.rs`). The timeouts follow it.
//! - **One send per turn** for each link, however many messages are queued.
//! - **Failover without waiting.** A link that breaks is connected again at once, unless it breaks again and again. If
//!   the connection is then refused, nobody listens there any more: the process has ended, and is not only slow or cut
//!   off. So its followers need not wait for the election timeout.
//! - **Relays.** If a store cannot be reached, the connection goes through a store of a third node (`via_relay.rs`,
//!   `relay.rs`). So one broken link between two nodes stops nothing.
//! - **Format levels.** Both sides say which format level their program knows. A message of a higher level is not sent,
//!   and counts as lost.
//! - **Identity.** Both sides name their node's incarnation. A node that was formatted again after it lost its disk has
//!   forgotten its votes and what it acknowledged, so it is refused for ever. Both also say what
//!   they remember of the other's last start. An old copy of a data directory is detected by that, and its process
//!   ends. A copy that runs beside the original is refused (`probes.rs`), and a file copy waits for the verdict of
//!   all its peers (`acceptance.rs`). The engine has these rules (`store/peer/handshake/`).
//! - **TLS.** A secure peer port takes only mutual TLS, and its node dials only TLS. An open one takes both
//!   (`store/peer/handshake/encryption.rs`).
//! - **Nodes come, move and go.** The cluster state says who belongs to the cluster, and where. Every connection begins
//!   with the address of this node, which may be newer than the other side's state, and with the state that this node
//!   knows, if the welcome names an older one: the other node may have been off while a third one moved. A node that
//!   has joined may be unknown to one that was off meanwhile. It is refused, connects again, and sends its cluster
//!   state behind its hello. The links of a node that was removed are closed. When it connects again, it is told, and
//!   its process ends.

mod acceptance;
mod copy_marker;
mod descriptors;
mod dialler;
mod former_leaders;
mod handshake;
mod incoming;
mod lanes;
mod leaders;
mod outgoing;
mod peer_addresses;
mod peer_identities;
mod pings;
mod probes;
mod relay;
pub(crate) mod starts_file;
mod timers;
mod transport;
mod via_relay;

pub use descriptors::LinkShape;
pub use handshake::Greeter;
pub use peer_addresses::PeerAddresses;
pub use peer_identities::PeerIdentities;
pub use transport::LinkEvent;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::TcpStream;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::sync::Arc;

use crate::cluster::control::ControlMessage;
use crate::cluster::state::ClusterState;
use crate::peer_wire::{Encoder, PeerHello};
use crate::raft::Timing;
use crate::runtime::net::{BufferedSocket, TurnBudget};
use crate::runtime::reactor::inbox::Inbox;
use crate::runtime::reactor::lifecycle::ServerEvent;
use crate::runtime::reactor::source::{LinkId, Purpose, Route, Source};
use crate::store::part::{PartBody, PartReply, PartRequest};
use crate::store::peer::handshake::{RefusalKind, TlsChoice};
use crate::store::peer::relay_paths::{Path, RelayPaths};
use crate::store::peer::{Lane, PeerMessage, RemoteParts, deferred, unknown_there, unsent};
use crate::types::cluster::NodeDescription;
use crate::types::ids::{Lsn, Micros, NodeId, StoreId};
use crate::types::limits::LINK_HANDSHAKE_MICROS_MAX;
use crate::types::location::StoreLocation;
use crate::wire::frame::Decoder;
use dkc_mutant::mutant;
use handshake::LinkError;
use incoming::{Incoming, Visited};
use leaders::{Leaders, Misdirected};
use outgoing::Outgoing;
use relay::{RELAYED_MAX, RelayedLink};
use transport::set_options;

/// Maximum number of incoming connections from other stores that have not sent `PeerHello` yet. When there are more,
/// the oldest is closed.
const LINK_HANDSHAKES_MAX: usize = 64;
/// Maximum number of incoming connections from one store: one for each [`Purpose`].
const LINKS_OF_STORE_MAX: usize = 4;
/// A node that has sent something within this time is known to run.
const LAST_SEEN_MICROS_MAX: u64 = 1_000_000;

/// The link that a timer belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    Outgoing(Route),
    Relayed(LinkId),
}

/// A set that is emptied in each turn, and keeps its memory. It is sorted in descending order.
struct DirtyLinks<Id>(Vec<Id>);

impl<Id: Ord> DirtyLinks<Id> {
    fn insert(&mut self, id: Id) {
        if let Err(position) = self.0.binary_search_by(|other| id.cmp(other)) {
            self.0.insert(position, id);
        }
    }

    fn pop_first(&mut self) -> Option<Id> {
        self.0.pop()
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The links of one store: its connections to and from the stores of other nodes.
pub struct Links {
    /// Whether this store may talk to others yet.
    is_started: bool,
    /// Whether it may only shake hands (`acceptance.rs`).
    awaits_acceptance: bool,
    greeter: Greeter,
    /// Up to where this store's log is durable.
    durable: Lsn,
    timing: Timing,
    /// Of this node.
    description: NodeDescription,
    addresses: Arc<PeerAddresses>,
    inbox: Rc<Inbox>,
    encoder: Encoder,
    outgoing: BTreeMap<Route, Outgoing>,
    incoming: BTreeMap<LinkId, Incoming>,
    /// The incoming links that have not sent a hello yet, oldest first, and the others by their store.
    strangers: BTreeSet<LinkId>,
    incoming_by_store: BTreeSet<(StoreLocation, LinkId)>,
    last_id: u64,
    /// The cluster state, as far as this store knows.
    nodes: Arc<ClusterState>,
    relay_paths: RelayPaths,
    /// The stores whose relay paths are no longer needed, and until when at most these wait for replies.
    draining: BTreeMap<StoreLocation, Micros>,
    /// The connections that this store relays for others, and the buffer that all of them read into.
    relayed: BTreeMap<LinkId, RelayedLink>,
    relay_buffer: Decoder,
    /// The stores whose connections are held, and until when at most.
    probes: BTreeMap<StoreLocation, Micros>,
    /// No warning about a copy of a store is logged before this time.
    next_copy_warning: Micros,
    /// By which connection each store sent its last parts. Answers go there.
    answer_links: BTreeMap<StoreLocation, LinkId>,
    remote_parts: RemoteParts,
    leaders: Leaders,
    /// With the time of the next check, ascending.
    misdirected: VecDeque<(Micros, Misdirected)>,
    /// When links have to be looked at.
    timers: BTreeSet<(Micros, Timer)>,
    /// When the first of the other waits ends, or earlier.
    wait_deadline: Option<Micros>,
    arrived: Vec<LinkEvent>,
    /// Links with bytes to send at the end of the turn.
    dirty_outgoing: DirtyLinks<Route>,
    dirty_incoming: DirtyLinks<LinkId>,
}

impl Links {
    /// No connections yet, and none are made before [`Links::start`].
    #[must_use]
    pub fn new(
        greeter: Greeter,
        description: NodeDescription,
        addresses: Arc<PeerAddresses>,
        inbox: Rc<Inbox>,
    ) -> Links {
        let hello = greeter.handshake.here;
        Links {
            is_started: false,
            awaits_acceptance: greeter.identities.with(|known| known.awaits_acceptance()),
            durable: hello.start.position,
            timing: Timing::default(),
            description,
            nodes: greeter.identities.cluster(),
            relay_paths: RelayPaths::new(hello.from),
            draining: BTreeMap::new(),
            relayed: BTreeMap::new(),
            relay_buffer: Decoder::new(0),
            greeter,
            addresses,
            inbox,
            encoder: Encoder::default(),
            outgoing: BTreeMap::new(),
            incoming: BTreeMap::new(),
            strangers: BTreeSet::new(),
            incoming_by_store: BTreeSet::new(),
            last_id: 0,
            probes: BTreeMap::new(),
            next_copy_warning: Micros(0),
            answer_links: BTreeMap::new(),
            remote_parts: RemoteParts::default(),
            leaders: Leaders::default(),
            misdirected: VecDeque::new(),
            timers: BTreeSet::new(),
            wait_deadline: None,
            arrived: Vec::new(),
            dirty_outgoing: DirtyLinks(Vec::new()),
            dirty_incoming: DirtyLinks(Vec::new()),
        }
    }

    /// As [`PeerIdentities::number_of`].
    #[must_use]
    pub fn number_of(&self, node: NodeId) -> Option<u32> {
        self.greeter.identities.number_of(node)
    }

    /// From now on this store talks to others. Until then messages to them are dropped, and parts are refused.
    pub fn start(&mut self) {
        self.is_started = true;
    }

    /// The nodes of the cluster have changed. Closes the links with those that were removed, and with those whose
    /// programs do not know the cluster's format level. The handshake refuses both from now on.
    pub fn cluster_changed(&mut self, nodes: &Arc<ClusterState>) {
        self.nodes = Arc::clone(nodes);
        self.addresses.learn_cluster(nodes);
        // Before the links are closed: a removed node connects again at once, and must be told.
        self.greeter.identities.learn_cluster(nodes);
        let (incoming, outgoing): (Vec<LinkId>, BTreeSet<StoreLocation>) = self.greeter.identities.with(|known| {
            let incoming = self.incoming.iter().filter(|(_, link)| !link.is_kept(known));
            let outgoing =
                self.outgoing.iter().filter(|(route, link)| !known.keeps_link(route.to.node, link.open_level()));
            (incoming.map(|(id, _)| *id).collect(), outgoing.map(|(route, _)| route.to).collect())
        });
        incoming.into_iter().for_each(|id| self.end(id));
        self.outgoing.retain(|route, _| !outgoing.contains(&route.to));
        self.lose_parts(|location| outgoing.contains(&location));
    }

    /// The parts that were sent to these stores will never be answered. Tells their gateway.
    fn lose_parts(&mut self, is_lost: impl Fn(StoreLocation) -> bool) {
        self.arrived.extend(self.remote_parts.connections_broke(is_lost).into_iter().map(LinkEvent::Reply));
    }

    /// Whether every answer is in the kernel's hands, and every part that was sent is answered.
    #[must_use]
    pub fn is_flushed(&self) -> bool {
        self.remote_parts.is_empty() && self.incoming.values().all(Incoming::is_flushed)
    }

    /// The log of this store is durable up to here. Heartbeats tell that to other stores.
    pub fn log_is_durable(&mut self, durable: Lsn) {
        self.durable = durable;
    }

    /// Sets the store's timing, which the waits for other stores follow.
    pub fn set_timing(&mut self, timing: Timing) {
        self.timing = timing;
    }

    /// Sends a message to another store, or drops it.
    pub fn send(&mut self, now: Micros, to: StoreLocation, message: &PeerMessage) {
        if !self.is_started || self.awaits_acceptance {
            return;
        }
        let lane = message.lane();
        let route = self.route(now, to, lane);
        let path = self.relay_paths.path(to);
        let Some(link) = link_to(&mut self.outgoing, &self.addresses, &self.inbox, now, route, path) else { return };
        if let Some(queue) = link.queue_for_messages(message.level(), self.nodes.level()) {
            self.encoder.message_with_durable(queue, message, self.durable);
            if lane == Lane::Control {
                link.measure(now, &mut self.encoder);
            }
            self.dirty_outgoing.insert(route);
        }
    }

    /// Sends a part of a request. If it cannot be sent, returns the answer for the gateway.
    #[allow(clippy::result_large_err, reason = "the part itself comes back")]
    pub fn request(&mut self, now: Micros, to: StoreLocation, part: PartRequest) -> Result<(), PartReply> {
        // A write that is lost at a hanging store is `Unknown`. If another store leads, the part goes back instead.
        let is_misdirected = self.leaders.is_misdirected(&part, to);
        if !self.is_started || self.awaits_acceptance || (is_misdirected && self.hangs(now, to)) {
            return Err(unsent(part));
        }

        // A part never waits here for a connection. Its gateway tries again.
        let route = Route { to, purpose: Purpose::Messages };
        let path = self.relay_paths.path(to);
        let Some(link) = link_to(&mut self.outgoing, &self.addresses, &self.inbox, now, route, path) else {
            return Err(unsent(part));
        };
        if link.is_about_to_open(now, self.timing.round_trip_micros) || self.draining.contains_key(&to) {
            return Err(deferred(part, to));
        }
        let level = link.level();
        let Some(queue) = link.queue_for_parts() else { return Err(unsent(part)) };

        // An older program could not decode a part of a higher format level.
        if level < part.body.level() {
            // An older program cannot be asked whether it still runs. A new handshake shows that.
            if matches!(part.body, PartBody::AskLevel(_)) && !self.has_heard(now, route) {
                self.reconnect(now, route);
                return Err(unsent(part));
            }
            return Err(unknown_there(&part));
        }

        // `flush` sends the part. It is remembered, so that it gets an answer even if the connection breaks.
        self.encoder.part(queue, &part);
        link.note_part(now);
        self.remote_parts.sent(to, &part);
        if is_misdirected {
            self.watch_part(now, to, &part);
        }
        self.dirty_outgoing.insert(route);
        Ok(())
    }

    /// Whether the node at the end of a route has sent something a moment ago.
    fn has_heard(&self, now: Micros, route: Route) -> bool {
        let at = |store| StoreLocation { node: route.to.node, store: StoreId(store) };
        self.incoming_from(at(0)..=at(u16::MAX))
            .map(|(_, link)| link.last_seen_at())
            .chain(self.outgoing.get(&route).map(Outgoing::last_seen_at))
            .any(|at| now <= at.plus(LAST_SEEN_MICROS_MAX))
    }

    /// The links from some stores.
    fn incoming_from(&self, stores: RangeInclusive<StoreLocation>) -> impl Iterator<Item = (LinkId, &Incoming)> {
        let ids = self.incoming_by_store.range((*stores.start(), LinkId(0))..=(*stores.end(), LinkId(u64::MAX)));
        ids.filter_map(|(_, id)| Some((*id, self.incoming.get(id)?)))
    }

    /// Sends the answer to a part to the store that has sent it. If the link is broken, that store knows.
    pub fn reply(&mut self, reply: &PartReply) {
        let Some(&id) = self.answer_links.get(&reply.ticket.origin) else { return };
        let Some(link) = self.incoming.get_mut(&id) else { return };
        self.encoder.reply(link.queue(), reply);
        self.dirty_incoming.insert(id);
    }

    /// Connecting to a store has succeeded or failed.
    fn dialled(&mut self, now: Micros, route: Route, result: io::Result<BufferedSocket>) {
        let Some(link) = self.outgoing.get_mut(&route) else { return };
        match result {
            Ok(socket) => {
                // A store that may not know this node yet gets the cluster state behind the hello.
                let hello = self.greeter.identities.with(|known| self.greeter.handshake.hello(known, route.to));
                let nodes = link.may_be_unknown().then(|| self.greeter.identities.cluster());
                let nodes = nodes.filter(|nodes| !nodes.is_empty());
                let encoder = &mut self.encoder;
                let path = link.path();
                let greet = |queue: &mut Vec<u8>| {
                    match path {
                        Path::Direct => encoder.hello(queue, &hello),
                        Path::Via(_) => encoder.relay(queue, &hello),
                    }
                    if let Some(nodes) = nodes {
                        encoder.message(queue, &PeerMessage::Control(ControlMessage::Cluster(nodes)));
                    }
                };

                if let Err(error) = link.send_hello(now, &self.greeter, socket, greet) {
                    tracing::debug!(
                        node = self.greeter.identities.number_of(route.to.node),
                        store = route.to.store.0,
                        %error,
                        "cannot set up a connection to another store"
                    );
                    link.back_off(now);
                }

                // Bytes that have arrived already are not reported again, so the link is woken to read them.
                self.inbox.wake(Source::LinkTo(route));
                self.dirty_outgoing.insert(route);
            }
            Err(error) => {
                if link.is_node_down(&error) {
                    self.arrived.push(LinkEvent::NodeDown(route.to.node));
                }

                // Logged once per outage, or a node that is down would fill the logs of all others.
                if route.purpose == Purpose::Messages && link.path() == Path::Direct && link.note_failure(&error) {
                    let address = self.addresses.address(route.to);
                    tracing::warn!(
                        node = self.greeter.identities.number_of(route.to.node),
                        node_id = route.to.node.0,
                        store = route.to.store.0,
                        address,
                        %error,
                        "cannot connect to another store; will retry"
                    );
                }

                link.back_off(now);
                self.path_failed(now, route);
                self.end_probe(now, route, None);
            }
        }
    }

    /// Handles a connection to another store that is ready.
    pub fn visit_outgoing(&mut self, now: Micros, route: Route, allowance: &mut TurnBudget) {
        let Some(link) = self.outgoing.get_mut(&route) else { return };
        if link.is_dialling() {
            if let Some(result) = link.dialled(now, route, &self.inbox) {
                self.dialled(now, route, result);
            }
            return self.watch(route);
        }

        // A reply is passed on only if its part still waits for one.
        let was_open = link.is_open();
        let mut take = |event: LinkEvent| {
            if let LinkEvent::Reply(reply) = &event {
                if !self.remote_parts.answered(route.to, reply) {
                    return;
                }
                self.leaders.note_reply(route.to, reply);
            }
            self.arrived.push(event);
        };
        match link.visit(now, &self.greeter, route, allowance, &mut take) {
            Ok(true) => self.inbox.wake(Source::LinkTo(route)),
            Ok(false) => {}
            Err(error) => self.outgoing_failed(now, route, error),
        }

        if !was_open && self.outgoing.get(&route).is_some_and(Outgoing::is_open) {
            self.path_opened(now, route);
            if route.purpose == Purpose::Messages {
                self.introduce(route);
            }
        }
        self.dirty_outgoing.insert(route);
    }

    /// A connection to another store has ended with an error.
    fn outgoing_failed(&mut self, now: Micros, route: Route, error: LinkError) {
        let Some(link) = self.outgoing.get_mut(&route) else { return };

        let node = self.greeter.identities.number_of(route.to.node);
        let store = route.to.store.0;
        let (kind, why) = match error {
            LinkError::Refused(kind, why) => (kind, why),
            LinkError::Broken(why) => {
                tracing::debug!(node, store, why, "connection to another store closed");
                return self.reconnect(now, route);
            }
        };

        tracing::debug!(node, store, why, "a handshake with another store has failed");
        match kind {
            RefusalKind::TlsRequired if link.note_tls_required() => {
                self.dial(now, route);
                return self.watch(route);
            }
            RefusalKind::Permanent | RefusalKind::TlsRequired => {
                if link.note_refusal(&why) {
                    let node_id = route.to.node.0;
                    tracing::warn!(node, node_id, store, why, "another store refuses connections from this store");
                    self.greeter.notify(ServerEvent::PeerRefuses);
                }
                // The wrong store may have answered, so a relay path may help.
                self.reconnect(now, route);
                return self.end_probe(now, route, None);
            }
            RefusalKind::Temporary => link.note_doubt(),
            RefusalKind::Duplicate => self.warn_of_copy(now, &why),
            RefusalKind::Removed => self.greeter.notify(ServerEvent::NodeRemoved(why)),
        }
        self.redial(now, route, true);
    }

    /// A connection has opened: tells the other store where this node is, and which others there are. Otherwise two
    /// nodes that have moved could not find each other.
    fn introduce(&mut self, route: Route) {
        let nodes = self.greeter.identities.cluster();
        let Some(link) = self.outgoing.get_mut(&route) else { return };
        let here = Some(&self.description).filter(|here| !here.peers.is_empty());
        let here = here.map(|here| ControlMessage::Describe(here.clone()));
        let is_newer = !nodes.is_empty() && nodes.nodes_revision() > link.revision();
        let others = is_newer.then_some(ControlMessage::Cluster(nodes));
        for message in here.into_iter().chain(others).map(PeerMessage::Control) {
            if let Some(queue) = link.queue_for_messages(message.level(), self.nodes.level()) {
                self.encoder.message(queue, &message);
            }
        }
    }

    /// A connection to another store has broken or timed out.
    fn reconnect(&mut self, now: Micros, route: Route) {
        self.redial(now, route, false);
    }

    /// A connection to another store has ended. What was sent on it is lost; it is connected again. A direct path has
    /// failed only when the immediate retries have: they find out whether the other process has ended.
    fn redial(&mut self, now: Micros, route: Route, was_reached: bool) {
        if route.purpose == Purpose::Messages {
            self.lose_parts(|location| location == route.to);
            // The control connection has probably died too, but the kernel may need seconds to find that out.
            self.outgoing.remove(&Route { purpose: Purpose::Control, ..route });
        }
        let Some(link) = self.outgoing.get_mut(&route) else { return };
        self.arrived
            .extend(link.timed_out_after(now).map(|age_micros| LinkEvent::TimedOut { to: route.to, age_micros }));
        if !was_reached {
            link.note_not_reached();
        }
        let at_once = link.should_reconnect(now);
        if !was_reached && (!at_once || link.path() != Path::Direct) {
            self.path_failed(now, route);
        }
        if at_once {
            self.dial(now, route);
        } else if let Some(link) = self.outgoing.get_mut(&route) {
            link.back_off(now);
        }
        self.watch(route);
    }

    /// Begins to connect a link on its present path.
    fn dial(&mut self, now: Micros, route: Route) {
        let path = if route.purpose == Purpose::DirectTrial { Path::Direct } else { self.relay_paths.path(route.to) };
        if let Some(link) = self.outgoing.get_mut(&route) {
            link.dial(now, route, path, &self.addresses, &self.inbox);
        }
    }

    /// Accepts a connection from another store, which has yet to introduce itself.
    pub fn admit(&mut self, now: Micros, stream: TcpStream) {
        if self.strangers.len() >= LINK_HANDSHAKES_MAX
            && let Some(&oldest) = self.strangers.first()
        {
            self.end(oldest);
        }
        self.last_id += 1;
        let id = LinkId(self.last_id);
        let socket = BufferedSocket::new(stream, &self.inbox, Source::LinkFrom(id));
        match socket.and_then(|socket| set_options(&socket).map(|()| socket)) {
            Ok(socket) => drop(self.incoming.insert(id, Incoming::new(now, socket))),
            Err(error) => {
                tracing::debug!(link = id.0, %error, "cannot set up a connection from another store");
                return;
            }
        }
        self.strangers.insert(id);
        self.schedule_tick(now.plus(LINK_HANDSHAKE_MICROS_MAX));
    }

    /// Handles a connection from another store that is ready.
    pub fn visit_incoming(&mut self, now: Micros, id: LinkId, allowance: &mut TurnBudget) {
        let events_before = self.arrived.len();
        self.read_incoming(now, id, allowance);
        if self.awaits_acceptance {
            self.withhold_arrivals(events_before);
        }
    }

    fn read_incoming(&mut self, now: Micros, id: LinkId, allowance: &mut TurnBudget) {
        let Some(link) = self.incoming.get_mut(&id) else { return self.visit_relayed(now, id, allowance) };
        let events_before = self.arrived.len();
        let was_known = link.from().is_some();
        let visited = link.visit(now, &self.greeter, allowance, &mut self.encoder, &mut self.arrived);

        // The address that a node announces may be newer than the cluster state. It is learned even if the connection
        // has ended.
        for event in &self.arrived[events_before..] {
            if let LinkEvent::Message(from, PeerMessage::Control(ControlMessage::Describe(description))) = event
                && description.node == from.node
            {
                self.addresses.learn_description(description);
            }
        }

        match visited {
            Ok(Visited::More) => self.inbox.wake(Source::LinkFrom(id)),
            Ok(Visited::Done) => {}
            Ok(Visited::Relay(hello)) => return self.begin_relay(now, id, &hello),
            Err(LinkError::Refused(RefusalKind::Duplicate, why)) => {
                self.warn_of_copy(now, &why);
                return self.end(id);
            }
            Err(LinkError::Refused(_, why) | LinkError::Broken(why)) => {
                tracing::debug!(link = id.0, address = link.address(), why, "connection from another store closed");
                return self.end(id);
            }
        }

        // The first hello registers the link. If it shows that the other store has restarted, the link to that store
        // need not wait for its backoff.
        let from = link.from();
        let is_held = link.is_held();
        if let Some((from, start)) = from {
            if !was_known && !self.register(id, from) {
                return self.end(id);
            }
            let route = Route { to: from, purpose: Purpose::Messages };
            if !was_known && self.outgoing.get_mut(&route).is_some_and(|link| link.note_hello(now, start)) {
                self.relay_paths.note_direct(from);
                self.watch(route);
            }
            if is_held {
                self.begin_probe(now, from);
            } else {
                self.greeter.handshake.note_seen(now, from, start);
            }
        }

        if self.arrived[events_before..].iter().any(|event| matches!(event, LinkEvent::Part(_))) {
            // If a store has two links, the later one is alive. Answers to parts that are still read from the other go
            // there, too.
            let latest = from.map(|(from, _)| self.answer_links.entry(from).or_insert(id));
            latest.into_iter().for_each(|latest| *latest = id.max(*latest));
        }
        self.dirty_incoming.insert(id);
    }

    /// An incoming connection has asked to be relayed: it keeps its id.
    fn begin_relay(&mut self, now: Micros, id: LinkId, hello: &PeerHello) {
        self.strangers.remove(&id);
        let Some((origin, received)) = self.incoming.remove(&id).map(Incoming::into_parts) else { return };
        if self.relayed.len() >= RELAYED_MAX {
            return tracing::debug!(link = id.0, limit = RELAYED_MAX, "cannot relay more connections");
        }
        let Some(found) = self.addresses.find(now, hello.to, false) else { return };
        let mut greeting = Vec::new();
        self.encoder.hello(&mut greeting, hello);
        greeting.extend(received);
        let tls = self.greeter.connector(TlsChoice::of_relay(origin.is_encrypted())).cloned();
        self.relayed.insert(id, RelayedLink::new(now, origin, found, greeting, tls));
        self.inbox.wake(Source::LinkFrom(id));
    }

    /// Handles a relayed connection of which a socket is ready, or whose deadline has passed.
    fn visit_relayed(&mut self, now: Micros, id: LinkId, allowance: &mut TurnBudget) {
        let Some(link) = self.relayed.get_mut(&id) else { return };
        let source = Source::LinkFrom(id);
        match link.visit(now, &self.inbox, source, &mut self.relay_buffer, allowance) {
            Ok(true) => self.inbox.wake(source),
            Ok(false) => self.timers.extend(link.deadline().map(|until| (until, Timer::Relayed(id)))),
            Err(error) => {
                tracing::debug!(link = id.0, %error, "relayed connection closed");
                self.relayed.remove(&id);
            }
        }
    }

    /// Another store has introduced itself on a new connection. If it now has too many, it has given up an earlier one,
    /// whose end has not arrived here. So the one that has been silent for longest is closed. False if its node has no
    /// such store.
    fn register(&mut self, id: LinkId, from: StoreLocation) -> bool {
        self.strangers.remove(&id);
        self.incoming_by_store.insert((from, id));
        if mutant!("links-not-counted") {
            return true;
        }
        let silent = self.incoming_from(from..=from).map(|(id, link)| (link.last_seen_at(), id)).min();
        if self.incoming_from(from..=from).count() > LINKS_OF_STORE_MAX
            && let Some((_, silent)) = silent
        {
            self.end(silent);
        }
        // The address of its node may not be known here yet: it is about to tell.
        match self.greeter.identities.cluster().find(from.node) {
            Some((_, node)) => from.store.0 < node.description.stores,
            None => self.addresses.address(from).is_some(),
        }
    }

    /// Whether something has arrived and was not taken yet.
    #[must_use]
    pub fn has_arrived(&self) -> bool {
        !self.arrived.is_empty()
    }

    /// Takes what has arrived.
    pub fn take_events(&mut self) -> Vec<LinkEvent> {
        std::mem::take(&mut self.arrived)
    }

    /// Takes back the emptied list of [`Links::take_events`], to reuse it.
    pub fn recycle(&mut self, events: Vec<LinkEvent>) {
        if self.arrived.is_empty() {
            self.arrived = events;
        }
    }

    /// Whether something was queued since the last [`Links::flush`].
    #[must_use]
    pub fn has_queued(&self) -> bool {
        !(self.dirty_outgoing.is_empty() && self.dirty_incoming.is_empty())
    }

    /// Sends what is queued.
    pub fn flush(&mut self, now: Micros) {
        if self.awaits_acceptance && self.is_started {
            self.seek_acceptance(now);
        }
        if !self.probes.is_empty() {
            self.advance_probes(now);
        }
        if !self.draining.is_empty() {
            self.end_drained_relay_paths(now);
        }
        while let Some(route) = self.dirty_outgoing.pop_first() {
            let Some(link) = self.outgoing.get_mut(&route) else { continue };
            if link.flush().is_err() {
                self.reconnect(now, route);
            }
        }
        while let Some(id) = self.dirty_incoming.pop_first() {
            let Some(link) = self.incoming.get_mut(&id) else { continue };
            if link.flush().is_err() {
                self.end(id);
            }
        }
    }

    /// A connection from another store has ended.
    fn end(&mut self, id: LinkId) {
        self.strangers.remove(&id);
        if let Some(link) = self.incoming.remove(&id)
            && let Some((from, start)) = link.from()
        {
            // A large reply may have stalled it. That only starts the probes, because a relay may be at fault.
            self.arrived.extend(link.has_timed_out().then_some(LinkEvent::TimedOut { to: from, age_micros: u64::MAX }));
            self.incoming_by_store.remove(&(from, id));
            self.greeter.handshake.note_closed(from, start);
        }
    }
}

/// The link to a store. Connects if it is not connected, unless that failed a moment ago. `None` if the store has no
/// address.
fn link_to<'a>(
    outgoing: &'a mut BTreeMap<Route, Outgoing>,
    addresses: &Arc<PeerAddresses>,
    inbox: &Rc<Inbox>,
    now: Micros,
    route: Route,
    path: Path,
) -> Option<&'a mut Outgoing> {
    if !outgoing.contains_key(&route) {
        addresses.address(route.to)?;
    }
    let link = outgoing.entry(route).or_default();
    link.note_use(now);
    if link.may_dial(now) {
        link.dial(now, route, path, addresses, inbox);
    }
    Some(link)
}

#[cfg(test)]
mod tests;
