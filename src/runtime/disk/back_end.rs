//! What runs the system calls of a disk: io_uring or threads. Nothing above this file depends on which it is.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use super::open_file::OpenFile;
use super::ring::Ring;
use super::syscall::{Completion, FileStatus, Submission};
use super::threads::Threads;
use crate::runtime::reactor::epoll::Epoll;
use crate::types::disk_io::DiskIo;

/// The back end of one store's disk.
pub struct BackEnd {
    ring: Option<Box<Ring>>,
    /// With io_uring, a thread opens, truncates and closes files. Without it, threads make all system calls.
    threads: Threads,
}

impl BackEnd {
    /// Sets up a ring if that is wanted, and starts the threads on these CPUs, if there are any.
    ///
    /// # Errors
    /// If the kernel refuses that.
    pub fn new(disk_io: DiskIo, helper_cpus: &[usize]) -> io::Result<BackEnd> {
        let ring = if disk_io == DiskIo::Uring { Some(Box::new(Ring::new()?)) } else { None };
        Ok(BackEnd { ring, threads: Threads::start(disk_io, helper_cpus)? })
    }

    /// Which back end it is.
    #[must_use]
    pub fn disk_io(&self) -> DiskIo {
        if self.ring.is_some() { DiskIo::Uring } else { DiskIo::Threads }
    }

    /// Call this on the store's thread, before the first submission: the kernel keeps the workers of a ring for each
    /// thread.
    pub(super) fn place_workers(&mut self) {
        if let Some(ring) = &mut self.ring {
            ring.place_workers();
        }
    }

    /// Takes a file, to close it on another thread when it is dropped.
    pub(super) fn adopt(&self, file: impl Into<OwnedFd>, status: FileStatus) -> OpenFile {
        self.threads.adopt(file.into(), status)
    }

    /// Starts the calls of a slot, without waiting for the disk. After an error it is unknown whether they run.
    ///
    /// # Safety
    /// What `submission` borrows must stay valid and unchanged until all its completions were taken, also after an
    /// error. The buffer of a read must not be read before that.
    pub(super) unsafe fn submit(&mut self, slot: usize, submission: Submission<'_>) -> io::Result<()> {
        // SAFETY: both ask for what the caller promises.
        unsafe {
            match &mut self.ring {
                Some(ring) if !submission.is_for_file_thread() => ring.submit(slot, submission),
                _ => self.threads.submit(slot, submission),
            }
        }
    }

    pub(super) fn take_completion(&mut self) -> Option<Completion> {
        self.ring.as_mut().and_then(|ring| ring.take_completion()).or_else(|| self.threads.take_completion())
    }

    pub(super) fn has_completion(&mut self) -> bool {
        self.ring.as_mut().is_some_and(|ring| ring.has_completion()) || self.threads.has_completion()
    }

    /// Sleeps until a log write ends, for this time at most. Other completions may end the sleep, too.
    pub(super) fn wait(&mut self, timeout: Duration) {
        match &self.ring {
            Some(ring) => ring.wait(timeout),
            None => self.threads.wait(timeout),
        }
    }

    /// Lets new completions end the waits of `epoll`.
    pub(super) fn register(&self, epoll: &Epoll) -> io::Result<()> {
        self.ring.iter().try_for_each(|ring| epoll.add_ring(ring.descriptor()))?;
        epoll.add_eventfd(self.threads.eventfd())
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::fd::AsFd;

    use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};
    use rustix::io::{Errno, ReadWriteFlags};

    use crate::runtime::disk::back_end::*;
    use crate::runtime::disk::syscall::Syscall;
    use crate::types::limits::DISK_OPERATIONS_MAX;

    const BYTES: i32 = 2 << 20;

    fn back_ends() -> impl Iterator<Item = BackEnd> {
        let ring = BackEnd::new(DiskIo::Uring, &[]).map_err(|error| dkc_testkit::skip(format!("no io_uring: {error}")));
        ring.into_iter().chain([BackEnd::new(DiskIo::Threads, &[]).expect("threads start")])
    }

    /// A file of [`BYTES`] that cannot grow.
    fn sealed_file() -> File {
        let file = File::from(memfd_create("log", MemfdFlags::ALLOW_SEALING).expect("a file in memory"));
        file.set_len(BYTES as u64).expect("room");
        fcntl_add_seals(&file, SealFlags::GROW).expect("it allows seals");
        file
    }

    /// The results of a write of [`BYTES`] and of its sync.
    fn append(back_end: &mut BackEnd, file: &File, offset: i32) -> [i32; 2] {
        let (file, bytes) = (file.as_fd(), vec![7; BYTES as usize]);
        let write = Syscall::Write { file, offset: offset as u64, bytes: &bytes, flags: ReadWriteFlags::empty() };
        let sync = Some(Syscall::Sync { file, data_only: true });
        // SAFETY: both completions are taken below.
        unsafe { back_end.submit(0, Submission::Append { write, sync }) }.expect("submitted");
        [false, true].map(|is_sync| {
            while !back_end.has_completion() {
                back_end.wait(Duration::from_secs(1));
            }
            let completion = back_end.take_completion().expect("there is one");
            assert_eq!((completion.slot, completion.is_sync), (0, is_sync));
            completion.result
        })
    }

    #[test]
    fn only_a_whole_write_is_synced() {
        let [cancelled, sealed, invalid] = [Errno::CANCELED, Errno::PERM, Errno::INVAL].map(|e| -e.raw_os_error());
        let cannot_sync = File::options().write(true).open("/dev/null").expect("it can be written");
        for mut back_end in back_ends() {
            assert_eq!(append(&mut back_end, &sealed_file(), 0), [BYTES, 0]);
            assert_eq!(append(&mut back_end, &sealed_file(), BYTES / 2), [BYTES / 2, cancelled]);
            assert_eq!(append(&mut back_end, &sealed_file(), BYTES), [sealed, cancelled]);
            assert_eq!(append(&mut back_end, &cannot_sync, 0), [BYTES, invalid]);
        }
    }

    #[test]
    fn background_calls_that_hang_do_not_hold_up_the_log() {
        for mut back_end in back_ends() {
            for slot in 1..=DISK_OPERATIONS_MAX {
                let hang = Submission::Background(Syscall::Sleep(Duration::from_secs(120)));
                // SAFETY: it borrows nothing.
                unsafe { back_end.submit(slot, hang) }.expect("submitted");
            }
            assert_eq!(append(&mut back_end, &sealed_file(), 0), [BYTES, 0]);
        }
    }
}
