//! The reply to `/console/keys`: the highest keys of a namespace, and its trending keys or its periods.
//!
//! They come from local reads, which need no majority. Only limits need one, so the last known limits are kept. Keys are
//! [escaped](escape_for_display). Counts are text, because a number in JavaScript has only 53 bits.

use std::collections::BTreeMap;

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
use crate::types::limits::TOP_KEYS_MAX;
use crate::types::metering::{Metering, is_group};
use crate::types::namespace::Scope;
use crate::wire::client::TopKReply;

/// Number of keys in each list.
const KEYS_SHOWN: usize = 10;
/// The customers of a metered namespace are looked for among this many of its highest keys. A scan of all keys in each
/// second would slow the applications down.
const METERED_KEYS_READ: usize = 1_000;
/// Counts from a replica that is further behind its leader are marked as out of date.
const FRESH_MICROS: u64 = 5_000_000;

/// What a page shows of a namespace.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum KeysView {
    /// The highest keys, and the trending ones of so many seconds.
    Trending(NamespaceId, u32),
    /// The highest keys of the period that this text [selects](Schedule::select), or else of the current one.
    Period(NamespaceId, Option<String>),
}

type Row<'a> = (&'a [u8], i64);

/// Reads one view again and again.
#[derive(Default)]
pub(super) struct KeysReader {
    /// The keys of the latest lookup that has succeeded, with their limits.
    limits: BTreeMap<Vec<u8>, Option<i64>>,
    limits_period: Option<UnixSeconds>,
}

impl KeysReader {
    /// `namespaces` are those that this node knows.
    pub(super) fn read(&mut self, client: &mut Client, view: &KeysView, namespaces: &Namespaces) -> Update {
        let (KeysView::Trending(id, _) | KeysView::Period(id, _)) = *view;
        let is_metered = namespaces.find(id).is_some_and(|one| one.metering == Metering::Usage);
        let mut highest = |client: &mut Client, top: TopKReply, is_current: bool| match is_metered {
            true => self.customers(client, &top, is_current),
            false => list(&top),
        };
        let or_error =
            |list: Result<Value, String>| list.unwrap_or_else(|why| json!({"error": escape(why.as_bytes())}));

        // The cluster's clock decides which period is the current one, and the clock of this machine may differ.
        client.select(Scope { namespace: id, at: None });
        let is_linked = matches!(view, KeysView::Period(_, Some(_)));
        let current = read_highest(client, is_metered && !is_linked)?;
        let reply = match view {
            &KeysView::Trending(_, last_seconds) => {
                let op = Op::TopRecent { k: KEYS_SHOWN as u32, last_seconds, reading: ReadConsistency::Local };
                // Without the cluster's time there are no time windows, but the highest keys can still be shown.
                let trending = or_error(read_top(client, op).map(|top| list(&top)));
                json!({ "highest": highest(client, current, true), "trending": trending })
            }
            KeysView::Period(_, at) => {
                let (schedule, now) =
                    Schedule::of(namespaces, id).zip(current.period).ok_or("the namespace was dropped")?;
                let period = at.as_ref().map_or(Ok(now), |at| schedule.select(at, now, || read_clock(client)));
                let list = period.clone().and_then(|start| {
                    client.select(Scope { namespace: id, at: Some(start) });
                    let top = if is_linked { read_highest(client, is_metered)? } else { current };
                    Ok(highest(client, top, start == now))
                });
                json!({ "highest": or_error(list), "periods": schedule.list(now), "period": period.ok().map(|at| at.0) })
            }
        };
        Ok(reply.to_string())
    }

