//! What a store had before the damage, and whether salvage reports that truthfully.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::{Counts, SavedKey};
use crate::deadlines::ModelBuckets;
use crate::events::{ModelIds, ModelTimes};
use crate::hashes::hash_of;
use crate::holds;
use crate::ledger::Ledger;
use crate::lineage::{is_split_entry, owns};
use crate::replay::{LoggedChange, Replay, replay_shard};
use dkc_cluster::FoundingMap;
use dkc_engine::host::MemoryDir;
use dkc_engine::store::salvage::{Piece, SalvagedReplica, SalvagedStore};
use dkc_raft::configuration::SPLIT;
use dkc_types::ids::{EntryId, Index, Lsn, ShardId, Term};
use dkc_types::namespace::TableKey;
use dkc_types::operation::KeyState;
use dkc_wal::segment::SegmentEnd;
use dkc_wal::tolerant::{Found, TolerantLog};
use dkc_wal::{LogSummary, Record, WalConfig, WalIdentity};

/// The log of a replica from entry 1 on, committed or not. A split entry of its shard is the last.
#[derive(Default)]
pub(super) struct TrueLog {
    pub(super) last: EntryId,
    entries: Vec<Record>,
    /// The LSN of each entry that is intact in the store's files.
    on_disk: BTreeMap<Index, Lsn>,
}

/// The replicas of a store.
pub(super) struct TrueStore {
    pub(super) logs: BTreeMap<ShardId, TrueLog>,
    pub(super) end: SegmentEnd,
}

impl TrueLog {
    /// How many of the committed entries it has.
    pub(super) fn entries_among(&self, committed: &[Record]) -> usize {
        self.entries.iter().zip(committed).take_while(|(own, committed)| term_of(own) == term_of(committed)).count()
    }
}

impl TrueStore {
    /// Reads an undamaged store as recovery does. The ledger has the entries that the log no longer has.
    pub(super) fn read(
        dir: &mut MemoryDir,
        store: WalIdentity,
        wal: WalConfig,
        ledger: &Ledger,
    ) -> Result<Self, String> {
        let mut found = BTreeMap::<ShardId, BTreeMap<Index, (Lsn, Record)>>::new();
        let summary = LogSummary::read(&mut dir.log, store, wal, false).map_err(|error| error.to_string())?;
        let recovered = summary.replay_read_only(&mut dir.log, &mut |position, record| {
            let entries = found.entry(record.shard()).or_default();
            match record {
                Record::Entry { index, .. } => _ = entries.insert(index, (position.lsn, record)),
                Record::Truncate { last, .. } => entries.retain(|index, _| *index <= last.index),
                Record::ReceivedCheckpoint { .. } | Record::ReplicaAdded { .. } | Record::ReplicaRemoved { .. } => {
                    entries.clear();
                }
                Record::Split { shard, entry: EntryId { index, term }, children, .. } => {
                    let split = Record::Entry { shard, term, index, commit: index, payload: Rc::new(SPLIT.to_vec()) };
                    entries.split_off(&index);
                    entries.insert(index, (position.lsn, split));
                    let inherited = entries.clone();
                    found.extend(children.map(|child| (child, inherited.clone())));
                }
                Record::HardState { .. } | Record::Checkpoint { .. } => {}
            }
            Ok(())
        });
        let recovered = recovered.map_err(|error| error.to_string())?;
        let mut logs = BTreeMap::new();
        for (shard, group) in
            recovered.groups.into_iter().filter(|(_, group)| group.last_index > Index(0) && !group.is_split)
        {
            let own = found.remove(&shard).unwrap_or_default();
            let entry = |index: u64| {
                let entry = own.get(&Index(index)).map(|(_, entry)| entry);
                entry.or_else(|| ledger.entries(shard).get(index as usize - 1)).cloned()
            };
            let entries = (1..=group.last_index.0).map(entry).collect::<Option<_>>();
            let mut entries: Vec<Record> =
                entries.ok_or_else(|| format!("the log of shard {shard} begins after the committed entries"))?;
            let on_disk = own.iter().map(|(index, (lsn, _))| (*index, *lsn)).collect();
            if let Some(split) = entries.iter().position(|entry| entry.shard() == shard && is_split_entry(entry)) {
                entries.truncate(split + 1);
            }
            let last = EntryId { index: Index(entries.len() as u64), term: entries.last().map_or(Term(0), term_of) };
            logs.insert(shard, TrueLog { last, entries, on_disk });
        }
        Ok(TrueStore { logs, end: recovered.end })
    }

