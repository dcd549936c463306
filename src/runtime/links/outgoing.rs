//! A connection to another store, and its states.
//!
//! ```text
//! resting ──something to send──► dialling ──connected──► greeting ──welcome──► open
//!    ▲                              │                       │                    │ breaks
//!    └────── refused, timed out ────┴───────────────────────┘                    └──► dialling, then resting
//! ```

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use super::dialler::Dialler;
use super::handshake::{Greeter, LinkError};
use super::peer_addresses::PeerAddresses;
use super::pings::Pings;
use super::transport::{FrameReceiver, LinkEvent, set_options};
use crate::peer_wire::{Encoder, PeerFrame, decode};
use crate::runtime::net::{BufferedSocket, Received, TurnBudget};
use crate::runtime::reactor::inbox::Inbox;
use crate::runtime::reactor::lifecycle::ServerEvent;
use crate::runtime::reactor::source::{Purpose, Route, Source};
use crate::store::peer::handshake::{PeerWelcome, PortSecurity, RefusalKind, TlsChoice};
use crate::store::peer::relay_paths::Path;
use crate::store::peer::starts::Start;
use crate::tls::TlsError;
use crate::types::ids::{FormatLevel, Micros, Revision};
use crate::types::limits::{
    CONNECTION_SEND_BYTES_MAX, LINK_BACK_OFF_MICROS_MAX, LINK_BACK_OFF_MICROS_MIN, LINK_HANDSHAKE_MICROS_MAX,
    LINK_IDLE_MICROS_MAX,
};

/// Maximum send queue of a connection to another store, bytes. When it is full, messages are dropped and parts of
/// requests are refused.
const LINK_BYTES_MAX: usize = 16 << 20;
/// How often a link that broke connects without backoff. A process that ends may close its port after its connections.
/// Then the first attempt is reset, and only the second is refused.
const IMMEDIATE_RETRIES_MAX: u8 = 2;
/// After this number of failures, a link that broke connects again only if there is something to send.
const UNPROMPTED_FAILURES_MAX: u32 = 5;
/// How long after the start of a first attempt to connect parts wait for the link, instead of trying other replicas.
/// The round trips of the handshakes are added.
const FIRST_ATTEMPT_MICROS: u64 = 100_000;
/// Round trips until a link is open: TCP, TLS, and the hello.
const HANDSHAKE_ROUND_TRIPS: u64 = 3;
/// For how long after the last append or part heartbeats keep their own connection.
const CONTROL_CONNECTION_MICROS: u64 = 10_000_000;
/// After this number of failures, a connection that is closed during the TLS handshake is logged as a refusal.
const HANG_UPS_UNLOGGED_MAX: u32 = 3;
/// Interval of pings through a relay.
pub(super) const PING_MICROS: u64 = 1_000_000;
/// The number of pings in a row without a reply that ends a relayed connection. They are counted, not timed, so that
/// a pause of this process ends none.
pub(super) const PINGS_UNANSWERED_MAX: usize = 3;

#[derive(Default)]
pub(super) struct Outgoing {
    state: State,
    /// Messages that wait until the connection is open.
    waiting: Vec<u8>,
    /// The format level that the program at the other end knows. After an upgrade it may be another one.
    level: FormatLevel,
    /// The revision of the cluster state that the other node had when the link was opened.
    revision: Revision,
    /// When this store last had something to send.
    used_at: Micros,
    /// The start of the other store, as of the last open connection.
    start: Start,
    /// The start of the other store, as of the last connection that came from it.
    announced: Start,
    /// Since the link was last open for some time.
    failures: u32,
    /// How often it may still connect without backoff.
    immediate_retries: u8,
    opened_at: Micros,
    /// When the other store last sent something on this link.
    last_seen_at: Micros,
    /// Whether it was open, and its node has not been reported as down since.
    was_open: bool,
    /// The address of the last connection.
    reached: Option<SocketAddr>,
    /// Why there is no link, since it was last open.
    refused: Option<String>,
    /// Whether the other store may not know this node yet, so that it has to be told which nodes there are.
    may_be_unknown: bool,
    tls: TlsChoice,
    /// The path of the last attempt to connect, and when it began.
    path: Path,
    dialled_at: Micros,
    /// When the next ping is due, if this connection is for messages and goes through a relay.
    ping_at: Option<Micros>,
    pings: Pings,
    /// Until this time, appends or parts may be queued on the connection.
    has_data_until: Micros,
    /// When the first part was sent since the other store last sent something on this link.
    awaited_since: Option<Micros>,
}

