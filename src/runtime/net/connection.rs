//! One client connection: the replies it still has to send, its timeouts, and whether it may be read.

mod memory;
mod stop;

use std::net::{Shutdown, SocketAddr};

use super::account::{RoomWait, UNLIMITED};
use super::buffered_socket::{BufferedSocket, Received};
use super::last_pipeline::{ClientWrite, LastPipeline};
use super::partial_frames::PartialFrame;
use super::redis_front::{self, RedisFront};
use super::undelivered::Undelivered;
use crate::gateway::{ClientOrigin, ConnectionId, Gateway, Unencoded};
use crate::redis;
use crate::runtime::config::ClientLimits;
use crate::tls::Acceptor;
use crate::types::ids::Micros;
use crate::types::limits::{
    BEFORE_LOGIN_BYTES_MAX, CONNECTION_REPLY_BYTES_MAX, CONNECTION_REQUEST_BYTES_MAX, CONNECTION_REQUESTS_MAX,
    CONNECTION_SEND_BYTES_MAX, REDIS_REPLY_BYTES_MAX,
};
use crate::wire::frame::Decoder;

/// Why a node with a copied data directory refuses a client.
pub(super) const UNCONFIRMED_COPY: &str =
    "this node waits until others confirm its copied data directory; connect to another node, and see `dkc status`";
/// How long a refused connection without TLS may take for a request, if the reserve for such connections is low.
const LOW_RESERVE_TIMEOUT_MICROS: u64 = 1_000_000;
/// A node that is cut off closes a Redis connection after this pause. Before that, more of a pipeline may come, and
/// a library that loses its connection sends the whole pipeline again. So a client that never pauses is never closed.
const DISMISSAL_PAUSE_MICROS: u64 = 100_000;

/// The state of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectionPhase {
    /// Requests are received.
    Open,
    /// The client has closed its side. Its earlier requests are still answered.
    Finishing,
    /// The server closes it, once all earlier requests are answered. Further input is discarded.
    Closing,
    /// The socket has failed, or the server has given the connection up: nothing more can be sent.
    Broken,
}

/// Which timeout has passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timeout {
    Hello,
    /// The client of a secure port has not logged in.
    Login,
    Frame,
    Reply,
    Idle,
    /// A Redis client must not wait longer for an answer.
    Answer,
    /// The node is cut off, and has answered all commands of a Redis client.
    Dismissal,
}

pub(super) struct Connection {
    pub(super) state: ConnectionPhase,
    /// Requests that the gateway has not answered yet, and the bytes that they hold there.
    pub(super) waiting: usize,
    pub(super) waiting_bytes: usize,
    /// Backpressure: the limit of these bytes, as of the last visit.
    pub(super) waiting_bytes_max: usize,
    /// Backpressure: the limit of queued replies, if it speaks the Redis protocol and has logged in.
    pub(super) redis_reply_bytes_max: usize,
    /// What it was last charged in the node's memory account.
    pub(super) charged_bytes: usize,
    pub(super) charged_commands: usize,
    /// Backpressure: its share of that account, as of the last visit or review.
    pub(super) share_bytes: usize,
    /// The room that it was given for its incomplete request, or its wait for that.
    pub(super) granted_bytes: usize,
    pub(super) room_wait: Option<RoomWait>,
    /// Whether its Redis commands are refused unread while there is no room for their replies.
    pub(super) is_shedding: bool,
    /// The bytes of a refused frame that have not arrived yet.
    pub(super) skipped_bytes: usize,
    /// Backpressure: whether requests are left unread because a limit is reached. When that changes, the connection is
    /// queued again.
    pub(super) throttled: bool,
    /// Whether the connection is listed to be flushed at the end of the turn.
    pub(super) dirty: bool,
    /// Whether it is queued as a deferred connection.
    pub(super) is_deferred: bool,
    /// Until when it is served after light clients.
    pub(super) heavy_until: Micros,
    /// The time of the last visit, if requests other than long reads have used up its share.
    pub(super) unread_since: Option<Micros>,
    /// Bytes that were received, and are only part of a frame, or were not taken because a limit was reached.
    pub(super) unfinished: PartialFrame,
    /// When the store checks it for a timeout.
    pub(super) check_at: Option<Micros>,
    /// Whether the last check found a timeout. The next one closes the connection.
    pub(super) was_late: bool,
    /// Whether any frame was taken. The first must be a hello, or the gateway closes the connection.
    pub(super) has_spoken: bool,
    /// Whether the port is secure, and the client has not logged in yet.
    pub(super) awaits_login: bool,
    /// Whether the port is open, or the client has ever logged in. Only then can it have counted anything.
    pub(super) was_admitted: bool,
    /// The client's address.
    pub(super) address: SocketAddr,
    pub(super) accepted_at: Micros,
    /// When it was accepted, the last frame was taken or discarded, or the last reply was sent.
    pub(super) active_at: Micros,
    /// When the first byte of the current, incomplete frame arrived.
    frame_since: Option<Micros>,
    /// When the socket was last read.
    read_at: Micros,
    /// Set while the kernel has not taken all replies.
    undelivered: Option<Undelivered>,
    /// The socket, and the queued replies.
    socket: BufferedSocket,
    pub(super) protocol: Protocol,
    /// There is no place for it. Its first request is told so, unless it only reads the status (`clients/refusal.rs`).
    pub(super) is_refused: bool,
    /// It is refused because the node is an unconfirmed copy.
    pub(super) meets_copy: bool,
    /// It was refused while the reserve was low, so it has to give its place back soon.
    pub(super) has_short_timeout: bool,
    /// The requests that were taken although it is refused.
    pub(super) status_requests: u8,
    /// Whether a Redis client has sent its last byte. The connection stays open until its commands are answered.
    has_input_ended: bool,
    /// What was taken of a Redis client's current write.
    write: ClientWrite,
    /// Until when more of its pipeline may come.
    pipeline_until: Micros,
    /// Set while a stopping server waits for the end of that pipeline.
    last_pipeline: Option<Box<LastPipeline>>,
}

