//! The client's core against a scripted server: sessions, routing, bounds.

mod advertised;
mod bulk;
mod cluster;
mod fault_injection;
mod login;
mod outage;
mod partial_failures;
mod patience;
mod periods;
mod recycling;
mod replacement;
mod spread;
mod tls;

use crate::batch::Batch;
use crate::core::*;
use dkc_testkit::mutant;
use dkc_types::consistency::ReadConsistency;
use dkc_types::ids::{ClusterId, KeyHash, NameVersion, NodeId, SessionEpoch, SessionToken, ShardId, StoreId};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{
    CLIENT_ANSWERS_PER_HEDGE, CLIENT_AVOID_MICROS_MIN, CLIENT_BACK_OFF_MICROS_MAX, CLIENT_DIAL_AFTER,
    CLIENT_DIAL_BACK_OFF_MICROS_MIN, CLIENT_DIAL_MICROS_MAX, CLIENT_DIAL_STAGGER_MICROS, CLIENT_HEDGE_MICROS_MIN,
    CLIENT_HEDGES_MAX, CLIENT_RETRY_MICROS_MAX, CLIENT_SESSION_MICROS_MAX, CLIENT_SESSION_WAIT_MICROS,
    CLIENT_SILENCE_MICROS_MAX, REQUEST_BYTES_MAX, SESSION_SPAN_MAX,
};
use dkc_types::session::{InputProgress, Opened};
use dkc_wire::client::{
    AttachReply, Encoder, IncrementReply, Part, Request as WireRequest, SessionStamp, ShardRange, StoreAddress,
    Welcome, decode_request,
};
use dkc_wire::frame::Decoder;

const AGE: u64 = 1_000_000_000;
const LONG: u64 = 100 * AGE;

/// What a frame of the client contains.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Said {
    Hello,
    Open,
    Increment(Option<SessionStamp>, Vec<u8>),
    Close(SessionId, Sequence),
    Forget(NameVersion),
    Other,
}

struct Script {
    client: Client,
    now: Micros,
    encoder: Encoder,
    decoders: BTreeMap<LinkId, Decoder>,
    addresses: BTreeMap<LinkId, Arc<str>>,
    dials: Vec<(LinkId, Arc<str>)>,
    done: Vec<(OpId, Result<Answer, ClientError>)>,
    sessions: u64,
}

impl Script {
    fn new(endpoints: &[&str]) -> Script {
        let endpoints: Vec<String> = endpoints.iter().map(|endpoint| (*endpoint).to_owned()).collect();
        Script {
            client: Client::new(Config::new(&endpoints), 1),
            now: Micros(1),
            encoder: Encoder::new(),
            decoders: BTreeMap::new(),
            addresses: BTreeMap::new(),
            dials: Vec::new(),
            done: Vec::new(),
            sessions: 0,
        }
    }

    fn submit(&mut self, key: &str, time: u64) -> Result<OpId, SubmitError> {
        let mut batch = Batch::new();
        batch.push(key.as_bytes(), 1).expect("fits");
        let op = Op::Increment { batch, want_values: false, delivery: Delivery::ExactlyOnce };
        let id = self.client.submit(self.now, op, self.now.plus(time));
        self.drain();
        id
    }

    fn submit_numbered(&mut self, number: u64) -> Result<OpId, SubmitError> {
        let id = self.client.submit(self.now, numbered(number), self.now.plus(LONG));
        self.drain();
        id
    }

    fn drain(&mut self) {
        let output = self.client.take_output();
        self.addresses.extend(output.dials.iter().cloned());
        self.dials.extend(output.dials);
        self.done.extend(output.done);
    }

    fn step(&mut self, event: Event) {
        self.client.step(self.now, event);
        self.drain();
    }

    fn wait(&mut self, micros: u64) {
        self.now = self.now.plus(micros);
        self.step(Event::Tick);
    }

    /// Everything that the client sends on a link, with the request ids.
    fn read(&mut self, link: LinkId) -> Vec<(u64, Said)> {
        let bytes = self.client.unsent(link).to_vec();
        self.step(Event::Sent(link, bytes.len()));
        let decoder = self.decoders.entry(link).or_insert_with(|| Decoder::new(REQUEST_BYTES_MAX));
        decoder.space(bytes.len().max(1))[..bytes.len()].copy_from_slice(&bytes);
        decoder.filled(bytes.len());
        let mut said = Vec::new();
        while let Some(frame) = decoder.next_frame().expect("frames") {
            let what = match decode_request(frame.kind, frame.payload).expect("valid") {
                WireRequest::Hello(_) | WireRequest::Login(..) => Said::Hello,
                WireRequest::OpenSession { .. } => Said::Open,
                WireRequest::Increment(request) => Said::Increment(request.stamp, request.keys.key(0).to_vec()),
                WireRequest::CloseSession { credentials, progress, .. } => Said::Close(credentials.session, progress),
                WireRequest::ForgetSession { version, .. } => Said::Forget(version),
                _ => Said::Other,
            };
            said.push((frame.request_id, what));
        }
        said
    }

    fn write(&mut self, link: LinkId, write: impl FnOnce(&mut Encoder, &mut Vec<u8>)) {
        let mut bytes = Vec::new();
        write(&mut self.encoder, &mut bytes);
        for piece in bytes.chunks(1_000) {
            self.client.space(link)[..piece.len()].copy_from_slice(piece);
            self.step(Event::Received(link, piece.len()));
        }
    }

    /// Establishes the link that was asked for last.
    fn connect(&mut self, welcome: &Welcome) -> LinkId {
        let (link, _) = self.dials.pop().expect("a link is asked for");
        self.step(Event::Connected(link));
        let said = self.read(link);
        assert_eq!(said[0].1, Said::Hello);
        self.write(link, |encoder, out| encoder.welcome(out, said[0].0, welcome));
        link
    }

