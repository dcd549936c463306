//! `cargo xtask mutants`: injects known bugs, one after another, and fails if the simulator does not find one of them.
//!
//! `tests/kit/mutant/mod.rs` lists the bugs and the simulator that must find each. The default tests do the same with fewer runs.

use crate::process::cargo;
use anyhow::Result;

/// Inject each known bug, and run the simulator until it finds the bug.
#[derive(clap::Args)]
pub(crate) struct Flags {
    /// Inject only the bugs that this simulator must find: `node` simulates whole nodes, and `core` the Raft core.
    #[arg(long, value_enum)]
    world: Option<World>,
    /// Maximum runs per bug in the node simulator.
    #[arg(long, value_name = "N", default_value_t = 5_000)]
    runs: u64,
    /// Maximum runs per bug in the Raft core simulator, whose runs are much shorter.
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
