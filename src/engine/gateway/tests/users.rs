//! Logins, the end of a login, and the audit log.

use super::rights::{TOKEN, cluster, gateway, log_in};
use crate::gateway::ClientOrigin;
use crate::gateway::audit::AuditKind;
use crate::gateway::login::{NO_MAJORITY, operator_token};
use crate::gateway::tests::*;
use dkc_types::ids::{NodeNumber, Revision};
use dkc_types::limits::USERS_CONFIRM_MICROS_MAX;
use dkc_types::user::{OPERATOR, Right, Rights, Token, User};
use dkc_wire::calls::Payload;
use dkc_wire::calls::event_ids::{IdsRestored, RestoreEventIds};
use dkc_wire::calls::users::{DropUser, SetUser, UsersChanged};

fn code_of(reply: &Reply) -> Option<ErrorCode> {
    if let Reply::Error { code, .. } = reply { Some(*code) } else { None }
}

fn login_error(state: &ClusterState, token: Token) -> Option<ErrorCode> {
    code_of(&log_in(&mut gateway(state, true), Some(token)))
}

fn drop_of(state: &ClusterState, name: &str) -> DropUser {
    DropUser { name: name.into(), revision: state.users().revision_of(name).expect("it exists") }
}

fn without(state: &ClusterState, name: &str) -> ClusterState {
    let (mut state, drop) = (state.clone(), drop_of(state, name));
    state.change_users(|users| users.remove(&drop));
    state
}

/// Why a request for the cluster's status is refused at once.
fn status_refusal(subject: &mut Subject) -> Option<ErrorCode> {
    subject.send(|encoder, out| encoder.cluster_status(out, 1));
    subject.output().0.first().and_then(|(_, reply)| code_of(reply))
}

#[test]
fn a_node_that_is_behind_does_not_call_a_new_token_wrong() {
    let check = || {
        let state = cluster(Rights::of(Right::Read));
        assert_eq!(login_error(&state, TOKEN), None);
        assert_eq!(login_error(&state, Token { revision: Revision(900), ..TOKEN }), None, "only the hash counts");
        assert_eq!(login_error(&state, Token { secret: 1, ..TOKEN }), Some(ErrorCode::Unauthenticated));
        assert_eq!(login_error(&state, Token { secret: 1, revision: Revision(2) }), Some(ErrorCode::Unavailable));
        assert_eq!(login_error(&without(&state, "web"), TOKEN), Some(ErrorCode::Unauthenticated));
    };
    check();
    mutant::assert_caught("new-tokens-called-wrong", check);
}

#[test]
fn dropping_the_operator_replaces_its_token() {
    let before = cluster(Rights::of(Right::Read));
    let after = without(&before, OPERATOR);
    let (old, new) = (operator_token(&SECRET, &before), operator_token(&SECRET, &after));
    assert_eq!(old, SECRET.operator_key().into(), "the key of older versions");
    assert_eq!([login_error(&before, old), login_error(&after, new), login_error(&after, TOKEN)], [None; 3]);
    assert_eq!(login_error(&after, old), Some(ErrorCode::Unauthenticated));
    assert_eq!(login_error(&before, new), Some(ErrorCode::Unavailable));
    let mut open = gateway(&after, false);
    log_in(&mut open, None);
    open.send(|encoder, out| {
        encoder.change_cluster(out, 1, old.operator_key(), &ClusterChange::Decommission(NodeNumber(2)));
    });
    assert_eq!(code_of(&open.output().0[0].1), Some(ErrorCode::Refused), "nor is it a key any more");
}

#[test]
fn a_node_without_its_cluster_state_shows_only_its_status() {
    let check = || {
        let state = cluster(Rights::of(Right::Read));
        assert_eq!(login_error(&ClusterState::default(), TOKEN), Some(ErrorCode::Unavailable));
        for (learned, refusal) in [(state.clone(), None), (without(&state, OPERATOR), Some(ErrorCode::Unauthenticated))]
        {
            let mut subject = gateway(&ClusterState::default(), true);
            assert_eq!(code_of(&log_in(&mut subject, Some(SECRET.operator_key().into()))), None);
            subject.send(|encoder, out| encoder.status(out, 1));
            assert!(subject.output().0.is_empty());
            subject.send(|encoder, out| encoder.cluster_status(out, 1));
            let expected = Reply::Error { code: ErrorCode::Unavailable, text: NO_MAJORITY.into() };
            assert_eq!(subject.output().0.first().map(|sent| &sent.1), Some(&expected));
            subject.gateway.cluster_changed(&Arc::new(learned));
            subject.output();
            assert_eq!(status_refusal(&mut subject), refusal);
        }
    };
    check();
    mutant::assert_caught("lost-state-has-no-users", check);
}

