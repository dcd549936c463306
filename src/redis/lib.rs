//! The Redis protocol: translates the commands of one connection into requests of the client protocol, and the
//! gateway's answers into replies.
//!
//! This crate may not do I/O, read a clock, or depend on the engine: it reaches the counters only through requests.
//!
//! ```text
//!  bytes ─► commands ─► batch ─► waves ─► requests ─► gateway     the requests of a wave share log writes
//!  bytes ◄─ replies, in the order of the commands ◄── gateway
//! ```
//!
//! | file | what it decides |
//! |---|---|
//! | `parse`, `words` | what the words of a command mean |
//! | `command`, `work` | the parsed command, and its work in the cluster |
//! | `command_table`, `unsupported` | which commands are offered, and how the others are refused |
//! | `prepare`, `counter` | how expiry, `SET` and transactions become conditional operations |
//! | `scores`, `throttle` | the operations and the replies of `ZADD` and `CL.THROTTLE` |
//! | `script` | what scripts may do |
//! | `intake` | when a large command has arrived, and which commands form the next request or batch |
//! | `order` | which commands of a pipeline depend on each other |
//! | `batch` | when requests are sent, and replies written |
//! | `task`, `keyspace`, `sorted_set`, `event` | which requests a command needs |
//! | `request` | how requests are encoded, and which commands share one |
//! | `reply` | how results and errors look |
//! | `node` | what a session may know about its node |
//! | `shedding` | how commands are refused when there is no memory for them |
//! | `login` | what `AUTH` accepts |
//! | `local`, `facts` | the state of the connection, and what the server says about itself |
//!
//! **One batch at a time.** The commands that have arrived become a batch, and the next ones wait until it is answered.
//! If all of them are plain increments, or all are `GET`, they become one request at once, without any state for each
//! command.
//!
//! **A login can select the namespace.** Counters are in the default namespace, unless the user has only one other.
//! Then its commands find that *login namespace* by name, as those on sorted sets do, so they never take the fast path.
//!
//! **No reply may make a library repeat what was counted.** Many libraries send a whole pipeline again after an error
//! that they know, such as `LOADING`, after some seconds without a reply, or when the connection closes. So plain
//! commands get errors that no library knows, and the time between two replies is limited. A bad command closes the
//! connection only if the next one cannot be found. Numbered increments may be sent again, and get `LOADING`.
//!
//! **Not a web server.** Any web page can make a browser send a request to this port, with commands in its body. An
//! HTTP request line at the start closes the connection. So do `POST` and `Host:` in any line, as in Redis.

mod batch;
mod command;
mod command_table;
mod counter;
#[cfg(test)]
#[path = "../../tests/environment.rs"]
mod environment;
mod event;
pub mod facts;
mod intake;
mod keyspace;
mod local;
mod login;
mod node;
mod order;
mod parse;
mod prepare;
mod reply;
mod request;
mod scores;
mod script;
mod shedding;
mod sorted_set;
mod task;
#[cfg(test)]
mod tests;
mod throttle;
pub mod unsupported;
mod words;
mod work;

use std::mem;
use std::sync::Arc;

use batch::Batch;
use command::{Command, Local};
use dkc_types::error::{ErrorCode, NO_CLUSTER_TIME};
use dkc_types::ids::{Micros, NamespaceId};
use dkc_types::limits::REDIS_REPLY_MICROS_MAX;
use dkc_types::load::{Load, RefusalReason};
use dkc_wire::calls::rankings::RankingList;
use dkc_wire::calls::rows::RowList;
use dkc_wire::client::{IncrementReply, Reply, decode_reply};
use dkc_wire::frame::Frame;
use dkc_wire::resp::{self, Parsed, Replies, RespError, Skip, Words};
use local::ConnectionState;
use login::LoginFailure;
pub use node::Node;
use parse::partial::Partial;
use prepare::{Shared, Transaction};
use reply::plain::{self, Unwritten};
use reply::{Effect, Failure, NO_MEMORY};
pub use request::Next;
use request::{Call, RequestScratch};
pub use script::Scripts;

