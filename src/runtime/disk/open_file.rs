//! An open file, as a store's thread holds it.
//!
//! Any system call on a file may wait for the disk. Closing a removed file waits for the journal, and on a network file
//! system even `fstat` waits. So this type offers only the descriptor, for a [`Syscall`](super::syscall::Syscall), and
//! another thread closes it.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::mpsc::Sender;

use super::syscall::{FileStatus, Job};

/// A file or directory. Dropping it never waits.
pub(super) struct OpenFile {
    /// Taken by `drop`.
    descriptor: Option<OwnedFd>,
    /// Its status when it was opened.
    pub(super) status: FileStatus,
    file_thread: Sender<Job>,
}

impl OpenFile {
    pub(super) fn new(descriptor: OwnedFd, status: FileStatus, file_thread: Sender<Job>) -> OpenFile {
        OpenFile { descriptor: Some(descriptor), status, file_thread }
    }
}

impl AsFd for OpenFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.descriptor.as_ref().expect("only `drop` takes it").as_fd()
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        if let Some(descriptor) = self.descriptor.take() {
            // The thread runs as long as it has a sender.
            let _ = self.file_thread.send(Job::Close(descriptor));
        }
    }
}
