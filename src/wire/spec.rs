//! The table of requests: for each one, who may send it, which format level it needs, whether it changes anything, and
//! where it goes.
//!
//! No match here has a catch-all arm, so a new request does not compile until it has a row.

#![deny(clippy::wildcard_enum_match_arm)]

use crate::calls::AnyControl;
use crate::calls::admission::Admit;
use crate::calls::backups::{CatalogReply, RangeReply};
use crate::calls::calendars;
use crate::calls::closings::ClosingList;
use crate::calls::event_ids::EventIdsReply;
use crate::calls::history::History;
use crate::calls::holds::HoldList;
use crate::calls::hot_keys::HotKeyList;
use crate::calls::local_state::LocalState;
use crate::calls::quotas;
use crate::calls::rankings::ReadRankings;
use crate::calls::restores::RestoreList;
use crate::calls::user_load::UserLoadList;
use crate::client::{IncrementRequest, NamespacesRequest, NodeReadiness, Request};
use dkc_mutant::mutant;
use dkc_types::closing::ClosingChange;
use dkc_types::ids::{FormatLevel, KeyHash, NamespaceId, ShardId};
use dkc_types::limits::{
    CLUSTER_PROBLEMS_MAX, CLUSTER_STATE_BYTES_MAX, CLUSTER_STORES_MAX, ERROR_TEXT_BYTES_MAX, KEY_BYTES_MAX,
    NAMESPACE_NAME_BYTES_MAX, NAMESPACES_MAX, SCAN_REPLY_BYTES_MAX, SESSION_NAME_BYTES_MAX, USERS_BYTES_MAX,
};
use dkc_types::namespace::{Namespace, Scope};
use dkc_types::operation::{Case, CountEffect, Operation, OperationKind, Operations};
use dkc_types::operator::OperatorKey;
use dkc_types::reservation::EventAction;
use dkc_types::user::Right::{self, Admin, Bill, Count, Increment, Manage, Monitor, Read};

/// Bytes of a reply for each conditional operation: its outcome, its error code and its position.
const OPERATION_REPLY_BYTES: usize = 40;
/// Bytes of a reply for each key that is read: its count, deadline, time left and position.
const GET_REPLY_BYTES: usize = 32;
/// Bytes that one shard's part of a TopK takes, beside the keys and counts.
const TOP_PART_BYTES: usize = 256;
/// Bytes that the status of a replica takes, if it leads a group of three.
const SHARD_STATUS_BYTES: usize = 320;
/// Bytes of a shard's part in the reply about a session.
const SESSION_PART_BYTES: usize = 64;

