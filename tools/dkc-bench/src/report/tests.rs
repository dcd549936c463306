//! Reports of what `dkc-bench` itself writes, of released results, and of bad files.

use super::input::Input;
use super::{page, sections};
use crate::clusters::tests::{json_of_results, json_with_control, json_with_limited_speed_up};
use crate::load::mix::Operation;
use crate::load::tally::Tallies;
use crate::plan::Plan;
use crate::results::environment::Environment;
use crate::results::hgrm;
use crate::results::report::Report;
use crate::results::steal::Steal;
use crate::run::{Cost, Measured};
use crate::topology::Topology;
use crate::validate::Validation;
use dkc::types::error::ErrorCode;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// Written by the `dkc-bench` of commit 0bcafbb. That of 2b067a5 only adds fields.
const RELEASED_RUN: &str = include_str!("../../../../tests/released/0bcafbb/bench-run.json");
const RELEASED_COMPARISON: &str = include_str!("../../../../tests/released/0bcafbb/bench-compare.json");

/// Five seconds with a reply each millisecond. One request waits for `stall`, until 2.5 s.
fn measured(stall: Duration) -> Measured {
    let (start, elapsed) = (Instant::now(), Duration::from_secs(5));
    let mut tallies = Tallies::new(start);
    for millis in (0..5_000).filter(|millis| !(2_500 - stall.as_millis() as u64..2_500).contains(millis)) {
        let latency =
            Duration::from_nanos(200_000 + millis * 37) + if millis == 2_500 { stall } else { Duration::ZERO };
        let now = start + Duration::from_millis(millis);
        tallies.note_answer(Operation::Increment, now, latency);
        tallies.note_keys(
            Operation::Increment,
            now,
            if millis < 4_990 { ErrorCode::Ok } else { ErrorCode::DiskFull },
            3,
        );
        tallies.note_keys(Operation::Increment, now, ErrorCode::OutOfBounds, 2);
    }
    let cost = Cost { cpu_time: Duration::ZERO, busiest_thread_percent: 0.0, elapsed, requests: 0 };
    Measured { elapsed, tallies, records: Vec::new(), outages: Vec::new(), cost, steal: None, lateness: None }
}

fn run_json(stall_millis: u64) -> Value {
    let (plan, measured) = (&Plan::parse(&[]).expect("valid"), &measured(Duration::from_millis(stall_millis)));
    text_and_json(plan, Topology::default(), measured).1
}

fn text_and_json(plan: &Plan, topology: Topology, measured: &Measured) -> (String, Value) {
    let environment = &Environment::new(None);
    let report = Report { plan, addresses: &[], topology, measured, validation: None, environment };
    let mut text = Vec::new();
    report.text(&mut text).expect("a Vec");
    (String::from_utf8(text).expect("text"), report.json())
}

/// A run in which node 2 restarts, and node 3 stops for ever.
fn run_with_outages() -> Value {
    let mut json = run_json(300);
    let outage = |node, start: f64, end: Option<f64>| json!({ "node": node, "address": "db:1", "reason": "reset", "start_seconds": start, "end_seconds": end });
    json["outages"] = json!([outage(2, 1.0, Some(2.5)), outage(3, 4.0, None)]);
    json
}

/// The HTML and the SVG of one file.
fn report(name: &str, text: &str) -> anyhow::Result<[String; 2]> {
    let sections = sections(&[Input::parse(name.to_owned(), text.as_bytes())?], false);
    Ok([page::html(&sections), page::svg(&sections)])
}

/// Asserts that the first table row with this name begins with the numbers of `expected`, as far as it shows digits.
#[track_caller]
fn assert_row(html: &str, name: &str, expected: &[&Value]) {
    let (_, rest) = html.split_once(&format!("<tr><td>{name}</td>")).expect("the row exists");
    let row = rest.lines().next().unwrap_or_default().replace(',', "");
    let shown: Vec<&str> =
        row.split(|at: char| !at.is_ascii_digit() && at != '.').filter(|at| !at.is_empty()).collect();
    assert!(shown.len() >= expected.len(), "{row}");
    for (shown, expected) in shown.into_iter().zip(expected) {
        let decimals = shown.split_once('.').map_or(0, |(_, decimals)| decimals.len());
        let error = shown.parse::<f64>().expect("a number") - expected.as_f64().expect("a number");
        assert!(error.abs() <= 0.501 / 10f64.powi(decimals as i32), "{name}: {shown} instead of {expected}");
    }
}

