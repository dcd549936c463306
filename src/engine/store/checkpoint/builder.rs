//! Writing a checkpoint, one piece at a time. `CheckpointBuilder::step` is called between two log entries, so each
//! piece is consistent in itself.
//!
//! The shard keeps applying entries meanwhile. *A* is the last applied entry when the checkpoint begins, and *B* the
//! last one when all pages have been copied. To *seal* a piece is to append it to the file in a checksummed envelope.

#[cfg(test)]
mod tests;

use std::iter;

use super::envelope::{EnvelopeCursor, EnvelopeKind, Preamble};
use crate::sessions::ended;
use crate::sessions::window::DedupTable;
use crate::store::counting::CountingShard;
use crate::store::counting::events::{IdKey, Recording, StoredId};
use crate::store::counting::seen_limits::LimitsRecording;
use crate::store::counting::tables::Table;
use crate::store::machine::StateMachine;
use crate::store::meta::restores;
use dkc_cluster::codec::Encode;
use dkc_cluster::state::ClusterState;
use dkc_counters::archive::{
    CheckpointFooter, CheckpointHeader, ChecksPiece, ClusterPiece, DeadlinePagePiece, DedupPiece, DisputePiece,
    EndedPiece, EnvelopeContent, EventIdsPiece, EventTimesPiece, HeldKeysPiece, HoldsPiece, InputsPiece,
    MeteredTablePiece, NamespacesPiece, PageImage, RefinementPiece, RegistryPiece, RestoresPiece, SeenLimitsPiece,
    SlicePiece, SplitPiece, TablePiece, VerdictsPiece,
};
use dkc_counters::checkpoint::DirectorySizeCheck;
use dkc_counters::{Counters, PageCursor};
use dkc_mutant::mutant;
use dkc_raft::configuration::Configuration;
use dkc_types::ids::{CheckpointNumber, EntryId, FormatLevel, HashRange, Index, Revision};
use dkc_types::limits::{ARCHIVE_PIECE_BYTES, CHECKPOINT_WRITE_BYTES, WAL_BLOCK_BYTES};
use dkc_types::metering::Metering;
use dkc_types::namespace::{Periods, TableKey};
use dkc_wal::{AlignedBuffer, CheckpointRef};
use dkc_wire::calls::Payload;

/// A write has at most this many times [`CHECKPOINT_WRITE_BYTES`].
const WRITE_UNITS_MAX: usize = 4;
/// The work after which [`CheckpointBuilder::advance`] stops. A unit takes about as long as an increment in a batch.
const ADVANCE_WORK_MAX: usize = 4_096;
/// The work of a step without content.
const STEP_WORK: usize = 8;
/// Copying this many keys of a page is a unit of work.
const KEYS_PER_UNIT: usize = 8;
/// Encoding this many bytes is a unit of work.
const BYTES_PER_UNIT: usize = 64;

/// A checkpoint that is being written.
pub struct CheckpointBuilder {
    number: CheckpointNumber,
    from: EntryId,
    to: EntryId,
    position: EnvelopeCursor,
    stage: Stage,
    /// The part of the file that has not been submitted for writing, from offset `submitted` on.
    file: Vec<u8>,
    submitted: u64,
    pages: u64,
    keys: u64,
    proportion: DirectorySizeCheck,
    /// Number of pages that the current table had when the last one was copied.
    pages_seen: usize,
    page: DeadlinePagePiece,
    image: PageImage,
    /// How many of the pages are images.
    images: u64,
    /// The tables that existed at A and are not finished, in reverse order: the pages of the last one are being copied.
    tables: Vec<(TableKey, TablePiece, (Metering, bool))>,
    /// Whether an earlier table was divided too finely.
    is_out_of_proportion: bool,
    /// The verdicts of the events since A.
    verdicts: Recording,
    /// The limits that have refused or capped other writes since A.
    seen_limits: LimitsRecording,
}

/// What the next step writes.
enum Stage {
    /// Sessions at A.
    Beginning(SessionPieces),
    /// The page at a cursor of the current table.
    Pages(PageCursor),
    /// The event ids of the current table, from a position on.
    Ids(IdKey),
    /// The envelope that announces the next table. Table 0 comes first, and has none.
    Table,
    /// Sessions and trending keys at B, and the session up to which all had expired at B.
    Ending(SessionPieces, u64),
    /// Nothing: all has been written.
    Whole,
}

