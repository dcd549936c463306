//! Calendar periods: days, weeks from Monday, and months, in a time zone.
//!
//! Shards have no calendar. To them the namespace has periods of a quarter hour, called *slots* here. The gateway
//! rounds each time down to the start of its calendar period, so only the first slot of a period gets a table.
//!
//! A calendar contains the UTC offsets of its zone. So all nodes and clients agree, whichever tz database they have.
//! Otherwise two nodes could choose different tables, and a quota would pass twice.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use crate::ids::{NamespaceId, UnixSeconds};
use crate::limits::TIME_ZONE_CHANGES_MAX;
use crate::namespace::{Namespace, Periods};

/// The length of a slot. Every UTC offset since 1980 is a multiple of it.
pub const SLOT_SECONDS: u32 = 900;
/// The zone that needs no tz database.
pub const UTC: &str = "UTC";

const SLOT: i64 = SLOT_SECONDS as i64;
const DAY: i64 = 86_400;
/// From UTC-12 to UTC+14, in slots.
const OFFSETS: RangeInclusive<i8> = -48..=56;
/// Later days are treated like this day, so that no arithmetic overflows.
const DAY_MAX: i64 = 1 << 24;

/// The length of calendar periods. The numbers are in messages and files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CalendarUnit {
    /// From midnight to midnight.
    Day = 1,
    /// From Monday to Sunday.
    Week = 2,
    /// From the first day of a month to its last.
    Month = 3,
}

impl CalendarUnit {
    const ALL: [CalendarUnit; 3] = [CalendarUnit::Day, CalendarUnit::Week, CalendarUnit::Month];

    /// `day`, `week` or `month`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            CalendarUnit::Day => "day",
            CalendarUnit::Week => "week",
            CalendarUnit::Month => "month",
        }
    }

    /// The unit with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<CalendarUnit> {
        Self::ALL.into_iter().find(|unit| unit.name() == name)
    }

    /// The unit with this number.
    #[must_use]
    pub fn from_u8(number: u8) -> Option<CalendarUnit> {
        Self::ALL.into_iter().find(|unit| *unit as u8 == number)
    }

    /// How many past periods a new namespace keeps by default: a year of months, because invoices are disputed long
    /// afterwards, and otherwise one.
    #[must_use]
    pub fn default_retention(self) -> u32 {
        if self == CalendarUnit::Month { 12 } else { 1 }
    }

    fn days_max(self) -> i64 {
        match self {
            CalendarUnit::Day => 1,
            CalendarUnit::Week => 7,
            CalendarUnit::Month => 31,
        }
    }

    /// The first day of a period. Day 0 is 1 January 1970, a Thursday, and is in period 0.
    fn first_day(self, period: i64) -> i64 {
        match self {
            CalendarUnit::Day => period,
            CalendarUnit::Week => 7 * period - 3,
            CalendarUnit::Month => {
                // These years begin in March, so a leap day comes last, and each five months have 153 days.
                let months = period + 1970 * 12 - 2;
                let year = months / 12;
                let month = months % 12;
                365 * year + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 - 719_468
            }
        }
    }

    /// The period of a day from 1970 on.
    fn period_of(self, day: i64) -> i64 {
        match self {
            CalendarUnit::Day => day,
            CalendarUnit::Week => (day + 3) / 7,
            CalendarUnit::Month => {
                // 400 years have 4,800 months and 146,097 days.
                let nearest = (day + 15) * 4_800 / 146_097;
                nearest - i64::from(self.first_day(nearest) > day)
            }
        }
    }
}

/// A time for messages, such as `2020-01-05T00:00:00Z`. The client libraries have no dependency for dates.
#[doc(hidden)]
pub fn show_utc(UnixSeconds(seconds): UnixSeconds) -> String {
    let day = (seconds / 86_400) as i64;
    let months = CalendarUnit::Month.period_of(day);
    let day_of_month = day - CalendarUnit::Month.first_day(months) + 1;
    let date = format!("{}-{:02}-{day_of_month:02}", 1970 + months / 12, months % 12 + 1);
    format!("{date}T{:02}:{:02}:{:02}Z", seconds / 3_600 % 24, seconds / 60 % 60, seconds % 60)
}

/// Names the period with this start as users do, and as `dkc --at` accepts it: a month or a date of its calendar, or
/// else a time in UTC.
#[must_use]
pub fn period_name(start: UnixSeconds, calendar: Option<&Calendar>) -> String {
    let Some(calendar) = calendar else { return show_utc(start) };
    let midnight = calendar.offsets.day_of(start).max(0).cast_unsigned().saturating_mul(86_400);
    let mut name = show_utc(UnixSeconds(midnight));
    let end = if calendar.unit == CalendarUnit::Month { '-' } else { 'T' };
    name.truncate(name.rfind(end).unwrap_or(name.len()));
    name
}

