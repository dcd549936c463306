//! The outcome of proposals, also after their leader was deposed.
//!
//! | the replica | the proposal | its parts |
//! |---|---|---|
//! | applies the entry with its index and term | is committed | are answered |
//! | applies another entry at its index | is never committed | are redirected |
//! | applies an entry of a later term before its index | is never committed: terms never fall within a log | are redirected |
//! | truncates its log | may still be committed from another replica's log | wait |
//! | installs a snapshot, is removed, or has waited too long | may be committed | get `Unknown` |

use super::{Replica, WaitingPart};
use crate::store::part::PartReply;
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{EntryId, Micros};

/// An entry that this replica has proposed, and the parts that wait for it.
#[derive(Debug)]
pub(super) struct Proposal {
    pub(super) entry: EntryId,
    pub(super) parts: Vec<WaitingPart>,
    /// Set when its leader is deposed.
    pub(super) give_up_at: Option<Micros>,
}

impl Replica {
    /// This replica has lost leadership. Its successor may still commit its proposals, so they wait until `give_up_at`.
    /// The parts that were not proposed are redirected.
    pub(in crate::store) fn lost_leadership(&mut self, give_up_at: Micros, replies: &mut Vec<PartReply>) {
        if mutant!("deposed-leaders-give-up") {
            return self.give_up_parts(replies);
        }
        for proposal in &mut self.proposed {
            proposal.give_up_at.get_or_insert(give_up_at);
        }
        replies.extend(std::iter::from_fn(|| self.redirect_waiting()));
    }

    /// This replica will learn no outcome. Proposed parts get `Unknown`, and waiting parts are redirected.
    pub(in crate::store) fn give_up_parts(&mut self, replies: &mut Vec<PartReply>) {
        self.give_up_while(|_| true, replies);
        replies.extend(std::iter::from_fn(|| self.redirect_waiting()));
    }

    /// Gives up the proposals that have waited too long since their leader was deposed.
    pub(in crate::store) fn expire_proposals(&mut self, now: Micros, replies: &mut Vec<PartReply>) {
        self.give_up_while(|proposal| proposal.give_up_at.is_some_and(|at| at <= now), replies);
    }

    /// An entry is committed. Returns its proposal if that was made here, and redirects the proposals that it rules
    /// out.
    pub(super) fn take_proposal(&mut self, entry: EntryId, replies: &mut Vec<PartReply>) -> Option<Proposal> {
        let is_own = |proposal: &Proposal| {
            proposal.entry == entry
                || (proposal.entry.index == entry.index && mutant!("answers-for-other-leaders-entries"))
        };
        if !is_own(self.proposed.front()?) {
            self.redirect_superseded(entry, replies);
        }
        self.pop_proposal_if(is_own)
    }

    /// An entry is committed. Redirects the proposals that can never be committed now.
    #[cold]
    pub(in crate::store) fn redirect_superseded(&mut self, entry: EntryId, replies: &mut Vec<PartReply>) {
        // Proposals of several terms are not in the order of their indexes, so all are looked at.
        for proposal in std::mem::take(&mut self.proposed) {
            let EntryId { index, term } = proposal.entry;
            if (index == entry.index && term != entry.term) || (index > entry.index && term < entry.term) {
                proposal.parts.iter().for_each(|part| self.accepted.remove(part));
                self.redirect_parts(proposal.parts, replies);
            } else {
                self.proposed.push_back(proposal);
            }
        }
    }

    fn give_up_while(&mut self, is_lost: impl Fn(&Proposal) -> bool, replies: &mut Vec<PartReply>) {
        while let Some(proposal) = self.pop_proposal_if(&is_lost) {
            self.refuse(proposal.parts, ErrorCode::Unknown, replies);
        }
    }

    fn pop_proposal_if(&mut self, holds: impl Fn(&Proposal) -> bool) -> Option<Proposal> {
        let proposal = self.proposed.pop_front_if(|proposal| holds(proposal))?;
        proposal.parts.iter().for_each(|part| self.accepted.remove(part));
        Some(proposal)
    }
}
