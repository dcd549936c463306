//! Requests that need the time, while the store does not know it.

use super::*;
use dkc_types::limits::LEADER_WAIT_MICROS_MAX;
use dkc_wire::client::IncrementRequest;

const MINUTELY: Scope = Scope { namespace: NamespaceId(1), at: None };
const MINUTE: u64 = 28_000_000;

fn without_clock() -> Subject {
    let mut nodes = ClusterState::default();
    nodes.raise_level(FormatLevel::NEWEST);
    let periods = Some(Periods { seconds: 60, kept: 1 });
    let namespace = Namespace { name: "a".into(), periods, ..Namespace::default() };
    nodes.apply(&ClusterCommand::Change(ClusterChange::CreateNamespace(namespace))).expect("created");
    let mut subject = Subject::new(1);
    subject.gateway.cluster_changed(&Arc::new(nodes));
    subject.greet()
}

/// An increment without a frame, as Redis clients send it. Returns the bytes that it holds.
fn increment(subject: &mut Subject, scope: Scope) -> usize {
    let (key_ends, deltas) = ([1u32.to_le_bytes()], [1i64.to_le_bytes()]);
    let request = IncrementRequest::of_columns(b"k", &key_ends, &deltas, scope);
    subject.gateway.increment(subject.now, CLIENT, 9, request).in_flight_bytes
}

#[test]
fn only_periods_and_windows_wait_and_they_start_in_order() {
    let mut subject = without_clock();
    increment(&mut subject, MINUTELY);
    subject.send(|encoder, out| encoder.top_recent(out, 2, 5, 60, ReadConsistency::Linearizable));
    assert!(matches!(subject.output(), (replies, parts) if replies.is_empty() && parts.is_empty()));
    increment(&mut subject, Scope::default());
    assert_eq!(subject.output().1.len(), 1, "counting does not need a clock");
    subject.gateway.set_clock(Some(WallClock::showing(subject.now, MINUTE * 60_000_000)));
    subject.send(|encoder, out| encoder.within(MINUTELY).top_k(out, 3, 5, ReadConsistency::Linearizable));
    assert_eq!(subject.gateway.take_output().deadline, Some(subject.now));
    subject.gateway.tick(subject.now);
    let bodies: Vec<PartBody> = subject.output().1.into_iter().map(|part| part.body).collect();
    let [PartBody::Increment { count: 1, .. }, PartBody::TopRecent { from, .. }, PartBody::Scoped(scope, _)] =
        bodies[..]
    else {
        panic!("{bodies:?}")
    };
    assert_eq!((from, scope.period), (UnixSeconds((MINUTE - 1) * 60), MINUTE));
}

#[test]
fn the_wait_has_a_limit_and_releases_what_the_request_held() {
    let mut subject = without_clock();
    let held = increment(&mut subject, MINUTELY);
    let deadline = subject.now.plus(LEADER_WAIT_MICROS_MAX);
    assert_eq!(subject.gateway.take_output().deadline, Some(deadline));
    subject.gateway.tick(deadline);
    let output = subject.gateway.take_output();
    let [ReplyFrame { refused: Some(ErrorCode::Unavailable), released, .. }] = output.frames[..] else {
        panic!("{output:?}")
    };
    assert!(released == held && held > 0 && output.parts.is_empty() && subject.gateway.in_flight() == 0);
}

#[test]
fn a_refusal_does_not_blame_a_wait_for_the_clock_that_has_ended() {
    let mut subject = without_clock();
    increment(&mut subject, MINUTELY);
    subject.send(|encoder, out| encoder.top_recent(out, 2, 5, 60, ReadConsistency::Linearizable));
    subject.gateway.set_clock(Some(WallClock::showing(subject.now, MINUTE * 60_000_000)));
    subject.gateway.tick(subject.now);
    let code = ErrorCode::Unavailable;
    for PartRequest { ticket, shard, .. } in subject.output().1 {
        subject.gateway.on_reply(PartReply { ticket, shard, body: PartResult::Refused { code } });
    }
    assert_eq!(subject.output().0, [9, 2].map(|id| (id, Reply::Error { code, text: code.advice().into() })));
}
