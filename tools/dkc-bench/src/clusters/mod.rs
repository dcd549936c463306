//! Benchmarks local clusters with different numbers of shards or stores, one after another: CPU use when idle, and
//! performance under load.
//!
//! Each load is a command line of `dkc-bench run`, so any of them can be repeated separately. All nodes share this
//! machine's processors and disk, and there is no real network. So the figures compare shapes of clusters, and one
//! version with the next. They do not tell what as many separate machines would do.
//!
//! The speed-up by cores is taken from routed loads, which grow with the cluster: each store has a connection that sends
//! only its keys. The other loads have fixed numbers of connections, and most of their requests are forwarded.
//! The [`control`] tells whether the server or the machine limits that speed-up.

pub(crate) mod control;
mod setup;
mod usage;

use crate::args::ClustersArgs;
use crate::local_cluster::LocalCluster;
use crate::results::environment::Environment;
use crate::results::processor::time_of;
use crate::results::ratio::Ratio;
use crate::results::report::{micros, was_generator_the_limit};
use crate::run;
use crate::steady_state::{LogState, Logs, warm_up};
use crate::topology::Topology;
use anyhow::Context;
use control::{Control, Limits, SavedControl, Side};
use dkc::client::blocking::Connection;
use dkc::types::limits::SHARDS_MAX;
use dkc::types::plural::counted;
use dkc::wire::client::Status;
use indicatif::HumanCount;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use setup::{CONNECT_MAX, LOADS, ROUTED_LOADS, Throughput, loads, operation_of, options_of, plan_of, routed_loads};
use std::collections::BTreeSet;
use std::io::{self, Write};
use std::thread;
use std::time::{Duration, Instant};
use usage::{Limit, Totals, Usage};

/// The numbers of shards if neither they nor the numbers of stores are given.
const SHARDS_DEFAULT: [u32; 4] = [3, 64, 256, 1_024];

/// A cluster to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Shape {
    /// Stores of each node.
    stores: u16,
    /// `None`: one for each store, so that a routed batch is one log entry in clusters of all sizes.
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
    name: &'static str,
    arguments: String,
    connections: usize,
    topology: Topology,
    rate: f64,
    p50_micros: f64,
    p99_micros: f64,
    /// Keys of a routed load that were refused with `Overloaded`.
    overloaded: u64,
    was_generator_the_limit: bool,
    steal_percent: Option<f64>,
    usage: Usage,
    log_state: LogState,
    /// Only for a routed load, with `--control`.
    control: Option<Control>,
}

/// What was measured on one cluster.
struct ClusterResults {
    shape: Shape,
    shards: u32,
    /// The stores of all nodes, and the generator's threads under a routed load.
    threads: usize,
    /// CPU use of all nodes together, in percent of one core.
    idle: f64,
    /// Those of [`LOADS`], and then the routed ones.
    loads: Vec<LoadResults>,
}

/// What was measured on all clusters.
struct Results {
    clusters: Vec<ClusterResults>,
    /// Physical cores; 0 if the system does not tell.
    cores: usize,
}

impl Results {
    fn log_state(&self) -> LogState {
        let loads = self.clusters.iter().flat_map(|cluster| &cluster.loads);
        loads.map(|load| load.log_state).min().unwrap_or(LogState::Unknown)
    }

    /// The cluster with the fewest stores among those with the same `--shards`.
    fn base_of<'a>(&'a self, cluster: &'a ClusterResults) -> &'a ClusterResults {
        let alike = self.clusters.iter().filter(|other| other.shape.shards == cluster.shape.shards);
        alike.min_by_key(|other| other.shape.stores).unwrap_or(cluster)
    }

    /// The speed-up of the load at a position, if it is routed.
    fn speed_up(&self, cluster: &ClusterResults, load: usize) -> Option<f64> {
        let base = self.base_of(cluster).loads[load].rate;
        (load >= LOADS.len() && base > 0.0).then(|| cluster.loads[load].rate / base)
    }

