//! Sends the event ids of the keys whose counts were restored, and finds the events that were counted twice.
//!
//! Only the reply to a block says which keys that are. The session keeps the replies to a group of blocks until the
//! next group is sent, and the next group waits for the ids. So a run that resumes gets the same replies, and sends the
//! same ids.
//!
//! A restored id never replaces one that the cluster has, and its deadline is later than in the backup. So an id with
//! another deadline was stored by a client. Its log index shows whether that was before or after its count was restored.

use super::target::Target;
use crate::requests::call_all;
use crate::requests::event_ids::{self, ALL_ENTRIES};
use crate::warn;
use anyhow::Context;
use dkc::backup::{IdBlock, IdQueue, Table};
use dkc::client::blocking::Client;
use dkc::client::core::Answer;
use dkc::types::event::EventVerdict;
use dkc::types::ids::{Index, KeyHash};
use dkc::types::keys::PackedKeys;
use dkc::types::limits::ROUND_REQUESTS_MAX;
use dkc::types::namespace::TableKey;
use dkc::types::plural::counted;
use dkc::wire::calls::event_ids::{IdPosition, RestoreEventIds};
use indicatif::HumanCount;
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct IdSender {
    pub(super) queue: IdQueue,
    restored: u64,
    expired: u64,
    /// Events that both the backup and the cluster have counted, for keys that exist in both.
    known: u64,
    /// The events to check, each with its restored deadline.
    suspects: BTreeMap<(TableKey, IdPosition), (u32, Written)>,
}

/// A restored key that has another count than in the backup.
#[derive(Clone, Copy)]
pub(super) struct Written {
    /// The log entry that restored its count.
    pub(super) index: Index,
    /// Whether it existed before --add.
    pub(super) has_existed: bool,
    /// Whether its namespace is the one that was backed up. Then its ids have outlived its delete, and are not replays.
    pub(super) is_original: bool,
}

impl IdSender {
    pub(super) fn new(target: &Target) -> IdSender {
        IdSender {
            queue: IdQueue::new(target.routing_seed),
            restored: 0,
            expired: 0,
            known: 0,
            suspects: BTreeMap::new(),
        }
    }

    /// Queues the ids that a block has for the `restored` keys of a table.
    pub(super) fn push(&mut self, target: &Target, Table { scope, .. }: Table, restored: &PackedKeys, block: &IdBlock) {
        // Expired ids are sent, too. The clock of a new cluster may be wrong, and its sweeps wait until they can trust
        // it.
        let restored: BTreeSet<&[u8]> = restored.iter().collect();
        let rows = block.rows().filter(|(key, _)| restored.contains(key));
        let ids = rows.flat_map(|(key, ids)| ids.iter().map(move |id| (key, *id))).inspect(|(_, id)| {
            self.restored += 1;
            self.expired += u64::from(u64::from(id.deadline) < target.now.0);
        });
        self.queue.push(&target.namespaces[&scope.namespace], scope.period, ids);
    }

    /// Notes the events of these keys for [`IdSender::count_doubled`].
    pub(super) fn suspect(&mut self, target: &Target, table: Table, keys: &BTreeMap<&[u8], Written>, block: &IdBlock) {
        let events = counted_events(target, table, block, |key| keys.contains_key(key));
        self.suspects.extend(events.map(|(key, id, deadline)| (id, (deadline, keys[key]))));
    }

    /// How many of the noted events the cluster has counted by itself too. Their ids must have been restored.
    pub(super) fn count_doubled(&mut self, client: &mut Client) -> anyhow::Result<u64> {
        let suspects = std::mem::take(&mut self.suspects);
        let all = event_ids::find(client, suspects.keys().copied().collect(), |_| ALL_ENTRIES)?;
        let is_foreign = |id: &(TableKey, IdPosition)| all[id] != suspects[id].0;
        let open = all.keys().copied().filter(|id| is_foreign(id) || suspects[id].1.has_existed);
        let before = event_ids::find(client, open.collect(), |id| Index(suspects[&id].1.index.0.saturating_sub(1)))?;

        let replayed = all.keys().filter(|id| is_foreign(id) && !before.contains_key(id)).count() as u64;
        if replayed > 0 {
            let events = counted(HumanCount(replayed), "event");
            warn(&format!("clients have replayed {events} whose counts were restored but whose ids were not yet"));
        }
        let summed = || before.keys().map(|id| suspects[id].1).filter(|key| key.has_existed);
        self.known += summed().count() as u64;
        Ok(replayed + summed().filter(|key| !key.is_original).count() as u64)
    }

    pub(super) fn report(&self) {
        let [restored, known, expired] =
            [self.restored, self.known, self.expired].map(|ids| counted(HumanCount(ids), "event id"));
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

/// The counted events of the wanted keys in a block: each key, the id as the cluster would store it, and its deadline.
pub(super) fn counted_events<'a>(
    target: &Target,
    Table { scope, .. }: Table,
    block: &'a IdBlock,
    is_wanted: impl Fn(&[u8]) -> bool,
) -> impl Iterator<Item = (&'a [u8], (TableKey, IdPosition), u32)> {
    let table = TableKey { namespace: target.namespaces[&scope.namespace].id, period: scope.period };
    let seed = table.namespace.routing_seed(target.routing_seed);
    block.rows().filter(move |(key, _)| is_wanted(key)).flat_map(move |(key, ids)| {
        let (hash, counted) = (KeyHash::of(seed, key), ids.iter().filter(|id| id.verdict == EventVerdict::Counted));
        counted.map(move |id| (key, (table, (hash, id.digest)), id.deadline))
    })
}

/// Restores all ids of a queue.
pub(super) fn send_queued(client: &mut Client, queue: &mut IdQueue) -> anyhow::Result<()> {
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
