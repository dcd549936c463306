//! What a command does to a key, and what it returns.

use core::fmt::NumBuffer;
use std::borrow::Cow;
use std::cmp::Ordering;

use super::key::{Expiry, Integer, Key, Stop};
use crate::words::Refusal;
use dkc_types::update::Bounds;
use dkc_wire::resp::Replies;

/// A command on one counter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum KeyCommand {
    Get,
    /// `MGET` with one key.
    GetList,
    Exists,
    Delete,
    GetDelete,
    /// `GETEX`. A wrong time is an error only if the key exists.
    GetExpire(Result<Renewal, Refusal>),
    Add(i64),
    /// `INCREX`.
    AddWithin {
        delta: i64,
        bounds: Bounds,
        saturates: bool,
        renewal: Renewal,
    },
    Set {
        count: i64,
        /// If given, whether the key must exist or be missing.
        must_exist: Option<bool>,
        renewal: Renewal,
        returns: SetReply,
    },
    Expire(Expiry, ExpireIf),
    Persist,
    /// `TTL`, `EXPIRETIME` and their forms in milliseconds.
    Deadline {
        is_absolute: bool,
        in_seconds: bool,
    },
}

/// What a write does to the deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Renewal {
    Keep,
    Clear,
    Set(Expiry),
    SetIfNone(Expiry),
}

/// What a form of `SET` returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SetReply {
    Status,
    /// Whether it has set the key.
    Flag,
    /// The count before.
    Before,
}

/// The options of `EXPIRE`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ExpireIf {
    /// `NX`.
    pub(super) has_none: bool,
    /// `XX`.
    pub(super) has_one: bool,
    /// `GT`.
    pub(super) is_later: bool,
    /// `LT`.
    pub(super) is_earlier: bool,
}

/// What a command or a script returns. Its numbers are known if the key was.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Returned {
    Nil,
    Status(Cow<'static, str>),
    /// An error that a correct application can get: an overflow, `NOSCRIPT`, or one that a script returns by design.
    Error(Refusal),
    /// An error that is counted as a [refusal](Replies::refusal), such as an invalid argument.
    Refused(Refusal),
    Integer(Integer),
    /// A number as a string.
    Digits(Integer),
    Text(Vec<u8>),
    List(Vec<Returned>),
}

impl Returned {
    pub(crate) const OK: Returned = Returned::Status(Cow::Borrowed("OK"));

    pub(crate) fn number(number: impl Into<i64>) -> Returned {
        Returned::Integer(Integer::Known(number.into()))
    }

    fn count(count: Option<Integer>) -> Returned {
        count.map_or(Returned::Nil, Returned::Digits)
    }

    /// An upper bound for the size of the reply.
    pub(crate) fn bytes(&self) -> usize {
        const NUMBER_BYTES_MAX: usize = 32;
        NUMBER_BYTES_MAX
            + match self {
                Returned::Nil | Returned::Integer(_) | Returned::Digits(_) => 0,
                Returned::Status(text) | Returned::Error(text) | Returned::Refused(text) => text.len(),
                Returned::Text(text) => text.len(),
                Returned::List(items) => items.iter().map(Returned::bytes).sum(),
            }
    }

    pub(crate) fn write(&self, replies: &mut Replies<'_>) {
        match self {
            Returned::Nil => replies.nil(),
            Returned::Status(text) => replies.simple(text),
            Returned::Error(text) => replies.error(text),
            Returned::Refused(text) => replies.refusal(text),
            Returned::Integer(Integer::Known(number)) => replies.integer(*number),
            Returned::Digits(Integer::Known(number)) => {
                replies.string(number.format_into(&mut NumBuffer::new()).as_bytes());
            }
            Returned::Integer(_) | Returned::Digits(_) => replies.error(NO_RESULT),
            Returned::Text(text) => replies.string(text),
            Returned::List(items) => {
                replies.array(items.len());
                items.iter().for_each(|item| item.write(replies));
            }
        }
    }
}

/// Only a bug can cause it: a run with a known key takes a path that was checked before.
pub(super) const NO_RESULT: &str = "UNKNOWN it was applied, but its reply cannot be computed; please report this";

impl KeyCommand {
    /// Whether Redis would apply it to a sorted set, too.
    pub(super) fn applies_to_sets(&self) -> bool {
        use KeyCommand::{Deadline, Delete, Exists, Expire, Persist};
        matches!(self, Exists | Delete | Expire(..) | Persist | Deadline { .. })
    }

