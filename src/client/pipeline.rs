//! Request pipelining on one connection, without I/O: which bytes to send, and which request each reply belongs to.
//!
//! Replies may come in another order than the requests, and are matched by request id. Each must have the kind and the
//! size that its request asks for. Anything else means that the two sides do not understand each other, and ends the
//! connection.

use super::ClientError;
use super::batch::Batch;
use super::options::Options;
use super::transport::Transport;
use dkc_types::consistency::ReadConsistency;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{ClusterId, NodeId};
use dkc_types::keys::PackedKeys;
use dkc_types::namespace::Scope;
use dkc_types::ring_map::RingMap;
use dkc_types::update::Update;
use dkc_wire::client::{Encoder, Hello, OperateOptions, Reply, ScanRequest, SessionStamp, StatusExtras, decode_reply};
use dkc_wire::frame::FrameKind;
use std::collections::VecDeque;
use std::num::NonZero;

/// What a valid reply to a request looks like.
#[derive(Clone, Copy, Debug)]
pub(super) enum Expected {
    Welcome,
    Increments { count: usize, values: bool },
    Operations { count: usize },
    Counts { count: usize },
    Lookups { count: usize },
    Top { k: u32 },
    Recent { k: u32 },
    Piece(ScanRequest),
    Status,
    Finalizing,
    Session,
    Attachment,
    Closing,
    Resolution,
    Sessions,
    Forgotten,
    ClusterStatus,
    ClusterChange,
    ClusterPlan,
    Namespaces,
    Call,
}

impl Expected {
    fn fits(self, reply: &Reply) -> bool {
        match (self, reply) {
            (_, Reply::Error { .. })
            | (Expected::Welcome, Reply::Welcome(_))
            | (Expected::Status, Reply::Status(_))
            | (Expected::Finalizing, Reply::Finalize(_))
            | (Expected::Session, Reply::OpenSession(_))
            | (Expected::Attachment, Reply::AttachSession(_))
            | (Expected::Closing, Reply::CloseSession)
            | (Expected::Resolution, Reply::Resolve(_))
            | (Expected::Sessions, Reply::ListSessions(_))
            | (Expected::Forgotten, Reply::ForgetSession { .. })
            | (Expected::ClusterStatus, Reply::ClusterStatus(_))
            | (Expected::ClusterChange, Reply::ChangeCluster(_))
            | (Expected::ClusterPlan, Reply::PlanCluster(_))
            | (Expected::Call, Reply::Call(_))
            | (Expected::Namespaces, Reply::Namespaces(_)) => true,
            (Expected::Increments { count, values }, Reply::Increment(reply)) => {
                reply.len() == count && reply.values.len() == if values { count } else { 0 }
            }
            (Expected::Operations { count }, Reply::Increment(reply)) => reply.operations.len() == count,
            (Expected::Counts { count }, Reply::Get(reply)) => reply.counts.len() == count,
            (Expected::Lookups { count }, Reply::Get(reply)) => reply.extra().states.len() == count,
            (Expected::Top { k }, Reply::TopK(reply)) => reply.keys.len() <= k as usize && reply.window.is_none(),
            (Expected::Recent { k }, Reply::TopK(reply)) => reply.keys.len() <= k as usize && reply.window.is_some(),
            (Expected::Piece(asked), Reply::Scan(reply)) => reply.shard == asked.shard,
            _ => false,
        }
    }
}

/// A request that has no reply yet.
#[derive(Debug)]
struct Unanswered {
    expected: Expected,
    /// Offset of the frame's end in the stream of all bytes sent. No server can act on the request before it has the
    /// whole frame.
    end: u64,
}

