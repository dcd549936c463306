//! Replies of the client protocol: owned values, which a server fills in and a client decodes.

use std::ops::Range;

use super::operations::decode_outcomes;
use super::status::{Status, decode_status};
use super::{
    Credentials, InputProgress, NamedSession, NamedState, Opened, PayloadError, cluster, credentials, fb, namespaces,
};
use crate::calls::Payload as _;
use crate::frame::FrameKind;
use crate::payload::{cluster_id, deadlines, elements, expect_length, integers, owned_keys, root};
use dkc_types::cluster::ClusterStatus;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{
    ClusterId, FormatLevel, Index, KeyHash, NameVersion, NodeId, NodeNumber, Sequence, ShardId, StoreId, UnixMillis,
    UnixSeconds,
};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{
    BATCH_KEYS_MAX, CLUSTER_STORES_MAX, ERROR_TEXT_BYTES_MAX, FLATBUFFER_TABLES_MAX, NAMESPACES_MAX, NODES_MAX,
    REPLY_BYTES_MAX, SCAN_PIECE_KEYS_MAX, SESSIONS_LISTED_MAX, SHARDS_MAX, TOP_KEYS_MAX,
};
use dkc_types::location::{ShardRange, StoreAddress};
use dkc_types::namespace::{Limit, Namespace};
use dkc_types::operation::Outcome;
use dkc_types::operator::ClusterPlan;
use dkc_types::reservation::IdState;
use dkc_types::totals::{TopWindow, Totals};
use dkc_types::update::{Bounds, Update};
use flatbuffers::Vector;

/// A reply of any kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The reply to `Hello`.
    Welcome(Welcome),
    /// The reply to `Increment`.
    Increment(IncrementReply),
    /// The reply to `Get`.
    Get(GetReply),
    /// The reply to `TopK`.
    TopK(TopKReply),
    /// The reply to `Namespaces`: all that exist now.
    Namespaces(Vec<Namespace>),
    /// The reply to `Status`.
    Status(Status),
    /// The reply to `Finalize`.
    Finalize(FinalizeReply),
    /// The reply to `ClusterStatus`. The incarnations of the nodes are 0: only nodes need them.
    ClusterStatus(ClusterStatus),
    /// The reply to `ChangeCluster`, with the node that the change is about; 0: none.
    ChangeCluster(NodeNumber),
    /// The reply to `PlanCluster`.
    PlanCluster(ClusterPlan),
    /// The reply to a call, with its encoded [`Control::Reply`](crate::calls::Control::Reply).
    Call(Vec<u8>),
    /// The reply to `OpenSession`.
    OpenSession(Opened),
    /// The reply to `AttachSession`.
    AttachSession(AttachReply),
    /// The reply to `CloseSession`.
    CloseSession,
    /// The reply to `ListSessions`.
    ListSessions(SessionList),
    /// The reply to `ForgetSession`.
    ForgetSession {
        /// Whether there was such a name.
        was_known: bool,
        /// If not 0: nothing was forgotten yet. To forget the name, ask again with this version.
        version: NameVersion,
    },
    /// The reply to `Resolve`.
    Resolve(ResolveReply),
    /// The reply to `Scan`.
    Scan(ScanReply),
    /// The request was refused as a whole.
    Error {
        /// The reason. A code of a newer version becomes `Unknown`, because it may mean that something was applied.
        code: ErrorCode,
        /// What happened, where, and what to do.
        text: String,
    },
}

/// One shard's part of a reply, and the log index at which it was computed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Part {
    /// The shard.
    pub shard: ShardId,
    /// How many keys of the reply are its own.
    pub keys: u32,
    /// Index of the log entry that was applied. For reads: the last index that was applied when the counts were read. 0
    /// if the part was refused as a whole.
    pub applied_index: Index,
    /// Increments: position of the part's first increment in that entry; the others follow it. Reads: 0.
    pub first_position: u32,
}

