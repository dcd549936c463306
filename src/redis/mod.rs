//! The Redis protocol: translates the commands of one connection into requests of the client protocol, and their answers
//! into replies.
//!
//! ```text
//!  bytes ─► commands ─► requests ─► gateway        consecutive increments become one batch, and so do reads
//!  bytes ◄─ replies  ◄─ answers  ◄─ gateway        in the order of the commands
//! ```
//!
//! | file | what it decides |
//! |---|---|
//! | `command` | what the words of a command mean, and why it is refused |
//! | `reply` | how an answer looks |
//! | `sorted_set` | which namespace a sorted set is, and in which order its members are |
//! | `facts` | what the server says about itself |
//!
//! **One request at a time.** While a connection waits for an answer, its next commands are gathered into one batch. So
//! commands take effect in order, and a pipeline needs few requests. Numbered increments (`IDMP`) cannot share a request,
//! because each has a number of its own. Those that follow one another are sent together, and answered in order.
//!
//! **No reply may make a library repeat what was counted.** Many libraries send a command again after an error that
//! they know, such as `LOADING`, or after some seconds without a reply; a pipeline as a whole. So plain commands get
//! errors that no library knows, and are answered within [`ANSWER_MICROS_MAX`]. Numbered increments may be sent again,
//! and get `LOADING`.
//!
//! **Not a web server.** Any web page can make a browser send a request to this port. The first line that is no command
//! closes the connection, and what came behind it is thrown away.

mod command;
mod command_table;
pub mod facts;
mod reply;
mod sorted_set;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::ops::Range;

use crate::types::consistency::ReadConsistency;
use crate::types::ids::{Micros, NamespaceId, Sequence};
use crate::types::keys::PackedKeys;
use crate::types::limits::{BATCH_KEYS_MAX, REQUEST_BYTES_MAX};
use crate::types::namespace::{Namespace, Scope};
use crate::wire::client::{
    Encoder, Hello, IncrementReply, IncrementRequest, NamespacesRequest, PROTOCOL_VERSION, SessionStamp,
};
use crate::wire::frame::Frame;
use crate::wire::payload::PayloadError;
use crate::wire::resp::{Parsed, Replies, RespVersion, Words, WordsOf, parse};
use command::{Command, Local};
use facts::ServerFacts;
use reply::{Answering, Then};
use sorted_set::{Lookup, Range as RankRange};

/// A command is answered within this time, if need be with an error. After a longer silence some libraries would send
/// it again.
pub const ANSWER_MICROS_MAX: u64 = 2_400_000;
/// How many numbered increments of a session can be under way. A repeated one that is older may get `UNKNOWN`.
const NUMBERED_MAX: usize = 64;
/// Bytes of a request besides its keys and deltas, at most.
const REQUEST_OVERHEAD_BYTES: usize = 1_024;
/// Bytes that a key takes in a request besides its own.
const KEY_OVERHEAD_BYTES: usize = 12;

/// What translating commands needs for a moment. The connections of a store share it.
#[derive(Debug, Default)]
pub struct Scratch {
    words: Words,
    request: RequestScratch,
}

#[derive(Debug, Default)]
struct RequestScratch {
    encoder: Encoder,
    /// The keys that are gathered are in this namespace.
    namespace: NamespaceId,
    keys: PackedKeys,
    /// The other columns of gathered increments, as a frame would have them.
    key_ends: Vec<[u8; 4]>,
    deltas: Vec<[u8; 8]>,
    frame: Vec<u8>,
}

impl RequestScratch {
    fn clear(&mut self) {
        self.keys.bytes.clear();
        self.keys.ends.clear();
        self.key_ends.clear();
        self.deltas.clear();
        self.frame.clear();
    }

    /// Encodes a request for the highest counts.
    fn ask_range(&mut self, id: u64, namespace: NamespaceId, range: RankRange) -> Answering {
        let encoder = self.encoder.within(Scope { namespace, at: None });
        encoder.top_k(&mut self.frame, id, range.asked, ReadConsistency::Linearizable);
        Answering::Range(namespace, range)
    }

    /// Whether the request can have these keys, too.
    fn takes(&mut self, namespace: NamespaceId, keys: usize, bytes: usize) -> bool {
        if self.keys.is_empty() {
            self.namespace = namespace;
        }
        self.namespace == namespace && self.has_room(keys, bytes)
    }

