//! Frees the disk space of removed files in the background, with a rate limit.
//!
//! A file system that is mounted with `discard` tells the disk about all blocks that are freed, and some disks hold
//! back log writes meanwhile: for most of a second for a file of 1 GiB. So a file is opened before it is removed, and
//! keeps its blocks. They are then freed in small pieces. While the log is in use, a pause follows each piece, in
//! proportion to the time that it took. There are no pauses while the log grows fast, because files are then replaced
//! fast, too.
//!
//! ```text
//! Status ──► Piece ──► Pause ──► Status … ──► closed
//! ```
//!
//! Only files without a name are touched. So a hard link in a backup keeps its content, and if the process dies, the
//! kernel frees the rest. If disk space is short, a removal frees its file at once.

use std::collections::VecDeque;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use super::fill_pace::IDLE_AFTER;
use super::open_file::OpenFile;
use super::syscall::{FileStatus, Syscall};

/// This many files wait to be freed, at most. Further ones are freed at once.
const WAITING_FILES_MAX: usize = 32;
/// Disk space counts as short unless this much is free, and as much again as waits to be freed.
const ROOM_BYTES_MIN: u64 = 1 << 30;
/// Size of a piece while the log is in use.
const PIECE_BYTES_MIN: u64 = 512 << 10;
/// Size of a piece while the log is idle, or grows fast.
const PIECE_BYTES_MAX: u64 = 16 << 20;
/// Bytes that are freed without a pause for each byte of log.
const FREED_PER_LOG_BYTE: u64 = 8;
/// A pause is this many times as long as the piece before it took.
const PAUSE_FACTOR: u32 = 15;
/// The longest pause. So at least 30 MiB are freed in a second, if the disk can.
const PAUSE_MAX: Duration = Duration::from_millis(16);

/// How fast the log grows, and so how much may be freed.
#[derive(Debug, Default)]
struct FreePace {
    due_bytes: u64,
    last_append: Option<Instant>,
}

impl FreePace {
    fn note_append(&mut self, now: Instant, bytes: usize) {
        self.due_bytes = self.due_bytes.saturating_add(FREED_PER_LOG_BYTE * bytes as u64);
        self.last_append = Some(now);
    }

    fn is_idle(&self, now: Instant) -> bool {
        self.last_append.is_none_or(|at| now.saturating_duration_since(at) >= IDLE_AFTER)
    }

    fn next_piece(&mut self, now: Instant) -> u64 {
        let wanted = if self.is_idle(now) { PIECE_BYTES_MAX } else { self.due_bytes };
        let bytes = (wanted - wanted % PIECE_BYTES_MIN).clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX);
        self.due_bytes = self.due_bytes.saturating_sub(bytes);
        bytes
    }

    /// The pause after a piece that took so long.
    fn pause(&self, now: Instant, took: Duration) -> Option<Duration> {
        (!self.is_idle(now) && self.due_bytes < PIECE_BYTES_MIN).then(|| (PAUSE_FACTOR * took).min(PAUSE_MAX))
    }
}

/// A removed file. Its bytes before `freed` have no disk space.
pub(super) struct RemovedFile {
    file: OpenFile,
    freed: u64,
    bytes: u64,
}

/// One request to the kernel, with all memory that it refers to.
pub(super) enum FreeStep {
    /// Find out whether the file has another name, and whether disk space is short.
    Status { removed: RemovedFile },
    /// Free the next bytes.
    Piece { removed: RemovedFile, bytes: u64, since: Instant },
    /// Wait before the next piece.
    Pause { time: Duration },
}

impl FreeStep {
    /// The system call of this step.
    pub(super) fn syscall(&self) -> Syscall<'_> {
        match self {
            FreeStep::Status { removed } => Syscall::Status { file: removed.file.as_fd() },
            FreeStep::Piece { removed, bytes, .. } => Syscall::punch_hole(removed.file.as_fd(), removed.freed, *bytes),
            FreeStep::Pause { time } => Syscall::Sleep(*time),
        }
    }
}

/// The removed files of a store that still have disk space. One step is under way at a time.
#[derive(Default)]
pub(super) struct Freeing {
    waiting: VecDeque<RemovedFile>,
    /// What is left of them, and of the one in the present step.
    bytes: u64,
    pace: FreePace,
    /// The file system has refused to free a part of a file.
    is_refused: bool,
}