    /// The list of a metered namespace. A linked call counts on a customer and on its sub-keys, so only the customers
    /// are added up. A period that has ended has no limits.
    fn customers(&mut self, client: &mut Client, top: &TopKReply, has_limits: bool) -> Value {
        let (customers, sub_keys): (Vec<_>, Vec<_>) = rows(top).partition(|(key, _)| is_group(key));
        let shown = [&customers, &sub_keys].map(|rows| &rows[..rows.len().min(KEYS_SHOWN)]);
        let lookup_has_failed = has_limits && self.look_up(client, top.period, &shown.concat()).is_none();

        let row = |&(key, count): &Row<'_>| {
            let mut row = json!({ "key": escape_for_display(key), "count": count.to_string(), "error": "0" });
            match self.limits.get(key) {
                _ if !has_limits => {}
                Some(limit) => row["limit"] = json!(limit.map(|limit| limit.to_string())),
                None => row["is_limit_unknown"] = json!(true),
            }
            row
        };
        json!({
            "rows": shown[0].iter().map(row).collect::<Value>(),
            "sub_keys": shown[1].iter().map(row).collect::<Value>(),
            "keys": customers.len(),
            "sum": customers.iter().map(|(_, count)| i128::from(*count)).sum::<i128>().to_string(),
            "is_partial": !is_whole(top),
            "is_stale": lookup_has_failed || top.age_micros > FRESH_MICROS,
        })
    }

    /// Renews the limits of these keys in the selected period. `None` if that fails, as it does without a majority.
    fn look_up(&mut self, client: &mut Client, period: Option<UnixSeconds>, rows: &[Row<'_>]) -> Option<()> {
        // Top-ups end with their period.
        if std::mem::replace(&mut self.limits_period, period) != period {
            self.limits.clear();
        }
        let mut batch = LookupBatch::new();
        rows.iter().try_for_each(|(key, _)| batch.push(key, None)).ok()?;
        let found = if batch.is_empty() { Vec::new() } else { client.lookup_many(batch).ok()? };
        self.limits = rows.iter().zip(found).map(|((key, _), lookup)| (key.to_vec(), lookup.limit)).collect();
        Some(())
    }
}

/// The highest keys of the selected period. With `finds_customers`, enough of them to fill a list without sub-keys.
fn read_highest(client: &mut Client, finds_customers: bool) -> Result<TopKReply, String> {
    let mut read = |k: usize| read_top(client, Op::TopK { k: k as u32, reading: ReadConsistency::Local });
    if !finds_customers {
        return read(KEYS_SHOWN);
    }
    let top = read(METERED_KEYS_READ)?;
    let has_enough = is_whole(&top) || top.keys.iter().filter(|key| is_group(key)).count() >= KEYS_SHOWN;
    if has_enough { Ok(top) } else { read(TOP_KEYS_MAX) }
}

fn read_top(client: &mut Client, op: Op) -> Result<TopKReply, String> {
    client.call(op).and_then(Answer::into_top).map_err(|error| error.to_string())
}

/// The reply to a read of any key has the cluster's time.
fn read_clock(client: &mut Client) -> Result<UnixSeconds, String> {
    let reply = client.get_local(&["time"]).map_err(|error| error.to_string())?;
    reply.time.ok_or_else(|| "the reply does not have the cluster's time".to_owned())
}

/// Whether a TopK has all keys of its period.
fn is_whole(top: &TopKReply) -> bool {
    top.counts.len() as u64 >= top.totals.keys
}

fn rows(top: &TopKReply) -> impl Iterator<Item = Row<'_>> {
    top.keys.iter().zip(top.counts.iter().copied())
}

fn list(reply: &TopKReply) -> Value {
    let row = |(at, (key, count)): (usize, Row<'_>)| {
        let error = reply.window.as_ref().and_then(|window| window.errors.get(at)).copied().unwrap_or(0);
        json!({ "key": escape_for_display(key), "count": count.to_string(), "error": error.to_string() })
    };
    json!({
        "rows": rows(reply).enumerate().map(row).collect::<Value>(),
        "keys": reply.totals.keys,
        "sum": reply.totals.sum.to_string(),
        "since": reply.window.as_ref().map(|window| window.since.0),
        "unlisted_max": reply.window.as_ref().map(|window| window.unlisted_max.to_string()),
        "is_stale": reply.age_micros > FRESH_MICROS,
    })
}