/// Who may send a request. On an open port, a client without a login passes all but the last three.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access<'a> {
    /// Any client, also before a login.
    Anyone,
    /// Any user.
    AnyUser,
    /// A user with this permission, in whichever namespaces.
    Cluster(Right),
    /// A user with this permission in the namespace.
    Namespace(Right, NamespaceId),
    /// A user with `read` in the namespace of each query.
    Queries(&'a ReadRankings),
    /// A user with this permission in the namespace of this name, whether it exists or not.
    NamespaceNamed(Right, &'a str),
    /// A user with this permission in all namespaces.
    AllNamespaces(Right),
    /// A user with this permission in the namespace that this session name belongs to.
    SessionName(Right, &'a [u8]),
    /// A client that has logged in as an admin.
    Operator,
    /// The same, or a client that sends the operator's key with the request.
    OperatorKey(OperatorKey),
    /// Any client with a valid invitation, also before a login, over TLS.
    Join(&'a Admit),
}

/// Where the gateway sends a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// The gateway handles the request itself.
    Gateway,
    /// To the gateway's own store, which needs no replica for it.
    Store,
    /// To all stores of the gateway's node.
    OwnStores,
    /// To all nodes, and then to the meta shard.
    AllNodes,
    /// To the meta shard.
    Meta,
    /// To the meta shard. The reply waits until all stores have the change, for a limited time.
    MetaThenAllStores,
    /// To the leader of the meta shard, which replies from the reports that it has collected.
    Controller,
    /// To the counting shards that own the request's keys.
    Keys,
    /// To the counting shard that owns this hash.
    Owner(KeyHash),
    /// To this shard.
    Shard(ShardId),
    /// To all counting shards.
    AllShards,
}

/// A row of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Spec<'a> {
    /// Who may send the request.
    pub access: Access<'a>,
    /// Where it goes.
    pub route: Route,
    /// The format level that the cluster must have.
    pub level: FormatLevel,
    /// Whether it changes nothing, so that its outcome is never in doubt.
    pub is_read: bool,
    /// Whether it is a long read. Stores queue those, and run them within the budget of a turn.
    pub is_long: bool,
    /// Largest size of the reply. A small request can have a large reply, so memory is reserved in advance.
    pub reply_bytes: usize,
    /// What the reply takes on top of that for each shard of the cluster.
    pub shard_bytes: usize,
}

impl<'a> Spec<'a> {
    fn read(access: Access<'a>, route: Route) -> Spec<'a> {
        let level = FormatLevel::OLDEST;
        Spec { access, route, level, is_read: true, is_long: false, reply_bytes: 0, shard_bytes: 0 }
    }

    fn write(access: Access<'a>, route: Route) -> Spec<'a> {
        Spec { is_read: false, ..Spec::read(access, route) }
    }

    /// The request is refused until the cluster has this format level.
    fn needs(self, level: FormatLevel) -> Spec<'a> {
        Spec { level: self.level.max(level), ..self }
    }

    /// The node can answer it before its cluster has been migrated.
    fn during_migration(self) -> Spec<'a> {
        Spec { level: FormatLevel::FIRST, ..self }
    }

    fn long(self) -> Spec<'a> {
        Spec { is_long: true, ..self }
    }

    fn reply_bytes(self, reply_bytes: usize) -> Spec<'a> {
        Spec { reply_bytes, ..self }
    }

    fn shard_bytes(self, shard_bytes: usize) -> Spec<'a> {
        Spec { shard_bytes, ..self }
    }
}

