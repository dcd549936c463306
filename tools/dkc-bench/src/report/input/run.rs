//! The results of `dkc-bench run`: its JSON, and its `.hgrm` files.

use super::{Origin, is_measurement};
use crate::results::report::{PERCENTILES, for_readers, without_validation};
use crate::results::steal::Steal;
use crate::topology::Topology;
use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use std::collections::BTreeMap;

/// Latencies in microseconds.
pub(crate) struct Distribution {
    pub(crate) requests: f64,
    /// Quantiles from 0 to 1 in rising order, with their latencies.
    pub(crate) curve: Vec<(f64, f64)>,
    /// One for each of [`PERCENTILES`]. An `.hgrm` file has rows at other percentiles.
    pub(crate) percentiles: Option<Vec<f64>>,
    pub(crate) max: f64,
}

/// The totals of one operation.
pub(crate) struct Totals {
    pub(crate) operation: String,
    pub(crate) requests_per_second: f64,
    pub(crate) keys_per_second: f64,
    /// Keys that a bound or a token bucket has refused.
    pub(crate) over_limit: f64,
    pub(crate) refused: f64,
    pub(crate) unknown: f64,
    pub(crate) latency: Distribution,
}

/// One second of a run, or a longer interval of a long run.
#[derive(Deserialize)]
pub(crate) struct Interval {
    #[serde(rename = "start_seconds")]
    pub(crate) start: f64,
    pub(crate) seconds: f64,
    pub(crate) requests: f64,
    /// Keys that a bound or a token bucket has refused.
    #[serde(default)]
    pub(crate) over_limit: f64,
    pub(crate) refused: f64,
    pub(crate) unknown: f64,
    /// Latencies in microseconds, if there was a reply.
    #[serde(rename = "p50_micros")]
    pub(crate) p50: Option<f64>,
    #[serde(rename = "p99_micros")]
    pub(crate) p99: Option<f64>,
    #[serde(rename = "max_micros")]
    pub(crate) max: Option<f64>,
}

/// A time in which a node had broken connections.
#[derive(Deserialize)]
pub(crate) struct Outage {
    /// `None` if the address belongs to no store.
    pub(crate) node: Option<f64>,
    pub(crate) address: String,
    pub(crate) reason: String,
    #[serde(rename = "start_seconds")]
    pub(crate) start: f64,
    /// `None` if it lasted until the end of the run.
    #[serde(rename = "end_seconds")]
    pub(crate) end: Option<f64>,
}

pub(crate) struct Run {
    pub(crate) operations: Vec<Totals>,
    /// Released versions do not record it.
    pub(crate) timeline: Option<Vec<Interval>>,
    pub(crate) outages: Vec<Outage>,
    /// Whether requests followed a schedule.
    pub(crate) is_open_loop: bool,
}

#[derive(Deserialize)]
pub(super) struct File {
    operations: BTreeMap<String, Operation>,
    failures: Vec<String>,
    timeline: Option<Vec<Interval>>,
    cluster: Option<Cluster>,
    steal: Option<Steal>,
    validation: Option<Validation>,
    generator: Option<Generator>,
    #[serde(default)]
    plan: Plan,
    #[serde(default)]
    outages: Vec<Outage>,
    #[serde(default)]
    warnings: Vec<String>,
}

#[derive(Deserialize)]
struct Operation {
    requests: f64,
    requests_per_second: f64,
    keys_per_second: f64,
    #[serde(default)]
    over_limit: f64,
    refused: BTreeMap<String, f64>,
    unknown: f64,
    latency_micros: BTreeMap<String, f64>,
    #[serde(default)]
    latency_curve: Vec<CurvePoint>,
}

#[derive(Deserialize)]
struct CurvePoint {
    quantile: f64,
    micros: f64,
}

#[derive(Deserialize)]
struct Cluster {
    nodes: f64,
    stores: f64,
    shards: f64,
    replication_factor: Option<f64>,
    #[serde(default)]
    tls: bool,
    connected_nodes: f64,
    connected_stores: f64,
}

#[derive(Deserialize)]
struct Validation {
    verdict: String,
    valid: Option<bool>,
}

#[derive(Deserialize)]
struct Generator {
    lateness: Option<Lateness>,
}

#[derive(Deserialize)]
struct Lateness {
    kept_up: Option<bool>,
}

#[derive(Default, Deserialize)]
struct Plan {
    rate: Option<f64>,
    validate: Option<bool>,
    warmup_seconds: Option<f64>,
}

