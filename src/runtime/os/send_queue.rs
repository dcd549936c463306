//! What the kernel still has to deliver on a TCP socket.

use std::os::fd::BorrowedFd;

use rustix::ioctl::{Getter, Opcode, ioctl};

/// The same request as `SIOCOUTQ`.
const OUTPUT_QUEUE: Opcode = libc::TIOCOUTQ as Opcode;

/// The bytes that were written to a socket, and that the other side has not acknowledged. A FIN counts as one.
pub(crate) fn unacknowledged_bytes(socket: BorrowedFd<'_>) -> usize {
    // SAFETY: this request writes one `int`, and reads nothing.
    let bytes = unsafe { ioctl(socket, Getter::<OUTPUT_QUEUE, libc::c_int>::new()) };
    // It fails only for a listening socket.
    bytes.map_or(0, |bytes| usize::try_from(bytes).unwrap_or(0))
}
