//! What other nodes and strangers do in the seeded test, and what must come of it.

use super::*;
use crate::peer_wire::PeerWelcome;
use crate::raft::{Entry, Envelope, Message};
use crate::runtime::links::incoming::FIRST_FRAME_BYTES_MAX;
use crate::runtime::tests::remote::{BUFFER_BYTES, FOREIGN_GREETINGS, invalid_client_hello};
use crate::store::peer::handshake::Refusal;
use crate::store::peer::relay_paths::Path;
use crate::store::peer::starts::Start;
use crate::tls::{Authority, Connector, NodeTls};
use crate::types::ids::{AppendNumber, EntryId, Index, ReplicaId, Term};
use crate::types::limits::{FRAME_HEADER_BYTES, PEER_FRAME_BYTES_MAX};
use crate::wire::frame::{FrameKind, push_frame};

/// The name of a path, and the function that adds its connections. It gets a store that no other script uses.
type Script = (&'static str, fn(&mut World<'_>, StoreLocation) -> Option<()>);

/// The first one is a well-behaved peer.
pub(super) const SCRIPTS: [Script; 18] = [
    ("member", member),
    ("member that leaves", member_that_leaves),
    ("member with an invalid frame", member_with_an_invalid_frame),
    ("restarted member", restarted_member),
    ("foreign protocol", foreign_protocol),
    ("failed TLS handshake", failed_tls_handshake),
    ("unfinished hello", unfinished_hello),
    ("invalid first frame", invalid_first_frame),
    ("large hello", large_hello),
    ("refused hello", refused_hello),
    ("unknown node", unknown_node),
    ("unknown store", unknown_store),
    ("relay", relay),
    ("relay without a destination", relay_without_a_destination),
    ("outgoing link", outgoing_link),
    ("outgoing link without a welcome", outgoing_link_without_a_welcome),
    ("link through a relay", |world, relay| {
        let to = world.hide_behind(relay);
        outgoing_link(world, to)
    }),
    ("link through a relay without a welcome", |world, relay| {
        let to = world.hide_behind(relay);
        outgoing_link_without_a_welcome(world, to)
    }),
];

/// Each reaches a limit. A well-behaved peer connects after it.
pub(super) const LIMITS: [Script; 7] = [
    ("too many strangers", too_many_strangers),
    ("too many links of a store", too_many_links_of_a_store),
    ("too many relayed connections", too_many_relayed_connections),
    ("largest frame", largest_frame),
    ("many unread answers", |world, store| unread_answers(world, store, 4, Fate::Stays)),
    ("too many unread answers", |world, store| unread_answers(world, store, 5, Fate::Ends)),
    ("full send queue", full_send_queue),
];

const MIB: usize = 1 << 20;
/// The store that asks for relays.
const ORIGIN: StoreLocation = StoreLocation { node: NodeId(2), store: StoreId(0) };
/// The ticket of a part that the node sends, and that gets no reply.
const UNANSWERED_PART: u16 = 9;

