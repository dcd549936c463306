//! `cargo xtask kill`: the long forms of the tests that kill the server and check what it had acknowledged.

use crate::process;
use anyhow::Result;
use clap::Args;

/// Kills a server under load with SIGKILL, again and again. No acknowledged increment may be lost, and none may count
/// twice.
#[derive(Args)]
pub(crate) struct Flags {
    /// Number of kills [default: 50, or 20 with --during-checkpoints].
    #[arg(long)]
    times: Option<u32>,
    /// Kills it while a checkpoint is being written, and reports how many kills hit one.
    #[arg(long)]
    during_checkpoints: bool,
}

pub(crate) fn run(flags: &Flags) -> Result<()> {
    let (tests, times) = if flags.during_checkpoints { ("killed_checkpoints::", 20) } else { ("kill::", 50) };
    let times = flags.times.unwrap_or(times).to_string();
    process::run_tests(&["--release"], tests, &[], &[("DKC_KILLS", &times)])
}