/// The reply to a batch of increments. Each increment has an outcome of its own.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IncrementReply {
    /// One for each shard that has keys of the request. Their keys add up to those of the request.
    pub parts: Vec<Part>,
    /// Positions of the keys in the request, part after part, ascending within a part. Empty if there is only one part.
    pub order: Vec<u32>,
    /// The number of an [`ErrorCode`] for each increment, in the order of the request. Empty if all are `Ok`.
    pub outcomes: Vec<u8>,
    /// New counts in the order of the request; 0 where an increment was refused. Empty if the client did not ask for
    /// them.
    pub values: Vec<i64>,
    /// What has refused the increments that are `OutOfBounds`. Only in namespaces, and from format level 4 on.
    pub limit: Option<Limit>,
    /// For conditional operations, instead of `values`: the outcome of each one; `None` where its part was refused.
    pub operations: Vec<Option<Outcome>>,
    /// If an increment was capped: the new count of each capped key, in the order of the request. Otherwise empty.
    pub capped_counts: Vec<i64>,
    /// The sum of each key's holds afterwards, in the order of the request. Empty if all are 0.
    pub held: Vec<i64>,
    /// Only if a write in a metered namespace was refused or capped.
    pub key_limits: Option<Box<KeyLimits>>,
}

/// The limits that the keys of a request have met in a metered namespace, in the order of the request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyLimits {
    /// Each key's limit, or the request's maximum if that is lower. Only those of refused or capped keys are set.
    pub maxima: Vec<i64>,
    /// 1 for each key that has no room. The other keys of its linked call share its outcome.
    pub lacks_room: Vec<u8>,
}

/// How a call was decided. A key without links is a call of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallVerdict {
    /// The outcome. Keys that knew the id, or had no hold to release, decide only if all are like that.
    pub code: ErrorCode,
    /// The position in the request of the key that reports it: the one without room, or else the first.
    pub position: usize,
    /// With [`ErrorCode::OutOfBounds`]: the limit that has applied to that key.
    pub limit: Option<Limit>,
}

impl IncrementReply {
    /// What has refused or capped the key at a position of the request. In a metered namespace, each key has its own.
    #[must_use]
    pub fn limit_at(&self, position: usize) -> Option<Limit> {
        let limit = self.limit?;
        let own = self.key_limits.as_ref().and_then(|limits| limits.maxima.get(position).copied());
        Some(Limit { bounds: Bounds { maximum: own.unwrap_or(limit.bounds.maximum), ..limit.bounds }, ..limit })
    }

    /// Whether the key at a position of the request has no room below its limit in a metered namespace.
    #[must_use]
    pub fn lacks_room(&self, position: usize) -> bool {
        self.key_limits.as_ref().is_some_and(|limits| limits.lacks_room.get(position) == Some(&1))
    }

    /// The verdict of the call whose keys are at these positions, in a request with this update.
    #[inline]
    #[must_use]
    pub fn verdict(&self, call: &Range<usize>, update: Update) -> CallVerdict {
        let mut codes = call.clone().map(|position| self.outcome(position));
        let decisive = codes.find(|code| !matches!(code, ErrorCode::Duplicate | ErrorCode::NoKey));
        let code = decisive.unwrap_or_else(|| self.outcome(call.start));
        if code != ErrorCode::OutOfBounds {
            return CallVerdict { code, position: call.start, limit: None };
        }
        let position = call.clone().find(|position| self.lacks_room(*position)).unwrap_or(call.start);
        CallVerdict { code, position, limit: Some(Limit::of(update, self.limit_at(position))) }
    }

    /// The sum of the holds of the key at a position of the request. An increment that has neither an id nor a maximum
    /// reports 0.
    #[must_use]
    pub fn held(&self, position: usize) -> i64 {
        self.held.get(position).copied().unwrap_or(0)
    }

    /// The outcome of the conditional operation at a position of the request. `None` if its part was refused:
    /// [`IncrementReply::outcome`] says why.
    #[must_use]
    pub fn operation(&self, position: usize) -> Option<Outcome> {
        self.operations.get(position).copied().flatten()
    }

    /// The outcome of the increment at a position of the request. A code of a newer version becomes `Unknown`, because
    /// it may mean that something was applied.
    #[must_use]
    pub fn outcome(&self, position: usize) -> ErrorCode {
        match self.outcomes.get(position) {
            Some(&number) => ErrorCode::from_u8(number).unwrap_or(ErrorCode::Unknown),
            None => ErrorCode::Ok,
        }
    }

    /// For each increment, in the order of the request: the index of the log entry that applied it.
    #[must_use]
    pub fn applied_indexes(&self) -> Vec<Index> {
        let by_part = self.parts.iter().flat_map(|part| std::iter::repeat_n(part.applied_index, part.keys as usize));
        let mut indexes = vec![Index(0); self.len()];
        for (nth, index) in by_part.enumerate() {
            if let Some(slot) = indexes.get_mut(self.order.get(nth).map_or(nth, |position| *position as usize)) {
                *slot = index;
            }
        }
        indexes
    }

