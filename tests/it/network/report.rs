//! The figures and conditions of a case.

use std::fmt::{Debug, Display};
use std::time::Instant;

pub(super) struct Report {
    pub(super) case: &'static str,
    unmet: Vec<String>,
}

impl Report {
    /// Runs a case, and then fails if a condition was not met.
    pub(super) fn run(case: &'static str, run: impl FnOnce(&mut Report)) {
        let (mut report, began) = (Report { case, unmet: Vec::new() }, Instant::now());
        println!();
        run(&mut report);
        print!("  after {:.0?}: ", began.elapsed());
        assert!(report.unmet.is_empty(), "{case}: {}", report.unmet.join("; "));
    }

    /// Prints a figure that has a condition.
    pub(super) fn check(&mut self, what: &str, value: impl Display, is_met: bool) {
        println!("  {:<7}{what:<52}{value}", if is_met { "ok" } else { "FAILED" });
        if !is_met {
            self.unmet.push(what.to_owned());
        }
    }

    pub(super) fn at_most<T: Copy + Debug + PartialOrd>(&mut self, what: &str, value: T, limit: T) {
        self.check(what, format!("{value:.2?} (at most {limit:?})"), value <= limit);
    }
}

/// Prints a figure that has no condition.
pub(super) fn figure(what: &str, value: impl Display) {
    println!("         {what:<52}{value}");
}
