//! Event ids, implemented a second time. The model keeps whole keys and deltas, and knows no checkpoints. Each reply must
//! agree with it. The laws beyond that:
//!
//! 1. an event is in the log with the digest of its own key and id, and with its TTL;
//! 2. in a namespace with periods, no event without a time of its own is applied;
//! 3. the time of a sweep is one that a store had for the cluster's time. `world::clocks` checks it when it is proposed;
//! 4. backups and salvage have each id with its deadline, verdict and delta;
//! 5. an event that is older than its TTL is not applied after its id was swept, and a younger one is never too old;
//! 6. an event is too old only if its own key has lost an id in that period, or a sweep has left no markers;
//! 7. an event without a TTL of its own is not applied after its id was swept, whatever TTL the first copy had. From
//!    format level 14 on, a short TTL of the first copy's own is exempt, and makes no other event too old;
//! 8. neither a hold nor a closed period hides that an id was swept;
//! 9. from format level 14 on, an event ends its hold only if it stores its id.

mod workload;

use std::collections::{BTreeMap, BTreeSet};

use super::deadlines::KeyOutcome;
use super::holds::ModelHolds;
use super::model::ModelRequest;
use super::replay::AppliedIncrement;
use super::workload::ClientRequest;
use crate::hashes::hash_of;
use dkc_cluster::FoundingMap;
use dkc_counters::IncrementOutcome;
use dkc_counters::event_ids::IdKey;
use dkc_engine::store::command::IdSweep;
use dkc_types::error::ErrorCode;
use dkc_types::event::{EventDigest, EventRecord, EventVerdict};
use dkc_types::event_time::{AgeRule, EventTime, EventTimes};
use dkc_types::ids::{NamespaceId, Revision, UnixSeconds};
use dkc_types::limits::EVENT_TTL_SECONDS_DEFAULT;
use dkc_types::operation::KeyState;
use dkc_types::reservation::{EventAction, IdState};
pub(super) use workload::Broker;

/// The id TTLs that namespaces get.
pub(super) const ID_TTL_SETTINGS: [u32; 3] = [1, EVENT_TTL_SECONDS_DEFAULT, 60];

/// The id of an increment in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LoggedEvent {
    pub(super) action: EventAction,
    pub(super) digest: EventDigest,
    pub(super) ttl_seconds: u32,
    pub(super) rule: AgeRule,
    pub(super) time: Option<EventTime>,
    /// The last clear of its namespace.
    pub(super) cleared: Revision,
}

/// The times of a shard's events, by namespace and last clear. Only the summary of the shard can tell which new events
/// it takes for too old. The laws do not depend on it.
#[derive(Default)]
pub(super) struct ModelTimes {
    summaries: BTreeMap<(NamespaceId, Revision), EventTimes>,
    /// The namespaces that had a sweep without markers.
    unmarked: BTreeSet<NamespaceId>,
}

impl ModelTimes {
    pub(super) fn sweep(&mut self, sweep: &IdSweep) {
        let own = self.summaries.iter_mut().filter(|((namespace, _), _)| *namespace == sweep.table.namespace);
        own.for_each(|(_, times)| times.sweep(sweep.time, sweep.leaves_markers));
        self.unmarked.extend((!sweep.leaves_markers).then_some(sweep.table.namespace));
    }
}

/// The first copy of an event.
struct FirstCopy {
    delta: i64,
    verdict: EventVerdict,
    /// The outcome of later copies with that delta.
    repeated: ErrorCode,
    kept_until_seconds: u64,
    time: Option<EventTime>,
    /// Whether the seventh law covers it: no short TTL of it went unrecorded, and no entry of level 12 has cut its TTL short.
    had_known_ttl: bool,
}

/// The id that a key keeps once a request of format level 13 has given it a short TTL.
const SHORT_TTL_FLAG: FirstCopy = FirstCopy {
    delta: 0,
    verdict: EventVerdict::OutOfBounds,
    repeated: ErrorCode::RefusedBefore,
    kept_until_seconds: u32::MAX as u64,
    time: None,
    had_known_ttl: false,
};

/// The ids of one table. The child of a split also keeps the ids of its sibling, whose keys it never sees.
#[derive(Default)]
pub(super) struct ModelIds<'a> {
    known: BTreeMap<(&'a [u8], EventDigest), FirstCopy>,
    swept: Vec<(EventDigest, FirstCopy)>,
    /// The keys that have lost an id to a sweep that leaves markers.
    marked: BTreeSet<&'a [u8]>,
    /// The ids whose latest hold began when they may have been forgotten.
    doubted: BTreeSet<EventDigest>,
    pub(super) holds: ModelHolds<'a>,
}

