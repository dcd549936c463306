//! `cargo xtask chaos`: the long form of the test that injects faults into clusters of real processes.

use super::upgrade;
use crate::process;
use anyhow::Result;
use clap::Args;
use std::path::PathBuf;

/// Inject faults into clusters under load, and check every reply against the logs. The test kills, suspends,
/// partitions, adds and removes nodes. It also splits shards, cuts individual links and skews clocks. Clock skew
/// requires libfaketime.
#[derive(Args)]
pub(crate) struct Chaos {
    /// Duration in minutes.
    #[arg(long, value_name = "N", default_value_t = 10)]
    minutes: u64,
    /// Number of nodes per cluster.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=7))]
    nodes: u8,
    /// Number of stores per node.
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=16))]
    stores: u8,
    /// Random seed for the faults.
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// Start every third round on the latest release, and upgrade the cluster while faults are being injected. Requires
    /// the full git history.
    #[arg(long)]
    mixed_versions: bool,
    /// Before each fault, write until the logs wrap and reuse their files. In this mode, clients check their own
    /// counts, and no nodes join or leave.
    #[arg(long, conflicts_with_all = ["mixed_versions", "round_trip", "mbit"])]
    wrapped_logs: bool,
    /// Run secure clusters, with TLS and logins. In this mode, links between nodes are not cut or delayed.
    #[arg(long, conflicts_with_all = ["mixed_versions", "wrapped_logs", "round_trip", "mbit"])]
    tls: bool,
    /// Take the latest release's `dkc-server` from this directory instead of building it.
    #[arg(long, value_name = "DIR", requires = "mixed_versions")]
    older_programs: Option<PathBuf>,
    /// Test the `dkc-server` in this directory instead of making a release build.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Round-trip time of every link between nodes, in milliseconds.
    #[arg(long, value_name = "N")]
    round_trip: Option<u16>,
    /// Bandwidth of each link between nodes, in Mbit/s.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    mbit: Option<u16>,
    /// Disk backends, assigned to nodes round-robin; `uring,threads` creates a mixed cluster.
    #[arg(long, value_name = "MODE,...", value_delimiter = ',', env = "DKC_IO", default_value = "auto", value_parser = ["auto", "uring", "threads"])]
    io: Vec<String>,
}

pub(crate) fn chaos(flags: &Chaos) -> Result<()> {
    let (seconds, nodes, seed) = ((60 * flags.minutes).to_string(), flags.nodes.to_string(), flags.seed.to_string());
    let older = flags.mixed_versions.then(|| upgrade::older_programs(flags.older_programs.clone())).transpose()?;
    let mut variables =
        vec![("DKC_CHAOS_SECONDS", &seconds[..]), ("DKC_CHAOS_NODES", &nodes), ("DKC_CHAOS_SEED", &seed)];
    let stores = flags.stores.to_string();
    variables.push(("DKC_CHAOS_STORES", &stores));
    variables.extend(flags.tls.then_some(("DKC_CHAOS_TLS", "1")));
    variables.extend(older.as_deref().map(|folder| ("DKC_OLDER_PROGRAMS", folder)));
    let [round_trip, mbit] = [flags.round_trip, flags.mbit].map(|number| number.unwrap_or(0).to_string());
    variables.extend([("DKC_CHAOS_ROUND_TRIP_MILLIS", &round_trip[..]), ("DKC_CHAOS_MBIT", &mbit)]);
    let programs = flags.programs.as_deref().map(upgrade::absolute).transpose()?;
    variables.extend(programs.as_deref().map(|folder| ("DKC_PROGRAMS", folder)));
    let io = flags.io.join(",");
    variables.push(("DKC_IO", &io));
    let build = if programs.is_some() { "--workspace" } else { "--release" };
    let test = if flags.wrapped_logs { "chaos::wrapped::" } else { "chaos::nothing_is_lost" };
    process::run_tests(&[build], test, &["--include-ignored"], &variables)
}
