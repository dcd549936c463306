//! All client connections of a store.

mod before_login;
mod closing;
#[cfg(test)]
mod inspection;
mod intake;
pub(super) mod memory;
mod refusal;
pub(super) mod stop;
mod turn;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{TcpListener, TcpStream};
use std::rc::Rc;
use std::sync::Arc;
use std::{io, mem};

use super::account::{MemoryAccount, StoreAccount};
use super::buffered_socket::BufferedSocket;
use super::connection::{Connection, ConnectionPhase, Protocol};
use super::last_pipeline::RoundTripMeter;
use super::lingering::Lingering;
use super::listen::Listener;
use super::partial_frames::DecoderPool;
use super::redis_front::{RedisFront, RedisShared};
use super::refusals::Refusals;
use super::security::Security;
use super::turn_budget::{TurnBudget, VISIT_BYTES_MAX};
use crate::gateway::{ConnectionId, Gateway, GatewayOutput};
use crate::runtime::config::ClientLimits;
use crate::runtime::os::tcp::round_trip_micros;
use crate::runtime::reactor::inbox::Inbox;
use crate::runtime::reactor::mailbox::MovedSocket;
use crate::runtime::reactor::mesh::Mesh;
use crate::runtime::reactor::places::{ClientPlaces, Place};
use crate::runtime::reactor::source::Source;
use crate::store::peer::handshake::PortSecurity;
use crate::types::ids::{Micros, StoreId};
use crate::types::limits::{
    CONNECTION_SEND_BYTES_MAX, LIGHT_CLIENT_MICROS, LINGERING_CONNECTIONS_MAX, REDIS_REPLY_BYTES_MAX,
};
use intake::{Intake, take_requests};

pub use intake::Visit;

/// How many connections beyond the limit a store holds, to tell them why they are refused.
const REFUSED_CONNECTIONS_MAX: usize = 256;
/// While other clients wait, replies of up to this size are still sent at once; larger ones are sent later, in pieces.
const REPLY_BYTES_AT_ONCE: usize = 32 << 10;
/// A connection that has been silent this long may be closed although the node has free places.
const SILENT_MICROS_MIN: u64 = 1_000_000;
/// How many of these are closed for each new connection. With more than one, places become free.
const STALE_EVICTIONS_MAX: usize = 2;
/// From how many connections a store receives before it handles their requests.
const RECEIVE_AHEAD_MAX: usize = 256;
/// If unread writes wait this long for the next visit, they spend seconds in their socket, and may time out there. The
/// store then reads at full speed, so that the gateway can refuse what is too much.
const UNREAD_MICROS_MAX: u64 = 100_000;
/// For how long it does that. Meanwhile light clients still come first, but no turn ends early for them.
const CATCH_UP_MICROS: u64 = 1_000_000;

/// What the connections need of their store during a turn.
pub struct ClientTurn<'a> {
    /// When the turn began.
    pub now: Micros,
    /// Reads the current time.
    pub clock: &'a dyn Fn() -> Micros,
    /// It takes the requests.
    pub gateway: &'a mut Gateway,
    /// The way to the other stores, for connections that move.
    pub mesh: &'a mut Mesh,
    /// Accepts connections on the peer port, whose listener shares the clients' queue.
    pub accept_peers: &'a mut dyn FnMut(&mut TurnBudget),
}

