//! One TopK round: what it reads, and for which requests. `rounds` decides when rounds begin.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::merge::{ShardTop, TopKMerge};
use crate::gateway::connections::{Envelope, Responder};
use crate::gateway::output::{RequestInfo, Unencoded, Wait};
use crate::gateway::requests::refusals::Refusals;
use crate::gateway::routing::{PartSender, SECOND_ROUND_PART};
use crate::gateway::view::ClusterView;
use crate::mutant::mutant;
use crate::store::part::{PartAnswer, PartBody, Ticket};
use crate::types::consistency::ReadConsistency;
use crate::types::ids::{ShardId, UnixSeconds};
use crate::types::namespace::PartScope;
use crate::wire::client::{Reply, TopKReply};

/// The properties that the requests of a round share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RoundKind {
    scope: PartScope,
    /// Where the window begins, for trending keys.
    from: Option<UnixSeconds>,
    is_local: bool,
    /// Size reads have their own rounds, because a TopK waits longer for a sweep.
    is_size: bool,
    /// Whether the shards wait only for due keys that can be in the answer.
    has_floor: bool,
    /// `k`, rounded up to a power of two. A round reads the highest `k` of its requests, and a much higher one would
    /// delay the others.
    pub(crate) k_max: u32,
}

impl RoundKind {
    pub(crate) fn new(scope: PartScope, from: Option<UnixSeconds>, reading: ReadConsistency, k: u32) -> RoundKind {
        let is_size = k == 0 && !mutant!("sizes-share-rounds-with-tops");
        RoundKind {
            scope,
            from,
            is_size,
            has_floor: false,
            is_local: reading == ReadConsistency::Local,
            k_max: k.next_power_of_two(),
        }
    }

    /// The kind for requests that need no exact totals. Local reads and size reads hardly wait anyway.
    pub(crate) fn with_floor(self) -> RoundKind {
        RoundKind { has_floor: !self.is_local && !self.is_size, ..self }
    }

    /// The part that asks a shard for `k` keys.
    fn part(&self, k: u32, floor: i64) -> PartBody {
        let reading = ReadConsistency::of(self.is_local);
        let body = match self.from {
            None => PartBody::TopK { k, reading, floor: self.has_floor.then_some(floor) },
            Some(from) => PartBody::TopRecent { k, from, reading },
        };
        body.within(self.scope)
    }
}

/// A request of a round.
#[derive(Clone, Copy)]
pub(crate) struct Member {
    pub(crate) ticket: Ticket,
    pub(crate) k: u32,
}

/// A running round. It is the unfinished reply of its newest request.
pub(crate) struct TopRound {
    pub(crate) kind: RoundKind,
    pub(super) tops: TopKMerge,
    refused: Refusals,
    /// The `k` of the newest request.
    own_k: u32,
    /// The other requests, the oldest first.
    pub(super) others: Vec<Member>,
}

impl TopRound {
    /// `sender` has the ticket of the newest request.
    pub(super) fn start(
        sender: &mut PartSender<'_>,
        kind: RoundKind,
        own_k: u32,
        others: Vec<Member>,
        margin: usize,
    ) -> Self {
        let k = others.iter().fold(own_k, |k, other| k.max(other.k));
        let tops = TopKMerge::new(k as usize, sender.map().shards().len(), margin);
        sender.send_to_all_shards(&kind.part(tops.asked() as u32, tops.floor()));
        TopRound { kind, tops, refused: Refusals::default(), own_k, others }
    }

    pub(crate) fn merge(&mut self, shard: ShardId, answer: PartAnswer) {
        match answer {
            PartAnswer::Top { index, age_micros, keys, counts, exhausted, totals, expiring, window, highest_due }
                if keys.len() == counts.len() && window.is_some() == self.kind.from.is_some() =>
            {
                let window = window.map(|window| *window);
                let list = ShardTop { shard, index, keys, counts, exhausted, totals, expiring, window, highest_due };
                self.tops.take(list, age_micros);
            }
            other => self.refused.note_answer(&other),
        }
    }

    /// Reads the whole `k` from a shard that may have more. It reads one shard after another, because each may send as
    /// many bytes as were reserved for the whole request.
    pub(crate) fn next_step(&mut self, sender: &mut PartSender<'_>, view: &ClusterView) -> bool {
        if self.refused.is_any() {
            return false;
        }
        let Some(shard) = self.tops.next_shard(sender.map()) else { return false };
        let mut body = self.kind.part(self.tops.k(), self.tops.floor());
        if mutant!("periods-mixed-in-a-top")
            && let PartBody::Scoped(PartScope { periods: Some(periods), period, .. }, _) = &mut body
        {
            *period = periods.number(view.unix_time(sender.now));
        }
        let part = if mutant!("rounds-share-a-ticket") { 0 } else { SECOND_ROUND_PART };
        sender.send(part, shard, body);
        true
    }

    /// Replies to all requests of the round, the newest last. `close` frees the slot of another request, if it still waits.
    pub(crate) fn reply(
        self,
        to: &mut Responder<'_>,
        has_clock: bool,
        mut close: impl FnMut(Ticket) -> Option<Envelope>,
    ) {
        let TopRound { kind, mut tops, refused, own_k, others } = self;
        let RequestInfo { wait, last_shard, .. } = to.envelope.info;
        // Requests with the same `k` share their reply.
        let mut merged = BTreeMap::new();
        let mut reply = |to: &mut Responder<'_>, k: u32| {
            if let Some(code) = refused.code {
                return to.error(code, wait.refusal_text(code, has_clock));
            }
            let reply = merged.entry(k).or_insert_with(|| {
                Arc::new(Reply::TopK(TopKReply { period: kind.scope.period_start(), ..tops.merge_first(k as usize) }))
            });
            match &**reply {
                Reply::TopK(top) if to.envelope.is_framed => {
                    to.send(|encoder, out, id| encoder.top_k_reply(out, id, top));
                }
                _ => to.send_unencoded(Unencoded::Read(Arc::clone(reply))),
            }
        };
        for Member { ticket, k } in others {
            let Some(mut other) = close(ticket) else { continue };
            // The slow log shows what the round has waited for.
            other.info.last_shard = last_shard;
            if matches!(wait, Wait::Leader | Wait::Clock) {
                other.info.wait = wait;
            }
            reply(&mut to.for_request(&other), k);
        }
        reply(to, own_k);
    }
}

/// When a window of the last seconds begins: with a whole minute, hour or day, depending on its length.
pub(crate) fn window_start(now: UnixSeconds, last_seconds: u32) -> UnixSeconds {
    let unit = match last_seconds {
        0..=3_600 => 60,
        3_601..=86_400 => 3_600,
        _ => 86_400,
    };
    let start = now.0.saturating_sub(last_seconds.into());
    UnixSeconds(start - start % unit)
}
