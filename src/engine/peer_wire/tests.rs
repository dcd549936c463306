//! Tests of the codec between stores: every message survives a round trip, and damaged bytes never cause a panic.

use crate::peer_wire::*;
use crate::store::command::{Original, begin_part, push_increment};
use dkc_types::cluster::{ClusterChange, ClusterStatus, NodeDescription, NodeStatus};
use dkc_types::ids::ClusterId;
use dkc_types::ids::UnixMillis;
use dkc_types::ranking::{Anchor, PrefixRows, RankQuery, RankWindow, TieOrder, Wanted};
use dkc_types::totals::{TopWindow, Totals};
use dkc_types::update::Update;
use dkc_wire::frame::Frame;

const HERE: StoreLocation = StoreLocation { node: NodeId(7), store: StoreId(1) };
const THERE: StoreLocation = StoreLocation { node: NodeId(1 << 47), store: StoreId(255) };

fn rank(anchor: Anchor, ties: TieOrder) -> PartBody {
    PartBody::Rank(Box::new(RankQuery { anchor, ties, after: 7 }))
}

fn packed(keys: &[&str]) -> PackedKeys {
    let mut packed = PackedKeys::default();
    keys.iter().for_each(|key| packed.push(key.as_bytes()));
    packed
}

fn messages() -> Vec<PeerMessage> {
    let point = |index, term| EntryId { index: Index(index), term: Term(term) };
    let entry = |index, payload: &[u8]| Entry { term: Term(3), index: Index(index), payload: Rc::new(payload.into()) };
    let checkpoint = CheckpointId { maker: ReplicaId(2), number: CheckpointNumber(9) };
    let configuration = Configuration::initial(&[HERE, THERE]).expect("two voters");
    let chunk = Chunk {
        checkpoint,
        from: point(5, 2),
        to: point(8, 3),
        configuration: (Index(4), Rc::new(configuration)),
        total: 1_000,
        offset: 500,
        bytes: Rc::new(vec![1, 2, 3]),
    };
    let said = [
        Message::PreVoteRequest { campaign: Term(4), last: point(9, 3) },
        Message::PreVoteReply { campaign: Term(4), granted: true },
        Message::VoteRequest { last: point(9, 3), transfer: true },
        Message::VoteReply { granted: false },
        Message::Append { number: AppendNumber(1), previous: point(9, 3), commit: Index(8), entries: vec![] },
        Message::Append {
            number: AppendNumber(2),
            previous: point(9, 3),
            commit: Index(8),
            entries: vec![entry(10, b"one")],
        },
        Message::Append {
            number: AppendNumber(3),
            previous: point(0, 0),
            commit: Index(0),
            entries: vec![entry(1, b""), entry(2, b"two"), entry(3, b"three")],
        },
        Message::Appended { matched: Index(9) },
        Message::Rejected { number: AppendNumber(2), previous: Index(9), hint: point(7, 1), last: Index(8) },
        Message::StaleTerm,
        Message::Chunk(Box::new(chunk)),
        Message::ChunkReply { checkpoint, wanted: 503, is_bad: false, window_bytes: 9 },
        Message::ChunkReply { checkpoint, wanted: 0, is_bad: true, window_bytes: 0 },
        Message::TimeoutNow { last: point(9, 3), round: Round(6) },
        Message::ReadRequest { number: ReadNumber(u64::MAX) },
        Message::ReadReply { number: ReadNumber(u64::MAX), index: Some(Index(0)) },
        Message::ReadReply { number: ReadNumber(1), index: None },
    ];
    let envelope = |message| {
        let (shard, from, to, term) = (ShardId(3), ReplicaId(1), ReplicaId(2), Term(3));
        PeerMessage::Raft(Envelope { shard, from, to, term, message })
    };
    let beat = |shard, is_reply| Beat {
        shard: ShardId(shard),
        from: ReplicaId(1),
        to: ReplicaId(2),
        term: Term(u64::from(shard)),
        round: Round(5),
        index: Index(6),
        question: ReadNumber(u64::MAX - 1),
        is_reply,
        is_idle: !is_reply,
    };
    let others = [
        PeerMessage::Heartbeats {
            beats: vec![beat(1, false), beat(2, true)],
            disk_full: true,
            memory_full: true,
            reached_quotas: vec![Revision(3), Revision(8)],
            backlog: BacklogReport { bytes: 9, bytes_max: 7 },
        },
        PeerMessage::SessionsExpired(SessionId(5)),
        PeerMessage::SessionsEnded([(SessionId(2), SessionId(2)), (SessionId(4), SessionId(1 << 40))].into()),
        PeerMessage::MembershipQuery { shard: ShardId(3), replica: ReplicaId(4) },
        PeerMessage::Removed { shard: ShardId(3), replica: ReplicaId(4) },
        PeerMessage::Checksum { shard: ShardId(3), replica: ReplicaId(2), index: Index(9), checksum: u64::MAX },
        PeerMessage::Leads { shard: ShardId(3), term: Term(4) },
    ];
    said.into_iter().map(envelope).chain(others).collect()
}

