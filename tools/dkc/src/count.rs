//! `dkc count`: increments a key for every line, word or field of the input.
//!
//! The input is streamed. Memory is bounded by one chunk, a few batches and the requests in flight, however long the
//! input or a line of it is. Requests are pipelined. Their answers are acknowledgements without the new counts. Retries
//! do not count twice. The run stops at the first request that fails; the report then distinguishes acknowledged,
//! refused and unknown increments.
//!
//! How keys are sent, and how a later run continues, depends on the session: see [`crate::count::unnamed`] and
//! [`crate::count::named`].

pub(crate) mod named;
pub(crate) mod report;
pub(crate) mod unnamed;

use crate::args::CountArgs;
use crate::commands::namespace::{has_maximum, is_at_relative, selected_metering, session_name};
use crate::import::refusal;
use crate::input::progress::{KeyCounts, ReadState};
use crate::input::sink::{ClusterSink, Difference, EndReason, InputPosition, Outcome, REQUEST_KEYS};
use crate::input::source::{Observed, PausableReader, Source, Stoppable, shown};
use crate::interrupt::Interrupt;
use crate::reader::decode::refuse_brotli;
use crate::reader::{self, Error, Event, HasMore, Options, Unit};
use crate::requests::periods::{advise_absolute_time, in_scope};
use crate::warn;
use anyhow::Context;
use dkc::client::ClientError;
use dkc::client::blocking::Client;
use dkc::client::core::{Answer, Op};
use dkc::types::limits::KEY_BYTES_MAX;
use indicatif::{HumanCount, ProgressBar, ProgressDrawTarget, ProgressStyle};
use named::{PeriodTarget, Tracked, count_nothing};
use report::{InputStats, Report, Rest, field_options};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::cell::RefCell;
use std::io::{self, IsTerminal, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use unnamed::Unnamed;

/// How long the first lines of a pipe wait for more, which help to choose their layout.
const SAMPLE_WAIT: Duration = Duration::from_millis(100);

/// Counts the input. Returns the exit code.
///
/// # Errors
/// A file cannot be opened, is not text, or lacks the field. Nothing was counted.
pub(crate) fn run(client: &mut Client, args: &CountArgs) -> anyhow::Result<u8> {
    let advice =
        "nothing was counted: lines cannot be counted into limits or top-ups; use `dkc set`, `incr` or `import`";
    if selected_metering(client).is_companion() {
        return Err(refusal(advice.to_owned()));
    }
    // A named session selects its period.
    in_scope(client, client.scope(), |client| count_all(client, args))
}

fn count_all(client: &mut Client, args: &CountArgs) -> anyhow::Result<u8> {
    let noun = match (args.words, &args.fields.field) {
        (true, _) => "word",
        (false, Some(_)) => "field",
        (false, None) => "line",
    };
    let standard_input = [PathBuf::from("-")];
    let files = if args.files.is_empty() { standard_input.as_slice() } else { &args.files };
    let interrupt = Interrupt::listen()?;
    let session = args.session.as_ref().map(|name| session_name(client, name));
    let report = Report { unit: noun, session: session.as_deref(), files, interrupt: &interrupt };
    let started = Instant::now();
    let sources = match open_all(files, args, &interrupt) {
        Err(_) if interrupt.signal().is_some() => return Ok(report.write_stopped()),
        sources => sources.context("nothing was counted")?,
    };
    let is_live = sources.iter().any(|source| source.may_pause);
    let target = match session.as_ref().map(|_| PeriodTarget::select(client, is_live)).transpose() {
        Ok(target) => target.unwrap_or_default(),
        Err(error) => return Ok(report.write_failure(&error)),
    };
    let length = |source: &Source| source.file.metadata().ok().filter(|_| !source.may_pause).map(|data| data.len());
    let mut input = Input::new(progress(sources.iter().map(length).sum()), &interrupt);

    // Only the reply says whether a named session tracks its input.
    let begin = session.as_ref().map_or(Op::Connect, |name| Op::OpenTracked { name: name.as_bytes().to_vec() });
    let outcome = match (call(client, &interrupt, begin), &session) {
        (None, _) => return Ok(report.write_stopped()),
        (Some(Err(error)), _) => return Ok(report.write_failure(&error)),
        (Some(Ok(Answer::Opened(named))), Some(name)) => match named.input {
            Some(known) => input.count(args, files, sources, Tracked::new(client, name, &named, known, target)),
            None => {
                input.finish();
                return Ok(count_nothing(client, name, &named, &report));
            }
        },
        (Some(Ok(_)), _) => input.count(args, files, sources, Unnamed::new(client, has_maximum())),
    };

    input.finish();
    let code = report.write(&input.stats, &outcome, started.elapsed());
    let is_other_period = matches!(outcome.difference, Some(Difference::OtherPeriod { .. }));
    if code != 0 && session.is_some() && is_at_relative() && !is_other_period {
        advise_absolute_time(client);
    }
    Ok(code)
}

/// Runs one operation. Returns `None` if a signal comes first.
pub(crate) fn call(client: &mut Client, interrupt: &Interrupt, op: Op) -> Option<Result<Answer, ClientError>> {
    let id = match client.submit(op) {
        Ok(id) => id,
        Err(error) => return Some(Err(error)),
    };
    while !client.wait_readable(&[interrupt.as_file()], None) {
        if let Some((_, result)) = client.try_done().filter(|(done, _)| *done == id) {
            return Some(result);
        }
    }
    None
}

/// Opens all files before any is read. Otherwise a typing error in the last name would only be found after the others
/// were counted, and the corrected command would count them twice. Also, a log that is rotated meanwhile stays the same
/// file.
fn open_all(files: &[PathBuf], args: &CountArgs, interrupt: &Interrupt) -> anyhow::Result<Vec<Source>> {
    let limit = getrlimit(Resource::Nofile);
    // If the limit cannot be raised, opening a file reports it.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
    let open = |index: usize, path: &Path| -> Result<Source, Error> {
        let source = Source::open(path)?;
        if !source.may_pause {
            refuse_brotli(path, &source.file)?;
            check(&source, &Options::of_count(args, index, path), interrupt)?;
        }
        Ok(source)
    };
    files.iter().enumerate().map(|(index, path)| open(index, path).with_context(|| shown(path))).collect()
}

/// Reads a file as far as a line of it can be refused, so that this happens before anything is counted. Leaves the file
/// at the same position.
fn check(source: &Source, options: &Options, interrupt: &Interrupt) -> Result<(), Error> {
    let mut file = &source.file;
    let position = file.stream_position()?;
    let mut is_certain = false;
    let (_, result) = reader::read(Stoppable { source: file, interrupt }, options, &mut |event| {
        is_certain |= event == Event::Certain;
        let has_field = matches!(event, Event::Key { .. } | Event::EmptyField);
        if is_certain && (has_field || options.unit == Unit::Lines) { Err(Error::Stopped) } else { Ok(()) }
    });
    file.seek(SeekFrom::Start(position))?;
    if matches!(result, Err(Error::Stopped)) { Ok(()) } else { result }
}

/// A progress bar for this many bytes, if standard error is a terminal.
pub(crate) fn progress(bytes: Option<u64>) -> ProgressBar {
    if !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let (bar, template) = match bytes {
        Some(bytes) => (ProgressBar::new(bytes), "{wide_bar} {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left"),
        None => (ProgressBar::no_length(), "{spinner} {bytes}, {bytes_per_sec}"),
    };
    bar.with_style(ProgressStyle::with_template(template).expect("a valid template"))
}

/// The state of reading the input.
pub(crate) struct Input<'a> {
    progress: ProgressBar,
    pub(crate) interrupt: &'a Interrupt,
    pub(crate) stats: InputStats,
}

