//! One TopK round: what it reads, and for which requests. `rounds` decides when rounds begin.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::kind::RoundKind;
use super::merge::{ShardTop, TopKMerge};
use super::passed::{PassedRound, RoundResult};
use crate::gateway::Gateway;
use crate::gateway::connections::ReplyContext;
use crate::gateway::neighbours::GatewayMessage;
use crate::gateway::output::Unencoded;
use crate::gateway::requests::refusals::Refusals;
use crate::gateway::routing::{PartSender, Router, SECOND_PASS_PART};
use crate::gateway::view::GatewayView;
use crate::gateway::wait::Wait;
use crate::store::part::{PartBody, PartResult, Ticket};
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{Micros, ShardId};
use dkc_types::namespace::PartScope;
use dkc_wire::client::{Reply, TopKReply};

/// A request of a round.
#[derive(Clone, Copy)]
pub(crate) struct Member {
    pub(crate) ticket: Ticket,
    pub(crate) k: u32,
    pub(crate) asker: Asker,
}

/// Who waits for the reply to a [`Member`].
#[derive(Clone, Copy)]
pub(crate) enum Asker {
    /// A client of this gateway. It may decline the list of shards.
    Client { wants_parts: bool },
    /// Another gateway of the node, which has passed the round with this ticket.
    Gateway(Ticket),
}

/// Where the result of a round comes from.
enum Source {
    /// This gateway reads the shards.
    Shards { tops: TopKMerge, refused: Refusals },
    /// Another store runs the round. The result is a refusal until that store has replied.
    Runner(RoundResult),
}

/// A running round. It is the unfinished reply of its newest request.
pub(crate) struct TopRound {
    pub(crate) kind: RoundKind,
    /// The highest `k` of its requests.
    pub(super) k: u32,
    source: Source,
    newest: Member,
    /// The other requests, the oldest first.
    pub(super) others: Vec<Member>,
}

impl TopRound {
    /// Sends the parts of a round, or passes it to the store that runs its kind. Returns the round, and the number of
    /// answers that it waits for. `context` is that of the newest request.
    pub(super) fn start(
        now: Micros,
        router: &mut Router,
        kind: RoundKind,
        newest: Member,
        context: &ReplyContext,
        others: Vec<Member>,
        margin: usize,
    ) -> (TopRound, usize) {
        let k = others.iter().fold(newest.k, |k, other| k.max(other.k));
        if let Some(runner) = router.neighbours.round_runner(kind.hash()) {
            let passed = PassedRound { ticket: newest.ticket, kind, k, since: context.info.since };
            router.neighbours.send(runner, GatewayMessage::Round(passed));
            let source = Source::Runner(RoundResult::refused(ErrorCode::Unavailable));
            return (TopRound { kind, k, source, newest, others }, 1);
        }

        let mut sender = router.sender(now, newest.ticket);
        let tops = TopKMerge::new(k as usize, sender.map().shards_of(kind.scope).len(), margin).with_ties(kind.ties);
        sender.send_to_shards_of(kind.scope, &kind.part(tops.asked() as u32, tops.floor()));
        let source = Source::Shards { tops, refused: Refusals::default() };
        (TopRound { kind, k, source, newest, others }, sender.sent())
    }

    /// Whether another store runs it.
    pub(super) fn is_passed(&self) -> bool {
        matches!(self.source, Source::Runner(_))
    }

    pub(crate) fn merge(&mut self, shard: ShardId, answer: PartResult) {
        let Source::Shards { tops, refused } = &mut self.source else { return };
        match answer {
            PartResult::Top { index, age_micros, keys, counts, exhausted, totals, expiring, window, highest_due }
                if keys.len() == counts.len() && window.is_some() == self.kind.from.is_some() =>
            {
                let window = window.map(|window| *window);
                let list = ShardTop { shard, index, keys, counts, exhausted, totals, expiring, window, highest_due };
                tops.add(list, age_micros);
            }
            other => refused.note_answer(&other),
        }
    }

    /// The store that has run this round has sent its result.
    pub(crate) fn take_result(&mut self, result: RoundResult) {
        self.source = Source::Runner(result);
    }

    /// Reads the whole `k` from a shard that may have more. It reads one shard after another, because each may send as
    /// many bytes as were reserved for the whole request.
    pub(crate) fn next_step(&mut self, sender: &mut PartSender<'_>, view: &GatewayView) -> bool {
        let Source::Shards { tops, refused } = &mut self.source else { return false };
        if refused.is_any() {
            return false;
        }
        let Some(shard) = tops.next_shard(sender.map()) else { return false };

        let mut body = self.kind.part(self.k, tops.floor());
        if mutant!("periods-mixed-in-a-top")
            && let PartBody::Scoped(PartScope { periods: Some(periods), period, .. }, _) = &mut body
        {
            *period = periods.number(view.unix_time(sender.now));
        }
        let part = if mutant!("rounds-share-a-ticket") { 0 } else { SECOND_PASS_PART };
        sender.send(part, shard, body);
        true
    }

    /// Ends the round. `context` is that of its newest request, which is returned too.
    pub(crate) fn end(self, context: &ReplyContext) -> (EndedRound, Member) {
        // The lists of the shards are merged once, for the highest `k`.
        let TopRound { kind, source, newest, others, .. } = self;
        let result = match source {
            Source::Runner(result) => result,
            Source::Shards { tops, refused } => {
                let top = refused.code.map_or_else(|| Ok(Arc::new(tops.merge())), Err);
                RoundResult { top, wait: context.info.wait, last_shard: context.info.last_shard }
            }
        };
        (EndedRound { kind, result, others: others.into(), replies: BTreeMap::new() }, newest)
    }
}

/// The result of a round, until all its requests have their replies.
pub(crate) struct EndedRound {
    pub(crate) kind: RoundKind,
    result: RoundResult,
    /// The requests that have no reply yet, the oldest first.
    pub(crate) others: VecDeque<Member>,
    /// Equal requests share their reply.
    replies: BTreeMap<(u32, bool), Arc<Reply>>,
}

impl Gateway {
    /// Replies to a request of a round. Its slot is free already.
    pub(in crate::gateway) fn reply_to_member(
        &mut self,
        round: &mut EndedRound,
        member: Member,
        mut context: ReplyContext,
    ) {
        let EndedRound { kind, result, replies, .. } = round;
        let wants_parts = match member.asker {
            Asker::Client { wants_parts } => wants_parts,
            Asker::Gateway(ticket) => {
                return self
                    .router
                    .neighbours
                    .send(ticket.origin.store, GatewayMessage::RoundEnded(ticket, result.clone()));
            }
        };

        // The slow log shows what the round has waited for.
        context.info.last_shard = result.last_shard;
        if matches!(result.wait, Wait::Leader | Wait::Clock) {
            context.info.wait = result.wait;
        }
        let has_clock = self.view.clock.is_some();
        let mut to = self.reply_to(&context);
        let top = match &result.top {
            Ok(top) => top,
            Err(code) => return to.error(*code, result.wait.refusal_text(*code, has_clock)),
        };

        let reply = replies.entry((member.k, wants_parts)).or_insert_with(|| {
            let period = kind.scope.period_start();
            Arc::new(Reply::TopK(TopKReply { period, ..top.first(member.k as usize, wants_parts) }))
        });
        match &**reply {
            Reply::TopK(top) if context.is_framed => to.send(|encoder, out, id| encoder.top_k_reply(out, id, top)),
            _ => to.send_unencoded(Unencoded::Read(Arc::clone(reply))),
        }
    }
}
