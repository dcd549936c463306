//! The members of a cluster, as the cluster file and the node file list them, and the addresses of their stores.

use serde::{Deserialize, Serialize};

use super::checksum::hex;
use crate::types::cluster::address_of;
pub use crate::types::cluster::is_loopback;
use crate::types::ids::{NodeId, NodeNumber, StoreId};
use crate::types::limits::{PEER_PORTS_ABOVE, STORES_MAX};
use crate::types::location::{StoreAddress, StoreLocation};
use crate::types::operator::Invitation;

/// A node of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterMember {
    /// Its id.
    #[serde(with = "id")]
    pub node: NodeId,
    /// Number of its stores.
    pub stores: u16,
    /// host:port of store 0 for clients. The other stores use the ports that follow.
    pub clients: String,
    /// The same for stores of other nodes.
    pub peers: String,
    /// The incarnation that this node has met; `None` if it has not met the other one yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub met: Option<u64>,
}

mod id {
    use super::NodeId;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(id: &NodeId, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u64(id.0)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<NodeId, D::Error> {
        u64::deserialize(deserializer).map(NodeId)
    }
}

impl ClusterMember {
    /// Checks its fields.
    ///
    /// # Errors
    /// One line for people.
    pub fn check(&self) -> Result<(), String> {
        if !(1..=STORES_MAX).contains(&usize::from(self.stores)) {
            return Err(format!("a node has 1 to {STORES_MAX} stores, not {}", self.stores));
        }
        for address in [&self.clients, &self.peers] {
            if address_of(address, StoreId(self.stores - 1)).is_none() {
                return Err(format!(
                    "{address} is not a valid HOST:PORT with a port for each of {} stores",
                    self.stores
                ));
            }
        }
        Ok(())
    }

    /// Its stores.
    pub fn locations(&self) -> impl Iterator<Item = StoreLocation> + use<> {
        let node = self.node;
        (0..self.stores).map(move |store| StoreLocation { node, store: StoreId(store) })
    }

    /// The addresses of its stores for clients.
    pub fn client_addresses(&self) -> impl Iterator<Item = StoreAddress> {
        self.locations().filter_map(|StoreLocation { node, store }| {
            address_of(&self.clients, store).map(|address| StoreAddress { node, store, address })
        })
    }

    /// The addresses of its stores for other nodes.
    pub fn peer_addresses(&self) -> impl Iterator<Item = (StoreLocation, String)> {
        self.locations()
            .filter_map(|location| address_of(&self.peers, location.store).map(|address| (location, address)))
    }
}

/// The default address of a node for other nodes, given that for clients. `None` if there is no such port.
#[must_use]
pub fn peers_above(clients: &str) -> Option<String> {
    let (host, port) = clients.rsplit_once(':')?;
    Some(format!("{host}:{}", port.parse::<u16>().ok()?.checked_add(PEER_PORTS_ABOVE)?))
}

/// How a node joins, or has joined, a cluster that was there before it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JoinRecord {
    /// The number of its invitation.
    #[serde(with = "hex")]
    pub invitation: u64,
    /// The number of the node that it replaces; 0: none.
    pub replaces: u32,
    /// The code that proves that a node of the cluster has made the invitation.
    #[serde(with = "hex")]
    pub mac: u128,
    /// Addresses of the cluster for clients. The node asks there to be admitted.
    pub contacts: Vec<String>,
    /// Its number in the cluster; 0: it was not admitted yet.
    pub number: u32,
    /// What the node needs until it is admitted, from format level 5 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending: Option<PendingAdmission>,
}

/// What a new node needs to request the cluster's secret. The admission erases it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PendingAdmission {
    /// When the invitation expires.
    pub expires_unix_seconds: u64,
    /// The random number from which the node's id and incarnation are derived.
    #[serde(with = "hex")]
    pub proof: u128,
    /// The certificate of the cluster's CA, as PEM.
    pub ca: String,
}

impl std::fmt::Debug for PendingAdmission {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PendingAdmission")
    }
}

impl JoinRecord {
    /// For a node that was not admitted yet.
    #[must_use]
    pub fn new(invitation: &Invitation, contacts: Vec<String>) -> JoinRecord {
        let Invitation { number, replaces, mac } = *invitation;
        JoinRecord {
            invitation: number,
            replaces: replaces.unwrap_or_default().0,
            mac,
            contacts,
            number: 0,
            pending: None,
        }
    }

    /// The invitation.
    #[must_use]
    pub fn invitation(&self) -> Invitation {
        let replaces = Some(NodeNumber(self.replaces)).filter(|node| *node != NodeNumber(0));
        Invitation { number: self.invitation, replaces, mac: self.mac }
    }
}

#[cfg(test)]
mod tests {
    use crate::node_file::members::*;

    #[test]
    fn stores_use_consecutive_ports() {
        let member = |clients: &str| ClusterMember {
            node: NodeId(1),
            stores: 2,
            clients: clients.into(),
            peers: "db1:8400".into(),
            met: None,
        };
        let addresses: Vec<String> = member("[::1]:7400").client_addresses().map(|one| one.address).collect();
        assert_eq!(addresses, ["[::1]:7400", "[::1]:7401"]);
        assert_eq!(member("x:1").peer_addresses().map(|(_, address)| address).collect::<Vec<_>>().len(), 2);
        assert!(member("db1:7400").check().is_ok());
        for clients in ["db1", ":7400", "db1:0", "db1:65535", "db1:x", ""] {
            assert!(member(clients).check().is_err(), "{clients}");
        }
    }
}