/// What a client speaks.
pub(super) enum Protocol {
    /// It has not said enough to tell.
    Unknown,
    /// A TLS handshake is under way. After it, the protocol is unknown again.
    Handshake {
        /// Whether the connection waits for its turn.
        is_queued: bool,
    },
    /// Plain text on a secure port. Every request is refused.
    Refused {
        is_redis: bool,
    },
    /// Frames, as `schema/README.md` describes them.
    Frames,
    Redis(Box<redis::Session>),
}

impl Connection {
    pub(super) fn new(now: Micros, socket: BufferedSocket, address: SocketAddr, awaits_login: bool) -> Connection {
        Connection {
            state: ConnectionPhase::Open,
            waiting: 0,
            waiting_bytes: 0,
            waiting_bytes_max: CONNECTION_REQUEST_BYTES_MAX,
            redis_reply_bytes_max: REDIS_REPLY_BYTES_MAX,
            charged_bytes: 0,
            charged_commands: 0,
            share_bytes: UNLIMITED,
            granted_bytes: 0,
            room_wait: None,
            is_shedding: false,
            skipped_bytes: 0,
            throttled: false,
            dirty: false,
            is_deferred: false,
            heavy_until: Micros(0),
            unread_since: None,
            unfinished: PartialFrame::Nothing,
            check_at: None,
            was_late: false,
            has_spoken: false,
            awaits_login,
            was_admitted: !awaits_login,
            address,
            accepted_at: now,
            active_at: now,
            frame_since: None,
            read_at: now,
            undelivered: None,
            socket,
            protocol: Protocol::Unknown,
            is_refused: false,
            meets_copy: false,
            has_short_timeout: false,
            status_requests: 0,
            has_input_ended: false,
            write: ClientWrite::default(),
            pipeline_until: Micros(0),
            last_pipeline: None,
        }
    }

    /// Bytes of replies that are queued.
    pub(super) fn reply_bytes(&self) -> usize {
        self.socket.waiting_bytes()
    }

    /// The length of its queue, which keeps sent replies for a while.
    pub(super) fn queue_bytes(&self) -> usize {
        self.socket.queue_bytes()
    }

    /// Gives the connection up, and frees its queue.
    pub(super) fn abort(&mut self) {
        self.state = ConnectionPhase::Broken;
        self.socket.drop_queue();
        self.take_input();
    }

    /// Whether another request may be taken.
    pub(super) fn has_room(&self) -> bool {
        let reply_bytes_max = match &self.protocol {
            // Errors for shed commands take no memory until the kernel has room for them.
            Protocol::Redis(session) if session.owes_refusals() => return self.queue_bytes() == 0,
            _ if self.awaits_login => BEFORE_LOGIN_BYTES_MAX,
            // Many Redis libraries read nothing until they have sent their whole pipeline.
            Protocol::Redis(_) => self.redis_reply_bytes_max,
            _ => CONNECTION_REPLY_BYTES_MAX,
        };
        // A closing session takes no further command, but has to run until it has written its last reply.
        self.waiting < CONNECTION_REQUESTS_MAX
            && self.waiting_bytes < self.waiting_bytes_max
            && (self.queue_bytes() < reply_bytes_max.min(self.share_bytes) || self.is_ending())
    }

