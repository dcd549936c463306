//! One type for each kind of request. It holds the request's state, and has these methods:
//!
//! | method | job | caller |
//! |---|---|---|
//! | `start` | sends the first parts | [`RequestState::start`] |
//! | `merge` | adds the answer to one part | [`RequestState::merge`] |
//! | `next_step` | only with several steps: sends more parts, or returns false | `Gateway::continue_or_finish` |
//! | `reply` | writes the reply, unless there is a [`RequestState::refusal`] | `Gateway::reply` |
//!
//! An answer may come from another node, so `merge` checks its kind and size. Slots, timeouts, redirects and rights
//! need no code here.
//!
//! To add a kind, write its type like `get`, and add a variant to [`RequestState`]. The compiler then names the missing
//! arms. Another way to write keys needs only a constructor of [`PendingIncrement`], and a call needs nothing.

mod calls;
mod cluster;
pub(crate) mod finalize;
mod get;
mod increment;
mod namespaces;
pub(crate) mod quotas;
pub(crate) mod refusals;
pub(crate) mod scan;
pub(crate) mod scan_search;
mod series;
mod sessions;
mod status;
mod users;
mod write_rule;
mod zones;

use super::routing::PartSender;
use super::routing::key_order::KeyParts;
use super::rows::PendingRows;
use super::rows::rankings::PendingRankings;
use super::top::kind::{RoundKind, window_start};
use super::top::round::TopRound;
use super::view::GatewayView;
use crate::store::part::{PartBody, PartResult};
use calls::PendingCall;
use cluster::{ClusterRequest, PendingCluster, join_part};
use dkc_cluster::ShardMap;
use dkc_types::error::ErrorCode;
use dkc_types::ids::ShardId;
use dkc_types::namespace::PartScope;
use dkc_types::session::Credentials;
use dkc_types::viewer::Viewer;
use dkc_wire::calls::{AnyControl, PlanCluster};
use dkc_wire::client::Request;
use dkc_wire::frame::FrameKind;
use dkc_wire::spec::Route;
use finalize::Finalization;
use get::PendingGet;
use increment::PendingIncrement;
use namespaces::PendingNamespaces;
use scan::PendingScan;
use sessions::{PendingAttach, PendingRegister, PendingResolve, PendingSessionList};
use status::PendingStatus;
use users::UsersChange;
use zones::ZoneCall;

/// The state of a request that has started, by its kind.
pub(crate) enum RequestState {
    Increment(PendingIncrement),
    Get(PendingGet),
    TopK(Box<TopRound>),
    /// A TopK without parts of its own: its round has not begun, or another request carries it.
    AwaitsRound {
        kind: RoundKind,
        k: u32,
        wants_parts: bool,
    },
    Scan(Box<PendingScan>),
    Rows(Box<PendingRows>),
    Rankings(Box<PendingRankings>),
    Register(PendingRegister),
    SessionList(PendingSessionList),
    Attach(PendingAttach),
    Resolve(PendingResolve),
    /// A call without parts, until the runtime has read its time zone.
    AwaitsZone(ZoneCall),
    Call(PendingCall),
    /// Its reply depends on the rights of the user.
    QuotaUse(PendingCall),
    Users(Box<UsersChange>),
    Finalize(Finalization),
    Cluster(PendingCluster),
    Namespaces(PendingNamespaces),
    Status(PendingStatus),
}

