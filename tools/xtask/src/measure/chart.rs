//! `cargo xtask chart`: compares this server with Redis and Valkey, and draws the chart of the README.

use super::compare_redis::{start_dkc, start_peer};
use crate::process::cargo;
use crate::server::empty_folder;
use anyhow::{Context, Result, ensure};
use clap::Args;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const CHART: &str = "benches/compare.svg";
const RESULTS: &str = "compare.json";
const LATENCY_CHART: &str = "benches/latency.svg";
const LATENCY_RESULTS: &str = "latency.json";
const LATENCY_LOADS: &str = "steady,new-keys,old-keys,large-batches";

/// Run `dkc-bench compare` against a release build, redis-server and valkey-server (from PATH), print its tables, and
/// draw benches/compare.svg. Use an idle machine.
#[derive(Args)]
pub(crate) struct Flags {
    /// Duration of the measurement, in seconds.
    #[arg(long, value_name = "N", default_value_t = 440)]
    seconds: u32,
    /// Number of rounds per workload; every server has one turn in each. A few stalls of the machine can decide one
    /// round's p99 latency, so the results are medians of many rounds.
    #[arg(long, value_name = "N", default_value_t = 11)]
    rounds: u32,
    /// Number of distinct keys, which is also the size of the sorted set.
    #[arg(long, value_name = "N", default_value_t = 1_000_000)]
    keys: u64,
    /// Instead, run `dkc-bench latency` on one node, and draw benches/latency.svg.
    #[arg(long, conflicts_with_all = ["seconds", "rounds", "keys"])]
    latency: bool,
    /// Measure a freshly started dkc, and leave the chart unchanged. By default, dkc is first warmed up until every
    /// store's log has wrapped.
    #[arg(long)]
    fresh: bool,
    /// Use the `dkc-server` and `dkc-bench` in this directory instead of building them.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
}

pub(crate) fn run(flags: &Flags) -> Result<()> {
    if flags.programs.is_none() {
        cargo(&["build", "--release", "--target-dir", "target"])?;
    }
    let programs = flags.programs.as_deref().unwrap_or(Path::new("target/release"));
    let programs = fs::canonicalize(programs).with_context(|| format!("cannot find {}", programs.display()))?;
    let folder = empty_folder("chart")?;
    // The chart shows this command line, so it has no paths of this machine.
    let bench = |args: &[&str]| {
        let mut command = Command::new(programs.join("dkc-bench"));
        println!("$ dkc-bench {}", args.join(" "));
        let status = command.args(args).current_dir(&folder).env_remove("DKC_CREDENTIALS").status();
        ensure!(status.context("cannot run dkc-bench")?.success(), "dkc-bench {} failed", args[0]);
        Ok(())
    };
    let measure = |line: &str| bench(&line.split(' ').chain(flags.fresh.then_some("--fresh")).collect::<Vec<_>>());
    // The published charts show the steady state.
    let draw = |args: &[&str]| if flags.fresh { Ok(()) } else { bench(args) };
    if flags.latency {
        let latency =
            format!("latency --nodes 1 --loads {LATENCY_LOADS} --keys 1000000 --seconds 4 --save {LATENCY_RESULTS}");
        measure(&latency)?;
        return draw(&["report", LATENCY_RESULTS, "-o", &std::path::absolute(LATENCY_CHART)?.to_string_lossy()]);
    }

    let data = empty_folder("chart/data")?;
    let servers =
        [start_dkc(&programs, &data)?, start_peer("redis-server", &data)?, start_peer("valkey-server", &data)?];
    let [dkc, redis, valkey] = servers.each_ref().map(|contestant| contestant.server.address);
    let Flags { seconds, rounds, keys, .. } = flags;
    let compare = format!(
        "compare --values --loads one,many,batches,top --seconds {seconds} --rounds {rounds} --keys {keys} \
         --endpoints {dkc} --redis {redis} --valkey {valkey} --save {RESULTS}"
    );
    measure(&compare)?;
    drop(servers);
    draw(&["report", RESULTS, "--servers-only", "-o", &std::path::absolute(CHART)?.to_string_lossy()])?;
    fs::remove_dir_all(&data).with_context(|| format!("cannot remove {}", data.display()))
}
