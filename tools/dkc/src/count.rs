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
use crate::commands::namespace::{has_maximum, is_at_relative, session_name};
use crate::input::decode::{CONVERT, Decoded, refuse_brotli};
use crate::input::key_reader::{KeyCounts, KeyReader, ReadState};
use crate::input::sink::{ClusterSink, Difference, EndReason, InputPosition, Outcome, REQUEST_KEYS, Stopped};
use crate::input::source::{PausableReader, Source, shown};
use crate::input::split::{FieldOptions, SplitEvent, Splitter, Unit};
use crate::interrupt::Interrupt;
use crate::requests::periods::advise_absolute_time;
use crate::warn;
use anyhow::Context;
use dkc::client::ClientError;
use dkc::client::blocking::Client;
use dkc::client::core::{Answer, Op};
use dkc::types::limits::KEY_BYTES_MAX;
use indicatif::{HumanCount, ProgressBar, ProgressDrawTarget, ProgressStyle};
use memchr::{memchr, memrchr};
use named::{Tracked, Untracked};
use report::{InputStats, Report, Rest, field_options};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::cell::RefCell;
use std::fs::File;
use std::io::{self, ErrorKind, IsTerminal, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Instant;
use unnamed::Unnamed;

/// Bytes of input per read, at most.
const CHUNK_BYTES: usize = 256 << 10;
/// Bytes of lines that are processed at a time.
const LINES_BYTES: usize = 16 << 10;
/// Lines without the field that are reported one by one, for each file.
const LINES_REPORTED_MAX: u64 = 5;

/// The kind of session that increments are counted under.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionKind {
    /// The client's own session, without a name.
    Unnamed,
    /// A named session that tracks its input.
    Tracked,
    /// A named session that does not.
    Untracked,
}

/// Counts the input. Returns the exit code.
///
/// # Errors
/// A file cannot be opened, is not text, or lacks the field. Nothing was counted.
pub(crate) fn run(client: &mut Client, args: &CountArgs) -> anyhow::Result<u8> {
    let noun = match (args.words, &args.fields.field) {
        (true, _) => "word",
        (false, Some(_)) => "field",
        (false, None) => "line",
    };
    let standard_input = [PathBuf::from("-")];
    let files = if args.files.is_empty() { standard_input.as_slice() } else { &args.files };
    let interrupt = Interrupt::listen()?;
    let sources = open_all(files, args).context("nothing was counted")?;

    let started = Instant::now();
    let session = args.session.as_ref().map(|name| session_name(client, name));
    let report = Report { unit: noun, session: session.as_deref(), files, interrupt: &interrupt };
    let mut input = Input::new(progress(files), &interrupt);

    // Only the reply says whether a named session tracks its input.
    let begin = session.as_ref().map_or(Op::Connect, |name| Op::OpenTracked { name: name.as_bytes().to_vec() });
    let begun = call(client, &interrupt, begin);
    let outcome = match (begun, &session) {
        (None, _) => return Ok(report.write_stopped()),
        (Some(Err(error)), _) => return Ok(report.write_failure(&error)),
        (Some(Ok(Answer::Opened(named))), Some(name)) => match named.input {
            Some(known) => {
                input.session = SessionKind::Tracked;
                input.count(args, files, sources, Tracked::new(client, name, &named, known))
            }
            None => {
                input.session = SessionKind::Untracked;
                input.count(args, files, sources, Untracked::new(client, name, &named))
            }
        },
        (Some(Ok(_)), _) => input.count(args, files, sources, Unnamed::new(client, has_maximum())),
    };

    input.finish();
    let code = report.write(&input.stats, &outcome, started.elapsed());
    if code != 0 && session.is_some() && is_at_relative() {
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

/// An opened input.
enum OpenedInput {
    File(Decoded<'static>),
    /// A pipe or a terminal. It may have no data yet, so it is decoded later.
    MayPause(Source),
}

/// Opens all files before any is read. Otherwise a typing error in the last name would only be found after the others
/// were counted, and the corrected command would count them twice. Also, a log that is rotated meanwhile stays the same
/// file.
fn open_all(files: &[PathBuf], args: &CountArgs) -> anyhow::Result<Vec<OpenedInput>> {
    let limit = getrlimit(Resource::Nofile);
    // If the limit cannot be raised, opening a file reports it.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
    let open = |index: usize, path: &Path| -> io::Result<OpenedInput> {
        let source = Source::open(path)?;
        if source.may_pause {
            return Ok(OpenedInput::MayPause(source));
        }
        refuse_brotli(path, &source.file)?;
        if args.fields.field.is_some() {
            check_field(&source.file, splitter(args, index, path))?;
        }
        let mut decoded = Decoded::new(source.file);
        if args.words { decoded.expect_utf8() } else { decoded.open() }?;
        Ok(OpenedInput::File(decoded))
    };
    files.iter().enumerate().map(|(index, path)| open(index, path).with_context(|| shown(path))).collect()
}

/// Lines to skip in the file with this index.
fn lines_to_skip(args: &CountArgs, index: usize) -> u64 {
    if index == 0 { args.skip_lines } else { 0 }
}

/// The splitter for the file with this index.
fn splitter(args: &CountArgs, index: usize, path: &Path) -> Splitter {
    let skip = lines_to_skip(args, index);
    match FieldOptions::new(args, path) {
        Some(options) => Splitter::of_field(options, skip),
        None if args.unescape => Splitter::of_escaped_lines(skip),
        None => Splitter::new(if args.words { Unit::Words } else { Unit::Lines }, skip),
    }
}

/// Reads a file at least until a line has the field, so that it is refused before anything is counted. Leaves the file
/// at the same position.
fn check_field(mut file: &File, mut splitter: Splitter) -> io::Result<()> {
    let position = file.stream_position()?;
    let mut source = Decoded::new(file);
    let mut chunk = Vec::new();
    let mut has_field = false;
    let mut is_whole = false;
    while !has_field && !is_whole {
        chunk.clear();
        is_whole = (&mut source).take(CHUNK_BYTES as u64).read_to_end(&mut chunk)? < CHUNK_BYTES;
        let mut check = |event: SplitEvent<'_>| {
            has_field |= matches!(event, SplitEvent::Key { .. } | SplitEvent::EmptyField);
            let SplitEvent::Refused { line, reason } = event else { return Ok(()) };
            Err(io::Error::other(format!("line {line}: {reason}")))
        };
        splitter.feed(&chunk, &mut check)?;
        if is_whole {
            splitter.finish(check)?;
        }
    }
    file.seek(SeekFrom::Start(position)).map(drop)
}

/// A progress bar, if standard error is a terminal.
pub(crate) fn progress(files: &[PathBuf]) -> ProgressBar {
    if !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let length = |file: &PathBuf| file.metadata().ok().filter(|data| data.is_file()).map(|data| data.len());
    let (bar, template) = match files.iter().map(length).sum() {
        Some(bytes) => (ProgressBar::new(bytes), "{wide_bar} {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left"),
        None => (ProgressBar::no_length(), "{spinner} {bytes}, {bytes_per_sec}"),
    };
    bar.with_style(ProgressStyle::with_template(template).expect("a valid template"))
}

/// The state of reading the input.
pub(crate) struct Input<'a> {
    progress: ProgressBar,
    interrupt: &'a Interrupt,
    pub(crate) stats: InputStats,
    pub(crate) session: SessionKind,
    has_warned_of_mark: bool,
}

/// A file that is being counted.
struct InputFile<'a> {
    path: &'a Path,
    /// Its index, from 0.
    index: usize,
    unit: Unit,
}

