//! One operation, from its submission to its answer.

use super::verdict::AttemptHistory;
use super::waiting::{LaneId, LaneKind};
use super::{Closing, ClusterOp, Delivery, LinkId, Op, Patience, SessionNumber};
use crate::LookupBatch;
use crate::batch::Batch;
use crate::pipeline::{Expected, Pipeline};
use crate::request_id::RequestId;
use dkc_mutant::mutant;
use dkc_types::consistency::ReadConsistency;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{Micros, NameVersion, OpeningId, Sequence};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{
    BATCH_KEYS_MAX, CLIENT_RETRY_DOUBLINGS_MAX, CLIENT_RETRY_MICROS_MAX, CLIENT_RETRY_MICROS_MIN,
    OVERLOADED_REPLY_MICROS, REQUEST_WAIT_MICROS_MAX, SCAN_PIECE_BYTES, USERS_CONFIRM_MICROS_MAX,
};
use dkc_types::namespace::Scope;
use dkc_types::operation::Operations;
use dkc_types::session::{Credentials, InputProgress, Opened};
use dkc_types::update::Update;
use dkc_wire::calls::AnyControl;
use dkc_wire::calls::calendars::SetZone;
use dkc_wire::calls::rankings::ReadRankings;
use dkc_wire::calls::rows::WantedRows;
use dkc_wire::client::{NamespacesRequest, ScanRequest, SessionStamp};
use dkc_wire::spec::Route;

/// Estimated bytes that a shard keeps for the outcome of a request, and for each new count that it returns.
const OUTCOME_BYTES: usize = 192;
const OUTCOME_INCREMENT_BYTES: usize = 12;
/// The same for each capped increment.
const OUTCOME_CAPPED_BYTES: usize = 20;
/// The same for each event.
const OUTCOME_EVENT_BYTES: usize = 24;
/// The same for each reservation or release.
const OUTCOME_HOLD_BYTES: usize = 32;
/// The same for each conditional operation.
const OUTCOME_OPERATION_BYTES: usize = 28;
/// Estimated bytes of an operation beside its keys and deltas.
pub(super) const OPERATION_BYTES: usize = 512;
/// From this size on, an attempt is a *long transfer*: it takes time on a slow link, and repeating it adds noticeable
/// load.
const LONG_TRANSFER_BYTES_MIN: usize = 4 << 10;
/// A long transfer waits this many times the usual time for progress. That covers the gateway's queue and a slow
/// commit.
const LONG_TRANSFER_TIMEOUTS_MIN: u64 = 3;
/// A long transfer waits the usual time once more for each this many bytes.
const TRANSFER_BYTES_PER_TIMEOUT: u64 = 512 << 10;
/// Estimated size of a key and its count in the reply to a TopK, bytes.
const TOP_ENTRY_BYTES: usize = 32;

/// The request that is sent for an operation. It can change: opening or forgetting a named session can take two
/// requests.
#[derive(Debug)]
pub(super) enum Request {
    Increment {
        batch: Batch,
        want_values: bool,
        delivery: Delivery,
    },
    Get {
        keys: PackedKeys,
        reading: ReadConsistency,
        /// How many earlier periods it reads as well.
        earlier: u32,
    },
    Lookup(LookupBatch),
    TopK {
        k: u32,
        reading: ReadConsistency,
    },
    TopRecent {
        k: u32,
        last_seconds: u32,
        reading: ReadConsistency,
    },
    Scan {
        scan: ScanRequest,
        prefix: Vec<u8>,
    },
    Status,
    Resolve {
        id: RequestId,
        keys: Option<PackedKeys>,
    },
    /// A session for the client's own use.
    OpenSession,
    OpenNamed {
        name: Vec<u8>,
        opening: OpeningId,
        tracks_input: bool,
    },
    /// Follows `OpenNamed` if the session existed: shards then refuse earlier holders, and tell how far those got.
    Attach {
        opened: Opened,
        rotate_at: Micros,
    },
    Close {
        credentials: Credentials,
        progress: Sequence,
        input: InputProgress,
    },
    ListSessions {
        after: Vec<u8>,
        limit: u32,
    },
    /// Asks for the name's version first, and then forgets the name if it still has that version.
    ForgetSession {
        name: Vec<u8>,
        version: NameVersion,
    },
    Cluster(Box<ClusterOp>),
    Namespaces(NamespacesRequest),
    Call(Box<AnyControl>),
    /// Sends nothing. It ends when the client is connected to a server.
    Connect,
}

