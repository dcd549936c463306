//! Reads files of keys and counts, from `dkc export` or from other programs.
//!
//! | file | what it reads |
//! |---|---|
//! | `table` | CSV, tab-separated lines and other tables |
//! | `dialect` | the rows and cells of a table |
//! | `layout` | the first rows of a table, to detect its separator and its header |
//! | `selection` | the columns of key and count |
//! | `quotes` | rows whose quotes were probably misread |
//! | `extended_log` | logs with a `#Fields` directive |
//! | `uniq` | the output of `uniq -c` |
//! | `json` | objects, one per line or in an array |
//! | `count` | a single count |
//! | `skipped` | rows without a count or a key |
//! | `legacy` | all of these as the first release did |
//!
//! A file with several possible readings is refused, with its columns and the options that select them. A line that
//! does not fit the others is refused, with its content. Where one reading is much more likely than another, or is the
//! one that `dkc` writes, it is used, and a note is printed.

#[cfg(test)]
mod column_tests;
mod count;
#[cfg(test)]
mod database_tests;
mod dialect;
mod extended_log;
mod json;
mod layout;
mod legacy;
mod numbered;
mod quotes;
mod selection;
mod skipped;
mod table;
#[cfg(test)]
mod tests;
mod uniq;

use crate::args::{ColumnArgs, FileFormat, ImportArgs};
use crate::input::byte_order_mark::{BYTE_ORDER_MARK, describe_key};
use crate::input::cells::ONLY_TABLES;
use crate::input::columns::begins_with_total;
use crate::input::decode::{CONVERT, Decoded, Decompressed};
use crate::input::sink::{InputPosition, Sink, Stopped};
use crate::output::keys::{escape, excerpt, has_hex_escapes, is_escaped, unescape};
use anyhow::anyhow;
use dkc::types::limits::KEY_BYTES_MAX;
use dkc::types::operation::KeyState;
use memchr::memchr;
use skipped::{Keyless, Skipped};
use std::cell::Cell;
use std::io::{self, BufRead, Cursor, Read};
use xxhash_rust::xxh3::xxh3_64;

/// A line of an export: a key in base64 or with every byte escaped, a count, and the rest of the object.
const LINE_BYTES_MAX: usize = 8 * KEY_BYTES_MAX + 4_096;
/// Bytes that may be read until a record ends. A buffered reader also reads some of the following records.
const RECORD_BYTES_MAX: usize = LINE_BYTES_MAX + (64 << 10);
/// Size of the sample from which the format is detected. A request of a named session is larger, so this does not delay
/// an import from a pipe that pauses.
const SAMPLE_BYTES: u64 = 16 << 10;

/// Follows advice to correct or export a file again. The new file gets a new session, so its rows would count twice.
const UNDO_FIRST: &str = "if you already imported this file, undo that import first (docs/reference/files.md)";

/// Why reading stopped early.
pub(crate) enum ReadError {
    /// The sink accepted no more.
    Stopped,
    Input(anyhow::Error),
}

impl From<Stopped> for ReadError {
    fn from(_: Stopped) -> ReadError {
        ReadError::Stopped
    }
}

impl From<anyhow::Error> for ReadError {
    fn from(error: anyhow::Error) -> ReadError {
        ReadError::Input(error)
    }
}

/// How to read a file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadOptions<'a> {
    pub(crate) format: FileFormat,
    /// The format comes from `--format`, not from the file's extension.
    pub(crate) is_format_given: bool,
    pub(crate) columns: &'a ColumnArgs,
    /// Backslashes in keys are plain characters, even if they look like escapes.
    pub(crate) plain: bool,
    /// Decode the backslash escapes of databases. Like `trim`, this is no part of the session's name.
    pub(crate) unescape: bool,
    /// Spaces around keys are left out. This is no part of the session's name, so a file does not count again with it.
    pub(crate) trim: bool,
    /// Read as the first release (0.0.1, format level 0) did, to continue an import that it began.
    pub(crate) legacy: bool,
}

