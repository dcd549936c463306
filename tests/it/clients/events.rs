//! Event ids with real processes: many callers, kills, splits and full memory.

use std::ops::Range;
use std::sync::Barrier;
use std::thread;

use dkc::client::blocking::Client;
use dkc::client::{BoundedCount, EventBatch, EventOptions};
use dkc::types::error::ErrorCode;
use dkc::wire::client::Reply;

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::redis_client::{RedisClient, array};
use crate::harness::server::{Server, TEST_TIMEOUT, await_that, run_dkc, stdout};
use crate::harness::time_zones::zone_or_utc;

const KEYS: u64 = 50;

/// Each event adds 1 to one of the keys.
fn events(numbers: Range<u64>) -> EventBatch {
    let mut events = EventBatch::new(EventOptions::default()).expect("valid");
    for number in numbers {
        events.push(format!("k{}", number % KEYS).as_bytes(), 1, format!("e{number}").as_bytes()).expect("it fits");
    }
    events
}

/// Returns how many were new.
fn deliver(client: &mut Client, numbers: Range<u64>) -> usize {
    let outcomes = client.increment_events(events(numbers)).expect("answered");
    outcomes.iter().filter(|outcome| outcome.as_ref().expect("decided").is_new).count()
}

/// Checks that reads show the keys with this count, and no ids.
fn assert_counts(server: &Server, count: u64) {
    let mut expected: Vec<String> = (0..KEYS).map(|key| format!("k{key},{count}\n")).collect();
    expected.sort();
    for command in [["top", "1000", "-o", "csv"], ["list", "--sorted", "-o", "csv"]] {
        assert_eq!(stdout(&run_dkc(server, &command)), expected.concat(), "{command:?}");
    }
    assert_eq!(RedisClient::connect(&server.address).ask("DBSIZE"), format!(":{KEYS}"));
}

#[test]
fn one_of_64_callers_with_the_same_id_is_new() {
    let cluster = Cluster::start(Setup::default());
    let (clients, start): (Vec<_>, _) = ((0..64).map(|_| cluster.client(TEST_TIMEOUT)).collect(), Barrier::new(64));
    let call = |mut client: Client| {
        start.wait();
        (0..KEYS / 10).map(|round| deliver(&mut client, round * 10..round * 10 + 10)).sum::<usize>()
    };
    let new: usize = thread::scope(|scope| {
        let callers: Vec<_> = clients.into_iter().map(|client| scope.spawn(|| call(client))).collect();
        callers.into_iter().map(|caller| caller.join().expect("no panic")).sum()
    });
    assert_eq!(new as u64, KEYS);
    assert_counts(cluster.servers()[0], 1);
}

#[test]
fn ids_survive_kills_and_splits() {
    let mut cluster = Cluster::start(Setup { checkpoints: true, ..Setup::default() });
    let (mut client, mut sent) = (cluster.client(TEST_TIMEOUT), 500);
    assert_eq!(deliver(&mut client, 0..sent), 500);
    let mut restart_and_deliver = |cluster: &mut Cluster, sent: u64| {
        (0..cluster.len()).for_each(|node| cluster.kill(node));
        (0..cluster.len()).for_each(|node| cluster.start_node(node));
        for first in (0..sent).step_by(10_000) {
            assert_eq!(deliver(&mut client, first..sent.min(first + 10_000)), 0);
        }
    };
    restart_and_deliver(&mut cluster, sent);

    let (key, mut other) = (cluster.path("operator.key"), cluster.client(TEST_TIMEOUT));
    std::fs::write(&key, cluster.operator_key().to_string()).expect("written");
    let split = ["cluster", "set", "--min-shards", "6", "--operator-key", key.to_str().expect("text")];
    stdout(&run_dkc(cluster.servers()[0], &split));
    await_that("all shards are split", || {
        assert_eq!(deliver(&mut other, sent - KEYS..sent + KEYS) as u64, KEYS);
        sent += KEYS;
        other.cluster_status().is_ok_and(|status| status.shards == 7 && crate::resizing::grow::is_settled(&status))
    });
    assert_eq!(deliver(&mut other, 0..500), 0);
    restart_and_deliver(&mut cluster, sent);
    assert_counts(cluster.servers()[0], sent / KEYS);
}

