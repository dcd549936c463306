//! Summarizes the slices: medians, and ratios within rounds.

use super::redis::RedisSettings;
use super::replicas::REPLICAS;
use super::{Contestant, Load};
use crate::results::environment::Environment;
use crate::results::ratio::{Ratio, median};
use crate::results::report::{describe_steal, micros};
use crate::results::steal::Steal;
use crate::steady_state::LogState;
use hdrhistogram::Histogram;
use indicatif::HumanCount;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::io::{self, Write};
use std::time::Duration;

/// The result of one slice.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
pub(crate) struct Sample {
    /// Increments, top requests, writes or round trips per second.
    pub(crate) per_second: f64,
    /// Latencies of a request, in microseconds.
    #[serde(rename = "p50_micros")]
    p50: f64,
    #[serde(rename = "p99_micros")]
    pub(crate) p99: f64,
    #[serde(rename = "p99.9_micros")]
    p999: f64,
    /// Processor time that the server used for a request, in microseconds, if that is known.
    #[serde(rename = "processor_micros")]
    processor: Option<f64>,
}

impl Sample {
    pub(crate) fn new(per_second: f64, nanos: &Histogram<u64>) -> Sample {
        let at = |percent| micros(nanos.value_at_percentile(percent));
        Sample { per_second, p50: at(50.0), p99: at(99.0), p999: at(99.9), processor: None }
    }

    /// With the processor time that the server used for a request, in microseconds.
    pub(crate) fn with_processor(self, processor: Option<f64>) -> Sample {
        Sample { processor, ..self }
    }

    /// For operations that run one at a time: the rate follows from the latencies.
    pub(crate) fn of_times(nanos: &Histogram<u64>) -> Sample {
        Sample::new(1e9 / nanos.mean().max(1.0), nanos)
    }
}

/// A load, and the results of its contestants by round.
struct Table {
    load: Load,
    /// Connections, requests in flight on each, increments per request.
    shape: (usize, usize, usize),
    rows: Vec<(Contestant, Vec<Sample>)>,
}

impl Table {
    fn samples(&self, who: Contestant) -> Option<&[Sample]> {
        self.rows.iter().find(|(each, _)| *each == who).map(|(_, samples)| samples.as_slice())
    }

    /// The median of one figure of a contestant.
    fn median(&self, who: Contestant, figure: fn(&Sample) -> f64) -> f64 {
        median(self.samples(who).unwrap_or_default().iter().map(figure).collect())
    }

    /// The medians of all its figures.
    fn medians(&self, who: Contestant) -> Sample {
        let of = |figure| self.median(who, figure);
        let (p50, p99, p999) = (of(|sample| sample.p50), of(|sample| sample.p99), of(|sample| sample.p999));
        Sample { per_second: of(|sample| sample.per_second), p50, p99, p999, processor: self.processor(who) }
    }

    /// The median of the processor time of a request, if it is known.
    fn processor(&self, who: Contestant) -> Option<f64> {
        let known: Option<Vec<f64>> = self.samples(who)?.iter().map(|sample| sample.processor).collect();
        known.map(median)
    }

    /// The figure of `above`, divided by the sum of those of `below`, round by round. `None` if one of them does not
    /// take part.
    fn ratio(&self, name: &str, above: Contestant, below: &[Contestant], of: fn(&Sample) -> f64) -> Option<Ratio> {
        let above = self.samples(above)?;
        let below: Vec<&[Sample]> = below.iter().map(|&who| self.samples(who)).collect::<Option<_>>()?;
        let in_round = |round: usize| of(&above[round]) / below.iter().map(|samples| of(&samples[round])).sum::<f64>();
        Some(Ratio::new(name.to_owned(), (0..above.len()).map(in_round).collect()))
    }

