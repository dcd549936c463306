//! Benchmarks local clusters with different numbers of shards, one after another: CPU use when idle, and performance
//! under load.
//!
//! Each load is a command line of `dkc-bench run`, so any of them can be repeated separately. All nodes share this
//! machine's processors and disk, and there is no real network. So the figures compare numbers of shards, and one
//! version with the next. They do not tell what as many separate machines would do.

use crate::args::{Args, ClustersArgs, Command};
use crate::load::mix::Operation;
use crate::plan::Plan;
use crate::results::environment::Environment;
use crate::results::processor::time_of;
use crate::results::report::{grouped, micros};
use crate::run;
use anyhow::{Context, bail};
use clap::Parser;
use serde_json::{Value, json};
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command as Program, Stdio};
use std::time::{Duration, Instant};
use std::{fs, thread};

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
/// How long the nodes may take to end after their parent process was killed.
const END_MAX: Duration = Duration::from_secs(5);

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
    let server = match &args.server {
        Some(path) => path.clone(),
        None => std::env::current_exe()?.with_file_name("dkc-server"),
    };
    let environment = Environment::new(None);
    let measure = |&shards: &u32| {
        let cluster = Cluster::start(&server, args, shards)?;
        let idle = cluster.idle(args.seconds)?;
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
    let mut words = vec!["dkc-bench", "run", "--endpoints", endpoint, "--seconds", &seconds, "--keys", "100000"];
    words.extend(load.split(' '));
    if load.ends_with("--rate") {
        words.push(&rate);
    }
    let Command::Run(mut run) = Args::try_parse_from(words)?.command else { bail!("it is no run") };
    // DKC_CREDENTIALS is for another cluster.
    run.server.credentials = None;
    let mut plan = Plan::new(*run).map_err(anyhow::Error::msg)?;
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

/// A running cluster. Its nodes are children of one process, and end with it.
struct Cluster {
    process: Child,
    endpoint: String,
    nodes: Vec<u32>,
    folder: PathBuf,
}

impl Cluster {
    fn start(server: &Path, args: &ClustersArgs, shards: u32) -> anyhow::Result<Cluster> {
        let folder = args.dir.join(format!("dkc-bench-{}-{shards}", std::process::id()));
        let (nodes, shards) = (args.nodes.to_string(), shards.to_string());
        let mut program = Program::new(server);
        program.args(["local", "--listen", "127.0.0.1:0", "--nodes", &nodes, "--shards", &shards, "--data-dir"]);
        let spawned = program.arg(&folder).stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
        let process = spawned.with_context(|| format!("cannot start {}; name it with --server", server.display()))?;
        let mut cluster = Cluster { process, endpoint: String::new(), nodes: Vec::new(), folder };
        let stdout = cluster.process.stdout.take().context("its output is piped")?;
        let mut lines = BufReader::new(stdout).lines();
        while cluster.endpoint.is_empty() {
            let line = lines.next().context("the cluster ended before it was ready")??;
            if let Some((_, pid)) = line.rsplit_once("  pid ") {
                cluster.nodes.push(pid.parse()?);
            }
            cluster.endpoint = line.strip_prefix("ready ").unwrap_or_default().to_owned();
        }
        // The output has to be read to the end; otherwise the process would block on a full pipe.
        thread::spawn(move || lines.for_each(drop));
        Ok(cluster)
    }

    /// CPU use without any requests, in percent of one core.
    fn idle(&self, seconds: Duration) -> anyhow::Result<f64> {
        thread::sleep(Duration::from_secs(1));
        let (before, since) = (time_of(&self.nodes)?, Instant::now());
        thread::sleep(seconds);
        Ok(100.0 * (time_of(&self.nodes)? - before).as_secs_f64() / since.elapsed().as_secs_f64())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        let since = Instant::now();
        let is_running = |pid: &u32| Path::new(&format!("/proc/{pid}")).exists();
        while self.nodes.iter().any(is_running) && since.elapsed() < END_MAX {
            thread::sleep(Duration::from_millis(10));
        }
        let _ = fs::remove_dir_all(&self.folder);
    }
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
