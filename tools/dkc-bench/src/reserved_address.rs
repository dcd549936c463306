//! A free port for a server that has to be told its port. xtask includes this file too.

use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};

/// The ports that follow a free one may be taken, so this many are tried.
const ATTEMPTS_MAX: usize = 100;

/// An address on loopback at which nothing listens yet. While this exists, the kernel gives its port to nobody who asks
/// for a free one. A server with `SO_REUSEADDR` can listen there; dkc, Redis and Valkey set that option.
pub(crate) struct ReservedAddress {
    pub(crate) address: SocketAddr,
    _ports: Vec<ReservedPort>,
}

struct ReservedPort {
    address: SocketAddr,
    /// Both ends of a connection. The accepted end keeps the port of its closed listener.
    _connection: [TcpStream; 2],
    /// Keeps out other reservations that ask for this very port, which the connection does not.
    _mark: UdpSocket,
}

impl ReservedPort {
    /// Port 0 means any free one.
    fn new(port: u16) -> io::Result<ReservedPort> {
        let listener = TcpListener::bind(("127.0.0.1", port))?;
        let address = listener.local_addr()?;
        let mark = UdpSocket::bind(address)?;
        Ok(ReservedPort { address, _connection: [TcpStream::connect(address)?, listener.accept()?.0], _mark: mark })
    }
}

impl ReservedAddress {
    pub(crate) fn new() -> io::Result<ReservedAddress> {
        ReservedAddress::for_stores(1)
    }

    /// Also reserves the ports that follow, for the further stores of a node.
    pub(crate) fn for_stores(stores: u16) -> io::Result<ReservedAddress> {
        let reserve = || {
            let first = ReservedPort::new(0)?;
            let (address, mut ports) = (first.address, vec![first]);
            for store in 1..stores {
                ports.push(ReservedPort::new(address.port().checked_add(store).ok_or(io::ErrorKind::AddrInUse)?)?);
            }
            Ok(ReservedAddress { address, _ports: ports })
        };
        let reserved = (1..ATTEMPTS_MAX).fold(reserve(), |reserved, _| reserved.or_else(|_| reserve()));
        reserved.map_err(|error: io::Error| io::Error::new(error.kind(), format!("cannot reserve a port: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// Without the reservations, the kernel would give out these ports about 70 times.
    #[test]
    fn nobody_who_asks_for_a_free_port_gets_a_reserved_one() {
        let reserved: Vec<_> = (0..100).map(|_| ReservedAddress::for_stores(2).expect("a free port")).collect();
        let ports: BTreeSet<_> =
            reserved.iter().map(|one| one.address.port()).flat_map(|port| [port, port + 1]).collect();
        assert_eq!(ports.len(), 200);
        for _ in 0..5_000 {
            let other = TcpListener::bind("127.0.0.1:0").and_then(|other| other.local_addr()).expect("a free port");
            assert!(!ports.contains(&other.port()), "{other} was given out twice");
        }
    }
}