#[test]
fn the_numbers_of_a_run_equal_those_of_its_json() {
    for json in [run_json(300), serde_json::from_str(RELEASED_RUN).expect("JSON")] {
        let [html, _] = report("a", &json.to_string()).expect("valid");
        for (name, totals) in json["operations"].as_object().expect("an object") {
            let latencies = ["p50", "p90", "p99", "p99.9", "p99.99", "max"].map(|at| &totals["latency_micros"][at]);
            assert_row(&html, &format!("a, {name}"), &[&[&totals["requests"]][..], &latencies].concat());
            let refused = json!(totals["refused"]["DiskFull"].as_u64().unwrap_or(0));
            let rates = ["requests", "requests_per_second", "keys_per_second"].map(|at| &totals[at]);
            let over_limit = json!(totals["over_limit"].as_u64().unwrap_or(0));
            assert_row(&html, name, &[&rates[..], &[&refused, &totals["unknown"], &over_limit]].concat());
        }
        assert_eq!(html.contains("older dkc-bench"), json["timeline"].is_null());
        assert_eq!(html.contains("Keys over the limit"), json["total"]["over_limit"] == 9_400);
    }
    let json = run_json(300);
    let [html, _] = report("a", &json.to_string()).expect("valid");
    let seconds = json["timeline"].as_array().expect("a list");
    for (at, second) in seconds.iter().enumerate() {
        let fields = ["requests", "refused", "unknown", "over_limit", "p50_micros", "p99_micros", "max_micros"];
        assert_row(&html, &format!("{at} to {} s", at + 1), &fields.map(|name| &second[name]));
    }
    let sum = |name| seconds.iter().filter_map(|second| second[name].as_u64()).sum::<u64>();
    assert_eq!((sum("requests"), sum("refused"), json!(sum("keys"))), (4_700, 30, json["total"]["keys"].clone()));
    assert_eq!(sum("over_limit"), 9_400);
}

#[test]
fn the_numbers_of_a_comparison_equal_those_of_its_json() {
    let json: Value = serde_json::from_str(RELEASED_COMPARISON).expect("JSON");
    let [html, svg] = report("a", RELEASED_COMPARISON).expect("valid");
    let redis = format!("Redis {}", json["redis"]["version"].as_str().expect("a text"));
    assert!(svg.contains("dkc-bench compare") && svg.contains(&redis) && svg.contains("CPUs"));
    let (loads, tables) = (json["loads"].as_array().expect("a list"), html.split("<table>").skip(1));
    assert_eq!(loads.len(), tables.clone().count());
    for (load, table) in loads.iter().zip(tables) {
        for who in load["contestants"].as_array().expect("a list") {
            let figure = |name: &str| {
                let slices = who["slices"].as_array().expect("a list").iter();
                let mut rounds: Vec<f64> = slices.filter_map(|slice| slice[name].as_f64()).collect();
                rounds.sort_by(f64::total_cmp);
                [who[name].clone(), json!(rounds.first()), json!(rounds.last())]
            };
            let expected = [figure("per_second"), figure("p99_micros")].concat();
            let name = who["name"].as_str().expect("a text").replace("redis", &redis);
            assert_row(table, &name, &expected.iter().collect::<Vec<_>>());
        }
        for ratio in load["ratios"].as_array().expect("a list") {
            let name = format!("ratio: {}", ratio["name"].as_str().expect("a text"));
            assert_row(table, &name, &["median", "min", "max"].map(|at| &ratio[at]));
        }
    }
}

#[test]
fn a_stall_is_shaded_and_named_although_the_p99_hides_it() {
    let json = run_json(300);
    assert!(json["timeline"][2]["p99_micros"].as_f64() < Some(1_000.0));
    assert_eq!(json["timeline"][2]["max_micros"], json["total"]["latency_micros"]["max"]);
    // Each of the four plots shades each second of the stall.
    for (json, shaded, text) in [(json, 4, "300 ms"), (run_json(1_800), 8, "1.8 s"), (run_json(20), 0, "20.3 ms")] {
        for page in report("a", &json.to_string()).expect("valid") {
            assert_eq!(page.matches("class=\"stall\"").count(), shaded, "{text}");
            assert_eq!(page.contains("One stall"), shaded > 0, "{text}");
            assert!(page.contains(&format!(">{text}</text>")), "{text}");
        }
    }
}

