//! Namespaces: which counters a request is about, and requests that list or change namespaces.
//!
//! Every node knows all namespaces from the cluster state. To clear or drop one takes two steps: first the meta shard
//! decides it, then every shard is told. The answer comes when all of them have deleted the keys.

use std::collections::BTreeMap;

use super::reply_builder::Refusals;
use super::{ConnectionId, Gateway, ReplyBuilder};
use crate::cluster::codec::Encode;
use crate::cluster::namespaces::Namespaces;
use crate::mutant::mutant;
use crate::store::part::{PartAnswer, PartBody, Ticket};
use crate::types::cluster::ClusterChange;
use crate::types::error::ErrorCode;
use crate::types::ids::NamespaceId;
use crate::types::namespace::{NamespaceList, PartScope, Scope};
use crate::types::update::{Bounds, Update};
use crate::wire::client::{NamespacesRequest, Request};

/// A request about namespaces that has no answer yet.
pub(super) struct AskedNamespaces {
    /// Whether keys go, so that the shards have to be told.
    deletes: bool,
    /// Whether the shards are being told.
    is_telling: bool,
    all: Option<Namespaces>,
    /// Why the change is not possible.
    why_not: Option<String>,
    pub(super) refused: Refusals,
}

impl AskedNamespaces {
    /// Whether an answer can belong to a part.
    pub(super) fn fits(&self, answer: &PartAnswer) -> bool {
        match answer {
            PartAnswer::NamespacesLearned => self.is_telling,
            PartAnswer::Namespaces(_) | PartAnswer::ChangeRefused(_) => !self.is_telling,
            PartAnswer::ClusterChanged { state, .. } => !self.is_telling && Namespaces::decode(state).is_ok(),
            _ => false,
        }
    }

    pub(super) fn take(&mut self, answer: PartAnswer) {
        match answer {
            PartAnswer::Namespaces(namespaces) => self.all = Some(*namespaces),
            PartAnswer::ClusterChanged { state, .. } => self.all = Namespaces::decode(&state).ok(),
            PartAnswer::ChangeRefused(why) => self.why_not = Some(why),
            // The meta shard has made the change, and other shards may have deleted their keys.
            PartAnswer::Refused { .. } if self.is_telling => self.refused.note(ErrorCode::Unknown),
            PartAnswer::Refused { code } => self.refused.note(code),
            _ => {}
        }
    }

    /// Once the meta shard has decided: what all shards have to be told, if they have to.
    pub(super) fn take_list(&mut self) -> Option<NamespaceList> {
        let list = self.all.as_ref().filter(|_| self.deletes && !self.is_telling)?.list();
        self.is_telling = true;
        Some(list)
    }
}

/// The namespaces, as far as this node knows: from the cluster state, or from a newer answer of the meta shard.
#[derive(Default)]
pub(super) struct KnownNamespaces {
    all: Namespaces,
    by_name: BTreeMap<String, NamespaceId>,
}

impl KnownNamespaces {
    /// Whether the cluster has ever had one.
    pub(super) fn were_used(&self) -> bool {
        self.all.last() != NamespaceId::DEFAULT
    }

    pub(super) fn learn(&mut self, all: &Namespaces) {
        if all.revision() > self.all.revision() {
            self.by_name = all.all().iter().map(|namespace| (namespace.name.clone(), namespace.id)).collect();
            self.all = all.clone();
        }
    }
}

impl Gateway {
    /// The namespace with this name, as far as this node knows. It knows all that were listed or created through it.
    #[must_use]
    pub fn find_namespace(&self, name: &str) -> Option<NamespaceId> {
        self.namespaces.by_name.get(name).copied()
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
                if period > present || present - period > periods.kept.into() {
                    // Only the shards know whether an earlier copy was counted.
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

    /// What is done to each key: an increment without bounds of its own has those of the namespace.
    pub(super) fn update_within(update: Update, bounds: Bounds) -> Update {
        if update == Update::Add && bounds != Bounds::NONE { Update::AddWithin(bounds) } else { update }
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
        let may_be_retry = matches!(request, Request::Increment(increment) if increment.stamp.is_some());
        let (scope, bounds) = self.part_scope(request.scope(), may_be_retry).map_err(|code| (code, code.advice()))?;
        if scope.periods.is_some() && matches!(request, Request::TopRecent { .. }) {
            let text = "the counts of this namespace begin anew after each period, so it has no windows; read a period, such as with `top --at 1d`";
            return Err((ErrorCode::Unsupported, text));
        }
        Ok((scope, bounds))
    }

    /// Sends a request about namespaces to the meta shard.
    pub(super) fn ask_about_namespaces(&mut self, ticket: Ticket, request: NamespacesRequest) -> (ReplyBuilder, usize) {
        let deletes = matches!(request, NamespacesRequest::Clear { .. } | NamespacesRequest::Drop(_));
        let body = match request {
            NamespacesRequest::List => PartBody::ListNamespaces,
            NamespacesRequest::Create(namespace) => PartBody::ChangeCluster(ClusterChange::CreateNamespace(namespace)),
            NamespacesRequest::Clear { id, after } => {
                PartBody::ChangeCluster(ClusterChange::ClearNamespace { id, after })
            }
            NamespacesRequest::Drop(id) => PartBody::ChangeCluster(ClusterChange::DropNamespace(id)),
        };
        let (_, parts) = self.ask_meta(ticket, body);
        let refused = Refusals::default();
        let asked = AskedNamespaces { deletes, is_telling: false, all: None, why_not: None, refused };
        (ReplyBuilder::Namespaces(asked), parts)
    }

    /// Tells all shards which namespaces exist.
    pub(super) fn tell_shards(&mut self, ticket: Ticket, list: NamespaceList) {
        let parts = self.ask_all(Ticket { part: 0, ..ticket }, &PartBody::LearnNamespaces(list));
        if let Some(pending) = self.pending(ticket) {
            pending.missing = parts;
        }
    }

    /// Sends the answer to a request about namespaces.
    pub(super) fn answer_about_namespaces(&mut self, connection: ConnectionId, id: u64, asked: AskedNamespaces) {
        match (asked.why_not, asked.all) {
            (Some(why), _) => self.reply_error(connection, id, ErrorCode::Refused, &why, false),
            (None, all) => {
                let all = all.unwrap_or_default();
                self.reply(connection, false, |encoder, out| encoder.namespaces_reply(out, id, all.all()));
                self.namespaces.learn(&all);
            }
        }
    }
}
