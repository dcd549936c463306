//! Commands and replies of one connection, with a gateway that answers from a map.

mod cache;
mod commands;
mod events;
mod expiry;
mod failures;
mod leaderboards;
mod merging;
mod pipelines;
mod ranks;
mod scores;
mod scripts;
mod shedding;
mod throttle;

use std::collections::{BTreeMap, VecDeque};

use crate::facts::Statistics;
use crate::request::whole;
use crate::{Next, Node, Scratch, Session};
use dkc_counters::simple::updated;
use dkc_types::bounds::Limits;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{
    Index, Micros, NamespaceId, Sequence, SessionEpoch, SessionId, SessionToken, UnixMillis, UnixSeconds,
};
use dkc_types::keys::PackedKeys;
use dkc_types::namespace::Namespace;
use dkc_types::operation::{KeyState, Operations};
use dkc_types::ranking::TieOrder;
use dkc_types::session::{Credentials, Opened};
use dkc_types::totals::Totals;
use dkc_types::update::Update;
use dkc_types::user::{LoginError, Right, Token};
use dkc_wire::calls::AnyControl;
use dkc_wire::client::{
    Encoder, GetReply, IncrementReply, IncrementRequest, NamespacesRequest, Part, Request, ResolveReply, Status,
    TopKReply, decode_request,
};
use dkc_wire::frame::Frame;

type Table = BTreeMap<Vec<u8>, i64>;

/// The time of the cluster, until a test changes it.
const START: UnixMillis = UnixMillis(1_800_000_000_000);

/// What the node knows.
struct View {
    namespaces: Vec<Namespace>,
    is_cut_off: bool,
    has_rights: bool,
    login_namespace: Option<&'static str>,
}

impl Node for View {
    fn namespace(&self, name: &str) -> Option<&Namespace> {
        self.namespaces.iter().find(|namespace| namespace.name == name)
    }

    fn is_cut_off(&self) -> bool {
        self.is_cut_off
    }

    fn statistics(&self) -> Statistics {
        Statistics { commands: 9, connections: 2, refused: [("expire", 50)].into() }
    }

    fn requires_login(&self) -> bool {
        false
    }

    fn knows(&self, _: Token) -> bool {
        false
    }

    fn log_in(&mut self, _: Option<&[u8]>, _: Option<Token>) -> Result<(), LoginError> {
        Err(LoginError::Wrong)
    }

    fn log_out(&mut self) {}

    fn login_namespace(&self) -> Option<&str> {
        self.login_namespace
    }

    fn has_one_namespace(&self) -> bool {
        self.login_namespace.is_some()
    }

    fn may(&self, _: Right, _: Option<&str>) -> bool {
        self.has_rights
    }
}

/// A connection, and a gateway that answers its requests from a map.
struct Subject {
    session: Session,
    scratch: Scratch,
    written: Vec<u8>,
    view: View,
    counts: Table,
    deadlines: BTreeMap<Vec<u8>, UnixMillis>,
    time: UnixMillis,
    sets: BTreeMap<NamespaceId, (Namespace, Table)>,
    last_set: NamespaceId,
    /// Bytes that the session has not taken.
    unread: Vec<u8>,
    /// Frames that were not answered yet.
    requests: VecDeque<Vec<u8>>,
    /// The number of keys of each request so far that had any.
    batches: Vec<usize>,
    /// How many requests have changed something, or might have.
    writes: usize,
    /// Increments and deletes of this key fail, and the others of their request do not.
    failing_key: Option<(&'static [u8], ErrorCode)>,
    /// Whether requests with an operation that can create a key are refused.
    is_full: bool,
    now: Micros,
    is_closed: bool,
    out: Vec<u8>,
}

impl Subject {
    fn new() -> Subject {
        Subject {
            session: Session::new(7),
            scratch: Scratch::default(),
            written: Vec::new(),
            view: View { namespaces: Vec::new(), is_cut_off: false, has_rights: true, login_namespace: None },
            counts: Table::new(),
            deadlines: BTreeMap::new(),
            time: START,
            sets: BTreeMap::new(),
            last_set: NamespaceId::DEFAULT,
            unread: Vec::new(),
            requests: VecDeque::new(),
            batches: Vec::new(),
            writes: 0,
            failing_key: None,
            is_full: false,
            now: Micros(0),
            is_closed: false,
            out: Vec::new(),
        }
    }

