//! Client connections after `Hello`, and the replies that wait for the runtime.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::ops::Range;
use std::sync::Arc;

use super::ConnectionId;
use super::fair_shares::FairShares;
use super::output::{GatewayOutput, ReplyFrame, RequestInfo, Unencoded};
use super::user_load::LoadMeter;
use crate::gateway::MeteringCounts;
use crate::sessions::registry::Registered;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{Micros, SessionId};
use dkc_types::limits::{CONNECTION_SESSIONS_MAX, SESSION_EVICTABLE_MICROS};
use dkc_types::load::Load;
use dkc_types::window::weight_of;
use dkc_wire::client::Encoder;

/// Shortest time between two notices to a connection that the map has changed. After each one the client fetches the
/// whole map, which is large in a large cluster.
const MAP_NOTICE_MICROS_MIN: u64 = 1_000_000;

/// Everything about a request except its content. It stays with the request until the reply.
#[derive(Clone, Copy)]
pub(crate) struct ReplyContext {
    pub(crate) connection: ConnectionId,
    pub(crate) id: u64,
    pub(crate) payload_bytes: usize,
    /// Its share of the byte budget, which the reply releases. 0 until it is started or parked.
    pub(crate) charged_bytes: usize,
    /// Whether the request came in a frame of the client, and so gets one.
    pub(crate) is_framed: bool,
    /// Whether the gateway counts it for its user. A Redis session counts its commands itself.
    pub(crate) is_metered: bool,
    /// Whether it changes nothing. False until it is admitted.
    pub(crate) is_read: bool,
    /// Its class (`classes.rs`). False until it is admitted.
    pub(crate) is_bulk: bool,
    /// What it counts against the share of its connection, until the reply.
    pub(crate) weight: u32,
    pub(crate) info: RequestInfo,
}

impl ReplyContext {
    #[inline]
    pub(crate) fn new(now: Micros, connection: ConnectionId, id: u64, kind: u8, payload_bytes: usize) -> ReplyContext {
        let info = RequestInfo::new(kind, 0, now);
        ReplyContext {
            connection,
            id,
            payload_bytes,
            charged_bytes: 0,
            is_framed: true,
            is_metered: false,
            is_read: false,
            is_bulk: false,
            weight: 0,
            info,
        }
    }
}

/// The connections, and their replies since the last [`GatewayOutput`].
pub(crate) struct Connections {
    states: BTreeMap<ConnectionId, ConnectionState>,
    pub(super) shares: FairShares,
    pub(super) meter: LoadMeter,
    pub(super) metering_counts: MeteringCounts,
    /// How many more bytes of replies this turn may make (`pacing.rs`).
    pub(super) turn_bytes_left: usize,
    encoder: Encoder,
    bytes: Vec<u8>,
    unencoded: Vec<(u64, Unencoded)>,
    frames: Vec<ReplyFrame>,
}

impl Connections {
    pub(crate) fn new() -> Connections {
        Connections {
            states: BTreeMap::new(),
            shares: FairShares::default(),
            meter: LoadMeter::new(Arc::default()),
            metering_counts: MeteringCounts::default(),
            turn_bytes_left: usize::MAX,
            encoder: Encoder::new(),
            bytes: Vec::new(),
            unencoded: Vec::new(),
            frames: Vec::new(),
        }
    }

    /// Whether a connection has requests in flight.
    pub(crate) fn is_waiting(&self, connection: ConnectionId) -> bool {
        self.get(connection).is_some_and(|state| state.weight > 0)
    }

    /// Whether a request is for a Redis client, here or at the gateway that has passed its round.
    pub(crate) fn is_translated(&self, context: &ReplyContext) -> bool {
        match context.connection {
            ConnectionId::PASSED_ROUND => !context.is_framed,
            connection => self.get(connection).is_some_and(|state| state.is_translated),
        }
    }

    /// Adds a connection, unless it is known.
    pub(crate) fn open(&mut self, connection: ConnectionId) -> &mut ConnectionState {
        self.states.entry(connection).or_default()
    }

