//! Compares the documentation with the product: numbers, tables, and examples that people copy.

mod protocol;

use dkc::runtime::config;

const README: &str = include_str!("../../README.md");
const CONTRIBUTING: &str = include_str!("../../CONTRIBUTING.md");
const OPERATIONS: &str = include_str!("../../OPERATIONS.md");
/// The source of the metrics, which defines their names.
const METRICS: &str = include_str!("../../src/runtime/admin/exposition.rs");

#[test]
fn the_documents_name_the_oldest_rust_that_works() {
    let sentence = concat!("Rust ", env!("CARGO_PKG_RUST_VERSION"), " or later");
    assert!(README.contains(sentence), "README.md does not say `{sentence}`");
    assert!(CONTRIBUTING.contains(sentence), "CONTRIBUTING.md does not say `{sentence}`");
}

#[test]
fn every_flag_of_the_server_is_on_the_page_for_operators() {
    for flag in config::command().get_arguments() {
        let Some(name) = flag.get_long() else { continue };
        assert!(name == "help" || OPERATIONS.contains(&format!("--{name}")), "OPERATIONS.md does not mention --{name}");
    }
}

#[test]
fn alarms_are_about_metrics_that_exist() {
    let is_name = |letter: char| letter.is_ascii_lowercase() || letter == '_';
    let names = OPERATIONS.match_indices("dkc_").map(|(start, _)| OPERATIONS[start..].split(|c| !is_name(c)).next());
    // The file of the package begins like a metric.
    let names: Vec<&str> = names.flatten().filter(|name| *name != "dkc_").collect();
    assert!(names.len() > 10, "the alarms are where they are looked for");
    for name in names {
        assert!(METRICS.contains(&format!("\"{name}\"")), "there is no metric {name}");
    }
}
