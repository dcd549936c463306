//! Tests of the client protocol's codec: round trips, flipped bits, hostile bytes.

use crate::client::*;
use crate::frame::Frame;
use dkc_types::consistency::ReadConsistency;
use dkc_types::ids::{
    FormatLevel, Index, KeyHash, NameVersion, NodeId, OpeningId, ReplicaId, ShardId, StoreId, Term, UnixSeconds,
};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{
    CLUSTER_STORES_MAX, ERROR_TEXT_BYTES_MAX, FRAME_HEADER_BYTES, KEY_BYTES_MAX, NAMESPACE_NAME_BYTES_MAX, NUMBER_MAX,
    REPLY_BYTES_MAX, SCAN_PIECE_KEYS_MAX, SESSIONS_LISTED_MAX, SHARDS_MAX, STORES_MAX,
};
use dkc_types::location::StoreLocation;
use dkc_types::namespace::Periods;
use dkc_types::status::{CheckpointStatus, PeerStatus, ShardStatus, StoreStatus};
use dkc_types::totals::{TopWindow, Totals};
use dkc_types::update::{Bounds, OwnBound, Update};
use dkc_types::warning::{Warning, WarningKind};
use proptest::prelude::*;

/// Decodes the one frame that `write` appends.
fn frame_of(write: impl FnOnce(&mut Encoder, &mut Vec<u8>)) -> (u8, Vec<u8>) {
    let mut out = Vec::new();
    write(&mut Encoder::new(), &mut out);
    let Frame { kind, request_id, payload } = Frame::parse(&out, REPLY_BYTES_MAX).expect("intact").expect("whole");
    assert_eq!(request_id, 77);
    (kind, payload.to_vec())
}

fn reply_of(write: impl FnOnce(&mut Encoder, &mut Vec<u8>)) -> Result<Reply, PayloadError> {
    let (kind, payload) = frame_of(write);
    decode_reply(kind, &payload)
}

fn packed(keys: &[Vec<u8>]) -> PackedKeys {
    let mut packed = PackedKeys::default();
    keys.iter().for_each(|key| packed.push(key));
    packed
}

fn increment_frame(keys: &PackedKeys, deltas: &[i64]) -> (u8, Vec<u8>) {
    frame_of(|encoder, out| encoder.increment(out, 77, keys, deltas, true, None))
}

fn code_of(frame: &(u8, Vec<u8>)) -> ErrorCode {
    decode_request(frame.0, &frame.1).expect_err("breaks a rule").code
}

#[test]
fn hello_round_trips() {
    for cluster_id in [None, Some(ClusterId(0x0102_0304 << 96 | 5))] {
        let hello = Hello { protocol_max: 9, cluster_id, ..Hello::new("näme") };
        let (kind, payload) = frame_of(|encoder, out| encoder.hello(out, 77, &hello));
        match decode_request(kind, &payload) {
            Ok(Request::Hello(decoded)) => assert_eq!(decoded, hello),
            other => panic!("{other:?}"),
        }
    }
    let name = "n".repeat(CLIENT_NAME_BYTES_MAX + 1);
    let hello = Hello::new(&name);
    assert_eq!(code_of(&frame_of(|encoder, out| encoder.hello(out, 77, &hello))), ErrorCode::TooLarge);
}

#[test]
fn requests_without_columns_round_trip() {
    let top = |k| frame_of(|encoder, out| encoder.top_k(out, 77, k, ReadConsistency::Local));
    let (kind, payload) = top(10_000);
    assert!(matches!(
        decode_request(kind, &payload),
        Ok(Request::TopK { k: 10_000, reading: ReadConsistency::Local, .. })
    ));
    assert_eq!(code_of(&top(0)), ErrorCode::Malformed);
    assert_eq!(code_of(&top(10_001)), ErrorCode::TooLarge);
    let recent =
        |k, seconds| frame_of(|encoder, out| encoder.top_recent(out, 77, k, seconds, ReadConsistency::Linearizable));
    let (kind, payload) = recent(10, 300);
    let reading = ReadConsistency::Linearizable;
    let decoded = decode_request(kind, &payload).expect("a request");
    assert!(matches!(decoded, Request::TopRecent { k: 10, last_seconds: 300, reading: found, .. } if found == reading));
    assert_eq!([code_of(&recent(0, 1)), code_of(&recent(1, 0))], [ErrorCode::Malformed; 2]);
    assert_eq!([code_of(&recent(10_001, 1)), code_of(&recent(1, 2_592_001))], [ErrorCode::TooLarge; 2]);
    let (kind, payload) = frame_of(|encoder, out| encoder.status(out, 77));
    assert!(matches!(decode_request(kind, &payload), Ok(Request::Status)));
    let scan = ScanRequest { shard: ShardId(3), scan: u64::MAX, piece: 9, cursor: 8 };
    let (kind, scanned) = frame_of(|encoder, out| encoder.scan(out, 77, &scan, b"user:"));
    assert!(
        matches!(decode_request(kind, &scanned), Ok(Request::Scan { request, prefix: b"user:", .. }) if request == scan)
    );
    for kind in [0, 11, 128, FrameKind::Welcome as u8, FrameKind::Error as u8] {
        assert_eq!(code_of(&(kind, payload.clone())), ErrorCode::Unsupported);
    }
}

