//! Replica checks: find a replica whose counters differ from those of the others, and take it out of service.
//!
//! ```text
//! leader ── entry: table, hash range ──► every replica sums that range when it applies the entry
//! leader ◄─ Checksum: index, sum ─────── every replica
//! leader ── entry: replica N diverged ─► every replica; N is quarantined
//! ```
//!
//! The leader walks all tables of its shard once per `--scrub-every`, about a page at a time. The check is an entry so that
//! all replicas sum the same state, whatever the load. The sum is taken from the counters themselves: a running sum would
//! miss a bit that has flipped in memory.
//!
//! A replica has *diverged* if its checksum differs from one that a majority of the voters agree on; the leader's own counts
//! like any other. Without such a majority a mismatch is only reported, and a missing checksum is none.
//!
//! A diverged replica is *quarantined* for good, because the verdict is part of the shard's state. It replies to no read or
//! increment, and sends no snapshots. It still votes and stores the log, so the shard tolerates as many failures as before.
//! It campaigns only if no other replica does, because its log may be the only one with the last committed entries. Then
//! it hands over the leadership as soon as another replica has them.
//!
//! A shard with a known mismatch is not split. If a verdict comes during a split, both children inherit it.
//!
//! Sessions, trends and the meta shard are not compared.

mod comparison;
pub(crate) mod state;

use std::mem;

use crate::mutant::mutant;
use crate::raft::{Entry, Group};
use crate::store::Store;
use crate::store::command::{self, CheckEntry, CheckedRange, Command};
use crate::store::machine::StateMachine;
use crate::store::output::ReplicaEvent;
use crate::store::part::PartReply;
use crate::store::peer::PeerMessage;
use crate::store::replica::Replica;
use crate::types::ids::{FormatLevel, Index, Micros, ReplicaId, Term};
use crate::types::limits::ENTRY_BYTES_TARGET;
use crate::types::location::StoreLocation;
use crate::types::warning::{Warning, WarningKind};
use comparison::Comparison;
use state::RangeSum;

/// Shortest time between two checks of a shard. A check takes about 0.1 ms of each replica's core.
const CHECK_PAUSE_MICROS_MIN: u64 = 5_000;
/// A new leader begins to check after this fraction of a pass: about five minutes of a day. A whole pause may be longer
/// than any leader lasts.
const FIRST_PAUSE_DIVISOR: u64 = 256;
/// A mismatch without a majority is reported until this many passes have ended: its own, and a whole one.
const WARNING_PASSES: u8 = 2;

/// What a replica knows of checks besides the replicated state.
#[derive(Default)]
pub(crate) struct ReplicaChecks {
    /// Whether this replica has diverged.
    pub(crate) is_quarantined: bool,
    /// Entries that were applied, and that the store has yet to act on.
    applied: Vec<AppliedCheck>,
    leader: LeaderChecks,
}

enum AppliedCheck {
    Summed(Index, CheckedRange, RangeSum),
    Quarantined,
}

/// The checks of a leader. They begin again in each term.
#[derive(Default)]
struct LeaderChecks {
    term: Term,
    /// When the next check is due. `None` until the last one is applied.
    next_at: Option<Micros>,
    proposed_at: Micros,
    comparison: Comparison,
    /// Diverged replicas that are not in the log yet.
    unlogged: Vec<ReplicaId>,
    /// For how many more passes a mismatch without a majority is reported.
    warning_passes: u8,
}

impl ReplicaChecks {
    /// For a replica that has just been created or recovered. A verdict counts even if it is not known to be committed yet:
    /// local reads would not wait for that.
    pub(crate) fn new(group: &Group, machine: &StateMachine) -> ReplicaChecks {
        let verdict = Ok(Command::Check(CheckEntry::Diverged(group.replica())));
        let mut unapplied = (group.applied().0 + 1..=group.last().0).filter_map(|index| group.entry(Index(index)));
        let is_quarantined = machine.counting().is_some_and(|shard| shard.checks.has_diverged(group.replica()))
            || unapplied
                .any(|entry| command::decode(&entry.payload) == verdict && !mutant!("verdicts-wait-for-commit"));
        ReplicaChecks { is_quarantined, ..ReplicaChecks::default() }
    }

    /// Whether [`Store::handle_applied_checks`] has something to do.
    pub(crate) fn has_applied(&self) -> bool {
        !self.applied.is_empty()
    }
}

