//! Listening sockets, one per store, and accepting connections.

use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{SocketFlags, accept_with};
use socket2::{Domain, Socket, TcpKeepalive, Type};
use thiserror::Error;

use crate::runtime::os::clock::Clock;
use crate::runtime::reactor::epoll::EpollRegistration;
use crate::runtime::reactor::inbox::Inbox;
use crate::runtime::reactor::source::Source;
use crate::types::ids::Micros;
use crate::types::limits::ACCEPT_RETRY_MICROS;

/// Length of the kernel's queue of connections that wait to be accepted.
const LISTEN_BACKLOG: i32 = 1_024;
/// How many connections a store accepts in one loop iteration.
const TURN_ACCEPTS_MAX: usize = 32;
/// After how much silence the kernel sends TCP keepalive probes to a client.
const KEEPALIVE_IDLE_SECONDS: u64 = 60;
/// Interval of these TCP keepalive probes to a client.
const KEEPALIVE_INTERVAL_SECONDS: u64 = 10;

/// Why the server cannot listen.
#[derive(Debug, Error)]
#[allow(missing_docs)] // The messages say it.
pub enum ListenError {
    #[error(
        "{address} is in use: another program is listening there; stop it, or choose another port with {setting}{}",
        exception(setting)
    )]
    InUse { address: SocketAddr, setting: &'static str },
    #[error("{address} is not an address of this machine; correct {setting}, or start this node on the right machine")]
    NotOurs { address: SocketAddr, setting: &'static str },
    #[error("store {store} would have port {port}, which does not exist; choose a lower port with {setting}")]
    NoSuchPort { store: u16, port: u32, setting: &'static str },
    #[error("cannot listen on {address}: {error}")]
    Failed { address: SocketAddr, error: io::Error },
}

/// When the advice to choose another port does not apply. Empty if it always does.
fn exception(setting: &str) -> &'static str {
    match setting {
        "--listen" | "--peer-listen" => " (not for a node of a cluster: the others use its addresses in cluster.toml)",
        _ => "",
    }
}

/// Binds a socket for each store: at `listen` and the ports that follow, or at any free ports if its port is 0. If a
/// port is in use, tries again for `wait_micros`: a server that was killed a moment ago may still hold it. Errors name
/// the setting that determines the address.
///
/// # Errors
/// If one of the ports cannot be bound; then none is kept.
pub fn bind(
    setting: &'static str,
    listen: SocketAddr,
    stores: u16,
    wait_micros: u64,
) -> Result<Vec<TcpListener>, ListenError> {
    let clock = Clock::start();
    let waiting = || clock.now() < Micros(wait_micros);
    let address_of = |store: u16| {
        let port = if listen.port() == 0 { 0 } else { u32::from(listen.port()) + u32::from(store) };
        let existing = u16::try_from(port).map_err(|_| ListenError::NoSuchPort { store, port, setting })?;
        Ok(SocketAddr::new(listen.ip(), existing))
    };
    (0..stores).map(|store| bind_one(setting, address_of(store)?, waiting)).collect()
}

fn bind_one(
    setting: &'static str,
    address: SocketAddr,
    waiting: impl Fn() -> bool,
) -> Result<TcpListener, ListenError> {
    let mut is_told = false;
    let bound = loop {
        match listening_socket(address) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && waiting() => {
                if !std::mem::replace(&mut is_told, true) {
                    tracing::warn!(
                        %address,
                        setting,
                        "the port is in use; waiting a few seconds for it to become free"
                    );
                }
                std::thread::sleep(LISTEN_RETRY);
            }
            bound => break bound,
        }
    };
    bound.map(TcpListener::from).map_err(|error| match error.kind() {
        io::ErrorKind::AddrInUse => ListenError::InUse { address, setting },
        io::ErrorKind::AddrNotAvailable => ListenError::NotOurs { address, setting },
        _ => ListenError::Failed { address, error },
    })
}

/// Time between two attempts to bind a port that is in use.
const LISTEN_RETRY: Duration = Duration::from_millis(20);

/// Makes a listening socket. It does not share its port (`SO_REUSEPORT`): a second server would start without an error
/// and take half of the connections.
fn listening_socket(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    // Lets a restarted server bind while connections of its predecessor are in TIME_WAIT.
    socket.set_reuse_address(true)?;
    // On Linux, accepted connections inherit these options, which saves the system calls for each of them.
    socket.set_tcp_nodelay(true)?;
    let keepalive = TcpKeepalive::new()
        .with_time(Duration::from_secs(KEEPALIVE_IDLE_SECONDS))
        .with_interval(Duration::from_secs(KEEPALIVE_INTERVAL_SECONDS));
    socket.set_tcp_keepalive(&keepalive)?;
    // No `TCP_USER_TIMEOUT`: it also ends connections of clients that read slowly but steadily, because their window
    // stays closed until they have room for a whole segment. `--reply-timeout` finds clients that read nothing, and
    // keepalive finds those that have vanished.
    socket.bind(&address.into())?;
    socket.listen(LISTEN_BACKLOG)?;
    Ok(socket)
}

/// A listening socket that is accepted from.
pub struct Listener {
    registration: EpollRegistration,
    listener: TcpListener,
    source: Source,
    /// Accepting has failed: when to try again.
    retry_at: Option<Micros>,
}

