//! The disk back end with io_uring.
//!
//! Each store has a ring of its own beside glommio's, because glommio cannot link entries. One system call submits a
//! log write and its sync, and completions are read from memory that is shared with the kernel.
//!
//! By default, the kernel first tries an entry on the thread that submits it. Even a direct write can sleep there: it
//! waits for the journal to update the file's time, and for room in the disk's queue. So all entries that touch a file
//! go straight to the kernel's workers (`IOSQE_ASYNC`).

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::time::Duration;

use io_uring::squeue::{Entry, Flags};
use io_uring::{IoUring, Probe, opcode, types};
use rustix::io::Errno;

use super::syscall::{Completion, FileStatus, Submission, Syscall};
use crate::runtime::os::{affinity, helper_thread};
use crate::types::limits::DISK_OPERATIONS_MAX;

/// Two entries for each operation, and one that frees disk space. The kernel makes the completion queue twice as long,
/// so it cannot overflow.
const ENTRIES: u32 = (2 * DISK_OPERATIONS_MAX + 1).next_power_of_two() as u32;
/// How often a submission is tried that was interrupted or refused for the moment, before the ring counts as failed.
const ENTER_ATTEMPTS_MAX: usize = 1_000;

pub(super) struct Ring {
    ring: IoUring,
    /// The time of the last `Sleep`. The kernel copies it when it takes the entry.
    sleep: Box<types::Timespec>,
}

impl Ring {
    /// Fails if the kernel refuses a system call of io_uring, or lacks an operation.
    pub(super) fn new() -> io::Result<Ring> {
        let ring = IoUring::new(ENTRIES)?;
        let mut probe = Probe::new();
        ring.submitter().register_probe(&mut probe)?;
        // These are the newest operations that are used.
        if ![opcode::RenameAt::CODE, opcode::UnlinkAt::CODE].into_iter().all(|code| probe.is_supported(code)) {
            return Err(io::Error::other("the kernel is too old; use Linux 5.11 or later"));
        }
        ring.submit()?;
        Ok(Ring { ring, sleep: Box::default() })
    }

    /// Lets the kernel's workers for this thread run where its helpers do.
    pub(super) fn place_workers(&mut self) {
        affinity::pin_uring_workers(&mut self.ring, &helper_thread::cpus());
    }

    /// # Safety
    /// What `submission` borrows must stay valid until all its completions were taken, also after an error.
    pub(super) unsafe fn submit(&mut self, slot: usize, submission: Submission<'_>) -> io::Result<()> {
        let (first, sync) = match submission {
            Submission::Append { write, sync } => (write, sync),
            Submission::Background(call) => (call, None),
        };
        let mut flags = Flags::empty();
        flags.set(Flags::ASYNC, !matches!(first, Syscall::Sleep(_)));
        flags.set(Flags::IO_LINK, sync.is_some());
        // The lowest bit marks the sync.
        let user_data = (slot as u64) << 1;
        let first = self.entry(first).flags(flags).user_data(user_data);
        let entries: &[Entry] = match sync {
            Some(sync) => &[first, self.entry(sync).user_data(user_data | 1)],
            None => &[first],
        };
        // SAFETY: the entries point to what the caller keeps valid, or to `self.sleep`, which lives as long as the
        // ring.
        unsafe { self.ring.submission().push_multiple(entries) }.map_err(io::Error::other)?;
        self.enter()
    }

    /// The entry of the submission queue that makes a system call.
    fn entry(&mut self, call: Syscall<'_>) -> Entry {
        let fd = |file: BorrowedFd<'_>| types::Fd(file.as_raw_fd());
        // A length that does not fit is cut, which results in a short read or write.
        let length = |bytes: usize| u32::try_from(bytes).unwrap_or(u32::MAX);

        match call {
            Syscall::Open { .. } | Syscall::Status { .. } | Syscall::Truncate { .. } => {
                unreachable!("the back end gives these to the file thread")
            }
            Syscall::Read { file, offset, into } => {
                opcode::Read::new(fd(file), into.as_mut_ptr(), length(into.len())).offset(offset).build()
            }
            Syscall::Write { file, offset, bytes, flags } => {
                let write = opcode::Write::new(fd(file), bytes.as_ptr(), length(bytes.len()));
                write.offset(offset).rw_flags(flags.bits() as i32).build()
            }
            Syscall::Sync { file, data_only: true } => {
                opcode::Fsync::new(fd(file)).flags(types::FsyncFlags::DATASYNC).build()
            }
            Syscall::Sync { file, data_only: false } => opcode::Fsync::new(fd(file)).build(),
            Syscall::Rename { directory, from, to, flags } => {
                let rename = opcode::RenameAt::new(fd(directory), from.as_ptr(), fd(directory), to.as_ptr());
                rename.flags(flags.bits()).build()
            }
            Syscall::Unlink { directory, name } => opcode::UnlinkAt::new(fd(directory), name.as_ptr()).build(),
            Syscall::Allocate { file, offset, bytes, flags } => {
                opcode::Fallocate::new(fd(file), bytes).offset(offset).mode(flags.bits() as i32).build()
            }
            Syscall::Sleep(time) => {
                *self.sleep = time.into();
                opcode::Timeout::new(&raw const *self.sleep).build()
            }
        }
    }

    /// Submits all queued entries in one call. If a pair were split, it would no longer be linked, and the sync could
    /// run before the write.
    fn enter(&mut self) -> io::Result<()> {
        let queued = self.ring.submission().len();
        for _ in 0..ENTER_ATTEMPTS_MAX {
            match self.ring.submit() {
                Ok(0) => {}
                Ok(taken) if taken == queued => return Ok(()),
                Ok(taken) => return Err(io::Error::other(format!("the kernel took {taken} of {queued} entries"))),
                Err(error)
                    if matches!(Errno::from_io_error(&error), Some(Errno::INTR | Errno::AGAIN | Errno::BUSY)) => {}
                Err(error) => return Err(error),
            }
            std::thread::yield_now();
        }
        Err(io::Error::other(format!("the kernel took no entry in {ENTER_ATTEMPTS_MAX} attempts")))
    }

    pub(super) fn take_completion(&mut self) -> Option<Completion> {
        let entry = self.ring.completion().next()?;
        let slot = (entry.user_data() >> 1) as usize;
        let is_sync = entry.user_data() & 1 == 1;
        Some(Completion { slot, is_sync, result: entry.result(), status: FileStatus::default() })
    }

    pub(super) fn has_completion(&mut self) -> bool {
        !self.ring.completion().is_empty()
    }

    pub(super) fn wait(&self, timeout: Duration) {
        let timespec = types::Timespec::from(timeout);
        // An error, such as an interruption, is treated like a timeout: the caller checks everything again.
        let _ = self.ring.submitter().submit_with_args(1, &types::SubmitArgs::new().timespec(&timespec));
    }

    /// Readable as long as there are completions.
    pub(super) fn descriptor(&self) -> BorrowedFd<'_> {
        // SAFETY: the ring keeps its descriptor open for as long as it lives, and is borrowed here.
        unsafe { BorrowedFd::borrow_raw(self.ring.as_raw_fd()) }
    }
}
