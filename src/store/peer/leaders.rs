//! A new leader announces itself to the nodes that have no replica of its shard.
//!
//! A node with a replica learns of a new leader from Raft. Any other node would go on sending parts to the former
//! leader. If that one hangs, its connections stay open, and each of these parts is lost. An announcement is only a hint
//! for gateways: a wrong or missing one costs a retry, never a wrong result.

use std::collections::BTreeMap;

use super::PeerMessage;
use crate::mutant::mutant;
use crate::store::Store;
use crate::store::output::ReplicaEvent;
use crate::types::ids::{FormatLevel, Micros, ShardId, StoreId, Term};
use crate::types::location::StoreLocation;

/// How long a new leader repeats its announcement, because a message may be lost.
const ANNOUNCE_MICROS: u64 = 5_000_000;

/// The announcements that a store makes and has received.
#[derive(Default)]
pub(in crate::store) struct Announcements {
    /// When the announcements of each shard that was led here end.
    until: BTreeMap<ShardId, Micros>,
    /// The highest term that was announced to this store, for each shard.
    terms: BTreeMap<ShardId, Term>,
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

    /// As a leader that is still new: tells the first store of each node without a replica.
    pub(in crate::store) fn announce_leader(&mut self, position: usize) {
        let replica = &self.replicas[position];
        let (shard, term) = (replica.shard, replica.group.term());
        let is_new = self.membership.announcements.until.get(&shard).is_some_and(|until| self.now < *until);
        if !is_new || self.level() < FormatLevel::RETENTION || mutant!("leaders-not-announced") {
            return;
        }
        let members = replica.members();
        let has_replica =
            |at: &StoreLocation| at.node == self.here.node || members.iter().any(|one| one.node == at.node);
        let others = self.cluster.stores().iter().filter(|at| at.store == StoreId(0) && !has_replica(at));
        self.output.peers.extend(others.map(|to| (*to, PeerMessage::Leads { shard, term })));
    }

    /// Another store says that it leads a shard. A former leader's late announcement is ignored.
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
