//! Salvage: writes all that is left in the stores of a stopped node into a backup file, and says what may be missing.
//!
//! ```text
//! first pass over the log ──► which replicas exist, and their checkpoints
//! newest usable checkpoint ──► second pass: every entry after it, committed or not ──► one range of the file
//! ```
//!
//! It differs from recovery in two ways. It reads on past damage ([`dkc_wal::tolerant`]). And it applies entries
//! that are not marked as committed: a log learns of a commit only with its next record, so its last entries may well
//! have been acknowledged. The price is that requests that were never answered may be included.
//!
//! If no checkpoint of a replica is whole and the log lacks its beginning, the replay begins with the intact pages.
//!
//! The result never goes back into the cluster that it came from. A restore chooses among the files of all surviving
//! nodes ([`crate::backup::Selection`]), and fills a new cluster. So Raft needs no recovery by force.

mod catalog;
mod pieces;
mod replay;
mod rewinds;
mod splits;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::{self, Write};

use crate::backup::{Freshness, Header, IdsLeftOut, Range, Table, Totals, Writer, hash_keys_max};
use crate::store::checkpoint::envelope::Preamble;
use crate::store::checkpoint::inspection::Manifest;
use crate::store::checkpoint::loader::tolerant::{Remains, Tolerance, load_remains};
use crate::store::checkpoint::loader::{LoadError, LoadOptions, load};
use crate::store::checkpoint::{CheckpointDir, StoreDir};
use crate::store::counting::CountingShard;
use crate::store::counting::events::IdKey;
use crate::store::machine::StateMachine;
use catalog::CatalogSources;
use dkc_cluster::FoundingMap;
use dkc_cluster::state::ClusterState;
use dkc_counters::{HashSecret, Pool};
use dkc_types::ids::{EntryId, HashRange, Index, KeyHash, Lsn, ReplicaId, ShardId};
use dkc_types::limits::{PAGE_KEYS_MAX, WAL_BLOCK_BYTES};
use dkc_types::location::StoreLocation;
use dkc_types::namespace::{PartScope, TableKey};
use dkc_types::operation::KeyState;
use dkc_wal::tolerant::{Found, LogDamage, TolerantLog};
use dkc_wal::{AlignedBuffer, CheckpointFile, CheckpointPair, CheckpointRef, Record, WalConfig, WalIdentity};
pub use pieces::Piece;
use replay::{Replay, Replayed};
use rewinds::Rewinds;
use splits::{Replays, link_children};

/// What salvage must know about a store. The node file has all of it.
#[derive(Clone, Copy)]
pub struct SalvageConfig<'a> {
    /// The store.
    pub store: WalIdentity,
    /// The sizes of its log.
    pub wal: WalConfig,
    /// Whether it must have a log.
    pub opened_before: bool,
    /// The map that the cluster was created with.
    pub founding_map: &'a FoundingMap,
    /// Protects the counters against hash flooding.
    pub secret: HashSecret,
    /// Supplies the memory for the counters of the store.
    pub pool: &'a Pool,
}

/// What salvage has found in a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SalvagedStore {
    /// What is missing in its log.
    pub log: LogDamage,
    /// Checkpoints that could not be used as a whole.
    pub rejected: Vec<LoadError>,
    /// The replicas that were written, ascending by shard.
    pub replicas: Vec<SalvagedReplica>,
}

/// A replica that salvage has written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SalvagedReplica {
    /// Its shard.
    pub shard: ShardId,
    /// How current it is, and what its log has lost.
    pub freshness: Freshness,
    /// The checkpoint that its replay began with.
    pub checkpoint: Option<CheckpointRef>,
    /// Whether a replica check has found its counts to be wrong. The file then ranks it below every other source.
    pub has_diverged: bool,
    /// Number of keys in all its tables.
    pub keys: u64,
    /// Its hashes. Each piece of a counting shard is a range of the file.
    pub pieces: Vec<Piece>,
}

/// A backup file that is being written from the stores of a node.
pub struct Salvage<W> {
    writer: Writer<W>,
    catalog: CatalogSources,
    ids_left_out: IdsLeftOut,
}

impl<W: Write> Salvage<W> {
    /// Begins the file.
    ///
    /// # Errors
    /// The output fails.
    pub fn new(output: W, header: &Header) -> io::Result<Salvage<W>> {
        Ok(Salvage {
            writer: Writer::new(output, header)?,
            catalog: CatalogSources::default(),
            ids_left_out: IdsLeftOut::default(),
        })
    }

    /// Adds the cluster state that the node has saved. It has the namespaces and the users, even if the node has no
    /// replica of the meta shard, or a damaged one.
    pub fn add_cluster_state(&mut self, state: ClusterState) {
        self.catalog.add_cluster_state(state);
    }

