//! Many clients count the same keys up to a bound while leaders are killed: each key reaches it, and none passes it.
//!
//! Short by default; the variables `DKC_ATTEMPTS`, `DKC_PERIODS` and `DKC_PERIOD_SECONDS` make it longer. If
//! `DKC_FAKETIME` is the path of `libfaketimeMT.so.1`, the clocks of the nodes are 100 ms apart.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use dkc::client::blocking::Client;
use dkc::client::{BoundedCount, ClientError, Namespace, Periods};
use dkc::types::error::ErrorCode;
use dkc::types::ids::UnixSeconds;
use dkc::types::prng::Prng;
use dkc::types::update::Bounds;

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::server::{TEST_TIMEOUT, variable};

const CLIENTS: u64 = 64;
const MAXIMUM: i64 = 100;
/// So that every key gets far more attempts than can succeed.
const ATTEMPTS_PER_KEY: u64 = 1_000;
/// With periods, a key gets this many attempts in a row. So it reaches its limit within a period on slow machines, too.
const ATTEMPTS_IN_A_ROW: u64 = 150;

/// The number of attempts and of keys.
fn size() -> (u64, u64) {
    let attempts = variable("DKC_ATTEMPTS", dkc_testkit::size(4_000, 16_000));
    (attempts, attempts.div_ceil(ATTEMPTS_PER_KEY))
}

fn start() -> Cluster {
    static FAKETIME: LazyLock<Option<String>> = LazyLock::new(|| std::env::var("DKC_FAKETIME").ok());
    Cluster::start(Setup { shards: 6, checkpoints: true, faketime: FAKETIME.as_deref(), ..Setup::default() })
}

/// Runs clients while leaders are killed. Each returns its answers with the numbers of their keys. Returns the answers
/// for each key, and the number of kills.
fn run_clients<T: Send + 'static>(
    cluster: &mut Cluster,
    clients: u64,
    count: impl Fn(Client, u64) -> Vec<(u64, T)> + Clone + Send + 'static,
) -> (Vec<Vec<T>>, u32) {
    run_clients_on(cluster, clients, size().1, count)
}

/// The same, for this number of keys.
fn run_clients_on<T: Send + 'static>(
    cluster: &mut Cluster,
    clients: u64,
    keys: u64,
    count: impl Fn(Client, u64) -> Vec<(u64, T)> + Clone + Send + 'static,
) -> (Vec<Vec<T>>, u32) {
    let spawn = |number| {
        let (client, count) = (cluster.client(TEST_TIMEOUT), count.clone());
        std::thread::spawn(move || count(client, number))
    };
    let clients: Vec<_> = (0..clients).map(spawn).collect();
    let kills = cluster.kill_leaders_until(|| clients.iter().all(JoinHandle::is_finished));
    let mut answers: Vec<Vec<T>> = (0..keys).map(|_| Vec::new()).collect();
    for (key, answer) in clients.into_iter().flat_map(|client| client.join().expect("every answer was right")) {
        answers[key as usize].push(answer);
    }
    (answers, kills)
}

/// Counts each key from `first` to the bound `last`. Each count on the way must be answered exactly once, so a retry has
/// got its original answer.
fn count_to_bound(first: i64, last: i64, bounds: Bounds) {
    let ((attempts, keys), delta) = (size(), (last - first).signum());
    let mut cluster = start();
    let mut client = cluster.client(TEST_TIMEOUT);
    let names: Vec<String> = (0..keys).map(|key| format!("key-{key}")).collect();
    if first != 0 {
        client.increment_many(&names.iter().map(|name| (name, first)).collect::<Vec<_>>()).expect("counted");
    }
    let (answers, kills) = run_clients(&mut cluster, CLIENTS, move |mut client, number| {
        let (mut prng, mut applied) = (Prng::new(number), Vec::new());
        for _ in 0..attempts.div_ceil(CLIENTS) {
            let key = prng.below(keys);
            match client.increment_within(format!("key-{key}"), delta, bounds).expect("it is answered in time") {
                BoundedCount::Applied(count) => applied.push((key, count)),
                other => assert_eq!(other, BoundedCount::OutOfBounds(last)),
            }
        }
        applied
    });
    let expected: Vec<i64> = (1..=MAXIMUM).map(|step| first + step * delta).collect();
    for (key, mut counts) in answers.into_iter().enumerate() {
        counts.sort_by_key(|count| count * delta);
        assert_eq!(counts, expected, "the answers for key {key}");
    }
    assert_eq!(client.get(&names), Ok(vec![Some(last); names.len()]));
    println!("{attempts} attempts, {kills} kills: {keys} keys went from {first} to exactly {last}");
}

#[test]
fn every_count_reaches_its_maximum_and_none_passes_it() {
    count_to_bound(0, MAXIMUM, Bounds { maximum: MAXIMUM, ..Bounds::NONE });
}

#[test]
fn all_stock_is_sold_and_none_twice() {
    count_to_bound(MAXIMUM, 0, Bounds { minimum: 0, ..Bounds::NONE });
}

/// Like a rate limiter: 64 clients try each key with a maximum and a TTL.
fn count_with_a_ttl(keys: u64) {
    const TTL: Duration = Duration::from_secs(3_600);
    let mut cluster = start();
    let (answers, kills) = run_clients_on(&mut cluster, CLIENTS, keys, move |mut client, _| {
        let attempt = |key| {
            let result =
                client.increment_expiring(format!("key-{key}"), 1, ..=MAXIMUM, TTL).expect("it is answered in time");
            assert!(result.time_left.is_some_and(|left| left <= TTL + Duration::from_secs(1)), "{result:?}");
            if let BoundedCount::Applied(count) = result.count { Some((key, count)) } else { None }
        };
        (0..keys).flat_map(|key| [key; 3]).filter_map(attempt).collect()
    });
    let mut client = cluster.client(TEST_TIMEOUT);
    for (key, mut counts) in answers.into_iter().enumerate() {
        counts.sort_unstable();
        assert_eq!(counts, (1..=MAXIMUM).collect::<Vec<_>>(), "the answers for key {key}");
        let stored = client.ttl(format!("key-{key}")).expect("read").expect("it exists");
        assert!(stored.count == MAXIMUM && stored.time_left.is_some(), "key {key}: {stored:?}");
    }
    println!("{kills} kills: {keys} keys reached exactly {MAXIMUM}, and have a deadline");
}

