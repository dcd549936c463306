//! Parses the commands that have an event id:
//!
//! ```text
//! DKC.INCR    key delta  ID id             [IDTTL seconds] [IN namespace] [AT time] [LBOUND lowest] [UBOUND highest]
//! DKC.RESERVE key amount ID id TTL seconds [IDTTL seconds] [IN namespace] [AT time] [UBOUND highest]
//! DKC.SETTLE  key amount ID id             [IDTTL seconds] [IN namespace] [AT time]
//! DKC.RELEASE key        ID id                             [IN namespace] [AT time]
//! DKC.LOOKUP  key       [ID id]                            [IN namespace] [AT time]
//! ```
//!
//! In a metered namespace, all but `DKC.LOOKUP` take `ALSO key` up to eight times.
//!
//! No parser is inlined, because that would slow down plain increments.

use crate::command::Command;
use crate::event::{Event, Lookup};
use crate::words::{NOT_A_NUMBER, Refusal, SYNTAX, checked_key, is, key, unix_time};
use crate::work::Work;
use dkc_types::limits::{EVENT_ID_BYTES_MAX, HOLD_TTL_SECONDS_MAX};
use dkc_types::metering::check_linked;
use dkc_types::reservation::EventAction;
use dkc_types::update::Update;
use dkc_wire::resp::{WordsOf, number};

type Value<'a> = Option<&'a [u8]>;
/// All options of a command, if `ALSO` is among them.
type Also<'a> = Option<WordsOf<'a>>;

/// Parses the words behind `DKC.INCR`.
#[inline(never)]
pub(super) fn increment(mut rest: WordsOf<'_>) -> Result<Command<'_>, Refusal> {
    let keys = first_key(&mut rest)?;
    let delta = rest.next().and_then(number).ok_or(NOT_A_NUMBER)?;
    let ([id, id_ttl, set, at, minimum, maximum], also) =
        options(rest, ["ID", "IDTTL", "IN", "AT", "LBOUND", "UBOUND"])?;
    let event = event("DKC.INCR", id, id_ttl, at)?;
    let update = Update::adding(optional(minimum)?, optional(maximum)?);
    if update.bounds().is_some_and(|bounds| bounds.minimum > bounds.maximum) {
        return Err("ERR LBOUND is above UBOUND".into());
    }
    task(set, keys, also, Event { delta, update, ..event })
}

/// Parses the words behind `DKC.RESERVE`.
#[inline(never)]
pub(super) fn reserve(mut rest: WordsOf<'_>) -> Result<Command<'_>, Refusal> {
    let keys = first_key(&mut rest)?;
    let delta = amount(&mut rest, 1)?;
    let ([id, ttl, id_ttl, set, at, maximum], also) = options(rest, ["ID", "TTL", "IDTTL", "IN", "AT", "UBOUND"])?;
    let event = event("DKC.RESERVE", id, id_ttl, at)?;
    let ttl_seconds = seconds("TTL", ttl, HOLD_TTL_SECONDS_MAX)?.ok_or("ERR DKC.RESERVE needs a TTL")?;
    let update = Update::adding(None, optional(maximum)?);
    task(set, keys, also, Event { action: EventAction::Reserve { ttl_seconds }, delta, update, ..event })
}

/// Parses the words behind `DKC.SETTLE`. It is an event that no bound refuses.
#[inline(never)]
pub(super) fn settle(mut rest: WordsOf<'_>) -> Result<Command<'_>, Refusal> {
    let keys = first_key(&mut rest)?;
    let delta = amount(&mut rest, 0)?;
    let ([id, id_ttl, set, at], also) = options(rest, ["ID", "IDTTL", "IN", "AT"])?;
    let event = event("DKC.SETTLE", id, id_ttl, at)?;
    task(set, keys, also, Event { action: EventAction::Settle, delta, ..event })
}

/// Parses the words behind `DKC.RELEASE`.
#[inline(never)]
pub(super) fn release(mut rest: WordsOf<'_>) -> Result<Command<'_>, Refusal> {
    let keys = first_key(&mut rest)?;
    let ([id, set, at], also) = options(rest, ["ID", "IN", "AT"])?;
    task(set, keys, also, Event { action: EventAction::Release, ..event("DKC.RELEASE", id, None, at)? })
}

/// Parses the words behind `DKC.LOOKUP`.
#[inline(never)]
pub(super) fn lookup(mut rest: WordsOf<'_>) -> Result<Command<'_>, Refusal> {
    let keys = first_key(&mut rest)?;
    let ([id, set, at], also) = options(rest, ["ID", "IN", "AT"])?;
    if also.is_some() {
        return Err(SYNTAX.into());
    }
    let id = id.map(checked_id).transpose()?.unwrap_or_default();
    let lookup = Lookup { id, at: at.map(unix_time).transpose()?, is_metered: false };
    Ok(Command::Task { set, keys: Some(keys), work: Work::Lookup(Box::new(lookup)) })
}

#[inline(always)]
fn task<'a>(set: Value<'a>, keys: WordsOf<'a>, also: Also<'a>, event: Event) -> Result<Command<'a>, Refusal> {
    let event = Box::new(event);
    match also {
        None => Ok(Command::Task { set, keys: Some(keys), work: Work::Event(event) }),
        Some(options) => Ok(Command::Linked { set, keys: linked_keys(keys, options)?, event }),
    }
}

#[inline(never)]
fn linked_keys<'a>(key: WordsOf<'a>, options: WordsOf<'a>) -> Result<Box<[&'a [u8]]>, Refusal> {
    let pairs = options.clone().zip(options.skip(1)).step_by(2);
    let also = pairs.filter(|(name, _)| is(name, "ALSO")).map(|(_, key)| key);
    let keys: Box<[&[u8]]> = key.chain(also).map(checked_key).collect::<Result<_, _>>()?;
    check_linked(keys.iter().copied()).map_err(|error| format!("ERR {error}"))?;
    Ok(keys)
}

/// An event that adds 0.
fn event(command: &str, id: Value<'_>, id_ttl: Value<'_>, at: Value<'_>) -> Result<Event, Refusal> {
    Ok(Event {
        action: EventAction::Count,
        id: checked_id(id.ok_or_else(|| format!("ERR {command} needs an ID"))?)?,
        delta: 0,
        ttl_seconds: seconds("IDTTL", id_ttl, u32::MAX)?,
        update: Update::Add,
        at: at.map(unix_time).transpose()?,
        refused_period: None,
        out_of_bounds: None,
    })
}

fn first_key<'a>(rest: &mut WordsOf<'a>) -> Result<WordsOf<'a>, Refusal> {
    let keys = rest.first_only();
    key(rest).map(|_| keys)
}

