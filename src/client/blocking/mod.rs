//! A blocking client. The thread that calls it owns the sockets and drives [`super::core`].
//!
//! Each call returns within the client's timeout, with a result or with an error that says whether increments may have
//! been counted. Until then the client connects, retries, and fails over to other servers as needed. Only DNS lookups
//! can take longer; addresses need none. A [report](super::report) has the timeout for each of its requests.
//!
//! Nothing happens between calls: the client does not even read from its sockets. So the time between calls does not
//! count towards the timeout of requests in flight. If a connection breaks meanwhile, the next call makes a new one.
//!
//! ```
//! # use dkc::client::blocking::Client;
//! # use std::time::Duration;
//! # let server = dkc::host::Server::start();
//! # let endpoints = [server.endpoint()];
//! let mut client = Client::connect(&endpoints, Duration::from_secs(10))?;
//! assert_eq!(client.increment("apples", 3)?, 3);
//! assert_eq!(client.increment("apples", -1)?, 2);
//! assert_eq!(client.get(&["apples", "pears"])?, [Some(2), None]);
//! # Ok::<(), dkc::client::ClientError>(())
//! ```
//!
//! Many requests can be in flight at a time:
//!
//! ```
//! # use dkc::client::{batch::Batch, blocking::Client, core::{Answer, Delivery, Op}};
//! # use std::time::Duration;
//! # let server = dkc::host::Server::start();
//! # let mut client = Client::connect(&[server.endpoint()], Duration::from_secs(10))?;
//! for number in 0..10 {
//!     let mut batch = Batch::new();
//!     batch.push(format!("key {number}").as_bytes(), 1)?;
//!     client.submit(Op::Increment { batch, want_values: false, delivery: Delivery::ExactlyOnce })?;
//! }
//! while let Some((_, result)) = client.next_done() {
//!     assert!(matches!(result?, Answer::Incremented(_)));
//! }
//! # Ok::<(), dkc::client::ClientError>(())
//! ```
//!
//! To send many single increments, use a [`Producer`], which sends them in batches. For an event loop, see [`Polled`].

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "a blocking client has sockets and deadlines")]

mod calendars;
mod connection;
mod descriptor;
mod dial;
mod events;
mod expiry;
mod fork_safe;
pub mod health;
mod holds;
mod interactive;
mod lookup;
mod polled;
mod producer;
mod reports;
mod shards;
mod sockets;
mod survey;

pub use connection::Connection;
pub use dial::dial;
pub use polled::Polled;
pub use producer::{Failed, Producer, Tally};
pub use reports::Items;
pub use sockets::Wakeup;
pub use survey::{NodeReport, QuotaReport, Survey, Surveyor, survey, survey_with};

use super::core::{self, Answer, AnyOp, ClusterOp, Delivery, Event, LinkId, NO_ROOM, Named, Op, OpId, Rejected};
use super::process::{self, Process};
use super::report::CreationReport;
use super::request_id::RequestId;
use super::resolved::Resolved;
use super::{
    BoundedCount, CallBounds, ClientError, IncrementOptions, Incremented, Options, SaturatedCount, batch_of,
    deleted_counts, deletion_of, find_namespace, pack, plain_count, whole_seconds,
};
use crate::batch::Batch;
use descriptor::Descriptor;
use dial::Dialling;
use dkc_types::cluster::{ClusterChange, ClusterStatus};
use dkc_types::consistency::ReadConsistency;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{Micros, NodeNumber, Sequence};
use dkc_types::namespace::{Namespace, NamespaceChange, Scope};
use dkc_types::operator::{ClusterPlan, OperatorKey, PlannedNode};
use dkc_wire::calls::Control;
use dkc_wire::client::{GetReply, IncrementReply, NamespacesRequest, Status, TopKReply};
use interactive::Interactive;
use sockets::Socket;
use std::collections::{BTreeMap, VecDeque};
use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};

/// Sockets that were not polled for longer are polled before a request is sent. A busy client saves that system call.
const UNPOLLED_MAX: Duration = Duration::from_millis(1);
/// How often they are polled then. The end of a connection shows only after its last bytes were read.
const CATCH_UP_POLLS_MAX: usize = 3;

