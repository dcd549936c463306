//! The two back ends for disk I/O.

use std::fmt;

/// How a node does its disk I/O. Files and durability are the same for both. The numbers are on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum DiskIo {
    /// With io_uring.
    Uring = 1,
    /// With ordinary system calls on threads.
    Threads = 2,
}

impl fmt::Display for DiskIo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            DiskIo::Uring => "io_uring",
            DiskIo::Threads => "threads",
        })
    }
}
