//! The definition of `dkc`'s command line. It is a library so that `tools/manpages` can describe it.

#![allow(missing_docs, reason = "what is shown as help says it")]

pub mod args;
#[cfg(test)]
#[path = "../../../tests/environment.rs"]
mod environment;

/// The definition of the command line.
#[must_use]
pub fn command() -> clap::Command {
    <args::Args as clap::CommandFactory>::command()
}