    /// Number of increments in the reply.
    #[must_use]
    pub fn len(&self) -> usize {
        self.parts.iter().map(|part| part.keys as usize).sum()
    }

    /// Whether the reply has no increments. Never true in a reply to a request.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// The reply to a batch of keys to read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GetReply {
    /// As in [`IncrementReply`].
    pub parts: Vec<Part>,
    /// As in [`IncrementReply`].
    pub order: Vec<u32>,
    /// One for each key, in the order of the request; 0 if the key does not exist.
    pub counts: Vec<i64>,
    /// One for each key: 1 if it exists, else 0.
    pub found: Vec<u8>,
    /// For local reads: how old the state may be that was read. This is the longest time since any of the replicas had
    /// applied everything that was committed; `u64::MAX` if one cannot tell. For linearizable reads: 0.
    pub age_micros: u64,
    /// When the period that was read began. `None` without periods.
    pub period: Option<UnixSeconds>,
    /// The cluster's time when the request arrived. `None` without periods.
    pub time: Option<UnixSeconds>,
    /// The deadline of each key. Empty if no key has one.
    pub deadlines: Vec<Option<UnixMillis>>,
    /// The milliseconds until each of these deadlines, at least 1; 0 for a key without a deadline.
    pub millis_left: Vec<u64>,
    /// Only after a series or a lookup. Boxed, because every call moves its reply several times.
    pub extra: Option<Box<ExtraColumns>>,
}

/// What a series or a lookup adds to a [`GetReply`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExtraColumns {
    /// When each of the earlier periods of a series began, newest first. There may be fewer than were asked for.
    pub earlier_periods: Vec<UnixSeconds>,
    /// For each of these periods, the count of each key; 0 if the key does not exist.
    pub earlier_counts: Vec<i64>,
    /// After a lookup: the sum of each key's holds. Otherwise empty.
    pub held: Vec<i64>,
    /// After a lookup: the state of each key's event id. Otherwise empty.
    pub states: Vec<IdState>,
    /// After a lookup in the current period of a metered namespace: each key's limit, or `i64::MAX` if it has none.
    /// Otherwise empty.
    pub limits: Vec<i64>,
}

impl GetReply {
    /// The columns of a series or a lookup. After other reads, they are empty.
    #[must_use]
    pub fn extra(&self) -> &ExtraColumns {
        static EMPTY: ExtraColumns = ExtraColumns {
            earlier_periods: Vec::new(),
            earlier_counts: Vec::new(),
            held: Vec::new(),
            states: Vec::new(),
            limits: Vec::new(),
        };
        self.extra.as_deref().unwrap_or(&EMPTY)
    }

    /// After a lookup: the held amount and the state of the id at a position of the request.
    #[must_use]
    pub fn lookup(&self, position: usize) -> Option<(i64, IdState)> {
        let extra = self.extra.as_deref()?;
        Some((*extra.held.get(position)?, *extra.states.get(position)?))
    }

    /// The earlier periods of a series, newest first: the start of each, and the count of each key in it.
    pub fn earlier(&self) -> impl Iterator<Item = (UnixSeconds, &[i64])> {
        let ExtraColumns { earlier_periods, earlier_counts, .. } = self.extra();
        earlier_periods.iter().copied().zip(earlier_counts.chunks_exact(self.counts.len().max(1)))
    }

    /// The deadline of the key at a position of the request, if it has one.
    #[must_use]
    pub fn deadline(&self, position: usize) -> Option<UnixMillis> {
        self.deadlines.get(position).copied().flatten()
    }

    /// The milliseconds until the key at a position of the request expires, if it has a deadline.
    #[must_use]
    pub fn time_left(&self, position: usize) -> Option<u64> {
        self.millis_left.get(position).copied().filter(|millis| *millis > 0)
    }

    /// The counts; `None` for a key that does not exist.
    #[must_use]
    pub fn to_vec(&self) -> Vec<Option<i64>> {
        self.counts.iter().zip(&self.found).map(|(&count, &found)| (found == 1).then_some(count)).collect()
    }
}

/// The highest counts, highest first, equal counts in ascending byte order of the key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopKReply {
    /// The index at which each shard was read, and how many of the keys are in it. Empty if the request has declined
    /// the list.
    pub parts: Vec<Part>,
    /// The keys.
    pub keys: PackedKeys,
    /// One for each key.
    pub counts: Vec<i64>,
    /// As in [`GetReply`].
    pub age_micros: u64,
    /// All keys of the cluster. For a window, the sum is that by which the counts changed.
    pub totals: Totals,
    /// If the reply is about a window of time: the counts are then by how much the keys rose.
    pub window: Option<TopWindow>,
    /// As in [`GetReply`].
    pub period: Option<UnixSeconds>,
    /// How many of the keys in `totals` have a deadline.
    pub expiring: u64,
}

