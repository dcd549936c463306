//! The final report of `dkc count` and `dkc import`: what was counted, what was not, what is unknown, and how to
//! continue.
//!
//! Only measured numbers are printed.

use crate::EXIT_OTHER;
use crate::EXIT_REFUSED;
use crate::EXIT_UNKNOWN;
use crate::EXIT_UNREACHABLE;
use crate::args::{CountArgs, FieldArgs, ResolveId};
use crate::client_exit_code;
use crate::commands::{namespace, session};
use crate::input::progress::{KeyCounts, ReadState};
use crate::input::sink::{Difference, InputPosition, Outcome, is_about_one_key};
use crate::input::source::shown;
use crate::interrupt::{self, Interrupt};
use crate::output::shell;
use crate::warn;
use clap::ValueEnum;
use dkc::client::ClientError;
use dkc::types::error::ErrorCode;
use dkc::types::limits::KEY_BYTES_MAX;
use indicatif::{HumanBytes, HumanCount};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Statistics of the input.
#[derive(Default)]
pub(crate) struct InputStats {
    pub(crate) bytes: u64,
    /// The lines and keys of `dkc count`.
    pub(crate) keys: KeyCounts,
    /// Words that may be incomplete, because the text is not UTF-8.
    pub(crate) not_utf8: u64,
    /// Files that could not be read completely.
    pub(crate) unreadable: u64,
    /// The input was not read to its end.
    pub(crate) is_cut_off: bool,
    /// The rest of the input was refused. The same command would be refused again.
    pub(crate) is_refused: bool,
    /// The rest of the input of `dkc count`.
    pub(crate) rest: Option<Rest>,
}

/// Files that a printed command names, at most.
const FILES_NAMED_MAX: usize = 20;

/// The part of the input that was not read.
pub(crate) struct Rest {
    read: ReadState,
    /// The name of the file where it begins.
    file: String,
    /// A command that counts the rest, if the file can be read again.
    pub(crate) command: Option<String>,
    /// Files at the end that the command does not name.
    unnamed_files: usize,
}

impl Rest {
    /// What follows after `read`.
    pub(crate) fn new(files: &[PathBuf], read: ReadState, args: &CountArgs) -> Rest {
        let files = &files[read.file..];
        // Pipes cannot be read again.
        let is_short = files.len() <= FILES_NAMED_MAX && files.iter().all(|file| file.is_file());
        let named = if is_short { files } else { &files[..1] };
        let names: Option<Vec<_>> = named.iter().map(|file| file.to_str().map(shell::quote_path)).collect();
        // A command can continue only in a regular file, and only between two lines.
        let command = if let Some(names) = names
            && files[0].is_file()
            && !read.is_cut
        {
            let words = if args.words { " --words" } else { "" };
            let reading = args.reading.to_options();
            let skip = if read.lines == 0 { String::new() } else { format!(" --skip-lines {}", read.lines) };
            let fields = field_options(&args.fields);
            Some(format!("dkc{} count{words}{fields}{reading}{skip} {}", namespace::options(), names.join(" ")))
        } else {
            None
        };
        Rest { read, file: name_of(&files[0]), command, unnamed_files: files.len() - named.len() }
    }

    /// Where it begins within its file.
    pub(crate) fn position(&self) -> String {
        match (self.read.lines, self.read.is_cut) {
            (lines, true) => format!("within line {}", HumanCount(lines + 1)),
            (0, false) => "before the first line".to_owned(),
            (lines, false) => format!("after line {}", HumanCount(lines)),
        }
    }
}

/// The name of a file, for messages.
fn name_of(path: &Path) -> String {
    if path == Path::new("-") { "standard input".to_owned() } else { shown(path) }
}

/// The options that select a field, each after a space. This is also a part of the digest of a session's input, so it
/// must not change.
pub(crate) fn field_options(args: &FieldArgs) -> String {
    let format = args.format.and_then(|format| format.to_possible_value());
    let values = [
        ("field", args.field.as_ref().map(|field| field.0.clone())),
        ("separator", args.separator.map(|separator| separator.to_string())),
        ("format", format.map(|format| format.get_name().to_owned())),
    ];
    let values = values.into_iter().filter_map(|(name, value)| Some(format!(" --{name}={}", shell::quote(&value?))));
    let flags = [(" --header", args.header), (" --no-header", args.no_header)];
    values.chain(flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag.to_owned())).collect()
}

