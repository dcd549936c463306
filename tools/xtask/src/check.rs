//! `cargo xtask check`: everything that a change must pass.
//!
//! Every step runs, even after one has failed, so that a single run shows everything that needs a fix.

use crate::process::{cargo, run as run_program};
use crate::{codegen, guards};
use anyhow::{Result, ensure};
use std::path::Path;
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

/// Run all checks that a change must pass: formatting, lints, dependency rules, tests, documentation and licences.
#[derive(clap::Args)]
pub(crate) struct Flags {
    /// Skip the tests, for example because you have already run them.
    #[arg(long)]
    no_test: bool,
    /// Skip these steps.
    #[arg(long, value_name = "STEP", num_args = 1.., value_parser = STEPS.map(|(name, _)| name))]
    skip: Vec<String>,
    /// Run only these steps.
    #[arg(value_parser = STEPS.map(|(name, _)| name))]
    steps: Vec<String>,
}

/// How a step ended, if it did not fail.
pub(crate) enum Outcome {
    /// It found nothing wrong.
    Passed,
    /// It could not run here, for this reason.
    Skipped(String),
}

type Step = fn() -> Result<Outcome>;

/// In the order in which they run: quick steps first.
const STEPS: [(&str, Step); 11] = [
    ("fmt", fmt),
    ("codegen", codegen::check),
    ("deny", deny),
    ("trees", guards::trees),
    ("clippy", clippy),
    ("features", features),
    ("tidy", tidy),
    ("test", test),
    ("simulator", simulator),
    ("benches", benches),
    ("docs", docs),
];

pub(crate) fn run(flags: &Flags) -> Result<()> {
    let mut ended = Vec::new();
    for (name, step) in STEPS {
        let wanted = flags.steps.is_empty() || flags.steps.iter().any(|wanted| wanted == name);
        let skipped = flags.skip.iter().any(|skipped| skipped == name) || (flags.no_test && name == "test");
        // `tidy` is one of the tests, so it runs by itself only if it is named.
        if !wanted || skipped || (name == "tidy" && flags.steps.is_empty()) {
            continue;
        }
        println!("\n== {name}");
        let start = Instant::now();
        let result = step();
        if let Err(error) = &result {
            println!("{error:#}");
        }
        ended.push((name, result, start.elapsed()));
    }
    summarize(&ended)
}

/// Prints a table of steps. Fails if one of them has failed.
pub(crate) fn summarize(ended: &[(&str, Result<Outcome>, Duration)]) -> Result<()> {
    let width = ended.iter().map(|(name, ..)| name.len()).fold("step".len(), usize::max);
    println!("\n{:<width$} {:>8}  result", "step", "seconds");
    for (name, result, took) in ended {
        let text = match result {
            Ok(Outcome::Passed) => "passed".to_owned(),
            Ok(Outcome::Skipped(reason)) => format!("skipped: {reason}"),
            Err(error) => format!("FAILED: {error}"),
        };
        println!("{name:<width$} {:>8.1}  {text}", took.as_secs_f64());
    }

    let failed = ended.iter().filter(|(_, result, _)| result.is_err()).count();
    ensure!(failed == 0, "{failed} of {} steps failed", ended.len());
    Ok(())
}

fn fmt() -> Result<Outcome> {
    cargo(&["fmt", "--all", "--check"])?;
    // The fuzzers are a workspace of their own.
    cargo(&["fmt", "--manifest-path", "tools/fuzz/libfuzzer/Cargo.toml", "--check"])?;
    Ok(Outcome::Passed)
}

fn clippy() -> Result<Outcome> {
    cargo(&["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"])?;
    Ok(Outcome::Passed)
}

/// Lints the library with each set of features that users build. The whole workspace is linted with all features at
/// once, which hides code that is unused, or does not compile, without one of them.
fn features() -> Result<Outcome> {
    let package = ["clippy", "--package", "distributed-key-counter", "--lib"];
    // The server, the smallest client, and everything but the server.
    let selections = [
        &["--bins"][..],
        &["--no-default-features"],
        &["--no-default-features", "--features", "node-file,redis,sim,tls,tokio"],
    ];
    for features in selections {
        cargo(&[&package, features, &["--", "-D", "warnings"]].concat())?;
    }
    Ok(Outcome::Passed)
}

/// The test that guards the structure of the code.
fn tidy() -> Result<Outcome> {
    cargo(&["test", "--package", "dkc-tidy"])?;
    Ok(Outcome::Passed)
}

fn test() -> Result<Outcome> {
    cargo(&["test", "--workspace"])?;
    Ok(Outcome::Passed)
}

/// The tests of the simulator that are too slow for the default suite.
fn simulator() -> Result<Outcome> {
    cargo(&["test", "--workspace", "--test", "quick", "--", "--ignored", "sim::"])?;
    Ok(Outcome::Passed)
}

/// Runs each benchmark for a moment, to see that it still works.
fn benches() -> Result<Outcome> {
    if !Path::new("benches").is_dir() {
        return Ok(Outcome::Skipped("there are none".to_owned()));
    }
    cargo(&["test", "--workspace", "--bench", "*", "--", "--test"])?;
    Ok(Outcome::Passed)
}

fn docs() -> Result<Outcome> {
    run_program("cargo", &["doc", "--workspace", "--no-deps"], &[("RUSTDOCFLAGS", "-D warnings")])?;
    Ok(Outcome::Passed)
}

/// Checks licences, banned crates and sources. Not security advisories: their database needs the network.
fn deny() -> Result<Outcome> {
    let found = Command::new("cargo").args(["deny", "--version"]).output().map(|output| output.status);
    ensure!(
        found.as_ref().is_ok_and(ExitStatus::success),
        "cargo-deny not found; cargo install --locked cargo-deny --version 0.22.3"
    );
    cargo(&["deny", "check", "--hide-inclusion-graph", "licenses", "bans", "sources"])?;
    Ok(Outcome::Passed)
}
