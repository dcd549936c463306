//! An async client for tokio (feature `tokio`). A [`Client`] is a handle that can be cloned and shared; one task owns
//! the sockets and drives [`core`].
//!
//! Dropping a future does not cancel its operation once that was accepted: it continues, and only its result is lost.
//! The task ends when the last handle is dropped and all operations have ended.
//!
//! Calls that are stalled on a lost shard or a quota do not block other calls: see [`core::Places`]. A write that is
//! refused for memory or disk space ends before its timeout if waiting would harm other calls. If it is a batch, it may
//! be partly applied, so resend only the keys that were refused.
//!
//! ```
//! # use dkc::client::tokio::Client;
//! # use std::time::Duration;
//! # let server = dkc::host::Server::start();
//! # let endpoints = [server.endpoint()];
//! # let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
//! # runtime.block_on(async {
//! let client = Client::connect(&endpoints, Duration::from_secs(10)).await?;
//! let other = client.clone();
//! let task = tokio::spawn(async move { other.increment("apples", 3).await });
//! assert_eq!(task.await.unwrap()?, 3);
//! assert_eq!(client.get(&["apples", "pears"]).await?, [Some(3), None]);
//! # Ok::<(), dkc::client::ClientError>(())
//! # }).unwrap();
//! ```

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "a client for tokio has sockets and clocks")]

mod calendars;
mod driver;
mod events;
mod holds;
mod reports;

pub use reports::Items;

use super::batch::Batch;
use super::core::{self, Answer, AnyOp, ClusterOp, Delivery, Named, Op};
use super::expiry::{self, ExpiringCount, TimeToLive};
use super::process::Process;
use super::report::CreationReport;
use super::request_id::RequestId;
use super::resolved::Resolved;
use super::{BoundedCount, CallBounds, ClientError, Decision, IncrementOptions, Incremented, Options, SaturatedCount};
use ::tokio::sync::{mpsc, oneshot};
use ::tokio::time::Instant;
use dkc_types::cluster::{ClusterChange, ClusterStatus};
use dkc_types::consistency::ReadConsistency;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{KeyHash, NodeNumber, ShardId};
use dkc_types::namespace::{Namespace, NamespaceChange, Scope};
use dkc_types::operation::{self, Case};
use dkc_types::operator::{ClusterPlan, OperatorKey, PlannedNode};
use dkc_types::throttle::Throttle;
use dkc_wire::calls::Control;
use dkc_wire::client::{GetReply, IncrementReply, NamespacesRequest, Status, TopKReply};
use driver::Driver;
use std::future::poll_fn;
use std::time::Duration;

type Outcome = Result<Answer, ClientError>;
type ShardsSender = oneshot::Sender<Vec<(ShardId, KeyHash)>>;

/// A client of a cluster. Clones share its connections and its session.
#[derive(Clone, Debug)]
pub struct Client {
    commands: mpsc::Sender<Command>,
    process: Process,
    timeout: Duration,
    scope: Scope,
}

#[derive(Debug)]
struct Command {
    op: AnyOp,
    scope: Scope,
    deadline: Instant,
    reply: Reply,
}

/// Where the result of an operation goes.
#[derive(Debug)]
struct Reply {
    outcome: oneshot::Sender<Outcome>,
    /// For a caller that also needs the shard map.
    shards: Option<ShardsSender>,
}

impl Client {
    /// Creates a client of the cluster that the endpoints of `config` belong to. It connects when it is first used.
    /// `timeout` bounds each later call. The client's task runs on the current runtime, which needs I/O and time
    /// enabled.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    #[must_use]
    pub fn new(config: core::Config, timeout: Duration) -> Client {
        Client::with_options(&Options::from(config).timeout(timeout))
    }

    /// Like [`Client::new`], with any options.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    #[must_use]
    pub fn with_options(options: &Options) -> Client {
        let (mut driver, commands) = Driver::new(options);
        let process = driver.process;
        ::tokio::spawn(poll_fn(move |context| driver.poll(context)));
        Client { commands, process, timeout: options.timeout, scope: Scope::default() }
    }

    /// Creates a client with default settings, and waits until it is connected to a server.
    ///
    /// # Errors
    /// [`ClientError::Unreachable`] names each endpoint that was tried.
    pub async fn connect(endpoints: &[String], timeout: Duration) -> Result<Client, ClientError> {
        let client = Client::with_options(&Options::new(endpoints).timeout(timeout));
        client.call(Op::Connect).await?;
        Ok(client)
    }

