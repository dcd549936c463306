//! The paths that the seeds must reach.

use super::shape::{BUFFER_LIMITS, NEAR_BYTES};
use crate::runtime::tests::seeds::Run;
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
    "limit: connections of a store",
    "limit: connections of the node",
    "limit: lingering connections",
    "limit: no place for a refusal",
    "memory: replies exceed the share",
    "memory: a request waits for room",
    "memory: a request has got room",
    "memory: commands are shed",
    "memory: a Redis command is refused",
    "memory: a frame is refused",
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
    "stop: commands that had arrived are answered",
    "stop: it waits for a pause after a pipeline",
    "stop: it waits for the round trip",
];

/// Records a size as a path, if it is near a buffer limit.
pub(super) fn reach_size(run: &mut Run, what: &str, bytes: usize) {
    if let Some(&limit) = BUFFER_LIMITS.iter().find(|limit| limit.abs_diff(bytes) <= NEAR_BYTES) {
        run.reach(&size_path(what, limit, bytes > limit));
    }
}

pub(super) fn paths() -> Vec<&'static str> {
    let mut paths = PATHS.to_vec();
    for (what, limit_max) in SIZED {
        for limit in BUFFER_LIMITS.into_iter().filter(|limit| *limit <= limit_max) {
            paths.extend([false, true].map(|is_above| &*size_path(what, limit, is_above).leak()));
        }
    }
    paths
}

fn size_path(what: &str, limit: usize, is_above: bool) -> String {
    format!("size: {what} just {} {limit} bytes", if is_above { "above" } else { "within" })
}
