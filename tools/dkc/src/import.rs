//! `dkc import`: adds the counts of a file that `dkc export` or another program wrote.
//!
//! It always uses a named session, so that an interrupted import can resume and counts nothing twice. By default, the
//! name is made from the file's decompressed content and the selected columns.

mod target;
mod undo;

use crate::args::{FileFormat, Format, ImportArgs};
use crate::count::named::{Tracked, Untracked, successor};
use crate::count::report::{Report, forget_command};
use crate::count::{Input, SessionKind, call, progress};
use crate::input::decode::Decompressed;
use crate::input::records::{Findings, ReadError, ReadOptions, read};
use crate::input::sink::{ClusterSink, EndReason, InputPosition, Outcome, Sink, Stopped};
use crate::input::source::{PausableReader, Source, shown};
use crate::interrupt::Interrupt;
use crate::output::write_line;
use crate::requests::periods::{advise_absolute_time, describe_selected, in_scope};
use crate::{EXIT_OTHER, EXIT_REFUSED, warn};
use anyhow::{Context, bail, ensure};
use dkc::client::ClientError;
use dkc::client::blocking::Client;
use dkc::client::core::{Answer, Named, Op};
use dkc::types::error::ErrorCode;
use dkc::types::ids::Sequence;
use dkc::types::operation::KeyState;
use dkc::types::plural::counted;
use indicatif::HumanCount;
use std::cell::RefCell;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, IsTerminal, Read, Seek, Write};
use std::path::Path;
use std::time::Instant;
use target::{ContentNames, Naming, PeriodChoice};
use xxhash_rust::xxh3::Xxh3;

/// Bytes per read.
const CHUNK_BYTES: usize = 256 << 10;
/// Advice for input with deadlines in a namespace with periods.
const WITHOUT_DEADLINES: &str =
    "use a namespace without periods, or remove the deadlines: dkc import --dry-run -o csv FILE > rows.csv";

/// Adds the counts of a file. Returns the exit code.
///
/// # Errors
/// The file cannot be read. Errors of the cluster are printed here.
pub(crate) fn run(client: &mut Client, format: Format, args: &ImportArgs) -> anyhow::Result<u8> {
    if args.dry_run {
        return show(ReadOptions::of(args), format, &args.file);
    }
    // The import selects its period.
    in_scope(client, client.scope(), |client| import(client, args, None))
}

/// Adds the counts of a file of `dkc export --all` to the selected namespace and period. Returns the exit code.
///
/// # Errors
/// As for [`run`]. Also if the file no longer has the content that was `checked`.
pub(crate) fn restore(client: &mut Client, args: &ImportArgs, checked: Content) -> anyhow::Result<u8> {
    import(client, args, Some(checked))
}

/// Reads a file as an import would, and returns the number of its rows.
///
/// # Errors
/// It cannot be imported.
pub(crate) fn count_rows(file: File, args: &ImportArgs) -> anyhow::Result<u64> {
    let mut rows = RowCount(0);
    match read(BufReader::with_capacity(CHUNK_BYTES, file), ReadOptions::of(args), &mut rows) {
        Err(ReadError::Input(error)) => Err(error),
        Ok(_) | Err(ReadError::Stopped) => Ok(rows.0),
    }
}

