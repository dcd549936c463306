//! The relay: connects two stores of other nodes that cannot reach each other (`store/peer/relay_paths.rs`).
//!
//! ```text
//! origin ── PeerRelay ──► relay ── PeerHello ──► destination       the same content
//!        ◄──────────── all further bytes, unchanged ───────────►
//! ```
//!
//! The two stores shake hands with each other, so identities and old data directories are checked as on a direct
//! connection. If either half ends, the other one is closed, so both see an ordinary broken connection. The
//! relay never replies by itself: the origin would take that for the destination's reply. It always connects directly,
//! so there are no loops. With TLS each hop is encrypted by itself, so the relay sees the plaintext, like any node.
//!
//! Moving leaders instead would help neither the controller nor a replica that must catch up over the broken link.

use std::io;
use std::net::SocketAddr;

use super::dialler::Dialler;
use super::transport::set_options;
use crate::runtime::net::{BufferedSocket, Received, TurnBudget};
use crate::runtime::reactor::inbox::Inbox;
use crate::runtime::reactor::source::Source;
use crate::tls::Connector;
use crate::types::ids::Micros;
use crate::types::limits::{CONNECTION_SEND_BYTES_MAX, LINK_HANDSHAKE_MICROS_MAX};
use crate::wire::frame::Decoder;
use dkc_mutant::mutant;

/// Maximum number of connections that a store relays. Further ones are closed, and try another relay. Unit tests
/// reach the limit within the usual 1,024 file descriptors.
pub(super) const RELAYED_MAX: usize = if cfg!(test) { 16 } else { 512 };
/// How many bytes a relay reads at once. It reads no more until the other side has taken them (backpressure).
const RELAY_READ_BYTES: usize = 64 << 10;

/// A relayed connection. Both of its sockets belong to one source.
pub(super) struct RelayedLink {
    origin: BufferedSocket,
    destination: Destination,
    since: Micros,
}

enum Destination {
    /// With the bytes to send first, and the connector if the hop uses TLS.
    Dialling(Box<Dialler>, Vec<u8>, Option<Connector>),
    Connected(Box<BufferedSocket>),
}

impl RelayedLink {
    /// Begins to connect to the destination, which first gets `greeting`.
    pub(super) fn new(
        now: Micros,
        origin: BufferedSocket,
        addresses: io::Result<Vec<SocketAddr>>,
        greeting: Vec<u8>,
        tls: Option<Connector>,
    ) -> RelayedLink {
        RelayedLink {
            origin,
            destination: Destination::Dialling(Box::new(Dialler::new(addresses, None, false)), greeting, tls),
            since: now,
        }
    }

    /// When connecting to the destination times out, including the TLS handshake. Until then the origin is not read, so
    /// nothing else would show that it has given up.
    pub(super) fn deadline(&self) -> Option<Micros> {
        let is_connecting = match &self.destination {
            Destination::Dialling(..) => true,
            Destination::Connected(socket) => socket.is_handshaking() && !mutant!("relay-handshakes-never-time-out"),
        };
        is_connecting.then(|| self.since.plus(LINK_HANDSHAKE_MICROS_MAX))
    }

    /// The bytes that are queued for both sides.
    #[cfg(test)]
    pub(super) fn waiting_bytes(&self) -> usize {
        let Destination::Connected(destination) = &self.destination else { return 0 };
        self.origin.waiting_bytes() + destination.waiting_bytes()
    }

    /// Goes on connecting, and then copies bytes. Returns whether there is more than the allowance permits.
    pub(super) fn visit(
        &mut self,
        now: Micros,
        inbox: &Inbox,
        source: Source,
        buffer: &mut Decoder,
        allowance: &mut TurnBudget,
    ) -> io::Result<bool> {
        if let Destination::Dialling(dialler, greeting, tls) = &mut self.destination
            && let Some(mut socket) = dialler.poll(now, inbox, source).transpose()?
        {
            set_options(&socket)?;
            if let Some(connector) = tls {
                socket.connect_tls(connector)?;
            }
            socket.queue().append(greeting);
            self.destination = Destination::Connected(Box::new(socket));
        }

        if self.deadline().is_some_and(|deadline| deadline <= now) {
            return Err(io::ErrorKind::TimedOut.into());
        }

        let Destination::Connected(destination) = &mut self.destination else { return Ok(false) };
        loop {
            // Replies first: a destination that refuses the origin says why, and closes the connection at once.
            let replies = copy(destination, &mut self.origin, buffer)?;
            let requests = copy(&mut self.origin, destination, buffer)?;
            if replies.is_none() && requests.is_none() {
                return Ok(false);
            }

            allowance.spend(replies.unwrap_or(0) + requests.unwrap_or(0));
            if !allowance.is_left() {
                return Ok(true);
            }
        }
    }
}

/// Once everything queued is sent: reads once, and sends that. Returns the number of bytes read; `None` if a socket has
/// to become ready first.
fn copy(from: &mut BufferedSocket, to: &mut BufferedSocket, buffer: &mut Decoder) -> io::Result<Option<usize>> {
    while !to.send(CONNECTION_SEND_BYTES_MAX)? {}
    // During a handshake TLS would take any amount.
    if to.waiting_bytes() > 0 || to.is_handshaking() {
        return Ok(None);
    }
    buffer.clear();
    match from.receive_some(buffer, RELAY_READ_BYTES) {
        Received::Some => to.queue().extend_from_slice(buffer.pending()),
        Received::Nothing => return Ok(None),
        Received::End => return Err(io::ErrorKind::UnexpectedEof.into()),
        Received::Broken => return Err(io::ErrorKind::ConnectionReset.into()),
    }
    while !to.send(CONNECTION_SEND_BYTES_MAX)? {}
    Ok(Some(buffer.pending().len()))
}
