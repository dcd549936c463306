//! Every kind of request, with every right, in the user's own, a foreign and a missing namespace.

use crate::gateway::ClientOrigin;
use crate::gateway::tests::*;
use dkc_types::calendar::CalendarUnit;
use dkc_types::closing::ClosingChange;
use dkc_types::ids::{NameVersion, NodeNumber, Revision};
use dkc_types::namespace::NamespaceChange;
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, Guard, Operation, Operations};
use dkc_types::operator::{InvitationPurpose, OperatorKey};
use dkc_types::quota::{QuotaSize, QuotaUse};
use dkc_types::ranking::TieOrder;
use dkc_types::ranking::Wanted;
use dkc_types::reservation::EventAction;
use dkc_types::throttle::Throttle;
use dkc_types::update::OwnBound;
use dkc_types::user::{NamespaceFilter, Right, Rights, Token, User};
use dkc_wire::calls::backups::{ReadFullCatalog, ReadRange, ResetWindows, RestoreNames};
use dkc_wire::calls::calendars::{CreateCalendar, DescribeNamespace};
use dkc_wire::calls::closings::{CountHolds, ReadClosings};
use dkc_wire::calls::event_ids::{ReadEventIds, RestoreEventIds, RestoreKeylessIds};
use dkc_wire::calls::history::{ReadHistory, RestoreHistory};
use dkc_wire::calls::holds::ListHolds;
use dkc_wire::calls::hot_keys::SampleKeys;
use dkc_wire::calls::local_state::{LocalState, ReadLocalState};
use dkc_wire::calls::quotas::{ListQuotas, QuotaUseList, ReadQuotaUse, SetQuotas};
use dkc_wire::calls::rankings::ReadRankings;
use dkc_wire::calls::restores::{BeginRestore, ChangeRestore, ListRestores, RestoreChange};
use dkc_wire::calls::rows::WantedRows;
use dkc_wire::calls::user_load::ReadUserLoad;
use dkc_wire::calls::users::{ConfirmUsers, CreateUser, DropUser, ListUsers, RestoreUsers, SetUser};
use dkc_wire::calls::{AnyControl, Payload, PlanCluster};
use dkc_wire::client::{EventIds, OperateOptions};
use dkc_wire::client::{NamedSession, NamedState, NamespacesRequest, Request, SessionList, decode_request};

pub(super) const OWN: NamespaceId = NamespaceId(1);
pub(super) const FOREIGN: NamespaceId = NamespaceId(2);
pub(super) const DROPPED: NamespaceId = NamespaceId(3);
/// The gateway has not learned of it.
const UNKNOWN: NamespaceId = NamespaceId(4);

pub(super) const TOKEN: Token = Token { revision: Revision(1), secret: 77 };

/// A cluster of three nodes with the namespaces above, and the user `web`.
pub(super) fn cluster(rights: Rights) -> ClusterState {
    let node = |node| NodeDescription { node: NodeId(node), stores: 2, ..NodeDescription::default() };
    let mut state = ClusterState::default();
    state.raise_level(FormatLevel::NEWEST);
    state.apply(&ClusterCommand::Found((1..=3).map(node).collect(), 3)).expect("the first nodes");
    let create = |name: &str| ClusterChange::CreateNamespace(Namespace { name: name.into(), ..Namespace::default() });
    for change in [create("own"), create("foreign"), create("owl"), ClusterChange::DropNamespace(DROPPED)] {
        state.apply(&ClusterCommand::Change(change)).expect("possible");
    }
    state.apply(&ClusterCommand::Change(ClusterChange::SettleNamespaces(state.revision()))).expect("possible");
    let user = User { name: "web".into(), hash: TOKEN.hash(), rights, revision: Revision(0), chosen_home: None };
    state.change_users(|users| users.create(&CreateUser { user, last_drop: Revision(0) })).expect("the first user");
    state
}

/// The gateway of a node with this cluster state, and no connection yet.
pub(super) fn gateway(state: &ClusterState, is_secure: bool) -> Subject {
    let mut subject = Subject::new(2);
    subject.gateway.view.config.requires_login = is_secure;
    subject.gateway.set_clock(Some(WallClock::showing(Micros(0), 1 << 50)));
    subject.gateway.cluster_changed(&Arc::new(state.clone()));
    subject.gateway.connect(CLIENT, ClientOrigin { is_encrypted: true, ..ClientOrigin::default() });
    subject
}