    /// Adds to the count of a key, exactly once, and returns the new count.
    ///
    /// # Errors
    /// [`ClientError::Refused`] (such as an overflow) and an [outage](ClientError::is_outage): it was not applied.
    /// [`ClientError::Unknown`]: it may have been applied; [`Client::resolve`] finds out.
    pub async fn increment(&self, key: impl AsRef<[u8]>, delta: i64) -> Result<i64, ClientError> {
        super::plain_count(&self.increment_many(&[(key, delta)]).await?, delta)
    }

    /// Adds deltas to counts, in order, each exactly once, and returns the new counts. Each increment succeeds or fails
    /// individually: see [`IncrementReply::outcome`].
    ///
    /// # Errors
    /// As for [`Client::increment`], for all of them together.
    pub async fn increment_many<K: AsRef<[u8]>>(&self, increments: &[(K, i64)]) -> Result<IncrementReply, ClientError> {
        self.update(super::batch_of(increments)?).await
    }

    /// Adds to the count of a key, exactly once, if the new count is within the bounds. A key that does not exist
    /// counts as 0.
    ///
    /// # Errors
    /// As for [`Client::increment`].
    pub async fn increment_within(
        &self,
        key: impl AsRef<[u8]>,
        delta: i64,
        bounds: impl Into<CallBounds>,
    ) -> Result<BoundedCount, ClientError> {
        Ok(self.increment_with(key, delta, bounds.into().options()).await?.count)
    }

    /// Adds to the count of a key, exactly once, and caps the new count at the bounds.
    ///
    /// # Errors
    /// As for [`Client::increment`].
    pub async fn increment_saturating(
        &self,
        key: impl AsRef<[u8]>,
        delta: i64,
        bounds: impl Into<CallBounds>,
    ) -> Result<SaturatedCount, ClientError> {
        Ok(self.increment_with(key, delta, bounds.into().options().saturate(true)).await?.saturated())
    }

    /// Adds to the count of a key, exactly once. A bound that is not given is the namespace's.
    ///
    /// # Errors
    /// As for [`Client::increment`].
    pub async fn increment_with(
        &self,
        key: impl AsRef<[u8]>,
        delta: i64,
        options: IncrementOptions,
    ) -> Result<Incremented, ClientError> {
        let batch = options.batch(self.scope, key.as_ref(), delta)?;
        options.result(delta, &self.update(batch).await?)
    }

    /// Deletes keys, and returns their last counts; `None` for a key that did not exist.
    ///
    /// # Errors
    /// As for [`Client::increment`], for all of them together.
    pub async fn delete<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Vec<Option<i64>>, ClientError> {
        super::deleted_counts(&self.update(super::deletion_of(keys)?).await?)
    }

    /// Adds to the count of a key, exactly once, if the new count is within the bounds. If the key has no deadline, it
    /// then expires after `ttl`. See
    /// [`blocking::Client::increment_expiring`](super::blocking::Client::increment_expiring).
    ///
    /// # Errors
    /// As for [`Client::increment`]. Namespaces with periods refuse a TTL.
    pub async fn increment_expiring(
        &self,
        key: impl AsRef<[u8]>,
        delta: i64,
        bounds: impl Into<CallBounds>,
        ttl: Duration,
    ) -> Result<ExpiringCount, ClientError> {
        Ok(self.increment_with(key, delta, bounds.into().with_ttl(ttl)).await?.expiring())
    }

    /// Sets the count of a key, exactly once. The key expires after `ttl`, or never. Returns the previous count.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # let server = dkc::host::Server::start();
    /// # let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    /// # runtime.block_on(async {
    /// # let client = dkc::client::tokio::Client::connect(&[server.endpoint()], Duration::from_secs(10)).await?;
    /// client.set("quota:7", 100, Some(Duration::from_secs(30 * 86_400))).await?;
    /// assert!(client.ttl("quota:7").await?.is_some_and(|quota| quota.time_left.is_some()));
    /// assert_eq!(client.expire("quota:7", None).await?, Some(100));
    /// assert!(client.ttl("quota:7").await?.is_some_and(|quota| quota.time_left.is_none()));
    /// # Ok::<(), dkc::client::ClientError>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// As for [`Client::increment`]. The count must be within the bounds of the namespace.
    pub async fn set(
        &self,
        key: impl AsRef<[u8]>,
        count: i64,
        ttl: Option<Duration>,
    ) -> Result<Option<i64>, ClientError> {
        let batch = expiry::single_operation(key.as_ref(), &[expiry::set_case(count, ttl)])?;
        expiry::count_before(&self.update(batch).await?)
    }

