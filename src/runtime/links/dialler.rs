//! Connects to one of a store's addresses, without blocking.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::vec::IntoIter;

use rustix::io::Errno;
use socket2::{Domain, Socket, Type};

use crate::runtime::net::BufferedSocket;
use crate::runtime::reactor::inbox::Inbox;
use crate::runtime::reactor::source::Source;
use crate::types::ids::Micros;
use crate::types::limits::LINK_HANDSHAKE_MICROS_MAX;

/// How many addresses of a host name a store tries.
const LINK_ADDRESSES_MAX: usize = 4;
/// How long the first attempt after a broken connection may take. If it fails, a relay path is tried, so it is short.
const RECONNECT_MICROS_MAX: u64 = 500_000;

/// Tries the addresses one after another.
pub(super) struct Dialler {
    addresses: IntoIter<SocketAddr>,
    /// The present attempt, and until when to wait for it.
    attempt: Option<(BufferedSocket, Micros)>,
    /// The error of the first address, which may show that a process has ended.
    failed: Option<io::Error>,
    attempt_micros_max: u64,
}

impl Dialler {
    /// Begins with the last address that worked, and tries no other if that worked a moment ago.
    pub(super) fn new(found: io::Result<Vec<SocketAddr>>, reached: Option<SocketAddr>, was_there: bool) -> Dialler {
        let (mut addresses, failed) = match found {
            Ok(addresses) => (addresses, None),
            Err(error) => (Vec::new(), Some(error)),
        };
        addresses.sort_by_key(|address| Some(*address) != reached);
        let is_known = was_there && addresses.first().copied() == reached;
        addresses.truncate(if is_known { 1 } else { LINK_ADDRESSES_MAX });
        let attempt_micros_max = if is_known { RECONNECT_MICROS_MAX } else { LINK_HANDSHAKE_MICROS_MAX };
        Dialler { addresses: addresses.into_iter(), attempt: None, failed, attempt_micros_max }
    }

    /// When the present attempt times out.
    pub(super) fn deadline(&self) -> Option<Micros> {
        self.attempt.as_ref().map(|(_, until)| *until)
    }

    /// Goes on, and returns the result once there is one. Until then `source` becomes ready when to call it again, or
    /// the deadline passes.
    pub(super) fn poll(&mut self, now: Micros, inbox: &Inbox, source: Source) -> Option<io::Result<BufferedSocket>> {
        loop {
            if let Some((socket, until)) = self.attempt.take() {
                match socket.is_connected() {
                    Some(Ok(())) => return Some(Ok(socket)),
                    Some(Err(error)) => self.note(error),
                    None if now < until => {
                        self.attempt = Some((socket, until));
                        return None;
                    }
                    None => self.note(io::ErrorKind::TimedOut.into()),
                }
            }
            let Some(address) = self.addresses.next() else {
                return Some(Err(self.failed.take().unwrap_or_else(|| io::ErrorKind::AddrNotAvailable.into())));
            };
            match begin(address).and_then(|stream| BufferedSocket::new(stream, inbox, source)) {
                Ok(socket) => self.attempt = Some((socket, now.plus(self.attempt_micros_max))),
                Err(error) => self.note(error),
            }
        }
    }

    fn note(&mut self, error: io::Error) {
        self.failed.get_or_insert(error);
    }
}

/// Begins to connect.
fn begin(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), None)?;
    match socket.connect(&address.into()) {
        Err(error) if Errno::from_io_error(&error) != Some(Errno::INPROGRESS) => Err(error),
        _ => Ok(socket.into()),
    }
}
