//! The results of `compare`, `memory`, `events`, `commands`, `large`, `latency` and `clusters`. Each is a list of cases,
//! with two figures of every contestant.

use super::{Origin, Spread, speed_up};
use crate::latency::loads::Load;
use crate::latency::table::PERCENTILES;
use crate::memory::large::FIGURES;
use crate::report::chart::{Bar, Unit, whole};
use crate::results::steal::Steal;
use anyhow::{Context, Result};
use clap::ValueEnum;
use dkc::types::plural::counted;
use serde::Deserialize;
use std::collections::BTreeMap;

pub(crate) struct Comparison {
    pub(crate) title: &'static str,
    pub(crate) summary: String,
    pub(crate) cases: Vec<Case>,
}

/// One load, or one kind of keys.
pub(crate) struct Case {
    pub(crate) title: String,
    pub(crate) figures: [Figure; 2],
    pub(crate) contestants: Vec<Contestant>,
    /// Ratios within rounds: their names, medians and ranges.
    pub(crate) ratios: Vec<(String, Bar)>,
}

/// What a figure is, and its unit.
pub(crate) type Figure = (&'static str, Unit);

pub(crate) struct Contestant {
    pub(crate) name: String,
    /// Whether it is a server under the standard load, and no baseline or variant.
    pub(crate) is_server: bool,
    /// One for each figure of the case.
    pub(crate) bars: [Bar; 2],
}

const P99: Figure = ("p99 latency", Unit::Micros);

#[derive(Deserialize)]
pub(super) struct CompareFile {
    rounds: f64,
    loads: Vec<ComparedLoad>,
    redis: Option<Peer>,
    valkey: Option<Peer>,
    steal: Option<Steal>,
    #[serde(default)]
    values: bool,
}

#[derive(Deserialize)]
struct Peer {
    product: Option<String>,
    version: String,
    appendonly: String,
    appendfsync: String,
    unfair_because: Option<String>,
    #[serde(default)]
    fair: bool,
}

#[derive(Deserialize)]
struct ComparedLoad {
    load: Option<String>,
    connections: f64,
    batch: f64,
    contestants: Vec<Rounds>,
    ratios: Vec<Ratio>,
}

#[derive(Deserialize)]
struct Rounds {
    name: String,
    slices: Vec<Rate>,
    #[serde(flatten)]
    median: Rate,
}

#[derive(Deserialize)]
struct Rate {
    per_second: f64,
    p99_micros: f64,
}

/// A ratio to a time of zero has no numbers.
#[derive(Deserialize)]
struct Ratio {
    name: String,
    median: Option<f64>,
    min: Option<f64>,
    max: Option<f64>,
}

pub(super) fn of_compare(file: CompareFile, origin: &mut Origin) -> Comparison {
    let mut peers = BTreeMap::new();
    for (key, peer) in [("redis", file.redis), ("valkey", file.valkey)] {
        let Some(Peer { product, version, appendonly, appendfsync, unfair_because, fair }) = peer else { continue };
        let name = format!("{} {version}", product.as_deref().unwrap_or("Redis"));
        let verdict = if fair { "durable" } else { "NOT DURABLE" };
        origin.durability += &format!(". {name}: {verdict}, appendonly {appendonly}, appendfsync {appendfsync}");
        origin.warnings.extend(unfair_because);
        peers.insert(key, name);
    }
    if file.values {
        origin.facts.push(("Replies", "all servers reply with the new counts".to_owned()));
    }
    origin.add_steal(file.steal);

    let rounds = file.rounds;
    Comparison {
        title: "Side by side",
        summary: format!(
            "Medians of {rounds} rounds in which all take turns. Thin lines reach from the lowest round to the highest."
        ),
        cases: file.loads.into_iter().map(|load| case_of_load(load, &peers)).collect(),
    }
}

/// `peers` has the names of contestants with their products and versions.
fn case_of_load(load: ComparedLoad, peers: &BTreeMap<&str, String>) -> Case {
    let ComparedLoad { load, connections, batch, contestants, ratios } = load;
    let is_top = load.is_some_and(|name| name == "top");
    let title = if is_top {
        format!("Top ten by ZREVRANGE, {connections} connections")
    } else if batch > 1.0 {
        format!("Batches of {}", whole(batch))
    } else if connections > 1.0 {
        format!("Single increments, {connections} connections")
    } else {
        "One increment at a time".to_owned()
    };
    let contestant = |Rounds { name, slices, median }| {
        let bar = |figure: fn(&Rate) -> f64| {
            let rounds = || slices.iter().map(figure);
            Bar { value: figure(&median), range: rounds().reduce(f64::min).zip(rounds().reduce(f64::max)) }
        };
        let peer = peers.get(name.as_str()).cloned();
        let is_server = peer.is_some() || ["dkc", "other dkc"].contains(&name.as_str());
        let bars = [bar(|rate| rate.per_second), bar(|rate| rate.p99_micros)];
        Contestant { name: peer.unwrap_or(name), is_server, bars }
    };
    let ratio = |Ratio { name, median, min, max }| Some((name, Bar { value: median?, range: min.zip(max) }));
    Case {
        title,
        figures: [(if is_top { "requests per second" } else { "increments per second" }, Unit::Count), P99],
        contestants: contestants.into_iter().map(contestant).collect(),
        ratios: ratios.into_iter().filter_map(ratio).collect(),
    }
}

#[derive(Deserialize)]
pub(super) struct MemoryFile {
    peer: Option<String>,
    key_sets: Vec<KeySet>,
}

#[derive(Deserialize)]
struct KeySet {
    name: String,
    keys: f64,
    key_bytes_mean: f64,
    layouts: Vec<Layout>,
}

#[derive(Deserialize)]
struct Layout {
    name: String,
    counted_bytes_per_key: f64,
    resident_bytes_per_key: f64,
}

pub(super) fn of_memory(file: MemoryFile, origin: &mut Origin) -> Comparison {
    if let Some(peer) = file.peer {
        origin.durability += &format!(". {peer}: without persistence");
    }
    let layout = |row: Layout| single(row.name, [row.counted_bytes_per_key, row.resident_bytes_per_key]);
    let case = |set: KeySet| {
        Case::new(
            format!("{}: {} keys of {:.1} bytes", set.name, whole(set.keys), set.key_bytes_mean),
            [("bytes a counter, counted by the server", Unit::Bytes), ("bytes a counter, resident", Unit::Bytes)],
            set.layouts.into_iter().map(layout),
        )
    };
    Comparison {
        title: "Memory of a counter",
        summary: "Resident memory is the growth of the whole process, with its buffers and caches.".to_owned(),
        cases: file.key_sets.into_iter().map(case).collect(),
    }
}

#[derive(Deserialize)]
pub(super) struct LargeFile {
    keys: f64,
    rounds: f64,
    steps: Vec<Step>,
}

#[derive(Deserialize)]
struct Step {
    name: String,
    figures: [String; 2],
    builds: Vec<Build>,
}

#[derive(Deserialize)]
struct Build {
    server: String,
    figures: [Spread; 2],
}

pub(super) fn of_large(LargeFile { keys, rounds, steps }: LargeFile) -> Result<Comparison> {
    let build = |build: Build| Contestant { name: build.server, is_server: true, bars: build.figures.map(Bar::from) };
    let case = |step: Step| {
        let names = FIGURES.into_iter().find(|known| step.figures == *known).context("a step has unknown figures")?;
        Ok(Case::new(step.name, names.map(|name| (name, Unit::Count)), step.builds.into_iter().map(build)))
    };
    let keys = whole(keys);
    let summary =
        format!("{keys} keys. Medians of {rounds} rounds. Thin lines reach from the lowest round to the highest.");
    Ok(Comparison { title: "A large table", summary, cases: steps.into_iter().map(case).collect::<Result<_>>()? })
}

#[derive(Deserialize)]
pub(super) struct EventsFile {
    events: f64,
    event_cases: Vec<EventCase>,
    #[serde(default)]
    holds: bool,
}

#[derive(Deserialize)]
struct EventCase {
    keys: f64,
    contestants: Vec<EventRate>,
}

#[derive(Deserialize)]
struct EventRate {
    name: String,
    per_second: f64,
    counted_bytes_per_id: f64,
}

pub(super) fn of_events(file: EventsFile) -> Comparison {
    let (title, bytes) = match file.holds {
        true => ("Holds", "bytes per hold, counted by the server"),
        false => ("Event ids", "bytes an id, counted by the server"),
    };
    let case = |case: EventCase| {
        Case::new(
            format!("keys: {}", whole(case.keys)),
            [("events per second", Unit::Count), (bytes, Unit::Bytes)],
            case.contestants.into_iter().map(|row| single(row.name, [row.per_second, row.counted_bytes_per_id])),
        )
    };
    let summary = format!("{} events, one durable batch at a time per caller.", whole(file.events));
    Comparison { title, summary, cases: file.event_cases.into_iter().map(case).collect() }
}

#[derive(Deserialize)]
pub(super) struct CommandsFile {
    keys: f64,
    command_cases: Vec<CommandCase>,
}

#[derive(Deserialize)]
struct CommandCase {
    name: String,
    contestants: Vec<CommandCost>,
}

#[derive(Deserialize)]
struct CommandCost {
    name: String,
    cpu_micros: f64,
    elapsed_micros: f64,
}

pub(super) fn of_commands(file: CommandsFile) -> Comparison {
    let case = |case: CommandCase| {
        Case::new(
            case.name,
            [("CPU time of server and client", Unit::Micros), ("elapsed time", Unit::Micros)],
            case.contestants.into_iter().map(|row| single(row.name, [row.cpu_micros, row.elapsed_micros])),
        )
    };
    let summary = format!("{} keys, one client.", whole(file.keys));
    Comparison { title: "Commands", summary, cases: file.command_cases.into_iter().map(case).collect() }
}

#[derive(Deserialize)]
pub(super) struct LatencyFile {
    rounds: f64,
    latency_cases: Vec<LatencyCase>,
}

#[derive(Deserialize)]
struct LatencyCase {
    load: String,
    nodes: f64,
    contestants: Vec<Latencies>,
}

/// A server that was not measured has only its name and the reason.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Latencies {
    name: String,
    skipped: Option<String>,
    failed: Option<String>,
    errors: f64,
    get_micros: BTreeMap<String, f64>,
    incr_micros: BTreeMap<String, f64>,
}

