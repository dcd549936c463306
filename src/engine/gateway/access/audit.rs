//! The audit log: logins, failed logins, refused requests, changes of users, nodes and namespaces, and whatever
//! needs the `bill` permission (`billing`).
//!
//! Every change is reported. Any client can cause failures without end, so of each kind of failure at most one in a
//! second is reported, with the number of those that were left out. The same limit applies to restored event ids, which
//! take thousands of requests. No event has a token or a hash, and only those of `billing` have keys.
//!
//! Of the logins of one user from one host, the first in an hour is reported. If there are too many such pairs, the
//! logins of further ones are limited like failures.

use std::collections::{BTreeSet, VecDeque};

use super::login::Identity;
use dkc_cluster::namespaces::Namespaces;
use dkc_types::calendar::period_name;
use dkc_types::closing::ClosingChange;
use dkc_types::cluster::{ClusterChange, ClusterSettings, SettingsChange, host_of};
use dkc_types::ids::{Micros, NamespaceId, Revision};
use dkc_types::namespace::NamespaceChange;
use dkc_types::user::{Right, Rights, User};
use dkc_wire::calls::AnyControl;
use dkc_wire::calls::restores::{ChangeRestore, RestoreChange};
use dkc_wire::client::{NamespacesRequest, Request};
use dkc_wire::spec::{Access, Spec};

/// Shortest time between two reports of one kind, except changes.
const REPORT_INTERVAL_MICROS: u64 = 1_000_000;
/// Shortest time between two reports of the logins of one user from one host.
const LOGIN_INTERVAL_MICROS: u64 = 3_600_000_000;
/// How many pairs of user and host a thread remembers.
const LOGIN_SOURCES_MAX: usize = 4_096;

/// What kind of event it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditKind {
    /// A token was accepted.
    Login,
    /// A token was not accepted.
    FailedLogin,
    /// A request was refused.
    Refusal,
    /// A valid token has come to a secure port in plain text.
    LeakedToken,
    /// Users, nodes, settings or namespaces were changed, or may have been.
    Change,
    /// Event ids were restored, or may have been.
    RestoredIds,
}

impl AuditKind {
    /// The kind of a request, unless it is refused.
    pub(super) fn of(request: &Request<'_>) -> AuditKind {
        match request {
            Request::Call(AnyControl::RestoreEventIds(_) | AnyControl::RestoreKeylessIds(_)) => AuditKind::RestoredIds,
            _ => AuditKind::Change,
        }
    }
}

/// A line of the audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditEvent {
    /// Its kind.
    pub kind: AuditKind,
    /// The user, if the client has logged in.
    pub user: Option<String>,
    /// The client's address.
    pub address: String,
    /// What happened, for people.
    pub detail: String,
    /// How many events of this kind were left out since the last one.
    pub suppressed: u64,
    /// Whether the request had a line before it was forwarded. Its outcome is then never left out.
    pub(super) was_announced: bool,
}

impl AuditEvent {
    /// An event that has not passed an [`AuditTrail`] yet.
    #[must_use]
    pub fn new(kind: AuditKind, user: Option<&str>, address: &str, detail: String) -> AuditEvent {
        AuditEvent {
            kind,
            user: user.map(str::to_owned),
            address: address.to_owned(),
            detail,
            suppressed: 0,
            was_announced: false,
        }
    }

    /// The same event, with the state of its request.
    pub(super) fn with(&self, state: &str) -> AuditEvent {
        AuditEvent { detail: format!("{}: {state}", self.detail), ..self.clone() }
    }
}

/// Limits the rate of the events of one thread.
#[derive(Debug, Default)]
pub struct AuditTrail {
    /// The logins that were reported in the last hour, and the same with their times, the oldest first.
    login_sources: BTreeSet<LoginSource>,
    login_times: VecDeque<(Micros, LoginSource)>,
    /// For the logins that find no room there.
    other_logins: RateLimit,
    failed_logins: RateLimit,
    refusals: RateLimit,
    leaked_tokens: RateLimit,
    restored_ids: RateLimit,
    /// The last change, if it was a closing that waits for holds.
    waiting_closing: Option<AuditEvent>,
}

/// A user, its revision, and a host. A user that is created again has another token, so its first login is reported.
type LoginSource = (String, Revision, String);

