//! Pipelines: their order, their log writes, their memory, and bad commands within them.

use std::collections::BTreeSet;

use super::{Subject, array};
use crate::{REPLY_BYTES_AHEAD_MAX, command_table};
use dkc_types::error::ErrorCode;
use dkc_types::limits::BATCH_KEYS_MAX;
use dkc_types::metering::Metering;
use dkc_types::prng::Prng;
use dkc_wire::resp::{COMMAND_BYTES_MAX, INLINE_BYTES_MAX};

const SESSION: &str = "a-1-5";

/// A command about few keys, so that many depend on each other. Sets and counters have the same names.
fn random_command(prng: &mut Prng, number: usize) -> String {
    let [key, other, member] = [(); 3].map(|()| format!("k{}", prng.below(5)));
    match prng.below(30) {
        0..=3 => format!("INCRBY {key} {}", prng.below(9)),
        4..=7 => format!("ZINCRBY {key} {} {member}", prng.below(9)),
        8 => format!("GET {key}"),
        9 => format!("MGET {key} '' {other}"),
        10 => format!("EXISTS {key} {other}"),
        11 => format!("DEL {key}"),
        12 => format!("DEL {key} {other}"),
        13 => format!("INCREX {key} UBOUND {}", 10 * prng.below(3)),
        14 => format!("INCRBY {key} 1 IDMP {SESSION} {number}"),
        15 => format!("ZMSCORE {key} {member} {other}"),
        16 => format!("ZREM {key} {member} {other}"),
        17 => format!("ZCARD {key}"),
        18 if prng.chance(1, 2) => format!("ZREVRANK {key} {member}"),
        18 => format!("ZREVRANGE {key} 0 -1 WITHSCORES"),
        19 => "DBSIZE".into(),
        20 => "DKC.TOP 3".into(),
        21 => format!("HELLO {}", 2 + prng.below(2)),
        22 => "COMMAND COUNT".into(),
        23 => format!("SET {key} {} KEEPTTL", prng.below(9)),
        24 => format!("TTL {key}"),
        25 => format!("MULTI\nINCR {key}\nGET {key}\nEXPIRE {key} {number} NX\nEXEC"),
        26 => format!("EVAL \"return redis.call('incr', KEYS[1]) > 5 and redis.call('del', KEYS[1])\" 1 {key}"),
        27 => format!("MULTI\nEXISTS {key}\nGET {key}\nEXEC"),
        _ => format!("EXPIRE {key} {}", prng.below(3)),
    }
}

/// Redirects and retries can make requests that are under way together take effect in any order.
#[test]
fn a_pipeline_gets_the_replies_of_single_commands_however_its_requests_are_reordered() {
    for seed in 0..100 {
        let mut prng = Prng::new(seed);
        let commands: Vec<String> = (1..=100).map(|number| random_command(&mut prng, number) + "\n").collect();
        let mut single = Subject::new();
        let expected: String = commands.iter().map(|command| single.ask(command)).collect();
        let mut pipelined = Subject::new();
        pipelined.send(commands.concat());
        while !pipelined.requests.is_empty() {
            let first = prng.below(pipelined.requests.len() as u64);
            pipelined.requests.swap(0, first as usize);
            pipelined.answer(None);
            pipelined.run();
        }
        assert_eq!(pipelined.take(), expected, "seed {seed}");
        assert_eq!(pipelined.counts, single.counts, "seed {seed}");
    }
}

/// The sets `t`, its companion `t:limits`, and `other`.
fn with_limits() -> Subject {
    let mut subject = Subject::new();
    subject.ask("ZADD t 0 a\nZADD t:limits 0 a\nZADD other 0 a\n");
    subject.view.namespaces.iter_mut().find(|one| one.name == "t:limits").unwrap().metering = Metering::Limits;
    subject
}

