//! Finds the end of a Redis client's pipeline, so that a graceful stop can close the connection there.
//!
//! A library that loses its connection resends the whole pipeline, including the commands that were applied. The
//! protocol does not mark the end of a pipeline, and the socket is also empty between two of the library's writes. But a
//! library begins its next pipeline only when it has all replies. So the server withholds the last bytes of its replies,
//! and takes a pause of the client for the end of the pipeline:
//!
//! ```text
//!                    stop
//! client   ─ write ───┼── write ── write ─────── pause ───────┬─ the next pipeline is not read, and is safe to resend
//! server   ── replies ┼──── replies, except their last bytes ─┴─ the last byte, and FIN
//! ```
//!
//! A pause that is too short cuts the pipeline of a thread that waits for a CPU. One that is too long runs into the
//! client's timeout, which also makes it resend. So the pause depends on what the client has sent, and the withheld
//! bytes trickle out during it: most libraries apply their timeout to each read.
//!
//! The network can cause a pause, too. The client's kernel holds back what was written until it gets an ACK, because of
//! Nagle's algorithm or a full congestion window. So a stopping server acknowledges input immediately, and adds the
//! connection's round trip to every pause.

use std::os::fd::BorrowedFd;

use crate::types::ids::Micros;

/// The pause after a single command. It suffices for the client's kernel to act on the ACK.
pub(super) const ACK_PAUSE_MICROS: u64 = 2_000;
/// The pause that ends a pipeline.
pub(super) const SHORT_PAUSE_MICROS: u64 = 20_000;
/// The same for a pipeline that is so long that a library may need several writes for it.
pub(super) const LONG_PAUSE_MICROS: u64 = 80_000;
/// How long the rest of a command or of a TLS record may take. It allows for one retransmission by TCP.
pub(super) const PARTIAL_COMMAND_MICROS: u64 = 300_000;
/// The most that the round trip adds to a pause.
pub(super) const NETWORK_DELAY_MICROS_MAX: u64 = 300_000;
/// A write of this size belongs to a long pipeline. redis-py writes 6,000 bytes at a time, and the server may read the
/// first few commands separately.
const LONG_PIPELINE_BYTES: usize = 5_500;
/// How many bytes are withheld. These are only a few replies, because each may belong to another caller of the client.
const WITHHELD_BYTES_MAX: usize = 16;

/// Returns the round-trip time of a socket, in microseconds. Tests replace the kernel's measurement.
pub(super) type RoundTripMeter = fn(BorrowedFd<'_>) -> u64;

/// What a connection with this shortest round trip adds to its pauses. A quarter more allows for jitter.
pub(super) fn network_delay_micros(round_trip_micros: u64) -> u64 {
    (round_trip_micros + round_trip_micros / 4).min(NETWORK_DELAY_MICROS_MAX)
}

/// Commands that a client has written together. The network may split them, usually within a command, so a write ends
/// when no input is left over.
#[derive(Clone, Copy, Default)]
pub(super) struct ClientWrite {
    pub(super) commands: u64,
    pub(super) bytes: usize,
}

impl ClientWrite {
    /// For how long more of its pipeline may follow.
    #[inline]
    pub(super) fn pause_micros(self) -> u64 {
        match self.commands {
            _ if self.bytes >= LONG_PIPELINE_BYTES => LONG_PAUSE_MICROS,
            0 | 1 => 0,
            _ => SHORT_PAUSE_MICROS,
        }
    }
}

/// The state of a connection that a stopping server still reads.
pub(super) struct LastPipeline {
    /// The end of the replies. The session writes here instead of to the socket's queue.
    pub(super) withheld: Vec<u8>,
    /// How much the client had sent at the last check.
    pub(super) arrived_bytes: u64,
    /// How much had been read at the last ACK.
    pub(super) acknowledged_bytes: u64,
    pub(super) network_delay_micros: u64,
    /// Whether a write has had several commands or a long one. Until then, each command gets only the pause for an ACK,
    /// so that a shared connection with a moderate load does not lengthen the stop.
    pub(super) has_pipeline: bool,
    /// Since when the first of the withheld bytes has been waiting for its turn.
    trickled_at: Micros,
}

impl LastPipeline {
    pub(super) fn new(now: Micros, arrived_bytes: u64, network_delay_micros: u64) -> LastPipeline {
        LastPipeline {
            withheld: Vec::new(),
            arrived_bytes,
            acknowledged_bytes: 0,
            network_delay_micros,
            has_pipeline: false,
            trickled_at: now,
        }
    }

    /// Moves all but the last bytes of the replies to `queue`.
    pub(super) fn pass_on(&mut self, queue: &mut Vec<u8>) {
        queue.extend(self.withheld.drain(..self.withheld.len().saturating_sub(WITHHELD_BYTES_MAX)));
        self.withheld.shrink_to(WITHHELD_BYTES_MAX);
    }

    /// Moves withheld bytes to `queue`, evenly spread over the time until `pause_end`. The last byte always stays.
    pub(super) fn trickle(&mut self, now: Micros, pause_end: Micros, queue: &mut Vec<u8>) {
        let elapsed = now.0.saturating_sub(self.trickled_at.0);
        let remaining = pause_end.0.saturating_sub(now.0).max(1);
        let due = self.withheld.len() as u64 * elapsed / (elapsed + remaining);
        if due > 0 || self.withheld.len() <= 1 {
            self.trickled_at = now;
        }
        queue.extend(self.withheld.drain(..due as usize));
    }
}
