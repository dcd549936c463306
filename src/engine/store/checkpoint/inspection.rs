//! Reading a checkpoint without opening its store, for tools that show what a file contains.
//!
//! [`Manifest::read`] checks checksums, lengths and columns. It returns a summary, and the reference that a log would
//! use. Whether recovery can restore the state from the file is what [`super::check`] finds out. That needs the log's
//! reference. A tool without the log takes the one of the manifest: then the check shows that the file is complete and
//! consistent, but not that it is the one that the log refers to.

use rkyv::util::AlignedVec;

use super::envelope::{EnvelopeCursor, EnvelopeKind, PREAMBLE_BYTES, Preamble};
use super::files::CheckpointDir;
use super::loader::{CheckpointStream, Envelopes, LoadError};
use dkc_counters::archive::{
    self, CheckpointFooter, CheckpointHeader, ChecksPiece, ClusterPiece, DedupPiece, DisputePiece, EndedPiece,
    EnvelopeContent, EventIdsPiece, EventTimesPiece, HeldKeysPiece, HoldsPiece, InputsPiece, MeteredTablePiece,
    NamespacesPiece, RefinementPiece, RegistryPiece, RestoresPiece, SeenLimitsPiece, SlicePiece, SplitPiece,
    TablePiece, VerdictsPiece,
};
use dkc_counters::event_ids::IdBytes;
use dkc_types::ids::{EntryId, Index, Term};
use dkc_types::limits::WAL_BLOCK_BYTES;
use dkc_wal::{CheckpointFile, CheckpointRef};

/// A summary of a checkpoint's file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The beginning of the file.
    pub preamble: Preamble,
    /// The first archive.
    pub head: CheckpointHeader,
    /// What is between head and foot.
    pub contents: Contents,
    /// The last archive.
    pub foot: CheckpointFooter,
    /// The reference that a log would use.
    pub reference: CheckpointRef,
}

/// Totals of what is between a checkpoint's head and its foot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// Sessions in the deduplication table before the pages. A session that is split over several envelopes is counted
    /// in each.
    pub sessions: u64,
    /// The same after the pages.
    pub sessions_at_end: u64,
    /// Requests whose outcomes are remembered, before the pages.
    pub outcomes: u64,
    /// Pages of counters.
    pub pages: u64,
    /// Counters in these pages.
    pub counters: u64,
    /// How many of the pages are page images.
    pub images: u64,
    /// Counters that have a deadline.
    pub deadlines: u64,
    /// Event ids.
    pub event_ids: u64,
    /// The lowest and the highest entry that had been applied when a page was copied; none without pages.
    pub applied: Option<(Index, Index)>,
    /// Open sessions in the meta shard's registry.
    pub open_sessions: u64,
    /// Names of sessions in the registry.
    pub names: u64,
    /// Size of all archives, decompressed.
    pub archive_bytes: u64,
}

impl Manifest {
    /// Reads a file of `bytes` up to its foot. Bytes after that are ignored: the file may have held a longer checkpoint
    /// before.
    ///
    /// # Errors
    /// Why it is not a checkpoint.
    pub fn read(dir: &mut dyn CheckpointDir, file: CheckpointFile, bytes: u64) -> Result<Manifest, LoadError> {
        let whole = bytes / WAL_BLOCK_BYTES as u64 * WAL_BLOCK_BYTES as u64;
        let mut stream = CheckpointStream::new(dir, file, whole);
        let manifest = read(&mut stream, file);
        manifest.map_err(|what| stream.error(what))
    }
}

/// Reads the preamble and all envelopes up to the footer, and sums up their content.
fn read(stream: &mut CheckpointStream<'_>, file: CheckpointFile) -> Result<Manifest, String> {
    let bytes: [u8; PREAMBLE_BYTES] = stream.take(PREAMBLE_BYTES)?.try_into().expect("as many bytes as were asked for");
    let preamble = Preamble::decode(&bytes)?;
    if preamble.file.shard != file.shard {
        return Err(format!("it contains another checkpoint: {}", preamble.file.name()));
    }
    // A checkpoint that was received from another replica still has the number that it had there.
    let preamble = Preamble { file, ..preamble };

    let mut envelopes = Envelopes { stream, position: EnvelopeCursor::first(&bytes), archive: AlignedVec::new() };
    if envelopes.next()? != EnvelopeKind::CheckpointHeader {
        return Err("it does not begin with a header".into());
    }
    let head = CheckpointHeader::restore(&envelopes.archive)?;

    let mut contents = Contents { archive_bytes: envelopes.archive.len() as u64, ..Contents::default() };
    let foot = loop {
        let kind = envelopes.next()?;
        contents.archive_bytes += envelopes.archive.len() as u64;
        match kind {
            EnvelopeKind::CheckpointFooter => break CheckpointFooter::restore(&envelopes.archive)?,
            kind => contents.count(kind, &envelopes.archive)?,
        }
    };
    if contents.pages != foot.pages || contents.counters != foot.keys {
        return Err("the number of pages or counters contradicts its footer".into());
    }

    let reference = CheckpointRef {
        number: file.number,
        from: EntryId { index: Index(head.index), term: Term(head.term) },
        to: EntryId { index: Index(foot.index), term: Term(foot.term) },
        bytes: envelopes.stream.offset(),
        digest: envelopes.position.digest(),
    };
    Ok(Manifest { preamble, head, contents, foot, reference })
}

