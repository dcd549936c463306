//! A seeded test of the peer port: the real links of one node, on real sockets. The test plays all other nodes.
//!
//! The seed chooses some [`scripts`], whose connections run at the same time. A script says what each connection sends,
//! and what must come of it: the exact bytes that the node sends back, the events that its store gets, and the
//! connection's [`Fate`]. The clock is frozen while bytes flow. Then it moves to the last microsecond before the
//! handshake timeout, to that timeout, from ping to ping, and past the idle timeout. In the end the node must have no
//! connection and no timer.

mod relay_origin;
mod scripts;

use std::ops::Range;

use socket2::{Domain, Socket, Type};

use super::*;
use crate::runtime::tests::remote::{Ending, Remote, listener_with_small_buffers};
use crate::runtime::tests::seeds::{Run, run_new_seeds, run_seeds};
use crate::types::limits::{CONNECTION_RECEIVE_BYTES, LINK_IDLE_MICROS_MAX};
use relay_origin::RelayPath;
use scripts::{LIMITS, SCRIPTS};

const SEEDS: Range<u64> = 0..256;
/// Of this many seeds, one runs each of the [`LIMITS`], which take longer.
const LIMITS_EVERY_SEEDS: u64 = 256;
/// The paths besides the scripts and the endings.
const PATHS: [&str; 7] = [
    "open port",
    "secure port",
    "answers wait for a reader",
    "relay waits for a reader",
    "lost part",
    "relay path answers pings",
    "relay path hangs",
];

/// Node 1 is tested, node 2 asks for relays, and node 3 was removed. Each script gets one of the further nodes.
const SCRIPT_NODES: Range<u64> = 4..10;
/// Each of those has one of these behind it, which node 1 can reach only through it.
const HIDDEN_NODES: Range<u64> = 10..16;
/// After this real time, the kernel may end a connection whose reader is slow (`TCP_USER_TIMEOUT`).
const STALL: Duration = Duration::from_secs(3);
/// A relay holds one read for each direction. TLS may add the rest of a record to it.
const RELAY_WAITING_BYTES_MAX: usize = 3 * CONNECTION_RECEIVE_BYTES;

/// What must become of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Fate {
    /// It stays open until the test ends it.
    #[default]
    Stays,
    /// It ends without time passing.
    Ends,
    /// The node ends it exactly at the handshake timeout.
    TimesOut,
    /// None of its messages arrives before the handshake timeout. Then it stays.
    Held,
    /// The node ends it at the idle timeout.
    GoesIdle,
}

/// What a connection that ends may lose. It is always the last part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Loss {
    #[default]
    Nothing,
    /// Bytes that the node sends.
    Output,
    Anything,
}

/// What the node's store gets.
#[derive(Debug, PartialEq)]
enum Arrival {
    Message(PeerMessage),
    Part(PartRequest),
    Reply(PartReply),
    RoundTrip,
}

/// A connection of the test, and its model.
#[derive(Default)]
struct Connection {
    remote: Remote,
    /// The node's id of it, if the test has connected.
    link: Option<LinkId>,
    /// The node at whose port it has yet to be accepted, if the tested node connects.
    awaited_at: Option<NodeId>,
    /// The store whose events come from it.
    store: Option<StoreLocation>,
    fate: Fate,
    loss: Loss,
    /// All that the node must send, and how much of it has come. `None` for a TLS alert, which is not checked.
    output: Option<Vec<u8>>,
    matched_bytes: usize,
    /// What has yet to arrive, in order.
    arrivals: VecDeque<Arrival>,
    /// It reads only when it has nothing else to do.
    is_slow: bool,
    is_relayed: bool,
    /// It is ended from the other side of its relay.
    is_passive: bool,
    /// Set if it is an open link of the node through a relay.
    relay_path: Option<RelayPath>,
}

/// The tested node, and the ports and connections of all others.
struct World<'a> {
    run: &'a mut Run,
    peer: Peer,
    address: SocketAddr,
    is_secure: bool,
    /// They refuse connections until a script lets them listen.
    ports: BTreeMap<NodeId, Socket>,
    connections: Vec<Connection>,
    now: Micros,
}

