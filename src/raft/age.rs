//! The age of a replica's state (staleness): how far behind the leader a local read may be, as readers and operators
//! are told.
//!
//! Only a round trip gives an upper bound. A message that waited in the socket of a suspended process looks new when it
//! is read, and a heartbeat shows neither when it was sent nor that its sender still leads. So the age counts from the
//! time when this replica *sent* a question that has been answered since:
//!
//! ```text
//!  leader    heartbeat round, begun at t ──► a quorum answers ──► at t the leader knew all commits
//!  follower  question, sent at t ──► leader: a later round ──► a quorum answers ──► heartbeat: "answered"
//!            ──► at t nothing after the commit index of that heartbeat was committed
//! ```
//!
//! Questions travel with the answers to heartbeats, and their answers with the next heartbeats, so idle groups need no
//! extra messages.

use super::leader::Leader;
use super::{Group, Role};
use dkc_mutant::mutant;
use dkc_types::ids::{Index, Micros, ReadNumber, Round};

/// What a replica knows about the age of its state.
#[derive(Debug, Default)]
pub(super) struct Age {
    /// At this time the state included everything that was committed.
    at: Option<Micros>,
    /// A later such time. It counts when this index is applied.
    next: Option<(Index, Micros)>,
    /// The question that the leader has not answered yet, and when it was first sent.
    question: Option<(ReadNumber, Micros)>,
    /// Earlier times are from before a step of the clock, so they measure nothing.
    valid_from: Micros,
}

/// A leader's running check that it still leads.
#[derive(Debug)]
pub(super) struct LeadershipCheck {
    /// The heartbeat round that a quorum has to answer.
    round: Round,
    began_at: Micros,
    /// The commit index when the round began.
    commit: Index,
}

/// The questions of a follower, as its leader knows them.
#[derive(Debug, Default)]
pub(super) struct Questions {
    /// The last one that has arrived.
    pub(super) last: ReadNumber,
    /// The last one that had arrived before the current round began.
    before_round: ReadNumber,
    /// The last one that a completed round has answered.
    pub(super) answered: ReadNumber,
}

impl Age {
    /// When the state last included everything that was committed, if it is applied up to here.
    fn at(&self, applied: Index) -> Option<Micros> {
        let next = self.next.filter(|(index, _)| *index <= applied).map(|(_, at)| at);
        self.at.max(next)
    }

    /// Notes that at the time `at` nothing after `index` was committed.
    fn learn(&mut self, applied: Index, index: Index, at: Micros) {
        if at < self.valid_from {
            return;
        }
        self.at = self.at(applied);
        // Under load the newest index is never applied yet. So an earlier one is kept until it is applied.
        if self.next.is_none_or(|(waited_for, _)| waited_for <= applied) {
            self.next = Some((index, at));
        }
    }

    /// For a child shard: it begins as fresh as its parent's state. Until a majority has left the parent, no child
    /// commits.
    pub(super) fn inherited(at: Option<Micros>) -> Age {
        Age { at, ..Age::default() }
    }

    /// Forgets all that is known.
    pub(super) fn reset(&mut self) {
        *self = Age { valid_from: self.valid_from, ..Age::default() };
    }

    /// Forgets the open question, which was for another leader.
    pub(super) fn reset_question(&mut self) {
        self.question = None;
    }
}

impl Group {
    /// When the state of this replica last included everything that was committed. It may lack later entries. `None` if
    /// that is not known: the process has just started, its clock has stepped, or a checkpoint has arrived in the
    /// meantime.
    #[must_use]
    pub fn caught_up_at(&self, now: Micros) -> Option<Micros> {
        if self.sole_voter_read_index().is_some() {
            return Some(now);
        }
        if self.applied >= self.consistent_from { self.age.at(self.applied) } else { None }
    }

    /// The machine may have been suspended at `last_seen`, which the monotonic clock does not count. The age is unknown
    /// until a new round trip completes. Questions, leadership checks and read index requests in flight do not count.
    pub fn forget_age(&mut self, last_seen: Micros) {
        self.age = Age { valid_from: last_seen.plus(1), ..Age::default() };
    }

