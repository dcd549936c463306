//! The gateway of a store: splits each client request into one part for each shard that it touches, and merges the
//! shards' answers into one reply.
//!
//! A gateway keeps no counts and decides nothing about them. It checks what a client sends and may do (`access`), limits how much may be in
//! flight (backpressure), and sets a timeout: a write that has no answer after [`REQUEST_WAIT_MICROS_MAX`] is answered
//! `Unknown`, because it may still be applied.
//!
//! Answers of shards may come in any order, late, or never. A ticket carries the generation of its slot, so an answer
//! that comes after its request has timed out is dropped.
//!
//! Each part goes to one replica of its shard (`routes`). If that replica cannot do it because another one leads, the
//! part comes back as a redirect and the gateway sends it there. While a shard has no leader, its parts wait here and
//! are retried. After some election timeouts (`timing`) they are refused: nothing of them was applied (`redirects`). A part whose shard
//! was split goes to the children (`children`). TopK requests that wait together share their parts (`top_rounds`). Large ones wait for
//! memory (`top_queue`). Under overload, writes wait or are refused before they start (`throttle`).

mod access;
mod admission;
mod ask;
mod calls;
mod children;
mod clock;
mod connection_state;
mod finalize;
mod finish;
mod key_order;
mod lookups;
mod namespaces;
mod nodes;
mod operations;
mod operators;
mod output;
mod overload;
mod parked;
mod redirects;
mod refusals;
mod reply_builder;
mod round;
mod routes;
mod scans;
mod split;
#[cfg(test)]
mod tests;
mod throttle;
mod timing;
mod top_k;
mod top_queue;
mod top_rounds;
mod unframed;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::cluster::ClusterMap;
use crate::cluster::state::ClusterState;
use crate::mutant::mutant;
use crate::sessions::token::SessionSecret;
use crate::store::part::{PartAnswer, PartBody, PartReply, PartRequest, Ticket};
use crate::types::clock::WallClock;
use crate::types::disk_io::DiskIo;
use crate::types::error::ErrorCode;
use crate::types::ids::{ClusterId, FormatLevel, Micros, NodeId, ShardId, StoreId};
use crate::types::limits::{
    REQUEST_BYTES_MAX, REQUEST_WAIT_MICROS_MAX, SESSIONS_LISTED_MAX, STORE_REQUEST_BYTES_MAX, STORE_REQUESTS_MAX,
};
use crate::types::location::{StoreAddress, StoreLocation};
use crate::types::session::Credentials;
use crate::types::user::Token;
use crate::wire::client::{Encoder, Hello, IncrementRequest, PROTOCOL_VERSION, Request, Welcome, decode_request};
use crate::wire::frame::{Frame, FrameKind};
use crate::wire::payload::PayloadError;
use crate::wire::spec::Spec;
use access::audit::{AuditEvent, AuditTrail};
pub use access::login::ClientOrigin;
use access::users::UsersChange;
pub use access::{audit, login};
use connection_state::ConnectionState;
use finalize::Finalization;
use lookups::Lookups;
use namespaces::KnownNamespaces;
pub use output::{Admission, GatewayOutput, ReplyFrame, RequestInfo, Unencoded, Wait};
use overload::StalledShards;
use parked::Parked;
use refusals::Refusals;
use reply_builder::{LEVEL_TOO_LOW, ReplyBuilder};
use round::TopRound;
use routes::Routes;
use scans::ScanTracker;
use split::Split;
use throttle::Throttle;
pub use timing::Timing;
use top_queue::TopQueue;
use top_rounds::TopRounds;

