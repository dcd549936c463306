//! Client connections over real sockets, with a gateway whose parts the test answers.

mod closing;
mod memory;
mod places;
mod redis;
mod security;
mod seeded;

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::{ClientTurn, Clients, MemoryAccount, RedisShared, Security, TurnBudget, bind};
use crate::cluster::FoundingMap;
use crate::gateway::{Gateway, GatewayConfig};
use crate::runtime::config::ClientLimits;
use crate::runtime::os::clock::Clock;
use crate::runtime::reactor::inbox::Inbox;
use crate::runtime::reactor::mailbox::{Mailbox, MovedSocket};
use crate::runtime::reactor::mesh::Mesh;
use crate::runtime::reactor::places::ClientPlaces;
use crate::runtime::reactor::source::Source;
use crate::sessions::token::SessionSecret;
use crate::store::part::{PartReply, PartRequest, PartResult};
use crate::store::peer::handshake::PortSecurity;
use crate::types::consistency::ReadConsistency;
use crate::types::error::ErrorCode;
use crate::types::ids::{ClusterId, FormatLevel, Index, Micros, NodeId, StoreId, UnixMillis};
use crate::types::keys::PackedKeys;
use crate::types::limits::{CONNECTION_REQUESTS_MAX, REPLY_BYTES_MAX};
use crate::wire::client::{Encoder, Hello, Reply, decode_reply};
use crate::wire::frame::Decoder;

/// How long a test waits for bytes that must come.
const PATIENCE: Duration = Duration::from_secs(20);

/// Timeouts that no test reaches.
const PATIENT: ClientLimits = ClientLimits {
    connections: 100,
    redis_protocol: true,
    hello_micros: 3_600_000_000,
    frame_micros: 3_600_000_000,
    reply_micros: 3_600_000_000,
    idle_micros: None,
};

/// How long the server sleeps before it checks whether the test is over.
const SLEEP: Duration = Duration::from_millis(10);

/// Runs a server on a thread of its own, and `client` on this one. After each event, `parts` gets all parts that wait
/// for an answer, and removes those that are to be answered now.
fn serve(
    limits: ClientLimits,
    parts: impl FnMut(&mut Vec<PartRequest>) -> Vec<PartRequest> + Send + 'static,
    client: impl FnOnce(SocketAddr),
) {
    let listener = bind("--listen", SocketAddr::from(([127, 0, 0, 1], 0)), 1, 0).expect("a free port").remove(0);
    let address = listener.local_addr().expect("bound");
    let is_over = Arc::new(AtomicBool::new(false));
    let server = std::thread::spawn({
        let is_over = is_over.clone();
        move || drive(limits, listener, &is_over, parts)
    });
    client(address);
    is_over.store(true, Ordering::Relaxed);
    server.join().expect("the server ends");
}

/// The places of a node with two stores.
fn places(served: usize, refused: usize) -> Arc<ClientPlaces> {
    let places = ClientPlaces::new(2);
    places.resize(served, refused);
    places
}

fn open_port(inbox: &Rc<Inbox>, limits: ClientLimits) -> Clients {
    open_port_with(inbox, limits, places(1_000, 1_000))
}

fn open_port_with(inbox: &Rc<Inbox>, limits: ClientLimits, places: Arc<ClientPlaces>) -> Clients {
    let (redis_shared, security) = (Arc::new(RedisShared::new(1)), Security::for_tests(PortSecurity::Open));
    Clients::new(inbox.clone(), limits, places, MemoryAccount::new(76 << 20, 1), StoreId(0), redis_shared, security)
}

pub(super) fn gateway(now: Micros) -> Gateway {
    start_gateway(gateway_config(), now)
}

/// A gateway that knows its cluster state, so that it can check logins.
fn start_gateway(config: GatewayConfig, now: Micros) -> Gateway {
    let mut gateway = Gateway::new(config, now);
    gateway.cluster_changed(&crate::cluster::state::ClusterState::of_one_node());
    gateway
}

