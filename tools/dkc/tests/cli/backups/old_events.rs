//! An event that is older than its TTL is refused once its id may have been forgotten. Backups keep what was
//! forgotten.

use std::time::Duration;

use dkc::client::blocking::Client;
use dkc::client::{CalendarUnit, CreateCalendar};
use dkc::sim::host::Server;
use dkc::types::calendar::UtcOffsets;

use super::Site;

const TOO_OLD: &str = "at the risk of counting it twice";

impl Site {
    /// A namespace with months in UTC+2, where it is 14:10 on 15 June.
    fn with_months() -> Site {
        let site = Site::start();
        let mut create = CreateCalendar::new("usage", CalendarUnit::Month, "Summer");
        create.offsets = UtcOffsets::new([(0, 8)]);
        Client::connect(site.server.endpoints(), Duration::from_secs(60)).unwrap().control(create).unwrap();
        site
    }

    /// Lets all ids of [`event`] expire and be swept.
    fn forget_ids(&self) {
        self.server.pass(60);
    }
}

fn event(id: &str, at: &str) -> String {
    format!("-n usage incr acme 5 --id {id} --id-ttl 6s --at {at}")
}

#[test]
fn an_old_event_counts_again_only_on_purpose() {
    let site = Site::with_months();
    let times = ["2020-06-15T14:09:59", "2020-06-10T08:00:00Z", "2020-05-31T22:00:00Z", "2020-06-14", "2020-05"];
    times.iter().for_each(|at| _ = site.printed(&event(at, at)));
    site.forget_ids();
    times.iter().for_each(|at| site.assert_says(4, &event(at, at), TOO_OLD));
    assert_eq!(site.printed("-n usage get acme"), "20\n");

    let longer = event(times[0], times[0]).replace("6s", "1h");
    assert_eq!([&longer, &longer].map(|line| site.printed(line)), ["25\n", "25\n"]);
    assert_eq!(site.printed("-n usage incr acme 5 --at 2020-06-14"), "30\n");
}

#[test]
fn history_and_events_of_the_current_day_or_month_still_count() {
    let site = Site::with_months();
    let rounds =
        [["2020-06-15T14:09:59", "2020-06-03T10:00"], ["2020-06-02T10:00", "2020-06-04"], ["2020-06-15", "2020-06"]];
    for (round, times) in rounds.iter().chain(&rounds[2..]).enumerate() {
        times.iter().for_each(|at| _ = site.printed(&event(&format!("{round}:{at}"), at)));
        site.forget_ids();
    }
    assert_eq!(site.printed("-n usage get acme"), "40\n");
}

#[test]
fn an_event_that_is_dated_ahead_stays_a_duplicate() {
    let (site, line) = (Site::with_months(), event("e", "2020-06-15T15:00"));
    site.printed(&line);
    site.forget_ids();
    site.assert_says(0, &line, "already counted");
}

#[test]
fn a_restored_namespace_refuses_the_same_old_events() {
    let (from, to) = (Site::with_months(), Site::of(Server::start_cluster(1, 3)));
    let old = event("e", "2020-06-10T08:00");
    from.printed(&old);
    from.forget_ids();
    from.printed("backup night.dkc");
    to.printed(&format!("restore {}", from.path("night.dkc")));
    to.assert_says(4, &old, TOO_OLD);
    assert_eq!(to.printed(&event("new", "2020-06-09T08:00")), "10\n");
}

#[test]
fn a_deleted_period_stays_deleted_after_a_restore_unless_the_cluster_has_keys_in_it() {
    const DELETED: &str = "-n m --at 2020-06-15T12:10:30Z";
    let from = Site::start();
    from.run_all(&["namespace create m --every 1m --keep 0", &format!("{DELETED} incr acme 500")]);
    from.server.pass(180);
    from.run_all(&["namespace set m --keep 12", "-n m incr acme 7", "backup night.dkc"]);
    from.assert_says(4, &format!("{DELETED} get acme"), "no longer kept");

    let restore = format!("restore {}", from.path("night.dkc"));
    let [empty, used] = [(); 2].map(|()| Site::of(Server::start_cluster(1, 3)));
    used.run_all(&["namespace create m --every 1m --keep 12", &format!("{DELETED} incr other 3")]);
    for site in [&empty, &used] {
        site.server.pass(240);
        site.printed(&format!("{restore} -n m --missing"));
        assert_eq!(site.printed("-n m --at 2020-06-15T12:12:00Z list"), "");
    }
    empty.assert_says(4, &format!("{DELETED} get acme"), "no longer kept");
    assert_eq!(used.printed(&format!("{DELETED} list")), "other\t3\n");
}
