//! Reads the intact pages of a damaged checkpoint of a counting shard, for salvage.
//!
//! After damage, it searches for the next envelope. A checksum depends on the number of its envelope, so that also
//! tells how many are lost. Empty pages take the place of lost ones.
//!
//! A page does not name its table: an earlier envelope does. If that is lost, pages could land in the wrong period. So
//! the pages after a gap are used only if the footer proves that nothing but pages is lost, or if the gap is too short
//! to hide the beginning of a table.

use rkyv::util::AlignedVec;

use super::{Assembly, CheckpointStream, LoadOptions, LoadedState, check_origin, extent_of};
use crate::store::checkpoint::envelope::{
    ENVELOPE_HEADER_BYTES, EnvelopeCursor, EnvelopeHeader, EnvelopeKind, PREAMBLE_BYTES, Preamble,
};
use crate::store::checkpoint::files::CheckpointDir;
use crate::store::counting::events::IdKey;
use dkc_counters::archive::{self, CheckpointFooter, CheckpointHeader, TablePiece};
use dkc_counters::checkpoint::CountersRestore;
use dkc_mutant::mutant;
use dkc_types::held_back::Jump;
use dkc_types::ids::{HashRange, NamespaceId, UnixSeconds};
use dkc_types::limits::WAL_BLOCK_BYTES;
use dkc_types::namespace::TableKey;
use dkc_wal::{AlignedBuffer, CheckpointFile, CheckpointRef, DiskError};

/// The search for the next envelope gives up after this many bytes of the file,
const GAP_BYTES_MAX: usize = 16 << 20;
/// or this many lost envelopes,
const GAP_ENVELOPES_MAX: usize = 256;
/// or checksums of this many bytes.
const SEARCH_BYTES_MAX: usize = 1 << 30;

/// Which losses a reader accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) enum Tolerance {
    /// Only pages. All keys of other hashes are exact.
    Pages,
    /// Also sessions, event ids, namespaces and whole tables. Then every key is in doubt.
    Anything,
}

/// What is left of a checkpoint.
pub(in crate::store) struct Remains {
    pub(in crate::store) state: LoadedState,
    /// The first and the last hash of each range that may lack keys. They may overlap.
    pub(in crate::store) lost: Vec<HashRange>,
}

/// Reads a damaged checkpoint. `None` if no page is left, if more is lost than `tolerance` allows, or if the file is
/// another checkpoint.
pub(in crate::store) fn load_remains(
    dir: &mut dyn CheckpointDir,
    preamble: &Preamble,
    reference: &CheckpointRef,
    wanted: &LoadOptions,
    tolerance: Tolerance,
) -> Option<Remains> {
    let substitute = substitute_header(reference, wanted)?;
    let mut dir = ZerosForErrors(dir);
    let mut envelopes =
        IntactEnvelopes::open(CheckpointStream::new(&mut dir, preamble.file, reference.bytes), preamble)?;
    let mut assembly = Assembly::new(wanted, reference.from, reference.to);

    // Puts empty pages in the place of those that a table lacks before the page `until`, and notes their hashes.
    let mut lost = Vec::new();
    let mut fill_gap = |piece: &TablePiece, table: &mut CountersRestore, until| {
        let ranges = table.fill_gap(until, reference.from.index, wanted.range).ok()?;
        let key = TableKey { namespace: NamespaceId(piece.namespace), period: piece.period };
        lost.extend(ranges.into_iter().map(|range| (key, range)));
        Some(())
    };

    let mut envelopes_lost = 0;
    // Whether the next page is taken to belong to the last table that was announced.
    let mut knows_table = true;
    let mut is_at_trends = false;
    while !assembly.is_whole()
        && let Some((kind, gap)) = envelopes.next()
    {
        // `gap` counts the lost envelopes before this envelope. At the start of the file, they include the header.
        if assembly.head.is_none() && gap > 0 {
            assembly.begin(substitute.clone()).ok()?;
        }

        // Only trends and the footer follow the first trend, and a backup has no trends.
        if gap > 0 && !is_at_trends {
            envelopes_lost += u64::from(gap);
            let (piece, table) = assembly.tables.last()?;
            knows_table &= tolerance == Tolerance::Pages || (gap == 1 && piece.is_gone == 0 && !table.is_complete());
        }
        knows_table |= matches!(kind, EnvelopeKind::Table | EnvelopeKind::MeteredTable | EnvelopeKind::OneShardTable);
        is_at_trends |= kind == EnvelopeKind::Slice;

        let extent = match kind {
            EnvelopeKind::Slice => continue,
            // They are refused if the beginning of their table is lost.
            EnvelopeKind::EventIds if !knows_table => {
                _ = assembly.take(kind, &envelopes.archive);
                continue;
            }
            EnvelopeKind::Page | EnvelopeKind::DeadlinePage | EnvelopeKind::PageImage if !knows_table => continue,
            EnvelopeKind::Page => Some(extent_of(archive::page(&envelopes.archive).ok()?)),
            EnvelopeKind::DeadlinePage => Some(extent_of(&archive::deadline_page(&envelopes.archive).ok()?.page)),
            EnvelopeKind::PageImage => Some(archive::page_image(&envelopes.archive).ok()?.extent()),
            _ => None,
        };
        if extent.is_some() {
            let (piece, table) = assembly.tables.last_mut()?;
            fill_gap(piece, table, extent)?;
        }
        assembly.take(kind, &envelopes.archive).ok()?;
    }

    // The last pages of a table may be lost too.
    for (piece, table) in assembly.tables.iter_mut().filter(|(piece, _)| piece.is_gone == 0) {
        fill_gap(piece, table, None)?;
    }

    // Decide whether the remains may be used. The digest has a meaning only if no envelope is lost.
    let head = assembly.head.take()?;
    let foot = assembly.foot.take();
    let is_another = foot.is_some() && !envelopes.has_gaps && envelopes.position.digest() != reference.digest;
    let lacks_only_pages = foot.as_ref().is_some_and(|foot| foot.pages == assembly.pages + envelopes_lost);
    if is_another || assembly.pages == 0 || (tolerance == Tolerance::Pages && !lacks_only_pages) {
        return None;
    }

    let foot = foot.unwrap_or(CheckpointFooter {
        index: reference.to.index.0,
        term: reference.to.term.0,
        mark: head.mark,
        pages: 0,
        keys: 0,
    });
    forget_ids(&mut assembly, &lost);
    let lost = if tolerance == Tolerance::Pages {
        lost.into_iter().map(|(_, range)| range).collect()
    } else {
        // Markers and limits may be lost too.
        assembly.event_times.coarsen();
        assembly.seen_limits.is_incomplete = true;
        vec![wanted.range]
    };
    Some(Remains { state: assembly.into_state(&head, &foot).ok()?, lost })
}

