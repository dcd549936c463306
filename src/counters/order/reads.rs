//! Reads by rank and by prefix, in bounded steps. Each step first tries an index, so a read that is scanning ends as soon
//! as a build does. An answer describes the state of the table at the last step, without the hidden keys.
//!
//! **Offsets without an index.** A pass counts the rows before a pivot, and keeps those near it. So it needs a pivot
//! near the offset. Pages are in hash order, which makes the first few a random sample, and a pass over them estimates
//! that pivot. If the whole pass then misses the offset, it still knows by how much, and the next estimate begins at its
//! pivot. Each miss doubles the number of rows that a pass keeps, up to a limit.

use std::cell::RefCell;
use std::ops::Range;
use std::rc::{Rc, Weak};

use super::pass::{Found, Matches, Pass, Row, Tally, Window};
use super::{IndexContext, IndexLedger, IndexOrder};
use crate::{Counters, Top};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{PREFIX_KEYS_MAX, RANK_ROWS_MAX, TOP_KEYS_MAX};
use dkc_types::ranking::{Anchor, PrefixRows, RankQuery, RankWindow, TieOrder, Wanted};

/// Passes of one table at a time. Other reads wait, which bounds the cost of a change.
const PASSES_MAX: usize = 4;
/// Once the passes of a store may keep this many rows, further ones wait. That bounds their memory.
pub(super) const PASS_ROWS_MAX: u64 = 16_384;
/// A read gives up after this many passes over the whole table.
pub(super) const MISSES_MAX: u32 = 24;
/// Spare rows that a pass keeps on each side of its pivot, at most.
const SPARE_ROWS_MAX: u64 = 16_384;
/// Spare rows of a read's first pass, and of a read of the candidate set for the end of a tie.
pub(super) const SPARE_ROWS_FIRST: usize = 32;
/// Rows that are read from an index in one unit of work.
pub(super) const ROWS_PER_WORK: usize = 4;
/// Keys that one step of a scan takes from an index, at most.
const LISTED_KEYS_MAX: usize = 512;

/// The rows that a read's first pass keeps on each side, beyond the `after` rows that it wants.
pub(super) fn first_margin(spare: u64, after: u64) -> u64 {
    spare.min(SPARE_ROWS_FIRST as u64) + after / 4
}

/// The progress of a read. Each of its steps gets the same one.
#[derive(Default)]
pub struct OrderedRead {
    pub(super) pass: Option<Rc<RefCell<Pass>>>,
    /// What its next pass collects, until that begins.
    planned: Option<Found>,
    /// Set if the pass only estimates a pivot: by how many rows that follows its own pivot.
    distance: Option<i64>,
    /// The count of its anchor when its tally was planned.
    anchor_count: i64,
    pub(super) misses: u32,
    /// Whether the candidate set has failed to show the end of a tie.
    is_tied: bool,
    /// Its query with the counts of its keys, if the shard has read them (`whole`).
    pub(super) placed: Option<Wanted>,
}

/// The result of a step of a read.
#[derive(Debug, PartialEq, Eq)]
pub enum OrderedStep<T> {
    /// The read has ended.
    Answered(T),
    /// The read needs more steps.
    Unfinished,
    /// The table has no index, and the requested rows kept moving out of the reach of its passes.
    Unsettled,
}

impl<T> OrderedStep<T> {
    /// Converts the answer.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> OrderedStep<U> {
        match self {
            OrderedStep::Answered(answer) => OrderedStep::Answered(convert(answer)),
            OrderedStep::Unfinished => OrderedStep::Unfinished,
            OrderedStep::Unsettled => OrderedStep::Unsettled,
        }
    }
}

/// A [`RankQuery`] in the current state of the table.
#[derive(Clone, Copy)]
struct Target<'a> {
    query: &'a RankQuery,
    /// The count and the key of the anchor, unless it is an offset.
    pair: Option<(i64, &'a [u8])>,
    /// The offset, or 0.
    offset: u64,
    after: u64,
    total: u64,
}