#[test]
fn the_connections_of_a_dropped_user_are_closed() {
    let check = || {
        let state = cluster(Rights::of(Right::Monitor));
        for is_secure in [true, false] {
            let mut subject = gateway(&state, is_secure);
            log_in(&mut subject, Some(TOKEN));
            subject.gateway.cluster_changed(&Arc::new(without(&state, OPERATOR)));
            assert_eq!(status_refusal(&mut subject), None, "another user was dropped");
            subject.gateway.cluster_changed(&Arc::new(without(&without(&state, OPERATOR), "web")));
            let frames = subject.gateway.take_output().frames;
            assert!(matches!(
                frames.last(),
                Some(ReplyFrame { close: true, refused: Some(ErrorCode::Unauthenticated), .. })
            ));
            assert_eq!(status_refusal(&mut subject), Some(ErrorCode::Unauthenticated), "a request that was on its way");
        }
    };
    check();
    mutant::assert_caught("dropped-users-stay-connected", check);
}

fn set_of(state: &ClusterState, right: Right) -> SetUser {
    let user = User { name: "web".into(), rights: Rights::of(right), ..User::default() };
    SetUser { user, revision: state.users().revision() }
}

#[test]
fn open_connections_follow_a_change_of_their_user() {
    let check = || {
        let mut state = cluster(Rights::of(Right::Monitor));
        let mut subject = gateway(&state, true);
        log_in(&mut subject, Some(TOKEN));
        for (right, refusal) in [(Right::Increment, Some(ErrorCode::Forbidden)), (Right::Admin, None)] {
            let mut set = set_of(&state, right);
            set.user.chosen_home = Some(right.name().into());
            state.change_users(|users| users.set(&set)).expect("the user exists");
            subject.gateway.cluster_changed(&Arc::new(state.clone()));
            assert_eq!(subject.output().0, [], "a native connection does not depend on the home");
            assert_eq!(status_refusal(&mut subject), refusal);
            assert_eq!(login_error(&state, TOKEN), None);
        }
    };
    check();
    mutant::assert_caught("connections-keep-their-permissions", check);
}

/// An admin drops its own user. Every store confirms that, except one that cannot be reached. Returns the reply.
fn drop_own_user(unreachable: Option<StoreLocation>) -> UsersChanged {
    let state = cluster(Rights::of(Right::Admin));
    let (mut subject, after) = (gateway(&state, true), Arc::new(without(&state, "web")));
    log_in(&mut subject, Some(TOKEN));
    subject.send(|encoder, out| encoder.control(out, 1, &drop_of(&state, "web").into()));
    let PartRequest { ticket, shard, .. } = subject.output().1.remove(0);
    let changed = UsersChanged { revision: after.users().revision(), ..UsersChanged::default() };
    subject.gateway.on_reply(PartReply { ticket, shard, body: PartResult::Called(Payload::encode(&changed)) });
    assert_eq!(subject.output(), (Vec::new(), Vec::new()), "its own list of stores may be out of date");
    subject.gateway.cluster_changed(&after);
    loop {
        let output = subject.gateway.take_output();
        if let Some(frame) = output.frames.last() {
            assert!(frame.close && frame.answers, "the connection is closed only with the reply");
            assert_eq!(subject.now.0 >= USERS_CONFIRM_MICROS_MAX, unreachable.is_some());
            return Payload::decode(&output.bytes[frame.range.clone()][24..]).expect("a reply");
        }
        if output.parts.is_empty() {
            subject.now = output.deadline.expect("it waits for a limited time");
            subject.gateway.tick(subject.now);
        }
        for (to, PartRequest { ticket, shard, body, .. }) in output.parts {
            let lost = PartResult::Redirect { leader: None, members: Vec::new(), body: Box::new(body) };
            let body = if Some(to) == unreachable { lost } else { PartResult::Called(Vec::new()) };
            subject.gateway.on_reply(PartReply { ticket, shard, body });
        }
    }
}