/// Sends `Hello`, and returns the reply.
pub(super) fn log_in(subject: &mut Subject, token: Option<Token>) -> Reply {
    let hello = Hello::new("test");
    subject.send(|encoder, out| encoder.login(out, 0, &hello, token));
    subject.output().0.remove(0).1
}

pub(super) fn limited(right: Right) -> Rights {
    let filter = NamespaceFilter { patterns: vec!["ow*".into()], has_default: false };
    Rights {
        may: vec![right],
        namespaces: matches!(right, Right::Read | Right::Increment | Right::Count | Right::Bill | Right::Manage)
            .then_some(filter),
    }
}

/// What a request needs. This is written down apart from the table that it checks.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Needs {
    Nothing,
    Login,
    Anywhere(Right),
    Everywhere(Right),
    InNamespace(Right),
    /// It names the namespace by its name, so it does not matter whether that exists.
    ByName(Right),
    SessionName(Right),
    /// Also on an open port.
    AdminLogin,
}

/// One request of each kind about a namespace, as frames.
fn requests(id: NamespaceId) -> Vec<(Needs, Vec<u8>)> {
    use Needs::{AdminLogin, Anywhere, ByName, InNamespace, Login, SessionName};
    use Right::{Admin, Bill, Count, Increment, Manage, Monitor, Read};
    let mut all = Vec::new();
    let mut add = |needs, write: &dyn Fn(&mut Encoder, &mut Vec<u8>)| {
        let mut frame = Vec::new();
        write(Encoder::new().within(Scope { namespace: id, at: None }), &mut frame);
        all.push((needs, frame));
    };
    let (mut keys, reading) = (PackedKeys::default(), ReadConsistency::Linearizable);
    keys.push(b"key");
    let (session, epoch) = (SessionId(1), SessionEpoch(1));
    let credentials = Credentials { session, epoch, token: SECRET.token(session, epoch) };
    let stamp = SessionStamp { credentials, sequence: Sequence(1), acked_up_to: Sequence(0) };
    let scan = ScanRequest { shard: ShardId(1), scan: 1, piece: 0, cursor: 0 };
    let job = if id == NamespaceId::DEFAULT { "job".to_owned() } else { format!("job in namespace {id}") };
    let mut pair = keys.clone();
    pair.push(b"other");
    for (right, deltas) in [(Increment, [0, i64::MAX]), (Count, [1, -1]), (Count, [i64::MIN, 1])] {
        add(InNamespace(right), &|e, out| e.increment(out, 1, &pair, &deltas, true, None));
        add(InNamespace(right), &|e, out| e.events(out, 1, (&pair, &deltas), (&pair, 1), Update::Add, None));
    }
    for (right, update) in [
        (Increment, Update::AddWithin((..=0).into())),
        (Increment, Update::AddInheriting(OwnBound::Maximum(0))),
        (Count, Update::Saturate((..=0).into())),
        (Count, Update::SaturateInheriting(OwnBound::Maximum(0))),
        (Count, Update::Delete),
        (Bill, Update::Erase),
    ] {
        add(InNamespace(right), &|e, out| e.update(out, 1, (&keys, &[0]), update, None));
    }
    for (right, count, deadline) in [
        (Read, CountEffect::Keep, DeadlineEffect::Keep),
        (Increment, CountEffect::Add(0), DeadlineEffect::Keep),
        (Count, CountEffect::Add(-1), DeadlineEffect::Keep),
        (Count, CountEffect::Set(1), DeadlineEffect::Keep),
        (Count, CountEffect::Delete, DeadlineEffect::Keep),
        (Count, CountEffect::Keep, DeadlineEffect::Clear),
        (Count, CountEffect::Add(1), DeadlineEffect::In(1)),
    ] {
        let mut operations = Operations::default();
        operations.push(b"other", &[]);
        let harmless = Case::new(Guard::Missing, CountEffect::Keep, DeadlineEffect::Keep);
        operations.push(b"key", &[harmless, Case::new(Guard::Always, count, deadline)]);
        add(InNamespace(right), &|e, out| e.operate(out, 1, &operations, OperateOptions::default()));
    }
    for (action, amount) in [(EventAction::Reserve { ttl_seconds: 60 }, 1), (EventAction::Release, 0)] {
        let ids = EventIds { action, ..(&keys, 60).into() };
        add(InNamespace(Increment), &|e, out| e.events(out, 1, (&keys, &[amount]), ids, Update::Add, None));
    }
    let mut handle = PackedKeys::default();
    handle.push(b"handle");
    for (right, action) in [(Count, EventAction::ReleaseHandle), (Bill, EventAction::Correct)] {
        let ids = EventIds { action, ..(&handle, 60).into() };
        add(InNamespace(right), &|e, out| e.events(out, 1, (&keys, &[0]), ids, Update::Add, None));
    }
    add(InNamespace(Count), &|e, out| e.ignoring_limits(true).increment(out, 1, &keys, &[1], true, None));
    add(InNamespace(Read), &|e, out| e.lookup(out, 1, &keys, &keys));
    let mut throttle = Operations::default();
    throttle.push_any(b"key", Operation::Throttle(Throttle::of_numbers([1; 4]).expect("valid")));
    add(InNamespace(Count), &|e, out| e.operate(out, 1, &throttle, OperateOptions::default()));
    add(InNamespace(Read), &|e, out| e.get(out, 1, &keys, reading));
    add(InNamespace(Read), &|e, out| e.top_k(out, 1, 3, reading));
    add(InNamespace(Read), &|e, out| e.top_recent(out, 1, 3, 60, reading));
    add(InNamespace(Read), &|e, out| e.scan(out, 1, &scan, &[]));
    add(Login, &|e, out| e.status(out, 1));
    add(Anywhere(Increment), &|e, out| e.open_session(out, 1, None));
    add(Anywhere(Increment), &|e, out| e.attach_session(out, 1, &credentials));
    add(Anywhere(Increment), &|e, out| e.close_session(out, 1, &credentials, Sequence(0)));
    add(Anywhere(Increment), &|e, out| e.resolve(out, 1, &stamp, None));
    add(Anywhere(Read), &|e, out| e.list_sessions(out, 1, &[], 10));
    add(SessionName(Increment), &|e, out| e.open_session(out, 1, Some((job.as_bytes(), OpeningId(1)))));
    add(SessionName(Count), &|e, out| e.forget_session(out, 1, job.as_bytes(), NameVersion(1)));
    add(Anywhere(Admin), &|e, out| e.finalize(out, 1));
    add(Anywhere(Monitor), &|e, out| e.cluster_status(out, 1));
    add(Anywhere(Monitor), &|e, out| e.plan_cluster(out, 1, &[], &[]));
    add(AdminLogin, &|e, out| e.change_cluster(out, 1, OperatorKey(0), &ClusterChange::Decommission(NodeNumber(2))));
    let name = if matches!(id, FOREIGN | NamespaceId::DEFAULT) { "foreign" } else { "own" };
    for (needs, request) in [
        (Login, NamespacesRequest::List),
        (ByName(Manage), NamespacesRequest::Create(Namespace { name: name.into(), ..Namespace::default() })),
        (InNamespace(Manage), NamespacesRequest::Clear { id, after: Revision(0) }),
        (ByName(Manage), NamespacesRequest::CreateSet(name.into())),
        (InNamespace(Manage), NamespacesRequest::DeleteSet { id, after: Revision(0) }),
        (InNamespace(Manage), NamespacesRequest::Drop(id)),
        (InNamespace(Manage), NamespacesRequest::DropPlain(id)),
        (InNamespace(Manage), NamespacesRequest::Closing { id, change: ClosingChange::ReopenAll, after: Revision(0) }),
        (
            InNamespace(Bill),
            NamespacesRequest::Closing { id, change: ClosingChange::Close(UnixSeconds(1)), after: Revision(0) },
        ),
        (InNamespace(Manage), NamespacesRequest::Set { id, change: NamespaceChange::default(), nonce: 1 }),
    ] {
        add(needs, &|e, out| e.namespaces(out, 1, &request));
    }
    calls(id, name).iter().for_each(|(needs, call)| add(*needs, &|e, out| e.control(out, 1, call)));
    all
}

