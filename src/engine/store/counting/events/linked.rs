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
//! | is a lone sub-key that would rise, and has no hold with the id | `OmitsGroup` | `OmitsGroup` |
//! | has a hold with the id, and is not in the call | `OmitsHeldKey`, like a release | `OmitsHeldKey` |
//! | may have forgotten the id | `TooOld` | `TooOld` |
//! | is in a closed period | `PeriodClosed` | `PeriodClosed` |
//! | has no room | is refused, and every id remembers that | is refused, and changes no hold |
//!
//! The two omissions are refused from format level 14 on. While a period is closing, a hold on any key of a call lets all of them settle. Likewise, an undoubted hold shows that
//! the id is not too old for the keys that the settle adds.
//!
//! Each key then gets its effect like a single event, so replay needs only the saved verdicts.

use super::reservations::Judged;
use super::{Decision, EVENT_ID_WORK, EventWriter, HOLD_WORK, KeyEvent};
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
use dkc_types::ids::{FormatLevel, Index};
use dkc_types::metering::{Metering, calls, is_group};
use dkc_types::reservation::EventAction;

/// A key of a call, and what has become of it.
struct CallKey<'a> {
    event: KeyEvent<'a>,
    /// What limits it, apart from its holds.
    limits: Limits,
    outcome: EventOutcome,
    /// The sum of its holds afterwards.
    held: i64,
    /// Whether its call was refused only because another key has no room.
    is_bystander: bool,
}

