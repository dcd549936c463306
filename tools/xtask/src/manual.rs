//! `cargo xtask manual`: man pages and shell completions of all programs, made by `tools/manpages`.

use crate::process::cargo;
use anyhow::Result;
use clap::Args;

/// Generate man pages and shell completions for all binaries.
#[derive(Args)]
pub(crate) struct Flags {
    /// Output directory.
    #[arg(default_value = "target/manual")]
    folder: String,
}

pub(crate) fn run(flags: &Flags) -> Result<()> {
    cargo(&["run", "--quiet", "--package", "dkc-manpages", "--", &flags.folder])?;
    println!("{0}/man1 and {0}/completions written", flags.folder);
    Ok(())
}