fn encoded(encode: impl FnOnce(&mut Encoder, &mut Vec<u8>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(&mut Encoder::default(), &mut bytes);
    bytes
}

pub(super) fn frame(kind: FrameKind, payload: &[u8]) -> Vec<u8> {
    encoded(|_, out| push_frame(out, kind, 0, payload))
}

fn hello_frame(hello: &PeerHello) -> Vec<u8> {
    encoded(|encoder, out| encoder.hello(out, hello))
}

fn refusal_frame(refusal: Refusal) -> Vec<u8> {
    encoded(|encoder, out| encoder.refusal(out, refusal.kind(), &refusal.to_string()))
}

fn append(payload: Vec<u8>) -> PeerMessage {
    let entries = vec![Entry { term: Term(1), index: Index(1), payload: Rc::new(payload) }];
    let message = Message::Append { number: AppendNumber(1), previous: EntryId::default(), commit: Index(0), entries };
    PeerMessage::Raft(Envelope { shard: ShardId(1), from: ReplicaId(1), to: ReplicaId(2), term: Term(1), message })
}

/// A part that changes something. Its ticket says how large the answer is.
fn part(origin: StoreLocation, slot: u32, number: u16, answer_bytes: usize) -> PartRequest {
    let ticket = Ticket { origin, slot, generation: answer_bytes as u64, part: number };
    PartRequest::new(ticket, ShardId(1), PartBody::RaiseLevel(FormatLevel::FIRST))
}

pub(super) fn answer(&PartRequest { ticket, shard, .. }: &PartRequest) -> PartReply {
    PartReply { ticket, shard, body: PartResult::Called(vec![ticket.part as u8; ticket.generation as usize]) }
}

/// A size near that of a buffer, or one that fills the buffers of the kernel.
fn size(run: &mut Run) -> usize {
    if run.one_in(10) { MIB } else { run.near(&BUFFER_BYTES) }
}

/// Bytes in the place of a valid frame that must end the connection.
fn invalid_frame(run: &mut Run, mut valid: Vec<u8>) -> Vec<u8> {
    match run.below(5) {
        0 => frame(run.pick(&[FrameKind::PeerHello, FrameKind::Raft, FrameKind::Part, FrameKind::Get]), &[0xff; 40]),
        1 => frame(FrameKind::PeerPing, &vec![0; PEER_FRAME_BYTES_MAX + 1])[..FRAME_HEADER_BYTES].to_vec(),
        _ => {
            let position = run.below(valid.len());
            valid[position] ^= 1 << run.below(8);
            valid
        }
    }
}

impl Connection {
    pub(super) fn expect(&mut self, bytes: &[u8]) {
        self.output.get_or_insert_default().extend_from_slice(bytes);
    }

    pub(super) fn ends(&mut self, loss: Loss) {
        self.fate = Fate::Ends;
        self.loss = loss;
    }

    /// The node's link ends, so the outcome of its last part is unknown.
    pub(super) fn expect_lost_part(&mut self, run: &mut Run, origin: StoreLocation) {
        let Some(to) = self.store else { return };
        let PartRequest { ticket, shard, .. } = part(origin, to.node.0 as u32, UNANSWERED_PART, 0);
        let body = PartResult::Refused { code: ErrorCode::Unknown };
        self.arrivals.push_back(Arrival::Reply(PartReply { ticket, shard, body }));
        run.reach("lost part");
    }

    fn send_message(&mut self, run: &mut Run, message: PeerMessage) {
        self.remote.send(run, &encoded(|encoder, out| encoder.message(out, &message)));
        self.arrivals.push_back(Arrival::Message(message));
    }

    fn send_part(&mut self, run: &mut Run, part: PartRequest) {
        self.remote.send(run, &encoded(|encoder, out| encoder.part(out, &part)));
        self.expect(&encoded(|encoder, out| encoder.reply(out, &answer(&part))));
        self.arrivals.push_back(Arrival::Part(part));
    }

    /// Sends pings whose frames have this size.
    fn send_pings(&mut self, run: &mut Run, count: usize, bytes: usize) {
        let ping = frame(FrameKind::PeerPing, &vec![0; bytes.saturating_sub(FRAME_HEADER_BYTES)]);
        self.remote.send(run, &ping.repeat(count));
        self.expect(&frame(FrameKind::PeerPong, &[]).repeat(count));
    }

    /// Sends messages, and either parts or pings: a pong may overtake an answer.
    fn send_traffic(&mut self, run: &mut Run, from: StoreLocation) {
        let has_parts = run.one_in(2);
        for number in 0..run.below(8) {
            let bytes = size(run);
            match run.below(4) {
                0 | 1 => {
                    let message = append(run.bytes(bytes));
                    self.send_message(run, message);
                }
                _ if has_parts => self.send_part(run, part(from, 0, number as u16, bytes)),
                // More than a turn takes.
                2 => self.send_pings(run, 600, 0),
                _ => self.send_pings(run, 1, bytes),
            }
        }
        self.is_slow = run.one_in(3);
    }
}

impl World<'_> {
    fn hello(&self, from: StoreLocation) -> PeerHello {
        PeerHello { to: self.peer.at, ..PeerHello::new(ClusterId(1), from, from.node.0, 0) }
    }

    fn welcome(&self, by: NodeId, start: Start) -> Vec<u8> {
        let revision = self.peer.links.nodes.nodes_revision();
        let welcome = PeerWelcome {
            incarnation: by.0,
            level: FormatLevel::NEWEST,
            start,
            remembered: Start::default(),
            revision,
        };
        encoded(|encoder, out| encoder.welcome(out, &welcome))
    }

    /// Whether a connection that the port accepts uses TLS.
    fn choose_tls(&mut self) -> bool {
        self.is_secure || self.run.one_in(2)
    }

    /// Connects to the node, and queues the first bytes. Returns once the node has accepted the connection.
    fn connect_with(&mut self, connector: Option<&Connector>, first: &[u8]) -> Option<Connection> {
        let mut remote = Remote::client(connector);
        remote.attach(self.run, TcpStream::connect(self.address).expect("it listens"));
        remote.send(self.run, first);
        let link = LinkId(self.peer.links.last_id + 1);
        while self.peer.links.last_id < link.0 {
            self.turn()?;
        }
        Some(Connection { remote, link: Some(link), output: Some(Vec::new()), ..Connection::default() })
    }

    fn connect(&mut self, is_tls: bool, first: &[u8]) -> Option<Connection> {
        let connector = is_tls.then(|| self.peer.links.greeter.security.tls.peer_connector().clone());
        self.connect_with(connector.as_ref(), first)
    }

    /// Connects with or without TLS, as the port allows.
    fn connect_somehow(&mut self, first: &[u8]) -> Option<Connection> {
        let is_tls = self.choose_tls();
        self.connect(is_tls, first)
    }

    /// Connects as a store that is welcome.
    fn introduce(&mut self, hello: &PeerHello) -> Option<Connection> {
        let mut connection = self.connect_somehow(&hello_frame(hello))?;
        connection.expect(&self.welcome(self.peer.at.node, Start::default()));
        Some(Connection { store: Some(hello.from), ..connection })
    }

    fn request_relay(&mut self, is_tls: bool, hello: &PeerHello) -> Option<Connection> {
        let connection = self.connect(is_tls, &encoded(|encoder, out| encoder.relay(out, hello)))?;
        Some(Connection { is_relayed: true, ..connection })
    }

    /// Lets a store's port accept a connection of the node, which must begin with this hello.
    fn accept(&mut self, store: StoreLocation, is_tls: bool, hello: &PeerHello) -> Connection {
        self.ports[&store.node].listen(64).expect("it is bound");
        let remote = Remote::server(is_tls.then(|| self.peer.links.greeter.security.tls.peer_acceptor()));
        Connection { remote, awaited_at: Some(store.node), output: Some(hello_frame(hello)), ..Connection::default() }
    }

    /// As [`World::accept`], for a link of the node's own. A relay gets the hello as a request to connect it.
    fn accept_link(&mut self, to: StoreLocation) -> Connection {
        let hello = PeerHello { to, remembered_incarnation: to.node.0, ..self.hello(self.peer.at) };
        let Path::Via(relay) = self.peer.links.relay_paths.path(to) else {
            return self.accept(to, self.is_secure, &hello);
        };
        let output = Some(encoded(|encoder, out| encoder.relay(out, &hello)));
        Connection { output, ..self.accept(relay, self.is_secure, &hello) }
    }

    fn add(&mut self, connection: Connection) -> Option<()> {
        self.connections.push(connection);
        Some(())
    }

    /// The node sends parts on its open links. All but the last one get their replies.
    pub(super) fn send_parts(&mut self) -> Option<()> {
        for connection in self.connections.iter_mut().filter(|one| one.link.is_none() && one.fate == Fate::Stays) {
            let Some(to) = connection.store else { continue };
            for number in (0..self.run.below(3) as u16).chain([UNANSWERED_PART]) {
                let bytes = if number == UNANSWERED_PART { 0 } else { size(self.run) };
                let part = part(self.peer.at, to.node.0 as u32, number, bytes);
                connection.expect(&encoded(|encoder, out| encoder.part(out, &part)));
                if number != UNANSWERED_PART {
                    // A repeated reply must not arrive again.
                    let copies = self.run.pick(&[1, 1, 2]);
                    connection
                        .remote
                        .send(self.run, &encoded(|encoder, out| encoder.reply(out, &answer(&part))).repeat(copies));
                    connection.arrivals.push_back(Arrival::Reply(answer(&part)));
                }
                self.peer.links.request(self.now, to, part).expect("the link is open");
            }
        }
        self.settle()
    }

    /// The node's links that are still open will end.
    pub(super) fn expect_lost_parts(&mut self) {
        for connection in self.connections.iter_mut().filter(|one| one.link.is_none() && one.fate == Fate::Stays) {
            connection.expect_lost_part(self.run, self.peer.at);
        }
    }
}

