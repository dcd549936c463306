//! Recovery: a store is opened from the newest valid checkpoint of each shard, and the log behind it.
//!
//! ```text
//! scan of the log ──► checkpoints that it names ──► the newest valid one, else the one before,
//!                       │                           else none, if the log has the shard's first entry
//!                       └──► replay of the log from the checkpoint's first entry (A) on:
//!                            entries are skipped, applied, or kept for the next leader
//! ```
//!
//! What cannot be verified is refused with the reason. Nothing is changed before everything has been read.

mod splits;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::store::checkpoint::check::load_reached;
use crate::store::checkpoint::envelope::Preamble;
use crate::store::checkpoint::loader::{LoadError, LoadOptions};
use crate::store::checkpoint::{CheckpointDir, OpenProgress, StoreDir};
use crate::store::groups::setup;
use crate::store::machine::{EntryResults as Applied, StateMachine};
use crate::store::replica::Replica;
use crate::store::{OpenError, StoreConfig};
use dkc_counters::{CountersConfig, Pool};
use dkc_mutant::mutant;
use dkc_raft::configuration::Configuration;
use dkc_raft::{Entry, Group, RecoveredReplica as State};
use dkc_types::ids::{CheckpointNumber, EntryId, HashRange, Index, Micros, ReplicaId, ShardId, Term};
use dkc_types::limits::{RAFT_ENTRY_OVERHEAD_BYTES, REPLICA_CACHE_BYTES_MIN};
use dkc_wal::{CheckpointFile, CheckpointPair, CheckpointRef, GroupState, LogSummary, Record, Recovered};
use splits::{Origin, replay_split};

/// While a store starts, it reports the progress of the log replay each time after this many records.
const REPLAY_PROGRESS_RECORDS: u64 = 1_024;

/// What recovery has found in a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryReport {
    /// In its log.
    pub log: Recovered,
    /// For each shard, ascending. A split shard is included if a child got its state from it.
    pub shards: Vec<RecoveredShard>,
}

/// How a shard was recovered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredShard {
    /// The shard.
    pub shard: ShardId,
    /// The checkpoint that was loaded.
    pub checkpoint: Option<CheckpointRef>,
    /// Checkpoints that are newer than that one, or all that there are, and why they could not be used.
    pub rejected: Vec<(CheckpointFile, LoadError)>,
    /// Increments that replay has skipped, because their page had them already.
    pub passed_over: u64,
    /// Pages that were split before replay reached the checkpoint's end.
    pub pages_split: u64,
}

/// The recovered replicas of a store.
pub(super) struct Recovery {
    pub(super) replicas: Vec<Replica>,
    pub(super) opened: RecoveryReport,
    pub(super) kept: Vec<KeptCheckpoints>,
    /// The replicas that were split, and whose files are kept for their children.
    pub(super) retained: BTreeMap<ShardId, ReplicaId>,
    /// Files that the log does not name.
    pub(super) leftovers: Vec<CheckpointFile>,
    /// The lowest number that no checkpoint has had.
    pub(super) next_number: CheckpointNumber,
    /// The largest state that the files hold, in bytes without compression.
    pub(super) peak_bytes: u64,
}

/// The checkpoints of a shard that the log names.
pub(super) struct KeptCheckpoints {
    pub(super) shard: ShardId,
    pub(super) usable: CheckpointPair,
    /// The files of those that cannot be read.
    pub(super) unreadable: Vec<CheckpointFile>,
}