/// The reply to the takeover of a named session: its earlier holders are refused from now on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AttachReply {
    /// For each shard, the log entry from which on it refuses them.
    pub parts: Vec<Part>,
    /// Acknowledged up to: an earlier holder had the replies to all requests up to this number.
    pub floor: Sequence,
    /// The highest request number that any shard has decided. No later request of an earlier holder will be applied.
    pub reached: Sequence,
    /// The digest that was sent with the request of that number, if it was applied; else 0.
    pub input_digest: u64,
    /// The highest request number that was resolved as not applied and whose result no client has acknowledged; 0 if
    /// there is none.
    pub fenced: Sequence,
}

/// Names of sessions, in byte order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionList {
    /// The names.
    pub names: Vec<NamedSession>,
    /// Whether the list is complete: there are no more names after these.
    pub last: bool,
    /// Open sessions of the cluster, with or without a name.
    pub open: u64,
    /// How many open sessions the cluster has room for.
    pub open_max: u64,
}

/// The outcome of a request in one shard. The numbers are those of `schema/client.fbs`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum Resolution {
    /// It was applied.
    Applied = 0,
    /// It was not applied, and never will be.
    Fenced = 1,
    /// The client has acknowledged the reply to this request, so the shard has forgotten the outcome.
    #[default]
    Forgotten = 2,
}

/// The outcome of a request in one shard, with details.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResolvedPart {
    /// The shard.
    pub shard: ShardId,
    /// The outcome.
    pub resolution: Resolution,
    /// Index of the log entry that applied or fenced the request; 0 if the outcome is forgotten.
    pub applied_index: Index,
    /// If applied: position of its first increment in the entry.
    pub first_position: u32,
    /// If applied: the number of its increments.
    pub increments: u32,
    /// How many of them were refused because the count would overflow.
    pub overflowed: u32,
}

/// The reply to `Resolve`. The outcome is final: no copy of the request can change it in these shards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResolveReply {
    /// One for each shard that was asked.
    pub parts: Vec<ResolvedPart>,
}

/// A server's first frame.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Welcome {
    /// The protocol version chosen for this connection.
    pub protocol: u16,
    /// The server's release, as text.
    pub server_version: String,
    /// The cluster.
    pub cluster_id: ClusterId,
    /// The node that replies.
    pub node: NodeId,
    /// Seed of [`KeyHash::of`], for clients that send requests to the leader themselves.
    pub routing_seed: u64,
    /// Version of the cluster map; grows with each change.
    pub map_epoch: u64,
    /// Addresses of the stores.
    pub stores: Vec<StoreAddress>,
    /// The shards, sorted by the start of their ranges.
    pub shards: Vec<ShardRange>,
}

/// A piece of a scan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanReply {
    /// The shard.
    pub shard: ShardId,
    /// The index at which the scan began.
    pub applied_index: Index,
    /// Identifies this snapshot of the shard. The client sends it with the request for the next piece.
    pub cursor: u64,
    /// Number of keys in the shard at that index.
    pub keys_total: u64,
    /// Whether this is the last piece.
    pub last: bool,
    /// The keys, in no particular order.
    pub keys: PackedKeys,
    /// Their counts.
    pub counts: Vec<i64>,
    /// The deadline of each key. Empty if no key has one.
    pub deadlines: Vec<Option<UnixMillis>>,
}

/// The result of `dkc cluster finalize`: whether the cluster's format level was raised.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FinalizeReply {
    /// The level to which it is to be raised.
    pub level: FormatLevel,
    /// Whether the cluster has this level now.
    pub is_raised: bool,
    /// The state of each node.
    pub nodes: Vec<NodeReadiness>,
}

/// Whether one node is ready for a higher format level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeReadiness {
    /// The node.
    pub node: NodeId,
    /// Its state.
    pub readiness: Readiness,
}

/// How far a node is in getting ready for a higher format level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Readiness {
    /// It has saved that no older version may start there.
    Ready = 0,
    /// It is saving that.
    Writing = 1,
    /// It runs an older version, which does not know the level.
    OlderProgram = 2,
    /// It has not replied, or not in a way that this version knows.
    Silent = 3,
}

