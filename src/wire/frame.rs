//! Frames: the unit in which messages travel on a TCP stream. Bytes in, frames out; no I/O.
//!
//! A frame is a header of 24 bytes, little-endian, and a payload that only [`super::client`] and `peer_wire` decode:
//!
//! ```text
//!  0        4         5      6        8             12           16           24
//! ┌────────┬─────────┬──────┬────────┬─────────────┬────────────┬────────────┬─────────┐
//! │ length │ version │ kind │ 0      │ payload crc │ header crc │ request id │ payload │
//! │ u32    │ u8 = 1  │ u8   │ u16    │ u32         │ u32        │ u64        │ length  │
//! └────────┴─────────┴──────┴────────┴─────────────┴────────────┴────────────┴─────────┘
//! ```
//!
//! Both checksums are CRC-32 (IEEE). The header's checksum covers its other 20 bytes. It is checked as soon as the
//! header has arrived, so a damaged length is refused immediately: it can never make a reader wait for bytes that will
//! not come, or allocate memory for them. The client chooses the request id, and the reply repeats it.
//!
//! The first error ends the stream, because the next frame cannot be found behind a damaged one. The decoder stays in
//! the failed state, and the connection has to be closed, after an error reply if [`FrameError::request_id`] is known.

use dkc_types::error::ErrorCode;
use dkc_types::limits::FRAME_HEADER_BYTES;
use std::sync::LazyLock;
use thiserror::Error;

/// The version of the header and of the numbers in [`FrameKind`].
pub const FRAME_VERSION: u8 = 1;

/// The type of a frame's payload. Requests are below 128, replies are 128 and above.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum FrameKind {
    /// The first frame of a client.
    Hello = 1,
    /// Add deltas to counts.
    Increment = 2,
    /// Read counts.
    Get = 3,
    /// Read the highest counts.
    TopK = 4,
    /// Ask for the state of the node.
    Status = 5,
    /// Open a session.
    OpenSession = 6,
    /// Take over a named session.
    AttachSession = 7,
    /// Close a session.
    CloseSession = 8,
    /// Ask whether a request was applied, and cancel it if not.
    Resolve = 9,
    /// Read all counters of a shard, piece by piece.
    Scan = 10,
    /// List the names of sessions.
    ListSessions = 12,
    /// Forget the name of a session.
    ForgetSession = 13,
    /// Raise the cluster's format level.
    Finalize = 14,
    /// Ask for the state of the cluster.
    ClusterStatus = 15,
    /// Change the cluster.
    ChangeCluster = 16,
    /// Ask what would move if nodes left and joined.
    PlanCluster = 17,
    /// Add deltas within bounds, or delete keys.
    Update = 19,
    /// Read the TopK of a time window.
    TopRecent = 20,
    /// List or change the namespaces.
    Namespaces = 21,
    /// A control request (`wire::calls`).
    Call = 22,
    /// Conditional operations, which can set deadlines.
    Operate = 23,
    /// Increments with ids.
    Events = 24,
    /// Hold amounts against the maxima of keys.
    Reserve = 25,
    /// End holds.
    Release = 26,
    /// Read counts, held amounts and the states of event ids.
    Lookup = 27,
    /// `EventsRequest` with an action and links.
    LinkedEvents = 28,
    /// The first frame of a store that connects to another. Kinds 64 to 70 are only for stores; clients send none of
    /// them.
    PeerHello = 64,
    /// A Raft message from one replica to another.
    Raft = 65,
    /// Heartbeats of many groups.
    Beats = 66,
    /// Any other message between stores.
    PeerNote = 67,
    /// A part of a client's request, sent to another store.
    Part = 68,
    /// Instead of `PeerHello`: the first frame of a store that connects to another through a relay.
    PeerRelay = 69,
    /// Checks that a relayed connection still reaches the other store.
    PeerPing = 70,
    /// The reply to `Hello`.
    Welcome = 129,
    /// The reply to `Increment`, `Update`, `Operate`, `Events`, `Reserve` and `Release`.
    IncrementReply = 130,
    /// The reply to `Get` and `Lookup`.
    GetReply = 131,
    /// The reply to `TopK` and `TopRecent`.
    TopKReply = 132,
    /// The reply to `Status`.
    StatusReply = 133,
    /// The reply to `OpenSession`.
    OpenSessionReply = 134,
    /// The reply to `AttachSession`.
    AttachSessionReply = 135,
    /// The reply to `CloseSession`.
    CloseSessionReply = 136,
    /// The reply to `Resolve`.
    ResolveReply = 137,
    /// The reply to `Scan`.
    ScanReply = 138,
    /// Not a reply to any request. Some shards have other leaders than the last `Welcome` said.
    MapChanged = 139,
    /// The reply to `ListSessions`.
    ListSessionsReply = 140,
    /// The reply to `ForgetSession`.
    ForgetSessionReply = 141,
    /// The reply to `Finalize`.
    FinalizeReply = 142,
    /// The reply to `ClusterStatus`.
    ClusterStatusReply = 143,
    /// The reply to `ChangeCluster`.
    ChangeClusterReply = 144,
    /// The reply to `PlanCluster`.
    PlanClusterReply = 145,
    /// The reply to `Namespaces`.
    NamespacesReply = 149,
    /// The reply to `Call`.
    CallReply = 150,
    /// The reply to `PeerHello`.
    PeerWelcome = 192,
    /// The reply to `Part`.
    PartReply = 196,
    /// The reply to `PeerPing`.
    PeerPong = 198,
    /// The reply to any request that is refused as a whole.
    Error = 255,
}

