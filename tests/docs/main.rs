//! Compares the documentation with the product: numbers, tables, and examples that people copy.

#[path = "../environment.rs"]
mod environment;
mod protocol;
mod settings;

const README: &str = include_str!("../../README.md");
const CONTRIBUTING: &str = include_str!("../../docs/CONTRIBUTING.md");
const BENCHMARKS: &str = include_str!("../../benches/README.md");
const CHART: &str = include_str!("../../benches/compare.svg");
const LIMITS: &str = include_str!("../../docs/reference/limits.md");

#[test]
fn the_documents_name_the_oldest_rust_that_works() {
    let sentence = concat!("Rust ", env!("CARGO_PKG_RUST_VERSION"), " or later");
    assert!(README.contains(sentence), "README.md does not say `{sentence}`");
    assert!(CONTRIBUTING.contains(sentence), "CONTRIBUTING.md does not say `{sentence}`");
}

/// The rate of the chart's bar for batches, of the server whose name begins like this.
fn charted_batch_rate(server: &str) -> f64 {
    let texts = CHART.lines().filter_map(|line| Some(line.strip_suffix("</text>")?.rsplit_once('>')?.1));
    let panel = texts.skip_while(|text| *text != "Batches of 1,024");
    let label = panel.skip_while(|text| !text.starts_with(server)).nth(1).expect("the server has a bar");
    let (number, unit) = label.split_once(' ').expect("a number and a unit");
    number.parse::<f64>().expect("a number") * if unit == "M" { 1e6 } else { 1e3 }
}

#[test]
fn the_headline_of_the_readme_agrees_with_its_chart_and_its_table() {
    assert!(CHART.contains("all servers reply with the new counts"));
    let [dkc, redis] = ["dkc", "Redis"].map(charted_batch_rate);
    let row = README.lines().find(|line| line.starts_with("| increments in batches")).expect("a row for batches");
    let ratio: f64 = row.split('|').nth(3).and_then(|cell| cell.trim().parse().ok()).expect("a ratio to Redis");
    let rate = format!("**{:.1} million increments per second**", dkc / 1e6);
    for words in [rate, format!(" {ratio:.1} times the rate of Redis")] {
        assert!(README.contains(&words), "README.md does not say `{words}`");
    }

    // The table has the median ratio of several runs, but the chart has each server's median in one run.
    let charted = dkc / redis;
    assert!((charted / ratio - 1.0).abs() < 0.1, "the chart's ratio is {charted:.1}, but the table's is {ratio}");
}

#[test]
fn the_benchmark_page_has_each_figure_of_the_readme_with_its_range() {
    let section = README.split("\n## ").find(|section| section.starts_with("Speed")).expect("a section on speed");
    let rows: Vec<_> = section.lines().filter(|line| line.starts_with("| ")).skip(1).collect();
    assert!(!rows.is_empty(), "the section on speed has no table");
    for row in rows {
        for figure in row.split('|').skip(2).map(str::trim).filter(|cell| !cell.is_empty()) {
            let has_range = ["", "/s"].iter().any(|unit| BENCHMARKS.contains(&format!("| {figure}{unit} (")));
            assert!(has_range, "benches/README.md has no range for {figure} in `{row}`");
        }
    }
}

/// Without a plain colour, librsvg draws black.
#[test]
fn each_css_variable_of_the_charts_follows_its_light_colour() {
    const STYLE: &str = include_str!("../../tools/dkc-bench/src/report/drawing.css");
    assert!(CHART.contains(STYLE) && include_str!("../../benches/latency.svg").contains(STYLE));

    let declarations: Vec<_> = STYLE.split([';', '{']).filter_map(|text| text.trim().split_once(": ")).collect();
    for pair in declarations.windows(2) {
        let (property, value) = pair[1];
        if let Some(variable) = value.strip_prefix("var(").and_then(|rest| rest.strip_suffix(')')) {
            let (_, light) = declarations.iter().find(|(name, _)| *name == variable).expect("it is defined");
            assert_eq!(pair[0], (property, *light));
        }
    }
}