/// Sessions, and the cluster state of the meta shard, as of one log entry, encoded piece by piece as it is written.
type SessionPieces = Box<dyn Iterator<Item = SessionPiece>>;

enum SessionPiece {
    DedupTable(DedupPiece),
    SessionRegistry(RegistryPiece),
    Ended(EndedPiece),
    Inputs(InputsPiece),
    Cluster(ClusterPiece),
    Restores(RestoresPiece),
    Slice(SlicePiece),
    Namespaces(NamespacesPiece),
    Checks(ChecksPiece),
    Dispute(DisputePiece),
    Split(SplitPiece),
    Verdicts(VerdictsPiece),
    SeenLimits(SeenLimitsPiece),
    EventTimes(EventTimesPiece),
    Refinement(RefinementPiece),
    Holds(HoldsPiece),
    DoubtedHolds(HoldsPiece),
    HeldKeys(HeldKeysPiece),
}

/// The cluster state. Nothing at format level 0.
fn cluster_pieces(state: &ClusterState) -> Vec<SessionPiece> {
    let bytes = if state.is_empty() { Vec::new() } else { state.encode() };
    let piece = |bytes: &[u8]| SessionPiece::Cluster(ClusterPiece { bytes: bytes.to_vec() });
    bytes.chunks(ARCHIVE_PIECE_BYTES).map(piece).collect()
}

/// The tables, in reverse order, each with its role and whether it lives in one shard.
fn tables(shard: &CountingShard) -> Vec<(TableKey, TablePiece, (Metering, bool))> {
    let piece = |(key, table): (TableKey, &Table)| {
        let TableKey { namespace, period } = key;
        let (period_seconds, periods_kept) = Periods::numbers(table.periods);
        let born = table.born.0;
        let piece = TablePiece { namespace: namespace.0, period, period_seconds, periods_kept, born, is_gone: 0 };
        (key, piece, (table.metering, table.is_one_shard()))
    };
    let mut all: Vec<_> = shard.tables.iter().map(piece).collect();
    all.reverse();
    all
}

/// The trends of all tables as they are now. They are copied on write, and unpacked a slice at a time.
fn slices(shard: &CountingShard) -> impl Iterator<Item = SessionPiece> + use<> {
    let with_trends = shard.tables.iter().filter(|(_, table)| table.periods.is_none());
    let copies: Vec<_> = with_trends.map(|(key, table)| (key.namespace.0, table.counters.slices())).collect();
    copies
        .into_iter()
        .flat_map(|(namespace, slices)| slices.map(move |slice| SessionPiece::Slice(SlicePiece { namespace, ..slice })))
}

/// The holds of all tables as they are now. They are copied on write, and encoded a slice at a time.
fn holds(shard: &CountingShard) -> impl Iterator<Item = SessionPiece> + use<> {
    let tables =
        shard.tables.iter().filter(|(_, table)| !table.holds.is_empty() && !mutant!("holds-not-in-checkpoints"));
    let copies: Vec<_> = tables.map(|(key, table)| (key, table.holds.clone())).collect();
    copies.into_iter().flat_map(|(TableKey { namespace, period }, holds)| {
        let named = move |piece| HoldsPiece { namespace: namespace.0, period, ..piece };
        let doubted = holds.only_doubted().into_pieces().map(named).map(SessionPiece::DoubtedHolds);
        holds.into_pieces().map(named).map(SessionPiece::Holds).chain(doubted)
    })
}

/// Number of pages of a table, with counters or with event ids.
fn page_count(table: &Table) -> usize {
    table.counters.page_count() + table.ids.page_count()
}

/// The session state of a counting shard.
fn sessions(windows: &DedupTable) -> impl Iterator<Item = SessionPiece> + use<> {
    let ranges: Vec<_> = windows.ended().iter().collect();
    let ended = ended::pieces(&ranges, FormatLevel::FIRST).into_iter().map(SessionPiece::Ended);
    ended.chain(windows.pieces().map(SessionPiece::DedupTable))
}

