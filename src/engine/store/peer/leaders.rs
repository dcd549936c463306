//! A new leader is announced to the nodes that have no replica of its shard.
//!
//! A node with a replica learns of a new leader from Raft. Any other node would go on sending parts to the former
//! leader. If that one hangs, its connections stay open, and each of these parts is lost. An announcement is only a
//! hint for gateways: a wrong or missing one costs a retry, never a wrong result.
//!
//! ```text
//! new leader ── Announce ──► controller ── Leaders ──► store 0 of each node without a replica ──► its node's gateways
//! ```
//!
//! The controller has links to all stores anyway. If each leader told all nodes itself, no link would ever be idle.
//! Only the leader of the meta shard does that, and all leaders below format level 6.

use std::collections::BTreeMap;

use super::PeerMessage;
use crate::store::meta::cluster_view::{ClusterView, Outgoing};
use crate::store::output::ReplicaEvent;
use crate::store::replica::Replica;
use dkc_cluster::control::{Announcement, ControlMessage};
use dkc_mutant::mutant;
use dkc_types::ids::{Micros, NodeId, ShardId, Term};
use dkc_types::location::StoreLocation;

/// How long a new leader repeats its announcement, because a message may be lost.
const ANNOUNCE_MICROS: u64 = 5_000_000;
/// Shortest time between two batches of announcements that the controller passes on.
const RELAY_MICROS_MIN: u64 = 20_000;

/// The announcements that a store makes, passes on and has received.
#[derive(Default)]
pub(in crate::store) struct Announcements {
    /// When the announcements of each shard that was led here end.
    until: BTreeMap<ShardId, Micros>,
    /// The highest term that was announced to this store, for each shard.
    terms: BTreeMap<ShardId, Term>,
    /// As the controller: the announcements of the next batch, and its earliest time.
    unrelayed: BTreeMap<ShardId, Announcement>,
    next_relay: Micros,
}

impl Announcements {
    /// A replica here has become leader. In the first term there is no former leader to warn of.
    pub(crate) fn begin(&mut self, now: Micros, shard: ShardId, term: Term) {
        if term > Term(1) {
            self.until.insert(shard, now.plus(ANNOUNCE_MICROS));
        }
    }

    /// As a leader that is still new: tells the nodes without a replica, or returns a message for the controller.
    pub(crate) fn announce(
        &self,
        now: Micros,
        cluster: &ClusterView,
        replica: &Replica,
        peers: &mut Vec<(StoreLocation, PeerMessage)>,
    ) -> Option<Outgoing> {
        let shard = replica.shard;
        let term = replica.group.term();
        let is_new = self.until.get(&shard).is_some_and(|until| now < *until);
        if !is_new || mutant!("leaders-not-announced") {
            return None;
        }

        let nodes: Vec<NodeId> =
            replica.members().iter().map(|member| member.node).chain([cluster.here.node]).collect();
        let uninformed: Vec<_> = cluster.first_stores().filter(|store| !nodes.contains(&store.node)).collect();
        if shard == ShardId::META {
            peers.extend(uninformed.into_iter().map(|to| (to, PeerMessage::Leads { shard, term })));
            return None;
        }

        if uninformed.is_empty() {
            return None;
        }
        let (_, controller) = cluster.controller?;
        Some((controller, ControlMessage::Announce(Announcement { shard, term, leader: cluster.here, nodes })))
    }

    /// As the controller: adds an announcement to the next batch.
    pub(crate) fn queue(&mut self, cluster: &ClusterView, announcement: Announcement) {
        let is_latest = self.unrelayed.get(&announcement.shard).is_none_or(|queued| queued.term <= announcement.term);
        if is_latest && cluster.map().founder_of(announcement.shard).is_some() {
            self.unrelayed.insert(announcement.shard, announcement);
        }
    }

    /// When the next batch is due.
    pub(crate) fn deadline(&self) -> Option<Micros> {
        (!self.unrelayed.is_empty()).then_some(self.next_relay)
    }

    /// Returns the messages of the batch, if it is due.
    pub(crate) fn relay(&mut self, now: Micros, cluster: &ClusterView) -> Vec<Outgoing> {
        if self.deadline().is_none_or(|due| now < due) {
            return Vec::new();
        }
        self.next_relay = now.plus(RELAY_MICROS_MIN);
        let batch = std::mem::take(&mut self.unrelayed);
        let message = |to: StoreLocation| {
            let news = batch.values().filter(|announcement| !announcement.nodes.contains(&to.node));
            let leaders: Vec<_> = news.map(|news| (news.shard, (news.leader, news.term))).collect();
            (!leaders.is_empty()).then_some((to, ControlMessage::Leaders(leaders)))
        };
        cluster.first_stores().filter_map(message).collect()
    }

    /// Notes that a store leads a shard. A former leader's late announcement is ignored.
    pub(crate) fn receive(
        &mut self,
        cluster: &ClusterView,
        leader: StoreLocation,
        shard: ShardId,
        term: Term,
    ) -> Option<ReplicaEvent> {
        if cluster.map().locations_of(shard).is_empty() {
            return None;
        }
        let known = self.terms.entry(shard).or_default();
        *known = term.max(*known);
        (term == *known).then_some(ReplicaEvent::LeaderAnnounced { shard, leader })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::tests::fixtures::{NOW, TestGroup, node_at, view_of};

    const SHARD: ShardId = ShardId(1);

    #[test]
    fn a_new_leader_tells_the_controller_for_a_while_but_not_in_the_first_term() {
        let (mut cluster, mut announcements, all) = (view_of(4), Announcements::default(), TestGroup::elect());
        cluster.controller = Some((Term(1), node_at(2)));
        for (term, micros, expected) in [(1, 0, None), (2, 0, Some(node_at(2))), (2, ANNOUNCE_MICROS, None)] {
            announcements.begin(NOW, SHARD, Term(term));
            let message = announcements.announce(NOW.plus(micros), &cluster, &all.replicas[0], &mut Vec::new());
            assert_eq!(message.map(|(to, _)| to), expected);
        }
    }

    #[test]
    fn the_latest_leader_is_relayed_in_batches_to_nodes_without_a_replica() {
        let (cluster, mut announcements) = (view_of(4), Announcements::default());
        let of_term = |term| Announcement {
            shard: SHARD,
            term: Term(term),
            leader: node_at(2),
            nodes: [1, 2, 3].map(NodeId).into(),
        };
        announcements.queue(&cluster, of_term(3));
        announcements.queue(&cluster, of_term(2));
        let leaders = ControlMessage::Leaders(vec![(SHARD, (node_at(2), Term(3)))]);
        assert_eq!(announcements.relay(NOW, &cluster), [(node_at(4), leaders)]);
        announcements.queue(&cluster, of_term(4));
        assert_eq!(announcements.relay(NOW, &cluster), []);
        assert_eq!(announcements.deadline(), Some(NOW.plus(RELAY_MICROS_MIN)));
    }

    #[test]
    fn a_late_announcement_is_ignored() {
        let (cluster, mut announcements) = (view_of(4), Announcements::default());
        let is_taken = |term| announcements.receive(&cluster, node_at(2), SHARD, Term(term)).is_some();
        assert_eq!([3, 2, 3, 4].map(is_taken), [true, false, true, true]);
    }
}
