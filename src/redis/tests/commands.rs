//! What single commands do and reply.

use super::{Subject, array, named, talk};
use crate::{command_table, unsupported};
use dkc_types::limits::{CLIENT_NAME_BYTES_MAX, KEY_BYTES_MAX};
use dkc_types::namespace::{Namespace, Periods};
use dkc_types::update::Bounds;

#[test]
fn counts_are_what_redis_would_answer() {
    let said = talk(&[
        "incr hello",
        "INCRBY hello 41",
        "decr hello",
        "decrby hello -2",
        "get hello",
        "get nothing",
        "mget hello nothing hello",
        "exists hello hello nothing",
        "dbsize",
        "incrby hello 9223372036854775807",
        "dkc.top 5",
        "del hello nothing",
        "get hello",
    ]);
    let expected = [
        ":1 ",
        ":42 ",
        ":41 ",
        ":43 ",
        "$2 43 ",
        "$-1 ",
        "*3 $2 43 $-1 $2 43 ",
        ":2 ",
        ":1 ",
        "-ERR increment or decrement would overflow ",
        "*2 $5 hello :43 ",
        ":1 ",
        "$-1 ",
    ];
    assert_eq!(said, expected);
}

/// What `redis-server` 7 answers to the same commands.
#[test]
fn sorted_sets_are_namespaces() {
    let said = talk(&[
        "zscore views a",
        "zrevrange views 0 -1",
        "zincrby views 2 a",
        "zincrby views 3.0 b",
        "zincrby views 2 c",
        "zincrby other -1 a",
        "zscore views a",
        "zmscore views a nothing",
        "zrevrange views 0 9 withscores",
        "zrevrange views 1 1",
        "zrange views -2 -1 rev",
        "zrevrange views 3 9",
        "zcard views",
        "zrem views a nothing",
        "zcard views",
        "zcard nothing",
        "get a",
    ]);
    let expected = [
        "$-1 ",
        "*0 ",
        "$1 2 ",
        "$1 3 ",
        "$1 2 ",
        "$2 -1 ",
        "$1 2 ",
        "*2 $1 2 $-1 ",
        "*6 $1 b $1 3 $1 c $1 2 $1 a $1 2 ",
        "*1 $1 c ",
        "*2 $1 c $1 a ",
        "*0 ",
        ":3 ",
        ":1 ",
        ":2 ",
        ":0 ",
        "$-1 ",
    ];
    assert_eq!(said, expected);
}

#[test]
fn scores_are_floats_in_resp_3() {
    let said =
        talk(&["hello 3", "zincrby views 2 a", "zscore views a", "zrevrange views 0 0 withscores", "zscore b b"]);
    assert_eq!(said[1..], [",2 ", ",2 ", "*1 *2 $1 a ,2 ", "_ "]);
}

#[test]
fn increx_returns_the_new_count_and_the_applied_delta() {
    let said = talk(&[
        "increx stock byint 3 lbound 0",
        "increx stock byint -5 lbound 0",
        "increx stock byint -5 lbound 0 saturate",
        "increx stock",
        "increx stock byint 7 ubound 5 saturate",
    ]);
    assert_eq!(said, ["*2 :3 :3 ", "*2 :3 :0 ", "*2 :0 :-3 ", "*2 :1 :1 ", "*2 :5 :4 "]);
}

#[test]
fn another_database_counts_nothing() {
    let mut subject = Subject::new();
    assert!(subject.ask(array("SELECT 1")).starts_with("-ERR DB index"));
    assert!(subject.ask(array("INCR a")).starts_with("-ERR another database"));
    assert_eq!(subject.ask(array("SELECT 0")), "+OK\r\n");
    assert_eq!(subject.ask(array("INCR a")), ":1\r\n");
}

#[test]
fn the_handshake_commands_of_client_libraries_are_supported() {
    let said = talk(&[
        "hello 3 auth default any setname me",
        "client getname",
        "get nothing",
        "client setinfo lib-name redis-py",
        "client id",
        "config get save",
        "command docs nothing",
        "reset",
        "get nothing",
        "info server",
    ]);
    assert!(said[0].starts_with("%7 $6 server $5 redis $7 version $5 7.4.0") && said[0].contains("proto :3 $2 id :7"));
    assert_eq!(said[1..9], ["$2 me ", "_ ", "+OK ", ":7 ", "%1 $4 save $0  ", "%0 ", "+RESET ", "$-1 "]);
    assert!(said[9].contains("redis_version:7.4.0") && !said[9].contains("# Clients"));
    let said = talk(&["hello 4"]);
    assert!(said[0].starts_with("-NOPROTO"));
}

