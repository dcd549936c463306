//! Metered namespaces without periods, in which top-ups are prepaid credit.

use dkc::host::Server;
use dkc::types::ids::UnixSeconds;
use dkc::wire::frame::FrameKind;

use super::JULY;
use crate::backups::Site;

const YEAR: u64 = 365 * 86_400;
const PAYMENT: &str = "-n tokens:topups incr acme 100 --id pay-1";
const USAGE: &str = "usage -> acme/user:ann 20 0 30|acme 25 0 100|bolt 0 0 7";

/// `acme` has paid for 100, and each of its users may spend 30. `bolt` has only paid.
fn with_credit() -> Site {
    let site = Site::start();
    site.run_all(&["namespace create tokens --metered --id-ttl 1m", PAYMENT]);
    site.expect_as_written(
        "limits set acme/user:* 30 -> 30; topups incr bolt 7 --id pay-2 -> 7; correct acme 5 --id ticket -> 5
         reserve acme 30 --also acme/user:ann --id r --ttl 1h -> 5 30 held
         settle acme 20 --also acme/user:ann --id r -> 25",
    );
    site
}

#[test]
fn credit_is_spent_once_and_nothing_gives_it_back_by_accident() {
    let site = with_credit();
    site.expect_as_written(&format!(
        "{USAGE}; reserve acme 76 --id s --ttl 1h !4 would exceed 100; incr cato !4 would exceed 0
         incr acme 11 --also acme/user:ann --id a !4 would exceed 30
         incr acme --ttl 1h !4 cannot have TTLs; set acme 0 --ttl 1h !4 cannot have TTLs; expire acme 1h !4 cannot have TTLs
         topups expire acme 1h !4 cannot have TTLs; throttle bucket --rate 1/1s --burst 5 !4 token buckets
         namespace clear tokens !4 erase single customers; namespace close tokens --through 2020-05 !4 no periods
         {USAGE}; usage --above 60 -> acme/user:ann 20 0 30
         topups incr acme 1 --id pay-3 -> 101; reserve acme 76 --id s --ttl 1h -> 25 76 held
         erase acme -> 4; lookup acme -> 0 0 0; limits list ->; usage -> bolt 0 0 7"
    ));
}

#[test]
fn credit_and_default_limits_stay_with_their_group_in_a_split() {
    let site = with_credit();
    let shards = site.server.shards();
    site.expect_as_written("reserve acme 30 --also acme/user:bob --id s --ttl 1h -> 25 30 held");
    site.server.split_after(FrameKind::LinkedEvents, 1);
    site.expect_as_written(&format!(
        "reserve acme 1 --also acme/user:bob --id t --ttl 1h !4 would exceed 30; release acme --id s !4 repeat all keys
         release acme --also acme/user:bob --id s -> released; {USAGE}"
    ));
    assert!(site.server.shards() > shards);
}

#[test]
fn an_export_keeps_credit_and_default_limits() {
    let (from, to) = (with_credit(), Site::start());
    from.printed("export --all folder");
    to.printed(&format!("import --all --without-event-ids {}", from.path("folder")));
    to.expect(&format!("{USAGE}; export --groups -> acme 25"));
    assert_eq!(to.printed("namespace list"), from.printed("namespace list"));
}

#[test]
fn a_payment_that_is_redelivered_after_two_years_is_credited_once_even_after_a_restore() {
    let check_after_years = |site: &Site, years: u64| {
        site.server.set_time(UnixSeconds(JULY + years * YEAR));
        site.run_all(&["cluster accept-time"]);
        site.server.pass(60);
        site.assert_says(0, PAYMENT, "already counted");
        // The id of the usage is gone, so ids do expire here.
        site.expect_as_written(&format!(
            "correct acme 5 --id ticket !0 already counted; lookup acme --id r -> 25 0 unknown 100; {USAGE}"
        ));
    };
    let from = with_credit();
    from.printed("backup early");
    check_after_years(&from, 2);
    from.printed("backup late");

    for file in ["early", "late"] {
        let to = Site::of(Server::start_cluster(1, 3));
        to.server.set_time(UnixSeconds(JULY + 2 * YEAR));
        to.run_all(&["namespace create other", &format!("restore {}", from.path(file))]);
        to.assert_says(0, PAYMENT, "already counted");
        check_after_years(&to, 4);
    }
}
