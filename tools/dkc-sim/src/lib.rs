//! The command line of `dkc-sim`, as a library, because `tools/manpages` makes the man page from it.

use clap::{CommandFactory, Parser};
use dkc::sim::Sabotage;

/// Simulates clusters with injected faults, and checks every answer that clients get.
///
/// With SEED alone, runs that seed and prints every event. With --runs or --minutes, runs many seeds, from SEED
/// (default 0) on. The last line counts runs and violations; the exit code is 1 if there was any.
#[derive(Debug, Parser)]
#[command(name = "dkc-sim", version, args_conflicts_with_subcommands = true)]
pub struct Args {
    /// Runs another simulator.
    #[command(subcommand)]
    pub world: Option<OtherWorld>,
    /// Seed of the run, or of the first run.
    pub seed: Option<u64>,
    /// Run this many seeds.
    #[arg(long)]
    pub runs: Option<u64>,
    /// Run for this many minutes.
    #[arg(long)]
    pub minutes: Option<f64>,
    /// Number of threads (default: one per core).
    #[arg(long)]
    pub jobs: Option<usize>,
    /// With --runs or --minutes: only simulations of a single node, which are six times as fast. These are every fourth
    /// seed, from 4 × SEED on.
    #[arg(long)]
    pub one_node: bool,
    /// With --runs or --minutes: only simulations that request splits of shards.
    #[arg(long, conflicts_with = "one_node")]
    pub splits: bool,
    /// With --runs or --minutes: only simulations of slow links and disks.
    #[arg(long, conflicts_with_all = ["one_node", "splits"])]
    pub slow: bool,
    /// With --runs or --minutes: only simulations with a node that is starved, flaps, or has stalled links or a slow disk.
    #[arg(long, conflicts_with_all = ["one_node", "splits", "slow"])]
    pub sick: bool,
    /// With --runs or --minutes: go on after a violation.
    #[arg(long)]
    pub keep_going: bool,
    /// Break a guarantee of the simulated runtime on purpose, to test the checks.
    #[arg(long, value_parser = sabotage)]
    pub sabotage: Option<Sabotage>,
    /// Inject each known bug, one after another, and run up to --runs seeds until it is found (needs a build with
    /// --features mutants)
    #[arg(long, conflicts_with_all = ["sabotage", "minutes"])]
    pub mutants: bool,
    /// With --mutants: only bugs whose names contain TEXT.
    #[arg(long, value_name = "TEXT", requires = "mutants")]
    pub only: Option<String>,
    /// With --mutants: write the seed that finds each bug to FILE. Searches first try the seeds of src/mutant/seeds.txt.
    #[arg(long, value_name = "FILE", requires = "mutants")]
    pub save_seeds: Option<std::path::PathBuf>,
}

/// The other simulators.
#[derive(Debug, clap::Subcommand)]
pub enum OtherWorld {
    /// Simulates the Raft core alone: several replicas of several groups, with faults of networks, disks and operators.
    Core(CoreArgs),
}

/// With --seed alone, runs that seed and prints every event. With --runs or --minutes, runs many seeds, from --seed
/// (default 0) on.
#[derive(Debug, clap::Args)]
pub struct CoreArgs {
    /// Seed of the run, or of the first run.
    #[arg(long)]
    pub seed: Option<u64>,
    /// Run this many seeds.
    #[arg(long)]
    pub runs: Option<u64>,
    /// Run for this many minutes.
    #[arg(long)]
    pub minutes: Option<f64>,
    /// Number of threads (default: one per core).
    #[arg(long)]
    pub jobs: Option<usize>,
    /// Try every sequence of this many choices in a small cluster, instead of random ones
    #[arg(long, value_name = "CHOICES", conflicts_with_all = ["seed", "runs", "minutes", "mutants"])]
    pub every: Option<usize>,
    /// Shrink a failing run before it is printed.
    #[arg(long)]
    pub shrink: bool,
    /// Inject each known bug of the core, one after another, and run up to --runs seeds until it is found (needs a
    /// build with --features mutants)
    #[arg(long, conflicts_with = "minutes")]
    pub mutants: bool,
}

fn sabotage(name: &str) -> Result<Sabotage, String> {
    let known = Sabotage::ALL.iter().find(|sabotage| format!("{sabotage:?}") == name);
    known.copied().ok_or_else(|| format!("known are {:?}", Sabotage::ALL))
}

/// The definition of the command line.
#[must_use]
pub fn command() -> clap::Command {
    Args::command()
}