#[derive(Debug, Default)]
struct RateLimit {
    next_at: Micros,
    suppressed: u64,
}

impl AuditTrail {
    /// Returns the event of a login, if it is to be logged. `address` is `host:port`, and `port` names the node's port.
    pub fn admit_login(&mut self, now: Micros, user: &Identity, address: &str, port: &str) -> Option<AuditEvent> {
        while let Some((_, source)) = self.login_times.pop_front_if(|(at, _)| at.plus(LOGIN_INTERVAL_MICROS) <= now) {
            self.login_sources.remove(&source);
        }
        let host = host_of(address);
        let source = (user.name.clone(), user.revision, host.to_owned());
        if self.login_sources.contains(&source) {
            return None;
        }

        let event = AuditEvent::new(AuditKind::Login, Some(&user.name), address, port.to_owned());
        if self.login_times.len() == LOGIN_SOURCES_MAX {
            return self.admit(now, event);
        }
        self.login_sources.insert(source.clone());
        self.login_times.push_back((now, source));
        Some(AuditEvent { suppressed: std::mem::take(&mut self.other_logins.suppressed), ..event })
    }

    /// Returns the event of a closing that has begun and waits for holds, unless it is a retry of the last change.
    pub(super) fn admit_waiting_closing(&mut self, event: AuditEvent) -> Option<AuditEvent> {
        let last = self.waiting_closing.replace(event.clone());
        Some(event).filter(|event| last.as_ref() != Some(event))
    }

    /// Whether the last change was this closing, which waits for holds.
    pub(super) fn is_waiting(&self, event: &AuditEvent) -> bool {
        self.waiting_closing.as_ref() == Some(event)
    }

    /// Returns the event, if it is to be logged.
    pub fn admit(&mut self, now: Micros, event: AuditEvent) -> Option<AuditEvent> {
        let limit = match event.kind {
            AuditKind::Login => &mut self.other_logins,
            AuditKind::FailedLogin => &mut self.failed_logins,
            AuditKind::Refusal => &mut self.refusals,
            AuditKind::LeakedToken => &mut self.leaked_tokens,
            AuditKind::RestoredIds => &mut self.restored_ids,
            AuditKind::Change => {
                self.waiting_closing = None;
                return Some(event);
            }
        };
        if now < limit.next_at {
            limit.suppressed += 1;
            return None;
        }
        limit.next_at = now.plus(REPORT_INTERVAL_MICROS);
        Some(AuditEvent { suppressed: std::mem::take(&mut limit.suppressed), ..event })
    }
}

/// Whether a request with this row in `wire::spec` changes users, nodes, settings or namespaces, or restores event ids.
/// What needs only `bill` is reported by `billing` instead.
#[inline]
pub(crate) fn is_audited(spec: &Spec<'_>) -> bool {
    let is_privileged = match spec.access {
        Access::Cluster(right)
        | Access::Namespace(right, _)
        | Access::NamespaceNamed(right, _)
        | Access::AllNamespaces(right) => right.includes(Right::Manage),
        Access::AnyUser | Access::SessionName(..) | Access::Queries(_) => false,
        Access::Anyone | Access::Operator | Access::OperatorKey(_) | Access::Join(_) => true,
    };
    is_privileged && !spec.is_read
}

