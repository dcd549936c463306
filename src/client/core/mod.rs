//! The client's logic without I/O (sans-IO): it assigns sequence numbers, routes requests, retries them and judges the
//! answers. Its caller reports what happened ([`Client::step`]) and carries out what is to be done
//! ([`Client::take_output`]). The blocking client, the tokio client and the simulator are such callers.
//!
//! ```text
//!  submit ─► unnumbered ─── gets a session and a number ───► in flight ─── answer ───► done
//!    │                                                         ▲  │
//!    └── reads, and requests that have a number ──► ready ─────┘  │
//!                                                     ▲           │ at once, if the connection broke or no answer came
//!                                                     └───────────┘ after a back-off, if it was refused temporarily
//! ```
//!
//! | file | what it decides |
//! |---|---|
//! | `verdict` | what an answer means for a request that was sent several times: a table |
//! | `numbers` | which sequence numbers of a session are in use, and up to which all are answered |
//! | `sessions` | in which session a write gets its number, and when to open the next one |
//! | `waiting` | which operations wait for a lost shard or a quota, and how often they are retried |
//! | `places` | which request is accepted, and which has to let others pass |
//! | `patience` | whether a write that was refused for memory or disk space is retried |
//! | `links` | which servers to connect to, on which connection to send a request, and when to replace one |
//! | `advertised` | whether the addresses that a server advertises may be used |
//! | `hedging` | when to send a hedged request |
//! | `pacing` | how many large batches are in flight |
//! | `operation` | how an operation is sent, and how long to wait for its answer |
//! | `flow` | when to send; timers; broken connections |
//! | `answers` | what to do with replies |
//! | `recycling` | which memory of an operation is reused |
//! | `periods` | whether to retry a request for a period that has not begun |
//! | `rejection` | when a wrong token or certificate ends operations before their deadline; when to reload credentials |
//! | `cluster` | how to ask about the cluster as a whole, and to change it |
//! | `inputs`, `outcome` | which operations are valid; otherwise these are the types of operations, events and results |
//!
//! **Sequence numbers.** An increment that counts exactly once gets the next sequence number of the client's session
//! when it is first sent, and keeps it while any attempt may be applied: each retry has the same number and the same
//! content. No number is ever used for a second request.
//!
//! **Sessions.** The first increment opens a session. The client replaces it by a new one after a minute, when a server
//! says that it has expired, and when outcomes pile up behind a request that waits for a fault or ended unknown.
//! The client never acknowledges an unknown request, so that servers keep its outcome for a later `resolve`. An old
//! session is closed once all of its requests are answered. Servers have a limited number of slots for sessions, and
//! evict the oldest when they run out. So a session that was idle for long is used again only if no new one can be
//! opened.
//!
//! **Every operation ends** exactly once, at its deadline at the latest. Everything is bounded: the operations in
//! flight and their bytes, the connections, the bytes that wait to be sent on each, the attempts of a request, and what
//! a server can make the client store. If too many operations are in flight, [`Client::submit`] returns
//! [`SubmitError::Full`] (backpressure); the caller waits for an answer and tries again.
//!
//! **Deterministic.** The same inputs in the same order give the same outputs: time and the seed of all jitter are
//! inputs.

pub(super) mod advertised;
mod answers;
mod any_op;
mod cluster;
mod flow;
mod hashers;
mod hedging;
mod inputs;
mod links;
mod numbers;
mod operation;
mod outcome;
mod pacing;
mod patience;
mod periods;
mod places;
mod recycling;
mod rejection;
mod sessions;
mod verdict;
mod waiting;

#[cfg(test)]
mod tests;

pub use super::options::Config;
use super::options::Options;
use super::request_id::RequestId;
use super::{BELONGS_TO_PARENT, ClientError};
pub use any_op::{AnyOp, Operation, Rejected};
pub use cluster::{ClusterAnswer, ClusterOp};
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{Micros, OpeningId, Sequence, SessionId, ShardId};
use dkc_types::namespace::Scope;
use dkc_types::prng::Prng;
use dkc_types::ring_map::{Id, RingMap};
use dkc_types::session::Credentials;
use hedging::HedgePolicy;
pub use inputs::{Delivery, Event, Op};
use links::Links;
use numbers::{NumberState, SequenceNumbers};
use operation::{Pending, Request, Stage};
pub use outcome::{Answer, Named};
use pacing::Pacer;
pub use patience::Patience;
pub use places::{Places, Taken};
use recycling::Recycler;
use sessions::CurrentSessions;
#[doc(hidden)]
pub use sessions::SessionSizes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, OnceLock};
use waiting::{LaneKind, Waiting};