    /// Makes a key expire after `ttl`, or never. Returns its count; `None` if it does not exist.
    ///
    /// # Errors
    /// As for [`Client::increment`].
    pub async fn expire(&self, key: impl AsRef<[u8]>, ttl: Option<Duration>) -> Result<Option<i64>, ClientError> {
        let batch = expiry::single_operation(key.as_ref(), &[expiry::expire_case(ttl)])?;
        expiry::count_before(&self.update(batch).await?)
    }

    /// Reads the count of a key and the time until it expires. `None` if it does not exist.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn ttl(&self, key: impl AsRef<[u8]>) -> Result<Option<TimeToLive>, ClientError> {
        let read = Op::Get { keys: super::pack(&[key])?, reading: ReadConsistency::Linearizable };
        Ok(expiry::time_to_live(&self.call(read).await?.into_counts()?))
    }

    /// Applies the first case whose guard holds, exactly once. See
    /// [`blocking::Client::operate`](super::blocking::Client::operate).
    ///
    /// # Errors
    /// As for [`Client::increment`]. A count that is not allowed is not an error: see [`operation::Outcome::verdict`].
    pub async fn operate(&self, key: impl AsRef<[u8]>, cases: &[Case]) -> Result<operation::Outcome, ClientError> {
        let batch = expiry::single_operation(key.as_ref(), cases)?;
        expiry::single_outcome(&self.update(batch).await?)
    }

    /// Takes tokens from the bucket of a key, exactly once, if it has enough according to the cluster's clock. A
    /// refusal is not an error.
    ///
    /// ```
    /// # use dkc::client::Throttle;
    /// # use std::time::Duration;
    /// # let server = dkc::host::Server::start();
    /// # let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    /// # runtime.block_on(async {
    /// # let client = dkc::client::tokio::Client::connect(&[server.endpoint()], Duration::from_secs(10)).await?;
    /// let once_a_day = Throttle::new(1, Duration::from_secs(86_400), 1)?;
    /// assert!(client.throttle("api:7:1/1d", once_a_day).await?.allowed);
    /// assert!(!client.throttle("api:7:1/1d", once_a_day).await?.allowed);
    /// # Ok::<(), dkc::client::ClientError>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// As for [`blocking::Client::throttle`](super::blocking::Client::throttle).
    pub async fn throttle(&self, key: impl AsRef<[u8]>, throttle: Throttle) -> Result<Decision, ClientError> {
        let batch = super::throttle::batch(key.as_ref(), throttle)?;
        super::throttle::decision(throttle, &self.update(batch).await?)
    }

    async fn update(&self, batch: Batch) -> Result<IncrementReply, ClientError> {
        // Not through `call`, whose future would hold and copy the operation once more.
        let op = Op::Increment { batch, want_values: true, delivery: Delivery::ExactlyOnce };
        self.run(op.into(), None).await?.into_increments()
    }

    /// Reads counts; `None` for a key that does not exist.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn get<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Vec<Option<i64>>, ClientError> {
        let keys = super::pack(keys)?;
        Ok(self.call(Op::Get { keys, reading: ReadConsistency::Linearizable }).await?.into_counts()?.to_vec())
    }

    /// Reads the `k` highest counts, from 1 to [`TOP_KEYS_MAX`](dkc_types::limits::TOP_KEYS_MAX).
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn top_k(&self, k: u32) -> Result<TopKReply, ClientError> {
        self.call(Op::TopK { k, reading: ReadConsistency::Linearizable }).await?.into_top()
    }

    /// Reads the TopK of a time window: the `k` keys whose counts increased most in it, from 1 to
    /// [`TOP_KEYS_MAX`](dkc_types::limits::TOP_KEYS_MAX). The reply has the increase of each key instead of its
    /// count, and [`TopKReply::window`] has the error bounds. The window is at most 30 days long, and its start is
    /// rounded down to a minute, hour or day, depending on its length.
    ///
    /// A short or empty list does not mean that no other key increased: each may have, by up to
    /// [`unlisted_max`](dkc_types::totals::TopWindow::unlisted_max).
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn top_recent(&self, k: u32, last: Duration) -> Result<TopKReply, ClientError> {
        let last_seconds = super::whole_seconds(last);
        self.call(Op::TopRecent { k, last_seconds, reading: ReadConsistency::Linearizable }).await?.into_top()
    }

    /// Reads counts from any replica, without asking its leader. It replies immediately, even if that replica is cut
    /// off from the others, but the counts may be stale: the reply says how long ago the replica last had everything
    /// that was committed, or `u64::MAX` if it cannot tell.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn get_local<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<GetReply, ClientError> {
        let keys = super::pack(keys)?;
        self.call(Op::Get { keys, reading: ReadConsistency::Local }).await?.into_counts()
    }

    /// Reads the highest counts from any replica of each shard; they may be stale, as with [`Client::get_local`].
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn top_k_local(&self, k: u32) -> Result<TopKReply, ClientError> {
        self.call(Op::TopK { k, reading: ReadConsistency::Local }).await?.into_top()
    }

    /// Like [`Client::top_recent`], but reads from any replica of each shard, so the result may be stale.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn top_recent_local(&self, k: u32, last: Duration) -> Result<TopKReply, ClientError> {
        let last_seconds = super::whole_seconds(last);
        self.call(Op::TopRecent { k, last_seconds, reading: ReadConsistency::Local }).await?.into_top()
    }

    /// A handle of the same client whose calls use these counters: see
    /// [`blocking::Client::select`](super::blocking::Client::select).
    #[must_use]
    pub fn within(&self, scope: Scope) -> Client {
        Client { scope, ..self.clone() }
    }

    /// Lists the namespaces, without the default one.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn namespaces(&self) -> Result<Vec<Namespace>, ClientError> {
        self.call(Op::Namespaces(NamespacesRequest::List)).await?.into_namespaces()
    }

    /// Finds a namespace.
    ///
    /// # Errors
    /// [`ErrorCode::NoNamespace`]: no namespace has this name.
    pub async fn namespace(&self, name: &str) -> Result<Namespace, ClientError> {
        super::find_namespace(self.namespaces().await?, name)
    }

    /// Creates a namespace, or returns the one that has this name and the same settings. The cluster assigns its id.
    /// A metered one has a [default maximum](Namespace::UNLIMITED) of 0.
    ///
    /// # Errors
    /// [`ErrorCode::Refused`]: it exists with different settings, or a limit was reached.
    pub async fn create_namespace(&self, namespace: Namespace) -> Result<Namespace, ClientError> {
        Ok(self.report(CreationReport::fixed(namespace, false)).await?.namespace)
    }

    /// Like [`Client::create_namespace`], but an existing namespace may have different bounds and retention, which stay
    /// unchanged. Call this when an application starts: an operator may have changed the settings. It requires the
    /// `manage` permission only if the namespace does not exist.
    ///
    /// # Errors
    /// [`ErrorCode::Refused`]: it exists with periods of another length, or a limit was reached.
    pub async fn ensure_namespace(&self, namespace: Namespace) -> Result<Namespace, ClientError> {
        Ok(self.report(CreationReport::fixed(namespace, true)).await?.namespace)
    }

    /// Changes the bounds or the retention of a namespace, and keeps its counts. When this returns, every shard applies
    /// the new settings.
    ///
    /// # Errors
    /// [`ErrorCode::Refused`]: the settings are invalid, or the namespace was dropped.
    pub async fn set_namespace(
        &self,
        namespace: &Namespace,
        change: NamespaceChange,
    ) -> Result<Namespace, ClientError> {
        let request = NamespacesRequest::Set { id: namespace.id, change, nonce: 0 };
        super::find_namespace(self.call(Op::Namespaces(request)).await?.into_namespaces()?, &namespace.name)
    }

    /// Deletes all keys of a namespace.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn clear_namespace(&self, namespace: &Namespace) -> Result<(), ClientError> {
        let Namespace { id, cleared: after, .. } = *namespace;
        self.call(Op::Namespaces(NamespacesRequest::Clear { id, after })).await.map(|_| ())
    }

    /// Removes a namespace with all its keys. A namespace that is later created with the same name is a different one.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn drop_namespace(&self, namespace: &Namespace) -> Result<(), ClientError> {
        self.call(Op::Namespaces(NamespacesRequest::Drop(namespace.id))).await.map(|_| ())
    }

    /// Reads the status of a server.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn status(&self) -> Result<Status, ClientError> {
        self.call(Op::Status).await?.into_status()
    }

    /// Reads the nodes of the cluster, its settings and its problems.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn cluster_status(&self) -> Result<ClusterStatus, ClientError> {
        self.call(Op::Cluster(Box::new(ClusterOp::Status))).await?.into_cluster_status()
    }

    /// Changes the nodes or the settings of the cluster, and returns the number of the node that the change is about;
    /// 0: none.
    ///
    /// # Errors
    /// [`ErrorCode::Refused`]: the change is not possible, or the key is wrong. [`ClientError::InDoubt`]: it may have
    /// been made. It can be retried, because it is idempotent.
    pub async fn change_cluster(&self, key: OperatorKey, change: ClusterChange) -> Result<NodeNumber, ClientError> {
        self.call(Op::Cluster(Box::new(ClusterOp::Change { key, change }))).await?.into_changed()
    }

    /// Finds out what would move if some nodes left and others joined. Changes nothing.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn plan_cluster(
        &self,
        leaving: &[NodeNumber],
        joining: &[PlannedNode],
    ) -> Result<ClusterPlan, ClientError> {
        let plan = ClusterOp::Plan { leaving: leaving.to_vec(), joining: joining.to_vec() };
        self.call(Op::Cluster(Box::new(plan))).await?.into_plan()
    }

    /// Finds out what happened to a request whose outcome is unknown, and cancels it: if it was not applied yet, it
    /// never will be. If `keys` has the request's keys, only their shards are asked; if it is empty, all shards are.
    /// For a request in a namespace, pass no keys.
    ///
    /// # Errors
    /// See [`ClientError`]; [`ErrorCode::SessionExpired`] means that the outcome can no longer be found out.
    pub async fn resolve<K: AsRef<[u8]>>(&self, id: RequestId, keys: &[K]) -> Result<Resolved, ClientError> {
        let keys = if keys.is_empty() { None } else { Some(super::pack(keys)?) };
        self.call(Op::Resolve { id, keys }).await?.into_resolved()
    }

    /// Opens a named session, or takes it over: see [`blocking::Client::open`](super::blocking::Client::open).
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn open(&self, name: &[u8]) -> Result<Named, ClientError> {
        self.call(Op::Open { name: name.to_vec() }).await?.into_named()
    }

    /// Closes the named session. All of its requests must be complete.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn close(&self) -> Result<(), ClientError> {
        self.call(Op::Close).await.map(|_| ())
    }

    /// Runs an [`Op`] or a [`Control`], and returns its result. Waits while too many are in
    /// flight. Calls can run concurrently, from one task or several.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn call<O: super::core::Operation>(&self, op: O) -> Result<O::Output, ClientError> {
        self.run(op.into(), None).await.and_then(O::output)
    }

    /// Runs a control request, and returns its reply.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn control<C: Control>(&self, call: C) -> Result<C::Reply, ClientError> {
        self.call(call).await
    }

    async fn run(&self, op: AnyOp, shards: Option<ShardsSender>) -> Result<Answer, ClientError> {
        let increments = match &op {
            AnyOp::Op(Op::Increment { batch, .. }) => batch.len() as u64,
            _ => 0,
        };
        if !self.process.is_current() {
            let reason =
                "the process was forked, and this client works only in the parent: create a new one".to_owned();
            return Err(ClientError::Unreachable { reason });
        }

        let (sender, outcome) = oneshot::channel();
        let reply = Reply { outcome: sender, shards };
        let command = Command { op, scope: self.scope, deadline: Instant::now() + self.timeout, reply };

        let gone = || "the client's task has ended with its runtime".to_owned();
        if self.commands.send(command).await.is_err() {
            return Err(ClientError::Unreachable { reason: gone() });
        }
        // If the task ends from here on, it may have sent the increments already.
        outcome.await.unwrap_or_else(|_| Err(ClientError::from_code(ErrorCode::Unknown, gone(), increments)))
    }
}
