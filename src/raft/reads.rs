//! Linearizable reads with Raft's read index: at what index a read may be answered, and when.
//!
//! A leader notes its commit index and *then* begins a round of heartbeats. When a quorum has answered that round, it
//! was still the leader when it noted the index. So a state in which that index is applied is recent enough (Ongaro
//! 6.4). The leader numbers its rounds. One round serves all reads that had arrived before it; reads that arrive during
//! a round wait for the next. Before an entry of its own term is committed, a leader's commit index may be lower than
//! what its predecessor has told clients, so reads wait for that too.
//!
//! ```text
//!  read ──► gathered ──(own term committed: new round)──► under way ──quorum──► confirmed ──applied──► answer
//!  follower's read ──► ReadRequest ──► the same ──► ReadReply ──► confirmed at the follower ──applied──► answer
//! ```
//!
//! A follower numbers its requests from a random number on. So after a restart it cannot take the answer to an earlier
//! request for one of its own.

use std::collections::VecDeque;

use super::age::LeadershipCheck;
use super::{Effects, Group, Message, Refusal, Role, quorum};
use crate::mutant::mutant;
use crate::types::ids::{Index, Micros, ReadNumber, ReadToken, ReplicaId, Round};

/// How many reads of a group may wait for the leader's confirmation. Further ones are refused.
const GROUP_READS_MAX: usize = 4_096;

/// The answer to a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadAnswer {
    /// The read that is answered.
    pub token: ReadToken,
    /// The index at which it is linearizable, and which is applied now; or why there is no answer.
    pub result: Result<Index, Refusal>,
}

/// Who has asked for a read index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadRequester {
    Owner(ReadToken),
    Follower(ReplicaId, ReadNumber),
}

/// The reads that a leader has to confirm.
#[derive(Debug, Default)]
pub(super) struct ReadRounds {
    round: Round,
    gathered: Vec<ReadRequester>,
    /// The present round: its number, the commit index noted before it, and who waits for it.
    under_way: Option<(Round, Index, Vec<ReadRequester>)>,
    /// Confirmed reads of followers, which are answered with the next flush.
    answered: Vec<(ReplicaId, ReadNumber, Index)>,
    pub(super) leadership_check: Option<LeadershipCheck>,
}

impl ReadRounds {
    /// The number of the newest round.
    pub(super) fn round(&self) -> Round {
        self.round
    }

    pub(super) fn next_round(&mut self) {
        if !mutant!("rounds-not-numbered") {
            self.round = self.round.next();
        }
    }

    /// Begins another round. A request to take over that is still in transit names an earlier one, and will be ignored.
    pub(super) fn give_up_transfer(&mut self) {
        self.round = self.round.next();
    }

    fn len(&self) -> usize {
        self.gathered.len() + self.under_way.as_ref().map_or(0, |(_, _, askers)| askers.len())
    }
}

/// The reads that this replica's owner has asked for.
#[derive(Debug)]
pub(super) struct OwnerReads {
    /// Reads whose index is known but not applied yet, and until when they may wait for that.
    confirmed: VecDeque<(ReadToken, Index, Micros)>,
    /// Reads for which the leader has not been asked yet.
    gathered: Vec<ReadToken>,
    /// The request to the leader: its number, its reads, when it was sent, and until when it may be answered.
    asked: Option<(ReadNumber, Vec<ReadToken>, Micros, Micros)>,
    number: ReadNumber,
    /// The replica itself needs a read index, to know the age of its state.
    pub(super) wants_index: bool,
}

impl OwnerReads {
    pub(super) fn new(number: u64) -> OwnerReads {
        let (number, wants_index) = (ReadNumber(number.max(1)), false);
        OwnerReads { confirmed: VecDeque::new(), gathered: Vec::new(), asked: None, number, wants_index }
    }

    fn len(&self) -> usize {
        self.confirmed.len() + self.gathered.len() + self.asked.as_ref().map_or(0, |(_, tokens, ..)| tokens.len())
    }

    /// Returns the number for a new request.
    pub(super) fn draw_number(&mut self) -> ReadNumber {
        let next = self.number.next();
        std::mem::replace(&mut self.number, next)
    }

    /// The leader that was asked will not answer any more. Its reads go to the next one.
    pub(super) fn ask_again(&mut self) {
        if let Some((_, tokens, ..)) = self.asked.take() {
            self.wants_index |= tokens.is_empty();
            self.gathered.splice(0..0, tokens);
        }
    }

