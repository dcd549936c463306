//! The number of keys whose counts are within bounds.

use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use super::{Report, ShardStarts, into_ranking, read_rankings, refused};
use crate::core::{Answer, AnyOp};
use crate::{ClientError, Scope, unexpected_reply};
use dkc_types::error::ErrorCode;
use dkc_types::ranking::{Place, Positions, Wanted};

/// Counts keys in one request.
#[derive(Debug)]
pub struct KeyCountReport {
    scope: Scope,
    /// The keys are above the first count, and not above the second. `None` where the range is open.
    limits: [Option<i64>; 2],
}

impl KeyCountReport {
    /// Fails if the range has no count.
    pub fn new(scope: Scope, counts: impl RangeBounds<i64>) -> Result<KeyCountReport, ClientError> {
        let inclusive = |bound: Bound<&i64>, inwards, open| match bound {
            Bound::Included(count) => Some(*count),
            Bound::Excluded(count) => count.checked_add(inwards),
            Bound::Unbounded => Some(open),
        };
        match inclusive(counts.start_bound(), 1, i64::MIN).zip(inclusive(counts.end_bound(), -1, i64::MAX)) {
            Some((minimum, maximum)) if minimum <= maximum => {
                Ok(KeyCountReport { scope, limits: [minimum.checked_sub(1), (maximum < i64::MAX).then_some(maximum)] })
            }
            _ => Err(refused(ErrorCode::Malformed, "the range of counts is empty: its minimum is above its maximum")),
        }
    }
}

impl Report for KeyCountReport {
    type Output = u64;

    fn request(&self) -> (Scope, AnyOp) {
        let places = self.limits.into_iter().flatten().map(Place::Count).collect();
        let query = Wanted::Positions(Arc::new(Positions { places, ..Positions::default() }));
        (self.scope, read_rankings(vec![(self.scope, query)]))
    }

    fn step(&mut self, result: Result<Answer, ClientError>, _: &ShardStarts) -> Result<Option<u64>, ClientError> {
        let found = into_ranking(result?)?;
        let mut positions = found.positions.iter().copied();
        let mut above = |limit: Option<i64>, open| limit.map_or(Some(open), |_| positions.next());
        let (reaching, beyond) = (above(self.limits[0], found.total), above(self.limits[1], 0));
        reaching.zip(beyond).and_then(|(all, beyond)| all.checked_sub(beyond)).map(Some).ok_or_else(unexpected_reply)
    }
}
