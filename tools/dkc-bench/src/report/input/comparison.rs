//! The results of `compare`, `memory`, `events`, `commands`, `large`, `latency` and `clusters`. Each is a list of cases,
//! with two figures of every contestant.

use super::Origin;
use super::speed_up::{Clusters, stores};
use crate::compare::summary::{Sample, SavedContestant, SavedPeer, SavedTable};
use crate::latency::loads::Load;
use crate::latency::table::PERCENTILES;
use crate::memory::large::{FIGURES, SavedBuild, SavedStep, Spread};
use crate::memory::{SavedKeySet, SavedLayout};
use crate::report::chart::{Bar, Unit, whole};
use crate::results::ratio::Ratio;
use crate::results::steal::Steal;
use crate::{commands, events};
use anyhow::{Context, Result};
use clap::ValueEnum;
use dkc::types::plural::counted;
use serde::Deserialize;
use serde_json::from_str;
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

pub(super) fn of_compare(text: &str, origin: &mut Origin) -> Result<Comparison> {
    #[derive(Deserialize)]
    struct File {
        redis: Option<SavedPeer>,
        valkey: Option<SavedPeer>,
        rounds: f64,
        values: Option<bool>,
        steal: Option<Steal>,
        loads: Vec<SavedTable<f64, Option<f64>>>,
    }
    let File { redis, valkey, rounds, values, steal, loads } = from_str(text)?;
    let mut peers = Vec::new();
    for (key, peer) in [("redis", redis), ("valkey", valkey)] {
        let Some(SavedPeer { product, version, appendonly, appendfsync, fair, unfair_because, .. }) = peer else {
            continue;
        };
        let name = format!("{} {version}", product.as_deref().unwrap_or("Redis"));
        let verdict = if fair { "durable" } else { "NOT DURABLE" };
        origin.durability += &format!(". {name}: {verdict}, appendonly {appendonly}, appendfsync {appendfsync}");
        origin.warnings.extend(unfair_because);
        peers.push((key, name));
    }
    if values == Some(true) {
        origin.facts.push(("Replies", "all servers reply with the new counts".to_owned()));
    }
    origin.add_steal(steal);

    Ok(Comparison {
        title: "Side by side",
        summary: format!(
            "Medians of {rounds} rounds in which all take turns. Thin lines reach from the lowest round to the highest."
        ),
        cases: loads.into_iter().map(|load| case_of_load(load, &peers)).collect(),
    })
}

/// `peers` has the names of contestants with their products and versions.
fn case_of_load(table: SavedTable<f64, Option<f64>>, peers: &[(&str, String)]) -> Case {
    let SavedTable { load, connections, batch, contestants, ratios, .. } = table;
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
    let contestant = |SavedContestant { name, medians, slices }| {
        let bar = |figure: fn(&Sample) -> f64| {
            let rounds = || slices.iter().map(figure);
            Bar { value: figure(&medians), range: rounds().reduce(f64::min).zip(rounds().reduce(f64::max)) }
        };
        let peer = peers.iter().find(|(key, _)| *key == name).map(|(_, product)| product.clone());
        let is_server = peer.is_some() || ["dkc", "other dkc"].contains(&name.as_str());
        Contestant { name: peer.unwrap_or(name), is_server, bars: [bar(|at| at.per_second), bar(|at| at.p99)] }
    };
    let ratio =
        |ratio: Ratio<Option<f64>>| Some((ratio.name, Bar { value: ratio.median?, range: ratio.min.zip(ratio.max) }));
    Case {
        title,
        figures: [(if is_top { "requests per second" } else { "increments per second" }, Unit::Count), P99],
        contestants: contestants.into_iter().map(contestant).collect(),
        ratios: ratios.into_iter().filter_map(ratio).collect(),
    }
}

