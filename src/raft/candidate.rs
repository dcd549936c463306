//! Elections (failover): pre-votes, votes (`RequestVote` in the Raft paper), and the answers to both.
//!
//! A replica whose election timeout ends first *asks* whether it would win (pre-vote). It begins a term only if a
//! quorum would vote for it. So a replica that was cut off returns with its old term and deposes nobody. Voters decide
//! by log and term alone, not by their own configuration, which may be out of date (Ongaro 4.1, 4.2.3, 9.6).
//!
//! When a leader's process ends, all followers ask within milliseconds. They agree on one of them during the pre-vote,
//! because a failed election costs a whole timeout.

use std::cmp::Reverse;

use super::leader::Leader;
use super::quorum::{self, VoteCount};
use super::{Deferral, Effects, Group, Message, Notice, Role};
use dkc_mutant::mutant;
use dkc_types::ids::{EntryId, Index, Micros, ReplicaId, Round, Term};

/// Who has voted, and how. It belongs to one term and one kind of vote, and is dropped with the role that holds it.
pub(super) type Votes = Vec<(ReplicaId, bool)>;

impl Group {
    /// Starts an election at once. Only a sole voter may do so, because it has nobody to ask first.
    ///
    /// # Panics
    /// There are other voters.
    pub fn campaign_alone(&mut self, now: Micros, effects: &mut Effects) {
        assert!(self.history.current().is_sole_voter(self.me), "only the sole voter need not ask");
        self.campaign(now, false, effects);
        self.finish(effects);
    }

    /// Gives up the leadership without a successor. This replica has the longest log and would win again, so it does
    /// not campaign until the other voters have had time for an election. It still votes.
    pub fn step_down(&mut self, now: Micros, effects: &mut Effects) {
        if self.is_leader() {
            self.become_follower(now, None, effects);
            self.election_at = self.election_at.plus(self.timing.failover_micros());
        }
    }

    /// Starts a pre-vote.
    pub(super) fn pre_campaign(&mut self, now: Micros, effects: &mut Effects) {
        if self.history.current().is_sole_voter(self.me) {
            return self.campaign(now, false, effects);
        }

        // A pre-vote changes neither term nor vote, so its requests need no fsync.
        self.leader = None;
        self.is_leader_idle = false;
        self.role = Role::PreCandidate(vec![(self.me, true)]);
        self.reset_election_timer(now);
        let message = Message::PreVoteRequest { campaign: self.term.next(), last: self.log.last() };
        self.send_to_voters(&message, |group, to, message| group.send_now(to, message, effects));
    }

    /// Begins a term with a vote for itself. The vote requests leave when term, vote and log are durable. Otherwise,
    /// after a crash, votes for this log could count for a shorter one.
    pub(super) fn campaign(&mut self, now: Micros, transfer: bool, effects: &mut Effects) {
        self.term = self.term.next();
        self.vote = self.me;
        self.unsaved = true;

        // What this replica knew about the leader belongs to the old term.
        self.leader = None;
        self.is_leader_idle = false;
        self.verified = Index(0);
        self.round = Round(0);
        self.role = Role::Candidate(Votes::new());
        self.await_election(now, transfer);
        self.failed_elections = self.failed_elections.saturating_add(1);

        // Its own vote arrives as a message after the fsync, so it counts only when it is durable.
        self.save(effects);
        let message = Message::VoteRequest { last: self.log.last(), transfer };
        if mutant!("vote-requests-not-awaited") {
            self.send_to_voters(&message, |group, to, message| group.send_now(to, message, effects));
            return self.on_vote_reply(now, self.me, true, effects);
        }
        self.send_to_voters(&message, |group, to, message| group.send_after(to, message, effects));
        self.send_after(self.me, Message::VoteReply { granted: true }, effects);
    }

    /// Starts the timer of an election in which this replica has voted.
    fn await_election(&mut self, now: Micros, transfer: bool) {
        self.reset_election_timer(if transfer { now.plus(self.timing.transfer_extension_micros()) } else { now });
    }