#[test]
fn counter_requests_carry_their_namespace_and_time() {
    let scope = Scope { namespace: NamespaceId(7), at: Some(UnixSeconds(1_700_000_000)) };
    let keys = packed(&[b"a".to_vec()]);
    let scan = ScanRequest { shard: ShardId(1), scan: 1, piece: 0, cursor: 0 };
    let reading = ReadConsistency::Linearizable;
    let found = |write: &dyn Fn(&mut Encoder, &mut Vec<u8>)| {
        let mut encoder = Encoder::new();
        [true, false].map(|is_first| {
            let mut bytes = Vec::new();
            write(if is_first { encoder.within(scope) } else { &mut encoder }, &mut bytes);
            let Frame { kind, payload, .. } = Frame::parse(&bytes, REQUEST_BYTES_MAX).expect("valid").expect("whole");
            match decode_request(kind, payload).expect("a request") {
                Request::Increment(request) => (request.scope, request.digest()),
                Request::Get(request) => (request.scope, 0),
                Request::TopK { scope, .. } | Request::Scan { scope, .. } => (scope, 0),
                other => panic!("{other:?}"),
            }
        })
    };
    for write in [
        &|encoder: &mut Encoder, out: &mut Vec<u8>| encoder.get(out, 1, &keys, reading),
        &|encoder: &mut Encoder, out: &mut Vec<u8>| encoder.top_k(out, 1, 5, reading),
        &|encoder: &mut Encoder, out: &mut Vec<u8>| encoder.scan(out, 1, &scan, b""),
        &|encoder: &mut Encoder, out: &mut Vec<u8>| encoder.increment(out, 1, &keys, &[1], true, None),
        &|encoder: &mut Encoder, out: &mut Vec<u8>| encoder.update(out, 1, (&keys, &[0]), Update::Delete, None),
    ] as [&dyn Fn(&mut Encoder, &mut Vec<u8>); 5]
    {
        let [(named, digest), (default, other)] = found(write);
        assert_eq!((named, default), (scope, Scope::default()), "a scope holds for one request");
        assert!(digest == 0 || digest != other, "the same number in another namespace is another request");
    }
}

#[test]
fn requests_about_namespaces_round_trip() {
    let periods = Some(Periods { seconds: 86_400, kept: 30 });
    let bounds = Bounds { minimum: 0, maximum: 5 };
    let daily = Namespace { name: "daily".into(), periods, bounds, ..Namespace::default() };
    let plain = Namespace { id: NamespaceId(9), name: "a".into(), cleared: Revision(3), ..Namespace::default() };
    for request in [
        NamespacesRequest::List,
        NamespacesRequest::Create(daily.clone()),
        NamespacesRequest::Clear { id: NamespaceId(4), after: Revision(8) },
        NamespacesRequest::Drop(NamespaceId(4)),
        NamespacesRequest::DropPlain(NamespaceId(4)),
        NamespacesRequest::CreateSet("scores".into()),
        NamespacesRequest::DeleteSet { id: NamespaceId(4), after: Revision(8) },
        NamespacesRequest::Closing {
            id: NamespaceId(4),
            change: ClosingChange::Close(UnixSeconds(60)),
            after: Revision(8),
        },
        NamespacesRequest::Closing {
            id: NamespaceId(4),
            change: ClosingChange::Reopen(UnixSeconds(0)),
            after: Revision(8),
        },
        NamespacesRequest::Closing { id: NamespaceId(4), change: ClosingChange::ReopenAll, after: Revision(8) },
        NamespacesRequest::Set {
            id: NamespaceId(4),
            change: dkc_types::namespace::NamespaceChange {
                minimum: None,
                maximum: Some(i64::MAX),
                kept: Some(0),
                id_ttl_seconds: Some(9),
            },
            nonce: 7,
        },
    ] {
        let (kind, payload) = frame_of(|encoder, out| encoder.namespaces(out, 77, &request));
        let Ok(Request::Namespaces(found)) = decode_request(kind, &payload) else { panic!("{request:?}") };
        assert_eq!(found, request);
    }
    let all = vec![plain, daily.clone()];
    let (kind, payload) = frame_of(|encoder, out| encoder.namespaces_reply(out, 77, &all));
    assert_eq!(decode_reply(kind, &payload), Ok(Reply::Namespaces(all)));
    let long = NamespacesRequest::Create(Namespace { name: "n".repeat(NAMESPACE_NAME_BYTES_MAX + 1), ..daily });
    assert_eq!(code_of(&frame_of(|encoder, out| encoder.namespaces(out, 77, &long))), ErrorCode::TooLarge);
}

