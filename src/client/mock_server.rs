//! A mock server inside the test's process, for examples and tests of clients. It has real sockets, frames and
//! deduplication tables, keeps the counts in a plain map, and stores nothing on disk. It can break connections while a
//! request is in flight, before or after applying it, and delay answers.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "a server of threads and sockets")]

use crate::cluster::codec::Encode;
use crate::cluster::state::{ClusterCommand, ClusterState, NodeRecord};
use crate::counters::simple::updated;
use crate::sessions::registry::{Registered, SessionRegistry};
use crate::sessions::window::{Attachment, Decision, DedupTable, IncrementResults, RequestOutcome};
use crate::types::cluster::{ClusterChange, ClusterStatus, NodeDescription, NodeState, NodeStatus};
use crate::types::error::ErrorCode;
use crate::types::ids::{
    ClusterId, FormatLevel, Index, KeyHash, NameVersion, NamespaceId, NodeId, NodeNumber, SessionToken, ShardId,
    StoreId, UnixSeconds,
};
use crate::types::keys::PackedKeys;
use crate::types::limits::REQUEST_BYTES_MAX;
use crate::types::operator::{ClusterPlan, OperatorKey};
use crate::types::session::{Credentials, InputProgress, Opened, RequestSeq};
use crate::types::status::{ShardStatus, StoreStatus};
use crate::types::totals::{TopWindow, Totals};
use crate::types::update::{Bounds, Update};
use crate::wire::client::{
    AttachReply, Encoder, FinalizeReply, GetReply, IncrementReply, IncrementRequest, NamespacesRequest,
    PROTOCOL_VERSION, Part, Request, Resolution, ResolveReply, ResolvedPart, ScanReply, ScanRequest, SessionList,
    ShardRange, Status, StoreAddress, TopKReply, Welcome, decode_request,
};
use crate::wire::frame::Decoder;
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread;
use std::time::SystemTime;

const AGE_MICROS: u64 = 3_600_000_000;

/// The operator's key of mock servers.
pub const OPERATOR_KEY: OperatorKey = OperatorKey(7);
/// Replicas of each node of a mock server's cluster.
const NODE_REPLICAS: u32 = 2;

/// A mock server. Its threads end with the process.
#[derive(Debug)]
pub struct Server {
    endpoint: String,
    state: Arc<Mutex<State>>,
    hold: Arc<Hold>,
}

/// Whether answers to increments are delayed.
#[derive(Debug, Default)]
struct Hold {
    is_on: Mutex<bool>,
    changed: Condvar,
}

impl Hold {
    fn set(&self, is_on: bool) {
        *self.is_on.lock().unwrap_or_else(PoisonError::into_inner) = is_on;
        self.changed.notify_all();
    }

    fn is_on(&self) -> bool {
        *self.is_on.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait(&self) {
        let is_on = self.is_on.lock().unwrap_or_else(PoisonError::into_inner);
        drop(self.changed.wait_while(is_on, |is_on| *is_on));
    }
}

/// Keys in each piece of a scan.
const SCAN_PIECE_KEYS: usize = 3;

#[derive(Debug, Default)]
struct State {
    endpoint: String,
    /// The counters that the present request is about; otherwise those of the default namespace.
    counts: BTreeMap<Vec<u8>, i64>,
    /// The other counters, by namespace and period.
    tables: BTreeMap<(NamespaceId, u64), BTreeMap<Vec<u8>, i64>>,
    /// The time of its clock, if a test has set one.
    time: Option<UnixSeconds>,
    /// The start of the period that the present request is about.
    period: Option<UnixSeconds>,
    /// The counts when the last scan began.
    snapshot: Vec<(Vec<u8>, i64)>,
    windows: DedupTable,
    registry: SessionRegistry,
    index: u64,
    /// Break the connection at every increment request whose number is a multiple of this; 0: never.
    break_every: u64,
    increments: u64,
    /// Four nodes, `db1:7400` to `db4:7400`, and three replicas of each shard. No server runs there.
    cluster: ClusterState,
    /// Replicas that have left the node that is leaving.
    moved: u32,
    /// Refuse the increment requests after so many.
    full_after: Option<u64>,
    /// The answers to the next requests that continue a scan or finalize an upgrade.
    refusals: Vec<ErrorCode>,
}

impl Server {
    /// Starts a server on a free port of loopback.
    ///
    /// # Panics
    /// If there is none.
    #[must_use]
    pub fn start() -> Server {
        Server::start_breaking(0)
    }

