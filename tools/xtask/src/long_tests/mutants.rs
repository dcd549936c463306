//! `cargo xtask mutants`: injects known bugs, one after another, and fails if the simulator does not find one of them.
//!
//! `src/mutant.rs` lists the bugs and the simulator that must find each. The default tests do the same with fewer runs.

use crate::process::cargo;
use anyhow::Result;

/// Injects each known bug, and runs the simulator until it finds the bug.
#[derive(clap::Args)]
pub(crate) struct Flags {
    /// Only the bugs that one of the simulators must find: that of whole nodes, or that of the Raft core.
    #[arg(long, value_enum)]
    world: Option<World>,
    /// Runs of the simulator of whole nodes, at most, for each bug.
    #[arg(long, value_name = "N", default_value_t = 5_000)]
    runs: u64,
    /// Runs of the simulator of the Raft core, at most, for each bug. They are much shorter.
    #[arg(long, value_name = "N", default_value_t = 50_000)]
    core_runs: u64,
    /// Seed of the first run.
    #[arg(long, value_name = "N", default_value_t = 0)]
    seed: u64,
}

/// Which simulator must find a bug.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum World {
    Node,
    Core,
}

pub(crate) fn run(flags: &Flags) -> Result<()> {
    let (seed, runs, core_runs) = (flags.seed.to_string(), flags.runs.to_string(), flags.core_runs.to_string());
    let build = ["run", "--profile", "sim", "--package", "dkc-sim", "--features", "mutants", "--"];
    if flags.world != Some(World::Core) {
        cargo(&[&build[..], &[&seed, "--mutants", "--runs", &runs]].concat())?;
    }
    if flags.world != Some(World::Node) {
        cargo(&[&build[..], &["core", "--seed", &seed, "--mutants", "--runs", &core_runs]].concat())?;
    }
    Ok(())
}
