//! Tests of a gateway alone: splitting requests, merging answers, limits and timeouts.

mod classes;
mod clock;
mod expiry;
mod hot_keys;

mod lookups;
mod lost_nodes;
mod lost_shards;
mod neighbours;
mod operators;
mod overload;

mod periods;
mod rights;
mod routes;
mod rows;
mod scans;
mod settings;
mod sick_nodes;
mod splits;
mod top_rounds;
mod unframed;
mod user_load;
mod users;
mod waits;

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{ConnectionId, Gateway, GatewayConfig, ReplyFrame, Sharing, Unencoded};
use crate::host::ClusterHost;
use crate::peer_wire;
use crate::sessions::registry::Registered;
use crate::sessions::token::SessionSecret;
use crate::sessions::window::{Attachment, RequestOutcome};
use crate::store::command::{self, Command, CommandPart};
use crate::store::part::{PartBody, PartReply, PartRequest, PartResult};
use dkc_cluster::FoundingMap;
use dkc_cluster::codec::Encode;
use dkc_cluster::state::{ClusterCommand, ClusterState};
use dkc_testkit::mutant;
use dkc_types::clock::WallClock;
use dkc_types::cluster::{ClusterChange, NodeDescription};
use dkc_types::consistency::ReadConsistency;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{
    ClusterId, FormatLevel, Index, KeyHash, Micros, NamespaceId, NodeId, NodeNumber, OpeningId, Revision, Sequence,
    SessionEpoch, SessionId, SessionToken, ShardEpoch, ShardId, StoreId, Term, UnixMillis, UnixSeconds,
};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{
    CONNECTION_SESSIONS_MAX, LEADER_SILENCE_MICROS_MAX, NUMBER_MAX, PEER_FRAME_BYTES_MAX, REPLY_BYTES_MAX,
    REQUEST_BYTES_MAX, REQUEST_WAIT_MICROS_MAX,
};
use dkc_types::location::{StoreAddress, StoreLocation};
use dkc_types::namespace::{Namespace, Periods, Scope};
use dkc_types::status::{PeerStatus, ShardStatus, StoreStatus};
use dkc_types::update::{Bounds, Update};
use dkc_wire::calls::calendars::SetZone;
use dkc_wire::client::{
    Credentials, Encoder, Hello, Reply, Resolution, ScanReply, ScanRequest, SessionStamp, decode_reply,
};
use dkc_wire::frame::{Frame, FrameKind};

const SECRET: SessionSecret = SessionSecret([3; 16]);
const CLIENT: ConnectionId = ConnectionId(4);

struct Subject {
    gateway: Gateway,
    encoder: Encoder,
    now: Micros,
}

impl Subject {
    fn new(shards: u32) -> Subject {
        Subject::of(FoundingMap::even(9, NodeId(1), 2, shards), 4)
    }

    fn of(map: FoundingMap, top_margin: usize) -> Subject {
        Subject::at(NodeId(1), map, top_margin)
    }

    fn at(node: NodeId, map: FoundingMap, top_margin: usize) -> Subject {
        let map = Arc::new(map);
        let address = |store| StoreAddress { node, store: StoreId(store), address: format!("a:{store}") };
        let config = GatewayConfig {
            cluster: ClusterId(1),
            node,
            store: StoreId(0),
            founding_map: map,
            addresses: vec![address(0), address(1)],
            operator_secrets: vec![SECRET],
            requires_login: false,
            session_secret: SECRET,
            session_age_micros: 1_000,
            top_margin,
            level: FormatLevel::NEWEST,
            first_generation: 0,
        };
        let mut gateway = Gateway::new(config, Micros(0));
        gateway.set_sharing(Sharing::NONE);
        Subject { gateway, encoder: Encoder::new(), now: Micros(0) }
    }

    fn greeted(shards: u32) -> Subject {
        Subject::new(shards).greet()
    }

    fn greet(self) -> Subject {
        let mut subject = self;
        let hello = Hello::new("test");
        subject.send(|encoder, out| encoder.hello(out, 0, &hello));
        let (replies, _) = subject.output();
        assert!(matches!(replies[0], (_, Reply::Welcome(_))));
        subject
    }

    fn send(&mut self, encode: impl FnOnce(&mut Encoder, &mut Vec<u8>)) {
        let mut bytes = Vec::new();
        encode(&mut self.encoder, &mut bytes);
        let frame = Frame::parse(&bytes, REQUEST_BYTES_MAX).expect("intact").expect("whole");
        self.gateway.request(self.now, CLIENT, frame);
    }

    fn increment(&mut self, id: u64, keys: &[String]) {
        let mut packed = PackedKeys::default();
        keys.iter().for_each(|key| packed.push(key.as_bytes()));
        let deltas: Vec<i64> = (1..=keys.len() as i64).collect();
        self.send(|encoder, out| encoder.increment(out, id, &packed, &deltas, true, None));
    }

    fn output(&mut self) -> (Vec<(u64, Reply)>, Vec<PartRequest>) {
        let output = self.gateway.take_output();
        let mut replies = Vec::new();
        for frame in &output.frames {
            let bytes = &output.bytes[frame.range.clone()];
            let frame = Frame::parse(bytes, REPLY_BYTES_MAX).expect("intact").expect("whole");
            if frame.kind != FrameKind::MapChanged as u8 {
                replies.push((frame.request_id, decode_reply(frame.kind, frame.payload).expect("a reply")));
            }
        }
        (replies, output.parts.into_iter().map(|(_, part)| part).collect())
    }