/// Configuration of a gateway.
#[derive(Clone, Debug)]
pub struct GatewayConfig {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
    /// The store this gateway belongs to.
    pub store: StoreId,
    /// The founding map. The gateway learns of splits by itself.
    pub founding_map: Arc<ClusterMap>,
    /// Addresses at which clients reach the stores of the cluster.
    pub addresses: Vec<StoreAddress>,
    /// Key with which session tokens are computed.
    pub session_secret: SessionSecret,
    /// The secrets whose operator's key and invitations are accepted: the signing secret, and during a rotation another.
    pub operator_secrets: Vec<SessionSecret>,
    /// Whether the client port is secure, so that clients have to log in.
    pub requires_login: bool,
    /// Age at which sessions expire. Clients are told it when they open one.
    pub session_age_micros: u64,
    /// A TopK first asks each shard for its even share of the keys, and for a margin of this many standard deviations. It
    /// is [`TOP_FIRST_MARGIN`](crate::types::limits::TOP_FIRST_MARGIN) except in simulations.
    pub top_margin: usize,
    /// The format level that the cluster was founded with.
    pub level: FormatLevel,
    /// The format level that the node had saved when it started.
    pub adopted_level: FormatLevel,
    /// Generation of the first tickets, drawn at random when the process starts: other nodes may still answer requests
    /// of the process before.
    pub first_generation: u64,
}

/// Identifies a client connection within its store. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

/// The gateway of one store.
pub struct Gateway {
    /// The node's disk back end, for its status. A simulated node has none.
    pub disk_io: Option<DiskIo>,
    config: GatewayConfig,
    /// The cluster state. Empty below format level 1.
    cluster: Arc<ClusterState>,
    namespaces: KnownNamespaces,
    started: Micros,
    now: Micros,
    /// The cluster's clock.
    clock: Option<WallClock>,
    /// Requests that wait for that clock, the oldest first.
    awaiting_clock: VecDeque<Parked>,
    encoder: Encoder,
    /// Connections that have sent `Hello`.
    connections: BTreeMap<ConnectionId, ConnectionState>,
    /// Where connections come from, as far as the runtime has said.
    origins: BTreeMap<ConnectionId, ClientOrigin>,
    audit_trail: AuditTrail,
    slots: Vec<Slot>,
    free: Vec<u32>,
    deadlines: VecDeque<(Micros, u32, u64)>,
    /// No request times out before this time.
    timeouts_extended_until: Micros,
    in_flight: usize,
    in_flight_bytes: usize,
    timing: Timing,
    throttle: Throttle,
    stalled: StalledShards,
    routes: Routes,
    lookups: Lookups,
    scans: ScanTracker,
    top_queue: TopQueue,
    top_rounds: TopRounds,
    /// Parts to retry because the leader of their shard is not known, by the time of the retry. The second number makes
    /// the keys unique.
    retries: BTreeMap<(Micros, u64), PartRequest>,
    last_retry: u64,
    /// Questions of `finalize` that have not reached their nodes, and when to repeat them. The earliest comes first.
    postponed_questions: VecDeque<(Micros, Ticket)>,
    /// Changes of the users that wait for confirmations, by the time of their next round.
    confirmation_rounds: BTreeSet<(Micros, Ticket)>,
    output: GatewayOutput,
    /// Empty buffers for the next output.
    spare_output: GatewayOutput,
    split: Split,
}

struct Slot {
    generation: u64,
    pending: Option<Pending>,
}

/// A request's connection, id and size.
#[derive(Clone, Copy)]
struct Arrival {
    connection: ConnectionId,
    id: u64,
    kind: u8,
    /// Size of its payload.
    bytes: usize,
    is_framed: bool,
    /// Whether it changes nothing. False until its row in the table was looked up.
    is_read: bool,
}

/// A request that waits for answers to its parts.
struct Pending {
    connection: ConnectionId,
    request_id: u64,
    /// Whether the request came in a frame of the client, and so gets one.
    is_framed: bool,
    is_read: bool,
    /// What goes into the audit log when it ends.
    audit: Option<Box<AuditEvent>>,
    bytes: usize,
    /// Its bytes in the throttle's window.
    window_bytes: usize,
    /// When its parts were first sent.
    started: Micros,
    missing: usize,
    asked: RequestInfo,
    /// How many redirects each part has got; nothing for a part without any. Many parts may get one at the same time,
    /// if a node has died that led many shards.
    redirects: BTreeMap<u16, u32>,
    answer: ReplyBuilder,
}