/// Recovers all replicas: reads the log once to learn which there are, loads their checkpoints, and replays the log.
pub(super) fn recover(
    config: &StoreConfig,
    pool: &Pool,
    dir: &mut dyn StoreDir,
    opened_before: bool,
    now: Micros,
    progress: &mut dyn FnMut(OpenProgress),
) -> Result<Recovery, OpenError> {
    let survey = LogSummary::read(dir.log(), config.identity(), config.wal, opened_before)?;
    let files = dir.checkpoints().list().map_err(OpenError::Checkpoints)?;
    if survey.is_empty() && !files.is_empty() {
        return Err(OpenError::LogMissing);
    }

    let own = local_replicas(config, survey.end())?;
    let mut recovering = begin_replicas(config, pool, dir.checkpoints(), &survey, &own, progress)?;
    let (log, mut shards) = replay(config, dir, survey, &mut recovering, progress)?;

    // A new checkpoint must not get the number of any file, nor a number that the log names.
    let numbers = log.groups.values().flat_map(|group| group.kept.iter().map(|one| one.number).collect::<Vec<_>>());
    let next_number = files.iter().map(|file| file.number).chain(numbers).max().unwrap_or_default().next();
    let leftovers = unnamed(files, &log);

    let state = |shard: &ShardId| log.groups.get(shard).copied().unwrap_or_default();
    let mut replicas = Vec::new();
    let mut peak_bytes = 0;
    for (shard, replica) in recovering {
        // The older checkpoint was not loaded. It may be much larger if the last process has not finished a purge.
        let file_bytes =
            if shard == ShardId::META { 0 } else { state(&shard).kept.iter().map(|one| one.bytes).max().unwrap_or(0) };
        peak_bytes += replica.peak_bytes.max(file_bytes);

        if replica.machine.contradicts(&config.founding_map) {
            return Err(OpenError::FoundingMapMismatch);
        }
        let (replica, restored) = replica.finish(config, shard, state(&shard), now)?;
        replicas.push(replica);
        shards.push(restored);
    }
    shards.sort_by_key(|restored| restored.shard);

    // The store keeps only the checkpoints that were not rejected.
    let checkpoints = |shard: &ShardId| {
        let rejected = shards.iter().filter(|one| one.shard == *shard).flat_map(|one| &one.rejected);
        let unreadable: Vec<_> = rejected.map(|(file, _)| *file).collect();
        KeptCheckpoints { shard: *shard, usable: usable(*shard, state(shard).kept, &unreadable), unreadable }
    };
    let kept = own.keys().map(checkpoints).collect();
    let retained = own.iter().filter(|(_, own)| own.is_split).map(|(shard, own)| (*shard, own.replica)).collect();
    Ok(Recovery {
        replicas,
        opened: RecoveryReport { log, shards },
        kept,
        retained,
        leftovers,
        next_number,
        peak_bytes,
    })
}

/// Loads the checkpoints of all replicas, and of the parents of those children that have none.
fn begin_replicas(
    config: &StoreConfig,
    pool: &Pool,
    dir: &mut dyn CheckpointDir,
    survey: &LogSummary,
    replicas: &BTreeMap<ShardId, Own>,
    progress: &mut dyn FnMut(OpenProgress),
) -> Result<BTreeMap<ShardId, Recovering>, OpenError> {
    let base = survey.base();
    let mut recovering = BTreeMap::new();
    let mut needed_parents = BTreeSet::new();

    // A parent is needed only if a child has no checkpoint, so children come first. They have higher numbers than
    // their parents.
    let parents = replicas.iter().rev().filter(|(_, own)| own.is_split);
    for (&shard, own) in replicas.iter().filter(|(_, own)| !own.is_split).chain(parents) {
        if own.is_split && !needed_parents.contains(&shard) {
            continue;
        }

        let kept = survey.end().get(&shard).map_or(CheckpointPair::default(), |group| group.kept);
        let base = base.get(&shard).copied().unwrap_or_default();
        let wanted = wanted(config, pool, shard, own.range);
        let replica = Recovering::begin(config, dir, shard, own.clone(), &wanted, kept, base, progress)?;

        let origin = Origin::of(&config.founding_map, replicas, survey.end(), shard);
        if let Some(origin) = origin
            && replica.restored.checkpoint.is_none()
        {
            if !origin.is_retained {
                let why = replica.restored.rejected.into_iter().map(|(_, error)| error).collect();
                return Err(OpenError::NoCheckpoint(shard, origin.entry.index, why));
            }
            needed_parents.insert(origin.parent);
        }
        recovering.insert(shard, replica);
    }
    Ok(recovering)
}

