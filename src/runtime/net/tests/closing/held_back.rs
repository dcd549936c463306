//! A graceful stop waits for the bytes that a client has written, but that the network or TLS still holds back.

use super::pipelines::{PING, PONG, Scene, await_delivery};
use super::*;
use crate::runtime::net::clients::stop::{STOP_CHECK_MICROS, STOP_INPUT_MICROS};
use crate::runtime::net::last_pipeline::{
    LONG_PAUSE_MICROS, NETWORK_DELAY_MICROS_MAX, PARTIAL_COMMAND_MICROS, SHORT_PAUSE_MICROS,
};
use crate::tls::{Authority, Connector, Tunnel};

/// The most that a stop may delay the reply to a lone command on a local network.
const LONE_DELAY_MICROS_MAX: u64 = 10_000;

#[test]
fn the_commands_behind_nagles_algorithm_are_released_and_served() {
    // A server that replies promptly makes its kernel delay ACKs.
    let mut scene = Scene::connect(TestStore::open());
    scene.client.set_nodelay(false).expect("set");
    SockRef::from(&scene.server).set_tcp_quickack(false).expect("set");
    for command in ["INCR a\r\n"].into_iter().chain([PING; 9]) {
        scene.client.write_all(command.as_bytes()).expect("there is room");
    }
    while scene.store.parts.is_empty() {
        scene.store.turn();
    }

    // On loopback, the stop's ACK has released the other commands by the time that its system call returns.
    scene.stop();
    scene.reply();
    scene.pass(SHORT_PAUSE_MICROS + 2 * STOP_CHECK_MICROS);
    assert!(scene.is_closed());
    assert_eq!(scene.received, format!(":7\r\n{}", PONG.repeat(9)));
}

#[test]
fn the_commands_that_a_reply_has_released_just_before_the_stop_are_served() {
    let mut scene = Scene::stop_after(&[PING]);
    assert!(scene.received == PONG && !scene.is_closed());
    for commands in [3, 1, 1] {
        scene.write(&PING.repeat(commands));
        scene.pass(SHORT_PAUSE_MICROS - 1);
    }
    scene.pass(SHORT_PAUSE_MICROS);
    assert!(scene.received == PONG.repeat(6) && scene.is_closed());
}

#[test]
fn single_commands_of_independent_callers_are_not_a_pipeline() {
    let mut scene = Scene::stop_after(&[PING]);
    for _ in 0..2 {
        scene.pass(STOP_CHECK_MICROS - 1);
        scene.write(PING);
        scene.pass(1);
    }
    scene.pass(STOP_CHECK_MICROS);
    assert!(scene.received == PONG.repeat(3) && scene.is_closed());
}

#[test]
fn a_client_that_sends_one_command_at_a_time_soon_gets_its_last_reply() {
    for (sends_at, busy_connections) in [(0, 0), (STOP_CHECK_MICROS - 1, 0), (STOP_CHECK_MICROS - 1, 260)] {
        let mut store = TestStore::new(PortSecurity::Open, ClientLimits { connections: 1_000, ..PATIENT });
        let _busy: Vec<_> = (0..busy_connections).map(|_| store.add_slow_reader("PI", 0).stream).collect();
        let mut scene = Scene::connect(store);
        scene.write(PING);
        scene.stop();
        scene.pass(sends_at);
        scene.write(PING);
        assert_ne!(scene.received, PONG.repeat(2), "with its reply, it would send another command");
        scene.pass(LONE_DELAY_MICROS_MAX - sends_at);
        assert_eq!((scene.received, scene.store.clients.count()), (PONG.repeat(2), busy_connections));
    }
}

#[test]
fn each_pause_includes_the_round_trip_up_to_a_limit() {
    let far: [(RoundTripMeter, u64); 2] = [(|_| 100_000, 100_000), (|_| 5_000_000, NETWORK_DELAY_MICROS_MAX)];
    for (round_trip, delay) in far {
        for (commands, pause) in [(1, 0), (2, SHORT_PAUSE_MICROS), (1_000, LONG_PAUSE_MICROS)] {
            let mut scene = Scene::connect(TestStore::open());
            scene.store.clients.set_round_trip(round_trip);
            let piece = PING.repeat(commands);
            scene.write(&piece);
            scene.pass(delay / 2);
            scene.stop();
            scene.pass(delay / 2 + pause - 1);
            scene.write(&piece);

            scene.pass(delay + pause - 1);
            assert!(!scene.is_closed() && scene.received.len() < 2 * commands * PONG.len());
            scene.pass((delay / 4).min(NETWORK_DELAY_MICROS_MAX - delay) + 2 * STOP_CHECK_MICROS);
            assert!(scene.is_closed() && scene.received == PONG.repeat(2 * commands), "{commands} commands");
        }
    }
}