/// How many bytes of replies a session writes, or holds for later, before it reads more commands.
const REPLY_BYTES_AHEAD_MAX: usize = 256 << 10;
/// About how much memory a command takes in a batch, besides its words.
const COMMAND_BYTES: usize = 256;
/// How much work preparing the commands of a batch may take. Then other connections get their turn.
const BATCH_STEPS_MAX: usize = 8 * script::STEPS_MAX;
const NOT_HTTP: &str = "HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Type: text/plain\r\n\r\n\
                        This is the client port, which does not speak HTTP. Metrics and status are on the admin port, \
                        usually 2000 above this one.\n";

/// Scratch buffers and caches. The connections of a store share them.
#[derive(Debug, Default)]
pub struct Scratch {
    words: Words,
    request: RequestScratch,
    shared: Shared,
}

impl Scratch {
    /// For a store of the node that has these scripts.
    #[must_use]
    pub fn new(scripts: Scripts) -> Scratch {
        Scratch { shared: Shared::new(scripts), ..Scratch::default() }
    }
}

/// The session of one connection.
#[derive(Debug)]
pub struct Session {
    connection: ConnectionState,
    has_greeted: bool,
    /// How many commands were read.
    commands: u64,
    /// The last bytes for the client, if the connection closes. They follow the replies to all commands that were read.
    farewell: Option<Vec<u8>>,
    /// The next command needs at least this many bytes.
    wanted: usize,
    skipping: Option<Skipping>,
    /// How far a large command was searched for its end.
    partial: Option<Partial>,
    /// How many commands were shed, and have no reply yet. They follow those of `running`.
    owed_refusals: u64,
    /// See [`Session::limit_batches`].
    batch_bytes_max: usize,
    batch_commands_max: usize,
    /// Whether the last command for the cluster was refused because the node is cut off.
    is_refusing: bool,
    /// See [`Session::refuse_new_commands`].
    is_stopping: bool,
    last_request: u64,
    /// See [`Session::take_steps`].
    steps: usize,
    /// See [`Session::take_load`].
    load: Load,
    /// See [`Session::take_refused`].
    refused: Vec<&'static str>,
    running: Running,
}

/// The commands that were read, and have no replies yet.
#[derive(Debug)]
enum Running {
    Nothing,
    /// Plain increments or `GET` commands, all in the last request.
    Plain {
        effect: Effect,
        count: usize,
        deadline: Micros,
    },
    /// The rest of the replies to such commands.
    Replying(Unwritten),
    Batch(Box<Batch>),
}

/// What [`Session::shed`] has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shed {
    /// How many bytes it has taken.
    pub taken: usize,
    /// Whether it can go on when more bytes arrive.
    pub lacks_bytes: bool,
}

/// A command that is being skipped.
#[derive(Clone, Copy, Debug)]
struct Skipping {
    rest: Skip,
    name: &'static str,
    /// Whether it is refused for lack of memory. Otherwise it is oversized.
    is_shed: bool,
}

/// The commands that the fast path has gathered.
struct Gathered {
    /// Their size in the client's bytes.
    bytes: usize,
    effect: Effect,
}

/// What the next bytes of the client are.
enum Read<'a> {
    /// A command, its name, and its size in bytes.
    Command(Command<'a>, &'a [u8], usize),
    /// This many bytes of an oversized command.
    Skipped(usize),
    /// Nothing that can be read now.
    Nothing,
}

impl Session {
    /// A session without commands. `id` is the number of the connection, for `CLIENT ID`.
    #[must_use]
    pub fn new(id: u64) -> Session {
        Session {
            connection: ConnectionState::new(id),
            has_greeted: false,
            commands: 0,
            farewell: None,
            wanted: 1,
            skipping: None,
            partial: None,
            owed_refusals: 0,
            batch_bytes_max: usize::MAX,
            batch_commands_max: usize::MAX,
            is_refusing: false,
            is_stopping: false,
            last_request: 0,
            steps: 0,
            load: Load::default(),
            refused: Vec::new(),
            running: Running::Nothing,
        }
    }