fn keys_of(request: &Request<'_>) -> u32 {
    match request {
        Request::Increment(increment) => increment.keys.len() as u32,
        Request::Operate(operate) => operate.keys.len() as u32,
        Request::Get(get) => get.keys.len() as u32,
        _ => 0,
    }
}

/// Whether a request goes through the throttle.
fn writes_keys(request: &Request<'_>) -> bool {
    matches!(request, Request::Increment(_) | Request::Operate(_))
}

/// The session that a request uses.
fn credentials<'a>(request: &'a Request<'_>) -> Option<&'a Credentials> {
    match request {
        Request::Increment(increment) => increment.stamp.as_ref().map(|stamp| &stamp.credentials),
        Request::Operate(operate) => operate.options.stamp.as_ref().map(|stamp| &stamp.credentials),
        Request::Resolve { stamp, .. } => Some(&stamp.credentials),
        Request::AttachSession(credentials) | Request::CloseSession { credentials, .. } => Some(credentials),
        _ => None,
    }
}

const OVERLOADED: &str = "too many requests are in flight at this store; try again later";

/// How many deadlines of answered requests may pile up before they are removed.
const DEADLINES_SLACK: usize = 1_024;

impl Gateway {
    /// A gateway without connections.
    #[must_use]
    pub fn new(config: GatewayConfig, now: Micros) -> Gateway {
        let here = StoreLocation { node: config.node, store: config.store };
        let all_stores = config.addresses.iter().map(|at| StoreLocation { node: at.node, store: at.store }).collect();
        Gateway {
            disk_io: None,
            routes: Routes::new(&config.founding_map, all_stores, here),
            timing: Timing::default(),
            throttle: Throttle::new(),
            stalled: StalledShards::new(),
            lookups: Lookups::default(),
            scans: ScanTracker::default(),
            top_queue: TopQueue::default(),
            top_rounds: TopRounds::default(),
            retries: BTreeMap::new(),
            last_retry: 0,
            postponed_questions: VecDeque::new(),
            confirmation_rounds: BTreeSet::new(),
            origins: BTreeMap::new(),
            audit_trail: AuditTrail::default(),
            config,
            cluster: Arc::default(),
            namespaces: KnownNamespaces::default(),
            started: now,
            now,
            clock: None,
            awaiting_clock: VecDeque::new(),
            encoder: Encoder::new(),
            connections: BTreeMap::new(),
            slots: Vec::new(),
            free: Vec::new(),
            deadlines: VecDeque::new(),
            timeouts_extended_until: Micros(0),
            in_flight: 0,
            in_flight_bytes: 0,
            output: GatewayOutput::default(),
            spare_output: GatewayOutput::default(),
            split: Split::default(),
        }
    }

    /// Sets the measured latencies. The gateway's waits follow them.
    #[inline]
    pub fn set_timing(&mut self, timing: Timing) {
        self.timing = timing;
        self.routes.transit_micros = self.timing.transit_micros();
    }

    /// How long a failover may take.
    #[must_use]
    pub fn leader_wait_micros(&self) -> u64 {
        self.timing.leader_wait_micros()
    }

    /// Handles one whole frame of a client.
    pub fn request(&mut self, now: Micros, connection: ConnectionId, frame: Frame<'_>) -> Admission {
        let (id, kind, bytes) = (frame.request_id, frame.kind, frame.payload.len());
        let arrival = Arrival { connection, id, kind, bytes, is_framed: true, is_read: false };
        self.admit(now, (arrival, frame.payload), decode_request(kind, frame.payload))
    }

    /// Handles increments that were translated from another protocol. Unless they are refused as a whole, their reply is
    /// not encoded either: two frames would take a fifth of this process's work for a single increment.
    pub fn increment(
        &mut self,
        now: Micros,
        connection: ConnectionId,
        id: u64,
        request: Result<IncrementRequest<'_>, PayloadError>,
    ) -> Admission {
        let bytes = request.as_ref().map_or(0, IncrementRequest::bytes);
        let arrival =
            Arrival { connection, id, kind: FrameKind::Increment as u8, bytes, is_framed: false, is_read: false };
        self.admit(now, (arrival, &[]), request.map(Request::Increment))
    }

