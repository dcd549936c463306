//! The client protocol: typed requests and replies, as the flatbuffers of `schema/client.fbs`.
//!
//! Batches are columns. A request of 16,384 increments is one table with three vectors: the keys' bytes, where each key
//! ends, and the deltas. To read it costs a few bounds checks; after that, plain slices are enough. Requests are
//! borrowed from their frame ([`decode_request`]). Replies are owned values, because a server collects them from
//! several shards and a client keeps them ([`decode_reply`]). [`Encoder`] writes both.
//!
//! Nothing that the other side sends is used before it is verified, in two steps. The flatbuffer verifier proves that
//! every offset stays inside the payload, with options as strict as the message allows. Then the code here checks the
//! rest: columns have the same length, keys are neither empty nor too long and cover exactly their bytes, and counts
//! are within [`limits`](dkc_types::limits). So the decoded types are always valid, and their iterators need no further
//! checks.
//!
//! Enum values of a newer version pass the verifier. Every place that reads one has a default.

pub(super) mod cluster;
mod encode;
mod events;
mod lookups;
#[doc(hidden)]
pub mod namespaces;
mod operations;
mod reply;
mod status;
#[cfg(test)]
mod tests;

pub use crate::payload::{Keys, PayloadError};
pub use dkc_types::location::{ShardRange, StoreAddress};
pub use dkc_types::session::{Credentials, InputProgress, NamedSession, NamedState, Opened};
pub use encode::Encoder;
pub use events::{EventColumn, EventIds};
pub use lookups::LookupIds;
pub use operations::{OperateOptions, OperateRequest};
pub use reply::{
    AttachReply, CallVerdict, ExtraColumns, FinalizeReply, GetReply, IncrementReply, KeyLimits, NodeReadiness, Part,
    Readiness, Reply, Resolution, ResolveReply, ResolvedPart, ScanReply, SessionList, TopKReply, Welcome, decode_reply,
};
pub use status::Status;
#[doc(hidden)]
pub use status::StatusExtras;

use crate::calls::{AnyControl, Payload as _, PlanCluster};
use crate::frame::FrameKind;
use crate::generated::dkc::wire as fb;
use crate::payload::{cluster_id, elements, number, root};
use dkc_mutant::mutant;
use dkc_types::closing::ClosingChange;
use dkc_types::cluster::ClusterChange;
use dkc_types::consistency::ReadConsistency;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{
    ClusterId, NameVersion, NamespaceId, NodeId, NodeNumber, OpeningId, Revision, Sequence, SessionEpoch, SessionId,
    SessionToken, ShardId, UnixSeconds,
};
use dkc_types::limits::{
    BATCH_KEYS_MAX, CLIENT_NAME_BYTES_MAX, KEY_BYTES_MAX, REQUEST_BYTES_MAX, SESSION_NAME_BYTES_MAX, SESSION_SPAN_MAX,
    SESSIONS_LISTED_MAX, TOP_KEYS_MAX, TOP_RECENT_SECONDS_MAX,
};
use dkc_types::namespace::{Namespace, NamespaceChange, Scope};
use dkc_types::operator::{OperatorKey, PlannedNode};
use dkc_types::prng::mix;
use dkc_types::ranking::TieOrder;
use dkc_types::reservation::EventAction;
use dkc_types::update::{Bounds, OwnBound, Update, UpdateKind};
use dkc_types::user::{LoginError, Token};
use flatbuffers::Vector;
use std::num::NonZero;

/// The version of the client protocol that this library speaks.
pub const PROTOCOL_VERSION: u16 = 1;
/// The name of a client that only reads the status. A node replies to it even if it has no room for more connections.
pub const STATUS_CLIENT_NAME: &str = "dkc-status";

