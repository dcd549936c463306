//! One run of a script on a key: an interpreter for the syntax tree.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::mem;

use super::limits::{Line, STEPS_MAX, VALUE_BYTES_MAX, no_command, too_long};
use super::name_use::NameUse;
use super::number::{Number, Step};
use super::parser::{Comparison, Expression, Function, Kind, Script, Statement};
use super::value::{Value, refused};
use crate::command_table;
use crate::counter::command::Returned;
use crate::counter::key::{Key, Stop};
use crate::counter::syntax::{self, ONE_KEY, Rejection};
use dkc_types::keys::PackedKeys;
use dkc_wire::resp;

/// A value of this many bytes counts as one more step, because it may be copied or searched.
const BYTES_PER_STEP: usize = 64;
/// Steps that a command counts for.
const COMMAND_STEPS: usize = 16;
/// The error for a script that is not in the cache.
pub(crate) const NO_SCRIPT: Returned = Returned::Error(Cow::Borrowed("NOSCRIPT No matching script. Please use EVAL."));

/// Why a script ends before its last statement.
enum Exit {
    Stop(Stop),
    /// An error of Lua. As in Redis, the writes before it are applied.
    Lua(String),
    /// A command would overflow the count. This is its error, with the code.
    Overflow(Cow<'static, str>),
    /// The same for a command that is invalid.
    Invalid(Cow<'static, str>),
}

impl From<Stop> for Exit {
    fn from(stop: Stop) -> Exit {
        Exit::Stop(stop)
    }
}

/// Runs a script. The first `key_count` words are its `KEYS`, and the rest its `ARGV`.
pub(super) fn run<'a>(
    script: &'a Script,
    words: &'a PackedKeys,
    key_count: usize,
    key: &mut Key,
    name: &mut NameUse<'a>,
) -> Result<Returned, Stop> {
    // `KEYS` and `ARGV` take the first slots. `KEYS[1]` is a value of its own kind, so that `name` sees its uses.
    key.steps += script.slots + words.len();
    let text = |position| Value::Text(words.key(position).into());
    let keys = (0..key_count).map(|position| if position == 0 { Value::KeyName(words.key(0)) } else { text(position) });
    let mut variables = Vec::with_capacity(script.slots);
    variables.extend([Value::list(keys.collect()), Value::list((key_count..words.len()).map(text).collect())]);
    variables.resize(script.slots, Value::Nil);

    let mut run = Run { key, name, variables, line: 1 };
    let result = run.block(&script.body).and_then(|value| Ok(value.unwrap_or(Value::Nil).limited()?));

    // An error of Lua or of a command is a reply like any other. Only a `Stop` leaves the run without one.
    let line = run.line;
    let error = |text: &str| format!("{text} script: {}, on @user_script:{line}.", script.name).into();
    match result {
        Ok(value) => {
            run.name.note_read(&value);
            // Shared lists are copied here, so a few steps can make a reply of many items.
            let returned = value.returned();
            run.key.steps += returned.bytes().saturating_sub(VALUE_BYTES_MAX) / BYTES_PER_STEP;
            Ok(returned)
        }
        Err(Exit::Lua(text)) => Ok(Returned::Refused(error(&format!("ERR user_script:{line}: {text}")))),
        Err(Exit::Overflow(text)) => Ok(Returned::Error(error(&text))),
        Err(Exit::Invalid(text)) => Ok(Returned::Refused(error(&text))),
        Err(Exit::Stop(Stop::Refused(why))) => Err(refused(format!("line {line}: {why}"))),
        Err(Exit::Stop(split)) => Err(split),
    }
}

struct Run<'a, 'k> {
    key: &'k mut Key,
    name: &'k mut NameUse<'a>,
    /// By slot.
    variables: Vec<Value<'a>>,
    /// Where the last function was applied.
    line: Line,
}

impl<'a> Run<'a, '_> {
    /// Returns a value if the script does.
    fn block(&mut self, statements: &'a [Statement]) -> Result<Option<Value<'a>>, Exit> {
        for statement in statements {
            match statement {
                Statement::Assign(slots, values) => self.with_values(values, |run, values| {
                    run.key.steps += slots.len();
                    // Lua assigns from right to left.
                    for (position, slot) in slots.iter().enumerate().rev() {
                        run.variables[*slot] = values.get_mut(position).map(mem::take).unwrap_or_default();
                    }
                    Ok(())
                })?,
                Statement::If(branches) => {
                    if let Some(returned) = self.first_branch(branches)? {
                        return Ok(Some(returned));
                    }
                }
                Statement::Return(values) => {
                    let first = self.with_values(values, |_, values| Ok(values.first_mut().map(mem::take)))?;
                    return Ok(Some(first.unwrap_or_default()));
                }
            }
        }
        Ok(None)
    }

    fn first_branch(&mut self, branches: &'a [(Expression, Vec<Statement>)]) -> Result<Option<Value<'a>>, Exit> {
        for (condition, block) in branches {
            if self.evaluate(condition)?.is_true() {
                return self.block(block);
            }
        }
        Ok(None)
    }

    /// Evaluates expressions in order, and passes their values on. Short lists need no allocation.
    fn with_values<T>(
        &mut self,
        expressions: &'a [Expression],
        then: impl FnOnce(&mut Self, &mut [Value<'a>]) -> Result<T, Exit>,
    ) -> Result<T, Exit> {
        let values: &mut [Value<'a>] = match expressions {
            [first] => &mut [self.evaluate(first)?],
            [first, second] => &mut [self.evaluate(first)?, self.evaluate(second)?],
            [first, second, third] => &mut [self.evaluate(first)?, self.evaluate(second)?, self.evaluate(third)?],
            _ => &mut expressions.iter().map(|expression| self.evaluate(expression)).collect::<Result<Vec<_>, _>>()?,
        };
        then(self, values)
    }

    fn evaluate(&mut self, expression: &'a Expression) -> Result<Value<'a>, Exit> {
        let value = match &expression.kind {
            Kind::Nil => Value::Nil,
            Kind::Boolean(boolean) => Value::Boolean(*boolean),
            Kind::Number(number) => Value::Number(Number::Known(*number)),
            Kind::Text(text) => Value::Text(text.into()),
            Kind::Variable(slot) => self.variables[*slot].clone(),
            Kind::And(pair) | Kind::Or(pair) => match self.evaluate(&pair[0])? {
                left if left.is_true() == matches!(expression.kind, Kind::Or(_)) => left,
                _ => self.evaluate(&pair[1])?,
            },
            Kind::Apply(function, operands) => self.with_values(operands, |run, operands| {
                run.line = expression.line;
                run.key.steps += run.name.note_operands(*function, operands) / BYTES_PER_STEP;
                Ok(run.apply(*function, operands)?.limited()?)
            })?,
        };

        let is_shared = matches!(value, Value::List(_) | Value::KeyName(_));
        self.key.steps += 1 + if is_shared { 0 } else { value.bytes() / BYTES_PER_STEP };
        if self.key.steps > STEPS_MAX { Err(refused(too_long()).into()) } else { Ok(value) }
    }

    /// Applies an operator or a function to operands that are evaluated. A missing operand is `nil`.
    fn apply(&mut self, function: Function, operands: &mut [Value<'a>]) -> Result<Value<'a>, Exit> {
        let first = operands.first().unwrap_or(&Value::Nil);
        let second = operands.get(1).unwrap_or(&Value::Nil);
        let number = |value: &Value<'_>| value.number()?.ok_or_else(|| wrong_type("perform arithmetic on", value));

        Ok(match function {
            // Numbers.
            Function::Arithmetic(operator) => Value::Number(number(first)?.calculate(operator, number(second)?)),
            Function::Negate => Value::Number(number(first)?.negated()),
            Function::Floor => Value::Number(number(first)?.then(Step::Floor)),
            Function::Ceil => Value::Number(number(first)?.then(Step::Ceil)),
            Function::Min | Function::Max => {
                let step: fn(f64) -> Step = if function == Function::Min { Step::Min } else { Step::Max };
                let combine = |best: Number, next: &Value<'_>| number(next).map(|next| best.combine(next, step));
                Value::Number(operands.iter().skip(1).try_fold(number(first)?, combine)?)
            }

            // Conditions.
            Function::Compare(Comparison::Equal) => Value::Boolean(self.are_equal(first, second)?),
            Function::Compare(Comparison::Unequal) => Value::Boolean(!self.are_equal(first, second)?),
            Function::Compare(Comparison::Less) => self.is_ordered(first, second, Ordering::is_lt)?,
            Function::Compare(Comparison::LessOrEqual) => self.is_ordered(first, second, Ordering::is_le)?,
            Function::Compare(Comparison::Greater) => self.is_ordered(second, first, Ordering::is_lt)?,
            Function::Compare(Comparison::GreaterOrEqual) => self.is_ordered(second, first, Ordering::is_le)?,
            Function::Not => Value::Boolean(!first.is_true()),

            // Strings and tables.
            Function::Concatenate => {
                let text = |value: &Value<'a>| value.text()?.ok_or_else(|| wrong_type("concatenate", value));
                Value::Text([text(first)?, text(second)?].concat().into())
            }
            Function::Length => Value::Number(Number::Known(length(first)? as f64)),
            Function::Index => index(first, second)?,
            Function::List => Value::list(operands.iter_mut().map(mem::take).collect()),
            Function::Status => Value::Status(message(first)?.into()),
            Function::Error => Value::Error(message(first)?.into()),
            Function::ErrorReply => {
                let text = message(first)?;
                let text = text.strip_prefix('-').unwrap_or(&text);
                Value::Error(if text.contains(' ') { text.to_owned() } else { format!("ERR {text}") }.into())
            }

            // Commands. An error ends the script after `redis.call`, and is a value after `redis.pcall`.
            Function::Call => match self.call(operands)? {
                Returned::Error(text) => return Err(Exit::Overflow(text)),
                Returned::Refused(text) => return Err(Exit::Invalid(text)),
                returned => Value::of(returned),
            },
            Function::ProtectedCall => Value::of(self.call(operands)?),

            // Types.
            Function::ToNumber => first.number()?.map_or(Value::Nil, Value::Number),
            Function::ToString => match first {
                Value::Nil => Value::Text(Cow::Borrowed(b"nil")),
                Value::Boolean(boolean) => Value::Text(boolean.to_string().into_bytes().into()),
                Value::Digits(_) => first.clone(),
                _ => Value::Text(first.text()?.ok_or_else(|| refused("it makes a string from a table"))?),
            },
            Function::Type => Value::Text(first.type_name().as_bytes().into()),
        })
    }

    fn are_equal(&mut self, left: &Value<'_>, right: &Value<'_>) -> Result<bool, Stop> {
        Ok(match (left, right) {
            _ if left.type_name() != right.type_name() => false,
            (Value::Nil, _) => true,
            (Value::Boolean(left), Value::Boolean(right)) => left == right,
            (Value::Number(left), Value::Number(right)) => {
                left.compare(right, self.key, |order| order)? == Some(Ordering::Equal)
            }
            (Value::Text(left), Value::Text(right)) => left == right,
            (Value::Digits(count), Value::Text(text)) | (Value::Text(text), Value::Digits(count)) => {
                match resp::number(text) {
                    Some(number) => self.key.classify(*count, |count| count.cmp(&number))?.is_eq(),
                    None => false,
                }
            }
            _ => return Err(refused("it compares two tables, or two values that both come from the key")),
        })
    }

    fn is_ordered(&mut self, left: &Value<'_>, right: &Value<'_>, is: fn(Ordering) -> bool) -> Result<Value<'a>, Exit> {
        match (left, right, left.type_name(), right.type_name()) {
            (Value::Number(left), Value::Number(right), ..) => {
                Ok(Value::Boolean(left.compare(right, self.key, |order| order.is_some_and(is))?))
            }
            // In Redis, their order depends on the locale.
            (.., "string", "string") => Err(refused("it orders strings; use `tonumber`").into()),
            (.., left, right) => Err(Exit::Lua(format!("attempt to compare {left} with {right}"))),
        }
    }

    /// Runs a command on the key.
    fn call(&mut self, arguments: &[Value<'a>]) -> Result<Returned, Stop> {
        let error = |text: &'static str| Ok(Returned::Refused(text.into()));
        self.key.steps += COMMAND_STEPS;
        let texts: Option<Vec<_>> = arguments.iter().map(Value::argument).collect::<Result<_, _>>()?;
        let Some(texts) = texts else {
            return error("ERR Lua redis lib command arguments must be strings or integers");
        };

        let words: Vec<&[u8]> = texts.iter().map(|text| &**text).collect();
        let entry = command_table::find(words[0]).filter(|entry| entry.is_about_counters());
        let entry = entry.ok_or_else(|| refused(no_command(words[0])))?;
        if !entry.takes(words.len()) {
            return error("ERR Wrong number of args calling Redis command from script");
        }

        match syntax::parse(entry.name, &words[1..]) {
            Ok((_, command)) if self.name.note_key(texts[1].clone()) => command.run(self.key),
            Ok(_) => Err(refused(ONE_KEY)),
            Err(Rejection::Invalid(text)) => Ok(Returned::Refused(text)),
            Err(Rejection::NoScript) => Ok(NO_SCRIPT),
            // The refusal of the script has a code of its own.
            Err(Rejection::Unsupported(text)) => Err(refused(text.split_once(' ').unwrap_or_default().1.to_owned())),
        }
    }
}

fn wrong_type(action: &str, value: &Value<'_>) -> Exit {
    Exit::Lua(format!("attempt to {action} a {} value", value.type_name()))
}

/// The text of a status or an error.
fn message(value: &Value<'_>) -> Result<String, Stop> {
    let Value::Text(text) = value else { return Err(refused("a status or an error is not a constant string")) };
    if text.contains(&0) {
        // Redis would cut it there.
        return Err(refused("a status or an error contains a NUL byte"));
    }
    Ok(String::from_utf8_lossy(text).into_owned())
}

fn length(value: &Value<'_>) -> Result<usize, Exit> {
    match value {
        // With a `nil` in it, Lua does not define the length.
        Value::List(list) if list.items.iter().any(|item| matches!(item, Value::Nil)) => {
            Err(refused("it takes the length of a list with `nil` in it").into())
        }
        Value::List(list) => Ok(list.items.len()),
        Value::Status(_) | Value::Error(_) => Ok(0),
        Value::Text(_) | Value::Digits(_) => Ok(value.text()?.unwrap_or_default().len()),
        _ => Err(wrong_type("get length of", value)),
    }
}

fn index<'a>(table: &Value<'a>, index: &Value<'_>) -> Result<Value<'a>, Exit> {
    let field = |text: &str| Value::Text(text.as_bytes().to_vec().into());
    Ok(match (table, index) {
        (Value::Nil | Value::Boolean(_) | Value::Number(_), _) => return Err(wrong_type("index", table)),
        (Value::Text(_) | Value::Digits(_), _) => return Err(refused("it indexes a string").into()),
        (_, Value::Number(Number::Unknown(..))) => return Err(refused("an index comes from the key").into()),
        (Value::List(list), Value::Number(Number::Known(position))) if position.fract() == 0.0 && *position >= 1.0 => {
            list.items.get(*position as usize - 1).cloned().unwrap_or(Value::Nil)
        }
        (Value::Status(text), Value::Text(name)) if **name == *b"ok" => field(text),
        (Value::Error(text), Value::Text(name)) if **name == *b"err" => field(text),
        _ => Value::Nil,
    })
}
