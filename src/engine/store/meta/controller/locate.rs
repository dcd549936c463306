//! Tells gateways where the replicas of all shards are, from the reports of their leaders.

use crate::store::calls::{CallError, Handled};
use crate::store::meta::controller::Controller;
use dkc_cluster::state::ClusterState;
use dkc_types::limits::GROUP_MEMBERS_MAX;
use dkc_wire::calls::{LocateShards, ShardLocations};

impl Controller {
    /// The handler of [`LocateShards`].
    pub(crate) fn locate_shards(&self, state: &ClusterState) -> Handled<LocateShards> {
        // A new controller has no reports yet.
        if self.shards.is_empty() {
            return Err(CallError::Postponed);
        }
        let mut replicas = Vec::new();
        for (&shard, (_, leader, load)) in &self.shards {
            if !state.splits().contains_key(&shard) {
                let voters = load.members.iter().filter(|member| member.is_voter).map(|member| member.location);
                let locations = [*leader].into_iter().chain(voters.filter(|voter| voter != leader));
                replicas.extend(locations.take(GROUP_MEMBERS_MAX).map(|location| (shard, location)));
            }
        }
        replicas.truncate(ShardLocations::REPLICAS_MAX);
        Ok(ShardLocations { replicas })
    }
}