    /// Whether this is a candidate whose vote for itself is not durable yet. It must not begin another term: the record
    /// of that would also wait for the disk, after this one, and with a disk slower than elections nobody would ever
    /// lead. Nor does it give up: its vote requests will leave, and may depose a leader.
    pub(super) fn awaits_disk(&self) -> bool {
        let Role::Candidate(votes) = &self.role else { return false };
        let is_counted = votes.iter().any(|(voter, _)| *voter == self.me);
        !is_counted && !mutant!("terms-outrun-the-disk")
    }

    fn send_to_voters(&self, message: &Message, mut send: impl FnMut(&Group, ReplicaId, Message)) {
        let members = self.history.current().members();
        for voter in members.iter().filter(|member| member.incoming || member.outgoing) {
            if voter.replica != self.me {
                send(self, voter.replica, message.clone());
            }
        }
    }

    /// Whether a log with this last entry has everything that can be committed in this replica's log (Raft paper
    /// 5.4.1).
    fn is_up_to_date(&self, last: EntryId) -> bool {
        let own = self.log.last();
        if mutant!("longer-logs-win") {
            return last.index >= own.index;
        }
        if mutant!("later-terms-win-at-any-length") {
            return last.term >= own.term;
        }
        if mutant!("any-log-wins") {
            return true;
        }
        (last.term, last.index) >= (own.term, own.index)
    }

    pub(super) fn on_pre_vote_request(
        &mut self,
        now: Micros,
        from: ReplicaId,
        campaign: Term,
        last: EntryId,
        effects: &mut Effects,
    ) {
        if self.is_idle() {
            self.on_idle_pre_vote(now, from, campaign, effects);
        }

        // While it hears a leader, a replica refuses. So one replica with a bad link cannot depose that leader.
        let granted = campaign > self.term && self.is_up_to_date(last) && !self.has_active_leader(now);
        self.send_now(from, Message::PreVoteReply { campaign, granted }, effects);
        if campaign == self.term.next() {
            self.break_tie(from, last, effects);
        }
        if !self.is_leader() && !self.is_up_to_date(last) {
            self.note_lagging_candidate(now, from);
        }
    }

    /// Another voter campaigns with a shorter log. If such voters and this replica are a quorum, it may be the only one
    /// that can win. Then it campaigns when any other would. A leader that has stepped down keeps its pause.
    fn note_lagging_candidate(&mut self, now: Micros, from: ReplicaId) {
        let configuration = self.history.current();
        self.lagging_candidates.retain(|other| *other != from && configuration.votes(*other));
        self.lagging_candidates.push(from);

        let is_needed = quorum::reached(configuration, |one| one == self.me || self.lagging_candidates.contains(&one));
        if is_needed && std::mem::replace(&mut self.deferral, Deferral::Over) == Deferral::Running {
            self.election_at = self.election_at.min(now);
        }
    }

    /// Another replica asks for pre-votes for the next term. If this replica does too, the better log goes on, or else
    /// the lower id. Only the present pre-vote is given up, so a rival that cannot win blocks nobody.
    fn break_tie(&mut self, rival: ReplicaId, last: EntryId, effects: &mut Effects) {
        let own = self.log.last();
        let is_behind = !self.is_up_to_date(last);
        let Role::PreCandidate(votes) = &mut self.role else { return };
        if (last.term, last.index, Reverse(rival)) > (own.term, own.index, Reverse(self.me)) {
            self.role = Role::Follower;
        } else if is_behind {
            // It may have refused, or missed the request, while it still had a leader.
            votes.retain(|(voter, granted)| *voter != rival || *granted);
            self.send_now(rival, Message::PreVoteRequest { campaign: self.term.next(), last: own }, effects);
        }
    }

