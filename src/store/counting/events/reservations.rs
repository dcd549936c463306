//! Reservations and releases. They travel like events, but store no id and change no count.
//!
//! | the id | a reservation | the outcome |
//! |---|---|---|
//! | belongs to an event | changes nothing | that event's verdict |
//! | is in a closed period | changes nothing | `PeriodClosed`, or `TooOld` if it may have been forgotten |
//! | has a hold of the same amount | gives it the later deadline | held |
//! | has a hold of another amount | changes nothing | `OtherContent` |
//! | may have been forgotten, and is older than its TTL | changes nothing | `TooOld` |
//! | is new, and count + held + amount exceeds the maximum | changes nothing | `OutOfBounds` |
//! | is new | adds a hold | held |
//!
//! The settle may have a shorter TTL than the reservation. So a new hold is *doubted* if its id may have been forgotten
//! at all, and then its settle is judged like any other event.

use super::verdicts::Effect;
use super::{EventWriter, IdKey};
use crate::counters::Increment;
use crate::counters::holds::StoredHold;
use crate::mutant::mutant;
use crate::store::counting::tables::Table;
use crate::types::bounds::{Limits, Refusal};
use crate::types::error::ErrorCode;
use crate::types::event::{EventDigest, EventOutcome, EventVerdict};
use crate::types::event_time::{AgeRule, EventTime};
use crate::types::ids::{FormatLevel, UnixSeconds};

/// The saved effect of a reservation that has added or renewed a hold.
const GRANTED: Effect = Effect::New(EventVerdict::Counted);
/// The saved effect of a reservation that has added a doubted hold.
const GRANTED_IN_DOUBT: Effect = Effect::New(EventVerdict::OutOfBounds);

impl EventWriter<'_> {
    /// Applies one reservation, as the table at the top of this file says. Returns its outcome, and the key's held
    /// amount afterwards. As for events, these may be wrong during the replay over a checkpoint.
    pub(super) fn reserve(
        &mut self,
        increment: Increment<'_>,
        digest: EventDigest,
        time: Option<EventTime>,
        ttl_seconds: u32,
    ) -> (EventOutcome, i64) {
        let Increment { hash, key, delta: amount } = increment;
        let id = IdKey { hash, digest };
        let count = self.present_count(increment);
        let owner = self.table.counters.held_key(hash, key);
        let mut held = self.table.holds.held(owner);

        let known = self.table.known_id(id).filter(|_| !mutant!("reserves-ignore-known-ids"));
        let live = if held > 0 { self.table.holds.get(id) } else { None };
        let is_in_doubt = match live {
            Some(_) => self.table.holds.is_doubted(id),
            None => self.rule != AgeRule::Level12 && time.is_some_and(|time| self.may_have_forgotten(hash, time)),
        };
        let code = match (known, live) {
            (Some(first), _) => first.verdict.code(),
            _ if self.is_closed && is_in_doubt => ErrorCode::TooOld,
            _ if self.is_closed => ErrorCode::PeriodClosed,
            (None, Some(hold)) if hold.amount == amount => ErrorCode::Ok,
            (None, Some(_)) => ErrorCode::OtherContent,
            _ if time.is_some_and(|time| self.is_too_old(hash, time)) => ErrorCode::TooOld,
            _ => self.fit(count, held, amount),
        };

        // A replay may lack the count and the id that decided it, so it follows the saved effect.
        let granted = if is_in_doubt && live.is_none() { GRANTED_IN_DOUBT } else { GRANTED };
        let saved = self.verdicts.saved(self.index).filter(|_| !mutant!("replay-decides-reserves-again"));
        let effect = saved.unwrap_or(if known.is_none() && code == ErrorCode::Ok { granted } else { Effect::Nothing });
        self.verdicts.record(self.index, effect);
        if effect != Effect::Nothing && amount > 0 {
            let deadline = UnixSeconds(self.time.0.saturating_add(ttl_seconds.into()));
            held = self.table.holds.put(StoredHold::new(owner, digest, amount, deadline), key.len()).unwrap_or(held);
            if effect == GRANTED_IN_DOUBT {
                self.table.holds.doubt(id);
            }
        }
        (EventOutcome { count, is_new: known.is_none(), code }, held)
    }

    /// Whether there is room for a new hold.
    fn fit(&self, count: i64, held: i64, amount: i64) -> ErrorCode {
        let held = if mutant!("reserves-ignore-holds") { 0 } else { held };
        match Limits::of(self.update, self.bounds, held, FormatLevel::OLDEST).reserve(count, amount) {
            Ok(()) => ErrorCode::Ok,
            Err(Refusal::OutOfBounds) => ErrorCode::OutOfBounds,
            Err(Refusal::Overflow) => ErrorCode::Overflow,
        }
    }

    /// Applies one release. Returns its outcome, and the key's held amount afterwards.
    pub(super) fn release(&mut self, increment: Increment<'_>, digest: EventDigest) -> (EventOutcome, i64) {
        let Increment { hash, key, .. } = increment;
        self.verdicts.skip(self.index, 1);
        let count = self.present_count(increment);
        match self.table.holds.end(IdKey { hash, digest }) {
            Some(held) => (EventOutcome { count, is_new: true, code: ErrorCode::Ok }, held),
            None => (EventOutcome { count, ..NO_HOLD }, self.table.held(hash, key)),
        }
    }

    /// The key's count. Like every write, this deletes a due key, unless a replay skips the key's page.
    fn present_count(&mut self, Increment { hash, key, .. }: Increment<'_>) -> i64 {
        let Table { counters, applied, .. } = &mut *self.table;
        if applied.as_ref().is_some_and(|applied| counters.already_includes(applied, hash, key, self.index)) {
            return 0;
        }
        counters.operate(hash, key, |state| state).map_or(0, |state| state.count)
    }
}

/// The outcome of a release that finds neither a hold nor a key.
pub(super) const NO_HOLD: EventOutcome = EventOutcome { count: 0, is_new: false, code: ErrorCode::NoKey };
