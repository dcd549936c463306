//! All nodes get SIGTERM together, while a Redis connection that many callers share never pauses.
//!
//! The variable `DKC_STOPS` sets the length of the long test.

use std::io::{BufRead, BufReader, Write};
use std::time::{Duration, Instant};

use dkc::types::ids::ShardId;

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::operator::SECURE;
use crate::harness::server::{TEST_TIMEOUT, await_that, variable};
use crate::harness::tls::{Keys, TlsStream};

const CALLERS: usize = 100;
/// A stop shows nothing unless the node has read the connection for most of the second that it allows.
const CONCLUSIVE: Duration = Duration::from_millis(800);
const FAILED_STOPS_MAX: usize = 3;

/// What the callers have seen of one stop.
#[derive(Debug, Default)]
struct Outcome {
    succeeded: i64,
    /// Increments with an unknown outcome.
    unknown: i64,
    errors: usize,
    /// The nodes that have exited at their deadline.
    timeouts: usize,
    /// The time from the signal to the last successful reply.
    served_for: Duration,
}

/// Keeps a command of each caller in flight on one connection to `node`, stops all nodes, and starts them again.
fn stop_all_under_load(cluster: &mut Cluster, node: usize, command: impl Fn(usize) -> String) -> Outcome {
    let keys = Keys::of(&cluster.data_dir(node));
    let mut stream = BufReader::new(TlsStream::connect(&cluster.endpoints()[node], &keys.connector));
    let mut reply = String::new();
    write!(stream.get_mut(), "AUTH {}\r\n", keys.token).expect("the server reads");
    assert!(stream.read_line(&mut reply).is_ok() && reply == "+OK\r\n", "{reply}");

    // Each write ends within a command, so that a busy machine does not make the connection look paused.
    let commands: String = (0..CALLERS).map(|caller| format!("\n{}\r", command(caller))).collect();
    stream.get_mut().write_all(commands.as_bytes()).expect("the server reads");
    let (mut outcome, mut signalled_at) = (Outcome::default(), None);
    for number in CALLERS.. {
        if number == 10 * CALLERS {
            cluster.servers().iter().for_each(|server| server.signal());
            signalled_at = Some(Instant::now());
        }
        reply.clear();
        if !matches!(stream.read_line(&mut reply), Ok(1..)) {
            break;
        }
        if reply.starts_with('-') {
            outcome.errors += 1;
            outcome.unknown += i64::from(reply.starts_with("-UNKNOWN"));
        } else {
            outcome.succeeded += 1;
            outcome.served_for = signalled_at.map_or(Duration::ZERO, |at| at.elapsed());
        }
        // It fails once the server has gone.
        let _ = stream.get_mut().write_all(format!("\n{}\r", command(number % CALLERS)).as_bytes());
    }

    drop(stream);
    assert!(signalled_at.is_some(), "the connection has ended before the signal: {outcome:?}");
    for number in 0..cluster.len() {
        let (status, log) = cluster.await_end(number);
        assert!(status.success(), "{log}");
        outcome.timeouts += usize::from(log.contains("shutdown timed out"));
    }
    (0..cluster.len()).for_each(|number| cluster.start_node(number));
    outcome
}

/// A stall of the machine may fail a command, so the stop is repeated, but only a few times after errors.
fn await_stop_without_errors(mut stop: impl FnMut() -> Outcome) {
    let mut outcomes = Vec::new();
    let since = Instant::now();
    while outcomes.last().is_none_or(|last: &Outcome| last.errors > 0 || last.served_for < CONCLUSIVE) {
        assert!(since.elapsed() < TEST_TIMEOUT, "{outcomes:?}");
        outcomes.push(stop());
        assert!(outcomes.iter().filter(|one| one.errors > 0).count() <= FAILED_STOPS_MAX, "{outcomes:?}");
    }
}

#[test]
fn no_increment_fails_when_all_nodes_stop_together() {
    let mut cluster = Cluster::with_login(Setup { shards: 6, flags: SECURE, ..Setup::default() });
    let keys: Vec<String> = (0..CALLERS).map(|caller| format!("key{caller}")).collect();
    let total = |cluster: &Cluster| -> i64 {
        cluster.client(TEST_TIMEOUT).get(&keys).expect("a majority runs").into_iter().flatten().sum()
    };
    await_stop_without_errors(|| {
        let before = total(&cluster);
        let outcome = stop_all_under_load(&mut cluster, 0, |caller| format!("INCR {}", keys[caller]));
        let unanswered = total(&cluster) - before - outcome.succeeded;
        assert!((0..=outcome.unknown).contains(&unanswered), "{unanswered} more were applied: {outcome:?}");
        outcome
    });
}

/// The other nodes write nothing and get no request. They only confirm that the first one still leads.
#[test]
fn no_read_at_a_leader_fails_when_all_nodes_stop_together() {
    let mut cluster = Cluster::with_login(Setup { shards: 1, flags: SECURE, ..Setup::default() });
    await_stop_without_errors(|| {
        cluster.client(TEST_TIMEOUT).get(&["missing"]).expect("a majority runs");
        let mut leader = None;
        await_that("the shard has a leader", || {
            leader = (0..cluster.len()).find(|node| cluster.led_by(*node).contains(&ShardId(1)));
            leader.is_some()
        });
        stop_all_under_load(&mut cluster, leader.expect("it was awaited"), |_| "GET missing".to_owned())
    });
}

/// Stopping nodes pass leaderships back and forth. With many shards, one of these transfers is always under way.
#[test]
#[ignore = "takes minutes, and needs an idle machine"]
fn no_stop_of_all_nodes_times_out_with_many_shards() {
    let mut cluster = Cluster::with_login(Setup { shards: 128, flags: SECURE, ..Setup::default() });
    let keys: Vec<String> = (0..2_000).map(|key| format!("key{key}")).collect();
    let stop = |_| {
        cluster.client(TEST_TIMEOUT).get(&keys).expect("all shards have a leader");
        stop_all_under_load(&mut cluster, 0, |caller| format!("INCR {}", keys[caller]))
    };
    let outcomes: Vec<Outcome> = (0..variable("DKC_STOPS", 30)).map(stop).collect();
    assert!(outcomes.iter().all(|outcome| outcome.timeouts == 0), "{outcomes:?}");
}
