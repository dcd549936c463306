//! The call that answers many questions about rankings in one request.

use std::sync::Arc;

use flatbuffers::{FlatBufferBuilder, Vector, WIPOffset};

use super::rows::{range_reserved_rows, top_for_range};
use super::{Control, Payload, fb, finish};
use crate::payload::{PayloadError, create_bytes, expect_length, integers, number, owned_keys, root};
use dkc_types::error::ErrorCode;
use dkc_types::ids::{NamespaceId, UnixSeconds};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{
    KEY_BYTES_MAX, POSITION_KEYS_MAX, RANK_ROWS_MAX, RANKING_KEY_BYTES_MAX, RANKING_QUERIES_MAX, TOP_KEYS_MAX,
};
use dkc_types::namespace::Scope;
use dkc_types::ranking::{Around, Place, Positions, Ranking, TieOrder, Wanted};
use dkc_types::update::Bounds;

/// The rows of one query, at most. The last one shows that a list of [`TOP_KEYS_MAX`] rows is incomplete.
pub const QUERY_ROWS_MAX: usize = TOP_KEYS_MAX + 1;
/// What a request may reserve: as much as the longest range.
const RESERVED_ROWS_MAX: usize = range_reserved_rows(QUERY_ROWS_MAX);
/// About how many rows besides its share of the answer a gateway reads for a query that needs no search.
const MERGE_SPARE_ROWS: usize = 32;
/// This many places take as much memory as a row with the longest key.
const PLACES_PER_ROW: usize = 16;

/// Reads rankings. Each shard's share of each answer is linearizable, and no query shows an older state of its table
/// than an earlier query. It is not a snapshot of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadRankings {
    /// The order of equal counts. Higher counts always come first.
    pub ties: TieOrder,
    /// The counters of each query, and its question.
    pub queries: Vec<(Scope, Wanted)>,
}

/// The reply to [`ReadRankings`]: the answer to each query, or why it has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RankingList(pub Vec<Result<Ranking, ErrorCode>>);

/// How many rows from the top, or with a negative `start` from the bottom, a gateway merges for a range. `None` if the
/// range is so far from that end that a search costs less.
#[doc(hidden)]
pub fn merge_depth(start: i64, rows: u32) -> Option<u32> {
    let distance = start.unsigned_abs();
    match distance.checked_sub(rows.into()) {
        _ if start >= 0 => top_for_range(distance, rows),
        Some(skipped) => top_for_range(skipped, rows),
        None => top_for_range(0, distance as u32),
    }
}

/// How much of a request's limits some queries take.
#[derive(Clone, Copy, Debug, Default)]
pub struct QueryCost {
    /// The number of queries.
    pub queries: usize,
    /// The rows that a gateway reserves memory for.
    pub rows: usize,
    /// The size of the keys.
    pub key_bytes: usize,
}

impl QueryCost {
    /// The cost of one query.
    #[must_use]
    pub fn of(wanted: &Wanted) -> QueryCost {
        let merged = |rows: usize| rows * 3 / 2 + MERGE_SPARE_ROWS;
        let (rows, key_bytes) = match wanted {
            &Wanted::Range { start, rows } => match merge_depth(start, rows) {
                Some(k) => (merged(k as usize), 0),
                None => (range_reserved_rows(rows as usize), 0),
            },
            Wanted::Positions(positions) => return QueryCost::of_positions(positions),
            Wanted::Around(around) => (merged(wanted.rows()), around.key.len()),
        };
        QueryCost { queries: 1, rows, key_bytes }
    }

    /// The cost of a query for positions.
    #[must_use]
    pub fn of_positions(Positions { keys, places }: &Positions) -> QueryCost {
        QueryCost {
            queries: 1,
            rows: (places.len() + keys.len()).div_ceil(PLACES_PER_ROW),
            key_bytes: keys.bytes.len(),
        }
    }

