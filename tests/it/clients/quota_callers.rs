//! Many tasks share a tokio client, while one of their namespaces has reached its memory quota.

use std::time::{Duration, Instant};

use dkc::client::core::Config;
use dkc::client::tokio::Client;
use dkc::client::{ClientError, Options, Scope, Throttle};
use dkc::types::error::ErrorCode;
use tokio::task::JoinSet;

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::server::{await_that, stdout};

/// Each of the two stores has 32 MiB.
const FLAGS: &[&str] = &["--member", "--tls=always", "--memory-max=64MiB"];
const KNOWN_KEYS: usize = 1_000;

struct Teams {
    cluster: Cluster,
    /// The namespace that refuses new keys.
    full: Scope,
    other: Scope,
}

impl Teams {
    fn start() -> Teams {
        let cluster =
            Cluster::with_login(Setup { nodes: 1, copies: 1, stores: 2, shards: 8, flags: FLAGS, ..Setup::default() });
        let mut client = cluster.client(Duration::from_secs(120));
        let [other, full] = ["other", "full"].map(|name| {
            stdout(&cluster.dkc(&["namespace", "create", name]));
            client.namespace(name).expect("it exists").scope()
        });
        client.select(full);
        client.increment_many(&known_keys(0)).expect("there is no quota yet");

        stdout(&cluster.dkc(&["cluster", "set", "--memory-quota", "full=1B"]));
        let bucket = Throttle::new(1, Duration::from_secs(3_600), 1).expect("valid");
        let mut probes = (0..).map(|number| format!("probe-{number}"));
        await_that("all shards refuse new keys", || {
            probes.by_ref().take(100).all(|key| client.throttle(key, bucket).is_err_and(|error| is_full(&error)))
        });
        Teams { cluster, full, other }
    }

    fn client(&self, requests_max: Option<usize>, timeout: Duration) -> Client {
        let endpoints = self.cluster.endpoints();
        let options = match requests_max {
            Some(requests_max) => Config { requests_max, ..Config::new(&endpoints) }.into(),
            None => Options::new(&endpoints),
        };
        let options = options.timeout(timeout).credentials(&self.cluster.credentials("admin.pem")).expect("valid");
        Client::with_options(&options).within(self.full)
    }

    fn lift_quota(&self) {
        stdout(&self.cluster.dkc(&["cluster", "set", "--memory-quota", "full=none"]));
    }
}

fn known_keys(delta: i64) -> Vec<(String, i64)> {
    (0..KNOWN_KEYS).map(|number| (format!("known-{number}"), delta)).collect()
}

fn is_full(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { code: ErrorCode::MemoryFull, .. })
}

fn block_on(test: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(test);
}

#[test]
#[ignore = "takes long"]
fn new_keys_at_a_quota_hold_back_no_known_keys() {
    // In each round, half of the calls are for a new key. Those are more than the share for stalled calls.
    for (requests_max, rounds, calls_per_round) in [(Some(32), 60, 20), (None, 100, 200)] {
        let teams = Teams::start();
        block_on(async {
            // No call reaches its timeout. So a known key that was held back would fail the test.
            let client = teams.client(requests_max, Duration::from_secs(3_600));
            let mut new_calls = JoinSet::new();
            let mut slowest_round = Duration::ZERO;
            for _ in 0..rounds {
                let (mut known_calls, started) = (JoinSet::new(), Instant::now());
                for (key, _) in known_keys(1).into_iter().take(calls_per_round) {
                    let [one, another] = [client.clone(), client.clone()];
                    new_calls.spawn(async move { one.increment("new", 1).await });
                    known_calls.spawn(async move { another.increment(key, 1).await.expect("the key exists") });
                }
                let round = tokio::time::timeout(Duration::from_secs(120), known_calls.join_all());
                round.await.expect("known keys are not held back");
                slowest_round = slowest_round.max(started.elapsed());
            }

            teams.lift_quota();
            let results = new_calls.join_all().await;
            let applied = results.iter().filter(|result| result.is_ok()).count();
            assert!(results.iter().all(|result| result.as_ref().err().is_none_or(is_full)));
            assert!(0 < applied && applied < results.len(), "{applied} have waited");
            assert_eq!(client.get(&["new", "known-0"]).await, Ok(vec![Some(applied as i64), Some(rounds)]));
            println!("{requests_max:?}: {applied} of {} new keys waited; {slowest_round:?} per round", results.len());
        });
    }
}

#[test]
#[ignore = "takes long"]
fn mixed_batches_at_a_quota_leave_memory_for_other_teams() {
    // The outcomes of all these batches would not fit into a store.
    const BATCHES: i64 = 7_000;
    let teams = Teams::start();
    block_on(async {
        let client = teams.client(None, Duration::from_secs(120));
        let other = teams.client(None, Duration::from_secs(120)).within(teams.other);
        let bucket = Throttle::new(1, Duration::from_secs(3_600), 1).expect("valid");
        let mut mixed_calls = JoinSet::new();
        let mut batch = known_keys(1);
        for number in 0..BATCHES {
            if number % 10 != 0 {
                let reply = client.increment_many(&batch).await.expect("the keys exist");
                assert!(reply.outcomes.is_empty(), "batch {number} was refused in part");
                continue;
            }
            let (client, mixed) = (client.clone(), [&batch[..], &[("new".to_owned(), 1)]].concat());
            mixed_calls.spawn(async move { client.increment_many(&mixed).await.expect("some shards apply it") });
            // A throttle is not retried, so it shows every refusal.
            assert!(other.throttle(number.to_string(), bucket).await.expect("the other team has room").allowed);
        }

        teams.lift_quota();
        let replies = mixed_calls.join_all().await;
        let partial = replies.iter().filter(|reply| !reply.outcomes.is_empty()).count();
        println!("{partial} of {} mixed batches ended as partly applied", replies.len());
        assert!(partial > 0);

        batch.push(("new".to_owned(), 1));
        let counts = client.get(&Vec::from_iter(batch.iter().map(|(key, _)| key))).await.expect("all shards run");
        for (position, count) in counts.into_iter().enumerate() {
            let in_mixed = replies.iter().filter(|reply| reply.outcome(position) == ErrorCode::Ok).count() as i64;
            let in_others = if position < KNOWN_KEYS { BATCHES - replies.len() as i64 } else { 0 };
            assert_eq!(count.unwrap_or(0), in_mixed + in_others, "key {position}");
        }
    });
}
