//! Leading: proposals, replication, the commit rule, and when a leader steps down.
//!
//! A leader sends its appends while its own log write is in progress, and counts its own copy only when that is durable
//! (Ongaro 10.2.1). It steps down when a quorum has not answered for [`Timing::quorum_micros`],
//! and when a configuration without it is committed. If its own disk stalls, it hands over only to a better successor.

use super::configuration::{Change, Configuration, ConfigurationError};
use super::idle::Activity;
use super::progress::{Flow, Progress};
use super::reads::ReadRounds;
use super::snapshot_transfer::{CheckpointSender, Offer};
use super::split::Split;
use super::{Conditions, Effects, Entry, Group, LinkWindows, Message, Notice, Refusal, Role, Timing, log, quorum};
use crate::configuration::NO_OP;
use dkc_mutant::mutant;
use dkc_types::ids::{AppendNumber, EntryId, Index, Micros, NodeId, ReadNumber, ReplicaId, Round};
use dkc_types::limits::GROUP_UNCOMMITTED_BYTES_MAX;
use std::rc::Rc;

/// How many more election timeouts a transfer waits for a successor that is writing its vote.
const SUCCESSOR_VOTE_ELECTIONS: u64 = 3;

/// The state that only a leader has.
#[derive(Debug)]
pub(super) struct Leader {
    /// The index of the first entry of its own term.
    first: Index,
    /// The other members, sorted by id.
    pub(super) peers: Vec<Progress>,
    /// Its own log is durable up to here.
    pub(super) durable: Index,
    /// It has sent itself an acknowledgement up to here, which arrives when the entries are durable.
    acknowledging: Index,
    pub(super) heartbeat_at: Micros,
    pub(super) activity: Activity,
    /// Payload bytes of the entries after `released`.
    uncommitted_bytes: usize,
    /// The entries up to here are committed, and durable in this replica's own log.
    released: Index,
    pub(super) reads: ReadRounds,
    transfer: Option<Transfer>,
    /// While its own log is stalled: the no-op that shows whether the other voters can commit without it.
    stall_probe: Option<Index>,
    pub(super) split: Option<Split>,
    /// The checkpoint for followers that are too far behind for the log.
    pub(super) offer: Option<Rc<Offer>>,
    /// The owner has been asked to provide one.
    pub(super) offer_wanted: bool,
}

/// The fields of [`Message::HeartbeatReply`].
#[derive(Clone, Copy)]
pub(super) struct HeartbeatReply {
    pub(super) round: Round,
    pub(super) verified: Index,
    pub(super) question: ReadNumber,
}

/// A leadership transfer in progress.
#[derive(Debug)]
struct Transfer {
    to: ReplicaId,
    /// When the transfer is given up.
    until: Micros,
    /// Whether the successor has been asked to campaign since the last heartbeat.
    told: bool,
    /// Whether it has been asked at all.
    may_campaign: bool,
    /// When it last replied to a heartbeat. Other replies may have waited for its disk since before its campaign.
    followed_at: Micros,
}

impl Transfer {
    /// A successor that campaigns replies to nothing until its vote is durable, and its disk may be slow. If the leader
    /// appended entries meanwhile, the successor would depose it and then lose the election.
    fn has_failed(&self, now: Micros, timing: Timing) -> bool {
        let campaigns = self.may_campaign && self.followed_at.plus(2 * timing.heartbeat_micros) < now;
        self.until.plus(if campaigns { SUCCESSOR_VOTE_ELECTIONS * timing.election_micros } else { 0 }) <= now
    }
}

impl Leader {
    pub(super) fn new(group: &Group, now: Micros) -> Leader {
        let last = group.log.last().index;
        let mut leader = Leader {
            first: last.next(),
            peers: Vec::new(),
            durable: Index(0),
            acknowledging: Index(0),
            heartbeat_at: now,
            activity: Activity::new(now),
            // Inherited entries count too. Otherwise each new leader could accept the full limit again.
            uncommitted_bytes: group.log.payload_bytes_behind(group.commit),
            released: group.commit,
            reads: ReadRounds::default(),
            transfer: None,
            stall_probe: None,
            split: group.inherited_split(),
            offer: None,
            offer_wanted: false,
        };

        // Uncommitted configurations are replayed in order, so that each peer has the index at which it was added.
        for (at, configuration) in group.history.since(group.commit) {
            leader.update_peers(at, configuration, group.me, last, &group.links, now);
        }

        // The replicas that have elected it are a quorum, and their logs usually match. Without a probe, the writes
        // that have waited for the election commit one round sooner.
        if let Role::Candidate(votes) = &group.role
            && group.timing.has_slow_rounds()
        {
            leader.peers.iter_mut().filter(|peer| votes.contains(&(peer.replica, true))).for_each(Progress::skip_probe);
        }
        leader
    }