enum State {
    /// Do not connect before this time.
    Resting(Micros),
    Dialling(Box<Dialler>),
    Greeting {
        stream: Box<FrameStream>,
        until: Micros,
    },
    Open(Box<FrameStream>),
}

struct FrameStream {
    socket: BufferedSocket,
    frames: FrameReceiver,
}

impl Default for State {
    fn default() -> State {
        State::Resting(Micros(0))
    }
}

impl Outgoing {
    /// The queue for messages of a format level. `None` if the message is dropped.
    pub(super) fn queue_for_messages(&mut self, level: FormatLevel, cluster: FormatLevel) -> Option<&mut Vec<u8>> {
        // Before the welcome, only the cluster's level says what the other program knows.
        let known = if self.is_open() { self.level } else { cluster.max(FormatLevel::OLDEST) };
        if level > known {
            return None;
        }
        let waiting = match &mut self.state {
            State::Resting(_) => return None,
            State::Open(stream) if stream.socket.waiting_bytes() < LINK_BYTES_MAX => {
                return Some(stream.socket.queue());
            }
            State::Open(_) => return None,
            State::Dialling(_) | State::Greeting { .. } => &mut self.waiting,
        };
        (waiting.len() < LINK_BYTES_MAX).then_some(waiting)
    }

    /// The highest format level that the program at the other end knows, as of the last open connection.
    pub(super) fn level(&self) -> FormatLevel {
        self.level
    }

    /// As [`Outgoing::level`] while the link is open. Otherwise any program may come to answer.
    pub(super) fn open_level(&self) -> FormatLevel {
        if self.is_open() { self.level } else { FormatLevel::NEWEST }
    }

    /// The revision of the cluster state that the other node has named in its welcome.
    pub(super) fn revision(&self) -> Revision {
        self.revision
    }

    /// The link is needed, so it is not idle.
    pub(super) fn note_use(&mut self, now: Micros) {
        self.used_at = now;
    }

    /// When it is closed, unless it is used before.
    pub(super) fn idle_at(&self) -> Micros {
        self.used_at.plus(LINK_IDLE_MICROS_MAX)
    }

    pub(super) fn last_seen_at(&self) -> Micros {
        self.last_seen_at
    }

    /// Since when the other store has been silent. The time in which it had no part to answer does not count.
    pub(super) fn silent_since(&self) -> Micros {
        self.awaited_since.unwrap_or(self.last_seen_at)
    }

    /// Whether the connection is open, and nothing has arrived on it since a part was sent.
    pub(super) fn awaits_reply(&self) -> bool {
        self.is_open() && self.awaited_since.is_some()
    }

    /// A part is sent.
    pub(super) fn note_part(&mut self, now: Micros) {
        self.note_data(now);
        self.awaited_since.get_or_insert(now);
    }

    /// An append or a part is sent. Returns whether it is the first for a while.
    pub(super) fn note_data(&mut self, now: Micros) -> bool {
        std::mem::replace(&mut self.has_data_until, now.plus(CONTROL_CONNECTION_MICROS)) <= now
    }

    /// Whether heartbeats should avoid this connection.
    pub(super) fn needs_control_connection(&self, now: Micros) -> bool {
        now < self.has_data_until && self.is_open()
    }

    /// Pings the other store if a measurement of the round trip is due.
    pub(super) fn measure(&mut self, now: Micros, encoder: &mut Encoder) {
        if self.pings.is_due(now) {
            self.ping(now, encoder);
        }
    }

    /// Pings the other store, unless a ping is in flight.
    pub(super) fn ping(&mut self, now: Micros, encoder: &mut Encoder) {
        if let State::Open(stream) = &mut self.state
            && self.pings.unanswered() == 0
        {
            self.pings.note_ping(now);
            encoder.ping(stream.socket.queue());
        }
    }

    /// The queue for parts of requests. `None` if they cannot be sent.
    pub(super) fn queue_for_parts(&mut self) -> Option<&mut Vec<u8>> {
        match &mut self.state {
            State::Open(stream) if stream.socket.waiting_bytes() < LINK_BYTES_MAX => Some(stream.socket.queue()),
            _ => None,
        }
    }