    fn admit(
        &mut self,
        now: Micros,
        (arrival, payload): (Arrival, &[u8]),
        request: Result<Request<'_>, PayloadError>,
    ) -> Admission {
        self.now = self.now.max(now);
        let (frames, in_flight_bytes) = (self.output.frames.len(), self.in_flight_bytes);
        let (answer_bytes, is_long) = match request {
            Ok(request) => self.accept(now, (arrival, payload), request),
            Err(PayloadError { code, text }) => {
                let close = matches!(code, ErrorCode::Malformed | ErrorCode::Unauthenticated);
                self.reply_error(arrival.connection, arrival.id, code, &text, close);
                (0, false)
            }
        };
        let at_once = &mut self.output.frames[frames..];
        at_once.iter_mut().for_each(|answer| answer.asked = RequestInfo::new(arrival.kind, 0, now));
        let close = at_once.iter().any(|frame| frame.close);
        // A request that has started and ended already is counted, because its reply releases it.
        let released: usize = at_once.iter().map(|frame| frame.released).sum();
        Admission {
            bytes: arrival.bytes + answer_bytes,
            in_flight_bytes: self.in_flight_bytes + released - in_flight_bytes,
            close,
            is_long,
        }
    }

    /// Returns the size of the largest answer that this loop iteration may have to produce, and whether the request is a
    /// long read. Those are answered in iterations of their own, so only their parts count here.
    fn accept(&mut self, now: Micros, (arrival, payload): (Arrival, &[u8]), request: Request<'_>) -> (usize, bool) {
        let Arrival { connection, id, kind, .. } = arrival;
        if let Request::Hello(hello) | Request::Login(hello, _) = &request {
            let before = self.output.bytes.len();
            self.hello(connection, id, hello, if let Request::Login(_, token) = request { Some(token) } else { None });
            // The map of a large cluster is large, and every client asks for it when it has changed.
            return (self.output.bytes.len() - before, false);
        }
        let spec = request.spec();
        let shard_bytes = spec.shard_bytes * self.routes.map().shards().len();
        let bytes = arrival.bytes + spec.reply_bytes + shard_bytes;
        let (this_turn, is_long) = (shard_bytes + if spec.is_long { 0 } else { spec.reply_bytes }, spec.is_long);
        let must_queue = self.must_queue(&request, bytes);
        if !self.admits(now, arrival, (&request, &spec), if must_queue { arrival.bytes } else { bytes }) {
            return (0, is_long);
        }
        let arrival = Arrival { is_read: spec.is_read, ..arrival };
        let asked = RequestInfo::new(kind, keys_of(&request), now);
        let must_await_clock = self.must_await_clock(&request);
        let is_throttled = writes_keys(&request) && !self.throttle.may_start(connection, arrival.bytes);
        if is_throttled && !self.throttle.may_queue(connection) {
            self.reply_error(connection, id, ErrorCode::Overloaded, OVERLOADED, false);
            return (0, is_long);
        }
        if must_queue || must_await_clock || is_throttled {
            let parked = self.park((arrival, payload), &request, (asked, bytes));
            match (must_queue, must_await_clock) {
                (true, _) => self.top_queue.push(parked),
                (false, true) => self.await_clock(parked),
                (false, false) => self.throttle.push(parked),
            }
            return (0, is_long);
        }
        let audit = audit::is_audited(&spec).then(|| self.audit_event(connection, &request));
        (if self.start(now, arrival, request, (asked, bytes), audit) { this_turn } else { 0 }, is_long)
    }