/// The connections of one store.
pub struct Clients {
    store: StoreId,
    inbox: Rc<Inbox>,
    listener: Option<Listener>,
    limits: ClientLimits,
    capacity: Capacity,
    places: Arc<ClientPlaces>,
    refusals: Refusals,
    failed_handshakes: u64,
    slots: Vec<Slot>,
    free: Vec<u32>,
    /// Connections with replies to send at the end of the turn.
    dirty: Vec<ConnectionId>,
    /// When to check each connection for a timeout.
    timeout_checks: BTreeSet<(Micros, ConnectionId)>,
    decoders: DecoderPool,
    account: StoreAccount,
    /// When to call [`Clients::review_memory`].
    review_at: Option<Micros>,
    /// Set once the server is stopping.
    stop: Option<Stop>,
    /// Tests replace it, because their time is simulated.
    round_trip: RoundTripMeter,
    /// See [`CATCH_UP_MICROS`].
    catching_up_until: Micros,
    redis: RedisFront,
    security: Arc<Security>,
    /// Connections whose TLS handshake waits for its turn.
    handshakes: VecDeque<ConnectionId>,
    /// Connections that have sent nothing yet, or have not logged in to a secure port; the oldest first.
    evictable: BTreeSet<(Micros, ConnectionId)>,
    lingering: Lingering,
    /// See [`Clients::note`].
    #[cfg(test)]
    pub(super) causes: Vec<(std::net::SocketAddr, super::cause::Cause)>,
}

/// The limits of a store that have no setting. Tests lower them, so that they are reached often.
#[derive(Clone, Copy, Debug)]
pub(super) struct Capacity {
    pub(super) redis_reply_bytes: usize,
    pub(super) lingering_connections: usize,
    pub(super) refused_connections: usize,
}

impl Capacity {
    pub(super) const DEFAULT: Capacity = Capacity {
        redis_reply_bytes: REDIS_REPLY_BYTES_MAX,
        lingering_connections: LINGERING_CONNECTIONS_MAX,
        refused_connections: REFUSED_CONNECTIONS_MAX,
    };
}

/// A graceful stop in progress (`clients/stop.rs`).
struct Stop {
    began: Micros,
    /// The Redis connections that may still run commands.
    sessions: Vec<ConnectionId>,
    check_at: Micros,
}

/// The place of a new connection.
struct FoundPlace {
    place: Place,
    /// Whether the connection is beyond a limit. Then it is only told so, or may read the status.
    is_refused: bool,
}

/// A slot for a connection. The generation tells it from earlier ones in the same slot.
struct Slot {
    generation: u32,
    connection: Option<Connection>,
    /// It has one while it has a connection.
    place: Option<Place>,
}

impl Slot {
    fn id(&self, index: u32) -> ConnectionId {
        ConnectionId(u64::from(self.generation) << u32::BITS | u64::from(index))
    }
}

fn slot_index(id: ConnectionId) -> usize {
    id.0 as u32 as usize
}

impl Clients {
    /// No connections yet. Those that are ready will be queued in `inbox`.
    #[must_use]
    pub fn new(
        inbox: Rc<Inbox>,
        limits: ClientLimits,
        places: Arc<ClientPlaces>,
        account: Arc<MemoryAccount>,
        store: StoreId,
        redis_shared: Arc<RedisShared>,
        security: Arc<Security>,
    ) -> Clients {
        let capacity = Capacity::DEFAULT;
        Clients {
            store,
            lingering: Lingering::new(inbox.clone(), limits.reply_micros, capacity.lingering_connections),
            inbox,
            listener: None,
            limits,
            capacity,
            places,
            refusals: Refusals::default(),
            failed_handshakes: 0,
            slots: Vec::new(),
            free: Vec::new(),
            dirty: Vec::new(),
            timeout_checks: BTreeSet::new(),
            decoders: DecoderPool::default(),
            account: StoreAccount::new(account),
            review_at: None,
            stop: None,
            round_trip: round_trip_micros,
            catching_up_until: Micros(0),
            redis: RedisFront::new(limits.redis_protocol, store, redis_shared),
            security,
            handshakes: VecDeque::new(),
            evictable: BTreeSet::new(),
            #[cfg(test)]
            causes: Vec::new(),
        }
    }

    /// Begins to accept connections.
    ///
    /// # Errors
    /// If the user's limit of watched descriptors is reached.
    pub fn listen(&mut self, listener: TcpListener) -> io::Result<()> {
        self.listener = Some(Listener::new(listener, &self.inbox, Source::ClientListener)?);
        Ok(())
    }

