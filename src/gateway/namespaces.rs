//! Namespaces: which counters a request is about, and requests that list or change namespaces.
//!
//! Every node knows all namespaces from the cluster state. A change that shards have to know takes these steps:
//!
//! 1. The meta shard decides it.
//! 2. Every shard is told.
//! 3. For a clear or a drop, the meta shard settles it (`cluster/namespaces.rs`).
//!
//! The reply comes after the last step. If this gateway does not get that far, the stores finish the change.

use std::collections::BTreeMap;

use super::refusals::Refusals;
use super::{ConnectionId, Gateway};
use crate::cluster::codec::Encode;
use crate::cluster::namespaces::Namespaces;
use crate::mutant::mutant;
use crate::store::command::BoundsFrom;
use crate::store::part::{PartAnswer, PartBody, Ticket};
use crate::types::cluster::ClusterChange;
use crate::types::error::ErrorCode;
use crate::types::ids::{FormatLevel, NamespaceId};
use crate::types::namespace::{Namespace, PartScope, Periods, Scope};
use crate::types::operation::Case;
use crate::types::update::{Bounds, Update};
use crate::types::user::Right;
use crate::wire::client::{IncrementRequest, NamespacesRequest, Request};

/// The change that a request asks for, if any.
fn change_of(request: &NamespacesRequest) -> Option<ClusterChange> {
    Some(match *request {
        NamespacesRequest::List => return None,
        NamespacesRequest::Create(ref namespace) => ClusterChange::CreateNamespace(namespace.clone()),
        NamespacesRequest::Clear { id, after } => ClusterChange::ClearNamespace { id, after },
        NamespacesRequest::Drop(id) => ClusterChange::DropNamespace(id),
        NamespacesRequest::DropPlain(id) => ClusterChange::DropPlainNamespace(id),
        NamespacesRequest::Set { id, change, nonce } => ClusterChange::SetNamespace { id, change, nonce },
    })
}

/// The current step of a request about namespaces.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Deciding,
    Telling,
    Settling,
}

/// A request about namespaces that has no reply yet.
pub(super) struct AskedNamespaces {
    /// Whether the shards have to be told.
    concerns_shards: bool,
    step: Step,
    all: Option<Namespaces>,
    /// Why the change is not possible.
    why_not: Option<String>,
    pub(super) refused: Refusals,
}

impl AskedNamespaces {
    /// Whether an answer can belong to a part.
    pub(super) fn fits(&self, answer: &PartAnswer) -> bool {
        match answer {
            PartAnswer::NamespacesLearned => self.step == Step::Telling,
            PartAnswer::Namespaces(_) | PartAnswer::ChangeRefused(_) => self.step == Step::Deciding,
            PartAnswer::ClusterChanged { state, .. } => self.step != Step::Telling && Namespaces::decode(state).is_ok(),
            _ => false,
        }
    }

    pub(super) fn take(&mut self, answer: PartAnswer) {
        match answer {
            PartAnswer::Namespaces(namespaces) => self.all = Some(*namespaces),
            PartAnswer::ClusterChanged { state, .. } => self.all = Namespaces::decode(&state).ok(),
            PartAnswer::ChangeRefused(why) => self.why_not = Some(why),
            PartAnswer::Refused { code } if self.step == Step::Deciding => self.refused.note(code),
            // The change is decided, and will take effect.
            PartAnswer::Refused { .. } => self.refused.note(ErrorCode::Unknown),
            _ => {}
        }
    }

    /// All parts of a step are answered. Returns the part of the next step, if there is one.
    pub(super) fn advance(&mut self) -> Option<PartBody> {
        let all = self.all.as_ref().filter(|_| self.concerns_shards && !self.refused.is_any())?;
        let (step, body) = match self.step {
            Step::Deciding => (Step::Telling, PartBody::LearnNamespaces(all.list())),
            Step::Telling => {
                (Step::Settling, PartBody::ChangeCluster(ClusterChange::SettleNamespaces(all.unsettled()?)))
            }
            Step::Settling => return None,
        };
        self.step = step;
        Some(body)
    }
}