    fn ideal_speed_up(&self, cluster: &ClusterResults) -> f64 {
        f64::from(cluster.shape.stores) / f64::from(self.base_of(cluster).shape.stores)
    }

    /// What has probably limited the load at a position, if it is routed.
    fn limit(&self, cluster: &ClusterResults, position: usize) -> Option<Limit> {
        let load = cluster.loads.get(position).filter(|_| position >= LOADS.len())?;
        match load.usage.limit(load.was_generator_the_limit)? {
            // Two hyperthreads share a core without waiting for a CPU.
            Limit::Stores if self.lacks_cores(cluster) => Some(Limit::Cores),
            limit => Some(limit),
        }
    }

    fn lacks_cores(&self, cluster: &ClusterResults) -> bool {
        self.cores > 0 && cluster.threads > self.cores
    }
}

/// Measures and reports.
///
/// # Errors
/// A cluster cannot be started, or a request failed or was refused.
pub(crate) fn execute(args: &ClustersArgs) -> anyhow::Result<bool> {
    if args.control {
        control::check_cpus()?;
    }

    let mut environment = Environment::new(None);
    let mut results = Results { clusters: Vec::new(), cores: environment.cores() };
    for (number, shape) in shapes(&args.stores, &args.shards).into_iter().enumerate() {
        let (mut cluster, status) = measure(args, number, shape)?;
        if args.control {
            let controls = control::measure(args, shape.stores).context("cannot measure the control")?;
            for (load, control) in cluster.loads[LOADS.len()..].iter_mut().zip(controls) {
                load.control = Some(control);
            }
        }
        results.clusters.push(cluster);
        if number == 0 {
            environment = environment.with_server(Some(&status));
        }
    }
    let clusters: Vec<_> = results.clusters.iter().map(|cluster| saved(&results, cluster)).collect();
    let json = json!({
        "environment": environment,
        "log_state": results.log_state().name(),
        "nodes": args.nodes,
        "clusters": clusters,
    });
    args.output.write(&json, |out| {
        text(out, args, &results)?;
        environment.busy.iter().try_for_each(|warning| writeln!(out, "\n{warning}"))
    })?;
    Ok(true)
}

/// Starts a cluster, and measures it. Also returns the status of its first node.
fn measure(args: &ClustersArgs, number: usize, shape: Shape) -> anyhow::Result<(ClusterResults, Status)> {
    let stores = u32::from(args.nodes) * u32::from(shape.stores);
    let shards = shape.shards.unwrap_or(stores.min(SHARDS_MAX as u32));
    let cluster = setup::start(args, &number.to_string(), shape.stores, shards)?;
    let mut first = Connection::connect(std::slice::from_ref(&cluster.endpoint), CONNECT_MAX)?;
    let (shards, status) = (first.welcome().shards.len() as u32, first.status()?);
    drop(first);

    // A store without a shard to lead would have no keys for its connection.
    let connections = stores.min(shards);
    let generators = args.threads.min(connections);
    let routed = routed_loads(generators, connections).into_iter().filter(|_| !args.stores.is_empty());

    let idle = idle_percent(&cluster, args.seconds)?;
    if args.steady {
        warm_up(&options_of(&cluster.endpoint)).context("cannot warm up the logs")?;
    }
    let run = |(name, load)| run_load(args, &cluster, name, load).context(name);
    let loads = loads(args.threads).into_iter().chain(routed).map(run).collect::<anyhow::Result<_>>()?;
    Ok((ClusterResults { shape, shards, threads: (stores + generators) as usize, idle, loads }, status))
}