    pub(super) fn on_pre_vote_reply(
        &mut self,
        now: Micros,
        from: ReplicaId,
        campaign: Term,
        granted: bool,
        effects: &mut Effects,
    ) {
        if mutant!("pre-votes-count-as-votes") && campaign == self.term {
            return self.on_vote_reply(now, from, granted, effects);
        }

        // A reply for another term, or of a replica without a vote, does not count.
        let Role::PreCandidate(votes) = &mut self.role else { return };
        if campaign != self.term.next() || !self.history.current().votes(from) {
            return;
        }

        record_vote(votes, from, granted);
        match self.tally() {
            VoteCount::Won => {
                effects.notices.push(Notice::Campaigns);
                self.campaign(now, false, effects);
            }
            VoteCount::Lost => self.become_follower(now, None, effects),
            VoteCount::Open => {}
        }
    }

    pub(super) fn on_vote_request(
        &mut self,
        now: Micros,
        from: ReplicaId,
        last: EntryId,
        transfer: bool,
        effects: &mut Effects,
    ) {
        if mutant!("only-members-get-votes") && !self.history.current().votes(from) {
            return self.send_after(from, Message::VoteReply { granted: false }, effects);
        }
        if mutant!("votes-twice") && !self.is_leader() && self.is_up_to_date(last) {
            self.unsaved |= std::mem::replace(&mut self.vote, from) != from;
        }

        // One vote in a term, and only for a log with all committed entries (Raft paper 5.2, 5.4.1).
        let free = self.vote == from || (self.vote == ReplicaId::NONE && self.leader.is_none());
        let granted = free && self.is_up_to_date(last);
        if granted {
            // The request may have arrived twice.
            self.unsaved |= self.vote != from;
            self.vote = from;
            self.await_election(now, transfer);
        }

        // The reply waits for the fsync. Otherwise this replica could vote again after a crash.
        let reply = Message::VoteReply { granted };
        if mutant!("votes-not-awaited") {
            return self.send_now(from, reply, effects);
        }
        self.send_after(from, reply, effects);
    }

    pub(super) fn on_vote_reply(&mut self, now: Micros, from: ReplicaId, granted: bool, effects: &mut Effects) {
        let Role::Candidate(votes) = &mut self.role else { return };
        // Answers from replicas without a vote are ignored.
        if from != self.me && !self.history.current().votes(from) {
            return;
        }

        record_vote(votes, from, granted);
        match self.tally() {
            VoteCount::Won => self.become_leader(now, effects),
            VoteCount::Lost => self.become_follower(now, None, effects),
            // The vote requests leave only now, and the voters need time for their own fsync.
            VoteCount::Open if from == self.me => {
                self.election_at = self.election_at.max(now.plus(self.timing.campaign_micros()));
            }
            VoteCount::Open => {}
        }
    }

    fn tally(&self) -> VoteCount {
        let (Role::PreCandidate(votes) | Role::Candidate(votes)) = &self.role else { return VoteCount::Open };
        let said = |replica| votes.iter().find(|(voter, _)| *voter == replica).map(|(_, granted)| *granted);
        quorum::tally(self.history.current(), said)
    }

    /// Leadership transfer: the leader asks this replica to campaign. The request is ignored if leader or log have
    /// changed.
    pub(super) fn on_timeout_now(
        &mut self,
        now: Micros,
        from: ReplicaId,
        last: EntryId,
        round: Round,
        effects: &mut Effects,
    ) {
        let in_time = self.leader == Some(from) && self.log.last() == last && round >= self.round;
        let meant = matches!(self.role, Role::Follower) && in_time;
        if (meant || mutant!("late-timeouts-heeded")) && self.is_promotable() && !self.is_leader() {
            self.campaign(now, true, effects);
        }
    }

    fn become_leader(&mut self, now: Micros, effects: &mut Effects) {
        self.leader = Some(self.me);
        self.pending.ask_again();
        self.end_elections();
        self.role = Role::Leader(Box::new(Leader::new(self, now)));
        effects.notices.push(Notice::Leads);
        // A leader can commit inherited entries, and answer reads, only after an entry of its own term is committed.
        if !mutant!("no-entry-of-the-own-term") {
            self.append_first(effects);
        }
    }
}

/// Records a vote. Only the first answer of each replica counts.
fn record_vote(votes: &mut Votes, from: ReplicaId, granted: bool) {
    if !votes.iter().any(|(voter, _)| *voter == from) {
        votes.push((from, granted));
    }
}
