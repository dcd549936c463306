//! The test's end of a connection. It never blocks, and the seed chooses the sizes of its writes, reads and TLS records.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::Duration;

use socket2::SockRef;

use super::seeds::Run;
use crate::tls::{Acceptor, Connector, Tunnel};

/// The sizes of a frame header, of the buffers on both ports and of a TLS record, and the most that is sent at once.
pub(in crate::runtime) const BUFFER_BYTES: [usize; 7] = [24, 256, 4 << 10, 8 << 10, 16 << 10, 64 << 10, 256 << 10];

/// What clients of other protocols send first: Redis, SSH, HTTP/2, SSL 3, and zeros.
pub(in crate::runtime) const FOREIGN_GREETINGS: [&[u8]; 5] = [
    b"*2\r\n$4\r\nPING\r\n$5\r\nhello\r\n",
    b"SSH-2.0-a_client_of_another_port\r\n",
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
    b"\x16\x03\x00\x00\x13 an old handshake. ",
    &[0; 24],
];

/// A listener on a free port. Its connections have small send buffers, so that a slow reader soon fills them.
pub(in crate::runtime) fn listener_with_small_buffers() -> TcpListener {
    let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a free port");
    SockRef::from(&listener).set_send_buffer_size(128 << 10).expect("a valid size");
    listener
}

/// A TLS record that begins a handshake, and is complete but invalid.
pub(in crate::runtime) fn invalid_client_hello(run: &mut Run) -> Vec<u8> {
    [&[0x16, 3, 1, 0, 36, 1, 0, 0, 32][..], &run.bytes(32)].concat()
}

/// How a remote ends its connection, once it has written everything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::runtime) enum Ending {
    HalfClose,
    /// With TLS it sends `close_notify`, and leaves the socket open. Otherwise as `HalfClose`.
    CloseNotify,
    /// With TLS it sends a record that cannot be decrypted. Otherwise as `HalfClose`.
    BadRecord,
    Reset,
}

impl Ending {
    pub(in crate::runtime) const PATHS: [&str; 4] = ["half-close", "close_notify", "bad TLS record", "reset"];
    pub(in crate::runtime) const ALL: [Ending; 4] =
        [Ending::HalfClose, Ending::CloseNotify, Ending::BadRecord, Ending::Reset];

    /// Whether the other side may lose bytes that came before it.
    pub(in crate::runtime) fn is_abrupt(self) -> bool {
        matches!(self, Ending::BadRecord | Ending::Reset)
    }
}

#[derive(Default)]
pub(in crate::runtime) struct Remote {
    stream: Option<TcpStream>,
    tunnel: Option<Tunnel>,
    /// All bytes for the socket. Those before `written_bytes` have left.
    wire: Vec<u8>,
    pub(in crate::runtime) written_bytes: usize,
    /// How many of the next writes have only a few bytes.
    tiny_writes: usize,
    pub(in crate::runtime) ending: Option<Ending>,
    /// Plaintext.
    pub(in crate::runtime) received: Vec<u8>,
    /// Whether nothing more can be received.
    pub(in crate::runtime) has_ended: bool,
}

impl Remote {
    /// The side that connects; with a connector it uses TLS.
    pub(in crate::runtime) fn client(connector: Option<&Connector>) -> Remote {
        let mut wire = Vec::new();
        let tunnel = connector.map(|connector| connector.connect(&mut wire).expect("random numbers"));
        Remote { tunnel, wire, ..Remote::default() }
    }

    /// The side that accepts; with an acceptor it uses TLS.
    pub(in crate::runtime) fn server(acceptor: Option<&Acceptor>) -> Remote {
        Remote {
            tunnel: acceptor.map(|acceptor| acceptor.accept().expect("a valid configuration")),
            ..Remote::default()
        }
    }

