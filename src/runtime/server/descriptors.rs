//! The budget of a node's file descriptors.
//!
//! ```text
//! limit of open files = the node's own │ its stores │ its links │ clients: served, refused
//! ```
//!
//! The first three get the most that they can need in the present cluster, and clients get the rest. So clients never
//! take the descriptors of logs, checkpoints and links. When nodes join, the share of clients shrinks.
//!
//! The kernel doubles a process's descriptor table when it is full. With several threads, the call that needs the room
//! sleeps for an RCU grace period, which can take tens of milliseconds. So that this is never a store's `accept`, the
//! table gets its full size in advance.

use std::collections::BTreeSet;
use std::sync::Arc;

use rustix::io::fcntl_dupfd_cloexec;
use rustix::process::Resource;

use super::checks::{CheckError, raise};
use crate::cluster::state::ClusterState;
use crate::node_file::Node;
use crate::runtime::config::Config;
use crate::runtime::links::LinkShape;
use crate::runtime::reactor::places::ClientPlaces;
use crate::types::cluster::NodeState;
use crate::types::ids::NodeId;

/// The highest limit that Linux allows by default (`fs.nr_open`). The systemd unit sets it.
pub(crate) const DESCRIPTORS_MAX: u64 = 1 << 20;
/// What a node needs once: standard streams, the lock, the background executor, the scrubber, small files, the admin
/// port with its connections, and the clients of the console.
const NODE_DESCRIPTORS: u64 = 192;
/// What a store needs besides connections: 2 ports and a socket just accepted, 8 for epoll, events and rings, 2
/// directories, 6 files being written, 8 for disk operations, and 33 removed files that wait to be freed.
const STORE_DESCRIPTORS: u64 = 60;
/// What clients get in any case, so that an operator can connect.
const CLIENT_DESCRIPTORS_MIN: u64 = 64;
/// This fraction of the clients' descriptors is for connections that are told that they are refused.
const REFUSED_DIVISOR: u64 = 8;
/// A node with this many connections gets no warning, even if its stores could have more.
const AMPLE_CONNECTIONS: u64 = 65_536;

/// The stores of a cluster, as one node sees them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClusterShape {
    /// Of this node.
    pub(crate) stores: u16,
    /// The descriptors for its links.
    links: u64,
}

/// What the number of links depends on, of one node.
struct NodeShape<'a> {
    id: NodeId,
    stores: u16,
    zone: &'a str,
}

impl ClusterShape {
    /// A single server.
    pub(crate) fn single(stores: u16) -> ClusterShape {
        ClusterShape { stores, links: 0 }
    }

    /// A new cluster of equal nodes.
    pub(crate) fn uniform(nodes: usize, stores: u16, shards: u32, copies: u8) -> ClusterShape {
        ClusterShape { stores, links: LinkShape::uniform(nodes, stores, shards, copies).descriptors() }
    }

    /// The present cluster of a node. While the state lists no nodes, that is the founding nodes.
    pub(crate) fn of(node: &Node, state: &ClusterState) -> ClusterShape {
        let present = state.nodes().filter(|(_, record)| record.state != NodeState::Removed);
        let described = present.map(|(_, record)| &record.description);
        let listed = described.map(|one| NodeShape { id: one.node, stores: one.stores, zone: &one.zone });
        let founders = if state.is_empty() { node.nodes.as_slice() } else { &[] };
        let founders = founders.iter().map(|member| NodeShape { id: member.node, stores: member.stores, zone: "" });
        let nodes: Vec<NodeShape<'_>> = listed.chain(founders).collect();

        let own_zone = nodes.iter().find(|one| one.id == node.node).map_or("", |one| one.zone);
        let in_own_zone = nodes.iter().filter(|one| one.zone == own_zone);
        let links = LinkShape {
            stores: node.shape.stores,
            others: nodes.iter().filter(|one| one.id != node.node).map(|one| one.stores).collect(),
            shards: node.shape.shards + state.splits().len() as u32,
            copies: if state.is_empty() { node.copies } else { state.settings().copies },
            zones: nodes.iter().map(|one| one.zone).collect::<BTreeSet<_>>().len(),
            zone_stores: in_own_zone.map(|one| u64::from(one.stores)).sum(),
        };
        ClusterShape { stores: links.stores, links: links.descriptors() }
    }