#[test]
fn a_drop_waits_for_every_store_and_names_the_nodes_that_lack_it() {
    let check = || {
        assert_eq!(drop_own_user(None).unconfirmed, []);
        let unreachable = StoreLocation { node: NodeId(3), store: StoreId(1) };
        assert_eq!(drop_own_user(Some(unreachable)).unconfirmed, [NodeNumber(3)]);
    };
    check();
    mutant::assert_caught("only-own-node-confirms-users", check);
}

#[test]
fn the_audit_log_has_user_and_address_and_limits_failures() {
    let state = cluster(Rights::of(Right::Manage));
    let mut subject = gateway(&state, true);
    subject.gateway.connect(CLIENT, ClientOrigin { address: "10.0.0.7:5000".into(), is_encrypted: true });
    let hello = Hello::new("test");
    for (now, secret) in [(0, 1), (1, 2), (999_999, 3), (1_000_000, 4), (1_000_000, TOKEN.secret)] {
        subject.now = Micros(now);
        subject.send(|encoder, out| encoder.login(out, 0, &hello, Some(Token { secret, ..TOKEN })));
    }
    subject.send(|encoder, out| encoder.finalize(out, 1));
    let create = dkc_wire::client::NamespacesRequest::Create(Namespace { name: "a\"b".into(), ..Namespace::default() });
    subject.send(|encoder, out| encoder.namespaces(out, 2, &create));
    let mut output = subject.gateway.take_output();
    let (_, PartRequest { ticket, shard, .. }) = output.parts.remove(0);
    let body = PartResult::ClusterChanged { node: NodeNumber(0), state: Encode::encode(state.namespaces()) };
    subject.gateway.on_reply(PartReply { ticket, shard, body });
    output.audit.extend(subject.gateway.take_output().audit);
    assert!(output.audit.iter().all(|event| event.address == "10.0.0.7:5000"));
    let lines = output.audit.iter().map(|event| (event.kind, event.user.as_deref(), &*event.detail, event.suppressed));
    let expected = [
        (AuditKind::FailedLogin, None, "wrong token", 0),
        (AuditKind::FailedLogin, None, "wrong token", 2),
        (AuditKind::Login, Some("web"), "client port", 0),
        (AuditKind::Refusal, Some("web"), "finalize the upgrade: Forbidden", 0),
        (AuditKind::Change, Some("web"), r#"create namespace "a\"b": ok"#, 0),
    ];
    assert_eq!(lines.collect::<Vec<_>>(), expected);
}

#[test]
fn the_audit_log_has_restored_ids_once_a_second() {
    let (mut subject, mut events) = (gateway(&cluster(Rights::of(Right::Admin)), true), Vec::new());
    log_in(&mut subject, Some(TOKEN));
    for now in [0, 1, 1_000_000] {
        subject.now = Micros(now);
        subject.send(|encoder, out| encoder.control(out, 1, &RestoreEventIds::default().into()));
        let (_, PartRequest { ticket, shard, .. }) = subject.gateway.take_output().parts.remove(0);
        let body = PartResult::Called(Payload::encode(&IdsRestored::default()));
        subject.gateway.on_reply(PartReply { ticket, shard, body });
        events.extend(subject.gateway.take_output().audit);
    }
    let lines: Vec<_> = events.iter().map(|event| (event.user.as_deref(), &*event.detail, event.suppressed)).collect();
    assert_eq!(lines, [0, 1].map(|left_out| (Some("web"), "restore event ids in the default namespace: ok", left_out)));
}

#[test]
fn a_status_names_only_the_rights_that_are_known_to_be_missing() {
    let missing = |state: &ClusterState, token: Option<Token>| {
        let mut subject = gateway(state, token.is_some());
        log_in(&mut subject, token);
        let missing = subject.gateway.access.caller(Micros(0), &subject.gateway.view, CLIENT).missing_rights();
        Right::ALL.into_iter().zip(missing).filter_map(|(right, lacks)| lacks.then_some(right)).collect::<Vec<_>>()
    };
    let (state, operator) = (cluster(Rights::of(Right::Count)), Some(SECRET.operator_key().into()));
    assert_eq!(missing(&state, Some(TOKEN)), [Right::Monitor, Right::Bill, Right::Manage, Right::Admin]);
    assert_eq!(missing(&state, operator), []);
    assert_eq!(missing(&state, None), [], "an open port");
    assert_eq!(missing(&ClusterState::default(), operator), [], "a backup must not leave out the users");
}
