//! A key's count in each of several periods.
//!
//! One request asks for all of them. If the reply has fewer, the next asks for the rest.

use super::periods::PeriodWalk;
use super::{Report, ShardStarts};
use crate::core::{Answer, AnyOp, Op};
use crate::{ClientError, Scope, pack, unexpected_reply};
use dkc_types::ids::UnixSeconds;
use dkc_types::keys::PackedKeys;

/// A key's counts in consecutive periods.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Series {
    /// The oldest period comes first.
    pub periods: Vec<PeriodCount>,
}

/// A key's count in one period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeriodCount {
    /// When the period begins.
    pub start: UnixSeconds,
    /// 0 if the period does not have the key.
    pub count: i64,
}

impl Series {
    /// The sum of all counts.
    #[must_use]
    pub fn sum(&self) -> i128 {
        self.periods.iter().map(|period| i128::from(period.count)).sum()
    }
}

/// Reads a [`Series`].
#[derive(Debug)]
pub struct SeriesReport {
    key: PackedKeys,
    walk: PeriodWalk,
    /// Newest first.
    counts: Vec<PeriodCount>,
}

impl SeriesReport {
    /// The series ends with the period of `scope`. Fails if an argument breaks a limit.
    pub fn new(scope: Scope, key: &[u8], periods: u32) -> Result<SeriesReport, ClientError> {
        Ok(SeriesReport { key: pack(&[key])?, walk: PeriodWalk::new(scope, periods)?, counts: Vec::new() })
    }
}

impl Report for SeriesReport {
    type Output = Series;

    fn request(&self) -> (Scope, AnyOp) {
        (self.walk.scope(), Op::Series { keys: self.key.clone(), earlier: self.walk.remaining() - 1 }.into())
    }

    fn step(&mut self, result: Result<Answer, ClientError>, _: &ShardStarts) -> Result<Option<Series>, ClientError> {
        let reply = result.map_err(|error| self.walk.explain(error))?.into_counts()?;
        let count = *reply.counts.first().ok_or_else(unexpected_reply)?;
        self.counts.push(PeriodCount { start: self.walk.advance(reply.period)?, count });
        self.counts.reserve(self.walk.remaining() as usize);
        for (start, counts) in reply.earlier().take(self.walk.remaining() as usize) {
            self.counts.push(PeriodCount { start: self.walk.advance(Some(start))?, count: counts[0] });
        }
        Ok(self.walk.is_done().then(|| Series { periods: self.counts.drain(..).rev().collect() }))
    }
}