fn calls(id: NamespaceId, name: &str) -> Vec<(Needs, AnyControl)> {
    let user = User { name: "app".into(), rights: Rights::of(Right::Read), ..User::default() };
    vec![
        (Needs::Anywhere(Right::Monitor), PlanCluster::default().into()),
        (Needs::Anywhere(Right::Monitor), dkc_wire::calls::LocateShards.into()),
        (Needs::AdminLogin, ListUsers { with_hashes: true }.into()),
        (Needs::AdminLogin, SetUser { user: user.clone(), revision: Revision(1) }.into()),
        (Needs::AdminLogin, CreateUser { user, last_drop: Revision(0) }.into()),
        (Needs::AdminLogin, DropUser { name: "web".into(), revision: Revision(1) }.into()),
        (Needs::AdminLogin, RestoreUsers { users: Vec::new(), last_drop: Revision(0) }.into()),
        (Needs::Nothing, super::operators::admit(InvitationPurpose::Rebuild).into()),
        (Needs::AdminLogin, ConfirmUsers(Revision(1)).into()),
        (Needs::Everywhere(Right::Read), ReadRange::default().into()),
        (Needs::Everywhere(Right::Read), ReadEventIds::default().into()),
        (Needs::Anywhere(Right::Admin), RestoreEventIds::default().into()),
        (Needs::Anywhere(Right::Admin), RestoreKeylessIds::default().into()),
        (Needs::Everywhere(Right::Read), ReadHistory::default().into()),
        (Needs::Everywhere(Right::Read), ReadClosings.into()),
        (Needs::Anywhere(Right::Admin), RestoreHistory::default().into()),
        (Needs::Everywhere(Right::Read), ReadFullCatalog::default().into()),
        (Needs::ByName(Right::Manage), CreateCalendar::new(name, CalendarUnit::Day, "UTC").into()),
        (Needs::InNamespace(Right::Manage), set_zone(id, "UTC", 1).into()),
        (Needs::InNamespace(Right::Read), ListHolds::new(Scope { namespace: id, at: None }, b"key").into()),
        (Needs::InNamespace(Right::Read), DescribeNamespace(id).into()),
        (Needs::InNamespace(Right::Read), CountHolds { namespace: id, ..CountHolds::default() }.into()),
        (
            Needs::InNamespace(Right::Read),
            super::rows::read(id, TieOrder::Ascending, WantedRows::Key(b"k".to_vec())).into(),
        ),
        (Needs::InNamespace(Right::Read), {
            let top = |namespace| (Scope { namespace, at: None }, Wanted::Range { start: 0, rows: 1 });
            ReadRankings { ties: TieOrder::Ascending, queries: vec![top(id), top(id)] }.into()
        }),
        (Needs::Anywhere(Right::Admin), RestoreNames { session: SessionId(1), names: Vec::new() }.into()),
        (Needs::Anywhere(Right::Admin), ResetWindows { namespaces: vec![OWN] }.into()),
        (Needs::Everywhere(Right::Read), ListRestores::default().into()),
        (Needs::Anywhere(Right::Admin), BeginRestore::default().into()),
        (Needs::Anywhere(Right::Admin), ChangeRestore(1, RestoreChange::Forget).into()),
        (Needs::Everywhere(Right::Read), ListQuotas.into()),
        (Needs::AdminLogin, SetQuotas::new(Vec::new(), Revision(0)).into()),
        (Needs::Login, ReadQuotaUse.into()),
        (Needs::Anywhere(Right::Admin), dkc_wire::calls::AcceptTime.into()),
        (Needs::Anywhere(Right::Monitor), ReadUserLoad.into()),
        (Needs::Anywhere(Right::Admin), SampleKeys::begin(1).into()),
        (Needs::Login, ReadLocalState::Namespace(name.into()).into()),
    ]
}