/// Characters kept of the reason why a connection ended.
const REASON_CHARACTERS_MAX: usize = 300;
/// Endpoints that an error names, each with its reason.
const REASONS_MAX: usize = 8;
pub(super) const NO_ROOM: &str = "timed out: the request was not sent, because too many others were in flight";

/// Identifies an operation. Never reused in a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpId(pub u64);

impl Id for OpId {
    fn number(self) -> u64 {
        self.0
    }

    fn of_number(number: u64) -> OpId {
        OpId(number)
    }
}

/// Identifies a connection. Never reused in a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

/// Identifies a session within a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SessionKey(u64);

/// The sequence number of a request, and its session.
#[derive(Clone, Copy, Debug)]
struct SessionNumber {
    key: SessionKey,
    sequence: Sequence,
}

/// A session to close.
#[derive(Clone, Copy, Debug)]
struct Closing {
    credentials: Credentials,
    /// Its last sequence number.
    progress: Sequence,
}

/// What the caller has to do. The bytes to send are in [`Client::unsent`], for each connection.
#[derive(Debug, Default)]
pub struct Output {
    /// Connections to establish.
    pub dials: Vec<(LinkId, Arc<str>)>,
    /// Connections to close. Report no more events of them.
    pub closes: Vec<LinkId>,
    /// Operations that have ended.
    pub done: Vec<(OpId, Result<Answer, ClientError>)>,
    /// When to call [`Client::step`] at the latest, with [`Event::Tick`] if nothing else has happened.
    pub deadline: Option<Micros>,
}

/// Why an operation was not accepted.
#[derive(Debug)]
pub enum SubmitError {
    /// Too much is in flight. The operation is handed back: resubmit it after another one has ended.
    Full(Op),
    /// The operation is invalid, or its deadline has passed.
    Refused(ClientError),
}

/// A client of a cluster, without I/O.
#[derive(Debug)]
pub struct Client {
    prng: Prng,
    /// The counters that new operations use.
    scope: Scope,
    links: Links,
    hedging: HedgePolicy,
    pacer: Pacer,
    waiting: Waiting,
    /// Whether waiting operations have the extra places of [`Places`]. A single caller needs backpressure instead.
    pub(super) has_extra_places: bool,
    #[doc(hidden)]
    pub session_sizes: SessionSizes,
    /// Reads of the cluster's time, after a request was refused with `NoPeriod`.
    probes: periods::Probes,
    /// In boxes, because the map has vacant slots.
    operations: RingMap<OpId, Box<Pending>>,
    recycler: Recycler,
    last_operation: u64,
    /// Estimated memory of all `operations`.
    bytes: usize,
    /// When to look at each operation again, earliest first.
    timers: BTreeSet<(Micros, OpId)>,
    ready: VecDeque<OpId>,
    /// Those that any server can answer by itself. They do not wait behind others for which there is no link yet.
    ready_local: VecDeque<OpId>,
    unnumbered: VecDeque<OpId>,
    sessions: BTreeMap<SessionKey, SequenceNumbers>,
    last_session: SessionKey,
    current: CurrentSessions,
    named: Option<SessionKey>,
    /// The operation that opens the next session.
    opening: Option<OpId>,
    /// Why the last attempt to open a session was refused.
    opening_refusal: Option<(ErrorCode, String)>,
    /// The newest session that a server has opened for this client. Ids only grow.
    newest: SessionId,
    sessions_to_close: VecDeque<Closing>,
    /// Until when increments wait for a new session.
    session_wait_until: Option<Micros>,
    output: Output,
    /// When to try to connect again. `None` while there are no operations.
    dial_at: Option<Micros>,
    /// The time of the last submit or event. `None` if no operation was left after it.
    busy_at: Option<Micros>,
    /// The first operation from this time on makes the client check its credentials file.
    reload_at: Micros,
    /// Whether that file has changed, once the latest check has ended.
    file_check: Option<Arc<OnceLock<bool>>>,
    /// Whether a link may have new bytes to send. The caller clears this before it looks at all links.
    pub(super) may_have_unsent: bool,
}

