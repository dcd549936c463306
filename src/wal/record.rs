//! Records: what the log holds, and how each is laid out and checked.
//!
//! ```text
//!  0  u32  crc32 of everything below, see `seal`
//!  4  u32  payload bytes
//!  8  u64  LSN: position of the stream just past this record
//! 16  u64  term
//! 24  u64  index          (of an entry, of a split entry, or of the last one that a truncation keeps; otherwise 0)
//! 32  u64  commit index of the shard when the record was written
//! 40  u32  shard          (records of the log itself: 0)
//! 44  u8   kind, 3 zero bytes
//! 48  payload
//! ```
//!
//! The checksum starts from the checksum of the record before (the *chain*). It covers the store, the segment's epoch
//! and every byte of the record except the checksum itself. So a record does not pass as the next one if it is torn, or
//! belongs to another store, to an earlier use of a recycled file, or to another position of the stream.

use std::rc::Rc;

use crate::CheckpointPair;
use dkc_types::ids::{EntryId, Index, Lsn, ReplicaId, SegmentEpoch, ShardId, StoreId, Term};

/// Bytes before a record's payload.
pub const RECORD_HEADER_BYTES: usize = 48;
/// The payload of [`Record::Split`]: u64 replica, u32 lower child, u32 upper child.
pub(super) const SPLIT_PAYLOAD_BYTES: usize = 16;

/// The kind of a record. The numbers are on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum RecordKind {
    /// First record of every write: how long the write is.
    WriteStart = 1,
    /// Second record of a segment's first write, alone with it: the segment's header.
    SegmentStart = 2,
    /// A shard's term and vote.
    HardState = 3,
    /// An entry of a shard's Raft log.
    Entry = 4,
    /// Which checkpoints recovery can start a shard from.
    Checkpoint = 5,
    /// Removes the uncommitted end of a shard's log.
    Truncate = 6,
    /// A checkpoint received from another replica replaces a shard's log.
    ReceivedCheckpoint = 7,
    /// A replica was added to this store, with an empty state.
    ReplicaAdded = 8,
    /// A replica was removed from its group.
    ReplicaRemoved = 9,
    /// A replica was divided into those of two child shards.
    Split = 10,
}

impl RecordKind {
    fn from_u8(number: u8) -> Option<RecordKind> {
        Some(match number {
            1 => RecordKind::WriteStart,
            2 => RecordKind::SegmentStart,
            3 => RecordKind::HardState,
            4 => RecordKind::Entry,
            5 => RecordKind::Checkpoint,
            6 => RecordKind::Truncate,
            7 => RecordKind::ReceivedCheckpoint,
            8 => RecordKind::ReplicaAdded,
            9 => RecordKind::ReplicaRemoved,
            10 => RecordKind::Split,
            _ => return None,
        })
    }
}

/// What a store appends to its log for a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// Term and vote, always together: a crash must not separate them (rule A1).
    HardState {
        /// The shard.
        shard: ShardId,
        /// Current term.
        term: Term,
        /// Replica voted for in this term; 0 is nobody.
        vote: ReplicaId,
        /// Commit index known when this was written.
        commit: Index,
    },
    /// One entry of a shard's log.
    Entry {
        /// The shard.
        shard: ShardId,
        /// Term it was proposed in.
        term: Term,
        /// Its index.
        index: Index,
        /// Commit index known when this was written; always below `index`.
        commit: Index,
        /// The command, encoded (`store::command`).
        payload: Rc<Vec<u8>>,
    },
    /// From here on, recovery can start the shard from these checkpoints. All entries that they contain are before this
    /// record (rule C4).
    Checkpoint {
        /// The shard.
        shard: ShardId,
        /// The checkpoints.
        kept: CheckpointPair,
    },
    /// The shard's log ends here: later entries were not committed and are removed. No other record removes entries
    /// from the end.
    Truncate {
        /// The shard.
        shard: ShardId,
        /// The last entry that is kept.
        last: EntryId,
    },
    /// A checkpoint that another replica made replaces the shard's log (Raft calls this InstallSnapshot). Entries
    /// before this record no longer count, and the next entry is the one after the checkpoint's `from`.
    ReceivedCheckpoint {
        /// The shard.
        shard: ShardId,
        /// The received checkpoint as the newest one, without an older one.
        kept: CheckpointPair,
    },
    /// A new replica of the shard starts here, with an empty state. Earlier records of the shard belong to earlier
    /// replicas and are ignored.
    ReplicaAdded {
        /// The shard.
        shard: ShardId,
        /// The replica; its id is higher than that of any replica before it.
        replica: ReplicaId,
    },
    /// The shard's replica was removed from its group for good. A replica with this id or a lower one must never start
    /// here again (rule R1).
    ReplicaRemoved {
        /// The shard.
        shard: ShardId,
        /// The replica.
        replica: ReplicaId,
    },
    /// The shard's log ends with a split entry, and a replica of each child begins with its part of the state. All
    /// entries before the split entry are committed, and precede this record. The split entry itself may be missing, or
    /// other entries may have its index. A later `ReplicaRemoved` frees the shard's log and checkpoints.
    Split {
        /// The parent shard.
        shard: ShardId,
        /// Its replica. Those of the children have the same id.
        replica: ReplicaId,
        /// The split entry. The logs of the children continue after it.
        entry: EntryId,
        /// The children, the one with the lower hashes first.
        children: [ShardId; 2],
    },
}

