//! `cargo xtask chaos`, `failover`, `catch-up` and `grow`: the long forms of tests that inject faults into clusters of
//! real processes, or change their nodes.

use super::upgrade;
use crate::process;
use anyhow::Result;
use clap::Args;
use std::path::PathBuf;

/// Kills, suspends, partitions, adds and removes nodes of clusters under load, splits their shards, cuts single links, sets
/// clocks wrong, and checks every answer against the logs. Wrong clocks need libfaketime.
#[derive(Args)]
pub(crate) struct Chaos {
    /// Duration in minutes.
    #[arg(long, value_name = "N", default_value_t = 10)]
    minutes: u64,
    /// Number of nodes of each cluster.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=7))]
    nodes: u8,
    /// Seed of the random faults.
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// Begins every third round with the first release, and upgrades it during the faults. Needs the whole git history.
    #[arg(long)]
    mixed_versions: bool,
    /// Uses the `dkc-server` of the first release in this folder instead of building it.
    #[arg(long, value_name = "DIR", requires = "mixed_versions")]
    older_programs: Option<PathBuf>,
    /// Tests the `dkc-server` in this folder instead of making a release build.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Gives all links between nodes this round-trip time, in milliseconds.
    #[arg(long, value_name = "N")]
    round_trip: Option<u16>,
    /// Gives each link between nodes this bandwidth, in Mbit/s.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    mbit: Option<u16>,
    /// Gives the nodes these disk back ends in turn; `uring,threads` makes a mixed cluster.
    #[arg(long, value_name = "MODE,...", value_delimiter = ',', env = "DKC_IO", default_value = "auto", value_parser = ["auto", "uring", "threads"])]
    io: Vec<String>,
}

/// Measures how long clients wait when the leader is killed, partitioned or stopped, or its disk hangs.
#[derive(Args)]
pub(crate) struct Failover {
    /// Number of times for each fault.
    #[arg(long, value_name = "N", default_value_t = 100)]
    times: u32,
}

pub(crate) fn chaos(flags: &Chaos) -> Result<()> {
    let (seconds, nodes, seed) = ((60 * flags.minutes).to_string(), flags.nodes.to_string(), flags.seed.to_string());
    let older = flags.mixed_versions.then(|| upgrade::older_programs(flags.older_programs.clone())).transpose()?;
    let mut variables =
        vec![("DKC_CHAOS_SECONDS", &seconds[..]), ("DKC_CHAOS_NODES", &nodes), ("DKC_CHAOS_SEED", &seed)];
    variables.extend(older.as_deref().map(|folder| ("DKC_OLDER_PROGRAMS", folder)));
    let [round_trip, mbit] = [flags.round_trip, flags.mbit].map(|number| number.unwrap_or(0).to_string());
    variables.extend([("DKC_CHAOS_ROUND_TRIP_MILLIS", &round_trip[..]), ("DKC_CHAOS_MBIT", &mbit)]);
    let programs = flags.programs.as_deref().map(upgrade::absolute).transpose()?;
    variables.extend(programs.as_deref().map(|folder| ("DKC_PROGRAMS", folder)));
    let io = flags.io.join(",");
    variables.push(("DKC_IO", &io));
    let build = if programs.is_some() { "--workspace" } else { "--release" };
    process::run_tests(&[build], "chaos::nothing_is_lost", &[], &variables)
}

/// Keeps a node down under load, and measures its catch-up and the latency of clients meanwhile.
#[derive(Args)]
pub(crate) struct CatchUp {
    /// How long the node is down, in seconds.
    #[arg(long, value_name = "N", default_value_t = 60)]
    seconds: u32,
}

/// Lets clusters grow, shrink and heal under load, and measures how long that takes and what clients notice.
#[derive(Args)]
pub(crate) struct Grow {
    /// Number of counters that the shards have at first.
    #[arg(long, value_name = "N", default_value_t = 2_000_000)]
    keys: u32,
    /// For how long latencies are measured before and after each step, in seconds.
    #[arg(long, value_name = "N", default_value_t = 5)]
    seconds: u32,
    /// After how many seconds a lost node counts as dead.
    #[arg(long, value_name = "N", default_value_t = 30, value_parser = clap::value_parser!(u8).range(5..=60))]
    dead_after: u8,
    /// Loses another node than the controller.
    #[arg(long)]
    keep_controller: bool,
    /// Runs only one of the tests.
    #[arg(long, value_enum)]
    only: Option<GrowTest>,
}

/// What happens to a cluster.
#[derive(Clone, Copy, clap::ValueEnum)]
enum GrowTest {
    /// A node joins, and another one is decommissioned.
    Joins,
    /// A node is lost with its disk, and replaced.
    Lost,
    /// A single server becomes a cluster, and the number of replicas changes.
    Single,
}

pub(crate) fn grow(flags: &Grow) -> Result<()> {
    let (keys, seconds) = (flags.keys.to_string(), flags.seconds.to_string());
    let variables = [
        ("DKC_GROW_KEYS", &keys[..]),
        ("DKC_GROW_SECONDS", &seconds),
        ("DKC_GROW_DEAD_AFTER", &flags.dead_after.to_string()),
        ("DKC_GROW_CONTROLLER", if flags.keep_controller { "0" } else { "1" }),
        ("RUST_TEST_THREADS", "1"),
    ];
    let name = match flags.only {
        None => "grow::",
        Some(GrowTest::Joins) => "grow::a_node_joins",
        Some(GrowTest::Lost) => "grow::a_node_that_is_lost",
        Some(GrowTest::Single) => "grow::a_single_server",
    };
    test(name, &variables)
}

pub(crate) fn catch_up(flags: &CatchUp) -> Result<()> {
    let variables = [("DKC_CATCH_UP_SECONDS", &flags.seconds.to_string()[..]), ("RUST_TEST_THREADS", "1")];
    test("catch_up::", &variables)
}

pub(crate) fn failover(flags: &Failover) -> Result<()> {
    test("failover::", &[("DKC_FAILOVERS", &flags.times.to_string()), ("RUST_TEST_THREADS", "1")])
}

fn test(name: &str, variables: &[(&str, &str)]) -> Result<()> {
    process::run_tests(&["--release"], name, &[], variables)
}