fn member(world: &mut World<'_>, store: StoreLocation) -> Option<()> {
    let mut connection = world.introduce(&world.hello(store))?;
    connection.send_traffic(world.run, store);
    world.add(connection)
}

/// It ends its connection right behind its last frame, or within it.
fn member_that_leaves(world: &mut World<'_>, store: StoreLocation) -> Option<()> {
    let mut connection = world.introduce(&world.hello(store))?;
    connection.send_traffic(world.run, store);
    let length = world.run.pick(&[0, 1, FRAME_HEADER_BYTES, 100]);
    connection.remote.send(world.run, &frame(FrameKind::Raft, &[0; 100])[..length]);
    let ending = world.run.pick(&Ending::ALL);
    connection.remote.ending = Some(ending);
    connection.ends(if ending.is_abrupt() { Loss::Anything } else { Loss::Output });
    world.add(connection)
}

/// All that comes before the invalid frame arrives, and nothing behind it.
fn member_with_an_invalid_frame(world: &mut World<'_>, store: StoreLocation) -> Option<()> {
    let mut connection = world.introduce(&world.hello(store))?;
    connection.send_traffic(world.run, store);
    let valid = encoded(|encoder, out| encoder.message(out, &heartbeat()));
    let invalid = match world.run.below(6) {
        0 => hello_frame(&world.hello(store)),
        1 => world.welcome(store.node, Start::default()),
        _ => invalid_frame(world.run, valid.clone()),
    };
    connection.remote.send(world.run, &[invalid, valid].concat());
    connection.ends(Loss::Output);
    world.add(connection)
}

