//! Disputes: two replicas differ, and no majority shows which one is correct, as when the third one is down.
//!
//! Both are *suspects*. A suspect serves no requests, and sends no snapshots: a third replica that got the wrong counts
//! would outvote the correct ones. The leader checks the disputed range every second instead of continuing its pass.
//! The first majority clears the suspects that belong to it, and quarantines those that differ. That majority is there
//! when the third replica has caught up from the log, or when a restart has rebuilt the corrupt replica from its own
//! checkpoint and log.
//!
//! If the third replica needs a snapshot and the corruption is in a checkpoint, nothing can tell the two apart. The
//! operator then decides, by rebuilding or decommissioning the node of one suspect. The other one serves again as soon
//! as its store learns that, because its shard may need its snapshot before it can commit anything.

use super::{ReplicaChecks, unapplied_checks};
use crate::store::command::{CheckEntry, Dispute};
use crate::store::machine::StateMachine;
use crate::store::meta::cluster_view::ClusterView;
use crate::store::replica::Replica;
use dkc_raft::Group;
use dkc_types::cluster::NodeState;
use dkc_types::ids::ReplicaId;

impl Dispute {
    pub(super) fn suspects(&self, replica: ReplicaId) -> bool {
        self.suspects.contains(&Some(replica))
    }

    /// The dispute of the remaining suspects, if there are any.
    pub(super) fn without(self, is_decided: impl Fn(ReplicaId) -> bool) -> Option<Dispute> {
        let mut remaining = self.suspects.into_iter().flatten().filter(|suspect| !is_decided(*suspect));
        Some(Dispute { range: self.range, suspects: [Some(remaining.next()?), remaining.next()] })
    }
}

impl ReplicaChecks {
    /// An entry counts even if it is not known to be committed: a new leader sends snapshots before it commits.
    pub(super) fn dispute(&self, group: &Group, machine: &StateMachine) -> Option<Dispute> {
        if let Some(decided) = self.leader.decided.filter(|_| self.leads(group)) {
            return decided;
        }
        let applied = machine.counting()?.checks.dispute;
        let logged = unapplied_checks(group).filter_map(|entry| match entry {
            CheckEntry::Disputed(dispute) => Some(dispute),
            _ => None,
        });
        logged.last().or(applied)
    }
}

impl Replica {
    /// The dispute in this replica's shard, as far as it knows.
    pub(crate) fn dispute(&self) -> Option<Dispute> {
        self.checks.dispute(&self.group, &self.machine)
    }

    /// Whether [`Replica::review_suspicion`] can find a change although no entry of replica checks was applied.
    pub(crate) fn is_in_dispute(&self) -> bool {
        let is_found = self.checks.leads(&self.group) && matches!(self.checks.leader.decided, Some(Some(_)));
        is_found
            || self.checks.is_suspect
            || self.machine.counting().is_some_and(|shard| shard.checks.dispute.is_some())
    }

    /// Decides whether this replica is a suspect.
    pub(crate) fn review_suspicion(&mut self, cluster: &ClusterView) {
        let own = self.group.replica();
        let is_leaving = |replica| {
            let Some(member) = self.group.current_configuration().member(replica) else { return true };
            cluster.state.find(member.location.node).is_some_and(|(_, node)| node.state != NodeState::Active)
        };
        let is_suspect = self.dispute().filter(|dispute| dispute.suspects(own)).is_some_and(|dispute| {
            let other = dispute.suspects.into_iter().flatten().find(|suspect| *suspect != own);
            is_leaving(own) || !other.is_some_and(is_leaving)
        });
        // A leader that is outvoted does not wait for its own verdict to be applied.
        self.checks.is_suspect = !self.checks.is_quarantined && (is_suspect || self.has_diverged(own));
    }
}