    /// Pings through a relay. Returns false if the connection is dead: too many pings had no reply, and nothing else
    /// has arrived since the last check. On a full link, pings wait behind data.
    pub(super) fn keep_alive(&mut self, now: Micros, encoder: &mut Encoder) -> bool {
        let State::Open(stream) = &mut self.state else { return false };
        self.ping_at = Some(now.plus(PING_MICROS));
        if self.pings.unanswered() >= PINGS_UNANSWERED_MAX {
            return now < self.last_seen_at.plus(PING_MICROS);
        }
        self.pings.note_ping(now);
        encoder.ping(stream.socket.queue());
        true
    }

    /// The path of the connection, or of the last attempt to connect.
    pub(super) fn path(&self) -> Path {
        self.path
    }

    /// Whether it has just begun to connect, and nothing suggests that this will fail.
    pub(super) fn is_about_to_open(&self, now: Micros, round_trip_micros: u64) -> bool {
        let is_connecting = matches!(self.state, State::Dialling(_) | State::Greeting { .. });
        is_connecting
            && self.failures == 0
            && now < self.dialled_at.plus(FIRST_ATTEMPT_MICROS + HANDSHAKE_ROUND_TRIPS * round_trip_micros)
    }

    /// Whether it is time to connect.
    pub(super) fn may_dial(&self, now: Micros) -> bool {
        matches!(self.state, State::Resting(until) if until <= now)
    }

    /// The age of a direct connection that the kernel has ended by a timeout.
    pub(super) fn timed_out_after(&self, now: Micros) -> Option<u64> {
        let State::Open(stream) = &self.state else { return None };
        (stream.socket.has_timed_out() && self.path == Path::Direct).then(|| now.0.saturating_sub(self.opened_at.0))
    }

    /// The connection has broken. Returns whether to connect again at once: if it was open, but not if it breaks again
    /// and again soon after opening.
    pub(super) fn should_reconnect(&mut self, now: Micros) -> bool {
        let has_lasted = self.opened_at.plus(LINK_BACK_OFF_MICROS_MAX) <= now;
        if self.is_open() {
            self.immediate_retries = 0;
            if has_lasted || self.failures == 0 {
                self.failures = u32::from(!has_lasted);
                self.immediate_retries = IMMEDIATE_RETRIES_MAX;
            }
        }
        let is_worth_it = self.immediate_retries > 0;
        self.immediate_retries -= u8::from(is_worth_it);
        is_worth_it
    }

    /// Begins to connect. The link becomes ready when there is a result.
    pub(super) fn dial(
        &mut self,
        now: Micros,
        route: Route,
        path: Path,
        addresses: &Arc<PeerAddresses>,
        inbox: &Rc<Inbox>,
    ) {
        self.waiting.clear();
        self.path = path;
        self.dialled_at = now;
        let dialler = match path {
            Path::Direct => {
                let found = addresses.find(now, route.to, self.failures > 0);
                found.map(|found| Dialler::new(found, self.reached, self.failures == 0))
            }
            Path::Via(relay) => {
                let found = addresses.find(now, relay, false);
                Some(Dialler::new(found.unwrap_or_else(|| Ok(Vec::new())), None, false))
            }
        };
        let Some(dialler) = dialler else { return self.back_off(now) };
        self.state = State::Dialling(Box::new(dialler));
        inbox.wake(Source::LinkTo(route));
    }

    /// If the link is connecting, goes on with that. Returns the result once there is one.
    pub(super) fn dialled(&mut self, now: Micros, route: Route, inbox: &Inbox) -> Option<io::Result<BufferedSocket>> {
        let State::Dialling(dialler) = &mut self.state else { return None };
        dialler.poll(now, inbox, Source::LinkTo(route))
    }

    /// Waits before the next attempt to connect, longer each time.
    pub(super) fn back_off(&mut self, now: Micros) {
        let wait = LINK_BACK_OFF_MICROS_MIN << self.failures.min(16);
        self.failures = self.failures.saturating_add(1);
        self.immediate_retries = 0;
        self.waiting.clear();
        self.state = State::Resting(now.plus(wait.min(LINK_BACK_OFF_MICROS_MAX)));
    }

    /// The other store has connected to this store. If it was restarted, the backoff ends: until the link is open,
    /// votes for it are lost. That happens once for each start, so two stores cannot keep each other connecting.
    /// Returns whether the link starts over, so that it should try the direct path first.
    pub(super) fn note_hello(&mut self, now: Micros, start: Start) -> bool {
        if std::mem::replace(&mut self.announced, start).id == start.id {
            return false;
        }
        self.failures = 0;
        let starts_over = match self.state {
            State::Resting(_) => true,
            State::Dialling(_) | State::Greeting { .. } => self.path != Path::Direct,
            State::Open(_) => false,
        };
        if starts_over {
            self.state = State::Resting(now);
        }
        starts_over
    }

