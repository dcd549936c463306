//! Slow readers, lingering, and the graceful stop. The tests set the time, and run each turn.

mod held_back;
mod pipelines;

use socket2::{Domain, SockRef, Socket, Type};

use super::redis::{moved, sockets};
use super::*;
use crate::runtime::net::clients::Capacity;
use crate::runtime::net::clients::stop::{STOP_CHECK_MICROS, STOP_WAIT_MICROS_MAX};
use crate::runtime::net::connection::ConnectionPhase;
use crate::runtime::net::last_pipeline::RoundTripMeter;
use crate::runtime::net::lingering::LINGER_MICROS;
use crate::runtime::os::tcp::unacknowledged_bytes;
use crate::types::limits::SHUTDOWN_MICROS_MAX;

const REPLY_MICROS: u64 = 4_000_000;

pub(super) struct TestStore {
    pub(super) clients: Clients,
    pub(super) gateway: Gateway,
    pub(super) inbox: Rc<Inbox>,
    places: Arc<ClientPlaces>,
    pub(super) now: Micros,
    /// Parts that wait for their shard.
    pub(super) parts: Vec<PartRequest>,
}

/// A client with a small receive buffer, and the server's end of its connection.
pub(super) struct SlowReader {
    stream: TcpStream,
    server: TcpStream,
}

impl TestStore {
    fn new(port: PortSecurity, limits: ClientLimits) -> TestStore {
        TestStore::within(port, ClientLimits { reply_micros: REPLY_MICROS, ..limits }, MemoryAccount::new(76 << 20, 1))
    }

    pub(super) fn within(port: PortSecurity, limits: ClientLimits, memory: Arc<MemoryAccount>) -> TestStore {
        let inbox = Rc::new(Inbox::new().expect("a descriptor"));
        let redis_shared = Arc::new(RedisShared::new(1));
        let (security, places) = (Security::for_tests(port), places(1_000, 9));
        let mut clients =
            Clients::new(inbox.clone(), limits, places.clone(), memory, StoreId(0), redis_shared, security);
        clients.set_round_trip(|_| 0);
        let config = GatewayConfig { requires_login: port == PortSecurity::Secure, ..gateway_config() };
        TestStore {
            clients,
            gateway: start_gateway(config, Micros(0)),
            inbox,
            places,
            now: Micros(0),
            parts: Vec::new(),
        }
    }

    fn open() -> TestStore {
        TestStore::new(PortSecurity::Open, PATIENT)
    }

    pub(super) fn turn(&mut self) {
        self.inbox.wait(Duration::ZERO);
        visit_ready(self.now, &mut self.clients, &mut self.gateway);
        self.clients.run_timers(self.now, &mut self.gateway);
        let mut output = self.gateway.take_output();
        self.parts.extend(output.parts.drain(..).map(|(_, part)| part));
        self.clients.queue(self.now, &output);
        self.clients.flush(self.now, false, &mut self.gateway);
    }

    /// Runs turns while the time passes, as the driver would.
    pub(super) fn pass(&mut self, micros: u64) {
        let end = self.now.plus(micros);
        loop {
            self.turn();
            if self.inbox.is_empty() {
                if self.now == end {
                    return;
                }
                self.now = self.clients.deadline().map_or(end, |deadline| deadline.clamp(self.now, end));
            }
        }
    }

    /// Connects a client that has sent `commands`, and for which this many bytes of replies wait.
    pub(super) fn add_slow_reader(&mut self, commands: &str, reply_bytes: usize) -> SlowReader {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a descriptor");
        socket.set_tcp_mss(1_400).and_then(|()| socket.set_recv_buffer_size(4 << 10)).expect("set");
        socket.connect(&listener.local_addr().expect("bound").into()).expect("connects");
        socket.set_read_timeout(Some(PATIENCE)).and_then(|()| socket.set_write_timeout(Some(PATIENCE))).expect("set");
        let (server, _) = listener.accept().expect("it has connected");
        server
            .set_nonblocking(true)
            .and_then(|()| SockRef::from(&server).set_send_buffer_size(200 << 10))
            .expect("set");

        let moved = MovedSocket { unsent: vec![b'x'; reply_bytes], ..moved(server.try_clone().expect("a descriptor")) };
        self.clients.admit_redis(self.now, moved, commands.as_bytes(), &mut self.gateway);
        self.pass(0);
        SlowReader { stream: socket.into(), server }
    }
}