/// The rules of a time zone: each time at which its offset from UTC changes. The default is UTC.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UtcOffsets(Arc<[(u32, i8)]>);

impl UtcOffsets {
    /// Takes each change as a Unix time and the offset from then on, in quarter hours. The offset is 0 before the
    /// first. `None` if the times do not ascend, an offset is impossible, or there are more than
    /// [`TIME_ZONE_CHANGES_MAX`].
    #[must_use]
    pub fn new(changes: impl IntoIterator<Item = (u32, i8)>) -> Option<UtcOffsets> {
        let changes: Arc<[_]> = changes.into_iter().take(TIME_ZONE_CHANGES_MAX + 1).collect();
        let is_valid = changes.len() <= TIME_ZONE_CHANGES_MAX
            && changes.is_sorted_by(|one, next| one.0 < next.0)
            && changes.iter().all(|(_, offset)| OFFSETS.contains(offset));
        is_valid.then_some(UtcOffsets(changes))
    }

    /// The argument of [`UtcOffsets::new`].
    #[must_use]
    pub fn changes(&self) -> &[(u32, i8)] {
        &self.0
    }

    /// How many seconds the local time is ahead of UTC.
    #[must_use]
    pub fn seconds_at(&self, time: UnixSeconds) -> i32 {
        i32::from(self.slots_at(signed(time))) * SLOT_SECONDS as i32
    }

    /// The local date of a time, in days since 1970.
    #[must_use]
    pub fn day_of(&self, time: UnixSeconds) -> i64 {
        let mut day = signed(time) / DAY + 1;
        while self.first_instant(day) > signed(time) {
            day -= 1;
        }
        day
    }

    /// When a local date begins, which is given in days since 1970.
    #[must_use]
    pub fn day_start(&self, day: i64) -> UnixSeconds {
        UnixSeconds(self.first_instant(day.clamp(-1, 2 * DAY_MAX)).max(0) as u64)
    }

    /// The first slot in which the local clock has reached a date. The clock may skip midnight, or show it twice.
    fn first_instant(&self, day: i64) -> i64 {
        let midnight = day * DAY;
        let mut time = midnight - i64::from(self.slots_at(midnight - DAY)) * SLOT;
        for &(change, offset) in &self.0[self.changes_up_to(midnight - DAY)..] {
            if time < change.into() {
                break;
            }
            time = (midnight - i64::from(offset) * SLOT).max(change.into());
        }
        (time + SLOT - 1).div_euclid(SLOT) * SLOT
    }

    fn changes_up_to(&self, time: i64) -> usize {
        self.0.partition_point(|(change, _)| i64::from(*change) <= time)
    }

    fn slots_at(&self, time: i64) -> i8 {
        self.0[..self.changes_up_to(time)].last().map_or(0, |(_, offset)| *offset)
    }

    /// The highest offset minus the lowest, in slots.
    fn spread(&self) -> i64 {
        let all = || self.0.iter().map(|(_, offset)| *offset);
        let first = self.slots_at(0);
        i64::from(all().fold(first, i8::max)) - i64::from(all().fold(first, i8::min))
    }

    /// These offsets up to and including a time, and other offsets after it. `None` if the result breaks a limit.
    #[must_use]
    pub fn followed_by(&self, last: UnixSeconds, next: &UtcOffsets) -> Option<UtcOffsets> {
        let last = signed(last);
        let first = last + 1;
        let step = (u32::try_from(first).ok()?, next.slots_at(first));
        let step = (step.1 != self.slots_at(last)).then_some(step);
        let before = &self.0[..self.changes_up_to(last)];
        let after = &next.0[next.changes_up_to(first)..];
        UtcOffsets::new(before.iter().chain(&step).chain(after).copied())
    }
}

fn signed(time: UnixSeconds) -> i64 {
    time.0.min((DAY_MAX * DAY) as u64) as i64
}

/// When the counts of a calendar namespace reset.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Calendar {
    /// The length of a period.
    pub unit: CalendarUnit,
    /// How many finished periods can be read.
    pub kept: u32,
    /// The name of the time zone, such as `Europe/Berlin`.
    pub zone: String,
    /// Its rules.
    pub offsets: UtcOffsets,
}

/// The calendar of each namespace that has one.
pub type Calendars = BTreeMap<NamespaceId, Calendar>;

impl Calendar {
    /// A calendar with these fields.
    #[must_use]
    pub fn new(unit: CalendarUnit, kept: u32, zone: &str, offsets: UtcOffsets) -> Calendar {
        Calendar { unit, kept, zone: zone.to_owned(), offsets }
    }

