//! Event ids, implemented a second time. The model keeps whole keys and deltas, and knows no checkpoints. Each reply must
//! agree with it. The laws beyond that:
//!
//! 1. an event is in the log with the digest of its own key and id, and with its TTL;
//! 2. in a namespace with periods, no event without a time of its own is applied;
//! 3. the time of a sweep is one that a store had for the cluster's time. `world::clocks` checks it when it is proposed;
//! 4. backups and salvage have each id with its deadline, verdict and delta;
//! 5. an event that is older than its TTL is not applied after its id was swept, and a younger one is never too old.

mod workload;

use std::collections::BTreeMap;

use super::deadlines::KeyOutcome;
use super::holds::ModelHolds;
use super::model::ModelRequest;
use super::replay::AppliedIncrement;
use super::workload::ClientRequest;
use crate::cluster::FoundingMap;
use crate::counters::IncrementOutcome;
use crate::counters::event_ids::IdKey;
use crate::store::command::IdSweep;
use crate::types::error::ErrorCode;
use crate::types::event::{EventDigest, EventRecord, EventVerdict};
use crate::types::event_time::{EventTime, EventTimes};
use crate::types::ids::{KeyHash, NamespaceId, Revision, UnixSeconds};
use crate::types::operation::KeyState;
use crate::types::reservation::{EventAction, IdState};
pub(super) use workload::Broker;

/// The id of an increment in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LoggedEvent {
    pub(super) action: EventAction,
    pub(super) digest: EventDigest,
    pub(super) ttl_seconds: u32,
    pub(super) time: Option<EventTime>,
    /// The last clear of its namespace.
    pub(super) cleared: Revision,
}

/// The times of a shard's events, by namespace and last clear. Only the summary of the shard can tell which new events
/// it takes for too old. The fifth law does not depend on it.
#[derive(Default)]
pub(super) struct ModelTimes(BTreeMap<(NamespaceId, Revision), EventTimes>);

impl ModelTimes {
    pub(super) fn sweep(&mut self, sweep: &IdSweep) {
        let own = self.0.iter_mut().filter(|((namespace, _), _)| *namespace == sweep.table.namespace);
        own.for_each(|(_, times)| times.sweep(sweep.time));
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
}

/// The ids of one table. The child of a split also keeps the ids of its sibling, whose keys it never sees.
#[derive(Default)]
pub(super) struct ModelIds<'a> {
    known: BTreeMap<(&'a [u8], EventDigest), FirstCopy>,
    swept: Vec<(EventDigest, Option<EventTime>)>,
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
        let Some(LoggedEvent { action, digest, ttl_seconds, time, cleared }) = item.event else {
            return self.holds.apply(item, before);
        };
        let reply = |state: Option<KeyState>, code| (state, KeyOutcome::Event(code, state.unwrap_or_default().count));
        let now = UnixSeconds(item.millis.unwrap_or_default().0 / 1_000);
        let deadline = match action {
            EventAction::Release if self.holds.end(&item.key, digest) => return reply(before, ErrorCode::Ok),
            EventAction::Release => return reply(before, ErrorCode::NoKey),
            EventAction::Reserve { ttl_seconds } => Some(UnixSeconds(now.0 + u64::from(ttl_seconds))),
            EventAction::Count => None,
        };
        if let Some(first) = self.known.get(&(&item.key[..], digest)) {
            let is_same = first.delta == item.delta || deadline.is_some();
            return reply(before, if is_same { first.repeated } else { ErrorCode::OtherDelta });
        }
        // A closed period keeps its holds as they are, until they expire or are released.
        if item.is_closed && (deadline.is_some() || self.holds.has(&item.key, digest)) {
            return reply(before, ErrorCode::PeriodClosed);
        }
        if let Some(code) = deadline.and_then(|deadline| self.holds.renew(item, digest, deadline)) {
            return reply(before, code);
        }
        let was_held = self.holds.end(&item.key, digest);
        let times = times.0.entry((item.table.namespace, cleared)).or_default();
        let is_in_doubt = |time| self.swept.contains(&(digest, Some(time))) || times.may_have_forgotten(time);
        if !was_held && time.is_some_and(|time| time.is_older_than(ttl_seconds, now) && is_in_doubt(time)) {
            return reply(before, ErrorCode::TooOld);
        }
        if item.is_closed {
            return reply(before, ErrorCode::PeriodClosed);
        }
        if let Some(deadline) = deadline {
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
        let kept_until_seconds = time.map_or(now.0 + u64::from(ttl_seconds), |time| time.deadline(ttl_seconds, now).0);
        time.into_iter().for_each(|time| times.note(time, UnixSeconds(kept_until_seconds), now));
        self.known
            .insert((&item.key, digest), FirstCopy { delta: item.delta, verdict, repeated, kept_until_seconds, time });
        reply(after, code)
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
        ids.map(|(&(_, digest), first)| (digest, record(digest, first))).collect()
    }

    /// The keys that have ids, once for each id.
    pub(super) fn keys(&self) -> impl Iterator<Item = &'a [u8]> {
        self.known.keys().map(|(key, _)| *key)
    }

    pub(super) fn sweep(&mut self, map: &FoundingMap, sweep: &IdSweep) {
        let seed = sweep.table.namespace.routing_seed(map.routing_seed);
        let swept = self.known.extract_if(.., |&(key, digest), first| {
            let is_held = first.kept_until_seconds <= sweep.jump.until.0 / 1_000;
            let delay_seconds = if is_held { sweep.jump.delay_millis.div_ceil(1_000) } else { 0 };
            first.kept_until_seconds + delay_seconds < sweep.time.0.min(u32::MAX.into())
                && sweep.range.contains(&IdKey { hash: KeyHash::of(seed, key), digest })
        });
        self.swept.extend(swept.map(|((_, digest), first)| (digest, first.time)));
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
    if asked == logged.event.map(|event| (event.action, event.digest, event.ttl_seconds)) {
        Ok(())
    } else {
        Err(format!("{asked:?} was requested, the log has {logged:?}"))
    }
}
