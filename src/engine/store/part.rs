//! Parts: what a gateway asks of single shards, and their answers.
//!
//! The gateway of the store that receives a client's request splits it by shard. Each part travels to a store with a
//! replica of the shard, through memory within a node and over a link between nodes. The answer comes back with the
//! ticket of the part. Parts own their bytes, so they may cross threads.
//!
//! A replica that cannot answer because another one leads *redirects* the part: it sends it back with everything it
//! knows about the leader and the members. Nothing of the part was proposed, so the gateway can safely ask there.
//! A part for a shard that was split comes back in the same way.

pub(crate) mod results;

use std::sync::Arc;

use crate::sessions::registry::Registered;
use crate::sessions::window::{Attachment, RequestOutcome};
use crate::store::command::level_of_part;
use dkc_cluster::namespaces::Namespaces;
use dkc_types::cluster::{ClusterChange, ClusterStatus};
use dkc_types::consistency::ReadConsistency;
use dkc_types::error::ErrorCode;
use dkc_types::event::EventDigest;
use dkc_types::ids::{
    FormatLevel, Index, NameVersion, NodeNumber, OpeningId, Revision, Sequence, SessionEpoch, SessionId, ShardId,
    StoreId, UnixMillis, UnixSeconds,
};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{PART_WAIT_MICROS_MAX, STORE_REQUESTS_MAX, STORES_MAX};
use dkc_types::location::StoreLocation;
use dkc_types::namespace::{Limit, NamespaceList, PartScope};
use dkc_types::ranking::{PrefixRows, RankQuery, RankWindow, TieOrder, Wanted};
use dkc_types::session::{InputProgress, RequestSeq};
use dkc_types::status::StoreStatus;
use dkc_types::totals::{TopWindow, Totals};
use dkc_types::viewer::Viewer;
use dkc_wire::calls::AnyControl;
use dkc_wire::calls::rankings::RankingList;
use dkc_wire::client::{ScanReply, ScanRequest, SessionList};
use dkc_wire::spec::{Route, Spec};

/// Where an answer belongs: the gateway of `origin`, its pending request in `slot`, the request's `part`. `generation`
/// tells a reused slot from its earlier uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket {
    /// The store whose gateway waits.
    pub origin: StoreLocation,
    /// The request's slot in that gateway.
    pub slot: u32,
    /// Counts the uses of the slot. It starts at a random number, so that answers to a process that has died mean
    /// nothing to its successor.
    pub generation: u64,
    /// Number of the part within its request.
    pub part: u16,
}

impl Ticket {
    /// A gateway's own slots are below this number. In the ticket of a forwarded part, the higher bits of the slot name
    /// the store of the first gateway.
    pub const SLOTS: u32 = 1 << 20;
    /// The slot of a part whose answer nobody waits for. No request has it.
    pub const UNAWAITED_SLOT: u32 = Ticket::SLOTS - 1;
    /// The slot of a gateway's lookups. No request has it.
    pub const LOOKUP_SLOT: u32 = Ticket::SLOTS - 2;
    /// The slot of a gateway's probes of hung shards. No request has it.
    pub const PROBE_SLOT: u32 = Ticket::SLOTS - 3;

    /// The ticket under which another store of the node forwards this part.
    #[must_use]
    pub fn forwarded_by(self, forwarder: StoreId) -> Ticket {
        let slot = (u32::from(self.origin.store.0) + 1) * Ticket::SLOTS + self.slot;
        Ticket { origin: StoreLocation { store: forwarder, ..self.origin }, slot, ..self }
    }

    /// The ticket of the first gateway, if the part was forwarded.
    #[inline]
    #[must_use]
    pub fn first_ticket(self) -> Option<Ticket> {
        let store = StoreId((self.slot / Ticket::SLOTS).checked_sub(1)? as u16);
        Some(Ticket { origin: StoreLocation { store, ..self.origin }, slot: self.slot % Ticket::SLOTS, ..self })
    }
}

const _: () = assert!(2 * STORE_REQUESTS_MAX < Ticket::SLOTS as usize);
const _: () = assert!(STORES_MAX < (u32::MAX / Ticket::SLOTS) as usize);