/// The state of a connection. The caller sends [`unsent`](Self::unsent), reads into [`space`](Self::space), and takes
/// replies.
#[derive(Debug)]
pub(super) struct Pipeline {
    encoder: Encoder,
    transport: Transport,
    /// Whether the driver calls [`seal_unsent`](Self::seal_unsent). Otherwise each request is sealed when it is queued.
    is_sealed_by_driver: bool,
    last_id: u64,
    unanswered: RingMap<u64, Unanswered>,
    replies: VecDeque<(u64, Reply)>,
    /// The server has announced that the shard map of its last welcome is out of date.
    map_changed: bool,
    /// A frame was received, so the server speaks this protocol.
    has_received_frame: bool,
    /// The first bytes received were not a frame.
    is_other_protocol: bool,
    /// From the last status reply.
    pub(super) status_extras: StatusExtras,
}

impl Pipeline {
    pub(super) fn new(transport: Transport) -> Pipeline {
        Pipeline {
            encoder: Encoder::new(),
            transport,
            is_sealed_by_driver: false,
            last_id: 0,
            unanswered: RingMap::default(),
            replies: VecDeque::new(),
            map_changed: false,
            has_received_frame: false,
            is_other_protocol: false,
            status_extras: StatusExtras::default(),
        }
    }

    /// Introduces the client, logs in, and requests the shard map. A server of another cluster than `cluster_id`
    /// refuses.
    pub(super) fn hello(&mut self, options: &Options, cluster_id: Option<ClusterId>) -> u64 {
        self.encoder.set_top_parts(options.top_parts);
        let client_name = &options.config.client_name;
        let hello = Hello { cluster_id, ..Hello::new(client_name) };
        self.request(Expected::Welcome, |encoder, out, id| encoder.login(out, id, &hello, options.token))
    }

    /// Sends a batch as conditional operations. `None` if it has none.
    pub(super) fn operate(&mut self, batch: &Batch, stamp: Option<&SessionStamp>, input_digest: u64) -> Option<u64> {
        let operations = batch.operations()?;
        let input_digest = NonZero::new(input_digest);
        let unbounded = batch.update() != Update::Add;
        let options =
            OperateOptions { stamp: stamp.copied(), input_digest, unbounded, own_bound: batch.update().own_bound() };
        let expected = Expected::Operations { count: operations.len() };
        Some(self.request(expected, |encoder, out, id| encoder.operate(out, id, operations, options)))
    }

    pub(super) fn increment(&mut self, batch: &Batch, want_values: bool, stamp: Option<&SessionStamp>) -> u64 {
        if let Some(ids) = batch.events() {
            return self.request(Expected::Increments { count: batch.len(), values: true }, |encoder, out, id| {
                encoder.events(out, id, (batch.keys(), batch.deltas()), ids, batch.update(), stamp);
            });
        }
        if let Some(id) = self.operate(batch, stamp, 0) {
            return id;
        }

        // The reply to an update always has counts.
        let expected =
            Expected::Increments { count: batch.len(), values: want_values || batch.update() != Update::Add };
        self.request(expected, |encoder, out, id| match batch.update() {
            Update::Add => encoder.increment(out, id, batch.keys(), batch.deltas(), want_values, stamp),
            update => encoder.update(out, id, (batch.keys(), batch.deltas()), update, stamp),
        })
    }

    pub(super) fn get(&mut self, keys: &PackedKeys, reading: ReadConsistency, earlier: u32) -> u64 {
        self.request(Expected::Counts { count: keys.len() }, |encoder, out, id| {
            encoder.series(out, id, keys, reading, earlier);
        })
    }

    pub(super) fn top_k(&mut self, k: u32, reading: ReadConsistency) -> u64 {
        self.request(Expected::Top { k }, |encoder, out, id| encoder.top_k(out, id, k, reading))
    }

    pub(super) fn status(&mut self) -> u64 {
        self.request(Expected::Status, Encoder::status)
    }

    pub(super) fn finalize(&mut self, lost: &[NodeId]) -> u64 {
        self.request(Expected::Finalizing, |encoder, out, id| encoder.finalize_without(out, id, lost))
    }

    /// The next request is about these counters.
    pub(super) fn within(&mut self, scope: Scope) {
        self.encoder.within(scope);
    }

