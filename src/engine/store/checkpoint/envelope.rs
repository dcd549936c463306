//! Envelopes: how archives are stored in a checkpoint's file.
//!
//! ```text
//! file      preamble │ envelope │ envelope │ … │ zeros up to a whole block
//!
//! preamble   0  8 bytes  "DKCCKPT" and the format version
//!            8  u128  cluster          24  u64  node
//!           32  u32   store            36  u32  shard
//!           40  u64   number           48  u32  zero      52  u32  crc32 of the bytes before
//!
//! envelope   0  u32   crc32 of everything below, seeded by the preamble's checksum and the envelope's position
//!            4  u8    kind              5  u8   0: uncompressed, 1: LZ4               6  u16  zero
//!            8  u32   bytes stored     12  u32  bytes of the archive
//!           16  the stored bytes
//! ```
//!
//! An envelope's checksum depends on its file and its position. So bytes of another file, of an earlier use of this
//! one, or from another position do not pass. Before the checksum has been verified, only the length is used, which is
//! bounded. Nothing is decompressed into more than [`ARCHIVE_BYTES_MAX`] bytes.
//!
//! A file's *digest* is computed from the checksums of its envelopes, in order. The log stores it. So recovery notices
//! a file that is valid but not the one that the log refers to.

use rkyv::util::AlignedVec;

use dkc_counters::archive::{DeadlinePagePiece, EnvelopeContent};
use dkc_types::ids::{CheckpointNumber, ClusterId, NodeId, ShardId, StoreId};
use dkc_types::limits::ARCHIVE_BYTES_MAX;
use dkc_types::prng::mix;
use dkc_wal::record::{u32_at, u64_at};
use dkc_wal::{CheckpointFile, WalIdentity};

/// Version of the checkpoints' layout. Later versions must read it, or migrate it.
pub const CHECKPOINT_FORMAT: u8 = 2;
/// Bytes of a file's preamble.
pub const PREAMBLE_BYTES: usize = 56;
/// Bytes of an envelope before what it stores.
pub const ENVELOPE_HEADER_BYTES: usize = 16;

const MAGIC: [u8; 7] = *b"DKCCKPT";
const STORED: u8 = 0;
const LZ4: u8 = 1;