    /// Starts a server that breaks the connection at every increment request whose number is a multiple of
    /// `break_every`: in turns after and before it applies the request.
    ///
    /// # Panics
    /// If there is no free port.
    #[must_use]
    pub fn start_breaking(break_every: u64) -> Server {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let endpoint = listener.local_addr().expect("bound").to_string();
        let state = State { endpoint: endpoint.clone(), break_every, cluster: new_cluster(), ..State::default() };
        let state = Arc::new(Mutex::new(state));
        let hold = Arc::new(Hold::default());
        let shared = (Arc::clone(&state), Arc::clone(&hold));
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (state, hold) = shared.clone();
                thread::spawn(move || serve(stream, &state, &hold));
            }
        });
        Server { endpoint, state, hold }
    }

    /// Delays the answers to increments while `hold` is true. The increments are applied meanwhile.
    pub fn hold_answers(&self, hold: bool) {
        self.hold.set(hold);
    }

    /// Refuses the next `count` requests that continue a scan or finalize an upgrade.
    pub fn refuse_next(&self, count: usize, code: ErrorCode) {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).refusals.resize(count, code);
    }

    /// Refuses increments as if memory was full, once it has received `requests` requests with increments. `None` frees
    /// the memory.
    pub fn fill_memory_after(&self, requests: Option<u64>) {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).full_after = requests;
    }

    /// Stops its clock at this time. Until then it has the time of the system.
    pub fn set_time(&self, time: UnixSeconds) {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).time = Some(time);
    }

    /// Its address (`host:port`).
    #[must_use]
    pub fn endpoint(&self) -> String {
        self.endpoint.clone()
    }

    /// Expires all open sessions.
    pub fn expire_sessions(&self) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let mark = crate::types::ids::SessionId(state.registry.expired_up_to().0 + state.registry.len() as u64);
        state.registry.expire(mark);
        state.windows.expire(mark);
    }
}

/// Starts a server on a free port of loopback that answers every request with an HTTP error, for clients that were given
/// a wrong port. Returns its address.
///
/// # Panics
/// If there is no free port.
#[must_use]
pub fn start_http_server() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let endpoint = listener.local_addr().expect("bound").to_string();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = stream.read(&mut [0; 100]);
            let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n");
        }
    });
    endpoint
}

/// A port of loopback that refuses connections. While this exists, no other program can listen there, because the port
/// belongs to an outgoing connection.
#[derive(Debug)]
pub struct ClosedPort {
    endpoint: String,
    _connection: (TcpListener, TcpStream),
}

impl ClosedPort {
    /// Takes a free port.
    ///
    /// # Panics
    /// If there is none.
    #[must_use]
    pub fn new() -> ClosedPort {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let stream = TcpStream::connect(listener.local_addr().expect("bound")).expect("it listens");
        ClosedPort { endpoint: stream.local_addr().expect("bound").to_string(), _connection: (listener, stream) }
    }

    /// Its address (`host:port`).
    #[must_use]
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }
}

impl Default for ClosedPort {
    fn default() -> ClosedPort {
        ClosedPort::new()
    }
}