#[test]
fn a_limit_orders_only_the_commands_of_its_group() {
    let rounds = |commands: &str| {
        let mut subject = with_limits();
        subject.send(commands);
        let mut rounds = 0;
        while !subject.requests.is_empty() {
            (0..subject.requests.len()).for_each(|_| subject.answer(None));
            subject.run();
            rounds += 1;
        }
        rounds
    };
    let customers = String::from_iter((0..100).map(|nth| format!("ZADD t:limits 5 c{nth}\nZINCRBY t 1 c{nth}/red\n")));
    assert_eq!(rounds(&customers), 2);
    assert_eq!(rounds("ZINCRBY t 1 a\nZADD t:limits 5 a/red\nZINCRBY t 1 a/blue\n"), 3);
    assert_eq!(rounds("ZADD t:limits 5 a\nZINCRBY t 1 b\nZINCRBY other 1 a\n"), 1);
    assert_eq!(rounds("ZSCORE t:limits a\nZINCRBY t 1 a\n"), 1);
}

#[test]
fn a_command_on_limits_does_not_keep_the_others_from_sharing_a_request() {
    for others in ["INCR k\nGET k\n", "ZINCRBY other 1 a\nZSCORE other a\n", "ZINCRBY t 1 b\nZREVRANK t b\n"] {
        for (command, writes) in [("ZSCORE t:limits a\n", 1), ("ZADD t:limits 5 a\n", 2)] {
            let mut subject = with_limits();
            subject.writes = 0;
            subject.ask([&others.repeat(50), command, &others.repeat(50)].concat());
            assert_eq!(subject.writes, writes, "{command}{others}");
        }
    }
}

/// Each limit is the number of increments before it. So the count has to be between the current limit and the next.
#[test]
fn merged_commands_keep_their_place_among_the_changes_of_their_limit() {
    let commands = ["ZINCRBY t 1 a", "ZADD t:limits # a", "ZINCRBY t 1 b", "ZSCORE t a", "ZREVRANK t a", "ZCARD t"];
    let commands = [&commands[..], &["ZSCORE t:limits a", "ZRANK t:limits a", "ZINCRBY other 1 a"]].concat();
    for seed in 0..200 {
        let mut prng = Prng::new(seed);
        let (mut increments, mut limits, mut pipeline) = (0, vec![0], Vec::new());
        for _ in 0..30 {
            let choice = prng.below(commands.len() as u64) as usize;
            increments += i64::from(choice == 0);
            limits.extend((choice == 1).then_some(increments));
            pipeline.push(commands[choice].replace('#', &increments.to_string()) + "\n");
        }
        let [mut single, mut pipelined] = [with_limits(), with_limits()];
        let expected: String = pipeline.iter().map(|command| single.ask(command)).collect();
        pipelined.send(pipeline.concat());
        while !pipelined.requests.is_empty() {
            pipelined.requests.swap(0, prng.below(pipelined.requests.len() as u64) as usize);
            pipelined.answer(None);
            let [count, limit] = ["t", "t:limits"].map(|name| pipelined.set(name).unwrap()[&b"a"[..]]);
            let next = limits.iter().find(|next| **next > limit).unwrap_or(&increments);
            assert!((limit..=*next).contains(&count), "seed {seed}: a count of {count} under a limit of {limit}");
            pipelined.run();
        }
        assert_eq!(pipelined.take(), expected, "seed {seed}");
    }
}

#[test]
fn commands_that_pass_their_limits_are_noticed() {
    let mutant = "pipelined-commands-pass-their-limits";
    dkc_testkit::mutant::assert_caught(mutant, a_limit_orders_only_the_commands_of_its_group);
    dkc_testkit::mutant::assert_caught(mutant, merged_commands_keep_their_place_among_the_changes_of_their_limit);
}

#[test]
fn commands_that_overtake_others_are_noticed() {
    for mutant in ["pipelined-writes-pass-table-reads", "pipelined-updates-of-a-key-race"] {
        let test = a_pipeline_gets_the_replies_of_single_commands_however_its_requests_are_reordered;
        dkc_testkit::mutant::assert_caught(mutant, test);
    }
}

