//! The rules for writes in a metered namespace, through the Redis protocol.

use super::{CREATE, check_pipeline, now, words};
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::redis_client::{RedisClient, array};
use crate::harness::server::{Server, run_dkc, stdout};
use crate::harness::tls::{Keys, TlsStream};

const LINK_BOTH: &str = "-ERR a write that raises GROUP/... in a metered namespace must name GROUP too; link both";
const REPEAT_ALL: &str = "repeat all keys of the reserve";

#[test]
fn commands_with_a_namespace_obey_the_rules() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &[]);
    stdout(&run_dkc(&server, &words(CREATE)));
    let late = |command: &str| format!("{command} IN tokens AT {}", now() - 366 * 86_400);
    let steps = [
        // A sub-key rises only together with the key of its group.
        ("ZINCRBY tokens 5000 acme/red", LINK_BOTH),
        ("ZADD tokens 5 acme/red", LINK_BOTH),
        ("ZADD tokens INCR 5 acme/red", LINK_BOTH),
        ("DKC.INCR acme/red 5 ID a IN tokens AT now", LINK_BOTH),
        ("DKC.RESERVE acme/red 5 ID a TTL 300 IN tokens AT now", LINK_BOTH),
        ("DKC.INCR acme 5 ALSO acme/red ID a IN tokens AT now", "*2 :5 :1"),
        ("ZINCRBY tokens -1 acme/red", "$1 4"),
        // A call is one unit.
        ("DKC.RESERVE acme 90 ALSO acme/red ID r TTL 300 IN tokens AT now", "*3 :5 :90 $4 held"),
        ("DKC.SETTLE acme 60 ID r IN tokens AT now", REPEAT_ALL),
        ("DKC.INCR acme 60 ID r IN tokens AT now", REPEAT_ALL),
        ("DKC.RELEASE acme ID r IN tokens AT now", REPEAT_ALL),
        ("DKC.SETTLE acme 60 ALSO acme/red ID r IN tokens AT now", "*2 :65 :1"),
        ("DKC.SETTLE acme 60 ALSO acme/ann ID r IN tokens AT now", "*2 :65 :0"),
        // An error names the limit that has applied, and ends with fields.
        ("ZADD tokens:limits 700 acme 10 acme/user:*", ":2"),
        ("DKC.INCR acme 800 UBOUND 1000 ID b IN tokens AT now", "; count=65 held=0 limit=700 key=acme"),
        ("DKC.INCR acme 800 UBOUND 600 ID c IN tokens AT now", "; count=65 held=0 limit=600 key=acme"),
        ("DKC.INCR acme 11 ALSO acme/user:7 ID d IN tokens AT now", "; count=0 held=0 limit=10 key=acme/user:7"),
        // A limit of 0 blocks, except for late events.
        ("DKC.INCR acme 500 ID pay IN tokens:topups AT now", "*2 :500 :1"),
        ("ZADD tokens:limits -1 acme", "cannot be negative"),
        ("ZADD tokens:limits 5 acme/*", "GROUP/KIND:*"),
        ("ZADD tokens:limits 0 acme", ":0"),
        ("ZINCRBY tokens 1 acme", "would exceed 0"),
        (&late("DKC.INCR acme 900 ID e"), "*2 :900 :1"),
        (&late("DKC.INCR acme 1 UBOUND 900 ID f"), "limit=900 key=acme"),
        (&late("DKC.RESERVE acme 1 ID g TTL 300"), "limit=0 key=acme"),
    ];
    let mut redis = RedisClient::connect(&server.address);
    check_pipeline(&mut redis, &steps);

    // The refusal of one command must not hide that the next one was applied.
    let transaction = ["MULTI", "ZINCRBY tokens 1 acme/red", "ZINCRBY tokens -4 acme/red", "EXEC"];
    let replies = redis.pipeline(&transaction.map(|command| array(command.split(' '))));
    assert!(replies[3].starts_with(&format!("*2 {LINK_BOTH}")) && replies[3].ends_with(" $2 60"), "{replies:?}");
}

#[test]
fn strings_and_scripts_in_a_home_namespace_obey_the_rules() {
    let cluster = Cluster::with_login(Setup { flags: &["--member", "--tls=always"], ..Setup::default() });
    let log_in = |home: &str, settings: &str| {
        stdout(&cluster.dkc(&words(&format!("namespace create {home} {settings}"))));
        cluster.save(home, &cluster.dkc(&["user", "create", home, "--may", "count", "--namespace", home]));
        let connector = Keys::of(&cluster.data_dir(0)).connector;
        let mut redis = RedisClient::over(TlsStream::connect(&cluster.endpoints()[0], &connector));
        assert_eq!(redis.ask(&format!("AUTH {}", cluster.credentials(home).token.unwrap())), "+OK");
        redis
    };

    let mut credit = log_in("credit", "--metered --max 100");
    let steps = [
        ("INCR acme/red", LINK_BOTH),
        ("SET acme/red 5", LINK_BOTH),
        ("INCREX acme/red UBOUND 5", LINK_BOTH),
        ("EVAL return(redis.call('INCRBY',KEYS[1],5)) 1 acme/red", LINK_BOTH),
        ("INCREX acme UBOUND 5 EX 60", "cannot have TTLs"),
        ("CL.THROTTLE acme 4 1 600", "token buckets"),
        ("INCRBY acme 100", ":100"),
        ("INCREX acme UBOUND 1000", "may not go above 100"),
    ];
    check_pipeline(&mut credit, &steps);
    let transaction = ["MULTI", "INCR acme/red", "DECR acme/red", "EXEC"];
    let replies = credit.pipeline(&transaction.map(|command| array(command.split(' '))));
    assert!(replies[3].starts_with(&format!("*2 {LINK_BOTH}")) && replies[3].ends_with(" :-1"), "{replies:?}");

    // A refusal starts no window.
    let mut logins = log_in("logins", "--max 5");
    let steps = [
        ("SET ban 5", "+OK"),
        ("INCREX ban UBOUND 5 EX 2 ENX", "*2 :5 :0"),
        ("INCREX ban EX 2 ENX", "may not go above 5; the key has no TTL"),
        ("TTL ban", ":-1"),
        ("EXPIRE ban 3600", ":1"),
    ];
    check_pipeline(&mut logins, &steps);
    assert!(logins.ask("INCREX ban EX 2 ENX").ends_with("may not go above 5"));
}
