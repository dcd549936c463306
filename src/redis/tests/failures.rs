//! Requests that fail or get no answer, and a node that is cut off.

use super::{Subject, named};
use crate::reply::{Effect, Failure};
use crate::request::whole;
use dkc_cluster::state::ChangeError;
use dkc_types::error::{ErrorCode, NO_CLUSTER_TIME};
use dkc_types::ids::Micros;
use dkc_wire::client::Encoder;
use dkc_wire::frame::FrameKind;
use dkc_wire::resp::{Replies, RespVersion};

/// The time limit on a local network. Some libraries send a command again after 3 s.
const ANSWER_MICROS_MAX: u64 = 2_600_000;

fn first_words(replies: &str) -> Vec<&str> {
    replies.lines().map(|line| line.split(' ').next().unwrap_or_default()).collect()
}

impl Subject {
    fn time_out(&mut self) {
        self.now = self.session.deadline().expect("it waits");
        self.session.time_out(self.now, &mut self.out);
        self.run();
    }
}

/// Libraries would send the command again, and it might count twice.
#[test]
fn plain_commands_get_errors_that_no_library_repeats() {
    let is_repeated = ["-LOADING", "-TRYAGAIN", "-CLUSTERDOWN", "-MOVED", "-ASK", "-READONLY", "-MASTERDOWN", "-BUSY"];
    let mut subject = Subject::new();
    for code in (0..=u8::MAX).filter_map(ErrorCode::from_u8).filter(|code| *code != ErrorCode::Ok) {
        for command in
            ["incr a\n", "increx a\n", "dkc.incr a 1 id x\n", "expire a 1\n", "zincrby s 1 a\n", "del a\n", "get a\n"]
        {
            subject.send(command);
            while !subject.requests.is_empty() {
                subject.answer(Some(code));
                subject.run();
            }
            let said = subject.take();
            assert!(said.starts_with('-') && !is_repeated.iter().any(|word| said.starts_with(word)), "{said}");
        }
    }
}

#[test]
fn a_pipeline_waits_only_once_for_a_shard_that_does_not_answer() {
    for is_plain in [false, true] {
        let mut subject = Subject::new();
        subject.ask("ping\n");
        subject.send(if is_plain { "incr a\nincr b\n" } else { "incr a\nget a\nincr b\ndbsize\nincr a\nping\n" });
        subject.time_out();
        assert_eq!((subject.now, subject.requests.len()), (Micros(ANSWER_MICROS_MAX), 1), "nothing overtakes it");
        let expected: &[&str] = match is_plain {
            true => &["-UNKNOWN", "-UNKNOWN"],
            false => &["-UNKNOWN", "-UNAVAILABLE", "-UNKNOWN", "-UNAVAILABLE", "-UNAVAILABLE", "+PONG"],
        };
        assert_eq!(first_words(&subject.take()), expected);
        // The late answer is not taken for that of the next command.
        assert_eq!(subject.say("incrby b 10\n"), ":11 ");
    }
}

/// Sends commands whose requests each take a quarter of the time limit. Returns the replies.
fn ask_slowly(subject: &mut Subject, commands: &str) -> String {
    let (mut replied_at, mut replies) = (subject.now, String::new());
    subject.send(commands);
    while let Some(deadline) = subject.session.deadline() {
        subject.now = subject.now.plus(ANSWER_MICROS_MAX / 4 + 1);
        if deadline <= subject.now {
            subject.time_out();
        } else {
            subject.answer(None);
            subject.run();
        }
        assert!(subject.now <= replied_at.plus(ANSWER_MICROS_MAX), "no reply for too long");
        if !subject.out.is_empty() {
            replied_at = subject.now;
            replies += &subject.take();
        }
    }
    replies
}

#[test]
fn the_timeout_of_a_pipeline_restarts_after_each_reply() {
    let mut subject = Subject::new();
    subject.ask("zincrby s 1 m\nzincrby t 1 m\nzincrby u 1 m\n");
    assert_eq!(ask_slowly(&mut subject, &"incr k\nget k\n".repeat(9)).matches('-').count(), 0);
    let replies = ask_slowly(&mut subject, "incr a\ndel s t u\nzincrby u 1 m\n");
    assert_eq!(first_words(&replies), [":1", "-UNKNOWN", "-UNAVAILABLE"]);
}

