//! `ZREMRANGEBYSCORE` and `ZREMRANGEBYRANK`: a read of the members, and then a conditional delete of each.
//!
//! They are not atomic. But a member is deleted only if its score is still in the range or, by rank, has not changed. So
//! a member that has just risen stays. The rows and the size of the set come from one reply, and the deletes go to the
//! period of that reply.
//!
//! A trim by rank that deletes fewer members than it has read reads the rest of its range again. So two concurrent
//! `ZREMRANGEBYRANK key 0 0` remove two members, although both have read the same one.

use std::ops::ControlFlow;

use super::by_score::ScoreRange;
use super::query::Found;
use super::{RankRange, Ranked};
use crate::reply::{self, Effect, Failure, KeyResult, Outcome};
use crate::request::{Call, Size};
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{NamespaceId, UnixSeconds};
use dkc_types::limits::TOP_KEYS_MAX;
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, DeadlineGuard, Guard, Operations};
use dkc_types::ranking::Ranking;
use dkc_types::update::Bounds;
use dkc_wire::resp::Replies;

/// How often a trim reads again only because scores have changed. A busy member could otherwise delay it forever.
const REREADS_MAX: u8 = 3;

/// The progress of a command that removes a range.
#[derive(Debug)]
pub(crate) struct Trim {
    range: Selected,
    /// The table of the last read. `None` until there is one.
    table: Option<(NamespaceId, Option<UnixSeconds>)>,
    /// The members to delete. Empty if they have yet to be read.
    members: Ranking,
    /// How many of them were answered, how many of these were gone already, and how many had another score.
    done: usize,
    gone: usize,
    changed: usize,
    rereads: u8,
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
        Trim { range, table: None, members: Ranking::default(), done: 0, gone: 0, changed: 0, rereads: 0, removed: 0 }
    }

    /// About how much memory the members that it has read take.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.members.keys.size_bytes() + size_of_val(self.members.counts.as_slice())
    }

    /// The next request. It reads again if the set was dropped, and another has its name.
    pub(crate) fn call(&mut self, namespace: NamespaceId) -> Call {
        let table = self.table.filter(|(read, _)| *read == namespace);
        let period = table.and_then(|(_, period)| period);
        match &self.range {
            _ if table.is_some() && !self.members.counts.is_empty() => {
                Call::Remove(namespace, period, self.next_members().count())
            }
            Selected::ByRank(range) => Call::Query(namespace, period, range.query()),
            Selected::ByScore(range, _) => Call::Query(namespace, period, range.query()),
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
                match self.removed {
                    0 => replies.refusal(&self.refusal(rows)),
                    // The set has grown since the first read. The new members are left to the next trim.
                    removed => replies.integer(removed),
                }
                return ControlFlow::Break(());
            }
            (Ranked::Members(members), _) => {
                self.table = Some((namespace, rows.period));
                self.forget_members();
                members.into_iter().for_each(|(member, score)| self.members.push(member, score));
                return self.reply_if_done(replies);
            }
        }
        ControlFlow::Continue(())
    }

    fn forget_members(&mut self) {
        (self.members, self.done, self.gone, self.changed) = (Ranking::default(), 0, 0, 0);
    }

    /// The error for a range with too many members. It names a first step that deletes nothing outside the range.
    fn refusal(&self, rows: &Ranking) -> String {
        const STEP: i64 = TOP_KEYS_MAX as i64;
        let steps = match self.range {
            Selected::ByRank(range) => {
                let first = range.ascending().0.max(-rows.total.cast_signed());
                let (start, stop) = range.without(STEP).ascending();
                format!("ZREMRANGEBYRANK key {first} {}, and then ZREMRANGEBYRANK key {start} {stop}", first + STEP - 1)
            }
            // The rows are the highest of the range, and one more than a step.
            Selected::ByScore(..) => {
                let (highest, beyond) = (rows.counts[0], rows.counts[TOP_KEYS_MAX]);
                let above = rows.position().cast_signed();
                let step = match highest > beyond {
                    true => format!("ZREMRANGEBYSCORE key ({beyond} {highest}"),
                    false => format!("ZREMRANGEBYRANK key {} {}", -above - STEP, -above - 1),
                };
                format!("{step}, and then this command again")
            }
        };
        format!("ERR at most 10,000 members can be removed at once, and none was; remove them in steps: first {steps}")
    }

    /// Counts the members that were deleted. Returns the error of the others, if any has one.
    fn take_results(&mut self, results: &[KeyResult]) -> Option<ErrorCode> {
        let (mut existing, mut deleted) = (0, 0);
        for ((_, scores), result) in self.next_members().zip(results) {
            existing += usize::from(result.state().is_some());
            deleted += usize::from(result.state().is_some_and(|before| scores.contains(before.count)));
        }
        self.done += results.len();
        self.gone += results.len() - existing;
        self.changed += existing - deleted;
        self.removed += deleted as i64;
        let failed = results.iter().filter(|result| !result.was_taken());
        failed.map(|result| result.code).min_by_key(|code| code.is_definite())
    }

    fn reply_if_done(&mut self, replies: &mut Replies<'_>) -> ControlFlow<()> {
        if self.done < self.members.counts.len() {
            return ControlFlow::Continue(());
        }
        if let Selected::ByRank(range) = &mut self.range {
            // Others have moved into the places of those that are gone. That is another client's progress, so only the
            // time limit of the batch bounds these reads.
            let is_refilled = self.gone > 0 && !range.spans_set();
            if is_refilled || (self.changed > 0 && self.rereads < REREADS_MAX) {
                self.rereads += u8::from(!is_refilled);
                *range = range.without((self.done - self.gone - self.changed) as i64);
                self.forget_members();
                return ControlFlow::Continue(());
            }
        }
        replies.integer(self.removed);
        ControlFlow::Break(())
    }
}
