//! Pings on a connection to another store. They measure the round-trip time, and show that the other process runs.

use std::collections::VecDeque;

use crate::types::ids::Micros;

/// The time between the first two measurements. It doubles with each one. A store that has just started replies late,
/// so the first samples come quickly.
const PAUSE_MICROS_MIN: u64 = 100_000;
/// The longest time between two measurements.
const PAUSE_MICROS_MAX: u64 = 5_000_000;

/// The pings of one connection.
#[derive(Default)]
pub(super) struct Pings {
    /// When the pings without a reply were sent, oldest first.
    unanswered: VecDeque<Micros>,
    pause_micros: u64,
    next_at: Micros,
}

impl Pings {
    pub(super) fn unanswered(&self) -> usize {
        self.unanswered.len()
    }

    /// Whether it is time for a measurement.
    pub(super) fn is_due(&self, now: Micros) -> bool {
        self.next_at <= now
    }

    pub(super) fn note_ping(&mut self, now: Micros) {
        self.unanswered.push_back(now);
        self.pause_micros = (2 * self.pause_micros).clamp(PAUSE_MICROS_MIN, PAUSE_MICROS_MAX);
        self.next_at = now.plus(self.pause_micros);
    }

    /// Returns the round-trip time in microseconds, unless no ping was sent.
    pub(super) fn note_pong(&mut self, now: Micros) -> Option<u64> {
        self.unanswered.pop_front().map(|sent_at| now.0.saturating_sub(sent_at.0))
    }
}