/// What is asked of one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartRequest {
    /// Where the answer goes.
    pub ticket: Ticket,
    /// The shard asked.
    pub shard: ShardId,
    /// What it is asked.
    pub body: PartBody,
    /// The class of its request.
    pub class: RequestClass,
}

/// The class of a request. Its gateway decides it (`gateway/classes.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestClass {
    /// It waits behind little other work.
    Light,
    /// It gets the throughput that light requests leave, and at least a minimum share.
    Bulk {
        /// How long a store may hold the part. After that the store refuses it, unless it is proposed, or is a read
        /// that has begun.
        wait_micros: u32,
    },
}

impl PartRequest {
    /// A bulk part, until its gateway gives it the class of its request.
    #[inline]
    #[must_use]
    pub fn new(ticket: Ticket, shard: ShardId, body: PartBody) -> PartRequest {
        PartRequest { ticket, shard, body, class: RequestClass::Bulk { wait_micros: PART_WAIT_MICROS_MAX as u32 } }
    }

    /// About how much memory it takes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let content_bytes = match self.body.unscoped() {
            PartBody::Increment { encoded, .. } => encoded.len(),
            PartBody::Get { keys, earlier, .. } => keys.size_bytes() + size_of_val(&**earlier),
            PartBody::Lookup { keys, digests } => keys.size_bytes() + size_of_val(&**digests),
            PartBody::Rankings(list) => list.queries.iter().map(|(_, wanted)| wanted.bytes()).sum(),
            _ => 0,
        };
        size_of::<PartRequest>() + content_bytes
    }
}

/// The question of a [`PartRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PartBody {
    /// Add deltas to keys, or apply conditional operations, in order.
    Increment {
        /// Number of increments.
        count: u32,
        /// The part in the log's encoding (`store::command`).
        encoded: Vec<u8>,
        /// Whether the new counts are wanted.
        want_values: bool,
        /// The number of the request, if it is one of a session. `encoded` has it too.
        stamp: Option<RequestSeq>,
    },
    /// Take over a session: refuse its earlier holders from now on.
    Attach {
        /// The session.
        session: SessionId,
        /// Its holder's epoch.
        epoch: SessionEpoch,
    },
    /// Say what became of a request. If it has not been applied by now, it never will be.
    Resolve(RequestSeq),
    /// Open a session. Asked of the meta shard.
    OpenSession {
        /// Its name; empty: none.
        name: Vec<u8>,
        /// Identifies this opening among retries, if the session has a name.
        opening: OpeningId,
        /// Whether its client tracks the input.
        tracks_input: bool,
    },
    /// Close a session. Asked of the meta shard.
    CloseSession {
        /// The session.
        session: SessionId,
        /// Its holder's epoch.
        epoch: SessionEpoch,
        /// The client has had all answers up to this request.
        progress: Sequence,
        /// The input up to that request, if the session tracks it.
        input: Option<InputProgress>,
    },
    /// Forget the name of a session, and end the session. Asked of the meta shard.
    ForgetSession {
        /// The name.
        name: Vec<u8>,
        /// The version that the name must still have; 0: only ask for it.
        version: NameVersion,
    },
    /// List the names of sessions. Asked of the meta shard.
    ListSessions {
        /// Names after this name.
        after: Vec<u8>,
        /// At most this many.
        limit: u32,
    },
    /// Read counts.
    Get {
        /// Keys to read.
        keys: PackedKeys,
        /// The read consistency.
        reading: ReadConsistency,
        /// For a series: the numbers of earlier periods to read as well, descending.
        earlier: Box<[u64]>,
    },
    /// A linearizable read of counts, held amounts and event ids. Its [`PartResult::Counts`] has three numbers for each
    /// key: all counts, then all held amounts, then the [`IdState`](dkc_types::reservation::IdState) of each id.
    /// In a metered namespace, each key's limit follows, or `None` if the shard does not know the namespace yet.
    Lookup {
        /// Keys to read.
        keys: PackedKeys,
        /// The digest of each key and its id. A key without an id has zeros.
        digests: Box<[EventDigest]>,
    },
    /// The shard's `k` highest counts.
    TopK {
        /// How many. 0 is a size read: its totals may include due keys.
        k: u32,
        /// The read consistency.
        reading: ReadConsistency,
        /// With a floor, the read waits only for those of its `k` keys that are due and have at least this count. Other
        /// due keys are left out, but are in the totals.
        floor: Option<i64>,
        /// The order of equal counts. It also decides which keys of a tie are among the `k`.
        ties: TieOrder,
    },
    /// The shard's `k` keys whose counts rose most.
    TopRecent {
        /// How many.
        k: u32,
        /// Since when: the beginning of a minute, an hour or a day.
        from: UnixSeconds,
        /// The read consistency.
        reading: ReadConsistency,
    },
    /// A piece of a scan of the keys with a prefix.
    Scan(ScanRequest, Vec<u8>),
    /// A read by rank.
    Rank(Box<RankQuery>),
    /// Reads of the rankings of any tables.
    Rankings(Arc<ShardQueries>),
    /// All keys with a prefix, in one reply.
    Prefix {
        /// The prefix.
        prefix: Vec<u8>,
        /// The reply has no rows if they would take more, by [`PrefixRows::row_bytes`].
        bytes_max: u32,
    },
    /// A read of other counters than those of the default namespace.
    Scoped(PartScope, Box<PartBody>),
    /// Read the namespaces. Asked of the meta shard.
    ListNamespaces {
        /// The revision that the gateway has. Unless that is 0 or outdated, the answer is
        /// [`PartResult::NamespacesLearned`].
        known: Revision,
    },
    /// Take note of which namespaces exist, and delete the keys of the others.
    LearnNamespaces(NamespaceList),
    /// The status of the whole store, whatever the shard.
    Status(Viewer),
    /// Say which level the node has adopted, if its program knows this one. The shard does not matter.
    AskLevel(FormatLevel),
    /// Record that no program below this level may start on the node. The answer is the level that is on record. The
    /// shard does not matter.
    AdoptLevel(FormatLevel),
    /// Raise the cluster's format level. Asked of the meta shard, once all nodes have adopted that level.
    RaiseLevel(FormatLevel),
    /// Describe the cluster. Asked of the meta shard's leader, like the next one.
    DescribeCluster,
    /// Change the cluster.
    ChangeCluster(ClusterChange),
    /// A control request, as the client has sent it (`store/calls.rs`).
    Call(Arc<AnyControl>),
}

