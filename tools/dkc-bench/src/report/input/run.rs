//! The results of `dkc-bench run`: its JSON, and its `.hgrm` files.

use super::Origin;
use super::field::{Field, is_measurement};
use crate::results::report::{PERCENTILES, for_readers, without_validation};
use crate::topology::Topology;
use anyhow::{Context, Result, ensure};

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
pub(crate) struct Interval {
    pub(crate) start: f64,
    pub(crate) seconds: f64,
    pub(crate) requests: f64,
    /// Keys that a bound or a token bucket has refused.
    pub(crate) over_limit: f64,
    pub(crate) refused: f64,
    pub(crate) unknown: f64,
    /// Latencies in microseconds, if there was a reply.
    pub(crate) p50: Option<f64>,
    pub(crate) p99: Option<f64>,
    pub(crate) max: Option<f64>,
}

/// A time in which a node had broken connections.
pub(crate) struct Outage {
    /// `None` if the address belongs to no store.
    pub(crate) node: Option<f64>,
    pub(crate) address: String,
    pub(crate) reason: String,
    pub(crate) start: f64,
    /// `None` if it lasted until the end of the run.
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

pub(super) fn read(root: &Field<'_>, origin: &mut Origin) -> Result<Run> {
    let failures = root.get("failures").each(|failure| failure.text())?;
    if let Some(first) = failures.first() {
        origin.warnings.push(format!("broken connections: {}; one of them: {first}", failures.len()));
    }
    read_facts(root, origin)?;
    if let Some(warnings) = root.get("warnings").present() {
        origin.warnings.extend(warnings.each(|warning| warning.text().map(str::to_owned))?);
    }
    if root.get("generator").get("lateness").get("kept_up").flag() == Some(false) {
        origin.warnings.push("the load generator did not keep up with its schedule".to_owned());
    }
    Ok(Run {
        operations: root.get("operations").each_named(|name, field| totals(name, &field))?,
        timeline: root.get("timeline").present().map(|list| list.each(|field| interval(&field))).transpose()?,
        outages: root.get("outages").present().map_or(Ok(Vec::new()), |list| list.each(|field| outage(&field)))?,
        is_open_loop: root.get("plan").get("rate").present().is_some(),
    })
}

/// Adds what the run has recorded about the cluster, the machine and the validation.
fn read_facts(root: &Field<'_>, origin: &mut Origin) -> Result<()> {
    if let Some(cluster) = root.get("cluster").present() {
        let count = |name| cluster.get(name).number().map(|count| count as usize);
        let topology = Topology {
            nodes: count("nodes")?,
            stores: count("stores")?,
            shards: count("shards")?,
            replication_factor: cluster.get("replication_factor").optional_number()?.map(|factor| factor as usize),
            is_tls: cluster.get("tls").flag() == Some(true),
            connected_nodes: count("connected_nodes")?,
            connected_stores: count("connected_stores")?,
            ..Topology::default()
        };
        origin.facts.push(("Cluster", topology.text()));
    }
    origin.read_steal(root)?;

    // Released versions do not record whether a validation was asked for.
    let plan = root.get("plan");
    let (verdict, has_failed) = match (root.get("validation").present(), plan.get("validate").flag()) {
        (Some(validation), _) => {
            let has_warm_up = plan.get("warmup_seconds").optional_number()?.is_some_and(|seconds| seconds > 0.0);
            (for_readers(validation.get("verdict").text()?, has_warm_up), validation.get("valid").flag() == Some(false))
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
    Ok(())
}

fn outage(field: &Field<'_>) -> Result<Outage> {
    Ok(Outage {
        node: field.get("node").optional_number()?,
        address: field.get("address").text()?.to_owned(),
        reason: field.get("reason").text()?.to_owned(),
        start: field.get("start_seconds").number()?,
        end: field.get("end_seconds").optional_number()?,
    })
}

fn totals(operation: &str, field: &Field<'_>) -> Result<Totals> {
    let micros = field.get("latency_micros");
    let percentiles = PERCENTILES.iter().map(|(name, _)| micros.get(name).number()).collect::<Result<Vec<_>>>()?;
    let point = |point: Field<'_>| Ok((point.get("quantile").number()?, point.get("micros").number()?));
    let mut curve = field.get("latency_curve").present().map_or(Ok(Vec::new()), |list| list.each(point))?;
    curve.extend(PERCENTILES.iter().zip(&percentiles).map(|((_, percent), &micros)| (percent / 100.0, micros)));
    curve.sort_by(|a, b| a.0.total_cmp(&b.0));
    let (requests, max) = (field.get("requests").number()?, micros.get("max").number()?);
    Ok(Totals {
        operation: operation.to_owned(),
        requests_per_second: field.get("requests_per_second").number()?,
        keys_per_second: field.get("keys_per_second").number()?,
        over_limit: over_limit(field)?,
        refused: field.get("refused").each_named(|_, count| count.number())?.iter().fold(0.0, |sum, count| sum + count),
        unknown: field.get("unknown").number()?,
        latency: Distribution { requests, curve, percentiles: Some(percentiles), max },
    })
}

/// Older versions do not record it: they met no bounds and no buckets.
fn over_limit(field: &Field<'_>) -> Result<f64> {
    Ok(field.get("over_limit").optional_number()?.unwrap_or(0.0))
}

fn interval(field: &Field<'_>) -> Result<Interval> {
    Ok(Interval {
        start: field.get("start_seconds").number()?,
        seconds: field.get("seconds").number()?.max(1e-9),
        requests: field.get("requests").number()?,
        over_limit: over_limit(field)?,
        refused: field.get("refused").number()?,
        unknown: field.get("unknown").number()?,
        p50: field.get("p50_micros").optional_number()?,
        p99: field.get("p99_micros").optional_number()?,
        max: field.get("max_micros").optional_number()?,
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
