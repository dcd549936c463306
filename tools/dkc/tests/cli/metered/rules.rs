//! The rules for writes in a metered namespace, each with the ordinary uses that meet its refusal.

use std::fs;

use dkc::client::blocking::Client;
use dkc::client::{ClientError, Metering, Namespace};
use dkc::types::error::ErrorCode;

use super::tokens;
use crate::backups::Site;

#[test]
fn no_command_raises_a_sub_key_without_its_group() {
    let site = tokens();
    for write in [
        "incr acme/red 5000",
        "incr acme/red 5 --max 9",
        "incr acme/red 5 --saturate",
        "incr acme/red 5 --id a",
        "set acme/red 5",
        "reserve acme/red 5 --id a --ttl 1h",
        "settle acme/red 5 --id a",
    ] {
        site.expect(&format!("{write} !4 link both keys"));
    }
    // The name of a customer is in Base64.
    site.expect("incr k3/9Qw== 5 !4 %2F; list ->; incr k3%2F9Qw== 5 -> 5; incr acme 5 --also acme/red --id a -> 5");
}

#[test]
fn a_sub_key_alone_can_be_refunded_reset_corrected_imported_and_deleted() {
    let site = tokens();
    fs::write(site.path("teams.csv"), "acme/blue,9\n").unwrap();
    site.expect(
        "incr acme 50 --also acme/red --id a -> 50; incr acme/red -5 --id refund -> 45; set acme/red 0 -> 0
         correct acme/red 7 --id ticket -> 7; import --add teams.csv ->; delete acme/red -> 7
         list --sorted -> acme 50|acme/blue 9",
    );
}

#[test]
fn a_count_skips_its_sub_keys_and_goes_on() {
    let site = tokens();
    site.expect("limits set many 1000000 -> 1000000");
    // The other lines take several requests.
    fs::write(site.path("lines"), format!("acme/red\n{}acme/red\n", "many\n".repeat(40_000))).unwrap();
    for options in ["", " --session night"] {
        let (_, said) = site.run(4, &format!("-n tokens count lines{options}"));
        let expected = ["40,000 lines counted", "link both keys", "2 lines were refused"];
        assert!(expected.iter().all(|part| said.contains(part)) && !said.contains("stopped"), "{said}");
    }
    site.expect("list -> many 80000");
}

#[test]
fn a_producer_reports_each_sub_key_as_refused() {
    let (site, mut failures) = (tokens(), Vec::new());
    let mut client = site.client();
    let scope = client.namespace("tokens").unwrap().scope();
    client.select(scope);
    let mut producer = client.producer(|failed| failures.push((failed.key.to_vec(), failed.error.clone())));
    ["acme", "acme/red"].into_iter().for_each(|key| producer.push(key.as_bytes(), 1).unwrap());
    let tally = producer.finish();
    let refusal = ClientError::Refused { code: ErrorCode::OmitsGroup, text: ErrorCode::OmitsGroup.advice().to_owned() };
    assert_eq!((tally.acknowledged, tally.refused, failures), (1, 1, vec![(b"acme/red".to_vec(), refusal)]));
}

#[test]
fn each_step_of_a_call_repeats_its_held_keys() {
    let site = tokens();
    site.expect("reserve acme 90 --also acme/red --id r --ttl 1h -> 0 90 held");
    for step in [
        "settle acme 60",
        "settle acme/red 60",
        "settle acme 60 --also acme/blue",
        "incr acme 60",
        "correct acme 60",
        "reserve acme 90 --ttl 2h",
        "release acme",
    ] {
        site.expect(&format!("{step} --id r !4 repeat all keys of the reserve"));
    }
    // The model is known only after the work. Then a second call moves to another team.
    site.expect(
        "usage -> acme/red 0 90 650|acme 0 90 700; settle acme 60 --also acme/red --also acme/model:x --id r -> 60
         reserve acme 9 --also acme/red --id s --ttl 1h -> 60 9 held; release acme --also acme/red --id s -> released
         settle acme 9 --also acme/blue --id s -> 69; get acme/red acme/blue -> acme/red 60|acme/blue 9",
    );
}

#[test]
fn a_settle_may_omit_keys_once_their_holds_have_expired() {
    let site = tokens();
    site.expect("reserve acme 60 --also acme/red --id r --ttl 1m -> 0 60 held");
    site.server.pass(120);
    site.expect("settle acme 40 --id r -> 40; usage -> acme 40 0 700|acme/red 0 0 650");
}

#[test]
fn a_duplicate_with_one_more_key_is_not_new() {
    tokens().expect(
        "incr acme 5 --also acme/red --id a -> 5; incr acme 5 --also acme/blue --id a !0 already counted
         get acme acme/blue -> acme 5|acme/blue 5",
    );
}