    /// Makes the peers those of a configuration.
    fn update_peers(
        &mut self,
        at: Index,
        configuration: &Configuration,
        me: ReplicaId,
        last: Index,
        links: &LinkWindows,
        now: Micros,
    ) {
        // A configuration is only appended when the one before it is committed, so the present peers are committed
        // members.
        self.peers.iter_mut().for_each(|peer| peer.added_at = Index(0));
        self.peers.retain(|peer| configuration.member(peer.replica).is_some());
        for member in configuration.members().iter().filter(|member| member.replica != me) {
            if self.peer(member.replica).is_none() {
                self.peers.push(Progress::new(member.replica, at, last, links.open(member.location), now));
            }
        }
        self.peers.sort_unstable_by_key(|peer| peer.replica);
    }

    pub(super) fn peer(&mut self, replica: ReplicaId) -> Option<&mut Progress> {
        self.peers.iter_mut().find(|peer| peer.replica == replica)
    }

    /// What each replica has reached: `of_peer` for the peers, `own` for this replica, and nothing for others.
    pub(super) fn reached_by<T: Copy + Default>(
        &self,
        me: ReplicaId,
        own: T,
        of_peer: impl Fn(&Progress) -> T,
    ) -> impl Fn(ReplicaId) -> T {
        move |replica| match self.peers.iter().find(|peer| peer.replica == replica) {
            Some(peer) => of_peer(peer),
            None if replica == me => own,
            None => T::default(),
        }
    }

    /// The index up to which a quorum has the log on disk.
    fn durable_on_quorum(&self, me: ReplicaId, configuration: &Configuration) -> Index {
        let of = self.reached_by(me, self.durable, Progress::matched);
        let reached = quorum::reached(configuration, &of);
        debug_assert!(is_quorum(configuration, reached, &of) || dkc_mutant::is_any_active());

        if mutant!("leader-counts-itself-always") && !configuration.votes(me) {
            return reached.max(reached_with_extra_vote(configuration, self.durable, &of));
        }
        if mutant!("commits-need-all-voters") {
            return configuration.incoming().map(&of).min().unwrap_or_default();
        }
        reached
    }

    /// When the next heartbeat or read round is due; `None` if there are no peers.
    pub(super) fn deadline(&self) -> Option<Micros> {
        if self.peers.is_empty() {
            return None;
        }
        let round_at = if self.is_transferring() { None } else { self.reads.deadline() };
        Some(round_at.map_or(self.heartbeat_at, |at| at.min(self.heartbeat_at)))
    }

    pub(super) fn released(&self) -> Index {
        self.released
    }

    /// Whether an entry of this leader's own term is committed.
    pub(super) fn has_committed(&self, commit: Index) -> bool {
        commit >= self.first || mutant!("reads-before-the-own-term-commits")
    }

    pub(super) fn is_transferring(&self) -> bool {
        self.transfer.is_some()
    }

    pub(super) fn check(&self, last: Index, commit: Index) -> Result<(), &'static str> {
        if self.durable > last || self.released > commit {
            return Err("a leader counts entries it does not have");
        }
        self.peers.iter().try_for_each(Progress::check)
    }
}

impl Group {
    /// Proposes an entry. It is sent to the followers by the next [`Group::flush`].
    ///
    /// # Errors
    /// Why it was refused. The entry is in no log then.
    pub fn propose(&mut self, payload: Vec<u8>, effects: &mut Effects) -> Result<Index, Refusal> {
        self.check_may_propose()?;
        let Role::Leader(leader) = &mut self.role else { return Err(Refusal::NotLeader { leader: self.leader }) };

        // Without a bound, a leader that cannot commit would fill its memory.
        if leader.uncommitted_bytes + payload.len() > GROUP_UNCOMMITTED_BYTES_MAX && !mutant!("proposals-unbounded") {
            return Err(Refusal::Overloaded);
        }

        let index = self.append_own(payload, effects);
        if mutant!("refused-although-appended") && index.0.is_multiple_of(16) {
            return Err(Refusal::Overloaded);
        }
        self.assert_invariants();
        Ok(index)
    }