impl ReadOptions<'_> {
    /// As the command line says.
    pub(crate) fn of(args: &ImportArgs) -> ReadOptions<'_> {
        ReadOptions {
            is_format_given: args.format.is_some(),
            columns: &args.columns,
            plain: args.plain,
            unescape: args.unescape,
            trim: args.trim,
            ..ReadOptions::new(args.format())
        }
    }

    /// A format without options.
    pub(crate) fn new(format: FileFormat) -> ReadOptions<'static> {
        ReadOptions {
            format,
            is_format_given: false,
            columns: ColumnArgs::NONE,
            plain: false,
            unescape: false,
            trim: false,
            legacy: false,
        }
    }
}

/// What was noticed while reading a file.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// Notes for the user, at most one of each kind.
    pub(crate) notes: Vec<String>,
    /// Whether a row has a deadline.
    pub(crate) has_deadlines: bool,
    noted: Vec<Note>,
    before: LegacyResult,
    /// Identifies the columns that were read; `None` if they need no options.
    columns: Option<String>,
}

impl Findings {
    /// Whether the first release could read this file too, but found other keys.
    pub(crate) fn differs_from_legacy(&self) -> bool {
        self.columns.is_none() && matches!(self.before, LegacyResult::Different | LegacyResult::Unknown)
    }

    /// The part of the default session name that tells these columns from others of the same file. It is empty for the
    /// columns that are read without options, so that a file which was imported without them does not count again.
    pub(crate) fn session_suffix(&self) -> String {
        self.columns.as_ref().map_or_else(String::new, |columns| format!("-{:016x}", xxh3_64(columns.as_bytes())))
    }
}

/// How the first release read the file, compared with the current version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum LegacyResult {
    #[default]
    Same,
    Different,
    /// They refused the file.
    Refused,
    /// They split it into other rows, and may have accepted them.
    Unknown,
}

/// The kinds of notes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Note {
    Backslashes,
    ByteOrderMark,
    NotUtf8,
    Spaces,
    Title,
    Header,
    Comment,
    Tab,
    WideRow,
    Signs,
    Separator,
    Quotes,
    OtherReading,
    FirstTotal,
    LastTotal,
    Empty,
}

/// Reads all keys and counts, and passes them to a sink.
pub(crate) fn read(source: impl Read, reading: ReadOptions<'_>, sink: &mut impl Sink) -> Result<Findings, ReadError> {
    let mut rows = Rows::new(sink, reading);
    if reading.legacy {
        // The file may have been compressed since that import.
        let source = Decompressed::open(source).map_err(anyhow::Error::from)?;
        legacy::read(io::BufReader::with_capacity(RECORD_BYTES_MAX, source), reading.format, rows.sink)?;
        return Ok(rows.findings);
    }

    // The first bytes are a sample, from which the layout is detected.
    let mut source = Decoded::new(source);
    let mut sample = Vec::new();
    (&mut source).take(SAMPLE_BYTES).read_to_end(&mut sample).map_err(anyhow::Error::from)?;
    if source.had_utf8_mark() && reading.format == FileFormat::Text {
        rows.note_legacy(LegacyResult::Different);
    }
    let is_whole = sample.len() < SAMPLE_BYTES as usize;
    if sample.is_empty() {
        return rows.finish();
    }

    // The reader gets the sample again, followed by the rest of the input.
    let start = Sample { bytes: &sample, is_whole };
    let source = Cursor::new(&sample).chain(source);
    let source = io::BufReader::with_capacity(RECORD_BYTES_MAX, source);
    let is_uniq = reading.format == FileFormat::Text && reading.columns == ColumnArgs::NONE && uniq::fits(start);
    let is_json = reading.format == FileFormat::Json || (reading.format == FileFormat::Text && json::fits(start));
    if reading.unescape && (is_json || is_uniq || extended_log::fits(start)) {
        return Err(anyhow!(ONLY_TABLES).into());
    }
    match reading.format {
        FileFormat::Json => json::read(source, reading.columns, start, &mut rows)?,
        FileFormat::Text if is_json => {
            rows.note_legacy(LegacyResult::Refused);
            json::read(source, reading.columns, start, &mut rows)?;
        }
        _ if extended_log::fits(start) => extended_log::read(source, reading, &mut rows)?,
        FileFormat::Text if is_uniq => uniq::read(source, &mut rows)?,
        FileFormat::Text | FileFormat::Csv => table::read(source, reading, start, &mut rows)?,
    }
    rows.finish()
}