    pub(super) fn deadline(&self) -> Option<Micros> {
        let confirmed = self.confirmed.front().map(|(_, _, until)| *until).filter(|until| *until < NEVER);
        self.asked.as_ref().map(|(.., until)| *until).into_iter().chain(confirmed).min()
    }

    /// Gives up a request that was not answered in time, and reads whose index was not applied in time.
    pub(super) fn expire(&mut self, now: Micros, leader: Option<ReplicaId>, effects: &mut Effects) {
        if let Some((_, tokens, ..)) = self.asked.take_if(|(.., until)| *until <= now) {
            refuse(tokens, Refusal::NotLeader { leader: None }, effects);
        }
        while let Some((token, ..)) = self.confirmed.pop_front_if(|(_, _, until)| *until <= now) {
            refuse(vec![token], Refusal::NotLeader { leader }, effects);
        }
    }
}

/// Reads at a leader need no timeout: what is committed is applied at once.
const NEVER: Micros = Micros(u64::MAX);

fn refuse(tokens: Vec<ReadToken>, refusal: Refusal, effects: &mut Effects) {
    effects.reads.extend(tokens.into_iter().map(|token| ReadAnswer { token, result: Err(refusal) }));
}

impl super::leader::Leader {
    /// Refuses the reads that are not confirmed. Followers get no answer, and ask again after a timeout.
    pub(super) fn refuse_reads(&mut self, effects: &mut Effects, leader: Option<ReplicaId>) {
        let under_way = self.reads.under_way.take().map_or(Vec::new(), |(_, _, askers)| askers);
        for asker in self.reads.gathered.drain(..).chain(under_way) {
            if let ReadRequester::Owner(token) = asker {
                effects.reads.push(ReadAnswer { token, result: Err(Refusal::NotLeader { leader }) });
            }
        }
    }
}

impl Group {
    /// Asks for the index at which a read is linearizable. The answer is in [`Effects::reads`] once that index is
    /// applied.
    ///
    /// # Errors
    /// Why there will be no answer.
    pub fn read(&mut self, token: ReadToken) -> Result<(), Refusal> {
        if self.faulty.is_some() {
            return Err(Refusal::Faulty);
        }
        if self.pending.len() >= GROUP_READS_MAX {
            return Err(Refusal::Overloaded);
        }
        let awaits_checkpoint = self.awaits_checkpoint();
        match &mut self.role {
            Role::Leader(leader) if leader.is_transferring() => return Err(Refusal::Transferring),
            Role::Leader(leader) if leader.reads.len() >= GROUP_READS_MAX => return Err(Refusal::Overloaded),
            Role::Leader(_) if mutant!("reads-not-confirmed") => {
                self.pending.confirmed.push_back((token, self.commit, NEVER));
            }
            Role::Leader(leader) => leader.reads.gathered.push(ReadRequester::Owner(token)),
            _ if self.leader.is_none() => return Err(Refusal::NotLeader { leader: None }),
            _ if mutant!("followers-read-by-themselves") => {
                self.pending.confirmed.push_back((token, self.commit, NEVER));
            }
            // The transfer of a checkpoint may take minutes.
            _ if awaits_checkpoint => return Err(Refusal::NotLeader { leader: self.leader }),
            _ => self.pending.gathered.push(token),
        }
        Ok(())
    }

    /// The index at which a read is linearizable now, if this replica knows it without asking. For that it has to be
    /// the sole voter, with a committed entry of its own term, and must have applied everything that is committed: a
    /// learner may have applied it already, and shown it to readers.
    #[must_use]
    pub fn read_index(&self) -> Option<Index> {
        let knows = self.has_applied_own_term() && self.applied == self.commit;
        (knows && self.history.latest().1.is_sole_voter(self.me)).then_some(self.applied)
    }

    /// Begins a round for the reads that have gathered, unless there is one under way.
    pub(super) fn begin_round(&mut self, now: Micros, effects: &mut Effects) {
        let Role::Leader(leader) = &mut self.role else { return };
        let is_known = leader.has_committed(self.commit) && !leader.is_transferring();
        let reads = &mut leader.reads;
        if mutant!("reads-join-the-round-under-way")
            && let Some((_, index, askers)) = &mut reads.under_way
        {
            *index = (*index).max(self.commit);
            askers.append(&mut reads.gathered);
        }
        if reads.gathered.is_empty() || reads.under_way.is_some() || !is_known {
            return;
        }
        let askers = std::mem::take(&mut reads.gathered);
        leader.note_work(now, self.timing);
        self.next_round(now);
        let Role::Leader(leader) = &mut self.role else { return };
        leader.reads.under_way = Some((leader.reads.round, self.commit, askers));
        self.send_heartbeats(effects);
        self.confirm_reads(now);
    }

