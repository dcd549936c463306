//! `dkc-sim core`: runs the simulator of the Raft core.

use dkc_sim::args::CoreArgs;
use dkc_sim::consensus::{self, Report};
use dkc_testkit::mutant;

use super::mutants::catch_mutants;
use super::swarm::{SeedRange, SwarmResult, print_event_counts, swarm};

/// How many strings of bytes shrinking may try.
const SHRINK_TRIES_MAX: usize = 50_000;

/// Returns whether no law was broken, or, with `--mutants`, whether every injected bug was found.
pub(crate) fn run(args: &CoreArgs) -> bool {
    if args.mutants {
        let (first, runs_max) = (args.seed.unwrap_or(0), args.runs.unwrap_or(20_000));
        return catch_mutants(mutant::CORE, |mutant| consensus::search(mutant, first, runs_max));
    }
    if let Some(choices) = args.every {
        return every(choices);
    }
    match (args.seed, args.runs, args.minutes) {
        (Some(seed), None, None) => one(seed, args.shrink),
        _ => many(args),
    }
}

/// Runs a seed and prints every event. With `shrink`, a failing run is made small first.
fn one(seed: u64, shrink: bool) -> bool {
    let mut bytes = consensus::bytes_of(seed);
    if shrink && consensus::run(seed).is_err() {
        let fails = |bytes: &[u8]| consensus::run_bytes(bytes.to_vec(), None).is_err();
        bytes = consensus::shrink(bytes, SHRINK_TRIES_MAX, fails);
        println!("{} bytes: {bytes:?}", bytes.len());
    }
    match consensus::run_bytes(bytes, Some(Box::new(|event| println!("{event}")))) {
        Ok(report) => {
            println!("{report:#?}");
            true
        }
        Err(violation) => {
            println!("{violation}");
            false
        }
    }
}

/// Tries every sequence of this many choices.
fn every(choices: usize) -> bool {
    match consensus::run_every(choices) {
        Ok(runs) => {
            println!("{runs} sequences of up to {choices} choices, no violation");
            true
        }
        Err(violation) => {
            println!("{violation}");
            false
        }
    }
}

fn many(args: &CoreArgs) -> bool {
    let &CoreArgs { seed: first, runs, minutes, jobs, .. } = args;
    let range = SeedRange { keep_going: false, first, runs, minutes, runs_default: 10_000, jobs };
    let SwarmResult { runs, mut report, violations, seconds, jobs } = swarm(&range, consensus::run, Report::add);
    println!("{:.1} million steps a minute, on {jobs} threads", report.steps as f64 / seconds * 60.0 / 1e6);
    print_event_counts(report.event_counts());
    println!("{runs} runs, highest term {}, {} violations", report.term_max, violations.len());
    violations.is_empty()
}