/// The start of a file.
#[derive(Clone, Copy)]
struct Sample<'a> {
    bytes: &'a [u8],
    is_whole: bool,
}

impl<'a> Sample<'a> {
    /// Its bytes without an incomplete last line.
    fn whole_lines(self) -> &'a [u8] {
        let end = if self.is_whole { Some(self.bytes.len()) } else { memchr::memrchr2(b'\n', b'\r', self.bytes) };
        &self.bytes[..end.unwrap_or(0)]
    }

    /// Its first line, with any line ending.
    fn first_line(self) -> &'a [u8] {
        &self.bytes[..memchr::memchr2(b'\n', b'\r', self.bytes).unwrap_or(self.bytes.len())]
    }

    /// Its complete lines, without their line endings.
    fn lines(self) -> impl Iterator<Item = &'a [u8]> {
        self.whole_lines().split(|&byte| byte == b'\n').map(|line| line.strip_suffix(b"\r").unwrap_or(line))
    }
}

/// Receives the rows of a file, and passes their keys and counts to a sink.
struct Rows<'a, S> {
    sink: &'a mut S,
    plain: bool,
    trim: bool,
    /// Whether the user has chosen the key column. Then complete rows without a key are skipped.
    skips_keyless: bool,
    /// Whether the file is a table with a header, which `dkc` does not write.
    has_header: bool,
    /// What is numbered, for messages: lines or objects.
    record: &'static str,
    findings: Findings,
    /// Number of rows so far.
    number: u64,
    sum: i128,
    first: Option<TotalRow>,
    last: Option<TotalRow>,
    /// The first cell of the next row, if it looks like the label of a total.
    label: Option<Vec<u8>>,
    skipped: Skipped,
    keyless: Keyless,
}

/// A row that looks like a total.
#[derive(Clone)]
struct TotalRow {
    /// Its first cell, or its key.
    label: Vec<u8>,
    count: i64,
}

