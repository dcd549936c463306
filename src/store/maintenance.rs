//! Background maintenance of replicas: membership checks, leadership transfers, and moving groups to where they are
//! placed.

use std::collections::BTreeMap;

use crate::cluster::next_membership_change;
use crate::mutant::mutant;
use crate::raft::PeerView;
use crate::raft::configuration::Change;
use crate::store::Store;
use crate::store::peer::PeerMessage;
use crate::store::peer::leaders::Announcements;
use crate::store::replica::Replica;
use crate::store::shutdown::Shutdown;
use crate::types::cluster::Placement;
use crate::types::ids::{Index, ReplicaId, Revision, ShardId};
use crate::types::limits::MAINTENANCE_MICROS;
use crate::types::location::StoreLocation;

/// After how much time without a leader a replica asks whether it still belongs to its group.
const MEMBERSHIP_QUERY_MICROS: u64 = 2_000_000;

/// Which replicas have left this store, and where replicas should be.
pub(super) struct Membership {
    /// The last replica of each shard that was removed from here.
    pub(super) removed: BTreeMap<ShardId, ReplicaId>,
    /// The newest known placement of each shard that has a replica here.
    pub(super) placements: BTreeMap<ShardId, Placement>,
    /// Who leads the shards, for nodes without a replica.
    pub(super) announcements: Announcements,
}

impl Membership {
    pub(super) fn new(removed: BTreeMap<ShardId, ReplicaId>) -> Membership {
        Membership { removed, placements: BTreeMap::new(), announcements: Announcements::default() }
    }

    /// Whether a replica was here before, and was removed.
    pub(super) fn was_removed(&self, shard: ShardId, replica: ReplicaId) -> bool {
        self.removed.get(&shard).is_some_and(|removed| replica <= *removed)
    }
}

impl Store {
    /// Runs the periodic maintenance of one replica.
    pub(super) fn run_maintenance(&mut self, position: usize) {
        // The cache for lagging followers shrinks when the counters have grown.
        self.set_cache(position);
        self.replicas[position].expire_proposals(self.now, &mut self.output.replies);
        let replica = &self.replicas[position];
        if !replica.group.is_leader() {
            if replica.group.last_contact(self.now).plus(MEMBERSHIP_QUERY_MICROS) < self.now {
                self.query_membership(position);
            }
            return;
        }
        if replica.checks.is_quarantined {
            return self.transfer_to_successor(position);
        }
        self.announce_leader(position);
        // It was refused if leadership was being transferred, and the shard may have applied nothing since.
        self.replicas[position].propose_expiry(self.sessions.expired_up_to, &mut self.effects);
        if mutant!("list-before-the-expiry") {
            self.propose_namespaces(position);
        }
        // In this order, because a new list voids a deletion that follows it.
        self.propose_expired_periods(position);
        self.propose_namespaces(position);
        if self.shutdown.is_some() {
            return self.transfer_to_successor(position);
        }
        self.run_checks(position);
        let should_not_lead = self.disk_health.was_full_lately(self.now) || self.cluster.is_drained(self.here.node);
        if should_not_lead && self.has_fit_successor(&self.replicas[position]) {
            self.transfer_to_successor(position);
        } else {
            self.step_membership(position);
            self.restore_preferred_leader(position);
        }
        if self.replicas[position].shard == ShardId::META {
            self.announce_sessions(position);
        }
    }

    /// Whether to believe another store that the replica here was removed. A replica that has asked, and has not heard
    /// a leader since, believes any answer. Otherwise it believes only its leader, and only if it has no vote, as far as
    /// it knows: a voter loses its vote before it is removed. So a faulty store cannot delete the replicas of a group
    /// that works.
    pub(super) fn believes_removal(&self, from: StoreLocation, shard: ShardId) -> bool {
        let Some(position) = self.position_of(shard) else { return false };
        let replica = &self.replicas[position];
        let group = &replica.group;
        let has_asked = group.last_contact(self.now) < replica.asked_at;
        let leader = group.leader().and_then(|leader| replica.locate(leader));
        let is_dismissed = leader == Some(from) && !group.configuration().1.votes(group.replica());
        has_asked || is_dismissed || mutant!("removals-not-questioned")
    }

