//! The keys with the highest sums over several periods, by the threshold algorithm (Fagin, Lotem and Naor, "Optimal
//! Aggregation Algorithms for Middleware").
//!
//! A *round* reads the TopK of each period. Their keys are the *candidates*. It then reads all candidates in each period
//! whose TopK was truncated, and adds. The last rows of the truncated lists limit the sum of any other key: that is the
//! *threshold*. If the k-th candidate reaches it, the result is exact. Otherwise the next round reads longer lists.

use super::periods::PeriodWalk;
use super::{Depth, Report, ShardStarts, get, refused};
use crate::client::batch::check_key;
use crate::client::core::{Answer, AnyOp};
use crate::client::{ClientError, Scope, check_top_k};
use crate::types::error::ErrorCode;
use crate::types::ids::UnixSeconds;
use crate::types::keys::PackedKeys;
use crate::wire::client::TopKReply;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The first round reads this many times `k` keys of each period.
const FIRST_DEPTH_FACTOR: u32 = 4;
/// Memory for the candidates of a round.
const CANDIDATES_BYTES_MAX: usize = 64 << 20;
/// Estimated memory of a candidate beside its key.
const CANDIDATE_BYTES: usize = 80;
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

/// A sum and a key, in the order of the result.
type Row<'a> = (Reverse<i128>, &'a [u8]);

/// Finds a [`TopOfPeriods`].
#[derive(Debug)]
pub struct TopReport {
    k: usize,
    depth: Depth,
    walk: PeriodWalk,
    round: Round,
}

#[derive(Debug, Default)]
struct Round {
    /// The candidates, with their sums so far.
    sums: BTreeMap<Vec<u8>, i128>,
    bytes: usize,
    truncated: Vec<Truncated>,
    /// The candidates, divided into requests. Each is sent for each truncated period.
    batches: Vec<PackedKeys>,
    /// How many of these requests are done.
    reads: usize,
}

/// A period that has more keys than its TopK.
#[derive(Debug)]
struct Truncated {
    start: UnixSeconds,
    last_key: Vec<u8>,
    last_count: i64,
}

impl Round {
    fn add_list(&mut self, start: UnixSeconds, top: &TopKReply, is_complete: bool) -> Result<(), ClientError> {
        let rows = || top.keys.iter().zip(top.counts.iter().copied());
        for (key, count) in rows() {
            let sum = self.sums.entry(key.to_vec()).or_insert_with(|| {
                self.bytes += key.len() + CANDIDATE_BYTES;
                0
            });
            if is_complete {
                *sum += i128::from(count);
            }
        }
        if !is_complete && let Some((key, last_count)) = rows().last() {
            self.truncated.push(Truncated { start, last_key: key.to_vec(), last_count });
        }
        let fits = self.bytes <= CANDIDATES_BYTES_MAX && self.sums.len() * self.truncated.len() <= ROUND_COUNTS_MAX;
        if fits { Ok(()) } else { Err(too_many_candidates()) }
    }

    fn make_batches(&mut self) {
        let mut batch = PackedKeys::default();
        for key in self.sums.keys() {
            if check_key(&batch, key).is_err() {
                self.batches.push(std::mem::take(&mut batch));
            }
            batch.push(key);
        }
        self.batches.push(batch);
    }

    /// The period and the candidates to read next. The oldest period comes first, because it expires first.
    fn next_read(&self) -> Option<(UnixSeconds, &PackedKeys)> {
        let period = self.truncated.iter().nth_back(self.reads.checked_div(self.batches.len())?)?;
        Some((period.start, &self.batches[self.reads % self.batches.len()]))
    }

    fn add_counts(&mut self, counts: &[i64]) {
        for (key, count) in self.batches[self.reads % self.batches.len()].iter().zip(counts) {
            *self.sums.get_mut(key).expect("batches have only candidates") += i128::from(*count);
        }
        self.reads += 1;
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
        let mut rows: Vec<Row<'_>> = self.sums.iter().map(|(key, sum)| (Reverse(*sum), key.as_slice())).collect();
        rows.sort_unstable();
        rows.truncate(k);
        let is_exact = self.threshold().is_none_or(|threshold| rows.get(k - 1).is_some_and(|last| *last <= threshold));
        is_exact.then_some(rows)
    }
}

impl TopReport {
    /// The last period is that of `scope`. Fails if an argument breaks a limit.
    pub fn new(scope: Scope, k: u32, periods: u32) -> Result<TopReport, ClientError> {
        check_top_k(k)?;
        let (depth, walk) = (Depth::new(k * FIRST_DEPTH_FACTOR), PeriodWalk::new(scope, periods)?);
        Ok(TopReport { k: k as usize, depth, walk, round: Round::default() })
    }

    /// Returns the result, or begins the next round.
    fn end_round(&mut self) -> Result<Option<TopOfPeriods>, ClientError> {
        let round = std::mem::take(&mut self.round);
        let Some(rows) = round.proven(self.k) else {
            self.depth = self.depth.deeper().ok_or_else(too_many_candidates)?;
            self.walk.rewind();
            return Ok(None);
        };
        let rows: Option<_> = rows.into_iter().map(|(sum, key)| Some((key.to_vec(), sum.0.try_into().ok()?))).collect();
        let rows =
            rows.ok_or_else(|| refused(ErrorCode::Overflow, "a sum does not fit into 64 bits; ask for fewer periods"))?;
        Ok(Some(TopOfPeriods { rows, since: self.walk.oldest().unwrap_or_default() }))
    }
}

impl Report for TopReport {
    type Output = TopOfPeriods;

    fn request(&self) -> (Scope, AnyOp) {
        match self.round.next_read() {
            Some((start, keys)) => (self.walk.at(start), get(keys).into()),
            None => (self.walk.scope(), self.depth.request().into()),
        }
    }

    fn step(
        &mut self,
        result: Result<Answer, ClientError>,
        _: &ShardStarts,
    ) -> Result<Option<Self::Output>, ClientError> {
        if self.walk.is_done() {
            self.round.add_counts(&result?.into_counts()?.counts);
        } else {
            let top = result.map_err(|error| self.walk.explain(error))?.into_top()?;
            self.round.add_list(self.walk.advance(top.period)?, &top, self.depth.covers(&top))?;
            if !self.walk.is_done() {
                return Ok(None);
            }
            self.round.make_batches();
        }
        if self.round.next_read().is_some() { Ok(None) } else { self.end_round() }
    }
}

fn too_many_candidates() -> ClientError {
    let text = "too many keys could be in the top of these periods; ask for fewer keys or periods, or list each period and add";
    refused(ErrorCode::TooLarge, text)
}