impl Record {
    /// The shard that the record is about.
    #[must_use]
    pub fn shard(&self) -> ShardId {
        match *self {
            Record::HardState { shard, .. }
            | Record::Entry { shard, .. }
            | Record::Checkpoint { shard, .. }
            | Record::Truncate { shard, .. }
            | Record::ReceivedCheckpoint { shard, .. }
            | Record::ReplicaAdded { shard, .. }
            | Record::ReplicaRemoved { shard, .. }
            | Record::Split { shard, .. } => shard,
        }
    }

    /// Bytes this record takes in the stream.
    #[must_use]
    pub fn stream_bytes(&self) -> usize {
        RECORD_HEADER_BYTES
            + match self {
                Record::HardState { .. } | Record::ReplicaAdded { .. } | Record::ReplicaRemoved { .. } => 8,
                Record::Entry { payload, .. } => payload.len(),
                Record::Checkpoint { .. } | Record::ReceivedCheckpoint { .. } => CheckpointPair::BYTES,
                Record::Truncate { .. } => 0,
                Record::Split { .. } => SPLIT_PAYLOAD_BYTES,
            }
    }
}

/// A record's header in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordHeader {
    /// What the record is.
    pub kind: RecordKind,
    /// The shard that it is about.
    pub shard: ShardId,
    /// Term; see the layout at the top.
    pub term: Term,
    /// Index; see the layout at the top.
    pub index: Index,
    /// Commit index; see the layout at the top.
    pub commit: Index,
    /// Position just past the record.
    pub lsn: Lsn,
}

/// What a record's checksum depends on besides the record's own bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chain {
    /// The store the log belongs to.
    pub store: StoreId,
    /// The segment the record is in.
    pub epoch: SegmentEpoch,
    /// Checksum of the previous record.
    pub crc: u32,
}

