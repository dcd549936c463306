//! Catch-up of a node that was down: its leaders send it the missing entries from memory, or, if that would take too
//! much memory, a checkpoint first (snapshot transfer). The test prints how this affects the latency of other clients.
//!
//! Short by default. `cargo xtask long catch_up::` keeps the node down for a minute under load (variable
//! `DKC_CATCH_UP_SECONDS`).

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use dkc::client::blocking::Client;

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::server::{TEST_TIMEOUT, variable};

/// Pause between the increments whose latency is measured.
const EVERY: Duration = Duration::from_millis(2);
/// How many of them are sent at most while the node is down. The memory for its missing entries is limited.
const MISSED: u32 = 20_000;
/// The number of keys that they use, to spread them over all shards.
const WATCHED: u64 = 256;
/// Latencies are measured for this long at most, before the node goes down and from its return on. That gives some
/// thousands, so the p99 rests on more than a few.
const WATCH: Duration = Duration::from_secs(20);
/// A replica that lacks no more entries than this has caught up. Under load some are always on their way.
const NEAR: u64 = 256;
/// Keys of a batch, and their length: some 100 KB in all.
const BATCH: usize = 1_000;
const KEY_BYTES: usize = 96;

/// Threads that send requests until they are told to stop.
struct LoadThreads {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl LoadThreads {
    fn new() -> LoadThreads {
        LoadThreads { stop: Arc::new(AtomicBool::new(false)), threads: Vec::new() }
    }

    fn add(&mut self, mut client: Client, mut ask: impl FnMut(&mut Client) + Send + 'static) {
        let stop = Arc::clone(&self.stop);
        self.threads.push(std::thread::spawn(move || {
            while !stop.load(Ordering::SeqCst) {
                ask(&mut client);
            }
        }));
    }

    fn finish(self) {
        self.stop.store(true, Ordering::SeqCst);
        self.threads.into_iter().for_each(|asker| asker.join().expect("everything is answered"));
    }
}

/// The 99th percentile, in milliseconds. Clears `times`.
fn p99(times: &Mutex<Vec<Duration>>) -> f64 {
    let mut times = std::mem::take(&mut *times.lock().unwrap());
    times.sort_unstable();
    times.get(times.len() * 99 / 100).map_or(0.0, |time| time.as_secs_f64() * 1_000.0)
}

/// Keeps a node down for at least `down` and until this many batches were written, then waits until it has caught up.
/// Returns whether it needed checkpoints.
fn catch_up(what: &str, down: Duration, batches: u32) -> bool {
    let mut cluster = Cluster::start(Setup::default());
    let (times, mut load_threads) = (Arc::new(Mutex::new(Vec::new())), LoadThreads::new());
    let (taken, mut number) = (Arc::clone(&times), 0);
    let is_watched = Arc::new(AtomicBool::new(true));
    let (seen, seldom) = (Arc::clone(&is_watched), EVERY.max(down / MISSED));
    load_threads.add(cluster.client(TEST_TIMEOUT), move |client| {
        number += 1;
        let since = Instant::now();
        client.increment(format!("watched {}", number % WATCHED), 1).expect("it is counted");
        taken.lock().unwrap().push(since.elapsed());
        std::thread::sleep(if seen.load(Ordering::SeqCst) { EVERY } else { seldom });
    });
    let (written, every) = (Arc::new(AtomicU32::new(0)), down / batches);
    let counted = Arc::clone(&written);
    load_threads.add(cluster.client(TEST_TIMEOUT), move |client| {
        let due = Instant::now() + every;
        let round = counted.load(Ordering::SeqCst) as usize;
        let key = |number| (format!("{:KEY_BYTES$}", round * 7 + number), 1);
        client.increment_many(&(0..BATCH).map(key).collect::<Vec<_>>()).expect("they are counted");
        counted.fetch_add(1, Ordering::SeqCst);
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
    });
    std::thread::sleep(down.min(WATCH));
    let before = p99(&times);
    is_watched.store(false, Ordering::SeqCst);
    cluster.kill(2);
    let begun = written.load(Ordering::SeqCst);
    std::thread::sleep(down);
    while written.load(Ordering::SeqCst) < begun + batches {
        assert!(!load_threads.threads.iter().any(JoinHandle::is_finished), "everything is answered");
        std::thread::sleep(Duration::from_millis(10));
    }
    is_watched.store(true, Ordering::SeqCst);
    cluster.start_node(2);
    let (missed, since) = (cluster.replica_lag(2), Instant::now());
    p99(&times);
    while cluster.replica_lag(2) > NEAR {
        assert!(since.elapsed() < TEST_TIMEOUT.max(down), "it does not catch up");
        std::thread::sleep(Duration::from_millis(10));
    }
    let took = since.elapsed();
    std::thread::sleep(down.min(WATCH).saturating_sub(took));
    let meanwhile = p99(&times);
    load_threads.finish();
    cluster.await_agreement();
    let from_checkpoints = cluster.was_sent_checkpoints(2);
    println!(
        "{what}: down for {} s, {missed} entries behind, there after {} ms{}; p99 of single increments {before:.1} ms before, {meanwhile:.1} ms from its return on",
        down.as_secs(),
        took.as_millis(),
        if from_checkpoints { " by checkpoints" } else { "" },
    );
    from_checkpoints
}

fn down() -> Duration {
    Duration::from_secs(variable("DKC_CATCH_UP_SECONDS", 2))
}

#[test]
fn a_short_lag_is_caught_up_from_memory() {
    assert!(!catch_up("little", down(), 10));
}

#[test]
fn a_long_lag_is_caught_up_by_snapshot_transfer() {
    let down = down();
    assert!(catch_up("much", down, 400.max(40 * down.as_secs() as u32)));
}