    /// Applies the command to a key, and returns its reply. It stops if a decision needs a fact that is not known about
    /// the key; see [`Stop`].
    pub(crate) fn run(&self, key: &mut Key) -> Result<Returned, Stop> {
        let count = key.count()?;
        Ok(match *self {
            // Reads and deletes.
            KeyCommand::Get => Returned::count(count),
            KeyCommand::GetList => Returned::List(vec![Returned::count(count)]),
            KeyCommand::Exists => Returned::number(count.is_some()),
            KeyCommand::Delete => {
                key.delete();
                Returned::number(count.is_some())
            }
            KeyCommand::GetDelete => {
                key.delete();
                Returned::count(count)
            }

            KeyCommand::GetExpire(_) if count.is_none() => Returned::Nil,
            KeyCommand::GetExpire(Err(ref text)) => Returned::Refused(text.clone()),
            KeyCommand::GetExpire(Ok(renewal)) => {
                renewal.apply(key)?;
                Returned::count(count)
            }

            // Writes of the count.
            KeyCommand::Add(delta) => match place_of_sum(key, delta, Bounds::NONE)? {
                Ordering::Equal => {
                    key.add(delta)?;
                    Returned::Integer(count_or_zero(key)?)
                }
                _ => Returned::Error("ERR increment or decrement would overflow".into()),
            },
            KeyCommand::AddWithin { delta, bounds, saturates, renewal } => {
                add_within(key, delta, bounds, saturates, renewal)?
            }
            KeyCommand::Set { count: new, must_exist, renewal, returns } => {
                let is_set = must_exist.is_none_or(|must_exist| must_exist == count.is_some());
                if is_set {
                    key.set(new)?;
                    renewal.apply(key)?;
                }
                match returns {
                    SetReply::Status if is_set => Returned::OK,
                    SetReply::Status => Returned::Nil,
                    SetReply::Flag => Returned::number(is_set),
                    SetReply::Before => Returned::count(count),
                }
            }

            // Commands about the deadline.
            KeyCommand::Expire(expiry, condition) => {
                let is_set = count.is_some() && condition.holds(key, expiry)?;
                if is_set {
                    key.expire(Some(expiry));
                }
                Returned::number(is_set)
            }
            KeyCommand::Persist => {
                let has_deadline = key.deadline(false)?.is_some();
                if has_deadline {
                    key.expire(None);
                }
                Returned::number(has_deadline)
            }
            KeyCommand::Deadline { is_absolute, in_seconds } => match key.deadline(is_absolute)? {
                // As in Redis: -1 without a deadline, and -2 for a missing key.
                None => Returned::number(if count.is_some() { -1 } else { -2 }),
                Some(millis) => Returned::Integer(if in_seconds { millis.in_seconds() } else { millis }),
            },
        })
    }
}

fn count_or_zero(key: &mut Key) -> Result<Integer, Stop> {
    Ok(key.count()?.unwrap_or(Integer::Known(0)))
}

/// Whether the count plus `delta` is below, within or above the bounds.
fn place_of_sum(key: &mut Key, delta: i64, bounds: Bounds) -> Result<Ordering, Stop> {
    let count = count_or_zero(key)?;
    key.classify(count, |count| {
        let sum = i128::from(count) + i128::from(delta);
        sum.cmp(&sum.clamp(bounds.minimum.into(), bounds.maximum.into()))
    })
}

/// `INCREX` returns the new count, and what it has added. An increment that is refused leaves the deadline as it is.
fn add_within(key: &mut Key, delta: i64, bounds: Bounds, saturates: bool, renewal: Renewal) -> Result<Returned, Stop> {
    let pair = |count, added| Returned::List(vec![Returned::Integer(count), Returned::Integer(added)]);
    let before = count_or_zero(key)?;

    let place = place_of_sum(key, delta, bounds)?;
    let added = match place {
        Ordering::Equal => {
            key.add(delta)?;
            Integer::Known(delta)
        }
        _ if !saturates => return Ok(pair(before, Integer::Known(0))),
        _ => {
            let bound = if place == Ordering::Less { bounds.minimum } else { bounds.maximum };
            let overflows = |count| bound.checked_sub(count).is_none().then_some(count < 0);
            if key.classify(before, overflows)?.is_some() {
                return Ok(Returned::Error("ERR applied increment would overflow".into()));
            }
            key.set(bound)?;
            if let Integer::Known(before) = before { Integer::Known(bound - before) } else { Integer::Opaque }
        }
    };

    if (delta > 0 || place != Ordering::Equal) && bounds.maximum < i64::MAX {
        key.stays_within(bounds.maximum);
    }
    let after = count_or_zero(key)?;
    renewal.apply(key)?;
    Ok(pair(after, added))
}

impl Renewal {
    fn apply(self, key: &mut Key) -> Result<(), Stop> {
        match self {
            Renewal::Keep => {}
            Renewal::Clear => key.expire(None),
            Renewal::SetIfNone(_) if key.deadline(false)?.is_some() => {}
            Renewal::Set(expiry) | Renewal::SetIfNone(expiry) => key.expire(Some(expiry)),
        }
        Ok(())
    }
}

impl ExpireIf {
    /// A key without a deadline expires later than any other.
    fn holds(self, key: &mut Key, expiry: Expiry) -> Result<bool, Stop> {
        if self.is_later || self.is_earlier {
            let wanted = if self.is_later { Ordering::Greater } else { Ordering::Less };
            return Ok(key.compare(expiry)?.map_or(self.is_earlier && !self.has_one, |order| order == wanted));
        }
        Ok(!(self.has_none || self.has_one) || key.deadline(false)?.is_some() == self.has_one)
    }
}
