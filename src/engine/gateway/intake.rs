//! The first half of a request's life: it is decoded and checked, parked if it has to wait, and started.

use std::collections::BTreeMap;

use super::access::audit::{AuditEvent, is_audited};
use super::access::billing::needs_bill;
use super::access::rights::Denial;
use super::connections::ReplyContext;
use super::in_flight::parked::{Parked, Queue, Unparked};
use super::in_flight::{OVERLOADED, Pending};
use super::neighbours::GatewayMessage;
use super::output::Admission;
use super::requests::RequestState;
use super::requests::finalize::LOST_AFTER_MICROS;
use super::requests::refusals::{LEVEL_TOO_LOW, MIGRATING};
use super::top::passed::{PassedRound, RoundResult};
use super::top::round::{Asker, Member};
use super::{CONSOLE_CLIENT_NAME, ConnectionId, Gateway};
use crate::store::part::PartResult;
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{FormatLevel, Micros};
use dkc_types::session::Credentials;
use dkc_types::user::{OPERATOR, Token};
use dkc_wire::calls::AnyControl;
use dkc_wire::client::{
    Hello, IncrementRequest, Keys, NamespacesRequest, PROTOCOL_VERSION, Request, Welcome, decode_request,
};
use dkc_wire::frame::{Frame, FrameKind};
use dkc_wire::payload::PayloadError;
use dkc_wire::spec::Spec;

/// A reply is large if it can exceed this size by more than a multiple of its request. The runtime limits the others by
/// what it reads.
const SMALL_REPLY_BYTES_MAX: usize = 64 << 10;
const REPLY_BYTES_PER_REQUEST_BYTE: usize = 8;

impl Gateway {
    /// Handles one whole frame of a client.
    pub fn request(&mut self, now: Micros, connection: ConnectionId, frame: Frame<'_>) -> Admission {
        let mut context = ReplyContext::new(now, connection, frame.request_id, frame.kind, frame.payload.len());
        context.is_metered = self.connections.meter.is_application(connection);
        self.handle(context, frame.payload, decode_request(frame.kind, frame.payload))
    }

    /// Handles increments that were translated from another protocol. Unless they are refused as a whole, their reply
    /// is not encoded either: two frames would take a fifth of this process's work for a single increment.
    pub fn increment(
        &mut self,
        now: Micros,
        connection: ConnectionId,
        id: u64,
        request: Result<IncrementRequest<'_>, PayloadError>,
    ) -> Admission {
        let bytes = request.as_ref().map_or(0, IncrementRequest::bytes);
        let context = ReplyContext::new(now, connection, id, FrameKind::Increment as u8, bytes);
        self.handle(ReplyContext { is_framed: false, ..context }, &[], request.map(Request::Increment))
    }

    /// Handles a frame that was translated from another protocol. The reply to a read of counts, rows or a TopK is
    /// not encoded, unless it is an error.
    pub fn translated(&mut self, now: Micros, connection: ConnectionId, frame: Frame<'_>) -> Admission {
        let Frame { request_id: id, kind, payload } = frame;
        let request = decode_request(kind, payload);
        let is_framed = !request.as_ref().is_ok_and(|request| matches!(request, Request::Get(_)) || is_top(request));
        let context = ReplyContext { is_framed, ..ReplyContext::new(now, connection, id, kind, payload.len()) };
        let admission = self.handle(context, payload, request);
        if kind == FrameKind::Hello as u8
            && let Some(state) = self.connections.get_mut(connection)
        {
            state.is_translated = true;
            self.hung.is_watching = true;
        }
        admission
    }

    /// Handles a request about namespaces. Its reply lists none, which would be slow with many: the caller finds them
    /// with [`Gateway::namespace_named`].
    pub fn namespaces(
        &mut self,
        now: Micros,
        connection: ConnectionId,
        id: u64,
        request: NamespacesRequest,
    ) -> Admission {
        let context = ReplyContext::new(now, connection, id, FrameKind::Namespaces as u8, 0);
        self.handle(ReplyContext { is_framed: false, ..context }, &[], Ok(Request::Namespaces(request)))
    }