    /// Refuses while the log must not grow.
    #[inline]
    pub(super) fn check_may_propose(&self) -> Result<(), Refusal> {
        if self.faulty.is_some() {
            Err(Refusal::Faulty)
        } else if self.is_transferring() {
            Err(Refusal::Transferring)
        } else if self.is_splitting() {
            Err(Refusal::Splitting)
        } else {
            Ok(())
        }
    }

    /// Appends the first entry of a new leader. The very first entry of a group's log is the group's configuration: so
    /// a replica that gets the log from its beginning knows the members at each index.
    pub(super) fn append_first(&mut self, effects: &mut Effects) {
        let begins = self.log.last().index == Index(0) && !mutant!("log-begins-without-configuration");
        let payload = if begins { self.history.current().encode() } else { NO_OP.to_vec() };
        self.append_own(payload, effects);
    }

    pub(super) fn append_own(&mut self, payload: Vec<u8>, effects: &mut Effects) -> Index {
        let index = self.log.last().index.next();
        let entry = Entry { term: self.term, index, payload: Rc::new(payload) };
        if let Role::Leader(leader) = &mut self.role {
            leader.uncommitted_bytes += entry.payload.len();
            leader.peers.iter_mut().for_each(|peer| peer.note_growth(log::bytes_of(&entry)));
        }
        self.append_entry(entry, effects);
        index
    }

    /// Changes the members of the group. `based_on` is the index of the configuration from which the change was
    /// computed.
    ///
    /// # Errors
    /// Why the change was refused.
    pub fn change(
        &mut self,
        now: Micros,
        change: &Change,
        based_on: Index,
        effects: &mut Effects,
    ) -> Result<Index, Refusal> {
        if self.faulty.is_some() {
            return Err(Refusal::Faulty);
        }
        let Role::Leader(leader) = &mut self.role else { return Err(Refusal::NotLeader { leader: self.leader }) };
        let (at, configuration) = self.history.latest();

        // A transfer and a split both need a log that does not grow.
        if leader.is_transferring() {
            return Err(Refusal::Transferring);
        }
        if leader.split.is_some() {
            return Err(Refusal::Splitting);
        }

        // One change at a time, and only after an entry of this term is committed. Otherwise two quorums might not
        // overlap.
        let settled = leader.has_committed(self.commit) || mutant!("changed-before-the-own-term-commits");
        let alone = (at <= self.commit && !configuration.is_joint()) || mutant!("changes-overlap");
        if !settled || !alone {
            return Err(Refusal::ChangeUnderWay);
        }
        if based_on != at {
            return Err(Refusal::StaleConfiguration);
        }

        if let Change::Voters(voters) = change {
            let last = self.log.last().index;
            // Commits would have to wait for a new voter that lags.
            let lags = |peer: &&Progress| peer.matched() == Index(0) || !peer.keeps_up(last, self.timing);
            let mut lagging = leader.peers.iter().filter(lags);
            if lagging.any(|peer| voters.contains(&peer.replica) && !configuration.votes(peer.replica)) {
                return Err(Refusal::NotCaughtUp);
            }
        }

        // A configuration takes effect when it is appended, not when it is committed.
        let to = configuration.changed(change).map_err(Refusal::Impossible)?;
        let index = self.append_configuration(now, &to, effects);
        self.assert_invariants();
        Ok(index)
    }

    fn append_configuration(&mut self, now: Micros, to: &Configuration, effects: &mut Effects) -> Index {
        let last = self.log.last().index;
        let index = self.append_own(to.encode(), effects);
        if let Role::Leader(leader) = &mut self.role {
            leader.update_peers(index, to, self.me, last, &self.links, now);
            // Without peers no heartbeats were sent, and the time of the next one is long past.
            leader.heartbeat_at = leader.heartbeat_at.max(now);
        }
        index
    }