impl World<'_> {
    fn new(run: &mut Run) -> World<'_> {
        let own = listener_with_small_buffers();
        let address = own.local_addr().expect("bound");
        let mut founders = vec![describe(1, &own)];
        let mut ports = BTreeMap::new();
        for node in 2..HIDDEN_NODES.end {
            let port = Socket::new(Domain::IPV4, Type::STREAM.nonblocking(), None).expect("a descriptor");
            port.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).expect("a free port");
            let port = TcpListener::from(port);
            founders.push(describe(node, &port));
            ports.insert(NodeId(node), port.into());
        }
        let mut nodes = ClusterState::default();
        nodes.apply(&ClusterCommand::Found(founders, 1)).expect("the first nodes");
        nodes.apply(&ClusterCommand::Change(ClusterChange::Decommission(NodeNumber(3)))).expect("possible");
        nodes.apply(&ClusterCommand::Remove(NodeNumber(3), nodes.revision())).expect("it is empty");

        let mut peer = Peer::new(1, own, &Arc::new(nodes));
        peer.links.start();
        let is_secure = run.one_in(2);
        run.reach(if is_secure { "secure port" } else { "open port" });
        if is_secure {
            peer.links.greeter.security = Security::for_tests(PortSecurity::Secure);
        }
        World { run, peer, address, is_secure, ports, connections: Vec::new(), now: Micros(1) }
    }

    /// Fails unless `holds`.
    fn ensure(&self, holds: bool, index: Option<usize>, wrong: &str) {
        let fate = index.map(|index| self.connections[index].fate);
        assert!(holds, "connection {index:?}, with fate {fate:?}: {wrong}");
    }

    /// Fails if a connection has ended too early. But if the machine is so busy that the kernel may have ended it, the
    /// seed is abandoned. No other failure is forgiven.
    fn ensure_not_cut(&self, is_cut: bool, index: Option<usize>, wrong: &str) -> Option<()> {
        if !is_cut {
            return Some(());
        }
        self.ensure(self.peer.started.elapsed() > STALL, index, wrong);
        eprintln!("seed {} is abandoned: {wrong}", self.run.seed);
        None
    }

    /// Whether the node has accepted the connection, and has not dropped it.
    fn has_link(&self, connection: &Connection) -> bool {
        let links = &self.peer.links;
        connection.link.is_some_and(|id| links.incoming.contains_key(&id) || links.relayed.contains_key(&id))
    }

    /// Lets the node take a turn, checks what its store gets, and answers parts.
    fn turn(&mut self) -> Option<()> {
        self.peer.links.tick(self.now);
        self.peer.turn(self.now);
        let round_trips = self.peer.round_trips.drain(..).map(|(node, micros)| LinkEvent::RoundTrip(node, micros));
        self.peer.arrived.extend(round_trips);
        let has_timed_out = self.peer.arrived.iter().any(|event| matches!(event, LinkEvent::TimedOut { .. }));
        self.ensure_not_cut(has_timed_out, None, "the kernel has ended a link")?;
        while let Some(event) = self.peer.arrived.pop_front() {
            let (node, arrival) = match event {
                LinkEvent::Message(from, message) => (from.node, Arrival::Message(message)),
                LinkEvent::Part(part) => {
                    self.peer.links.reply(&scripts::answer(&part));
                    (part.ticket.origin.node, Arrival::Part(part))
                }
                LinkEvent::Reply(reply) => (NodeId(reply.ticket.slot.into()), Arrival::Reply(reply)),
                LinkEvent::RoundTrip(node, _) => (node, Arrival::RoundTrip),
                other => panic!("an unexpected event: {other:?}"),
            };
            let index = self.connections.iter().position(|one| one.store.is_some_and(|store| store.node == node));
            let connection = index.map(|index| &mut self.connections[index]).filter(|one| one.fate != Fate::Held);
            let is_next = connection.and_then(|one| one.arrivals.pop_front()) == Some(arrival);
            self.ensure(is_next, index, "an event has arrived out of order, or must not arrive at all");
        }
        self.peer.links.flush(self.now);

        let links = &self.peer.links;
        assert!(links.strangers.len() <= LINK_HANDSHAKES_MAX && links.relayed.len() <= RELAYED_MAX);
        assert_eq!(links.strangers.len() + links.incoming_by_store.len(), links.incoming.len());
        let relayed_bytes = links.relayed.values().map(RelayedLink::waiting_bytes).max().unwrap_or(0);
        assert!(relayed_bytes <= RELAY_WAITING_BYTES_MAX, "a relay holds {relayed_bytes} bytes");
        if relayed_bytes > 0 {
            self.run.reach("relay waits for a reader");
        }
        if !links.incoming.values().all(Incoming::is_flushed) {
            self.run.reach("answers wait for a reader");
        }
        Some(())
    }

    /// Lets a connection write and read, and checks what it gets.
    fn step(&mut self, index: usize, has_paused: bool) -> Option<()> {
        let was_dropped = self.connections[index].link.is_some() && !self.has_link(&self.connections[index]);
        let connection = &mut self.connections[index];
        if let Some(Ok((socket, _))) = connection.awaited_at.map(|node| self.ports[&node].accept()) {
            connection.awaited_at = None;
            connection.remote.attach(self.run, socket.into());
        }
        let is_idle = has_paused && connection.remote.is_flushed() && connection.arrivals.is_empty();
        connection.remote.step(self.run, !connection.is_slow || is_idle || was_dropped);

        let received = std::mem::take(&mut connection.remote.received);
        let is_next =
            connection.output.as_ref().is_none_or(|all| all[connection.matched_bytes..].starts_with(&received));
        connection.matched_bytes += received.len();
        let has_ended_early = connection.remote.has_ended && connection.fate != Fate::Ends;
        self.ensure(is_next, Some(index), "the node has sent wrong bytes");
        self.ensure_not_cut(has_ended_early, Some(index), "it has ended")
    }

    /// Whether nothing more will happen to a connection until time passes.
    fn is_settled(&self, connection: &Connection) -> bool {
        let links = &self.peer.links;
        match connection.fate {
            Fate::Held => connection.has_all_output(),
            Fate::Ends => {
                let awaits_replies = connection.store.is_some_and(|store| links.remote_parts.waits_for(store));
                let was_never_made = connection.awaited_at.is_some() && connection.loss == Loss::Anything;
                (connection.remote.has_ended || was_never_made) && !self.has_link(connection) && !awaits_replies
            }
            Fate::Stays | Fate::TimesOut | Fate::GoesIdle => {
                let awaits_relay =
                    connection.is_relayed && connection.link.is_some_and(|id| !links.relayed.contains_key(&id));
                let is_complete = connection.has_all_output() && connection.arrivals.is_empty();
                is_complete && connection.remote.is_flushed() && !awaits_relay
            }
        }
    }

    /// Runs the node and the connections in a random order until all are settled. Then checks what they have lost.
    fn settle(&mut self) -> Option<()> {
        for steps in 1_u64.. {
            if steps == 1 || self.run.one_in(2) {
                self.turn()?;
            }
            for index in 0..self.connections.len() {
                self.step(index, steps > 100)?;
            }
            if self.connections.iter().all(|connection| self.is_settled(connection)) {
                break;
            }
            // The kernel may delay an acknowledgement.
            if steps.is_multiple_of(256) {
                self.peer.inbox.wait(Duration::from_millis(1));
            }
        }
        for (index, one) in self.connections.iter().enumerate().filter(|(_, one)| one.fate == Fate::Ends) {
            let lacks_bytes = !one.has_all_output() && one.loss == Loss::Nothing;
            let lacks_events = !one.arrivals.is_empty() && one.loss != Loss::Anything;
            self.ensure_not_cut(lacks_bytes, Some(index), "it has ended before its last bytes")?;
            self.ensure_not_cut(lacks_events, Some(index), "it has ended before its last events")?;
        }
        Some(())
    }

    /// Moves the time to the handshake timeout. Nothing may time out before it, and all that is due must then.
    fn pass_handshake_timeout(&mut self) -> Option<()> {
        self.now = self.now.plus(LINK_HANDSHAKE_MICROS_MAX - 1);
        self.expect_pings();
        self.settle()?;
        for (index, one) in self.connections.iter().enumerate().filter(|(_, one)| one.fate == Fate::TimesOut) {
            self.ensure(one.link.is_none() || self.has_link(one), Some(index), "it has timed out too early");
        }

        self.now = self.now.plus(1);
        self.change_fates(Fate::Held, Fate::Stays);
        self.turn()?;
        for (index, one) in self.connections.iter().enumerate().filter(|(_, one)| one.fate == Fate::TimesOut) {
            self.ensure(!self.has_link(one), Some(index), "it has not timed out");
        }
        self.change_fates(Fate::TimesOut, Fate::Ends);
        self.settle()
    }

    /// Ends the connections that are left, and lets the node's own ones go idle. Then it must have forgotten them all.
    fn end_all(&mut self) -> Option<()> {
        for connection in self.connections.iter_mut().filter(|one| one.fate == Fate::Stays && !one.is_passive) {
            connection.remote.ending = Some(self.run.pick(&Ending::ALL));
        }
        self.change_fates(Fate::Stays, Fate::Ends);
        self.settle()?;

        // In small steps, so that the node tries to connect again.
        let idle_at = self.now.plus(LINK_IDLE_MICROS_MAX);
        while self.now < idle_at.plus(LINK_IDLE_MICROS_MAX) {
            self.now = self.now.plus(LINK_HANDSHAKE_MICROS_MAX);
            self.turn()?;
        }
        self.change_fates(Fate::GoesIdle, Fate::Ends);
        self.settle()?;

        let links = &self.peer.links;
        let left = [links.incoming.len(), links.outgoing.len(), links.relayed.len(), links.probes.len()];
        assert_eq!((left, links.deadline()), ([0; 4], None), "incoming, outgoing, relayed, probes, and the next timer");
        assert!(links.is_flushed() && !links.has_queued());
        Some(())
    }

    fn change_fates(&mut self, from: Fate, to: Fate) {
        self.connections.iter_mut().filter(|one| one.fate == from).for_each(|one| one.fate = to);
    }
}

