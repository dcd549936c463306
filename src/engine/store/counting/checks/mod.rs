//! Replica checks: find a replica whose counters differ from the majority, and take it out of service.
//!
//! ```text
//! leader ── entry: table, hash range ──► every replica sums that range when it applies the entry
//! leader ◄─ Checksum: index, sum ─────── every replica
//! leader ── entry: replica N diverged ─► every replica; N is quarantined
//! ```
//!
//! The leader walks all tables of its shard once per `--scrub-every`, about a page at a time. The check is an entry so
//! that all replicas sum the same state, whatever the load. The sum is taken from the counters themselves: a running
//! sum would miss a bit that has flipped in memory. The event ids and holds of a table follow its counters.
//!
//! A replica has *diverged* if its checksum differs from one that a majority of the voters agree on; the leader's own
//! counts like any other. Without such a majority, replicas that differ are suspects (`disputes.rs`). A missing
//! checksum is not a mismatch.
//!
//! A diverged replica is *quarantined* for good, because the verdict is part of the shard's state. It replies to no
//! read or increment, and sends no snapshots. It still votes and stores the log, so the shard tolerates as many
//! failures as before. It campaigns only if no other replica does, because its log may be the only one with the last
//! committed entries. Then it hands over the leadership as soon as another replica has them.
//!
//! A shard with a known mismatch is not split. If a verdict comes during a split, both children inherit it.
//!
//! Sessions, trends and the meta shard are not compared.

mod comparison;
mod disputes;
pub(crate) mod state;

use crate::store::StoreConfig;
use crate::store::command::{self, CheckEntry, CheckedRange, Command, Dispute};
use crate::store::machine::StateMachine;
use crate::store::meta::cluster_view::ClusterView;
use crate::store::output::{Output, ReplicaEvent};
use crate::store::part::PartReply;
use crate::store::peer::PeerMessage;
use crate::store::replica::Replica;
use comparison::{Comparison, Finding};
use dkc_mutant::mutant;
use dkc_raft::{Effects, Entry, Group};
use dkc_types::ids::{Index, Micros, ReplicaId, Term};
use dkc_types::location::StoreLocation;
use dkc_types::warning::{Warning, WarningKind};
use state::RangeSum;

/// Shortest time between two checks of a shard. A check takes about 0.1 ms of each replica's core.
const CHECK_PAUSE_MICROS_MIN: u64 = 5_000;
/// A new leader begins to check after this fraction of a pass: about five minutes of a day. A whole pause may be longer
/// than any leader lasts.
const FIRST_PAUSE_DIVISOR: u64 = 256;
/// Time between two checks of a disputed range.
const RECHECK_MICROS: u64 = 1_000_000;

/// A replica's checks, without their replicated state.
#[derive(Default)]
pub(crate) struct ReplicaChecks {
    /// Whether this replica has diverged.
    pub(crate) is_quarantined: bool,
    /// Whether it may be the wrong one of two replicas that differ.
    pub(crate) is_suspect: bool,
    /// Entries that were applied, and that the store has yet to act on.
    pub(crate) applied: Vec<AppliedCheck>,
    leader: LeaderChecks,
}

/// An applied entry of replica checks.
pub(crate) enum AppliedCheck {
    Summed(Index, CheckedRange, RangeSum),
    Quarantined,
    DisputeChanged,
}

/// One replica's result of the check entry at `index`.
#[derive(Clone, Copy)]
pub(crate) struct Checksum {
    pub(crate) from: StoreLocation,
    pub(crate) replica: ReplicaId,
    pub(crate) index: Index,
    pub(crate) checksum: u64,
}

/// The checks of a leader. They begin again in each term.
#[derive(Default)]
struct LeaderChecks {
    term: Term,
    /// When the next check is due. `None` until the last one is applied.
    next_at: Option<Micros>,
    proposed_at: Micros,
    comparison: Comparison,
    /// This leader's latest change of the dispute, which it follows even before that is applied.
    decided: Option<Option<Dispute>>,
    /// Verdicts that are not in the log yet.
    unlogged: Vec<CheckEntry>,
}