/// Decodes the payload of a reply frame.
///
/// # Errors
/// The kind is not a reply that this version knows, or the payload breaks a rule or a limit.
pub fn decode_reply(kind: u8, payload: &[u8]) -> Result<Reply, PayloadError> {
    if payload.len() > REPLY_BYTES_MAX {
        return Err(PayloadError::too_large("bytes of a reply", payload.len(), REPLY_BYTES_MAX));
    }

    // The second argument of `root` is how many tables the payload may have.
    match FrameKind::from_u8(kind) {
        Some(FrameKind::Welcome) => decode_welcome(root(payload, CLUSTER_STORES_MAX + 1)?).map(Reply::Welcome),
        Some(FrameKind::IncrementReply) => decode_increment(root(payload, 1)?).map(Reply::Increment),
        Some(FrameKind::GetReply) => decode_get(root(payload, 1)?).map(Reply::Get),
        Some(FrameKind::TopKReply) => decode_top_k(root(payload, 1)?).map(Reply::TopK),

        // Status and administration.
        Some(FrameKind::NamespacesReply) => {
            namespaces::decode_reply(root(payload, NAMESPACES_MAX + 1)?).map(Reply::Namespaces)
        }
        Some(FrameKind::FinalizeReply) => Ok(Reply::Finalize(decode_finalize(root(payload, 1)?))),
        Some(FrameKind::StatusReply) => decode_status(root(payload, FLATBUFFER_TABLES_MAX)?).map(Reply::Status),
        // A table for each node, the settings, and the reply itself.
        Some(FrameKind::ClusterStatusReply) => {
            cluster::decode_status(root(payload, NODES_MAX + 2)?).map(Reply::ClusterStatus)
        }
        Some(FrameKind::ChangeClusterReply) => {
            let table: fb::ChangeClusterReply<'_> = root(payload, 1)?;
            Ok(Reply::ChangeCluster(NodeNumber(table.node())))
        }
        Some(FrameKind::PlanClusterReply) => ClusterPlan::decode(payload).map(Reply::PlanCluster),
        Some(FrameKind::CallReply) => Ok(Reply::Call(payload.to_vec())),

        // Sessions.
        Some(FrameKind::OpenSessionReply) => decode_opened(root(payload, 1)?),
        Some(FrameKind::AttachSessionReply) => {
            let table: fb::AttachSessionReply<'_> = root(payload, 1)?;
            let (parts, _) = parts(table.parts(), 0)?;
            Ok(Reply::AttachSession(AttachReply {
                parts,
                floor: Sequence(table.floor()),
                reached: Sequence(table.reached()),
                input_digest: table.input_digest(),
                fenced: Sequence(table.fenced()),
            }))
        }
        Some(FrameKind::ListSessionsReply) => decode_sessions(root(payload, 1)?).map(Reply::ListSessions),
        Some(FrameKind::ForgetSessionReply) => {
            let table: fb::ForgetSessionReply<'_> = root(payload, 1)?;
            Ok(Reply::ForgetSession { was_known: table.was_known(), version: NameVersion(table.version()) })
        }
        Some(FrameKind::CloseSessionReply) => {
            root::<fb::CloseSessionReply<'_>>(payload, 1).map(|_| Reply::CloseSession)
        }
        Some(FrameKind::ResolveReply) => decode_resolved(root(payload, 1)?),

        Some(FrameKind::ScanReply) => decode_scan(root(payload, 1)?).map(Reply::Scan),
        Some(FrameKind::Error) => decode_error(root(payload, 1)?),
        _ => Err(PayloadError {
            code: ErrorCode::Unsupported,
            text: format!("frame kind {kind} is not a reply this client knows"),
        }),
    }
}

fn decode_sessions(table: fb::ListSessionsReply<'_>) -> Result<SessionList, PayloadError> {
    let names = owned_keys(table.names(), table.name_ends(), SESSIONS_LISTED_MAX)?;
    let progresses = elements(table.progresses());
    let states = table.states().bytes();
    let ages = elements(table.ages_micros());
    for (column, length) in [("progresses", progresses.len()), ("states", states.len()), ("ages_micros", ages.len())] {
        expect_length(column, length, names.len())?;
    }
    let one = |(place, name): (usize, &[u8])| NamedSession {
        name: name.to_vec(),
        progress: Sequence(u64::from_le_bytes(progresses[place])),
        state: NamedState::from_u8(states[place]),
        age_micros: u64::from_le_bytes(ages[place]),
    };
    let names = names.iter().enumerate().map(one).collect();
    Ok(SessionList { names, last: table.last(), open: table.open(), open_max: table.open_max() })
}