    /// Exchanges parts and replies with a single server, until the gateway replies or waits. No time passes. Parts for
    /// shards that it does not reach are lost.
    fn exchange(&mut self, cluster: &mut ClusterHost, reaches: impl Fn(ShardId) -> bool) -> Option<Reply> {
        loop {
            cluster.settle();
            cluster.replies.drain(..).for_each(|reply| self.gateway.on_reply(reply));
            let (mut replies, parts) = self.output();
            if !replies.is_empty() || parts.is_empty() {
                return replies.pop().map(|(_, reply)| reply);
            }
            parts.into_iter().filter(|part| reaches(part.shard)).for_each(|part| cluster.submit(0, part));
        }
    }
}

/// What another node decodes of a frame that one node encodes.
fn through_the_wire(write: impl FnOnce(&mut peer_wire::Encoder, &mut Vec<u8>)) -> Result<peer_wire::PeerFrame, String> {
    let mut bytes = Vec::new();
    write(&mut peer_wire::Encoder::default(), &mut bytes);
    let frame = Frame::parse(&bytes, PEER_FRAME_BYTES_MAX).expect("intact").expect("whole");
    let here = StoreLocation { node: NodeId(1), store: StoreId(0) };
    peer_wire::decode(frame.kind, frame.payload, here).map_err(|error| error.text)
}

/// Answers an increment part as a shard that starts from zero would.
fn applied(part: &PartRequest, index: u64, refused: Vec<u32>) -> PartReply {
    let PartBody::Increment { count, .. } = part.body else { panic!("not an increment") };
    let values = (0..count).map(|place| i64::from(place) + 1_000 * i64::from(part.shard.0)).collect();
    let body = PartResult::Incremented { index: Index(index), first_position: 7, refused, values, limit: None };
    PartReply { ticket: part.ticket, shard: part.shard, body }
}

fn keys(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("key-{number}")).collect()
}

fn set_zone(id: NamespaceId, zone: &str, nonce: u64) -> SetZone {
    let mut call = SetZone::new(id, zone);
    call.nonce = nonce;
    call
}

#[test]
fn answers_come_back_in_the_order_of_the_request() {
    let mut subject = Subject::greeted(3);
    subject.increment(5, &keys(40));
    let (replies, parts) = subject.output();
    assert!(replies.is_empty() && parts.len() == 3);
    // The last part answers first, and one of its increments overflows.
    for part in parts.iter().rev() {
        let refused = if part.ticket.part == 2 { vec![1] } else { Vec::new() };
        subject.gateway.on_reply(applied(part, 10 + u64::from(part.shard.0), refused));
    }
    let (replies, _) = subject.output();
    let (5, Reply::Increment(reply)) = &replies[0] else { panic!("{replies:?}") };
    let mut start = 0;
    for part in &reply.parts {
        assert_eq!(part.applied_index, Index(10 + u64::from(part.shard.0)));
        for place in 0..part.keys as usize {
            let position = reply.order[start + place] as usize;
            assert_eq!(reply.values[position], place as i64 + 1_000 * i64::from(part.shard.0));
        }
        start += part.keys as usize;
    }
    let refused: Vec<usize> = (0..40).filter(|&place| reply.outcome(place) == ErrorCode::Overflow).collect();
    let third = (reply.parts[0].keys + reply.parts[1].keys) as usize;
    assert_eq!(refused, [reply.order[third + 1] as usize]);
    assert_eq!(subject.gateway.in_flight(), 0);
}

#[test]
fn refusals_of_some_parts_are_outcomes_and_of_all_parts_an_error() {
    let mut subject = Subject::greeted(2);
    let refuse = |part: &PartRequest| PartReply {
        ticket: part.ticket,
        shard: part.shard,
        body: PartResult::Refused { code: ErrorCode::DiskFull },
    };
    subject.increment(1, &keys(20));
    subject.increment(2, &keys(20));
    let (_, parts) = subject.output();
    subject.gateway.on_reply(applied(&parts[0], 3, Vec::new()));
    parts[1..].iter().for_each(|part| subject.gateway.on_reply(refuse(part)));
    let (replies, _) = subject.output();
    let (1, Reply::Increment(partly)) = &replies[0] else { panic!("{replies:?}") };
    let refused = (0..20).filter(|&place| partly.outcome(place) == ErrorCode::DiskFull).count();
    assert_eq!((refused as u32, partly.parts[1].applied_index), (partly.parts[1].keys, Index(0)));
    assert!(matches!(&replies[1], (2, Reply::Error { code: ErrorCode::DiskFull, .. })));
}

/// R5: a definite refusal of the whole request must be true of every part, in whatever order they answer.
#[test]
fn the_least_definite_refusal_is_reported_if_shards_refuse_differently() {
    use ErrorCode::{Fenced, Overloaded, SessionExpired, Unknown};
    for (codes, told) in [
        ([Unknown, Overloaded], Unknown),
        ([Unknown, Fenced], Unknown),
        ([Overloaded, SessionExpired], Overloaded),
        ([Overloaded, Fenced], Overloaded),
        ([SessionExpired, Fenced], SessionExpired),
        ([Fenced, Fenced], Fenced),
    ] {
        for order in [[0, 1], [1, 0]] {
            let mut subject = Subject::greeted(2);
            subject.increment(1, &keys(20));
            let (_, parts) = subject.output();
            for (part, code) in parts.iter().zip(order.map(|place: usize| codes[place])) {
                let body = PartResult::Refused { code };
                subject.gateway.on_reply(PartReply { ticket: part.ticket, shard: part.shard, body });
            }
            let (replies, _) = subject.output();
            let (1, Reply::Error { code, .. }) = &replies[0] else { panic!("{replies:?}") };
            assert_eq!(*code, told, "{codes:?}");
        }
    }
}