    /// All ratios of the contestants that take part. Of Redis and Valkey, only `fair_peers` are compared.
    fn ratios(&self, fair_peers: &[Contestant]) -> Vec<Ratio> {
        use Contestant::{BareLoop, CopiedWrite, Dkc, DkcLibrary, DkcRouted, DkcValues, DurableWrite, Echo, Other};
        let processor = |name: &str, below| {
            self.processor(Dkc).and(self.processor(below))?;
            self.ratio(name, Dkc, &[below], |s| s.processor.unwrap_or(f64::NAN))
        };
        let baselines = [
            self.ratio("p50, dkc / (write + echo)", Dkc, &[DurableWrite, Echo], |s| s.p50),
            self.ratio("p50, library / (write + echo)", DkcLibrary, &[DurableWrite, Echo], |s| s.p50),
            self.ratio("p50, dkc / copied write", Dkc, &[CopiedWrite], |s| s.p50),
            self.ratio("p50, library / copied write", DkcLibrary, &[CopiedWrite], |s| s.p50),
            self.ratio("rate, dkc / bare loop", Dkc, &[BareLoop], |s| s.per_second),
        ];
        let peers = fair_peers.iter().flat_map(|&peer| {
            let name = peer.name();
            [
                self.ratio(&format!("rate, dkc / {name}"), Dkc, &[peer], |s| s.per_second),
                self.ratio(&format!("rate, dkc routed / {name}"), DkcRouted, &[peer], |s| s.per_second),
                self.ratio(&format!("rate, dkc with values / {name}"), DkcValues, &[peer], |s| s.per_second),
                self.ratio(&format!("p50, dkc / {name}"), Dkc, &[peer], |s| s.p50),
                self.ratio(&format!("p99, dkc / {name}"), Dkc, &[peer], |s| s.p99),
                processor(&format!("processor time, dkc / {name}"), peer),
            ]
        });
        let other = [
            self.ratio("rate, dkc / other", Dkc, &[Other], |s| s.per_second),
            self.ratio("p50, dkc / other", Dkc, &[Other], |s| s.p50),
            self.ratio("p99, dkc / other", Dkc, &[Other], |s| s.p99),
            processor("processor time, dkc / other", Other),
        ];
        baselines.into_iter().chain(peers).chain(other).flatten().collect()
    }
}

/// The results of all loads.
pub(crate) struct Summary {
    tables: Vec<Table>,
}

impl Summary {
    pub(crate) fn new() -> Summary {
        Summary { tables: Vec::new() }
    }

    /// Adds a load and its contestants.
    pub(crate) fn add(&mut self, load: Load, contestants: Vec<Contestant>, shape: (usize, usize, usize)) {
        self.tables.push(Table { load, shape, rows: contestants.into_iter().map(|who| (who, Vec::new())).collect() });
    }

    /// Adds the loads of another summary.
    pub(crate) fn append(&mut self, other: Summary) {
        self.tables.extend(other.tables);
    }

    /// Slices per round.
    pub(crate) fn slices(&self) -> usize {
        self.tables.iter().map(|table| table.rows.len()).sum()
    }

    /// Measures every slice once. The first contestant under a load rotates from round to round.
    ///
    /// # Errors
    /// Those of `measure`.
    pub(crate) fn round(
        &mut self,
        round: usize,
        mut measure: impl FnMut(Load, Contestant) -> anyhow::Result<Sample>,
    ) -> anyhow::Result<()> {
        for table in &mut self.tables {
            let count = table.rows.len();
            for turn in 0..count {
                let (who, samples) = &mut table.rows[(round + turn) % count];
                samples.push(measure(table.load, *who)?);
            }
        }
        Ok(())
    }
}

/// Everything that is reported.
pub(crate) struct Report<'a> {
    pub(crate) summary: &'a Summary,
    pub(crate) environment: &'a Environment,
    /// Versions and settings of Redis and Valkey, if they take part.
    pub(crate) peers: &'a [(Contestant, RedisSettings)],
    /// Whether they have replicas, and their pipelines end with `WAITAOF 1 1`.
    pub(crate) waits_for_replicas: bool,
    /// Whether the durable writes bypassed the page cache.
    pub(crate) is_direct: bool,
    pub(crate) rounds: u32,
    pub(crate) slice: Duration,
    /// Whether dkc has replied to all increments with the new counts.
    pub(crate) has_values: bool,
    pub(crate) steal: Option<Steal>,
    pub(crate) log_state: LogState,
}