/// Replays the log. Also returns how the parents were recovered, which have left `recovering` at their splits.
fn replay(
    config: &StoreConfig,
    dir: &mut dyn StoreDir,
    survey: LogSummary,
    recovering: &mut BTreeMap<ShardId, Recovering>,
    progress: &mut dyn FnMut(OpenProgress),
) -> Result<(Recovered, Vec<RecoveredShard>), OpenError> {
    let mut records = 0;
    let mut parents = Vec::new();
    let mut applied = Applied::default();
    let mut visit = |record: Record| {
        records += 1;
        if records % REPLAY_PROGRESS_RECORDS == 0 {
            progress(OpenProgress::Replaying { records });
        }
        if let Record::Split { shard, replica, entry, children } = record {
            parents.extend(replay_split(&config.founding_map, recovering, shard, replica, entry, children)?);
            return Ok(());
        }
        // Records of a replica that was removed later do not matter.
        let Some(replica) = recovering.get_mut(&record.shard()) else { return Ok(()) };
        replica.take(config.founding_map.routing_seed, record, &mut applied)
    };
    let log = survey.replay(dir.log(), &mut visit)?;
    Ok((log, parents))
}

/// Files of checkpoints that were never completed, or that have been superseded.
fn unnamed(files: Vec<CheckpointFile>, log: &Recovered) -> Vec<CheckpointFile> {
    let named = |file: &CheckpointFile| {
        log.groups.get(&file.shard).is_some_and(|group| group.kept.iter().any(|one| one.number == file.number))
    };
    files.into_iter().filter(|file| !named(file)).collect()
}

/// The readable ones of the checkpoints that the log names.
fn usable(shard: ShardId, kept: CheckpointPair, unreadable: &[CheckpointFile]) -> CheckpointPair {
    let mut readable = kept.iter().filter(|one| !unreadable.contains(&CheckpointFile { shard, number: one.number }));
    CheckpointPair { newest: readable.next(), older: readable.next() }
}

/// A replica in this store.
#[derive(Clone, Debug)]
struct Own {
    replica: ReplicaId,
    range: HashRange,
    /// Its id in the log; 0 for the replica that the store was formatted with.
    logged: ReplicaId,
    /// The members of its group before the first entry, if they are known.
    initial: Configuration,
    /// It was split, and is only kept for its children.
    is_split: bool,
}

/// The replicas in a store, according to its log. If the log says nothing of a shard, the cluster map counts.
fn local_replicas(
    config: &StoreConfig,
    end: &BTreeMap<ShardId, GroupState>,
) -> Result<BTreeMap<ShardId, Own>, OpenError> {
    // The replicas that the store was formatted with.
    let here = config.location();
    let mut shards = BTreeMap::new();
    for shard in config.founding_map.shards_created_at(here) {
        let locations = config.founding_map.locations_of(shard);
        let position = locations.iter().position(|location| *location == here).expect("it was made here");
        let own = Own {
            replica: ReplicaId(position as u64 + 1),
            range: config.founding_map.range_of(shard).expect("a shard of the map has a range"),
            logged: ReplicaId::NONE,
            initial: Configuration::initial(locations).expect("the locations of a shard are a configuration"),
            is_split: end.get(&shard).is_some_and(|group| group.is_split),
        };
        shards.insert(shard, own);
    }

    // The log says which replicas have ended or begun since.
    for (&shard, group) in end {
        let range = config.founding_map.range_of(shard).ok_or(OpenError::UnexpectedShard(shard))?;
        let replica = group.replica;
        if group.has_ended {
            shards.remove(&shard);
        } else if replica != ReplicaId::NONE {
            shards.insert(
                shard,
                Own { replica, range, logged: replica, initial: Configuration::default(), is_split: group.is_split },
            );
        } else if !shards.contains_key(&shard) {
            return Err(OpenError::UnexpectedShard(shard));
        }
    }
    Ok(shards)
}

/// What a checkpoint of a shard must match.
pub(super) fn wanted(config: &StoreConfig, pool: &Pool, shard: ShardId, range: HashRange) -> LoadOptions {
    let setup = || {
        let setup = StateMachine::setup(range, &config.founding_map, config.secret, config.page_keys_max, pool);
        let setup = CountersConfig { compression: config.compression, ..setup };
        let Some(sketch_members_max) = config.sketch_members_max else { return setup };
        // The children of a split keep this size.
        CountersConfig { sketch_members_max, founding_shards: None, ..setup }
    };
    LoadOptions { range, setup: (shard != ShardId::META).then(setup) }
}

