//! Contestants side by side: for each case, two panels of bars that begin at zero.

use super::chart::{Axis, Bar, CHARACTER_WIDTH, Panel, Unit, WIDTH, fitted};
use super::input::Input;
use super::input::comparison::{Case, Comparison, Contestant};
use super::page::{Note, Section, Table};

/// Heights of a panel's heading and of a bar's row, and widths of the names and the values, in pixels.
const HEADING: f64 = 44.0;
const ROW: f64 = 20.0;
const NAME_WIDTH_MIN: f64 = 80.0;
const NAME_WIDTH_MAX: f64 = 136.0;
const VALUE_WIDTH: f64 = 64.0;

pub(super) fn section(input: &Input, comparison: &Comparison, servers_only: bool) -> Section {
    let (mut panels, mut tables) = (Vec::new(), Vec::new());
    for case in &comparison.cases {
        let shown: Vec<&Contestant> = case.contestants.iter().filter(|who| who.is_server || !servers_only).collect();
        panels.extend([0, 1].map(|figure| panel(case, &shown, figure)));
        tables.push(table(case, &shown));
    }
    let (title, summary) = (comparison.title.to_owned(), comparison.summary.clone());
    Section { title, summary, panels, notes: vec![Note::of(input, false)], tables }
}

fn panel(case: &Case, contestants: &[&Contestant], figure: usize) -> Panel {
    let ((name, unit), width) = (case.figures[figure], WIDTH / 2.0);
    let height = HEADING + ROW * contestants.len() as f64 + 4.0;
    let mut panel = Panel::new(width, height, &format!("{}: {name}", case.title));
    if figure == 0 {
        panel.text("strong", (0.0, 20.0), &fitted(&case.title, width - 40.0));
    }
    let better = if matches!(unit, Unit::Count) { "higher" } else { "lower" };
    panel.text("muted", (0.0, 37.0), &format!("{name}; {better} is better"));
    let bars = || contestants.iter().map(|who| who.bars[figure]);
    // Neither one slow round nor a baseline should squeeze the bars of the servers.
    let servers = contestants.iter().filter(|who| who.is_server).map(|who| who.bars[figure].value);
    let highest = bars().map(|bar| bar.range.map_or(bar.value, |(_, max)| max)).fold(0.0, f64::max);
    let end = highest.min(2.0 * servers.reduce(f64::max).unwrap_or(highest));
    let axis = Axis::up_to(end);
    let longest_name = contestants.iter().map(|who| who.name.chars().count()).max().unwrap_or(0);
    let left = (longest_name as f64 * CHARACTER_WIDTH).clamp(NAME_WIDTH_MIN, NAME_WIDTH_MAX) + VALUE_WIDTH;
    let x = |value| left + axis.share(value) * (width - left - 28.0);
    for (row, who) in contestants.iter().enumerate() {
        let (Bar { value, range }, y) = (who.bars[figure], HEADING + ROW * (row as f64 + 0.5));
        panel.text("", (0.0, y + 4.0), &fitted(&who.name, NAME_WIDTH_MAX));
        panel.text("end", (left - 8.0, y + 4.0), &unit.short(value));
        let class = if who.name.starts_with("dkc") { "c0" } else { "peer" };
        panel.rectangle(class, (left, y - 7.0), (x(value).max(left + 1.0), y + 7.0));
        if value > end {
            // A gap shows that the bar is cut.
            panel.rectangle("gap", (x(end) - 14.0, y - 8.0), (x(end) - 10.0, y + 8.0));
            continue;
        }
        let Some((min, max)) = range else { continue };
        panel.line("range", &[(x(min), y - 3.0), (x(min), y + 3.0), (x(min), y), (x(max), y)]);
        // A range that goes beyond the panel ends in an arrow.
        let back = if max > end { 4.0 } else { 0.0 };
        panel.line("range", &[(x(max) - back, y - 3.0), (x(max), y), (x(max) - back, y + 3.0)]);
    }
    panel
}

fn table(case: &Case, contestants: &[&Contestant]) -> Table {
    let cell = |bar: Bar, show: &dyn Fn(f64) -> String| match bar.range {
        Some((min, max)) => format!("{} ({} to {})", show(bar.value), show(min), show(max)),
        None => show(bar.value),
    };
    let row = |who: &&Contestant| {
        let cells = who.bars.iter().zip(case.figures).map(|(&bar, (_, unit))| cell(bar, &|value| unit.exact(value)));
        [who.name.clone()].into_iter().chain(cells).collect()
    };
    let ratio =
        |(name, bar): &(String, Bar)| vec![format!("ratio: {name}"), cell(*bar, &|ratio| format!("{ratio:.2}"))];
    Table {
        folded_title: Some(format!("Numbers: {}", case.title)),
        header: ["", case.figures[0].0, case.figures[1].0].map(str::to_owned).into(),
        rows: contestants.iter().map(row).chain(case.ratios.iter().map(ratio)).collect(),
    }
}