    /// Whether a connection with these first bytes speaks the Redis protocol. `None` if they are too few. In the client
    /// protocol the second byte is part of the length of `Hello`, which has less than 2,560 bytes.
    #[must_use]
    pub fn detect(first: &[u8]) -> Option<bool> {
        first.get(1).map(|second| *second >= 10)
    }

    /// Takes commands from the beginning of `bytes`. Returns how many bytes it has taken, and what to do next. Replies
    /// that need no request are written to `out`, which the caller empties.
    pub fn next<'s>(
        &mut self,
        now: Micros,
        bytes: &[u8],
        node: &mut impl Node,
        scratch: &'s mut Scratch,
        out: &mut Vec<u8>,
    ) -> (usize, Next<'s>) {
        let Scratch { words, request, shared } = scratch;

        // The gateway wants `Hello` as the first request of every connection.
        if !mem::replace(&mut self.has_greeted, true) {
            self.connection.lacks_login = node.requires_login();
            return (0, request.hello());
        }

        // New commands are read only when all earlier ones have their replies.
        let mut taken = 0;
        if let Running::Replying(_) = self.running
            && let Running::Replying(rest) = mem::replace(&mut self.running, Running::Nothing)
        {
            self.running =
                rest.write(&mut Replies::new(out, self.connection.version)).map_or(Running::Nothing, Running::Replying);
            return (0, Next::Again);
        }
        if self.wanted > 1 {
            self.search_end(bytes);
        }
        if self.owes_refusals() && matches!(self.running, Running::Nothing) {
            self.write_refusals(out);
            return (0, Next::Again);
        }
        if matches!(self.running, Running::Nothing) && self.can_read(bytes) {
            if let Some(Gathered { bytes: taken, effect }) = self.gather_plain(bytes, node, words, request) {
                let count = request.len();
                self.commands += count as u64;
                self.load.requests += count as u64;
                self.load.keys += count as u64;
                self.last_request += 1;
                self.running = Running::Plain { effect, count, deadline: now.plus(REDIS_REPLY_MICROS_MAX) };
                let next = match effect {
                    Effect::Reads => request.encode(self.last_request, &Call::Read(NamespaceId::DEFAULT, None)),
                    _ => request.increments(self.last_request, NamespaceId::DEFAULT),
                };
                return (taken, next);
            }
            taken = self.read_batch(now, bytes, node, words, shared, out);
        }

        if let Running::Batch(batch) = &mut self.running {
            if let Some(next) = batch.next_request(now, node, &mut self.last_request, request, out) {
                return (taken, next);
            }
            self.end_batch();
        }

        // There is no request to send. The connection closes only after the replies to all commands that were read.
        let can_read = self.can_read(&bytes[taken..]);
        match (&self.running, &mut self.farewell) {
            (Running::Nothing, _) if self.owed_refusals > 0 => (taken, Next::Again),
            (Running::Nothing, Some(farewell)) => {
                out.append(farewell);
                (bytes.len(), Next::Close)
            }
            (Running::Nothing, None) if can_read => (taken, Next::Again),
            (_, None) if !can_read => (taken, Next::Bytes),
            _ => (taken, Next::Answer),
        }
    }

    fn can_read(&self, bytes: &[u8]) -> bool {
        bytes.len() >= self.wanted && self.farewell.is_none()
    }

    /// The work that commands and scripts have taken since the last call. A step takes about as long as reading a few
    /// bytes of commands. A short command can take many.
    pub fn take_steps(&mut self) -> usize {
        mem::take(&mut self.steps)
    }

    /// The commands, their keys and the refused keys since the last call. The caller adds them to the present user.
    #[inline]
    pub fn take_load(&mut self) -> Load {
        if let Running::Batch(batch) = &mut self.running {
            self.load += mem::take(&mut batch.load);
        }
        mem::take(&mut self.load)
    }

    /// The commands that have got a [refusal](Replies::refusal) since the last call: the name of each in lower case, or
    /// [`unsupported::UNKNOWN_NAME`].
    #[inline]
    pub fn take_refused(&mut self) -> Vec<&'static str> {
        if let Running::Batch(batch) = &mut self.running {
            self.refused.append(&mut batch.refused);
        }
        mem::take(&mut self.refused)
    }

    /// Runs a command that concerns only the connection, and writes its reply.
    fn run_local(&mut self, local: Local<'_>, node: &mut impl Node, out: &mut Vec<u8>) {
        if local.changes_user() {
            node.add_load(self.take_load());
        } else if matches!(local, Local::Unauthenticated) {
            self.load.refuse(RefusalReason::Right, 1);
        }

        if let Some(login) = local.login() {
            let mut replies = Replies::new(out, self.connection.version);
            match login.run(node) {
                Ok(()) => {
                    self.connection.lacks_login = false;
                    self.connection.login_namespace = node.login_namespace().map(Arc::from);
                }
                Err(LoginFailure::Refused(text)) => {
                    self.load.refuse(RefusalReason::Right, 1);
                    return replies.error(text);
                }
                Err(LoginFailure::Later(text)) => {
                    self.farewell = Some(Vec::new());
                    return replies.error(&text);
                }
            }
        }

        self.connection.run(local, node.is_cut_off(), out);
        match local {
            Local::Quit => self.farewell = Some(Vec::new()),
            Local::Reset => {
                node.log_out();
                self.connection.lacks_login = node.requires_login();
            }
            _ => {}
        }
    }

    /// Reads the next command, or a part of an oversized one.
    fn read<'a>(&mut self, bytes: &'a [u8], words: &'a mut Words) -> Read<'a> {
        if let Some(skipping) = self.skipping {
            return self.skip(bytes, skipping);
        }
        if self.commands == 0 && bytes[0] != b'*' && resp::begins_with_binary(bytes) {
            self.close("ERR Protocol error: neither a command nor a frame");
            return Read::Nothing;
        }

        let parsed = match resp::parse(bytes, words) {
            Ok(Parsed::Incomplete(wanted)) => {
                self.wanted = wanted;
                return Read::Nothing;
            }
            Ok(parsed) => parsed,
            Err(error) => return self.fail(error),
        };

        // A web page must not be able to count: see "Not a web server" above.
        let words: &'a Words = words;
        if words.is_inline && parse::is_http(bytes, words.of(bytes), self.commands == 0) {
            self.farewell = Some(NOT_HTTP.into());
            return Read::Nothing;
        }

        let name = words.of(bytes).next().unwrap_or_default();
        match parsed {
            Parsed::Command(length) if self.connection.transaction.is_some() => {
                Read::Command(parse::command_in_transaction(words.of(bytes)), name, length)
            }
            Parsed::Command(length) => Read::Command(parse::command(words.of(bytes)), name, length),
            Parsed::Unbalanced(length) => Read::Command(Command::Refused(parse::UNBALANCED.into()), name, length),
            Parsed::Oversized(length, skip) => {
                self.skipping = Some(Skipping { rest: skip, name: unsupported::known_name(name), is_shed: false });
                self.wanted = 1;
                Read::Skipped(length)
            }
            Parsed::Incomplete(_) => Read::Nothing,
        }
    }

    /// Skips more of a command. At its end, it is refused.
    fn skip(&mut self, bytes: &[u8], mut skipping: Skipping) -> Read<'static> {
        match skipping.rest.advance(bytes) {
            Ok((length, true)) => {
                self.skipping = None;
                let text = if skipping.is_shed { NO_MEMORY.into() } else { parse::oversized(skipping.rest) };
                Read::Command(Command::Refused(text), skipping.name.as_bytes(), length)
            }
            Ok((length, false)) => {
                self.skipping = Some(skipping);
                self.wanted = bytes.len() - length + 1;
                Read::Skipped(length)
            }
            Err(error) => self.fail(error),
        }
    }

    fn fail(&mut self, error: RespError) -> Read<'static> {
        self.close(&format!("ERR {error}"));
        Read::Nothing
    }

    /// Reads no more commands. Those that were read get their replies, and then this error closes the connection.
    pub fn close(&mut self, error: &str) {
        let mut farewell = Vec::new();
        let text = format!("{error}; the connection is closed, and the commands from here on were not applied");
        Replies::new(&mut farewell, self.connection.version).error(&text);
        self.farewell.get_or_insert(farewell);
    }

    /// As [`Session::close`], but without an error.
    pub fn finish(&mut self) {
        self.farewell.get_or_insert_default();
    }

    /// The server is about to exit: commands that are read from now on get an error, and are not applied.
    pub fn refuse_new_commands(&mut self) {
        self.is_stopping = true;
    }

    /// The same for commands that were read, but have not been sent to their shards.
    pub fn refuse_unsent_commands(&mut self) {
        if let Running::Batch(batch) = &mut self.running {
            batch.stop();
        }
    }

    /// From now on a batch takes about this much memory and up to this many commands, but at least one.
    pub fn limit_batches(&mut self, bytes_max: usize, commands_max: usize) {
        self.batch_bytes_max = bytes_max;
        self.batch_commands_max = commands_max.max(1);
    }

    /// The number of commands in the in-flight batch. Commands on the fast path are cheap, and are not counted.
    #[inline]
    #[must_use]
    pub fn batch_commands(&self) -> usize {
        if let Running::Batch(batch) = &self.running { batch.len() } else { 0 }
    }

    /// The memory of the commands that were read and have no replies yet, and of an open transaction.
    #[inline]
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        let batch_bytes = match &self.running {
            Running::Batch(batch) => batch.memory_bytes(),
            Running::Replying(rest) => rest.memory_bytes(),
            Running::Nothing | Running::Plain { .. } => 0,
        };
        batch_bytes + self.connection.transaction.as_ref().map_or(0, Transaction::memory_bytes)
    }

    /// How many commands were read so far.
    #[must_use]
    pub fn commands(&self) -> u64 {
        self.commands
    }

    /// Whether it reads no more commands.
    #[must_use]
    pub fn is_closing(&self) -> bool {
        self.farewell.is_some()
    }

    /// Handles a frame of the gateway. Writes the replies that are next to `out`.
    pub fn answered(&mut self, now: Micros, frame: &[u8], out: &mut Vec<u8>) {
        let Frame { kind, request_id, payload } = request::whole(frame);
        // The answer to `Hello`, and news about the cluster map.
        if request_id == 0 {
            return;
        }
        match decode_reply(kind, payload) {
            Ok(Reply::Error { code: ErrorCode::Refused, text }) => {
                self.take_answer(now, request_id, Err(Failure::Refused(text)), out);
            }
            Ok(Reply::Error { code: ErrorCode::Forbidden, text }) => {
                self.take_answer(now, request_id, Err(Failure::Forbidden(text)), out);
            }
            Ok(Reply::Error { code: ErrorCode::Unavailable, text }) if text == NO_CLUSTER_TIME => {
                self.take_answer(now, request_id, Err(Failure::NoClusterTime), out);
            }
            Ok(Reply::Error { code, .. }) => self.take_answer(now, request_id, Err(Failure::Code(code)), out),
            Ok(Reply::Increment(reply)) => self.incremented(now, request_id, &reply, out),
            Ok(reply) => self.take_answer(now, request_id, Ok(batch::Answer::Other(&reply)), out),
            // Only a bug of this process can cause it.
            Err(_) => self.take_answer(now, request_id, Err(Failure::Code(ErrorCode::Unknown)), out),
        }
    }

    /// The same for the answer to [`Next::Increments`].
    pub fn incremented(&mut self, now: Micros, request_id: u64, reply: &IncrementReply, out: &mut Vec<u8>) {
        self.take_answer(now, request_id, Ok(batch::Answer::Written(reply)), out);
    }

    /// The same for the answer to a read, if it comes without a frame.
    pub fn read_answered(&mut self, now: Micros, request_id: u64, reply: &Reply, out: &mut Vec<u8>) {
        self.take_answer(now, request_id, Ok(batch::Answer::Other(reply)), out);
    }

    /// The same if only some shards were available. `unavailable` says of each key whether it is in another one.
    pub fn partly_read(
        &mut self,
        now: Micros,
        request_id: u64,
        reply: &Reply,
        unavailable: &[bool],
        out: &mut Vec<u8>,
    ) {
        self.take_answer(now, request_id, Ok(batch::Answer::PartlyRead(reply, unavailable)), out);
    }

    /// The same for the answer to a `ReadRows`, which always comes without a frame.
    pub fn rows_read(&mut self, now: Micros, request_id: u64, rows: &RowList, out: &mut Vec<u8>) {
        self.take_answer(now, request_id, Ok(batch::Answer::Rows(rows)), out);
    }

    /// The same for the answer to a `ReadRankings`.
    pub fn rankings_read(&mut self, now: Micros, request_id: u64, list: &RankingList, out: &mut Vec<u8>) {
        self.take_answer(now, request_id, Ok(batch::Answer::Rankings(list)), out);
    }

    /// Answers to requests that have timed out are ignored.
    fn take_answer(
        &mut self,
        now: Micros,
        request_id: u64,
        answer: Result<batch::Answer<'_>, Failure>,
        out: &mut Vec<u8>,
    ) {
        match &mut self.running {
            &mut Running::Plain { effect, count, .. } if request_id == self.last_request => {
                let replies = &mut Replies::new(out, self.connection.version);
                self.running = plain::write((effect, count), answer, replies, (&mut self.load, &mut self.refused))
                    .map_or(Running::Nothing, Running::Replying);
            }
            Running::Batch(batch) => {
                batch.answered(now, request_id, &answer, out);
                self.end_batch();
            }
            Running::Plain { .. } | Running::Replying(_) | Running::Nothing => {}
        }
    }

    fn end_batch(&mut self) {
        if let Running::Batch(batch) = &mut self.running
            && batch.is_done()
        {
            self.load += batch.load;
            self.refused.append(&mut batch.refused);
            self.running = Running::Nothing;
        }
    }

    /// Whether the port requires a login, and the connection has none.
    #[must_use]
    pub fn lacks_login(&self) -> bool {
        self.connection.lacks_login
    }

    /// When to call [`Session::time_out`].
    #[must_use]
    pub fn deadline(&self) -> Option<Micros> {
        match &self.running {
            Running::Nothing | Running::Replying(_) => None,
            Running::Plain { deadline, .. } => Some(*deadline),
            Running::Batch(batch) => batch.deadline(),
        }
    }

    /// Gives up the requests that are under way, if the client has waited too long for a reply.
    pub fn time_out(&mut self, now: Micros, out: &mut Vec<u8>) {
        if self.deadline().is_none_or(|deadline| now < deadline) {
            return;
        }
        match &mut self.running {
            Running::Batch(batch) => batch.time_out(now, out),
            _ => self.take_answer(now, self.last_request, Err(Failure::Code(ErrorCode::Unknown)), out),
        }
        self.end_batch();
    }

    /// Whether commands that were read have no replies yet.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        !matches!(self.running, Running::Nothing) || self.owes_refusals()
    }

    /// Whether [`Session::next`] has something to do without more bytes or answers.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        match &self.running {
            Running::Nothing => self.farewell.is_some() || self.owes_refusals(),
            Running::Plain { .. } => false,
            Running::Replying(_) => true,
            Running::Batch(batch) => batch.is_ready(),
        }
    }

    /// Whether the client is in the middle of a refused command, whose bytes are discarded as they arrive.
    #[must_use]
    pub fn is_skipping(&self) -> bool {
        self.skipping.is_some()
    }

    /// Whether commands are refused because the node is cut off, and all commands that have begun are answered. The
    /// connection should then be closed, so that the client tries another node.
    #[must_use]
    pub fn is_dismissed(&self) -> bool {
        self.is_refusing && !self.is_waiting() && !self.is_skipping()
    }
}
