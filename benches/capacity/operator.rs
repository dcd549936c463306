//! What an operator does with a cluster: adds and removes nodes, and waits for the planner.

use std::collections::BTreeMap;
use std::sync::Arc;

use dkc::cluster::is_at_target;
use dkc::cluster::state::ClusterState;
use dkc::raft::Group;
use dkc::store::CONTROLLER_POLL_MICROS;
use dkc::store::part::{PartBody, PartResult};
use dkc::types::cluster::{ClusterChange, NodeState};
use dkc::types::ids::ShardId;
use dkc::types::location::StoreLocation;

use crate::cluster::Cluster;

/// The planner has finished if the cluster state does not change for this time.
const REST_MICROS: u64 = 4 * CONTROLLER_POLL_MICROS;
/// The longest wait for the planner, in simulated time.
const WAIT_MICROS_MAX: u64 = 3_600_000_000;
/// A change is sent this often at most, with a pause after each attempt.
const ATTEMPTS_MAX: u32 = 1_000;
const ATTEMPT_PAUSE_MICROS: u64 = 10_000;

impl Cluster {
    /// The cluster state of the controller, if there is one.
    pub(crate) fn state(&self) -> Option<&ClusterState> {
        self.host.stores().find_map(|(_, store)| store.controlled_state())
    }

    /// Changes the cluster state.
    pub(crate) fn change(&mut self, change: &ClusterChange) {
        for _ in 0..ATTEMPTS_MAX {
            self.host.replies.clear();
            let controller = self.host.stores().find(|(_, store)| store.controlled_state().is_some());
            if let Some((site, _)) = controller {
                self.host.ask_shard(site, ShardId::META, PartBody::ChangeCluster(change.clone()));
            }
            self.pass(ATTEMPT_PAUSE_MICROS);
            if self.host.replies.last().is_some_and(|reply| matches!(reply.body, PartResult::ClusterChanged { .. })) {
                return;
            }
        }
        panic!("the controller replies {:?} to {change:?}", self.host.replies);
    }

    /// Adds nodes until this many were started, and waits for the planner.
    pub(crate) fn grow_to(&mut self, nodes: usize) {
        while self.nodes() < nodes {
            let description = self.next_node();
            self.change(&ClusterChange::Join { invitation: description.node.0, replaces: None, description });
            let state = self.state().expect("the controller has just replied").without_placements();
            self.start_node(&Arc::new(state));
        }
        self.await_planner();
    }

    /// Waits until all placements are reached, and the planner wants no others.
    pub(crate) fn await_planner(&mut self) {
        let (deadline, mut revision, mut changed_at) = (self.host.now.plus(WAIT_MICROS_MAX), None, self.host.now);
        while self.host.now < deadline {
            self.pass(CONTROLLER_POLL_MICROS / 2);
            let latest = self.state().map(ClusterState::revision);
            if std::mem::replace(&mut revision, latest) != latest {
                changed_at = self.host.now;
            } else if changed_at.plus(REST_MICROS) <= self.host.now && self.is_placed() {
                return;
            }
        }
        let status = self.host.stores().find_map(|(_, store)| store.controller_status());
        panic!("the planner does not finish: {:?}", status.map(|status| (status.shards, status.problems)));
    }

    /// The leader of each shard, including the meta shard.
    pub(crate) fn leaders(&self) -> BTreeMap<ShardId, (StoreLocation, &Group)> {
        let mut leaders = BTreeMap::new();
        for (_, store) in self.host.stores() {
            for shard in store.status().shards.iter().map(|status| status.shard) {
                let led = store.group(shard).filter(|group| group.has_applied_own_term());
                leaders.extend(led.map(|group| (shard, (store.location(), group))));
            }
        }
        leaders
    }

    /// Whether each shard has a leader, all its replicas run, and no replica has to move.
    fn is_placed(&self) -> bool {
        let Some(status) = self.host.stores().find_map(|(_, store)| store.controller_status()) else { return false };
        let Some(state) = self.state() else { return false };
        let running: Vec<StoreLocation> = self.host.stores().map(|(_, store)| store.location()).collect();
        let is_settled = |(shard, (_, group)): (&ShardId, &(StoreLocation, &Group))| {
            let configuration = group.current_configuration();
            configuration.members().iter().all(|member| running.binary_search(&member.location).is_ok())
                && state.placement(*shard).is_none_or(|placement| is_at_target(configuration, placement))
        };
        status.shards_without_leader == 0
            && status.shards_lacking_copies == 0
            && state.nodes().all(|(_, node)| node.state != NodeState::Leaving)
            && self.leaders().iter().all(is_settled)
    }
}
