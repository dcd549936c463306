//! The results: percentiles of all rounds together, and ratios within rounds.

use super::light::Sample;
use super::loads::{Load, errors_of};
use crate::load::tally::Tally;
use crate::memory::large::spread;
use crate::results::report::micros;
use indicatif::HumanCount;
use serde_json::{Value, json};
use std::io::{self, Write};

/// The names and values of the percentiles.
pub(crate) const PERCENTILES: [(&str, f64); 3] = [("p50", 50.0), ("p99", 99.0), ("p99.9", 99.9)];

/// A load on a number of nodes. The first row is compared with each other row.
pub(super) struct Case {
    pub(super) load: Load,
    pub(super) nodes: u8,
    pub(super) rows: Vec<Row>,
}

/// The results of one contestant.
pub(super) struct Row {
    pub(super) name: String,
    pub(super) outcome: Outcome,
}

pub(super) enum Outcome {
    /// One sample for each round.
    Measured(Vec<Sample>),
    Skipped(String),
    Failed(String),
}

/// The figures that are compared, or their ratios. A figure without any data is `None`.
struct Figures {
    /// The percentiles of `GET` and of `INCR`, in microseconds.
    latencies: [[Option<f64>; 3]; 2],
    load_per_second: Option<f64>,
}

/// The sum of some rounds.
struct Total {
    light: [Tally; 2],
    load_done: u64,
    load_errors: u64,
    seconds: f64,
}

impl Total {
    fn of(samples: &[Sample]) -> Total {
        let mut total = Total { light: [Tally::new(), Tally::new()], load_done: 0, load_errors: 0, seconds: 0.0 };
        for Sample { light, work, elapsed } in samples {
            total.light.iter_mut().zip(light).for_each(|(sum, tally)| sum.merge(tally));
            total.load_done += work.done;
            total.load_errors += work.errors;
            total.seconds += elapsed.as_secs_f64();
        }
        total
    }

    fn errors(&self) -> u64 {
        self.light.iter().map(errors_of).sum()
    }

    fn figures(&self) -> Figures {
        let percentiles = |Tally { latency, .. }: &Tally| {
            PERCENTILES.map(|(_, percent)| (!latency.is_empty()).then(|| micros(latency.value_at_percentile(percent))))
        };
        let load_per_second = (self.load_done > 0).then(|| self.load_done as f64 / self.seconds);
        Figures { latencies: self.light.each_ref().map(percentiles), load_per_second }
    }
}

impl Figures {
    /// The medians of the ratios within rounds.
    fn ratios(above: &[Sample], below: &[Sample]) -> Figures {
        let of_round = |sample| Total::of(std::slice::from_ref(sample)).figures();
        let rounds: Vec<_> = above.iter().map(of_round).zip(below.iter().map(of_round)).collect();
        let median = |figure: &dyn Fn(&Figures) -> Option<f64>| {
            let ratios = rounds.iter().filter_map(|(above, below)| Some(figure(above)? / figure(below)?));
            spread(ratios.collect()).map(|spread| spread.median)
        };
        Figures {
            latencies: [0, 1].map(|command| [0, 1, 2].map(|at| median(&|figures| figures.latencies[command][at]))),
            load_per_second: median(&|figures| figures.load_per_second),
        }
    }

    /// The percentiles of `GET` and of `INCR`, by their names.
    fn latencies_json(&self) -> [Value; 2] {
        self.latencies.map(|values| PERCENTILES.iter().map(|(name, _)| *name).zip(values).collect())
    }

    /// The six columns of latencies.
    fn latencies_text(&self, divisor: f64) -> String {
        let cell = |value: &Option<f64>| value.map_or("-".to_owned(), |value| format!("{:.2}", value / divisor));
        self.latencies.as_flattened().iter().map(|value| format!("{:>9}", cell(value))).collect()
    }
}

impl Case {
    /// The ratios of the first contestant to each other one, with the other's name.
    fn ratios(&self) -> Vec<(&str, Figures)> {
        let [Row { outcome: Outcome::Measured(above), .. }, others @ ..] = &self.rows[..] else { return Vec::new() };
        let ratios = others.iter().filter_map(|row| match &row.outcome {
            Outcome::Measured(below) => Some((row.name.as_str(), Figures::ratios(above, below))),
            Outcome::Skipped(_) | Outcome::Failed(_) => None,
        });
        ratios.collect()
    }

    pub(super) fn json(&self) -> Value {
        let ratio = |(name, ratios): (&str, Figures)| {
            let [get, incr] = ratios.latencies_json();
            json!({ "to": name, "get": get, "incr": incr, "load_per_second": ratios.load_per_second })
        };
        json!({
            "load": self.load.name(),
            "load_unit": self.load.unit(),
            "nodes": self.nodes,
            "contestants": self.rows.iter().map(Row::json).collect::<Value>(),
            "ratios": self.ratios().into_iter().map(ratio).collect::<Value>(),
        })
    }
}

impl Row {
    fn json(&self) -> Value {
        let total = match &self.outcome {
            Outcome::Measured(samples) => Total::of(samples),
            Outcome::Skipped(reason) => return json!({ "name": self.name, "skipped": reason }),
            Outcome::Failed(reason) => return json!({ "name": self.name, "failed": reason }),
        };
        let figures = total.figures();
        let [get, incr] = figures.latencies_json();
        json!({
            "name": self.name,
            "seconds": total.seconds,
            "get_replies": total.light[0].requests,
            "get_micros": get,
            "incr_replies": total.light[1].requests,
            "incr_micros": incr,
            "errors": total.errors(),
            "load_per_second": figures.load_per_second,
            "load_errors": total.load_errors,
        })
    }

