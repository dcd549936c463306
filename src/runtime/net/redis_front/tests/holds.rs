//! `DKC.RESERVE`, `DKC.SETTLE`, `DKC.RELEASE` and `DKC.LOOKUP`, and what other commands see of holds.

use super::login_namespace::logged_in;
use super::*;
use crate::types::namespace::Periods;
use crate::types::update::Bounds;

const OVER: &str = "-ERR the count would leave its bounds";

/// Sends the commands one by one, and as one pipeline to another server. Each reply must begin with the given text.
#[track_caller]
fn check(start: impl Fn() -> Server, steps: &[(&str, &str)]) {
    let (mut server, mut all) = (start(), String::new());
    for (command, expected) in steps {
        let reply = server.text(command);
        assert!(reply.replace("\r\n", " ").starts_with(expected), "{command}: {reply}");
        all += &reply;
    }
    let commands: Vec<&str> = steps.iter().map(|(command, _)| *command).collect();
    let without_reasons = |text: &str| -> Vec<String> {
        text.lines().map(|line| if line.starts_with(OVER) { OVER } else { line }.to_owned()).collect()
    };
    assert_eq!(without_reasons(&start().text(&commands.join(","))), without_reasons(&all));
}

fn with_maximum() -> Server {
    logged_in(Right::Count, Namespace { bounds: Bounds::from(..=700), ..Namespace::default() })
}

#[test]
fn a_hold_is_renewed_settled_or_released() {
    check(
        with_maximum,
        &[
            ("DKC.RESERVE a 600 ID r1 TTL 300", "*3 :0 :600 $4 held"),
            ("DKC.RESERVE a 600 TTL 900 ID r1", "*3 :0 :600 $4 held"),
            ("DKC.RESERVE a 5 ID r1 TTL 300", "-ERR the id already holds a different amount"),
            ("DKC.RESERVE a 101 ID r2 TTL 300", &format!("{OVER}: adding 101 to 0, with 600 held, would exceed 700")),
            ("DKC.LOOKUP a ID r2", "*3 :0 :600 $7 unknown"),
            ("DKC.RESERVE a 101 ID r2 TTL 300 UBOUND 701", "*3 :0 :701 $4 held"),
            ("GET a", "$-1"),
            ("DKC.SETTLE a 900 ID r1", "*2 :900 :1"),
            ("DKC.SETTLE a 900 ID r1", "*2 :900 :0"),
            ("DKC.SETTLE a 1 ID r1", "-ERR the event id was already used with a different delta"),
            ("DKC.RESERVE a 600 ID r1 TTL 300", "*3 :900 :101 $7 counted"),
            ("DKC.INCR a 1 ID r3", OVER),
            ("DKC.RESERVE a 1 ID r3 TTL 300", "*3 :900 :101 $7 refused"),
            ("DKC.LOOKUP a ID r1", "*3 :900 :101 $7 counted"),
            ("DKC.LOOKUP a ID r2", "*3 :900 :101 $4 held"),
            ("DKC.LOOKUP a ID r3", "*3 :900 :101 $7 refused"),
            ("DKC.RELEASE a ID r2", ":1"),
            ("DKC.RELEASE a ID r2", ":0"),
            ("DKC.LOOKUP a", "*3 :900 :0 $7 unknown"),
            ("DKC.SETTLE a 0 ID r2", "*2 :900 :1"),
        ],
    );
}

#[test]
fn every_maximum_sees_holds() {
    check(
        with_maximum,
        &[
            ("DKC.RESERVE a 600 ID r TTL 300", "*3 :0 :600"),
            // The key does not exist yet.
            ("INCRBY a 101", &format!("{OVER}: adding 101 to 0, with 600 held")),
            ("DKC.INCR a 101 ID e", &format!("{OVER}: adding 101 to 0, with 600 held")),
            ("INCREX a BYINT 101", OVER),
            ("INCREX a BYINT 11 UBOUND 610", "*2 :0 :0"),
            ("INCREX a BYINT 10 UBOUND 610 EX 900", "*2 :10 :10"),
            ("INCREX a UBOUND 610", "*2 :10 :0"),
            ("INCREX a BYINT 999 UBOUND 650 SATURATE", "*2 :50 :40"),
            ("INCREX a BYINT 5 UBOUND 653 SATURATE", "*2 :53 :3"),
            ("INCREX a BYINT 5 UBOUND 600 SATURATE", "*2 :53 :0"),
            ("INCREX a BYINT 2 UBOUND 700 SATURATE", "*2 :55 :2"),
            ("INCREX a BYINT 1 LBOUND 90 UBOUND 660 SATURATE", "*2 :60 :5"),
            // The namespace's maximum refuses, and does not cap.
            ("INCREX a BYINT 500 UBOUND 800 SATURATE", OVER),
            ("INCREX a BYINT 1 LBOUND 101 SATURATE", OVER),
            ("INCREX a BYINT -1 LBOUND 101 SATURATE", OVER),
            ("INCREX a BYINT -1 LBOUND 90 UBOUND 670 SATURATE", "*2 :70 :10"),
            ("INCREX a BYINT 1 LBOUND 80 SATURATE", "*2 :80 :10"),
            ("INCREX a BYINT -9 LBOUND 75 SATURATE", "*2 :75 :-5"),
            ("INCRBY a 25", ":100"),
            ("INCR a", OVER),
            ("DECR a", ":99"),
            ("SET a 101", &format!("{OVER}: the count is 99, and 600 more are held")),
            ("ZADD api 101 a", &format!("{OVER}: 600 of the maximum is held")),
            ("SET a 100", "+OK"),
            ("DEL a", ":1"),
            ("SET a 500 NX", OVER),
            (
                r#"EVAL "redis.call('set'\x2c KEYS[1]\x2c 0\x2c 'NX') return redis.call('incrby'\x2c KEYS[1]\x2c 500)" 1 a"#,
                OVER,
            ),
            ("DKC.LOOKUP a ID r", "*3 :0 :600 $4 held"),
            ("DKC.RELEASE a ID r", ":1"),
            ("INCREX a BYINT 999 UBOUND 650 SATURATE", "*2 :650 :650"),
        ],
    );
}