#[test]
fn columns_that_break_a_rule_are_refused() {
    let keys = |ends: &[u32]| PackedKeys { bytes: vec![b'k'; 2_000], ends: ends.to_vec() };
    let code = |ends: &[u32]| code_of(&increment_frame(&keys(ends), &vec![1; ends.len()]));
    assert_eq!(code(&[]), ErrorCode::Malformed, "no key");
    assert_eq!(code(&[1_000, 999, 2_000]), ErrorCode::Malformed, "descending");
    assert_eq!(code(&[1_000, 1_999]), ErrorCode::Malformed, "bytes without a key");
    assert_eq!(code(&[1_000, 2_001]), ErrorCode::Malformed, "a key without bytes");
    assert_eq!(code(&[1_000, 1_000, 2_000]), ErrorCode::TooLarge, "an empty key");
    assert_eq!(code(&[0, 1_000, 2_000]), ErrorCode::TooLarge, "an empty key at the start");
    assert_eq!(code(&[975, 2_000]), ErrorCode::TooLarge, "a long key");
    assert_eq!(code(&[u32::MAX, 2_000]), ErrorCode::TooLarge, "a key as long as an address space");
    let many = packed(&vec![vec![b'k']; BATCH_KEYS_MAX + 1]);
    assert_eq!(code_of(&increment_frame(&many, &vec![1; BATCH_KEYS_MAX + 1])), ErrorCode::TooLarge);
    let large = vec![0; REQUEST_BYTES_MAX + 1];
    assert_eq!(code_of(&(FrameKind::Increment as u8, large)), ErrorCode::TooLarge);
}

#[test]
fn columns_of_different_lengths_are_refused() {
    let mut builder = flatbuffers::FlatBufferBuilder::new();
    let args = fb::IncrementRequestArgs {
        keys: Some(builder.create_vector(b"ab")),
        key_ends: Some(builder.create_vector(&[1_u32, 2])),
        deltas: Some(builder.create_vector(&[5_i64])),
        want_values: false,
        stamp: None,
        input_digest: 0,
        namespace: 0,
        at: 0,
        unbounded: false,
        ignores_limits: false,
    };
    let root = fb::IncrementRequest::create(&mut builder, &args);
    builder.finish_minimal(root);
    let error = decode_request(FrameKind::Increment as u8, builder.finished_data()).expect_err("one delta is missing");
    assert_eq!(error.text, "2 keys, but 1 deltas");
}

#[test]
fn the_largest_messages_pass() {
    let keys = packed(&vec![vec![b'k'; 40]; BATCH_KEYS_MAX]);
    let (kind, payload) = increment_frame(&keys, &vec![i64::MIN; BATCH_KEYS_MAX]);
    assert!(decode_request(kind, &payload).is_ok());

    let top = TopKReply {
        parts: vec![Part { keys: 10_000, ..Part::default() }],
        keys: packed(&vec![vec![b'k'; KEY_BYTES_MAX]; TOP_KEYS_MAX]),
        counts: vec![i64::MAX; TOP_KEYS_MAX],
        age_micros: 3,
        totals: Totals { keys: u64::MAX, sum: i128::MIN },
        window: None,
        period: None,
        expiring: 0,
    };
    assert_eq!(reply_of(|encoder, out| encoder.top_k_reply(out, 77, &top)), Ok(Reply::TopK(top)));

    let shard = ShardStatus { role: "candidate".into(), ..ShardStatus::default() };
    let store = StoreStatus { shards: vec![shard; SHARDS_MAX / STORES_MAX], ..StoreStatus::default() };
    let status = Status { stores: vec![store; STORES_MAX], ..Status::default() };
    assert_eq!(reply_of(|encoder, out| encoder.status_reply(out, 77, &status)), Ok(Reply::Status(status)));

    let address = "a".repeat(255);
    let store = StoreAddress { address, ..StoreAddress::default() };
    let range = |shard| ShardRange { start: KeyHash(shard << 52), shard: ShardId(shard as u32), ..Default::default() };
    let shards = (0..SHARDS_MAX as u64).map(range).collect();
    let welcome = Welcome { stores: vec![store; CLUSTER_STORES_MAX], shards, ..Welcome::default() };
    assert_eq!(reply_of(|encoder, out| encoder.welcome(out, 77, &welcome)), Ok(Reply::Welcome(welcome)));
}

