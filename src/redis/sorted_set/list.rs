//! The reads of a round as one `ReadRankings`.
//!
//! Each read becomes a query, in the order of the commands, so the gateway keeps a later read from showing an older
//! state. Consecutive reads of one set share a query where they can: ranks, sizes and counts are places of one query for
//! positions, and adjacent pages are one range.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::named::NamedMembers;
use super::query::{Found, Query, Standing, TIES};
use super::timeline::Moment;
use dkc_types::ids::{NamespaceId, UnixSeconds};
use dkc_types::limits::{KEY_BYTES_MAX, POSITION_KEYS_MAX, TOP_KEYS_MAX};
use dkc_types::namespace::Scope;
use dkc_types::ranking::{Around, Place, Positions, Ranking, Wanted};
use dkc_types::update::Bounds;
use dkc_wire::calls::rankings::{QUERY_ROWS_MAX, QueryCost, ReadRankings};

/// The most that a row takes in a reply, with its score, and that all rows of a list do.
const ROW_BYTES_MAX: usize = KEY_BYTES_MAX + 40;
pub(crate) const LIST_BYTES_MAX: usize = QUERY_ROWS_MAX * ROW_BYTES_MAX;

/// The queries of a request, and the commands that they serve.
#[derive(Debug)]
pub(crate) struct QueryList {
    pub(crate) call: ReadRankings,
    /// One for each command.
    shares: Vec<Share>,
    /// The last query of each set.
    last: BTreeMap<NamespaceId, usize>,
    cost: QueryCost,
    /// The rows that the replies may have together.
    reply_rows: usize,
    /// How many of these are copies, because overlapping ranges share a query. The gateway reserves no memory for them.
    copied_rows: usize,
    /// Whether there is memory for such copies.
    may_copy: bool,
}

#[derive(Debug)]
struct Share {
    /// The position of its query in the request.
    number: usize,
    query: Query,
    /// In a query for positions: the index of its member, and that of its first place.
    member: usize,
    place: usize,
    moment: Option<Moment>,
}

impl QueryList {
    pub(crate) fn new(may_copy: bool) -> QueryList {
        let call = ReadRankings { ties: TIES, queries: Vec::new() };
        QueryList {
            call,
            shares: Vec::new(),
            last: BTreeMap::new(),
            cost: QueryCost::default(),
            reply_rows: 0,
            copied_rows: 0,
            may_copy,
        }
    }

    /// The most memory that the copies in its replies can take.
    pub(crate) fn copied_bytes(&self) -> usize {
        self.copied_rows * ROW_BYTES_MAX
    }

    /// Adds the read of the next command. Returns false if there is no room, which never happens to the first.
    pub(crate) fn add(
        &mut self,
        (namespace, at): (NamespaceId, Option<UnixSeconds>),
        query: Query,
        member: &[u8],
        moment: Option<&Moment>,
    ) -> bool {
        let scope = Scope { namespace, at };
        let last = self.last.get(&namespace).copied().filter(|last| self.call.queries[*last].0 == scope);
        let around = |key: &[u8], count, [before, after]: [u32; 2], counts| {
            Wanted::Around(Arc::new(Around { key: key.to_vec(), count, before, after, counts }))
        };
        let wanted = match query {
            Query::Rank | Query::Count(_) => return self.add_places(scope, last, query, member, moment),
            Query::Range { start, rows } => Wanted::Range { start, rows },
            Query::Around(rows) => around(member, None, [rows; 2], Bounds::NONE),
            // The place of a count follows all members that have it.
            Query::Scores { scores, is_ascending: true, rows } => around(&[], Some(scores.minimum), [rows, 0], scores),
            Query::Scores { scores, rows, .. } => {
                around(&[], Some(scores.maximum.saturating_add(1)), [0, rows], scores)
            }
        };

        let reply_rows = self.reply_rows + wanted.rows();
        let joined = last.and_then(|last| {
            let earlier = &self.call.queries[last].1;
            let both = joined(earlier, &wanted)?;
            let copied_rows = earlier.rows() + wanted.rows() - both.rows();
            (copied_rows == 0 || self.may_copy).then_some((last, both, copied_rows))
        });
        let (number, wanted, copied_rows) = joined.unwrap_or((self.call.queries.len(), wanted, 0));
        let replaced = self.call.queries.get(number).map(|(_, wanted)| QueryCost::of(wanted)).unwrap_or_default();
        let cost = self.cost.minus(replaced).plus(QueryCost::of(&wanted));
        if !cost.fits() || reply_rows > QUERY_ROWS_MAX {
            return false;
        }
        (self.cost, self.reply_rows) = (cost, reply_rows);
        self.copied_rows += copied_rows;
        match self.call.queries.get_mut(number) {
            Some(query) => query.1 = wanted,
            None => self.push_query(scope, wanted),
        }
        self.shares.push(Share { number, query, member: 0, place: 0, moment: None });
        true
    }

    fn push_query(&mut self, scope: Scope, wanted: Wanted) {
        self.last.insert(scope.namespace, self.call.queries.len());
        self.call.queries.push((scope, wanted));
    }

