//! Expiry, `SET` and transactions. The replies are those of Redis 8.8.

use super::{START, Subject, array, named, talk};
use crate::Session;
use crate::prepare::{LARGE_TRANSACTIONS_MAX, TRANSACTION_COMMANDS_MAX};
use dkc_types::error::ErrorCode;
use dkc_types::limits::KEY_BYTES_MAX;

/// Each line is a command and its reply. They run on one connection.
fn check(dialog: &str) {
    let (commands, expected): (Vec<&str>, Vec<&str>) =
        dialog.trim().lines().map(|line| line.trim().split_once(" => ").expect("a command and its reply")).unzip();
    for ((command, expected), reply) in commands.iter().zip(expected).zip(talk(&commands)) {
        assert_eq!(reply.trim_end(), expected, "{command}");
    }
}

#[test]
fn expire_compares_deadlines() {
    check(
        "
        EXPIRE k 10 => :0
        TTL k => :-2
        INCR k => :1
        TTL k => :-1
        EXPIRE k 10 XX => :0
        EXPIRE k 10 GT => :0
        EXPIRE k 10 LT XX => :0
        EXPIRE k 10 LT => :1
        EXPIRE k 20 NX => :0
        EXPIRE k 10 GT => :0
        PEXPIRE k 10499 GT => :1
        TTL k => :10
        PEXPIREAT k 1800000010500 LT => :0
        PEXPIREAT k 1800000010500 GT => :1
        TTL k => :11
        PTTL k => :10500
        EXPIRETIME k => :1800000011
        INCR k => :2
        PEXPIRETIME k => :1800000010500
        PERSIST k => :1
        PERSIST k => :0
        EXPIREAT k 1800000000 => :1
        EXISTS k => :0
        INCR k => :1
        EXPIRE k -1 => :1
        GET k => $-1
        EXPIRE k x NX XX => -ERR NX and XX, GT or LT options at the same time are not compatible
        EXPIRE k 9223370399119966 => -ERR invalid expire time in 'expire' command
        EXPIRE k 010 => -ERR value is not an integer or out of range",
    );
}

#[test]
fn set_and_its_relatives_clear_or_keep_the_deadline() {
    check(
        "
        SET k 1 XX => $-1
        SET k 1 NX EX 60 => +OK
        SET k 2 NX GET => $1 1
        SET k 3 KEEPTTL GET => $1 1
        TTL k => :60
        GETSET k 4 => $1 3
        TTL k => :-1
        SETNX k 5 => :0
        PSETEX k 1500 -9223372036854775808 => +OK
        GETEX k EX 9 => $20 -9223372036854775808
        TTL k => :9
        GETEX k EX 0 => -ERR invalid expire time in 'getex' command
        GETDEL k => $20 -9223372036854775808
        GETEX k EX 0 => $-1
        SET k 1 EXAT 5 => +OK
        DBSIZE => :0
        SET k 1 EX 0 => -ERR invalid expire time in 'set' command
        SET k 1 EX 1 KEEPTTL => -ERR syntax error",
    );
}

#[test]
fn set_takes_only_what_get_returns() {
    for value in ["007", "-0", "+1", "1.0", "' 1'", "''", "9223372036854775808", "text"] {
        let said = talk(&[&format!("SET k {value}"), "EXISTS k"]);
        assert!(
            said[0].starts_with("-UNSUPPORTED values are 64-bit integers") && said[1] == ":0 ",
            "{value}: {said:?}"
        );
    }
}

#[test]
fn increx_renews_the_deadline_only_if_it_counts() {
    check(
        "
        INCREX k UBOUND 0 EX 60 => *2 :0 :0
        EXISTS k => :0
        INCREX k UBOUND 2 EX 60 ENX => *2 :1 :1
        INCREX k UBOUND 2 EX 50 ENX => *2 :2 :1
        INCREX k UBOUND 2 EX 40 => *2 :2 :0
        TTL k => :60
        INCREX k UBOUND 1 EX 30 SATURATE => *2 :1 :-1
        TTL k => :30
        INCREX k LBOUND 10 => *2 :1 :0
        INCREX k PERSIST => *2 :2 :1
        TTL k => :-1
        SET k 9223372036854775807 => +OK
        INCREX k => *2 :9223372036854775807 :0
        INCREX k UBOUND -5 SATURATE => -ERR applied increment would overflow
        INCREX k ENX => -ERR ENX flag requires an expiration",
    );
}

