//! The ports that a node listens on, and the addresses that clients are told.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};

use crate::node_file::members::ClusterMember;
use crate::runtime::config::{Advertise, Config, Listen, resolve};
use crate::runtime::data_dir::node::Node;
use crate::runtime::net::{self, ListenError};
use crate::runtime::server::serve_error::ServeError;
use crate::types::cluster::{address_of, host_of};
use crate::types::ids::{NodeId, StoreId};
use crate::types::limits::{ADMIN_PORTS_ABOVE, CLIENT_PORT_DEFAULT};
use crate::types::location::StoreAddress;

/// How long a starting server waits for a port that is in use. After a server was killed, the kernel frees its sockets
/// only when it has cleaned up the server's io_uring.
const LISTEN_WAIT_MICROS_MAX: u64 = 5_000_000;
/// How long a starting server waits for the default admin port if it is in use.
const ADMIN_LISTEN_MICROS_MAX: u64 = 500_000;
/// The flag that sets the address of `/metrics`, for error messages.
const ADMIN_SETTING: &str = "--admin-listen";

/// Listening sockets of a node, one for each store.
pub(crate) struct Ports {
    pub(crate) clients: Vec<TcpListener>,
    /// `None` if no other node can connect to this one.
    pub(crate) peers: Vec<Option<TcpListener>>,
}

impl Ports {
    pub(crate) fn bind(config: &Config, node: &Node) -> Result<Ports, ServeError> {
        let stores = node.shape.stores;
        let own = node.member();
        let in_cluster = if node.nodes.is_empty() { None } else { own };
        let listen = match (&config.listen, in_cluster) {
            (Some(listen), _) => resolve_setting(listen)?,
            (None, Some(member)) => named_address(&member.clients, node)?,
            (None, None) => SocketAddr::from(([127, 0, 0, 1], CLIENT_PORT_DEFAULT)),
        };
        let setting = if config.join.is_some() && config.listen.is_none() { "--at" } else { "--listen" };
        let clients = net::bind(setting, listen, stores, LISTEN_WAIT_MICROS_MAX)?;
        let peer_listen = match (&config.peer_listen, own) {
            (Some(listen), _) => Some(resolve_setting(listen)?),
            (None, Some(member)) => Some(named_address(&member.peers, node)?),
            (None, None) => None,
        };
        let peers = match peer_listen {
            None => clients.iter().map(|_| None).collect(),
            Some(listen) => {
                net::bind("--peer-listen", listen, stores, LISTEN_WAIT_MICROS_MAX)?.into_iter().map(Some).collect()
            }
        };
        Ok(Ports { clients, peers })
    }

    /// Warns of host names that have led to loopback. To listen on all addresses instead would expose the server.
    pub(crate) fn warn_of_loopback_names(&self, config: &Config) {
        for (setting, listen, listener) in [
            ("--listen", &config.listen, self.clients.first()),
            ("--peer-listen", &config.peer_listen, self.peers.iter().flatten().next()),
        ] {
            let bound = listener.and_then(|listener| listener.local_addr().ok());
            if let Some(warning) =
                listen.as_ref().zip(bound).and_then(|(listen, bound)| loopback_warning(setting, listen, bound))
            {
                tracing::warn!("{warning}");
            }
        }
    }
}

fn loopback_warning(setting: &str, listen: &Listen, bound: SocketAddr) -> Option<String> {
    let name = listen.name().filter(|name| *name != "localhost" && bound.ip().is_loopback())?;
    Some(format!(
        "{name} resolves to {} here, so other machines cannot connect; to serve them, set {setting} 0.0.0.0:{} \
         --advertise {name}",
        bound.ip(),
        bound.port()
    ))
}

/// A bound address, with the host name of its setting if that has one. The name stays right when the machine moves.
pub(super) fn as_configured(listen: Option<&Listen>, bound: SocketAddr) -> String {
    listen.and_then(Listen::name).map_or_else(|| bound.to_string(), |name| format!("{name}:{}", bound.port()))
}

fn resolve_name(name: &str) -> Result<SocketAddr, ServeError> {
    resolve(name).map_err(|error| ServeError::Address(name.into(), error.to_string()))
}

fn resolve_setting(listen: &Listen) -> Result<SocketAddr, ServeError> {
    match listen {
        Listen::Address(address) => Ok(*address),
        Listen::Name(name) => resolve_name(name),
    }
}

