//! Requests that wait for the id of their namespace. They share one lookup, which lists all namespaces, and
//! then reads the calendars that the requests need.
//!
//! The lookup has the earliest deadline of these requests. When it ends, another one begins for the requests that are
//! left.

use super::{CANCELLED, Client, Pending};
use crate::abi::Status;
use crate::outcome::Failure;
use crate::request::At;
use crate::work::{Start, Work};
use dkc::client::core::{Answer, AnyOp, Op, OpId};
use dkc::client::report::{NamespacesReport, Report, ShardStarts};
use dkc::client::{ClientError, Namespace, NamespaceInfo, Scope};
use dkc::types::error::ErrorCode;
use dkc::types::ids::{Micros, UnixSeconds};
use dkc::wire::client::NamespacesRequest;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const DAY_SECONDS: u64 = 86_400;
/// How long a calendar is cached. A new time zone takes effect after the next period, which is much later.
const CALENDAR_AGE_MAX: Duration = Duration::from_secs(3_600);

pub(super) struct Cached {
    /// The namespace's name, which requests share.
    pub(super) name: Arc<str>,
    pub(super) info: NamespaceInfo,
    /// When its calendar has to be read: 0 if it never was. `None` if it is known to have none.
    pub(super) calendar_expires: Option<Micros>,
}

impl Cached {
    fn new(info: NamespaceInfo, calendar_expires: Option<Micros>) -> Cached {
        Cached { name: info.namespace.name.as_str().into(), info, calendar_expires }
    }
}

/// Work in a namespace that is given by its name.
pub(super) struct Named {
    pub(super) work: Work,
    pub(super) name: String,
    pub(super) at: Option<At>,
}

/// How to repeat a request that was sent with a cached id, if that belongs to a dropped namespace.
pub(super) struct Retry {
    /// A copy of the work, unless the operation comes back with its result.
    work: Option<Box<Work>>,
    name: Arc<str>,
    at: Option<At>,
}

impl Retry {
    pub(super) fn new(work: &Work, name: Arc<str>, at: Option<At>) -> Retry {
        Retry { work: (!work.can_be_returned()).then(|| Box::new(work.clone())), name, at }
    }

    /// The request to repeat, given the operation that has come back.
    pub(super) fn into_named(self, returned: Option<Op>) -> Option<Named> {
        let work = self.work.map(|work| *work).or_else(|| Some(Work::Op(returned?.into())))?;
        Some(Named { work, name: self.name.to_string(), at: self.at })
    }
}

pub(super) struct Deferred {
    pub(super) pending: Box<Pending>,
    /// `None` while it is being sent.
    work: Option<Work>,
    name: String,
    at: Option<At>,
    /// Whether the lookup began after the request. An earlier one may lack a namespace that the caller knows to exist.
    is_looked_up: bool,
}

pub(super) struct Lookup {
    pub(super) id: OpId,
    deadline: Micros,
    search: Search,
}

/// Finds the namespaces with these names, and all others that need no further request.
struct Search {
    names: BTreeSet<String>,
    calendars: Option<NamespacesReport>,
    /// The remaining namespaces, whose calendars are not read.
    skipped: Vec<Namespace>,
}

impl Report for Search {
    type Output = Vec<NamespaceInfo>;

    fn request(&self) -> (Scope, AnyOp) {
        self.calendars
            .as_ref()
            .map_or((Scope::default(), Op::Namespaces(NamespacesRequest::List).into()), Report::request)
    }

    fn step(
        &mut self,
        result: Result<Answer, ClientError>,
        shards: &ShardStarts,
    ) -> Result<Option<Vec<NamespaceInfo>>, ClientError> {
        if let Some(calendars) = &mut self.calendars {
            return calendars.step(result, shards);
        }

        // Each calendar takes a request, so only those of the wanted namespaces are read.
        let mut all = if let Answer::Namespaces(all) = result? { all } else { Vec::new() };
        let is_skipped =
            |namespace: &mut Namespace| namespace.may_have_calendar() && !self.names.contains(&namespace.name);
        self.skipped = all.extract_if(.., is_skipped).collect();
        match NamespacesReport::of(all) {
            Ok(calendars) => self.calendars = Some(calendars),
            Err(found) => return Ok(Some(found)),
        }
        Ok(None)
    }
}

