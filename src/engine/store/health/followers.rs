//! A leader's view of its followers: which keep up, and which should lead next.

use crate::store::health::disks::DiskHealth;
use crate::store::health::latencies::Latencies;
use crate::store::health::sick_nodes::NodeHealth;
use crate::store::meta::cluster_view::ClusterView;
use crate::store::replica::Replica;
use dkc_cluster::health::Sickness;
use dkc_mutant::mutant;
use dkc_raft::PeerView;
use dkc_raft::quorum::{self, VoteCount};
use dkc_types::cluster::{MemberLoad, ShardLoad, since};
use dkc_types::ids::{Index, Micros, ReplicaId};
use dkc_types::limits::MAINTENANCE_MICROS;
use dkc_types::location::StoreLocation;

/// A leader with stalled links steps down when it has committed nothing for this time.
const STEP_DOWN_MICROS: u64 = 1_000_000;

/// How well a store can lead, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fitness {
    /// It can log nothing, so its shards would take no writes.
    DiskFull,
    /// Its node is drained or sick, but works.
    LastResort,
    Fit,
}

/// The followers of one replica at one moment. A replica that does not lead has none.
#[derive(Clone, Copy)]
pub(in crate::store) struct Followers<'a> {
    pub(crate) now: Micros,
    pub(crate) leader: &'a Replica,
    pub(crate) latencies: &'a Latencies,
    pub(crate) disks: &'a DiskHealth,
    pub(crate) health: &'a NodeHealth,
    pub(crate) cluster: &'a ClusterView,
}

