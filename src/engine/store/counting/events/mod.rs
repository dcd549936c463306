//! Increments with event ids. Id, bounds and count are decided in one log entry.
//!
//! | the id is | the increment | the reply |
//! |---|---|---|
//! | unknown | is applied or refused like any other; the id remembers which | the verdict |
//! | unknown, but may have been forgotten | changes nothing | `TooOld` |
//! | otherwise unknown, in a closed period | changes nothing | `PeriodClosed` |
//! | known, also after its deadline | changes nothing | the first verdict, and the present count |
//! | known with another delta | changes nothing | `OtherContent` |
//!
//! An id *may have been forgotten* if ids of events with its time may have been swept (`types::event_time`), and its key
//! has the marker that a sweep leaves. The event must also be older than its TTL: a longer TTL is how a client counts it
//! anyway.
//!
//! An event that stores its id ends the hold with that id. With a hold it is never too old, unless the hold is *doubted*:
//! its id may have been forgotten when it began. It also counts while its period is closing. Below format level 14, an
//! event that changes nothing ends the hold too, unless its period is closed.
//!
//! Each event takes two steps: `decide` changes nothing, and `commit` follows its decision.
//! `linked` takes the first step for all keys of a call together.
//!
//! Sessions decide first, so a client's own retry is no duplicate. A part that is refused as a whole leaves no id.
//! Deleting a key keeps its ids. They go with their table, or by a sweep entry (`sweep`), and never by the time of
//! another entry.

mod linked;
mod reservations;
mod sweep;
#[cfg(test)]
mod tests;
mod times;
mod verdicts;

pub(crate) use dkc_counters::event_ids::{IdKey, IdMap, StoredId};
pub(crate) use sweep::{EarliestDeadline, IdSweeper};
pub(crate) use times::ShardTimes;
pub(crate) use verdicts::{Recording, Verdicts};

use crate::store::command::{Batch, CommandError, CommandPart, PartEvents};
use crate::store::counting::CountingShard;
use crate::store::counting::operations::PartHead;
use crate::store::counting::tables::{Table, key_of};
use crate::store::machine::PartOutcome;
use crate::store::part::results::KeyResult;
use dkc_counters::event_ids::PREFETCHED_IDS_MAX;
use dkc_counters::{Counters, Increment, IncrementOutcome};
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::event::{EventDigest, EventOutcome, EventRecord, EventVerdict};
use dkc_types::event_time::{AgeRule, EventTime};
use dkc_types::hasher::KeyHasher;
use dkc_types::ids::{FormatLevel, Index, KeyHash, NamespaceId, UnixSeconds};
use dkc_types::limits::EVENT_TTL_SECONDS_MAX;
use dkc_types::metering::Metering;
use dkc_types::namespace::{PartScope, TableKey};
use dkc_types::reservation::EventAction;
use dkc_types::update::{Bounds, Update};
use verdicts::Effect;

/// The work of finding and storing one event id.
const EVENT_ID_WORK: usize = 3;
/// The work of finding and changing one hold.
const HOLD_WORK: usize = 2;

/// An event, a reservation or a release on one key.
#[derive(Clone, Copy)]
struct KeyEvent<'a> {
    increment: Increment<'a>,
    digest: EventDigest,
    time: Option<EventTime>,
}

impl KeyEvent<'_> {
    fn id(&self) -> IdKey {
        IdKey { hash: self.increment.hash, digest: self.digest }
    }
}

/// What an event does to a key that lacks its id.
#[derive(Clone, Copy)]
struct Decision {
    /// Why it stores nothing.
    refusal: Option<ErrorCode>,
    /// The verdict of its call. Without one, the bounds decide while the delta is added, which saves a lookup.
    verdict: Option<EventVerdict>,
    /// Whether its period is closed to it.
    is_closed: bool,
}

/// Applies the events of one part to their table.
struct EventWriter<'a> {
    table: &'a mut Table,
    namespace: NamespaceId,
    times: &'a mut ShardTimes,
    /// The time of the last new event. Most events of a part share it, and it is noted only once.
    noted: Option<EventTime>,
    verdicts: &'a mut Verdicts,
    index: Index,
    time: UnixSeconds,
    ttl_seconds: u32,
    rule: AgeRule,
    /// The format level whose rules apply.
    level: FormatLevel,
    /// Whether the period is closed or closing.
    is_closed: bool,
    /// Whether the period is closing. Then it is open to the settle of a live hold, and closed to everything else.
    is_closing: bool,
    update: Update,
    /// The bounds of the namespace, if they apply.
    bounds: Bounds,
    /// Whether new ids last as long as their table, like those of top-ups and corrections.
    keeps_ids: bool,
    /// Reused for each event.
    outcomes: Vec<IncrementOutcome>,
}