/// The state of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// Waits for room in the window of `pacing`.
    Held,
    /// In the queue of those that wait for a session and a sequence number.
    Unnumbered,
    /// In the queue of those that wait for a link.
    Ready,
    /// An attempt is in flight.
    InFlight,
    /// Refused temporarily: waits for the back-off before the retry.
    BackOff,
}

/// An attempt that may still be answered.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    pub(super) link: LinkId,
    pub(super) request_id: u64,
    pub(super) sent: Micros,
}

/// The shard that an operation is for. It is valid as long as the shard map has this epoch.
#[derive(Clone, Copy, Debug)]
pub(super) struct CachedRoute {
    pub(super) map_epoch: u64,
    pub(super) shard_position: usize,
}

/// An operation that has no answer yet.
#[derive(Debug)]
pub(super) struct Pending {
    pub(super) request: Request,
    /// The counters that it is about.
    pub(super) scope: Scope,
    pub(super) submitted: Micros,
    pub(super) deadline: Micros,
    /// The time of its timer.
    pub(super) wake: Micros,
    /// False only while it is being submitted.
    pub(super) has_timer: bool,
    pub(super) stage: Stage,
    pub(super) number: Option<SessionNumber>,
    pub(super) history: AttemptHistory,
    pub(super) unanswered: Vec<Attempt>,
    /// How often it was sent since it last made progress.
    pub(super) attempts: u32,
    /// Whether it has lost an attempt because a stalled link was replaced.
    pub(super) was_moved: bool,
    /// The last refusal. Increments do not use this.
    pub(super) refusal: Option<(ErrorCode, String)>,
    /// For an operator's change: a refusal that ends it, once its other attempts have ended.
    pub(super) final_refusal: Option<(ErrorCode, String)>,
    /// Whether an attempt that has ended may have been applied. Increments use `history` instead.
    was_in_doubt: bool,
    pub(super) route: Option<CachedRoute>,
    pub(super) bytes: usize,
    /// Its bytes in the window of `pacing`.
    pub(super) window_bytes: usize,
    /// `None` if it never counts as `waiting`.
    pub(super) lane_kind: Option<LaneKind>,
    /// Its lane, if it waits for a fault to end.
    pub(super) waits_in: Option<LaneId>,
    pub(super) patience: Patience,
    /// Whether the caller gets the request back at the end.
    pub(super) is_returned: bool,
}

impl Pending {
    pub(super) fn new(request: Request, bytes: usize, now: Micros, deadline: Micros) -> Pending {
        Pending {
            request,
            scope: Scope::default(),
            submitted: now,
            deadline,
            wake: deadline,
            has_timer: false,
            stage: Stage::Ready,
            number: None,
            history: AttemptHistory::default(),
            unanswered: Vec::new(),
            attempts: 0,
            was_moved: false,
            refusal: None,
            final_refusal: None,
            was_in_doubt: false,
            route: None,
            bytes,
            window_bytes: 0,
            lane_kind: None,
            waits_in: None,
            patience: Patience::default(),
            is_returned: false,
        }
    }

    /// Estimated size of an attempt: that of the request, or of the reply if that is the large one.
    pub(super) fn transfer_bytes(&self) -> usize {
        match self.request {
            Request::Scan { .. } => SCAN_PIECE_BYTES,
            Request::TopK { k, .. } | Request::TopRecent { k, .. } => k as usize * TOP_ENTRY_BYTES,
            Request::Get { ref keys, earlier, .. } => {
                self.bytes + (earlier as usize * keys.len()).min(BATCH_KEYS_MAX) * size_of::<i64>()
            }
            _ if let Some(call) = self.rankings() => {
                self.bytes + call.queries.iter().map(|(_, wanted)| wanted.rows()).sum::<usize>() * TOP_ENTRY_BYTES
            }
            _ => match self.wanted_rows() {
                Some(WantedRows::Range { rows, .. }) => *rows as usize * TOP_ENTRY_BYTES,
                Some(WantedRows::Prefix(_)) => SCAN_PIECE_BYTES,
                Some(WantedRows::Key(_)) | None => self.bytes,
            },
        }
    }