    /// Creates a set, as another node would. This node does not learn of it.
    fn create(&mut self, namespace: Namespace) -> &mut Table {
        self.last_set.0 += 1;
        let set = (Namespace { id: self.last_set, ..namespace }, Table::new());
        &mut self.sets.entry(self.last_set).or_insert(set).1
    }

    fn set(&mut self, name: &str) -> Option<&mut Table> {
        self.sets.values_mut().find(|(namespace, _)| namespace.name == name).map(|(_, table)| table)
    }

    /// The session goes on until it waits for something.
    fn run(&mut self) {
        while !self.is_closed {
            let (taken, next) =
                self.session.next(self.now, &self.unread, &mut self.view, &mut self.scratch, &mut self.written);
            self.unread.drain(..taken);
            self.out.append(&mut self.written);
            let mut frame = Vec::new();
            match next {
                Next::Request(Frame { request_id: 0, .. }) | Next::Again => continue,
                Next::Request(Frame { kind, request_id, payload }) => {
                    frame.resize(24, 0);
                    frame[5] = kind;
                    frame[16..24].copy_from_slice(&request_id.to_le_bytes());
                    frame.extend_from_slice(payload);
                }
                Next::Increments(id, request) => {
                    let request = request.expect("the commands were checked");
                    let mut keys = PackedKeys::default();
                    request.keys.iter().for_each(|key| keys.push(key));
                    let deltas: Vec<i64> = request.deltas().collect();
                    Encoder::new().within(request.scope).increment(&mut frame, id, &keys, &deltas, true, None);
                }
                Next::Namespaces(id, request) => Encoder::new().namespaces(&mut frame, id, &request),
                Next::Bytes | Next::Answer => return,
                Next::Close => {
                    self.is_closed = true;
                    return;
                }
            }
            self.requests.push_back(frame);
        }
    }

