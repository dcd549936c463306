//! TLS on a [`BufferedSocket`]. Its users go on queueing and receiving plaintext.
//!
//! The queue is encrypted in place when it is sent. So it has one length, which includes the bytes of TLS itself, and a
//! socket without TLS pays one comparison for each system call.
//!
//! ```text
//! queue   │ sent │ encrypted, waiting │ plaintext │
//!                ▲ sent               ▲ sealed
//! ```

use std::cell::RefCell;
use std::io;

use super::{AHEAD_BYTES, BufferedSocket, Encryption, Received, read};
use crate::tls::{Acceptor, Connector, TlsError, Tunnel};
use crate::types::limits::{CONNECTION_RECEIVE_BYTES, CONNECTION_SEND_BYTES_MAX};
use crate::wire::frame::Decoder;

thread_local! {
    /// What a store has just received on any of its TLS connections.
    static WIRE: RefCell<Vec<u8>> = RefCell::new(vec![0; CONNECTION_RECEIVE_BYTES]);
}

impl BufferedSocket {
    /// From now on the socket uses this tunnel. What is queued is encrypted already.
    pub(super) fn encrypt_with(&mut self, tunnel: Tunnel) {
        self.tls = Some(Box::new(Encryption { tunnel, sealed: self.queue.len(), error: None }));
    }

    /// Begins a handshake as the client. Nothing may have been queued.
    pub(in crate::runtime) fn connect_tls(&mut self, connector: &Connector) -> io::Result<()> {
        let tunnel = connector.connect(&mut self.queue).map_err(io::Error::other)?;
        self.encrypt_with(tunnel);
        Ok(())
    }

    /// Begins a handshake as the server, with the bytes in `decoder`. Their plaintext replaces them.
    pub(in crate::runtime) fn accept_tls(&mut self, acceptor: &Acceptor, decoder: &mut Decoder) -> Received {
        let wire = decoder.pending().to_vec();
        decoder.clear();
        let Ok(tunnel) = acceptor.accept() else { return Received::Broken };
        self.encrypt_with(tunnel);
        self.open(&wire, decoder)
    }

    /// Whether the socket uses TLS.
    pub(in crate::runtime) fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }

    /// Whether a TLS handshake is under way. Plaintext that is sent meanwhile waits in the tunnel.
    pub(in crate::runtime) fn is_handshaking(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.tunnel.is_handshaking())
    }

    /// Whether only a part of a TLS record has been received. Its plaintext is not available yet.
    pub(in crate::runtime::net) fn has_partial_record(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.tunnel.has_partial_record())
    }

    /// Why the socket is [`Received::Broken`], if TLS is the reason.
    pub(in crate::runtime) fn tls_error(&self) -> Option<&TlsError> {
        self.tls.as_ref()?.error.as_ref()
    }

    /// Tells the other side that nothing more will come. Some libraries report an error without that. Returns how many
    /// bytes the kernel has taken.
    pub(in crate::runtime) fn close_tls(&mut self) -> usize {
        let (Ok(()), Some(tls)) = (self.seal(), &mut self.tls) else { return 0 };
        tls.tunnel.close(&mut self.queue);
        let before = self.waiting_bytes();
        self.send_last_words();
        before - self.waiting_bytes()
    }

    #[inline(never)]
    pub(super) fn receive_encrypted(&mut self, decoder: &mut Decoder, bytes_max: usize) -> Received {
        if self.tls.as_ref().is_some_and(|tls| tls.tunnel.is_closed()) {
            return Received::End;
        }
        WIRE.with_borrow_mut(|wire| {
            let (received, count) = match self.ahead.take() {
                Some((received, count)) => {
                    wire[..count].copy_from_slice(&self.ahead_bytes[..count]);
                    (received, count)
                }
                None if self.registration.has_bytes() => read(
                    &self.stream,
                    &self.registration,
                    &mut self.history,
                    &mut wire[..bytes_max.min(CONNECTION_RECEIVE_BYTES)],
                ),
                None => return Received::Nothing,
            };
            self.gets_little = count < AHEAD_BYTES;
            if count == 0 { received } else { self.open(&wire[..count], decoder) }
        })
    }

    /// Decrypts into the decoder, and queues what TLS itself has to send.
    fn open(&mut self, wire: &[u8], decoder: &mut Decoder) -> Received {
        let Some(tls) = &mut self.tls else { return Received::Broken };
        let mut answer = Vec::new();
        let mut expected = wire.len();
        let take = |chunk: &[u8]| {
            decoder.space(expected.max(chunk.len()))[..chunk.len()].copy_from_slice(chunk);
            decoder.filled(chunk.len());
            expected = expected.saturating_sub(chunk.len());
        };
        let opened = tls.tunnel.open_with(wire, take, &mut answer);
        if !answer.is_empty() {
            // Records are numbered, so they leave in the order in which they were encrypted.
            self.queue.splice(tls.sealed..tls.sealed, answer.iter().copied());
            tls.sealed += answer.len();
        }
        let Err(error) = opened else { return Received::Some };
        tls.error = Some(error);
        self.queue.truncate(tls.sealed);
        self.send_last_words();
        Received::Broken
    }

    /// Sends an alert at the end of the queue, if the kernel takes it now.
    fn send_last_words(&mut self) {
        // The connection is about to be closed anyway.
        let _ = self.send_sealed(CONNECTION_SEND_BYTES_MAX);
    }

    #[inline(never)]
    pub(super) fn send_encrypted(&mut self, bytes_max: usize) -> io::Result<bool> {
        self.seal()?;
        self.send_sealed(bytes_max)
    }

    /// Encrypts the end of the queue.
    pub(super) fn seal(&mut self) -> io::Result<()> {
        let Some(tls) = self.tls.as_mut().filter(|tls| tls.sealed < self.queue.len()) else { return Ok(()) };
        let sealed = match &tls.error {
            Some(error) => Err(error.clone()),
            None => tls.tunnel.seal_in_place(&mut self.queue, tls.sealed),
        };
        sealed.map(|()| tls.sealed = self.queue.len()).map_err(io::Error::other)
    }

    /// Sends from a queue that has no plaintext.
    fn send_sealed(&mut self, bytes_max: usize) -> io::Result<bool> {
        let sent = self.send_queue(bytes_max);
        if let Some(tls) = &mut self.tls {
            tls.sealed = self.queue.len();
        }
        sent
    }
}