/// Whether an outcome travels as `Refused`, with its exact code in the column `causes`.
pub(super) fn is_cause(outcome: u8) -> bool {
    (ErrorCode::OmitsGroup as usize..ErrorCode::COUNT).contains(&outcome.into())
}

fn decode_increment(table: fb::IncrementReply<'_>) -> Result<IncrementReply, PayloadError> {
    let (parts, keys) = parts(table.parts(), BATCH_KEYS_MAX)?;
    let mut reply = IncrementReply {
        order: order(table.order(), &parts, keys)?,
        operations: decode_outcomes(table.operations(), keys)?,
        parts,
        outcomes: table.outcomes().map(|vector| vector.bytes().to_vec()).unwrap_or_default(),
        values: table.values().map(integers).unwrap_or_default(),
        capped_counts: table.capped_counts().map(integers).unwrap_or_default(),
        held: table.held().map(integers).unwrap_or_default(),
        key_limits: table.maxima().zip(table.lacks_room()).map(|(maxima, lacks_room)| {
            Box::new(KeyLimits { maxima: integers(maxima), lacks_room: lacks_room.bytes().to_vec() })
        }),
        limit: Some(Limit::of_numbers([table.minimum(), table.maximum(), table.resets_at() as i64]))
            .filter(|limit| limit.bounds != Bounds::NONE),
    };
    if !reply.outcomes.is_empty() {
        expect_length("outcomes", reply.outcomes.len(), keys)?;
        let causes = reply.outcomes.iter_mut().zip(table.causes().unwrap_or_default());
        causes.filter(|(_, cause)| is_cause(*cause)).for_each(|(outcome, cause)| *outcome = cause);
    }
    if !reply.values.is_empty() {
        expect_length("values", reply.values.len(), keys)?;
    }
    if !reply.held.is_empty() {
        expect_length("held", reply.held.len(), keys)?;
    }
    if let Some(limits) = &reply.key_limits {
        expect_length("maxima", limits.maxima.len(), keys)?;
        expect_length("lacks_room", limits.lacks_room.len(), keys)?;
    }
    if !reply.capped_counts.is_empty() {
        expect_length("capped_counts", reply.capped_counts.len(), keys)?;
    }
    Ok(reply)
}

fn decode_get(table: fb::GetReply<'_>) -> Result<GetReply, PayloadError> {
    let (parts, keys) = parts(table.parts(), BATCH_KEYS_MAX)?;
    let order = order(table.order(), &parts, keys)?;
    let found = table.found().bytes();
    expect_length("counts", table.counts().len(), keys)?;
    expect_length("found", found.len(), keys)?;
    if found.iter().any(|&byte| byte > 1) {
        return Err(PayloadError::malformed("an element of `found` is neither 0 nor 1"));
    }

    let counts = integers(table.counts());
    let found = found.to_vec();
    let age_micros = table.age_micros();
    let deadlines = deadlines(table.deadlines(), keys)?;
    let millis_left: Vec<u64> = table.millis_left().map_or(Vec::new(), |column| column.iter().collect());
    expect_length("millis_left", millis_left.len(), deadlines.len())?;
    let period = time(table.period());
    let time = time(table.time());
    let extra = decode_extra(table, keys)?;
    Ok(GetReply { parts, order, counts, found, age_micros, period, time, deadlines, millis_left, extra })
}

fn decode_extra(table: fb::GetReply<'_>, keys: usize) -> Result<Option<Box<ExtraColumns>>, PayloadError> {
    let earlier_periods: Vec<_> = table.earlier_periods().unwrap_or_default().iter().map(UnixSeconds).collect();
    let earlier_counts = table.earlier_counts().map_or(Vec::new(), integers);
    expect_length("earlier_counts", earlier_counts.len(), earlier_periods.len().saturating_mul(keys))?;

    let held = table.held().map(integers).unwrap_or_default();
    let states = table.states().unwrap_or_default().iter();
    let states: Vec<IdState> = states.map(|state| IdState::of_number(state).unwrap_or_default()).collect();
    expect_length("held", held.len(), if states.is_empty() { 0 } else { keys })?;
    expect_length("states", states.len(), held.len())?;
    let is_plain = earlier_periods.is_empty() && states.is_empty();
    let limits = table.limits().map(integers).unwrap_or_default();
    expect_length("limits", limits.len(), if limits.is_empty() { 0 } else { held.len() })?;
    Ok((!is_plain).then(|| Box::new(ExtraColumns { earlier_periods, earlier_counts, held, states, limits })))
}