/// Queries that a shard answers in their order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardQueries {
    /// The order of equal counts.
    pub ties: TieOrder,
    /// The counters of each query, and its question.
    pub queries: Vec<(PartScope, Wanted)>,
}

/// Who answers a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The store that it is sent to, whatever the shard. It is never redirected.
    Store,
    /// The meta shard.
    Meta,
    /// The leader of the meta shard, from its memory.
    Controller,
    /// A counting shard.
    Counting,
}

/// What stores and links need to know about a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartSpec {
    /// Who answers it.
    pub target: Target,
    /// The lowest format level at which every node can read it.
    pub level: FormatLevel,
    /// Whether it changes nothing.
    pub is_read: bool,
}

impl PartSpec {
    #[cold]
    fn of_call(call: &AnyControl) -> PartSpec {
        let Spec { route, level, is_read, .. } = call.spec();
        let target = match route {
            Route::Gateway | Route::Store | Route::OwnStores | Route::AllNodes => Target::Store,
            Route::Meta | Route::MetaThenAllStores | Route::Shard(ShardId::META) => Target::Meta,
            Route::Controller => Target::Controller,
            Route::Keys | Route::Owner(_) | Route::Shard(_) | Route::AllShards => Target::Counting,
        };
        PartSpec { target, level, is_read }
    }
}

impl PartBody {
    /// A read of keys in one period.
    #[must_use]
    pub fn get(keys: PackedKeys, reading: ReadConsistency) -> PartBody {
        PartBody::Get { keys, reading, earlier: Box::default() }
    }

    /// This read of counters that need not be those of the default namespace.
    #[must_use]
    pub fn within(self, scope: PartScope) -> PartBody {
        if scope.is_default() { self } else { PartBody::Scoped(scope, Box::new(self)) }
    }

    /// Which counters it reads, and what it asks of them.
    #[must_use]
    pub fn scope_and_read(self) -> (PartScope, PartBody) {
        match self {
            PartBody::Scoped(scope, body) => (scope, *body),
            body => (PartScope::DEFAULT, body),
        }
    }