/// The positive numbers in the replies to a pipeline. Before each request, another client raises the count of `a` and the
/// number of keys to the same new value, among the counters and in the set `s`. The newest request is served first.
fn versions_seen(pipeline: &str) -> Vec<u64> {
    let mut subject = Subject::new();
    subject.ask("DECR b\nZINCRBY s -1 b\n");
    subject.send(pipeline);
    let mut version = 2;
    while !subject.requests.is_empty() {
        version += 1;
        let changes = [(b"a".to_vec(), version), (format!("k{version}").into_bytes(), 0)];
        subject.counts.extend(changes.clone());
        subject.set("s").unwrap().extend(changes);
        subject.requests.rotate_right(1);
        subject.answer(None);
        subject.run();
    }
    let replies = subject.take().replace("db0:keys=", ":");
    replies.split(['\r', '\n', ',']).filter_map(|word| word.trim_start_matches(':').parse().ok()).collect()
}

#[test]
fn a_later_read_never_shows_an_older_count() {
    let counters = ["GET a", "DECR b\nMGET a b", "MULTI\nGET a\nEXEC", "DKC.TOP 1", "DBSIZE", "INFO keyspace"];
    let members = ["ZSCORE s a", "ZINCRBY s -1 b\nZMSCORE s a b", "ZREVRANGE s 0 0 WITHSCORES", "ZCARD s"];
    for reads in [&counters[..], &members] {
        for choice in 0..reads.len().pow(3) {
            let pipeline =
                [0, 1, 2].map(|place| reads[choice / reads.len().pow(place) % reads.len()]).join("\n") + "\n";
            let versions = versions_seen(&pipeline);
            assert!(versions.len() == 3 && versions.is_sorted(), "{pipeline}{versions:?}");
        }
    }
}

#[test]
fn a_set_that_was_seen_is_not_missing_in_a_later_read() {
    for later in ["EXISTS s", "EXISTS missing s", "ZCARD s"] {
        for requests_before in 0..6 {
            let mut subject = Subject::new();
            subject.ask("ZINCRBY s 1 m\nZREM s m\nZINCRBY t 1 m\n");
            subject.send(format!("EXISTS s t\n{later}\n"));
            for _ in 0..requests_before {
                subject.answer(None);
                subject.run();
            }
            subject.set("s").unwrap().insert(b"m".to_vec(), 1);
            assert_ne!(subject.say(""), ":2 :0 ", "{later}");
        }
    }
}

#[test]
fn reads_that_overtake_others_are_noticed() {
    dkc_testkit::mutant::assert_caught("pipelined-reads-commute", a_later_read_never_shows_an_older_count);
    dkc_testkit::mutant::assert_caught("pipelined-reads-commute", a_set_that_was_seen_is_not_missing_in_a_later_read);
}

#[test]
fn reads_of_one_kind_share_a_request() {
    for reads in ["GET a\nMGET a b\nTTL a\nEXISTS a\n", "DBSIZE\n"] {
        let mut subject = Subject::new();
        subject.ask("INCR a\n");
        subject.send(reads.repeat(10));
        subject.answer(None);
        assert!(!subject.session.is_waiting(), "{reads}");
    }
}

#[test]
fn tables_with_different_numbers_of_reads_share_their_log_writes() {
    let round = "INCR a#, GET a#, DEL a#, ZINCRBY s 1 m#, ZSCORE s m#, ZREM s n#, ZCARD s, ZREVRANGE s 0 9, \
                 ZRANGE s 0 3 REV, DBSIZE, DKC.TOP 5, DKC.TOP 4, DBSIZE";
    let commands = (0..).flat_map(|number| round.split(", ").map(move |one| one.replace('#', &number.to_string())));
    let writes = log_writes(commands);
    assert!(writes <= 2 * 2_000 / 13 + 10, "{writes} log writes");
}

/// The log writes of a pipeline, if all requests that are under way together share one.
pub(super) fn log_writes(commands: impl Iterator<Item = String>) -> usize {
    let mut subject = Subject::new();
    subject.send(commands.take(2_000).map(|command| array(&command)).collect::<String>());
    let mut log_writes = 0;
    while !subject.requests.is_empty() {
        let before = subject.writes;
        (0..subject.requests.len()).for_each(|_| subject.answer(None));
        log_writes += usize::from(subject.writes > before);
        subject.run();
    }
    assert_eq!((subject.session.commands(), subject.session.is_waiting()), (2_000, false));
    log_writes
}

