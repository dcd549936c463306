//! Reads time zones from the machine's tz database, on a thread, so that no store waits for a file.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};

use jiff::Timestamp;
use jiff::tz::{Offset, TimeZone};

use crate::runtime::os::helper_thread;
use crate::types::calendar::{SLOT_SECONDS, UtcOffsets};

/// The tz database, unless the variable `TZDIR` names another folder.
const FOLDER: &str = "/usr/share/zoneinfo";
/// 1 January 2000. Earlier times get its offset.
const FIRST: Timestamp = Timestamp::constant(946_684_800, 0);
/// 1 January 2100. Later times get its offset.
const LAST: Timestamp = Timestamp::constant(4_102_444_800, 0);
/// How many reads of one store may wait.
const READS_MAX: usize = 1_024;

type Read = (String, Box<dyn FnOnce(Option<UtcOffsets>) + Send>);

/// The reader of one store. Its thread starts with the first read.
#[derive(Default)]
pub(crate) struct ZoneReader {
    reads: Option<SyncSender<Read>>,
}

impl ZoneReader {
    /// Passes the offsets of a zone to `reply`, or `None` if it is unknown. Under overload there is no reply: the
    /// request times out, and its client retries.
    pub(crate) fn read(&mut self, zone: String, reply: impl FnOnce(Option<UtcOffsets>) + Send + 'static) {
        self.reads = self.reads.take().or_else(start);
        if let Some(reads) = &self.reads {
            _ = reads.try_send((zone, Box::new(reply)));
        }
    }
}

fn start() -> Option<SyncSender<Read>> {
    let (sender, reads) = sync_channel::<Read>(READS_MAX);
    let run = move || {
        for (zone, reply) in reads {
            let offsets = read_file(&folder().join(&zone)).inspect_err(|error| {
                if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::IsADirectory) {
                    tracing::warn!(zone, %error, "cannot read a time zone; reinstall the package tzdata");
                }
            });
            reply(offsets.ok());
        }
    };
    let started = helper_thread::spawn("time-zones", run);
    started
        .inspect_err(|error| tracing::warn!(%error, "cannot start the thread that reads time zones"))
        .ok()
        .map(|_| sender)
}

fn folder() -> PathBuf {
    std::env::var_os("TZDIR").filter(|folder| !folder.is_empty()).map_or(FOLDER.into(), PathBuf::from)
}

fn read_file(path: &Path) -> io::Result<UtcOffsets> {
    let zone = TimeZone::tzif("", &std::fs::read(path)?).map_err(io::Error::other)?;
    offsets_of(&zone).ok_or_else(|| io::Error::other("its offsets are not quarter hours, or there are too many"))
}

fn offsets_of(zone: &TimeZone) -> Option<UtcOffsets> {
    let slots = |offset: Offset| {
        let seconds = offset.seconds();
        let slot = SLOT_SECONDS as i32;
        if seconds % slot == 0 { i8::try_from(seconds / slot).ok() } else { None }
    };
    let mut changes = vec![(0, slots(zone.to_offset(FIRST))?)];
    let mut time = FIRST;
    while let Some(next) = zone.following(time).next().filter(|next| next.timestamp() > time && next.timestamp() < LAST)
    {
        time = next.timestamp();
        changes.push((time.as_second().try_into().ok()?, slots(next.offset())?));
    }
    changes.dedup_by_key(|(_, offset)| *offset);
    UtcOffsets::new(changes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::calendar::{Calendar, CalendarUnit};
    use crate::types::ids::UnixSeconds;
    use std::process::Command;

    /// Prints each day from 2026 to 2035: its first quarter hour, its day of the week, and its day of the month.
    const DAYS: &str = "
import sys, zoneinfo
from datetime import date, datetime
zone, time, last = zoneinfo.ZoneInfo(sys.argv[1]), 1767139200, date(2025, 12, 31)
while (day := datetime.fromtimestamp(time, zone).date()).year < 2036:
    if day > last:
        print(time, day.isoweekday(), day.day)
        last, time = day, time + 21 * 3600
    time += 900
";

    #[test]
    fn ten_years_of_starts_equal_those_of_python() {
        for zone in ["Europe/Berlin", "America/Santiago", "America/Havana", "Asia/Kathmandu", "Australia/Lord_Howe"] {
            let python = Command::new("python3").args(["-c", DAYS, zone]).output();
            let Some(python) = python.ok().filter(|output| output.status.success()) else {
                return dkc_testkit::skip("it needs python3 and tzdata");
            };
            let text = String::from_utf8(python.stdout).unwrap();
            let numbers: Vec<u64> = text.split_whitespace().map(|number| number.parse().unwrap()).collect();
            let units = [(CalendarUnit::Day, 0, 3_652), (CalendarUnit::Week, 1, 522), (CalendarUnit::Month, 2, 120)];
            for (unit, column, count) in units {
                let first_days = numbers.chunks(3).filter(|day| column == 0 || day[column] == 1);
                let starts: Vec<_> = first_days.map(|day| UnixSeconds(day[0])).collect();
                assert_eq!(starts.len(), count);
                let calendar = Calendar::new(unit, 0, zone, read_file(&folder().join(zone)).unwrap());
                for pair in starts.windows(2) {
                    for time in [pair[0].0, pair[0].0 + 3_600, pair[1].0 - 1] {
                        assert_eq!(calendar.period(UnixSeconds(time)), pair[0]..pair[1], "{zone}, {unit:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn every_zone_fits_the_limits() {
        let Ok(table) = std::fs::read_to_string(folder().join("zone.tab")) else {
            return dkc_testkit::skip("it needs tzdata");
        };
        for zone in table.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split('\t').nth(2)) {
            read_file(&folder().join(zone)).expect(zone);
        }
        assert!(read_file(&folder().join("zone.tab")).is_err());
    }

    #[test]
    fn months_begin_at_local_midnight_until_2100() {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let calendar = Calendar::new(CalendarUnit::Month, 0, "CET", offsets_of(&zone).unwrap());
        for (year, month) in (2000..2100).flat_map(|year| (1..=12).map(move |month| (year, month))) {
            let start = zone.to_timestamp(jiff::civil::date(year, month, 1).into()).unwrap().as_second() as u64;
            assert_eq!(calendar.period(UnixSeconds(start - 1)).end.0, start);
            assert_eq!(calendar.period(UnixSeconds(start)).start.0, start);
        }
    }
}