    /// Whether a request has room for so many more keys, with so many bytes together.
    fn has_room(&self, keys: usize, bytes: usize) -> bool {
        let count = self.keys.len() + keys;
        let size = self.keys.bytes.len() + bytes + count * KEY_OVERHEAD_BYTES + REQUEST_OVERHEAD_BYTES;
        count <= BATCH_KEYS_MAX && size <= REQUEST_BYTES_MAX
    }
}

/// What a session does next.
#[derive(Debug)]
pub enum Next<'a> {
    /// Give this request to the gateway, and call [`Session::next`] again.
    Request(Frame<'a>),
    /// The same for plain increments, which need no frame, with the id of their request.
    Increments(u64, Result<IncrementRequest<'a>, PayloadError>),
    /// It waits for bytes from the client.
    Bytes,
    /// It waits for an answer of the gateway.
    Answer,
    /// Close the connection once all replies are sent, and read nothing more from it.
    Close,
}

/// The session of one connection.
#[derive(Debug)]
pub struct Session {
    /// Number of the connection, for `CLIENT ID`.
    id: u64,
    version: RespVersion,
    name: Vec<u8>,
    has_greeted: bool,
    /// `SELECT` has failed, because only database 0 exists. Some clients ignore that error, so their commands are refused.
    has_other_database: bool,
    /// Within `MULTI`. Nothing is applied.
    is_in_transaction: bool,
    is_closing: bool,
    /// So many bytes are needed for the next command, at least.
    wanted: usize,
    last_request: u64,
    pending: VecDeque<Pending>,
    /// What was found out about the set of the next command, and since when that command waits.
    lookup: Lookup,
    waits_since: Option<Micros>,
    /// Highest counts that have to be asked for again, because the first answer had too few of them.
    wider: Option<(Micros, NamespaceId, RankRange)>,
}

/// A request that the gateway has not answered, or one before it.
#[derive(Debug)]
struct Pending {
    request_id: u64,
    since: Micros,
    answering: Answering,
    /// The reply, if an earlier request has none yet.
    reply: Option<Vec<u8>>,
}

/// What became of a command.
enum Taken {
    /// It is part of the request that is being gathered.
    Gathered,
    /// It has its reply.
    Answered,
    /// It has become a request of its own.
    Sent(Answering),
    /// It has to wait for the answers to earlier ones.
    Later,
}

impl Session {
    /// A session without commands.
    #[must_use]
    pub fn new(id: u64) -> Session {
        Session {
            id,
            version: RespVersion::Two,
            name: Vec::new(),
            has_greeted: false,
            has_other_database: false,
            is_in_transaction: false,
            is_closing: false,
            wanted: 0,
            last_request: 0,
            pending: VecDeque::new(),
            lookup: Lookup::None,
            waits_since: None,
            wider: None,
        }
    }

    /// Whether these first bytes of a connection are not those of the client protocol. `None` if they are too few. The
    /// second byte of a frame is part of the length of `Hello`, which has less than 2,560 bytes.
    #[must_use]
    pub fn is_spoken(first: &[u8]) -> Option<bool> {
        first.get(1).map(|second| *second >= 10)
    }

    /// Takes commands from the beginning of `bytes`, and writes the replies to those that need no request to `out`.
    /// Returns how many bytes it has taken, and what to do next. `find` knows the namespaces by their names, at least
    /// those of earlier answers.
    pub fn next<'s>(
        &mut self,
        now: Micros,
        bytes: &[u8],
        facts: &mut ServerFacts,
        find: &dyn Fn(&str) -> Option<NamespaceId>,
        scratch: &'s mut Scratch,
        out: &mut Vec<u8>,
    ) -> (usize, Next<'s>) {
        if self.is_closing {
            return (bytes.len(), Next::Close);
        }
        if !std::mem::replace(&mut self.has_greeted, true) {
            let (protocol_min, protocol_max) = (PROTOCOL_VERSION, PROTOCOL_VERSION);
            let hello = Hello { protocol_min, protocol_max, cluster_id: None, client_name: "Redis protocol" };
            let RequestScratch { encoder, frame, .. } = &mut scratch.request;
            frame.clear();
            encoder.hello(frame, 0, &hello);
            return (0, Next::Request(whole(frame)));
        }
        // Another request may follow from the answer, before the client can send anything.
        if self.pending.front().is_some_and(|pending| pending.answering.may_need_more()) {
            return (0, Next::Answer);
        }
        let Scratch { words, request } = scratch;
        request.clear();
        if let Some((since, namespace, range)) = self.wider.take() {
            let answering = request.ask_range(self.last_request + 1, namespace, range);
            self.note_request(since, answering);
            return (0, Next::Request(whole(&request.frame)));
        }
        let (mut taken, mut gathered) = (0, None);
        let stopped = loop {
            let rest = &bytes[taken..];
            if rest.len() < self.wanted {
                break Next::Bytes;
            }
            let (command, length) = match parse(rest, words) {
                Ok(Parsed::Command(length)) => (self.admitted(Command::of(words, rest)), length),
                Ok(Parsed::Incomplete(wanted)) => {
                    self.wanted = wanted;
                    break Next::Bytes;
                }
                Err(error) => (Command::Refused { text: format!("ERR {error}").into(), closes: true }, rest.len()),
            };
            let (namespace, command) = sorted_set::resolve(command, &mut self.lookup, find);
            match self.take(namespace, command, &mut gathered, request, facts, out) {
                Taken::Later => break Next::Answer,
                Taken::Sent(answering) => gathered = Some(answering),
                Taken::Gathered => {}
                Taken::Answered => self.waits_since = None,
            }
            if let Some(Answering::FindSet { .. }) = gathered {
                // The command stays where it is until its set is found.
                self.waits_since.get_or_insert(now);
                break Next::Answer;
            }
            facts.commands += 1;
            taken += length;
            self.wanted = 0;
            if self.is_closing {
                return (bytes.len(), Next::Close);
            }
            if !request.frame.is_empty() {
                break Next::Answer;
            }
        };
        let Some(answering) = gathered else { return (taken, stopped) };
        let since = self.waits_since.unwrap_or(now);
        if !matches!(answering, Answering::FindSet { .. }) {
            self.waits_since = None;
        }
        let RequestScratch { encoder, namespace, keys, key_ends, deltas, frame } = request;
        let (id, scope) = (self.last_request + 1, Scope { namespace: *namespace, at: None });
        let next = match &answering {
            Answering::Increments { .. } => {
                Next::Increments(id, IncrementRequest::of_columns(&keys.bytes, key_ends, deltas, scope))
            }
            Answering::Reads(_) => {
                encoder.within(scope).get(frame, id, keys, ReadConsistency::Linearizable);
                Next::Request(whole(frame))
            }
            _ => Next::Request(whole(frame)),
        };
        self.note_request(since, answering);
        (taken, next)
    }

    /// Notes a request that the gateway gets now.
    fn note_request(&mut self, since: Micros, answering: Answering) {
        self.last_request += 1;
        self.pending.push_back(Pending { request_id: self.last_request, since, answering, reply: None });
    }

    /// Handles a command, or leaves it for later.
    fn take(
        &mut self,
        namespace: NamespaceId,
        command: Command<'_>,
        gathered: &mut Option<Answering>,
        request: &mut RequestScratch,
        facts: &mut ServerFacts,
        out: &mut Vec<u8>,
    ) -> Taken {
        match (command, &mut *gathered) {
            (Command::Nothing, _) => Taken::Answered,
            (Command::Add { key, delta }, None | Some(Answering::Increments { .. }))
                if self.pending.is_empty() && request.takes(namespace, 1, key.len()) =>
            {
                request.keys.push(key);
                request.key_ends.push((request.keys.bytes.len() as u32).to_le_bytes());
                request.deltas.push(delta.to_le_bytes());
                let are_scores = namespace != NamespaceId::DEFAULT;
                *gathered = Some(Answering::Increments { count: request.deltas.len(), are_scores });
                Taken::Gathered
            }
            (Command::Read { keys, read }, None | Some(Answering::Reads(_)))
                if self.pending.is_empty()
                    && request.takes(namespace, keys.len(), keys.clone().map(<[u8]>::len).sum()) =>
            {
                keys.for_each(|key| request.keys.push(key));
                match gathered {
                    Some(Answering::Reads(reads)) => reads.push(read),
                    _ => *gathered = Some(Answering::Reads(vec![read])),
                }
                Taken::Gathered
            }
            (command, None) if self.may_send(&command) => {
                request.namespace = namespace;
                self.single(command, request, facts, out).map_or(Taken::Answered, Taken::Sent)
            }
            _ => Taken::Later,
        }
    }

    /// The command, or a refusal if the session is in a state in which nothing may be counted.
    fn admitted<'a>(&self, command: Command<'a>) -> Command<'a> {
        let is_allowed = matches!(
            &command,
            Command::Nothing | Command::Local(Local::Exec | Local::Discard | Local::Multi | Local::Reset | Local::Quit)
        );
        if self.is_in_transaction && !is_allowed {
            return Command::Refused { text: command::NO_TRANSACTIONS.into(), closes: false };
        }
        if self.has_other_database && command.has_keys() {
            return Command::Refused { text: command::NO_DATABASES.into(), closes: false };
        }
        command
    }

    /// Whether a command can be handled now: nothing is under way before it, or it is one of several numbered
    /// increments.
    fn may_send(&self, command: &Command<'_>) -> bool {
        match command {
            Command::Numbered { .. } => {
                let is_numbered = |pending: &Pending| matches!(pending.answering, Answering::Numbered);
                self.pending.len() < NUMBERED_MAX && self.pending.iter().all(is_numbered)
            }
            _ => self.pending.is_empty(),
        }
    }

    /// Encodes a request for a command that shares it with no other, or replies at once.
    fn single(
        &mut self,
        command: Command<'_>,
        request: &mut RequestScratch,
        facts: &mut ServerFacts,
        out: &mut Vec<u8>,
    ) -> Option<Answering> {
        let id = self.last_request + 1;
        let is_too_large = |keys: &WordsOf<'_>| !request.has_room(keys.len(), keys.clone().map(<[u8]>::len).sum());
        let command = match command {
            Command::Read { keys, .. } | Command::Update { keys, .. } if is_too_large(&keys) => {
                let text = format!("ERR too many keys: a command has at most {BATCH_KEYS_MAX}, with 1 MiB together");
                Command::Refused { text: text.into(), closes: false }
            }
            command => command,
        };
        if let Command::Range(range) = command {
            return Some(request.ask_range(id, request.namespace, range));
        }
        let RequestScratch { encoder, namespace, frame, keys: packed, .. } = request;
        encoder.within(Scope { namespace: *namespace, at: None });
        Some(match command {
            Command::Update { keys, update, delta, answering } => {
                keys.for_each(|key| packed.push(key));
                encoder.update(frame, id, (packed, &vec![delta; packed.len()]), update, None);
                answering
            }
            Command::Numbered { key, delta, credentials, number } => {
                packed.push(key);
                let acked_up_to = Sequence(number.saturating_sub(NUMBERED_MAX as u64));
                let stamp = SessionStamp { credentials, sequence: Sequence(number), acked_up_to };
                encoder.increment(frame, id, packed, &[delta], true, Some(&stamp));
                Answering::Numbered
            }
            Command::Top { k, last_seconds } => {
                match last_seconds {
                    None => encoder.top_k(frame, id, k, ReadConsistency::Linearizable),
                    Some(seconds) => encoder.top_recent(frame, id, k, seconds, ReadConsistency::Linearizable),
                }
                Answering::Top
            }
            Command::Size => {
                encoder.top_k(frame, id, 1, ReadConsistency::Linearizable);
                Answering::Size
            }
            Command::OpenSession => {
                encoder.open_session(frame, id, None);
                Answering::Session
            }
            Command::Resolve { credentials, number } => {
                let acked_up_to = Sequence(number.saturating_sub(1));
                let stamp = SessionStamp { credentials, sequence: Sequence(number), acked_up_to };
                encoder.resolve(frame, id, &stamp, None);
                Answering::Resolution
            }
            Command::FindSet { creates } => {
                let name = creates.map(|name| Namespace { name, ..Namespace::default() });
                let creates = name.is_some();
                encoder.namespaces(frame, id, &name.map_or(NamespacesRequest::List, NamespacesRequest::Create));
                Answering::FindSet { creates }
            }
            Command::Absent(absent) => {
                reply::absent(absent, &mut self.replies(out));
                return None;
            }
            Command::Commands(query) => {
                // The reply is long. As a request it is under backpressure, so a pipeline of these cannot fill the memory.
                encoder.status(frame, id);
                Answering::Commands(query)
            }
            Command::Info(section) => {
                encoder.status(frame, id);
                Answering::Info { section, facts: *facts }
            }
            Command::Refused { text, closes } => {
                self.replies(out).error(&text);
                self.is_closing |= closes;
                return None;
            }
            Command::HttpRequest => {
                out.extend_from_slice(command::NOT_HTTP.as_bytes());
                self.is_closing = true;
                return None;
            }
            Command::Local(local) => {
                self.local(local, out);
                return None;
            }
            Command::Add { .. } | Command::Read { .. } | Command::Nothing | Command::Range(_) | Command::InSet(_) => {
                unreachable!("they were handled before")
            }
        })
    }

    /// Answers a command that concerns only the connection.
    fn local(&mut self, local: Local<'_>, out: &mut Vec<u8>) {
        let was_in_transaction = self.is_in_transaction;
        match local {
            Local::Quit => self.is_closing = true,
            Local::Reset => {
                (self.version, self.name) = (RespVersion::Two, Vec::new());
                (self.has_other_database, self.is_in_transaction) = (false, false);
            }
            Local::Select(database) => self.has_other_database = database != 0,
            Local::Multi => self.is_in_transaction = true,
            Local::Exec | Local::Discard => self.is_in_transaction = false,
            Local::SetName(name) => self.name = name.to_vec(),
            Local::Hello { version, name } => {
                self.version = version.unwrap_or(self.version);
                self.name = name.map_or_else(|| std::mem::take(&mut self.name), <[u8]>::to_vec);
            }
            _ => {}
        }
        let (id, name) = (self.id, std::mem::take(&mut self.name));
        reply::local(local, &mut self.replies(out), id, &name, was_in_transaction);
        self.name = name;
    }

    fn replies<'a>(&self, out: &'a mut Vec<u8>) -> Replies<'a> {
        Replies { out, version: self.version }
    }

    /// Handles a frame of the gateway. Writes the replies that are next to `out`.
    pub fn answered(&mut self, frame: &[u8], out: &mut Vec<u8>) {
        let frame = whole(frame);
        self.take_answer(frame.request_id, out, |answering, replies| reply::answer(answering, frame, replies));
    }

    /// The same for the answer to [`Next::Increments`].
    pub fn incremented(&mut self, request_id: u64, reply: &IncrementReply, out: &mut Vec<u8>) {
        self.take_answer(request_id, out, |answering, replies| {
            reply::increments(answering, reply, replies);
            Then::Done
        });
    }

    fn take_answer(
        &mut self,
        request_id: u64,
        out: &mut Vec<u8>,
        answer: impl FnOnce(&Answering, &mut Replies<'_>) -> Then,
    ) {
        let Some(position) = self.pending.iter().position(|pending| pending.request_id == request_id) else {
            // It was answered already, because it took too long, or it is the answer to `Hello`.
            return;
        };
        let mut written = Vec::new();
        let pending = &mut self.pending[position];
        let mut replies = Replies { out: if position == 0 { &mut *out } else { &mut written }, version: self.version };
        // If something has to come first, this was the only request under way.
        match answer(&pending.answering, &mut replies) {
            Then::Done => {
                pending.reply = Some(written);
                self.pop_answered(out);
            }
            Then::Wider(namespace, range) => {
                self.wider = Some((pending.since, namespace, range));
                self.pending.clear();
            }
            Then::Found(lookup) => {
                self.lookup = lookup;
                self.pending.clear();
            }
        }
    }

    fn pop_answered(&mut self, out: &mut Vec<u8>) {
        while let Some(Pending { reply: Some(reply), .. }) =
            self.pending.pop_front_if(|pending| pending.reply.is_some())
        {
            out.extend_from_slice(&reply);
        }
    }

    /// When to call [`Session::time_out`].
    #[must_use]
    pub fn deadline(&self) -> Option<Micros> {
        self.pending.front().map(|pending| pending.since.plus(ANSWER_MICROS_MAX))
    }

    /// Answers the requests that have taken too long.
    pub fn time_out(&mut self, now: Micros, out: &mut Vec<u8>) {
        while let Some(pending) = self.pending.pop_front_if(|pending| pending.since.plus(ANSWER_MICROS_MAX) <= now) {
            if let Answering::FindSet { .. } = pending.answering {
                self.lookup = Lookup::Failed("UNAVAILABLE no answer in time; nothing was counted".into());
                continue;
            }
            reply::too_late(&pending.answering, &mut Replies { out: &mut *out, version: self.version });
            self.pop_answered(out);
        }
    }

    /// Whether commands wait for an answer.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        !self.pending.is_empty()
    }
}

/// A frame that this process has encoded.
fn whole(bytes: &[u8]) -> Frame<'_> {
    const ID: Range<usize> = 16..24;
    let request_id = u64::from_le_bytes(bytes[ID].try_into().expect("eight bytes"));
    Frame { kind: bytes[5], request_id, payload: &bytes[ID.end..] }
}
