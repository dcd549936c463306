//! The replicated state machines: what log entries change.
//!
//! A counting shard has its counters, and a deduplication window for each session that has used it. The meta shard has
//! the cluster map and the session registry. Each changes by committed entries alone, and decides everything from the
//! entry and its own state, so that a replay of the log decides the same.
//!
//! An entry of a counting shard is applied in two passes. The first goes through its parts in order: the sessions
//! decide whether a part is applied, and increments go to the table in chunks that may span several parts. The second
//! records the outcomes of single increments, and answers parts that repeat or ask about other requests, which may be
//! in the same entry. Sessions never depend on counters, and counters depend on sessions only for which parts are
//! applied. That is why a checkpoint can be taken page by page.

use std::ops::Range;

use crate::cluster::ClusterMap;
use crate::cluster::codec::{DecodeError, Encode};
use crate::cluster::state::{ChangeError, ClusterCommand, ClusterState};
use crate::counters::checkpoint::AppliedUpTo;
use crate::counters::{Counters, CountersConfig, HashSecret, Increment, IncrementOutcome, Pool};
use crate::mutant::mutant;
use crate::raft::Entry;
use crate::sessions::registry::{Registered, SessionRegistry};
use crate::sessions::window::{Attachment, Decision, DedupTable, IncrementResults, RequestOutcome};
use crate::store::checkpoint::loader::{LoadedCounters, LoadedMeta, LoadedState};
use crate::store::command::{
    self, Batch, BoundsFrom, Command, CommandError, CommandPart, MetaBatch, MetaPart, Stamped,
};
use crate::store::counting::tables::{NamespaceTable, NamespaceTables, key_of};
use crate::types::error::ErrorCode;
use crate::types::ids::{FormatLevel, Index, KeyHash, NodeNumber, ShardEpoch, ShardId};
use crate::types::limits::APPLY_CHUNK_KEYS;
use crate::types::namespace::{Limit, NamespaceList, PartScope};
use crate::types::prng::mix;
use crate::types::session::RequestSeq;
use crate::types::update::{Bounds, Update};

/// Why an entry could not be applied: this version cannot read it, or it contradicts the configuration.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ApplyError {
    #[error(transparent)]
    Command(#[from] CommandError),
    #[error("the entry does not belong to this kind of shard")]
    WrongShard,
    #[error("{0}")]
    Map(&'static str),
    #[error("the cluster has format level {0}, but this program supports only {newest}; run a newer version", newest = FormatLevel::NEWEST)]
    Level(FormatLevel),
    #[error("{0}")]
    Cluster(DecodeError),
}

/// The state machine of a shard.
pub(crate) enum StateMachine {
    /// A counting shard.
    Counters(Box<CountingShard>),
    /// The meta shard.
    Meta(Box<Meta>),
}

/// The state of a counting shard.
pub(crate) struct CountingShard {
    /// Those of the default namespace.
    pub(super) counters: Counters,
    pub(super) tables: NamespaceTables,
    pub(super) windows: DedupTable,
    pub(super) epoch: ShardEpoch,
    /// Set after a checkpoint was loaded, until all entries that the checkpoint spans have been replayed.
    replay: Option<Box<CheckpointReplay>>,
}

/// What a shard that was loaded from a checkpoint needs until it has applied the last entry that the checkpoint spans
/// (B in `store::checkpoint`). Until then nobody may read the state.
struct CheckpointReplay {
    until: Index,
    /// Up to which entry each page of the counters has been applied already.
    applied: AppliedUpTo,
    /// The sessions as of B.
    windows: DedupTable,
    /// Increments that replay has skipped.
    passed_over: u64,
    /// Reused for each chunk.
    outcomes: Vec<IncrementOutcome>,
}

/// The state of the meta shard.
#[derive(Debug, Default)]
pub(crate) struct Meta {
    /// The cluster map in the log, once it is there.
    pub(super) map: Option<ClusterMap>,
    pub(super) registry: SessionRegistry,
    /// Empty at format level 0.
    pub(super) cluster: ClusterState,
}

/// The results of one entry. Reused for the next one, to save allocations.
#[derive(Debug, Default)]
pub(super) struct EntryResults {
    /// One for each increment that was applied or overflowed.
    pub(super) outcomes: Vec<IncrementOutcome>,
    /// One for each part.
    pub(super) part_outcomes: Vec<PartOutcome>,
}

/// The result of one part.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PartOutcome {
    /// Its increments were applied now: these outcomes, from this position in the entry on.
    /// A part of format level 4 has a limit.
    Applied { outcomes: Range<usize>, first_position: u32, limit: Option<Limit> },
    /// They had been applied before. These are the original results.
    Repeated { index: Index, first_position: u32, overflowed: Vec<u32>, values: Vec<i64>, limit: Option<Limit> },
    /// Nothing was done.
    Refused(ErrorCode),
    /// The session has a new holder. Earlier ones are refused from now on.
    Attached(Attachment),
    /// The request is resolved.
    Resolved(RequestOutcome),
    /// The answer of the session registry.
    Registered(Registered),
    /// The cluster's format level now.
    Level(FormatLevel),
    /// The shard knows which namespaces exist.
    NamespacesLearned,
    /// The cluster state was changed: the node that the change is about. Or why not.
    Cluster(Result<NodeNumber, ChangeError>),
}