fn gateway_config() -> GatewayConfig {
    GatewayConfig {
        cluster: ClusterId(1),
        node: NodeId(1),
        store: StoreId(0),
        founding_map: Arc::new(FoundingMap::even(0, NodeId(1), 1, 1)),
        addresses: Vec::new(),
        operator_secrets: vec![SessionSecret([0; 16])],
        requires_login: false,
        session_secret: SessionSecret([0; 16]),
        session_age_micros: 1,
        top_margin: 0,
        level: FormatLevel::NEWEST,
        first_generation: 0,
    }
}

/// Serves until the test is over.
fn drive(
    limits: ClientLimits,
    listener: std::net::TcpListener,
    is_over: &AtomicBool,
    mut parts: impl FnMut(&mut Vec<PartRequest>) -> Vec<PartRequest>,
) {
    let (clock, inbox) = (Clock::start(), Rc::new(Inbox::new().expect("a descriptor")));
    let mut clients = open_port(&inbox, limits);
    clients.listen(listener).expect("room");
    let (mut gateway, mut waiting) = (gateway(clock.now()), Vec::new());
    while !is_over.load(Ordering::Relaxed) {
        inbox.wait(if inbox.is_empty() { SLEEP } else { Duration::ZERO });
        let now = clock.now();
        visit_ready(now, &mut clients, &mut gateway);
        clients.run_timers(now, &mut gateway);
        let mut output = gateway.take_output();
        waiting.extend(output.parts.drain(..).map(|(_, part)| part));
        clients.queue(now, &output);
        for PartRequest { ticket, shard, .. } in parts(&mut waiting) {
            let body = PartResult::Counts {
                index: Index(1),
                age_micros: 0,
                counts: vec![Some(7)],
                deadlines: Vec::new(),
                time: UnixMillis(0),
            };
            gateway.on_reply(PartReply { ticket, shard, body });
        }
        let output = gateway.take_output();
        clients.queue(now, &output);
        clients.flush(now, false, &mut gateway);
    }
}

/// Visits the connections that are ready, on a node with one store: no connection moves.
fn visit_ready(now: Micros, clients: &mut Clients, gateway: &mut Gateway) {
    let mesh = &mut Mesh::new(StoreId(0), vec![Arc::new(Mailbox::new().expect("a descriptor"))]);
    clients.visit_ready(ClientTurn { now, clock: &|| now, gateway, mesh, accept_peers: &mut |_| {} });
}

fn at_once(waiting: &mut Vec<PartRequest>) -> Vec<PartRequest> {
    std::mem::take(waiting)
}

struct Client {
    stream: TcpStream,
    decoder: Decoder,
}

impl Client {
    /// Connects and says hello.
    fn connect(address: SocketAddr) -> Client {
        let stream = TcpStream::connect(address).expect("connects");
        stream.set_read_timeout(Some(PATIENCE)).expect("set");
        let mut client = Client { stream, decoder: Decoder::new(REPLY_BYTES_MAX) };
        let mut bytes = Vec::new();
        let hello = Hello::new("test");
        Encoder::new().hello(&mut bytes, 0, &hello);
        client.send(&bytes);
        assert!(matches!(client.reply(), Some((0, Reply::Welcome(_)))));
        client
    }

    fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).expect("sends");
    }

    /// The next reply; `None` at the end of the stream.
    fn reply(&mut self) -> Option<(u64, Reply)> {
        loop {
            if let Some(frame) = self.decoder.next_frame().expect("intact frames") {
                return Some((frame.request_id, decode_reply(frame.kind, frame.payload).expect("an intact reply")));
            }
            let count = self.stream.read(self.decoder.space(4_096)).expect("an answer or an end");
            self.decoder.filled(count);
            if count == 0 {
                return None;
            }
        }
    }

    fn counts(&mut self, id: u64) {
        assert!(matches!(self.reply(), Some((got, Reply::Get(_))) if got == id), "request {id}");
    }
}