impl CheckpointBuilder {
    /// Begins a checkpoint of a shard whose state is as of entry `at` (A).
    #[must_use]
    pub(crate) fn begin(
        preamble: &Preamble,
        machine: &StateMachine,
        range: HashRange,
        (configured_at, configuration): (Index, &Configuration),
        at: EntryId,
    ) -> CheckpointBuilder {
        let mut head = CheckpointHeader {
            index: at.index.0,
            term: at.term.0,
            range: [range.first.0, range.last.0],
            configured_at: configured_at.0,
            configuration: configuration.encode(),
            ..CheckpointHeader::default()
        };

        // Capture the state that is saved as of A. Single values go into the header, and later steps write the rest.
        let pieces: SessionPieces = match machine {
            StateMachine::Counters(shard) => {
                head.epoch = shard.epoch.0;
                head.mark = shard.windows.expired_up_to().0;
                head.secret = shard.tables.secret().0;
                let has_list = shard.tables.list.revision > Revision(0);
                let namespaces = has_list.then(|| NamespacesPiece { list: shard.tables.saved_list().encode() });
                let dispute = shard.checks.dispute_piece().map(SessionPiece::Dispute);
                let checks = shard.checks.piece().map(SessionPiece::Checks).into_iter().chain(dispute);
                let inherited_up_to = shard.inherited_up_to.0;
                let split = (inherited_up_to > 0).then_some(SessionPiece::Split(SplitPiece { inherited_up_to }));
                let small = namespaces.map(SessionPiece::Namespaces).into_iter().chain(checks).chain(split);
                let times = shard.tables.event_times.pieces().into_iter().map(SessionPiece::EventTimes);
                let refinements = shard.tables.event_times.refinements().into_iter().map(SessionPiece::Refinement);
                Box::new(sessions(&shard.windows).chain(small).chain(times).chain(refinements).chain(holds(shard)))
            }
            StateMachine::Meta(meta) => {
                meta.registry.put_into(&mut head);
                head.map = meta.map.as_ref().map(|map| map.encode()).unwrap_or_default();
                let registry = meta.registry.pieces().map(SessionPiece::SessionRegistry);
                let ended = meta.registry.ended_pieces().map(SessionPiece::Ended);
                let inputs = meta.registry.inputs_pieces().map(SessionPiece::Inputs);
                let restores = restores::pages(&meta.restores)
                    .map(|page| SessionPiece::Restores(RestoresPiece { page: Payload::encode(&page) }));
                Box::new(registry.chain(ended).chain(inputs).chain(cluster_pieces(&meta.cluster)).chain(restores))
            }
        };

        let bytes = preamble.encode();
        let mut builder = CheckpointBuilder {
            number: preamble.file.number,
            from: at,
            to: at,
            position: EnvelopeCursor::first(&bytes),
            stage: Stage::Beginning(pieces),
            file: bytes.to_vec(),
            submitted: 0,
            pages: 0,
            keys: 0,
            proportion: DirectorySizeCheck::default(),
            pages_seen: machine.counting().and_then(|shard| shard.tables.get(TableKey::DEFAULT)).map_or(0, page_count),
            page: DeadlinePagePiece::default(),
            image: PageImage::default(),
            images: 0,
            tables: machine.counting().map(tables).unwrap_or_default(),
            is_out_of_proportion: false,
            verdicts: machine.counting().map(|shard| shard.verdicts.begin_recording()).unwrap_or_default(),
            seen_limits: machine.counting().map(|shard| shard.seen_limits.begin_recording()).unwrap_or_default(),
        };
        builder.seal(EnvelopeKind::CheckpointHeader, &head);
        builder
    }

    /// Also saves the lengths of the keys that have holds. `machine` must not have changed since the beginning.
    pub(crate) fn add_held_keys(&mut self, machine: &StateMachine) {
        let (Stage::Beginning(pieces), Some(shard)) = (&mut self.stage, machine.counting()) else { return };
        let tables = shard.tables.iter().filter(|(_, table)| !table.holds.is_empty());
        let copies: Vec<_> = tables.map(|(key, table)| (key, table.holds.key_pieces())).collect();
        let keys = copies.into_iter().flat_map(|(TableKey { namespace, period }, pieces)| {
            pieces.map(move |piece| SessionPiece::HeldKeys(HeldKeysPiece { namespace: namespace.0, period, ..piece }))
        });
        *pieces = Box::new(std::mem::replace(pieces, Box::new(std::iter::empty())).chain(keys));
    }

