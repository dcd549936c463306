//! Parses the commands on sorted sets.

use crate::command::Command;
use crate::reply::ReadKind;
use crate::request::{Size, checked_keys};
use crate::scores::{NewScores, Replaces};
use crate::sorted_set::around::AroundMember;
use crate::sorted_set::by_score::{ScoreCount, ScoreRange};
use crate::sorted_set::trim::Trim;
use crate::sorted_set::{MemberRank, RankRange};
use crate::words::{NOT_A_NUMBER, Refusal, SYNTAX, ends_with_time, is, is_valid_key, key, unix_time};
use crate::work::Work;
use dkc_types::ids::UnixSeconds;
use dkc_types::limits::{AROUND_ROWS_MAX, NAMESPACE_NAME_BYTES_MAX};
use dkc_types::update::Bounds;
use dkc_wire::resp::{WordsOf, number};

const WRITE_WITH_TIME: &str = "ERR AT is only for reads: ZADD, ZINCRBY and ZREM change the current period. For another \
                               period, use DKC.INCR or `dkc --at`";

const XX_WITH_NX: &str = "ERR XX and NX options at the same time are not compatible";
const GT_WITH_LT: &str = "ERR GT, LT, and/or NX options at the same time are not compatible";
const INCR_WITH_PAIRS: &str = "ERR INCR option supports a single increment-element pair";
const NOT_A_FLOAT: &str = "ERR value is not a valid float";
/// The errors in the arguments of a write that Redis has, too.
pub(crate) const ERRORS_OF_REDIS: [&str; 5] = [SYNTAX, XX_WITH_NX, GT_WITH_LT, INCR_WITH_PAIRS, NOT_A_FLOAT];

/// The members of a command, and its work.
type Parsed<'a> = Result<(Option<WordsOf<'a>>, Work), Refusal>;

/// Parses a sorted-set command. Its name is in capitals. `None` for other commands, and for a wrong number of
/// arguments.
pub(super) fn parse<'a>(name: &[u8], mut rest: WordsOf<'a>) -> Option<Result<Command<'a>, Refusal>> {
    let set = rest.next()?;
    let (rest, at) = match split_off_time(name, rest) {
        Ok(split) => split,
        Err(refusal) => return Some(Err(refusal)),
    };
    let parsed = match (name, rest.len()) {
        (b"ZINCRBY", 2) => increment(set, rest),
        (b"ZADD", 2..) => new_scores(set, rest),
        (b"ZSCORE", 1) => members(rest, at).map(|keys| (keys, Work::Read(ReadKind::Score, at))),
        (b"ZMSCORE", 1..) => members(rest, at).map(|keys| (keys, Work::Read(ReadKind::Scores, at))),
        (b"ZREM", 1..) => checked_keys(rest).map(|keys| (keys, Work::Remove)),
        (b"ZCARD", 0) => Ok((None, Work::Size(at))),
        (b"ZREVRANGE" | b"ZRANGE" | b"ZREVRANGEBYSCORE" | b"ZRANGEBYSCORE", 2..) => {
            range(name, rest, at).map(|work| (None, work))
        }
        (b"ZCOUNT", 2) => score_bounds(rest, false).map(|scores| (None, Work::Count(ScoreCount { scores, at }))),
        (b"ZREMRANGEBYSCORE", 2) => score_bounds(rest, false).map(|scores| trim(Trim::by_score(scores))),
        (b"ZREMRANGEBYRANK", 2) => positions(rest).map(|(start, stop)| trim(Trim::by_rank(start, stop))),
        (b"DKC.AROUND", 2) => around(rest, at),
        (b"ZREVRANK" | b"ZRANK", 1 | 2) => rank(rest, name == b"ZRANK", at),
        _ => return None,
    };
    Some(parsed.map(|(keys, work)| Command::Task { set: Some(set), keys, work }))
}

/// Takes `AT unix-seconds` from the end of a read. A member may be called `AT`, so the option comes behind the
/// arguments.
fn split_off_time<'a>(name: &[u8], rest: WordsOf<'a>) -> Result<(WordsOf<'a>, Option<UnixSeconds>), Refusal> {
    let arguments = match name {
        b"ZCARD" => 0,
        b"ZSCORE" | b"ZREVRANK" | b"ZRANK" => 1,
        b"ZREVRANGE" | b"ZRANGE" | b"ZREVRANGEBYSCORE" | b"ZRANGEBYSCORE" | b"ZCOUNT" | b"DKC.AROUND" => 2,
        b"ZMSCORE" if ends_with_time(&rest) => 0,
        b"ZREM" | b"ZADD" | b"ZINCRBY" if ends_with_time(&rest) => return Err(WRITE_WITH_TIME.into()),
        _ => return Ok((rest, None)),
    };
    let Some(before) = rest.len().checked_sub(2).filter(|before| *before >= arguments) else { return Ok((rest, None)) };
    let mut option = rest.clone().skip(before);
    match (option.next(), option.next()) {
        (Some(word), Some(time)) if is(word, "AT") => Ok((rest.first(before), Some(unix_time(time)?))),
        _ => Ok((rest, None)),
    }
}