/// Why the gateway refuses a frame at once. `None` if it sends parts, or has the answer itself.
fn refusal(subject: &mut Subject, frame: &[u8]) -> Option<ErrorCode> {
    subject.send(|_, out| out.extend_from_slice(frame));
    match subject.output() {
        (replies, parts) if replies.is_empty() && !parts.is_empty() => None,
        (replies, parts) => match (&replies[..], &parts[..]) {
            ([(1, Reply::Error { code, .. })], []) => Some(*code),
            ([(1, Reply::Call(_))], []) => None,
            other => panic!("{other:?}"),
        },
    }
}

/// The refusal that a user gets who has one right, in the namespaces that begin with `ow`.
fn expected(held: Right, needs: Needs, id: NamespaceId, frame: &[u8]) -> Option<ErrorCode> {
    let has = |right| match held {
        Right::Admin => true,
        Right::Manage => [Right::Read, Right::Increment, Right::Count, Right::Bill, Right::Manage].contains(&right),
        Right::Bill => [Right::Read, Right::Increment, Right::Count, Right::Bill].contains(&right),
        Right::Count => [Right::Read, Right::Increment, Right::Count].contains(&right),
        Right::Increment => [Right::Read, Right::Increment].contains(&right),
        Right::Read | Right::Monitor => right == held,
    };
    let is_foreign = held != Right::Admin && matches!(id, FOREIGN | NamespaceId::DEFAULT);
    let is_about_counters = (frame[5] != FrameKind::Namespaces as u8 && frame[5] != FrameKind::Call as u8)
        || matches!(
            decoded(frame),
            Request::Call(AnyControl::ReadRows(_) | AnyControl::ReadRankings(_) | AnyControl::ListHolds(_))
        );
    let forbidden_unless = |is_allowed: bool| (!is_allowed).then_some(ErrorCode::Forbidden);
    match needs {
        Needs::Nothing | Needs::Login => None,
        Needs::Anywhere(right) => forbidden_unless(has(right)),
        Needs::AdminLogin | Needs::Everywhere(_) => forbidden_unless(held == Right::Admin),
        Needs::ByName(right) => forbidden_unless(has(right) && !is_foreign),
        Needs::InNamespace(right) if !has(right) || is_foreign => Some(ErrorCode::Forbidden),
        Needs::InNamespace(_) if id == UNKNOWN && (is_about_counters || held != Right::Admin) => {
            Some(ErrorCode::Unavailable)
        }
        Needs::InNamespace(_) => (id == DROPPED && is_about_counters).then_some(ErrorCode::NoNamespace),
        Needs::SessionName(_) if held == Right::Admin => None,
        Needs::SessionName(right) if has(right) && id == UNKNOWN => Some(ErrorCode::Unavailable),
        Needs::SessionName(right) => forbidden_unless(has(right) && id == OWN),
    }
}

