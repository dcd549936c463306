//! `dkc import`: loads the counts of a file that `dkc export` or another program wrote.
//!
//! It uses a named session, so that an interrupted import can resume and counts nothing twice. By default, the
//! name is made from the file's decompressed content and the selected columns. Such a name does not recognize a file
//! that was saved again, so without `--add` or `--session`, the keys must be new. Limits and top-ups are not
//! added up, and have rules of their own (`companions`).

mod claims;
mod companions;
mod existing;
mod file;
mod target;
mod undo;

pub(crate) use claims::KeySample;
pub(crate) use file::{CheckedFile, Content};

use crate::args::{Format, ImportArgs, UsageError};
use crate::commands::namespace::selected_metering;
use crate::count::named::{PeriodTarget, Tracked, count_nothing};
use crate::count::report::Report;
use crate::count::{Input, call, progress};
use crate::input::sink::{ClusterSink, Difference, EndReason, InputPosition, Outcome};
use crate::input::source::shown;
use crate::interrupt::Interrupt;
use crate::output::write_line;
use crate::reader::{Error, Event, Options};
use crate::requests::periods::{advise_absolute_time, describe_selected, in_scope};
use crate::{EXIT_UNKNOWN, EXIT_UNREACHABLE, warn};
use anyhow::{Context, ensure};
use claims::Claims;
use dkc::client::blocking::Client;
use dkc::client::core::{Answer, Named, Op};
use dkc::client::{ClientError, Metering};
use dkc::types::error::ErrorCode;
use dkc::types::plural::counted;
use indicatif::HumanCount;
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::time::Instant;
use target::{Naming, PeriodChoice};

const REPLACES_ONLY_LIMITS: &str = "--replace applies only to the limits of a metered namespace, in NAME:limits";

/// Loads the counts of a file. Returns the exit code.
///
/// # Errors
/// The import is refused before anything is sent. Later errors are printed here.
pub(crate) fn run(client: &mut Client, format: Format, args: &ImportArgs) -> anyhow::Result<u8> {
    // The import selects its period.
    in_scope(client, client.scope(), |client| {
        until_signal(|interrupt| {
            let started = Instant::now();
            let file = CheckedFile::open(&args.file, Options::of_import(args), interrupt)?;
            file.notes.iter().for_each(|note| warn(&format!("{}: {note}", shown(&args.file))));
            if args.dry_run {
                return show(&file, format, interrupt);
            }

            let choice = PeriodChoice::of_options(client);
            load(client, &file, args, choice, interrupt, started).context("nothing was counted")
        })
    })
}

/// Where the rows of a file go.
struct Job {
    session: String,
    choice: PeriodChoice,
    /// A default name of a session contains its period, and needs no other record of it.
    target: PeriodTarget,
}

/// Selects the period and the session, checks the keys that have to be new, and sends the rows. Returns the exit code.
/// After an error, nothing was sent.
fn load(
    client: &mut Client,
    file: &CheckedFile,
    args: &ImportArgs,
    choice: PeriodChoice,
    interrupt: &Interrupt,
    started: Instant,
) -> anyhow::Result<u8> {
    if selected_metering(client).is_companion() {
        return companions::Import::new(client, file, args, interrupt).run(client);
    }
    ensure!(args.all || !args.replace, UsageError(REPLACES_ONLY_LIMITS.to_owned()));
    let target = if args.session.is_some() { PeriodTarget::select(client, false)? } else { PeriodTarget::default() };
    let session = prepare(client, file, args, choice)?;
    let needs_new_keys = needs_new_keys(args);
    let claims = if needs_new_keys { Claims::take(client, &file.keys, &session)? } else { Claims::default() };
    let check_and_send = || {
        if needs_new_keys {
            existing::check(client, file, &session, claims.conflict(), interrupt)?;
        }
        if !args.all
            && let Some(period) = describe_selected(client)?
        {
            warn(&format!("importing into {period}"));
        }
        anyhow::Ok(send(client, file, args, Job { session, choice, target }, interrupt, started))
    };
    let result = check_and_send();
    // Requests may still arrive, or another run of this import has taken over.
    if !matches!(result, Ok(EXIT_UNKNOWN | EXIT_UNREACHABLE)) {
        claims.release(client);
    }
    result
}

fn needs_new_keys(args: &ImportArgs) -> bool {
    !args.add && args.session.is_none()
}

/// Checks that a file of `dkc export --all` can be loaded into the selected namespace and period.
///
/// # Errors
/// As for [`run`].
pub(crate) fn check_exported(
    client: &mut Client,
    file: &CheckedFile,
    args: &ImportArgs,
    interrupt: &Interrupt,
) -> anyhow::Result<()> {
    if selected_metering(client).is_companion() {
        return companions::Import::new(client, file, args, interrupt).check(client);
    }
    let session = prepare(client, file, args, PeriodChoice::Absolute)?;
    if needs_new_keys(args) { existing::check(client, file, &session, None, interrupt) } else { Ok(()) }
}

/// Loads a file that has passed [`check_exported`], unless another import has come first. Returns the exit code.
///
/// # Errors
/// As for [`run`].
pub(crate) fn load_exported(
    client: &mut Client,
    file: &CheckedFile,
    args: &ImportArgs,
    interrupt: &Interrupt,
) -> anyhow::Result<u8> {
    load(client, file, args, PeriodChoice::Absolute, interrupt, Instant::now())
}

