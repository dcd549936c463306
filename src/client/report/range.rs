//! Consecutive rows of the ranking. Near the top they are cut from a TopK.

use super::{Report, ShardStarts, read_rows};
use crate::core::{Answer, AnyOp, Op};
use crate::{ClientError, Scope, check_top_k};
use dkc_types::consistency::ReadConsistency;
use dkc_types::ids::UnixSeconds;
use dkc_wire::calls::rows::{ReadRows, WantedRows, top_for_range};

/// Consecutive rows, in the order of a TopK.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rows {
    /// Each key with its count, highest first. Equal counts are sorted by key.
    pub rows: Vec<(Vec<u8>, i64)>,
    /// How many keys there are in all.
    pub total: u64,
    /// When the period begins, if the namespace has periods.
    pub period: Option<UnixSeconds>,
}

/// Reads [`Rows`].
#[derive(Debug)]
pub struct RangeReport {
    scope: Scope,
    offset: u64,
    rows: u32,
    /// The `k` of the TopK that has the rows, if one is read.
    top: Option<u32>,
}

impl RangeReport {
    /// For up to `rows` rows, after the first `offset`. Fails if `rows` breaks the limits of a TopK.
    pub fn new(scope: Scope, offset: u64, rows: u32) -> Result<RangeReport, ClientError> {
        check_top_k(rows)?;
        Ok(RangeReport { scope, offset, rows, top: top_for_range(offset, rows) })
    }
}

impl Report for RangeReport {
    type Output = Rows;

    fn request(&self) -> (Scope, AnyOp) {
        let range = WantedRows::Range { start: self.offset.try_into().unwrap_or(i64::MAX), rows: self.rows };
        (
            self.scope,
            self.top.map_or_else(
                || read_rows(self.scope, range),
                |k| Op::TopK { k, reading: ReadConsistency::Linearizable }.into(),
            ),
        )
    }

    fn step(&mut self, result: Result<Answer, ClientError>, _: &ShardStarts) -> Result<Option<Rows>, ClientError> {
        let owned = |(key, count): (&[u8], i64)| (key.to_vec(), count);
        if self.top.is_none() {
            let list = result?.into_reply::<ReadRows>()?;
            return Ok(Some(Rows { rows: list.rows().map(owned).collect(), total: list.total, period: list.period }));
        }
        let top = result?.into_top()?;
        let rows = top.keys.iter().zip(top.counts.iter().copied()).skip(self.offset as usize).map(owned).collect();
        Ok(Some(Rows { rows, total: top.totals.keys, period: top.period }))
    }
}
