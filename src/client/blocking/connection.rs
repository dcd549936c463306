//! A low-level blocking connection to one server, without a session.
//!
//! The socket is non-blocking, and one loop waits until it can be read or written, whichever comes first. Without that,
//! pipelining could deadlock: a server applies backpressure by not reading until its replies are taken. A client that
//! wrote all its requests before reading would then wait forever, once the socket buffers are full.
//!
//! Each call is bounded by the connection's timeout. After a failure the connection stays failed, but replies that
//! arrived before can still be received.

use super::dial::dial;
use super::fork_safe::ForkSafe;
use crate::batch::Batch;
use crate::core::advertised::Advertised;
use crate::pipeline::{Expected, Pipeline};
use crate::process::Process;
use crate::{ClientError, Options, TIMEOUT_MAX, TOO_LATE, Transport, batch_of, check_top_k, pack, unexpected_reply};
use dkc_types::cluster::ClusterStatus;
use dkc_types::consistency::ReadConsistency;
use dkc_types::disk_io::DiskIo;
use dkc_types::error::ErrorCode;
use dkc_types::ids::NodeId;
use dkc_types::keys::PackedKeys;
use dkc_types::limits::CONNECTION_REQUESTS_MAX;
#[cfg(doc)]
use dkc_types::limits::TOP_KEYS_MAX;
use dkc_types::user::Right;
use dkc_wire::calls::admission::{Admit, Admitted};
use dkc_wire::calls::quotas::{QuotaUseList, ReadQuotaUse};
use dkc_wire::calls::{Control, Payload as _};
use dkc_wire::client::{FinalizeReply, IncrementReply, PROTOCOL_VERSION, Reply, Status, TopKReply, Welcome};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// When its queued requests have this many bytes, a client sends them without being told to.
const CLIENT_FLUSH_BYTES: usize = 256 << 10;

/// A connection to one server. It never retries: applications should use [`Client`](super::Client).
#[derive(Debug)]
pub struct Connection {
    process: Process,
    stream: ForkSafe<TcpStream>,
    endpoint: String,
    timeout: Duration,
    pipeline: Pipeline,
    welcome: Welcome,
    failure: Option<ClientError>,
    /// Why writing to the socket failed. It is still read to the end: it may have replies, and perhaps the reason.
    send_failure: Option<String>,
}

impl Connection {
    /// Connects to the first of `endpoints` (`host:port`) that accepts the client. All attempts together take at most
    /// `timeout`, DNS lookups included. `timeout` also bounds each later call.
    ///
    /// # Errors
    /// [`ClientError::Unreachable`] names each endpoint with its error. Other errors are from the last server that
    /// replied.
    pub fn connect(endpoints: &[String], timeout: Duration) -> Result<Connection, ClientError> {
        Connection::open(&Options::new(endpoints).timeout(timeout))
    }

    /// Like [`Connection::connect`], with any options.
    ///
    /// # Errors
    /// As for [`Connection::connect`].
    pub fn open(options: &Options) -> Result<Connection, ClientError> {
        let options = &mut options.clone();
        options.reload_credentials();
        let endpoints = options.endpoints();
        let deadline = Instant::now() + options.timeout;
        let mut reasons = Vec::new();
        let mut answer = None;
        for (attempt, endpoint) in endpoints.iter().enumerate() {
            // An equal share of what is left, so that one silent endpoint leaves time for the others.
            let left = deadline.saturating_duration_since(Instant::now());
            let share = left / (endpoints.len() - attempt) as u32;
            match Connection::greet(options, endpoint, Instant::now() + share) {
                Ok(connection) => return Ok(connection),
                Err(ClientError::Unreachable { reason }) => reasons.push(reason),
                Err(error) => answer = Some(error),
            }
        }

        if reasons.is_empty() {
            reasons.push("no endpoint is given".to_owned());
        }
        let reason = format!("cannot reach a server: {}", reasons.join("; "));
        Err(answer.unwrap_or(ClientError::Unreachable { reason }))
    }

