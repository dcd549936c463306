//! Prints the results: tables, or one line of JSON.

use crate::load::generator::Lateness;
use crate::load::mix::Operation;
use crate::load::outages::Outage;
use crate::load::tally::Tally;
use crate::plan::{LoopKind, Plan, Until};
use crate::results::environment::Environment;
use crate::results::steal::Steal;
use crate::run::{Cost, Measured};
use crate::topology::Topology;
use crate::validate::Validation;
use dkc::types::consistency::ReadConsistency;
use dkc::types::units::show_micros;
use hdrhistogram::Histogram;
use indicatif::HumanCount;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::Duration;

/// The percentiles that are reported, with their names.
pub(crate) const PERCENTILES: [(&str, f64); 5] =
    [("p50", 50.0), ("p90", 90.0), ("p99", 99.0), ("p99.9", 99.9), ("p99.99", 99.99)];
/// Points of a latency curve for each halving of the distance to 100 %.
const CURVE_POINTS_PER_HALVING: u32 = 3;
/// A generator keeps up if it sends 90 % of the requests at most this late, not counting the time without a free slot.
const KEPT_UP_PERCENT: f64 = 90.0;
const KEPT_UP_MAX: Duration = Duration::from_millis(1);
/// The generator is the limit of a closed loop if one of its threads uses this much of a core. In a shorter run, filling
/// the connections at the start would decide that.
const SATURATED_PERCENT: f64 = 90.0;
const SATURATED_RUN_MIN: Duration = Duration::from_secs(1);
/// From this steal time on, the host's pauses catch enough requests to decide the p99.
const STEAL_PERCENT_WARNED: f64 = 1.0;
/// Addresses that the text names. The JSON has all.
const ADDRESSES_SHOWN_MAX: usize = 4;

/// Everything that is reported of a run.
pub(crate) struct Report<'a> {
    pub(crate) plan: &'a Plan,
    pub(crate) addresses: &'a [String],
    pub(crate) topology: Topology,
    pub(crate) measured: &'a Measured,
    pub(crate) validation: Option<&'a Validation>,
    pub(crate) environment: &'a Environment,
}