/// The address that this node's file gives it. It may have been made on another machine.
fn named_address(named: &str, node: &Node) -> Result<SocketAddr, ServeError> {
    let mut address = resolve_name(named)?;
    if address.ip().is_loopback() && is_name_among_others(named, &node.nodes) {
        // Debian maps the host name to loopback in /etc/hosts. Other nodes resolve it to an address that this machine
        // does not know.
        tracing::info!(
            named,
            here = %address.ip(),
            "this machine's host name resolves to loopback here; listening on all addresses"
        );
        address.set_ip(Ipv4Addr::UNSPECIFIED.into());
    }
    Ok(address)
}

/// Whether an address has a host name while other nodes have, or will have, other hosts. Some systems resolve their own
/// host name to loopback.
fn is_name_among_others(named: &str, nodes: &[ClusterMember]) -> bool {
    let own = host_of(named);
    let is_name = own != "localhost" && own.trim_matches(['[', ']']).parse::<IpAddr>().is_err();
    is_name
        && (nodes.is_empty()
            || nodes.iter().any(|member| host_of(&member.peers) != own && host_of(&member.clients) != own))
}

/// Binds the admin port, for `/metrics` and the like. If nobody configured it and it is taken, uses a free port, or
/// none.
pub(crate) fn bind_admin(config: &Config, first: SocketAddr) -> Result<Option<TcpListener>, ServeError> {
    if let Some(listen) = &config.admin_listen {
        return Ok(net::bind(ADMIN_SETTING, resolve_setting(listen)?, 1, LISTEN_WAIT_MICROS_MAX)?.pop());
    }
    let is_any = config.listen.as_ref().is_some_and(Listen::has_any_port);
    let port = if is_any { Some(0) } else { first.port().checked_add(ADMIN_PORTS_ABOVE) };
    let Some(port) = port else { return Ok(None) };
    match net::bind(ADMIN_SETTING, (Ipv4Addr::LOCALHOST, port).into(), 1, ADMIN_LISTEN_MICROS_MAX) {
        Ok(mut bound) => Ok(bound.pop()),
        // Other programs use this port by default, too, such as dcgm-exporter.
        Err(error) => match net::bind(ADMIN_SETTING, (Ipv4Addr::LOCALHOST, 0).into(), 1, 0) {
            Ok(mut bound) => {
                let listener = bound.pop();
                let address = listener.as_ref().and_then(|listener| listener.local_addr().ok()).map(|a| a.to_string());
                tracing::warn!(
                    port,
                    %error,
                    address,
                    "the default admin port is taken, so /metrics and /status use another one; set it with \
                     --admin-listen"
                );
                Ok(listener)
            }
            Err(_) => {
                tracing::warn!(port, %error, "cannot bind an admin port; /metrics and /status are not available");
                Ok(None)
            }
        },
    }
}

pub(crate) fn bound_addresses(listeners: &[TcpListener]) -> Result<Vec<SocketAddr>, ServeError> {
    let addresses = listeners.iter().map(TcpListener::local_addr).collect::<io::Result<_>>();
    addresses.map_err(|error| ServeError::Process("read the address of a listening socket", error))
}

/// The addresses at which clients are told to reach each store of this node, and of those that the cluster was created
/// with.
pub(crate) fn advertised_addresses(
    advertise: Option<&Advertise>,
    listen: Option<&Listen>,
    node: &Node,
    bound: &[SocketAddr],
) -> Result<Vec<StoreAddress>, ServeError> {
    let address = |store: u16, bound: &SocketAddr| match advertise {
        None => Ok(as_configured(listen, *bound)),
        Some(Advertise { host, port: None }) => Ok(format!("{host}:{}", bound.port())),
        Some(Advertise { host, port: Some(first) }) => match first.checked_add(store) {
            Some(port) => Ok(format!("{host}:{port}")),
            None => {
                let port = u32::from(*first) + u32::from(store);
                Err(ListenError::NoSuchPort { store, port, setting: "--advertise" })
            }
        },
    };
    let own = (0..).zip(bound).map(|(store, bound)| {
        Ok(StoreAddress { node: node.node, store: StoreId(store), address: address(store, bound)? })
    });
    let mut own: Vec<StoreAddress> = own.collect::<Result<_, ListenError>>()?;

    // Without --advertise, a node of a cluster tells clients the addresses from its node file.
    if let Some(member) = node.member()
        && advertise.is_none()
        && !node.nodes.is_empty()
    {
        own = member.client_addresses().collect();
    }

    // In the order of `cluster.toml`, which also numbers the nodes.
    let mut addresses = Vec::new();
    for member in &node.nodes {
        match member.node == node.node {
            true => addresses.append(&mut own),
            false => addresses.extend(member.client_addresses()),
        }
    }
    addresses.append(&mut own);
    Ok(addresses)
}