    /// The cost of both.
    #[must_use]
    pub fn plus(self, other: QueryCost) -> QueryCost {
        let QueryCost { queries, rows, key_bytes } = other;
        QueryCost { queries: self.queries + queries, rows: self.rows + rows, key_bytes: self.key_bytes + key_bytes }
    }

    /// The cost without some of its queries.
    #[must_use]
    pub fn minus(self, other: QueryCost) -> QueryCost {
        let QueryCost { queries, rows, key_bytes } = other;
        QueryCost { queries: self.queries - queries, rows: self.rows - rows, key_bytes: self.key_bytes - key_bytes }
    }

    /// Whether one request can have it.
    #[must_use]
    pub fn fits(self) -> bool {
        self.queries <= RANKING_QUERIES_MAX && self.rows <= RESERVED_ROWS_MAX && self.key_bytes <= RANKING_KEY_BYTES_MAX
    }
}

impl ReadRankings {
    fn cost(&self) -> QueryCost {
        self.queries.iter().map(|(_, wanted)| QueryCost::of(wanted)).fold(QueryCost::default(), QueryCost::plus)
    }

    /// The memory that a gateway reserves for its rows, in bytes.
    #[must_use]
    pub fn reply_bytes(&self) -> usize {
        self.cost().rows * (KEY_BYTES_MAX + 12)
    }

    /// What it reserves on top of that for each shard. A step sends at least one query to all of them.
    #[must_use]
    pub fn shard_bytes(&self) -> usize {
        self.queries.iter().map(|(_, wanted)| wanted.bytes()).max().unwrap_or(0)
    }

    /// Decodes the queries for a shard, whose limits are not those of a client.
    ///
    /// # Errors
    /// The bytes break a rule, or the answers would not fit into a frame.
    pub fn decode_part(bytes: &[u8]) -> Result<ReadRankings, PayloadError> {
        let table: fb::ReadRankings<'_> = root(bytes, 1 + RANKING_QUERIES_MAX)?;
        let queries: Vec<_> = table.queries().iter().map(|query| decode_query(&query)).collect::<Result<_, _>>()?;
        let rows = queries.iter().map(|(_, wanted)| wanted.rows()).sum();
        if rows > RANK_ROWS_MAX {
            return Err(PayloadError::too_large("rows of the queries", rows, RANK_ROWS_MAX));
        }
        Ok(ReadRankings { ties: TieOrder::of(table.descending_ties()), queries })
    }
}

impl Control for ReadRankings {
    type Reply = RankingList;
}

impl Payload for ReadRankings {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::with_capacity(self.queries.iter().map(|(_, one)| one.bytes()).sum());
        let queries: Vec<_> =
            self.queries.iter().map(|(scope, wanted)| encode_query(&mut builder, *scope, wanted)).collect();
        let queries = Some(builder.create_vector(&queries));
        let args = fb::ReadRankingsArgs { queries, descending_ties: self.ties == TieOrder::Descending };
        let table = fb::ReadRankings::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<ReadRankings, PayloadError> {
        let call = ReadRankings::decode_part(bytes)?;
        let is_empty = |wanted: &Wanted| matches!(wanted, Wanted::Range { rows: 0, .. });
        if call.queries.is_empty() || call.queries.iter().any(|(_, wanted)| is_empty(wanted)) {
            return Err(PayloadError::malformed("a request must have at least 1 query, and a range at least 1 row"));
        }
        let (cost, rows) = (call.cost(), call.queries.iter().map(|(_, wanted)| wanted.rows()).max().unwrap_or(0));
        match cost {
            _ if rows > QUERY_ROWS_MAX => Err(PayloadError::too_large("rows of a query", rows, QUERY_ROWS_MAX)),
            _ if cost.fits() => Ok(call),
            QueryCost { key_bytes, .. } if key_bytes > RANKING_KEY_BYTES_MAX => {
                Err(PayloadError::too_large("bytes of the queries' keys", key_bytes, RANKING_KEY_BYTES_MAX))
            }
            _ => Err(PayloadError::too_large("rows that the queries reserve", cost.rows, RESERVED_ROWS_MAX)),
        }
    }
}

