//! The seeds of the fuzzers: valid encodings, so that the fuzzers need not guess a flatbuffer.
//!
//! `cargo run -p dkc-fuzz` writes them to `corpus/`, which also has the inputs that fuzzers have found since. Run it
//! again after a change of a format.

use dkc::client::{Calendar, CalendarUnit, CreateCalendar, SetZone, UtcOffsets};
use dkc::cluster::FoundingMap;
use dkc::peer_wire::{self, PeerHello};
use dkc::raft::heartbeats::Beat;
use dkc::raft::{self, Entry, Envelope};
use dkc::sessions::token::SessionSecret;
use dkc::store::command::{self, ExpiredPeriods, Obeys, Original, WriteRule};
use dkc::store::part::{PartBody, PartReply, PartRequest, PartResult, Ticket};
use dkc::store::peer::PeerMessage;
use dkc::store::peer::starts::Start;
use dkc::types::closing::{Closing, ClosingChange};
use dkc::types::cluster::{ClusterChange, ClusterStatus, NodeDescription, NodeStatus};
use dkc::types::consistency::ReadConsistency;
use dkc::types::error::ErrorCode;
use dkc::types::event::{EventDigest, EventRecord};
use dkc::types::ids::{
    AppendNumber, ClusterId, EntryId, FormatLevel, Index, KeyHash, Lsn, NamespaceId, NodeId, NodeNumber, OpeningId,
    ReadNumber, ReplicaId, Revision, Round, SegmentEpoch, Sequence, SessionEpoch, SessionId, ShardEpoch, ShardId,
    StoreId, Term, UnixMillis, UnixSeconds,
};
use dkc::types::keys::PackedKeys;
use dkc::types::limits::FRAME_HEADER_BYTES;
use dkc::types::location::{ShardRange, StoreAddress, StoreLocation};
use dkc::types::metering::Metering;
use dkc::types::namespace::{
    Namespace, NamespaceChange, NamespaceList, NamespaceSettings, PartScope, Periods, TableKey,
};
use dkc::types::operation::{Operation, Operations};
use dkc::types::operator::{ClusterPlan, PlannedNode};
use dkc::types::ranking::{Anchor, Around, Place, Positions, RankQuery, TieOrder, Wanted};
use dkc::types::reservation::{EventAction, IdState};
use dkc::types::session::{Credentials, Opened};
use dkc::types::status::{ShardStatus, StoreStatus};
use dkc::types::throttle::Throttle;
use dkc::types::totals::Totals;
use dkc::types::update::{Bounds, OwnBound, Update};
use dkc::types::user::{NamespaceFilter, Right, Rights, User};
use dkc::wal::GroupState;
use dkc::wal::record::{Chain, RECORD_HEADER_BYTES, RecordHeader, RecordKind};
use dkc::wal::segment::{SegmentEnd, SegmentHeader};
use dkc::wire::calls::closings::ReadClosings;
use dkc::wire::calls::event_ids::{ReadEventIds, RestoreEventIds};
use dkc::wire::calls::holds::ListHolds;
use dkc::wire::calls::rankings::ReadRankings;
use dkc::wire::calls::rows::{ReadRows, WantedRows};
use dkc::wire::calls::users::{CreateUser, SetUser};
use dkc::wire::client::{
    AttachReply, Encoder, EventIds, ExtraColumns, GetReply, Hello, IncrementReply, KeyLimits, NamespacesRequest,
    OperateOptions, Part, Resolution, ResolveReply, ResolvedPart, ScanReply, ScanRequest, SessionStamp, Status,
    TopKReply, Welcome,
};
use dkc::wire::frame::Decoder;
use std::rc::Rc;

use crate::client_frame::FRAMED;
use crate::gateway::SECRET;
use crate::wal_record::{ENTRY, MAP, RECORDS, SEALED, SEGMENT_HEADER};

/// The seeds of a target, with names. Empty if there is no such target.
#[must_use]
pub fn of(target: &str) -> Vec<(String, Vec<u8>)> {
    match target {
        "backup" => crate::backup::seeds(),
        "page_image" => crate::page_image::seeds(),
        "key_codes" => crate::key_codes::seeds(),
        "reader" => crate::reader::seeds(),
        "lua" => crate::lua::seeds(),
        "before_login" => crate::before_login::seeds(),
        "checkpoint" => crate::checkpoint::seeds(),
        "client_frame" => client_frame(),
        "gateway" => gateway(),
        "peer_frame" => peer_frame(),
        "wal_record" => wal_record(),
        "recovery" => recovery(),
        "damaged_log" => recovery().into_iter().filter(|(name, _)| name.starts_with("long")).collect(),
        "redis" => crate::redis::seeds(),
        _ => Vec::new(),
    }
}

