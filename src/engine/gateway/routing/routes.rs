//! Routing and failover: which replica of a shard to ask, and which one probably leads.
//!
//! This is only a cache. A replica that gets a request for the leader sends it back with the leader's location, if it
//! knows it, and the gateway tries there. While there is no leader, all replicas are tried in turn. If none of them
//! knows a leader, all replicas may have moved since this node last had contact with them. Then the controller is asked
//! (`lookups`), and if that does not help, every store of the cluster is tried. So the cache may be wrong or old; that
//! costs an extra hop, never a wrong answer.
//!
//! A guess skips nodes that are marked as sick. They rarely lead, and may lose a write, whose outcome is then unknown.
//! A sick node that does lead is named by the other replicas, and is also guessed if those do not help.

use std::sync::Arc;

use dkc_cluster::{FoundingMap, PresentShard, ShardMap};
use dkc_mutant::mutant;
use dkc_types::ids::{Micros, NodeId, ShardId};
use dkc_types::limits::{GROUP_MEMBERS_MAX, LEADER_SILENCE_MICROS_MAX, LEADER_WAIT_MICROS_MAX};
use dkc_types::location::{ShardRange, StoreLocation};
use dkc_types::prng::mix;

/// How long only the known replicas of a shard without a leader are tried, if the controller can be asked. Most
/// elections are over by then.
const SEARCH_AFTER_MICROS: u64 = LEADER_WAIT_MICROS_MAX / 2;
/// How long the guesses for a shard skip sick nodes. The rest of a request's wait is left to try them.
pub(crate) const SICK_SKIP_MICROS_MAX: u64 = LEADER_WAIT_MICROS_MAX * 3 / 4;

pub(crate) struct Routes {
    /// The gateway's own store.
    pub(crate) here: StoreLocation,
    map: ShardMap,
    /// Every store of the cluster.
    pub(crate) all_stores: Vec<StoreLocation>,
    /// Whether the controller answers lookups.
    pub(crate) has_lookups: bool,
    /// The other nodes that are marked as sick.
    pub(crate) sick_nodes: Vec<NodeId>,
    /// The share of a write's latency that is no queueing delay.
    pub(crate) transit_micros: u64,
    shards: ShardRoutes,
    /// How often a shard was found to have another leader or to be split, or the stores have changed.
    pub(crate) changes: u64,
}

/// The route of each shard that exists, by its number.
#[derive(Default)]
struct ShardRoutes(Vec<Option<ShardRoute>>);

impl ShardRoutes {
    fn get(&self, shard: ShardId) -> Option<&ShardRoute> {
        self.0.get(shard.0 as usize)?.as_ref()
    }

    fn get_mut(&mut self, shard: ShardId) -> Option<&mut ShardRoute> {
        self.0.get_mut(shard.0 as usize)?.as_mut()
    }

    fn entry(&mut self, shard: ShardId) -> &mut Option<ShardRoute> {
        let number = shard.0 as usize;
        self.0.resize_with(self.0.len().max(number + 1), || None);
        &mut self.0[number]
    }
}

struct ShardRoute {
    /// Locations of its replicas; at least one.
    members: Vec<StoreLocation>,
    /// Leaders that were named since, and are not among them: the list of members may be old.
    unlisted_leaders: Vec<StoreLocation>,
    /// The replica that probably leads.
    leader: StoreLocation,
    /// Whether no replica has named it.
    is_guess: bool,
    /// The last leader that this node was told of. A late redirect may have moved `leader` away from it.
    announced: Option<StoreLocation>,
    announced_at: Micros,
    /// How many replicas in a row knew of no leader, and when the first and the last of them were counted.
    without_leader: usize,
    leaderless_since: Micros,
    tried_at: Micros,
    /// When a replica last sent a part back.
    returned_at: Option<Micros>,
    /// How many stores in a row had no replica, or could not be reached.
    misses: usize,
    /// When the oldest part was sent to the leader that is unanswered, if nothing came back since.
    unanswered_since: Option<Micros>,
}

