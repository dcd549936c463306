//! Requests that wait for the id of their namespace. They share one lookup, which lists all namespaces.
//!
//! The lookup has the earliest deadline of these requests. When it ends, another one begins for the requests that are left.

use super::{Client, Pending};
use crate::abi::Status;
use crate::outcome::Failure;
use dkc::client::core::{Answer, Op, OpId};
use dkc::client::{ClientError, Namespace, Scope};
use dkc::types::error::ErrorCode;
use dkc::types::ids::{Micros, UnixSeconds};
use dkc::wire::client::NamespacesRequest;
use std::time::Duration;

pub(super) struct Deferred {
    pub(super) pending: Pending,
    /// `None` while it is being sent.
    op: Option<Op>,
    name: String,
    at: Option<UnixSeconds>,
    deadline: Micros,
    /// Whether the lookup began after the request. An earlier one may lack a namespace that the caller knows to exist.
    is_looked_up: bool,
}

pub(super) struct Lookup {
    pub(super) id: OpId,
    deadline: Micros,
}

impl Deferred {
    pub(super) fn new(pending: Pending, op: Op, name: &str, at: Option<UnixSeconds>, deadline: Micros) -> Deferred {
        Deferred { pending, op: Some(op), name: name.to_owned(), at, deadline, is_looked_up: false }
    }
}

impl Client {
    pub(super) fn defer(&mut self, deferred: Deferred) {
        let is_covered = self.lookup.as_ref().is_some_and(|lookup| lookup.deadline <= deferred.deadline);
        self.bytes += deferred.pending.bytes;
        self.deferred.push_back(deferred);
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
            let decision = match all.as_ref().map(|all| all.iter().find(|namespace| namespace.name == first.name)) {
                Ok(Some(namespace)) => self.send_first(namespace),
                Ok(None) if first.is_looked_up => {
                    Err(Failure::refused(ErrorCode::NoNamespace, format!("there is no namespace {:?}", first.name)))
                }
                Err(failure) if !has_timed_out || first.deadline <= lookup.deadline => Err(failure.clone()),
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
        self.namespaces.insert(namespace.name.clone(), namespace.id);
        let first = &mut self.deferred[0];
        first.pending.namespace = namespace.id;
        let (op, scope) = (first.op.take().expect("it is sent once"), Scope { namespace: namespace.id, at: first.at });
        let deadline = first.deadline;
        self.send(op, scope, deadline)
    }

    /// Cancels the lookup, and begins a new one if any request is deferred.
    fn restart_lookup(&mut self) {
        if let Some(lookup) = self.lookup.take() {
            self.polled.cancel(lookup.id);
        }
        let Some(deadline) = self.deferred.iter().map(|deferred| deferred.deadline).min() else { return };
        self.deferred.iter_mut().for_each(|deferred| deferred.is_looked_up = true);
        let id = self.send(Op::Namespaces(NamespacesRequest::List), Scope::default(), deadline).expect("it is valid");
        self.lookup = Some(Lookup { id, deadline });
    }
}
