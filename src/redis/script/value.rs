//! The values of a script, and how they become arguments and replies.

use core::fmt::NumBuffer;
use std::borrow::Cow;
use std::rc::Rc;

use super::lexer;
use super::limits::{DEPTH_MAX, VALUE_BYTES_MAX};
use super::number::Number;
use crate::counter::command::Returned;
use crate::counter::key::{Integer, Stop};

/// The fewest bytes that a value takes in a reply, besides its text and its items: its type and a line break.
const OVERHEAD_BYTES: usize = 3;
/// Lua prints whole numbers below this with all their digits.
const PRINTED_MAX: f64 = 1e14;
/// Redis passes whole numbers up to this to a command with all their digits.
const PASSED_MAX: f64 = (1_u64 << 62) as f64;

#[derive(Clone, Debug, Default)]
pub(super) enum Value<'a> {
    #[default]
    Nil,
    Boolean(bool),
    Number(Number),
    Text(Cow<'a, [u8]>),
    /// The string `KEYS[1]`, until a function reads it (`name_use`).
    KeyName(&'a [u8]),
    /// The count as a string, as `GET` returns it.
    Digits(Integer),
    List(Rc<List<'a>>),
    /// `{ok = text}`.
    Status(Cow<'static, str>),
    /// `{err = text}`.
    Error(Cow<'static, str>),
}

#[derive(Debug)]
pub(super) struct List<'a> {
    pub(super) items: Vec<Value<'a>>,
    /// Items may be shared, so a short script could make a list that is huge as a reply.
    bytes: usize,
    depth: usize,
}

pub(super) fn refused(why: impl Into<Cow<'static, str>>) -> Stop {
    Stop::Refused(why.into())
}

impl<'a> Value<'a> {
    pub(super) fn list(items: Vec<Value<'a>>) -> Value<'a> {
        let bytes = items.iter().map(Value::bytes).sum();
        let depth = items.iter().map(Value::depth).max().unwrap_or(0);
        Value::List(Rc::new(List { items, bytes, depth: depth + 1 }))
    }

    /// What a script gets from a command.
    pub(super) fn of(returned: Returned) -> Value<'a> {
        match returned {
            Returned::Nil => Value::Boolean(false),
            Returned::Status(text) => Value::Status(text),
            Returned::Error(text) | Returned::Refused(text) => Value::Error(text),
            Returned::Integer(number) => Value::Number(number.into()),
            Returned::Digits(count) => Value::Digits(count),
            Returned::Text(text) => Value::Text(text.into()),
            Returned::List(items) => Value::list(items.into_iter().map(Value::of).collect()),
        }
    }

    /// What a client gets from a script. A list ends at its first `nil`.
    pub(super) fn returned(&self) -> Returned {
        match self {
            Value::Nil | Value::Boolean(false) => Returned::Nil,
            Value::Boolean(true) => Returned::number(1),
            Value::Number(number) => Returned::Integer(number.truncated()),
            Value::Text(text) => Returned::Text(text.to_vec()),
            Value::KeyName(name) => Returned::Text(name.to_vec()),
            Value::Digits(count) => Returned::Digits(*count),
            Value::List(list) => {
                let items = list.items.iter().take_while(|item| !matches!(item, Value::Nil));
                Returned::List(items.map(Value::returned).collect())
            }
            Value::Status(text) => Returned::Status(text.clone()),
            Value::Error(text) => Returned::Error(text.clone()),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        OVERHEAD_BYTES
            + match self {
                Value::Text(text) => text.len(),
                Value::KeyName(name) => name.len(),
                Value::Status(text) | Value::Error(text) => text.len(),
                Value::List(list) => list.bytes,
                Value::Nil | Value::Boolean(_) | Value::Number(_) | Value::Digits(_) => 0,
            }
    }

    fn depth(&self) -> usize {
        if let Value::List(list) = self { list.depth } else { 0 }
    }

    /// The value, if a script may make one of its size.
    pub(super) fn limited(self) -> Result<Value<'a>, Stop> {
        if self.bytes() > VALUE_BYTES_MAX || self.depth() > DEPTH_MAX {
            return Err(refused(format!("a value has more than {VALUE_BYTES_MAX} bytes or {DEPTH_MAX} levels")));
        }
        Ok(self)
    }

    pub(super) fn is_true(&self) -> bool {
        !matches!(self, Value::Nil | Value::Boolean(false))
    }

    pub(super) fn type_name(&self) -> &'static str {
        match self {
            Value::Nil => "nil",
            Value::Boolean(_) => "boolean",
            Value::Number(_) => "number",
            Value::Text(_) | Value::KeyName(_) | Value::Digits(_) => "string",
            Value::List(_) | Value::Status(_) | Value::Error(_) => "table",
        }
    }

    /// A number, or a string that is one.
    pub(super) fn number(&self) -> Result<Option<Number>, Stop> {
        Ok(match self {
            Value::Number(number) => Some(number.clone()),
            Value::Text(text) => {
                // Lua reads it as a C string.
                let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
                match lexer::number(text) {
                    None if lexer::is_c_float(text) => {
                        return Err(refused("a number is a hexadecimal float or `nan(...)`; write it in decimal"));
                    }
                    number => number.map(Number::Known),
                }
            }
            Value::Digits(count) => Some((*count).into()),
            _ => None,
        })
    }

    /// A string, or a number as a string. `None` for other types.
    pub(super) fn text(&self) -> Result<Option<Cow<'a, [u8]>>, Stop> {
        match self {
            Value::Number(Number::Known(number)) if *number == 0.0 && number.is_sign_negative() => {
                Ok(Some(Cow::Borrowed(b"-0")))
            }
            _ => self.printed(PRINTED_MAX - 1.0, "it makes a string from a value that comes from the key"),
        }
    }

    /// The same, for an argument of a command.
    pub(super) fn argument(&self) -> Result<Option<Cow<'a, [u8]>>, Stop> {
        self.printed(PASSED_MAX, "it passes a value that comes from the key to a command")
    }

    fn printed(&self, magnitude_max: f64, if_unknown: &'static str) -> Result<Option<Cow<'a, [u8]>>, Stop> {
        let whole = match *self {
            Value::Text(ref text) => return Ok(Some(text.clone())),
            Value::KeyName(name) => return Ok(Some(name.into())),
            Value::Digits(Integer::Known(count)) => count,
            Value::Number(Number::Known(number)) if number.fract() == 0.0 && number.abs() <= magnitude_max => {
                number as i64
            }
            Value::Number(Number::Known(_)) => {
                return Err(refused("it makes a string from a fraction or a huge number"));
            }
            Value::Digits(_) | Value::Number(_) => return Err(refused(if_unknown)),
            _ => return Ok(None),
        };
        Ok(Some(whole.format_into(&mut NumBuffer::new()).as_bytes().to_vec().into()))
    }
}
