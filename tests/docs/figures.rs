//! Compares the README's figures with their sources: the benchmark page and the chart.

use super::{CHART, README};

const BENCHMARKS: &str = include_str!("../../benches/README.md");

/// A cell of the benchmark page: its section, the first cells of its row, and its column.
type Source = (&'static str, Vec<&'static str>, &'static str);

fn cells(line: &str) -> Vec<&str> {
    line.trim_matches('|').split('|').map(str::trim).collect()
}

/// The rows of the first table in a text, beginning with its header. An empty first cell repeats the one above.
fn table(text: &str) -> Vec<Vec<&str>> {
    let lines = text.lines().skip_while(|line| !line.starts_with('|')).take_while(|line| line.starts_with('|'));
    let mut rows: Vec<_> = lines.filter(|line| !line.starts_with("|-")).map(cells).collect();
    for number in 1..rows.len() {
        if rows[number][0].is_empty() {
            rows[number][0] = rows[number - 1][0];
        }
    }
    rows
}

fn section<'a>(page: &'a str, heading: &str) -> &'a str {
    let (_, rest) = page.split_once(&format!("# {heading}\n")).unwrap_or_else(|| panic!("no section `{heading}`"));
    rest.split("\n#").next().unwrap_or_default()
}

fn benchmark_cell(source: &Source) -> &'static str {
    let (heading, first_cells, column) = source;
    let rows = table(section(BENCHMARKS, heading));
    let row = rows.iter().find(|row| row.starts_with(first_cells));
    let column = rows[0].iter().position(|name| name == column);
    row.zip(column).map(|(row, column)| row[column]).unwrap_or_else(|| panic!("there is no {source:?}"))
}

/// The figure in a cell, without its range.
fn median(source: &Source) -> &'static str {
    benchmark_cell(source).split(" (").next().unwrap_or_default().trim_end_matches("/s")
}

/// The sources of a row of the README's table, column by column.
fn sources_of(workload: &str) -> [Source; 4] {
    const ONE_NODE: &str = "One node compared with Redis and Valkey";
    const THREE_NODES: &str = "Three nodes compared with Redis and Valkey";
    let compared = |heading, load| {
        [("rate", "dkc"), ("rate", "ratio to Redis"), ("p99", "dkc"), ("p99", "ratio to Redis")]
            .map(|(figure, column)| (heading, vec![load, figure], column))
    };
    let event_ids = || {
        let (dkc, ratio) = ("dkc, Rust client", "ratio of the Rust client to Redis with one call per batch");
        [(dkc, "events per second"), (ratio, "events per second"), (dkc, "p99 of a batch"), (ratio, "p99 of a batch")]
            .map(|(row, column)| ("Event ids", vec![row], column))
    };

    match workload {
        "increments, one at a time" => compared(ONE_NODE, "one increment at a time"),
        "increments, 50 connections" => compared(ONE_NODE, "50 connections"),
        "increments in batches of 1,024" => compared(ONE_NODE, "batches of 1,024"),
        "Redis `INCRBY`, pipelines of 128" => compared("Pipelined INCRBY", "128"),
        "top ten, 50 connections" => compared(ONE_NODE, "top ten (`ZREVRANGE` on all three), 50 connections"),
        "increments with event ids, in batches" => event_ids(),
        "reserve and settle over four keys, 100 connections" => {
            let source = |column| ("Linked calls", vec!["100 connections with one call each"], column);
            ["reserved and settled per second", "ratio to Redis", "p99", "p99 / Redis"].map(source)
        }
        "three nodes, not routed: batches of 1,024" => {
            compared(THREE_NODES, "batches of 1,024, 8 connections with one batch in flight on each")
        }
        _ if workload.starts_with("three nodes, [not routed]") => compared(THREE_NODES, "50 connections"),
        _ => panic!("the README's row `{workload}` has no source"),
    }
}

#[test]
fn each_figure_in_the_table_of_the_readme_equals_its_source_on_the_benchmark_page() {
    let rows = table(section(README, "Speed"));
    assert!(rows.len() > 1, "the section on speed has no table");
    for row in &rows[1..] {
        let expected = sources_of(row[0]).map(|source| median(&source));
        assert_eq!(row[1..], expected, "{}", row[0]);
    }
}

#[test]
fn the_text_of_the_readme_has_the_unfavourable_figures_too() {
    let of_two_stores =
        |column| ["increments", "events with ids"].map(|load| median(&("A second core", vec![load], column)));
    let [increments, events] = of_two_stores("speed-up");
    let [lowest, highest] = of_two_stores("rate of two stores / two separate servers");
    let unpipelined = median(&("Pipelined INCRBY", vec!["1", "rate"], "ratio to Redis"));
    for words in [
        format!("{increments} times the increments and {events} times the events"),
        format!("{lowest} to {highest} times the rate of two separate servers"),
        format!("only {unpipelined} times without pipelining"),
    ] {
        assert!(README.contains(&words), "README.md does not say `{words}`");
    }
}

#[test]
fn the_manual_has_the_measured_size_of_an_event_id() {
    let bytes = benchmark_cell(&("Event ids", vec!["dkc, Rust client"], "bytes per id, as reported by the server"));
    let words = format!("about {:.0} bytes", bytes.parse::<f64>().expect("a number"));
    assert!(include_str!("../../docs/event-ids.md").contains(&words), "event-ids.md does not say `{words}`");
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

    // The table has the median of the rounds' ratios, but the chart has each server's median.
    let charted = dkc / redis;
    assert!((charted / ratio - 1.0).abs() < 0.1, "the chart's ratio is {charted:.1}, but the table's is {ratio}");
}