/// Frames between stores: kind and payload.
fn peer_frame() -> Vec<(String, Vec<u8>)> {
    let place = |node| StoreLocation { node: NodeId(node), store: StoreId(0) };
    let entry = |index| Entry { term: Term(3), index: Index(index), payload: Rc::new(vec![7; 3]) };
    let append = raft::Message::Append {
        number: AppendNumber(2),
        previous: EntryId { index: Index(9), term: Term(3) },
        commit: Index(8),
        entries: vec![entry(10), entry(11)],
    };
    let (shard, from, to, term) = (ShardId(3), ReplicaId(1), ReplicaId(2), Term(3));
    let append = PeerMessage::Raft(Envelope { shard, from, to, term, message: append });
    let (round, index, question) = (Round(5), Index(6), ReadNumber(7));
    let beat = Beat { shard, from, to, term, round, index, question, is_reply: true, is_idle: false };
    let beats = PeerMessage::Heartbeats {
        beats: vec![beat],
        disk_full: true,
        memory_full: false,
        reached_quotas: Vec::new(),
        backlog: Default::default(),
    };
    let ticket = Ticket { origin: place(1), slot: 5, generation: 9, part: 3 };
    let part = |body| PartRequest::new(ticket, shard, body);
    let get = PartBody::get(keys(&["a", "bc"]), ReadConsistency::Local);
    let elsewhere =
        PartResult::Redirect { leader: Some(place(2)), members: vec![place(1)], body: Box::new(get.clone()) };
    let join = ClusterChange::Join { invitation: 5, replaces: None, description: description() };
    let node = NodeStatus { number: NodeNumber(1), description: description(), ..NodeStatus::default() };
    let cluster = ClusterStatus { nodes: vec![node; 2], problems: vec!["no room".into()], ..ClusterStatus::default() };
    let hello = PeerHello {
        protocol_min: 1,
        protocol_max: 1,
        cluster: ClusterId(5),
        from: place(1),
        to: place(2),
        incarnation: 6,
        map_digest: 7,
        level: FormatLevel(1),
        start: Start { number: 3, id: u64::MAX, position: Lsn(500) },
        remembered: Start::default(),
        remembered_incarnation: 0,
    };
    let frame = |name: &str, write: &dyn Fn(&mut peer_wire::Encoder, &mut Vec<u8>)| {
        let mut bytes = Vec::new();
        write(&mut peer_wire::Encoder::default(), &mut bytes);
        (name.to_owned(), [&bytes[5..6], &bytes[FRAME_HEADER_BYTES..]].concat())
    };
    vec![
        frame("hello", &|encoder, out| encoder.hello(out, &hello)),
        frame("append", &|encoder, out| encoder.message(out, &append)),
        frame("beats", &|encoder, out| encoder.message(out, &beats)),
        frame("get", &|encoder, out| encoder.part(out, &part(get.clone()))),
        frame("top", &|encoder, out| {
            encoder.part(
                out,
                &part(PartBody::TopK {
                    k: 100,
                    reading: ReadConsistency::Linearizable,
                    floor: None,
                    ties: TieOrder::Ascending,
                }),
            );
        }),
        frame("lookup", &|encoder, out| {
            let digests = [EventDigest::of(b"a", b"id")].into();
            encoder.part(out, &part(PartBody::Lookup { keys: keys(&["a"]), digests }));
        }),
        frame("rank", &|encoder, out| {
            let query = RankQuery { anchor: Anchor::Pair(5, b"a".to_vec()), ties: TieOrder::Descending, after: 3 };
            encoder.part(out, &part(PartBody::Rank(Box::new(query))));
        }),
        frame("elsewhere", &|encoder, out| encoder.reply(out, &PartReply { ticket, shard, body: elsewhere.clone() })),
        frame("learn-namespaces", &|encoder, out| encoder.part(out, &part(PartBody::LearnNamespaces(namespaces())))),
        frame("set-namespace", &|encoder, out| {
            let change = ClusterChange::SetNamespace { id: NamespaceId(1), change: CHANGE, nonce: 7 };
            encoder.part(out, &part(PartBody::ChangeCluster(change)));
        }),
        frame("change-cluster", &|encoder, out| encoder.part(out, &part(PartBody::ChangeCluster(join.clone())))),
        frame("cluster", &|encoder, out| {
            encoder.reply(out, &PartReply { ticket, shard, body: PartResult::Cluster(Box::new(cluster.clone())) });
        }),
    ]
}