fn serve(mut stream: TcpStream, state: &Mutex<State>, hold: &Arc<Hold>) {
    let Ok(writer) = stream.try_clone().map(|stream| Arc::new(Mutex::new(stream))) else { return };
    let mut encoder = Encoder::new();
    let mut decoder = Decoder::new(REQUEST_BYTES_MAX);
    let mut out = Vec::new();
    loop {
        let count = stream.read(decoder.space(1 << 16)).unwrap_or(0);
        if count == 0 {
            return;
        }
        decoder.filled(count);
        let (mut goes_on, mut counts) = (true, false);
        while goes_on && let Ok(Some(frame)) = decoder.next_frame() {
            let Ok(request) = decode_request(frame.kind, frame.payload) else { return };
            counts |= matches!(request, Request::Increment(_));
            let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
            goes_on = state.answer(&mut encoder, &mut out, frame.request_id, &request).is_some();
        }
        let answers = std::mem::take(&mut out);
        let write = |writer: &Mutex<TcpStream>, answers: &[u8]| {
            writer.lock().unwrap_or_else(PoisonError::into_inner).write_all(answers).is_ok()
        };
        if counts && hold.is_on() {
            let (writer, hold) = (Arc::clone(&writer), Arc::clone(hold));
            thread::spawn(move || {
                hold.wait();
                write(&writer, &answers)
            });
        } else if !write(&writer, &answers) {
            return;
        }
        // Answers from before the break were sent.
        if !goes_on {
            return;
        }
    }
}

impl State {
    /// Answers a request. `None` breaks the connection.
    fn answer(&mut self, encoder: &mut Encoder, out: &mut Vec<u8>, id: u64, request: &Request<'_>) -> Option<()> {
        let scope = request.scope();
        self.period = None;
        if scope.namespace == NamespaceId::DEFAULT {
            return self.answer_about_counts(encoder, out, id, request, Update::Add);
        }
        let Some(namespace) = self.cluster.namespaces().find(scope.namespace) else {
            refuse(encoder, out, id, ErrorCode::NoNamespace);
            return Some(());
        };
        let period = namespace.periods.map_or(0, |periods| periods.number(scope.at.unwrap_or_else(|| self.now())));
        self.period = namespace.periods.map(|periods| periods.start(period));
        let is_unbounded = matches!(request, Request::Increment(request) if request.unbounded);
        let plain = match namespace.bounds {
            bounds if bounds == Bounds::NONE || is_unbounded => Update::Add,
            bounds => Update::AddWithin(bounds),
        };
        let key = (scope.namespace, period);
        let table = self.tables.remove(&key).unwrap_or_default();
        let default = std::mem::replace(&mut self.counts, table);
        let answered = self.answer_about_counts(encoder, out, id, request, plain);
        self.tables.insert(key, std::mem::replace(&mut self.counts, default));
        answered
    }

    fn now(&self) -> UnixSeconds {
        self.time.unwrap_or_else(unix_time)
    }

