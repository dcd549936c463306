//! `ReadRankings`: many queries advance together, with one part for each shard and step.
//!
//! **Order.** No query may show an older state of its table than an earlier query. A shard answers the queries of a part
//! in order, so two that end in the same step are safe. If the earlier one needs another step, what the later one has
//! read is discarded, and read again. Where that is known in advance, the later one waits.
//!
//! **Memory.** A step has a limited number of rows, over all shards. The queries that do not fit wait for the next one.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;

use super::search::{Search, Settings};
use super::step::{Asks, Progress};
use crate::gateway::connections::Responder;
use crate::gateway::output::Unencoded;
use crate::gateway::requests::refusals::Refusals;
use crate::gateway::routing::PartSender;
use crate::gateway::view::GatewayView;
use crate::store::part::{PartBody, PartResult, ShardQueries};
use dkc_cluster::ShardMap;
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::ids::ShardId;
use dkc_types::limits::{KEY_BYTES_MAX, RANK_ROWS_MAX};
use dkc_types::namespace::PartScope;
use dkc_types::ranking::{Ranking, Wanted};
use dkc_wire::calls::Payload;
use dkc_wire::calls::rankings::{RankingList, ReadRankings};

/// The most that the parts of a step and their replies may take, unless they have a single query. So a part also has at
/// most [`RANK_ROWS_MAX`] rows.
const STEP_BYTES_MAX: usize = RANK_ROWS_MAX * KEY_BYTES_MAX;

/// A [`ReadRankings`] that has no reply yet.
pub(crate) struct PendingRankings {
    settings: Settings,
    /// The queries without an answer, in their order.
    running: Vec<Running>,
    /// One for each query. Those that are running have a placeholder.
    answers: Vec<Result<Ranking, ErrorCode>>,
    /// For each part of the current step, the positions of its queries in `running`.
    asked: BTreeMap<ShardId, Vec<usize>>,
    replies: Vec<(ShardId, RankingList)>,
    pub(crate) refused: Refusals,
}

struct Running {
    /// Its position in the request.
    number: usize,
    scope: PartScope,
    search: Search,
    /// The reads that it needs next.
    asks: Asks,
    /// The replies to them. `None` if the current step does not have them.
    replies: Option<Result<Vec<(ShardId, Ranking)>, ErrorCode>>,
}

impl PendingRankings {
    /// Sends no part if no query has a table.
    pub(crate) fn start(sender: &mut PartSender<'_>, view: &GatewayView, call: ReadRankings) -> PendingRankings {
        let settings = Settings { ties: call.ties, margin: view.config.top_margin };
        let time = view.unix_time(sender.now);
        let (mut running, mut answers) = (Vec::with_capacity(call.queries.len()), Vec::new());
        for (number, (scope, wanted)) in call.queries.into_iter().enumerate() {
            let scope = view.namespaces.part_scope(scope, false, || time);
            answers.push(Err(scope.err().unwrap_or(ErrorCode::Unavailable)));
            if let Ok(scope) = scope {
                let (search, asks) = Search::begin(sender.map(), settings, scope, wanted);
                running.push(Running { number, scope, search, asks, replies: None });
            }
        }
        let (asked, replies, refused) = Default::default();
        let mut pending = PendingRankings { settings, running, answers, asked, replies, refused };
        pending.send(sender);
        pending
    }

    fn send(&mut self, sender: &mut PartSender<'_>) {
        let mut parts = BTreeMap::<ShardId, (Vec<usize>, Vec<(PartScope, Wanted)>)>::new();
        let mut unfinished_tables = BTreeSet::new();
        let mut bytes = 0;
        for (position, query) in self.running.iter_mut().enumerate() {
            let table = query.scope.table_key();
            if query.search.shows_step() && unfinished_tables.contains(&table) {
                continue;
            }
            bytes += query.asks.iter().map(|(_, wanted)| wanted.bytes() + wanted.rows() * KEY_BYTES_MAX).sum::<usize>();
            if bytes > STEP_BYTES_MAX && position > 0 {
                break;
            }
            if !query.search.may_end() {
                unfinished_tables.insert(table);
            }

            // A shard may have been split since the query chose it.
            query.replies = Some(Ok(Vec::with_capacity(query.asks.len())));
            for (shard, wanted) in &query.asks {
                let successors = sender.map().successors_of(*shard).iter();
                for present in successors.filter(|present| !sender.map().excludes(present.shard, query.scope)) {
                    let (positions, queries) = parts.entry(present.shard).or_default();
                    positions.push(position);
                    queries.push((query.scope, wanted.clone()));
                }
            }
        }

        self.asked.clear();
        for (part, (shard, (positions, queries))) in (0..).zip(parts) {
            self.asked.insert(shard, positions);
            sender.send(part, shard, PartBody::Rankings(Arc::new(ShardQueries { ties: self.settings.ties, queries })));
        }
    }

