//! The Redis protocol (RESP, version 2), as far as counting needs it.
//!
//! A request with several increments is a pipeline of `INCRBY` commands that are sent together. It is answered when the
//! last of them is, or the `WAITAOF` after them ([`super::replicas`]). Redis answers in the order of the commands. A top request is a `ZREVRANGE` of the run's sorted set.

use super::replicas::{check_wait, wait_command};
use crate::load::mix::Operation;
use crate::load::socket::Socket;
use crate::plan::Plan;
use crate::protocol::{Answer, Protocol, Request};
use anyhow::{Context, bail};
use dkc::client::{ClientError, Options};
use dkc::types::error::ErrorCode;
use dkc::types::limits::TOP_KEYS_MAX;
use dkc::wire::frame::Decoder;
use std::collections::VecDeque;
use std::io::Write;
use std::time::Instant;

/// The longest line that can be the reply to an increment.
const LINE_BYTES_MAX: usize = 64 << 10;
/// Limits for replies that are not numbers: the length of a text, the elements of a list, the depth of nested lists.
const TEXT_BYTES_MAX: usize = 1 << 20;
const LIST_LENGTH_MAX: usize = 2 * TOP_KEYS_MAX;
const LIST_DEPTH_MAX: usize = 4;

/// One connection's side of the protocol.
#[derive(Debug, Default)]
pub(crate) struct Redis {
    waiting: VecDeque<Waiting>,
    /// The command of a top request.
    top: Vec<u8>,
    /// The `WAITAOF` command that ends each pipeline of increments. Empty without `--wait-replicas`.
    wait: Vec<u8>,
}

#[derive(Debug)]
struct Waiting {
    id: u64,
    operation: Operation,
    keys: usize,
    answered: usize,
}

/// The bytes that all commands for keys of one length begin with.
#[derive(Debug, Default)]
pub(crate) struct Header {
    key_bytes: usize,
    bytes: Vec<u8>,
}

impl Redis {
    /// Whether each increment of the oldest pipeline has its reply.
    fn has_all_counts(&self) -> bool {
        self.waiting.front().is_some_and(|waiting| waiting.answered == waiting.keys)
    }
}

impl Protocol for Redis {
    type Writer = Header;

    fn open(plan: &Plan, endpoint: &str, deadline: Instant) -> Result<(Socket, Redis), ClientError> {
        let (set, last) = (sorted_set(&plan.prefix), (plan.top_keys - 1).to_string());
        let mut redis = Redis { wait: plan.replica_wait.map(wait_command).unwrap_or_default(), ..Redis::default() };
        write_command(&mut redis.top, &["ZREVRANGE", &set, "0", &last, "WITHSCORES"]);
        Ok((connect(&plan.options, endpoint, deadline)?, redis))
    }

    fn write(&mut self, header: &mut Header, out: &mut Vec<u8>, id: u64, request: &Request<'_>) {
        assert!(request.operation != Operation::Get, "the comparison sends no gets");
        if request.operation == Operation::Top {
            out.extend_from_slice(&self.top);
        }
        for (key, delta) in request.keys.iter().zip(request.deltas) {
            if key.len() != header.key_bytes {
                header.key_bytes = key.len();
                header.bytes = format!("*3\r\n$6\r\nINCRBY\r\n${}\r\n", key.len()).into_bytes();
            }
            out.extend_from_slice(&header.bytes);
            out.extend_from_slice(key);
            if *delta == 1 {
                out.extend_from_slice(b"\r\n$1\r\n1\r\n");
            } else {
                let delta = delta.to_string();
                write!(out, "\r\n${}\r\n{delta}\r\n", delta.len()).expect("a Vec takes everything");
            }
        }
        if request.operation == Operation::Increment {
            out.extend_from_slice(&self.wait);
        }
        self.waiting.push_back(Waiting { id, operation: request.operation, keys: request.keys.len(), answered: 0 });
    }

    fn next_answer(&mut self, received: &mut Decoder) -> Result<Option<(u64, Answer)>, String> {
        if let Some(&Waiting { id, operation: Operation::Top, .. }) = self.waiting.front() {
            return match take_value(received).map_err(|error| format!("{error:#}"))? {
                None => Ok(None),
                Some(Value::List(members_and_scores)) => {
                    self.waiting.pop_front();
                    Ok(Some((id, Answer::Top { keys: members_and_scores.len() / 2 })))
                }
                Some(other) => Err(format!("unexpected reply to ZREVRANGE: {other:?}")),
            };
        }
        while !self.has_all_counts()
            && let Some(length) = received.pending().iter().position(|&byte| byte == b'\n')
        {
            let line = &received.pending()[..length];
            if line.first() != Some(&b':') {
                let line = String::from_utf8_lossy(line.trim_ascii_end());
                return Err(format!("unexpected reply from Redis to an increment: {line:?}"));
            }
            received.consume(length + 1);
            let waiting = self.waiting.front_mut().ok_or("Redis sent a reply without a request")?;
            waiting.answered += 1;
        }

        if self.has_all_counts() {
            if !self.wait.is_empty() {
                let Some(reply) = take_value(received).map_err(|error| format!("{error:#}"))? else { return Ok(None) };
                check_wait(&reply)?;
            }
            return Ok(self.waiting.pop_front().map(|done| (done.id, Answer::Acknowledged { keys: done.keys })));
        }
        if received.pending().len() >= LINE_BYTES_MAX {
            Err("Redis sent a line that is too long".to_owned())
        } else {
            Ok(None)
        }
    }
}

