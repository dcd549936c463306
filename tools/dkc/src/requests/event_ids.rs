//! Looks for event ids in the cluster, for warnings.

use crate::input::sink::WINDOW;
use anyhow::{Context, ensure};
use dkc::backup::BadReply;
use dkc::client::blocking::Client;
use dkc::client::core::Answer;
use dkc::types::error::ErrorCode;
use dkc::types::event::EventVerdict;
use dkc::types::ids::{Index, KeyHash, NamespaceId};
use dkc::wire::calls::event_ids::{IdPosition, ReadEventIds};
use std::collections::BTreeMap;

/// A log index that is far ahead of every shard. Servers compare 40 bits of it, so `u64::MAX` would hide all ids.
const ALL_ENTRIES: Index = Index(1 << 39);

/// Whether a table has event ids.
pub(crate) fn exist(client: &mut Client, table: (NamespaceId, u64)) -> anyhow::Result<bool> {
    let mut next = Some(IdPosition::default());
    while let Some(from) = next {
        let read = ReadEventIds { table, from, last_hash: KeyHash(u64::MAX), up_to: ALL_ENTRIES };
        let reply = match client.control(read) {
            // Such a cluster cannot have ids.
            Err(error) if error.code() == Some(ErrorCode::Unsupported) => return Ok(false),
            reply => reply?,
        };
        if !reply.ids.is_empty() {
            return Ok(true);
        }
        ensure!(reply.next.is_none_or(|next| next > from), BadReply);
        next = reply.next;
    }
    Ok(false)
}

/// How many of these events a table has counted. No other request may be in flight.
pub(crate) fn count_known(
    client: &mut Client,
    table: (NamespaceId, u64),
    mut ids: Vec<IdPosition>,
) -> anyhow::Result<u64> {
    // Each key has its own reads. One read of the whole range would fetch the ids of all keys in between.
    ids.sort_unstable();
    let mut waiting: Vec<_> = ids.chunk_by(|(hash, _), (next, _)| hash == next).collect();
    let mut in_flight = BTreeMap::new();
    let mut known = 0;
    loop {
        while in_flight.len() < WINDOW
            && let Some(wanted @ &[from @ (last_hash, _), ..]) = waiting.pop()
        {
            let read = ReadEventIds { table, from, last_hash, up_to: ALL_ENTRIES };
            in_flight.insert(client.submit_any(read.into())?, wanted);
        }
        if in_flight.is_empty() {
            return Ok(known);
        }

        let (request, result) = client.next_done().context("the result of a request was lost")?;
        let Some(wanted) = in_flight.remove(&request) else { continue };
        let reply = result.and_then(Answer::into_reply::<ReadEventIds>)?;
        let counted = reply.ids.iter().filter(|(_, id)| id.verdict == EventVerdict::Counted);
        known += counted.filter(|(hash, id)| wanted.binary_search(&(*hash, id.digest)).is_ok()).count() as u64;

        // A hot key has more ids than fit in a reply.
        let done = wanted.partition_point(|id| reply.next.is_none_or(|next| *id < next));
        ensure!(done > 0, BadReply);
        if done < wanted.len() {
            waiting.push(&wanted[done..]);
        }
    }
}