/// The state at which the replay of a replica begins.
struct FirstState {
    machine: StateMachine,
    /// The configuration in force there, and the index of its entry.
    configuration: (Index, Configuration),
    /// `None` if the state is empty.
    checkpoint: Option<CheckpointRef>,
}

/// A replica while its log is replayed.
struct Recovering {
    own: Own,
    machine: StateMachine,
    /// Whether the log is still about an earlier replica of this shard.
    awaits_begin: bool,
    /// The entry before the first of `entries`, and the configuration in force there.
    before: EntryId,
    configuration: (Index, Configuration),
    /// Entries that are not known to be committed. Before them are some applied ones, which lagging followers may need.
    entries: VecDeque<Entry>,
    entries_bytes: usize,
    has_peers: bool,
    commit: Index,
    /// The first and last entry that the checkpoint spans; zero without one.
    from: EntryId,
    to: EntryId,
    applied: EntryId,
    /// The term of the log's own entry at the index where the checkpoint begins, if there is one.
    term_at_from: Option<Term>,
    pages: u64,
    /// The largest size of its state before any replayed entry.
    peak_bytes: u64,
    /// The checkpoint came from another replica.
    installed: bool,
    restored: RecoveredShard,
}

impl Recovering {
    /// Loads the newest valid checkpoint of a replica, or begins with an empty state. `base` is the replica's state
    /// before the oldest record of the log.
    #[allow(clippy::too_many_arguments, reason = "all that a start knows of a replica")]
    fn begin(
        config: &StoreConfig,
        dir: &mut dyn CheckpointDir,
        shard: ShardId,
        own: Own,
        wanted: &LoadOptions,
        kept: CheckpointPair,
        base: GroupState,
        progress: &mut dyn FnMut(OpenProgress),
    ) -> Result<Recovering, OpenError> {
        let store = config.identity();
        let awaits_begin = base.replica != own.logged;
        let base = base.of(own.logged);
        let mut rejected = Vec::new();

        for reference in kept.iter() {
            let file = CheckpointFile { shard, number: reference.number };
            match load_reached(dir, &Preamble { store, file }, &reference, base.last_index, wanted, progress) {
                Ok(loaded) => {
                    let machine = StateMachine::of_checkpoint(loaded.state, reference.to.index);
                    let begun =
                        FirstState { machine, configuration: loaded.configuration, checkpoint: Some(reference) };
                    let started = Recovering::started(own, shard, awaits_begin, begun, rejected);
                    let term_at_from = (base.last_index == reference.from.index).then_some(base.last_term);
                    // Only a checkpoint of another replica reaches further than the log before it.
                    let installed = base.kept.iter().any(|one| one == reference && base.last_index < one.to.index);
                    return Ok(Recovering { term_at_from, installed, ..started });
                }
                Err(error) => rejected.push((file, error)),
            }
        }

        // Without a checkpoint, the log must still have the first entry of the shard.
        if base.last_index > Index(0) {
            let why = rejected.into_iter().map(|(_, error)| error).collect();
            return Err(OpenError::NoCheckpoint(shard, base.last_index, why));
        }
        let begun = FirstState {
            machine: StateMachine::new(shard, wanted.setup.clone()),
            configuration: (Index(0), own.initial.clone()),
            checkpoint: None,
        };
        Ok(Recovering::started(own, shard, awaits_begin, begun, rejected))
    }

    /// A replica before the first record is replayed. `rejected` has the checkpoints that could not be loaded.
    fn started(
        own: Own,
        shard: ShardId,
        awaits_begin: bool,
        FirstState { machine, configuration, checkpoint }: FirstState,
        rejected: Vec<(CheckpointFile, LoadError)>,
    ) -> Recovering {
        let (from, to) = checkpoint.map_or_else(Default::default, |reference| (reference.from, reference.to));
        let pages = machine.page_count() as u64;
        let restored = RecoveredShard { shard, checkpoint, rejected, passed_over: 0, pages_split: 0 };

        Recovering {
            own,
            machine,
            awaits_begin,
            before: from,
            has_peers: configuration.1.members().len() != 1,
            configuration,
            entries: VecDeque::new(),
            entries_bytes: 0,
            // The checkpoint's last entry is known to be committed only from the record on that names the checkpoint.
            // Before that record, another entry may have been at the same index, and truncated since (rule C3).
            commit: if mutant!("checkpoint-commits-from-the-start") { to.index } else { from.index },
            from,
            to,
            applied: from,
            term_at_from: None,
            pages,
            peak_bytes: 0,
            installed: false,
            restored,
        }
    }

