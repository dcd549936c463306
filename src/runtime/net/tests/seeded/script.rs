//! The requests of one client, and the reply that each must get.
//!
//! Each request that reaches a shard has a key of its own, which names the client and the request. The shard answers
//! with a count made of both (`node`). So a reply that belongs to another request cannot pass for the correct one.

use std::ops::Range;

use super::shape::{Shape, draw_near, draw_size};
use crate::gateway::login::operator_token;
use crate::runtime::tests::seeds::Run;
use crate::sessions::token::SessionSecret;
use crate::types::consistency::ReadConsistency;
use crate::types::keys::PackedKeys;
use crate::types::limits::{
    BATCH_KEYS_MAX, BEFORE_LOGIN_BYTES_MAX, CONNECTION_RECEIVE_BYTES, CONNECTION_REQUESTS_MAX, FRAME_HEADER_BYTES,
    KEY_BYTES_MAX, REQUEST_BYTES_MAX,
};
use crate::types::user::Token;
use crate::wire::client::{Encoder, Hello};
use crate::wire::resp::{COMMAND_BYTES_MAX, INLINE_BYTES_MAX};

/// How the reply to a malformed Redis command begins.
const PROTOCOL_ERROR: &str = "-ERR Protocol error";
const RESET_REPLY: &str = "+RESET\r\n";

/// A request: the number of its client, and its position in the script.
pub(super) type RequestName = (usize, usize);

/// The count of a request's key.
pub(super) fn count_of((caller, position): RequestName) -> i64 {
    (1 + caller * 1_000_000 + position) as i64
}

