//! The periods of a namespace that the page offers.

use std::iter;

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::at::{At, parse_at};
use crate::cluster::namespaces::Namespaces;
use crate::types::calendar::{Calendar, CalendarUnit};
use crate::types::closing::Closing;
use crate::types::event_time::period_of;
use crate::types::ids::{NamespaceId, UnixSeconds};
use crate::types::namespace::Periods;

const DAY_SECONDS: u32 = 86_400;
/// The name of a week is this, and its first day.
const WEEK_OF: &str = "week of ";

/// When the periods of a namespace begin, and which of them are closed.
pub(super) struct Schedule<'a> {
    periods: Periods,
    calendar: Option<&'a Calendar>,
    closing: Closing,
}

impl Schedule<'_> {
    /// `None` if the namespace has no periods, or does not exist.
    pub(super) fn of(namespaces: &Namespaces, id: NamespaceId) -> Option<Schedule<'_>> {
        let namespace = namespaces.find(id)?;
        let calendar = namespaces.calendars().get(&id);
        Some(Schedule { periods: namespace.periods?, calendar, closing: namespace.closing })
    }

    /// The start of the period that contains a time.
    fn start(&self, time: UnixSeconds) -> UnixSeconds {
        UnixSeconds(period_of(time, self.periods, self.calendar).start)
    }

    /// The start of the retained period that a link selects: by a time as for `dkc --at`, by its name, or by Unix
    /// seconds. `now` reads the cluster's clock. The error says why no period matches.
    pub(super) fn select(
        &self,
        text: &str,
        current: UnixSeconds,
        now: impl FnOnce() -> Result<UnixSeconds, String>,
    ) -> Result<UnixSeconds, String> {
        let at = match text.parse::<u32>() {
            Ok(seconds) => At::Time(UnixSeconds(seconds.into())),
            Err(_) => parse_at(text.strip_prefix(WEEK_OF).unwrap_or(text))
                .map_err(|reason| format!("the time in the address cannot be read: {reason}"))?,
        };
        let (first, last) = at.span(self.calendar, now)?;
        match self.start(first) {
            start if start != self.start(last) => Err("the time in the address spans several periods; choose one"),
            start if start > current => Err("this period has not begun"),
            start if !self.retained(current).any(|retained| retained == start) => Err("this period has expired"),
            start => Ok(start),
        }
        .map_err(str::to_owned)
    }

    /// The periods that are retained, from the `current` one backwards: start, name, and state.
    pub(super) fn list(&self, current: UnixSeconds) -> Value {
        self.retained(current).map(|start| json!([start.0, self.name(start), self.state(start)])).collect()
    }

    fn retained(&self, current: UnixSeconds) -> impl Iterator<Item = UnixSeconds> {
        let kept = self.calendar.map_or(self.periods.kept, |calendar| calendar.kept);
        let previous = |start: &UnixSeconds| Some(self.start(UnixSeconds(start.0.checked_sub(1)?)));
        iter::successors(Some(current), previous).take(kept as usize + 1)
    }

    fn state(&self, start: UnixSeconds) -> &'static str {
        match self.closing {
            closing if closing.covers(start) => "closed",
            closing if closing.is_pending(start) => "closing",
            _ => "open",
        }
    }

    /// The start of a period in its namespace's time zone, or else in UTC, and only as exact as needed.
    fn name(&self, start: UnixSeconds) -> String {
        let format = match (self.calendar.map(|calendar| calendar.unit), self.periods.seconds) {
            (Some(CalendarUnit::Month), _) => "%Y-%m",
            (Some(CalendarUnit::Week), _) => &format!("{WEEK_OF}%F"),
            (Some(_), _) => "%F",
            (None, seconds) if seconds.is_multiple_of(DAY_SECONDS) => "%F",
            (None, seconds) if seconds.is_multiple_of(60) => "%F %H:%M",
            (None, _) => "%F %T",
        };
        let local = match self.calendar {
            Some(calendar) => calendar.offsets.day_of(start).saturating_mul(DAY_SECONDS.into()),
            None => start.0.cast_signed(),
        };
        Timestamp::from_second(local).unwrap_or(Timestamp::MAX).strftime(format).to_string()
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::admin::console::periods::*;
    use crate::types::calendar::UtcOffsets;
    use crate::types::closing::PendingClosing;
    use crate::types::ids::Revision;

    /// 2027-01-05T12:00:07Z, a Tuesday.
    const NOW: UnixSeconds = UnixSeconds(1_799_150_407);

    /// The names of the periods. Those that are not open end with their state.
    fn names(periods: Periods, calendar: Option<&Calendar>, closing: Closing) -> Vec<String> {
        let schedule = Schedule { periods, calendar, closing };
        let list: Vec<(u64, String, String)> =
            serde_json::from_value(schedule.list(schedule.start(NOW))).expect("rows");
        list.into_iter()
            .map(|(_, name, state)| if state == "open" { name } else { format!("{name} {state}") })
            .collect()
    }

    #[test]
    fn calendar_periods_have_their_local_dates_and_their_closing() {
        let tokyo = |unit, kept| Calendar::new(unit, kept, "Asia/Tokyo", UtcOffsets::new([(0, 36)]).expect("valid"));
        let months = tokyo(CalendarUnit::Month, 3);
        let (through, reopened) = (Some(months.start(NOW, -1)), Some(months.start(NOW, -2)));
        let closing = Closing::new(through, reopened, Revision(0), Revision(0));
        assert_eq!(
            names(months.slots(), Some(&months), closing),
            ["2027-01", "2026-12 closed", "2026-11", "2026-10 closed"]
        );
        let pending = through.map(|through| PendingClosing::new(through, false));
        let listed = names(months.slots(), Some(&months), closing.with_pending(pending));
        assert_eq!(listed, ["2027-01", "2026-12 closed", "2026-11 closing", "2026-10 closed"]);

        let weeks = tokyo(CalendarUnit::Week, 1);
        assert_eq!(
            names(weeks.slots(), Some(&weeks), Closing::default()),
            ["week of 2027-01-04", "week of 2026-12-28"]
        );
    }

    #[test]
    fn a_link_selects_a_period_by_any_time_in_it_or_says_why_not() {
        let offsets = || UtcOffsets::new([(0, 36)]).expect("valid");
        let [months, weeks, days] = [CalendarUnit::Month, CalendarUnit::Week, CalendarUnit::Day]
            .map(|unit| Some(Calendar::new(unit, 2, "Asia/Tokyo", offsets())));
        for (calendar, text, expected) in [
            (&months, "2026-12", "2026-12"),
            (&months, "2026-12-15", "2026-12"),
            (&months, "yesterday", "2027-01"),
            (&months, "2026-12-31T14:59:00Z", "2026-12"),
            (&months, "2026-12-31T16:00:00+01:00", "2027-01"),
            (&months, "1796000000", "2026-11"),
            (&months, "2026-10-31", "this period has expired"),
            (&months, "2027-02", "this period has not begun"),
            (&months, "9999-12-31", "this period has not begun"),
            (&months, "soon", "the time in the address cannot be read"),
            (&weeks, "week of 2026-12-28", "week of 2026-12-28"),
            (&days, "yesterday", "2027-01-04"),
            (&days, "2d", "2027-01-03"),
            (&days, "2027-01", "the time in the address spans several periods"),
            (&None, "2027-01-05 11:00", "2027-01-05 11:00"),
            (&None, "90m", "2027-01-05 10:00"),
        ] {
            let periods = calendar.as_ref().map_or(Periods { seconds: 3_600, kept: 2 }, Calendar::slots);
            let schedule = Schedule { periods, calendar: calendar.as_ref(), closing: Closing::default() };
            match schedule.select(text, schedule.start(NOW), || Ok(NOW)) {
                Ok(start) => assert_eq!(schedule.name(start), expected, "{text}"),
                Err(reason) => assert!(reason.starts_with(expected), "{text}: {reason}"),
            }
        }
    }

    #[test]
    fn periods_of_a_fixed_length_are_named_in_utc_and_end_in_1970() {
        let names = |seconds, kept| names(Periods { seconds, kept }, None, Closing::default());
        assert_eq!(names(DAY_SECONDS, 0), ["2027-01-05"]);
        assert_eq!(names(3_600, 1), ["2027-01-05 12:00", "2027-01-05 11:00"]);
        assert_eq!(names(5, 1), ["2027-01-05 12:00:05", "2027-01-05 12:00:00"]);
        assert_eq!(names(366 * DAY_SECONDS, 100).last().map(String::as_str), Some("1970-01-01"));
    }
}