fn time(seconds: u64) -> Option<UnixSeconds> {
    (seconds > 0).then_some(UnixSeconds(seconds))
}

fn decode_top_k(table: fb::TopKReply<'_>) -> Result<TopKReply, PayloadError> {
    let (parts, count) = parts(table.parts(), TOP_KEYS_MAX)?;
    let keys = owned_keys(table.keys(), table.key_ends(), TOP_KEYS_MAX)?;
    // The request may have declined the parts.
    let count = if parts.is_empty() { keys.len() } else { count };
    expect_length("keys", keys.len(), count)?;
    expect_length("counts", table.counts().len(), count)?;

    let totals = table.totals().ok_or_else(|| PayloadError::malformed("the totals of a TopK are missing"))?;
    let totals = Totals::of_words(totals.keys(), (totals.sum_low(), totals.sum_high()));
    let window = match table.errors() {
        None => None,
        Some(errors) => {
            expect_length("errors", errors.len(), count)?;
            let since = UnixSeconds(table.since());
            let unlisted_max = table.unlisted_max();
            Some(TopWindow { since, errors: errors.iter().collect(), unlisted_max })
        }
    };

    let age_micros = table.age_micros();
    let period = time(table.period());
    Ok(TopKReply {
        parts,
        keys,
        counts: integers(table.counts()),
        age_micros,
        totals,
        window,
        period,
        expiring: table.expiring(),
    })
}

fn decode_scan(table: fb::ScanReply<'_>) -> Result<ScanReply, PayloadError> {
    let keys = owned_keys(table.keys(), table.key_ends(), SCAN_PIECE_KEYS_MAX)?;
    expect_length("counts", table.counts().len(), keys.len())?;
    Ok(ScanReply {
        shard: ShardId(table.shard()),
        applied_index: Index(table.applied_index()),
        cursor: table.cursor(),
        keys_total: table.keys_total(),
        last: table.last(),
        deadlines: deadlines(table.deadlines(), keys.len())?,
        keys,
        counts: integers(table.counts()),
    })
}

/// Decodes the reply to `Hello`, with the addresses of the stores and the map of the shards.
fn decode_welcome(table: fb::Welcome<'_>) -> Result<Welcome, PayloadError> {
    let stores = table.stores().unwrap_or_default().iter().map(|store| StoreAddress {
        node: NodeId(store.node()),
        store: StoreId(store.store()),
        address: store.address().to_owned(),
    });

    let ranges = table.shards().unwrap_or_default();
    if ranges.len() > SHARDS_MAX {
        return Err(PayloadError::too_large("shards of a map", ranges.len(), SHARDS_MAX));
    }
    let shards = ranges.iter().map(|range| ShardRange {
        start: KeyHash(range.start()),
        shard: ShardId(range.shard()),
        node: NodeId(range.node()),
        store: StoreId(range.store()),
    });
    let shards: Vec<ShardRange> = shards.collect();
    // Only the start of a range is sent. It ends where the next one starts.
    let covering = shards.first().is_none_or(|first| first.start == KeyHash(0));
    if !covering || !shards.is_sorted_by(|a, b| a.start < b.start) {
        return Err(PayloadError::malformed("the shards' ranges do not cover all hashes in ascending order"));
    }

    Ok(Welcome {
        protocol: table.protocol(),
        server_version: table.server_version().unwrap_or_default().to_owned(),
        cluster_id: cluster_id(table.cluster_id())?,
        node: NodeId(table.node()),
        routing_seed: table.routing_seed(),
        map_epoch: table.map_epoch(),
        stores: stores.collect(),
        shards,
    })
}

fn decode_finalize(table: fb::FinalizeReply<'_>) -> FinalizeReply {
    let known = [Readiness::Ready, Readiness::Writing, Readiness::OlderProgram];
    let readiness = |said: u8| known.into_iter().find(|one| *one as u8 == said).unwrap_or(Readiness::Silent);
    let node =
        |one: &fb::NodeReadiness| NodeReadiness { node: NodeId(one.node()), readiness: readiness(one.readiness()) };
    FinalizeReply {
        level: FormatLevel(table.level()),
        is_raised: table.is_raised(),
        nodes: table.nodes().iter().map(node).collect(),
    }
}