    /// Adds a rank or a count. The commands of one table and round have the same timeline, or none.
    fn add_places(
        &mut self,
        scope: Scope,
        last: Option<usize>,
        query: Query,
        member: &[u8],
        moment: Option<&Moment>,
    ) -> bool {
        let named = moment.map(|moment| &moment.timeline.members);
        let is_open = |number: &usize| {
            matches!(&self.call.queries[*number].1, Wanted::Positions(positions)
                if positions.keys.len() < POSITION_KEYS_MAX.max(named.map_or(0, |named| named.len() + 1))
                    && positions.places.len() + 2 <= 2 * POSITION_KEYS_MAX)
        };
        let number = last.filter(is_open);
        let mut fresh = Positions::default();
        let positions = match number.map(|number| &mut self.call.queries[number].1) {
            Some(Wanted::Positions(positions)) => Arc::make_mut(positions),
            _ => {
                fresh.keys = named.cloned().unwrap_or_default();
                &mut fresh
            }
        };
        let before = if number.is_some() { QueryCost::of_positions(positions) } else { QueryCost::default() };

        // Members tend to share their beginning, so the last byte saves most comparisons.
        let is_member = |key: &[u8]| key.last() == member.last() && key == member;
        // A command adds at most a member and two places.
        let known = if query == Query::Rank { positions.keys.iter().position(is_member) } else { Some(0) };
        let added = QueryCost { queries: 0, rows: 1, key_bytes: if known.is_none() { member.len() } else { 0 } };
        if !self.cost.minus(before).plus(QueryCost::of_positions(positions)).plus(added).fits() {
            return false;
        }

        let (index, mut place) = (known.unwrap_or(positions.keys.len()), positions.places.len());
        match (query, moment) {
            (Query::Count(scores), _) => {
                positions.places.extend(limits_of(scores).into_iter().flatten().map(Place::Count));
            }
            (_, Some(moment)) if index < moment.timeline.members.len() => {
                positions.places.extend(moment.score_of(index).map(|score| Place::Row(score, index as u32)));
            }
            // The rank and the score of a member have one place.
            _ if known.is_some()
                && let Some(same) = positions.places.iter().position(|place| *place == Place::Key(index as u32)) =>
            {
                place = same;
            }
            _ => {
                known.is_none().then(|| positions.keys.push(member));
                positions.places.push(Place::Key(index as u32));
            }
        }

        self.cost = self.cost.minus(before).plus(QueryCost::of_positions(positions));
        let number = number.unwrap_or_else(|| {
            self.push_query(scope, Wanted::Positions(Arc::new(fresh)));
            self.call.queries.len() - 1
        });
        self.shares.push(Share { number, query, member: index, place, moment: moment.cloned() });
        true
    }

    /// The set of a command, by its place in the list, and the position of its query.
    pub(crate) fn query_of(&self, command: usize) -> (NamespaceId, usize) {
        let number = self.shares[command].number;
        (self.call.queries[number].0.namespace, number)
    }

    /// Begins to divide the answers among the commands.
    pub(crate) fn divide(&self) -> Division<'_> {
        Division { list: self, named: BTreeMap::new() }
    }
}

/// Gives the commands of a list their shares of its answers, in their order.
pub(crate) struct Division<'a> {
    list: &'a QueryList,
    /// By the position of their query, and by whether they follow a timeline.
    named: BTreeMap<(usize, bool), NamedMembers<'a>>,
}

impl Division<'_> {
    /// A command's share of the answer to its query. `None` if the answer does not fit the query.
    pub(crate) fn share_of<'a>(&mut self, command: usize, answer: &'a Ranking) -> Option<Found<'a>> {
        let Share { number, query, member, place, ref moment } = self.list.shares[command];
        let Wanted::Positions(positions) = &self.list.call.queries[number].1 else { return Some(Found::Rows(answer)) };

        let scores = Some(&answer.key_counts).filter(|scores| scores.len() == positions.keys.len())?;
        let named = self.named.entry((number, moment.is_some()));
        let named = named.or_insert_with(|| NamedMembers::new(&positions.keys, scores, moment.as_ref()));
        moment.iter().for_each(|moment| named.advance(moment));
        let members = answer.total + named.existing() as u64;
        let position = |place: usize, row| Some(answer.positions.get(place)? + named.preceding(row) as u64);

        let Query::Count(bounds) = query else {
            let Some(row) = named.row(member) else { return Some(Found::Standing(None)) };
            return Some(Found::Standing(Some(Standing { position: position(place, row)?, score: row.0, members })));
        };
        let [lowest, beyond] = limits_of(bounds);
        let at_least = lowest.map_or(Some(members), |score| position(place, (score, &[])))?;
        let above = beyond.map_or(Some(0), |score| position(place + usize::from(lowest.is_some()), (score, &[])))?;
        Some(Found::Members(at_least.saturating_sub(above)))
    }
}

/// The lowest score within the bounds, and the lowest above them. `None` where all members or none would reach it.
fn limits_of(scores: Bounds) -> [Option<i64>; 2] {
    [Some(scores.minimum).filter(|minimum| *minimum > i64::MIN), scores.maximum.checked_add(1)]
}

/// One range for two that overlap or touch, and count from the same end.
fn joined(one: &Wanted, other: &Wanted) -> Option<Wanted> {
    let (&Wanted::Range { start, rows }, &Wanted::Range { start: other_start, rows: other_rows }) = (one, other) else {
        return None;
    };
    let first = start.min(other_start);
    let end = start.checked_add(rows.into())?.max(other_start.checked_add(other_rows.into())?);
    let length = u32::try_from(end.checked_sub(first)?).ok()?;
    let is_joined = (start < 0) == (other_start < 0) && length <= (rows + other_rows).min(TOP_KEYS_MAX as u32);
    is_joined.then_some(Wanted::Range { start: first, rows: length })
}
