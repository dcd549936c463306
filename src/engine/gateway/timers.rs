//! The queue of scheduled retries. Timeouts are in `in_flight`: every request has one, so they need a cheaper queue.

use std::collections::BTreeMap;

use crate::store::part::{PartRequest, Ticket};
use dkc_types::ids::{Micros, ShardId};

/// A scheduled action.
pub(crate) enum Timer {
    /// Sends a part again whose shard had no known leader.
    Resend(PartRequest),
    /// Lets a request repeat parts of its current step.
    Repeat(Ticket),
}

/// Timers, by their time and then in the order in which they were set.
#[derive(Default)]
pub(crate) struct Timers {
    queue: BTreeMap<(Micros, u64), Timer>,
    last_number: u64,
}

impl Timers {
    pub(crate) fn set(&mut self, at: Micros, timer: Timer) {
        self.last_number += 1;
        self.queue.insert((at, self.last_number), timer);
    }

    #[inline]
    pub(crate) fn deadline(&self) -> Option<Micros> {
        self.queue.first_key_value().map(|((at, _), _)| *at)
    }

    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }

    pub(crate) fn pop_due(&mut self, now: Micros) -> Option<Timer> {
        Some(self.queue.first_entry().filter(|first| first.key().0 <= now)?.remove())
    }

    /// Removes the parts that wait for the leader of a shard.
    pub(crate) fn take_parts(&mut self, shard: ShardId) -> Vec<PartRequest> {
        let timers = self.queue.extract_if(.., |_, timer| matches!(timer, Timer::Resend(part) if part.shard == shard));
        timers.filter_map(|(_, timer)| if let Timer::Resend(part) = timer { Some(part) } else { None }).collect()
    }
}

/// The earlier of two deadlines.
#[inline]
pub(crate) fn earlier(a: Option<Micros>, b: Option<Micros>) -> Option<Micros> {
    a.into_iter().chain(b).min()
}