pub(super) fn read(mut file: File, origin: &mut Origin) -> Result<Run> {
    if let Some(first) = file.failures.first() {
        origin.warnings.push(format!("broken connections: {}; one of them: {first}", file.failures.len()));
    }
    add_facts(&file, origin);
    origin.warnings.extend(file.warnings);
    if file.generator.and_then(|generator| generator.lateness?.kept_up) == Some(false) {
        origin.warnings.push("the load generator did not keep up with its schedule".to_owned());
    }
    file.timeline.iter_mut().flatten().for_each(|interval| interval.seconds = interval.seconds.max(1e-9));
    Ok(Run {
        operations: file.operations.into_iter().map(totals).collect::<Result<_>>()?,
        timeline: file.timeline,
        outages: file.outages,
        is_open_loop: file.plan.rate.is_some(),
    })
}

/// Adds what the run has recorded about the cluster, the machine and the validation.
fn add_facts(file: &File, origin: &mut Origin) {
    if let Some(cluster) = &file.cluster {
        let topology = Topology {
            nodes: cluster.nodes as usize,
            stores: cluster.stores as usize,
            shards: cluster.shards as usize,
            replication_factor: cluster.replication_factor.map(|factor| factor as usize),
            is_tls: cluster.tls,
            connected_nodes: cluster.connected_nodes as usize,
            connected_stores: cluster.connected_stores as usize,
            ..Topology::default()
        };
        origin.facts.push(("Cluster", topology.text()));
    }
    origin.add_steal(file.steal);

    // Released versions do not record whether a validation was asked for.
    let (verdict, has_failed) = match (&file.validation, file.plan.validate) {
        (Some(Validation { verdict, valid }), _) => {
            (for_readers(verdict, file.plan.warmup_seconds > Some(0.0)), *valid == Some(false))
        }
        (None, Some(was_asked)) => (without_validation(was_asked).to_owned(), was_asked),
        (None, None) => ("not validated".to_owned(), false),
    };
    if has_failed {
        origin.warnings.push(verdict.clone());
        origin.failed_validation = Some(verdict);
    } else {
        origin.facts.push(("Counts", verdict));
    }
}

fn totals((operation, read): (String, Operation)) -> Result<Totals> {
    let micros = |name: &str| {
        let missing = || format!("operations.{}.latency_micros: missing field `{name}`", operation.escape_debug());
        read.latency_micros.get(name).copied().with_context(missing)
    };
    let percentiles = PERCENTILES.iter().map(|(name, _)| micros(name)).collect::<Result<Vec<_>>>()?;
    let mut curve: Vec<_> = read.latency_curve.iter().map(|point| (point.quantile, point.micros)).collect();
    curve.extend(PERCENTILES.iter().zip(&percentiles).map(|((_, percent), &micros)| (percent / 100.0, micros)));
    curve.sort_by(|a, b| a.0.total_cmp(&b.0));
    Ok(Totals {
        latency: Distribution { requests: read.requests, curve, percentiles: Some(percentiles), max: micros("max")? },
        operation,
        requests_per_second: read.requests_per_second,
        keys_per_second: read.keys_per_second,
        over_limit: read.over_limit,
        refused: read.refused.values().fold(0.0, |sum, count| sum + count),
        unknown: read.unknown,
    })
}

/// Parses what [`crate::results::hgrm`] writes.
pub(super) fn hgrm(text: &str) -> Result<Distribution> {
    let (mut curve, mut requests) = (Vec::<(f64, f64)>::new(), 0.0);
    let lines = text.lines().zip(1..).filter(|(line, _)| !line.trim().is_empty() && !line.starts_with('#'));
    for (line, number) in lines.skip(1) {
        let mut columns = line.split_whitespace().map(|column| column.parse().ok().filter(|&at| is_measurement(at)));
        let mut next =
            || columns.next().flatten().with_context(|| format!("line {number} does not begin with three numbers"));
        let (micros, quantile, count) = (next()?, next()?, next()?);
        let earlier = curve.last().map_or(0.0, |&(quantile, _)| quantile);
        ensure!((earlier..=1.0).contains(&quantile), "the percentile in line {number} is out of order, or above 1");
        curve.push((quantile, micros));
        requests = count;
    }
    ensure!(text.contains("\n#[Max"), "it is cut off: its last lines, which begin with #, are missing");
    let max = curve.last().map_or(0.0, |&(_, micros)| micros);
    Ok(Distribution { requests, curve, percentiles: None, max })
}
