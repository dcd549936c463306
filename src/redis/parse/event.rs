//! Parses `DKC.INCR key delta ID id [IDTTL seconds] [IN namespace] [AT time] [LBOUND lowest] [UBOUND highest]`.

use crate::redis::command::Command;
use crate::redis::event::Event;
use crate::redis::words::{NOT_A_NUMBER, Refusal, SYNTAX, is, key, unix_time};
use crate::redis::work::Work;
use crate::types::limits::{EVENT_ID_BYTES_MAX, EVENT_TTL_SECONDS_DEFAULT, EVENT_TTL_SECONDS_MAX};
use crate::types::update::Update;
use crate::wire::resp::{WordsOf, number};

/// Each has one value, and may come once, in any order.
const OPTIONS: [&str; 6] = ["ID", "IDTTL", "IN", "AT", "LBOUND", "UBOUND"];

/// Parses the words behind the name. It is not inlined, because that would slow down plain increments.
#[inline(never)]
pub(super) fn parse(mut rest: WordsOf<'_>) -> Result<Command<'_>, Refusal> {
    let keys = Some(rest.first_only());
    key(&mut rest)?;
    let delta = rest.next().and_then(number).ok_or(NOT_A_NUMBER)?;

    let mut values = [None; OPTIONS.len()];
    while let Some(name) = rest.next() {
        let option = OPTIONS.iter().position(|option| is(name, option)).ok_or(SYNTAX)?;
        if values[option].replace(rest.next().ok_or(SYNTAX)?).is_some() {
            return Err(SYNTAX.into());
        }
    }
    let [id, ttl, set, at, minimum, maximum] = values;

    let id = id.ok_or("ERR DKC.INCR needs an ID")?;
    if !(1..=EVENT_ID_BYTES_MAX).contains(&id.len()) {
        return Err(format!("ERR an event id has from 1 to {EVENT_ID_BYTES_MAX} bytes, not {}", id.len()).into());
    }
    let ttl_seconds = match optional(ttl)?.map(u32::try_from) {
        None => EVENT_TTL_SECONDS_DEFAULT,
        Some(Ok(seconds @ 1..=EVENT_TTL_SECONDS_MAX)) => seconds,
        Some(_) => return Err(format!("ERR IDTTL takes seconds from 1 to {EVENT_TTL_SECONDS_MAX}").into()),
    };
    let at = at.map(unix_time).transpose()?;
    let update = Update::adding(optional(minimum)?, optional(maximum)?);
    if update.bounds().is_some_and(|bounds| bounds.minimum > bounds.maximum) {
        return Err("ERR LBOUND is above UBOUND".into());
    }

    let event = Event { id: id.to_vec(), delta, ttl_seconds, update, at, refused_period: None };
    Ok(Command::Task { set, keys, work: Work::Event(Box::new(event)) })
}

fn optional(word: Option<&[u8]>) -> Result<Option<i64>, &'static str> {
    word.map(|word| number(word).ok_or(NOT_A_NUMBER)).transpose()
}
