//! Packets on their way between nodes: which connection each takes, and when it arrives. `peers` adds the faults.
//!
//! A connection through a relay has the speed of the direct link.

use std::collections::BTreeMap;

use crate::physics::{Link, LinkSpeed};
use dkc_cluster::control::{ControlMessage, LARGE_PROBE_BYTES};
use dkc_engine::store::part::{PartBody, PartReply, PartRequest};
use dkc_engine::store::peer::starts::Start;
use dkc_engine::store::peer::{Lane, PeerMessage};
use dkc_raft::Message;
use dkc_types::ids::{Micros, NodeId, StoreId};
use dkc_types::location::StoreLocation;

/// A connection with this many bytes waiting drops messages and refuses parts, as on a server.
const SEND_BUFFER_BYTES_MAX: u64 = 16 << 20;
/// The approximate size of a frame without its data, and of the header of an entry or a heartbeat.
const FRAME_BYTES: usize = 128;
const ITEM_BYTES: usize = 48;

#[derive(Clone)]
pub(in crate::world) struct Packet {
    pub(in crate::world) from: StoreLocation,
    pub(in crate::world) to: StoreLocation,
    pub(in crate::world) content: Content,
}

#[derive(Clone)]
pub(in crate::world) enum Content {
    /// Heartbeats come with the sender's start, and with how far its log is durable.
    Peer(PeerMessage, Option<Start>),
    /// An attempt to connect, from or to a node with the wrong disks.
    Hello,
    /// Both carry the time at which the ping was sent.
    Ping(Micros),
    Pong(Micros),
    Part(PartRequest),
    Reply(PartReply),
}

impl Content {
    /// Whether it returns on a connection that its receiver has opened.
    pub(in crate::world) fn is_reply(&self) -> bool {
        matches!(self, Content::Reply(_) | Content::Pong(_))
    }

    pub(super) fn lane(&self) -> Lane {
        match self {
            Content::Peer(message, _) => message.lane(),
            Content::Ping(_) | Content::Pong(_) => Lane::Control,
            Content::Hello | Content::Part(_) | Content::Reply(_) => Lane::Data,
        }
    }

    pub(super) fn data_bytes(&self) -> usize {
        match self {
            Content::Peer(PeerMessage::Raft(envelope), _) => match &envelope.message {
                Message::Append { entries, .. } => entries.iter().map(|entry| ITEM_BYTES + entry.payload.len()).sum(),
                Message::Chunk(chunk) => chunk.bytes.len(),
                _ => 0,
            },
            Content::Peer(PeerMessage::Heartbeats { beats, .. }, _) => beats.len() * ITEM_BYTES,
            Content::Peer(PeerMessage::Control(ControlMessage::LargeProbe), _) => LARGE_PROBE_BYTES,
            Content::Part(part) if let PartBody::Increment { encoded, .. } = part.body.unscoped() => encoded.len(),
            Content::Reply(reply) => reply.bytes(),
            _ => 0,
        }
    }
}

impl std::fmt::Display for Packet {
    /// A line for traces, without the data.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "node id {} to {}, {} bytes: ", self.from.node, self.to.node, self.content.data_bytes())?;
        match &self.content {
            Content::Peer(PeerMessage::Raft(envelope), _) => {
                write!(f, "shard {} in term {}: ", envelope.shard, envelope.term)?;
                match &envelope.message {
                    Message::Append { previous, entries, .. } => {
                        write!(f, "{} entries after {}", entries.len(), previous.index)
                    }
                    Message::Chunk(chunk) => write!(f, "chunk at {} of {:?}", chunk.offset, chunk.checkpoint),
                    message => write!(f, "{message:?}"),
                }
            }
            Content::Peer(message, _) => write!(f, "{message:?}"),
            Content::Part(part) => write!(f, "part for shard {}", part.shard),
            Content::Reply(reply) => write!(f, "reply of shard {}", reply.shard),
            Content::Hello => write!(f, "hello"),
            Content::Ping(_) => write!(f, "ping"),
            Content::Pong(_) => write!(f, "pong"),
        }
    }
}

/// One direction of a TCP connection, among those of two nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Connection {
    from: StoreId,
    to: StoreId,
    lane: Lane,
    is_reply: bool,
}

/// The links between all nodes.
#[derive(Default)]
pub(in crate::world) struct Wires {
    /// The links that carry something, by sender and receiver.
    links: BTreeMap<(NodeId, NodeId), Link<Connection, Packet>>,
}

impl Wires {
    /// Whether a store's connection to another store takes no more parts.
    pub(in crate::world) fn refuses_parts(&self, from: StoreLocation, to: StoreLocation) -> bool {
        self.waiting_bytes(from, to, Lane::Data) >= SEND_BUFFER_BYTES_MAX
    }

    /// The bytes in the send buffer of a store's connection to another store.
    pub(in crate::world) fn waiting_bytes(&self, from: StoreLocation, to: StoreLocation, lane: Lane) -> u64 {
        let connection = Connection { from: from.store, to: to.store, lane, is_reply: false };
        self.links.get(&(from.node, to.node)).map_or(0, |link| link.waiting_bytes(connection))
    }

    pub(in crate::world) fn send(&mut self, now: Micros, speed: LinkSpeed, packet: Packet) {
        let Packet { from, to, content } = &packet;
        let connection =
            Connection { from: from.store, to: to.store, lane: content.lane(), is_reply: content.is_reply() };
        let link = self.links.entry((from.node, to.node)).or_insert_with(|| Link::new(speed));
        if link.waiting_bytes(connection) < SEND_BUFFER_BYTES_MAX || !matches!(content, Content::Peer(..)) {
            link.send(now, connection, (FRAME_BYTES + content.data_bytes()) as u64, packet);
        }
    }

    /// Moves the packets that have arrived by now.
    pub(in crate::world) fn receive(&mut self, now: Micros, arrived: &mut impl Extend<Packet>) {
        self.links.retain(|_, link| {
            arrived.extend(std::iter::from_fn(|| link.receive(now)));
            !link.is_empty()
        });
    }

    /// Loses all other packets.
    pub(in crate::world) fn retain(&mut self, keep: impl Fn(&Packet) -> bool) {
        self.links.values_mut().for_each(|link| link.retain(&keep));
    }
}