    pub(crate) fn merge(&mut self, shard: ShardId, answer: PartResult) {
        match answer {
            PartResult::Rankings(list) => self.replies.push((shard, list)),
            // The one-shard namespaces of other shards can still be read.
            PartResult::Refused { code: code @ ErrorCode::Unavailable }
                if self.running.iter().any(|query| query.scope.is_one_shard)
                    && let Some(positions) = self.asked.get(&shard) =>
            {
                self.replies.push((shard, RankingList(vec![Err(code); positions.len()])));
            }
            other => self.refused.note_answer(&other),
        }
    }

    /// The size of the replies that the next step merges.
    pub(crate) fn unmerged_bytes(&self) -> usize {
        self.replies.iter().map(|(_, list)| list.bytes()).sum()
    }

    /// Sends the parts of the next step. Returns false if the reply is complete.
    pub(crate) fn next_step(&mut self, sender: &mut PartSender<'_>) -> bool {
        // A step may have no part: the only shard of a search has nobody to ask about its pivot.
        while sender.sent() == 0 && !self.running.is_empty() {
            if self.hand_out_replies(sender.map()).is_none() {
                self.refused.note(ErrorCode::Unknown);
                return false;
            }
            self.advance(sender.map());
            self.send(sender);
        }
        sender.sent() > 0
    }

    /// Gives each query its replies. `None` if a reply does not fit its part.
    fn hand_out_replies(&mut self, map: &ShardMap) -> Option<()> {
        for (shard, RankingList(answers)) in self.replies.drain(..) {
            // The part may have gone on to the children of the shard that was asked.
            let mut lineage = std::iter::once(shard).chain(map.founding().ancestors_of(shard));
            let positions =
                lineage.find_map(|shard| self.asked.get(&shard)).filter(|all| all.len() == answers.len())?;
            for (position, answer) in positions.iter().zip(answers) {
                match (self.running[*position].replies.as_mut()?, answer) {
                    (Ok(replies), Ok(ranking)) => replies.push((shard, ranking)),
                    (replies @ Ok(_), Err(code)) => *replies = Err(code),
                    (Err(_), _) => {}
                }
            }
        }
        Some(())
    }

    fn advance(&mut self, map: &ShardMap) {
        let mut unfinished_tables = BTreeSet::new();
        self.running.retain_mut(|query| {
            let table = query.scope.table_key();
            let is_early = query.search.shows_step() && unfinished_tables.contains(&table);
            let progress = match query.replies.take() {
                Some(Err(code)) => Some(Progress::Failed(code)),
                Some(Ok(replies)) if !is_early || mutant!("queries-overtake-a-miss") => {
                    Some(query.search.advance(map, self.settings, replies))
                }
                Some(Ok(_)) | None => None,
            };
            self.answers[query.number] = match progress {
                Some(Progress::Found(ranking)) => Ok(Ranking { period: query.scope.period_start(), ..ranking }),
                Some(Progress::Failed(code)) => Err(code),
                unfinished => {
                    if let Some(Progress::Ask(asks)) = unfinished {
                        query.asks = asks;
                    }
                    unfinished_tables.insert(table);
                    return true;
                }
            };
            false
        });
    }

    /// If all queries have failed alike, the reply is that error, which clients know how to retry.
    pub(crate) fn reply(&mut self, to: &mut Responder<'_>) {
        if let Some(&Err(code)) = self.answers.first()
            && self.answers.iter().all(|answer| answer.as_ref().err() == Some(&code))
        {
            return to.error(code, code.advice());
        }
        let list = RankingList(mem::take(&mut self.answers));
        if !to.context.is_framed {
            return to.send_unencoded(Unencoded::Rankings(list));
        }
        let reply = list.encode();
        drop(list);
        to.send(|encoder, out, id| encoder.call_reply(out, id, &reply));
    }
}
