//! `dkc-sim`: runs the simulator from the command line.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "a tool reads clocks and starts threads")]

mod core;
mod mutants;
mod swarm;

use std::collections::BTreeMap;
use std::io::Write;
use std::process::ExitCode;

use clap::Parser;
use dkc_sim::args::{Args, OtherWorld};
use dkc_sim::{
    Report, Sabotage, metered_seed, one_shard_seed, run, run_traced, search, seed_with_splits, sick_seed, slow_seed,
};
use dkc_testkit::mutant::{self, Mutant};

use swarm::{SeedRange, SwarmResult, print_event_counts, swarm};

/// An ordinary sweep adds a metered world to one in this many seeds.
const METERED_EVERY: u64 = 4;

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
        return exit_code(search_mutants(&args));
    }
    match (args.seed, args.runs, args.minutes) {
        (Some(seed), None, None) => one(seed, sabotage),
        _ => many(&args, sabotage),
    }
}

/// Returns whether all bugs were found, and their seeds saved if that was asked for.
fn search_mutants(args: &Args) -> bool {
    let only = args.only.as_deref().unwrap_or_default();
    let (first, runs_max) = (args.seed.unwrap_or(0), args.runs.unwrap_or(1_000));
    let mut seeds: BTreeMap<_, _> = mutant::all().filter_map(|one| Some((one.name, one.stored_seed()?))).collect();
    // A bug that other tests have to find is searched for only by its whole name, or if it has a stored seed.
    let is_simulated = |one: &Mutant| one.stored_seed().is_some() || mutant::simulated().any(|other| other == one);
    let wanted = mutant::all().filter(|one| one.name == only || (one.name.contains(only) && is_simulated(one)));
    let wanted: BTreeMap<_, _> = wanted.map(|one| (one.name, one)).collect();
    let are_found = mutants::catch_mutants(wanted.into_values(), |mutant| {
        let search = search(mutant, first, runs_max);
        seeds.extend(search.found.is_some().then_some((mutant.name, search.seed)));
        search
    });
    let Some(path) = &args.save_seeds else { return are_found };
    let lines: Vec<String> = seeds.iter().map(|(name, seed)| format!("{name} {seed}\n")).collect();
    let saved = std::fs::write(path, lines.concat());
    saved.inspect_err(|error| eprintln!("error: cannot write {}: {error}", path.display())).is_ok() && are_found
}

fn exit_code(is_well: bool) -> ExitCode {
    if is_well { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn one(seed: u64, sabotage: Sabotage) -> ExitCode {
    let result = run_traced(seed, sabotage, Some(Box::new(print_line)));
    print_line(&result.as_ref().map_or_else(ToString::to_string, |report| format!("{report:#?}")));
    exit_code(result.is_ok())
}

/// Ignores errors, so that a trace can be piped into `head`.
fn print_line(line: &str) {
    _ = writeln!(std::io::stdout(), "{line}");
}

fn many(args: &Args, sabotage: Sabotage) -> ExitCode {
    let &Args { seed: first, runs, minutes, jobs, keep_going, .. } = args;
    let range = SeedRange { first, runs, minutes, runs_default: 1_000, jobs, keep_going };
    let run = |number| {
        let seed = match (args.one_node, args.splits) {
            (true, _) => 4 * number,
            (_, true) => seed_with_splits(number),
            _ if args.slow => slow_seed(number),
            _ if args.sick => sick_seed(number),
            _ if args.metered => metered_seed(number),
            _ if args.one_shard => one_shard_seed(number),
            _ => number,
        };
        match sabotage {
            Sabotage::None if seed == number && number % METERED_EVERY == 0 && !args.one_node => {
                let mut report = run(seed)?;
                report.add(&run(metered_seed(number / METERED_EVERY))?);
                Ok(report)
            }
            Sabotage::None => run(seed),
            _ => dkc_sim::run_sabotaged(seed, sabotage),
        }
    };
    let SwarmResult { runs, report, violations, seconds, .. } = swarm(&range, run, Report::add);
    println!("{:.0} runs/s, {:.0} events a run", runs as f64 / seconds, report.events as f64 / runs.max(1) as f64);
    print_event_counts(report.event_counts());
    let hours = report.virtual_micros as f64 / 3.6e9;
    println!("{runs} runs, {hours:.1} virtual hours, {} violations", violations.len());
    exit_code(violations.is_empty())
}
