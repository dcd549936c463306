//! An event that is older than its TTL is refused once its id may have been forgotten. Backups keep what was
//! forgotten.

use std::time::Duration;

use dkc::client::blocking::Client;
use dkc::client::{CalendarUnit, CreateCalendar};
use dkc::host::Server;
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
fn the_short_ttl_of_one_sender_makes_no_event_of_another_too_old() {
    let (site, short) = (Site::with_months(), event("e", "2020-06-15T14:09:59"));
    site.printed(&short);
    site.forget_ids();
    site.assert_says(4, &short, TOO_OLD);
    let other = event("other", "2020-06-15T14:09:59").replace("--id-ttl 6s ", "");
    assert_eq!(site.printed(&other), "10\n");

    // The price: a copy with a longer TTL than its original counts again.
    assert_eq!(site.printed(&short.replace("--id-ttl 6s ", "")), "15\n");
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
fn an_event_that_is_dated_by_its_day_or_month_stays_a_duplicate_until_that_has_ended() {
    let site = Site::with_months();
    let lines = ["2020-06", "2020-06-15"].map(|at| event(at, at));
    lines.iter().for_each(|line| _ = site.printed(line));
    site.forget_ids();
    lines.iter().for_each(|line| site.assert_says(0, line, "already counted"));
}

#[test]
fn a_reserve_does_not_let_an_old_job_count_again() {
    let site = Site::with_months();
    let reserve = "-n usage reserve acme 500 --id job --ttl 5m --at 2020-06-15T14:09:59";
    let settle = "-n usage settle acme 412 --id job --id-ttl 3s --at 2020-06-15T14:09:59";
    site.run_all(&[reserve, settle]);
    site.forget_ids();
    site.assert_says(4, &format!("{reserve} --id-ttl 3s"), TOO_OLD);
    site.printed(&format!("{reserve} --id-ttl 24h"));
    site.assert_says(4, settle, TOO_OLD);
    assert_eq!(site.printed("-n usage get acme"), "412\n");
}

#[test]
fn a_closed_period_does_not_call_an_event_new_whose_id_it_may_have_forgotten() {
    let (site, old) = (Site::with_months(), event("e", "2020-05-31T12:00"));
    site.printed(&old);
    site.forget_ids();
    site.printed("namespace close usage --through 2020-05");
    let longer = old.replace("6s", "30d");
    for line in [longer.clone(), longer.replace("incr", "reserve --ttl 5m")] {
        site.assert_says(4, &line, TOO_OLD);
        site.assert_says(4, &line.replace("acme", "other"), "the period is closed");
    }
}

#[test]
fn events_without_a_ttl_have_that_of_their_namespace_and_a_longer_one_revives_none() {
    let site = Site::with_months();
    let event = |id: &str, at: &str| event(id, at).replace("--id-ttl 6s ", "");
    let (old, new) = (event("old", "2020-06-15T14:09:59"), event("new", "2020-06-15T14:10:30"));
    assert!(site.printed("namespace set usage --id-ttl 6s").ends_with("\tremembers event ids for 6s\n"));
    site.printed(&old);
    site.forget_ids();
    site.run_all(&["namespace set usage --id-ttl 7d", &new]);
    site.forget_ids();
    site.assert_says(4, &old, "dkc namespace set --id-ttl");
    site.assert_says(0, &new, "already counted");
}

#[test]
fn an_id_ttl_is_limited_by_the_retention_and_survives_backups_and_exports() {
    let site = Site::start();
    site.run_all(&[
        "namespace create months --every month --id-ttl 365d",
        "namespace create days --every 1d --keep 59 --id-ttl 60d",
        "namespace create plain --id-ttl 35d",
        "namespace create plain",
        "-n days incr acme 1 --id e --id-ttl 60d --at 2020-06-15",
    ]);
    site.assert_says(4, "namespace create plain --id-ttl 7d", "with other settings");
    site.assert_says(4, "namespace set plain --id-ttl 36d", "from 1 to 3024000 seconds");
    site.assert_says(4, "namespace set days --id-ttl 61d", "from 1 to 5184000 seconds");
    site.assert_says(4, "-n days incr acme 1 --id e --id-ttl 61d --at 2020-06-15", "retention");
    site.assert_says(4, "-n plain incr acme 1 --id e --id-ttl 36d", "at most 35 days");
    assert!(site.printed("namespace set days --keep 39").ends_with("for 40d\n"));

    let listed = site.printed("-o json namespace list");
    assert!(listed.contains(r#""id_ttl_seconds":31536000"#), "{listed}");
    site.run_all(&["backup night.dkc", "export --all all"]);
    for (command, file) in [("restore", "night.dkc"), ("import --all --without-event-ids", "all")] {
        let to = Site::start();
        to.printed(&format!("{command} {}", site.path(file)));
        let sorted = |text: &str| std::collections::BTreeSet::from_iter(text.lines().map(str::to_owned));
        assert_eq!(sorted(&to.printed("-o json namespace list")), sorted(&listed), "{command}");
    }
}

#[test]
fn only_the_keys_that_have_lost_ids_refuse_old_events_also_after_a_restore() {
    let (from, old) = (Site::with_months(), event("e", "2020-06-10T08:00"));
    let of = |key: &str| old.replace("acme", key);
    from.run_all(&[&old, &of("gone"), &of("good")]);
    from.forget_ids();
    from.run_all(&["backup named.dkc", "-n usage delete gone", "backup nameless.dkc", &of("new")]);

    // The marker of a deleted key has no name, so it stands for all keys.
    for (file, options, code) in
        [("named.dkc", "", 0), ("nameless.dkc", "", 4), ("nameless.dkc", " -n usage --prefix g", 4)]
    {
        let to = Site::of(Server::start_cluster(1, 3));
        to.run_all(&["namespace create first", &format!("restore {}{options}", from.path(file))]);
        to.assert_says(4, &of("gone"), TOO_OLD);
        to.assert_says(code, &of("new"), "");
    }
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
