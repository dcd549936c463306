//! Whether a client reads the replies that wait for it.
//!
//! The kernel's send buffer can hold several MiB, and a socket becomes writable only when a third of it is free. A slow
//! client may read steadily for longer than `--reply-timeout` before that happens. So a send queue that has shrunk in
//! the kernel counts as progress, too. The kernel reports no event for that, so the store has to poll.

use crate::types::ids::Micros;

/// How often the kernel's queue is polled within one timeout. A client that reads nothing is closed one interval late.
const POLLS_PER_TIMEOUT: u64 = 4;

/// Replies that have not reached their client.
#[derive(Clone, Copy, Debug)]
pub(super) struct Undelivered {
    /// When the client was last seen to read.
    progress_at: Micros,
    polled_at: Micros,
    /// The kernel's queue at the last poll. The first poll counts as progress, so that sending needs no system call.
    kernel_bytes: usize,
}

impl Undelivered {
    /// Replies whose client has just made progress.
    pub(super) fn new(now: Micros) -> Undelivered {
        Undelivered { progress_at: now, polled_at: now, kernel_bytes: usize::MAX }
    }

    /// Notes the current length of the kernel's queue.
    pub(super) fn poll(&mut self, now: Micros, kernel_bytes: usize) {
        if kernel_bytes < self.kernel_bytes {
            self.progress_at = now;
        }
        self.kernel_bytes = kernel_bytes;
        self.polled_at = now;
    }

    /// When to poll next. If that is still due after a poll, the client has read nothing for `timeout_micros`.
    pub(super) fn deadline(&self, timeout_micros: u64) -> Micros {
        let next_poll = self.polled_at.plus(timeout_micros.div_ceil(POLLS_PER_TIMEOUT));
        next_poll.min(self.progress_at.plus(timeout_micros))
    }
}
