//! The nodes of a cluster, as the meta shard stores them and as operators see them.

use super::closing::ClosingChange;
use super::ids::{FormatLevel, Micros, NamespaceId, NodeId, NodeNumber, Revision, ShardId, StoreId, UnixSeconds};
use super::limits::EVENT_TTL_SECONDS_DEFAULT;
use super::limits::{DEAD_AFTER_MICROS_DEFAULT, ZONE_BYTES_MAX};
use super::location::{StoreAddress, StoreLocation};
use super::metering::Metering;
use super::namespace::{Namespace, NamespaceChange};

/// What a node says about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeDescription {
    /// Its id.
    pub node: NodeId,
    /// Random number that was drawn when it was formatted. 0: not known yet.
    pub incarnation: u64,
    /// Number of its stores.
    pub stores: u16,
    /// Its failure domain: a rack, a data center, or nothing. Replicas of a shard are placed in different zones if
    /// possible.
    pub zone: String,
    /// host:port of store 0 for clients. The other stores use the ports that follow.
    pub clients: String,
    /// The same for other nodes. Empty: no other node can connect to it.
    pub peers: String,
    /// Memory limit of the counters of each store, bytes. 0: not known yet.
    pub memory_bytes_max: u64,
}

/// What operators have decided about a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum NodeState {
    /// It may have replicas.
    #[default]
    Active = 0,
    /// It is decommissioned: its replicas move to other nodes, and then it is removed.
    Leaving = 1,
    /// It was permanently removed. All other nodes refuse it.
    Removed = 2,
}

/// Settings of the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterSettings {
    /// Replicas of each shard.
    pub copies: u8,
    /// How long a node may be unreachable before its shards are re-replicated, microseconds.
    pub dead_after_micros: u64,
    /// Whether replicas and leaders are moved to balance the load.
    pub balance: bool,
}

impl Default for ClusterSettings {
    fn default() -> ClusterSettings {
        ClusterSettings { copies: 1, dead_after_micros: DEAD_AFTER_MICROS_DEFAULT, balance: true }
    }
}

/// New values for some settings of the cluster. The others stay as they are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SettingsChange {
    /// See [`ClusterSettings::copies`]. Once it is set, it no longer grows with the cluster.
    pub copies: Option<u8>,
    /// See [`ClusterSettings::dead_after_micros`].
    pub dead_after_micros: Option<u64>,
    /// See [`ClusterSettings::balance`].
    pub balance: Option<bool>,
}

impl SettingsChange {
    /// The settings after this change.
    #[must_use]
    pub fn applied_to(self, before: ClusterSettings) -> ClusterSettings {
        ClusterSettings {
            copies: self.copies.unwrap_or(before.copies),
            dead_after_micros: self.dead_after_micros.unwrap_or(before.dead_after_micros),
            balance: self.balance.unwrap_or(before.balance),
        }
    }
}

impl NodeState {
    /// The state with this number, if this version knows it.
    #[must_use]
    pub fn from_u8(number: u8) -> Option<NodeState> {
        [NodeState::Active, NodeState::Leaving, NodeState::Removed].get(usize::from(number)).copied()
    }
}

impl NodeDescription {
    /// The locations of its stores.
    pub fn locations(&self) -> impl Iterator<Item = StoreLocation> + use<> {
        let node = self.node;
        (0..self.stores).map(move |store| StoreLocation { node, store: StoreId(store) })
    }

    /// The addresses of its stores for clients.
    pub fn client_addresses(&self) -> impl Iterator<Item = StoreAddress> {
        self.addresses(&self.clients)
    }

    /// The addresses of its stores for other nodes.
    pub fn peer_addresses(&self) -> impl Iterator<Item = StoreAddress> {
        self.addresses(&self.peers)
    }

    fn addresses<'a>(&'a self, first: &'a str) -> impl Iterator<Item = StoreAddress> + 'a {
        let address = |StoreLocation { node, store }| {
            address_of(first, store).map(|address| StoreAddress { node, store, address })
        };
        self.locations().filter_map(address)
    }

