//! The ledger: every entry that was ever found in the log, also after the store has recycled the segment that held it.
//!
//! All checks compare with the log, but after a checkpoint the store frees parts of it. So the simulator reads the log
//! whenever a segment is opened, before the segments that this frees are gone, and after every crash. An entry that is
//! read again must be the same as before.
//!
//! The log of a child begins with the entries of its parent, which keep the parent's shard id.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::lineage::is_split_entry;
use dkc_cluster::FoundingMap;
use dkc_engine::store::Store;
use dkc_raft::Group;
use dkc_raft::configuration::Configuration;
use dkc_types::ids::{EntryId, Index, ShardId, Term};
use dkc_wal::{GroupState, Record};

/// By shard: the entries from index 1 on.
#[derive(Debug)]
pub(super) struct Ledger {
    map: Arc<FoundingMap>,
    logs: BTreeMap<ShardId, Vec<Record>>,
    /// The last entry of each shard that was split.
    splits: BTreeMap<ShardId, EntryId>,
    /// The highest commit index of each shard that a replica knew when it crashed.
    commits_at_crashes: BTreeMap<ShardId, Index>,
    /// Entries that a replica had committed and not applied, when it crashed or at a drill. `logs` may lack them.
    unapplied: BTreeSet<(ShardId, Index, Term)>,
}

impl Ledger {
    pub(super) fn new(map: Arc<FoundingMap>) -> Ledger {
        Ledger {
            map,
            logs: BTreeMap::new(),
            splits: BTreeMap::new(),
            commits_at_crashes: BTreeMap::new(),
            unapplied: BTreeSet::new(),
        }
    }

    /// Adds the records of a log. Entries that are known already must be the same. Entries behind a split entry are left
    /// out.
    pub(super) fn add(&mut self, records: &[Record]) -> Result<(), String> {
        for record in records {
            let Record::Entry { shard, index, term, payload, .. } = record else { continue };
            if self.split_entry(*shard).is_some_and(|split| split.index < *index) {
                continue;
            }
            if self.map.parent_of(*shard).is_some_and(|parent| self.split_entry(parent).is_none()) {
                return Err(format!("shard {shard} has entry {index}, but its parent was not split"));
            }
            let log = self.logs.entry(*shard).or_default();
            let position = (index.0 as usize).checked_sub(1).ok_or("an entry has index 0")?;
            match log.get(position) {
                None if position == log.len() => {
                    log.push(record.clone());
                    if is_split_entry(record) {
                        self.begin_children(*shard, EntryId { index: *index, term: *term })?;
                    }
                }
                None => {
                    return Err(format!(
                        "shard {shard}: the log continues with entry {index}, {} was known",
                        log.len()
                    ));
                }
                Some(Record::Entry { term: before, payload: known, .. }) if (before, known) == (term, payload) => {}
                Some(_) => return Err(format!("shard {shard}: entry {index} is another one than before")),
            }
        }
        Ok(())
    }

    /// A store crashes. Applying may have paused, so it may know of committed entries that no replica has applied.
    pub(super) fn note_commits(&mut self, store: &Store) {
        for (shard, group) in groups(store) {
            let known = self.commits_at_crashes.entry(shard).or_default();
            *known = group.commit().max(*known);
        }
        self.note_unapplied(store);
    }

    pub(super) fn note_unapplied(&mut self, store: &Store) {
        for (shard, group) in groups(store) {
            let indexes = (group.applied().0 + 1..=group.commit().0).map(Index);
            self.unapplied.extend(indexes.filter_map(|index| Some((shard, index, group.term_at(index)?))));
        }
    }

    /// The beginning of a log, up to its last entry that was noted as committed and not applied.
    pub(super) fn through_unapplied<'a>(&self, log: &'a [Record]) -> &'a [Record] {
        let is_noted = |record: &Record| match *record {
            Record::Entry { shard, index, term, .. } => self.unapplied.contains(&(shard, index, term)),
            _ => false,
        };
        &log[..log.iter().rposition(is_noted).map_or(0, |last| last + 1)]
    }

    /// A store of a cluster has started with these records. Adds the entries that it is the first to apply, if they were
    /// committed before a crash.
    pub(super) fn add_replayed(&mut self, store: &Store, records: &[Record]) -> Result<(), String> {
        // The replay may have ended with a split, so the ancestors of a shard count too. Parents have lower numbers.
        let mut applied = BTreeMap::new();
        for (shard, group) in groups(store) {
            applied.extend(self.map.ancestors_of(shard).chain([shard]).map(|shard| (shard, group.applied())));
        }

        for (shard, applied) in applied {
            let first = self.entries(shard).len() as u64 + 1;
            let last = applied.min(self.commits_at_crashes.get(&shard).copied().unwrap_or_default());
            for wanted in (first..=last.0).map(Index) {
                // A later record replaces an entry that was not committed.
                let is_wanted = |record: &&Record| matches!(record, Record::Entry { shard: of, index, .. } if *of == shard && *index == wanted);
                self.add(records.iter().rfind(is_wanted).map_or(&[], std::slice::from_ref))?;
            }
        }
        Ok(())
    }

    fn begin_children(&mut self, parent: ShardId, entry: EntryId) -> Result<(), String> {
        for child in self.map.children_of(parent).ok_or_else(|| format!("shard {parent} cannot be split"))? {
            self.logs.insert(child, self.entries(parent).to_vec());
        }
        self.splits.insert(parent, entry);
        Ok(())
    }

    /// The entry that has ended a shard.
    pub(super) fn split_entry(&self, shard: ShardId) -> Option<EntryId> {
        self.splits.get(&shard).copied()
    }

    /// The last configuration in the entries of a shard and its ancestors, if they have one.
    pub(super) fn last_configuration(&self, shard: ShardId) -> Option<Configuration> {
        self.entries(shard).iter().rev().find_map(|record| {
            let Record::Entry { payload, .. } = record else { return None };
            Configuration::decode(payload)?.ok()
        })
    }

    /// The shards that were split.
    pub(super) fn splits(&self) -> impl Iterator<Item = ShardId> {
        self.splits.keys().copied()
    }

    /// Checks that no log has lost entries at its end.
    pub(super) fn check_ends(&self, groups: &BTreeMap<ShardId, GroupState>) -> Result<(), String> {
        for (shard, group) in groups.iter().filter(|(_, group)| !group.is_split) {
            let known = self.logs.get(shard).map_or(0, Vec::len);
            if group.last_index < Index(known as u64) {
                let last = group.last_index;
                return Err(format!("shard {shard}: entries after {last} that were found before are gone"));
            }
        }
        Ok(())
    }

    /// The entries of one shard and its ancestors, in order. Those of its ancestors may be all that is known.
    pub(super) fn entries(&self, shard: ShardId) -> &[Record] {
        let mut lineage = std::iter::once(shard).chain(self.map.ancestors_of(shard));
        lineage.find_map(|one| self.logs.get(&one)).map_or(&[], |log| log)
    }

    /// The index of the last of [`Ledger::entries`].
    pub(super) fn last_index(&self, shard: ShardId) -> Index {
        Index(self.entries(shard).len() as u64)
    }

    /// All entries, each once. Parents come before their children.
    pub(super) fn records(&self) -> Vec<Record> {
        let logs = self.logs.iter().flat_map(|(shard, log)| log.iter().filter(|record| record.shard() == *shard));
        logs.cloned().collect()
    }
}

fn groups(store: &Store) -> impl Iterator<Item = (ShardId, &Group)> {
    store.status().shards.into_iter().filter_map(|status| Some((status.shard, store.group(status.shard)?)))
}