impl Client {
    /// Creates a client without connections. `seed` determines all jitter, and the ids by which servers recognize a
    /// retry, such as that of opening a named session. So each client needs a different seed.
    #[must_use]
    pub fn new(config: Config, seed: u64) -> Client {
        Client::with_options(config.into(), seed)
    }

    /// Like [`Client::new`], with all options, such as the token and the CA. Their timeout is not used: each operation
    /// has a deadline of its own.
    #[must_use]
    pub fn with_options(options: Options, seed: u64) -> Client {
        let mut prng = Prng::new(seed);
        let links = Links::new(options, Prng::new(prng.bits()));

        Client {
            prng,
            scope: Scope::default(),
            links,
            hedging: HedgePolicy::new(),
            pacer: Pacer::new(),
            waiting: Waiting::default(),
            has_extra_places: false,
            session_sizes: SessionSizes::default(),
            probes: periods::Probes::new(),
            operations: RingMap::default(),
            recycler: Recycler::default(),
            last_operation: 0,
            bytes: 0,
            timers: BTreeSet::new(),
            ready: VecDeque::new(),
            ready_local: VecDeque::new(),
            unnumbered: VecDeque::new(),
            sessions: BTreeMap::new(),
            last_session: SessionKey(0),
            current: CurrentSessions::default(),
            named: None,
            opening: None,
            opening_refusal: None,
            newest: SessionId::NONE,
            sessions_to_close: VecDeque::new(),
            session_wait_until: None,
            output: Output::default(),
            dial_at: None,
            busy_at: None,
            reload_at: Micros(0),
            file_check: None,
            may_have_unsent: false,
        }
    }

    /// Starts over in a forked process, where this client is a copy: without sessions, connections and operations,
    /// which belong to the parent. Operations that were in flight end with an error here.
    pub fn begin_anew(&mut self, seed: u64) {
        let fresh = Client { scope: self.scope, ..Client::with_options(self.options().clone(), seed) };
        let before = std::mem::replace(self, fresh);

        // Ids of operations and links are never reused.
        self.last_operation = before.last_operation;
        self.links.last_link = before.links.last_link;

        self.output.done = before.output.done;
        for (id, pending) in before.operations.into_entries().filter(|(id, _)| Some(*id) != before.opening) {
            // Without a request id: resolving it here would cancel the request of the parent.
            let error =
                ClientError::from_code(ErrorCode::Unknown, BELONGS_TO_PARENT.to_owned(), pending.increments() as u64);
            self.output.done.push((id, Err(error)));
        }
    }

    /// Selects the counters for later operations and for [`Client::shard_of`]. Initially, this is the default
    /// namespace.
    pub fn select(&mut self, scope: Scope) {
        self.scope = scope;
    }

    /// The counters that new operations use.
    #[must_use]
    pub fn scope(&self) -> Scope {
        self.scope
    }

    /// Accepts an operation. It ends at `deadline` at the latest.
    ///
    /// # Errors
    /// Too much is in flight, or the operation is invalid. It was not sent.
    pub fn submit(&mut self, now: Micros, op: Op, deadline: Micros) -> Result<OpId, SubmitError> {
        inputs::check(&op)?;

        // A numbered request that was answered before is not sent again.
        let number = match &op {
            Op::Increment { delivery, .. } => delivery.number(),
            _ => None,
        };
        if let Some(number) = number
            && self.number_state(number, &op)? == Some(NumberState::Answered)
        {
            let id = self.next_operation();
            self.output.done.push((id, Ok(Answer::Settled)));
            return Ok(id);
        }

        if deadline <= now {
            // It may have waited for room until its deadline.
            return Err(SubmitError::Refused(self.too_late(&op)));
        }
        let closing = if matches!(op, Op::Close | Op::CloseTracked { .. }) { Some(self.closing()?) } else { None };
        let bytes = operation::bytes(&op);
        if self.is_full(bytes) || !self.has_room(number, &op) {
            return Err(SubmitError::Full(op));
        }

        let lane_kind = LaneKind::of(&op).map(|(kind, _)| kind);
        let mut pending = Pending::new(Request::of(op, closing, self.next_opening()), bytes, now, deadline);
        pending.lane_kind = lane_kind;
        Ok(self.enqueue(now, pending, number))
    }