    /// Replies to bytes that are not a valid frame.
    pub fn frame_error(&mut self, connection: ConnectionId, request_id: Option<u64>, code: ErrorCode, text: &str) {
        if let Some(id) = request_id {
            self.reply_to(&ReplyContext::new(Micros(0), connection, id, 0, 0)).frame_error(code, text);
        }
    }

    /// Dispatches a request, and tells the runtime its cost. `payload` is that of its frame, if it came in one.
    fn handle(
        &mut self,
        mut context: ReplyContext,
        payload: &[u8],
        request: Result<Request<'_>, PayloadError>,
    ) -> Admission {
        let info = context.info;
        self.now = self.now.max(info.since);

        // The request's effect is measured as the difference from this state.
        let frames = self.connections.frames().len();
        let charged_bytes = self.in_flight.charged_bytes();

        // A request counts for its user, whatever becomes of it. A greeting may change the user first.
        let is_application = self.connections.meter.is_application(context.connection);
        if is_application && let Ok(request) = &request {
            (context.info.keys, context.info.reads) = (keys_of(request), reads_of(request));
        }
        if !matches!(request, Ok(Request::Hello(_) | Request::Login(..))) {
            self.count_request(&context);
        }
        if is_application && self.sampler.is_on() {
            self.sample_keys(context.connection, &request);
        }

        let reply_bytes = match request {
            Ok(Request::Hello(hello)) => self.hello(&context, &hello, None),
            Ok(Request::Login(hello, token)) => self.hello(&context, &hello, Some(token)),
            Ok(
                request @ Request::Call(
                    AnyControl::ReadLocalState(_) | AnyControl::ReadUserLoad(_) | AnyControl::SampleKeys(_),
                ),
            ) => self.answer_local_call(&mut context, &request),
            Ok(request) => self.dispatch(&mut context, payload, request),
            Err(PayloadError { code, text }) => {
                let close = matches!(code, ErrorCode::Malformed | ErrorCode::Unauthenticated);
                self.reply_to(&context).closing(close).error(code, &text);
                0
            }
        };

        // The request may have been answered at once. If that reply ends the connection, the runtime must read no more.
        let at_once = &mut self.connections.frames()[frames..];
        at_once.iter_mut().for_each(|frame| frame.asked = info);
        let close = at_once.iter().any(|frame| frame.close);

        // A request that has started and ended already is counted, because its reply releases it.
        let released: usize = at_once.iter().map(|frame| frame.released).sum();
        let in_flight_bytes = self.in_flight.charged_bytes() + released - charged_bytes;
        Admission {
            bytes: context.payload_bytes + reply_bytes,
            in_flight_bytes,
            close,
            is_read: context.is_read,
            is_bulk: context.is_bulk,
        }
    }

    #[inline]
    fn count_request(&mut self, context: &ReplyContext) {
        if context.is_metered {
            let load = self.connections.meter.of_open(context.connection);
            load.requests += 1;
            load.keys += u64::from(context.info.keys);
        }
    }

    /// Adds the keys of a request to the sample, whatever becomes of it. A caller without the right must not be able to
    /// put text before an admin.
    #[cold]
    fn sample_keys(&mut self, connection: ConnectionId, request: &Result<Request<'_>, PayloadError>) {
        let is_sampling = self.sampler.advance(self.now);
        let Ok(request) = request else { return };
        let Some(keys) = keys_in(request).filter(|_| is_sampling) else { return };
        let is_allowed =
            || self.access.caller(self.now, &self.view, connection).authorize(request, request.spec().access).is_ok();
        self.sampler.sample(request.scope().namespace, keys, is_allowed);
    }

