//! Ranges and ranks of sorted sets. Each set is a namespace: its keys are the members, and their counts the scores.
//!
//! Shards rank the highest score first, and ties in descending order, as `ZREVRANGE` does. `ZRANGE` and `ZRANK` count
//! the same ranking from its end.
//!
//! | file | what it holds |
//! |---|---|
//! | `by_score` | `ZCOUNT`, and ranges by score |
//! | `around` | `DKC.AROUND` |
//! | `trim` | `ZREMRANGEBYSCORE` and `ZREMRANGEBYRANK` |
//! | `transaction` | `MULTI` on one member |
//! | `query`, `list` | the read of a command, and those of a round as one request |
//! | `timeline`, `named` | ranks between writes, and among the members of one query |

pub(super) mod around;
pub(super) mod by_score;
pub(super) mod list;
mod named;
pub(super) mod query;
pub(super) mod timeline;
pub(super) mod transaction;
pub(super) mod trim;

use std::ops::ControlFlow;

use super::reply::{self, Effect, Failure, Outcome};
use super::request::Call;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{NamespaceId, UnixSeconds};
use dkc_types::limits::TOP_KEYS_MAX;
use dkc_types::ranking::Ranking;
use dkc_wire::calls::rows::{WantedRows, top_for_range};
use dkc_wire::client::Reply;
use dkc_wire::resp::Replies;
use query::{Found, Query, Standing};

/// Rows to fetch first if only the size of the set limits a range, as in `0 -1`. The gateway reserves memory for a key
/// of the maximum size in each row.
const OPEN_RANGE_ROWS: u32 = 256;
const TOO_MANY_ROWS: &str = "ERR a range has at most 10,000 members; read the set in several ranges";

/// The members from one position to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RankRange {
    /// Positions from the highest score on. Those below 0 count from the end.
    start: i64,
    stop: i64,
    /// Whether the reply has the lowest score first.
    is_ascending: bool,
    with_scores: bool,
    /// The option `AT`.
    pub(super) at: Option<UnixSeconds>,
    /// How many rows to fetch, if an earlier reply had too few.
    rows: Option<u32>,
}

