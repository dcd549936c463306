//! Sorted sets. Each is a namespace: its keys are the members, and their counts the scores.
//!
//! Redis returns equal scores in descending byte order of the members, and TopK in ascending order. So a range ends
//! behind the last of its equal scores before it is turned around; see [`RankRange`]. Only if these are not all among
//! the 10,000 highest, they stay in ascending order.

use super::reply::{Effect, Failure, KeyResult, NO_TOTALS, Outcome};
use super::request::Call;
use crate::types::error::ErrorCode;
use crate::types::ids::{NamespaceId, UnixSeconds};
use crate::types::limits::TOP_KEYS_MAX;
use crate::wire::client::{Reply, TopKReply};
use crate::wire::resp::Replies;
use std::ops::ControlFlow;

/// Extra rows to fetch, for ties.
const TIES_EXPECTED: usize = 32;
/// If there are more ties, the next request fetches this many times as many rows.
const WIDENING_FACTOR: u32 = 8;
/// Rows to fetch first if only the size of the set limits a range, as in `0 -1`. The gateway reserves memory for a key
/// of the maximum size in each row.
const OPEN_RANGE_ROWS: u32 = 256;

/// The members from one position to another, the highest score first. Positions below 0 count from the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RankRange {
    start: i64,
    stop: i64,
    pub(super) with_scores: bool,
    /// The option `AT`.
    pub(super) at: Option<UnixSeconds>,
    /// How many of the highest counts to fetch.
    rows: u32,
}

