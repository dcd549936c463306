//! Reading a checkpoint. Every envelope is verified before its content is used. If any part is damaged, the whole
//! checkpoint is rejected. Only salvage reads on (`tolerant`).
//!
//! A checkpoint is written while its shard applies entries. *A* is the last applied entry at its beginning, and *B* the
//! last one at its end. The file has the sessions as of A, then the pages of each table, then the sessions as of B.

pub(in crate::store) mod tolerant;

use std::collections::BTreeMap;

use rkyv::util::AlignedVec;

use super::envelope::{ENVELOPE_HEADER_BYTES, EnvelopeCursor, EnvelopeHeader, EnvelopeKind, PREAMBLE_BYTES, Preamble};
use super::files::{CheckpointDir, OpenProgress};
use crate::sessions::registry::SessionRegistry;
use crate::sessions::window::DedupTable;
use crate::store::counting::checks::state::CheckState;
use crate::store::counting::events::{IdMap, ShardTimes, Verdicts};
use crate::store::counting::seen_limits::SeenLimits;
use crate::store::counting::tables::{NAMESPACE_TABLES_MAX, SavedList, Table, Tables};
use dkc_cluster::FoundingMap;
use dkc_cluster::codec::Encode;
use dkc_cluster::state::ClusterState;
use dkc_counters::archive::{
    self, ArchivedPagePiece, CheckpointFooter, CheckpointHeader, ChecksPiece, ClusterPiece, DedupPiece, DisputePiece,
    EndedPiece, EnvelopeContent, EventIdsPiece, EventTimesPiece, HeldKeysPiece, HoldsPiece, InputsPiece,
    NamespacesPiece, RefinementPiece, RegistryPiece, RestoresPiece, SlicePiece, SplitPiece, TablePiece, VerdictsPiece,
};
use dkc_counters::archive::{MeteredTablePiece, SeenLimitsPiece};
use dkc_counters::checkpoint::{AppliedUpTo, CountersRestore, Extent};
use dkc_counters::holds::HoldMap;
use dkc_counters::{Counters, CountersConfig, EntryState, HashSecret};
use dkc_raft::configuration::Configuration;
use dkc_types::hasher::KeyHasher;
use dkc_types::ids::{EntryId, HashRange, Index, NamespaceId, SessionId, ShardEpoch, Term};
use dkc_types::limits::{CHECKPOINT_READ_BYTES, WAL_BLOCK_BYTES};
use dkc_types::metering::Metering;
use dkc_types::namespace::{Periods, TableKey};
use dkc_wal::{AlignedBuffer, CheckpointFile, CheckpointRef, DiskError};
use dkc_wire::calls::Payload;
use dkc_wire::calls::restores::RestoreList;

/// Why recovery cannot start from a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("checkpoint {file} at byte {offset}: {what}")]
pub struct LoadError {
    /// The file's name.
    pub file: String,
    /// Approximate byte offset in the file.
    pub offset: u64,
    /// What is wrong.
    pub what: String,
    /// Whether the bytes that were read are wrong. False if the file cannot be read, or does not fit the log.
    pub is_damage: bool,
}

/// The content of a checkpoint.
pub struct LoadedCheckpoint {
    /// The configuration of the shard's group at A, where replay begins, and the index of its entry.
    pub configuration: (Index, Configuration),
    /// The shard's state.
    pub state: LoadedState,
}

/// The state that a checkpoint holds.
pub enum LoadedState {
    /// Of a counting shard.
    Counters(Box<LoadedCounters>),
    /// Of the meta shard.
    Meta(Box<LoadedMeta>),
}

/// The state of the meta shard.
pub struct LoadedMeta {
    /// Its sessions.
    pub registry: SessionRegistry,
    /// The cluster map.
    pub map: FoundingMap,
    /// The cluster state.
    pub cluster: ClusterState,
    /// The records of restores.
    pub restores: RestoreList,
}

