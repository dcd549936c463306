//! `reserve`, `settle`, `release` and `lookup`.

use serde_json::{Value, json};

use crate::backups::Site;

fn json_of(site: &Site, code: i32, line: &str) -> Value {
    serde_json::from_str(&site.run(code, &format!("-o json {line}")).0).expect("JSON")
}

#[test]
fn only_a_hold_lets_a_script_do_the_work() {
    let site = Site::start();
    for _ in 0..2 {
        assert_eq!(site.printed("reserve acme 600 --id a --ttl 5m --max 700"), "0\t600\theld\n");
    }
    let (printed, said) = site.run(4, "reserve acme 101 --id b --ttl 5m --max 700");
    assert!(printed.is_empty() && said.contains("600") && said.contains("700"), "{said}");
    site.assert_says(4, "reserve acme 599 --id a --ttl 5m", "already holds a different amount");
    assert_eq!(site.printed("reserve acme 100 --id b --ttl 5m --max 700"), "0\t700\theld\n");

    assert_eq!(site.printed("settle acme 412 --id a"), "412\n");
    site.assert_says(0, "settle acme 412 --id a", "already counted");
    site.assert_says(4, "settle acme 413 --id a", "different");
    site.assert_says(4, "reserve acme 600 --id a --ttl 5m", "already counted");
    site.run(4, "incr acme 900 --id c --max 700");
    site.assert_says(4, "reserve acme 1 --id c --ttl 5m", "was refused");

    let states = ["a", "b", "c", "d"].map(|id| site.printed(&format!("lookup acme --id {id}")));
    assert_eq!(states, ["counted", "held", "refused", "unknown"].map(|state| format!("412\t100\t{state}\n")));
    assert_eq!([(); 2].map(|()| site.printed("release acme --id b")), ["released\n", "missing\n"]);
    assert_eq!(site.printed("lookup acme"), "412\t0\n");
}

#[test]
fn each_command_has_each_format() {
    let site = Site::start();
    let held = json!({"key": "k", "count": 0, "held": 6, "state": "held"});
    assert_eq!(json_of(&site, 0, "reserve k 6 --id a --ttl 60"), held);
    assert_eq!(json_of(&site, 0, "lookup k --id a"), held);
    assert_eq!(json_of(&site, 0, "lookup k"), json!({"key": "k", "count": 0, "held": 6}));
    assert_eq!(
        json_of(&site, 4, "reserve k 2 --id b --ttl 60 --max 7"),
        json!({"key": "k", "count": 0, "held": 6, "state": "unknown", "refused": "OutOfBounds", "max": 7})
    );
    assert_eq!(json_of(&site, 0, "release k --id a"), json!({"key": "k", "released": true}));
    assert_eq!(json_of(&site, 0, "settle k 4 --id a"), json!({"key": "k", "count": 4, "found": true, "new": true}));
    assert_eq!(json_of(&site, 4, "reserve k 6 --id a --ttl 60")["state"], "counted");

    let lines = ["reserve k 2 --id b --ttl 60", "lookup k", "release k --id b", "settle k 1 --id b", "lookup k --id b"];
    let csv = lines.map(|line| site.printed(&format!("-o csv {line}")));
    assert_eq!(csv.concat(), "k,4,2,held\nk,4,2\nk,released\nk,5\nk,5,0,counted\n");
}

#[test]
fn a_rate_limit_that_a_late_settle_has_blocked_says_so_and_resumes_after_expire() {
    let (site, request) = (Site::start(), "incr k 1 --max 100 --ttl 4s");
    site.run_all(&[request, "reserve k 99 --id r --ttl 1h"]);
    site.server.pass(5);
    assert_eq!(site.printed("settle k 100 --id r"), "100\n");
    site.assert_says(4, request, "set one with `dkc expire KEY TIME`");
    site.printed("expire k 4s");
    site.server.pass(5);
    assert_eq!(site.printed(request), "1\n");
}

#[test]
fn increments_and_sets_see_holds_but_a_settle_does_not() {
    let site = Site::start();
    site.printed("namespace create quota --max 10");
    site.printed("-n quota reserve k 7 --id a --ttl 1h");
    for increment in ["k 4", "k 4 --id b", "k 4 --ttl 1h", "k 2 --max 8", "k 2 --max 8 --ttl 1h"] {
        assert_eq!(json_of(&site, 4, &format!("-n quota incr {increment}"))["held"], 7, "{increment}");
    }
    assert_eq!(site.printed("-n quota incr k 9 --saturate"), "3\n");
    site.assert_says(4, "-n quota set k 4", "the key's holds would exceed the maximum");
    site.assert_says(4, "-n quota set k 4 --ttl 1h", "7 of the maximum is held");
    assert_eq!(site.printed("-n quota set k 2"), "2\n");
    assert_eq!(site.printed("-n quota settle k 15 --id a"), "17\n");
    assert_eq!(site.printed("-n quota incr k 5 --max 8 --saturate"), "17\n");
}

#[test]
fn a_hold_stays_in_the_period_of_its_time() {
    let site = Site::start();
    site.printed("namespace create usage --every month --zone UTC --keep 2 --max 10");
    let in_may = |line: &str| site.printed(&format!("-n usage --at 2020-05-31T23:59 {line}"));
    assert_eq!(in_may("reserve k 10 --id a --ttl 1h"), "0\t10\theld\n");
    assert_eq!(site.printed("-n usage lookup k"), "0\t0\n");
    assert_eq!(site.printed("-n usage --at 2020-06-15 release k --id a"), "missing\n");
    for line in ["reserve k 1 --id b --ttl 1h", "settle k 1 --id a", "release k --id a", "lookup k --id a"] {
        site.assert_says(4, &format!("-n usage {line}"), "time");
        site.assert_says(2, &format!("-n usage --at 20d {line}"), "must be a fixed time");
    }
    assert_eq!(in_may("lookup k --id a"), "0\t10\theld\n");
    assert_eq!(in_may("settle k 8 --id a"), "8\n");
    assert_eq!(site.printed("-n usage --at 2020-05 lookup k"), "8\t0\n");
}

#[test]
fn wrong_arguments_are_explained_and_change_nothing() {
    let site = Site::start();
    for (line, reason) in [
        ("reserve k 0 --id a --ttl 60", "0 is not in 1.."),
        ("reserve k -5 --id a --ttl 60", "-5 is not in 1.."),
        ("reserve k 5 --id a", "--ttl"),
        ("reserve k 5 --ttl 60", "--id"),
        ("reserve k 5 --id a --ttl 25h", "from 1s to 24h"),
        ("reserve k 5 --id a --ttl 500ms", "from 1s to 24h"),
        ("reserve k 5 --id= --ttl 60", "the event id is empty"),
        ("settle k -1 --id a", "-1 is not in 0.."),
        ("settle k --id a", "<AMOUNT>"),
        ("settle k 1 --id a --id-ttl 0s", "at least 1s"),
        ("settle k 1 --id a --max 5", "--max"),
        ("release k", "--id"),
        (&format!("release k --id {}", "i".repeat(257)), "at most 256"),
        ("lookup k --id=", "the event id is empty"),
    ] {
        site.assert_says(2, line, reason);
    }
    assert_eq!(site.printed("lookup k --id a"), "0\t0\tunknown\n");
    assert_eq!(site.printed("list"), "");
}
