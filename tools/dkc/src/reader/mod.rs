//! The reader of `dkc count` and `dkc import`. A count is an import in which every row has the count 1.
//!
//! | step | modules |
//! |---|---|
//! | decompress and decode | `decode`, `text` |
//! | choose one layout | `fields` for a count, `sample` for an import |
//! | split into keys or cells | `lines`, `words`, `cells`, `json`, `logs`, `access_log` |
//! | select the key and the count | `columns`, `table`, `totals`, `counts`, `output` |
//!
//! Input with two plausible readings is refused, and the message names the option for each. Notes only say what was
//! skipped. The keys depend on the bytes and the options alone, never on how the bytes arrive, because every run of a
//! named session must find the same keys. Only [`read_live`] takes a shorter sample if a pipe pauses. Memory is bounded
//! by one row, and by the hashes that `table/padding` keeps.

mod access_log;
mod cells;
mod columns;
mod counts;
pub mod decode;
pub mod exports;
mod fields;
mod json;
mod lines;
mod logs;
mod options;
mod output;
mod sample;
mod table;
mod text;
mod totals;
mod words;

pub use options::{Options, Unit};
pub use text::{BYTE_ORDER_MARK, ROW_BYTES_MAX};

use crate::args::FileFormat;
use dkc::types::operation::KeyState;
use output::Output;
use std::fmt::{self, Display};
use std::io::{self, Read};
use text::Text;

/// What the reader finds. Lines are numbered from 1, and a row has the number of its first line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event<'a> {
    /// A key of a valid length, with its count.
    Key { line: u64, key: &'a [u8], state: KeyState },
    /// What was skipped, or which columns are read.
    Note(&'a str),
    /// The first key that is not UTF-8. Its bytes are kept, except that words are split there.
    NotUtf8 { line: u64 },
    /// A count has skipped a key that is too long.
    TooLong { line: u64 },
    /// A count has skipped a line that lacks the field. Only the first few have a reason.
    NoField { line: u64, reason: Option<&'a str> },
    /// A count has skipped an empty field.
    EmptyField,
    /// A count has a layout without doubtful rows: once a line has a key, no later line is refused.
    Certain,
}

/// Why reading stopped early.
#[derive(Debug)]
pub enum Error {
    /// The receiver of the events accepts no more.
    Stopped,
    Unreadable(io::Error),
    /// The input is wrong or doubtful. The text names the line, and what to do.
    Refused(String),
}

impl Error {
    fn at(line: u64, reason: impl Display) -> Error {
        Error::Refused(format!("line {line}: {reason}"))
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        Error::Unreadable(error)
    }
}

impl Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Stopped => f.write_str("stopped"),
            Error::Unreadable(error) => error.fmt(f),
            Error::Refused(reason) => f.write_str(reason),
        }
    }
}

impl std::error::Error for Error {}

/// Receives the events of an input.
pub type Receiver<'a> = &'a mut dyn FnMut(Event<'_>) -> Result<(), Error>;

/// Waits briefly for more input, and returns whether it has come.
pub type HasMore<'a> = &'a mut dyn FnMut() -> bool;

/// What is known about an input after reading it, even if that has failed.
#[derive(Debug, Default)]
pub struct Summary {
    /// The number of lines at the start whose keys were all passed on.
    pub lines: u64,
    /// Identifies the columns of an import; `None` if they need no options.
    pub columns: Option<String>,
}

/// How the keys of an input are found.
enum Layout {
    Empty,
    Lines,
    EscapedLines,
    Words,
    /// The output of `uniq -c`.
    CountedLines,
    JsonLines,
    /// JSON objects in arrays, or over several lines.
    JsonValues,
    AccessLog,
    /// A log that names its fields in a directive.
    DirectiveLog,
    Table(Box<table::Table>),
}

/// Reads an input to its end, and passes on what it finds.
pub fn read(source: impl Read, options: &Options, receiver: Receiver<'_>) -> (Summary, Result<(), Error>) {
    read_live(source, None, options, receiver)
}

/// Like [`read`], but chooses the layout from fewer lines if `has_more` says that the input has paused.
pub fn read_live<'a>(
    source: impl Read + 'a,
    has_more: Option<HasMore<'a>>,
    options: &Options,
    receiver: Receiver<'_>,
) -> (Summary, Result<(), Error>) {
    let mut out = Output::new(options, receiver);
    let text = Text::open(source, options, has_more).map_err(Error::from);
    let result = text.and_then(|mut text| match read_text(&mut text, options, &mut out) {
        Err(Error::Unreadable(_)) if text.is_cut() => Err(cut_off(text.lines().max(out.summary.lines) + 1)),
        result => result,
    });
    (out.summary, result)
}

fn read_text(text: &mut Text<'_>, options: &Options, out: &mut Output<'_>) -> Result<(), Error> {
    let layout = match options.unit {
        Unit::Lines if options.reading.unescape => Layout::EscapedLines,
        Unit::Lines => Layout::Lines,
        Unit::Words => Layout::Words,
        Unit::Fields => fields::detect(text, options, out)?,
        Unit::Rows if !options.is_export => sample::detect(text, options, out)?,
        Unit::Rows if options.format == Some(FileFormat::Json) => Layout::JsonLines,
        Unit::Rows => Layout::Table(Box::new(table::Table::of_export())),
    };
    if !matches!(layout, Layout::Table(_) | Layout::EscapedLines | Layout::Empty) {
        if options.reading.unescape {
            let reason = "--unescape reads tables, not JSON, logs with named fields or the output of uniq -c";
            return Err(Error::Refused(format!("{reason}; omit the option")));
        }
        if !text.is_converted() {
            out.send(Event::Certain)?;
        }
    }

    // JSON shows a cut by itself.
    if !matches!(layout, Layout::JsonLines | Layout::JsonValues) {
        text.require_line_end();
    }
    match layout {
        Layout::Empty => {}
        Layout::Lines => lines::read(text, out)?,
        Layout::EscapedLines => lines::read_escaped(text, out)?,
        Layout::Words => words::read(text, options, out)?,
        Layout::CountedLines => lines::read_counted(text, options, out)?,
        Layout::JsonLines => json::read_lines(text, options, out)?,
        Layout::JsonValues => json::read_values(text, options, out)?,
        Layout::AccessLog => logs::read_access_log(text, options, out)?,
        Layout::DirectiveLog => logs::read_with_directives(text, options, out)?,
        Layout::Table(table) => table.read(text, options, out)?,
    }
    out.summary.lines = out.summary.lines.max(text.lines());
    // Choosing the layout may have taken the last line.
    if text.is_cut() { Err(cut_off(out.summary.lines)) } else { out.finish() }
}

fn cut_off(line: u64) -> Error {
    Error::Refused(format!(
        "line {line} has no line end, so the input may have been cut off; run the command again with all of the input; \
         if that line is complete, use --accept-last-line"
    ))
}
