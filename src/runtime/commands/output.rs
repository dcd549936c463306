//! What the commands print.

use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::PermissionsExt;

use crate::runtime::server::serve_error::ServeError;

/// The permissions of a file's owner.
const OWNER_MODE: u32 = 0o700;

/// Prints the result of a command.
pub(super) fn print(text: &str) -> Result<(), ServeError> {
    let mut stdout = io::stdout().lock();
    let written = stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush());
    written.map_err(|error| ServeError::Process("write to standard output", error))
}

/// Prints a secret.
pub(super) fn print_secret(text: &str) -> Result<(), ServeError> {
    // It can still be printed if the file belongs to another user.
    let _ = hide_from_others(io::stdout().as_fd());
    print(text)
}

/// Prints a warning. The command goes on even if that fails.
pub(super) fn warn(text: &str) {
    let _ = writeln!(io::stderr(), "dkc-server: warning: {text}");
}

/// Makes a file readable for its owner only. After `> FILE` others could read it with the usual umask. Terminals and
/// pipes stay as they are.
fn hide_from_others(output: BorrowedFd<'_>) -> io::Result<()> {
    let file = File::from(output.try_clone_to_owned()?);
    let found = file.metadata()?;
    if !found.is_file() {
        return Ok(());
    }
    file.set_permissions(Permissions::from_mode(found.permissions().mode() & OWNER_MODE))
}

#[cfg(test)]
mod tests {
    use crate::runtime::commands::output::*;

    #[test]
    fn files_with_secrets_are_readable_for_their_owner_only() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let file = File::create(folder.path().join("operator.key")).expect("created");
        file.set_permissions(Permissions::from_mode(0o644)).expect("changed");
        hide_from_others(file.as_fd()).expect("changed");
        assert_eq!(file.metadata().expect("there").permissions().mode() & 0o777, 0o600);
    }
}