/// Runs the steps of an import. If they fail after a signal, that is reported as their cause.
pub(crate) fn until_signal(steps: impl FnOnce(&Interrupt) -> anyhow::Result<u8>) -> anyhow::Result<u8> {
    let interrupt = Interrupt::listen()?;
    match steps(&interrupt) {
        Err(_) if interrupt.signal().is_some() => {
            Ok(Report { unit: "row", session: None, files: &[], interrupt: &interrupt }.write_stopped())
        }
        result => result,
    }
}

/// An error with the exit code of a refusal.
pub(crate) fn refusal(text: String) -> anyhow::Error {
    ClientError::Refused { code: ErrorCode::Refused, text }.into()
}

/// Selects the period, checks that the file may be loaded there, and returns the name of its session.
fn prepare(client: &mut Client, file: &CheckedFile, args: &ImportArgs, choice: PeriodChoice) -> anyhow::Result<String> {
    let name = target::select(client, args.session.as_deref().map_or(Naming::Content(file), Naming::Given), choice)?;
    // The server would refuse the first deadline, and leave a session that can never finish.
    if client.scope().at.is_some() && file.has_deadlines {
        return Err(refusal(
            "keys cannot have a TTL in a namespace with periods; use a namespace without periods, or remove the \
             deadlines: dkc import --dry-run -o csv FILE > rows.csv"
                .to_owned(),
        ));
    }
    Ok(name)
}

/// Opens a session. `None` if a signal came.
fn open_session(client: &mut Client, interrupt: &Interrupt, name: &str) -> Option<Result<Named, ClientError>> {
    Some(call(client, interrupt, Op::OpenTracked { name: name.into() })?.and_then(|answer| opened(&answer)))
}

fn opened(answer: &Answer) -> Result<Named, ClientError> {
    match answer {
        Answer::Opened(named) => Ok(*named),
        _ => Err(ClientError::Protocol { reason: "unexpected reply to the opening of a session".to_owned() }),
    }
}

/// Sends the rows, and prints the report. Returns the exit code.
fn send(
    client: &mut Client,
    file: &CheckedFile,
    args: &ImportArgs,
    job: Job,
    interrupt: &Interrupt,
    started: Instant,
) -> u8 {
    let name = job.session.as_str();
    let files = std::slice::from_ref(&args.file);
    let report = Report { unit: "row", session: Some(name), files, interrupt };
    let named = match open_session(client, interrupt, name) {
        Some(Ok(named)) => named,
        Some(Err(error)) => return report.write_failure(&error),
        None => return report.write_stopped(),
    };
    let Some(known) = named.input else { return count_nothing(client, name, &named, &report) };
    let mut input = Input::new(progress(Some(file.content.bytes)), interrupt);
    let is_metered = selected_metering(client) == Metering::Usage;
    let sink = Tracked::new(client, name, &named, known, job.target).restoring(is_metered);
    let mut outcome = add_rows(file, &args.file, &mut input, sink);
    input.finish();

    let undo_advice = undo::explain(client, &mut outcome, name, args);
    let code = report.write(&input.stats, &outcome, started.elapsed());
    undo_advice.iter().for_each(|text| warn(text));
    if outcome.was_counted_before() && args.session.is_none() && !args.all {
        warn(
            "identical files are counted only once, regardless of name and compression; if different files of a job \
             can be identical, give each its own --session",
        );
    }
    let is_other_period = matches!(outcome.difference, Some(Difference::OtherPeriod { .. }));
    if code != 0 && job.choice != PeriodChoice::Absolute && !is_other_period {
        advise_absolute_time(client);
    }
    code
}

fn add_rows(file: &CheckedFile, path: &Path, input: &mut Input<'_>, mut sink: impl ClusterSink) -> Outcome {
    if let Some(columns) = &file.columns {
        sink.select_columns(columns);
    }
    let interrupt = input.interrupt;
    let result = file.read(interrupt, |bytes| input.advance(bytes), &mut |event| {
        let Event::Key { line, key, state } = event else { return Ok(()) };
        sink.begin_line(InputPosition { file: 0, line });
        sink.add_row(key, state).map_err(|_| Error::Stopped)
    });
    match &result {
        Ok(true) => {}
        Ok(false) => input.note(&format!(
            "{}: another program changed the file during the import: parts of its old and of its new content were \
             counted",
            shown(path)
        )),
        Err(_) if interrupt.signal().is_some() || sink.has_failed() => {}
        Err(error) => input.note(&format!("{}: {error}", shown(path))),
    }
    input.stats.is_cut_off = result.is_err();
    sink.finish(if result.is_ok() { EndReason::Whole } else { EndReason::Failed })
}

/// Prints what an import would load.
fn show(file: &CheckedFile, format: Format, interrupt: &Interrupt) -> anyhow::Result<u8> {
    let mut out = BufWriter::new(io::stdout().lock());
    let mut written = Ok(());
    let read = file.read(interrupt, |_| {}, &mut |event| {
        if let Event::Key { key, state, .. } = event {
            written = write_line(&mut out, format, key, state);
        }
        if written.is_ok() { Ok(()) } else { Err(Error::Stopped) }
    });
    written?;
    ensure!(read?, "another program changed the file while it was read");
    out.flush()?;
    warn(&format!("{}; nothing was counted", counted(HumanCount(file.rows), "key")));
    Ok(0)
}