fn stamp() -> RequestSeq {
    RequestSeq { session: SessionId(4), epoch: SessionEpoch(2), sequence: Sequence(9), acked_up_to: Sequence(7) }
}

fn description() -> NodeDescription {
    NodeDescription {
        node: NodeId(1 << 47),
        incarnation: u64::MAX,
        stores: 2,
        zone: "rack 1".into(),
        clients: "db4:7400".into(),
        peers: "db4:8400".into(),
        memory_bytes_max: 1 << 33,
    }
}

fn cluster_answers() -> Vec<PartResult> {
    let node = NodeStatus { number: NodeNumber(1), description: description(), replicas: 7, ..NodeStatus::default() };
    let status = ClusterStatus { nodes: vec![node], problems: vec!["no room".into()], ..ClusterStatus::default() };
    vec![
        PartResult::Cluster(Box::new(status)),
        PartResult::ClusterChanged { node: NodeNumber(4), state: vec![1, 2, 3] },
        PartResult::ClusterChanged { node: NodeNumber(0), state: Vec::new() },
        PartResult::Called(vec![1, 2, 3]),
        PartResult::CallRefused { code: ErrorCode::Refused, text: "the name is taken".into() },
        PartResult::ChangeRefused("too few nodes would be left".into()),
    ]
}

