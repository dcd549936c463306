//! Replays what is left of one replica's log, and keeps account of what is missing.
//!
//! A gap in the store's log may have held records of any shard. The shard's next entry, or the next segment header,
//! shows what it has lost:
//!
//! | after the gap | conclusion |
//! |---|---|
//! | the index skips | the entries between are lost, unless a later replica logs them again (`rewinds`) |
//! | the index goes back | a truncation is lost; the entries that it removed are dropped |
//! | the term has changed | uncommitted entries from before the gap may have been replaced: more may be lost |
//! | nothing | more may be lost |

use std::collections::{BTreeMap, VecDeque};

use super::catalog::MetaBeforeLoss;
use super::rewinds::Rewinds;
use crate::backup::Freshness;
use crate::store::command::{self, Batch, Command, CommandError, CommandPart};
use crate::store::machine::{EntryResults, StateMachine};
use dkc_cluster::FoundingMap;
use dkc_mutant::mutant;
use dkc_raft::Entry;
use dkc_raft::configuration::{Configuration, SPLIT};
use dkc_types::closing::Closing;
use dkc_types::ids::{EntryId, FormatLevel, HashRange, Index, Lsn, NamespaceId, ReplicaId, Revision, ShardId, Term};
use dkc_types::namespace::{NamespaceList, NamespaceSettings};
use dkc_types::update::Bounds;
use dkc_wal::{CheckpointRef, GroupState, Record};

/// A replica while its log is replayed.
pub(super) struct Replay {
    machine: StateMachine,
    range: HashRange,
    routing_seed: u64,
    /// Earlier records belong to earlier replicas of the shard.
    since: Lsn,
    rewinds: Rewinds,
    /// Whether an entry in the log can have been replaced by another one. An undamaged single server never does that.
    may_replace_entries: bool,
    checkpoint: Option<CheckpointRef>,
    /// The hashes whose pages that checkpoint has lost.
    lost_hashes: Vec<HashRange>,
    /// The last entry that the state has, or has lost.
    applied: EntryId,
    /// Entries that are not known to be committed, ascending. A later record may remove them.
    pending: VecDeque<Entry>,
    /// Whether there was a gap, and nothing has shown yet where the shard's log continues.
    is_after_gap: bool,
    /// Whether `applied` is a split entry. Nothing behind it counts.
    is_split: bool,
    /// `last` is the last entry of the log so far.
    freshness: Freshness,
    commits: Commits,
    meta_before_loss: Option<MetaBeforeLoss>,
    results: EntryResults,
}

/// The result of a replay.
pub(super) struct Replayed {
    pub(super) machine: StateMachine,
    pub(super) checkpoint: Option<CheckpointRef>,
    pub(super) lost_hashes: Vec<HashRange>,
    pub(super) range: HashRange,
    pub(super) freshness: Freshness,
    pub(super) commits: Commits,
    /// For the meta shard, if entries after a lost one were applied.
    pub(super) meta_before_loss: Option<MetaBeforeLoss>,
}

/// What a restore needs to tell which closings were committed.
#[derive(Clone, Default)]
pub(super) struct Commits {
    /// The newest list of namespaces from an entry that no other replica can have replaced.
    pub(super) list: Revision,
    /// The closings in that list.
    pub(super) closings: BTreeMap<NamespaceId, Closing>,
    /// The last configuration of the group.
    configuration: Option<Configuration>,
}

impl Commits {
    fn note_list(&mut self, list: &NamespaceList) {
        if list.revision != self.list {
            let closed = list.settings.iter().flatten().filter(|one| one.closing != Closing::default());
            (self.list, self.closings) = (list.revision, closed.map(|one| (one.id, one.closing)).collect());
        }
    }

    /// How many voters are a majority; 0 if the replica is not a voter, or if the voters are unknown or changing.
    pub(super) fn quorum(&self, replica: ReplicaId) -> u8 {
        let stable = self.configuration.as_ref().filter(|voters| voters.votes(replica) && !voters.is_joint());
        stable.map_or(0, |voters| (voters.incoming().count() / 2 + 1) as u8)
    }
}