/// What the second pass has to do for a part, which is given by its number in the entry.
enum DeferredAnswer<'a> {
    /// Record its outcomes.
    Remember(usize, Stamped<'a>),
    /// Give the original answer.
    Repeat(usize, Stamped<'a>),
    /// Say what became of a request.
    Resolve(usize, RequestSeq),
}

impl StateMachine {
    pub(super) fn new(shard: ShardId, setup: Option<CountersConfig>) -> StateMachine {
        let Some(setup) = setup else {
            debug_assert_eq!(shard, ShardId::META, "a counting shard has counters");
            return StateMachine::Meta(Box::default());
        };
        StateMachine::Counters(Box::new(CountingShard {
            tables: NamespaceTables::new(setup.clone()),
            counters: Counters::new(setup),
            windows: DedupTable::default(),
            epoch: ShardEpoch(1),
            replay: None,
        }))
    }

    /// The state of a checkpoint that spans entries up to `until`.
    pub(super) fn of_checkpoint(loaded: LoadedState, until: Index) -> StateMachine {
        match loaded {
            LoadedState::Meta(loaded) => {
                let LoadedMeta { registry, map, mut cluster } = *loaded;
                // A cluster state without nodes is not in the checkpoint.
                cluster.note_level(registry.level());
                StateMachine::Meta(Box::new(Meta { map: Some(map), registry, cluster }))
            }
            LoadedState::Counters(loaded) => {
                let LoadedCounters { mut counters, mut tables, applied, windows, windows_at_end, epoch } = *loaded;
                if windows_at_end.is_none() {
                    counters.end_replay();
                    tables.end_replay();
                }
                let replay = windows_at_end.map(|windows| {
                    Box::new(CheckpointReplay { until, applied, windows, passed_over: 0, outcomes: Vec::new() })
                });
                StateMachine::Counters(Box::new(CountingShard { counters, tables, windows, epoch, replay }))
            }
        }
    }

    /// The settings of a shard's counters.
    pub(super) fn setup(
        (first, last): (KeyHash, KeyHash),
        map: &ClusterMap,
        secret: HashSecret,
        page_keys_max: usize,
        pool: &Pool,
    ) -> CountersConfig {
        CountersConfig {
            secret,
            page_keys_max,
            pool: pool.clone(),
            ..CountersConfig::of_shard(first..=last, map.routing_seed, map.shards.len())
        }
    }

    /// Applies one committed entry. Its results replace the contents of `effects`.
    pub(super) fn apply(
        &mut self,
        routing_seed: u64,
        entry: &Entry,
        effects: &mut EntryResults,
    ) -> Result<(), ApplyError> {
        effects.outcomes.clear();
        effects.part_outcomes.clear();
        self.change(routing_seed, entry, effects)?;
        if let StateMachine::Counters(shard) = self {
            shard.finish_replay(entry.index);
        }
        Ok(())
    }

    fn change(&mut self, routing_seed: u64, entry: &Entry, effects: &mut EntryResults) -> Result<(), ApplyError> {
        match (command::decode(&entry.payload)?, self) {
            (Command::NoOp | Command::Configuration, _) => Ok(()),
            (Command::Batch(batch), StateMachine::Counters(shard)) => {
                shard.batch(routing_seed, entry.index, batch, effects)
            }
            (Command::Expire(expired_up_to), StateMachine::Counters(shard)) => {
                shard.windows.expire(expired_up_to);
                Ok(())
            }
            (Command::Ended(ranges), StateMachine::Counters(shard)) => {
                shard.windows.end(&ranges);
                Ok(())
            }
            (Command::Periods(expired), StateMachine::Counters(shard)) => {
                shard.tables.expire(&expired);
                Ok(())
            }
            (Command::Map(encoded), StateMachine::Meta(meta)) => {
                meta.map = Some(ClusterMap::decode(encoded).map_err(ApplyError::Map)?);
                Ok(())
            }
            (Command::Meta(batch), StateMachine::Meta(meta)) => meta.batch(batch, effects),
            (
                Command::Batch(_)
                | Command::Expire(_)
                | Command::Ended(_)
                | Command::Periods(_)
                | Command::Map(_)
                | Command::Meta(_),
                _,
            ) => Err(ApplyError::WrongShard),
        }
    }

    /// Memory in use, in bytes, as counted by the state machine itself.
    pub(super) fn memory_bytes(&self) -> u64 {
        match self {
            StateMachine::Counters(shard) => {
                shard.counters.memory_bytes() + shard.tables.memory_bytes() + shard.windows.memory_bytes()
            }
            StateMachine::Meta(_) => 0,
        }
    }

    /// Pages of the table, and increments that replay has skipped so far, while it is under way.
    pub(super) fn pages_and_passed_over(&self) -> (u64, u64) {
        match self {
            StateMachine::Counters(shard) => {
                let passed_over = shard.replay.as_ref().map_or(0, |replay| replay.passed_over);
                ((shard.counters.page_count() + shard.tables.page_count()) as u64, passed_over)
            }
            StateMachine::Meta(_) => (0, 0),
        }
    }

    /// Whether the state is consistent: it is that after one entry. After a checkpoint was loaded, it is not until all
    /// entries that the checkpoint spans have been replayed.
    pub(super) fn is_consistent(&self) -> bool {
        matches!(self, StateMachine::Meta(_)) || matches!(self, StateMachine::Counters(shard) if shard.replay.is_none())
    }

    /// The cluster's format level, as far as this replica of the meta shard has applied. Other shards return the first
    /// level.
    pub(super) fn level(&self) -> FormatLevel {
        match self {
            StateMachine::Meta(meta) => meta.registry.level(),
            StateMachine::Counters(_) => FormatLevel::FIRST,
        }
    }

    /// The cluster state, as far as this replica of the meta shard has applied it. Other shards have none.
    pub(super) fn cluster(&self) -> Option<&ClusterState> {
        match self {
            StateMachine::Meta(meta) => Some(&meta.cluster),
            StateMachine::Counters(_) => None,
        }
    }

    /// Whether the meta shard's log has no cluster map yet.
    pub(super) fn lacks_map(&self) -> bool {
        matches!(self, StateMachine::Meta(meta) if meta.map.is_none())
    }

    /// Whether the meta shard's log has another cluster map than this one.
    pub(super) fn contradicts(&self, map: &ClusterMap) -> bool {
        matches!(self, StateMachine::Meta(meta) if meta.map.as_ref().is_some_and(|logged| logged != map))
    }
}

impl CountingShard {
    /// A hash of the state, which does not depend on its order and layout in memory.
    pub(super) fn digest(&self) -> u64 {
        debug_assert!(self.replay.is_none(), "C3: an inconsistent state has no digest");
        let counters = self.counters.digest() ^ self.tables.digest();
        mix(counters ^ mix(self.windows.digest() ^ self.epoch.0))
    }

    /// The counters that a part is about. `None` if nothing was counted there yet.
    pub(super) fn counters_of(&self, scope: PartScope) -> Option<&Counters> {
        match scope.is_default() {
            true => Some(&self.counters),
            false => self.tables.get(key_of(scope)).map(|table| &table.counters),
        }
    }

    /// The same, to change them.
    pub(super) fn counters_of_mut(&mut self, scope: PartScope) -> Option<&mut Counters> {
        match scope.is_default() {
            true => Some(&mut self.counters),
            false => self.tables.get_mut(key_of(scope)).map(|table| &mut table.counters),
        }
    }

    /// Notes that an entry has been applied. At B the sessions are replaced by the second copy in the checkpoint: only
    /// that one has the results of the increments that replay has skipped (rule C3).
    fn finish_replay(&mut self, index: Index) {
        if let Some(replay) = self.replay.take_if(|replay| replay.until <= index)
            && !mutant!("sessions-at-the-end-ignored")
        {
            self.windows = replay.windows;
            self.counters.end_replay();
            self.tables.end_replay();
        }
    }

    fn batch(
        &mut self,
        routing_seed: u64,
        index: Index,
        mut batch: Batch<'_>,
        effects: &mut EntryResults,
    ) -> Result<(), ApplyError> {
        // An entry of another epoch was routed by another hash range: nothing in it is applied, and no request number
        // is used up.
        let fits = batch.epoch == self.epoch;
        self.counters.begin_entry(index, batch.time);
        self.tables.begin_entry(batch.time);
        let mut chunk = IncrementChunk::new(index, &batch);
        let mut position = 0;
        let mut deferred = Vec::new();
        while let Some(part) = batch.next_part()? {
            let nth = effects.part_outcomes.len();
            let part_outcome = match part {
                CommandPart::Increments { scope, update, bounds_from, count, stamped } => {
                    if chunk.update != update || !scope.is_default() {
                        chunk.flush(&mut self.counters, self.replay.as_deref_mut(), &mut effects.outcomes);
                        chunk.update = update;
                    }
                    let refusal = self.tables.refusal(scope, bounds_from, batch.time);
                    let decision = match &stamped {
                        _ if !fits => Decision::Refuse(ErrorCode::WrongShard),
                        // A retry gets the answer of the first attempt, even if its period is over by now.
                        stamped if let Some(code) = refusal.filter(|_| !self.was_applied(stamped.as_ref())) => {
                            Decision::Refuse(code)
                        }
                        None => Decision::Apply,
                        Some(stamped) => self.windows.decide(&stamped.stamp, stamped.digest, index, position, count),
                    };
                    let (first, first_position) = (chunk.taken, position);
                    position += count;
                    if decision != Decision::Apply {
                        batch.skip_increments(count)?;
                    } else if scope.is_default() {
                        let mut left = count as usize;
                        while chunk.fill(&mut batch, routing_seed, &mut left)? {
                            chunk.flush(&mut self.counters, self.replay.as_deref_mut(), &mut effects.outcomes);
                        }
                    } else {
                        let (what, entry) = ((update, bounds_from), (index, routing_seed));
                        self.count_in_namespace(scope, what, count, entry, &mut batch, &mut effects.outcomes)?;
                        chunk.taken += count as usize;
                    }
                    match decision {
                        Decision::Apply => {
                            deferred.extend(stamped.map(|stamped| DeferredAnswer::Remember(nth, stamped)));
                            let limit = self.limit(scope, update, bounds_from);
                            PartOutcome::Applied { outcomes: first..chunk.taken, first_position, limit }
                        }
                        Decision::Repeat => {
                            deferred.extend(stamped.map(|stamped| DeferredAnswer::Repeat(nth, stamped)));
                            PartOutcome::Refused(ErrorCode::Forgotten)
                        }
                        Decision::Refuse(code) => PartOutcome::Refused(code),
                    }
                }
                CommandPart::Namespaces(encoded) => {
                    self.tables.learn(NamespaceList::decode(encoded).map_err(ApplyError::Cluster)?, batch.time);
                    PartOutcome::NamespacesLearned
                }
                CommandPart::Attach { .. } | CommandPart::Resolve(_) if !fits => {
                    PartOutcome::Refused(ErrorCode::WrongShard)
                }
                CommandPart::Attach { session, epoch } => match self.windows.attach(session, epoch) {
                    Ok(attachment) => PartOutcome::Attached(attachment),
                    Err(code) => PartOutcome::Refused(code),
                },
                CommandPart::Resolve(stamp) => match self.windows.resolve(&stamp, index) {
                    Ok(()) => {
                        deferred.push(DeferredAnswer::Resolve(nth, stamp));
                        PartOutcome::Resolved(RequestOutcome::Forgotten)
                    }
                    Err(code) => PartOutcome::Refused(code),
                },
            };
            effects.part_outcomes.push(part_outcome);
        }
        chunk.flush(&mut self.counters, self.replay.as_deref_mut(), &mut effects.outcomes);
        deferred.iter().try_for_each(|deferred| self.second_pass(deferred, index, effects))
    }

    /// Whether a request of a session has been applied.
    pub(super) fn was_applied(&self, stamped: Option<&Stamped<'_>>) -> bool {
        stamped.is_some_and(|one| self.windows.applied(one.stamp.session, one.stamp.sequence).is_some())
    }

    /// What the increments of a part have to respect now.
    fn limit(&self, scope: PartScope, update: Update, bounds_from: BoundsFrom) -> Option<Limit> {
        let bounds = match bounds_from {
            BoundsFrom::Gateway => return None,
            BoundsFrom::Request => update.bounds(),
            BoundsFrom::Namespace => self.tables.list.settings_of(scope.namespace).map(|settings| settings.bounds),
        };
        let resets_at = scope.periods.map(|periods| periods.start(scope.period.saturating_add(1)));
        Some(Limit { bounds: bounds.unwrap_or(Bounds::NONE), resets_at })
    }

    /// Applies the next `count` increments of the batch to the counters of a namespace.
    fn count_in_namespace(
        &mut self,
        scope: PartScope,
        (update, bounds_from): (Update, BoundsFrom),
        count: u32,
        (index, routing_seed): (Index, u64),
        batch: &mut Batch<'_>,
        outcomes: &mut Vec<IncrementOutcome>,
    ) -> Result<(), ApplyError> {
        let scope = match scope.periods.zip(batch.time) {
            Some((periods, time)) if mutant!("periods-by-the-leaders-clock") => {
                PartScope { period: periods.number(time), ..scope }
            }
            _ => scope,
        };
        let seed = scope.namespace.routing_seed(routing_seed);
        let limit = self.limit(scope, update, bounds_from).filter(|_| bounds_from == BoundsFrom::Namespace);
        let bounds = limit.map(|limit| limit.bounds).filter(|bounds| *bounds != Bounds::NONE);
        let update_for = |delta| match bounds {
            Some(bounds) if mutant!("steps-towards-bounds-refused") => Update::AddWithin(bounds),
            Some(bounds) => Update::AddWithin(bounds.ahead_of(delta)),
            None => update,
        };
        let NamespaceTable { counters, applied, .. } = self.tables.enter(scope, index, batch.time);
        let count = count as usize;
        let mut chunk = Vec::with_capacity(count.min(APPLY_CHUNK_KEYS));
        for done in (0..count).step_by(APPLY_CHUNK_KEYS) {
            chunk.clear();
            batch.next_increments(seed, APPLY_CHUNK_KEYS.min(count - done), &mut chunk)?;
            for run in chunk.chunk_by(|one, next| bounds.is_none() || one.delta.signum() == next.delta.signum()) {
                let update = update_for(run[0].delta);
                match (&mut self.replay, &*applied) {
                    (Some(replay), Some(applied)) => replay.apply(applied, update, run, index, counters, outcomes),
                    _ => counters.update(update, run, outcomes),
                }
            }
        }
        self.tables.account(key_of(scope));
        Ok(())
    }

    /// The second pass, in the order of the parts. By now every increment of the entry has its outcome.
    fn second_pass(
        &mut self,
        deferred: &DeferredAnswer<'_>,
        index: Index,
        effects: &mut EntryResults,
    ) -> Result<(), ApplyError> {
        match *deferred {
            DeferredAnswer::Remember(nth, ref stamped) => {
                let PartOutcome::Applied { outcomes, limit, .. } = &effects.part_outcomes[nth] else { return Ok(()) };
                let outcomes = &effects.outcomes[outcomes.clone()];
                let mut overflowed = overflowed(outcomes);
                if mutant!("refusals-decided-again") {
                    overflowed.retain(|position| outcomes[*position as usize] == IncrementOutcome::Overflow);
                }
                if stamped.want_values || !overflowed.is_empty() {
                    let limit = limit.filter(|_| !overflowed.is_empty() && !mutant!("limits-not-recorded"));
                    let values = if stamped.want_values { values(outcomes, limit).into() } else { Box::default() };
                    let detail = IncrementResults {
                        positions: stamped.positions()?,
                        overflowed: overflowed.into(),
                        values,
                        limit,
                    };
                    self.windows.record(stamped.stamp.session, stamped.stamp.sequence, detail);
                }
            }
            DeferredAnswer::Repeat(nth, ref stamped) => {
                // A later part of the entry may have acknowledged the request. Then its results stay forgotten.
                if let Some(applied) = self.windows.applied(stamped.stamp.session, stamped.stamp.sequence) {
                    let (overflowed, values) = applied.answer_to(stamped.positions()?.as_deref());
                    let index = if mutant!("retry-answered-from-now") { index } else { applied.index };
                    let first_position = applied.first_position;
                    let limit = applied.detail.as_ref().and_then(|detail| detail.limit);
                    effects.part_outcomes[nth] =
                        PartOutcome::Repeated { index, first_position, overflowed, values, limit };
                }
            }
            DeferredAnswer::Resolve(nth, stamp) => {
                effects.part_outcomes[nth] = PartOutcome::Resolved(self.windows.fate(stamp.session, stamp.sequence));
            }
        }
        Ok(())
    }
}

impl Meta {
    fn batch(&mut self, mut batch: MetaBatch<'_>, effects: &mut EntryResults) -> Result<(), ApplyError> {
        self.registry.advance(batch.elapsed_micros);
        while let Some(part) = batch.next_part()? {
            let registered = match part {
                MetaPart::Open { name: &[], .. } => self.registry.open(),
                MetaPart::Open { name, opening, tracks_input } => self.registry.open_named(name, opening, tracks_input),
                MetaPart::Close { session, epoch, progress } => {
                    self.registry.close_keeping_slot(session, epoch, progress)
                }
                MetaPart::Leave { session, epoch, progress, input } => {
                    self.registry.close_and_free_slot(session, epoch, progress, input)
                }
                MetaPart::Forget { name, version } => self.registry.forget(name, version),
                MetaPart::Expire(expired_up_to) => {
                    self.registry.expire(expired_up_to);
                    continue;
                }
                MetaPart::Evict(session) => {
                    self.registry.evict(session);
                    continue;
                }
                MetaPart::Level(level) if level > FormatLevel::NEWEST => return Err(ApplyError::Level(level)),
                MetaPart::Level(level) => {
                    self.registry.raise_level(level);
                    self.cluster.raise_level(self.registry.level());
                    effects.part_outcomes.push(PartOutcome::Level(self.registry.level()));
                    continue;
                }
                MetaPart::Cluster(bytes) => {
                    let command = ClusterCommand::decode(bytes).map_err(ApplyError::Cluster)?;
                    effects.part_outcomes.push(PartOutcome::Cluster(self.cluster.apply(&command)));
                    continue;
                }
            };
            effects.part_outcomes.push(PartOutcome::Registered(registered));
        }
        Ok(())
    }
}

/// Increments that are applied to the table together.
struct IncrementChunk<'a> {
    /// What they do to each key.
    update: Update,
    /// At most [`APPLY_CHUNK_KEYS`].
    increments: Vec<Increment<'a>>,
    /// Increments of the entry so far.
    taken: usize,
    /// The entry.
    index: Index,
}

