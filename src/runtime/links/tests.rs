//! Tests of the links between stores, on real sockets.

mod encryption;
mod former_leaders;
mod heartbeats;
mod idle;
mod lanes;
mod relay_paths;
mod seeded;

use std::io::Write;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use crate::cluster::state::ClusterCommand;
use crate::runtime::links::*;
use crate::runtime::net::{Listener, Security};
use crate::runtime::os::clock::Clock;
use crate::store::part::{PartResult, Ticket};
use crate::store::peer::handshake::{Handshake, PortSecurity};
use crate::store::peer::starts::{KnownStarts, StartHistory};
use crate::types::cluster::{ClusterChange, NodeDescription};
use crate::types::error::ErrorCode;
use crate::types::ids::{ClusterId, FormatLevel, NodeId, NodeNumber, ShardId, StoreId};
use crate::types::limits::{LINK_BACK_OFF_MICROS_MAX, LINK_BACK_OFF_MICROS_MIN};
use dkc_testkit::mutant;

/// Every loop that waits for a peer runs its turns, so this bounds them all.
const TEST_TIMEOUT: Duration = Duration::from_secs(120);

/// A node with one store.
struct Peer {
    at: StoreLocation,
    links: Links,
    inbox: Rc<Inbox>,
    events: Receiver<ServerEvent>,
    arrived: VecDeque<LinkEvent>,
    round_trips: Vec<(NodeId, u64)>,
    listener: Listener,
    started: Instant,
}

impl Peer {
    /// A node whose incarnation is its id, and which knows these nodes.
    fn new(node: u64, listener: TcpListener, nodes: &Arc<ClusterState>) -> Peer {
        let at = StoreLocation { node: NodeId(node), store: StoreId(0) };
        let hello = PeerHello::new(ClusterId(1), at, node, 0);
        let description = describe(node, &listener);
        let (save_requests, _) = std::sync::mpsc::sync_channel(1);
        let identities = PeerIdentities::new([(at.node, Some(node))], KnownStarts::default(), save_requests);
        let (tell, events) = std::sync::mpsc::channel();
        let inbox = Rc::new(Inbox::new().expect("a descriptor"));
        let addresses = Arc::new(PeerAddresses::new(BTreeMap::new()));
        let (handshake, security) =
            (Handshake::new(hello, StartHistory::default()), Security::for_tests(PortSecurity::Open));
        let greeter = Greeter { handshake, identities: Arc::new(identities), security, events: tell };
        let mut links = Links::new(greeter, description, addresses, Rc::clone(&inbox));
        links.cluster_changed(nodes);
        let listener = Listener::new(listener, &inbox, Source::PeerListener).expect("room");
        Peer {
            at,
            links,
            inbox,
            events,
            arrived: VecDeque::new(),
            round_trips: Vec::new(),
            listener,
            started: Instant::now(),
        }
    }

    /// Handles everything that is ready, as a driver does.
    fn turn(&mut self, now: Micros) {
        assert!(self.started.elapsed() < TEST_TIMEOUT, "the test has timed out");
        self.inbox.wait(Duration::ZERO);
        while let Some(source) = self.inbox.next_link().or_else(|| self.inbox.next()) {
            let mut budget = TurnBudget::of_a_turn();
            match source {
                Source::PeerListener => self.listener.accept(now, &self.inbox, |stream| self.links.admit(now, stream)),
                Source::LinkTo(route) => self.links.visit_outgoing(now, route, &mut budget),
                Source::LinkFrom(id) => self.links.visit_incoming(now, id, &mut budget),
                other => unreachable!("{other:?}"),
            }
        }
        self.links.flush(now);
        for event in self.links.take_events() {
            match event {
                LinkEvent::RoundTrip(node, micros) => self.round_trips.push((node, micros)),
                event => self.arrived.push_back(event),
            }
        }
    }
}

fn listener() -> TcpListener {
    TcpListener::bind(("127.0.0.1", 0)).expect("a free port")
}

fn describe(node: u64, listener: &TcpListener) -> NodeDescription {
    let peers = listener.local_addr().expect("bound").to_string();
    NodeDescription { node: NodeId(node), incarnation: node, stores: 1, peers, ..NodeDescription::default() }
}

fn heartbeat() -> PeerMessage {
    PeerMessage::Heartbeats {
        beats: Vec::new(),
        disk_full: false,
        memory_full: false,
        reached_quotas: Vec::new(),
        backlog: Default::default(),
    }
}

/// One node sends the other one a heartbeat, or tries to. Then both handle what is ready.
fn send_heartbeat(clock: &Clock, from: &mut Peer, to: &mut Peer) {
    from.links.send(clock.now(), to.at, &heartbeat());
    to.turn(clock.now());
    from.turn(clock.now());
}