/// A client of a cluster.
#[derive(Debug)]
pub struct Client {
    core: core::Client,
    process: Process,
    /// Start of the client's clock. While requests are in flight, it moves by the time between calls, so that this time
    /// does not count towards their timeouts.
    origin: Instant,
    /// When the last call ended its last loop iteration. Since then the sockets have not been read.
    called: Instant,
    /// When the sockets were last polled.
    polled: Instant,
    resolver: lookup::Resolver,
    dialling: BTreeMap<LinkId, Dialling>,
    sockets: BTreeMap<LinkId, Socket>,
    /// Results that were not taken yet.
    done: VecDeque<(OpId, Result<Answer, ClientError>)>,
    deadline: Option<Micros>,
    interactive: Interactive,
    /// For the event loop of a [`Polled`] client, once that has asked for it.
    descriptor: Option<Descriptor>,
    round_trips: RoundTrips,
}

/// Counts round trips as TCP does: one ends with the first result of an operation that was submitted during it.
#[derive(Debug, Default)]
struct RoundTrips {
    count: u64,
    last_submitted: Option<OpId>,
    /// The last operation that was submitted before the current round trip.
    last_counted: Option<OpId>,
}

impl RoundTrips {
    fn note_result(&mut self, id: OpId) {
        if Some(id) > self.last_counted {
            self.count += 1;
            self.last_counted = self.last_submitted;
        }
    }
}

impl Client {
    /// Creates a client of the cluster that the endpoints (`host:port`) of `config` belong to. It connects when it is
    /// first used. `timeout` bounds each later call.
    #[must_use]
    pub fn new(config: core::Config, timeout: Duration) -> Client {
        Client::with_options(&Options::from(config).timeout(timeout))
    }

    /// Creates a client with any options. It connects when it is first used.
    #[must_use]
    pub fn with_options(options: &Options) -> Client {
        Client {
            core: core::Client::with_options(options.clone(), process::seed()),
            process: Process::current(),
            origin: Instant::now(),
            called: Instant::now(),
            polled: Instant::now(),
            resolver: lookup::resolve,
            dialling: BTreeMap::new(),
            sockets: BTreeMap::new(),
            done: VecDeque::new(),
            deadline: None,
            interactive: Interactive::default(),
            descriptor: None,
            round_trips: RoundTrips::default(),
        }
    }

    /// The endpoints that the client was created with.
    #[must_use]
    pub fn endpoints(&self) -> &[String] {
        self.core.endpoints()
    }

    /// The options that the client was created with.
    #[must_use]
    pub fn options(&self) -> &Options {
        self.core.options()
    }