impl AnyControl {
    /// The row of this call: who may send it, where it goes, which format level it needs, and how large its reply gets.
    #[must_use]
    pub fn spec(&self) -> Spec<'_> {
        match self {
            AnyControl::PlanCluster(_) => Spec::read(Access::Cluster(Monitor), Route::Controller)
                .reply_bytes(CLUSTER_PROBLEMS_MAX * ERROR_TEXT_BYTES_MAX),
            AnyControl::LocateShards(_) => Spec::read(Access::Cluster(Monitor), Route::Controller)
                .shard_bytes(super::calls::ShardLocations::SHARD_BYTES_MAX),

            // Users.
            AnyControl::ListUsers(_) => Spec::read(Access::Operator, Route::Meta).reply_bytes(USERS_BYTES_MAX),
            AnyControl::CreateUser(_)
            | AnyControl::SetUser(_)
            | AnyControl::RestoreUsers(_)
            | AnyControl::DropUser(_) => {
                Spec::write(Access::Operator, Route::MetaThenAllStores).reply_bytes(USERS_BYTES_MAX)
            }

            AnyControl::ListHolds(call) => {
                Spec::read(Access::Namespace(Read, call.scope.namespace), Route::Owner(call.hash))
                    .long()
                    .reply_bytes(HoldList::BYTES_MAX)
            }

            AnyControl::ReadRows(call) => Spec::read(Access::Namespace(Read, call.scope.namespace), Route::AllShards)
                .long()
                .reply_bytes(call.reply_bytes())
                .shard_bytes(TOP_PART_BYTES),
            AnyControl::ReadRankings(call) => Spec::read(Access::Queries(call), Route::AllShards)
                .long()
                .reply_bytes(call.reply_bytes())
                .shard_bytes(TOP_PART_BYTES + call.shard_bytes()),

            // Backup and restore.
            AnyControl::ReadRange(call) => backup(call.from.hash, RangeReply::BYTES_MAX),
            AnyControl::ReadEventIds(call) => backup(call.from.0, EventIdsReply::BYTES_MAX),
            AnyControl::RestoreEventIds(call) => Spec::write(Access::Cluster(Admin), Route::Owner(call.first_hash())),
            AnyControl::ReadHistory(_) => {
                Spec::read(Access::AllNamespaces(Read), Route::AllShards).reply_bytes(History::BYTES_MAX)
            }
            AnyControl::CountHolds(call) => Spec::read(Access::Namespace(Read, call.namespace), Route::AllShards),
            AnyControl::ReadClosings(_) => {
                Spec::read(Access::AllNamespaces(Read), Route::AllShards).reply_bytes(ClosingList::BYTES_MAX)
            }
            AnyControl::RestoreKeylessIds(_) | AnyControl::RestoreHistory(_) => {
                Spec::write(Access::Cluster(Admin), Route::AllShards)
            }
            AnyControl::RestoreNames(_) => Spec::write(Access::Cluster(Admin), Route::Meta),
            AnyControl::ListRestores(_) => {
                Spec::read(Access::AllNamespaces(Read), Route::Meta).reply_bytes(RestoreList::PAGE_BYTES_MAX)
            }
            AnyControl::BeginRestore(_) | AnyControl::ChangeRestore(_) => {
                Spec::write(Access::Cluster(Admin), Route::Meta)
            }
            AnyControl::ResetWindows(_) => Spec::write(Access::Cluster(Admin), Route::AllShards),

            AnyControl::Admit(call) => {
                Spec::write(Access::Join(call), Route::Gateway).reply_bytes(CLUSTER_STATE_BYTES_MAX)
            }
            AnyControl::ConfirmUsers(_) => Spec::read(Access::Operator, Route::Store),

            // Namespaces with calendars.
            AnyControl::CreateCalendar(call) => Spec::write(Access::NamespaceNamed(Manage, &call.name), Route::Meta)
                .needs(if call.is_one_shard { FormatLevel::ONE_SHARD } else { FormatLevel::OLDEST })
                .reply_bytes(calendars::REPLY_BYTES_MAX),
            AnyControl::SetZone(call) => {
                Spec::write(Access::Namespace(Manage, call.id), Route::Meta).reply_bytes(calendars::REPLY_BYTES_MAX)
            }
            AnyControl::DescribeNamespace(call) => {
                Spec::read(Access::Namespace(Read, call.0), Route::Meta).reply_bytes(calendars::REPLY_BYTES_MAX)
            }
            AnyControl::ReadFullCatalog(_) => {
                Spec::read(Access::AllNamespaces(Read), Route::Meta).reply_bytes(CatalogReply::BYTES_MAX)
            }

            AnyControl::AcceptTime(_) => Spec::write(Access::Cluster(Admin), Route::Meta),

            // Memory quotas.
            AnyControl::ListQuotas(_) => {
                Spec::read(Access::AllNamespaces(Read), Route::Meta).reply_bytes(quotas::REPLY_BYTES_MAX)
            }
            AnyControl::SetQuotas(_) => Spec::write(Access::Operator, Route::Meta).reply_bytes(quotas::REPLY_BYTES_MAX),
            // The reply has only the quotas that the user may see.
            AnyControl::ReadQuotaUse(_) => {
                Spec::read(Access::AnyUser, Route::OwnStores).during_migration().reply_bytes(quotas::REPLY_BYTES_MAX)
            }

            // What the node knows by itself. The reply has only a namespace that the user may read.
            AnyControl::ReadLocalState(_) => {
                Spec::read(Access::AnyUser, Route::Gateway).during_migration().reply_bytes(LocalState::BYTES_MAX)
            }
            AnyControl::ReadUserLoad(_) => Spec::read(Access::Cluster(Monitor), Route::Gateway)
                .during_migration()
                .reply_bytes(UserLoadList::BYTES_MAX),
            // The reply has keys of all namespaces.
            AnyControl::SampleKeys(_) => {
                Spec::read(Access::Cluster(Admin), Route::Gateway).during_migration().reply_bytes(HotKeyList::BYTES_MAX)
            }
        }
    }
}