#[test]
fn a_failed_lookup_fails_only_the_commands_that_need_it() {
    for is_late in [false, true] {
        let mut subject = Subject::new();
        subject.send("exists missing\nincr missing\ndbsize\ndel a b\ndel other\nget missing\n");
        let mut lookups = 0;
        while let Some(frame) = subject.requests.front() {
            let is_lookup = whole(frame).kind == FrameKind::Namespaces as u8;
            lookups += usize::from(is_lookup);
            if is_lookup && is_late {
                subject.requests.pop_front();
            } else {
                subject.answer(is_lookup.then_some(ErrorCode::Unavailable));
                subject.run();
            }
            if subject.requests.is_empty() && subject.session.is_waiting() {
                subject.time_out();
            }
        }
        let refused = "-UNAVAILABLE";
        assert_eq!(first_words(&subject.take()), [refused, ":1", ":1", refused, refused, "$1", "1"]);
        assert_eq!(lookups, 1);
    }
}

#[test]
fn a_set_that_is_not_found_in_time_counts_nothing() {
    let mut subject = Subject::new();
    subject.send("zincrby views 1 a\nincr b\n");
    subject.requests.pop_front();
    subject.answer(None);
    subject.time_out();
    let replies = subject.say("");
    assert_eq!(replies, "-UNAVAILABLE no reply arrived in time; this attempt was not applied :1 ");
    assert!(subject.sets.is_empty());
}

#[test]
fn numbered_increments_go_together_and_may_be_sent_again() {
    let mut subject = Subject::new();
    let session = subject.ask("dkc.session\n").lines().nth(1).expect("a token").to_owned();
    subject.send(format!("incrby a 1 idmp {session} 1\nincrby b 1 idmp {session} 2\nincrby a 1 idmp {session} 3\n"));
    assert_eq!(subject.requests.len(), 2, "the third waits for the first");
    subject.requests.swap(0, 1);
    subject.answer(None);
    assert_eq!(subject.take(), "", "the first one is not answered yet");
    subject.answer(Some(ErrorCode::Unavailable));
    assert_eq!(first_words(&subject.ask("")), ["-LOADING", ":1", "-LOADING"]);
    assert!(subject.ask("incrby a 1 idmp nonsense 1\n").starts_with("-ERR no session"));
}

#[test]
fn a_delete_that_fails_in_part_does_not_say_that_nothing_was_deleted() {
    for (write, delete) in [("incr a\n", "del"), ("zincrby s 1 a\n", "zrem s")] {
        for (code, keys, expected) in [
            (ErrorCode::Unavailable, "stuck a", "-UNKNOWN some keys may have been deleted"),
            (ErrorCode::DiskFull, "a stuck", "-UNKNOWN some keys may have been deleted"),
            (ErrorCode::Unknown, "nothing stuck", "-UNKNOWN some keys may have been deleted"),
            (ErrorCode::Unavailable, "nothing stuck", "-UNAVAILABLE the shard has no leader"),
        ] {
            let mut subject = Subject::new();
            subject.ask(write);
            subject.failing_key = Some((b"stuck", code));
            let said = subject.ask(format!("{delete} {keys}\n"));
            assert!(said.starts_with(expected), "{delete} {keys}: {said}");
        }
    }
}

/// The calls are: lookup, counters, size of the set, drop.
#[test]
fn a_del_of_a_counter_and_a_set_says_how_far_it_came() {
    for (answered, expected) in [(0, "-UNAVAILABLE"), (1, "-UNAVAILABLE"), (2, "-UNKNOWN"), (3, "-UNKNOWN")] {
        let mut subject = Subject::new();
        subject.ask("incr c\nzincrby s 1 a\n");
        subject.send("del c s\n");
        for step in 0..=answered {
            subject.answer((step == answered).then_some(ErrorCode::Unavailable));
            subject.run();
        }
        assert_eq!(first_words(&subject.take()), [expected]);
        assert_eq!(subject.counts.is_empty(), expected == "-UNKNOWN");
    }
}

