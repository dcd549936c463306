//! Limits the bytes of replies that a gateway merges and makes in one turn.
//!
//! One answer can complete many requests: those of a TopK round, or all that have waited for one shard. A large reply
//! is begun only while the turn's budget is not spent. The others wait in their slots, with their memory reserved.

use std::collections::BTreeMap;

use super::Gateway;
use super::connections::ReplyContext;
use super::in_flight::Pending;
use super::requests::RequestState;
use super::top::round::{EndedRound, Member};
use crate::store::part::Ticket;
use dkc_mutant::mutant;
use dkc_types::limits::REQUEST_WAIT_MICROS_MAX;

/// A request that has reserved no more than this is answered in any case.
const SMALL_REQUEST_BYTES_MAX: usize = 4 << 10;

/// Replies that wait for a later turn.
pub(super) enum OwedReply {
    Request(Ticket),
    /// A read by rank that has the answers of a step.
    Step(Ticket),
    /// The remaining requests of a TopK round.
    Round(Box<EndedRound>),
}

impl Gateway {
    /// Begins a turn in which replies may have this many bytes, give or take one. Without turns there is no limit.
    #[inline]
    pub fn begin_turn(&mut self, reply_bytes_max: usize) {
        self.connections.turn_bytes_left =
            if mutant!("replies-ignore-the-budget") { usize::MAX } else { reply_bytes_max };
        // These come first, or small replies could spend the budget of every turn.
        if !self.owed_replies.is_empty() {
            self.make_owed_replies();
        }
    }

    /// Replies to a request that has all its answers, now or in a later turn.
    #[inline]
    pub(super) fn finish(&mut self, ticket: Ticket) {
        if self.has_budget() || !self.postpone_reply(ticket) {
            self.reply(ticket);
        }
    }

    /// Merges the answers that a read by rank has got in a step, now or in a later turn.
    pub(super) fn finish_step(&mut self, ticket: Ticket) {
        let is_large = |pending: &mut Pending| pending.state.unmerged_bytes() > SMALL_REQUEST_BYTES_MAX;
        match !self.has_budget() && self.in_flight.get(ticket).is_some_and(is_large) {
            true => self.postpone(ticket, OwedReply::Step),
            false => self.continue_rows(ticket),
        }
    }

    #[inline]
    fn has_budget(&self) -> bool {
        self.connections.turn_bytes_left > 0 && self.owed_replies.is_empty()
    }

    fn postpone(&mut self, ticket: Ticket, owed: fn(Ticket) -> OwedReply) {
        // A read can be answered twice. With a new ticket, the second answer finds no request.
        let ticket = self.in_flight.renew(ticket, self.now.plus(REQUEST_WAIT_MICROS_MAX));
        self.owed_replies.push_back(owed(ticket));
    }

    /// Queues the reply to a request if it may be large. Returns whether it did.
    #[cold]
    fn postpone_reply(&mut self, ticket: Ticket) -> bool {
        use RequestState::{Get, Increment, Rankings, Rows, TopK};
        let is_large = |pending: &&mut Pending| {
            matches!(pending.state, Increment(_) | Get(_) | TopK(_) | Rows(_) | Rankings(_))
                && pending.context.is_bulk
                && pending.context.charged_bytes > SMALL_REQUEST_BYTES_MAX
        };
        let Some(pending) = self.in_flight.get(ticket).filter(is_large) else { return false };
        pending.parts_outstanding = 0;
        self.postpone(ticket, OwedReply::Request);
        true
    }

    /// Makes the replies that wait, as far as the budget allows.
    #[cold]
    pub(super) fn make_owed_replies(&mut self) {
        while self.connections.turn_bytes_left > 0
            && let Some(owed) = self.owed_replies.pop_front()
        {
            match owed {
                OwedReply::Request(ticket) => self.reply(ticket),
                OwedReply::Step(ticket) => self.continue_rows(ticket),
                OwedReply::Round(round) => self.reply_to_round(*round),
            }
        }
    }

    /// Replies to the requests of a round in their order. The slot of the newest one is free already.
    pub(super) fn end_round(&mut self, mut round: EndedRound, newest: Member, context: ReplyContext) {
        if round.others.is_empty() {
            return self.reply_to_member(&mut round, newest, context);
        }

        // It may have to wait behind the others, so it needs a slot again.
        let ticket = self.in_flight.open(self.now);
        let state = RequestState::AwaitsRound { kind: round.kind, k: newest.k, wants_parts: false };
        let pending = Pending {
            context,
            state,
            audit: None,
            started: self.now,
            parts_outstanding: 0,
            redirects: BTreeMap::new(),
        };
        self.in_flight.insert(ticket, pending, 0);
        round.others.push_back(Member { ticket, ..newest });
        self.reply_to_round(round);
    }

    /// Replies to the requests of a round that still wait, as far as the budget allows.
    fn reply_to_round(&mut self, mut round: EndedRound) {
        while self.connections.turn_bytes_left > 0
            && let Some(member) = round.others.pop_front()
        {
            if let Some(Pending { context, .. }) = self.in_flight.close(self.now, self.timing, member.ticket) {
                self.reply_to_member(&mut round, member, context);
            }
        }
        if !round.others.is_empty() {
            self.owed_replies.push_back(OwedReply::Round(Box::new(round)));
        }
    }
}
