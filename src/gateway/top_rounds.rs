//! Shared TopK rounds: requests that wait together are answered from one read of all shards.
//!
//! A *round* is that read, including any shards that are asked again (`top_k`). It is *open* until its parts are sent, and
//! *running* from then on. **A request joins only an open round** (rule T5). So every shard is read after each request of
//! the round has arrived, and notes its time for deadlines after that, too. That keeps the read linearizable.
//!
//! ```text
//! requests   a  b │    c     d  e │
//! rounds     open │ running ──────────► replies to a, b
//!                      open       │ running ──────────► replies to c, d, e
//! ```
//!
//! An open round begins when the gateway's output is taken, so a request that is alone waits for nothing. If
//! [`RUNNING_ROUNDS_MAX`] rounds of its kind are running, it stays open until one ends, but at most for
//! [`OPEN_MICROS_MAX`]. So the load of many dashboards on the shards does not grow with their number.
//!
//! Each request has passed the checks of rights and limits by itself, and keeps its own slot and timeout. The parts of a
//! round carry the ticket of its newest request, which times out last.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::refusals::Refusals;
use super::reply_builder::ReplyBuilder;
use super::round::{Member, RoundKind, TopRound};
use super::top_k::TopKMerge;
use super::{ConnectionId, Gateway, RequestInfo, Unencoded, Wait};
use crate::mutant::mutant;
use crate::store::part::Ticket;
use crate::types::error::ErrorCode;
use crate::types::ids::Micros;
use crate::wire::client::{Reply, TopKReply};

/// With this many running rounds of one kind, the next one waits. With fewer, a few clients would wait for each other.
pub(super) const RUNNING_ROUNDS_MAX: usize = 4;
/// How long a round waits for that. The running ones may be stuck at a replica that is no longer used.
pub(super) const OPEN_MICROS_MAX: u64 = 10_000;
/// All replies of a round are made in one turn. So a round with this many requests begins at once.
pub(super) const ROUND_REQUESTS_MAX: usize = 1_024;
/// So does a round whose replies may have this many keys together.
pub(super) const ROUND_KEYS_MAX: usize = 32_768;

/// The rounds of one kind.
#[derive(Default)]
struct Rounds {
    running: usize,
    /// The requests of the open round, the oldest first. Empty if no round is open.
    open: Vec<Member>,
}

/// The rounds of a gateway.
#[derive(Default)]
pub(super) struct TopRounds {
    /// Only kinds that have a round.
    by_kind: BTreeMap<RoundKind, Rounds>,
    /// Kinds whose open round may be able to begin.
    changed: VecDeque<RoundKind>,
    /// When open rounds begin at the latest, each with the ticket of its first request. Some may have begun already.
    due: VecDeque<(Micros, RoundKind, Ticket)>,
}

impl TopRounds {
    /// When the next open round has to begin.
    #[inline]
    pub(super) fn deadline(&self) -> Option<Micros> {
        self.due.front().map(|(at, ..)| *at)
    }

    /// A running round has been answered, or has timed out.
    pub(super) fn ended(&mut self, kind: RoundKind) {
        let rounds = self.by_kind.get_mut(&kind).expect("a running round is counted");
        rounds.running -= 1;
        if !rounds.open.is_empty() {
            self.changed.push_back(kind);
        } else if rounds.running == 0 {
            self.by_kind.remove(&kind);
        }
    }

    /// Number of kinds in memory.
    #[cfg(test)]
    pub(super) fn kinds(&self) -> usize {
        self.by_kind.len()
    }
}

impl Gateway {
    /// Adds a request to the open round of its kind. Returns its unfinished reply, and the number of its parts.
    pub(super) fn join_round(&mut self, ticket: Ticket, kind: RoundKind, k: u32) -> (ReplyBuilder, usize) {
        let (member, waiting) = (Member { ticket, k }, (ReplyBuilder::AwaitsRound, 1));
        if mutant!("top-joins-a-running-round")
            && let Some(running) = self.running_round(kind, k)
        {
            running.others.push(member);
            return waiting;
        }
        let requests_max = (ROUND_KEYS_MAX / kind.k_max as usize).min(ROUND_REQUESTS_MAX);
        if self.top_rounds.by_kind.get(&kind).is_some_and(|rounds| rounds.open.len() >= requests_max) {
            self.begin_round(kind);
        }
        let TopRounds { by_kind, changed, due } = &mut self.top_rounds;
        let open = &mut by_kind.entry(kind).or_default().open;
        if open.is_empty() {
            changed.push_back(kind);
            due.push_back((self.now.plus(OPEN_MICROS_MAX), kind, ticket));
        }
        open.push(member);
        waiting
    }