    /// The other store has refused the link for the moment. Perhaps it does not know this node yet.
    pub(super) fn note_doubt(&mut self) {
        self.may_be_unknown = true;
    }

    /// The other side has refused plain text. Returns whether to connect again at once.
    pub(super) fn note_tls_required(&mut self) -> bool {
        self.tls.note_required()
    }

    /// The connection has ended, and not with a reply that says that the other store was reached.
    pub(super) fn note_not_reached(&mut self) {
        if !self.is_open() {
            self.tls.note_no_reply();
        }
    }

    /// Whether the other store has to be told which nodes there are.
    pub(super) fn may_be_unknown(&self) -> bool {
        self.may_be_unknown
    }

    /// Takes note of why the other store refuses the link. Returns whether the reason is a new one.
    pub(super) fn note_refusal(&mut self, why: &str) -> bool {
        let is_news = self.refused.as_deref() != Some(why);
        self.refused = Some(why.to_owned());
        is_news
    }

    /// Takes note of why connecting failed. Returns whether that is the first failure since the link was open: each
    /// address of a name may fail in its own way, again and again.
    pub(super) fn note_failure(&mut self, why: &io::Error) -> bool {
        let is_news = self.refused.is_none();
        self.refused.get_or_insert_with(|| why.to_string());
        is_news
    }

    /// Whether a failure to connect shows that the process has ended which was there before. True once per outage.
    pub(super) fn is_node_down(&mut self, error: &io::Error) -> bool {
        let is_refused = self.path == Path::Direct && error.kind() == io::ErrorKind::ConnectionRefused;
        is_refused && std::mem::take(&mut self.was_open)
    }

    /// The connection is established: sends the hello.
    pub(super) fn send_hello(
        &mut self,
        now: Micros,
        greeter: &Greeter,
        mut socket: BufferedSocket,
        hello: impl FnOnce(&mut Vec<u8>),
    ) -> io::Result<()> {
        if self.path == Path::Direct {
            self.reached = socket.stream().peer_addr().ok();
        }
        set_options(&socket)?;
        socket.keep_queue_memory();
        if let Some(connector) = greeter.connector(self.tls) {
            socket.connect_tls(connector)?;
        }
        hello(socket.queue());
        let stream = Box::new(FrameStream { socket, frames: FrameReceiver::default() });
        self.state = State::Greeting { stream, until: now.plus(LINK_HANDSHAKE_MICROS_MAX) };
        Ok(())
    }

    /// When connecting or the handshake times out, or when to ping or to connect again. A follower has nothing to send
    /// to an unresponsive leader, but has to find out whether its process has ended.
    pub(super) fn deadline(&self) -> Option<Micros> {
        match &self.state {
            State::Resting(until) if self.was_open && self.failures <= UNPROMPTED_FAILURES_MAX => Some(*until),
            State::Dialling(dialler) => dialler.deadline(),
            State::Greeting { until, .. } => Some(*until),
            State::Open(_) => self.ping_at,
            State::Resting(_) => None,
        }
    }

    /// Whether it is connecting.
    pub(super) fn is_dialling(&self) -> bool {
        matches!(self.state, State::Dialling(_))
    }

    /// Handles the welcome and answers. Returns whether there is more than the allowance permits. The error says why
    /// the connection has ended.
    pub(super) fn visit(
        &mut self,
        now: Micros,
        greeter: &Greeter,
        route: Route,
        allowance: &mut TurnBudget,
        take: &mut dyn FnMut(LinkEvent),
    ) -> Result<bool, LinkError> {
        loop {
            if !allowance.is_left() {
                return Ok(true);
            }

            let (State::Greeting { stream, .. } | State::Open(stream)) = &mut self.state else { return Ok(false) };
            let Some(frame) = stream.frames.decoder.next_frame().map_err(|error| error.to_string())? else {
                match stream.frames.receive(&mut stream.socket) {
                    Received::Some => continue,
                    Received::Nothing => return Ok(false),
                    end => return Err(why_ended(&stream.socket, end, self.failures, greeter.security.peer_port)),
                }
            };

            allowance.spend(frame.payload.len());
            self.last_seen_at = now;
            self.awaited_since = None;

            match decode(frame.kind, frame.payload, greeter.handshake.here.from).map_err(|error| error.text)? {
                PeerFrame::Reply(reply) => take(LinkEvent::Reply(reply)),
                PeerFrame::Welcome(welcome) if !self.is_open() => self.welcomed(now, greeter, route, &welcome)?,
                PeerFrame::Pong => {
                    if let Some(micros) = self.pings.note_pong(now) {
                        take(LinkEvent::RoundTrip(route.to.node, micros));
                    }
                }
                PeerFrame::Refused(kind, why) => return Err(LinkError::Refused(kind, why)),
                _ => return Err("it sent a message that only the connecting side may send".to_owned().into()),
            }
        }
    }