/// What an answer says about a range.
enum Ranked<'a> {
    /// These members with their scores, the highest first.
    Members(Vec<(&'a [u8], i64)>),
    /// This many rows have to be fetched.
    Wider(u32),
    /// It has more members than a reply may have.
    TooMany,
}

impl RankRange {
    /// The positions are those of the command: with `is_ascending`, 0 is the lowest score.
    pub(super) fn new(start: i64, stop: i64, is_ascending: bool, with_scores: bool) -> RankRange {
        // Position n from one end is position -n - 1 from the other.
        let (start, stop) = if is_ascending { (!stop, !start) } else { (start, stop) };
        RankRange { start, stop, is_ascending, with_scores, at: None, rows: None }
    }

    /// The same range in the period of a time.
    pub(super) fn at(self, at: Option<UnixSeconds>) -> RankRange {
        RankRange { at, ..self }
    }

    /// The next request to send.
    pub(super) fn call(self, namespace: NamespaceId, at: Option<UnixSeconds>) -> Call {
        let rows = self.rows_to_fetch();
        match u64::try_from(self.start).ok().and_then(|skipped| top_for_range(skipped, rows)) {
            // Without exact totals, a TopK need not wait for due keys below it.
            Some(k) => Call::TopDescending { namespace, at, k, keys_only: self.length_max().is_some() },
            None => Call::Rows(namespace, at, WantedRows::Range { start: self.start, rows }),
        }
    }

    /// The same as a query of a list.
    pub(super) fn query(self) -> Query {
        Query::Range { start: self.start, rows: self.rows_to_fetch() }
    }

    fn rows_to_fetch(self) -> u32 {
        self.rows.or(self.length_max()).unwrap_or(OPEN_RANGE_ROWS)
    }

    /// How many rows cover the range in a set of any size, if one request can have that many.
    fn length_max(self) -> Option<u32> {
        let (start, stop) = (i128::from(self.start), i128::from(self.stop));
        let length = match (start < 0, stop < 0) {
            (false, true) => return None,
            (true, false) => (stop + 1).min(-start),
            _ => stop - start + 1,
        };
        (length <= TOP_KEYS_MAX as i128).then_some(length.max(1) as u32)
    }

    /// What is left of the range once some of its members, but not all, are deleted.
    fn without(self, members: i64) -> RankRange {
        let start = if self.start < 0 { self.start + members } else { self.start };
        let stop = if self.stop < 0 { self.stop } else { self.stop - members };
        RankRange { start, stop, ..self }
    }

    /// Whether it counts from both ends, so that it shrinks with its set.
    fn spans_set(self) -> bool {
        self.start >= 0 && self.stop < 0
    }

    /// The positions as an ascending command has them.
    fn ascending(self) -> (i64, i64) {
        (!self.stop, !self.start)
    }

    /// The first and the last position in a set of this size. `None` if the range is empty.
    fn positions(self, members: u64) -> Option<(usize, usize)> {
        let members = i64::try_from(members).unwrap_or(i64::MAX);
        let position = |at: i64| if at < 0 { at + members } else { at };
        let (start, stop) = (position(self.start).max(0), position(self.stop).min(members - 1));
        (start <= stop).then_some((start as usize, stop as usize))
    }

    /// Takes the reply to its call. Breaks if it has written its own.
    pub(super) fn take(&mut self, call: &Call, outcome: Outcome<'_>, replies: &mut Replies<'_>) -> ControlFlow<()> {
        let ranked = match (call, outcome) {
            (&Call::TopDescending { k, .. }, Outcome::Reply(Reply::TopK(top))) => {
                // The totals may include due keys, but a short list is the whole set.
                let found = top.counts.len() as u64;
                let members = if found == u64::from(k) { top.totals.keys.max(found) } else { found };
                self.cut(members, 0, top.counts.len(), |place| (top.keys.key(place), top.counts[place]))
            }
            (Call::Rows(..), Outcome::Rows(list)) => {
                let row = |place| (list.keys.key(place), list.counts[place]);
                self.cut(list.total, list.preceding as usize, list.counts.len(), row)
            }
            _ => {
                Failure::Code(ErrorCode::Unknown).write(Effect::Reads, replies);
                return ControlFlow::Break(());
            }
        };
        self.conclude(ranked, replies)
    }

    /// The same for the answer to its query.
    pub(super) fn take_rows(&mut self, rows: &Ranking, replies: &mut Replies<'_>) -> ControlFlow<()> {
        self.conclude(self.find_in(rows), replies)
    }

    fn find_in(self, rows: &Ranking) -> Ranked<'_> {
        self.cut(rows.total, rows.position() as usize, rows.counts.len(), |place| {
            (rows.keys.key(place), rows.counts[place])
        })
    }

    fn conclude(&mut self, ranked: Ranked<'_>, replies: &mut Replies<'_>) -> ControlFlow<()> {
        match ranked {
            Ranked::Wider(rows) => {
                self.rows = Some(rows);
                return ControlFlow::Continue(());
            }
            Ranked::TooMany => replies.refusal(TOO_MANY_ROWS),
            Ranked::Members(mut members) => {
                if self.is_ascending {
                    members.reverse();
                }
                reply::members(&members, self.with_scores, replies);
            }
        }
        ControlFlow::Break(())
    }

    /// Cuts the range out of `rows` consecutive rows, which `preceding` others precede in a set of this many `members`.
    fn cut<'a>(
        self,
        members: u64,
        preceding: usize,
        rows: usize,
        row: impl Fn(usize) -> (&'a [u8], i64),
    ) -> Ranked<'a> {
        let Some((start, stop)) = self.positions(members) else { return Ranked::Members(Vec::new()) };
        let length = stop - start + 1;
        if length > TOP_KEYS_MAX {
            return Ranked::TooMany;
        }
        if start < preceding || stop - preceding >= rows {
            // The set may grow until the next read.
            return Ranked::Wider((length + length / 8).min(TOP_KEYS_MAX) as u32);
        }
        Ranked::Members((start - preceding..=stop - preceding).map(row).collect())
    }
}