impl<'a> ModelIds<'a> {
    /// What an increment, with or without an id, makes of a key that is not due.
    pub(super) fn apply(
        &mut self,
        item: &'a AppliedIncrement,
        before: Option<KeyState>,
        times: &mut ModelTimes,
    ) -> (Option<KeyState>, KeyOutcome) {
        let Some(event @ LoggedEvent { action, digest, ttl_seconds, rule, time, cleared }) = item.event else {
            return self.holds.apply(item, before);
        };
        let reply = |state: Option<KeyState>, code| (state, KeyOutcome::Event(code, state.unwrap_or_default().count));
        let now = UnixSeconds(item.millis.unwrap_or_default().0 / 1_000);
        let deadline = match action {
            EventAction::Release if self.holds.end(&item.key, digest) => return reply(before, ErrorCode::Ok),
            EventAction::Release | EventAction::ReleaseHandle => return reply(before, ErrorCode::NoKey),
            EventAction::Reserve { ttl_seconds } => Some(UnixSeconds(now.0 + u64::from(ttl_seconds))),
            EventAction::Count | EventAction::Settle | EventAction::Correct => None,
        };
        if let Some(first) = self.known.get(&(&item.key[..], digest)) {
            let is_same = first.delta == item.delta || deadline.is_some();
            return reply(before, if is_same { first.repeated } else { ErrorCode::OtherDelta });
        }
        let is_unmarked = times.unmarked.contains(&item.table.namespace);
        let times = times.summaries.entry((item.table.namespace, cleared)).or_default();
        let is_in_doubt = time.filter(|time| time.latest() < now).is_some_and(|time| {
            let is_marked = self.marked.contains(&item.key[..]) || (is_unmarked && !times.has_markers(time));
            self.swept_copies(event).next().is_some() || (times.may_have_forgotten(time) && is_marked)
        });
        let has_hold = self.holds.has(&item.key, digest);
        // A closing period is still open for the settle of a live hold.
        let is_closed = item.is_closed && !(item.is_closing && deadline.is_none() && has_hold);
        let is_vouched_for = has_hold && !self.doubted.contains(&digest);
        let is_too_old = !is_vouched_for && is_in_doubt && self.is_old(&item.key, event, is_closed, times, now);

        // A closed period keeps its holds as they are, until they expire or are released.
        if is_closed && (deadline.is_some() || has_hold) {
            let is_too_old = is_too_old && (rule != AgeRule::Level12 || has_hold);
            return reply(before, if is_too_old { ErrorCode::TooOld } else { ErrorCode::PeriodClosed });
        }
        if let Some(code) = deadline.and_then(|deadline| self.holds.renew(item, digest, deadline)) {
            return reply(before, code);
        }
        if !(is_too_old && item.has_rule_14) {
            self.holds.end(&item.key, digest);
        }
        if is_too_old {
            return reply(before, ErrorCode::TooOld);
        }
        if is_closed {
            return reply(before, ErrorCode::PeriodClosed);
        }
        if let Some(deadline) = deadline {
            self.doubted.remove(&digest);
            self.doubted.extend((is_in_doubt && rule != AgeRule::Level12).then_some(digest));
            return reply(before, self.holds.reserve(item, before.unwrap_or_default().count, digest, deadline));
        }

        let (after, outcome) = self.holds.apply(item, before);
        let (verdict, code, repeated) = match outcome {
            KeyOutcome::Increment(IncrementOutcome::Applied(_)) => {
                (EventVerdict::Counted, ErrorCode::Ok, ErrorCode::Duplicate)
            }
            KeyOutcome::Increment(IncrementOutcome::Overflow) => {
                (EventVerdict::Overflow, ErrorCode::Overflow, ErrorCode::Overflow)
            }
            _ => (EventVerdict::OutOfBounds, ErrorCode::OutOfBounds, ErrorCode::RefusedBefore),
        };
        let kept_until_seconds = match time {
            Some(time) if rule == AgeRule::Level12 => time.deadline(ttl_seconds, rule, now).0,
            _ => time.map_or(now, |time| time.latest().max(now)).0 + u64::from(ttl_seconds),
        };
        time.into_iter().for_each(|time| times.note(time, (ttl_seconds, rule), now));
        let is_short = ttl_seconds < EVENT_TTL_SECONDS_DEFAULT;
        let flags_key = is_short && rule == AgeRule::RequestTtl && !item.has_rule_14;
        let had_known_ttl = (!is_short || flags_key || rule == AgeRule::NamespaceTtl)
            && time.is_some_and(|time| time.is_older_than(ttl_seconds, UnixSeconds(kept_until_seconds + 1)));
        let first = FirstCopy { delta: item.delta, verdict, repeated, kept_until_seconds, time, had_known_ttl };
        self.known.insert((&item.key, digest), first);
        if time.is_some() && flags_key {
            self.known.insert((&item.key, EventRecord::short_ttl_flag(&item.key).digest), SHORT_TTL_FLAG);
        }
        reply(after, code)
    }