impl EventWriter<'_> {
    fn prefetch(&self, increments: &[Increment<'_>], digests: impl Iterator<Item = EventDigest>) {
        self.table.counters.prefetch(increments);
        self.table.ids.prefetch(increments.iter().zip(digests).map(|(one, digest)| IdKey { hash: one.hash, digest }));
    }

    /// Prefetches for a part with a single event, and for such parts of the same table that follow it directly.
    /// Returns the number of these parts. It only reads ahead, so each part is still decided when its turn comes.
    fn prefetch_parts<'a>(
        &self,
        hasher: KeyHasher,
        scope: PartScope,
        mut batch: Batch<'a>,
        mut ids: PartEvents<'a>,
    ) -> u32 {
        let mut increments = [Increment { hash: KeyHash(0), key: &[], delta: 0 }; PREFETCHED_IDS_MAX];
        let mut digests = [EventDigest::default(); PREFETCHED_IDS_MAX];
        let mut parts = 0;
        while let (Ok(increment), Some(digest)) = (batch.next_increment(hasher), ids.digests().next()) {
            (increments[parts], digests[parts]) = (increment, digest);
            parts += 1;
            if parts < PREFETCHED_IDS_MAX
                && let Ok(Some(CommandPart::Increments { scope: next, count: 1, events: Some(events), .. })) =
                    batch.next_part()
                && next == scope
            {
                ids = events;
            } else {
                break;
            }
        }

        if parts > 1 {
            self.prefetch(&increments[..parts], digests.into_iter());
        }
        parts as u32
    }

    /// Whether an unknown id of a key with this hash may be one that was forgotten, whatever its TTL was.
    fn may_have_forgotten(&self, hash: KeyHash, time: EventTime) -> bool {
        time.is_older_than(0, self.time)
            && self.times.get(self.namespace).is_some_and(|times| {
                times.may_have_forgotten(time)
                    && (!times.has_markers(time) || self.table.ids.is_marked(hash) || mutant!("unmarked-keys-refused"))
            })
    }

    /// Whether an event with an unknown id is refused for its age.
    #[inline]
    fn is_too_old(&self, &KeyEvent { increment, time, .. }: &KeyEvent<'_>, is_closed: bool) -> bool {
        let Some(time) = time else { return false };
        let is_older_than_ttl = time.is_older_than(self.ttl_seconds, self.time);
        let is_old = match self.rule {
            // It cannot be counted anyway, and `PeriodClosed` would advise counting it in another period.
            AgeRule::RequestTtl | AgeRule::NamespaceTtl if is_closed && !mutant!("closed-periods-trust-the-ttl") => {
                true
            }
            AgeRule::NamespaceTtl if !mutant!("earlier-id-ttls-ignored") => {
                is_older_than_ttl || self.may_have_outlived_a_copy(increment, time)
            }
            _ => is_older_than_ttl,
        };
        (is_old || mutant!("young-events-refused"))
            && self.may_have_forgotten(increment.hash, time)
            && !mutant!("forgotten-events-count-again")
    }

    /// Whether an id has a hold that shows that its event was not counted before.
    fn has_sure_hold(&self, id: IdKey) -> bool {
        self.table.holds.get(id).is_some()
            && (!self.table.holds.is_doubted(id) || mutant!("doubted-holds-exempt-their-settles"))
    }

    /// Decides an event without links.
    #[inline]
    fn decide(&self, event: &KeyEvent<'_>) -> Decision {
        let is_closed = self.is_closed && !(self.is_closing && self.table.holds.get(event.id()).is_some());
        // `PeriodClosed` tells the client that the event was not counted, which is not known of an old one.
        let refusal = match self.is_too_old(event, is_closed) && !self.has_sure_hold(event.id()) {
            true => Some(ErrorCode::TooOld),
            false => is_closed.then_some(ErrorCode::PeriodClosed),
        };
        Decision { refusal, verdict: None, is_closed }
    }

    /// Applies an event, as the table at the top of this file says. Returns its outcome, and the key's held amount
    /// afterwards.
    ///
    /// During the replay over a checkpoint the result may be wrong. It is never read, because the sessions are replaced
    /// afterwards.
    fn commit(&mut self, event: &KeyEvent<'_>, decision: Decision) -> (EventOutcome, i64) {
        let KeyEvent { increment: increment @ Increment { hash, key, delta }, digest, time } = *event;
        let index = self.index;
        let Table { counters, ids, holds, applied, .. } = &mut *self.table;
        let id_hash = if mutant!("ids-without-their-key") { KeyHash(0) } else { hash };
        let keyless = ids.keyless(digest).filter(|_| !mutant!("keyless-ids-ignored"));
        let entry = ids.entry(IdKey { hash: id_hash, digest });
        let known = entry.stored().or(keyless).map(|id| id.record).filter(|first| {
            !(mutant!("entry-times-expire-ids") && u64::from(first.deadline) < self.time.0
                || mutant!("deletes-forget-ids") && is_deleted(counters, increment, *first))
        });

        // A replay follows the effect that the checkpoint has saved (`verdicts`). The key's page may have been copied
        // after this entry. Then it has the event already, and its count must not change again.
        let is_new = known.is_none() && decision.refusal.is_none();
        let decided = if is_new { decision.verdict.map(Effect::New) } else { Some(Effect::Nothing) };
        let mut effect = self.verdicts.saved(index).or(decided);
        if mutant!("replay-decides-calls-again") && decision.verdict.is_some() {
            effect = decided;
        }
        let is_in_page = applied.as_ref().is_some_and(|applied| counters.already_includes(applied, hash, key, index))
            && !mutant!("events-replayed-over-newer-pages");

        // Whether the hold ends follows from the effect, so that a replay ends the same holds.
        let (mut ended, mut held) = (None, 0);
        if !holds.is_empty() {
            let ends_anyway = self.level < FormatLevel::WRITE_RULES || mutant!("refusals-end-holds");
            let ends_hold = effect != Some(Effect::Nothing) || (ends_anyway && !decision.is_closed);
            ended = if ends_hold && !mutant!("settles-keep-their-holds") { holds.end(event.id()) } else { None };
            held = ended.unwrap_or_else(|| holds.held(counters.held_key(hash, key)));
        }

        // A duplicate gets the first verdict, and the present count.
        if effect == Some(Effect::Nothing) {
            self.verdicts.record(index, Effect::Nothing);
            // Like every write, it deletes a due key. Hiding the key would not be linearizable.
            let state = if is_in_page { None } else { counters.operate(hash, key, |state| state) };
            let code = match known {
                Some(first) if first.has_delta(delta) || mutant!("event-deltas-not-compared") => first.verdict.code(),
                Some(_) => ErrorCode::OtherContent,
                None => decision.refusal.unwrap_or(ErrorCode::Unknown),
            };
            return (EventOutcome { count: state.map_or(0, |state| state.count), is_new: false, code }, held);
        }

        // The event is not a duplicate, so its increment is applied or refused.
        if !is_in_page && effect.is_some_and(|effect| effect != Effect::New(EventVerdict::Counted)) {
            // The refusal holds even if salvage has lost the count that caused it. Only a due key is deleted.
            counters.operate(hash, key, |state| state);
        } else if !is_in_page {
            let (update, bounds) =
                if decision.verdict.is_some() { (Update::Add, Bounds::NONE) } else { (self.update, self.bounds) };
            let held = if mutant!("events-ignore-holds") { 0 } else { held };
            counters.update_within(update, bounds, held, &[increment], &mut self.outcomes);
        }

        // The id remembers the verdict, also a refusal. Only a replay can leave `outcomes` empty.
        let (verdict, count) = match (self.outcomes.pop(), effect) {
            (Some(IncrementOutcome::Applied(count)), _) => (EventVerdict::Counted, count),
            (Some(IncrementOutcome::OutOfBounds(count)), _) => (EventVerdict::OutOfBounds, count),
            (Some(_), _) => (EventVerdict::Overflow, counters.count(hash, key).unwrap_or(0)),
            (None, Some(Effect::New(verdict))) => (verdict, 0),
            // Salvage has lost the verdict.
            (None, _) => (EventVerdict::Counted, 0),
        };
        self.verdicts.record(index, Effect::New(verdict));
        let outcome = EventOutcome { count, is_new: true, code: verdict.code() };
        if ended.is_some() && mutant!("settles-of-holds-store-no-id") {
            return (outcome, held);
        }
        if verdict == EventVerdict::Counted || !mutant!("refused-events-forgotten") {
            let start = time.filter(|_| !mutant!("ttls-begin-at-arrival")).unwrap_or_default();
            let rule = if mutant!("vague-times-expire-from-arrival") { AgeRule::Level12 } else { self.rule };
            let deadline = start.deadline(if self.keeps_ids { u32::MAX } else { self.ttl_seconds }, rule, self.time);
            if let Some(time) = time
                && self.noted.replace(time) != Some(time)
            {
                self.times.change(self.namespace, |times| times.note(time, (self.ttl_seconds, self.rule), self.time));
            }
            entry.set(
                StoredId::new(id_hash, EventRecord::new(digest, delta, verdict, deadline), index),
                self.ttl_seconds,
            );
            let flags = self.level < FormatLevel::WRITE_RULES || mutant!("short-id-ttls-flag-their-keys");
            if flags && self.rule.is_short_choice(self.ttl_seconds) && time.is_some() && !self.keeps_ids {
                self.flag_short_ttl(increment);
            }
        }
        (outcome, held)
    }
}