/// The type of an envelope's content. The numbers are on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum EnvelopeKind {
    /// [`CheckpointHeader`](dkc_counters::archive::CheckpointHeader).
    CheckpointHeader = 1,
    /// [`DedupPiece`](dkc_counters::archive::DedupPiece): as of A before the pages, as of B after them.
    DedupTable = 2,
    /// [`PagePiece`](dkc_counters::archive::PagePiece).
    Page = 3,
    /// [`RegistryPiece`](dkc_counters::archive::RegistryPiece).
    SessionRegistry = 4,
    /// [`CheckpointFooter`](dkc_counters::archive::CheckpointFooter).
    CheckpointFooter = 5,
    /// [`EndedPiece`](dkc_counters::archive::EndedPiece), next to the sessions or the registry that it belongs to. Only from
    /// format level 1 on.
    Ended = 6,
    /// [`InputsPiece`](dkc_counters::archive::InputsPiece). Only from format level 1 on.
    Inputs = 7,
    /// [`ClusterPiece`](dkc_counters::archive::ClusterPiece). Only from format level 1 on.
    Cluster = 8,
    /// [`SlicePiece`](dkc_counters::archive::SlicePiece), after the sessions as of B. Only from format level 3 on.
    Slice = 9,
    /// [`NamespacesPiece`](dkc_counters::archive::NamespacesPiece), before the pages. Only from format level 3 on.
    Namespaces = 10,
    /// [`TablePiece`](dkc_counters::archive::TablePiece). Only from format level 3 on.
    Table = 11,
    /// [`ChecksPiece`](dkc_counters::archive::ChecksPiece), before the pages. Only from format level 5 on.
    Checks = 12,
    /// [`DisputePiece`](dkc_counters::archive::DisputePiece), after the checks. Only from format level 13 on.
    Dispute = 30,
    /// [`DeadlinePagePiece`], in the place of a page. Only from format level 6 on.
    DeadlinePage = 13,
    /// [`SplitPiece`](dkc_counters::archive::SplitPiece), before the pages. Only from format level 6 on.
    Split = 14,
    /// [`EventIdsPiece`](dkc_counters::archive::EventIdsPiece), after the pages of its table. Only from format level 7 on.
    EventIds = 15,
    /// [`VerdictsPiece`](dkc_counters::archive::VerdictsPiece), after all tables. Only from format level 7 on.
    Verdicts = 16,
    /// [`EventTimesPiece`](dkc_counters::archive::EventTimesPiece), before the pages. Only from format level 12 on.
    EventTimes = 17,
    /// [`HoldsPiece`](dkc_counters::archive::HoldsPiece), before the pages. Only from format level 12 on.
    Holds = 18,
    /// [`PageImage`](dkc_counters::archive::PageImage), in the place of a page. Only from format level 7 on.
    PageImage = 20,
    /// [`RefinementPiece`](dkc_counters::archive::RefinementPiece), before the pages. Only from format level 13 on.
    Refinement = 105,
    /// A [`HoldsPiece`](dkc_counters::archive::HoldsPiece) that repeats the doubted holds of its table. Only from format level
    /// 13 on.
    DoubtedHolds = 106,
    /// [`HeldKeysPiece`](dkc_counters::archive::HeldKeysPiece), after the holds. Only from format level 13 on.
    HeldKeys = 125,
    /// [`RestoresPiece`](dkc_counters::archive::RestoresPiece). Only from format level 13 on.
    Restores = 140,
    /// [`MeteredTablePiece`](dkc_counters::archive::MeteredTablePiece), in the place of a table. Only from format level 13 on.
    MeteredTable = 160,
    /// [`SeenLimitsPiece`](dkc_counters::archive::SeenLimitsPiece), after the verdicts. Only from format level 13 on.
    SeenLimits = 161,
    /// [`TablePiece`](dkc_counters::archive::TablePiece), in the place of a table whose namespace lives in one shard. Only
    /// from format level 14 on.
    OneShardTable = 162,
}

impl EnvelopeKind {
    fn from_u8(number: u8) -> Option<EnvelopeKind> {
        [
            EnvelopeKind::CheckpointHeader,
            EnvelopeKind::DedupTable,
            EnvelopeKind::Page,
            EnvelopeKind::PageImage,
            EnvelopeKind::SessionRegistry,
            EnvelopeKind::CheckpointFooter,
            EnvelopeKind::Ended,
            EnvelopeKind::Inputs,
            EnvelopeKind::Cluster,
            EnvelopeKind::Restores,
            EnvelopeKind::Slice,
            EnvelopeKind::Namespaces,
            EnvelopeKind::Table,
            EnvelopeKind::Checks,
            EnvelopeKind::Dispute,
            EnvelopeKind::DeadlinePage,
            EnvelopeKind::Split,
            EnvelopeKind::EventIds,
            EnvelopeKind::Verdicts,
            EnvelopeKind::EventTimes,
            EnvelopeKind::Holds,
            EnvelopeKind::Refinement,
            EnvelopeKind::DoubtedHolds,
            EnvelopeKind::HeldKeys,
            EnvelopeKind::MeteredTable,
            EnvelopeKind::SeenLimits,
            EnvelopeKind::OneShardTable,
        ]
        .into_iter()
        .find(|kind| *kind as u8 == number)
    }
}

/// The beginning of a file: which checkpoint it holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Preamble {
    /// Cluster, node and store.
    pub store: WalIdentity,
    /// Shard and number.
    pub file: CheckpointFile,
}

