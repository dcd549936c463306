//! Answers a [`Wanted`], in bounded steps. As in `reads`, each step first tries the index, and the answer describes the
//! table at the last step. The keys that a query leaves out are looked up in that step, and subtracted.

use super::pass::{Found, Row, Tally, Window};
use super::reads::{MISSES_MAX, ROWS_PER_WORK, SPARE_ROWS_FIRST};
use super::{IndexContext, IndexOrder, OrderedRead, OrderedStep};
use crate::work::TREE_WORK;
use crate::{Counters, Top};
use dkc_mutant::mutant;
use dkc_types::limits::TOP_KEYS_MAX;
use dkc_types::ranking::{Anchor, Around, Positions, RankQuery, Ranking, TieOrder, Wanted};

impl Counters {
    /// One step of a query.
    pub fn ranking_step(
        &mut self,
        ties: TieOrder,
        wanted: &Wanted,
        read: &mut OrderedRead,
        context: IndexContext<'_>,
    ) -> OrderedStep<Ranking> {
        if self.continue_survey().is_some() {
            return OrderedStep::Unfinished;
        }
        match *wanted {
            // The candidate set has the highest counts, so these need no index.
            Wanted::Range { start: 0, rows } if (1..=TOP_KEYS_MAX).contains(&(rows as usize)) => {
                let step = match ties {
                    TieOrder::Ascending => {
                        self.top_step(rows as usize).map_or(OrderedStep::Unfinished, OrderedStep::Answered)
                    }
                    TieOrder::Descending => self.top_descending_step(rows as usize, read, context),
                };
                let total = self.table.visible_totals().keys;
                step.map(|Top { keys, counts, .. }| Ranking {
                    total,
                    keys,
                    counts,
                    positions: vec![0],
                    ..Ranking::default()
                })
            }
            Wanted::Range { start, rows } => {
                let from_end = || self.table.visible_totals().keys.saturating_sub(start.unsigned_abs());
                let offset = u64::try_from(start).unwrap_or_else(|_| from_end());
                let query = RankQuery { anchor: Anchor::Offset(offset), ties, after: rows };
                self.rank_step(&query, read, context).map(Ranking::from)
            }
            Wanted::Positions(ref positions) => self.positions_step(ties, positions, read, context),
            Wanted::Around(ref around) => match around.count {
                Some(count) => self.around_step(ties, count, around, read, context),
                None => OrderedStep::Answered(Ranking::of_nothing(wanted)),
            },
        }
    }

    /// The count of a key, unless it is missing, hidden, or in another shard.
    pub(super) fn visible_count(&self, key: &[u8]) -> Option<i64> {
        let state = self.state(self.table.hashing().own_hash(key)?, key)?;
        (!self.is_hidden(state.deadline)).then_some(state.count)
    }

    fn positions_step(
        &mut self,
        ties: TieOrder,
        query: &Positions,
        read: &mut OrderedRead,
        context: IndexContext<'_>,
    ) -> OrderedStep<Ranking> {
        let rows = || query.places.iter().filter_map(|place| query.row(*place));
        let preceding = match rows().count() {
            0 => Vec::new(),
            places if let Some(preceding) = self.preceding_by_index(ties, rows()) => {
                self.table.charge(places * 2 * TREE_WORK);
                self.note_indexed_read(IndexOrder::ByCount, context);
                preceding
            }
            _ => {
                let row = |(count, key)| Row::new(ties, count, key);
                let plan = |_: &mut OrderedRead| Found::Tally(Tally::new(rows().map(row).collect()));
                let pass = self.continue_pass(read, context.ledger, plan).filter(|pass| pass.borrow().is_done());
                let Some(pass) = pass else { return OrderedStep::Unfinished };
                let Found::Tally(tally) = &pass.borrow().found else { unreachable!("a read keeps its kind") };
                let preceding: Vec<u64> = rows().map(|(count, key)| tally.preceding(count, key)).collect();
                self.note_scan(IndexOrder::ByCount, preceding.iter().copied().max().unwrap_or(0), context);
                preceding
            }
        };

        self.table.charge(query.keys.len());
        let key_counts: Vec<_> = query.keys.iter().map(|key| self.visible_count(key)).collect();
        let existing = key_counts.iter().zip(query.keys.iter()).filter_map(|(count, key)| Some(((*count)?, key)));
        let mut left_out: Vec<_> = existing.filter(|_| !mutant!("positions-count-their-own-keys")).collect();
        left_out.sort_unstable_by(|one, other| ties.compare(*one, *other));
        left_out.dedup();

        let mut preceding = preceding.into_iter();
        let mut position = |row| {
            let left_out = left_out.partition_point(|other| ties.compare(*other, row).is_lt());
            Some(preceding.next()? - left_out as u64)
        };
        let positions =
            query.places.iter().map(|place| query.row(*place).and_then(&mut position).unwrap_or(0)).collect();
        let total = self.table.visible_totals().keys - left_out.len() as u64;
        OrderedStep::Answered(Ranking { total, positions, key_counts, ..Ranking::default() })
    }