/// A request, borrowed from its payload.
#[derive(Clone, Debug)]
pub enum Request<'a> {
    /// The first frame of a client.
    Hello(Hello<'a>),
    /// The same with a token, to log in.
    Login(Hello<'a>, Token),
    /// A control request.
    Call(AnyControl),
    /// Add deltas to counts.
    Increment(IncrementRequest<'a>),
    /// Conditional operations.
    Operate(Box<OperateRequest<'a>>),
    /// Read counts.
    Get(GetRequest<'a>),
    /// Read the highest counts.
    TopK {
        /// How many, up to [`TOP_KEYS_MAX`]. 0 is a size read: its totals may include due keys.
        k: u32,
        /// Read consistency.
        reading: ReadConsistency,
        /// Whether the totals may include due keys that are too low for the reply.
        keys_only: bool,
        /// The order of equal counts.
        ties: TieOrder,
        /// Whether the reply lists the shards.
        wants_parts: bool,
        /// The counters.
        scope: Scope,
    },
    /// Read the TopK of a time window: the keys whose counts increased most.
    TopRecent {
        /// How many, from 1 to [`TOP_KEYS_MAX`].
        k: u32,
        /// The length of the window, from 1 to [`TOP_RECENT_SECONDS_MAX`].
        last_seconds: u32,
        /// Read consistency.
        reading: ReadConsistency,
        /// Whether the reply lists the shards.
        wants_parts: bool,
        /// The namespace.
        namespace: NamespaceId,
    },
    /// List or change the namespaces.
    Namespaces(NamespacesRequest),
    /// Ask for the state of the node.
    Status,
    /// Open a session.
    OpenSession {
        /// The name, 1 to [`SESSION_NAME_BYTES_MAX`] bytes, and the random number of this opening. `None`: a session
        /// without a name.
        named: Option<(&'a [u8], OpeningId)>,
        /// Whether the client tracks the session's input.
        tracks_input: bool,
    },
    /// Make every shard refuse the earlier holders of a named session.
    AttachSession(Credentials),
    /// Close a session.
    CloseSession {
        /// The session.
        credentials: Credentials,
        /// Acknowledged up to: the results of all requests up to this number are known, and no later request was sent.
        progress: Sequence,
        /// The input up to `progress`, if the session tracks its input.
        input: Option<InputProgress>,
    },
    /// List the names of sessions.
    ListSessions {
        /// Only names after this name. Empty: from the first one.
        after: &'a [u8],
        /// From 1 to [`SESSIONS_LISTED_MAX`].
        limit: u32,
    },
    /// Forget the name of a session, and end the session.
    ForgetSession {
        /// The name, 1 to [`SESSION_NAME_BYTES_MAX`] bytes.
        name: &'a [u8],
        /// The version that the name must still have; 0: only ask for it.
        version: NameVersion,
    },
    /// Ask whether a request was applied, and cancel it if not.
    Resolve {
        /// The request.
        stamp: SessionStamp,
        /// The request's keys, whose shards are asked. `None`: ask every shard.
        keys: Option<Keys<'a>>,
    },
    /// Read all counters of a shard, piece by piece.
    Scan {
        /// Which piece.
        request: ScanRequest,
        /// Only keys that begin with these bytes.
        prefix: &'a [u8],
        /// The counters.
        scope: Scope,
    },
    /// Raise the cluster's format level.
    Finalize {
        /// Lost nodes: the level rises although they are unreachable.
        without: Vec<NodeId>,
    },
    /// Ask for the state of the cluster.
    ClusterStatus,
    /// Change the cluster.
    ChangeCluster {
        /// The operator's key.
        key: OperatorKey,
        /// Anything but a new node.
        change: ClusterChange,
    },
    /// Ask what would move if nodes left and others joined. Both lists have at most
    /// [`PLANNED_NODES_MAX`](dkc_types::limits::PLANNED_NODES_MAX) nodes.
    PlanCluster {
        /// The nodes that would leave.
        leaving: Vec<NodeNumber>,
        /// The nodes that would join.
        joining: Vec<PlannedNode>,
    },
}

/// Identifies a piece of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanRequest {
    /// The shard.
    pub shard: ShardId,
    /// The scan: a random number, chosen by the client.
    pub scan: u64,
    /// The number of the piece, starting at 0.
    pub piece: u64,
    /// The cursor from the replies so far. Ignored for piece 0.
    pub cursor: u64,
}

impl Request<'_> {
    /// The counters that it is about.
    #[must_use]
    pub fn scope(&self) -> Scope {
        match self {
            Request::Increment(increment) => increment.scope,
            Request::Operate(operate) => operate.scope,
            Request::Get(get) => get.scope,
            Request::TopK { scope, .. } | Request::Scan { scope, .. } => *scope,
            Request::Call(AnyControl::ReadRows(call)) => call.scope,
            Request::Call(AnyControl::ListHolds(call)) => call.scope,
            Request::TopRecent { namespace, .. } => Scope { namespace: *namespace, at: None },
            _ => Scope::default(),
        }
    }
}

/// Makes a request idempotent: its session, its number, and what the client has acknowledged. Numbers start at 1. The
/// client has acknowledged less than the request's own number, by [`SESSION_SPAN_MAX`] at most.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionStamp {
    /// The session, with the token that proves permission to use it.
    pub credentials: Credentials,
    /// The request's number.
    pub sequence: Sequence,
    /// Acknowledged up to: the client has the replies to all requests up to this number.
    pub acked_up_to: Sequence,
}

/// The first frame of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hello<'a> {
    /// Lowest protocol version the client speaks.
    pub protocol_min: u16,
    /// Highest protocol version the client speaks.
    pub protocol_max: u16,
    /// The cluster that the client expects; `None` for any.
    pub cluster_id: Option<ClusterId>,
    /// The client's name for itself, at most [`CLIENT_NAME_BYTES_MAX`] bytes.
    pub client_name: &'a str,
}

impl<'a> Hello<'a> {
    /// The greeting of a client of this version that accepts any cluster.
    #[must_use]
    pub fn new(client_name: &'a str) -> Hello<'a> {
        let (protocol_min, protocol_max) = (PROTOCOL_VERSION, PROTOCOL_VERSION);
        Hello { protocol_min, protocol_max, cluster_id: None, client_name }
    }
}

/// A batch of increments, in the client's order.
#[derive(Clone, Copy, Debug)]
pub struct IncrementRequest<'a> {
    /// One key for each increment; a key may occur more than once.
    pub keys: Keys<'a>,
    /// One delta for each key, little-endian.
    deltas: &'a [[u8; 8]],
    /// Whether the client wants the new counts. It always does if `update` is not [`Update::Add`].
    pub want_values: bool,
    /// What is done to each key.
    pub update: Update,
    /// The session and number of the request. Without them there is no deduplication: a retry may count twice.
    pub stamp: Option<SessionStamp>,
    /// For sessions that track their input: digest of all input up to this request.
    pub input_digest: Option<NonZero<u64>>,
    /// The counters.
    pub scope: Scope,
    /// Whether counts may leave the bounds of the namespace.
    pub unbounded: bool,
    /// Whether they may also leave the limits of a metered namespace.
    pub ignores_limits: bool,
    /// The ids, if the increments are events. Then `update` neither caps nor deletes.
    pub events: Option<EventColumn<'a>>,
}

impl<'a> IncrementRequest<'a> {
    /// A request without a session that asks for the new counts, from the columns that a frame would have.
    ///
    /// # Errors
    /// As if the frame were decoded.
    pub fn of_columns(
        keys: &'a [u8],
        key_ends: &'a [[u8; 4]],
        deltas: &'a [[u8; 8]],
        scope: Scope,
    ) -> Result<IncrementRequest<'a>, PayloadError> {
        let request = increments(request_keys(keys, key_ends)?, deltas, None)?;
        Ok(IncrementRequest { want_values: true, scope, ..request })
    }

    /// Size of the keys and deltas in a frame.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.columns().iter().map(|column| column.len()).sum()
    }

    /// Keys, key ends and deltas, as they were received.
    fn columns(&self) -> [&'a [u8]; 3] {
        [self.keys.bytes(), self.keys.ends.as_flattened(), self.deltas.as_flattened()]
    }

    /// Equal for all copies of a request, so that a retry can be told from another request under the same number. A
    /// digest of keys, deltas, ids, `want_values` and `update`, or the client's input digest if there is one.
    #[must_use]
    pub fn digest(&self) -> u64 {
        if let Some(digest) = self.input_digest {
            return digest.get();
        }

        let scope = match self.scope {
            Scope { namespace: NamespaceId::DEFAULT, .. } => 0,
            Scope { at, .. } if mutant!("namespace-not-in-the-digest") => mix(at.unwrap_or_default().0),
            Scope { namespace, .. } if mutant!("time-not-in-the-digest") => mix(namespace.0.into()),
            // Without a time, it is that of the first copy that is applied.
            Scope { namespace, at } => mix(u64::from(namespace.0) ^ mix(at.unwrap_or_default().0)),
        };

        let seed = scope
            ^ match self.update {
                _ if mutant!("bounds-not-in-the-digest") => u64::from(self.want_values),
                Update::Add => u64::from(self.want_values),
                update => {
                    let bounds = update.bounds().unwrap_or(Bounds::NONE);
                    let kind = u16::from_le_bytes([update_kind(update).0, own_side(update).0]);
                    let words = [kind.into(), bounds.minimum, bounds.maximum];
                    xxhash_rust::xxh3::xxh3_64(words.map(i64::to_le_bytes).as_flattened())
                }
            };

        let seed = self.events.as_ref().map_or(seed, |events| events.digest(seed));
        self.columns().iter().fold(seed, |seed, column| xxhash_rust::xxh3::xxh3_64_with_seed(column, seed))
    }

    /// The delta at a position of the batch.
    ///
    /// # Panics
    /// If there are not as many keys.
    #[inline]
    #[must_use]
    pub fn delta(&self, position: usize) -> i64 {
        i64::from_le_bytes(self.deltas[position])
    }

    /// Whether it is a correction or an erasure. They change closed periods, so they need `bill` and are audited.
    #[inline]
    #[must_use]
    pub fn amends(&self) -> bool {
        self.update == Update::Erase || self.events.as_ref().is_some_and(|events| events.action == EventAction::Correct)
    }

    /// Whether it can only keep or raise counts. A cap may be below the count, and a sum that overflows is refused.
    #[inline]
    #[must_use]
    pub fn only_adds(&self) -> bool {
        let adds = match self.update.kind() {
            UpdateKind::Add | UpdateKind::AddWithin | UpdateKind::AddInheriting => true,
            UpdateKind::Saturate | UpdateKind::SaturateInheriting if mutant!("caps-taken-for-increments") => true,
            UpdateKind::Saturate | UpdateKind::SaturateInheriting | UpdateKind::Delete | UpdateKind::Erase => false,
        };
        let checked = if mutant!("only-the-first-delta-checked") { 1 } else { self.deltas.len() };
        // Collecting the sign bits takes no branch for each key.
        adds && self.deltas().take(checked).fold(0, |bits, delta| bits | delta) >= 0
    }

    /// One delta for each key, of any sign.
    pub fn deltas(&self) -> impl ExactSizeIterator<Item = i64> + use<'a> {
        self.deltas.iter().map(|&delta| i64::from_le_bytes(delta))
    }
}