    /// A running round that reads at least `k` keys. Only for the injected bug.
    fn running_round(&mut self, kind: RoundKind, k: u32) -> Option<&mut TopRound> {
        self.slots.iter_mut().find_map(|slot| match &mut slot.pending.as_mut()?.answer {
            ReplyBuilder::TopK(round) if round.kind == kind && round.tops.k() >= k => Some(round),
            _ => None,
        })
    }

    /// Begins the open rounds that need not wait, or have waited long enough.
    pub(super) fn begin_rounds(&mut self) {
        while let Some(kind) = self.top_rounds.changed.pop_front() {
            if self.top_rounds.by_kind.get(&kind).is_some_and(|rounds| rounds.running < RUNNING_ROUNDS_MAX) {
                self.begin_round(kind);
            }
        }
        while let Some(&(at, kind, first)) = self.top_rounds.due.front() {
            let oldest = self.top_rounds.by_kind.get(&kind).and_then(|rounds| rounds.open.first());
            match oldest.is_some_and(|oldest| oldest.ticket == first) {
                true if self.now < at => return,
                true => self.begin_round(kind),
                false => {}
            }
            self.top_rounds.due.pop_front();
        }
    }

    /// Sends the parts of the open round, if there is one.
    fn begin_round(&mut self, kind: RoundKind) {
        let Some(rounds) = self.top_rounds.by_kind.get_mut(&kind) else { return };
        let mut others = std::mem::take(&mut rounds.open);
        // Requests time out in an open round if the process was suspended.
        others.retain(|Member { ticket, .. }| self.slots[ticket.slot as usize].generation == ticket.generation);
        let Some(newest) = others.pop() else {
            if rounds.running == 0 {
                self.top_rounds.by_kind.remove(&kind);
            }
            return;
        };
        rounds.running += 1;
        let k = others.iter().fold(newest.k, |k, other| k.max(other.k));
        let tops = TopKMerge::new(k as usize, self.routes.map().shards().len(), self.config.top_margin);
        let missing = self.ask_all(newest.ticket, &kind.part(tops.asked() as u32));
        let round = TopRound { kind, tops, refused: Refusals::default(), own_k: newest.k, others };
        let pending = self.pending(newest.ticket).expect("its slot has the ticket's generation");
        (pending.answer, pending.missing) = (ReplyBuilder::TopK(round), missing);
    }

    /// Replies to all requests of a round. The newest one comes last; the caller has closed its slot.
    pub(super) fn finish_round(
        &mut self,
        connection: ConnectionId,
        id: u64,
        (is_framed, asked): (bool, RequestInfo),
        round: TopRound,
    ) {
        let TopRound { kind, mut tops, refused, own_k, others } = round;
        let mut merged = BTreeMap::new();
        let mut result = |k: u32| match refused.code {
            Some(code) => Err((code, asked.wait.refusal_text(code))),
            None => Ok(Arc::clone(merged.entry(k).or_insert_with(|| {
                Arc::new(Reply::TopK(TopKReply { period: kind.scope.period_start(), ..tops.merge_first(k as usize) }))
            }))),
        };
        for Member { ticket, k } in others {
            if self.pending(ticket).is_some()
                && let Some(other) = self.close_slot(ticket.slot)
            {
                self.reply_with_top(other.connection, other.request_id, other.is_framed, result(k));
                // The slow log shows what the round has waited for.
                let wait = if matches!(asked.wait, Wait::Leader | Wait::Clock) { asked.wait } else { other.asked.wait };
                self.release(other.bytes, RequestInfo { last_shard: asked.last_shard, wait, ..other.asked });
            }
        }
        self.reply_with_top(connection, id, is_framed, result(own_k));
    }

    fn reply_with_top(
        &mut self,
        connection: ConnectionId,
        id: u64,
        is_framed: bool,
        top: Result<Arc<Reply>, (ErrorCode, &str)>,
    ) {
        match top {
            Err((code, text)) => self.reply_error(connection, id, code, text, false),
            Ok(ref reply) if is_framed && let Reply::TopK(top) = &**reply => {
                self.reply(connection, false, |encoder, out| encoder.top_k_reply(out, id, top));
            }
            Ok(reply) => self.reply_unencoded(connection, id, Unencoded::Read(reply)),
        }
    }
}