    /// The earlier copies of an event whose ids were swept.
    fn swept_copies(&self, event: LoggedEvent) -> impl Iterator<Item = &FirstCopy> {
        let copies =
            self.swept.iter().filter(move |(digest, first)| (*digest, first.time) == (event.digest, event.time));
        copies.map(|(_, first)| first)
    }

    /// Whether an event is refused if its id may have been forgotten.
    fn is_old(&self, key: &[u8], event: LoggedEvent, is_closed: bool, times: &EventTimes, now: UnixSeconds) -> bool {
        let Some(time) = event.time else { return false };
        let has_expired = |first: &FirstCopy| first.had_known_ttl && first.kept_until_seconds < now.0;
        time.is_older_than(event.ttl_seconds, now)
            || (is_closed && event.rule != AgeRule::Level12)
            || (event.rule == AgeRule::NamespaceTtl
                && (self.swept_copies(event).any(has_expired)
                    || self.known.contains_key(&(key, EventRecord::short_ttl_flag(key).digest))
                    || time.is_older_than(times.shortest_ttl(time), now)))
    }

    /// What became of the event with an id.
    pub(super) fn state(&self, key: &[u8], digest: EventDigest) -> IdState {
        match self.known.get(&(key, digest)).map(|first| first.verdict) {
            None => IdState::Unknown,
            Some(EventVerdict::Counted) => IdState::Counted,
            Some(_) => IdState::Refused,
        }
    }

    /// The ids of a key, as a backup must have them.
    pub(super) fn of_key<'k>(&'k self, key: &'k [u8]) -> BTreeMap<EventDigest, EventRecord> {
        let ids = self.known.range((key, EventDigest::default())..).take_while(|((other, _), _)| *other == key);
        let record = |digest, first: &FirstCopy| {
            EventRecord::new(digest, first.delta, first.verdict, UnixSeconds(first.kept_until_seconds))
        };
        let marker = self.marked.contains(key).then_some((EventRecord::MARKER.digest, EventRecord::MARKER));
        ids.map(|(&(_, digest), first)| (digest, record(digest, first))).chain(marker).collect()
    }

    /// The keys that have ids or a marker, once for each.
    pub(super) fn keys(&self) -> impl Iterator<Item = &'a [u8]> {
        self.known.keys().map(|(key, _)| *key).chain(self.marked.iter().copied())
    }

    pub(super) fn sweep(&mut self, map: &FoundingMap, sweep: &IdSweep) {
        let swept = self.known.extract_if(.., |&(key, digest), first| {
            let is_held = first.kept_until_seconds <= sweep.jump.until.0 / 1_000;
            let delay_seconds = if is_held { sweep.jump.delay_millis.div_ceil(1_000) } else { 0 };
            first.kept_until_seconds + delay_seconds < sweep.time.0.min(u32::MAX.into())
                && sweep.range.contains(&IdKey { hash: hash_of(map, sweep.table.namespace, key), digest })
        });
        for ((key, digest), first) in swept {
            self.marked.extend(sweep.leaves_markers.then_some(key));
            self.swept.push((digest, first));
        }
    }
}

/// Checks the first two laws for the increment at a position of a request.
pub(super) fn check_logged(request: &ModelRequest, position: usize, logged: &AppliedIncrement) -> Result<(), String> {
    let asked = match &request.ask {
        ClientRequest::Events { .. } if request.counters.scope.at.is_none() && logged.table.period > 0 => {
            return Err(format!("an event counts in the period in which it arrives: {logged:?}"));
        }
        ClientRequest::Events { ids, ttl_seconds, .. } | ClientRequest::Holds { ids, ttl_seconds, .. } => {
            Some((request.ask.action(), EventDigest::of(&logged.key, &ids[position]), *ttl_seconds))
        }
        _ => None,
    };
    let fits = |(action, digest, ttl_seconds): (_, _, Option<u32>), event: LoggedEvent| {
        let has_ttl = match ttl_seconds {
            Some(seconds) => event.ttl_seconds == seconds && event.rule != AgeRule::NamespaceTtl,
            None => ID_TTL_SETTINGS.contains(&event.ttl_seconds) && event.rule != AgeRule::RequestTtl,
        };
        (action, digest) == (event.action, event.digest) && has_ttl
    };
    if asked.zip(logged.event).map_or(asked.is_none() && logged.event.is_none(), |(asked, event)| fits(asked, event)) {
        Ok(())
    } else {
        Err(format!("{asked:?} was requested, the log has {logged:?}"))
    }
}