fn bodies() -> Vec<PartBody> {
    let one_shard = PartScope { namespace: NamespaceId(3), is_one_shard: true, ..PartScope::DEFAULT };
    let increment = |stamp: Option<RequestSeq>| {
        let mut encoded = Vec::new();
        let original = Original { digest: 5, want_values: true, positions: Some(&[0, 3]) };
        begin_part(&mut encoded, Update::Add, 2, stamp.as_ref().map(|stamp| (stamp, original)));
        push_increment(&mut encoded, b"a", -3);
        push_increment(&mut encoded, b"b", i64::MAX);
        PartBody::Increment { count: 2, encoded, want_values: true, stamp }
    };
    let close = |input| {
        let (session, epoch, progress) = (SessionId(4), SessionEpoch(2), Sequence(9));
        PartBody::CloseSession { session, epoch, progress, input }
    };
    vec![
        increment(None),
        increment(Some(stamp())),
        PartBody::Attach { session: SessionId(4), epoch: SessionEpoch(2) },
        PartBody::Resolve(stamp()),
        PartBody::OpenSession { name: b"job".to_vec(), opening: OpeningId(u64::MAX), tracks_input: false },
        PartBody::OpenSession { name: b"job".to_vec(), opening: OpeningId(1), tracks_input: true },
        close(None),
        close(Some(InputProgress { digest: u64::MAX, is_complete: true })),
        PartBody::ForgetSession { name: b"job".to_vec(), version: NameVersion(7) },
        PartBody::ListSessions { after: b"job".to_vec(), limit: 7 },
        PartBody::get(packed(&["a", "bc"]), ReadConsistency::Local),
        PartBody::Get { keys: packed(&["a"]), reading: ReadConsistency::Linearizable, earlier: [7, 3].into() },
        PartBody::Lookup {
            keys: packed(&["a", "bc"]),
            digests: [0, 7].map(|byte| dkc_types::event::EventDigest([byte; 12])).into(),
        },
        PartBody::TopK { k: 100, reading: ReadConsistency::Linearizable, floor: None, ties: TieOrder::Ascending },
        PartBody::TopK { k: 100, reading: ReadConsistency::Linearizable, floor: Some(0), ties: TieOrder::Descending },
        PartBody::Scan(ScanRequest { shard: ShardId(3), scan: 1, piece: 0, cursor: 0 }, b"user:".to_vec()),
        rank(Anchor::Offset(u64::MAX), TieOrder::Ascending),
        rank(Anchor::Pair(i64::MIN, b"a".to_vec()), TieOrder::Descending),
        rank(Anchor::Key(b"a".to_vec()), TieOrder::Descending),
        PartBody::Prefix { prefix: b"user:".to_vec(), bytes_max: 4_096 },
        PartBody::Rankings(Arc::new(ShardQueries {
            ties: TieOrder::Descending,
            queries: vec![
                (
                    PartScope {
                        namespace: NamespaceId(2),
                        periods: Some(Periods { seconds: 60, kept: 1 }),
                        period: 9,
                        ..PartScope::DEFAULT
                    },
                    Wanted::Range { start: 5, rows: 0 },
                ),
                (one_shard, Wanted::Range { start: -1, rows: 1 }),
            ],
        })),
        PartBody::Prefix { prefix: b"a".to_vec(), bytes_max: 9 }.within(one_shard),
        PartBody::TopRecent { k: 7, from: UnixSeconds(60), reading: ReadConsistency::Local },
        PartBody::Scan(ScanRequest { shard: ShardId(3), scan: u64::MAX, piece: 2, cursor: u64::MAX }, Vec::new()),
        PartBody::AskLevel(FormatLevel(2)),
        PartBody::AdoptLevel(FormatLevel(3)),
        PartBody::RaiseLevel(FormatLevel(4)),
        PartBody::DescribeCluster,
        PartBody::Call(Arc::new(dkc_wire::calls::PlanCluster::default().into())),
        PartBody::ChangeCluster(ClusterChange::Join {
            invitation: u64::MAX,
            replaces: Some(NodeNumber(2)),
            description: description(),
        }),
        PartBody::ChangeCluster(ClusterChange::Drain { node: NodeNumber(3), micros: 1 << 40 }),
    ]
}