#[test]
fn commands_are_described() {
    let said = talk(&["command count", "command", "command info MGET nothing", "command docs get nothing"]);
    let count = command_table::COMMANDS.len();
    assert_eq!(said[0], format!(":{count} "));
    assert!(said[1].starts_with(&format!("*{count} *10 $4 incr :2 *1 +write :1 :1 :1 ")), "{}", said[1]);
    assert_eq!(said[2], "*2 *10 $4 mget :-2 *1 +readonly :1 :-1 :1 *0 *0 *0 *0 $-1 ");
    let key = "*6 $4 name $3 key $4 type $3 key $5 flags *0";
    assert_eq!(
        said[3],
        format!("*2 $3 get *6 $7 summary $16 Returns a count. $5 group $6 string $9 arguments *1 {key} ")
    );
    assert!(talk(&["hello 3", "command docs"])[1].starts_with(&format!("%{count} $4 incr %3 ")));
    assert!(talk(&["command getkeys get a"])[0].starts_with("-ERR COMMAND has"));
    assert!(talk(&["topk.add views a"])[0].contains("ZINCRBY and ZREVRANGE"));
}

#[test]
fn the_table_of_commands_agrees_with_the_parser() {
    for entry in command_table::COMMANDS {
        let said = |words: u64| talk(&[&format!("{}{}", entry.name, " 1".repeat(words as usize - 1))]).remove(0);
        let (words, wrong) = (entry.arity.unsigned_abs(), "-ERR wrong number");
        assert!(!said(words).starts_with(wrong), "{entry:?}");
        assert!(words == 1 || said(words - 1).starts_with("-ERR"), "{entry:?}");
        assert!(entry.arity < 0 || said(words + 1).starts_with(wrong), "{entry:?}");
    }
}

/// Some libraries turn `ERR` into `false`, so what is not offered has another first word.
#[test]
fn refusals_say_why_and_are_counted_by_name() {
    let mut subject = Subject::new();
    let long_name = format!("ZINCRBY {} 1 a", "x".repeat(129));
    for (command, name, refusal) in [
        ("PEXPIREAT a 9223372036854775807", "pexpireat", "UNSUPPORTED the expire time is more than 4,000 years ahead"),
        ("mset a 1", "mset", "UNSUPPORTED mset is not supported"),
        ("SET a 1 IFEQ 0", "set", "UNSUPPORTED SET does not compare"),
        ("EVAL while 0", "eval", "UNSUPPORTED the script was not run: line 1: `while`"),
        ("HINCRBY h f 1", "hincrby", "UNSUPPORTED HINCRBY is not supported: there are no hashes; use INCRBY key:field"),
        ("LPUSH l a", "lpush", "UNSUPPORTED"),
        ("ZPOPMAX views", "zpopmax", "UNSUPPORTED ZPOPMAX is not supported: sorted sets have ZINCRBY"),
        ("ZRANGE views + - BYLEX REV", "zrange", "UNSUPPORTED BYLEX is not supported"),
        ("INCREX a BYFLOAT 1.5", "increx", "UNSUPPORTED"),
        ("CLUSTER SLOTS", "cluster", "ERR CLUSTER is not supported"),
        ("CLIENT TRACKING on", "client", "ERR unknown subcommand"),
        ("secret-word", unsupported::UNKNOWN_NAME, "ERR unknown command"),
        ("INCRBY a 1.5", "incrby", "ERR value is not an integer"),
        ("INCREX a UBOUND 1 UBOUND 100", "increx", "ERR syntax error"),
        ("INCREX a SATURATE SATURATE", "increx", "ERR syntax error"),
        ("ZINCRBY views 0.5 a", "zincrby", "ERR scores are integers"),
        ("ZINCRBY views 9223372036854775808 a", "zincrby", "ERR scores are integers"),
        ("ZINCRBY views -9223372036854775809 a", "zincrby", "ERR scores are integers"),
        ("ZINCRBY views nan a", "zincrby", "ERR value is not a valid float"),
        ("ZCARD", "zcard", "ERR wrong number of arguments"),
        ("CLIENT SETNAME a\nb", "client", "ERR Client names cannot contain"),
        ("HELLO 3 SETNAME é", "hello", "ERR Client names cannot contain"),
        (&long_name, "zincrby", "ERR the name of a sorted set has from 1 to 128 bytes, not 129"),
    ] {
        let said = subject.ask(array(command));
        assert!(said.starts_with(&format!("-{refusal}")), "{command}: {said}");
        assert_eq!(subject.session.take_refused(), [name]);
    }
    assert!(subject.sets.is_empty() && subject.counts.is_empty());
}

#[test]
fn only_scores_may_be_written_in_other_ways() {
    let said = talk(&["incrby a 01", "incrby a 00", "incrby a -0"]);
    assert_eq!(said, ["-ERR value is not an integer or out of range "; 3]);
    let said = talk(&["incrby a 0", "zincrby s 1e17 m", "zincrby s 09007199254740993 n"]);
    assert_eq!(said, [":0 ", "$18 100000000000000000 ", "$16 9007199254740993 "]);
}