#[test]
fn every_field_of_a_status_round_trips() {
    let shard = ShardStatus {
        shard: ShardId(1),
        role: "leader".into(),
        term: Term(2),
        last_index: Index(3),
        commit_index: Index(4),
        in_step: true,
        applied_index: Index(5),
        range_start: KeyHash(6),
        range_end: KeyHash(7),
        keys: 8,
        memory_bytes: 9,
        sessions: 23,
        sessions_max: 31,
        level: FormatLevel(32),
        session_mark: SessionId(24),
        checkpoint_index: Index(25),
        checkpoint_bytes: 26,
        leader: Some(StoreLocation { node: NodeId(27), store: StoreId(28) }),
        word_micros: 29,
        peers: vec![PeerStatus {
            replica: ReplicaId(30),
            place: StoreLocation { node: NodeId(31), store: StoreId(32) },
            is_voter: true,
            matched_index: Index(33),
            silent_micros: 34,
            is_lost: true,
        }],
    };
    let store = StoreStatus {
        store: StoreId(10),
        segment: 11,
        log_bytes: 12,
        log_durable_bytes: 13,
        log_waits_micros: 35,
        segments: 14,
        segment_bytes: 15,
        disk_full: true,
        direct_io: true,
        log_in_memory: true,
        ports: dkc_types::status::PortsStatus::Insecure,
        has_users: true,
        secret_fingerprints: vec!["0123".into(), "4567".into()],
        warnings: WarningKind::known().map(|kind| Warning { kind, text: "add a node".into() }).collect(),
        connections: 16,
        memory_bytes: 17,
        memory_bytes_max: 18,
        checkpoints: CheckpointStatus {
            running: Some(ShardId(27)),
            running_bytes: 28,
            completed: 29,
            failed: 30,
            last_failure: "no space left".into(),
            reserve_bytes: 31,
        },
        shards: vec![shard],
        keys_incremented: 40,
        keys_read: 41,
        increment_latency: dkc_types::latency::LatencyHistogram::from_counts([42, 0, 43]),
        log_write_latency: dkc_types::latency::LatencyHistogram::from_counts([44]),
        disk_free_bytes: 45,
        disk_total_bytes: 46,
    };
    let status = Status {
        server_version: "0.0.1".into(),
        cluster_id: ClusterId(19),
        node: NodeId(20),
        uptime_micros: 21,
        map_epoch: 22,
        level_newest: FormatLevel(33),
        stores: vec![store],
    };
    assert_eq!(reply_of(|encoder, out| encoder.status_reply(out, 77, &status)), Ok(Reply::Status(status)));
}

#[test]
fn every_field_of_a_welcome_round_trips() {
    let range = ShardRange { start: KeyHash(0), shard: ShardId(1), node: NodeId(2), store: StoreId(3) };
    let welcome = Welcome {
        protocol: 4,
        server_version: "0.0.1".into(),
        cluster_id: ClusterId(u128::MAX - 5),
        node: NodeId(6),
        routing_seed: 7,
        map_epoch: 8,
        stores: vec![StoreAddress { node: NodeId(9), store: StoreId(10), address: "localhost:11".into() }],
        shards: vec![range, ShardRange { start: KeyHash(1 << 63), ..range }],
    };
    assert_eq!(reply_of(|encoder, out| encoder.welcome(out, 77, &welcome)), Ok(Reply::Welcome(welcome.clone())));
    let gap = Welcome { shards: vec![ShardRange { start: KeyHash(1), ..range }], ..welcome.clone() };
    assert!(reply_of(|encoder, out| encoder.welcome(out, 77, &gap)).is_err());
    let twice = Welcome { shards: vec![range; 2], ..welcome };
    assert!(reply_of(|encoder, out| encoder.welcome(out, 77, &twice)).is_err());
}

const CREDENTIALS: Credentials =
    Credentials { session: SessionId(3), epoch: SessionEpoch(4), token: SessionToken(5 << 64 | 6) };

fn stamp(sequence: u64, acked_up_to: u64) -> SessionStamp {
    SessionStamp { credentials: CREDENTIALS, sequence: Sequence(sequence), acked_up_to: Sequence(acked_up_to) }
}

