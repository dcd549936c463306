//! `dkc server` and `dkc bench`, which run `dkc-server` and `dkc-bench`.
//!
//! They are recognized before the command line is parsed: `dkc` must not take any of their options for its own.

use anyhow::anyhow;
use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// The commands that are programs.
pub(crate) const PROGRAMS: [&str; 2] = ["server", "bench"];

/// If the first argument names a program, replaces this process by it, so that signals and the exit code are the
/// program's. The one beside `dkc` is preferred to one in `PATH`, because it has the same version.
///
/// # Errors
/// The program cannot be run.
pub(crate) fn run_if_named() -> anyhow::Result<()> {
    let mut arguments = std::env::args_os().skip(1);
    let first = arguments.next().unwrap_or_default();
    let Some(command) = PROGRAMS.into_iter().find(|command| first == *command) else { return Ok(()) };
    let name = format!("dkc-{command}");
    let beside = std::env::current_exe().ok().map(|own| own.with_file_name(&name)).filter(|path| path.is_file());
    let program = beside.unwrap_or_else(|| name.clone().into());
    let error = Command::new(&program).args(arguments).exec();
    Err(match error.kind() {
        ErrorKind::NotFound => {
            anyhow!("{name} is neither in the same directory as dkc nor in PATH; see docs/operating/install.md")
        }
        _ => anyhow!("cannot run {}: {error}", program.display()),
    })
}