/// Runs one load against a cluster.
fn run_load(
    args: &ClustersArgs,
    cluster: &LocalCluster,
    name: &'static str,
    load: String,
) -> anyhow::Result<LoadResults> {
    let mut plan = plan_of(args, &cluster.endpoint, &load)?;
    let log_state = Logs::read(&options_of(&cluster.endpoint))?.state_since_creation();
    let before = Totals::read(cluster)?;
    let outcome = run::run(&mut plan)?;
    let Throughput { rate, overloaded } = Throughput::of(&plan, &outcome.measured)?;
    let usage = Totals::read(cluster)?.usage_since(&before, outcome.measured.cost.elapsed);

    let latency = &outcome.measured.tallies.of(operation_of(&plan)).latency;
    let at = |percent| micros(latency.value_at_percentile(percent));
    Ok(LoadResults {
        name,
        arguments: load,
        connections: plan.connections,
        topology: outcome.topology,
        rate,
        p50_micros: at(50.0),
        p99_micros: at(99.0),
        overloaded,
        was_generator_the_limit: was_generator_the_limit(&outcome.measured),
        steal_percent: outcome.measured.steal.map(|steal| steal.percent),
        usage,
        log_state,
        control: None,
    })
}

/// CPU use without any requests, in percent of one core.
fn idle_percent(cluster: &LocalCluster, seconds: Duration) -> anyhow::Result<f64> {
    thread::sleep(Duration::from_secs(1));
    let before = time_of(&cluster.nodes)?;
    let since = Instant::now();
    thread::sleep(seconds);
    Ok(100.0 * (time_of(&cluster.nodes)? - before).as_secs_f64() / since.elapsed().as_secs_f64())
}

fn text(out: &mut impl Write, args: &ClustersArgs, results: &Results) -> io::Result<()> {
    let (seconds, nodes) = (args.seconds.as_secs_f64(), counted(args.nodes, "node"));
    writeln!(out, "{nodes} on this machine, {seconds} s per load")?;
    if args.threads > 1 {
        writeln!(
            out,
            "each of {} threads has the connections of a load, unless it is routed or has only one",
            args.threads
        )?;
    }
    writeln!(out)?;
    if !args.stores.is_empty() {
        row(out, results, "stores of each node", |cluster| cluster.shape.stores.to_string())?;
    }
    row(out, results, "shards", |cluster| HumanCount(cluster.shards.into()).to_string())?;
    row(out, results, "CPU when idle, % of a core", |cluster| format!("{:.2}", cluster.idle))?;
    text_of_loads(out, results)?;
    if !args.stores.is_empty() {
        text_of_speed_up(out, results)?;
    }
    if args.control { text_of_control(out, results, args.rounds) } else { Ok(()) }
}

/// Prints a block for each load, with one figure per cell.
fn text_of_loads(out: &mut impl Write, results: &Results) -> io::Result<()> {
    for (position, load) in results.clusters.iter().take(1).flat_map(|cluster| &cluster.loads).enumerate() {
        writeln!(out, "\n{}", load.name)?;
        row(out, results, "  per second", |cluster| whole(cluster.loads[position].rate))?;
        row(out, results, "  p50 latency, µs", |cluster| whole(cluster.loads[position].p50_micros))?;
        row(out, results, "  p99 latency, µs", |cluster| whole(cluster.loads[position].p99_micros))?;
        if results.log_state() != LogState::Steady {
            row(out, results, "  state of the logs", |cluster| cluster.loads[position].log_state.name().to_owned())?;
        }
    }

    writeln!(out)?;
    match results.log_state() {
        LogState::Steady => LogState::Steady.text(out),
        _ => writeln!(
            out,
            "this run was too short for the steady state: loads marked \"fresh\" began before every store's log had \
             wrapped,\nso a long-running cluster may be faster or slower; --steady warms the logs up first"
        ),
    }
}

