//! Reads by rank.
//!
//! A table's keys are ranked by count, highest first, and equal counts by key. A read names a place in that order, its
//! *anchor*. The reply says how many keys precede the anchor, and has the rows that follow it. The ranks of a
//! cluster are the sums over its shards.

use std::cmp::Ordering;
use std::sync::Arc;

use crate::ids::{UnixMillis, UnixSeconds};
use crate::keys::PackedKeys;
use crate::update::Bounds;

/// The order of keys with equal counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum TieOrder {
    /// The lowest key comes first, as in TopK.
    #[default]
    Ascending,
    /// The highest key comes first, as in Redis's `ZREVRANGE`.
    Descending,
}

impl TieOrder {
    /// The order for a flag on the wire.
    #[must_use]
    pub fn of(is_descending: bool) -> TieOrder {
        if is_descending { TieOrder::Descending } else { TieOrder::Ascending }
    }

    /// Compares two pairs of a count and a key. The lesser one has the better rank.
    #[inline]
    pub fn compare<K: Ord>(self, (count, key): (i64, K), (other_count, other_key): (i64, K)) -> Ordering {
        other_count.cmp(&count).then_with(|| match self {
            TieOrder::Ascending => key.cmp(&other_key),
            TieOrder::Descending => other_key.cmp(&key),
        })
    }
}

/// A place in the ranking of a table. It lies just before the row that it names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Anchor {
    /// After this many keys, or at the end if there are fewer.
    Offset(u64),
    /// Where a key with this count is, or would be.
    Pair(i64, Vec<u8>),
    /// Where this key is. If it does not exist, the reply has no count and no rows.
    Key(Vec<u8>),
}

/// A read of one shard by rank.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RankQuery {
    /// The place to read at.
    pub anchor: Anchor,
    /// The order of equal counts.
    pub ties: TieOrder,
    /// How many rows to return from the anchor on, up to [`RANK_ROWS_MAX`](crate::limits::RANK_ROWS_MAX).
    pub after: u32,
}

/// The reply to a [`RankQuery`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RankWindow {
    /// How many keys precede the anchor.
    pub preceding: u64,
    /// How many keys the table has.
    pub total: u64,
    /// The count of the key, for [`Anchor::Key`].
    pub count: Option<i64>,
    /// The keys of consecutive rows, best first. There are fewer than requested only at the end of the table.
    pub keys: PackedKeys,
    /// Their counts.
    pub counts: Vec<i64>,
}

/// A question about the ranking of a table. Clients ask it of the cluster, and gateways of single shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// Consecutive rows.
    Range {
        /// How many rows precede the first. A negative number counts from the end: -1 is the last row.
        start: i64,
        /// How many rows.
        rows: u32,
    },
    /// How many rows precede some places, and how many there are in all.
    Positions(Arc<Positions>),
    /// The rows on either side of a place.
    Around(Arc<Around>),
}

impl Wanted {
    /// The most rows that its answer has.
    #[must_use]
    pub fn rows(&self) -> usize {
        match self {
            Wanted::Range { rows, .. } => *rows as usize,
            Wanted::Positions(_) => 0,
            Wanted::Around(around) => around.before as usize + around.after as usize,
        }
    }

    /// About how many bytes it takes in a message, and its answer besides the rows.
    #[must_use]
    pub fn bytes(&self) -> usize {
        const FIXED_BYTES: usize = 128;
        const PLACE_BYTES: usize = 32;
        FIXED_BYTES
            + match self {
                Wanted::Range { .. } => 0,
                Wanted::Positions(positions) => positions.keys.size_bytes() + positions.places.len() * PLACE_BYTES,
                Wanted::Around(around) => around.key.len(),
            }
    }
}

/// Asks for the positions of places, as if some keys did not exist.
///
/// The asker knows the counts of these keys, and adds them itself. So no key precedes itself if its count rises during
/// the read, and the asker can rank the keys as they were at any point of a series of writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Positions {
    /// The keys to leave out.
    pub keys: PackedKeys,
    /// The places.
    pub places: Vec<Place>,
}

/// A place of [`Positions`]. It names a key by its index there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// Where the empty key would be with this count: before its ties if they ascend, and after them if they descend.
    Count(i64),
    /// Where a key would be with this count.
    Row(i64, u32),
    /// Where a key is. The gateway reads its count first. The position of a missing key is 0.
    Key(u32),
}

impl Positions {
    /// The count and the key of a place, unless the count has yet to be read.
    #[must_use]
    pub fn row(&self, place: Place) -> Option<(i64, &[u8])> {
        match place {
            Place::Count(count) => Some((count, &[])),
            Place::Row(count, key) => Some((count, self.keys.key(key as usize))),
            Place::Key(_) => None,
        }
    }
}

/// Asks for the rows on either side of a key, or of a count.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Around {
    /// The key. Shards leave it out, and the gateway puts it in its place. If it is empty, the place is that of
    /// [`Place::Count`].
    pub key: Vec<u8>,
    /// The count of the place. Without one, the gateway reads that of the key first.
    pub count: Option<i64>,
    /// How many rows before the place.
    pub before: u32,
    /// How many rows after it.
    pub after: u32,
    /// The rows end early where their counts leave these bounds.
    pub counts: Bounds,
}

