//! Event ids in the log. They need format level 7, and their times level 12.
//!
//! ```text
//! events    varint TTL in seconds │ varint bytes │ a digest for each increment │ a part that adds, without saturating
//! times     varint bytes │ one `EventTime` for all increments, or one for each │ events
//! links     from level 13 on: varint bytes │ for each increment, 1 if it is linked to the one before │ any of the above,
//!           or an action (holds.rs)
//! id sweep  an entry: varint seconds since 1970 │ varint namespace │ varint period │ first position │ last position
//! position  varint hash │ digest
//! ```
//!
//! From level 13 on, the kind of `times` gives the [`AgeRule`], and that of a sweep whether it leaves markers.

use std::ops::RangeInclusive;

use super::{
    Batch, COMMAND_FORMAT, CommandError, CommandPart, CommandReader, KIND_ID_SWEEP, KIND_MARKING_ID_SWEEP,
    PART_EVENT_TIMES, PART_EVENTS, PART_LINKS, PART_TIMES_NAMESPACE_TTL, PART_TIMES_REQUEST_TTL, WriteRule,
    push_varint,
};
use dkc_counters::event_ids::IdKey;
use dkc_types::event::EventDigest;
use dkc_types::event_time::{AgeRule, EventTime};
use dkc_types::held_back::Jump;
use dkc_types::ids::{KeyHash, NamespaceId, UnixMillis, UnixSeconds};
use dkc_types::limits::EVENT_TTL_SECONDS_MAX;
use dkc_types::namespace::TableKey;
use dkc_types::reservation::EventAction;
use dkc_types::update::Update;

/// The pattern of the kinds with which a part with ids can begin.
macro_rules! event_prefixes {
    () => {
        super::PART_EVENTS
            | super::PART_EVENT_TIMES
            | super::PART_TIMES_REQUEST_TTL
            | super::PART_TIMES_NAMESPACE_TTL
            | super::PART_HOLDS
            | super::PART_LINKS
            | super::PART_CORRECTION
            | super::PART_HANDLE
    };
}
pub(super) use event_prefixes;

/// The ids of a part's increments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartEvents<'a> {
    /// New ids are kept for at least this long.
    pub ttl_seconds: u32,
    /// How their age is judged, if they have times.
    pub rule: AgeRule,
    /// What is done with the ids.
    pub action: EventAction,
    /// As in [`calls`](dkc_types::metering::calls). Empty if no increments are linked.
    pub links: &'a [u8],
    pub(super) digests: &'a [[u8; EventDigest::BYTES]],
    /// None, one for all increments, or one for each.
    times: &'a [[u8; EventTime::BYTES]],
}

impl PartEvents<'_> {
    /// The digest of each increment, in order.
    pub fn digests(self) -> impl ExactSizeIterator<Item = EventDigest> + Clone {
        self.digests.iter().copied().map(EventDigest)
    }

    /// The time of the increment at an offset, if the events have times.
    #[must_use]
    pub fn time(self, offset: usize) -> Option<EventTime> {
        self.times.get(offset).or(self.times.first()).copied().map(EventTime::of_bytes)
    }

    /// The times as they are encoded: none, one for all increments, or one for each.
    pub fn times(self) -> impl ExactSizeIterator<Item = EventTime> {
        self.times.iter().copied().map(EventTime::of_bytes)
    }
}

/// Says which events of the part that follows are linked. It comes first. Nothing if none are.
pub fn push_links(part: &mut Vec<u8>, links: impl ExactSizeIterator<Item = u8> + Clone) {
    if links.clone().any(|link| link != 0) {
        part.push(PART_LINKS);
        push_varint(part, links.len() as u64);
        part.extend(links);
    }
}

/// Says when the events of the part that follows occurred. Nothing if there are no times.
pub fn push_event_times(part: &mut Vec<u8>, rule: AgeRule, times: impl ExactSizeIterator<Item = EventTime>) {
    if times.len() > 0 {
        part.push(match rule {
            AgeRule::Level12 => PART_EVENT_TIMES,
            AgeRule::RequestTtl => PART_TIMES_REQUEST_TTL,
            AgeRule::NamespaceTtl => PART_TIMES_NAMESPACE_TTL,
        });
        push_varint(part, (times.len() * EventTime::BYTES) as u64);
        times.for_each(|time| part.extend_from_slice(&time.to_bytes()));
    }
}

/// Begins a part whose increments have ids. Bounds, scope and increments follow as in any other part.
pub fn push_events(part: &mut Vec<u8>, ttl_seconds: u32, digests: impl ExactSizeIterator<Item = EventDigest>) {
    part.push(PART_EVENTS);
    push_varint(part, ttl_seconds.into());
    push_varint(part, (digests.len() * EventDigest::BYTES) as u64);
    digests.for_each(|digest| part.extend_from_slice(&digest.0));
}

/// An encoded part without its ids, if it has any.
pub(super) fn without_events(encoded: &[u8]) -> Option<&[u8]> {
    let [kind @ event_prefixes!(), rest @ ..] = encoded else { return Some(encoded) };
    let mut rest = CommandReader(rest);
    rest.events(*kind).ok().map(|_| rest.0)
}