/// The state of a counting shard. Its pages are as of different entries, its session state as of A and of B.
pub struct LoadedCounters {
    /// Its tables.
    pub(in crate::store) tables: Tables,
    /// The state of its replica checks at A.
    pub(in crate::store) checks: CheckState,
    /// The verdicts of the events between A and B.
    pub(in crate::store) verdicts: Verdicts,
    pub(in crate::store) seen_limits: SeenLimits,
    /// Another shard reports the increments of the requests up to this index.
    pub(in crate::store) inherited_up_to: Index,
    /// The deduplication table at A.
    pub windows: DedupTable,
    /// The deduplication table at B; none if B is A.
    pub windows_at_end: Option<DedupTable>,
    /// The shard's epoch at A.
    pub epoch: ShardEpoch,
}

impl LoadedCounters {
    /// Number of keys in all tables.
    #[must_use]
    pub fn key_count(&self) -> u64 {
        self.tables.key_count()
    }

    /// The counters of the default namespace, and for each of their pages the last entry that it has. For tests.
    #[must_use]
    pub fn into_default_table(self) -> (Counters, AppliedUpTo) {
        let table = self.tables.into_default();
        (table.counters, table.applied.unwrap_or_default())
    }
}

/// What the checkpoint must match, and what its counters are created with.
#[derive(Clone)]
pub struct LoadOptions {
    /// First and last hash of the shard's range.
    pub range: HashRange,
    /// Options for the counters; none for the meta shard. The checkpoint's secret replaces the one given here.
    pub setup: Option<CountersConfig>,
}

/// Reads the checkpoint that a reference in the log names.
///
/// # Errors
/// It is damaged, it is not the one that the log refers to, or it cannot be read.
#[inline(never)] // So that profiles show it.
pub fn load(
    dir: &mut dyn CheckpointDir,
    preamble: &Preamble,
    reference: &CheckpointRef,
    wanted: &LoadOptions,
    progress: &mut dyn FnMut(OpenProgress),
) -> Result<LoadedCheckpoint, LoadError> {
    let mut stream = CheckpointStream::new(dir, preamble.file, reference.bytes);
    let loaded = read(&mut stream, preamble, reference, wanted, progress);
    loaded.map_err(|what| stream.error(what))
}

fn read(
    stream: &mut CheckpointStream<'_>,
    preamble: &Preamble,
    reference: &CheckpointRef,
    wanted: &LoadOptions,
    progress: &mut dyn FnMut(OpenProgress),
) -> Result<LoadedCheckpoint, String> {
    let bytes: [u8; PREAMBLE_BYTES] = stream.take(PREAMBLE_BYTES)?.try_into().expect("as many bytes as were asked for");
    check_origin(&Preamble::decode(&bytes)?, preamble)?;

    let mut envelopes = Envelopes { stream, position: EnvelopeCursor::first(&bytes), archive: AlignedVec::new() };
    let mut assembly = Assembly::new(wanted, reference.from, reference.to);
    while !assembly.is_whole() {
        let kind = envelopes.next()?;
        assembly.take(kind, &envelopes.archive)?;
        let done = envelopes.stream.offset();
        progress(OpenProgress::Loading { file: preamble.file, done, bytes: reference.bytes });
    }

    if envelopes.stream.offset() != reference.bytes {
        return Err("there is data after its end".into());
    }
    if envelopes.position.digest() != reference.digest {
        return Err("it is complete, but not the checkpoint that the log refers to".into());
    }
    assembly.finish()
}

/// Checks that a file belongs to the expected cluster and shard. Node, store and number may differ, because another
/// store may have written it for a replica that lagged. The digest shows whether it is the right checkpoint.
pub(super) fn check_origin(found: &Preamble, expected: &Preamble) -> Result<(), String> {
    let of = |preamble: &Preamble| (preamble.store.cluster, preamble.file.shard);
    if of(found) == of(expected) { Ok(()) } else { Err("it belongs to another shard or cluster".into()) }
}

