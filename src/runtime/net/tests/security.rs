//! TLS and secure ports. The tests set the time, and run each turn.

use super::redis::{moved, sockets};
use super::*;
use crate::gateway::login::operator_token;
use crate::tls::{Authority, Connector, Tunnel};
use crate::types::limits::BEFORE_LOGIN_BYTES_MAX;

/// The clients of a store with a secure port.
struct SecureStore {
    clients: Clients,
    gateway: Gateway,
    inbox: Rc<Inbox>,
    connector: Connector,
    now: Micros,
}

/// A client whose socket does not block.
struct TlsClient {
    stream: TcpStream,
    tunnel: Tunnel,
    received: Vec<u8>,
    is_closed: bool,
}

impl SecureStore {
    fn new(limits: ClientLimits) -> SecureStore {
        let (inbox, security) =
            (Rc::new(Inbox::new().expect("a descriptor")), Security::for_tests(PortSecurity::Secure));
        SecureStore {
            clients: Clients::new(
                inbox.clone(),
                limits,
                places(1_000, 1_000),
                MemoryAccount::new(76 << 20, 1),
                StoreId(0),
                Arc::new(RedisShared::new(1)),
                security,
            ),
            gateway: start_gateway(GatewayConfig { requires_login: true, ..gateway_config() }, Micros(0)),
            inbox,
            connector: Connector::new(&Authority::derive(ClusterId(1), &[0; 16]).certificate_pem()).expect("a CA"),
            now: Micros(0),
        }
    }

    /// Connects, and sends the first message of the handshake.
    fn connect(&mut self) -> TlsClient {
        let ((mut stream, server), mut wire) = (sockets(), Vec::new());
        self.now = self.now.plus(1);
        self.clients.admit(self.now, server, &mut self.gateway);
        let tunnel = self.connector.connect(&mut wire).expect("a tunnel");
        stream.write_all(&wire).and_then(|()| stream.set_nonblocking(true)).expect("there is room");
        TlsClient { stream, tunnel, received: Vec::new(), is_closed: false }
    }

    fn log_in(&mut self) -> TlsClient {
        let (mut client, token) = (self.connect(), operator_token(&SessionSecret([0; 16]), &Default::default()));
        assert_eq!(self.request(&mut client, &format!("AUTH {token}\r\n")), "+OK\r\n");
        client
    }

    fn turn(&mut self) {
        self.inbox.wait(Duration::ZERO);
        while let Some(source) = self.inbox.next().or_else(|| self.inbox.next_deferred()) {
            if let Source::Connection(id) = source {
                self.clients.visit(self.now, id, &mut self.gateway, &mut TurnBudget::of_a_turn());
            }
        }
        self.clients.advance_handshake(self.now, &mut self.gateway);
        self.clients.run_timers(self.now, &mut self.gateway);
        let output = self.gateway.take_output();
        assert!(output.parts.is_empty(), "these tests send no request for a shard");
        self.clients.queue(self.now, &output);
        self.clients.flush(self.now, false, &mut self.gateway);
    }

    /// Sends text, and returns a line of reply; an empty one if the connection is closed.
    fn request(&mut self, client: &mut TlsClient, text: &str) -> String {
        let mut wire = Vec::new();
        client.tunnel.seal(text.as_bytes(), &mut wire).expect("sealed");
        client.is_closed |= client.stream.write_all(&wire).is_err();
        while !client.received.ends_with(b"\r\n") && !client.is_closed {
            self.turn();
            client.receive();
        }
        String::from_utf8(std::mem::take(&mut client.received)).expect("text")
    }
}

impl TlsClient {
    fn receive(&mut self) {
        let (mut wire, mut answer) = (Vec::new(), Vec::new());
        let ended = self.stream.read_to_end(&mut wire);
        self.is_closed |= !ended.is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        self.tunnel.open(&wire, &mut self.received, &mut answer).expect("undamaged");
        self.is_closed |= self.stream.write_all(&answer).is_err();
    }
}

#[test]
fn a_turn_has_one_handshake_and_other_clients_do_not_wait_for_the_rest() {
    let mut store = SecureStore::new(PATIENT);
    let mut served = store.log_in();
    let mut new: Vec<TlsClient> = (0..20).map(|_| store.connect()).collect();
    assert_eq!(store.request(&mut served, "PING\r\n"), "+PONG\r\n");
    let mut waiting = |store: &mut SecureStore| {
        store.turn();
        new.iter_mut().for_each(TlsClient::receive);
        new.iter().filter(|client| client.tunnel.is_handshaking()).count()
    };
    let mut before = waiting(&mut store);
    assert!(before > 10, "the reply has not waited for the handshakes");
    while before > 0 {
        let now = waiting(&mut store);
        assert!(now + 1 >= before, "{before} handshakes before a turn, {now} after it");
        before = now;
    }
}

#[test]
fn failed_handshakes_are_counted_and_health_checks_are_not() {
    let mut store = SecureStore::new(PATIENT);
    let close = |store: &mut SecureStore, stream: TcpStream| {
        drop(stream);
        while store.clients.count() > 0 {
            store.turn();
        }
        store.clients.failed_handshakes()
    };

    let (probe, server) = sockets();
    store.clients.admit(store.now, server, &mut store.gateway);
    assert_eq!(close(&mut store, probe), 0);
    let mut check = store.connect();
    while check.tunnel.is_handshaking() {
        store.turn();
        check.receive();
    }
    assert_eq!(close(&mut store, check.stream), 0);

    // A client that trusts another CA may send an alert, or just close the connection.
    store.connector = Connector::new(&Authority::derive(ClusterId(2), &[0; 16]).certificate_pem()).expect("a CA");
    for (failed, sends_alert) in [(1, true), (2, false)] {
        let (mut client, mut alert) = (store.connect(), Vec::new());
        loop {
            store.turn();
            let mut wire = Vec::new();
            let _ = client.stream.read_to_end(&mut wire);
            if client.tunnel.open(&wire, &mut Vec::new(), &mut alert).is_err() {
                break;
            }
        }
        client.stream.write_all(if sends_alert { &alert } else { &[] }).expect("there is room");
        assert_eq!(close(&mut store, client.stream), failed);
    }
}

