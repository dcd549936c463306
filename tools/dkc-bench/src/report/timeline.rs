//! One run, second by second: rate, latency and refusals on the same time axis.
//!
//! The slowest reply is drawn beside the p99. In a closed loop a stall delays only the few requests in flight, so it
//! does not reach the p99.

use super::chart::{Axis, Panel, Plot, Unit, WIDTH, whole};
use super::input::Input;
use super::input::run::Run;
use super::page::{Note, Section, Table};
use crate::load::timeline::SavedInterval;
use crate::results::report::Totals;
use std::collections::BTreeMap;

type Interval = SavedInterval<f64>;
type Outage = crate::load::outages::Outage<f64>;

/// An interval has a stall if a reply took this long, and also this many times the usual p99.
const STALL_MICROS_MIN: f64 = 100_000.0;
const STALL_FACTOR: f64 = 4.0;
/// The least distance between two labels of slow replies, in pixels.
const LABEL_DISTANCE: f64 = 56.0;
/// With more intervals, dots and gaps would merge.
const SPARSE_INTERVALS_MAX: usize = 120;
/// Heights of the plot of outages without its rows, and of the row of a node, in pixels.
const OUTAGES_MARGIN: f64 = 66.0;
const OUTAGE_ROW: f64 = 20.0;

struct Timeline<'a> {
    intervals: &'a [Interval],
    time: Axis,
    /// For each interval, whether it is part of a stall.
    stalled: Vec<bool>,
}

pub(super) fn section(input: &Input, run: &Run) -> Section {
    let mut section = Section {
        title: format!("Second by second: {}", input.name),
        summary: String::new(),
        panels: Vec::new(),
        notes: vec![Note::of(input, false)],
        tables: vec![totals_table(&run.operations)],
    };
    match run.timeline.as_deref() {
        None => section.summary += "This file is from an older dkc-bench, which recorded only totals.",
        Some([]) => section.summary += "No reply arrived in the measured time.",
        Some(intervals) => {
            let end = intervals.iter().map(|interval| interval.start + interval.seconds).fold(0.0, f64::max);
            let time =
                Axis::linear(end.max(end.round()), 12.0, |seconds| format!("{} s", (seconds * 1e6).round() / 1e6));
            let timeline = Timeline { intervals, time, stalled: stalled(intervals) };
            let pace = if run.plan.rate.is_some() {
                "Open loop: latency counts from the time at which a request was due."
            } else {
                "Closed loop: a slow server gets fewer requests."
            };
            section.summary = format!("{} {pace}", timeline.verdict());
            section.panels = vec![timeline.rate(), timeline.latency()];
            section.panels.extend(timeline.over_limit().into_iter().chain([timeline.refusals()]));
            section.panels.extend(timeline.outages(&run.outages));
        }
    }
    section.tables.extend((!run.outages.is_empty()).then(|| outages_table(&run.outages)));
    section.tables.extend(run.timeline.as_deref().filter(|intervals| !intervals.is_empty()).map(intervals_table));
    section
}

fn stalled(intervals: &[Interval]) -> Vec<bool> {
    let mut p99: Vec<f64> = intervals.iter().filter_map(|interval| interval.p99).collect();
    p99.sort_by(f64::total_cmp);
    let usual = p99.get(p99.len().saturating_sub(1) / 2).copied().unwrap_or(0.0);
    let limit = (STALL_FACTOR * usual).max(STALL_MICROS_MIN);
    // The intervals without replies before a slow reply are part of its stall.
    let (mut stalled, mut later) = (vec![false; intervals.len()], false);
    for (position, interval) in intervals.iter().enumerate().rev() {
        later = interval.max.map_or(later, |max| max >= limit);
        stalled[position] = later;
    }
    stalled
}

fn middle(interval: &Interval) -> f64 {
    interval.start + interval.seconds / 2.0
}