    /// Starts, parks or refuses a request. Returns the size of the largest reply that this turn may have to produce.
    /// The store's budget paces long reads, so only their parts count.
    fn dispatch(&mut self, context: &mut ReplyContext, payload: &[u8], request: Request<'_>) -> usize {
        // A request reserves memory for its largest reply in advance, so that it never has to be refused halfway.
        let ReplyContext { connection, payload_bytes, .. } = *context;
        let mut spec = request.spec();
        if matches!(request, Request::Namespaces(_)) && !context.is_framed {
            // The reply to a Redis session lists no namespaces.
            spec.reply_bytes = 0;
        }
        let shard_bytes = spec.shard_bytes * self.router.routes.map().shards().len();
        let bytes = payload_bytes + spec.reply_bytes + shard_bytes;
        let this_turn = shard_bytes + if spec.is_long { 0 } else { spec.reply_bytes };

        // A TopK that waits for memory needs no room for its reply yet. A small TopK may skip the queue.
        let is_top = is_top(&request);
        let awaits_memory = is_top && !self.in_flight.has_room_for_top(bytes);
        if !self.check_admission(context, &request, &spec, if awaits_memory { payload_bytes } else { bytes }) {
            return 0;
        }

        // Other reads with a large reply cannot wait for memory.
        let has_large_reply =
            || spec.is_read && spec.reply_bytes > SMALL_REPLY_BYTES_MAX + REPLY_BYTES_PER_REQUEST_BYTE * payload_bytes;
        if !awaits_memory && (is_top || has_large_reply()) {
            if !is_top && bytes > self.in_flight.read_room.other_bytes {
                self.reply_to(context).error(ErrorCode::Overloaded, OVERLOADED);
                return 0;
            }
            self.in_flight.read_room.take(bytes);
        }

        context.is_read = spec.is_read;
        self.classify(context, spec.is_long);

        // Writes that do not fit the window wait here, so that the queues of the shards stay short.
        let write_queue = self.in_flight.write_queue();
        let awaits_window = writes_keys(&request) && !write_queue.may_start(context);
        if awaits_window && !write_queue.may_queue(context) {
            self.reply_to(context).error(ErrorCode::Overloaded, OVERLOADED);
            return 0;
        }

        // Even with a known clock, a request must not pass earlier requests that have waited for it.
        let awaits_clock = self.view.clock.is_none() || self.in_flight.awaits_clock();
        let queue = if awaits_memory {
            Queue::Memory
        } else if awaits_clock && self.view.namespaces.needs_time(&request) {
            Queue::Clock
        } else if awaits_window {
            Queue::Write
        } else {
            let audit = is_audited(&spec).then(|| self.access.audit_event(&self.view, connection, &request));
            let has_started = self.start(context.info.since, context, request, bytes, audit);
            return if has_started { this_turn } else { 0 };
        };

        // The runtime reuses the buffer of the frame, so a parked request needs its own copy.
        context.charged_bytes = bytes;
        self.in_flight.park(queue, Parked::new(self.connections.encoder(), *context, payload, &request));
        0
    }

    /// Checks the login, the session, the format level and the limits for a request that would hold `bytes`. Returns
    /// false if it has refused the request.
    #[inline]
    pub(super) fn check_admission(
        &mut self,
        context: &ReplyContext,
        request: &Request<'_>,
        spec: &Spec<'_>,
        bytes: usize,
    ) -> bool {
        let connection = context.connection;
        let caller = self.access.caller(self.now, &self.view, connection);

        // A login implies `Hello`, which saves a lookup.
        if !caller.is_logged_in() && self.connections.get(connection).is_none() {
            let text = "the first frame of a connection must be Hello";
            self.reply_to(context).closing(true).error(ErrorCode::Malformed, text);
            return false;
        }

        // Rights come before the other checks, so that a stranger learns nothing from those. Only lasting denials are
        // audited.
        if let Err(Denial { code, text }) = caller.authorize(request, spec.access) {
            if !code.is_transient() {
                let event = self.access.audit_event(&self.view, connection, request);
                self.access.audit_outcome(self.now, &event, Some(code));
            }
            self.reply_to(context).closing(code == ErrorCode::Unauthenticated).error(code, &text);
            return false;
        }

        // The remaining refusals leave the connection open.
        let (code, text) =
            if credentials(request).is_some_and(|credentials| !self.view.config.session_secret.verifies(credentials)) {
                (ErrorCode::BadSession, ErrorCode::BadSession.advice())
            } else if self.level() < spec.level && !mutant!("updates-below-their-level") {
                match self.level() < FormatLevel::OLDEST {
                    true => (ErrorCode::Unavailable, MIGRATING),
                    false => (ErrorCode::Unsupported, LEVEL_TOO_LOW),
                }
            } else if !self.in_flight.has_room(bytes) {
                (ErrorCode::Overloaded, OVERLOADED)
            } else if matches!(request, Request::OpenSession { .. })
                && self.connections.get_mut(connection).is_some_and(|state| !state.begin_opening(context.info.since))
            {
                let text = "this connection has opened too many sessions within two minutes; open one and number all \
                            requests in it, or close those that are no longer needed";
                (ErrorCode::Overloaded, text)
            } else {
                return true;
            };
        self.reply_to(context).error(code, text);
        false
    }