    /// Number of open connections.
    #[must_use]
    pub fn count(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Number of open connections that are not refused. `--connections-max` limits it.
    fn served(&self) -> usize {
        self.count() - self.refusals.slots
    }

    /// The ids of the open connections.
    fn ids(&self) -> Vec<ConnectionId> {
        let taken = (0..).zip(&self.slots).filter(|(_, slot)| slot.connection.is_some());
        taken.map(|(index, slot)| slot.id(index)).collect()
    }

    /// The Redis commands that the node has refused, by name.
    #[must_use]
    pub fn refused_commands(&self) -> BTreeMap<&'static str, u64> {
        self.redis.refused()
    }

    /// Checks from time to time whether the store is cut off. `last_contact` says when any of its replicas last heard
    /// its leader.
    pub fn check_contact(&mut self, now: Micros, last_contact: impl FnOnce() -> Option<Micros>, gateway: &mut Gateway) {
        if self.stop.is_none() {
            self.redis.cut_off.check(now, self.listener.is_some(), last_contact, gateway);
        }
    }

    /// Whether the store has reached a leader since its start, and is not cut off now.
    #[must_use]
    pub fn reaches_leader(&self) -> bool {
        self.redis.cut_off.reaches_leader()
    }

    /// Accepts a new connection. If there are too many, it takes the place of the oldest one that has sent nothing or
    /// still has to log in, or else it is refused.
    pub fn admit(&mut self, now: Micros, stream: TcpStream, gateway: &mut Gateway) {
        self.redis.count_connection();
        self.add(
            now,
            MovedSocket { stream, tunnel: None, unsent: Vec::new(), place: None, accepted_at: None },
            gateway,
        );
    }

    /// Closes connections that have long been silent, while the node is nearly full. Younger ones may be real clients
    /// that connect at the same time.
    fn evict_stale(&mut self, now: Micros, gateway: &mut Gateway) {
        for _ in 0..STALE_EVICTIONS_MAX {
            let is_stale = self.evictable.first().is_some_and(|(since, _)| since.plus(SILENT_MICROS_MIN) <= now);
            if is_stale
                && self.places.should_evict(self.evictable.len())
                && let Some((_, oldest)) = self.evictable.pop_first()
            {
                self.evict(oldest, gateway);
            }
        }
    }