impl Report<'_> {
    /// Rows of the tables: each operation, and the total if there are several.
    fn rows(&self) -> Vec<(&'static str, Tally)> {
        let tallies = &self.measured.tallies;
        let each = |operation: Operation| (operation.name(), tallies.of(operation).clone());
        let mut rows: Vec<_> = self.plan.mix.operations().map(each).collect();
        if rows.len() > 1 {
            rows.push(("total", tallies.total()));
        }
        rows
    }

    /// Prints tables.
    ///
    /// # Errors
    /// Those of the writer.
    pub(crate) fn text(&self, out: &mut impl Write) -> io::Result<()> {
        let Report { plan, addresses, measured, .. } = self;
        writeln!(out, "{}", describe(plan))?;
        let (shown, others) = addresses.split_at(addresses.len().min(ADDRESSES_SHOWN_MAX));
        let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
        writeln!(out, "at {}{more}, prefix {}, seed {}", shown.join(", "), plan.prefix, plan.seed)?;
        writeln!(out, "cluster: {}", self.topology.text())?;
        self.environment.text(out)?;
        let rows = self.rows();
        self.text_of_rates(out, &rows)?;
        self.text_of_latencies(out, &rows)?;
        writeln!(out)?;
        writeln!(out, "{}", describe_cost(measured.cost))?;
        if let Some(Lateness { own, all }) = &measured.lateness {
            let verdict = if kept_up(own) { "" } else { "; THE GENERATOR DID NOT KEEP UP" };
            writeln!(out, "delay of requests caused by the generator: {}{verdict}", lateness(own))?;
            writeln!(
                out,
                "including the wait for a free slot on a connection (part of the latencies): {}",
                lateness(all)
            )?;
        }
        match measured.steal {
            Some(steal) => writeln!(out, "steal time of this machine: {}", describe_steal(steal))?,
            None => writeln!(out, "steal time of this machine: unknown")?,
        }
        measured.outages.iter().try_for_each(|outage| writeln!(out, "{}", describe_outage(outage)))?;
        self.warnings().iter().try_for_each(|warning| writeln!(out, "warning: {warning}"))?;

        writeln!(out)?;
        match self.validation {
            Some(validation) => {
                writeln!(out, "{}", for_readers(&validation.verdict(), !plan.warmup.is_zero()))?;
                validation.shown.iter().try_for_each(|line| writeln!(out, "  {line}"))?;
            }
            None => writeln!(out, "{}", without_validation(plan.validate))?,
        }
        out.flush()
    }

    /// The reasons why the figures may not show what the cluster can do.
    fn warnings(&self) -> Vec<String> {
        let Measured { cost, steal, lateness, .. } = self.measured;
        let mut warnings = self.topology.warnings();
        if lateness.is_none() && is_saturated(*cost) {
            warnings.push(format!(
                "the generator was the limit: one of its threads used {:.0} % of a core, so the cluster may be faster; \
                 use more --threads, with as many --connections or more",
                cost.busiest_thread_percent
            ));
        }
        if let Some(Steal { percent, .. }) = steal.filter(|steal| steal.percent >= STEAL_PERCENT_WARNED) {
            warnings.push(format!(
                "the host paused this machine's CPUs for {percent:.1} % of the time (steal time); the slowest requests \
                 may show these pauses, and not the cluster"
            ));
        }
        warnings
    }

    fn text_of_rates(&self, out: &mut impl Write, rows: &[(&str, Tally)]) -> io::Result<()> {
        let seconds = self.measured.elapsed.as_secs_f64();
        writeln!(
            out,
            "\n{:<10} {:>13} {:>13} {:>14} {:>14} {:>10} {:>10}",
            format!("{seconds:.3} s"),
            "requests",
            "per second",
            "keys",
            "per second",
            "refused",
            "unknown"
        )?;
        for (name, tally) in rows {
            // `HumanCount` ignores the width of a column.
            let text = |count| HumanCount(count).to_string();
            writeln!(
                out,
                "{name:<10} {:>13} {:>13} {:>14} {:>14} {:>10} {:>10}",
                text(tally.requests),
                text(rate(tally.requests, seconds)),
                text(tally.keys),
                text(rate(tally.keys, seconds)),
                text(tally.refused.values().sum()),
                text(tally.unknown),
            )?;
        }
        for (name, tally) in rows.iter().filter(|(name, _)| *name != "total") {
            if tally.over_limit > 0 {
                let (count, per_second) = (HumanCount(tally.over_limit), HumanCount(rate(tally.over_limit, seconds)));
                let limit = if *name == Operation::Throttle.name() { "bucket" } else { "bound" };
                writeln!(
                    out,
                    "{name}: {count} more keys ({per_second} per second) were over the limit of their {limit}; that is \
                     not a failure"
                )?;
            }
            for (code, count) in tally.refused_by_name() {
                writeln!(out, "{name}: {} refused with {code}", HumanCount(count))?;
            }
            if *name == Operation::Get.name() {
                writeln!(out, "{name}: {} of the keys exist", HumanCount(tally.found))?;
            }
        }
        Ok(())
    }

    fn text_of_latencies(&self, out: &mut impl Write, rows: &[(&str, Tally)]) -> io::Result<()> {
        write!(out, "\n{:<12}", "latency, µs")?;
        latencies(&rows[0].1.latency).iter().try_for_each(|(name, _)| write!(out, " {name:>11}"))?;
        writeln!(out)?;
        for (name, tally) in rows {
            write!(out, "{name:<12}")?;
            latencies(&tally.latency).iter().try_for_each(|(_, micros)| write!(out, " {micros:>11.1}"))?;
            writeln!(out)?;
        }
        Ok(())
    }

    /// The same as JSON.
    pub(crate) fn json(&self) -> Value {
        let measured = self.measured;
        let seconds = measured.elapsed.as_secs_f64();
        let of_tally = |tally: &Tally| Totals::new(tally, seconds);
        let operations: BTreeMap<_, _> = (self.plan.mix.operations())
            .map(|operation| (operation.name(), of_tally(measured.tallies.of(operation))))
            .collect();
        json!({
            "environment": self.environment,
            "plan": plan_json(self.plan, self.addresses),
            "cluster": self.topology,
            "steal": measured.steal,
            "elapsed_seconds": seconds,
            "operations": operations,
            "total": of_tally(&measured.tallies.total()),
            "timeline": measured.tallies.timeline.saved(measured.elapsed),
            "generator": {
                "busy_seconds": measured.cost.cpu_time.as_secs_f64(),
                "elapsed_seconds": measured.cost.elapsed.as_secs_f64(),
                "requests_sent": measured.cost.requests,
                "busiest_thread_percent": measured.cost.busiest_thread_percent,
                "was_limit": was_generator_the_limit(measured),
                "lateness": measured.lateness.as_ref().map(|lateness| json!({
                    "own_micros": latencies_by_name(&lateness.own),
                    "all_micros": latencies_by_name(&lateness.all),
                    "kept_up": kept_up(&lateness.own),
                })),
            },
            "failures": measured.failures().collect::<Vec<_>>(),
            "outages": measured.outages,
            "warnings": self.warnings(),
            "validation": self.validation.map(|validation| json!({
                "valid": validation.is_ok(),
                "acknowledged": validation.acknowledged,
                "unknown": validation.unknown,
                "resent": validation.resent,
                "wrong": validation.wrong,
                "wrong_shown": validation.shown,
                "verdict": validation.verdict(),
            })),
        })
    }
}

