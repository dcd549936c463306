//! The replicated state machines: what log entries change.
//!
//! There are two: that of a counting shard ([`CountingShard`]) and that of the meta shard ([`MetaShard`]). Each changes
//! by committed entries alone, and decides everything from the entry and its own state, so that a replay of the log
//! decides the same. This file has what they share: the choice between them, and the results of an entry.

use std::ops::Range;

use crate::sessions::registry::Registered;
use crate::sessions::window::{Attachment, RequestOutcome};
use crate::store::calls::CallResult;
use crate::store::checkpoint::loader::LoadedState;
use crate::store::command::{self, CheckEntry, CommandError};
use crate::store::counting::CountingShard;
use crate::store::counting::batch::BatchBuffers;
use crate::store::counting::holds::HoldCounts;
use crate::store::meta::MetaShard;
use dkc_cluster::FoundingMap;
use dkc_cluster::codec::DecodeError;
use dkc_cluster::state::{ChangeError, ClusterState};
use dkc_counters::{CountersConfig, HashSecret, IncrementOutcome, Pool};
use dkc_mutant::mutant;
use dkc_raft::Entry;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{EntryId, FormatLevel, HashRange, Index, KeyHash, NodeNumber, ShardId};
use dkc_types::namespace::Limit;
use dkc_wire::payload::PayloadError;

/// Why an entry could not be applied: this version cannot read it, or it contradicts the configuration.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    #[error(transparent)]
    Command(#[from] CommandError),
    #[error("the entry does not belong to this kind of shard")]
    WrongShard,
    #[error("{0}")]
    Map(&'static str),
    #[error(
        "the cluster has format level {0}, but this binary supports only {newest}; run a newer version",
        newest = FormatLevel::NEWEST
    )]
    Level(FormatLevel),
    #[error("{0}")]
    Cluster(DecodeError),
    #[error("cannot decode a call: {0}")]
    Call(PayloadError),
}

/// The state machine of a shard.
pub(crate) enum StateMachine {
    /// A counting shard.
    Counters(Box<CountingShard>),
    /// The meta shard.
    Meta(Box<MetaShard>),
}

/// The results of one entry. A store reuses them for the next entry of any shard, so their memory is in the cache.
#[derive(Debug, Default)]
pub(crate) struct EntryResults {
    /// One for each increment that was applied or refused.
    pub(crate) outcomes: Vec<IncrementOutcome>,
    /// One for each part.
    pub(crate) part_outcomes: Vec<PartOutcome>,
    /// Set by an entry of replica checks, and taken by the replica.
    pub(crate) check: Option<CheckEntry>,
    /// Summed over entries, until the store takes it.
    pub(crate) holds: HoldCounts,
    pub(crate) buffers: BatchBuffers,
}

/// The result of one part.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PartOutcome {
    /// Its increments were applied now: these outcomes, from this position in the entry on.
    /// A part of format level 4 has a limit. `has_no_refusals` saves a second search of the outcomes.
    Applied { outcomes: Range<usize>, first_position: u32, limit: Option<Limit>, has_no_refusals: bool },
    /// Its conditional operations or events were applied now. `values` has their outcomes.
    Operated { first_position: u32, refused: Vec<u32>, values: Vec<i64>, limit: Option<Limit> },
    /// They had been applied before. These are the original results.
    Repeated { index: Index, first_position: u32, refused: Vec<u32>, values: Vec<i64>, limit: Option<Limit> },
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
    /// The result of a call.
    Called(CallResult),
}

impl StateMachine {
    /// An empty state. Only a counting shard has a `setup`.
    pub(super) fn new(shard: ShardId, setup: Option<CountersConfig>) -> StateMachine {
        debug_assert_eq!(setup.is_none(), shard == ShardId::META, "a counting shard has counters");
        match setup {
            Some(setup) => StateMachine::Counters(Box::new(CountingShard::new(setup))),
            None => StateMachine::Meta(Box::default()),
        }
    }

    /// The state of a checkpoint that spans entries up to `until`.
    pub(super) fn of_checkpoint(loaded: LoadedState, until: Index) -> StateMachine {
        match loaded {
            LoadedState::Counters(loaded) => {
                StateMachine::Counters(Box::new(CountingShard::of_checkpoint(*loaded, until)))
            }
            LoadedState::Meta(loaded) => StateMachine::Meta(Box::new(MetaShard::of_checkpoint(*loaded))),
        }
    }

    /// The settings of a shard's counters. `map` is the founding map.
    pub(super) fn setup(
        range: HashRange,
        map: &FoundingMap,
        secret: HashSecret,
        page_keys_max: usize,
        pool: &Pool,
    ) -> CountersConfig {
        let founding_range = map.range(map.position_of(range.first));
        let founding = CountersConfig::of_shard(founding_range, map.routing_seed, map.shards.len());
        CountersConfig { secret, page_keys_max, pool: pool.clone(), ..founding.of_descendant(range) }
    }

