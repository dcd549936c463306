//! `cargo xtask compare-redis`: drives this server and Redis with redis-benchmark.
//!
//! Both count on one thread, and make each increment durable on the same disk before they answer. They take turns, so
//! that both meet the same noise.

use crate::process::{cargo, output};
use crate::server::{Server, empty_folder, free_address};
use anyhow::{Context, Result};
use clap::Args;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The depth of the pipeline, the multiple of `--requests` that is sent, and the aim for the ratio of the rates.
const LOADS: [(u64, u64, f64); 2] = [(1, 1, 1.05), (128, 16, 3.0)];
const P99_RATIO_MAX: f64 = 1.2;

/// Compares a release build with redis-server (appendfsync always), by redis-benchmark with 50 connections. Needs both
/// Redis programs.
#[derive(Args)]
pub(crate) struct Flags {
    /// Turns of each server for each load.
    #[arg(long, value_name = "N", default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Increments in a turn with -P 1. With -P 128 there are 16 times as many.
    #[arg(long, value_name = "N", default_value_t = 200_000, value_parser = clap::value_parser!(u64).range(1_000..100_000_000))]
    requests: u64,
    /// Uses the `dkc-server` in this folder instead of building it.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
}

/// What redis-benchmark has measured.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Turn {
    rate: f64,
    p99_millis: f64,
}

pub(crate) fn run(flags: &Flags) -> Result<()> {
    if flags.programs.is_none() {
        cargo(&["build", "--release", "--bin", "dkc-server", "--target-dir", "target"])?;
    }
    let programs = flags.programs.as_deref().unwrap_or(Path::new("target/release"));
    let folder = empty_folder("compare-redis")?;
    let servers = [start_dkc(programs, &folder)?, start_redis(&folder)?];
    for server in &servers {
        // This creates the keys, and is not measured.
        turn(server, 128, 4 * flags.requests)?;
    }
    for (depth, multiple, aim) in LOADS {
        println!("redis-benchmark -t incr -r 100000 -c 50 -P {depth}: median (range) of {} rounds", flags.rounds);
        let mut rounds = vec![[Turn::default(); 2]; flags.rounds as usize];
        for (number, round) in rounds.iter_mut().enumerate() {
            for which in [number % 2, 1 - number % 2] {
                round[which] = turn(&servers[which], depth, multiple * flags.requests)?;
            }
        }
        for (which, name) in ["dkc-server", "redis-server"].into_iter().enumerate() {
            let rate = summary(rounds.iter().map(|round| round[which].rate), 0);
            let p99 = summary(rounds.iter().map(|round| round[which].p99_millis), 2);
            println!("  {name:<14} {rate} increments/s, p99 {p99} ms");
        }
        let rate = summary(rounds.iter().map(|[dkc, redis]| dkc.rate / redis.rate), 2);
        let p99 = summary(rounds.iter().map(|[dkc, redis]| dkc.p99_millis / redis.p99_millis), 2);
        println!("  ratio of rates {rate}; the aim is at least {aim}");
        println!("  ratio of p99   {p99}; the aim is at most {P99_RATIO_MAX}");
    }
    drop(servers);
    std::fs::remove_dir_all(&folder).with_context(|| format!("cannot remove {}", folder.display()))
}

fn start_dkc(programs: &Path, folder: &Path) -> Result<Server> {
    let (mut command, address) = (Command::new(programs.join("dkc-server")), free_address()?);
    command.args(["--listen", &address.to_string(), "--admin-listen", "127.0.0.1:0", "--stores", "1"]);
    Server::start(command.arg("--data-dir").arg(folder.join("dkc")), address, &folder.join("dkc.log"))
}

fn start_redis(folder: &Path) -> Result<Server> {
    let (mut command, address) = (Command::new("redis-server"), free_address()?);
    command.args(["--bind", "127.0.0.1", "--port", &address.port().to_string()]);
    command.args(["--appendonly", "yes", "--appendfsync", "always", "--save", ""]);
    Server::start(command.arg("--dir").arg(folder), address, &folder.join("redis.log"))
}

fn turn(server: &Server, depth: u64, requests: u64) -> Result<Turn> {
    let port = server.address.port();
    let args = format!("-h 127.0.0.1 -p {port} -t incr -r 100000 -c 50 -P {depth} -n {requests} --csv");
    let csv = output("redis-benchmark", &args.split(' ').collect::<Vec<_>>())?;
    parse(&csv).with_context(|| format!("redis-benchmark printed no rate and p99: {csv}"))
}

fn parse(csv: &str) -> Option<Turn> {
    let mut rows = csv.lines().rev().map(|line| line.split(',').map(|cell| cell.trim_matches('"')));
    let columns: Vec<(&str, &str)> = rows.next()?.zip(rows.next()?).collect();
    let value = |wanted: &str| columns.iter().find(|(_, name)| *name == wanted)?.0.parse().ok();
    Some(Turn { rate: value("rps")?, p99_millis: value("p99_latency_ms")? })
}

/// The median and the range of at least one value.
fn summary(values: impl Iterator<Item = f64>, digits: usize) -> String {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    let last = values.len() - 1;
    let median = values[last / 2].midpoint(values[last.div_ceil(2)]);
    format!("{median:.digits$} ({:.digits$} to {:.digits$})", values[0], values[last])
}
