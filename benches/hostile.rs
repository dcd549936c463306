//! The effect of misbehaving clients on the latency of a well-behaved client and on the memory of the server.
//!
//! `cargo bench --bench hostile [-- --seconds N] [--only TEXT]`; with `--only` just the kinds whose names contain TEXT.
//!
//! The server has its defaults. One well-behaved client increments a key at a low fixed rate, one request at a time.
//! Its latencies count from the moment at which a request was due, so every request that falls into a stall shows it.
//! They are measured alone, and then again while one kind of hostile client loads the same store. Each kind gets a new
//! server, so that its memory figures are its own.
//!
//! Everything runs on one machine, so the figures include the processor time that the hostile clients use themselves.
//!
//! With `--test`, or when not run by `cargo bench`, everything is small and short: that only shows that it still works.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a benchmark reads clocks and starts processes"
)]

mod mode;
#[allow(dead_code, reason = "tests need more of it")]
#[path = "../tests/it/harness/raw.rs"]
mod raw;

use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use dkc::client::blocking::Connection;
use dkc::types::ids::Sequence;
use dkc::types::keys::PackedKeys;
use dkc::types::limits::REQUEST_BYTES_MAX;
use dkc::wire::client::{Encoder, Opened, Reply, SessionStamp};
use dkc::wire::frame::{FrameKind, push_frame};
use hdrhistogram::Histogram;
use mode::is_measuring;
use raw::{RawConnection, increment, top};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Requests per second of the well-behaved client. The rate is so low that a request is answered before the next one is
/// due. So a delay is that of the request itself, and not of those queued before it.
const RATE: u32 = 200;
const TIMEOUT: Duration = Duration::from_secs(60);

/// The parameters of a hostile client, and its counter of what it has done.
struct HostileClient<'a> {
    address: &'a str,
    size: u64,
    /// Set once the load is at its full strength.
    ready: &'a AtomicBool,
    stop: &'a AtomicBool,
    done: &'a AtomicU64,
}

impl HostileClient<'_> {
    fn is_running(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }

    fn begin(&self) {
        self.ready.store(true, Ordering::Relaxed);
    }

    fn count(&self) {
        self.done.fetch_add(1, Ordering::Relaxed);
    }

    /// Holds its connections open until the end.
    fn hold(&self, connections: Vec<RawConnection>) {
        self.begin();
        while self.is_running() {
            std::thread::sleep(Duration::from_millis(5));
        }
        drop(connections);
    }
}

/// If a client fails, the measurement still begins and ends.
impl Drop for HostileClient<'_> {
    fn drop(&mut self) {
        self.begin();
    }
}