impl Request<'_> {
    /// The row of this request: who may send it, where it goes, which format level it needs, and how large its reply
    /// gets.
    #[inline]
    #[must_use]
    pub fn spec(&self) -> Spec<'_> {
        let read = |scope: Scope, route| Spec::read(Access::Namespace(Read, scope.namespace), route);
        let session = |route| Spec::write(Access::Cluster(Increment), route);

        match self {
            // Writes and reads of counters.
            Request::Increment(request) => request.spec(),
            Request::Operate(request) => {
                let right = if request.ignores_limits { Count } else { right_for(&request.operations) };
                Spec::write(Access::Namespace(right, request.scope.namespace), Route::Keys)
                    .reply_bytes(request.keys.len() * OPERATION_REPLY_BYTES)
            }
            Request::Get(request) => {
                let earlier_bytes = request.earlier as usize * (1 + request.keys.len()) * size_of::<i64>();
                read(request.scope, Route::Keys).reply_bytes(request.keys.len() * GET_REPLY_BYTES + earlier_bytes)
            }
            Request::TopK { k, scope, .. } => top(read(*scope, Route::AllShards), *k, 12),
            Request::TopRecent { k, namespace, .. } => {
                top(Spec::read(Access::Namespace(Read, *namespace), Route::AllShards), *k, 20)
            }
            Request::Scan { request, scope, .. } => {
                read(*scope, Route::Shard(request.shard)).long().reply_bytes(SCAN_REPLY_BYTES_MAX)
            }

            Request::Hello(_) | Request::Login(..) => Spec::read(Access::Anyone, Route::Gateway).during_migration(),
            // Redis libraries send `INFO` when they connect, which needs it.
            Request::Status => Spec::read(Access::AnyUser, Route::OwnStores)
                .during_migration()
                .reply_bytes(SHARD_STATUS_BYTES)
                .shard_bytes(SHARD_STATUS_BYTES),
            Request::Namespaces(request) => {
                request.spec().reply_bytes(NAMESPACES_MAX * (NAMESPACE_NAME_BYTES_MAX + 136))
            }

            // Sessions.
            Request::OpenSession { named: None, .. } | Request::CloseSession { .. } => session(Route::Meta),
            Request::OpenSession { named: Some((name, _)), .. } => {
                Spec::write(Access::SessionName(Increment, name), Route::Meta)
            }
            Request::AttachSession(_) | Request::Resolve { .. } => {
                session(Route::AllShards).shard_bytes(SESSION_PART_BYTES)
            }
            Request::ListSessions { limit, .. } => Spec::read(Access::Cluster(Read), Route::Meta)
                .reply_bytes(*limit as usize * (SESSION_NAME_BYTES_MAX + 32)),
            // The job would be applied again, and it may lower counts.
            Request::ForgetSession { name, .. } => Spec::write(Access::SessionName(Count, name), Route::Meta),

            // The cluster.
            Request::Finalize { .. } => Spec::write(Access::Cluster(Admin), Route::AllNodes)
                .reply_bytes(CLUSTER_STORES_MAX * size_of::<NodeReadiness>()),
            Request::ClusterStatus => {
                Spec::read(Access::Cluster(Monitor), Route::Controller).reply_bytes(CLUSTER_STATE_BYTES_MAX)
            }
            Request::PlanCluster { .. } => Spec::read(Access::Cluster(Monitor), Route::Controller)
                .reply_bytes(CLUSTER_PROBLEMS_MAX * ERROR_TEXT_BYTES_MAX),
            Request::ChangeCluster { key, change } => {
                Spec::write(Access::OperatorKey(*key), Route::Meta).needs(change.level())
            }
            Request::Call(call) => call.spec(),
        }
    }
}