impl Preamble {
    /// Encodes it as the first bytes of the file.
    #[must_use]
    pub fn encode(&self) -> [u8; PREAMBLE_BYTES] {
        let mut bytes = [0; PREAMBLE_BYTES];
        bytes[..7].copy_from_slice(&MAGIC);
        bytes[7] = CHECKPOINT_FORMAT;
        bytes[8..24].copy_from_slice(&self.store.cluster.0.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.store.node.0.to_le_bytes());
        bytes[32..36].copy_from_slice(&u32::from(self.store.store.0).to_le_bytes());
        bytes[36..40].copy_from_slice(&self.file.shard.0.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.file.number.0.to_le_bytes());
        let crc = crc32fast::hash(&bytes[..52]);
        bytes[52..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes the first bytes of a file.
    ///
    /// # Errors
    /// Why they are not a preamble.
    pub fn decode(bytes: &[u8; PREAMBLE_BYTES]) -> Result<Preamble, &'static str> {
        if bytes[..7] != MAGIC {
            return Err("the file is not a checkpoint");
        }
        if bytes[7] != CHECKPOINT_FORMAT {
            return Err("the checkpoint has another format version");
        }
        if crc32fast::hash(&bytes[..52]) != u32_at(bytes, 52) {
            return Err("the checksum of the file's preamble does not match");
        }
        let store = u16::try_from(u32_at(bytes, 32)).map_err(|_| "a store number is too large")?;
        Ok(Preamble {
            store: WalIdentity {
                cluster: ClusterId(u128::from(u64_at(bytes, 8)) | u128::from(u64_at(bytes, 16)) << 64),
                node: NodeId(u64_at(bytes, 24)),
                store: StoreId(store),
            },
            file: CheckpointFile { shard: ShardId(u32_at(bytes, 36)), number: CheckpointNumber(u64_at(bytes, 40)) },
        })
    }
}

/// A position in a file: which file, the number of the next envelope, and the digest of the envelopes before it.
#[derive(Clone, Copy, Debug)]
pub struct EnvelopeCursor {
    file: u32,
    number: u32,
    digest: u64,
}

/// An envelope's header. Only the length may be used before [`EnvelopeCursor::open`] has verified the checksum.
#[derive(Clone, Copy, Debug)]
pub struct EnvelopeHeader {
    header: [u8; ENVELOPE_HEADER_BYTES],
    /// Bytes that follow the header.
    pub bytes: usize,
}

impl EnvelopeCursor {
    /// Appends the envelope of a page. A page without deadlines has the format that all releases read.
    pub fn seal_page(&mut self, piece: &DeadlinePagePiece, file: &mut Vec<u8>) {
        if piece.deadlines.is_empty() {
            self.seal(EnvelopeKind::Page, &piece.page, file);
        } else {
            self.seal(EnvelopeKind::DeadlinePage, piece, file);
        }
    }

    /// Before the first envelope.
    #[must_use]
    pub fn first(preamble: &[u8; PREAMBLE_BYTES]) -> EnvelopeCursor {
        // The preamble's own checksum field. A checksum over the preamble including that field would be the same for
        // every file.
        EnvelopeCursor { file: u32_at(preamble, PREAMBLE_BYTES - 4), number: 0, digest: 0 }
    }

    /// The position after this many lost envelopes. Its digest has no meaning.
    #[must_use]
    pub(super) fn skipping(self, envelopes: u32) -> EnvelopeCursor {
        EnvelopeCursor { number: self.number.saturating_add(envelopes), ..self }
    }

    /// The digest of the envelopes before.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// Appends the next envelope to `file`, with this content.
    pub fn seal(&mut self, kind: EnvelopeKind, content: &impl EnvelopeContent, file: &mut Vec<u8>) {
        let archive = content.archive();
        assert!(archive.len() <= ARCHIVE_BYTES_MAX, "what is archived is cut into pieces of bounded size");

        let start = file.len();
        file.resize(start + ENVELOPE_HEADER_BYTES, 0);
        // The keys of an image are compressed already. LZ4 would take most of the time, and save little.
        let how = if kind != EnvelopeKind::PageImage && append_compressed(&archive, file) { LZ4 } else { STORED };
        if how == STORED {
            file.extend_from_slice(&archive);
        }

        let (header, stored) = file[start..].split_at_mut(ENVELOPE_HEADER_BYTES);
        header[4] = kind as u8;
        header[5] = how;
        header[8..12].copy_from_slice(&(stored.len() as u32).to_le_bytes());
        header[12..16].copy_from_slice(&(archive.len() as u32).to_le_bytes());
        let crc = self.crc_of(&header[4..], stored);
        header[..4].copy_from_slice(&crc.to_le_bytes());
        self.pass(crc);
    }