/// The name of the sorted set of a run whose keys have this prefix.
pub(crate) fn sorted_set(prefix: &str) -> String {
    format!("bench-{prefix}")
}

/// Connects, and logs in if `options` have a token. With TLS, the handshake is complete afterwards.
pub(crate) fn connect(options: &Options, endpoint: &str, deadline: Instant) -> Result<Socket, ClientError> {
    let mut socket = Socket::connect(options, endpoint, deadline)?;
    let reply = match options.login() {
        Some(token) => call(&mut socket, &["AUTH", &token.to_string()], deadline),
        None if options.ca().is_some() => call(&mut socket, &["PING"], deadline),
        None => return Ok(socket),
    };
    match reply.map_err(|error| ClientError::Unreachable { reason: format!("{endpoint}: {error:#}") })? {
        Value::Error(text) => {
            Err(ClientError::Refused { code: ErrorCode::Unauthenticated, text: format!("{endpoint}: {text:?}") })
        }
        _ => Ok(socket),
    }
}

/// Appends a command.
pub(crate) fn write_command(out: &mut Vec<u8>, words: &[impl AsRef<[u8]>]) {
    write!(out, "*{}\r\n", words.len()).expect("a Vec takes everything");
    for word in words.iter().map(AsRef::as_ref) {
        write!(out, "${}\r\n", word.len()).expect("a Vec takes everything");
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
}

/// Sends one command, and waits for its reply.
pub(super) fn call(socket: &mut Socket, words: &[&str], deadline: Instant) -> anyhow::Result<Value> {
    let mut command = Vec::new();
    write_command(&mut command, words);
    socket.push(&mut command);
    receive(socket, deadline)
}

/// Waits for the next reply.
pub(super) fn receive(socket: &mut Socket, deadline: Instant) -> anyhow::Result<Value> {
    loop {
        if let Some(value) = take_value(socket.received())? {
            return Ok(value);
        }
        socket.exchange(deadline).map_err(anyhow::Error::msg)?;
    }
}

/// Takes the next reply from the received bytes, if it is complete.
pub(crate) fn take_value(received: &mut Decoder) -> anyhow::Result<Option<Value>> {
    let pending = received.pending();
    let Some((value, rest)) = value(pending, LIST_DEPTH_MAX).context("cannot parse a reply from Redis")? else {
        return Ok(None);
    };
    let length = pending.len() - rest.len();
    received.consume(length);
    Ok(Some(value))
}

/// A field of the reply to `INFO`.
pub(super) fn info_field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

/// The product and its version, from the reply to `INFO server`. Valkey also has a `redis_version`, which is not its own.
pub(crate) fn product_of(info: &str) -> (&'static str, &str) {
    match info_field(info, "valkey_version") {
        Some(version) => ("Valkey", version),
        None => ("Redis", info_field(info, "redis_version").unwrap_or_default()),
    }
}

/// Version and settings of a Redis server, which decide whether a comparison is fair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RedisSettings {
    /// `Redis` or `Valkey`.
    pub(crate) product: &'static str,
    pub(crate) version: String,
    pub(crate) appendonly: String,
    pub(crate) appendfsync: String,
}

impl RedisSettings {
    /// Asks a server.
    ///
    /// # Errors
    /// It cannot be reached, or does not answer like Redis.
    pub(crate) fn ask(options: &Options, endpoint: &str, deadline: Instant) -> anyhow::Result<RedisSettings> {
        let mut socket = connect(options, endpoint, deadline)?;
        let mut ask = |words: &[&str]| call(&mut socket, words, deadline);
        let info = ask(&["INFO", "server"])?;
        let Value::Text(info) = info else { bail!("unexpected reply from Redis to INFO: {info:?}") };
        let (product, version) = product_of(&info);
        let mut setting = |name| Ok::<_, anyhow::Error>(setting(&ask(&["CONFIG", "GET", name])?, name));
        let (appendonly, appendfsync) = (setting("appendonly")?, setting("appendfsync")?);
        Ok(RedisSettings { product, version: version.to_owned(), appendonly, appendfsync })
    }

