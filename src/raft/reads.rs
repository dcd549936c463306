//! Linearizable reads with Raft's read index: at what index a read may be answered, and when.
//!
//! A leader notes its commit index and *then* begins a round of heartbeats. When a quorum has answered that round, it
//! was still the leader when it noted the index. So a state in which that index is applied is recent enough (Ongaro
//! 6.4). The leader numbers its rounds. One round serves all reads that had arrived before it. A read never joins a
//! round that has begun, but several rounds may be in flight, so it waits only for a fraction of a round trip. Before
//! an entry of its own term is committed, a leader's commit index may be lower than what its predecessor has told
//! clients, so reads wait for that too.
//!
//! ```text
//!  read ──► gathered ──(own term committed: new round)──► under way ──quorum──► confirmed ──applied──► answer
//!  follower's read ──► ReadRequest ──► the same ──► ReadReply ──► confirmed at the follower ──applied──► answer
//! ```
//!
//! A follower's request needs no round if leader and follower are a quorum, as with three voters. The request shows
//! that the follower was in the leader's term after the read began. So no later leader had been elected by then.
//!
//! A follower numbers its requests from a random number on. So after a restart it cannot take the answer to an earlier
//! request for one of its own.

use std::collections::VecDeque;

use super::age::LeadershipCheck;
use super::progress::{Flow, Progress};
use super::{Effects, Group, Message, Refusal, Role, Timing, quorum};
use dkc_mutant::mutant;
use dkc_types::ids::{Index, Micros, ReadNumber, ReadToken, ReplicaId, Round};

/// How many reads of a group may wait for the leader's confirmation. Further ones are refused.
const GROUP_READS_MAX: usize = 4_096;
/// How many rounds of a leader, or requests of a follower, may be in flight.
const BATCHES_IN_FLIGHT_MAX: usize = 64;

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

/// Reads that gather, and leave in batches. Each batch has a tag that says what confirms it.
#[derive(Debug)]
struct Batches<Tag, Read> {
    gathered: Vec<Read>,
    /// Oldest first.
    in_flight: VecDeque<(Tag, Vec<Read>)>,
    /// While a batch is in flight, the next one does not leave before this time.
    next_at: Micros,
}

impl<Tag, Read> Default for Batches<Tag, Read> {
    fn default() -> Self {
        Batches { gathered: Vec::new(), in_flight: VecDeque::new(), next_at: Micros(0) }
    }
}

impl<Tag, Read> Batches<Tag, Read> {
    fn len(&self) -> usize {
        self.gathered.len() + self.in_flight.iter().map(|(_, reads)| reads.len()).sum::<usize>()
    }

    /// When the gathered reads may leave, if they wait only for time to pass.
    fn deadline(&self) -> Option<Micros> {
        (!self.gathered.is_empty() && (1..BATCHES_IN_FLIGHT_MAX).contains(&self.in_flight.len()))
            .then_some(self.next_at)
    }

    fn may_send(&self, now: Micros) -> bool {
        self.in_flight.is_empty() || self.deadline().is_some_and(|at| at <= now)
    }

    fn send(&mut self, now: Micros, timing: Timing, tag: Tag) {
        self.in_flight.push_back((tag, std::mem::take(&mut self.gathered)));
        self.next_at = now.plus(timing.read_pause_micros());
    }

    /// The batches in flight will get no reply. Their reads gather again.
    fn recall(&mut self) {
        self.gathered.splice(0..0, self.in_flight.drain(..).flat_map(|(_, reads)| reads));
    }
}

/// A follower's request for a read index.
#[derive(Debug)]
struct IndexRequest {
    number: ReadNumber,
    sent_at: Micros,
    expires_at: Micros,
}

/// The heartbeat round that confirms a batch of reads at a leader.
#[derive(Debug)]
struct ConfirmingRound {
    round: Round,
    /// The read index: the commit index that was noted before the round.
    index: Index,
}

/// The read index for a request of a follower.
#[derive(Debug)]
struct IndexReply {
    to: ReplicaId,
    number: ReadNumber,
    index: Index,
}

/// A read of the owner whose index is known.
#[derive(Debug)]
struct ConfirmedRead {
    token: ReadToken,
    index: Index,
    /// The read is refused if its index is not applied by then.
    expires_at: Micros,
}