impl Report<'_> {
    fn fair_peers(&self) -> Vec<Contestant> {
        self.peers.iter().filter(|(_, settings)| settings.unfair().is_none()).map(|(who, _)| *who).collect()
    }

    /// Prints tables.
    ///
    /// # Errors
    /// Those of the writer.
    pub(crate) fn text(&self, out: &mut impl Write) -> io::Result<()> {
        self.environment.text(out)?;
        self.log_state.text(out)?;
        for (_, RedisSettings { product, version, appendonly, appendfsync }) in self.peers {
            let product = product.to_lowercase();
            write!(out, "{product} {version}: appendonly {appendonly}, appendfsync {appendfsync}")?;
            if self.waits_for_replicas {
                write!(out, ", {REPLICAS} replicas, WAITAOF 1 1")?;
            }
            writeln!(out)?;
        }
        let writes = if self.is_direct {
            "O_DIRECT"
        } else {
            "through the page cache, because the file system does not support O_DIRECT"
        };
        writeln!(out, "durable write: 4 KiB, {writes}, then fdatasync")?;
        let slice = self.slice.as_secs_f64();
        writeln!(out, "medians of {} rounds, slices of {slice:.2} s that take turns", self.rounds)?;
        if self.has_values {
            writeln!(out, "all servers reply with the new counts")?;
        }
        if let Some(steal) = self.steal {
            writeln!(out, "steal time of this machine: {}", describe_steal(steal))?;
        }

        for table in &self.summary.tables {
            let (connections, depth, batch) = table.shape;
            let title = match table.load {
                Load::Top => format!("connections {connections}, top ten by ZREVRANGE"),
                _ => format!("connections {connections}, depth {depth}, batch {}", HumanCount(batch as u64)),
            };
            writeln!(
                out,
                "\n{title:<40} {:>14} {:>10} {:>10} {:>10} {:>10}",
                "per second", "p50 µs", "p99 µs", "p99.9 µs", "CPU µs"
            )?;
            for &(who, _) in &table.rows {
                let Sample { per_second, p50, p99, p999, processor } = table.medians(who);
                let rate = HumanCount(per_second.round() as u64).to_string();
                let processor = processor.map_or_else(String::new, |micros| format!(" {micros:>10.1}"));
                writeln!(out, "  {:<38} {rate:>14} {p50:>10.1} {p99:>10.1} {p999:>10.1}{processor}", who.name())?;
            }
            for Ratio { name, median, min, max } in table.ratios(&self.fair_peers()) {
                writeln!(out, "  {name:<38} {median:>14.2}   ({min:.2} to {max:.2})")?;
            }
        }
        if let Some(warning) = &self.environment.busy {
            writeln!(out, "\n{warning}")?;
        }
        for reason in self.peers.iter().filter_map(|(_, settings)| settings.unfair()) {
            writeln!(out, "\nNOT A FAIR COMPARISON, so without ratios: {reason}")?;
        }
        out.flush()
    }

    /// The same as JSON, with every slice.
    pub(crate) fn json(&self) -> Value {
        json!({
            "environment": self.environment,
            "redis": self.saved_peer(Contestant::Redis),
            "valkey": self.saved_peer(Contestant::Valkey),
            "durable_write_direct": self.is_direct,
            "rounds": self.rounds,
            "slice_seconds": self.slice.as_secs_f64(),
            "values": self.has_values,
            "log_state": self.log_state.name(),
            "steal": self.steal,
            "loads": self.summary.tables.iter().map(|table| self.saved_table(table)).collect::<Vec<_>>(),
        })
    }

    fn saved_peer(&self, peer: Contestant) -> Option<SavedPeer> {
        let (_, settings) = self.peers.iter().find(|(who, _)| *who == peer)?;
        Some(SavedPeer {
            product: Some(settings.product.to_owned()),
            version: settings.version.clone(),
            appendonly: settings.appendonly.clone(),
            appendfsync: settings.appendfsync.clone(),
            waits_for_replicas: Some(self.waits_for_replicas),
            fair: settings.unfair().is_none(),
            unfair_because: settings.unfair(),
        })
    }

    fn saved_table(&self, table: &Table) -> SavedTable {
        let contestant = |(who, slices): &(Contestant, Vec<Sample>)| SavedContestant {
            name: who.name().to_owned(),
            medians: table.medians(*who),
            slices: slices.clone(),
        };
        let (load, (connections, depth, batch)) = (Some(table.load.name().to_owned()), table.shape);
        let contestants = table.rows.iter().map(contestant).collect();
        SavedTable { load, connections, depth, batch, contestants, ratios: table.ratios(&self.fair_peers()) }
    }
}

/// Redis or Valkey in a result file. Older files lack the product and the replicas.
#[derive(Deserialize, Serialize)]
pub(crate) struct SavedPeer {
    pub(crate) product: Option<String>,
    pub(crate) version: String,
    pub(crate) appendonly: String,
    pub(crate) appendfsync: String,
    waits_for_replicas: Option<bool>,
    pub(crate) fair: bool,
    pub(crate) unfair_because: Option<String>,
}

