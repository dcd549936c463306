//! The header of a segment: what a reader must know before it can check the rest.
//!
//! It is the payload of the one `SegmentStart` record in the segment's first write:
//!
//! ```text
//!   0  u32   format version            4  u32  number of groups
//!   8  u128  cluster                  24  u64  node
//!  32  u64   segment bytes            40  u64  bytes of a write, at most
//!  48  u64   previous segment's epoch 56  u64  where in it the log ended
//!  64  u32   chain there              68  u32  reuse distance; zero below format level 11
//!  72  u64   oldest epoch needed      80  u64  LSN at the start of this segment
//!  88  groups, 184 bytes each, ascending by shard:
//!        u32 shard, u32 zero, u64 replica, u64 flags (1 removed, 2 split), u64 term, u64 vote, u64 commit,
//!        u64 first index still in the log, u64 last index, u64 its term,
//!        the usable checkpoints, 2 × 56: u64 number, index and term of A, index and term of B, bytes, digest
//! ```
//!
//! A is the last entry that was applied when the checkpoint began, B when its last page was taken
//! (`CheckpointRef::from`, `to`).
//!
//! The header fixes the end of the segment before: bytes past that end are never read again, even if a late write puts
//! them there (rule W2). It repeats every group's state, so that older segments can be recycled without losing a vote
//! or a checkpoint (rule W4).

use super::record::{u32_at, u64_at};
use crate::CheckpointPair;
use dkc_types::ids::{ClusterId, EntryId, Index, Lsn, NodeId, ReplicaId, SegmentEpoch, ShardId, Term};

/// Version of the log's layout. Later versions must read it, or migrate it.
pub const WAL_FORMAT: u32 = 4;

const FIXED_BYTES: usize = 88;
const FLAG_ENDED: u64 = 1;
const FLAG_SPLIT: u64 = 2;
const GROUP_NUMBERS: usize = 9;
const GROUP_BYTES: usize = GROUP_NUMBERS * 8 + CheckpointPair::BYTES;

/// A group's state at one position of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupState {
    /// The last replica that was added here; 0 if none was since the store was formatted. The store may have been
    /// formatted with one.
    pub replica: ReplicaId,
    /// That replica, or the one that the store was formatted with, was removed: the store has no replica of this shard.
    pub has_ended: bool,
    /// The replica was split. Until it has also ended, its log and checkpoints are kept for its children.
    pub is_split: bool,
    /// Current term.
    pub term: Term,
    /// Replica voted for in it; 0 is nobody.
    pub vote: ReplicaId,
    /// Highest commit index written.
    pub commit: Index,
    /// First index that is still in the log.
    pub first_index: Index,
    /// Last index in the log. If the log is empty, the index before the first one.
    pub last_index: Index,
    /// Its term.
    pub last_term: Term,
    /// The checkpoints that recovery can start from.
    pub kept: CheckpointPair,
}

impl GroupState {
    /// This state if it belongs to `replica`; an empty one if it belongs to an earlier replica of the shard.
    #[must_use]
    pub fn of(self, replica: ReplicaId) -> GroupState {
        if self.replica == replica { self } else { GroupState::default() }
    }

    /// The split entry, if the replica was split. The log remembers it for ever.
    #[must_use]
    pub fn split_entry(&self) -> Option<EntryId> {
        self.is_split.then_some(EntryId { index: self.last_index, term: self.last_term })
    }

    /// Entries up to this index are no longer needed.
    #[must_use]
    pub fn released(&self) -> Index {
        Index(self.first_index.0.saturating_sub(1))
    }
}

/// Where a segment's log ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SegmentEnd {
    /// The segment's epoch; 0 before the first.
    pub epoch: SegmentEpoch,
    /// Byte offset just past its last write.
    pub offset: u64,
    /// Checksum of its last record.
    pub chain: u32,
}

/// A segment's header.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SegmentHeader {
    /// Cluster the log belongs to.
    pub cluster: ClusterId,
    /// Node the log belongs to.
    pub node: NodeId,
    /// Bytes of the file.
    pub segment_bytes: u64,
    /// Bytes of one write, at most. A torn write extends no further than this.
    pub write_bytes_max: u64,
    /// Where the log ended before this segment.
    pub previous: SegmentEnd,
    /// This segment's epoch minus that of the file's previous use, whose sectors may remain in unused space. 0 if the
    /// whole file was zeroed.
    pub reuse_distance: u32,
    /// Segments below this epoch are no longer needed.
    pub oldest: SegmentEpoch,
    /// Position of the stream at this segment's start.
    pub start: Lsn,
    /// State of every group that has ever written a record.
    pub groups: Vec<(ShardId, GroupState)>,
}

impl SegmentHeader {
    /// Bytes of the payload for this many groups.
    #[must_use]
    pub fn payload_bytes(groups: usize) -> usize {
        FIXED_BYTES + groups * GROUP_BYTES
    }