impl FrameKind {
    const ALL: [FrameKind; 56] = [
        FrameKind::Hello,
        FrameKind::Increment,
        FrameKind::Get,
        FrameKind::TopK,
        FrameKind::Status,
        FrameKind::OpenSession,
        FrameKind::AttachSession,
        FrameKind::CloseSession,
        FrameKind::Resolve,
        FrameKind::Scan,
        FrameKind::ListSessions,
        FrameKind::ForgetSession,
        FrameKind::Finalize,
        FrameKind::ClusterStatus,
        FrameKind::ChangeCluster,
        FrameKind::PlanCluster,
        FrameKind::Update,
        FrameKind::TopRecent,
        FrameKind::Namespaces,
        FrameKind::Call,
        FrameKind::Operate,
        FrameKind::PeerHello,
        FrameKind::Raft,
        FrameKind::Beats,
        FrameKind::PeerNote,
        FrameKind::Part,
        FrameKind::PeerRelay,
        FrameKind::PeerPing,
        FrameKind::Welcome,
        FrameKind::IncrementReply,
        FrameKind::GetReply,
        FrameKind::TopKReply,
        FrameKind::StatusReply,
        FrameKind::OpenSessionReply,
        FrameKind::AttachSessionReply,
        FrameKind::CloseSessionReply,
        FrameKind::ResolveReply,
        FrameKind::ScanReply,
        FrameKind::MapChanged,
        FrameKind::ListSessionsReply,
        FrameKind::ForgetSessionReply,
        FrameKind::FinalizeReply,
        FrameKind::ClusterStatusReply,
        FrameKind::ChangeClusterReply,
        FrameKind::PlanClusterReply,
        FrameKind::NamespacesReply,
        FrameKind::CallReply,
        FrameKind::PeerWelcome,
        FrameKind::PartReply,
        FrameKind::PeerPong,
        FrameKind::Error,
        FrameKind::Events,
        FrameKind::Reserve,
        FrameKind::Release,
        FrameKind::Lookup,
        FrameKind::LinkedEvents,
    ];

    /// The kind with this number, if this version knows it.
    #[must_use]
    pub fn from_u8(number: u8) -> Option<FrameKind> {
        Self::ALL.into_iter().find(|kind| *kind as u8 == number)
    }
}

/// One frame whose checksums are correct.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    /// The number of its kind. It is not decoded, so that an unknown kind can be refused with `Unsupported`.
    pub kind: u8,
    /// Chosen by the client, repeated in the reply.
    pub request_id: u64,
    /// The flatbuffer: undamaged, but not verified yet.
    pub payload: &'a [u8],
}

