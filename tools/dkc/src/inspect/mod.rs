//! `dkc inspect`: prints the files of a server offline. It reads them with the server's own code, and changes nothing.
//!
//! | file | what it does |
//! |---|---|
//! | `folder` | finds the files, and gives the library read access to them |
//! | `log` | prints segments and records of write-ahead logs |
//! | `checkpoint` | prints checkpoints |
//! | `backup` | prints backup files |
//!
//! Damage is reported with its position, and the exit code is 1. The files of a running server can be inspected too,
//! but they change meanwhile: the end of its log may look torn, and files may disappear.

mod backup;
mod cases;
mod checkpoint;
mod folder;
mod log;

use crate::args::{Format, Inspect};
use crate::output::terminal::JsonEscaper;
use std::io::{self, Write};

/// What to do about damaged files. They do not show reliably whether their node has peers.
const ADVICE: &str = "if the server does not start because of this damage: `dkc-server rebuild` gets the data of a \
    cluster's node back from its peers; `dkc-server salvage` saves what is left of a single server, or after a lost \
    majority";

/// Runs the command. Returns the exit code.
pub(crate) fn run(format: Format, what: &Inspect) -> anyhow::Result<u8> {
    let mut out = JsonEscaper::new(io::BufWriter::new(io::stdout().lock()), format);
    let whole = match what {
        Inspect::Wal(args) => log::print(&mut out, format, args)?,
        Inspect::Checkpoint(args) => checkpoint::print(&mut out, format, args)?,
        Inspect::Backup(args) => backup::print(&mut out, format, args).map(|()| true)?,
    };
    out.flush()?;
    if !whole {
        crate::warn(ADVICE);
    }
    Ok(if whole { 0 } else { crate::EXIT_OTHER })
}