    /// Whether there is no room for an operation of this size.
    fn is_full(&self, bytes: usize) -> bool {
        let taken = self.in_flight().max(self.output.done.len());
        self.places().is_full(taken, self.waiting().requests, self.bytes + bytes)
    }

    pub(super) fn places(&self) -> Places {
        let Config { requests_max, request_bytes_max, .. } = self.options().config;
        Places::new((!self.has_extra_places).then_some(requests_max), request_bytes_max)
    }

    fn next_opening(&mut self) -> OpeningId {
        OpeningId(self.prng.bits() | 1)
    }

    /// Starts an operation that was checked.
    fn enqueue(&mut self, now: Micros, mut pending: Pending, number: Option<Sequence>) -> OpId {
        if self.reload_at <= now {
            self.check_credentials(now);
        }
        pending.scope = self.scope;
        if let Request::Resolve { keys, .. } = &mut pending.request
            && self.scope != Scope::default()
        {
            // Servers would look for them where such keys of the default namespace are. Without keys, they ask all
            // shards.
            *keys = None;
        }

        if number.is_some_and(|number| self.was_used(number)) {
            // The number was used before, by this client or an earlier holder of the session. The answer to that
            // attempt will not come here, so it stays in doubt.
            pending.history.sent();
        }
        pending.number = number.and_then(|number| self.take_number(number, pending.outcome_bytes()));
        let id = self.next_operation();

        let needs_number = pending.delivery() == Some(Delivery::ExactlyOnce);
        // A small batch does not overtake a large one.
        let is_held = pending.delivery().is_some() && (pending.is_paced() || !self.pacer.held.is_empty());
        pending.stage = if is_held {
            Stage::Held
        } else if needs_number {
            Stage::Unnumbered
        } else {
            Stage::Ready
        };

        // The request tells the server which number is the last, so no further number may be used.
        if matches!(pending.request, Request::Close { .. })
            && let Some(numbers) = self.named.and_then(|key| self.sessions.get_mut(&key))
        {
            numbers.closing = !mutant!("numbers-after-close");
        }

        self.waiting.note_start(now, &self.links, &mut pending);
        self.links.timeout_micros_min = self.links.timeout_micros_min.min(pending.deadline.0 - now.0);
        self.bytes += pending.bytes;
        self.operations.insert(id, self.recycler.boxed(pending));
        if is_held {
            self.pacer.held.push_back(id);
        } else if needs_number {
            self.unnumbered.push_back(id);
        } else {
            self.push_ready(id);
        }
        self.pump(now);

        // Most operations were just sent, which has set their timer. The others need one for their deadline.
        if self.operations.get(&id).is_some_and(|pending| !pending.has_timer) {
            self.set_timer(id, Micros(u64::MAX));
        }
        id
    }

    /// The error of an operation that reached its deadline before there was room for it.
    #[must_use]
    pub fn too_late(&self, op: &Op) -> ClientError {
        self.not_sent(op, None, NO_ROOM.to_owned())
    }

    /// The error of an operation that was not sent, with a code if it is invalid. If its number was used before, by
    /// this client or an earlier holder of the session, the outcome of that attempt is unknown.
    fn not_sent(&self, op: &Op, code: Option<ErrorCode>, text: String) -> ClientError {
        match op {
            Op::Increment { batch, delivery, .. }
                if let Some(number) = delivery.number().filter(|number| self.was_used(*number)) =>
            {
                let id = self.named.and_then(|key| self.request_id(key, number, batch.len()));
                ClientError::Unknown { increments: batch.len() as u64, reason: text, last: None, id }
            }
            _ => match code {
                Some(code) => ClientError::Refused { code, text },
                None => ClientError::Unreachable { reason: text },
            },
        }
    }

    /// The id to resolve a request with. `None` if the client has dropped its session.
    fn request_id(&self, key: SessionKey, sequence: Sequence, increments: usize) -> Option<RequestId> {
        let credentials = self.sessions.get(&key)?.credentials;
        Some(RequestId { credentials, sequence, increments: increments as u32 })
    }

