//! The definition of `dkc`'s command line, and its reader of files. They are a library so that `tools/manpages` can
//! describe the first, and `tools/fuzz` can test the second.

#![allow(missing_docs, reason = "what is shown as help says it")]
#![allow(clippy::disallowed_types, reason = "a tool reads files")]

pub mod args;
#[cfg(test)]
#[path = "../../../tests/environment.rs"]
mod environment;
pub mod keys;
pub mod reader;

/// The definition of the command line.
#[must_use]
pub fn command() -> clap::Command {
    <args::Args as clap::CommandFactory>::command()
}
