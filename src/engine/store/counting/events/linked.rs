//! *Calls*: an event, a reservation or a release of up to nine linked keys, with one id and one amount. A call changes
//! all keys that lack its id, or none. In a metered namespace, a key without links is a call of its own.
//!
//! The first row that applies decides, and all keys report it:
//!
//! | a key | an event | a reservation |
//! |---|---|---|
//! | remembers a refusal | is refused again | is refused |
//! | knows the id with another amount | `OtherContent` | `OtherContent`, if the id has a hold |
//! | has counted the id | skips that key, and decides the others | holds nothing, and reports the event |
//! | may have forgotten the id | `TooOld` | `TooOld` |
//! | is in a closed period | `PeriodClosed` | `PeriodClosed` |
//! | has no room | is refused, and every id remembers that | is refused, and changes no hold |
//!
//! While a period is closing, a hold on any key of a call lets all of them settle. Likewise, an undoubted hold shows that
//! the id is not too old for the keys that the settle adds.
//!
//! Each key then gets its effect like a single event, so replay needs only the saved verdicts.

use super::reservations::Judged;
use super::verdicts::Effect;
use super::{EVENT_ID_WORK, EventWriter, HOLD_WORK, IdKey};
use crate::store::command::{Batch, CommandError, PartEvents};
use crate::store::counting::CountingShard;
use crate::store::counting::operations::PartHead;
use crate::store::counting::tables::key_of;
use crate::store::machine::PartOutcome;
use crate::store::part::results::KeyResult;
use dkc_counters::Increment;
use dkc_counters::event_ids::PREFETCHED_IDS_MAX;
use dkc_mutant::mutant;
use dkc_types::bounds::{Change, Limits, Refusal};
use dkc_types::error::ErrorCode;
use dkc_types::event::{EventDigest, EventOutcome, EventVerdict};
use dkc_types::event_time::EventTime;
use dkc_types::ids::{FormatLevel, Index};
use dkc_types::metering::calls;
use dkc_types::reservation::EventAction;
use dkc_types::update::{Bounds, Update};

/// A key of a call, and what has become of it.
struct CallKey<'a> {
    increment: Increment<'a>,
    digest: EventDigest,
    time: Option<EventTime>,
    /// What limits it, apart from its holds.
    limits: Limits,
    outcome: EventOutcome,
    /// The sum of its holds afterwards.
    held: i64,
    /// Whether its call was refused only because another key has no room.
    is_bystander: bool,
}

impl CallKey<'_> {
    fn id(&self) -> IdKey {
        IdKey { hash: self.increment.hash, digest: self.digest }
    }
}

impl EventWriter<'_> {
    /// Applies an event to all keys of its call.
    fn count_call(&mut self, keys: &mut [CallKey<'_>]) {
        if self.is_closing {
            self.is_closed = keys.iter().all(|key| self.table.holds.get(key.id()).is_none());
            if mutant!("calls-settle-without-a-hold") {
                self.is_closed = false;
            }
        }
        let refusal = self.refusal_by_ids(keys);
        let mut verdict = EventVerdict::Counted;
        for key in keys.iter_mut() {
            key.outcome.count = self.present_count(key.increment);
            let own = if key.outcome.is_new { self.verdict_alone(key) } else { EventVerdict::Counted };
            key.is_bystander = own == EventVerdict::Counted;
            verdict = verdict.max(own);
        }

        // The call is decided, so nothing may decide a key again.
        let is_closing = std::mem::take(&mut self.is_closing);
        for key in keys {
            let is_applied = key.outcome.is_new && refusal.is_none();
            if mutant!("linked-keys-counted-alone") {
                verdict = if key.is_bystander { EventVerdict::Counted } else { EventVerdict::OutOfBounds };
            }
            self.decided = Some(if is_applied { Effect::New(verdict) } else { Effect::Nothing });
            let (outcome, held) = self.settle(key.increment, key.digest, key.time);
            let count = if is_applied && verdict == EventVerdict::Counted { outcome.count } else { key.outcome.count };
            key.outcome = EventOutcome { count, is_new: is_applied, code: refusal.unwrap_or(outcome.code) };
            key.held = held;
            key.is_bystander &= refusal.is_none();
            if mutant!("refusals-name-keys-with-room") {
                key.is_bystander = false;
            }
        }
        self.is_closing = is_closing;
    }

    /// Notes which keys lack the id of an event. Returns why the event changes none of them, if its ids or its period
    /// decide that.
    fn refusal_by_ids(&self, keys: &mut [CallKey<'_>]) -> Option<ErrorCode> {
        let mut refusal = None;
        for key in keys.iter_mut() {
            let known = self.table.known_id(key.id());
            key.outcome.is_new = known.is_none();
            refusal = match known {
                Some(first) if !first.has_delta(key.increment.delta) => Some(ErrorCode::OtherContent),
                Some(first) if first.verdict != EventVerdict::Counted => refusal.or(Some(first.verdict.code())),
                _ => refusal,
            };
        }

        let holds = &self.table.holds;
        let is_vouched_for = |key: &CallKey<'_>| {
            let has_sure_hold = |key: &CallKey<'_>| holds.get(key.id()).is_some() && !holds.is_doubted(key.id());
            !holds.is_doubted(key.id()) && keys.iter().any(has_sure_hold)
        };
        let is_too_old = |key: &CallKey<'_>| {
            key.time.is_some_and(|time| self.is_too_old(key.increment, time)) && !is_vouched_for(key)
        };
        let mut new_keys = keys.iter().filter(|key| key.outcome.is_new);
        refusal
            .or_else(|| new_keys.clone().any(is_too_old).then_some(ErrorCode::TooOld))
            .or_else(|| new_keys.next().filter(|_| self.is_closed).map(|_| ErrorCode::PeriodClosed))
    }

    /// How a new event would be decided by one key, once it has ended its hold.
    fn verdict_alone(&self, key: &CallKey<'_>) -> EventVerdict {
        let Increment { hash, key: name, delta } = key.increment;
        let held = match key.limits.maximum() {
            i64::MAX => 0,
            _ if mutant!("calls-ignore-other-holds") => 0,
            _ => self.table.held(hash, name) - self.table.holds.get(key.id()).map_or(0, |hold| hold.amount),
        };
        match (Limits { held, ..key.limits }).decide(key.outcome.count, Change::Add(delta)) {
            Ok(_) => EventVerdict::Counted,
            Err(Refusal::Overflow) if key.limits.maximum() == i64::MAX => EventVerdict::Overflow,
            Err(_) => EventVerdict::OutOfBounds,
        }
    }

    /// Applies a reservation to all keys of its call. `judged` is a buffer.
    fn reserve_call(&mut self, keys: &mut [CallKey<'_>], ttl_seconds: u32, judged: &mut Vec<Judged>) {
        judged.clear();
        judged.extend(keys.iter().map(|key| self.judge(key.increment, key.digest, key.time, key.limits)));
        let precedence = |outcome: &EventOutcome| match (outcome.is_new, outcome.code) {
            (false, ErrorCode::Ok) => 1,
            (false, _) => 0,
            (true, ErrorCode::OtherContent) => 2,
            (true, ErrorCode::TooOld) => 3,
            (true, ErrorCode::Ok) => 5,
            (true, _) => 4,
        };
        let Some(decisive) = judged.iter().min_by_key(|one| precedence(&one.outcome)) else { return };
        let is_for_room = decisive.outcome.is_new && decisive.outcome.code == ErrorCode::OutOfBounds;

        for (key, own) in keys.iter_mut().zip(&*judged) {
            let mut is_granted = decisive.fits();
            if mutant!("linked-keys-held-alone") {
                is_granted = own.fits();
            }
            key.held = self.grant_if(is_granted, own, (key.increment, key.digest), ttl_seconds);
            key.outcome = EventOutcome { count: own.outcome.count, ..decisive.outcome };
            key.is_bystander = is_for_room && own.fits();
        }
    }
}

