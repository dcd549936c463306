//! Tells gateways where the replicas of all shards are, from the reports of their leaders.

use crate::store::Store;
use crate::store::calls::{CallError, Handled};
use crate::types::limits::GROUP_MEMBERS_MAX;
use crate::wire::calls::{LocateShards, ShardLocations};

impl Store {
    /// The handler of [`LocateShards`].
    pub(crate) fn locate_shards(&mut self, _position: usize, _: &LocateShards) -> Handled<LocateShards> {
        // A new controller has no reports yet.
        if !self.is_controller() || self.controller.shards.is_empty() {
            return Err(CallError::Postponed);
        }
        let mut replicas = Vec::new();
        for (&shard, (_, leader, load)) in &self.controller.shards {
            if !self.cluster.state.splits().contains_key(&shard) {
                let voters = load.members.iter().filter(|member| member.is_voter).map(|member| member.location);
                let locations = [*leader].into_iter().chain(voters.filter(|voter| voter != leader));
                replicas.extend(locations.take(GROUP_MEMBERS_MAX).map(|location| (shard, location)));
            }
        }
        replicas.truncate(ShardLocations::REPLICAS_MAX);
        Ok(ShardLocations { replicas })
    }
}