    /// Transfers leadership to a voter, which campaigns as soon as it has the whole log, and that is committed. Until
    /// then no proposals are accepted. If the voter does not take over in time, this replica continues to lead.
    ///
    /// # Errors
    /// Why the transfer was refused.
    pub fn transfer(&mut self, now: Micros, to: ReplicaId) -> Result<(), Refusal> {
        if self.faulty.is_some() {
            return Err(Refusal::Faulty);
        }
        let Role::Leader(leader) = &mut self.role else { return Err(Refusal::NotLeader { leader: self.leader }) };
        if leader.is_transferring() {
            return Err(Refusal::Transferring);
        }
        if leader.split.is_some() {
            return Err(Refusal::Splitting);
        }

        // Only a voter of the incoming configuration can stay leader.
        let votes = self.history.current().member(to).is_some_and(|member| member.incoming);
        if !votes || to == self.me {
            return Err(Refusal::Impossible(ConfigurationError::NotAMember));
        }
        let until = now.plus(self.timing.campaign_micros());
        leader.transfer = Some(Transfer { to, until, told: false, may_campaign: false, followed_at: now });
        Ok(())
    }

    /// The process of a node has died. A leadership transfer to it ends at once.
    pub fn cancel_transfer_to(&mut self, node: NodeId) {
        let Role::Leader(leader) = &mut self.role else { return };
        let node_of = |replica| self.history.current().member(replica).map(|member| member.location.node);
        if leader.transfer.take_if(|transfer| node_of(transfer.to) == Some(node)).is_some() {
            leader.reads.give_up_transfer();
        }
    }

    /// Handles the passing of time at a leader: sends heartbeats, gives up a transfer, or steps down.
    pub(super) fn tick_leader(&mut self, now: Micros, conditions: Conditions, effects: &mut Effects) {
        let Role::Leader(leader) = &mut self.role else { return };
        if leader.peers.is_empty() || now < leader.heartbeat_at {
            return;
        }

        // Step down without a quorum, so that clients look for a leader that can commit (Ongaro 6.2).
        let me = self.me;
        let timeout = self.timing.quorum_micros() + leader.activity.extension_micros(now, self.timing);
        let configuration = self.history.current();
        let sole = configuration.is_sole_voter(me);
        let heard = leader.reached_by(me, now, |peer| peer.last_contact);
        let mut cut_off = quorum::reached(configuration, heard).plus(timeout) < now;
        if cut_off && mutant!("leads-without-a-quorum") {
            cut_off = false;
        }
        if !sole && cut_off {
            return self.become_follower(now, None, effects);
        }
        if !sole && conditions.log_stalled && mutant!("stalled-leaders-step-down") {
            return self.become_follower(now, None, effects);
        }

        // A transfer blocks proposals, so it must end even if the successor never campaigns.
        let mut has_failed = leader.transfer.as_ref().is_some_and(|transfer| transfer.has_failed(now, self.timing));
        if has_failed && mutant!("transfers-never-end") {
            has_failed = false;
        }
        if has_failed {
            leader.transfer = None;
            leader.reads.give_up_transfer();
        }
        if let Some(transfer) = &mut leader.transfer {
            // The request may have been lost. A second one changes nothing: its receiver is no follower any more.
            transfer.told = false;
        }

        leader.count_interval(now, self.timing);
        leader.update_activity(now, self.timing, self.log.last().index, conditions.may_idle);
        // All groups of a store send heartbeats at the same moments, so that the heartbeats can share frames.
        leader.heartbeat_at = now.next_tick(leader.activity.interval_micros(now, self.timing));
        leader.offer_wanted = false;
        if !conditions.log_stalled {
            leader.stall_probe = None;
        }

        if leader.needs_leadership_check(self.commit) {
            self.next_round(now);
        }
        self.send_heartbeats(effects);

        if conditions.log_stalled && mutant!("leads-with-a-stalled-log") {
            return;
        }
        if conditions.log_stalled && !sole {
            self.seek_successor(now, effects);
        }
    }

    /// The leader's log is stalled. It appends a no-op, and hands over when the other voters have committed that by
    /// themselves. Until then no successor could do better: all disks may have stalled, or the quorum needs this voter.
    #[cold]
    fn seek_successor(&mut self, now: Micros, effects: &mut Effects) {
        if self.check_may_propose().is_err() {
            return;
        }
        let Role::Leader(leader) = &mut self.role else { return };
        if leader.stall_probe.take_if(|probe| *probe <= self.commit).is_some() {
            let configuration = self.history.current();
            let voters = leader.peers.iter().filter(|peer| configuration.incoming().any(|voter| voter == peer.replica));
            if let Some(to) = voters.max_by_key(|peer| peer.matched()).map(|peer| peer.replica) {
                // If the transfer fails, another no-op finds the next successor.
                let _ = self.transfer(now, to);
            }
        } else if let Some(probe) = leader.stall_probe {
            // A voter waits for a snapshot, which this disk cannot read. A voter with a working disk can send one.
            let voters = || leader.peers.iter().filter(|peer| self.history.current().votes(peer.replica));
            let needs_snapshot = |peer: &Progress| matches!(peer.flow, Flow::Checkpoint(_)) && !peer.is_absent();
            if voters().any(needs_snapshot) && voters().any(|peer| peer.matched() >= probe) {
                self.become_follower(now, None, effects);
            }
        } else {
            leader.stall_probe = Some(self.log.last().index.next());
            self.append_own(NO_OP.to_vec(), effects);
        }
    }

