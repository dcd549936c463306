//! What the words of a command on one counter mean. Errors have the texts of Redis 8.8, and are found in its order.

use super::command::{ExpireIf, KeyCommand, Renewal, SetReply};
use super::key::Expiry;
use crate::words::{NOT_A_NUMBER, Refusal, SYNTAX, checked_key, is, readable, wrong_arity};
use dkc_types::limits::DEADLINE_MILLIS_MAX;
use dkc_types::update::Bounds;
use dkc_wire::resp::number;

/// The longest time to live, about 4,400 years. Until then, the deadline that results from it can be stored.
const TTL_MILLIS_MAX: i64 = DEADLINE_MILLIS_MAX as i64 / 2;

/// Why words are no command.
#[derive(Debug)]
pub(crate) enum Rejection {
    /// Redis has this error too, when the command runs. The rest of a transaction is applied.
    Invalid(Refusal),
    /// Redis would run the command. Nothing of a transaction or a script is applied.
    Unsupported(Refusal),
    /// `EVALSHA` names a script that is not in the cache. The rest of a transaction is applied.
    NoScript,
}

fn invalid(text: impl Into<Refusal>) -> Rejection {
    Rejection::Invalid(text.into())
}

fn unsupported(why: &str) -> Rejection {
    Rejection::Unsupported(format!("UNSUPPORTED {why}").into())
}

/// The key and the meaning of a command about counters. `words` follow its name, and fit its arity.
pub(crate) fn parse<'a>(name: &str, words: &[&'a [u8]]) -> Result<(&'a [u8], KeyCommand), Rejection> {
    let Some((key, rest)) = words.split_first() else { return Err(invalid(SYNTAX)) };
    let set = |value, must_exist, renewal, returns| -> Result<KeyCommand, Rejection> {
        Ok(KeyCommand::Set { count: count(value)?, must_exist, renewal, returns })
    };
    let increment = |word| number(word).ok_or(invalid(NOT_A_NUMBER));
    let deadline = |is_absolute, in_seconds| KeyCommand::Deadline { is_absolute, in_seconds };

    let command = match (name, rest) {
        // Reads and deletes.
        ("get", []) => KeyCommand::Get,
        ("mget", []) => KeyCommand::GetList,
        ("exists", []) => KeyCommand::Exists,
        ("del" | "unlink", []) => KeyCommand::Delete,
        ("mget" | "exists" | "del" | "unlink", _) => return Err(unsupported(ONE_KEY)),
        ("getdel", []) => KeyCommand::GetDelete,
        ("getex", _) => getex(rest)?,

        // Increments.
        ("incr", []) => KeyCommand::Add(1),
        ("decr", []) => KeyCommand::Add(-1),
        ("incrby", [delta]) => KeyCommand::Add(increment(delta)?),
        ("incrby", [_, _, _, _]) => return Err(unsupported("IDMP is not possible in a transaction or a script")),
        ("incrby", _) => return Err(Rejection::Unsupported(wrong_arity(b"incrby"))),
        ("decrby", [delta]) => {
            KeyCommand::Add(increment(delta)?.checked_neg().ok_or(invalid("ERR decrement would overflow"))?)
        }
        ("increx", _) => increx(rest)?,

        // The forms of `SET`.
        ("set", [value, options @ ..]) => {
            let Options { must_exist, returns_before, keeps, time, .. } = Options::parse(options, true)?;
            let without_time = if keeps { Renewal::Keep } else { Renewal::Clear };
            let renewal = time.map_or(Ok(without_time), |(unit, word)| unit.positive(word, name).map(Renewal::Set))?;
            set(value, must_exist, renewal, if returns_before { SetReply::Before } else { SetReply::Status })?
        }
        ("setnx", [value]) => set(value, Some(false), Renewal::Clear, SetReply::Flag)?,
        ("getset", [value]) => set(value, None, Renewal::Clear, SetReply::Before)?,
        ("setex", [time, value]) => set(value, None, Renewal::Set(EX.positive(time, name)?), SetReply::Status)?,
        ("psetex", [time, value]) => set(value, None, Renewal::Set(PX.positive(time, name)?), SetReply::Status)?,

        // Commands about the deadline.
        ("expire", [time, options @ ..]) => expire(name, EX, time, options)?,
        ("pexpire", [time, options @ ..]) => expire(name, PX, time, options)?,
        ("expireat", [time, options @ ..]) => expire(name, EXAT, time, options)?,
        ("pexpireat", [time, options @ ..]) => expire(name, PXAT, time, options)?,
        ("persist", []) => KeyCommand::Persist,
        ("ttl", []) => deadline(false, true),
        ("pttl", []) => deadline(false, false),
        ("expiretime", []) => deadline(true, true),
        ("pexpiretime", []) => deadline(true, false),
        _ => return Err(invalid(SYNTAX)),
    };

    Ok((checked_key(key).map_err(Rejection::Unsupported)?, command))
}

