//! Checks that closed periods are final.
//!
//! A linearizable read is *promised* to be final in two cases:
//!
//! 1. it was sent after a closing of its period had succeeded;
//! 2. it is part of a backup that saves its period as closed. Any read is, together with the closings of the shards
//!    before it and the list of namespaces after it.
//!
//! Until the namespace is reopened, such a read comes after the closing in each shard's log, and agrees with all others.
//! The replay applies no write after the closing is complete, and every acknowledged write must be in the replay. So the
//! read has them all.

use std::collections::BTreeMap;

use super::{ModelRequest, is_local};
use crate::replay::{LoggedChange, Replay};
use crate::workload::ClientRequest;
use dkc_types::closing::Closing;
use dkc_types::ids::{Revision, ShardId};
use dkc_types::namespace::{Namespace, TableKey};
use dkc_wire::calls::Payload;
use dkc_wire::calls::closings::ClosingList;
use dkc_wire::client::{NamespacesRequest, Reply};

/// A request that has its answer.
#[derive(Clone, Copy, Debug)]
struct Answered {
    /// Requests are numbered as they are sent.
    number: usize,
    /// The first request that was sent after the answer.
    next: usize,
}

/// The answers that matter to closed periods, each kind in the order in which they came.
#[derive(Debug, Default)]
pub(crate) struct ClosedPeriods {
    /// Successful closings, each with its namespace afterwards.
    closings: Vec<(Answered, Namespace)>,
    /// The closings of the shards.
    backups: Vec<(Answered, ClosingList)>,
    /// Replies with all namespaces.
    lists: Vec<Answered>,
    /// Linearizable reads of a period.
    reads: Vec<(Answered, TableKey)>,
    /// How many of them were promised to be final.
    pub(crate) final_reads: u64,
}

impl ClosedPeriods {
    pub(super) fn answered(&mut self, number: usize, requests: &[ModelRequest], reply: &Reply) -> Result<(), String> {
        let ModelRequest { ask, counters, .. } = &requests[number];
        let answered = Answered { number, next: requests.len() };
        match (ask, reply) {
            (ClientRequest::Namespaces(request), Reply::Namespaces(all)) => {
                self.lists.push(answered);
                if let NamespacesRequest::Closing { id, change, .. } = request
                    && let Some((through, one)) = change.closes_through().zip(all.iter().find(|one| one.id == *id))
                {
                    if one.closing.pending.is_some_and(|pending| pending.through <= through) {
                        return Err(format!("{change:?} has succeeded, but is incomplete: {:?}", one.closing));
                    }
                    self.closings.push((answered, one.clone()));
                }
            }
            (ClientRequest::Closings, Reply::Call(list)) => {
                self.backups.push((answered, Payload::decode(list).map_err(|error| error.to_string())?));
            }
            (_, Reply::Get(_) | Reply::TopK(_))
                if let Some(period @ 1..) = counters.period.filter(|_| !is_local(ask)) =>
            {
                self.reads.push((answered, TableKey { namespace: counters.namespace, period }));
            }
            _ => {}
        }
        Ok(())
    }

    /// The closings that promise a read to be final.
    fn promises(&self, requests: &[ModelRequest], read: Answered, table: TableKey) -> impl Iterator<Item = Closing> {
        let id = table.namespace;
        let closed = self.closings.iter().rfind(|(closing, one)| closing.next <= read.number && one.id == id);
        let saved = || {
            let (_, before) = self.backups.iter().rfind(|(backup, _)| backup.next <= read.number)?;
            let list = self.lists.iter().find(|list| list.number >= read.next)?;
            let Some(Reply::Namespaces(all)) = &requests[list.number].reply else { return None };
            let after = all.iter().find(|one| one.id == id)?;
            Some((after.periods?, after.closing.held_since(before.of(id))))
        };
        let all = closed.and_then(|(_, one)| Some((one.periods?, one.closing))).into_iter().chain(saved());
        all.filter(move |(periods, closing)| closing.covers(periods.start(table.period))).map(|(_, closing)| closing)
    }

    /// Checks all reads against the logs, and against each other.
    pub(super) fn check(&mut self, requests: &[ModelRequest], found: &BTreeMap<ShardId, Replay>) -> Result<(), String> {
        let mut counts = BTreeMap::<(TableKey, Revision, &[u8]), i64>::new();
        let mut final_reads = 0;
        for &(read, table) in self.reads.iter().filter(|_| !self.closings.is_empty() || !self.backups.is_empty()) {
            for promise in self.promises(requests, read, table) {
                let request = &requests[read.number];
                if !is_still_promised(request, table, promise, found)? {
                    continue;
                }
                final_reads += 1;
                let (ClientRequest::Get { keys, .. }, Some(Reply::Get(reply))) = (&request.ask, &request.reply) else {
                    continue;
                };
                for (key, &count) in keys.iter().zip(&reply.counts) {
                    let first = *counts.entry((table, promise.opened, key)).or_insert(count);
                    if first != count {
                        return Err(format!("{table:?} is closed, but key {key:?} was read as {first} and as {count}"));
                    }
                }
            }
        }
        self.final_reads = final_reads;
        Ok(())
    }
}

/// Whether no shard has reopened or deleted a period by the time of a read.
///
/// # Errors
/// A shard has answered the read before it has closed the period.
fn is_still_promised(
    read: &ModelRequest,
    table: TableKey,
    promise: Closing,
    found: &BTreeMap<ShardId, Replay>,
) -> Result<bool, String> {
    let parts = match &read.reply {
        Some(Reply::Get(reply)) => &reply.parts[..],
        Some(Reply::TopK(reply)) => &reply.parts,
        _ => &[],
    };
    let mut is_promised = true;
    for (part, replay) in parts.iter().filter_map(|part| Some((part, found.get(&part.shard)?))) {
        let (shard, index) = (part.shard, part.applied_index);
        let list = replay.namespaces.range(..=index).next_back().map(|(_, list)| list);
        let settings = list.and_then(|list| list.settings_of(table.namespace));
        let has_ended = list.is_some_and(|list| list.was_dropped(table.namespace))
            || settings.is_some_and(|settings| settings.closing.opened > promise.opened);
        let is_closed = settings
            .is_some_and(|one| one.periods.is_some_and(|periods| one.closing.covers(periods.start(table.period))));
        if !has_ended && !is_closed {
            return Err(format!("shard {shard} at {index}: {table:?} is open, although {promise:?} was promised"));
        }
        let mut changes = replay.entries.iter().take_while(|(at, _)| *at <= index).flat_map(|(_, changes)| changes);
        is_promised &= !has_ended && !changes.any(|change| *change == LoggedChange::Emptied(table));
    }
    Ok(is_promised)
}