fn hgrm_text() -> String {
    let mut text = Vec::new();
    hgrm::write(&mut text, &measured(Duration::from_millis(300)).tallies.total().latency).expect("a Vec");
    String::from_utf8(text).expect("text")
}

#[test]
fn a_histogram_file_gives_the_same_curve_and_says_what_it_lacks() {
    let [html, svg] = report("a", &hgrm_text()).expect("valid");
    let total = &run_json(300)["total"];
    assert_row(&html, "a", &[&total["requests"], &total["latency_micros"]["p50"]]);
    assert!(svg.contains("4,700 requests, the slowest 300 ms") && svg.contains("not recorded in this file"));
}

/// Replaces each number, text and flag for which `new` returns a value.
fn replace(json: &mut Value, new: &impl Fn(&Value) -> Option<Value>) {
    match json {
        Value::Array(list) => list.iter_mut().for_each(|value| replace(value, new)),
        Value::Object(fields) => fields.values_mut().for_each(|value| replace(value, new)),
        leaf => *leaf = new(leaf).unwrap_or_else(|| leaf.clone()),
    }
}

#[test]
fn names_in_files_stay_text() {
    const NAME: &str = "\"><x y='&z;]]>\u{1b}\u{202e}\u{ffff}";
    let mut run = run_with_outages();
    run["operations"] = json!({ NAME: run["total"] });
    run["failures"] = json!([""]);
    for mut json in
        [run, serde_json::from_str(RELEASED_COMPARISON).expect("JSON"), json_of_results(), json_with_control()]
    {
        replace(&mut json, &|value| value.is_string().then(|| json!(NAME)));
        for page in report(NAME, &json.to_string()).expect("valid") {
            assert!(page.contains("&quot;&gt;&lt;x y='&amp;z;]]&gt;\u{fffd}\u{fffd}\u{fffd}"));
            assert!(["<x", "&z", "]]>", "\u{1b}", "\u{202e}", "\u{ffff}"].iter().all(|raw| !page.contains(raw)));
        }
    }
}

#[test]
fn extreme_numbers_are_drawn() {
    for number in [0.0, 1e-300, 1.0, 1e18, u64::MAX as f64] {
        for mut json in [
            run_with_outages(),
            serde_json::from_str(RELEASED_COMPARISON).expect("JSON"),
            json_of_results(),
            json_with_control(),
        ] {
            replace(&mut json, &|value| value.is_number().then(|| json!(number)));
            let [_, svg] = report("a", &json.to_string()).expect("valid");
            assert!(!svg.contains("NaN") && !svg.contains("\"inf") && svg.len() < 100_000, "{number}");
        }
    }
}

#[test]
fn latencies_beside_loads_are_drawn_by_percentile_and_gaps_are_named() {
    let cases = crate::latency::table::tests::json_of_cases();
    let [html, svg] = report("a", &json!({ "rounds": 3, "latency_cases": cases }).to_string()).expect("valid");
    let redis = &cases[0]["contestants"][1];
    assert_row(&html, "Redis, p99", &[&redis["get_micros"]["p99"], &redis["incr_micros"]["p99"]]);
    assert!(svg.contains("While all keys expire, 1 node") && svg.contains("dkc, p99.9"));
    assert!(
        html.contains("Alongside busy sorted sets at the full hour, 3 nodes: dkc was not measured: no libfaketime"),
        "{html}"
    );
    assert!(html.contains("the light client of dkc got 6 errors"), "{html}");
}