/// Names a request and its subject. Texts of clients are escaped.
pub(super) fn describe(namespaces: &Namespaces, request: &Request<'_>) -> String {
    let namespace = |id| describe_namespace(namespaces, id);
    let counters = namespace(request.scope().namespace);

    match request {
        Request::Hello(_) | Request::Login(..) => "log in".into(),
        Request::Increment(request) if request.amends() => format!("correct or erase in {counters}"),
        Request::Increment(_) | Request::Operate(_) => format!("count in {counters}"),
        Request::Get(_)
        | Request::TopK { .. }
        | Request::TopRecent { .. }
        | Request::Scan { .. }
        | Request::Call(AnyControl::ReadRows(_) | AnyControl::ListHolds(_)) => {
            format!("read {counters}")
        }
        Request::Call(AnyControl::ReadRankings(call)) => {
            let first = call.queries.first().map(|(scope, _)| scope.namespace).unwrap_or_default();
            let has_others = call.queries.iter().any(|(scope, _)| scope.namespace != first);
            format!("read {}{}", namespace(first), if has_others { " and others" } else { "" })
        }

        Request::Namespaces(NamespacesRequest::List) => "list namespaces".into(),
        Request::Namespaces(NamespacesRequest::Create(new)) => format!("create namespace {:?}", new.name),
        Request::Namespaces(NamespacesRequest::CreateSet(name)) => format!("create namespace {name:?}"),
        Request::Namespaces(NamespacesRequest::DeleteSet { id, .. }) => format!("delete {}", namespace(*id)),
        Request::Namespaces(NamespacesRequest::Clear { id, .. }) => format!("clear {}", namespace(*id)),
        Request::Namespaces(NamespacesRequest::Drop(id) | NamespacesRequest::DropPlain(id)) => {
            format!("drop {}", namespace(*id))
        }
        Request::Namespaces(NamespacesRequest::Set { id, change, .. }) => {
            format!("set {} to {}", namespace(*id), describe_settings(change))
        }
        Request::Namespaces(NamespacesRequest::Closing { id, change, .. }) => {
            describe_closing(namespaces, *id, *change)
        }

        Request::OpenSession { .. }
        | Request::AttachSession(_)
        | Request::CloseSession { .. }
        | Request::Resolve { .. } => "use a session".into(),
        Request::ListSessions { .. } => "list session names".into(),
        Request::ForgetSession { .. } => "forget a session name".into(),

        Request::Status | Request::ClusterStatus | Request::PlanCluster { .. } => "read the status".into(),
        Request::Finalize { .. } => "finalize the upgrade".into(),
        Request::ChangeCluster { change, .. } => format!("change the cluster: {}", describe_change(namespaces, change)),

        Request::Call(AnyControl::CreateUser(call)) => {
            format!("create user {} with {}", call.user.name, describe_user(&call.user))
        }
        Request::Call(AnyControl::SetUser(call)) => {
            format!("set user {} to {}", call.user.name, describe_user(&call.user))
        }
        Request::Call(AnyControl::CreateCalendar(call)) => format!("create namespace {:?}", call.name),
        Request::Call(AnyControl::SetZone(call)) => {
            format!("set the time zone of {} to {}", namespace(call.id), call.zone)
        }
        Request::Call(AnyControl::Admit(call)) => format!("join as {:?}", call.description.clients),
        Request::Call(AnyControl::SetQuotas(call)) => {
            format!("set the memory quotas {:?}", Vec::from_iter(call.changes.iter().map(ToString::to_string)))
        }
        Request::Call(AnyControl::DropUser(call)) => format!("drop user {}", call.name),
        Request::Call(AnyControl::RestoreEventIds(call)) => format!("restore event ids in {}", namespace(call.table.0)),
        Request::Call(AnyControl::BeginRestore(call)) => format!("begin restore {}", call.record.number),
        Request::Call(AnyControl::ChangeRestore(ChangeRestore(id, change))) => {
            let verb = match change {
                RestoreChange::Progress(_)
                | RestoreChange::Skip(_)
                | RestoreChange::Doubled
                | RestoreChange::Preceded => "continue",
                RestoreChange::Finish(_) => "finish",
                RestoreChange::Abandon => "abandon",
                RestoreChange::Forget => "forget",
            };
            format!("{verb} the restore with id {id:016x}")
        }
        Request::Call(call) => call.name().into(),
    }
}

pub(super) fn describe_namespace(namespaces: &Namespaces, id: NamespaceId) -> String {
    match namespaces.find(id) {
        Some(namespace) => format!("namespace {:?}", namespace.name),
        None if id == NamespaceId::DEFAULT => "the default namespace".to_owned(),
        None => format!("namespace {id}"),
    }
}

fn describe_closing(namespaces: &Namespaces, id: NamespaceId, change: ClosingChange) -> String {
    let (namespace, info) = (describe_namespace(namespaces, id), namespaces.describe(id));
    let name = |time| info.as_ref().map_or_else(|| period_name(time, None), |info| info.period_name(time));
    match change {
        ClosingChange::Close(time) => format!("close {namespace} through {}", name(time)),
        ClosingChange::ForceClose(time) => format!("close {namespace} through {}, and end its holds", name(time)),
        ClosingChange::Reopen(time) => format!("reopen {} in {namespace}", name(time)),
        ClosingChange::ReopenAll => format!("reopen all periods of {namespace}"),
    }
}