/// For the injected bug `deletes-forget-ids`.
fn is_deleted(counters: &Counters, increment: Increment<'_>, first: EventRecord) -> bool {
    first.verdict == EventVerdict::Counted && counters.count(increment.hash, increment.key).is_none()
}

impl CountingShard {
    /// Applies the events that come next in a batch with a time. Their session, if any, has admitted them.
    /// `prefetched` is the position in the entry up to which single events have been prefetched.
    #[inline(never)]
    pub(super) fn apply_events<'a>(
        &mut self,
        routing_seed: u64,
        index: Index,
        batch: &mut Batch<'a>,
        head: &PartHead<'_>,
        events: PartEvents<'a>,
        prefetched: &mut u32,
    ) -> Result<PartOutcome, CommandError> {
        // A release creates no table, because it passes when memory is full.
        if events.action.releases() && self.tables.get(key_of(head.scope)).is_none() {
            batch.skip_increments(head.count)?;
            self.verdicts.skip(index, head.count);
            let values = reservations::NO_HOLD.to_words().repeat(head.count as usize);
            return Ok(self.record_results(head, (0..head.count).collect(), values));
        }

        // The sweep begins a pass only if an id may be due, so it has to know the deadline of the new ids.
        let time = batch.time.unwrap_or_default();
        if events.action.counts() {
            self.tables.new_ids.note(UnixSeconds(time.0.saturating_add(events.ttl_seconds.into())));
        }

        let is_special = matches!(events.action, EventAction::Correct | EventAction::ReleaseHandle);
        if head.scope.metering == Metering::Usage || is_special {
            return self.apply_calls(routing_seed, index, batch, head, events);
        }

        // The writer borrows a table too, so the times are taken out meanwhile.
        let mut times = std::mem::take(&mut self.tables.event_times);
        let mut writer = self.event_writer(&mut times, (index, batch.time), head, &events);
        let hasher = head.scope.hasher(routing_seed);
        let reports_held = events.action != EventAction::Count || !writer.table.holds.is_empty();
        let mut values = Vec::with_capacity(head.count as usize * (EventOutcome::WORDS + usize::from(reports_held)));
        let mut refused = Vec::new();

        // Many callers with one event each fill an entry with small parts. These are prefetched like one large part.
        if head.count == 1 && *prefetched <= head.first_position {
            *prefetched = head.first_position + writer.prefetch_parts(hasher, head.scope, *batch, events);
        }

        // The keys and ids of a few events are prefetched together. The events are still applied one by one, because a
        // key or an id may come twice.
        let mut digests = (0..).zip(events.digests());
        let mut group = [Increment { hash: KeyHash(0), key: &[], delta: 0 }; PREFETCHED_IDS_MAX];
        for first in (0..head.count as usize).step_by(PREFETCHED_IDS_MAX) {
            let group = &mut group[..PREFETCHED_IDS_MAX.min(head.count as usize - first)];
            for increment in &mut *group {
                *increment = batch.next_increment(hasher)?;
            }
            if group.len() > 1 {
                writer.prefetch(group, digests.clone().map(|(_, digest)| digest));
            }
            for (increment, (nth, digest)) in group.iter().zip(&mut digests) {
                let event = KeyEvent { increment: *increment, digest, time: events.time(nth as usize) };
                let (outcome, held) = match events.action {
                    EventAction::Count | EventAction::Settle | EventAction::Correct => {
                        writer.commit(&event, writer.decide(&event))
                    }
                    EventAction::Reserve { ttl_seconds } => writer.reserve(&event, ttl_seconds),
                    EventAction::Release | EventAction::ReleaseHandle => writer.release(&event),
                };
                KeyResult::Event { outcome, held: reports_held.then_some(held) }.push_to(&mut values);
                refused.extend((outcome.code != ErrorCode::Ok).then_some(nth));
            }
        }

        self.tables.event_times = times;
        self.tables.charge(head.count as usize * (EVENT_ID_WORK + usize::from(reports_held) * HOLD_WORK));
        self.tables.account(key_of(head.scope));
        Ok(self.record_results(head, refused, values))
    }

    /// The writer for the events of a part, in the entry with this index and time.
    #[inline(always)]
    fn event_writer<'a>(
        &'a mut self,
        times: &'a mut ShardTimes,
        (index, time): (Index, Option<UnixSeconds>),
        head: &PartHead<'_>,
        events: &PartEvents<'_>,
    ) -> EventWriter<'a> {
        let corrects = events.action == EventAction::Correct;
        let is_closed = self.tables.is_closed(head.scope) && !corrects && !mutant!("events-change-closed-periods");
        let mut keeps_ids = corrects || head.scope.metering == Metering::TopUps;
        if (corrects && mutant!("correction-ids-expire")) || (!corrects && mutant!("top-up-ids-expire")) {
            keeps_ids = false;
        }
        EventWriter {
            bounds: self.inherited_bounds(head.scope.namespace, head.rule.inherits()),
            is_closed,
            is_closing: is_closed && self.tables.is_closing(head.scope),
            table: self.tables.enter(head.scope, index, time),
            namespace: head.scope.namespace,
            times,
            noted: None,
            verdicts: &mut self.verdicts,
            index,
            time: time.unwrap_or_default(),
            ttl_seconds: events.ttl_seconds,
            rule: events.rule,
            level: head.rule.level,
            update: head.rule.update,
            keeps_ids,
            outcomes: Vec::new(),
        }
    }

    /// Inserts the ids of a backup that a table does not know, as part of the entry at `index`. Without a table they
    /// are only passed over.
    pub(super) fn restore_ids(&mut self, index: Index, key: Option<TableKey>, ids: impl Iterator<Item = StoredId>) {
        let Some((key, table)) = key.and_then(|key| Some((key, self.tables.get_mut(key)?))) else {
            return self.verdicts.skip(index, ids.count() as u32);
        };

        let mut count = 0;
        for mut id in ids {
            count += 1;
            if table.metering == Metering::TopUps && mutant!("restored-top-up-ids-expire") {
                id.record.deadline = 0;
            }
            let entry = table.ids.entry(id.key());
            let decided = if entry.stored().is_some() { Effect::Nothing } else { Effect::New(id.record.verdict) };
            let effect = self.verdicts.saved(index).unwrap_or(decided);
            self.verdicts.record(index, effect);
            if effect != Effect::Nothing {
                entry.set(id, EVENT_TTL_SECONDS_MAX);
            }
        }

        // The deadlines of these ids are not noted, so the sweep has to look for them.
        self.tables.new_ids = EarliestDeadline::default();
        self.tables.charge(count * EVENT_ID_WORK);
        self.tables.account(key);
    }
}

/// Whether each id that comes next in a batch is known or has a hold.
pub(super) fn are_known(table: &Table, hasher: KeyHasher, mut batch: Batch<'_>, events: PartEvents<'_>) -> bool {
    let is_known = |id| table.known_id(id).is_some() || table.holds.get(id).is_some();
    events
        .digests()
        .all(|digest| batch.next_increment(hasher).is_ok_and(|one| is_known(IdKey { hash: one.hash, digest })))
}
