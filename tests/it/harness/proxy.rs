//! A proxy for the traffic between nodes. It can delay, stall or cut the traffic from one node to another, each
//! direction by itself.
//!
//! A relayed connection passes two proxies, and names only its origin at both. But its second half belongs to the link
//! of the relay. So the first proxy marks the hello: it raises `protocol_max`, which servers allow, by a number that
//! stands for the relay.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dkc::peer_wire::{Encoder, PEER_VERSION, PeerFrame, PeerHello, decode};
use dkc::types::ids::NodeId;
use dkc::types::location::StoreLocation;
use dkc::wire::frame::Decoder;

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

/// The links that have a fault.
#[derive(Clone, Debug, Default)]
pub(crate) struct Network {
    faults: Arc<Mutex<BTreeMap<(NodeId, NodeId), LinkFault>>>,
    /// The nodes that were asked to relay. The mark of each is its position here, plus one.
    relays: Arc<Mutex<Vec<NodeId>>>,
}

/// How often a stalled link is checked, and a connection without traffic.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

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

    /// Starts a proxy for a node that listens at `behind`. Returns the address of the proxy. The id of the node may
    /// become known later.
    pub(crate) fn start_proxy(&self, node: Arc<AtomicU64>, behind: SocketAddr) -> SocketAddr {
        let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a free port");
        let address = listener.local_addr().expect("bound");
        let network = self.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let (network, node) = (network.clone(), NodeId(node.load(Ordering::SeqCst)));
                std::thread::spawn(move || network.connect(stream, node, behind));
            }
        });
        address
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
    fn connect(&self, mut client: TcpStream, to: NodeId, behind: SocketAddr) -> Option<()> {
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
                    PeerFrame::Hello(hello) => break self.sender(&hello),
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
        let mut server = TcpStream::connect(behind).ok()?;
        server.write_all(&first).ok()?;
        for stream in [&client, &server] {
            stream.set_nodelay(true).ok()?;
            stream.set_read_timeout(Some(POLL_INTERVAL)).ok()?;
        }
        let (back, forth) = (server.try_clone().ok()?, client.try_clone().ok()?);
        let network = self.clone();
        std::thread::spawn(move || network.forward(back, forth, to, from));
        self.forward(client, server, from, to);
        Some(())
    }

    fn forward(&self, mut source: TcpStream, mut sink: TcpStream, from: NodeId, to: NodeId) {
        let mut bytes = vec![0; 64 << 10];
        loop {
            match self.fault(from, to) {
                Some(LinkFault::Cut) => break,
                Some(LinkFault::Stalled) => {
                    std::thread::sleep(POLL_INTERVAL);
                    continue;
                }
                Some(LinkFault::Late(millis)) => std::thread::sleep(Duration::from_millis(millis)),
                None => {}
            }
            match source.read(&mut bytes) {
                Ok(0) => break,
                Ok(count) if sink.write_all(&bytes[..count]).is_ok() => {}
                Ok(_) => break,
                Err(error) if matches!(error.kind(), std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut) => {
                }
                Err(_) => break,
            }
        }
        let _ = source.shutdown(Shutdown::Both);
        let _ = sink.shutdown(Shutdown::Both);
    }
}