pub(super) fn await_kernel(mut is_done: impl FnMut() -> bool) {
    let began = std::time::Instant::now();
    while !is_done() {
        assert!(began.elapsed() < PATIENCE, "the kernel has not delivered it");
        std::thread::yield_now();
    }
}

impl SlowReader {
    /// Reads until the server's kernel has delivered something. That is far too little to make its socket writable.
    pub(super) fn read_a_little(&mut self) {
        let queued = || unacknowledged_bytes(std::os::fd::AsFd::as_fd(&self.server));
        let before = queued();
        while queued() >= before {
            (&self.stream).read_exact(&mut [0; 1_000]).expect("replies wait");
        }
    }
}

#[test]
fn a_steady_reader_stays_however_slow_it_is_and_one_that_stops_is_disconnected() {
    // The first has replies in the store's queue. Those of the second are all in the kernel, and it lingers.
    for (commands, reply_bytes) in [("", 2 << 20), ("QUIT\r\n", 100 << 10)] {
        let mut store = TestStore::open();
        let mut reader = store.add_slow_reader(commands, reply_bytes);
        assert_eq!(store.clients.lingering_count(), usize::from(!commands.is_empty()));
        for _ in 0..4 {
            store.pass(REPLY_MICROS - 1);
            assert!(!store.clients.is_drained());
            reader.read_a_little();
        }

        // The kernel may still be filling the window that the last read has opened.
        store.pass(3 * REPLY_MICROS);
        assert!(store.clients.is_drained());
    }
}

#[test]
fn reading_slowly_does_not_extend_the_time_without_a_login() {
    let hello_micros = REPLY_MICROS / 2;
    for reply_bytes in [2 << 20, 100 << 10] {
        let mut store = TestStore::new(PortSecurity::Secure, ClientLimits { hello_micros, ..PATIENT });
        let mut reader = store.add_slow_reader("", reply_bytes);
        for _ in 0..4 {
            reader.read_a_little();
            store.pass((hello_micros + LINGER_MICROS + 200_000) / 4);
        }
        assert!(store.clients.is_drained());
    }
}

#[test]
fn the_time_for_a_login_does_not_begin_again_on_another_store() {
    let mut store = TestStore::new(PortSecurity::Secure, ClientLimits { hello_micros: 1_000_000, ..PATIENT });
    store.now = Micros(900_000);
    let (_client, server) = sockets();
    let socket = MovedSocket { accepted_at: Some(Micros(0)), ..moved(server) };
    store.clients.admit_redis(store.now, socket, b"PING\r\n", &mut store.gateway);
    store.pass(99_000);
    assert_eq!(store.clients.count(), 1);
    store.pass(50_000);
    assert_eq!(store.clients.count(), 0);
}

#[test]
fn idle_connections_do_not_delay_a_stop_and_all_busy_ones_linger() {
    const BUSY: usize = 10;
    let mut store = TestStore::open();
    store.clients.set_capacity(Capacity { lingering_connections: BUSY / 2, ..Capacity::DEFAULT });
    let connect = |store: &mut TestStore| {
        let (client, server) = sockets();
        store.clients.admit_redis(store.now, moved(server), b"PING\r\n", &mut store.gateway);
        store.pass(0);
        SockRef::from(&client).set_tcp_quickack(true).expect("set");
        (&client).read_exact(&mut [0; 7]).expect("a reply");
        client
    };
    let _idle: Vec<_> = (0..20).map(|_| connect(&mut store)).collect();
    store.pass(1_000_000);
    let _busy: Vec<_> = (0..BUSY).map(|_| connect(&mut store)).collect();

    store.clients.stop(store.now);
    store.pass(0);
    assert_eq!((store.clients.count(), store.clients.lingering_count()), (BUSY, 0));
    store.pass(STOP_CHECK_MICROS);
    assert_eq!((store.clients.count(), store.clients.lingering_count()), (0, BUSY));
    store.pass(200_000);
    assert!(store.clients.is_drained());
}

#[test]
fn a_stop_waits_for_a_client_that_reads_nothing_but_ends_in_time() {
    const _: () = assert!(STOP_WAIT_MICROS_MAX < SHUTDOWN_MICROS_MAX);
    for reply_bytes in [2 << 20, 100 << 10] {
        let mut store = TestStore::open();
        let mut reader = store.add_slow_reader("", reply_bytes);
        store.clients.stop(store.now);
        store.pass(STOP_WAIT_MICROS_MAX / 2);
        reader.read_a_little();
        store.pass(STOP_WAIT_MICROS_MAX / 2 - 1);
        assert!(!store.clients.is_drained());
        store.pass(1);
        assert!(store.clients.is_drained());
    }
}