/// The request that a key belongs to. Keys that only fill a batch have none.
pub(super) fn request_of(key: &[u8]) -> Option<RequestName> {
    let mut numbers = str::from_utf8(key).ok()?.split(':').map(|number| number.parse().ok());
    numbers.next()?.zip(numbers.next()?)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Expected {
    /// A Redis reply that begins with these bytes.
    Text(Vec<u8>),
    Welcome,
    Incremented,
    Read,
    /// A native error.
    Error,
    /// The client sends only a part of the request.
    Nothing,
}

#[derive(Debug)]
pub(super) struct Request {
    /// Where it is in the script.
    pub(super) bytes: Range<usize>,
    pub(super) expected: Expected,
    /// Whether the port is secure, and the client has no login when the request arrives.
    pub(super) lacks_login: bool,
    /// Whether the server closes the connection after its reply.
    pub(super) is_last: bool,
}

impl Request {
    pub(super) fn is_malformed_command(&self) -> bool {
        self.expected == text(PROTOCOL_ERROR)
    }
}

#[derive(Debug)]
pub(super) struct Script {
    pub(super) caller: usize,
    pub(super) is_redis: bool,
    pub(super) is_encrypted: bool,
    pub(super) bytes: Vec<u8>,
    /// Up to the one that ends the connection. More bytes may follow that.
    pub(super) requests: Vec<Request>,
    /// Whether the client lacks a login after its last request.
    pub(super) lacks_login: bool,
    pub(super) logs_out: bool,
    is_secure: bool,
}

impl Script {
    pub(super) fn draw(caller: usize, shape: &Shape, run: &mut Run) -> Script {
        let mut script = Script {
            caller,
            is_redis: !run.one_in(3),
            is_encrypted: if shape.is_secure { !run.one_in(8) } else { run.one_in(3) },
            bytes: Vec::new(),
            requests: Vec::new(),
            lacks_login: shape.is_secure,
            logs_out: false,
            is_secure: shape.is_secure,
        };
        if run.one_in(15) {
            return script;
        }

        if !script.is_redis || (shape.is_secure && !run.one_in(4)) {
            script.log_in(run);
        }
        if shape.little_memory.is_some() {
            script.ask_for_much(run);
        }
        for _ in 0..=run.below(4) {
            script.add_burst(run);
        }
        if run.one_in(5) {
            script.cut_last_request(run);
        }
        script
    }

    /// Whether the server closes the connection after one of its requests.
    pub(super) fn is_closed(&self) -> bool {
        self.requests.last().is_some_and(|request| request.is_last)
    }

    /// Whether its first login ends before any request has reached a shard. Such a login may begin and end within one
    /// visit, so that the server never admits the client.
    pub(super) fn logs_out_early(&self) -> bool {
        let reset = text(RESET_REPLY);
        let after_login = self.requests.iter().skip_while(|request| request.lacks_login);
        let mut replies = after_login.map(|request| &request.expected);
        let first = replies.find(|reply| matches!(reply, Expected::Incremented | Expected::Read) || **reply == reset);
        self.logs_out && first == Some(&reset)
    }

    fn add_burst(&mut self, run: &mut Run) {
        match run.below(16) {
            0..=7 => {
                let long = draw_near(run, CONNECTION_REQUESTS_MAX) + CONNECTION_REQUESTS_MAX * run.below(2);
                let count = run.pick(&[1, 3, 15, 16, 17, 300, 300, long]);
                let writes = run.pick(&[0, 1, 2, 2]);
                for _ in 0..count {
                    let (is_write, key_bytes) = (run.below(2) < writes, 14 + run.below(112));
                    self.count(is_write, key_bytes);
                }
            }
            8..=11 => {
                let limit_max = if run.one_in(2) { REQUEST_BYTES_MAX } else { CONNECTION_RECEIVE_BYTES };
                let bytes = draw_size(run, limit_max);
                if self.is_redis { self.echo(bytes, run.one_in(4)) } else { self.read_batch(bytes) }
            }
            12 => self.ask_for_much(run),
            13 if self.is_redis && self.is_secure => self.log_in(run),
            14 if self.is_redis && run.one_in(2) => {
                self.push(b"RESET\r\n", text(RESET_REPLY), false);
                self.lacks_login = self.is_secure;
                self.logs_out = self.is_secure;
            }
            _ => self.end_connection(run),
        }
    }

    /// Appends a request, and what a client with a login would get for it.
    fn push(&mut self, bytes: &[u8], expected: Expected, is_last: bool) {
        let range = self.bytes.len()..self.bytes.len() + bytes.len();
        self.bytes.extend_from_slice(bytes);
        if self.is_closed() {
            return;
        }
        let (expected, is_last) = match (self.is_secure && !self.is_encrypted, self.is_redis) {
            (false, _) => (expected, is_last),
            (true, false) => (Expected::Error, true),
            (true, true) => {
                let is_damaged = bytes.starts_with(b"*x");
                (text("-NOAUTH this port needs TLS"), is_damaged || bytes.len() > BEFORE_LOGIN_BYTES_MAX)
            }
        };
        self.requests.push(Request { bytes: range, expected, lacks_login: self.lacks_login, is_last });
    }

    /// The same for a request that needs a login.
    fn push_protected(&mut self, bytes: &[u8], expected: Expected) {
        match (self.lacks_login, self.is_redis) {
            (false, _) => self.push(bytes, expected, false),
            (true, true) => self.push(bytes, text("-NOAUTH"), false),
            (true, false) => self.push(bytes, Expected::Error, true),
        }
    }

    /// The id of the next native request. The id 0 is for errors that belong to no request.
    fn next_id(&self) -> u64 {
        self.requests.len() as u64 + 1
    }

    fn next_key(&self, bytes: usize) -> String {
        let name = format!("{}:{}:", self.caller, self.requests.len());
        name.clone() + &"k".repeat(bytes.saturating_sub(name.len()))
    }

    fn log_in(&mut self, run: &mut Run) {
        let is_correct = !self.is_secure || !run.one_in(8);
        let token: Token = operator_token(&SessionSecret([u8::from(!is_correct); 16]), &Default::default());
        if self.is_redis {
            let reply = if is_correct { "+OK\r\n" } else { "-WRONGPASS" };
            self.push(&command(&["AUTH", &token.to_string()]), text(reply), false);
        } else {
            let hello = Hello::new("test");
            let mut bytes = Vec::new();
            Encoder::new().login(&mut bytes, self.next_id(), &hello, self.is_secure.then_some(token));
            self.push(&bytes, if is_correct { Expected::Welcome } else { Expected::Error }, !is_correct);
        }
        self.lacks_login &= !(is_correct && self.is_encrypted);
    }

    /// Increments or reads one key.
    fn count(&mut self, is_write: bool, key_bytes: usize) {
        let key = self.next_key(key_bytes);
        let mut bytes = Vec::new();
        if self.is_redis {
            bytes = command(&[if is_write { "INCR" } else { "GET" }, &key]);
        } else {
            let mut keys = PackedKeys::default();
            keys.push(key.as_bytes());
            match is_write {
                true => Encoder::new().increment(&mut bytes, self.next_id(), &keys, &[1], true, None),
                false => Encoder::new().get(&mut bytes, self.next_id(), &keys, ReadConsistency::Linearizable),
            }
        }
        self.push_protected(&bytes, if is_write { Expected::Incremented } else { Expected::Read });
    }

    /// A Redis command of this size, or the smallest possible one.
    fn echo(&mut self, bytes: usize, is_inline: bool) {
        let encode = |word: &str| if is_inline { format!("ECHO {word}\r\n").into() } else { command(&["ECHO", word]) };
        let overhead = encode(&"k".repeat(bytes)).len() - bytes;
        let word = self.next_key(bytes.saturating_sub(overhead));
        let request: Vec<u8> = encode(&word);
        match request.len() > if is_inline { INLINE_BYTES_MAX } else { COMMAND_BYTES_MAX } {
            true => self.push(&request, text("-ERR"), false),
            false => self.push_protected(&request, text(&format!("${}\r\n{word}\r\n", word.len()))),
        }
    }

    /// The frame of a native read. Its keys after the first have `key_bytes` each, and `filler_bytes` together.
    fn encode_read(&self, filler_bytes: usize, key_bytes: usize) -> Vec<u8> {
        let (mut keys, mut frame) = (PackedKeys::default(), Vec::new());
        keys.push(self.next_key(0).as_bytes());
        vec![b'k'; filler_bytes].chunks(key_bytes).for_each(|key| keys.push(key));
        Encoder::new().get(&mut frame, self.next_id(), &keys, ReadConsistency::Linearizable);
        frame
    }

    /// A native read of about this size.
    fn read_batch(&mut self, bytes: usize) {
        // The overhead grows with the number of keys, so the first guess is corrected twice.
        let mut filler_bytes = bytes;
        for _ in 0..2 {
            filler_bytes = (filler_bytes + bytes).saturating_sub(self.encode_read(filler_bytes, KEY_BYTES_MAX).len());
        }
        let frame = self.encode_read(filler_bytes, KEY_BYTES_MAX);
        match frame.len() > FRAME_HEADER_BYTES + REQUEST_BYTES_MAX {
            true => self.push(&frame, Expected::Error, true),
            false => self.push_protected(&frame, Expected::Read),
        }
    }

    /// Requests whose replies are large compared with the socket's buffers.
    fn ask_for_much(&mut self, run: &mut Run) {
        if self.is_redis {
            (0..run.pick(&[10, 30, 100])).for_each(|_| self.echo(3_000, false));
        } else {
            for _ in 0..run.pick(&[1, 1, 10]) {
                self.push_protected(&self.encode_read(BATCH_KEYS_MAX - 1, 1), Expected::Read);
            }
        }
    }

    /// A request after which the server closes the connection.
    fn end_connection(&mut self, run: &mut Run) {
        if !self.is_redis {
            let (mut keys, mut frame) = (PackedKeys::default(), Vec::new());
            keys.push(b"k");
            Encoder::new().get(&mut frame, self.next_id(), &keys, ReadConsistency::Linearizable);
            *frame.last_mut().expect("not empty") ^= 1;
            self.push(&frame, Expected::Error, true);
        } else if run.one_in(2) {
            self.push(b"QUIT\r\n", text("+OK\r\n"), true);
        } else {
            self.push(b"*x\r\n", text(PROTOCOL_ERROR), true);
        }
    }

    /// Leaves the last request unfinished. Logins stay whole, so that the script's login state stays correct.
    fn cut_last_request(&mut self, run: &mut Run) {
        let is_closed = self.is_closed();
        let Some(last) = self.requests.last_mut() else { return };
        if !is_closed && last.lacks_login == self.lacks_login {
            self.bytes.truncate(last.bytes.start + 1 + run.below(last.bytes.len() - 1));
            last.expected = Expected::Nothing;
        }
    }
}

fn text(text: &str) -> Expected {
    Expected::Text(text.into())
}

fn command(words: &[&str]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len());
    bytes.extend(words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())));
    bytes.into()
}