impl Routes {
    /// Routes from the founding map.
    pub(crate) fn new(map: &Arc<FoundingMap>, all_stores: Vec<StoreLocation>, here: StoreLocation) -> Routes {
        let mut shards = ShardRoutes::default();
        for shard in map.shards.iter().map(|home| home.shard).chain([ShardId::META]) {
            let members = map.locations_of(shard);
            *shards.entry(shard) = Some(ShardRoute::new(members.to_vec(), members[0]));
        }
        Routes {
            here,
            map: ShardMap::new(Arc::clone(map)),
            all_stores,
            has_lookups: false,
            sick_nodes: Vec::new(),
            transit_micros: 0,
            shards,
            changes: 0,
        }
    }

    /// The shard map: which shards exist, and which hashes they own.
    pub(crate) fn map(&self) -> &ShardMap {
        &self.map
    }

    /// Notes that these shards were split. Children begin in the stores of their parent, and its leader leads them.
    pub(crate) fn add_splits(&mut self, splits: impl IntoIterator<Item = ShardId>) {
        for parent in splits {
            if self.map.is_split(parent) {
                continue;
            }
            let Some(children) = self.map.founding().children_of(parent) else { continue };
            self.add_splits(self.map.founding().parent_of(parent));
            self.map.add_splits([parent]);
            let route = self.shards.entry(parent).take().expect("a shard has a route until it is split");
            for child in children {
                let inherited = self.shards.entry(child).insert(ShardRoute::new(route.members.clone(), route.leader));
                inherited.unlisted_leaders.clone_from(&route.unlisted_leaders);
            }
            self.changes += 1;
        }
    }

    /// The probable leader of a shard. For a shard that does not exist it is this store, which returns the part.
    pub(crate) fn leader(&self, shard: ShardId) -> StoreLocation {
        self.shards.get(shard).map_or(self.here, |route| route.leader)
    }

    /// The stores that probably have a replica of a shard.
    pub(crate) fn replicas(&self, shard: ShardId) -> impl Iterator<Item = StoreLocation> {
        self.shards
            .get(shard)
            .into_iter()
            .flat_map(|route| route.members.iter().chain(&route.unlisted_leaders))
            .copied()
    }

    /// Where to send a part for the leader. A leader that hangs keeps its connections open and says nothing; only
    /// missing answers show it. If none came for [`LEADER_SILENCE_MICROS_MAX`], the part goes to a replica on this
    /// node, which knows whether there is another leader and redirects the part. Without such a replica, the others are
    /// tried in turn.
    pub(crate) fn route_to_leader(&mut self, now: Micros, shard: ShardId) -> StoreLocation {
        let Some(route) = self.shards.get_mut(shard) else { return self.here };
        let search = Search::new(shard, &self.all_stores, &self.sick_nodes, self.has_lookups);
        // The first guess comes from the founding map, or from the shard's parent.
        if route.is_guess && route.without_leader == 0 && search.is_sick(route.leader) {
            route.try_next_replica(now, search);
        }

        if route
            .unanswered_since
            .is_some_and(|since| since.plus(LEADER_SILENCE_MICROS_MAX + self.transit_micros) <= now)
        {
            route.unanswered_since = Some(now);
            if let Some(near) = route.members.iter().find(|location| location.node == self.here.node) {
                // If that replica leads, it applies the part, and no redirect corrects the route.
                if route.announced == Some(*near) && route.leader != *near && !mutant!("route-avoids-local-leader") {
                    route.leader = *near;
                    self.changes += 1;
                }
                return *near;
            }
            route.try_next_replica(now, search);
        }
        route.unanswered_since.get_or_insert(now);
        route.leader
    }

    /// Where to send a read: to a replica in this store, else to one on this node, else to the leader.
    pub(crate) fn route_to_nearest(&mut self, now: Micros, shard: ShardId) -> StoreLocation {
        let Some(route) = self.shards.get(shard) else { return self.here };
        let near = |distance: fn(&StoreLocation, &StoreLocation) -> bool| {
            route.members.iter().find(|location| distance(location, &self.here))
        };
        let nearest =
            near(|location, here| location == here).or_else(|| near(|location, here| location.node == here.node));
        nearest.copied().unwrap_or_else(|| self.route_to_leader(now, shard))
    }

    /// An answer came that may be from the leader. `by_leader`: only a leader can have sent it, so the route is right.
    pub(crate) fn answered(&mut self, shard: ShardId, by_leader: bool) {
        if let Some(route) = self.shards.get_mut(shard) {
            route.unanswered_since = None;
            if by_leader {
                route.without_leader = 0;
                route.misses = 0;
                route.is_guess = false;
            }
        }
    }