impl ReplicaChecks {
    /// For a replica that has just been created or recovered. A verdict counts even if it is not known to be committed
    /// yet: local reads would not wait for that.
    pub(crate) fn new(group: &Group, machine: &StateMachine) -> ReplicaChecks {
        let verdict = CheckEntry::Diverged(group.replica());
        let is_quarantined = machine.counting().is_some_and(|shard| shard.checks.has_diverged(group.replica()))
            || unapplied_checks(group).any(|entry| entry == verdict && !mutant!("verdicts-wait-for-commit"));
        let mut checks = ReplicaChecks { is_quarantined, ..ReplicaChecks::default() };
        checks.is_suspect = checks.dispute(group, machine).is_some_and(|dispute| dispute.suspects(group.replica()));
        checks
    }

    /// Whether the replica may have wrong counts, and so neither serves requests nor sends snapshots.
    #[inline]
    pub(crate) fn is_out_of_service(&self) -> bool {
        self.is_quarantined | self.is_suspect
    }

    /// Whether the replica leads, and has begun its checks in this term.
    fn leads(&self, group: &Group) -> bool {
        group.is_leader() && self.leader.term == group.term()
    }

    /// As a leader: proposes verdicts. Returns when the next check is due, unless one is under way.
    pub(crate) fn tick(
        &mut self,
        now: Micros,
        pass_micros: u64,
        is_disputed: bool,
        group: &mut Group,
        effects: &mut Effects,
    ) -> Option<Micros> {
        if !self.leads(group) {
            let next_at = Some(now.plus(pass_micros / FIRST_PAUSE_DIVISOR));
            self.leader = LeaderChecks { term: group.term(), next_at, ..LeaderChecks::default() };
        }
        self.leader.comparison.expire(now);
        self.propose_verdicts(group, effects);
        self.leader.next_at.map(|at| if is_disputed { self.leader.proposed_at.plus(RECHECK_MICROS) } else { at })
    }

    /// Proposes the check of a range. Returns an event if a pass has ended before that range.
    pub(crate) fn propose(
        &mut self,
        now: Micros,
        range: CheckedRange,
        has_pass_ended: bool,
        group: &mut Group,
        effects: &mut Effects,
    ) -> Option<ReplicaEvent> {
        let index = group.propose(CheckEntry::Range(range).encode(), effects).ok()?;
        self.leader.next_at = None;
        self.leader.proposed_at = now;
        self.leader.comparison.begin(now, index, range);
        has_pass_ended.then(|| ReplicaEvent::CheckPassEnded { shard: group.shard() })
    }

    /// Schedules the next check, and returns its time. Each range gets its share of the time of a pass.
    fn pause(&mut self, pass_micros: u64, weight: u64, pass_weight: u64) -> Micros {
        let pause = u128::from(pass_micros) * u128::from(weight) / u128::from(pass_weight.max(weight));
        *self.leader.next_at.insert(self.leader.proposed_at.plus((pause as u64).max(CHECK_PAUSE_MICROS_MIN)))
    }

    fn propose_verdicts(&mut self, group: &mut Group, effects: &mut Effects) {
        // Refused during a transfer of the leadership, which may fail.
        self.leader.unlogged.retain(|entry| group.propose(entry.encode(), effects).is_err());
    }
}

/// The entries of replica checks that a replica has in its log, and has not applied.
fn unapplied_checks(group: &Group) -> impl Iterator<Item = CheckEntry> {
    let unapplied = (group.applied().0 + 1..=group.last().0).filter_map(|index| group.entry(Index(index)));
    unapplied.filter_map(|entry| match command::decode(&entry.payload) {
        Ok(Command::Check(check)) => Some(check),
        _ => None,
    })
}