#[test]
fn clients_learn_which_nodes_have_joined_and_left() {
    let node = |node, clients: &str| NodeDescription {
        node: NodeId(node),
        stores: 1,
        clients: clients.into(),
        ..NodeDescription::default()
    };
    let mut nodes = ClusterState::default();
    let founders = vec![node(2, "b:1"), NodeDescription { stores: 2, ..node(1, "old:1") }];
    let join = ClusterChange::Join { invitation: 1, replaces: None, description: node(3, "c:1") };
    for command in [
        ClusterCommand::Found(founders, 1),
        ClusterCommand::Change(join),
        ClusterCommand::Change(ClusterChange::Decommission(NodeNumber(1))),
    ] {
        nodes.apply(&command).expect("possible");
    }
    nodes.apply(&ClusterCommand::Remove(NodeNumber(1), nodes.revision())).expect("it is empty");
    let mut subject = Subject::greeted(1);
    subject.gateway.cluster_changed(&Arc::new(nodes));
    subject.increment(1, &keys(1));
    let (_, parts) = subject.output();
    subject.gateway.on_reply(applied(&parts[0], 1, Vec::new()));
    let output = subject.gateway.take_output();
    let frame = |frame: &ReplyFrame| Frame::parse(&output.bytes[frame.range.clone()], REPLY_BYTES_MAX);
    let kinds = output.frames.iter().map(|one| frame(one).expect("intact").expect("whole").kind);
    assert_eq!(kinds.collect::<Vec<_>>(), [FrameKind::MapChanged as u8, FrameKind::IncrementReply as u8]);
    let hello = Hello::new("test");
    subject.send(|encoder, out| encoder.hello(out, 2, &hello));
    let (replies, _) = subject.output();
    let (2, Reply::Welcome(welcome)) = &replies[0] else { panic!("{replies:?}") };
    let told: Vec<(u64, &str)> = welcome.stores.iter().map(|store| (store.node.0, &store.address[..])).collect();
    assert_eq!(told, [(1, "a:0"), (1, "a:1"), (3, "c:1")], "its own addresses are as configured");
    subject.send(|encoder, out| encoder.finalize(out, 3));
    let output = subject.gateway.take_output();
    let asked: Vec<u64> = output.parts.iter().map(|(location, _)| location.node.0).collect();
    assert_eq!(asked, [1, 3], "a removed node need not answer");
}

#[test]
fn a_timeout_is_unknown_and_late_answers_are_dropped() {
    let mut subject = Subject::greeted(1);
    subject.increment(1, &keys(1));
    let (_, late) = subject.output();
    subject.now = Micros(REQUEST_WAIT_MICROS_MAX);
    subject.gateway.tick(subject.now);
    let (replies, _) = subject.output();
    assert!(matches!(&replies[0], (1, Reply::Error { code: ErrorCode::Unknown, .. })));
    // The slot has a new user; the late answer is not for it.
    subject.increment(2, &keys(1));
    subject.gateway.on_reply(applied(&late[0], 9, Vec::new()));
    let (replies, parts) = subject.output();
    assert!(replies.is_empty());
    subject.gateway.on_reply(applied(&parts[0], 10, Vec::new()));
    assert!(matches!(&subject.output().0[0], (2, Reply::Increment(_))));
}

#[test]
fn writes_that_time_out_are_unknown_and_reads_unavailable() {
    let mut subject = Subject::greeted(1);
    let credentials = credentials();
    subject.send(|encoder, out| encoder.open_session(out, 1, None));
    subject.send(|encoder, out| encoder.attach_session(out, 2, &credentials));
    subject.send(|encoder, out| encoder.resolve(out, 3, &stamp(credentials), None));
    subject.send(|encoder, out| encoder.status(out, 4));
    subject.gateway.tick(Micros(REQUEST_WAIT_MICROS_MAX));
    let code = |(_, reply): &(u64, Reply)| match reply {
        Reply::Error { code, .. } => *code,
        _ => panic!("{reply:?}"),
    };
    let codes: Vec<ErrorCode> = subject.output().0.iter().map(code).collect();
    assert_eq!(codes, [ErrorCode::Unknown, ErrorCode::Unknown, ErrorCode::Unknown, ErrorCode::Unavailable]);
}

#[test]
fn one_stuck_request_does_not_pile_up_deadlines() {
    let mut subject = Subject::greeted(1);
    subject.increment(1, &keys(1));
    subject.output();
    for id in 2..20_000 {
        subject.increment(id, &keys(1));
        let (_, parts) = subject.output();
        subject.gateway.on_reply(applied(&parts[0], id, Vec::new()));
        subject.output();
    }
    assert!(
        subject.gateway.in_flight.deadlines() < 4_096,
        "{} deadlines are kept",
        subject.gateway.in_flight.deadlines()
    );
    assert_eq!(subject.gateway.in_flight(), 1);
}