impl Timeline<'_> {
    /// The interval with the slowest reply, and that reply's latency.
    fn slowest(&self) -> Option<(&Interval, f64)> {
        self.intervals.iter().filter_map(|interval| Some((interval, interval.max?))).max_by(|a, b| a.1.total_cmp(&b.1))
    }

    fn verdict(&self) -> String {
        let Some((interval, micros)) = self.slowest() else { return "No request succeeded.".to_owned() };
        let stalls = match self.stalled.chunk_by(bool::eq).filter(|run| run[0]).count() {
            0 => String::new(),
            1 => "One stall, shaded. ".to_owned(),
            count => format!("{count} stalls, shaded. "),
        };
        let (from, to) = (whole(interval.start), whole(interval.start + interval.seconds));
        format!("{stalls}The slowest reply took {}, and arrived between {from} and {to} s.", Unit::Micros.short(micros))
    }

    /// A plot on which the stalls are shaded.
    fn plot(&self, title: &str, height: f64, y: Axis) -> Plot<'_> {
        let mut plot = Plot::new(title, height, &self.time, y);
        for (interval, _) in self.intervals.iter().zip(&self.stalled).filter(|(_, is_stalled)| **is_stalled) {
            let corners = (plot.point(interval.start, f64::MAX), plot.point(interval.start + interval.seconds, 0.0));
            plot.panel.rectangle("stall", corners.0, corners.1);
        }
        plot
    }

    /// A plot with a column for each interval. `parts` are stacked: each has a class, and reads a count.
    fn columns<const N: usize>(&self, title: &str, height: f64, parts: [(&str, Count); N]) -> Plot<'_> {
        let rate = |interval: &Interval| parts.iter().map(|(_, count)| count(interval) / interval.seconds).sum();
        let max = self.intervals.iter().map(rate).fold(1.0, f64::max);
        let mut plot = self.plot(title, height, Axis::linear(max * 1.1, 5.0, |rate| Unit::Count.short(rate)));
        for interval in self.intervals {
            let gap = if self.intervals.len() <= SPARSE_INTERVALS_MAX { interval.seconds * 0.08 } else { 0.0 };
            let (from, to, mut base) = (interval.start + gap, interval.start + interval.seconds - gap, 0.0);
            for (class, count) in parts.iter().filter(|(_, count)| count(interval) > 0.0) {
                let top = base + count(interval) / interval.seconds;
                let ((left, upper), (right, lower)) = (plot.point(from, top), plot.point(to, base));
                // The smallest count is still visible.
                plot.panel.rectangle(class, (left, upper.min(lower - 1.5)), (right, lower));
                base = top;
            }
        }
        plot
    }

    fn rate(&self) -> Panel {
        self.columns("Successful requests per second", 190.0, [("c0", |interval| interval.requests)]).panel
    }

    fn latency(&self) -> Panel {
        let all = self.intervals.iter().flat_map(|interval| [interval.p50, interval.p99, interval.max]).flatten();
        let mut plot = self.plot("Latency, on a logarithmic scale", 230.0, Axis::latencies(all));
        let lines: [(&str, &str, Latency); 3] =
            [("c2", "p50", |at| at.p50), ("c0", "p99", |at| at.p99), ("c1", "slowest reply", |at| at.max)];
        for (class, _, micros) in lines {
            let points = self.intervals.iter().map(|interval| Some(plot.point(middle(interval), micros(interval)?)));
            for part in points.collect::<Vec<_>>().split(Option::is_none).filter(|part| !part.is_empty()) {
                let part: Vec<(f64, f64)> = part.iter().flatten().copied().collect();
                plot.panel.line(&format!("line {class}"), &part);
                if self.intervals.len() <= SPARSE_INTERVALS_MAX || part.len() == 1 {
                    part.into_iter().for_each(|point| plot.panel.dot(class, point));
                }
            }
        }
        plot.legend(&lines.map(|(class, name, _)| (class, name)));
        self.label_slow_replies(&mut plot);
        plot.panel
    }

    /// Labels the slowest reply of the run, and those of other stalls as far as there is room.
    fn label_slow_replies(&self, plot: &mut Plot<'_>) {
        let stalls = self.intervals.iter().zip(&self.stalled).filter(|(_, is_stalled)| **is_stalled);
        let mut slow: Vec<_> = stalls.filter_map(|(at, _)| Some((at, at.max?))).chain(self.slowest()).collect();
        slow.sort_by(|a, b| b.1.total_cmp(&a.1));
        let mut taken: Vec<f64> = Vec::new();
        for (interval, micros) in slow {
            let point = plot.point(middle(interval), micros);
            if taken.iter().all(|x| (x - point.0).abs() >= LABEL_DISTANCE) {
                taken.push(point.0);
                plot.annotate(point, &Unit::Micros.short(micros));
            }
        }
    }

    fn over_limit(&self) -> Option<Panel> {
        let title = "Keys over the limit of a bound or bucket, per second. These are not failures";
        let has_any = self.intervals.iter().any(|interval| interval.over_limit > 0.0);
        has_any.then(|| self.columns(title, 160.0, [("c2", |at| at.over_limit)]).panel)
    }

    /// A row for each node that was lost, with a bar for each of its outages.
    fn outages(&self, outages: &[Outage]) -> Option<Panel> {
        let mut nodes: BTreeMap<Option<u64>, Vec<&Outage>> = BTreeMap::new();
        outages.iter().for_each(|outage| nodes.entry(outage.node.map(|node| node as u64)).or_default().push(outage));
        let rows = nodes.len() as f64;
        let mut y = Axis::up_to(rows);
        let middles = (0..nodes.len()).rev().map(|row| row as f64 + 0.5);
        y.ticks = middles.clone().zip(nodes.values()).map(|(middle, outages)| (middle, name_of(outages[0]))).collect();

        let mut plot = Plot::new("Nodes with broken connections", OUTAGES_MARGIN + OUTAGE_ROW * rows, &self.time, y);
        for (middle, outages) in middles.zip(nodes.values()) {
            for outage in outages {
                let (left, top) = plot.point(outage.start_seconds, middle + 0.3);
                let (right, bottom) = plot.point(outage.end_seconds.unwrap_or(f64::MAX), middle - 0.3);
                plot.panel.rectangle("c4", (left, top), (right.max(left + 2.0), bottom));
            }
        }
        (!outages.is_empty()).then_some(plot.panel)
    }

    fn refusals(&self) -> Panel {
        if self.intervals.iter().all(|interval| interval.refused + interval.unknown == 0.0) {
            let text = "No failed keys, and no unknown outcomes";
            let mut panel = Panel::new(WIDTH, 28.0, text);
            panel.text("strong", (0.0, 18.0), text);
            return panel;
        }
        let mut plot =
            self.columns("Failed keys per second", 160.0, [("c1", |at| at.refused), ("c3", |at| at.unknown)]);
        plot.legend(&[("c1", "refused"), ("c3", "unknown outcome")]);
        plot.panel
    }
}