impl Freeing {
    /// A log write begins.
    pub(super) fn note_append(&mut self, now: Instant, bytes: usize) {
        self.pace.note_append(now, bytes);
    }

    /// Whether a file that is about to be removed may be kept open, to be [added](Freeing::add) afterwards.
    pub(super) fn accepts(&self, file: FileStatus) -> bool {
        !self.is_refused && self.waiting.len() < WAITING_FILES_MAX && !self.is_short_of_room(file, file.bytes)
    }

    fn is_short_of_room(&self, status: FileStatus, more_bytes: u64) -> bool {
        !status.has_room((ROOM_BYTES_MIN + self.bytes).saturating_add(more_bytes))
    }

    /// Takes a file after its removal. If it still has a name, it will only be closed.
    pub(super) fn add(&mut self, file: OpenFile) {
        if self.bytes == 0 {
            self.pace.due_bytes = 0;
        }
        let bytes = file.status.bytes;
        self.bytes += bytes;
        self.waiting.push_back(RemovedFile { file, freed: 0, bytes });
    }

    /// The first step of the next piece, if a file waits.
    pub(super) fn next_piece(&mut self) -> Option<FreeStep> {
        self.waiting.retain(|removed| removed.freed < removed.bytes);
        self.waiting.pop_front().map(|removed| FreeStep::Status { removed })
    }

    /// Handles the kernel's result of a step. Returns the next one, if there is one.
    pub(super) fn finish(&mut self, step: FreeStep, result: i32, status: FileStatus) -> Option<FreeStep> {
        match step {
            // The content of a file that may have a name must stay.
            FreeStep::Status { removed } if result < 0 || status.has_name => {
                self.bytes -= removed.bytes - removed.freed;
                self.next_piece()
            }
            FreeStep::Status { removed } => {
                if self.is_short_of_room(status, 0) {
                    self.pace.due_bytes = self.bytes.max(PIECE_BYTES_MAX);
                }
                let since = Instant::now();
                let bytes = self.pace.next_piece(since).min(removed.bytes - removed.freed);
                Some(FreeStep::Piece { removed, bytes, since })
            }
            FreeStep::Piece { mut removed, bytes, since } => {
                // Closing the file frees the rest.
                self.is_refused |= result < 0;
                let bytes = if result < 0 { removed.bytes - removed.freed } else { bytes };
                removed.freed += bytes;
                self.bytes -= bytes;
                self.waiting.push_front(removed);
                match self.pace.pause(Instant::now(), since.elapsed()) {
                    Some(time) => Some(FreeStep::Pause { time }),
                    None => self.next_piece(),
                }
            }
            FreeStep::Pause { .. } => self.next_piece(),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::disk::freeing::*;
    use crate::types::limits::WAL_BLOCK_BYTES;

    const TOOK: Duration = Duration::from_micros(100);

    #[test]
    fn pieces_are_small_and_have_pauses_only_while_the_log_is_in_use() {
        let (mut pace, now) = (FreePace::default(), Instant::now());
        assert_eq!((pace.next_piece(now), pace.pause(now, TOOK)), (PIECE_BYTES_MAX, None));
        pace.note_append(now, WAL_BLOCK_BYTES);
        assert_eq!((pace.next_piece(now), pace.pause(now, TOOK)), (PIECE_BYTES_MIN, Some(PAUSE_FACTOR * TOOK)));
        assert_eq!(pace.pause(now, Duration::from_secs(1)), Some(PAUSE_MAX));
        let later = now + IDLE_AFTER;
        assert_eq!((pace.next_piece(later), pace.pause(later, TOOK)), (PIECE_BYTES_MAX, None));
    }

    #[test]
    fn there_is_no_pause_while_freeing_is_behind_the_log() {
        for blocks in [1, 15, 16, 17, 100, 1_024] {
            let (mut pace, now, mut freed) = (FreePace::default(), Instant::now(), 0);
            for appends in 1..100 {
                pace.note_append(now, blocks * WAL_BLOCK_BYTES);
                while pace.pause(now, TOOK).is_none() {
                    freed += pace.next_piece(now);
                }
                let log_bytes = (appends * blocks * WAL_BLOCK_BYTES) as u64;
                assert!(freed + PIECE_BYTES_MIN > FREED_PER_LOG_BYTE * log_bytes, "{blocks} blocks");
            }
        }
    }
}
