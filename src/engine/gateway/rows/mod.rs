//! `ReadRows`: the rank of a key, a range of positions, or the keys with a prefix.
//!
//! | rows | steps |
//! |---|---|
//! | a key | its shard returns its count and its position there; all other shards count the rows that precede it |
//! | a range | one step near the top, and usually three further down (`selection`) |
//! | a prefix | each shard returns its keys, unless they exceed its share of the reply |
//!
//! Every shard contributes one linearizable read to the reply. A part whose shard was split goes to both children, and
//! their replies replace that of the parent. In a one-shard namespace, every read takes one part.

mod merge;
pub(crate) mod rankings;
mod search;
mod selection;
mod step;

use std::mem;
use std::sync::Arc;

use super::connections::Responder;
use super::output::Unencoded;
use super::requests::refusals::Refusals;
use super::routing::PartSender;
use crate::store::part::{PartBody, PartResult, ShardQueries};
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::ids::ShardId;
use dkc_types::limits::{PREFIX_REPLY_BYTES, PREFIX_SHARD_BYTES};
use dkc_types::namespace::PartScope;
use dkc_types::ranking::{Anchor, PrefixRows, RankQuery, RankWindow, Ranking, TieOrder, Wanted};
use dkc_wire::calls::Payload;
use dkc_wire::calls::rankings::RankingList;
use dkc_wire::calls::rows::{ReadRows, RowList, WantedRows};
use selection::{Progress, Selection};

/// A [`ReadRows`] that has no reply yet.
pub(crate) struct PendingRows {
    scope: PartScope,
    ties: TieOrder,
    stage: Stage,
    /// The replies to the reads by rank of the current step.
    windows: Vec<(ShardId, RankWindow)>,
    reply: RowList,
    pub(crate) refused: Refusals,
}

enum Stage {
    /// Reads a key from its shard.
    Owner(Vec<u8>),
    /// Adds the rows that precede the key in the other shards.
    Others,
    Range(Selection),
    /// Reads a range from the only shard of the namespace.
    WholeRange,
    Prefix,
}

impl PendingRows {
    pub(crate) fn start(sender: &mut PartSender<'_>, call: ReadRows, scope: PartScope, margin: usize) -> PendingRows {
        let ties = call.ties;
        let stage = match call.wanted {
            WantedRows::Key(key) => {
                let hasher = scope.hasher(sender.map().founding().routing_seed);
                let owner = sender.map().shard_of(hasher.hash(&key));
                send(sender, scope, [(owner, RankQuery { anchor: Anchor::Key(key.clone()), ties, after: 0 })]);
                Stage::Owner(key)
            }
            WantedRows::Range { start, rows } if scope.is_one_shard => {
                let queries = vec![(scope, Wanted::Range { start, rows })];
                sender.send_to_shards_of(scope, &PartBody::Rankings(Arc::new(ShardQueries { ties, queries })));
                Stage::WholeRange
            }
            WantedRows::Range { start, rows } => {
                let mut selection = Selection::new(ties, start, rows, margin);
                let queries = selection.begin(sender.map().shards());
                send(sender, scope, queries);
                Stage::Range(selection)
            }
            WantedRows::Prefix(prefix) => {
                let bytes_max =
                    (PREFIX_REPLY_BYTES / sender.map().shards_of(scope).len().max(1)).min(PREFIX_SHARD_BYTES) as u32;
                sender.send_to_shards_of(scope, &PartBody::Prefix { prefix, bytes_max }.within(scope));
                Stage::Prefix
            }
        };
        PendingRows { scope, ties, stage, windows: Vec::new(), reply: RowList::default(), refused: Refusals::default() }
    }

    pub(crate) fn merge(&mut self, shard: ShardId, answer: PartResult) {
        match (answer, &self.stage) {
            (PartResult::Matches(rows), Stage::Prefix) => self.add_matches(rows.map(|rows| *rows)),
            (PartResult::Ranked(window), Stage::Others) => self.add_position(&window),
            (PartResult::Ranked(window), Stage::Owner(_) | Stage::Range(_)) => self.windows.push((shard, *window)),
            (PartResult::Rankings(RankingList(mut answers)), Stage::WholeRange) => match answers.pop() {
                Some(Ok(rows)) => {
                    let (preceding, Ranking { total, keys, counts, .. }) = (rows.position(), rows);
                    self.reply = RowList { preceding, total, keys, counts, ..RowList::default() };
                }
                Some(Err(code)) => self.refused.note(code),
                None => self.refused.note(ErrorCode::Unknown),
            },
            (other, _) => self.refused.note_answer(&other),
        }
    }

