//! `ZADD`: each member becomes a conditional operation, and the reply follows from the states before them.
//!
//! The members are in different shards, so they are not set atomically.

use super::reply::{Effect, Failure, KeyResult};
use crate::types::error::ErrorCode;
use crate::types::namespace::Limit;
use crate::types::operation::{Case, CountEffect, DeadlineEffect, DeadlineGuard, Guard, Operations};
use crate::types::update::Bounds;
use crate::wire::resp::Replies;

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
}

impl NewScores {
    /// Adds the operation of each member. As with `ZINCRBY`, a member keeps its deadline.
    pub(super) fn push_operations<'a>(&self, members: impl Iterator<Item = &'a [u8]>, operations: &mut Operations) {
        let mut cases = Vec::with_capacity(MEMBER_CASES);
        for (member, &score) in members.zip(&self.scores) {
            let missing = self.creates.then_some(Guard::Missing);
            let exists = self.replaced_by(score).map(|scores| Guard::Exists(scores, DeadlineGuard::Any));
            let set = |guard| Case::new(guard, CountEffect::Set(score), DeadlineEffect::Keep);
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
            Replaces::Lower => Some((..=score.checked_sub(1)?).into()),
            Replaces::Higher => Some((score.checked_add(1)?..).into()),
        }
    }

    /// Writes the number of new or changed members. `limit` is that of the namespace, if it has refused a score.
    pub(super) fn reply(&self, results: &[KeyResult], limit: Option<Limit>, replies: &mut Replies<'_>) {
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
