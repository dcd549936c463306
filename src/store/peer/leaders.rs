//! A new leader is announced to the nodes that have no replica of its shard.
//!
//! A node with a replica learns of a new leader from Raft. Any other node would go on sending parts to the former
//! leader. If that one hangs, its connections stay open, and each of these parts is lost. An announcement is only a hint
//! for gateways: a wrong or missing one costs a retry, never a wrong result.
//!
//! ```text
//! new leader ── Announce ──► controller ── Leaders ──► store 0 of each node without a replica ──► its node's gateways
//! ```
//!
//! The controller has links to all stores anyway. If each leader told all nodes itself, no link would ever be idle. Only
//! the leader of the meta shard does that, and all leaders below format level 6.

use std::collections::BTreeMap;

use super::PeerMessage;
use crate::cluster::control::{Announcement, ControlMessage};
use crate::mutant::mutant;
use crate::store::Store;
use crate::store::output::ReplicaEvent;
use crate::types::ids::{FormatLevel, Micros, NodeId, ShardId, StoreId, Term};
use crate::types::location::StoreLocation;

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

impl Store {
    /// A replica here has become leader. In the first term there is no former leader to warn of.
    pub(in crate::store) fn begin_announcing(&mut self, position: usize) {
        let replica = &self.replicas[position];
        if replica.group.term() > Term(1) {
            self.membership.announcements.until.insert(replica.shard, self.now.plus(ANNOUNCE_MICROS));
            self.announce_leader(position);
        }
    }

    /// As a leader that is still new: tells the controller, or the nodes without a replica.
    pub(in crate::store) fn announce_leader(&mut self, position: usize) {
        let replica = &self.replicas[position];
        let (shard, term) = (replica.shard, replica.group.term());
        let is_new = self.membership.announcements.until.get(&shard).is_some_and(|until| self.now < *until);
        if !is_new || self.level() < FormatLevel::RETENTION || mutant!("leaders-not-announced") {
            return;
        }
        let nodes: Vec<NodeId> = replica.members().iter().map(|member| member.node).chain([self.here.node]).collect();
        let uninformed: Vec<_> = self.first_stores().filter(|store| !nodes.contains(&store.node)).collect();
        if self.level() < FormatLevel::SPLITS || shard == ShardId::META {
            self.output.peers.extend(uninformed.into_iter().map(|to| (to, PeerMessage::Leads { shard, term })));
        } else if let Some((_, controller)) = self.cluster.controller.filter(|_| !uninformed.is_empty()) {
            let announcement = Announcement { shard, term, leader: self.here, nodes };
            self.send_control(controller, ControlMessage::Announce(announcement));
        }
    }

    /// Another controller has polled this store. The former one may have failed together with the former leaders.
    pub(in crate::store) fn controller_changed(&mut self, controller: StoreLocation, term: Term) {
        if self.level() < FormatLevel::SPLITS {
            return;
        }
        // After a restart, the gateways know only where the meta shard was created.
        if self.here.store == StoreId(0) && self.position_of(ShardId::META).is_none() {
            self.take_announcement(controller, ShardId::META, term);
        }
        for position in 0..self.replicas.len() {
            if self.replicas[position].group.is_leader() {
                self.announce_leader(position);
            }
        }
    }

    /// Whether some nodes learn of new leaders only through the controller. Then the meta shard is never idle. Otherwise
    /// a node that hangs with the controller would delay the announcements of active shards, too.
    pub(in crate::store) fn must_replace_controller_fast(&self) -> bool {
        let state = &self.cluster.state;
        let replication_factor = if state.is_empty() {
            self.config.founding_map.replication_factor()
        } else {
            state.settings().copies.into()
        };
        self.first_stores().nth(replication_factor).is_some()
    }

    fn first_stores(&self) -> impl Iterator<Item = StoreLocation> {
        self.cluster.stores().iter().copied().filter(|location| location.store == StoreId(0))
    }

    /// As the controller: adds an announcement to the next batch.
    pub(in crate::store) fn queue_announcement(&mut self, announcement: Announcement) {
        let unrelayed = &mut self.membership.announcements.unrelayed;
        let is_latest = unrelayed.get(&announcement.shard).is_none_or(|queued| queued.term <= announcement.term);
        if is_latest && self.cluster.map().founder_of(announcement.shard).is_some() {
            unrelayed.insert(announcement.shard, announcement);
        }
    }

    /// When the next batch of announcements is due.
    pub(in crate::store) fn relay_deadline(&self) -> Option<Micros> {
        let announcements = &self.membership.announcements;
        (!announcements.unrelayed.is_empty()).then_some(announcements.next_relay)
    }

    /// Sends the batch of announcements if it is due.
    pub(in crate::store) fn relay_announcements(&mut self) {
        if self.relay_deadline().is_none_or(|due| self.now < due) {
            return;
        }
        self.membership.announcements.next_relay = self.now.plus(RELAY_MICROS_MIN);
        let batch = std::mem::take(&mut self.membership.announcements.unrelayed);
        for to in self.first_stores().collect::<Vec<_>>() {
            let news = batch.values().filter(|announcement| !announcement.nodes.contains(&to.node));
            let leaders: Vec<_> = news.map(|news| (news.shard, (news.leader, news.term))).collect();
            if !leaders.is_empty() {
                self.send_control(to, ControlMessage::Leaders(leaders));
            }
        }
    }

    /// Notes that a store leads a shard. A former leader's late announcement is ignored.
    pub(in crate::store) fn take_announcement(&mut self, leader: StoreLocation, shard: ShardId, term: Term) {
        if self.cluster.map().locations_of(shard).is_empty() {
            return;
        }
        let known = self.membership.announcements.terms.entry(shard).or_default();
        if term >= *known {
            *known = term;
            self.output.events.push(ReplicaEvent::LeaderAnnounced { shard, leader });
        }
    }
}