    /// The request without its scope.
    #[must_use]
    pub fn unscoped(&self) -> &PartBody {
        match self {
            PartBody::Scoped(_, body) => body,
            body => body,
        }
    }

    /// Its row in the table of parts. There is no catch-all arm, so a new kind of part does not compile without one.
    #[inline]
    #[must_use]
    #[deny(clippy::wildcard_enum_match_arm)]
    pub fn spec(&self) -> PartSpec {
        use Target::{Controller, Counting, Meta, Store};
        let read = |target| PartSpec { target, level: FormatLevel::OLDEST, is_read: true };
        let write = |target, level| PartSpec { target, level, is_read: false };
        let oldest = FormatLevel::OLDEST;
        match self {
            PartBody::Increment { encoded, .. } => write(Counting, level_of_part(encoded)),
            PartBody::Attach { .. } | PartBody::Resolve(_) | PartBody::LearnNamespaces(_) => write(Counting, oldest),
            PartBody::Get { .. }
            | PartBody::Lookup { .. }
            | PartBody::Rank(_)
            | PartBody::Rankings(_)
            | PartBody::Prefix { .. }
            | PartBody::TopK { .. }
            | PartBody::TopRecent { .. }
            | PartBody::Scan(..) => read(Counting),
            PartBody::Scoped(_, body) => body.spec(),
            PartBody::OpenSession { .. } | PartBody::CloseSession { .. } | PartBody::ForgetSession { .. } => {
                write(Meta, oldest)
            }
            PartBody::RaiseLevel(level) => write(Meta, *level),
            PartBody::ChangeCluster(change) => write(Meta, change.level()),
            PartBody::ListSessions { .. } | PartBody::ListNamespaces { .. } => read(Meta),
            PartBody::DescribeCluster => read(Controller),
            PartBody::Status(_) => read(Store),
            PartBody::AskLevel(level) | PartBody::AdoptLevel(level) => write(Store, *level),
            PartBody::Call(call) => PartSpec::of_call(call),
        }
    }

    /// Whether it changes nothing, so that it can be retried freely.
    #[inline]
    #[must_use]
    pub fn is_read(&self) -> bool {
        self.spec().is_read
    }

    /// The lowest format level at which every node can read it.
    #[must_use]
    pub fn level(&self) -> FormatLevel {
        self.spec().level
    }

    /// Whether it is a local read, which is answered at once from the present state, with its age.
    #[must_use]
    pub fn is_local(&self) -> bool {
        matches!(
            self.unscoped(),
            PartBody::Get { reading, .. } | PartBody::TopK { reading, .. } | PartBody::TopRecent { reading, .. }
                if *reading == ReadConsistency::Local
        )
    }
}

/// A shard's answer to a [`PartRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartReply {
    /// The ticket of the request.
    pub ticket: Ticket,
    /// The shard that answered.
    pub shard: ShardId,
    /// What it answered.
    pub body: PartResult,
}

impl PartReply {
    /// Bytes of keys and counts in it: the cost of merging and sending it.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.body.bytes()
    }
}

impl PartResult {
    pub(crate) fn bytes(&self) -> usize {
        match self {
            PartResult::Incremented { values, .. } => size_of_val(values.as_slice()),
            PartResult::Counts { counts, .. } => size_of_val(counts.as_slice()),
            PartResult::Top { keys, counts, .. } | PartResult::Scanned(ScanReply { keys, counts, .. }) => {
                keys.size_bytes() + size_of_val(counts.as_slice())
            }
            PartResult::Ranked(rows) => rows.keys.size_bytes() + size_of_val(rows.counts.as_slice()),
            PartResult::Matches(Some(rows)) => rows.keys.size_bytes() + size_of_val(rows.counts.as_slice()),
            PartResult::Rankings(list) => list.bytes(),
            PartResult::Called(reply) => reply.len(),
            _ => 0,
        }
    }
}

