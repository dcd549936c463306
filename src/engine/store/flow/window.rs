//! The window of a store: how many bytes of bulk writes it may have accepted and not applied.
//!
//! The window is as small as keeps the slowest voter busy. It changes once in a *round*, in which it admits its own
//! size. It grows if held parts have waited longer for commits than for backlogs: then a disk or a link is the limit,
//! and needs more in flight. If they have waited otherwise, it shrinks. So a burst takes about as long to apply as to
//! commit.

use dkc_types::ids::Micros;
use dkc_types::limits::SHARD_UNCOMMITTED_BYTES_MAX;

/// The window grows by this fraction of itself.
const GROWTH_DIVISOR: usize = 2;
/// It shrinks by this fraction.
const SHRINK_DIVISOR: usize = 4;

/// What held parts wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wait {
    /// The window is full, and the core has nothing to apply.
    Commits,
    /// The window is full, and the core is busy with it.
    Applying,
    /// A voter is congested.
    Backlog,
}

#[derive(Default)]
pub(super) struct BulkWindow {
    /// It may be below the minimum, which callers pass in.
    bytes: usize,
    /// The present wait, and when it was last noted.
    wait: Option<(Wait, Micros)>,
    /// In this round: the waits for commits less those for backlogs, if parts have waited, and the bytes admitted.
    balance_micros: Option<i64>,
    admitted_bytes: usize,
}

impl BulkWindow {
    pub(super) fn bytes(&self, bytes_min: usize) -> usize {
        self.bytes.max(bytes_min)
    }

    /// Held parts wait for this from now on.
    pub(super) fn begin_wait(&mut self, now: Micros, wait: Wait) {
        self.wait = Some((wait, now));
    }

    /// Counts the wait that has lasted until now, if any. Even the shortest counts.
    pub(super) fn end_wait(&mut self, now: Micros) {
        let Some((wait, since)) = self.wait.take() else { return };
        let micros = (now.0 - since.0).max(1) as i64;
        *self.balance_micros.get_or_insert(0) += match wait {
            Wait::Commits => micros,
            Wait::Applying => 0,
            Wait::Backlog => -micros,
        };
    }

    pub(super) fn note_admitted(&mut self, bytes: usize, bytes_min: usize) {
        let size = self.bytes(bytes_min);
        self.admitted_bytes += bytes;
        if self.admitted_bytes < size {
            return;
        }
        self.admitted_bytes = 0;
        self.bytes = match self.balance_micros.take() {
            None => size,
            Some(1..) => (size + size / GROWTH_DIVISOR).min(SHARD_UNCOMMITTED_BYTES_MAX),
            Some(_) => size - size / SHRINK_DIVISOR,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_wait_changes_the_window() {
        let mut window = BulkWindow::default();
        let mut after = |wait: Option<Wait>| {
            wait.inspect(|wait| window.begin_wait(Micros(0), *wait));
            window.end_wait(Micros(100));
            window.note_admitted(1 << 20, 1_024);
            window.bytes(1_024)
        };
        let waits = [Some(Wait::Commits), Some(Wait::Commits), None, Some(Wait::Applying), Some(Wait::Backlog)];
        assert_eq!(waits.map(&mut after), [1_536, 2_304, 2_304, 1_728, 1_296]);
    }
}
