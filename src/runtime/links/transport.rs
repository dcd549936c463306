//! What connections in both directions have in common: socket options, received frames, and events for the driver.

use std::io;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};

use crate::runtime::net::{BufferedSocket, Received};
use crate::store::part::{PartReply, PartRequest};
use crate::store::peer::PeerMessage;
use crate::types::ids::NodeId;
use crate::types::limits::{CONNECTION_RECEIVE_BYTES, PEER_FRAME_BYTES_MAX};
use crate::types::location::StoreLocation;
use crate::wire::frame::Decoder;

/// How long sent bytes may stay unacknowledged before the kernel closes a connection between stores
/// (`TCP_USER_TIMEOUT`).
const LINK_STALL_MILLIS_MAX: u64 = 3_000;
/// Interval of TCP keepalive probes on an idle connection between stores.
const LINK_KEEPALIVE_SECONDS: u64 = 1;
/// Initial receive buffer of a connection between stores, bytes. It grows to `CONNECTION_RECEIVE_BYTES` when it is
/// filled. It starts small because a store may have thousands of idle connections.
const LINK_RECEIVE_BYTES_MIN: usize = 4 << 10;

/// Something that a link has received or found out.
#[derive(Debug)]
pub enum LinkEvent {
    /// A message for this store.
    Message(StoreLocation, PeerMessage),
    /// A part of a request for a shard of this store.
    Part(PartRequest),
    /// The answer to a part of this store's gateway.
    Reply(PartReply),
    /// The process of a node has ended.
    NodeDown(NodeId),
    /// A ping to a node was answered after this many microseconds.
    RoundTrip(NodeId, u64),
    /// The kernel has ended a connection, because no byte was acknowledged for seconds.
    TimedOut {
        /// The store at its other end.
        to: StoreLocation,
        /// For how long it was open.
        age_micros: u64,
    },
}

/// The receiving half of a link: bytes become frames.
pub(super) struct FrameReceiver {
    pub(super) decoder: Decoder,
    /// How many bytes to receive at once.
    space: usize,
}

impl Default for FrameReceiver {
    fn default() -> FrameReceiver {
        FrameReceiver { decoder: Decoder::new(PEER_FRAME_BYTES_MAX), space: LINK_RECEIVE_BYTES_MIN }
    }
}

impl FrameReceiver {
    pub(super) fn receive(&mut self, socket: &mut BufferedSocket) -> Received {
        let before = self.decoder.pending().len();
        let received = socket.receive_some(&mut self.decoder, self.space);
        if self.decoder.pending().len() >= before + self.space {
            self.space = (4 * self.space).min(CONNECTION_RECEIVE_BYTES);
        }
        received
    }
}

/// Sets the options of a link's socket, on both sides. If the other end acknowledges nothing more, the kernel ends the
/// link: the other machine may have lost power with data on the way.
pub(super) fn set_options(socket: &BufferedSocket) -> io::Result<()> {
    let socket = socket.fd();
    let socket = SockRef::from(&socket);
    socket.set_tcp_nodelay(true)?;
    // Also detects that on a link where nothing is sent, and only an answer is awaited.
    let often = Duration::from_secs(LINK_KEEPALIVE_SECONDS);
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(often).with_interval(often))?;
    socket.set_tcp_user_timeout(Some(Duration::from_millis(LINK_STALL_MILLIS_MAX)))
}
