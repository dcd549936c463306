//! Tests of operations about the cluster as a whole.

use super::*;
use dkc_types::cluster::{ClusterChange, ClusterStatus, NodeDescription};
use dkc_types::ids::NodeNumber;
use dkc_types::limits::PLANNED_NODES_MAX;
use dkc_types::operator::{ClusterPlan, OperatorKey, PlannedNode};

const NODE: NodeNumber = NodeNumber(3);

fn decommission() -> ClusterOp {
    ClusterOp::Change { key: OperatorKey(7), change: ClusterChange::Decommission(NODE) }
}

/// A client that has sent a request about the cluster. Returns the request id.
fn asked(op: ClusterOp) -> (Script, LinkId, u64) {
    let mut script = Script::new(&["s0"]);
    script.client.submit(script.now, Op::Cluster(Box::new(op)), script.now.plus(AGE)).expect("room");
    script.drain();
    let link = script.connect(&welcome(1));
    let id = only(&script.read(link));
    (script, link, id)
}

fn only(said: &[(u64, Said)]) -> u64 {
    let [(id, Said::Other)] = said else { panic!("{said:?}") };
    *id
}

/// The result of an operation that gets this reply.
fn answered(op: ClusterOp, reply: impl FnOnce(&mut Encoder, &mut Vec<u8>, u64)) -> Result<Answer, ClientError> {
    let (mut script, link, id) = asked(op);
    script.write(link, |encoder, out| reply(encoder, out, id));
    script.done.pop().expect("it has ended").1
}

#[test]
fn each_question_about_the_cluster_gets_its_answer() {
    let status = ClusterStatus { shards: 5, ..ClusterStatus::default() };
    let result = answered(ClusterOp::Status, |encoder, out, id| encoder.cluster_status_reply(out, id, &status));
    assert_eq!(result.and_then(Answer::into_cluster_status), Ok(status));
    let result = answered(decommission(), |encoder, out, id| encoder.change_cluster_reply(out, id, NODE));
    assert_eq!(result.and_then(Answer::into_changed), Ok(NODE));
    let plan = ClusterPlan { replicas: 5, ..ClusterPlan::default() };
    let op = ClusterOp::Plan { leaving: vec![NODE], joining: Vec::new() };
    let result = answered(op, |encoder, out, id| encoder.plan_cluster_reply(out, id, &plan));
    assert_eq!(result.and_then(Answer::into_plan), Ok(plan));
}

#[test]
fn a_change_is_sent_again_until_it_is_answered() {
    let (mut script, link, id) = asked(decommission());
    script.write(link, |encoder, out| encoder.error(out, id, ErrorCode::Unavailable, "no leader"));
    script.wait(CLIENT_BACK_OFF_MICROS_MAX);
    only(&script.read(link));
    // The answer to that one is lost with its connection.
    script.step(Event::Disconnected(link, "gone".to_owned()));
    script.wait(CLIENT_DIAL_BACK_OFF_MICROS_MIN);
    let link = script.connect(&welcome(1));
    let id = only(&script.read(link));
    script.write(link, |encoder, out| encoder.change_cluster_reply(out, id, NODE));
    assert_eq!(script.done.pop().expect("it has ended").1, Ok(Answer::Cluster(ClusterAnswer::Changed(NODE))));
}

#[test]
fn a_change_that_is_not_possible_ends_with_the_reason() {
    let result = answered(decommission(), |encoder, out, id| {
        encoder.error(out, id, ErrorCode::Refused, "too few nodes would be left");
    });
    let text = "too few nodes would be left".to_owned();
    assert_eq!(result, Err(ClientError::Refused { code: ErrorCode::Refused, text }));
}

#[test]
fn a_change_that_was_never_answered_is_not_called_refused() {
    let (mut script, link, id) = asked(decommission());
    script.write(link, |encoder, out| encoder.error(out, id, ErrorCode::Unknown, "no answer in time"));
    script.wait(CLIENT_BACK_OFF_MICROS_MAX);
    let id = only(&script.read(link));
    script.write(link, |encoder, out| encoder.error(out, id, ErrorCode::Overloaded, "busy"));
    script.wait(AGE);
    assert!(matches!(script.done.pop(), Some((_, Err(ClientError::InDoubt { .. })))));
}