/// The members of a read. One that cannot exist is missing without a request, but only a request checks the period of
/// `AT`.
fn members(words: WordsOf<'_>, at: Option<UnixSeconds>) -> Result<Option<WordsOf<'_>>, Refusal> {
    if at.is_some() && !words.clone().any(is_valid_key) {
        key(&mut words.clone())?;
    }
    checked_keys(words)
}

/// `increment member`.
fn increment<'a>(set: &[u8], mut rest: WordsOf<'a>) -> Parsed<'a> {
    let delta = score(&mut rest)?;
    key(&mut rest.clone())?;
    check_name(set)?;
    Ok((Some(rest), Work::Add(delta)))
}

/// `[NX | XX] [GT | LT] [CH] [INCR] score member ...`. Its words begin with the first member, and have the scores
/// between them.
fn new_scores<'a>(set: &[u8], mut rest: WordsOf<'a>) -> Parsed<'a> {
    // The options come in any order, and may repeat. The errors are those of Redis, in its order.
    const OPTIONS: [&str; 6] = ["NX", "XX", "GT", "LT", "CH", "INCR"];
    let mut given = [false; OPTIONS.len()];
    while let Some(option) = rest.clone().next().and_then(|word| OPTIONS.iter().position(|name| is(word, name))) {
        given[option] = true;
        rest.next();
    }
    let [only_new, only_existing, greater, less, counts_changes, increments] = given;

    if rest.len() == 0 || !rest.len().is_multiple_of(2) {
        return Err(SYNTAX.into());
    }
    if only_new && only_existing {
        return Err(XX_WITH_NX.into());
    }
    let replaces = match (only_new, greater, less) {
        (false, false, false) => Replaces::All,
        (true, false, false) => Replaces::None,
        (false, true, false) => Replaces::Lower,
        (false, false, true) => Replaces::Higher,
        _ => return Err(GT_WITH_LT.into()),
    };
    if increments && rest.len() > 2 {
        return Err(INCR_WITH_PAIRS.into());
    }

    // All pairs are checked first, so that a bad pair changes nothing.
    let mut members = rest.clone();
    members.next();
    let mut scores = Vec::with_capacity(rest.len() / 2);
    while rest.len() > 0 {
        scores.push(score(&mut rest)?);
        key(&mut rest)?;
    }
    check_name(set)?;
    if !Size::of_members(members.clone().step_by(2)).fits() {
        return Err(
            "ERR too many members for one ZADD: send at most 5,000 per command, and fewer if they are long".into()
        );
    }
    let scores = NewScores { scores, creates: !only_existing, replaces, counts_changes, increments };
    Ok((Some(members), Work::SetScores(scores)))
}

/// A write creates its set if need be, so the name has to be one that a namespace can have.
fn check_name(set: &[u8]) -> Result<(), Refusal> {
    if !(1..=NAMESPACE_NAME_BYTES_MAX).contains(&set.len()) {
        let bytes = set.len();
        return Err(format!(
            "ERR the name of a sorted set has from 1 to {NAMESPACE_NAME_BYTES_MAX} bytes, not {bytes}"
        )
        .into());
    }
    std::str::from_utf8(set).map_err(|_| "ERR the name of a sorted set has to be UTF-8")?;
    Ok(())
}