impl<'a, S: Sink> Rows<'a, S> {
    fn new(sink: &'a mut S, reading: ReadOptions<'_>) -> Rows<'a, S> {
        Rows {
            sink,
            plain: reading.plain,
            trim: reading.trim,
            skips_keyless: !reading.columns.key_column.is_empty(),
            has_header: false,
            record: "line",
            findings: Findings::default(),
            number: 0,
            sum: 0,
            first: None,
            last: None,
            label: None,
            skipped: Skipped::default(),
            keyless: Keyless::default(),
        }
    }

    /// Records which columns are read, before the first key. `None` stands for those that need no options.
    fn select(&mut self, columns: Option<String>) {
        if let Some(columns) = &columns {
            self.sink.select_columns(columns);
        }
        self.findings.columns = columns;
    }

    /// Looks at the first cell of the next row. A total has its label there, whichever column has the keys.
    fn note_first_cell(&mut self, cell: &[u8]) {
        self.label = begins_with_total(cell).then(|| cell.to_vec());
    }

    /// Notes a key that begins with a byte order mark. The mark must not have been escaped in the file.
    fn note_mark(&mut self, line: u64, key: &[u8]) {
        if key.starts_with(BYTE_ORDER_MARK) {
            let record = self.record;
            self.note(Note::ByteOrderMark, || {
                format!("{record} {line}: {}; if files were joined, import each one separately", describe_key(key))
            });
        }
    }

    /// Adds a key that may be in escaped form.
    fn add_field(&mut self, line: u64, field: &[u8], count: i64) -> Result<(), ReadError> {
        self.note_mark(line, field);
        if memchr(b'\\', field).is_none() {
            return self.add_raw(line, field, count);
        }
        self.compare_escapes_with_legacy(field);
        let Some(key) = (!self.plain && is_escaped(field)).then(|| unescape(field).ok()).flatten() else {
            return self.add_raw(line, field, count);
        };

        // Only `dkc` writes `\xNN`, and it writes no header. Elsewhere, that may be a path such as `lib\x86`.
        let has_hex = has_hex_escapes(field);
        if !has_hex || self.has_header {
            self.note(Note::Backslashes, || {
                // The note is about backslashes, so they are shown as they are.
                let [field, key] = [field, &key].map(|text| escape(text).replace(r"\\", r"\"));
                let reading = match has_hex {
                    true => r"with each \xNN as one byte, as dkc writes binary keys".to_owned(),
                    false => format!("as the key {key}, as dkc and the TSV of databases write it"),
                };
                format!(
                    "line {line}: {field} is read {reading}; if backslashes are plain characters in this file, \
                     use --plain"
                )
            });
        }
        self.add(line, &key, count)
    }

    /// Records how the first release read a text with backslashes. It took each of them for an escape of `dkc`.
    fn compare_escapes_with_legacy(&mut self, text: &[u8]) {
        self.note_legacy(match unescape(text) {
            Ok(key) if key == text || (!self.plain && is_escaped(text)) => LegacyResult::Same,
            Ok(_) => LegacyResult::Different,
            Err(_) => LegacyResult::Refused,
        });
    }

    /// Adds a key as it is in the file. Notes what may not be intended.
    fn add_raw(&mut self, line: u64, key: &[u8], count: i64) -> Result<(), ReadError> {
        if !key.is_ascii() && str::from_utf8(key).is_err() && !key.iter().any(u8::is_ascii_control) {
            self.note(Note::NotUtf8, || {
                format!("line {line}: {} is not UTF-8, and its bytes are kept unchanged; {CONVERT}", excerpt(key))
            });
        }
        self.add_exact(line, key, KeyState { count, deadline: None })
    }

    /// Adds a key whose bytes are certain. Notes spaces, which may not be intended.
    fn add_exact(&mut self, line: u64, key: &[u8], row: KeyState) -> Result<(), ReadError> {
        if key.trim_ascii().len() < key.len() {
            let record = self.record;
            self.note(Note::Spaces, || {
                format!(
                    "{record} {line}: {} has spaces at its ends, which are part of the key; if they are \
                     padding, use --trim",
                    excerpt(key)
                )
            });
        }
        self.add_row(line, key, row)
    }

    /// A key without a deadline.
    fn add(&mut self, line: u64, key: &[u8], count: i64) -> Result<(), ReadError> {
        self.add_row(line, key, KeyState { count, deadline: None })
    }

    fn add_row(&mut self, line: u64, key: &[u8], row: KeyState) -> Result<(), ReadError> {
        let record = self.record;
        let length = key.len();
        let count = row.count;
        if length == 0 {
            return self.skip_keyless(line, count);
        }
        if length > KEY_BYTES_MAX {
            return Err(anyhow!("{record} {line}: a key of {length} bytes; 1 to {KEY_BYTES_MAX} are allowed").into());
        }

        // Reports have their total in the first or in the last row.
        self.number += 1;
        self.sum += i128::from(count);
        let label = self.label.take().or_else(|| begins_with_total(key).then(|| key.to_vec()));
        self.last = label.map(|label| TotalRow { label, count });
        if self.number == 1 {
            self.first.clone_from(&self.last);
        }

        self.findings.has_deadlines |= row.deadline.is_some();
        self.sink.begin_line(InputPosition { file: 0, line });
        Ok(self.sink.add_row(key, row)?)
    }

    /// Skips a row without a count.
    fn skip(&mut self, line: u64) {
        self.note_legacy(LegacyResult::Refused);
        self.skipped.add(line);
    }

    /// Skips a row without a key, or refuses it.
    fn skip_keyless(&mut self, line: u64, count: i64) -> Result<(), ReadError> {
        if !self.skips_keyless {
            let record = self.record;
            return Err(anyhow!("{record} {line}: the key is empty; with --key-column, such rows are skipped").into());
        }
        self.note_legacy(LegacyResult::Refused);
        self.keyless.add(line, count);
        // The total of a report includes it.
        self.sum += i128::from(count);
        Ok(())
    }

    /// Records how the first release read a part of the file. The largest difference counts.
    fn note_legacy(&mut self, before: LegacyResult) {
        self.findings.before = self.findings.before.max(before);
    }

    fn note(&mut self, note: Note, text: impl FnOnce() -> String) {
        if !self.findings.noted.contains(&note) {
            self.findings.noted.push(note);
            self.findings.notes.push(text());
        }
    }

    fn finish(mut self) -> Result<Findings, ReadError> {
        let keyless = self.keyless.finish(self.number > 0, self.record)?;
        let skipped = std::mem::take(&mut self.skipped).finish(self.number > 0, self.record)?;
        self.findings.notes.extend(skipped.into_iter().chain(keyless));
        if self.number == 0 {
            self.note(Note::Empty, || "the file contains no keys".to_owned());
        }

        // Reports that begin with their total often list only a part of the rows, so the sums are not compared.
        if let Some(TotalRow { label, count }) = self.first.take()
            && self.number > 1
        {
            self.note(Note::FirstTotal, || {
                format!("the first row, {}, looks like a total, but its count {count} is added, too", excerpt(&label))
            });
        }
        if let Some(TotalRow { label, count }) = self.last.take()
            && self.number > 2
            && self.sum == 2 * i128::from(count)
        {
            self.note(Note::LastTotal, || {
                format!("the last row, {}, has the sum of all others, but is read as a key, too", excerpt(&label))
            });
        }
        Ok(self.findings)
    }
}

/// Fails if a record is too long, for example because a quote is missing: it would have to be held in memory.
struct RecordLimiter<'a, R> {
    source: R,
    /// Bytes that may still be read before the record has to end. The parser of the records sets it.
    left: &'a Cell<usize>,
    /// What is too long, for the message.
    what: &'static str,
    /// The limit, for the message.
    bytes_max: usize,
}