    /// Sends a heartbeat with the current round to all peers.
    pub(super) fn send_heartbeats(&self, effects: &mut Effects) {
        self.send_heartbeats_to(|_| true, effects);
    }

    /// Sends a heartbeat with the current round to some peers.
    pub(super) fn send_heartbeats_to(&self, is_chosen: impl Fn(ReplicaId) -> bool, effects: &mut Effects) {
        let Role::Leader(leader) = &self.role else { return };
        let hears = |peer: &&Progress| !matches!(peer.flow, Flow::Lost) && peer.added_at <= self.commit;
        for peer in leader.peers.iter().filter(hears).filter(|peer| is_chosen(peer.replica)) {
            let round = leader.reads.round();
            let answered = peer.questions.answered;
            let is_idle = leader.activity.is_idle();
            self.send_now(peer.replica, Message::Heartbeat { round, commit: self.commit, answered, is_idle }, effects);
        }
    }

    /// Sends what has accumulated at a leader.
    pub(super) fn flush_leader(&mut self, now: Micros, effects: &mut Effects) {
        if self.is_splitting() {
            self.advance_split(now, effects);
        }
        let Role::Leader(leader) = &mut self.role else { return };
        let last = self.log.last();

        // An idle group sends few heartbeats. A transfer or a lagging peer needs the normal rate.
        if leader.activity.is_idle()
            && (leader.is_transferring() || leader.has_lagging_peer(now, self.timing, last.index))
        {
            leader.note_work(now, self.timing);
        }

        // The leader acknowledges its entries like a follower: the message to itself waits for the fsync.
        if leader.acknowledging < last.index {
            leader.note_work(now, self.timing);
            leader.acknowledging = last.index;
            if mutant!("leader-counts-what-is-not-durable") {
                self.own_durable(last.index);
                self.advance_commit(now, effects);
            } else {
                self.send_after(self.me, Message::Appended { matched: last.index }, effects);
            }
        }

        // After a configuration change, the answers that have arrived may be enough to complete a round.
        if !mutant!("rounds-not-looked-at-after-changes") {
            self.confirm_reads(now);
        }
        self.begin_round(now, effects);

        // Appends leave only here, so the proposals of a turn share them, within the limits of size and flow control.
        let Role::Leader(leader) = &mut self.role else { return };
        for position in 0..leader.peers.len() {
            self.replicate(position, effects);
        }
        self.advance_transfer(now, last, effects);
    }