    pub(crate) fn remove(&mut self, connection: ConnectionId) {
        self.meter.log_out(connection);
        if let Some(ConnectionState { mut weight, .. }) = self.states.remove(&connection) {
            let all = weight;
            self.shares.remove(&mut weight, all);
        }
    }

    /// Counts a request until its reply. Returns whether its connection has more than its share in flight.
    #[inline]
    pub(crate) fn add_request(&mut self, context: &mut ReplyContext) -> bool {
        let Some(state) = self.states.get_mut(&context.connection) else { return false };
        context.weight = weight_of(context.info.keys, context.payload_bytes);
        self.shares.add(&mut state.weight, context.weight)
    }

    #[inline]
    pub(crate) fn get(&self, connection: ConnectionId) -> Option<&ConnectionState> {
        self.states.get(&connection)
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, connection: ConnectionId) -> Option<&mut ConnectionState> {
        self.states.get_mut(&connection)
    }

    pub(crate) fn encoder(&mut self) -> &mut Encoder {
        &mut self.encoder
    }

    pub(crate) fn frames(&mut self) -> &mut [ReplyFrame] {
        &mut self.frames
    }

    pub(crate) fn reply_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Exchanges the replies for the empty buffers of an output.
    #[inline]
    pub(crate) fn swap_replies(&mut self, output: &mut GatewayOutput) {
        mem::swap(&mut self.bytes, &mut output.bytes);
        mem::swap(&mut self.unencoded, &mut output.unencoded);
        mem::swap(&mut self.frames, &mut output.frames);
    }

    /// Begins a reply. `map_changes` is `Routes::changes`.
    #[inline]
    pub(crate) fn responder<'a>(
        &'a mut self,
        now: Micros,
        map_changes: u64,
        context: &'a ReplyContext,
    ) -> Responder<'a> {
        Responder { connections: self, context, now, map_changes, close: false }
    }
}

/// Writes the reply to one request.
pub(crate) struct Responder<'a> {
    pub(crate) context: &'a ReplyContext,
    connections: &'a mut Connections,
    now: Micros,
    map_changes: u64,
    close: bool,
}

impl Responder<'_> {
    /// Sets whether the connection is closed after the reply.
    pub(crate) fn closing(&mut self, close: bool) -> &mut Self {
        self.close = close;
        self
    }

    /// The request's connection, unless it has ended.
    #[inline]
    pub(crate) fn connection(&mut self) -> Option<&mut ConnectionState> {
        self.connections.get_mut(self.context.connection)
    }

    /// The counts of the request's user, to add its refusals.
    pub(crate) fn load(&mut self) -> Option<&mut Load> {
        if self.context.is_metered { self.connections.meter.of(self.context.connection) } else { None }
    }

    pub(crate) fn metering_counts(&mut self) -> &mut MeteringCounts {
        &mut self.connections.metering_counts
    }

    /// Gives the request's weight back to its connection. Returns the connection, unless it has ended.
    #[inline]
    fn end_request(&mut self) -> Option<&mut ConnectionState> {
        let state = self.connections.states.get_mut(&self.context.connection)?;
        let weight = self.context.weight.min(state.weight);
        self.connections.shares.remove(&mut state.weight, weight);
        Some(state)
    }

    /// Encodes the reply, after a notice if the client's map is outdated. `encode` gets the request's id.
    pub(crate) fn send(&mut self, encode: impl FnOnce(&mut Encoder, &mut Vec<u8>, u64)) {
        let now = self.now;
        let map_changes = self.map_changes;
        let is_notice_due = self.end_request().is_some_and(|state| state.take_map_notice(now, map_changes));
        let Connections { encoder, bytes, frames, turn_bytes_left, .. } = &mut *self.connections;
        if is_notice_due {
            let start = bytes.len();
            encoder.map_changed(bytes);
            let notice = frame(self.context, start..bytes.len());
            frames.push(ReplyFrame { answers: false, asked: RequestInfo::default(), released: 0, ..notice });
        }

        let start = bytes.len();
        encode(encoder, bytes, self.context.id);
        *turn_bytes_left = turn_bytes_left.saturating_sub(bytes.len() - start);
        frames.push(ReplyFrame { close: self.close, ..frame(self.context, start..bytes.len()) });
    }

    #[inline]
    pub(crate) fn send_unencoded(&mut self, reply: Unencoded) {
        self.end_request();
        let Connections { unencoded, frames, turn_bytes_left, .. } = &mut *self.connections;
        *turn_bytes_left = turn_bytes_left.saturating_sub(reply.bytes(self.context.info.keys));
        frames.push(ReplyFrame { unencoded: Some(unencoded.len() as u32), ..frame(self.context, 0..0) });
        unencoded.push((self.context.id, reply));
    }

    pub(crate) fn error(&mut self, code: ErrorCode, text: &str) {
        let keys = self.context.info.keys as usize;
        if let Some(load) = self.load() {
            load.note(code, keys);
        }
        self.send(|encoder, out, id| encoder.error(out, id, code, text));
        self.connections.frames.last_mut().expect("just sent").refused = Some(code);
    }

    /// Sends an error that belongs to no request, and closes the connection.
    pub(crate) fn frame_error(&mut self, code: ErrorCode, text: &str) {
        self.closing(true).error(code, text);
        self.connections.frames.last_mut().expect("just sent").answers = false;
    }
}

