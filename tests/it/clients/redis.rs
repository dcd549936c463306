//! The Redis protocol on real servers: log writes of pipelines, metrics, and partitions.

use dkc::client::blocking::Client;

use crate::admin::{get, samples};
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::proxy::LinkFault;
use crate::harness::redis_client::{RedisClient, array, repeated};
use crate::harness::server::{ReservedAddress, STORES, Server, TEST_TIMEOUT, await_that, run_dkc, stdout};
use crate::harness::time_zones::zone_or_utc;

/// The sum of all samples of a metric that begin like this.
fn metric(admin: &str, start: &str) -> u64 {
    let (_, metrics) = get(admin, "/metrics");
    let samples = metrics.lines().filter(|line| line.starts_with(start));
    samples.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

#[test]
fn a_mixed_pipeline_takes_one_log_write_for_ten_commands() {
    let (folder, admin) = (tempfile::tempdir().unwrap(), ReservedAddress::new());
    let admin = admin.address.to_string();
    let server = Server::start(folder.path(), &["--admin-listen", &admin]);
    let mut client = RedisClient::connect(&server.address);
    let session = client.ask("DKC.SESSION").split(' ').nth(1).expect("a token").to_owned();
    let every_kind = format!(
        "INCR a#, SET a# 1, INCRBY b# 2, INCRBY c# 1 IDMP {session} #, DECR d#, EXPIRE d# 1, DECRBY e# 2, \
         INCREX f# UBOUND #, GET a#, HINCRBY h f 1, MGET b# d#, EXISTS e# x#, DEL a#, UNLINK b# d#, ZINCRBY s 1 m#, \
         ZSCORE s m#, ZMSCORE s m# n#, ZREM s n#, ZCARD s, ZREVRANGE s 0 9, ZRANGE s 0 3 REV, DBSIZE, DKC.TOP 5, \
         DKC.TOP 5 LAST 60, INFO, CONFIG GET save, COMMAND COUNT, PING, ECHO #, SELECT 0, CLIENT ID, HELLO 2"
    );
    let writes_of_each_log = || {
        let counts = samples(&admin, "dkc_log_write_duration_seconds_count");
        Vec::from_iter(counts.into_iter().map(|count| count as u64))
    };
    for commands in [
        "INCR k#",
        "INCR k#, ZINCRBY s 1 m#",
        "ZINCRBY s 1 m#, ZINCRBY t 1 m#",
        "INCR k#, GET k#",
        "DEL k#",
        "INCREX k# UBOUND #",
        &every_kind,
    ] {
        let before = writes_of_each_log();
        let replies = client.pipeline(&repeated(commands, 2_000));
        let error = replies.iter().find(|reply| reply.starts_with('-') && !reply.starts_with("-UNSUPPORTED"));
        let writes =
            writes_of_each_log().iter().zip(before).map(|(after, before)| after - before).max().expect("a log");
        println!("{writes} log writes: {commands}");
        assert!(writes <= 200 && error.is_none(), "{writes} log writes, {error:?}: {commands}");
    }
}

#[test]
fn statistics_scripts_and_sets_are_those_of_the_whole_node() {
    let (folder, admin) = (tempfile::tempdir().unwrap(), ReservedAddress::new());
    let admin = admin.address.to_string();
    let server = Server::start(folder.path(), &["--stores", "2", "--admin-listen", &admin]);
    // Connections are spread over the stores.
    let ask = |command: &str| RedisClient::connect(&server.address).ask(command);
    for _ in 0..4 {
        assert!(ask("HINCRBY k f 1").starts_with("-UNSUPPORTED") && ask("my-secret").starts_with("-ERR"));
    }
    let info = ask("INFO stats commandstats");
    assert!(info.contains("total_commands_processed:8") && info.contains("total_commands_refused:8"), "{info}");
    assert_eq!(metric(&admin, "dkc_redis_commands_refused_total{command=\"hincrby\"}"), 4);
    assert_eq!(metric(&admin, "dkc_redis_commands_refused_total{command=\"unknown\"}"), 4);

    let name = ask(r#"SCRIPT LOAD "return redis.call('incr', KEYS[1])""#).replace("$40 ", "");
    assert_eq!([(); 4].map(|()| ask(&format!("EVALSHA {name} 1 scripted"))), [":1", ":2", ":3", ":4"]);

    for _ in 0..3 {
        let replies = ["ZINCRBY day 1 x", "EXISTS day", "DEL day other", "EXISTS day", "ZCARD day"].map(ask);
        assert_eq!(replies, ["$1 1", ":1", ":1", ":0", ":0"]);
    }
    stdout(&run_dkc(&server, &["namespace", "create", "logins", "--every", "366d", "--max", "3"]));
    assert_eq!((ask("ZINCRBY logins 2 ann").as_str(), ask("INCR c").as_str()), ("$1 2", ":1"));
    let refusal = ask("ZINCRBY logins 2 ann");
    assert!(refusal.starts_with("-ERR the count would leave its bounds: adding 2 to 2 would exceed 3"), "{refusal}");
    assert!(ask("DEL c logins").starts_with("-ERR this is a sorted set") && ask("EXISTS c logins") == ":2");
}

/// The last node has no replica, so it learns only from probes that it is not cut off.
#[test]
fn a_node_that_is_cut_off_lets_its_clients_go() {
    let cluster = Cluster::start(Setup { nodes: 4, shards: 1, proxied: true, ..Setup::default() });
    let connect = |node: usize| RedisClient::connect(&cluster.endpoints()[node]);
    let has_replicas: Vec<bool> =
        cluster.statuses().iter().map(|node| node.stores.iter().any(|store| !store.shards.is_empty())).collect();
    assert_eq!(has_replicas, [true, true, true, false]);
    let mut client = connect(0);
    cluster.isolate(0, LinkFault::Stalled);
    // Each store finds out by itself, and new connections go to the stores in turn.
    let is_refused = |_| connect(0).ask("PING").starts_with("-UNAVAILABLE this node is cut off");
    await_that("PING fails at every store", || (0..STORES).all(is_refused));
    let replies = client.pipeline(&repeated("INCR a, GET a", 20_000));
    assert!(replies.iter().all(|reply| reply.starts_with("-UNAVAILABLE this node is cut off")));
    assert_eq!(client.reply(), None, "it closes once all are answered");
    assert!((1..4).all(|node| connect(node).ask("PING") == "+PONG"));
    cluster.network.heal();
    await_that("it serves again", || connect(0).ask("GET a") == "$-1");
}

#[test]
fn a_redis_client_alone_bills_last_month_and_lists_the_best_scores_of_last_week() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &[]);
    let mut native = Client::connect(std::slice::from_ref(&server.address), TEST_TIMEOUT).expect("connected");
    let zone = zone_or_utc("Asia/Kathmandu");
    let [last_month, last_week] = [("usage", "month"), ("best", "week")].map(|(name, unit)| {
        let create = format!("namespace create {name} --every {unit} --zone {zone} --keep 2 --max 700");
        stdout(&run_dkc(&server, &create.split(' ').collect::<Vec<_>>()));
        let scope = native.namespace(name).expect("it exists").scope();
        native.select(scope);
        native.top_k(1).expect("read").period.expect("it has periods").0 - 1
    });

    let over = "-ERR the count would leave its bounds: the count is 90, and may not go above 700";
    let steps = [
        (format!("DKC.INCR acme 650 ID e1 IN usage AT {last_month}"), "*2 :650 :1"),
        (format!("DKC.INCR bolt 25 ID e2 IN usage AT {last_month}"), "*2 :25 :1"),
        ("ZSCORE usage acme".to_owned(), "$-1"),
        (format!("ZSCORE usage acme AT {last_month}"), "$3 650"),
        (format!("ZREM usage acme AT {last_month}"), "-ERR AT is only for reads"),
        (format!("ZMSCORE usage acme bolt AT {last_month}"), "*2 $3 650 $2 25"),
        (format!("ZCARD usage AT {}", last_month - 20 * 86_400), ":2"),
        (format!("ZREVRANGE usage 0 -1 WITHSCORES AT {last_month}"), "*4 $4 acme $3 650 $4 bolt $2 25"),
        (format!("DKC.INCR ann 70 ID g1 IN best AT {last_week}"), "*2 :70 :1"),
        (format!("DKC.INCR bob 80 ID g2 IN best AT {last_week}"), "*2 :80 :1"),
        ("ZADD best GT CH 90 ann 85 ann".to_owned(), ":1"),
        ("ZADD best GT 701 ann".to_owned(), over),
        ("ZADD best 701 ann 5 bob".to_owned(), "-UNKNOWN some scores may have been set: the count would leave"),
        (format!("ZREVRANGE best 0 9 WITHSCORES AT {last_week}"), "*4 $3 bob $2 80 $3 ann $2 70"),
        (format!("ZREVRANK best ann AT {last_week}"), ":1"),
        (format!("ZSCORE best ann AT {}", last_week + 1), "$2 90"),
        (format!("ZCARD best AT {}", last_week - 14 * 86_400), "-ERR the period is no longer kept"),
        ("ZSCORE usage acme AT 0".to_owned(), "-ERR the period is no longer kept"),
        (format!("ZREVRANGE usage 0 9 AT {}", i64::MAX), "-ERR the period is no longer kept"),
    ];
    let commands = steps.each_ref().map(|(command, _)| array(command.split(' ')));
    for (reply, (command, expected)) in RedisClient::connect(&server.address).pipeline(&commands).iter().zip(&steps) {
        assert!(reply.starts_with(expected), "{command}: {reply}");
    }
}