/// A batch of keys to read.
#[derive(Clone, Copy, Debug)]
pub struct GetRequest<'a> {
    /// The keys, in the client's order.
    pub keys: Keys<'a>,
    /// Read consistency.
    pub reading: ReadConsistency,
    /// The counters.
    pub scope: Scope,
    /// How many of the periods before that of `scope` to read as well. All counts together fit into a batch.
    pub earlier: u32,
    /// The event ids, if it is a lookup.
    pub ids: Option<LookupIds<'a>>,
}

/// What is asked about the namespaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NamespacesRequest {
    /// List them.
    List,
    /// Create one. Its number and when it was cleared are ignored.
    Create(Namespace),
    /// Delete all keys of one.
    Clear {
        /// The namespace.
        id: NamespaceId,
        /// When it was last cleared.
        after: Revision,
    },
    /// Remove one permanently.
    Drop(NamespaceId),
    /// Remove one permanently, but only if it has neither periods nor bounds.
    DropPlain(NamespaceId),
    /// Change the settings of one.
    Set {
        /// The namespace.
        id: NamespaceId,
        /// What changes.
        change: NamespaceChange,
        /// A random number that all attempts share. The client library replaces 0 with one.
        nonce: u64,
    },
    /// Create one for a Redis client's sorted set.
    CreateSet(String),
    /// Delete a sorted set: drop it if only `CreateSet` has asked for it, and otherwise clear it.
    DeleteSet {
        /// The namespace, which must have neither periods nor bounds.
        id: NamespaceId,
        /// When it was last cleared.
        after: Revision,
    },
    /// Close or reopen periods of one.
    Closing {
        /// The namespace.
        id: NamespaceId,
        /// What changes.
        change: ClosingChange,
        /// The revision of its closing, read just before.
        after: Revision,
    },
}

