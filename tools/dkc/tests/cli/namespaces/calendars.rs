//! Tests the commands in calendar namespaces.

use std::time::Duration;

use dkc::client::blocking::Client;
use dkc::client::{Calendar, CalendarUnit, CreateCalendar, Namespace, Periods, UtcOffsets};
use dkc::host::Server;
use dkc::types::ids::UnixSeconds;

use super::Cluster;

/// 2026-11-01T06:00Z: New York changes from UTC-4 to UTC-5.
const WINTER: u32 = 1_793_512_800;
/// 23:30 on that day, which has 25 hours.
const NOW: UnixSeconds = UnixSeconds(WINTER as u64 + 81_000);

impl Cluster {
    fn in_november() -> Cluster {
        let server = Server::start_cluster(1, 2);
        server.set_time(NOW);
        Cluster { server }
    }

    fn in_new_york(unit: CalendarUnit) -> Cluster {
        let calendar = Calendar::new(unit, 2, "America/New_York", UtcOffsets::new([(0, -16), (WINTER, -20)]).unwrap());
        let cluster = Cluster::in_november();
        cluster.client().create_calendar(CreateCalendar::restoring("a", (..=700).into(), &calendar)).unwrap();
        cluster
    }

    fn client(&self) -> Client {
        Client::connect(self.server.endpoints(), Duration::from_secs(60)).unwrap()
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        self.printed(&line.split(' ').collect::<Vec<_>>())
    }

    #[track_caller]
    fn fails(&self, code: i32, line: &str, part: &str) {
        let said = self.said(code, &line.split(' ').collect::<Vec<_>>());
        assert!(said.contains(part), "{said}");
    }
}

#[test]
fn settings_name_the_unit_and_the_zone() {
    let cluster = Cluster::in_november();
    assert_eq!(cluster.ok("namespace create a --every week"), "a\tresets every week in UTC, keeps 1 past period\n");
    let changed = cluster.ok("-o json namespace set a --keep 52 --zone UTC");
    assert_eq!(changed, "{\"every\":\"week\",\"keep\":52,\"name\":\"a\",\"zone\":\"UTC\"}\n");
    assert!(cluster.ok("-o csv namespace list").starts_with("a,week in UTC,52,"));
    cluster.ok("namespace create b --every 1w");
    assert_eq!(cluster.ok("-n a -o csv get k --periods 1"), "2026-11-02T00:00:00+00:00,0\n");
    assert_eq!(cluster.ok("-n b -o csv get k --periods 1"), "2026-10-29T00:00:00Z,0\n");
    cluster.fails(4, "namespace set b --zone UTC", "no calendar periods");
    cluster.fails(2, "namespace create c --every 1d --zone UTC", "--zone needs");
    cluster.fails(4, "namespace create c --every day --zone Mars/Olympus", "unknown time zone");
    cluster.fails(4, "namespace create c --every day --zone berlin", "such as Europe/Berlin");
    let quarters = Namespace { name: "a".into(), periods: Periods::of_numbers(900, 1), ..Namespace::default() };
    assert!(cluster.client().ensure_namespace(quarters).is_err());
}

#[test]
fn dates_are_local() {
    let cluster = Cluster::in_new_york(CalendarUnit::Day);
    for (at, delta) in [("2026-11-01", 1), ("2026-11-01T23:59", 2), ("2026-11-01T00:00Z", 10), ("yesterday", 20)] {
        cluster.ok(&format!("-n a incr k {delta} --at {at}"));
    }
    let series = cluster.ok("-n a -o csv get k --periods 2");
    assert_eq!(series, "2026-10-31T00:00:00-04:00,30\n2026-11-01T00:00:00-04:00,3\n");
    assert_eq!(cluster.ok("-n a -o csv top --periods 3"), "k,33\n");
    assert_eq!(cluster.ok("-n a -o csv list --at 2026-10-31T12:00Z"), "k,30\n");
    cluster.fails(4, "-n a incr k 700", "ends at 2026-11-02T00:00:00-05:00");
    cluster.fails(4, "-n a incr k --at 2026-10-29", "period");
    cluster.ok("-n a delete k --all-periods");
    assert_eq!(cluster.ok("-n a top --periods 3"), "");
}