    /// The rows that it reads, if it is a `ReadRows`.
    pub(super) fn wanted_rows(&self) -> Option<&WantedRows> {
        match &self.request {
            Request::Call(call) if let AnyControl::ReadRows(call) = &**call => Some(&call.wanted),
            _ => None,
        }
    }

    /// Its queries, if it is a `ReadRankings`.
    pub(super) fn rankings(&self) -> Option<&ReadRankings> {
        match &self.request {
            Request::Call(call) if let AnyControl::ReadRankings(call) = &**call => Some(call),
            _ => None,
        }
    }

    pub(super) fn is_long_transfer(&self) -> bool {
        self.transfer_bytes() >= LONG_TRANSFER_BYTES_MIN
    }

    /// Whether an attempt at an overloaded cluster would probably be in doubt at the deadline.
    pub(super) fn is_nearly_over(&self, now: Micros) -> bool {
        let time = self.deadline.0.saturating_sub(self.submitted.0);
        self.deadline < now.plus((time / 2).min(OVERLOADED_REPLY_MICROS))
    }

    /// Whether a refused write is not retried any more. Its definite refusal is better than a last attempt that will
    /// hardly succeed, and may be in doubt at the deadline.
    pub(super) fn skips_last_attempt(&self, now: Micros) -> bool {
        let history = &self.history;
        let is_overloaded = history.hindrance() == Some(ErrorCode::Overloaded) && !history.may_be_applied();
        let is_full = history.is_storage_full() && !history.is_in_doubt() && !mutant!("full-stores-tried-to-the-end");

        // A full store refuses at once, so it needs less of a margin. Calls with short timeouts are still retried.
        let margin = (self.deadline.0.saturating_sub(self.submitted.0) / 8).min(OVERLOADED_REPLY_MICROS);
        (is_overloaded && self.is_nearly_over(now)) || (is_full && self.deadline < now.plus(margin))
    }

    /// How long to wait for the answer to an attempt, while this many others are not answered either.
    pub(super) fn answer_timeout(&self, others: u32) -> u64 {
        self.first_answer_timeout() << others.min(CLIENT_RETRY_DOUBLINGS_MAX)
    }

    fn first_answer_timeout(&self) -> u64 {
        let time = self.deadline.0.saturating_sub(self.submitted.0);
        let awaits_nodes =
            matches!(&self.request, Request::Call(call) if call.spec().route == Route::MetaThenAllStores);
        let usual = (time / 8).clamp(CLIENT_RETRY_MICROS_MIN, CLIENT_RETRY_MICROS_MAX);
        let long = usual * (LONG_TRANSFER_TIMEOUTS_MIN + self.transfer_bytes() as u64 / TRANSFER_BYTES_PER_TIMEOUT);
        // A caller with a long timeout can afford to wait for the gateway's own.
        let timeout = if self.is_long_transfer() { long.max((time / 8).min(REQUEST_WAIT_MICROS_MAX)) } else { usual };
        timeout + if awaits_nodes { USERS_CONFIRM_MICROS_MAX } else { 0 }
    }

    /// Whether another attempt adds little load, and the loss of one leaves nothing in doubt.
    pub(super) fn is_cheap_to_repeat(&self) -> bool {
        !self.is_long_transfer()
            && (self.may_be_hedged() || self.is_local() || matches!(self.request, Request::OpenSession))
    }

    pub(super) fn is_top(&self) -> bool {
        matches!(self.request, Request::TopK { .. } | Request::TopRecent { .. })
    }

    /// Whether any server can do it by itself, even if it is cut off from the others.
    pub(super) fn is_local(&self) -> bool {
        match self.request {
            Request::Get { reading, .. } | Request::TopK { reading, .. } | Request::TopRecent { reading, .. } => {
                reading == ReadConsistency::Local
            }
            Request::Call(ref call) => matches!(**call, AnyControl::ReadLocalState(_)),
            Request::Status | Request::Connect => true,
            _ => false,
        }
    }

    /// For operations that change sessions or the cluster: whether it may have been done, although no answer says so.
    pub(super) fn may_be_done(&self) -> bool {
        self.changes_state() && (self.has_attempt_in_doubt() || self.was_given_up())
    }

