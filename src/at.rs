//! The times that select a period, as people write them after `dkc --at` and in the console's `?at=`.

use std::time::Duration;

use jiff::SignedDuration;
use jiff::civil::{Date, date};
use jiff::fmt::temporal::{DateTimeParser, Pieces};
use jiff::tz::{Disambiguation, Offset};

use crate::types::calendar::Calendar;
use crate::types::ids::UnixSeconds;
use crate::types::units::parse_micros;

const DAY_SECONDS: u64 = 86_400;

/// A time in a period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum At {
    /// A point in time.
    Time(UnixSeconds),
    /// A time without an offset, as if it were in UTC.
    Local(UnixSeconds),
    /// A date, by its first second, as if it were in UTC.
    Date(UnixSeconds),
    /// A date in a named time zone, by its first and its last second.
    ZonedDate(UnixSeconds, UnixSeconds),
    /// The date this many days ago. Zero is today.
    DaysAgo(u8),
    /// A month, by its first and its last second, as if they were in UTC.
    Month(UnixSeconds, UnixSeconds),
    /// A length of time before now.
    Ago(Duration),
}

impl At {
    /// The first and the last second that it stands for, in a namespace with this calendar. Only a relative time calls
    /// `now`, which reads the cluster's clock.
    ///
    /// # Errors
    /// That of `now`.
    pub fn span<E>(
        self,
        calendar: Option<&Calendar>,
        now: impl FnOnce() -> Result<UnixSeconds, E>,
    ) -> Result<(UnixSeconds, UnixSeconds), E> {
        let days = |seconds: u64| (seconds / DAY_SECONDS) as i64;
        let offsets = calendar.map(|calendar| &calendar.offsets);
        let day_start = |day: i64| {
            offsets.map_or(UnixSeconds(day.max(0).cast_unsigned() * DAY_SECONDS), |offsets| offsets.day_start(day))
        };
        let dates = |first: i64, last: i64| (day_start(first), UnixSeconds(day_start(last + 1).0.saturating_sub(1)));
        let date_before = |now: UnixSeconds, count: i64| {
            let day = offsets.map_or(days(now.0), |offsets| offsets.day_of(now)) - count;
            dates(day, day)
        };
        let instant = |time: UnixSeconds| (time, time);

        Ok(match self {
            At::Month(first, last) => dates(days(first.0), days(last.0)),
            At::Date(start) => dates(days(start.0), days(start.0)),
            At::ZonedDate(first, last) => (first, last),
            At::DaysAgo(count) => date_before(now()?, count.into()),
            // No calendar period is shorter than a day, which can have 23 or 25 hours.
            At::Local(time) if offsets.is_some() => instant(day_start(days(time.0))),
            At::Ago(ago) if offsets.is_some() && ago.as_secs().is_multiple_of(DAY_SECONDS) => {
                instant(date_before(now()?, days(ago.as_secs())).0)
            }
            At::Time(time) | At::Local(time) => instant(time),
            At::Ago(ago) => instant(UnixSeconds(now()?.0.saturating_sub(ago.as_secs()))),
        })
    }
}

/// Parses a time such as `2026-12`, `yesterday` or `90m`.
///
/// # Errors
/// The text has none of the forms. The error lists them.
pub fn parse_at(text: &str) -> Result<At, String> {
    let ago = match text {
        "today" => return Ok(At::DaysAgo(0)),
        "yesterday" => return Ok(At::DaysAgo(1)),
        "now" => Some(Duration::ZERO),
        // A plus sign would suggest the future.
        _ if text.starts_with('+') => None,
        _ => parse_micros(text).map(Duration::from_micros).filter(|ago| ago.subsec_nanos() == 0),
    };
    ago.map(At::Ago).or_else(|| parse_month(text)).map_or_else(|| parse_time(text), Ok)
}

/// Parses a month such as `2026-12`.
fn parse_month(text: &str) -> Option<At> {
    let first = Date::strptime("%Y-%m-%d", format!("{text}-01")).ok()?;
    let start = first.duration_since(date(1970, 1, 1));
    let end = start + SignedDuration::from_hours(24) * first.days_in_month().into();
    Some(At::Month(UnixSeconds(start.as_secs().try_into().ok()?), UnixSeconds((end.as_secs() - 1).try_into().ok()?)))
}

