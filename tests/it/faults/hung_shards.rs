//! Redis pipelines beside shards whose majority is paused.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use dkc::types::prng::Prng;
use rustix::process::Signal;

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::redis_client::{RedisClient, array};
use crate::harness::server::{TEST_TIMEOUT, await_that};

/// go-redis allows this time for a whole pipeline, and redis-py for each read. Both then send it again.
const LIBRARY_TIMEOUT: Duration = Duration::from_secs(5);
const ATTEMPTS: usize = 4;

fn five_nodes() -> Cluster {
    let setup = Setup { nodes: 5, copies: 3, shards: 20, ..Setup::default() };
    let cluster = Cluster::start(setup);
    cluster.await_leaders();
    cluster
}

fn signal_two_nodes(cluster: &Cluster, signal: Signal) {
    (3..5).for_each(|node| cluster.node(node).expect("it runs").send(signal));
}

fn increments(keys: &[String]) -> Vec<Vec<u8>> {
    keys.iter().map(|key| array(["INCR", key])).collect()
}

#[test]
fn after_one_pause_other_shards_serve_a_client_and_hung_ones_do_when_they_are_back() {
    let cluster = five_nodes();
    let mut client = RedisClient::connect(&cluster.endpoints()[0]);
    let keys = Vec::from_iter((0..400).map(|key| format!("key:{key}")));
    let gets = Vec::from_iter(keys.iter().map(|key| array(["GET", key])));
    signal_two_nodes(&cluster, Signal::STOP);

    // A reply says how often its key has counted, at least and at most.
    let mut counts = vec![(0, 0); keys.len()];
    let mut count = |client: &mut RedisClient<TcpStream>| {
        let replies = client.pipeline(&increments(&keys));
        for ((least, most), reply) in counts.iter_mut().zip(&replies) {
            *least += i64::from(reply.starts_with(':'));
            *most += i64::from(!reply.starts_with("-UNAVAILABLE"));
        }
        Vec::from_iter(
            replies
                .iter()
                .map(|reply| reply.as_bytes()[..2] == *b"-U")
                .zip(replies.iter().map(|reply| reply.starts_with("-UNKNOWN"))),
        )
    };
    let mut before = Vec::new();
    await_that("the same keys are refused twice, and no others fail", || {
        let now = count(&mut client);
        let is_settled = now == before && now.contains(&(false, false)) && !now.contains(&(true, true));
        before = now;
        is_settled
    });
    assert!(before.contains(&(true, false)), "some shards have no majority");
    let unread = client.pipeline(&gets).into_iter().map(|reply| (reply.starts_with("-UNAVAILABLE"), false));
    assert_eq!(Vec::from_iter(unread), before);

    signal_two_nodes(&cluster, Signal::CONT);
    await_that("all keys count again", || count(&mut client).iter().all(|(has_failed, _)| !has_failed));
    let stored = cluster.client(TEST_TIMEOUT).get(&keys).expect("it reads");
    assert!(counts.into_iter().zip(stored).all(|((least, most), count)| (least..=most).contains(&count.unwrap_or(0))));
}

/// Sends a pipeline as go-redis does. Returns the number of attempts.
fn send_like_go_redis(address: &str, commands: &[Vec<u8>]) -> usize {
    let attempt = || {
        let mut stream = TcpStream::connect(address).ok()?;
        stream.set_write_timeout(Some(LIBRARY_TIMEOUT)).and_then(|()| stream.write_all(&commands.concat())).ok()?;
        let deadline = Instant::now() + LIBRARY_TIMEOUT;
        stream.set_read_timeout(Some(LIBRARY_TIMEOUT)).ok()?;
        let in_time = BufReader::new(stream).lines().take(commands.len()).map_while(Result::ok);
        (in_time.take_while(|_| Instant::now() < deadline).count() == commands.len()).then_some(())
    };
    (1..=ATTEMPTS).find(|_| attempt().is_some()).unwrap_or(ATTEMPTS)
}

#[test]
#[ignore = "it depends on the timeouts of libraries, so it needs an idle machine"]
fn no_key_of_a_pipeline_counts_twice_with_the_timeouts_of_libraries() {
    let mut attempts = BTreeMap::new();
    for length in [3_000, 10_000, 150_000] {
        let (cluster, mut prng) = (five_nodes(), Prng::new(length));
        let keys = Vec::from_iter((0..length).map(|_| format!("{:x}", prng.bits())));
        signal_two_nodes(&cluster, Signal::STOP);
        let since = Instant::now();
        attempts.insert(length, (send_like_go_redis(&cluster.endpoints()[0], &increments(&keys)), since.elapsed()));
        signal_two_nodes(&cluster, Signal::CONT);

        let mut reader = cluster.client(TEST_TIMEOUT);
        let counts = keys.chunks(10_000).flat_map(|keys| reader.get(keys).expect("it reads"));
        assert_eq!(counts.max(), Some(Some(1)), "{attempts:?}");
    }
    println!("attempts and time, by length: {attempts:.1?}");
}