/// A load in a result file. Older files lack its name.
#[derive(Deserialize, Serialize)]
pub(crate) struct SavedTable<N = usize, R = f64> {
    pub(crate) load: Option<String>,
    pub(crate) connections: N,
    depth: N,
    pub(crate) batch: N,
    pub(crate) contestants: Vec<SavedContestant>,
    pub(crate) ratios: Vec<Ratio<R>>,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct SavedContestant {
    pub(crate) name: String,
    #[serde(flatten)]
    pub(crate) medians: Sample,
    pub(crate) slices: Vec<Sample>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use Contestant::{Dkc, DurableWrite, Echo, Redis, Valkey};

    /// Three rounds that become slower and slower, so that only ratios within a round are right.
    fn summary() -> (Summary, Vec<Contestant>) {
        let (mut summary, mut order) = (Summary::new(), Vec::new());
        summary.add(Load::One, vec![Dkc, Redis, DurableWrite, Echo], (1, 1, 1));
        for round in 0..3 {
            let slow = [1.0, 10.0, 100.0][round];
            let measure = |_, who| {
                order.push(who);
                let p50 = slow
                    * [(Dkc, 120.0), (Redis, 60.0), (DurableWrite, 80.0), (Echo, 20.0)]
                        .iter()
                        .find(|(each, _)| *each == who)
                        .expect("one of them")
                        .1;
                Ok(Sample { per_second: 1e6 / p50, p50, p99: 2.0 * p50, p999: 3.0 * p50, processor: Some(p50 / 4.0) })
            };
            summary.round(round, measure).expect("measured");
        }
        (summary, order)
    }

    #[test]
    fn ratios_are_taken_within_rounds_and_the_order_rotates() {
        let (summary, order) = summary();
        assert_eq!(order[..8], [Dkc, Redis, DurableWrite, Echo, Redis, DurableWrite, Echo, Dkc]);
        let ratios = summary.tables[0].ratios(&[Redis]);
        let shown: Vec<(&str, f64, bool)> = ratios
            .iter()
            .map(|r| (r.name.as_str(), (r.median * 100.0).round() / 100.0, r.max - r.min < 1e-9))
            .collect();
        assert_eq!(
            shown,
            [
                ("p50, dkc / (write + echo)", 1.2, true),
                ("rate, dkc / redis", 0.5, true),
                ("p50, dkc / redis", 2.0, true),
                ("p99, dkc / redis", 2.0, true),
                ("processor time, dkc / redis", 2.0, true),
            ]
        );
        assert_eq!((summary.slices(), summary.tables[0].median(Dkc, |sample| sample.p50)), (4, 1_200.0));
    }

    fn settings(product: &'static str, version: &str, appendonly: &str) -> RedisSettings {
        RedisSettings { product, version: version.into(), appendonly: appendonly.into(), appendfsync: "always".into() }
    }

    #[test]
    fn each_peer_has_its_own_version_and_ratios() {
        let mut summary = Summary::new();
        summary.add(Load::Top, vec![Dkc, Redis, Valkey], (50, 1, 1));
        let sample = |per_second| Sample { per_second, p50: 1.0, p99: 1.0, p999: 1.0, processor: None };
        summary.round(0, |_, who| Ok(sample(if who == Valkey { 1.0 } else { 3.0 }))).expect("measured");
        let report = Report {
            summary: &summary,
            environment: &Environment::new(None),
            peers: &[(Redis, settings("Redis", "8.8", "no")), (Valkey, settings("Valkey", "9.1", "yes"))],
            waits_for_replicas: false,
            is_direct: true,
            rounds: 1,
            slice: Duration::from_secs(1),
            has_values: false,
            steal: None,
            log_state: LogState::Steady,
        };
        let json = report.json();
        assert_eq!((&json["redis"]["version"], &json["valkey"]["version"]), (&json!("8.8"), &json!("9.1")));
        let first = json!({ "name": "rate, dkc / valkey", "median": 3.0, "min": 3.0, "max": 3.0 });
        assert_eq!(json["loads"][0]["ratios"][0], first);
    }

    #[test]
    fn an_unfair_comparison_has_no_ratio_with_redis() {
        let (summary, _) = summary();
        let report = Report {
            summary: &summary,
            environment: &Environment::new(None),
            peers: &[(Redis, settings("Redis", "7", "no"))],
            waits_for_replicas: false,
            is_direct: true,
            rounds: 3,
            slice: Duration::from_secs(1),
            has_values: false,
            steal: None,
            log_state: LogState::Steady,
        };
        let mut text = Vec::new();
        report.text(&mut text).expect("a Vec takes everything");
        let text = String::from_utf8(text).expect("text");
        assert!(text.contains("NOT A FAIR COMPARISON") && !text.contains("dkc / redis"), "{text}");
        let json = report.json();
        assert_eq!(
            (&json["redis"]["fair"], json["loads"][0]["ratios"].as_array().map(Vec::len)),
            (&json!(false), Some(1))
        );
    }

    #[test]
    fn a_median_is_in_the_middle() {
        assert_eq!(median(vec![3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(vec![4.0, 1.0, 2.0, 3.0]), 2.5);
        assert_eq!(median(vec![7.0]), 7.0);
    }
}