impl Target<'_> {
    fn positions(self, preceding: u64) -> Range<u64> {
        preceding..self.total.min(preceding + self.after).max(preceding)
    }

    fn answer(self, preceding: u64, count: Option<i64>, rows: RankWindow) -> RankWindow {
        let count = count.filter(|_| matches!(self.query.anchor, Anchor::Key(_)));
        RankWindow { preceding, total: self.total, count, ..rows }
    }

    /// The answer, if a window of the whole table has all its rows.
    fn answer_from(self, window: &mut Window) -> Option<RankWindow> {
        // The key of an anchor may have changed during the pass. It keeps the count that the others were compared with.
        let pivot = window.pivot.clone();
        if let (Anchor::Key(_), Some((count, key)), Some(pivot)) = (&self.query.anchor, self.pair, &pivot) {
            window.remove(count, key);
            window.add(pivot.count, key);
        }

        let positions = self.positions(if self.pair.is_some() { window.preceding } else { self.offset });
        let skipped = positions.start.checked_sub(window.preceding - window.above)?;
        let wanted = (positions.end - positions.start) as usize;
        let mut rows = RankWindow::default();
        for row in window.rows.iter().skip(skipped as usize).take(wanted) {
            rows.keys.push(&row.key);
            rows.counts.push(row.count);
        }
        (rows.counts.len() == wanted).then(|| self.answer(positions.start, pivot.map(|pivot| pivot.count), rows))
    }
}

impl Counters {
    /// One step of a read by rank.
    pub fn rank_step(
        &mut self,
        query: &RankQuery,
        read: &mut OrderedRead,
        context: IndexContext<'_>,
    ) -> OrderedStep<RankWindow> {
        if self.continue_survey().is_some() {
            return OrderedStep::Unfinished;
        }
        let total = self.table.visible_totals().keys;
        let after = u64::from(query.after).min(RANK_ROWS_MAX as u64);
        let without_rows = |preceding| OrderedStep::Answered(RankWindow { preceding, total, ..RankWindow::default() });
        let (pair, offset) = match &query.anchor {
            Anchor::Offset(offset) if *offset >= total || after == 0 => return without_rows(total.min(*offset)),
            Anchor::Offset(offset) => (None, *offset),
            Anchor::Pair(count, key) => (Some((*count, key.as_slice())), 0),
            Anchor::Key(key) => match self.visible_count(key) {
                Some(count) => (Some((count, key.as_slice())), 0),
                None => return without_rows(0),
            },
        };

        let target = Target { query, pair, offset, after, total };
        if let Some(answer) = self.rank_by_index(target) {
            self.note_indexed_read(IndexOrder::ByCount, context);
            return OrderedStep::Answered(answer);
        }
        let step = match pair {
            Some(pair) if after == 0 => self.rank_by_tally(target, pair, read, context.ledger),
            _ => self.rank_by_pass(target, read, context.ledger),
        };
        match &step {
            OrderedStep::Answered(answer) => self.note_scan(IndexOrder::ByCount, answer.preceding + after, context),
            OrderedStep::Unsettled => self.note_scan(IndexOrder::ByCount, total, context),
            OrderedStep::Unfinished => {}
        }
        step
    }

    fn rank_by_index(&mut self, target: Target<'_>) -> Option<RankWindow> {
        let (index, ties) = (self.index(IndexOrder::ByCount)?, target.query.ties);
        let preceding = target.pair.map_or(Some(target.offset), |(count, key)| index.preceding(ties, count, key))?;
        let rows = index.rows(ties, target.positions(preceding))?;
        self.table.charge(rows.counts.len() / ROWS_PER_WORK);
        Some(target.answer(preceding, target.pair.map(|(count, _)| count), rows))
    }