impl Followers<'_> {
    /// Whether a follower replies and has almost all of the log. A new leader knows that only after a reply.
    pub(crate) fn keeps_up(&self, other: ReplicaId) -> bool {
        let is_close = |peer: PeerView| peer.matched > Index(0) && self.is_close(&peer);
        self.leader.group.peers().any(|peer| peer.replica == other && is_close(peer))
    }

    fn is_close(&self, peer: &PeerView) -> bool {
        let slack =
            if mutant!("idle-followers-taken-for-late") { 0 } else { self.leader.group.idle_slack_micros(self.now) };
        let is_reachable =
            peer.last_contact.plus(MAINTENANCE_MICROS / 2 + self.latencies.timing().round_trip_micros + slack)
                >= self.now;
        is_reachable && !peer.is_lost && peer.keeps_up
    }

    /// The best successor of a leader here: the fittest voter that has caught up and not diverged.
    pub(crate) fn successor(&self) -> Option<ReplicaId> {
        let configuration = self.leader.group.current_configuration();
        let votes = |peer: &PeerView| configuration.member(peer.replica).is_some_and(|member| member.incoming);
        let able = self
            .leader
            .group
            .peers()
            .filter(|peer| votes(peer) && self.is_close(peer) && !self.leader.has_diverged(peer.replica));
        able.max_by_key(|peer| (self.fitness_of(peer.replica), peer.matched, peer.replica)).map(|peer| peer.replica)
    }

    /// Whether the successor is fitter than the leader.
    pub(crate) fn has_fitter_successor(&self) -> bool {
        let is_full = self.disks.was_full_lately(self.now);
        let own = if is_full { Fitness::DiskFull } else { self.fitness(self.cluster.here) };
        let to_beat = if mutant!("full-disks-wait-for-a-fit-successor") { own.max(Fitness::LastResort) } else { own };
        own < Fitness::Fit && self.successor().is_some_and(|to| self.fitness_of(to) > Some(to_beat))
    }

    fn fitness_of(&self, follower: ReplicaId) -> Option<Fitness> {
        self.leader.locate(follower).map(|at| self.fitness(at))
    }

    fn fitness(&self, store: StoreLocation) -> Fitness {
        if self.disks.is_full_at(store) {
            Fitness::DiskFull
        } else if self.cluster.is_drained(store.node) || self.health.marks.of(self.now, store.node).is_some() {
            Fitness::LastResort
        } else {
            Fitness::Fit
        }
    }

    /// Whether stalled links keep the leader from committing, and the other voters can elect a leader among themselves.
    pub(crate) fn need_another_leader(&self) -> bool {
        let Followers { now, leader, health, .. } = *self;
        if leader.commits.stalled_micros(now, &leader.group) < STEP_DOWN_MICROS
            || mutant!("heartbeats-taken-for-progress")
        {
            return false;
        }

        let configuration = leader.group.current_configuration();
        let is_quorum = |counts: &dyn Fn(ReplicaId) -> bool| {
            quorum::tally(configuration, |voter| Some(counts(voter))) == VoteCount::Won
        };
        let gets_data =
            |voter| leader.locate(voter).is_some_and(|at| health.links.stalled().all(|node| node != at.node));
        let is_recent = |peer: &PeerView| since(now, peer.last_contact) <= self.latencies.timing().quorum_micros();
        let replies = |voter| leader.group.peers().any(|peer| peer.replica == voter && is_recent(&peer));

        // Only other nodes notice a loss of incoming packets, and the mark tells it.
        let is_marked = health.marks.of(now, self.cluster.here.node) == Some(Sickness::StalledLinks);
        (is_marked || !is_quorum(&gets_data)) && is_quorum(&replies)
    }

    /// The follower in the preferred leader's store, if it should take over now. This spreads the leaders again after a
    /// restart.
    pub(crate) fn preferred_successor(&self, preferred: StoreLocation) -> Option<ReplicaId> {
        let Followers { now, leader, .. } = *self;
        if preferred == self.cluster.here || self.fitness(preferred) != Fitness::Fit {
            return None;
        }
        // Stalls come in bursts. A leader serves reads during a stall, but a transfer serves nothing until the disks go
        // on.
        if self.disks.has_stalled_lately(now) {
            return None;
        }
        // Only this leader keeps the entries that a follower needs during its catch-up; under another leader it would
        // have to start again. The wait is limited, because the follower may never catch up.
        let catches_up = |peer: PeerView| peer.is_catching_up && !self.is_close(&peer);
        if leader.is_new_leader(now) && leader.group.peers().any(catches_up) {
            return None;
        }
        let to = leader.group.current_configuration().member_at(preferred)?.replica;
        (!leader.has_diverged(to) && leader.may_transfer_leadership(now) && self.keeps_up(to)).then_some(to)
    }

    /// The report for the controller, with the last committed configuration.
    pub(crate) fn shard_load(&self) -> ShardLoad {
        let group = &self.leader.group;
        let (at, latest) = group.configuration();
        let (_, committed) = group.configuration_at(group.applied());
        let members = committed.members().iter().map(|member| {
            let peer = group.peers().find(|peer| peer.replica == member.replica);
            let unseen = |peer: &PeerView| if peer.is_lost { u64::MAX } else { since(self.now, peer.last_contact) };
            MemberLoad {
                location: member.location,
                is_voter: member.incoming,
                is_caught_up: peer.is_none_or(|peer| self.is_close(&peer)),
                silent_micros: peer.as_ref().map_or(0, unseen),
            }
        });
        ShardLoad {
            shard: self.leader.shard,
            revision: committed.placement(),
            is_stable: at <= group.applied() && !latest.is_joint(),
            bytes: self.leader.machine.memory_bytes(),
            members: members.collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::health::marks::Marks;
    use crate::store::tests::fixtures::{NOW, TestGroup, node_at, view_of};
    use dkc_cluster::health::Mark;

    #[test]
    fn a_successor_is_reachable_and_has_disk_space_if_possible() {
        let (cluster, latencies, [leader, ..]) = (&view_of(3), &Latencies::new(None), &TestGroup::elect().replicas);
        for (full, fit) in [(2, 3), (3, 2)] {
            let mut disks = DiskHealth::new(NOW);
            disks.note_full(node_at(full), true);
            let followers =
                Followers { now: NOW, leader, latencies, disks: &disks, health: &NodeHealth::default(), cluster };
            assert_eq!(followers.successor(), Some(ReplicaId(fit)));
            assert_eq!(
                [full, fit].map(|node| followers.preferred_successor(node_at(node))),
                [None, Some(ReplicaId(fit))]
            );
            let mark = Mark { node: node_at(fit).node, sickness: Sickness::Flapping, micros_left: 1 };
            let mut health = NodeHealth::default();
            health.marks = Marks::new(NOW, vec![mark]);
            assert_eq!(
                Followers { health: &health, ..followers }.successor(),
                Some(ReplicaId(fit)),
                "even if it is sick"
            );
            assert_eq!(Followers { now: NOW.plus(60_000_000), ..followers }.successor(), None);
            let stalled = Followers { disks: &DiskHealth::new(Micros(0)), ..followers };
            assert_eq!(stalled.preferred_successor(node_at(fit)), None, "the leader's log is stalled");
        }
    }
}
