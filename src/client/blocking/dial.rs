//! Non-blocking connects, which try the addresses of a host name one after another.

use rustix::event::{PollFd, PollFlags};
use rustix::net::{AddressFamily, SocketFlags, SocketType, connect, socket_with, sockopt};
use std::collections::VecDeque;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use super::lookup::{Lookup, Resolver};
use crate::client::first_address;

/// A connection that is being established.
#[derive(Debug)]
pub(super) struct Dialling {
    lookup: Option<Lookup>,
    /// Determines which address is tried first.
    attempt: u64,
    stream: Option<TcpStream>,
    rest: VecDeque<SocketAddr>,
    reason: String,
    is_misdirected: bool,
}

impl Dialling {
    /// Starts to look up the host name, or to connect if the endpoint is an IP address. Never blocks.
    pub(super) fn new(address: &str, attempt: u64, resolver: Resolver) -> Dialling {
        let (reason, is_misdirected) = ("the name has no address".to_owned(), false);
        let mut dialling =
            Dialling { lookup: None, attempt, stream: None, rest: VecDeque::new(), reason, is_misdirected };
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
        match lookup.wait(Duration::ZERO) {
            Ok(addresses) => self.connect_to(addresses),
            Err(error) => {
                self.reason = error.to_string();
                self.is_misdirected = is_lasting(&self.reason);
            }
        }
    }

    fn connect_to(&mut self, addresses: Vec<SocketAddr>) {
        self.rest = addresses.into();
        self.rest.rotate_left(first_address(self.attempt, self.rest.len()));
        self.go_on();
    }

    /// Whether the host name does not exist.
    pub(super) fn is_misdirected(&self) -> bool {
        self.is_misdirected
    }

    /// What to wait for: it is ready when the lookup or the attempt has succeeded or failed. `None` if no address is
    /// left.
    pub(super) fn event(&self) -> Option<PollFd<'_>> {
        match &self.lookup {
            Some(lookup) => Some(PollFd::from_borrowed_fd(lookup.file(), PollFlags::IN)),
            None => self.stream.as_ref().map(|stream| PollFd::new(stream, PollFlags::OUT)),
        }
    }

    /// Why the last address failed.
    pub(super) fn reason(&self) -> String {
        self.reason.clone()
    }

    /// The connection, if it is established. If the attempt has failed, tries the next address.
    pub(super) fn take(&mut self) -> Option<TcpStream> {
        let stream = self.stream.take()?;
        match sockopt::socket_error(&stream) {
            Ok(Ok(())) => return Some(stream),
            Ok(Err(error)) | Err(error) => self.reason = std::io::Error::from(error).to_string(),
        }
        self.go_on();
        None
    }

    fn go_on(&mut self) {
        while let Some(address) = self.rest.pop_front() {
            match begin(&address) {
                Ok(stream) => {
                    self.stream = Some(stream);
                    return;
                }
                Err(error) => self.reason = std::io::Error::from(error).to_string(),
            }
        }
    }
}

/// Whether a DNS lookup failed because the name does not exist, and not because no resolver could be reached. Only the
/// text of the error tells them apart; these are the texts of glibc and musl.
fn is_lasting(reason: &str) -> bool {
    const NO_SUCH_NAME: [&str; 4] = [
        "Name or service not known",
        "No address associated with hostname",
        "Name does not resolve",
        "Name has no usable address",
    ];
    NO_SUCH_NAME.iter().any(|text| reason.contains(text))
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
