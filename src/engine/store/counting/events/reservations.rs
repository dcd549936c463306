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
use super::{EventWriter, KeyEvent};
use crate::store::counting::erasure::LinkedCalls;
use crate::store::counting::tables::Table;
use dkc_counters::Increment;
use dkc_counters::holds::{HeldKey, StoredHold};
use dkc_mutant::mutant;
use dkc_types::bounds::{Limits, Refusal};
use dkc_types::error::ErrorCode;
use dkc_types::event::{EventOutcome, EventVerdict};
use dkc_types::event_time::AgeRule;
use dkc_types::ids::UnixSeconds;
use dkc_types::metering::Metering;
use dkc_types::reservation::HoldHandle;

/// The saved effect of a reservation that has added or renewed a hold.
const GRANTED: Effect = Effect::New(EventVerdict::Counted);
/// The saved effect of a reservation that has added a doubted hold.
const GRANTED_IN_DOUBT: Effect = Effect::New(EventVerdict::OutOfBounds);

/// A reservation that was judged by its own key. Nothing has changed yet.
#[derive(Clone, Copy)]
pub(super) struct Judged {
    pub(super) outcome: EventOutcome,
    owner: HeldKey,
    held: i64,
    /// The effect if it is granted.
    granted: Effect,
}

impl Judged {
    /// Whether its key allows for the hold.
    pub(super) fn fits(&self) -> bool {
        self.outcome.is_new && self.outcome.code == ErrorCode::Ok
    }
}

impl EventWriter<'_> {
    /// Applies one reservation, as the table at the top of this file says. Returns its outcome, and the key's held
    /// amount afterwards. As for events, these may be wrong during the replay over a checkpoint.
    pub(super) fn reserve(&mut self, event: &KeyEvent<'_>, ttl_seconds: u32) -> (EventOutcome, i64) {
        let judged = self.judge(event, Limits::of(self.update, self.bounds, 0, self.level));
        (judged.outcome, self.grant_if(judged.fits(), &judged, event, ttl_seconds))
    }

    /// Judges a reservation within these limits, apart from the key's holds.
    #[inline]
    pub(super) fn judge(&mut self, event: &KeyEvent<'_>, limits: Limits) -> Judged {
        let KeyEvent { increment: increment @ Increment { hash, key, delta: amount }, time, .. } = *event;
        let id = event.id();
        let count = self.present_count(increment);
        let owner = self.table.counters.held_key(hash, key);
        let held = self.table.holds.held(owner);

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
            _ if self.is_too_old(event, false) => ErrorCode::TooOld,
            _ => fit(limits, count, held, amount),
        };
        let granted = if is_in_doubt && live.is_none() { GRANTED_IN_DOUBT } else { GRANTED };
        Judged { outcome: EventOutcome { count, is_new: known.is_none(), code }, owner, held, granted }
    }

    /// Adds or renews the hold of a reservation if it `is_granted`. Returns the key's held amount afterwards.
    #[inline]
    pub(super) fn grant_if(
        &mut self,
        is_granted: bool,
        &Judged { owner, held, granted, .. }: &Judged,
        event: &KeyEvent<'_>,
        ttl_seconds: u32,
    ) -> i64 {
        let KeyEvent { increment: Increment { key, delta: amount, .. }, digest, .. } = *event;

        // A replay may lack the count and the id that decided it, so it follows the saved effect.
        let saved = self.verdicts.saved(self.index).filter(|_| !mutant!("replay-decides-reserves-again"));
        let effect = saved.unwrap_or(if is_granted { granted } else { Effect::Nothing });
        self.verdicts.record(self.index, effect);
        if effect == Effect::Nothing || amount <= 0 {
            return held;
        }
        let deadline = UnixSeconds(self.time.0.saturating_add(ttl_seconds.into()));
        let held = self.table.holds.put(StoredHold::new(owner, digest, amount, deadline), key.len()).unwrap_or(held);
        if effect == GRANTED_IN_DOUBT {
            self.table.holds.doubt(event.id());
        }
        held
    }

    /// Applies one release. Returns its outcome, and the key's held amount afterwards.
    pub(super) fn release(&mut self, event: &KeyEvent<'_>) -> (EventOutcome, i64) {
        let Some(held) = self.table.holds.end(event.id()) else { return self.pass_over(event, NO_HOLD.code) };
        self.verdicts.skip(self.index, 1);
        (EventOutcome { count: self.present_count(event.increment), is_new: true, code: ErrorCode::Ok }, held)
    }

    /// Reports a key that stays as it is, with its held amount.
    pub(super) fn pass_over(
        &mut self,
        &KeyEvent { increment, .. }: &KeyEvent<'_>,
        code: ErrorCode,
    ) -> (EventOutcome, i64) {
        self.verdicts.skip(self.index, 1);
        let count = self.present_count(increment);
        (EventOutcome { count, is_new: false, code }, self.table.held(increment.hash, increment.key))
    }

    /// Applies a release by the handle with which its digest begins. Returns its outcome, the key's held amount
    /// afterwards, and how many holds it has visited.
    pub(super) fn release_handle(&mut self, event: &KeyEvent<'_>) -> (EventOutcome, i64, usize) {
        let (Increment { hash, key, .. }, handle) = (event.increment, HoldHandle::of(event.digest));
        let own = self.table.holds_of(hash, key, handle.first_digest()).take_while(|hold| hold.handle() == handle);
        let mut own: Vec<_> = own.collect();
        if mutant!("handles-release-later-holds") && !own.is_empty() {
            own = self.table.holds_of(hash, key, handle.first_digest()).collect();
        }
        let mut are_linked = self.table.metering == Metering::Usage;
        if mutant!("handles-release-one-key") {
            are_linked = false;
        }

        let mut calls = LinkedCalls::default();
        calls.end_holds(&mut self.table.holds, &own, are_linked);
        let visited = own.len() + calls.end_all(&mut self.table.holds);
        let (outcome, held) = self.pass_over(event, if own.is_empty() { NO_HOLD.code } else { ErrorCode::Ok });
        (EventOutcome { is_new: !own.is_empty(), ..outcome }, held, visited)
    }

    /// The key's count. Like every write, this deletes a due key, unless a replay skips the key's page.
    pub(super) fn present_count(&mut self, Increment { hash, key, .. }: Increment<'_>) -> i64 {
        let Table { counters, applied, .. } = &mut *self.table;
        if applied.as_ref().is_some_and(|applied| counters.already_includes(applied, hash, key, self.index)) {
            return 0;
        }
        counters.operate(hash, key, |state| state).map_or(0, |state| state.count)
    }
}

/// Whether there is room for a new hold.
fn fit(limits: Limits, count: i64, held: i64, amount: i64) -> ErrorCode {
    let held = if mutant!("reserves-ignore-holds") { 0 } else { held };
    match (Limits { held, ..limits }).reserve(count, amount) {
        Ok(()) => ErrorCode::Ok,
        Err(Refusal::OutOfBounds) => ErrorCode::OutOfBounds,
        Err(Refusal::Overflow) => ErrorCode::Overflow,
    }
}

/// The outcome of a release that finds neither a hold nor a key.
pub(super) const NO_HOLD: EventOutcome = EventOutcome { count: 0, is_new: false, code: ErrorCode::NoKey };
