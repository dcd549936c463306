//! Reads of counts, of the highest counts, by rank and by prefix, from the applied state of a counting shard.

use std::ops::RangeInclusive;

use crate::store::counting::CountingShard;
use crate::store::counting::expiry::omit_if_none;
use crate::store::counting::tables::key_of;
use crate::store::part::PartResult;
use dkc_counters::{Counters, IndexContext, OrderedRead, OrderedStep, Top, TrendRead, TrendStep, TrendingTop};
use dkc_types::error::ErrorCode;
use dkc_types::ids::{HashRange, Index, UnixMillis, UnixSeconds};
use dkc_types::keys::PackedKeys;
use dkc_types::namespace::PartScope;
use dkc_types::ranking::{PrefixRows, RankQuery, Ranking, TieOrder, Wanted};
use dkc_types::totals::{TopWindow, Totals};

/// The state that a read sees.
#[derive(Clone, Copy)]
pub(crate) struct ReadAt {
    /// The applied index.
    pub(crate) index: Index,
    /// The replica lag.
    pub(crate) age_micros: u64,
}

/// A read of trending keys that has begun, and the state that it shows.
pub(crate) struct TrendProgress {
    read: TrendRead,
    at: ReadAt,
    totals: Totals,
    expiring: u64,
}

/// A read of a table in the order of its counts or keys.
#[derive(Clone, Copy)]
pub(crate) enum OrderedQuery<'a> {
    Top { k: u32, ties: TieOrder },
    Rank(&'a RankQuery),
    Prefix { prefix: &'a [u8], bytes_max: u32 },
}

const NO_NAMESPACE: PartResult = PartResult::Refused { code: ErrorCode::NoNamespace };

impl CountingShard {
    /// The counts and deadlines of keys, also of due keys. Their hashes must be in the range that the shard `owns`.
    #[inline]
    pub(crate) fn get(
        &self,
        routing_seed: u64,
        owns: HashRange,
        scope: PartScope,
        keys: &PackedKeys,
        ReadAt { index, age_micros }: ReadAt,
    ) -> PartResult {
        if self.tables.list.was_dropped(scope.namespace) {
            return NO_NAMESPACE;
        }

        // Ownership is checked at the moment of reading, whatever cluster map the client used.
        let hasher = scope.hasher(routing_seed);
        let hashed: Vec<_> = keys.iter().map(|key| (hasher.hash(key), key)).collect();
        if !hashed.iter().all(|(hash, _)| owns.contains(*hash)) {
            return PartResult::Refused { code: ErrorCode::WrongShard };
        }

        // Only a table with deadlines pays for reading them. A table that does not exist yet has no keys.
        let mut counts = Vec::with_capacity(keys.len());
        let mut deadlines = Vec::new();
        match self.counters_of(scope) {
            Some(counters) if counters.deadline_count() > 0 => {
                let mut states = Vec::with_capacity(keys.len());
                counters.states(&hashed, &mut states);
                counts.extend(states.iter().map(|state| state.map(|state| state.count)));
                deadlines.extend(states.iter().map(|state| state.and_then(|state| state.deadline)));
            }
            Some(counters) => counters.counts(&hashed, &mut counts),
            None => counts.resize(keys.len(), None),
        }

        // In a shard with deadlines, `ConfirmedRead::get` sets the time.
        PartResult::Counts { index, age_micros, counts, deadlines, time: UnixMillis(0) }
    }

    /// One bounded step of a read in order. `None` if the read needs more steps; then the next call gets the same
    /// `progress`.
    pub(crate) fn read_in_order(
        &mut self,
        scope: PartScope,
        query: OrderedQuery<'_>,
        at: ReadAt,
        progress: &mut OrderedRead,
        context: IndexContext<'_>,
    ) -> Option<PartResult> {
        if self.tables.list.was_dropped(scope.namespace) {
            return Some(NO_NAMESPACE);
        }
        let Some(counters) = self.counters_of_mut(scope) else { return Some(nothing_counted(query, at)) };
        let step = match query {
            OrderedQuery::Top { k, ties: TieOrder::Ascending } => {
                let step = counters.top_step(k as usize).map_or(OrderedStep::Unfinished, OrderedStep::Answered);
                step.map(|top| highest(top, Some(counters), at))
            }
            OrderedQuery::Top { k, ties: TieOrder::Descending } => {
                counters.top_descending_step(k as usize, progress, context).map(|top| highest(top, Some(counters), at))
            }
            OrderedQuery::Rank(query) => {
                counters.rank_step(query, progress, context).map(|window| PartResult::Ranked(Box::new(window)))
            }
            OrderedQuery::Prefix { prefix, bytes_max } => {
                counters.prefix_step(prefix, bytes_max as usize, progress, context).map(matches)
            }
        };
        self.tables.account(key_of(scope));
        match step {
            OrderedStep::Answered(answer) => Some(answer),
            OrderedStep::Unfinished => None,
            OrderedStep::Unsettled => Some(PartResult::Refused { code: ErrorCode::Overloaded }),
        }
    }

    /// Like [`CountingShard::read_in_order`], for one of many queries.
    pub(crate) fn read_ranking(
        &mut self,
        scope: PartScope,
        (ties, wanted): (TieOrder, &Wanted),
        progress: &mut OrderedRead,
        context: IndexContext<'_>,
    ) -> Result<OrderedStep<Ranking>, ErrorCode> {
        if self.tables.list.was_dropped(scope.namespace) {
            return Err(ErrorCode::NoNamespace);
        }
        let Some(counters) = self.counters_of_mut(scope) else {
            return Ok(OrderedStep::Answered(match scope.is_one_shard {
                true => Counters::whole_ranking_of_nothing(ties, wanted),
                false => Ranking::of_nothing(wanted),
            }));
        };
        let step = match scope.is_one_shard {
            true => counters.whole_ranking_step(ties, wanted, progress, context),
            false => counters.ranking_step(ties, wanted, progress, context),
        };
        self.tables.account(key_of(scope));
        Ok(step)
    }

    /// One bounded step of a read of the trending keys of a window that ends now. `None` if the read needs more steps;
    /// then the next call gets the same `progress`.
    pub(crate) fn top_recent(
        &mut self,
        scope: PartScope,
        k: u32,
        window: RangeInclusive<UnixSeconds>,
        at: ReadAt,
        progress: &mut Option<TrendProgress>,
    ) -> Option<PartResult> {
        if self.tables.list.was_dropped(scope.namespace) {
            return Some(NO_NAMESPACE);
        }
        let Some(counters) = self.counters_of_mut(scope) else {
            let top = TrendingTop { since: *window.start(), ..TrendingTop::default() };
            return Some(trends(top, k, at, Totals::default(), 0));
        };

        let begun = progress.take().or_else(|| {
            let read = counters.begin_trend_read(k as usize, &window)?;
            let (totals, expiring) = counters.visible_totals();
            Some(TrendProgress { read, at, totals, expiring })
        });
        let answer = begun.and_then(|begun| match counters.continue_trend_read(&begun.read) {
            TrendStep::Answered(top) => Some(trends(top, k, begun.at, begun.totals, begun.expiring)),
            TrendStep::Unfinished => {
                *progress = Some(begun);
                None
            }
            TrendStep::Lost => None,
        });
        self.tables.account(key_of(scope));
        answer
    }
}

/// The reply to a read of `k` trending keys.
fn trends(top: TrendingTop, k: u32, ReadAt { index, age_micros }: ReadAt, totals: Totals, expiring: u64) -> PartResult {
    let TrendingTop { keys, rises, errors, unlisted_max, since, total } = top;
    PartResult::Top {
        index,
        age_micros,
        exhausted: rises.len() < k as usize,
        keys,
        counts: rises,
        totals: Totals { sum: total, ..totals },
        highest_due: None,
        window: Some(Box::new(TopWindow { since, errors, unlisted_max })),
        expiring,
    }
}

/// The reply to a read of the highest counts of a table, which may not exist yet.
fn highest(top: Top, counters: Option<&Counters>, ReadAt { index, age_micros }: ReadAt) -> PartResult {
    let Top { keys, counts, exhausted } = top;
    let (totals, expiring) = counters.map(Counters::visible_totals).unwrap_or_default();
    PartResult::Top { index, age_micros, keys, counts, exhausted, totals, highest_due: None, window: None, expiring }
}

fn matches(rows: Option<PrefixRows>) -> PartResult {
    PartResult::Matches(rows.map(|mut rows| {
        omit_if_none(&mut rows.deadlines);
        Box::new(rows)
    }))
}

/// The reply where nothing was counted yet.
fn nothing_counted(query: OrderedQuery<'_>, at: ReadAt) -> PartResult {
    match query {
        OrderedQuery::Top { .. } => highest(Top { exhausted: true, ..Top::default() }, None, at),
        OrderedQuery::Rank(_) => PartResult::Ranked(Box::default()),
        OrderedQuery::Prefix { .. } => matches(Some(PrefixRows::default())),
    }
}
