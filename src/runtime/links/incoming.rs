//! A connection from another store.

use std::io;

use super::handshake::{Greeter, LinkError};
use super::transport::{FrameReceiver, LinkEvent};
use crate::cluster::control::ControlMessage;
use crate::peer_wire::{Encoder, PeerFrame, PeerHello, decode};
use crate::runtime::net::{BufferedSocket, Received, TurnBudget};
use crate::store::peer::PeerMessage;
use crate::store::peer::handshake::{KnownPeers, Refusal};
use crate::store::peer::starts::Start;
use crate::tls::is_tls;
use crate::types::ids::{FormatLevel, Lsn, Micros};
use crate::types::limits::{CONNECTION_RECEIVE_BYTES, CONNECTION_SEND_BYTES_MAX, LINK_HANDSHAKE_MICROS_MAX};
use crate::types::location::StoreLocation;
use crate::wire::frame::Frame;
use dkc_mutant::mutant;

/// Maximum queue of answers to another store's parts, bytes. When it is full, the connection is closed, and the other
/// store asks again.
const LINK_ANSWER_BYTES_MAX: usize = 64 << 20;
/// Maximum payload of the first frame, bytes. A hello is far smaller. Anybody who reaches an open port can send one.
pub(super) const FIRST_FRAME_BYTES_MAX: usize = 16 << 10;

/// What a TLS handshake takes of a turn's budget, so that a turn has few of them.
const TLS_HANDSHAKE_BUDGET_BYTES: usize = 256 << 10;

/// How far a visit has come.
pub(super) enum Visited {
    /// Everything that has arrived was handled.
    Done,
    /// There may be more: the allowance is used up, or a hello has to be registered first.
    More,
    /// The connection is for another store, and has to be relayed.
    Relay(PeerHello),
}

pub(super) struct Incoming {
    socket: BufferedSocket,
    frames: FrameReceiver,
    /// Whether its first bytes have shown if it uses TLS.
    is_detected: bool,
    /// Which store connected, and which start of it, once it has introduced itself.
    from: Option<(StoreLocation, Start)>,
    /// The highest format level that its program knows, once it has introduced itself.
    level: FormatLevel,
    /// The store that has connected, if it was refused because this one does not know its node yet.
    stranger: Option<StoreLocation>,
    /// Whether it has sent anything since it was welcomed.
    start_confirmed: bool,
    /// The durable position of its log in the last heartbeat.
    durable: Option<Lsn>,
    /// Whether nothing is read, because it may be a copy of a running store (`probes.rs`).
    is_held: bool,
    since: Micros,
    /// When it last sent something.
    last_seen_at: Micros,
}

impl Incoming {
    pub(super) fn new(now: Micros, mut socket: BufferedSocket) -> Incoming {
        socket.keep_queue_memory();
        Incoming {
            socket,
            frames: FrameReceiver::default(),
            is_detected: false,
            from: None,
            level: FormatLevel::FIRST,
            stranger: None,
            start_confirmed: false,
            durable: None,
            is_held: false,
            since: now,
            last_seen_at: now,
        }
    }

    pub(super) fn from(&self) -> Option<(StoreLocation, Start)> {
        self.from
    }

    /// Whether it may stay open, after a change of the cluster state.
    pub(super) fn is_kept(&self, known: &KnownPeers) -> bool {
        self.from.is_none_or(|(from, _)| known.keeps_link(from.node, self.level))
    }

    pub(super) fn is_held(&self) -> bool {
        self.is_held
    }

    pub(super) fn release(&mut self) {
        self.is_held = false;
    }

    pub(super) fn last_seen_at(&self) -> Micros {
        self.last_seen_at
    }

    pub(super) fn is_flushed(&self) -> bool {
        self.socket.waiting_bytes() == 0
    }

    pub(super) fn has_timed_out(&self) -> bool {
        self.socket.has_timed_out()
    }

    /// Until when it has to introduce itself.
    pub(super) fn deadline(&self) -> Option<Micros> {
        self.from.is_none().then(|| self.since.plus(LINK_HANDSHAKE_MICROS_MAX))
    }

    /// Where answers are appended.
    pub(super) fn queue(&mut self) -> &mut Vec<u8> {
        self.socket.queue()
    }

    /// The socket, and the bytes that were received and not handled.
    pub(super) fn into_parts(self) -> (BufferedSocket, Vec<u8>) {
        (self.socket, self.frames.decoder.pending().to_vec())
    }