    /// A sole voter asks nobody what is committed. It notes that before each commit, so its state has an age also while
    /// applying lags.
    pub(super) fn note_age_if_sole_voter(&mut self, now: Micros) {
        if self.leads_alone() {
            self.age.learn(self.applied, self.commit, now);
        }
    }

    /// Notes that nothing after `index` was committed when this replica asked.
    pub(super) fn learn_age(&mut self, now: Micros, index: Index, asked_at: Micros) {
        let at = if mutant!("ages-count-from-arrival") { now } else { asked_at };
        self.age.learn(self.applied, index, at);
    }

    /// As a follower: the question for the answer to a heartbeat. It stays the same until the leader has answered it.
    pub(super) fn question(&mut self, now: Micros) -> ReadNumber {
        if let Some((number, _)) = self.age.question {
            return number;
        }
        let number = self.pending.draw_number();
        self.age.question = Some((number, now));
        number
    }

    /// As a follower: a heartbeat says which question was answered. What was committed when it was asked is not after
    /// the heartbeat's commit index.
    pub(super) fn on_question_answered(&mut self, now: Micros, answered: ReadNumber, commit: Index) {
        if let Some((_, at)) = self.age.question.take_if(|(number, _)| *number == answered) {
            self.learn_age(now, commit, at);
        }
    }

    /// As a leader: begins another heartbeat round.
    pub(super) fn next_round(&mut self, now: Micros) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.reads.next_round();
        if leader.reads.leadership_check.is_none() && leader.has_committed(self.commit) {
            let check = LeadershipCheck { round: leader.reads.round(), began_at: now, commit: self.commit };
            leader.reads.leadership_check = Some(check);
            leader.peers.iter_mut().for_each(|peer| peer.questions.before_round = peer.questions.last);
        }
    }

    /// As a leader: a quorum has answered a round. So this replica still led when the round began, and therefore also
    /// when followers sent the questions that had arrived by then.
    pub(super) fn on_round_confirmed(&mut self, now: Micros, confirmed: Round) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(check) = leader.reads.leadership_check.take_if(|check| check.round <= confirmed) else {
            return;
        };
        leader.peers.iter_mut().for_each(|peer| peer.questions.answered = peer.questions.before_round);
        self.learn_age(now, check.commit, check.began_at);
    }
}

impl Leader {
    /// Whether the next heartbeats have to begin a new round, to check that this replica still leads. During a
    /// leadership transfer they do not, because a later round would cancel it.
    pub(super) fn needs_leadership_check(&self, commit: Index) -> bool {
        self.reads.leadership_check.is_none() && self.has_committed(commit) && !self.is_transferring()
    }
}

#[cfg(test)]
mod tests {
    use crate::age::*;

    #[test]
    fn a_freshness_timestamp_takes_effect_once_its_commit_index_is_applied() {
        let mut age = Age::default();
        assert_eq!(age.at(Index(9)), None);
        age.learn(Index(4), Index(5), Micros(100));
        assert_eq!((age.at(Index(4)), age.at(Index(5))), (None, Some(Micros(100))));
        age.learn(Index(4), Index(9), Micros(200));
        assert_eq!(age.at(Index(5)), Some(Micros(100)), "a replica that lags gets there");
        age.learn(Index(6), Index(9), Micros(300));
        assert_eq!((age.at(Index(6)), age.at(Index(9))), (Some(Micros(100)), Some(Micros(300))));
        age.learn(Index(9), Index(9), Micros(50));
        assert_eq!(age.at(Index(9)), Some(Micros(300)), "late news take nothing back");
    }

    #[test]
    fn a_round_trip_that_began_before_a_step_of_the_clock_gives_no_age() {
        let mut age = Age { valid_from: Micros(100), ..Age::default() };
        age.reset();
        age.learn(Index(5), Index(5), Micros(99));
        assert_eq!(age.at(Index(5)), None);
        age.learn(Index(5), Index(5), Micros(100));
        assert_eq!(age.at(Index(5)), Some(Micros(100)));
    }
}
