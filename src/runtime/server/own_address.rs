//! The address at which other nodes are told to reach this one.
//!
//! `--peer-listen` together with a new `--advertise` moves any node: a founder, one that has joined, or a single
//! server. The node saves the address, and tells each node to which it connects. The controller then writes it into the
//! log.
//!
//! But a node of a cluster may have `--advertise` only for its clients, and other nodes may reach it through a private
//! network or a proxy. Such a node must keep its address.

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};

use super::ports::{Ports, as_configured};
use super::serve_error::ServeError;
use crate::cluster::state::ClusterState;
use crate::node_file::members::{ClusterMember, is_loopback};
use crate::runtime::config::{Config, resolve};
use crate::runtime::data_dir::node::{Node, NodeError};

/// The value of [`Node::own`] for this start. `clients` is the address that clients are told.
pub(super) fn own_addresses(
    config: &Config,
    node: &Node,
    nodes: &ClusterState,
    clients: String,
    ports: &Ports,
) -> Result<Option<ClusterMember>, ServeError> {
    let bound = ports.peers.iter().flatten().map(TcpListener::local_addr).collect::<io::Result<Vec<SocketAddr>>>();
    let bound = bound.map_err(|error| ServeError::Process("read the address of a listening socket", error))?;
    let Some(&first) = bound.first() else { return Ok(node.own.clone()) };
    let advertise = if config.peer_listen.is_some() { config.advertise.as_ref() } else { None };
    let port = PeerPort {
        bound: first,
        listened: as_configured(config.peer_listen.as_ref(), first),
        advertised: advertise.map(|advertise| format!("{}:{}", advertise.host, first.port())),
    };

    let in_cluster = if node.nodes.is_empty() { None } else { node.member() };
    let (clients, peers) = match in_cluster {
        None => (clients, port.of_single_server(config, node)?),
        // `join` has flags of its own for the addresses.
        Some(_) if config.join.is_some() => return Ok(node.own.clone()),
        Some(saved) => {
            let is_new = is_advertise_new(nodes, saved, &clients);
            let moved = port.after_move(&saved.peers, is_new, |address| leads_to(address, first));
            let Some(peers) = moved else { return Ok(node.own.clone()) };
            // Without `--listen`, the saved address is the one to listen on.
            (if config.listen.is_some() { clients } else { saved.clients.clone() }, peers.to_owned())
        }
    };

    let follow = (0..).zip(&bound).all(|(store, address)| first.port().checked_add(store) == Some(address.port()));
    if !follow || clients.is_empty() {
        let what = "other nodes find the stores of this node at consecutive ports; choose other ports than 0";
        return Err(NodeError::Impossible(what.into()).into());
    }
    Ok(Some(ClusterMember { node: node.node, stores: node.shape.stores, clients, peers, met: None }))
}

/// The first port for other nodes.
struct PeerPort {
    bound: SocketAddr,
    /// With the host of `--peer-listen`.
    listened: String,
    /// With the host of `--advertise`, if both settings are given.
    advertised: Option<String>,
}

impl PeerPort {
    /// The address of a node that was created alone. No cluster file or invitation has given it one.
    fn of_single_server(self, config: &Config, node: &Node) -> Result<String, ServeError> {
        match (self.advertised, &node.own) {
            (Some(advertised), _) => Ok(advertised),
            // Other nodes that know the IP address may be unable to resolve its name.
            (None, Some(own)) if config.peer_listen.is_none() || own.peers.parse() == Ok(self.bound) => {
                Ok(own.peers.clone())
            }
            _ if self.bound.ip().is_unspecified() => Err(ServeError::UnknownAddress("--peer-listen", self.bound)),
            _ => Ok(self.listened),
        }
    }

    /// The address that replaces the `saved` one, if the node has moved.
    fn after_move(&self, saved: &str, is_advertise_new: bool, leads_here: impl Fn(&str) -> bool) -> Option<&str> {
        let advertised = self.advertised.as_deref()?;
        if advertised == self.listened {
            // With unchanged settings, the saved address may be this host's name. A port on loopback is behind a proxy.
            let stays = (!is_advertise_new && leads_here(saved)) || (is_loopback(advertised) && !is_loopback(saved));
            return (!stays).then_some(advertised);
        }
        if !is_advertise_new {
            return None;
        }

        // A host that does not lead to this port is only for clients, unless nothing else is left, as behind a NAT.
        let new = if leads_here(advertised) {
            advertised
        } else if leads_here(saved) {
            return None;
        } else if self.bound.ip().is_unspecified() {
            advertised
        } else {
            &self.listened
        };
        (is_loopback(saved) || !is_loopback(new)).then_some(new)
    }
}