    /// The host in its address for other nodes, in lower case. `None` without such an address, and on loopback: there,
    /// each node stands for a machine of its own.
    #[must_use]
    pub fn host(&self) -> Option<String> {
        (!self.peers.is_empty() && !is_loopback(&self.peers)).then(|| host_of(&self.peers).to_ascii_lowercase())
    }

    /// Whether the zone has a valid name.
    #[must_use]
    pub fn has_valid_zone(&self) -> bool {
        self.zone.len() <= ZONE_BYTES_MAX && !self.zone.chars().any(|letter| letter.is_control() || letter == ',')
    }
}

/// The address of a store, given that of store 0. `None` if that has no valid port, or the port would be too high.
#[must_use]
pub fn address_of(first: &str, store: StoreId) -> Option<String> {
    let (host, port) = first.rsplit_once(':')?;
    let port = port.parse::<u16>().ok().filter(|&port| port > 0 && !host.is_empty())?.checked_add(store.0)?;
    Some(format!("{host}:{port}"))
}

/// The host of a `host:port`.
#[must_use]
pub fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Whether a `host:port` means the machine on which it is used. Names are not resolved: some machines map their own
/// name to loopback, and other machines still reach them by it.
#[must_use]
pub fn is_loopback(address: &str) -> bool {
    let host = host_of(address).trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|ip: core::net::IpAddr| ip.is_loopback())
}

/// A change that an operator asks for, or a new node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterChange {
    /// A new node joins. Asking again gets the same reply.
    Join {
        /// The number of its invitation, which admits one node.
        invitation: u64,
        /// The node that it replaces, which is decommissioned.
        replaces: Option<NodeNumber>,
        /// The node.
        description: NodeDescription,
    },
    /// Drain a node: for this time it leads nothing, and its shards are not re-replicated. 0 ends it.
    Drain {
        /// The node.
        node: NodeNumber,
        /// For how long, microseconds.
        micros: u64,
    },
    /// Move all replicas of a node to others, and then remove it permanently.
    Decommission(NodeNumber),
    /// Cancel a decommission. What has moved does not move back by itself.
    Recommission(NodeNumber),
    /// Replace all settings.
    Configure(ClusterSettings),
    /// Change some settings. Needs format level 12.
    ChangeSettings(SettingsChange),
    /// Create a namespace. Asking again with the same settings changes nothing. The number is given out by the cluster.
    CreateNamespace(Namespace),
    /// Delete all keys of a namespace.
    ClearNamespace {
        /// The namespace.
        id: NamespaceId,
        /// When it was last cleared. If it was cleared again since, this changes nothing: so a late copy of the request
        /// does no harm.
        after: Revision,
    },
    /// Remove a namespace permanently.
    DropNamespace(NamespaceId),
    /// Remove a namespace, but only if it has neither periods nor bounds. Needs format level 4, like the next two.
    DropPlainNamespace(NamespaceId),
    /// Change the settings of a namespace.
    SetNamespace {
        /// The namespace.
        id: NamespaceId,
        /// What changes.
        change: NamespaceChange,
        /// A random number that all attempts of the request share, so that a late one does not undo a later change.
        nonce: u64,
    },
    /// All shards know the namespaces as of this revision, so the clears and drops up to it are complete.
    SettleNamespaces(Revision),
    /// Split all shards until there are at least this many. 0 removes the setting; shards are never merged. Needs
    /// format level 6.
    SetMinShards(u32),
    /// Create a namespace for a Redis client's sorted set, unless it exists. Needs format level 12, like the next one.
    CreateSet(String),
    /// Delete a sorted set: drop the namespace if only `CreateSet` has asked for it, and otherwise clear it. Refused if
    /// it has periods or bounds.
    DeleteSet {
        /// The namespace.
        id: NamespaceId,
        /// As in `ClearNamespace`.
        after: Revision,
    },
    /// Close or reopen periods. Needs format level 12.
    ChangeClosing {
        /// The namespace.
        id: NamespaceId,
        /// What changes.
        change: ClosingChange,
        /// The revision of the closing that the client has read, so that a late attempt does not undo a later change.
        after: Revision,
        /// The cluster's time at the gateway.
        now: UnixSeconds,
    },
    /// All shards know a pending closing, and have no holds left in its periods. Only gateways send it.
    CompleteClosing {
        /// The namespace.
        id: NamespaceId,
        /// A time in the newest of these periods.
        through: UnixSeconds,
        /// The revision of the closing that the shards know.
        after: Revision,
    },
}

