//! `ZREMRANGEBYSCORE` and `ZREMRANGEBYRANK`: a read of the members, and then a conditional delete of each.
//!
//! They are not atomic. But a member is deleted only if its score is still in the range or, by rank, has not changed. So
//! a member that has just risen stays. The rows and the size of the set come from one reply, and the deletes go to the
//! period of that reply.

use std::ops::ControlFlow;

use super::by_score::ScoreRange;
use super::query::Found;
use super::{RankRange, Ranked};
use crate::reply::{self, Effect, Failure, KeyResult, Outcome};
use crate::request::{Call, Size};
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{NamespaceId, UnixSeconds};
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, DeadlineGuard, Guard, Operations};
use dkc_types::ranking::Ranking;
use dkc_types::update::Bounds;
use dkc_wire::resp::Replies;

const TOO_MANY_ROWS: &str = "ERR at most 10,000 members can be removed at once, and none was; remove them in steps, as \
                             with ZREMRANGEBYRANK key 0 9999. ZCARD and ZCOUNT say how many there are";

/// The progress of a command that removes a range.
#[derive(Debug)]
pub(crate) struct Trim {
    range: Selected,
    /// The table that `members` are from. `None` until they are read.
    table: Option<(NamespaceId, Option<UnixSeconds>)>,
    members: Ranking,
    /// How many of them were answered.
    done: usize,
    removed: i64,
}

#[derive(Debug)]
enum Selected {
    ByRank(RankRange),
    ByScore(ScoreRange, Bounds),
}

impl Trim {
    /// The positions count from the lowest score.
    pub(crate) fn by_rank(start: i64, stop: i64) -> Trim {
        Trim::new(Selected::ByRank(RankRange::new(start, stop, true, false)))
    }

    pub(crate) fn by_score(scores: Bounds) -> Trim {
        Trim::new(Selected::ByScore(ScoreRange::new(scores, (0, -1), false, false, None), scores))
    }

    fn new(range: Selected) -> Trim {
        Trim { range, table: None, members: Ranking::default(), done: 0, removed: 0 }
    }

    /// About how much memory the members that it has read take.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.members.keys.size_bytes() + size_of_val(self.members.counts.as_slice())
    }

    /// The next request. It reads again if the set was dropped, and another has its name.
    pub(crate) fn call(&mut self, namespace: NamespaceId) -> Call {
        match (self.table, &self.range) {
            (Some((read, period)), _) if read == namespace => {
                Call::Remove(namespace, period, self.next_members().count())
            }
            (_, Selected::ByRank(range)) => Call::Query(namespace, None, range.query()),
            (_, Selected::ByScore(range, _)) => Call::Query(namespace, None, range.query()),
        }
    }

    /// The members that fit into the next request, each with the scores at which it is deleted.
    fn next_members(&self) -> impl Iterator<Item = (&[u8], Bounds)> {
        let mut size = Size::default();
        let fits = move |(member, _): &(&[u8], i64)| {
            size = size.plus(Size::of_keys([*member].into_iter()));
            size.fits()
        };
        self.members.rows().skip(self.done).take_while(fits).map(|(member, score)| match self.range {
            _ if mutant!("trims-delete-members-that-have-risen") => (member, Bounds::NONE),
            Selected::ByRank(_) => (member, Bounds { minimum: score, maximum: score }),
            Selected::ByScore(_, scores) => (member, scores),
        })
    }

    /// Adds the operations of a [`Call::Remove`].
    pub(crate) fn push_operations(&self, operations: &mut Operations) {
        for (member, scores) in self.next_members() {
            let guard = Guard::Exists(scores, DeadlineGuard::Any);
            operations.push(member, &[Case::new(guard, CountEffect::Delete, DeadlineEffect::Keep)]);
        }
    }

    /// Takes the outcome of its call. Breaks if it has written its reply.
    pub(crate) fn take(&mut self, call: &Call, outcome: Outcome<'_>, replies: &mut Replies<'_>) -> ControlFlow<()> {
        let failure = match (call, outcome) {
            (&Call::Query(namespace, ..), Outcome::Found(Found::Rows(rows))) => {
                return self.take_rows(namespace, rows, replies);
            }
            (Call::Remove(..), Outcome::Keys(results, _)) => match self.take_results(results) {
                None => return self.reply_if_done(replies),
                Some(code) => Failure::Code(code),
            },
            (Call::Query(..), Outcome::Failed(Failure::Code(ErrorCode::Unknown))) => Failure::Late,
            (_, Outcome::Failed(failure)) => failure.clone(),
            _ => Failure::Code(ErrorCode::Unknown),
        };
        match self.removed {
            0 => failure.write(Effect::Deletes, replies),
            _ => replies.error(&reply::partly_deleted(&failure)),
        }
        ControlFlow::Break(())
    }

    fn take_rows(&mut self, namespace: NamespaceId, rows: &Ranking, replies: &mut Replies<'_>) -> ControlFlow<()> {
        let ranked = match &self.range {
            Selected::ByRank(range) => range.find_in(rows),
            Selected::ByScore(range, _) => range.find_in(rows),
        };
        match (ranked, &mut self.range) {
            (Ranked::Wider(rows), Selected::ByRank(range)) => range.rows = Some(rows),
            (Ranked::Wider(rows), Selected::ByScore(range, _)) => range.widen(rows),
            (Ranked::TooMany, _) => {
                replies.refusal(TOO_MANY_ROWS);
                return ControlFlow::Break(());
            }
            (Ranked::Members(members), _) => {
                (self.table, self.members, self.done) = (Some((namespace, rows.period)), Ranking::default(), 0);
                members.into_iter().for_each(|(member, score)| self.members.push(member, score));
                return self.reply_if_done(replies);
            }
        }
        ControlFlow::Continue(())
    }

    /// Counts the members that were deleted. Returns the error of the others, if any has one.
    fn take_results(&mut self, results: &[KeyResult]) -> Option<ErrorCode> {
        let was_deleted = |((_, scores), result): &((_, Bounds), &KeyResult)| {
            result.state().is_some_and(|before| scores.contains(before.count))
        };
        self.removed += self.next_members().zip(results).filter(was_deleted).count() as i64;
        self.done += results.len();
        let failed = results.iter().filter(|result| !result.was_taken());
        failed.map(|result| result.code).min_by_key(|code| code.is_definite())
    }

    fn reply_if_done(&self, replies: &mut Replies<'_>) -> ControlFlow<()> {
        if self.done < self.members.counts.len() {
            return ControlFlow::Continue(());
        }
        replies.integer(self.removed);
        ControlFlow::Break(())
    }
}
