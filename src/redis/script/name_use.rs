//! Which key a call of a script uses, and whether the call would do the same with any other key.
//!
//! This is taint tracking. `KEYS[1]` is a value of its own kind, which variables can hold. Its bytes can have an effect
//! only as an operand of a function or in the reply, and both pass through this file.

use std::borrow::Cow;

use super::limits::VALUE_BYTES_MAX;
use super::parser::Function;
use super::value::Value;
use dkc_types::limits::KEY_BYTES_MAX;

const _: () = assert!(2 * KEY_BYTES_MAX <= VALUE_BYTES_MAX, "no valid key is too long for a value");

/// What the runs of one call have done with names of keys.
#[derive(Debug, Default)]
pub(crate) struct NameUse<'a> {
    /// The key of its commands.
    key: Option<Cow<'a, [u8]>>,
    /// Whether a run has read `KEYS[1]`, or has given a command another value as its key.
    depends_on_name: bool,
}

impl<'a> NameUse<'a> {
    /// Whether `KEYS[1]` is the key of all commands, and has no other effect. Then the paths hold for every valid key.
    pub(crate) fn only_addresses(&self) -> bool {
        self.key.is_some() && !self.depends_on_name
    }

    /// The key of the call. `None` if it has no command.
    pub(crate) fn into_key(self) -> Option<Vec<u8>> {
        self.key.map(Cow::into_owned)
    }

    /// Notes the key of a command. Returns false if an earlier command had another key.
    pub(super) fn note_key(&mut self, key: Cow<'a, [u8]>) -> bool {
        let is_same = self.key.as_ref().is_none_or(|earlier| *earlier == key);
        self.key = Some(key);
        is_same
    }

    /// Notes the operands of a function. Where the function reads `KEYS[1]`, it gets a plain string. Returns the size
    /// of these strings.
    pub(super) fn note_operands(&mut self, function: Function, operands: &mut [Value<'a>]) -> usize {
        let mut read_bytes = 0;
        for (position, operand) in operands.iter_mut().enumerate() {
            match (function, position, &*operand) {
                (Function::Call | Function::ProtectedCall, 1, key) => {
                    self.depends_on_name |= !matches!(key, Value::KeyName(_));
                }
                (Function::Index | Function::Length, 0, Value::List(_)) => {}
                (.., &Value::KeyName(name)) => {
                    *operand = Value::Text(name.into());
                    self.depends_on_name = true;
                    read_bytes += name.len();
                }
                (.., value) => self.note_read(value),
            }
        }
        read_bytes
    }

    /// Notes that a value is read as a whole. A list that contains `KEYS` or `KEYS[1]` was noted when it was made.
    pub(super) fn note_read(&mut self, value: &Value<'_>) {
        let first = if let Value::List(list) = value { list.items.first() } else { Some(value) };
        self.depends_on_name |= matches!(first, Some(Value::KeyName(_)));
    }
}