/// The command that frees the name of a session.
pub(crate) fn forget_command(name: &str) -> String {
    session::forget_command([name.as_bytes()].into_iter(), &namespace::met())
}

/// The command that resolves requests, with one id per line. Ids are secret, so they are not its arguments.
fn resolve_command(ids: &[ResolveId]) -> String {
    let lines: Vec<String> = ids.iter().map(|id| format!("  {id}\n")).collect();
    format!("dkc resolve - <<END\n{}END", lines.concat())
}

/// Prints the results of a run.
pub(crate) struct Report<'a> {
    /// What a key is read from, for messages: a line, a word, a field or a row.
    pub(crate) unit: &'static str,
    /// The named session, if there is one.
    pub(crate) session: Option<&'a str>,
    pub(crate) files: &'a [PathBuf],
    pub(crate) interrupt: &'a Interrupt,
}

impl Report<'_> {
    /// Reports that the run could not start. It has sent nothing, and what earlier runs counted is unknown. Returns the
    /// exit code.
    pub(crate) fn write_failure(&self, error: &ClientError) -> u8 {
        match self.session.and_then(|name| explain_session_error(name, error)) {
            Some(text) => warn(&text),
            None => warn(&error.to_string()),
        }
        self.code(self.exit_code_of(error), true)
    }

    /// Reports that a signal came before anything was sent. Returns the exit code.
    pub(crate) fn write_stopped(&self) -> u8 {
        warn(&format!("stopped{}; nothing was counted", self.by_signal()));
        self.code(EXIT_OTHER, true)
    }

    /// Prints what was counted and what was not. Returns the exit code of the most serious problem.
    pub(crate) fn write(&self, stats: &InputStats, outcome: &Outcome, elapsed: Duration) -> u8 {
        let tally = &outcome.tally;
        let before = match outcome.difference {
            None | Some(Difference::Grown { .. }) => outcome.counted_before,
            // That was another input.
            Some(_) => 0,
        };

        let rate = tally.acknowledged as f64 / elapsed.as_secs_f64().max(1e-6);
        warn(&format!(
            "{} counted, {} of input read, {:.2} s, {}/s",
            self.with_unit(tally.acknowledged),
            HumanBytes(stats.bytes),
            elapsed.as_secs_f64(),
            self.with_unit(rate as u64),
        ));

        if before > 0 {
            warn(&format!("{} counted before, by an earlier run of the session", self.with_unit_and_verb(before)));
        }
        if let Some(name) = self.session
            && outcome.was_counted_before()
        {
            let name = session::describe(name.as_bytes(), &namespace::met());
            warn(&format!(
                "nothing was counted: session {name} has counted all of this; to count it again, use another --session"
            ));
        }

        self.write_skipped(&stats.keys);
        let code = self.write_errors(outcome);
        if !stats.is_refused || self.session.is_none() {
            self.write_rest(stats, outcome);
        }

        let skipped = stats.keys.too_long + stats.keys.without_field + stats.not_utf8 + stats.unreadable > 0;
        self.code(if skipped && code == 0 { EXIT_OTHER } else { code }, stats.is_cut_off || outcome.unsent > 0)
    }

    /// Prints what was skipped, or may not be intended.
    fn write_skipped(&self, keys: &KeyCounts) {
        if keys.without_field > 0 {
            warn(&format!("lines without the field, which were skipped: {}", HumanCount(keys.without_field)));
        }
        if keys.empty_fields > 0 {
            warn(&format!("{} empty, and not counted", self.with_unit_and_verb(keys.empty_fields)));
        }
        if keys.too_long > 0 {
            let skipped = self.with_unit_and_verb(keys.too_long);
            warn(&format!("{skipped} skipped: over {KEY_BYTES_MAX} bytes, too long for a key"));
        }
    }

    /// Prints the errors of requests. Returns an exit code.
    fn write_errors(&self, outcome: &Outcome) -> u8 {
        let Outcome { tally, error, difference, unknown, .. } = outcome;
        let mut code = 0;
        if let Some(error) = error {
            let trouble = |name| match difference {
                Some(difference) if error.code() == Some(ErrorCode::OtherContent) => {
                    Some(self.explain_difference(name, difference))
                }
                _ => explain_session_error(name, error),
            };
            match (self.session.and_then(trouble), error) {
                (Some(text), _) => warn(&text),
                // The number of unknown increments in all requests is printed below.
                (None, ClientError::Unknown { reason, .. }) => warn(reason),
                (None, error) => warn(&error.to_string()),
            }
            code = match self.exit_code_of(error) {
                // That exit code would mean that nothing was counted.
                EXIT_UNREACHABLE if tally.acknowledged > 0 => EXIT_UNKNOWN,
                code => code,
            };
        }

        if tally.refused > 0 {
            if matches!(error, Some(ClientError::Unreachable { .. } | ClientError::Tls { .. })) {
                warn(&format!("{} not counted: no server was reached", self.with_unit_and_verb(tally.refused)));
            } else if matches!(error, Some(ClientError::Unavailable { .. })) {
                warn(&format!("{} not counted: the cluster was unavailable", self.with_unit_and_verb(tally.refused)));
            } else {
                warn(&format!("{} refused and not counted", self.with_unit_and_verb(tally.refused)));
                code = code.max(EXIT_REFUSED);
            }
        }

        if tally.unknown > 0 {
            let unit = self.unit;
            warn(&format!(
                "{} sent but got no reply: each {unit} was counted once or not at all",
                self.with_unit_and_verb(tally.unknown)
            ));
            // With a named session, running it again settles these requests as well. `dkc resolve` could cancel one,
            // and then the session could not continue after it.
            if self.session.is_none() && !unknown.is_empty() {
                warn("to find out how many of them were counted, run:");
                let _ = writeln!(io::stderr(), "{}", resolve_command(unknown));
            }
            code = EXIT_UNKNOWN;
        }
        code
    }

    /// If not all input was read, explains how to continue.
    fn write_rest(&self, stats: &InputStats, outcome: &Outcome) {
        let by = self.by_signal();

        // A named session resumes by itself. It needs another command only if the input has grown.
        if let Some(name) = self.session {
            let has_failed = outcome.error.as_ref().is_some_and(|error| !is_about_one_key(error));
            let is_over = outcome.error.as_ref().is_some_and(|error| explain_session_error(name, error).is_some());
            let rest = stats.rest.as_ref().and_then(|rest| rest.command.as_ref());
            if let (Some(Difference::Grown { .. }), Some(command)) = (&outcome.difference, rest) {
                warn(&format!("to count the rest, without a session or with another one: {command}"));
            }
            if (stats.is_cut_off || has_failed) && !is_over {
                let name = session::describe(name.as_bytes(), &namespace::met());
                warn(&format!("stopped{by}: run it again to resume; session {name} counts nothing twice"));
            }
            return;
        }

        let Some(rest) = &stats.rest else { return };
        let mut of_all = String::new();
        if self.unit == "line" {
            // With these, all numbers of lines add up to the one where the run stopped.
            if stats.keys.skipped > 0 {
                warn(&format!("{} skipped, because of --skip-lines", self.with_unit_and_verb(stats.keys.skipped)));
            }
            if stats.keys.empty() > 0 {
                warn(&format!("{} empty", self.with_unit_and_verb(stats.keys.empty())));
            }
            if stats.keys.lines != rest.read.lines {
                of_all = format!(" (line {} of all files)", HumanCount(stats.keys.lines));
            }
        }

        let position = format!("{} of {}{of_all}", rest.position(), rest.file);
        warn(&format!("stopped{by} {position}; nothing after that was counted"));
        if let Some(command) = rest.command.as_ref().filter(|_| !stats.is_refused) {
            let missing = outcome.tally.refused + outcome.tally.unknown;
            let without = if missing > 0 { ", except the failed part above" } else { "" };
            warn(&format!("to count the rest{without}: {command}"));
            if rest.unnamed_files > 0 {
                warn(&format!("then count the files after it: {}", HumanCount(rest.unnamed_files as u64)));
            }
            warn("with --session NAME, a count that is run again resumes by itself and counts nothing twice");
        }
    }

    /// Explains a difference of the input, and what to do.
    fn explain_difference(&self, name: &str, difference: &Difference) -> String {
        let forget = forget_command(name);
        let name = session::describe(name.as_bytes(), &namespace::met());
        let position = |position: InputPosition| {
            let file = self.files.get(position.file).map_or_else(|| "the input".into(), |path| name_of(path));
            format!("line {} of {file}", HumanCount(position.line))
        };

        let what = match *difference {
            Difference::Grown { from, is_cut } => {
                let rest = if is_cut { "the rest of " } else { "" };
                let from = position(from);
                return format!(
                    "the input has grown since session {name} counted it: {rest}{from} and what follows were not \
                     counted in this session; another run may have counted some of that since"
                );
            }
            Difference::Changed { up_to } => {
                format!(
                    "they differ before or in {}, or in the selected columns, or an older version read other keys",
                    position(up_to)
                )
            }
            Difference::Shorter => "that was longer".to_owned(),
            Difference::OtherPeriod { ref since, ref at } => {
                return format!(
                    "session {name} belongs to the period since {since}, so nothing was counted; to resume it there, \
                     use {at}; to count this input into another period, use another --session"
                );
            }
            Difference::SameFile => {
                return format!(
                    "session {name} has counted this file, but has read other keys or counts in it; this run is \
                     refused, so that nothing is counted twice"
                );
            }
        };
        format!(
            "session {name} has counted another input than this one: {what}; count this input under another name, \
             or free the name to count all of it: {forget}"
        )
    }

    /// The exit code for an error. If a named session has ended early, this run may have been refused as a whole, but
    /// others have counted some of the input.
    fn exit_code_of(&self, error: &ClientError) -> u8 {
        let has_ended =
            matches!(error.code(), Some(ErrorCode::SessionExpired | ErrorCode::Fenced | ErrorCode::SessionTaken));
        if self.session.is_some() && has_ended { EXIT_UNKNOWN } else { client_exit_code(error) }
    }

    fn by_signal(&self) -> String {
        self.interrupt.signal().map_or_else(String::new, |signal| format!(" by {}", interrupt::name(signal)))
    }

    /// The exit code of the run. That of a signal means that something is left to count, so a run that was complete
    /// before the signal does not have it: a script would count everything again. Nor does it hide what was refused or
    /// is unknown.
    fn code(&self, code: u8, is_incomplete: bool) -> u8 {
        let is_hidden = !is_incomplete || matches!(code, EXIT_REFUSED | EXIT_UNKNOWN);
        match self.interrupt.signal() {
            Some(signal) if !is_hidden => interrupt::exit_code(signal),
            _ => code,
        }
    }

    /// "1 line", "2 lines".
    fn with_unit(&self, count: u64) -> String {
        let plural = if count == 1 { "" } else { "s" };
        format!("{} {}{plural}", HumanCount(count), self.unit)
    }

    /// "1 line was", "2 lines were".
    fn with_unit_and_verb(&self, count: u64) -> String {
        format!("{} {}", self.with_unit(count), if count == 1 { "was" } else { "were" })
    }
}

/// Explains errors after which a named session can never continue, and what to do.
fn explain_session_error(name: &str, error: &ClientError) -> Option<String> {
    let name = session::describe(name.as_bytes(), &namespace::met());
    Some(match error.code()? {
        ErrorCode::OtherContent => format!(
            "the input is not what it was when session {name} began; use the original input, or count the new input \
             under another name"
        ),
        ErrorCode::SessionExpired => format!(
            "session {name} expired before it was complete: some of the input was counted under it, but it is unknown \
             how much; look up keys near the end of the input with `dkc get`, and count what is missing under another \
             name"
        ),
        ErrorCode::Fenced => format!(
            "a request of session {name} was resolved as not applied, which is final: the session cannot continue \
             after it; check the counts, and count what is missing under another name"
        ),
        ErrorCode::SessionTaken => {
            format!("session {name} was opened again elsewhere; only one run at a time can count under it")
        }
        _ => return None,
    })
}
