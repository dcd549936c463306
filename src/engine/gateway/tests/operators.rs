//! Tests of requests about the cluster as a whole.

use super::*;
use crate::gateway::ClientOrigin;
use crate::sessions::join::identity_of;
use dkc_types::cluster::{ClusterChange, ClusterStatus, NodeDescription};
use dkc_types::ids::{NodeNumber, UnixSeconds};
use dkc_types::limits::CLUSTER_PROBLEMS_MAX;
use dkc_types::operator::{ClusterPlan, Invitation, InvitationPurpose, JoinProof, OperatorKey, PlannedNode};
use dkc_wire::calls::admission::{Admit, Admitted, GrantedSecrets};
use dkc_wire::calls::{Payload, PlanCluster};

const LEAVE: ClusterChange = ClusterChange::Decommission(NodeNumber(2));

/// A gateway that knows the cluster state, without which it cannot check the operator's key.
fn greeted(shards: u32) -> Subject {
    let mut subject = Subject::greeted(shards);
    subject.gateway.view.state = ClusterState::of_one_node();
    subject
}

/// Sends a request, which becomes one part for the meta shard, and answers that. Returns the part and the reply.
fn ask(request: impl FnOnce(&mut Encoder, &mut Vec<u8>), answer: PartResult) -> (PartBody, Reply) {
    let mut subject = greeted(2);
    subject.send(request);
    let (replies, mut parts) = subject.output();
    assert_eq!((replies.len(), parts.len(), parts[0].shard), (0, 1, ShardId::META), "{replies:?}");
    let PartRequest { ticket, shard, body, .. } = parts.remove(0);
    subject.gateway.on_reply(PartReply { ticket, shard, body: answer });
    assert_eq!(subject.gateway.in_flight(), 0);
    (body, subject.output().0.remove(0).1)
}

/// The refusal of a request for which no shard is asked.
fn refusal(request: impl FnOnce(&mut Encoder, &mut Vec<u8>)) -> (ErrorCode, String) {
    let mut subject = greeted(2);
    subject.send(request);
    let (mut replies, parts) = subject.output();
    assert_eq!(parts, []);
    let Reply::Error { code, text } = replies.remove(0).1 else { panic!("it is not refused") };
    (code, text)
}

fn change(encoder: &mut Encoder, out: &mut Vec<u8>) {
    encoder.change_cluster(out, 1, SECRET.operator_key(), &LEAVE);
}

#[test]
fn anyone_may_look_at_the_cluster() {
    let problems = |count: usize| (0..count).map(|number| format!("problem {number}")).collect::<Vec<_>>();
    let status = ClusterStatus { shards: 5, problems: problems(CLUSTER_PROBLEMS_MAX + 1), ..ClusterStatus::default() };
    let answer = PartResult::Cluster(Box::new(status.clone()));
    let (asked, reply) = ask(|encoder, out| encoder.cluster_status(out, 1), answer);
    assert_eq!(asked, PartBody::DescribeCluster);
    let problems = [problems(CLUSTER_PROBLEMS_MAX - 1), vec!["and 2 more problems".into()]].concat();
    assert_eq!(reply, Reply::ClusterStatus(ClusterStatus { problems, ..status }));
}

#[test]
fn only_operators_may_change_the_cluster() {
    let key = OperatorKey(SECRET.operator_key().0 ^ 1);
    let (code, text) = refusal(|encoder, out| encoder.change_cluster(out, 1, key, &LEAVE));
    assert!(code == ErrorCode::Refused && text.contains("the operator's key is wrong"), "{text}");
    let changed = |state| PartResult::ClusterChanged { node: NodeNumber(2), state };
    assert_eq!(ask(change, changed(vec![1])), (PartBody::ChangeCluster(LEAVE), Reply::ChangeCluster(NodeNumber(2))));
    let (_, reply) = ask(change, PartResult::ChangeRefused("too few nodes would be left".into()));
    assert_eq!(reply, Reply::Error { code: ErrorCode::Refused, text: "too few nodes would be left".into() });
}

/// A valid request for admission.
pub(super) fn admit(purpose: InvitationPurpose) -> Admit {
    let (proof, (node, incarnation)) = (JoinProof(1), identity_of(JoinProof(1)));
    let invitation = Invitation { number: 5, replaces: None, mac: SECRET.admission_code(5, None, purpose) };
    Admit { invitation, purpose, proof, description: NodeDescription { node, incarnation, ..Default::default() } }
}

