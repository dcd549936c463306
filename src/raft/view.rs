//! Read access to the state of a group.

use super::configuration::Configuration;
use super::progress::Flow;
use super::{Entry, Group, Role, quorum};
use dkc_types::ids::{EntryId, Index, Micros, ReplicaId, ShardId, Term};

/// What a leader knows of another member of its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerView {
    /// Its id.
    pub replica: ReplicaId,
    /// Its log is durable and matches up to here.
    pub matched: Index,
    /// It would have the whole log soon if the leader stopped proposing.
    pub keeps_up: bool,
    /// When it last answered.
    pub last_contact: Micros,
    /// It has lost entries that it had acknowledged. This leader sends it nothing more.
    pub is_lost: bool,
    /// It receives a checkpoint, or needs entries that only this leader has kept for it. It may be absent.
    pub is_catching_up: bool,
    /// Since its last absence or gap, the leader has sent it the whole log once. It may lag again, because it is slow.
    pub has_caught_up: bool,
}

impl Group {
    /// Its shard.
    #[must_use]
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// This replica's id.
    #[must_use]
    pub fn replica(&self) -> ReplicaId {
        self.me
    }

    /// Whether this replica leads.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Whether this replica is campaigning: it asks for pre-votes or votes.
    #[must_use]
    pub fn campaigns(&self) -> bool {
        matches!(self.role, Role::PreCandidate(_) | Role::Candidate(_))
    }

    /// Whether this replica leads and has applied an entry of its own term. Then it has applied everything that was
    /// committed before it became the leader.
    #[must_use]
    pub fn has_applied_own_term(&self) -> bool {
        let settled = matches!(&self.role, Role::Leader(leader) if leader.has_committed(self.applied));
        settled && self.applied >= self.consistent_from
    }

    /// What this replica knows of the others, if it leads.
    pub fn peers(&self) -> impl Iterator<Item = PeerView> {
        let peers = match &self.role {
            Role::Leader(leader) => &leader.peers[..],
            _ => &[],
        };
        peers.iter().map(|peer| PeerView {
            replica: peer.replica,
            matched: peer.matched(),
            keeps_up: peer.keeps_up(self.last(), self.timing),
            last_contact: peer.last_contact,
            is_lost: matches!(peer.flow, Flow::Lost),
            is_catching_up: self.keeps_entries_for(peer),
            has_caught_up: peer.has_caught_up,
        })
    }

    /// When a message of the leader last arrived; at a leader, when a quorum last answered. The message may have been
    /// delayed, so this says nothing about the age of the state.
    #[must_use]
    pub fn last_contact(&self, now: Micros) -> Micros {
        let Role::Leader(leader) = &self.role else { return self.last_contact };
        quorum::reached(self.history.current(), leader.reached_by(self.me, now, |peer| peer.last_contact))
    }

    /// Whether a leadership transfer is in progress. One begins, too, with the entry that takes the leader's vote. That
    /// entry stays the last one. So when it is committed, a voter has the whole log and can take over at once.
    #[must_use]
    pub fn is_transferring(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        leader.is_transferring() || !self.history.current().votes(self.me)
    }

    /// The leader, if this replica knows it.
    #[must_use]
    pub fn leader(&self) -> Option<ReplicaId> {
        self.leader
    }

    /// The name of the role, as status reports show it.
    #[must_use]
    pub fn role_name(&self) -> &'static str {
        match self.role {
            Role::Follower if !self.is_promotable() => "learner",
            Role::Follower => "follower",
            Role::PreCandidate(_) => "pre-candidate",
            Role::Candidate(_) => "candidate",
            Role::Leader(_) => "leader",
        }
    }

    /// The current term.
    #[must_use]
    pub fn term(&self) -> Term {
        self.term
    }

    /// The replica that this replica has voted for in the current term.
    #[must_use]
    pub fn vote(&self) -> ReplicaId {
        self.vote
    }

    /// The last index of the log.
    #[must_use]
    pub fn last(&self) -> Index {
        self.log.last().index
    }

    /// The last entry of the log.
    #[must_use]
    pub fn last_entry_id(&self) -> EntryId {
        self.log.last()
    }

    /// The entry before the first one in memory.
    #[must_use]
    pub fn before(&self) -> EntryId {
        self.log.before()
    }

    /// The term of an entry, if it is in memory.
    #[must_use]
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.log.term_at(index)
    }

    /// An entry, if it is in memory.
    #[must_use]
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        self.log.get(index)
    }

    /// The commit index: the highest index that this replica knows to be committed.
    #[must_use]
    pub fn commit(&self) -> Index {
        self.commit
    }

    /// The size of the entries that are committed and not applied yet.
    #[must_use]
    pub fn unapplied_bytes(&self) -> usize {
        self.unapplied_bytes
    }

    /// Whether this replica leads, has applied an entry of its own term, and needs no other replica to commit.
    #[must_use]
    pub fn leads_alone(&self) -> bool {
        self.history.current().is_sole_voter(self.me) && self.has_applied_own_term()
    }

    /// The applied index: the highest index that the owner has applied.
    #[must_use]
    pub fn applied(&self) -> Index {
        self.applied
    }

    /// The last entry applied, with its term.
    #[must_use]
    pub fn applied_entry_id(&self) -> EntryId {
        let term = self.log.term_at(self.applied).expect("the term of the last applied entry is known");
        EntryId { index: self.applied, term }
    }

    /// The configuration in effect. It may not be committed yet.
    #[must_use]
    pub fn current_configuration(&self) -> &Configuration {
        self.history.current()
    }

    /// The configuration in effect, and the index of its entry.
    #[must_use]
    pub fn configuration(&self) -> (Index, &Configuration) {
        self.history.latest()
    }

    /// The configuration in effect at an index that is in memory, and the index of its entry.
    #[must_use]
    pub fn configuration_at(&self, index: Index) -> (Index, &Configuration) {
        self.history.at(index)
    }

    /// Why this replica has stopped for good.
    #[must_use]
    pub fn faulty(&self) -> Option<&'static str> {
        self.faulty
    }
}
