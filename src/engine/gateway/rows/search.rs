//! The steps of one query of a `ReadRankings`.
//!
//! | query | steps |
//! |---|---|
//! | a range near the top, or counted from the bottom and near it | usually one (`merge`) |
//! | any other range | usually three (`selection`) |
//! | positions | one, in which all shards count |
//! | the rows around a place | usually one (`merge`) |
//!
//! If a place is a key without a count, one more step comes first, and reads the count. In a one-shard namespace,
//! the shard answers any query by itself, in one step.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::merge::{Merge, Origin};
use super::selection::{self, Selection};
use super::step::{Asks, Progress};
use dkc_cluster::ShardMap;
use dkc_types::error::ErrorCode;
use dkc_types::ids::ShardId;
use dkc_types::keys::PackedKeys;
use dkc_types::namespace::PartScope;
use dkc_types::ranking::{Anchor, Around, Place, Positions, RankQuery, RankWindow, Ranking, TieOrder, Wanted};
use dkc_wire::calls::rankings::merge_depth;
use dkc_wire::calls::rows::RowList;

/// What all queries of a request have in common.
#[derive(Clone, Copy)]
pub(super) struct Settings {
    pub(super) ties: TieOrder,
    /// `GatewayConfig::top_margin`.
    pub(super) margin: usize,
}

/// A query, by the reads that are under way.
pub(super) enum Search {
    /// Reads the counts of the keys that are places.
    CountsOfPlaces(Arc<Positions>),
    /// Reads the count of the key in the middle.
    CountOfMiddle(Arc<Around>),
    /// Has the sums so far.
    Positions(Ranking),
    Merge(Merge),
    Selection(Selection),
    /// Waits for the only shard of this namespace.
    Whole(PartScope),
}

impl Search {
    pub(super) fn begin(map: &ShardMap, settings: Settings, scope: PartScope, wanted: Wanted) -> (Search, Asks) {
        if scope.is_one_shard {
            return (Search::Whole(scope), vec![(map.shards_of(scope)[0].shard, wanted)]);
        }
        let Settings { ties, margin } = settings;
        let hasher = scope.hasher(map.founding().routing_seed);
        let owner = |key: &[u8]| map.shard_of(hasher.hash(key));
        match wanted {
            Wanted::Range { start, rows } => {
                if let Some(depth) = merge_depth(start, rows) {
                    let (origin, sides) = match usize::try_from(start) {
                        Ok(skipped) => (Origin::Top(skipped), [0, depth as usize]),
                        Err(_) => (Origin::Bottom(rows as usize), [depth as usize, 0]),
                    };
                    let (merge, asks) = Merge::begin(map, ties, origin, sides, margin);
                    return (Search::Merge(merge), asks);
                }
                let mut selection = Selection::new(ties, start, rows, margin);
                let asks = selection.begin(map.shards()).into_iter().map(ask_of).collect();
                (Search::Selection(selection), asks)
            }
            Wanted::Positions(positions) => {
                let owners: BTreeSet<_> = unread_keys(&positions).map(|key| owner(positions.keys.key(key))).collect();
                if owners.is_empty() {
                    return Search::positions(map, positions, &[]);
                }
                let counts = counts_of(positions.keys.clone());
                (Search::CountsOfPlaces(positions), owners.into_iter().map(|shard| (shard, counts.clone())).collect())
            }
            Wanted::Around(around) => match around.count {
                Some(count) => Search::around(map, settings, count, around),
                None => {
                    let asks = vec![(owner(&around.key), counts_of(single(&around.key)))];
                    (Search::CountOfMiddle(around), asks)
                }
            },
        }
    }

    /// Asks all shards. `counts` are those that were read for the keys.
    fn positions(map: &ShardMap, mut positions: Arc<Positions>, counts: &[(ShardId, Ranking)]) -> (Search, Asks) {
        let mut sums = Ranking::of_nothing(&Wanted::Positions(Arc::clone(&positions)));
        if !counts.is_empty() {
            for place in &mut Arc::make_mut(&mut positions).places {
                if let Place::Key(key) = *place
                    && let Some(count) = count_in(counts, key as usize)
                {
                    sums.key_counts[key as usize] = Some(count);
                    *place = Place::Row(count, key);
                }
            }
        }
        (Search::Positions(sums), map.ids().map(|shard| (shard, Wanted::Positions(Arc::clone(&positions)))).collect())
    }