    /// Makes a connection of a socket, which is new or comes from another store. Returns `None` if it was closed
    /// instead.
    fn add(&mut self, now: Micros, mut socket: MovedSocket, gateway: &mut Gateway) -> Option<ConnectionId> {
        // It fails if the client has reset the connection already.
        let address = socket.stream.peer_addr().unwrap_or(([0; 4], 0).into());

        // A connection that has moved here has its place in the node, and needs only a slot of this store.
        let needs_place = socket.place.is_none();
        if needs_place {
            self.evict_stale(now, gateway);
            if self.places.is_full() {
                self.lingering.free_overdue_place(now);
            }
        }
        if ((needs_place && self.places.is_full()) || self.served() >= self.limits.connections)
            && let Some((_, oldest)) = self.evictable.pop_first()
        {
            self.evict(oldest, gateway);
        }
        let FoundPlace { place, is_refused } = self.find_place(now, socket.place.take(), gateway)?;

        // The slot comes first, because the events of the socket carry its id.
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot { generation: 0, connection: None, place: None });
            self.slots.len() as u32 - 1
        });
        let slot = &mut self.slots[index as usize];
        let id = slot.id(index);
        let accepted_at = socket.accepted_at.unwrap_or(now);
        let socket = match BufferedSocket::adopt(socket, &self.inbox, Source::Connection(id)) {
            Ok(socket) => socket,
            Err(error) => {
                tracing::warn!(%address, %error, "cannot watch the connection of a client, so it is closed");
                self.free.push(index);
                return None;
            }
        };

        // Until the client has spoken, a newer connection may take its place.
        slot.place = Some(place);
        let connection = slot.connection.insert(Connection::new(
            accepted_at,
            socket,
            address,
            self.security.client_port == PortSecurity::Secure,
        ));
        gateway.connect(id, connection.origin());
        self.account.add_connection();
        connection.redis_reply_bytes_max = self.capacity.redis_reply_bytes;
        connection.is_refused = is_refused;
        connection.meets_copy = self.refusals.are_all_refused;
        connection.has_short_timeout = is_refused && self.places.is_reserve_low();
        self.refusals.slots += usize::from(is_refused);
        let queue = if is_refused { &mut self.refusals.open } else { &mut self.evictable };
        queue.insert((accepted_at, id));
        schedule_timeout_check(&mut self.timeout_checks, &self.limits, id, connection);
        Some(id)
    }

    /// Handles a connection that is ready: sends queued replies, receives, and gives requests to the gateway. A
    /// connection with more to do than its share is queued again, as a deferred one.
    pub fn visit(&mut self, now: Micros, id: ConnectionId, gateway: &mut Gateway, allowance: &mut TurnBudget) -> Visit {
        let Some(connection) = connection_mut(&mut self.slots, id) else { return Visit::default() };

        // Sending comes first: unsent replies may be what keeps the connection from being read.
        let all_sent = connection.send(now);
        connection.throttled = false;
        connection.is_deferred = false;

        // The less memory the node has left, the less the connection may ask for.
        connection.set_terms(&self.account.terms);
        let waits_since = connection.room_wait.take().map_or(now, |wait| wait.since);

        // Connections borrow the decoder, so that an idle connection needs no buffer.
        let share = allowance.share();
        let mut intake = Intake { left: share, visit: Visit::default(), account: &mut self.account, waits_since };
        if connection.state == ConnectionPhase::Open {
            let mut decoder = self.decoders.resume(mem::take(&mut connection.unfinished));
            let taken = take_requests(now, id, connection, &mut decoder, gateway, &mut self.redis, &mut intake);
            if connection.has_received(&decoder) && !connection.awaits_login {
                self.evictable.remove(&(connection.accepted_at, id));
            }
            if connection.status_requests > 0 {
                self.refusals.open.remove(&(connection.accepted_at, id));
            }
            match taken {
                Ok(()) if connection.state == ConnectionPhase::Open => {
                    connection.unfinished = self.decoders.suspend(decoder);
                }
                Ok(()) => drop(decoder),
                // A decoder that has failed cannot be used for other connections.
                Err(error) => {
                    tracing::debug!(
                        address = %connection.address,
                        %error,
                        "protocol error from a client; closing its connection"
                    );
                    connection.state = ConnectionPhase::Closing;
                    gateway.frame_error(id, error.request_id(), error.code(), &error.to_string());
                }
            }
        }
        if connection.has_input_to_discard() {
            intake.left.spend(connection.discard(now, VISIT_BYTES_MAX));
        }
        let Intake { left, visit, .. } = intake;
        allowance.settle(share, left);
        if !all_sent {
            allowance.spend(CONNECTION_SEND_BYTES_MAX);
        }

        // A new Redis connection may move to another store first. A TLS handshake waits in its own queue.
        if visit.may_move {
            wake_deferred(&self.inbox, id, connection);
        }
        if let Protocol::Handshake { is_queued } = &mut connection.protocol
            && !mem::replace(is_queued, true)
        {
            self.handshakes.push_back(id);
        }

        // Writes that stay in their socket too long cannot even be refused. So the store then catches up. Reads leave
        // nothing in doubt, and must not take the priority from light clients.
        let may_ask_more = connection.state == ConnectionPhase::Open && !connection.throttled && !left.is_left();
        let unread_since = mem::replace(&mut connection.unread_since, (may_ask_more && visit.has_write).then_some(now));
        if visit.has_write && unread_since.is_some_and(|since| since.plus(UNREAD_MICROS_MAX) < now) {
            self.catching_up_until = now.plus(CATCH_UP_MICROS);
        }

        // A connection is heavy if it has more to do than its share, or has sent a bulk request.
        let has_more = may_ask_more || !all_sent;
        if has_more {
            wake_deferred(&self.inbox, id, connection);
        }
        if visit.has_bulk_request || (visit.asked && has_more) {
            connection.heavy_until = now.plus(LIGHT_CLIENT_MICROS);
        }

        // After `RESET`, the limits before a login hold again.
        if !connection.awaits_login && matches!(&connection.protocol, Protocol::Redis(session) if session.lacks_login())
        {
            connection.awaits_login = true;
            connection.accepted_at = now;
            self.evictable.insert((now, id));
        }

        // The visit has changed the buffers and timeouts of the connection. The limits of the store must know.
        schedule_timeout_check(&mut self.timeout_checks, &self.limits, id, connection);
        mark_dirty(&mut self.dirty, id, connection, false);
        connection.charge(&mut self.account);
        if connection.awaits_login {
            self.check_login(id, gateway);
        }

        // Requests that were answered in this turn stay charged until their replies are queued.
        self.account.request_bytes = self.account.request_bytes.max(gateway.reserved_bytes());
        if self.account.has_changed() {
            self.settle_account(now, gateway);
        }
        visit
    }

    /// Receives the small requests of connections that are about to be visited. The kernel and the gateway then run
    /// each in a loop of its own, and do not push each other out of the processor's caches.
    fn receive_ahead(&mut self) {
        self.inbox.peek(RECEIVE_AHEAD_MAX, |source| {
            if let Source::Connection(id) = source
                && let Some(connection) = connection_mut(&mut self.slots, id)
            {
                connection.receive_ahead();
            }
        });
    }

    /// Defers a connection that is ready, if it is deferred already or sent heavy requests a moment ago. Returns
    /// whether it did.
    pub fn defer_if_heavy(&mut self, now: Micros, id: ConnectionId) -> bool {
        let Some(connection) = connection_mut(&mut self.slots, id) else { return false };
        // A connection with unread requests becomes ready again and again. If each time earned a visit, the queue of
        // ready connections would grow without a limit, and light clients would wait in it.
        let is_heavy = connection.is_deferred || now < connection.heavy_until;
        if is_heavy {
            wake_deferred(&self.inbox, id, connection);
        }
        is_heavy
    }

    /// Whether writes have waited in their sockets for too long, so that turns should read as much as they may.
    #[must_use]
    pub fn is_catching_up(&self, now: Micros) -> bool {
        now < self.catching_up_until
    }

    /// Queues replies. [`flush`](Clients::flush) sends them.
    pub fn queue(&mut self, now: Micros, output: &GatewayOutput) {
        for frame in &output.frames {
            if frame.connection == ConnectionId::PROBE {
                self.redis.cut_off.answered(frame);
            }

            // The client may have disconnected.
            let Some(connection) = connection_mut(&mut self.slots, frame.connection) else { continue };
            connection.waiting -= usize::from(frame.answers);
            connection.waiting_bytes -= frame.released;
            match frame.unencoded.map(|position| &output.unencoded[position as usize]) {
                _ if connection.state == ConnectionPhase::Broken => {}
                Some((request_id, reply)) => connection.reply_unencoded(now, *request_id, reply),
                None => connection.reply(now, &output.bytes[frame.range.clone()]),
            }

            if frame.close && connection.state == ConnectionPhase::Open {
                connection.state = ConnectionPhase::Closing;
                connection.take_input();
            }
            mark_dirty(&mut self.dirty, frame.connection, connection, true);
        }
    }

    /// Sends each connection its replies of this turn, and frees connections that are closed. With `in_a_hurry`,
    /// connections with much to send are deferred.
    pub fn flush(&mut self, now: Micros, in_a_hurry: bool, gateway: &mut Gateway) {
        let mut dirty = mem::take(&mut self.dirty);
        for id in dirty.drain(..) {
            let Some(connection) = connection_mut(&mut self.slots, id) else { continue };
            connection.dirty = false;
            connection.report_load(id, gateway, &self.redis);
            let has_much = connection.reply_bytes() > REPLY_BYTES_AT_ONCE;
            let waits = in_a_hurry && has_much && connection.state != ConnectionPhase::Broken;
            if waits || !connection.send(now) {
                wake_deferred(&self.inbox, id, connection);
            }
            connection.charge(&mut self.account);
            if connection.is_over() {
                self.end(now, id, gateway);
                continue;
            }

            // Input that has arrived already is not reported again.
            if connection.has_input_to_discard() {
                wake_deferred(&self.inbox, id, connection);
            }

            // A light Redis client is throttled too, if it sends a command before the last reply. It keeps its
            // priority.
            let resumes = connection.throttled && connection.may_resume();
            connection.throttled &= !resumes;
            schedule_timeout_check(&mut self.timeout_checks, &self.limits, id, connection);
            if resumes && !self.defer_if_heavy(now, id) {
                self.inbox.wake(Source::Connection(id));
            }
        }
        self.dirty = dirty;
        self.account.request_bytes = gateway.reserved_bytes();
        self.settle_account(now, gateway);
    }

    /// Frees the slot of a connection.
    fn free_slot(&mut self, id: ConnectionId, gateway: &mut Gateway) -> Option<(Connection, Place)> {
        let slot = &mut self.slots[slot_index(id)];
        let (mut connection, place) = slot.connection.take().zip(slot.place.take())?;
        connection.report_load(id, gateway, &self.redis);
        slot.generation = slot.generation.wrapping_add(1);
        self.free.push(slot_index(id) as u32);
        self.account.remove_connection(connection.charged_bytes, connection.charged_commands);
        self.evictable.remove(&(connection.accepted_at, id));
        if connection.is_refused {
            self.refusals.slots -= 1;
            self.refusals.open.remove(&(connection.accepted_at, id));
            self.refusals.count += u64::from(connection.status_requests == 0);
        }
        if let Some(check_at) = connection.check_at {
            self.timeout_checks.remove(&(check_at, id));
        }
        if self.is_anonymous(id, &connection, gateway) {
            self.security.count_anonymous();
        }
        gateway.disconnect(id);
        Some((connection, place))
    }
}