#[test]
fn requests_before_hello_and_other_versions_are_refused() {
    let mut subject = Subject::new(1);
    subject.increment(1, &keys(1));
    let output = subject.gateway.take_output();
    assert!(output.frames[0].close && output.parts.is_empty());
    let hello = Hello { protocol_min: 99, protocol_max: 100, ..Hello::new("test") };
    subject.send(|encoder, out| encoder.hello(out, 2, &hello));
    let (replies, _) = subject.output();
    assert!(matches!(&replies[0], (2, Reply::Error { code: ErrorCode::Unsupported, .. })));
    let hello = Hello { cluster_id: Some(ClusterId(2)), ..Hello::new("test") };
    subject.send(|encoder, out| encoder.hello(out, 3, &hello));
    assert!(matches!(&subject.output().0[0], (3, Reply::Error { code: ErrorCode::Unsupported, .. })));
}

#[test]
fn top_lists_are_merged_with_ties_by_key() {
    let mut subject = Subject::greeted(2);
    subject.send(|encoder, out| encoder.top_k(out, 1, 3, ReadConsistency::Linearizable));
    let (_, parts) = subject.output();
    let lists = [vec![("b", 5), ("d", 5), ("x", 1)], vec![("c", 5), ("a", 2)]];
    for (part, list) in parts.iter().zip(lists) {
        let mut keys = PackedKeys::default();
        list.iter().for_each(|(key, _)| keys.push(key.as_bytes()));
        let counts = list.iter().map(|&(_, count)| count).collect();
        let body = PartResult::Top {
            index: Index(4),
            age_micros: 0,
            keys,
            counts,
            exhausted: true,
            totals: Default::default(),
            highest_due: None,
            window: None,
            expiring: 0,
        };
        subject.gateway.on_reply(PartReply { ticket: part.ticket, shard: part.shard, body });
    }
    let (replies, _) = subject.output();
    let (1, Reply::TopK(reply)) = &replies[0] else { panic!("{replies:?}") };
    let keys: Vec<&[u8]> = reply.keys.iter().collect();
    assert_eq!((keys, &reply.counts[..]), (vec![&b"b"[..], b"c", b"d"], &[5, 5, 5][..]));
    assert_eq!(reply.parts.iter().map(|part| part.keys).collect::<Vec<_>>(), [2, 1]);
}

const CREDENTIALS: Credentials = Credentials { session: SessionId(5), epoch: SessionEpoch(1), token: SessionToken(0) };

/// Answers to requests of the process before must not match a request of this one.
#[test]
fn replies_to_requests_from_before_a_restart_are_not_accepted() {
    fn tickets_begin_with_the_generation_of_the_process() {
        let mut subject = Subject::new(1);
        subject.gateway =
            Gateway::new(GatewayConfig { first_generation: 7, ..subject.gateway.view.config }, subject.now);
        let mut subject = subject.greet();
        subject.increment(1, &keys(1));
        assert_eq!(subject.output().1[0].ticket.generation, 7);
    }
    tickets_begin_with_the_generation_of_the_process();
    dkc_testkit::mutant::assert_caught(
        "answers-to-the-process-before",
        tickets_begin_with_the_generation_of_the_process,
    );
}

/// Otherwise many requests for the status of a large node could use up the memory for replies, and other clients would
/// be disconnected.
#[test]
fn the_answer_to_a_status_request_counts_as_in_flight() {
    const SHARDS: u32 = 500;
    let mut subject = Subject::greeted(SHARDS);
    subject.send(|encoder, out| encoder.status(out, 1));
    let reserved = subject.gateway.in_flight.charged_bytes();
    // Fields that are 0 take no room.
    let shard = ShardStatus {
        role: "leader".to_owned(),
        leader: Some(StoreLocation { node: NodeId(1), store: StoreId(1) }),
        word_micros: 1,
        peers: vec![PeerStatus::default(); 2],
        term: Term(1),
        last_index: Index(1),
        commit_index: Index(1),
        in_step: true,
        applied_index: Index(1),
        range_start: KeyHash(1),
        range_end: KeyHash(1),
        keys: 1,
        memory_bytes: 1,
        sessions: 1,
        sessions_max: 1,
        level: FormatLevel(1),
        session_mark: SessionId(1),
        checkpoint_index: Index(1),
        checkpoint_bytes: 1,
        ..ShardStatus::default()
    };
    let (_, parts) = subject.output();
    for (part, shards) in parts.iter().zip([SHARDS as usize + 1, 0]) {
        let status = StoreStatus { shards: vec![shard.clone(); shards], ..StoreStatus::default() };
        let body = PartResult::Status(Box::new(status), dkc_types::viewer::Viewer::Operator);
        subject.gateway.on_reply(PartReply { ticket: part.ticket, shard: part.shard, body });
    }
    let bytes = subject.gateway.take_output().bytes.len();
    assert!(bytes <= reserved, "{bytes} bytes, {reserved} reserved");
    assert_eq!(subject.gateway.in_flight.charged_bytes(), 0);
}

/// Answers the requests to the session registry that are in flight.
fn register(subject: &mut Subject, said: impl Fn(u64) -> Registered) {
    for (part, number) in subject.output().1.into_iter().zip(0..) {
        let body = PartResult::Registered(said(number));
        subject.gateway.on_reply(PartReply { ticket: part.ticket, shard: part.shard, body });
    }
}

