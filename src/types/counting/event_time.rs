//! The times of events. They show whether an unknown id is new, or may have been forgotten.
//!
//! An id does not store the time of its event. Instead, each shard keeps a summary for each namespace: [`EventTimes`].
//! An unknown id is refused if its event is older than its TTL, an id with such a time may have been forgotten, and its
//! own key may have lost an id in that period (`store::counting::events`).

mod refinement;

use std::ops::Range;

use crate::calendar::{Calendar, SLOT_SECONDS};
use crate::ids::UnixSeconds;
use crate::limits::EVENT_TTL_SECONDS_DEFAULT;
use crate::namespace::Periods;
use refinement::Refinement;

const DAY_SECONDS: u64 = 86_400;

/// How exactly a request gives the time of its events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum TimePrecision {
    /// The time is exact, unless it is the first second of a day or a period. Then it may stand for all of that.
    #[default]
    Inferred,
    /// The time is exact.
    Second,
    /// The events occurred on the day of that time: in the namespace's time zone, or else in UTC.
    Day,
    /// The events occurred in the period of that time.
    Period,
}

impl TimePrecision {
    /// Its number in the schema.
    #[doc(hidden)]
    pub fn number(self) -> u8 {
        match self {
            TimePrecision::Inferred => 0,
            TimePrecision::Second => 1,
            TimePrecision::Day => 2,
            TimePrecision::Period => 3,
        }
    }
}

/// How a shard judges the age of the events in a part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AgeRule {
    /// As at format level 12, where only the TTL of the part counts.
    #[default]
    Level12,
    /// The request has given the TTL.
    RequestTtl,
    /// The TTL is the namespace's setting. That may have been shorter when another copy of the event arrived.
    NamespaceTtl,
}

impl AgeRule {
    /// Whether a request has chosen a short TTL. That concerns only its own keys: it must not make the late events of
    /// all other senders too old. The default TTL is no choice, because clients that cannot inherit one fill it in.
    #[must_use]
    pub fn is_short_choice(self, ttl_seconds: u32) -> bool {
        self == AgeRule::RequestTtl && ttl_seconds < EVENT_TTL_SECONDS_DEFAULT
    }
}

/// When an event occurred.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventTime {
    /// The earliest possible second since 1970.
    first: u32,
    /// How much later it may have been.
    slack_seconds: u32,
    /// Whether the slack is inferred. The event may then be exact, and says nothing about the events of later seconds.
    is_inferred: bool,
}

impl EventTime {
    /// Its encoded size.
    pub const BYTES: usize = 8;

    /// An exact time.
    #[must_use]
    pub fn exact(time: UnixSeconds) -> EventTime {
        EventTime { first: saturated(time.0), slack_seconds: 0, is_inferred: false }
    }

    /// What a time of this precision means in a namespace.
    #[must_use]
    pub fn of(time: UnixSeconds, precision: TimePrecision, periods: Periods, calendar: Option<&Calendar>) -> EventTime {
        let utc_day = || time.0 - time.0 % DAY_SECONDS..(time.0 - time.0 % DAY_SECONDS).saturating_add(DAY_SECONDS);
        let day = || match calendar {
            Some(Calendar { offsets, .. }) => {
                let day = offsets.day_of(time);
                offsets.day_start(day).0..offsets.day_start(day + 1).0
            }
            None => utc_day(),
        };
        let period = || period_of(time, periods, calendar);

        // Days and calendar periods begin with a slot.
        let may_begin = || [SLOT_SECONDS, periods.seconds].iter().any(|unit| time.0.is_multiple_of((*unit).into()));
        let Range { start, end } = match precision {
            TimePrecision::Day => day(),
            TimePrecision::Period => period(),
            TimePrecision::Inferred if may_begin() => {
                let begun = [utc_day(), day(), period()].into_iter().filter(|span| span.start == time.0);
                time.0..begun.map(|span| span.end).max().unwrap_or(0)
            }
            TimePrecision::Inferred | TimePrecision::Second => return EventTime::exact(time),
        };
        let slack_seconds = saturated(end.saturating_sub(start).saturating_sub(1)).min(u32::MAX >> 1);
        let is_inferred = precision == TimePrecision::Inferred && slack_seconds > 0;
        EventTime { first: saturated(start), slack_seconds, is_inferred }
    }

    /// The first second in which the event may have occurred.
    #[must_use]
    pub fn earliest(self) -> UnixSeconds {
        UnixSeconds(self.first.into())
    }

    /// The last second in which the event may have occurred.
    #[must_use]
    pub fn latest(self) -> UnixSeconds {
        UnixSeconds(u64::from(self.first) + u64::from(self.slack_seconds))
    }

