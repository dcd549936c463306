//! A non-blocking socket with a queue of bytes to send.

mod tls;

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd};

use crate::runtime::os::tcp::unacknowledged_bytes;
use crate::runtime::reactor::epoll::EpollRegistration;
use crate::runtime::reactor::inbox::Inbox;
use crate::runtime::reactor::mailbox::MovedSocket;
use crate::runtime::reactor::source::Source;
use crate::tls::{TlsError, Tunnel};
use crate::types::limits::{CONNECTION_RECEIVE_BYTES, CONNECTION_SEND_BYTES_MAX};
use crate::wire::frame::Decoder;

/// Capacity that a connection's send queue keeps while it is empty, bytes.
const SEND_QUEUE_BYTES_KEPT: usize = 4 << 10;
/// With each send, the size of the recent queues of a link falls by this fraction.
const RECENT_BYTES_DIVISOR: usize = 16;
/// How many bytes are received ahead.
const AHEAD_BYTES: usize = 256;
/// How many bytes one system call discards.
const DISCARD_BYTES: usize = 16 << 10;

/// A non-blocking socket, and the bytes to be sent on it.
pub(in crate::runtime) struct BufferedSocket {
    registration: EpollRegistration,
    stream: TcpStream,
    /// Bytes to be sent. The kernel has taken those before `sent`.
    queue: Vec<u8>,
    sent: usize,
    /// See [`BufferedSocket::keep_queue_memory`].
    recent_bytes: Option<usize>,
    /// The result of [`BufferedSocket::receive_ahead`], and the number of bytes in `ahead_bytes`.
    ahead: Option<(Received, usize)>,
    ahead_bytes: [u8; AHEAD_BYTES],
    /// Whether the last bytes that came would have fit there.
    gets_little: bool,
    history: History,
    tls: Option<Box<Encryption>>,
}

/// What the system calls on a socket have reported so far.
#[derive(Default)]
struct History {
    received_bytes: u64,
    /// Whether the kernel has ended the connection with `ETIMEDOUT`.
    has_timed_out: bool,
}

/// What the other side has sent so far.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrived {
    /// All bytes that have reached the kernel, whether or not they were read.
    pub(super) bytes: u64,
    pub(super) has_unread: bool,
}

/// The TLS state of a socket (`buffered_socket/tls.rs`).
struct Encryption {
    tunnel: Tunnel,
    /// The queue is encrypted up to here.
    sealed: usize,
    error: Option<TlsError>,
}

/// The result of receiving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::runtime) enum Received {
    /// There is nothing now. The source becomes ready when there is.
    Nothing,
    /// There may be more.
    Some,
    /// The other side has closed its direction.
    End,
    /// The socket has failed.
    Broken,
}

impl BufferedSocket {
    /// With an empty queue. The socket must be non-blocking. When it becomes ready, `source` is queued in `inbox`.
    ///
    /// # Errors
    /// If the user's limit of watched descriptors is reached.
    pub(in crate::runtime) fn new(stream: TcpStream, inbox: &Inbox, source: Source) -> io::Result<BufferedSocket> {
        let registration = inbox.epoll().add_socket(stream.as_fd(), source)?;
        Ok(BufferedSocket {
            registration,
            stream,
            queue: Vec::new(),
            sent: 0,
            recent_bytes: None,
            ahead: None,
            ahead_bytes: [0; AHEAD_BYTES],
            gets_little: false,
            history: History::default(),
            tls: None,
        })
    }

    /// Bytes that are queued. With TLS, [`BufferedSocket::send`] may add some.
    pub(in crate::runtime) fn waiting_bytes(&self) -> usize {
        self.queue.len() - self.sent
    }

    /// The length of the queue, with sent bytes that are not dropped yet.
    pub(in crate::runtime) fn queue_bytes(&self) -> usize {
        self.queue.len()
    }