type KeyColumns<'a> = (Option<WIPOffset<Vector<'a, u8>>>, Option<WIPOffset<Vector<'a, u32>>>);

fn create_keys<'a>(builder: &mut FlatBufferBuilder<'a>, bytes: &[u8], ends: &[u32]) -> KeyColumns<'a> {
    if bytes.is_empty() {
        (None, None)
    } else {
        (Some(create_bytes(builder, bytes)), Some(builder.create_vector(ends)))
    }
}

fn keys(
    bytes: Option<Vector<'_, u8>>,
    ends: Option<Vector<'_, u32>>,
    count_max: usize,
) -> Result<PackedKeys, PayloadError> {
    owned_keys(bytes.unwrap_or_default(), ends.unwrap_or_default(), count_max)
}

fn encode_query<'a>(
    builder: &mut FlatBufferBuilder<'a>,
    scope: Scope,
    wanted: &Wanted,
) -> WIPOffset<fb::RankingQuery<'a>> {
    let (namespace, at) = (scope.namespace.0, scope.at.map_or(0, |at| at.0.max(1)));
    let fields = fb::RankingQueryArgs { namespace, at, ..Default::default() };
    let args = match wanted {
        &Wanted::Range { start, rows } => {
            fb::RankingQueryArgs { kind: fb::RankingKind::Range, start, after: rows, ..fields }
        }
        Wanted::Positions(positions) => {
            let (keys, key_ends) = create_keys(builder, &positions.keys.bytes, &positions.keys.ends);
            let places = positions.places.iter().map(|place| match *place {
                Place::Count(count) => fb::RankingPlace::new(count, 0, true),
                Place::Row(count, key) => fb::RankingPlace::new(count, key + 1, true),
                Place::Key(key) => fb::RankingPlace::new(0, key + 1, false),
            });
            let places = (places.len() > 0).then(|| builder.create_vector_from_iter(places));
            fb::RankingQueryArgs { kind: fb::RankingKind::Positions, keys, key_ends, places, ..fields }
        }
        Wanted::Around(around) => {
            let Around { ref key, count, before, after, counts } = **around;
            let (keys, key_ends) = create_keys(builder, key, &[key.len() as u32]);
            let (minimum, maximum) = (Some(counts.minimum), Some(counts.maximum));
            let kind = fb::RankingKind::Around;
            fb::RankingQueryArgs { kind, keys, key_ends, count, before, after, minimum, maximum, ..fields }
        }
    };
    fb::RankingQuery::create(builder, &args)
}

fn decode_query(table: &fb::RankingQuery<'_>) -> Result<(Scope, Wanted), PayloadError> {
    let wanted = match table.kind() {
        fb::RankingKind::Range => Wanted::Range { start: table.start(), rows: table.after() },
        fb::RankingKind::Positions => {
            let keys = keys(table.keys(), table.key_ends(), POSITION_KEYS_MAX)?;
            let places = table.places().unwrap_or_default();
            if places.len() > 2 * POSITION_KEYS_MAX {
                return Err(PayloadError::too_large("places of a query", places.len(), 2 * POSITION_KEYS_MAX));
            }
            let place = |place: &fb::RankingPlace| match (place.key().checked_sub(1), place.has_count()) {
                (None, true) => Ok(Place::Count(place.count())),
                (Some(key), true) if (key as usize) < keys.len() => Ok(Place::Row(place.count(), key)),
                (Some(key), false) if (key as usize) < keys.len() => Ok(Place::Key(key)),
                _ => Err(PayloadError::malformed("a place must name a key of its query, or have a count")),
            };
            let places = places.iter().map(place).collect::<Result<_, _>>()?;
            Wanted::Positions(Arc::new(Positions { keys, places }))
        }
        fb::RankingKind::Around => {
            let (key, count) = (keys(table.keys(), table.key_ends(), 1)?.bytes, table.count());
            if key.is_empty() && count.is_none() {
                return Err(PayloadError::malformed("the rows around a place need a key or a count"));
            }
            let counts =
                Bounds { minimum: table.minimum().unwrap_or(i64::MIN), maximum: table.maximum().unwrap_or(i64::MAX) };
            Wanted::Around(Arc::new(Around { key, count, before: table.before(), after: table.after(), counts }))
        }
        _ => {
            let text = "this server does not know this kind of query; upgrade it".to_owned();
            return Err(PayloadError { code: ErrorCode::Unsupported, text });
        }
    };
    let at = (table.at() > 0).then_some(UnixSeconds(table.at()));
    Ok((Scope { namespace: NamespaceId(table.namespace()), at }, wanted))
}