/// Parses a date or a time of RFC 3339 or RFC 9557.
fn parse_time(text: &str) -> Result<At, String> {
    const EXPECTED: &str = "expected a month such as 2026-12, a date such as 2026-12-24, a time such as \
        2026-12-24T18:30 or 2026-12-24T18:30:00-08:00, or how long ago, such as 1d";
    // The parser would skip annotations such as [u-ca=hebrew].
    if text.contains('=') {
        return Err(EXPECTED.to_owned());
    }
    let pieces = Pieces::parse(text).map_err(|_| EXPECTED)?;
    let unix = |seconds: i64| UnixSeconds(seconds.try_into().unwrap_or(0));
    if pieces.time_zone_annotation().is_some() {
        let zoned = DateTimeParser::new().disambiguation(Disambiguation::Reject).parse_zoned_datetime(text);
        let zoned = zoned.map_err(|error| format!("{error}; give only an offset, as in 2026-12-24T18:30:00-08:00"))?;
        let time = unix(zoned.timestamp().as_second());
        if pieces.time().is_some() {
            return Ok(At::Time(time));
        }
        return Ok(At::ZonedDate(time, unix(zoned.end_of_day().map_err(|_| EXPECTED)?.timestamp().as_second())));
    }
    let local = pieces.date().to_datetime(pieces.time().unwrap_or_default());
    let offset = pieces.to_numeric_offset().unwrap_or(Offset::UTC);
    let time = unix(local.duration_since(date(1970, 1, 1).into()).as_secs() - i64::from(offset.seconds()));
    Ok(match (pieces.time(), pieces.offset()) {
        (None, _) => At::Date(time),
        (Some(_), None) => At::Local(time),
        (Some(_), Some(_)) => At::Time(time),
    })
}

#[cfg(test)]
mod tests {
    use crate::at::*;

    fn at(text: &str) -> At {
        parse_at(text).expect(text)
    }

    #[test]
    fn a_time_means_what_its_offset_says() {
        for (text, seconds) in [
            ("1970-01-02 01:30:00.9Z", 86_400 + 5_400),
            ("1970-01-01T23:30:00-08:00", 86_400 + 27_000),
            ("1970-01-02T08:00:00+09:00", 86_400 - 3_600),
            ("1970-01-02T01:00[+01:00]", 86_400),
            ("1970-01-02T00:00[UTC]", 86_400),
        ] {
            assert_eq!(at(text), At::Time(UnixSeconds(seconds)), "{text}");
        }
        assert_eq!(at("1970-01-02T01:30"), At::Local(UnixSeconds(86_400 + 5_400)));
    }

    #[test]
    fn a_date_is_not_a_time() {
        assert_eq!([at("1970-01-02"), at("1960-05-05")], [86_400, 0].map(|start| At::Date(UnixSeconds(start))));
        assert_eq!(at("1970-01-02[+01:00]"), At::ZonedDate(UnixSeconds(82_800), UnixSeconds(82_800 + 86_399)));
        assert_eq!([at("today"), at("yesterday")], [0, 1].map(At::DaysAgo));
    }

    #[test]
    fn a_month_has_all_its_days() {
        assert_eq!(at("1970-02"), At::Month(UnixSeconds(31 * 86_400), UnixSeconds(59 * 86_400 - 1)));
    }

    #[test]
    fn invalid_times_and_unsupported_annotations_are_refused() {
        let annotated = ["2026-12-24T10:00[u-ca=hebrew]", "2026-12-24T10:00[No/Where]", "2026-12-24T10:00+02:00[UTC]"];
        for bad in ["", "2026-13-01", "2026-13", "12-24", "2026", "1", "-1d", "+1d", "tomorrow", "2026-12-24 junk"]
            .into_iter()
            .chain(annotated)
        {
            assert!(parse_at(bad).is_err(), "{bad}");
        }
    }
}