/// Its messages are held until a probe has shown who runs at its address.
fn restarted_member(world: &mut World<'_>, store: StoreLocation) -> Option<()> {
    let start = Start { number: 2, id: 2, position: Lsn(0) };
    let mut connection = world.introduce(&PeerHello { start, ..world.hello(store) })?;
    connection.send_message(world.run, heartbeat());
    if world.run.one_in(4) {
        // Nobody listens there.
        return world.add(connection);
    }

    let mut probe = Connection { fate: Fate::GoesIdle, ..world.accept_link(store) };
    let found = world.run.pick(&[None, Some(start), Some(Start { number: 1, id: 1, ..start })]);
    match found {
        None => (connection.fate, probe.fate) = (Fate::Held, Fate::TimesOut),
        Some(found) => {
            let welcome = world.welcome(store.node, found);
            probe.remote.send(world.run, &welcome);
            if found != start {
                connection.arrivals.clear();
                connection.ends(Loss::Output);
            }
        }
    }
    world.add(connection)?;
    world.add(probe)
}

/// In plain text, also on a secure port, or inside TLS.
fn foreign_protocol(world: &mut World<'_>, store: StoreLocation) -> Option<()> {
    let is_tls = world.run.one_in(3);
    let needs_tls = world.is_secure && !is_tls;
    let first = match world.run.below(4) {
        0 => b"GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n".to_vec(),
        1 if needs_tls => hello_frame(&world.hello(store)),
        _ => world.run.pick(&FOREIGN_GREETINGS).to_vec(),
    };
    let mut connection = world.connect(is_tls, &first)?;
    if needs_tls {
        connection.expect(&refusal_frame(Refusal::TlsRequired));
    }
    connection.ends(Loss::Nothing);
    world.add(connection)
}