impl RankingList {
    /// The size of its columns.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let numbers = |one: &Ranking| one.counts.len() + one.positions.len() + 2 * one.key_counts.len();
        self.0.iter().flatten().map(|one| one.keys.size_bytes() + size_of::<u64>() * numbers(one)).sum()
    }
}

impl Payload for RankingList {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::with_capacity(self.bytes() + 128 * (1 + self.0.len()));
        let rankings: Vec<_> = self.0.iter().map(|answer| encode_ranking(&mut builder, answer)).collect();
        let rankings = Some(builder.create_vector(&rankings));
        let table = fb::RankingList::create(&mut builder, &fb::RankingListArgs { rankings });
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<RankingList, PayloadError> {
        let table: fb::RankingList<'_> = root(bytes, 1 + RANKING_QUERIES_MAX)?;
        let answer = |one: fb::Ranking<'_>| match ErrorCode::from_u8(one.code().0).unwrap_or(ErrorCode::Unknown) {
            ErrorCode::Ok => decode_ranking(&one).map(Ok),
            code => Ok(Err(code)),
        };
        table.rankings().iter().map(answer).collect::<Result<_, _>>().map(RankingList)
    }
}

fn encode_ranking<'a>(
    builder: &mut FlatBufferBuilder<'a>,
    answer: &Result<Ranking, ErrorCode>,
) -> WIPOffset<fb::Ranking<'a>> {
    let args = match answer {
        Err(code) => fb::RankingArgs { code: fb::ErrorCode(*code as u8), ..Default::default() },
        Ok(Ranking { total, keys, counts, positions, key_counts, period }) => {
            let (keys, key_ends) = create_keys(builder, &keys.bytes, &keys.ends);
            let has_keys = !key_counts.is_empty();
            let found = key_counts.iter().map(|count| u8::from(count.is_some()));
            let key_counts = key_counts.iter().map(|count| count.unwrap_or(0));
            fb::RankingArgs {
                total: *total,
                keys,
                key_ends,
                counts: (!counts.is_empty()).then(|| builder.create_vector(counts)),
                positions: (!positions.is_empty()).then(|| builder.create_vector(positions)),
                found: has_keys.then(|| builder.create_vector_from_iter(found)),
                key_counts: has_keys.then(|| builder.create_vector_from_iter(key_counts)),
                period: period.map(|period| period.0),
                ..Default::default()
            }
        }
    };
    fb::Ranking::create(builder, &args)
}

fn decode_ranking(table: &fb::Ranking<'_>) -> Result<Ranking, PayloadError> {
    let keys = keys(table.keys(), table.key_ends(), RANK_ROWS_MAX)?;
    let counts = integers(table.counts().unwrap_or_default());
    expect_length("counts", counts.len(), keys.len())?;
    let (found, key_counts) = (table.found().unwrap_or_default(), table.key_counts().unwrap_or_default());
    expect_length("found", found.len(), key_counts.len())?;
    Ok(Ranking {
        total: number(table.total())?,
        keys,
        counts,
        positions: table.positions().unwrap_or_default().iter().map(number).collect::<Result<_, _>>()?,
        key_counts: found.iter().zip(key_counts).map(|(found, count)| (found != 0).then_some(count)).collect(),
        period: table.period().map(UnixSeconds),
    })
}