/// Sends heartbeats until something arrives, and returns that.
fn next_arrival(clock: &Clock, from: &mut Peer, to: &mut Peer) -> LinkEvent {
    loop {
        send_heartbeat(clock, from, to);
        if let Some(arrived) = to.arrived.pop_front() {
            return arrived;
        }
    }
}

#[test]
fn no_other_store_is_contacted_before_the_start() {
    let (first, second) = (listener(), listener());
    let mut nodes = ClusterState::default();
    let founders = vec![describe(1, &first), describe(2, &second)];
    nodes.apply(&ClusterCommand::Found(founders, 1)).expect("the first nodes");
    let mut peer = Peer::new(1, first, &Arc::new(nodes));
    let there = StoreLocation { node: NodeId(2), store: StoreId(0) };
    peer.links.send(Micros(1), there, &heartbeat());
    assert!(peer.links.outgoing.is_empty());
    peer.links.start();
    peer.links.send(Micros(1), there, &heartbeat());
    assert_eq!(peer.links.outgoing.len(), 1);
}

#[test]
fn a_node_that_has_joined_makes_itself_known_and_one_that_was_removed_is_told() {
    let (first, second) = (listener(), listener());
    let join = ClusterChange::Join { invitation: 1, replaces: None, description: describe(2, &second) };
    let mut nodes = ClusterState::default();
    nodes.apply(&ClusterCommand::Found(vec![describe(1, &first)], 1)).expect("the first node");
    // Node 1 was off while node 2 joined.
    let mut old = Peer::new(1, first, &Arc::new(nodes.clone()));
    nodes.apply(&ClusterCommand::Change(join)).expect("possible");
    let mut new = Peer::new(2, second, &Arc::new(nodes.clone()));
    old.links.start();
    new.links.start();
    assert!(new.links.addresses.address(old.at).is_some() && old.links.addresses.address(new.at).is_none());
    let clock = Clock::start();
    let LinkEvent::Message(from, PeerMessage::Control(ControlMessage::Cluster(told))) =
        next_arrival(&clock, &mut new, &mut old)
    else {
        panic!("node 1 must learn first who node 2 is");
    };
    assert!(from == new.at && *told == nodes);
    old.links.cluster_changed(&told);
    assert!(old.links.addresses.address(new.at).is_some());
    // It may repeat which nodes there are, because it does not know yet that it is known now.
    while !matches!(next_arrival(&clock, &mut new, &mut old), LinkEvent::Message(_, PeerMessage::Heartbeats { .. })) {}
    let is_welcome = |event: &ServerEvent| matches!(event, ServerEvent::PeerWelcomes);
    assert!(new.events.try_iter().all(|event| is_welcome(&event)));
    nodes.apply(&ClusterCommand::Change(ClusterChange::Decommission(NodeNumber(2)))).expect("possible");
    nodes.apply(&ClusterCommand::Remove(NodeNumber(2), nodes.revision())).expect("it is empty");
    old.links.cluster_changed(&Arc::new(nodes));
    let event = loop {
        send_heartbeat(&clock, &mut new, &mut old);
        if let Some(event) = new.events.try_iter().find(|event| !is_welcome(event)) {
            break event;
        }
    };
    assert!(matches!(event, ServerEvent::NodeRemoved(why) if why.contains("removed from the cluster")));
}

/// A single server has just got an address for other nodes, and a node has joined before the cluster has noted that. Or
/// a node was off while another one moved. It must let the other one connect, and learn where to answer.
#[test]
fn a_node_learns_the_new_address_of_another_one_from_its_connection() {
    let (first, second) = (listener(), listener());
    let before = NodeDescription { peers: String::new(), ..describe(1, &first) };
    let mut nodes = ClusterState::default();
    nodes.apply(&ClusterCommand::Found(vec![before, describe(2, &second)], 1)).expect("the first nodes");
    let nodes = Arc::new(nodes);
    let (mut moved, mut other) = (Peer::new(1, first, &nodes), Peer::new(2, second, &nodes));
    moved.links.start();
    other.links.start();
    let clock = Clock::start();
    while !matches!(
        next_arrival(&clock, &mut moved, &mut other),
        LinkEvent::Message(_, PeerMessage::Control(ControlMessage::Describe(_)))
    ) {}
    while !matches!(
        next_arrival(&clock, &mut other, &mut moved),
        LinkEvent::Message(from, PeerMessage::Heartbeats { .. }) if from == other.at
    ) {}
}

