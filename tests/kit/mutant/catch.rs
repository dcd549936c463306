//! Tells a check that has noticed an injected bug from a crash that the bug has caused by accident.
//!
//! An index out of bounds or an overflow proves nothing about a test: the same bug with other data may pass it.

use std::panic::{UnwindSafe, catch_unwind};

use super::{Mutant, with};

/// How the panics of the compiler and the standard library begin. Those of `assert!`, `expect` and `panic!` have a text
/// that somebody chose, or begin with "assertion".
const ACCIDENTS: &[&str] = &[
    "attempt to ",
    "byte index ",
    "called `Option::unwrap()`",
    "called `Result::unwrap()`",
    "capacity overflow",
    "copy_from_slice: ",
    "index out of bounds",
    "insertion index ",
    "mid > len",
    "no entry found for key",
    "Out of bounds access",
    "range end index ",
    "range start index ",
    "range start is greater than range end",
    "RefCell already ",
    "removal index ",
    "slice index starts at ",
    "swap_remove index ",
];

/// Why a run has ended early, with the message.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Panic {
    Check(String),
    Accident(String),
}

impl Panic {
    pub(super) fn into_violation(self) -> Option<String> {
        match self {
            Panic::Check(message) => Some(message),
            Panic::Accident(_) => None,
        }
    }
}

/// Runs a function with a bug injected, and catches its panic.
pub(super) fn run<T>(mutant: &Mutant, run: impl FnOnce() -> T + UnwindSafe) -> Result<T, Panic> {
    catch(|| with(mutant, run))
}

/// Whether a check fails in this function. A crash by accident does not count.
pub fn fails_a_check(run: impl FnOnce() + UnwindSafe) -> bool {
    matches!(catch(run), Err(Panic::Check(_)))
}

fn catch<T>(run: impl FnOnce() -> T + UnwindSafe) -> Result<T, Panic> {
    catch_unwind(run).map_err(|payload| {
        let text = payload.downcast_ref::<String>().map(String::as_str).or(payload.downcast_ref::<&str>().copied());
        let message = text.unwrap_or_default().to_owned();
        match ACCIDENTS.iter().any(|start| message.starts_with(start)) {
            true => Panic::Accident(message),
            false => Panic::Check(message),
        }
    })
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;

    use crate::mutant::catch::*;

    #[test]
    fn a_failed_check_is_a_violation_and_a_crash_is_not() {
        let mutant = Mutant { name: "none", what: "nothing" };
        let violation = |code: fn()| run(&mutant, code).expect_err("it panics").into_violation();
        assert_eq!(violation(|| assert!(black_box(false), "counted twice")).as_deref(), Some("counted twice"));
        assert!(violation(|| assert_eq!(black_box(1), 2)).is_some());

        let crashes: [fn(); 4] = [
            || _ = black_box([0u8; 2][black_box(2)]),
            || _ = black_box(&[0u8; 2][..black_box(3)]),
            || _ = black_box(1 / black_box(0)),
            || black_box(None).unwrap(),
        ];
        assert_eq!(crashes.map(violation), [None, None, None, None]);
    }
}