impl Connection {
    fn has_all_output(&self) -> bool {
        self.output.as_ref().is_none_or(|all| all.len() == self.matched_bytes)
    }
}

fn run_seed(run: &mut Run) {
    run.is_abandoned = run_scripts(run).is_none();
}

fn run_scripts(run: &mut Run) -> Option<()> {
    let mut world = World::new(run);
    let chosen = match LIMITS.get((world.run.seed % LIMITS_EVERY_SEEDS) as usize) {
        Some(limit) => vec![*limit, SCRIPTS[0]],
        None => (0..=world.run.below(SCRIPT_NODES.count())).map(|_| world.run.pick(&SCRIPTS)).collect(),
    };
    for ((name, script), node) in chosen.into_iter().zip(SCRIPT_NODES) {
        world.run.reach(name);
        script(&mut world, StoreLocation { node: NodeId(node), store: StoreId(0) })?;
    }
    world.settle()?;
    world.send_parts()?;
    world.pass_handshake_timeout()?;
    world.pass_ping_timeout()?;
    world.expect_lost_parts();
    world.end_all()
}

fn paths() -> Vec<&'static str> {
    SCRIPTS.iter().chain(&LIMITS).map(|(name, _)| *name).chain(PATHS).chain(Ending::PATHS).collect()
}

