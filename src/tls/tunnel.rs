//! One TLS connection, without its socket.

use std::fmt;
use std::io::{self, BufRead as _, Read, Write as _};

use rustls::Connection;

use super::TlsError;
use super::record_boundary::RecordBoundary;

/// The size of rustls's receive buffer, until a larger record makes it grow.
const SMALL_RECORD_BYTES: usize = 4 << 10;

/// Encrypts and decrypts the bytes of one connection.
///
/// Nothing that is ready stays inside: every call hands over all plaintext and all bytes to send. So the owner only has
/// to watch its socket. After an error the connection has to be closed.
pub struct Tunnel {
    connection: Connection,
    is_closed: bool,
    received: RecordBoundary,
}

impl Tunnel {
    pub(super) fn new(mut connection: Connection) -> Tunnel {
        // With a limit, rustls would take only a part of a large reply. The owner limits its own queue.
        connection.set_buffer_limit(None);
        Tunnel { connection, is_closed: false, received: RecordBoundary::default() }
    }

    /// Takes bytes that were received. Appends their plaintext to `plaintext`, and bytes to send to `answer`.
    ///
    /// # Errors
    /// The handshake has failed, or bytes were damaged. `answer` then tells the other side why.
    pub fn open(&mut self, wire: &[u8], plaintext: &mut Vec<u8>, answer: &mut Vec<u8>) -> Result<(), TlsError> {
        self.open_with(wire, |chunk| plaintext.extend_from_slice(chunk), answer)
    }

    /// As [`Tunnel::open`], but passes the plaintext to `take`, chunk by chunk.
    ///
    /// # Errors
    /// As [`Tunnel::open`].
    pub fn open_with(
        &mut self,
        mut wire: &[u8],
        mut take: impl FnMut(&[u8]),
        answer: &mut Vec<u8>,
    ) -> Result<(), TlsError> {
        self.received.advance(wire);
        let mut result = Ok(());
        let mut has_large_record = false;
        let mut take = |chunk: &[u8]| {
            has_large_record |= chunk.len() > SMALL_RECORD_BYTES;
            take(chunk);
        };
        while result.is_ok() && !wire.is_empty() && !self.is_closed {
            result = self.open_some(&mut wire, &mut take);
        }

        if has_large_record {
            // rustls shrinks its buffer only before a read. Without this one, an idle connection would keep 32 KiB.
            let _ = self.connection.read_tls(&mut NoBytes);
        }
        self.take_records(answer);
        result
    }

    /// rustls takes a few KiB at a time, and no more until their plaintext is read.
    fn open_some(&mut self, wire: &mut &[u8], take: &mut impl FnMut(&[u8])) -> Result<(), TlsError> {
        self.connection.read_tls(wire).map_err(|error| TlsError::Protocol(error.to_string()))?;
        let state = self.connection.process_new_packets().map_err(|error| TlsError::of(&error))?;
        self.is_closed = state.peer_has_closed();

        let mut reader = self.connection.reader();
        while let Ok(chunk @ [_, ..]) = reader.fill_buf() {
            let length = chunk.len();
            take(chunk);
            reader.consume(length);
        }
        Ok(())
    }

    /// Encrypts `plaintext`, and appends it to `wire`. During the handshake it is held back, and becomes part of the
    /// answer of a later [`Tunnel::open`].
    ///
    /// # Errors
    /// The connection has failed.
    pub fn seal(&mut self, plaintext: &[u8], wire: &mut Vec<u8>) -> Result<(), TlsError> {
        self.write(plaintext)?;
        self.take_records(wire);
        Ok(())
    }

    /// As [`Tunnel::seal`], for the end of a queue: replaces `queue[from..]` by its encrypted form.
    ///
    /// # Errors
    /// The connection has failed. The plaintext is dropped.
    pub fn seal_in_place(&mut self, queue: &mut Vec<u8>, from: usize) -> Result<(), TlsError> {
        let result = self.write(&queue[from..]);
        queue.truncate(from);
        self.take_records(queue);
        result
    }

    /// Appends the message that ends this side's direction (`close_notify`).
    pub fn close(&mut self, wire: &mut Vec<u8>) {
        self.connection.send_close_notify();
        self.take_records(wire);
    }

    /// Whether the handshake is under way. A client's handshake ends before the server has checked its certificate.
    #[must_use]
    pub fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking()
    }

    /// Whether the received bytes end within a record, so that the other side has sent more.
    #[must_use]
    pub fn has_partial_record(&self) -> bool {
        self.received.is_inside_record()
    }

    /// Whether the other side has ended its direction. Later bytes are ignored.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    fn write(&mut self, plaintext: &[u8]) -> Result<(), TlsError> {
        self.connection.writer().write_all(plaintext).map_err(|error| TlsError::Protocol(error.to_string()))
    }

    /// Moves what rustls wants to send to `wire`.
    pub(super) fn take_records(&mut self, wire: &mut Vec<u8>) {
        while self.connection.wants_write() {
            self.connection.write_tls(wire).expect("a vector takes all bytes");
        }
    }
}

/// A socket on which nothing has arrived.
struct NoBytes;

impl Read for NoBytes {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::ErrorKind::WouldBlock.into())
    }
}

impl fmt::Debug for Tunnel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tunnel").field("is_handshaking", &self.is_handshaking()).finish_non_exhaustive()
    }
}