fn text_of_speed_up(out: &mut impl Write, results: &Results) -> io::Result<()> {
    writeln!(out)?;
    row(out, results, "speed-up: ideal", |cluster| format!("{:.2}", results.ideal_speed_up(cluster)))?;
    for (position, (name, _)) in (LOADS.len()..).zip(ROUTED_LOADS) {
        row(out, results, name, |cluster| {
            let load = &cluster.loads[position];
            let limit = mark_of_limit(load.overloaded, load.was_generator_the_limit);
            results.speed_up(cluster, position).map(|factor| format!("{limit}{factor:.2}")).unwrap_or_default()
        })?;
        text_of_usage(out, results, position)?;
    }
    row(out, results, "stores and generator threads", |cluster| {
        let mark = if results.lacks_cores(cluster) { "(too few cores) " } else { "" };
        format!("{mark}{}", cluster.threads)
    })?;

    // Explain the marks that occur.
    writeln!(out)?;
    let limits = results
        .clusters
        .iter()
        .flat_map(|cluster| (0..cluster.loads.len()).filter_map(|position| results.limit(cluster, position)));
    for limit in limits.collect::<BTreeSet<_>>() {
        writeln!(out, "{}: {}", limit.name(), limit.advice())?;
    }
    if results.clusters.iter().any(|cluster| results.lacks_cores(cluster)) {
        let cores = counted(results.cores, "core");
        writeln!(out, "this machine has {cores}; with more threads, the speed-up does not show what more cores give")?;
    }
    Ok(())
}

/// Prints what the stores did under the load at a position.
fn text_of_usage(out: &mut impl Write, results: &Results, position: usize) -> io::Result<()> {
    let mut usage_row = |name, figure: fn(&Usage) -> Option<f64>| {
        row(out, results, name, |cluster| {
            figure(&cluster.loads[position].usage).map_or("-".to_owned(), |figure| format!("{figure:.0}"))
        })
    };
    usage_row("  busiest store: busy, %", |usage| usage.busy_percent)?;
    usage_row("  it waits for a CPU, %", |usage| usage.cpu_wait_percent)?;
    usage_row("  busiest log: writing, %", |usage| Some(usage.log_writing_percent))?;
    usage_row("  all logs, MB/s", |usage| Some(usage.log_bytes_per_second / 1e6))?;
    row(out, results, "  probable limit", |cluster| {
        results.limit(cluster, position).map_or("unknown", Limit::name).to_owned()
    })
}

/// Prints a block for each routed load.
fn text_of_control(out: &mut impl Write, results: &Results, rounds: u32) -> io::Result<()> {
    writeln!(out, "\ncontrol: as many separate servers as stores; medians of {} in turns", counted(rounds, "round"))?;
    row(out, results, "stores, or separate servers", |cluster| cluster.shape.stores.to_string())?;
    for (position, (name, _)) in (LOADS.len()..).zip(ROUTED_LOADS) {
        writeln!(out, "{name}")?;
        let mut control_row = |name, cell: fn(&Control) -> String| {
            row(out, results, name, |cluster| cluster.loads[position].control.as_ref().map(cell).unwrap_or_default())
        };
        control_row("  one server, per second", |control| whole(control.median_rate(Side::OneServer)))?;
        control_row("  separate servers, per second", |control| whole(control.median_rate(Side::SeparateServers)))?;
        control_row("  ratio, one / separate", |control| {
            marked_median(control, Side::SeparateServers, &control.ratio())
        })?;
        control_row("  lowest and highest round", |control| range_of(&control.ratio()))?;
        control_row("  speed-up in these rounds", |control| {
            control.speed_up().map_or("-".to_owned(), |ratio| marked_median(control, Side::OneStore, &ratio))
        })?;
        control_row("  lowest and highest speed-up", |control| {
            control.speed_up().as_ref().map_or("-".to_owned(), range_of)
        })?;
        control_row("  state of the logs", |control| control.log_state.name().to_owned())?;
    }
    writeln!(
        out,
        "\nat a ratio near 1, the machine limits the speed-up; at a lower one, the stores of one server slow each other \
         down"
    )
}

/// The median of a control's `ratio` to the `other` side, with a mark if one of their turns was limited.
fn marked_median(control: &Control, other: Side, ratio: &Ratio) -> String {
    let limits = control.limits(other);
    format!("{}{:.2}", mark_of_limit(limits.overloaded, limits.generator_was_limit), ratio.median)
}