impl Chain {
    /// The checksum of the next record, from its header without the checksum, and its payload.
    pub(super) fn crc_of(self, header_tail: &[u8], payload: &[u8]) -> u32 {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.crc);
        let mut head = [0; 10 + RECORD_HEADER_BYTES - 4];
        head[..2].copy_from_slice(&self.store.0.to_le_bytes());
        head[2..10].copy_from_slice(&self.epoch.0.to_le_bytes());
        head[10..].copy_from_slice(header_tail);
        hasher.update(&head);
        hasher.update(payload);
        hasher.finalize()
    }

    /// Appends one record with its checksum to `stream`, and advances the chain.
    pub fn seal(&mut self, stream: &mut Vec<u8>, header: &RecordHeader, payload: &[u8]) {
        let mut bytes = [0; RECORD_HEADER_BYTES];
        bytes[4..8].copy_from_slice(&(payload.len() as u32).to_le_bytes());
        bytes[8..16].copy_from_slice(&header.lsn.0.to_le_bytes());
        bytes[16..24].copy_from_slice(&header.term.0.to_le_bytes());
        bytes[24..32].copy_from_slice(&header.index.0.to_le_bytes());
        bytes[32..40].copy_from_slice(&header.commit.0.to_le_bytes());
        bytes[40..44].copy_from_slice(&header.shard.0.to_le_bytes());
        bytes[44] = header.kind as u8;

        self.crc = self.crc_of(&bytes[4..], payload);
        bytes[..4].copy_from_slice(&self.crc.to_le_bytes());
        stream.extend_from_slice(&bytes);
        stream.extend_from_slice(payload);
    }

    /// Reads the record at the start of `stream` and advances the chain. Returns the header, the payload and the bytes
    /// that follow.
    ///
    /// # Errors
    /// Why the bytes are not the next record; the chain has then not advanced.
    pub fn open<'a>(&mut self, stream: &'a [u8]) -> Result<(RecordHeader, &'a [u8], &'a [u8]), &'static str> {
        let Some((bytes, rest)) = stream.split_first_chunk::<RECORD_HEADER_BYTES>() else {
            return Err("a record's header is incomplete");
        };
        let payload_bytes = u32_at(bytes, 4) as usize;
        if payload_bytes > rest.len() {
            return Err("a record is longer than its write");
        }
        let (payload, rest) = rest.split_at(payload_bytes);

        // The checksum is checked first, so that damage is not reported as a record of a newer version.
        let crc = self.crc_of(&bytes[4..], payload);
        if crc != u32_at(bytes, 0) {
            return Err("a record's checksum does not match");
        }
        let Some(kind) = RecordKind::from_u8(bytes[44]) else {
            return Err("a record is of an unknown kind; it was written by a newer version");
        };
        if bytes[45..48] != [0; 3] {
            return Err("a record's reserved bytes are not zero");
        }

        self.crc = crc;
        let header = RecordHeader {
            kind,
            shard: ShardId(u32_at(bytes, 40)),
            term: Term(u64_at(bytes, 16)),
            index: Index(u64_at(bytes, 24)),
            commit: Index(u64_at(bytes, 32)),
            lsn: Lsn(u64_at(bytes, 8)),
        };
        Ok((header, payload, rest))
    }
}

/// Reads a little-endian u32. `at + 4` must be within `bytes`.
pub fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("a slice of four bytes"))
}

/// Reads a little-endian u64. `at + 8` must be within `bytes`.
pub fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("a slice of eight bytes"))
}

#[cfg(test)]
mod tests {
    use crate::record::*;

    const CHAIN: Chain = Chain { store: StoreId(3), epoch: SegmentEpoch(9), crc: 77 };
    const HEADER: RecordHeader = RecordHeader {
        kind: RecordKind::Entry,
        shard: ShardId(5),
        term: Term(2),
        index: Index(10),
        commit: Index(9),
        lsn: Lsn(1_000),
    };

    fn sealed() -> Vec<u8> {
        let mut stream = Vec::new();
        CHAIN.clone().seal(&mut stream, &HEADER, b"payload");
        stream
    }

    #[test]
    fn a_sealed_record_round_trips() {
        let mut stream = sealed();
        stream.extend_from_slice(b"rest");
        let (mut sealing, mut opening) = (CHAIN, CHAIN);
        let (header, payload, rest) = opening.open(&stream).unwrap();
        assert_eq!((header, payload, rest), (HEADER, &b"payload"[..], &b"rest"[..]));
        sealing.seal(&mut Vec::new(), &HEADER, b"payload");
        assert_eq!(sealing, opening);
    }

    #[test]
    fn every_flipped_bit_and_every_cut_is_noticed() {
        let stream = sealed();
        for bit in 0..stream.len() * 8 {
            let mut flipped = stream.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(CHAIN.clone().open(&flipped).is_err(), "bit {bit}");
        }
        for len in 0..stream.len() {
            assert!(CHAIN.clone().open(&stream[..len]).is_err(), "cut at {len}");
        }
    }

    #[test]
    fn a_record_from_another_store_segment_or_position_is_refused() {
        let stream = sealed();
        assert!(Chain { store: StoreId(4), ..CHAIN }.open(&stream).is_err(), "another store");
        assert!(Chain { epoch: SegmentEpoch(8), ..CHAIN }.open(&stream).is_err(), "another life of the file");
        assert!(Chain { crc: 78, ..CHAIN }.open(&stream).is_err(), "another predecessor");
    }
}