#[test]
fn a_new_namespace_has_a_maximum_of_0_and_an_existing_one_may_have_any() {
    for every in ["", " --every 1d", " --every month", " --every month --keep 3"] {
        let (site, create) = (Site::start(), format!("namespace create tokens --metered{every}"));
        assert!(site.printed(&create).ends_with("\tat most 0\n"), "{every}");
        site.expect("topups incr acme 100 -> 100; incr acme 5000 !4 would exceed 100; incr bolt !4 would exceed 0");
        site.printed("namespace set tokens --max 50");
        assert!(site.printed(&create).ends_with("\tat most 50\n"), "{every}");
        for other in ["--max 0", "--max none", "--min 0", "--id-ttl 1h"] {
            site.assert_says(4, &format!("{create} {other}"), "with other settings");
        }
        site.run_all(&["namespace drop tokens", &format!("{create} --max none"), &create]);
        site.expect("incr acme 5000 -> 5000");
    }
    tokens().expect("namespace create tokens --metered --every month --keep 3 !4 with other settings");
}

#[test]
fn the_rust_client_fills_in_the_maximum_too() {
    let site = Site::start();
    let mut client = site.client();
    for (name, given, expected) in
        [("a", i64::MAX, 0), ("b", Namespace::UNLIMITED, i64::MAX), ("b", i64::MAX, i64::MAX)]
    {
        let bounds = (..=given).into();
        let wanted = Namespace { name: name.into(), bounds, metering: Metering::Usage, ..Namespace::default() };
        for create in [Client::create_namespace, Client::ensure_namespace] {
            assert_eq!(create(&mut client, wanted.clone()).unwrap().bounds.maximum, expected, "{name}");
        }
    }
}

#[test]
fn a_restore_and_an_import_keep_a_namespace_without_a_maximum() {
    let from = Site::start();
    for (name, every) in [("credit", ""), ("days", " --every 1d"), ("months", " --every month")] {
        from.printed(&format!("namespace create {name} --metered --max none{every}"));
    }
    from.run_all(&["backup night.dkc", "export --all all"]);
    for (command, file) in [("restore", "night.dkc"), ("import --all", "all")] {
        let to = Site::start();
        to.printed(&format!("{command} {}", from.path(file)));
        assert_eq!(to.printed("namespace list"), from.printed("namespace list"), "{command}");
    }
}

#[test]
fn a_suspended_customer_cannot_spend_its_top_up_and_gets_it_back_later() {
    tokens().expect(
        "topups incr acme 500 --id pay -> 500; reserve acme 9 --id r --ttl 1h -> 0 9 held; limits set acme 0 -> 0
         incr acme 1 !4 would exceed 0; reserve acme 1 --id s --ttl 1h !4 would exceed 0; settle acme 9 --id r -> 9
         limits set acme -1 !4 9223372036854775807 means unlimited; lookup acme -> 9 0 0
         limits set acme 700 -> 700; lookup acme -> 9 0 1200
         limits set acme 9223372036854775807 -> 9223372036854775807; lookup acme -> 9 0 none",
    );
}

#[test]
fn a_late_event_counts_after_a_downgrade() {
    tokens().expect(
        "limits set acme 10 -> 10; incr acme 11 --id a --at MAY -> 11; incr acme 11 --id b --max 20 --at MAY !4 exceed 20
         reserve acme 1 --id r --ttl 1h --at MAY !4 would exceed 10; incr acme 1 --at MAY !4 would exceed 10
         usage --above 80 --at MAY !4 limits have no history; usage --above 80 --prefix x --at MAY !4 has ended
         usage --groups --at MAY -> acme 11 0 none; usage --above 80 --at NOW ->",
    );
}

#[test]
fn a_key_without_a_limit_has_the_default_of_its_kind() {
    tokens().expect(
        "limits set acme/user:* 30 -> 30; limits set acme/user:bob 50 -> 50; limits set acme/* 5 !4 GROUP/KIND:*
         limits set * 5 !4 the namespace's maximum
         incr acme 31 --also acme/user:ann --id a !4 acme/user:ann: adding 31 to 0 would exceed 30
         incr acme 30 --also acme/user:ann --id b -> 30; incr acme 40 --also acme/user:bob --id c -> 70
         lookup acme/user:cy -> 0 0 30; usage --prefix acme/user -> acme/user:ann 30 0 30|acme/user:bob 40 0 50
         erase acme/user:ann -> 1; lookup acme/user:ann -> 0 0 30; erase acme -> 6; limits list ->",
    );
}

#[test]
fn an_erasure_ends_the_holds_of_keys_that_have_no_count() {
    let site = tokens();
    // The limits take two lookups.
    let limits = String::from_iter((0..600).map(|user| format!("acme/blue/{user},50\n")));
    fs::write(site.path("limits.csv"), limits).unwrap();
    site.expect("limits import limits.csv ->; reserve acme 1 --also acme/red --id kept --ttl 1h -> 0 1 held");
    for (nth, user) in (2..).zip((0..600).step_by(60)) {
        site.expect(&format!("reserve acme 1 --also acme/blue/{user} --id {user} --ttl 1h -> 0 {nth} held"));
    }
    site.expect(
        "reserve acme 5 --also acme/blue/1 --id late --ttl 1h --at MAY -> 0 5 held; erase acme/blue -> 600
         lookup acme -> 0 1 700; lookup acme/blue/60 -> 0 0 none; lookup acme --at MAY -> 0 0 none
         reserve bolt 5 --also bolt/red --also bolt/red/ann --id r --ttl 1h -> 0 5 held; erase bolt/red -> 0
         lookup bolt/red/ann -> 0 0 none; lookup bolt -> 0 0 100",
    );
}