/// Repeats the commands, each time with another number for `#`.
pub(super) fn repeated<'a>(commands: &'a [&str]) -> impl Iterator<Item = String> + 'a {
    (1..).flat_map(move |number: u32| commands.iter().map(move |command| command.replace('#', &number.to_string())))
}

#[test]
fn commands_on_different_keys_share_log_writes() {
    for (commands, expected) in [
        (&["INCR k#"][..], 1),
        (&["INCR k"], 1),
        (&["INCR k#", "ZINCRBY s 1 m#"], 3),
        (&["ZINCRBY s 1 m#", "ZINCRBY t 1 m#"], 2),
        (&["INCR k#", "GET k#"], 1),
        (&["MGET limit k#", "INCR k#"], 1),
        (&["DEL k#"], 1),
        (&["INCR k#", "DEL k# other#"], 2),
        (&["INCR k#", "EXPIRE k# 60", "PING"], 1),
        (&["INCR k#", "ZREVRANGE s 0 -1"], 1),
        (&["INCREX k# UBOUND 5"], 1),
        (&["INCREX k# UBOUND #"], 1),
        (&["INCRBY k 2", "EXPIRE k 60"], 1),
        (&["CL.THROTTLE k 4 # 1", "INCR k#"], 1),
        (&["ZADD s GT # m"], 2),
        (&["INCRBY k# 1 IDMP a-1-5 #"], 32),
        (&["INCR k#", "ZINCRBY s# 1 m", "ZCARD s#", "DEL s#"], 14),
    ] {
        assert_eq!(log_writes(repeated(commands)), expected, "{commands:?}");
    }
}

#[test]
fn a_mix_of_all_commands_takes_one_log_write_per_ten_commands() {
    let offered = "INCR a#,INCRBY b# 2,INCRBY c# 1 IDMP a-1-5 #,DECR d#,DECRBY e# 2,INCREX f# UBOUND #,GET a#,\
        MGET b# d#,EXISTS e# x#,DEL a#,UNLINK b# d#,ZINCRBY s 1 m#,ZSCORE s m#,ZMSCORE s m# n#,ZREM s n#,ZCARD s,\
        ZREVRANGE s 0 9,ZRANGE s 0 -1 REV,ZRANK s m#,DBSIZE,DKC.TOP 5,DKC.SESSION,DKC.RESOLVE a-1-5 #,INFO,\
        CONFIG GET save,COMMAND COUNT,PING,ECHO #,RESET,SELECT 0,HELLO 3,AUTH default x,CLIENT ID,\
        READONLY,READWRITE,ASKING,MULTI,\
        DISCARD,EXEC,SET g# 1,SETNX g# 2,SETEX g# 9 3,PSETEX g# 9 4,GETSET g# 5,GETEX g# EX 9,EXPIRE g# 9,PEXPIRE g# 9,\
        EXPIREAT h# 9,PEXPIREAT h# 9,PERSIST g#,TTL g#,PTTL g#,EXPIRETIME g#,PEXPIRETIME g#,GETDEL g#,EVAL return 0,\
        EVALSHA # 0,SCRIPT FLUSH,ZREVRANK s m#,DKC.INCR i# 1 ID x,ZADD s 1 o#,CL.THROTTLE j# 4 10 1,\
        DKC.RESERVE p# 1 ID y TTL 9,DKC.SETTLE p# 1 ID y,DKC.RELEASE q# ID y,DKC.LOOKUP q# ID y,ZCOUNT s 0 9,\
        ZRANGEBYSCORE s 0 9,ZREVRANGEBYSCORE s 9 0,DKC.AROUND s m# 1,ZREMRANGEBYSCORE t 0 1,ZREMRANGEBYRANK u 0 1";
    let names: BTreeSet<String> = offered.split(',').map(|one| one.split(' ').next().unwrap().to_lowercase()).collect();
    assert!(command_table::COMMANDS.iter().all(|entry| names.contains(entry.name) || entry.name == "quit"));
    let commands: Vec<&str> = offered.split(',').flat_map(|command| [command, "EXPIRE a# 60"]).collect();
    let count = log_writes(repeated(&commands));
    assert!(count <= 200, "{count}");
}