pub(crate) const ONE_KEY: &str = "a transaction or a script can use only one key";

/// The value of `SET`. `GET` has to return the same bytes.
fn count(word: &[u8]) -> Result<i64, Rejection> {
    number(word).ok_or_else(|| unsupported("values are 64-bit integers, without leading zeros or spaces"))
}

/// How a time is given.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Unit {
    millis: i64,
    is_absolute: bool,
}

const EX: Unit = Unit { millis: 1_000, is_absolute: false };
const PX: Unit = Unit { millis: 1, is_absolute: false };
const EXAT: Unit = Unit { millis: 1_000, is_absolute: true };
const PXAT: Unit = Unit { millis: 1, is_absolute: true };

impl Unit {
    fn named(word: &[u8]) -> Option<Unit> {
        let units = [("EX", EX), ("PX", PX), ("EXAT", EXAT), ("PXAT", PXAT)];
        units.into_iter().find_map(|(name, unit)| is(word, name).then_some(unit))
    }

    /// A time that may be in the past.
    fn any(self, word: &[u8], command: &str) -> Result<Expiry, Rejection> {
        let millis = number(word).ok_or(invalid(NOT_A_NUMBER))?.checked_mul(self.millis);
        match millis.ok_or_else(|| invalid_time(command))? {
            millis if self.is_absolute && millis <= DEADLINE_MILLIS_MAX as i64 => Ok(Expiry::At(millis)),
            millis if !self.is_absolute && millis <= TTL_MILLIS_MAX => Ok(Expiry::In(millis)),
            // Redis finds that adding the present time overflows.
            millis if !self.is_absolute && millis.checked_add(TTL_MILLIS_MAX).is_none() => Err(invalid_time(command)),
            _ => Err(unsupported("the expire time is more than 4,000 years ahead; use PERSIST instead")),
        }
    }

    fn positive(self, word: &[u8], command: &str) -> Result<Expiry, Rejection> {
        match self.any(word, command)? {
            Expiry::In(..=0) | Expiry::At(..=0) => Err(invalid_time(command)),
            expiry => Ok(expiry),
        }
    }
}

fn invalid_time(command: &str) -> Rejection {
    invalid(format!("ERR invalid expire time in '{command}' command"))
}

fn expire(name: &str, unit: Unit, time: &[u8], options: &[&[u8]]) -> Result<KeyCommand, Rejection> {
    let mut condition = ExpireIf::default();
    for option in options {
        *match option {
            word if is(word, "NX") => &mut condition.has_none,
            word if is(word, "XX") => &mut condition.has_one,
            word if is(word, "GT") => &mut condition.is_later,
            word if is(word, "LT") => &mut condition.is_earlier,
            word => return Err(invalid(format!("ERR Unsupported option {}", readable(word)))),
        } = true;
    }

    if condition.has_none && (condition.has_one || condition.is_later || condition.is_earlier) {
        return Err(invalid("ERR NX and XX, GT or LT options at the same time are not compatible"));
    }
    if condition.is_later && condition.is_earlier {
        return Err(invalid("ERR GT and LT options at the same time are not compatible"));
    }
    Ok(KeyCommand::Expire(unit.any(time, name)?, condition))
}

/// The options of `SET` and `GETEX`. Each may be repeated, and the last time counts.
#[derive(Default)]
struct Options<'a> {
    must_exist: Option<bool>,
    returns_before: bool,
    keeps: bool,
    persists: bool,
    time: Option<(Unit, &'a [u8])>,
}