#[test]
fn a_connection_may_have_opened_a_limited_number_of_sessions() {
    let mut subject = Subject::greeted(1);
    let open = |subject: &mut Subject| {
        subject.send(|encoder, out| encoder.open_session(out, 1, None));
        subject.gateway.connections.frames().is_empty()
    };
    let opened = |number| Registered::Opened {
        session: SessionId(100 + number),
        epoch: SessionEpoch(1),
        progress: Sequence(0),
        resumed: false,
        input: None,
    };
    let accepted = (0..CONNECTION_SESSIONS_MAX + 10).filter(|_| open(&mut subject)).count();
    assert_eq!(accepted, CONNECTION_SESSIONS_MAX as usize, "those in flight count, too");
    register(&mut subject, opened);
    subject.output();
    assert!(!open(&mut subject));
    subject.output();
    // To close a session that another connection has opened, or one twice, makes no room.
    let close = |subject: &mut Subject, session| {
        let token = SECRET.token(SessionId(session), SessionEpoch(1));
        let credentials = Credentials { session: SessionId(session), epoch: SessionEpoch(1), token };
        subject.send(|encoder, out| encoder.close_session(out, 1, &credentials, Sequence(0)));
        register(subject, |_| Registered::Closed);
        subject.output();
    };
    close(&mut subject, 5);
    assert!(!open(&mut subject));
    subject.output();
    close(&mut subject, 100);
    close(&mut subject, 100);
    assert!(open(&mut subject) && !open(&mut subject));
    // What the registry refuses was not opened.
    register(&mut subject, |_| Registered::Expired);
    subject.output();
    assert!(open(&mut subject));
}

#[test]
fn the_format_level_does_not_rise_without_a_node_that_has_no_address() {
    let nodes = [1, 2, 3].map(|node| (NodeId(node), 1));
    let mut subject = Subject::of(FoundingMap::formatted(9, &nodes, 3, 3), 4).greet();
    subject.send(|encoder, out| encoder.finalize(out, 1));
    let asked: Vec<NodeId> = subject.gateway.take_output().parts.iter().map(|(to, _)| to.node).collect();
    assert_eq!(asked, [1, 2, 3].map(NodeId));
}

/// In the second pass, each shard's answer has a ticket of its own, wherever the shard is.
#[test]
fn the_second_round_of_a_top_k_has_a_ticket_for_each_shard() {
    let nodes = [1, 2, 3].map(|node| (NodeId(node), 1));
    let mut subject = Subject::of(FoundingMap::formatted(9, &nodes, 3, 1), 0).greet();
    subject.send(|encoder, out| encoder.top_k(out, 1, 6, ReadConsistency::Linearizable));
    let (mut replies, mut parts) = subject.output();
    let mut most = 0;
    while !parts.is_empty() {
        let tickets: BTreeSet<u16> = parts.iter().map(|part| part.ticket.part).collect();
        assert_eq!(tickets.len(), parts.len());
        most = most.max(replies.len());
        for part in std::mem::take(&mut parts) {
            // The first shard has low counts, the others have high ones only.
            let highest = if part.shard == ShardId(1) { 10 } else { 1_000 };
            subject.gateway.on_reply(top_answer(&part, highest));
        }
        (replies, parts) = subject.output();
    }
    assert!(matches!(&replies[..], [(1, Reply::TopK(reply))] if reply.counts == [1_000, 1_000, 999, 999, 998, 998]));
}

/// A shard's answer to a TopK, with counts that fall from `highest`.
fn top_answer(part: &PartRequest, highest: i64) -> PartReply {
    let PartBody::TopK { k, .. } = part.body else { panic!("{part:?}") };
    let mut keys = PackedKeys::default();
    (0..k).for_each(|place| keys.push(format!("{}-{place}", part.shard.0).as_bytes()));
    let counts = (0..k).map(|place| highest - i64::from(place)).collect();
    let body = PartResult::Top {
        index: Index(4),
        age_micros: 0,
        keys,
        counts,
        exhausted: false,
        totals: Default::default(),
        highest_due: None,
        window: None,
        expiring: 0,
    };
    PartReply { ticket: part.ticket, shard: part.shard, body }
}

/// The first pass was sent twice, as after a change of the leader, and both are answered.
#[test]
fn a_late_answer_of_the_first_round_of_a_top_k_is_not_taken_for_the_second() {
    let mut subject = Subject::of(FoundingMap::even(9, NodeId(1), 1, 2), 0).greet();
    subject.send(|encoder, out| encoder.top_k(out, 1, 4, ReadConsistency::Linearizable));
    let first = subject.output().1;
    subject.gateway.on_reply(top_answer(&first[0], 1_000));
    subject.gateway.on_reply(top_answer(&first[1], 10));
    let second = subject.output().1.remove(0);
    let remote = StoreLocation { node: NodeId(2), store: StoreId(0) };
    let mut forwarded = crate::store::peer::RemoteParts::default();
    forwarded.sent(remote, &second);
    for answer in [top_answer(&first[0], 1_000), top_answer(&second, 1_000)] {
        if forwarded.answered(remote, &answer) {
            subject.gateway.on_reply(answer);
        }
    }
    let replies = subject.output().0;
    assert!(matches!(&replies[..], [(1, Reply::TopK(reply))] if reply.counts == [1_000, 999, 998, 997]), "{replies:?}");
}

