//! The sum of each key over several periods, in limited memory.

use super::{PageReport, Report, ShardStarts};
use crate::core::{Answer, AnyOp};
use crate::{ClientError, Scope};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

/// Memory for the sums of a report.
pub(super) const SUMS_BYTES_MAX: usize = 64 << 20;
/// Estimated memory of a sum beside its key.
pub(super) const SUM_BYTES: usize = 80;

/// A sum and a key, in the order of a top.
pub(super) type Row<'a> = (Reverse<i128>, &'a [u8]);

#[derive(Debug, Default)]
pub(super) struct Sums {
    by_key: BTreeMap<Vec<u8>, i128>,
    bytes: usize,
}

impl Sums {
    /// Adds counts. Stops and returns false when a new key does not fit into `bytes_max`.
    pub(super) fn add<'a>(&mut self, rows: impl Iterator<Item = (&'a [u8], i64)>, bytes_max: usize) -> bool {
        for (key, count) in rows {
            if let Some(sum) = self.by_key.get_mut(key) {
                *sum += i128::from(count);
                continue;
            }
            self.bytes += key.len() + SUM_BYTES;
            if self.bytes > bytes_max {
                return false;
            }
            self.by_key.insert(key.to_vec(), count.into());
        }
        true
    }

    pub(super) fn keys(&self) -> impl ExactSizeIterator<Item = &Vec<u8>> {
        self.by_key.keys()
    }

    /// The first `k` rows.
    pub(super) fn highest(&self, k: usize) -> Vec<Row<'_>> {
        let mut rows = BinaryHeap::new();
        for (key, sum) in &self.by_key {
            rows.push((Reverse(*sum), key.as_slice()));
            if rows.len() > k {
                rows.pop();
            }
        }
        rows.into_sorted_vec()
    }
}

/// Lists periods, and adds. The output is `None` if the sums do not fit.
///
/// It adds only whole pages, so a lost scan that starts again adds no row twice.
#[derive(Debug)]
pub(super) struct SumsReport {
    page: PageReport,
    /// The periods after that of `page`. The last is read first.
    unread: Vec<Scope>,
    sums: Sums,
    bytes_max: usize,
}

impl SumsReport {
    /// Reads the periods from the last to the first. `None` if there are none.
    pub(super) fn new(mut periods: Vec<Scope>, bytes_max: usize) -> Option<SumsReport> {
        let page = PageReport::new(periods.pop()?, b"", None).expect("an empty prefix is valid");
        Some(SumsReport { page, unread: periods, sums: Sums::default(), bytes_max })
    }
}

impl Report for SumsReport {
    type Output = Option<Sums>;

    fn request(&self) -> (Scope, AnyOp) {
        self.page.request()
    }

    fn step(
        &mut self,
        result: Result<Answer, ClientError>,
        shards: &ShardStarts,
    ) -> Result<Option<Self::Output>, ClientError> {
        let Some(page) = self.page.step(result, shards)? else { return Ok(None) };
        if !self.sums.add(page.keys.iter().zip(page.counts), self.bytes_max) {
            return Ok(Some(None));
        }

        // A cursor names its own period.
        let scope = if page.next.is_some() { Some(Scope::default()) } else { self.unread.pop() };
        let Some(scope) = scope else { return Ok(Some(Some(std::mem::take(&mut self.sums)))) };
        self.page = PageReport::new(scope, b"", page.next)?;
        Ok(None)
    }
}