    /// Visits a page for a read that wants the position of a row, and no rows.
    fn rank_by_tally(
        &mut self,
        target: Target<'_>,
        (count, key): (i64, &[u8]),
        read: &mut OrderedRead,
        ledger: &IndexLedger,
    ) -> OrderedStep<RankWindow> {
        let plan = |read: &mut OrderedRead| {
            read.anchor_count = count;
            Found::Tally(Tally::new(vec![Row::new(target.query.ties, count, key)]))
        };
        let pass = self.continue_pass(read, ledger, plan).filter(|pass| pass.borrow().is_done());
        let Some(pass) = pass else { return OrderedStep::Unfinished };
        let Found::Tally(tally) = &pass.borrow().found else { unreachable!("a read keeps its kind") };
        read.pass = None;

        // The key of an anchor may have risen during the pass. It keeps the count that the others were compared with.
        let preceding = tally.preceding(read.anchor_count, key) - u64::from(count > read.anchor_count);
        OrderedStep::Answered(target.answer(preceding, Some(read.anchor_count), RankWindow::default()))
    }

    /// Visits a page for a read by rank, and decides what follows if that ends the pass.
    fn rank_by_pass(
        &mut self,
        target: Target<'_>,
        read: &mut OrderedRead,
        ledger: &IndexLedger,
    ) -> OrderedStep<RankWindow> {
        let page_keys = self.table.page_keys_max();
        let Some(pass) = self.continue_pass(read, ledger, |read| read.plan(target, page_keys, None, 0)) else {
            return OrderedStep::Unfinished;
        };
        let mut pass = pass.borrow_mut();
        let (is_done, visited) = (pass.is_done(), pass.visited);
        let Found::Window(window) = &mut pass.found else { unreachable!("a read keeps its kind") };

        if is_done {
            if let Some(answer) = target.answer_from(window) {
                read.pass = None;
                return OrderedStep::Answered(answer);
            }
            read.misses += 1;
            if read.misses == MISSES_MAX {
                return OrderedStep::Unsettled;
            }
            read.planned = Some(read.plan(target, page_keys, window.pivot.take(), window.preceding));
        } else if let Some(distance) = read.distance {
            // The sample suffices once it has as many rows between the pivot and the offset as a pass keeps.
            let (spare, rows) = (read.spare_rows(page_keys), i128::from(distance) * i128::from(visited));
            let rows = (rows / i128::from(target.total)) as i64;
            if rows.unsigned_abs() >= spare {
                let number = window.above.saturating_add_signed(rows) as usize;
                let pivot = window.rows.iter().nth(number).or(window.rows.last()).or(window.pivot.as_ref()).cloned();
                read.distance = None;
                read.planned = Some(Found::Window(Window::new(target.query.ties, pivot, spare, spare + target.after)));
            }
        }
        read.pass.take_if(|_| read.planned.is_some());
        OrderedStep::Unfinished
    }

    /// Visits the next page of a read's pass, and begins the pass if need be. `None` if the read has to wait.
    pub(super) fn continue_pass(
        &mut self,
        read: &mut OrderedRead,
        ledger: &IndexLedger,
        plan_first: impl FnOnce(&mut OrderedRead) -> Found,
    ) -> Option<Rc<RefCell<Pass>>> {
        // The pass is void if the table was replaced, or has stopped reporting its changes.
        let ordered = self.ordered.get_or_insert_default();
        read.pass.take_if(|pass| !ordered.passes.iter().any(|known| known.as_ptr() == Rc::as_ptr(pass)));
        ordered.forget_ended_passes();

        if read.pass.is_none() {
            let may_be_joined = matches!(read.planned, Some(Found::Tally(_)));
            let found = read.planned.take().unwrap_or_else(|| plan_first(read));
            read.pass = ordered.passes.iter().filter_map(Weak::upgrade).find(|pass| pass.borrow_mut().join(&found));
            if read.pass.is_some() {
                return None;
            }

            let needs_no_room = found.rows_max() <= 1 || self.table.page_count() == 1;
            if ordered.passes.len() >= PASSES_MAX || !(needs_no_room || ledger.totals().pass_rows < PASS_ROWS_MAX) {
                read.planned = Some(found);
                return None;
            }
            let pass = Rc::new(RefCell::new(Pass::new(found, &self.table, ledger)));
            ordered.passes.push(Rc::downgrade(&pass));
            read.pass = Some(pass);
            self.update_watch();

            // Reads take turns, so every waiting read can join this scan before its next step.
            if may_be_joined {
                return None;
            }
        }
        read.pass.clone().inspect(|pass| pass.borrow_mut().visit_page(&self.table))
    }