    /// Why comparing it with a server that syncs before it answers is not fair, if it is not.
    pub(crate) fn unfair(&self) -> Option<String> {
        let RedisSettings { product, appendonly, appendfsync, .. } = self;
        (appendonly != "yes" || appendfsync != "always").then(|| {
            format!(
                "{product} runs with appendonly {appendonly} and appendfsync {appendfsync}, so it replies before \
                 anything is durable; a fair comparison needs yes and always"
            )
        })
    }
}

/// The value of a setting, from the answer to `CONFIG GET`.
fn setting(answer: &Value, name: &str) -> String {
    match answer {
        Value::List(list) => match list.as_slice() {
            [Value::Text(key), Value::Text(value)] if key == name => value.clone(),
            _ => "unknown".to_owned(),
        },
        Value::Error(text) => format!("unknown ({text})"),
        Value::Text(_) => "unknown".to_owned(),
    }
}

/// A reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    /// A line, a number, a text or nil.
    Text(String),
    Error(String),
    List(Vec<Value>),
}

/// Parses the value at the beginning of `bytes`. Returns it with the remaining bytes, or `None` if it is incomplete.
fn value(bytes: &[u8], depth: usize) -> anyhow::Result<Option<(Value, &[u8])>> {
    let Some(length) = bytes.iter().position(|&byte| byte == b'\n') else {
        anyhow::ensure!(bytes.len() <= TEXT_BYTES_MAX, "a line is too long");
        return Ok(None);
    };
    let (line, rest) = (String::from_utf8_lossy(&bytes[..length]), &bytes[length + 1..]);
    let line = line.trim_end_matches('\r');
    let (kind, text) = line.split_at_checked(1).context("an empty line")?;
    let number = |max: usize| -> anyhow::Result<usize> {
        match text {
            "-1" => Ok(0),
            text => text.parse().ok().filter(|number| *number <= max).context("an invalid length"),
        }
    };
    match kind {
        "+" | ":" => Ok(Some((Value::Text(text.to_owned()), rest))),
        "-" => Ok(Some((Value::Error(text.to_owned()), rest))),
        "$" if text == "-1" => Ok(Some((Value::Text(String::new()), rest))),
        "$" => {
            let length = number(TEXT_BYTES_MAX)?;
            let Some((text, rest)) = rest.split_at_checked(length + 2) else { return Ok(None) };
            Ok(Some((Value::Text(String::from_utf8_lossy(&text[..length]).into_owned()), rest)))
        }
        "*" => {
            anyhow::ensure!(depth > 0, "lists are nested too deeply");
            let (mut list, mut rest) = (Vec::new(), rest);
            for _ in 0..number(LIST_LENGTH_MAX)? {
                let Some((element, after)) = value(rest, depth - 1)? else { return Ok(None) };
                list.push(element);
                rest = after;
            }
            Ok(Some((Value::List(list), rest)))
        }
        _ => bail!("a reply of unknown type: {line:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc::types::keys::PackedKeys;

    fn fill(received: &mut Decoder, bytes: &[u8]) {
        received.space(bytes.len())[..bytes.len()].copy_from_slice(bytes);
        received.filled(bytes.len());
    }

    fn ask(redis: &mut Redis, id: u64, keys: &[&[u8]], deltas: &[i64]) -> Vec<u8> {
        let (mut packed, mut out) = (PackedKeys::default(), Vec::new());
        keys.iter().for_each(|key| packed.push(key));
        let request = Request {
            operation: Operation::Increment,
            keys: &packed,
            deltas,
            events: None,
            want_values: false,
            top_keys: 0,
        };
        redis.write(&mut Header::default(), &mut out, id, &request);
        out
    }

    #[test]
    fn a_pipeline_is_answered_with_its_last_increment() {
        let mut redis = Redis::default();
        let bytes = ask(&mut redis, 7, &[b"ab", b"\r\n\0"], &[1, -25]);
        let commands: [&[u8]; 2] =
            [b"*3\r\n$6\r\nINCRBY\r\n$2\r\nab\r\n$1\r\n1\r\n", b"*3\r\n$6\r\nINCRBY\r\n$3\r\n\r\n\0\r\n$3\r\n-25\r\n"];
        assert_eq!(bytes, commands.concat());
        ask(&mut redis, 8, &[b"c"], &[1]);
        let mut received = Decoder::new(0);
        let mut feed = |bytes: &[u8]| {
            fill(&mut received, bytes);
            std::iter::from_fn(|| redis.next_answer(&mut received).expect("valid")).collect::<Vec<_>>()
        };
        assert_eq!(feed(b":1\r\n:"), []);
        let (first, second) = (Answer::Acknowledged { keys: 2 }, Answer::Acknowledged { keys: 1 });
        assert_eq!(feed(b"-24\r\n:1\r\n"), [(7, first), (8, second)]);
    }

    #[test]
    fn a_pipeline_that_waits_for_a_replica_is_answered_only_when_one_has_synced_it() {
        let wait = wait_command(std::time::Duration::from_secs(1));
        let answers = |replies: &[u8]| {
            let mut redis = Redis { wait: wait.clone(), ..Redis::default() };
            assert!(ask(&mut redis, 7, &[b"a", b"b"], &[1, 1]).ends_with(&wait));
            let mut received = Decoder::new(0);
            fill(&mut received, replies);
            redis.next_answer(&mut received)
        };
        let replies = b":5\r\n:6\r\n*2\r\n:1\r\n:2\r\n";
        assert!((1..replies.len()).all(|cut| answers(&replies[..cut]) == Ok(None)));
        assert_eq!(answers(replies), Ok(Some((7, Answer::Acknowledged { keys: 2 }))));
        for (end, error) in [("*2\r\n:1\r\n:0", "timed out"), ("*2\r\n:0\r\n:1", "timed out"), ("-ERR no", "ERR no")] {
            let answer = answers(format!(":5\r\n:6\r\n{end}\r\n").as_bytes());
            assert!(answer.as_ref().is_err_and(|text| text.contains(error)), "{answer:?}");
        }
    }

    #[test]
    fn a_top_request_ends_with_its_whole_list() {
        let (mut redis, mut received) = (Redis::default(), Decoder::new(0));
        let keys = &PackedKeys::default();
        let request =
            Request { operation: Operation::Top, keys, deltas: &[], events: None, want_values: false, top_keys: 2 };
        [7, 8].into_iter().for_each(|id| redis.write(&mut Header::default(), &mut Vec::new(), id, &request));
        fill(&mut received, b"*4\r\n$1\r\n\n\r\n$1\r\n9\r\n$1\r\nb\r\n$1\r\n");
        assert_eq!(redis.next_answer(&mut received), Ok(None));
        fill(&mut received, b"8\r\n-ERR no\r\n");
        assert_eq!(redis.next_answer(&mut received), Ok(Some((7, Answer::Top { keys: 2 }))));
        assert!(redis.next_answer(&mut received).is_err());
    }

    #[test]
    fn valkey_is_named_with_its_own_version() {
        assert_eq!(product_of("# Server\r\nredis_version:8.8.0\r\n"), ("Redis", "8.8.0"));
        assert_eq!(product_of("redis_version:7.2.4\r\nvalkey_version:9.1.0\r\n"), ("Valkey", "9.1.0"));
    }

    #[test]
    fn what_is_no_number_is_an_error() {
        for (bytes, asked) in [(&b"-ERR no\r\n"[..], true), (b":1\r\n", false), (&[b'x'; LINE_BYTES_MAX], true)] {
            let mut redis = Redis::default();
            if asked {
                ask(&mut redis, 1, &[b"a"], &[1]);
            }
            let mut received = Decoder::new(0);
            fill(&mut received, bytes);
            assert!(redis.next_answer(&mut received).is_err());
        }
    }

    #[test]
    fn settings_are_understood_and_judged() {
        let answer = b"*2\r\n$10\r\nappendonly\r\n$3\r\nyes\r\n";
        assert!((0..answer.len()).all(|cut| value(&answer[..cut], 4).expect("so far so good").is_none()));
        let (answer, rest) = value(answer, 4).expect("valid").expect("complete");
        assert_eq!((setting(&answer, "appendonly"), rest), ("yes".to_owned(), &b""[..]));
        assert_eq!(setting(&answer, "appendfsync"), "unknown");
        assert_eq!(setting(&Value::Error("ERR no".to_owned()), "appendonly"), "unknown (ERR no)");
        for hostile in [&b"$99999999999\r\n"[..], b"*99999\r\n", b"*1\r\n*1\r\n*1\r\n*1\r\n*1\r\n", b"!\r\n", b"\r\n"] {
            assert!(value(hostile, 4).is_err(), "{hostile:?}");
        }
        let redis_settings = |appendonly: &str, appendfsync: &str| RedisSettings {
            product: "Redis",
            version: String::new(),
            appendonly: appendonly.to_owned(),
            appendfsync: appendfsync.to_owned(),
        };
        assert_eq!(redis_settings("yes", "always").unfair(), None);
        assert!(
            redis_settings("yes", "everysec").unfair().is_some() && redis_settings("no", "always").unfair().is_some()
        );
        assert!(redis_settings("unknown", "unknown").unfair().is_some());
    }
}
