//! A connected non-blocking socket, with the buffers of the client library. It sends only when it is told to.

use dkc::client::blocking::{Connection, dial};
use dkc::client::{ClientError, Options, Transport};
use dkc::wire::frame::Decoder;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

/// The reason after a timeout.
pub(crate) const TIMED_OUT: &str = "timed out waiting for a reply";

/// A connected socket.
#[derive(Debug)]
pub(crate) struct Socket {
    stream: TcpStream,
    transport: Transport,
}

impl From<Connection> for Socket {
    fn from(connection: Connection) -> Socket {
        let (stream, transport) = connection.into_parts();
        Socket { stream, transport }
    }
}

impl Socket {
    /// Connects to a server of another protocol, with TLS if `options` have credentials.
    ///
    /// # Errors
    /// Nothing listens there, or the timeout passed.
    pub(crate) fn connect(options: &Options, endpoint: &str, deadline: Instant) -> Result<Socket, ClientError> {
        Ok(Socket { stream: dial(endpoint, deadline)?, transport: Transport::new(options)? })
    }

    /// Number of unsent bytes.
    pub(crate) fn unsent(&self) -> usize {
        self.transport.backlog_bytes()
    }

    /// Appends all of `bytes` to the send buffer, and leaves an empty buffer in its place.
    pub(crate) fn push(&mut self, bytes: &mut Vec<u8>) {
        match self.transport.queue() {
            queue if queue.is_empty() => std::mem::swap(queue, bytes),
            queue => queue.append(bytes),
        }
    }

    /// Sends as much as the socket accepts.
    ///
    /// # Errors
    /// The connection is broken.
    pub(crate) fn flush(&mut self) -> Result<(), String> {
        self.transport.seal();
        while !self.transport.unsent().is_empty() {
            match self.stream.write(self.transport.unsent()) {
                Ok(count) => self.transport.note_sent(count),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error.to_string()),
            }
        }
        Ok(())
    }

    /// Reads what has arrived. Returns whether that was anything.
    ///
    /// # Errors
    /// The connection is broken, or the server closed it.
    pub(crate) fn read(&mut self) -> Result<bool, String> {
        match self.stream.read(self.transport.space()) {
            Ok(0) => return Err("the server closed the connection".to_owned()),
            Ok(count) => self.transport.note_read(count).map_err(|error| error.to_string())?,
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => return Ok(false),
            Err(error) => return Err(error.to_string()),
        }
        Ok(true)
    }

    /// Tells the server that the connection has ended, unless it is broken anyway.
    pub(crate) fn shut_down(&self) {
        let _ = self.stream.shutdown(Shutdown::Both);
    }

    /// The bytes that were read and not consumed yet.
    pub(crate) fn received(&mut self) -> &mut Decoder {
        self.transport.received()
    }

    /// Sends what is in the buffer, and waits until bytes arrive.
    ///
    /// # Errors
    /// The connection is broken, or nothing arrived before `deadline`.
    pub(crate) fn exchange(&mut self, deadline: Instant) -> Result<(), String> {
        loop {
            self.flush()?;
            if self.read()? {
                return Ok(());
            }
            let left = deadline.saturating_duration_since(Instant::now());
            let events =
                if self.transport.unsent().is_empty() { PollFlags::IN } else { PollFlags::IN | PollFlags::OUT };
            let ready = poll(&mut [PollFd::new(&self.stream, events)], Some(&timespec(left)));
            match ready {
                Ok(0) => return Err(TIMED_OUT.to_owned()),
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.to_string()),
            }
        }
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

/// Converts a duration to the kernel's type.
pub(crate) fn timespec(duration: Duration) -> Timespec {
    // The longest durations on the command line are days.
    Timespec::try_from(duration).expect("short enough for a signed 64-bit number of seconds")
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc::host::ClosedPort;
    use std::net::TcpListener;

    #[test]
    fn bytes_leave_in_order_however_slowly_they_are_taken() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let endpoint = listener.local_addr().expect("bound").to_string();
        let deadline = Instant::now() + Duration::from_secs(60);
        let mut socket = Socket::connect(&Options::new(&[]), &endpoint, deadline).expect("listening");
        let (mut peer, _) = listener.accept().expect("dialled");
        // More than the kernel's socket buffers hold.
        let sent: Vec<u8> = (0..64u32 << 18).flat_map(u32::to_le_bytes).collect();
        for piece in sent.chunks(sent.len() / 3) {
            socket.push(&mut piece.to_vec());
            socket.flush().expect("connected");
        }
        assert!(socket.unsent() > 0, "the kernel buffers 64 MiB");
        let reader = std::thread::spawn(move || {
            let mut received = vec![0; 64 << 20];
            peer.read_exact(&mut received).expect("as much was sent");
            peer.write_all(b"done").expect("connected");
            received
        });
        socket.exchange(deadline).expect("answered");
        assert_eq!((socket.unsent(), socket.received().pending()), (0, &b"done"[..]));
        assert!(reader.join().expect("no panic") == sent);
    }

    #[test]
    fn a_closed_port_is_distinguished_from_a_silent_server() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let endpoint = listener.local_addr().expect("bound").to_string();
        let mut socket = Socket::connect(&Options::new(&[]), &endpoint, Instant::now() + Duration::from_secs(60))
            .expect("listening");
        assert_eq!(socket.exchange(Instant::now()), Err(TIMED_OUT.to_owned()));
        let closed = ClosedPort::new();
        let gone = Socket::connect(&Options::new(&[]), closed.endpoint(), Instant::now() + Duration::from_secs(60));
        assert!(matches!(gone, Err(ClientError::Unreachable { .. })), "{gone:?}");
    }
}
