//! Latency by percentile, of all runs together. The axis is 1 / (1 - quantile), so each further nine takes the same
//! room, and the tail is visible.

use super::chart::{Axis, COLORS, Plot, Unit, WIDTH, fitted, whole};
use super::input::run::Distribution;
use super::input::{Content, Input};
use super::page::{Note, Section, Table};
use crate::results::report::PERCENTILES;

const HEIGHT: f64 = 320.0;
const LEGEND_LINE: f64 = 20.0;
/// The labels of the axis, by the number of nines.
const NINES: [&str; 8] = ["min", "p90", "p99", "p99.9", "p99.99", "p99.999", "p99.9999", "p99.99999"];

struct Curve<'a> {
    name: String,
    input: &'a Input,
    latency: &'a Distribution,
}

impl Curve<'_> {
    /// How many nines its requests can show. The slowest request stands there.
    fn nines_max(&self) -> f64 {
        self.latency.requests.max(1.0).log10().min((NINES.len() - 1) as f64)
    }

    /// Pairs of nines and microseconds.
    fn points(&self) -> Vec<(f64, f64)> {
        let points = self.latency.curve.iter().map(|&(quantile, micros)| (nines(quantile), micros));
        let end = (self.nines_max(), self.latency.max);
        points.filter(|&(nines, _)| nines < end.0).chain([end]).filter(|_| self.latency.requests > 0.0).collect()
    }
}

fn nines(quantile: f64) -> f64 {
    -(1.0 - quantile).max(f64::MIN_POSITIVE).log10()
}

/// One section, or several if there are more curves than colors.
pub(super) fn sections(inputs: &[Input]) -> Vec<Section> {
    let mut curves = Vec::new();
    for input in inputs {
        match &input.content {
            Content::Histogram(latency) => curves.push(Curve { name: input.name.clone(), input, latency }),
            Content::Run(run) => curves.extend(run.latencies.iter().map(|(operation, latency)| Curve {
                name: format!("{}, {operation}", input.name),
                input,
                latency,
            })),
            Content::Comparison(_) | Content::Clusters(..) => {}
        }
    }
    curves.chunks(COLORS).map(section).collect()
}

fn section(curves: &[Curve<'_>]) -> Section {
    let nines_max = curves.iter().map(Curve::nines_max).fold(2.0, f64::max);
    let mut x = Axis::up_to(nines_max);
    x.ticks = (0..=nines_max as usize).map(|nines| (nines as f64, NINES[nines].to_owned())).collect();
    x.ticks.push((nines(0.5), "p50".to_owned()));
    let y = Axis::latencies(curves.iter().flat_map(Curve::points).map(|(_, micros)| micros));
    let mut plot = Plot::new("Latency, on a logarithmic scale", HEIGHT, &x, y);
    for (color, curve) in curves.iter().enumerate() {
        let points: Vec<_> = curve.points().into_iter().map(|(nines, micros)| plot.point(nines, micros)).collect();
        plot.panel.line(&format!("line c{color}"), &points);
        points.last().into_iter().for_each(|&end| plot.panel.dot(&format!("c{color}"), end));
        let Distribution { requests, max, .. } = *curve.latency;
        let facts = if requests > 0.0 {
            format!("{} requests, the slowest {}", whole(requests), Unit::Micros.short(max))
        } else {
            "no replies".to_owned()
        };
        plot.panel.height += LEGEND_LINE;
        let at = (64.0, plot.panel.height - 4.0);
        plot.panel.key(&format!("c{color}"), at, &format!("{}: {facts}", fitted(&curve.name, WIDTH / 2.0)));
    }
    let mut inputs: Vec<&Input> = curves.iter().map(|curve| curve.input).collect();
    inputs.dedup_by(|a, b| std::ptr::eq(*a, *b));
    Section {
        title: "Latency by percentile".to_owned(),
        summary: "At p99, one request in 100 took longer. Each curve ends at its slowest request.".to_owned(),
        panels: vec![plot.panel],
        notes: inputs.iter().map(|input| Note::of(input, inputs.len() > 1)).collect(),
        tables: vec![table(curves)],
    }
}

fn table(curves: &[Curve<'_>]) -> Table {
    let row = |curve: &Curve<'_>| {
        let Distribution { requests, percentiles, max, .. } = curve.latency;
        let percentile = |position: usize| match percentiles {
            Some(micros) => Unit::Micros.exact(micros[position]),
            // The file has no row for most of these percentiles. The next row is an upper bound.
            None => {
                match curve.latency.curve.iter().find(|(quantile, _)| quantile * 100.0 >= PERCENTILES[position].1) {
                    Some(&(_, micros)) => format!("≤ {}", Unit::Micros.exact(micros)),
                    None => String::new(),
                }
            }
        };
        let cells = (0..PERCENTILES.len()).map(percentile).chain([Unit::Micros.exact(*max)]);
        [curve.name.clone(), whole(*requests)].into_iter().chain(cells).collect()
    };
    let header = ["", "requests"].into_iter().chain(PERCENTILES.map(|(name, _)| name)).chain(["max"]);
    Table { folded_title: None, header: header.map(str::to_owned).collect(), rows: curves.iter().map(row).collect() }
}