/// The counters of a request. Servers ignore a time if there are no periods, and would use the live counts.
pub(super) fn scope_in(info: &NamespaceInfo, at: Option<At>) -> Result<Scope, Failure> {
    let scope = match (at, &info.calendar) {
        (None, _) => Some(info.namespace.scope()),
        (Some(At::Date(time)), Some(calendar)) => {
            info.namespace.checked_at(calendar.offsets.day_start((time.0 / DAY_SECONDS) as i64).0)
        }
        (Some(At::Date(time)), None) => {
            let first = time.0 - time.0 % DAY_SECONDS;
            let day = [first, first.saturating_add(DAY_SECONDS - 1)].map(UnixSeconds);
            if info.namespace.periods.is_some_and(|periods| periods.number(day[0]) != periods.number(day[1])) {
                return Err(Failure::usage(
                    "the date is ambiguous: it has several periods in this namespace; give a time",
                ));
            }
            info.namespace.checked_at(time.0)
        }
        (Some(At::Time(time)), _) => info.namespace.checked_at(time.0),
    };
    scope.ok_or_else(|| Failure::usage("the namespace has no periods, so the request cannot have a time (`at`)"))
}

impl Client {
    pub(super) fn defer(&mut self, pending: Box<Pending>, Named { work, name, at }: Named) {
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
            self.finish(&deferred.pending, Failure::new(Status::Unreachable, CANCELLED).into());
        }
        if self.deferred.is_empty() {
            self.restart_lookup();
        }
        before - self.deferred.len()
    }

    pub(super) fn continue_lookup(&mut self, mut lookup: Lookup, result: Result<Answer, ClientError>) {
        match lookup.search.step(result, &self.polled.shard_starts()).transpose() {
            None => self.send_lookup(lookup.search, lookup.deadline),
            Some(all) => self.end_lookup(&lookup, &all.map_err(Failure::from)),
        }
    }

    /// Sends or ends each deferred request that the lookup's result decides.
    fn end_lookup(&mut self, lookup: &Lookup, all: &Result<Vec<NamespaceInfo>, Failure>) {
        if let Ok(found) = all {
            self.replace_cache(found, &lookup.search.skipped);
        }

        // The lookup has the earliest deadline. If it has timed out, requests with a later one wait for the next
        // lookup.
        let has_timed_out = lookup.deadline <= self.polled.deadline(Some(Duration::ZERO));
        for _ in 0..self.deferred.len() {
            let first = &self.deferred[0];
            let needs_lookup = first.work.as_ref().is_some_and(Work::needs_lookup);
            let decision = match all.as_ref().map(|all| all.iter().find(|info| info.namespace.name == first.name)) {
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
                Ok(id) => self.keep_in_flight(id, pending),
                Err(failure) => self.finish(&pending, failure.into()),
            }
        }

        self.restart_lookup();
    }

    /// Caches all namespaces of a lookup, and forgets those that were dropped.
    fn replace_cache(&mut self, found: &[NamespaceInfo], skipped: &[Namespace]) {
        let mut earlier = std::mem::take(&mut self.namespaces);
        self.local_namespaces.clear();
        for info in found {
            self.namespaces.insert(info.namespace.name.clone(), self.just_read(info.clone()));
        }

        // A calendar that an earlier lookup has read is still valid.
        for namespace in skipped {
            let known = earlier.remove(&namespace.name).filter(|cached| cached.info.namespace.id == namespace.id);
            let unread = || Cached::new(namespace.clone().into(), Some(Micros(0)));
            self.namespaces.insert(namespace.name.clone(), known.unwrap_or_else(unread));
        }
    }

    /// The cache's entry for a namespace that was just read, with its calendar.
    pub(super) fn just_read(&self, info: NamespaceInfo) -> Cached {
        let calendar_expires = info.calendar.is_some().then(|| self.polled.deadline(Some(CALENDAR_AGE_MAX)));
        Cached::new(info, calendar_expires)
    }

    /// The request stays in the queue, so that a panic cannot lose it.
    fn send_first(&mut self, info: &NamespaceInfo) -> Result<OpId, Failure> {
        let first = &mut self.deferred[0];
        let work = first.work.take().expect("it is sent once");
        let scope = scope_in(info, first.at)?;
        first.pending.retry = (!first.is_looked_up).then(|| Retry::new(&work, first.name.as_str().into(), first.at));

        let Start { op, scope, report } = work.start(info, scope)?;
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
        let names = self.deferred.iter().map(|deferred| deferred.name.clone()).collect();
        self.send_lookup(Search { names, calendars: None, skipped: Vec::new() }, deadline);
    }

    fn send_lookup(&mut self, search: Search, deadline: Micros) {
        let (scope, op) = search.request();
        let id = self.send(op, scope, deadline).expect("a search has no arguments to refuse");
        self.lookup = Some(Lookup { id, deadline, search });
    }
}
