//! A proxy for the traffic between nodes. It can delay, stall or cut the traffic from one node to another, each
//! direction by itself. Links can also be [slow](super::slow_link) all the time.
//!
//! A relayed connection passes two proxies, and names only its origin at both. But its second half belongs to the link
//! of the relay. So the first proxy marks the hello: it raises `protocol_max`, which servers allow, by a number that
//! stands for the relay.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use dkc::peer_wire::{Encoder, PEER_VERSION, PeerFrame, PeerHello, decode};
use dkc::types::ids::NodeId;
use dkc::types::location::StoreLocation;
use dkc::wire::frame::Decoder;
use rustix::net::sockopt::{set_socket_recv_buffer_size, set_socket_send_buffer_size};

use crate::harness::server::{ReservedAddress, await_that};
use crate::harness::slow_link::{Flow, LinkSpeed, PACKET_BYTES_MAX, SlowLink};

/// The sender and the receiver.
type Direction = (NodeId, NodeId);

/// A fault of the link from one node to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkFault {
    /// Every piece of data is delayed by this many milliseconds.
    Late(u64),
    /// Data is held back until the fault is removed.
    Stalled,
    /// Connections are closed, also new ones.
    Cut,
}

/// The links that have a fault, or are slow.
#[derive(Clone, Debug, Default)]
pub(crate) struct Network {
    faults: Arc<Mutex<BTreeMap<Direction, LinkFault>>>,
    /// The speed of new connections.
    speed: Arc<Mutex<Option<LinkSpeed>>>,
    slow_links: Arc<Mutex<BTreeMap<Direction, Arc<SlowLink>>>>,
    /// The nodes that were asked to relay. The mark of each is its position here, plus one.
    relays: Arc<Mutex<Vec<NodeId>>>,
}

/// How often a stalled link is checked, and a connection without traffic.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The same for a connection without traffic on a slow link. Measurements need the CPU time.
const SLOW_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The proxy's socket buffers on a slow link. Larger ones would hide a backlog from its sender.
const SOCKET_BUFFER_BYTES: usize = 64 << 10;

impl Network {
    pub(crate) fn set(&self, from: NodeId, to: NodeId, fault: LinkFault) {
        self.faults.lock().unwrap().insert((from, to), fault);
    }

    pub(crate) fn heal(&self) {
        self.faults.lock().unwrap().clear();
    }

    fn fault(&self, from: NodeId, to: NodeId) -> Option<LinkFault> {
        self.faults.lock().unwrap().get(&(from, to)).copied()
    }

    /// Makes the connections slow that are opened from now on.
    pub(crate) fn slow_down(&self, speed: LinkSpeed) {
        assert!(self.speed.lock().unwrap().replace(speed).is_none(), "a link keeps its speed");
    }

    /// Changes the round-trip time between two nodes on slow links, also for open connections.
    pub(crate) fn set_round_trip(&self, one: NodeId, other: NodeId, round_trip: Duration) {
        let speed = self.speed.lock().unwrap().expect("the links are slow");
        for direction in [(one, other), (other, one)] {
            self.slow_link(direction, speed).set_round_trip(round_trip);
        }
    }

    /// The bytes that were sent to a node over slow links.
    pub(crate) fn bytes_sent_to(&self, node: NodeId) -> u64 {
        let links = self.slow_links.lock().unwrap();
        links.iter().filter(|((_, to), _)| *to == node).map(|(_, link)| link.sent_bytes.load(Ordering::SeqCst)).sum()
    }

    /// Starts a proxy for a node that listens at `behind`. Returns the address of the proxy. The id of the node may
    /// become known later. Each store has a port of its own.
    pub(crate) fn start_proxy(&self, node: &Arc<AtomicU64>, behind: &Arc<ReservedAddress>) -> SocketAddr {
        let own = Arc::new(ReservedAddress::for_stores(behind.stores()));
        for store in 0..own.stores() {
            let listener = listen(own.of_store(store));
            let (network, own, node, behind) =
                (self.clone(), Arc::clone(&own), Arc::clone(node), Arc::downgrade(behind));
            std::thread::spawn(move || network.accept(listener, (&own, store), &node, &behind));
        }
        own.address
    }

    /// On slow links, the proxy refuses connections while its node does. That tells peers that the process has ended.
    fn accept(
        &self,
        mut listener: TcpListener,
        (own, store): (&ReservedAddress, u16),
        node: &AtomicU64,
        behind: &Weak<ReservedAddress>,
    ) -> Option<()> {
        loop {
            let (client, _) = listener.accept().ok()?;
            let (address, speed) = (behind.upgrade()?.of_store(store), *self.speed.lock().unwrap());
            let Ok(server) = speed.map(|_| TcpStream::connect(address)).transpose() else {
                drop((listener, client));
                while TcpStream::connect(behind.upgrade()?.of_store(store)).is_err() {
                    std::thread::sleep(POLL_INTERVAL);
                }
                listener = listen(own.of_store(store));
                continue;
            };
            let (network, to) = (self.clone(), NodeId(node.load(Ordering::SeqCst)));
            let server = move || server.or_else(|| TcpStream::connect(address).ok());
            // More stores have many more connections, and each poll costs CPU time.
            let poll_interval = speed.map_or(POLL_INTERVAL, |_| SLOW_POLL_INTERVAL) * u32::from(own.stores());
            std::thread::spawn(move || network.connect(client, to, server, speed, poll_interval));
        }
    }