    /// What the node needs without clients.
    fn own_descriptors(&self) -> u64 {
        NODE_DESCRIPTORS + u64::from(self.stores) * STORE_DESCRIPTORS + self.links
    }

    /// The lowest limit of open files with which the node starts.
    pub(crate) fn descriptors_min(&self) -> u64 {
        self.own_descriptors() + CLIENT_DESCRIPTORS_MIN
    }
}

/// How a limit of open files is divided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DescriptorBudget {
    allowed: u64,
    /// See [`ClusterShape::descriptors_min`].
    needed: u64,
    /// The limit with which every store can have all its connections.
    suggested: u64,
    /// The connections that the settings allow, over all stores.
    wanted: u64,
    served: u64,
    refused: u64,
}

impl DescriptorBudget {
    /// Raises the limit of this process as far as it is useful and allowed, and divides it. Each store wants this many
    /// connections.
    pub(crate) fn claim(cluster: &ClusterShape, connections: usize) -> DescriptorBudget {
        let suggested = DescriptorBudget::divide(0, cluster, connections).suggested;
        DescriptorBudget::divide(raise(Resource::Nofile, suggested), cluster, connections)
    }

    fn divide(allowed: u64, cluster: &ClusterShape, connections: usize) -> DescriptorBudget {
        let needed = cluster.descriptors_min();
        let wanted = u64::from(cluster.stores) * connections as u64;
        let clients = allowed.saturating_sub(cluster.own_descriptors()).max(CLIENT_DESCRIPTORS_MIN);
        let refused = clients / REFUSED_DIVISOR;
        // A quarter more is for refused and lingering connections.
        let suggested = needed + wanted + wanted / 4;
        DescriptorBudget { allowed, needed, suggested, wanted, served: clients - refused, refused }
    }

    /// Refuses a limit that does not suffice for the node itself.
    pub(crate) fn check(self) -> Result<DescriptorBudget, CheckError> {
        let DescriptorBudget { allowed, needed, .. } = self;
        if allowed < needed { Err(CheckError::Files { allowed, needed, suggested: self.advised() }) } else { Ok(self) }
    }

    fn advised(self) -> u64 {
        self.suggested.min(DESCRIPTORS_MAX).max(self.needed)
    }

    /// How many descriptors the node can use. The limit alone is no bound: it can be a billion.
    fn usable(self) -> u64 {
        self.allowed.min(self.advised())
    }

    /// Grows the kernel's descriptor table to hold them all. The table never shrinks, and takes 8 bytes per descriptor.
    fn grow_table(self) {
        let highest = i32::try_from(self.usable().saturating_sub(1)).unwrap_or(i32::MAX);
        // If this fails, the table grows on demand.
        drop(fcntl_dupfd_cloexec(std::io::stderr(), highest));
    }

    /// How many client connections the node can have.
    pub(crate) fn connections(self) -> u64 {
        self.served.min(self.wanted)
    }

    /// A warning if the limit allows too few connections.
    pub(crate) fn warning(self) -> Option<String> {
        (self.served < self.wanted.min(AMPLE_CONNECTIONS)).then(|| {
            format!(
                "the limit of {} open files allows {} client connections for this node, not {}; raise it with \
                 `ulimit -n {}` or LimitNOFILE, or lower --connections-max",
                self.allowed,
                self.served,
                self.wanted,
                self.advised()
            )
        })
    }
}

/// Grows the descriptor table for the node's clients. Before the second thread starts, that needs no grace period.
/// [`ClientShare`] adds what is known only later, such as the links.
pub(super) fn grow_table_early(config: &Config) {
    let shape = Node::read_identity(&config.data_dir).map_or_else(|_| config.new_shape(), |node| node.shape);
    DescriptorBudget::claim(&ClusterShape::single(shape.stores), config.clients.connections).grow_table();
}

/// Keeps the places of a node's clients at what the present cluster leaves.
pub(super) struct ClientShare {
    pub(super) places: Arc<ClientPlaces>,
    cluster: ClusterShape,
    connections: usize,
}

