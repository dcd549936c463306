//! Calls in a store: the controller's example, and the users.

mod restores;

use std::rc::Rc;
use std::sync::Arc;

use super::follower::{Follower, LEADER};
use crate::host::{MemoryDir, StoreHost, store_config};
use crate::store::input::Input;
use crate::store::part::{PartBody, PartResult};
use crate::store::peer::PeerMessage;
use crate::store::{StoreConfig, command};
use dkc_cluster::FoundingMap;
use dkc_cluster::codec::Encode;
use dkc_cluster::state::{ClusterCommand, ClusterState};
use dkc_counters::Pool;
use dkc_raft::configuration::Configuration;
use dkc_raft::{Entry, Envelope, Message};
use dkc_testkit::mutant;
use dkc_types::cluster::NodeDescription;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{AppendNumber, EntryId, FormatLevel, Index, Micros, NodeId, ReplicaId, Revision, ShardId, Term};
use dkc_types::location::StoreLocation;
use dkc_types::operator::{ClusterPlan, PlannedNode};
use dkc_types::user::{Right, Rights, TokenHash, User};
use dkc_wire::calls::backups::ReadFullCatalog;
use dkc_wire::calls::users::{ConfirmUsers, CreateUser, ListUsers, SetUser, UserList};
use dkc_wire::calls::{AnyControl, Control, Payload, PlanCluster};

fn founder() -> NodeDescription {
    NodeDescription { node: LEADER.node, stores: 1, ..NodeDescription::default() }
}

fn config() -> StoreConfig {
    let (level, adopted_level) = (FormatLevel::NEWEST, FormatLevel::NEWEST);
    let config = store_config(Arc::new(FoundingMap::even(9, LEADER.node, 1, 2)), LEADER);
    StoreConfig { level, adopted_level, founders: Arc::new([founder()]), description: founder(), ..config }
}

fn start(dir: MemoryDir) -> StoreHost {
    start_with(config(), dir)
}

fn start_with(config: StoreConfig, dir: MemoryDir) -> StoreHost {
    let mut host = StoreHost::start(Pool::borrowed(), config, dir, Micros(0)).expect("the log is intact");
    for _ in 0..3 {
        while host.turn().had_work {}
        host.now = host.now.plus(1_000_000);
        host.step(Input::Tick);
    }
    host
}

fn answer(host: &mut StoreHost, shard: ShardId, body: PartBody) -> PartResult {
    host.ask_shard(shard, body);
    let reply = (0..10).find_map(|_| {
        host.step(Input::RunLongReads);
        host.turn().output.replies.pop()
    });
    reply.expect("it is answered").body
}

fn call<C: Control>(host: &mut StoreHost, call: C) -> Result<C::Reply, ErrorCode> {
    match answer(host, ShardId::META, PartBody::Call(Arc::new(call.into()))) {
        PartResult::Called(reply) => Ok(Payload::decode(&reply).expect("a reply")),
        PartResult::CallRefused { code, .. } | PartResult::Refused { code } => Err(code),
        other => panic!("{other:?}"),
    }
}

fn web() -> CreateUser {
    let user = User {
        name: "web".into(),
        hash: TokenHash([1; 32]),
        rights: Rights::of(Right::Read),
        revision: Revision(1),
        chosen_home: None,
    };
    CreateUser { user, last_drop: Revision(0) }
}

#[test]
fn a_replication_factor_that_was_chosen_for_a_new_cluster_does_not_grow() {
    for is_factor_chosen in [false, true] {
        let config = StoreConfig { is_factor_chosen, ..config() };
        let host = start_with(config, MemoryDir::default());
        let state = host.store.controlled_state().filter(|state| !state.is_empty()).expect("it is founded");
        assert_eq!((state.settings().copies, state.is_factor_automatic()), (1, !is_factor_chosen));
    }
}

#[test]
fn a_plan_names_the_replicas_that_would_move() {
    let (mut host, joining) = (start(MemoryDir::default()), vec![PlannedNode { stores: 1, memory_bytes_max: 1 << 30 }]);
    let leaving = vec![dkc_types::ids::NodeNumber(1)];
    let ClusterPlan { replicas, problems, .. } = call(&mut host, PlanCluster { leaving, joining }).expect("planned");
    assert!(replicas > 0, "{problems:?}");
}

#[test]
fn users_outlive_a_restart_and_hashes_are_listed_only_on_request() {
    let mut host = start(MemoryDir::default());
    let at_counting_shard = answer(&mut host, ShardId(1), PartBody::Call(Arc::new(web().into())));
    assert_eq!(at_counting_shard, PartResult::Refused { code: ErrorCode::WrongShard });
    assert_eq!(call(&mut host, web()).map(|changed| changed.revision), Ok(Revision(1)));
    let twin = CreateUser { user: User { hash: TokenHash([2; 32]), ..web().user }, ..web() };
    assert_eq!(call(&mut host, twin), Err(ErrorCode::Refused));
    let mut host = start(host.dir);
    let mut users = |with_hashes| call(&mut host, ListUsers { with_hashes }).map(|UserList { users, .. }| users);
    assert_eq!(users(true), Ok(vec![web().user]));
    assert_eq!(users(false), Ok(vec![User { hash: TokenHash::default(), ..web().user }]));
}