    /// Notes which entries the damage has destroyed.
    pub(super) fn note_damage(&mut self, dir: &mut MemoryDir, store: WalIdentity, wal: WalConfig) {
        let mut intact = BTreeSet::new();
        TolerantLog::open(&mut dir.log, store, wal, true).read(&mut dir.log, &mut |lsn, found| {
            intact.extend(matches!(found, Found::Record(_)).then_some(lsn));
        });
        self.logs.values_mut().for_each(|log| log.on_disk.retain(|_, lsn| intact.contains(lsn)));
    }

    /// Checks the report of a store without damage.
    pub(super) fn check_nothing_is_lost(&self, store: &SalvagedStore) -> Result<(), String> {
        let has_lost = |one: &SalvagedReplica| one.freshness.entries_lost > 0 || one.freshness.may_lack_more;
        if store.log.may_lack_records() || !store.rejected.is_empty() || store.replicas.iter().any(has_lost) {
            return Err("damage is reported where there is none".into());
        }
        let expected: Vec<_> = self.logs.iter().map(|(shard, log)| (*shard, log.last)).collect();
        let is_equal = store.replicas.iter().map(|one| (one.shard, one.freshness.last)).eq(expected.iter().copied());
        if is_equal { Ok(()) } else { Err(format!("the logs end with {expected:?}")) }
    }

    /// Checks a replica's report and its counts; the meta shard has none. Without a `ledger`, all entries are
    /// committed. Returns whether the counts could be compared.
    pub(super) fn check(
        &self,
        map: &FoundingMap,
        replica: &SalvagedReplica,
        counts: Option<&Counts>,
        ledger: Option<&Ledger>,
    ) -> Result<bool, String> {
        let SalvagedReplica { shard, freshness, checkpoint, .. } = *replica;
        let (from, to) = checkpoint.map_or_else(Default::default, |one| (one.from.index, one.to.index));
        let removed = TrueLog::default();
        // The checkpoint of a child may have begun before the record of the split was durable. Salvage then finds children.
        let parent = map.parent_of(shard).and_then(|parent| self.logs.get(&parent));
        let parent = parent.filter(|log| log.entries.last().is_some_and(is_split_entry));
        let log = self.logs.get(&shard).or(parent).unwrap_or(&removed);
        // If the record of a split is destroyed, salvage finds the parent. The logs of its children begin with its entries.
        let child = self.logs.iter().find(|(child, _)| map.ancestors_of(**child).any(|parent| parent == shard));
        let committed = ledger.map_or(&child.map_or(log, |(_, log)| log).entries[..], |ledger| ledger.entries(shard));
        let last = freshness.last;
        let after_checkpoint = (from.0 + 1..=last.index.0).map(Index);
        let missing: BTreeSet<Index> = after_checkpoint.filter(|index| !log.on_disk.contains_key(index)).collect();
        // Otherwise an earlier copy of a destroyed entry, or of a removed replica, has filled in.
        let lacks_all_missing = freshness.entries_lost >= missing.len() as u64;
        if let Some(time) = freshness.complete_before {
            let intact = missing.first().filter(|_| lacks_all_missing).map_or(last.index.0, |first| first.0 - 1);
            let own = ledger.map_or(committed, |ledger| ledger.through_unapplied(&log.entries));
            let known = if own.len() > committed.len() { own } else { committed };
            let times = replay_shard(map, shard, &known[..known.len().min(intact as usize)])?.times;
            if !times.values().any(|other| *other == time) {
                return Err(format!("shard {shard}: no committed entry up to {intact} has the time {time}"));
            }
        }
        if freshness.may_lack_more {
            return Ok(false);
        }
        if (last.term, last.index) < (log.last.term, log.last.index) || freshness.entries_lost > missing.len() as u64 {
            return Err(format!("shard {shard}: the log ends with {:?}, and lacks entries {missing:?}", log.last));
        }
        let ends_there = |entries: &&[Record]| entries.get(last.index.0 as usize - 1).map(term_of) == Some(last.term);
        let entries = [&log.entries[..], committed].into_iter().find(ends_there);
        // If the split entry is destroyed, nothing shows that the no-op of a later leader is behind the end of the log.
        let mut earlier =
            [&log.entries[..], committed].into_iter().flat_map(|all| all.iter().take(last.index.0 as usize));
        // A child without a log of its own ends with the log of its parent.
        let logged = map.parent_of(shard).filter(|_| !self.logs.contains_key(&shard)).unwrap_or(shard);
        let has_split = earlier.any(|entry| [shard, logged].contains(&entry.shard()) && is_split_entry(entry));
        if entries.is_none() && has_split && freshness.entries_lost > 0 {
            return Ok(false);
        }
        let entries =
            &entries.ok_or_else(|| format!("shard {shard}: no log has entry {last:?}"))?[..last.index.0 as usize];
        let lost = if freshness.entries_lost == 0 { BTreeSet::new() } else { missing };
        // Some pages of a fuzzy checkpoint have entries that the log lacks.
        let is_exact =
            to < lost.first().copied().unwrap_or(last.index.next()) && lost.len() as u64 == freshness.entries_lost;
        match counts.filter(|_| is_exact) {
            Some(counts) => compare_counts((map, shard), entries, &lost, &replica.pieces, counts)
                .map_err(|what| format!("shard {shard}: {what}")),
            None => Ok(false),
        }
    }
}

