//! The system calls of a disk, as data. The steps of log and checkpoints describe them, and a back end runs them.

use std::ffi::CStr;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::time::Duration;

use rustix::fs::{FallocateFlags, OFlags, RenameFlags};
use rustix::io::ReadWriteFlags;

/// One system call. Names are relative to `directory`. `Open` and `Status` also return a [`FileStatus`].
pub(super) enum Syscall<'a> {
    Open { directory: BorrowedFd<'a>, name: &'a CStr, flags: OFlags },
    Status { file: BorrowedFd<'a> },
    Truncate { file: BorrowedFd<'a>, bytes: u64 },
    Read { file: BorrowedFd<'a>, offset: u64, into: &'a mut [u8] },
    Write { file: BorrowedFd<'a>, offset: u64, bytes: &'a [u8], flags: ReadWriteFlags },
    Sync { file: BorrowedFd<'a>, data_only: bool },
    Rename { directory: BorrowedFd<'a>, from: &'a CStr, to: &'a CStr, flags: RenameFlags },
    Unlink { directory: BorrowedFd<'a>, name: &'a CStr },
    Allocate { file: BorrowedFd<'a>, offset: u64, bytes: u64, flags: FallocateFlags },
    Sleep(Duration),
}

impl Syscall<'_> {
    /// Frees the blocks of a part of a file. The file keeps its length.
    pub(super) fn punch_hole(file: BorrowedFd<'_>, offset: u64, bytes: u64) -> Syscall<'_> {
        Syscall::Allocate { file, offset, bytes, flags: FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE }
    }
}

/// What `fstat` and `fstatvfs` say of a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct FileStatus {
    /// Its length.
    pub(super) bytes: u64,
    /// The disk space that it has. That is less than its length if it has holes.
    pub(super) allocated_bytes: u64,
    /// Whether it is in a directory.
    pub(super) has_name: bool,
    /// The free space of its file system. `None` if that does not tell.
    pub(super) free_bytes: Option<u64>,
}

impl FileStatus {
    /// Whether the file system has room for this many more bytes. True if it does not tell; then writing will show it.
    pub(super) fn has_room(self, bytes: u64) -> bool {
        self.free_bytes.is_none_or(|free| free >= bytes)
    }
}

/// What a back end is given at a time. Each call gets one [`Completion`].
pub(super) enum Submission<'a> {
    /// A log write. It never queues behind background calls.
    Append {
        write: Syscall<'a>,
        /// Runs after the write. Fails with `ECANCELED` instead if the write fails or is short.
        sync: Option<Syscall<'a>>,
    },
    /// Any other call.
    Background(Syscall<'a>),
}

impl Submission<'_> {
    /// Whether the file thread runs it, with either back end. io_uring has no `fstatvfs`, and no `ftruncate` before
    /// Linux 6.9.
    pub(super) fn is_for_file_thread(&self) -> bool {
        matches!(self, Submission::Background(Syscall::Open { .. } | Syscall::Status { .. } | Syscall::Truncate { .. }))
    }
}

/// The end of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Completion {
    /// The slot that submitted it.
    pub(super) slot: usize,
    /// Whether it is the sync of a [`Submission::Append`].
    pub(super) is_sync: bool,
    /// A count or a descriptor, or a negated error number.
    pub(super) result: i32,
    /// The file's status, after an `Open` or a `Status` that has succeeded.
    pub(super) status: FileStatus,
}

/// Work for a thread of the disk.
pub(super) enum Job {
    /// A submission and its slot.
    Run(usize, Submission<'static>),
    /// It has no completion.
    Close(OwnedFd),
}