    /// Whether the event is certainly older than a TTL.
    #[must_use]
    pub fn is_older_than(self, ttl_seconds: u32, now: UnixSeconds) -> bool {
        self.latest().0 + u64::from(ttl_seconds) < now.0
    }

    /// The deadline of an id that arrives now. It is kept until its event is certainly older than the TTL.
    #[must_use]
    pub fn deadline(self, ttl_seconds: u32, rule: AgeRule, now: UnixSeconds) -> UnixSeconds {
        // Entries of format level 12 ignore a slack that is much longer than the TTL.
        let covers_slack =
            rule != AgeRule::Level12 || self.slack_seconds <= ttl_seconds.saturating_add(ttl_seconds / 16);
        let start = u64::from(self.first) + if covers_slack { self.slack_seconds.into() } else { 0 };
        UnixSeconds(start.max(now.0).saturating_add(ttl_seconds.into()))
    }

    /// The first and the last time that another copy of the event may carry.
    fn of_copies(self) -> (u32, u32) {
        (self.first, self.first.saturating_add(if self.is_inferred { 0 } else { self.slack_seconds }))
    }

    /// Its bytes in the log: the first second, then twice the slack, plus 1 if that is inferred. Both are little-endian.
    #[must_use]
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        (u64::from(self.first) | u64::from(self.is_inferred) << 32 | u64::from(self.slack_seconds) << 33).to_le_bytes()
    }

    /// The opposite of [`EventTime::to_bytes`].
    #[must_use]
    pub fn of_bytes(bytes: [u8; Self::BYTES]) -> EventTime {
        let word = u64::from_le_bytes(bytes);
        EventTime { first: word as u32, slack_seconds: (word >> 33) as u32, is_inferred: word >> 32 & 1 == 1 }
    }
}

/// The seconds of the period that contains a time.
#[must_use]
pub fn period_of(time: UnixSeconds, periods: Periods, calendar: Option<&Calendar>) -> Range<u64> {
    let start = |later: u8| match calendar {
        Some(calendar) => calendar.start(time, later.into()).0,
        None => periods.start(periods.number(time).saturating_add(later.into())).0,
    };
    start(0)..start(1)
}

fn saturated(seconds: u64) -> u32 {
    u32::try_from(seconds).unwrap_or(u32::MAX)
}

/// The times that the events of a namespace have carried, grouped by the deadlines of their ids.
///
/// Its size is bounded, so it errs, but only in one direction: it may have times that no event had, and deadlines may
/// be early. A group keeps its widest gaps. So history can be imported while recent events are counted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventTimes {
    /// Ascending. The spans of one deadline neither overlap nor touch.
    spans: Vec<Span>,
    /// `None` until the first event or sweep of format level 13.
    refinement: Option<Refinement>,
}

/// Consecutive times of events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Span {
    /// None of their ids has an earlier deadline. [`FORGOTTEN`] once a sweep has passed it.
    deadline: u32,
    first: u32,
    last: u32,
}

const FORGOTTEN: u32 = 0;
/// Maximum number of spans with one deadline.
const GROUP_SPANS_MAX: usize = 16;
/// A deadline is rounded down by at most this fraction of the id's lifetime. So a steady load has about 8 groups.
const ROUNDING_DIVISOR: u64 = 4;

impl EventTimes {
    /// Maximum number of spans.
    pub const SPANS_MAX: usize = 512;
    /// How many numbers encode a span.
    pub const SPAN_NUMBERS: usize = 3;
    /// Maximum length of [`EventTimes::refinement_numbers`].
    pub const REFINEMENT_NUMBERS_MAX: usize = Refinement::NUMBERS_MAX;

