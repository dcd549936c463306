//! The numbers of a script. They are floating-point numbers, as in Lua 5.1.
//!
//! A number that comes from the key is unknown at first. While it is a monotonic function of one variable, each
//! comparison with a constant holds for one range of that variable. The function is evaluated to find that range, so
//! rounding is the same as in the run that makes the reply.

use std::cmp::Ordering;

use super::parser::Arithmetic;
use crate::counter::key::{Integer, Key, Stop};

/// How many steps a function may have. After more, its value is opaque.
const STEPS_MAX: usize = 16;

#[derive(Clone, Debug)]
pub(super) enum Number {
    Known(f64),
    /// The result of these steps on an unknown number.
    Unknown(Integer, Vec<Step>),
}

/// A monotonic function.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Add(f64),
    Multiply(f64),
    Divide(f64),
    Min(f64),
    Max(f64),
    Floor,
    Ceil,
}

impl Step {
    fn of(self, number: f64) -> f64 {
        match self {
            Step::Add(constant) => number + constant,
            Step::Multiply(constant) => number * constant,
            Step::Divide(constant) => number / constant,
            Step::Min(constant) if constant < number => constant,
            Step::Max(constant) if constant > number => constant,
            Step::Min(_) | Step::Max(_) => number,
            Step::Floor => number.floor(),
            Step::Ceil => number.ceil(),
        }
    }

    /// Whether it never makes NaN, which has no order.
    fn keeps_order(self) -> bool {
        match self {
            Step::Add(constant) | Step::Min(constant) | Step::Max(constant) => constant.is_finite(),
            Step::Multiply(constant) | Step::Divide(constant) => constant.is_normal(),
            Step::Floor | Step::Ceil => true,
        }
    }
}

impl From<Integer> for Number {
    fn from(integer: Integer) -> Number {
        match integer {
            Integer::Known(number) => Number::Known(number as f64),
            unknown => Number::Unknown(unknown, Vec::new()),
        }
    }
}

impl Number {
    const OPAQUE: Number = Number::Unknown(Integer::Opaque, Vec::new());

    pub(super) fn then(self, step: Step) -> Number {
        match self {
            Number::Known(number) => Number::Known(step.of(number)),
            Number::Unknown(source, mut steps) if step.keeps_order() && steps.len() < STEPS_MAX => {
                steps.push(step);
                Number::Unknown(source, steps)
            }
            Number::Unknown(..) => Number::OPAQUE,
        }
    }

    /// Applies a step whose two operands may change places.
    pub(super) fn combine(self, other: Number, step: fn(f64) -> Step) -> Number {
        match (self, other) {
            (number, Number::Known(constant)) | (Number::Known(constant), number) => number.then(step(constant)),
            _ => Number::OPAQUE,
        }
    }

    pub(super) fn negated(self) -> Number {
        self.then(Step::Multiply(-1.0))
    }

    pub(super) fn calculate(self, operator: Arithmetic, right: Number) -> Number {
        match (operator, self, right) {
            (Arithmetic::Add, left, right) => left.combine(right, Step::Add),
            (Arithmetic::Subtract, left, right) => left.combine(right.negated(), Step::Add),
            (Arithmetic::Multiply, left, right) => left.combine(right, Step::Multiply),
            (Arithmetic::Divide, left, Number::Known(right)) => left.then(Step::Divide(right)),
            (Arithmetic::Remainder, Number::Known(left), Number::Known(right)) => {
                Number::Known(left - (left / right).floor() * right)
            }
            (Arithmetic::Power, Number::Known(left), Number::Known(right)) => Number::Known(left.powf(right)),
            _ => Number::OPAQUE,
        }
    }

    /// The class of their order, which is `None` with NaN. Orders of one class must be next to each other.
    pub(super) fn compare<T: PartialEq>(
        &self,
        other: &Number,
        key: &mut Key,
        class_of: impl Fn(Option<Ordering>) -> T,
    ) -> Result<T, Stop> {
        let value = |steps: &[Step], source: i64| steps.iter().fold(source as f64, |number, step| step.of(number));
        match (self, other) {
            (Number::Known(left), Number::Known(right)) => Ok(class_of(left.partial_cmp(right))),
            (Number::Unknown(source, steps), Number::Known(right)) => {
                key.classify(*source, |source| class_of(value(steps, source).partial_cmp(right)))
            }
            (Number::Known(left), Number::Unknown(source, steps)) => {
                key.classify(*source, |source| class_of(left.partial_cmp(&value(steps, source))))
            }
            (Number::Unknown(..), Number::Unknown(..)) => {
                Err(Stop::Refused("it compares two values that both come from the key".into()))
            }
        }
    }

    /// The number in a reply. Redis cuts off the fraction, and returns the lowest integer for what is out of range.
    pub(super) fn truncated(&self) -> Integer {
        match *self {
            Number::Known(number) if number < i64::MAX as f64 => Integer::Known(number as i64),
            Number::Known(_) => Integer::Known(i64::MIN),
            // It is not rounded. A reply template checks that it needs no rounding.
            Number::Unknown(source, ref steps) if steps.is_empty() => source,
            Number::Unknown(..) => Integer::Opaque,
        }
    }
}