    /// Sets whether the next request ignores the limits of a metered namespace.
    pub(super) fn ignoring_limits(&mut self, ignores_limits: bool) {
        self.encoder.ignoring_limits(ignores_limits);
    }

    /// Appends a request of any kind, and returns its id.
    pub(super) fn request(&mut self, expected: Expected, write: impl FnOnce(&mut Encoder, &mut Vec<u8>, u64)) -> u64 {
        self.last_id += 1;
        write(&mut self.encoder, self.transport.queue(), self.last_id);
        let end = self.transport.queued_bytes();
        if !self.is_sealed_by_driver {
            self.transport.seal();
        }
        self.unanswered.insert(self.last_id, Unanswered { expected, end });
        self.last_id
    }

    /// The bytes to send next.
    pub(super) fn unsent(&self) -> &[u8] {
        self.transport.unsent()
    }

    /// Like [`unsent`](Self::unsent), but first encrypts all queued requests together. From now on, requests wait for
    /// this call. If each were sealed when it is queued, the first would need a TLS record and a send of its own.
    pub(super) fn seal_unsent(&mut self) -> &[u8] {
        self.is_sealed_by_driver = true;
        self.transport.seal();
        self.transport.unsent()
    }

    /// Number of bytes that wait to be sent.
    pub(super) fn backlog_bytes(&self) -> usize {
        self.transport.backlog_bytes()
    }

    /// Records that the first `count` of the [`unsent`](Self::unsent) bytes were sent.
    pub(super) fn note_sent(&mut self, count: usize) {
        self.transport.note_sent(count);
    }

    /// The buffer to read into.
    pub(super) fn space(&mut self) -> &mut [u8] {
        self.transport.space()
    }

    /// Records that `count` bytes were read into [`space`](Self::space), and decodes the replies among them.
    ///
    /// # Errors
    /// How the server violated the protocol, why TLS failed, or why the server ends the connection. Nothing more can be
    /// read from it.
    pub(super) fn note_read(&mut self, count: usize) -> Result<(), ClientError> {
        let opened = self.transport.note_read(count);
        self.decode_replies().and(opened)
    }

    /// Decodes all complete frames that were received, and queues each reply for its request. Fails if the server
    /// breaks the protocol, or says why it ends the connection.
    fn decode_replies(&mut self) -> Result<(), ClientError> {
        let violation = |reason| ClientError::Protocol { reason };
        let speaks_http = !self.has_received_frame && self.transport.received().pending().starts_with(b"HTTP/");
        loop {
            let frame = match self.transport.received().next_frame() {
                Ok(Some(frame)) => frame,
                Ok(None) => return Ok(()),
                Err(error) => {
                    self.is_other_protocol = !self.has_received_frame;
                    let http =
                        || "an HTTP server replied: is this the admin port? Clients use a different port".to_owned();
                    return Err(violation(if speaks_http { http() } else { error.to_string() }));
                }
            };
            self.has_received_frame = true;

            // The server sends this by itself: it answers no request.
            if frame.kind == FrameKind::MapChanged as u8 {
                self.map_changed = true;
                continue;
            }

            let reply = decode_reply(frame.kind, frame.payload).map_err(|error| violation(error.text))?;
            let Some(request) = self.unanswered.get(&frame.request_id) else {
                return Err(match reply {
                    // An error that answers no request says why the server ends the connection.
                    Reply::Error { code: code @ (ErrorCode::Unauthenticated | ErrorCode::Overloaded), text } => {
                        ClientError::from_code(code, text, 0)
                    }
                    Reply::Error { text, .. } => {
                        ClientError::Unreachable { reason: format!("the server closed the connection: {text}") }
                    }
                    _ => violation(format!("a reply to request {}, which is not in flight", frame.request_id)),
                });
            };
            if !request.expected.fits(&reply) {
                return Err(violation(format!("the reply to request {} does not match the request", frame.request_id)));
            }

            if matches!(reply, Reply::Status(_)) {
                self.status_extras = StatusExtras::decode(frame.payload);
            }
            self.unanswered.remove(&frame.request_id);
            self.replies.push_back((frame.request_id, reply));
        }
    }