    /// Whether some attempt may have been applied, or may still be. Then a refusal of another one settles nothing.
    pub(super) fn has_attempt_in_doubt(&self) -> bool {
        self.was_in_doubt || !self.unanswered.is_empty()
    }

    /// What it means for the operation if the caller cancels it now.
    pub(super) fn cancellation(&self) -> &'static str {
        match self.request {
            Request::Increment { .. } if self.history.may_be_applied() => "cancelled before the reply arrived",
            Request::Increment { .. } => "cancelled before it was sent; nothing was applied",
            _ if self.may_be_done() => "cancelled before the reply arrived",
            _ => "cancelled",
        }
    }

    fn changes_state(&self) -> bool {
        let is_of_session = matches!(
            self.request,
            Request::Resolve { .. } | Request::OpenNamed { .. } | Request::Attach { .. } | Request::Close { .. }
        );
        is_of_session || self.is_operators_change()
    }

    /// Whether it changes something that people look after: nodes, namespaces or names of sessions.
    pub(super) fn is_operators_change(&self) -> bool {
        match &self.request {
            // Without a version it only asks for one.
            Request::ForgetSession { version, .. } => *version != NameVersion(0),
            Request::Cluster(op) => op.is_change(),
            Request::Call(call) => !call.spec().is_read,
            Request::Namespaces(request) => *request != NamespacesRequest::List,
            _ => false,
        }
    }

    /// A link broke after an attempt was sent on it. What it asked for may have been done.
    pub(super) fn note_loss(&mut self, endpoint: &str, reason: &str) {
        if self.changes_state() {
            self.note_refusal(ErrorCode::Unknown, format!("{endpoint}: {reason}"));
        }
    }

    fn was_given_up(&self) -> bool {
        matches!(self.refusal, Some((ErrorCode::Unavailable | ErrorCode::Unknown, _)))
    }

    /// The operation goes on with another request, of which no attempt was sent yet.
    pub(super) fn continue_with(&mut self, request: Request) {
        self.request = request;
        self.attempts = 0;
        self.was_in_doubt = false;
    }

    /// Records a temporary refusal. One that leaves the outcome in doubt is not replaced, unless a closing has begun.
    pub(super) fn note_refusal(&mut self, code: ErrorCode, text: String) {
        self.was_in_doubt |= !code.is_definite();
        if !self.was_given_up() || code == ErrorCode::HoldsRemain {
            self.refusal = Some((code, text));
        }
    }

    /// Whether hedged requests may be sent for it. Rare operations can wait for the normal retry.
    pub(super) fn may_be_hedged(&self) -> bool {
        match self.request {
            Request::Increment { delivery, .. } => delivery != Delivery::AtMostOnce,
            Request::Get { .. } | Request::TopK { .. } | Request::TopRecent { .. } => !self.is_local(),
            Request::Lookup(_) => true,
            _ if self.rankings().is_some() => true,
            _ => matches!(self.wanted_rows(), Some(WantedRows::Key(_) | WantedRows::Range { .. })),
        }
    }

    /// Estimated bytes that a shard keeps for its outcome until the client acknowledges it.
    pub(super) fn outcome_bytes(&self) -> usize {
        match &self.request {
            Request::Increment { batch, want_values, .. } => outcome_bytes(batch, *want_values),
            _ => 0,
        }
    }

    pub(super) fn increments(&self) -> usize {
        match &self.request {
            Request::Increment { batch, .. } => batch.len(),
            _ => 0,
        }
    }

    /// How its increments are delivered, if it has any.
    pub(super) fn delivery(&self) -> Option<Delivery> {
        match &self.request {
            Request::Increment { delivery, .. } => Some(*delivery),
            _ => None,
        }
    }

    /// The keys by which it is routed.
    pub(super) fn keys(&self) -> Option<&PackedKeys> {
        match &self.request {
            Request::Increment { batch, .. } => Some(batch.keys()),
            Request::Get { keys, .. } => Some(keys),
            Request::Lookup(batch) => Some(batch.keys()),
            Request::Resolve { keys, .. } => keys.as_ref(),
            _ => None,
        }
    }

    /// Queues an attempt on a connection. Returns its request id.
    pub(super) fn write(&self, pipeline: &mut Pipeline, stamp: Option<&SessionStamp>) -> u64 {
        // This sends nothing. It sets the scope that is encoded in the request.
        pipeline.within(self.scope);

        // A batch with conditional operations is a request of another kind, whatever its delivery is. For other
        // batches `operate` returns `None`. The digest 0 means that the input is not tracked.
        if let Request::Increment { batch, delivery, .. } = &self.request {
            pipeline.ignoring_limits(batch.ignores_limits());
            let input_digest = if let Delivery::Tracked { input_digest, .. } = delivery { *input_digest } else { 0 };
            if let Some(id) = pipeline.operate(batch, stamp, input_digest) {
                return id;
            }
        }

        match &self.request {
            Request::Increment { batch, want_values, delivery: Delivery::Tracked { input_digest, .. } }
                if let Some(stamp) = stamp =>
            {
                let expected = Expected::Increments { count: batch.len(), values: *want_values };
                // The flag is `unbounded`: counts may leave the bounds of the namespace.
                let tracking = (*input_digest, batch.update() != Update::Add);
                let increments = (batch.keys(), batch.deltas());
                pipeline.request(expected, |encoder, out, id| match want_values {
                    true => encoder.tracked_increment_with_values(out, id, increments, stamp, tracking),
                    false => encoder.tracked_increment(out, id, increments, stamp, tracking),
                })
            }
            Request::Increment { batch, want_values, .. } => pipeline.increment(batch, *want_values, stamp),
            Request::Get { keys, reading, earlier } => pipeline.get(keys, *reading, *earlier),
            Request::Lookup(batch) => pipeline.request(Expected::Lookups { count: batch.len() }, |encoder, out, id| {
                encoder.lookup(out, id, batch.keys(), batch.ids());
            }),
            Request::TopK { k, reading } => pipeline.top_k(*k, *reading),
            Request::TopRecent { k, last_seconds, reading } => {
                pipeline.request(Expected::Recent { k: *k }, |encoder, out, id| {
                    encoder.top_recent(out, id, *k, *last_seconds, *reading);
                })
            }
            Request::Scan { scan, prefix } => {
                pipeline.request(Expected::Piece(*scan), |encoder, out, id| encoder.scan(out, id, scan, prefix))
            }
            // `Connect` never gets here: `flow` ends it once it has a link.
            Request::Status | Request::Connect => pipeline.status(),
            Request::Resolve { id: RequestId { credentials, sequence, .. }, keys } => {
                // This acknowledges nothing: a shard does not apply the `acked_up_to` of a resolve.
                let acked_up_to = Sequence(sequence.0.saturating_sub(1));
                let stamp = SessionStamp { credentials: *credentials, sequence: *sequence, acked_up_to };
                pipeline
                    .request(Expected::Resolution, |encoder, out, id| encoder.resolve(out, id, &stamp, keys.as_ref()))
            }
            Request::OpenSession => {
                pipeline.request(Expected::Session, |encoder, out, id| encoder.open_session(out, id, None))
            }
            Request::OpenNamed { name, opening, tracks_input } => {
                pipeline.request(Expected::Session, |encoder, out, id| match tracks_input {
                    true => encoder.open_tracked_session(out, id, name, *opening),
                    false => encoder.open_session(out, id, Some((name, *opening))),
                })
            }
            Request::Attach { opened: Opened { credentials, .. }, .. } => {
                pipeline.request(Expected::Attachment, |encoder, out, id| encoder.attach_session(out, id, credentials))
            }
            Request::Close { credentials, progress, input } => {
                pipeline.request(Expected::Closing, |encoder, out, id| {
                    encoder.close_tracked_session(out, id, credentials, *progress, *input);
                })
            }
            Request::ListSessions { after, limit } => {
                pipeline.request(Expected::Sessions, |encoder, out, id| encoder.list_sessions(out, id, after, *limit))
            }
            Request::ForgetSession { name, version } => pipeline
                .request(Expected::Forgotten, |encoder, out, id| encoder.forget_session(out, id, name, *version)),
            Request::Cluster(op) => op.write(pipeline),
            Request::Call(call) => pipeline.request(Expected::Call, |encoder, out, id| encoder.control(out, id, call)),
            Request::Namespaces(request) => {
                pipeline.request(Expected::Namespaces, |encoder, out, id| encoder.namespaces(out, id, request))
            }
        }
    }
}