impl<'a> IncrementChunk<'a> {
    fn new(index: Index, batch: &Batch<'a>) -> IncrementChunk<'a> {
        let increments = Vec::with_capacity(batch.increments_max().min(APPLY_CHUNK_KEYS));
        IncrementChunk { update: Update::Add, increments, taken: 0, index }
    }

    /// Takes as many as fit of the increments that are `left` in the batch's current part. Returns whether it is full.
    fn fill(&mut self, batch: &mut Batch<'a>, routing_seed: u64, left: &mut usize) -> Result<bool, CommandError> {
        let count = (APPLY_CHUNK_KEYS - self.increments.len()).min(*left);
        batch.next_increments(routing_seed, count, &mut self.increments)?;
        *left -= count;
        self.taken += count;
        Ok(self.increments.len() == APPLY_CHUNK_KEYS)
    }

    fn flush(
        &mut self,
        counters: &mut Counters,
        replay: Option<&mut CheckpointReplay>,
        outcomes: &mut Vec<IncrementOutcome>,
    ) {
        let increments = &self.increments[..];
        let overflows = |one: &Increment<'_>| {
            counters.count(one.hash, one.key).is_some_and(|count| count.checked_add(one.delta).is_none())
        };
        if mutant!("overflow-refuses-others") && increments.iter().any(overflows) {
            return outcomes.extend(self.increments.drain(..).map(|_| IncrementOutcome::Overflow));
        }
        match replay {
            None => counters.update(self.update, increments, outcomes),
            Some(replay) => {
                let applied = std::mem::take(&mut replay.applied);
                replay.apply(&applied, self.update, increments, self.index, counters, outcomes);
                replay.applied = applied;
            }
        }
        self.increments.clear();
    }
}

