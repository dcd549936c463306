//! What the kernel knows about a TCP connection: the bytes that it still has to deliver, and the round-trip time.

use std::mem;
use std::os::fd::{AsRawFd, BorrowedFd};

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

/// The shortest recent round trip, or 0 if the kernel has no sample. The smoothed one would include the other side's
/// delayed ACKs, which take 40 ms even on loopback.
pub(crate) fn round_trip_micros(socket: BorrowedFd<'_>) -> u64 {
    // SAFETY: the struct has only integers, for which zero is valid.
    let mut info: libc::tcp_info = unsafe { mem::zeroed() };
    let mut length = size_of_val(&info) as libc::socklen_t;
    // SAFETY: the call writes at most `length` bytes to `info`, and their number to `length`. A field that it does not
    // write, because it fails or the kernel is old, stays 0.
    unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            (&raw mut info).cast(),
            &raw mut length,
        );
    }
    if info.tcpi_min_rtt == u32::MAX { 0 } else { info.tcpi_min_rtt.into() }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::AsFd;
    use std::time::Instant;

    use super::round_trip_micros;

    #[test]
    fn the_handshake_gives_the_first_sample() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let began = Instant::now();
        let _client = TcpStream::connect(listener.local_addr().expect("bound")).expect("connects");
        let (server, _) = listener.accept().expect("it has connected");
        let handshake_micros = began.elapsed().as_micros() as u64 + 1;
        assert!((1..=handshake_micros).contains(&round_trip_micros(server.as_fd())));
        assert_eq!(round_trip_micros(listener.as_fd()), 0);
    }
}
