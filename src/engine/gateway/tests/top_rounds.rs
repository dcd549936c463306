//! TopK requests that share a round.

use super::rights;
use crate::gateway::ReadRoom;
use crate::gateway::in_flight::InFlight;
use crate::gateway::in_flight::parked::TOP_QUEUE_MICROS_MAX;
use crate::gateway::tests::*;
use crate::gateway::top::rounds::{OPEN_MICROS_MAX, ROUND_KEYS_MAX, ROUND_REQUESTS_MAX, RUNNING_ROUNDS_MAX};
use dkc_types::consistency::ReadConsistency::{Linearizable, Local};
use dkc_types::limits::TOP_KEYS_MAX;
use dkc_types::ranking::TieOrder;
use dkc_types::user::{NamespaceFilter, Right, Rights};

impl Subject {
    fn top(&mut self, id: u64, k: u32) {
        self.send(|encoder, out| encoder.top_k(out, id, k, Linearizable));
    }

    /// Answers parts with counts that fall from `highest`.
    fn answer_tops(&mut self, parts: &[PartRequest], highest: i64) {
        parts.iter().for_each(|part| self.gateway.on_reply(top_answer(part, highest)));
    }

    /// The ids and counts of the replies, and the parts.
    fn tops(&mut self) -> (Vec<(u64, Vec<i64>)>, Vec<PartRequest>) {
        let (replies, parts) = self.output();
        let counts = |(id, reply)| match reply {
            Reply::TopK(top) => (id, top.counts),
            other => panic!("{other:?}"),
        };
        (replies.into_iter().map(counts).collect(), parts)
    }

    /// The ids and codes of the replies, which are all errors.
    fn errors(&mut self) -> Vec<(u64, ErrorCode)> {
        let code = |(id, reply)| match reply {
            Reply::Error { code, .. } => (id, code),
            other => panic!("{other:?}"),
        };
        self.output().0.into_iter().map(code).collect()
    }

    fn pass(&mut self, micros: u64) {
        self.now = self.now.plus(micros);
        self.gateway.tick(self.now);
    }

    /// Begins as many rounds with `k` 1 as may run at once. Returns their parts.
    fn fill_running_rounds(&mut self) -> Vec<PartRequest> {
        let begin = |id| {
            self.top(100 + id as u64, 1);
            self.output().1
        };
        (0..RUNNING_ROUNDS_MAX).flat_map(begin).collect()
    }

    fn assert_holds_nothing(&mut self) {
        assert_eq!(self.gateway.take_output().deadline, None);
        let Gateway { in_flight, top_rounds, .. } = &self.gateway;
        assert_eq!((in_flight.requests(), in_flight.charged_bytes(), top_rounds.kinds()), (0, 0, 0));
    }
}

#[test]
fn requests_that_come_together_share_a_round_and_each_gets_its_own_k() {
    let mut subject = Subject::greeted(2);
    [(1, 3), (2, 4), (3, 3)].into_iter().for_each(|(id, k)| subject.top(id, k));
    let (_, parts) = subject.output();
    assert_eq!(
        parts.iter().map(|part| &part.body).collect::<Vec<_>>(),
        [&PartBody::TopK { k: 4, reading: Linearizable, floor: None, ties: TieOrder::Ascending }; 2]
    );
    subject.answer_tops(&parts, 9);
    let summary = |(id, reply)| match reply {
        Reply::TopK(top) => (id, top.counts, top.parts.iter().map(|part| part.keys).collect::<Vec<_>>()),
        other => panic!("{other:?}"),
    };
    let replies: Vec<_> = subject.output().0.into_iter().map(summary).collect();
    let three = |id| (id, vec![9, 9, 8], vec![2, 1]);
    assert_eq!(replies, [three(1), (2, vec![9, 9, 8, 8], vec![2, 2]), three(3)]);
    subject.assert_holds_nothing();
}

/// T5: an increment may be acknowledged between a shard's read and the second request.
#[test]
fn a_request_does_not_join_a_running_round() {
    let mut subject = Subject::greeted(2);
    subject.top(1, 1);
    let (_, first) = subject.output();
    subject.answer_tops(&first[..1], 5);
    subject.top(2, 1);
    let (_, second) = subject.output();
    subject.answer_tops(&first[1..], 5);
    subject.answer_tops(&second, 6);
    assert_eq!(subject.tops().0, [(1, vec![5]), (2, vec![6])]);
}