    fn advance_transfer(&mut self, now: Micros, last: EntryId, effects: &mut Effects) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(transfer) = &mut leader.transfer else { return };
        let has_all = leader.peers.iter().any(|peer| peer.replica == transfer.to && peer.matched() == last.index);
        // The clients of uncommitted entries would have to wait for the election, and this process may be about to end.
        if has_all && self.commit == last.index && !transfer.told {
            transfer.told = true;
            if !std::mem::replace(&mut transfer.may_campaign, true) {
                transfer.until = now.plus(self.timing.campaign_micros());
            }
            let to = transfer.to;
            let round = leader.reads.round();
            self.send_now(to, Message::TimeoutNow { last, round }, effects);
        }
    }

    /// Sends a peer everything that it may be sent now.
    fn replicate(&mut self, position: usize, effects: &mut Effects) {
        loop {
            let Role::Leader(leader) = &mut self.role else { return };
            let peer = &mut leader.peers[position];
            let not_yet = peer.added_at > self.commit && !mutant!("replicas-written-to-before-they-are-added");
            if matches!(peer.flow, Flow::Lost) || not_yet {
                return;
            }

            // A peer that needs entries from before the log in memory gets a checkpoint instead.
            let gets_checkpoint = matches!(peer.flow, Flow::Checkpoint(_));
            if gets_checkpoint || peer.next() <= self.log.before().index {
                if !peer.is_absent() || mutant!("checkpoints-for-the-absent") {
                    if !gets_checkpoint {
                        peer.needs_checkpoint();
                    }
                    return self.send_checkpoint(position, effects);
                }
                // The peer has been away for long. A checkpoint would be out of date when it returns, so it is only
                // probed.
                peer.probe_from(self.log.last().index.next());
            }

            let previous = Index(peer.next().0 - 1);
            let probes = matches!(peer.flow, Flow::Probe { .. });
            let more = peer.next() <= self.log.last().index;
            peer.has_caught_up |= !more && !probes;
            // A probe is sent even without entries. Commit index and nudge are sent even if the flow-control window is
            // full.
            let is_learner = || !self.history.current().votes(peer.replica);
            let bytes_target = (more || probes).then(|| peer.append_bytes_target(is_learner(), self.timing)).flatten();
            let (entries, bytes) = match bytes_target {
                Some(bytes_target) => self.log.batch(peer.next(), self.batch_entries_max, bytes_target),
                None if peer.nudge || (peer.commit_sent < self.commit && !probes) => (Vec::new(), 0),
                None => return,
            };

            // The append counts as sent at once, so the next append need not wait for its reply (pipelining).
            let last = entries.last().map(|entry| entry.index);
            let number = peer.sends(last, bytes, self.commit);
            let to = peer.replica;
            let term = self.log.term_at(previous).expect("the entry before is at least at the edge of memory");
            let previous = EntryId { index: previous, term };
            let append = Message::Append { number, previous, commit: self.commit, entries };
            self.send_now(to, append, effects);
        }
    }

    pub(super) fn on_appended(&mut self, now: Micros, from: ReplicaId, matched: Index, effects: &mut Effects) {
        let first = self.log.before().index.next();
        let last = self.log.last().index;

        // The leader's own acknowledgement means that its log is durable up to `matched`.
        if from == self.me {
            if !matches!(self.role, Role::Leader(_)) {
                return;
            }
            self.own_durable(matched.min(last));
        } else {
            let Role::Leader(leader) = &mut self.role else { return };
            let Some(peer) = leader.peer(from) else { return };
            if matched > last || matches!(peer.flow, Flow::Lost) {
                return;
            }
            peer.last_contact = now;
            peer.acknowledged(now, self.timing, matched, first);
        }

        self.advance_commit(now, effects);
    }

    fn own_durable(&mut self, matched: Index) {
        if let Role::Leader(leader) = &mut self.role {
            leader.durable = leader.durable.max(matched);
        }
    }

    /// Commits what a quorum has made durable. Only entries of the leader's own term are committed by counting copies;
    /// those before them are committed with them (Raft paper 5.4.2).
    fn advance_commit(&mut self, now: Micros, effects: &mut Effects) {
        let Role::Leader(leader) = &mut self.role else { return };
        let committed = leader.durable_on_quorum(self.me, self.history.current());
        if committed >= leader.first || mutant!("old-terms-committed-by-counting") {
            self.commit_to(committed);
        }
        self.release();
        self.on_configuration_committed(now, effects);
    }

    /// Frees the room that proposals have used, once they are committed and also durable here.
    fn release(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let to = self.commit.min(leader.durable);
        while leader.released < to {
            leader.released = leader.released.next();
            let entry = self.log.get(leader.released).expect("what is not released is in memory");
            if !mutant!("room-never-given-back") {
                leader.uncommitted_bytes -= entry.payload.len();
            }
        }
    }

    /// Acts on a committed configuration: a joint one is followed by its final one, and a leader that has no vote in it
    /// steps down.
    fn on_configuration_committed(&mut self, now: Micros, effects: &mut Effects) {
        let Role::Leader(leader) = &mut self.role else { return };
        let (at, configuration) = self.history.latest();
        let committed = (at <= self.commit && leader.has_committed(self.commit)) || mutant!("joint-left-at-once");
        if !committed {
            return;
        }

        if configuration.is_joint() {
            let left = configuration.leave_joint();
            if !mutant!("joint-never-left") {
                self.append_configuration(now, &left, effects);
            }
        } else if !configuration.votes(self.me) && !mutant!("removed-leader-stays") {
            let last = self.log.last();
            let votes = |peer: &&Progress| configuration.votes(peer.replica);
            let best = leader.peers.iter().filter(votes).max_by_key(|peer| peer.matched());
            let best = best.filter(|peer| peer.matched() == last.index).map(|peer| peer.replica);
            if let Some(to) = best {
                let round = leader.reads.round();
                self.send_now(to, Message::TimeoutNow { last, round }, effects);
            }
            // The others have to learn that the configuration is committed. Without this they would learn it from the
            // next leader.
            self.send_heartbeats(effects);
            self.become_follower(now, None, effects);
        }
    }

    #[allow(clippy::too_many_arguments, reason = "the fields of one message")]
    pub(super) fn on_rejected(
        &mut self,
        now: Micros,
        from: ReplicaId,
        number: AppendNumber,
        previous: Index,
        hint: EntryId,
        last: Index,
        effects: &mut Effects,
    ) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(peer) = leader.peer(from) else { return };
        peer.last_contact = now;
        if matches!(peer.flow, Flow::Lost) {
            return;
        }

        // A follower that has lost acknowledged entries must not count for a quorum again.
        if peer.has_lost(number, last) {
            peer.mark_lost();
            effects.notices.push(Notice::Lost(from));
            return;
        }

        // Several appends in flight may be rejected for the same gap. An outdated rejection must not move the probe.
        if !peer.is_relevant(number, previous) {
            return;
        }

        // Up to the hint's index, the follower's log has no term higher than the hint's. So the logs can only match at
        // or before the last entry here for which that is true as well.
        let agree = self.log.last_with_term_up_to(hint.index.min(Index(previous.0.saturating_sub(1))), hint.term);
        let next = agree.map_or(self.log.before().index, |id| id.index.next());
        peer.probe_from(next);
    }

    pub(super) fn on_heartbeat_reply(
        &mut self,
        now: Micros,
        from: ReplicaId,
        HeartbeatReply { round, verified, question }: HeartbeatReply,
    ) {
        let last = self.log.last().index;
        let Role::Leader(leader) = &mut self.role else { return };
        if let Some(transfer) = leader.transfer.as_mut().filter(|transfer| transfer.to == from) {
            transfer.followed_at = now;
        }
        let Some(peer) = leader.peer(from) else { return };
        if matches!(peer.flow, Flow::Lost) {
            return;
        }

        peer.last_contact = now;
        peer.round = peer.round.max(round);
        peer.questions.last = question;

        // Appends have no timer of their own. The replies to heartbeats cause them to be sent again.
        let behind = peer.matched() < last || verified < peer.matched();
        match peer.flow {
            Flow::Probe { .. } => peer.repeat_probe(),
            // It lacks entries that may have been lost in transit, or it has restarted and must compare its log again.
            Flow::Replicate if behind => peer.nudge = !mutant!("lost-appends-not-noticed"),
            Flow::Replicate | Flow::Checkpoint(_) | Flow::Lost => {}
        }

        // This reply may complete the quorum of a read round.
        self.confirm_reads(now);
    }

    /// The checkpoint transfer to a peer, if there is one.
    pub(super) fn sending(&mut self, to: ReplicaId) -> Option<&mut CheckpointSender> {
        let Role::Leader(leader) = &mut self.role else { return None };
        match &mut leader.peer(to)?.flow {
            Flow::Checkpoint(sending) => Some(sending),
            Flow::Probe { .. } | Flow::Replicate | Flow::Lost => None,
        }
    }
}

/// The index that a quorum has reached if a leader without a vote counts its own log. Only for the injected bug.
fn reached_with_extra_vote(configuration: &Configuration, own: Index, of: impl Fn(ReplicaId) -> Index) -> Index {
    let mut all: Vec<Index> = configuration.incoming().map(of).chain([own]).collect();
    all.sort_unstable_by(|a, b| b.cmp(a));
    all[quorum::majority(all.len() - 1) - 1]
}

/// Says by plain counting whether a quorum has reached an index: a check of [`quorum::reached`], which sorts.
fn is_quorum(configuration: &Configuration, index: Index, of: impl Fn(ReplicaId) -> Index) -> bool {
    let holds = |half: Vec<ReplicaId>| 2 * half.iter().filter(|&&voter| of(voter) >= index).count() > half.len();
    holds(configuration.incoming().collect())
        && (!configuration.is_joint() || holds(configuration.outgoing().collect()))
}