/// A state that is being decoded, one envelope after another.
pub(super) struct Assembly {
    wanted: LoadOptions,
    from: EntryId,
    to: EntryId,
    head: Option<CheckpointHeader>,
    foot: Option<CheckpointFooter>,
    namespaces: SavedList,
    checks: CheckState,
    inherited_up_to: Index,
    /// Table 0 first; empty for the meta shard. A table without pages was gone when its turn came.
    tables: Vec<(TablePiece, CountersRestore)>,
    /// The position of the table that got the last slice.
    sliced_table: Option<usize>,
    ids: BTreeMap<TableKey, IdMap>,
    holds: BTreeMap<TableKey, HoldMap>,
    /// The role of each namespace that has tables.
    hashing: BTreeMap<u32, (Metering, bool)>,
    event_times: ShardTimes,
    verdicts: Verdicts,
    seen_limits: SeenLimits,
    windows: DedupTable,
    windows_at_end: DedupTable,
    registry: Vec<RegistryPiece>,
    ended: Vec<EndedPiece>,
    inputs: Vec<InputsPiece>,
    /// The cluster state, encoded.
    cluster: Vec<u8>,
    restores: RestoreList,
    pages: u64,
    keys: u64,
}

impl Assembly {
    /// `from` and `to` are the entries A and B of the checkpoint.
    pub(super) fn new(wanted: &LoadOptions, from: EntryId, to: EntryId) -> Assembly {
        Assembly {
            wanted: wanted.clone(),
            from,
            to,
            head: None,
            foot: None,
            namespaces: SavedList::default(),
            checks: CheckState::default(),
            inherited_up_to: Index(0),
            tables: Vec::new(),
            sliced_table: None,
            ids: BTreeMap::new(),
            holds: BTreeMap::new(),
            event_times: ShardTimes::default(),
            verdicts: Verdicts::default(),
            seen_limits: SeenLimits::default(),
            hashing: BTreeMap::new(),
            windows: DedupTable::default(),
            windows_at_end: DedupTable::default(),
            registry: Vec::new(),
            ended: Vec::new(),
            inputs: Vec::new(),
            cluster: Vec::new(),
            restores: RestoreList::default(),
            pages: 0,
            keys: 0,
        }
    }

    /// Whether the last envelope has been decoded.
    pub(super) fn is_whole(&self) -> bool {
        self.foot.is_some()
    }

    /// Decodes the next envelope.
    pub(super) fn take(&mut self, kind: EnvelopeKind, archive: &[u8]) -> Result<(), String> {
        match (kind, &self.head) {
            (EnvelopeKind::CheckpointHeader, None) => self.begin(CheckpointHeader::restore(archive)?),
            (_, None) => Err("it does not begin with a header".into()),
            (EnvelopeKind::CheckpointFooter, _) => {
                let foot = CheckpointFooter::restore(archive)?;
                if (EntryId { index: Index(foot.index), term: Term(foot.term) }) != self.to {
                    return Err("its last index or term contradicts the log".into());
                }
                self.foot = Some(foot);
                Ok(())
            }
            _ => Ok(self.take_piece(kind, archive)?),
        }
    }

    fn begin(&mut self, head: CheckpointHeader) -> Result<(), String> {
        let named = EntryId { index: Index(head.index), term: Term(head.term) };
        let range = self.wanted.range;
        if named != self.from || head.range != [range.first.0, range.last.0] {
            return Err("its first index, term or key range contradicts the log or the cluster map".into());
        }
        if let Some(setup) = &mut self.wanted.setup {
            setup.secret = HashSecret(head.secret);
            // No envelope announces table 0.
            self.tables.push((TablePiece::default(), CountersRestore::new(setup.clone())));
        }
        self.head = Some(head);
        Ok(())
    }

