//! Reports a test that cannot run on this machine.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "only tests call it")]

use std::fmt::Display;
use std::io::Write as _;

/// Prints why the current test, or a part of it, is skipped.
///
/// # Panics
/// If `DKC_NO_SKIPS` is set, as in `.ci/run`.
pub fn skip(why: impl Display) {
    let line = format!("SKIPPED: {why} ({})\n", std::thread::current().name().unwrap_or("a test"));
    // The test harness would capture `eprintln!`, and hide it because the test passes.
    let _ = std::io::stderr().write_all(line.as_bytes());
    assert!(std::env::var_os("DKC_NO_SKIPS").is_none(), "DKC_NO_SKIPS is set, but the test cannot run: {why}");
}
