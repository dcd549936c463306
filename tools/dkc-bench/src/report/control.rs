//! The control of `clusters --control`: the rate of one server, relative to as many separate servers as it has stores.

use super::chart::{Axis, Panel, WIDTH, fitted, whole};
use super::input::Input;
use super::input::speed_up::Control;
use super::page::{Note, Section, Table};
use crate::clusters::control::Limits;
use crate::results::ratio::Ratio;
use dkc::types::plural::counted;

/// Heights of the panel's heading and of a row, and the left and right ends of the bars, in pixels.
const HEADING: f64 = 48.0;
const ROW: f64 = 20.0;
const LEFT: f64 = 420.0;
const RIGHT: f64 = WIDTH - 28.0;
/// The width of the text of a ratio.
const RATIO_WIDTH: f64 = 140.0;

/// `None` if no control was measured.
pub(super) fn section(input: &Input, controls: &[Control<'_>]) -> Option<Section> {
    let (.., first) = controls.first()?;
    let mut summary = format!(
        "Separate servers with one store each share only the machine. A ratio near 1 means that the machine limits the \
         speed-up, and a lower one that the stores of one server slow each other down. Medians of {} in which both \
         take turns. Thin lines reach from the lowest round to the highest.",
        counted(first.one_server.rounds.len(), "round")
    );
    if controls.iter().any(|(.., control)| control.limits.generator_was_limit) {
        summary += " The generator has limited some turns, which moves their ratios towards 1.";
    }
    Some(Section {
        title: "One server compared with separate servers".to_owned(),
        summary,
        panels: vec![panel(controls)],
        notes: vec![Note::of(input, false)],
        tables: vec![table(controls)],
    })
}

fn describe(Ratio { median, min, max, .. }: &Ratio) -> String {
    format!("{median:.2} ({min:.2} to {max:.2})")
}

fn names_of(limits: &Limits<f64>) -> String {
    let limits = [(limits.generator_was_limit, "the generator"), (limits.overloaded > 0.0, "overload")];
    limits.into_iter().filter_map(|(is_so, name)| is_so.then_some(name)).collect::<Vec<_>>().join(", ")
}

fn panel(controls: &[Control<'_>]) -> Panel {
    let title = "Rate of one server, relative to separate servers";
    let bottom = HEADING + ROW * controls.len() as f64;
    let mut panel = Panel::new(WIDTH, bottom + 4.0, title);
    panel.text("strong", (0.0, 20.0), title);

    // One stalled round should not squeeze the bars. Its line ends at the edge.
    let highest_median = controls.iter().map(|(.., control)| control.ratio.median).fold(1.0, f64::max);
    let axis = Axis::up_to(1.5 * highest_median);
    let x = |ratio| LEFT + axis.share(ratio) * (RIGHT - LEFT);
    for (row, (stores, load, control)) in controls.iter().enumerate() {
        let y = HEADING + ROW * (row as f64 + 0.5);
        let name = format!("{}: {load}", counted(stores, "store"));
        panel.text("", (0.0, y + 4.0), &fitted(&name, LEFT - RATIO_WIDTH));
        panel.text("end", (LEFT - 8.0, y + 4.0), &describe(&control.ratio));
        panel.rectangle("c0", (LEFT, y - 7.0), (x(control.ratio.median), y + 7.0));
        panel.line("range", &[(x(control.ratio.min), y), (x(control.ratio.max), y)]);
    }

    panel.line("ideal", &[(x(1.0), HEADING - 6.0), (x(1.0), bottom + 2.0)]);
    panel.text("muted middle", (x(1.0), HEADING - 10.0), "1: as fast as separate servers");
    panel
}

fn table(controls: &[Control<'_>]) -> Table {
    let row = |&(stores, load, control): &Control<'_>| {
        let numbers = [stores, control.one_server.per_second, control.separate_servers.per_second].map(whole);
        let cells = |ratio, limits| [describe(ratio), names_of(limits)];
        let speed_up = control.speed_up.as_ref().map(|it| cells(&it.ratio, &it.limits)).unwrap_or_default();
        [load.to_owned()]
            .into_iter()
            .chain(numbers)
            .chain(cells(&control.ratio, &control.limits))
            .chain(speed_up)
            .collect()
    };
    let header = [
        "",
        "stores",
        "one server, keys per second",
        "separate servers",
        "ratio",
        "limited by",
        "speed-up in these rounds",
        "limited by",
    ];
    Table { folded_title: None, header: header.map(str::to_owned).into(), rows: controls.iter().map(row).collect() }
}