impl<'a> Options<'a> {
    fn parse(words: &[&'a [u8]], is_set: bool) -> Result<Options<'a>, Rejection> {
        let mut options = Options::default();
        let mut words = words.iter().copied();
        while let Some(word) = words.next() {
            match Unit::named(word) {
                Some(unit) if options.time.is_none_or(|(earlier, _)| earlier == unit) => {
                    options.time = Some((unit, words.next().ok_or(invalid(SYNTAX))?));
                }
                _ if !is_set && is(word, "PERSIST") => options.persists = true,
                _ if !is_set => return Err(invalid(SYNTAX)),
                _ if is(word, "NX") && options.must_exist != Some(true) => options.must_exist = Some(false),
                _ if is(word, "XX") && options.must_exist != Some(false) => options.must_exist = Some(true),
                _ if is(word, "GET") => options.returns_before = true,
                _ if is(word, "KEEPTTL") => options.keeps = true,
                _ if ["IFEQ", "IFNE", "IFDEQ", "IFDNE"].iter().any(|name| is(word, name)) => {
                    return Err(unsupported("SET does not compare values; a script can compare and set"));
                }
                _ => return Err(invalid(SYNTAX)),
            }
        }
        if options.time.is_some() && (options.keeps || options.persists) { Err(invalid(SYNTAX)) } else { Ok(options) }
    }
}

fn getex(words: &[&[u8]]) -> Result<KeyCommand, Rejection> {
    let Options { persists, time, .. } = Options::parse(words, false)?;
    Ok(KeyCommand::GetExpire(match time.map(|(unit, word)| unit.positive(word, "getex")) {
        None => Ok(if persists { Renewal::Clear } else { Renewal::Keep }),
        Some(Ok(expiry)) => Ok(Renewal::Set(expiry)),
        Some(Err(Rejection::Invalid(text))) => Err(text),
        Some(Err(unsupported)) => return Err(unsupported),
    }))
}

/// `[BYINT increment] [LBOUND lowest] [UBOUND highest] [SATURATE] [EX|PX|EXAT|PXAT time [ENX] | PERSIST]`.
fn increx(words: &[&[u8]]) -> Result<KeyCommand, Rejection> {
    let mut delta = None;
    let mut minimum = None;
    let mut maximum = None;
    let mut time = None;
    let mut saturates = false;
    let mut persists = false;
    let mut only_if_none = false;
    let value =
        |word, name: &str| number(word).ok_or_else(|| invalid(format!("ERR {name} is not an integer or out of range")));

    // The options come in any order. One that is repeated, or contradicts an earlier one, is a syntax error.
    let mut words = words.iter().copied();
    while let Some(word) = words.next() {
        let mut next = || words.next().ok_or(invalid(SYNTAX));
        match Unit::named(word) {
            Some(unit) if time.is_none() && !persists => time = Some((unit, next()?)),
            _ if is(word, "BYINT") && delta.is_none() => delta = Some(value(next()?, "Increment")?),
            _ if is(word, "LBOUND") && minimum.is_none() => minimum = Some(next()?),
            _ if is(word, "UBOUND") && maximum.is_none() => maximum = Some(next()?),
            _ if is(word, "SATURATE") && !saturates => saturates = true,
            _ if is(word, "ENX") && !only_if_none && !persists => only_if_none = true,
            _ if is(word, "PERSIST") && time.is_none() && !only_if_none && !persists => persists = true,
            _ if is(word, "BYFLOAT") => return Err(unsupported("counts are integers; use BYINT")),
            _ => return Err(invalid(SYNTAX)),
        }
    }

    let bounds = Bounds {
        minimum: minimum.map_or(Ok(i64::MIN), |word| value(word, "LBOUND"))?,
        maximum: maximum.map_or(Ok(i64::MAX), |word| value(word, "UBOUND"))?,
    };
    if bounds.minimum > bounds.maximum {
        return Err(invalid("ERR LBOUND can't be greater than UBOUND"));
    }

    let renewal = match time.map(|(unit, word)| unit.positive(word, "increx")).transpose()? {
        Some(expiry) if only_if_none => Renewal::SetIfNone(expiry),
        Some(expiry) => Renewal::Set(expiry),
        None if only_if_none => return Err(invalid("ERR ENX flag requires an expiration")),
        None if persists => Renewal::Clear,
        None => Renewal::Keep,
    };
    Ok(KeyCommand::AddWithin { delta: delta.unwrap_or(1), bounds, saturates, renewal })
}