    /// Whether a throttled connection can go on. If not, it is checked again when an answer comes or replies are sent.
    pub(super) fn may_resume(&self) -> bool {
        let is_blocked =
            matches!(&self.protocol, Protocol::Redis(session) if session.is_waiting() && !session.is_ready());
        self.has_room() && !is_blocked && self.room_wait.is_none()
    }

    /// The next timeout of this connection, if nothing happens before, and which one it is.
    pub(super) fn next_timeout(&self, limits: &ClientLimits) -> Option<(Micros, Timeout)> {
        if self.is_refused && self.state == ConnectionPhase::Open {
            // A TLS handshake takes round trips and CPU time. The gateway limits the time of a status request.
            let uses_tls = self.is_encrypted() || matches!(self.protocol, Protocol::Handshake { .. });
            let due = match uses_tls {
                true => self.accepted_at.plus(limits.hello_micros),
                false if self.has_short_timeout => self.active_at.plus(LOW_RESERVE_TIMEOUT_MICROS),
                false => self.active_at.plus(limits.hello_micros),
            };
            return (self.waiting == 0).then_some((due, Timeout::Idle));
        }

        let is_open = self.state == ConnectionPhase::Open;
        let redis = if let Protocol::Redis(session) = &self.protocol { Some(session) } else { None };
        let frame_since = if is_open { self.frame_since } else { None };
        let owes_nothing =
            self.waiting == 0 && frame_since.is_none() && self.undelivered.is_none() && self.room_wait.is_none();
        let silence = match (is_open, self.has_spoken) {
            (true, _) if self.awaits_login => Some((self.accepted_at.plus(limits.hello_micros), Timeout::Login)),
            // Reading slowly must not extend the time without a login.
            (false, _) if self.awaits_login && self.undelivered.is_some() => {
                Some((self.accepted_at.plus(limits.hello_micros), Timeout::Reply))
            }
            // Pools of connections are silent at first. When places run short, the oldest silent connection goes.
            (true, false) => frame_since.map(|since| (since.plus(limits.hello_micros), Timeout::Hello)),
            // Pools of Redis clients are silent for hours.
            (true, true) if owes_nothing && redis.is_none() => {
                limits.idle_micros.map(|idle| (self.active_at.plus(idle), Timeout::Idle))
            }
            _ => None,
        };

        let frame = frame_since.map(|since| (since.plus(limits.frame_micros), Timeout::Frame));
        let reply = self.undelivered.map(|undelivered| (undelivered.deadline(limits.reply_micros), Timeout::Reply));
        let answer = redis.and_then(|session| session.deadline()).map(|due| (due, Timeout::Answer));

        // The dismissal of a Redis client waits until nothing is left to read or to send.
        let has_more =
            || self.throttled || self.is_deferred || self.reply_bytes() > 0 || !self.unfinished.bytes().is_empty();
        let is_dismissed = is_open && redis.is_some_and(|session| session.is_dismissed()) && !has_more();
        let dismissal = is_dismissed.then(|| (self.active_at.plus(DISMISSAL_PAUSE_MICROS), Timeout::Dismissal));

        [silence, frame, reply, answer, dismissal].into_iter().flatten().min_by_key(|(due, _)| *due)
    }

    /// Finds out whether a client with unsent replies has read any. Call it before acting on [`Timeout::Reply`].
    pub(super) fn poll_undelivered(&mut self, now: Micros) {
        if let Some(undelivered) = &mut self.undelivered {
            undelivered.poll(now, self.socket.unacknowledged_bytes());
        }
    }

    /// The size of the incomplete request at which reading has stopped.
    pub(super) fn partial_bytes(&self) -> usize {
        self.frame_since.map_or(0, |_| self.unfinished.bytes().len())
    }

    /// A frame was taken. It holds this many bytes until it is answered.
    pub(super) fn frame_taken(&mut self, now: Micros, held: usize) {
        self.waiting_bytes += held;
        self.has_spoken = true;
        self.active_at = now;
        self.frame_since = None;
        self.granted_bytes = 0;
    }

    /// All complete frames were taken; part of another may be left. A request that is skipped leaves no part, but is
    /// incomplete all the same.
    pub(super) fn no_frame_left(&mut self, now: Micros, is_part_left: bool) {
        let is_incomplete = is_part_left
            || self.skipped_bytes > 0
            || matches!(&self.protocol, Protocol::Redis(session) if session.is_skipping());
        self.frame_since = is_incomplete.then(|| self.frame_since.unwrap_or(now));
        self.read_at = now;
    }

