//! Metered namespaces with real processes: linked calls through kills and a split, the Redis protocol, permissions, a
//! full memory, and upgrades.

mod prepaid;
mod redis_rules;
mod workers;

use std::io::{Read, Write};
use std::time::UNIX_EPOCH;

use crate::admin::samples;
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::redis_client::{RedisClient, array};
use crate::harness::server::{ReservedAddress, Server, assert_refused, await_that, run_dkc, stdout};

/// Its periods are long, so that none ends during a test.
const CREATE: &str = "namespace create tokens --metered --every 366d --max 100";

fn now() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_secs()
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Sends the commands in one pipeline, in which each sees the effects of those before it. `now` stands for the time. Each
/// has its whole reply, or a part of its error.
#[track_caller]
fn check_pipeline(redis: &mut RedisClient<impl Read + Write>, steps: &[(&str, &str)]) {
    let time = now().to_string();
    let commands = Vec::from_iter(steps.iter().map(|(command, _)| array(command.replace("now", &time).split(' '))));
    for (reply, (command, expected)) in redis.pipeline(&commands).iter().zip(steps) {
        let is_error = !expected.starts_with([':', '*', '$', '+']);
        let is_expected = if is_error { reply.starts_with('-') && reply.contains(expected) } else { reply == expected };
        assert!(is_expected, "{command}: {reply}");
    }
}

#[test]
fn redis_clients_set_limits_and_link_keys() {
    let (folder, admin) = (tempfile::tempdir().unwrap(), ReservedAddress::new());
    let admin = admin.address.to_string();
    let server = Server::start(folder.path(), &["--admin-listen", &admin]);
    stdout(&run_dkc(&server, &words(CREATE)));
    let steps = [
        ("ZADD tokens:limits 700 acme 650 acme/red", ":2"),
        ("DKC.INCR acme 500 ID pay IN tokens:topups AT now", "*2 :500 :1"),
        ("DKC.RESERVE acme 600 ALSO acme/red ID r TTL 300 IN tokens AT now", "*3 :0 :600 $4 held"),
        ("DKC.RESERVE acme 51 ALSO acme/red ID s TTL 300 IN tokens AT now", "key 'acme/red': adding 51 to 0, with 600"),
        ("DKC.RESERVE acme 51 ID s TTL 300 IN tokens AT now", "*3 :0 :651 $4 held"),
        ("DKC.RELEASE acme/ann ALSO acme ID s IN tokens AT now", ":1"),
        ("DKC.SETTLE acme 412 ALSO acme/red ID r IN tokens AT now", "*2 :412 :1"),
        ("DKC.SETTLE acme 412 ALSO acme/red ID r IN tokens AT now", "*2 :412 :0"),
        ("DKC.INCR globex 101 ID e IN tokens AT now", "would exceed 100"),
        ("DKC.INCR acme 789 ID e IN tokens AT now", "would exceed 1200"),
        ("DKC.INCR acme/red 239 ALSO acme ID i IN tokens AT now", "would exceed 650"),
        ("ZINCRBY tokens 101 globex", "would exceed 100"),
        ("ZADD tokens:limits 651 acme/red", ":0"),
        ("ZINCRBY tokens:limits 1 acme/red", "can only be set or deleted"),
        ("DKC.INCR acme/red 239 ALSO acme ID j IN tokens AT now", "*2 :651 :1"),
        ("DKC.LOOKUP acme IN tokens", "*4 :651 :0 $7 unknown :1200"),
        ("DKC.LOOKUP acme/ann IN tokens", "*4 :0 :0 $7 unknown $-1"),
        ("ZREM tokens:limits acme", ":1"),
        ("DKC.LOOKUP acme IN tokens", "*4 :651 :0 $7 unknown :600"),
        ("DEL tokens:limits", "DEL does not delete"),
        ("DKC.INCR acme 1 ALSO globex ID f IN tokens AT now", "same text before"),
        ("DKC.LOOKUP acme ALSO acme/red IN tokens", "syntax error"),
        ("DKC.INCR a 1 ID f", "*2 :1 :1"),
        ("DKC.INCR a 1 ALSO a/b ID g", "only a metered namespace"),
        ("DKC.INCR a 1 ID h", "*2 :2 :1"),
    ];

    check_pipeline(&mut RedisClient::connect(&server.address), &steps);

    for _ in 0..2 {
        let correct = format!("-n tokens correct acme -1 --also acme/red --id t --at {}", time_now());
        stdout(&run_dkc(&server, &words(&correct)));
    }
    let total = |name| samples(&admin, name).into_iter().sum::<f64>();
    assert_eq!([total("dkc_limit_refusals_total"), total("dkc_corrections_total")], [5.0, 1.0]);
}

