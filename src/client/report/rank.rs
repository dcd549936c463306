//! A key's position in the ranking.

use super::{Report, ShardStarts, read_rows};
use crate::client::core::{Answer, AnyOp};
use crate::client::{ClientError, Scope, pack};
use crate::wire::calls::rows::{ReadRows, WantedRows};

/// A key's place among all keys, in the order of a TopK.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rank {
    /// 1 for the highest count. Equal counts are sorted by key.
    pub position: u64,
    /// The count that has this position.
    pub count: i64,
}

/// Finds a [`Rank`]; `None` if the key does not exist.
#[derive(Debug)]
pub struct RankReport {
    scope: Scope,
    key: Vec<u8>,
}

impl RankReport {
    /// Fails if the key breaks a limit.
    pub fn new(scope: Scope, key: &[u8]) -> Result<RankReport, ClientError> {
        Ok(RankReport { scope, key: pack(&[key])?.bytes })
    }
}

impl Report for RankReport {
    type Output = Option<Rank>;

    fn request(&self) -> (Scope, AnyOp) {
        (self.scope, read_rows(self.scope, WantedRows::Key(self.key.clone())))
    }

    fn step(
        &mut self,
        result: Result<Answer, ClientError>,
        _: &ShardStarts,
    ) -> Result<Option<Self::Output>, ClientError> {
        let row = result?.into_reply::<ReadRows>()?;
        Ok(Some(row.counts.first().map(|&count| Rank { position: row.preceding + 1, count })))
    }
}
