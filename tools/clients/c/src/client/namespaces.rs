//! Requests that wait for the id of their namespace. They share one lookup, which lists all namespaces.
//!
//! The lookup has the earliest deadline of these requests. When it ends, another one begins for the requests that are left.

use super::{Client, Pending};
use crate::abi::Status;
use crate::outcome::Failure;
use crate::work::{Start, Work};
use dkc::client::core::{Answer, OpId};
use dkc::client::{ClientError, Namespace, Scope};
use dkc::types::error::ErrorCode;
use dkc::types::ids::{Micros, UnixSeconds};
use std::time::Duration;

/// Work in a namespace that is given by its name.
pub(super) struct Named {
    pub(super) work: Work,
    pub(super) name: String,
    pub(super) at: Option<UnixSeconds>,
}

pub(super) struct Deferred {
    pub(super) pending: Pending,
    /// `None` while it is being sent.
    work: Option<Work>,
    name: String,
    at: Option<UnixSeconds>,
    /// Whether the lookup began after the request. An earlier one may lack a namespace that the caller knows to exist.
    is_looked_up: bool,
}

pub(super) struct Lookup {
    pub(super) id: OpId,
    deadline: Micros,
}

/// The counters of a request. Servers ignore a time if there are no periods, and would use the live counts.
pub(super) fn scope_in(namespace: &Namespace, at: Option<UnixSeconds>) -> Result<Scope, Failure> {
    let scope = at.map_or(Some(namespace.scope()), |at| namespace.checked_at(at.0));
    scope.ok_or_else(|| Failure::usage("the namespace has no periods, so the request cannot have a time (`at`)"))
}

impl Client {
    pub(super) fn defer(&mut self, pending: Pending, Named { work, name, at }: Named) {
        let is_covered = self.lookup.as_ref().is_some_and(|lookup| lookup.deadline <= pending.deadline);
        self.deferred.push_back(Deferred { pending, work: Some(work), name, at, is_looked_up: false });
        if !is_covered {
            self.restart_lookup();
        }
    }

    /// Ends the deferred requests with this tag, and returns how many there were.
    pub(super) fn cancel_deferred(&mut self, tag: u64) -> usize {
        let before = self.deferred.len();
        while let Some(index) = self.deferred.iter().position(|deferred| deferred.pending.tag == Some(tag))
            && let Some(deferred) = self.deferred.remove(index)
        {
            self.finish(&deferred.pending, Failure::new(Status::Unreachable, "cancelled before it was sent").into());
        }
        if self.deferred.is_empty() {
            self.restart_lookup();
        }
        before - self.deferred.len()
    }

    /// Sends or ends each deferred request that the lookup's result decides.
    pub(super) fn end_lookup(&mut self, lookup: &Lookup, result: Result<Answer, ClientError>) {
        let has_timed_out = lookup.deadline <= self.polled.deadline(Some(Duration::ZERO));
        let all = result.map(|answer| if let Answer::Namespaces(all) = answer { all } else { Vec::new() });
        let all = all.map_err(Failure::from);
        for _ in 0..self.deferred.len() {
            let first = &self.deferred[0];
            let needs_lookup = first.work.as_ref().is_some_and(Work::needs_lookup);
            let decision = match all.as_ref().map(|all| all.iter().find(|namespace| namespace.name == first.name)) {
                Ok(Some(namespace))
                    if first.is_looked_up || (!needs_lookup && scope_in(namespace, first.at).is_ok()) =>
                {
                    self.send_first(namespace)
                }
                Ok(None) if first.is_looked_up => {
                    Err(Failure::refused(ErrorCode::NoNamespace, format!("there is no namespace {:?}", first.name)))
                }
                Err(failure) if !has_timed_out || first.pending.deadline <= lookup.deadline => Err(failure.clone()),
                _ => {
                    self.deferred.rotate_left(1);
                    continue;
                }
            };
            let pending = self.deferred.pop_front().expect("the loop counts them").pending;
            match decision {
                Ok(id) => drop(self.in_flight.insert(id, pending)),
                Err(failure) => self.finish(&pending, failure.into()),
            }
        }
        self.restart_lookup();
    }

    /// The request stays in the queue, so that a panic cannot lose it.
    fn send_first(&mut self, namespace: &Namespace) -> Result<OpId, Failure> {
        self.namespaces.insert(namespace.name.clone(), namespace.clone());
        let first = &mut self.deferred[0];
        let (work, scope) = (first.work.take().expect("it is sent once"), scope_in(namespace, first.at)?);
        first.pending.retry =
            (!first.is_looked_up).then(|| Named { work: work.clone(), name: first.name.clone(), at: first.at });
        let Start { op, scope, report } = work.start(namespace, scope)?;
        first.pending.report = report;
        let deadline = first.pending.deadline;
        self.send(op, scope, deadline)
    }

    /// Cancels the lookup, and begins a new one if any request is deferred.
    fn restart_lookup(&mut self) {
        if let Some(lookup) = self.lookup.take() {
            self.polled.cancel(lookup.id);
        }
        let Some(deadline) = self.deferred.iter().map(|deferred| deferred.pending.deadline).min() else { return };
        self.deferred.iter_mut().for_each(|deferred| deferred.is_looked_up = true);
        let id = self.list_namespaces(deadline);
        self.lookup = Some(Lookup { id, deadline });
    }
}