/// The reads that a leader has to confirm.
#[derive(Debug, Default)]
pub(super) struct ReadRounds {
    round: Round,
    batches: Batches<ConfirmingRound, ReadRequester>,
    /// Confirmed reads of followers, which are answered with the next flush.
    answered: Vec<IndexReply>,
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

    /// When the next round begins, if reads wait for that.
    pub(super) fn deadline(&self) -> Option<Micros> {
        self.batches.deadline()
    }
}

/// The reads that this replica's owner has asked for.
#[derive(Debug)]
pub(super) struct OwnerReads {
    /// Reads whose index is known but not applied yet.
    confirmed: VecDeque<ConfirmedRead>,
    /// Reads that need a read index from the leader.
    batches: Batches<IndexRequest, ReadToken>,
    number: ReadNumber,
    /// The replica itself needs a read index, to know the age of its state.
    pub(super) wants_index: bool,
}

impl OwnerReads {
    pub(super) fn new(number: u64) -> OwnerReads {
        let number = ReadNumber(number.max(1));
        let wants_index = false;
        OwnerReads { confirmed: VecDeque::new(), batches: Batches::default(), number, wants_index }
    }

    fn len(&self) -> usize {
        self.confirmed.len() + self.batches.len()
    }

    /// Returns the number for a new request.
    pub(super) fn draw_number(&mut self) -> ReadNumber {
        let next = self.number.next();
        std::mem::replace(&mut self.number, next)
    }

    /// The leader that was asked will not answer any more. Its reads go to the next one.
    pub(super) fn ask_again(&mut self) {
        self.wants_index |= self.batches.in_flight.iter().any(|(_, tokens)| tokens.is_empty());
        self.batches.recall();
    }

    pub(super) fn deadline(&self) -> Option<Micros> {
        let confirmed = self.confirmed.front().map(|read| read.expires_at).filter(|at| *at < NEVER);
        let Some((request, _)) = self.batches.in_flight.front() else { return confirmed };
        [Some(request.expires_at), self.batches.deadline(), confirmed].into_iter().flatten().min()
    }

    /// Gives up requests that were not answered in time, and reads whose index was not applied in time.
    pub(super) fn expire(&mut self, now: Micros, leader: Option<ReplicaId>, effects: &mut Effects) {
        while let Some((_, tokens)) = self.batches.in_flight.pop_front_if(|(request, _)| request.expires_at <= now) {
            refuse(tokens, Refusal::NotLeader { leader: None }, effects);
        }
        while let Some(read) = self.confirmed.pop_front_if(|read| read.expires_at <= now) {
            refuse(vec![read.token], Refusal::NotLeader { leader }, effects);
        }
    }
}

/// Reads at a leader need no timeout: it has all committed entries, and applies them within a few turns.
const NEVER: Micros = Micros(u64::MAX);

fn refuse(tokens: Vec<ReadToken>, refusal: Refusal, effects: &mut Effects) {
    effects.reads.extend(tokens.into_iter().map(|token| ReadAnswer { token, result: Err(refusal) }));
}