impl<'a> Frame<'a> {
    /// The frame that these bytes begin with, or `None` if they end before it does. For bytes that come one after
    /// another there is the [`Decoder`].
    ///
    /// # Errors
    /// The bytes are damaged or of another protocol, or the payload has more than `payload_bytes_max` bytes.
    pub fn parse(bytes: &'a [u8], payload_bytes_max: usize) -> Result<Option<Frame<'a>>, FrameError> {
        let Some((header, rest)) = bytes.split_first_chunk() else { return Ok(None) };
        let header = Header::parse(header, payload_bytes_max)?;
        let Some(payload) = rest.get(..header.length) else { return Ok(None) };
        if checksum_of(payload) != header.payload_checksum {
            return Err(FrameError::PayloadChecksum { request_id: header.request_id });
        }
        Ok(Some(Frame { kind: header.kind, request_id: header.request_id, payload }))
    }
}

/// Why a stream of frames cannot be read any further.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum FrameError {
    /// The bytes are not a frame header, or the header was damaged.
    #[error("a frame header's checksum is wrong: the peer speaks another protocol, or bytes were damaged")]
    HeaderChecksum,
    /// The header has a version that this library does not know.
    #[error("the frame version is {version}, but this binary supports only {FRAME_VERSION}")]
    Version {
        /// The version in the header.
        version: u8,
        /// The request to reply to.
        request_id: u64,
    },
    /// The header's reserved field is not zero.
    #[error("the reserved field of a frame header is {value}, not 0")]
    Reserved {
        /// What the field holds.
        value: u16,
        /// The request to reply to.
        request_id: u64,
    },
    /// The payload is longer than this side accepts.
    #[error("a frame's payload has {length} bytes, at most {length_max} are accepted")]
    TooLarge {
        /// Length of the payload according to the header, bytes.
        length: u32,
        /// The longest payload that is accepted, bytes.
        length_max: usize,
        /// The request to reply to.
        request_id: u64,
    },
    /// The payload was damaged.
    #[error("a frame payload's checksum is wrong: bytes were damaged")]
    PayloadChecksum {
        /// The request to reply to.
        request_id: u64,
    },
}

impl FrameError {
    /// The request that the error can be sent to as a reply, if the header was undamaged.
    #[must_use]
    pub fn request_id(&self) -> Option<u64> {
        match *self {
            FrameError::HeaderChecksum => None,
            FrameError::Version { request_id, .. }
            | FrameError::Reserved { request_id, .. }
            | FrameError::TooLarge { request_id, .. }
            | FrameError::PayloadChecksum { request_id } => Some(request_id),
        }
    }

    /// The code of the error reply.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            FrameError::HeaderChecksum | FrameError::Reserved { .. } | FrameError::PayloadChecksum { .. } => {
                ErrorCode::Malformed
            }
            FrameError::Version { .. } => ErrorCode::Unsupported,
            FrameError::TooLarge { .. } => ErrorCode::TooLarge,
        }
    }
}

/// Appends one frame.
///
/// # Panics
/// If the payload does not fit in a `u32` length; the limits of [`limits`](dkc_types::limits) are far below.
pub fn push_frame(out: &mut Vec<u8>, kind: FrameKind, request_id: u64, payload: &[u8]) {
    let length = u32::try_from(payload.len()).expect("a payload is at most REPLY_BYTES_MAX long");
    let mut header = [0; FRAME_HEADER_BYTES];
    header[0..4].copy_from_slice(&length.to_le_bytes());
    header[4] = FRAME_VERSION;
    header[5] = kind as u8;
    header[8..12].copy_from_slice(&checksum_of(payload).to_le_bytes());
    header[16..24].copy_from_slice(&request_id.to_le_bytes());
    let checksum = header_checksum(&header);
    header[12..16].copy_from_slice(&checksum.to_le_bytes());
    out.extend_from_slice(&header);
    out.extend_from_slice(payload);
}

fn header_checksum(header: &[u8; FRAME_HEADER_BYTES]) -> u32 {
    // In one piece, because shorter pieces are looked up in a table that is seldom in the cache.
    let mut covered = [0; FRAME_HEADER_BYTES - 4];
    covered[..12].copy_from_slice(&header[0..12]);
    covered[12..].copy_from_slice(&header[16..24]);
    checksum_of(&covered)
}

/// The CRC-32 of some bytes. A new hasher would test the CPU's features again, four times for each frame.
#[inline]
fn checksum_of(bytes: &[u8]) -> u32 {
    static HASHER: LazyLock<crc32fast::Hasher> = LazyLock::new(crc32fast::Hasher::new);
    let mut hasher = HASHER.clone();
    hasher.update(bytes);
    hasher.finalize()
}

/// A header whose checksum is correct.
struct Header {
    kind: u8,
    request_id: u64,
    length: usize,
    payload_checksum: u32,
}

