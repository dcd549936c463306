//! Compares the documentation with the product: numbers, tables, and examples that people copy.

#[path = "../environment.rs"]
mod environment;
mod figures;
mod protocol;
mod settings;

const README: &str = include_str!("../../README.md");
const CONTRIBUTING: &str = include_str!("../../docs/CONTRIBUTING.md");
const CHART: &str = include_str!("../../benches/compare.svg");
const LIMITS: &str = include_str!("../../docs/reference/limits.md");

#[test]
fn the_documents_name_the_oldest_rust_that_works() {
    let sentence = concat!("Rust ", env!("CARGO_PKG_RUST_VERSION"), " or later");
    assert!(README.contains(sentence), "README.md does not say `{sentence}`");
    assert!(CONTRIBUTING.contains(sentence), "CONTRIBUTING.md does not say `{sentence}`");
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