    /// Answers a request about `counts`. `plain` is what an increment without bounds does.
    fn answer_about_counts(
        &mut self,
        encoder: &mut Encoder,
        out: &mut Vec<u8>,
        id: u64,
        request: &Request<'_>,
        plain: Update,
    ) -> Option<()> {
        self.index += 1;
        let part = Part { shard: ShardId(1), applied_index: Index(self.index), ..Part::default() };
        if matches!(request, Request::Scan { request: ScanRequest { piece: 1.., .. }, .. } | Request::Finalize { .. })
            && let Some(code) = self.refusals.pop()
        {
            refuse(encoder, out, id, code);
            return Some(());
        }
        match request {
            Request::Hello(_) => encoder.welcome(out, id, &self.welcome()),
            Request::Increment(request) => {
                self.increments += 1;
                let (number, every) = (self.increments, self.break_every.max(1));
                let breaks = self.break_every > 0 && number.is_multiple_of(every);
                if breaks && (number / every).is_multiple_of(2) {
                    return None;
                }
                if self.full_after.is_some_and(|requests| number > requests) {
                    refuse(encoder, out, id, ErrorCode::MemoryFull);
                    return Some(());
                }
                let update = if request.update == Update::Add { plain } else { request.update };
                match self.increment(request, update, part) {
                    _ if breaks => return None,
                    Ok(reply) => encoder.increment_reply(out, id, &reply),
                    Err(code) => encoder.error(out, id, code, code.advice()),
                }
            }
            Request::Get(request) => {
                let counts = request.keys.iter().map(|key| self.counts.get(key).copied());
                let (period, time) = (self.period, self.period.map(|_| self.now()));
                encoder.get_reply(out, id, &GetReply { period, time, ..found(&counts.collect::<Vec<_>>(), part) });
            }
            Request::TopK { k, .. } => encoder.top_k_reply(out, id, &self.top(*k as usize, part)),
            // As if all counts had risen from 0 within the window.
            Request::TopRecent { k, .. } => {
                let mut reply = self.top(*k as usize, part);
                reply.window = Some(TopWindow { errors: vec![0; reply.counts.len()], ..TopWindow::default() });
                encoder.top_k_reply(out, id, &reply);
            }
            Request::Scan { request: scan, .. } => encoder.scan_reply(out, id, &self.scan(scan, part)),
            Request::Finalize { .. } => {
                let reply = FinalizeReply { level: FormatLevel::NEWEST, is_raised: true, nodes: Vec::new() };
                encoder.finalize_reply(out, id, &reply);
            }
            Request::ClusterStatus
            | Request::ChangeCluster { .. }
            | Request::PlanCluster { .. }
            | Request::JoinCluster { .. } => self.answer_about_cluster(encoder, out, id, request),
            Request::Namespaces(request) => self.answer_about_namespaces(encoder, out, id, request),
            Request::Status => encoder.status_reply(out, id, &self.status()),
            Request::OpenSession { named, tracks_input } => {
                let registered = match *named {
                    Some((name, opening)) => self.registry.open_named(name, opening, *tracks_input),
                    None => self.registry.open(),
                };
                let age_micros_max = AGE_MICROS;
                let opened = match registered {
                    Registered::Opened { session, epoch, progress, resumed, input } => {
                        let credentials = Credentials { session, epoch, token: SessionToken(1) };
                        Opened { credentials, age_micros_max, progress, resumed, input }
                    }
                    Registered::Complete { progress, digest } => {
                        let input = Some(InputProgress { digest, is_complete: true });
                        Opened { credentials: Credentials::default(), age_micros_max, progress, resumed: false, input }
                    }
                    other => {
                        refuse(encoder, out, id, code_of(other));
                        return Some(());
                    }
                };
                encoder.open_session_reply(out, id, &opened);
            }
            Request::AttachSession(Credentials { session, epoch, .. }) => match self.windows.attach(*session, *epoch) {
                Ok(Attachment { floor, reached, digest, fenced }) => {
                    let reply = AttachReply { parts: vec![part], floor, reached, input_digest: digest, fenced };
                    encoder.attach_session_reply(out, id, &reply);
                }
                Err(code) => refuse(encoder, out, id, code),
            },
            Request::CloseSession { credentials, progress, input } => {
                match self.registry.close_and_free_slot(credentials.session, credentials.epoch, *progress, *input) {
                    Registered::Closed => encoder.close_session_reply(out, id),
                    other => refuse(encoder, out, id, code_of(other)),
                }
            }
            Request::ForgetSession { name, version } => match self.registry.forget(name, *version) {
                Registered::NameVersion(version) => encoder.forget_session_reply(out, id, true, version),
                Registered::Forgotten { was_known } => {
                    encoder.forget_session_reply(out, id, was_known, NameVersion::default());
                }
                other => refuse(encoder, out, id, code_of(other)),
            },
            Request::ListSessions { after, limit } => {
                let (names, last) = self.registry.names_after(after, *limit as usize);
                let (open, open_max) = (self.registry.len() as u64, u64::MAX);
                encoder.list_sessions_reply(out, id, &SessionList { names, last, open, open_max });
            }
            Request::Resolve { stamp, .. } => {
                let stamp = request_seq(stamp);
                match self.windows.resolve(&stamp, Index(self.index)) {
                    Ok(()) => encoder.resolve_reply(out, id, &self.fate(&stamp)),
                    Err(code) => refuse(encoder, out, id, code),
                }
            }
        }
        Some(())
    }

