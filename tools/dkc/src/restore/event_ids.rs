//! Sends the event ids of the keys whose counts were restored.
//!
//! Only the reply to a block says which keys that are. The session keeps that reply until the next block is sent, and the
//! next block waits for the ids. So a run that resumes gets the same reply, and sends the same ids.

use crate::input::sink::WINDOW;
use crate::output::backups::counted;
use crate::requests::event_ids::count_known;
use crate::warn;
use anyhow::{Context, bail};
use dkc::backup::{IdBlock, IdQueue};
use dkc::client::blocking::Client;
use dkc::client::core::Answer;
use dkc::client::{ClientError, Namespace};
use dkc::types::error::ErrorCode;
use dkc::types::event::EventVerdict;
use dkc::types::ids::{KeyHash, UnixSeconds};
use dkc::types::keys::PackedKeys;
use dkc::wire::calls::backups::ReadFullCatalog;
use dkc::wire::calls::event_ids::{ReadEventIds, RestoreEventIds};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone)]
pub(super) struct IdSender {
    queue: IdQueue,
    routing_seed: u64,
    /// The cluster's time when the restore began; 0 if it was not known.
    start: UnixSeconds,
    restored: u64,
    expired: u64,
    /// Events that both the backup and the cluster have counted, for keys that exist in both.
    known: u64,
}

impl IdSender {
    /// Fails if the cluster cannot take event ids. With `is_partial`, returns `None` instead.
    pub(super) fn new(client: &mut Client, is_partial: bool) -> anyhow::Result<Option<IdSender>> {
        match client.control(ReadEventIds::default()) {
            Ok(_) => {}
            Err(error) if error.code() != Some(ErrorCode::Unsupported) => return Err(error.into()),
            Err(_) if is_partial => {
                warn("event ids left out: the cluster needs an upgrade for them");
                return Ok(None);
            }
            Err(_) => {
                let text =
                    "the backup has event ids: upgrade the cluster and finalize that, or leave them out with --partial";
                bail!(ClientError::Refused { code: ErrorCode::Unsupported, text: text.to_owned() });
            }
        }
        let catalog = client.control(ReadFullCatalog::default())?;
        let (queue, start) = (IdQueue::new(catalog.routing_seed), catalog.time.unwrap_or_default());
        Ok(Some(IdSender { queue, routing_seed: catalog.routing_seed, start, restored: 0, expired: 0, known: 0 }))
    }

    /// Notes how many events of these keys the cluster has counted by itself. Call it before their ids are sent.
    pub(super) fn note_known(
        &mut self,
        client: &mut Client,
        (namespace, period): (&Namespace, u64),
        keys: &BTreeSet<&[u8]>,
        block: &IdBlock,
    ) -> anyhow::Result<()> {
        let mut positions = Vec::new();
        for (key, ids) in block.rows().filter(|(key, _)| keys.contains(key)) {
            let hash = KeyHash::of(namespace.id.routing_seed(self.routing_seed), key);
            positions.extend(ids.iter().filter(|id| id.verdict == EventVerdict::Counted).map(|id| (hash, id.digest)));
        }
        self.known += count_known(client, (namespace.id, period), positions).context("cannot read event ids")?;
        Ok(())
    }

    /// Restores the ids that a block has for these keys, and waits for all replies. No other request may be in flight.
    pub(super) fn send(
        &mut self,
        client: &mut Client,
        (namespace, period): (&Namespace, u64),
        keys: &PackedKeys,
        block: &IdBlock,
    ) -> anyhow::Result<()> {
        let keys: BTreeSet<&[u8]> = keys.iter().collect();
        let rows = block.rows().filter(|(key, _)| keys.contains(key));
        let ids = rows.flat_map(|(key, ids)| ids.iter().map(move |id| (key, *id)));
        // Expired ids are sent, too. The clock of a new cluster may be wrong, and its sweeps wait until they can trust it.
        let ids = ids.inspect(|(_, id)| {
            self.restored += 1;
            self.expired += u64::from(u64::from(id.deadline) < self.start.0);
        });
        self.queue.push(namespace, period, ids);
        self.flush(client).context("cannot restore event ids")
    }

    fn flush(&mut self, client: &mut Client) -> anyhow::Result<()> {
        let mut in_flight = BTreeMap::new();
        loop {
            while in_flight.len() < WINDOW
                && let Some(call) = self.queue.pop()
            {
                in_flight.insert(client.submit_any(call.clone().into())?, call);
            }
            if in_flight.is_empty() {
                return Ok(());
            }
            let (id, result) = client.next_done().context("the result of a request was lost")?;
            if let Some(call) = in_flight.remove(&id) {
                self.queue.replied(call, result.and_then(Answer::into_reply::<RestoreEventIds>)?)?;
            }
        }
    }

    pub(super) fn report(&self) {
        warn(&format!("{} restored in this run", counted(self.restored, "event id")));
        if self.known > 0 {
            warn(&format!(
                "the cluster already knew {} of existing keys: each such event now counts twice, unless its key was \
                 deleted after the cluster had counted it; for exact counts, restore into a cleared namespace or a \
                 new cluster, and only then deliver events again",
                counted(self.known, "event id")
            ));
        }
        if self.expired > 0 {
            warn(&format!("the TTL has passed for {}, so copies may count again", counted(self.expired, "event id")));
        }
    }
}
