//! The replies of the fast path: plain increments, or `GET` commands, that have shared one request.
//!
//! An error is ten times as long as its command, and all requests of a node may fail in the same turn. So the replies to
//! a request with errors are written in pieces, as far as the connection has room and the turn has time.

use std::borrow::Cow;
use std::{iter, vec};

use crate::batch::Answer;
use crate::reply::{self, Effect, Failure};
use dkc_types::error::ErrorCode;
use dkc_types::load::Load;
use dkc_wire::client::{GetReply, Reply};
use dkc_wire::resp::Replies;

/// How many replies are written at a time.
pub(crate) const REPLIES_AT_ONCE: usize = 128;

/// Replies that are known, and not written yet.
#[derive(Debug)]
pub(crate) enum Unwritten {
    /// The request has failed as a whole.
    Errors { text: Cow<'static, str>, left: usize },
    /// The outcome and the count of each command.
    Results(Effect, vec::IntoIter<(ErrorCode, i64)>),
}

impl Unwritten {
    fn len(&self) -> usize {
        match self {
            Unwritten::Errors { left, .. } => *left,
            Unwritten::Results(_, results) => results.len(),
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        if let Unwritten::Results(_, results) = self { size_of_val(results.as_slice()) } else { 0 }
    }

    /// Writes the next piece. Returns the rest, if there is any.
    pub(crate) fn write(mut self, replies: &mut Replies<'_>) -> Option<Unwritten> {
        match &mut self {
            Unwritten::Errors { text, left } => {
                (0..REPLIES_AT_ONCE.min(*left)).for_each(|_| replies.error(text));
                *left = left.saturating_sub(REPLIES_AT_ONCE);
            }
            Unwritten::Results(effect, results) => {
                for (code, count) in results.take(REPLIES_AT_ONCE) {
                    match (code, *effect) {
                        (ErrorCode::Ok, Effect::Reads) => reply::count(Some(count), replies),
                        (ErrorCode::NoKey, Effect::Reads) => reply::count(None, replies),
                        (ErrorCode::Ok, _) => replies.integer(count),
                        (code, effect) => replies.error(&Failure::Code(code).text(effect)),
                    }
                }
            }
        }
        (self.len() > 0).then_some(self)
    }
}

fn counts(reply: &GetReply) -> impl Iterator<Item = Option<i64>> {
    reply.found.iter().zip(&reply.counts).map(|(found, count)| (*found != 0).then_some(*count))
}

/// Writes the replies to `commands` plain commands, or the first of them, and returns the rest. Refusals are added to the
/// load, and their names to the list.
#[inline]
pub(crate) fn write(
    (effect, commands): (Effect, usize),
    answer: Result<Answer<'_>, Failure>,
    replies: &mut Replies<'_>,
    tallies: (&mut Load, &mut Vec<&'static str>),
) -> Option<Unwritten> {
    match (effect, &answer) {
        (Effect::Counts, Ok(Answer::Written(reply))) if reply.outcomes.is_empty() => {
            reply.values.iter().for_each(|count| replies.integer(*count));
        }
        (Effect::Reads, Ok(Answer::Other(Reply::Get(reply)))) => {
            counts(reply).for_each(|count| reply::count(count, replies));
        }
        _ => return note_failures((effect, commands), answer, tallies).write(replies),
    }
    None
}

/// Counts the refusals in an answer.
#[cold]
fn note_failures(
    (effect, commands): (Effect, usize),
    answer: Result<Answer<'_>, Failure>,
    (load, refused): (&mut Load, &mut Vec<&'static str>),
) -> Unwritten {
    let results: Vec<_> = match answer {
        Ok(Answer::Written(reply)) => {
            (0..).map(|position| reply.outcome(position)).zip(reply.values.iter().copied()).collect()
        }
        Ok(Answer::PartlyRead(Reply::Get(reply), unavailable)) => {
            let result = |(count, is_unavailable): (Option<i64>, &bool)| match count {
                _ if *is_unavailable => (ErrorCode::Unavailable, 0),
                Some(count) => (ErrorCode::Ok, count),
                None => (ErrorCode::NoKey, 0),
            };
            counts(reply).zip(unavailable).map(result).collect()
        }
        other => {
            let failure = other.err().unwrap_or(Failure::Code(ErrorCode::Unknown));
            failure.count(commands, load);
            if failure.is_permanent() {
                // The fast path keeps no names, so `INCR` and `DECR` count as `INCRBY`.
                refused.extend(iter::repeat_n(if effect == Effect::Reads { "get" } else { "incrby" }, commands));
            }
            return Unwritten::Errors { text: failure.text(effect), left: commands };
        }
    };
    results.iter().for_each(|(code, _)| load.note(*code, 1));
    Unwritten::Results(effect, results.into_iter())
}
