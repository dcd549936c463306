//! The bytes of a client's connection, without I/O. Every client uses this, whatever protocol it speaks.
//!
//! ```text
//!  queue ──► unsent ──► socket ──► space ──► received
//! ```

use crate::types::limits::REPLY_BYTES_MAX;
use crate::wire::frame::Decoder;

/// Maximum number of bytes that a client reads from its socket at a time.
const READ_BYTES: usize = 64 << 10;

/// The buffers of a connection. The caller appends requests to [`queue`](Self::queue), sends
/// [`unsent`](Self::unsent), reads into [`space`](Self::space), and takes replies from [`received`](Self::received).
#[derive(Debug)]
pub struct Transport {
    /// Bytes for the socket; `wire[..wire_sent]` are sent.
    wire: Vec<u8>,
    wire_sent: usize,
    /// Queued bytes that the server may have received, since the connection began.
    sent: u64,
    received: Decoder,
}

impl Transport {
    /// A connection in plain text.
    #[must_use]
    pub fn plain() -> Transport {
        Transport { wire: Vec::new(), wire_sent: 0, sent: 0, received: Decoder::new(REPLY_BYTES_MAX) }
    }

    /// The buffer to append requests to.
    pub fn queue(&mut self) -> &mut Vec<u8> {
        // Sent bytes are removed once they fill more than half of the buffer. So its size stays in proportion to what
        // is unsent, even if there is always more to send.
        if self.wire_sent > self.wire.len() / 2 {
            self.wire.drain(..self.wire_sent);
            self.wire_sent = 0;
        }
        &mut self.wire
    }

    /// The bytes to send next.
    #[must_use]
    pub fn unsent(&self) -> &[u8] {
        &self.wire[self.wire_sent..]
    }

    /// Number of bytes that wait to be sent.
    #[must_use]
    pub fn backlog_bytes(&self) -> usize {
        self.unsent().len()
    }

    /// Records that the first `count` of the [`unsent`](Self::unsent) bytes were sent.
    pub fn note_sent(&mut self, count: usize) {
        self.wire_sent += count;
        self.sent += count as u64;
        if self.wire_sent == self.wire.len() {
            self.wire.clear();
            self.wire_sent = 0;
        }
    }

    /// Number of bytes queued since the connection began.
    pub(super) fn queued_bytes(&self) -> u64 {
        self.sent + self.unsent().len() as u64
    }

    /// How many of them the server may have received.
    pub(super) fn sent_bytes(&self) -> u64 {
        self.sent
    }

    /// The buffer to read from the socket into.
    pub fn space(&mut self) -> &mut [u8] {
        self.received.space(READ_BYTES)
    }

    /// Records that `count` bytes were read into [`space`](Self::space).
    pub fn note_read(&mut self, count: usize) {
        self.received.filled(count);
    }

    /// What the server has sent.
    pub fn received(&mut self) -> &mut Decoder {
        &mut self.received
    }
}