#[test]
fn a_resolve_without_an_answer_gives_no_verdict() {
    for code in [ErrorCode::Unavailable, ErrorCode::Unknown, ErrorCode::Overloaded, ErrorCode::ShuttingDown] {
        let mut subject = Subject::new();
        subject.send("dkc.resolve a-1-5 7\n");
        subject.answer(Some(code));
        let said = subject.take();
        assert!(
            said.starts_with("-UNAVAILABLE the outcome is not known yet; ask again") && !said.contains("applied"),
            "{said}"
        );
    }
}

#[test]
fn a_node_that_is_cut_off_refuses_at_once() {
    let mut subject = Subject::new();
    subject.ask("incr a\n");
    subject.view.is_cut_off = true;
    assert!(subject.ask("info\n").contains("redis_version") && !subject.session.is_dismissed());
    subject.send("incr a\n");
    subject.send("get a\nping\nzincrby s 1 a\ndel a\nincrby a 1 idmp a-1-5 1\necho x\n");
    assert!(subject.requests.is_empty() && !subject.is_closed);
    let refused = "-UNAVAILABLE";
    assert_eq!(first_words(&subject.take()), [refused, refused, refused, refused, refused, "-LOADING", "$1", "x"]);
    assert!(subject.session.is_dismissed());
    subject.view.is_cut_off = false;
    assert_eq!((subject.say("incr a\n").as_str(), subject.session.is_dismissed()), (":2 ", false));
}

#[test]
fn an_increment_that_no_retry_can_resolve_gets_the_error_unknown_forgotten() {
    for code in [ErrorCode::Forgotten, ErrorCode::SessionExpired, ErrorCode::SessionTaken] {
        let mut subject = Subject::new();
        subject.failing_key = Some((b"a", code));
        assert!(subject.ask("incrby a 1 idmp a-1-5 1\n").starts_with("-UNKNOWN FORGOTTEN "), "{code:?}");
    }
}

#[test]
fn a_refusal_for_lack_of_time_names_the_clock() {
    let (mut subject, mut frame) = (Subject::new(), Vec::new());
    subject.send("expire a 9\n");
    Encoder::new().error(&mut frame, whole(&subject.requests[0]).request_id, ErrorCode::Unavailable, NO_CLUSTER_TIME);
    subject.session.answered(subject.now, &frame, &mut subject.out);
    assert!(subject.take().starts_with("-UNAVAILABLE the cluster's time is not known"));
}

#[test]
fn commands_find_a_login_namespace_that_another_node_has_created_again() {
    for (command, reply) in [
        ("incr a", ":8 "),
        ("get a", "$1 7 "),
        ("exists a", ":1 "),
        ("del a b", ":1 "),
        ("getdel a", "$1 7 "),
        ("dbsize", ":1 "),
    ] {
        let mut subject = Subject::new();
        subject.view.login_namespace = Some("api");
        subject.create(named("api"));
        assert_eq!(subject.say("auth default x\nincr a\n"), "+OK :1 ");

        subject.sets.clear();
        subject.create(named("api")).insert(b"a".to_vec(), 7);
        assert_eq!(subject.say(format!("{command}\n")), reply, "{command}");
        assert!(subject.counts.is_empty());
    }
}

#[test]
fn transient_errors_are_not_counted_as_refusals() {
    use ErrorCode::{DiskFull, MemoryFull, Overloaded, ShuttingDown, Unavailable, Unknown};
    let mut subject = Subject::new();
    for code in [DiskFull, MemoryFull, Overloaded, ShuttingDown, Unavailable, Unknown] {
        for command in ["SET a 1\n", "INCR a\n", "GET a\n", "DEL a\n", "ZINCRBY s 1 m\n"] {
            subject.send(command);
            subject.answer(Some(code));
            assert!(subject.take().starts_with('-') && subject.session.take_refused().is_empty(), "{code:?} {command}");
        }
    }

    let dropping = Failure::Refused(ChangeError::NamespaceDropping("s".into()).to_string());
    let mut replies = Replies::new(&mut subject.out, RespVersion::Two);
    dropping.write(Effect::Counts, &mut replies);
    assert!(!replies.has_refused);
}