    /// This replica has had no leader for a long time: it may have been removed while it was partitioned. The members
    /// that it knows may be gone as well, so it also asks the other stores, one at a time.
    fn query_membership(&mut self, position: usize) {
        let stores = self.cluster.stores();
        let replica = &mut self.replicas[position];
        let (shard, me) = (replica.shard, replica.group.replica());
        replica.asked_at = self.now;
        replica.last_asked_store = (replica.last_asked_store + 1) % stores.len().max(1);
        let other = stores.get(replica.last_asked_store).copied();
        let members = replica.members();
        let other = other.filter(|other| !members.contains(other));
        for to in members.iter().copied().chain(other).filter(|to| *to != self.here) {
            self.output.peers.push((to, PeerMessage::MembershipQuery { shard, replica: me }));
        }
    }

    /// The store that should lead a shard: the first one of its placement. If the shard was never placed, it is the first
    /// one in the cluster map. `None` if the group follows a placement that is not known here.
    fn preferred_leader(&self, replica: &Replica) -> Option<StoreLocation> {
        let followed = replica.group.configuration().1.placement();
        let preferred = match self.membership.placements.get(&replica.shard) {
            Some(placement) if placement.revision >= followed => placement.locations.first(),
            None if followed == Revision(0) => self.config.founding_map.locations_of(replica.shard).first(),
            _ => None,
        };
        preferred.copied()
    }

    /// Transfers leadership to the preferred leader once that one has caught up. This spreads the leaders again after a
    /// restart.
    fn restore_preferred_leader(&mut self, position: usize) {
        let replica = &self.replicas[position];
        let fits = |preferred: &StoreLocation| {
            let is_fit = !self.disk_health.is_full_at(*preferred) && !self.cluster.is_drained(preferred.node);
            *preferred != self.here && is_fit
        };
        let Some(preferred) = self.preferred_leader(replica).filter(fits) else { return };
        // Stalls come in bursts. A leader serves reads during a stall, but a transfer serves nothing until the disks go on.
        if self.disk_health.has_stalled_lately(self.now) {
            return;
        }
        // Only this leader keeps the entries that a follower needs during its catch-up; under another leader it would
        // have to start again. The wait is limited, because the follower may never catch up.
        let catches_up = |peer: PeerView| peer.is_catching_up && !self.is_close(replica, &peer);
        if replica.is_new_leader(self.now) && replica.group.peers().any(catches_up) {
            return;
        }
        let member = replica.group.configuration().1.member_at(preferred).map(|member| member.replica);
        let member = member.filter(|member| !replica.has_diverged(*member));
        if let Some(to) = member.filter(|to| replica.may_transfer_leadership(self.now) && self.keeps_up(replica, *to)) {
            // Refused only if a transfer is under way or not possible now. The next maintenance tries again.
            if self.replicas[position].group.transfer(self.now, to).is_ok() {
                self.replicas[position].note_leader_transfer(self.now);
            }
        }
    }

    /// Whether another replica answers and has almost all of the log. A new leader knows that only once it has heard from
    /// it.
    pub(super) fn keeps_up(&self, replica: &Replica, other: ReplicaId) -> bool {
        let is_close = |peer: PeerView| peer.matched > Index(0) && self.is_close(replica, &peer);
        replica.group.peers().any(|peer| peer.replica == other && is_close(peer))
    }

    pub(super) fn is_close(&self, replica: &Replica, peer: &PeerView) -> bool {
        let slack =
            if mutant!("idle-followers-taken-for-late") { 0 } else { replica.group.idle_slack_micros(self.now) };
        let heard = peer.last_contact.plus(MAINTENANCE_MICROS / 2 + self.latencies.timing().round_trip_micros + slack)
            >= self.now;
        heard && !peer.is_lost && peer.keeps_up
    }

