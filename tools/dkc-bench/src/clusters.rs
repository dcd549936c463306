//! Benchmarks local clusters with different numbers of shards, one after another: CPU use when idle, and performance
//! under load.
//!
//! Each load is a command line of `dkc-bench run`, so any of them can be repeated separately. All nodes share this
//! machine's processors and disk, and there is no real network. So the figures compare numbers of shards, and one
//! version with the next. They do not tell what as many separate machines would do.

use crate::args::ClustersArgs;
use crate::load::mix::Operation;
use crate::local_cluster::LocalCluster;
use crate::plan::Plan;
use crate::process::{Folder, dkc_server};
use crate::results::environment::Environment;
use crate::results::processor::time_of;
use crate::results::report::{grouped, micros};
use crate::run;
use anyhow::{Context, bail};
use serde_json::{Value, json};
use std::io::{self, Write};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

/// The loads: a name, and the arguments of `dkc-bench run` besides endpoint, duration and keys.
const LOADS: [(&str, &str); 7] = [
    ("one increment at a time", "--connections 1 --depth 1 --batch 1"),
    ("one on each of 50 connections", "--connections 50 --depth 1 --batch 1"),
    ("batches of 1,024 in flight", "--connections 4 --depth 4 --batch 1024"),
    ("gets, 50 connections", "--connections 50 --depth 1 --batch 1 --op get"),
    ("local gets, 50 connections", "--connections 50 --depth 1 --batch 1 --op get --local"),
    ("top 100", "--connections 1 --depth 1 --op top --k 100"),
    ("a fixed rate of increments", "--connections 50 --batch 1 --rate"),
];

/// What was measured under one load.
struct LoadResults {
    rate: f64,
    p50_micros: f64,
    p99_micros: f64,
}

/// What was measured on one cluster.
struct ClusterResults {
    shards: u32,
    /// CPU use of all nodes together, in percent of one core.
    idle: f64,
    loads: Vec<LoadResults>,
}

/// Measures and reports.
///
/// # Errors
/// A cluster cannot be started, or a request failed or was refused.
pub(crate) fn execute(args: &ClustersArgs) -> anyhow::Result<bool> {
    let server = dkc_server(args.server.clone())?;
    let environment = Environment::new(None);
    let measure = |&shards: &u32| {
        let folder = Folder(args.dir.join(format!("dkc-bench-{}-{shards}", std::process::id())));
        let cluster = LocalCluster::start(Command::new(&server), folder, args.nodes, shards)?;
        let idle = idle_percent(&cluster, args.seconds)?;
        let loads = LOADS
            .iter()
            .map(|(name, load)| run_load(args, &cluster.endpoint, load).with_context(|| (*name).to_owned()));
        Ok(ClusterResults { shards, idle, loads: loads.collect::<anyhow::Result<_>>()? })
    };
    let measured: Vec<ClusterResults> = args.shards.iter().map(measure).collect::<anyhow::Result<_>>()?;
    let clusters: Value = measured.iter().map(json_of).collect();
    let json = json!({ "environment": environment.json(), "nodes": args.nodes, "clusters": clusters });
    args.output.write(&json, |out| text(out, args, &measured))?;
    Ok(true)
}

/// Runs one load against a cluster.
fn run_load(args: &ClustersArgs, endpoint: &str, load: &str) -> anyhow::Result<LoadResults> {
    let seconds = args.seconds.as_secs_f64().to_string();
    let rate = args.rate.to_string();
    let mut words = vec!["--seconds", &seconds, "--keys", "100000"];
    words.extend(load.split(' '));
    if load.ends_with("--rate") {
        words.push(&rate);
    }
    let mut plan = Plan::for_own_server(endpoint, &words)?;
    let outcome = run::run(&mut plan)?;
    if let Some(failure) = outcome.measured.failures().next() {
        bail!("{failure}");
    }
    let operation = plan.mix.operations().next().unwrap_or(Operation::Increment);
    let tally = outcome.measured.tallies.of(operation);
    if let Some((code, count)) = tally.refused_by_name().next() {
        bail!("{count} keys were refused with {code}");
    }
    let at = |percent| micros(tally.latency.value_at_percentile(percent));
    // A top request has no keys.
    let answered = if operation == Operation::Top { tally.requests } else { tally.keys };
    let rate = answered as f64 / outcome.measured.elapsed.as_secs_f64().max(1e-9);
    Ok(LoadResults { rate, p50_micros: at(50.0), p99_micros: at(99.0) })
}

/// CPU use without any requests, in percent of one core.
fn idle_percent(cluster: &LocalCluster, seconds: Duration) -> anyhow::Result<f64> {
    thread::sleep(Duration::from_secs(1));
    let before = time_of(&cluster.nodes)?;
    let since = Instant::now();
    thread::sleep(seconds);
    Ok(100.0 * (time_of(&cluster.nodes)? - before).as_secs_f64() / since.elapsed().as_secs_f64())
}

fn text(out: &mut impl Write, args: &ClustersArgs, measured: &[ClusterResults]) -> io::Result<()> {
    let seconds = args.seconds.as_secs_f64();
    writeln!(out, "{} nodes on this machine, {seconds} s per load; latencies in µs", args.nodes)?;
    write!(out, "\n{:<32}", "shards")?;
    measured.iter().try_for_each(|cluster| write!(out, "{:>30}", grouped(cluster.shards.into())))?;
    write!(out, "\n{:<32}", "CPU when idle, % of a core")?;
    measured.iter().try_for_each(|cluster| write!(out, "{:>30.2}", cluster.idle))?;
    writeln!(out)?;
    for (position, (name, _)) in LOADS.iter().enumerate() {
        write!(out, "{name:<32}")?;
        for LoadResults { rate, p50_micros, p99_micros } in measured.iter().map(|cluster| &cluster.loads[position]) {
            let cell = format!("{}/s {p50_micros:.0} / {p99_micros:.0}", grouped(rate.round() as u64));
            write!(out, "{cell:>30}")?;
        }
        writeln!(out)?;
    }
    writeln!(out, "\neach cell: answers per second, p50 / p99")
}

fn json_of(measured: &ClusterResults) -> Value {
    let load = |((name, load), figures): (&(&str, &str), &LoadResults)| {
        json!({
            "name": name,
            "arguments": load,
            "per_second": figures.rate,
            "p50_micros": figures.p50_micros,
            "p99_micros": figures.p99_micros,
        })
    };
    let loads = LOADS.iter().zip(&measured.loads).map(load).collect::<Value>();
    json!({ "shards": measured.shards, "idle_percent": measured.idle, "loads": loads })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_load_is_a_run() {
        for (name, load) in LOADS {
            let rate = load.ends_with("--rate").then_some("1000");
            let words: Vec<&str> = load.split(' ').chain(rate).collect();
            assert!(Plan::parse(&words).is_ok(), "{name}");
        }
    }
}