pub(super) fn of_memory(text: &str, origin: &mut Origin) -> Result<Comparison> {
    #[derive(Deserialize)]
    struct File {
        peer: Option<String>,
        key_sets: Vec<SavedKeySet>,
    }
    let File { peer, key_sets } = from_str(text)?;
    origin.durability.extend(peer.map(|peer| format!(". {peer}: without persistence")));
    let contestant = |at: SavedLayout| single(at.name, [at.counted_bytes_per_key, at.resident_bytes_per_key]);
    let case = |SavedKeySet { name, loaded, layouts }| Case {
        title: format!("{name}: {} keys of {:.1} bytes", whole(loaded.keys as f64), loaded.key_bytes_mean),
        figures: [("bytes a counter, counted by the server", Unit::Bytes), ("bytes a counter, resident", Unit::Bytes)],
        contestants: layouts.into_iter().map(contestant).collect(),
        ratios: Vec::new(),
    };
    Ok(Comparison {
        title: "Memory of a counter",
        summary: "Resident memory is the growth of the whole process, with its buffers and caches.".to_owned(),
        cases: key_sets.into_iter().map(case).collect(),
    })
}

pub(super) fn of_large(text: &str) -> Result<Comparison> {
    #[derive(Deserialize)]
    struct File {
        keys: f64,
        rounds: f64,
        steps: Vec<SavedStep>,
    }
    let File { keys, rounds, steps } = from_str(text)?;
    let bar = |Spread { min, median, max }| Bar { value: median, range: Some((min, max)) };
    let contestant =
        |build: SavedBuild| Contestant { name: build.server, is_server: true, bars: build.figures.map(bar) };
    let case = |step: SavedStep| {
        let names = FIGURES.into_iter().find(|known| step.figures == *known).context("a step has unknown figures")?;
        let contestants = step.builds.into_iter().map(contestant).collect();
        Ok(Case { title: step.name, figures: names.map(|name| (name, Unit::Count)), contestants, ratios: Vec::new() })
    };
    let keys = whole(keys);
    let summary =
        format!("{keys} keys. Medians of {rounds} rounds. Thin lines reach from the lowest round to the highest.");
    Ok(Comparison { title: "A large table", summary, cases: steps.into_iter().map(case).collect::<Result<_>>()? })
}

pub(super) fn of_events(text: &str) -> Result<Comparison> {
    #[derive(Deserialize)]
    struct File {
        events: f64,
        holds: Option<bool>,
        event_cases: Vec<events::Case>,
    }
    let File { events, holds, event_cases } = from_str(text)?;
    let (title, bytes) = match holds {
        Some(true) => ("Holds", "bytes per hold, counted by the server"),
        _ => ("Event ids", "bytes an id, counted by the server"),
    };
    let case = |events::Case { keys, rows, .. }| Case {
        title: format!("keys: {}", whole(keys as f64)),
        figures: [("events per second", Unit::Count), (bytes, Unit::Bytes)],
        contestants: rows.into_iter().map(|row| single(row.name, [row.per_second, row.counted_bytes_per_id])).collect(),
        ratios: Vec::new(),
    };
    let summary = format!("{} events, one durable batch at a time per caller.", whole(events));
    Ok(Comparison { title, summary, cases: event_cases.into_iter().map(case).collect() })
}

pub(super) fn of_commands(text: &str) -> Result<Comparison> {
    #[derive(Deserialize)]
    struct File {
        keys: f64,
        command_cases: Vec<commands::Row>,
    }
    let File { keys, command_cases } = from_str(text)?;
    let case = |commands::Row { name, contestants, .. }| Case {
        title: name,
        figures: [("CPU time of server and client", Unit::Micros), ("elapsed time", Unit::Micros)],
        contestants: contestants
            .into_iter()
            .map(|who| single(who.name, [who.cpu_micros, who.elapsed_micros]))
            .collect(),
        ratios: Vec::new(),
    };
    let summary = format!("{} keys, one client.", whole(keys));
    Ok(Comparison { title: "Commands", summary, cases: command_cases.into_iter().map(case).collect() })
}

