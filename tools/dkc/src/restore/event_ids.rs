//! Sends the event ids of the keys whose counts were restored, and finds the events that were counted twice.
//!
//! Only the reply to a block says which keys that are. The session keeps the replies to a group of blocks until the
//! next group is sent, and the next group waits for the ids. So a run that resumes gets the same replies, and sends the
//! same ids.
//!
//! A restored id never replaces one that the cluster has, and its deadline differs from that in the backup. So an id with
//! another deadline was stored by a client. Its log index shows whether that was before or after its count was restored.

use super::amount;
use super::sender::{Request, read_counts};
use super::target::Target;
use crate::requests::call_all;
use crate::requests::event_ids::{self, ALL_ENTRIES};
use crate::warn;
use anyhow::{Context, Result};
use dkc::backup::{Block, IdQueue};
use dkc::client::blocking::Client;
use dkc::client::core::Answer;
use dkc::types::event::{EventRecord, EventVerdict};
use dkc::types::ids::Index;
use dkc::types::limits::ROUND_REQUESTS_MAX;
use dkc::types::namespace::TableKey;
use dkc::wire::calls::event_ids::{IdPosition, RestoreEventIds};
use dkc::wire::calls::restores::RestoreMode;
use std::collections::BTreeMap;

pub(super) struct IdSender {
    queue: IdQueue,
    restored: u64,
    expired: u64,
    /// Events that both the backup and the cluster have counted, for keys that exist in both.
    known: u64,
}

/// An event of a restored key that has another count than in the backup.
struct Suspect {
    /// The restored deadline of its id.
    deadline: u32,
    /// The log entry that restored its count.
    index: Index,
    /// Whether its saved count was added to the key. A client may have created that even after it was found missing.
    was_added: bool,
    /// Whether its namespace is the one that was backed up. Then its ids have outlived its delete, and are not replays.
    is_original: bool,
}

impl IdSender {
    pub(super) fn new(target: &Target) -> IdSender {
        IdSender { queue: IdQueue::new(target.routing_seed), restored: 0, expired: 0, known: 0 }
    }

    /// Restores the ids of the keys that answered requests have restored. Returns whether the cluster has counted any
    /// of their events by itself too.
    pub(super) fn send(
        &mut self,
        client: &mut Client,
        target: &Target,
        mode: RestoreMode,
        answered: &[Request],
    ) -> Result<bool> {
        let (answered, mut suspects) = (answered.iter().filter(|request| !request.ids.is_empty()), BTreeMap::new());
        for request @ Request { block, .. } in answered.clone() {
            // Expired ids are sent, too. The clock of a new cluster may be wrong, and its sweeps wait until they can
            // trust it.
            let ids =
                Vec::from_iter(request.restored_ids().flat_map(|(key, ids)| ids.iter().map(move |id| (key, *id))));
            self.restored += ids.len() as u64;
            self.expired += ids.iter().filter(|(_, id)| u64::from(id.deadline) < target.now.0).count() as u64;
            let table = block.table.scope;
            self.queue.push(&target.namespaces[&table.namespace], table.period, ids.into_iter());
        }
        send_queued(client, &mut self.queue)?;

        // Only a key that a client has written too can have counted an event twice.
        let counts = read_counts(client, answered.clone().map(|request| (request.scope, &request.block)))?;
        for (request @ Request { block, existing, indexes, .. }, counts) in answered.zip(counts) {
            let rows = block.rows().zip(counts).zip(indexes);
            let written = rows.filter(|(((key, saved), now), _)| *now != Some(saved.count) || existing.contains(*key));
            let written = BTreeMap::from_iter(written.map(|(((key, _), _), index)| (key, *index)));
            let rows = request.restored_ids().filter(|(key, _)| written.contains_key(key));
            for (key, id, deadline) in counted_events(target, block, rows) {
                let is_original = target.is_origin_of(block.table);
                let was_added = mode == RestoreMode::Add && !block.table.scope.metering.is_companion();
                suspects.insert(id, Suspect { deadline, index: written[key], was_added, is_original });
            }
        }

        let all = event_ids::find(client, suspects.keys().copied().collect(), |_| ALL_ENTRIES)?;
        let is_foreign = |id: &(TableKey, IdPosition)| all[id] != suspects[id].deadline;
        let open = all.keys().copied().filter(|id| is_foreign(id) || suspects[id].was_added);
        let before = event_ids::find(client, open.collect(), |id| Index(suspects[&id].index.0.saturating_sub(1)))?;

        let replayed = all.keys().filter(|id| is_foreign(id) && !before.contains_key(id)).count() as u64;
        if replayed > 0 {
            let events = amount(replayed, "event");
            warn(&format!("clients have replayed {events} whose counts were restored but whose ids were not yet"));
        }
        let mut summed = before.keys().map(|id| &suspects[id]).filter(|event| event.was_added);
        self.known += summed.clone().count() as u64;
        Ok(replayed > 0 || summed.any(|event| !event.is_original))
    }

    pub(super) fn report(&self) {
        let [restored, known, expired] = [self.restored, self.known, self.expired].map(|ids| amount(ids, "event id"));
        warn(&format!("{restored} restored in this run"));
        if self.known > 0 {
            warn(&format!(
                "the cluster already knew {known} of existing keys: each such event is now counted twice, unless its \
                 key was deleted after the cluster had counted it"
            ));
        }
        if self.expired > 0 {
            warn(&format!("the TTL has passed for {expired}, so copies may be counted again"));
        }
    }
}

/// The counted events among ids of a block: each key, the id as the cluster would store it, and its deadline.
pub(super) fn counted_events<'a>(
    target: &Target,
    block: &Block,
    rows: impl Iterator<Item = (&'a [u8], &'a [EventRecord])>,
) -> impl Iterator<Item = (&'a [u8], (TableKey, IdPosition), u32)> {
    let scope = block.table.scope;
    let table = TableKey { namespace: target.namespaces[&scope.namespace].id, period: scope.period };
    let hasher = target.hasher(scope);
    rows.flat_map(move |(key, ids)| {
        let (hash, counted) = (hasher.hash(key), ids.iter().filter(|id| id.verdict == EventVerdict::Counted));
        counted.map(move |id| (key, (table, (hash, id.digest)), id.deadline))
    })
}

/// Restores all ids of a queue.
pub(super) fn send_queued(client: &mut Client, queue: &mut IdQueue) -> Result<()> {
    let scope = client.scope();
    loop {
        let calls: Vec<_> = std::iter::from_fn(|| queue.pop()).take(ROUND_REQUESTS_MAX).collect();
        if calls.is_empty() {
            return Ok(());
        }
        let results = call_all(client, calls.iter().map(|call| (scope, call.clone().into())));
        for (call, result) in calls.into_iter().zip(results) {
            let reply = result.and_then(Answer::into_reply::<RestoreEventIds>);
            queue.replied(call, reply.context("cannot restore event ids")?)?;
        }
    }
}