impl Replica {
    /// Whether a replica of this group is known to have diverged.
    pub(crate) fn has_diverged(&self, replica: ReplicaId) -> bool {
        self.checks.leader.comparison.has_diverged(replica)
            || self.machine.counting().is_some_and(|shard| shard.checks.has_diverged(replica))
    }

    /// Whether a member is known to have diverged, or replicas differ without a majority.
    pub(crate) fn knows_mismatch(&self) -> bool {
        let mut members = self.group.configuration().1.members().iter();
        members.any(|member| self.has_diverged(member.replica))
            || (self.leads_checks() && self.checks.leader.warning_passes > 0)
    }

    /// To be called right after an entry of replica checks was applied, before the next one.
    #[cold]
    pub(crate) fn note_check(&mut self, entry: &Entry, check: CheckEntry, replies: &mut Vec<PartReply>) {
        match check {
            CheckEntry::Range(range) => {
                let is_consistent = self.machine.is_consistent() || mutant!("unfinished-states-are-summed");
                // No leader waits for the check of an earlier term.
                let shard = self.machine.counting().filter(|_| is_consistent && entry.term == self.group.term());
                let sum = shard.map(|shard| shard.sum_range(range, self.range()));
                self.checks.applied.extend(sum.map(|sum| AppliedCheck::Summed(entry.index, range, sum)));
            }
            CheckEntry::Diverged(replica) if replica == self.group.replica() => {
                self.checks.is_quarantined = true;
                // Replies to later entries would have counts of this replica.
                self.give_up_parts(replies);
                self.checks.applied.push(AppliedCheck::Quarantined);
            }
            CheckEntry::Diverged(_) => {}
        }
    }

    /// Whether it leads, and has begun its checks in this term.
    fn leads_checks(&self) -> bool {
        self.group.is_leader() && self.checks.leader.term == self.group.term()
    }

    /// What an operator has to know of its checks.
    pub(crate) fn check_warning(&self) -> Option<Warning> {
        let shard = self.shard;
        let text = if self.checks.is_quarantined {
            format!(
                "its replica of shard {shard} differs from the others, and serves no requests: stop this node, run \
                 `dkc-server rebuild --data-dir DIR`, and start it"
            )
        } else if self.leads_checks() && self.checks.leader.warning_passes > 0 {
            format!(
                "the replicas of shard {shard} differ, and no majority shows which one is right: start unreachable nodes, \
                 and see \"Replica checks\" in docs/operating/recovery.md before you run `dkc-server rebuild` on any"
            )
        } else {
            return None;
        };
        Some(Warning { kind: WarningKind::ReplicaMismatch, text })
    }
}

impl Store {
    /// As a leader: proposes the verdicts and the check that are due.
    pub(crate) fn run_checks(&mut self, position: usize) {
        let (now, pass_micros) = (self.now, self.config.scrub_every_micros);
        let is_on = pass_micros > 0 && (self.level() >= FormatLevel::CALLS || mutant!("checks-below-their-level"));
        let replica = &mut self.replicas[position];
        if !is_on || replica.machine.counting().is_none() || !replica.group.has_applied_own_term() {
            return;
        }
        if !replica.leads_checks() {
            let next_at = Some(now.plus(pass_micros / FIRST_PAUSE_DIVISOR));
            replica.checks.leader = LeaderChecks { term: replica.group.term(), next_at, ..LeaderChecks::default() };
        }
        let undecided = replica.checks.leader.comparison.expire(now);
        if undecided > 0 {
            replica.checks.leader.warning_passes = WARNING_PASSES;
            self.output
                .events
                .extend((0..undecided).map(|_| ReplicaEvent::Mismatch { shard: replica.shard, diverged: None }));
        }
        self.propose_verdicts(position);
        let replica = &mut self.replicas[position];
        match replica.checks.leader.next_at {
            Some(at) if at <= now => self.propose_check(position),
            Some(at) => replica.maintenance_at = replica.maintenance_at.min(at),
            None => {}
        }
    }