    /// Decodes an envelope between header and footer, and refuses one that is out of order. `setup` is `Some` for a
    /// counting shard, and `None` for the meta shard.
    fn take_piece(&mut self, kind: EnvelopeKind, archive: &[u8]) -> Result<(), &'static str> {
        match (kind, &self.wanted.setup) {
            // Sessions: as of A before the first page, and as of B after it.
            (EnvelopeKind::DedupTable, Some(_)) => {
                let windows = if self.pages == 0 { &mut self.windows } else { &mut self.windows_at_end };
                windows.add(&DedupPiece::restore(archive)?)?;
            }
            (EnvelopeKind::Ended, Some(_)) => {
                let windows = if self.pages == 0 { &mut self.windows } else { &mut self.windows_at_end };
                windows.add_ended(&EndedPiece::restore(archive)?)?;
            }

            // The other state at A.
            (EnvelopeKind::Namespaces, Some(_)) if self.pages == 0 => {
                let list = NamespacesPiece::restore(archive)?.list;
                self.namespaces = SavedList::decode(&list).map_err(|_| "the list of namespaces cannot be decoded")?;
            }
            (EnvelopeKind::Checks, Some(_)) if self.pages == 0 => {
                self.checks = CheckState::of_piece(ChecksPiece::restore(archive)?);
            }
            (EnvelopeKind::Dispute, Some(_)) if self.pages == 0 => {
                self.checks.load_dispute(&DisputePiece::restore(archive)?)?;
            }
            (EnvelopeKind::EventTimes, Some(_)) if self.pages == 0 => {
                self.event_times.load(&EventTimesPiece::restore(archive)?)?;
            }
            (EnvelopeKind::Refinement, Some(_)) if self.pages == 0 => {
                self.event_times.load_refinement(&RefinementPiece::restore(archive)?)?;
            }
            (EnvelopeKind::Holds | EnvelopeKind::DoubtedHolds, Some(setup)) if self.pages == 0 => {
                let piece = HoldsPiece::restore(archive)?;
                let key = TableKey { namespace: NamespaceId(piece.namespace), period: piece.period };
                let holds = self.holds.entry(key).or_default();
                if kind == EnvelopeKind::Holds { holds.load(setup.hashes, &piece)? } else { holds.load_doubted(&piece) }
            }
            (EnvelopeKind::HeldKeys, Some(_)) if self.pages == 0 => {
                let piece = HeldKeysPiece::restore(archive)?;
                let key = TableKey { namespace: NamespaceId(piece.namespace), period: piece.period };
                self.holds.entry(key).or_default().load_keys(&piece)?;
            }
            (EnvelopeKind::Split, Some(_)) if self.pages == 0 => {
                self.inherited_up_to = Index(SplitPiece::restore(archive)?.inherited_up_to);
            }

            // The tables. Pages and event ids belong to the table that was announced last.
            (EnvelopeKind::Table | EnvelopeKind::OneShardTable, Some(_)) => {
                self.take_table(TablePiece::restore(archive)?, Metering::Off, kind == EnvelopeKind::OneShardTable)?;
            }
            (EnvelopeKind::MeteredTable, Some(_)) => {
                let MeteredTablePiece { table, metering } = MeteredTablePiece::restore(archive)?;
                self.take_table(
                    table,
                    Metering::of_number(metering).ok_or("a table has an unknown role in metering")?,
                    false,
                )?;
            }
            (EnvelopeKind::Page, Some(_)) if self.takes_pages() => {
                let page = archive::page(archive)?;
                self.take_page(page, page.counters()?)?;
            }
            (EnvelopeKind::PageImage, Some(_)) if self.takes_pages() => {
                let image = archive::page_image(archive)?;
                self.count_page(image.keys.to_native() as usize)?.image(image)?;
            }
            (EnvelopeKind::DeadlinePage, Some(_)) if self.takes_pages() => {
                let piece = archive::deadline_page(archive)?;
                self.take_page(&piece.page, piece.counters()?)?;
            }
            (EnvelopeKind::EventIds, Some(setup)) if self.takes_pages() => {
                let EventIdsPiece { namespace, period, ttl_seconds_max, ids } = EventIdsPiece::restore(archive)?;
                if self
                    .tables
                    .last()
                    .is_none_or(|(last, _)| (last.namespace, last.period, last.is_gone) != (namespace, period, 0))
                {
                    return Err("event ids do not follow their table");
                }
                let map = self
                    .ids
                    .entry(TableKey { namespace: NamespaceId(namespace), period })
                    .or_insert_with(|| IdMap::new(setup));
                map.load(setup.hashes, &ids, ttl_seconds_max)?;
            }

            // After the tables: the verdicts of the events from A to B, and the time slices of the trending keys.
            (EnvelopeKind::Verdicts, Some(_)) => {
                self.verdicts.load(VerdictsPiece::restore(archive)?, self.from.index, self.to.index)?;
            }
            (EnvelopeKind::SeenLimits, Some(_)) => self.seen_limits.load(&SeenLimitsPiece::restore(archive)?)?,
            (EnvelopeKind::Slice, Some(_)) => {
                let slice = SlicePiece::restore(archive)?;
                // A table that is not there was created after A, so the log has all of it.
                if let Some(at) = self.tables.iter().position(|(piece, _)| piece.namespace == slice.namespace) {
                    self.tables[at].1.slice(slice)?;
                    let previous = self.sliced_table.replace(at).filter(|previous| *previous != at);
                    if let Some((_, restoring)) = previous.and_then(|previous| self.tables.get_mut(previous)) {
                        restoring.end_slices();
                    }
                }
            }

            // The meta shard. Its pieces are put together after the footer.
            (EnvelopeKind::SessionRegistry, None) => self.registry.push(RegistryPiece::restore(archive)?),
            (EnvelopeKind::Ended, None) => self.ended.push(EndedPiece::restore(archive)?),
            (EnvelopeKind::Inputs, None) => self.inputs.push(InputsPiece::restore(archive)?),
            (EnvelopeKind::Cluster, None) => self.cluster.extend(ClusterPiece::restore(archive)?.bytes),
            (EnvelopeKind::Restores, None) => {
                let page = Payload::decode(&RestoresPiece::restore(archive)?.page);
                self.restores.add_page(page.map_err(|_| "the record of a restore is invalid")?)?;
            }
            _ => return Err("an envelope is at a position that is not valid for its type"),
        }
        Ok(())
    }

    /// Begins the next table.
    fn take_table(&mut self, piece: TablePiece, metering: Metering, is_one_shard: bool) -> Result<(), &'static str> {
        let setup = self.wanted.setup.as_ref().filter(|_| self.tables.len() <= NAMESPACE_TABLES_MAX + 1);
        let setup = setup.ok_or("it has too many tables")?;
        let namespace = NamespaceId(piece.namespace);
        if namespace == NamespaceId::DEFAULT {
            return Err("it has a second table of the default namespace");
        }
        if *self.hashing.entry(piece.namespace).or_insert((metering, is_one_shard)) != (metering, is_one_shard) {
            return Err("the tables of a namespace hash their keys differently");
        }
        let hasher = KeyHasher::new(namespace, metering, is_one_shard, setup.routing_seed);
        if setup.hashes.within(hasher.hashes()).is_empty() {
            return Err("it has a table of a namespace that lives in another shard");
        }

        // If a table was dropped before all of its pages were copied, the pages so far are discarded.
        let name = (piece.namespace, piece.period);
        if piece.is_gone != 0 {
            self.tables.pop_if(|(last, _)| (last.namespace, last.period) == name);
        }
        let setup = setup.hashed_by(hasher);
        self.tables.push((piece, CountersRestore::new(setup)));
        Ok(())
    }

    fn take_page<'a, S: Into<EntryState>>(
        &mut self,
        page: &ArchivedPagePiece,
        counters: impl Iterator<Item = (&'a [u8], S)>,
    ) -> Result<(), &'static str> {
        let keys = page.counts.len();
        self.count_page(keys)?.page(extent_of(page), Index(page.applied.to_native()), keys, counters)
    }

    /// Counts the next page, and returns its table.
    fn count_page(&mut self, keys: usize) -> Result<&mut CountersRestore, &'static str> {
        self.pages += 1;
        self.keys += keys as u64;
        self.tables.last_mut().map(|(_, restoring)| restoring).ok_or("a page belongs to no table")
    }

    /// Whether a page may come next. The sessions at B and the trends follow all pages.
    fn takes_pages(&self) -> bool {
        self.windows_at_end.is_blank() && !self.tables.first().is_some_and(|(_, restoring)| restoring.has_slices())
    }

    /// The decoded state, after the last envelope.
    pub(super) fn finish(mut self) -> Result<LoadedCheckpoint, String> {
        let (Some(head), Some(foot)) = (self.head.take(), self.foot.take()) else {
            return Err("it is incomplete".into());
        };
        let Some(Ok(configuration)) = Configuration::decode(&head.configuration) else {
            return Err("its group configuration is missing or invalid".into());
        };
        if (self.pages, self.keys) != (foot.pages, foot.keys) {
            return Err("the number of pages or counters contradicts its footer".into());
        }
        let configuration = (Index(head.configured_at), configuration);
        Ok(LoadedCheckpoint { configuration, state: self.into_state(&head, &foot)? })
    }

    /// Puts the decoded pieces together, and checks that they fit the entries A (`head`) and B (`foot`).
    fn into_state(mut self, head: &CheckpointHeader, foot: &CheckpointFooter) -> Result<LoadedState, String> {
        Ok(match self.wanted.setup {
            // The meta shard.
            None => {
                let registry = SessionRegistry::of_pieces(head, &self.registry, &self.ended, &self.inputs)?;
                let cluster = match &self.cluster[..] {
                    [] => ClusterState::default(),
                    bytes => ClusterState::decode(bytes).map_err(|error| error.to_string())?,
                };
                let map = FoundingMap::decode(&head.map)?;
                LoadedState::Meta(Box::new(LoadedMeta { registry, map, cluster, restores: self.restores }))
            }

            // A counting shard.
            Some(setup) => {
                let mut tables = BTreeMap::new();
                for (piece, restoring) in self.tables {
                    let (counters, applied) = restoring.finish_table(piece.is_gone != 0)?;
                    if !applied.lies_within(Index(head.index), Index(foot.index)) {
                        return Err("a page was copied before the checkpoint began or after it ended".into());
                    }
                    let periods = Periods::of_numbers(piece.period_seconds, piece.periods_kept);
                    let key = TableKey { namespace: NamespaceId(piece.namespace), period: piece.period };
                    let ids = self.ids.remove(&key).unwrap_or_else(|| IdMap::new(&setup));
                    let (metering, _) = self.hashing.get(&piece.namespace).copied().unwrap_or_default();
                    let table = Table::new(counters, ids, (periods, metering), Index(piece.born), Some(applied));
                    tables.insert(key, table.with_holds(self.holds.remove(&key).unwrap_or_default()));
                }
                let mut tables = Tables::restored(setup, self.namespaces, tables);
                tables.event_times = self.event_times;

                // The file has a second copy of the sessions only if B is after A.
                let windows_at_end = match head.index == foot.index {
                    true if self.windows_at_end.is_blank() => None,
                    true => {
                        return Err("it has sessions after its pages, although no entry was applied in between".into());
                    }
                    false => Some(self.windows_at_end.with_expired_up_to(SessionId(foot.mark))?),
                };
                let windows = self.windows.with_expired_up_to(SessionId(head.mark))?;

                let epoch = ShardEpoch(head.epoch);
                LoadedState::Counters(Box::new(LoadedCounters {
                    tables,
                    checks: self.checks,
                    verdicts: self.verdicts,
                    seen_limits: self.seen_limits,
                    inherited_up_to: self.inherited_up_to,
                    windows,
                    windows_at_end,
                    epoch,
                }))
            }
        })
    }
}

