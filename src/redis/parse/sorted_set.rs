//! Parses the commands on sorted sets.

use crate::redis::command::Command;
use crate::redis::reply::ReadKind;
use crate::redis::request::checked_keys;
use crate::redis::sorted_set::{MemberRank, RankRange};
use crate::redis::words::{NOT_A_NUMBER, Refusal, SYNTAX, is, key, readable};
use crate::redis::work::Work;
use crate::types::limits::NAMESPACE_NAME_BYTES_MAX;
use crate::wire::resp::{WordsOf, number};

/// Parses a sorted-set command. Its name is in capitals. `None` for other commands, and for a wrong number of arguments.
pub(super) fn parse<'a>(name: &[u8], mut rest: WordsOf<'a>) -> Option<Result<Command<'a>, Refusal>> {
    let (words, set) = (rest.len(), rest.next().unwrap_or_default());
    let parsed = match (name, words) {
        (b"ZINCRBY", 3) => increment(set, rest),
        (b"ZSCORE", 2) => checked_keys(rest).map(|keys| (keys, Work::Read(ReadKind::Score))),
        (b"ZMSCORE", 2..) => checked_keys(rest).map(|keys| (keys, Work::Read(ReadKind::Scores))),
        (b"ZREM", 2..) => checked_keys(rest).map(|keys| (keys, Work::Remove)),
        (b"ZCARD", 1) => Ok((None, Work::Size)),
        (b"ZREVRANGE", 3..) => range(rest, true).map(|range| (None, Work::Range(range))),
        (b"ZRANGE", 3..) => range(rest, false).map(|range| (None, Work::Range(range))),
        (b"ZREVRANK", 2 | 3) => rank(rest),
        _ => return None,
    };
    Some(parsed.map(|(keys, work)| Command::Task { set: Some(set), keys, work }))
}

/// `increment member`. The set is created if need be, so its name has to be one that a namespace can have.
fn increment<'a>(set: &[u8], mut rest: WordsOf<'a>) -> Result<(Option<WordsOf<'a>>, Work), Refusal> {
    let delta = score(&mut rest)?;
    key(&mut rest.clone())?;
    if !(1..=NAMESPACE_NAME_BYTES_MAX).contains(&set.len()) {
        let bytes = set.len();
        return Err(format!(
            "ERR the name of a sorted set has from 1 to {NAMESPACE_NAME_BYTES_MAX} bytes, not {bytes}"
        )
        .into());
    }
    std::str::from_utf8(set).map_err(|_| "ERR the name of a sorted set has to be UTF-8")?;
    Ok((Some(rest), Work::Add(delta)))
}

/// `member [WITHSCORE]`.
fn rank(mut rest: WordsOf<'_>) -> Result<(Option<WordsOf<'_>>, Work), Refusal> {
    let member = checked_keys(rest.first_only())?;
    match rest.nth(1) {
        Some(option) if !is(option, "WITHSCORE") => Err(SYNTAX.into()),
        option => Ok((member, Work::Rank(MemberRank::new(option.is_some())))),
    }
}

/// `start stop [REV] [WITHSCORES]`. The options come first, because they decide what `start` and `stop` are.
fn range(mut rest: WordsOf<'_>, mut is_reverse: bool) -> Result<RankRange, Refusal> {
    let (start, stop) = (rest.next().and_then(number), rest.next().and_then(number));
    let mut with_scores = false;
    for option in rest {
        match option {
            word if is(word, "WITHSCORES") => with_scores = true,
            word if is(word, "REV") && !is_reverse => is_reverse = true,
            word if ["BYSCORE", "BYLEX", "LIMIT"].iter().any(|name| is(word, name)) => {
                let option = readable(word);
                return Err(format!("UNSUPPORTED {option} is not supported: members are read by position").into());
            }
            _ => return Err(SYNTAX.into()),
        }
    }
    let (start, stop) = start.zip(stop).ok_or(NOT_A_NUMBER)?;
    if !is_reverse {
        return Err("UNSUPPORTED members are read from the highest score on: use ZREVRANGE, or ZRANGE with REV".into());
    }
    Ok(RankRange::new(start, stop, with_scores))
}

/// A whole number. Libraries write `2.0` and `1e17`, too; these are read as Redis reads them, as floating-point numbers.
fn score(words: &mut WordsOf<'_>) -> Result<i64, Refusal> {
    let word = words.next().unwrap_or_default();
    let float = || std::str::from_utf8(word).ok()?.parse::<f64>().ok().filter(|float| !float.is_nan());
    match number(word) {
        Some(whole) => Ok(whole),
        None => match float() {
            Some(float) if float.fract() == 0.0 && float.abs() < -(i64::MIN as f64) => Ok(float as i64),
            Some(_) => Err("ERR scores are whole numbers from -2^63 to 2^63 - 1".into()),
            None => Err("ERR value is not a valid float".into()),
        },
    }
}