#[test]
fn joining_a_running_round_is_noticed() {
    mutant::assert_caught("top-joins-a-running-round", a_request_does_not_join_a_running_round);
}

#[test]
fn only_requests_of_one_kind_share_a_round() {
    let mut state = ClusterState::default();
    state.raise_level(FormatLevel::NEWEST);
    let namespace =
        Namespace { name: "a".into(), periods: Some(Periods { seconds: 60, kept: 1 }), ..Namespace::default() };
    state.apply(&ClusterCommand::Change(ClusterChange::CreateNamespace(namespace))).expect("created");
    let mut subject = Subject::greeted(1);
    subject.gateway.cluster_changed(&Arc::new(state));
    subject.gateway.set_clock(Some(WallClock::showing(Micros(0), 600_000_000_000)));
    let period = |at: Option<u64>| Scope { namespace: NamespaceId(1), at: at.map(UnixSeconds) };
    for _ in 0..2 {
        subject.top(1, 8);
        subject.top(2, 9);
        subject.send(|encoder, out| encoder.top_k(out, 3, 8, Local));
        subject.send(|encoder, out| encoder.within(period(None)).top_k(out, 4, 8, Linearizable));
        subject.send(|encoder, out| encoder.within(period(Some(599_999))).top_k(out, 5, 8, Linearizable));
        subject.send(|encoder, out| encoder.within(Scope::default()).top_recent(out, 6, 8, 60, Linearizable));
        subject.send(|encoder, out| encoder.top_recent(out, 7, 8, 120, Linearizable));
    }
    let (replies, parts) = subject.output();
    let bodies: BTreeSet<String> = parts.iter().map(|part| format!("{:?}", part.body)).collect();
    assert_eq!((replies.len(), parts.len(), bodies.len()), (0, 7, 7), "{replies:?}");
}

#[test]
fn a_request_without_the_right_does_not_join() {
    let filter = NamespaceFilter { patterns: Vec::new(), has_default: true };
    let mut subject =
        rights::gateway(&rights::cluster(Rights { may: vec![Right::Read], namespaces: Some(filter) }), true);
    rights::log_in(&mut subject, None);
    subject.top(1, 1);
    assert_eq!(subject.errors(), [(1, ErrorCode::Unauthenticated)]);
    rights::log_in(&mut subject, Some(rights::TOKEN));
    subject.top(2, 1);
    subject.gateway.log_out(CLIENT);
    subject.top(3, 1);
    let (replies, parts) = subject.output();
    assert!(matches!(replies[..], [(3, Reply::Error { code: ErrorCode::Unauthenticated, .. })]), "{replies:?}");
    subject.answer_tops(&parts, 5);
    assert_eq!(subject.tops().0, [(2, vec![5])]);
}

#[test]
fn with_enough_running_rounds_the_next_one_waits_until_one_ends() {
    let mut subject = Subject::greeted(1);
    let running = subject.fill_running_rounds();
    assert_eq!(running.len(), RUNNING_ROUNDS_MAX);
    for id in 1..=3 {
        subject.top(id, 1);
        assert!(subject.output().1.is_empty());
    }
    subject.answer_tops(&running[..1], 5);
    let (replies, parts) = subject.tops();
    assert_eq!((replies, parts.len()), (vec![(100, vec![5])], 1));
    subject.answer_tops(&parts, 6);
    assert_eq!(subject.tops().0, [(1, vec![6]), (2, vec![6]), (3, vec![6])]);
    subject.answer_tops(&running[1..], 5);
    subject.assert_holds_nothing();
}

#[test]
fn stuck_rounds_delay_the_next_one_only_briefly() {
    let mut subject = Subject::greeted(1);
    subject.fill_running_rounds();
    subject.top(1, 1);
    assert_eq!(subject.gateway.take_output().deadline, Some(Micros(OPEN_MICROS_MAX)));
    subject.pass(OPEN_MICROS_MAX - 1);
    subject.top(2, 1);
    assert!(subject.output().1.is_empty());
    subject.pass(1);
    let (_, parts) = subject.output();
    subject.answer_tops(&parts, 6);
    assert_eq!(subject.tops().0, [(1, vec![6]), (2, vec![6])]);
}