pub(super) fn of_latency(file: LatencyFile, origin: &mut Origin) -> Comparison {
    let mut cases = Vec::new();
    for LatencyCase { load, nodes, contestants } in file.latency_cases {
        let load =
            Load::from_str(&load, false).map_or_else(|_| format!("Alongside {load}"), |load| load.title().to_owned());
        let title = format!("{load}, {}", counted(nodes, "node"));

        // Each percentile of a server is a row. Errors have no latency, so the bars alone would hide them.
        let mut rows = Vec::new();
        for Latencies { name, skipped, failed, errors, get_micros, incr_micros } in contestants {
            if let Some(reason) = skipped.or(failed) {
                origin.warnings.push(format!("{title}: {name} was not measured: {reason}"));
                continue;
            }
            if errors > 0.0 {
                origin.warnings.push(format!("{title}: the light client of {name} got {} errors", whole(errors)));
            }
            rows.extend(PERCENTILES.iter().filter_map(|&(percentile, _)| {
                let micros = [*get_micros.get(percentile)?, *incr_micros.get(percentile)?];
                Some(single(format!("{name}, {percentile}"), micros))
            }));
        }
        if !rows.is_empty() {
            cases.push(Case::new(title, [("latency of GET", Unit::Micros), ("latency of INCR", Unit::Micros)], rows));
        }
    }
    let summary = format!("Percentiles of all requests in {} rounds.", file.rounds);
    Comparison { title: "A light client alongside other work", summary, cases }
}

