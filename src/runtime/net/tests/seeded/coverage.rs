//! Counts the paths that the seeds reach, and lists those that they must reach.

use std::collections::BTreeMap;
use std::fmt;

use super::shape::{BUFFER_LIMITS, NEAR_BYTES};
use crate::types::limits::CONNECTION_RECEIVE_BYTES;

/// The largest plaintext of a TLS record.
pub(super) const RECORD_BYTES_MAX: usize = 16 << 10;

/// What has a size, and the largest limit that it can be near.
const SIZED: [(&str, usize); 4] = [
    ("Redis request", usize::MAX),
    ("native request", usize::MAX),
    ("chunk", CONNECTION_RECEIVE_BYTES),
    ("TLS record", RECORD_BYTES_MAX),
];

const PATHS: &[&str] = &[
    "reply: Redis, plain, open port",
    "reply: Redis, TLS, open port",
    "reply: Redis, plain, before the login",
    "reply: Redis, TLS, before the login",
    "reply: Redis, TLS, after the login",
    "reply: native, plain, open port",
    "reply: native, TLS, open port",
    "reply: native, plain, before the login",
    "reply: native, TLS, before the login",
    "reply: native, TLS, after the login",
    "reply: to a request that ends the connection",
    "reply: too many connections",
    "reply: the shard has not answered",
    "handover: plain",
    "handover: TLS",
    "handover: a small buffer",
    "handover: a large buffer",
    "handover: more than one receive",
    "handover: to a stopping store",
    "cause: TimedOut(Hello)",
    "cause: TimedOut(Login)",
    "cause: TimedOut(Frame)",
    "cause: TimedOut(Reply)",
    "cause: TimedOut(Idle)",
    "cause: TimedOut(Answer)",
    "cause: TimedOut(Dismissal)",
    "cause: LargeBeforeLogin",
    "cause: PartialFrames",
    "cause: UnreadReplies",
    "cause: Evicted",
    "cause: Revoked",
    "cause: Stop",
    "cause: StopTimedOut",
    "limit: requests in flight",
    "limit: bytes in flight",
    "limit: replies of a native client",
    "limit: replies of a Redis client",
    "limit: replies before the login",
    "limit: unread replies on another store",
    "limit: connections of a store",
    "limit: connections of the node",
    "limit: lingering connections",
    "limit: no place for a refusal",
    "state: replies wait for a slow reader",
    "state: closing while replies wait",
    "state: lingering during a stop",
    "client: half-close",
    "client: close_notify",
    "client: reset",
    "client: close without reading",
    "client: damaged TLS record",
    "client: unfinished handshake",
    "client: reads after it has written everything",
    "client: writes after the stop, and gets all replies",
];

/// How often each path was reached.
#[derive(Default)]
pub(super) struct Coverage(BTreeMap<String, u64>);

impl Coverage {
    pub(super) fn reach(&mut self, path: &str) {
        match self.0.get_mut(path) {
            Some(count) => *count += 1,
            None => _ = self.0.insert(path.to_owned(), 1),
        }
    }

    pub(super) fn reach_if(&mut self, is_reached: bool, path: &str) {
        if is_reached {
            self.reach(path);
        }
    }

    /// Counts a size if it is near a buffer limit.
    pub(super) fn size(&mut self, what: &str, bytes: usize) {
        if let Some(&limit) = BUFFER_LIMITS.iter().find(|limit| limit.abs_diff(bytes) <= NEAR_BYTES) {
            self.reach(&size_path(what, limit, bytes > limit));
        }
    }

    pub(super) fn missing(&self) -> Vec<String> {
        let mut paths: Vec<String> = PATHS.iter().map(ToString::to_string).collect();
        for (what, limit_max) in SIZED {
            let limits = BUFFER_LIMITS.into_iter().filter(|limit| *limit <= limit_max);
            paths.extend(limits.flat_map(|limit| [false, true].map(|is_above| size_path(what, limit, is_above))));
        }
        paths.retain(|path| !self.0.contains_key(path));
        paths
    }
}

fn size_path(what: &str, limit: usize, is_above: bool) -> String {
    format!("size: {what} just {} {limit} bytes", if is_above { "above" } else { "within" })
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(path, count)| writeln!(f, "{count:>10}  {path}"))
    }
}