fn answers() -> Vec<PartResult> {
    let (index, keys, counts) = (Index(5), packed(&["a", "bc"]), vec![7, i64::MIN]);
    let applied = RequestOutcome::Applied { index, first_position: 1, increments: 2, refused: 1 };
    let opened = |input| Registered::Opened {
        session: SessionId(4),
        epoch: SessionEpoch(2),
        progress: Sequence(9),
        resumed: true,
        input,
    };
    let listed =
        |name: &str, state| NamedSession { name: name.into(), progress: Sequence(8), state, age_micros: 1 << 50 };
    let names = vec![listed("a", NamedState::Open), listed("bc", NamedState::Complete)];
    let scanned = ScanReply {
        shard: ShardId(3),
        applied_index: index,
        cursor: 3,
        keys_total: 2,
        last: true,
        keys: keys.clone(),
        counts: counts.clone(),
        deadlines: Vec::new(),
    };
    let elsewhere = |leader, members, body| PartResult::Redirect { leader, members, body: Box::new(body) };
    let mut answers = vec![
        PartResult::Incremented {
            index,
            first_position: 3,
            refused: vec![1],
            values: vec![5, 0],
            limit: Some(Limit::of_numbers([-1, 5, 60])),
        },
        PartResult::Incremented { index, first_position: 0, refused: vec![], values: vec![], limit: None },
        PartResult::Counts {
            index,
            age_micros: 4,
            counts: vec![Some(0), None],
            deadlines: Vec::new(),
            time: UnixMillis(0),
        },
        PartResult::Top {
            index,
            age_micros: 0,
            keys: keys.clone(),
            counts: counts.clone(),
            exhausted: true,
            totals: Totals { keys: 3, sum: -7 },
            window: None,
            expiring: 0,
            highest_due: Some(0),
        },
        PartResult::Top {
            index,
            age_micros: 0,
            window: Some(Box::new(TopWindow {
                since: UnixSeconds(60),
                errors: vec![u64::MAX; counts.len()],
                unlisted_max: 9,
            })),
            keys,
            counts,
            exhausted: true,
            totals: Totals::default(),
            expiring: 0,
            highest_due: None,
        },
        PartResult::Attached {
            index,
            attachment: Attachment { floor: Sequence(1), reached: Sequence(2), digest: u64::MAX, fenced: Sequence(3) },
        },
        PartResult::Resolved(applied),
        PartResult::Resolved(RequestOutcome::Fenced(index)),
        PartResult::Resolved(RequestOutcome::Forgotten),
        PartResult::Registered(opened(None)),
        PartResult::Registered(opened(Some(InputProgress { digest: 7, is_complete: false }))),
        PartResult::Registered(Registered::Complete { progress: Sequence(9), digest: 8 }),
        PartResult::Registered(Registered::InputTracked),
        PartResult::Registered(Registered::Forgotten { was_known: true }),
        PartResult::Registered(Registered::NameVersion(NameVersion(8))),
        PartResult::Registered(Registered::NameChanged),
        PartResult::Sessions(SessionList { names, last: true, open: 5, open_max: 6 }),
        PartResult::Registered(Registered::Closed),
        PartResult::Registered(Registered::Expired),
        PartResult::Registered(Registered::Taken),
        PartResult::Scanned(scanned),
        PartResult::Ranked(Box::default()),
        PartResult::Ranked(Box::new(RankWindow {
            preceding: 7,
            total: 9,
            count: Some(0),
            keys: packed(&["a", "bc"]),
            counts: vec![0, -1],
        })),
        PartResult::Matches(None),
        PartResult::Rankings(RankingList(vec![Err(ErrorCode::NoPeriod), Ok(RankWindow::default().into())])),
        PartResult::Matches(Some(Box::default())),
        PartResult::Matches(Some(Box::new(PrefixRows {
            keys: packed(&["a", "ab"]),
            counts: vec![3, 5],
            deadlines: vec![None, Some(UnixMillis(9))],
        }))),
        PartResult::Refused { code: ErrorCode::DiskFull },
        PartResult::Level(FormatLevel(3)),
        elsewhere(None, vec![], PartBody::Attach { session: SessionId(1), epoch: SessionEpoch(1) }),
    ];
    answers.extend(cluster_answers());
    answers.extend(bodies().into_iter().map(|body| elsewhere(Some(THERE), vec![HERE, THERE], body)));
    answers.extend(bodies().into_iter().map(|body| PartResult::Split { body: Box::new(body) }));
    answers
}

