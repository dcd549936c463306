//! The state machine of a counting shard: tables of counters, and a deduplication window for each session that has used
//! the shard.
//!
//! | file | what it decides |
//! |---|---|
//! | `tables` | which tables exist, and when periods are deleted |
//! | `batch` | what a batch of increments does |
//! | `per_key` | how far inherited bounds and holds let an increment go |
//! | `limits`, `seen_limits` | which limit a key of a metered namespace has, and which one a replay uses |
//! | `operations` | what conditional operations do |
//! | `events` | what increments with event ids do, and when ids are forgotten |
//! | `holds` | what lookups and lists of holds return, and when holds expire |
//! | `erasure` | which holds an erasure ends |
//! | `expiry` | when due keys are deleted, and which reads wait for that |
//! | `replay` | which increments a fuzzy checkpoint already has |
//! | `reads`, `scans` | what reads return |
//! | `backups` | what range reads return; the histories of namespaces; the reset of time windows after a restore |
//! | `id_backups` | which event ids a backup gets, and which a restore adds |
//! | `namespaces` | how shards learn of namespaces, and which requests wait for that |
//! | `checks` | whether the replicas have the same counters |
//! | `divide` | what the children of a split get |
//! | `memory_use` | whether there is memory for new keys |
//! | `indexes` | which ordered indexes fit into memory, and when they are built |
//! | `idle_sessions` | which sessions are evicted for their memory |

pub(super) mod backups;
pub(super) mod batch;
pub(super) mod checks;
mod divide;
mod erasure;
pub(super) mod events;
pub(super) mod expiry;
pub(super) mod held_back;
pub(super) mod holds;
pub(super) mod id_backups;
pub(super) mod idle_sessions;
pub(super) mod indexes;
mod limits;
pub(super) mod memory_use;
pub(super) mod namespaces;
mod operations;
mod per_key;
pub(super) mod reads;
mod replay;
pub(crate) mod scans;
pub(super) mod seen_limits;
mod series;
pub(super) mod tables;

use crate::sessions::window::DedupTable;
use crate::store::checkpoint::loader::LoadedCounters;
use crate::store::command::{self, Command};
use crate::store::machine::{ApplyError, EntryResults};
use checks::state::CheckState;
use dkc_counters::{Counters, CountersConfig};
use dkc_mutant::mutant;
use dkc_raft::Entry;
use dkc_types::ids::{Index, ShardEpoch};
use dkc_types::namespace::PartScope;
use dkc_types::prng::mix;
use erasure::PreparedErasure;
use events::Verdicts;
use replay::CheckpointReplay;
use seen_limits::SeenLimits;
use tables::{Tables, key_of};

/// The replicated state of a counting shard.
pub struct CountingShard {
    pub tables: Tables,
    pub(crate) windows: DedupTable,
    pub(crate) epoch: ShardEpoch,
    pub(crate) checks: CheckState,
    pub(crate) verdicts: Verdicts,
    pub(crate) seen_limits: SeenLimits,
    /// The last split at which the shard or an ancestor was the upper child; 0 if there was none. The lower child of
    /// that split reports the increments of earlier requests.
    pub(crate) inherited_up_to: Index,
    /// Set after a checkpoint was loaded, until all entries that the checkpoint spans have been replayed.
    replay: Option<Box<CheckpointReplay>>,
    erasure: Option<Box<PreparedErasure>>,
}

impl CountingShard {
    /// An empty shard.
    pub(crate) fn new(setup: CountersConfig) -> CountingShard {
        CountingShard {
            tables: Tables::new(setup),
            windows: DedupTable::default(),
            epoch: ShardEpoch(1),
            checks: CheckState::default(),
            verdicts: Verdicts::default(),
            seen_limits: SeenLimits::default(),
            inherited_up_to: Index(0),
            replay: None,
            erasure: None,
        }
    }

    /// The state of a checkpoint that spans entries up to `until`.
    pub(crate) fn of_checkpoint(loaded: LoadedCounters, until: Index) -> CountingShard {
        let LoadedCounters {
            mut tables,
            checks,
            verdicts,
            seen_limits,
            inherited_up_to,
            windows,
            windows_at_end,
            epoch,
        } = loaded;
        let replay = windows_at_end.map(|windows| Box::new(CheckpointReplay::new(until, windows)));
        if replay.is_none() {
            tables.end_replay();
        }
        CountingShard { tables, windows, epoch, checks, verdicts, seen_limits, inherited_up_to, replay, erasure: None }
    }