type Count = fn(&Interval) -> f64;
type Latency = fn(&Interval) -> Option<f64>;

fn totals_table(operations: &BTreeMap<String, Totals<f64>>) -> Table {
    let row = |(operation, totals): (&String, &Totals<f64>)| {
        let Totals { requests, requests_per_second, keys_per_second, unknown, over_limit, .. } = *totals;
        let numbers =
            [requests, requests_per_second, keys_per_second, totals.refused.values().sum(), unknown, over_limit];
        [operation.clone()].into_iter().chain(numbers.map(whole)).collect()
    };
    let header =
        ["", "requests", "requests per second", "keys per second", "refused keys", "unknown outcomes", "over a limit"];
    Table { folded_title: None, header: header.map(str::to_owned).into(), rows: operations.iter().map(row).collect() }
}

fn name_of(outage: &Outage) -> String {
    outage.node.map_or_else(|| "server".to_owned(), |node| format!("node {}", whole(node)))
}

fn outages_table(outages: &[Outage]) -> Table {
    let row = |outage: &Outage| {
        let time = |seconds: f64| format!("{seconds:.1} s");
        let end = outage.end_seconds.map_or_else(|| "not back".to_owned(), time);
        vec![name_of(outage), outage.address.clone(), time(outage.start_seconds), end, outage.reason.clone()]
    };
    let header = ["", "address", "lost at", "back at", "reason"];
    Table { folded_title: None, header: header.map(str::to_owned).into(), rows: outages.iter().map(row).collect() }
}

fn intervals_table(intervals: &[Interval]) -> Table {
    let row = |interval: &Interval| {
        let time =
            format!("{} to {:.2} s", whole(interval.start), interval.start + interval.seconds).replace(".00", "");
        let counts = [interval.requests, interval.refused, interval.unknown, interval.over_limit].map(whole);
        let latencies =
            [interval.p50, interval.p99, interval.max].map(|micros| micros.map(|at| Unit::Micros.exact(at)));
        [time].into_iter().chain(counts).chain(latencies.map(Option::unwrap_or_default)).collect()
    };
    let header = ["", "requests", "refused keys", "unknown outcomes", "over a limit", "p50", "p99", "slowest reply"];
    Table {
        folded_title: Some("The numbers of each second".to_owned()),
        header: header.map(str::to_owned).into(),
        rows: intervals.iter().map(row).collect(),
    }
}