    fn open(&mut self, link: LinkId, id: u64) {
        self.sessions += 1;
        let (session, epoch) = (SessionId(self.sessions), SessionEpoch(1));
        let credentials = Credentials { session, epoch, token: SessionToken(3) };
        let opened = Opened { credentials, age_micros_max: AGE, progress: Sequence(0), resumed: false, input: None };
        self.write(link, |encoder, out| encoder.open_session_reply(out, id, &opened));
    }

    fn acknowledge(&mut self, link: LinkId, id: u64) {
        let reply = IncrementReply { parts: vec![Part { keys: 1, ..Part::default() }], ..IncrementReply::default() };
        self.write(link, |encoder, out| encoder.increment_reply(out, id, &reply));
    }

    /// A client with a link and a session, and one increment acknowledged.
    fn warm() -> (Script, LinkId) {
        let mut script = Script::new(&["s0"]);
        script.submit("first", LONG).expect("room");
        let link = script.connect(&welcome(1));
        let said = script.read(link);
        assert_eq!(said[0].1, Said::Open);
        script.open(link, said[0].0);
        let (id, stamp) = script.increment(link);
        assert_eq!(
            (stamp.credentials.session, stamp.sequence, stamp.acked_up_to),
            (SessionId(1), Sequence(1), Sequence(0))
        );
        script.acknowledge(link, id);
        assert!(matches!(script.done.pop(), Some((_, Ok(Answer::Incremented(_))))));
        (script, link)
    }

    /// The one increment that the client sends now.
    fn increment(&mut self, link: LinkId) -> (u64, SessionStamp) {
        let said = self.read(link);
        match said.as_slice() {
            [(id, Said::Increment(Some(stamp), _))] => (*id, *stamp),
            other => panic!("{other:?}"),
        }
    }
}

fn welcome(shards: u16) -> Welcome {
    let node = NodeId(1);
    let address = |store| StoreAddress { node, store: StoreId(store), address: format!("s{store}") };
    let range = |shard: u16| ShardRange {
        start: KeyHash(((u128::from(shard) << 64) / u128::from(shards)) as u64),
        shard: ShardId(u32::from(shard) + 1),
        node,
        store: StoreId(shard),
    };
    Welcome {
        protocol: dkc_wire::client::PROTOCOL_VERSION,
        cluster_id: ClusterId(5),
        node,
        map_epoch: 1,
        stores: (0..shards).map(address).collect(),
        shards: (0..shards).map(range).collect(),
        ..Welcome::default()
    }
}

#[test]
fn a_session_is_replaced_after_a_minute_without_delaying_requests() {
    let (mut script, link) = Script::warm();
    script.wait(CLIENT_SESSION_MICROS_MAX);
    script.submit("a", LONG).expect("room");
    let said = script.read(link);
    let [(open, Said::Open), (id, Said::Increment(Some(stamp), _))] = said.as_slice() else { panic!("{said:?}") };
    assert_eq!((stamp.credentials.session, stamp.sequence), (SessionId(1), Sequence(2)));
    script.open(link, *open);
    script.submit("b", LONG).expect("room");
    let (_, stamp) = script.increment(link);
    assert_eq!((stamp.credentials.session, stamp.sequence), (SessionId(2), Sequence(1)));
    assert_eq!(script.client.sessions.len(), 2, "the old one has a request under way");
    script.acknowledge(link, *id);
    assert_eq!(script.client.sessions.len(), 1);
    let said = script.read(link);
    assert!(matches!(said.as_slice(), [(_, Said::Close(SessionId(1), Sequence(2)))]), "{said:?}");
}

/// A client whose session was idle for long, and that has an increment to send. Returns the request id with which it
/// opens a new session.
fn idle() -> (Script, LinkId, u64) {
    let (mut script, link) = Script::warm();
    script.wait(2 * CLIENT_SESSION_MICROS_MAX);
    script.submit("a", LONG).expect("room");
    let said = script.read(link);
    let [(open, Said::Open)] = said.as_slice() else { panic!("{said:?}") };
    (script, link, *open)
}

#[test]
fn a_long_idle_session_is_reused_if_a_new_one_does_not_open_in_time() {
    let (mut script, link, _) = idle();
    script.wait(CLIENT_SESSION_WAIT_MICROS - 1);
    assert!(script.read(link).is_empty());
    script.wait(1);
    let said = script.read(link);
    let sent = said
        .iter()
        .any(|(_, said)| matches!(said, Said::Increment(Some(stamp), _) if stamp.credentials.session == SessionId(1)));
    assert!(sent, "{said:?}");
    let (mut script, link, open) = idle();
    script.write(link, |encoder, out| encoder.error(out, open, ErrorCode::Unsupported, "never"));
    assert!(script.read(link).len() > 1, "there is nothing to wait for");
}

#[test]
fn servers_may_have_ended_a_session_that_was_not_used_for_long() {
    fn another_is_used() {
        let (mut script, link, open) = idle();
        script.open(link, open);
        let said = script.read(link);
        let [(_, Said::Increment(Some(stamp), _)), (_, Said::Close(SessionId(1), Sequence(1)))] = said.as_slice()
        else {
            panic!("{said:?}")
        };
        assert_eq!(stamp.credentials.session, SessionId(2));
    }
    another_is_used();
    mutant::assert_caught("stale-sessions-used", another_is_used);
}

