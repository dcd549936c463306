//! The call that reads rows by rank or by prefix. A *row* is a key with its count.

use flatbuffers::FlatBufferBuilder;

use super::{Control, Payload, fb, finish};
use crate::payload::{
    PayloadError, create_bytes, create_deadlines, deadlines, expect_length, integers, number, owned_keys, root,
};
use dkc_types::error::ErrorCode;
use dkc_types::ids::{NamespaceId, UnixMillis, UnixSeconds};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{KEY_BYTES_MAX, PREFIX_REPLY_BYTES, TOP_KEYS_MAX};
use dkc_types::namespace::Scope;
use dkc_types::operation::KeyState;
use dkc_types::ranking::TieOrder;

/// A range that skips at most this many rows, or as many as it has, is cut from a TopK.
const TOP_SKIPPED_ROWS: u64 = 128;
/// About how many rows around a short range a gateway reads.
const RANGE_SPARE_ROWS: usize = 1_024;

/// Reads rows from all shards. Like a TopK, it is linearizable in each shard, but is not a snapshot of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadRows {
    /// The counters.
    pub scope: Scope,
    /// The order of equal counts. Higher counts always come first.
    pub ties: TieOrder,
    /// Which rows.
    pub wanted: WantedRows,
}

/// The rows that a [`ReadRows`] asks for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WantedRows {
    /// The row of this key, if it exists.
    Key(Vec<u8>),
    /// Consecutive rows.
    Range {
        /// How many rows precede the first. A negative number counts from the end: -1 is the last row.
        start: i64,
        /// How many rows, from 1 to [`TOP_KEYS_MAX`].
        rows: u32,
    },
    /// All rows whose keys have this prefix, in any order.
    Prefix(Vec<u8>),
}

/// The reply to [`ReadRows`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RowList {
    /// How many rows precede the first of these. 0 for a prefix and for a missing key.
    pub preceding: u64,
    /// How many keys the table has. 0 for a prefix and for a missing key.
    pub total: u64,
    /// The start of the period that was read, if the namespace has periods.
    pub period: Option<UnixSeconds>,
    /// The keys of the rows.
    pub keys: PackedKeys,
    /// Their counts.
    pub counts: Vec<i64>,
    /// Their deadlines. Only for a prefix, and empty if no key has one.
    pub deadlines: Vec<Option<UnixMillis>>,
    /// Whether the keys with the prefix do not fit into one reply. Then there are no rows.
    pub needs_scan: bool,
}

impl ReadRows {
    /// The memory that a gateway reserves for its rows, in bytes. It reads more rows than a range has.
    #[must_use]
    pub fn reply_bytes(&self) -> usize {
        match &self.wanted {
            WantedRows::Key(key) => key.len() + 12,
            WantedRows::Range { rows, .. } => range_reserved_rows(*rows as usize) * (KEY_BYTES_MAX + 12),
            WantedRows::Prefix(_) => PREFIX_REPLY_BYTES,
        }
    }
}

/// How many rows a gateway may hold while it searches for a range.
pub(super) const fn range_reserved_rows(rows: usize) -> usize {
    rows * 3 / 2 + RANGE_SPARE_ROWS
}

/// The `k` of a TopK that has a range, if that is cheaper than [`ReadRows`]. A TopK needs no index in the shards, and
/// concurrent requests share one.
#[doc(hidden)]
pub fn top_for_range(skipped: u64, rows: u32) -> Option<u32> {
    let k = skipped.saturating_add(rows.into());
    (skipped <= TOP_SKIPPED_ROWS.max(rows.into()) && k <= TOP_KEYS_MAX as u64).then_some(k as u32)
}

impl RowList {
    /// The keys with their counts.
    pub fn rows(&self) -> impl Iterator<Item = (&[u8], i64)> {
        self.keys.iter().zip(self.counts.iter().copied())
    }

    /// The keys with their counts and deadlines.
    pub fn states(&self) -> impl Iterator<Item = (&[u8], KeyState)> {
        let deadlines = self.deadlines.iter().copied().chain(std::iter::repeat(None));
        self.rows().zip(deadlines).map(|((key, count), deadline)| (key, KeyState { count, deadline }))
    }
}