    /// A limit is reached, so no more frames are read. The client cannot be late with a frame meanwhile.
    pub(super) fn throttle(&mut self) {
        self.throttled = true;
        self.frame_since = None;
    }

    /// Its commands are no longer refused unread. The next flush finds out whether it can go on.
    pub(super) fn end_shedding(&mut self) {
        self.is_shedding = false;
        self.throttle();
    }

    /// Whether it takes no further request.
    pub(super) fn is_ending(&self) -> bool {
        self.state != ConnectionPhase::Open
            || matches!(&self.protocol, Protocol::Redis(session) if session.is_closing())
    }

    /// Whether the connection can be freed.
    pub(super) fn is_over(&self) -> bool {
        match self.state {
            ConnectionPhase::Open => false,
            // A Redis session has answered the requests that are still waiting, because they took too long.
            ConnectionPhase::Finishing | ConnectionPhase::Closing => {
                (self.waiting == 0 || matches!(self.protocol, Protocol::Redis(_))) && self.reply_bytes() == 0
            }
            ConnectionPhase::Broken => true,
        }
    }

    /// It is known now what the client speaks. A Redis client without a place is told so at once.
    pub(super) fn begin(&mut self, id: ConnectionId, is_redis: bool) {
        self.protocol = if is_redis { Protocol::Redis(Box::new(redis::Session::new(id.0))) } else { Protocol::Frames };
        if self.is_refused && is_redis {
            self.state = ConnectionPhase::Closing;
            let error = match self.meets_copy {
                true => ["-UNAVAILABLE ", UNCONFIRMED_COPY, "\r\n"].concat(),
                false => "-ERR max number of clients reached\r\n".to_owned(),
            };
            self.replies().extend_from_slice(error.as_bytes());
        }
    }

    /// Whether the connection uses TLS.
    pub(super) fn is_encrypted(&self) -> bool {
        self.socket.is_encrypted()
    }

    /// What the gateway has to know of the connection.
    pub(super) fn origin(&self) -> ClientOrigin {
        ClientOrigin { address: self.address.to_string(), is_encrypted: self.is_encrypted() }
    }

    /// One step of the TLS handshake. The first one takes the bytes in `decoder`; the last one may leave plaintext
    /// there. False if nothing has arrived.
    pub(super) fn shake_hands(&mut self, acceptor: &Acceptor, decoder: &mut Decoder) -> bool {
        let received =
            if self.is_encrypted() { self.socket.receive(decoder) } else { self.socket.accept_tls(acceptor, decoder) };
        match received {
            Received::Nothing => return false,
            Received::Some if self.socket.is_handshaking() => {}
            Received::Some => self.protocol = Protocol::Unknown,
            Received::End | Received::Broken => {
                let error = self.socket.tls_error().map(ToString::to_string);
                tracing::debug!(address = %self.address, error, "the TLS handshake of a client has failed");
                self.state = ConnectionPhase::Broken;
            }
        }
        true
    }

    /// Whether the connection broke during its TLS handshake. A health check may close it right after the handshake.
    pub(super) fn has_failed_handshake(&self) -> bool {
        self.state == ConnectionPhase::Broken && self.socket.is_handshaking()
    }

    /// Whether the client has sent anything yet.
    pub(super) fn has_received(&self, decoder: &Decoder) -> bool {
        !(matches!(self.protocol, Protocol::Unknown) && decoder.is_empty())
    }

    /// The session of a Redis client, and the queue for its replies. Call [`Connection::pass_on_replies`] after writing
    /// to it.
    pub(super) fn redis(&mut self) -> Option<(&mut redis::Session, &mut Vec<u8>)> {
        let Protocol::Redis(session) = &mut self.protocol else { return None };
        Some((session, self.last_pipeline.as_mut().map_or(self.socket.queue(), |last| &mut last.withheld)))
    }

    /// Adds what a Redis session has counted to the load of its user, and to the node's refused commands.
    #[inline]
    pub(super) fn report_load(&mut self, id: ConnectionId, gateway: &mut Gateway, front: &RedisFront) {
        if let Protocol::Redis(session) = &mut self.protocol {
            gateway.add_load(id, session.take_load());
            front.take_refused(session);
        }
    }

    /// Tells the session of a Redis client something, and has the connection queued if the session can then go on.
    /// False for other clients.
    pub(super) fn tell_session(&mut self, tell: impl FnOnce(&mut redis::Session, &mut Vec<u8>)) -> bool {
        let Some((session, out)) = self.redis() else { return false };
        tell(session, out);
        if session.is_ready() {
            self.throttle();
        }
        self.pass_on_replies();
        true
    }

