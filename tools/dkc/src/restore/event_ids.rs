//! Sends the event ids of the keys whose counts were restored.
//!
//! Only the reply to a block says which keys that are. The session keeps the replies to a group of blocks until the
//! next group is sent, and the next group waits for the ids. So a run that resumes gets the same replies, and sends the
//! same ids.

use crate::requests::call_all;
use crate::requests::event_ids::{count_known, count_known_if};
use crate::warn;
use anyhow::Context;
use dkc::backup::{IdBlock, IdQueue};
use dkc::client::Namespace;
use dkc::client::blocking::Client;
use dkc::client::core::Answer;
use dkc::types::event::EventVerdict;
use dkc::types::ids::{KeyHash, NamespaceId, UnixSeconds};
use dkc::types::keys::PackedKeys;
use dkc::types::limits::ROUND_REQUESTS_MAX;
use dkc::types::namespace::TableKey;
use dkc::types::plural::counted;
use dkc::wire::calls::backups::ReadFullCatalog;
use dkc::wire::calls::event_ids::{IdPosition, RestoreEventIds};
use indicatif::HumanCount;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone)]
pub(super) struct IdSender {
    queue: IdQueue,
    /// The counted events in the queue whose keys existed before --add.
    summed: Vec<(TableKey, IdPosition)>,
    routing_seed: u64,
    /// The cluster's time when the restore began; 0 if it was not known.
    start: UnixSeconds,
    restored: u64,
    expired: u64,
    /// Events that both the backup and the cluster have counted, for keys that exist in both.
    known: u64,
    /// Events that were delivered again after their counts were restored, and before their ids were.
    pub(super) doubled: u64,
}

impl IdSender {
    pub(super) fn new(client: &mut Client) -> anyhow::Result<IdSender> {
        let catalog = client.control(ReadFullCatalog::default())?;
        let queue = IdQueue::new(catalog.routing_seed);
        let start = catalog.time.unwrap_or_default();
        let routing_seed = catalog.routing_seed;
        Ok(IdSender { queue, summed: Vec::new(), routing_seed, start, restored: 0, expired: 0, known: 0, doubled: 0 })
    }

    /// Queues the ids that a block has for the `restored` keys. The `existing` keys had a count before.
    pub(super) fn push(
        &mut self,
        (namespace, period): (&Namespace, u64),
        restored: &PackedKeys,
        existing: &BTreeSet<Vec<u8>>,
        block: &IdBlock,
    ) {
        let restored: BTreeSet<&[u8]> = restored.iter().collect();
        let rows = || block.rows().filter(|(key, _)| restored.contains(key));
        let is_summed = |key: &[u8]| restored.contains(key) && existing.contains(key);
        self.summed.extend(self.counted_events((namespace.id, period), block, is_summed).into_keys());

        // Expired ids are sent, too. The clock of a new cluster may be wrong, and its sweeps wait until they can trust
        // it.
        let ids = rows().flat_map(|(key, ids)| ids.iter().map(move |id| (key, *id))).inspect(|(_, id)| {
            self.restored += 1;
            self.expired += u64::from(u64::from(id.deadline) < self.start.0);
        });
        self.queue.push(namespace, period, ids);
    }

    /// How many of the events that a block has for these keys the cluster has counted.
    pub(super) fn count_known(
        &self,
        client: &mut Client,
        table: (NamespaceId, u64),
        keys: &PackedKeys,
        block: &IdBlock,
    ) -> anyhow::Result<u64> {
        let keys: BTreeSet<&[u8]> = keys.iter().collect();
        count_known(client, self.counted_events(table, block, |key| keys.contains(key)).into_keys().collect())
    }

    /// Reports the events of these keys that a client has delivered before their ids were restored. Such an id has
    /// another deadline than in the backup.
    pub(super) fn report_doubled(
        &mut self,
        client: &mut Client,
        table: (NamespaceId, u64),
        keys: &BTreeSet<&[u8]>,
        block: &IdBlock,
    ) -> anyhow::Result<()> {
        let saved = self.counted_events(table, block, |key| keys.contains(key));
        let doubled = count_known_if(client, saved.keys().copied().collect(), |id, deadline| saved[&id] != deadline)?;
        if doubled > 0 {
            warn(&format!(
                "clients have replayed {} whose counts were restored but whose ids were not yet, so they are counted \
                 twice; stop the clients, clear the namespace or use a new cluster, restore again, and then replay",
                counted(HumanCount(doubled), "event")
            ));
        }
        self.doubled += doubled;
        Ok(())
    }

    /// The counted events of the wanted keys in a block, as the cluster would store them, with their deadlines.
    fn counted_events(
        &self,
        (namespace, period): (NamespaceId, u64),
        block: &IdBlock,
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> BTreeMap<(TableKey, IdPosition), u32> {
        let mut events = BTreeMap::new();
        for (key, ids) in block.rows().filter(|(key, _)| is_wanted(key)) {
            let hash = KeyHash::of(namespace.routing_seed(self.routing_seed), key);
            let counted = ids.iter().filter(|id| id.verdict == EventVerdict::Counted);
            events.extend(counted.map(|id| ((TableKey { namespace, period }, (hash, id.digest)), id.deadline)));
        }
        events
    }

    /// Restores the queued ids, and waits for all replies.
    pub(super) fn flush(&mut self, client: &mut Client) -> anyhow::Result<()> {
        // Only now can the events that the cluster has counted by itself be told from the restored ones.
        self.known += count_known(client, std::mem::take(&mut self.summed)).context("cannot read event ids")?;

        send_queued(client, &mut self.queue)
    }

    pub(super) fn report(&self) {
        warn(&format!("{} restored in this run", counted(HumanCount(self.restored), "event id")));
        if self.known > 0 {
            warn(&format!(
                "the cluster already knew {} of existing keys: each such event is now counted twice, unless its key \
                 was deleted after the cluster had counted it; for exact counts, restore into a cleared namespace or a \
                 new cluster, and only then deliver events again",
                counted(HumanCount(self.known), "event id")
            ));
        }
        if self.expired > 0 {
            warn(&format!(
                "the TTL has passed for {}, so copies may be counted again",
                counted(HumanCount(self.expired), "event id")
            ));
        }
    }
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
