//! What the commands print.

use std::io::{self, Write};

use crate::output_file;
use crate::runtime::os::journal::{self, Priority};
use crate::runtime::server::serve_error::ServeError;

/// Prints the result of a command.
pub(super) fn print(text: &str) -> Result<(), ServeError> {
    let mut stdout = io::stdout().lock();
    let written = stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush());
    written.map_err(|error| ServeError::Process("write to standard output", error))
}

/// Prints a secret.
pub(super) fn print_secret(text: &str) -> Result<(), ServeError> {
    output_file::print_secret(text).map_err(|error| ServeError::Process("write to standard output", error))
}

/// Prints a warning. The command goes on even if that fails.
pub(super) fn warn(text: &str) {
    journal::print(Priority::Warning, &format!("dkc-server: warning: {text}"));
}