impl Replica {
    /// Whether a replica of this group is known to have diverged.
    pub(crate) fn has_diverged(&self, replica: ReplicaId) -> bool {
        self.checks.leader.comparison.has_diverged(replica)
            || self.machine.counting().is_some_and(|shard| shard.checks.has_diverged(replica))
    }

    /// Whether a member is known to have diverged, or is a suspect.
    pub(crate) fn knows_mismatch(&self) -> bool {
        let mut members = self.group.current_configuration().members().iter();
        members.any(|member| self.has_diverged(member.replica)) || self.dispute().is_some()
    }

    /// To be called right after an entry of replica checks was applied, before the next one.
    #[cold]
    pub(crate) fn note_check(&mut self, entry: &Entry, check: CheckEntry, replies: &mut Vec<PartReply>) {
        match check {
            CheckEntry::Range(range) => {
                let is_consistent = self.machine.is_consistent() || mutant!("unfinished-states-are-summed");
                // No leader waits for the check of an earlier term.
                if let Some(shard) = self.machine.counting()
                    && is_consistent
                    && entry.term == self.group.term()
                {
                    let sum = shard.sum_range(range, self.range());
                    self.checks.applied.push(AppliedCheck::Summed(entry.index, range, sum));
                }
            }
            CheckEntry::Diverged(replica) if replica == self.group.replica() => {
                self.checks.is_quarantined = true;
                // Replies to later entries would have counts of this replica.
                self.give_up_parts(replies);
                self.checks.applied.push(AppliedCheck::Quarantined);
            }
            CheckEntry::Diverged(_) => {}
            CheckEntry::Disputed(_) | CheckEntry::Settled => self.checks.applied.push(AppliedCheck::DisputeChanged),
        }
    }

    /// A warning about a mismatch.
    pub(crate) fn check_warning(&self) -> Option<Warning> {
        let shard = self.shard;
        let text = if self.checks.is_quarantined {
            format!(
                "its replica of shard {shard} differs from the others, and serves no requests: stop this node, run \
                 `dkc-server rebuild --data-dir DIR`, and start it"
            )
        } else if self.checks.is_suspect {
            format!(
                "its replica of shard {shard} differs from another one, and serves no requests until a majority shows \
                 which is correct: start unreachable nodes, and see \"Replica checks\" in docs/operating/recovery.md \
                 before you run `dkc-server rebuild` on any"
            )
        } else {
            return None;
        };
        Some(Warning { kind: WarningKind::ReplicaMismatch, text })
    }

    /// Gives the leader the result of a check that was applied here.
    pub(crate) fn send_checksum(
        &mut self,
        (config, cluster): (&StoreConfig, &ClusterView),
        index: Index,
        RangeSum { checksum, weight }: RangeSum,
        effects: &mut Effects,
        output: &mut Output,
    ) {
        let shard = self.shard;
        let replica = self.group.replica();
        if !self.group.is_leader() {
            let message = PeerMessage::Checksum { shard, replica, index, checksum };
            return output.peers.extend(self.leader_location().map(|to| (to, message)));
        }

        // The leader's own result also says how large the range was, and so when the next check is due.
        let pass_weight = self.machine.counting().map_or(1, |shard| shard.pass_weight());
        let next_at = self.checks.pause(config.scrub_every_micros, weight, pass_weight);
        self.maintenance_at = self.maintenance_at.min(next_at);
        let sum = Checksum { from: config.location(), replica, index, checksum };
        self.take_checksum(sum, cluster, effects, &mut output.events);
    }

    /// As a leader: compares the checksum of a replica, and proposes the verdicts that follow.
    pub(crate) fn take_checksum(
        &mut self,
        sum: Checksum,
        cluster: &ClusterView,
        effects: &mut Effects,
        events: &mut Vec<ReplicaEvent>,
    ) {
        self.compare(sum, effects, events);
        self.review_suspicion(cluster);
    }