    fn greet(options: &Options, endpoint: &str, deadline: Instant) -> Result<Connection, ClientError> {
        let stream = ForkSafe::new(dial(endpoint, deadline)?);
        let mut connection = Connection {
            process: Process::current(),
            stream,
            endpoint: endpoint.to_owned(),
            timeout: options.timeout,
            pipeline: Pipeline::new(Transport::new(options)?),
            welcome: Welcome::default(),
            failure: None,
            send_failure: None,
        };

        let request_id = connection.pipeline.hello(options, options.cluster);
        match connection.receive_until(Some(request_id), deadline)?.1 {
            Reply::Welcome(welcome) if welcome.protocol == PROTOCOL_VERSION => {
                connection.welcome = welcome;
                Ok(connection)
            }
            Reply::Error { code, text } => Err(ClientError::from_code(code, format!("{endpoint}: {text}"), 0)),
            _ => Err(ClientError::Protocol { reason: format!("{endpoint} chose a protocol that was not offered") }),
        }
    }

    /// What the server said about itself and the cluster.
    #[must_use]
    pub fn welcome(&self) -> &Welcome {
        &self.welcome
    }

    /// The endpoint that is connected.
    #[must_use]
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// The addresses for further connections: those of all stores, in the order of the welcome. If a single server
    /// advertises an address other than the one at which it was reached, it may be a copy; then this is only the
    /// endpoint. To find that out takes `timeout` at most.
    #[must_use]
    pub fn store_addresses(&self, timeout: Duration) -> Vec<String> {
        let given = vec![self.endpoint.clone()];
        let stores: Vec<String> = self.welcome.stores.iter().map(|store| store.address.clone()).collect();
        let deadline = Instant::now() + timeout.min(TIMEOUT_MAX);
        let remote_of = |stream: &TcpStream| stream.peer_addr().ok().map(|remote| remote.to_string());
        let reach = |address: &String| remote_of(&dial(address, deadline).ok()?);

        match Advertised::judge(&self.welcome, &given, remote_of(&self.stream).as_deref()) {
            Advertised::Trusted => stores,
            alias @ Advertised::OnlyAt(_) if stores.iter().all(|store| alias.allows(reach(store).as_deref())) => stores,
            Advertised::OnlyAt(_) | Advertised::Ignored => given,
        }
    }