impl Listener {
    /// When connections wait, `source` is queued in `inbox`.
    ///
    /// # Errors
    /// If the user's limit of watched descriptors is reached.
    pub fn new(listener: TcpListener, inbox: &Inbox, source: Source) -> io::Result<Listener> {
        listener.set_nonblocking(true)?;
        let registration = inbox.epoll().add_socket(listener.as_fd(), source)?;
        Ok(Listener { registration, listener, source, retry_at: None })
    }

    /// Accepts the connections that wait; if there are many, some now and the others in the next turn.
    ///
    /// No error ends it. Without file descriptors or memory it tries again a little later, while the kernel keeps a
    /// bounded number of clients waiting.
    pub fn accept(&mut self, now: Micros, inbox: &Inbox, mut admit: impl FnMut(TcpStream)) {
        for _ in 0..TURN_ACCEPTS_MAX {
            match accept_with(&self.listener, SocketFlags::NONBLOCK | SocketFlags::CLOEXEC) {
                Ok(stream) => {
                    self.retry_at = None;
                    admit(stream.into());
                }
                Err(Errno::AGAIN) => {
                    self.retry_at = None;
                    return self.registration.mark_drained();
                }
                // The client has given up already.
                Err(Errno::INTR | Errno::CONNABORTED) => {}
                Err(error) => {
                    if self.retry_at.is_none() {
                        tracing::warn!(%error, "cannot accept connections; will retry");
                    }
                    self.retry_at = Some(now.plus(ACCEPT_RETRY_MICROS));
                    return;
                }
            }
        }
        inbox.wake(self.source);
    }

    /// When to call [`retry`](Listener::retry).
    #[must_use]
    pub fn deadline(&self) -> Option<Micros> {
        self.retry_at
    }

    /// Queues the source again if accepting has failed and it is time to try again.
    pub fn retry(&self, now: Micros, inbox: &Inbox) {
        if self.retry_at.is_some_and(|at| at <= now) {
            inbox.wake(self.source);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::net::listen::*;

    fn loopback(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    #[test]
    fn a_port_in_use_is_refused_and_not_shared() {
        let first = bind("--listen", loopback(0), 1, 0).expect("a free port");
        let address = first[0].local_addr().expect("bound");
        let error = bind("--listen", address, 1, 0).expect_err("in use");
        assert!(matches!(error, ListenError::InUse { address: in_use, .. } if in_use == address), "{error}");
        assert!(error.to_string().contains("cluster.toml"), "{error}");
        // Nobody else needs to know the admin port.
        let error = bind("--admin-listen", address, 1, 0).expect_err("in use").to_string();
        assert!(error.ends_with("choose another port with --admin-listen"), "{error}");
        drop(first);
        bind("--listen", address, 1, 0).expect("free again");
    }

    #[test]
    fn every_store_has_a_port_of_its_own() {
        let listeners = bind("--listen", loopback(0), 3, 0).expect("free ports");
        let mut ports: Vec<_> = listeners.iter().map(|l| l.local_addr().expect("bound").port()).collect();
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), 3);
    }

    #[test]
    fn ports_end_at_65535() {
        let error = bind("--listen", loopback(u16::MAX), 2, 0).expect_err("there is no such port");
        assert!(
            matches!(error, ListenError::NoSuchPort { store: 1, port: 65_536, .. } | ListenError::InUse { .. }),
            "{error}"
        );
    }

    #[test]
    fn foreign_addresses_are_named() {
        let error =
            bind("--listen", SocketAddr::from(([192, 0, 2, 1], 7_400)), 1, 0).expect_err("a documentation address");
        assert!(matches!(error, ListenError::NotOurs { .. }), "{error}");
    }

    #[test]
    fn connections_inherit_the_options_of_the_listener() {
        let listener = bind("--listen", loopback(0), 1, 0).expect("a free port").pop().expect("one");
        let _client = std::net::TcpStream::connect(listener.local_addr().expect("bound")).expect("connects");
        let (accepted, _) = listener.accept().expect("accepts");
        let accepted = socket2::SockRef::from(&accepted);
        assert!(accepted.tcp_nodelay().expect("known"));
        assert!(accepted.keepalive().expect("known"));
        assert_eq!(accepted.tcp_user_timeout().expect("known"), None, "it ends connections of slow readers");
    }

    /// After a failure the clients may have given up. Then there is nothing to try again.
    #[test]
    fn accepting_is_tried_again_until_it_works_or_nobody_waits() {
        let listener = bind("--listen", loopback(0), 1, 0).expect("a free port").pop().expect("one");
        let address = listener.local_addr().expect("bound");
        let inbox = Inbox::new().expect("a descriptor");
        let mut listener = Listener::new(listener, &inbox, Source::ClientListener).expect("room");
        for waiting in 0..2 {
            let _clients: Vec<_> = (0..waiting).map(|_| TcpStream::connect(address).expect("connects")).collect();
            listener.retry_at = Some(Micros(5));
            listener.retry(Micros(4), &inbox);
            assert!(inbox.is_empty());
            listener.retry(Micros(5), &inbox);
            assert_eq!(inbox.next(), Some(Source::ClientListener));
            let mut accepted = 0;
            listener.accept(Micros(5), &inbox, |_| accepted += 1);
            assert_eq!((accepted, listener.deadline()), (waiting, None));
        }
    }
}