#[test]
fn a_client_that_ends_closes_its_session_unless_something_in_it_is_unknown() {
    let (mut script, link) = Script::warm();
    script.client.leave(script.now);
    let said = script.read(link);
    assert!(matches!(said.as_slice(), [(_, Said::Close(SessionId(1), Sequence(1)))]), "{said:?}");

    fn an_unknown_outcome_stays_known() {
        let (mut script, link) = Script::warm();
        script.submit("lost", 1_000_000).expect("room");
        script.wait(1_000_000);
        assert!(matches!(script.done.pop(), Some((_, Err(ClientError::Unknown { id: Some(_), .. })))));
        script.client.leave(script.now);
        assert!(script.read(link).iter().all(|(_, said)| matches!(said, Said::Increment(..))));
    }
    an_unknown_outcome_stays_known();
    mutant::assert_caught("closed-before-all-is-known", an_unknown_outcome_stays_known);
}

#[test]
fn a_session_that_was_opened_by_a_second_copy_is_closed() {
    let mut script = Script::new(&["s0"]);
    script.submit("first", LONG).expect("room");
    let link = script.connect(&welcome(1));
    let first = script.read(link)[0].0;
    script.wait(CLIENT_RETRY_MICROS_MAX);
    let second = script.read(link);
    let [(second, Said::Open)] = second.as_slice() else { panic!("{second:?}") };
    script.open(link, first);
    script.increment(link);
    script.open(link, *second);
    let said = script.read(link);
    assert!(matches!(said.as_slice(), [(_, Said::Close(SessionId(2), Sequence(0)))]), "{said:?}");
}

#[test]
fn a_retry_keeps_its_sequence_number_and_a_late_reply_to_any_attempt_completes_it() {
    let (mut script, link) = Script::warm();
    script.submit("a", LONG).expect("room");
    let (first, stamp) = script.increment(link);
    script.wait(CLIENT_RETRY_MICROS_MAX);
    let (second, again) = script.increment(link);
    assert_eq!(stamp, again);
    assert_ne!(first, second);
    script.acknowledge(link, first);
    assert!(matches!(script.done.pop(), Some((_, Ok(Answer::Incremented(_))))));
    script.write(link, |encoder, out| encoder.error(out, second, ErrorCode::Forgotten, "late"));
    assert!(script.done.is_empty() && script.client.unsent(link).is_empty(), "nobody waits for it");
    assert!(script.client.links.get(link).is_some(), "and it is no offence");
}

#[test]
fn a_request_is_retried_in_a_new_session_if_its_only_attempt_finds_the_session_expired() {
    let (mut script, link) = Script::warm();
    script.submit("a", LONG).expect("room");
    let (id, _) = script.increment(link);
    script.write(link, |encoder, out| encoder.error(out, id, ErrorCode::SessionExpired, "old"));
    let said = script.read(link);
    assert_eq!(said[0].1, Said::Open, "{said:?}");
    script.open(link, said[0].0);
    let (id, stamp) = script.increment(link);
    assert_eq!((stamp.credentials.session, stamp.sequence), (SessionId(2), Sequence(1)));
    script.acknowledge(link, id);
    assert!(matches!(script.done.pop(), Some((_, Ok(_)))));
}

/// A request that was sent twice, and refused the second time because the session had expired.
fn half_expired() -> (Script, LinkId, u64, SessionStamp) {
    let (mut script, link) = Script::warm();
    script.submit("a", LONG).expect("room");
    let (first, _) = script.increment(link);
    script.wait(CLIENT_RETRY_MICROS_MAX);
    let (second, stamp) = script.increment(link);
    script.write(link, |encoder, out| encoder.error(out, second, ErrorCode::SessionExpired, "old"));
    assert!(script.done.is_empty(), "the other may have been applied, and its answer is to come");
    (script, link, first, stamp)
}

#[test]
fn a_request_whose_copies_were_all_refused_gets_a_new_number() {
    let (mut script, link, first, _) = half_expired();
    script.write(link, |encoder, out| encoder.error(out, first, ErrorCode::SessionExpired, "old"));
    let said = script.read(link);
    assert_eq!(said[0].1, Said::Open, "{said:?}");
}

#[test]
fn the_outcome_is_unknown_if_the_session_expires_while_another_attempt_is_in_doubt() {
    let (mut script, link, _, stamp) = half_expired();
    script.step(Event::Disconnected(link, "gone".to_owned()));
    script.wait(CLIENT_DIAL_BACK_OFF_MICROS_MIN);
    let link = script.connect(&welcome(1));
    let (third, again) = script.increment(link);
    assert_eq!(stamp.sequence, again.sequence);
    script.write(link, |encoder, out| encoder.error(out, third, ErrorCode::SessionExpired, "old"));
    let Some((_, Err(ClientError::Unknown { id: Some(id), increments: 1, .. }))) = script.done.pop() else {
        panic!("unknown");
    };
    assert_eq!((id.credentials, id.sequence), (stamp.credentials, stamp.sequence));
    assert!(script.read(link).is_empty(), "it is not sent under another session");
}

#[test]
fn an_unknown_outcome_holds_back_the_low_water_mark_until_the_session_is_replaced() {
    let (mut script, link) = Script::warm();
    script.submit("lost", 1_000_000).expect("room");
    script.increment(link);
    script.wait(1_000_000);
    script.read(link);
    assert!(matches!(script.done.pop(), Some((_, Err(ClientError::Unknown { .. })))));
    let mut sessions = BTreeSet::new();
    for _ in 0..SESSION_SPAN_MAX + 10 {
        script.submit("a", LONG).expect("room");
        let said = script.read(link);
        let mut queue: VecDeque<(u64, Said)> = said.into();
        while let Some((id, said)) = queue.pop_front() {
            match said {
                Said::Open => {
                    script.open(link, id);
                    queue.extend(script.read(link));
                }
                Said::Increment(Some(stamp), _) => {
                    let held_up = stamp.credentials.session != SessionId(1) || stamp.acked_up_to == Sequence(1);
                    assert!(held_up, "the mark passes the lost number: {stamp:?}");
                    sessions.insert(stamp.credentials.session);
                    script.acknowledge(link, id);
                }
                other => panic!("{other:?}"),
            }
        }
        assert!(matches!(script.done.pop(), Some((_, Ok(_)))));
    }
    assert_eq!(sessions.len(), 2, "the second has no number that is lost");
}