fn describe_settings(NamespaceChange { minimum, maximum, kept, id_ttl_seconds }: &NamespaceChange) -> String {
    let bound = |name: &str, value: i64, none: i64| {
        if value == none { format!("no {name}") } else { format!("{name} {value}") }
    };
    let settings = [
        minimum.map(|value| bound("minimum", value, i64::MIN)),
        maximum.map(|value| bound("maximum", value, i64::MAX)),
        kept.map(|periods| format!("retention {periods}")),
        id_ttl_seconds.map(|seconds| format!("id TTL {seconds} s")),
    ];
    list(settings.into_iter().flatten(), "the same settings")
}

fn describe_user(User { rights: Rights { may, namespaces }, chosen_home, .. }: &User) -> String {
    let home = chosen_home.as_ref().map(|home| format!(", home {home:?}")).unwrap_or_default();
    let places = namespaces.as_ref().map(|filter| {
        let patterns = filter.patterns.iter().map(|pattern| format!("{pattern:?}"));
        list(patterns.chain(filter.has_default.then(|| "the default namespace".into())), "no namespace")
    });
    let rights = list(may.iter().map(|right| right.name().into()), "no permissions");
    format!("{rights} in {}{home}", places.as_deref().unwrap_or("all namespaces"))
}

fn describe_change(namespaces: &Namespaces, change: &ClusterChange) -> String {
    let namespace = |id: &NamespaceId| describe_namespace(namespaces, *id);
    let seconds = |micros: &u64| *micros as f64 / 1e6;
    let set = |SettingsChange { copies, dead_after_micros, balance }| {
        let settings = [
            copies.map(|copies| format!("replication-factor {copies}")),
            dead_after_micros.map(|micros| format!("dead-after {}s", seconds(&micros))),
            balance.map(|balance| format!("balance {}", if balance { "on" } else { "off" })),
        ];
        format!("set {}", list(settings.into_iter().flatten(), "nothing"))
    };
    match change {
        ClusterChange::Join { description, .. } => format!("join as {:?}", description.clients),
        ClusterChange::Drain { node, micros: 0 } => format!("end the drain of node {node}"),
        ClusterChange::Drain { node, micros } => format!("drain node {node} for {}s", seconds(micros)),
        ClusterChange::Decommission(node) => format!("decommission node {node}"),
        ClusterChange::Recommission(node) => format!("cancel the decommission of node {node}"),
        ClusterChange::Configure(ClusterSettings { copies, dead_after_micros, balance }) => set(SettingsChange {
            copies: Some(*copies),
            dead_after_micros: Some(*dead_after_micros),
            balance: Some(*balance),
        }),
        ClusterChange::ChangeSettings(change) => set(*change),
        ClusterChange::SetMinShards(shards) => format!("set min-shards {shards}"),

        ClusterChange::CreateNamespace(new) => format!("create namespace {:?}", new.name),
        ClusterChange::CreateSet(name) => format!("create namespace {name:?}"),
        ClusterChange::DeleteSet { id, .. } => format!("delete {}", namespace(id)),
        ClusterChange::ClearNamespace { id, .. } => format!("clear {}", namespace(id)),
        ClusterChange::DropNamespace(id) | ClusterChange::DropPlainNamespace(id) => format!("drop {}", namespace(id)),
        ClusterChange::SetNamespace { id, change, .. } => {
            format!("set {} to {}", namespace(id), describe_settings(change))
        }
        ClusterChange::ChangeClosing { id, change, .. } => describe_closing(namespaces, *id, *change),
        ClusterChange::CompleteClosing { id, .. } => format!("complete the closing of {}", namespace(id)),
        ClusterChange::SettleNamespaces(_) => "complete clears and drops".into(),
    }
}