/// `member [WITHSCORE]`.
fn rank(mut rest: WordsOf<'_>, is_ascending: bool, at: Option<UnixSeconds>) -> Parsed<'_> {
    let member = members(rest.first_only(), at)?;
    match rest.nth(1) {
        Some(option) if !is(option, "WITHSCORE") => Err(SYNTAX.into()),
        option => Ok((member, Work::Rank(MemberRank::new(is_ascending, option.is_some(), at)))),
    }
}

/// `member rows`.
fn around(mut rest: WordsOf<'_>, at: Option<UnixSeconds>) -> Parsed<'_> {
    let member = members(rest.first_only(), at)?;
    let rows = rest.nth(1).and_then(number).ok_or(NOT_A_NUMBER)?;
    match u32::try_from(rows).ok().filter(|rows| *rows as usize <= AROUND_ROWS_MAX) {
        Some(rows) => Ok((member, Work::Around(AroundMember { rows, at }))),
        None => Err(format!("ERR DKC.AROUND reads from 0 to {AROUND_ROWS_MAX} members on either side").into()),
    }
}

fn trim<'a>(trim: Trim) -> (Option<WordsOf<'a>>, Work) {
    (None, Work::Trim(Box::new(trim)))
}

/// `start stop [BYSCORE] [REV] [LIMIT offset count] [WITHSCORES]`. Only `ZRANGE` has the first two options; the names of
/// the other commands decide them. The options come first, because they decide what `start` and `stop` are.
fn range(name: &[u8], rest: WordsOf<'_>, at: Option<UnixSeconds>) -> Result<Work, Refusal> {
    let is_general = name == b"ZRANGE";
    let (mut is_reverse, mut is_by_score) = (name.starts_with(b"ZREV"), name.ends_with(b"SCORE"));
    let (mut with_scores, mut limit) = (false, (0, -1));
    let mut options = rest.clone();
    options.nth(1);
    while let Some(option) = options.next() {
        match option {
            word if is(word, "WITHSCORES") => with_scores = true,
            word if is(word, "LIMIT") && options.len() >= 2 => {
                let mut integer = || options.next().and_then(number).ok_or(NOT_A_NUMBER);
                limit = (integer()?, integer()?);
            }
            word if is(word, "REV") && is_general && !is_reverse => is_reverse = true,
            word if is(word, "BYSCORE") && is_general && !is_by_score => is_by_score = true,
            word if is(word, "BYLEX") && is_general && !is_by_score => {
                return Err("UNSUPPORTED BYLEX is not supported: members are read by position or by score".into());
            }
            _ => return Err(SYNTAX.into()),
        }
    }

    if is_by_score {
        let range = ScoreRange::new(score_bounds(rest, is_reverse)?, limit, !is_reverse, with_scores, at);
        return Ok(Work::Scores(Box::new(range)));
    }
    if limit.1 != -1 {
        return Err("ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX".into());
    }
    let (start, stop) = positions(rest)?;
    Ok(Work::Range(RankRange::new(start, stop, !is_reverse, with_scores).at(at)))
}

/// `start stop`.
fn positions(mut words: WordsOf<'_>) -> Result<(i64, i64), Refusal> {
    Ok(words.next().and_then(number).zip(words.next().and_then(number)).ok_or(NOT_A_NUMBER)?)
}

/// The integers within `min max`, or within `max min`. An empty range has its minimum above its maximum.
fn score_bounds(mut words: WordsOf<'_>, is_reverse: bool) -> Result<Bounds, Refusal> {
    let mut ends = [(); 2].map(|()| words.next().unwrap_or_default());
    if is_reverse {
        ends.reverse();
    }
    let (minimum, maximum) = bound(ends[0], 1).zip(bound(ends[1], -1)).ok_or("ERR min or max is not a float")?;
    let within = i64::try_from(minimum.max(i64::MIN.into())).ok().zip(maximum.min(i64::MAX.into()).try_into().ok());
    Ok(within.map_or(Bounds { minimum: 1, maximum: 0 }, |(minimum, maximum)| Bounds { minimum, maximum }))
}

/// The first integer within a bound such as `5`, `(5.5` or `-inf`. `inwards` is 1 for a minimum, and -1 for a maximum.
fn bound(word: &[u8], inwards: i128) -> Option<i128> {
    let digits = word.strip_prefix(b"(");
    let step = if digits.is_some() { inwards } else { 0 };
    // Redis reads a bound without digits as 0.
    let text = Some(std::str::from_utf8(digits.unwrap_or(word)).ok()?).filter(|text| !text.is_empty()).unwrap_or("0");
    if let Ok(integer) = text.parse::<i128>() {
        return Some(integer.saturating_add(step));
    }
    let float = text.parse::<f64>().ok().filter(|float| !float.is_nan())?;
    let integer = if inwards > 0 { float.ceil() } else { float.floor() } as i128;
    Some(integer.saturating_add(if float.fract() == 0.0 { step } else { 0 }))
}

/// A whole number. Libraries write `2.0` and `1e17`, too; these are read as Redis reads them, as floating-point
/// numbers.
fn score(words: &mut WordsOf<'_>) -> Result<i64, Refusal> {
    let word = words.next().unwrap_or_default();
    let float = || std::str::from_utf8(word).ok()?.parse::<f64>().ok().filter(|float| !float.is_nan());
    // Unlike other integers, a score may have leading zeros.
    match number(word).or_else(|| std::str::from_utf8(word).ok()?.parse().ok()) {
        Some(whole) => Ok(whole),
        None => match float() {
            Some(float) if float.fract() == 0.0 && float.abs() < -(i64::MIN as f64) => Ok(float as i64),
            Some(_) => Err("ERR scores are integers from -2^63 to 2^63 - 1".into()),
            None => Err(NOT_A_FLOAT.into()),
        },
    }
}