/// Checks that the counts are those of the entries that were not lost. Returns false if they cannot be predicted.
fn compare_counts(
    (map, shard): (&FoundingMap, ShardId),
    entries: &[Record],
    lost: &BTreeSet<Index>,
    pieces: &[Piece],
    counts: &Counts,
) -> Result<bool, String> {
    let mut replay = replay_shard(map, shard, entries)?;
    // Salvage then guesses which namespaces exist.
    if lost.iter().any(|index| replay.namespaces.contains_key(index)) {
        return Ok(false);
    }
    if !lost.is_empty() {
        let left = (1..).zip(entries).filter(|(index, entry)| !lost.contains(&Index(*index)) || is_split_entry(entry));
        replay = replay_shard(map, shard, &left.map(|(_, entry)| entry.clone()).collect::<Vec<_>>())?;
    }
    let found = counts.iter().map(|((table, key), count)| ((table.scope.table_key(), &key[..]), count.clone()));
    let (mut found, mut expected) = (found.collect::<BTreeMap<_, _>>(), counts_of(map, &replay));
    // A checkpoint of a child may have begun before the split entry was durable.
    expected.retain(|(table, key), _| owns(map, shard, table.namespace, key));
    for counts in [&mut found, &mut expected] {
        counts.retain(|(table, key), _| {
            let hash = hash_of(map, table.namespace, key);
            !pieces.iter().any(|piece| piece.is_damaged && (piece.first..=piece.last).contains(&hash))
        });
    }
    if found == expected { Ok(true) } else { Err(format!("the counts are {found:?}, and not {expected:?}")) }
}

pub(super) fn counts_of<'a>(map: &FoundingMap, replay: &'a Replay) -> BTreeMap<(TableKey, &'a [u8]), SavedKey> {
    let mut counts = BTreeMap::<(TableKey, &[u8]), KeyState>::new();
    let mut ids = BTreeMap::<TableKey, ModelIds<'_>>::new();
    let mut times = ModelTimes::default();
    let mut buckets = BTreeMap::<TableKey, ModelBuckets<'_>>::new();
    for change in replay.entries.iter().flat_map(|(_, changes)| changes) {
        match change {
            LoggedChange::Emptied(emptied) => {
                counts.retain(|(table, _), _| table != emptied);
                ids.remove(emptied);
            }
            LoggedChange::IdsSwept(sweep) => {
                times.sweep(sweep);
                ids.entry(sweep.table).or_default().sweep(map, sweep);
            }
            LoggedChange::WindowsReset(_) | LoggedChange::Closed(_) => {}
            LoggedChange::HoldsEnded(table) => ids.entry(*table).or_default().holds = holds::ModelHolds::default(),
            LoggedChange::HoldsSwept(sweep) => holds::sweep(map, sweep, ids.iter_mut()),
            LoggedChange::Divided(child) => {
                counts.retain(|(table, key), _| owns(map, *child, table.namespace, key));
                ids.iter_mut().for_each(|(table, ids)| ids.holds.divide(map, *child, table.namespace));
            }
            LoggedChange::Applied(item) => {
                let key = (item.table, &item.key[..]);
                let before = item.unless_due(counts.remove(&key));
                let table_ids = ids.entry(item.table).or_default();
                let table_buckets = buckets.entry(item.table).or_default();
                let (after, _) = table_buckets.apply(item, before, || table_ids.apply(item, before, &mut times));
                counts.extend(after.map(|state| (key, state)));
            }
        }
    }
    counts.into_iter().map(|((table, key), state)| ((table, key), (state, ids[&table].of_key(key)))).collect()
}

fn term_of(entry: &Record) -> Term {
    if let Record::Entry { term, .. } = entry { *term } else { Term(0) }
}
