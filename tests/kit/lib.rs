//! What the tests of all crates share: the catalogue of mutants, and ways to shorten or skip a test.
//!
//! It may not depend on the product, apart from `dkc_mutant`: the tests of every crate would wait for that dependency.

#[cfg(test)]
#[path = "../environment.rs"]
mod environment;
pub mod mutant;
mod size;
mod skip;

pub use size::size;
pub use skip::skip;