/// The answer to a [`Wanted`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ranking {
    /// How many keys the table has, without those that are left out.
    pub total: u64,
    /// The keys of consecutive rows, best first.
    pub keys: PackedKeys,
    /// Their counts.
    pub counts: Vec<i64>,
    /// How many rows precede each place. A range has one place, its first row. The rows around a missing key have none.
    pub positions: Vec<u64>,
    /// For [`Positions`]: the count of each key. The cluster reports only those that have a [`Place::Key`].
    pub key_counts: Vec<Option<i64>>,
    /// The start of the period that was read, if the namespace has periods. Shards do not set it.
    pub period: Option<UnixSeconds>,
}

impl Ranking {
    /// The answer of a table without keys.
    #[must_use]
    pub fn of_nothing(wanted: &Wanted) -> Ranking {
        let (places, keys) = match wanted {
            Wanted::Positions(positions) => (positions.places.len(), positions.keys.len()),
            Wanted::Range { .. } | Wanted::Around(_) => (1, 0),
        };
        Ranking { positions: vec![0; places], key_counts: vec![None; keys], ..Ranking::default() }
    }

    /// The keys with their counts.
    pub fn rows(&self) -> impl Iterator<Item = (&[u8], i64)> {
        self.keys.iter().zip(self.counts.iter().copied())
    }

    /// Appends a row.
    pub fn push(&mut self, key: &[u8], count: i64) {
        self.keys.push(key);
        self.counts.push(count);
    }

    /// The position of its only place.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.positions.first().copied().unwrap_or(0)
    }
}

impl From<RankWindow> for Ranking {
    fn from(RankWindow { preceding, total, keys, counts, .. }: RankWindow) -> Ranking {
        Ranking { total, keys, counts, positions: vec![preceding], ..Ranking::default() }
    }
}

/// All rows of a shard whose keys have a prefix, in any order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrefixRows {
    /// The keys.
    pub keys: PackedKeys,
    /// Their counts.
    pub counts: Vec<i64>,
    /// Their deadlines. Empty if no key has one.
    pub deadlines: Vec<Option<UnixMillis>>,
}

impl PrefixRows {
    /// The bytes that the row of a key takes in a reply.
    #[inline]
    #[must_use]
    pub fn row_bytes(key: &[u8]) -> usize {
        key.len() + size_of::<u32>() + size_of::<i64>()
    }
}

/// The answers to queries, from all rows in their order.
#[cfg(feature = "sim")]
#[doc(hidden)]
pub mod model {
    use super::{Around, Place, Ranking, TieOrder, Wanted};

    type Row<'a> = (i64, &'a [u8]);

    fn count_of(rows: &[Row<'_>], key: &[u8]) -> Option<i64> {
        rows.iter().find(|row| row.1 == key).map(|row| row.0)
    }

    fn with_rows(total: usize, position: usize, rows: &[Row<'_>]) -> Ranking {
        let mut answer = Ranking { total: total as u64, positions: vec![position as u64], ..Ranking::default() };
        rows.iter().for_each(|(count, key)| answer.push(key, *count));
        answer
    }

    /// The answer of the cluster, or that of a shard.
    pub fn answer(rows: &[Row<'_>], ties: TieOrder, wanted: &Wanted, is_shard: bool) -> Ranking {
        let preceding =
            |rows: &[Row<'_>], place: Row<'_>| rows.partition_point(|row| ties.compare(*row, place).is_lt());
        match wanted {
            &Wanted::Range { start, rows: length } => {
                let total = rows.len() as i64;
                let first = if start < 0 { start + total } else { start }.clamp(0, total) as usize;
                with_rows(rows.len(), first, &rows[first..rows.len().min(first + length as usize)])
            }
            Wanted::Positions(query) => {
                let others: Vec<_> =
                    rows.iter().copied().filter(|row| query.keys.iter().all(|key| key != row.1)).collect();
                let is_read = |key: u32| is_shard || query.places.contains(&Place::Key(key));
                let key_counts: Vec<_> = (0..)
                    .zip(query.keys.iter())
                    .map(|(index, key)| count_of(rows, key).filter(|_| is_read(index)))
                    .collect();
                let position = |place: &Place| {
                    let place = match *place {
                        Place::Key(key) if !is_shard => Place::Row(key_counts[key as usize]?, key),
                        place => place,
                    };
                    Some(preceding(&others, query.row(place)?) as u64)
                };
                let positions = query.places.iter().map(|place| position(place).unwrap_or(0)).collect();
                Ranking { total: others.len() as u64, positions, key_counts, ..Ranking::default() }
            }
            Wanted::Around(query) => {
                let Around { ref key, count, before, after, counts } = **query;
                let Some(count) = count.or_else(|| count_of(rows, key)) else { return Ranking::default() };
                let others: Vec<_> = rows.iter().copied().filter(|row| row.1 != key).collect();
                let split = preceding(&others, (count, key));
                let own = (!is_shard && !key.is_empty()).then_some((count, &key[..]));
                let above = &others[split.saturating_sub(before as usize)..split];
                let below = others[split..].iter().take(after as usize);
                let near: Vec<_> =
                    above.iter().chain(&own).chain(below).filter(|row| counts.contains(row.0)).copied().collect();
                with_rows(others.len() + usize::from(own.is_some()), split, &near)
            }
        }
    }
}