/// An invalid handshake, one without a certificate, or one with the certificate of another secret.
fn failed_tls_handshake(world: &mut World<'_>, store: StoreLocation) -> Option<()> {
    let connector = match world.run.below(3) {
        0 => {
            let first = invalid_client_hello(world.run);
            let connection = world.connect(false, &first)?;
            return world.add(Connection { fate: Fate::Ends, output: None, ..connection });
        }
        1 => Connector::new(&Authority::derive(ClusterId(1), &[0; 16]).certificate_pem()).expect("valid"),
        _ => NodeTls::new(ClusterId(1), &[1; 16], &[[0; 16]], &[]).expect("no names").peer_connector().clone(),
    };
    let connection = world.connect_with(Some(&connector), &hello_frame(&world.hello(store)))?;
    world.add(Connection { fate: Fate::Ends, ..connection })
}

/// It falls silent within the TLS handshake or within its hello, or sends nothing at all.
fn unfinished_hello(world: &mut World<'_>, store: StoreLocation) -> Option<()> {
    let mut first = Vec::new();
    let is_tls = if world.run.one_in(2) {
        world.peer.links.greeter.security.tls.peer_connector().connect(&mut first).expect("random numbers");
        false
    } else {
        first = hello_frame(&world.hello(store));
        world.choose_tls()
    };
    let length = world.run.pick(&[0, 1, 2, 3, FRAME_HEADER_BYTES, first.len() - 1]);
    let connection = world.connect(is_tls, &first[..length])?;
    world.add(Connection { fate: Fate::TimesOut, ..connection })
}

/// A damaged hello, or a valid frame that is no hello. A valid hello behind it is too late.
fn invalid_first_frame(world: &mut World<'_>, store: StoreLocation) -> Option<()> {
    let hello = hello_frame(&world.hello(store));
    let cluster = PeerMessage::Control(ControlMessage::Cluster(Arc::clone(&world.peer.links.nodes)));
    let first = match world.run.below(6) {
        0 => frame(FrameKind::PeerPing, &[]),
        1 => encoded(|encoder, out| encoder.message(out, &cluster)),
        _ => invalid_frame(world.run, hello.clone()),
    };
    let connection = world.connect_somehow(&[first, hello].concat())?;
    world.add(Connection { fate: Fate::Ends, ..connection })
}

/// A later version may add fields to the hello, up to the limit.
fn large_hello(world: &mut World<'_>, store: StoreLocation) -> Option<()> {
    let mut payload = hello_frame(&world.hello(store)).split_off(FRAME_HEADER_BYTES);
    payload.resize(world.run.near(&[FIRST_FRAME_BYTES_MAX]), 0);
    let mut connection = world.connect_somehow(&frame(FrameKind::PeerHello, &payload))?;
    if payload.len() <= FIRST_FRAME_BYTES_MAX {
        connection.expect(&world.welcome(world.peer.at.node, Start::default()));
    } else {
        connection.ends(Loss::Nothing);
    }
    world.add(connection)
}

/// It is told why, and the message behind its hello does not arrive.
fn refused_hello(world: &mut World<'_>, from: StoreLocation) -> Option<()> {
    let valid = world.hello(from);
    let removed = StoreLocation { node: NodeId(3), ..from };
    let cluster = ClusterId(2);
    let (hello, refusal) = world.run.pick(&[
        (PeerHello { protocol_min: 8, protocol_max: 9, ..valid }, Refusal::Version { from, min: 8, max: 9 }),
        (PeerHello { cluster, ..valid }, Refusal::OtherCluster { from, cluster }),
        (PeerHello { to: ORIGIN, ..valid }, Refusal::WrongStore { from, to: ORIGIN }),
        (PeerHello { map_digest: 1, ..valid }, Refusal::OtherClusterFile(from)),
        (PeerHello { incarnation: u64::MAX, ..valid }, Refusal::Reformatted(from.node)),
        (PeerHello { from: removed, incarnation: 3, ..valid }, Refusal::Removed(removed.node)),
    ]);
    let message = encoded(|encoder, out| encoder.message(out, &heartbeat()));
    let mut connection = world.connect_somehow(&[hello_frame(&hello), message].concat())?;
    connection.expect(&refusal_frame(refusal));
    connection.ends(Loss::Nothing);
    world.add(connection)
}

