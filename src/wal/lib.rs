//! The write-ahead log of a store: one append-only stream, shared by all its shards. It decides which bytes go where;
//! the runtime does the I/O.
//!
//! This crate may not do I/O, read a clock, or know what the payload of an entry means.
//!
//! ```text
//! stream      records, each at an LSN, chained by checksums                      record
//! writes      group commit: all that is pending in one write, with one fsync     writer
//! sectors     512 bytes on disk, each with a stamp that is valid at its offset   sector
//! segments    files of fixed size, allocated and synced before use, each with    segment
//!             a header that fixes the end of the one before
//! recycling   freed files become new segments, mostly without zero-filling       writer/recycler
//! recovery    what is read back after a crash: a table of cases                  recovery
//! merging     at a start: almost empty segments of dead processes become one     writer/merge
//! tolerant    what is left of a damaged log, for salvage                         tolerant
//! scrubbing   checking the segments of a running log, and leaving damage behind  scrub, writer/abandon
//! inspection  reading a log without its store, for tools                         inspection
//! ```
//!
//! What the log promises its store: when [`Wal::durable`] has passed a record's LSN, that record and all before it are
//! found again after any crash. If the bytes on disk cannot prove that, recovery refuses the log and names the reason;
//! it never guesses.
//!
//! Why each start opens a new segment: a write that was in flight when the process died may still reach the disk. The
//! new segment's header fixes where the old one ends, so late bytes are never read.
//!
//! Why durability is a position and never (index, term): a position only grows, so a late completion can never be
//! mistaken for the completion of something else.

mod checkpoint_refs;
mod disk_op;
#[cfg(test)]
#[path = "../../tests/environment.rs"]
mod environment;
pub mod inspection;
pub mod record;
pub mod recovery;
mod removal;
pub mod scrub;
pub mod sector;
pub mod segment;
mod segment_dir;
pub mod tolerant;
mod writer;

#[cfg(any(test, feature = "sim"))]
pub mod busy_log;
#[cfg(any(test, feature = "sim"))]
pub mod memory_dir;

#[cfg(test)]
mod fixtures;
#[cfg(test)]
mod merge_tests;
#[cfg(test)]
mod recovery_tests;
#[cfg(test)]
mod reuse_tests;
#[cfg(test)]
mod writer_tests;

pub use checkpoint_refs::{CheckpointFile, CheckpointPair, CheckpointRef};
pub use disk_op::{
    AlignedBuffer, DiskAction, DiskDone, DiskError, DiskOp, DiskOpId, Recycled, parse_segment_file_name,
    segment_file_name, unfinished_file_name,
};
pub use record::Record;
pub use recovery::{LogSummary, RecordPosition, Recovered, RecoveryError, recover};
pub use removal::Removal;
pub use segment::{GroupState, WAL_FORMAT};
pub use segment_dir::{FileInfo, SegmentDir};
pub use writer::{LastEntry, UsedSegment, Wal};

use dkc_mutant::mutant;
use dkc_types::ids::{ClusterId, NodeId, StoreId};
use dkc_types::limits::{WAL_BLOCK_BYTES, WAL_WRITE_BYTES_MAX};

/// Which store a log belongs to. Every record is bound to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalIdentity {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
    /// The store.
    pub store: StoreId,
}

/// Sizes of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalConfig {
    /// Bytes of a segment file; a multiple of the block.
    pub segment_bytes: u64,
    /// Bytes of one write, at most; a multiple of the block, at most an eighth of a segment.
    pub write_bytes_max: usize,
    /// Also keeps the segments that nothing needs any more.
    pub keeps_all: bool,
}

impl WalConfig {
    /// The sizes that a server uses with segments of `segment_bytes`.
    #[must_use]
    pub fn with_segments_of(segment_bytes: u64) -> WalConfig {
        WalConfig { segment_bytes, write_bytes_max: WAL_WRITE_BYTES_MAX, keeps_all: false }
    }

    /// The bytes at the start of a spare segment that are always zeroed: the largest header, and the block after it,
    /// which shows that no write has followed. The header's size is not known yet when a segment is prepared.
    fn head_bytes(self) -> u64 {
        (self.write_bytes_max + if mutant!("head-too-short") { 0 } else { WAL_BLOCK_BYTES }) as u64
    }

    fn check(self) {
        let block = WAL_BLOCK_BYTES as u64;
        assert!(self.segment_bytes.is_multiple_of(block), "a segment is whole blocks");
        assert!(self.write_bytes_max.is_multiple_of(WAL_BLOCK_BYTES), "a write is whole blocks");
        assert!(8 * self.write_bytes_max as u64 <= self.segment_bytes, "a segment holds at least eight writes");
    }
}