/// `ZREVRANK` and `ZRANK`: a member's position in `ZREVRANGE` or `ZRANGE`.
#[derive(Debug)]
pub(super) struct MemberRank {
    is_ascending: bool,
    with_score: bool,
    /// The option `AT`.
    pub(super) at: Option<UnixSeconds>,
}

impl MemberRank {
    pub(super) fn new(is_ascending: bool, with_score: bool, at: Option<UnixSeconds>) -> MemberRank {
        MemberRank { is_ascending, with_score, at }
    }

    /// Its request, if it is not in a list.
    pub(super) fn call(namespace: NamespaceId, at: Option<UnixSeconds>, member: &[u8]) -> Call {
        Call::Rows(namespace, at, WantedRows::Key(member.to_vec()))
    }

    /// Writes the reply for the outcome of its call.
    pub(super) fn take(&self, outcome: Outcome<'_>, replies: &mut Replies<'_>) {
        match outcome {
            Outcome::Rows(row) => {
                self.reply(
                    row.counts.first().map(|score| Standing {
                        position: row.preceding,
                        score: *score,
                        members: row.total,
                    }),
                    replies,
                );
            }
            Outcome::Found(&Found::Standing(standing)) => self.reply(standing, replies),
            Outcome::Keys(..) => self.reply(None, replies),
            Outcome::Failed(failure) => failure.write(Effect::Reads, replies),
            Outcome::Reply(_) | Outcome::Found(_) => Failure::Code(ErrorCode::Unknown).write(Effect::Reads, replies),
        }
    }

    /// Writes a position and a score; `None` if the member does not exist.
    pub(super) fn reply(&self, found: Option<Standing>, replies: &mut Replies<'_>) {
        let found = found.map(|Standing { position, score, members }| {
            (if self.is_ascending { members.saturating_sub(position + 1) } else { position }, score)
        });
        match (found, self.with_score) {
            (None, false) => replies.nil(),
            (None, true) => replies.nil_array(),
            (Some((position, _)), false) => replies.integer(position as i64),
            (Some((position, score)), true) => {
                replies.array(2);
                replies.integer(position as i64);
                replies.score(score);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Call, NamespaceId, RankRange, WantedRows};

    fn first_call((start, stop): (i64, i64)) -> Call {
        RankRange::new(start, stop, false, false).call(NamespaceId(1), None)
    }

    #[test]
    fn only_a_range_that_depends_on_the_size_of_its_set_waits_for_all_due_keys() {
        let waits = |range| !matches!(first_call(range), Call::TopDescending { keys_only: true, .. });
        assert_eq!([(0, 9), (5, 900), (0, -1), (-3, 9), (0, 10_000)].map(waits), [false, false, true, true, true]);
    }

    #[test]
    fn a_range_fetches_few_rows_besides_its_own() {
        let rows = |range| match first_call(range) {
            Call::TopDescending { k, .. } => (0, k),
            Call::Rows(_, _, WantedRows::Range { start, rows }) => (start, rows),
            other => panic!("{other:?}"),
        };
        assert_eq!([(0, 9), (20, 29), (0, -1), (0, i64::MAX)].map(rows), [(0, 10), (0, 30), (0, 256), (0, 256)]);
        assert_eq!([(5_000, 5_009), (-5, -1), (-2, 5), (900, 3)].map(rows), [(5_000, 10), (-5, 5), (-2, 2), (900, 1)]);
    }
}
