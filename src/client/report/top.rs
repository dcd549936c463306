//! The keys with the highest sums over several periods, by the threshold algorithm (Fagin, Lotem and Naor, "Optimal
//! Aggregation Algorithms for Middleware").
//!
//! A *round* reads the TopK of each period. Their keys are the *candidates*. It then reads all candidates in each
//! period whose TopK was truncated, as series, and adds. The last rows of the truncated lists limit the sum of any
//! other key: that is the *threshold*. If the k-th candidate reaches it, the result is exact. Otherwise the next round
//! reads longer lists.
//!
//! The lists of many periods share a request. That needs their starts, which a series reports first.
//!
//! Evenly spread counts never reach the threshold. So once another round is impossible or would cost more, the report
//! lists all periods, and adds. If these sums do not fit into memory, the remaining rounds may still prove a result.

use super::periods::PeriodWalk;
use super::sums::{Row, SUM_BYTES, SUMS_BYTES_MAX, Sums, SumsReport};
use super::{Report, SeriesReport, ShardStarts, into_rankings, read_rankings, refused};
use crate::batch::check_key;
use crate::core::{Answer, AnyOp, Op};
use crate::{ClientError, Scope, check_top_k};
use dkc_types::consistency::ReadConsistency;
use dkc_types::error::ErrorCode;
use dkc_types::ids::UnixSeconds;
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{BATCH_KEYS_MAX, TOP_KEYS_MAX};
use dkc_types::ranking::{Ranking, Wanted};
use dkc_wire::calls::rankings::QueryCost;
use dkc_wire::client::{GetReply, TopKReply};
use std::cmp::Reverse;
use std::iter;

/// The first round reads this many times `k + 1` keys of each period. That proves the result unless the counts are
/// both flat and erratic.
const FIRST_DEPTH_FACTOR: u32 = 2;
/// If the lists were too short, the next round reads this many times as many keys.
const DEPTH_FACTOR: u32 = 8;
/// With fewer periods, a request for their starts would cost as much as it saves.
const LISTED_PERIODS_MIN: u32 = 3;
/// A request takes about as long as this many rows.
const REQUEST_ROWS: u64 = 256;
/// The counts that a round may read: candidates times truncated periods.
const ROUND_COUNTS_MAX: usize = 32 << 20;

/// The keys with the highest sums over consecutive periods.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopOfPeriods {
    /// Each key with its sum, highest first. Equal sums are sorted by key.
    pub rows: Vec<(Vec<u8>, i64)>,
    /// When the oldest period begins.
    pub since: UnixSeconds,
}

/// Finds a [`TopOfPeriods`].
#[derive(Debug)]
pub struct TopReport {
    k: usize,
    depth: Depth,
    walk: PeriodWalk,
    /// Runs first, and finds `starts`.
    series: Option<SeriesReport>,
    /// The starts of all periods, newest first. Empty if each period has its own request.
    starts: Vec<UnixSeconds>,
    round: Round,
    /// While it runs, `round` is empty.
    listing: Option<SumsReport>,
    has_listed: bool,
    /// Memory for the sums of a round, or of the listing.
    bytes_max: usize,
}

#[derive(Debug, Default)]
struct Round {
    /// The candidates, with their sums so far.
    sums: Sums,
    /// The periods that have keys, newest first, with the number of these.
    sizes: Vec<(UnixSeconds, u64)>,
    truncated: Vec<Truncated>,
    /// The candidates, divided into requests. Each is sent for each truncated period.
    batches: Vec<PackedKeys>,
    /// The batch to send next.
    batch: usize,
    /// The truncated periods in which the candidates were not read yet, newest first, each with the number of older
    /// periods in the report.
    unread: Vec<(UnixSeconds, u32)>,
    /// How many earlier periods a request may read besides its own.
    earlier_max: u32,
}

/// The `k` of a TopK that is repeated with more keys until it has enough.
#[derive(Clone, Copy, Debug)]
struct Depth(u32);

impl Depth {
    fn new(keys: u32) -> Depth {
        Depth(keys.min(TOP_KEYS_MAX as u32))
    }

    fn request(self) -> Op {
        Op::TopK { k: self.0, reading: ReadConsistency::Linearizable }
    }

    /// Whether the reply has all keys of its table.
    fn covers(self, top: &Ranking) -> bool {
        top.keys.len() < self.0 as usize || top.total == u64::from(self.0)
    }

    /// `None` at the limit.
    fn deeper(self) -> Option<Depth> {
        (self.0 < TOP_KEYS_MAX as u32).then(|| Depth::new(self.0 * DEPTH_FACTOR))
    }
}

/// A period that has more keys than its TopK.
#[derive(Debug)]
struct Truncated {
    last_key: Vec<u8>,
    last_count: i64,
}