impl<'a> Input<'a> {
    pub(crate) fn new(progress: ProgressBar, interrupt: &'a Interrupt) -> Input<'a> {
        Input { progress, interrupt, stats: InputStats::default() }
    }

    /// Records that `bytes` more were read.
    pub(crate) fn advance(&mut self, bytes: usize) {
        self.stats.bytes += bytes as u64;
        self.progress.inc(bytes as u64);
    }

    /// Prints that something could not be read.
    pub(crate) fn note(&mut self, text: &str) {
        self.stats.unreadable += 1;
        self.progress.suspend(|| warn(text));
    }

    /// Removes the progress bar.
    pub(crate) fn finish(&self) {
        self.progress.finish_and_clear();
    }

    /// Prints hints for people whose input may pause.
    fn announce(&self, source: &Source, args: &CountArgs) {
        if !source.may_pause || !io::stderr().is_terminal() {
            return;
        }
        if source.is_terminal() {
            self.progress.set_draw_target(ProgressDrawTarget::hidden());
            warn("reading from the terminal; press Ctrl-D at the start of a line to end the input");
        }
        if args.session.is_some() {
            self.progress.suspend(|| {
                warn(&format!(
                    "with --session, input from a pipe or a terminal is sent in steps of {} keys, and the rest when it \
                     ends",
                    HumanCount(REQUEST_KEYS as u64)
                ));
            });
        }
    }

    /// Reads all files, and gives their keys to a sink.
    fn count(&mut self, args: &CountArgs, files: &[PathBuf], sources: Vec<Source>, sink: impl ClusterSink) -> Outcome {
        let sink = RefCell::new(sink);
        if args.fields.field.is_some() {
            sink.borrow_mut().select_columns(&field_options(&args.fields));
        }

        let mut end = EndReason::Whole;
        for (index, (path, source)) in files.iter().zip(sources).enumerate() {
            self.announce(&source, args);
            let may_be_cut = source.may_pause && args.session.is_some();
            let options = Options { is_stream: source.may_pause, may_be_cut, ..Options::of_count(args, index, path) };
            let (read, result) = self.count_file(index, path, &source, &options, &sink);
            let is_stopped = self.interrupt.signal().is_some() || sink.borrow().has_failed();
            match result {
                Ok(()) => self.check_skipped(path, options.skip_lines, read.lines),
                Err(Error::Unreadable(error)) if !is_stopped && args.session.is_none() => {
                    self.note_damaged(path, &error, &Rest::new(&files[..=index], read, args));
                }
                Err(error) => {
                    // Under a named session, the files after a damaged one would no longer be the same input.
                    self.stats.is_refused = matches!(error, Error::Refused(_));
                    if self.stats.is_refused || !is_stopped {
                        self.note(&format!("{}: {error}", shown(path)));
                    }
                    self.stats.is_cut_off = true;
                    self.stats.rest = Some(Rest::new(files, read, args));
                    end = if self.interrupt.signal().is_some() { EndReason::Interrupted } else { EndReason::Failed };
                    break;
                }
            }
        }

        // The sink may have counted less than was read. Then the rest begins where the sink says.
        let outcome = sink.into_inner().finish(end);
        if let Some(read) = outcome.rest {
            self.stats.is_cut_off = true;
            self.stats.keys = read.keys;
            self.stats.rest = Some(Rest::new(files, read, args));
        }
        if let Some(Difference::Grown { from, is_cut }) = outcome.difference {
            let read = ReadState { file: from.file, lines: from.line.saturating_sub(1), is_cut, keys: self.stats.keys };
            self.stats.rest = Some(Rest::new(files, read, args));
        }
        outcome
    }

    /// Reports a file that has fewer lines than were to be skipped. Probably it is not the file that was begun: logs
    /// are rotated.
    fn check_skipped(&mut self, path: &Path, skip: u64, lines: u64) {
        if skip > lines {
            self.note(&format!(
                "{}: nothing was counted: it has {} lines, and --skip-lines {skip} skips them all; is it another file \
                 than before?",
                shown(path),
                HumanCount(lines)
            ));
        }
    }

    /// Reports a file that cannot be read to its end.
    fn note_damaged(&mut self, path: &Path, error: &io::Error, rest: &Rest) {
        self.note(&format!("{}: {error}; stopped {}", shown(path), rest.position()));
        if let Some(command) = &rest.command {
            self.progress.suspend(|| warn(&format!("to count the rest when the file is repaired: {command}")));
        }
    }

    /// Reads one file, and passes its keys to `sink`. Returns how far it was read.
    fn count_file(
        &mut self,
        file: usize,
        path: &Path,
        source: &Source,
        options: &Options,
        sink: &RefCell<impl ClusterSink>,
    ) -> (ReadState, Result<(), Error>) {
        let Input { progress, interrupt, stats: InputStats { bytes, keys: before, not_utf8, .. } } = self;
        let advance = |count: usize| {
            *bytes += count as u64;
            progress.inc(count as u64);
        };
        let mut until = None;
        let mut has_more = || {
            let until = *until.get_or_insert_with(|| Instant::now() + SAMPLE_WAIT);
            source.is_readable_within(until.saturating_duration_since(Instant::now()))
        };
        // Every run of a named session must find the same layout, so that waits for the whole sample.
        let has_more = (options.is_stream && !options.may_be_cut).then_some::<HasMore<'_>>(&mut has_more);
        let source = Observed { source: PausableReader { source, sink, interrupt }, advance };
        let state_after = |lines: u64, found: KeyCounts, is_cut| {
            let mut keys = *before;
            keys += KeyCounts { lines, skipped: options.skip_lines.min(lines), ..found };
            ReadState { file, lines, is_cut, keys }
        };

        let mut found = KeyCounts::default();
        // The last line with a key that was passed on.
        let mut last_line = 0;
        let (summary, result) = reader::read_live(source, has_more, options, &mut |event| {
            let Event::Key { line, key, .. } = event else {
                *not_utf8 += u64::from(options.unit == Unit::Words && matches!(event, Event::NotUtf8 { .. }));
                if let Some(text) = tally(event, options.unit, &mut found) {
                    progress.suspend(|| warn(&format!("{}{text}", shown(path))));
                }
                return Ok(());
            };
            found.lines = line - 1;
            // A run ends between two lines, so that another one can continue there.
            if line != last_line && interrupt.signal().is_some() {
                return Err(Error::Stopped);
            }
            let mut sink = sink.borrow_mut();
            let begun = sink.next_line(InputPosition { file, line }, || state_after(line - 1, found, false));
            begun.and_then(|()| sink.add(key, 1)).map_err(|_| Error::Stopped)?;
            last_line = line;
            found.taken += 1;
            Ok(())
        });

        let lines = summary.lines.max(found.lines);
        let read = state_after(lines, found, last_line > lines);
        *before = read.keys;
        (read, result)
    }
}

/// Counts an event that is not a key. Returns what to print after the name of the file.
fn tally(event: Event<'_>, unit: Unit, found: &mut KeyCounts) -> Option<String> {
    found.too_long += u64::from(matches!(event, Event::TooLong { .. }));
    found.without_field += u64::from(matches!(event, Event::NoField { .. }));
    found.empty_fields += u64::from(event == Event::EmptyField);
    Some(match event {
        Event::Note(text) => format!(": {text}"),
        Event::NotUtf8 { line } if unit == Unit::Words => {
            format!(", line {line}: not UTF-8: words are split at the invalid bytes; see --encoding")
        }
        Event::NotUtf8 { line } => format!(", line {line}: not UTF-8: the key is counted with unchanged bytes"),
        Event::TooLong { line } => format!(", line {line}: a key of over {KEY_BYTES_MAX} bytes is skipped"),
        Event::NoField { line, reason } => format!(", line {line}: skipped: {}", reason?),
        Event::Key { .. } | Event::EmptyField | Event::Certain => return None,
    })
}