    fn compare(&mut self, sum: Checksum, effects: &mut Effects, events: &mut Vec<ReplicaEvent>) {
        let configuration = self.group.current_configuration();
        let locate = |replica| configuration.member(replica).map(|member| member.location);
        if self.has_diverged(sum.replica) || !self.checks.leads(&self.group) || locate(sum.replica) != Some(sum.from) {
            return;
        }

        let members = configuration.members().iter().map(|member| member.replica);
        let mut voters: Vec<ReplicaId> = members.filter(|member| configuration.votes(*member)).collect();
        if mutant!("the-leader-is-always-right") {
            voters = vec![self.group.replica()];
        }

        let shard = self.shard;
        let before = self.dispute();
        let after = match self.checks.leader.comparison.add(sum.index, sum.replica, sum.checksum, &voters) {
            Some(Finding::Majority { range, agreeing, differing }) => {
                self.checks.leader.unlogged.extend(differing.iter().map(|id| CheckEntry::Diverged(*id)));
                let locations = differing.into_iter().filter_map(locate);
                events.extend(locations.map(|diverged| ReplicaEvent::Mismatch { shard, diverged }));
                let is_decided = |id| agreeing.contains(&id) || self.has_diverged(id) || locate(id).is_none();
                before.and_then(|dispute| if dispute.range == range { dispute.without(is_decided) } else { before })
            }
            Some(Finding::Tie(dispute)) => before.or(Some(dispute)),
            None => before,
        };

        if after != before {
            events.extend(before.is_none().then_some(ReplicaEvent::Disputed { shard }));
            self.checks.leader.decided = Some(after);
            self.checks.leader.unlogged.push(after.map_or(CheckEntry::Settled, CheckEntry::Disputed));
        }
        self.checks.propose_verdicts(&mut self.group, effects);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::tests::fixtures::{NOW, TestGroup, node_at};
    use dkc_types::ids::ShardId;

    /// Runs one check. Each result has a node, a replica and a checksum.
    fn check(results: [(u64, u64, u64); 3]) -> (TestGroup, Vec<ReplicaEvent>) {
        let (mut all, mut events) = (TestGroup::elect(), Vec::new());
        let (leader, effects) = (&mut all.replicas[0], &mut all.effects);
        let (range, _) = leader.machine.counting().unwrap().next_check(leader.range(), 10);
        let Replica { checks, group, .. } = &mut *leader;
        assert_eq!(checks.tick(NOW, FIRST_PAUSE_DIVISOR, false, group, effects), Some(NOW.plus(1)));
        checks.propose(NOW, range, false, group, effects);
        let index = group.last();
        for (node, id, checksum) in results {
            let sum = Checksum { from: node_at(node), replica: ReplicaId(id), index, checksum };
            leader.compare(sum, effects, &mut events);
        }
        all.replicate();
        (all, events)
    }

    #[test]
    fn a_replica_that_differs_from_the_majority_is_quarantined() {
        let (all, events) = check([(1, 1, 8), (2, 2, 7), (3, 3, 7)]);
        let shard = ShardId(1);
        assert_eq!(events, [ReplicaEvent::Disputed { shard }, ReplicaEvent::Mismatch { shard, diverged: node_at(1) }]);
        assert!(all.replicas.iter().all(|replica| replica.dispute().is_none()));
        assert_eq!(all.replicas.map(|replica| replica.checks.is_quarantined), [true, false, false]);
    }

    #[test]
    fn a_checksum_from_the_wrong_store_makes_no_majority() {
        let (all, events) = check([(1, 1, 8), (2, 2, 7), (2, 3, 7)]);
        assert_eq!(events, [ReplicaEvent::Disputed { shard: ShardId(1) }]);
        assert!(all.replicas[0].knows_mismatch() && !all.replicas[0].checks.is_quarantined);
    }

    #[test]
    fn the_pause_after_a_range_is_proportional_to_its_size() {
        let pause = |weight| ReplicaChecks::default().pause(1_000_000, weight, 1_000).0;
        assert_eq!([1, 250, 2_000].map(pause), [CHECK_PAUSE_MICROS_MIN, 250_000, 1_000_000]);
    }
}