/// The content of a [`PartReply`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PartResult {
    /// The increments were decided, each by itself: now, or by an earlier copy of the request.
    Incremented {
        /// Index of the entry that held them.
        index: Index,
        /// Position of the first of them in the entry.
        first_position: u32,
        /// Positions in the part of the increments that would have overflowed, or left their bounds, and of deleted
        /// keys that did not exist.
        refused: Vec<u32>,
        /// The result for each key, if wanted, encoded as `part/results.rs` describes.
        values: Vec<i64>,
        /// What has refused increments, if the part was of format level 4.
        limit: Option<Limit>,
    },
    /// Counts, linearizable at `index` unless that was not asked for.
    Counts {
        /// Applied index the counts were read at.
        index: Index,
        /// The replica lag in microseconds: how long ago the replica last had everything that was committed. 0 for
        /// linearizable reads; `u64::MAX` if it has not had everything since it was started.
        age_micros: u64,
        /// One for each key; `None` if the key does not exist. In a series, those of each earlier period follow.
        counts: Vec<Option<i64>>,
        /// The deadline of each key. Empty if no key has one.
        deadlines: Vec<Option<UnixMillis>>,
        /// The time of the read, if there are deadlines.
        time: UnixMillis,
    },
    /// The highest counts, linearizable at `index` unless that was not asked for.
    Top {
        /// Applied index the counts were read at.
        index: Index,
        /// As in `Counts`.
        age_micros: u64,
        /// Keys, highest count first, ties in the order of the part.
        keys: PackedKeys,
        /// Their counts.
        counts: Vec<i64>,
        /// Whether the shard has no further keys.
        exhausted: bool,
        /// All keys of the shard. For a window, the sum is that by which the counts changed.
        totals: Totals,
        /// How many of its keys have a deadline.
        expiring: u64,
        /// If it is about a window: the counts are then by how much the keys rose.
        window: Option<Box<TopWindow>>,
        /// The highest count of the due keys that were left out. It is below the part's floor.
        highest_due: Option<i64>,
    },
    /// The session has a new holder. Earlier ones are refused from now on.
    Attached {
        /// Index of the entry that says so.
        index: Index,
        /// How far the earlier holders came, as far as this shard knows.
        attachment: Attachment,
    },
    /// The request is resolved.
    Resolved(RequestOutcome),
    /// The answer of the session registry.
    Registered(Registered),
    /// Names of sessions.
    Sessions(SessionList),
    /// A piece of a scan.
    Scanned(ScanReply),
    /// The reply to a read by rank.
    Ranked(Box<RankWindow>),
    /// The answers to [`ShardQueries`].
    Rankings(RankingList),
    /// The keys with a prefix. `None` if they do not fit.
    Matches(Option<Box<PrefixRows>>),
    /// The state of the store, and who has asked. The runtime adds its own warnings for that viewer.
    Status(Box<StoreStatus>, Viewer),
    /// The level that a node has adopted, or that the cluster has now.
    Level(FormatLevel),
    /// The namespaces.
    Namespaces(Arc<Namespaces>),
    /// The shard knows which namespaces exist, and has deleted the keys of the others. Or the gateway that has asked
    /// for them knows them already.
    NamespacesLearned,
    /// The state of the cluster.
    Cluster(Box<ClusterStatus>),
    /// The cluster was changed, by this copy of the part or by an earlier one.
    ClusterChanged {
        /// The node that the change is about; 0: none.
        node: NodeNumber,
        /// The cluster state, encoded, for a node that joins. After a change of the namespaces these, encoded.
        /// Otherwise empty.
        state: Vec<u8>,
    },
    /// The change is not possible: why, for people. Nothing was changed.
    ChangeRefused(String),
    /// The encoded reply to a call.
    Called(Vec<u8>),
    /// The handler of a call has refused it, and has changed nothing.
    CallRefused {
        /// Why.
        code: ErrorCode,
        /// Why, for people.
        text: String,
    },
    /// A redirect: nothing was done, and another replica has to be asked. The part comes back.
    Redirect {
        /// The leader, as far as the replica knows.
        leader: Option<StoreLocation>,
        /// Where the shard's replicas are, as far as the replica knows.
        members: Vec<StoreLocation>,
        /// The part.
        body: Box<PartBody>,
    },
    /// The shard was split, and the part was never proposed. It comes back, to be sent to the children.
    Split {
        /// The part.
        body: Box<PartBody>,
    },
    /// The part was refused. Nothing was done and nothing will be by this copy of it, except with
    /// [`ErrorCode::Unknown`]: then it was proposed, and may yet be committed.
    Refused {
        /// Why.
        code: ErrorCode,
    },
}
