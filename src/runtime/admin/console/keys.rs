//! The reply to `/console/keys`: the highest and the trending keys of a namespace.
//!
//! They come from local reads, which need no majority. Keys are [escaped](escape). Counts are text, because a number in
//! JavaScript has only 53 bits.

use serde_json::{Value, json};

use super::feed::Update;
use crate::client::blocking::Client;
use crate::client::core::{Answer, Op};
use crate::types::consistency::ReadConsistency;
use crate::types::escape::escape;
use crate::types::ids::NamespaceId;
use crate::types::namespace::Scope;
use crate::wire::client::TopKReply;

/// Number of keys in each list.
const KEYS_SHOWN: u32 = 10;

/// Reads the highest keys, and with a time window also the trending ones.
pub(super) fn read(client: &mut Client, namespace: NamespaceId, window_seconds: Option<u32>) -> Update {
    client.select(Scope { namespace, at: None });
    let k = KEYS_SHOWN;
    let reading = ReadConsistency::Local;
    let mut top = |op| client.call(op).and_then(Answer::into_top).map_err(|error| error.to_string());
    let highest = list(&top(Op::TopK { k, reading })?);
    // An older format level has no time windows, but the highest keys can still be shown.
    let trending = window_seconds.map(|last_seconds| match top(Op::TopRecent { k, last_seconds, reading }) {
        Ok(reply) => list(&reply),
        Err(reason) => json!({ "error": escape(reason.as_bytes()) }),
    });
    Ok(json!({ "highest": highest, "trending": trending }).to_string())
}

fn list(reply: &TopKReply) -> Value {
    let row = |(at, (key, count)): (usize, (&[u8], &i64))| {
        let error = reply.window.as_ref().and_then(|window| window.errors.get(at)).copied().unwrap_or(0);
        json!({ "key": escape(key), "count": count.to_string(), "error": error.to_string() })
    };
    json!({
        "rows": reply.keys.iter().zip(&reply.counts).enumerate().map(row).collect::<Value>(),
        "keys": reply.totals.map(|totals| totals.keys),
        "sum": reply.totals.map(|totals| totals.sum.to_string()),
        "since": reply.window.as_ref().map(|window| window.since).or(reply.period).map(|time| time.0),
        "unlisted_max": reply.window.as_ref().map(|window| window.unlisted_max.to_string()),
        "age_micros": reply.age_micros,
    })
}