    fn increment(
        &mut self,
        request: &IncrementRequest<'_>,
        update: Update,
        part: Part,
    ) -> Result<IncrementReply, ErrorCode> {
        let count = request.keys.len();
        let stamp = request.stamp.as_ref().map(request_seq);
        let mut reply =
            IncrementReply { parts: vec![Part { keys: count as u32, ..part }], ..IncrementReply::default() };
        if let Some(stamp) = &stamp {
            match self.windows.decide(stamp, request.digest(), Index(self.index), 0, count as u32) {
                Decision::Refuse(code) => return Err(code),
                Decision::Apply => {}
                Decision::Repeat => {
                    let applied = self.windows.applied(stamp.session, stamp.sequence);
                    let (overflowed, values) = applied.map(|applied| applied.answer_to(None)).unwrap_or_default();
                    reply.values = values;
                    return Ok(with_refusals(reply, update, &overflowed));
                }
            }
        }
        let mut overflowed = Vec::new();
        for (position, (key, delta)) in request.keys.iter().zip(request.deltas()).enumerate() {
            let (after, outcome) = updated(update, self.counts.get(key).copied(), delta);
            match after {
                Some(after) => _ = self.counts.insert(key.to_vec(), after),
                None => _ = self.counts.remove(key),
            }
            overflowed.extend(outcome.is_refused().then_some(position as u32));
            reply.values.push(outcome.value());
        }
        if !request.want_values {
            reply.values.clear();
        }
        if let Some(stamp) = stamp {
            let (overflowed, values) = (overflowed.clone().into(), reply.values.clone().into());
            self.windows.record(
                stamp.session,
                stamp.sequence,
                IncrementResults { positions: None, overflowed, values, limit: None },
            );
        }
        Ok(with_refusals(reply, update, &overflowed))
    }