impl Contents {
    fn count_page(&mut self, applied: Index, keys: usize) {
        let (first, last) = self.applied.unwrap_or((applied, applied));
        self.applied = Some((first.min(applied), last.max(applied)));
        self.pages += 1;
        self.counters += keys as u64;
    }

    /// Decodes the archive of an envelope between header and footer, and adds it to the totals.
    fn count(&mut self, kind: EnvelopeKind, archive: &[u8]) -> Result<(), &'static str> {
        match kind {
            EnvelopeKind::DedupTable => {
                let piece = DedupPiece::restore(archive)?;
                let at_end = self.pages > 0;
                let sessions = if at_end { &mut self.sessions_at_end } else { &mut self.sessions };
                *sessions += piece.sessions.len() as u64;
                self.outcomes += if at_end { 0 } else { piece.sequences.len() as u64 };
            }

            // The three encodings of a page.
            EnvelopeKind::Page => {
                let page = archive::page(archive)?;
                self.count_page(Index(page.applied.to_native()), page.counters()?.count());
            }
            EnvelopeKind::PageImage => {
                let image = archive::page_image(archive)?;
                image.for_each(|_, state| self.deadlines += u64::from(state.deadline.is_some()))?;
                self.count_page(Index(image.applied.to_native()), image.keys.to_native() as usize);
                self.images += 1;
            }
            EnvelopeKind::DeadlinePage => {
                let piece = archive::deadline_page(archive)?;
                self.count_page(Index(piece.page.applied.to_native()), piece.counters()?.count());
                self.deadlines += piece.counters()?.filter(|(_, state)| state.deadline.is_some()).count() as u64;
            }

            EnvelopeKind::SessionRegistry => {
                let piece = RegistryPiece::restore(archive)?;
                self.open_sessions += piece.opened.len() as u64;
                self.names += piece.name_lengths.len() as u64;
            }
            EnvelopeKind::EventIds => {
                self.event_ids += (EventIdsPiece::restore(archive)?.ids.len() / size_of::<IdBytes>()) as u64;
            }

            // These have no totals. They are decoded only to check them.
            EnvelopeKind::Verdicts => drop(VerdictsPiece::restore(archive)?),
            EnvelopeKind::EventTimes => drop(EventTimesPiece::restore(archive)?),
            EnvelopeKind::Refinement => drop(RefinementPiece::restore(archive)?),
            EnvelopeKind::Holds | EnvelopeKind::DoubtedHolds => drop(HoldsPiece::restore(archive)?),
            EnvelopeKind::HeldKeys => drop(HeldKeysPiece::restore(archive)?),
            EnvelopeKind::Ended => drop(EndedPiece::restore(archive)?),
            EnvelopeKind::Inputs => drop(InputsPiece::restore(archive)?),
            EnvelopeKind::Cluster => drop(ClusterPiece::restore(archive)?),
            EnvelopeKind::Restores => drop(RestoresPiece::restore(archive)?),
            EnvelopeKind::Slice => drop(SlicePiece::restore(archive)?),
            EnvelopeKind::Namespaces => drop(NamespacesPiece::restore(archive)?),
            EnvelopeKind::Checks => drop(ChecksPiece::restore(archive)?),
            EnvelopeKind::Dispute => drop(DisputePiece::restore(archive)?),
            EnvelopeKind::Split => _ = SplitPiece::restore(archive)?,
            EnvelopeKind::Table | EnvelopeKind::OneShardTable => _ = TablePiece::restore(archive)?,
            EnvelopeKind::MeteredTable => _ = MeteredTablePiece::restore(archive)?,
            EnvelopeKind::SeenLimits => drop(SeenLimitsPiece::restore(archive)?),

            EnvelopeKind::CheckpointHeader | EnvelopeKind::CheckpointFooter => {
                return Err("an envelope is at a position that is not valid for its type");
            }
        }
        Ok(())
    }
}