    /// The reason why the connection has ended, and whether that was during the TLS handshake.
    pub(super) fn explain_end(&self, reason: &str) -> String {
        if self.transport.is_handshaking() {
            return format!("{reason} (during the TLS handshake)");
        }
        reason.to_owned()
    }

    /// Gives up the protocol's state.
    pub(super) fn into_transport(self) -> Transport {
        self.transport
    }

    /// Whether the other side speaks another protocol.
    pub(super) fn is_other_protocol(&self) -> bool {
        self.is_other_protocol
    }

    /// Whether the server has announced a newer shard map since the last call.
    pub(super) fn take_map_changed(&mut self) -> bool {
        std::mem::take(&mut self.map_changed)
    }

    /// Takes the reply to a request, or the oldest one if no request is named.
    pub(super) fn take_reply(&mut self, request_id: Option<u64>) -> Option<(u64, Reply)> {
        let Some(request_id) = request_id else { return self.replies.pop_front() };
        let index = self.replies.iter().position(|(id, _)| *id == request_id)?;
        self.replies.remove(index)
    }

    /// Requests whose reply was not yet taken.
    pub(super) fn in_flight(&self) -> usize {
        self.unanswered.len() + self.replies.len()
    }

    /// Whether any request awaits its reply.
    pub(super) fn awaits_replies(&self) -> bool {
        !self.unanswered.is_empty()
    }

    /// Number of requests that await their reply.
    pub(super) fn unanswered(&self) -> usize {
        self.unanswered.len()
    }

    /// Whether a server may have received a request: all of its bytes were sent, or its reply is here and was not taken
    /// yet.
    pub(super) fn was_sent(&self, request_id: u64) -> bool {
        self.unanswered.get(&request_id).is_some_and(|request| request.end <= self.transport.sent_bytes())
            || self.replies.iter().any(|(answered, _)| *answered == request_id)
    }

    /// Number of increments that a server may have received and has not answered.
    pub(super) fn unknown_increments(&self) -> u64 {
        let increments = |request: &Unanswered| match request.expected {
            Expected::Increments { count, .. } | Expected::Operations { count }
                if request.end <= self.transport.sent_bytes() =>
            {
                count as u64
            }
            _ => 0,
        };
        self.unanswered.values().map(increments).sum()
    }
}

#[cfg(test)]
mod tests {
    use crate::pipeline::*;
    use dkc_types::limits::REQUEST_BYTES_MAX;
    use dkc_wire::client::{GetReply, IncrementReply, Part, TopKReply};
    use dkc_wire::frame::Decoder;

    fn batch(count: usize) -> Batch {
        let mut batch = Batch::new();
        for _ in 0..count {
            batch.push(b"key", 1).expect("fits");
        }
        batch
    }

    fn increments(count: u32) -> IncrementReply {
        IncrementReply { parts: vec![Part { keys: count, ..Part::default() }], ..IncrementReply::default() }
    }

    /// Feeds a server's reply to the pipeline.
    fn answer(pipeline: &mut Pipeline, write: impl FnOnce(&mut Encoder, &mut Vec<u8>)) -> Result<(), ClientError> {
        let mut bytes = Vec::new();
        write(&mut Encoder::new(), &mut bytes);
        pipeline.space()[..bytes.len()].copy_from_slice(&bytes);
        pipeline.note_read(bytes.len())
    }

    fn send_all(pipeline: &mut Pipeline) {
        pipeline.note_sent(pipeline.unsent().len());
    }

