//! `cargo xtask`: the maintenance tasks of this repository, with a file for each command.
//!
//! - [`check`]: everything that a change must pass, the same on a developer's machine and in `.ci/run`.
//! - [`clients`]: tests the clients for C, Python and Go.
//! - [`codegen`]: generates the committed Rust code from the schema.
//! - [`console`]: tests the console in a browser, and makes its screenshot.
//! - [`libdkc`]: builds and installs the C library.
//! - [`long_tests`]: faults, fuzzers, mutants, upgrades and other long tests.
//! - [`manual`]: makes man pages and shell completions.
//! - [`measure`]: instruction counts, and comparisons with Redis.
//! - [`monitoring`]: checks the alerts, the dashboard and the metrics with promtool.
//! - [`package`]: builds the Debian package and the tarball.
//!
//! All commands run other programs in the root of the repository, with [`process`], and print their command lines.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "a tool that runs programs and edits files")]

mod check;
mod clients;
mod codegen;
mod console;
#[path = "../../dkc-bench/src/crash.rs"]
mod crash;
#[cfg(test)]
#[path = "../../../tests/environment.rs"]
mod environment;
mod executables;
mod guards;
mod long_tests;
mod manual;
mod measure;
mod monitoring;
mod package;
mod process;
#[path = "../../dkc-bench/src/reserved_address.rs"]
mod reserved_address;
mod server;

use anyhow::{Context, Result};
use clap::{Parser, Subcommand};
use long_tests::{chaos, fuzz, long, mutants, upgrade};
use measure::{capacity, chart, compare_redis, instructions};
use package::libdkc;
use std::path::Path;
use std::process::ExitCode;

/// Maintenance tasks for this repository.
#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask", version)]
struct Flags {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    Capacity(capacity::Flags),
    Chaos(chaos::Chaos),
    Chart(chart::Flags),
    Check(check::Flags),
    Clients(clients::Flags),
    Codegen(codegen::Flags),
    CompareRedis(compare_redis::Flags),
    Console(console::Flags),
    Fuzz(fuzz::Flags),
    Instructions(instructions::Flags),
    Libdkc(libdkc::Flags),
    Long(long::Flags),
    Manual(manual::Flags),
    Monitoring(monitoring::Flags),
    Mutants(mutants::Flags),
    Package(package::Flags),
    Redelivery(clients::redelivery::Flags),
    Upgrade(upgrade::Flags),
}

fn main() -> ExitCode {
    match run(Flags::parse().command) {
        Ok(()) if crash::is_reported() => ExitCode::FAILURE,
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(command: Command) -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    std::env::set_current_dir(&root).with_context(|| format!("cannot work in {}", root.display()))?;
    match command {
        Command::Capacity(flags) => capacity::run(&flags),
        Command::Chaos(flags) => chaos::chaos(&flags),
        Command::Chart(flags) => chart::run(&flags),
        Command::Check(flags) => check::run(&flags),
        Command::Clients(flags) => clients::run(&flags),
        Command::Codegen(flags) => codegen::run(&flags),
        Command::CompareRedis(flags) => compare_redis::run(&flags),
        Command::Console(flags) => console::run(&flags),
        Command::Fuzz(flags) => fuzz::run(&flags),
        Command::Instructions(flags) => instructions::run(&flags),
        Command::Libdkc(flags) => libdkc::run(&flags),
        Command::Long(flags) => long::run(&flags),
        Command::Manual(flags) => manual::run(&flags),
        Command::Monitoring(flags) => monitoring::run(&flags),
        Command::Mutants(flags) => mutants::run(&flags),
        Command::Package(flags) => package::run(&flags),
        Command::Redelivery(flags) => clients::redelivery::run(&flags),
        Command::Upgrade(flags) => upgrade::run(&flags),
    }
}
