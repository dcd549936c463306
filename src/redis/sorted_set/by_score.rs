//! `ZCOUNT`, and the members whose scores are within bounds.

use std::ops::ControlFlow;

use super::query::Query;
use super::{OPEN_RANGE_ROWS, Ranked};
use crate::reply;
use dkc_types::ids::UnixSeconds;
use dkc_types::limits::TOP_KEYS_MAX;
use dkc_types::ranking::Ranking;
use dkc_types::update::Bounds;
use dkc_wire::calls::rankings::QUERY_ROWS_MAX;
use dkc_wire::resp::Replies;

/// If a range without a limit has more members than were fetched, the next request fetches this many times as many.
const WIDENING_FACTOR: usize = 8;
const TOO_MANY_ROWS: &str = "ERR a range by score has at most 10,000 members, including those that LIMIT skips; narrow \
                             the scores, or continue from the last score that was read";

/// `ZCOUNT`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScoreCount {
    /// The minimum is above the maximum if no integer is within them.
    pub(crate) scores: Bounds,
    /// The option `AT`.
    pub(crate) at: Option<UnixSeconds>,
}

/// `ZRANGEBYSCORE` and its other forms.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScoreRange {
    scores: Bounds,
    is_ascending: bool,
    with_scores: bool,
    /// `LIMIT`: how many members are skipped, and how many are wanted with those.
    skipped: usize,
    end: usize,
    /// How many rows to fetch.
    rows: usize,
    /// The option `AT`.
    pub(crate) at: Option<UnixSeconds>,
}

impl ScoreRange {
    /// As in Redis, a negative offset selects nothing, and a negative count everything.
    pub(crate) fn new(
        scores: Bounds,
        (offset, count): (i64, i64),
        is_ascending: bool,
        with_scores: bool,
        at: Option<UnixSeconds>,
    ) -> ScoreRange {
        let (skipped, end) = match usize::try_from(offset) {
            Ok(skipped) if count != 0 && scores.minimum <= scores.maximum => {
                (skipped, skipped.saturating_add(count.try_into().unwrap_or(usize::MAX)))
            }
            _ => (0, 0),
        };
        // A gateway would refuse to read no rows, but it still has to check the period.
        let rows = if end <= TOP_KEYS_MAX { end.max(1) } else { OPEN_RANGE_ROWS as usize };
        ScoreRange { scores, is_ascending, with_scores, skipped, end, rows, at }
    }

    pub(crate) fn query(self) -> Query {
        let rows = self.rows as u32;
        match self.scores.maximum {
            i64::MAX if !self.is_ascending => Query::Range { start: 0, rows },
            _ => Query::Scores { scores: self.scores, is_ascending: self.is_ascending, rows },
        }
    }

    /// The members in the answer to its query, in the order of the reply.
    pub(super) fn find_in(self, rows: &Ranking) -> Ranked<'_> {
        // A range of positions may have been joined with others, and have more rows.
        let mut members: Vec<_> = rows.rows().filter(|(_, score)| self.scores.contains(*score)).collect();
        if self.is_ascending {
            members.reverse();
        }
        members.truncate(self.end);
        match members.len() {
            found if found > TOP_KEYS_MAX => Ranked::TooMany,
            found if found >= self.rows && found < self.end => {
                Ranked::Wider((WIDENING_FACTOR * found).min(QUERY_ROWS_MAX) as u32)
            }
            found => Ranked::Members(members.split_off(self.skipped.min(found))),
        }
    }

    pub(super) fn widen(&mut self, rows: u32) {
        self.rows = rows as usize;
    }

    /// Takes the answer to its query. Breaks if it has written its reply.
    pub(crate) fn take_rows(&mut self, rows: &Ranking, replies: &mut Replies<'_>) -> ControlFlow<()> {
        match self.find_in(rows) {
            Ranked::Wider(rows) => {
                self.widen(rows);
                return ControlFlow::Continue(());
            }
            Ranked::TooMany => replies.refusal(TOO_MANY_ROWS),
            Ranked::Members(members) => reply::members(&members, self.with_scores, replies),
        }
        ControlFlow::Break(())
    }
}