    /// The columns after the name.
    fn text(&self, unit: &str) -> String {
        let total = match &self.outcome {
            Outcome::Measured(samples) => Total::of(samples),
            Outcome::Skipped(reason) => return format!("skipped: {reason}"),
            Outcome::Failed(reason) => return format!("failed: {reason}"),
        };
        let figures = total.figures();
        let latencies = figures.latencies_text(1_000.0);
        let rate = figures
            .load_per_second
            .map_or("-".to_owned(), |rate| format!("{} {unit}", HumanCount(rate.round() as u64)));
        format!("{latencies}{:>8}{:>9.1}{rate:>17}{:>11}", total.errors(), total.seconds, total.load_errors)
    }
}

/// Prints one table.
pub(super) fn text(out: &mut impl Write, cases: &[Case]) -> io::Result<()> {
    let percentiles = PERCENTILES.map(|(name, _)| format!("{name:>9}")).concat().repeat(2);
    writeln!(out, "\n{:42}{:>27}{:>27}{:8}{:>37}", "", "GET, ms", "INCR, ms", "", "the load")?;
    write!(out, "{:<14}{:>5}  {:<21}{percentiles}", "beside", "nodes", "server")?;
    writeln!(out, "{:>8}{:>9}{:>17}{:>11}", "errors", "seconds", "per second", "errors")?;

    for case in cases {
        let start = format!("{:<14}{:>5}", case.load.name(), case.nodes);
        for row in &case.rows {
            writeln!(out, "{start}  {:<21}{}", row.name, row.text(case.load.unit()))?;
        }
        for (name, ratios) in case.ratios() {
            let rate = ratios.load_per_second.map_or("-".to_owned(), |ratio| format!("{ratio:.2}"));
            writeln!(out, "{start}  {:<21}{}{rate:>34}", format!("dkc / {name}"), ratios.latencies_text(1.0))?;
        }
    }
    Ok(())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::latency::light::Work;
    use dkc::types::error::ErrorCode;
    use std::time::Duration;

    /// Two seconds in which 2 % of the replies take `slow_millis`. An `INCR` takes twice as long as a `GET`.
    fn sample(slow_millis: u64, errors: u64, done: u64) -> Sample {
        let light = [1, 2].map(|factor| {
            let mut tally = Tally::new();
            let millis = |number| if number < 98 { 1 } else { slow_millis };
            (0..100).for_each(|number| tally.note_answer(Duration::from_millis(factor * millis(number))));
            tally.note_keys(ErrorCode::Refused, errors);
            tally
        });
        Sample { light, work: Work { done, errors: 0 }, elapsed: Duration::from_secs(2) }
    }

    fn cases() -> [Case; 2] {
        let row = |name: &str, outcome| Row { name: name.to_owned(), outcome };
        let dkc = Outcome::Measured([2, 3, 1].map(|millis| sample(millis, 1, 4_000)).into());
        let redis = Outcome::Measured([1, 1, 2].map(|millis| sample(millis, 0, 1_000)).into());
        let expiry = vec![row("dkc", dkc), row("Redis", redis), row("other dkc", Outcome::Failed("it ended".into()))];
        let hour = vec![row("dkc", Outcome::Skipped("no libfaketime".into()))];
        [Case { load: Load::Expiry, nodes: 1, rows: expiry }, Case { load: Load::Hour, nodes: 3, rows: hour }]
    }

    pub(crate) fn json_of_cases() -> Value {
        cases().iter().map(Case::json).collect()
    }

    #[test]
    fn percentiles_cover_all_rounds_and_ratios_are_medians_of_the_rounds() {
        let mut printed = Vec::new();
        text(&mut printed, &cases()).expect("a Vec takes everything");
        let printed = String::from_utf8(printed).expect("text");
        let rows = printed.lines().skip(3).map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
        let expected = [
            "expiry 1 dkc 1.00 2.00 3.00 2.00 4.00 6.00 6 6.0 2,000 keys 0",
            "expiry 1 Redis 1.00 1.00 2.00 2.00 2.00 4.00 0 6.0 500 keys 0",
            "expiry 1 other dkc failed: it ended",
            "expiry 1 dkc / Redis 1.00 2.00 2.00 1.00 2.00 2.00 4.00",
            "hour 3 dkc skipped: no libfaketime",
        ];
        assert_eq!(rows.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn json_has_microseconds_counts_and_ratios() {
        let case = &json_of_cases()[0];
        let dkc = &case["contestants"][0];
        let millis = dkc["incr_micros"]["p99.9"].as_f64().map(|micros| (micros / 1_000.0).round());
        assert_eq!((millis, &dkc["get_replies"], &dkc["errors"]), (Some(6.0), &json!(300), &json!(6)));
        assert_eq!((&case["ratios"][0]["to"], &case["ratios"][0]["load_per_second"]), (&json!("Redis"), &json!(4.0)));
    }

    #[test]
    fn latency_is_absent_rather_than_zero_without_replies() {
        let figures = Total::of(&[]).figures();
        assert_eq!((figures.latencies, figures.load_per_second), ([[None; 3]; 2], None));
    }
}