#[test]
fn rounds_of_a_top_k_with_one_ticket_are_noticed() {
    let test = a_late_answer_of_the_first_round_of_a_top_k_is_not_taken_for_the_second;
    mutant::assert_caught("rounds-share-a-ticket", test);
}

/// If another store refused what the gateway accepts, it would close the connection, with everything that is on it.
#[test]
fn other_stores_accept_whatever_a_gateway_accepts() {
    let mut subject = Subject::greeted(3);
    for number in [0, 1, NUMBER_MAX - 1, NUMBER_MAX, u64::MAX] {
        let scan = ScanRequest { shard: ShardId(2), scan: number, piece: number, cursor: number };
        subject.send(|encoder, out| encoder.scan(out, 1, &scan, &[]));
        let acked_up_to = Sequence(number.saturating_sub(1));
        let stamp = SessionStamp { sequence: Sequence(number), acked_up_to, ..stamp(credentials()) };
        let mut packed = PackedKeys::default();
        keys(20).iter().for_each(|key| packed.push(key.as_bytes()));
        subject.send(|encoder, out| encoder.increment(out, 2, &packed, &[1; 20], false, Some(&stamp)));
        subject.send(|encoder, out| encoder.close_session(out, 3, &credentials(), Sequence(number)));
        let (replies, parts) = subject.output();
        let accepted = parts.iter().any(|part| !matches!(part.body, PartBody::Scan(..)));
        assert_eq!(accepted, number < NUMBER_MAX, "{number}: {replies:?}");
        for part in parts {
            let sent = through_the_wire(|encoder, out| encoder.part(out, &part));
            assert_eq!(sent, Ok(peer_wire::PeerFrame::Part(part)));
        }
    }
}

#[test]
fn an_answer_that_does_not_fit_its_part_is_unknown() {
    let answers = [
        PartResult::Incremented {
            index: Index(1),
            first_position: 0,
            refused: Vec::new(),
            values: vec![1; 99],
            limit: None,
        },
        PartResult::Incremented {
            index: Index(1),
            first_position: 0,
            refused: vec![99],
            values: Vec::new(),
            limit: None,
        },
        PartResult::Counts {
            index: Index(1),
            age_micros: 0,
            counts: Vec::new(),
            deadlines: Vec::new(),
            time: UnixMillis(0),
        },
    ];
    for body in answers {
        let mut subject = Subject::greeted(3);
        subject.increment(1, &keys(20));
        for PartRequest { ticket, shard, .. } in subject.output().1 {
            subject.gateway.on_reply(PartReply { ticket, shard, body: body.clone() });
        }
        let (replies, _) = subject.output();
        assert!(matches!(&replies[..], [(1, Reply::Error { code: ErrorCode::Unknown, .. })]), "{replies:?}");
    }
}

/// Credentials of a session that this cluster has opened: with a valid token.
fn credentials() -> Credentials {
    Credentials { token: SECRET.token(CREDENTIALS.session, CREDENTIALS.epoch), ..CREDENTIALS }
}

fn stamp(credentials: Credentials) -> SessionStamp {
    SessionStamp { credentials, sequence: Sequence(3), acked_up_to: Sequence(2) }
}

#[test]
fn requests_with_a_wrong_session_token_are_refused() {
    let mut subject = Subject::greeted(2);
    let mut packed = PackedKeys::default();
    packed.push(b"a");
    let forged = stamp(CREDENTIALS);
    subject.send(|encoder, out| encoder.increment(out, 1, &packed, &[1], false, Some(&forged)));
    subject.send(|encoder, out| encoder.attach_session(out, 2, &CREDENTIALS));
    subject.send(|encoder, out| encoder.close_session(out, 3, &CREDENTIALS, Sequence(9)));
    subject.send(|encoder, out| encoder.resolve(out, 4, &forged, None));
    let (replies, parts) = subject.output();
    assert!(parts.is_empty());
    for (place, reply) in (1..).zip(&replies) {
        assert!(matches!(reply, (id, Reply::Error { code: ErrorCode::BadSession, .. }) if *id == place), "{reply:?}");
    }
    assert_eq!(replies.len(), 4);
}

#[test]
fn every_part_has_the_number_digest_and_positions_of_its_request() {
    let mut subject = Subject::greeted(3);
    let mut packed = PackedKeys::default();
    keys(40).iter().for_each(|key| packed.push(key.as_bytes()));
    let stamp = stamp(credentials());
    subject.send(|encoder, out| encoder.increment(out, 1, &packed, &[1; 40], false, Some(&stamp)));
    let (_, parts) = subject.output();
    let (mut digests, mut positions) = (Vec::new(), Vec::new());
    for part in &parts {
        let PartBody::Increment { encoded, stamp: Some(stamped), .. } = &part.body else { panic!("{part:?}") };
        assert_eq!((stamped.session, stamped.sequence, stamped.acked_up_to), (SessionId(5), Sequence(3), Sequence(2)));
        let mut entry = Vec::new();
        command::begin_batch(&mut entry, ShardEpoch(1), None);
        entry.extend_from_slice(encoded);
        let Ok(Command::Batch(mut batch)) = command::decode(&entry) else { panic!("not a batch") };
        let Ok(Some(CommandPart::Increments { stamped: Some(inside), .. })) = batch.next_part() else {
            panic!("no stamp")
        };
        assert_eq!(inside.stamp, *stamped);
        digests.push(inside.digest);
        positions.extend(inside.positions().expect("valid").expect("one of several parts"));
    }
    assert_eq!(digests, [digests[0]; 3]);
    positions.sort_unstable();
    assert_eq!(positions, (0..40).collect::<Vec<u32>>());
}