impl ClusterChange {
    /// The format level that it needs.
    #[must_use]
    pub fn level(&self) -> FormatLevel {
        match self {
            ClusterChange::CreateNamespace(wanted) if wanted.is_one_shard => FormatLevel::ONE_SHARD,
            ClusterChange::CreateNamespace(wanted) if wanted.is_prepaid() => FormatLevel::WRITE_RULES,
            ClusterChange::CreateNamespace(wanted) if wanted.metering != Metering::Off => FormatLevel::METERING,
            ClusterChange::CreateNamespace(wanted) if wanted.id_ttl_seconds != EVENT_TTL_SECONDS_DEFAULT => {
                FormatLevel::ID_TTLS
            }
            ClusterChange::SetNamespace { change, .. } if change.id_ttl_seconds.is_some() => FormatLevel::ID_TTLS,
            ClusterChange::SetMinShards(_) => FormatLevel::SPLITS,
            ClusterChange::ChangeSettings(_) => FormatLevel::CHOSEN_SETTINGS,
            ClusterChange::ChangeClosing { change: ClosingChange::ForceClose(_), .. }
            | ClusterChange::CompleteClosing { .. } => FormatLevel::CLOSING_WAITS,
            ClusterChange::ChangeClosing { .. } => FormatLevel::CLOSED_PERIODS,
            ClusterChange::CreateSet(_) | ClusterChange::DeleteSet { .. } => FormatLevel::REDIS_SETS,
            ClusterChange::Join { .. }
            | ClusterChange::Drain { .. }
            | ClusterChange::Decommission(_)
            | ClusterChange::Recommission(_)
            | ClusterChange::Configure(_) => FormatLevel::CLUSTERS,
            ClusterChange::CreateNamespace(_)
            | ClusterChange::ClearNamespace { .. }
            | ClusterChange::DropNamespace(_) => FormatLevel::TIMES,
            ClusterChange::DropPlainNamespace(_)
            | ClusterChange::SetNamespace { .. }
            | ClusterChange::SettleNamespaces(_) => FormatLevel::NAMESPACE_SETTINGS,
        }
    }

    /// The format level that it needs, if it is about namespaces.
    #[must_use]
    pub fn namespaces_level(&self) -> Option<FormatLevel> {
        match self {
            ClusterChange::CreateNamespace(_)
            | ClusterChange::ClearNamespace { .. }
            | ClusterChange::DropNamespace(_)
            | ClusterChange::DropPlainNamespace(_)
            | ClusterChange::SetNamespace { .. }
            | ClusterChange::CreateSet(_)
            | ClusterChange::DeleteSet { .. }
            | ClusterChange::ChangeClosing { .. }
            | ClusterChange::CompleteClosing { .. }
            | ClusterChange::SettleNamespaces(_) => Some(self.level()),
            ClusterChange::Join { .. }
            | ClusterChange::Drain { .. }
            | ClusterChange::Decommission(_)
            | ClusterChange::Recommission(_)
            | ClusterChange::Configure(_)
            | ClusterChange::ChangeSettings(_)
            | ClusterChange::SetMinShards(_) => None,
        }
    }
}

