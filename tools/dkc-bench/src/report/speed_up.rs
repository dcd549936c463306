//! The speed-up of routed loads by the stores of a node, beside the ideal line.

use super::chart::{Axis, CHARACTER_WIDTH, COLORS, Panel, Plot, WIDTH, fitted, whole};
use super::input::Input;
use super::input::speed_up::{Clusters, Curve, Point};
use super::page::{Note, Section, Table};

const HEIGHT: f64 = 340.0;
const LEGEND_LINE: f64 = 20.0;
/// The least distance between two labels of the stores, as a share of the axis.
const TICK_DISTANCE: f64 = 4.0 * CHARACTER_WIDTH / WIDTH;

/// One section, or several if there are more curves than colors.
pub(super) fn sections(input: &Input, clusters: &Clusters) -> Vec<Section> {
    let section = |curves: &[Curve<'_>]| {
        let mut summary = "Each store has a connection that sends only its keys. On the ideal line, twice the stores \
                           give twice the rate."
            .to_owned();
        if points(curves).any(|point| point.lacks_cores) {
            summary += &format!(
                " In the shaded part, the stores of all nodes and the generator's threads outnumber the {} cores. They \
                 share cores there, so that part does not show what more cores would give.",
                whole(clusters.cores())
            );
        }
        if points(curves).any(|point| point.is_limited_by("disk")) {
            summary += " The disk has probably limited some rates, so those do not show what the cores can do.";
        }
        let (title, notes) = ("Speed-up by stores".to_owned(), vec![Note::of(input, false)]);
        Section { title, summary, panels: vec![panel(curves)], notes, tables: vec![table(curves)] }
    };
    clusters.curves().chunks(COLORS).map(section).collect()
}

fn points<'a>(curves: &'a [Curve<'a>]) -> impl Iterator<Item = &'a Point<'a>> + Clone {
    curves.iter().flat_map(|curve| &curve.points)
}

/// An axis with a label at each measured number of stores, as far as there is room.
fn stores_axis(curves: &[Curve<'_>]) -> Axis {
    let mut stores: Vec<f64> = points(curves).map(|point| point.stores).collect();
    stores.sort_by(f64::total_cmp);
    let mut axis = Axis::up_to(stores.last().map_or(1.0, |most| most * 1.04));
    for at in stores {
        if axis.ticks.last().is_none_or(|&(last, _)| axis.share(at) - axis.share(last) >= TICK_DISTANCE) {
            axis.ticks.push((at, whole(at)));
        }
    }
    axis
}

fn panel(curves: &[Curve<'_>]) -> Panel {
    let x = stores_axis(curves);
    let highest = points(curves).map(|point| point.speed_up.max(point.ideal)).fold(1.0, f64::max);
    let y = Axis::linear(highest * 1.05, 8.0, |factor| format!("{} ×", (factor * 100.0).round() / 100.0));
    let mut plot = Plot::new("Rate, relative to the fewest stores", HEIGHT, &x, y);
    plot.panel.height += LEGEND_LINE;
    plot.panel.text("muted middle", (WIDTH / 2.0, HEIGHT + 8.0), "stores of each node");

    // The shade begins halfway between the last cluster that has enough cores and the first that has not.
    let stores = |lacks_cores| points(curves).filter(move |at| at.lacks_cores == lacks_cores).map(|at| at.stores);
    if let Some(first) = stores(true).reduce(f64::min) {
        let from = stores(false).reduce(f64::max).map_or(0.0, |last| (last + first) / 2.0);
        let (top_left, bottom_right) = (plot.point(from, f64::MAX), plot.point(f64::MAX, 0.0));
        plot.panel.rectangle("crowded", top_left, bottom_right);
        plot.legend(&[("crowded", "more threads than cores")]);
    }

    let ideal: Vec<_> = curves[0].points.iter().map(|point| plot.point(point.stores, point.ideal)).collect();
    plot.panel.line("ideal", &ideal);
    if let Some(&(x, y)) = ideal.last() {
        plot.panel.text("muted end", (x - 16.0, y), "ideal");
    }

    for (color, curve) in curves.iter().enumerate() {
        let measured: Vec<_> = curve.points.iter().map(|point| plot.point(point.stores, point.speed_up)).collect();
        plot.panel.line(&format!("line c{color}"), &measured);
        measured.into_iter().for_each(|point| plot.panel.dot(&format!("c{color}"), point));
        let Some(last) = curve.points.last() else { continue };
        let name = fitted(&curve.name, WIDTH / 2.0);
        let text = format!("{name}: {:.2} × with {} stores", last.speed_up, whole(last.stores));
        plot.panel.height += LEGEND_LINE;
        plot.panel.key(&format!("c{color}"), (64.0, plot.panel.height - 4.0), &text);
    }
    plot.panel
}

fn table(curves: &[Curve<'_>]) -> Table {
    let row = |curve: &Curve<'_>, point: &Point<'_>| {
        let limits = [
            (point.is_limited_by("stores"), "the stores"),
            (point.lacks_cores || point.is_limited_by("cores"), "too few cores"),
            (point.is_limited_by("disk"), "the disk"),
            (point.load.limits.generator_was_limit, "the generator"),
            (point.load.limits.overloaded > 0.0, "overload"),
        ];
        let limits: Vec<&str> = limits.into_iter().filter_map(|(is_so, name)| is_so.then_some(name)).collect();
        let [speed_up, ideal] = [point.speed_up, point.ideal].map(|factor| format!("{factor:.2}"));
        let megabytes = point.load.log_bytes_per_second.map(|bytes| bytes / 1e6);
        let [busy, logs] =
            [point.load.stores_busy_percent, megabytes].map(|figure| figure.map(whole).unwrap_or_default());
        let [stores, rate] = [point.stores, point.load.per_second].map(whole);
        vec![curve.name.clone(), stores, rate, speed_up, ideal, busy, logs, limits.join(", ")]
    };
    let header =
        ["", "stores of each node", "keys per second", "speed-up", "ideal", "busy, %", "logs, MB/s", "probable limit"];
    let rows = curves.iter().flat_map(|curve| curve.points.iter().map(move |point| row(curve, point))).collect();
    Table { folded_title: None, header: header.map(str::to_owned).into(), rows }
}