    /// Refuses an admitted request whose counters do not exist, or do not allow it.
    #[cold]
    fn refuse_at_start(&mut self, context: &ReplyContext, request: &Request<'_>, code: ErrorCode, text: &str) {
        let namespace = self.view.namespaces.all().find(request.scope().namespace);
        if !code.is_transient() && needs_bill(request, namespace.map(|one| one.metering).unwrap_or_default()) {
            let event = self.access.audit_event(&self.view, context.connection, request);
            self.access.audit_outcome(self.now, &event, Some(code));
        }
        self.reply_to(context).error(code, text);
    }

    /// Gives an admitted request a slot and `bytes` of the budget, and sends its parts. Returns false if it is refused
    /// instead.
    fn start(
        &mut self,
        now: Micros,
        context: &ReplyContext,
        request: Request<'_>,
        bytes: usize,
        audit: Option<Box<AuditEvent>>,
    ) -> bool {
        // The period is chosen once, here, so that all parts of the request use the same counters.
        let scope = match self.view.namespaces.counters_of(&request, || self.view.unix_time(self.now)) {
            Ok(counters) => counters,
            Err((code, text)) => {
                self.refuse_at_start(context, &request, code, text);
                return false;
            }
        };

        if !self.view.state.event_blocks().is_empty()
            && let Some(text) = self.view.block_on_events(self.now, &request, scope)
        {
            self.reply_to(context).error(ErrorCode::Unavailable, &text);
            return false;
        }

        let audit = match needs_bill(&request, scope.metering) {
            true => self.access.announce(self.now, &self.view, context.connection, &request, scope),
            false => audit,
        };

        // Each part carries the ticket, by which its answer finds the request.
        let ticket = self.in_flight.open(now);
        let window_bytes = if writes_keys(&request) { context.payload_bytes } else { 0 };
        let mut sender = self.router.sender(self.now, ticket);
        let viewer = || self.access.caller(self.now, &self.view, context.connection).viewer();
        let mut state = RequestState::start(&mut sender, &self.view, request, scope, viewer);
        let mut parts = sender.sent();

        // Some requests have sent no parts yet, or need a second deadline.
        match &mut state {
            &mut RequestState::AwaitsRound { ref mut kind, k, wants_parts } => {
                kind.is_translated = !context.is_framed;
                let member = Member { ticket, k, asker: Asker::Client { wants_parts } };
                self.top_rounds.join(self.now, &mut self.in_flight, &mut self.router, *kind, member);
                // The round stands for its parts.
                parts = 1;
            }
            RequestState::AwaitsZone(call) => {
                match self.zone_reads.as_mut().zip(call.missing_zone()) {
                    Some((reads, zone)) => reads.push((ticket, zone.to_owned())),
                    None => state = call.send(&mut self.router.sender(self.now, ticket), &self.view, None),
                }
                parts = 1;
            }
            // No query has a table.
            RequestState::Rankings(rankings) if parts == 0 => {
                self.in_flight.abandon(ticket);
                rankings.reply(&mut self.reply_to(context));
                return false;
            }
            RequestState::Scan(scan) if parts == 0 => {
                self.in_flight.abandon(ticket);
                scan.reply_empty(&mut self.reply_to(context));
                return false;
            }
            RequestState::Finalize(finalization) if finalization.seeks_lost_nodes() => {
                self.in_flight.add_deadline(ticket, self.now.plus(LOST_AFTER_MICROS));
            }
            _ => {}
        }

        // The request stays in its slot until its last part is answered, or it times out.
        let context = ReplyContext { charged_bytes: bytes, ..*context };
        let pending =
            Pending { context, state, audit, started: now, parts_outstanding: parts, redirects: BTreeMap::new() };
        self.in_flight.insert(ticket, pending, window_bytes);

        // A stalled shard must not fill the write window. The parts have not left yet, so they can still be
        // refused.
        if self.in_flight.has_stalled_shards() && window_bytes > 0 {
            for part in self.router.recall(parts, |part| self.in_flight.sheds(part, &context)) {
                self.merge(part.ticket, part.shard, PartResult::Refused { code: ErrorCode::Unavailable });
            }
        }
        true
    }

