//! The limits of a script, and the errors that refuse a script.

use crate::command_table;
use crate::words::{Refusal, readable};

/// Maximum size of the source, with comments.
pub(super) const SOURCE_BYTES_MAX: usize = 16 << 10;
pub(super) const TOKENS_MAX: usize = 2_048;
/// How many variables may be in scope.
pub(super) const VARIABLES_MAX: usize = 64;
/// How deep blocks, expressions and lists may be nested. It bounds all recursion.
pub(super) const DEPTH_MAX: usize = 32;
/// Maximum size of a string or a list that a script makes or returns.
pub(super) const VALUE_BYTES_MAX: usize = 4 << 10;
/// Maximum number of keys and arguments of a call, and of names in `SCRIPT EXISTS`.
pub(super) const ARGUMENTS_MAX: usize = 256;
/// How much work all paths of a call may take together. A step is about one evaluated expression.
pub(crate) const STEPS_MAX: usize = 32_768;

pub(super) type Line = u32;

/// Why a script cannot be loaded.
pub(super) struct LoadError {
    pub(super) line: Line,
    pub(super) what: String,
}

/// The error for a script that is not supported.
pub(crate) fn refusal(why: &str) -> Refusal {
    format!("UNSUPPORTED the script was not run: {why}").into()
}

pub(crate) fn too_long() -> String {
    format!("its paths take more than {STEPS_MAX} steps together")
}

pub(super) fn no_command(name: &[u8]) -> String {
    let advice = if command_table::find(name).is_some() { "; send it as a command of its own" } else { "" };
    format!("`{}` is not supported in a script, which can only count, set and expire one key{advice}", readable(name))
}
