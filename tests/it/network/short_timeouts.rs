//! A blocking client with a short timeout loses its connections silently, or its node behind a load balancer.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use dkc::client::blocking::Client;
use dkc::types::limits::REQUEST_BYTES_MAX;
use dkc::wire::client::{Encoder, Reply, decode_reply};
use dkc::wire::frame::{Decoder, FrameKind, push_frame};

use super::report::Report;
use super::site::Site;
use crate::harness::cluster::Setup;
use crate::harness::proxy::LinkFault;

const TIMEOUTS: [Duration; 3] = [Duration::from_millis(20), Duration::from_millis(100), Duration::from_secs(1)];
const RECOVERY_MAX: Duration = Duration::from_secs(3);
const WAIT_MAX: Duration = Duration::from_secs(15);
/// How long the balancer still sends new connections to a node that is cut off.
const HEALTH_CHECK: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(50);
/// A client has recovered when this many calls in a row succeed.
const CALLS_IN_A_ROW: usize = 5;
const READ_BYTES: usize = 16 << 10;

/// A TCP proxy. On loopback all addresses are reachable, so it replaces those of the nodes by one that never answers.
struct Balancer {
    address: String,
    node: Mutex<String>,
    unreachable: TcpListener,
    connections: AtomicUsize,
    /// This many of the first connections carry nothing any more.
    dropped: AtomicUsize,
}

impl Balancer {
    fn start(node: &str) -> Arc<Balancer> {
        let listen = || TcpListener::bind("127.0.0.1:0").expect("a free port");
        let listener = listen();
        let balancer = Arc::new(Balancer {
            address: listener.local_addr().expect("it is bound").to_string(),
            node: Mutex::new(node.to_owned()),
            unreachable: listen(),
            connections: AtomicUsize::new(0),
            dropped: AtomicUsize::new(0),
        });
        let shared = Arc::clone(&balancer);
        spawn(move || listener.incoming().flatten().for_each(|client| shared.accept(&client)));
        balancer
    }

    fn accept(self: &Arc<Self>, client: &TcpStream) {
        let number = self.connections.fetch_add(1, Ordering::Relaxed);
        let node = TcpStream::connect(&*self.node.lock().expect("no panic")).expect("the node runs");
        for (from, to, is_reply) in [(client, &node, false), (&node, client, true)] {
            let [from, to] = [from, to].map(|stream| stream.try_clone().expect("a free descriptor"));
            let balancer = Arc::clone(self);
            spawn(move || balancer.forward(number, from, to, is_reply));
        }
    }

    fn forward(&self, number: usize, mut from: TcpStream, mut to: TcpStream, is_reply: bool) {
        let mut decoder = Decoder::new(REQUEST_BYTES_MAX);
        let mut buffer = [0; READ_BYTES];
        let _ = to.set_nodelay(true);
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            if number < self.dropped.load(Ordering::Relaxed) {
                continue;
            }
            decoder.space(count)[..count].copy_from_slice(&buffer[..count]);
            decoder.filled(count);

            while let Some(frame) = decoder.next_frame().expect("valid frames") {
                let mut bytes = Vec::new();
                if is_reply && let Ok(Reply::Welcome(mut welcome)) = decode_reply(frame.kind, frame.payload) {
                    let address = self.unreachable.local_addr().expect("it is bound");
                    welcome.stores.iter_mut().for_each(|store| store.address = address.to_string());
                    Encoder::new().welcome(&mut bytes, frame.request_id, &welcome);
                } else {
                    let kind = FrameKind::from_u8(frame.kind).expect("a known kind");
                    push_frame(&mut bytes, kind, frame.request_id, frame.payload);
                }
                let _ = to.write_all(&bytes);
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    }
}

/// How long it takes until the first of several calls in a row succeeds; at most `wait_max`.
fn time_to_count(client: &mut Client, wait_max: Duration) -> Duration {
    let began = Instant::now();
    let mut successes = Vec::new();
    while began.elapsed() < wait_max {
        match client.increment(format!("key {}", successes.len()), 1) {
            Ok(_) => successes.push(began.elapsed()),
            Err(_) => successes.clear(),
        }
        if successes.len() == CALLS_IN_A_ROW {
            return successes[0];
        }
        sleep(PAUSE);
    }
    wait_max
}

/// When `fault` returns, a new connection can serve the client.
fn check_recovery(report: &mut Report, fault: impl Fn(&Site, &Balancer, &mut Client)) {
    for timeout in TIMEOUTS {
        let site = Site::start_balanced(report, Setup { proxied: true, ..Setup::default() });
        let balancer = Balancer::start(&site.node(0).address);
        let mut client = Client::with_options(&site.cluster.options(std::slice::from_ref(&balancer.address), timeout));
        report.at_most(
            &format!("timeout {timeout:?}: first counts after"),
            time_to_count(&mut client, WAIT_MAX),
            RECOVERY_MAX,
        );

        fault(&site, &balancer, &mut client);
        let took = time_to_count(&mut client, WAIT_MAX);
        report.at_most(&format!("timeout {timeout:?}: counts again after"), took, RECOVERY_MAX);
        report.at_most("connections", balancer.connections.load(Ordering::Relaxed), 7);
    }
}

pub(super) fn lost_connections(report: &mut Report) {
    check_recovery(report, |_, balancer, _| {
        balancer.dropped.store(balancer.connections.load(Ordering::Relaxed), Ordering::Relaxed);
    });
}

pub(super) fn lost_node(report: &mut Report) {
    check_recovery(report, |site, balancer, client| {
        site.cluster.isolate(0, LinkFault::Stalled);
        time_to_count(client, HEALTH_CHECK);
        balancer.node.lock().expect("no panic").clone_from(&site.node(1).address);
    });
}
