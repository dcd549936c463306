//! Runs against servers in this process.

use super::*;
use crate::compare::redis::Redis;
use crate::load::mix::Operation;
use crate::load::socket::{Socket, TIMED_OUT};
use crate::protocol::{Answer, Request};
use dkc::client::blocking::Client;
use dkc::client::core::{Answer as ClientAnswer, Op};
use dkc::client::{ClientError, Namespace};
use dkc::host::{ClosedPort, Server};
use dkc::types::ids::NodeNumber;
use dkc::wire::frame::Decoder;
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
fn the_request_count_is_exact_across_all_threads_and_connections() {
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
    let (latency, lateness) = (&measured.tallies.of(Operation::Increment).latency, measured.lateness.expect("open"));
    let at_least = |micros: u128| micros >= (HOLD - Duration::from_millis(101)).as_micros();
    assert!(at_least(u128::from(latency.min() / 1_000)), "{} ns", latency.min());
    assert!(at_least(u128::from(lateness.all.value_at_percentile(50.0) / 1_000)));
    assert_eq!((latency.len(), lateness.own.len()), (100, 100));
}

#[test]
fn what_is_in_flight_when_a_server_hangs_up_is_unknown() {
    let server = serve(|number, stream| number < 10 && acknowledge(stream));
    let shape = ["--connections", "3", "--depth", "4", "--batch", "5", "--validate"];
    let measured = measure::<Redis>(&Plan { redials: false, ..plan(&shape) }, &server).expect("reachable");
    let tally = measured.tallies.of(Operation::Increment);
    assert_eq!((tally.requests, tally.unknown), (2 * 3, 3 * 4 * 5), "two answered and four in flight on each");
    let unknown = |record: &Record| (0..100).filter(|&serial| record.ledger.fate(serial).is_unknown).eq(10..30);
    assert!(measured.records.iter().all(|record| record.sent == 6 && unknown(record)));
    assert_eq!(measured.failures().count(), 3);
}

#[test]
fn a_broken_connection_is_dialed_again_and_its_node_is_named() {
    for pace in [&[][..], &["--rate", "100000"]] {
        let server = serve(|number, stream| number < 2 && acknowledge(stream));
        let shape = ["--connections", "1", "--depth", "1", "--batch", "1", "--requests", "8", "--timeout", "60"];
        let nodes = [(server[0].clone(), NodeNumber(7))].into();
        let measured = measure::<Redis>(&Plan { nodes, ..plan(&[&shape, pace].concat()) }, &server).expect("reachable");
        let tally = measured.tallies.of(Operation::Increment);
        assert_eq!((tally.requests, tally.unknown), (6, 2), "every third request has no answer");
        let failure = format!("node 7 at {}: the server closed the connection", server[0]);
        assert_eq!(measured.failures().collect::<Vec<_>>(), [&failure; 2]);
        let outages: Vec<_> =
            measured.outages.iter().map(|at| (at.node.map(NodeNumber), at.end_seconds.is_some())).collect();
        assert_eq!(outages, [(Some(NodeNumber(7)), true); 2]);
    }
}

/// The Redis protocol with servers that cannot be dialed again.
struct OpenedOnce(Redis);

impl Protocol for OpenedOnce {
    type Writer = <Redis as Protocol>::Writer;

    fn open(plan: &Plan, endpoint: &str, deadline: Instant) -> Result<(Socket, Self), ClientError> {
        if thread::current().name() == Some("redial") {
            return Err(ClientError::Unreachable { reason: "it is down".to_owned() });
        }
        Redis::open(plan, endpoint, deadline).map(|(socket, redis)| (socket, OpenedOnce(redis)))
    }

    fn write(&mut self, writer: &mut Self::Writer, out: &mut Vec<u8>, id: u64, request: &Request<'_>) {
        self.0.write(writer, out, id, request);
    }

    fn next_answer(&mut self, received: &mut Decoder) -> Result<Option<(u64, Answer)>, String> {
        self.0.next_answer(received)
    }
}

#[test]
fn a_run_goes_on_without_a_node_that_stays_down_and_ends_if_it_was_the_only_one() {
    let (dead, alive) = (serve(|_, _| false).remove(0), serve(|_, stream| acknowledge(stream)).remove(0));
    for pace in [&[][..], &["--rate", "100000"]] {
        let run = |addresses: &[String], flags: [&str; 4]| {
            let plan = plan(&[&["--depth", "1", "--batch", "1", "--requests", "50"], &flags[..], pace].concat());
            let measured = measure::<OpenedOnce>(&plan, addresses).expect("reachable");
            let [outage] = &measured.outages[..] else { panic!("{:?}", measured.outages) };
            assert_eq!((&outage.address, outage.end_seconds), (&dead, None));
            let tally = measured.tallies.of(Operation::Increment);
            (tally.requests, tally.unknown)
        };
        assert_eq!(run(&[dead.clone(), alive.clone()], ["--connections", "2", "--timeout", "600"]), (49, 1));
        assert_eq!(run(std::slice::from_ref(&dead), ["--connections", "1", "--timeout", "0.1"]), (0, 1));
    }
}

#[test]
fn a_run_that_is_dialed_again_sends_each_key_once_and_closes_all_its_sessions() {
    let server = Server::start_breaking(4);
    let shape = "--distribution sequential --keys 100 --batch 10 --connections 1 --depth 1 --validate --timeout 60";
    let endpoint = server.endpoint();
    let mut plan = plan(&shape.split(' ').chain(["--endpoints", &endpoint]).collect::<Vec<_>>());
    let measured = run(&mut plan).expect("reachable").measured;
    assert_eq!((measured.failures().count(), server.increments_received()), (2, 100));

    let validation = crate::validate::validate(&plan, &measured.records).expect("read");
    assert_eq!((validation.acknowledged, validation.unknown, validation.wrong), (80, 20, 0));
    let mut client = Client::connect(&[server.endpoint()], Duration::from_secs(60)).expect("served");
    let listed = client.call(Op::ListSessions { after: Vec::new(), limit: 1 }).expect("served");
    assert!(matches!(&listed, ClientAnswer::Sessions(sessions) if sessions.open == 0), "{listed:?}");
}

#[test]
fn a_server_that_falls_silent_is_given_up() {
    let server = serve(|_, _| true);
    for pace in [&[][..], &["--rate", "10000"]] {
        let shape = ["--connections", "2", "--depth", "1", "--timeout", "0.05"];
        let measured = measure::<Redis>(&plan(&[&shape, pace].concat()), &server).expect("reachable");
        assert_eq!(measured.failures().collect::<Vec<_>>(), [&format!("{}: {TIMED_OUT}", server[0]); 2]);
        assert_eq!(measured.tallies.of(Operation::Increment).unknown, 2 * 1_024);
    }
}

#[test]
fn nobody_to_connect_to_is_an_error() {
    let closed = ClosedPort::new();
    let error = measure::<Redis>(&plan(&[]), &[closed.endpoint().to_owned()]).err().expect("nobody listens");
    assert!(matches!(error.downcast_ref(), Some(ClientError::Unreachable { .. })));
}
