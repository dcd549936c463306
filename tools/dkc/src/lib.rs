//! `dkc`, the command-line client: increments, reads, bulk counting, and the status of a cluster.
//!
//! Results go to standard output, messages for people to standard error. The exit code tells the kind of failure
//! ([`args::EXIT_CODES`]). If a reader closes the pipe early (`dkc top | head`), that is not a failure. Without a
//! command, `dkc` starts a prompt on a terminal; otherwise it reads commands from standard input.
//!
//! The code is a library, which cargo can start to compile before its dependencies are finished. `tools/manpages` also
//! describes its command line, and `tools/fuzz` tests its reader of files.

#![allow(missing_docs, reason = "what is shown as help says it")]
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "a tool reads files and clocks")]

pub mod args;
mod backup;
mod commands;
mod connect;
mod count;
mod endpoints;
#[cfg(test)]
#[path = "../../../tests/environment.rs"]
mod environment;
mod export;
mod export_folder;
mod import;
mod input;
mod inspect;
mod interactive;
mod interrupt;
pub mod keys;
mod output;
pub mod reader;
mod requests;
mod restore;

use args::{Args, Command, ExpireArgs, Format, NodeCommand, ScopeUse, SessionCommand, TtlArgs, UsageError};
use clap::builder::Resettable;
use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, FromArgMatches};
use commands::operator::majority::MajorityNotice;
use commands::operator::{self, node_list};
use commands::{
    change, cluster, event, expiry, hot, namespace, programs, read, resolve, session, status, throttle, user,
};
use dkc::client::blocking::{Client, Surveyor};
use dkc::client::{ClientError, EventOptions, IncrementOptions, TimeToLive};
use dkc::types::error::ErrorCode;
use interactive::interpreter::Interpreter;
use interactive::{batch, prompt, usage};
use interrupt::Interrupt;
use output::terminal::JsonEscaper;
use output::{stdout, terminal};
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::process::ExitCode;
use std::time::Duration;

/// Timeout for a node's status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// Some input was skipped, or any other failure without an exit code of its own.
const EXIT_OTHER: u8 = 1;
const EXIT_USAGE: u8 = 2;
const EXIT_UNREACHABLE: u8 = 3;
const EXIT_REFUSED: u8 = 4;
const EXIT_UNKNOWN: u8 = 5;

/// The definition of the command line.
#[must_use]
pub fn command() -> clap::Command {
    Args::command()
}

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    ExitCode::from(report_result(start()))
}

/// Runs what the command line asks for. Returns the exit code.
fn start() -> anyhow::Result<u8> {
    programs::run_if_named()?;
    interrupt::ensure_default_effect()?;
    let (args, matches) = read_arguments();
    if matches.subcommand_name() == Some("user") {
        // clap copies a global --namespace into the subcommand, with a position that means nothing there.
        let command = without_empty_variables(Args::command()).mut_arg("namespace", |option| option.global(false));
        args::refuse_paired_permissions(command.try_get_matches().as_ref().unwrap_or(&matches))?;
    }
    let options = connect::options(&args, &matches)?;
    let Args { command, scope, output, .. } = args;
    let mut client = connect::client(&connect::with_operator_login(options.clone(), command.as_ref(), &matches)?);
    let Some(mut command) = command else {
        let mut interpreter = Interpreter::new(client, options, scope, output)?;
        return match (io::stdin().is_terminal(), io::stdout().is_terminal()) {
            (false, _) => batch::run(&mut interpreter),
            (true, true) => prompt::run(&mut interpreter),
            (true, false) => batch::no_command(),
        };
    };
    match command.apply_scope(&scope)? {
        ScopeUse::Selected => namespace::select(&mut client, &scope, command.consistency())
            .map_err(|error| usage::explain_namespace(error, &command, &scope))?,
        ScopeUse::Taken => {}
        ScopeUse::Unrelated => scope.refuse_period()?,
    }
    match command {
        Command::Incr { .. }
        | Command::Throttle(_)
        | Command::Reserve(_)
        | Command::Settle(_)
        | Command::Correct(_) => Ok(incr(&mut client, output, &command)),
        _ => run(&mut client, output, &command),
    }
}