#[test]
fn each_request_has_its_own_timeout() {
    let mut subject = Subject::greeted(1);
    subject.top(1, 1);
    subject.now = Micros(5);
    subject.top(2, 1);
    let (_, parts) = subject.output();
    subject.pass(REQUEST_WAIT_MICROS_MAX - 1);
    assert_eq!(subject.errors(), [(1, ErrorCode::Unavailable)]);
    // It takes the slot of the first request, and must not get that request's reply.
    subject.top(3, 1);
    subject.answer_tops(&parts, 5);
    assert_eq!(subject.tops().0, [(2, vec![5])]);
    subject.pass(REQUEST_WAIT_MICROS_MAX);
    assert_eq!(subject.errors(), [(3, ErrorCode::Unavailable)]);
    subject.assert_holds_nothing();
}

#[test]
fn a_round_whose_requests_have_timed_out_does_not_begin() {
    let mut subject = Subject::greeted(1);
    subject.top(1, 1);
    subject.pass(REQUEST_WAIT_MICROS_MAX);
    let (replies, parts) = subject.output();
    assert_eq!((replies.len(), parts.len()), (1, 0));
    subject.assert_holds_nothing();
}

#[test]
fn a_refusal_reaches_every_request_and_releases_what_it_held() {
    let mut subject = Subject::greeted(1);
    [1, 2].into_iter().for_each(|id| subject.top(id, 3));
    let held = subject.gateway.in_flight.charged_bytes();
    let PartRequest { ticket, shard, .. } = subject.output().1.remove(0);
    subject.gateway.on_reply(PartReply { ticket, shard, body: PartResult::Refused { code: ErrorCode::NoNamespace } });
    let frames = subject.gateway.take_output().frames;
    let outcomes: Vec<_> = frames.iter().map(|frame| (frame.refused, frame.released)).collect();
    assert_eq!(outcomes, [(Some(ErrorCode::NoNamespace), held / 2); 2]);
    subject.assert_holds_nothing();
}

#[test]
fn large_requests_wait_for_memory_in_order_and_leave_room_for_others() {
    const REQUESTS: u64 = 60;
    let mut subject = Subject::greeted(1);
    (0..REQUESTS).for_each(|id| subject.top(id, TOP_KEYS_MAX as u32));
    assert!(
        subject.gateway.in_flight.charged_bytes() > 2 * InFlight::TOP_BYTES_MAX,
        "without waiting, most would be refused"
    );
    subject.increment(100, &keys(1_000));
    let (replies, mut parts) = subject.output();
    let increment = parts.iter().position(|part| matches!(part.body, PartBody::Increment { .. }));
    subject.gateway.on_reply(applied(&parts.remove(increment.expect("it is admitted")), 3, Vec::new()));
    assert!(replies.is_empty() && matches!(subject.output().0[..], [(100, Reply::Increment(_))]));
    let mut answered = Vec::new();
    while !parts.is_empty() {
        assert!(subject.gateway.in_flight.reserved_bytes() <= InFlight::TOP_BYTES_MAX);
        subject.answer_tops(&parts, 9);
        let (replies, next) = subject.tops();
        answered.extend(replies.into_iter().map(|(id, _)| id));
        parts = next;
    }
    assert!(answered.into_iter().eq(0..REQUESTS));
    subject.assert_holds_nothing();
}

