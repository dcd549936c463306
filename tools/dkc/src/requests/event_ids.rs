//! Looks for event ids in the cluster, for warnings.

use super::{call_all, ranges};
use anyhow::ensure;
use dkc::backup::{BadReply, Piece, ReadAhead, Walk, Wanted};
use dkc::client::blocking::Client;
use dkc::types::event::EventVerdict;
use dkc::types::ids::Index;
use dkc::types::limits::ROUND_REQUESTS_MAX;
use dkc::types::namespace::TableKey;
use dkc::wire::calls::event_ids::{IdPosition, ReadEventIds};
use std::collections::BTreeMap;

/// A log index that is far ahead of every shard. Servers compare 40 bits of it, so `u64::MAX` would hide all ids.
pub(crate) const ALL_ENTRIES: Index = Index(1 << 39);

/// Whether any table of a walk has event ids. Only the tables count that `is_wanted` accepts.
pub(crate) fn exist(client: &mut Client, walk: Walk, is_wanted: impl Fn(TableKey) -> bool) -> anyhow::Result<bool> {
    let mut walk = ReadAhead::new(walk, Wanted::AnyId);
    while let Some(piece) = ranges::next(client, &mut walk)? {
        if let Piece::KeysWithIds(step) = piece
            && is_wanted(step.block.table.scope.table_key())
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Those of these events that their tables have counted, each with its deadline. `up_to` is the last log entry that
/// counts for an event. It must be the same for all events of a key.
pub(crate) fn find(
    client: &mut Client,
    mut ids: Vec<(TableKey, IdPosition)>,
    up_to: impl Fn((TableKey, IdPosition)) -> Index,
) -> anyhow::Result<BTreeMap<(TableKey, IdPosition), u32>> {
    // Each key has its own reads. One read of the whole range would fetch the ids of all keys in between.
    ids.sort_unstable();
    let mut waiting: Vec<_> = ids.chunk_by(|(table, id), (other, next)| (table, id.0) == (other, next.0)).collect();
    let scope = client.scope();
    let mut known = BTreeMap::new();
    while !waiting.is_empty() {
        let round = waiting.split_off(waiting.len().saturating_sub(ROUND_REQUESTS_MAX));
        let reads = round.iter().map(|wanted| {
            let (table, from) = wanted[0];
            (scope, ReadEventIds { table: table.into(), from, last_hash: from.0, up_to: up_to(wanted[0]) }.into())
        });
        for (wanted, result) in round.iter().zip(call_all(client, reads)) {
            let reply = result?.into_reply::<ReadEventIds>()?;
            let is_wanted = |id: IdPosition| wanted.binary_search_by_key(&id, |(_, id)| *id).is_ok();
            let counted = reply.ids.iter().filter(|(_, id)| id.verdict == EventVerdict::Counted);
            let found = counted.map(|(hash, id)| ((*hash, id.digest), id.deadline));
            known.extend(found.filter(|(id, _)| is_wanted(*id)).map(|(id, deadline)| ((wanted[0].0, id), deadline)));

            // A hot key has more ids than fit in a reply.
            let done = wanted.partition_point(|(_, id)| reply.next.is_none_or(|next| *id < next));
            ensure!(done > 0, BadReply);
            if done < wanted.len() {
                waiting.push(&wanted[done..]);
            }
        }
    }
    Ok(known)
}