#[test]
fn links_with_an_older_program_are_closed_when_the_level_rises() {
    for (level, links_left) in [(FormatLevel::OLDEST, 0), (FormatLevel::NEWEST, 1)] {
        let (first, second) = (listener(), listener());
        let mut nodes = ClusterState::default();
        let founders = vec![describe(1, &first), describe(2, &second)];
        nodes.apply(&ClusterCommand::Found(founders, 1)).expect("the first nodes");
        let before = Arc::new(nodes.clone());
        let (mut new, mut other) = (Peer::new(1, first, &before), Peer::new(2, second, &before));
        other.links.greeter.handshake.here.level = level;
        new.links.start();
        other.links.start();
        let clock = Clock::start();
        next_arrival(&clock, &mut new, &mut other);
        next_arrival(&clock, &mut other, &mut new);
        nodes.raise_level(FormatLevel::NEWEST);
        new.links.cluster_changed(&Arc::new(nodes));
        assert_eq!((new.links.outgoing.len(), new.links.incoming.len()), (links_left, links_left));
    }
}

#[test]
fn an_older_program_is_reported_only_while_it_responds() {
    let [mut new, mut old, _] = witness_original_and_copy();
    old.links.greeter.handshake.here.level = FormatLevel::OLDEST;
    let ticket = Ticket { origin: new.at, slot: 0, generation: 0, part: 0 };
    let part = PartRequest::new(ticket, ShardId::META, PartBody::AskLevel(FormatLevel::NEWEST));
    let refused = |code| Err(PartResult::Refused { code });
    for now in [Micros(1), Micros(60_000_000)] {
        let ask = |new: &mut Peer, to| new.links.request(now, to, part.clone()).map_err(|reply| reply.body);
        // In the second round the link is open, but the other node has been silent for long.
        for _ in 0..3 {
            assert_eq!(ask(&mut new, old.at), refused(ErrorCode::Unavailable));
        }
        while ask(&mut new, old.at) != refused(ErrorCode::Unsupported) {
            new.turn(now);
            old.turn(now);
        }
    }
}

#[test]
fn connections_of_other_stores_are_counted() {
    mutant::assert_caught("links-not-counted", an_excess_connection_from_a_store_replaces_its_longest_idle_one);
    mutant::assert_caught("links-not-counted", a_connection_from_a_store_that_does_not_exist_is_refused);
}

/// Node 1 of two, and its address.
fn first_of_two() -> (Peer, SocketAddr) {
    let (first, second) = (listener(), listener());
    let address = first.local_addr().expect("bound");
    let mut nodes = ClusterState::default();
    let founders = vec![describe(1, &first), describe(2, &second)];
    nodes.apply(&ClusterCommand::Found(founders, 1)).expect("the first nodes");
    (Peer::new(1, first, &Arc::new(nodes)), address)
}

/// Another node connects as one of its stores. Returns once that is welcome, or the connection is closed.
fn connect(now: Micros, to: &mut Peer, address: SocketAddr, from: StoreLocation) -> TcpStream {
    let mut socket = TcpStream::connect(address).expect("it listens");
    let hello = PeerHello { from, to: to.at, incarnation: from.node.0, ..to.links.greeter.handshake.here };
    let mut bytes = Vec::new();
    Encoder::default().hello(&mut bytes, &hello);
    socket.write_all(&bytes).expect("there is room");
    let id = LinkId(to.links.last_id + 1);
    while to.links.last_id < id.0 || to.links.incoming.get(&id).is_some_and(|link| link.from().is_none()) {
        to.turn(now);
    }
    socket
}

/// A store whose connections have died unnoticed connects again.
#[test]
fn an_excess_connection_from_a_store_replaces_its_longest_idle_one() {
    let (mut peer, address) = first_of_two();
    let there = StoreLocation { node: NodeId(2), store: StoreId(0) };
    let mut in_use = connect(Micros(1), &mut peer, address, there);
    let _silent = connect(Micros(2), &mut peer, address, there);
    let mut bytes = Vec::new();
    Encoder::default().message_with_durable(&mut bytes, &heartbeat(), Lsn(0));
    in_use.write_all(&bytes).expect("there is room");
    while peer.links.incoming.contains_key(&LinkId(1)) && peer.arrived.is_empty() {
        peer.turn(Micros(3));
    }
    let _more = [4, 5, 6].map(|now| connect(Micros(now), &mut peer, address, there));
    assert!(peer.links.incoming.keys().eq(&[LinkId(1), LinkId(3), LinkId(4), LinkId(5)]));
}

#[test]
fn a_connection_from_a_store_that_does_not_exist_is_refused() {
    let (mut peer, address) = first_of_two();
    let _socket = connect(Micros(1), &mut peer, address, StoreLocation { node: NodeId(2), store: StoreId(1) });
    assert!(peer.links.incoming.is_empty());
}

/// Lets a node talk to others. It has had starts with these ids.
fn started(mut peer: Peer, ids: &[u64]) -> Peer {
    let handshake = &mut peer.links.greeter.handshake;
    for id in ids {
        handshake.here.start = handshake.starts.begin(*id, Lsn(0));
    }
    peer.links.start();
    peer
}

