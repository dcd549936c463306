//! The rate limit for filling a new log segment with zeros.
//!
//! The fsync of a log write flushes the disk's cache, with all zeros that are in it. At full speed these are megabytes,
//! and increments wait for milliseconds. So while the log is in use, zeros are written in small pieces, with pauses,
//! and at least twice as fast as the log grows. Then the next segment is ready when half of the present one is used.
//!
//! A saturated disk takes one piece for each log write. So after a large log write, a piece is larger than usual.

use std::time::{Duration, Instant};

use crate::types::limits::{WAL_BLOCK_BYTES, WAL_WRITE_BYTES_MAX, WAL_ZERO_BYTES_MAX};

/// The pause between two small pieces.
pub(super) const PAUSE: Duration = Duration::from_millis(4);
/// Size of a small piece.
const PIECE_BYTES_MIN: usize = 64 << 10;
/// Size of the piece after the largest log write.
pub(super) const PIECE_BYTES_MAX: usize = ZEROS_PER_LOG_BYTE * WAL_WRITE_BYTES_MAX;
/// Zeros to write for each byte of log.
const ZEROS_PER_LOG_BYTE: usize = 2;
/// After this time without a log write, other work of the disk delays nobody. The log may even be waiting for it.
pub(super) const IDLE_AFTER: Duration = Duration::from_millis(20);

/// How many zeros are due.
#[derive(Debug, Default)]
pub(super) struct FillPace {
    due_bytes: usize,
    last_append: Option<Instant>,
    last_append_bytes: usize,
    has_paused: bool,
}

impl FillPace {
    /// A new segment begins to be filled.
    pub(super) fn begin(&mut self) {
        self.due_bytes = 0;
    }

    /// A log write begins.
    pub(super) fn note_append(&mut self, now: Instant, bytes: usize) {
        self.due_bytes = self.due_bytes.saturating_add(ZEROS_PER_LOG_BYTE * bytes);
        self.last_append = Some(now);
        self.last_append_bytes = bytes;
    }

    /// Size of the next piece, in whole blocks. `None` if a [`PAUSE`] comes first; never twice in a row.
    pub(super) fn next_piece(&mut self, now: Instant) -> Option<usize> {
        let is_idle = self.last_append.is_none_or(|at| now.saturating_duration_since(at) >= IDLE_AFTER);
        self.has_paused = !is_idle && !self.has_paused && self.due_bytes < PIECE_BYTES_MIN;
        if self.has_paused {
            return None;
        }
        let least = if is_idle { WAL_ZERO_BYTES_MAX } else { PIECE_BYTES_MIN };
        let most = WAL_ZERO_BYTES_MAX.max(ZEROS_PER_LOG_BYTE * self.last_append_bytes);
        let bytes = self.due_bytes.clamp(least, most).next_multiple_of(WAL_BLOCK_BYTES);
        self.due_bytes = self.due_bytes.saturating_sub(bytes);
        Some(bytes)
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::disk::fill_pace::*;

    #[test]
    fn zeros_come_in_small_pieces_only_while_the_log_is_in_use() {
        let (mut pace, now) = (FillPace::default(), Instant::now());
        assert_eq!(pace.next_piece(now), Some(WAL_ZERO_BYTES_MAX));
        pace.note_append(now, WAL_BLOCK_BYTES);
        let pieces = [(); 4].map(|()| pace.next_piece(now));
        assert_eq!(pieces, [None, Some(PIECE_BYTES_MIN), None, Some(PIECE_BYTES_MIN)]);
        assert_eq!([(); 2].map(|()| pace.next_piece(now + IDLE_AFTER)), [Some(WAL_ZERO_BYTES_MAX); 2]);
    }

    #[test]
    fn one_piece_for_each_log_write_keeps_ahead_of_the_log() {
        for write_time in [Duration::ZERO, 5 * IDLE_AFTER] {
            let (mut pace, now) = (FillPace::default(), Instant::now());
            pace.note_append(now, WAL_WRITE_BYTES_MAX);
            assert_eq!(pace.next_piece(now + write_time), Some(2 * WAL_WRITE_BYTES_MAX));
        }
    }

    #[test]
    fn there_is_no_pause_while_zeros_are_behind_the_log() {
        for blocks in [1, 7, 8, 9, 100, 512] {
            let (mut pace, now, mut zeros) = (FillPace::default(), Instant::now(), 0);
            for appends in 1..100 {
                pace.note_append(now, blocks * WAL_BLOCK_BYTES);
                zeros += std::iter::from_fn(|| pace.next_piece(now)).sum::<usize>();
                assert!(zeros + PIECE_BYTES_MIN > 2 * appends * blocks * WAL_BLOCK_BYTES, "{blocks} blocks");
            }
        }
    }
}