    /// The memory of the queue.
    pub(in crate::runtime) fn queue_memory_bytes(&self) -> usize {
        self.queue.capacity()
    }

    /// Frees most of the queue's spare capacity. It has doubled when it grew, or has held bytes that are sent by now.
    pub(in crate::runtime) fn shrink_queue(&mut self) {
        let length = self.queue.len();
        if self.queue.capacity() > length + length / 4 {
            self.queue.shrink_to(length + length / 8);
        }
    }

    /// From now on, the empty queue keeps the memory that recent sends have needed. That suits a link: it would need
    /// the memory again at once, and when it is idle its heartbeats let the memory shrink.
    pub(in crate::runtime) fn keep_queue_memory(&mut self) {
        self.recent_bytes = Some(0);
    }

    /// The queue of bytes to send, to append to.
    pub(in crate::runtime) fn queue(&mut self) -> &mut Vec<u8> {
        &mut self.queue
    }

    /// Receives once.
    pub(in crate::runtime) fn receive(&mut self, decoder: &mut Decoder) -> Received {
        self.receive_some(decoder, CONNECTION_RECEIVE_BYTES)
    }

    /// Receives once, into a buffer of at least this many bytes.
    pub(in crate::runtime) fn receive_some(&mut self, decoder: &mut Decoder, bytes: usize) -> Received {
        self.receive_into(decoder, bytes, usize::MAX)
    }

    /// Receives once, and takes about `bytes_max` bytes from the kernel at most.
    pub(super) fn receive_at_most(&mut self, decoder: &mut Decoder, bytes_max: usize) -> Received {
        self.receive_into(decoder, CONNECTION_RECEIVE_BYTES, bytes_max)
    }

    #[inline]
    fn receive_into(&mut self, decoder: &mut Decoder, bytes: usize, bytes_max: usize) -> Received {
        if self.tls.is_some() {
            return self.receive_encrypted(decoder, bytes_max);
        }
        let (received, count) = match self.ahead.take() {
            Some((received, count)) => {
                decoder.space(bytes.max(count))[..count].copy_from_slice(&self.ahead_bytes[..count]);
                (received, count)
            }
            None if self.registration.has_bytes() => {
                let space = decoder.space(bytes);
                let length = space.len().min(bytes_max);
                read(&self.stream, &self.registration, &mut self.history, &mut space[..length])
            }
            None => return Received::Nothing,
        };
        self.gets_little = count < AHEAD_BYTES;
        decoder.filled(count);
        received
    }

    /// Receives once for the next [`BufferedSocket::receive`], if little will probably come.
    pub(in crate::runtime) fn receive_ahead(&mut self) {
        if self.gets_little && self.ahead.is_none() && self.registration.has_bytes() {
            let result = read(&self.stream, &self.registration, &mut self.history, &mut self.ahead_bytes);
            // If nothing came, the socket may be reported again before it is read.
            self.ahead = Some(result).filter(|(received, _)| *received != Received::Nothing);
        }
    }

    /// Receives about `bytes_max` bytes at most, and forgets them. Returns `Some` if there may be more, and their
    /// number.
    pub(in crate::runtime) fn discard(&mut self, bytes_max: usize) -> (Received, usize) {
        let mut space = [0; DISCARD_BYTES];
        let mut bytes = 0;
        for _ in 0..bytes_max.div_ceil(DISCARD_BYTES) {
            match read(&self.stream, &self.registration, &mut self.history, &mut space) {
                (Received::Some, count) => bytes += count,
                (received, _) => return (received, bytes),
            }
        }
        (Received::Some, bytes)
    }

    /// Whether the socket may have bytes to receive, or an end or an error to report.
    pub(in crate::runtime) fn has_input(&self) -> bool {
        self.registration.has_bytes()
    }