/// Node 1, node 2, and a later start of node 2 at another address. All were restarted, and have not talked since.
fn witness_original_and_copy() -> [Peer; 3] {
    let (first, second) = (listener(), listener());
    let mut nodes = ClusterState::default();
    nodes.apply(&ClusterCommand::Found(vec![describe(1, &first), describe(2, &second)], 1)).expect("the first nodes");
    let nodes = Arc::new(nodes);
    [
        started(Peer::new(1, first, &nodes), &[10, 11]),
        started(Peer::new(2, second, &nodes), &[20, 21]),
        started(Peer::new(2, listener(), &nodes), &[20, 21, 22]),
    ]
}

#[test]
fn a_copy_is_refused_and_told_so_however_quiet_the_original_is() {
    refuses_the_copy(witness_original_and_copy());
}

fn refuses_the_copy([mut witness, mut original, mut copy]: [Peer; 3]) {
    let clock = Clock::start();
    // The node that checks the copy gets a fixed time in each round, so its probe cannot time out.
    for now in [Micros(1), Micros(60_000_000)] {
        copy.links.next_copy_warning = Micros(0);
        while copy.links.next_copy_warning == Micros(0) {
            copy.links.send(clock.now(), witness.at, &heartbeat());
            copy.turn(clock.now());
            witness.turn(now);
            original.turn(now);
            assert!(witness.arrived.is_empty(), "{:?}", witness.arrived);
        }
        assert_eq!(witness.links.greeter.identities.memory().last_start(original.at).id, 21);
    }
}

#[test]
fn a_copy_that_is_accepted_without_a_probe_is_noticed() {
    mutant::assert_caught("new-starts-not-probed", a_copy_is_refused_and_told_so_however_quiet_the_original_is);
}

#[test]
fn a_node_that_has_moved_is_accepted_whether_its_old_address_refuses_or_is_silent() {
    for is_silent in [false, true] {
        let [mut witness, original, mut moved] = witness_original_and_copy();
        let _never_answers = is_silent.then_some(original);
        next_arrival(&Clock::start(), &mut moved, &mut witness);
        assert_eq!(witness.links.greeter.identities.memory().last_start(moved.at).id, 22);
    }
}

/// Node 1 with a link to node 2, which was restarted a moment ago, and the time.
fn linked_after_a_restart() -> (Peer, Peer, Micros) {
    let [mut follower, mut leader, _] = witness_original_and_copy();
    let (now, route) = (Micros(1), Route { to: leader.at, purpose: Purpose::Messages });
    follower.links.send(now, leader.at, &heartbeat());
    follower.links.outgoing.get_mut(&route).expect("it connects").back_off(now);
    let now = now.plus(LINK_BACK_OFF_MICROS_MAX);
    // The leader connects in return. Its first hello resets the backoff, so it must not be left in transit.
    while !follower.links.outgoing[&route].is_open() || leader.links.outgoing.values().any(|link| !link.is_open()) {
        follower.links.send(now, leader.at, &heartbeat());
        follower.turn(now);
        leader.turn(now);
    }
    (follower, leader, now)
}

/// Lets a process end as the kernel may do it: first its connections, then its port. Until then it resets this many new
/// connections. Returns how long the other node, which sends nothing, needs to notice.
fn micros_to_notice_the_end(resets: usize) -> u64 {
    let (mut follower, mut leader, began) = linked_after_a_restart();
    let mut now = began;
    let mut turn = |follower: &mut Peer| {
        follower.turn(now);
        let route = Route { to: StoreLocation { node: NodeId(2), store: StoreId(0) }, purpose: Purpose::Messages };
        if follower.links.outgoing[&route].may_dial(Micros(u64::MAX)) && follower.arrived.is_empty() {
            now = follower.links.deadline().expect("it will connect again by itself");
            follower.links.tick(now);
        }
    };
    let mut is_greeted = |follower: &mut Peer, leader: &mut Peer| {
        turn(follower);
        let mut accepted = None;
        leader.listener.accept(began, &leader.inbox, |stream| accepted = Some(stream));
        accepted
    };
    follower.arrived.clear();
    leader.links.incoming.clear();
    leader.links.outgoing.clear();
    let mut last = None;
    for _ in 0..resets {
        drop(last.take());
        while last.is_none() {
            last = is_greeted(&mut follower, &mut leader);
        }
    }
    drop(leader);
    drop(last);
    while !follower.arrived.iter().any(|event| matches!(event, LinkEvent::NodeDown(NodeId(2)))) {
        turn(&mut follower);
    }
    now.0 - began.0
}

#[test]
fn the_end_of_a_process_is_noticed_without_traffic_even_if_its_port_closes_late() {
    assert_eq!([1, 2].map(micros_to_notice_the_end), [0, 2 * LINK_BACK_OFF_MICROS_MIN]);
}
