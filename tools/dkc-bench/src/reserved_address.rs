//! A free port for a server that has to be told its port. xtask includes this file too.

use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};

/// An address on loopback at which nothing listens yet. While this exists, the kernel gives its port to nobody who asks
/// for a free one. A server with `SO_REUSEADDR` can listen there; dkc, Redis and Valkey set that option.
pub(crate) struct ReservedAddress {
    pub(crate) address: SocketAddr,
    /// Both ends of a connection. The accepted end keeps the port of its closed listener.
    _connection: [TcpStream; 2],
}

impl ReservedAddress {
    pub(crate) fn new() -> io::Result<ReservedAddress> {
        let reserve = || {
            let listener = TcpListener::bind("127.0.0.1:0")?;
            let address = listener.local_addr()?;
            Ok(ReservedAddress { address, _connection: [TcpStream::connect(address)?, listener.accept()?.0] })
        };
        reserve().map_err(|error: io::Error| io::Error::new(error.kind(), format!("cannot reserve a port: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// Without the reservations, the kernel would give out these ports about 70 times.
    #[test]
    fn nobody_who_asks_for_a_free_port_gets_a_reserved_one() {
        let reserved: Vec<_> = (0..100).map(|_| ReservedAddress::new().expect("a free port")).collect();
        let addresses: BTreeSet<_> = reserved.iter().map(|reserved| reserved.address).collect();
        for _ in 0..5_000 {
            let other = TcpListener::bind("127.0.0.1:0").and_then(|other| other.local_addr()).expect("a free port");
            assert!(!addresses.contains(&other), "{other} was given out twice");
        }
    }
}
