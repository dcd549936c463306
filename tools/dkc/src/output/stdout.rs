//! Standard output, and what its failure means. A command that changes something prints only after the change, so a
//! full disk must not look like a change that has failed.

use crate::args::{Cluster, Command, NamespaceCommand, NodeCommand};
use std::fmt;
use std::io::{self, StdoutLock, Write};

/// Standard output, whose errors can be told from those of other files.
pub(crate) struct Stdout(StdoutLock<'static>);

pub(crate) fn lock() -> Stdout {
    Stdout(io::stdout().lock())
}

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).map_err(mark)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush().map_err(mark)
    }
}

#[derive(Debug)]
struct WriteError(io::Error);

impl fmt::Display for WriteError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "cannot write to standard output: {}", self.0)
    }
}

impl std::error::Error for WriteError {}

fn mark(error: io::Error) -> io::Error {
    io::Error::new(error.kind(), WriteError(error))
}

/// Adds to an error of standard output what the command has changed before.
pub(crate) fn explain(error: anyhow::Error, command: &Command) -> anyhow::Error {
    let is_of_output = error.downcast_ref().and_then(io::Error::get_ref).is_some_and(|cause| cause.is::<WriteError>());
    match change_of(command) {
        Some(change) if is_of_output => error.context(format!("{change}; only the output is lost")),
        _ => error,
    }
}

/// What a command has done when it prints. `user create` explains its lost token itself, and the other commands that
/// change something print only to standard error.
fn change_of(command: &Command) -> Option<&'static str> {
    Some(match command {
        Command::Incr { .. } => "the increment was counted, so do not repeat it",
        Command::Throttle(_) => "the tokens were taken, so do not repeat it",
        Command::Reserve(_) => "the amount is held",
        Command::Settle(_) => "the amount was counted",
        Command::Release(_) => "the hold was released",
        Command::Correct(_) => "the correction was applied",
        Command::Erase(_) => "the keys were erased",
        Command::Set { .. } => "the count was set",
        Command::Expire(_) => "the TTL was changed",
        Command::Delete { .. } => "the keys were deleted",
        Command::Resolve { .. } => "the request may have been cancelled; it is safe to run this command again",
        Command::Namespace(NamespaceCommand::Create { .. }) => "the namespace was created",
        Command::Namespace(NamespaceCommand::Set { .. }) => "the namespace was changed",
        Command::Namespace(NamespaceCommand::Close { .. }) => "the periods were closed",
        Command::Namespace(NamespaceCommand::Reopen { .. }) => "the periods were reopened",
        Command::Cluster(Cluster::Finalize { .. }) => "the upgrade was finalized",
        Command::Cluster(Cluster::Set { .. }) => "the settings were changed",
        Command::Node(NodeCommand::Drain { .. } | NodeCommand::Decommission { .. } | NodeCommand::Cancel { .. }) => {
            "the state of the node was changed"
        }
        _ => return None,
    })
}