    /// Lets a round of another gateway join the open round of its kind. That gateway has checked its requests, and has
    /// reserved their memory.
    pub(super) fn join_passed_round(&mut self, passed: PassedRound) {
        let PassedRound { ticket: first, kind, k, since } = passed;
        if !self.in_flight.has_room(0) {
            let refusal = GatewayMessage::RoundEnded(first, RoundResult::refused(ErrorCode::Overloaded));
            return self.router.neighbours.send(first.origin.store, refusal);
        }

        // It takes a slot like a request, because the round's parts may carry its ticket.
        let ticket = self.in_flight.open(self.now);
        let member = Member { ticket, k, asker: Asker::Gateway(first) };
        self.top_rounds.join(self.now, &mut self.in_flight, &mut self.router, kind, member);
        let context = ReplyContext::new(since, ConnectionId::PASSED_ROUND, 0, FrameKind::TopK as u8, 0);
        let pending = Pending {
            context: ReplyContext { is_read: true, is_bulk: true, is_framed: !kind.is_translated, ..context },
            state: RequestState::AwaitsRound { kind, k, wants_parts: false },
            audit: None,
            started: self.now,
            parts_outstanding: 1,
            redirects: BTreeMap::new(),
        };
        self.in_flight.insert(ticket, pending, 0);
    }

    /// Starts the parked writes and TopK requests that fit now. Refuses requests that have waited too long.
    #[cold]
    pub(super) fn resume_with_room(&mut self) {
        // Expired writes go first, so that they take no room.
        for write in self.in_flight.expire_writes(self.now, self.timing, self.router.routes.map()) {
            self.resume(write);
        }
        while let Some(write) = self.in_flight.unpark_write() {
            self.resume(write);
        }
        while let Some(top) = self.in_flight.unpark_top(self.now) {
            self.resume(top);
        }
    }

    /// Starts or refuses a request that has left its queue.
    pub(super) fn resume(&mut self, Unparked { parked, refusal }: Unparked) {
        let context = parked.context;
        if let Some((code, text)) = refusal {
            return self.reply_to(&context).error(code, text);
        }

        // Nobody waits for a read whose connection has ended.
        if context.is_read && self.connections.get(context.connection).is_none() {
            return self.reply_to(&context).error(ErrorCode::Unavailable, ErrorCode::Unavailable.advice());
        }

        // A parked request is kept encoded. The clock may have been lost while it waited.
        match parked.decode() {
            Ok(request) if self.view.clock.is_none() && self.view.namespaces.needs_time(&request) => {
                self.in_flight.park(Queue::Clock, parked);
            }
            Ok(request) => _ = self.start(self.now, &context, request, context.charged_bytes, None),
            Err(error) => self.reply_to(&context).error(error.code, &error.text),
        }
    }