#[test]
fn a_stop_delivers_the_replies_of_a_client_that_has_closed_its_side() {
    let mut store = TestStore::open();
    let mut reader = store.add_slow_reader("", 100 << 10);
    store.clients.stop(store.now);
    reader.stream.shutdown(Shutdown::Write).expect("open");
    store.pass(STOP_WAIT_MICROS_MAX / 2);
    assert!(!store.clients.is_drained());

    assert_eq!(reader.stream.read_to_end(&mut Vec::new()).ok(), Some(100 << 10));
    SockRef::from(&reader.stream).set_tcp_quickack(true).expect("set");
    while unacknowledged_bytes(std::os::fd::AsFd::as_fd(&reader.server)) > 1 {
        std::thread::yield_now();
    }
    store.pass(100_000);
    assert!(store.clients.is_drained());
}

#[test]
fn a_stop_does_not_wait_for_a_client_that_has_closed_its_side_and_then_reset_the_connection() {
    let mut store = TestStore::open();
    let SlowReader { stream, server } = store.add_slow_reader("", 100 << 10);
    store.clients.stop(store.now);
    stream.shutdown(Shutdown::Write).expect("open");
    store.pass(0);
    assert!(!store.clients.is_drained());

    // Closing a socket with unread input resets its connection.
    drop(stream);
    await_kernel(|| server.peer_addr().is_err());
    store.pass(50_000);
    assert!(store.clients.is_drained());
}

#[test]
fn a_stop_closes_a_client_at_its_reply_limit_and_does_not_wait_for_a_stranger() {
    for (port, is_drained) in [(PortSecurity::Open, false), (PortSecurity::Secure, true)] {
        let mut store = TestStore::new(port, PATIENT);
        store.clients.set_capacity(Capacity { redis_reply_bytes: 1 << 20, ..Capacity::DEFAULT });
        let _reader = store.add_slow_reader("PING\r\n", 4 << 20);
        store.clients.stop(store.now);
        store.pass(0);
        assert_eq!(store.clients.is_drained(), is_drained);
        assert!(store.clients.connections().all(|connection| connection.state == ConnectionPhase::Closing));
    }
}

#[test]
fn a_lingering_slow_reader_outlasts_other_closes_but_yields_its_slot_to_a_new_client() {
    let mut store = TestStore::open();
    store.clients.set_capacity(Capacity { lingering_connections: 2, ..Capacity::DEFAULT });
    let _reader = store.add_slow_reader("QUIT\r\n", 100 << 10);
    let _others: Vec<_> = (0..5).map(|_| store.add_slow_reader("QUIT\r\n", 0)).collect();
    store.pass(2 * LINGER_MICROS);
    assert_eq!(store.clients.lingering_count(), 1);

    store.places.resize(1, 1);
    let (_client, server) = sockets();
    store.clients.admit(store.now, server, &mut store.gateway);
    assert!(store.clients.lingering_count() == 0 && store.clients.connections().all(|new| !new.is_refused));
}

#[test]
fn clients_that_keep_sending_after_the_close_cannot_keep_a_turn_from_ending() {
    let mut store = TestStore::open();
    let mut senders: Vec<_> = (0..40).map(|_| store.add_slow_reader("QUIT\r\n", 0)).collect();
    for sender in &mut senders {
        sender.stream.write_all(&[0; 40_000]).expect("there is room");
        while rustix::io::ioctl_fionread(&sender.server).expect("a socket") < 40_000 {
            std::thread::yield_now();
        }
    }
    store.turn();
    assert!(!store.inbox.is_empty(), "more than the budget of a turn was waiting");
}

#[test]
fn a_flood_of_new_connections_cannot_keep_a_turn_from_ending() {
    const CLIENTS: usize = 600;
    let listener = bind("--listen", ([127, 0, 0, 1], 0).into(), 1, 0).expect("a free port").remove(0);
    let address = listener.local_addr().expect("bound");
    let mut store = TestStore::open();
    store.clients.listen(listener).expect("room");
    (0..CLIENTS).for_each(|_| drop(TcpStream::connect(address).expect("connects")));
    store.turn();
    assert_eq!(store.inbox.next(), Some(Source::ClientListener), "some are left for the next turn");
}