impl EventWriter<'_> {
    /// Which key a call leaves out, if any. It depends only on holds, so a replay finds the same. `raises` is whether
    /// the call is usage, which has to reach the key of its group.
    fn omission(&self, keys: &[CallKey<'_>], raises: bool) -> Option<ErrorCode> {
        let (holds, first) = (&self.table.holds, keys.first()?.event);
        if self.level < FormatLevel::WRITE_RULES || self.table.metering != Metering::Usage {
            return None;
        }
        let in_call = holds.in_call(first.id());
        let named = || keys.iter().filter(|key| holds.get(key.event.id()).is_some()).count();
        if in_call > 0 && named() < in_call && !mutant!("calls-omit-held-keys") {
            return Some(ErrorCode::OmitsHeldKey);
        }
        // Linked keys always include their group's. A lone hold is from an earlier level, and has to be able to end.
        let is_lone = keys.len() == 1 && in_call == 0 && !is_group(first.increment.key);
        (raises && is_lone && !mutant!("sub-keys-rise-alone")).then_some(ErrorCode::OmitsGroup)
    }

    /// Applies an event to all keys of its call.
    fn count_call(&mut self, keys: &mut [CallKey<'_>], is_correction: bool) {
        let mut decision = self.decide_call(keys, is_correction);
        let is_duplicate = self.level >= FormatLevel::WRITE_RULES
            && keys.iter().any(|key| !key.outcome.is_new && is_group(key.event.increment.key))
            && !mutant!("added-keys-make-events-new");

        for key in keys {
            if mutant!("linked-keys-counted-alone") {
                decision.verdict =
                    Some(if key.is_bystander { EventVerdict::Counted } else { EventVerdict::OutOfBounds });
            }
            let (outcome, held) = self.commit(&key.event, decision);
            let has_counted = outcome.is_new && outcome.code == ErrorCode::Ok;
            key.outcome = EventOutcome {
                count: if has_counted { outcome.count } else { key.outcome.count },
                is_new: outcome.is_new && !(has_counted && is_duplicate),
                code: decision.refusal.unwrap_or(outcome.code),
            };
            key.held = held;
            key.is_bystander &= decision.refusal.is_none();
            if mutant!("refusals-name-keys-with-room") {
                key.is_bystander = false;
            }
        }
    }

    /// Decides an event for all keys of its call. It notes their counts, which of them lack the id, and which have room.
    fn decide_call(&mut self, keys: &mut [CallKey<'_>], is_correction: bool) -> Decision {
        let (mut refusal, mut verdict) = (None, EventVerdict::Counted);
        for key in keys.iter_mut() {
            let known = self.table.known_id(key.event.id());
            refusal = match known {
                Some(first) if !first.has_delta(key.event.increment.delta) => Some(ErrorCode::OtherContent),
                Some(first) if first.verdict != EventVerdict::Counted => refusal.or(Some(first.verdict.code())),
                _ => refusal,
            };
            key.outcome.is_new = known.is_none();
            key.outcome.count = self.present_count(key.event.increment);
            let own = if key.outcome.is_new { self.verdict_alone(key) } else { EventVerdict::Counted };
            key.is_bystander = own == EventVerdict::Counted;
            verdict = verdict.max(own);
        }

        let holds = &self.table.holds;
        let has_hold = || keys.iter().any(|key| holds.get(key.event.id()).is_some());
        let is_closed = self.is_closed && !(self.is_closing && (has_hold() || mutant!("calls-settle-without-a-hold")));
        let is_vouched_for = |key: &CallKey<'_>| {
            !holds.is_doubted(key.event.id()) && keys.iter().any(|key| self.has_sure_hold(key.event.id()))
        };
        let is_too_old = |key: &CallKey<'_>| self.is_too_old(&key.event, is_closed) && !is_vouched_for(key);

        // A duplicate keeps its reply, whatever has changed since.
        let mut new_keys = keys.iter().filter(|key| key.outcome.is_new).peekable();
        if let (None, Some(first)) = (refusal, new_keys.peek()) {
            refusal = (self.omission(keys, first.event.increment.delta > 0 && !is_correction))
                .or_else(|| new_keys.any(is_too_old).then_some(ErrorCode::TooOld))
                .or(is_closed.then_some(ErrorCode::PeriodClosed));
        }
        Decision { refusal, verdict: Some(verdict), is_closed }
    }

    /// How a new event would be decided by one key, once it has ended its hold.
    fn verdict_alone(&self, key: &CallKey<'_>) -> EventVerdict {
        let Increment { hash, key: name, delta } = key.event.increment;
        let held = match key.limits.maximum() {
            i64::MAX => 0,
            _ if mutant!("calls-ignore-other-holds") => 0,
            _ => self.table.held(hash, name) - self.table.holds.get(key.event.id()).map_or(0, |hold| hold.amount),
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
        judged.extend(keys.iter().map(|key| self.judge(&key.event, key.limits)));
        let precedence = |outcome: &EventOutcome| match (outcome.is_new, outcome.code) {
            (false, ErrorCode::Ok) => 1,
            (false, _) => 0,
            (true, ErrorCode::OtherContent) => 2,
            (true, ErrorCode::TooOld) => 3,
            (true, ErrorCode::Ok) => 5,
            (true, _) => 4,
        };
        let Some(mut decisive) = judged.iter().copied().min_by_key(|one| precedence(&one.outcome)) else { return };
        if precedence(&decisive.outcome) > 2 {
            decisive.outcome.code = self.omission(keys, true).unwrap_or(decisive.outcome.code);
        }
        let is_for_room = decisive.outcome.is_new && decisive.outcome.code == ErrorCode::OutOfBounds;

        for (key, own) in keys.iter_mut().zip(&*judged) {
            let mut is_granted = decisive.fits();
            if mutant!("linked-keys-held-alone") {
                is_granted = own.fits();
            }
            key.held = self.grant_if(is_granted, own, &key.event, ttl_seconds);
            key.outcome = EventOutcome { count: own.outcome.count, ..decisive.outcome };
            key.is_bystander = is_for_room && own.fits();
        }
    }

    /// Applies a release to all keys of its call.
    fn release_call(&mut self, keys: &mut [CallKey<'_>]) {
        let omission = self.omission(keys, false);
        for CallKey { event, outcome, held, .. } in keys {
            (*outcome, *held) = match omission {
                Some(code) => self.pass_over(event, code),
                None => self.release(event),
            };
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
        let key_limits = self.limits_of(routing_seed, head, &increments);

        let mut times = std::mem::take(&mut self.tables.event_times);
        let mut writer = self.event_writer(&mut times, (index, batch.time), head, &events);
        let limits = Limits::of(writer.update, writer.bounds, 0, writer.level);
        let key = |(nth, (increment, digest)): (usize, (&Increment<'a>, EventDigest))| CallKey {
            event: KeyEvent { increment: *increment, digest, time: events.time(nth) },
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
                writer.prefetch(&increments[ahead.clone()], keys[ahead].iter().map(|key| key.event.digest));
            }
            let keys = &mut keys[call];
            match events.action {
                EventAction::Count | EventAction::Settle => writer.count_call(keys, false),
                EventAction::Correct => writer.count_call(keys, true),
                EventAction::Reserve { ttl_seconds } => writer.reserve_call(keys, ttl_seconds, &mut judged),
                EventAction::Release => writer.release_call(keys),
                EventAction::ReleaseHandle => {
                    for key in keys {
                        let visited;
                        (key.outcome, key.held, visited) = writer.release_handle(&key.event);
                        work += visited;
                    }
                }
            }
        }

        let (mut values, mut refused) = (Vec::with_capacity(keys.len() * (EventOutcome::WORDS + 2)), Vec::new());
        for (nth, CallKey { outcome, held, limits, is_bystander, .. }) in (0..).zip(keys) {
            let mut maximum = (!key_limits.is_empty()).then(|| limits.maximum());
            if mutant!("refusals-name-the-own-maximum") && limits.own.maximum < i64::MAX {
                maximum = maximum.and(Some(limits.own.maximum));
            }
            KeyResult::Event { outcome, held: Some(held) }.push_metered(maximum, None, &mut values);
            refused.extend((outcome.code != ErrorCode::Ok && !is_bystander).then_some(nth));
        }
        self.tables.event_times = times;
        self.tables.charge(work);
        self.tables.account(key_of(head.scope));
        Ok(self.record_results(head, refused, values))
    }
}