impl RequestState {
    /// Sends the first parts of a request. `scope` names the counters that it is about.
    #[inline]
    pub(crate) fn start(
        sender: &mut PartSender<'_>,
        view: &GatewayView,
        request: Request<'_>,
        scope: PartScope,
        viewer: impl FnOnce() -> Viewer,
    ) -> Self {
        let cluster = |sender, kind, body| Self::Cluster(PendingCluster::start(sender, kind, body));
        let register = |sender, body| Self::Register(PendingRegister::start(sender, body));

        match request {
            // Requests about counts. A TopK sends nothing yet: it joins a round that several requests share.
            Request::Increment(request) => Self::Increment(PendingIncrement::start(sender, view, &request, scope)),
            Request::Operate(request) => {
                Self::Increment(PendingIncrement::start_operations(sender, view, *request, scope))
            }
            Request::Get(request) => Self::Get(PendingGet::start(sender, view, &request, scope)),
            Request::TopK { k, reading, keys_only, ties, wants_parts, .. } => {
                let kind = RoundKind::new(scope, None, reading, k).with_ties(ties);
                Self::AwaitsRound { kind: if keys_only { kind.with_floor() } else { kind }, k, wants_parts }
            }
            Request::TopRecent { k, last_seconds, reading, wants_parts, .. } => {
                let from = window_start(view.unix_time(sender.now), last_seconds);
                Self::AwaitsRound { kind: RoundKind::new(scope, Some(from), reading, k), k, wants_parts }
            }
            Request::Scan { request, prefix, .. } => {
                Self::Scan(Box::new(PendingScan::start(sender, request, scope, prefix)))
            }
            Request::Call(AnyControl::ReadRows(call)) => {
                Self::Rows(Box::new(PendingRows::start(sender, call, scope, view.config.top_margin)))
            }
            Request::Call(AnyControl::ListHolds(mut call)) => {
                call.period = scope.period;
                call.hash = scope.hasher(sender.map().founding().routing_seed).hash(&call.key);
                Self::Call(PendingCall::start(sender, view, call.into(), FrameKind::CallReply))
            }
            Request::Call(AnyControl::ReadRankings(call)) => {
                Self::Rankings(Box::new(PendingRankings::start(sender, view, call)))
            }

            // Sessions.
            Request::OpenSession { named, tracks_input } => {
                let (name, opening) = named.unwrap_or_default();
                register(sender, PartBody::OpenSession { name: name.to_vec(), opening, tracks_input })
            }
            Request::CloseSession { credentials: Credentials { session, epoch, .. }, progress, input } => {
                register(sender, PartBody::CloseSession { session, epoch, progress, input })
            }
            Request::ForgetSession { name, version } => {
                register(sender, PartBody::ForgetSession { name: name.to_vec(), version })
            }
            Request::ListSessions { after, limit } => {
                Self::SessionList(PendingSessionList::start(sender, after, limit))
            }
            Request::AttachSession(credentials) => Self::Attach(PendingAttach::start(sender, &credentials)),
            Request::Resolve { stamp, keys } => {
                Self::Resolve(PendingResolve::start(sender, view, &stamp, keys.as_ref()))
            }

            Request::Namespaces(request) => Self::Namespaces(PendingNamespaces::start(sender, view, &request)),
            Request::Status => Self::Status(PendingStatus::start(sender, &view.config, viewer())),
            Request::Finalize { without } => Self::Finalize(Finalization::start(sender, view.present_nodes(), without)),

            // Calls. Some need work of the gateway. The others only go where their row in `wire::spec` says.
            Request::Call(AnyControl::Admit(call)) => {
                cluster(sender, ClusterRequest::Admit(call.purpose), join_part(&call.invitation, call.description))
            }
            Request::Call(call @ (AnyControl::CreateCalendar(_) | AnyControl::SetZone(_))) => {
                Self::AwaitsZone(ZoneCall(Box::new(call)))
            }
            Request::Call(call) if call.spec().route == Route::MetaThenAllStores => {
                Self::Users(Box::new(UsersChange::start(sender, view, call)))
            }
            Request::Call(call @ AnyControl::ReadQuotaUse(_)) => {
                Self::QuotaUse(PendingCall::start(sender, view, call, FrameKind::CallReply))
            }
            Request::Call(call) => Self::Call(PendingCall::start(sender, view, call, FrameKind::CallReply)),

            // Requests about the cluster.
            Request::PlanCluster { leaving, joining } => {
                let call = PlanCluster { leaving, joining }.into();
                Self::Call(PendingCall::start(sender, view, call, FrameKind::PlanClusterReply))
            }
            Request::ClusterStatus => cluster(sender, ClusterRequest::Describe, PartBody::DescribeCluster),
            Request::ChangeCluster { change, .. } => {
                cluster(sender, ClusterRequest::Change, PartBody::ChangeCluster(change))
            }

            Request::Hello(_) | Request::Login(..) => unreachable!("Hello is answered before a request gets here"),
        }
    }