#[test]
#[ignore = "192,000 attempts"]
fn every_key_with_a_ttl_reaches_its_maximum_at_full_size() {
    count_with_a_ttl(variable("DKC_KEYS", 1_000));
}

/// The answer to an increment in a namespace with periods.
struct Attempt {
    /// The periods that it can belong to. It is one if the call began and ended well within it.
    periods: RangeInclusive<u64>,
    /// The new count; `None` if the limit was reached.
    count: Option<i64>,
}

/// Checks the answers for one key. Returns in how many periods it was counted, and in how many up to the limit.
fn check_periods(key: usize, attempts: &[Attempt]) -> (usize, usize) {
    let times = |count| attempts.iter().filter(|attempt| attempt.count == Some(count)).count();
    // Each period answers 1, 2, 3 and so on. A retry that does not get its original answer leaves a gap.
    let times: Vec<usize> = (1..=MAXIMUM).map(times).collect();
    assert!(times.is_sorted_by(|lower, higher| lower >= higher), "key {key} got each count so often: {times:?}");
    let (begun, full) = (times[0], times[times.len() - 1]);
    assert!(full > 0, "key {key} has never reached its limit");
    for period in attempts.iter().map(|attempt| *attempt.periods.start()).collect::<BTreeSet<u64>>() {
        let certain = || attempts.iter().filter(|attempt| attempt.periods == (period..=period));
        let mut seen = BTreeSet::new();
        for count in certain().filter_map(|attempt| attempt.count) {
            assert!(seen.insert(count), "key {key} got the count {count} twice in period {period}");
        }
        if certain().any(|attempt| attempt.count.is_none()) {
            let possible = attempts.iter().filter(|attempt| attempt.periods.contains(&period));
            seen.extend(possible.filter_map(|attempt| attempt.count));
            assert_eq!(seen.len() as i64, MAXIMUM, "key {key} was refused below its limit in period {period}");
        }
    }
    (begun, full)
}

/// A limit for each period. Clients go on until they have made all attempts, enough periods have passed, and each key has
/// been refused.
#[test]
fn every_key_reaches_the_maximum_of_a_period_and_none_passes_it() {
    let (attempts, keys) = size();
    let periods = Periods { seconds: variable("DKC_PERIOD_SECONDS", 4) as u32, kept: 0 };
    // The time of a node may differ from that of this test by this much. It lags by the delay of the message that sets it.
    let [behind, ahead] = [2, 8].map(|part| Duration::from_secs(periods.seconds.into()) / part);
    let mut cluster = start();
    let bounds = Bounds { maximum: MAXIMUM, ..Bounds::NONE };
    let namespace = Namespace { name: "attempts".into(), periods: Some(periods), bounds, ..Namespace::default() };
    let scope = cluster.client(TEST_TIMEOUT).create_namespace(namespace).expect("created").scope();
    let period =
        move |time: SystemTime| periods.number(UnixSeconds(time.duration_since(UNIX_EPOCH).unwrap().as_secs()));
    let last = period(SystemTime::now()) + variable("DKC_PERIODS", 2);
    let made = Arc::new(AtomicU64::new(0));
    let refused: Arc<[AtomicBool]> = (0..keys).map(|_| AtomicBool::new(false)).collect();
    let clients = keys.clamp(16, CLIENTS);
    let (answers, kills) = run_clients(&mut cluster, clients, move |mut client, _| {
        client.select(scope);
        let (mut answers, mut overtime) = (Vec::new(), None);
        loop {
            let (number, begun) = (made.fetch_add(1, Ordering::SeqCst), SystemTime::now());
            let mut key = number / ATTEMPTS_IN_A_ROW % keys;
            if number >= attempts && period(begun) > last {
                let Some(open) = refused.iter().position(|key| !key.load(Ordering::SeqCst)) else { return answers };
                assert!(overtime.get_or_insert_with(Instant::now).elapsed() < TEST_TIMEOUT, "key {open} has no limit");
                key = open as u64;
            }
            let count = match client.increment(format!("key-{key}"), 1) {
                Ok(count @ 1..=MAXIMUM) => Some(count),
                Err(ClientError::Refused { code: ErrorCode::OutOfBounds, .. }) => None,
                // It was under way for longer than its period is kept, and was not counted.
                Err(ClientError::Refused { code: ErrorCode::NoPeriod, .. })
                    if period(SystemTime::now() + ahead) > period(begun - behind) + 1 =>
                {
                    continue;
                }
                other => panic!("{other:?}"),
            };
            refused[key as usize].fetch_or(count.is_none(), Ordering::SeqCst);
            answers.push((key, Attempt { periods: period(begun - behind)..=period(SystemTime::now() + ahead), count }));
        }
    });
    let checked = answers.iter().enumerate().map(|(key, attempts)| check_periods(key, attempts));
    let (begun, full) = checked.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
    let attempts: usize = answers.iter().map(Vec::len).sum();
    println!("{attempts} attempts by {clients} clients, {kills} kills: all {keys} keys have reached {MAXIMUM}");
    println!("{begun} times a key was counted in a period, {full} times up to exactly {MAXIMUM}, never beyond");
}
