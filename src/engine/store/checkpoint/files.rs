//! Files of checkpoints: the operations that a store requests while it serves, and the directory as a start reads it.
//!
//! ```text
//!  checkpoint/0000001f-000000000000002a.checkpoint    shard, number
//!  checkpoint/reserve                                 disk space for the next one
//!  checkpoint/ffffffff-000000000000002b.checkpoint    empty; a purge is under way
//! ```
//!
//! The *reserve* is a file whose blocks are allocated and whose content has no meaning. The next checkpoint is written
//! into it, and the checkpoint that is then no longer needed becomes the next reserve. So a checkpoint can be written
//! on a full disk, and the log before it can be freed (rule W6).
//!
//! Segments of the log are not reused after the process that wrote them has died, but files of complete checkpoints
//! are. No late write can reach them, because their fsync came after all writes. Files of incomplete checkpoints are
//! removed, though not during recovery: a record that names such a file may have been in flight when the process died,
//! and still reach the disk. Only once the log has a new header, which fixes its end, is it certain that no such record
//! exists.

use dkc_wal::{AlignedBuffer, CheckpointFile, DiskError, SegmentDir};

/// Name of the file that reserves disk space for the next checkpoint.
pub const RESERVE_FILE_NAME: &str = "reserve";

/// Identifies one operation on checkpoint files, so that its completion can be matched to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileOpId(pub u64);

/// An operation on checkpoint files. At most two are in flight in a store: one for its own checkpoints, and one for
/// those that it receives from other stores or sends there.
#[derive(Debug)]
pub struct FileOp {
    /// Repeated in [`FileDone`].
    pub id: FileOpId,
    /// What to do.
    pub action: FileAction,
}

/// What a [`FileOp`] does.
#[derive(Debug)]
pub enum FileAction {
    /// Give the reserve this size, with allocated blocks. Create it if it does not exist.
    Reserve {
        /// Its size; a multiple of the block.
        bytes: u64,
    },
    /// Like `Reserve`, with a new file that has none of the old content. Without disk space for both, the old file
    /// stays.
    ReplaceReserve {
        /// Its size; a multiple of the block.
        bytes: u64,
    },
    /// Create an empty checkpoint file. An existing file of that name is removed first.
    Create {
        /// The file.
        file: CheckpointFile,
        /// Whether to rename the reserve to this file. If there is no reserve, a new file is created.
        from_reserve: bool,
    },
    /// Write into a file after `Create`. Not yet durable.
    Write {
        /// The file.
        file: CheckpointFile,
        /// Byte offset; a multiple of the block.
        offset: u64,
        /// The bytes to write; their length is a multiple of the block.
        buffer: AlignedBuffer,
    },
    /// Fill the buffer from the file of a complete checkpoint.
    Read {
        /// The file.
        file: CheckpointFile,
        /// Byte offset; a multiple of the block.
        offset: u64,
        /// Receives the bytes; its length is a multiple of the block.
        buffer: AlignedBuffer,
    },
    /// Free the file's disk space after the checkpoint, which it may have from the reserve. Then sync the file, data
    /// and metadata.
    Sync {
        /// The file.
        file: CheckpointFile,
        /// Length of the checkpoint, rounded up to a multiple of the block.
        bytes: u64,
    },
    /// Sync the directory.
    SyncDirectory,
    /// Turn the file of a complete checkpoint that is no longer needed into the reserve, replacing an existing one.
    Retire {
        /// The file.
        file: CheckpointFile,
    },
    /// Remove a file, if it exists.
    Remove {
        /// The file.
        file: CheckpointFile,
    },
}

/// The completion of a [`FileOp`].
#[derive(Debug)]
pub struct FileDone {
    /// The operation.
    pub id: FileOpId,
    /// Its result. `Ok` means that all of its work was done.
    pub result: Result<(), DiskError>,
    /// The buffer of a write or read, returned for reuse.
    pub buffer: Option<AlignedBuffer>,
}

/// Progress of a store that is being opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenProgress {
    /// It is reading a checkpoint.
    Loading {
        /// The file.
        file: CheckpointFile,
        /// Bytes read so far.
        done: u64,
        /// Length of the checkpoint.
        bytes: u64,
    },
    /// It is replaying the log.
    Replaying {
        /// Records read so far.
        records: u64,
    },
}

/// The directory of a store's checkpoints. Calls block, so they are only made before the store serves.
pub trait CheckpointDir {
    /// All checkpoint files. Files with other names are left out.
    fn list(&mut self) -> Result<Vec<CheckpointFile>, DiskError>;

    /// Fills `into` with a file's bytes from `offset` on, bypassing the page cache. Offset and length are multiples of
    /// the block.
    ///
    /// # Errors
    /// The bytes cannot be read, or the file ends before them.
    fn read(&mut self, file: CheckpointFile, offset: u64, into: &mut AlignedBuffer) -> Result<(), DiskError>;
}

/// All durable data of a store.
pub trait StoreDir {
    /// Its log.
    fn log(&mut self) -> &mut dyn SegmentDir;

    /// Its checkpoints.
    fn checkpoints(&mut self) -> &mut dyn CheckpointDir;
}