#[test]
fn a_bad_file_is_an_error_that_says_what_is_wrong() {
    let changed = |pointer: &str, value: Value| {
        let mut json = run_json(0);
        *json.pointer_mut(pointer).expect("the field exists") = value;
        json.to_string()
    };
    let hgrm = hgrm_text();
    for (text, expected) in [
        ("\n", "it is empty"),
        ("increment: connections 4", "it is not a result of dkc-bench"),
        ("{\"nodes\": []}", "it is not a result of dkc-bench"),
        (&RELEASED_RUN[..200], "not one complete JSON object"),
        (&"{\"a\":".repeat(1_000), "not one complete JSON object"),
        (&changed("/timeline/3/requests", json!(-1)), ".timeline[3].requests is not a number from 0"),
        (&changed("/timeline/3/requests", json!(1e20)), ".timeline[3].requests is not a number from 0"),
        (&changed("/timeline/3", json!({})), "missing field `start_seconds` at line 1 column"),
        (&changed("/operations/increment/latency_micros", json!({})), "latency_micros.p50 is missing"),
        (&changed("/operations/increment/latency_micros/p99", Value::Null), "null, expected f64 at line 1 column"),
        (&changed("/environment/command_line", json!("a")), "expected a sequence at line 1 column"),
        (&hgrm[..hgrm.find('#').expect("a footer")], "it is cut off"),
        ("Value\n\n1 0.5 1\nNaN 0.6 2\n", "line 4 does not begin with three numbers"),
        ("Value\n1 0.5 1\n2 0.4 2\n", "line 3 is out of order"),
    ] {
        let error = format!("{:#}", report("a", text).expect_err(expected));
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn clusters_are_named_by_their_stores_if_a_node_has_several() {
    let drawn = |stores: [Value; 2]| {
        let loads = json!([{ "name": "gets", "per_second": 5.0, "p99_micros": 7.0 }]);
        let clusters = stores.map(|stores| json!({ "stores": stores, "shards": 48, "loads": loads }));
        let [_, svg] =
            report("clusters.json", &json!({ "nodes": 3, "clusters": clusters }).to_string()).expect("valid");
        svg
    };
    let curve = drawn([json!(1), json!(8)]);
    assert!(
        ["Numbers of stores", ">1 store, 48 shards<", ">8 stores, 48 shards<"].iter().all(|text| curve.contains(text)),
        "{curve}"
    );
    let released = drawn([Value::Null, Value::Null]);
    assert!(released.contains("Numbers of shards") && released.contains(">48 shards<"), "{released}");
    assert_eq!(drawn([json!(1), json!(1)]), released);
}

#[test]
fn text_and_page_name_the_cluster_the_steal_time_and_the_validation() {
    let topology = Topology {
        nodes: 3,
        stores: 24,
        shards: 48,
        replication_factor: Some(3),
        is_tls: true,
        connected_nodes: 3,
        connected_stores: 4,
        loaded_shards: 8,
        leading_stores: Some(24),
    };
    let measured = Measured { steal: Some(Steal { seconds: 0.25, percent: 2.5 }), ..measured(Duration::ZERO) };
    for (flags, verdict) in [(&[][..], "not validated: the run had no"), (&["--validate"], "NOT VALIDATED")] {
        let (text, json) = text_and_json(&Plan::parse(flags).expect("valid"), topology, &measured);
        let [html, _] = report("a", &json.to_string()).expect("valid");
        for expected in [
            "3 nodes, 24 stores, 48 shards, replication factor 3, TLS; connections to 4 stores of 3 nodes",
            "2.5 % of the CPU time (0.25 s)",
            "CPUs for 2.5 % of the time",
            "--route loads only 8 of 48 shards (16 %)",
            verdict,
        ] {
            assert!(text.contains(expected) && html.contains(expected), "{expected}: {text}");
        }
    }
}

/// The text, the JSON, and the two pages of a run with this validation.
fn validated(flags: &[&str], validation: &Validation) -> (String, Value, [String; 2]) {
    let (plan, measured) = (&Plan::parse(flags).expect("valid"), &measured(Duration::ZERO));
    let (topology, environment) = (Topology::default(), &Environment::new(None));
    let run = Report { plan, addresses: &[], topology, measured, validation: Some(validation), environment };
    let mut text = Vec::new();
    run.text(&mut text).expect("a Vec");
    (String::from_utf8(text).expect("text"), run.json(), report("a", &run.json().to_string()).expect("valid"))
}

#[test]
fn a_failed_validation_comes_before_all_charts() {
    for wrong in [0, 1] {
        let (_, _, pages) = validated(&["--validate"], &Validation { wrong, ..Validation::default() });
        for page in pages {
            let (top, _) = page.split_once("<polyline").expect("a chart");
            assert_eq!([top.contains("Validation failed"), top.contains("NOT VALID: 1 counts")], [wrong > 0; 2]);
        }
    }
}

#[test]
fn text_and_page_say_that_the_validation_includes_the_warm_up_and_json_does_not() {
    for (warm_up, expected) in [("1", "4035 increments including the warm-up, every"), ("0", "4035 increments, every")]
    {
        let validation = Validation { acknowledged: 4_035, ..Validation::default() };
        let (text, json, [html, _]) = validated(&["--validate", "--warmup", warm_up], &validation);
        assert!(text.contains(expected) && html.contains(expected), "{text}");
        assert_eq!(
            json["validation"]["verdict"],
            "validated: 4035 increments, every count equals what was acknowledged"
        );
    }
}

#[test]
fn a_closed_loop_warns_if_a_thread_of_the_generator_had_no_idle_time() {
    for (percent, millis, was_limit) in [(97.0, 5_000, true), (70.0, 5_000, false), (97.0, 20, false)] {
        let mut measured = measured(Duration::ZERO);
        (measured.cost.busiest_thread_percent, measured.cost.elapsed) = (percent, Duration::from_millis(millis));
        let (text, json) = text_and_json(&Plan::parse(&[]).expect("valid"), Topology::default(), &measured);
        let [html, _] = report("a", &json.to_string()).expect("valid");
        assert_eq!([text, html].map(|page| page.contains("the generator was the limit")), [was_limit; 2]);
        assert_eq!(json["generator"]["was_limit"], was_limit);
    }
}

#[test]
fn outages_are_drawn_by_node() {
    let [html, svg] = report("a", &run_with_outages().to_string()).expect("valid");
    assert!(html.contains("<td>node 2</td><td>db:1</td><td>1.0 s</td><td>2.5 s</td><td>reset</td>"), "{html}");
    assert!(html.contains("<td>4.0 s</td><td>not back</td>") && svg.contains(">node 3</text>"), "{html}");
    assert_eq!(svg.matches("<rect class=\"c4\"").count(), 2);
    assert!(!report("a", &run_json(0).to_string()).expect("valid")[0].contains("broken connections"));
}

#[test]
fn the_speed_up_is_drawn_beside_the_ideal_line_and_shaded_where_cores_lack() {
    let mut json = json_of_results();
    let [html, svg] = report("a", &json.to_string()).expect("valid");
    let row = "<td>routed batches of 1,024, 16 shards</td><td>8</td><td>60</td><td>1.20</td><td>4.00</td>";
    assert!(html.contains(&format!("{row}<td>23</td><td>60</td><td>too few cores, the generator</td>")), "{html}");
    assert!(html.contains("<td>45</td><td>190</td><td>the disk</td>") && html.contains("The disk has"), "{html}");
    assert!(html.contains("gets, 200 connections") && !html.contains("50 connections"), "{html}");
    assert!(svg.contains("events, 8 shards: 2.20 × with 8 stores") && svg.contains("at most 8.0 %"), "{svg}");
    assert_eq!(["class=\"ideal\"", "class=\"line c"].map(|class| svg.matches(class).count()), [1, 4]);
    // From 6 stores on, between 4 and 8.
    assert!(svg.contains("<rect class=\"crowded\" x=\"603.4\""), "{svg}");

    replace(&mut json, &|value| value.is_boolean().then_some(Value::Bool(false)));
    let [html, _] = report("a", &json.to_string()).expect("valid");
    assert!(!html.contains("class=\"crowded\"") && !html.contains("outnumber") && html.contains("class=\"ideal\""));
}

#[test]
fn a_control_is_drawn_even_for_a_single_cluster_and_only_if_it_was_measured() {
    let [html, svg] = report("a", &json_with_control().to_string()).expect("valid");
    let row = "<td>4</td><td>180</td><td>200</td><td>0.90 (0.80 to 1.10)</td>";
    assert!(html.contains(&format!("1,024</td>{row}<td></td>")), "{html}");
    assert!(html.contains(&format!("events</td>{row}<td>the generator</td>")) && html.contains("3 rounds"), "{html}");
    assert!(
        svg.contains(">4 stores: routed batches of 1,024 events<") && svg.contains(">0.90 (0.80 to 1.10)<"),
        "{svg}"
    );

    let pages = report("a", &json_of_results().to_string()).expect("valid");
    assert!(pages.iter().all(|page| !page.contains("separate servers")));
}

#[test]
fn the_ratio_and_the_speed_up_of_a_control_each_name_their_own_limit() {
    let [html, _] = report("a", &json_with_limited_speed_up().to_string()).expect("valid");
    for [of_ratio, of_speed_up] in [["", "the generator"], ["the generator", ""]] {
        let cells = format!("<td>{of_ratio}</td><td>2.00 (2.00 to 2.00)</td><td>{of_speed_up}</td>");
        assert!(html.contains(&cells), "{html}");
    }
}