/// The totals of an operation in a result file.
#[derive(Deserialize, Serialize)]
pub(crate) struct Totals<N = u64> {
    pub(crate) requests: N,
    pub(crate) requests_per_second: f64,
    pub(crate) keys_per_second: f64,
    /// Keys that a bound or a token bucket has refused. Older versions met neither, and do not record it.
    #[serde(default)]
    pub(crate) over_limit: N,
    /// By the name of the error.
    pub(crate) refused: BTreeMap<String, N>,
    pub(crate) unknown: N,
    /// By the names of [`latencies`].
    pub(crate) latency_micros: BTreeMap<String, f64>,
    /// Older versions do not record it.
    #[serde(default)]
    pub(crate) latency_curve: Vec<CurvePoint>,
    #[serde(flatten, skip_deserializing)]
    unread: Value,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct CurvePoint {
    pub(crate) quantile: f64,
    pub(crate) micros: f64,
}

impl Totals {
    fn new(tally: &Tally, seconds: f64) -> Totals {
        let per_second = |count| count as f64 / seconds.max(1e-9);
        Totals {
            requests: tally.requests,
            requests_per_second: per_second(tally.requests),
            keys_per_second: per_second(tally.keys),
            over_limit: tally.over_limit,
            refused: tally.refused_by_name().collect(),
            unknown: tally.unknown,
            latency_micros: latencies_by_name(&tally.latency),
            latency_curve: curve(&tally.latency),
            unread: json!({
                "keys": tally.keys,
                "keys_found": tally.found,
                "over_limit_per_second": per_second(tally.over_limit),
            }),
        }
    }
}

/// The plan with all defaults.
fn plan_json(plan: &Plan, addresses: &[String]) -> Value {
    let (seconds, requests) = match plan.until {
        Until::Elapsed(duration) => (Some(duration.as_secs_f64()), None),
        Until::Requests(requests) => (None, Some(requests)),
        Until::Exhausted => (None, None),
    };
    let (rate, arrivals) = match plan.loop_kind {
        LoopKind::Closed => (None, None),
        LoopKind::Open { rate, arrivals } => (Some(rate), Some(arrivals.name())),
    };
    let [tokens, period_millis, burst, _] = plan.throttle.numbers();
    let bucket = json!({ "tokens": tokens, "period_millis": period_millis, "burst": burst });
    json!({
        "addresses": addresses,
        "namespace": Some(&plan.namespace.name).filter(|name| !name.is_empty()),
        "id_ttl_seconds": plan.mix.has(Operation::Event).then_some(plan.event_ids.ttl_seconds),
        "bucket": plan.mix.has(Operation::Throttle).then_some(bucket),
        "connections": plan.connections,
        "threads": plan.threads,
        "depth": plan.depth,
        "batch": plan.batch,
        "keys": plan.keys,
        "key_bytes": plan.key_bytes,
        "prefix": plan.prefix,
        "distribution": plan.distribution.to_string(),
        "mix": plan.mix.to_string(),
        "route": plan.route,
        "by_shard": plan.by_shard,
        "values": plan.want_values,
        "sessions": plan.sessions,
        "local": plan.read_consistency == ReadConsistency::Local,
        "top_keys": plan.top_keys,
        "rate": rate,
        "arrivals": arrivals,
        "seconds": seconds,
        "requests": requests,
        "warmup_seconds": plan.warmup.as_secs_f64(),
        "seed": plan.seed,
        "validate": plan.validate,
    })
}

fn describe(plan: &Plan) -> String {
    let loop_ = match plan.loop_kind {
        LoopKind::Closed => format!("depth {}", plan.depth),
        LoopKind::Open { rate, arrivals } => format!("{} requests per second, {}", HumanCount(rate), arrivals.name()),
    };
    let mut text = plan.mix.to_string();
    if !plan.namespace.name.is_empty() {
        text += &format!(" in {:?}", plan.namespace.name);
    }
    text += &format!(": connections {}, {loop_}", plan.connections);
    if plan.mix.writes() || plan.mix.has(Operation::Get) {
        let (batch, keys) = (HumanCount(plan.batch as u64), HumanCount(plan.keys));
        text += &format!(", batch {batch}, {keys} keys of {} bytes, {}", plan.key_bytes, plan.distribution);
        text += if plan.by_shard { ", batches by shard" } else { "" };
    }
    if plan.mix.writes() && plan.route {
        text += ", each sent to its owner";
    }
    if plan.mix.has(Operation::Increment) {
        text += if plan.want_values { ", replies with new counts" } else { ", acknowledged only" };
    }
    if plan.mix.has(Operation::Event) {
        text += &format!(", ids kept for {}", show_micros(u64::from(plan.event_ids.ttl_seconds) * 1_000_000));
    }
    if plan.mix.has(Operation::Throttle) {
        let [tokens, period_millis, burst, _] = plan.throttle.numbers();
        let period = show_micros(period_millis.cast_unsigned() * 1_000);
        text += &format!(", buckets of {burst} tokens that gain {tokens} in {period}");
    }
    if plan.mix.writes() {
        text += if plan.sessions { ", exactly once" } else { ", without sessions" };
    }
    if plan.mix.has(Operation::Top) {
        text += &format!(", top {}", plan.top_keys);
    }
    if plan.read_consistency == ReadConsistency::Local {
        text += ", read from the nearest replica";
    }
    text
}

fn describe_cost(cost: Cost) -> String {
    let share = 100.0 * cost.cpu_time.as_secs_f64() / cost.elapsed.as_secs_f64().max(1e-9);
    let each = cost.cpu_time.as_secs_f64() * 1e6 / cost.requests.max(1) as f64;
    format!("generator: {share:.0} % of a CPU core, {each:.2} µs per request sent, including system calls")
}

pub(crate) fn describe_steal(Steal { seconds, percent }: Steal) -> String {
    format!("{percent:.1} % of the CPU time ({seconds:.2} s)")
}

fn describe_outage(outage: &Outage) -> String {
    let end = match (outage.end_seconds, &outage.dial_error) {
        (Some(seconds), _) => format!("back at {seconds:.1} s"),
        (None, Some(error)) => format!("NOT BACK at the end: {error}"),
        (None, None) => "NOT BACK at the end".to_owned(),
    };
    format!("{}: lost at {:.1} s ({}), {end}", outage.place(), outage.start_seconds, outage.reason)
}

/// The verdict of a validation, for people: it says why there are more increments than were measured. Scripts get the
/// plain verdict.
pub(crate) fn for_readers(verdict: &str, has_warm_up: bool) -> String {
    verdict.replacen(" increments", if has_warm_up { " increments including the warm-up" } else { " increments" }, 1)
}

/// What a report says in place of a verdict.
pub(crate) fn without_validation(was_asked: bool) -> &'static str {
    if was_asked {
        "NOT VALIDATED: the validation could not be finished"
    } else {
        "not validated: the run had no --validate"
    }
}