#[test]
fn at_full_memory_new_ids_are_refused_and_no_duplicate_counts() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let server = Server::start(folder.path(), &["--shards", "1", "--memory-max", "4MiB"]);
    // A connection does not retry.
    let mut connection = server.connect();
    let mut send = |batch: u64| {
        connection.send_increment(&events(batch * 10_000..(batch + 1) * 10_000).into(), true).expect("queued");
        match connection.receive().expect("answered").1 {
            Reply::Increment(reply) => reply.outcome(0),
            Reply::Error { code, .. } => code,
            other => panic!("{other:?}"),
        }
    };
    let counted = (0..100).find(|batch| send(*batch) != ErrorCode::Ok).expect("the memory gets full");
    assert_eq!(send(counted), ErrorCode::MemoryFull);
    (0..counted).for_each(|batch| assert_eq!(send(batch), ErrorCode::Duplicate));
    let (mut redis, count) = (RedisClient::connect(&server.address), counted * 10_000 / KEYS);
    assert!(redis.ask("DKC.INCR k0 1 ID new").starts_with("-OOM"));
    assert_eq!(redis.ask("DKC.INCR k0 1 ID e0"), format!("*2 :{count} :0"));
    assert_counts(&server, count);
}

#[test]
fn redis_clients_and_dkc_share_the_ids_and_the_quota_of_a_calendar_month() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let server = Server::start(folder.path(), &[]);
    let dkc = |line: &str| run_dkc(&server, &line.split(' ').collect::<Vec<_>>());
    let zone = zone_or_utc("Asia/Kathmandu");
    stdout(&dkc(&format!("namespace create usage --every month --zone {zone} --keep 3 --max 10")));
    let mut client = Client::connect(std::slice::from_ref(&server.address), TEST_TIMEOUT).expect("connected");
    let usage = client.namespace("usage").expect("it exists");
    client.select(usage.scope());
    let month = client.top_k(1).expect("read").period.expect("it has periods").0;
    // Both are in the month before.
    let (early, late) = (month - 20 * 86_400, month - 1);
    let refused = "-ERR the count would leave its bounds:";
    let over = format!("{refused} adding 5 to 6 would exceed 10; the period ends at Unix time {month}");
    let steps = [
        (format!("4 ID a AT {early}"), "*2 :4 :1"),
        (format!("2 ID b AT {late}"), "*2 :6 :1"),
        (format!("5 ID c AT {early}"), &over),
        (format!("9 ID d AT {month}"), "*2 :9 :1"),
        (format!("4 ID a AT {late}"), "*2 :6 :0"),
        (format!("5 ID c AT {early} UBOUND 20"), &format!("{refused} the event was already refused")),
        (format!("5 ID e AT {early} UBOUND 20"), "*2 :11 :1"),
        (format!("1 ID a AT {early}"), "-ERR the event id was already used with a different delta"),
        ("1 ID f AT 0".to_owned(), "-ERR the period is no longer kept"),
        (format!("1 ID f AT {}", i64::MAX), "-ERR the period is no longer kept"),
    ];
    let commands = steps.each_ref().map(|(words, _)| array(format!("DKC.INCR acme {words} IN usage").split(' ')));
    for (reply, (words, expected)) in RedisClient::connect(&server.address).pipeline(&commands).iter().zip(&steps) {
        assert!(reply.starts_with(expected), "{words}: {reply}");
    }
    let time = jiff::Timestamp::from_second(late as i64).expect("a time");
    assert_eq!(stdout(&dkc(&format!("-n usage incr acme 2 --id b --at {time}"))), "11\n");
}

#[test]
fn an_old_event_is_refused_after_its_id_is_swept_whichever_client_sends_it() {
    let cluster = Cluster::start(Setup::default());
    let server = cluster.servers()[0];
    stdout(&run_dkc(server, &["namespace", "create", "usage", "--every", "366d", "--keep", "100"]));
    cluster.await_leaders();
    let (mut redis, mut client) = (RedisClient::connect(&server.address), cluster.client(TEST_TIMEOUT));
    let event = |id: &str, at: u64| format!("DKC.INCR acme 5 ID {id} IDTTL 1 IN usage AT {at}");

    // The events of a pipeline have different times.
    let [first, second] = [1_700_000_001, 1_700_000_999];
    let pipeline = [event("a", first), event("b", second)].map(|line| array(line.split(' ')));
    assert_eq!(redis.pipeline(&pipeline), ["*2 :5 :1", "*2 :10 :1"]);
    for line in [event("a", first), event("b", second)] {
        await_that("the id is swept", || redis.ask(&line).starts_with("-ERR the event is older than the TTL"));
    }

    let usage = client.namespace("usage").expect("it exists");
    let mut send = |id, at| {
        client.select(usage.at(at));
        let outcome = client.increment_once("acme", 5, id, EventOptions::default());
        outcome.map(|outcome| outcome.count).map_err(|error| error.code())
    };
    assert_eq!(send("b", second), Err(Some(ErrorCode::TooOld)));
    assert_eq!(send("c", first + 1), Ok(BoundedCount::Applied(15)));
}
