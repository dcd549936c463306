//! `dkc-sim`: runs the simulator from the command line.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "a tool reads clocks and starts threads")]

mod core;
mod mutants;
mod swarm;

use std::io::Write;
use std::process::ExitCode;

use clap::Parser;
use dkc::mutant;
use dkc::sim::{Report, Sabotage, World, run, search, seed_with_splits};
use dkc_sim::{Args, OtherWorld};

use swarm::{SeedRange, SwarmResult, print_event_counts, swarm};

fn main() -> ExitCode {
    let args = Args::parse();
    let sabotage = args.sabotage.unwrap_or_default();
    let wants_mutants = args.mutants || matches!(&args.world, Some(OtherWorld::Core(core)) if core.mutants);
    if let Some(why) = mutants::MISSING.filter(|_| wants_mutants) {
        eprintln!("error: {why}; use cargo run --profile sim -p dkc-sim --features mutants");
        return ExitCode::from(2);
    }
    if let Some(OtherWorld::Core(args)) = &args.world {
        return exit_code(core::run(args));
    }
    if args.mutants {
        let only = args.only.as_deref().unwrap_or_default();
        let (first, runs_max) = (args.seed.unwrap_or(0), args.runs.unwrap_or(1_000));
        let wanted =
            mutant::NODE.iter().chain(mutant::CLUSTER).chain(mutant::TURN).filter(|mutant| mutant.name.contains(only));
        // A bug that other tests have to find is searched for only by its whole name.
        let of_tests = [mutant::CAUGHT_BY_TESTS, mutant::SPLITS, mutant::COMPRESSION].into_iter().flatten();
        let wanted = wanted.chain(of_tests.filter(|mutant| mutant.name == only));
        return exit_code(mutants::catch_mutants(wanted, |mutant| search(mutant, first, runs_max)));
    }
    match (args.seed, args.runs, args.minutes) {
        (Some(seed), None, None) => one(seed, sabotage),
        _ => many(&args, sabotage),
    }
}

fn exit_code(is_well: bool) -> ExitCode {
    if is_well { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn one(seed: u64, sabotage: Sabotage) -> ExitCode {
    let world = World::new(seed, sabotage, Some(Box::new(print_line)));
    let result = world.run();
    print_line(&result.as_ref().map_or_else(ToString::to_string, |report| format!("{report:#?}")));
    exit_code(result.is_ok())
}

/// Ignores errors, so that a trace can be piped into `head`.
fn print_line(line: &str) {
    _ = writeln!(std::io::stdout(), "{line}");
}

fn many(args: &Args, sabotage: Sabotage) -> ExitCode {
    let &Args { seed: first, runs, minutes, jobs, .. } = args;
    let range = SeedRange { first, runs, minutes, runs_default: 1_000, jobs };
    let run = |number| {
        let seed = match (args.one_node, args.splits) {
            (true, _) => 4 * number,
            (_, true) => seed_with_splits(number),
            _ => number,
        };
        match sabotage {
            Sabotage::None => run(seed),
            _ => dkc::sim::run_sabotaged(seed, sabotage),
        }
    };
    let SwarmResult { runs, report, violations, seconds, .. } = swarm(&range, run, Report::add);
    println!("{:.0} runs/s, {:.0} events a run", runs as f64 / seconds, report.events as f64 / runs.max(1) as f64);
    print_event_counts(report.event_counts());
    let hours = report.virtual_micros as f64 / 3.6e9;
    println!("{runs} runs, {hours:.1} virtual hours, {} violations", violations.len());
    exit_code(violations.is_empty())
}