    /// Applies one committed entry. Its results replace the contents of `results`.
    pub(super) fn apply(
        &mut self,
        routing_seed: u64,
        entry: &Entry,
        results: &mut EntryResults,
    ) -> Result<(), ApplyError> {
        results.outcomes.clear();
        results.part_outcomes.clear();
        let command = command::decode(&entry.payload)?;
        match self {
            StateMachine::Counters(shard) => shard.apply(routing_seed, entry.index, command, results),
            StateMachine::Meta(meta) => meta.apply(&command, results),
        }
    }

    /// Divides the consistent state of a shard that splits at this entry: the lower child's half, and the upper one's.
    /// `None` if the shard can have no children.
    pub(super) fn divide(self, map: &FoundingMap, shard: ShardId, split: EntryId) -> Option<[StateMachine; 2]> {
        self.divide_by(map, shard, |state, upper_first| state.divide(split, upper_first))
    }

    /// Like [`StateMachine::divide`], but the halves become consistent only in later steps.
    pub(super) fn begin_division(self, map: &FoundingMap, shard: ShardId, split: EntryId) -> Option<[StateMachine; 2]> {
        self.divide_by(map, shard, |state, upper_first| state.begin_division(split, upper_first))
    }

    fn divide_by(
        self,
        map: &FoundingMap,
        shard: ShardId,
        divide: impl FnOnce(CountingShard, KeyHash) -> [CountingShard; 2],
    ) -> Option<[StateMachine; 2]> {
        let StateMachine::Counters(state) = self else { return None };
        let upper_first = map.range_of(map.children_of(shard)?[1])?.first;
        Some(divide(*state, upper_first).map(|half| StateMachine::Counters(Box::new(half))))
    }

    /// The state, if this is a counting shard.
    pub(super) fn counting(&self) -> Option<&CountingShard> {
        if let StateMachine::Counters(shard) = self { Some(shard) } else { None }
    }

    /// The state of a counting shard, mutable.
    pub(super) fn counting_mut(&mut self) -> Option<&mut CountingShard> {
        if let StateMachine::Counters(shard) = self { Some(shard) } else { None }
    }

    /// The keys that a counting shard has touched since the last call.
    pub(super) fn take_work(&mut self) -> usize {
        self.counting_mut().map_or(0, CountingShard::take_work)
    }

    /// The state, if this is the meta shard.
    pub(super) fn meta(&self) -> Option<&MetaShard> {
        if let StateMachine::Meta(meta) = self { Some(meta) } else { None }
    }

    /// Memory in use, in bytes. That of the meta shard is not counted.
    pub(super) fn memory_bytes(&self) -> u64 {
        self.counting().map_or(0, CountingShard::memory_bytes)
    }

    /// How many more bytes the state would use without compression.
    pub(super) fn saved_bytes(&self) -> u64 {
        self.counting().map_or(0, |shard| shard.tables.saved_bytes())
    }

    /// The memory that the state would use without compression. Checkpoints may have plain keys, so their reserve goes
    /// by this.
    pub(super) fn plain_bytes(&self) -> u64 {
        self.memory_bytes() + if mutant!("reserve-by-compressed-size") { 0 } else { self.saved_bytes() }
    }

    /// Number of pages of all tables.
    pub(super) fn page_count(&self) -> usize {
        self.counting().map_or(0, |shard| shard.tables.page_count())
    }

    /// Whether the state is consistent: it is that after one entry. After a checkpoint was loaded, it is not until all
    /// entries that the checkpoint spans have been replayed. After a split, it is not until it has all its tables.
    pub(super) fn is_consistent(&self) -> bool {
        self.counting().is_none_or(CountingShard::is_consistent)
    }

    /// The cluster's format level, as far as this replica of the meta shard has applied. Other shards return the first
    /// level.
    pub(super) fn level(&self) -> FormatLevel {
        self.meta().map_or(FormatLevel::FIRST, |meta| meta.registry.level())
    }

    /// The cluster state, as far as this replica of the meta shard has applied it. Other shards have none.
    pub(super) fn cluster(&self) -> Option<&ClusterState> {
        self.meta().map(|meta| &meta.cluster)
    }

    /// Whether the meta shard's log has no cluster map yet.
    pub(super) fn lacks_map(&self) -> bool {
        self.meta().is_some_and(|meta| meta.map.is_none())
    }

    /// Whether the meta shard's log has another founding map than this one.
    pub(super) fn contradicts(&self, founding_map: &FoundingMap) -> bool {
        self.meta().and_then(|meta| meta.map.as_ref()).is_some_and(|logged| logged != founding_map)
    }
}