impl super::leader::Leader {
    /// Refuses the reads that are not confirmed. Followers get no answer, and ask again after a timeout.
    pub(super) fn refuse_reads(&mut self, effects: &mut Effects, leader: Option<ReplicaId>) {
        self.reads.batches.recall();
        for asker in self.reads.batches.gathered.drain(..) {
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

        // Reads only gather here. The next flush begins one round, or sends one request, for all of them.
        let awaits_checkpoint = self.awaits_checkpoint();
        match &mut self.role {
            Role::Leader(leader) if leader.is_transferring() => return Err(Refusal::Transferring),
            Role::Leader(leader) if leader.reads.batches.len() >= GROUP_READS_MAX => return Err(Refusal::Overloaded),
            Role::Leader(_) if mutant!("reads-not-confirmed") => {
                self.pending.confirmed.push_back(ConfirmedRead { token, index: self.commit, expires_at: NEVER });
            }
            Role::Leader(leader) => leader.reads.batches.gathered.push(ReadRequester::Owner(token)),
            _ if self.leader.is_none() => return Err(Refusal::NotLeader { leader: None }),
            _ if mutant!("followers-read-by-themselves") => {
                self.pending.confirmed.push_back(ConfirmedRead { token, index: self.commit, expires_at: NEVER });
            }
            // The transfer of a checkpoint may take minutes.
            _ if awaits_checkpoint => return Err(Refusal::NotLeader { leader: self.leader }),
            _ => self.pending.batches.gathered.push(token),
        }
        Ok(())
    }

    /// The index at which a read is linearizable now, if this replica knows it without asking. For that it has to be
    /// the sole voter, with a committed entry of its own term, and must have applied everything that is committed: a
    /// learner may have applied it already, and shown it to readers.
    #[must_use]
    pub fn sole_voter_read_index(&self) -> Option<Index> {
        let is_applied = self.applied == self.commit || mutant!("sole-voters-read-before-applying");
        (is_applied && self.leads_alone()).then_some(self.applied)
    }

    /// Whether reads are confirmed, and wait until their index is applied.
    #[must_use]
    pub fn has_confirmed_reads(&self) -> bool {
        !self.pending.confirmed.is_empty()
    }

    /// Begins a round for the reads that have gathered, unless one has just begun.
    pub(super) fn begin_round(&mut self, now: Micros, effects: &mut Effects) {
        let Role::Leader(leader) = &mut self.role else { return };

        // The commit index is known to be current only after an entry of this term is committed. During a transfer, the
        // successor may lead already.
        let is_known = leader.has_committed(self.commit) && !leader.is_transferring();
        let batches = &mut leader.reads.batches;
        if mutant!("reads-join-the-round-under-way")
            && let Some((ConfirmingRound { index, .. }, askers)) = batches.in_flight.back_mut()
        {
            *index = (*index).max(self.commit);
            askers.append(&mut batches.gathered);
        }
        if batches.gathered.is_empty() || !batches.may_send(now) || !is_known {
            return;
        }

        // The index is noted before the heartbeats leave, so their replies prove that this replica led at that time.
        leader.note_work(now, self.timing);
        self.next_round(now);
        let Role::Leader(leader) = &mut self.role else { return };
        leader.reads.batches.send(now, self.timing, ConfirmingRound { round: leader.reads.round, index: self.commit });
        self.send_heartbeats(effects);

        // A sole voter is its own quorum, and gets no reply.
        self.confirm_reads(now);
    }

    /// Completes the rounds that a quorum has answered.
    pub(super) fn confirm_reads(&mut self, now: Micros) {
        let Role::Leader(leader) = &mut self.role else { return };
        if leader.reads.batches.in_flight.is_empty() && leader.reads.leadership_check.is_none() {
            return;
        }

        // The reply to a round confirms all earlier rounds too.
        let answered = leader.reached_by(self.me, leader.reads.round, |peer| peer.round);
        let mut confirmed = quorum::reached(self.history.current(), answered);
        if mutant!("one-answer-confirms-reads") {
            confirmed = leader.peers.iter().map(|peer| peer.round).max().unwrap_or(confirmed);
        }
        self.on_round_confirmed(now, confirmed);

        // The owner's reads now wait until their index is applied. Followers get the index, and wait themselves.
        let Role::Leader(leader) = &mut self.role else { return };
        let in_flight = &mut leader.reads.batches.in_flight;
        while let Some((tag, askers)) = in_flight.pop_front_if(|(tag, _)| tag.round <= confirmed) {
            let index = tag.index;
            for asker in askers {
                match asker {
                    ReadRequester::Owner(token) => {
                        self.pending.confirmed.push_back(ConfirmedRead { token, index, expires_at: NEVER });
                    }
                    ReadRequester::Follower(to, number) => leader.reads.answered.push(IndexReply { to, number, index }),
                }
            }
        }
    }

    /// As a follower: asks the leader for a read index for all reads that have gathered.
    pub(super) fn forward_reads(&mut self, now: Micros, effects: &mut Effects) {
        if let Role::Leader(leader) = &mut self.role {
            // This replica has become the leader, so it confirms these reads itself.
            leader.reads.batches.gathered.extend(self.pending.batches.gathered.drain(..).map(ReadRequester::Owner));
            return;
        }

        if (self.pending.batches.gathered.is_empty() && !self.pending.wants_index)
            || !self.pending.batches.may_send(now)
        {
            return;
        }

        // Without a leader the reads are refused at once, so that the gateway can try another replica.
        self.pending.wants_index = false;
        let Some(leader) = self.leader else {
            return refuse(
                std::mem::take(&mut self.pending.batches.gathered),
                Refusal::NotLeader { leader: None },
                effects,
            );
        };

        let number = self.pending.draw_number();
        // The reply takes up to two round trips. If the leader hangs, its successor is usually known by then.
        let request = IndexRequest { number, sent_at: now, expires_at: now.plus(2 * self.timing.election_micros) };
        self.pending.batches.send(now, self.timing, request);
        self.send_now(leader, Message::ReadRequest { number }, effects);
    }

    pub(super) fn on_read_request(&mut self, now: Micros, from: ReplicaId, number: ReadNumber, effects: &mut Effects) {
        let is_confirmed = self.is_quorum_with(from);
        let leader = match &mut self.role {
            Role::Leader(leader) if !leader.is_transferring() && leader.reads.batches.len() < GROUP_READS_MAX => leader,
            _ => return self.send_now(from, Message::ReadReply { number, index: None }, effects),
        };

        // The commit index is known to be current only after an entry of this term is committed.
        let is_current = leader.has_committed(self.commit) || mutant!("requests-answered-before-the-own-term-commits");
        if is_confirmed && is_current {
            leader.note_work(now, self.timing);
            leader.reads.answered.push(IndexReply { to: from, number, index: self.commit });
        } else {
            leader.reads.batches.gathered.push(ReadRequester::Follower(from, number));
        }
    }

    /// Whether this leader and one follower are a quorum. A follower that has lost its log may also have lost a vote.
    fn is_quorum_with(&self, follower: ReplicaId) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let configuration = self.history.current();
        let counts = |peer: &Progress| peer.replica == follower && !matches!(peer.flow, Flow::Lost);
        let is_in_term = leader.reached_by(self.me, true, counts);
        let is_mistaken = (mutant!("a-learner-confirms-its-read") && !configuration.votes(follower))
            || (mutant!("two-of-five-confirm-a-read") && configuration.incoming().count() == 5)
            || (mutant!("one-half-confirms-a-read") && configuration.is_joint());
        quorum::reached(configuration, is_in_term) || is_mistaken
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
        // A reply that comes late, or twice, finds no request.
        let in_flight = &mut self.pending.batches.in_flight;
        let position = in_flight.iter().position(|(request, _)| request.number == number);
        let Some((request, tokens)) = position.and_then(|position| in_flight.remove(position)) else { return };

        match index {
            Some(index) => {
                // The index is committed, and the update that says so may wait behind entries.
                self.commit_to(index.min(self.verified));
                self.learn_age(now, index, request.sent_at);
                let expires_at = now.plus(self.timing.election_micros);
                let reads = tokens.into_iter().map(|token| ConfirmedRead { token, index, expires_at });
                self.pending.confirmed.extend(reads);
            }
            None => refuse(tokens, Refusal::NotLeader { leader: None }, effects),
        }
    }

    /// Answers reads whose index is applied.
    pub(super) fn answer_reads(&mut self, effects: &mut Effects) {
        // A follower needs only the index, so it does not wait for what the leader has applied.
        if let Role::Leader(leader) = &mut self.role {
            for IndexReply { to, number, index } in std::mem::take(&mut leader.reads.answered) {
                self.send_now(to, Message::ReadReply { number, index: Some(index) }, effects);
            }
        }

        let applied = if mutant!("reads-do-not-await-apply") { Index(u64::MAX) } else { self.applied };
        // The pages of a checkpoint are of different moments. Until the log is applied up to here, the state is
        // inconsistent.
        if self.applied < self.consistent_from {
            return;
        }

        // Replies to a follower's requests may arrive out of order, so the queue is not sorted by index.
        self.pending.confirmed.retain(|&ConfirmedRead { token, index, .. }| {
            effects.reads.extend((index <= applied).then_some(ReadAnswer { token, result: Ok(index) }));
            index > applied
        });
    }
}