impl<'a> Batch<'a> {
    /// Reads a part with ids, after its first byte.
    #[inline(never)]
    pub(super) fn events_part(&mut self, kind: u8) -> Result<Option<CommandPart<'a>>, CommandError> {
        let found = self.rest.events(kind)?;
        let mut part = self.next_part()?;
        match &mut part {
            Some(CommandPart::Increments {
                rule: WriteRule { update: Update::Add | Update::AddWithin(_) | Update::AddInheriting(_), .. },
                cases: None,
                count,
                events,
                ..
            }) if *count as usize == found.digests.len() => *events = Some(found),
            _ => return Err(CommandError("event ids do not fit their part")),
        }
        Ok(part)
    }
}

/// The only entry that forgets single ids: all of a range whose deadline is before its time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdSweep {
    /// A time that the leader trusts.
    pub time: UnixSeconds,
    /// Namespace and period.
    pub table: TableKey,
    /// About one page of the table's ids.
    pub range: RangeInclusive<IdKey>,
    /// The ids that it holds back stay. Only written if there are any.
    pub jump: Jump,
    /// Whether the keys that lose ids get markers. Only from `FormatLevel::ID_TTLS` on.
    pub leaves_markers: bool,
}

impl IdSweep {
    /// The entry.
    #[must_use]
    pub fn entry(&self) -> Vec<u8> {
        let TableKey { namespace, period } = self.table;
        let mut entry = vec![COMMAND_FORMAT, if self.leaves_markers { KIND_MARKING_ID_SWEEP } else { KIND_ID_SWEEP }];
        [self.time.0, namespace.0.into(), period].into_iter().for_each(|number| push_varint(&mut entry, number));
        for key in [self.range.start(), self.range.end()] {
            push_varint(&mut entry, key.hash.0);
            entry.extend_from_slice(&key.digest.0);
        }
        if self.jump != Jump::default() {
            [self.jump.until.0, self.jump.delay_millis].into_iter().for_each(|number| push_varint(&mut entry, number));
        }
        entry
    }

    pub(super) fn read(kind: u8, mut rest: CommandReader<'_>) -> Result<IdSweep, CommandError> {
        let time = UnixSeconds(rest.varint()?);
        let table = TableKey { namespace: NamespaceId(rest.count()?), period: rest.varint()? };
        let range = rest.id_key()?..=rest.id_key()?;
        let leaves_markers = kind == KIND_MARKING_ID_SWEEP;
        let mut sweep = IdSweep { time, table, range, jump: Jump::default(), leaves_markers };
        if !rest.0.is_empty() {
            sweep.jump = Jump { until: UnixMillis(rest.varint()?), delay_millis: rest.varint()?, is_downtime: false };
        }
        if rest.0.is_empty() { Ok(sweep) } else { Err(CommandError("extra bytes after a sweep of event ids")) }
    }
}

