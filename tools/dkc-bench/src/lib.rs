//! `dkc-bench`, the load generator. It is a library so that `tools/manpages` can describe its command line.
//!
//! | module | what it does |
//! |---|---|
//! | `args`, `plan` | the command line, and the checked and completed plan that is made from it |
//! | `mix`, `distribution`, `stream` | choose operations and keys from a seed, so that each run can be repeated |
//! | `namespace` | looks the namespace up, and follows its periods |
//! | `event_ids` | the ids of events, which differ between runs |
//! | `schedule` | when the requests of an open loop are due |
//! | `generator`, `connection`, `socket` | the event loop of a thread, one of its connections, and that one's socket |
//! | `redial`, `outages` | dials broken connections again; records and prints when each node was lost |
//! | `topology`, `owners` | the cluster's nodes, stores and replication factor; which store owns a key |
//! | `key_list` | draws from the keys of one store |
//! | `control` | the connection and the client for requests before and after a run |
//! | `protocol`, `dkc_protocol` | what the generator needs of a server's protocol, and its implementation for dkc |
//! | `run`, `tally`, `timeline` | starts and joins the threads; what they measure, in all and second by second |
//! | `validate` | reads all counts afterwards, and compares them with the acknowledged increments |
//! | `ledger`, `resend` | what became of each increment; sends events without an answer again |
//! | `results` | prints and saves the results, and the machine they were measured on |
//! | `processor`, `steal` | the processor time of servers on this machine, and the machine's steal time |
//! | `consent` | asks before a run adds keys to a server that has some |
//! | `steady_state` | warms the logs up, and tells which state was measured |
//! | `compare` | compares dkc with Redis, Valkey and the limits of the machine |
//! | `clusters` | compares clusters with different numbers of shards or stores, and with separate servers |
//! | `memory` | measures the memory of a counter, the start after a crash, and the costs of a large table |
//! | `events` | measures rate and memory with event ids and holds |
//! | `commands` | measures the CPU time of ranks, listings, series and other commands |
//! | `latency` | measures the latency of a light client beside heavy loads |
//! | `process`, `local_cluster`, `reserved_address` | start the servers and clusters of these commands, on free ports |
//! | `crash` | finds out whether one of these servers has crashed |
//! | `report` | draws saved results as HTML or SVG |

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "a tool reads clocks and starts threads")]

mod args;
mod clusters;
mod commands;
mod compare;
mod consent;
mod control;
mod crash;
mod dkc_protocol;
#[cfg(test)]
#[path = "../../../tests/environment.rs"]
mod environment;
mod events;
mod latency;
mod load;
mod local_cluster;
mod memory;
mod namespace;
mod plan;
mod process;
mod protocol;
mod report;
mod resend;
mod reserved_address;
mod results;
mod run;
mod steady_state;
mod topology;
mod validate;

use args::{Args, Command, RunArgs};
use clap::{CommandFactory, FromArgMatches, builder::Resettable, error::ErrorKind};
use dkc::client::ClientError;
use dkc::types::plural::counted;
use plan::Plan;
use results::environment::Environment;
use results::output::Output;
use results::report::Report;
use run::Outcome;
use std::io::{self, Write};
use std::process::ExitCode;

/// The validation failed, a connection broke, or any other failure without an exit code of its own.
const EXIT_OTHER: u8 = 1;
const EXIT_UNREACHABLE: u8 = 3;

/// The definition of the command line.
#[must_use]
pub fn command() -> clap::Command {
    Args::command()
}

/// Environment variables that are empty count as not set, as for the server.
fn without_empty_variables(command: clap::Command) -> clap::Command {
    let is_empty = |arg: &clap::Arg| arg.get_env().and_then(std::env::var_os).is_some_and(|value| value.is_empty());
    let command = command.mut_args(|arg| if is_empty(&arg) { arg.env(Resettable::Reset) } else { arg });
    command.mut_subcommands(without_empty_variables)
}

/// Runs the program.
pub fn main() -> ExitCode {
    let matches = without_empty_variables(command()).get_matches();
    let args = Args::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let result = match args.command {
        Command::Run(args) => plan_and_execute(*args),
        Command::Compare(args) => compare::execute(&args),
        Command::Clusters(args) => {
            args.check().unwrap_or_else(|text| usage(text));
            clusters::execute(&args)
        }
        Command::Memory(args) => memory::execute(&args),
        Command::Large(args) => memory::large::execute(&args).map(|()| true),
        Command::Events(args) => events::execute(&args).map(|()| true),
        Command::Commands(args) => commands::execute(&args),
        Command::Latency(args) => latency::execute(&args),
        Command::WarmUp(args) => steady_state::execute(&args.options().timeout(args.timeout)),
        Command::Report(args) => report::execute(&args).map(|()| true),
    };
    match result {
        Ok(true) if !crash::is_reported() => ExitCode::SUCCESS,
        Ok(_) => ExitCode::from(EXIT_OTHER),
        Err(error) => {
            warn(&format!("{error:#}"));
            let is_unreachable = error
                .downcast_ref()
                .is_some_and(|error: &ClientError| error.is_outage() || matches!(error, ClientError::Tls { .. }));
            ExitCode::from(if is_unreachable { EXIT_UNREACHABLE } else { EXIT_OTHER })
        }
    }
}

/// Ends the program because its arguments contradict each other.
fn usage(text: String) -> ! {
    Args::command().error(ErrorKind::ValueValidation, text).exit()
}

/// Makes the plan, asks for consent, and runs. Returns whether everything succeeded.
fn plan_and_execute(args: RunArgs) -> anyhow::Result<bool> {
    let (output, yes) = (args.output.clone(), args.yes);
    let mut plan = Plan::new(args).unwrap_or_else(|text| usage(text));
    namespace::look_up(&mut plan)?;
    plan.check().unwrap_or_else(|text| usage(text));
    if consent::ask(&plan, yes)? { execute(plan, &output) } else { Ok(false) }
}

/// Runs and reports. Returns whether everything succeeded.
fn execute(mut plan: Plan, output: &Output) -> anyhow::Result<bool> {
    // The load averages must not include the run.
    let environment = Environment::new(None);
    let Outcome { addresses, topology, measured, mut control } = run::run(&mut plan)?;
    let (plan, addresses, measured) = (&plan, &addresses, &measured);

    // If the status, a file or the validation fails, the run has failed, but its figures are still valid.
    let mut failures = Vec::new();
    match measured.failures().count() {
        0 => {}
        breaks => failures.push(format!("{} broke during the run", counted(breaks, "connection"))),
    }
    let mut note = |error: anyhow::Error| failures.push(format!("{error:#}"));
    // The node of this connection may have restarted during the run.
    let status = control
        .status()
        .or_else(|_| control::reconnect(plan)?.status())
        .map_err(|error| note(anyhow::Error::new(error).context("cannot read the server's status")))
        .ok();
    results::hgrm::write_files(plan, &measured.tallies).unwrap_or_else(&mut note);
    let validate = || validate::validate(plan, &measured.records);
    let validation = plan.validate.then(validate).and_then(|validation| validation.map_err(&mut note).ok());

    let environment = &environment.with_server(status.as_ref());
    let report = Report { plan, addresses, topology, measured, validation: validation.as_ref(), environment };
    let written = output.write(&report.json(), |out| report.text(out));
    failures.iter().for_each(|text| warn(text));
    written?;
    Ok(failures.is_empty() && validation.is_none_or(|validation| validation.is_ok()))
}

/// Prints a message to standard error. If that is closed, the message is lost.
fn warn(text: &str) {
    let _ = writeln!(io::stderr(), "dkc-bench: {text}");
}