fn range_of(ratio: &Ratio) -> String {
    format!("{:.2} to {:.2}", ratio.min, ratio.max)
}

/// The mark before a figure that may not show what the servers can do.
fn mark_of_limit(overloaded: u64, was_generator_the_limit: bool) -> &'static str {
    match (overloaded, was_generator_the_limit) {
        (1.., _) => "(overloaded) ",
        (0, true) => "(generator's limit) ",
        (0, false) => "",
    }
}

fn whole(figure: f64) -> String {
    HumanCount(figure.round() as u64).to_string()
}

/// Prints a row with a cell for each cluster.
fn row(
    out: &mut impl Write,
    results: &Results,
    name: &str,
    cell: impl Fn(&ClusterResults) -> String,
) -> io::Result<()> {
    write!(out, "{name:<32}")?;
    results.clusters.iter().try_for_each(|cluster| write!(out, " {:>25}", cell(cluster)))?;
    writeln!(out)
}

/// A cluster in a result file. Older files have only its shards and its loads, and measured nodes with one store.
#[derive(Deserialize, Serialize)]
pub(crate) struct SavedCluster<N: Default = u64> {
    /// Of each node.
    pub(crate) stores: Option<N>,
    pub(crate) shards: N,
    pub(crate) shards_asked: Option<N>,
    pub(crate) replication_factor: Option<N>,
    /// Its stores, relative to the cluster with the fewest.
    pub(crate) ideal_speed_up: Option<f64>,
    /// Whether the stores of all nodes and the generator's threads outnumber the cores.
    #[serde(default)]
    pub(crate) lacks_cores: bool,
    pub(crate) loads: Vec<SavedLoad<N>>,
    #[serde(flatten, skip_deserializing)]
    unread: Value,
}

/// Older files lack the optional fields.
#[derive(Deserialize, Serialize)]
pub(crate) struct SavedLoad<N: Default> {
    pub(crate) name: String,
    pub(crate) connections: Option<N>,
    pub(crate) per_second: f64,
    pub(crate) p99_micros: f64,
    /// The rate of a routed load, relative to the cluster with the fewest stores.
    pub(crate) speed_up: Option<f64>,
    #[serde(flatten)]
    pub(crate) limits: Limits<N>,
    pub(crate) steal_percent: Option<f64>,
    pub(crate) stores_busy_percent: Option<f64>,
    pub(crate) log_bytes_per_second: Option<f64>,
    pub(crate) probable_limit: Option<String>,
    pub(crate) control: Option<SavedControl<N>>,
    #[serde(flatten, skip_deserializing)]
    unread: Value,
}