fn connection_mut(slots: &mut [Slot], id: ConnectionId) -> Option<&mut Connection> {
    let index = slot_index(id);
    let slot = slots.get_mut(index)?;
    if slot.id(index as u32) == id { slot.connection.as_mut() } else { None }
}

/// Makes sure that the connection is checked at its next timeout, at the latest.
fn schedule_timeout_check(
    timeout_checks: &mut BTreeSet<(Micros, ConnectionId)>,
    limits: &ClientLimits,
    id: ConnectionId,
    connection: &mut Connection,
) {
    let Some((due, _)) = connection.next_timeout(limits) else { return };
    if connection.check_at.is_none_or(|check_at| due < check_at) {
        if let Some(check_at) = connection.check_at.replace(due) {
            timeout_checks.remove(&(check_at, id));
        }
        timeout_checks.insert((due, id));
    }
}

/// Queues a connection to be handled after all others.
fn wake_deferred(inbox: &Inbox, id: ConnectionId, connection: &mut Connection) {
    if !mem::replace(&mut connection.is_deferred, true) {
        inbox.wake_deferred(Source::Connection(id));
    }
}

/// Queues a connection for [`Clients::flush`] if it has something to do there. With `was_answered`, a throttled
/// connection is queued too, so that it is read again: some answers write no reply.
fn mark_dirty(dirty: &mut Vec<ConnectionId>, id: ConnectionId, connection: &mut Connection, was_answered: bool) {
    let worth = connection.reply_bytes() > 0 || connection.is_over() || (was_answered && connection.throttled);
    if worth && !mem::replace(&mut connection.dirty, true) {
        dirty.push(id);
    }
}
