//! A seeded test of the admin port: its real connections, access control and routes, on real sockets.
//!
//! The seed chooses the port's security, its timeouts, a crowd that takes its slots, and some clients that run at the
//! same time. Each must get the whole response to its own request, unless the model has a reason why its connection may
//! end. In the end no connection may be left. The node is starting, so the routes need no stores.
//!
//! The executor's clock cannot be set. So a timeout is either very short or too long to pass, and the model demands
//! only what holds on any machine: that it does not pass early, and that it does pass.

use std::cell::Cell;
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::time::{Duration, Instant};

use super::connections::{READ_BYTES, RECEIVED_BYTES_MAX, Timeouts};
use super::http::{ADMIN_HEADERS_MAX, REQUEST_BYTES_MAX};
use super::*;
use crate::cluster::state::ClusterState;
use crate::runtime::tests::remote::{
    BUFFER_BYTES, Ending, FOREIGN_GREETINGS, Remote, invalid_client_hello, listener_with_small_buffers,
};
use crate::runtime::tests::seeds::{Run, run_new_seeds, run_seeds};
use crate::sessions::token::SessionSecret;
use crate::store::peer::handshake::PortSecurity;
use crate::tls::{Authority, Connector};
use crate::types::limits::ADMIN_CONNECTIONS_MAX;
use dkc_testkit::mutant::assert_caught;

const SEEDS: Range<u64> = 0..100;
/// It bounds every wait of a seed.
const TEST_TIMEOUT: Duration = Duration::from_secs(120);
const SHORT_MICROS: u64 = 30_000;
const NEVER_MICROS: u64 = 3_600_000_000;
/// A response of this size does not fit into the buffers of the kernel.
const LARGE_BYTES: usize = 1 << 20;

/// The name of a path, and the function that makes its client.
type Script = (&'static str, fn(&mut World<'_>) -> Caller);

const SCRIPTS: [Script; 9] = [
    ("scraper", scraper),
    ("large request", large_request),
    ("many headers", many_headers),
    ("bytes behind the request", bytes_behind_the_request),
    ("client that leaves", client_that_leaves),
    ("damaged request", damaged_request),
    ("foreign protocol", foreign_protocol),
    ("invalid TLS handshake", invalid_tls_handshake),
    ("unfinished request", unfinished_request),
];

/// The paths besides the scripts and the endings.
const PATHS: [&str; 14] = [
    "open port",
    "secure port",
    "request timeout",
    "connection timeout",
    "idle crowd",
    "crowd of slow readers",
    "busy crowd",
    "too many bytes",
    "200",
    "400",
    "401",
    "403",
    "405",
    "431",
];

/// What a client must get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// The response of a route to its own request, with this status code.
    Routed(u16),
    /// This status code, for a request that is not understood.
    Unparsed(u16),
    /// Any valid response, or none.
    Any,
    /// The end of the connection, and perhaps a TLS alert.
    Alert,
    /// Nothing.
    Nothing,
}

/// A client, and its model.
struct Caller {
    remote: Remote,
    outcome: Outcome,
    is_head: bool,
    /// How the body of its response ends.
    suffix: String,
    /// Whether its connection stays open until the test or a timeout ends it.
    waits: bool,
    /// Whether its connection may end before it has its outcome.
    may_be_cut: bool,
    /// For how many steps it reads nothing.
    pause_steps: u64,
    connected_at: Instant,
}

/// Lets the test delay responses, as slow stores would.
#[derive(Default)]
struct Gate {
    is_closed: Cell<bool>,
    /// The requests that have come to it.
    arrivals: Cell<usize>,
}

struct World<'a> {
    run: &'a mut Run,
    address: SocketAddr,
    is_secure: bool,
    timeouts: Timeouts,
    connector: Connector,
    token: String,
    gate: Rc<Gate>,
    /// The number of connections that the port has.
    count_connections: Box<dyn Fn() -> usize>,
    callers: Vec<Caller>,
    began: Instant,
}

/// What the test appends to a response. It tells whose request that was, and sets its size.
fn suffix(id: &str, bytes: usize) -> String {
    format!("<{id}>{}", ".".repeat(bytes))
}

