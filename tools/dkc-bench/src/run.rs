//! Runs a plan: connects, starts the generators, and collects what they measured.

use crate::control;
use crate::dkc_protocol::DkcProtocol;
use crate::load::connection::{LoadConnection, Record};
use crate::load::distribution::{Distribution, Share};
use crate::load::generator::{Generator, Lateness, ThreadResults};
use crate::load::owners::Owners;
use crate::load::tally::Tallies;
use crate::namespace::Clock;
use crate::plan::Plan;
use crate::protocol::Protocol;
use dkc::client::blocking::Connection;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

/// How long to wait, after the start of a cluster, until each store leads a shard.
const SPREAD_MAX: Duration = Duration::from_secs(20);
/// From this many nodes on, requests are batched by shard. A batch of random keys would have a part for almost every shard.
const BY_SHARD_NODES_MIN: usize = 9;
/// Keys for each shard that batches by shard need.
const BY_SHARD_KEYS_MIN: u64 = 32;

/// The results of all connections.
pub(crate) struct Measured {
    /// From the end of the warm-up to the last answer.
    pub(crate) elapsed: Duration,
    pub(crate) tallies: Tallies,
    /// One per connection.
    pub(crate) records: Vec<Record>,
    pub(crate) cost: Cost,
    /// Only for an open loop.
    pub(crate) lateness: Option<Lateness>,
}

impl Measured {
    /// The reasons of failed connections.
    pub(crate) fn failures(&self) -> impl Iterator<Item = &str> {
        self.records.iter().filter_map(|record| record.failure.as_deref())
    }
}

/// The resources that the generator itself used, warm-up included.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cost {
    /// CPU time of all threads.
    pub(crate) cpu_time: Duration,
    /// From start to end.
    pub(crate) elapsed: Duration,
    /// Requests sent.
    pub(crate) requests: u64,
}

/// A finished run.
pub(crate) struct Outcome {
    /// The addresses of the connections, without duplicates.
    pub(crate) addresses: Vec<String>,
    pub(crate) measured: Measured,
    /// A connection besides the load, for requests before and after it.
    pub(crate) control: Connection,
}

/// Runs a plan, after completing it with the server's map and time.
///
/// # Errors
/// A connection could not be opened; then nothing was sent. Connections that fail later are part of the outcome.
pub(crate) fn run(plan: &mut Plan) -> anyhow::Result<Outcome> {
    let mut control = control::connect(plan, &plan.options)?;
    let mut addresses = addresses(plan, &control);
    let nodes: BTreeSet<_> = control.welcome().stores.iter().map(|store| store.node).collect();
    // Every connection sends at the same rate, which fits only keys that are spread evenly over the shards.
    let has_enough_keys = plan.keys >= BY_SHARD_KEYS_MIN * control.welcome().shards.len() as u64;
    let is_even = matches!(plan.distribution, Distribution::Uniform) && has_enough_keys;
    if plan.allows_by_shard && is_even && nodes.len() >= BY_SHARD_NODES_MIN {
        // Connections to a store that leads nothing, such as one of a drained node, would have no keys.
        let mut map = control.welcome().clone();
        map.stores
            .retain(|store| map.shards.iter().any(|range| (range.node, range.store) == (store.node, store.store)));
        // A server that has just started may still name a leader on a node that was removed.
        if let Ok(owners) = Owners::of(&map) {
            (plan.owners, plan.by_shard) = (Some(Arc::new(owners.within(plan.namespace.id))), true);
            addresses = map.stores.into_iter().map(|store| store.address).take(plan.connections).collect();
        }
    } else if plan.route {
        let owners = Owners::await_leaders(SPREAD_MAX, || {
            control = control::connect(plan, &plan.options)?;
            Ok(control.welcome().clone())
        })?;
        plan.owners = Some(Arc::new(owners.within(plan.namespace.id)));
        addresses = self::addresses(plan, &control);
        anyhow::ensure!(
            addresses.len() >= control.welcome().stores.len().min(plan.connections) || !plan.spread,
            "--route needs the address of each store, but the server advertises another address than the one given"
        );
    }
    plan.clock = Clock::read(plan)?;
    let measured = measure::<DkcProtocol>(plan, &addresses)?;
    Ok(Outcome { addresses, measured, control })
}