#[test]
fn a_distant_client_that_is_idle_does_not_delay_a_stop() {
    let mut scene = Scene::connect(TestStore::open());
    scene.store.clients.set_round_trip(|_| 100_000);
    scene.write(&PING.repeat(1_000));
    scene.pass(STOP_INPUT_MICROS);
    scene.stop();
    assert!(scene.store.clients.is_drained());
}

/// A client with TLS, whose handshake is complete.
struct TlsScene {
    store: TestStore,
    client: TcpStream,
    server: TcpStream,
    tunnel: Tunnel,
    received: Vec<u8>,
}

impl TlsScene {
    fn connect() -> TlsScene {
        let (mut store, (client, server), mut hello) = (TestStore::open(), sockets(), Vec::new());
        client.set_nonblocking(true).and_then(|()| client.set_nodelay(true)).expect("set");
        server.set_nodelay(true).expect("set");
        store.clients.admit(store.now, server.try_clone().expect("a descriptor"), &mut store.gateway);
        let connector = Connector::new(&Authority::derive(ClusterId(1), &[0; 16]).certificate_pem()).expect("a CA");
        let tunnel = connector.connect(&mut hello).expect("a tunnel");
        let mut scene = TlsScene { store, client, server, tunnel, received: Vec::new() };
        scene.write(&hello);
        while scene.tunnel.is_handshaking() {
            scene.pass(0);
        }
        scene
    }

    fn record(&mut self, commands: usize) -> Vec<u8> {
        let mut record = Vec::new();
        self.tunnel.seal(PING.repeat(commands).as_bytes(), &mut record).expect("sealed");
        record
    }

    fn write(&mut self, wire: &[u8]) {
        self.client.write_all(wire).expect("there is room");
        await_delivery(&self.client, &self.server);
        self.store.pass(0);
    }

    /// Lets time pass, reads what the server has sent, and continues the handshake.
    fn pass(&mut self, micros: u64) {
        self.store.pass(micros);
        await_delivery(&self.server, &self.client);
        let (mut wire, mut answer) = (Vec::new(), Vec::new());
        if let Err(error) = self.client.read_to_end(&mut wire) {
            assert_eq!(error.kind(), ErrorKind::WouldBlock);
        }
        self.tunnel.open(&wire, &mut self.received, &mut answer).expect("intact records");
        if !answer.is_empty() {
            self.write(&answer);
        }
    }
}

#[test]
fn the_rest_of_a_tls_record_is_awaited_for_a_limited_time() {
    // Of the second record, only a part of the header has arrived, or all but the end.
    for (arrived_bytes, arrives_in_time) in [(3, true), (5_500, true), (5_500, false)] {
        let mut scene = TlsScene::connect();
        let (first, second) = (scene.record(1_000), scene.record(1_000));
        scene.write(&[&first, &second[..arrived_bytes]].concat());
        scene.pass(2 * LONG_PAUSE_MICROS);
        scene.store.clients.stop(scene.store.now);
        scene.pass(PARTIAL_COMMAND_MICROS - 2 * LONG_PAUSE_MICROS - 1);
        assert_eq!(scene.store.clients.count(), 1);

        if arrives_in_time {
            scene.write(&second[arrived_bytes..]);
        }
        scene.pass(if arrives_in_time { LONG_PAUSE_MICROS } else { 0 } + STOP_CHECK_MICROS);
        assert_eq!(scene.store.clients.count(), 0);
        assert_eq!(scene.received.len(), PONG.len() * if arrives_in_time { 2_000 } else { 1_000 });
    }
}

#[test]
fn a_tls_client_whose_records_are_complete_does_not_delay_a_stop() {
    let mut scene = TlsScene::connect();
    let record = scene.record(1_000);
    record.chunks(1_000).for_each(|chunk| scene.write(chunk));
    scene.pass(2 * LONG_PAUSE_MICROS);
    scene.store.clients.stop(scene.store.now);
    scene.pass(0);
    assert!(scene.store.clients.is_drained());
}