#[test]
fn a_client_without_a_login_is_limited_in_size_and_time() {
    let mut store = SecureStore::new(PATIENT);
    let (mut user, mut large, mut slow, mut silent) =
        (store.log_in(), store.connect(), store.connect(), store.connect());
    let word = "x".repeat(BEFORE_LOGIN_BYTES_MAX + 1);
    let unfinished = format!("*2\r\n$4\r\nECHO\r\n${}\r\n{word}", word.len());
    assert!(store.request(&mut large, &unfinished).contains("before the login"));
    assert_eq!(store.request(&mut large, ""), "");
    assert!(store.request(&mut slow, "PING\r\n").starts_with("-NOAUTH"));
    // The second check after a timeout closes the connection.
    for _ in 0..2 {
        store.now = store.now.plus(PATIENT.hello_micros + 1_000);
        store.turn();
    }
    assert_eq!([store.request(&mut slow, ""), store.request(&mut silent, "")], ["", ""]);
    let mut wire = Vec::new();
    user.tunnel.seal(unfinished.as_bytes(), &mut wire).expect("sealed");
    user.stream.write_all(&wire).expect("there is room");
    store.turn();
    assert!(store.request(&mut user, "\r\n").contains(&word));
}

#[test]
fn a_store_at_its_connection_limit_waits_for_a_handshake_until_the_hello_timeout() {
    for (pause_micros, reply) in [(PATIENT.hello_micros / 4, "-ERR max number"), (PATIENT.hello_micros + 1_000, "")] {
        let mut store = SecureStore::new(ClientLimits { connections: 1, ..PATIENT });
        let mut served = store.log_in();
        let mut slow = store.connect();
        assert_eq!(store.request(&mut served, "PING\r\n"), "+PONG\r\n");
        // The second check after a timeout closes the connection.
        for _ in 0..2 {
            store.now = store.now.plus(pause_micros);
            store.turn();
        }
        let line = store.request(&mut slow, "PING\r\n");
        assert!(line.starts_with(reply) && line.is_empty() == reply.is_empty(), "{line:?}");
    }
}

#[test]
fn a_client_without_a_login_is_evicted_first() {
    let mut store = SecureStore::new(ClientLimits { connections: 2, ..PATIENT });
    let (mut user, mut stranger) = (store.log_in(), store.connect());
    assert!(store.request(&mut stranger, "PING\r\n").starts_with("-NOAUTH"));
    let _second_user = store.log_in();
    assert_eq!([store.request(&mut stranger, ""), store.request(&mut user, "PING\r\n")], ["", "+PONG\r\n"]);
    let mut third = store.connect();
    assert!(store.request(&mut third, "PING\r\n").contains("max number of clients"));
}

#[test]
fn a_client_that_logs_out_can_be_evicted_like_a_new_one() {
    let mut store = SecureStore::new(ClientLimits { connections: 1, ..PATIENT });
    let mut former_user = store.log_in();
    assert_eq!(store.request(&mut former_user, "RESET\r\n"), "+RESET\r\n");
    let _user = store.log_in();
    assert_eq!(store.request(&mut former_user, ""), "");
}

#[test]
fn a_connection_that_comes_from_another_store_sends_its_unsent_bytes_first() {
    let (mut store, (mut client, server)) = (SecureStore::new(PATIENT), sockets());
    let socket = MovedSocket { unsent: b"first ".to_vec(), ..moved(server) };
    store.clients.admit_redis(store.now, socket, b"PING\r\nQUIT\r\n", &mut store.gateway);
    while store.clients.count() > 0 {
        store.turn();
    }
    let mut text = String::new();
    client.read_to_string(&mut text).expect("text");
    assert!(text.starts_with("first -NOAUTH"), "{text}");
}

#[test]
fn a_client_without_a_login_cannot_pile_up_replies() {
    let is_served = |unsent_bytes| {
        let (mut store, (_client, server)) = (SecureStore::new(PATIENT), sockets());
        let socket = MovedSocket { unsent: vec![0; unsent_bytes], ..moved(server) };
        store.clients.admit_redis(store.now, socket, b"PING\r\n", &mut store.gateway);
        let Some(Source::Connection(id)) = store.inbox.next() else { panic!("it has a command") };
        store.clients.visit(store.now, id, &mut store.gateway, &mut TurnBudget::of_a_turn()).asked
    };
    assert!(is_served(0));
    // More than the kernel takes, and less than a user may leave unread.
    assert!(!is_served(32 << 20));
}

#[test]
fn the_refusal_of_a_connection_that_comes_to_a_full_store_counts_as_queued() {
    let mut store = SecureStore::new(ClientLimits { connections: 1, ..PATIENT });
    let (_user, (_client, server)) = (store.log_in(), sockets());
    store.clients.admit_redis(store.now, moved(server), b"PING\r\n", &mut store.gateway);
    assert!(!store.clients.is_flushed());
    store.turn();
    assert!(store.clients.is_flushed());
}