impl Header {
    fn parse(bytes: &[u8; FRAME_HEADER_BYTES], length_max: usize) -> Result<Header, FrameError> {
        let u32_at = |at: usize| u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
        if header_checksum(bytes) != u32_at(12) {
            return Err(FrameError::HeaderChecksum);
        }

        let request_id = u64::from(u32_at(16)) | u64::from(u32_at(20)) << 32;
        if bytes[4] != FRAME_VERSION {
            return Err(FrameError::Version { version: bytes[4], request_id });
        }
        let reserved = u16::from_le_bytes([bytes[6], bytes[7]]);
        if reserved != 0 {
            return Err(FrameError::Reserved { value: reserved, request_id });
        }
        let length = u32_at(0);
        if length as usize > length_max {
            return Err(FrameError::TooLarge { length, length_max, request_id });
        }
        Ok(Header { kind: bytes[5], request_id, length: length as usize, payload_checksum: u32_at(8) })
    }
}

/// The request id in a partly received frame, if its whole header has arrived and is valid.
#[must_use]
pub fn request_id_of(bytes: &[u8]) -> Option<u64> {
    let header = bytes.first_chunk()?;
    Header::parse(header, u32::MAX as usize).ok().map(|header| header.request_id)
}

/// The size of a partly received frame, under the same condition.
#[must_use]
pub fn frame_bytes_of(bytes: &[u8]) -> Option<usize> {
    Header::parse(bytes.first_chunk()?, u32::MAX as usize).ok().map(|header| FRAME_HEADER_BYTES + header.length)
}

/// Splits a stream of bytes into frames, however the bytes are divided when they arrive.
///
/// The runtime reads into [`space`](Self::space), reports the number of bytes with [`filled`](Self::filled), and takes
/// frames until there are no more. Only then it asks for space again. If it keeps to that, the decoder holds at most
/// one frame and one read, and memory grows with the bytes that have arrived, not with the length that a peer claims.
/// Each byte is moved a constant number of times on average: a partial frame moves to the front once, and the buffer
/// doubles only after as many bytes have arrived.
#[derive(Debug)]
pub struct Decoder {
    /// Zeroed memory. The bytes that have arrived and are not consumed yet are `start..end`.
    buffer: Vec<u8>,
    start: usize,
    end: usize,
    payload_bytes_max: usize,
    failed: Option<FrameError>,
}

impl Decoder {
    /// A decoder that refuses payloads of more than `payload_bytes_max` bytes.
    #[must_use]
    pub fn new(payload_bytes_max: usize) -> Decoder {
        Decoder { buffer: Vec::new(), start: 0, end: 0, payload_bytes_max, failed: None }
    }

    /// Memory for at least `at_least` more bytes. If no bytes are pending, a buffer of more than twice that size
    /// shrinks, so an idle connection does not keep the memory of its largest frame.
    pub fn space(&mut self, at_least: usize) -> &mut [u8] {
        let pending = self.end - self.start;
        if pending == 0 {
            self.start = 0;
            self.end = 0;
            if self.buffer.len() > 2 * at_least {
                self.buffer.truncate(at_least);
                self.buffer.shrink_to_fit();
            }
        }

        // Make room: first by moving the pending bytes to the front, and only then by growing.
        if self.buffer.len() - self.end < at_least && self.start > 0 {
            self.buffer.copy_within(self.start..self.end, 0);
            self.start = 0;
            self.end = pending;
        }
        if self.buffer.len() - self.end < at_least {
            let length_max = FRAME_HEADER_BYTES + self.payload_bytes_max + at_least;
            let length = (pending + pending.max(at_least)).min(length_max.max(pending + at_least));
            self.buffer.reserve_exact(length - self.buffer.len());
            self.buffer.resize(length, 0);
        }
        &mut self.buffer[self.end..]
    }

    /// Bytes that have arrived and belong to a frame that is not complete or not taken yet.
    #[must_use]
    pub fn pending(&self) -> &[u8] {
        &self.buffer[self.start..self.end]
    }

    /// Drops the first of the pending bytes, which belong to another protocol.
    pub fn consume(&mut self, count: usize) {
        self.start = self.end.min(self.start + count);
    }

    /// Drops the pending bytes and keeps the memory. A failed decoder stays failed.
    pub fn clear(&mut self) {
        self.start = self.end;
    }

