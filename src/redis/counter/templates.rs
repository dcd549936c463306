//! The replies of a cached script, with placeholders for the count and the time left. They save the run after the
//! request.

use super::command::Returned;
use super::key::{Integer, Key, Region, Variables};

/// How many paths of a script get a template.
const TEMPLATES_MAX: usize = 8;
/// Maximum size of a reply that becomes a template.
const REPLY_BYTES_MAX: usize = 256;
/// Lua's numbers are floating-point numbers. A larger integer may have been rounded.
const EXACT_MAX: u64 = 1 << f64::MANTISSA_DIGITS;

/// The reply of a script for each of some regions.
#[derive(Clone, Debug, Default)]
pub(super) struct ReplyTemplates(Vec<(Region, Returned)>);

impl ReplyTemplates {
    /// Keeps the reply of a complete run, within the limits.
    pub(super) fn add(&mut self, key: &Key, returned: &Returned) {
        if self.0.len() < TEMPLATES_MAX && returned.bytes() <= REPLY_BYTES_MAX {
            self.0.push((key.region(), returned.clone()));
        }
    }

    /// The reply for a known key. `None` if the script has to run.
    pub(super) fn reply(&self, variables: &Variables) -> Option<Returned> {
        let (_, template) = self.0.iter().find(|(region, _)| variables.are_within(region))?;
        fill_in(template, variables)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.0.capacity() * (size_of::<(Region, Returned)>() + REPLY_BYTES_MAX)
    }
}

fn fill_in(template: &Returned, variables: &Variables) -> Option<Returned> {
    let known =
        |number| variables.evaluate(number).filter(|value| value.unsigned_abs() <= EXACT_MAX).map(Integer::Known);
    Some(match template {
        Returned::Integer(number) => Returned::Integer(known(*number)?),
        Returned::Digits(number) => Returned::Digits(known(*number)?),
        Returned::List(items) => {
            Returned::List(items.iter().map(|item| fill_in(item, variables)).collect::<Option<_>>()?)
        }
        Returned::Nil | Returned::Status(_) | Returned::Error(_) | Returned::Refused(_) | Returned::Text(_) => {
            template.clone()
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::counter::command::KeyCommand;
    use crate::counter::operation::Paths;
    use dkc_types::ids::UnixMillis;
    use dkc_types::operation::KeyState;

    #[test]
    fn templates_answer_unless_a_number_may_be_rounded_or_the_key_is_due() {
        let commands = [KeyCommand::Add(2), KeyCommand::Deadline { is_absolute: false, in_seconds: false }];
        let mut templates = ReplyTemplates::default();
        let run = |key: &mut Key| {
            let returned = Returned::List(vec![commands[0].run(key)?, commands[1].run(key)?]);
            templates.add(key, &returned);
            Ok(returned)
        };
        Paths::explore(&mut 0, run).expect("a few paths");
        let reply = |state| templates.reply(&Variables::of(state, UnixMillis(1_000))?);
        let key = |count, deadline: Option<u64>| Some(KeyState { count, deadline: deadline.map(UnixMillis) });
        let pair = |count: i64, left: i64| Some(Returned::List(vec![Returned::number(count), Returned::number(left)]));
        assert_eq!(reply(None), pair(2, -1));
        assert_eq!(reply(key(5, None)), pair(7, -1));
        assert_eq!(reply(key(-5, Some(1_250))), pair(-3, 250));
        assert_eq!(reply(key(5, Some(1_000))), None);
        assert_eq!(reply(key((1 << 53) - 1, None)), None);
    }
}