/// Decodes the payload of a request frame.
///
/// # Errors
/// The error to reply with if the kind is not a request, or the payload breaks a rule or a limit.
pub fn decode_request(kind: u8, payload: &[u8]) -> Result<Request<'_>, PayloadError> {
    if payload.len() > REQUEST_BYTES_MAX {
        return Err(PayloadError::too_large("bytes of a request", payload.len(), REQUEST_BYTES_MAX));
    }

    // The second argument of `root` is how many tables the payload may have.
    match FrameKind::from_u8(kind) {
        Some(FrameKind::Hello) => decode_hello(root(payload, 1)?),

        // Writes.
        Some(FrameKind::Increment) => decode_increment(root(payload, 1)?),
        Some(FrameKind::Update) => decode_update(root(payload, 1)?),
        Some(FrameKind::Operate) => operations::decode_request(root(payload, 1)?),
        Some(kind @ (FrameKind::Events | FrameKind::Reserve | FrameKind::Release | FrameKind::LinkedEvents)) => {
            events::decode_request(kind, root(payload, 1)?)
        }

        // Reads.
        Some(FrameKind::Get) => {
            let table: fb::GetRequest<'_> = root(payload, 1)?;
            let keys = request_keys(table.keys().bytes(), elements(table.key_ends()))?;
            let scope = scope(table.namespace(), table.at());
            let earlier = table.earlier().min((BATCH_KEYS_MAX / keys.len().max(1)).saturating_sub(1) as u32);
            Ok(Request::Get(GetRequest {
                keys,
                reading: ReadConsistency::of(table.local()),
                scope,
                earlier,
                ids: None,
            }))
        }
        Some(FrameKind::Lookup) => lookups::decode_request(root(payload, 1)?),
        Some(FrameKind::Scan) => {
            let table: fb::ScanRequest<'_> = root(payload, 1)?;
            let shard = ShardId(table.shard());
            let scan = table.scan();
            let request = ScanRequest { shard, scan, piece: table.piece(), cursor: table.cursor() };
            let prefix = table.prefix().map_or(&[][..], |prefix| prefix.bytes());
            match prefix.len() {
                0..=KEY_BYTES_MAX => Ok(Request::Scan { request, prefix, scope: scope(table.namespace(), table.at()) }),
                length => Err(PayloadError::too_large("bytes of a prefix", length, KEY_BYTES_MAX)),
            }
        }
        Some(FrameKind::TopK) => {
            let table: fb::TopKRequest<'_> = root(payload, 1)?;
            let ties = TieOrder::of(table.k() == 0);
            let k = top_keys(if table.k() == 0 { table.descending_k() } else { table.k() })?;
            let scope = scope(table.namespace(), table.at());
            let k = if table.size_only() { 0 } else { k };
            let reading = ReadConsistency::of(table.local());
            let wants_parts = !table.without_parts();
            Ok(Request::TopK { k, reading, keys_only: table.keys_only(), ties, wants_parts, scope })
        }
        Some(FrameKind::TopRecent) => {
            let table: fb::TopRecentRequest<'_> = root(payload, 1)?;
            let k = top_keys(table.k())?;
            let last_seconds = table.last_seconds();
            match last_seconds {
                0 => Err(PayloadError::malformed("the window has 0 seconds, but must have at least 1")),
                1..=TOP_RECENT_SECONDS_MAX => {
                    let reading = ReadConsistency::of(table.local());
                    let namespace = NamespaceId(table.namespace());
                    Ok(Request::TopRecent { k, last_seconds, reading, wants_parts: !table.without_parts(), namespace })
                }
                seconds => {
                    let max = TOP_RECENT_SECONDS_MAX as usize;
                    Err(PayloadError::too_large("seconds of a window", seconds as usize, max))
                }
            }
        }

        // Status and administration.
        Some(FrameKind::Namespaces) => namespaces::decode_request(root(payload, 1)?),
        Some(FrameKind::Status) => root::<fb::StatusRequest<'_>>(payload, 1).map(|_| Request::Status),
        Some(FrameKind::Finalize) => cluster::decode_finalize(root(payload, 1)?),
        Some(FrameKind::ClusterStatus) => {
            root::<fb::ClusterStatusRequest<'_>>(payload, 1).map(|_| Request::ClusterStatus)
        }
        Some(FrameKind::ChangeCluster) => cluster::decode_change(root(payload, 2)?),
        Some(FrameKind::PlanCluster) => PlanCluster::decode(payload)
            .map(|PlanCluster { leaving, joining }| Request::PlanCluster { leaving, joining }),
        Some(FrameKind::Call) => AnyControl::decode(payload).map(Request::Call),

        // Sessions.
        Some(FrameKind::OpenSession) => decode_open(root(payload, 1)?),
        Some(FrameKind::AttachSession) => {
            let table: fb::AttachSessionRequest<'_> = root(payload, 1)?;
            credentials(table.session(), table.epoch(), table.token_low(), table.token_high())
                .map(Request::AttachSession)
        }
        Some(FrameKind::CloseSession) => {
            let table: fb::CloseSessionRequest<'_> = root(payload, 1)?;
            let credentials = credentials(table.session(), table.epoch(), table.token_low(), table.token_high())?;
            let input = InputProgress { digest: table.input_digest(), is_complete: table.input_complete() };
            let input = (input != InputProgress::default()).then_some(input);
            Ok(Request::CloseSession { credentials, progress: Sequence(number(table.progress())?), input })
        }
        Some(FrameKind::ListSessions) => {
            let table: fb::ListSessionsRequest<'_> = root(payload, 1)?;
            let after = name(table.after())?.unwrap_or_default();
            let limit = table.limit();
            let limit = if limit == 0 { SESSIONS_LISTED_MAX as u32 } else { limit.min(SESSIONS_LISTED_MAX as u32) };
            Ok(Request::ListSessions { after, limit })
        }
        Some(FrameKind::ForgetSession) => {
            let table: fb::ForgetSessionRequest<'_> = root(payload, 1)?;
            let name = name(Some(table.name()))?.ok_or_else(|| PayloadError::malformed("the session name is empty"))?;
            Ok(Request::ForgetSession { name, version: NameVersion(table.version()) })
        }
        Some(FrameKind::Resolve) => decode_resolve(root(payload, 1)?),

        _ => Err(PayloadError {
            code: ErrorCode::Unsupported,
            text: format!("frame kind {kind} is not a request this server knows"),
        }),
    }
}