fn decoded(frame: &[u8]) -> Request<'_> {
    decode_request(frame[5], &frame[24..]).expect("a request")
}

#[test]
fn the_table_has_every_kind_of_request() {
    let kinds: BTreeSet<u8> = requests(OWN).iter().map(|(_, frame)| frame[5]).collect();
    let of_clients =
        (FrameKind::Hello as u8 + 1..FrameKind::PeerHello as u8).filter(|kind| FrameKind::from_u8(*kind).is_some());
    assert_eq!(kinds, of_clients.collect());
    let tested: BTreeSet<&str> = calls(OWN, "own").iter().map(|(_, call)| call.name()).collect();
    assert_eq!(tested, AnyControl::KINDS.iter().map(|(_, name)| *name).collect(), "add the new call to `calls`");
}

#[test]
fn each_request_needs_its_right_in_its_namespace() {
    let check = || {
        for held in Right::ALL {
            let mut subject = gateway(&cluster(limited(held)), true);
            assert!(matches!(log_in(&mut subject, Some(TOKEN)), Reply::Welcome(_)));
            for id in [NamespaceId::DEFAULT, OWN, FOREIGN, DROPPED, UNKNOWN] {
                for (needs, frame) in requests(id) {
                    let expected = expected(held, needs, id, &frame);
                    assert_eq!(
                        refusal(&mut subject, &frame),
                        expected,
                        "{held:?}, namespace {id}: {:?}",
                        decoded(&frame)
                    );
                }
            }
        }
    };
    check();
    mutant::assert_caught("unknown-namespaces-passed-on", check);
    mutant::assert_caught("only-the-first-delta-checked", check);
    mutant::assert_caught("caps-taken-for-increments", check);
    mutant::assert_caught("deadlines-taken-for-increments", check);
    mutant::assert_caught("session-names-belong-to-all", check);
    mutant::assert_caught("throttles-need-only-the-right-to-read", check);
}

