//! `ZADD`, and reads of sorted sets with `AT`.

use super::*;
use dkc_types::namespace::Periods;

#[test]
fn the_options_of_zadd_decide_which_scores_are_set_and_counted() {
    for (options, reply, scores) in [
        ("", 1, "5 5 5 5"),
        ("CH", 3, "5 5 5 5"),
        ("nx ch", 1, "1 5 9 5"),
        ("XX", 0, "5 5 5 -"),
        ("CH XX", 2, "5 5 5 -"),
        ("GT CH", 2, "5 5 9 5"),
        ("LT CH", 2, "1 5 5 5"),
        ("XX GT CH", 1, "5 5 9 -"),
    ] {
        let zadd = format!("ZADD s {options} 5 low 5 same 5 high 5 new");
        let said = talk(&["ZADD s 1 low 5 same 9 high", &zadd, "ZMSCORE s low same high new"]);
        let found = said[2].replace("$1 ", "").replace("$-1", "-");
        assert_eq!([&said[0], &said[1], &found], [":3 ", &format!(":{reply} "), &format!("*4 {scores} ")], "{options}");
    }
    let ends = "ZADD s GT CH -9223372036854775808 m -9223372036854775808 m 9223372036854775807 m";
    assert_eq!(talk(&[ends, "ZADD s LT CH 9223372036854775807 m"]), [":2 ", ":0 "]);
}

#[test]
fn zadd_with_xx_creates_no_set_but_sees_one_that_its_pipeline_has_created() {
    let mut subject = Subject::new();
    assert_eq!((subject.say("ZADD s XX 1 m\n").as_str(), subject.writes), (":0 ", 0));
    assert_eq!(subject.say("ZADD s 1 m\nZADD s XX CH 2 m\n"), ":1 :1 ");
    subject.sets.clear();
    assert_eq!(subject.say("ZADD s 3 m 4 n\nZCARD s\n"), ":2 :2 ", "another node has dropped the set");
}

#[test]
fn a_wrong_zadd_gets_a_clear_error_and_sends_nothing() {
    let mut subject = Subject::new();
    for (words, error) in [
        ("s 1", "wrong number of arguments"),
        ("s 1 a 2", "syntax error"),
        ("s NX CH", "syntax error"),
        ("s NX XX 1 a", "XX and NX"),
        ("s GT LT 1 a", "GT, LT, and/or NX"),
        ("s NX GT 1 a", "GT, LT, and/or NX"),
        ("s 1 a x b", "not a valid float"),
        ("s 1 a 1.5 b", "scores are integers"),
        ("s 1 a 1e19 b", "scores are integers"),
        ("s 1 a 2 ''", "the key is empty"),
        ("'' 1 a", "the name of a sorted set"),
        (&format!("s{}", " 1 a".repeat(8_000)), "too many members"),
    ] {
        let said = subject.say(format!("zadd {words}\n"));
        assert!(said.starts_with("-ERR ") && said.contains(error), "{error}: {said}");
    }
    subject.view.has_rights = false;
    assert!(subject.say("zadd s 1 a\n").starts_with("-NOPERM"));
    assert_eq!(subject.writes, 0);
}

#[test]
fn a_pipeline_of_large_zadds_makes_valid_requests() {
    let mut subject = Subject::new();
    let pairs: String = (0..5_000).map(|number| format!(" 1 member:{number:040}")).collect();
    assert_eq!(subject.say(array(&format!("zadd s{pairs}")).repeat(2)), ":5000 :0 ");
    assert_eq!(subject.batches, [5_000, 5_000]);
}

#[test]
fn a_zadd_that_fails_in_part_says_so() {
    let mut subject = Subject::new();
    subject.ask("zadd s 1 a 1 lost\n");
    for (code, command, error) in [
        (
            ErrorCode::Overloaded,
            "zadd s 2 a 2 lost",
            "-UNKNOWN some scores may have been set: the server is overloaded",
        ),
        (ErrorCode::Overloaded, "zadd s 2 a 2 lost", "-UNAVAILABLE the server is overloaded; this attempt was not"),
        (ErrorCode::Unknown, "zadd s 2 a 2 lost", "-UNKNOWN some scores may have been set"),
        (ErrorCode::MemoryFull, "zadd s xx 3 lost 3 a", "-UNKNOWN some scores may have been set"),
    ] {
        subject.failing_key = Some((b"lost", code));
        let said = subject.say(format!("{command}\n"));
        assert!(said.starts_with(error), "{command}: {said}");
    }
}

/// The node knows the sets `hourly` and `plain`. Each has the member `AT`.
fn subject_with_periods() -> Subject {
    let mut subject = Subject::new();
    subject.create(Namespace { periods: Some(Periods { seconds: 3_600, kept: 1 }), ..named("hourly") });
    subject.ask("zadd hourly 1 AT\nzadd plain 1 AT\n");
    subject
}

/// Sends commands. Returns the times of the requests of each round.
fn rounds(commands: &str) -> Vec<Vec<Option<u64>>> {
    let mut subject = subject_with_periods();
    let time_of = |frame: &Vec<u8>| {
        let Frame { kind, payload, .. } = whole(frame);
        decode_request(kind, payload).expect("a request").scope().at.map(|at| at.0)
    };
    let mut rounds = Vec::new();
    subject.send(commands);
    while !subject.requests.is_empty() {
        rounds.push(subject.requests.iter().map(time_of).collect());
        (0..subject.requests.len()).for_each(|_| subject.answer(None));
        subject.run();
    }
    rounds
}

