//! The results of `dkc-bench run`: its JSON, and its `.hgrm` files.

use super::{Origin, is_in_range};
use crate::load::outages::Outage;
use crate::load::timeline::SavedInterval;
use crate::results::report::{PERCENTILES, Totals, for_readers, without_validation};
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

#[derive(Deserialize)]
pub(crate) struct Run {
    pub(crate) operations: BTreeMap<String, Totals<f64>>,
    /// Those of the operations, with their names.
    #[serde(skip)]
    pub(crate) latencies: Vec<(String, Distribution)>,
    /// Released versions do not record it.
    pub(crate) timeline: Option<Vec<SavedInterval<f64>>>,
    #[serde(default)]
    pub(crate) outages: Vec<Outage<f64>>,
    pub(crate) plan: Plan,
    cluster: Option<Topology<f64>>,
    steal: Option<Steal>,
    generator: Generator,
    failures: Vec<String>,
    #[serde(default)]
    warnings: Vec<String>,
    validation: Option<Validation>,
}

#[derive(Deserialize)]
pub(crate) struct Plan {
    /// Only if requests followed a schedule.
    pub(crate) rate: Option<f64>,
    warmup_seconds: f64,
    /// Released versions do not record whether a validation was asked for.
    validate: Option<bool>,
}

#[derive(Deserialize)]
struct Generator {
    lateness: Option<Lateness>,
}

#[derive(Deserialize)]
struct Lateness {
    kept_up: bool,
}

#[derive(Deserialize)]
struct Validation {
    valid: bool,
    verdict: String,
}

pub(super) fn read(text: &str, origin: &mut Origin) -> Result<Run> {
    let mut run: Run = serde_json::from_str(text)?;
    for (name, totals) in &run.operations {
        run.latencies.push((name.clone(), distribution(totals).with_context(|| format!("in the operation {name:?}"))?));
    }
    // Rates are divided by this length.
    run.timeline.iter_mut().flatten().for_each(|interval| interval.seconds = interval.seconds.max(1e-9));
    add_facts(&run, origin);
    Ok(run)
}

/// Adds what the run has recorded about the cluster, the machine, the validation and the generator.
fn add_facts(run: &Run, origin: &mut Origin) {
    if let Some(first) = run.failures.first() {
        origin.warnings.push(format!("broken connections: {}; one of them: {first}", run.failures.len()));
    }
    origin.facts.extend(run.cluster.map(|topology| ("Cluster", topology.text())));
    origin.add_steal(run.steal);

    let (verdict, has_failed) = match (&run.validation, run.plan.validate) {
        (Some(Validation { valid, verdict }), _) => (for_readers(verdict, run.plan.warmup_seconds > 0.0), !valid),
        (None, Some(was_asked)) => (without_validation(was_asked).to_owned(), was_asked),
        (None, None) => ("not validated".to_owned(), false),
    };
    if has_failed {
        origin.warnings.push(verdict.clone());
        origin.failed_validation = Some(verdict);
    } else {
        origin.facts.push(("Counts", verdict));
    }
    origin.warnings.extend_from_slice(&run.warnings);
    if let Some(Lateness { kept_up: false }) = run.generator.lateness {
        origin.warnings.push("the load generator did not keep up with its schedule".to_owned());
    }
}

fn distribution(totals: &Totals<f64>) -> Result<Distribution> {
    let micros = |name: &str| {
        totals.latency_micros.get(name).copied().with_context(|| format!("latency_micros.{name} is missing"))
    };
    let percentiles = PERCENTILES.iter().map(|(name, _)| micros(name)).collect::<Result<Vec<_>>>()?;
    let mut curve: Vec<_> = totals.latency_curve.iter().map(|point| (point.quantile, point.micros)).collect();
    curve.extend(PERCENTILES.iter().zip(&percentiles).map(|((_, percent), &micros)| (percent / 100.0, micros)));
    curve.sort_by(|a, b| a.0.total_cmp(&b.0));
    Ok(Distribution { requests: totals.requests, curve, percentiles: Some(percentiles), max: micros("max")? })
}

/// Parses what [`crate::results::hgrm`] writes.
pub(super) fn hgrm(text: &str) -> Result<Distribution> {
    let (mut curve, mut requests) = (Vec::<(f64, f64)>::new(), 0.0);
    let lines = text.lines().zip(1..).filter(|(line, _)| !line.trim().is_empty() && !line.starts_with('#'));
    for (line, number) in lines.skip(1) {
        let mut columns = line.split_whitespace().map(|column| column.parse().ok().filter(|&at| is_in_range(at)));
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
