//! Membership: how a group moves towards its placement, and how a replica learns that it was removed.

use std::collections::BTreeMap;

use crate::store::health::followers::Followers;
use crate::store::meta::cluster_view::ClusterView;
use crate::store::peer::PeerMessage;
use crate::store::replica::Replica;
use dkc_cluster::{FoundingMap, next_membership_change};
use dkc_mutant::mutant;
use dkc_raft::configuration::Change;
use dkc_types::cluster::Placement;
use dkc_types::ids::{Micros, ReplicaId, Revision, ShardId};
use dkc_types::location::StoreLocation;

/// After how much time without a leader a replica asks whether it still belongs to its group.
const MEMBERSHIP_QUERY_MICROS: u64 = 2_000_000;

/// Which replicas have left this store, and where replicas should be.
pub(super) struct Membership {
    /// The last replica of each shard that was removed from here.
    pub(super) removed: BTreeMap<ShardId, ReplicaId>,
    /// The newest known placement of each shard that has a replica here.
    pub(super) placements: BTreeMap<ShardId, Placement>,
}

impl Membership {
    pub(super) fn new(removed: BTreeMap<ShardId, ReplicaId>) -> Membership {
        Membership { removed, placements: BTreeMap::new() }
    }

    /// Whether a replica was here before, and was removed.
    pub(super) fn was_removed(&self, shard: ShardId, replica: ReplicaId) -> bool {
        self.removed.get(&shard).is_some_and(|removed| replica <= *removed)
    }

    /// The store that should lead a shard: the first one of its placement. If the shard was never placed, it is the
    /// first one in the cluster map. `None` if the group follows a placement that is not known here.
    pub(super) fn preferred_leader(&self, map: &FoundingMap, replica: &Replica) -> Option<StoreLocation> {
        let followed = replica.group.current_configuration().placement();
        let preferred = match self.placements.get(&replica.shard) {
            Some(placement) if placement.revision >= followed => placement.locations.first(),
            None if followed == Revision(0) => map.locations_of(replica.shard).first(),
            _ => None,
        };
        preferred.copied()
    }

    /// Notes the placement of a shard if it is newer, and returns whether it is.
    pub(super) fn place(&mut self, shard: ShardId, placement: Placement) -> bool {
        let is_newer = placement.revision > self.placements.get(&shard).map_or(Revision(0), |known| known.revision);
        if is_newer {
            self.placements.insert(shard, placement);
        }
        is_newer
    }

    /// As a leader: the next step of a group towards its placement, unless it has to wait for a follower.
    pub(super) fn next_change(&self, followers: Followers<'_>) -> Option<Change> {
        let leader = followers.leader;
        let placement = self.placements.get(&leader.shard)?;
        if !leader.group.is_leader() {
            return None;
        }

        let keeps_up = |other| other == leader.group.replica() || followers.keeps_up(other);
        // Diverged replicas alone could neither serve the shard, nor give it to other replicas.
        let is_safe =
            |change: &Change| !matches!(change, Change::Voters(all) if all.iter().all(|one| leader.has_diverged(*one)));
        next_membership_change(leader.group.current_configuration(), placement, keeps_up).filter(is_safe)
    }
}

impl Replica {
    /// Whether to believe another store that the replica here was removed. A replica that has asked, and has not seen
    /// a leader since, believes any reply. Otherwise it believes only its leader, and only if it has no vote, as far as
    /// it knows: a voter loses its vote before it is removed. So a faulty store cannot delete the replicas of a group
    /// that works.
    pub(super) fn believes_removal(&self, now: Micros, from: StoreLocation) -> bool {
        let group = &self.group;
        let has_asked = group.last_contact(now) < self.asked_at;
        let is_dismissed =
            self.leader_location() == Some(from) && !group.current_configuration().votes(group.replica());
        has_asked || is_dismissed || mutant!("removals-not-questioned")
    }

    /// A replica that has had no leader for a long time may have been removed while it was partitioned. The members
    /// that it knows may be gone as well, so it also asks the other stores, one at a time.
    pub(super) fn query_membership(
        &mut self,
        now: Micros,
        cluster: &ClusterView,
        peers: &mut Vec<(StoreLocation, PeerMessage)>,
    ) {
        if now <= self.group.last_contact(now).plus(MEMBERSHIP_QUERY_MICROS) {
            return;
        }

        let stores = cluster.stores();
        let shard = self.shard;
        let me = self.group.replica();
        self.asked_at = now;
        self.last_asked_store = (self.last_asked_store + 1) % stores.len().max(1);
        let other = stores.get(self.last_asked_store).copied();
        let members = self.members();
        let other = other.filter(|other| !members.contains(other));
        for to in members.iter().copied().chain(other).filter(|to| *to != cluster.here) {
            peers.push((to, PeerMessage::MembershipQuery { shard, replica: me }));
        }
    }

    /// Whether a committed configuration has removed a replica.
    pub(super) fn has_removed(&self, replica: ReplicaId) -> bool {
        let group = &self.group;
        let at = if mutant!("removed-before-that-is-committed") { group.last() } else { group.applied() };
        let (_, configuration) = group.configuration_at(at);
        configuration.member(replica).is_none() && replica < configuration.next_id()
    }

    /// Tells replicas that a committed configuration has removed them, so that they need not ask.
    pub(super) fn notify_removed(&self, peers: &mut Vec<(StoreLocation, PeerMessage)>) {
        let removed = self.known_senders().filter(|(replica, _)| self.has_removed(*replica));
        peers.extend(removed.map(|(replica, to)| (to, PeerMessage::Removed { shard: self.shard, replica })));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::tests::fixtures::{NOW, TestGroup, node_at, view_of};

    #[test]
    fn a_voter_believes_its_removal_only_after_a_long_time_without_a_leader() {
        let [_, mut follower, _] = TestGroup::elect().replicas;
        for (micros, expected) in [(MEMBERSHIP_QUERY_MICROS, false), (MEMBERSHIP_QUERY_MICROS + 1, true)] {
            let (now, mut queries) = (NOW.plus(micros), Vec::new());
            follower.query_membership(now, &view_of(3), &mut queries);
            assert_eq!((!queries.is_empty(), follower.believes_removal(now, node_at(1))), (expected, expected));
        }
    }
}