fn is_saturated(cost: Cost) -> bool {
    cost.busiest_thread_percent >= SATURATED_PERCENT && cost.elapsed >= SATURATED_RUN_MIN
}

/// Whether the generator has limited the rate of a closed loop, or has missed the schedule of an open one.
pub(crate) fn was_generator_the_limit(measured: &Measured) -> bool {
    measured.lateness.as_ref().map_or(is_saturated(measured.cost), |lateness| !kept_up(&lateness.own))
}

/// Mean, percentiles and maximum, in microseconds, with their names.
pub(crate) fn latencies(nanos: &Histogram<u64>) -> Vec<(&'static str, f64)> {
    let percentiles = PERCENTILES.map(|(name, percent)| (name, micros(nanos.value_at_percentile(percent))));
    [("mean", nanos.mean() / 1e3)].into_iter().chain(percentiles).chain([("max", micros(nanos.max()))]).collect()
}

fn latencies_by_name(nanos: &Histogram<u64>) -> BTreeMap<String, f64> {
    latencies(nanos).into_iter().map(|(name, micros)| (name.to_owned(), micros)).collect()
}

/// The latencies at many percentiles, which lie closer together towards the tail.
fn curve(nanos: &Histogram<u64>) -> Vec<CurvePoint> {
    let steps = nanos.iter_quantiles(CURVE_POINTS_PER_HALVING);
    steps.map(|at| CurvePoint { quantile: at.quantile_iterated_to(), micros: micros(at.value_iterated_to()) }).collect()
}