#[test]
fn only_a_reply_over_tls_that_the_meta_shard_has_confirmed_has_the_secret() {
    let mut subject = greeted(2);
    subject.gateway.view.config.requires_login = true;
    subject.gateway.set_clock(Some(WallClock::showing(Micros(0), 1_000_000_000)));
    let request = |subject: &mut Subject, expires, answer: PartResult| {
        let call = admit(InvitationPurpose::Join { expires: UnixSeconds(expires) });
        let join = ClusterChange::Join { invitation: 5, replaces: None, description: call.description.clone() };
        subject.send(|encoder, out| encoder.control(out, 1, &call.into()));
        let (mut replies, parts) = subject.output();
        for PartRequest { ticket, shard, body, .. } in parts {
            assert_eq!(body, PartBody::ChangeCluster(join.clone()), "neither the code nor the proof leaves the node");
            subject.gateway.on_reply(PartReply { ticket, shard, body: answer.clone() });
        }
        replies.extend(subject.output().0);
        match replies.remove(0).1 {
            Reply::Call(reply) => Ok(<Admitted as Payload>::decode(&reply).expect("valid").secrets),
            Reply::Error { code, .. } => Err(code),
            reply => panic!("{reply:?}"),
        }
    };
    let admitted = || PartResult::ClusterChanged { node: NodeNumber(4), state: vec![1, 2] };
    assert_eq!(request(&mut subject, 1_001, admitted()), Err(ErrorCode::Refused), "in plain text");
    subject.gateway.connect(CLIENT, ClientOrigin { is_encrypted: true, ..ClientOrigin::default() });
    assert_eq!(request(&mut subject, 1_000, admitted()), Err(ErrorCode::Refused), "expired");
    assert_eq!(request(&mut subject, 1_001, PartResult::ChangeRefused("used".into())), Err(ErrorCode::Refused));
    let secrets = GrantedSecrets { session: SECRET.0, signing: SECRET.0 };
    assert_eq!(request(&mut subject, 1_001, admitted()), Ok(Some(secrets)));
}

#[test]
fn a_plan_request_becomes_the_call() {
    let (leaving, joining) = (vec![NodeNumber(2)], vec![PlannedNode { stores: 4, memory_bytes_max: 1 << 33 }]);
    let plan = ClusterPlan { replicas: 1, bytes: 2, busiest_bytes: 3, problems: vec!["no room".into()], splits: 4 };
    let (asked, reply) =
        ask(|encoder, out| encoder.plan_cluster(out, 1, &leaving, &joining), PartResult::Called(plan.encode()));
    assert_eq!(asked, PartBody::Call(Arc::new(PlanCluster { leaving, joining }.into())));
    assert_eq!(reply, Reply::PlanCluster(plan));
}

#[test]
fn a_change_without_an_answer_may_have_been_made() {
    let mut subject = greeted(1);
    subject.send(change);
    subject.send(|encoder, out| encoder.cluster_status(out, 2));
    subject.gateway.tick(Micros(REQUEST_WAIT_MICROS_MAX));
    let code = |(_, reply): &(u64, Reply)| match reply {
        Reply::Error { code, .. } => *code,
        _ => panic!("{reply:?}"),
    };
    let codes: Vec<ErrorCode> = subject.output().0.iter().map(code).collect();
    assert_eq!(codes, [ErrorCode::Unknown, ErrorCode::Unavailable]);
    // Another node's answer may not fit the question.
    let (_, reply) = ask(change, PartResult::Cluster(Box::default()));
    assert!(matches!(reply, Reply::Error { code: ErrorCode::Unknown, .. }), "{reply:?}");
}

#[test]
fn a_clear_that_one_shard_refuses_is_not_called_refused() {
    let mut subject = greeted(2);
    let clear = dkc_wire::client::NamespacesRequest::Clear { id: NamespaceId(1), after: Revision(0) };
    subject.send(|encoder, out| encoder.namespaces(out, 1, &clear));
    let state = dkc_cluster::namespaces::Namespaces::default().encode();
    let of_meta = vec![PartResult::ClusterChanged { node: NodeNumber(0), state }];
    let of_shards = vec![PartResult::NamespacesLearned, PartResult::Refused { code: ErrorCode::Unavailable }];
    for answers in [of_meta, of_shards] {
        for (PartRequest { ticket, shard, .. }, body) in subject.output().1.into_iter().zip(answers) {
            subject.gateway.on_reply(PartReply { ticket, shard, body });
        }
    }
    assert!(matches!(subject.output().0[..], [(1, Reply::Error { code: ErrorCode::Unknown, .. })]));
}