    /// Whether no event has had a time.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// Bytes in use.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        size_of_val(&self.spans[..]) as u64
    }

    /// Notes an id that is stored now. Noting it again changes nothing.
    pub fn note(&mut self, time: EventTime, (ttl_seconds, rule): (u32, AgeRule), now: UnixSeconds) {
        let (first, last) = time.of_copies();
        if rule != AgeRule::Level12 || self.refinement.is_some() {
            let refinement = self.refine();
            // A request's short TTL must not make other senders' events too old (`AgeRule::is_short_choice`).
            if rule == AgeRule::NamespaceTtl || ttl_seconds >= EVENT_TTL_SECONDS_DEFAULT {
                refinement.note_ttl(ttl_seconds, last);
            }
        }
        let deadline = time.deadline(ttl_seconds, rule, now);
        let bits = (deadline.0.saturating_sub(now.0) / ROUNDING_DIVISOR).max(1).ilog2();
        self.insert(Span { deadline: saturated(deadline.0 >> bits << bits), first, last });
    }

    /// Notes that a sweep has forgotten ids whose deadline is before its time.
    pub fn sweep(&mut self, time: UnixSeconds, leaves_markers: bool) {
        if leaves_markers {
            self.refine();
        }
        let due = self.group(FORGOTTEN).end..self.spans.partition_point(|span| u64::from(span.deadline) < time.0);
        if !due.is_empty() {
            self.move_spans(due, FORGOTTEN);
        }

        // A new leader may not have heard of format level 13 yet.
        let forgotten = self.group(FORGOTTEN);
        if !leaves_markers && let Some(refinement) = &mut self.refinement {
            self.spans[forgotten].iter().for_each(|span| refinement.note_unmarked([span.first, span.last]));
        }
    }

    /// Whether an id of an event with this time may have been forgotten.
    #[must_use]
    pub fn may_have_forgotten(&self, time: EventTime) -> bool {
        let (first, last) = time.of_copies();
        self.spans[self.group(FORGOTTEN)].iter().any(|span| span.first <= last && first <= span.last)
    }

    /// The latest time of an event whose id may have been forgotten, or else 0.
    #[must_use]
    pub fn latest_forgotten(&self) -> UnixSeconds {
        let forgotten = self.spans.iter().take_while(|span| span.deadline == FORGOTTEN);
        UnixSeconds(forgotten.last().map_or(0, |span| span.last.into()))
    }

    /// The same times, for ids whose deadlines are later by at least `seconds`. What is forgotten stays so.
    #[must_use]
    pub fn delayed(&self, seconds: u32) -> EventTimes {
        let mut times = EventTimes { spans: Vec::new(), refinement: self.refinement.clone() };
        for span in &self.spans {
            let deadline = if span.deadline == FORGOTTEN { FORGOTTEN } else { span.deadline.saturating_add(seconds) };
            times.insert(Span { deadline, ..*span });
        }
        times
    }

    /// Whether each key that has lost the id of an event with this time has a marker.
    #[must_use]
    pub fn has_markers(&self, time: EventTime) -> bool {
        self.refinement.as_ref().is_some_and(|refinement| !refinement.is_unmarked(time.of_copies()))
    }

    /// No earlier setting of the namespace has given a shorter TTL to an event with this time.
    #[must_use]
    pub fn shortest_ttl(&self, time: EventTime) -> u32 {
        let noted = |refinement: &Refinement| refinement.shortest_ttl(time.first).unwrap_or(u32::MAX);
        self.refinement.as_ref().map_or(EVENT_TTL_SECONDS_DEFAULT, noted)
    }

    /// Keeps only what format level 12 knows, so that no marker is relied on.
    pub fn coarsen(&mut self) {
        self.refinement = None;
    }

    /// Whether it needs format level 13.
    #[must_use]
    pub fn is_refined(&self) -> bool {
        self.refinement.is_some()
    }

    #[inline]
    fn refine(&mut self) -> &mut Refinement {
        self.refinement.get_or_insert_with(|| assumed_refinement(&self.spans))
    }

    /// Adds the times of another shard.
    pub fn merge(&mut self, other: &EventTimes) {
        match &other.refinement {
            Some(refinement) => self.refine().merge(refinement),
            None if self.is_refined() => self.refine().merge(&assumed_refinement(&other.spans)),
            None => {}
        }
        other.spans.iter().for_each(|span| self.insert(*span));
    }

    /// The deadline, the first time and the last time of each span. The deadline 0 means that ids may be forgotten.
    #[must_use]
    pub fn to_numbers(&self) -> Vec<u32> {
        self.spans.iter().flat_map(|span| [span.deadline, span.first, span.last]).collect()
    }

    /// The opposite of [`EventTimes::to_numbers`]. `None` if the numbers are invalid.
    #[must_use]
    pub fn of_numbers(numbers: &[u32]) -> Option<EventTimes> {
        let (spans, []) = numbers.as_chunks::<{ Self::SPAN_NUMBERS }>() else { return None };
        let is_valid = spans.len() <= Self::SPANS_MAX && spans.iter().all(|[_, first, last]| first <= last);
        is_valid.then(|| {
            let mut times = EventTimes::default();
            spans.iter().for_each(|&[deadline, first, last]| times.insert(Span { deadline, first, last }));
            times
        })
    }

    /// What format level 13 adds to [`EventTimes::to_numbers`]. It may be empty.
    #[must_use]
    pub fn refinement_numbers(&self) -> Vec<u32> {
        self.refinement.as_ref().map(Refinement::to_numbers).unwrap_or_default()
    }

    /// The opposite of [`EventTimes::refinement_numbers`]. `None` if the numbers are invalid.
    #[must_use]
    pub fn with_refinement(self, numbers: &[u32]) -> Option<EventTimes> {
        let refinement = if numbers.is_empty() { None } else { Some(Refinement::of_numbers(numbers)?) };
        Some(EventTimes { refinement, ..self })
    }

    /// The positions of the spans with a deadline.
    fn group(&self, deadline: u32) -> Range<usize> {
        self.spans.partition_point(|span| span.deadline < deadline)
            ..self.spans.partition_point(|span| span.deadline <= deadline)
    }

    fn insert(&mut self, new: Span) {
        // The usual case: an earlier event has had this time.
        let at = self.spans.partition_point(|span| (span.deadline, span.first) <= (new.deadline, new.first));
        if self.spans[..at].last().is_some_and(|span| span.deadline == new.deadline && new.last <= span.last) {
            return;
        }
        self.insert_into_group(new);

        // The second group that is not forgotten joins the first.
        while self.spans.len() > Self::SPANS_MAX {
            let deadline = self.spans[self.group(FORGOTTEN).end].deadline;
            self.move_spans(self.group(self.spans[self.group(deadline).end].deadline), deadline);
        }
    }

    /// Gives spans an earlier deadline.
    fn move_spans(&mut self, positions: Range<usize>, deadline: u32) {
        let moved: Vec<Span> = self.spans.drain(positions).collect();
        moved.into_iter().for_each(|span| self.insert_into_group(Span { deadline, ..span }));
    }

    fn insert_into_group(&mut self, new: Span) {
        self.spans.insert(self.spans.partition_point(|span| *span < new), new);

        // Close the narrowest gap, while spans touch or there are too many.
        let mut group = self.group(new.deadline);
        let gap = |spans: &[Span], at: usize| spans[at].first.saturating_sub(spans[at - 1].last);
        while let Some(at) = (group.start + 1..group.end).min_by_key(|at| gap(&self.spans, *at))
            && (gap(&self.spans, at) <= 1 || group.len() > GROUP_SPANS_MAX)
        {
            let Span { last, .. } = self.spans.remove(at);
            self.spans[at - 1].last = self.spans[at - 1].last.max(last);
            group.end -= 1;
        }
    }
}