impl IncrementRequest<'_> {
    #[inline]
    fn spec(&self) -> Spec<'static> {
        let columns = usize::from(self.want_values) + usize::from(self.update.saturates());
        let spec = |right, columns| {
            let access = Access::Namespace(right, self.scope.namespace);
            Spec::write(access, Route::Keys).reply_bytes(self.keys.len() * (4 + 8 * columns))
        };
        let right = Right::to_write(self.only_adds() && !self.ignores_limits);
        match &self.events {
            _ if self.amends() && mutant!("amendments-need-only-count") => spec(Count, columns + 1),
            _ if self.amends() => spec(Bill, columns + 1),
            None => spec(right, columns),
            // It ends the hold of another caller.
            Some(events) if events.action == EventAction::ReleaseHandle => spec(Count, columns + 1),
            Some(events) if !events.links.is_empty() => spec(right, columns + 2),
            Some(events) => spec(right, columns + usize::from(!events.action.counts())),
        }
    }
}

impl NamespacesRequest {
    fn spec(&self) -> Spec<'_> {
        let manage = |id: &NamespaceId| {
            if mutant!("billers-manage-namespaces") {
                return Spec::write(Access::Namespace(Bill, *id), Route::Meta);
            }
            Spec::write(Access::Namespace(Manage, *id), Route::Meta)
        };
        let close = |id: &NamespaceId| Spec::write(Access::Namespace(Bill, *id), Route::Meta);
        let create = |name| Spec::write(Access::NamespaceNamed(Manage, name), Route::Meta);
        match self {
            // The reply lists only the namespaces that the user may read.
            NamespacesRequest::List => Spec::read(Access::AnyUser, Route::Meta),
            NamespacesRequest::Create(wanted) if wanted.is_one_shard => {
                create(&wanted.name).needs(FormatLevel::ONE_SHARD)
            }
            NamespacesRequest::Create(wanted) if wanted.is_prepaid() => {
                create(&wanted.name).needs(FormatLevel::WRITE_RULES)
            }
            NamespacesRequest::Create(Namespace { name, .. }) | NamespacesRequest::CreateSet(name) => create(name),
            NamespacesRequest::Closing {
                id, change: ClosingChange::Close(_) | ClosingChange::ForceClose(_), ..
            } => close(id),
            NamespacesRequest::Set { id, .. }
            | NamespacesRequest::Clear { id, .. }
            | NamespacesRequest::Drop(id)
            | NamespacesRequest::DropPlain(id)
            | NamespacesRequest::DeleteSet { id, .. }
            | NamespacesRequest::Closing { id, .. } => manage(id),
        }
    }
}

/// The permission that conditional operations need.
fn right_for(operations: &Operations) -> Right {
    let only_reads = operations.all().all(|(_, operation)| match operation.kind() {
        OperationKind::Throttle(_) if mutant!("throttles-need-only-the-right-to-read") => true,
        OperationKind::Cases(_) | OperationKind::Throttle(_) => operation.is_read(),
    });
    let only_adds = |(_, operation): (_, Operation<'_>)| match operation.kind() {
        OperationKind::Cases(cases) if mutant!("deadlines-taken-for-increments") => {
            cases.iter().all(|case| matches!(case.count, CountEffect::Keep | CountEffect::Add(0..)))
        }
        OperationKind::Cases(cases) => cases.iter().all(Case::only_adds),
        OperationKind::Throttle(_) => false,
    };
    if only_reads { Read } else { Right::to_write(operations.all().all(only_adds)) }
}

/// The row of a backup's read that begins at this hash.
fn backup(from: KeyHash, reply_bytes: usize) -> Spec<'static> {
    Spec::read(Access::AllNamespaces(Read), Route::Owner(from)).long().reply_bytes(reply_bytes)
}

/// The row of a TopK whose reply has `number_bytes` beside each key.
fn top(spec: Spec<'_>, k: u32, number_bytes: usize) -> Spec<'_> {
    spec.long().reply_bytes(k as usize * (KEY_BYTES_MAX + number_bytes)).shard_bytes(TOP_PART_BYTES)
}