pub(super) fn of_clusters(file: &speed_up::File) -> Comparison {
    let has_stores = file.clusters.iter().any(|cluster| cluster.stores > 1.0);
    let mut cases: Vec<Case> = Vec::new();
    for cluster in &file.clusters {
        let shards = format!("{} shards", whole(cluster.shards));
        let name = if has_stores { format!("{}, {shards}", counted(cluster.stores, "store")) } else { shards };
        for (position, load) in cluster.loads.iter().enumerate() {
            if position == cases.len() {
                // The name has the connections of one thread of the generator.
                let connections = format!("{} connections", whole(load.connections.unwrap_or(50.0)));
                let rate = if load.name.starts_with("top") { "requests per second" } else { "keys per second" };
                cases.push(Case::new(
                    load.name.replace("50 connections", &connections),
                    [(rate, Unit::Count), P99],
                    [],
                ));
            }
            cases[position].contestants.push(single(name.clone(), [load.per_second, load.p99_micros]));
        }
    }
    let (title, legend) = match has_stores {
        true => ("Numbers of stores", " Each bar is named by the stores of one node, and the shards of the cluster."),
        false => ("Numbers of shards", ""),
    };
    Comparison { title, summary: format!("{} on one machine.{legend}", counted(file.nodes, "node")), cases }
}

impl Case {
    fn new(title: String, figures: [Figure; 2], contestants: impl IntoIterator<Item = Contestant>) -> Case {
        Case { title, figures, contestants: Vec::from_iter(contestants), ratios: Vec::new() }
    }
}

/// A contestant that was measured once.
fn single(name: String, figures: [f64; 2]) -> Contestant {
    Contestant { name, is_server: true, bars: figures.map(|value| Bar { value, range: None }) }
}