/// The error of an operation whose first attempt ends with `first`, or is lost, and whose second one is refused.
fn refused_after(op: Op, first: Option<ErrorCode>) -> ClientError {
    let mut script = Script::new(&["s0"]);
    script.client.submit(script.now, op, script.now.plus(AGE)).expect("room");
    script.drain();
    let mut link = script.connect(&welcome(1));
    let id = only(&script.read(link));
    if let Some(code) = first {
        script.write(link, |encoder, out| encoder.error(out, id, code, "first"));
        script.wait(CLIENT_BACK_OFF_MICROS_MAX);
    } else {
        script.step(Event::Disconnected(link, "gone".to_owned()));
        script.wait(CLIENT_DIAL_BACK_OFF_MICROS_MIN);
        link = script.connect(&welcome(1));
    }
    let id = only(&script.read(link));
    script.write(link, |encoder, out| encoder.error(out, id, ErrorCode::Refused, "second"));
    script.done.pop().expect("it has ended").1.expect_err("it was refused")
}

#[test]
fn a_refused_retry_does_not_hide_an_attempt_that_may_have_been_applied() {
    use dkc_wire::client::NamespacesRequest;
    let cancel = || {
        let change = ClusterChange::Recommission(NODE);
        Op::Cluster(Box::new(ClusterOp::Change { key: OperatorKey(7), change }))
    };
    let drop = || Op::Namespaces(NamespacesRequest::Drop(dkc_types::ids::NamespaceId(1)));
    for first in [None, Some(ErrorCode::Unknown)] {
        assert!(refused_after(cancel(), first).may_be_done());
        assert!(refused_after(drop(), first).may_be_done());
        assert!(!refused_after(Op::Namespaces(NamespacesRequest::List), first).may_be_done());
    }
    for first in [Some(ErrorCode::Unavailable), Some(ErrorCode::Overloaded)] {
        assert!(!refused_after(cancel(), first).may_be_done(), "both attempts were refused");
        assert!(!refused_after(drop(), first).may_be_done(), "a server answers `Unknown` once it is decided");
    }
}

#[test]
fn a_refusal_waits_for_the_other_attempts() {
    for (code, is_in_doubt) in
        [(ErrorCode::Refused, false), (ErrorCode::Unavailable, false), (ErrorCode::Unknown, true)]
    {
        let (mut script, link, first) = asked(decommission());
        let again = (0..1_000).find_map(|_| {
            script.wait(10_000);
            script.read(link).pop()
        });
        let (second, _) = again.expect("a slow request is sent again");
        script.write(link, |encoder, out| encoder.error(out, first, ErrorCode::Refused, "not safe"));
        assert!(script.done.is_empty());
        script.write(link, |encoder, out| encoder.error(out, second, code, "second"));
        let error = script.done.pop().expect("it has ended").1.expect_err("it was refused");
        assert!(error.may_be_done() == is_in_doubt && error.to_string().contains("not safe"), "{error}");
    }
}

#[test]
fn a_change_that_is_cancelled_on_its_way_is_in_doubt() {
    let (mut script, ..) = asked(decommission());
    script.client.cancel_all();
    script.drain();
    assert!(script.done.pop().expect("it has ended").1.is_err_and(|error| error.may_be_done()));
}

#[test]
fn what_no_server_could_accept_is_not_sent() {
    let join = ClusterChange::Join { invitation: 5, replaces: None, description: NodeDescription::default() };
    let many = vec![NODE; PLANNED_NODES_MAX + 1];
    for (op, expected) in [
        (ClusterOp::Change { key: OperatorKey(7), change: join }, ErrorCode::Malformed),
        (ClusterOp::Plan { leaving: many, joining: Vec::new() }, ErrorCode::TooLarge),
        (
            ClusterOp::Plan { leaving: Vec::new(), joining: vec![PlannedNode::default(); PLANNED_NODES_MAX + 1] },
            ErrorCode::TooLarge,
        ),
    ] {
        let mut script = Script::new(&["s0"]);
        let result = script.client.submit(script.now, Op::Cluster(Box::new(op)), script.now.plus(AGE));
        assert!(matches!(result, Err(SubmitError::Refused(ClientError::Refused { code, .. })) if code == expected));
    }
}