/// Imports a file. `checked` is its content, if it belongs to an export of all namespaces.
fn import(client: &mut Client, args: &ImportArgs, checked: Option<Content>) -> anyhow::Result<u8> {
    let reading = ReadOptions::of(args);
    let started = Instant::now();
    let interrupt = Interrupt::listen()?;
    let path = args.file.as_path();
    let source = Source::open(path).with_context(|| shown(path))?;
    // A pipe can only be read once.
    let is_file = !source.may_pause && path != Path::new("-");

    // The file is checked first. If a mistake was found after half of it was counted, the corrected file would have
    // another name, and would be counted again from its start.
    let scanned = if is_file { scan(path, &source.file, reading, &interrupt)? } else { None };
    if interrupt.signal().is_some() {
        return Ok(Report { unit: "row", session: None, files: &[], interrupt: &interrupt }.write_stopped());
    }
    let content = scanned.as_ref().map(|scanned| scanned.content);
    if checked.is_some() {
        ensure!(content == checked, "{} was changed after it was checked, and was not imported", shown(path));
    } else if let Some(scanned) = &scanned
        && !accept_notes(args, &scanned.findings.notes)?
    {
        warn("nothing was counted");
        return Ok(EXIT_OTHER);
    }

    // The name of the session comes from the content, unless one is given. So the same command resumes an import.
    let default_names = scanned.as_ref().map(Scanned::names);
    let Some(naming) = args.session.as_deref().map(Naming::Given).or(default_names.as_ref().map(Naming::Content))
    else {
        bail!("input from a pipe needs a session name: give it one with --session, and use the same name to resume");
    };
    let choice = if checked.is_some() { PeriodChoice::Absolute } else { PeriodChoice::of_options(client) };
    let name = target::select(client, naming, choice)?;

    // The server would refuse the first deadline, and leave a session that can never finish.
    let has_periods = client.scope().at.is_some();
    if has_periods && scanned.as_ref().is_some_and(|scanned| scanned.findings.has_deadlines) {
        warn(&format!("nothing was counted: keys cannot have a TTL in a namespace with periods; {WITHOUT_DEADLINES}"));
        return Ok(EXIT_REFUSED);
    }

    // `import --all` names the period of each file itself.
    if checked.is_none()
        && let Some(period) = describe_selected(client)?
    {
        warn(&format!("importing into {period}"));
    }

    let files = std::slice::from_ref(&args.file);
    let report = Report { unit: "row", session: Some(&name), files, interrupt: &interrupt };
    let mut input = Input::new(progress(files), &interrupt);
    let differs_from_legacy = scanned.is_some_and(|scanned| scanned.findings.differs_from_legacy());

    let mut outcome = match open_session(client, &interrupt, &name, differs_from_legacy) {
        Some(Ok((named, legacy))) => {
            let reading = ReadOptions { legacy, ..reading };
            if let Some(known) = named.input {
                input.session = SessionKind::Tracked;
                let sink = Tracked::new(client, &name, &named, known).restoring();
                add_all(path, source, content, reading, &mut input, &interrupt, sink)
            } else {
                input.session = SessionKind::Untracked;
                let sink = Untracked::new(client, &name, &named);
                add_all(path, source, content, reading, &mut input, &interrupt, sink)
            }
        }
        Some(Err(error)) => return Ok(report.write_failure(&error)),
        None => return Ok(report.write_stopped()),
    };

    // The deadlines in a pipe could not be found before.
    input.stats.is_refused =
        has_periods && outcome.error.as_ref().and_then(ClientError::code) == Some(ErrorCode::Unsupported);
    input.finish();
    let undo_advice = undo::explain(client, &mut outcome, &name, naming, args.unescape);
    let code = report.write(&input.stats, &outcome, started.elapsed());
    undo_advice.iter().for_each(|text| warn(text));
    if outcome.was_counted_before() && args.session.is_none() && checked.is_none() {
        warn(
            "identical files are counted only once, regardless of name and compression; if different files of a job \
             can be identical, give each its own --session",
        );
    }
    if input.stats.is_refused {
        warn(&format!("this import cannot resume, and its counted rows stay; to end it: {}", forget_command(&name)));
        warn(WITHOUT_DEADLINES);
    } else if code != 0 && choice != PeriodChoice::Absolute {
        advise_absolute_time(client);
    }
    Ok(code)
}