    /// Size of the buffer in bytes.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.buffer.capacity()
    }

    /// Whether no bytes are pending.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.start == self.end
    }

    /// Reports that `count` bytes were read into [`space`](Self::space).
    ///
    /// # Panics
    /// If that is more than was offered.
    pub fn filled(&mut self, count: usize) {
        assert!(count <= self.buffer.len() - self.end, "more bytes filled than offered");
        if self.failed.is_none() {
            self.end += count;
        }
    }

    /// The next frame, or `None` until more bytes arrive.
    ///
    /// # Errors
    /// The stream is damaged or of another protocol. Every later call returns the same error.
    pub fn next_frame(&mut self) -> Result<Option<Frame<'_>>, FrameError> {
        let frame = match self.failed {
            Some(error) => Err(error),
            None => Frame::parse(&self.buffer[self.start..self.end], self.payload_bytes_max),
        };
        match frame {
            Ok(frame) => self.start += frame.map_or(0, |frame| FRAME_HEADER_BYTES + frame.payload.len()),
            Err(error) => {
                self.failed = Some(error);
                self.start = self.end;
            }
        }
        frame
    }
}

#[cfg(test)]
mod tests {
    use crate::frame::*;
    use proptest::prelude::*;

    fn feed(decoder: &mut Decoder, bytes: &[u8]) {
        decoder.space(bytes.len())[..bytes.len()].copy_from_slice(bytes);
        decoder.filled(bytes.len());
    }

    type Owned = (u8, u64, Vec<u8>);

    fn drain(decoder: &mut Decoder, frames: &mut Vec<Owned>) -> Result<(), FrameError> {
        while let Some(frame) = decoder.next_frame()? {
            frames.push((frame.kind, frame.request_id, frame.payload.to_vec()));
        }
        Ok(())
    }

    #[test]
    fn the_bytes_of_a_frame_are_pinned() {
        let mut out = Vec::new();
        push_frame(&mut out, FrameKind::Get, 0x1122_3344_5566_7788, b"123456789");
        // 0xcbf43926 is the published check value of CRC-32 for "123456789".
        let expected: [u8; 33] = [
            9, 0, 0, 0, 1, 3, 0, 0, 0x26, 0x39, 0xf4, 0xcb, 0x21, 0x19, 0x74, 0xb7, 0x88, 0x77, 0x66, 0x55, 0x44, 0x33,
            0x22, 0x11, b'1', b'2', b'3', b'4', b'5', b'6', b'7', b'8', b'9',
        ];
        assert_eq!(out, expected);
    }

    #[test]
    fn frame_kinds_round_trip_through_their_numbers() {
        for number in 0..=u8::MAX {
            if let Some(kind) = FrameKind::from_u8(number) {
                assert_eq!(kind as u8, number);
            }
        }
        assert_eq!((0..=u8::MAX).filter_map(FrameKind::from_u8).count(), FrameKind::ALL.len());
    }

    #[test]
    fn every_bit_flip_is_an_error_at_the_earliest_byte() {
        let mut intact = Vec::new();
        push_frame(&mut intact, FrameKind::Increment, 7, b"payload");
        for bit in 0..intact.len() * 8 {
            let mut bytes = intact.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let mut decoder = Decoder::new(1_024);
            let mut frames = Vec::new();
            feed(&mut decoder, &bytes[..FRAME_HEADER_BYTES]);
            let early = drain(&mut decoder, &mut frames);
            if bit / 8 < FRAME_HEADER_BYTES {
                assert_eq!(early, Err(FrameError::HeaderChecksum), "bit {bit}");
                feed(&mut decoder, &intact);
                assert_eq!(drain(&mut decoder, &mut frames), Err(FrameError::HeaderChecksum), "stays failed");
            } else {
                assert_eq!(early, Ok(()));
                feed(&mut decoder, &bytes[FRAME_HEADER_BYTES..]);
                let late = drain(&mut decoder, &mut frames);
                assert_eq!(late, Err(FrameError::PayloadChecksum { request_id: 7 }), "bit {bit}");
            }
            assert!(frames.is_empty());
        }
    }