/// Removes the event ids of lost pages. Their counts are gone, so copies of these events must count.
fn forget_ids(assembly: &mut Assembly, lost: &[(TableKey, HashRange)]) {
    if mutant!("ids-of-lost-pages-salvaged") {
        return;
    }
    for (table, range) in lost {
        if let Some(ids) = assembly.ids.get_mut(table) {
            ids.sweep(
                &(IdKey::first_of(range.first)..=IdKey::last_of(range.last)),
                UnixSeconds(u64::MAX),
                Jump::default(),
                false,
            );
        }
    }
}

/// What the log knows of a lost header. `None` for the meta shard.
fn substitute_header(reference: &CheckpointRef, wanted: &LoadOptions) -> Option<CheckpointHeader> {
    Some(CheckpointHeader {
        index: reference.from.index.0,
        term: reference.from.term.0,
        range: [wanted.range.first.0, wanted.range.last.0],
        // No entry changes the epoch of a shard.
        epoch: 1,
        secret: wanted.setup.as_ref()?.secret.0,
        ..CheckpointHeader::default()
    })
}

/// The envelopes of a file that pass their checksums.
struct IntactEnvelopes<'d> {
    stream: CheckpointStream<'d>,
    position: EnvelopeCursor,
    /// The archive of the last envelope.
    archive: AlignedVec<16>,
    has_gaps: bool,
}

impl<'d> IntactEnvelopes<'d> {
    fn open(mut stream: CheckpointStream<'d>, expected: &Preamble) -> Option<IntactEnvelopes<'d>> {
        // If the substitute is wrong, no envelope passes.
        let found = Preamble::decode(stream.take(PREAMBLE_BYTES).ok()?.first_chunk()?).unwrap_or(*expected);
        check_origin(&found, expected).ok()?;
        let position = EnvelopeCursor::first(&found.encode());
        Some(IntactEnvelopes { stream, position, archive: AlignedVec::new(), has_gaps: false })
    }

    /// The kind of the next envelope, and how many are lost before it.
    fn next(&mut self) -> Option<(EnvelopeKind, u32)> {
        let mut budget = SEARCH_BYTES_MAX;
        for skipped in 0..GAP_BYTES_MAX {
            let header = EnvelopeHeader::decode(*peek(&mut self.stream, ENVELOPE_HEADER_BYTES)?.first_chunk()?);
            if let Some(header) = header.ok().filter(EnvelopeHeader::is_plausible)
                && let Some(bytes) = peek(&mut self.stream, ENVELOPE_HEADER_BYTES + header.bytes)
            {
                // The checksum depends on the number of the envelope, so try each possible number of lost ones.
                for gap in u32::from(skipped > 0)..=(skipped / ENVELOPE_HEADER_BYTES).min(GAP_ENVELOPES_MAX) as u32 {
                    budget = budget.checked_sub(bytes.len())?;
                    let mut position = self.position.skipping(gap);
                    if let Ok(kind) = position.open(&header, &bytes[ENVELOPE_HEADER_BYTES..], &mut self.archive) {
                        self.stream.start += ENVELOPE_HEADER_BYTES + header.bytes;
                        self.position = position;
                        self.has_gaps |= gap > 0;
                        return Some((kind, gap));
                    }
                }
            }
            self.stream.start += 1;
        }
        None
    }
}

/// The next bytes of a file, which stay unused.
fn peek<'s>(stream: &'s mut CheckpointStream<'_>, bytes: usize) -> Option<&'s [u8]> {
    stream.take(bytes).ok()?;
    stream.start -= bytes;
    Some(&stream.window[stream.start..][..bytes])
}

/// Returns zeros for the blocks that cannot be read.
struct ZerosForErrors<'d>(&'d mut dyn CheckpointDir);

impl CheckpointDir for ZerosForErrors<'_> {
    fn list(&mut self) -> Result<Vec<CheckpointFile>, DiskError> {
        self.0.list()
    }

    fn read(&mut self, file: CheckpointFile, offset: u64, into: &mut AlignedBuffer) -> Result<(), DiskError> {
        if self.0.read(file, offset, into).is_err() {
            let mut block = AlignedBuffer::zeroed(WAL_BLOCK_BYTES);
            for (offset, part) in (offset..).step_by(WAL_BLOCK_BYTES).zip(into.as_chunks_mut::<WAL_BLOCK_BYTES>().0) {
                match self.0.read(file, offset, &mut block) {
                    Ok(()) => part.copy_from_slice(&block),
                    Err(_) => part.fill(0),
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
