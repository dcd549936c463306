//! Opens TCP connections, for all clients without a runtime. The addresses of a host name are tried in turn.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{AddressFamily, SocketFlags, SocketType, connect, socket_with, sockopt};
use std::collections::VecDeque;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Instant;

use super::fork_safe::ForkSafe;
use super::lookup::{Lookup, Resolver, is_unknown_name, resolve};
use crate::{ClientError, TOO_LATE, first_address};

/// Connects to `endpoint` (`host:port`). The socket is non-blocking, and has `TCP_NODELAY`. This is for programs that
/// speak another protocol over a [`Transport`](crate::Transport).
///
/// # Errors
/// [`ClientError::Unreachable`]: no address of the host accepted before `deadline`.
pub fn dial(endpoint: &str, deadline: Instant) -> Result<TcpStream, ClientError> {
    let connected = Dialling::new(endpoint, 0, resolve).finish(deadline);
    connected.map_err(|reason| ClientError::Unreachable { reason: format!("{endpoint}: {reason}") })
}

/// A connection that is being established.
#[derive(Debug)]
pub(super) struct Dialling {
    lookup: Option<Lookup>,
    /// Determines which address is tried first.
    attempt: u64,
    stream: Option<ForkSafe<TcpStream>>,
    rest: VecDeque<SocketAddr>,
    reason: String,
    is_misdirected: bool,
}

impl Dialling {
    /// Starts to look up the host name, or to connect if the endpoint is an IP address. Never blocks.
    pub(super) fn new(address: &str, attempt: u64, resolver: Resolver) -> Dialling {
        let reason = "the name has no address".to_owned();
        let mut dialling =
            Dialling { lookup: None, attempt, stream: None, rest: VecDeque::new(), reason, is_misdirected: false };
        match address.parse() {
            Ok(address) => dialling.connect_to(vec![address]),
            Err(_) => match Lookup::start(address, resolver) {
                Ok(lookup) => dialling.lookup = Some(lookup),
                Err(error) => dialling.reason = format!("cannot start to look up the host name: {error}"),
            },
        }
        dialling
    }

    /// Whether it waits for the addresses of a host name.
    pub(super) fn is_looking_up(&self) -> bool {
        self.lookup.is_some()
    }

    /// The lookup has ended: starts to connect.
    pub(super) fn end_lookup(&mut self) {
        let Some(lookup) = self.lookup.take() else { return };
        match lookup.result() {
            Ok(addresses) => self.connect_to(addresses),
            Err(error) => {
                self.reason = error.to_string();
                self.is_misdirected = is_unknown_name(&error);
            }
        }
    }

    fn connect_to(&mut self, addresses: Vec<SocketAddr>) {
        self.rest = addresses.into();
        self.rest.rotate_left(first_address(self.attempt, self.rest.len()));
        self.go_on();
    }

    /// How many addresses have not failed yet.
    pub(super) fn addresses_left(&self) -> usize {
        usize::from(self.stream.is_some()) + self.rest.len()
    }

    /// Whether the host name does not exist.
    pub(super) fn is_misdirected(&self) -> bool {
        self.is_misdirected
    }

    /// What to wait for: it is ready when the lookup or the attempt has succeeded or failed. `None` if no address is
    /// left.
    pub(super) fn event(&self) -> Option<PollFd<'_>> {
        let events = if self.is_looking_up() { PollFlags::IN } else { PollFlags::OUT };
        self.file().map(|file| PollFd::from_borrowed_fd(file, events))
    }

    /// The file of that event.
    pub(super) fn file(&self) -> Option<BorrowedFd<'_>> {
        self.lookup.as_ref().map(Lookup::file).or_else(|| self.stream.as_ref().map(AsFd::as_fd))
    }

    /// Why the last address failed.
    pub(super) fn reason(&self) -> String {
        self.reason.clone()
    }

    /// The connection, if it is established. If the attempt has failed, tries the next address.
    pub(super) fn take(&mut self) -> Option<ForkSafe<TcpStream>> {
        let stream = self.stream.take()?;
        match sockopt::socket_error(&stream) {
            Ok(Ok(())) => return Some(stream),
            Ok(Err(error)) | Err(error) => self.reason = std::io::Error::from(error).to_string(),
        }
        self.go_on();
        None
    }

    /// Blocks until the connection is established.
    ///
    /// # Errors
    /// Why the last address failed.
    pub(super) fn finish(mut self, deadline: Instant) -> Result<TcpStream, String> {
        while let Some(event) = self.event() {
            // An equal share of the remaining time, so that an unreachable address leaves time for the others.
            let share = deadline.saturating_duration_since(Instant::now()) / (self.rest.len() as u32 + 1);
            // A timeout that the kernel cannot express is as good as none.
            match poll(&mut [event], Timespec::try_from(share).ok().as_ref()) {
                Ok(0) if self.is_looking_up() => return Err("the name server did not reply in time".to_owned()),
                Ok(0) => {
                    self.stream = None;
                    self.reason = TOO_LATE.to_owned();
                    self.go_on();
                }
                Ok(_) if self.is_looking_up() => self.end_lookup(),
                Ok(_) if let Some(stream) = self.take() => return Ok(stream.into_inner()),
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.to_string()),
            }
        }
        Err(self.reason)
    }

    fn go_on(&mut self) {
        while let Some(address) = self.rest.pop_front() {
            match begin(&address) {
                Ok(stream) => {
                    self.stream = Some(ForkSafe::new(stream));
                    return;
                }
                Err(error) => self.reason = std::io::Error::from(error).to_string(),
            }
        }
    }
}

fn begin(address: &SocketAddr) -> rustix::io::Result<TcpStream> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = socket_with(family, SocketType::STREAM, SocketFlags::NONBLOCK | SocketFlags::CLOEXEC, None)?;
    sockopt::set_tcp_nodelay(&socket, true)?;
    match connect(&socket, address) {
        Ok(()) | Err(rustix::io::Errno::INPROGRESS) => Ok(TcpStream::from(socket)),
        Err(error) => Err(error),
    }
}