/// Estimated bytes that a shard keeps for the outcome of a request.
pub(super) fn outcome_bytes(batch: &Batch, want_values: bool) -> usize {
    let each = match batch.operations() {
        Some(_) => OUTCOME_OPERATION_BYTES,
        None if batch.changes_holds() => OUTCOME_HOLD_BYTES,
        None if batch.event_ids().is_some() => OUTCOME_EVENT_BYTES,
        None if batch.update().saturates() => OUTCOME_CAPPED_BYTES,
        None if want_values => OUTCOME_INCREMENT_BYTES,
        None => 0,
    };
    OUTCOME_BYTES + batch.len() * each
}

/// Estimated bytes of an operation in memory.
pub(super) fn bytes(op: &Op) -> usize {
    let content = match op {
        Op::Increment { batch, .. } => {
            batch.keys().size_bytes()
                + size_of_val(batch.deltas())
                + batch.operations().map_or(0, Operations::bytes)
                + batch.event_ids().map_or(0, PackedKeys::size_bytes)
        }
        Op::Get { keys, .. } | Op::Series { keys, .. } | Op::Resolve { keys: Some(keys), .. } => keys.size_bytes(),
        Op::Lookup(batch) => batch.keys().size_bytes() + batch.ids().size_bytes(),
        Op::Open { name } | Op::OpenTracked { name } | Op::ForgetSession { name } => name.len(),
        Op::ListSessions { after: bytes, .. } | Op::ScanPrefix { prefix: bytes, .. } => bytes.len(),
        _ => 0,
    };
    OPERATION_BYTES + content
}