#[test]
fn keys_that_cannot_exist_are_missing() {
    let mut subject = Subject::new();
    subject.ask("incr a\nzincrby s 2 a\n");
    let long = "k".repeat(KEY_BYTES_MAX + 1);
    let said = subject.say(format!("mget '' a {long} a\nget ''\nexists {long} a\nzmscore s '' a\nzscore {long} a\n"));
    assert_eq!(said, "*4 $-1 $1 1 $-1 $1 1 $-1 :1 *2 $-1 $1 2 $-1 ");
    assert_eq!(subject.say(format!("del ''\nzrem s {long}\ndel '' a {long}\nzrem s '' a\n")), ":0 :0 :1 :1 ");
    assert!(subject.say("incr ''\n").starts_with("-ERR the key is empty"));
}

#[test]
fn a_long_client_name_is_cut() {
    let name = "n".repeat(CLIENT_NAME_BYTES_MAX);
    let said = talk(&[
        &format!("client setname {name}x"),
        "client getname",
        &format!("hello 2 setname x{name}"),
        "client getname",
    ]);
    assert_eq!(said[..2], ["+OK ".to_owned(), format!("$64 {name} ")]);
    assert_eq!(said[3], format!("$64 x{} ", &name[1..]));
}

#[test]
fn settings_are_found_by_patterns() {
    for (patterns, expected) in [
        ("*", "appendfsync appendonly databases maxmemory maxmemory-policy save timeout"),
        ("MAXMEMORY", "maxmemory"),
        ("maxmem* *only", "appendonly maxmemory maxmemory-policy"),
        ("sav? save", "save"),
        ("[r-t]*[^e]", "timeout"),
        ("*a*a*a* \\save", "databases save"),
        ("save? save?* [ [^ ave", ""),
    ] {
        let said = talk(&[&format!("config get {patterns}")]).remove(0);
        let names: Vec<&str> = said.split(' ').skip(2).step_by(4).collect();
        assert_eq!(names.join(" "), expected, "{patterns}");
    }
}

#[test]
fn info_has_several_sections_and_agrees_with_dbsize() {
    let said = talk(&["incr a", "zincrby s 1 b", "zincrby s 1 c", "info keyspace STATS commandstats", "info nothing"]);
    for field in ["db0:keys=1,", "total_commands_processed:9", "total_commands_refused:50", "cmdstat_expire:calls=0,"] {
        assert!(said[3].contains(field) && !said[3].contains("# Server"), "{}", said[3]);
    }
    assert_eq!(said[4], "$0  ");
}

/// Another node has changed it, and this node has not heard of that yet.
#[test]
fn a_set_is_looked_up_again_if_the_cached_metadata_is_stale() {
    for (command, expected) in [
        ("zscore views a", "$1 7 "),
        ("zincrby views 1 a", "$1 8 "),
        ("zrem views a b", ":1 "),
        ("zrevrange views 0 0", "*1 $1 a "),
        ("exists views", ":1 "),
        ("del views", ":1 "),
    ] {
        for was_known in [false, true] {
            let mut subject = Subject::new();
            if was_known {
                subject.ask("zincrby views 1 old\n");
                subject.sets.clear();
            }
            subject.create(named("views")).insert(b"a".to_vec(), 7);
            assert_eq!(subject.say(format!("{command}\n")), expected, "{command}");
        }
    }
}

#[test]
fn del_and_exists_see_sets() {
    let mut subject = Subject::new();
    subject
        .ask("zincrby s1 1 a\nzincrby s2 1 a\nzincrby empty 1 a\nzrem empty a\nincr c\nzincrby both 1 a\nincr both\n");
    assert_eq!(subject.say("exists s1 s1 c nothing empty both\n"), ":4 ");
    assert_eq!(subject.say("del empty\nunlink s1 c s2 s1 nothing\nexists s1 s2\n"), ":0 :3 :0 ");
    assert_eq!(subject.sets.len(), 1, "an empty set frees its place, too");
    assert_eq!(subject.say("del both both\nzcard both\ndel both\nzincrby both 5 a\n"), ":1 :1 :1 $1 5 ");
}

#[test]
fn del_refuses_a_set_with_settings_before_it_deletes_anything() {
    let limited = Namespace { bounds: Bounds::from(..=5), ..named("kept") };
    let daily = Namespace { periods: Some(Periods { seconds: 86_400, kept: 1 }), ..named("kept") };
    for namespace in [limited, daily] {
        let mut subject = Subject::new();
        subject.ask("incr c\n");
        subject.create(namespace);
        for command in ["del c kept\n", "del kept c\n", "del kept\n"] {
            assert!(subject.ask(command).starts_with("-ERR this is a sorted set"), "{command}");
        }
        assert_eq!(subject.say("incr kept\ndel c kept\n"), ":1 :2 ", "a counter of that name goes first");
        assert_eq!(subject.sets.len(), 1);
    }
}

#[test]
fn only_the_subscriptions_of_an_application_count_as_refusals() {
    for (channels, refusals) in [("__Booksleeve_MasterChanged", 0), ("news", 1), ("__Booksleeve_MasterChanged news", 1)]
    {
        let mut subject = Subject::new();
        assert!(subject.say(format!("SUBSCRIBE {channels}\n")).starts_with("-UNSUPPORTED SUBSCRIBE"));
        assert_eq!(subject.session.take_refused().len(), refusals, "{channels}");
    }
}