#[test]
fn stamps_round_trip_and_are_limited() {
    let keys = packed(&[b"a".to_vec()]);
    let increment = |stamp| frame_of(|encoder, out| encoder.increment(out, 77, &keys, &[1], false, Some(&stamp)));
    for good in [stamp(1, 0), stamp(NUMBER_MAX - 1, NUMBER_MAX - 2), stamp(SESSION_SPAN_MAX + 7, 7)] {
        let (kind, payload) = increment(good);
        match decode_request(kind, &payload) {
            Ok(Request::Increment(request)) => assert_eq!(request.stamp, Some(good)),
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(code_of(&increment(stamp(0, 0))), ErrorCode::Malformed);
    assert_eq!(code_of(&increment(stamp(5, 5))), ErrorCode::Malformed);
    assert_eq!(code_of(&increment(stamp(5, 6))), ErrorCode::Malformed);
    assert_eq!(code_of(&increment(stamp(NUMBER_MAX, NUMBER_MAX - 1))), ErrorCode::Malformed);
    assert_eq!(code_of(&increment(stamp(SESSION_SPAN_MAX + 8, 7))), ErrorCode::TooLarge);
    let nobody = SessionStamp { credentials: Credentials { session: SessionId(0), ..CREDENTIALS }, ..stamp(1, 0) };
    assert_eq!(code_of(&increment(nobody)), ErrorCode::Malformed);
}

#[test]
fn digests_are_those_of_the_content() {
    let digest = |keys: &[&[u8]], deltas: &[i64], values| {
        let keys = packed(&keys.iter().map(|key| key.to_vec()).collect::<Vec<_>>());
        let (kind, payload) = frame_of(|encoder, out| encoder.increment(out, 77, &keys, deltas, values, None));
        match decode_request(kind, &payload) {
            Ok(Request::Increment(request)) => request.digest(),
            other => panic!("{other:?}"),
        }
    };
    let one = digest(&[b"ab", b"c"], &[1, 2], true);
    assert_eq!(digest(&[b"ab", b"c"], &[1, 2], true), one);
    assert_ne!(digest(&[b"ab", b"c"], &[1, 2], false), one);
    assert_ne!(digest(&[b"ab", b"c"], &[2, 1], true), one);
    assert_ne!(digest(&[b"a", b"bc"], &[1, 2], true), one);
    assert_ne!(digest(&[b"c", b"ab"], &[1, 2], true), one);
}

#[test]
fn requests_about_sessions_round_trip() {
    let request = |write: &dyn Fn(&mut Encoder, &mut Vec<u8>)| frame_of(|encoder, out| write(encoder, out));
    let opening = OpeningId(u64::MAX);
    let job = Some((&b"job"[..], opening));
    for (named, expected) in [(None, None), (job, job), (Some((&b""[..], opening)), None)] {
        let (kind, payload) = request(&|encoder, out| encoder.open_session(out, 77, named));
        match decode_request(kind, &payload) {
            Ok(Request::OpenSession { named, tracks_input: false }) => assert_eq!(named, expected),
            other => panic!("{other:?}"),
        }
    }
    let long = [b'n'; SESSION_NAME_BYTES_MAX + 1];
    let long = request(&|encoder, out| encoder.open_session(out, 77, Some((&long, opening))));
    assert_eq!(code_of(&long), ErrorCode::TooLarge);
    let (kind, payload) = request(&|encoder, out| encoder.attach_session(out, 77, &CREDENTIALS));
    assert!(matches!(decode_request(kind, &payload), Ok(Request::AttachSession(CREDENTIALS))));
    let (kind, payload) = request(&|encoder, out| encoder.close_session(out, 77, &CREDENTIALS, Sequence(9)));
    let decoded = decode_request(kind, &payload);
    let Ok(Request::CloseSession { credentials: CREDENTIALS, progress: Sequence(9), input: None }) = decoded else {
        panic!("{decoded:?}")
    };
    for keys in [None, Some(packed(&[b"a".to_vec(), b"bc".to_vec()]))] {
        let (kind, payload) = request(&|encoder, out| encoder.resolve(out, 77, &stamp(8, 2), keys.as_ref()));
        match decode_request(kind, &payload) {
            Ok(Request::Resolve { stamp: decoded, keys: found }) => {
                assert_eq!((decoded, found.map(|keys| keys.len())), (stamp(8, 2), keys.map(|keys| keys.len())));
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn requests_about_tracked_input_round_trip() {
    let (kind, payload) = frame_of(|e, out| e.open_tracked_session(out, 77, b"job", OpeningId(5)));
    let decoded = decode_request(kind, &payload);
    let Ok(Request::OpenSession { named: Some((b"job", OpeningId(5))), tracks_input: true }) = decoded else {
        panic!("{decoded:?}")
    };
    for input in [InputProgress { digest: 9, is_complete: false }, InputProgress { digest: 0, is_complete: true }] {
        let (kind, payload) = frame_of(|e, out| e.close_tracked_session(out, 77, &CREDENTIALS, Sequence(9), input));
        let decoded = decode_request(kind, &payload);
        assert!(matches!(decoded, Ok(Request::CloseSession { input: Some(found), .. }) if found == input));
    }
    let keys = packed(&[b"a".to_vec()]);
    let (kind, payload) = frame_of(|e, out| e.tracked_increment(out, 77, (&keys, &[1]), &stamp(8, 2), (1 << 60, true)));
    let Ok(Request::Increment(increment)) = decode_request(kind, &payload) else { panic!("no increment") };
    assert_eq!(increment.digest(), 1 << 60, "the digest of the input stands for that of the request");
}

#[test]
fn names_of_sessions_are_listed_and_forgotten() {
    for (limit, expected) in [(5, 5), (0, SESSIONS_LISTED_MAX as u32), (u32::MAX, SESSIONS_LISTED_MAX as u32)] {
        let (kind, payload) = frame_of(|e, out| e.list_sessions(out, 77, b"job", limit));
        let decoded = decode_request(kind, &payload);
        assert!(matches!(decoded, Ok(Request::ListSessions { after: b"job", limit }) if limit == expected));
    }
    let version = NameVersion(u64::MAX);
    let (kind, payload) = frame_of(|e, out| e.forget_session(out, 77, b"job", version));
    let decoded = decode_request(kind, &payload);
    assert!(matches!(decoded, Ok(Request::ForgetSession { name: b"job", version: NameVersion(u64::MAX) })));
    assert_eq!(code_of(&frame_of(|e, out| e.forget_session(out, 77, b"", version))), ErrorCode::Malformed);
    let one = |name: &str, state| NamedSession { name: name.into(), progress: Sequence(3), state, age_micros: 4 };
    let names = vec![one("a", NamedState::Closed), one("job", NamedState::Expired)];
    let list = SessionList { names, last: true, open: 7, open_max: 8 };
    assert_eq!(reply_of(|e, out| e.list_sessions_reply(out, 77, &list)), Ok(Reply::ListSessions(list)));
    let forgotten = reply_of(|e, out| e.forget_session_reply(out, 77, true, version));
    assert_eq!(forgotten, Ok(Reply::ForgetSession { was_known: true, version }));
}

#[test]
fn replies_about_sessions_round_trip() {
    for input in [None, Some(InputProgress { digest: 5, is_complete: false })] {
        let (credentials, progress) = (CREDENTIALS, Sequence(8));
        let opened = Opened { credentials, age_micros_max: 7, progress, resumed: true, input };
        assert_eq!(reply_of(|e, out| e.open_session_reply(out, 77, &opened)), Ok(Reply::OpenSession(opened)));
    }
    let input = Some(InputProgress { digest: 5, is_complete: true });
    let credentials = Credentials::default();
    let complete = Opened { credentials, age_micros_max: 7, progress: Sequence(8), resumed: false, input };
    assert_eq!(reply_of(|e, out| e.open_session_reply(out, 77, &complete)), Ok(Reply::OpenSession(complete)));
    let attached = AttachReply {
        parts: vec![Part { shard: ShardId(1), applied_index: Index(2), ..Part::default() }],
        floor: Sequence(9),
        reached: Sequence(11),
        input_digest: u64::MAX,
        fenced: Sequence(10),
    };
    assert_eq!(reply_of(|e, out| e.attach_session_reply(out, 77, &attached)), Ok(Reply::AttachSession(attached)));
    assert_eq!(reply_of(|e, out| e.close_session_reply(out, 77)), Ok(Reply::CloseSession));
    let part = |resolution| ResolvedPart {
        shard: ShardId(1),
        resolution,
        applied_index: Index(2),
        first_position: 3,
        increments: 4,
        overflowed: 5,
    };
    let parts = [Resolution::Applied, Resolution::Fenced, Resolution::Forgotten].map(part).to_vec();
    let resolved = ResolveReply { parts };
    assert_eq!(reply_of(|e, out| e.resolve_reply(out, 77, &resolved)), Ok(Reply::Resolve(resolved)));
}

#[test]
fn error_texts_are_cut_between_characters() {
    let text = format!("{}ü", "x".repeat(ERROR_TEXT_BYTES_MAX - 1));
    let reply = reply_of(|encoder, out| encoder.error(out, 77, ErrorCode::DiskFull, &text));
    let expected = Reply::Error { code: ErrorCode::DiskFull, text: "x".repeat(ERROR_TEXT_BYTES_MAX - 1) };
    assert_eq!(reply, Ok(expected));
}

#[test]
fn an_error_code_of_a_newer_server_is_read_as_unknown() {
    let mut builder = flatbuffers::FlatBufferBuilder::new();
    let args = fb::ErrorReplyArgs { code: fb::ErrorCode(200), text: None };
    let root = fb::ErrorReply::create(&mut builder, &args);
    builder.finish_minimal(root);
    let reply = decode_reply(FrameKind::Error as u8, builder.finished_data());
    assert_eq!(reply, Ok(Reply::Error { code: ErrorCode::Unknown, text: String::new() }));
}

#[test]
fn replies_with_inconsistent_columns_are_refused() {
    let part = |keys| Part { keys, ..Part::default() };
    let good = IncrementReply {
        parts: vec![part(2), part(1)],
        order: vec![0, 2, 1],
        outcomes: vec![0, 4, 200],
        values: vec![1, 0, 3],
        limit: Some(dkc_types::namespace::Limit::of_numbers([0, 5, 60])),
        operations: Vec::new(),
        capped_counts: vec![0; 3],
        held: Vec::new(),
        key_limits: None,
    };
    let decoded = |reply: &IncrementReply| reply_of(|encoder, out| encoder.increment_reply(out, 77, reply));
    assert_eq!(decoded(&good), Ok(Reply::Increment(good.clone())));
    for bad in [
        IncrementReply { parts: vec![part(2), part(2)], ..good.clone() },
        IncrementReply { parts: vec![part(u32::MAX); SHARDS_MAX], ..good.clone() },
        IncrementReply { parts: vec![part(0); SHARDS_MAX + 1], ..good.clone() },
        IncrementReply { order: vec![], ..good.clone() },
        IncrementReply { order: vec![0, 2, 2], ..good.clone() },
        IncrementReply { order: vec![0, 3, 1], ..good.clone() },
        IncrementReply { order: vec![2, 0, 1], ..good.clone() },
        IncrementReply { outcomes: vec![0], ..good.clone() },
        IncrementReply { values: vec![0; 4], ..good.clone() },
    ] {
        assert!(decoded(&bad).is_err(), "{bad:?}");
    }

    let good = GetReply {
        parts: vec![part(2)],
        order: vec![],
        counts: vec![5, 0],
        found: vec![1, 0],
        age_micros: 0,
        period: Some(UnixSeconds(60)),
        time: Some(UnixSeconds(75)),
        ..GetReply::default()
    };
    let decoded = |reply: &GetReply| reply_of(|encoder, out| encoder.get_reply(out, 77, reply));
    assert_eq!(decoded(&good), Ok(Reply::Get(good.clone())));
    let short_series =
        ExtraColumns { earlier_periods: vec![UnixSeconds(0)], earlier_counts: vec![1], ..Default::default() };
    for bad in [
        GetReply { counts: vec![5], ..good.clone() },
        GetReply { found: vec![1], ..good.clone() },
        GetReply { extra: Some(Box::new(short_series)), ..good.clone() },
        GetReply { found: vec![1, 2], ..good.clone() },
    ] {
        assert!(decoded(&bad).is_err(), "{bad:?}");
    }

    let good = TopKReply {
        parts: vec![part(2)],
        keys: packed(&[b"a".to_vec(), b"bc".to_vec()]),
        counts: vec![5, 0],
        age_micros: 9,
        totals: Totals { keys: 2, sum: -1 },
        window: Some(TopWindow { since: UnixSeconds(5), errors: vec![0, 3], unlisted_max: 1 }),
        period: None,
        expiring: 0,
    };
    let decoded = |reply: &TopKReply| reply_of(|encoder, out| encoder.top_k_reply(out, 77, reply));
    assert_eq!(decoded(&good), Ok(Reply::TopK(good.clone())));
    for bad in [
        TopKReply { parts: vec![part(1)], ..good.clone() },
        TopKReply { counts: vec![5], ..good.clone() },
        TopKReply { window: Some(TopWindow { errors: vec![0], ..TopWindow::default() }), ..good.clone() },
        TopKReply { keys: PackedKeys { bytes: vec![0; 3], ends: vec![1, 4] }, ..good.clone() },
        TopKReply { keys: PackedKeys { bytes: vec![0; 3], ends: vec![0, 3] }, ..good.clone() },
    ] {
        assert!(decoded(&bad).is_err(), "{bad:?}");
    }
    let empty = TopKReply::default();
    assert_eq!(reply_of(|encoder, out| encoder.top_k_reply(out, 77, &empty)), Ok(Reply::TopK(empty)));
}

/// Decodes a payload as every kind and reads all its columns. Nothing may panic.
fn read_all(payload: &[u8]) {
    for kind in 0..=u8::MAX {
        match decode_request(kind, payload) {
            Ok(Request::Increment(request)) => {
                assert_eq!(request.keys.iter().count(), request.deltas().count());
            }
            Ok(Request::Get(request)) => {
                let keys: Vec<_> = request.keys.iter().collect();
                assert!(keys.iter().enumerate().all(|(position, key)| *key == request.keys.key(position)));
            }
            _ => {}
        }
        if let Ok(Reply::TopK(reply)) = decode_reply(kind, payload) {
            assert_eq!(reply.keys.iter().count(), reply.counts.len());
        }
    }
}

#[test]
fn damaged_payloads_never_panic() {
    let keys = packed(&[b"one".to_vec(), b"two".to_vec()]);
    let part = Part { keys: 1, ..Part::default() };
    let top = TopKReply { parts: vec![part; 2], keys: keys.clone(), counts: vec![2, 1], ..TopKReply::default() };
    let store = StoreStatus { shards: vec![ShardStatus::default()], ..StoreStatus::default() };
    let status = Status { stores: vec![store], ..Status::default() };
    let payloads = [
        increment_frame(&keys, &[1, -1]).1,
        frame_of(|encoder, out| encoder.top_k_reply(out, 77, &top)).1,
        frame_of(|encoder, out| encoder.status_reply(out, 77, &status)).1,
        frame_of(|encoder, out| encoder.error(out, 77, ErrorCode::Overflow, "text")).1,
    ];
    for payload in payloads {
        for length in 0..payload.len() {
            read_all(&payload[..length]);
        }
        for bit in 0..payload.len() * 8 {
            let mut damaged = payload.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            read_all(&damaged);
        }
    }
}

proptest! {
    #[test]
    fn batches_round_trip(
        batch in prop::collection::vec((prop::collection::vec(any::<u8>(), 1..40), any::<i64>()), 1..60),
    ) {
        let (keys, deltas): (Vec<Vec<u8>>, Vec<i64>) = batch.into_iter().unzip();
        let packed = packed(&keys);
        let (kind, payload) = increment_frame(&packed, &deltas);
        let Ok(Request::Increment(request)) = decode_request(kind, &payload) else { panic!("an increment") };
        prop_assert!(request.want_values);
        prop_assert_eq!(request.keys.len(), keys.len());
        prop_assert_eq!(request.keys.bytes(), &packed.bytes);
        prop_assert!(request.keys.iter().eq(keys.iter()));
        prop_assert!(keys.iter().enumerate().all(|(position, key)| request.keys.key(position) == key));
        prop_assert!(request.deltas().eq(deltas));

        let (kind, payload) = frame_of(|encoder, out| encoder.get(out, 77, &packed, ReadConsistency::Linearizable));
        let Ok(Request::Get(request)) = decode_request(kind, &payload) else { panic!("a get") };
        prop_assert!(request.keys.iter().eq(keys.iter()));
    }

    #[test]
    fn random_payloads_never_panic(payload in prop::collection::vec(any::<u8>(), 0..200)) {
        read_all(&payload);
    }

    // Small numbers are plausible offsets, so they hit the flatbuffer's structure far more often than random bytes do.
    #[test]
    fn random_offsets_never_panic(words in prop::collection::vec(0_u16..48, 0..80)) {
        let payload: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
        read_all(&payload);
    }
}

#[test]
fn an_encoder_keeps_nothing_of_the_last_message() {
    let mut encoder = Encoder::new();
    let mut frames = Vec::new();
    let keys = packed(&[b"some key".to_vec()]);
    encoder.increment(&mut frames, 1, &keys, &[1], false, None);
    let length = frames.len();
    encoder.get(&mut frames, 2, &packed(&[vec![b'x'; 900]]), ReadConsistency::Linearizable);
    let middle = frames.len();
    encoder.increment(&mut frames, 1, &keys, &[1], false, None);
    assert_eq!(frames[..length], frames[middle..]);
    assert!(length > FRAME_HEADER_BYTES);
}

#[test]
fn pieces_of_a_scan_round_trip_and_are_limited() {
    let reply = |keys: PackedKeys, counts: Vec<i64>| ScanReply {
        shard: ShardId(3),
        applied_index: Index(7),
        cursor: 3,
        keys_total: 5,
        last: counts.is_empty(),
        keys,
        counts,
        deadlines: Vec::new(),
    };
    let decoded = |reply: &ScanReply| {
        let (kind, payload) = frame_of(|encoder, out| encoder.scan_reply(out, 77, reply));
        decode_reply(kind, &payload)
    };
    for whole in [reply(packed(&[b"a".to_vec(), b"bc".to_vec()]), vec![i64::MIN, 0]), reply(packed(&[]), vec![])] {
        assert_eq!(decoded(&whole), Ok(Reply::Scan(whole)));
    }
    assert!(decoded(&reply(packed(&[b"a".to_vec()]), vec![])).is_err(), "a key without a count");
    let many = vec![b"k".to_vec(); SCAN_PIECE_KEYS_MAX + 1];
    assert!(decoded(&reply(packed(&many), vec![1; many.len()])).is_err());
}

/// The digest of a request, as the server computes it.
fn digest(update: Update, want_values: bool) -> u64 {
    let keys = packed(&[b"a".to_vec()]);
    let (kind, payload) = frame_of(|encoder, out| match update {
        Update::Add => encoder.increment(out, 77, &keys, &[0], want_values, None),
        update => encoder.update(out, 77, (&keys, &[0]), update, None),
    });
    let Ok(Request::Increment(request)) = decode_request(kind, &payload) else { panic!("an increment") };
    assert_eq!((request.update, request.want_values), (update, want_values));
    request.digest()
}

fn other_bounds_are_another_request() {
    let bounds = Bounds { minimum: -5, maximum: 100 };
    let updates = [
        Update::Add,
        Update::Delete,
        Update::AddWithin(bounds),
        Update::Saturate(bounds),
        Update::AddWithin(Bounds { minimum: -4, ..bounds }),
        Update::AddWithin(Bounds { maximum: 99, ..bounds }),
        Update::AddInheriting(OwnBound::Minimum(-5)),
        Update::AddInheriting(OwnBound::Maximum(-5)),
        Update::SaturateInheriting(OwnBound::Maximum(i64::MAX)),
        Update::SaturateInheriting(OwnBound::Neither),
    ];
    let mut digests: Vec<u64> = updates.into_iter().map(|update| digest(update, true)).collect();
    digests.push(digest(Update::Add, false));
    digests.sort_unstable();
    digests.dedup();
    assert_eq!(digests.len(), updates.len() + 1);
}

#[test]
fn a_retry_has_the_same_bounds() {
    other_bounds_are_another_request();
    dkc_testkit::mutant::assert_caught("bounds-not-in-the-digest", other_bounds_are_another_request);
}

#[test]
fn updates_that_make_no_sense_are_refused() {
    let keys = packed(&[b"a".to_vec()]);
    let decoded = |update, delta| {
        let (kind, payload) = frame_of(|encoder, out| encoder.update(out, 77, (&keys, &[delta]), update, None));
        decode_request(kind, &payload).map(|_| ())
    };
    assert!(decoded(Update::Delete, 0).is_ok() && decoded(Update::Delete, 1).is_err());
    let crossed = Bounds { minimum: 1, maximum: 0 };
    assert!(decoded(Update::AddWithin(crossed), 1).is_err() && decoded(Update::Saturate(crossed), 1).is_err());
}