impl Replay {
    /// Begins with the state of a checkpoint, or with an empty one.
    pub(super) fn new(
        machine: StateMachine,
        checkpoint: Option<CheckpointRef>,
        range: HashRange,
        routing_seed: u64,
        since: Lsn,
        has_peers: bool,
    ) -> Replay {
        let mut commits = Commits::default();
        if let Some(shard) = machine.counting() {
            commits.note_list(&shard.tables.list);
        }
        Replay {
            commits,
            machine,
            range,
            routing_seed,
            since,
            rewinds: Rewinds::default(),
            may_replace_entries: has_peers,
            checkpoint,
            lost_hashes: Vec::new(),
            applied: checkpoint.map(|checkpoint| checkpoint.from).unwrap_or_default(),
            pending: VecDeque::new(),
            is_after_gap: false,
            is_split: false,
            freshness: Freshness::default(),
            meta_before_loss: None,
            results: EntryResults::default(),
        }
    }

    /// Its checkpoint has lost the pages of these hashes, and perhaps more than pages.
    pub(super) fn with_losses(self, lost_hashes: Vec<HashRange>, may_lack_more: bool) -> Replay {
        Replay { lost_hashes, freshness: Freshness { may_lack_more, ..self.freshness }, ..self }
    }

    /// Its checkpoint has this configuration.
    pub(super) fn with_configuration(mut self, configuration: Configuration) -> Replay {
        self.commits.configuration = Some(configuration);
        self
    }

    /// Its log goes back to earlier entries at these positions.
    pub(super) fn with_rewinds(self, rewinds: Rewinds) -> Replay {
        Replay { rewinds, ..self }
    }

    /// Records may be missing before this position.
    pub(super) fn gap(&mut self, lsn: Lsn) {
        self.is_after_gap |= lsn >= self.since;
    }

    /// As [`Replay::gap`], and the entries before it may be from a write that recovery had dropped.
    pub(super) fn lost_header(&mut self, lsn: Lsn) {
        self.may_replace_entries = true;
        self.gap(lsn);
    }

    /// A segment's header has this state of the shard.
    pub(super) fn header(&mut self, lsn: Lsn, group: &GroupState) {
        if lsn >= self.since {
            self.end_at(EntryId { index: group.last_index, term: group.last_term });
            self.commit(lsn, group.commit);
        }
    }

    /// Replays a record of the shard that ends at `lsn`.
    pub(super) fn record(&mut self, lsn: Lsn, record: Record) {
        if lsn <= self.since {
            return;
        }
        match record {
            Record::Entry { term, index, commit, payload, .. } => {
                self.may_replace_entries |= matches!(command::decode(&payload), Ok(Command::Configuration));
                self.continue_after(Index(index.0.saturating_sub(1)), term);
                self.freshness.last = EntryId { index, term };
                self.pending.push_back(Entry { term, index, payload });
                self.commit(lsn, commit);
            }
            Record::HardState { commit, .. } => self.commit(lsn, commit),
            Record::Checkpoint { kept, .. } => self.commit(lsn, kept.newest.map_or(Index(0), |newest| newest.to.index)),
            Record::Truncate { last, .. } => self.end_at(last),
            Record::ReceivedCheckpoint { kept, .. } => {
                let from = kept.newest.map(|newest| newest.from).unwrap_or_default();
                self.pending.clear();
                self.end_at(from);
                self.commit(lsn, from.index);
            }
            Record::Split { entry, .. } => self.end_with_split(entry),
            // `since` is after the last of them, except for the one that frees a parent.
            Record::ReplicaAdded { .. } | Record::ReplicaRemoved { .. } => {}
        }
    }

    /// Whether it began with a checkpoint.
    pub(super) fn has_checkpoint(&self) -> bool {
        self.checkpoint.is_some()
    }