    /// Handles what has arrived. The error says why the connection has ended.
    pub(super) fn visit(
        &mut self,
        now: Micros,
        greeter: &Greeter,
        allowance: &mut TurnBudget,
        encoder: &mut Encoder,
        arrived: &mut Vec<LinkEvent>,
    ) -> Result<Visited, LinkError> {
        while allowance.is_left() {
            if self.is_held {
                return Ok(Visited::Done);
            }

            // The first bytes show whether the other side uses TLS.
            if !self.is_detected
                && let Some(is_tls) = is_tls(self.frames.decoder.pending())
            {
                self.begin(is_tls, greeter, encoder, allowance)?;
            }

            // An oversized first frame is refused by its header, before it takes memory.
            let awaits_hello = self.from.is_none() && self.stranger.is_none();
            if awaits_hello && !mutant!("first-peer-frames-unlimited") {
                Frame::parse(self.frames.decoder.pending(), FIRST_FRAME_BYTES_MAX)
                    .map_err(|error| error.to_string())?;
            }

            // The socket is read only when no whole frame is left.
            let Some(frame) = self.frames.decoder.next_frame().map_err(|error| error.to_string())? else {
                match self.frames.receive(&mut self.socket) {
                    Received::Some if self.from.is_some() => continue,
                    // A stranger's TLS records may be mostly padding, so frames alone would not use up the budget.
                    Received::Some => {
                        allowance.spend(CONNECTION_RECEIVE_BYTES);
                        continue;
                    }
                    Received::Nothing => return Ok(Visited::Done),
                    Received::End => return Err("closed by the other side".to_owned().into()),
                    Received::Broken => return Err(self.breakage()),
                }
            };

            allowance.spend(frame.payload.len());
            self.last_seen_at = now;
            let asker = self.from.unwrap_or_default().0;
            let frame = decode(frame.kind, frame.payload, asker).map_err(|error| error.text)?;
            if let Some((from, start)) = self.from
                && !std::mem::replace(&mut self.start_confirmed, true)
            {
                greeter.identities.with(|known| known.start_confirmed(from, start));
            }

            // `from` is known after the hello. From then on, messages and parts go to the driver through `arrived`.
            match (self.from, frame) {
                (None, PeerFrame::Message(message @ PeerMessage::Control(ControlMessage::Cluster(_))))
                    if let Some(stranger) = self.stranger =>
                {
                    arrived.push(LinkEvent::Message(stranger, message));
                    return Err("it was not known yet; it can connect again".to_owned().into());
                }
                (None, PeerFrame::Hello(hello)) if awaits_hello || mutant!("refused-hellos-repeated") => {
                    self.greet(now, greeter, &hello, encoder)?;
                    // The links may still refuse the store, so nothing behind its hello is taken before they know it.
                    if !mutant!("messages-taken-before-registration") {
                        return Ok(Visited::More);
                    }
                }
                (None, PeerFrame::Relay(hello)) if awaits_hello => {
                    greeter.check(|handshake, known| handshake.admit_to_relay(known, &hello))?;
                    return Ok(Visited::Relay(hello));
                }
                (Some(_), PeerFrame::Ping) => encoder.pong(self.socket.queue()),
                (Some((from, start)), PeerFrame::Beats(beats, durable)) => {
                    // All stores share this lock, and each round of reads sends heartbeats. But every change must be
                    // noted immediately, or an older copy of the disk could be accepted.
                    if self.durable.replace(durable) != Some(durable) {
                        greeter.identities.with(|known| known.note_durable(from, start, durable));
                    }
                    arrived.push(LinkEvent::Message(from, beats));
                }
                (Some((from, _)), PeerFrame::Message(message)) => arrived.push(LinkEvent::Message(from, message)),
                (Some(_), PeerFrame::Part(part)) => arrived.push(LinkEvent::Part(part)),
                (None, _) => return Err("it sent a message before it was welcomed".to_owned().into()),
                (Some(_), _) => {
                    return Err("it sent a message that only the accepting side may send".to_owned().into());
                }
            }
        }
        Ok(Visited::More)
    }

    /// The first bytes have arrived.
    fn begin(
        &mut self,
        is_tls: bool,
        greeter: &Greeter,
        encoder: &mut Encoder,
        allowance: &mut TurnBudget,
    ) -> Result<(), LinkError> {
        self.is_detected = true;
        if !greeter.security.peer_port.accepts(is_tls) {
            self.refuse(Refusal::TlsRequired, encoder);
            return Err(Refusal::TlsRequired.into());
        }
        if is_tls {
            allowance.spend(TLS_HANDSHAKE_BUDGET_BYTES);
            if self.socket.accept_tls(greeter.security.tls.peer_acceptor(), &mut self.frames.decoder)
                == Received::Broken
            {
                return Err(self.breakage());
            }
        }
        Ok(())
    }

    fn breakage(&self) -> LinkError {
        LinkError::Broken(self.socket.tls_error().map_or_else(|| "connection lost".into(), ToString::to_string))
    }

    /// The address of the other side, for the log.
    pub(super) fn address(&self) -> Option<String> {
        self.socket.stream().peer_addr().ok().map(|address| address.to_string())
    }

    /// Welcomes or refuses the store that has connected.
    fn greet(
        &mut self,
        now: Micros,
        greeter: &Greeter,
        hello: &PeerHello,
        encoder: &mut Encoder,
    ) -> Result<(), Refusal> {
        match greeter.check(|handshake, known| handshake.admit(now, known, hello)) {
            Ok(welcome) => {
                self.from = Some((hello.from, hello.start));
                self.level = hello.level;
                self.is_held = greeter.identities.with(|known| known.needs_probe(hello.from, hello.start));
                encoder.welcome(self.socket.queue(), &welcome);
                Ok(())
            }
            Err(refusal) => {
                self.refuse(refusal, encoder);
                // An unknown node may send its cluster state, so its connection stays open for that.
                self.stranger = matches!(refusal, Refusal::UnknownNode(_)).then_some(hello.from);
                if self.stranger.is_some() { Ok(()) } else { Err(refusal) }
            }
        }
    }

    fn refuse(&mut self, refusal: Refusal, encoder: &mut Encoder) {
        encoder.refusal(self.socket.queue(), refusal.kind(), &refusal.to_string());
        // The connection is about to be closed anyway.
        let _ = self.socket.send(CONNECTION_SEND_BYTES_MAX);
    }

    /// Sends as much as the kernel takes. The link becomes ready again when it takes more.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        while !self.socket.send(CONNECTION_SEND_BYTES_MAX)? {}
        // A store that does not read the answers to its own parts is suspended, or asks for too much.
        if self.socket.waiting_bytes() > LINK_ANSWER_BYTES_MAX {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        Ok(())
    }
}