/// Empty environment variables count as not set, as for the server: container managers often pass such variables.
fn without_empty_variables(command: clap::Command) -> clap::Command {
    let is_empty = |arg: &clap::Arg| arg.get_env().and_then(std::env::var_os).is_some_and(|value| value.is_empty());
    command.mut_args(|arg| if is_empty(&arg) { arg.env(Resettable::Reset) } else { arg })
}

/// Parses the command line and the environment. Ends the program after a usage error, or after printing help.
fn read_arguments() -> (Args, ArgMatches) {
    let arguments: Vec<_> = std::env::args_os().collect();
    let matches = without_empty_variables(Args::command()).try_get_matches_from(&arguments);
    let read = matches.and_then(|matches| {
        let mut args = Args::from_arg_matches(&matches)?;
        if let Some(Command::Export(export)) = &mut args.command {
            let is_asked = matches.value_source("output") == Some(ValueSource::CommandLine);
            export.output = is_asked.then_some(args.output);
        }
        Ok((args, matches))
    });
    read.unwrap_or_else(|error| usage::explain(error, &arguments).exit())
}

/// Runs `incr`, `throttle`, `reserve`, `settle` or `correct`. After a signal, it first reports whether the request may have been
/// applied.
fn incr(client: &mut Client, format: Format, command: &Command) -> u8 {
    // If signals cannot be caught, they end the program.
    let interrupt = Interrupt::listen().ok();
    interrupt.iter().for_each(|interrupt| interrupt.stop_calls(client));
    let code = report_result(run(client, format, command));
    let signal = interrupt.as_ref().and_then(Interrupt::signal);
    // An increment that was counted has not been stopped.
    if code == 0 { 0 } else { interrupt::exit_code_after(signal, code) }
}

/// Prints the error, if there is one. Returns the exit code.
fn report_result(result: anyhow::Result<u8>) -> u8 {
    match result {
        Ok(code) => code,
        Err(error) if is_closed_pipe(&error) => 0,
        Err(error) => {
            warn(&format!("{error:#}"));
            if let Some(ClientError::Unknown { id: Some(id), .. }) = error.downcast_ref() {
                warn(&format!("to find out whether it was applied: dkc resolve {id}"));
            }
            exit_code(&error)
        }
    }
}

/// Runs a command. Returns the exit code.
fn run(client: &mut Client, format: Format, command: &Command) -> anyhow::Result<u8> {
    let _notice = match command {
        // It shows an outage itself.
        Command::Node(NodeCommand::List { .. }) => None,
        Command::Node(_) | Command::Cluster(_) | Command::User(_) | Command::Namespace(_) | Command::Session(_) => {
            Some(MajorityNotice::start(client))
        }
        _ => None,
    };
    dispatch(client, format, command).map_err(|error| stdout::explain(error, command))
}