/// What an answer says about a range.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Ranked<'a> {
    /// These members, with their scores.
    Members(Vec<(&'a [u8], i64)>),
    /// More counts have to be fetched.
    Wider(RankRange),
    /// There is no answer.
    Refused(&'static str),
}

impl RankRange {
    pub(super) fn new(start: i64, stop: i64, with_scores: bool) -> RankRange {
        let last = usize::try_from(stop).ok().filter(|last| start >= 0 && *last < TOP_KEYS_MAX);
        let rows = last.map_or(OPEN_RANGE_ROWS, rows_up_to);
        RankRange { start, stop, with_scores, at: None, rows }
    }

    /// The same range in the period of a time.
    pub(super) fn at(self, at: Option<UnixSeconds>) -> RankRange {
        RankRange { at, ..self }
    }

    pub(super) fn call(self, namespace: NamespaceId, period: Option<UnixSeconds>) -> Call {
        top_call(namespace, period, self.rows, self.start < 0 || !(0..TOP_KEYS_MAX as i64).contains(&self.stop))
    }

    /// Cuts the range out of the highest counts, or asks for more of them.
    pub(super) fn of(self, top: &TopKReply) -> Ranked<'_> {
        // Positions below 0 count from the end, so they need the size of the set.
        let found = top.counts.len();
        let is_whole = has_all_members(top, self.rows);
        let members = match (is_whole, top.totals) {
            (true, _) => found as i64,
            (false, Some(totals)) => i64::try_from(totals.keys).unwrap_or(i64::MAX),
            (false, None) => return Ranked::Refused(NO_TOTALS),
        };
        let position = |at: i64| if at < 0 { at.saturating_add(members) } else { at };
        let start = position(self.start).max(0);
        let stop = position(self.stop).min(members - 1);
        if start > stop {
            return Ranked::Members(Vec::new());
        }
        let (start, stop) = (start as usize, stop as usize);

        // Members with the last score may follow those that were found.
        let is_complete = is_whole || (stop < found && top.counts[stop] > top.counts[found - 1]);
        match (is_complete, self.rows as usize) {
            (true, _) => {}
            (false, TOP_KEYS_MAX) if stop < found => {}
            (false, TOP_KEYS_MAX) => {
                return Ranked::Refused("ERR only the 10,000 highest scores can be read by position");
            }
            (false, _) => {
                let rows = (WIDENING_FACTOR * self.rows).max(rows_up_to(stop)).min(TOP_KEYS_MAX as u32);
                return Ranked::Wider(RankRange { rows, ..self });
            }
        }

        // Turn each group of equal scores into the order of Redis. A group that may be incomplete stays as it is.
        let end = stop + top.counts[stop..].partition_point(|count| *count == top.counts[stop]);
        let mut ranked: Vec<(&[u8], i64)> = top.keys.iter().zip(top.counts[..end].iter().copied()).collect();
        let unfinished = if is_complete { None } else { top.counts.last().copied() };
        for ties in ranked.chunk_by_mut(|(_, one), (_, other)| one == other) {
            if unfinished != Some(ties[0].1) {
                ties.reverse();
            }
        }

        ranked.truncate(stop + 1);
        ranked.drain(..start);
        Ranked::Members(ranked)
    }
}

/// `ZREVRANK`: a member's position in `ZREVRANGE`.
#[derive(Debug)]
pub(super) struct MemberRank {
    with_score: bool,
    /// The option `AT`.
    pub(super) at: Option<UnixSeconds>,
    /// How many of the highest counts to fetch. `None` until the member is known to exist.
    rows: Option<u32>,
}

impl MemberRank {
    pub(super) fn new(with_score: bool, at: Option<UnixSeconds>) -> MemberRank {
        MemberRank { with_score, at, rows: None }
    }

    pub(super) fn call(&self, namespace: NamespaceId, period: Option<UnixSeconds>) -> Call {
        self.rows.map_or(Call::Read(namespace, period), |rows| top_call(namespace, period, rows, false))
    }

    /// Takes the outcome of its call. Breaks if it has written its reply.
    pub(super) fn take(&mut self, member: &[u8], outcome: Outcome<'_>, replies: &mut Replies<'_>) -> ControlFlow<()> {
        match (outcome, self.rows) {
            (Outcome::Reply(Reply::TopK(top)), Some(rows)) => return self.search(member, top, rows, replies),
            (Outcome::Keys([KeyResult { code: ErrorCode::Ok, .. }], _), _) => {
                self.rows = Some(OPEN_RANGE_ROWS);
                return ControlFlow::Continue(());
            }
            (Outcome::Keys(..), _) => self.reply(None, replies),
            (Outcome::Failed(failure), _) => failure.write(Effect::Reads, replies),
            _ => Failure::Code(ErrorCode::Unknown).write(Effect::Reads, replies),
        }
        ControlFlow::Break(())
    }

    /// Writes a position and a score; `None` if the member does not exist.
    pub(super) fn reply(&self, found: Option<(usize, i64)>, replies: &mut Replies<'_>) {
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

    /// Looks for the member among the highest counts. Continues if more rows are needed.
    fn search(&mut self, member: &[u8], top: &TopKReply, rows: u32, replies: &mut Replies<'_>) -> ControlFlow<()> {
        let is_whole = has_all_members(top, rows);
        match top.keys.iter().position(|key| key == member).map(|position| (position, top.counts[position])) {
            // All members with its score are there. Redis has them in the reverse order.
            Some((position, score)) if is_whole || top.counts.last() != Some(&score) => {
                let higher = top.counts.partition_point(|count| *count > score);
                let later_ties = top.counts[position + 1..].partition_point(|count| *count == score);
                self.reply(Some((higher + later_ties, score)), replies);
            }
            None if is_whole => self.reply(None, replies),
            _ if rows < TOP_KEYS_MAX as u32 => {
                self.rows = Some((WIDENING_FACTOR * rows).min(TOP_KEYS_MAX as u32));
                return ControlFlow::Continue(());
            }
            Some(found) => self.reply(Some(found), replies),
            None => replies.refusal("ERR only the 10,000 highest scores have a rank"),
        }
        ControlFlow::Break(())
    }
}

/// The call for this many rows. Without exact totals it need not wait for due keys below them. At the limit of rows,
/// only the totals tell whether the set has more members.
fn top_call(namespace: NamespaceId, at: Option<UnixSeconds>, rows: u32, needs_size: bool) -> Call {
    let keys_only = !needs_size && (rows as usize) < TOP_KEYS_MAX;
    Call::Top { namespace, at, k: rows, last_seconds: None, keys_only }
}

/// Whether the reply to a request for this many rows has the whole set.
fn has_all_members(top: &TopKReply, rows: u32) -> bool {
    top.counts.len() < rows as usize || top.totals.is_some_and(|totals| totals.keys == top.counts.len() as u64)
}

/// How many rows to fetch for a range that ends at this position.
fn rows_up_to(last: usize) -> u32 {
    last.saturating_add(1 + TIES_EXPECTED).min(TOP_KEYS_MAX) as u32
}

#[cfg(test)]
mod tests {
    use super::{Call, NamespaceId, RankRange, Ranked, TOP_KEYS_MAX, TopKReply};
    use crate::types::totals::Totals;

    /// Reads a range of a set without ties. Returns the `k` of each request, and the number of members unless it is
    /// refused.
    fn read(members: u32, start: i64, stop: i64) -> (Vec<u32>, Option<usize>) {
        let (mut range, mut requests) = (RankRange::new(start, stop, false), Vec::new());
        loop {
            requests.push(range.rows);
            let totals = Some(Totals { keys: members.into(), sum: 0 });
            let mut top = TopKReply { totals, ..TopKReply::default() };
            for rank in 0..members.min(range.rows) {
                top.keys.push(&rank.to_be_bytes());
                top.counts.push(-i64::from(rank));
            }
            match range.of(&top) {
                Ranked::Wider(wider) => range = wider,
                Ranked::Members(found) => return (requests, Some(found.len())),
                Ranked::Refused(_) => return (requests, None),
            }
        }
    }

    #[test]
    fn only_a_range_that_depends_on_the_size_of_its_set_waits_for_all_due_keys() {
        let waits = |(start, stop)| {
            matches!(RankRange::new(start, stop, false).call(NamespaceId(1), None), Call::Top { keys_only: false, .. })
        };
        assert_eq!([(0, 9), (5, 900), (0, -1), (-3, 9), (0, 9_999)].map(waits), [false, false, true, true, true]);
    }

    #[test]
    fn an_open_range_fetches_few_rows_of_a_small_set() {
        assert_eq!(read(3, 0, -1), (vec![256], Some(3)));
        assert_eq!(read(3, -2, 5), (vec![256], Some(2)));
        assert_eq!(read(3, 0, i64::MAX), (vec![256], Some(3)));
        assert_eq!(read(300, 0, -1), (vec![256, 2_048], Some(300)));
        assert_eq!(read(3_000, -5, -1), (vec![256, 3_032], Some(5)));
        assert_eq!(read(20_000, 0, -1), (vec![256, TOP_KEYS_MAX as u32], None));
        assert_eq!(read(20_000, 0, 9), (vec![42], Some(10)));
    }
}
