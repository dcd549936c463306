//! The results of `compare`, `memory`, `events`, `commands`, `large`, `latency` and `clusters`. Each is a list of cases,
//! with two figures of every contestant.

use super::Origin;
use super::field::Field;
use crate::latency::loads::Load;
use crate::latency::table::PERCENTILES;
use crate::memory::large::FIGURES;
use crate::report::chart::{Bar, Unit, whole};
use anyhow::{Context, Result};
use clap::ValueEnum;
use dkc::types::plural::counted;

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

pub(super) fn of_compare(root: &Field<'_>, origin: &mut Origin) -> Result<Comparison> {
    let mut peers = Vec::new();
    for key in ["redis", "valkey"] {
        let Some(peer) = root.get(key).present() else { continue };
        let product = peer.get("product").present().map_or(Ok("Redis"), |product| product.text())?;
        let name = format!("{product} {}", peer.get("version").text()?);
        let verdict = if peer.get("fair").flag() == Some(true) { "durable" } else { "NOT DURABLE" };
        let (appendonly, appendfsync) = (peer.get("appendonly").text()?, peer.get("appendfsync").text()?);
        origin.durability += &format!(". {name}: {verdict}, appendonly {appendonly}, appendfsync {appendfsync}");
        if let Some(reason) = peer.get("unfair_because").present() {
            origin.warnings.push(reason.text()?.to_owned());
        }
        peers.push((key, name));
    }
    if root.get("values").flag() == Some(true) {
        origin.facts.push(("Replies", "all servers reply with the new counts".to_owned()));
    }
    origin.read_steal(root)?;

    let rounds = root.get("rounds").number()?;
    Ok(Comparison {
        title: "Side by side",
        summary: format!(
            "Medians of {rounds} rounds in which all take turns. Thin lines reach from the lowest round to the highest."
        ),
        cases: root.get("loads").each(|load| case_of_load(&load, &peers))?,
    })
}

/// `peers` has the names of contestants with their products and versions.
fn case_of_load(load: &Field<'_>, peers: &[(&str, String)]) -> Result<Case> {
    let (connections, batch) = (load.get("connections").number()?, load.get("batch").number()?);
    let is_top = load.get("load").text().is_ok_and(|name| name == "top");
    let title = if is_top {
        format!("Top ten by ZREVRANGE, {connections} connections")
    } else if batch > 1.0 {
        format!("Batches of {}", whole(batch))
    } else if connections > 1.0 {
        format!("Single increments, {connections} connections")
    } else {
        "One increment at a time".to_owned()
    };
    let contestant = |field: Field<'_>| {
        let bar = |figure| {
            let rounds = field.get("slices").each(|slice| slice.get(figure).number())?;
            let range = rounds.iter().copied().reduce(f64::min).zip(rounds.iter().copied().reduce(f64::max));
            anyhow::Ok(Bar { value: field.get(figure).number()?, range })
        };
        let name = field.get("name").text()?;
        let peer = peers.iter().find(|(key, _)| *key == name).map(|(_, product)| product.as_str());
        let is_server = peer.is_some() || ["dkc", "other dkc"].contains(&name);
        Ok(Contestant {
            name: peer.unwrap_or(name).to_owned(),
            is_server,
            bars: [bar("per_second")?, bar("p99_micros")?],
        })
    };
    let ratio = |field: Field<'_>| {
        let range = field.get("min").optional_number()?.zip(field.get("max").optional_number()?);
        // A ratio to a time of zero is null.
        let bar = field.get("median").optional_number()?.map(|value| Bar { value, range });
        Ok(bar.zip(Some(field.get("name").text()?.to_owned())).map(|(bar, name)| (name, bar)))
    };
    Ok(Case {
        title,
        figures: [(if is_top { "requests per second" } else { "increments per second" }, Unit::Count), P99],
        contestants: load.get("contestants").each(contestant)?,
        ratios: load.get("ratios").each(ratio)?.into_iter().flatten().collect(),
    })
}