    /// Handles an event.
    pub fn step(&mut self, now: Micros, event: Event) {
        match event {
            Event::Connected(link) => {
                self.follow_credentials(now);
                if let Err(error) = self.links.connected(now, link) {
                    self.fail_link(now, link, &error);
                }
            }
            Event::Disconnected(link, reason) => {
                let reason = self.links.get(link).map(|link| link.pipeline.explain_end(&reason));
                self.break_link(now, link, &reason.unwrap_or_default(), false);
            }
            Event::Received(link, count) => self.receive(now, link, count),
            Event::Sent(link, count) => {
                if let Some(link) = self.links.get_mut(link) {
                    link.note_sent(now, count);
                }
            }
            Event::Tick => self.handle_timers(now),
        }
        self.pump(now);
    }

    /// The bytes to send next on a link.
    #[must_use]
    pub fn unsent(&self, link: LinkId) -> &[u8] {
        self.links.get(link).map_or(&[], |link| link.pipeline.unsent())
    }

    /// Like [`Client::unsent`], but TLS encrypts all requests since the last call together, so they need one send. A
    /// driver that calls this must always do so: `unsent` no longer shows the link's new requests.
    pub(super) fn seal_unsent(&mut self, link: LinkId) -> &[u8] {
        self.links.get_mut(link).map_or(&[], |link| link.pipeline.seal_unsent())
    }

    /// The buffer to read a link's bytes into. Empty if the link was closed.
    pub fn space(&mut self, link: LinkId) -> &mut [u8] {
        self.links.get_mut(link).map_or(&mut [], |link| link.pipeline.space())
    }

    /// All links, including those that are being established.
    pub fn links(&self) -> impl Iterator<Item = LinkId> {
        self.links.ids()
    }

    /// Takes what the caller has to do since the last call.
    pub fn take_output(&mut self) -> Output {
        self.output.dials.append(&mut self.links.dials);
        self.output.closes.append(&mut self.links.closes);
        let timer = self.timers.first().map(|(at, _)| *at);
        let failover_at = self.busy_at.and_then(|now| self.links.failover_deadline(now));
        let deadlines =
            [timer, self.links.deadline(), self.dial_at, failover_at, self.session_wait_until, self.waiting.check_at];

        // With `flatten().min()`, the optimized code compares the payload of a `None`, which valgrind reports.
        let earliest = deadlines.map(|at| at.unwrap_or(Micros(u64::MAX))).into_iter().min();
        self.output.deadline = earliest.filter(|_| deadlines.iter().any(Option::is_some));
        std::mem::take(&mut self.output)
    }

    /// Whether the [output](Client::take_output) has more than a deadline. This is cheap, while finding the deadline
    /// takes time for each link.
    pub(super) fn has_actions(&self) -> bool {
        !(self.links.dials.is_empty() && self.links.closes.is_empty() && self.output.done.is_empty())
    }

    /// Ends every operation now, as if its deadline had passed.
    pub fn end_all(&mut self) {
        let all: Vec<OpId> = self.operations.keys().collect();
        all.into_iter().for_each(|id| self.give_up(id));
    }

    /// Ends every operation now, because the caller no longer wants to wait. The errors say what that means.
    pub fn cancel_all(&mut self) {
        let all: Vec<OpId> = self.operations.keys().collect();
        all.into_iter().for_each(|id| self.cancel(id));
    }

    /// The same for one operation. Does nothing if it has ended.
    pub fn cancel(&mut self, id: OpId) {
        let Some(cancellation) = self.operations.get(&id).map(|pending| pending.cancellation()) else { return };
        self.give_up(id);
        let Some((_, Err(error))) = self.output.done.last_mut().filter(|(done, _)| *done == id) else { return };
        match error {
            ClientError::Unreachable { reason }
            | ClientError::Unknown { reason, .. }
            | ClientError::InDoubt { reason, .. } => cancellation.clone_into(reason),
            ClientError::Refused { text, .. } | ClientError::Unavailable { text, .. } => {
                text.insert_str(0, "cancelled; the last reply was: ");
            }
            _ => {}
        }
    }