    /// A read was answered. If this node has a replica, that one answered, which says nothing about the leader.
    pub(crate) fn read_answered(&mut self, shard: ShardId) {
        let is_here = |location: &StoreLocation| location.node == self.here.node;
        if !self.shards.get(shard).is_some_and(|route| route.members.iter().any(is_here)) {
            self.answered(shard, false);
        }
    }

    /// This node has learned of a new leader, from Raft or from an announcement.
    pub(crate) fn announced(&mut self, now: Micros, shard: ShardId, leader: StoreLocation) {
        self.redirected(now, shard, Some(leader), Vec::new());
        if let Some(route) = self.shards.get_mut(shard) {
            route.announced = Some(leader);
            route.announced_at = now;
        }
    }

    /// A replica has sent a part back. Returns whether it knew the leader; if not, the next replica is to be tried.
    pub(crate) fn redirected(
        &mut self,
        now: Micros,
        shard: ShardId,
        leader: Option<StoreLocation>,
        mut members: Vec<StoreLocation>,
    ) -> bool {
        let Some(route) = self.shards.get_mut(shard) else { return false };
        members.truncate(GROUP_MEMBERS_MAX);
        if !members.is_empty() {
            route.returned_at = Some(now);
            route.set_members(members);
        } else if leader.is_none() && route.tried_at != now {
            route.misses += 1;
        }

        leader.into_iter().for_each(|leader| route.note_leader(leader));
        route.is_guess = leader.is_none();
        match leader {
            Some(leader) if leader != route.leader => {
                // The former leader's missing replies say nothing about the new leader.
                route.leader = leader;
                route.unanswered_since = None;
                self.changes += 1;
            }
            Some(_) => {}
            None => {
                route.try_next_replica(now, Search::new(shard, &self.all_stores, &self.sick_nodes, self.has_lookups));
            }
        }
        leader.is_some()
    }

    /// Whether the controller should be asked for a shard whose part has just come back: none of its known replicas is
    /// there, or they have known no leader for long.
    pub(crate) fn needs_lookup(&self, now: Micros, shard: ShardId) -> bool {
        let is_lost = |route: &ShardRoute| route.misses >= route.members.len() || route.is_overdue(now);
        self.has_lookups && shard != ShardId::META && self.shards.get(shard).is_some_and(is_lost)
    }

    /// The controller has said where the replicas of a shard are, the leader first. That may be seconds old, so a
    /// leader that a replica has named is kept.
    pub(crate) fn located(&mut self, shard: ShardId, mut members: Vec<StoreLocation>) {
        self.add_splits(self.map.founding().parent_of(shard));
        let (Some(route), Some(&leader)) = (self.shards.get_mut(shard), members.first()) else { return };
        members.truncate(GROUP_MEMBERS_MAX);
        if route.leader != leader && (route.is_guess || !members.contains(&route.leader)) {
            route.leader = leader;
            route.unanswered_since = None;
            self.changes += 1;
        }
        route.set_members(members);
    }

    /// A node has died: shards that it led get the next replica as their probable leader.
    pub(crate) fn peer_down(&mut self, now: Micros, node: NodeId) {
        for (shard, route) in (0..).map(ShardId).zip(&mut self.shards.0) {
            if let Some(route) = route.as_mut().filter(|route| route.leader.node == node) {
                route.try_next_replica(now, Search::new(shard, &self.all_stores, &self.sick_nodes, self.has_lookups));
            }
        }
    }

    /// The map of shards and their leaders, for clients.
    pub(crate) fn ranges(&self) -> Vec<ShardRange> {
        let range = |home: &PresentShard| {
            let StoreLocation { node, store } = self.leader(home.shard);
            ShardRange { start: home.start, shard: home.shard, node, store }
        };
        self.map.shards().iter().map(range).collect()
    }
}

/// Where to look for a shard when its known replicas do not help.
#[derive(Clone, Copy)]
struct Search<'a> {
    stores: &'a [StoreLocation],
    sick_nodes: &'a [NodeId],
    /// Whether the controller is asked first.
    is_delayed: bool,
}