#[test]
fn opening_a_session_returns_its_token_or_that_it_expired() {
    let mut subject = Subject::greeted(2);
    let opening = OpeningId(3);
    subject.send(|encoder, out| encoder.open_session(out, 1, Some((b"job", opening))));
    subject.send(|encoder, out| encoder.open_session(out, 2, Some((b"job", opening))));
    let (_, parts) = subject.output();
    let (session, epoch) = (SessionId(8), SessionEpoch(2));
    let opened = Registered::Opened { session, epoch, progress: Sequence(7), resumed: true, input: None };
    for (part, said) in parts.iter().zip([opened, Registered::Expired]) {
        assert_eq!(
            (part.shard, &part.body),
            (ShardId::META, &PartBody::OpenSession { name: b"job".to_vec(), opening, tracks_input: false })
        );
        let body = PartResult::Registered(said);
        subject.gateway.on_reply(PartReply { ticket: part.ticket, shard: part.shard, body });
    }
    let (replies, _) = subject.output();
    let (1, Reply::OpenSession(opened)) = &replies[0] else { panic!("{replies:?}") };
    assert!(SECRET.verifies(&opened.credentials) && opened.resumed);
    assert_eq!((opened.credentials.session, opened.progress, opened.age_micros_max), (session, Sequence(7), 1_000));
    assert!(matches!(&replies[1], (2, Reply::Error { code: ErrorCode::SessionExpired, .. })));
}

#[test]
fn attaching_asks_every_shard_and_returns_the_highest_acknowledged_number() {
    let mut subject = Subject::greeted(3);
    subject.send(|encoder, out| encoder.attach_session(out, 1, &credentials()));
    subject.send(|encoder, out| encoder.attach_session(out, 2, &credentials()));
    let (_, parts) = subject.output();
    assert_eq!(parts.len(), 6);
    for part in &parts {
        let floor = Sequence(u64::from(part.shard.0 % 3));
        let missing = part.ticket.slot == parts[5].ticket.slot && part.shard == ShardId(2);
        let body = match missing {
            true => PartResult::Refused { code: ErrorCode::Unavailable },
            false => PartResult::Attached {
                index: Index(9),
                attachment: Attachment { floor, reached: Sequence(floor.0 + 5), ..Attachment::default() },
            },
        };
        subject.gateway.on_reply(PartReply { ticket: part.ticket, shard: part.shard, body });
    }
    let (replies, _) = subject.output();
    let (1, Reply::AttachSession(reply)) = &replies[0] else { panic!("{replies:?}") };
    assert_eq!((reply.floor, reply.reached, reply.parts.len()), (Sequence(2), Sequence(7), 3));
    let unavailable = matches!(&replies[1], (2, Reply::Error { code: ErrorCode::Unavailable, .. }));
    assert!(unavailable, "a former holder that one shard still admits is not fenced");
}

/// S4: a resolution asks every shard that the request touches, or all.
#[test]
fn resolving_asks_the_shards_of_the_keys_or_all() {
    let mut subject = Subject::greeted(3);
    let mut packed = PackedKeys::default();
    packed.push(b"a");
    let stamp = stamp(credentials());
    subject.send(|encoder, out| encoder.resolve(out, 1, &stamp, Some(&packed)));
    subject.send(|encoder, out| encoder.resolve(out, 2, &stamp, None));
    let (_, parts) = subject.output();
    assert_eq!(parts.len(), 1 + 3);
    for part in &parts {
        let body = PartResult::Resolved(RequestOutcome::Fenced(Index(6)));
        subject.gateway.on_reply(PartReply { ticket: part.ticket, shard: part.shard, body });
    }
    let (replies, _) = subject.output();
    for ((id, reply), shards) in replies.iter().zip([1, 3]) {
        let Reply::Resolve(reply) = reply else { panic!("{id}: {reply:?}") };
        assert_eq!(reply.parts.len(), shards);
        assert!(reply.parts.iter().all(|part| part.resolution == Resolution::Fenced));
    }
}

fn counts_only_after_the_migration() {
    let mut subject = Subject::greeted(1);
    let mut keys = PackedKeys::default();
    keys.push(b"stock");
    subject.gateway.view.config.level = FormatLevel(FormatLevel::OLDEST.0 - 1);
    subject.send(|encoder, out| encoder.increment(out, 1, &keys, &[1], true, None));
    let (replies, parts) = subject.output();
    let [(1, Reply::Error { code: ErrorCode::Unavailable, text })] = &replies[..] else { panic!("{replies:?}") };
    assert!(text.contains("migrating") && parts.is_empty(), "{text}");

    subject.send(|encoder, out| encoder.status(out, 2));
    assert!(!subject.output().1.is_empty(), "operators still see the node");

    subject.gateway.view.config.level = FormatLevel::OLDEST;
    subject.send(|encoder, out| encoder.increment(out, 3, &keys, &[1], true, None));
    assert_eq!(subject.output().1.len(), 1);
}