/// The namespaces, as far as this node knows: from the cluster state, or from a newer answer of the meta shard.
#[derive(Default)]
pub(super) struct KnownNamespaces {
    all: Namespaces,
    by_name: BTreeMap<String, NamespaceId>,
}

impl KnownNamespaces {
    pub(super) fn all(&self) -> &Namespaces {
        &self.all
    }

    /// Whether the cluster has ever had one.
    pub(super) fn were_used(&self) -> bool {
        self.all.last() != NamespaceId::DEFAULT
    }

    pub(super) fn learn(&mut self, all: &Namespaces) {
        if all.version() > self.all.version() {
            self.by_name = all.all().iter().map(|namespace| (namespace.name.clone(), namespace.id)).collect();
            self.all = all.clone();
        }
    }
}

impl Gateway {
    /// The namespace with this name, as far as this node knows. It knows all that were listed or created through it.
    #[must_use]
    pub fn namespace_named(&self, name: &str) -> Option<&Namespace> {
        self.namespaces.all.find(*self.namespaces.by_name.get(name)?)
    }

    /// The counters of a scope in each shard, and the bounds of their counts.
    fn part_scope(&self, scope: Scope, may_be_retry: bool) -> Result<(PartScope, Bounds), ErrorCode> {
        if scope.namespace == PartScope::DEFAULT.namespace {
            return Ok((PartScope::DEFAULT, Bounds::NONE));
        }
        let namespaces = &self.namespaces.all;
        let Some(namespace) = namespaces.find(scope.namespace) else {
            // Of a new one this node may not have heard yet.
            let is_new = scope.namespace > namespaces.last();
            return Err(if is_new { ErrorCode::Unavailable } else { ErrorCode::NoNamespace });
        };
        let period = match namespace.periods {
            None => 0,
            Some(periods) => {
                let present = periods.number(self.unix_time());
                let at = scope.at.filter(|_| !mutant!("every-period-is-the-present"));
                let period = at.map_or(present, |at| periods.number(at));
                let age = present.checked_sub(period).and_then(|age| u32::try_from(age).ok());
                // The retention may have been raised, so the shards decide. The part says how much it needs.
                if let Some(kept) = age.filter(|age| *age > periods.kept && namespaces.has_settings()) {
                    let periods = Some(Periods { kept, ..periods });
                    return Ok((PartScope { namespace: namespace.id, periods, period }, namespace.bounds));
                }
                if period > present || present - period > periods.kept.into() {
                    // Only the shards know whether an earlier attempt was counted.
                    let scope = PartScope { namespace: namespace.id, periods: namespace.periods, period };
                    return may_be_retry
                        .then_some((scope.for_retries_only(), namespace.bounds))
                        .ok_or(ErrorCode::NoPeriod);
                }
                period
            }
        };
        Ok((PartScope { namespace: namespace.id, periods: namespace.periods, period }, namespace.bounds))
    }

    /// What a part does to each key, and whose bounds apply. `bounds` are those of the namespace, as far as this node knows.
    pub(super) fn update_of(&self, request: &IncrementRequest<'_>, bounds: Bounds) -> (Update, BoundsFrom) {
        let update = request.update;
        if update.own_bound().is_some() {
            return (update, BoundsFrom::Namespace);
        }
        if request.scope.namespace == NamespaceId::DEFAULT {
            let is_level_4 = || self.level() >= FormatLevel::RETENTION;
            let reports_overflows = matches!(update, Update::Saturate(_)) && is_level_4();
            return (update, if reports_overflows { BoundsFrom::Request } else { BoundsFrom::Gateway });
        }
        let has_none = update == Update::Add && !request.unbounded;
        match (self.namespaces.all.has_settings(), has_none) {
            (true, true) if mutant!("bounds-by-the-gateway") && bounds == Bounds::NONE => (update, BoundsFrom::Request),
            (true, true) => (update, BoundsFrom::Namespace),
            (true, false) => (update, BoundsFrom::Request),
            (false, true) if bounds != Bounds::NONE => (Update::AddWithin(bounds), BoundsFrom::Gateway),
            (false, _) => (update, BoundsFrom::Gateway),
        }
    }