impl<'a> Search<'a> {
    fn new(shard: ShardId, stores: &'a [StoreLocation], sick_nodes: &'a [NodeId], has_lookups: bool) -> Search<'a> {
        Search { stores, sick_nodes, is_delayed: has_lookups && shard != ShardId::META }
    }

    fn is_sick(&self, store: StoreLocation) -> bool {
        self.sick_nodes.contains(&store.node) && !mutant!("sick-nodes-guessed")
    }
}

impl ShardRoute {
    fn new(members: Vec<StoreLocation>, leader: StoreLocation) -> ShardRoute {
        ShardRoute {
            members,
            unlisted_leaders: Vec::new(),
            leader,
            is_guess: true,
            announced: None,
            announced_at: Micros(0),
            misses: 0,
            returned_at: None,
            leaderless_since: Micros(0),
            without_leader: 0,
            tried_at: Micros(0),
            unanswered_since: None,
        }
    }

    fn set_members(&mut self, members: Vec<StoreLocation>) {
        self.members = members;
        self.unlisted_leaders.clear();
        self.misses = 0;
    }

    fn note_leader(&mut self, leader: StoreLocation) {
        if !self.members.contains(&leader) {
            self.unlisted_leaders.retain(|other| *other != leader);
            self.unlisted_leaders.insert(0, leader);
            self.unlisted_leaders.truncate(GROUP_MEMBERS_MAX);
        }
    }

    fn has_replica_answered(&self, now: Micros) -> bool {
        self.returned_at.is_some_and(|at| now <= at.plus(LEADER_WAIT_MICROS_MAX))
    }

    fn is_overdue(&self, now: Micros) -> bool {
        self.without_leader > 0 && self.leaderless_since.plus(SEARCH_AFTER_MICROS) <= now
    }

    /// Whether a guess should skip sick nodes: this change of leader is recent, and other replicas can be reached.
    fn skips_sick_nodes(&self, now: Micros) -> bool {
        let is_recent = now < self.leaderless_since.max(self.announced_at).plus(SICK_SKIP_MICROS_MAX);
        let reaches_others = self.has_replica_answered(now) || self.misses < self.members.len();
        (is_recent && reaches_others) || mutant!("sick-nodes-never-guessed")
    }

    fn try_next_replica(&mut self, now: Micros, search: Search<'_>) {
        self.is_guess = true;
        let before = std::mem::replace(&mut self.tried_at, now);
        // Parts that were sent together come back together. If each of them moved on to the next replica, some replicas
        // might be skipped every time.
        if before == now {
            return;
        }

        // After a long pause the count starts again: replicas that knew of no leader may know one now.
        self.without_leader = if before.plus(LEADER_WAIT_MICROS_MAX) < now { 1 } else { self.without_leader + 1 };
        if self.without_leader == 1 {
            self.leaderless_since = now;
        }

        // The known replicas take turns. After two rounds they may all have moved, so every store is tried, unless the
        // controller still has time to answer a lookup.
        let has_tried_all = self.without_leader > 2 * self.members.len();
        let searches = has_tried_all && !search.stores.is_empty() && (!search.is_delayed || self.is_overdue(now));

        let skips_sick_nodes = self.skips_sick_nodes(now);
        let is_skipped = |store| skips_sick_nodes && search.is_sick(store);

        // While a known replica answers, the known replicas get half of the attempts. In a large cluster, a loss of the
        // shard would else not be noticed. The choice is pseudo-random, so that no rhythm of requests skips a store.
        let choice = mix(self.without_leader as u64) as usize;
        let member = self.members[choice / 2 % self.members.len()];
        if searches
            && search.stores.len() > self.members.len()
            && self.has_replica_answered(now)
            && choice.is_multiple_of(2)
            && !is_skipped(member)
        {
            self.leader = member;
            return;
        }

        // Take the next one in turn that is not skipped, and if possible not the one that was just tried.
        let locations = if searches { search.stores } else { &self.members };
        let at = |turn: usize| locations[turn % locations.len()];
        let first = self.without_leader + usize::from(at(self.without_leader) == self.leader);
        let mut allowed = (first..first + locations.len()).filter(|turn| !is_skipped(at(*turn)));
        let other = allowed.clone().find(|turn| at(*turn) != self.leader);
        self.without_leader = other.or_else(|| allowed.next()).unwrap_or(first);
        self.leader = at(self.without_leader);
    }
}
