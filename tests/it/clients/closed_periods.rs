//! Closed periods on real nodes.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::UNIX_EPOCH;

use dkc::client::blocking::Client;
use dkc::client::resolved::Fate;
use dkc::client::{ClientError, EventOptions, Namespace, Periods};
use dkc::types::cluster::ClusterChange;
use dkc::types::error::ErrorCode;

use crate::admin::get;
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::redis_client::RedisClient;
use crate::harness::server::{Server, TEST_TIMEOUT, await_that, run_dkc, stdout};
use crate::harness::set_on_drop;

const SHARDS: u32 = 3;
const KEYS: u64 = 16;
const WRITERS: u64 = 4;
/// The past minutes that the race may close.
const MINUTES: u64 = 3_900;

/// Creates a namespace of minutes. Also returns a time in one of its oldest periods.
fn create_minutes(client: &mut Client) -> (Namespace, u64) {
    let periods = Periods::of_numbers(60, MINUTES as u32 + 100);
    let usage = client.create_namespace(Namespace { name: "usage".into(), periods, ..Namespace::default() });
    (usage.expect("created"), UNIX_EPOCH.elapsed().expect("after 1970").as_secs() - MINUTES * 60)
}

fn read(client: &mut Client, usage: &Namespace, time: u64) -> Vec<i64> {
    client.select(usage.at(time));
    let counts = client.get(&Vec::from_iter((0..KEYS).map(|key| format!("k{key}")))).expect("read");
    counts.into_iter().map(Option::unwrap_or_default).collect()
}

/// Adds 1 to a key, with or without an event id. Returns whether that was applied, or else the period is closed.
fn add(client: &mut Client, key: &str, id: Option<&str>) -> bool {
    loop {
        let result = match id {
            Some(id) => client.increment_once(key, 1, id, EventOptions::default()).map(drop),
            None => client.increment(key, 1).map(drop),
        };
        match result {
            Ok(()) => return true,
            Err(ClientError::Refused { code: ErrorCode::PeriodClosed, .. }) => return false,
            // An attempt was lost with its node, and the next one found the period closed.
            Err(ClientError::Unknown { last: Some(ErrorCode::PeriodClosed), .. }) if id.is_some() => {}
            Err(ClientError::Unknown { last: Some(ErrorCode::PeriodClosed), id: Some(request), .. }) => {
                return client.resolve(request, &[""; 0]).expect("resolved").fate == Fate::Applied { overflowed: 0 };
            }
            Err(error) => panic!("{error}"),
        }
    }
}

