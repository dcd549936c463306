//! The ports of a new local cluster: those that follow a given one, or free ones.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use socket2::{Domain, Socket, Type};

use crate::runtime::data_dir::node::NodeError;
use crate::runtime::server::serve_error::ServeError;
use crate::types::limits::{ADMIN_PORTS_ABOVE, PEER_PORTS_ABOVE};

/// How many free ports are tried for one address of a node, until enough ports after it are free too.
const ATTEMPTS_MAX: usize = 1_000;

/// The ports of all nodes.
#[derive(Default)]
pub(super) struct ClusterPorts {
    /// The addresses of each node, for clients and for other nodes.
    pub(super) addresses: Vec<(String, String)>,
    /// Sockets on the ports that the kernel has chosen. Without them it could give a port to another program before the
    /// node listens. Only the process that creates the cluster has them.
    reservations: Vec<Socket>,
}

impl ClusterPorts {
    /// Chooses `listen` and the ports that follow. If its port is 0, reserves free ports until the result is dropped.
    pub(super) fn choose(listen: SocketAddr, nodes: usize, stores: u16) -> Result<ClusterPorts, ServeError> {
        if listen.port() != 0 {
            return Ok(ClusterPorts { addresses: addresses_from(listen, nodes, stores)?, reservations: Vec::new() });
        }

        let mut ports = ClusterPorts::default();
        let failed = |error| ServeError::Process("find free ports", error);
        for _ in 0..nodes {
            let clients = ports.reserve_free(listen, stores, Some(ADMIN_PORTS_ABOVE)).map_err(failed)?;
            let peers = ports.reserve_free(listen, stores, None).map_err(failed)?;
            ports.addresses.push((clients.to_string(), peers.to_string()));
        }
        Ok(ports)
    }

    /// Reserves a free port, the ports of the further stores, and the admin port that is `admin_above` it.
    fn reserve_free(&mut self, any: SocketAddr, stores: u16, admin_above: Option<u16>) -> io::Result<SocketAddr> {
        for _ in 0..ATTEMPTS_MAX {
            let socket = reserve(any)?;
            let first = socket.local_addr()?.as_socket().ok_or(io::ErrorKind::AddrNotAvailable)?;
            let store_ports = (1..stores).map(|above| (any.ip(), above));
            let admin_port = admin_above.map(|above| (Ipv4Addr::LOCALHOST.into(), above));
            let others = store_ports.chain(admin_port).map(|(ip, above)| {
                reserve(SocketAddr::new(ip, first.port().checked_add(above).ok_or(io::ErrorKind::AddrInUse)?))
            });
            match others.collect::<io::Result<Vec<_>>>() {
                Ok(others) => {
                    self.reservations.extend(others.into_iter().chain([socket]));
                    return Ok(first);
                }
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                Err(error) => return Err(error),
            }
        }
        Err(io::ErrorKind::AddrInUse.into())
    }
}

/// Binds a socket that does not listen. The kernel then gives its port to nobody who asks for a free one, and refuses
/// connections. A node can still listen there, because both sockets have `SO_REUSEADDR`.
fn reserve(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    // With the option set first, a port that is reserved already could be reserved again.
    socket.bind(&address.into())?;
    socket.set_reuse_address(true)?;
    Ok(socket)
}

fn addresses_from(listen: SocketAddr, nodes: usize, stores: u16) -> Result<Vec<(String, String)>, NodeError> {
    if nodes * usize::from(stores) > usize::from(PEER_PORTS_ABOVE) {
        return Err(NodeError::Impossible(format!(
            "{nodes} nodes of {stores} stores need more than the {PEER_PORTS_ABOVE} ports above {listen}; choose fewer \
             stores"
        )));
    }

    let address = |port: u16| SocketAddr::new(listen.ip(), port).to_string();
    let addresses = (0..nodes as u16).map(|node| {
        let clients = listen.port().checked_add(node * stores)?;
        Some((address(clients), address(clients.checked_add(PEER_PORTS_ABOVE)?)))
    });
    let too_high = || NodeError::Impossible(format!("there are not enough ports above {}", listen.port()));
    addresses.collect::<Option<_>>().ok_or_else(too_high)
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use crate::runtime::commands::local::ports::*;
    use crate::runtime::net;

    fn loopback(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    #[test]
    fn the_ports_of_many_nodes_do_not_overlap() {
        let last = ClusterPorts::choose(loopback(7_400), 100, 10).expect("enough ports").addresses.pop();
        assert_eq!(last, Some(("127.0.0.1:8390".into(), "127.0.0.1:9390".into())));
        assert!(ClusterPorts::choose(loopback(7_400), 100, 11).is_err());
    }

    #[test]
    fn free_ports_stay_reserved_before_and_after_a_node_listens() {
        let ports = ClusterPorts::choose(loopback(0), 3, 2).expect("free ports");
        assert_eq!(ports.addresses.len(), 3);
        let port_of = |address: &str| address.parse::<SocketAddr>().expect("an address").port();
        for (clients, peers) in &ports.addresses {
            let (clients, peers) = (port_of(clients), port_of(peers));
            for address in [clients, clients + 1, clients + ADMIN_PORTS_ABOVE, peers, peers + 1].map(loopback) {
                let is_reserved = || reserve(address).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse);
                assert!(is_reserved(), "{address}");
                assert!(TcpStream::connect(address).is_err(), "{address} accepts before the node starts");
                drop(net::bind("--listen", address, 1, 0).expect("the node can listen"));
                assert!(is_reserved(), "{address}");
            }
        }
    }
}