    /// Whether a namespace had bounds before its settings were first changed.
    pub(super) fn was_created_with_bounds(&self, id: NamespaceId) -> bool {
        id != NamespaceId::DEFAULT && self.namespaces.all.was_created_with_bounds(id)
    }

    /// Whether a namespace has periods, as far as this node knows.
    pub(super) fn has_periods(&self, id: NamespaceId) -> bool {
        self.namespaces.all.find(id).is_some_and(|namespace| namespace.periods.is_some())
    }

    /// The counters that a request is about in each shard, and the bounds of their counts.
    ///
    /// # Errors
    /// They do not exist, or do not have what the request asks for.
    pub(super) fn counters_of(&self, request: &Request<'_>) -> Result<(PartScope, Bounds), (ErrorCode, &'static str)> {
        let may_be_retry = match request {
            Request::Increment(increment) => increment.stamp.is_some(),
            Request::Operate(operate) => operate.options.stamp.is_some(),
            _ => false,
        };
        let (scope, bounds) = self.part_scope(request.scope(), may_be_retry).map_err(|code| (code, code.advice()))?;
        if scope.periods.is_some() && matches!(request, Request::TopRecent { .. }) {
            let text = "`--last` does not work in a namespace that resets; read a period, such as with `top --at 1d`";
            return Err((ErrorCode::Unsupported, text));
        }
        if scope.periods.is_some()
            && matches!(request, Request::Operate(operate) if operate.cases().any(Case::sets_deadline))
        {
            return Err((
                ErrorCode::Unsupported,
                "keys cannot have a TTL in a namespace that resets; they end with their period",
            ));
        }
        Ok((scope, bounds))
    }

    /// Sends a request about namespaces to the meta shard.
    pub(super) fn ask_about_namespaces(
        &mut self,
        ticket: Ticket,
        request: &NamespacesRequest,
    ) -> (AskedNamespaces, usize) {
        let concerns_shards = !matches!(request, NamespacesRequest::List | NamespacesRequest::Create(_));
        let body = change_of(request).map_or(PartBody::ListNamespaces, PartBody::ChangeCluster);
        let parts = self.ask_meta(ticket, body);
        let refused = Refusals::default();
        let asked = AskedNamespaces { concerns_shards, step: Step::Deciding, all: None, why_not: None, refused };
        (asked, parts)
    }

    /// Sends the parts of the next step. Returns their number.
    pub(super) fn continue_change_of_namespaces(&mut self, ticket: Ticket, body: PartBody) -> usize {
        let ticket = Ticket { part: 0, ..ticket };
        match body {
            PartBody::LearnNamespaces(_) => self.ask_all(ticket, &body),
            _ => self.ask_meta(ticket, body),
        }
    }

    /// Sends the reply to a request about namespaces. With `lists`, it has all that the client may read.
    pub(super) fn answer_about_namespaces(
        &mut self,
        connection: ConnectionId,
        id: u64,
        asked: AskedNamespaces,
        lists: bool,
    ) {
        match (asked.why_not, asked.all) {
            (Some(why), _) => self.reply_error(connection, id, ErrorCode::Refused, &why, false),
            (None, all) => {
                let all = all.unwrap_or_default();
                let is_visible = |namespace: &&Namespace| self.may(connection, Right::Read, Some(&namespace.name));
                let listed: Vec<_> = if lists { all.all() } else { &[] }.iter().filter(is_visible).cloned().collect();
                self.reply(connection, false, |encoder, out| encoder.namespaces_reply(out, id, &listed));
                self.namespaces.learn(&all);
            }
        }
    }
}