    #[test]
    fn replies_may_overtake_each_other() {
        let mut pipeline = Pipeline::new(Transport::plain());
        let (first, second) = (pipeline.increment(&batch(2), false, None), pipeline.increment(&batch(3), false, None));
        let mut decoder = Decoder::new(REQUEST_BYTES_MAX);
        let bytes = pipeline.unsent();
        decoder.space(bytes.len())[..bytes.len()].copy_from_slice(bytes);
        decoder.filled(bytes.len());
        assert_eq!(decoder.next_frame().expect("intact").expect("complete").request_id, first);
        assert_eq!(decoder.next_frame().expect("intact").expect("complete").request_id, second);
        send_all(&mut pipeline);

        assert_eq!(answer(&mut pipeline, |e, out| e.increment_reply(out, second, &increments(3))), Ok(()));
        assert_eq!(answer(&mut pipeline, |e, out| e.increment_reply(out, first, &increments(2))), Ok(()));
        assert_eq!(pipeline.in_flight(), 2);
        assert!(!pipeline.awaits_replies());
        assert_eq!(pipeline.take_reply(Some(first)), Some((first, Reply::Increment(increments(2)))));
        assert_eq!(pipeline.take_reply(Some(first)), None);
        assert_eq!(pipeline.take_reply(None), Some((second, Reply::Increment(increments(3)))));
        assert_eq!(pipeline.in_flight(), 0);
    }

    #[test]
    fn replies_that_do_not_fit_are_refused() {
        let refused = |write: fn(&mut Encoder, &mut Vec<u8>)| {
            let mut pipeline = Pipeline::new(Transport::plain());
            assert_eq!(pipeline.increment(&batch(2), false, None), 1);
            assert_eq!(pipeline.top_k(5, ReadConsistency::Linearizable), 2);
            assert_eq!(pipeline.increment(&batch(1), true, None), 3);
            send_all(&mut pipeline);
            answer(&mut pipeline, write).is_err()
        };
        assert!(refused(|e, out| e.increment_reply(out, 1, &increments(3))), "too many");
        assert!(refused(|e, out| e.increment_reply(out, 2, &increments(2))), "of another kind");
        assert!(refused(|e, out| e.increment_reply(out, 3, &increments(1))), "without the values asked for");
        assert!(refused(|e, out| e.increment_reply(out, 4, &increments(2))), "to no request");
        assert!(refused(|e, out| e.get_reply(out, 1, &GetReply::default())), "of another kind");
        assert!(refused(|e, out| e.error(out, 0, ErrorCode::ShuttingDown, "bye")), "the end of the connection");
        assert!(!refused(|e, out| e.top_k_reply(out, 2, &TopKReply::default())));
        assert!(!refused(|e, out| e.error(out, 1, ErrorCode::DiskFull, "")));
    }

    #[test]
    fn a_server_that_says_why_it_closes_follows_the_protocol() {
        let end = |code| answer(&mut Pipeline::new(Transport::plain()), |e, out| e.error(out, 0, code, "why"));
        assert_eq!(
            end(ErrorCode::Overloaded),
            Err(ClientError::Unavailable { code: ErrorCode::Overloaded, text: "why".into() })
        );
        assert!(
            matches!(end(ErrorCode::Malformed), Err(ClientError::Unreachable { reason }) if reason.ends_with("why"))
        );
    }

    #[test]
    fn only_increments_that_left_completely_are_unknown() {
        let mut pipeline = Pipeline::new(Transport::plain());
        pipeline.get(batch(1).keys(), ReadConsistency::Linearizable, 0);
        pipeline.increment(&batch(2), false, None);
        let both = pipeline.unsent().len();
        let third = pipeline.increment(&batch(30), false, None);
        pipeline.note_sent(both - 1);
        assert_eq!(pipeline.unknown_increments(), 0);
        pipeline.note_sent(1);
        assert_eq!(pipeline.unknown_increments(), 2);
        send_all(&mut pipeline);
        assert_eq!(pipeline.unknown_increments(), 32);
        assert!(pipeline.unsent().is_empty());
        assert_eq!(answer(&mut pipeline, |e, out| e.increment_reply(out, third, &increments(30))), Ok(()));
        assert_eq!(pipeline.unknown_increments(), 2);
    }
}