fn extent_of(page: &ArchivedPagePiece) -> Extent {
    let second = (page.crowded != 0).then(|| (page.second.to_native(), page.second_depth.to_native()));
    Extent { position: page.position.to_native(), depth: page.depth.to_native(), second }
}

/// The envelopes of a file, one after another.
pub(super) struct Envelopes<'s, 'd> {
    pub(super) stream: &'s mut CheckpointStream<'d>,
    pub(super) position: EnvelopeCursor,
    /// The archive of the last envelope.
    pub(super) archive: AlignedVec<16>,
}

impl Envelopes<'_, '_> {
    pub(super) fn next(&mut self) -> Result<EnvelopeKind, String> {
        let header = self.stream.take(ENVELOPE_HEADER_BYTES)?.try_into().expect("as many bytes as were asked for");
        let stored = EnvelopeHeader::decode(header)?;
        let content = self.stream.take(stored.bytes)?;
        Ok(self.position.open(&stored, content, &mut self.archive)?)
    }
}

/// The bytes of a file, in order.
pub(super) struct CheckpointStream<'d> {
    dir: &'d mut dyn CheckpointDir,
    file: CheckpointFile,
    /// Length of the checkpoint in the file.
    bytes: u64,
    /// Bytes read from the file.
    read: u64,
    /// The last read.
    buffer: AlignedBuffer,
    /// Bytes that have been read. Those from `start` on have not been used yet.
    window: Vec<u8>,
    start: usize,
    /// Whether a read has failed.
    has_failed: bool,
}

