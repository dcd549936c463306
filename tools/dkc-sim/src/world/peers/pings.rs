//! When a store measures its round trips. As on a server, a ping follows a message of the control lane, and only a turn of
//! the other store answers it.

use std::collections::BTreeMap;

use dkc_types::ids::{Micros, NodeId};
use dkc_types::location::StoreLocation;

/// The time between two pings doubles from the first value to the second.
const PAUSE_MICROS_MIN: u64 = 100_000;
const PAUSE_MICROS_MAX: u64 = 5_000_000;

#[derive(Default)]
struct Schedule {
    next_at: Micros,
    pause_micros: u64,
}

/// The pings of one store.
#[derive(Default)]
pub(in crate::world) struct Pings(BTreeMap<StoreLocation, Schedule>);

impl Pings {
    /// Returns whether a ping is to be sent now. The next one waits for its pong, or for the longest pause.
    pub(in crate::world) fn take_due(&mut self, now: Micros, to: StoreLocation) -> bool {
        let schedule = self.0.entry(to).or_default();
        let is_due = schedule.next_at <= now;
        if is_due {
            schedule.next_at = now.plus(PAUSE_MICROS_MAX);
        }
        is_due
    }

    pub(in crate::world) fn note_pong(&mut self, from: StoreLocation, sent_at: Micros) {
        let schedule = self.0.entry(from).or_default();
        schedule.pause_micros = (2 * schedule.pause_micros).clamp(PAUSE_MICROS_MIN, PAUSE_MICROS_MAX);
        schedule.next_at = sent_at.plus(schedule.pause_micros);
    }

    /// The connections to a node have broken.
    pub(in crate::world) fn reset(&mut self, node: NodeId) {
        self.0.retain(|to, _| to.node != node);
    }
}