#[test]
fn links_of_a_forked_process_have_new_ids() {
    let (mut script, link) = Script::warm();
    script.client.begin_anew(2);
    script.submit("a", LONG).expect("room");
    assert!(script.dials[0].0 > link);
}

#[test]
fn a_partly_sent_request_counts_as_not_sent() {
    let (mut script, link) = Script::warm();
    script.submit("a", 1_000_000).expect("room");
    let count = script.client.unsent(link).len();
    script.step(Event::Sent(link, count - 1));
    script.step(Event::Disconnected(link, "reset".to_owned()));
    script.wait(1_000_000);
    let result = script.done.pop().expect("ended").1;
    assert!(matches!(&result, Err(ClientError::Unreachable { reason }) if reason.contains("s0: reset")), "{result:?}");
}

#[test]
fn stores_are_connected_to_when_a_few_requests_wanted_them() {
    let mut script = Script::new(&["seed"]);
    script.submit("first", LONG).expect("room");
    let seed = script.connect(&Welcome { node: NodeId(2), ..welcome(2) });
    let said = script.read(seed);
    script.open(seed, said[0].0);
    // Some of these keys belong to each of the two shards.
    for number in 0..8 * CLIENT_DIAL_AFTER {
        script.submit(&format!("key {number}"), LONG).expect("room");
    }
    let dialled: BTreeSet<String> = script.dials.iter().map(|(_, address)| address.to_string()).collect();
    assert_eq!(dialled, ["s0", "s1"].map(str::to_owned).into());
    let link = script.connect(&welcome(2));
    let owner = usize::from(&*script.addresses[&link] == "s1");
    script.read(seed);
    let mine =
        (0..100).map(|number| format!("more {number}")).find(|key| script.client.shard_of(key.as_bytes()) == owner);
    script.submit(&mine.expect("half of all keys"), LONG).expect("room");
    script.increment(link);
    assert!(script.read(seed).is_empty());
}

#[test]
fn pending_requests_and_connections_are_bounded() {
    let mut script = Script::new(&["s0", "s1", "s2"]);
    let room = script.client.links.options.config.requests_max;
    let mut accepted = 0;
    while script.submit("a", LONG).is_ok() {
        accepted += 1;
    }
    assert_eq!(accepted, room);
    assert!(matches!(script.submit("a", LONG), Err(SubmitError::Full(Op::Increment { .. }))));
    for _ in 0..50 {
        script.wait(CLIENT_DIAL_MICROS_MAX);
        let (links, endpoints, unsent) = script.client.links.sizes();
        assert!(links <= 3 && endpoints == 3 && unsent == 0);
    }
    let mut heavy = Script::new(&["s0"]);
    heavy.client.links.options.config.request_bytes_max = 5_000;
    assert!((0..100).any(|_| heavy.submit("a", LONG).is_err()));
    assert!(heavy.client.bytes <= 5_000);
}

#[test]
fn a_server_that_gives_out_a_session_twice_is_disconnected() {
    let (mut script, link) = Script::warm();
    script.wait(AGE / 2);
    script.submit("a", LONG).expect("room");
    let said = script.read(link);
    script.sessions = 0;
    script.open(link, said[0].0);
    assert!(script.client.links.get(link).is_none(), "the link is given up");
    assert_eq!(script.client.sessions.len(), 1);
}

#[test]
fn another_cluster_behind_a_known_address_is_refused() {
    let (mut script, link) = Script::warm();
    script.step(Event::Disconnected(link, "restarted".to_owned()));
    script.submit("a", LONG).expect("room");
    script.wait(1_000_000);
    let other = Welcome { cluster_id: ClusterId(6), ..welcome(1) };
    let link = script.connect(&other);
    assert!(script.client.links.get(link).is_none());
    assert!(script.done.is_empty(), "its deadline is far");
}

/// Otherwise the next holder would not know of a request that was sent after the session was closed, and would send it
/// again in another session, where it would count twice.
#[test]
fn a_session_that_is_being_closed_takes_no_more_numbers() {
    let mut script = Script::new(&["s0"]);
    let open = |script: &mut Script| {
        let op = Op::Open { name: b"job".to_vec() };
        script.client.submit(script.now, op, script.now.plus(LONG)).expect("room");
        script.drain();
    };
    open(&mut script);
    let link = script.connect(&welcome(1));
    let said = script.read(link);
    script.open(link, said[0].0);
    script.submit_numbered(1).expect("the session's first");
    let (id, _) = script.increment(link);
    script.acknowledge(link, id);
    script.client.submit(script.now, Op::Close, script.now.plus(LONG)).expect("everything is answered");
    script.drain();
    assert_eq!(script.client.next_number(), None);
    assert!(matches!(script.submit_numbered(2), Err(SubmitError::Refused(_))));
    // Opening the session again tells whether it was closed.
    open(&mut script);
    let said = script.read(link);
    assert_eq!(
        said.iter().map(|(_, said)| said.clone()).collect::<Vec<_>>(),
        [Said::Close(SessionId(1), Sequence(1)), Said::Open]
    );
    script.open(link, said[1].0);
    assert_eq!(script.client.next_number(), Some(Sequence(1)));
    script.write(link, |encoder, out| encoder.close_session_reply(out, said[0].0));
    assert!(matches!(script.done.pop(), Some((_, Ok(Answer::Closed)))));
    assert_eq!(script.client.next_number(), Some(Sequence(1)), "the answer is about the session before");
}