/// A kind of hostile client: name, what it counts, size, and function.
type Kinds = [(&'static str, &'static str, u64, fn(&HostileClient<'_>)); 7];

const KINDS: Kinds = [
    ("slow readers", "connected, reading nothing", 100, slow_readers),
    ("half frames of 1 MiB", "sent", 1_000, half_frames),
    ("oversize frames in a loop", "refused", 1, oversize_frames),
    ("idle connections", "connected", 10_000, idle_connections),
    ("pipelined requests, again and again", "answered", 100_000, pipelined_requests),
    ("a session for each request, closed", "opened, used and closed", 1_000_000, sessions_closed),
    ("a session for each request, left open", "opened and used", 1_000_000, sessions_left_open),
];

/// Each connection requests as many large replies as the server accepts, and reads none.
fn slow_readers(hostile_client: &HostileClient<'_>) {
    let requests: Vec<u8> = (2..3_000).flat_map(|id| top(id, 10_000)).collect();
    let connections = (0..hostile_client.size).take_while(|_| hostile_client.is_running()).map(|_| {
        let mut raw = RawConnection::connect_with_hello(hostile_client.address);
        raw.stream.set_nonblocking(true).expect("set");
        while raw.stream.write_all(&requests).is_ok() {}
        hostile_client.count();
        raw
    });
    hostile_client.hold(connections.collect());
}

/// Each connection sends a large frame without its last byte.
fn half_frames(hostile_client: &HostileClient<'_>) {
    let frame = increment(2, 1_000, 1_000);
    let connections = (0..hostile_client.size).take_while(|_| hostile_client.is_running()).map(|_| {
        let mut raw = RawConnection::connect_with_hello(hostile_client.address);
        raw.send(&frame[..frame.len() - 1]);
        hostile_client.count();
        raw
    });
    hostile_client.hold(connections.collect());
}

/// Announces a frame that is too large, sends as much of it as the server accepts, is refused, and connects again.
fn oversize_frames(hostile_client: &HostileClient<'_>) {
    let mut frame = Vec::new();
    push_frame(&mut frame, FrameKind::Increment, 2, &vec![0; REQUEST_BYTES_MAX + 1]);
    hostile_client.begin();
    while hostile_client.is_running() {
        let mut raw = RawConnection::connect_with_hello(hostile_client.address);
        match raw.stream.write_all(&frame) {
            Err(error) if ![ErrorKind::BrokenPipe, ErrorKind::ConnectionReset].contains(&error.kind()) => {
                panic!("{error}")
            }
            _ => hostile_client.count(),
        }
    }
}

fn idle_connections(hostile_client: &HostileClient<'_>) {
    let connections = (0..hostile_client.size).take_while(|_| hostile_client.is_running()).map(|_| {
        hostile_client.count();
        RawConnection::connect_with_hello(hostile_client.address)
    });
    hostile_client.hold(connections.collect());
}

/// Sends all requests without waiting for replies, reads the replies at the same time, and starts again.
fn pipelined_requests(hostile_client: &HostileClient<'_>) {
    let requests: Vec<u8> = (0..hostile_client.size).flat_map(|id| increment(id, 1, 16)).collect();
    let mut raw = RawConnection::connect_with_hello(hostile_client.address);
    hostile_client.begin();
    while hostile_client.is_running() {
        let mut writer = raw.stream.try_clone().expect("a second handle");
        std::thread::scope(|scope| {
            scope.spawn(|| writer.write_all(&requests).expect("the server takes all of them, in its time"));
            for _ in 0..hostile_client.size {
                assert!(matches!(raw.reply(), Some((_, Reply::Increment(_)))));
                hostile_client.count();
            }
        });
    }
}

fn sessions_closed(hostile_client: &HostileClient<'_>) {
    use_sessions(hostile_client, true);
}

fn sessions_left_open(hostile_client: &HostileClient<'_>) {
    use_sessions(hostile_client, false);
}

/// Opens this many sessions, some hundred at a time, and sends one increment in each. If they stay open, a new connection
/// is made now and then, because the server limits the sessions of each connection.
fn use_sessions(hostile_client: &HostileClient<'_>, closes: bool) {
    const AT_ONCE: u64 = 500;
    let mut encoder = Encoder::new();
    let mut keys = PackedKeys::default();
    keys.push(b"hoarded");
    let mut raw = RawConnection::connect_with_hello(hostile_client.address);
    let answers = |raw: &mut RawConnection, bytes: &[u8]| -> Vec<Option<(u64, Reply)>> {
        raw.send(bytes);
        (0..AT_ONCE).map(|_| raw.reply()).collect()
    };
    for round in 1..=hostile_client.size.div_ceil(AT_ONCE) {
        if !closes && round % 8 == 0 {
            raw = RawConnection::connect_with_hello(hostile_client.address);
        }
        let mut bytes = Vec::new();
        (0..AT_ONCE).for_each(|id| encoder.open_session(&mut bytes, id, None));
        let opened = answers(&mut raw, &bytes);
        let (mut increments, mut closings) = (Vec::new(), Vec::new());
        for (id, answer) in (0..).zip(opened) {
            // The server refuses new sessions while all slots are taken by young ones.
            let Some((_, Reply::OpenSession(Opened { credentials, .. }))) = answer else {
                return hostile_client.hold(vec![raw]);
            };
            let stamp = SessionStamp { credentials, sequence: Sequence(1), acked_up_to: Sequence(0) };
            encoder.increment(&mut increments, id, &keys, &[1], false, Some(&stamp));
            encoder.close_session(&mut closings, id, &credentials, Sequence(1));
            hostile_client.count();
        }
        let counted = answers(&mut raw, &increments);
        assert!(counted.iter().all(|answer| matches!(answer, Some((_, Reply::Increment(_))))), "{:?}", counted[0]);
        if closes {
            let closed = answers(&mut raw, &closings);
            assert!(closed.iter().all(|answer| matches!(answer, Some((_, Reply::CloseSession)))), "{:?}", closed[0]);
        }
    }
    hostile_client.hold(vec![raw]);
}

/// A server of this build, or of the directory in `DKC_PROGRAMS`, on a free port of the loopback interface.
struct Server {
    child: Child,
    address: String,
    _folder: tempfile::TempDir,
}

impl Server {
    fn start() -> Server {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let other = std::env::var_os("DKC_PROGRAMS").map(|programs| Path::new(&programs).join("dkc-server"));
        let mut command = Command::new(other.unwrap_or(env!("CARGO_BIN_EXE_dkc-server").into()));
        command.env_remove("DKC_PROGRAMS");
        command.arg("--data-dir").arg(folder.path()).args(["--listen", "127.0.0.1:0", "--log-level", "error"]);
        let mut child = command.stdout(Stdio::piped()).spawn().expect("the server's binary runs");
        let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines().map_while(Result::ok);
        let address = lines.find_map(|line| line.strip_prefix("ready ").map(str::to_owned));
        let address = address.expect("the server says where it is ready, or why not");
        std::thread::spawn(move || lines.for_each(drop));
        Server { child, address, _folder: folder }
    }

    /// The resident memory of the process.
    fn resident_bytes(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).expect("it runs");
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("every process has a size");
        line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") << 10
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// What was measured.
struct Measurement {
    micros: Histogram<u64>,
    /// The highest value seen.
    resident_bytes: u64,
}

impl Measurement {
    fn quantile(&self, quantile: f64) -> f64 {
        self.micros.value_at_quantile(quantile) as f64 / 1_000.0
    }
}

/// Sends increments at the fixed rate and samples the server's memory. Ends when this much time has passed since
/// `ready` was set.
fn measure(server: &Server, client: &mut Connection, time: Duration, ready: &AtomicBool) -> Measurement {
    let micros = Histogram::new_with_max(TIMEOUT.as_micros() as u64, 3).expect("three digits of a minute fit");
    let mut measured = Measurement { micros, resident_bytes: server.resident_bytes() };
    let start = Instant::now();
    let mut end = None;
    for request in 1.. {
        let due = start + Duration::from_secs(1) / RATE * request;
        if ready.load(Ordering::Relaxed) && due > *end.get_or_insert(due + time) {
            break;
        }
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        client.increment(&[("well-behaved", 1)]).expect("a well-behaved client is served");
        measured.micros.saturating_record(due.elapsed().as_micros() as u64);
        if request % (RATE / 20) == 0 {
            measured.resident_bytes = measured.resident_bytes.max(server.resident_bytes());
        }
    }
    measured
}

/// Every connection needs a file descriptor, here and in the server. The server raises its own limit.
fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum })
        .expect("a process may do that");
}

fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    let tiny = !is_measuring();
    let seconds = arguments.iter().position(|argument| argument == "--seconds").map(|position| {
        let seconds = arguments.get(position + 1).and_then(|seconds| seconds.parse().ok());
        seconds.expect("--seconds needs a number")
    });
    let time = Duration::from_secs_f64(seconds.unwrap_or(if tiny { 0.2 } else { 8.0 }));
    raise_file_limit();
    println!("{RATE} increments/s, milliseconds; resident memory of the server in MiB, highest seen");
    println!("{:<38} {:>17} {:>26} {:>8} {:>8}", "", "alone", "meanwhile", "memory", "");
    println!(
        "{:<38} {:>8} {:>8} {:>8} {:>8} {:>8} {:>8} {:>8}  what was done",
        "hostile clients", "p50", "p99", "p50", "p99", "max", "alone", "mean."
    );
    let only =
        arguments.iter().position(|argument| argument == "--only").and_then(|position| arguments.get(position + 1));
    for (name, achievement, size, act) in KINDS {
        if only.is_some_and(|only| !name.contains(only)) {
            continue;
        }
        let size = if tiny { size.div_ceil(100) } else { size };
        let server = Server::start();
        let mut client = Connection::connect(std::slice::from_ref(&server.address), TIMEOUT).expect("it serves");
        // Some long keys, so that there can be large replies.
        let mut raw = RawConnection::connect_with_hello(&server.address);
        raw.send(&increment(2, 1_000, 1_000));
        assert!(matches!(raw.reply(), Some((2, Reply::Increment(_)))));
        let alone = measure(&server, &mut client, time, &AtomicBool::new(true));
        let (ready, stop, done) = (AtomicBool::new(false), AtomicBool::new(false), AtomicU64::new(0));
        let meanwhile = std::thread::scope(|scope| {
            let hostile_client =
                HostileClient { address: &server.address, size, ready: &ready, stop: &stop, done: &done };
            scope.spawn(move || act(&hostile_client));
            let measured = measure(&server, &mut client, time, &ready);
            stop.store(true, Ordering::Relaxed);
            measured
        });
        println!(
            "{name:<38} {:>8.2} {:>8.2} {:>8.2} {:>8.2} {:>8.2} {:>8} {:>8}  {} {achievement}",
            alone.quantile(0.5),
            alone.quantile(0.99),
            meanwhile.quantile(0.5),
            meanwhile.quantile(0.99),
            meanwhile.quantile(1.0),
            alone.resident_bytes >> 20,
            meanwhile.resident_bytes >> 20,
            done.load(Ordering::Relaxed),
        );
    }
}