    /// Gives it its socket.
    pub(in crate::runtime) fn attach(&mut self, run: &mut Run, stream: TcpStream) {
        stream.set_nonblocking(true).and_then(|()| stream.set_nodelay(true)).expect("valid options");
        self.stream = Some(stream);
        self.tiny_writes = run.pick(&[0, 0, 4, 40]);
    }

    /// Queues plaintext.
    pub(in crate::runtime) fn send(&mut self, run: &mut Run, mut bytes: &[u8]) {
        let Some(tunnel) = &mut self.tunnel else { return self.wire.extend_from_slice(bytes) };
        while !bytes.is_empty() {
            let length = if run.one_in(4) { 1 + run.below(3) } else { run.near(&BUFFER_BYTES) };
            let record = bytes.split_off(..length.min(bytes.len())).expect("it is not longer");
            tunnel.seal(record, &mut self.wire).expect("the tunnel is open");
        }
    }

    /// Whether the kernel has everything that was queued.
    pub(in crate::runtime) fn is_flushed(&self) -> bool {
        self.written_bytes == self.wire.len() && !self.is_handshaking()
    }

    fn is_handshaking(&self) -> bool {
        self.tunnel.as_ref().is_some_and(Tunnel::is_handshaking)
    }

    /// May write once, and may read once. Even a slow reader reads during the TLS handshake.
    pub(in crate::runtime) fn step(&mut self, run: &mut Run, may_read: bool) {
        if run.one_in(2) {
            self.write(run);
        }
        if self.is_flushed()
            && self.stream.is_some()
            && let Some(ending) = self.ending.take()
        {
            self.end(run, ending);
        }
        if run.one_in(2) && (may_read || self.is_handshaking()) && !self.has_ended {
            self.read(run);
        }
    }

    fn write(&mut self, run: &mut Run) {
        let unsent = &self.wire[self.written_bytes..];
        let Some(stream) = self.stream.as_mut().filter(|_| !unsent.is_empty()) else { return };
        let length = if self.tiny_writes > 0 { run.pick(&[1, 1, 2, 7, 23]) } else { run.near(&BUFFER_BYTES) };
        self.tiny_writes = self.tiny_writes.saturating_sub(1);
        self.written_bytes += match stream.write(&unsent[..length.min(unsent.len())]) {
            Ok(count) => count,
            Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
            // The other side has closed. What it has sent before can still be read.
            Err(_) => unsent.len(),
        };
    }

    fn read(&mut self, run: &mut Run) {
        let Some(stream) = &mut self.stream else { return };
        let mut chunk = vec![0; run.near(&BUFFER_BYTES)];
        match (stream.read(&mut chunk), &mut self.tunnel) {
            (Err(error), _) if error.kind() == ErrorKind::WouldBlock => {}
            (Ok(0) | Err(_), _) => self.has_ended = true,
            (Ok(count), None) => self.received.extend_from_slice(&chunk[..count]),
            (Ok(count), Some(tunnel)) => {
                self.has_ended = tunnel.open(&chunk[..count], &mut self.received, &mut self.wire).is_err();
            }
        }
    }

    fn end(&mut self, run: &mut Run, ending: Ending) {
        let Some(stream) = &self.stream else { return };
        let done = match (ending, &mut self.tunnel) {
            (Ending::Reset, _) => {
                SockRef::from(stream).set_linger(Some(Duration::ZERO)).expect("a valid option");
                self.stream = None;
                self.has_ended = true;
                ending
            }
            (Ending::CloseNotify, Some(tunnel)) => {
                tunnel.close(&mut self.wire);
                ending
            }
            (Ending::BadRecord, Some(_)) => {
                self.wire.extend([&[0x17, 3, 3, 0, 32][..], &run.bytes(32)].concat());
                ending
            }
            _ => {
                // It fails if the other side has reset the connection.
                let _ = stream.shutdown(Shutdown::Write);
                Ending::HalfClose
            }
        };
        run.reach(Ending::PATHS[done as usize]);
    }
}