/// So a late copy cannot end a run that has begun since.
#[test]
fn a_name_is_forgotten_in_the_version_that_the_client_has_asked_for() {
    let (mut script, link) = Script::warm();
    let (none, version) = (NameVersion(0), NameVersion(7));
    // The last answer is that of a retry whose first attempt has forgotten the name.
    for (known, still_known, expected) in [(false, false, false), (true, true, true), (true, false, true)] {
        let op = Op::ForgetSession { name: b"job".to_vec() };
        script.client.submit(script.now, op, script.now.plus(LONG)).expect("room");
        script.drain();
        let said = script.read(link);
        let [(id, Said::Forget(asked))] = said[..] else { panic!("{said:?}") };
        assert_eq!(asked, none, "it asks first");
        let answer = if known { version } else { none };
        script.write(link, |encoder, out| encoder.forget_session_reply(out, id, known, answer));
        if known {
            script.wait(1_000_000);
            let said = script.read(link);
            let [(id, Said::Forget(asked))] = said[..] else { panic!("{said:?}") };
            assert_eq!(asked, version);
            script.write(link, |encoder, out| encoder.forget_session_reply(out, id, still_known, none));
        }
        let Some((_, Ok(Answer::Forgotten { was_known }))) = script.done.pop() else { panic!("forgotten") };
        assert_eq!(was_known, expected);
    }
}

/// A client that has taken over a session. The earlier holder used the numbers up to 5, and had answers up to 4.
fn taken_over() -> (Script, LinkId) {
    let mut script = Script::new(&["s0"]);
    let op = Op::Open { name: b"job".to_vec() };
    script.client.submit(script.now, op, script.now.plus(LONG)).expect("room");
    script.drain();
    let link = script.connect(&welcome(1));
    let said = script.read(link);
    let credentials = Credentials { session: SessionId(1), epoch: SessionEpoch(2), token: SessionToken(3) };
    let opened = Opened { credentials, age_micros_max: AGE, progress: Sequence(0), resumed: true, input: None };
    script.write(link, |encoder, out| encoder.open_session_reply(out, said[0].0, &opened));
    script.wait(1_000_000);
    let said = script.read(link);
    let attached = AttachReply { floor: Sequence(4), reached: Sequence(5), ..AttachReply::default() };
    script.write(link, |encoder, out| encoder.attach_session_reply(out, said[0].0, &attached));
    let Some((_, Ok(Answer::Opened(named)))) = script.done.pop() else { panic!("opened") };
    assert_eq!((named.settled, named.reached, named.resumed), (Sequence(4), Sequence(5), true));
    (script, link)
}

#[test]
fn closing_a_session_before_resending_the_previous_holders_requests_is_caught() {
    let (mut script, _) = taken_over();
    let closes = || script.client.submit(script.now, Op::Close, script.now.plus(LONG)).is_ok();
    let closed = mutant::with(mutant::caught_here("closed-short-of-former-holder"), closes);
    assert!(closed);
}

/// Otherwise the requests that the earlier holder had sent would count again in the next session.
#[test]
fn a_session_cannot_be_closed_until_the_previous_holders_requests_are_settled() {
    let (mut script, link) = taken_over();
    assert!(matches!(script.client.submit(script.now, Op::Close, script.now.plus(LONG)), Err(SubmitError::Refused(_))));
    script.submit_numbered(5).expect("its turn");
    // This refusal says nothing about the attempt of the earlier holder, which may have been applied.
    let (id, _) = script.increment(link);
    script.write(link, |encoder, out| encoder.error(out, id, ErrorCode::TooLarge, "no"));
    assert!(matches!(script.done.pop(), Some((_, Err(ClientError::Unknown { .. })))));
    script.submit_numbered(5).expect("a number that was left");
    let (id, _) = script.increment(link);
    script.acknowledge(link, id);
    script.client.submit(script.now, Op::Close, script.now.plus(LONG)).expect("all that was sent is answered");
}

/// Opens a session that tracks its input, with these answers of the server.
fn opened_tracked(opened: Opened, attached: Option<AttachReply>) -> (Script, LinkId, Named) {
    let mut script = Script::new(&["s0"]);
    let op = Op::OpenTracked { name: b"job".to_vec() };
    script.client.submit(script.now, op, script.now.plus(LONG)).expect("room");
    script.drain();
    let link = script.connect(&welcome(1));
    let said = script.read(link);
    script.write(link, |encoder, out| encoder.open_session_reply(out, said[0].0, &opened));
    if let Some(attached) = attached {
        script.wait(1_000_000);
        let said = script.read(link);
        script.write(link, |encoder, out| encoder.attach_session_reply(out, said[0].0, &attached));
    }
    let Some((_, Ok(Answer::Opened(named)))) = script.done.pop() else { panic!("opened") };
    (script, link, named)
}

#[test]
fn a_resumed_session_reports_the_input_progress_of_earlier_runs() {
    let credentials = Credentials { session: SessionId(1), epoch: SessionEpoch(2), token: SessionToken(3) };
    let input = |digest, is_complete| Some(InputProgress { digest, is_complete });
    let opened =
        Opened { credentials, age_micros_max: AGE, progress: Sequence(3), resumed: true, input: input(33, false) };
    let told = |opened, attached| {
        let (script, _, named) = opened_tracked(opened, attached);
        let next = script.client.next_number().map(|next| next.0);
        (named.settled.0, named.reached.0, named.input, named.fenced.0, next)
    };
    let further = AttachReply { floor: Sequence(4), reached: Sequence(6), input_digest: 66, ..AttachReply::default() };
    let fenced = AttachReply { fenced: Sequence(5), ..further.clone() };
    assert_eq!(told(opened, Some(further)), (4, 6, input(66, false), 0, Some(5)));
    assert_eq!(told(opened, Some(fenced)), (4, 6, input(66, false), 5, Some(5)));
    assert_eq!(told(opened, Some(AttachReply::default())), (3, 3, input(33, false), 0, Some(4)));
    assert_eq!(told(Opened { resumed: false, ..opened }, None), (3, 3, input(33, false), 0, Some(4)));
    let complete = Opened { credentials: Credentials::default(), resumed: false, input: input(33, true), ..opened };
    assert_eq!(told(complete, None), (3, 3, input(33, true), 0, None), "there is nothing to be done");
}