    /// Proposes the next check, if there is room. Otherwise the next maintenance tries again.
    fn propose_check(&mut self, position: usize) {
        let has_room = !self.is_disk_full() && self.wal.accepts(ENTRY_BYTES_TARGET.min(self.wal.record_bytes_max()));
        let replica = &mut self.replicas[position];
        let may_check = has_room && replica.has_peers() && replica.machine.is_consistent();
        let Some(shard) = replica.machine.counting().filter(|_| may_check) else { return };
        let (range, has_pass_ended) = shard.next_check(replica.range(), self.config.page_keys_max);
        let Ok(index) = replica.group.propose(CheckEntry::Range(range).encode(), &mut self.effects) else { return };
        let leader = &mut replica.checks.leader;
        (leader.next_at, leader.proposed_at) = (None, self.now);
        leader.comparison.begin(self.now, index);
        if has_pass_ended {
            leader.warning_passes = leader.warning_passes.saturating_sub(1);
            self.output.events.push(ReplicaEvent::CheckPassEnded { shard: replica.shard });
        }
    }

    fn propose_verdicts(&mut self, position: usize) {
        let Replica { group, checks, .. } = &mut self.replicas[position];
        // Refused during a transfer of the leadership, which may fail.
        checks
            .leader
            .unlogged
            .retain(|id| group.propose(CheckEntry::Diverged(*id).encode(), &mut self.effects).is_err());
    }

    /// Sends the checksums of the entries that a replica has applied, and begins its quarantine.
    #[cold]
    pub(crate) fn handle_applied_checks(&mut self, position: usize) {
        for applied in mem::take(&mut self.replicas[position].checks.applied) {
            let replica = &self.replicas[position];
            match applied {
                AppliedCheck::Summed(index, range, _) if mutant!("sums-include-later-entries") => {
                    let late = replica.machine.counting().map(|shard| shard.sum_range(range, replica.range()));
                    late.into_iter().for_each(|sum| self.send_checksum(position, index, sum));
                }
                AppliedCheck::Summed(index, _, sum) => self.send_checksum(position, index, sum),
                AppliedCheck::Quarantined => {
                    self.redirect_reads(position);
                    let replica = &mut self.replicas[position];
                    while replica.scans.deadline().is_some() {
                        replica.end_idlest_scan();
                    }
                    self.memory.update(replica);
                    // A leader hands over in its maintenance.
                    replica.maintenance_at = self.now;
                }
            }
        }
    }

    fn send_checksum(&mut self, position: usize, index: Index, RangeSum { checksum, weight }: RangeSum) {
        let replica = &mut self.replicas[position];
        let (shard, me) = (replica.shard, replica.group.replica());
        if !replica.group.is_leader() {
            let leader = replica.group.leader().and_then(|leader| replica.locate(leader));
            return self
                .output
                .peers
                .extend(leader.map(|to| (to, PeerMessage::Checksum { shard, replica: me, index, checksum })));
        }
        // Each range gets its share of the time of a pass.
        let pass_weight = replica.machine.counting().map_or(1, |shard| shard.pass_weight()).max(weight);
        let pause = u128::from(self.config.scrub_every_micros) * u128::from(weight) / u128::from(pass_weight);
        let next_at = replica.checks.leader.proposed_at.plus((pause as u64).max(CHECK_PAUSE_MICROS_MIN));
        replica.checks.leader.next_at = Some(next_at);
        replica.maintenance_at = replica.maintenance_at.min(next_at);
        self.take_checksum(position, self.here, me, index, checksum);
    }

    /// As a leader: compares the checksum of a replica with those of the others.
    pub(crate) fn take_checksum(
        &mut self,
        position: usize,
        from: StoreLocation,
        sender: ReplicaId,
        index: Index,
        checksum: u64,
    ) {
        let replica = &mut self.replicas[position];
        let (_, configuration) = replica.group.configuration();
        let is_member = configuration.member(sender).is_some_and(|member| member.location == from);
        if !replica.leads_checks() || !is_member || replica.has_diverged(sender) {
            return;
        }
        let members = configuration.members().iter().map(|member| member.replica);
        let mut voters: Vec<ReplicaId> = members.filter(|member| configuration.votes(*member)).collect();
        if mutant!("the-leader-is-always-right") {
            voters = vec![replica.group.replica()];
        }
        let (shard, leader) = (replica.shard, &mut replica.checks.leader);
        for id in leader.comparison.add(index, (sender, checksum), &voters) {
            leader.unlogged.push(id);
            let diverged = configuration.member(id).map(|member| member.location);
            self.output.events.push(ReplicaEvent::Mismatch { shard, diverged });
        }
        self.propose_verdicts(position);
    }
}