    /// Answers the oldest request, or refuses it.
    fn answer(&mut self, refusal: Option<ErrorCode>) {
        let Some(frame) = self.requests.pop_front() else { return };
        let Frame { kind, request_id: id, payload } = whole(&frame);
        let (mut encoder, mut out) = (Encoder::new(), Vec::new());
        let request = decode_request(kind, payload).expect("a request");
        let is_read = matches!(
            request,
            Request::Get(_)
                | Request::TopK { .. }
                | Request::Call(AnyControl::ReadRows(_) | AnyControl::ReadRankings(_))
                | Request::Status
                | Request::Namespaces(NamespacesRequest::List)
        );
        self.writes += usize::from(!is_read);
        self.deadlines.retain(|key, deadline| {
            if *deadline <= self.time {
                self.counts.remove(key);
            }
            self.counts.contains_key(key)
        });
        let table = match request.scope().namespace {
            NamespaceId::DEFAULT => Some(&mut self.counts),
            id => self.sets.get_mut(&id).map(|(_, table)| table),
        };
        match (request, table) {
            _ if let Some(code) = refusal => encoder.error(&mut out, id, code, ""),
            (_, None) => encoder.error(&mut out, id, ErrorCode::NoNamespace, ""),
            (Request::Increment(request), Some(table)) => {
                self.batches.push(request.keys.len());
                encoder.increment_reply(&mut out, id, &write(table, &request, self.failing_key));
            }
            (Request::Operate(request), _)
                if self.is_full && request.operations.all().any(|(_, one)| one.creates()) =>
            {
                encoder.error(&mut out, id, ErrorCode::MemoryFull, "");
            }
            (Request::Operate(request), Some(table)) if request.scope.namespace != NamespaceId::DEFAULT => {
                self.batches.push(request.keys.len());
                let reply = operate_on_set(table, &request.operations, self.failing_key);
                return self.session.incremented(self.now, id, &reply, &mut self.out);
            }
            (Request::Operate(request), _) => {
                let reply = self.operate(&request.operations);
                return self.session.incremented(self.now, id, &reply, &mut self.out);
            }
            (Request::Get(request), Some(table)) => {
                self.batches.push(request.keys.len());
                let found: Vec<Option<i64>> = request.keys.iter().map(|key| table.get(key).copied()).collect();
                let deadlines: Vec<_> = request.keys.iter().map(|key| self.deadlines.get(key).copied()).collect();
                let reply = GetReply {
                    millis_left: deadlines.iter().map(|at| at.map_or(0, |at| at.0 - self.time.0)).collect(),
                    deadlines,
                    parts: vec![Part { keys: found.len() as u32, ..Part::default() }],
                    found: found.iter().map(|count| u8::from(count.is_some())).collect(),
                    counts: found.iter().map(|count| count.unwrap_or(0)).collect(),
                    time: (request.scope.namespace != NamespaceId::DEFAULT).then_some(UnixSeconds(self.time.0 / 1_000)),
                    ..GetReply::default()
                };
                encoder.get_reply(&mut out, id, &reply);
            }
            (Request::Call(AnyControl::ReadRows(call)), Some(table)) => {
                return self.session.rows_read(self.now, id, &ranks::read_rows(table, &call), &mut self.out);
            }
            (Request::Call(AnyControl::ReadRankings(call)), _) => {
                let list = ranks::read_rankings(&self.sets, &call);
                return self.session.rankings_read(self.now, id, &list, &mut self.out);
            }
            (Request::TopK { k, ties, .. }, Some(table)) => {
                let reply = TopKReply { expiring: self.deadlines.len() as u64, ..top(table, k, ties) };
                encoder.top_k_reply(&mut out, id, &reply);
            }
            (Request::OpenSession { .. }, _) => {
                let (session, token) = (SessionId(10), SessionToken(u128::MAX / 3));
                let credentials = Credentials { session, epoch: SessionEpoch(1), token };
                let opened =
                    Opened { credentials, age_micros_max: 1, progress: Sequence(0), resumed: false, input: None };
                encoder.open_session_reply(&mut out, id, &opened);
            }
            (Request::Resolve { .. }, _) => encoder.resolve_reply(&mut out, id, &ResolveReply::default()),
            (Request::Namespaces(request), _) => {
                match request {
                    NamespacesRequest::CreateSet(name) if self.set(&name).is_none() => {
                        self.create(Namespace { name, ..Namespace::default() });
                    }
                    NamespacesRequest::DeleteSet { id, .. } => _ = self.sets.remove(&id),
                    _ => {}
                }
                self.view.namespaces = self.sets.values().map(|(namespace, _)| namespace.clone()).collect();
                encoder.namespaces_reply(&mut out, id, &[]);
            }
            (Request::Status, _) => encoder.status_reply(&mut out, id, &Status::default()),
            (other, _) => panic!("{other:?}"),
        }
        self.session.answered(self.now, &out, &mut self.out);
    }

    fn operate(&mut self, operations: &Operations) -> IncrementReply {
        self.batches.push(operations.len());
        let mut reply = IncrementReply::default();
        for (key, operation) in operations.all() {
            if let Some((_, code)) = self.failing_key.filter(|(failing, _)| *failing == key) {
                reply.outcomes.push(code as u8);
                reply.operations.push(None);
                continue;
            }
            let stored = self.counts.remove(key).map(|count| KeyState { count, deadline: self.deadlines.remove(key) });
            // A shard may apply an operation without the time, if neither its cases nor its key need it.
            let needs_time = operation.needs_time() || stored.is_some_and(|key| key.deadline.is_some());
            let time = if needs_time { self.time } else { UnixMillis(0) };
            let (outcome, after) = operation.evaluate(stored, time, &Limits::NONE);
            self.counts.extend(after.map(|after| (key.to_vec(), after.count)));
            self.deadlines.extend(after.and_then(|after| after.deadline).map(|deadline| (key.to_vec(), deadline)));
            reply.outcomes.push(if outcome.is_refused() { ErrorCode::Overflow } else { ErrorCode::Ok } as u8);
            reply.operations.push(Some(outcome));
        }
        reply
    }