fn get(id: u64) -> Vec<u8> {
    let (mut keys, mut bytes) = (PackedKeys::default(), Vec::new());
    keys.push(b"key");
    Encoder::new().get(&mut bytes, id, &keys, ReadConsistency::Linearizable);
    bytes
}

#[test]
fn a_client_that_speaks_nonsense_ends_its_own_connection_and_no_other() {
    serve(PATIENT, at_once, |address| {
        let mut bystander = Client::connect(address);
        let mut stranger = TcpStream::connect(address).expect("connects");
        stranger.set_read_timeout(Some(PATIENCE)).expect("set");
        stranger.write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\nINCR a\r\n").expect("sends");
        let mut reply = String::new();
        stranger.read_to_string(&mut reply).expect("text, and then the end");
        assert!(reply.starts_with("HTTP/1.1 400") && !reply.contains(":1"), "{reply}");
        let mut broken = TcpStream::connect(address).expect("connects");
        broken.set_read_timeout(Some(PATIENCE)).expect("set");
        broken.write_all(&[0; 30]).expect("sends");
        assert_eq!(broken.read(&mut [0; 10]).map_err(|error| error.kind()), Ok(0));
        bystander.send(&get(1));
        bystander.counts(1);
        Client::connect(address).send(&get(1));
    });
}

#[test]
fn a_damaged_frame_is_refused_and_what_came_before_it_is_answered() {
    serve(PATIENT, at_once, |address| {
        let mut client = Client::connect(address);
        let mut damaged = get(2);
        *damaged.last_mut().expect("not empty") ^= 1;
        client.send(&[get(1), damaged, get(3)].concat());
        let replies = [client.reply(), client.reply()].map(|reply| reply.expect("both are answered"));
        assert!(replies.iter().any(|(id, reply)| *id == 1 && matches!(reply, Reply::Get(_))), "{replies:?}");
        let is_refusal = |reply: &Reply| matches!(reply, Reply::Error { code: ErrorCode::Malformed, .. });
        assert!(replies.iter().any(|(id, reply)| *id == 2 && is_refusal(reply)), "{replies:?}");
        assert_eq!(client.reply(), None, "nothing behind the damage is read");
    });
}

#[test]
fn a_client_may_close_its_side_and_still_gets_its_answers() {
    serve(PATIENT, at_once, |address| {
        let mut client = Client::connect(address);
        for id in 0..100 {
            client.send(&get(id));
        }
        client.stream.shutdown(Shutdown::Write).expect("closes its side");
        (0..100).for_each(|id| client.counts(id));
        assert_eq!(client.reply(), None);
    });
}

/// The last bytes and the end of a connection may come in one event. If the server forgot the end, such connections
/// would stay for ever, and there would soon be no room for others.
#[test]
fn connections_that_end_at_once_do_not_stay() {
    const ROUNDS: u64 = 4_000;
    let limits = ClientLimits { connections: 8, ..PATIENT };
    serve(limits, at_once, |address| {
        let mut hello = Vec::new();
        let content = Hello::new("test");
        Encoder::new().hello(&mut hello, 0, &content);
        for round in 0..ROUNDS {
            let mut stream = TcpStream::connect(address).expect("connects");
            match round % 3 {
                // Closes at once, and has a reply unread: a reset.
                0 => stream.write_all(&hello).expect("sends"),
                1 => drop(stream.write_all(&hello[..5])),
                // Closes one direction, and gets its answer.
                _ => {
                    stream.set_read_timeout(Some(PATIENCE)).expect("set");
                    stream.write_all(&[&hello[..], &get(round)].concat()).expect("sends");
                    stream.shutdown(Shutdown::Write).expect("open");
                    let mut answers = Vec::new();
                    stream.read_to_end(&mut answers).expect("answers and an end");
                    let mut decoder = Decoder::new(REPLY_BYTES_MAX);
                    decoder.space(answers.len())[..answers.len()].copy_from_slice(&answers);
                    decoder.filled(answers.len());
                    let mut next = || decoder.next_frame().expect("intact").map(|frame| frame.request_id);
                    assert_eq!([next(), next(), next()], [Some(0), Some(round), None]);
                }
            }
        }
    });
}

