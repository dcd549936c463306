//! The directory of a log, as recovery uses it. Calls block, so they are only made before the store serves.

use std::any::Any;

use super::AlignedBuffer;
use crate::DiskError;
use dkc_types::ids::SegmentEpoch;

/// A regular file of the directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileInfo {
    /// Its name.
    pub name: String,
    /// Its length.
    pub bytes: u64,
}

/// A directory of log segments. The runtime implements it for real disks, the simulator for its own.
pub trait SegmentDir {
    /// The regular files, sorted by name.
    ///
    /// # Errors
    /// The directory cannot be read.
    fn list(&mut self) -> Result<Vec<FileInfo>, DiskError>;

    /// Fills `into` with a segment's bytes from `offset` on, bypassing the page cache. Offset and length are multiples
    /// of the block.
    ///
    /// # Errors
    /// The bytes cannot be read, or the file ends before them.
    fn read(&mut self, epoch: SegmentEpoch, offset: u64, into: &mut AlignedBuffer) -> Result<(), DiskError>;

    /// Makes the first `bytes` of a segment durable with the content that was read: by fsync, and where reads cannot
    /// bypass the page cache, by rewriting those bytes first.
    ///
    /// # Errors
    /// They cannot be made durable; the store must not serve.
    fn make_durable(&mut self, epoch: SegmentEpoch, bytes: u64) -> Result<(), DiskError>;

    /// Creates a segment of `bytes` that begins with `content` and is zero after it, durably and atomically: the file
    /// is written and synced under its [unfinished name](super::unfinished_file_name), renamed, and the directory
    /// synced. It is never written to again, so its zeros should be a hole that takes no disk space.
    ///
    /// # Errors
    /// The disk is full, and the file does not exist; or another failure, after which it may or may not exist.
    fn write_segment(&mut self, epoch: SegmentEpoch, content: &AlignedBuffer, bytes: u64) -> Result<(), DiskError>;

    /// Waits until the stores of the node have memory to merge this many more bytes. Dropping the result releases them.
    fn reserve_merge_memory(&mut self, _bytes: u64) -> Box<dyn Any> {
        Box::new(())
    }

    /// Removes a file.
    ///
    /// # Errors
    /// It cannot be removed.
    fn remove(&mut self, name: &str) -> Result<(), DiskError>;

    /// Makes removals durable.
    ///
    /// # Errors
    /// The directory cannot be synced.
    fn sync_dir(&mut self) -> Result<(), DiskError>;
}
