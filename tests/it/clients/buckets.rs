//! A token bucket with real processes: many callers, kills and a split.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use dkc::client::Throttle;
use dkc::client::blocking::Client;

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::redis_client::RedisClient;
use crate::harness::server::{TEST_TIMEOUT, await_that};

const CALLERS: usize = 64;
const BURST: u64 = 10_000_000;
/// A token takes this long, so none comes back during the test.
const PERIOD: Duration = Duration::from_secs(3_600);

/// Takes one token after another until `is_done`. Returns the tokens that each call has left.
fn take_until(mut client: Client, is_done: &AtomicBool) -> Vec<u64> {
    let throttle = Throttle::new(1, PERIOD, BURST).expect("valid");
    let mut remaining = Vec::new();
    while !is_done.load(Ordering::Relaxed) {
        remaining.push(client.throttle("hot", throttle).expect("it gets a reply in time").remaining);
    }
    remaining
}

#[test]
#[ignore = "takes long"]
fn each_token_is_taken_once_across_failovers_and_a_split_at_full_size() {
    let mut cluster = Cluster::start(Setup { shards: 1, checkpoints: true, ..Setup::default() });
    let is_done = Arc::new(AtomicBool::new(false));
    let spawn = |_| {
        let client = cluster.client(TEST_TIMEOUT);
        let is_done = Arc::clone(&is_done);
        thread::spawn(move || take_until(client, &is_done))
    };
    let callers: Vec<_> = (0..CALLERS).map(spawn).collect();

    // Each node is killed once, so the leader is too. Calls pass before and after each kill.
    let mut observer = cluster.client(TEST_TIMEOUT);
    let mut await_calls = || {
        let mut taken = || observer.get(&["hot"]).expect("read")[0].unwrap_or(0);
        let before = taken();
        await_that("calls pass", || taken() > before + CALLERS as i64);
    };
    for node in 0..cluster.len() {
        await_calls();
        cluster.kill(node);
        await_calls();
        cluster.start_node(node);
    }
    cluster.split_into(2);
    await_calls();
    is_done.store(true, Ordering::Relaxed);

    // A token that was taken twice, or came back, would leave a gap or a repetition.
    let mut remaining: Vec<u64> = callers.into_iter().flat_map(|caller| caller.join().expect("no panic")).collect();
    remaining.sort_unstable();
    let left = BURST - remaining.len() as u64;
    assert!(remaining.into_iter().eq(left..BURST));
    let seen = RedisClient::connect(&cluster.endpoints()[0]).ask(&format!("CL.THROTTLE hot {} 1 3600 0", BURST - 1));
    assert!(seen.starts_with(&format!("*5 :0 :{BURST} :{left} :-1 :")), "{seen}");
}