impl CountingShard {
    /// Like [`CountingShard::apply_events`], call by call. A key is among the refused ones unless it is a bystander.
    #[inline(never)]
    pub(super) fn apply_calls<'a>(
        &mut self,
        routing_seed: u64,
        index: Index,
        batch: &mut Batch<'a>,
        head: &PartHead<'_>,
        events: PartEvents<'_>,
    ) -> Result<PartOutcome, CommandError> {
        let mut increments = Vec::with_capacity(head.count as usize);
        batch.next_increments(head.scope.hasher(routing_seed), head.count as usize, &mut increments)?;
        let key_limits = self.limits_of(head, &increments);

        let mut times = std::mem::take(&mut self.tables.event_times);
        let mut writer = self.event_writer(&mut times, (index, batch.time), head, &events);
        // The calls decide the bounds, so the writer gets none.
        let bounds = std::mem::replace(&mut writer.bounds, Bounds::NONE);
        let limits = Limits::of(std::mem::replace(&mut writer.update, Update::Add), bounds, 0, FormatLevel::NEWEST);
        let key = |(nth, (increment, digest)): (usize, (&Increment<'a>, EventDigest))| CallKey {
            increment: *increment,
            digest,
            time: events.time(nth),
            limits: key_limits.get(nth).map_or(limits, |limit| limits.with_limit(*limit)),
            outcome: super::reservations::NO_HOLD,
            held: 0,
            is_bystander: false,
        };
        let mut keys: Vec<CallKey<'_>> = increments.iter().zip(events.digests()).enumerate().map(key).collect();

        let mut work = keys.len() * (EVENT_ID_WORK + HOLD_WORK);
        let (mut judged, mut prefetched) = (Vec::new(), 0);
        for call in calls(events.links, keys.len()) {
            if prefetched < call.end {
                prefetched = keys.len().min(call.start + PREFETCHED_IDS_MAX);
                let ahead = call.start..prefetched;
                writer.prefetch(&increments[ahead.clone()], keys[ahead].iter().map(|key| key.digest));
            }
            let keys = &mut keys[call];
            match events.action {
                EventAction::Count | EventAction::Correct => writer.count_call(keys),
                EventAction::Reserve { ttl_seconds } => writer.reserve_call(keys, ttl_seconds, &mut judged),
                EventAction::Release => {
                    keys.iter_mut().for_each(|key| (key.outcome, key.held) = writer.release(key.increment, key.digest));
                }
                EventAction::ReleaseHandle => {
                    for key in keys {
                        let visited;
                        (key.outcome, key.held, visited) = writer.release_handle(key.increment, key.digest);
                        work += visited;
                    }
                }
            }
        }

        let (mut values, mut refused) = (Vec::with_capacity(keys.len() * (EventOutcome::WORDS + 2)), Vec::new());
        for (nth, CallKey { outcome, held, limits, is_bystander, .. }) in (0..).zip(keys) {
            let maximum = (!key_limits.is_empty()).then(|| limits.maximum());
            KeyResult::Event { outcome, held: Some(held) }.push_with_maximum(maximum, &mut values);
            refused.extend((outcome.code != ErrorCode::Ok && !is_bystander).then_some(nth));
        }
        self.tables.event_times = times;
        self.tables.charge(work);
        self.tables.account(key_of(head.scope));
        Ok(self.record_results(head, refused, values))
    }
}