/// Runs a command, and returns the exit code. An arm that does not return has succeeded, and its output is flushed at
/// the end.
fn dispatch(client: &mut Client, format: Format, command: &Command) -> anyhow::Result<u8> {
    let mut out = JsonEscaper::new(io::BufWriter::new(stdout::lock()), format);
    let parse = |keys: &[std::ffi::OsString], escaped: bool| -> Result<Vec<Vec<u8>>, UsageError> {
        keys.iter().map(|key| keys::from_argument(key, escaped)).collect()
    };

    match command {
        // Commands that change or read keys.
        Command::Incr { key, delta, min, max, saturate, ttl, event, escaped } => {
            let keys = event::call_keys(key, &event.also, *escaped)?;
            if let Some(id) = &event.id {
                let options = EventOptions::default().minimum(*min).maximum(*max).id_ttl(event.id_ttl);
                return event::increment(client, &mut out, format, &keys, *delta, id.as_encoded_bytes(), options);
            }
            let options = IncrementOptions::default().minimum(*min).maximum(*max).saturate(*saturate).ttl(*ttl);
            return increment(client, &mut out, format, &keys[0], *delta, options);
        }
        Command::Set { key, count, ttl, escaped } => {
            let key = keys::from_argument(key, *escaped)?;
            change::set(client, &key, *count, *ttl)?;
            expiry::write_count(&mut out, format, &key, TimeToLive { count: *count, time_left: *ttl })?;
        }
        Command::Expire(ExpireArgs { key, lifetime, escaped }) => {
            let key = keys::from_argument(key, *escaped)?;
            expiry::write_ttl(&mut out, format, &key, Some(expiry::expire(client, &key, lifetime.0)?))?;
        }
        Command::Ttl(TtlArgs { key, escaped }) => {
            let key = keys::from_argument(key, *escaped)?;
            expiry::write_ttl(&mut out, format, &key, client.ttl(&key)?)?;
        }
        Command::Throttle(args) => return throttle::run(client, &mut out, format, args),
        Command::Reserve(args) => return event::holds::reserve(client, &mut out, format, args),
        Command::Settle(args) => return event::holds::settle(client, &mut out, format, args),
        Command::Release(args) => event::holds::release(client, &mut out, format, args)?,
        Command::Lookup(args) => event::holds::lookup(client, &mut out, format, args)?,
        Command::Holds(args) => event::holds::list(client, &mut out, format, args)?,
        Command::Usage(args) => event::metering::usage(client, &mut out, format, args)?,
        Command::Correct(args) => return event::correct(client, &mut out, format, args),
        Command::Erase(args) => event::metering::erase(client, &mut out, format, args)?,
        Command::Delete { prefix: Some(prefix), escaped, all_periods, .. } => {
            change::delete_prefix(client, &keys::from_argument(prefix, *escaped)?, *all_periods)?;
        }
        Command::Delete { keys, escaped, all_periods, .. } => {
            let keys = parse(keys, *escaped)?;
            output::write_one_or_many(&mut out, format, &change::delete(client, &keys, *all_periods)?)?;
        }
        Command::List { prefix, groups, sorted, escaped } => {
            drop(out);
            let prefix = prefix.as_ref().map_or(Ok(Vec::new()), |prefix| keys::from_argument(prefix, *escaped))?;
            return export::list(client, format, prefix, *groups, *sorted);
        }
        Command::Rank { key, around, escaped } => read::rank(client, &mut out, format, (&**key, *escaped), *around)?,
        Command::Get { keys, escaped, periods: Some(periods), .. } => {
            read::series(client, &mut out, format, &parse(keys, *escaped)?, *periods)?;
        }
        Command::Get { keys, escaped, periods: None, local, watch } => {
            return read::get(client, &mut out, format, &parse(keys, *escaped)?, *local, watch.interval());
        }
        Command::Top { k, count, last: Some(last), local, watch, .. } => {
            return read::trending(client, &mut out, format, count.unwrap_or(*k), *last, *local, watch.interval());
        }
        Command::Top { k, count, offset, periods, local, last: None, groups, watch } => {
            let (k, is_local, groups_only) = (count.unwrap_or(*k), *local, *groups);
            let rows = read::TopRows { k, offset: *offset, periods: *periods, is_local, groups_only };
            return read::top(client, &mut out, format, rows, watch.interval());
        }
        Command::Resolve { ids, keys, escaped } => {
            resolve::run(client, &mut out, format, &ids.0, &parse(keys, *escaped)?)?;
        }

        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut crate::command(), "dkc", &mut script);
            out.write_all(&script)?;
        }

        // Namespaces and sessions.
        Command::Namespace(command) => namespace::run(client, &mut out, format, command)?,
        Command::Session(SessionCommand::List { after, escaped }) => {
            let after = after.as_ref().map_or(Ok(Vec::new()), |name| session::name_of(name, *escaped))?;
            session::list(client, &mut out, format, after)?;
        }
        Command::Session(SessionCommand::Forget { names, escaped }) => return forget(client, names, *escaped),

        Command::Count(input) => return count::run(client, input),

        // Commands for operators.
        Command::Cluster(command) => {
            let code = cluster::run(client, &mut out, format, command)?;
            out.flush()?;
            return Ok(code);
        }
        Command::User(command) => {
            let code = user::run(client, &mut out, format, command)?;
            out.flush()?;
            return Ok(code);
        }
        Command::Node(command) => {
            let code = operator::run_node(client, &mut out, format, command)?;
            out.flush()?;
            return Ok(code);
        }
        Command::Hot(args) => return hot::run(client, &mut out, format, args),
        Command::Status { watch: true, .. } => return node_list::watch(client, &mut out, format),
        Command::Status { details, .. } => return print_status(client, &mut out, format, *details),

        // Commands that write or read files.
        Command::Export(args) => {
            drop(out);
            return if args.all { export_folder::export_all(client, args) } else { export::run(client, format, args) };
        }
        Command::Import(args) => {
            drop(out);
            let run = if args.all { export_folder::import_all } else { import::run };
            return run(client, format, args);
        }
        Command::Backup(args) => return backup::run(client, args),
        Command::Restore(args) => return restore::run(client, &mut out, format, args),
        Command::Inspect(what) => {
            drop(out);
            return inspect::run(format, what);
        }
    }

    out.flush()?;
    Ok(0)
}

