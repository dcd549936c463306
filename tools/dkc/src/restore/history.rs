//! Restores what belongs to no count: the event ids of keys that are gone, and what namespaces have forgotten.
//!
//! It runs after the counts. Every call is idempotent, so a run that resumes repeats all of them.

use super::event_ids::send_queued;
use super::part::Part;
use super::sources::{Content, Sources};
use super::target::Target;
use crate::requests::periods::Retention;
use crate::requests::ranges;
use crate::warn;
use anyhow::Context;
use dkc::backup::{IdQueue, KeylessIds, Piece, ReadAhead, Summary, Walk, Wanted};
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

/// With `is_partial`, it gives up on the ids if memory is full.
pub(super) fn restore(
    client: &mut Client,
    sources: &Sources<'_>,
    part: &Part,
    target: &Target,
    is_partial: bool,
) -> anyhow::Result<()> {
    const RISK: &str = "so a replay may count their events again";
    match restore_ids(client, sources, part, target) {
        Err(error) if code_of(&error) == Some(ErrorCode::MemoryFull) && is_partial => {
            warn(&format!("memory is full, so some event ids of deleted keys are left out, {RISK}"));
        }
        Err(error) if code_of(&error) == Some(ErrorCode::MemoryFull) => {
            return Err(error.context("no room for the event ids of deleted keys; add memory, or use --partial"));
        }
        result => result.context("cannot restore the event ids of deleted keys")?,
    }

    restore_histories(client, sources, part, target)
}

/// Also for a call that only some shards have refused.
fn code_of(error: &anyhow::Error) -> Option<ErrorCode> {
    match error.downcast_ref()? {
        ClientError::Unknown { last, .. } => *last,
        error => error.code(),
    }
}

/// Restores the ids that the files have without a key, and those of keys that have expired since.
fn restore_ids(client: &mut Client, sources: &Sources<'_>, part: &Part, target: &Target) -> anyhow::Result<()> {
    // Nothing shows whether an id without a key is among the selected keys.
    let has_all_keys = part.prefix.as_ref().is_none_or(Vec::is_empty) && part.keys.is_empty() && part.skipped.is_none();
    let has_any = |file: &Summary| {
        (has_all_keys && file.keyless_ids > 0) || file.deadlines.keys().any(|table| file.ids.contains_key(table))
    };
    let Some(file) = sources.summaries.iter().find(|file| has_any(file)) else { return Ok(()) };

    let catalog = client.control(ReadFullCatalog::default())?;
    let now = catalog.time.context("the cluster's time is not known")?;
    let queue = IdQueue::new(catalog.routing_seed);
    let mut sender = IdSender { target, queue, created: BTreeSet::new(), restored: 0 };
    let seed_in = |namespace: &Namespace| namespace.id.routing_seed(catalog.routing_seed);

    let (mut table, mut expired) = (PartScope::DEFAULT, BTreeSet::new());
    sources.read("restoring event ids", part, |content| match content {
        Content::Keys(block) => {
            let rows = block.rows().filter(|(_, state)| state.deadline.is_some_and(|at| at.0 / 1_000 <= now.0));
            (table, expired) = (block.table.scope, rows.map(|(key, _)| key.to_vec()).collect());
            Ok(())
        }
        Content::Ids(block) if let Some(to) = sender.namespace_of(table) => {
            let rows = block.rows().filter(|(key, _)| expired.contains(*key));
            let ids = rows.flat_map(|(key, ids)| ids.iter().map(move |id| (KeyHash::of(seed_in(to), key), *id)));
            sender.send(client, (to, table.period), ids.collect(), Vec::new())
        }
        Content::KeylessIds(KeylessIds { table, ids })
            if has_all_keys && let Some(to) = sender.namespace_of(table.scope) =>
        {
            // In the namespace that the ids came from, their hashes still hold. Then one shard is enough for each.
            let has_same_hashes = seed_in(to) == table.scope.namespace.routing_seed(file.header.routing_seed);
            let (hashed, keyless) = ids.into_iter().partition(|(hash, _)| has_same_hashes && *hash != KeyHash(0));
            sender.send(client, (to, table.scope.period), hashed, keyless)
        }
        Content::Ids(_) | Content::KeylessIds(_) => Ok(()),
    })?;

    if sender.restored > 0 {
        warn(&format!("{} of deleted or expired keys restored", counted(HumanCount(sender.restored), "event id")));
    }
    Ok(())
}

struct IdSender<'a> {
    target: &'a Target,
    queue: IdQueue,
    /// The tables that all shards have by now.
    created: BTreeSet<TableKey>,
    restored: u64,
}

impl<'a> IdSender<'a> {
    /// Where a table of the backup goes, if it is restored.
    fn namespace_of(&self, table: PartScope) -> Option<&'a Namespace> {
        self.target.scope(table).filter(|_| !self.target.is_left_out(table))?;
        self.target.namespaces.get(&table.namespace)
    }

    /// Sends `hashed` ids to their shards, and `keyless` ids to all.
    fn send(
        &mut self,
        client: &mut Client,
        (to, period): (&Namespace, u64),
        hashed: Vec<HashedId>,
        mut keyless: Vec<HashedId>,
    ) -> anyhow::Result<()> {
        self.restored += (hashed.len() + keyless.len()) as u64;
        // A shard without keys of the table has no such table yet.
        let table = (to.id, period);
        if !keyless.is_empty() || (!hashed.is_empty() && self.created.insert(table.into())) {
            keyless.sort_unstable();
            client.control(RestoreKeylessIds(RestoreEventIds { table, cleared: to.cleared, ids: keyless }))?;
        }
        self.queue.push_hashed(to, period, hashed);
        send_queued(client, &mut self.queue)
    }
}

fn restore_histories(client: &mut Client, sources: &Sources<'_>, part: &Part, target: &Target) -> anyhow::Result<()> {
    for saved in &part.namespaces {
        let Some(to) = target.namespaces.get(&saved.id) else { continue };
        let mut history = History { namespace: to.id, cleared: to.cleared, ..sources.selection.history(saved) };
        history.deleted_below = match history.deleted_below {
            saved @ 1.. if part.has_whole_namespaces() => deleted_below(client, to, saved)?,
            _ => 0,
        };
        if !history.is_empty() {
            client.control(RestoreHistory(history))?;
        }
    }
    Ok(())
}

/// Lowers the saved mark of deleted periods, so that it hides no period that has keys in the cluster.
fn deleted_below(client: &mut Client, namespace: &Namespace, saved: u64) -> anyhow::Result<u64> {
    // A mark in the future is from a wrong clock.
    if Retention::of(client, namespace)?.is_none_or(|retention| saved > retention.present) {
        return Ok(0);
    }
    let [first, last] = [0, saved - 1].map(|period| TableKey { namespace: namespace.id, period });
    let mut walk = ReadAhead::new(Walk::new(first..=last, Vec::new()), Wanted::Keys);
    let mut mark = saved;
    while let Some(piece) = ranges::next(client, &mut walk)? {
        if let Piece::Keys(step) = piece
            && !step.block.keys.is_empty()
        {
            mark = mark.min(step.block.table.scope.period);
        }
    }
    Ok(mark)
}