    /// Checks the login, the session, the format level and the limits for a request that would hold `bytes`. Returns false
    /// if it has refused the request.
    #[inline]
    fn admits(
        &mut self,
        now: Micros,
        arrival: Arrival,
        (request, spec): (&Request<'_>, &Spec<'_>),
        bytes: usize,
    ) -> bool {
        let Arrival { connection, id, .. } = arrival;
        let Some(state) = self.connections.get(&connection) else {
            self.reply_error(
                connection,
                id,
                ErrorCode::Malformed,
                "the first frame of a connection must be Hello",
                true,
            );
            return false;
        };
        if let Err(denial) = self.authorize((connection, &state.login), request, spec.access) {
            self.deny(connection, id, request, &denial);
            return false;
        }
        let (code, text) =
            if credentials(request).is_some_and(|credentials| !self.config.session_secret.verifies(credentials)) {
                (ErrorCode::BadSession, ErrorCode::BadSession.advice())
            // The cluster state does not show level 1, so the meta shard checks that one.
            } else if spec.level > FormatLevel::CLUSTERS
                && self.level() < spec.level
                && !mutant!("updates-below-their-level")
            {
                (ErrorCode::Unsupported, LEVEL_TOO_LOW)
            } else if self.in_flight >= STORE_REQUESTS_MAX || self.reserved_bytes() + bytes > STORE_REQUEST_BYTES_MAX {
                (ErrorCode::Overloaded, OVERLOADED)
            } else if matches!(request, Request::OpenSession { .. })
                && self.connections.get_mut(&connection).is_some_and(|state| !state.begin_opening(now))
            {
                let text = "this connection has opened too many sessions within two minutes; open one and number all \
                        requests in it, or close those that are not needed any more";
                (ErrorCode::Overloaded, text)
            } else {
                return true;
            };
        self.reply_error(connection, id, code, text, false);
        false
    }

    /// Sends the parts of an admitted request, which holds `bytes` of the limit. Returns false if it is refused instead.
    fn start(
        &mut self,
        now: Micros,
        arrival: Arrival,
        request: Request<'_>,
        (asked, bytes): (RequestInfo, usize),
        audit: Option<Box<AuditEvent>>,
    ) -> bool {
        let Arrival { connection, id, is_framed, is_read, .. } = arrival;
        let counters = match self.counters_of(&request) {
            Ok(counters) => counters,
            Err((code, text)) => {
                self.reply_error(connection, id, code, text, false);
                return false;
            }
        };
        let ticket = self.open_slot(now);
        let window_bytes = if writes_keys(&request) { arrival.bytes } else { 0 };
        self.throttle.acquire(window_bytes);
        let (answer, missing) = self.send_parts(ticket, request, counters);
        self.in_flight += 1;
        self.in_flight_bytes += bytes;
        let redirects = BTreeMap::new();
        self.slots[ticket.slot as usize].pending = Some(Pending {
            connection,
            request_id: id,
            is_framed,
            is_read,
            audit,
            bytes,
            window_bytes,
            started: now,
            missing,
            asked,
            redirects,
            answer,
        });
        if !self.stalled.is_empty() && window_bytes > 0 {
            self.shed_stalled_parts(ticket, missing, window_bytes);
        }
        true
    }

    /// Answers bytes that are not a valid frame.
    pub fn frame_error(&mut self, connection: ConnectionId, request_id: Option<u64>, code: ErrorCode, text: &str) {
        if let Some(id) = request_id {
            self.reply_error(connection, id, code, text, true);
            if let Some(frame) = self.output.frames.last_mut() {
                frame.answers = false;
            }
        }
    }

    /// Handles a shard's answer to a part.
    pub fn answer(&mut self, reply: PartReply) {
        if reply.shard == ShardId::META && (self.take_lookup(&reply) || self.take_confirmation(&reply)) {
            return;
        }
        match reply.body {
            // Stores answer these themselves; that says nothing about a leader.
            PartAnswer::Status(_) | PartAnswer::Level(_) => {}
            PartAnswer::Counts { .. } | PartAnswer::Top { .. } => self.routes.read_answered(reply.shard),
            // A follower may have answered it.
            PartAnswer::Called(_) | PartAnswer::CallRefused { .. }
                if self.pending(reply.ticket).is_none_or(|pending| pending.is_read) =>
            {
                self.routes.read_answered(reply.shard);
            }
            PartAnswer::Incremented { .. } => self.routes.answered(reply.shard, true),
            _ => self.routes.answered(reply.shard, false),
        }
        let PartReply { ticket, shard, body } = reply;
        match body {
            PartAnswer::Redirect { leader, members, body } => {
                self.follow_redirect(PartRequest { ticket, shard, body: *body }, leader, members);
            }
            PartAnswer::Split { body } => self.follow_split(PartRequest { ticket, shard, body: *body }),
            answer => self.take_answer(ticket, shard, answer),
        }
    }