    /// Writes every replica of a store. Changes nothing in `dir`, and frees the memory of the counters before it
    /// returns.
    ///
    /// # Errors
    /// The output fails. Damage in `dir` is no error; the result describes it.
    pub fn add_store(&mut self, config: &SalvageConfig<'_>, dir: &mut dyn StoreDir) -> io::Result<SalvagedStore> {
        // The first pass over the log finds the replicas and their checkpoints.
        let log = TolerantLog::open(dir.log(), config.store, config.wal, config.opened_before);
        let mut report = SalvagedStore::default();
        let replicas = find_replicas(config.founding_map, &log, dir);

        // The second pass replays the entries after the checkpoints.
        let begin = |shard, replica: &FoundReplica| {
            let needs_checkpoint = !has_other_beginning(config.founding_map, &replicas, shard);
            begin_replay(config, dir.checkpoints(), shard, replica, needs_checkpoint, &mut report)
        };
        let mut replays = Replays::begin(config.founding_map, &replicas, begin);
        report.log = log.read(dir.log(), &mut |lsn, found| replays.take(lsn, found));

        // Counting shards are written now. The meta shard goes into the catalog, which ends the file.
        for (shard, replay) in replays.finish() {
            let Replayed { machine, checkpoint, lost_hashes, range, freshness, commits, meta_before_loss } =
                replay.finish();
            // A replica without entries knows nothing, not even that its shard is empty.
            if freshness.last.index.0 <= freshness.entries_lost {
                continue;
            }

            // A replica that has failed a replica check gets the lowest rank, so that a restore prefers any other
            // source.
            let id = replicas[&shard].id(config, shard);
            let has_diverged = machine.counting().is_some_and(|state| state.checks.has_diverged(id));
            let freshness =
                if has_diverged { Freshness { may_lack_more: true, ..Freshness::default() } } else { freshness };

            let pieces = pieces::divide(range, lost_hashes);
            let start = checkpoint.map_or(Index(0), |one| one.from.index);
            let keys = match machine {
                StateMachine::Counters(state) => {
                    let namespaces = state.tables.list.existing.iter();
                    namespaces
                        .map(|(id, _)| state.tables.history(*id))
                        .try_for_each(|one| self.writer.add_history(&one))?;
                    let whole = Range {
                        shard,
                        last_session: state.windows.newest(),
                        namespaces: state.tables.list.clone(),
                        committed_list: commits.list,
                        quorum: commits.quorum(id),
                        committed_closings: commits.closings,
                        ..Range::default()
                    };
                    let write = |piece: &Piece| {
                        let (first, last, freshness) = (piece.first, piece.last, piece.freshness(freshness, start));
                        self.write_counters(&Range { first, last, freshness, ..whole.clone() }, &state)
                    };
                    pieces.iter().map(write).sum::<io::Result<u64>>()?
                }
                StateMachine::Meta(meta) => {
                    self.catalog.add_replica(freshness, *meta, meta_before_loss);
                    0
                }
            };
            report.replicas.push(SalvagedReplica { shard, freshness, checkpoint, has_diverged, keys, pieces });
        }
        Ok(report)
    }

    /// The event ids that were left out so far.
    pub fn ids_left_out(&self) -> IdsLeftOut {
        self.ids_left_out
    }

    /// Ends the file.
    ///
    /// # Errors
    /// The output fails.
    pub fn finish(self) -> io::Result<Totals> {
        self.writer.finish(self.catalog.finish().as_ref())
    }

    /// Writes a piece of a counting shard as one range of the file: the keys of all tables, each with its event ids.
    /// Returns the number of keys.
    fn write_counters(&mut self, range: &Range, state: &CountingShard) -> io::Result<u64> {
        let (namespaces, first, last) = (&state.tables.list, range.first, range.last);
        self.writer.begin_range(range)?;

        let mut keys = 0;
        for (TableKey { namespace, period }, table) in state.tables.iter() {
            let scope = PartScope {
                namespace,
                periods: table.periods,
                period,
                metering: table.metering,
                is_one_shard: table.is_one_shard(),
            };
            let name = Table { scope, cleared: namespaces.cleared(namespace).unwrap_or_default() };
            let ids_in =
                |first, last| table.ids.iter_from(IdKey::first_of(first)).take_while(move |id| id.hash <= last);

            // An event id knows only the hash of its key. So count the keys of each hash that has ids. The ids are left
            // out if it has too many.
            let keys_max = hash_keys_max(table.metering);
            let mut owners: BTreeMap<KeyHash, usize> = BTreeMap::new();
            owners.extend(ids_in(first, last).map(|id| (id.hash, 0)));
            if !owners.is_empty() {
                table
                    .counters
                    .counters_in(HashRange { first, last })
                    .for_each(|one| _ = owners.entry(one.hash).and_modify(|keys| *keys += 1));
            }
            for id in ids_in(first, last) {
                match owners[&id.hash] {
                    0 => self.writer.add_keyless_id(name, (id.hash, id.record))?,
                    keys => _ = self.ids_left_out.note(keys, keys_max),
                }
            }

            for counter in table.counters.counters_in(HashRange { first, last }) {
                let state = KeyState { count: counter.count, deadline: counter.deadline };
                counter.key.with(|key| self.writer.add(name, key, state))?;
                if owners.get(&counter.hash).is_some_and(|keys| *keys <= keys_max) {
                    ids_in(counter.hash, counter.hash).try_for_each(|id| self.writer.add_id(id.record))?;
                }
                keys += 1;
            }
        }
        Ok(keys)
    }
}