    /// Asks the kernel what has arrived.
    pub(super) fn arrived(&self) -> Arrived {
        // It fails only for a listening socket.
        let unread_bytes = rustix::io::ioctl_fionread(&self.stream).unwrap_or(0);
        let has_unread = unread_bytes > 0 || self.ahead.is_some_and(|(_, count)| count > 0);
        Arrived { bytes: self.history.received_bytes + unread_bytes, has_unread }
    }

    /// How many bytes were read from the kernel so far.
    pub(super) fn received_bytes(&self) -> u64 {
        self.history.received_bytes
    }

    /// Makes the kernel acknowledge what was read now, instead of with the next reply or after 40 ms.
    pub(super) fn acknowledge(&self) {
        // It fails only for a socket that is not TCP.
        let _ = socket2::SockRef::from(&self.stream).set_tcp_quickack(true);
    }

    /// Whether the kernel can deliver nothing more, for example after a reset. A receive does not show a reset that
    /// follows a FIN, and only the first call that meets a socket's error reports it.
    pub(super) fn is_disconnected(&self) -> bool {
        self.stream.peer_addr().is_err()
    }

    /// Bytes that the kernel has taken, and the other side has not acknowledged.
    pub(in crate::runtime) fn unacknowledged_bytes(&self) -> usize {
        unacknowledged_bytes(self.stream.as_fd())
    }

    /// Sends as much as the kernel takes now, up to this many bytes. False if it might take more at once; otherwise the
    /// source becomes ready when it takes more.
    ///
    /// # Errors
    /// The socket has failed.
    pub(in crate::runtime) fn send(&mut self, bytes_max: usize) -> io::Result<bool> {
        if self.tls.is_some() { self.send_encrypted(bytes_max) } else { self.send_queue(bytes_max) }
    }

    #[inline]
    fn send_queue(&mut self, bytes_max: usize) -> io::Result<bool> {
        let mut left = self.waiting_bytes().min(bytes_max);
        while left > 0 {
            self.registration.calls().sends.update(|calls| calls + 1);
            match self.stream.write(&self.queue[self.sent..][..left]) {
                Ok(count) => {
                    self.sent += count;
                    left -= count;
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => {
                    self.history.has_timed_out |= error.kind() == ErrorKind::TimedOut;
                    return Err(error);
                }
            }
        }
        self.forget_sent();
        Ok(left > 0 || self.waiting_bytes() == 0)
    }

    /// Drops the bytes that are queued.
    pub(in crate::runtime) fn drop_queue(&mut self) {
        self.sent = self.queue.len();
        self.forget_sent();
        if let Some(tls) = &mut self.tls {
            tls.sealed = 0;
        }
    }

    /// Drops bytes that were sent, and frees memory once the queue is empty. Moves each byte about once.
    fn forget_sent(&mut self) {
        if self.sent == self.queue.len() {
            let recent =
                |bytes: usize| (bytes - bytes / RECENT_BYTES_DIVISOR).max(self.sent).min(CONNECTION_SEND_BYTES_MAX);
            self.recent_bytes = self.recent_bytes.map(recent);
            self.queue.clear();
            // A queue grows by doubling. So it shrinks only when it has four times the room that it needs.
            let needed_bytes = self.recent_bytes.unwrap_or(0);
            if self.queue.capacity() > 4 * needed_bytes {
                self.queue.shrink_to(SEND_QUEUE_BYTES_KEPT.max(needed_bytes));
            }
            self.sent = 0;
        } else if self.sent > self.queue.len() / 2 {
            self.queue.drain(..self.sent);
            self.sent = 0;
        }
    }

    /// Whether a connection that was begun is established; `None` if that is still open.
    pub(in crate::runtime) fn is_connected(&self) -> Option<io::Result<()>> {
        match self.stream.take_error() {
            Ok(None) => self.stream.peer_addr().ok().map(|_| Ok(())),
            Ok(Some(error)) | Err(error) => Some(Err(error)),
        }
    }

    /// From now on the socket belongs to another source.
    pub(in crate::runtime) fn set_source(&self, source: Source) {
        self.registration.set_source(source);
    }

    /// Stops watching the socket, so that another store can take it. Nothing may have been received ahead.
    pub(in crate::runtime) fn release(mut self) -> io::Result<MovedSocket> {
        self.seal()?;
        self.registration.release(self.stream.as_fd());
        let unsent = self.queue.split_off(self.sent);
        let tunnel = self.tls.map(|tls| tls.tunnel);
        Ok(MovedSocket { stream: self.stream, tunnel, unsent, place: None, accepted_at: None })
    }

    /// Goes on with a socket that another store has released. Errors as for [`BufferedSocket::new`].
    pub(in crate::runtime) fn adopt(moved: MovedSocket, inbox: &Inbox, source: Source) -> io::Result<BufferedSocket> {
        let mut socket = BufferedSocket { queue: moved.unsent, ..BufferedSocket::new(moved.stream, inbox, source)? };
        if let Some(tunnel) = moved.tunnel {
            socket.encrypt_with(tunnel);
        }
        Ok(socket)
    }

    /// The socket, for its options and addresses.
    pub(in crate::runtime) fn stream(&self) -> &TcpStream {
        &self.stream
    }

    /// The descriptor of the socket.
    pub(in crate::runtime) fn fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }

    /// Whether the connection has ended because the other side acknowledged nothing.
    pub(in crate::runtime) fn has_timed_out(&self) -> bool {
        self.history.has_timed_out
    }
}

fn read(
    mut stream: &TcpStream,
    registration: &EpollRegistration,
    history: &mut History,
    space: &mut [u8],
) -> (Received, usize) {
    registration.calls().receives.update(|calls| calls + 1);
    match stream.read(space) {
        Ok(0) => (Received::End, 0),
        Ok(count) => {
            history.received_bytes += count as u64;
            // If the buffer was not filled, nothing is left, except perhaps the end of the stream.
            if count < space.len() {
                registration.mark_drained();
            }
            (Received::Some, count)
        }
        Err(error) if error.kind() == ErrorKind::WouldBlock => {
            registration.mark_drained();
            (Received::Nothing, 0)
        }
        Err(error) if error.kind() == ErrorKind::Interrupted => (Received::Some, 0),
        Err(error) => {
            history.has_timed_out |= error.kind() == ErrorKind::TimedOut;
            (Received::Broken, 0)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Shutdown, TcpListener};
    use std::time::Duration;

    use crate::gateway::ConnectionId;
    use crate::runtime::net::buffered_socket::*;

    #[test]
    fn receiving_ahead_changes_neither_the_bytes_nor_their_end() {
        for length in [0, 1, AHEAD_BYTES - 1, AHEAD_BYTES, AHEAD_BYTES + 1, 3 * AHEAD_BYTES] {
            let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
            let mut client = TcpStream::connect(listener.local_addr().expect("bound")).expect("connects");
            let (stream, _) = listener.accept().expect("it has connected");
            stream.set_nonblocking(true).expect("set");
            let inbox = Inbox::new().expect("a descriptor");
            let mut socket = BufferedSocket::new(stream, &inbox, Source::Connection(ConnectionId(1))).expect("room");
            socket.gets_little = true;
            let sent: Vec<u8> = (0..length).map(|position| (position % 251) as u8).collect();
            client.write_all(&sent).and_then(|()| client.shutdown(Shutdown::Write)).expect("sent");
            let (mut decoder, mut was_ahead) = (Decoder::new(sent.len()), false);
            loop {
                // A second call must not overwrite the first result.
                (0..2).for_each(|_| socket.receive_ahead());
                was_ahead |= socket.ahead.is_some();
                match socket.receive(&mut decoder) {
                    Received::Nothing => inbox.wait(Duration::from_secs(20)),
                    Received::Some => {}
                    end => break assert_eq!(end, Received::End),
                }
            }
            assert!(was_ahead && decoder.pending() == sent, "{length} bytes");
        }
    }
}