impl Round {
    fn add_list(
        &mut self,
        (start, older): (UnixSeconds, u32),
        top: &Ranking,
        is_complete: bool,
        bytes_max: usize,
    ) -> Result<(), ClientError> {
        // The counts of a truncated period are read later, for all candidates.
        if !self.sums.add(top.rows().map(|(key, count)| (key, if is_complete { count } else { 0 })), bytes_max) {
            return Err(too_many_candidates());
        }

        let Some((key, last_count)) = top.rows().last() else { return Ok(()) };
        if is_complete {
            self.sizes.push((start, top.keys.len() as u64));
        } else {
            self.sizes.push((start, top.total));
            self.truncated.push(Truncated { last_key: key.to_vec(), last_count });
            self.unread.push((start, older));
        }
        Ok(())
    }

    /// How many counts it reads after the lists.
    fn counts(&self) -> usize {
        self.sums.keys().len() * self.truncated.len()
    }

    /// Whether to list all periods probably costs less than the next round.
    fn is_listing_cheaper(&self, shards: usize) -> bool {
        let rows = self.sizes.iter().map(|(_, keys)| keys.saturating_add(shards as u64 * REQUEST_ROWS));
        rows.fold(0, u64::saturating_add) <= self.counts() as u64 * u64::from(DEPTH_FACTOR)
    }

    fn make_batches(&mut self) {
        let mut batch = PackedKeys::default();
        for key in self.sums.keys() {
            if check_key(&batch, key).is_err() {
                self.batches.push(std::mem::take(&mut batch));
            }
            batch.push(key);
        }
        if self.batches.is_empty() {
            self.earlier_max = (BATCH_KEYS_MAX / batch.len().max(1) - 1) as u32;
        }
        self.batches.push(batch);
    }

    /// The period to read next, and how many before it. The oldest periods come first, because they expire first.
    fn next_read(&self) -> Option<(UnixSeconds, u32)> {
        let (_, oldest) = *self.unread.last().filter(|_| !self.batches.is_empty())?;
        let (start, newest) = self.unread[self.unread.partition_point(|(_, older)| older - oldest > self.earlier_max)];
        Some((start, newest - oldest))
    }

    /// Takes the reply to [`Round::next_read`].
    fn add_counts(&mut self, reply: &GetReply) {
        let Some((start, earlier)) = self.next_read() else { return };
        let keys = &self.batches[self.batch];
        let mut read = Vec::new();
        for (start, counts) in iter::once((start, &reply.counts[..])).chain(reply.earlier().take(earlier as usize)) {
            // The periods in between that have complete lists are in the sums already.
            if self.unread.binary_search_by(|(other, _)| start.cmp(other)).is_ok() {
                // Batches have only candidates, so this takes no memory.
                self.sums.add(keys.iter().zip(counts.iter().copied()), usize::MAX);
                read.push(start);
            }
        }

        self.batch = (self.batch + 1) % self.batches.len();
        if self.batch == 0 {
            self.unread.retain(|(start, _)| read.binary_search_by(|other| start.cmp(other)).is_err());
        }
    }

    /// A row that comes before every key that is no candidate. `None` if all keys are candidates.
    ///
    /// In each truncated period, such a key is missing or comes after the last row. At best it has all positive last
    /// counts; then it sorts after all their keys. Without any, it is at best in a single period.
    fn threshold(&self) -> Option<Row<'_>> {
        let last_rows = self.truncated.iter().map(|period| (Reverse(i128::from(period.last_count)), &*period.last_key));
        let positive = last_rows.clone().filter(|(count, _)| count.0 > 0);
        positive.reduce(|(sum, key), (count, other)| (Reverse(sum.0 + count.0), key.max(other))).or(last_rows.min())
    }

    /// The first `k` candidates, unless another key may belong among them.
    fn proven(&self, k: usize) -> Option<Vec<Row<'_>>> {
        let rows = self.sums.highest(k);
        let is_exact = self.threshold().is_none_or(|threshold| rows.get(k - 1).is_some_and(|last| *last <= threshold));
        is_exact.then_some(rows)
    }
}

impl TopReport {
    /// The last period is that of `scope`. Fails if an argument breaks a limit.
    pub fn new(scope: Scope, k: u32, periods: u32) -> Result<TopReport, ClientError> {
        check_top_k(k)?;
        let depth = Depth::new((k + 1) * FIRST_DEPTH_FACTOR);
        let walk = PeriodWalk::new(scope, periods)?;
        Ok(TopReport {
            k: k as usize,
            depth,
            walk,
            series: (periods >= LISTED_PERIODS_MIN).then(|| SeriesReport::new(scope, b"?", periods)).transpose()?,
            starts: Vec::new(),
            round: Round::default(),
            listing: None,
            has_listed: false,
            bytes_max: SUMS_BYTES_MAX,
        })
    }

    /// The same report with another memory limit.
    #[cfg(test)]
    pub(super) fn with_bytes_max(self, bytes_max: usize) -> TopReport {
        TopReport { bytes_max, ..self }
    }

    /// Reads the lists of as many further periods as a request can have.
    fn next_lists(&self) -> AnyOp {
        let wanted = Wanted::Range { start: 0, rows: self.depth.0 };
        let mut cost = QueryCost::default();
        let fits = |_: &&UnixSeconds| {
            cost = cost.plus(QueryCost::of(&wanted));
            cost.fits()
        };
        let unread = &self.starts[self.starts.len() - self.walk.remaining() as usize..];
        read_rankings(unread.iter().take_while(fits).map(|start| (self.walk.at(*start), wanted.clone())).collect())
    }