/// It is refused, and may then send its cluster state, but nothing else.
fn unknown_node(world: &mut World<'_>, store: StoreLocation) -> Option<()> {
    let store = StoreLocation { node: NodeId(100 + store.node.0), ..store };
    let hello = hello_frame(&world.hello(store));
    let mut connection = Connection { store: Some(store), fate: Fate::Ends, ..world.connect_somehow(&hello)? };
    connection.expect(&refusal_frame(Refusal::UnknownNode(store.node)));
    let cluster = PeerMessage::Control(ControlMessage::Cluster(Arc::clone(&world.peer.links.nodes)));
    match world.run.below(4) {
        0 => connection.fate = Fate::TimesOut,
        1 => connection.send_message(world.run, cluster),
        2 => connection.remote.send(world.run, &encoded(|encoder, out| encoder.message(out, &heartbeat()))),
        _ => connection.remote.send(world.run, &hello),
    }
    world.add(connection)
}

/// Its node belongs to the cluster, but has no such store.
fn unknown_store(world: &mut World<'_>, store: StoreLocation) -> Option<()> {
    let store = StoreLocation { store: StoreId(world.run.pick(&[1, u16::MAX])), ..store };
    let hello = world.hello(store);
    let message = encoded(|encoder, out| encoder.message(out, &heartbeat()));
    let connection = world.connect_somehow(&[hello_frame(&hello), message].concat())?;
    world.add(Connection { fate: Fate::Ends, ..connection })
}

/// Any bytes pass in both directions. When one side ends, so does the other.
fn relay(world: &mut World<'_>, to: StoreLocation) -> Option<()> {
    let hello = PeerHello { to, ..world.hello(ORIGIN) };
    let is_tls = world.choose_tls();
    let mut sides = [world.request_relay(is_tls, &hello)?, world.accept(to, is_tls, &hello)];
    for _ in 0..world.run.below(8) {
        let from = world.run.below(2);
        let length = size(world.run);
        let bytes = world.run.bytes(length);
        sides[from].remote.send(world.run, &bytes);
        sides[1 - from].expect(&bytes);
    }
    sides[world.run.below(2)].is_slow = world.run.one_in(2);

    let active = world.run.below(2);
    sides[1 - active].is_passive = true;
    if world.run.one_in(4) {
        sides[active].remote.ending = Some(world.run.pick(&Ending::ALL));
        sides.iter_mut().for_each(|side| side.ends(Loss::Anything));
    }
    sides.into_iter().try_for_each(|side| world.add(side))
}

/// The request is refused, or the destination is unknown, refuses connections, hangs, or drops all packets.
fn relay_without_a_destination(world: &mut World<'_>, to: StoreLocation) -> Option<()> {
    let valid = PeerHello { to, ..world.hello(ORIGIN) };
    if world.run.one_in(2) {
        let hello = world.run.pick(&[
            valid,
            PeerHello { to: StoreLocation { node: NodeId(100), ..to }, ..valid },
            PeerHello { to: world.peer.at, ..valid },
            PeerHello { cluster: ClusterId(2), ..valid },
            PeerHello { incarnation: u64::MAX, ..valid },
        ]);
        let is_tls = world.choose_tls();
        let connection = world.request_relay(is_tls, &hello)?;
        return world.add(Connection { fate: Fate::Ends, ..connection });
    }

    // The kernel accepts one connection for a process that hangs, and then drops packets.
    let port = &world.ports[&to.node];
    port.listen(0).expect("it is bound");
    let address = port.local_addr().expect("bound").as_socket().expect("an IP address");
    let is_tls = world.choose_tls();
    if is_tls && world.run.one_in(2) {
        TcpStream::connect(address).expect("it listens");
    }
    // In plain text the relay has no handshake of its own. It is the origin that gives up.
    let connection = world.request_relay(is_tls, &valid)?;
    world.add(Connection { fate: if is_tls { Fate::TimesOut } else { Fate::Stays }, ..connection })
}

/// The node sends messages with payloads of these sizes. They wait for the welcome, as long as the queue has room.
fn send_to(world: &mut World<'_>, to: StoreLocation, sizes: &[usize]) -> Option<()> {
    let mut connection = Connection { store: Some(to), is_slow: world.run.one_in(2), ..world.accept_link(to) };
    let welcome = world.welcome(to.node, Start::default());
    connection.remote.send(world.run, &welcome);

    let mut queue = Vec::new();
    let mut enqueue = |message: &PeerMessage| {
        if queue.len() < 16 * MIB {
            Encoder::default().message(&mut queue, message);
        }
    };
    for bytes in sizes {
        let message = append(world.run.bytes(*bytes));
        world.peer.links.send(world.now, to, &message);
        enqueue(&message);
    }
    enqueue(&PeerMessage::Control(ControlMessage::Describe(world.peer.links.description.clone())));
    connection.expect(&queue);
    if world.peer.links.relay_paths.path(to) != Path::Direct {
        connection.begin_pings(world.run);
    }
    world.add(connection)
}

