//! Restores what belongs to no count: the event ids of keys that are gone, and what namespaces have forgotten.
//!
//! It runs after the counts. Every call is idempotent, so a run that resumes repeats all of them.

use super::event_ids::send_queued;
use super::journal::Journal;
use super::sources::Content;
use super::{Restore, amount};
use crate::requests::periods::Retention;
use crate::requests::ranges;
use crate::warn;
use anyhow::{Context, Result};
use dkc::backup::{IdQueue, KeylessIds, Summary};
use dkc::client::blocking::Client;
use dkc::client::{ClientError, Namespace};
use dkc::types::error::ErrorCode;
use dkc::types::ids::KeyHash;
use dkc::types::namespace::TableKey;
use dkc::wire::calls::backups::ReadFullCatalog;
use dkc::wire::calls::event_ids::{HashedId, RestoreEventIds, RestoreKeylessIds};
use dkc::wire::calls::history::{History, RestoreHistory};
use std::collections::BTreeSet;

const RISK: &str = "so a replay may count their events again";

impl Restore<'_> {
    /// With --partial, it gives up on the ids if memory is full.
    pub(super) fn restore_history(&self, client: &mut Client, journal: &mut Journal) -> Result<()> {
        let result = self.restore_ids(client, journal);
        let code = result.as_ref().err().and_then(|error| error.downcast_ref().and_then(ClientError::code));
        match code {
            Some(ErrorCode::MemoryFull) if self.args.partial => {
                warn(&format!("memory is full, so some event ids of deleted keys are left out, {RISK}"));
            }
            Some(ErrorCode::MemoryFull) => {
                result.context("no room for the event ids of deleted keys; add memory, or use --partial")?;
            }
            _ => result.context("cannot restore the event ids of deleted keys")?,
        }

        // The markers of deleted keys are among their ids. Without them, the times of forgotten ids apply to all keys.
        let has_all_markers = !self.sources.has_keyless_ids()
            || (code.is_none() && self.sources.part.has_all_keys() && !journal.record.omits_copies);
        for saved in &self.sources.part.namespaces {
            let to = &self.target.namespaces[&saved.id];
            let mut history = History { namespace: to.id, cleared: to.cleared, ..self.sources.history(saved) };
            history.deleted_below = match history.deleted_below {
                saved @ 1.. if self.sources.part.has_whole_namespaces() => deleted_below(client, to, saved)?,
                _ => 0,
            };
            if !has_all_markers {
                history.event_times.coarsen();
            }
            if !history.is_empty() {
                client.control(RestoreHistory(history))?;
            }
            journal.note_progress(client)?;
        }
        Ok(())
    }

    /// The ids whose hashes hold in the cluster, and those that every shard needs a copy of.
    pub(super) fn divide_keyless(&self, block: KeylessIds) -> (Vec<HashedId>, Vec<HashedId>) {
        let KeylessIds { table, ids } = block;
        let saved = table.scope.hasher(self.sources.summaries[0].header.routing_seed);
        let hasher = self.target.scope(table.scope).map(|_| self.target.hasher(table.scope));
        ids.into_iter().partition(|(hash, _)| hasher == Some(saved) && *hash != KeyHash(0))
    }

    /// Restores the ids that the files have without a key, and those of keys that have expired since.
    fn restore_ids(&self, client: &mut Client, journal: &mut Journal) -> Result<()> {
        let may_expire = |file: &Summary| file.deadlines.keys().any(|table| file.ids.contains_key(table));
        let has_keyless = self.sources.part.has_all_keys() && self.sources.has_keyless_ids();
        if !has_keyless && !self.sources.summaries.iter().any(may_expire) {
            return Ok(());
        }

        let now = client.control(ReadFullCatalog::default())?.time.context("the cluster's time is not known")?;
        let (mut queue, mut created) = (IdQueue::new(self.target.routing_seed), BTreeSet::new());
        let (mut restored, mut omitted) = (0, 0);
        self.sources.read("restoring event ids", |content| {
            journal.note_progress(client)?;
            let (table, (hashed, mut copied)) = match content {
                Content::Ids(block, ids) if self.target.scope(block.table.scope).is_some() => {
                    let hasher = self.target.hasher(block.table.scope);
                    let rows = block.rows().filter(|(_, state)| state.deadline.is_some_and(|at| at.0 / 1_000 <= now.0));
                    let expired = BTreeSet::from_iter(rows.map(|(key, _)| key));
                    let rows = ids.rows().filter(|(key, _)| expired.contains(key));
                    let ids = rows.flat_map(|(key, ids)| ids.iter().map(move |id| (hasher.hash(key), *id)));
                    (block.table.scope, (ids.collect(), Vec::new()))
                }
                Content::KeylessIds(block) => (block.table.scope, self.divide_keyless(block)),
                Content::Keys(_) | Content::Ids(..) => return Ok(()),
            };
            if !self.target.selects(table) || self.target.is_left_out(table) {
                return Ok(());
            }
            if journal.record.omits_copies {
                omitted += std::mem::take(&mut copied).len() as u64;
            }
            restored += (hashed.len() + copied.len()) as u64;

            // A shard without keys of the table has no such table yet. The call for all shards creates it.
            let (to, period) = (&self.target.namespaces[&table.namespace], table.period);
            if !copied.is_empty() || (!hashed.is_empty() && created.insert(table)) {
                copied.sort_unstable();
                let call = RestoreEventIds { table: (to.id, period), cleared: to.cleared, ids: copied };
                client.control(RestoreKeylessIds(call))?;
            }
            queue.push_hashed(to, period, hashed);
            send_queued(client, &mut queue)
        })?;

        if restored > 0 {
            warn(&format!("{} of deleted or expired keys restored", amount(restored, "event id")));
        }
        if omitted > 0 {
            warn(&format!("{} of deleted keys left out for lack of memory, {RISK}", amount(omitted, "event id")));
        }
        Ok(())
    }
}

/// Lowers the saved mark of deleted periods, so that it hides no period that has keys in the cluster.
fn deleted_below(client: &mut Client, namespace: &Namespace, saved: u64) -> Result<u64> {
    // A mark in the future is from a wrong clock.
    if Retention::of(client, namespace)?.is_none_or(|retention| saved > retention.present) {
        return Ok(0);
    }
    let [first, last] = [0, saved - 1].map(|period| TableKey { namespace: namespace.id, period });
    let mut mark = saved;
    ranges::for_each_block(client, first..=last, Vec::new(), |block| {
        mark = mark.min(block.table.scope.period);
        true
    })?;
    Ok(mark)
}