/// What the first pass finds out about the last replica of a shard.
#[derive(Clone, Debug, Default)]
struct FoundReplica {
    /// Earlier records of the shard belong to earlier replicas.
    since: Lsn,
    /// Its id in the log; 0 if the store was formatted with it.
    logged_id: ReplicaId,
    /// It was removed, and not split. What is left of a freed parent may still help a child.
    has_ended: bool,
    /// A leader has added it, so it has no state from a parent here.
    was_added: bool,
    is_split: bool,
    /// The log still has entry 1.
    has_first_entry: bool,
    rewinds: Rewinds,
    split_entry: Option<EntryId>,
    kept: CheckpointPair,
    /// Complete checkpoints that the log does not name, perhaps because that record is lost.
    unnamed: Vec<CheckpointRef>,
}

impl FoundReplica {
    /// Its id in its group. The first replicas are numbered in the order of the founding map.
    fn id(&self, config: &SalvageConfig<'_>, shard: ShardId) -> ReplicaId {
        let here = StoreLocation { node: config.store.node, store: config.store.store };
        match config.founding_map.locations_of(shard).iter().position(|location| *location == here) {
            Some(position) if self.logged_id == ReplicaId::NONE => ReplicaId(position as u64 + 1),
            _ => self.logged_id,
        }
    }
}

/// The first pass over the log: finds the replicas of a store that were not removed, and their checkpoints.
fn find_replicas(map: &FoundingMap, log: &TolerantLog, dir: &mut dyn StoreDir) -> BTreeMap<ShardId, FoundReplica> {
    let mut replicas = BTreeMap::<ShardId, FoundReplica>::new();
    let damage = log.read(dir.log(), &mut |lsn, found| match found {
        Found::Record(record) => {
            // If the record of a split is lost, only the children tell a freed parent from a removed replica.
            if matches!(record, Record::ReplicaRemoved { .. }) {
                link_children(map, &mut replicas);
            }

            let replica = replicas.entry(record.shard()).or_default();
            replica.has_ended = matches!(record, Record::ReplicaRemoved { .. }) && !replica.is_split;
            replica.was_added |= matches!(record, Record::ReplicaAdded { .. });
            replica.has_first_entry = match record {
                Record::Entry { index: Index(1), .. } => true,
                Record::ReplicaAdded { .. } | Record::ReceivedCheckpoint { .. } => false,
                _ => replica.has_first_entry,
            };

            match record {
                Record::Checkpoint { kept, .. } | Record::ReceivedCheckpoint { kept, .. } => replica.kept = kept,
                Record::Split { replica: logged_id, entry, children, .. } => {
                    replica.is_split = true;
                    replica.split_entry = Some(entry);
                    let child = FoundReplica { since: lsn, logged_id, ..FoundReplica::default() };
                    replicas.extend(children.map(|shard| (shard, child.clone())));
                }
                Record::ReplicaRemoved { .. } if replica.is_split => replica.kept = CheckpointPair::default(),
                Record::ReplicaAdded { replica: id, .. } | Record::ReplicaRemoved { replica: id, .. } => {
                    replica.since = lsn;
                    replica.logged_id = id;
                    replica.kept = CheckpointPair::default();
                }
                Record::Entry { index, .. } => replica.rewinds.note_entry(lsn, index),
                Record::HardState { .. } | Record::Truncate { .. } => {}
            }
        }
        // A segment header repeats the state of every Raft group.
        Found::Groups(groups) => {
            for (shard, group) in groups {
                let replica = replicas.entry(shard).or_default();
                replica.logged_id = group.replica;
                replica.kept = group.kept;
                replica.is_split = group.is_split;
                replica.split_entry = group.split_entry();
                replica.has_ended = group.has_ended && !group.is_split;
            }
        }
        Found::Gap | Found::LostHeader => {}
    });

    // The record that names a checkpoint may be lost, so look at the files too.
    if damage.may_lack_records() {
        // A complete checkpoint holds only committed entries, so it is safe to use whether it was named or not.
        for file in dir.checkpoints().list().unwrap_or_default().into_iter().filter(|file| !file.is_purge_marker()) {
            let replica = replicas.entry(file.shard).or_default();
            if replica.kept.iter().all(|named| named.number != file.number) {
                let bytes = file_bytes(dir.checkpoints(), file);
                replica.unnamed.extend(Manifest::read(dir.checkpoints(), file, bytes).map(|found| found.reference));
            }
        }
    }

    link_children(map, &mut replicas);
    replicas.retain(|_, replica| !replica.has_ended);
    replicas
}

