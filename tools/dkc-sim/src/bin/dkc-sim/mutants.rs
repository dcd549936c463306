//! `--mutants`: injects known bugs, one after another, and reports how soon the simulator finds each.

use dkc_testkit::mutant::{Mutant, Search};

/// Why this build cannot search for mutants. A failed assertion counts as noticed, so panics have to unwind.
pub(crate) const MISSING: Option<&str> = match (dkc_mutant::ENABLED, cfg!(panic = "unwind")) {
    (true, true) => None,
    (false, _) => Some("this build has no mutants"),
    (true, false) => Some("this build aborts at the first assertion that notices a mutant"),
};

/// Prints for each injected bug how many runs and steps it took to find it. Returns whether all were found.
pub(crate) fn catch_mutants<'a>(
    mutants: impl IntoIterator<Item = &'a Mutant>,
    mut search: impl FnMut(&Mutant) -> Search,
) -> bool {
    println!("{:<46} {:>6} {:>10}  caught by", "mutant", "runs", "steps");
    let (mut survivors, mut took) = (0, Vec::new());
    for mutant in mutants {
        let Search { found, runs, steps, .. } = search(mutant);
        let what = match &found {
            Some(what) => what.lines().next().unwrap_or_default().to_owned(),
            None => format!("SURVIVES: {}", mutant.what),
        };
        println!("{:<46} {runs:>6} {steps:>10}  {what}", mutant.name);
        survivors += usize::from(found.is_none());
        took.push(steps);
    }
    took.sort_unstable();
    let median = took.get(took.len() / 2).copied().unwrap_or_default();
    println!("{} mutants, {survivors} survivors, {median} steps for each (median)", took.len());
    survivors == 0
}