    /// Replays a record. Entries are applied as soon as a later record or a checkpoint shows that they are committed,
    /// so that a long log never has to fit in memory. The others wait for the next leader, as after any restart.
    fn take(&mut self, routing_seed: u64, record: Record, applied: &mut Applied) -> Result<(), String> {
        if self.awaits_begin {
            self.awaits_begin = !matches!(record, Record::ReplicaAdded { replica, .. } if replica == self.own.replica);
            return Ok(());
        }

        let known = match record {
            Record::ReplicaAdded { .. } | Record::ReplicaRemoved { .. } | Record::Split { .. } => {
                return Err("its replica begins or ends in between".into());
            }
            Record::HardState { commit, .. } => commit,
            // The checkpoint's last entry was applied before the checkpoint was named.
            Record::Checkpoint { kept, .. } => kept.newest.map_or(Index(0), |newest| newest.to.index),
            Record::Truncate { last, .. } => return self.truncate(last),
            Record::ReceivedCheckpoint { kept, .. } => return self.install(kept),
            Record::Entry { term, index, commit, payload, .. } => {
                if index == self.from.index {
                    self.term_at_from = Some(term);
                }
                if index > self.from.index {
                    self.entries_bytes += payload.len() + RAFT_ENTRY_OVERHEAD_BYTES;
                    self.entries.push_back(Entry { term, index, payload });
                }
                commit
            }
        };

        self.commit = self.commit.max(known);
        self.apply_committed(routing_seed, applied)
    }

    fn apply_committed(&mut self, routing_seed: u64, applied: &mut Applied) -> Result<(), String> {
        while let Some(entry) = self.next_committed() {
            self.check_terms(&entry)?;
            self.note_replay();
            self.peak_bytes = self.peak_bytes.max(self.machine.plain_bytes());
            let outcome = self.machine.apply(routing_seed, &entry, applied);
            outcome.map_err(|error| format!("entry {} cannot be applied: {error}", entry.index))?;
            // Nobody waits yet, and later entries need the memory.
            if let Some(shard) = self.machine.counting_mut() {
                shard.tables.free_dropped();
                // The replay is not the work of the first turn.
                shard.take_work();
            }
            self.applied = entry.id();
            self.trim();
        }
        Ok(())
    }

    /// Whether the log is the one that the checkpoint was made from: the terms at its first and last entry must agree.
    /// Checked when an entry is applied, because one that is not committed may be of any term and be truncated later.
    fn check_terms(&self, entry: &Entry) -> Result<(), String> {
        let at_from = self.term_at_from.filter(|&term| self.applied == self.from && term != self.from.term);
        let at_to = Some(entry.term).filter(|&term| entry.index == self.to.index && term != self.to.term);
        for (term, at) in [(at_from, self.from), (at_to, self.to)] {
            if let Some(term) = term {
                return Err(format!(
                    "entry {} has term {term} in the log, but term {} in the checkpoint",
                    at.index, at.term
                ));
            }
        }
        Ok(())
    }

    fn next_committed(&self) -> Option<Entry> {
        let offset = self.applied.index.0 - self.before.index.0;
        self.entries.get(offset as usize).filter(|entry| entry.index <= self.commit && !entry.is_split()).cloned()
    }

    /// Drops applied entries, except for those that followers may ask for right after a start.
    fn trim(&mut self) {
        while (!self.has_peers || self.entries_bytes > REPLICA_CACHE_BYTES_MIN)
            && let Some(entry) = self.entries.pop_front_if(|entry| entry.index <= self.applied.index)
        {
            self.entries_bytes -= entry.payload.len() + RAFT_ENTRY_OVERHEAD_BYTES;
            self.before = entry.id();
            if let Some(Ok(configuration)) = Configuration::decode(&entry.payload) {
                self.has_peers = configuration.members().len() != 1;
                self.configuration = (entry.index, configuration);
            }
        }
    }

