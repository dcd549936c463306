//! Fair scheduling: heavy clients do not delay light ones.
//!
//! A store does one thing at a time, so a request waits at least for what the store is doing when it arrives. While
//! there is a *light* client, one that sends a request now and then and reads its answers, four rules bound that wait:
//!
//! - A connection that has used its share of a turn and wants more, or asks for something that takes long, is
//!   *deferred*: for a while it is served after all others, and a turn ends once it has lasted [`TURN_MICROS_MAX`].
//! - Long reads (TopK, scans) run only in some turns. After each of them the store does other things for
//!   [`LONG_READ_PAUSE`] times as long.
//! - A large reply is sent in pieces, and for each piece the connection queues as a deferred one.
//! - After a slice of background work, such as a page of a checkpoint, the store is free for requests for
//!   [`BACKGROUND_PAUSE`] times as long. Otherwise each of the turns that an increment needs would begin with a wait.
//!
//! There is no rate limit per client: a client alone may use the whole store.
//!
//! Without a light client nobody needs these rules, and a few long turns cost less than many short ones.
//!
//! Reads do not wait for the log. So a store lets requests gather behind a log write only while nobody reads.

use crate::store::part::PartBody;
use crate::types::ids::Micros;
use crate::types::limits::LIGHT_CLIENT_MICROS;

/// Fairness: how long a loop iteration lasts, approximately, before connections that have used their share wait for the
/// next one.
const TURN_MICROS_MAX: u64 = 200;
/// A loop iteration with TopK or scans counts as a long one if it lasts longer than this.
const LONG_READ_MICROS: u64 = 2_000;
/// Fairness: after a loop iteration with long reads, a store does other work for this many times as long before the next
/// one.
const LONG_READ_PAUSE: u64 = 9;
/// After a slice of background work, a store does none for this many times as long.
const BACKGROUND_PAUSE: u64 = 2;
/// The longest such pause. Slices are long only under a heavy load, which checkpoints have to keep up with.
const BACKGROUND_PAUSE_MICROS_MAX: u64 = 1_500;
/// For how long a store leaves its sockets unread while increments gather behind a log write, at most.
const GATHER_MICROS_MAX: u64 = 300;

/// State of the fair scheduling of one store.
#[derive(Debug, Default)]
pub(crate) struct FairScheduler {
    light_until: Micros,
    long_reads_from: Micros,
    background_from: Micros,
    /// Until when leaders count as waiting for this store.
    following_until: Micros,
    /// Until when clients count as reading.
    reading_until: Micros,
}

impl FairScheduler {
    /// A light request has arrived.
    pub(crate) fn note_light_request(&mut self, now: Micros) {
        self.light_until = now.plus(LIGHT_CLIENT_MICROS);
    }

    /// A leader has sent entries. Its clients wait for this store, too.
    pub(crate) fn note_append(&mut self, now: Micros) {
        self.following_until = now.plus(LIGHT_CLIENT_MICROS);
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

    /// When background work may continue.
    pub(crate) fn background_from(&self) -> Micros {
        self.background_from
    }

    /// A slice of background work has ended.
    pub(crate) fn note_background_work(&mut self, began: Micros, ended: Micros) {
        let is_awaited = ended < self.light_until.max(self.following_until);
        let took = if is_awaited { ended.0.saturating_sub(began.0) } else { 0 };
        self.background_from = ended.plus((BACKGROUND_PAUSE * took).min(BACKGROUND_PAUSE_MICROS_MAX));
    }

    /// When long reads may continue.
    pub(crate) fn long_reads_from(&self) -> Micros {
        self.long_reads_from
    }

    /// A turn with long reads has ended.
    pub(crate) fn note_long_reads(&mut self, began: Micros, ended: Micros) {
        let took = ended.0.saturating_sub(began.0);
        let pause = if took > LONG_READ_MICROS && ended < self.light_until { LONG_READ_PAUSE * took } else { 0 };
        self.long_reads_from = ended.plus(pause);
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::reactor::fair_scheduler::*;

    const LONG: u64 = 2 * LONG_READ_MICROS;

    #[test]
    fn turns_and_reads_are_not_limited_without_light_clients() {
        let mut scheduler = FairScheduler::default();
        let now = Micros(1_000_000);
        scheduler.note_long_reads(now, now.plus(LONG));
        assert_eq!((scheduler.turn_deadline(now), scheduler.long_reads_from()), (None, now.plus(LONG)));
        scheduler.note_light_request(now);
        assert_eq!(scheduler.turn_deadline(now.plus(LIGHT_CLIENT_MICROS)), None);
    }

    #[test]
    fn a_light_client_has_the_store_for_most_of_the_time() {
        let mut scheduler = FairScheduler::default();
        let now = Micros(1_000_000);
        scheduler.note_light_request(now);
        assert_eq!(scheduler.turn_deadline(now), Some(now.plus(TURN_MICROS_MAX)));
        scheduler.note_long_reads(now, now.plus(LONG));
        assert_eq!(scheduler.long_reads_from(), now.plus((1 + LONG_READ_PAUSE) * LONG));
        scheduler.note_long_reads(now, now.plus(LONG_READ_MICROS));
        assert_eq!(scheduler.long_reads_from(), now.plus(LONG_READ_MICROS), "short ones hold up nobody");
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

    #[test]
    fn background_work_pauses_only_for_light_clients() {
        let mut scheduler = FairScheduler::default();
        let now = Micros(1_000_000);
        let mut pause_after = |micros, has_client| {
            if has_client {
                scheduler.note_light_request(now);
            }
            scheduler.note_background_work(now, now.plus(micros));
            scheduler.background_from().0 - now.0 - micros
        };
        assert_eq!(pause_after(300, false), 0);
        assert_eq!(pause_after(300, true), BACKGROUND_PAUSE * 300);
        assert_eq!(pause_after(10_000, true), BACKGROUND_PAUSE_MICROS_MAX);
    }
}