impl CheckpointReplay {
    /// Applies the increments of an entry, except for those in pages that were taken after it. The outcomes of the
    /// skipped ones may be anything here, because the sessions are replaced before anybody asks.
    fn apply(
        &mut self,
        applied: &AppliedUpTo,
        update: Update,
        increments: &[Increment<'_>],
        index: Index,
        counters: &mut Counters,
        outcomes: &mut Vec<IncrementOutcome>,
    ) {
        let mut past = [false; APPLY_CHUNK_KEYS];
        if !mutant!("replay-over-newer-pages") {
            counters.already_include(applied, increments, index, &mut past);
        }
        let mut left = Vec::with_capacity(increments.len());
        left.extend(increments.iter().zip(&past).filter(|(_, past)| !**past).map(|(increment, _)| *increment));
        self.passed_over += (increments.len() - left.len()) as u64;
        self.outcomes.clear();
        counters.update(update, &left, &mut self.outcomes);
        let mut applied = self.outcomes.drain(..);
        outcomes.extend(past[..increments.len()].iter().map(|past| match past {
            true => IncrementOutcome::Applied(0),
            false => applied.next().expect("an outcome for each that was applied"),
        }));
    }
}

/// Positions of the increments that were refused.
pub(super) fn overflowed(outcomes: &[IncrementOutcome]) -> Vec<u32> {
    let refused = outcomes.iter().enumerate().filter(|(_, outcome)| outcome.is_refused());
    refused.map(|(nth, _)| nth as u32).collect()
}

/// The numbers that the answer has for them. With a limit, a saturating increment that would overflow has its own delta: no
/// other capped one can have that.
pub(super) fn values(outcomes: &[IncrementOutcome], limit: Option<Limit>) -> Vec<i64> {
    let value = |outcome: &IncrementOutcome| match *outcome {
        IncrementOutcome::TooFar(delta) if limit.is_some() => delta,
        outcome => outcome.value(),
    };
    outcomes.iter().map(value).collect()
}