impl<'a> CommandReader<'a> {
    fn events(&mut self, kind: u8) -> Result<PartEvents<'a>, CommandError> {
        let (links, kind) = if kind == PART_LINKS { (self.sized()?, self.take(1)?[0]) } else { (&[][..], kind) };
        let (action, kind) = self.action(kind)?;
        let (rule, times) = match kind {
            Some(PART_EVENTS) => (AgeRule::default(), &[][..]),
            Some(PART_EVENT_TIMES) => (AgeRule::Level12, self.event_times()?),
            Some(PART_TIMES_REQUEST_TTL) => (AgeRule::RequestTtl, self.event_times()?),
            Some(PART_TIMES_NAMESPACE_TTL) => (AgeRule::NamespaceTtl, self.event_times()?),
            _ => return Err(CommandError("holds without event ids")),
        };
        match (self.count()?, self.sized()?.as_chunks()) {
            // Nested ids would make the decoder recurse without a bound.
            (ttl_seconds @ 1.., (digests, []))
                if !matches!(self.0, [event_prefixes!(), ..])
                    && (ttl_seconds <= EVENT_TTL_SECONDS_MAX || rule != AgeRule::Level12)
                    && (times.len() <= 1 || times.len() == digests.len())
                    && (links.is_empty() || links.len() == digests.len()) =>
            {
                Ok(PartEvents { ttl_seconds, rule, action, links, digests, times })
            }
            _ => Err(CommandError("event ids or their TTL are invalid")),
        }
    }

    /// Reads the times, and the kind of the events that follow them.
    #[inline]
    fn event_times(&mut self) -> Result<&'a [[u8; EventTime::BYTES]], CommandError> {
        match (self.sized()?.as_chunks(), self.byte()) {
            ((times @ [_, ..], []), Some(PART_EVENTS)) => Ok(times),
            _ => Err(CommandError("the times of events are invalid")),
        }
    }

    pub(super) fn event_digest(&mut self) -> Result<EventDigest, CommandError> {
        Ok(EventDigest(self.take(EventDigest::BYTES)?.try_into().expect("as many bytes were taken")))
    }

    fn id_key(&mut self) -> Result<IdKey, CommandError> {
        Ok(IdKey { hash: KeyHash(self.varint()?), digest: self.event_digest()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::command::{IncrementPart, begin_part, is_increment_part, level_of_part, push_increment};
    use dkc_types::ids::FormatLevel;
    use dkc_types::update::Bounds;

    fn part(ttl_seconds: u32, ids: &[u8], update: Update, keys: &[u8]) -> Vec<u8> {
        let mut part = Vec::new();
        push_events(&mut part, ttl_seconds, ids.iter().map(|id| EventDigest([*id; 12])));
        begin_part(&mut part, update, keys.len() as u32, None);
        keys.iter().for_each(|key| push_increment(&mut part, &[*key], 1));
        part
    }

    #[test]
    fn each_increment_needs_one_id_and_a_valid_ttl() {
        let valid = part(EVENT_TTL_SECONDS_MAX, b"1", Update::Add, b"a");
        assert!(is_increment_part(&valid, 1, None) && level_of_part(&valid) == FormatLevel::OLDEST);
        for invalid in [
            part(0, b"1", Update::Add, b"a"),
            part(EVENT_TTL_SECONDS_MAX + 1, b"1", Update::Add, b"a"),
            part(1, b"", Update::Add, b"a"),
            part(1, b"12", Update::Add, b"a"),
            part(1, b"1", Update::Delete, b"a"),
            part(1, b"1", Update::Saturate(Bounds::NONE), b"a"),
            [PART_EVENTS, 1, 0].repeat(300_000),
        ] {
            assert!(!is_increment_part(&invalid, 1, None));
        }
    }

    fn timed(times: &[u64], part: &[u8]) -> Vec<u8> {
        judged(AgeRule::Level12, times, part)
    }

    fn judged(rule: AgeRule, times: &[u64], part: &[u8]) -> Vec<u8> {
        let mut prefix = Vec::new();
        push_event_times(&mut prefix, rule, times.iter().map(|time| EventTime::exact(UnixSeconds(*time))));
        [&prefix, part].concat()
    }

    #[test]
    fn the_rules_of_level_13_need_that_level_allow_long_ttls_and_survive_a_division() {
        let [whole, divided] = [&b"abc"[..], b"ac"].map(|keys| part(u32::MAX, keys, Update::Add, keys));
        assert!(!is_increment_part(&timed(&[5], &whole), 3, None));
        for rule in [AgeRule::RequestTtl, AgeRule::NamespaceTtl] {
            for prefix in [&[][..], &[super::super::PART_HOLDS, 9]] {
                let [whole, divided] = [&whole, &divided].map(|part| [prefix, &judged(rule, &[5], part)].concat());
                assert_eq!(level_of_part(&whole), FormatLevel::ID_TTLS);
                assert_eq!(IncrementPart::decode(&whole).unwrap().select(&[0, 2]), divided);
            }
            assert!(!is_increment_part(&judged(rule, &[5], &[PART_EVENTS, 1, 0]).repeat(100_000), 3, None));
        }
    }

    #[test]
    fn events_share_one_time_or_each_has_its_own_also_after_a_division() {
        let [whole, divided] = [&b"abc"[..], b"ac"].map(|keys| part(9, keys, Update::Add, keys));
        for (times, selected) in [(&[5][..], &[5][..]), (&[5, 6, 7], &[5, 7])] {
            let whole = timed(times, &whole);
            assert_eq!(level_of_part(&whole), FormatLevel::OLDEST);
            assert_eq!(IncrementPart::decode(&whole).unwrap().select(&[0, 2]), timed(selected, &divided));
        }
        let nested = timed(&[5], &[PART_EVENTS, 1, 0]).repeat(100_000);
        for invalid in [timed(&[5, 6], &whole), timed(&[5], &timed(&[5], &whole)), nested] {
            assert!(!is_increment_part(&invalid, 3, None));
        }
    }

    #[test]
    fn reservations_and_releases_keep_their_action_in_a_division() {
        let with = |action, part: &[u8]| {
            let mut prefix = Vec::new();
            crate::store::command::push_action(&mut prefix, action);
            [&prefix, part].concat()
        };
        for action in [EventAction::Reserve { ttl_seconds: 300 }, EventAction::Release] {
            let [whole, divided] =
                [&b"abc"[..], b"ac"].map(|keys| with(action, &timed(&[5], &part(9, keys, Update::Add, keys))));
            assert_eq!(level_of_part(&whole), FormatLevel::OLDEST);
            assert_eq!(IncrementPart::decode(&whole).unwrap().select(&[0, 2]), divided);
            let nested = with(action, &[PART_EVENTS, 1, 0]).repeat(100_000);
            assert!(!is_increment_part(&with(action, &whole), 3, None) && !is_increment_part(&nested, 3, None));
        }
    }

    #[test]
    fn a_divided_part_keeps_the_ids_with_their_increments() {
        let update = Update::AddWithin((..=5).into());
        let whole = part(9, b"123", update, b"abc");
        assert_eq!(IncrementPart::decode(&whole).unwrap().select(&[0, 2]), part(9, b"13", update, b"ac"));
    }
}