/// One frame, written by an encoder.
type Message = (&'static str, Vec<u8>);

fn message(name: &'static str, write: impl FnOnce(&mut Encoder, &mut Vec<u8>)) -> Message {
    let mut bytes = Vec::new();
    write(&mut Encoder::new(), &mut bytes);
    (name, bytes)
}

fn keys(keys: &[&str]) -> PackedKeys {
    let mut packed = PackedKeys::default();
    keys.iter().for_each(|key| packed.push(key.as_bytes()));
    packed
}

fn credentials() -> Credentials {
    // The first session of a store, so that the store in the target `gateway` accepts it.
    let (session, epoch) = (SessionId(1), SessionEpoch(1));
    Credentials { session, epoch, token: SessionSecret(SECRET).token(session, epoch) }
}

fn stamp() -> SessionStamp {
    SessionStamp { credentials: credentials(), sequence: Sequence(9), acked_up_to: Sequence(3) }
}

fn rankings() -> ReadRankings {
    let positions =
        Positions { keys: keys(&["a", "bb"]), places: vec![Place::Key(0), Place::Row(1, 1), Place::Count(2)] };
    let around = Around { key: b"a".to_vec(), count: None, before: 1, after: 2, counts: (0..).into() };
    let all =
        [Wanted::Range { start: -2, rows: 2 }, Wanted::Positions(positions.into()), Wanted::Around(around.into())];
    ReadRankings { ties: TieOrder::Descending, queries: all.map(|wanted| (Default::default(), wanted)).into() }
}

/// A read, a throttle, and the refund of its token.
fn throttles() -> Operations {
    let throttle = Throttle::of_numbers([7, 1_000, 5, 1]).expect("valid");
    let mut operations = Operations::default();
    operations.push(b"a", &[]);
    operations.push_any(b"bucket", Operation::Throttle(throttle));
    operations.push_any(b"bucket", Operation::Throttle(throttle.cost(-1)));
    operations
}

/// A log entry with these operations.
fn throttle_batch() -> Vec<u8> {
    let operations = throttles();
    let mut lists = command::CaseListsWriter::for_operations(&operations);
    let mut pairs = Vec::new();
    operations.all().for_each(|(key, operation)| command::push_increment(&mut pairs, key, lists.add_any(operation)));

    let mut batch = Vec::new();
    command::begin_batch_at(&mut batch, ShardEpoch(1), UnixMillis(86_400_000));
    lists.lists().push_to(&mut batch);
    command::begin_part(&mut batch, Update::Add, operations.len() as u32, None);
    batch.extend(pairs);
    batch
}

fn requests() -> Vec<Message> {
    let hello = |cluster_id| Hello { protocol_max: 3, cluster_id, ..Hello::new("seed") };
    let (few, many) = (keys(&["a", "bb", "a"]), keys(&["k1", "k2", "k3", "k4", "k5", "k6", "k7", "k8"]));
    let deltas = [1, -2, i64::MAX];
    let ids = keys(&["x", "y", "z"]);
    let action = |action| EventIds { action, ..(&ids, 60).into() };
    let rows = |wanted| ReadRows { scope: Default::default(), ties: TieOrder::Ascending, wanted }.into();
    let closing = |change| NamespacesRequest::Closing { id: NamespaceId(1), change, after: Revision(2) };
    vec![
        message("hello", |e, out| e.hello(out, 1, &hello(None))),
        message("hello-cluster", |e, out| e.hello(out, 1, &hello(Some(ClusterId(1))))),
        message("increment", |e, out| e.increment(out, 2, &few, &deltas, true, None)),
        message("increment-stamp", |e, out| e.increment(out, 2, &few, &deltas, false, Some(&stamp()))),
        message("increment-many", |e, out| e.increment(out, 2, &many, &[1; 8], true, None)),
        message("throttle", |e, out| e.operate(out, 2, &throttles(), OperateOptions::default())),
        message("get", |e, out| e.get(out, 3, &few, ReadConsistency::Local)),
        message("get-many", |e, out| e.get(out, 3, &many, ReadConsistency::Linearizable)),
        message("top-k", |e, out| e.top_k(out, 4, 5, ReadConsistency::Linearizable)),
        message("status", |e, out| e.status(out, 5)),
        message("open-session", |e, out| e.open_session(out, 6, None)),
        message("open-session-name", |e, out| e.open_session(out, 6, Some((b"job", OpeningId(7))))),
        message("attach-session", |e, out| e.attach_session(out, 7, &credentials())),
        message("close-session", |e, out| e.close_session(out, 8, &credentials(), Sequence(9))),
        message("resolve", |e, out| e.resolve(out, 9, &stamp(), None)),
        message("scan", |e, out| {
            e.scan(out, 11, &ScanRequest { shard: ShardId(1), scan: 7, piece: 2, cursor: 7 }, b"us");
        }),
        message("update", |e, out| {
            let bounds = Bounds { minimum: -5, maximum: 100 };
            e.update(out, 19, (&few, &[3; 3]), Update::AddWithin(bounds), Some(&stamp()));
        }),
        message("events", |e, out| e.events(out, 24, (&few, &[3; 3]), (&few, 60), Update::Add, Some(&stamp()))),
        message("delete", |e, out| e.update(out, 20, (&few, &[0; 3]), Update::Delete, None)),
        message("set-namespace", |e, out| {
            e.namespaces(out, 21, &NamespacesRequest::Set { id: NamespaceId(1), change: CHANGE, nonce: 7 });
        }),
        message("drop-plain", |e, out| e.namespaces(out, 22, &NamespacesRequest::DropPlain(NamespaceId(1)))),
        message("resolve-keys", |e, out| e.resolve(out, 9, &stamp(), Some(&few))),
        message("cluster-status", |e, out| e.cluster_status(out, 15)),
        message("change-cluster", |e, out| {
            let change = ClusterChange::Drain { node: NodeNumber(1), micros: 9 };
            e.change_cluster(out, 16, SessionSecret(SECRET).operator_key(), &change);
        }),
        message("plan-cluster", |e, out| {
            e.plan_cluster(out, 17, &[NodeNumber(1)], &[PlannedNode { stores: 2, memory_bytes_max: 1 << 30 }]);
        }),
        message("login", |e, out| {
            let hello = Hello::new("");
            e.login(out, 1, &hello, Some(SessionSecret(SECRET).operator_key().into()));
        }),
        message("create-user", |e, out| {
            let namespaces = Some(NamespaceFilter { patterns: vec!["t:*".into()], has_default: true });
            let user =
                User { name: "web".into(), rights: Rights { may: vec![Right::Count], namespaces }, ..User::default() };
            e.control(out, 23, &CreateUser { user, last_drop: Default::default() }.into());
        }),
        message("create-calendar", |e, out| {
            e.control(out, 24, &CreateCalendar::restoring("usage", (..=700).into(), &calendar()).into());
        }),
        message("set-zone", |e, out| {
            let mut call = SetZone::new(NamespaceId(1), "UTC");
            call.nonce = 1;
            e.control(out, 25, &call.into());
        }),
        message("restore-event-ids", |e, out| {
            let ids =
                Vec::from_iter(EventRecord::of_bytes(&[1; EventRecord::BYTES]).map(|id| (Default::default(), id)));
            e.control(out, 40, &RestoreEventIds { ids, ..RestoreEventIds::default() }.into());
        }),
        message("read-event-ids", |e, out| e.control(out, 41, &ReadEventIds::default().into())),
        message("reserve", |e, out| {
            let reserve = action(EventAction::Reserve { ttl_seconds: 1 });
            e.events(out, 42, (&few, &[3; 3]), reserve, Update::AddInheriting(OwnBound::Maximum(7)), None);
        }),
        message("release", |e, out| {
            e.events(out, 43, (&few, &[0; 3]), action(EventAction::Release), Update::Add, None);
        }),
        message("lookup", |e, out| e.lookup(out, 44, &few, &ids)),
        message("close", |e, out| e.namespaces(out, 45, &closing(ClosingChange::Close(UnixSeconds(86_400))))),
        message("reopen", |e, out| e.namespaces(out, 46, &closing(ClosingChange::Reopen(UnixSeconds(86_400))))),
        message("read-closings", |e, out| e.control(out, 47, &ReadClosings.into())),
        message("set-user", |e, out| {
            let rights = Rights { may: vec![Right::Increment], namespaces: None };
            let user = User { name: "web".into(), rights, ..User::default() };
            e.control(out, 48, &SetUser { user, revision: Revision(1) }.into());
        }),
        message("series", |e, out| e.series(out, 49, &few, ReadConsistency::Linearizable, 2)),
        message("rank", |e, out| e.control(out, 50, &rows(WantedRows::Key(b"a".to_vec())))),
        message("range", |e, out| e.control(out, 51, &rows(WantedRows::Range { start: -2, rows: 2 }))),
        message("rankings", |e, out| e.control(out, 53, &rankings().into())),
        message("prefix", |e, out| e.control(out, 52, &rows(WantedRows::Prefix(b"k".to_vec())))),
    ]
    .into_iter()
    .chain(metering_requests())
    .collect()
}

fn metering_requests() -> [Message; 8] {
    let (linked, ids, one) = (keys(&["a", "a/b", "a/c"]), keys(&["x", "x", "x"]), keys(&["a"]));
    let call = |action| EventIds { action, links: &[0, 1, 1], ..(&ids, 60).into() };
    let metered =
        Namespace { name: "tokens".into(), periods: MINUTES, metering: Metering::Usage, ..Default::default() };
    [
        message("create-metered", |e, out| e.namespaces(out, 54, &NamespacesRequest::Create(metered))),
        message("linked", |e, out| e.events(out, 55, (&linked, &[3; 3]), call(EventAction::Count), Update::Add, None)),
        message("linked-reserve", |e, out| {
            e.events(out, 56, (&linked, &[3; 3]), call(EventAction::Reserve { ttl_seconds: 1 }), Update::Add, None);
        }),
        message("correct", |e, out| {
            let correction = EventIds { action: EventAction::Correct, ..(&one, 60).into() };
            e.events(out, 57, (&one, &[-3]), correction, Update::Add, Some(&stamp()));
        }),
        message("release-handle", |e, out| {
            let handle = keys(&["handle"]);
            let release = EventIds { action: EventAction::ReleaseHandle, ..(&handle, 60).into() };
            e.events(out, 58, (&one, &[0]), release, Update::Add, None);
        }),
        message("erase", |e, out| e.update(out, 59, (&linked, &[0; 3]), Update::Erase, None)),
        message("ignore-limits", |e, out| e.ignoring_limits(true).increment(out, 60, &one, &[3], true, None)),
        message("list-holds", |e, out| e.control(out, 61, &ListHolds::new(Default::default(), b"a").into())),
    ]
}

pub(crate) fn calendar() -> Calendar {
    Calendar::new(CalendarUnit::Month, 12, "CET", UtcOffsets::new([(0, 4), (86_000, 8)]).expect("valid"))
}

fn description() -> NodeDescription {
    let (clients, peers) = ("db2:7400".into(), "db2:8400".into());
    NodeDescription { node: NodeId(2), stores: 2, zone: "b".into(), clients, peers, ..NodeDescription::default() }
}

fn replies() -> Vec<Message> {
    let part = |shard, keys| Part { shard: ShardId(shard), keys, applied_index: Index(7), first_position: 4 };
    let parts = vec![part(1, 2), part(2, 1)];
    let order = vec![0, 2, 1];
    let increment = IncrementReply {
        parts: parts.clone(),
        order: order.clone(),
        outcomes: vec![0, 5, 0],
        values: vec![3, 0, 5],
        limit: Some(dkc::client::Limit::of_numbers([0, 5, 60])),
        operations: Vec::new(),
        capped_counts: vec![3, 0, 0],
        held: vec![0, 2, 0],
        key_limits: Some(Box::new(KeyLimits { maxima: vec![i64::MAX, 5, i64::MAX], lacks_room: vec![0, 1, 0] })),
    };
    let get = GetReply {
        parts: parts.clone(),
        order,
        counts: vec![3, 0, -5],
        found: vec![1, 0, 1],
        age_micros: 0,
        extra: Some(Box::new(ExtraColumns {
            earlier_periods: vec![UnixSeconds(60)],
            earlier_counts: vec![1, 0, 2],
            held: vec![0, 2, 0],
            states: vec![IdState::Counted, IdState::Held, IdState::Unknown],
            limits: vec![5, 0, i64::MAX],
        })),
        ..GetReply::default()
    };
    let top = TopKReply {
        parts: parts.clone(),
        keys: keys(&["x", "yy", "z"]),
        counts: vec![9, 5, 5],
        age_micros: 7,
        totals: Totals { keys: 3, sum: 19 },
        window: None,
        period: None,
        expiring: 0,
    };
    let scan = ScanReply {
        shard: ShardId(1),
        applied_index: Index(7),
        cursor: 3,
        keys_total: 9,
        last: true,
        keys: keys(&["x", "yy"]),
        counts: vec![5, -9],
        deadlines: Vec::new(),
    };
    let attach = AttachReply {
        parts: vec![part(1, 0)],
        floor: Sequence(3),
        reached: Sequence(4),
        input_digest: 5,
        fenced: Sequence(0),
    };
    let resolved =
        |resolution| ResolvedPart { shard: ShardId(1), resolution, increments: 2, ..ResolvedPart::default() };
    let resolve = ResolveReply { parts: vec![resolved(Resolution::Applied), resolved(Resolution::Fenced)] };
    let opened =
        Opened { credentials: credentials(), age_micros_max: 9, progress: Sequence(4), resumed: true, input: None };
    let range =
        |shard: u32| ShardRange { start: KeyHash(u64::from(shard) << 60), shard: ShardId(shard), ..Default::default() };
    let welcome = Welcome {
        protocol: 1,
        server_version: "0".into(),
        stores: vec![StoreAddress { address: "a:1".into(), ..StoreAddress::default() }; 2],
        shards: vec![range(0), range(1)],
        ..Welcome::default()
    };
    let shards = vec![ShardStatus { role: "leader".into(), ..ShardStatus::default() }; 2];
    let node = NodeStatus { number: NodeNumber(1), description: description(), ..NodeStatus::default() };
    let problems = vec!["no room".to_owned()];
    let cluster = ClusterStatus { nodes: vec![node; 2], problems: problems.clone(), ..ClusterStatus::default() };
    let plan = ClusterPlan { replicas: 1, bytes: 2, busiest_bytes: 3, problems, splits: 4 };
    let status = Status { stores: vec![StoreStatus { shards, ..StoreStatus::default() }], ..Status::default() };
    vec![
        message("welcome", |e, out| e.welcome(out, 1, &welcome)),
        message("increment-reply", |e, out| e.increment_reply(out, 2, &increment)),
        message("get-reply", |e, out| e.get_reply(out, 3, &get)),
        message("top-k-reply", |e, out| e.top_k_reply(out, 4, &top)),
        message("status-reply", |e, out| e.status_reply(out, 5, &status)),
        message("open-session-reply", |e, out| e.open_session_reply(out, 6, &opened)),
        message("attach-session-reply", |e, out| e.attach_session_reply(out, 7, &attach)),
        message("close-session-reply", |e, out| e.close_session_reply(out, 8)),
        message("scan-reply", |e, out| e.scan_reply(out, 11, &scan)),
        message("resolve-reply", |e, out| e.resolve_reply(out, 9, &resolve)),
        message("cluster-status-reply", |e, out| e.cluster_status_reply(out, 15, &cluster)),
        message("plan-cluster-reply", |e, out| e.plan_cluster_reply(out, 17, &plan)),
        message("error", |e, out| e.error(out, 10, ErrorCode::Overloaded, "later")),
    ]
}

/// Kind, length and payload of a frame, as in a script.
fn scripted(frame: &[u8]) -> Vec<u8> {
    let mut decoder = Decoder::new(frame.len());
    decoder.space(frame.len())[..frame.len()].copy_from_slice(frame);
    decoder.filled(frame.len());
    let frame = decoder.next_frame().expect("intact").expect("complete");
    let length = u16::try_from(frame.payload.len()).expect("a seed is small");
    [&[frame.kind][..], &length.to_le_bytes(), frame.payload].concat()
}

fn client_frame() -> Vec<(String, Vec<u8>)> {
    let messages = [requests(), replies()].concat();
    let framed = |(name, frame): &Message| ((*name).to_owned(), [&[FRAMED, 63][..], &scripted(frame)].concat());
    let mut seeds: Vec<_> = messages.iter().map(framed).collect();
    let stream: Vec<u8> = messages.iter().take(4).flat_map(|(_, frame)| frame.clone()).collect();
    seeds.push(("stream".to_owned(), [&[0, 6][..], &stream].concat()));
    seeds
}

fn gateway() -> Vec<(String, Vec<u8>)> {
    // Steps that deliver parts to the store, complete its disk operations, and deliver its answers.
    let arrive = [4, 0, 4, 1, 4, 0, 6, 1, 6, 0, 6, 0];
    let requests = requests();
    let (_, open) = message("open-session", |e, out| e.open_session(out, 1, Some((b"job", OpeningId(7)))));
    let open = [&[0][..], &scripted(&open), &[4, 0, 6, 0]].concat();
    let ask = |(name, frame): &Message| {
        let ask = [&[0][..], &scripted(frame), &arrive].concat();
        ((*name).to_owned(), [&open[..], &ask, &ask].concat())
    };
    let mut seeds: Vec<_> = requests.iter().map(ask).collect();
    let mut all: Vec<u8> = requests.iter().flat_map(|(_, frame)| [&[8][..], &scripted(frame)].concat()).collect();
    all.extend_from_slice(&[4, 2, 5, 1, 2, 0x87, 6, 1, 4, 0, 0x87, 0x87, 0x87, 4, 1, 6, 0, 7, 6, 0]);
    seeds.push(("all".to_owned(), all));

    let named = |wanted| requests.iter().find(|(name, _)| *name == wanted).expect("it is a request");
    let holds = ["reserve", "lookup", "events", "release", "lookup"].map(named);
    let holds = holds.iter().flat_map(|(_, frame)| [&[0][..], &scripted(frame), &arrive].concat());
    seeds.push(("holds".to_owned(), open.iter().copied().chain(holds).collect()));
    seeds
}

fn wal_record() -> Vec<(String, Vec<u8>)> {
    let mut seeds = Vec::new();
    let mut seed = |name: &str, what: u8, bytes: &[u8]| seeds.push((name.to_owned(), [&[what][..], bytes].concat()));
    let chain = Chain { store: StoreId(3), epoch: SegmentEpoch(9), crc: 77 };
    let place = [&3u16.to_le_bytes()[..], &9u64.to_le_bytes(), &77u32.to_le_bytes()].concat();
    let header = |kind| RecordHeader {
        kind,
        shard: ShardId(1),
        term: Term(2),
        index: Index(10),
        commit: Index(9),
        lsn: Lsn(1_000),
    };
    let (mut moving, mut stream) = (chain, Vec::new());
    moving.seal(&mut stream, &header(RecordKind::Entry), b"payload");
    moving.seal(&mut stream, &header(RecordKind::HardState), &[1; 8]);
    seed("records", RECORDS, &[&place[..], &stream].concat());
    // The second record starts behind the header and the seven payload bytes of the first.
    let (entry, vote) = stream.split_at(RECORD_HEADER_BYTES + 7);
    seed("sealed", SEALED, &[&place[..], &[7], entry, &[8], vote].concat());

    seed("no-op", ENTRY, &command::no_op());
    seed("expire", ENTRY, &command::expire(SessionId(300)));
    let stamp = dkc::types::session::RequestSeq {
        session: SessionId(300),
        epoch: SessionEpoch(1),
        sequence: Sequence(9),
        acked_up_to: Sequence(3),
    };
    let original = Original { digest: 77, want_values: true, positions: Some(&[0, 5]) };
    let mut batch = Vec::new();
    command::begin_batch(&mut batch, ShardEpoch(1), None);
    let updates = [Update::Add, Update::AddWithin(Bounds { minimum: 0, maximum: 100 }), Update::Delete];
    let stamps = [None, Some((&stamp, original)), Some((&stamp, Original { positions: None, ..original }))];
    for (update, stamped) in updates.into_iter().zip(stamps) {
        command::begin_part(&mut batch, update, 2, stamped);
        command::push_increment(&mut batch, b"key", 5);
        command::push_increment(&mut batch, b"other", i64::MIN);
    }
    batch.extend(command::attach_part(SessionId(300), SessionEpoch(2)));
    batch.extend(command::resolve_part(&stamp));
    seed("batch", ENTRY, &batch);
    seed("metered", ENTRY, &crate::wal_record::metered_entry());
    seed("throttles", ENTRY, &throttle_batch());
    seed("namespace-batch", ENTRY, &namespace_batch());
    crate::wal_record::event_entries().iter().for_each(|(name, entry)| seed(name, ENTRY, entry));
    let periods = vec![TableKey { namespace: NamespaceId(1), period: 300 }];
    seed("periods", ENTRY, &ExpiredPeriods { time: UnixSeconds(86_400), revision: Revision(3), periods }.entry());
    let mut meta = Vec::new();
    command::begin_meta(&mut meta, 1_000);
    meta.extend(command::open_part(b"", OpeningId(0), false));
    meta.extend(command::open_part(b"job", OpeningId(7), true));
    meta.extend(command::close_part(SessionId(2), SessionEpoch(1), Sequence(9)));
    meta.extend(command::expire_part(SessionId(1)));
    seed("meta", ENTRY, &meta);
    let map = FoundingMap::even(9, NodeId(1), 2, 3).encode();
    seed("map-entry", ENTRY, &command::map(&map));
    seed("map", MAP, &map);
    let segment = SegmentHeader {
        cluster: ClusterId(7),
        node: NodeId(7),
        segment_bytes: 1 << 26,
        write_bytes_max: 1 << 21,
        previous: SegmentEnd { epoch: SegmentEpoch(3), offset: 8_192, chain: 5 },
        reuse_distance: 0,
        oldest: SegmentEpoch(2),
        start: Lsn(99),
        groups: vec![(ShardId(0), GroupState::default()), (ShardId(4), GroupState::default())],
    };
    seed("segment-header", SEGMENT_HEADER, &segment.encode());
    seeds
}

fn recovery() -> Vec<(String, Vec<u8>)> {
    let steps: [(&str, &[u8]); 12] = [
        ("flip", &[0, 0, 0x05, 0x10, 3]),
        ("overwrite", &[1, 0, 0x00, 0x20, 4, 1, 2, 3, 4]),
        ("zero", &[2, 0, 0x00, 0x30, 0x00, 0x02]),
        ("zero-sectors", &[3, 0, 40, 3]),
        ("copy", &[4, 0, 0x00, 0x10, 0, 0x00, 0x20, 0x00, 0x02]),
        ("length", &[5, 0, 0x00, 0x80]),
        ("vanish", &[6, 2]),
        ("swap", &[7, 0, 1]),
        ("next-name", &[8, 0]),
        ("before", &[9, 0, 3]),
        ("other-store", &[10, 0]),
        ("tear", &[11, 0x06, 0x00]),
    ];
    let logs = [("short", 0), ("long", 1), ("released", 2), ("merged", 3)];
    let all = logs.iter().flat_map(|&(log, which)| {
        steps.iter().map(move |(step, bytes)| (format!("{log}-{step}"), [&[which][..], bytes].concat()))
    });
    all.chain(logs.iter().map(|&(log, which)| (log.to_owned(), vec![which]))).collect()
}

const CHANGE: NamespaceChange =
    NamespaceChange { minimum: None, maximum: Some(5), kept: Some(3), id_ttl_seconds: None };
const MINUTES: Option<Periods> = Some(Periods { seconds: 60, kept: 3 });

/// A list of format level 4.
fn namespaces() -> NamespaceList {
    let id = NamespaceId(1);
    let settings = NamespaceSettings {
        id,
        periods: MINUTES,
        bounds: (..=5).into(),
        first_kept: Some(1),
        closing: Closing::default(),
        metering: Default::default(),
        is_one_shard: false,
    };
    NamespaceList { revision: Revision(3), last: id, existing: vec![(id, Revision(2))], settings: Some(vec![settings]) }
}

/// An entry with that list, and with increments in its namespace.
fn namespace_batch() -> Vec<u8> {
    let mut batch = Vec::new();
    command::begin_batch(&mut batch, ShardEpoch(1), Some(UnixSeconds(86_400)));
    batch.extend(command::namespaces_part(&namespaces()));
    for (obeys, update) in [(Obeys::Namespace, Update::Add), (Obeys::Request, Update::Saturate((0..=9).into()))] {
        WriteRule { update, obeys, level: FormatLevel::NAMESPACE_SETTINGS }.push_tag(&mut batch);
        command::push_scope(
            &mut batch,
            PartScope { namespace: NamespaceId(1), periods: MINUTES, period: 1_440, ..PartScope::DEFAULT },
        );
        command::begin_part(&mut batch, update, 1, None);
        command::push_increment(&mut batch, b"key", 5);
    }
    batch
}