#[test]
fn only_a_user_with_bill_changes_limits_and_it_removes_no_namespace() {
    let cluster = Cluster::with_login(Setup { flags: &["--member", "--tls=always"], ..Setup::default() });
    stdout(&cluster.dkc(&words("namespace create tokens --metered --every month --max 100 --id-ttl 35d")));
    for (user, pattern) in [("increment", "tokens*"), ("count", "tokens*"), ("bill", "tokens")] {
        cluster.save(user, &cluster.dkc(&["user", "create", user, "--may", user, "--namespace", pattern]));
    }
    let run = |user, line: &str| cluster.dkc_as(user, &words(&line.replace("NOW", &time_now())));

    stdout(&run("increment", "-n tokens reserve acme 90 --also acme/red --id r --ttl 1h --at NOW"));
    let release =
        format!("-n tokens release acme --handle {}", &stdout(&run("increment", "-n tokens holds acme"))[..12]);
    assert_refused(&run("increment", &release), "`count`");
    assert_eq!(stdout(&run("count", &release)), "released\n");
    assert_eq!(stdout(&run("increment", "-n tokens settle acme 150 --also acme/red --id r --at NOW")), "150\n");

    for line in [
        "-n tokens:limits set acme 700",
        "-n tokens:topups incr acme 5 --id pay --at NOW",
        "-n tokens correct acme -7 --also acme/red --id ticket-81 --at NOW",
        "namespace close tokens --through 40d",
        "-n tokens erase acme/red",
        "-n tokens:limits delete acme",
    ] {
        assert_refused(&run("increment", line), "does not have");
        assert_refused(&run("count", line), "`bill`");
        stdout(&run("bill", line));
    }
    for change in ["reopen tokens --all", "clear tokens", "drop tokens", "set tokens --max 5"] {
        assert_refused(&run("bill", &format!("namespace {change}")), "`manage`");
    }
    assert_eq!(stdout(&run("count", "-n tokens usage")), "acme\t143\t0\t105\n");

    let logs = || String::from_iter((0..cluster.len()).filter_map(|node| Some(cluster.node(node)?.log())));
    await_that("both are audited", || {
        let logs = logs();
        let has = |parts: &[&str]| logs.lines().any(|line| parts.iter().all(|part| line.contains(part)));
        has(&["bill", "correct", "period", "ticket-81", "amount -7", "acme/red"]) && has(&["bill", "erase in"])
    });
}

/// The present time as `--at` takes it.
fn time_now() -> String {
    jiff::Timestamp::from_second(now().cast_signed()).unwrap().to_string()
}

#[test]
fn a_full_quota_refuses_new_calls_whole_and_lets_the_others_end() {
    let flags = &["--member", "--memory-max=64MiB"];
    let cluster = Cluster::start(Setup { flags, shards: 1, ..Setup::default() });
    let dkc = |line: &str| run_dkc(cluster.node(0).unwrap(), &words(line));
    stdout(&dkc(CREATE));
    stdout(&dkc("-n tokens:limits set acme 700"));
    let (mut redis, now) = (RedisClient::connect(&cluster.node(0).unwrap().address), now());
    let call = |command: &str, id: &str| format!("DKC.{command} ID {id} IN tokens AT {now}");
    assert!(redis.ask(&call("RESERVE acme 600 ALSO acme/red TTL 3600", "live")).ends_with("held"));

    let key = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&key, cluster.operator_key().to_string()).unwrap();
    stdout(&dkc(&format!("cluster set --memory-quota tokens=2MiB --operator-key {}", key.path().display())));
    let mut events = (0..).map(|number| array(call(&format!("INCR c{number} 1"), "e").split(' ')));
    await_that("the quota is reached", || {
        redis.pipeline(&Vec::from_iter(events.by_ref().take(2_000))).iter().all(|reply| reply.starts_with("-OOM"))
    });

    assert!(redis.ask(&call("RESERVE acme 1 ALSO acme/ann TTL 3600", "new")).starts_with("-OOM"));
    assert!(redis.ask("ZADD tokens:limits 5 globex").starts_with("-OOM"));
    stdout(&dkc("-n tokens:limits set acme 800 --timeout 5"));
    assert_eq!(redis.ask(&call("SETTLE acme 412 ALSO acme/red", "live")), "*2 :412 :1");
    assert_eq!(stdout(&dkc("-n tokens usage --prefix acme")), "acme\t412\t0\t800\nacme/red\t412\t0\tnone\n");
}

#[test]
fn the_rules_for_sub_keys_and_prepaid_credit_begin_when_the_upgrade_is_finalized() {
    let folder = crate::released::unpack(&format!("{}/one.tar.gz", crate::released::FIRST));
    let server = Server::start(folder.path(), &[]);
    let dkc = |line: &str| run_dkc(&server, &words(line));
    let (prepaid, lone) = ("namespace create credit --metered", "-n tokens incr acme/red 5");
    stdout(&dkc(CREATE));
    assert_eq!(stdout(&dkc(lone)), "5\n");
    assert_refused(&dkc(prepaid), "finalize");

    stdout(&dkc("cluster finalize"));
    assert_refused(&dkc(lone), "link both keys");
    stdout(&dkc(prepaid));
}