#[test]
fn a_client_with_too_many_requests_under_way_is_not_read_until_some_are_answered() {
    const REQUESTS: usize = 3 * CONNECTION_REQUESTS_MAX;
    let (seen, counts) = std::sync::mpsc::channel();
    let mut let_go = false;
    let withhold = move |waiting: &mut Vec<PartRequest>| {
        assert!(waiting.len() <= CONNECTION_REQUESTS_MAX, "the rest stays in the socket");
        if !let_go && waiting.len() < CONNECTION_REQUESTS_MAX {
            return Vec::new();
        }
        if !std::mem::replace(&mut let_go, true) {
            seen.send(waiting.len()).expect("the test listens");
        }
        std::mem::take(waiting)
    };
    serve(PATIENT, withhold, |address| {
        let mut client = Client::connect(address);
        let mut sender = client.stream.try_clone().expect("a second handle");
        let sending = std::thread::spawn(move || {
            (0..REQUESTS as u64).for_each(|id| sender.write_all(&get(id)).expect("sends"));
        });
        (0..REQUESTS as u64).for_each(|id| client.counts(id));
        sending.join().expect("all is sent");
        assert_eq!(counts.try_recv(), Ok(CONNECTION_REQUESTS_MAX));
    });
}

#[test]
fn a_reply_that_the_client_does_not_read_holds_up_nobody_else() {
    serve(PATIENT, at_once, |address| {
        let mut lazy = Client::connect(address);
        lazy.stream.set_nonblocking(true).expect("set");
        // Until both sockets are full: the server has stopped reading from this client.
        let request = get(1);
        let mut full = 0;
        while full < 200 {
            match lazy.stream.write(&request) {
                Ok(count) if count < request.len() => break,
                Ok(_) => full = 0,
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    full += 1;
                    std::thread::sleep(Duration::from_millis(5));
                }
                Err(error) => panic!("{error}"),
            }
        }
        let mut eager = Client::connect(address);
        for id in 0..10 {
            eager.send(&get(id));
            eager.counts(id);
        }
    });
}

#[test]
fn a_connection_with_a_backlog_stays_deferred_and_only_writes_make_the_store_catch_up() {
    let increment = |id| {
        let mut keys = PackedKeys::default();
        let mut bytes = Vec::new();
        keys.push(b"key");
        Encoder::new().increment(&mut bytes, id, &keys, &[1], false, None);
        bytes
    };
    assert!(catches_up_with_a_backlog_of(increment));
    assert!(!catches_up_with_a_backlog_of(get));
}

fn catches_up_with_a_backlog_of(request: fn(u64) -> Vec<u8>) -> bool {
    let (inbox, mut gateway) = (Rc::new(Inbox::new().expect("a descriptor")), gateway(Micros(0)));
    let mut clients = open_port(&inbox, PATIENT);
    let [(heavy, _heavy_stream), (light, _light_stream)] = [100, 0].map(|requests| {
        let ((mut client, server), mut bytes) = (redis::sockets(), Vec::new());
        let hello = Hello::new("test");
        Encoder::new().hello(&mut bytes, 0, &hello);
        bytes.extend((1..=requests).flat_map(request));
        client.write_all(&bytes).expect("sends");
        clients.admit(Micros(0), server, &mut gateway);
        inbox.wait(PATIENCE);
        let Some(Source::Connection(id)) = inbox.next() else { panic!("it has requests") };
        (id, client)
    });

    let mut visit = |clients: &mut Clients, now, id| clients.visit(now, id, &mut gateway, &mut TurnBudget::of_a_turn());
    [heavy, light].into_iter().for_each(|id| _ = visit(&mut clients, Micros(0), id));
    let later = Micros(500_000);
    assert!(clients.defer_if_heavy(later, heavy) && !clients.defer_if_heavy(later, light));
    assert!(!clients.is_catching_up(later));
    visit(&mut clients, later, heavy);
    clients.is_catching_up(later)
}
