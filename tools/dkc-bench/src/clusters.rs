//! Benchmarks local clusters with different numbers of shards or stores, one after another: CPU use when idle, and
//! performance under load.
//!
//! Each load is a command line of `dkc-bench run`, so any of them can be repeated separately. All nodes share this
//! machine's processors and disk, and there is no real network. So the figures compare shapes of clusters, and one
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
use dkc::client::blocking::Connection;
use serde_json::{Value, json};
use std::io::{self, Write};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

/// The loads: a name, the connections, and the other arguments of `dkc-bench run` besides endpoint, duration and keys.
const LOADS: [(&str, u32, &str); 7] = [
    ("one increment at a time", 1, "--depth 1 --batch 1"),
    ("one on each of 50 connections", 50, "--depth 1 --batch 1"),
    ("batches of 1,024 in flight", 4, "--depth 4 --batch 1024"),
    ("gets, 50 connections", 50, "--depth 1 --batch 1 --op get"),
    ("local gets, 50 connections", 50, "--depth 1 --batch 1 --op get --local"),
    ("top 100", 1, "--depth 1 --op top --k 100"),
    ("a fixed rate of increments", 50, "--batch 1 --rate"),
];

/// The name and the arguments of each load, for a generator with this many threads.
fn loads(threads: u32) -> [(&'static str, String); 7] {
    LOADS.map(|(name, connections, others)| match threads > 1 && connections > 1 {
        true => (name, format!("--threads {threads} --connections {} {others}", connections * threads)),
        false => (name, format!("--connections {connections} {others}")),
    })
}

/// The numbers of shards if neither they nor the numbers of stores are given.
const SHARDS_DEFAULT: [u32; 4] = [3, 64, 256, 1_024];
/// How long a cluster that is ready may take to send its map.
const CONNECT_MAX: Duration = Duration::from_secs(30);

/// A cluster to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Shape {
    /// Stores of each node.
    stores: u16,
    /// `None`: the server's default for the number of stores.
    shards: Option<u32>,
}

/// Each number of stores with each number of shards.
fn shapes(stores: &[u16], shards: &[u32]) -> Vec<Shape> {
    let shards: Vec<Option<u32>> = match (stores, shards) {
        ([], []) => SHARDS_DEFAULT.map(Some).into(),
        (_, []) => vec![None],
        _ => shards.iter().copied().map(Some).collect(),
    };
    let stores = if stores.is_empty() { &[1] } else { stores };
    stores.iter().flat_map(|&stores| shards.iter().map(move |&shards| Shape { stores, shards })).collect()
}

/// What was measured under one load.
struct LoadResults {
    rate: f64,
    p50_micros: f64,
    p99_micros: f64,
}

/// What was measured on one cluster.
struct ClusterResults {
    stores: u16,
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
    let measure = |(number, Shape { stores, shards }): (usize, Shape)| {
        let folder = Folder(args.dir.join(format!("dkc-bench-{}-{number}", std::process::id())));
        let mut flags = vec![format!("--stores={stores}")];
        flags.extend(shards.map(|shards| format!("--shards={shards}")));
        flags.extend(args.wal_segment.iter().map(|size| format!("--wal-segment={size}")));
        let cluster = LocalCluster::start(Command::new(&server), folder, args.nodes, &flags)?;
        let shards = Connection::connect(std::slice::from_ref(&cluster.endpoint), CONNECT_MAX)?.welcome().shards.len();

        let idle = idle_percent(&cluster, args.seconds)?;
        let loads =
            loads(args.threads).into_iter().map(|(name, load)| run_load(args, &cluster.endpoint, &load).context(name));
        Ok(ClusterResults { stores, shards: shards as u32, idle, loads: loads.collect::<anyhow::Result<_>>()? })
    };
    let shapes = shapes(&args.stores, &args.shards).into_iter().enumerate();
    let measured: Vec<ClusterResults> = shapes.map(measure).collect::<anyhow::Result<_>>()?;
    let clusters: Value = measured.iter().map(|cluster| json_of(cluster, args.threads)).collect();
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
    if args.threads > 1 {
        writeln!(out, "each of {} threads has the connections of a load, unless it has only one", args.threads)?;
    }
    if !args.stores.is_empty() {
        write!(out, "\n{:<32}", "stores of each node")?;
        measured.iter().try_for_each(|cluster| write!(out, "{:>30}", cluster.stores))?;
    }
    write!(out, "\n{:<32}", "shards")?;
    measured.iter().try_for_each(|cluster| write!(out, "{:>30}", grouped(cluster.shards.into())))?;
    write!(out, "\n{:<32}", "CPU when idle, % of a core")?;
    measured.iter().try_for_each(|cluster| write!(out, "{:>30.2}", cluster.idle))?;
    writeln!(out)?;
    for (position, (name, ..)) in LOADS.iter().enumerate() {
        write!(out, "{name:<32}")?;
        for LoadResults { rate, p50_micros, p99_micros } in measured.iter().map(|cluster| &cluster.loads[position]) {
            let cell = format!("{}/s {p50_micros:.0} / {p99_micros:.0}", grouped(rate.round() as u64));
            write!(out, "{cell:>30}")?;
        }
        writeln!(out)?;
    }
    writeln!(out, "\neach cell: answers per second, p50 / p99")
}

fn json_of(measured: &ClusterResults, threads: u32) -> Value {
    let load = |((name, load), figures): ((&str, String), &LoadResults)| {
        json!({
            "name": name,
            "arguments": load,
            "per_second": figures.rate,
            "p50_micros": figures.p50_micros,
            "p99_micros": figures.p99_micros,
        })
    };
    let loads = loads(threads).into_iter().zip(&measured.loads).map(load).collect::<Value>();
    json!({ "stores": measured.stores, "shards": measured.shards, "idle_percent": measured.idle, "loads": loads })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_number_of_stores_is_measured_with_each_number_of_shards() {
        let pairs =
            |stores, shards| shapes(stores, shards).iter().map(|one| (one.stores, one.shards)).collect::<Vec<_>>();
        assert_eq!(pairs(&[], &[]), [(1, Some(3)), (1, Some(64)), (1, Some(256)), (1, Some(1_024))]);
        assert_eq!(pairs(&[], &[12]), [(1, Some(12))]);
        assert_eq!(pairs(&[1, 8], &[]), [(1, None), (8, None)]);
        assert_eq!(pairs(&[2, 4], &[6, 9]), [(2, Some(6)), (2, Some(9)), (4, Some(6)), (4, Some(9))]);
    }

    #[test]
    fn every_load_is_a_run() {
        for (name, load) in [1, 128].into_iter().flat_map(loads) {
            let rate = load.ends_with("--rate").then_some("1000");
            let words: Vec<&str> = load.split(' ').chain(rate).collect();
            assert!(Plan::parse(&words).is_ok(), "{name}");
        }
    }
}
