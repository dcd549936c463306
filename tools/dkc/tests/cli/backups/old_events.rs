//! An event that is older than its TTL is refused once its id may have been forgotten.

use super::Site;

const TOO_OLD: &str = "at the risk of counting it twice";

impl Site {
    /// It is 14:10 on 15 June there.
    fn with_months() -> Site {
        let site = Site::start();
        site.printed("namespace create usage --every month --zone Europe/Berlin --keep 2");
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
