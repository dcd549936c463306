//! Inputs for the unit tests of single features, without a store or a log.

use std::sync::Arc;

use crate::host::store_config;
use crate::store::machine::StateMachine;
use crate::store::meta::cluster_clock::ClusterClock;
use crate::store::meta::cluster_view::ClusterView;
use crate::store::replica::Replica;
use crate::store::{StoreConfig, groups, recovery};
use dkc_cluster::FoundingMap;
use dkc_counters::Pool;
use dkc_raft::configuration::Configuration;
use dkc_raft::{Effects, Group, RecoveredReplica};
use dkc_types::clock::WallClock;
use dkc_types::ids::{FormatLevel, Index, Micros, NodeId, ReplicaId, ShardId, StoreId};
use dkc_types::location::StoreLocation;

pub(crate) const NOW: Micros = Micros(60_000_000);

pub(crate) fn node_at(node: u64) -> StoreLocation {
    StoreLocation { node: NodeId(node), store: StoreId(0) }
}

fn config(nodes: u64) -> StoreConfig {
    let ids: Vec<_> = (1..=nodes).map(|node| (NodeId(node), 1)).collect();
    let config = store_config(Arc::new(FoundingMap::formatted(9, &ids, 1, ids.len().min(3))), node_at(1));
    let stores = (1..=nodes).map(node_at).collect();
    StoreConfig { stores, level: FormatLevel::NEWEST, adopted_level: FormatLevel::NEWEST, ..config }
}

/// A cluster with one counting shard, as node 1 sees it.
pub(crate) fn view_of(nodes: u64) -> ClusterView {
    ClusterView::new(NOW, &config(nodes))
}

/// The clock of a node that has just started, and whose own clock shows `unix_seconds`.
pub(crate) fn clock_of(cluster: &ClusterView, unix_seconds: u64) -> ClusterClock {
    let mut clock = ClusterClock::default();
    clock.set_own(NOW, cluster, WallClock::showing(NOW, unix_seconds * 1_000_000));
    clock
}

/// The replicas of shard 1 on the nodes 1 to 3. The first replica leads.
pub(in crate::store) struct TestGroup {
    pub(crate) replicas: [Replica; 3],
    pub(crate) effects: Effects,
}

impl TestGroup {
    pub(crate) fn elect() -> TestGroup {
        let (config, shard) = (config(3), ShardId(1));
        let range = config.founding_map.range_of(shard).unwrap();
        let replicas = [1, 2, 3].map(|id| {
            let configuration = (Index(0), Configuration::initial(&[1, 2, 3].map(node_at)).unwrap());
            let state = RecoveredReplica { configuration, ..RecoveredReplica::default() };
            let group = Group::new(&groups::setup(node_at(id), Micros(0), shard, ReplicaId(id)), state, Micros(0));
            let machine = StateMachine::new(shard, recovery::wanted(&config, &Pool::borrowed(), shard, range).setup);
            Replica::new(shard, group, machine, range, config.session_limits)
        });
        let mut all = TestGroup { replicas, effects: Effects::default() };
        all.replicas[0].group.campaign_after_split(NOW, &mut all.effects);
        all.replicate();
        assert!(all.replicas[0].group.has_applied_own_term());
        all
    }

    /// Delivers messages and applies entries until nothing is left.
    pub(crate) fn replicate(&mut self) {
        loop {
            self.replicas.iter_mut().for_each(|replica| replica.group.flush(NOW, &mut self.effects));
            let Effects { send_now, send_after, .. } = std::mem::take(&mut self.effects);
            if send_now.is_empty() && send_after.is_empty() {
                return;
            }
            for envelope in send_now.into_iter().chain(send_after) {
                let replica = &mut self.replicas[envelope.to.0 as usize - 1];
                replica.group.receive(NOW, envelope, &mut self.effects);
                replica
                    .apply_committed(
                        9,
                        usize::MAX,
                        &mut Default::default(),
                        &mut Default::default(),
                        &mut Vec::new(),
                        &mut |_, _| {},
                    )
                    .unwrap();
                replica.schedule_sweep(NOW);
            }
        }
    }
}
