//! Descriptors that a forked child can drop.
//!
//! A daemon closes all inherited descriptors, and its next files get the same numbers. So a child closes a number only
//! if it still names the same socket. Epoll sets and timers have no inode of their own to compare: they stay open until
//! the child ends or runs another program.

use crate::process::Process;
use rustix::fs::{FileType, Stat, fstat};
use std::ops::{Deref, DerefMut};
use std::os::fd::{AsFd, BorrowedFd};

const PRESENT: &str = "the file is taken only with its owner";

/// Owns a descriptor.
#[derive(Debug)]
pub(super) struct ForkSafe<T: AsFd> {
    file: Option<T>,
    process: Process,
    /// Its device and inode, if it is a socket.
    identity: Option<(u64, u64)>,
}

fn socket_identity(file: impl AsFd) -> Option<(u64, u64)> {
    let Stat { st_mode, st_dev, st_ino, .. } = fstat(file).ok()?;
    (FileType::from_raw_mode(st_mode) == FileType::Socket).then_some((st_dev, st_ino))
}

impl<T: AsFd> ForkSafe<T> {
    pub(super) fn new(file: T) -> ForkSafe<T> {
        ForkSafe { identity: socket_identity(&file), file: Some(file), process: Process::current() }
    }

    pub(super) fn into_inner(mut self) -> T {
        self.file.take().expect(PRESENT)
    }
}

impl<T: AsFd> Deref for ForkSafe<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.file.as_ref().expect(PRESENT)
    }
}

impl<T: AsFd> DerefMut for ForkSafe<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.file.as_mut().expect(PRESENT)
    }
}

impl<T: AsFd> AsFd for ForkSafe<T> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        T::as_fd(self)
    }
}

impl<T: AsFd> Drop for ForkSafe<T> {
    fn drop(&mut self) {
        let is_same_socket =
            || self.identity.is_some() && self.identity == self.file.as_ref().and_then(socket_identity);
        if !self.process.is_current() && !is_same_socket() {
            std::mem::forget(self.file.take());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixDatagram;
    use std::rc::Rc;

    #[test]
    fn a_forked_child_closes_an_inherited_socket_but_not_one_that_reuses_its_descriptor() {
        let [inherited, successor] = [(); 2].map(|()| Rc::new(UnixDatagram::unbound().expect("created")));
        for (present, owners) in [(&inherited, 1), (&successor, 2)] {
            let mut file = ForkSafe::new(Rc::clone(&inherited));
            (*file, file.process) = (Rc::clone(present), Process::parent());
            drop(file);
            assert_eq!(Rc::strong_count(present), owners);
        }
    }
}