    /// Whether the client is connected to a server.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.links.is_any_up()
    }

    /// Why the client is not connected, for each endpoint. `None` if no attempt has failed yet.
    #[must_use]
    pub fn outage(&self) -> Option<String> {
        self.links.has_failed().then(|| self.links.unreachable_reason())
    }

    /// Why the oldest increment is refused for the moment. `None` if it is not.
    #[must_use]
    pub fn hindrance(&self) -> Option<ErrorCode> {
        self.operations.values().next()?.history.hindrance()
    }

    /// Whether no server was ever reached and waiting cannot help: the host names do not exist, or the peer is not a
    /// dkc server.
    #[must_use]
    pub fn is_misdirected(&self) -> bool {
        self.links.is_misdirected()
    }

    /// Reports that the host name of a link is being looked up. This has a longer timeout than to connect.
    pub fn lookup_started(&mut self, now: Micros, link: LinkId) {
        self.links.lookup_started(now, link);
    }

    /// Reports that the host name of a link was looked up. The timeout for connecting starts now.
    pub fn lookup_ended(&mut self, now: Micros, link: LinkId) {
        self.links.lookup_ended(now, link);
    }

    /// Reports how many addresses the host name of a link has. With several, the client does not wait for a silent one.
    pub(super) fn note_addresses(&mut self, now: Micros, link: LinkId, addresses: usize) {
        self.links.note_addresses(link, addresses);
        self.pump(now);
    }

    /// Reports the `ip:port` that a link has reached, before [`Event::Connected`]. Without it, the client connects to
    /// the other stores of a single server only if an endpoint is spelled as the server advertises it.
    pub fn note_remote_address(&mut self, link: LinkId, remote: String) {
        if let Some(link) = self.links.get_mut(link) {
            link.remote = Some(remote);
        }
    }

    /// Reports that the host name of a link does not exist.
    pub fn note_misdirection(&mut self, link: LinkId) {
        self.links.note_misdirection(link);
    }

    /// The endpoints that the client was created with.
    #[must_use]
    pub fn endpoints(&self) -> &[String] {
        self.options().endpoints()
    }

    /// The options that the client was created with.
    #[must_use]
    pub fn options(&self) -> &Options {
        &self.links.options
    }

    /// Reports time that the clock of [`Client::step`] does not show. Sessions have aged by it on the servers.
    pub fn note_pause(&mut self, micros: u64) {
        for numbers in self.sessions.values_mut() {
            for at in [&mut numbers.rotate_at, &mut numbers.stale_at] {
                *at = Micros(at.0.saturating_sub(micros));
            }
        }
    }

    /// Closes the client's sessions, except those with an unanswered request. Call this before dropping the client,
    /// and then send what is in [`Client::unsent`]. There is no need to wait for the reply.
    pub fn leave(&mut self, now: Micros) {
        for key in [self.current.main, self.current.side].into_iter().flatten() {
            self.retire(key);
        }
        self.close_old_sessions(now);
    }

    /// Operations that were submitted and have not ended.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.operations.len() - usize::from(self.opening.is_some())
    }

    /// Position in the shard map of the shard that owns a key; 0 until the client has the map.
    #[must_use]
    pub fn shard_of(&self, key: &[u8]) -> usize {
        self.shard_in(self.scope, key)
    }

    /// The same in any namespace.
    #[must_use]
    pub fn shard_in(&self, scope: Scope, key: &[u8]) -> usize {
        self.links.shard_of(scope.namespace, key).unwrap_or(0)
    }

    /// The cluster's shards. Empty until the client has connected to a server.
    #[must_use]
    pub fn shards(&self) -> Vec<ShardId> {
        self.links.shard_starts().map(|(shard, _)| shard).collect()
    }

    /// The same in the order of their ranges, each with its first hash. A shard that was split is replaced by those
    /// that begin within its range.
    #[must_use]
    pub fn shard_starts(&self) -> Vec<(ShardId, dkc_types::ids::KeyHash)> {
        self.links.shard_starts().collect()
    }

    /// The sequence number for the next request of the named session. `None` if none is open, or if it is being closed.
    #[must_use]
    pub fn next_number(&self) -> Option<Sequence> {
        self.sessions.get(&self.named?).filter(|numbers| !numbers.closing).map(SequenceNumbers::next)
    }

    /// Marks a request of the named session as complete, because its outcome no longer matters: its period has
    /// expired. The number is the next one, or that of a request that has failed. Any other number is ignored.
    pub fn skip_number(&mut self, number: Sequence) {
        let numbers = self.named.and_then(|key| self.sessions.get_mut(&key));
        let Some(numbers) = numbers.filter(|numbers| !numbers.closing) else { return };
        if number == numbers.next() {
            numbers.take(0);
        } else if numbers.number_state(number) != Some(NumberState::Unresolved) {
            return;
        }
        numbers.mark_answered(number);
    }

    /// Makes the shards keep the outcomes of the named session's requests after this number, even if they are complete.
    /// A run that resumes then gets the same replies. `None` ends that. Keep it to a few requests: shards have little
    /// room.
    pub fn keep_outcomes_after(&mut self, number: Option<Sequence>) {
        if let Some(numbers) = self.named.and_then(|key| self.sessions.get_mut(&key)) {
            numbers.acknowledged_max = number;
        }
    }

    fn next_operation(&mut self) -> OpId {
        self.last_operation += 1;
        OpId(self.last_operation)
    }

    /// The state of a sequence number of the named session; `None` for the next one.
    fn number_state(&self, number: Sequence, op: &Op) -> Result<Option<NumberState>, SubmitError> {
        let Some(numbers) = self.named.and_then(|key| self.sessions.get(&key)) else {
            return Err(refused(ErrorCode::BadSession, "no named session is open".to_owned()));
        };

        let number_state = numbers.number_state(number);
        let next = numbers.next();
        let (code, text) = match number_state {
            Some(NumberState::Answered) => return Ok(number_state),
            _ if numbers.closing => {
                (ErrorCode::BadSession, "the named session is being closed; open it again".to_owned())
            }
            Some(NumberState::Open) => (ErrorCode::Malformed, format!("request {number} is still in flight")),
            None if number != next => {
                (ErrorCode::Malformed, format!("number {number} is out of order; the next number is {next}"))
            }
            _ => return Ok(number_state),
        };
        Err(SubmitError::Refused(self.not_sent(op, Some(code), text)))
    }

    /// Whether an earlier request with this number may have been applied.
    fn was_used(&self, number: Sequence) -> bool {
        let numbers = self.named.and_then(|key| self.sessions.get(&key));
        let is_in_doubt = |number_state| matches!(number_state, Some(NumberState::Open | NumberState::Unresolved));
        numbers.is_some_and(|numbers| number <= numbers.reached || is_in_doubt(numbers.number_state(number)))
    }

    /// Whether the window of the named session has room for a request.
    fn has_room(&self, number: Option<Sequence>, op: &Op) -> bool {
        let numbers = self.named.and_then(|key| self.sessions.get(&key));
        match (number, numbers, op) {
            (Some(number), Some(numbers), Op::Increment { batch, want_values, .. }) => {
                numbers.number_state(number).is_some()
                    || numbers.has_room(operation::outcome_bytes(batch, *want_values))
            }
            _ => true,
        }
    }

    fn take_number(&mut self, number: Sequence, outcome_bytes: usize) -> Option<SessionNumber> {
        let key = self.named?;
        let numbers = self.sessions.get_mut(&key)?;
        if numbers.number_state(number).is_some() {
            numbers.reuse(number);
        } else {
            numbers.take(outcome_bytes);
        }
        Some(SessionNumber { key, sequence: number })
    }

    /// The named session and its last sequence number, if all of its requests are answered.
    fn closing(&self) -> Result<Closing, SubmitError> {
        let Some(numbers) = self.named.and_then(|key| self.sessions.get(&key)) else {
            return Err(refused(ErrorCode::BadSession, "no named session is open".to_owned()));
        };

        let answered = numbers.acked_up_to();
        if numbers.next() != answered.next() {
            let text = format!("request {} has no reply, so the session cannot be closed yet", answered.next());
            return Err(refused(ErrorCode::Malformed, text));
        }

        // An earlier holder's later requests may have been applied. After a close, the next session would repeat them.
        if answered < numbers.reached && !mutant!("closed-short-of-former-holder") {
            let reached = numbers.reached;
            let text = format!(
                "an earlier run sent requests up to {reached}, with replies up to {answered}; resend the others"
            );
            return Err(refused(ErrorCode::Malformed, text));
        }
        Ok(Closing { credentials: numbers.credentials, progress: answered })
    }
}

fn refused(code: ErrorCode, text: String) -> SubmitError {
    SubmitError::Refused(ClientError::Refused { code, text })
}