#[derive(Deserialize)]
struct LatencyCase {
    load: String,
    nodes: f64,
    contestants: Vec<LatencyServer>,
}

/// It has either figures, or the reason why it was not measured.
#[derive(Deserialize)]
struct LatencyServer {
    name: String,
    #[serde(rename = "skipped", alias = "failed")]
    reason: Option<String>,
    errors: Option<f64>,
    /// By the names of [`PERCENTILES`].
    #[serde(default)]
    get_micros: BTreeMap<String, Option<f64>>,
    #[serde(default)]
    incr_micros: BTreeMap<String, Option<f64>>,
}

pub(super) fn of_latency(text: &str, origin: &mut Origin) -> Result<Comparison> {
    #[derive(Deserialize)]
    struct File {
        rounds: f64,
        latency_cases: Vec<LatencyCase>,
    }
    let File { rounds, latency_cases } = from_str(text)?;
    let mut cases = Vec::new();
    for LatencyCase { load, nodes, contestants: servers } in latency_cases {
        let load =
            Load::from_str(&load, false).map_or_else(|_| format!("Alongside {load}"), |load| load.title().to_owned());
        let title = format!("{load}, {}", counted(nodes, "node"));

        // Each percentile of a server is a row. Errors have no latency, so the bars alone would hide them.
        let mut contestants = Vec::new();
        for LatencyServer { name, reason, errors, get_micros, incr_micros } in servers {
            if let Some(reason) = reason {
                origin.warnings.push(format!("{title}: {name} was not measured: {reason}"));
                continue;
            }
            let errors = errors.with_context(|| format!("the field errors of {name:?} is missing in {title:?}"))?;
            if errors > 0.0 {
                origin.warnings.push(format!("{title}: the light client of {name} got {} errors", whole(errors)));
            }
            for (percentile, _) in PERCENTILES {
                if let [Some(&Some(get)), Some(&Some(incr))] = [&get_micros, &incr_micros].map(|at| at.get(percentile))
                {
                    contestants.push(single(format!("{name}, {percentile}"), [get, incr]));
                }
            }
        }
        if !contestants.is_empty() {
            let figures = [("latency of GET", Unit::Micros), ("latency of INCR", Unit::Micros)];
            cases.push(Case { title, figures, contestants, ratios: Vec::new() });
        }
    }
    let summary = format!("Percentiles of all requests in {rounds} rounds.");
    Ok(Comparison { title: "A light client alongside other work", summary, cases })
}

pub(super) fn of_clusters(file: &Clusters) -> Comparison {
    let has_stores = file.clusters.iter().any(|cluster| stores(cluster) > 1.0);
    let mut cases: Vec<Case> = Vec::new();
    for cluster in &file.clusters {
        let shards = format!("{} shards", whole(cluster.shards));
        let name = if has_stores { format!("{}, {shards}", counted(stores(cluster), "store")) } else { shards };
        for (position, load) in cluster.loads.iter().enumerate() {
            if position == cases.len() {
                // The name has the connections of one thread of the generator.
                let connections = whole(load.connections.unwrap_or(50.0));
                let title = load.name.replace("50 connections", &format!("{connections} connections"));
                let rate = if title.starts_with("top") { "requests per second" } else { "keys per second" };
                let figures = [(rate, Unit::Count), P99];
                cases.push(Case { title, figures, contestants: Vec::new(), ratios: Vec::new() });
            }
            cases[position].contestants.push(single(name.clone(), [load.per_second, load.p99_micros]));
        }
    }
    let (title, legend) = match has_stores {
        true => ("Numbers of stores", " Each bar is named by the stores of one node, and the shards of the cluster."),
        false => ("Numbers of shards", ""),
    };
    let summary = format!("{} on one machine.{legend}", counted(file.nodes, "node"));
    Comparison { title, summary, cases }
}

/// A contestant that was measured once.
fn single(name: String, figures: [f64; 2]) -> Contestant {
    Contestant { name, is_server: true, bars: figures.map(|value| Bar { value, range: None }) }
}