#[test]
fn a_month_selects_its_period_unless_it_has_several() {
    // In New York, midnight UTC of the first day still belongs to the month before.
    let cluster = Cluster::in_new_york(CalendarUnit::Month);
    cluster.ok("-n a incr k 3 --at 2026-10");
    cluster.ok("-n a incr k 5");
    assert_eq!(
        ["2026-10", "2026-10-31", "2026-11"].map(|at| cluster.ok(&format!("-n a get k --at {at}"))),
        ["3\n", "3\n", "5\n"]
    );

    for every in ["day", "week", "1h", "30d"] {
        cluster.ok(&format!("namespace create {every} --every {every} --keep 40"));
        cluster.fails(2, &format!("-n {every} incr k --at 2026-10"), "--at is ambiguous");
    }
    cluster.ok("namespace create long --every 366d");
    assert_eq!(cluster.ok("-n long incr k --at 2026-10"), "1\n");
}

#[test]
fn backups_and_exports_keep_the_calendar() {
    let (source, folder) = (Cluster::in_new_york(CalendarUnit::Month), tempfile::tempdir().unwrap());
    let path = folder.path().display();
    std::fs::write(folder.path().join("log"), "k\nk\n").unwrap();
    source.ok(&format!("-n a count {path}/log --at 2026-09-30T23:59"));
    source.ok(&format!("-n a export {path}/one.csv --at 2026-09-15"));
    for day in ["2026-11-01", "2026-11-20"] {
        source.ok(&format!("-n a import {path}/one.csv --at {day}"));
    }
    source.ok(&format!("backup {path}/backup"));
    source.ok(&format!("export --all {path}/all"));
    assert!(source.ok(&format!("inspect backup {path}/backup")).contains("since 2026-09-01 in America/New_York"));
    for (command, counts) in [
        (format!("restore {path}/backup"), [2, 0, 2]),
        (format!("restore {path}/backup -n a --at 2026-11-01"), [0, 0, 2]),
        (format!("import --all {path}/all"), [2, 0, 2]),
    ] {
        let target = Cluster::in_november();
        target.ok(&command);
        assert_eq!(target.client().describe_namespaces().unwrap(), source.client().describe_namespaces().unwrap());
        let rows = (9..).zip(counts).map(|(month, count)| format!("2026-{month:02}-01T00:00:00-04:00,{count}\n"));
        assert_eq!(target.ok("-n a -o csv get k --periods 3"), rows.collect::<String>());
    }
    for (every, why) in [("month", "time zones differ"), ("day", "another length"), ("15m", "another length")] {
        let target = Cluster::in_november();
        target.ok(&format!("namespace create a --every {every} --keep 2"));
        target.fails(4, &format!("restore {path}/backup"), why);
        target.fails(4, &format!("import --all {path}/all"), "other settings");
    }
}

#[test]
fn a_change_of_the_zone_says_from_when_it_applies() {
    let cluster = Cluster::in_new_york(CalendarUnit::Month);
    let said = cluster.said(0, &["namespace", "set", "a", "--zone", "UTC"]);
    assert!(said.contains("the zone applies after 2027-01-01T00:00:00-05:00"), "{said}");
    assert_eq!(cluster.said(0, &["namespace", "set", "a", "--keep", "3"]), "");
}

#[test]
fn the_advice_for_other_rules_of_a_zone_keeps_all_counts() {
    let source = Cluster::in_new_york(CalendarUnit::Month);
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().display();
    source.ok("-n a incr k 5");
    source.ok(&format!("backup {path}/backup"));
    source.ok(&format!("export --all {path}/all"));

    // By these rules, the backup's November begins on 31 October.
    let calendar = Calendar::new(CalendarUnit::Month, 2, "America/New_York", UtcOffsets::new([(0, -20)]).unwrap());
    let [restored, imported] = [(); 2].map(|()| {
        let target = Cluster::in_november();
        target.client().create_calendar(CreateCalendar::restoring("a", (..=700).into(), &calendar)).unwrap();
        target.ok("-n a incr k 2");
        target
    });
    let why = "2026-11-01 in America/New_York, begins at another time in the cluster, because the rules";

    restored.fails(4, &format!("restore {path}/backup --add"), why);
    assert!(restored.said(0, &["restore", &format!("{path}/backup"), "--add", "--partial"]).contains(why));
    let temporary = Cluster::in_november();
    temporary.ok(&format!("restore {path}/backup"));
    temporary.ok(&format!("-n=a --at 2026-11-01 export {path}/one.csv"));
    restored.ok(&format!("-n=a --at 2026-11-01 import --add {path}/one.csv"));

    for part in [why, "`dkc -n=a --at 2026-11-01 import 1.csv`"] {
        imported.fails(1, &format!("import --all {path}/all"), part);
    }
    imported.ok(&format!("-n=a --at 2026-11-01 import --add {path}/all/1.csv"));
    assert_eq!([restored, imported].map(|target| target.ok("-n a get k")), ["7\n"; 2]);
}
