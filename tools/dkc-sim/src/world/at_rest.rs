//! What must hold when a healed world has come to rest:
//!
//! - every store of the cluster knows the same nodes, settings, level and namespaces;
//! - no shard keeps the deduplication window of a session that is over;
//! - there is no *orphan*, a replica that is no member of its group;
//! - there is no *ghost*, a member that has no replica or whose node was removed;
//! - no store has a replica, the log or a checkpoint of a shard that was split;
//! - every purge has ended.

use super::World;
use dkc_engine::sessions::ended::SessionRange;
use dkc_engine::store::Store;
use dkc_raft::Group;
use dkc_types::ids::ShardId;

impl World {
    /// Runs until all of that holds.
    pub(super) fn come_to_rest(&mut self) -> Result<(), String> {
        self.fast_forward("the meta shard has no leader", |world| world.leader_of(ShardId::META).is_some())?;
        // Sessions that have ended before they expired are announced only every ten seconds. Few worlds wait for that.
        let with_ended = self.prng.chance(1, 8);
        let over = self.leader_of(ShardId::META).map(|(store, _)| store.sessions_over(with_ended)).unwrap_or_default();
        let check = |world: &World| {
            world.check_rosters()?;
            world.check_windows(&over)?;
            world.check_purges()?;
            world.shards().try_for_each(|shard| world.check_members(shard))?;
            world.present_stores().try_for_each(|(site, store)| world.check_parents_are_gone(site, store))
        };
        self.report.waited_for_rest += u64::from(check(self).is_err());
        self.fast_forward("the world does not come to rest", |world| check(world).is_ok())
            .map_err(|what| format!("{what}; {}", check(self).err().unwrap_or_default()))
    }

    /// The running stores of nodes that were not removed, with their sites.
    pub(super) fn present_stores(&self) -> impl Iterator<Item = (usize, &Store)> {
        let present = (0..self.sites()).filter(|site| !self.was_removed(site / self.stores));
        present.filter_map(|site| {
            Some((site, &self.nodes[site / self.stores].process.as_ref()?.stores[site % self.stores].store))
        })
    }

    pub(super) fn leader_of(&self, shard: ShardId) -> Option<(&Store, &Group)> {
        let groups = self.present_stores().filter_map(|(_, store)| Some((store, store.group(shard)?)));
        groups.filter(|(_, group)| group.has_applied_own_term()).max_by_key(|(_, group)| group.term())
    }

    fn check_rosters(&self) -> Result<(), String> {
        if !self.has_controller() {
            return Ok(());
        }
        let state = self.cluster_state().filter(|state| !state.is_empty()).ok_or("there is no controller")?;
        if !self.are_splits_done(state) {
            return Err("the controller does not know of a split, or wants more".into());
        }
        if let Some(revision) = state.namespaces().unsettled() {
            return Err(format!("the clear or drop of revision {revision} is not settled"));
        }
        for (site, store) in self.present_stores().filter(|(site, _)| state.find(self.location(*site).node).is_some()) {
            let known = store.known_cluster();
            let is_equal = known.nodes().eq(state.nodes())
                && (known.settings(), known.level(), known.namespaces(), known.splits())
                    == (state.settings(), state.level(), state.namespaces(), state.splits());
            if !is_equal {
                let (known, latest) = (known.nodes_revision(), state.nodes_revision());
                return Err(format!(
                    "the nodes of store {site} (revision {known}) differ from the controller's ({latest})"
                ));
            }
        }
        Ok(())
    }

    fn check_windows(&self, over: &[SessionRange]) -> Result<(), String> {
        match self.present_stores().find(|(_, store)| store.keeps_windows(over)) {
            Some((site, _)) => Err(format!("store {site} keeps a window of the sessions {over:?}, which are over")),
            None => Ok(()),
        }
    }

    fn check_purges(&self) -> Result<(), String> {
        match self.present_stores().find(|(_, store)| store.is_purging()) {
            Some((site, _)) => Err(format!("store {site} has not finished its purge")),
            None => Ok(()),
        }
    }

    fn check_members(&self, shard: ShardId) -> Result<(), String> {
        let (_, leader) = self.leader_of(shard).ok_or_else(|| format!("shard {shard} has no leader"))?;
        let configuration = leader.current_configuration();
        for (site, store) in self.present_stores() {
            let member = configuration.member_at(self.location(site)).map(|member| member.replica);
            let replica = store.group(shard).map(Group::replica);
            if member != replica {
                return Err(format!(
                    "store {site} has replica {replica:?} of shard {shard}, and should have {member:?}"
                ));
            }
        }
        match configuration.members().iter().find(|member| self.was_removed(self.site(member.location) / self.stores)) {
            Some(member) => Err(format!("shard {shard} has a member on a node that was removed: {member:?}")),
            None => Ok(()),
        }
    }
}
