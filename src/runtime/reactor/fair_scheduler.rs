//! Fair scheduling of sockets: bulk clients do not delay light ones. The gateway decides who is light
//! (`gateway/classes.rs`), and the engine bounds its own work (`store/budget.rs`). While there is a light client, these rules
//! apply:
//!
//! - A connection that has sent a bulk request, or wants more than its share of a turn, is *deferred*: for a while it is served
//!   after all others, and a turn reads no further once it has lasted [`TURN_MICROS_MAX`].
//! - A large reply is sent in pieces, and for each piece the connection queues as a deferred one.
//!
//! There is no rate limit per client: a client alone may use the whole store.
//!
//! Reads do not wait for the log. So a store lets requests gather behind a log write only while nobody reads.

use crate::store::part::PartBody;
use crate::types::ids::Micros;
use crate::types::limits::LIGHT_CLIENT_MICROS;

/// Fairness: how long a loop iteration lasts, approximately, before connections that have used their share wait for the
/// next one.
pub(crate) const TURN_MICROS_MAX: u64 = 200;
/// For how long a store leaves its sockets unread while increments gather behind a log write, at most.
const GATHER_MICROS_MAX: u64 = 300;

/// State of the fair scheduling of one store.
#[derive(Debug, Default)]
pub(crate) struct FairScheduler {
    /// Until when clients count as reading.
    reading_until: Micros,
}

impl FairScheduler {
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
}

#[cfg(test)]
mod tests {
    use crate::runtime::reactor::fair_scheduler::*;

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