    /// One step of [`Counters::top`] with equal counts in descending order of their keys. It needs an index or a pass
    /// only if a long tie crosses the end of the answer.
    pub fn top_descending_step(
        &mut self,
        k: usize,
        read: &mut OrderedRead,
        context: IndexContext<'_>,
    ) -> OrderedStep<Top> {
        if self.continue_survey().is_some() {
            return OrderedStep::Unfinished;
        }
        let total = self.table.visible_totals().keys;
        let k = total.min(k as u64) as usize;
        let top_of = |keys, counts| Top { keys, counts, exhausted: k as u64 == total };
        if k == 0 {
            return OrderedStep::Answered(top_of(PackedKeys::default(), Vec::new()));
        }
        let wider = (k + SPARE_ROWS_FIRST.min(self.table.page_keys_max())).min(TOP_KEYS_MAX.max(k));

        if let Some(index) = self.index(IndexOrder::ByCount)
            && let Some(rows) = index.rows(TieOrder::Descending, 0..k as u64)
        {
            // A read that the candidate set could have answered does not keep the index alive.
            if rows.counts.last().is_some_and(|count| index.at_least(*count) >= wider as u64) {
                self.note_indexed_read(IndexOrder::ByCount, context);
            }
            self.table.charge(k / ROWS_PER_WORK);
            return OrderedStep::Answered(top_of(rows.keys, rows.counts));
        }

        if !read.is_tied {
            let Some(Top { keys, mut counts, exhausted }) = self.top_step(wider) else {
                return OrderedStep::Unfinished;
            };
            if exhausted || counts.get(k - 1) > counts.last() {
                let keys = with_ties_reversed(keys, &counts, k);
                counts.truncate(k);
                return OrderedStep::Answered(top_of(keys, counts));
            }
            read.is_tied = true;
        }
        let query = RankQuery { anchor: Anchor::Offset(0), ties: TieOrder::Descending, after: k as u32 };
        self.rank_step(&query, read, context).map(|rows| top_of(rows.keys, rows.counts))
    }

    /// One step of a read of all keys with a prefix. The answer is `None` if they are more than [`PREFIX_KEYS_MAX`], or
    /// take more than `bytes_max`. Without an index it may also be `None` if that was so earlier in the read.
    pub fn prefix_step(
        &mut self,
        prefix: &[u8],
        bytes_max: usize,
        read: &mut OrderedRead,
        context: IndexContext<'_>,
    ) -> OrderedStep<Option<PrefixRows>> {
        let mut keys = PackedKeys::default();
        let index = self.index(IndexOrder::ByKey).filter(|index| index.is_whole());
        let is_indexed = index.is_some();
        if let Some(index) = index {
            let positions = index.matches(prefix);
            if positions.end - positions.start > PREFIX_KEYS_MAX as u64 {
                return OrderedStep::Answered(None);
            }
            keys = index.keys(positions);
            self.table.charge(keys.len() / ROWS_PER_WORK);
            if keys.iter().map(PrefixRows::row_bytes).sum::<usize>() > bytes_max {
                return OrderedStep::Answered(None);
            }
        } else {
            let begin = |_: &mut OrderedRead| Found::Matches(Matches::new(prefix, PREFIX_KEYS_MAX, bytes_max));
            let Some(pass) = self.continue_pass(read, context.ledger, begin) else { return OrderedStep::Unfinished };
            let pass = pass.borrow();
            let Found::Matches(matches) = &pass.found else { unreachable!("a read keeps its kind") };
            match &matches.keys {
                None => return OrderedStep::Answered(None),
                Some(_) if !pass.is_done() => return OrderedStep::Unfinished,
                Some(found) => found.iter().for_each(|key| keys.push(key)),
            }
        }

        self.note_listing(keys.len() as u64, is_indexed, context);
        let (mut counts, mut deadlines) = (Vec::with_capacity(keys.len()), Vec::with_capacity(keys.len()));
        self.look_up_keys(&keys, |state| {
            counts.push(state.count);
            deadlines.push(state.deadline);
        });
        OrderedStep::Answered(Some(PrefixRows { keys, counts, deadlines }))
    }