    /// The segment whose stale sectors remain in the file, if this is the header of the segment `epoch`.
    #[must_use]
    pub fn previous_use(&self, epoch: SegmentEpoch) -> Option<SegmentEpoch> {
        epoch.0.checked_sub(self.reuse_distance.into()).map(SegmentEpoch).filter(|previous| *previous < epoch)
    }

    /// The payload, in the layout at the top of this file.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(Self::payload_bytes(self.groups.len()));
        bytes.extend_from_slice(&WAL_FORMAT.to_le_bytes());
        bytes.extend_from_slice(&(self.groups.len() as u32).to_le_bytes());
        bytes.extend_from_slice(&self.cluster.0.to_le_bytes());
        for number in [
            self.node.0,
            self.segment_bytes,
            self.write_bytes_max,
            self.previous.epoch.0,
            self.previous.offset,
            u64::from(self.previous.chain) | u64::from(self.reuse_distance) << 32,
            self.oldest.0,
            self.start.0,
        ] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }

        for (shard, group) in &self.groups {
            let numbers: [u64; GROUP_NUMBERS] = [
                u64::from(shard.0),
                group.replica.0,
                (u64::from(group.has_ended) * FLAG_ENDED) | (u64::from(group.is_split) * FLAG_SPLIT),
                group.term.0,
                group.vote.0,
                group.commit.0,
                group.first_index.0,
                group.last_index.0,
                group.last_term.0,
            ];
            for number in numbers {
                bytes.extend_from_slice(&number.to_le_bytes());
            }
            group.kept.encode(&mut bytes);
        }
        bytes
    }

    /// Decodes a payload.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn decode(bytes: &[u8]) -> Result<SegmentHeader, &'static str> {
        if bytes.len() < 4 || u32_at(bytes, 0) != WAL_FORMAT {
            return Err("the segment has another format version");
        }
        if bytes.len() < FIXED_BYTES || bytes.len() != Self::payload_bytes(u32_at(bytes, 4) as usize) {
            return Err("the segment header has the wrong length");
        }

        // The length is right, so no read below is out of bounds.
        let number = |at| u64_at(bytes, at);
        let groups = bytes[FIXED_BYTES..]
            .as_chunks::<GROUP_BYTES>()
            .0
            .iter()
            .map(|group| {
                let number = |place: usize| u64_at(group, place * 8);
                let shard =
                    u32::try_from(number(0)).map_err(|_| "a shard number of the segment header is too large")?;
                let state = GroupState {
                    replica: ReplicaId(number(1)),
                    has_ended: number(2) & FLAG_ENDED != 0,
                    is_split: number(2) & FLAG_SPLIT != 0,
                    term: Term(number(3)),
                    vote: ReplicaId(number(4)),
                    commit: Index(number(5)),
                    first_index: Index(number(6)),
                    last_index: Index(number(7)),
                    last_term: Term(number(8)),
                    kept: CheckpointPair::decode(&group[GROUP_NUMBERS * 8..])?,
                };
                Ok((ShardId(shard), state))
            })
            .collect::<Result<Vec<_>, &'static str>>()?;
        if !groups.is_sorted_by(|a, b| a.0 < b.0) {
            return Err("the groups of the segment header are not in ascending order");
        }

        Ok(SegmentHeader {
            cluster: ClusterId(u128::from(number(8)) | (u128::from(number(16)) << 64)),
            node: NodeId(number(24)),
            segment_bytes: number(32),
            write_bytes_max: number(40),
            previous: SegmentEnd { epoch: SegmentEpoch(number(48)), offset: number(56), chain: u32_at(bytes, 64) },
            reuse_distance: u32_at(bytes, 68),
            oldest: SegmentEpoch(number(72)),
            start: Lsn(number(80)),
            groups,
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::segment::*;

    #[test]
    fn headers_round_trip_and_refuse_other_lengths_and_versions() {
        let header = SegmentHeader {
            cluster: ClusterId(u128::MAX - 5),
            node: NodeId(7),
            segment_bytes: 1 << 26,
            write_bytes_max: 1 << 21,
            previous: SegmentEnd { epoch: SegmentEpoch(3), offset: 8_192, chain: 0xdead_beef },
            reuse_distance: 3,
            oldest: SegmentEpoch(2),
            start: Lsn(99),
            groups: (0..3)
                .map(|n| (ShardId(n), GroupState { term: Term(n.into()), last_index: Index(4), ..Default::default() }))
                .collect(),
        };
        let bytes = header.encode();
        assert_eq!(bytes[64..72], [0xef, 0xbe, 0xad, 0xde, 3, 0, 0, 0]);
        assert_eq!(SegmentHeader::decode(&bytes), Ok(header.clone()));
        for len in 0..bytes.len() {
            assert!(SegmentHeader::decode(&bytes[..len]).is_err());
        }
        let mut newer = bytes.clone();
        newer[0] += 1;
        assert!(SegmentHeader::decode(&newer).is_err());
        let mut unsorted = header;
        unsorted.groups.swap(0, 1);
        assert!(SegmentHeader::decode(&unsorted.encode()).is_err());
    }
}