    /// Queues an answer of the gateway.
    pub(super) fn reply(&mut self, now: Micros, frame: &[u8]) {
        if !self.tell_session(|session, out| session.answered(now, frame, out)) {
            self.replies().extend_from_slice(frame);
        }
    }

    /// Queues an answer of the gateway that has no frame.
    pub(super) fn reply_unencoded(&mut self, now: Micros, request_id: u64, reply: &Unencoded) {
        self.tell_session(|session, out| redis_front::deliver(session, now, request_id, reply, out));
    }

    /// The queue for replies.
    pub(super) fn replies(&mut self) -> &mut Vec<u8> {
        self.socket.queue()
    }

    /// Commands of a Redis client were taken. It may read replies only after it has sent everything.
    pub(super) fn note_progress(&mut self, now: Micros) {
        self.undelivered = self.undelivered.map(|_| Undelivered::new(now));
        self.frame_taken(now, 0);
    }

    /// Receives a small request now, for the next [`Connection::receive`]. Not before the client has spoken: until then
    /// its socket may move to another store.
    pub(super) fn receive_ahead(&mut self) {
        if self.state == ConnectionPhase::Open && self.has_spoken {
            self.socket.receive_ahead();
        }
    }

    /// Receives once. False if there is nothing now; then the connection becomes ready when there is.
    pub(super) fn receive(&mut self, decoder: &mut Decoder, bytes_max: usize) -> bool {
        let received =
            if self.has_input_ended { Received::End } else { self.socket.receive_at_most(decoder, bytes_max) };
        match received {
            Received::Nothing => return false,
            Received::Some => {}
            Received::End | Received::Broken if self.redis().is_some_and(|(session, _)| session.is_waiting()) => {
                self.has_input_ended = true;
                self.throttled = true;
                return false;
            }
            Received::End => self.state = ConnectionPhase::Finishing,
            Received::Broken => self.state = ConnectionPhase::Broken,
        }
        true
    }

    /// Whether the client of a closing connection still sends. It may read only after it has sent everything.
    pub(super) fn has_input_to_discard(&self) -> bool {
        self.state == ConnectionPhase::Closing && self.socket.has_input()
    }

    /// Discards about `bytes_max` bytes of input at most. Returns their number.
    #[cold]
    pub(super) fn discard(&mut self, now: Micros, bytes_max: usize) -> usize {
        let (received, bytes) = self.socket.discard(bytes_max);
        if bytes > 0 {
            self.active_at = now;
        }
        match received {
            Received::Nothing | Received::Some => {}
            Received::End => self.state = ConnectionPhase::Finishing,
            Received::Broken => self.state = ConnectionPhase::Broken,
        }
        bytes
    }

    /// Sends as much as the kernel takes now, up to [`CONNECTION_SEND_BYTES_MAX`]. False if it might take more at once;
    /// otherwise the connection becomes ready when it takes more.
    pub(super) fn send(&mut self, now: Micros) -> bool {
        self.pass_on_replies();
        let waiting = self.reply_bytes();

        let sent =
            if self.state == ConnectionPhase::Broken { Ok(true) } else { self.socket.send(CONNECTION_SEND_BYTES_MAX) };
        match (&sent, &self.protocol) {
            (Ok(_), _) => {}
            // The client has gone, but its commands are still read and applied. If the failure was temporary, later
            // replies must not take the place of those that are lost. The shutdown fails only if none can be sent.
            (Err(_), Protocol::Redis(_)) => {
                self.socket.drop_queue();
                let _ = self.socket.stream().shutdown(Shutdown::Write);
            }
            (Err(_), _) => self.state = ConnectionPhase::Broken,
        }

        // Only an empty queue keeps a little memory for the next replies, and only while the account is not short.
        if self.queue_bytes() > 0 || self.share_bytes != UNLIMITED {
            self.socket.shrink_queue();
        }
        if self.is_shedding && self.reply_bytes() < waiting {
            self.end_shedding();
        }

        // The timeout for replies begins again whenever the client reads.
        if self.reply_bytes() == 0 {
            self.active_at = if waiting > 0 { now } else { self.active_at };
            self.undelivered = None;
        } else if self.reply_bytes() < waiting || self.undelivered.is_none() {
            self.undelivered = Some(Undelivered::new(now));
        }
        sent.unwrap_or(true)
    }

    #[cfg(test)]
    pub(super) fn socket(&self) -> &BufferedSocket {
        &self.socket
    }

    /// The socket alone.
    pub(super) fn into_socket(self) -> BufferedSocket {
        self.socket
    }
}