#[test]
fn random_connections_to_the_peer_port_follow_the_model() {
    run_seeds(SEEDS, &paths(), run_seed);
}

#[test]
#[ignore = "runs for a minute"]
fn random_connections_to_the_peer_port_follow_the_model_for_a_long_time() {
    run_new_seeds(SEEDS, &paths(), run_seed);
}

#[test]
fn the_model_of_the_peer_port_notices_injected_bugs() {
    for name in [
        "first-peer-frames-unlimited",
        "refused-hellos-repeated",
        "messages-taken-before-registration",
        "relay-handshakes-never-time-out",
    ] {
        let without_limits = || run_seeds(LIMITS.len() as u64..SEEDS.end, &[], run_seed);
        mutant::assert_caught(name, without_limits);
    }
}

/// Connects a well-behaved peer in a seed that is older than [`STALL`], and plants a fault in its connection.
fn settle_with_fault(plant: impl FnOnce(&mut Connection)) -> Option<()> {
    let mut run = Run::new(0);
    let mut world = World::new(&mut run);
    world.peer.started -= 2 * STALL;
    let (_, member) = SCRIPTS[0];
    member(&mut world, StoreLocation { node: NodeId(SCRIPT_NODES.start), store: StoreId(0) })?;
    plant(&mut world.connections[0]);
    world.settle()
}

#[test]
#[should_panic(expected = "the node has sent wrong bytes")]
fn wrong_bytes_fail_even_a_slow_seed() {
    settle_with_fault(|connection| connection.remote.received.extend(b"planted"));
}

#[test]
fn an_ended_connection_only_abandons_a_slow_seed() {
    assert_eq!(settle_with_fault(|connection| connection.remote.has_ended = true), None);
}