/// The address of this node's first store among those that clients are told. Empty if the ports of the other stores do
/// not follow it, as with port 0: then other nodes cannot name them.
pub(crate) fn first_address(node: NodeId, told: &[StoreAddress]) -> String {
    let mut own = told.iter().filter(|one| one.node == node);
    let first = own.clone().next().map_or("", |one| &one.address);
    let follow = own.all(|one| address_of(first, one.store).as_ref() == Some(&one.address));
    if follow { first.into() } else { String::new() }
}

#[cfg(test)]
mod tests {
    use crate::runtime::config::Shape;
    use crate::runtime::server::ports::*;
    use crate::types::ids::{ClusterId, FormatLevel, NodeId};

    #[test]
    fn a_machine_that_takes_its_own_name_for_loopback_is_noticed() {
        let nodes = |hosts: [&str; 2]| {
            let member = |host: &&str| ClusterMember {
                node: NodeId(1),
                stores: 1,
                clients: format!("{host}:7400"),
                peers: format!("{host}:8400"),
                met: None,
            };
            hosts.iter().map(member).collect::<Vec<_>>()
        };
        assert!(is_name_among_others("db1:8400", &nodes(["db1", "db2"])));
        assert!(is_name_among_others("db1:8400", &[]), "the others will join");
        assert!(!is_name_among_others("db1:8400", &nodes(["db1", "db1"])), "all on one machine");
        for host in ["localhost", "127.0.0.1", "[::1]"] {
            assert!(!is_name_among_others(&format!("{host}:8400"), &nodes([host, "db2"])), "{host}");
        }
    }

    #[test]
    fn clients_are_told_what_they_can_reach() {
        let shape = Shape { stores: 2, shards: 2, segment_bytes: 1 << 20 };
        let node = Node {
            cluster: ClusterId(1),
            node: NodeId(9),
            incarnation: 1,
            routing_seed: 0,
            secrets: None,
            shape,
            copies: 1,
            is_factor_chosen: false,
            nodes: Vec::new(),
            own: None,
            join: None,
            removed: false,
            opened: true,
            level: FormatLevel::NEWEST,
            founding_level: FormatLevel::NEWEST,
        };
        let bound: Vec<SocketAddr> = ["[::1]:7400", "[::1]:7401"].map(|a| a.parse().expect("an address")).into();
        let told = |advertise: Option<Advertise>| {
            let addresses = advertised_addresses(advertise.as_ref(), None, &node, &bound).expect("ports that exist");
            assert!(addresses.iter().all(|address| address.node == NodeId(9)));
            assert_eq!(addresses.iter().map(|address| address.store.0).collect::<Vec<_>>(), [0, 1]);
            addresses.into_iter().map(|address| address.address).collect::<Vec<_>>()
        };
        assert_eq!(told(None), ["[::1]:7400", "[::1]:7401"]);
        assert_eq!(told(Some(Advertise { host: "db1".into(), port: None })), ["db1:7400", "db1:7401"]);
        assert_eq!(told(Some(Advertise { host: "db1".into(), port: Some(80) })), ["db1:80", "db1:81"]);
        let named = advertised_addresses(None, Some(&Listen::Name("db1:0".into())), &node, &bound);
        assert_eq!(named.expect("ports that exist")[1].address, "db1:7401");
        let last = Advertise { host: "db1".into(), port: Some(u16::MAX) };
        let error =
            advertised_addresses(Some(&last), None, &node, &bound).expect_err("there is no port 65536").to_string();
        assert!(error.contains("65536") && error.contains("--advertise"), "{error}");
    }

    #[test]
    fn a_host_name_that_leads_to_loopback_is_a_warning() {
        let warning =
            |name: &str, ip: [u8; 4]| loopback_warning("--listen", &Listen::Name(name.into()), (ip, 7).into());
        assert!(
            warning("db1:7", [127, 0, 1, 1]).is_some_and(|text| text.ends_with("--listen 0.0.0.0:7 --advertise db1"))
        );
        assert_eq!([warning("db1:7", [10, 0, 0, 1]), warning("localhost:7", [127, 0, 0, 1])], [None, None]);
    }
}