/// Why a file was not read to its end.
enum SourceError {
    /// A signal came, or the sink accepts no more.
    Stopped,
    Unreadable(io::Error),
}

impl From<Stopped> for SourceError {
    fn from(_: Stopped) -> SourceError {
        SourceError::Stopped
    }
}

impl<'a> Input<'a> {
    pub(crate) fn new(progress: ProgressBar, interrupt: &'a Interrupt) -> Input<'a> {
        Input {
            progress,
            interrupt,
            stats: InputStats::default(),
            session: SessionKind::Unnamed,
            has_warned_of_mark: false,
        }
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
    pub(crate) fn announce(&self, source: &Source) {
        if !source.may_pause || !io::stderr().is_terminal() {
            return;
        }
        if source.is_terminal() {
            self.progress.set_draw_target(ProgressDrawTarget::hidden());
            warn("reading from the terminal; press Ctrl-D at the start of a line to end the input");
        }
        if self.session != SessionKind::Unnamed {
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
    fn count(
        &mut self,
        args: &CountArgs,
        files: &[PathBuf],
        sources: Vec<OpenedInput>,
        sink: impl ClusterSink,
    ) -> Outcome {
        let unit = if args.words { Unit::Words } else { Unit::Lines };
        let sink = RefCell::new(sink);
        if args.fields.field.is_some() {
            sink.borrow_mut().select_columns(&field_options(&args.fields));
        }

        let mut end = EndReason::Whole;
        for (index, (path, source)) in files.iter().zip(sources).enumerate() {
            let source = match source {
                OpenedInput::File(source) => source,
                OpenedInput::MayPause(source) => {
                    self.announce(&source);
                    Decoded::new(PausableReader { source, sink: &sink, interrupt: self.interrupt })
                }
            };
            let skip = lines_to_skip(args, index);
            let mut keys = KeyReader::new(splitter(args, index, path), skip, args.trim);
            let result = self.count_file(&InputFile { path, index, unit }, source, &mut keys, &sink);
            let lines = keys.counts().lines;
            self.stats.keys += keys.counts();
            let read = ReadState { file: index, lines, is_cut: keys.is_cut(), keys: self.stats.keys };

            match result {
                Ok(()) => self.check_skipped(path, skip, lines),
                Err(SourceError::Unreadable(error)) if self.session == SessionKind::Unnamed => {
                    self.note_damaged(path, &error, &Rest::new(&files[..=index], read, args));
                }
                Err(error) => {
                    // Under a named session, the files after a damaged one would no longer be the same input.
                    if let SourceError::Unreadable(error) = error {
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

    /// Reads one file in chunks to its end, and passes its keys to `sink`.
    fn count_file(
        &mut self,
        file: &InputFile<'_>,
        mut source: Decoded<'_>,
        keys: &mut KeyReader,
        sink: &RefCell<impl ClusterSink>,
    ) -> Result<(), SourceError> {
        let mut chunk = vec![0; CHUNK_BYTES];
        // Length of the incomplete last line, at the start of `chunk`.
        let mut held = 0;
        loop {
            let count = match source.read(&mut chunk[held..]) {
                Ok(count) => count,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(_) if self.is_stopped(&*sink.borrow()) => return Err(SourceError::Stopped),
                // The end of an incomplete line may say something else, so the line is not counted.
                Err(error) => return Err(SourceError::Unreadable(error)),
            };
            self.advance(count);
            if source.was_converted() {
                sink.borrow_mut().note_legacy_difference()?;
            }

            let end = held + count;
            let sink = &mut *sink.borrow_mut();
            if count == 0 {
                keys.feed(&chunk[..end], |event, before| self.forward(file, event, before, sink))?;
                keys.finish(|event, before| self.forward(file, event, before, sink))?;
                return Ok(());
            }

            let line_end = memrchr(b'\n', &chunk[held..end]).map(|at| held + at + 1);
            // A line that fills the chunk is processed in parts.
            let taken = line_end.unwrap_or(if end == chunk.len() { end } else { 0 });
            self.take_lines(file, &chunk[..taken], keys, sink)?;
            chunk.copy_within(taken..end, 0);
            held = end - taken;
        }
    }

    /// Processes a few lines at a time, so that a run ends soon after a signal, and between two lines.
    fn take_lines(
        &mut self,
        file: &InputFile<'_>,
        mut text: &[u8],
        keys: &mut KeyReader,
        sink: &mut impl ClusterSink,
    ) -> Result<(), Stopped> {
        while !text.is_empty() {
            let some = &text[..text.len().min(LINES_BYTES)];
            let line_end = memrchr(b'\n', some).or_else(|| memchr(b'\n', text));
            let (lines, rest) = text.split_at(line_end.map_or(text.len(), |at| at + 1));
            keys.feed(lines, |event, before| self.forward(file, event, before, sink))?;
            text = rest;
            if self.is_stopped(sink) {
                return Err(Stopped);
            }
        }
        Ok(())
    }

    /// Gives a key to the sink, or prints what else was found in a file. `before` is what was found in the lines
    /// before.
    #[inline]
    fn forward(
        &mut self,
        file: &InputFile<'_>,
        event: SplitEvent<'_>,
        before: &KeyCounts,
        sink: &mut impl ClusterSink,
    ) -> Result<(), Stopped> {
        let (line, text) = match event {
            SplitEvent::Key { key, line } => {
                sink.next_line(InputPosition { file: file.index, line }, || {
                    let mut keys = self.stats.keys;
                    keys += *before;
                    ReadState { file: file.index, lines: before.lines, is_cut: false, keys }
                })?;
                return sink.add(key, 1);
            }
            SplitEvent::LegacyDiffers => return sink.note_legacy_difference(),
            SplitEvent::NotUtf8 { line } => {
                self.stats.not_utf8 += u64::from(file.unit == Unit::Words);
                let effect = match file.unit {
                    Unit::Lines => "the line is counted with unchanged bytes",
                    Unit::Words => "words are split at the invalid bytes",
                };
                (line, format!("not UTF-8: {effect}; {CONVERT}"))
            }
            SplitEvent::ByteOrderMark { .. } if self.has_warned_of_mark => return Ok(()),
            SplitEvent::ByteOrderMark { line, effect } => {
                self.has_warned_of_mark = true;
                (line, format!("{effect}; if files were joined, pass them as separate arguments"))
            }
            SplitEvent::TooLong { line } => (line, format!("a key of over {KEY_BYTES_MAX} bytes is skipped")),
            SplitEvent::NoField { line, reason } if before.without_field < LINES_REPORTED_MAX => {
                (line, format!("skipped: {reason}"))
            }
            SplitEvent::NoField { .. } | SplitEvent::EmptyField => return Ok(()),
            SplitEvent::Note { line, text } => (line, text.to_owned()),
            SplitEvent::Refused { line, reason } => {
                self.note(&format!("{}, line {line}: {reason}", shown(file.path)));
                self.stats.is_refused = true;
                return Err(Stopped);
            }
        };

        self.progress.suspend(|| warn(&format!("{}, line {line}: {text}", shown(file.path))));
        Ok(())
    }

    /// Whether a signal came, or nothing more can be sent.
    pub(crate) fn is_stopped(&self, sink: &impl ClusterSink) -> bool {
        self.interrupt.signal().is_some() || sink.has_failed()
    }
}