    /// Adds the final answer of a part to its request.
    #[inline]
    fn take_answer(&mut self, ticket: Ticket, shard: ShardId, answer: PartAnswer) {
        if shard == ShardId::META && self.postpone_question(ticket, &answer) {
            return;
        }
        if !self.stalled.is_empty() && matches!(answer, PartAnswer::Incremented { .. }) {
            self.stalled.remove(&shard);
        }
        let Some(pending) = self.pending(ticket) else { return };
        pending.answer.take(ticket.part as usize, shard, answer);
        pending.missing -= 1;
        if pending.missing == 0 {
            pending.asked.last_shard = shard.0 as u16;
            self.continue_or_finish(ticket);
        }
    }

    /// All parts that were sent are answered. Sends those of the next step, or else the reply.
    fn continue_or_finish(&mut self, ticket: Ticket) {
        let Some(pending) = self.slots[ticket.slot as usize].pending.as_mut() else { return };
        let missing = match &mut pending.answer {
            ReplyBuilder::Finalize(finalizing) => {
                finalizing.advance().map(|step| self.continue_finalizing(ticket, step))
            }
            ReplyBuilder::Namespaces(asked) => {
                asked.advance().map(|body| self.continue_change_of_namespaces(ticket, body))
            }
            ReplyBuilder::TopK(TopRound { kind, tops, refused, .. }) if !refused.is_any() => {
                // One shard after another, because each may send as many bytes as were reserved for the whole request.
                let again = tops.next_shard(self.routes.map()).map(|shard| (shard, kind.part(tops.k())));
                again.map(|(shard, question)| self.ask_second_round(ticket, shard, question))
            }
            ReplyBuilder::Sessions { .. } => self.continue_listing(ticket),
            ReplyBuilder::Users(_) => self.begin_confirming(ticket).then_some(0),
            _ => None,
        };
        match (missing, missing.and_then(|_| self.pending(ticket))) {
            (Some(missing), Some(pending)) => pending.missing = missing,
            (Some(_), None) => {}
            (None, _) => self.finish(ticket.slot),
        }
    }

    /// Filters a page of session names. If none is left, reads the next page, and returns the number of its parts.
    fn continue_listing(&mut self, ticket: Ticket) -> Option<usize> {
        let Pending { connection, answer: ReplyBuilder::Sessions { list, limit, .. }, .. } = self.pending(ticket)?
        else {
            return None;
        };
        let (connection, mut page, limit) = (*connection, list.take()?, *limit);
        if let Some(after) = self.filter_sessions(connection, &mut page, limit as usize) {
            return Some(self.ask_meta(ticket, PartBody::ListSessions { after, limit: SESSIONS_LISTED_MAX as u32 }));
        }
        self.pending(ticket)?.answer = ReplyBuilder::Sessions { list: Some(page), limit, refused: Refusals::default() };
        None
    }

    /// The `finalize` that a ticket belongs to.
    fn finalization(&mut self, ticket: Ticket) -> Option<&mut Finalization> {
        if let ReplyBuilder::Finalize(finalizing) = &mut self.pending(ticket)?.answer { Some(finalizing) } else { None }
    }

    /// The change of the users that a ticket belongs to.
    fn users_change(&mut self, ticket: Ticket) -> Option<&mut UsersChange> {
        if let ReplyBuilder::Users(change) = &mut self.pending(ticket)?.answer { Some(change) } else { None }
    }

    /// The connections that wait for the reply to a change of the users.
    fn connections_changing_users(&self) -> BTreeSet<ConnectionId> {
        let pending = self.slots.iter().filter_map(|slot| slot.pending.as_ref());
        pending
            .filter(|pending| matches!(pending.answer, ReplyBuilder::Users(_)))
            .map(|pending| pending.connection)
            .collect()
    }

