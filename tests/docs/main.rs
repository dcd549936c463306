//! Compares the documentation with the product: numbers, tables, and examples that people copy.

#[path = "../environment.rs"]
mod environment;
mod protocol;
mod settings;

const README: &str = include_str!("../../README.md");
const CONTRIBUTING: &str = include_str!("../../docs/CONTRIBUTING.md");
const LIMITS: &str = include_str!("../../docs/reference/limits.md");

#[test]
fn the_documents_name_the_oldest_rust_that_works() {
    let sentence = concat!("Rust ", env!("CARGO_PKG_RUST_VERSION"), " or later");
    assert!(README.contains(sentence), "README.md does not say `{sentence}`");
    assert!(CONTRIBUTING.contains(sentence), "CONTRIBUTING.md does not say `{sentence}`");
}
