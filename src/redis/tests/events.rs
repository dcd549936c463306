//! The commands with an event id: their syntax, and which commands share a request.

use super::*;
use dkc_types::limits::{EVENT_ID_BYTES_MAX, KEY_BYTES_MAX};
use dkc_types::namespace::Periods;

/// The node knows the namespace `hourly`.
fn subject() -> Subject {
    let mut subject = Subject::new();
    subject.create(Namespace { periods: Some(Periods { seconds: 3_600, kept: 1 }), ..named("hourly") });
    subject.ask("zcard hourly\n");
    subject
}

/// The time and the ids of each request that is under way.
fn sent(subject: &Subject) -> Vec<(Option<u64>, String)> {
    let describe = |frame: &Vec<u8>| {
        let Frame { kind, payload, .. } = whole(frame);
        let Ok(Request::Increment(request)) = decode_request(kind, payload) else { panic!("no increments") };
        let ids = request.events.map_or(&[][..], |events| events.ids.bytes());
        (request.scope.at.map(|at| at.0), ids.escape_ascii().to_string())
    };
    subject.requests.iter().map(describe).collect()
}

#[test]
fn the_events_of_one_period_share_a_request_in_their_order() {
    let mut subject = subject();
    let events = [("w", 7_199), ("x", 7_200), ("y", 3_600), ("z", 9_000)];
    subject.send(events.map(|(id, at)| format!("dkc.incr a 1 at {at} id {id} in hourly\n")).concat());
    assert_eq!(sent(&subject), [(Some(3_600), "wy".into()), (Some(7_200), "xz".into())]);

    let Frame { kind, payload, .. } = whole(&subject.requests[0]);
    let Ok(Request::Increment(request)) = decode_request(kind, payload) else { panic!("no increments") };
    assert_eq!(Vec::from_iter(request.events.unwrap().times().map(|time| time.0)), [7_199, 3_600]);
}

#[test]
fn other_commands_on_the_key_wait_for_an_event() {
    for next in ["dkc.incr a 1 id y idttl 5", "dkc.incr a 1 id y ubound 5", "incr a", "get a", "set a 1", "dbsize"] {
        let mut subject = subject();
        subject.send(format!("dkc.incr a 1 id x\n{next}\n"));
        assert_eq!(sent(&subject), [(None, "x".into())], "{next}");
    }
}

#[test]
fn a_pipeline_can_use_the_set_that_it_creates() {
    let commands = [
        "dkc.incr b 5 id e in s\n",
        "dkc.reserve b 5 id e ttl 9 in s\n",
        "dkc.settle b 5 id e in s\n",
        "dkc.release b id e in s\n",
        "dkc.lookup b id e in s\n",
    ];
    for creation in ["zincrby s 1 a\n", "zadd s 1 a\n"] {
        for command in commands {
            for (pipeline, has_error) in [([creation, command, command], false), ([command, creation, command], true)] {
                let mut subject = Subject::new();
                let one_at_a_time = pipeline.map(|line| subject.say(line)).concat();
                assert_eq!(Subject::new().say(pipeline.concat()), one_at_a_time, "{pipeline:?}");
                assert_eq!(one_at_a_time.contains("no such namespace"), has_error, "{pipeline:?}");
            }
        }
    }
}

#[test]
fn a_pipeline_of_the_longest_keys_and_ids_makes_valid_requests() {
    let mut subject = subject();
    let command = format!("dkc.incr {} 1 id {}", "k".repeat(KEY_BYTES_MAX), "i".repeat(EVENT_ID_BYTES_MAX));
    assert!(subject.say(array(&command).repeat(900)).ends_with("*2 :900 :1 "));
    assert_eq!(subject.batches.len(), 2);
}

#[test]
fn a_wrong_event_gets_a_clear_error_and_sends_nothing() {
    let mut subject = subject();
    for (words, error) in [
        ("a 1", "wrong number of arguments"),
        ("a 1 idttl 5", "needs an ID"),
        ("a 1 id ''", "from 1 to 256 bytes, not 0"),
        (&format!("a 1 id {}", "i".repeat(257)), "not 257"),
        ("'' 1 id x", "the key is empty"),
        ("a one id x", "not an integer"),
        ("a 1 id x id y", "syntax error"),
        ("a 1 id x ubound", "syntax error"),
        ("a 1 id x ex 5", "syntax error"),
        ("a 1 id x idttl 0", "IDTTL takes"),
        ("a 1 id x idttl 3024001", "IDTTL takes"),
        ("a 1 id x lbound 2 ubound 1", "LBOUND is above"),
        ("a 1 id x in hourly", "time of the event with AT"),
        ("a 1 id x in hourly at -1", "AT takes"),
        ("a 1 id x at 5", "AT needs a namespace with periods"),
        ("a 1 id x in typo", "no such namespace"),
        ("a 1 id x in ''", "no such namespace"),
    ] {
        let said = subject.say(format!("dkc.incr {words}\n"));
        assert!(said.starts_with("-ERR ") && said.contains(error), "{words}: {said}");
    }
    assert!(subject.say("multi\ndkc.incr a 1 id x\nexec\n").contains("-UNSUPPORTED DKC.INCR in MULTI"));
    subject.view.has_rights = false;
    assert!(subject.say("dkc.incr a 1 id x in hourly at 5\n").starts_with("-NOPERM"));
    assert_eq!(subject.writes, 0);
}