#[test]
fn plain_increments_become_requests_of_the_largest_size() {
    let mut subject = Subject::new();
    subject.ask("ping\n");
    let replies = subject.ask("incr a\n".repeat(BATCH_KEYS_MAX + 5));
    assert_eq!((replies.lines().count(), subject.counts[&b"a"[..]]), (BATCH_KEYS_MAX + 5, BATCH_KEYS_MAX as i64 + 5));
    assert_eq!(subject.batches, [BATCH_KEYS_MAX, 5]);
    let mget = |keys| format!("mget{}\n", " a".repeat(keys));
    assert!(subject.ask(mget(BATCH_KEYS_MAX + 1)).starts_with("-ERR too many keys"));
    subject.ask(mget(BATCH_KEYS_MAX) + &mget(1));
    assert_eq!(subject.batches[2..], [BATCH_KEYS_MAX, 1]);
}

#[test]
fn a_pipeline_of_gets_is_one_request_and_each_gets_its_reply() {
    let mut subject = Subject::new();
    assert_eq!(subject.say("INCRBY a -5\r\nINCRBY zero 0\r\n"), ":-5 :0 ");
    let gets = "GET a\r\nget missing\r\nGET zero\r\n";
    assert_eq!(subject.say(gets), "$2 -5 $-1 $1 0 ");
    assert_eq!(subject.batches, [2, 3]);
    assert_eq!(subject.say("GET a\r\nINCR a\r\nGET a\r\n"), "$2 -5 :-4 $2 -4 ");
    assert_eq!(subject.say("GET a\r\nGET \"\"\r\n"), "$2 -4 $-1 ");
    subject.send(gets);
    subject.answer(Some(ErrorCode::Overloaded));
    assert_eq!(subject.take(), "-UNAVAILABLE the server is overloaded; try again\r\n".repeat(3));
}

#[test]
fn a_command_may_come_in_any_pieces() {
    let commands = b"*2\r\n$4\r\nINCR\r\n$1\r\na\r\n*3\r\n$6\r\nINCRBY\r\n$1\r\na\r\n$1\r\n5\r\nget a\r\n";
    for cut in 0..commands.len() {
        let mut subject = Subject::new();
        let replies = subject.ask(&commands[..cut]) + &subject.ask(&commands[cut..]);
        assert_eq!(replies, ":1\r\n:6\r\n$1\r\n6\r\n", "cut at {cut}");
    }
}

/// While the first command waits, neither long replies nor many short ones pile up behind it.
#[test]
fn a_pipeline_holds_little_memory() {
    for command in ["command docs\n", "dkc.top 10000\n", "info\n"] {
        let mut subject = Subject::new();
        subject.send(format!("incr a\n{}", command.repeat(100)));
        assert_eq!(subject.requests.len(), 1, "{command}");
        subject.answer(None);
        let (_, next) =
            subject.session.next(subject.now, &[], &mut subject.view, &mut subject.scratch, &mut subject.written);
        assert!(subject.written.len() < 30_000, "one at a time: {command} {next:?}");
    }
    let mut subject = Subject::new();
    subject.send(format!("incr a\n{}", "x\n".repeat(REPLY_BYTES_AHEAD_MAX / 10)));
    assert!(subject.session.commands() < REPLY_BYTES_AHEAD_MAX as u64 / 20);
    assert_eq!(subject.ask("").lines().count(), 1 + REPLY_BYTES_AHEAD_MAX / 10);
}