    /// Verifies the next envelope, and decompresses its archive into `archive`.
    ///
    /// # Errors
    /// Why it is not the next envelope of this file.
    pub fn open(
        &mut self,
        stored: &EnvelopeHeader,
        content: &[u8],
        archive: &mut AlignedVec<16>,
    ) -> Result<EnvelopeKind, &'static str> {
        let header = &stored.header;
        let crc = self.crc_of(&header[4..], content);
        if crc != u32_at(header, 0) {
            return Err("an envelope's checksum does not match");
        }

        let kind = EnvelopeKind::from_u8(header[4]).ok_or("an envelope is of an unknown kind")?;
        let bytes = u32_at(header, 12) as usize;
        if bytes > ARCHIVE_BYTES_MAX || header[6..8] != [0; 2] {
            return Err("an envelope's header is invalid");
        }

        archive.clear();
        match header[5] {
            STORED if content.len() == bytes => archive.extend_from_slice(content),
            LZ4 => {
                archive.resize(bytes, 0);
                let unpacked = lz4_flex::block::decompress_into(content, archive);
                if unpacked.map_err(|_| "an envelope cannot be decompressed")? != bytes {
                    return Err("an envelope decompresses to another length");
                }
            }
            _ => return Err("an envelope has an unknown compression"),
        }

        self.pass(crc);
        Ok(kind)
    }

    /// The seed is the preamble's checksum, and not that of the envelope before: a CRC that is continued over bytes
    /// which end in their own CRC is a constant, and would tell nothing.
    fn crc_of(&self, header: &[u8], content: &[u8]) -> u32 {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.file);
        hasher.update(&self.number.to_le_bytes());
        hasher.update(header);
        hasher.update(content);
        hasher.finalize()
    }

    /// Moves on to the next envelope, after one with this checksum.
    fn pass(&mut self, crc: u32) {
        self.number += 1;
        self.digest = mix(self.digest ^ u64::from(crc));
    }
}

/// Appends an archive in LZ4, if that makes it smaller. Returns whether it did.
fn append_compressed(archive: &[u8], file: &mut Vec<u8>) -> bool {
    let start = file.len();
    file.resize(start + lz4_flex::block::get_maximum_output_size(archive.len()), 0);
    let bytes = lz4_flex::block::compress_into(archive, &mut file[start..]).expect("there is room for the worst case");
    let is_smaller = bytes < archive.len();
    file.truncate(if is_smaller { start + bytes } else { start });
    is_smaller
}

impl EnvelopeHeader {
    /// Whether the fields fit together, so that computing a checksum is worth it.
    pub(super) fn is_plausible(&self) -> bool {
        matches!(self.header[5..8], [STORED | LZ4, 0, 0])
            && self.bytes > 0
            && (self.bytes..=ARCHIVE_BYTES_MAX).contains(&(u32_at(&self.header, 12) as usize))
            && EnvelopeKind::from_u8(self.header[4]).is_some()
    }