fn decode_opened(table: fb::OpenSessionReply<'_>) -> Result<Reply, PayloadError> {
    let input = InputProgress { digest: table.input_digest(), is_complete: table.input_complete() };
    let input = table.tracks_input().then_some(input);
    let credentials = match input.is_some_and(|input| input.is_complete) && table.session() == 0 {
        // The input is complete: no session was opened, so there are no credentials.
        true => Credentials::default(),
        false => credentials(table.session(), table.epoch(), table.token_low(), table.token_high())?,
    };
    Ok(Reply::OpenSession(Opened {
        credentials,
        input,
        age_micros_max: table.age_micros_max(),
        progress: Sequence(table.progress()),
        resumed: table.resumed(),
    }))
}

fn decode_resolved(table: fb::ResolveReply<'_>) -> Result<Reply, PayloadError> {
    let vector = table.parts();
    if vector.len() > SHARDS_MAX {
        return Err(PayloadError::too_large("parts of a reply", vector.len(), SHARDS_MAX));
    }
    let part = |part: &fb::ResolvedPart| {
        let resolution = match part.resolution() {
            0 => Resolution::Applied,
            1 => Resolution::Fenced,
            2 => Resolution::Forgotten,
            other => return Err(PayloadError::malformed(format!("unknown resolution {other}"))),
        };
        Ok(ResolvedPart {
            shard: ShardId(part.shard()),
            resolution,
            applied_index: Index(part.applied_index()),
            first_position: part.first_position(),
            increments: part.increments(),
            overflowed: part.overflowed(),
        })
    };
    let parts = vector.iter().map(part).collect::<Result<_, _>>()?;
    Ok(Reply::Resolve(ResolveReply { parts }))
}

fn decode_error(table: fb::ErrorReply<'_>) -> Result<Reply, PayloadError> {
    let code = ErrorCode::from_u8(table.code().0).unwrap_or(ErrorCode::Unknown);
    if code == ErrorCode::Ok {
        return Err(PayloadError::malformed("an error reply has the code Ok"));
    }
    let text = table.text().unwrap_or_default();
    if text.len() > ERROR_TEXT_BYTES_MAX {
        return Err(PayloadError::too_large("bytes of an error's text", text.len(), ERROR_TEXT_BYTES_MAX));
    }
    Ok(Reply::Error { code, text: printable(text) })
}

/// A server's message without control characters, because applications print it to terminals and logs.
pub(super) fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

/// The parts, and the total number of their keys.
fn parts(vector: Vector<'_, fb::Part>, keys_max: usize) -> Result<(Vec<Part>, usize), PayloadError> {
    if vector.len() > SHARDS_MAX {
        return Err(PayloadError::too_large("parts of a reply", vector.len(), SHARDS_MAX));
    }
    let part = |part: &fb::Part| Part {
        shard: ShardId(part.shard()),
        keys: part.keys(),
        applied_index: Index(part.applied_index()),
        first_position: part.first_position(),
    };
    let parts: Vec<Part> = vector.iter().map(part).collect();
    // At most SHARDS_MAX summands of 32 bits: no overflow.
    let keys = parts.iter().map(|part| u64::from(part.keys)).sum::<u64>() as usize;
    if keys > keys_max {
        return Err(PayloadError::too_large("keys of a reply", keys, keys_max));
    }
    Ok((parts, keys))
}

/// Checks and returns the order: every position of the request once, ascending within a part. Absent if there is only
/// one part.
fn order(vector: Option<Vector<'_, u32>>, parts: &[Part], keys: usize) -> Result<Vec<u32>, PayloadError> {
    let order: Vec<u32> = match vector {
        Some(vector) => elements(vector).iter().map(|&place| u32::from_le_bytes(place)).collect(),
        None => Vec::new(),
    };
    if order.is_empty() && parts.len() <= 1 {
        return Ok(order);
    }

    expect_length("order", order.len(), keys)?;
    let mut seen = vec![false; keys];
    for &place in &order {
        match seen.get_mut(place as usize) {
            Some(seen) if !*seen => *seen = true,
            _ => return Err(PayloadError::malformed("the order of a reply is not a permutation")),
        }
    }

    let mut rest = order.as_slice();
    for part in parts {
        let (places, after) = rest.split_at(part.keys as usize);
        if !places.is_sorted() {
            return Err(PayloadError::malformed("the order of a reply is not ascending within a part"));
        }
        rest = after;
    }
    Ok(order)
}