#[test]
fn a_user_without_limits_has_its_right_in_every_namespace() {
    let mut subject = gateway(&cluster(Rights::of(Right::Read)), true);
    log_in(&mut subject, Some(TOKEN));
    for (needs, frame) in [NamespaceId::DEFAULT, FOREIGN].into_iter().flat_map(requests) {
        let only_reads =
            [Needs::Anywhere, Needs::Everywhere, Needs::InNamespace].map(|needs| needs(Right::Read)).contains(&needs);
        let is_allowed = only_reads || matches!(needs, Needs::Nothing | Needs::Login);
        assert_eq!(
            refusal(&mut subject, &frame),
            (!is_allowed).then_some(ErrorCode::Forbidden),
            "{:?}",
            decoded(&frame)
        );
    }
}

#[test]
fn without_a_login_a_secure_port_only_admits_nodes_and_an_open_one_keeps_its_rights() {
    let state = cluster(limited(Right::Read));
    let (mut secure, mut open) = (gateway(&state, true), gateway(&state, false));
    assert!(matches!(log_in(&mut secure, None), Reply::Welcome(map) if map.shards.is_empty() && map.stores.is_empty()));
    log_in(&mut open, None);
    for (needs, frame) in requests(FOREIGN) {
        let request = decoded(&frame);
        assert_eq!(
            refusal(&mut secure, &frame),
            (needs != Needs::Nothing).then_some(ErrorCode::Unauthenticated),
            "{request:?}"
        );
        let code =
            if matches!(request, Request::ChangeCluster { .. }) { ErrorCode::Refused } else { ErrorCode::Forbidden };
        assert_eq!(refusal(&mut open, &frame), (needs == Needs::AdminLogin).then_some(code), "{request:?}");
    }
}

#[test]
fn the_parts_of_a_request_are_routed_as_its_spec_says() {
    let mut subject = gateway(&cluster(limited(Right::Admin)), true);
    log_in(&mut subject, Some(TOKEN));
    for (_, frame) in [NamespaceId::DEFAULT, OWN].into_iter().flat_map(requests) {
        subject.send(|_, out| out.extend_from_slice(&frame));
        let request = decoded(&frame);
        let spec = request.spec();
        for part in subject.output().1 {
            use crate::store::part::Target;
            use dkc_wire::spec::Route;
            let target = match spec.route {
                Route::Store | Route::OwnStores | Route::AllNodes => Target::Store,
                Route::Gateway | Route::Meta | Route::MetaThenAllStores => Target::Meta,
                Route::Controller => Target::Controller,
                Route::Keys | Route::Owner(_) | Route::Shard(_) | Route::AllShards => Target::Counting,
            };
            assert_eq!((part.body.spec().target, part.body.is_read()), (target, spec.is_read), "{request:?}");
        }
    }
}

/// Sends a request as a user who may count in `own`, and answers its parts one after another. Returns them, and the reply.
fn listed(request: impl FnOnce(&mut Encoder, &mut Vec<u8>), answers: Vec<PartResult>) -> (Vec<PartBody>, Reply) {
    let mut subject = gateway(&cluster(limited(Right::Count)), true);
    log_in(&mut subject, Some(TOKEN));
    subject.send(request);
    let mut bodies = Vec::new();
    for answer in answers {
        let PartRequest { ticket, shard, body, .. } = subject.output().1.remove(0);
        subject.gateway.on_reply(PartReply { ticket, shard, body: answer });
        bodies.push(body);
    }
    (bodies, subject.output().0.remove(0).1)
}