    /// Ends the replay of a parent, and begins those of its children. `split` is `None` if its record is lost.
    pub(super) fn divide(
        mut self,
        map: &FoundingMap,
        shard: ShardId,
        split: Option<EntryId>,
    ) -> Option<[(ShardId, Replay); 2]> {
        let Replay { routing_seed, since, may_replace_entries, is_after_gap, .. } = self;
        split.into_iter().for_each(|split| self.end_with_split(split));
        // Whatever a gap has cost the children shows at their next records.
        self.is_after_gap &= !(self.is_split || self.pending.iter().any(Entry::is_split));

        let Replayed { mut machine, checkpoint, lost_hashes, freshness, commits, .. } = self.finish();
        if let Some(EntryId { index, term }) = checkpoint.map(|one| one.to)
            && !machine.is_consistent()
        {
            // The entries up to the checkpoint's end are lost, and only a consistent state can be divided.
            let no_op = Entry { term, index, payload: command::no_op().into() };
            machine.apply(routing_seed, &no_op, &mut EntryResults::default()).ok()?;
        }

        // Each child inherits the losses of the parent.
        let [lower, upper] = map.children_of(shard)?;
        let [lower_half, upper_half] = machine.divide(map, shard, freshness.last)?;
        let child = |shard, machine| {
            let begun =
                Replay::new(machine, checkpoint, map.range_of(shard)?, routing_seed, since, may_replace_entries);
            let (lost_hashes, commits) = (lost_hashes.clone(), commits.clone());
            Some((shard, Replay { applied: freshness.last, lost_hashes, freshness, commits, is_after_gap, ..begun }))
        };
        Some([child(lower, lower_half)?, child(upper, upper_half)?])
    }

    /// The log ends with this committed split entry.
    fn end_with_split(&mut self, split: EntryId) {
        self.continue_after(Index(split.index.0.saturating_sub(1)), split.term);
        self.freshness.last = split;
        self.pending.push_back(Entry { term: split.term, index: split.index, payload: SPLIT.to_vec().into() });
        // No later record is replayed, so nothing can fill a hole.
        self.commit(Lsn(u64::MAX), split.index);
    }

    /// Ends the replay: applies the entries that are not known to be committed, and works out how current the state is.
    pub(super) fn finish(mut self) -> Replayed {
        while let Some(entry) = self.pending.pop_front() {
            if mutant!("salvage-stops-at-the-commit-index") {
                self.freshness.last = self.applied;
                break;
            }
            self.apply(&entry);
        }

        // The entries between the last applied one and the end of the log count as lost.
        let Freshness { mut last, committed, mut entries_lost, may_lack_more, .. } = self.freshness;
        // With the term of a later leader's no-op, a parent would seem newer than its children.
        let ends_with_split = self.is_split && !mutant!("salvage-passes-the-split");
        if last.index < self.applied.index || last.term < self.start().term || ends_with_split {
            last = self.applied;
        }
        entries_lost += last.index.0 - self.applied.index.0;
        let freshness = Freshness {
            last,
            committed: committed.clamp(self.start().index, last.index),
            entries_lost,
            may_lack_more: may_lack_more || self.is_after_gap,
            ..self.freshness
        };

        let Replay { machine, checkpoint, lost_hashes, range, commits, meta_before_loss, .. } = self;
        Replayed { machine, checkpoint, lost_hashes, range, freshness, commits, meta_before_loss }
    }

    /// The last entry before the replay.
    fn start(&self) -> EntryId {
        self.checkpoint.map(|checkpoint| checkpoint.from).unwrap_or_default()
    }

    /// The log ends with this entry.
    fn end_at(&mut self, last: EntryId) {
        self.continue_after(last.index, last.term);
        self.freshness.last = last;
    }

    /// The log has no entries after `index` from earlier records, and its last entry is now of this term.
    fn continue_after(&mut self, index: Index, term: Term) {
        while self.pending.pop_back_if(|entry| entry.index > index).is_some() {}
        // By the log matching property, entries of one term have the same entries before them.
        let may_be_replaced = self.pending.back().is_some_and(|entry| entry.term != term) && self.may_replace_entries;
        if std::mem::take(&mut self.is_after_gap) && may_be_replaced {
            let applied = self.applied.index;
            self.pending.retain(|entry| entry.index > applied);
            self.freshness.may_lack_more |= !self.pending.is_empty();
        }
    }