/// The length of a checkpoint's file in whole blocks, found by a binary search for the last block that can be read.
fn file_bytes(dir: &mut dyn CheckpointDir, file: CheckpointFile) -> u64 {
    let mut block = AlignedBuffer::zeroed(WAL_BLOCK_BYTES);
    let mut has = |blocks: u64| dir.read(file, (blocks - 1) * WAL_BLOCK_BYTES as u64, &mut block).is_ok();
    let blocks =
        (0..u32::BITS).rev().fold(0, |blocks, bit| if has(blocks | 1 << bit) { blocks | 1 << bit } else { blocks });
    blocks * WAL_BLOCK_BYTES as u64
}

/// Whether a replica can be replayed without a checkpoint of its own: from entry 1, or from a checkpoint of an
/// ancestor.
fn has_other_beginning(map: &FoundingMap, replicas: &BTreeMap<ShardId, FoundReplica>, shard: ShardId) -> bool {
    let replica = &replicas[&shard];
    let parent = map.parent_of(shard).and_then(|parent| replicas.get_key_value(&parent));
    match parent.filter(|(_, parent)| parent.is_split && !replica.was_added) {
        Some((shard, parent)) => parent.kept.newest.is_some() || has_other_beginning(map, replicas, *shard),
        None => replica.has_first_entry,
    }
}

/// Loads the newest usable checkpoint of a replica, or begins with an empty state. `None` if there is no such shard.
///
/// `needs_checkpoint` says that the replay can begin neither at entry 1 nor with a parent. Only then is a damaged
/// checkpoint used.
fn begin_replay(
    config: &SalvageConfig<'_>,
    dir: &mut dyn CheckpointDir,
    shard: ShardId,
    replica: &FoundReplica,
    needs_checkpoint: bool,
    report: &mut SalvagedStore,
) -> Option<Replay> {
    let SalvageConfig { store, founding_map: map, secret, pool, .. } = *config;
    let range = map.range_of(shard)?;
    let setup = (shard != ShardId::META).then(|| StateMachine::setup(range, map, secret, PAGE_KEYS_MAX, pool));
    let options = LoadOptions { range, setup };

    // First choice: the newest checkpoint that is whole.
    let mut candidates: Vec<_> = replica.kept.iter().chain(replica.unnamed.iter().copied()).collect();
    candidates.sort_by_key(|reference| std::cmp::Reverse(reference.from.index));
    let preamble =
        |reference: CheckpointRef| Preamble { store, file: CheckpointFile { shard, number: reference.number } };
    for &reference in &candidates {
        match load(dir, &preamble(reference), &reference, &options, &mut |_| {}) {
            Ok(loaded) => {
                let has_peers = loaded.configuration.1.members().len() != 1;
                let machine = StateMachine::of_checkpoint(loaded.state, reference.to.index);
                let replay = Replay::new(machine, Some(reference), range, map.routing_seed, replica.since, has_peers);
                return Some(replay.with_configuration(loaded.configuration.1));
            }
            Err(error) => report.rejected.push(error),
        }
    }

    // Second choice: the intact pages of a damaged one, preferably of one that has lost nothing but pages.
    if needs_checkpoint {
        for tolerance in [Tolerance::Pages, Tolerance::Anything] {
            for &reference in &candidates {
                if let Some(Remains { state, lost }) =
                    load_remains(dir, &preamble(reference), &reference, &options, tolerance)
                {
                    let machine = StateMachine::of_checkpoint(state, reference.to.index);
                    // The configuration may be lost, so the replica may have had peers.
                    let replay = Replay::new(machine, Some(reference), range, map.routing_seed, replica.since, true);
                    return Some(replay.with_losses(lost, tolerance == Tolerance::Anything));
                }
            }
        }
    }

    // Last choice: an empty state.
    let has_peers = replica.logged_id != ReplicaId::NONE || map.locations_of(shard).len() != 1;
    let machine = StateMachine::new(shard, options.setup);
    Some(Replay::new(machine, None, range, map.routing_seed, replica.since, has_peers))
}
