//! When Redis connections are woken and closed. The tests set the time.

use super::*;
use crate::gateway::ConnectionId;
use crate::redis::facts::Statistics;
use crate::redis::{Next, Node, Scratch};
use crate::runtime::net::buffered_socket::BufferedSocket;
use crate::runtime::net::connection::{Connection, Timeout};
use crate::types::ids::UnixMillis;
use crate::types::limits::LIGHT_KEYS_MAX;
use crate::types::namespace::Namespace;
use crate::types::user::{LoginError, Right, Token};

/// The client's and the server's end of a connection.
pub(super) fn sockets() -> (TcpStream, TcpStream) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let client = TcpStream::connect(listener.local_addr().expect("bound")).expect("connects");
    let (server, _) = listener.accept().expect("it has connected");
    server.set_nonblocking(true).expect("set");
    (client, server)
}

pub(super) fn moved(stream: TcpStream) -> MovedSocket {
    MovedSocket { stream, tunnel: None, unsent: Vec::new(), place: None, accepted_at: None }
}

#[test]
fn a_session_that_waits_is_woken_by_its_answer_and_deferred_only_if_it_is_heavy() {
    let light = inbox_after_answer(1);
    assert!(light.next().is_some() && light.is_empty());

    let heavy = inbox_after_answer(LIGHT_KEYS_MAX as usize + 1);
    assert!(heavy.next_deferred().is_some() && heavy.is_empty());
}

/// Sends `PING`, `GET` of this many keys, and `QUIT`. Then answers the reads.
fn inbox_after_answer(keys: usize) -> Rc<Inbox> {
    let reads: String = (0..keys).map(|key| format!("get {key}\n")).collect();
    let (now, inbox) = (Micros(0), Rc::new(Inbox::new().expect("a descriptor")));
    let mut clients = open_port(&inbox, PATIENT);
    let (mut gateway, (_client, server)) = (gateway(now), sockets());
    clients.admit_redis(now, moved(server), format!("ping\n{reads}quit\n").as_bytes(), &mut gateway);
    let Some(Source::Connection(id)) = inbox.next() else { panic!("it has commands") };
    clients.visit(now, id, &mut gateway, &mut TurnBudget::of_a_turn());
    let mut output = gateway.take_output();
    clients.queue(now, &output);
    clients.flush(now, false, &mut gateway);
    assert!(inbox.is_empty(), "sending wakes no session");
    let (_, PartRequest { ticket, shard, .. }) = output.parts.remove(0);
    let body = PartResult::Counts {
        index: Index(1),
        age_micros: 0,
        counts: vec![Some(7); keys],
        deadlines: Vec::new(),
        time: UnixMillis(0),
    };
    gateway.on_reply(PartReply { ticket, shard, body });
    clients.queue(now, &gateway.take_output());
    clients.flush(now, false, &mut gateway);
    inbox
}

struct CutOffNode;

impl Node for CutOffNode {
    fn namespace(&self, _: &str) -> Option<&Namespace> {
        None
    }

    fn is_cut_off(&self) -> bool {
        true
    }

    fn statistics(&self) -> Statistics {
        Statistics { commands: 0, connections: 0, refused: [].into() }
    }

    fn requires_login(&self) -> bool {
        false
    }

    fn knows(&self, _: Token) -> bool {
        false
    }

    fn log_in(&mut self, _: Option<&[u8]>, _: Option<Token>) -> Result<(), LoginError> {
        Err(LoginError::Wrong)
    }

    fn log_out(&mut self) {}

    fn may(&self, _: Right, _: Option<&str>) -> bool {
        true
    }
}

/// Lets the session refuse one command, and queues the reply.
fn refuse_command(now: Micros, connection: &mut Connection) {
    let (session, out) = connection.redis().expect("it speaks Redis");
    let (mut bytes, mut scratch, mut written) = (&b"incr a\n"[..], Scratch::default(), Vec::new());
    loop {
        match session.next(now, bytes, &mut CutOffNode, &mut scratch, &mut written) {
            (_, Next::Bytes) => break,
            (taken, _) => bytes = &bytes[taken..],
        }
    }
    out.append(&mut written);
    connection.note_progress(now);
}

#[test]
fn a_node_that_is_cut_off_closes_no_client_that_still_sends_or_has_replies_to_read() {
    const INTERVAL_MICROS: u64 = 50_000;
    let (id, inbox, (_client, server)) = (ConnectionId(1), Inbox::new().expect("a descriptor"), sockets());
    let socket = BufferedSocket::new(server, &inbox, Source::Connection(id)).expect("room");
    let mut connection = Connection::new(Micros(0), socket, ([127, 0, 0, 1], 0).into(), false);
    connection.begin(id, true);
    for now in (0..100).map(|round| Micros(round * INTERVAL_MICROS)) {
        refuse_command(now, &mut connection);
        assert_eq!(connection.next_timeout(&PATIENT), None, "a reply is unsent");
        connection.send(now);
        let timeout = connection.next_timeout(&PATIENT);
        assert!(matches!(timeout, Some((due, Timeout::Dismissal)) if due > now.plus(INTERVAL_MICROS)), "{timeout:?}");
    }
}