impl ClientShare {
    /// # Errors
    /// If the limit of open files does not suffice for the node itself.
    pub(super) fn new(config: &Config, cluster: ClusterShape) -> Result<ClientShare, CheckError> {
        let connections = config.clients.connections;
        let budget = DescriptorBudget::claim(&cluster, connections).check()?;
        let share = ClientShare { places: ClientPlaces::new(cluster.stores), cluster, connections };
        share.apply(budget);
        Ok(share)
    }

    /// Divides the descriptors again if nodes have joined or left. The node goes on even if they no longer suffice:
    /// links seldom need their whole share.
    pub(super) fn follow(&mut self, cluster: ClusterShape) {
        if cluster == self.cluster {
            return;
        }
        let budget = DescriptorBudget::claim(&cluster, self.connections);
        if let Err(error) = budget.check() {
            tracing::error!(
                %error,
                "the cluster has outgrown the limit of open files; this node will not start again with it"
            );
        }
        self.cluster = cluster;
        self.apply(budget);
    }

    fn apply(&self, budget: DescriptorBudget) {
        if let Some(warning) = budget.warning() {
            tracing::warn!("{warning}");
        }
        budget.grow_table();
        let count = |places: u64| usize::try_from(places).unwrap_or(usize::MAX);
        self.places.resize(count(budget.served), count(budget.refused));
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::data_dir::cluster_file::ClusterFile;
    use crate::runtime::server::descriptors::*;
    use crate::types::limits::STORE_CONNECTIONS_MAX;

    fn divide(allowed: u64, cluster: &ClusterShape) -> DescriptorBudget {
        DescriptorBudget::divide(allowed, cluster, STORE_CONNECTIONS_MAX)
    }

    #[test]
    fn clients_get_all_descriptors_that_the_current_cluster_does_not_need() {
        let single = divide(4_096, &ClusterShape::single(16));
        assert!(single.check().is_ok() && single.connections() >= 2_500 && single.warning().is_some());
        for cluster in [ClusterShape::single(256), ClusterShape::uniform(3, 8, 48, 3)] {
            let budget = divide(20_000, &cluster);
            assert_eq!(budget.served + budget.refused + cluster.own_descriptors(), 20_000);
            let ample = divide(budget.suggested, &cluster);
            assert_eq!((ample.connections(), ample.warning()), (ample.wanted, None));
        }
    }

    #[test]
    fn the_descriptor_table_is_sized_by_the_connections_and_not_by_a_huge_limit() {
        let cluster = ClusterShape::single(2);
        let budget = divide(1 << 30, &cluster);
        assert!(
            (budget.connections() + cluster.own_descriptors()..2 * budget.connections()).contains(&budget.usable())
        );
        assert_eq!(divide(4_096, &cluster).usable(), 4_096);
        assert_eq!(DescriptorBudget::divide(1 << 30, &cluster, 1 << 28).usable(), DESCRIPTORS_MAX);
    }

    #[test]
    fn large_clusters_fit_into_usual_limits() {
        assert!(divide(20_000, &ClusterShape::uniform(3, 64, 384, 3)).connections() > 3_000);
        assert!(ClusterShape::uniform(100, 32, 4_096, 3).descriptors_min() <= 50_000);
    }

    #[test]
    fn a_limit_without_room_for_an_operator_is_refused() {
        let cluster = ClusterShape::uniform(3, 8, 48, 3);
        assert!(divide(cluster.descriptors_min(), &cluster).check().is_ok());
        assert!(divide(cluster.descriptors_min() - 1, &cluster).check().is_err());
        assert!(divide(0, &cluster).connections() > 0, "a running node stays reachable");
    }

    #[test]
    fn the_budget_uses_the_founding_nodes_until_the_cluster_state_lists_nodes() {
        let addresses = ["db1", "db2", "db3"].map(|host| (format!("{host}:7400"), format!("{host}:8400")));
        let node = ClusterFile::new(&addresses, 2, 8, 3).expect("possible").node(1, 64 << 20).expect("there");
        assert_eq!(ClusterShape::of(&node, &ClusterState::default()), ClusterShape::uniform(3, 2, 8, 3));
    }
}