#[cold]
fn assumed_refinement(spans: &[Span]) -> Refinement {
    Refinement::assumed(spans, &spans[..spans.partition_point(|span| span.deadline == FORGOTTEN)])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::calendar::{CalendarUnit, UtcOffsets};
    use crate::prng::Prng;

    /// 2027-01-01T00:00:00Z.
    const NEW_YEAR: u64 = 1_798_761_600;
    const DAY: u64 = DAY_SECONDS;
    const HOUR: u64 = 3_600;

    fn exact(time: u64) -> EventTime {
        EventTime::exact(UnixSeconds(time))
    }

    /// What a time means in months of UTC+1.
    fn in_months(time: u64, precision: TimePrecision) -> EventTime {
        let offsets = UtcOffsets::new([(0, 4)]).unwrap();
        let calendar = Calendar { unit: CalendarUnit::Month, kept: 1, zone: String::new(), offsets };
        EventTime::of(UnixSeconds(time), precision, calendar.slots(), Some(&calendar))
    }

    #[test]
    fn the_start_of_a_day_or_period_stands_for_its_end_unless_it_is_exact() {
        use TimePrecision::{Day, Inferred, Period, Second};
        let month = NEW_YEAR - HOUR;
        for (time, precision, first, seconds) in [
            (month, Inferred, month, 31 * DAY),
            (month + DAY, Inferred, month + DAY, DAY),
            (NEW_YEAR, Inferred, NEW_YEAR, DAY),
            (month + 900, Inferred, month + 900, 1),
            (month + 1, Inferred, month + 1, 1),
            (month, Second, month, 1),
            (month + 7, Day, month, DAY),
            (month + 9 * DAY, Period, month, 31 * DAY),
        ] {
            let found = in_months(time, precision);
            assert_eq!([found.first, found.slack_seconds + 1].map(u64::from), [first, seconds], "{time} {precision:?}");
            assert_eq!(EventTime::of_bytes(found.to_bytes()), found);
        }
        let minutes = Periods { seconds: 60, kept: 1 };
        assert_eq!(EventTime::of(UnixSeconds(NEW_YEAR + 60), Inferred, minutes, None).slack_seconds, 59);
        for precision in [Inferred, Second, Day, Period] {
            assert_eq!(EventTime::of(UnixSeconds(u64::MAX), precision, minutes, None).first, u32::MAX);
        }
    }

    #[test]
    fn an_id_is_kept_until_its_event_is_older_than_the_ttl_except_in_entries_of_level_12() {
        let [day, month] = [TimePrecision::Day, TimePrecision::Period].map(|precision| in_months(NEW_YEAR, precision));
        let cases = [(exact(NEW_YEAR - 99), 6), (exact(NEW_YEAR + 99), 6), (day, DAY), (day, 6), (month, DAY)];
        let kept = |rule| cases.map(|(time, ttl)| time.deadline(ttl as u32, rule, UnixSeconds(NEW_YEAR)).0 - NEW_YEAR);
        let expected = [6, 105, 2 * DAY - HOUR - 1, DAY - HOUR + 5, 32 * DAY - HOUR - 1];
        assert_eq!(kept(AgeRule::RequestTtl), expected);
        assert_eq!(kept(AgeRule::Level12), [6, 105, 2 * DAY - HOUR - 1, 6, DAY]);
    }

    #[test]
    fn markers_are_relied_on_only_for_times_that_no_sweep_or_backup_of_level_12_has_forgotten() {
        let forgotten = |times: &mut EventTimes, time, leaves_markers| {
            times.note(exact(time), (1, AgeRule::Level12), UnixSeconds(time));
            times.sweep(UnixSeconds(time + 9), leaves_markers);
        };
        let has_markers = |times: &EventTimes| [100, 200, 300].map(|time| times.has_markers(exact(time)));
        let [mut times, mut older] = [(); 2].map(|()| EventTimes::default());
        forgotten(&mut times, 100, false);
        assert!(!times.is_refined());
        forgotten(&mut times, 200, true);
        forgotten(&mut times, 300, true);
        assert_eq!(has_markers(&times), [false, true, true]);

        forgotten(&mut older, 200, false);
        for (mut merged, other) in [(times.clone(), &older), (older.clone(), &times)] {
            merged.merge(other);
            assert_eq!(has_markers(&merged), [false, false, true]);
        }
        times.sweep(UnixSeconds(400), false);
        assert_eq!(has_markers(&times), [false; 3]);
    }

    #[test]
    fn no_forgotten_time_is_missed_and_the_size_is_bounded() {
        for seed in 0..4 {
            let (mut prng, mut times, mut ids) = (Prng::new(seed), EventTimes::default(), Vec::new());
            let mut now = UnixSeconds(NEW_YEAR);
            for _ in 0..1_500 {
                now.0 += prng.below(9);
                let time = exact(now.0 + HOUR - prng.below(DAY));
                let ttl_seconds = 1 << prng.below(14);
                times.note(time, (ttl_seconds, AgeRule::NamespaceTtl), now);
                ids.push((time, time.deadline(ttl_seconds, AgeRule::NamespaceTtl, now)));
                assert!(times.spans.len() <= EventTimes::SPANS_MAX && times.spans.is_sorted());

                // Without sweeps, the limit is reached.
                if prng.below(100) < seed {
                    times.sweep(now, true);
                    assert!(ids.iter().all(|(time, deadline)| now <= *deadline || times.may_have_forgotten(*time)));
                }
            }
            let spans = EventTimes::of_numbers(&times.to_numbers()).unwrap();
            assert_eq!(spans.with_refinement(&times.refinement_numbers()).as_ref(), Some(&times));
            times.sweep(UnixSeconds(u64::MAX), true);
            assert!(ids.iter().all(|(time, _)| times.may_have_forgotten(*time)));
        }
        assert_eq!([&[0, 2, 1][..], &[0, 1]].map(EventTimes::of_numbers), [None, None]);
    }

    #[test]
    fn a_backfill_of_two_days_passes_in_either_direction_alongside_recent_events() {
        let history = (0..48 * 6).map(|step| NEW_YEAR - HOUR + step * HOUR);
        for backfill in [Vec::from_iter(history.clone()), Vec::from_iter(history.rev())] {
            let mut times = EventTimes::default();
            for (time, now) in backfill.iter().zip((NEW_YEAR + 20 * DAY..).step_by(600).map(UnixSeconds)) {
                times.sweep(now, true);
                for time in [*time, now.0].map(|time| in_months(time, TimePrecision::Inferred)) {
                    assert!(!times.may_have_forgotten(time), "{time:?} at {now}");
                    times.note(time, (DAY as u32, AgeRule::RequestTtl), now);
                }
            }
            assert!(times.may_have_forgotten(exact(backfill[1])));
        }
    }
}