    /// Takes the list of one period, or those of [`TopReport::next_lists`].
    fn take_lists(&mut self, result: Result<Answer, ClientError>) -> Result<(), ClientError> {
        let lists = match result {
            Err(error) => vec![Err(error)],
            Ok(answer) if self.starts.is_empty() => {
                let TopKReply { keys, counts, totals, period, .. } = answer.into_top()?;
                vec![Ok(Ranking { total: totals.keys, keys, counts, period, ..Ranking::default() })]
            }
            Ok(answer) => into_rankings(answer)?.take(self.walk.remaining() as usize).collect(),
        };
        for list in lists {
            let list = list.map_err(|error| self.walk.explain(error))?;
            let period = (self.walk.advance(list.period)?, self.walk.remaining());
            self.round.add_list(period, &list, self.depth.covers(&list), self.bytes_max)?;
        }
        Ok(())
    }

    /// Returns the result, or begins the listing or the next round.
    fn end_round(&mut self, shards: &ShardStarts) -> Result<Option<TopOfPeriods>, ClientError> {
        let round = std::mem::take(&mut self.round);
        if let Some(rows) = round.proven(self.k) {
            return self.output(rows);
        }

        let should_list = self.depth.deeper().is_none() || round.is_listing_cheaper(shards.len());
        if should_list && self.begin_listing(&round) { Ok(None) } else { self.begin_round() }
    }

    fn begin_round(&mut self) -> Result<Option<TopOfPeriods>, ClientError> {
        self.depth = self.depth.deeper().ok_or_else(too_many_candidates)?;
        self.walk.rewind();
        Ok(None)
    }

    /// Begins to list the periods of a round, unless their sums are known not to fit. Returns whether it did.
    fn begin_listing(&mut self, round: &Round) -> bool {
        let keys_max = (self.bytes_max / SUM_BYTES) as u64;
        if !self.has_listed && round.sizes.iter().all(|(_, keys)| *keys <= keys_max) {
            let periods = round.sizes.iter().map(|(start, _)| self.walk.at(*start)).collect();
            self.listing = SumsReport::new(periods, self.bytes_max);
            self.has_listed = true;
        }
        self.listing.is_some()
    }

    fn output(&self, rows: Vec<Row<'_>>) -> Result<Option<TopOfPeriods>, ClientError> {
        let rows: Option<_> = rows.into_iter().map(|(sum, key)| Some((key.to_vec(), sum.0.try_into().ok()?))).collect();
        let rows =
            rows.ok_or_else(|| refused(ErrorCode::Overflow, "a sum does not fit into 64 bits; ask for fewer periods"))?;
        Ok(Some(TopOfPeriods { rows, since: self.walk.oldest().unwrap_or_default() }))
    }
}

impl Report for TopReport {
    type Output = TopOfPeriods;

    fn request(&self) -> (Scope, AnyOp) {
        if let Some(listing) = &self.listing {
            return listing.request();
        }
        if let Some(series) = &self.series {
            return series.request();
        }
        match self.round.next_read() {
            Some((start, earlier)) => {
                (self.walk.at(start), Op::Series { keys: self.round.batches[self.round.batch].clone(), earlier }.into())
            }
            None if self.starts.is_empty() => (self.walk.scope(), self.depth.request().into()),
            None => (self.walk.scope(), self.next_lists()),
        }
    }

    fn step(
        &mut self,
        result: Result<Answer, ClientError>,
        shards: &ShardStarts,
    ) -> Result<Option<Self::Output>, ClientError> {
        if let Some(listing) = &mut self.listing {
            let Some(sums) = listing.step(result, shards)? else { return Ok(None) };
            self.listing = None;
            return match sums {
                Some(sums) => self.output(sums.highest(self.k)),
                None => self.begin_round(),
            };
        }

        if let Some(series) = &mut self.series {
            if let Some(series) = series.step(result, shards)? {
                self.starts = series.periods.iter().rev().map(|period| period.start).collect();
                self.walk = PeriodWalk::new(self.walk.at(self.starts[0]), self.starts.len() as u32)?;
                self.series = None;
            }
            return Ok(None);
        }

        if self.walk.is_done() {
            self.round.add_counts(&result?.into_counts()?);
        } else {
            self.take_lists(result)?;
            if !self.walk.is_done() {
                return Ok(None);
            }
            if self.round.counts() > ROUND_COUNTS_MAX {
                let round = std::mem::take(&mut self.round);
                return if self.begin_listing(&round) { Ok(None) } else { Err(too_many_candidates()) };
            }
            self.round.make_batches();
        }
        if self.round.next_read().is_some() { Ok(None) } else { self.end_round(shards) }
    }
}

fn too_many_candidates() -> ClientError {
    let text = "too many keys could be in the top of these periods; ask for fewer keys or periods, or list each \
        period and add";
    refused(ErrorCode::TooLarge, text)
}