/// Writers count in the oldest open minute until they are refused, while an operator closes one minute after another.
#[test]
fn the_counts_right_after_a_closing_are_final_despite_writers_failovers_and_a_split() {
    let mut cluster = Cluster::start(Setup { shards: SHARDS, checkpoints: true, ..Setup::default() });
    let (mut operator, mut observer) = (cluster.client(TEST_TIMEOUT), cluster.client(TEST_TIMEOUT));
    let (usage, first) = create_minutes(&mut operator);
    let (is_over, writes, closings) = (AtomicBool::new(false), AtomicU64::new(0), AtomicU64::new(0));
    let (usage, is_over, writes, closings) = (&usage, &is_over, &writes, &closings);

    let write = |writer: u64, mut client: Client| {
        let _stop = set_on_drop(is_over);
        let (mut minute, mut ledger) = (0, BTreeMap::<(u64, u64), i64>::new());
        for number in (0..).take_while(|_| !is_over.load(Relaxed)) {
            let (key, id) = (number % KEYS, writer.is_multiple_of(2).then(|| format!("{writer}-{number}")));
            client.select(usage.at(first + minute * 60));
            if add(&mut client, &format!("k{key}"), id.as_deref()) {
                *ledger.entry((minute, key)).or_default() += 1;
                writes.fetch_add(1, Relaxed);
            } else {
                minute += 1;
            }
        }
        ledger
    };
    let close = move || {
        let _stop = set_on_drop(is_over);
        let mut invoices = Vec::new();
        for time in (0..MINUTES - 1).map(|minute| first + minute * 60).take_while(|_| !is_over.load(Relaxed)) {
            let enough = writes.load(Relaxed) + KEYS;
            await_that("the writers count", || is_over.load(Relaxed) || writes.load(Relaxed) >= enough);
            await_that("the minute is closed", || operator.close_periods(usage, time).is_ok());
            invoices.push(read(&mut operator, usage, time));
            closings.fetch_add(1, Relaxed);
        }
        invoices
    };

    let (invoices, ledgers) = std::thread::scope(|threads| {
        let stop = set_on_drop(is_over);
        let clients = (0..WRITERS).map(|writer| (writer, cluster.client(TEST_TIMEOUT)));
        let writers = Vec::from_iter(clients.map(|(writer, client)| threads.spawn(move || write(writer, client))));
        let closer = threads.spawn(close);
        for round in 0..3 {
            if round == 1 {
                let split = ClusterChange::SetMinShards(2 * SHARDS);
                await_that("the split begins", || {
                    observer.change_cluster(cluster.operator_key(), split.clone()).is_ok()
                });
            }
            let is_first = AtomicBool::new(true);
            cluster.kill_leaders_until(|| !is_first.swap(false, Relaxed));
            let more = closings.load(Relaxed) + 3;
            await_that("more minutes are closed", || is_over.load(Relaxed) || closings.load(Relaxed) >= more);
        }
        await_that("the shards are split", || observer.cluster_status().is_ok_and(|status| status.shards > 2 * SHARDS));
        drop(stop);
        (closer.join().expect("no panic"), Vec::from_iter(writers.into_iter().map(|one| one.join().expect("no panic"))))
    });

    assert!(invoices.len() >= 9);
    for (minute, invoice) in (0..).zip(&invoices) {
        let acknowledged = |key| ledgers.iter().filter_map(|ledger| ledger.get(&(minute, key))).sum::<i64>();
        assert_eq!(*invoice, Vec::from_iter((0..KEYS).map(acknowledged)), "minute {minute}");
        assert_eq!(*invoice, read(&mut observer, usage, first + minute * 60), "minute {minute}");
    }
    cluster.await_agreement();
}

#[test]
fn redis_clients_are_refused_and_the_closing_survives_a_kill_and_salvage() {
    let mut cluster = Cluster::start(Setup::default());
    let mut client = cluster.client(TEST_TIMEOUT);
    let (usage, time) = create_minutes(&mut client);
    let event = |id: &str| format!("DKC.INCR k0 5 ID {id} IN usage AT {time}");
    cluster.await_leaders();
    let mut redis = RedisClient::connect(&cluster.endpoints()[0]);
    assert_eq!(redis.ask(&event("a")), "*2 :5 :1");
    client.close_periods(&usage, time).expect("closed");

    assert!(redis.ask(&event("b")).starts_with("-ERR the period is closed"));
    assert_eq!(redis.ask(&event("a")), "*2 :5 :0");
    let admin = cluster.node(0).and_then(|node| node.admin.clone()).expect("it has an admin port");
    await_that("the refusal is counted", || {
        get(&admin, "/metrics").1.lines().any(|line| line.contains("reason=\"closed\"") && line.ends_with(" 1"))
    });

    // The next entry of each shard marks the closing as committed, in the log of a replica that knows that by then.
    cluster.await_agreement();
    client.increment_many(&Vec::from_iter((0..100).map(|key| (key.to_string(), 1)))).expect("counted");
    cluster.await_agreement();
    cluster.kill(2);
    let file = cluster.path("salvaged").display().to_string();
    stdout(&cluster.run(2, &["salvage", &file]));
    let server = Server::start(&cluster.path("restored"), &[]);
    stdout(&run_dkc(&server, &["restore", &file]));
    let mut redis = RedisClient::connect(&server.address);
    assert!(redis.ask(&event("b")).starts_with("-ERR the period is closed"));
    assert_eq!(redis.ask(&event("a")), "*2 :5 :0");
}