impl Control for ReadRows {
    type Reply = RowList;
}

impl Payload for ReadRows {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::with_capacity(128);
        let fields = fb::ReadRowsArgs {
            namespace: self.scope.namespace.0,
            at: self.scope.at.map_or(0, |at| at.0.max(1)),
            descending_ties: self.ties == TieOrder::Descending,
            ..Default::default()
        };
        let args = match &self.wanted {
            WantedRows::Key(key) => {
                fb::ReadRowsArgs { kind: fb::RowsKind::Key, key: Some(create_bytes(&mut builder, key)), ..fields }
            }
            &WantedRows::Range { start, rows } => fb::ReadRowsArgs { kind: fb::RowsKind::Range, start, rows, ..fields },
            WantedRows::Prefix(prefix) => {
                fb::ReadRowsArgs { kind: fb::RowsKind::Prefix, key: Some(create_bytes(&mut builder, prefix)), ..fields }
            }
        };
        let table = fb::ReadRows::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<ReadRows, PayloadError> {
        let table: fb::ReadRows<'_> = root(bytes, 1)?;
        let key = table.key().unwrap_or_default().bytes();
        if key.len() > KEY_BYTES_MAX {
            return Err(PayloadError::too_large("bytes of a key or a prefix", key.len(), KEY_BYTES_MAX));
        }
        let wanted = match (table.kind(), table.rows() as usize) {
            (fb::RowsKind::Key, _) if key.is_empty() => return Err(PayloadError::malformed("the key is empty")),
            (fb::RowsKind::Key, _) => WantedRows::Key(key.to_vec()),
            (fb::RowsKind::Range, 0) => return Err(PayloadError::malformed("a range must have at least 1 row")),
            (fb::RowsKind::Range, 1..=TOP_KEYS_MAX) => WantedRows::Range { start: table.start(), rows: table.rows() },
            (fb::RowsKind::Range, rows) => return Err(PayloadError::too_large("rows of a range", rows, TOP_KEYS_MAX)),
            (fb::RowsKind::Prefix, _) => WantedRows::Prefix(key.to_vec()),
            _ => {
                let text = "this server does not know this way to choose rows; upgrade it".to_owned();
                return Err(PayloadError { code: ErrorCode::Unsupported, text });
            }
        };
        let scope = Scope { namespace: NamespaceId(table.namespace()), at: seconds(table.at()) };
        Ok(ReadRows { scope, ties: TieOrder::of(table.descending_ties()), wanted })
    }
}

impl Payload for RowList {
    fn encode(&self) -> Vec<u8> {
        let columns = self.keys.size_bytes() + size_of::<u64>() * (self.counts.len() + self.deadlines.len());
        let mut builder = FlatBufferBuilder::with_capacity(columns + 128);
        let args = fb::RowListArgs {
            preceding: self.preceding,
            total: self.total,
            period: self.period.map(|period| period.0),
            keys: Some(create_bytes(&mut builder, &self.keys.bytes)),
            key_ends: Some(builder.create_vector(&self.keys.ends)),
            counts: Some(builder.create_vector(&self.counts)),
            deadlines: create_deadlines(&mut builder, &self.deadlines),
            needs_scan: self.needs_scan,
        };
        let table = fb::RowList::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<RowList, PayloadError> {
        let table: fb::RowList<'_> = root(bytes, 1)?;
        let keys = owned_keys(table.keys(), table.key_ends(), PREFIX_REPLY_BYTES)?;
        expect_length("counts", table.counts().len(), keys.len())?;
        Ok(RowList {
            preceding: number(table.preceding())?,
            total: number(table.total())?,
            period: table.period().map(UnixSeconds),
            counts: integers(table.counts()),
            deadlines: deadlines(table.deadlines(), keys.len())?,
            keys,
            needs_scan: table.needs_scan(),
        })
    }
}

fn seconds(number: u64) -> Option<UnixSeconds> {
    (number > 0).then_some(UnixSeconds(number))
}