    /// Completes the round under way, if a quorum has answered it.
    pub(super) fn confirm_reads(&mut self, now: Micros) {
        let Role::Leader(leader) = &mut self.role else { return };
        if leader.reads.under_way.is_none() && leader.reads.leadership_check.is_none() {
            return;
        }
        let answered = leader.reached_by(self.me, leader.reads.round, |peer| peer.round);
        let mut confirmed = quorum::reached(self.history.latest().1, answered);
        if mutant!("one-answer-confirms-reads") {
            confirmed = leader.peers.iter().map(|peer| peer.round).max().unwrap_or(confirmed);
        }
        self.on_round_confirmed(now, confirmed);
        let Role::Leader(leader) = &mut self.role else { return };
        let Some((_, index, askers)) = leader.reads.under_way.take_if(|(round, _, _)| *round <= confirmed) else {
            return;
        };
        for asker in askers {
            match asker {
                ReadRequester::Owner(token) => self.pending.confirmed.push_back((token, index, NEVER)),
                ReadRequester::Follower(replica, number) => leader.reads.answered.push((replica, number, index)),
            }
        }
    }

    /// As a follower: asks the leader for a read index for all reads that have gathered, with one request at a time.
    pub(super) fn forward_reads(&mut self, now: Micros, effects: &mut Effects) {
        if let Role::Leader(leader) = &mut self.role {
            // This replica has become the leader, so it confirms these reads itself.
            leader.reads.gathered.extend(self.pending.gathered.drain(..).map(ReadRequester::Owner));
            return;
        }
        if (self.pending.gathered.is_empty() && !self.pending.wants_index) || self.pending.asked.is_some() {
            return;
        }
        self.pending.wants_index = false;
        let tokens = std::mem::take(&mut self.pending.gathered);
        let Some(leader) = self.leader else { return refuse(tokens, Refusal::NotLeader { leader: None }, effects) };
        let number = self.pending.draw_number();
        // The leader may have to complete one round and then do another before it can answer: that is three round
        // trips.
        self.pending.asked = Some((number, tokens, now, now.plus(2 * self.timing.election_micros)));
        self.send_now(leader, Message::ReadRequest { number }, effects);
    }

    pub(super) fn on_read_request(&mut self, from: ReplicaId, number: ReadNumber, effects: &mut Effects) {
        let can = match &mut self.role {
            Role::Leader(leader) if !leader.is_transferring() && leader.reads.len() < GROUP_READS_MAX => {
                leader.reads.gathered.push(ReadRequester::Follower(from, number));
                true
            }
            _ => false,
        };
        if !can {
            self.send_now(from, Message::ReadReply { number, index: None }, effects);
        }
    }

    /// The leader has answered. If this replica is far behind, its reads are refused after a while, so that the owner
    /// can ask the leader. They do not wait until this replica has caught up.
    pub(super) fn on_read_reply(
        &mut self,
        now: Micros,
        number: ReadNumber,
        index: Option<Index>,
        effects: &mut Effects,
    ) {
        let Some((_, tokens, asked_at, _)) = self.pending.asked.take_if(|(asked, ..)| *asked == number) else { return };
        match index {
            Some(index) => {
                self.learn_age(now, index, asked_at);
                let until = now.plus(2 * self.timing.election_micros);
                self.pending.confirmed.extend(tokens.into_iter().map(|token| (token, index, until)));
            }
            None => refuse(tokens, Refusal::NotLeader { leader: None }, effects),
        }
    }

    /// Answers reads whose index is applied.
    pub(super) fn answer_reads(&mut self, effects: &mut Effects) {
        if let Role::Leader(leader) = &mut self.role {
            for (replica, number, index) in std::mem::take(&mut leader.reads.answered) {
                self.send_now(replica, Message::ReadReply { number, index: Some(index) }, effects);
            }
        }
        let applied = if mutant!("reads-do-not-await-apply") { Index(u64::MAX) } else { self.applied };
        // The pages of a checkpoint are of different moments. Until the log is applied up to here, the state is
        // inconsistent.
        if self.applied < self.consistent_from {
            return;
        }
        let mut waiting = VecDeque::new();
        for (token, index, until) in self.pending.confirmed.drain(..) {
            if index <= applied {
                effects.reads.push(ReadAnswer { token, result: Ok(index) });
            } else {
                waiting.push_back((token, index, until));
            }
        }
        self.pending.confirmed = waiting;
    }
}
