//! A key's position among the highest counts. Shards keep no order of the other keys.

use super::{Depth, Report, ShardStarts, get, refused};
use crate::client::core::{Answer, AnyOp};
use crate::client::{ClientError, Scope, pack};
use crate::types::error::ErrorCode;
use crate::types::keys::PackedKeys;
use crate::types::limits::TOP_KEYS_MAX;

/// The third TopK then has all keys that can be read.
const FIRST_DEPTH: u32 = 160;

/// A key's row in a TopK.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rank {
    /// 1 for the highest count. Equal counts are sorted by key.
    pub position: u32,
    /// The count that has this position.
    pub count: i64,
}

/// Finds a [`Rank`]; `None` if the key does not exist.
#[derive(Debug)]
pub struct RankReport {
    scope: Scope,
    key: PackedKeys,
    /// `None` until the key is known to exist.
    depth: Option<Depth>,
}

impl RankReport {
    /// Fails if the key breaks a limit.
    pub fn new(scope: Scope, key: &[u8]) -> Result<RankReport, ClientError> {
        Ok(RankReport { scope, key: pack(&[key])?, depth: None })
    }
}

impl Report for RankReport {
    type Output = Option<Rank>;

    fn request(&self) -> (Scope, AnyOp) {
        // A single reply gives the result, so the period need not be fixed.
        (self.scope, self.depth.map_or_else(|| get(&self.key), Depth::request).into())
    }

    fn step(
        &mut self,
        result: Result<Answer, ClientError>,
        _: &ShardStarts,
    ) -> Result<Option<Self::Output>, ClientError> {
        let Some(depth) = self.depth else {
            self.depth = Some(Depth::new(FIRST_DEPTH));
            let is_missing = result?.into_counts()?.to_vec() == [None];
            return Ok(is_missing.then_some(None));
        };

        let top = result?.into_top()?;
        let row = (1..).zip(top.keys.iter().zip(&top.counts)).find(|(_, (key, _))| *key == self.key.key(0));
        if row.is_some() || depth.covers(&top) {
            return Ok(Some(row.map(|(position, (_, &count))| Rank { position, count })));
        }

        let beyond = || format!("the key is not among the {TOP_KEYS_MAX} highest counts, and only these have a rank");
        self.depth = Some(depth.deeper().ok_or_else(|| refused(ErrorCode::TooLarge, beyond()))?);
        Ok(None)
    }
}