    #[test]
    fn an_intact_header_with_foreign_fields_is_refused_with_its_request_id() {
        let refusal = |change: fn(&mut [u8; FRAME_HEADER_BYTES])| {
            let mut bytes = Vec::new();
            push_frame(&mut bytes, FrameKind::Get, 9, b"");
            let mut header: [u8; FRAME_HEADER_BYTES] = bytes.try_into().expect("no payload");
            change(&mut header);
            let checksum = header_checksum(&header);
            header[12..16].copy_from_slice(&checksum.to_le_bytes());
            let mut decoder = Decoder::new(100);
            feed(&mut decoder, &header);
            let error = decoder.next_frame().expect_err("foreign");
            assert_eq!(error.request_id(), Some(9));
            (error, error.code())
        };
        let version = FrameError::Version { version: 2, request_id: 9 };
        assert_eq!(refusal(|h| h[4] = 2), (version, ErrorCode::Unsupported));
        let reserved = FrameError::Reserved { value: 256, request_id: 9 };
        assert_eq!(refusal(|h| h[7] = 1), (reserved, ErrorCode::Malformed));
        let large = FrameError::TooLarge { length: 101, length_max: 100, request_id: 9 };
        assert_eq!(refusal(|h| h[0] = 101), (large, ErrorCode::TooLarge));
    }

    #[test]
    fn a_partial_frame_can_move_to_another_decoder() {
        let mut bytes = Vec::new();
        push_frame(&mut bytes, FrameKind::Get, 41, b"first");
        push_frame(&mut bytes, FrameKind::Get, 42, b"second");
        for cut in 30..bytes.len() {
            let mut decoder = Decoder::new(100);
            feed(&mut decoder, &bytes[..cut]);
            assert_eq!(decoder.next_frame().expect("intact").expect("whole").request_id, 41);
            let pending = decoder.pending().to_vec();
            assert_eq!(pending, bytes[29..cut]);
            assert_eq!(request_id_of(&pending), (pending.len() >= FRAME_HEADER_BYTES).then_some(42));
            decoder.clear();
            assert!(decoder.is_empty());
            feed(&mut decoder, &bytes[..29]);
            assert_eq!(decoder.next_frame().expect("intact").expect("whole").request_id, 41, "it starts over");
            let mut other = Decoder::new(100);
            feed(&mut other, &pending);
            feed(&mut other, &bytes[cut..]);
            assert_eq!(other.next_frame().expect("intact").expect("whole").payload, b"second");
        }
    }

    #[test]
    fn memory_grows_with_received_bytes_and_is_freed() {
        let payload_bytes_max = 1 << 20;
        let mut bytes = Vec::new();
        push_frame(&mut bytes, FrameKind::Get, 1, &vec![3; payload_bytes_max]);
        let mut decoder = Decoder::new(payload_bytes_max);
        let mut arrived = 0;
        for piece in bytes.chunks(1_000) {
            feed(&mut decoder, piece);
            arrived += piece.len();
            assert!(decoder.buffer.len() <= 2 * arrived);
            if arrived < bytes.len() {
                assert_eq!(decoder.next_frame(), Ok(None));
            }
        }
        assert!(decoder.buffer.capacity() <= FRAME_HEADER_BYTES + payload_bytes_max + 1_000);
        assert_eq!(decoder.next_frame().expect("intact").expect("complete").payload.len(), payload_bytes_max);
        assert_eq!(decoder.space(1_000).len(), 1_000);
        assert!(decoder.buffer.capacity() < 2_000);
    }

    proptest! {
        #[test]
        fn frames_do_not_depend_on_how_bytes_are_divided(
            payloads in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..200), 1..8),
            slices in prop::collection::vec(1_usize..100, 1..100),
        ) {
            let mut bytes = Vec::new();
            let mut expected = Vec::new();
            for (payload, id) in payloads.iter().zip(1_u64 << 40..) {
                push_frame(&mut bytes, FrameKind::Increment, id, payload);
                expected.push((FrameKind::Increment as u8, id, payload.clone()));
            }
            let mut decoder = Decoder::new(200);
            let mut frames = Vec::new();
            let mut rest = bytes.as_slice();
            for &length in slices.iter().cycle() {
                let (piece, after) = rest.split_at(length.min(rest.len()));
                feed(&mut decoder, piece);
                prop_assert_eq!(drain(&mut decoder, &mut frames), Ok(()));
                prop_assert!(decoder.buffer.len() <= FRAME_HEADER_BYTES + 200 + 100);
                rest = after;
                if rest.is_empty() {
                    break;
                }
            }
            prop_assert_eq!(frames, expected);
        }

        #[test]
        fn random_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let mut decoder = Decoder::new(200);
            feed(&mut decoder, &bytes);
            let result = drain(&mut decoder, &mut Vec::new());
            prop_assert_eq!(result.is_err(), bytes.len() >= FRAME_HEADER_BYTES);
        }
    }
}
