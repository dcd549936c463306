//! The seed with which the simulator of whole nodes has last found each bug. Searches try it first.
//!
//! A change of engine or simulator makes seeds stale. Then searches only take longer. This writes the file again:
//!
//! ```text
//! cargo run --profile sim -p dkc-sim --features mutants -- --mutants --runs 6000 --save-seeds tests/kit/mutant/seeds.txt
//! ```

#![allow(clippy::disallowed_methods, reason = "only tests and the simulator's search read the file")]

use super::Mutant;
use std::sync::LazyLock;

/// A line for each bug: its name, a space, and the seed. It is read at run time, so that new seeds rebuild no test.
static SEEDS: LazyLock<String> = LazyLock::new(|| {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/mutant/seeds.txt");
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("cannot read {path}: {error}"))
});

impl Mutant {
    /// The seed that has last found this bug.
    #[must_use]
    pub fn stored_seed(&self) -> Option<u64> {
        SEEDS.lines().find_map(|line| line.strip_prefix(self.name)?.strip_prefix(' ')?.parse().ok())
    }
}

#[cfg(test)]
mod tests {
    use crate::mutant::seeds::*;

    #[test]
    fn every_stored_seed_belongs_to_a_bug() {
        let line_of = |mutant: &Mutant| Some(format!("{} {}", mutant.name, mutant.stored_seed()?));
        let known: Vec<String> = crate::mutant::all().filter_map(line_of).collect();
        assert_eq!(SEEDS.lines().find(|line| !known.iter().any(|one| one == line)), None);
    }
}
