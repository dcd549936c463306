//! Fair scheduling: heavy clients do not delay light ones.
//!
//! A store does one thing at a time, so a request waits at least for what the store is doing when it arrives. The engine
//! bounds its own work (`store/budget.rs`). While there is a *light* client, one that sends a small request now and then and
//! reads its answers, these rules apply:
//!
//! - Turns are *short*: the engine gets a smaller budget, and answers light requests before it spends the budget.
//! - A connection that has used its share of a turn and wants more, or asks for something that takes long, is
//!   *deferred*: for a while it is served after all others, and a turn ends once it has lasted [`TURN_MICROS_MAX`].
//! - A large reply is sent in pieces, and for each piece the connection queues as a deferred one.
//!
//! There is no rate limit per client: a client alone may use the whole store.
//!
//! Without a light client nobody needs these rules, and a few long turns cost less than many short ones.
//!
//! Reads do not wait for the log. So a store lets requests gather behind a log write only while nobody reads.

use crate::store::budget::TurnLength;
use crate::store::part::PartBody;
use crate::types::ids::Micros;
use crate::types::limits::LIGHT_CLIENT_MICROS;

/// Fairness: how long a loop iteration lasts, approximately, before connections that have used their share wait for the
/// next one.
const TURN_MICROS_MAX: u64 = 200;
/// A part with more increments is not that of a light client.
const LIGHT_PART_KEYS_MAX: u32 = 32;
/// For how long a store leaves its sockets unread while increments gather behind a log write, at most.
const GATHER_MICROS_MAX: u64 = 300;

/// State of the fair scheduling of one store.
#[derive(Debug, Default)]
pub(crate) struct FairScheduler {
    light_until: Micros,
    /// Until when clients count as reading.
    reading_until: Micros,
}

impl FairScheduler {
    /// A light request has arrived.
    pub(crate) fn note_light_request(&mut self, now: Micros) {
        self.light_until = now.plus(LIGHT_CLIENT_MICROS);
    }

    /// A part of another store's gateway may be that of a light client, unless it is a long read or a batch.
    pub(crate) fn note_remote_part(&mut self, now: Micros, part: &PartBody) {
        match part.unscoped() {
            PartBody::TopK { .. } | PartBody::TopRecent { .. } | PartBody::Scan(_) => {}
            PartBody::Increment { count, .. } if *count > LIGHT_PART_KEYS_MAX => {}
            _ => self.note_light_request(now),
        }
    }

    /// Whether a light request has arrived in the turn that `began`.
    pub(crate) fn has_light_request(&self, began: Micros) -> bool {
        self.light_until == began.plus(LIGHT_CLIENT_MICROS)
    }

    /// The length of a turn that begins now.
    pub(crate) fn turn_length(&self, now: Micros) -> TurnLength {
        if now < self.light_until { TurnLength::Short } else { TurnLength::Full }
    }

    /// A part of a request has arrived, or passes through.
    pub(crate) fn note_part(&mut self, now: Micros, part: &PartBody) {
        if part.is_read() {
            self.reading_until = now.plus(LIGHT_CLIENT_MICROS);
        }
    }

    /// Until when requests may gather behind a log write without being received.
    pub(crate) fn gather_until(&self, now: Micros) -> Micros {
        if now < self.reading_until { now } else { now.plus(GATHER_MICROS_MAX) }
    }

    /// When a turn that began at `began` must end although deferred connections wait. `None` if it need not.
    pub(crate) fn turn_deadline(&self, began: Micros) -> Option<Micros> {
        (began < self.light_until).then(|| began.plus(TURN_MICROS_MAX))
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::reactor::fair_scheduler::*;

    #[test]
    fn turns_have_a_deadline_only_while_there_is_a_light_client() {
        let mut scheduler = FairScheduler::default();
        let now = Micros(1_000_000);
        assert_eq!(scheduler.turn_deadline(now), None);
        scheduler.note_light_request(now);
        assert_eq!(scheduler.turn_deadline(now), Some(now.plus(TURN_MICROS_MAX)));
        assert_eq!(scheduler.turn_deadline(now.plus(LIGHT_CLIENT_MICROS)), None);
    }

    #[test]
    fn only_small_parts_of_other_stores_shorten_the_turns() {
        let mut scheduler = FairScheduler::default();
        let now = Micros(1_000_000);
        for (count, length) in [(1_000, TurnLength::Full), (1, TurnLength::Short)] {
            let part = PartBody::Increment { count, encoded: Vec::new(), want_values: false, stamp: None };
            scheduler.note_remote_part(now, &part);
            assert_eq!(scheduler.turn_length(now.plus(1)), length);
        }
        assert!(scheduler.has_light_request(now) && !scheduler.has_light_request(now.plus(1)));
        assert_eq!(scheduler.turn_length(now.plus(LIGHT_CLIENT_MICROS)), TurnLength::Full);
    }

    #[test]
    fn requests_gather_only_while_nobody_reads() {
        let mut scheduler = FairScheduler::default();
        let now = Micros(1_000_000);
        let increment = PartBody::Increment { count: 0, encoded: Vec::new(), want_values: false, stamp: None };
        scheduler.note_part(now, &increment);
        assert_eq!(scheduler.gather_until(now), now.plus(GATHER_MICROS_MAX));
        scheduler.note_part(now, &PartBody::Get { keys: Default::default(), reading: Default::default() });
        assert_eq!(scheduler.gather_until(now.plus(1)), now.plus(1));
        let later = now.plus(LIGHT_CLIENT_MICROS);
        assert_eq!(scheduler.gather_until(later), later.plus(GATHER_MICROS_MAX));
    }
}