#[test]
fn each_request_of_a_read_has_the_start_of_its_period() {
    for read in ["zscore hourly AT", "zcard hourly", "zrevrange hourly 0 9 withscores", "zrange hourly 0 -1 rev"] {
        assert_eq!(rounds(&format!("{read} at 7199\n")), [[Some(3_600)]], "{read}");
    }
    assert_eq!(rounds("zrevrank hourly AT withscore AT 7200\n"), [[Some(7_200)]]);
    assert_eq!(rounds("zrevrank hourly AT withscore\n"), [[None]]);
    assert_eq!(rounds("zscore hourly a at 3600\nzscore hourly b at 3601\n"), [[Some(3_600)]]);
}

#[test]
fn a_trailing_at_option_is_never_parsed_as_members() {
    assert_eq!(rounds("zmscore hourly a AT b at 1800000001\n"), [[Some(1_800_000_000)]]);
    let mut subject = subject_with_periods();
    assert_eq!(subject.say("zmscore hourly AT b AT 1800000001\n"), "*2 $1 1 $-1 ");

    let writes = subject.writes;
    for (command, error) in [
        ("zmscore plain AT", "AT needs a sorted set with periods"),
        ("zmscore hourly ''", "the key is empty"),
        ("zmscore hourly", "wrong number of arguments"),
        ("zrem hourly AT", "AT is only for reads"),
        ("zrem hourly", "AT is only for reads"),
        ("zadd hourly 1 a", "AT is only for reads"),
        ("zincrby hourly 1 a", "AT is only for reads"),
        ("mget a", "this command has no option AT"),
        ("exists hourly", "this command has no option AT"),
        ("del plain", "this command has no option AT"),
        ("unlink a b", "this command has no option AT"),
    ] {
        let said = subject.say(format!("{command} AT 1800000001\n"));
        assert!(said.starts_with(&format!("-ERR {error}")), "{command}: {said}");
    }
    assert_eq!(subject.writes, writes);
}

#[test]
fn a_time_with_a_fraction_or_a_date_never_means_the_present_period() {
    let mut subject = subject_with_periods();
    let writes = subject.writes;
    for time in ["1794268800.0", "1800000001x", "2026-11", "2026-11-10", "2026-11-10T00:00:00Z"] {
        for (command, error) in [
            ("zmscore hourly a", "AT takes whole seconds"),
            ("zrem hourly a", "AT is only for reads"),
            ("zadd hourly 1 a", "AT is only for reads"),
            ("mget a", "this command has no option AT"),
            ("del a", "this command has no option AT"),
        ] {
            let said = subject.say(format!("{command} AT {time}\n"));
            assert!(said.starts_with(&format!("-ERR {error}")), "{command} AT {time}: {said}");
        }
    }
    assert_eq!(subject.writes, writes);
}

#[test]
fn a_member_may_be_named_at() {
    let mut subject = subject_with_periods();
    for last in ["FR", "1010", "999999999", "999999999.5", "2026-1", "1800000001 FR"] {
        assert!(subject.say(format!("zmscore plain DE AT {last}\n")).contains(" $-1 $1 1 $-1 "), "{last}");
    }
    assert_eq!(
        subject.say("zadd plain 2 AT 1800000001 FR\nzrem plain AT FR\nmget DE AT FR\n"),
        ":1 :2 *3 $-1 $-1 $-1 "
    );
}

/// `AT` may name the present period.
#[test]
fn reads_with_and_without_a_time_do_not_overtake_each_other() {
    let commands = |read| format!("{read}\n{read} at 7200\n{read} at 7200\n{read}\n");
    assert_eq!(rounds(&commands("zscore hourly m")), [[None], [Some(7_200)], [None]]);

    // Sizes share a request, whose queries are answered in their order.
    let mut subject = subject_with_periods();
    subject.ask("zcard hourly\n");
    subject.send(commands("zcard hourly"));
    let frame = whole(&subject.requests[0]);
    let request = decode_request(frame.kind, frame.payload);
    let Ok(Request::Call(AnyControl::ReadRankings(call))) = request else { panic!("{request:?}") };
    let times: Vec<_> = call.queries.iter().map(|(scope, _)| scope.at.map(|at| at.0)).collect();
    assert_eq!((times, subject.requests.len()), (vec![None, Some(7_200), None], 1));
}

#[test]
fn a_period_that_cannot_be_read_is_an_error_and_never_an_empty_reply() {
    for read in ["zscore # m", "zcard #", "zrevrange # 0 9", "zrevrange # 5 1", "zrevrank # m"] {
        let mut subject = subject_with_periods();
        for set in ["plain", "missing"] {
            let said = subject.say(format!("{} at 5\n", read.replace('#', set)));
            assert!(said.starts_with("-ERR AT needs a sorted set with periods"), "{read}: {said}");
        }

        let read = read.replace('#', "hourly");
        assert!(subject.say(format!("{read} at -1\n")).starts_with("-ERR AT takes whole seconds"), "{read}");
        subject.send(format!("{read} at 5\n"));
        subject.answer(Some(ErrorCode::NoPeriod));
        assert!(subject.say("").starts_with("-ERR the period is no longer kept"), "{read}");
    }
    assert!(subject_with_periods().say("zscore hourly '' at 5\n").starts_with("-ERR the key is empty"));
}