    /// Sends bytes, and answers nothing.
    fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.unread.extend_from_slice(bytes.as_ref());
        self.run();
    }

    /// Sends bytes, answers everything, and returns the replies.
    fn ask(&mut self, bytes: impl AsRef<[u8]>) -> String {
        self.send(bytes);
        while !self.requests.is_empty() {
            self.answer(None);
            self.run();
        }
        self.take()
    }

    /// The same, with the replies in one line.
    fn say(&mut self, bytes: impl AsRef<[u8]>) -> String {
        self.ask(bytes).replace("\r\n", " ")
    }

    /// The replies since the last call.
    fn take(&mut self) -> String {
        String::from_utf8(std::mem::take(&mut self.out)).expect("text")
    }
}

fn operate_on_set(table: &mut Table, operations: &Operations, failing: Option<(&[u8], ErrorCode)>) -> IncrementReply {
    let mut reply = IncrementReply::default();
    for (key, operation) in operations.all() {
        let failure = failing.filter(|(failing, _)| *failing == key);
        let outcome = failure.is_none().then(|| {
            let (outcome, after) = operation.evaluate(table.remove(key).map(KeyState::from), START, &Limits::NONE);
            table.extend(after.map(|after| (key.to_vec(), after.count)));
            outcome
        });
        let code =
            if outcome.is_some_and(|outcome| outcome.is_refused()) { ErrorCode::Overflow } else { ErrorCode::Ok };
        reply.outcomes.push(failure.map_or(code, |(_, code)| code) as u8);
        reply.operations.push(outcome);
    }
    reply
}

fn write(table: &mut Table, request: &IncrementRequest<'_>, failing: Option<(&[u8], ErrorCode)>) -> IncrementReply {
    let part = Part { keys: request.keys.len() as u32, applied_index: Index(1), ..Part::default() };
    let mut reply = IncrementReply { parts: vec![part], ..IncrementReply::default() };
    for (key, delta) in request.keys.iter().zip(request.deltas()) {
        if let Some((_, code)) = failing.filter(|(failing, _)| *failing == key) {
            reply.outcomes.push(code as u8);
            reply.values.push(0);
            continue;
        }
        let (after, outcome) = updated(request.update, table.remove(key), delta);
        table.extend(after.map(|after| (key.to_vec(), after)));
        let code = match request.update {
            _ if !outcome.is_refused() => ErrorCode::Ok,
            Update::Add => ErrorCode::Overflow,
            Update::Delete => ErrorCode::NoKey,
            _ => ErrorCode::OutOfBounds,
        };
        reply.outcomes.push(code as u8);
        reply.values.push(outcome.value());
    }
    reply
}

fn top(table: &Table, k: u32, ties: TieOrder) -> TopKReply {
    let mut all = ranks::sorted(table, ties);
    let totals = Totals { keys: all.len() as u64, sum: 0 };
    all.truncate(k as usize);
    let parts = vec![Part { keys: all.len() as u32, ..Part::default() }];
    let mut reply = TopKReply { parts, totals, ..TopKReply::default() };
    for (key, count) in all {
        reply.keys.push(key);
        reply.counts.push(count);
    }
    reply
}

fn named(name: &str) -> Namespace {
    Namespace { name: name.into(), ..Namespace::default() }
}

/// A command as an array. Its words are separated by single spaces.
fn array(command: &str) -> String {
    let words: String = command.split(' ').map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
    format!("*{}\r\n{words}", command.split(' ').count())
}

/// Sends one command after another on one connection, and returns each reply in one line.
fn talk(commands: &[&str]) -> Vec<String> {
    let mut subject = Subject::new();
    commands.iter().map(|command| subject.say(format!("{command}\r\n"))).collect()
}