impl Request {
    /// The request for a call. `opening` becomes its nonce, if it needs one, and defaults are filled in.
    pub(super) fn of_call(mut call: AnyControl, opening: OpeningId) -> Request {
        if let AnyControl::SetZone(SetZone { nonce, .. }) = &mut call
            && *nonce == 0
        {
            *nonce = opening.0;
        }
        if let AnyControl::CreateCalendar(create) = call {
            call = create.with_retention().into();
        }
        Request::Call(Box::new(call))
    }

    /// The request for an operation that was submitted. `closing` is the session to close. `opening` identifies this
    /// opening of a named session.
    pub(super) fn of(op: Op, closing: Option<Closing>, opening: OpeningId) -> Request {
        let close = |input| {
            let Closing { credentials, progress } =
                closing.expect("asked of the session when the operation was checked");
            Request::Close { credentials, progress, input }
        };

        match op {
            Op::Increment { batch, want_values, delivery } => Request::Increment { batch, want_values, delivery },
            Op::Get { keys, reading } => Request::Get { keys, reading, earlier: 0 },
            Op::Series { keys, earlier } => Request::Get { keys, reading: ReadConsistency::Linearizable, earlier },
            Op::Lookup(batch) => Request::Lookup(batch),
            Op::TopK { k, reading } => Request::TopK { k, reading },
            Op::TopRecent { k, last_seconds, reading } => Request::TopRecent { k, last_seconds, reading },
            Op::Scan(scan) => Request::Scan { scan, prefix: Vec::new() },
            Op::ScanPrefix { scan, prefix } => Request::Scan { scan, prefix },
            Op::Status => Request::Status,
            Op::Resolve { id, keys } => Request::Resolve { id, keys },

            Op::Open { name } => Request::OpenNamed { name, opening, tracks_input: false },
            Op::OpenTracked { name } => Request::OpenNamed { name, opening, tracks_input: true },
            Op::Close => close(InputProgress::default()),
            Op::CloseTracked { input } => close(input),
            Op::ListSessions { after, limit } => Request::ListSessions { after, limit },
            Op::ForgetSession { name } => Request::ForgetSession { name, version: NameVersion::default() },

            Op::Cluster(op) => Request::Cluster(op),
            Op::Namespaces(NamespacesRequest::Set { id, change, nonce: 0 }) => {
                Request::Namespaces(NamespacesRequest::Set { id, change, nonce: opening.0 })
            }
            Op::Namespaces(request) => Request::Namespaces(request),
            Op::Connect => Request::Connect,
        }
    }
}