    /// Sets the timeout of later calls.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout.min(TIMEOUT_MAX);
    }

    /// Hands the socket and its buffers to a program that has an event loop of its own, such as a load generator.
    #[must_use]
    pub fn into_parts(self) -> (TcpStream, Transport) {
        (self.stream.into_inner(), self.pipeline.into_transport())
    }

    /// Adds deltas to counts, in order, and returns the new counts. Each increment succeeds or fails by itself: see
    /// [`IncrementReply::outcome`]. The request is sent at most once.
    ///
    /// # Errors
    /// [`ClientError::Refused`] and [`ClientError::Unavailable`]: nothing was applied. [`ClientError::Unknown`]: they
    /// may have been applied.
    pub fn increment<K: AsRef<[u8]>>(&mut self, increments: &[(K, i64)]) -> Result<IncrementReply, ClientError> {
        let batch = batch_of(increments)?;
        let request_id = self.send_increment(&batch, true)?;
        match self.receive_until(Some(request_id), self.deadline())?.1 {
            Reply::Increment(reply) => Ok(reply),
            Reply::Error { code, text } => Err(ClientError::from_code(code, text, batch.len() as u64)),
            _ => Err(unexpected_reply()),
        }
    }

    /// Reads counts; `None` for a key that does not exist.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn get<K: AsRef<[u8]>>(&mut self, keys: &[K]) -> Result<Vec<Option<i64>>, ClientError> {
        let request_id = self.send_get(&pack(keys)?)?;
        match self.receive_until(Some(request_id), self.deadline())?.1 {
            Reply::Get(reply) => Ok(reply.to_vec()),
            Reply::Error { code, text } => Err(ClientError::from_code(code, text, 0)),
            _ => Err(unexpected_reply()),
        }
    }

    /// Reads the `k` highest counts, from 1 to [`TOP_KEYS_MAX`].
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn top_k(&mut self, k: u32) -> Result<TopKReply, ClientError> {
        check_top_k(k)?;
        self.ready_to_send()?;
        let request_id = self.pipeline.top_k(k, ReadConsistency::Linearizable);
        match self.receive_until(Some(request_id), self.deadline())?.1 {
            Reply::TopK(reply) => Ok(reply),
            Reply::Error { code, text } => Err(ClientError::from_code(code, text, 0)),
            _ => Err(unexpected_reply()),
        }
    }

    /// Reads the status of the server.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn status(&mut self) -> Result<Status, ClientError> {
        self.ready_to_send()?;
        let request_id = self.pipeline.status();
        match self.receive_until(Some(request_id), self.deadline())?.1 {
            Reply::Status(status) => Ok(status),
            Reply::Error { code, text } => Err(ClientError::from_code(code, text, 0)),
            _ => Err(unexpected_reply()),
        }
    }

    /// The server's disk back end, once [`status`](Self::status) has succeeded.
    #[must_use]
    pub fn disk_io(&self) -> Option<DiskIo> {
        self.pipeline.status_extras.disk_io
    }

    /// Whether the last [`status`](Self::status) reported that the user does not have this permission. Use it to omit
    /// an optional request, whose refusal would appear in the audit log.
    #[must_use]
    pub fn lacks_permission(&self, permission: Right) -> bool {
        self.pipeline.status_extras.lacks(permission)
    }

    /// Reads the nodes of the cluster, its settings and its problems.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn cluster_status(&mut self) -> Result<ClusterStatus, ClientError> {
        self.ready_to_send()?;
        let request_id =
            self.pipeline.request(Expected::ClusterStatus, |encoder, out, id| encoder.cluster_status(out, id));
        match self.receive_until(Some(request_id), self.deadline())?.1 {
            Reply::ClusterStatus(status) => Ok(status),
            Reply::Error { code, text } => Err(ClientError::from_code(code, text, 0)),
            _ => Err(unexpected_reply()),
        }
    }

    /// Reads the use of each memory quota in the server's fullest store.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn quota_use(&mut self) -> Result<QuotaUseList, ClientError> {
        self.read_call(ReadQuotaUse)
    }

    /// Sends a call that changes nothing, and waits for its reply.
    pub(super) fn read_call<C: Control>(&mut self, call: C) -> Result<C::Reply, ClientError> {
        self.ready_to_send()?;
        let call = call.into();
        let request_id = self.pipeline.request(Expected::Call, |encoder, out, id| encoder.control(out, id, &call));
        match self.receive_until(Some(request_id), self.deadline())?.1 {
            Reply::Call(reply) => C::Reply::decode(&reply).map_err(|_| unexpected_reply()),
            Reply::Error { code, text } => Err(ClientError::from_code(code, text, 0)),
            _ => Err(unexpected_reply()),
        }
    }

    /// Asks the cluster to raise its format level to the newest that this server knows. Idempotent: repeat it until the
    /// reply says that the level is raised.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn finalize(&mut self) -> Result<FinalizeReply, ClientError> {
        self.finalize_without(&[])
    }

    /// Like [`Connection::finalize`], but does not wait for `lost` nodes that are unreachable. The cluster refuses them
    /// from then on, unless they run a version that knows the new level.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn finalize_without(&mut self, lost: &[NodeId]) -> Result<FinalizeReply, ClientError> {
        self.ready_to_send()?;
        let request_id = self.pipeline.finalize(lost);
        match self.receive_until(Some(request_id), self.deadline()).map_err(|error| in_doubt(&error))?.1 {
            Reply::Finalize(reply) => Ok(reply),
            Reply::Error { code, text } => Err(change_error(code, text)),
            _ => Err(unexpected_reply()),
        }
    }

    /// Joins the cluster as a new node. This is for servers, and idempotent. The connection must use TLS.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn admit(&mut self, request: Admit) -> Result<Admitted, ClientError> {
        self.ready_to_send()?;
        let call = request.into();
        let request_id = self.pipeline.request(Expected::Call, |encoder, out, id| encoder.control(out, id, &call));
        match self.receive_until(Some(request_id), self.deadline()).map_err(|error| in_doubt(&error))?.1 {
            Reply::Call(reply) => Admitted::decode(&reply).map_err(|_| unexpected_reply()),
            Reply::Error { code, text } => Err(change_error(code, text)),
            _ => Err(unexpected_reply()),
        }
    }

    /// Queues a batch and returns its request id. It is sent with the next [`flush`](Self::flush) or
    /// [`receive`](Self::receive) at the latest, and at most once.
    ///
    /// # Errors
    /// The batch is empty, [`CONNECTION_REQUESTS_MAX`] requests are in flight, or the connection has failed. The batch
    /// was not sent.
    pub fn send_increment(&mut self, batch: &Batch, want_values: bool) -> Result<u64, ClientError> {
        refuse_empty(batch.len())?;
        self.ready_to_send()?;
        Ok(self.pipeline.increment(batch, want_values, None))
    }

    /// Queues a read, like [`send_increment`](Self::send_increment). The keys must be within the limits of a batch.
    ///
    /// # Errors
    /// As for [`send_increment`](Self::send_increment).
    pub fn send_get(&mut self, keys: &PackedKeys) -> Result<u64, ClientError> {
        refuse_empty(keys.len())?;
        self.ready_to_send()?;
        Ok(self.pipeline.get(keys, ReadConsistency::Linearizable, 0))
    }

    /// Sends all queued requests.
    ///
    /// # Errors
    /// The connection has failed, or the server did not read the requests in time.
    pub fn flush(&mut self) -> Result<(), ClientError> {
        let deadline = self.deadline();
        while !self.pipeline.unsent().is_empty() {
            self.turn(deadline)?;
            if Instant::now() >= deadline && !self.pipeline.unsent().is_empty() {
                return Err(self.fail(unreachable(TOO_LATE)));
            }
        }
        Ok(())
    }

    /// Sends queued requests, and waits for the next reply. Returns it with the id of its request, since replies may
    /// come in another order than the requests.
    ///
    /// # Errors
    /// The connection has failed, or no reply came in time. [`ClientError::Protocol`] if no request is in flight.
    pub fn receive(&mut self) -> Result<(u64, Reply), ClientError> {
        self.receive_until(None, self.deadline())
    }

    /// Requests whose reply was not received yet, at most [`CONNECTION_REQUESTS_MAX`]. For flow control, choose a
    /// smaller maximum, and receive a reply before sending the next request once it is reached.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.pipeline.in_flight()
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    /// Two processes that read from one socket would take each other's replies.
    fn notice_fork(&mut self) {
        if !self.process.is_current() && self.failure.is_none() {
            self.fail(unreachable("the process was forked, and the connection belongs to the parent"));
        }
    }

    fn ready_to_send(&mut self) -> Result<(), ClientError> {
        self.notice_fork();
        if let Some(failure) = &self.failure {
            return Err(ClientError::Unreachable { reason: format!("the connection has failed before: {failure}") });
        }
        if self.in_flight() >= CONNECTION_REQUESTS_MAX {
            let text = format!("{CONNECTION_REQUESTS_MAX} requests are in flight; receive a reply first");
            return Err(ClientError::Refused { code: ErrorCode::Overloaded, text });
        }
        if self.pipeline.backlog_bytes() >= CLIENT_FLUSH_BYTES {
            self.flush()?;
        }
        Ok(())
    }

    /// Waits for the reply to a request, or for the next one if no request is named.
    fn receive_until(&mut self, request_id: Option<u64>, deadline: Instant) -> Result<(u64, Reply), ClientError> {
        let mut is_late = false;
        loop {
            if let Some(reply) = self.pipeline.take_reply(request_id) {
                return Ok(reply);
            }
            if is_late {
                // Other frames may have kept coming, so that waiting never timed out.
                return Err(self.fail(unreachable(TOO_LATE)));
            }
            if !self.pipeline.awaits_replies() {
                let reason = "nothing is in flight that could be received".to_owned();
                return Err(self.failure.clone().unwrap_or(ClientError::Protocol { reason }));
            }
            if let Err(error) = self.turn(deadline) {
                // The reply may have come together with the end of the connection.
                return self.pipeline.take_reply(request_id).ok_or(error);
            }
            is_late = Instant::now() >= deadline;
        }
    }

    /// Sends and reads what is possible now; if that is nothing, waits until something is.
    fn turn(&mut self, deadline: Instant) -> Result<(), ClientError> {
        self.notice_fork();
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        let sent = self.send_some();
        let read = self.read_some()?;
        if !sent && !read {
            self.wait(deadline)?;
        }
        Ok(())
    }

    /// Sends what the socket takes. Returns whether that was anything.
    fn send_some(&mut self) -> bool {
        if self.send_failure.is_some() || self.pipeline.unsent().is_empty() {
            return false;
        }
        match self.stream.write(self.pipeline.unsent()) {
            Ok(count) => {
                self.pipeline.note_sent(count);
                count > 0
            }
            Err(error) if is_transient(error.kind()) => false,
            Err(error) => {
                self.send_failure = Some(error.to_string());
                false
            }
        }
    }

    /// Reads what has arrived. Returns whether that was anything.
    fn read_some(&mut self) -> Result<bool, ClientError> {
        match self.stream.read(self.pipeline.space()) {
            Ok(0) => {
                let reason = self.send_failure.take().unwrap_or_else(|| "the server closed the connection".to_owned());
                Err(self.fail(unreachable(&self.pipeline.explain_end(&reason))))
            }
            Ok(count) => match self.pipeline.note_read(count) {
                Ok(()) => Ok(true),
                Err(error) => Err(self.fail(error)),
            },
            Err(error) if is_transient(error.kind()) => Ok(false),
            Err(error) => Err(self.fail(unreachable(&self.pipeline.explain_end(&error.to_string())))),
        }
    }

    fn wait(&mut self, deadline: Instant) -> Result<(), ClientError> {
        let mut events = PollFlags::IN;
        if self.send_failure.is_none() && !self.pipeline.unsent().is_empty() {
            events |= PollFlags::OUT;
        }
        let left = deadline.saturating_duration_since(Instant::now());
        // A timeout that the kernel cannot express is as good as none.
        let left_timespec = Timespec::try_from(left).ok();
        let mut fds = [PollFd::new(&self.stream, events)];
        match poll(&mut fds, left_timespec.as_ref()) {
            Ok(0) => Err(self.fail(unreachable(TOO_LATE))),
            Ok(_) | Err(rustix::io::Errno::INTR) => Ok(()),
            Err(error) => Err(self.fail(unreachable(&error.to_string()))),
        }
    }

    /// Marks the connection as failed. If increments are in flight, the error says that their outcome is unknown,
    /// whatever the cause.
    fn fail(&mut self, cause: ClientError) -> ClientError {
        let cause = cause.at(&self.endpoint);
        let increments = self.pipeline.unknown_increments();
        let failure = if increments > 0 {
            ClientError::Unknown { increments, reason: cause.reason().to_owned(), last: cause.code(), id: None }
        } else {
            cause
        };
        self.failure = Some(failure.clone());
        failure
    }
}

fn is_transient(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::WouldBlock | ErrorKind::Interrupted)
}

fn refuse_empty(count: usize) -> Result<(), ClientError> {
    if count > 0 {
        return Ok(());
    }
    Err(ClientError::Refused { code: ErrorCode::Malformed, text: "the batch is empty".to_owned() })
}

/// A change of the cluster that got no reply may have been applied.
fn in_doubt(failure: &ClientError) -> ClientError {
    ClientError::InDoubt { reason: failure.reason().to_owned(), last: failure.code() }
}

/// What an error reply to a change of the cluster means.
fn change_error(code: ErrorCode, text: String) -> ClientError {
    if code.is_definite() {
        ClientError::from_code(code, text, 0)
    } else {
        ClientError::InDoubt { reason: text, last: None }
    }
}

fn unreachable(reason: &str) -> ClientError {
    ClientError::Unreachable { reason: reason.to_owned() }
}

#[cfg(test)]
mod tests;