    /// Marks a hello that this node is asked to pass on.
    fn mark(&self, hello: PeerHello, relay: NodeId) -> PeerHello {
        let mut relays = self.relays.lock().unwrap();
        let position = relays.iter().position(|node| *node == relay).unwrap_or_else(|| {
            relays.push(relay);
            relays.len() - 1
        });
        PeerHello { protocol_max: PEER_VERSION + 1 + position as u16, ..hello }
    }

    /// The node that has sent a hello: its relay if it is marked, else its origin.
    fn sender(&self, hello: &PeerHello) -> NodeId {
        let position = hello.protocol_max.checked_sub(PEER_VERSION + 1);
        position.map_or(hello.from.node, |position| self.relays.lock().unwrap()[usize::from(position)])
    }

    /// Learns from the first frame which node has connected, and forwards its traffic.
    fn connect(
        &self,
        mut client: TcpStream,
        mut to: NodeId,
        server: impl FnOnce() -> Option<TcpStream>,
        speed: Option<LinkSpeed>,
        poll_interval: Duration,
    ) -> Option<()> {
        client.set_read_timeout(Some(Duration::from_secs(5))).ok()?;
        let (mut decoder, mut first) = (Decoder::new(1 << 20), Vec::new());
        let from = loop {
            let mut bytes = [0; 4_096];
            let count = client.read(&mut bytes).ok().filter(|count| *count > 0)?;
            first.extend_from_slice(&bytes[..count]);
            decoder.space(count)[..count].copy_from_slice(&bytes[..count]);
            decoder.filled(count);
            if let Some(frame) = decoder.next_frame().ok()? {
                match decode(frame.kind, frame.payload, StoreLocation::default()).ok()? {
                    PeerFrame::Hello(hello) => {
                        // A node that joins is dialled before the test knows its id.
                        if to == NodeId(0) {
                            to = hello.to.node;
                        }
                        break self.sender(&hello);
                    }
                    PeerFrame::Relay(hello) => {
                        first.clear();
                        Encoder::default().relay(&mut first, &self.mark(hello, to));
                        first.extend_from_slice(decoder.pending());
                        break hello.from.node;
                    }
                    _ => return None,
                }
            }
        };
        if self.fault(from, to) == Some(LinkFault::Cut) || self.fault(to, from) == Some(LinkFault::Cut) {
            return None;
        }
        let server = server()?;
        for stream in [&client, &server] {
            stream.set_nodelay(true).ok()?;
            stream.set_read_timeout(Some(poll_interval)).ok()?;
            if speed.is_some() {
                set_socket_recv_buffer_size(stream, SOCKET_BUFFER_BYTES).ok()?;
                set_socket_send_buffer_size(stream, SOCKET_BUFFER_BYTES).ok()?;
            }
        }
        std::thread::scope(|scope| {
            scope.spawn(|| self.forward(&[], &server, &client, (to, from), speed));
            self.forward(&first, &client, &server, (from, to), speed);
        });
        Some(())
    }

    fn slow_link(&self, direction: Direction, speed: LinkSpeed) -> Arc<SlowLink> {
        Arc::clone(self.slow_links.lock().unwrap().entry(direction).or_insert_with(|| Arc::new(SlowLink::new(speed))))
    }

    /// Sends `first`, and then all that the source sends.
    fn forward(
        &self,
        first: &[u8],
        mut source: &TcpStream,
        mut sink: &TcpStream,
        (from, to): Direction,
        speed: Option<LinkSpeed>,
    ) {
        let link = speed.map(|speed| self.slow_link((from, to), speed));
        let mut bytes = vec![0; link.as_ref().map_or(PACKET_BYTES_MAX, |link| link.packet_bytes)];
        let flow = link.map(|link| Flow::new(link, sink.try_clone().expect("a file descriptor")));
        let mut send =
            |bytes: &[u8]| flow.as_ref().map_or_else(|| sink.write_all(bytes).is_ok(), |flow| flow.send(bytes));
        let mut is_open = send(first);
        while is_open {
            match self.fault(from, to) {
                Some(LinkFault::Cut) => break,
                Some(LinkFault::Stalled) => {
                    std::thread::sleep(POLL_INTERVAL);
                    continue;
                }
                Some(LinkFault::Late(millis)) => std::thread::sleep(Duration::from_millis(millis)),
                None => {}
            }
            is_open = match source.read(&mut bytes) {
                Ok(count) => count > 0 && send(&bytes[..count]),
                Err(error) => {
                    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted)
                }
            };
        }
        // A slow link still delivers the data in flight, unless it was cut.
        if is_open || flow.is_none() {
            let _ = source.shutdown(Shutdown::Both);
            let _ = sink.shutdown(Shutdown::Both);
        }
    }
}

/// A child process that is just starting may hold the previous listener for a moment.
fn listen(at: SocketAddr) -> TcpListener {
    let mut listener = None;
    await_that("the proxy's port is free", || {
        listener = TcpListener::bind(at).ok();
        listener.is_some()
    });
    listener.expect("it is bound")
}

#[test]
fn a_slow_link_refuses_connections_while_its_node_is_down() {
    let (network, node) = (Network::default(), Arc::new(ReservedAddress::new()));
    network.slow_down(LinkSpeed::with_round_trip(30));
    let proxy = network.start_proxy(&Arc::default(), &node);
    await_that("the proxy refuses", || TcpStream::connect(proxy).is_err());
    let _listener = listen(node.address);
    await_that("the proxy accepts", || TcpStream::connect(proxy).is_ok());
}