/// The value of each option. They may come in any order, and only `ALSO` more than once.
#[inline(always)]
fn options<'a, const N: usize>(all: WordsOf<'a>, names: [&str; N]) -> Result<([Value<'a>; N], Also<'a>), Refusal> {
    let (mut values, mut has_also, mut rest) = ([None; N], false, all.clone());
    while let Some(name) = rest.next() {
        let value = rest.next().ok_or(SYNTAX)?;
        match names.iter().position(|option| is(name, option)) {
            Some(option) if values[option].is_none() => values[option] = Some(value),
            None if is(name, "ALSO") => has_also = true,
            _ => return Err(SYNTAX.into()),
        }
    }
    Ok((values, has_also.then_some(all)))
}

fn checked_id(id: &[u8]) -> Result<Vec<u8>, Refusal> {
    match id.len() {
        1..=EVENT_ID_BYTES_MAX => Ok(id.to_vec()),
        length => Err(format!("ERR an event id has from 1 to {EVENT_ID_BYTES_MAX} bytes, not {length}").into()),
    }
}

fn amount(rest: &mut WordsOf<'_>, lowest: i64) -> Result<i64, Refusal> {
    match rest.next().and_then(number).ok_or(NOT_A_NUMBER)? {
        amount if amount < lowest => Err(format!("ERR the amount must be at least {lowest}, not {amount}").into()),
        amount => Ok(amount),
    }
}

fn seconds(option: &str, word: Value<'_>, highest: u32) -> Result<Option<u32>, Refusal> {
    match optional(word)?.map(u32::try_from) {
        None => Ok(None),
        Some(Ok(seconds)) if (1..=highest).contains(&seconds) => Ok(Some(seconds)),
        Some(_) => Err(format!("ERR {option} takes seconds from 1 to {highest}").into()),
    }
}

fn optional(word: Value<'_>) -> Result<Option<i64>, &'static str> {
    word.map(|word| number(word).ok_or(NOT_A_NUMBER)).transpose()
}