    /// `None` unless the index has all places.
    fn preceding_by_index<'a>(
        &mut self,
        ties: TieOrder,
        rows: impl Iterator<Item = (i64, &'a [u8])>,
    ) -> Option<Vec<u64>> {
        let index = self.index(IndexOrder::ByCount)?;
        rows.map(|(count, key)| index.preceding(ties, count, key)).collect()
    }

    fn around_step(
        &mut self,
        ties: TieOrder,
        count: i64,
        query: &Around,
        read: &mut OrderedRead,
        context: IndexContext<'_>,
    ) -> OrderedStep<Ranking> {
        // The key itself may be among the rows on either side.
        let sides = [query.before, query.after].map(|rows| u64::from(rows) + u64::from(rows > 0));
        let step = match self.around_by_index(ties, count, query, sides) {
            Some(rows) => {
                self.note_indexed_read(IndexOrder::ByCount, context);
                OrderedStep::Answered(rows)
            }
            None => self.around_by_pass(Row::new(ties, count, &query.key), ties, sides, read, context),
        };

        step.map(|found| {
            let place = (count, query.key.as_slice());
            let own = if query.key.is_empty() { None } else { self.visible_count(&query.key) };
            let precedes = own.is_some_and(|own| own > count);
            let is_wanted = |(key, count): &(&[u8], i64)| {
                (*key != query.key || mutant!("rows-around-a-key-have-it-twice")) && query.counts.contains(*count)
            };
            let rows: Vec<_> = found.rows().filter(is_wanted).collect();
            let split = rows.partition_point(|(key, count)| ties.compare((*count, *key), place).is_lt());
            let mut answer = Ranking {
                total: self.table.visible_totals().keys - u64::from(own.is_some()),
                positions: vec![found.position() - u64::from(precedes)],
                ..Ranking::default()
            };
            let wanted = split.saturating_sub(query.before as usize)..rows.len().min(split + query.after as usize);
            rows[wanted].iter().for_each(|(key, count)| answer.push(key, *count));
            answer
        })
    }

    /// The position of the place, and this many rows on either side. It may leave out those beyond the query's bounds.
    fn around_by_index(&mut self, ties: TieOrder, count: i64, query: &Around, sides: [u64; 2]) -> Option<Ranking> {
        let total = self.table.visible_totals().keys;
        let index = self.index(IndexOrder::ByCount)?;
        let preceding = index.preceding(ties, count, &query.key)?;
        let mut at_least = |count: Option<i64>| index.preceding(TieOrder::Descending, count?, &[]);
        let first = at_least(query.counts.maximum.checked_add(1)).unwrap_or(0).max(preceding.saturating_sub(sides[0]));
        let end = at_least(Some(query.counts.minimum)).unwrap_or(total).min(preceding + sides[1]);
        let rows = index.rows(ties, first.min(end)..end)?;
        self.table.charge(4 * TREE_WORK + rows.counts.len() / ROWS_PER_WORK);
        Some(Ranking { positions: vec![preceding], ..rows.into() })
    }

    fn around_by_pass(
        &mut self,
        place: Row,
        ties: TieOrder,
        [before, after]: [u64; 2],
        read: &mut OrderedRead,
        context: IndexContext<'_>,
    ) -> OrderedStep<Ranking> {
        let page_keys = self.table.page_keys_max();
        let plan = |read: &mut OrderedRead| {
            let spare = read.spare_rows(page_keys);
            let spare = if read.misses == 0 { spare.min(SPARE_ROWS_FIRST as u64) } else { spare };
            let [above, below] = [before, after].map(|rows| if rows == 0 { 0 } else { rows + spare });
            Found::Window(Window::new(ties, Some(place), above, below))
        };
        let pass = self.continue_pass(read, context.ledger, plan).filter(|pass| pass.borrow().is_done());
        let Some(pass) = pass else { return OrderedStep::Unfinished };
        let Found::Window(window) = &pass.borrow().found else { unreachable!("a read keeps its kind") };
        read.pass = None;

        // Changes may have left a side with fewer rows than the table has there.
        let following = self.table.visible_totals().keys - window.preceding;
        if window.above < before.min(window.preceding) || window.rows.len() as u64 - window.above < after.min(following)
        {
            read.misses += 1;
            return if read.misses == MISSES_MAX { OrderedStep::Unsettled } else { OrderedStep::Unfinished };
        }
        let mut found = Ranking { positions: vec![window.preceding], ..Ranking::default() };
        window.rows.iter().for_each(|row| found.push(&row.key, row.count));
        self.note_scan(IndexOrder::ByCount, window.preceding + after, context);
        OrderedStep::Answered(found)
    }
}