impl<'d> CheckpointStream<'d> {
    pub(super) fn new(dir: &'d mut dyn CheckpointDir, file: CheckpointFile, bytes: u64) -> CheckpointStream<'d> {
        let buffer = AlignedBuffer::zeroed(0);
        CheckpointStream { dir, file, bytes, read: 0, buffer, window: Vec::new(), start: 0, has_failed: false }
    }

    /// The error for a problem at the present offset.
    pub(super) fn error(&self, what: String) -> LoadError {
        LoadError { file: self.file.name(), offset: self.offset(), what, is_damage: !self.has_failed }
    }

    /// Offset of the next unused byte.
    pub(super) fn offset(&self) -> u64 {
        self.read.min(self.bytes) - (self.window.len() - self.start) as u64
    }

    /// The next bytes, at most as many as an envelope holds.
    pub(super) fn take(&mut self, bytes: usize) -> Result<&[u8], String> {
        while self.window.len() - self.start < bytes {
            if self.read >= self.bytes {
                return Err("it is incomplete".into());
            }

            // Drop the used bytes, and read on. Reads are in whole blocks, so the last one may pass the end.
            self.window.drain(..self.start);
            self.start = 0;
            let left = (self.bytes - self.read).next_multiple_of(WAL_BLOCK_BYTES as u64);
            let chunk = left.min(CHECKPOINT_READ_BYTES as u64) as usize;
            self.buffer.resize_zeroed(chunk);
            let result = self.dir.read(self.file, self.read, &mut self.buffer);
            self.has_failed = result.is_err();
            result.map_err(|error: DiskError| error.to_string())?;
            let useful = (self.bytes - self.read).min(chunk as u64);
            self.window.extend_from_slice(&self.buffer[..useful as usize]);
            self.read += chunk as u64;
        }

        let from = self.start;
        self.start += bytes;
        Ok(&self.window[from..from + bytes])
    }
}
