//! The ratio of two contestants that take turns. It is taken within each round, so that both see the same noise.

use serde::{Deserialize, Serialize};

/// A ratio of two contestants over all rounds. JSON has null for a ratio to zero, so `R` is an `Option` where that is read.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub(crate) struct Ratio<R = f64> {
    pub(crate) name: String,
    pub(crate) median: R,
    pub(crate) min: R,
    pub(crate) max: R,
}

impl Ratio {
    /// `rounds` has the ratio within each round. There is at least one.
    pub(crate) fn new(name: String, rounds: Vec<f64>) -> Ratio {
        let fold = |start, pick: fn(f64, f64) -> f64| rounds.iter().copied().fold(start, pick);
        Ratio { name, min: fold(f64::INFINITY, f64::min), max: fold(0.0, f64::max), median: median(rounds) }
    }
}

/// The median. There is at least one number.
pub(crate) fn median(mut numbers: Vec<f64>) -> f64 {
    numbers.sort_by(f64::total_cmp);
    let middle = numbers.len() / 2;
    if numbers.len() % 2 == 1 { numbers[middle] } else { (numbers[middle - 1] + numbers[middle]) / 2.0 }
}
