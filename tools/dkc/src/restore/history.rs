//! Restores what belongs to no count: the event ids of keys that are gone, and what namespaces have forgotten.
//!
//! It runs after the counts. Every call is idempotent, so a run that resumes repeats all of them.

use super::Restore;
use super::event_ids::send_queued;
use super::journal::Journal;
use super::sources::Content;
use super::target::Target;
use crate::requests::periods::Retention;
use crate::requests::ranges;
use crate::warn;
use anyhow::Context;
use dkc::backup::{IdQueue, KeylessIds, Summary};
use dkc::client::blocking::Client;
use dkc::client::{ClientError, Namespace};
use dkc::types::error::ErrorCode;
use dkc::types::ids::KeyHash;
use dkc::types::namespace::{PartScope, TableKey};
use dkc::types::plural::counted;
use dkc::wire::calls::backups::ReadFullCatalog;
use dkc::wire::calls::event_ids::{HashedId, RestoreEventIds, RestoreKeylessIds};
use dkc::wire::calls::history::{History, RestoreHistory};
use indicatif::HumanCount;
use std::collections::BTreeSet;

const RISK: &str = "so a replay may count their events again";

impl Restore<'_> {
    /// With --partial, it gives up on the ids if memory is full.
    pub(super) fn restore_history(
        &self,
        client: &mut Client,
        target: &Target,
        journal: &mut Journal,
    ) -> anyhow::Result<()> {
        let result = self.restore_ids(client, target, journal);
        // Only some shards may have refused the call.
        let code = result.as_ref().err().and_then(|error| match error.downcast_ref()? {
            ClientError::Unknown { last, .. } => *last,
            error => error.code(),
        });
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
        let has_all_markers = self.sources.summaries.iter().all(|file| file.keyless_ids == 0)
            || (code.is_none() && self.part.has_all_keys() && !journal.record.omits_copies);
        for saved in &self.part.namespaces {
            let to = &target.namespaces[&saved.id];
            let mut history = History { namespace: to.id, cleared: to.cleared, ..self.sources.history(saved) };
            history.deleted_below = match history.deleted_below {
                saved @ 1.. if self.part.has_whole_namespaces() => deleted_below(client, to, saved)?,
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
    pub(super) fn divide_keyless(&self, target: &Target, block: KeylessIds) -> (Vec<HashedId>, Vec<HashedId>) {
        let KeylessIds { table, ids } = block;
        let saved_seed = table.scope.namespace.routing_seed(self.sources.summaries[0].header.routing_seed);
        let seed = target.scope(table.scope).map(|to| to.namespace.routing_seed(target.routing_seed));
        ids.into_iter().partition(|(hash, _)| seed == Some(saved_seed) && *hash != KeyHash(0))
    }

    /// Restores the ids that the files have without a key, and those of keys that have expired since.
    fn restore_ids(&self, client: &mut Client, target: &Target, journal: &mut Journal) -> anyhow::Result<()> {
        // Nothing shows whether an id without a key is among the selected keys.
        let has_all_keys = self.part.has_all_keys();
        let has_any = |file: &Summary| {
            (has_all_keys && file.keyless_ids > 0) || file.deadlines.keys().any(|table| file.ids.contains_key(table))
        };
        if !self.sources.summaries.iter().any(has_any) {
            return Ok(());
        }

        let now = client.control(ReadFullCatalog::default())?.time.context("the cluster's time is not known")?;
        let (mut queue, mut created) = (IdQueue::new(target.routing_seed), BTreeSet::new());
        let (mut last, mut expired, mut restored, mut omitted) = (PartScope::DEFAULT, BTreeSet::new(), 0, 0);
        self.sources.read("restoring event ids", &self.part, |content| {
            journal.note_progress(client)?;
            let (table, (hashed, mut copied)) = match content {
                Content::Keys(block) => {
                    let rows = block.rows().filter(|(_, state)| state.deadline.is_some_and(|at| at.0 / 1_000 <= now.0));
                    (last, expired) = (block.table.scope, rows.map(|(key, _)| key.to_vec()).collect());
                    return Ok(());
                }
                Content::Ids(block) if let Some(to) = target.scope(last) => {
                    let seed = to.namespace.routing_seed(target.routing_seed);
                    let rows = block.rows().filter(|(key, _)| expired.contains(*key));
                    let ids = rows.flat_map(|(key, ids)| ids.iter().map(move |id| (KeyHash::of(seed, key), *id)));
                    (last, (ids.collect(), Vec::new()))
                }
                Content::KeylessIds(block) if has_all_keys => (block.table.scope, self.divide_keyless(target, block)),
                Content::Ids(_) | Content::KeylessIds(_) => return Ok(()),
            };
            if !target.selects(table) || target.is_left_out(table) {
                return Ok(());
            }
            if journal.record.omits_copies {
                omitted += std::mem::take(&mut copied).len() as u64;
            }
            restored += (hashed.len() + copied.len()) as u64;

            // A shard without keys of the table has no such table yet. The call for all shards creates it.
            let (to, period) = (&target.namespaces[&table.namespace], table.period);
            if !copied.is_empty() || (!hashed.is_empty() && created.insert(table)) {
                copied.sort_unstable();
                let call = RestoreEventIds { table: (to.id, period), cleared: to.cleared, ids: copied };
                client.control(RestoreKeylessIds(call))?;
            }
            queue.push_hashed(to, period, hashed);
            send_queued(client, &mut queue)
        })?;

        let ids = |count| counted(HumanCount(count), "event id");
        if restored > 0 {
            warn(&format!("{} of deleted or expired keys restored", ids(restored)));
        }
        if omitted > 0 {
            warn(&format!("{} of deleted keys left out for lack of memory, {RISK}", ids(omitted)));
        }
        Ok(())
    }
}

/// Lowers the saved mark of deleted periods, so that it hides no period that has keys in the cluster.
fn deleted_below(client: &mut Client, namespace: &Namespace, saved: u64) -> anyhow::Result<u64> {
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