    /// The request that a ticket belongs to, if it still waits. Tickets come from other nodes too, so they are checked.
    fn pending(&mut self, ticket: Ticket) -> Option<&mut Pending> {
        let slot = self.slots.get_mut(ticket.slot as usize)?;
        slot.pending.as_mut().filter(|_| slot.generation == ticket.generation)
    }

    /// This store was stalled. Answers that arrived meanwhile are still unread, so no request times out before `until`.
    pub fn extend_timeouts(&mut self, until: Micros) {
        self.timeouts_extended_until = until;
    }

    /// Answers requests that have timed out, and retries parts that wait for a leader.
    pub fn tick(&mut self, now: Micros) {
        self.now = self.now.max(now);
        self.resume_with_clock();
        self.repeat_questions(now);
        self.repeat_confirmations();
        self.send_due_lookup();
        while let Some(first) = self.retries.first_entry().filter(|first| first.key().0 <= now) {
            let part = first.remove();
            if self.pending(part.ticket).is_some() {
                self.resend(part);
            }
        }
        let timeouts_extended_until = self.timeouts_extended_until;
        let is_over = |deadline: &Micros| (*deadline).max(timeouts_extended_until) <= now;
        while let Some((_, slot, generation)) = self.deadlines.pop_front_if(|(deadline, ..)| is_over(deadline)) {
            if self.slots[slot as usize].generation != generation {
                continue;
            }
            let origin = StoreLocation { node: self.config.node, store: self.config.store };
            if self.time_out_finalizing(Ticket { origin, slot, generation, part: 0 }) {
                continue;
            }
            let Some(pending) = self.close_slot(slot) else { continue };
            let (code, text) = match pending.is_read {
                true => (ErrorCode::Unavailable, "a shard did not answer in time; try again"),
                false => (ErrorCode::Unknown, ErrorCode::Unknown.advice()),
            };
            self.reply_error(pending.connection, pending.request_id, code, text, false);
            self.release(pending.bytes, RequestInfo { wait: Wait::Timeout, ..pending.asked });
            pending.audit.into_iter().for_each(|event| self.audit_outcome(*event, Some(code)));
        }
    }

    /// A connection has ended. Its requests go on; the runtime drops their answers.
    pub fn disconnect(&mut self, connection: ConnectionId) {
        self.connections.remove(&connection);
        self.origins.remove(&connection);
        self.cancel_scans(connection);
    }

    /// Number of requests that wait for parts.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Number of deadlines in memory, including those of answered requests.
    #[cfg(test)]
    pub(super) fn deadlines(&self) -> usize {
        self.deadlines.len()
    }

    /// Everything to be done since the last call.
    pub fn take_output(&mut self) -> GatewayOutput {
        if self.throttle.has_queue() {
            self.resume_writes();
        }
        if self.top_queue.deadline().is_some() {
            self.resume_tops();
        }
        // Every open round has a deadline.
        if self.top_rounds.deadline().is_some() {
            self.begin_rounds();
        }
        // Deadlines of requests that are answered are removed here, not when the answer comes.
        while let Some(&(_, slot, generation)) = self.deadlines.front()
            && self.slots[slot as usize].generation != generation
        {
            self.deadlines.pop_front();
        }
        let retries = self.retries.first_key_value().map(|((at, _), _)| *at);
        let retries = retries.into_iter().chain(self.postponed_questions.front().map(|(at, _)| *at));
        let retries = retries.chain(self.confirmation_rounds.first().map(|(at, _)| *at)).chain(self.lookups.deadline());
        let retries = retries.chain(self.top_rounds.deadline()).chain(self.top_queue.deadline());
        let oldest = self.deadlines.front().map(|(deadline, ..)| (*deadline).max(self.timeouts_extended_until));
        self.output.deadline = oldest.into_iter().chain(retries).chain(self.clock_deadline()).min();
        if let Some(tick) = self.throttle.deadline(self.now) {
            self.output.deadline = Some(self.output.deadline.map_or(tick, |deadline| deadline.min(tick)));
        }
        std::mem::replace(&mut self.output, std::mem::take(&mut self.spare_output))
    }