/// Otherwise the next run would take the request for counted: shards drop fences up to the acknowledged number.
#[test]
fn a_fenced_request_with_tracked_input_holds_back_the_low_water_mark() {
    let credentials = Credentials { session: SessionId(1), epoch: SessionEpoch(1), token: SessionToken(3) };
    let input = Some(InputProgress::default());
    let opened = Opened { credentials, age_micros_max: AGE, progress: Sequence(0), resumed: false, input };
    let (mut script, link, _) = opened_tracked(opened, None);
    let submit = |script: &mut Script, number, batch| {
        let delivery = Delivery::Tracked { number: Sequence(number), input_digest: 7 };
        let op = Op::Increment { batch, want_values: false, delivery };
        script.client.submit(script.now, op, script.now.plus(LONG)).expect("room");
        script.drain();
        script.increment(link)
    };
    let mut both = one();
    both.push(b"b", 1).expect("fits");
    let (id, _) = submit(&mut script, 1, both);
    let reply = IncrementReply {
        parts: vec![Part { keys: 2, ..Part::default() }],
        outcomes: vec![ErrorCode::Ok as u8, ErrorCode::Fenced as u8],
        ..IncrementReply::default()
    };
    script.write(link, |encoder, out| encoder.increment_reply(out, id, &reply));
    assert!(matches!(script.done.pop(), Some((_, Ok(Answer::Incremented(_))))));
    let (_, stamp) = submit(&mut script, 2, one());
    assert_eq!(stamp.acked_up_to, Sequence(0));
}

/// A request that was fenced in all shards is not acknowledged either: without that part, the input is not complete.
#[test]
fn a_request_that_some_shards_fenced_is_not_acknowledged_in_a_named_session() {
    let (mut script, link) = taken_over();
    let mut both = one();
    both.push(b"b", 1).expect("fits");
    let op = Op::Increment { batch: both, want_values: false, delivery: Delivery::Numbered(Sequence(5)) };
    script.client.submit(script.now, op, script.now.plus(LONG)).expect("its turn");
    script.drain();
    let (id, _) = script.increment(link);
    let reply = IncrementReply {
        parts: vec![Part { keys: 2, ..Part::default() }],
        outcomes: vec![ErrorCode::Ok as u8, ErrorCode::Fenced as u8],
        ..IncrementReply::default()
    };
    script.write(link, |encoder, out| encoder.increment_reply(out, id, &reply));
    assert!(matches!(script.done.pop(), Some((_, Ok(Answer::Incremented(_))))));
    script.submit_numbered(6).expect("the next");
    let (_, stamp) = script.increment(link);
    assert_eq!(stamp.acked_up_to, Sequence(4));
}

/// It may have been applied, even if another client has the session now, or a retry is in flight.
#[test]
fn a_number_that_was_sent_is_never_called_refused() {
    let (mut script, link) = taken_over();
    let taken = |script: &mut Script, id| {
        script.write(link, |encoder, out| encoder.error(out, id, ErrorCode::SessionTaken, "elsewhere"));
        script.done.pop().expect("ended").1
    };
    script.submit_numbered(5).expect("its turn");
    let again = script.submit_numbered(5);
    assert!(matches!(again, Err(SubmitError::Refused(ClientError::Unknown { id: Some(_), .. }))), "{again:?}");
    let (fifth, _) = script.increment(link);
    script.submit_numbered(6).expect("the next");
    let (sixth, _) = script.increment(link);
    assert!(matches!(taken(&mut script, sixth), Err(ClientError::Refused { code: ErrorCode::SessionTaken, .. })));
    assert!(matches!(taken(&mut script, fifth), Err(ClientError::Unknown { .. })), "a former holder had sent it");
    script.submit_numbered(5).expect("a number that was left");
    let (id, _) = script.increment(link);
    assert!(matches!(taken(&mut script, id), Err(ClientError::Unknown { .. })));
    script.submit_numbered(4).expect("answered before");
    assert!(matches!(script.done.pop(), Some((_, Ok(Answer::Settled)))));
}

#[test]
fn a_server_that_opens_no_session_is_not_called_unreachable() {
    let mut script = Script::new(&["db"]);
    script.submit("a", 100_000).expect("room");
    script.connect(&welcome(1));
    script.wait(100_000);
    let error = script.done.pop().expect("ended").1.unwrap_err();
    let expected = "no reply arrived in time, although a server was reached; check the cluster with `dkc status`";
    assert_eq!(error, ClientError::Unreachable { reason: expected.to_owned() });
}