    /// Checks the welcome, and opens the link.
    fn welcomed(
        &mut self,
        now: Micros,
        greeter: &Greeter,
        route: Route,
        welcome: &PeerWelcome,
    ) -> Result<(), LinkError> {
        match greeter.check(|handshake, known| handshake.welcomed(now, known, route.to, welcome)) {
            Ok(()) => greeter.notify(ServerEvent::PeerWelcomes),
            Err(refusal) if refusal.kind() == RefusalKind::Permanent => return Err(refusal.into()),
            // The other kinds say what a refused dialer does, but here the dialer refuses.
            Err(refusal) => return Err(LinkError::Broken(refusal.to_string())),
        }
        // Failures to reach an earlier process say nothing about this one.
        if std::mem::replace(&mut self.start, welcome.start).id != welcome.start.id {
            self.failures = 0;
        }
        self.revision = welcome.revision;
        self.open(now, route.purpose, welcome.level);
        Ok(())
    }

    /// The start of the other store, if the link is open.
    pub(super) fn welcomed_by(&self) -> Option<Start> {
        self.is_open().then_some(self.start)
    }

    pub(super) fn is_open(&self) -> bool {
        matches!(self.state, State::Open(_))
    }

    /// The other store has welcomed this store: sends the queued messages.
    fn open(&mut self, now: Micros, purpose: Purpose, level: FormatLevel) {
        let State::Greeting { mut stream, .. } = std::mem::take(&mut self.state) else { return };
        stream.socket.queue().append(&mut self.waiting);
        self.opened_at = now;
        self.was_open = true;
        self.refused = None;
        self.level = level;
        self.may_be_unknown = false;
        let is_pinged = purpose == Purpose::Messages && self.path != Path::Direct;
        self.ping_at = is_pinged.then_some(now);
        self.pings = Pings::default();
        self.state = State::Open(stream);
    }

    /// Sends as much as the kernel takes. The link becomes ready again when it takes more.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        if let State::Greeting { stream, .. } | State::Open(stream) = &mut self.state {
            while !stream.socket.send(CONNECTION_SEND_BYTES_MAX)? {}
        }
        Ok(())
    }
}

/// Why a socket has ended. Failures of TLS that only an operator can repair count as refusals.
fn why_ended(socket: &BufferedSocket, end: Received, failures: u32, own_port: PortSecurity) -> LinkError {
    let refused = |why| LinkError::Refused(RefusalKind::Permanent, why);
    match socket.tls_error() {
        Some(error @ (TlsError::UntrustedCertificate(_) | TlsError::CertificateRefused)) => refused(format!(
            "{error}; check its address, and that both nodes accept the secret that the other one uses"
        )),
        Some(error @ TlsError::NotTls) => refused(format!("{error}; check its address")),
        Some(error) => LinkError::Broken(error.to_string()),
        None if socket.is_handshaking() && own_port == PortSecurity::Secure && failures > HANG_UPS_UNLOGGED_MAX => {
            refused(
                "it closes the connection during the TLS handshake; if it runs a version without TLS, upgrade it; \
                 otherwise check the MTU"
                    .into(),
            )
        }
        None if end == Received::End => LinkError::Broken("closed by the other side".into()),
        None => LinkError::Broken("connection lost".into()),
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::links::outgoing::*;

    #[test]
    fn the_backoff_is_reset_once_per_restart_of_the_peer() {
        let (mut link, now) = (Outgoing::default(), Micros(1));
        let mut may_dial_after_hello = |id| {
            (0..10).for_each(|_| link.back_off(now));
            link.note_hello(now, Start { id, ..Start::default() });
            link.may_dial(now)
        };
        assert_eq!([7, 7, 8, 8].map(&mut may_dial_after_hello), [true, false, true, false]);
    }
}