fn saved(results: &Results, cluster: &ClusterResults) -> SavedCluster {
    let load = |(position, load): (usize, &LoadResults)| SavedLoad {
        name: load.name.to_owned(),
        connections: Some(load.connections as u64),
        per_second: load.rate,
        p99_micros: load.p99_micros,
        speed_up: results.speed_up(cluster, position),
        limits: Limits { overloaded: load.overloaded, generator_was_limit: load.was_generator_the_limit },
        steal_percent: load.steal_percent,
        stores_busy_percent: load.usage.busy_percent,
        log_bytes_per_second: Some(load.usage.log_bytes_per_second),
        probable_limit: results.limit(cluster, position).map(|limit| limit.name().to_owned()),
        control: load.control.as_ref().map(Control::saved),
        unread: json!({
            "arguments": load.arguments,
            "p50_micros": load.p50_micros,
            "connected_stores": load.topology.connected_stores,
            "stores_cpu_wait_percent": load.usage.cpu_wait_percent,
            "log_writing_percent": load.usage.log_writing_percent,
            "log_state": load.log_state.name(),
        }),
    };
    SavedCluster {
        stores: Some(cluster.shape.stores.into()),
        shards: cluster.shards.into(),
        shards_asked: cluster.shape.shards.map(u64::from),
        replication_factor: cluster.loads.first().and_then(|load| Some(load.topology.replication_factor? as u64)),
        ideal_speed_up: Some(results.ideal_speed_up(cluster)),
        lacks_cores: results.lacks_cores(cluster),
        loads: cluster.loads.iter().enumerate().map(load).collect(),
        unread: json!({ "idle_percent": cluster.idle, "threads": cluster.threads }),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// One node with 4, 2 and 8 stores on 5 cores, with 8 and with 16 shards.
    fn results() -> Results {
        let cluster = |(stores, shards, rate): (u16, u32, f64)| {
            let load = |(name, arguments)| LoadResults {
                name,
                arguments,
                connections: 200,
                topology: Topology::default(),
                rate,
                p50_micros: 1.0,
                p99_micros: 2.0,
                overloaded: if (stores, shards) == (8, 8) { 9 } else { 0 },
                was_generator_the_limit: (stores, shards) == (8, 16),
                steal_percent: Some(f64::from(stores)),
                log_state: if stores == 8 { LogState::Fresh } else { LogState::Steady },
                usage: Usage {
                    busy_percent: Some(180.0 / f64::from(stores)),
                    cpu_wait_percent: Some(0.0),
                    log_writing_percent: 95.0,
                    log_bytes_per_second: rate * 1e6,
                },
                control: None,
            };
            let loads = loads(1).into_iter().chain(routed_loads(1, stores.into())).map(load).collect();
            let shape = Shape { stores, shards: Some(shards) };
            ClusterResults { shape, shards, threads: usize::from(stores) + 1, idle: 0.0, loads }
        };
        let measured = [(4, 8, 190.0), (4, 16, 75.0), (2, 8, 100.0), (2, 16, 50.0), (8, 8, 220.0), (8, 16, 60.0)];
        Results { clusters: measured.map(cluster).into(), cores: 5 }
    }

    /// The first of these clusters, with a control of three rounds. The generator has limited that of the events.
    fn results_with_control() -> Results {
        let mut results = results();
        results.clusters.truncate(1);
        for (load, was_limit) in results.clusters[0].loads[LOADS.len()..].iter_mut().zip([false, true]) {
            load.control = Some(control::tests::control(&[80.0, 100.0, 200.0, 180.0, 330.0, 300.0], was_limit));
        }
        results
    }

    /// The same, but the generator has limited the lone store of the batches, and the separate servers of the events.
    fn results_with_limited_speed_up() -> Results {
        let mut results = results_with_control();
        let sides = [Side::OneStore, Side::SeparateServers];
        for (load, side) in results.clusters[0].loads[LOADS.len()..].iter_mut().zip(sides) {
            load.control = Some(control::tests::control_limited_in(side));
        }
        results
    }

    fn json_of_all(results: &Results) -> Value {
        let clusters: Vec<_> = results.clusters.iter().map(|cluster| saved(results, cluster)).collect();
        json!({ "nodes": 1, "clusters": clusters })
    }

    pub(crate) fn json_of_results() -> Value {
        json_of_all(&results())
    }

    pub(crate) fn json_with_control() -> Value {
        json_of_all(&results_with_control())
    }

    pub(crate) fn json_with_limited_speed_up() -> Value {
        json_of_all(&results_with_limited_speed_up())
    }

    #[test]
    fn the_text_of_a_control_marks_a_limited_speed_up() {
        let mut text = Vec::new();
        text_of_control(&mut text, &results_with_limited_speed_up(), 1).expect("a Vec");
        let text = String::from_utf8(text).expect("text");
        let cells = text.lines().filter_map(|line| line.strip_prefix("  speed-up in these rounds")).map(str::trim);
        assert_eq!(cells.collect::<Vec<_>>(), ["(generator's limit) 2.00", "2.00"], "{text}");
    }

    #[test]
    fn the_text_of_a_control_has_both_rates_and_their_ratio_with_its_range() {
        let mut text = Vec::new();
        text_of_control(&mut text, &results_with_control(), 3).expect("a Vec");
        let words = String::from_utf8(text).expect("text").split_whitespace().collect::<Vec<_>>().join(" ");
        let rates = "one server, per second 180 separate servers, per second 200 ratio, one / separate";
        for (load, mark) in [("1,024", ""), ("events", "(generator's limit) ")] {
            let block = format!("{load} {rates} {mark}0.90 lowest and highest round 0.80 to 1.10");
            assert!(words.contains(&block), "{words}");
        }
    }

    #[test]
    fn the_speed_up_is_relative_to_the_fewest_stores_with_the_same_shards() {
        let json = json_of_results();
        let column = |pointer| -> Value {
            json["clusters"].as_array().expect("a list").iter().map(|at| json!(at.pointer(pointer))).collect()
        };
        assert_eq!(column("/loads/7/speed_up"), json!([1.9, 1.5, 1.0, 1.0, 2.2, 1.2]));
        assert_eq!(column("/loads/6/speed_up"), json!([null, null, null, null, null, null]), "it is not routed");
        assert_eq!(column("/ideal_speed_up"), json!([2.0, 2.0, 1.0, 1.0, 4.0, 4.0]));
        assert_eq!(column("/lacks_cores"), json!([false, false, false, false, true, true]));
        assert_eq!(column("/loads/7/probable_limit"), json!(["disk", "disk", "stores", "stores", "disk", "generator"]));
        assert_eq!(column("/loads/6/probable_limit"), column("/loads/6/speed_up"), "it is not routed");

        let mut text = Vec::new();
        text_of_speed_up(&mut text, &results()).expect("a Vec");
        let text = String::from_utf8(text).expect("text");
        let marks = ["(too few cores) 9", "(too few", "(overloaded) 2.20", "(generator's limit) 1.20"];
        assert_eq!(marks.map(|mark| text.matches(mark).count()), [2; 4], "{text}");
        let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(words.contains("busy, % 45 45 90 90") && words.contains("MB/s 190 75 100"), "{text}");
        assert!(text.contains("\ndisk: ") && !text.contains("\ncores: "), "{text}");
    }

    #[test]
    fn cells_have_one_figure_and_a_run_is_too_short_if_any_log_had_not_wrapped() {
        let words = |results: &Results| {
            let mut text = Vec::new();
            text_of_loads(&mut text, results).expect("a Vec");
            String::from_utf8(text).expect("text").split_whitespace().collect::<Vec<_>>().join(" ")
        };
        let mut results = results();
        let text = words(&results);
        assert!(text.contains("logs steady steady steady steady fresh fresh") && text.contains("too short"), "{text}");

        results.clusters.truncate(2);
        let text = words(&results);
        assert!(text.contains("top 100 per second 190 75 p50 latency, µs 1 1 p99 latency, µs 2 2"), "{text}");
        assert!(text.ends_with(LogState::Steady.description()) && !text.contains("too short"), "{text}");
    }

    #[test]
    fn busy_stores_without_cores_of_their_own_are_limited_by_the_cores() {
        for (cores, limit) in [(2, Limit::Cores), (3, Limit::Stores)] {
            let results = Results { cores, ..results() };
            assert_eq!(results.limit(&results.clusters[2], LOADS.len()), Some(limit));
        }
    }

    #[test]
    fn each_number_of_stores_is_measured_with_each_number_of_shards() {
        let pairs =
            |stores, shards| shapes(stores, shards).iter().map(|one| (one.stores, one.shards)).collect::<Vec<_>>();
        assert_eq!(pairs(&[], &[]), [(1, Some(3)), (1, Some(64)), (1, Some(256)), (1, Some(1_024))]);
        assert_eq!(pairs(&[], &[12]), [(1, Some(12))]);
        assert_eq!(pairs(&[1, 8], &[]), [(1, None), (8, None)]);
        assert_eq!(pairs(&[2, 4], &[6, 9]), [(2, Some(6)), (2, Some(9)), (4, Some(6)), (4, Some(9))]);
    }
}