/// If the first name server is down, a resolver asks the second one only after 5 s.
#[test]
fn a_slow_name_server_does_not_keep_a_client_from_connecting() {
    let mut script = Script::new(&["db"]);
    script.submit("a", LONG).expect("room");
    let (link, _) = script.dials[0];
    script.client.lookup_started(script.now, link);
    script.wait(CLIENT_DIAL_MICROS_MAX + 1_000_000);
    assert!(script.client.links.unreachable_reason().contains("still being looked up"));
    script.client.lookup_ended(script.now, link);
    script.wait(CLIENT_DIAL_MICROS_MAX - 1);
    let link = script.connect(&welcome(1));
    assert_eq!(script.read(link)[0].1, Said::Open);

    let mut script = Script::new(&["db"]);
    script.submit("a", LONG).expect("room");
    let (link, _) = script.dials[0];
    // A client that looks up names without doing anything else reports only that it is done.
    script.now = script.now.plus(CLIENT_DIAL_MICROS_MAX + 1_000_000);
    script.client.lookup_ended(script.now, link);
    script.wait(CLIENT_DIAL_MICROS_MAX - 1);
    assert!(script.client.links.get(link).is_some());
    script.wait(1);
    assert!(script.client.links.get(link).is_none());
}

#[test]
fn a_silent_server_is_disconnected() {
    let (mut script, link) = Script::warm();
    script.wait(CLIENT_SILENCE_MICROS_MAX);
    assert!(script.client.links.get(link).is_some(), "nobody has asked it for anything");
    let op = Op::Increment { batch: one(), want_values: false, delivery: Delivery::AtMostOnce };
    script.client.submit(script.now, op, script.now.plus(LONG)).expect("room");
    script.drain();
    script.read(link);
    script.wait(CLIENT_SILENCE_MICROS_MAX - 1);
    assert!(script.done.is_empty());
    script.wait(1);
    assert!(matches!(script.done.pop(), Some((_, Err(ClientError::Unknown { .. })))), "it went once");
    assert!(script.client.links.get(link).is_none());
}

fn numbered(number: u64) -> Op {
    Op::Increment { batch: one(), want_values: false, delivery: Delivery::Numbered(Sequence(number)) }
}

fn one() -> Batch {
    let mut batch = Batch::new();
    batch.push(b"a", 1).expect("fits");
    batch
}

/// A link to a node that leads all shards, but is slow to answer a request. The client is about to connect to another
/// node. Returns the id of the request, and the map.
fn slow_leader() -> (Script, LinkId, u64, Welcome) {
    let (mut script, first) = Script::warm();
    let mut both = welcome(2);
    both.map_epoch = 2;
    both.stores[1].node = NodeId(2);
    both.shards.iter_mut().for_each(|shard| shard.store = StoreId(0));
    script.client.links.ask_for_map(first);
    let said = script.read(first);
    script.write(first, |encoder, out| encoder.welcome(out, said[0].0, &both));
    script.wait(CLIENT_DIAL_STAGGER_MICROS);
    // The second node is dialled only when the first one is slow.
    script.submit("a", LONG).expect("room");
    let (id, _) = script.increment(first);
    script.wait(CLIENT_HEDGE_MICROS_MIN);
    (script, first, id, both)
}

/// Links to two nodes, of which the first leads all shards.
fn two_links() -> (Script, LinkId, LinkId) {
    let (mut script, first, id, both) = slow_leader();
    let second = script.connect(&Welcome { node: NodeId(2), ..both });
    let (copy, _) = script.increment(second);
    script.acknowledge(second, copy);
    script.acknowledge(first, id);
    script.done.clear();
    (script, first, second)
}

#[test]
fn a_local_read_does_not_wait_behind_requests_for_the_leader() {
    let (mut script, first, ..) = slow_leader();
    script.submit("b", LONG).expect("room");
    assert!(script.read(first).is_empty(), "it waits for the other node");
    let mut keys = PackedKeys::default();
    keys.push(b"a");
    let op = Op::Get { keys, reading: ReadConsistency::Local };
    script.client.submit(script.now, op, script.now.plus(LONG)).expect("room");
    let said = script.read(first);
    assert!(matches!(said.as_slice(), [(_, Said::Other)]), "{said:?}");
}

/// Refusals come at once. An overloaded cluster must not get more load for them.
#[test]
fn refusals_do_not_add_to_the_hedging_budget() {
    let (mut script, link) = Script::warm();
    while script.client.hedging.take_hedge(0) {}
    script.submit("a", LONG).expect("room");
    for _ in 0..2 * CLIENT_ANSWERS_PER_HEDGE {
        let (id, _) = script.increment(link);
        script.write(link, |encoder, out| encoder.error(out, id, ErrorCode::Overloaded, "busy"));
        script.wait(CLIENT_BACK_OFF_MICROS_MAX);
    }
    assert!(!script.client.hedging.take_hedge(0));
}

#[test]
fn a_slow_server_is_avoided_for_a_while() {
    let (mut script, first, second) = two_links();
    script.submit("b", LONG).expect("room");
    assert!(script.read(first).is_empty(), "the answer it gave was for nobody");
    let (id, _) = script.increment(second);
    script.acknowledge(second, id);
    script.wait(CLIENT_AVOID_MICROS_MIN);
    script.submit("c", LONG).expect("room");
    let (id, _) = script.increment(first);
    script.write(first, |encoder, out| encoder.error(out, id, ErrorCode::Unavailable, "cut off"));
    script.wait(CLIENT_BACK_OFF_MICROS_MAX);
    script.increment(second);
}

#[test]
fn a_slow_cluster_gets_few_hedged_requests() {
    let (mut script, first, second) = two_links();
    script.wait(CLIENT_AVOID_MICROS_MIN);
    script.submit("whether it serves again", LONG).expect("room");
    let (id, _) = script.increment(first);
    script.acknowledge(first, id);
    for number in 0..200 {
        script.submit(&format!("key {number}"), LONG).expect("room");
    }
    script.wait(CLIENT_HEDGE_MICROS_MIN);
    let copies = script.read(second).len();
    assert!((1..=CLIENT_HEDGES_MAX as usize).contains(&copies), "{copies} copies");
}

