//! Shows when periods begin and end: in the time zone of their calendar, or else in UTC.

use crate::output::recent::utc;
use dkc::client::{Calendar, Closing};
use dkc::types::calendar::period_name;
use dkc::types::ids::UnixSeconds;
use jiff::Timestamp;
use jiff::tz::Offset;

fn timestamp(UnixSeconds(second): UnixSeconds) -> Timestamp {
    i64::try_from(second).ok().and_then(|second| Timestamp::from_second(second).ok()).unwrap_or(Timestamp::MAX)
}

fn offset(time: UnixSeconds, calendar: &Calendar) -> Offset {
    Offset::from_seconds(calendar.offsets.seconds_at(time)).unwrap_or(Offset::UTC)
}

/// A time of RFC 3339, which `--at` accepts.
pub(crate) fn time(time: UnixSeconds, calendar: Option<&Calendar>) -> String {
    match calendar {
        Some(calendar) => timestamp(time).display_with_offset(offset(time, calendar)).to_string(),
        None => timestamp(time).to_string(),
    }
}

/// The local date of a time.
pub(crate) fn date(time: UnixSeconds, calendar: &Calendar) -> String {
    offset(time, calendar).to_datetime(timestamp(time)).date().to_string()
}

/// The start of a period, for messages.
pub(crate) fn start(time: UnixSeconds, calendar: Option<&Calendar>) -> String {
    calendar.map_or_else(|| utc(time), |calendar| format!("{} in {}", date(time, calendar), calendar.zone))
}

/// Says which periods are closed, if any are. Each is named as `--at` accepts it.
pub(crate) fn closed(closing: Closing, calendar: Option<&Calendar>) -> Option<String> {
    let through = period_name(closing.through?, calendar);
    Some(match closing.reopened {
        None => format!("closed through {through}"),
        newest if newest == closing.through => format!("closed before {through}, which is reopened"),
        Some(reopened) => format!("closed through {through}, except {}", period_name(reopened, calendar)),
    })
}