/// Connects to the addresses in turn, and puts the plan's load on them.
///
/// # Errors
/// As [`run`].
pub(crate) fn measure<P: Protocol + Send>(plan: &Plan, addresses: &[String]) -> anyhow::Result<Measured> {
    allow_many_files();
    let mut connections: Vec<Vec<LoadConnection<P>>> = (0..plan.threads).map(|_| Vec::new()).collect();
    for number in 0..plan.connections {
        let opened = P::open(plan, &addresses[number % addresses.len()], Instant::now() + plan.dial_timeout)?;
        connections[number % plan.threads].push(LoadConnection::new(plan, number, opened));
    }
    let start = Instant::now();
    let driven: Vec<ThreadResults> = thread::scope(|scope| {
        let drive = |(number, connections)| {
            let share = Share { number: number as u64, of: plan.threads as u64 };
            let builder = thread::Builder::new().name(format!("generator-{number}"));
            builder.spawn_scoped(scope, move || Ok(Generator::new(plan, share, connections, start)?.run()))
        };
        let threads: Vec<_> = connections.into_iter().enumerate().map(drive).collect::<Result<_, _>>()?;
        let join = |thread: ScopedJoinHandle<'_, _>| thread.join().expect("a panic ends the process");
        anyhow::Ok(threads.into_iter().map(join).collect::<Result<_, std::io::Error>>()?)
    })?;
    Ok(gather(plan, start, driven))
}