    /// Takes back the buffers of an output, to reuse them.
    pub fn recycle(&mut self, mut output: GatewayOutput) {
        output.parts.clear();
        output.bytes.clear();
        output.bytes.shrink_to(REQUEST_BYTES_MAX);
        output.unencoded.clear();
        output.frames.clear();
        output.audit.clear();
        self.spare_output = output;
    }

    fn hello(&mut self, connection: ConnectionId, id: u64, hello: &Hello<'_>, token: Option<Token>) {
        if hello.protocol_min > PROTOCOL_VERSION || hello.protocol_max < PROTOCOL_VERSION {
            let (min, max) = (hello.protocol_min, hello.protocol_max);
            let text = format!(
                "the client supports protocol versions {min} to {max}, the server only {PROTOCOL_VERSION}; upgrade \
                 the older side"
            );
            return self.reply_error(connection, id, ErrorCode::Unsupported, &text, true);
        }
        if hello.cluster_id.is_some_and(|cluster| cluster != self.config.cluster) {
            let text = format!("this node belongs to cluster {:032x}; check the address", self.config.cluster.0);
            return self.reply_error(connection, id, ErrorCode::Unsupported, &text, true);
        }
        if token.is_some_and(|token| !self.log_in_by_hello(connection, id, token)) {
            return;
        }
        self.connections.entry(connection).or_default().routes_seen = self.routes.changes;
        let mut welcome = Welcome {
            protocol: PROTOCOL_VERSION,
            server_version: env!("CARGO_PKG_VERSION").to_string(),
            cluster_id: self.config.cluster,
            node: self.config.node,
            routing_seed: 0,
            map_epoch: self.routes.map().epoch(),
            stores: Vec::new(),
            shards: Vec::new(),
        };
        // A new node has no login, and needs no map.
        if !self.config.requires_login || self.is_logged_in(connection) {
            welcome.routing_seed = self.config.founding_map.routing_seed;
            welcome.stores.clone_from(&self.config.addresses);
            welcome.shards = self.routes.ranges();
            self.look_up_for_clients();
        }
        self.reply(connection, false, |encoder, out| encoder.welcome(out, id, &welcome));
    }

    fn open_slot(&mut self, now: Micros) -> Ticket {
        let slot = self.free.pop().unwrap_or_else(|| {
            let generation = if mutant!("answers-to-the-process-before") { 0 } else { self.config.first_generation };
            self.slots.push(Slot { generation, pending: None });
            self.slots.len() as u32 - 1
        });
        // Otherwise one stuck request would keep the deadlines of all that were answered after it.
        if self.deadlines.len() > 2 * self.slots.len() + DEADLINES_SLACK {
            self.deadlines.retain(|&(_, slot, generation)| self.slots[slot as usize].generation == generation);
        }
        let generation = self.slots[slot as usize].generation;
        self.deadlines.push_back((now.plus(REQUEST_WAIT_MICROS_MAX), slot, generation));
        let origin = StoreLocation { node: self.config.node, store: self.config.store };
        Ticket { origin, slot, generation, part: 0 }
    }

    fn close_slot(&mut self, number: u32) -> Option<Pending> {
        let slot = &mut self.slots[number as usize];
        let pending = slot.pending.take()?;
        slot.generation = slot.generation.wrapping_add(1);
        self.free.push(number);
        self.in_flight -= 1;
        self.in_flight_bytes -= pending.bytes;
        if let ReplyBuilder::Increment { reply, refused, .. } = &pending.answer {
            // A refusal, or a wait for a leader or the clock, says nothing about the queues.
            if refused.parts < reply.parts.len() && !matches!(pending.asked.wait, Wait::Leader | Wait::Clock) {
                let latency_micros = self.now.0.saturating_sub(pending.started.0);
                self.throttle.measured(pending.window_bytes, latency_micros, self.timing.transit_micros());
            }
            self.throttle.release(pending.window_bytes);
        }
        if pending.asked.kind == FrameKind::OpenSession as u8
            && let Some(state) = self.connections.get_mut(&pending.connection)
        {
            state.opening -= 1;
        }
        if let ReplyBuilder::TopK(round) = &pending.answer {
            self.top_rounds.ended(round.kind);
        }
        Some(pending)
    }
}