/// One frame of every kind: its bytes, and what they decode to.
fn frames() -> Vec<(Vec<u8>, PeerFrame)> {
    let mut encoder = Encoder::default();
    let mut frame = |write: &mut dyn FnMut(&mut Encoder, &mut Vec<u8>), said| {
        let mut bytes = Vec::new();
        write(&mut encoder, &mut bytes);
        (bytes, said)
    };
    let start = Start { number: 3, id: u64::MAX, position: Lsn(500) };
    let hello = PeerHello {
        protocol_min: 1,
        protocol_max: PEER_VERSION,
        cluster: ClusterId(u128::MAX / 3),
        from: HERE,
        to: THERE,
        incarnation: u64::MAX,
        map_digest: 5,
        level: FormatLevel(3),
        start,
        remembered: Start::default(),
        remembered_incarnation: 6,
    };
    let welcome = PeerWelcome {
        incarnation: 8,
        level: FormatLevel(2),
        start: Start::default(),
        remembered: start,
        revision: Revision(3),
    };
    let mut frames = vec![
        frame(&mut |encoder, out| encoder.hello(out, &hello), PeerFrame::Hello(hello)),
        frame(&mut |encoder, out| encoder.welcome(out, &welcome), PeerFrame::Welcome(welcome)),
    ];
    for message in messages() {
        let said = match &message {
            PeerMessage::Heartbeats { .. } => PeerFrame::Beats(message.clone(), Lsn(9)),
            message => PeerFrame::Message(message.clone()),
        };
        frames.push(frame(&mut |encoder, out| encoder.message_with_durable(out, &message, Lsn(9)), said));
    }
    let ticket = Ticket { origin: HERE, slot: 5, generation: u64::MAX, part: 3 };
    for body in bodies() {
        let part = PartRequest::new(ticket, ShardId(3), body);
        frames.push(frame(&mut |encoder, out| encoder.part(out, &part), PeerFrame::Part(part.clone())));
    }
    for class in [RequestClass::Light, RequestClass::Bulk { wait_micros: 7 }] {
        let part = PartRequest { class, ..PartRequest::new(ticket, ShardId(3), bodies().remove(0)) };
        frames.push(frame(&mut |encoder, out| encoder.part(out, &part), PeerFrame::Part(part.clone())));
    }
    for body in answers() {
        let reply = PartReply { ticket, shard: ShardId(3), body };
        frames.push(frame(&mut |encoder, out| encoder.reply(out, &reply), PeerFrame::Reply(reply.clone())));
    }
    frames
}

#[test]
fn every_frame_round_trips() {
    for (bytes, said) in frames() {
        let frame = Frame::parse(&bytes, PEER_FRAME_BYTES_MAX).expect("intact").expect("whole");
        assert_eq!(decode(frame.kind, frame.payload, HERE), Ok(said));
    }
}

// Each payload is decoded as if its checksum were right. The result may be wrong, but nothing may panic.
#[test]
fn damaged_payloads_never_panic() {
    for (bytes, _) in frames() {
        let (kind, payload) = (bytes[5], &bytes[24..]);
        for cut in 0..payload.len() {
            let _ = decode(kind, &payload[..cut], HERE);
        }
        for bit in 0..payload.len() * 8 {
            let mut flipped = payload.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let _ = decode(kind, &flipped, HERE);
        }
    }
}

#[test]
fn invalid_increment_parts_are_refused() {
    let mut encoder = Encoder::default();
    let refused = |encoder: &mut Encoder, body| {
        let ticket = Ticket { origin: HERE, slot: 5, generation: 0, part: 3 };
        let mut bytes = Vec::new();
        encoder.part(&mut bytes, &PartRequest::new(ticket, ShardId(3), body));
        decode(bytes[5], &bytes[24..], HERE).is_err()
    };
    for body in bodies() {
        let PartBody::Increment { count, encoded, want_values, stamp: own } = body else { continue };
        let body = |count, encoded, stamp| PartBody::Increment { count, encoded, want_values, stamp };
        assert!(!refused(&mut encoder, body(count, encoded.clone(), own)));
        assert!(refused(&mut encoder, body(count + 1, encoded.clone(), own)));
        assert!(refused(&mut encoder, body(count, encoded[..encoded.len() - 1].to_vec(), own)));
        assert!(refused(&mut encoder, body(count, [&encoded[..], &[0]].concat(), own)));
        let other = RequestSeq { sequence: Sequence(8), ..stamp() };
        assert!(refused(&mut encoder, body(count, encoded, Some(other))));
    }
}

#[test]
fn a_refusal_keeps_its_kind() {
    use RefusalKind::{Duplicate, Permanent, Removed, Temporary, TlsRequired};
    for kind in [Permanent, Temporary, Removed, Duplicate, TlsRequired] {
        let mut frame = Vec::new();
        Encoder::default().refusal(&mut frame, kind, "why");
        let payload = &frame[dkc_types::limits::FRAME_HEADER_BYTES..];
        assert_eq!(decode(FrameKind::Error as u8, payload, HERE), Ok(PeerFrame::Refused(kind, "why".to_owned())));
    }
}