#[test]
fn a_client_that_does_not_know_the_format_level_gets_no_catalog() {
    let mut host = start(MemoryDir::default());
    let read = |level| call(&mut host, ReadFullCatalog { level, ..ReadFullCatalog::default() }).err();
    let levels = [FormatLevel::FIRST, FormatLevel::OLDEST, FormatLevel::NEWEST, FormatLevel(u32::MAX)];
    assert_eq!(levels.map(read), [Some(ErrorCode::Refused), Some(ErrorCode::Refused), None, None]);
}

#[test]
fn homes_outlive_a_restart() {
    let mut host = start(MemoryDir::default());
    call(&mut host, web()).expect("created");

    let user = User { name: "app".into(), hash: TokenHash([2; 32]), chosen_home: Some("views".into()), ..web().user };
    let create = CreateUser { user, ..web() };
    call(&mut host, create).expect("created");
    let mut host = start(host.dir);
    let list = call(&mut host, ListUsers::default()).expect("listed");
    assert_eq!(list.users.iter().map(User::home).collect::<Vec<_>>(), [Some("views"), None]);
}

#[test]
fn a_changed_user_outlives_a_restart() {
    let mut host = start(MemoryDir::default());
    let revision = call(&mut host, web()).expect("created").revision;
    let user = User { rights: Rights::of(Right::Increment), ..web().user };
    call(&mut host, SetUser { user: user.clone(), revision }).expect("changed");
    let mut host = start(host.dir);
    let saved = call(&mut host, ListUsers { with_hashes: true });
    assert_eq!(saved.map(|list| list.users), Ok(vec![user]));
}

#[test]
fn a_store_confirms_users_only_once_its_node_has_saved_them() {
    let check = || {
        let mut host = start(MemoryDir::default());
        let revision = call(&mut host, web()).expect("created").revision;
        assert_eq!(call(&mut host, ConfirmUsers(revision)), Err(ErrorCode::Unavailable));
        host.step(Input::UsersSaved(Revision(2)));
        assert_eq!(call(&mut host, ConfirmUsers(revision)), Ok(()));
        assert_eq!(
            call(&mut host, ConfirmUsers(Revision(2))),
            Err(ErrorCode::Unavailable),
            "only another store has it"
        );
    };
    check();
    mutant::assert_caught("unsaved-users-confirmed", check);
}

/// The cluster state that a follower of the meta shard passes on, after it has applied the creation of a user.
fn state_of_follower(saved: ClusterState) -> Arc<ClusterState> {
    let config = StoreConfig { cluster_state: Arc::new(saved), ..config() };
    let mut follower = Follower::new(config);
    let members = [1, 2, 3].map(|node| StoreLocation { node: NodeId(node), ..LEADER });
    let mut parts = Vec::new();
    command::begin_meta(&mut parts, 0);
    parts.extend(command::level_part(FormatLevel::NEWEST));
    parts.extend(command::cluster_part(&Encode::encode(&ClusterCommand::Found(vec![founder()], 1))));
    parts.extend(command::call_part(&Payload::encode(&AnyControl::from(web()))));
    let payloads = [Configuration::initial(&members).expect("three nodes").encode(), parts];
    let entry = |(index, payload)| Entry { term: Term(1), index: Index(index), payload: Rc::new(payload) };
    let entries = (1..).zip(payloads).map(entry).collect();
    let message = Message::Append { number: AppendNumber(1), previous: EntryId::default(), commit: Index(2), entries };
    let envelope = Envelope { shard: ShardId::META, from: ReplicaId(1), to: ReplicaId(2), term: Term(1), message };
    follower.step(Input::Peer(LEADER, PeerMessage::Raft(envelope)));
    assert_eq!(follower.store.group(ShardId::META).map(|group| group.applied()), Some(Index(2)));
    Arc::clone(&follower.store.cluster.state)
}

#[test]
fn a_node_that_has_lost_its_cluster_state_takes_no_users_from_its_log() {
    let check = || {
        assert!(state_of_follower(ClusterState::default()).is_empty(), "a later entry may have dropped the user");
        let mut saved = ClusterState::default();
        saved.apply(&ClusterCommand::Found(vec![founder()], 1)).expect("the first node");
        assert_eq!(state_of_follower(saved).users().all(), [web().user]);
    };
    check();
    mutant::assert_caught("users-learned-from-replay", check);
}