pub(super) fn of_memory(root: &Field<'_>, origin: &mut Origin) -> Result<Comparison> {
    if let Some(peer) = root.get("peer").present() {
        origin.durability += &format!(". {}: without persistence", peer.text()?);
    }
    let case = |set: Field<'_>| {
        let (name, keys, length) =
            (set.get("name").text()?, set.get("keys").number()?, set.get("key_bytes_mean").number()?);
        let figures = ["counted_bytes_per_key", "resident_bytes_per_key"];
        Ok(Case {
            title: format!("{name}: {} keys of {length:.1} bytes", whole(keys)),
            figures: [
                ("bytes a counter, counted by the server", Unit::Bytes),
                ("bytes a counter, resident", Unit::Bytes),
            ],
            contestants: set
                .get("layouts")
                .each(|layout| single(layout.get("name").text()?.to_owned(), &layout, figures))?,
            ratios: Vec::new(),
        })
    };
    Ok(Comparison {
        title: "Memory of a counter",
        summary: "Resident memory is the growth of the whole process, with its buffers and caches.".to_owned(),
        cases: root.get("key_sets").each(case)?,
    })
}

pub(super) fn of_large(root: &Field<'_>) -> Result<Comparison> {
    let contestant = |build: Field<'_>| {
        let bars = build
            .get("figures")
            .each(|figure| figure.bar())?
            .try_into()
            .ok()
            .context("a step must have two figures")?;
        Ok(Contestant { name: build.get("server").text()?.to_owned(), is_server: true, bars })
    };
    let case = |step: Field<'_>| {
        let names = step.get("figures").each(|name| name.text())?;
        let names = FIGURES.into_iter().find(|known| names == known).context("a step has unknown figures")?;
        Ok(Case {
            title: step.get("name").text()?.to_owned(),
            figures: names.map(|name| (name, Unit::Count)),
            contestants: step.get("builds").each(contestant)?,
            ratios: Vec::new(),
        })
    };
    let (keys, rounds) = (whole(root.get("keys").number()?), root.get("rounds").number()?);
    let summary =
        format!("{keys} keys. Medians of {rounds} rounds. Thin lines reach from the lowest round to the highest.");
    Ok(Comparison { title: "A large table", summary, cases: root.get("steps").each(case)? })
}

pub(super) fn of_events(root: &Field<'_>) -> Result<Comparison> {
    let (title, bytes) = match root.get("holds").flag() {
        Some(true) => ("Holds", "bytes per hold, counted by the server"),
        _ => ("Event ids", "bytes an id, counted by the server"),
    };
    let contestant =
        |row: Field<'_>| single(row.get("name").text()?.to_owned(), &row, ["per_second", "counted_bytes_per_id"]);
    let case = |case: Field<'_>| {
        Ok(Case {
            title: format!("keys: {}", whole(case.get("keys").number()?)),
            figures: [("events per second", Unit::Count), (bytes, Unit::Bytes)],
            contestants: case.get("contestants").each(contestant)?,
            ratios: Vec::new(),
        })
    };
    let summary = format!("{} events, one durable batch at a time per caller.", whole(root.get("events").number()?));
    Ok(Comparison { title, summary, cases: root.get("event_cases").each(case)? })
}

pub(super) fn of_commands(root: &Field<'_>) -> Result<Comparison> {
    let contestant =
        |row: Field<'_>| single(row.get("name").text()?.to_owned(), &row, ["cpu_micros", "elapsed_micros"]);
    let case = |case: Field<'_>| {
        Ok(Case {
            title: case.get("name").text()?.to_owned(),
            figures: [("CPU time of server and client", Unit::Micros), ("elapsed time", Unit::Micros)],
            contestants: case.get("contestants").each(contestant)?,
            ratios: Vec::new(),
        })
    };
    let summary = format!("{} keys, one client.", whole(root.get("keys").number()?));
    Ok(Comparison { title: "Commands", summary, cases: root.get("command_cases").each(case)? })
}