/// The counters that a request is about.
fn scope(namespace: u32, at: u64) -> Scope {
    Scope { namespace: NamespaceId(namespace), at: (at > 0).then_some(UnixSeconds(at)) }
}

/// How many keys a TopK asks for.
fn top_keys(k: u32) -> Result<u32, PayloadError> {
    match k as usize {
        0 => Err(PayloadError::malformed("k is 0, but must be at least 1")),
        1..=TOP_KEYS_MAX => Ok(k),
        k => Err(PayloadError::too_large("k of a TopK", k, TOP_KEYS_MAX)),
    }
}

fn decode_hello(table: fb::Hello<'_>) -> Result<Request<'_>, PayloadError> {
    let client_name = table.client_name().unwrap_or_default();
    if client_name.len() > CLIENT_NAME_BYTES_MAX {
        return Err(PayloadError::too_large("bytes of the client's name", client_name.len(), CLIENT_NAME_BYTES_MAX));
    }
    let cluster_id = cluster_id(table.cluster_id())?;
    let hello = Hello {
        protocol_min: table.protocol_min(),
        protocol_max: table.protocol_max(),
        cluster_id: (cluster_id != ClusterId(0)).then_some(cluster_id),
        client_name,
    };
    match table.token().map(str::parse) {
        None => Ok(Request::Hello(hello)),
        Some(Ok(token)) => Ok(Request::Login(hello, token)),
        Some(Err(_)) => Err(PayloadError { code: ErrorCode::Unauthenticated, text: LoginError::Wrong.to_string() }),
    }
}

fn decode_increment(table: fb::IncrementRequest<'_>) -> Result<Request<'_>, PayloadError> {
    let keys = request_keys(table.keys().bytes(), elements(table.key_ends()))?;
    let request = increments(keys, elements(table.deltas()), table.stamp())?;
    let want_values = table.want_values();
    let input_digest = NonZero::new(table.input_digest());
    let scope = scope(table.namespace(), table.at());
    let (unbounded, ignores_limits) = (table.unbounded(), table.ignores_limits());
    Ok(Request::Increment(IncrementRequest { want_values, input_digest, scope, unbounded, ignores_limits, ..request }))
}

fn decode_update(table: fb::UpdateRequest<'_>) -> Result<Request<'_>, PayloadError> {
    let keys = request_keys(table.keys().bytes(), elements(table.key_ends()))?;
    let request = increments(keys, elements(table.deltas()), table.stamp())?;

    let bounds = Bounds { minimum: table.minimum(), maximum: table.maximum() };
    let side = table.own_bound();
    let own = OwnBound::of_numbers(side.0, if side == fb::OwnBound::Minimum { bounds.minimum } else { bounds.maximum });
    let update = match table.kind() {
        fb::UpdateKind::AddWithin => Update::AddWithin(bounds),
        fb::UpdateKind::Saturate => Update::Saturate(bounds),
        fb::UpdateKind::AddInheriting if let Some(own) = own => Update::AddInheriting(own),
        fb::UpdateKind::SaturateInheriting if let Some(own) = own => Update::SaturateInheriting(own),
        fb::UpdateKind::Delete | fb::UpdateKind::Erase if request.deltas().any(|delta| delta != 0) => {
            return Err(PayloadError::malformed("a delete has a delta other than 0"));
        }
        fb::UpdateKind::Delete => Update::Delete,
        fb::UpdateKind::Erase => Update::Erase,
        _ => {
            let text = "this kind of update is not known to this server; upgrade it".to_owned();
            return Err(PayloadError { code: ErrorCode::Unsupported, text });
        }
    };
    if bounds.minimum > bounds.maximum {
        return Err(PayloadError::malformed("the lowest count is above the highest one"));
    }

    let scope = scope(table.namespace(), table.at());
    let ignores_limits = table.ignores_limits() && matches!(update, Update::AddWithin(_));
    Ok(Request::Increment(IncrementRequest { update, want_values: true, scope, ignores_limits, ..request }))
}

fn increments<'a>(
    keys: Keys<'a>,
    deltas: &'a [[u8; 8]],
    number: Option<&fb::SessionStamp>,
) -> Result<IncrementRequest<'a>, PayloadError> {
    if deltas.len() != keys.len() {
        return Err(PayloadError::malformed(format!("{} keys, but {} deltas", keys.len(), deltas.len())));
    }
    let stamp = number.map(stamp).transpose()?;
    let update = Update::Add;
    let scope = Scope::default();
    let unbounded = false;
    let want_values = false;
    let input_digest = None;
    Ok(IncrementRequest {
        keys,
        deltas,
        want_values,
        update,
        stamp,
        input_digest,
        scope,
        unbounded,
        ignores_limits: false,
        events: None,
    })
}

/// The number of an update on the wire.
fn update_kind(update: Update) -> fb::UpdateKind {
    match update.kind() {
        UpdateKind::Add | UpdateKind::AddWithin => fb::UpdateKind::AddWithin,
        UpdateKind::Saturate => fb::UpdateKind::Saturate,
        UpdateKind::Delete => fb::UpdateKind::Delete,
        UpdateKind::Erase => fb::UpdateKind::Erase,
        UpdateKind::AddInheriting => fb::UpdateKind::AddInheriting,
        UpdateKind::SaturateInheriting => fb::UpdateKind::SaturateInheriting,
    }
}

/// Which bound an update names, if it inherits the other.
fn own_side(update: Update) -> fb::OwnBound {
    fb::OwnBound(update.own_bound().map_or(0, |own| own.numbers().0))
}

fn decode_open(table: fb::OpenSessionRequest<'_>) -> Result<Request<'_>, PayloadError> {
    let named = name(table.name())?.map(|name| (name, OpeningId(table.opening())));
    Ok(Request::OpenSession { named, tracks_input: named.is_some() && table.tracks_input() })
}

/// A session's name; `None` if it is absent or empty.
fn name(name: Option<Vector<'_, u8>>) -> Result<Option<&[u8]>, PayloadError> {
    match name.map(|name| name.bytes()).filter(|name| !name.is_empty()) {
        Some(name) if name.len() > SESSION_NAME_BYTES_MAX => {
            Err(PayloadError::too_large("bytes of a session's name", name.len(), SESSION_NAME_BYTES_MAX))
        }
        name => Ok(name),
    }
}

fn decode_resolve(table: fb::ResolveRequest<'_>) -> Result<Request<'_>, PayloadError> {
    let stamp = stamp(table.stamp())?;
    let keys = match (table.keys(), table.key_ends()) {
        (None, None) => None,
        (Some(bytes), Some(ends)) => Some(request_keys(bytes.bytes(), elements(ends))?),
        _ => return Err(PayloadError::malformed("one of `keys` and `key_ends` is missing")),
    };
    Ok(Request::Resolve { stamp, keys })
}

fn credentials(session: u64, epoch: u32, low: u64, high: u64) -> Result<Credentials, PayloadError> {
    if session == 0 {
        return Err(PayloadError::malformed("0 is not a valid session id"));
    }
    let token = SessionToken(u128::from(high) << 64 | u128::from(low));
    Ok(Credentials { session: SessionId(session), epoch: SessionEpoch(epoch), token })
}

fn stamp(stamp: &fb::SessionStamp) -> Result<SessionStamp, PayloadError> {
    let credentials = credentials(stamp.session(), stamp.epoch(), stamp.token_low(), stamp.token_high())?;
    let sequence = number(stamp.sequence())?;
    let low_water = stamp.low_water();
    match sequence.checked_sub(low_water) {
        None | Some(0) => Err(PayloadError::malformed(format!(
            "request number {sequence} is not above low_water ({low_water}), up to which all replies are acknowledged"
        ))),
        Some(span) if span > SESSION_SPAN_MAX => Err(PayloadError::too_large(
            "distance of a request number from low_water",
            span as usize,
            SESSION_SPAN_MAX as usize,
        )),
        Some(_) => Ok(SessionStamp { credentials, sequence: Sequence(sequence), acked_up_to: Sequence(low_water) }),
    }
}

fn request_keys<'a>(bytes: &'a [u8], ends: &'a [[u8; 4]]) -> Result<Keys<'a>, PayloadError> {
    let keys = Keys::new(bytes, ends, BATCH_KEYS_MAX)?;
    if keys.is_empty() {
        return Err(PayloadError::malformed("the batch has no keys"));
    }
    Ok(keys)
}