/// A summary of how late requests were sent.
fn lateness(nanos: &Histogram<u64>) -> String {
    let at = |percent| micros(nanos.value_at_percentile(percent));
    format!("p50 {:.1} µs, p99 {:.1} µs, at worst {:.1} µs", at(50.0), at(99.0), micros(nanos.max()))
}

fn kept_up(own: &Histogram<u64>) -> bool {
    u128::from(own.value_at_percentile(KEPT_UP_PERCENT)) <= KEPT_UP_MAX.as_nanos()
}

pub(crate) fn micros(nanos: u64) -> f64 {
    nanos as f64 / 1e3
}

/// Rounded rate per second.
fn rate(count: u64, seconds: f64) -> u64 {
    (count as f64 / seconds.max(1e-9)).round() as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::tally::{histogram, record};

    #[test]
    fn plans_are_described() {
        let described = |arguments: &[&str]| describe(&Plan::parse(arguments).expect("valid"));
        assert_eq!(
            described(&["--distribution", "zipf:0.99", "--values"]),
            "increment: connections 4, depth 8, batch 1,024, 1,000,000 keys of 16 bytes, \
             zipf:0.99, replies with new counts, exactly once"
        );
        assert_eq!(
            described(&["--mix", "event=2,throttle=1", "-n", "a\n", "--keys", "9"]),
            "event=2,throttle=1 in \"a\\n\": connections 4, depth 8, batch 1,024, 9 keys of 16 bytes, uniform, ids \
             kept for 1m, buckets of 10 tokens that gain 10 in 1s, exactly once"
        );
        assert_eq!(described(&["--op", "top", "--k", "5"]), "top: connections 4, depth 8, top 5");
        assert_eq!(
            described(&["--mix", "get=9,top=1", "--rate", "2000", "--batch", "1", "--arrivals", "poisson"]),
            "get=9,top=1: connections 4, 2,000 requests per second, poisson, batch 1, 1,000,000 keys of 16 bytes, \
             uniform, top 10"
        );
    }

    #[test]
    fn a_generator_keeps_up_unless_a_tenth_is_late() {
        let mut own = histogram();
        (0..90).for_each(|_| record(&mut own, Duration::from_micros(30)));
        (0..10).for_each(|_| record(&mut own, Duration::from_millis(30)));
        assert!(kept_up(&own));
        (0..5).for_each(|_| record(&mut own, Duration::from_millis(30)));
        assert!(!kept_up(&own));
    }
}
