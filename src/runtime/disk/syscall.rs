//! The system calls of a disk, as data. The steps of log and checkpoints describe them, and a back end runs them.

use std::ffi::CStr;
use std::os::fd::BorrowedFd;
use std::time::Duration;

use rustix::fs::{FallocateFlags, OFlags, RenameFlags};
use rustix::io::ReadWriteFlags;

/// One system call. Names are relative to `directory`.
pub(super) enum Syscall<'a> {
    Open { directory: BorrowedFd<'a>, name: &'a CStr, flags: OFlags },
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

/// What a back end is given at a time. Each call gets one [`Completion`].
pub(super) enum Submission<'a> {
    /// A log write. It never queues behind background calls.
    Append {
        write: Syscall<'a>,
        /// Runs after the write. Fails with `ECANCELED` instead if the write fails or is short.
        sync: Option<Syscall<'a>>,
        /// Whether the file system may make the caller wait even for an asynchronous write.
        may_block: bool,
    },
    /// Any other call.
    Background(Syscall<'a>),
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
}