#[inline]
fn frame(context: &ReplyContext, range: Range<usize>) -> ReplyFrame {
    let ReplyContext { connection, info: asked, charged_bytes: released, .. } = *context;
    ReplyFrame { connection, range, unencoded: None, answers: true, asked, refused: None, released, close: false }
}

/// The state of a connection. It limits how many sessions the connection may open: a client that opened one for each
/// request would leave no room for other clients.
#[derive(Default)]
pub(crate) struct ConnectionState {
    /// Whether the client speaks the Redis protocol.
    pub(crate) is_translated: bool,
    /// The weight of its requests in flight (`classes.rs`).
    weight: u32,
    /// The value of `Routes::changes` when the client last got the map of shards, or was told to fetch it again.
    pub(crate) routes_seen: u64,
    /// The earliest time of the next notice that the map has changed.
    next_map_notice: Micros,
    /// Requests in flight that open a session.
    pub(crate) opening: usize,
    /// Sessions that were opened since `since`, and not closed.
    open: BTreeSet<SessionId>,
    since: Micros,
}

impl ConnectionState {
    /// Whether the client is told now that the map has changed. If it is too early, a later reply brings the notice.
    #[inline]
    fn take_map_notice(&mut self, now: Micros, changes: u64) -> bool {
        let is_due = self.routes_seen != changes && self.next_map_notice <= now;
        if is_due {
            self.routes_seen = changes;
            self.next_map_notice = now.plus(MAP_NOTICE_MICROS_MIN);
        }
        is_due
    }

    /// Counts a request that opens a session. False if the connection may not open another one. Sessions opened
    /// long ago do not count: the server may end them to make room.
    pub(crate) fn begin_opening(&mut self, now: Micros) -> bool {
        if self.since.plus(SESSION_EVICTABLE_MICROS) <= now {
            self.since = now;
            self.open.clear();
        }
        let has_room = self.open.len() + self.opening < CONNECTION_SESSIONS_MAX as usize;
        self.opening += usize::from(has_room);
        has_room
    }

    /// The registry has opened a session for this connection, or has closed the session `closes`.
    pub(crate) fn registered(&mut self, closes: Option<SessionId>, registered: Registered) {
        match (registered, closes) {
            (Registered::Opened { session, .. }, _) => {
                self.open.insert(session);
            }
            (Registered::Closed, Some(session)) => {
                self.open.remove(&session);
            }
            _ => {}
        }
    }
}