#[test]
fn an_oversized_command_gets_one_error_and_is_never_held() {
    for (command, limit) in [
        (array(&format!("MGET{}", " user:00000000000000000001".repeat(40_000))), COMMAND_BYTES_MAX),
        (array(&format!("MGET{}", " ".repeat(200_000))), COMMAND_BYTES_MAX),
        (array(&format!("MGET {}", "k".repeat(3 * COMMAND_BYTES_MAX))), COMMAND_BYTES_MAX),
        (format!("MGET{}\r\n", " a".repeat(2 * INLINE_BYTES_MAX)), INLINE_BYTES_MAX),
    ] {
        let (mut subject, mut replies) = (Subject::new(), String::new());
        for slice in format!("incr hits\n{command}incr after\n").as_bytes().chunks(50_001) {
            replies += &subject.ask(slice);
            assert!(subject.unread.len() <= limit);
        }
        let [":1", error, ":1"] = replies.lines().collect::<Vec<_>>()[..] else { panic!("{replies}") };
        assert!(error.starts_with("-ERR") && error.contains(&limit.to_string()) && !subject.is_closed, "{error}");
        assert_eq!(subject.session.take_refused(), ["mget"]);
    }
}

#[test]
fn a_bad_line_does_not_end_a_mass_insertion() {
    for bad in ["INCRBY a 1.5", "INCRBY \"q\"5", "nonsense", "HSET a f 1", "GET / HTTP/1.1", "\u{1}\u{2}"] {
        let mut subject = Subject::new();
        let replies = subject.ask(format!("INCR a\n{bad}\nINCR \"caf\\xc3\\xa9\"\n"));
        assert!(replies.starts_with(":1\r\n-") && replies.ends_with("\r\n:1\r\n") && !subject.is_closed, "{replies}");
        assert_eq!(subject.counts.keys().collect::<Vec<_>>(), [&b"a"[..], "café".as_bytes()]);
    }
    let first_lines = ["ZINCRBY protocols 1 HTTP/1.1\n", "ZSCORE protocols HTTP/1.1\n", "SET a 0\n"];
    assert!(first_lines.iter().all(|line| Subject::new().ask(format!("{line}INCR a\n")).ends_with(":1\r\n")));
}

#[test]
fn an_http_request_is_refused_and_its_body_is_not_executed() {
    let long = format!("POST /{} HTTP/1.1\r\n", "a".repeat(INLINE_BYTES_MAX));
    for start in
        ["POST / HTTP/1.1\r\n", "DEL /a HTTP/1.1\r\n", "POST /' HTTP/1.1\r\n", &long, "PUT /'\r\nhost: it's\r\n"]
    {
        let mut subject = Subject::new();
        let reply = subject.ask(format!("{start}\r\nINCR a\r\n"));
        assert!(subject.is_closed && subject.writes == 0 && reply.contains("HTTP/1.1 400"), "{reply}");
    }
}

#[test]
fn the_connection_closes_after_sending_its_pending_replies() {
    for (end, farewell) in [("*1\r\n:5\r\n", "the commands from here on were not applied "), ("QUIT\r\n", "+OK ")] {
        let mut subject = Subject::new();
        subject.send(format!("incr a\nget a\nincr a\n{end}incr a\n"));
        assert!(!subject.is_closed);
        let replies = subject.say("");
        assert!(replies.starts_with(":1 $1 1 :2 ") && replies.ends_with(farewell), "{replies}");
        assert!(subject.is_closed && subject.counts[&b"a"[..]] == 2);
    }
}

#[test]
fn the_parser_is_not_called_before_a_large_command_is_whole() {
    let check = || {
        let array = format!("*3001\r\n$4\r\nMGET\r\n{}", "$9\r\n123456789\r\n".repeat(3_000));
        for command in [array, format!("MGET {}\r\n", "key ".repeat(9_000))] {
            let mut session = crate::Session::new(1);
            for end in (5_000..command.len()).step_by(7).chain([command.len() - 1, command.len()]) {
                session.search_end(&command.as_bytes()[..end]);
                assert_eq!(session.can_read(&command.as_bytes()[..end]), end == command.len());
            }
        }
    };
    check();
    dkc_testkit::mutant::assert_caught("partial-commands-parsed-again", check);
}