    fn top(&self, k: usize, part: Part) -> TopKReply {
        let mut all: Vec<(&Vec<u8>, i64)> = self.counts.iter().map(|(key, count)| (key, *count)).collect();
        all.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(b.0)));
        all.truncate(k);
        let mut keys = PackedKeys::default();
        all.iter().for_each(|(key, _)| keys.push(key));
        let parts = vec![Part { keys: all.len() as u32, ..part }];
        let sum = self.counts.values().map(|count| i128::from(*count)).sum();
        let totals = Some(Totals { keys: self.counts.len() as u64, sum });
        let counts = all.iter().map(|(_, count)| *count).collect();
        TopKReply { parts, keys, counts, age_micros: 0, totals, window: None, period: self.period }
    }

    /// A piece of a scan. There is one scan at a time.
    fn scan(&mut self, scan: &ScanRequest, part: Part) -> ScanReply {
        if scan.piece == 0 {
            self.snapshot = self.counts.iter().map(|(key, count)| (key.clone(), *count)).collect();
        }
        let rest = self.snapshot.iter().skip(scan.piece as usize * SCAN_PIECE_KEYS);
        let mut reply = ScanReply { shard: scan.shard, applied_index: part.applied_index, ..ScanReply::default() };
        for (key, count) in rest.clone().take(SCAN_PIECE_KEYS) {
            reply.keys.push(key);
            reply.counts.push(*count);
        }
        reply.keys_total = self.snapshot.len() as u64;
        reply.last = rest.count() <= SCAN_PIECE_KEYS;
        reply
    }

    fn status(&self) -> Status {
        let shard = |shard, keys| ShardStatus { shard, keys, ..ShardStatus::default() };
        let shards = vec![shard(ShardId::META, 0), shard(ShardId(1), self.counts.len() as u64)];
        Status { node: NodeId(1), stores: vec![StoreStatus { shards, ..StoreStatus::default() }], ..Status::default() }
    }

    fn answer_about_cluster(&mut self, encoder: &mut Encoder, out: &mut Vec<u8>, id: u64, request: &Request<'_>) {
        match request {
            Request::ClusterStatus => encoder.cluster_status_reply(out, id, &self.cluster_status()),
            Request::ChangeCluster { key, .. } if *key != OPERATOR_KEY => {
                encoder.error(out, id, ErrorCode::Refused, "the operator's key is wrong");
            }
            Request::ChangeCluster { change, .. } => {
                match self.cluster.apply(&ClusterCommand::Change(change.clone())) {
                    Ok(node) => encoder.change_cluster_reply(out, id, node),
                    Err(error) => encoder.error(out, id, ErrorCode::Refused, &error.to_string()),
                }
            }
            Request::PlanCluster { leaving, joining } => {
                let replicas = NODE_REPLICAS * (leaving.len() + joining.len()) as u32;
                let (bytes, busiest_bytes) = (u64::from(replicas) << 30, u64::from(NODE_REPLICAS) << 30);
                let plan = ClusterPlan { replicas, bytes, busiest_bytes, problems: Vec::new() };
                encoder.plan_cluster_reply(out, id, &plan);
            }
            Request::JoinCluster { invitation, description } => {
                let (invitation, replaces) = (invitation.number, invitation.replaces);
                let change = ClusterChange::Join { invitation, replaces, description: description.clone() };
                match self.cluster.apply(&ClusterCommand::Change(change)) {
                    Ok(node) => encoder.join_cluster_reply(out, id, node, &self.cluster.encode()),
                    Err(error) => encoder.error(out, id, ErrorCode::Refused, &error.to_string()),
                }
            }
            _ => unreachable!("the others are answered elsewhere"),
        }
    }

    fn answer_about_namespaces(
        &mut self,
        encoder: &mut Encoder,
        out: &mut Vec<u8>,
        id: u64,
        request: &NamespacesRequest,
    ) {
        let (change, emptied) = match request.clone() {
            NamespacesRequest::List => (None, None),
            NamespacesRequest::Create(namespace) => (Some(ClusterChange::CreateNamespace(namespace)), None),
            NamespacesRequest::Clear { id, after } => (Some(ClusterChange::ClearNamespace { id, after }), Some(id)),
            NamespacesRequest::Drop(id) => (Some(ClusterChange::DropNamespace(id)), Some(id)),
            NamespacesRequest::DropPlain(id) => (Some(ClusterChange::DropPlainNamespace(id)), Some(id)),
            NamespacesRequest::Set { id, change, nonce } => {
                (Some(ClusterChange::SetNamespace { id, change, nonce }), None)
            }
        };
        let changed = change.map(|change| self.cluster.apply(&ClusterCommand::Change(change)));
        if let Some(Err(error)) = changed {
            return encoder.error(out, id, ErrorCode::Refused, &error.to_string());
        }
        self.tables.retain(|(namespace, _), _| Some(*namespace) != emptied);
        if let Some(revision) = self.cluster.namespaces().unsettled() {
            let settle = ClusterCommand::Change(ClusterChange::SettleNamespaces(revision));
            self.cluster.apply(&settle).expect("only format level 4 has unsettled changes");
        }
        encoder.namespaces_reply(out, id, self.cluster.namespaces().all());
    }

    /// With each question another replica has left a node that is leaving. Without replicas, the node is removed.
    fn cluster_status(&mut self) -> ClusterStatus {
        let leaving = self.cluster.nodes().find(|(_, node)| node.state == NodeState::Leaving);
        if let Some((number, _)) = leaving {
            self.moved += 1;
            if self.moved == NODE_REPLICAS {
                self.moved = 0;
                let after = self.cluster.revision();
                self.cluster
                    .apply(&ClusterCommand::Remove(number, after))
                    .expect("it is leaving, and nothing is placed");
            }
        }
        let node = |(number, node): (NodeNumber, &NodeRecord)| {
            let pending = if node.state == NodeState::Leaving { NODE_REPLICAS - self.moved } else { 0 };
            NodeStatus {
                number,
                description: node.description.clone(),
                state: node.state,
                drained_micros: node.drain_micros,
                replicas: if node.state == NodeState::Active { NODE_REPLICAS } else { pending },
                pending_replicas: pending,
                pending_bytes: u64::from(pending) << 30,
                ..NodeStatus::default()
            }
        };
        ClusterStatus {
            revision: self.cluster.revision(),
            settings: *self.cluster.settings(),
            nodes: self.cluster.nodes().map(node).collect(),
            shards: NODE_REPLICAS,
            ..ClusterStatus::default()
        }
    }

    fn fate(&self, stamp: &RequestSeq) -> ResolveReply {
        let part = ResolvedPart { shard: ShardId(1), ..ResolvedPart::default() };
        let part = match self.windows.fate(stamp.session, stamp.sequence) {
            RequestOutcome::Applied { index, first_position, increments, overflowed } => {
                let (resolution, applied_index) = (Resolution::Applied, index);
                ResolvedPart { resolution, applied_index, first_position, increments, overflowed, ..part }
            }
            RequestOutcome::Fenced(applied_index) => {
                ResolvedPart { resolution: Resolution::Fenced, applied_index, ..part }
            }
            RequestOutcome::Forgotten => part,
        };
        ResolveReply { parts: vec![part] }
    }

    fn welcome(&self) -> Welcome {
        let (node, store) = (NodeId(1), StoreId(0));
        Welcome {
            protocol: PROTOCOL_VERSION,
            server_version: "mock".to_owned(),
            cluster_id: ClusterId(1),
            node,
            routing_seed: 0,
            map_epoch: 1,
            stores: vec![StoreAddress { node, store, address: self.endpoint.clone() }],
            shards: vec![ShardRange { start: KeyHash(0), shard: ShardId(1), node, store }],
        }
    }
}