#[test]
fn lists_show_only_the_users_namespaces() {
    let all = PartResult::Namespaces(Arc::clone(cluster(limited(Right::Count)).shared_namespaces()));
    let (_, reply) = listed(|encoder, out| encoder.namespaces(out, 1, &NamespacesRequest::List), vec![all]);
    assert!(matches!(&reply, Reply::Namespaces(list) if list.len() == 1 && list[0].id == OWN), "{reply:?}");

    let known = vec![PartResult::NamespacesLearned];
    let (parts, same) = listed(|encoder, out| encoder.namespaces(out, 1, &NamespacesRequest::List), known);
    assert!(matches!(parts[0], PartBody::ListNamespaces { known: Revision(1..) }) && same == reply, "{same:?}");

    let page = |names: &[&str], last| {
        let session = |name: &&str| NamedSession {
            name: (*name).into(),
            progress: Sequence(0),
            state: NamedState::Closed,
            age_micros: 0,
        };
        SessionList { names: names.iter().map(session).collect(), last, ..SessionList::default() }
    };
    let pages = [page(&["a"], false), page(&["b in namespace 2", "c in namespace 1", "d in namespace 1"], true)];
    let (parts, reply) =
        listed(|encoder, out| encoder.list_sessions(out, 1, &[], 1), pages.map(PartResult::Sessions).to_vec());
    assert!(matches!(&parts[1], PartBody::ListSessions { after, .. } if after == b"a"), "an empty page is skipped");
    assert_eq!(reply, Reply::ListSessions(page(&["c in namespace 1"], false)));
}

#[test]
fn only_a_monitor_sees_foreign_quotas() {
    let all = ["", "foreign", "o*", "own"];
    let usage = |text: &str| QuotaUse::new(text.parse().expect("a pattern"), QuotaSize::Bytes(8), StoreId(0), 8, 8);
    let answer = QuotaUseList::new(all.map(usage).to_vec()).encode();
    for (right, expected) in [(Right::Manage, &all[2..]), (Right::Monitor, &all), (Right::Admin, &all)] {
        let mut subject = gateway(&cluster(limited(right)), true);
        log_in(&mut subject, Some(TOKEN));
        subject.send(|encoder, out| encoder.control(out, 1, &ReadQuotaUse.into()));
        for PartRequest { ticket, shard, .. } in subject.output().1 {
            subject.gateway.on_reply(PartReply { ticket, shard, body: PartResult::Called(answer.clone()) });
        }
        let Reply::Call(reply) = subject.output().0.remove(0).1 else { panic!("{right:?} is refused") };
        let seen = QuotaUseList::decode(&reply).expect("a list").quotas;
        assert_eq!(Vec::from_iter(seen.iter().map(|usage| usage.quota.pattern.as_str())), expected, "{right:?}");
    }
}

#[test]
fn the_local_state_has_the_numbers_of_all_nodes_and_only_namespaces_that_the_user_may_read() {
    let read = |right, call: ReadLocalState| {
        let mut subject = gateway(&cluster(limited(right)), true);
        log_in(&mut subject, Some(TOKEN));
        subject.send(|encoder, out| encoder.control(out, 1, &call.into()));
        let (replies, parts) = subject.output();
        let ([(1, Reply::Call(reply))], []) = (&replies[..], &parts[..]) else { panic!("{replies:?}") };
        LocalState::decode(reply).expect("a reply")
    };
    let find =
        |right, name: &str| read(right, ReadLocalState::Namespace(name.into())).namespace.map(|info| info.namespace.id);
    assert_eq!(["own", "foreign", "owl"].map(|name| find(Right::Read, name)), [Some(OWN), None, None]);
    assert_eq!([Right::Monitor, Right::Admin].map(|right| find(right, "foreign")), [None, Some(FOREIGN)]);

    let state = read(Right::Read, ReadLocalState::Nodes);
    assert_eq!([3, 4].map(|node| state.number_of(NodeId(node))), [Some(NodeNumber(3)), None]);
}

#[test]
fn every_query_of_a_request_needs_the_permission() {
    let mut subject = gateway(&cluster(limited(Right::Read)), true);
    log_in(&mut subject, Some(TOKEN));
    let top = |namespace| (Scope { namespace, at: None }, Wanted::Range { start: 0, rows: 1 });
    let call = ReadRankings { ties: TieOrder::Ascending, queries: [OWN, FOREIGN, OWN].map(top).into() }.into();
    subject.send(|encoder, out| encoder.control(out, 1, &call));
    let (replies, parts) = subject.output();
    assert!(parts.is_empty() && matches!(replies[..], [(1, Reply::Error { code: ErrorCode::Forbidden, .. })]));
}