#[test]
fn a_window_ends_at_its_deadline() {
    let mut subject = Subject::new();
    let attempts = "INCREX k UBOUND 1 PX 500 ENX\n".repeat(2);
    assert_eq!(subject.say(&attempts), "*2 :1 :1 *2 :1 :0 ");
    assert!(subject.ask("INFO keyspace\n").contains("keys=1,expires=1,"));
    subject.time.0 = START.0 + 499;
    assert_eq!(subject.say(attempts.clone() + "PTTL k\n"), "*2 :1 :0 *2 :1 :0 :1 ");
    subject.time.0 = START.0 + 500;
    assert_eq!(subject.say(attempts + "PTTL k\n"), "*2 :1 :1 *2 :1 :0 :500 ");
}

#[test]
fn writes_of_all_kinds_share_one_request() {
    let mut subject = Subject::new();
    let commands = "INCRBY k 2\nEXPIRE k 9\nSET k 7 KEEPTTL\nDECR k\nINCREX k UBOUND 6\nEVAL \"return redis.call('incr', \
                    'k')\" 0\nMULTI\nINCR k\nTTL k\nEXEC\nDEL j\nGETDEL k\n";
    assert_eq!(subject.say(commands), ":2 :1 +OK :6 *2 :6 :0 :7 +OK +QUEUED +QUEUED *2 :8 :9 :0 $1 8 ");
    assert_eq!(subject.batches, [10]);
}

#[test]
fn reads_stay_out_of_the_log() {
    let mut subject = Subject::new();
    subject.ask("SET k 5 EX 9\n");
    let reads = "TTL k\nMULTI\nGET k\nPING\nPTTL k\nEXEC\nEVAL \"return redis.call('get', KEYS[1]) + 1\" 1 k\n";
    assert_eq!(subject.say(reads), ":9 +OK +QUEUED +QUEUED +QUEUED *3 $1 5 +PONG :9000 :6 ");
    assert_eq!(subject.writes, 1);
}

#[test]
fn expiry_of_a_sorted_set_is_an_error() {
    let mut subject = Subject::new();
    let replies = subject.ask("ZINCRBY top 1 a\nEXPIRE top 60\nTTL top\nMULTI\nDEL top\nEXEC\n");
    assert_eq!(replies.matches("--every").count(), 3, "{replies}");
    assert_eq!(
        subject.say("ZCARD top\nINCR top\nEXPIRE top 60\n"),
        ":1 :1 :1 ",
        "a counter with that name comes first"
    );
    subject.create(named("other"));
    assert_eq!(subject.say("EXPIRE missing 60\n"), ":0 ");
    assert_eq!(subject.view.namespaces.len(), 1, "a missing key needs no lookup");
}

#[test]
fn nobody_sees_a_part_of_a_transaction() {
    let mut subject = Subject::new();
    subject.send("MULTI\nGET k\nINCR k\nGET k\nINCRBY k x\nEXPIRE k 60\nEXEC\n");
    while !subject.requests.is_empty() {
        subject.answer(None);
        assert_eq!(subject.counts.len(), subject.deadlines.len(), "the key has no deadline");
        subject.run();
    }
    assert!(subject.say("").ends_with("+QUEUED *5 $-1 :1 $1 1 -ERR value is not an integer or out of range :1 "));
    assert_eq!(subject.batches, [5], "no other client can write between its commands");
}

#[test]
fn a_transaction_in_pieces_is_noticed() {
    dkc_testkit::mutant::assert_caught("transactions-sent-in-pieces", nobody_sees_a_part_of_a_transaction);
}