fn new_cluster() -> ClusterState {
    let description = |node: u64| NodeDescription {
        node: NodeId(node),
        stores: 1,
        clients: format!("db{node}:7400"),
        memory_bytes_max: 16 << 30,
        ..NodeDescription::default()
    };
    let mut state = ClusterState::default();
    state.apply(&ClusterCommand::Found((1..=4).map(description).collect(), 3)).expect("there are no nodes yet");
    state.raise_level(FormatLevel::NEWEST);
    state
}

fn found(counts: &[Option<i64>], part: Part) -> GetReply {
    GetReply {
        parts: vec![Part { keys: counts.len() as u32, ..part }],
        order: Vec::new(),
        found: counts.iter().map(|count| u8::from(count.is_some())).collect(),
        counts: counts.iter().map(|count| count.unwrap_or(0)).collect(),
        ..GetReply::default()
    }
}

fn unix_time() -> UnixSeconds {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    UnixSeconds(since.map_or(0, |since| since.as_secs()))
}

fn refuse(encoder: &mut Encoder, out: &mut Vec<u8>, id: u64, code: ErrorCode) {
    encoder.error(out, id, code, code.advice());
}

fn with_refusals(mut reply: IncrementReply, update: Update, refused: &[u32]) -> IncrementReply {
    let code = match update {
        Update::Add => ErrorCode::Overflow,
        Update::Delete => ErrorCode::NoKey,
        _ => ErrorCode::OutOfBounds,
    };
    if !refused.is_empty() {
        reply.outcomes = vec![ErrorCode::Ok as u8; reply.parts[0].keys as usize];
        refused.iter().for_each(|&position| reply.outcomes[position as usize] = code as u8);
    }
    reply
}

fn request_seq(stamp: &crate::wire::client::SessionStamp) -> RequestSeq {
    let (session, epoch) = (stamp.credentials.session, stamp.credentials.epoch);
    RequestSeq { session, epoch, sequence: stamp.sequence, acked_up_to: stamp.acked_up_to }
}

/// The error code for a refusal of the session registry.
fn code_of(registered: Registered) -> ErrorCode {
    match registered {
        Registered::Taken | Registered::NameChanged => ErrorCode::SessionTaken,
        Registered::InputTracked => ErrorCode::Unsupported,
        _ => ErrorCode::SessionExpired,
    }
}