pub(super) fn list(items: impl Iterator<Item = String>, if_empty: &str) -> String {
    items.reduce(|all, next| all + ", " + &next).unwrap_or_else(|| if_empty.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc_types::calendar::{CalendarUnit, UtcOffsets};
    use dkc_types::ids::{NodeNumber, UnixSeconds};
    use dkc_types::user::NamespaceFilter;
    use dkc_wire::calls::calendars::CreateCalendar;

    #[test]
    fn changes_are_described_in_words() {
        let change = NamespaceChange { minimum: Some(i64::MIN), maximum: Some(500), ..NamespaceChange::default() };
        assert_eq!(describe_settings(&change), "no minimum, maximum 500");

        let filter = NamespaceFilter { patterns: vec!["a\n*".into()], has_default: true };
        let rights = Rights { namespaces: Some(filter), ..Rights::of(Right::Manage) };
        let describe = |rights| describe_user(&User { rights, ..User::default() });
        assert_eq!(describe(rights), r#"manage in "a\n*", the default namespace"#);
        assert_eq!(describe(Rights::of(Right::Admin)), "admin in all namespaces");

        for (change, text) in [
            (ClusterChange::Drain { node: NodeNumber(2), micros: 90_000_000 }, "drain node 2 for 90s"),
            (ClusterChange::Drain { node: NodeNumber(2), micros: 0 }, "end the drain of node 2"),
            (
                ClusterChange::Configure(ClusterSettings::default()),
                "set replication-factor 1, dead-after 600s, balance on",
            ),
        ] {
            assert_eq!(describe_change(&Namespaces::default(), &change), text);
        }
    }

    #[test]
    fn a_closing_names_its_month_in_the_time_zone_and_its_retries_are_logged_once() {
        let mut months = CreateCalendar::new("usage", CalendarUnit::Month, "Europe/Berlin").with_retention();
        months.offsets = UtcOffsets::new([(0, 4)]);
        let mut all = Namespaces::default();
        all.create_calendar(&months).expect("created");
        // 2026-11-30T23:00:00Z
        let detail = describe_closing(&all, NamespaceId(1), ClosingChange::Close(UnixSeconds(1_796_079_600)));
        assert_eq!(detail, r#"close namespace "usage" through 2026-12"#);

        let (mut trail, event) = (AuditTrail::default(), AuditEvent::new(AuditKind::Change, None, "a:1", detail));
        assert_eq!([(); 2].map(|()| trail.admit_waiting_closing(event.clone()).is_some()), [true, false]);
        trail.admit(Micros(0), AuditEvent { detail: "reopen".into(), ..event.clone() });
        assert!(trail.admit_waiting_closing(event).is_some());
    }

    /// The number of logins that the line says were left out, if there is a line.
    fn log_in(trail: &mut AuditTrail, micros: u64, revision: u64, address: &str) -> Option<u64> {
        let user = Identity::operator(Revision(revision), false);
        trail.admit_login(Micros(micros), &user, address, "client port").map(|event| event.suppressed)
    }

    #[test]
    fn the_first_login_of_each_token_and_host_in_an_hour_is_reported() {
        let trail = &mut AuditTrail::default();
        for host in ["10.0.0.7", "[::1]", "[::2]"] {
            let lines = (0..1_000).filter_map(|port| log_in(trail, port, 1, &format!("{host}:{port}")));
            assert_eq!(lines.count(), 1, "{host}");
        }
        assert_eq!(log_in(trail, 1_000, 2, "10.0.0.7:1"), Some(0), "it has another token");
        assert_eq!(log_in(trail, LOGIN_INTERVAL_MICROS - 1, 1, "10.0.0.7:1"), None);
        assert_eq!(log_in(trail, LOGIN_INTERVAL_MICROS, 1, "10.0.0.7:1"), Some(0));
    }

    #[test]
    fn logins_from_too_many_hosts_take_no_memory_and_are_counted() {
        let trail = &mut AuditTrail::default();
        let lines = (0..LOGIN_SOURCES_MAX + 100).filter_map(|host| log_in(trail, 0, 1, &format!("{host}:1")));
        assert_eq!(lines.count(), LOGIN_SOURCES_MAX + 1);
        assert_eq!([trail.login_sources.len(), trail.login_times.len()], [LOGIN_SOURCES_MAX; 2]);

        assert_eq!(log_in(trail, REPORT_INTERVAL_MICROS, 1, "a:1"), Some(99));
        assert_eq!(log_in(trail, REPORT_INTERVAL_MICROS, 1, "b:1"), None);
        assert_eq!(log_in(trail, LOGIN_INTERVAL_MICROS, 1, "b:1"), Some(1));
        assert_eq!(trail.login_sources.len(), 1);
    }
}