/// Raises the limit of open files, and so of connections, to the hard limit. If that fails or is not enough, connecting
/// reports it.
fn allow_many_files() {
    let limit = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

fn gather(plan: &Plan, start: Instant, driven: Vec<ThreadResults>) -> Measured {
    let end = driven.iter().map(|thread| thread.end).max();
    let elapsed = end.map_or(Duration::ZERO, |end| end - start);
    let measured_from = start + plan.warmup;
    let (mut tallies, mut lateness, mut cpu_time) = (Tallies::new(measured_from), None::<Lateness>, Duration::ZERO);
    let (mut last_answer, mut records) = (None, Vec::new());
    for thread in driven {
        tallies.merge(&thread.tallies);
        cpu_time += thread.cpu_time;
        last_answer = last_answer.max(thread.last_answer);
        records.extend(thread.records);
        match (&mut lateness, thread.lateness) {
            (Some(sum), Some(other)) => sum.merge(&other),
            (sum, other) => *sum = sum.take().or(other),
        }
    }
    records.sort_by_key(|&(number, _)| number);
    let records: Vec<Record> = records.into_iter().map(|(_, record)| record).collect();
    let cost = Cost { cpu_time, elapsed, requests: records.iter().map(|record| record.sent).sum() };
    let elapsed = last_answer.map_or(Duration::ZERO, |last| last.saturating_duration_since(measured_from));
    Measured { elapsed, tallies, records, cost, lateness }
}

/// The addresses for the connections, in turn.
pub(crate) fn addresses(plan: &Plan, control: &Connection) -> Vec<String> {
    let mut addresses =
        if plan.spread { control.store_addresses(plan.dial_timeout) } else { vec![control.endpoint().to_owned()] };
    addresses.truncate(plan.connections);
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::redis::Redis;
    use crate::load::mix::Operation;
    use crate::load::socket::TIMED_OUT;
    use dkc::client::Namespace;
    use dkc::client::blocking::Client;
    use dkc::client::core::{Answer as ClientAnswer, Op};
    use dkc::sim::host::{ClosedPort, Server};
    use std::io::{Read, Write};
    use std::net::{Shutdown, TcpListener, TcpStream};

    /// Length of an increment with a key of 16 bytes in the Redis protocol, for which a test server takes a few lines.
    const COMMAND_BYTES: usize = "*3\r\n$6\r\nINCRBY\r\n$16\r\n0123456789abcdef\r\n$1\r\n1\r\n".len();

    /// Serves every connection in a thread. For each command, `answer` is called with the command's number on its
    /// connection. It returns false to end the connection.
    fn serve(answer: impl Fn(usize, &mut TcpStream) -> bool + Send + Sync + 'static) -> Vec<String> {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let endpoint = listener.local_addr().expect("bound").to_string();
        let answer = std::sync::Arc::new(answer);
        thread::spawn(move || {
            for stream in listener.incoming() {
                let (mut stream, answer) = (stream.expect("a client"), answer.clone());
                thread::spawn(move || {
                    let mut number = 0;
                    while stream.read_exact(&mut [0; COMMAND_BYTES]).is_ok() && answer(number, &mut stream) {
                        number += 1;
                    }
                    // Closing a socket with unread data would reset it, and discard answers that the client has not
                    // read yet.
                    let _ = stream.shutdown(Shutdown::Write).and_then(|()| stream.read_to_end(&mut Vec::new()));
                });
            }
        });
        vec![endpoint]
    }

    #[test]
    fn a_run_leaves_no_session_behind() {
        let server = Server::start();
        let mut plan =
            plan(&["--endpoints", &server.endpoint(), "--requests", "50", "--connections", "3", "--threads", "2"]);
        let outcome = run(&mut plan).expect("reachable");
        assert_eq!(outcome.measured.tallies.of(Operation::Increment).requests, 50);
        let mut client = Client::connect(&[server.endpoint()], Duration::from_secs(60)).expect("served");
        let listed = client.call(Op::ListSessions { after: Vec::new(), limit: 1 }).expect("served");
        assert!(matches!(&listed, ClientAnswer::Sessions(sessions) if sessions.open == 0), "{listed:?}");
    }

    #[test]
    fn keys_are_routed_as_their_namespace_hashes_them() {
        let server = Server::start_cluster(1, 4);
        let mut client = Client::connect(&[server.endpoint()], Duration::from_secs(60)).expect("served");
        let namespace = Namespace { name: "a".to_owned(), ..Namespace::default() };
        let namespace = client.create_namespace(namespace).expect("new");
        client.select(namespace.scope());
        let mut plan = Plan { namespace, ..plan(&["--endpoints", &server.endpoint(), "--route", "--requests", "1"]) };
        run(&mut plan).expect("reachable");

        let owners = plan.owners.expect("routed");
        let keys = (0..100).map(|number| (number.to_string(), 1));
        let of_one_shard: Vec<_> = keys.filter(|(key, _)| owners.of_key(key.as_bytes()).0 == 0).collect();
        assert_eq!(client.increment_many(&of_one_shard).expect("counted").parts.len(), 1);
    }

    #[test]
    fn a_large_cluster_gets_batches_by_shard_unless_they_would_change_the_load() {
        let server = Server::start_cluster(BY_SHARD_NODES_MIN, 18);
        let endpoint = server.endpoint();
        let others = [&["--mixed-batches"][..], &["--distribution", "zipf:0.99"], &["--keys", "9"]];
        for (flags, by_shard) in others.map(|flags| (flags, false)).into_iter().chain([(&[][..], true)]) {
            let mut plan = plan(&[&["--endpoints", &endpoint, "--requests", "4", "--batch", "3"], flags].concat());
            let outcome = run(&mut plan).expect("reachable");
            assert_eq!((plan.by_shard, outcome.measured.tallies.of(Operation::Increment).requests), (by_shard, 4));
        }
    }

    fn acknowledge(stream: &mut TcpStream) -> bool {
        stream.write_all(b":1\r\n").is_ok()
    }

    fn plan(arguments: &[&str]) -> Plan {
        Plan::parse(&[&["--warmup", "0"], arguments].concat()).expect("valid")
    }

    #[test]
    fn a_number_of_requests_is_kept_to_over_all_threads_and_connections() {
        let server = serve(|_, stream| acknowledge(stream));
        for pace in [&[][..], &["--rate", "10000"], &["--rate", "10000", "--arrivals", "poisson"]] {
            let shape = ["--requests", "101", "--connections", "5", "--threads", "2", "--depth", "3", "--batch", "7"];
            let measured = measure::<Redis>(&plan(&[&shape, pace].concat()), &server).expect("reachable");
            let tally = measured.tallies.of(Operation::Increment);
            assert_eq!((tally.requests, tally.keys, tally.latency.len()), (101, 707, 101));
            assert_eq!((measured.cost.requests, measured.failures().count()), (101, 0));
            assert_eq!(measured.lateness.map(|lateness| lateness.all.len()), (!pace.is_empty()).then_some(101));
        }
    }

    #[test]
    fn another_thread_can_stop_a_run() {
        let plan = plan(&["--requests", "1000", "--connections", "1", "--depth", "1", "--batch", "1"]);
        let stop_at = Arc::clone(&plan.stop_at);
        let server = serve(move |number, stream| {
            if number == 4 {
                stop_at.get_or_init(Instant::now);
            }
            acknowledge(stream)
        });
        let measured = measure::<Redis>(&plan, &server).expect("reachable");
        assert_eq!((measured.tallies.of(Operation::Increment).requests, measured.failures().count()), (5, 0));
    }

    #[test]
    fn requests_that_a_server_holds_up_have_waited_since_they_were_due() {
        const HOLD: Duration = Duration::from_millis(300);
        let server = serve(|number, stream| {
            if number == 0 {
                thread::sleep(HOLD);
            }
            acknowledge(stream)
        });
        // One request at a time, and all are due within 100 milliseconds. None can leave before the server answers the
        // first, which is 200 milliseconds after the last was due. A loop that measures from the time of sending would
        // see only one slow request.
        let plan = plan(&["--rate", "1000", "--requests", "100", "--connections", "1", "--depth", "1", "--batch", "1"]);
        let measured = measure::<Redis>(&plan, &server).expect("reachable");
        let (latency, lateness) =
            (&measured.tallies.of(Operation::Increment).latency, measured.lateness.expect("open"));
        let at_least = |micros: u128| micros >= (HOLD - Duration::from_millis(101)).as_micros();
        assert!(at_least(u128::from(latency.min() / 1_000)), "{} ns", latency.min());
        assert!(at_least(u128::from(lateness.all.value_at_percentile(50.0) / 1_000)));
        assert_eq!((latency.len(), lateness.own.len()), (100, 100));
    }

    #[test]
    fn what_is_in_flight_when_a_server_hangs_up_is_unknown() {
        let server = serve(|number, stream| number < 10 && acknowledge(stream));
        let shape = ["--connections", "3", "--depth", "4", "--batch", "5", "--validate"];
        let measured = measure::<Redis>(&plan(&shape), &server).expect("reachable");
        let tally = measured.tallies.of(Operation::Increment);
        assert_eq!((tally.requests, tally.unknown), (2 * 3, 3 * 4 * 5), "two answered and four in flight on each");
        let unknown = |record: &Record| (0..100).filter(|&serial| record.ledger.fate(serial).is_unknown).eq(10..30);
        assert!(measured.records.iter().all(|record| record.sent == 6 && unknown(record)));
        assert_eq!(measured.failures().count(), 3);
    }

    #[test]
    fn a_server_that_falls_silent_is_given_up() {
        let server = serve(|_, _| true);
        for pace in [&[][..], &["--rate", "10000"]] {
            let shape = ["--connections", "2", "--depth", "1", "--timeout", "0.05"];
            let measured = measure::<Redis>(&plan(&[&shape, pace].concat()), &server).expect("reachable");
            assert_eq!(measured.failures().collect::<Vec<_>>(), [TIMED_OUT; 2]);
            assert_eq!(measured.tallies.of(Operation::Increment).unknown, 2 * 1_024);
        }
    }

    #[test]
    fn nobody_to_connect_to_is_an_error() {
        let closed = ClosedPort::new();
        let error = measure::<Redis>(&plan(&[]), &[closed.endpoint().to_owned()]).err().expect("nobody listens");
        assert!(matches!(error.downcast_ref(), Some(dkc::client::ClientError::Unreachable { .. })));
    }
}
