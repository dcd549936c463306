//! Pipelines whose reads and writes share a request, and what happens when that request is refused.

use super::pipelines::{log_writes, repeated};
use super::{Subject, named};
use dkc_testkit::mutant::assert_caught;
use dkc_types::error::ErrorCode;
use dkc_types::prng::Prng;

#[test]
fn a_read_does_not_split_the_writes_of_its_key() {
    for (commands, expected) in [
        (&["INCR k", "GET k"][..], 1),
        (&["GET k", "DECRBY k #"], 1),
        (&["INCR k", "MGET other k"], 1),
        (&["INCR k", "EXPIRE k 60", "TTL k"], 1),
        (&["SET k #", "EXISTS k"], 1),
        (&["INCR k", "DEL k"], 1),
        (&["INCR k", "GET k", "DBSIZE", "GET k"], 500),
    ] {
        assert_eq!(log_writes(repeated(commands)), expected, "{commands:?}");
    }
}

#[test]
fn all_commands_on_the_members_of_a_known_set_share_a_request() {
    let mut subject = Subject::new();
    subject.ask("ZINCRBY s 1 other\n");
    subject.batches.clear();
    let replies = subject.say("ZINCRBY s 2 m\nZSCORE s m\nZADD s XX CH 5 m\nZMSCORE s m n\nZREM s m\nZINCRBY s 1 m\n");
    assert_eq!((replies.as_str(), subject.batches), ("$1 2 $1 2 :1 *2 $1 5 $-1 :1 $1 1 ", vec![7]));
}

#[test]
fn reads_stay_out_of_the_log_unless_they_save_a_write() {
    let mut subject = Subject::new();
    assert_eq!(subject.say("INCR a\nGET a\nGET b\n"), ":1 $1 1 $-1 ");
    assert_eq!(subject.say("INCR a\nGET a\nGET b\nINCR a\n"), ":2 $1 2 $-1 :3 ");
    assert_eq!(subject.batches, [1, 1, 1, 3, 1]);
}

#[test]
fn a_read_is_answered_although_the_writes_around_it_are_refused() {
    use ErrorCode::{DiskFull, Forbidden, MemoryFull, NoPeriod, Overloaded, Unsupported};
    for code in [DiskFull, Forbidden, MemoryFull, NoPeriod, Overloaded, Unsupported] {
        let mut subject = Subject::new();
        subject.ask("SET a 5 EX 9\n");
        subject.send("INCR a\nGET a\nTTL a\nEXISTS a\nMGET a b\nINCR a\n");
        subject.answer(Some(code));
        let replies = subject.ask("");
        let [first, "$1", "5", ":9", ":1", "*2", "$1", "5", "$-1", last] = replies.lines().collect::<Vec<_>>()[..]
        else {
            panic!("{code:?}: {replies}")
        };
        assert!(first.starts_with('-') && last == first, "{replies}");
    }

    let mut subject = Subject::new();
    let replies = subject.say(format!("INCR a\nINCRBY a {}\nGET a\nINCR a\n", i64::MAX));
    assert_eq!(replies, ":1 -ERR increment or decrement would overflow $1 1 :2 ");
}

#[test]
fn a_read_keeps_its_place_among_the_writes_that_a_full_shard_takes() {
    let mut subject = Subject::new();
    subject.ask("SET a 5\n");
    subject.is_full = true;
    let replies = subject.say("INCR a\nGET a\nDEL a\nGET a\nINCR a\n");
    assert!(replies.starts_with("-OOM") && replies.contains(" $1 5 :1 $-1 -OOM"), "{replies}");
}

#[test]
fn a_read_that_one_shard_has_refused_sees_no_later_write() {
    let mut subject = Subject::new();
    subject.ask("SET b 7\n");
    subject.failing_key = Some((b"b", ErrorCode::Overloaded));
    assert_eq!(subject.say("INCR a\nMGET a b\nINCR a\n"), ":1 *2 $1 1 $1 7 :2 ");
}

#[test]
fn a_read_is_not_sent_again_after_writes_of_unknown_outcome() {
    let mut subject = Subject::new();
    subject.send("INCR a\nGET a\nINCR a\n");
    subject.answer(Some(ErrorCode::Unknown));
    let replies = subject.ask("");
    let words: Vec<_> = replies.lines().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(words, ["-UNKNOWN", "-UNAVAILABLE", "-UNKNOWN"]);
}

#[test]
fn a_user_who_may_not_read_gets_no_count_from_an_operation() {
    let mut subject = Subject::new();
    subject.view.has_rights = false;
    subject.ask("INCR a\nGET a\nINCR a\n");
    assert_eq!(subject.batches, [1, 1, 1], "the gateway sees the read");
}

/// The set exists, is missing, or was dropped and perhaps created again without this node knowing.
#[test]
fn merged_commands_get_the_replies_of_single_commands_whatever_became_of_their_set() {
    let commands = [
        "ZINCRBY s 1 m",
        "ZINCRBY s 2 n",
        "ZSCORE s m",
        "ZMSCORE s m n",
        "ZREM s m",
        "ZADD s XX CH 7 m",
        "ZADD s 3 n",
        "INCR a",
        "GET a",
        "DEL a",
        "DEL s",
        "INCR s",
        "EXISTS s",
        "EXISTS a",
    ];
    for seed in 0..2_000 {
        let mut prng = Prng::new(seed);
        let pipeline: Vec<_> = (0..8).map(|_| format!("{}\n", commands[prng.below(14) as usize])).collect();
        let [mut single, mut pipelined] = [(); 2].map(|()| {
            let mut subject = Subject::new();
            if seed % 4 > 0 {
                subject.ask("ZINCRBY s 5 m\n");
            }
            if seed % 4 > 1 {
                subject.sets.clear();
            }
            if seed % 4 > 2 {
                subject.create(named("s")).insert(b"m".to_vec(), 9);
            }
            subject
        });
        let expected: String = pipeline.iter().map(|command| single.ask(command)).collect();
        pipelined.send(pipeline.concat());
        while !pipelined.requests.is_empty() {
            pipelined.requests.swap(0, prng.below(pipelined.requests.len() as u64) as usize);
            pipelined.answer(None);
            pipelined.run();
        }
        assert_eq!(pipelined.take(), expected, "seed {seed}: {pipeline:?}");
    }
}

#[test]
fn merged_commands_that_overtake_others_are_noticed() {
    assert_caught("merged-reads-repeat-all-keys", a_read_that_one_shard_has_refused_sees_no_later_write);
    let test = merged_commands_get_the_replies_of_single_commands_whatever_became_of_their_set;
    assert_caught("merged-commands-miss-a-new-set", test);
}
