//! The reply to `/console/keys`: the highest keys of a namespace, and its trending keys or its periods.
//!
//! They come from local reads, which need no majority. Keys are [escaped](escape_for_display). Counts are text, because a number in
//! JavaScript has only 53 bits.

use serde_json::{Value, json};

use super::feed::Update;
use super::periods::Schedule;
use crate::client::LookupBatch;
use crate::client::blocking::Client;
use crate::client::core::{Answer, Op};
use crate::cluster::namespaces::Namespaces;
use crate::types::consistency::ReadConsistency;
use crate::types::escape::{escape, escape_for_display};
use crate::types::ids::{NamespaceId, UnixSeconds};
use crate::types::metering::Metering;
use crate::types::namespace::Scope;
use crate::wire::client::TopKReply;

/// Number of keys in each list.
const KEYS_SHOWN: u32 = 10;

/// What a page shows of a namespace.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum KeysView {
    /// The highest keys, and the trending ones of so many seconds.
    Trending(NamespaceId, u32),
    /// The highest keys of the period with this start, or else of the current one.
    Period(NamespaceId, Option<UnixSeconds>),
}

/// `namespaces` are those that this node knows.
pub(super) fn read(client: &mut Client, view: KeysView, namespaces: &Namespaces) -> Update {
    let (k, reading) = (KEYS_SHOWN, ReadConsistency::Local);
    let top = |client: &mut Client, namespace, at, op| {
        client.select(Scope { namespace, at });
        client.call(op).and_then(Answer::into_top).map_err(|error| error.to_string())
    };
    let list_or_error = |reply: Result<TopKReply, String>| match reply {
        Ok(reply) => list(&reply),
        Err(reason) => json!({ "error": escape(reason.as_bytes()) }),
    };
    let with_limits = |client: &mut Client, highest: Result<TopKReply, String>| {
        let is_metered = namespaces.find(client.scope().namespace).is_some_and(|one| one.metering == Metering::Usage);
        let limits = highest.as_ref().ok().filter(|_| is_metered).and_then(|top| limits_of(client, top));
        let mut highest = list_or_error(highest);
        for (row, limit) in limits.into_iter().flatten().enumerate() {
            highest["rows"][row]["limit"] = json!(limit.map(|limit| limit.to_string()));
        }
        highest
    };

    let reply = match view {
        KeysView::Trending(id, last_seconds) => {
            let highest = top(client, id, None, Op::TopK { k, reading })?;
            json!({
                "highest": with_limits(client, Ok(highest)),
                // Without the cluster's time there are no time windows, but the highest keys can still be shown.
                "trending": list_or_error(top(client, id, None, Op::TopRecent { k, last_seconds, reading })),
            })
        }
        KeysView::Period(id, at) => {
            // The cluster's clock decides which period is the current one, and the clock of this machine may differ.
            let current = top(client, id, None, Op::TopK { k, reading })?;
            let (schedule, now) =
                Schedule::of(namespaces, id).zip(current.period).ok_or("the namespace was dropped")?;
            let highest = if at.is_none() { Ok(current) } else { top(client, id, at, Op::TopK { k, reading }) };
            let highest = with_limits(client, highest);
            json!({ "highest": highest, "periods": schedule.list(now), "period": at.unwrap_or(now).0 })
        }
    };
    Ok(reply.to_string())
}

/// The limits of these keys in the selected period. `None` without a majority, which a lookup needs.
fn limits_of(client: &mut Client, top: &TopKReply) -> Option<Vec<Option<i64>>> {
    let mut batch = LookupBatch::new();
    top.keys.iter().try_for_each(|key| batch.push(key, None)).ok()?;
    let found = (!batch.is_empty()).then(|| client.lookup_many(batch))?.ok()?;
    Some(found.into_iter().map(|lookup| lookup.limit).collect())
}

fn list(reply: &TopKReply) -> Value {
    let row = |(at, (key, count)): (usize, (&[u8], &i64))| {
        let error = reply.window.as_ref().and_then(|window| window.errors.get(at)).copied().unwrap_or(0);
        json!({ "key": escape_for_display(key), "count": count.to_string(), "error": error.to_string() })
    };
    json!({
        "rows": reply.keys.iter().zip(&reply.counts).enumerate().map(row).collect::<Value>(),
        "keys": reply.totals.keys,
        "sum": reply.totals.sum.to_string(),
        "since": reply.window.as_ref().map(|window| window.since.0),
        "unlisted_max": reply.window.as_ref().map(|window| window.unlisted_max.to_string()),
        "age_micros": reply.age_micros,
    })
}