pub(super) fn of_latency(root: &Field<'_>, origin: &mut Origin) -> Result<Comparison> {
    let mut cases = Vec::new();
    for case in root.get("latency_cases").each(Ok)? {
        let load = case.get("load").text()?;
        let load =
            Load::from_str(load, false).map_or_else(|_| format!("Alongside {load}"), |load| load.title().to_owned());
        let title = format!("{load}, {}", counted(case.get("nodes").number()?, "node"));

        // Each percentile of a server is a row. Errors have no latency, so the bars alone would hide them.
        let mut contestants = Vec::new();
        for server in case.get("contestants").each(Ok)? {
            let name = server.get("name").text()?;
            if let Some(reason) = server.get("skipped").present().or(server.get("failed").present()) {
                origin.warnings.push(format!("{title}: {name} was not measured: {}", reason.text()?));
                continue;
            }
            let errors = server.get("errors").number()?;
            if errors > 0.0 {
                origin.warnings.push(format!("{title}: the light client of {name} got {} errors", whole(errors)));
            }
            for (percentile, _) in PERCENTILES {
                let micros = |command| server.get(command).get(percentile).optional_number();
                let (Some(get), Some(incr)) = (micros("get_micros")?, micros("incr_micros")?) else { continue };
                let bars = [get, incr].map(|value| Bar { value, range: None });
                contestants.push(Contestant { name: format!("{name}, {percentile}"), is_server: true, bars });
            }
        }
        if !contestants.is_empty() {
            let figures = [("latency of GET", Unit::Micros), ("latency of INCR", Unit::Micros)];
            cases.push(Case { title, figures, contestants, ratios: Vec::new() });
        }
    }
    let summary = format!("Percentiles of all requests in {} rounds.", root.get("rounds").number()?);
    Ok(Comparison { title: "A light client alongside other work", summary, cases })
}

pub(super) fn of_clusters(root: &Field<'_>) -> Result<Comparison> {
    // Released versions measured nodes with one store, and did not record that.
    let stores = |cluster: &Field<'_>| anyhow::Ok(cluster.get("stores").optional_number()?.unwrap_or(1.0));
    let has_stores = root.get("clusters").each(|cluster| stores(&cluster))?.iter().any(|stores| *stores > 1.0);
    let clusters = root.get("clusters").each(|cluster| {
        let shards = format!("{} shards", whole(cluster.get("shards").number()?));
        let name = if has_stores { format!("{}, {shards}", counted(stores(&cluster)?, "store")) } else { shards };
        let load = |load: Field<'_>| {
            // The name has the connections of one thread of the generator.
            let mut title = load.get("name").text()?.to_owned();
            if let Some(connections) = load.get("connections").optional_number()? {
                title = title.replace("50 connections", &format!("{} connections", whole(connections)));
            }
            Ok((title, single(name.clone(), &load, ["per_second", "p99_micros"])?))
        };
        cluster.get("loads").each(load)
    })?;
    let mut cases: Vec<Case> = Vec::new();
    for (position, (title, contestant)) in clusters.into_iter().flat_map(|loads| loads.into_iter().enumerate()) {
        if position == cases.len() {
            let rate = if title.starts_with("top") { "requests per second" } else { "keys per second" };
            let figures = [(rate, Unit::Count), P99];
            cases.push(Case { title, figures, contestants: Vec::new(), ratios: Vec::new() });
        }
        cases[position].contestants.push(contestant);
    }
    let (title, legend) = match has_stores {
        true => ("Numbers of stores", " Each bar is named by the stores of one node, and the shards of the cluster."),
        false => ("Numbers of shards", ""),
    };
    let summary = format!("{} on one machine.{legend}", counted(root.get("nodes").number()?, "node"));
    Ok(Comparison { title, summary, cases })
}

/// A contestant that was measured once.
fn single(name: String, field: &Field<'_>, figures: [&str; 2]) -> Result<Contestant> {
    let bar = |figure| field.get(figure).number().map(|value| Bar { value, range: None });
    Ok(Contestant { name, is_server: true, bars: [bar(figures[0])?, bar(figures[1])?] })
}
