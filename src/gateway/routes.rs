//! Routing and failover: which replica of a shard to ask, and which one probably leads.
//!
//! This is only a cache. A replica that gets a request for the leader sends it back with the leader's location, if it
//! knows it, and the gateway tries there. While nobody leads, all replicas are tried in turn. If none of them knows a
//! leader, every store of the cluster is tried: all replicas may have moved since this node last had contact with them. So the
//! cache may be wrong or old; that costs an extra hop, never a wrong answer.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::cluster::ClusterMap;
use crate::types::ids::{Micros, NodeId, ShardId};
use crate::types::limits::{GROUP_MEMBERS_MAX, LEADER_SILENCE_MICROS_MAX, LEADER_WAIT_MICROS_MAX};
use crate::types::location::{ShardRange, StoreLocation};

pub(super) struct Routes {
    here: StoreLocation,
    map: Arc<ClusterMap>,
    /// Every store of the cluster.
    pub(super) all_stores: Vec<StoreLocation>,
    shards: BTreeMap<ShardId, ShardRoute>,
    /// How often a shard was found to have another leader, or the stores have changed.
    pub(super) changes: u64,
}

struct ShardRoute {
    /// Locations of its replicas; at least one.
    members: Vec<StoreLocation>,
    /// The replica that probably leads.
    leader: StoreLocation,
    /// How many replicas in a row knew of no leader, and when the last of them was counted.
    without_leader: usize,
    tried_at: Micros,
    /// When the oldest part was sent to the leader that is unanswered, if nothing came back since.
    unanswered_since: Option<Micros>,
}

impl Routes {
    /// Routes from the founding map.
    pub(super) fn new(map: &Arc<ClusterMap>, all_stores: Vec<StoreLocation>, here: StoreLocation) -> Routes {
        let shards = map.shards.iter().map(|home| home.shard).chain([ShardId::META]);
        let route = |shard| {
            let members = map.locations_of(shard).to_vec();
            (
                shard,
                ShardRoute {
                    leader: members[0],
                    members,
                    without_leader: 0,
                    tried_at: Micros(0),
                    unanswered_since: None,
                },
            )
        };
        Routes { here, map: Arc::clone(map), all_stores, shards: shards.map(route).collect(), changes: 0 }
    }

    /// The present map: which shards exist, and which hashes they own. As long as shards cannot be split, it is the
    /// founding map.
    pub(super) fn map(&self) -> &Arc<ClusterMap> {
        &self.map
    }

    /// The probable leader of a shard. For a shard that does not exist it is this store, which refuses the request like
    /// any other.
    pub(super) fn leader(&self, shard: ShardId) -> StoreLocation {
        self.shards.get(&shard).map_or(self.here, |route| route.leader)
    }

    /// Where to send a part for the leader. A leader that hangs keeps its connections open and says nothing; only
    /// missing answers show it. If none came for [`LEADER_SILENCE_MICROS_MAX`], the part goes to a replica on this
    /// node, which knows whether there is another leader and redirects the part. Without such a replica, the others are
    /// tried in turn.
    pub(super) fn route_to_leader(&mut self, now: Micros, shard: ShardId) -> StoreLocation {
        let Some(route) = self.shards.get_mut(&shard) else { return self.here };
        if route.unanswered_since.is_some_and(|since| since.plus(LEADER_SILENCE_MICROS_MAX) <= now) {
            route.unanswered_since = Some(now);
            if let Some(near) = route.members.iter().find(|location| location.node == self.here.node) {
                return *near;
            }
            route.try_next_replica(now, &self.all_stores);
        }
        route.unanswered_since.get_or_insert(now);
        route.leader
    }

    /// Where to send a read: to a replica in this store, else to one on this node, else to the leader.
    pub(super) fn route_to_nearest(&mut self, now: Micros, shard: ShardId) -> StoreLocation {
        let Some(route) = self.shards.get(&shard) else { return self.here };
        let near = |distance: fn(&StoreLocation, &StoreLocation) -> bool| {
            route.members.iter().find(|location| distance(location, &self.here))
        };
        let nearest =
            near(|location, here| location == here).or_else(|| near(|location, here| location.node == here.node));
        nearest.copied().unwrap_or_else(|| self.route_to_leader(now, shard))
    }

    /// An answer came that may be from the leader. `by_leader`: only a leader can have sent it, so the route is right.
    pub(super) fn answered(&mut self, shard: ShardId, by_leader: bool) {
        if let Some(route) = self.shards.get_mut(&shard) {
            route.unanswered_since = None;
            if by_leader {
                route.without_leader = 0;
            }
        }
    }

    /// A read was answered. If this node has a replica, that one answered, which says nothing about the leader.
    pub(super) fn read_answered(&mut self, shard: ShardId) {
        let is_here = |location: &StoreLocation| location.node == self.here.node;
        if !self.shards.get(&shard).is_some_and(|route| route.members.iter().any(is_here)) {
            self.answered(shard, false);
        }
    }

    /// A replica has sent a part back. Returns whether it knew the leader; if not, the next replica is to be tried.
    pub(super) fn redirected(
        &mut self,
        now: Micros,
        shard: ShardId,
        leader: Option<StoreLocation>,
        mut members: Vec<StoreLocation>,
    ) -> bool {
        let Some(route) = self.shards.get_mut(&shard) else { return false };
        members.truncate(GROUP_MEMBERS_MAX);
        if !members.is_empty() {
            route.members = members;
        }
        match leader {
            Some(leader) if leader != route.leader => {
                // The former leader's missing replies say nothing about the new leader.
                (route.leader, route.unanswered_since) = (leader, None);
                self.changes += 1;
            }
            Some(_) => {}
            None => route.try_next_replica(now, &self.all_stores),
        }
        leader.is_some()
    }

    /// A node has died: shards that it led get the next replica as their probable leader.
    pub(super) fn peer_down(&mut self, now: Micros, node: NodeId) {
        let led_there = self.shards.values_mut().filter(|route| route.leader.node == node);
        led_there.for_each(|route| route.try_next_replica(now, &self.all_stores));
    }

    /// The map of shards and their leaders, for clients.
    pub(super) fn ranges(&self) -> Vec<ShardRange> {
        let range = |home: &crate::cluster::ShardPlacement| {
            let StoreLocation { node, store } = self.leader(home.shard);
            ShardRange { start: home.start, shard: home.shard, node, store }
        };
        self.map.shards.iter().map(range).collect()
    }
}

#[cfg(feature = "sim")]
impl super::Gateway {
    /// Where this gateway would send a part for the leader of a shard.
    #[must_use]
    pub fn leader(&self, shard: ShardId) -> StoreLocation {
        self.routes.leader(shard)
    }
}

impl ShardRoute {
    fn try_next_replica(&mut self, now: Micros, all_stores: &[StoreLocation]) {
        let before = std::mem::replace(&mut self.tried_at, now);
        // Parts that were sent together come back together. If each of them moved on to the next replica, some replicas
        // might be skipped every time.
        if before == now {
            return;
        }
        // After a long pause the count starts again: replicas that knew of no leader may know one now.
        self.without_leader = if before.plus(LEADER_WAIT_MICROS_MAX) < now { 1 } else { self.without_leader + 1 };
        let all = self.without_leader > 2 * self.members.len() && !all_stores.is_empty();
        let locations = if all { all_stores } else { &self.members };
        if locations[self.without_leader % locations.len()] == self.leader {
            self.without_leader += 1;
        }
        self.leader = locations[self.without_leader % locations.len()];
    }
}