impl<'a, R> RecordLimiter<'a, R> {
    /// For records of CSV.
    fn new(source: R, left: &'a Cell<usize>) -> RecordLimiter<'a, R> {
        RecordLimiter { source, left, what: "a record (is a quote missing?)", bytes_max: RECORD_BYTES_MAX }
    }
}

impl<R: Read> Read for RecordLimiter<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let most = buffer.len().min(self.left.get());
        if most == 0 && !buffer.is_empty() {
            return Err(io::Error::other(format!("{} has over {} bytes", self.what, self.bytes_max)));
        }
        self.source.read(&mut buffer[..most]).inspect(|&count| self.left.set(self.left.get() - count))
    }
}

/// Reads a line without its line ending. Returns false at the end of the file.
fn read_line(source: &mut impl BufRead, line: &mut Vec<u8>, number: u64, bytes_max: usize) -> Result<bool, ReadError> {
    line.clear();
    let mut limited = source.take(bytes_max as u64);
    let count = limited.read_until(b'\n', line).map_err(|error| anyhow!("line {number}: {error}"))?;
    if line.pop_if(|last| *last == b'\n').is_none() && count == bytes_max {
        return Err(anyhow!("line {number} has over {bytes_max} bytes").into());
    }
    line.pop_if(|last| *last == b'\r');
    Ok(count > 0)
}