#[test]
fn a_transaction_with_a_refused_command_applies_nothing() {
    for (commands, error) in [
        ("INCR b\n".to_owned(), "only one key; send a pipeline without MULTI (redis-py: pipeline(transaction=False))"),
        ("DEL a b\n".into(), "only one key"),
        ("EVAL \"return redis.call('incr', 'b')\" 0\n".into(), "only one key"),
        ("ZINCRBY a 1 m\n".into(), "on one member of a sorted set"),
        ("ZREVRANK a m\n".into(), "ZREVRANK in MULTI"),
        ("HINCRBY a f 1\n".into(), "there are no hashes"),
        ("SET a text\n".into(), "64-bit integers"),
        ("GET\n".into(), "previous errors."),
        ("INCR \"a\n".into(), "previous errors."),
        ("INCR a\n".repeat(TRANSACTION_COMMANDS_MAX - 1) + "GET a\n", "too large"),
    ] {
        let mut subject = Subject::new();
        let replies = subject.ask(format!("MULTI\nINCR a\n{commands}INCR a\nEXEC\n"));
        let last = replies.lines().last().unwrap();
        assert!(last.starts_with("-EXECABORT") && last.contains(error) && subject.writes == 0, "{last}");
        assert_eq!(subject.say("MULTI\nINCR a\nDISCARD\nMULTI\nEXEC\nINCR b\n"), "+OK +QUEUED +OK +OK *0 :1 ");
    }
}

#[test]
fn a_transaction_is_never_cut_where_a_request_is_full() {
    let key = "k".repeat(KEY_BYTES_MAX);
    let transaction = |commands| format!("MULTI\n{}EXEC\n", array(&format!("INCR {key}")).repeat(commands));
    let mut subject = Subject::new();
    assert!(subject.ask(transaction(600).repeat(2)).ends_with(":1200\r\n"));
    assert_eq!(subject.batches, [600, 600]);
    assert!(subject.ask(transaction(1_000)).lines().last().unwrap().contains("too large"));
}

#[test]
fn a_transaction_without_an_answer_has_one_error() {
    for (code, error) in [
        (ErrorCode::Unknown, "-UNKNOWN no reply arrived, so the command may have been applied"),
        (ErrorCode::MemoryFull, "-OOM"),
    ] {
        let mut subject = Subject::new();
        subject.failing_key = Some((b"a", code));
        let replies = subject.ask("MULTI\nINCR a\nEXPIRE a 1\nEXEC\nSET b 1\n");
        assert!(
            matches!(replies.lines().collect::<Vec<_>>()[3..], [exec, "+OK"] if exec.starts_with(error)),
            "{replies}"
        );
    }
}

#[test]
fn with_full_memory_a_pipeline_still_deletes_and_expires() {
    let mut subject = Subject::new();
    subject.ask("INCR a\nINCR b\n");
    subject.is_full = true;
    let replies = subject.ask("INCR new\nEXPIRE a 60\nDEL b\nEXPIRE b 60\n");
    assert!(replies.starts_with("-OOM") && replies.ends_with("\r\n:1\r\n:1\r\n:0\r\n"), "{replies}");
    assert_eq!((subject.counts.len(), subject.deadlines.len()), (1, 1));
    subject.failing_key = Some((b"a", ErrorCode::DiskFull));
    let before = subject.writes;
    assert!(subject.ask("EXPIRE a 9\n").starts_with("-MISCONF") && subject.writes == before + 2, "one retry");
}

#[test]
fn a_store_has_few_large_transactions_open() {
    let large = format!("MULTI\n{}", array(&format!("ECHO {}", "x".repeat(40_000))));
    let (mut subject, mut others) = (Subject::new(), Vec::new());
    for _ in 0..LARGE_TRANSACTIONS_MAX {
        assert_eq!(subject.say(&large), "+OK +QUEUED ");
        others.push(std::mem::replace(&mut subject.session, Session::new(8)));
    }
    assert!(subject.say(&large).starts_with("+OK -UNAVAILABLE too many large transactions"));
    assert!(subject.session.take_refused().is_empty(), "the error is transient");
    assert!(subject.say("EXEC\n").starts_with("-EXECABORT"));
    assert_eq!(subject.say("MULTI\nINCR a\nEXEC\n"), "+OK +QUEUED *1 :1 ", "small ones go on");
    others.pop();
    for _ in 0..2 {
        assert_eq!(subject.say(large.clone() + "DISCARD\n"), "+OK +QUEUED +OK ");
    }
}
