//! The positions of keys in the ranking.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Report, ShardStarts, into_ranking, read_rankings, read_rows, refused};
use crate::core::{Answer, AnyOp};
use crate::{ClientError, Scope, pack, unexpected_reply};
use dkc_types::error::ErrorCode;
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{POSITION_KEYS_MAX, RANKING_KEY_BYTES_MAX};
use dkc_types::ranking::{Place, Positions, TieOrder, Wanted};
use dkc_wire::calls::rows::{ReadRows, WantedRows};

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

/// Finds the [`Rank`] of each of many keys, in one period. A request has as many keys as a query may.
#[derive(Debug)]
pub struct RanksReport {
    scope: Scope,
    /// For each key of the caller, its position among the distinct keys.
    indexes: Vec<usize>,
    distinct: PackedKeys,
    /// Those of the distinct keys so far.
    ranks: Vec<Option<Rank>>,
}

impl RanksReport {
    /// Fails if there are no keys, or if they break the limits of a batch.
    pub fn new<K: AsRef<[u8]>>(scope: Scope, keys: &[K]) -> Result<RanksReport, ClientError> {
        if pack(keys)?.is_empty() {
            return Err(refused(ErrorCode::Malformed, "there are no keys to rank"));
        }
        let (mut known, mut distinct) = (BTreeMap::new(), PackedKeys::default());
        let index = |key| {
            *known.entry(key).or_insert_with(|| {
                distinct.push(key);
                distinct.len() - 1
            })
        };
        let indexes = keys.iter().map(AsRef::as_ref).map(index).collect();
        Ok(RanksReport { scope, indexes, distinct, ranks: Vec::new() })
    }

    fn next_query(&self) -> Positions {
        let mut query = Positions::default();
        for key in (self.ranks.len()..self.distinct.len()).take(POSITION_KEYS_MAX).map(|index| self.distinct.key(index))
        {
            if query.keys.bytes.len() + key.len() > RANKING_KEY_BYTES_MAX {
                break;
            }
            query.places.push(Place::Key(query.keys.len() as u32));
            query.keys.push(key);
        }
        query
    }
}

impl Report for RanksReport {
    type Output = Vec<Option<Rank>>;

    fn request(&self) -> (Scope, AnyOp) {
        (self.scope, read_rankings(vec![(self.scope, Wanted::Positions(Arc::new(self.next_query())))]))
    }

    fn step(
        &mut self,
        result: Result<Answer, ClientError>,
        _: &ShardStarts,
    ) -> Result<Option<Self::Output>, ClientError> {
        let (query, found) = (self.next_query(), into_ranking(result?)?);
        if [found.positions.len(), found.key_counts.len()] != [query.keys.len(); 2] {
            return Err(unexpected_reply());
        }

        // The positions leave out the keys of the query, so each key also follows the better ones among those.
        let existing = query.keys.iter().zip(&found.key_counts).enumerate();
        let mut rows: Vec<_> = existing.filter_map(|(nth, (key, count))| Some((((*count)?, key), nth))).collect();
        rows.sort_unstable_by(|one, other| TieOrder::Ascending.compare(one.0, other.0));
        let first = self.ranks.len();
        self.ranks.resize(first + query.keys.len(), None);
        for (position, ((count, _), nth)) in (1..).zip(rows) {
            self.ranks[first + nth] = Some(Rank { position: position + found.positions[nth], count });
        }
        self.scope.at = found.period;
        let is_done = self.ranks.len() == self.distinct.len();
        Ok(is_done.then(|| self.indexes.iter().map(|index| self.ranks[*index]).collect()))
    }
}