    /// Encodes the next piece, and one more for each page that the table has gained, but does a bounded amount of work.
    /// `spend` is told the bytes of each piece, and returns whether another one may follow. Returns the work.
    pub(crate) fn advance(
        &mut self,
        machine: &mut StateMachine,
        at: EntryId,
        mut spend: impl FnMut(usize) -> bool,
    ) -> usize {
        // Pages may split faster than this is called, and the walk has to make progress all the same.
        let mut pieces_left = 1 + self.pages_gained(machine);
        let mut work = 0;
        while pieces_left > 0 && work < ADVANCE_WORK_MAX && !self.is_whole() {
            // The step that takes the trends of all tables would otherwise finish their merges at once.
            let takes_trends = matches!(self.stage, Stage::Table) && self.tables.len() <= 1;
            if takes_trends && let Some(merged) = machine.counting_mut().and_then(|shard| shard.tables.run_merge_step())
            {
                work += STEP_WORK + merged;
                continue;
            }

            if takes_trends {
                work += machine.counting().map_or(0, |shard| shard.tables.table_count());
            }
            let keys_before = self.keys;
            let bytes = self.step(machine, at);
            work += STEP_WORK + ((self.keys - keys_before) as usize / KEYS_PER_UNIT).max(bytes / BYTES_PER_UNIT);
            pieces_left = if spend(bytes) { pieces_left - 1 } else { 0 };
        }
        work
    }

    /// Encodes the next piece. The shard's state is as of entry `at`. Returns the number of bytes added to the file.
    #[inline(never)] // So that profiles show it.
    pub(crate) fn step(&mut self, machine: &StateMachine, at: EntryId) -> usize {
        let before = self.file.len();
        let counting = || machine.counting().expect("only a counting shard gets to the stages of tables");

        match std::mem::replace(&mut self.stage, Stage::Whole) {
            // The state that was captured at A.
            Stage::Beginning(mut pieces) => match (pieces.next(), machine.meta()) {
                (Some(piece), _) => {
                    self.seal_piece(&piece);
                    self.stage = Stage::Beginning(pieces);
                }
                (None, None) => self.stage = Stage::Pages(PageCursor::START),
                // All state of the meta shard was captured when the checkpoint began.
                (None, Some(meta)) => {
                    self.stage = Stage::Ending(Box::new(iter::empty()), meta.registry.expired_up_to().0);
                }
            },

            // The tables, one after another: the pages of counters, and then the event ids.
            Stage::Pages(cursor) => self.stage = self.next_page(counting(), cursor, at.index),
            Stage::Ids(from) => self.stage = self.next_ids(counting(), from),
            Stage::Table => self.stage = self.next_table(counting(), at),

            // The state that was captured at B, and then the footer. After that the stage stays `Whole`.
            Stage::Ending(mut pieces, mark) => match pieces.next() {
                Some(piece) => {
                    self.seal_piece(&piece);
                    self.stage = Stage::Ending(pieces, mark);
                }
                None => {
                    let EntryId { index, term } = self.to;
                    let foot =
                        CheckpointFooter { index: index.0, term: term.0, mark, pages: self.pages, keys: self.keys };
                    self.seal(EnvelopeKind::CheckpointFooter, &foot);
                }
            },
            Stage::Whole => {}
        }
        self.file.len() - before
    }

    /// Copies a page of the current table. Returns the next stage.
    fn next_page(&mut self, shard: &CountingShard, cursor: PageCursor, applied: Index) -> Stage {
        let Some((key, piece, _)) = self.tables.last() else { return Stage::Table };
        match same_table(shard, *key, piece) {
            Some(table @ Table { counters, ids, .. }) => {
                let after = if ids.is_empty() { Stage::Table } else { Stage::Ids(IdKey::FIRST) };
                self.take_page(counters, page_count(table), cursor, applied).map_or(after, Stage::Pages)
            }
            // It has gone since its last page. There may be another one of the same namespace by now.
            None => {
                self.announce_table(true);
                Stage::Table
            }
        }
    }

    /// Copies about a page of the current table's event ids. Returns the next stage.
    fn next_ids(&mut self, shard: &CountingShard, from: IdKey) -> Stage {
        let Some((key, piece, _)) = self.tables.last() else { return Stage::Table };
        // If the table has gone, replay drops it before B.
        let Some(table @ Table { ids: map, .. }) = same_table(shard, *key, piece) else { return Stage::Table };

        let mut rest = map.iter_from(from);
        let mut ids = Vec::new();
        // Replay writes the later ids.
        for id in rest.by_ref().take(map.slice_ids()) {
            if mutant!("markers-not-in-checkpoints") && id == StoredId::marker(id.hash) {
                continue;
            }
            if !id.is_after(self.from.index) || mutant!("replay-decides-events-again") {
                ids.extend_from_slice(&id.to_bytes());
            }
        }
        if !ids.is_empty() {
            let TablePiece { namespace, period, .. } = piece.clone();
            let ttl_seconds_max = map.ttl_seconds_max();
            self.seal(EnvelopeKind::EventIds, &EventIdsPiece { namespace, period, ttl_seconds_max, ids });
        }

        self.pages_seen = page_count(table);
        rest.next().map_or(Stage::Table, |next| Stage::Ids(next.key()))
    }