/// Whether the cluster has last heard other addresses from this node. False if it has heard none yet.
fn is_advertise_new(nodes: &ClusterState, saved: &ClusterMember, clients: &str) -> bool {
    let known = nodes.find(saved.node).map(|(_, record)| &record.description);
    known.is_some_and(|known| known.incarnation != 0 && (known.clients != clients || known.peers != saved.peers))
}

/// Whether an address is that of a listening socket of this machine.
fn leads_to(address: &str, bound: SocketAddr) -> bool {
    let Ok(address) = resolve(address) else { return false };
    let is_local = || UdpSocket::bind((address.ip(), 0)).is_ok();
    address == bound || (address.port() == bound.port() && bound.ip().is_unspecified() && is_local())
}

#[cfg(test)]
mod tests {
    use crate::cluster::state::ClusterCommand;
    use crate::runtime::server::own_address::*;
    use crate::types::cluster::NodeDescription;
    use crate::types::ids::NodeId;

    /// The new address of a node that was at `old:8`. The addresses in `here` lead to its port.
    fn moved(listened: &str, advertised: Option<&str>, is_new: bool, here: &[&str]) -> Option<String> {
        let bound = listened.parse().expect("an address");
        let port = PeerPort { bound, listened: listened.into(), advertised: advertised.map(str::to_owned) };
        port.after_move("old:8", is_new, |address| here.contains(&address)).map(str::to_owned)
    }

    #[test]
    fn changing_both_the_listen_and_the_advertised_address_updates_the_peer_address() {
        for (case, listened, advertised, is_new, here, expected) in [
            ("both name one host", "10.0.0.2:8", "10.0.0.2:8", false, &[][..], "10.0.0.2:8"),
            ("it gets a name", "10.0.0.1:8", "db:8", true, &["db:8", "old:8"], "db:8"),
            ("behind a NAT", "0.0.0.0:8", "db:8", true, &[], "db:8"),
            ("two networks", "10.0.0.2:8", "public:8", true, &[], "10.0.0.2:8"),
        ] {
            assert_eq!(moved(listened, Some(advertised), is_new, here).as_deref(), Some(expected), "{case}");
        }
    }

    #[test]
    fn a_host_for_clients_moves_no_node() {
        for (case, advertised, is_new, here) in [
            ("only one setting", None, true, &[][..]),
            ("the settings are as before", Some("public:8"), false, &["public:8"]),
            ("only the old address leads here", Some("public:8"), true, &["old:8"]),
            ("a published port of a container", Some("localhost:8"), true, &["localhost:8"]),
        ] {
            assert_eq!(moved("0.0.0.0:8", advertised, is_new, here), None, "{case}");
        }
    }

    #[test]
    fn an_upgrade_alone_moves_no_node() {
        assert_eq!(moved("10.0.0.2:8", Some("10.0.0.2:8"), false, &["old:8"]), None, "it keeps its name");
        assert_eq!(moved("127.0.0.1:8", Some("127.0.0.1:8"), false, &[]), None, "it is behind a proxy");
    }

    #[test]
    fn an_address_is_new_until_the_cluster_has_it() {
        let node = NodeId(1);
        let saved = ClusterMember { node, stores: 1, clients: "old:7".into(), peers: "old:8".into(), met: None };
        let mut nodes = ClusterState::default();
        assert!(!is_advertise_new(&nodes, &saved, "public:7"), "the first start");

        let known = NodeDescription {
            node,
            incarnation: 1,
            stores: 1,
            clients: "public:7".into(),
            peers: "old:8".into(),
            ..NodeDescription::default()
        };
        nodes.apply(&ClusterCommand::Found(vec![known], 1)).expect("the first node");
        assert!(!is_advertise_new(&nodes, &saved, "public:7"));
        assert!(is_advertise_new(&nodes, &saved, "new:7"));
        assert!(
            is_advertise_new(&nodes, &ClusterMember { peers: "typo:8".into(), ..saved }, "public:7"),
            "a move is undone"
        );
    }
}
