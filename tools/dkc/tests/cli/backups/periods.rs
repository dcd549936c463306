//! Commands that cover a date or all periods miss no count.

use dkc::host::Server;
use dkc::types::ids::UnixSeconds;

use super::{START, Site};

#[test]
fn a_date_is_refused_if_it_has_several_periods() {
    let site = Site::start();
    for every in ["1h", "1d", "1w", "day"] {
        site.printed(&format!("namespace create {every} --every {every} --keep 48"));
        site.printed(&format!("-n {every} --at 2020-06-14T00:30 incr a 10"));
        site.printed(&format!("-n {every} --at 2020-06-14T09:30 incr a 20"));
    }
    site.printed("backup b");
    for date in ["2020-06-14", "yesterday", "2020-06-14[UTC]"] {
        for command in ["get a", "incr a", "delete a", "export", "restore b --add"] {
            site.assert_says(2, &format!("-n 1h --at {date} {command}"), "that day has several periods");
        }
        for every in ["1d", "1w", "day"] {
            assert_eq!(site.printed(&format!("-n {every} --at {date} get a")), "30\n");
        }
    }
    site.assert_says(2, "-n day --at 2020-06-14[+02:00] get a", "ambiguous");
    assert_eq!(["2020-06-14T00:00", "1d"].map(|at| site.printed(&format!("-n 1h --at {at} get a"))), ["10\n", "0\n"]);
}

#[test]
fn a_longer_retention_breaks_neither_erasing_nor_exporting() {
    let [deleted, earlier, later] = [10, 11, 12].map(|minute| format!("-n m --at 2020-06-15T12:{minute}:30Z"));
    let site = Site::of(Server::start_cluster(1, 3));
    site.run_all(&["namespace create m --every 1m --keep 0", &format!("{deleted} incr acme:1 500")]);
    site.server.pass(180);
    site.printed("namespace set m --keep 30");
    site.assert_says(4, &format!("{deleted} get acme:1"), "no longer kept");
    site.printed(&format!("{earlier} incr acme:2 2"));
    for increment in ["acme:1", "other 3", "last 4"] {
        site.printed(&format!("{later} incr {increment}"));
    }

    site.printed("export --all all");
    let to = Site::start();
    to.server.set_time(UnixSeconds(START + 900));
    to.printed(&format!("import --all {}", site.path("all")));
    assert_eq!(to.printed(&format!("{earlier} list")), "acme:2\t2\n");

    site.assert_says(0, "-n m delete --prefix acme: --all-periods", "2 keys deleted");
    assert!(site.printed("-n m delete acme:1 a b c d other --all-periods").contains("other\t3"));
    assert_eq!([earlier, later].map(|period| site.printed(&format!("{period} list"))), ["", "last\t4\n"]);
}