    /// Replies to a `Hello`. Returns the size of the reply: the map of a large cluster is large, and every client
    /// fetches it when it has changed.
    fn hello(&mut self, context: &ReplyContext, hello: &Hello<'_>, token: Option<Token>) -> usize {
        let before = self.connections.reply_bytes();
        let welcome = self.welcome(context.connection, hello, token);
        self.count_request(context);
        match welcome {
            Ok(welcome) => self.reply_to(context).send(|encoder, out, id| encoder.welcome(out, id, &welcome)),
            Err(Denial { code, text }) => self.reply_to(context).closing(true).error(code, &text),
        }
        self.connections.reply_bytes() - before
    }

    fn welcome(
        &mut self,
        connection: ConnectionId,
        hello: &Hello<'_>,
        token: Option<Token>,
    ) -> Result<Welcome, Denial> {
        let config = &self.view.config;

        // A client of another version or another cluster is refused before its login is checked.
        if hello.protocol_min > PROTOCOL_VERSION || hello.protocol_max < PROTOCOL_VERSION {
            let min = hello.protocol_min;
            let max = hello.protocol_max;
            let text = format!(
                "the client supports protocol versions {min} to {max}, the server only {PROTOCOL_VERSION}; upgrade \
                 the older side"
            );
            return Err(Denial { code: ErrorCode::Unsupported, text });
        }
        if hello.cluster_id.is_some_and(|cluster| cluster != config.cluster) {
            let text = format!("this node belongs to cluster {:032x}; check the address", config.cluster.0);
            return Err(Denial { code: ErrorCode::Unsupported, text });
        }

        // Another user must not be able to hide its load behind the console's name.
        let mut is_console = hello.client_name == CONSOLE_CLIENT_NAME && !self.is_logged_in(connection);
        if let Some(token) = token {
            let user = self.view.authenticate(token);
            is_console &= user.as_ref().is_ok_and(|user| user.name == OPERATOR);
            self.set_user(connection, user)?;
        }
        if is_console {
            self.connections.meter.add_console(connection);
        }

        let config = &self.view.config;
        let state = self.connections.open(connection);
        state.routes_seen = self.router.routes.changes;
        let mut welcome = Welcome {
            protocol: PROTOCOL_VERSION,
            server_version: env!("CARGO_PKG_VERSION").to_string(),
            cluster_id: config.cluster,
            node: config.node,
            routing_seed: 0,
            map_epoch: self.router.routes.map().epoch(),
            stores: Vec::new(),
            shards: Vec::new(),
        };

        // A new node has no login, and needs no map.
        if !config.requires_login || self.is_logged_in(connection) {
            welcome.routing_seed = config.founding_map.routing_seed;
            welcome.stores.clone_from(&config.addresses);
            welcome.shards = self.router.routes.ranges();
            self.router.look_up_for_clients(self.now, &self.view.state);
        }
        Ok(welcome)
    }
}

fn keys_of(request: &Request<'_>) -> u32 {
    keys_in(request).map_or(0, |keys| keys.len() as u32)
}

/// See [`RequestInfo::reads`](super::RequestInfo::reads).
#[inline]
fn reads_of(request: &Request<'_>) -> u32 {
    match request {
        Request::Get(get) => get.keys.len() as u32,
        Request::Call(AnyControl::ReadRankings(call)) => call.queries.len() as u32,
        Request::TopK { .. } | Request::TopRecent { .. } | Request::Scan { .. } => 1,
        Request::Call(AnyControl::ReadRows(_)) => 1,
        _ => 0,
    }
}

#[inline]
fn keys_in<'a>(request: &'a Request<'_>) -> Option<&'a Keys<'a>> {
    match request {
        Request::Increment(increment) => Some(&increment.keys),
        Request::Operate(operate) => Some(&operate.keys),
        Request::Get(get) => Some(&get.keys),
        _ => None,
    }
}

/// Whether a request reads rows in the order of their counts. Such a read can wait for memory.
fn is_top(request: &Request<'_>) -> bool {
    matches!(
        request,
        Request::TopK { .. }
            | Request::TopRecent { .. }
            | Request::Call(AnyControl::ReadRows(_) | AnyControl::ReadRankings(_))
    )
}

/// Whether a request goes through the write queue.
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
