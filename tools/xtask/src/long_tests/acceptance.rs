//! `cargo xtask acceptance`: the tests that are too large for the default suite.

use crate::process::cargo;
use anyhow::Result;
use clap::Args;

/// Runs the tests of backups, damage, security and large clusters at full size, on optimized programs.
#[derive(Args)]
pub(crate) struct Flags {
    /// Runs only the tests whose names end in NAME_at_full_size.
    #[arg(default_value = "", value_name = "NAME")]
    name: String,
    /// The cargo profile of the programs. `dev` needs no further build, and is slower.
    #[arg(long, default_value = "release")]
    profile: String,
}

pub(crate) fn run(flags: &Flags) -> Result<()> {
    let filter = format!("{}_at_full_size", flags.name);
    let build = ["test", "--workspace", "--profile", &flags.profile, "--tests", "--no-fail-fast"];
    cargo(&[&build[..], &[&filter, "--", "--ignored", "--nocapture", "--test-threads=1"]].concat())
}