#[test]
fn a_script_fails_if_the_maximum_on_its_path_has_no_room() {
    let eval = |script: &str| format!("EVAL \"{}\" 1 a", script.replace(',', r"\x2c"));
    let add = |delta, rest| format!("redis.call('increx', KEYS[1], 'BYINT', {delta}, {rest})");
    let get = "return redis.call('get', KEYS[1])";
    let within = |delta, rest| eval(&format!("{} {get}", add(delta, rest)));
    let (low, plain) = (add(5, "'UBOUND', 604"), "redis.call('incrby', KEYS[1], 5)");
    let if_missing = |then: &str, other: &str| {
        eval(&format!("if redis.call('exists', KEYS[1]) == 0 then {then} else {other} end {get}"))
    };
    check(
        with_maximum,
        &[
            ("DKC.RESERVE a 600 ID r TTL 300", "*3 :0 :600"),
            (&within(11, "'UBOUND', 610"), OVER),
            (&within(11, "'UBOUND', 610, 'SATURATE'"), OVER),
            (&within(-1, "'LBOUND', 11, 'UBOUND', 610, 'SATURATE'"), OVER),
            (&eval(&format!("redis.call('incrby', KEYS[1], 1000) {}", add(0, "'UBOUND', 610, 'SATURATE'"))), OVER),
            (&if_missing(&low, plain), OVER),
            // The maximum of one path does not bind another.
            (&if_missing(plain, &low), "$1 5"),
            (&if_missing(plain, &low), OVER),
            (&if_missing(&low, plain), "$2 10"),
            // Nor does it bind what the script does afterwards.
            (&eval(&format!("{} {plain} {get}", add(2, "'UBOUND', 611"))), OVER),
            (&eval(&format!("{} {plain} {get}", add(1, "'UBOUND', 611"))), "$2 16"),
            (&eval(&format!("{} redis.call('set', KEYS[1], 20) {get}", add(1, "'UBOUND', 611"))), "$2 20"),
            // Saturation may always lower the count.
            (&within(0, "'UBOUND', 19, 'SATURATE'"), "$2 19"),
            ("DKC.RELEASE a ID r", ":1"),
            (&within(11, "'UBOUND', 610"), "$2 30"),
        ],
    );
}

#[test]
fn a_hold_belongs_to_the_period_of_its_time() {
    let periods = Some(Periods { seconds: 86_400, kept: 2 });
    let start = || logged_in(Right::Increment, Namespace { periods, ..Namespace::default() });
    let now = (1_u64 << 50) / 1_000_000;
    let (today, yesterday) = (format!("IN api AT {now}"), format!("IN api AT {}", now - 86_400));
    check(
        start,
        &[
            (&format!("DKC.RESERVE a 6 ID r TTL 300 {yesterday}"), "*3 :0 :6 $4 held"),
            ("DKC.LOOKUP a", "*3 :0 :0 $7 unknown"),
            (&format!("DKC.LOOKUP a ID r {today}"), "*3 :0 :0 $7 unknown"),
            (&format!("DKC.RELEASE a ID r {today}"), ":0"),
            (&format!("DKC.LOOKUP a ID r {yesterday}"), "*3 :0 :6 $4 held"),
            (&format!("DKC.SETTLE a 4 ID r {yesterday}"), "*2 :4 :1"),
            (&format!("DKC.LOOKUP a {yesterday}"), "*3 :4 :0 $7 unknown"),
            ("DKC.RESERVE a 6 ID s TTL 300 AT 86400", "-ERR the period is no longer kept"),
            ("DKC.LOOKUP a AT 86400", "-ERR the period is no longer kept"),
        ],
    );
}
