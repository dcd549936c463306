//! Calendar namespaces. The server starts on 15 November 2023.

use super::*;
use dkc_types::calendar::{Calendar, CalendarUnit, UtcOffsets};
use dkc_wire::calls::AnyControl;
use dkc_wire::calls::calendars::CreateCalendar;

/// Months begin at UTC+1.
const NOVEMBER: u64 = START - 14 * DAY - 3_600;
const OCTOBER: u64 = NOVEMBER - 31 * DAY;
const DECEMBER: u64 = NOVEMBER + 30 * DAY;
const JANUARY: u64 = DECEMBER + 31 * DAY;

fn create() -> CreateCalendar {
    let calendar = Calendar::new(CalendarUnit::Month, 1, "East", UtcOffsets::new([(0, 4)]).unwrap());
    CreateCalendar::restoring("a", (..=700).into(), &calendar)
}

impl Server {
    fn with_months() -> Server {
        let mut server = Server::start();
        assert_eq!(server.call(create()), ErrorCode::Ok);
        server.list(OPERATOR);
        server.list(STALE);
        server
    }

    fn call(&mut self, call: impl Into<AnyControl>) -> ErrorCode {
        self.gateways[OPERATOR].gateway.view.config.level = FormatLevel::OLDEST;
        code_of(&self.ask(OPERATOR, |encoder, out| encoder.control(out, 1, &call.into())))
    }

    fn count_at(&mut self, gateway: usize, time: u64) -> Result<i64, ErrorCode> {
        self.at = Some(time);
        let count = self.count(gateway);
        self.at = None;
        count
    }

    fn resets_at(&mut self, stamp: Option<SessionStamp>) -> Option<u64> {
        let Reply::Increment(reply) = self.add(OPERATOR, 701, stamp) else { panic!("no count") };
        Some(reply.limit?.resets_at?.0)
    }
}

#[test]
fn a_series_has_the_months_that_are_kept() {
    let mut server = Server::with_months();
    server.at = Some(OCTOBER + DAY);
    server.add(OPERATOR, 7, None);
    server.at = None;
    assert_eq!(server.earlier(OPERATOR, 1, 5), [(OCTOBER, vec![7])]);
}

#[test]
fn a_series_that_ignores_the_calendar_is_noticed() {
    dkc_testkit::mutant::assert_caught("series-ignore-calendars", a_series_has_the_months_that_are_kept);
}

#[test]
fn a_month_has_one_count_and_ends_at_local_midnight() {
    let mut server = Server::with_months();
    server.add(OPERATOR, 700, None);
    let counts = [NOVEMBER - 1, NOVEMBER, DECEMBER - 1, DECEMBER].map(|time| server.count_at(OPERATOR, time));
    assert_eq!(counts, [Ok(0), Ok(700), Ok(700), Err(ErrorCode::NoPeriod)]);
    assert_eq!(server.resets_at(Some(numbered(1))), Some(DECEMBER));
    server.reboot(u64::MAX, JANUARY - 100);
    assert_eq!((server.count(OPERATOR), server.count_at(OPERATOR, START)), (Ok(0), Ok(700)));
    assert_eq!(server.resets_at(Some(numbered(1))), Some(DECEMBER), "a retry gets the first reply");
    server.reboot(u64::MAX, JANUARY);
    assert_eq!(server.count_at(OPERATOR, START), Err(ErrorCode::NoPeriod), "although shards keep it for another day");
}

#[test]
fn the_retention_counts_months() {
    let mut server = Server::with_months();
    assert_eq!([OCTOBER - 1, OCTOBER].map(|time| server.count_at(STALE, time)), [Err(ErrorCode::NoPeriod), Ok(0)]);
    server.set(1, None, Some(2));
    assert_eq!(server.count_at(STALE, OCTOBER - 1), Ok(0));
    server.set(2, None, Some(0));
    assert_eq!(server.count_at(STALE, OCTOBER), Err(ErrorCode::NoPeriod));
}

#[test]
fn a_new_zone_applies_after_the_next_period() {
    let mut server = Server::with_months();
    let mut west = set_zone(ID, "West", 1);
    west.offsets = UtcOffsets::new([(0, -20)]);
    // The last call is a late retry.
    for call in [west.clone(), set_zone(ID, "UTC", 2), west] {
        assert_eq!(server.call(call), ErrorCode::Ok);
    }
    assert_eq!(server.call(set_zone(ID, "Unknown", 3)), ErrorCode::Refused);
    server.list(OPERATOR);
    server.add(STALE, 700, None);
    assert_eq!(code_of(&server.add(OPERATOR, 1, None)), ErrorCode::OutOfBounds);
    for (now, end) in [(DECEMBER, JANUARY), (JANUARY, JANUARY + 31 * DAY + 3_600)] {
        server.reboot(u64::MAX, now);
        assert_eq!(server.resets_at(None), Some(end));
    }
}

#[test]
fn a_scan_may_name_any_time_of_a_calendar_period() {
    let mut server = Server::with_months();
    for (scan, at) in [(1, NOVEMBER + 900), (2, NOVEMBER)] {
        let scan = ScanRequest { shard: ShardId(1), scan, piece: 0, cursor: 0 };
        server.at = Some(at);
        assert_eq!(code_of(&server.ask(OPERATOR, |encoder, out| encoder.scan(out, 1, &scan, &[]))), ErrorCode::Ok);
    }
}

#[test]
fn wrong_calendars_are_noticed() {
    mutant::assert_caught("calendar-resets-after-a-slot", a_month_has_one_count_and_ends_at_local_midnight);
    mutant::assert_caught("new-zone-applies-at-once", a_new_zone_applies_after_the_next_period);
}