    /// Ends the current table, and announces the next one. Returns the next stage.
    fn next_table(&mut self, shard: &CountingShard, at: EntryId) -> Stage {
        self.is_out_of_proportion |= !std::mem::take(&mut self.proportion).is_within_limit();
        self.tables.pop();
        let Some((key, piece, _)) = self.tables.last() else {
            // That was the last table, so this entry is B.
            self.to = at;
            let pieces = (at != self.from).then(|| sessions(&shard.windows));
            let verdicts = std::mem::take(&mut self.verdicts).take().into_iter().map(SessionPiece::Verdicts);
            let limits = std::mem::take(&mut self.seen_limits).take().into_iter().map(SessionPiece::SeenLimits);
            let pieces = verdicts.chain(limits).chain(pieces.into_iter().flatten()).chain(slices(shard));
            return Stage::Ending(Box::new(pieces), shard.windows.expired_up_to().0);
        };

        let table = same_table(shard, *key, piece);
        let is_same = table.is_some();
        self.pages_seen = table.map_or(0, page_count);
        self.announce_table(!is_same);
        if is_same { Stage::Pages(PageCursor::START) } else { Stage::Table }
    }

    /// Writes the envelope that announces the current table.
    fn announce_table(&mut self, is_gone: bool) {
        let Some((_, piece, (metering, is_one_shard))) = self.tables.last() else { return };
        let table = TablePiece { is_gone: is_gone.into(), ..piece.clone() };
        match *metering {
            Metering::Off if *is_one_shard => self.seal(EnvelopeKind::OneShardTable, &table),
            Metering::Off => self.seal(EnvelopeKind::Table, &table),
            role => self.seal(EnvelopeKind::MeteredTable, &MeteredTablePiece { table, metering: role as u8 }),
        }
    }

    /// Copies one page, which has all entries up to `applied`. `pages` is the number of pages that its table has now.
    /// Returns the position of the next one.
    fn take_page(
        &mut self,
        counters: &Counters,
        pages: usize,
        cursor: PageCursor,
        applied: Index,
    ) -> Option<PageCursor> {
        let view = counters.page(cursor);
        let applied = if mutant!("page-taken-as-of-the-start") { self.from.index } else { applied };

        // An image has the page's blocks as they are in memory. Otherwise keys and counts are saved as plain columns.
        if view.save_image(applied, &mut self.image) {
            self.position.seal(EnvelopeKind::PageImage, &self.image, &mut self.file);
            self.images += 1;
        } else {
            view.save(applied, &mut self.page);
            self.position.seal_page(&self.page, &mut self.file);
        }
        self.pages += 1;
        self.keys += view.len() as u64;

        // The loader limits how finely the pages may be divided, so the same is checked here.
        if cursor == PageCursor::START {
            self.proportion = counters.directory_size_check();
        }
        self.proportion.note(view.extent());

        let split = std::mem::replace(&mut self.pages_seen, pages) < pages;
        match view.next() {
            Some(sibling) if mutant!("split-pages-skipped") && split && self.pages > 1 => counters.page(sibling).next(),
            next => next,
        }
    }