    /// The period that a time belongs to.
    #[must_use]
    pub fn period(&self, time: UnixSeconds) -> Range<UnixSeconds> {
        self.start(time, 0)..self.start(time, 1)
    }

    /// The start of the period that is `later` periods after the period of a time. No period begins before 1970.
    #[must_use]
    pub fn start(&self, time: UnixSeconds, later: i32) -> UnixSeconds {
        let period = self.unit.period_of(self.offsets.day_of(time)) + i64::from(later);
        self.offsets.day_start(self.unit.first_day(period))
    }

    /// The starts of the periods before that of a time, newest first. A day that the zone has skipped is left out.
    pub fn starts_before(&self, time: UnixSeconds) -> impl Iterator<Item = UnixSeconds> {
        let start = |period| self.offsets.day_start(self.unit.first_day(period));
        let own = self.unit.period_of(self.offsets.day_of(time));
        let mut later = start(own);
        (0..own).rev().map(start).filter(move |start| *start < std::mem::replace(&mut later, *start))
    }

    /// The start of the oldest period that can be read at a time.
    #[must_use]
    pub fn oldest(&self, now: UnixSeconds) -> UnixSeconds {
        self.start(now, 0i32.saturating_sub_unsigned(self.kept))
    }

    /// The periods as shards see them. A table is in the first slot of its period, so it must outlast `kept` + 1
    /// periods.
    #[must_use]
    pub fn slots(&self) -> Periods {
        let kept = (i64::from(self.kept) + 1) * self.unit.days_max() * (DAY / SLOT) + self.offsets.spread();
        Periods { seconds: SLOT_SECONDS, kept: kept.try_into().unwrap_or(u32::MAX) }
    }

    /// Replaces a calendar that is lost. Finds the longest unit whose periods can begin at all of these ascending
    /// times, and about the retention of `slots`.
    #[must_use]
    pub fn fitting(zone: &str, slots: Periods, starts: &[UnixSeconds]) -> Option<Calendar> {
        let fit = |unit: CalendarUnit, offset_max: i64| {
            let change = |start: &UnixSeconds| {
                let offset = (signed(*start) + offset_max) / DAY * DAY - signed(*start);
                Some((u32::try_from(start.0.saturating_sub(DAY as u64 / 2)).ok()?, (offset / SLOT) as i8))
            };
            let mut changes: Vec<_> = starts.iter().map(change).collect::<Option<_>>()?;
            changes.dedup_by_key(|(_, offset)| *offset);
            changes.first_mut()?.0 = 0;
            let kept = slots.kept / (unit.days_max() * DAY / SLOT) as u32;
            let calendar = Calendar::new(unit, kept, zone, UtcOffsets::new(changes)?);
            starts.iter().all(|start| calendar.start(*start, 0) == *start).then_some(calendar)
        };
        // Offsets span more than a day, so a start can belong to two dates.
        let mut units = CalendarUnit::ALL.into_iter().rev();
        units.find_map(|unit| fit(unit, i64::from(*OFFSETS.end()) * SLOT).or_else(|| fit(unit, DAY / 2 - SLOT)))
    }
}

/// A namespace with its calendar.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NamespaceInfo {
    /// The namespace. With a calendar, its `periods` are [`Calendar::slots`].
    pub namespace: Namespace,
    /// `None` if it has periods of a fixed length, or none.
    pub calendar: Option<Calendar>,
}

impl NamespaceInfo {
    /// A value with these fields.
    #[must_use]
    pub fn new(namespace: Namespace, calendar: Option<Calendar>) -> NamespaceInfo {
        NamespaceInfo { namespace, calendar }
    }

    /// The period that a time belongs to. `None` if the namespace has no periods.
    #[must_use]
    pub fn period(&self, time: UnixSeconds) -> Option<Range<UnixSeconds>> {
        let periods = self.namespace.periods?;
        let number = periods.number(time);
        let fixed = || periods.start(number)..periods.start(number.saturating_add(1));
        Some(self.calendar.as_ref().map_or_else(fixed, |calendar| calendar.period(time)))
    }

    /// Names the period that a time belongs to, as [`period_name`] does.
    #[must_use]
    pub fn period_name(&self, time: UnixSeconds) -> String {
        period_name(self.period(time).map_or(time, |period| period.start), self.calendar.as_ref())
    }

    /// Whether the period that a time belongs to is closed, so that its counts are final.
    #[must_use]
    pub fn is_closed(&self, time: UnixSeconds) -> bool {
        self.period(time).is_some_and(|period| self.namespace.closing.covers(period.start))
    }
}

impl From<Namespace> for NamespaceInfo {
    fn from(namespace: Namespace) -> NamespaceInfo {
        NamespaceInfo::new(namespace, None)
    }
}

#[cfg(test)]
mod tests;
