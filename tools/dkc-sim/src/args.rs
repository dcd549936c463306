//! The command line of `dkc-sim`. It is in the library because `tools/manpages` makes the man page from it.

use clap::{CommandFactory, Parser};

use crate::Sabotage;

/// Simulate clusters with injected faults, and check every reply that clients receive.
///
/// Given only SEED, the simulator runs that seed and prints every event. With --runs or --minutes, it runs many seeds,
/// starting at SEED (default 0), and prints the number of runs and violations on the last line. The exit code is 1 if
/// it finds a violation.
#[derive(Debug, Parser)]
#[command(name = "dkc-sim", version, args_conflicts_with_subcommands = true)]
pub struct Args {
    /// Runs another simulator.
    #[command(subcommand)]
    pub world: Option<OtherWorld>,
    /// The seed to run, or the first seed if there are several runs.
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
    /// With --runs or --minutes: run only single-node simulations, which are six times as fast. They use every fourth
    /// seed, starting at 4 × SEED.
    #[arg(long)]
    pub one_node: bool,
    /// With --runs or --minutes: run only simulations that request shard splits.
    #[arg(long, conflicts_with = "one_node")]
    pub splits: bool,
    /// With --runs or --minutes: run only simulations with slow links and disks.
    #[arg(long, conflicts_with_all = ["one_node", "splits"])]
    pub slow: bool,
    /// With --runs or --minutes: run only simulations with an unhealthy node, which is starved, is flapping, or has
    /// stalled links or a slow disk.
    #[arg(long, conflicts_with_all = ["one_node", "splits", "slow"])]
    pub sick: bool,
    /// With --runs or --minutes: run only simulations with a metered namespace. Their seeds start at 1000000000000.
    #[arg(long, conflicts_with_all = ["one_node", "splits", "slow", "sick", "sabotage"])]
    pub metered: bool,
    /// With --runs or --minutes: run only simulations with namespaces that live in one shard.
    #[arg(long, conflicts_with_all = ["one_node", "splits", "slow", "sick", "metered"])]
    pub one_shard: bool,
    /// With --runs or --minutes: continue after a violation.
    #[arg(long)]
    pub keep_going: bool,
    /// Deliberately break one of the simulated runtime's guarantees, to verify that the checks detect it.
    #[arg(long, value_parser = sabotage)]
    pub sabotage: Option<Sabotage>,
    /// Inject each known bug in turn, and try up to --runs seeds to detect it (requires a build with --features
    /// mutants).
    #[arg(long, conflicts_with_all = ["sabotage", "minutes"])]
    pub mutants: bool,
    /// With --mutants: inject only the bugs whose names contain TEXT.
    #[arg(long, value_name = "TEXT", requires = "mutants")]
    pub only: Option<String>,
    /// With --mutants: write the seed that detects each bug to FILE. The seeds saved in tests/kit/mutant/seeds.txt are tried
    /// first.
    #[arg(long, value_name = "FILE", requires = "mutants")]
    pub save_seeds: Option<std::path::PathBuf>,
}

/// The other simulators.
#[derive(Debug, clap::Subcommand)]
pub enum OtherWorld {
    /// Simulate only the Raft core: several groups of replicas, with network, disk and operator faults.
    Core(CoreArgs),
}

/// Given only --seed, the simulator runs that seed and prints every event. With --runs or --minutes, it runs many
/// seeds, starting at --seed (default 0).
#[derive(Debug, clap::Args)]
pub struct CoreArgs {
    /// The seed to run, or the first seed if there are several runs.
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
    /// Search exhaustively instead of randomly: try every sequence of this many choices in a small cluster.
    #[arg(long, value_name = "CHOICES", conflicts_with_all = ["seed", "runs", "minutes", "mutants"])]
    pub every: Option<usize>,
    /// Shrink a failing run before it is printed.
    #[arg(long)]
    pub shrink: bool,
    /// Inject each known Raft core bug in turn, and try up to --runs seeds to detect it (requires a build with
    /// --features mutants).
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