#[test]
fn a_window_begins_with_a_whole_minute_hour_or_day() {
    let mut subject = Subject::greeted(1);
    let ask = |subject: &mut Subject, seconds| {
        subject.send(|encoder, out| encoder.top_recent(out, 1, 5, seconds, ReadConsistency::Linearizable));
        let (replies, parts) = subject.output();
        match parts.first().map(|part| &part.body) {
            Some(PartBody::TopRecent { from, .. }) => Ok(from.0),
            _ => Err(replies.len()),
        }
    };
    let now = 1_700_000_000_000_000;
    subject.gateway.set_clock(Some(WallClock::showing(subject.gateway.now, now)));
    let begin = |seconds: u64, unit| (1_700_000_000 - seconds) / unit * unit;
    for (seconds, unit) in [(1, 60), (300, 60), (3_600, 60), (3_601, 3_600), (86_400, 3_600), (604_800, 86_400)] {
        assert_eq!(ask(&mut subject, seconds), Ok(begin(seconds.into(), unit)), "{seconds} seconds");
    }
}

#[test]
fn a_cluster_that_is_not_migrated_yet_is_unavailable() {
    counts_only_after_the_migration();
    mutant::assert_caught("updates-below-their-level", counts_only_after_the_migration);
}

#[test]
fn the_gateway_learns_the_format_level_from_the_cluster_state() {
    let mut subject = Subject::greeted(1);
    subject.gateway.view.config.level = FormatLevel::CLUSTERS;
    let description = NodeDescription { node: NodeId(1), stores: 1, ..NodeDescription::default() };
    let mut nodes = ClusterState::default();
    nodes.apply(&ClusterCommand::Found(vec![description], 1)).expect("founded");
    let told = ClusterState::decode(&nodes.encode()).expect("the same");
    assert_eq!(told.level(), FormatLevel::FIRST);
    nodes.raise_level(FormatLevel::OLDEST);
    let told = ClusterState::decode(&nodes.encode()).expect("the same");
    assert!(told == nodes && told.nodes_revision() > Revision(1));
    subject.gateway.cluster_changed(&Arc::new(told));
    let mut keys = PackedKeys::default();
    keys.push(b"a");
    subject.send(|encoder, out| encoder.update(out, 1, (&keys, &[0]), Update::Delete, None));
    assert_eq!(subject.output().1.len(), 1);
}

#[test]
fn the_gateway_chooses_the_period_and_leaves_the_settings_to_the_shard() {
    let mut subject = Subject::greeted(1);
    let now = 1_700_000_000;
    subject.gateway.set_clock(Some(WallClock::showing(subject.gateway.now, now * 1_000_000)));
    let mut nodes = ClusterState::default();
    nodes.raise_level(FormatLevel::OLDEST);
    let (periods, bounds) = (Some(Periods { seconds: 60, kept: 2 }), Bounds { minimum: i64::MIN, maximum: 5 });
    let limit = Namespace { name: "limit".into(), periods, bounds, ..Namespace::default() };
    nodes.apply(&ClusterCommand::Change(ClusterChange::CreateNamespace(limit))).expect("created");
    nodes.apply(&ClusterCommand::Change(ClusterChange::DropNamespace(NamespaceId(1)))).expect("dropped");
    nodes.apply(&ClusterCommand::Change(ClusterChange::SettleNamespaces(nodes.revision()))).expect("settled");
    let again = Namespace { name: "limit".into(), periods, bounds, ..Namespace::default() };
    nodes.apply(&ClusterCommand::Change(ClusterChange::CreateNamespace(again))).expect("created");
    subject.gateway.cluster_changed(&Arc::new(nodes));
    let mut keys = PackedKeys::default();
    keys.push(b"user");
    let mut ask = |namespace, at: Option<u64>, update| {
        let scope = Scope { namespace: NamespaceId(namespace), at: at.map(UnixSeconds) };
        subject.send(|encoder, out| {
            encoder.within(scope);
            match update {
                Update::Add => encoder.increment(out, 1, &keys, &[1], true, None),
                update => encoder.update(out, 1, (&keys, &[1]), update, None),
            }
        });
        let (replies, parts) = subject.output();
        let Some(PartRequest { body: PartBody::Increment { encoded, .. }, .. }) = parts.first() else {
            let Some((1, Reply::Error { code, .. })) = replies.first() else { panic!("{replies:?}") };
            return Err(*code);
        };
        let Ok(Some(CommandPart::Increments { scope, rule, .. })) = command::Batch::of_part(encoded).next_part() else {
            panic!("no increments")
        };
        Ok((scope.period, rule.update))
    };
    assert_eq!(ask(2, None, Update::Add), Ok((now / 60, Update::Add)));
    assert_eq!(ask(2, Some(now - 120), Update::Add), Ok((now / 60 - 2, Update::Add)));
    let own = Update::AddWithin((0..=9).into());
    assert_eq!(ask(2, None, own), Ok((now / 60, own)), "a request may have bounds of its own");
    assert_eq!(
        ask(2, Some(now - 180), Update::Add),
        Ok((now / 60 - 3, Update::Add)),
        "the retention may have been raised"
    );
    assert_eq!(ask(2, Some(now + 60), Update::Add), Err(ErrorCode::NoPeriod));
    assert_eq!(ask(1, None, Update::Add), Err(ErrorCode::NoNamespace));
    assert_eq!(ask(3, None, Update::Add), Err(ErrorCode::Unavailable), "this node may not know it yet");
    assert_eq!(ask(0, None, Update::Add), Ok((0, Update::Add)));
}