impl<'a> World<'a> {
    /// Starts the port on the present executor.
    fn new(run: &'a mut Run, disk: DiskWatch, timeouts: Timeouts) -> World<'a> {
        let is_secure = run.one_in(2);
        run.reach(if is_secure { "secure port" } else { "open port" });
        let port = if is_secure { PortSecurity::Secure } else { PortSecurity::Open };
        let listener = listener_with_small_buffers();
        let address = listener.local_addr().expect("bound");
        let admin = Admin {
            cluster: ClusterId(1),
            node: NodeId(1),
            clock: Clock::start(),
            lifecycle: Arc::new(Lifecycle::new(Phase::Starting, Vec::new())),
            security: Security::for_tests(port),
            logins: Arc::new(Logins::new(vec![SessionSecret([7; 16])], ClusterState::of_one_node())),
            user_load: Arc::default(),
            disk,
            disk_io: DiskIo::Threads,
            stores: Vec::new(),
        };
        let ca = Authority::derive(admin.cluster, &[0; 16]).certificate_pem();
        let connector = Connector::new(&ca).expect("valid");
        let token = admin.logins.operator_token().expect("there is a secret").to_string();
        let acceptor = admin.security.tls.client_acceptor().clone();
        let access = AccessControl::new(is_secure, admin.logins.clone(), admin.security.clone());
        let own = OwnCluster {
            address,
            ca,
            node: admin.node,
            logins: admin.logins.clone(),
            security: admin.security.clone(),
        };
        let console = Console::new(own, admin.lifecycle.clone(), admin.clock, true);

        let gate = Rc::new(Gate::default());
        let shared = Rc::clone(&gate);
        let answer = Rc::new(async move |request: &HttpRequest, client: &Client| {
            let mut response = admin.route(&console, &access, request, client).await;
            let bytes = request.parameter("bytes").and_then(|bytes| bytes.parse().ok()).unwrap_or(0);
            response.body += &suffix(&request.parameter("id").unwrap_or_default(), bytes);
            shared.arrivals.update(|count| count + 1);
            while shared.is_closed.get() {
                tasks::sleep(1).await;
            }
            response
        });
        // The task that accepts has a reference, and so has each connection.
        let weak = Rc::downgrade(&answer);
        let count_connections = Box::new(move || weak.strong_count() - 1);
        tasks::spawn(connections::serve(listener, acceptor, timeouts, answer));
        let callers = Vec::new();
        World {
            run,
            address,
            is_secure,
            timeouts,
            connector,
            token,
            gate,
            count_connections,
            callers,
            began: Instant::now(),
        }
    }

    /// Connects, and queues these bytes.
    fn connect(&mut self, is_tls: bool, bytes: &[u8], outcome: Outcome) -> Caller {
        let connected_at = Instant::now();
        let mut remote = Remote::client(is_tls.then_some(&self.connector));
        remote.attach(self.run, TcpStream::connect(self.address).expect("it listens"));
        remote.send(self.run, bytes);
        let pause_steps = self.run.pick(&[0, 0, 100]);
        let suffix = String::new();
        Caller { remote, outcome, is_head: false, suffix, waits: false, may_be_cut: false, pause_steps, connected_at }
    }

    /// Sends a valid request for a response with this many further bytes. `edit` may change it first; it lacks the
    /// empty line at its end.
    fn request(&mut self, method: &str, bytes: usize, edit: impl FnOnce(&mut Run, String) -> Vec<u8>) -> Caller {
        let (path, code) = self.run.pick(&[
            ("/livez", 200),
            ("/readyz", 503),
            ("/metrics", 200),
            ("/%73tatus", 200),
            ("/nothing%", 404),
            ("/console", 200),
            ("/console/keys", 503),
        ]);
        let is_tls = self.run.one_in(2);
        let wrong_token = format!("dkc_0_{}", "ab".repeat(16));
        let token = self.run.pick(&[None, Some(&self.token), Some(&self.token), Some(&wrong_token)]);
        let code = match path {
            "/livez" | "/readyz" => code,
            _ if self.is_secure && !is_tls => 403,
            "/console" => code,
            _ if token == Some(&wrong_token) || (token.is_none() && self.is_secure) => 401,
            _ => code,
        };

        let id = self.callers.len().to_string();
        let login = token.map_or("Accept: */*".into(), |token| format!("Authorization: Bearer {token}"));
        let head = format!("{method} {path}?id={id}&bytes={bytes} HTTP/1.1\r\nHost: 127.0.0.1\r\n{login}\r\n");
        let request = edit(self.run, head);
        let caller = self.connect(is_tls, &request, Outcome::Routed(code));
        Caller { is_head: method == "HEAD", suffix: suffix(&id, bytes), ..caller }
    }

    /// Lets the port and all clients run, until `is_done`.
    async fn run_until(&mut self, is_done: impl Fn(&World<'_>) -> bool) {
        let mut steps = 0_u64;
        while !is_done(self) {
            assert!(self.began.elapsed() < TEST_TIMEOUT, "the test has timed out");
            for index in 0..self.callers.len() {
                let caller = &mut self.callers[index];
                let had_ended = caller.remote.has_ended;
                caller.remote.step(self.run, caller.pause_steps == 0);
                caller.pause_steps = caller.pause_steps.saturating_sub(1);
                if caller.remote.has_ended && !had_ended {
                    self.check(index);
                }
            }
            steps += 1;
            if steps.is_multiple_of(64) {
                tasks::sleep(1).await;
            } else if self.run.one_in(2) {
                tokio::task::yield_now().await;
            }
            // A connection that was replaced ends when its task runs next.
            assert!((self.count_connections)() <= ADMIN_CONNECTIONS_MAX + 1);
        }
    }

    /// Runs until all clients that do not wait have their outcome.
    async fn settle(&mut self) {
        self.run_until(|world| world.callers.iter().all(|caller| caller.waits || caller.remote.has_ended)).await;
    }

    /// Checks what a client has got before its connection ended.
    fn check(&mut self, index: usize) {
        let Caller { remote, outcome, is_head, suffix, waits, may_be_cut, connected_at, .. } = &self.callers[index];
        let timeout = Duration::from_micros(self.timeouts.request_micros.min(self.timeouts.connection_micros));
        let has_sent_too_much = remote.written_bytes > RECEIVED_BYTES_MAX;
        if has_sent_too_much {
            self.run.reach("too many bytes");
        }
        let may_be_cut = *may_be_cut || has_sent_too_much || connected_at.elapsed() >= timeout;
        assert!(!waits || may_be_cut, "the connection of client {index} has ended early");

        let response = if *outcome == Outcome::Alert { None } else { parse_response(&remote.received, *is_head) };
        let code = match (*outcome, response) {
            (Outcome::Alert, _) => return,
            (Outcome::Nothing, _) => return assert_eq!(remote.received, [0_u8; 0], "client {index}"),
            (Outcome::Any, None) if remote.received.is_empty() => return,
            (_, None) => return assert!(may_be_cut, "client {index} has got only {} bytes", remote.received.len()),
            (Outcome::Any, Some(_)) => return,
            (Outcome::Unparsed(expected), Some((code, _))) => {
                assert_eq!(code, expected, "client {index}");
                code
            }
            (Outcome::Routed(expected), Some((code, body))) => {
                assert_eq!(code, expected, "client {index}");
                assert!(*is_head || body.ends_with(suffix.as_bytes()), "client {index} has got another's response");
                code
            }
        };
        PATHS.into_iter().filter(|path| path.parse() == Ok(code)).for_each(|path| self.run.reach(path));
    }

    /// Adds some clients, and returns their number.
    fn add_random_callers(&mut self) -> usize {
        let count = 1 + self.run.below(8);
        for _ in 0..count {
            let (name, script) = self.run.pick(&SCRIPTS);
            self.run.reach(name);
            let caller = script(self);
            self.callers.push(caller);
        }
        count
    }

    /// Fills all slots with valid requests, whose clients read nothing yet.
    async fn add_crowd(&mut self, bytes: usize) {
        for count in 1..=ADMIN_CONNECTIONS_MAX {
            let caller = self.request("GET", bytes, complete);
            self.callers.push(Caller { waits: true, pause_steps: u64::MAX, ..caller });
            self.run_until(|world| world.gate.arrivals.get() == count).await;
        }
    }

    /// Lets the clients that wait read to the end.
    async fn stop_waiting(&mut self) {
        for caller in &mut self.callers {
            caller.waits = false;
            caller.pause_steps = 0;
        }
        self.settle().await;
    }
}

/// The status code and the body of a response, if it is complete. Nothing may follow it.
fn parse_response(bytes: &[u8], is_head: bool) -> Option<(u16, &[u8])> {
    let mut headers = [httparse::EMPTY_HEADER; 32];
    let mut response = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(head_bytes) = response.parse(bytes).expect("valid HTTP") else { return None };
    let length = response.headers.iter().find(|header| header.name == "Content-Length").expect("it has a length");
    let length: usize = if is_head { 0 } else { String::from_utf8_lossy(length.value).parse().expect("a number") };
    let body = &bytes[head_bytes..];
    assert!(body.len() <= length, "bytes follow the response");
    (body.len() == length).then_some((response.code?, body))
}

fn complete(_: &mut Run, head: String) -> Vec<u8> {
    (head + "\r\n").into_bytes()
}

fn scraper(world: &mut World<'_>) -> Caller {
    let method = world.run.pick(&["GET", "GET", "GET", "HEAD", "POST"]);
    let bytes = if world.run.one_in(4) { LARGE_BYTES } else { world.run.near(&BUFFER_BYTES) };
    let caller = world.request(method, bytes, complete);
    if method == "POST" { Caller { outcome: Outcome::Unparsed(405), ..caller } } else { caller }
}

fn large_request(world: &mut World<'_>) -> Caller {
    let length = world.run.near(&[READ_BYTES, REQUEST_BYTES_MAX, REQUEST_BYTES_MAX, 2 * REQUEST_BYTES_MAX]);
    let padded = |_: &mut Run, head: String| {
        let head = head + "Cookie: ";
        format!("{head}{}\r\n\r\n", "a".repeat(length - head.len() - 4)).into_bytes()
    };
    let caller = world.request("GET", 0, padded);
    if length > REQUEST_BYTES_MAX { Caller { outcome: Outcome::Unparsed(431), ..caller } } else { caller }
}

fn many_headers(world: &mut World<'_>) -> Caller {
    let count = world.run.near(&[ADMIN_HEADERS_MAX]);
    let caller = world.request("GET", 0, |run, head| complete(run, head + &"a: b\r\n".repeat(count - 2)));
    if count > ADMIN_HEADERS_MAX { Caller { outcome: Outcome::Unparsed(431), ..caller } } else { caller }
}

/// Further requests are ignored. They must not cost the first one the end of its response.
fn bytes_behind_the_request(world: &mut World<'_>) -> Caller {
    let length = world.run.near(&[READ_BYTES, 4 * READ_BYTES, 8 * READ_BYTES, RECEIVED_BYTES_MAX]);
    world.request("GET", LARGE_BYTES, |run, head| complete(run, head).into_iter().cycle().take(length).collect())
}

/// After a half-close it still gets its response.
fn client_that_leaves(world: &mut World<'_>) -> Caller {
    let mut caller = scraper(world);
    let ending = world.run.pick(&Ending::ALL);
    caller.remote.ending = Some(ending);
    Caller { may_be_cut: ending.is_abrupt(), ..caller }
}

fn damaged_request(world: &mut World<'_>) -> Caller {
    let mut caller = world.request("GET", 0, |run, head| {
        let mut request = complete(run, head);
        let position = run.below(request.len());
        let any = run.below(256) as u8;
        request[position] = run.pick(&[any, any, b'%', b'\n', b' ', 0, 0xff]);
        request
    });
    // The request may now lack its end.
    caller.remote.ending = Some(Ending::HalfClose);
    Caller { outcome: Outcome::Any, ..caller }
}

fn foreign_protocol(world: &mut World<'_>) -> Caller {
    let is_tls = world.run.one_in(2);
    let greeting = world.run.pick(&FOREIGN_GREETINGS);
    world.connect(is_tls, greeting, Outcome::Unparsed(400))
}

fn invalid_tls_handshake(world: &mut World<'_>) -> Caller {
    let hello = invalid_client_hello(world.run);
    world.connect(false, &hello, Outcome::Alert)
}

/// It falls silent within the TLS handshake or within its request, or sends nothing at all.
fn unfinished_request(world: &mut World<'_>) -> Caller {
    let caller = if world.run.one_in(2) {
        let hello = invalid_client_hello(world.run);
        let length = world.run.pick(&[0, 1, 2, 3, hello.len() - 1]);
        world.connect(false, &hello[..length], Outcome::Nothing)
    } else {
        world.request("GET", 0, |run, head| head.as_bytes()[..run.below(head.len() + 1)].to_vec())
    };
    Caller { outcome: Outcome::Nothing, waits: true, ..caller }
}

/// Silent connections take all slots. The oldest make room for the clients, which are all served.
async fn idle_crowd(world: &mut World<'_>) {
    world.run.reach("idle crowd");
    let crowd = ADMIN_CONNECTIONS_MAX + world.run.below(3);
    for _ in 0..crowd {
        let caller = world.connect(false, &[], Outcome::Nothing);
        world.callers.push(Caller { waits: true, pause_steps: 0, ..caller });
    }
    // A client that has finished leaves its slot to the next one.
    let replaced_max = crowd + world.add_random_callers() - ADMIN_CONNECTIONS_MAX;
    world.callers[..replaced_max].iter_mut().for_each(|caller| caller.may_be_cut = true);
    world.callers[..=crowd - ADMIN_CONNECTIONS_MAX].iter_mut().for_each(|caller| caller.waits = false);
    world.settle().await;
}

/// The oldest slow reader makes room for a scraper.
async fn crowd_of_slow_readers(world: &mut World<'_>) {
    world.run.reach("crowd of slow readers");
    world.add_crowd(LARGE_BYTES).await;
    world.callers[0].may_be_cut = true;
    let caller = scraper(world);
    world.callers.push(caller);
    world.settle().await;
    world.stop_waiting().await;
}

/// Requests that wait for the stores keep their slots, and a further connection is closed.
async fn busy_crowd(world: &mut World<'_>) {
    world.run.reach("busy crowd");
    world.gate.is_closed.set(true);
    world.add_crowd(0).await;
    world.callers.iter_mut().for_each(|caller| caller.pause_steps = 0);
    let caller = world.connect(false, &[], Outcome::Nothing);
    world.callers.push(caller);
    world.settle().await;
    world.gate.is_closed.set(false);
    world.stop_waiting().await;
}

/// A silent client times out. With the timeout of the connection, so does one that never reads or never closes.
async fn short_timeout(world: &mut World<'_>) {
    let caller = unfinished_request(world);
    world.callers.push(caller);
    world.add_random_callers();
    if world.timeouts.connection_micros == SHORT_MICROS {
        let caller = world.request("GET", LARGE_BYTES, complete);
        world.callers.push(Caller { pause_steps: u64::MAX, ..caller });
        // Connections are accepted in order, so once the last one has ended, all have been served.
        let last = world.connect(false, &[], Outcome::Nothing);
        world.callers.push(Caller { waits: true, ..last });
        let has_last_ended = |world: &World<'_>| world.callers.last().is_some_and(|last| last.remote.has_ended);
        world.run_until(|world| has_last_ended(world) && (world.count_connections)() == 0).await;
        world.run.reach("connection timeout");
    } else {
        world.run_until(|world| world.callers.iter().all(|caller| caller.remote.has_ended)).await;
        world.run.reach("request timeout");
    }
    world.stop_waiting().await;
}

async fn run_scenario(run: &mut Run, disk: DiskWatch) {
    let scenario = run.below(12);
    let micros = |short_in| if scenario == short_in { SHORT_MICROS } else { NEVER_MICROS };
    let mut world = World::new(run, disk, Timeouts { request_micros: micros(0), connection_micros: micros(1) });
    match scenario {
        0 | 1 => short_timeout(&mut world).await,
        2 => idle_crowd(&mut world).await,
        3 => crowd_of_slow_readers(&mut world).await,
        4 => busy_crowd(&mut world).await,
        _ => {
            world.add_random_callers();
            world.settle().await;
        }
    }

    // The port must free a slot when its client goes, without a timeout.
    for caller in world.callers.iter_mut().filter(|caller| !caller.remote.has_ended) {
        caller.remote.ending = Some(world.run.pick(&[Ending::HalfClose, Ending::Reset]));
    }
    world.stop_waiting().await;
    world.callers.clear();
    world.run_until(|world| (world.count_connections)() == 0).await;
}

/// The test of one seed. The port runs on the test's thread, where injected bugs are active.
fn seed_runner() -> impl Fn(&mut Run) {
    let disk = DiskWatch::start(std::env::temp_dir()).expect("a thread");
    move |run: &mut Run| {
        let executor = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("descriptors");
        tokio::task::LocalSet::new().block_on(&executor, run_scenario(run, disk.clone()));
    }
}

fn paths() -> Vec<&'static str> {
    SCRIPTS.iter().map(|(name, _)| *name).chain(PATHS).chain(Ending::PATHS).collect()
}

#[test]
fn random_connections_to_the_admin_port_follow_the_model() {
    run_seeds(SEEDS, &paths(), seed_runner());
}

#[test]
#[ignore = "runs for a minute"]
fn random_connections_to_the_admin_port_follow_the_model_for_a_long_time() {
    run_new_seeds(SEEDS, &paths(), seed_runner());
}

#[test]
fn the_model_of_the_admin_port_notices_injected_bugs() {
    for name in ["busy-admin-connections-replaced", "admin-closes-with-unread-bytes"] {
        assert_caught(name, || run_seeds(SEEDS, &[], seed_runner()));
    }
}