    /// The timeout of each call.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.options().timeout
    }

    /// Creates a client with default settings, and waits until it is connected to a server.
    ///
    /// # Errors
    /// [`ClientError::Unreachable`] names each endpoint that was tried.
    pub fn connect(endpoints: &[String], timeout: Duration) -> Result<Client, ClientError> {
        let mut client = Client::new(core::Config::new(endpoints), timeout);
        client.call(Op::Connect)?;
        Ok(client)
    }

    /// Adds to the count of a key, exactly once, and returns the new count.
    ///
    /// # Errors
    /// [`ClientError::Refused`] (such as an overflow) and an [outage](ClientError::is_outage): it was not counted.
    /// [`ClientError::Unknown`]: it may have been counted; [`Client::resolve`] finds out.
    pub fn increment(&mut self, key: impl AsRef<[u8]>, delta: i64) -> Result<i64, ClientError> {
        plain_count(&self.increment_many(&[(key, delta)])?, delta)
    }

    /// Adds deltas to counts, in order, each exactly once, and returns the new counts. Each increment succeeds or fails
    /// by itself: see [`IncrementReply::outcome`].
    ///
    /// # Errors
    /// As for [`Client::increment`], for all of them together.
    pub fn increment_many<K: AsRef<[u8]>>(&mut self, increments: &[(K, i64)]) -> Result<IncrementReply, ClientError> {
        self.update(batch_of(increments)?)
    }

    /// Adds to the count of a key, exactly once, if the new count is within the bounds. A key that does not exist
    /// counts as 0.
    ///
    /// # Errors
    /// As for [`Client::increment`].
    pub fn increment_within(
        &mut self,
        key: impl AsRef<[u8]>,
        delta: i64,
        bounds: impl Into<CallBounds>,
    ) -> Result<BoundedCount, ClientError> {
        Ok(self.increment_with(key, delta, bounds.into().options())?.count)
    }

    /// Adds to the count of a key, exactly once, and caps the new count at the bounds.
    ///
    /// # Errors
    /// As for [`Client::increment`].
    pub fn increment_saturating(
        &mut self,
        key: impl AsRef<[u8]>,
        delta: i64,
        bounds: impl Into<CallBounds>,
    ) -> Result<SaturatedCount, ClientError> {
        Ok(self.increment_with(key, delta, bounds.into().options().saturate(true))?.saturated())
    }

    /// Adds to the count of a key, exactly once. A bound that is not given is the namespace's.
    ///
    /// # Errors
    /// As for [`Client::increment`].
    pub fn increment_with(
        &mut self,
        key: impl AsRef<[u8]>,
        delta: i64,
        options: IncrementOptions,
    ) -> Result<Incremented, ClientError> {
        let batch = options.batch(self.scope(), key.as_ref(), delta)?;
        options.result(delta, &self.update(batch)?)
    }

    /// Deletes keys, and returns what each had counted; `None` for a key that did not exist.
    ///
    /// # Errors
    /// As for [`Client::increment`], for all of them together.
    pub fn delete<K: AsRef<[u8]>>(&mut self, keys: &[K]) -> Result<Vec<Option<i64>>, ClientError> {
        deleted_counts(&self.update(deletion_of(keys)?)?)
    }

    fn update(&mut self, batch: Batch) -> Result<IncrementReply, ClientError> {
        self.call(Op::Increment { batch, want_values: true, delivery: Delivery::ExactlyOnce })?.into_increments()
    }

    /// Reads counts; `None` for a key that does not exist.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn get<K: AsRef<[u8]>>(&mut self, keys: &[K]) -> Result<Vec<Option<i64>>, ClientError> {
        let keys = pack(keys)?;
        Ok(self.call(Op::Get { keys, reading: ReadConsistency::Linearizable })?.into_counts()?.to_vec())
    }

    /// Reads the `k` highest counts, from 1 to [`TOP_KEYS_MAX`](dkc_types::limits::TOP_KEYS_MAX).
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn top_k(&mut self, k: u32) -> Result<TopKReply, ClientError> {
        self.call(Op::TopK { k, reading: ReadConsistency::Linearizable })?.into_top()
    }

    /// Reads the TopK of a time window: the `k` keys whose counts increased most in it, from 1 to
    /// [`TOP_KEYS_MAX`](dkc_types::limits::TOP_KEYS_MAX). The reply has the increase of each key instead of its
    /// count, and [`TopKReply::window`] has the error bounds. The window begins with a whole minute, hour or day,
    /// depending on its length, which is 30 days at most.
    ///
    /// A short or empty list does not mean that no other key increased: each may have, by up to
    /// [`unlisted_max`](dkc_types::totals::TopWindow::unlisted_max).
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn top_recent(&mut self, k: u32, last: Duration) -> Result<TopKReply, ClientError> {
        self.call(Op::TopRecent { k, last_seconds: whole_seconds(last), reading: ReadConsistency::Linearizable })?
            .into_top()
    }

    /// Reads counts from any replica, without asking its leader. It replies immediately, even if that replica is cut
    /// off from the others, but the counts may be stale: the reply says how long ago the replica last had everything
    /// that was committed, or `u64::MAX` if it cannot tell.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn get_local<K: AsRef<[u8]>>(&mut self, keys: &[K]) -> Result<GetReply, ClientError> {
        let keys = pack(keys)?;
        self.call(Op::Get { keys, reading: ReadConsistency::Local })?.into_counts()
    }

    /// Reads the highest counts from any replica of each shard; they may be stale, as with [`Client::get_local`].
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn top_k_local(&mut self, k: u32) -> Result<TopKReply, ClientError> {
        self.call(Op::TopK { k, reading: ReadConsistency::Local })?.into_top()
    }

    /// Like [`Client::top_recent`], but reads from any replica of each shard, so the result may be stale.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn top_recent_local(&mut self, k: u32, last: Duration) -> Result<TopKReply, ClientError> {
        self.call(Op::TopRecent { k, last_seconds: whole_seconds(last), reading: ReadConsistency::Local })?.into_top()
    }

    /// Later calls and producers are about these counters: those of a [namespace](Client::namespace), or of one of its
    /// periods. At first they are about the default namespace, and so is [`Scope::default`].
    ///
    /// ```
    /// # use dkc::client::{Namespace, Periods, blocking::Client};
    /// # let server = dkc::host::Server::start();
    /// # let mut client = Client::connect(&[server.endpoint()], std::time::Duration::from_secs(10))?;
    /// // Resets each day at midnight UTC. Thirty past days can be read.
    /// let periods = Some(Periods { seconds: 86_400, kept: 30 });
    /// let views = client.create_namespace(Namespace { name: "views".into(), periods, ..Namespace::default() })?;
    /// client.select(views.scope());
    /// client.increment("page", 1)?;
    /// // The cluster's clock chooses periods. Replies to reads name the current one.
    /// let today = client.top_k(10)?.period.expect("the namespace has periods");
    /// client.select(views.checked_at(today.0 - 86_400).expect("the namespace has periods"));
    /// let top = client.top_k(10)?;
    /// # Ok::<(), dkc::client::ClientError>(())
    /// ```
    pub fn select(&mut self, scope: Scope) {
        self.core.select(scope);
    }

    /// The counters that calls are about.
    #[must_use]
    pub fn scope(&self) -> Scope {
        self.core.scope()
    }

    /// Lists the namespaces, without the default one.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn namespaces(&mut self) -> Result<Vec<Namespace>, ClientError> {
        self.call(Op::Namespaces(NamespacesRequest::List))?.into_namespaces()
    }

    /// Finds a namespace.
    ///
    /// # Errors
    /// [`ErrorCode::NoNamespace`]: no namespace has this name.
    pub fn namespace(&mut self, name: &str) -> Result<Namespace, ClientError> {
        find_namespace(self.namespaces()?, name)
    }

    /// Creates a namespace, or returns the one that has this name and the same settings. Its number is given out by the
    /// cluster. A metered one has a [default maximum](Namespace::UNLIMITED) of 0.
    ///
    /// # Errors
    /// [`ErrorCode::Refused`]: there is one with other settings, or a limit was reached.
    pub fn create_namespace(&mut self, namespace: Namespace) -> Result<Namespace, ClientError> {
        Ok(self.report(CreationReport::fixed(namespace, false))?.namespace)
    }

    /// Like [`Client::create_namespace`], but an existing namespace may have other bounds and another retention, and
    /// keeps them. Call this when an application starts: an operator may have changed the settings. It needs the
    /// `manage` permission only if the namespace is missing.
    ///
    /// # Errors
    /// [`ErrorCode::Refused`]: it exists with periods of another length, or a limit was reached.
    pub fn ensure_namespace(&mut self, namespace: Namespace) -> Result<Namespace, ClientError> {
        Ok(self.report(CreationReport::fixed(namespace, true))?.namespace)
    }

    /// Changes the bounds or the retention of a namespace, and keeps its counts. When this returns, every shard applies
    /// the new settings.
    ///
    /// # Errors
    /// [`ErrorCode::Refused`]: the settings are not possible, or the namespace was dropped.
    pub fn set_namespace(&mut self, namespace: &Namespace, change: NamespaceChange) -> Result<Namespace, ClientError> {
        let request = NamespacesRequest::Set { id: namespace.id, change, nonce: 0 };
        find_namespace(self.call(Op::Namespaces(request))?.into_namespaces()?, &namespace.name)
    }

    /// Deletes all keys of a namespace in one step.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn clear_namespace(&mut self, namespace: &Namespace) -> Result<(), ClientError> {
        let Namespace { id, cleared: after, .. } = *namespace;
        self.call(Op::Namespaces(NamespacesRequest::Clear { id, after })).map(|_| ())
    }

    /// Removes a namespace with all its keys. One that is created later under the same name is another one.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn drop_namespace(&mut self, namespace: &Namespace) -> Result<(), ClientError> {
        self.call(Op::Namespaces(NamespacesRequest::Drop(namespace.id))).map(|_| ())
    }

    /// Reads the status of a server.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn status(&mut self) -> Result<Status, ClientError> {
        self.call(Op::Status)?.into_status()
    }

    /// Reads the nodes of the cluster, its settings and its problems.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn cluster_status(&mut self) -> Result<ClusterStatus, ClientError> {
        self.call(Op::Cluster(Box::new(ClusterOp::Status)))?.into_cluster_status()
    }

    /// Changes the nodes or the settings of the cluster, and returns the number of the node that the change is about;
    /// 0: none.
    ///
    /// # Errors
    /// [`ErrorCode::Refused`]: the change is not possible, or the key is wrong. [`ClientError::InDoubt`]: it may have
    /// been made. It can be repeated, because asking twice leads to the same state.
    pub fn change_cluster(&mut self, key: OperatorKey, change: ClusterChange) -> Result<NodeNumber, ClientError> {
        self.call(Op::Cluster(Box::new(ClusterOp::Change { key, change })))?.into_changed()
    }

    /// Finds out what would move if some nodes left and others joined. Changes nothing.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn plan_cluster(
        &mut self,
        leaving: &[NodeNumber],
        joining: &[PlannedNode],
    ) -> Result<ClusterPlan, ClientError> {
        let plan = ClusterOp::Plan { leaving: leaving.to_vec(), joining: joining.to_vec() };
        self.call(Op::Cluster(Box::new(plan)))?.into_plan()
    }

    /// Finds out what happened to a request whose outcome is unknown, and cancels it: if it was not applied yet, it
    /// never will be. If `keys` has the request's keys, only their shards are asked; if it is empty, all shards are.
    /// For a request in a namespace, pass no keys.
    ///
    /// # Errors
    /// See [`ClientError`]; [`ErrorCode::SessionExpired`] means that the outcome can no longer be found out.
    pub fn resolve<K: AsRef<[u8]>>(&mut self, id: RequestId, keys: &[K]) -> Result<Resolved, ClientError> {
        let keys = if keys.is_empty() { None } else { Some(pack(keys)?) };
        self.call(Op::Resolve { id, keys })?.into_resolved()
    }

    /// Opens a named session, or takes it over from the client that has it.
    ///
    /// With a named session a program can count its input exactly once, even if it crashes and is run again. Each run
    /// reads the same input from the beginning and sends the same requests under the same numbers
    /// ([`Delivery::Numbered`]). Those up to [`Named::settled`] are done and can be skipped; servers deduplicate the
    /// rest.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn open(&mut self, name: &[u8]) -> Result<Named, ClientError> {
        self.call(Op::Open { name: name.to_vec() })?.into_named()
    }

    /// See [`core::Client::skip_number`].
    pub fn skip_number(&mut self, number: Sequence) {
        self.core.skip_number(number);
    }

    /// See [`core::Client::keep_outcomes_after`].
    pub fn keep_outcomes_after(&mut self, number: Option<Sequence>) {
        self.core.keep_outcomes_after(number);
    }

    /// Closes the named session. All of its requests must have received their replies. When the name is opened again,
    /// however much later, numbers continue after them.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn close(&mut self) -> Result<(), ClientError> {
        self.call(Op::Close).map(|_| ())
    }

    /// Runs an [`Op`] or a [`Control`], and returns its result.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn call<O: super::core::Operation>(&mut self, op: O) -> Result<O::Output, ClientError> {
        self.run(op.into()).and_then(O::output)
    }

    /// Runs a control request, and returns its reply.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn control<C: Control>(&mut self, call: C) -> Result<C::Reply, ClientError> {
        self.call(call)
    }

    fn run(&mut self, op: AnyOp) -> Result<Answer, ClientError> {
        let id = self.submit_any(op)?;
        self.await_result(id)
    }

    /// Waits for the result of one operation that was submitted. Those of others stay for [`Client::next_done`].
    ///
    /// # Errors
    /// Those of the operation, even if its result was taken before.
    pub fn wait_for(&mut self, id: OpId) -> Result<Answer, ClientError> {
        self.resume();
        self.await_result(id)
    }

    fn await_result(&mut self, id: OpId) -> Result<Answer, ClientError> {
        loop {
            if let Some(index) = self.done.iter().position(|(done, _)| *done == id)
                && let Some((_, result)) = self.done.remove(index)
            {
                self.round_trips.note_result(id);
                return result;
            }
            if self.core.in_flight() == 0 {
                let text = "the operation is not in flight; its result was taken before".to_owned();
                return Err(ClientError::Refused { code: ErrorCode::Malformed, text });
            }
            self.turn();
        }
    }

    /// How many round trips the caller has waited for, one after another. Operations in flight together count as one.
    #[doc(hidden)]
    #[must_use]
    pub fn round_trips(&self) -> u64 {
        self.round_trips.count
    }

    /// Starts an operation and returns without waiting for its result, which [`Client::next_done`] returns. If too many
    /// operations are in flight, waits until one of them has ended (backpressure). A large batch also waits while the
    /// cluster works off earlier ones; its timeout begins after that.
    ///
    /// # Errors
    /// The operation is invalid, or too many others were in flight until the timeout. It was not sent.
    pub fn submit(&mut self, op: Op) -> Result<OpId, ClientError> {
        self.submit_any(op.into())
    }

    /// Like [`Client::submit`], but also accepts calls that are not an [`Op`].
    ///
    /// # Errors
    /// As for [`Client::submit`].
    pub fn submit_any(&mut self, op: AnyOp) -> Result<OpId, ClientError> {
        self.resume();
        self.drop_closed_links();

        let timeout_micros = self.timeout().as_micros() as u64;
        // The timeout starts after this wait. On a slow network, a bulk load would otherwise use up its timeouts in the
        // client's own queue.
        while self.core.should_wait(self.now(), &op, timeout_micros) && !self.interactive.is_stopped() {
            self.turn();
        }

        // If the core is full, each turn may end an operation and make room.
        let deadline = self.now().plus(timeout_micros);
        let mut op = op;
        loop {
            if self.interactive.is_stopped() {
                return Err(self.core.any_not_sent(&op, "cancelled before it was sent"));
            }
            let now = self.now();
            match self.core.submit_any(now, op, deadline) {
                Ok(id) => {
                    self.round_trips.last_submitted = Some(id);
                    self.take_output();
                    self.send();
                    self.called = Instant::now();
                    return Ok(id);
                }
                Err(Rejected::Refused(error)) => return Err(error),
                Err(Rejected::Full(back)) if now < deadline && self.core.in_flight() > 0 => op = back,
                Err(Rejected::Full(back)) => return Err(self.core.any_not_sent(&back, NO_ROOM)),
            }
            self.turn();
        }
    }

    /// Waits for the next result of an operation that was submitted. `None` if none is in flight.
    pub fn next_done(&mut self) -> Option<(OpId, Result<Answer, ClientError>)> {
        self.resume();
        loop {
            if let Some(done) = self.try_done() {
                return Some(done);
            }
            if self.core.in_flight() == 0 {
                return None;
            }
            self.turn();
        }
    }

    /// The next result, if there is one. Does not wait.
    pub fn try_done(&mut self) -> Option<(OpId, Result<Answer, ClientError>)> {
        self.done.pop_front().inspect(|(id, _)| self.round_trips.note_result(*id))
    }

    /// Waits until one of `files` is readable, there is a result ([`Client::try_done`]), or `until` has passed.
    /// Operations in flight continue meanwhile. This is for callers that also wait for something else, such as a pipe.
    /// Returns whether a file is readable.
    pub fn wait_readable(&mut self, files: &[BorrowedFd<'_>], until: Option<Instant>) -> bool {
        self.resume();
        let until = if self.done.is_empty() { until } else { Some(self.called) };
        loop {
            let is_readable = self.turn_with(files, until) == Wakeup::File;
            if is_readable || !self.done.is_empty() || until.is_some_and(|until| until <= self.called) {
                return is_readable;
            }
        }
    }

    /// Operations that were submitted and whose result was not taken yet.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.core.in_flight() + self.done.len()
    }

    /// Creates a producer, which sends single increments in batches. It calls `on_failure` for each increment that is
    /// not acknowledged, or was not sent when the producer is dropped.
    #[must_use]
    pub fn producer<F: FnMut(Failed<'_>)>(&mut self, on_failure: F) -> Producer<'_, F> {
        Producer::new(self, on_failure)
    }

    /// A call begins. The time since the last call counts towards no timeout, because answers could not be read.
    fn resume(&mut self) {
        if !self.process.is_current() {
            self.begin_anew();
        }
        let now = Instant::now();
        let pause = now.saturating_duration_since(self.called);
        if self.core.in_flight() > 0 {
            self.origin += pause;
            self.core.note_pause(pause.as_micros() as u64);
        }
        self.called = now;
        self.interactive.resume();
    }

    /// Finds the connections that servers have closed during a pause. A write that was sent on one would have an
    /// unknown outcome, although nobody could receive it.
    fn drop_closed_links(&mut self) {
        if self.called.saturating_duration_since(self.polled) <= UNPOLLED_MAX {
            return;
        }

        self.polled = self.called;
        for _ in 0..CATCH_UP_POLLS_MAX {
            if self.wait(false, &[], None) == Wakeup::Timeout {
                return;
            }
            self.take_output();
        }
    }

    /// Starts over in a forked process: everything here belongs to the parent.
    #[cold]
    fn begin_anew(&mut self) {
        // This closes at most the child's descriptors. To shut the connections down would end them for the parent,
        // too. So would any change of the epoll set.
        self.descriptor = None;
        self.dialling.clear();
        self.sockets.clear();
        self.core.begin_anew(process::seed());
        self.process = Process::current();
        self.take_output();
    }

    fn now(&self) -> Micros {
        Micros(1 + self.origin.elapsed().as_micros() as u64)
    }

    /// Runs one loop iteration: waits for events and handles them.
    fn turn(&mut self) {
        self.turn_with(&[], None);
    }

    /// The same, but also stops waiting when one of `files` is readable or `until` has passed.
    fn turn_with(&mut self, files: &[BorrowedFd<'_>], until: Option<Instant>) -> Wakeup {
        let done = self.done.len();
        self.take_output();
        self.send();

        // The sockets are polled even if a result is there already: answers that have arrived must be read before the
        // tick lets anything time out.
        let wakeup = self.wait(self.done.len() == done, files, until);
        let now = self.now();
        self.core.step(now, Event::Tick);
        self.check_callbacks();

        self.take_output();
        self.send();
        self.called = Instant::now();
        self.polled = self.called;
        wakeup
    }
}

impl Drop for Client {
    /// Closes the session, which frees its slot on the servers. Nobody waits for the answer: without it, the session
    /// expires.
    fn drop(&mut self) {
        if self.process.is_current() {
            self.core.leave(self.now());
            self.send();
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::batch::Batch;
    use crate::blocking::*;
    use dkc_engine::host::Server;

    fn submit_one(client: &mut Client) {
        let mut batch = Batch::new();
        batch.push(b"a", 1).expect("it fits");
        let op = Op::Increment { batch, want_values: false, delivery: Delivery::ExactlyOnce };
        client.submit(op).expect("there is room");
    }

    #[test]
    fn a_client_in_a_forked_process_starts_over_without_the_parents_operations() {
        let server = Server::start();
        let mut client = Client::connect(&[server.endpoint()], Duration::from_secs(60)).expect("it is there");
        client.open(b"job").expect("served");
        submit_one(&mut client);
        client.process = Process::parent();
        let (id, result) = client.next_done().expect("it was under way");
        assert!(matches!(result, Err(ClientError::Unknown { increments: 1, id: None, .. })), "{result:?}");
        assert!(client.close().is_err(), "the named session is the parent's");
        submit_one(&mut client);
        let (next, result) = client.next_done().expect("it is under way");
        assert!(next > id && matches!(result, Ok(Answer::Incremented(_))), "{result:?}");
        assert!(client.next_done().is_none());
    }

    #[test]
    fn a_producer_in_a_forked_process_forgets_what_was_gathered() {
        let server = Server::start();
        let mut client = Client::connect(&[server.endpoint()], Duration::from_secs(60)).expect("it is there");
        let mut producer = client.producer(|failed| panic!("{failed:?}"));
        producer.push(b"parent", 1).expect("valid");
        producer.set_process(Process::parent());
        producer.push(b"child", 1).expect("valid");
        assert_eq!(producer.finish().acknowledged, 1);
        assert_eq!(client.get(&["parent", "child"]), Ok(vec![None, Some(1)]));
    }

    /// The time between calls must not make increments unknown that were counted, for example if the input is a pipe
    /// that pauses.
    #[test]
    fn a_pause_between_calls_does_not_make_requests_time_out() {
        const PAUSE: Duration = Duration::from_secs(30);
        let server = Server::start();
        let mut client = Client::connect(&[server.endpoint()], PAUSE / 3).expect("it is there");
        submit_one(&mut client);
        client.origin -= PAUSE;
        client.called -= PAUSE;
        let (_, result) = client.next_done().expect("it is under way");
        assert!(matches!(result, Ok(Answer::Incremented(_))), "{result:?}");
    }
}
