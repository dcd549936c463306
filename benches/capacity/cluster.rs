//! The cluster under load. Its log is discarded, and a core runs only when it has work. Each turn takes all input that has
//! arrived, so a busy store commits in groups.

use std::sync::Arc;

use dkc::cluster::FoundingMap;
use dkc::cluster::state::ClusterState;
use dkc::gateway::Sharing;
use dkc::host::ClusterHost;
use dkc::store::StoreConfig;
use dkc::types::clock::WallClock;
use dkc::types::cluster::NodeDescription;
use dkc::types::ids::{FormatLevel, Micros, NodeId};
use dkc::types::limits::WAL_SEGMENT_BYTES_DEFAULT;
use dkc::wal::WalConfig;

const STEP_MICROS: u64 = 1_000;

/// A cluster at the newest format level, with replication factor 3.
pub(crate) struct Cluster {
    pub(crate) host: ClusterHost,
    pub(crate) stores_per_node: u16,
    founders: Arc<[NodeDescription]>,
}

fn describe(node: usize, stores: u16) -> NodeDescription {
    let number = node as u64 + 1;
    NodeDescription {
        node: NodeId(number),
        incarnation: number,
        stores,
        clients: format!("node{number}:7400"),
        peers: format!("node{number}:8400"),
        memory_bytes_max: 64 << 30,
        ..NodeDescription::default()
    }
}

impl Cluster {
    /// Starts the nodes of a new cluster.
    pub(crate) fn found(nodes: usize, stores_per_node: u16, shards: u32) -> Cluster {
        let founders: Arc<[NodeDescription]> = (0..nodes).map(|node| describe(node, stores_per_node)).collect();
        let stores: Vec<_> = founders.iter().map(|founder| (founder.node, founder.stores)).collect();
        let map = FoundingMap::formatted_at(FormatLevel::NEWEST, 9, &stores, shards, 3);
        let mut host = ClusterHost::empty(map, stores_per_node);
        (host.now, host.step_micros) = (Micros(1), STEP_MICROS);
        host.scheduler = ClusterHost::run_due;
        let mut cluster = Cluster { host, stores_per_node, founders };
        (0..nodes).for_each(|_| cluster.start_node(&Arc::default()));
        cluster
    }

    /// The number of nodes that were started, including dead ones.
    pub(crate) fn nodes(&self) -> usize {
        self.host.hosts.len() / usize::from(self.stores_per_node)
    }

    /// The description of the node that [`Cluster::start_node`] starts next.
    pub(crate) fn next_node(&self) -> NodeDescription {
        describe(self.nodes(), self.stores_per_node)
    }

    /// Starts a node with empty disks, which knows this cluster state.
    pub(crate) fn start_node(&mut self, state: &Arc<ClusterState>) {
        let description = self.next_node();
        for _ in 0..self.stores_per_node {
            let core = self.host.add_store(FormatLevel::NEWEST, |config| StoreConfig {
                founders: Arc::clone(&self.founders),
                description: description.clone(),
                cluster_state: Arc::clone(state),
                wal: WalConfig::with_segments_of(WAL_SEGMENT_BYTES_DEFAULT),
                ..config
            });
            core.discards_log = true;
            // Only once, because a server does not read its wall clock in each turn.
            core.store.set_wall_clock(WallClock::showing(Micros(1), 1_800_000_000_000_000));
        }
    }

    /// Sets what the gateways of each node share.
    pub(crate) fn set_sharing(&mut self, sharing: Sharing) {
        self.host.hosts.iter_mut().for_each(|core| core.gateway.set_sharing(sharing));
    }

    /// Lets time pass, and does all the work that is due.
    pub(crate) fn pass(&mut self, micros: u64) {
        self.host.run_queued();
        self.host.advance(micros.next_multiple_of(STEP_MICROS));
    }
}