/// Prints the notes about a file whose format is ambiguous, and asks whether to go on. Scripts are not asked.
fn accept_notes(args: &ImportArgs, notes: &[String]) -> io::Result<bool> {
    notes.iter().for_each(|note| warn(&format!("{}: {note}", shown(&args.file))));
    if notes.is_empty() || args.yes || !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Ok(true);
    }
    eprint!("Import it like this? `--dry-run` shows the keys. [y/N]: ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}

/// Opens the session of a file. Also returns whether to read the file as the first release did. That matters only if
/// the session does not track its input, and these versions read other keys in the file. Then an import that one of
/// them began continues as it began, and a new import uses another session. `None` if a signal came.
fn open_session(
    client: &mut Client,
    interrupt: &Interrupt,
    name: &str,
    differs_from_legacy: bool,
) -> Option<Result<(Named, bool), ClientError>> {
    let named = match open(client, interrupt, Op::OpenTracked { name: name.into() })? {
        Ok(named) if differs_from_legacy && named.input.is_none() => named,
        result => return Some(result.map(|named| (named, false))),
    };
    if named.settled.max(named.reached) > Sequence(0) {
        warn(
            "an earlier version of dkc began this import, so backslashes and byte order marks are read as in that \
             version",
        );
        return Some(Ok((named, true)));
    }
    // If it stayed open, a later run would conclude that something was sent under it.
    if let Err(error) = call(client, interrupt, Op::Close)? {
        return Some(Err(error));
    }
    Some(open(client, interrupt, Op::Open { name: successor(name) })?.map(|named| (named, false)))
}

fn open(client: &mut Client, interrupt: &Interrupt, op: Op) -> Option<Result<Named, ClientError>> {
    match call(client, interrupt, op)? {
        Ok(Answer::Opened(named)) => Some(Ok(named)),
        Ok(_) => Some(Err(ClientError::Protocol { reason: "unexpected reply to the opening of a session".to_owned() })),
        Err(error) => Some(Err(error)),
    }
}

/// Prints what an import would add.
fn show(reading: ReadOptions<'_>, format: Format, path: &Path) -> anyhow::Result<u8> {
    let open = || if path == Path::new("-") { Source::open(path).map(|source| source.file) } else { File::open(path) };
    let source = open().with_context(|| shown(path))?;
    let mut printer = Shown { out: BufWriter::new(io::stdout().lock()), format, rows: 0, result: Ok(()) };
    match read(source, reading, &mut printer) {
        Ok(findings) => findings.notes.iter().for_each(|note| warn(&format!("{}: {note}", shown(path)))),
        Err(ReadError::Input(error)) => return Err(error.context(shown(path))),
        Err(ReadError::Stopped) => printer.result?,
    }
    printer.out.flush()?;
    warn(&format!("{}; nothing was counted", counted(HumanCount(printer.rows), "key")));
    Ok(0)
}

/// Prints the rows that it receives.
struct Shown<W> {
    out: W,
    format: Format,
    rows: u64,
    result: io::Result<()>,
}

impl<W: Write> Sink for Shown<W> {
    fn add(&mut self, key: &[u8], delta: i64) -> Result<(), Stopped> {
        self.add_row(key, KeyState { count: delta, deadline: None })
    }

    fn add_row(&mut self, key: &[u8], row: KeyState) -> Result<(), Stopped> {
        self.rows += 1;
        self.result = write_line(&mut self.out, self.format, key, row);
        if self.result.is_ok() { Ok(()) } else { Err(Stopped) }
    }
}

/// Adds the counts of a file. `scanned` is what was found in it before, unless it is a pipe.
fn add_all(
    path: &Path,
    source: Source,
    scanned: Option<Content>,
    reading: ReadOptions<'_>,
    input: &mut Input<'_>,
    interrupt: &Interrupt,
    sink: impl ClusterSink,
) -> Outcome {
    input.announce(&source);
    let sink = RefCell::new(sink);

    // If the file has grown meanwhile, the new rows belong to another import.
    let bytes_max = scanned.map_or(u64::MAX, |content| content.bytes);
    let source = PausableReader { source, sink: &sink, interrupt }.take(bytes_max);
    let mut source = Counted { source: Hashed::new(source, interrupt), input: &mut *input };
    let result = read(BufReader::with_capacity(CHUNK_BYTES, &mut source), reading, &mut Shared(&sink));
    let content = source.source.content();

    // For files, they were printed after `scan`.
    if let Ok(findings) = &result
        && scanned.is_none()
    {
        findings.notes.iter().for_each(|note| warn(note));
    }
    if let Err(ReadError::Input(error)) = &result
        && !input.is_stopped(&*sink.borrow())
    {
        input.note(&format!("{}: {error:#}", shown(path)));
    }
    if result.is_ok() && scanned.is_some_and(|scanned| scanned != content) {
        input.note(&format!(
            "{}: another program changed the file during the import: parts of its old and of its new content were \
             counted",
            shown(path)
        ));
    }

    input.stats.is_cut_off = result.is_err();
    sink.into_inner().finish(if result.is_ok() { EndReason::Whole } else { EndReason::Failed })
}

/// Identifies what was read from a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Content {
    pub(crate) bytes: u64,
    /// XXH3 with 128 bits.
    pub(crate) hash: u128,
}

impl Content {
    /// Reads a whole file.
    pub(crate) fn of_file(path: &Path) -> io::Result<Content> {
        let mut file = BufReader::with_capacity(CHUNK_BYTES, File::open(path)?);
        let mut hasher = Xxh3::new();
        let mut bytes = 0;
        while let chunk @ [_, ..] = file.fill_buf()? {
            let length = chunk.len();
            hasher.update(chunk);
            bytes += length as u64;
            file.consume(length);
        }
        Ok(Content { bytes, hash: hasher.digest128() })
    }