    fn add_position(&mut self, window: &RankWindow) {
        self.reply.preceding = self.reply.preceding.saturating_add(window.preceding);
        self.reply.total = self.reply.total.saturating_add(window.total);
    }

    fn add_matches(&mut self, rows: Option<PrefixRows>) {
        let reply = &mut self.reply;
        let Some(rows) = rows.filter(|_| !reply.needs_scan) else {
            if !mutant!("large-prefixes-lose-a-shard") {
                *reply = RowList { needs_scan: true, ..RowList::default() };
            }
            return;
        };

        // The column of deadlines stays empty until a shard has one.
        if !(reply.deadlines.is_empty() && rows.deadlines.is_empty()) {
            reply.deadlines.resize(reply.counts.len(), None);
            reply.deadlines.extend(rows.deadlines);
            reply.deadlines.resize(reply.counts.len() + rows.counts.len(), None);
        }
        let offset = reply.keys.bytes.len() as u32;
        reply.keys.bytes.extend(rows.keys.bytes);
        reply.keys.ends.extend(rows.keys.ends.iter().map(|end| offset + end));
        reply.counts.extend(rows.counts);
    }

    /// The size of the keys that the next step merges.
    pub(crate) fn unmerged_bytes(&self) -> usize {
        self.windows.iter().map(|(_, window)| window.keys.size_bytes()).sum()
    }

    /// Whether [`PendingRows::next_step`] may send more parts.
    pub(crate) fn may_continue(&self) -> bool {
        !self.refused.is_any() && matches!(self.stage, Stage::Owner(_) | Stage::Range(_))
    }

    /// Sends the parts of the next step. Returns false if the reply is complete.
    pub(crate) fn next_step(&mut self, sender: &mut PartSender<'_>) -> bool {
        let windows = mem::take(&mut self.windows);
        match &mut self.stage {
            Stage::Owner(key) => {
                let key = mem::take(key);
                self.stage = Stage::Others;
                self.ask_others(sender, &key, &windows);
            }
            Stage::Range(selection) => match selection.advance(sender.map().shards(), &windows) {
                Progress::Ask(queries) => send(sender, self.scope, queries),
                Progress::Found(rows) => self.reply = rows,
                Progress::GaveUp => self.refused.note(ErrorCode::Unavailable),
            },
            Stage::Others | Stage::WholeRange | Stage::Prefix => {}
        }
        sender.sent() > 0
    }

    /// If a shard has found the key, asks the shards that own the other hashes. The first shard is not asked again:
    /// the count may have risen since, and then the key would precede itself.
    fn ask_others(&mut self, sender: &mut PartSender<'_>, key: &[u8], windows: &[(ShardId, RankWindow)]) {
        let found = windows.iter().find_map(|(shard, window)| Some((*shard, window, window.count?)));
        let Some((owner, window, count)) = found else { return };
        self.add_position(window);
        self.reply.keys.push(key);
        self.reply.counts.push(count);

        let map = sender.map();
        let own = map.successors_of(owner);
        let is_own = |other| match mutant!("rank-counts-a-split-owner-twice") {
            true => other == owner,
            false => own.iter().any(|own| own.shard == other),
        };
        let ties = if mutant!("rank-ignores-the-order-of-ties") { TieOrder::Ascending } else { self.ties };
        let query = |shard| (shard, RankQuery { anchor: Anchor::Pair(count, key.to_vec()), ties, after: 0 });
        let others = map.shards_of(self.scope).iter().map(|present| present.shard).filter(|shard| !is_own(*shard));
        let queries: Vec<_> = others.map(query).collect();
        send(sender, self.scope, queries);
    }

    pub(crate) fn reply(self, to: &mut Responder<'_>) {
        let rows = RowList { period: self.scope.period_start(), ..self.reply };
        if !to.context.is_framed {
            return to.send_unencoded(Unencoded::Rows(Box::new(rows)));
        }
        let reply = rows.encode();
        drop(rows);
        to.send(|encoder, out, id| encoder.call_reply(out, id, &reply));
    }
}

fn send(sender: &mut PartSender<'_>, scope: PartScope, queries: impl IntoIterator<Item = (ShardId, RankQuery)>) {
    for (part, (shard, query)) in (0..).zip(queries) {
        sender.send(part, shard, PartBody::Rank(Box::new(query)).within(scope));
    }
}