/// Longer than the first back-offs take, and shorter than a server is avoided.
const SOON: u64 = CLIENT_AVOID_MICROS_MIN / 10;

/// Two links that are both avoided: the second has just refused a request, which is in flight on the first again.
fn two_avoided() -> (Script, LinkId, LinkId) {
    let (mut script, first, second) = two_links();
    script.submit("b", LONG).expect("room");
    let (id, _) = script.increment(second);
    script.write(second, |encoder, out| encoder.error(out, id, ErrorCode::Unknown, "the leader is gone"));
    script.wait(SOON);
    (script, first, second)
}

/// While the leader is cut off, each of the two other nodes may fail a request, because it did not reach the leader.
/// Clients must still send requests to them at once, and not wait for the leader.
#[test]
fn if_all_servers_are_avoided_they_still_get_requests() {
    let (mut script, first, second) = two_avoided();
    script.increment(first);
    script.wait(CLIENT_HEDGE_MICROS_MIN);
    let (id, _) = script.increment(second);
    script.acknowledge(second, id);
    assert_eq!(script.done.len(), 1);
}

#[test]
fn a_server_that_was_elected_is_avoided_no_longer() {
    let (mut script, first, second) = two_avoided();
    let (id, _) = script.increment(first);
    let mut elected = Welcome { map_epoch: 2, ..welcome(2) };
    elected.stores[1].node = NodeId(2);
    elected.shards.iter_mut().for_each(|shard| (shard.node, shard.store) = (NodeId(2), StoreId(1)));
    script.client.links.ask_for_map(first);
    let said = script.read(first);
    script.write(first, |encoder, out| encoder.welcome(out, said[0].0, &elected));
    script.write(first, |encoder, out| encoder.error(out, id, ErrorCode::Unavailable, "cut off"));
    script.wait(SOON);
    script.increment(second);
}

#[test]
fn an_avoided_node_is_not_replaced_by_another_store_of_it() {
    let (mut script, first) = Script::warm();
    let mut three = Welcome { map_epoch: 2, ..welcome(3) };
    three.stores[2].node = NodeId(2);
    three.shards.iter_mut().for_each(|shard| shard.store = StoreId(0));
    script.client.links.ask_for_map(first);
    let said = script.read(first);
    script.write(first, |encoder, out| encoder.welcome(out, said[0].0, &three));
    script.wait(CLIENT_DIAL_STAGGER_MICROS);
    script.submit("a", LONG).expect("room");
    script.increment(first);
    script.wait(CLIENT_HEDGE_MICROS_MIN);
    assert_eq!(script.dials.iter().map(|(_, address)| &**address).collect::<Vec<_>>(), ["s2"]);
}

/// Servers also answer `Unavailable` if they have stopped waiting for something that may still be done.
#[test]
fn a_closing_that_was_given_up_is_not_called_refused() {
    let (mut script, link) = taken_over();
    script.submit_numbered(5).expect("its turn");
    let (id, _) = script.increment(link);
    script.acknowledge(link, id);
    script.done.clear();
    script.client.submit(script.now, Op::Close, script.now.plus(AGE)).expect("everything is answered");
    script.drain();
    for (code, text) in [(ErrorCode::Unavailable, "no answer in time"), (ErrorCode::Overloaded, "busy")] {
        let said = script.read(link);
        script.write(link, |encoder, out| encoder.error(out, said[0].0, code, text));
        script.wait(CLIENT_BACK_OFF_MICROS_MAX);
    }
    script.wait(AGE);
    assert!(matches!(script.done.pop(), Some((_, Err(ClientError::Unreachable { .. })))));
}

#[test]
fn a_closing_that_was_lost_on_its_way_is_not_called_refused() {
    let (mut script, link) = taken_over();
    script.submit_numbered(5).expect("its turn");
    let (id, _) = script.increment(link);
    script.acknowledge(link, id);
    script.done.clear();
    script.client.submit(script.now, Op::Close, script.now.plus(AGE)).expect("everything is answered");
    script.drain();
    assert_eq!(script.read(link).len(), 1);
    script.step(Event::Disconnected(link, "gone".to_owned()));
    script.wait(CLIENT_DIAL_BACK_OFF_MICROS_MIN);
    let link = script.connect(&welcome(1));
    let said = script.read(link);
    script.write(link, |encoder, out| encoder.error(out, said[0].0, ErrorCode::Overloaded, "busy"));
    script.wait(AGE);
    assert!(matches!(script.done.pop(), Some((_, Err(ClientError::Unreachable { .. })))));
}

#[test]
fn a_cancelled_operation_reports_whether_it_may_have_been_applied() {
    let (mut script, link) = Script::warm();
    script.submit("sent", LONG).expect("room");
    script.increment(link);
    let op = Op::TopK { k: 1, reading: ReadConsistency::Linearizable };
    script.client.submit(script.now, op, script.now.plus(LONG)).expect("room");
    assert_eq!(script.read(link).len(), 1);
    script.submit("refused", LONG).expect("room");
    let (id, _) = script.increment(link);
    script.write(link, |encoder, out| encoder.error(out, id, ErrorCode::Overloaded, "busy"));
    script.step(Event::Disconnected(link, "gone".to_owned()));
    script.submit("not sent", LONG).expect("room");
    script.done.clear();
    script.client.cancel_all();
    script.drain();
    let said: Vec<String> =
        script.done.iter().map(|(_, result)| result.as_ref().expect_err("no answer came").to_string()).collect();
    assert_eq!(
        said,
        [
            "an increment was sent but got no reply, and may have been applied: cancelled before the reply arrived",
            "cancelled",
            "unavailable: cancelled; the last reply was: busy",
            "cancelled before it was sent; nothing was applied",
        ]
    );
}