/// Sends the increment of `incr`, and prints the result. Returns the exit code.
fn increment(
    client: &mut Client,
    out: &mut impl Write,
    format: Format,
    key: &[u8],
    delta: i64,
    options: IncrementOptions,
) -> anyhow::Result<u8> {
    match change::increment(client, key, delta, options)? {
        Ok(state) => expiry::write_count(out, format, key, state)?,
        Err(at_limit) => {
            // The exit code has to say that it was refused, even if nobody reads the output.
            let _ = at_limit.report(out, format, key).and_then(|()| out.flush());
            return Ok(EXIT_REFUSED);
        }
    }
    out.flush()?;
    Ok(0)
}

/// Runs `session forget`. Returns the exit code.
fn forget(client: &mut Client, names: &[std::ffi::OsString], escaped: bool) -> anyhow::Result<u8> {
    let within = namespace::session_name(client, "").into_bytes();
    let names = names.iter().map(|name| Ok([session::name_of(name, escaped)?, within.clone()].concat()));
    session::forget(client, &names.collect::<anyhow::Result<Vec<_>>>()?)
}

/// Runs `status`. Returns the exit code.
fn print_status(client: &Client, out: &mut impl Write, format: Format, details: bool) -> anyhow::Result<u8> {
    let mut surveyor = Surveyor::new(client.options().clone().timeout(client.timeout().min(STATUS_TIMEOUT)));
    let cluster = surveyor.survey()?;
    // Without a login, a secure node tells which nodes there are, and no more. They are not unreachable.
    let errors: Option<Vec<_>> = cluster.nodes.iter().map(|node| node.status.as_ref().err()).collect();
    if let Some(refusal) = errors.into_iter().flatten().find(|error| error.code() == Some(ErrorCode::Unauthenticated)) {
        return Err(refusal.clone().into());
    }
    let is_whole = status::write(out, format, &cluster, surveyor.disk_io(), surveyor.quotas(), details)?;
    out.flush()?;
    cluster.status.iter().for_each(endpoints::warn_if_stale);
    Ok(if is_whole { 0 } else { EXIT_OTHER })
}

/// Says that an increment was not applied, if the error means that: then no copy of it was.
fn not_applied(error: ClientError) -> anyhow::Error {
    let is_certain = is_not_applied(&error);
    let error = anyhow::Error::from(error);
    if is_certain { error.context("the increment was not applied") } else { error }
}

fn is_not_applied(error: &ClientError) -> bool {
    matches!(client_exit_code(error), EXIT_UNREACHABLE | EXIT_REFUSED)
}

fn exit_code(error: &anyhow::Error) -> u8 {
    if error.is::<UsageError>() {
        return EXIT_USAGE;
    }
    error.downcast_ref().map_or(EXIT_OTHER, client_exit_code)
}

fn client_exit_code(error: &ClientError) -> u8 {
    match error {
        error if error.may_be_done() => EXIT_UNKNOWN,
        ClientError::Unreachable { .. } | ClientError::Unavailable { .. } | ClientError::Tls { .. } => EXIT_UNREACHABLE,
        // The closing has begun.
        ClientError::Refused { code: ErrorCode::HoldsRemain, .. } => EXIT_UNKNOWN,
        ClientError::Refused { .. } => EXIT_REFUSED,
        _ => EXIT_OTHER,
    }
}

/// Plain I/O only writes to standard output here, so a broken pipe always means that its reader has closed it.
fn is_closed_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == ErrorKind::BrokenPipe)
}

/// Prints a message to standard error. If that is closed, the message is lost.
fn warn(text: &str) {
    let _ = writeln!(io::stderr(), "dkc: {}", terminal::message(text));
}