#[test]
fn a_wrong_command_on_holds_gets_a_clear_error_and_sends_nothing() {
    let mut subject = subject();
    let batches = subject.batches.len();
    for (words, error) in [
        ("reserve a 1", "wrong number of arguments"),
        ("reserve a 1 id x", "DKC.RESERVE needs a TTL"),
        ("reserve a 1 ttl 5", "DKC.RESERVE needs an ID"),
        ("reserve a 0 id x ttl 5", "at least 1, not 0"),
        ("reserve a 1.5 id x ttl 5", "not an integer"),
        ("reserve a 1 id x ttl 0", "TTL takes seconds from 1 to 86400"),
        ("reserve a 1 id x ttl 86401", "TTL takes seconds from 1 to 86400"),
        ("reserve a 1 id x ttl 5 lbound 0", "syntax error"),
        ("reserve a 1 id x ttl 5 in hourly", "time of the event with AT"),
        ("settle a -1 id x", "at least 0, not -1"),
        ("settle a 1 id x ubound 5", "syntax error"),
        ("settle a 1 idttl 5", "DKC.SETTLE needs an ID"),
        ("release a", "wrong number of arguments"),
        ("release a 1 id x", "syntax error"),
        ("release a id x in typo", "no such namespace"),
        ("lookup", "wrong number of arguments"),
        ("lookup ''", "the key is empty"),
        ("lookup a id ''", "from 1 to 256 bytes, not 0"),
        ("lookup a b", "syntax error"),
        ("lookup a id x in hourly", "time of the event with AT"),
        ("lookup a at 5", "AT needs a namespace with periods"),
        ("lookup a in typo", "no such namespace"),
    ] {
        let said = subject.say(format!("dkc.{words}\n"));
        assert!(said.starts_with("-ERR ") && said.contains(error), "{words}: {said}");
    }
    assert!(subject.say("multi\ndkc.release a id x\nexec\n").contains("-UNSUPPORTED DKC.RELEASE in MULTI"));
    assert_eq!((subject.writes, subject.batches.len()), (0, batches));
}

#[test]
fn equal_commands_on_holds_share_a_request_and_others_on_their_key_wait() {
    let commands = ["reserve a 1 ttl 5", "reserve a 1 ttl 6", "settle a 1", "release a", "lookup a"];
    for (first, second) in commands.into_iter().flat_map(|first| commands.map(|second| (first, second))) {
        let mut subject = subject();
        let line = |words, at| format!("dkc.{words} id x in hourly at {at}\n");
        subject.batches.clear();
        subject.send(line(first, 3_600) + &line(first, 3_601) + &line(second, 3_602) + "get b\n");
        assert_eq!(subject.requests.len(), 2, "{first}, {second}");
        subject.ask("");
        assert_eq!(subject.batches, if first == second { &[3, 1][..] } else { &[2, 1, 1] }, "{first}, {second}");
    }
}

#[test]
fn an_event_can_be_sent_again_only_if_its_period_is_about_to_begin() {
    const HOUR: u64 = 1_800_000_000;
    for (at, now, clock_error, error) in [
        (HOUR, HOUR - 2, None, "-UNAVAILABLE the event's period"),
        (HOUR + 3_599, HOUR - 300, None, "-UNAVAILABLE the event's period"),
        // The period has begun since the refusal.
        (HOUR, HOUR + 1, None, "-UNAVAILABLE the event's period"),
        (HOUR, HOUR, Some(ErrorCode::NoPeriod), "-UNAVAILABLE"),
        (HOUR, HOUR - 301, None, "-ERR the period"),
        (HOUR, HOUR + 7_200, None, "-ERR the period"),
        (HOUR * 1_000, HOUR, None, "-ERR the period"),
    ] {
        let mut subject = subject();
        subject.time = UnixMillis(now * 1_000);
        subject.send(format!("dkc.incr a 1 id x in hourly at {at}\nincr next\n"));
        subject.answer(Some(ErrorCode::NoPeriod));
        subject.answer(None);
        subject.run();
        subject.answer(clock_error);

        let said = subject.say("");
        assert!(said.starts_with(error) && said.ends_with(" :1 "), "{at} at {now}: {said}");
    }
}
