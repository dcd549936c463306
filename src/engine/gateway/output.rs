//! What a gateway tells the runtime.

use std::ops::Range;
use std::sync::Arc;

use super::ConnectionId;
use super::access::audit::AuditEvent;
use super::neighbours::GatewayMessage;
use super::wait::Wait;
use crate::store::part::PartRequest;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{Micros, StoreId};
use dkc_types::location::StoreLocation;
use dkc_wire::calls::rankings::RankingList;
use dkc_wire::calls::rows::RowList;
use dkc_wire::client::{IncrementReply, Reply};

/// What a request was, for the metrics and the slow log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestInfo {
    /// The kind of its frame.
    pub kind: u8,
    /// Number of keys in it.
    pub keys: u32,
    /// What it adds to the rate of reads: its keys, or its queries if it names no keys. 0 for the console's requests.
    pub reads: u32,
    /// When it arrived.
    pub since: Micros,
    /// The number of the shard that replied last. With 16 bits it fits into the padding.
    pub last_shard: u16,
    /// What it had to wait for.
    pub wait: Wait,
}

impl RequestInfo {
    /// A request that has just arrived.
    #[must_use]
    pub fn new(kind: u8, keys: u32, since: Micros) -> RequestInfo {
        RequestInfo { kind, keys, reads: 0, since, last_shard: 0, wait: Wait::Shard }
    }
}

/// A frame for a client, as a range of [`GatewayOutput::bytes`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplyFrame {
    /// The connection that it is for.
    pub connection: ConnectionId,
    /// Where the frame is in the buffer.
    pub range: Range<usize>,
    /// Where the reply is in [`GatewayOutput::unencoded`] instead. Then the range is empty.
    pub unencoded: Option<u32>,
    /// Whether it answers a request, which is then no longer in flight. Frame errors answer none.
    pub answers: bool,
    /// The request that it answers.
    pub asked: RequestInfo,
    /// The error code, if the request was refused.
    pub refused: Option<ErrorCode>,
    /// Bytes that no longer count as in flight, now that the request is answered.
    pub released: usize,
    /// Whether to close the connection after this frame.
    pub close: bool,
}

/// A reply that stays in this process, and so needs no frame.
#[derive(Clone, Debug)]
pub enum Unencoded {
    /// To [`Gateway::increment`](super::Gateway::increment).
    Increment(IncrementReply),
    /// To a read of [`Gateway::translated`](super::Gateway::translated). The requests of a TopK round share theirs.
    Read(Arc<Reply>),
    /// To a read of counts for which only some shards were available, and whether each key is in one of the others.
    PartlyRead(Box<Reply>, Vec<bool>),
    /// To a `ReadRows`. Encoding and decoding it would hold three more copies than its request has reserved.
    Rows(Box<RowList>),
    /// To a `ReadRankings`, for the same reason.
    Rankings(RankingList),
}

impl Unencoded {
    /// About how many bytes it will have in the client's protocol. Its request had this many `keys`.
    #[inline]
    pub(super) fn bytes(&self, keys: u32) -> usize {
        const NUMBER_BYTES: usize = 16;
        match self {
            Unencoded::Read(reply) if let Reply::TopK(top) = &**reply => {
                top.keys.size_bytes() + top.counts.len() * NUMBER_BYTES
            }
            Unencoded::Rows(rows) => rows.keys.size_bytes() + rows.counts.len() * NUMBER_BYTES,
            Unencoded::Rankings(list) => list.bytes(),
            _ => keys as usize * NUMBER_BYTES,
        }
    }
}

/// What the gateway did with a frame of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Admission {
    /// Size of the request and of the largest answer that it may get. It counts against the limit of a loop iteration.
    pub bytes: usize,
    /// How many of these bytes stay in flight until the answer releases them; 0 if the request is answered already.
    pub in_flight_bytes: usize,
    /// Whether to close the connection and read nothing more from it.
    pub close: bool,
    /// Whether it was admitted as a read.
    pub is_read: bool,
    /// Whether it is bulk. A long read always is.
    pub is_bulk: bool,
}

/// What the runtime has to do for a gateway.
#[derive(Debug, Default)]
pub struct GatewayOutput {
    /// Parts to send to stores, which may be the gateway's own.
    pub parts: Vec<(StoreLocation, PartRequest)>,
    /// Messages for other gateways of the node.
    pub messages: Vec<(StoreId, GatewayMessage)>,
    /// Reply frames, one after another.
    pub bytes: Vec<u8>,
    /// Replies without a frame, with the ids of their requests.
    pub unencoded: Vec<(u64, Unencoded)>,
    /// Which frame is for which connection.
    pub frames: Vec<ReplyFrame>,
    /// Lines for the audit log.
    pub audit: Vec<AuditEvent>,
    /// Latest time at which to call `tick`.
    pub deadline: Option<Micros>,
}