    /// The log was truncated after an entry.
    fn truncate(&mut self, last: EntryId) -> Result<(), String> {
        // Entries before the checkpoint may have been written, truncated and written again.
        if last.index < self.applied.index && self.applied.index > self.from.index {
            return Err(format!("entries after {} are truncated, but were applied", last.index));
        }
        while let Some(entry) = self.entries.pop_back_if(|entry| entry.index > last.index) {
            self.entries_bytes -= entry.payload.len() + RAFT_ENTRY_OVERHEAD_BYTES;
        }
        if last.index < self.from.index {
            self.term_at_from = None;
        }
        Ok(())
    }

    /// A checkpoint has replaced the log. It is the one that was loaded, or an earlier one.
    fn install(&mut self, kept: CheckpointPair) -> Result<(), String> {
        let Some(newest) = kept.newest else { return Err("a record of a received checkpoint names none".into()) };
        if newest.from.index > self.from.index || self.applied != self.from {
            return Err(format!("the checkpoint at entry {}, which replaced the log, is missing", newest.from.index));
        }
        self.entries.clear();
        self.entries_bytes = 0;
        self.installed |= newest.from == self.from;
        // The entry that was there before is gone.
        self.term_at_from = None;
        Ok(())
    }

    /// Notes what replay has done so far. The state machine forgets it at the checkpoint's end.
    fn note_replay(&mut self) {
        if let Some(shard) = self.machine.counting().filter(|shard| !shard.is_consistent()) {
            self.restored.pages_split = (shard.tables.page_count() as u64).saturating_sub(self.pages);
            self.restored.passed_over = shard.skipped_increments();
        }
    }

    /// Makes the running replica, after the last record. `state` is that of its group at the end of the log.
    fn finish(
        self,
        config: &StoreConfig,
        shard: ShardId,
        state: GroupState,
        now: Micros,
    ) -> Result<(Replica, RecoveredShard), OpenError> {
        // A checkpoint of another replica may reach further than the log that has arrived since. A parent has left
        // recovery at the record of its split.
        if (self.applied.index < self.to.index && !self.installed) || self.own.is_split {
            return Err(OpenError::LogTooShort(shard, self.applied.index, self.to.index));
        }

        let replica = self.own.replica;
        let state = State {
            term: state.term,
            vote: state.vote,
            commit: state.commit,
            applied: self.applied.index,
            consistent_from: self.to.index,
            before: self.before,
            configuration: self.configuration,
            entries: self.entries,
        };
        let group = Group::new(&setup(config.location(), now, shard, replica), state, now);
        Ok((Replica::new(shard, group, self.machine, self.own.range, config.session_limits), self.restored))
    }
}

/// The digest of a counting shard's state, computed by applying all its entries to an empty state. Checkers compare
/// recovered states with it. The shard need not be in the store of `config`. For a child, the entries of its ancestors
/// come first, each up to its split entry.
///
/// # Errors
/// An entry cannot be applied.
#[cfg(any(test, feature = "sim"))]
pub fn digest_of_log<'a>(
    config: &StoreConfig,
    shard: ShardId,
    entries: impl Iterator<Item = &'a Record>,
) -> Result<u64, String> {
    let map = &config.founding_map;
    let mut lineage: Vec<ShardId> = std::iter::once(shard).chain(map.ancestors_of(shard)).collect();
    let mut present = lineage.pop().unwrap_or(shard);
    let range = map.range_of(present).ok_or("no such shard")?;
    let mut machine = StateMachine::new(present, wanted(config, &Pool::borrowed(), present, range).setup);
    let mut effects = Applied::default();
    for record in entries {
        let Record::Entry { term, index, payload, .. } = record else { continue };
        let entry = Entry { term: *term, index: *index, payload: payload.clone() };
        machine.apply(config.founding_map.routing_seed, &entry, &mut effects).map_err(|error| error.to_string())?;
        if let Some(child) = lineage.pop_if(|_| entry.is_split()) {
            let [lower, upper] = machine.divide(map, present, entry.id()).ok_or("the shard cannot be split")?;
            machine = if map.is_upper_child(child) { upper } else { lower };
            present = child;
        }
    }
    Ok(machine.counting().ok_or("the meta shard counts nothing")?.digest())
}