#[test]
fn reads_wait_for_the_room_that_the_runtime_gives_and_writes_do_not() {
    let mut subject = Subject::greeted(1);
    subject.gateway.set_read_room(ReadRoom { queued_bytes: 0, other_bytes: 0 });
    [1, 2].into_iter().for_each(|id| subject.top(id, 1_000));
    subject.increment(3, &keys(1_000));
    let (replies, parts) = subject.output();
    assert!(replies.is_empty() && matches!(parts[..], [PartRequest { body: PartBody::Increment { .. }, .. }]));
    subject.gateway.on_reply(applied(&parts[0], 3, Vec::new()));
    assert!(subject.gateway.awaits_memory() && !subject.gateway.has_room_for_waiting_read());

    // The reply to the first has yet to be charged, so its end makes no room for the second.
    subject.gateway.set_read_room(ReadRoom { queued_bytes: 1_500_000, other_bytes: 0 });
    assert!(subject.gateway.has_room_for_waiting_read());
    let parts = subject.output().1;
    subject.answer_tops(&parts, 9);
    let (replies, parts) = subject.tops();
    assert_eq!((replies.len(), parts.len()), (1, 0));

    // It is not started for a client that has left.
    subject.gateway.disconnect(CLIENT);
    subject.gateway.set_read_room(ReadRoom::UNLIMITED);
    assert!(subject.gateway.take_output().parts.is_empty());
    subject.assert_holds_nothing();
}

#[test]
fn a_request_that_gets_no_memory_is_refused_in_time() {
    let mut subject = Subject::greeted(1);
    subject.top(0, TOP_KEYS_MAX as u32);
    let bytes = subject.gateway.in_flight.charged_bytes();
    let queued = (InFlight::TOP_BYTES_MAX / bytes) as u64;
    (1..=queued).for_each(|id| subject.top(id, TOP_KEYS_MAX as u32));
    subject.pass(TOP_QUEUE_MICROS_MAX - 1);
    assert_eq!(subject.gateway.take_output().deadline, Some(subject.now.plus(1)));
    subject.pass(1);
    let frames = subject.gateway.take_output().frames;
    let outcomes: Vec<_> = frames.iter().map(|frame| (frame.refused, frame.released)).collect();
    assert_eq!(outcomes, [(Some(ErrorCode::Overloaded), bytes)]);
    subject.pass(REQUEST_WAIT_MICROS_MAX);
    assert_eq!(subject.errors().len() as u64, queued);
    subject.assert_holds_nothing();
}

#[test]
fn a_round_outlives_the_connection_that_carries_it_and_follows_a_split() {
    let mut subject = Subject::greeted(1);
    subject.top(1, 2);
    let (other, mut bytes) = (ConnectionId(5), Vec::new());
    subject.gateway.connections.open(other);
    subject.encoder.top_k(&mut bytes, 2, 2, Linearizable);
    subject.gateway.request(
        subject.now,
        other,
        Frame::parse(&bytes, REQUEST_BYTES_MAX).expect("intact").expect("whole"),
    );
    let PartRequest { ticket, shard, body, .. } = subject.output().1.remove(0);
    subject.gateway.disconnect(other);
    subject.gateway.on_reply(PartReply { ticket, shard, body: PartResult::Split { body: Box::new(body) } });
    let (_, children) = subject.output();
    subject.answer_tops(&children, 7);
    assert_eq!(subject.tops().0, [(1, vec![7, 7]), (2, vec![7, 7])]);
    subject.assert_holds_nothing();
}

#[test]
fn a_round_has_a_limited_number_of_requests_and_keys() {
    let largest = TOP_KEYS_MAX.next_power_of_two();
    for (k, requests_max) in [(1, ROUND_REQUESTS_MAX), (TOP_KEYS_MAX as u32, ROUND_KEYS_MAX / largest)] {
        let mut subject = Subject::greeted(1);
        (0..=requests_max).for_each(|id| subject.top(id as u64, k));
        assert_eq!(subject.output().1.len(), 2, "k = {k}");
    }
}

/// Tickets come from other nodes.
#[test]
fn an_answer_to_a_part_that_was_never_sent_fails_only_its_own_request() {
    let mut subject = Subject::greeted(1);
    [1, 2].into_iter().for_each(|id| subject.top(id, 1));
    let (_, parts) = subject.output();
    let mut stray = top_answer(&parts[0], 9);
    stray.ticket.slot -= 1;
    subject.gateway.on_reply(stray);
    assert_eq!(subject.errors(), [(1, ErrorCode::Unavailable)]);
    subject.answer_tops(&parts, 5);
    assert_eq!(subject.tops().0, [(2, vec![5])]);
    subject.assert_holds_nothing();
}