/// The state of the cluster, as its controller sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterStatus {
    /// Counts the changes of nodes, settings and placements.
    pub revision: Revision,
    /// The settings.
    pub settings: ClusterSettings,
    /// All nodes, by number, including removed ones.
    pub nodes: Vec<NodeStatus>,
    /// Number of shards, with the meta shard.
    pub shards: u32,
    /// Shards with fewer live replicas than wanted.
    pub shards_lacking_copies: u32,
    /// Shards without a reachable leader.
    pub shards_without_leader: u32,
    /// What cannot be done at the moment, and why: one line for people each.
    pub problems: Vec<String>,
    /// The setting of [`ClusterChange::SetMinShards`]; 0: not set.
    pub min_shards: u32,
    /// Number of splits since the cluster was created. Each adds one shard.
    pub splits: u32,
    /// Number of further splits that the planner wants.
    pub splits_pending: u32,
}

/// The state of a node, as the controller sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeStatus {
    /// Its number.
    pub number: NodeNumber,
    /// What it says about itself.
    pub description: NodeDescription,
    /// What operators have decided about it.
    pub state: NodeState,
    /// How much longer it is drained, microseconds; 0: it is not.
    pub drained_micros: u64,
    /// How long ago it was last seen, microseconds.
    pub silent_micros: u64,
    /// Number of its replicas.
    pub replicas: u32,
    /// How many of them lead.
    pub leaders: u32,
    /// Memory that its counters use, over all stores, bytes.
    pub memory_bytes: u64,
    /// Bytes of the replicas that it still has to receive, or that still have to leave it. Moves that are not planned
    /// yet are estimated.
    pub pending_bytes: u64,
    /// Number of these replicas, without the estimated ones.
    pub pending_replicas: u32,
}

/// Where the replicas of a shard should be.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// The change that decided it. A higher one supersedes it.
    pub revision: Revision,
    /// The stores, each on a node of its own. The first one should lead.
    pub locations: Vec<StoreLocation>,
}

/// What a store reports to the controller.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadReport {
    /// The revision of the cluster state that it knows.
    pub revision: Revision,
    /// What its node says about itself.
    pub description: NodeDescription,
    /// Memory that its counters use, bytes.
    pub memory_bytes: u64,
    /// The shards that are led here.
    pub shards: Vec<ShardLoad>,
}

/// The state of a shard, as its leader reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardLoad {
    /// The shard.
    pub shard: ShardId,
    /// The placement that its last committed configuration follows. 0: it was never moved.
    pub revision: Revision,
    /// Whether its last configuration is committed and not joint.
    pub is_stable: bool,
    /// Memory that it uses, bytes.
    pub bytes: u64,
    /// Its replicas, with the leader.
    pub members: Vec<MemberLoad>,
}

/// A replica, as the leader reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberLoad {
    /// Where it is.
    pub location: StoreLocation,
    /// Whether it votes.
    pub is_voter: bool,
    /// Whether it has almost all of the log.
    pub is_caught_up: bool,
    /// How long ago it last replied, microseconds. `u64::MAX` if it has lost its log.
    pub silent_micros: u64,
}

/// How long a time was ago.
#[must_use]
pub fn since(now: Micros, at: Micros) -> u64 {
    now.0.saturating_sub(at.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_has_a_host_unless_it_is_on_loopback() {
        let host = |peers: &str| NodeDescription { peers: peers.into(), ..NodeDescription::default() }.host();
        for peers in ["", "localhost:1", "127.0.0.1:1", "127.8.9.10:1", "[::1]:1", "[0:0:0:0:0:0:0:0001]:1"] {
            assert_eq!(host(peers), None, "{peers}");
        }
        for name in ["DB1", "1", "127.example.com", "10.0.0.127", "0127.0.0.1", "[fe80::1]", "[::10]", "[1::]"] {
            assert_eq!(host(&format!("{name}:8400")), Some(name.to_lowercase()));
        }
    }
}
