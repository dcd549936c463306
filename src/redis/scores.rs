//! `ZADD`: each member becomes a conditional operation, and the reply follows from the states before them.
//!
//! The members are in different shards, so they are not set atomically.

use super::reply::{Effect, Failure, KeyResult, refused_count};
use dkc_types::error::ErrorCode;
use dkc_types::namespace::Limit;
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, DeadlineGuard, Guard, Operations};
use dkc_types::update::Bounds;
use dkc_wire::resp::Replies;

/// The cases of a member, at most: for a missing member, and for one that exists.
pub(super) const MEMBER_CASES: usize = 2;

/// Which scores of existing members are replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Replaces {
    All,
    /// `NX`.
    None,
    /// `GT`.
    Lower,
    /// `LT`.
    Higher,
}

/// A `ZADD`, without its set and its members.
#[derive(Debug)]
pub(super) struct NewScores {
    /// One for each member.
    pub(super) scores: Vec<i64>,
    /// False with `XX`.
    pub(super) creates: bool,
    pub(super) replaces: Replaces,
    /// `CH`: the reply also counts the members whose score has changed.
    pub(super) counts_changes: bool,
    /// `INCR`: its only score is added, and the reply is the sum.
    pub(super) increments: bool,
}

impl NewScores {
    /// Adds the operation of each member. As with `ZINCRBY`, a member keeps its deadline.
    pub(super) fn push_operations<'a>(&self, members: impl Iterator<Item = &'a [u8]>, operations: &mut Operations) {
        let mut cases = Vec::with_capacity(MEMBER_CASES);
        for (member, &score) in members.zip(&self.scores) {
            let missing = self.creates.then_some(Guard::Missing);
            let exists = self.replaced_by(score).map(|scores| Guard::Exists(scores, DeadlineGuard::Any));
            let effect = if self.increments { CountEffect::Add(score) } else { CountEffect::Set(score) };
            let set = |guard| Case::new(guard, effect, DeadlineEffect::Keep);
            cases.clear();
            cases.extend(missing.into_iter().chain(exists).map(set));
            operations.push(member, &cases);
        }
    }

    /// The scores that a new score replaces, if any.
    fn replaced_by(&self, score: i64) -> Option<Bounds> {
        match self.replaces {
            Replaces::All => Some(Bounds::NONE),
            Replaces::None => None,
            Replaces::Lower if self.increments => (score > 0).then_some(Bounds::NONE),
            Replaces::Higher if self.increments => (score < 0).then_some(Bounds::NONE),
            Replaces::Lower => Some((..=score.checked_sub(1)?).into()),
            Replaces::Higher => Some((score.checked_add(1)?..).into()),
        }
    }

    /// The amount that it adds, with `INCR`.
    pub(super) fn delta(&self) -> Option<i64> {
        self.scores.first().copied().filter(|_| self.increments)
    }

    /// Writes the new score, or nil if an option has kept it from changing.
    fn reply_with_sum(&self, delta: i64, result: &KeyResult, limit: Option<Limit>, replies: &mut Replies<'_>) {
        match result.code {
            ErrorCode::NoKey if self.creates => replies.score(delta),
            ErrorCode::Ok if self.replaced_by(delta).is_some() => replies.score(result.value.wrapping_add(delta)),
            ErrorCode::NoKey | ErrorCode::Ok => replies.nil(),
            ErrorCode::OutOfBounds => replies.error(&refused_count(result, Some(delta), limit)),
            code => Failure::Code(code).write(Effect::Counts, replies),
        }
    }

    /// Writes the number of new or changed members. `limit` is that of the namespace, if it has refused a score.
    pub(super) fn reply(&self, results: &[KeyResult], limit: Option<Limit>, replies: &mut Replies<'_>) {
        if let (true, [delta], [result]) = (self.increments, &self.scores[..], results) {
            return self.reply_with_sum(*delta, result, limit, replies);
        }
        let mut added = 0;
        let mut changed = 0;
        for (result, &score) in results.iter().zip(&self.scores) {
            let is_replaced = self.replaced_by(score).is_some_and(|scores| scores.contains(result.value));
            added += i64::from(result.code == ErrorCode::NoKey && self.creates);
            changed += i64::from(result.code == ErrorCode::Ok && is_replaced && result.value != score);
        }
        let Some(failed) = results.iter().find(|result| !result.was_taken()) else {
            return replies.integer(if self.counts_changes { added + changed } else { added });
        };

        // Shards decide one by one, so the error of one member says nothing about the others.
        let failure = match (failed.code, limit) {
            (code @ ErrorCode::OutOfBounds, Some(limit)) => {
                Failure::Refused(format!("{}: {}", code.cause(), limit.explain_with_holds(failed.value, failed.held)))
            }
            (code, _) => Failure::Code(code),
        };
        if added + changed > 0 || results.iter().any(|result| result.code == ErrorCode::Unknown) {
            replies.error(&format!("UNKNOWN some scores may have been set: {}", failure.cause()));
        } else if failed.code == ErrorCode::OutOfBounds {
            replies.error(&failure.text(Effect::Writes));
        } else {
            failure.write(Effect::Writes, replies);
        }
    }
}