    /// The name of the session for this content. It does not depend on the file's path.
    fn session(self) -> String {
        format!("import-{:032x}", self.hash)
    }
}

/// The result of checking a file.
struct Scanned {
    /// The bytes of the file, as they are stored.
    content: Content,
    decompressed: Content,
    findings: Findings,
}

impl Scanned {
    fn read(file: &File, reading: ReadOptions<'_>, interrupt: &Interrupt) -> Result<Scanned, ReadError> {
        let mut stored = Hashed::new(file, interrupt);
        let (findings, decompressed) = {
            let source = Decompressed::open(BufReader::with_capacity(CHUNK_BYTES, &mut stored));
            let mut source = Hashed::new(source.map_err(anyhow::Error::from)?, interrupt);
            (read(&mut source, reading, &mut RowCount(0))?, source.content())
        };
        Ok(Scanned { content: stored.content(), decompressed, findings })
    }

    fn names(&self) -> ContentNames {
        let name = |content: Content| content.session() + &self.findings.session_suffix();
        let compressed = (self.content != self.decompressed).then(|| name(self.content));
        ContentNames { decompressed: name(self.decompressed), compressed }
    }
}

/// Checks a file, and leaves it at its start. `None` if a signal came.
///
/// The import then reads the same open file. If it opened the path again, it could count another file under the name of
/// this one.
fn scan(
    path: &Path,
    mut file: &File,
    reading: ReadOptions<'_>,
    interrupt: &Interrupt,
) -> anyhow::Result<Option<Scanned>> {
    match Scanned::read(file, reading, interrupt) {
        Ok(scanned) => {
            file.rewind().with_context(|| shown(path))?;
            Ok(Some(scanned))
        }
        Err(_) if interrupt.signal().is_some() => Ok(None),
        Err(ReadError::Input(error)) => Err(error.context(format!("{}: nothing was counted", shown(path)))),
        Err(ReadError::Stopped) => unreachable!("what only looks does not stop"),
    }
}

/// Computes the hash of what is read.
struct Hashed<'a, R> {
    source: R,
    bytes: u64,
    hasher: Xxh3,
    interrupt: &'a Interrupt,
}

impl<'a, R> Hashed<'a, R> {
    fn new(source: R, interrupt: &'a Interrupt) -> Hashed<'a, R> {
        Hashed { source, bytes: 0, hasher: Xxh3::new(), interrupt }
    }

    /// What was read so far.
    fn content(&self) -> Content {
        Content { bytes: self.bytes, hash: self.hasher.digest128() }
    }
}

impl<R: Read> Read for Hashed<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.interrupt.signal().is_some() {
            return Err(io::Error::other("stopped"));
        }
        let count = self.source.read(buffer)?;
        self.bytes += count as u64;
        self.hasher.update(&buffer[..count]);
        Ok(count)
    }
}

/// Accepts all rows, and counts them.
struct RowCount(u64);

impl Sink for RowCount {
    fn add(&mut self, _: &[u8], _: i64) -> Result<(), Stopped> {
        self.0 += 1;
        Ok(())
    }
}

/// Records how much was read.
struct Counted<'a, 'b, R> {
    source: R,
    input: &'a mut Input<'b>,
}

impl<R: Read> Read for Counted<'_, '_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.source.read(buffer).inspect(|&count| self.input.advance(count))
    }
}

/// Lets a parser and its input use the same sink. They use it one after the other, never at the same time.
struct Shared<'a, S>(&'a RefCell<S>);

impl<S: Sink> Sink for Shared<'_, S> {
    #[inline]
    fn add(&mut self, key: &[u8], delta: i64) -> Result<(), Stopped> {
        self.0.borrow_mut().add(key, delta)
    }

    #[inline]
    fn add_row(&mut self, key: &[u8], row: KeyState) -> Result<(), Stopped> {
        self.0.borrow_mut().add_row(key, row)
    }

    fn begin_line(&mut self, line: InputPosition) {
        self.0.borrow_mut().begin_line(line);
    }

    fn select_columns(&mut self, identity: &str) {
        self.0.borrow_mut().select_columns(identity);
    }

    fn note_other_format(&mut self, format: FileFormat) {
        self.0.borrow_mut().note_other_format(format);
    }
}