    /// Applies the entries that the record at `lsn` marks as committed, so that the log need not fit in memory.
    fn commit(&mut self, lsn: Lsn, index: Index) {
        self.freshness.committed = self.freshness.committed.max(index);
        // The index may be about entries that have replaced the pending ones.
        if self.is_after_gap {
            return;
        }
        let committed = self.freshness.committed;
        while let Some(entry) = self.pending.pop_front_if(|entry| entry.index <= committed) {
            let follows_hole = entry.index.0.saturating_sub(self.applied.index.0) > 1;
            if follows_hole && self.rewinds.may_fill(self.applied.index, entry.index, lsn) {
                continue;
            }

            self.apply(&entry);
            // Whatever was acknowledged before a committed entry was proposed comes before it in the log.
            if (self.is_intact() || mutant!("salvage-claims-times-after-a-gap"))
                && let Ok(Command::Batch(Batch { time: Some(time), .. })) = command::decode(&entry.payload)
            {
                self.freshness.complete_before = Some(time);
            }
        }
    }

    fn is_intact(&self) -> bool {
        self.freshness.entries_lost == 0 && !self.freshness.may_lack_more
    }

    fn apply(&mut self, entry: &Entry) {
        // An entry of an earlier term is from a log that a received checkpoint was about to replace.
        if entry.index <= self.applied.index || entry.term < self.start().term || self.is_split {
            return;
        }

        // The entries that the index skips are lost.
        self.freshness.entries_lost += entry.index.0 - self.applied.index.0 - 1;
        self.applied = entry.id();
        self.is_split = entry.is_split();
        if !self.is_intact() {
            match &mut self.machine {
                // An entry that cannot be decoded fails again below.
                StateMachine::Counters(shard) => _ = admit_namespaces(&mut shard.tables.list, &entry.payload),
                StateMachine::Meta(meta) => _ = self.meta_before_loss.get_or_insert_with(|| MetaBeforeLoss::of(meta)),
            }
        }

        let failed = self.machine.apply(self.routing_seed, entry, &mut self.results).is_err();
        self.freshness.entries_lost += u64::from(failed);
        if let Some(shard) = self.machine.counting_mut() {
            shard.tables.free_dropped();
            if entry.index <= self.freshness.committed || !self.may_replace_entries {
                self.commits.note_list(&shard.tables.list);
            }
        }
        if let Some(configuration) = Configuration::decode(&entry.payload) {
            self.commits.configuration = configuration.ok();
        }
    }
}

/// Adds the namespaces that an entry counts in to a shard's list. A lost entry may have announced them, and without
/// that the shard would refuse all their later increments. Their limits are unknown, so none apply.
fn admit_namespaces(list: &mut NamespaceList, payload: &[u8]) -> Result<(), CommandError> {
    let Command::Batch(mut batch) = command::decode(payload)? else { return Ok(()) };
    while let Some(part) = batch.next_part()? {
        match part {
            CommandPart::Increments { scope, rule, count, .. } => {
                batch.skip_increments(count)?;
                let id = scope.namespace;
                let is_known = scope.is_default() || list.settings_of(id).is_some() || list.was_dropped(id);
                if is_known || rule.level < FormatLevel::NAMESPACE_SETTINGS {
                    continue;
                }
                if let Err(position) = list.existing.binary_search_by_key(&id, |(id, _)| *id) {
                    list.existing.insert(position, (id, Revision(0)));
                }
                let all = list.settings.get_or_insert_default();
                let settings = NamespaceSettings {
                    id,
                    periods: scope.periods,
                    bounds: Bounds::NONE,
                    first_kept: None,
                    metering: scope.metering,
                    is_one_shard: scope.is_one_shard,
                    closing: Closing::default(),
                };
                all.insert(all.partition_point(|other| other.id < id), settings);
            }
            // The entry brings a list of its own.
            CommandPart::Namespaces(_) => break,
            _ => {}
        }
    }
    Ok(())
}