fn outgoing_link(world: &mut World<'_>, to: StoreLocation) -> Option<()> {
    let sizes: Vec<usize> = (0..=world.run.below(5)).map(|_| size(world.run)).collect();
    send_to(world, to, &sizes)
}

/// The node sends nothing but its hello.
fn outgoing_link_without_a_welcome(world: &mut World<'_>, to: StoreLocation) -> Option<()> {
    let mut connection = world.accept_link(to);
    world.peer.links.send(world.now, to, &heartbeat());
    let welcome = world.welcome(to.node, Start::default());
    let refusals = [
        Refusal::Removed(to.node),
        Refusal::UnknownNode(to.node),
        Refusal::Duplicate(to),
        Refusal::Reformatted(to.node),
    ];
    let reply = match world.run.below(5) {
        0 => {
            connection.remote.send(world.run, &welcome[..welcome.len() - 1]);
            return world.add(Connection { fate: Fate::TimesOut, ..connection });
        }
        1 => refusal_frame(world.run.pick(&refusals)),
        2 => world.welcome(NodeId(100), Start::default()),
        3 => world.run.pick(&FOREIGN_GREETINGS).to_vec(),
        _ => invalid_frame(world.run, welcome),
    };
    connection.remote.send(world.run, &reply);
    connection.ends(Loss::Output);
    world.add(connection)
}

/// The oldest make room, also for the peer that connects after them.
fn too_many_strangers(world: &mut World<'_>, _: StoreLocation) -> Option<()> {
    let count = LINK_HANDSHAKES_MAX + world.run.below(4);
    (0..count).try_for_each(|number| {
        let fate = if number + LINK_HANDSHAKES_MAX <= count { Fate::Ends } else { Fate::TimesOut };
        let connection = world.connect(false, &[])?;
        world.add(Connection { fate, ..connection })
    })
}

/// All have been silent for the same time, so the first one is closed.
fn too_many_links_of_a_store(world: &mut World<'_>, store: StoreLocation) -> Option<()> {
    for _ in 0..=LINKS_OF_STORE_MAX {
        world.settle()?;
        let connection = world.introduce(&world.hello(store))?;
        world.add(connection)?;
    }
    world.connections[0].ends(Loss::Nothing);
    Some(())
}

/// Their destination hangs.
fn too_many_relayed_connections(world: &mut World<'_>, to: StoreLocation) -> Option<()> {
    world.ports[&to.node].listen(64).expect("it is bound");
    (0..=RELAYED_MAX).try_for_each(|number| {
        world.settle()?;
        let connection = world.request_relay(true, &PeerHello { to, ..world.hello(ORIGIN) })?;
        world.add(Connection { fate: if number < RELAYED_MAX { Fate::TimesOut } else { Fate::Ends }, ..connection })
    })
}

fn largest_frame(world: &mut World<'_>, store: StoreLocation) -> Option<()> {
    let mut connection = world.introduce(&world.hello(store))?;
    connection.send_pings(world.run, 1, FRAME_HEADER_BYTES + PEER_FRAME_BYTES_MAX);
    connection.send_traffic(world.run, store);
    world.add(connection)
}

/// The node queues 64 MiB of answers for a store.
fn unread_answers(world: &mut World<'_>, store: StoreLocation, count: u16, fate: Fate) -> Option<()> {
    let mut connection = world.introduce(&world.hello(store))?;
    (0..count).for_each(|number| connection.send_part(world.run, part(store, 0, number, 14 * MIB)));
    world.add(Connection { fate, loss: Loss::Output, is_slow: true, ..connection })
}

fn full_send_queue(world: &mut World<'_>, to: StoreLocation) -> Option<()> {
    send_to(world, to, &[MIB; 18])
}