    /// Decodes a header.
    ///
    /// # Errors
    /// It claims to store more than an envelope may hold.
    pub fn decode(header: [u8; ENVELOPE_HEADER_BYTES]) -> Result<EnvelopeHeader, &'static str> {
        let bytes = u32_at(&header, 8) as usize;
        if bytes > ARCHIVE_BYTES_MAX {
            Err("an envelope is longer than the maximum")
        } else {
            Ok(EnvelopeHeader { header, bytes })
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::store::checkpoint::envelope::*;
    use dkc_counters::archive::CheckpointFooter;

    fn preamble() -> Preamble {
        Preamble {
            store: WalIdentity { cluster: ClusterId(u128::MAX - 4), node: NodeId(5), store: StoreId(6) },
            file: CheckpointFile { shard: ShardId(7), number: CheckpointNumber(8) },
        }
    }

    fn opened(
        position: &mut EnvelopeCursor,
        envelope: &[u8],
    ) -> Result<(EnvelopeKind, CheckpointFooter), &'static str> {
        let (header, content) = envelope.split_first_chunk().ok_or("too short")?;
        let stored = EnvelopeHeader::decode(*header)?;
        let mut archive = AlignedVec::new();
        let kind = position.open(&stored, content.get(..stored.bytes).ok_or("too short")?, &mut archive)?;
        Ok((kind, CheckpointFooter::restore(&archive)?))
    }

    #[test]
    fn preambles_round_trip_and_flipped_ones_are_refused() {
        let bytes = preamble().encode();
        assert_eq!(Preamble::decode(&bytes), Ok(preamble()));
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(Preamble::decode(&flipped).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn an_envelope_is_valid_only_at_its_own_position_in_its_own_file() {
        let start = EnvelopeCursor::first(&preamble().encode());
        let mut writing = start;
        let (mut first, mut second) = (Vec::new(), Vec::new());
        let foot = CheckpointFooter { keys: 5, ..CheckpointFooter::default() };
        writing.seal(EnvelopeKind::CheckpointFooter, &foot, &mut first);
        writing.seal(EnvelopeKind::CheckpointFooter, &foot, &mut second);
        assert_ne!(first, second);
        let mut reading = start;
        assert_eq!(opened(&mut reading, &first), Ok((EnvelopeKind::CheckpointFooter, foot.clone())));
        assert_eq!(opened(&mut reading, &second), Ok((EnvelopeKind::CheckpointFooter, foot)));
        assert_eq!(reading.digest(), writing.digest());
        assert!(opened(&mut start.clone(), &second).is_err(), "another place");
        let other = Preamble { file: CheckpointFile { number: CheckpointNumber(9), ..preamble().file }, ..preamble() };
        assert!(opened(&mut EnvelopeCursor::first(&other.encode()), &first).is_err(), "another file");
    }

    #[test]
    fn every_flipped_bit_and_every_cut_is_noticed() {
        let start = EnvelopeCursor::first(&preamble().encode());
        let mut envelope = Vec::new();
        start.clone().seal(
            EnvelopeKind::CheckpointFooter,
            &CheckpointFooter { keys: 5, index: 1 << 40, ..CheckpointFooter::default() },
            &mut envelope,
        );
        for bit in 0..envelope.len() * 8 {
            let mut flipped = envelope.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(opened(&mut start.clone(), &flipped).is_err(), "bit {bit}");
        }
        for len in 0..envelope.len() {
            assert!(opened(&mut start.clone(), &envelope[..len]).is_err(), "cut at {len}");
        }
    }

    /// Lengths in a header are checked before memory is allocated for them.
    #[test]
    fn an_envelope_that_claims_to_be_huge_is_refused() {
        let mut header = [0; ENVELOPE_HEADER_BYTES];
        header[8..12].copy_from_slice(&u32::MAX.to_le_bytes());
        assert!(EnvelopeHeader::decode(header).is_err());
        let start = EnvelopeCursor::first(&preamble().encode());
        header[4] = EnvelopeKind::CheckpointFooter as u8;
        header[5] = LZ4;
        header[8..12].copy_from_slice(&4u32.to_le_bytes());
        header[12..16].copy_from_slice(&u32::MAX.to_le_bytes());
        let crc = start.crc_of(&header[4..], &[0; 4]);
        header[..4].copy_from_slice(&crc.to_le_bytes());
        let mut archive = AlignedVec::new();
        let stored = EnvelopeHeader::decode(header).expect("short");
        assert!(start.clone().open(&stored, &[0; 4], &mut archive).is_err());
        assert_eq!(archive.capacity(), 0);
    }
}