    fn seal_piece(&mut self, piece: &SessionPiece) {
        match piece {
            SessionPiece::DedupTable(piece) => self.seal(EnvelopeKind::DedupTable, piece),
            SessionPiece::SessionRegistry(piece) => self.seal(EnvelopeKind::SessionRegistry, piece),
            SessionPiece::Ended(piece) => self.seal(EnvelopeKind::Ended, piece),
            SessionPiece::Inputs(piece) => self.seal(EnvelopeKind::Inputs, piece),
            SessionPiece::Cluster(piece) => self.seal(EnvelopeKind::Cluster, piece),
            SessionPiece::Restores(piece) => self.seal(EnvelopeKind::Restores, piece),
            SessionPiece::Checks(piece) => self.seal(EnvelopeKind::Checks, piece),
            SessionPiece::Dispute(piece) => self.seal(EnvelopeKind::Dispute, piece),
            SessionPiece::Split(piece) => self.seal(EnvelopeKind::Split, piece),
            SessionPiece::SeenLimits(piece) => self.seal(EnvelopeKind::SeenLimits, piece),
            SessionPiece::Verdicts(piece) => self.seal(EnvelopeKind::Verdicts, piece),
            SessionPiece::EventTimes(piece) => self.seal(EnvelopeKind::EventTimes, piece),
            SessionPiece::HeldKeys(piece) => self.seal(EnvelopeKind::HeldKeys, piece),
            SessionPiece::Holds(piece) => self.seal(EnvelopeKind::Holds, piece),
            SessionPiece::Refinement(piece) => self.seal(EnvelopeKind::Refinement, piece),
            SessionPiece::DoubtedHolds(piece) => self.seal(EnvelopeKind::DoubtedHolds, piece),
            SessionPiece::Slice(piece) => self.seal(EnvelopeKind::Slice, piece),
            SessionPiece::Namespaces(piece) => self.seal(EnvelopeKind::Namespaces, piece),
        }
    }

    fn seal(&mut self, kind: EnvelopeKind, content: &impl EnvelopeContent) {
        self.position.seal(kind, content, &mut self.file);
    }

    /// How many pages the current table has gained since the last one was copied.
    fn pages_gained(&self, machine: &StateMachine) -> usize {
        let table = self.tables.last().and_then(|(key, piece, _)| same_table(machine.counting()?, *key, piece));
        table.map_or(0, page_count).saturating_sub(self.pages_seen)
    }

    /// How many pages were saved as images.
    pub(crate) fn images(&self) -> u64 {
        self.images
    }

    /// Whether the last piece has been encoded.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        matches!(self.stage, Stage::Whole)
    }

    /// Whether the loader would accept the pages: it limits how finely they may be divided for their number.
    #[must_use]
    pub fn is_in_proportion(&self) -> bool {
        !self.is_out_of_proportion && self.proportion.is_within_limit()
    }

    /// Bytes that have been encoded, but not submitted for writing.
    #[must_use]
    pub fn pending_bytes(&self) -> usize {
        self.file.len()
    }

    /// Bytes that have been submitted for writing.
    #[must_use]
    pub fn submitted_bytes(&self) -> u64 {
        self.submitted
    }

    /// The next write, in whole blocks: its offset and bytes. None if too little is pending, unless that is the end of
    /// the file. `spare` is a buffer to reuse.
    #[inline(never)] // So that profiles show it.
    pub fn take_write(&mut self, spare: &mut Option<AlignedBuffer>) -> Option<(u64, AlignedBuffer)> {
        if self.file.is_empty() || (self.file.len() < CHECKPOINT_WRITE_BYTES && !self.is_whole()) {
            return None;
        }
        // A busy store starts one write in each of its long turns, so a write takes all that has piled up.
        let units = (self.file.len() / CHECKPOINT_WRITE_BYTES).clamp(1, WRITE_UNITS_MAX);
        let bytes = self.file.len().min(units * CHECKPOINT_WRITE_BYTES);
        let mut buffer = spare.take().unwrap_or_else(|| AlignedBuffer::zeroed(0));
        buffer.resize_zeroed(0);
        buffer.resize_zeroed(bytes.next_multiple_of(WAL_BLOCK_BYTES));
        buffer[..bytes].copy_from_slice(&self.file[..bytes]);
        self.file.drain(..bytes);
        let offset = self.submitted;
        self.submitted += bytes as u64;
        Some((offset, buffer))
    }

    /// The reference to the checkpoint for the log, once all of it has been submitted.
    #[must_use]
    pub fn reference(&self) -> CheckpointRef {
        debug_assert!(self.is_whole() && self.file.is_empty(), "a checkpoint is named once it is whole");
        CheckpointRef {
            number: self.number,
            from: self.from,
            to: self.to,
            bytes: self.submitted,
            digest: self.position.digest(),
        }
    }
}

/// A table that existed at A, if it is still there.
fn same_table<'a>(shard: &'a CountingShard, key: TableKey, piece: &TablePiece) -> Option<&'a Table> {
    shard.tables.get(key).filter(|table| table.born.0 == piece.born || mutant!("later-tables-in-checkpoints"))
}