    /// Whether [`CountingShard::prepare`] may have something to do.
    #[inline]
    pub(crate) fn may_prepare(&self) -> bool {
        self.tables.is_dividing() || self.tables.has_holds()
    }

    /// Does a step that has to come before an entry. Returns false if the entry can be applied.
    pub(crate) fn prepare(&mut self, routing_seed: u64, entry: &Entry) -> bool {
        // Applying reports an entry that cannot be read.
        let Ok(command) = command::decode(&entry.payload) else { return false };
        self.prepare_tables(&command) || self.prepare_erasure(routing_seed, entry.index, &command)
    }

    /// Applies one committed entry.
    #[inline]
    pub(crate) fn apply(
        &mut self,
        routing_seed: u64,
        index: Index,
        command: Command<'_>,
        results: &mut EntryResults,
    ) -> Result<(), ApplyError> {
        match command {
            Command::NoOp | Command::Configuration | Command::Split => {}
            Command::Batch(batch) => self.apply_batch(routing_seed, index, batch, results)?,
            Command::Expire(expired_up_to) => self.windows.expire(expired_up_to),
            Command::Ended(ranges) => self.windows.end(&ranges),
            Command::Periods(expired) => self.tables.expire(&expired),
            Command::IdSweep(sweep) => self.tables.sweep_ids(&sweep),
            Command::HoldSweep(sweep) => results.holds.expired += self.tables.sweep_holds(sweep),
            Command::Check(check) => {
                self.checks.apply(check);
                results.check = Some(check);
            }
            Command::Map(_) | Command::Meta(_) => return Err(ApplyError::WrongShard),
        }
        self.finish_replay(index);
        Ok(())
    }

    /// Notes that an entry has been applied. At B, the last entry that a loaded checkpoint spans, the sessions are
    /// replaced by the second copy in the checkpoint: only that one has the results of the increments that replay has
    /// skipped (rule C3).
    fn finish_replay(&mut self, index: Index) {
        if let Some(replay) = self.replay.take_if(|replay| replay.until <= index)
            && !mutant!("sessions-at-the-end-ignored")
        {
            self.windows = replay.windows;
            self.verdicts = Verdicts::default();
            self.seen_limits = SeenLimits::default();
            self.tables.end_replay();
        }
    }

    /// The work since the last call, in units of one increment in a batch: about 0.2 µs. It covers entries, TopK reads
    /// and maintenance slices, but no gets, scans, checkpoints or searches of the sweepers. Takes constant time.
    #[inline]
    pub(crate) fn take_work(&mut self) -> usize {
        self.tables.take_work()
    }

    /// Whether it has all its tables, and all pages are as of the same entry. Only then may the state be read.
    pub(crate) fn is_consistent(&self) -> bool {
        self.replay.is_none() && !self.tables.is_dividing()
    }

    /// Increments that the replay over a checkpoint has skipped so far; 0 once it has ended.
    pub(crate) fn skipped_increments(&self) -> u64 {
        self.replay.as_ref().map_or(0, |replay| replay.skipped)
    }

    /// Memory in use, in bytes.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.tables.memory_bytes() + self.windows.memory_bytes()
    }

    /// A hash of the state, which does not depend on its order and layout in memory.
    pub(crate) fn digest(&self) -> u64 {
        debug_assert!(self.is_consistent(), "C3: an inconsistent state has no digest");
        mix(self.tables.digest() ^ mix(self.windows.digest() ^ self.epoch.0)).wrapping_add(self.inherited_up_to.0)
    }

    /// The counters that a part is about. `None` if nothing was counted there yet.
    #[inline]
    pub(crate) fn counters_of(&self, scope: PartScope) -> Option<&Counters> {
        self.tables.get(key_of(scope)).map(|table| &table.counters)
    }

    /// The same, to change them.
    pub(crate) fn counters_of_mut(&mut self, scope: PartScope) -> Option<&mut Counters> {
        self.tables.get_mut(key_of(scope)).map(|table| &mut table.counters)
    }
}