    /// Whether an index finds this many keys faster than a scan.
    fn is_selective(&self, keys: u64) -> bool {
        keys <= self.len() / 2
    }

    /// Notes a read that has found this many keys with a prefix.
    pub(crate) fn note_listing(&mut self, keys: u64, is_indexed: bool, context: IndexContext<'_>) {
        match (self.is_selective(keys), is_indexed) {
            (true, true) => self.note_indexed_read(IndexOrder::ByKey, context),
            (true, false) => self.note_scan(IndexOrder::ByKey, 0, context),
            (false, _) => {}
        }
    }

    /// The next keys with a prefix after a key, ascending, and whether they are the last. `None` if there is no index, or
    /// if a scan would be faster.
    pub(crate) fn list(&mut self, prefix: &[u8], after: Option<&[u8]>) -> Option<(PackedKeys, bool)> {
        let keys_max = LISTED_KEYS_MAX.min(self.table.page_keys_max()) as u64;
        let index = self.index(IndexOrder::ByKey).filter(|index| index.is_whole())?;
        let Range { start, end } = index.matches(prefix);
        let start = after.map_or(start, |key| index.position_after(key));
        let keys = index.keys(start..end.min(start + keys_max));
        self.is_selective(end - start).then_some((keys, end <= start + keys_max))
    }
}

impl OrderedRead {
    /// Whether it needs a pass that has not begun.
    #[must_use]
    pub fn awaits_pass(&self) -> bool {
        self.planned.is_some()
    }

    /// How many rows a pass keeps for the error of an estimate, and for changes.
    pub(super) fn spare_rows(&self, page_keys: usize) -> u64 {
        ((page_keys as u64) << self.misses).min(SPARE_ROWS_MAX)
    }

    /// What the next pass collects. For an offset it starts from a pivot that had this many rows before it.
    fn plan(&mut self, target: Target<'_>, page_keys: usize, pivot: Option<Row>, preceding: u64) -> Found {
        let (ties, spare) = (target.query.ties, self.spare_rows(page_keys));
        let margin = if self.misses == 0 { first_margin(spare, target.after) } else { spare };
        self.distance = None;
        if let Some((count, key)) = target.pair {
            return Found::Window(Window::new(ties, Some(Row::new(ties, count, key)), 0, target.after + margin));
        }

        let (above, below) = (preceding.saturating_sub(target.offset), target.offset.saturating_sub(preceding));
        if above.max(below) <= 2 * spare {
            return Found::Window(Window::new(ties, pivot, above + margin, below + target.after + margin));
        }
        // The sample ends with a page, which can add as many rows again.
        self.distance = Some(below as i64 - above as i64);
        Found::Window(Window::new(ties, pivot, above.min(2 * spare), below.min(2 * spare)))
    }
}

/// The first `limit` keys after each run of equal counts has been reversed.
fn with_ties_reversed(mut keys: PackedKeys, counts: &[i64], limit: usize) -> PackedKeys {
    if counts.array_windows().take(limit).all(|[one, next]| one != next) {
        keys.ends.truncate(limit);
        keys.bytes.truncate(keys.ends.last().map_or(0, |end| *end as usize));
        return keys;
    }
    let mut end = 0;
    let numbers = counts.chunk_by(|one, other| one == other).flat_map(|tie| {
        end += tie.len();
        (end - tie.len()..end).rev()
    });
    let mut reversed = PackedKeys::with_capacity(limit.min(keys.len()), keys.bytes.len());
    numbers.take(limit).for_each(|number| reversed.push(keys.key(number)));
    reversed
}
