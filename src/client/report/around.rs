//! A key's position in the ranking, and the rows on either side of it.

use std::sync::Arc;

use super::{Rank, Report, ShardStarts, into_ranking, read_rankings, refused};
use crate::core::{Answer, AnyOp};
use crate::{ClientError, Scope, pack, unexpected_reply};
use dkc_types::error::ErrorCode;
use dkc_types::ids::UnixSeconds;
use dkc_types::limits::AROUND_ROWS_MAX;
use dkc_types::ranking::{Around, Wanted};
use dkc_types::update::Bounds;

/// Consecutive rows around a key, in the order of a TopK.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RowsAround {
    /// The key's own position and count.
    pub rank: Rank,
    /// The position of the first row. 1 is the highest count.
    pub first_position: u64,
    /// Each key with its count, highest first. The key itself is among them exactly once, at its position.
    pub rows: Vec<(Vec<u8>, i64)>,
    /// How many keys there are in all.
    pub total: u64,
    /// When the period begins, if the namespace has periods.
    pub period: Option<UnixSeconds>,
}

/// Reads [`RowsAround`]; `None` if the key does not exist.
#[derive(Debug)]
pub struct AroundReport {
    scope: Scope,
    query: Arc<Around>,
}

impl AroundReport {
    /// For up to `rows` rows on each side. Fails if an argument breaks a limit.
    pub fn new(scope: Scope, key: &[u8], rows: u32) -> Result<AroundReport, ClientError> {
        if rows as usize > AROUND_ROWS_MAX {
            let text = format!("at most {AROUND_ROWS_MAX} rows can be read on either side of a key, not {rows}");
            return Err(refused(ErrorCode::TooLarge, text));
        }
        let query = Around { key: pack(&[key])?.bytes, count: None, before: rows, after: rows, counts: Bounds::NONE };
        Ok(AroundReport { scope, query: Arc::new(query) })
    }
}

impl Report for AroundReport {
    type Output = Option<RowsAround>;

    fn request(&self) -> (Scope, AnyOp) {
        (self.scope, read_rankings(vec![(self.scope, Wanted::Around(Arc::clone(&self.query)))]))
    }

    fn step(
        &mut self,
        result: Result<Answer, ClientError>,
        _: &ShardStarts,
    ) -> Result<Option<Self::Output>, ClientError> {
        let found = into_ranking(result?)?;
        let Some(preceding) = found.positions.first() else { return Ok(Some(None)) };
        let above = found.keys.iter().position(|key| key == self.query.key).ok_or_else(unexpected_reply)?;
        Ok(Some(Some(RowsAround {
            rank: Rank { position: preceding + 1, count: found.counts[above] },
            first_position: preceding.saturating_sub(above as u64) + 1,
            rows: found.rows().map(|(key, count)| (key.to_vec(), count)).collect(),
            total: found.total,
            period: found.period,
        })))
    }
}
