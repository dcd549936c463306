//! Many tasks that share a tokio client, whose requests are gathered and encrypted together.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use dkc::client::tokio::Client;
use tokio::task::JoinSet;

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::operator::SECURE;
use crate::harness::server::{TEST_TIMEOUT, await_that};

const CALLERS: usize = 100;
const CALLS_AFTER_KILL: u32 = 5;

#[derive(Default)]
struct Progress {
    calls: AtomicUsize,
    is_leader_killed: AtomicBool,
}

/// Increments a key that no other task uses, so each reply must be the number of its call.
async fn count(client: Client, key: String, progress: Arc<Progress>) {
    let (mut calls, mut calls_after_kill) = (0, 0);
    while calls_after_kill < CALLS_AFTER_KILL {
        calls += 1;
        assert_eq!(client.increment(&key, 1).await, Ok(calls), "{key}");
        progress.calls.fetch_add(1, Ordering::Relaxed);
        calls_after_kill += u32::from(progress.is_leader_killed.load(Ordering::Relaxed));
    }
}

#[test]
fn tasks_count_exactly_over_tls_while_a_leader_is_killed() {
    let mut cluster = Cluster::with_login(Setup { stores: 2, shards: 6, flags: SECURE, ..Setup::default() });
    let options = cluster.options(&cluster.endpoints(), TEST_TIMEOUT);
    let progress = Arc::new(Progress::default());

    let shared = Arc::clone(&progress);
    let callers = thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let client = Client::with_options(&options);
            let tasks = (0..CALLERS).map(|number| count(client.clone(), format!("k{number}"), Arc::clone(&shared)));
            tasks.collect::<JoinSet<()>>().join_all().await;
        });
    });

    await_that("the tasks count", || progress.calls.load(Ordering::Relaxed) >= 10 * CALLERS || callers.is_finished());
    let leader = (0..cluster.len()).max_by_key(|&number| cluster.led_by(number).len()).expect("there are nodes");
    cluster.kill(leader);
    progress.is_leader_killed.store(true, Ordering::Relaxed);
    callers.join().expect("each reply is exact");

    let top = cluster.client(TEST_TIMEOUT).top_k(CALLERS as u32).expect("a majority runs");
    assert_eq!(top.counts.iter().sum::<i64>(), progress.calls.load(Ordering::Relaxed) as i64);
}