    fn around(map: &ShardMap, Settings { ties, margin }: Settings, count: i64, around: Arc<Around>) -> (Search, Asks) {
        let sides = [around.before as usize, around.after as usize];
        let (merge, asks) = Merge::begin(map, ties, Origin::Place(count, around), sides, margin);
        (Search::Merge(merge), asks)
    }

    /// Whether the answer shows what the current step reads. Otherwise the step only finds out where to read.
    pub(super) fn shows_step(&self) -> bool {
        !matches!(self, Search::Selection(selection) if !selection.reads_windows())
    }

    /// Whether the current step can be the last.
    pub(super) fn may_end(&self) -> bool {
        self.shows_step() && !matches!(self, Search::CountsOfPlaces(_) | Search::CountOfMiddle(_))
    }

    /// Takes the replies to all reads of a step.
    pub(super) fn advance(&mut self, map: &ShardMap, settings: Settings, replies: Vec<(ShardId, Ranking)>) -> Progress {
        let (next, asks) = match self {
            Search::CountsOfPlaces(positions) => Search::positions(map, Arc::clone(positions), &replies),
            Search::CountOfMiddle(around) => match count_in(&replies, 0) {
                Some(count) => Search::around(map, settings, count, Arc::clone(around)),
                None => return Progress::Found(Ranking::default()),
            },
            Search::Positions(sums) => {
                for (_, reply) in replies {
                    sums.total = sums.total.saturating_add(reply.total);
                    sums.positions
                        .iter_mut()
                        .zip(reply.positions)
                        .for_each(|(sum, rows)| *sum = sum.saturating_add(rows));
                }
                return Progress::Found(std::mem::take(sums));
            }
            Search::Whole(scope) => {
                // A part that also has other queries goes to both children of a split.
                let own = replies.into_iter().find(|(shard, _)| !map.excludes(*shard, *scope));
                return own.map_or(Progress::Failed(ErrorCode::Unavailable), |(_, answer)| Progress::Found(answer));
            }
            Search::Merge(merge) => return merge.advance(replies),
            Search::Selection(selection) => {
                let windows: Vec<_> = replies.into_iter().map(|(shard, reply)| (shard, window_of(reply))).collect();
                return match selection.advance(map.shards(), &windows) {
                    selection::Progress::Ask(queries) => Progress::Ask(queries.into_iter().map(ask_of).collect()),
                    selection::Progress::Found(RowList { preceding, total, keys, counts, .. }) => {
                        Progress::Found(RankWindow { preceding, total, count: None, keys, counts }.into())
                    }
                    selection::Progress::GaveUp => Progress::Failed(ErrorCode::Unavailable),
                };
            }
        };
        *self = next;
        Progress::Ask(asks)
    }
}

/// The indexes of the keys whose counts have to be read.
fn unread_keys(positions: &Positions) -> impl Iterator<Item = usize> {
    positions.places.iter().filter_map(|place| if let Place::Key(key) = place { Some(*key as usize) } else { None })
}

fn single(key: &[u8]) -> PackedKeys {
    PackedKeys { bytes: key.to_vec(), ends: vec![key.len() as u32] }
}

/// The query for the counts of keys. A shard has none for the keys of others.
fn counts_of(keys: PackedKeys) -> Wanted {
    Wanted::Positions(Arc::new(Positions { keys, places: Vec::new() }))
}

fn count_in(replies: &[(ShardId, Ranking)], key: usize) -> Option<i64> {
    replies.iter().find_map(|(_, reply)| *reply.key_counts.get(key)?)
}

/// A read of a [`Selection`] as a query. It asks only other shards about a key, and for no rows.
fn ask_of((shard, query): (ShardId, RankQuery)) -> (ShardId, Wanted) {
    let position =
        |key: &[u8], place| Wanted::Positions(Arc::new(Positions { keys: single(key), places: vec![place] }));
    let wanted = match query.anchor {
        Anchor::Offset(offset) => Wanted::Range { start: offset.try_into().unwrap_or(i64::MAX), rows: query.after },
        Anchor::Pair(count, key) => position(&key, Place::Row(count, 0)),
        Anchor::Key(_) => unreachable!("a selection knows the counts of its pivots"),
    };
    (shard, wanted)
}

fn window_of(reply: Ranking) -> RankWindow {
    RankWindow { preceding: reply.position(), total: reply.total, count: None, keys: reply.keys, counts: reply.counts }
}