    /// The best successor of a leader here: a voter that has caught up and not diverged, if possible one that is fit to lead.
    fn successor(&self, replica: &Replica) -> Option<ReplicaId> {
        let (_, configuration) = replica.group.configuration();
        let votes = |peer: &PeerView| configuration.member(peer.replica).is_some_and(|member| member.incoming);
        let able = replica
            .group
            .peers()
            .filter(|peer| votes(peer) && self.is_close(replica, peer) && !replica.has_diverged(peer.replica));
        able.max_by_key(|peer| (self.is_fit_to_lead(replica, peer.replica), peer.matched, peer.replica))
            .map(|peer| peer.replica)
    }

    fn has_fit_successor(&self, replica: &Replica) -> bool {
        self.successor(replica).is_some_and(|successor| self.is_fit_to_lead(replica, successor))
    }

    /// Whether another replica's disk has room, and its node is not drained.
    fn is_fit_to_lead(&self, replica: &Replica, other: ReplicaId) -> bool {
        let location = replica.locate(other);
        location.is_some_and(|at| !self.disk_health.is_full_at(at) && !self.cluster.is_drained(at.node))
    }

    /// Whether this replica leads its group and another one could take over.
    pub(super) fn has_successor(&self, replica: &Replica) -> bool {
        replica.group.is_leader() && self.successor(replica).is_some()
    }

    /// Transfers leadership of a group to its best successor, if there is one.
    fn transfer_to_successor(&mut self, position: usize) {
        if let Some(to) = self.successor(&self.replicas[position]) {
            let _ = self.replicas[position].group.transfer(self.now, to);
            if let Some(shutdown) = &mut self.shutdown {
                shutdown.note_transfer(self.replicas[position].shard);
            }
        }
    }

    /// Accepts no further increments, and transfers leadership to other stores.
    pub(super) fn drain(&mut self) {
        self.shutdown.get_or_insert(Shutdown::new(self.now, self.latencies.timing()));
        for position in 0..self.replicas.len() {
            if self.replicas[position].has_peers() && self.replicas[position].group.is_leader() {
                self.transfer_to_successor(position);
                self.handle_effects(position);
            }
        }
    }

    /// Notes where a shard's replicas should be. The shard's leader begins to move them. Any other replica only remembers
    /// it: it may have to go on as the next leader.
    pub(super) fn relocate(&mut self, shard: ShardId, placement: Placement) {
        let Some(position) = self.position_of(shard) else { return };
        let known = self.membership.placements.get(&shard).map_or(Revision(0), |known| known.revision);
        if placement.revision > known {
            self.membership.placements.insert(shard, placement);
            self.replicas[position].end_transfer_pause();
        }
        self.step_membership(position);
        self.handle_effects(position);
    }

    /// As a leader: changes the group's membership by one step towards its placement. The next step follows as soon as
    /// this one is committed. If it has to wait for a replica, the next maintenance tries again.
    pub(super) fn step_membership(&mut self, position: usize) {
        let replica = &self.replicas[position];
        let Some(placement) = self.membership.placements.get(&replica.shard) else { return };
        if !replica.group.is_leader() {
            return;
        }
        let (based_on, configuration) = replica.group.configuration();
        let keeps_up = |other| other == replica.group.replica() || self.keeps_up(replica, other);
        // Diverged replicas alone could neither serve the shard, nor give it to others.
        let is_safe = |change: &Change| !matches!(change, Change::Voters(all) if all.iter().all(|one| replica.has_diverged(*one)));
        if let Some(change) = next_membership_change(configuration, placement, keeps_up).filter(is_safe) {
            // Refused while another change is under way.
            let _ = self.replicas[position].group.change(self.now, &change, based_on, &mut self.effects);
        }
    }
}