    /// Adds the answer to one part.
    #[inline]
    pub(crate) fn merge(&mut self, part: usize, shard: ShardId, answer: PartResult) {
        match self {
            Self::Increment(increment) => increment.merge(part, answer),
            Self::Get(get) => get.merge(part, answer),
            Self::TopK(round) => round.merge(shard, answer),
            Self::AwaitsRound { .. } | Self::AwaitsZone(_) => {}
            Self::Scan(scan) => scan.merge(answer),
            Self::Rows(rows) => rows.merge(shard, answer),
            Self::Rankings(rankings) => rankings.merge(shard, answer),
            Self::Register(register) => register.merge(&answer),
            Self::SessionList(list) => list.merge(answer),
            Self::Attach(attach) => attach.merge(shard, &answer),
            Self::Resolve(resolve) => resolve.merge(shard, &answer),
            Self::Call(call) | Self::QuotaUse(call) => call.merge(answer),
            Self::Users(change) => change.call.merge(answer),
            Self::Finalize(finalization) => finalization.merge(part, &answer),
            Self::Cluster(request) => request.merge(answer),
            Self::Namespaces(change) => change.merge(answer),
            Self::Status(status) => status.merge(answer),
        }
    }

    /// The error code, if the request is refused as a whole, with the usual text.
    #[inline]
    pub(crate) fn refusal(&self, is_framed: bool) -> Option<ErrorCode> {
        match self {
            Self::Increment(increment) => increment.refusal(),
            Self::Scan(scan) => scan.refused.code,
            Self::Rows(rows) => rows.refused.code,
            Self::Rankings(rankings) => rankings.refused.code,
            Self::Get(get) => get.refusal(is_framed),
            Self::SessionList(PendingSessionList { refused, .. })
            | Self::Attach(PendingAttach { refused, .. })
            | Self::Resolve(PendingResolve { refused, .. })
            | Self::Namespaces(PendingNamespaces { refused, .. })
            | Self::Status(PendingStatus { refused, .. }) => refused.code,
            // It ends by itself only if another node has answered a part that was never sent.
            Self::AwaitsRound { .. } | Self::AwaitsZone(_) => Some(ErrorCode::Unavailable),
            // These kinds write their own errors.
            Self::TopK(_)
            | Self::Register(_)
            | Self::Call(_)
            | Self::QuotaUse(_)
            | Self::Users(_)
            | Self::Finalize(_)
            | Self::Cluster(_) => None,
        }
    }

    /// The shards that a request of a Redis client may be waiting for.
    pub(crate) fn awaited_shards(&self, map: &ShardMap) -> Vec<ShardId> {
        match self {
            Self::Increment(increment) => increment.unapplied_shards().collect(),
            Self::Get(get) => get.unread_shards().collect(),
            Self::TopK(_) | Self::AwaitsRound { .. } | Self::Rows(_) | Self::Rankings(_) | Self::Resolve(_) => {
                map.shards().iter().map(|one| one.shard).collect()
            }
            Self::Namespaces(_) | Self::Register(_) => vec![ShardId::META],
            _ => Vec::new(),
        }
    }

    /// The size of the rows that its next step merges.
    pub(crate) fn unmerged_bytes(&self) -> usize {
        match self {
            Self::Rows(rows) => rows.unmerged_bytes(),
            Self::Rankings(rankings) => rankings.unmerged_bytes(),
            _ => 0,
        }
    }

    /// The parts of a request with keys. The split of a shard divides them.
    pub(crate) fn key_parts(&mut self) -> Option<KeyParts<'_>> {
        match self {
            Self::Increment(increment) => Some(increment.key_parts()),
            Self::Get(get) => Some(get.key_parts()),
            _ => None,
        }
    }
}
