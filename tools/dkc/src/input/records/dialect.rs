//! Splits a table into rows and cells.

use super::numbered::Numbered;
use super::{RECORD_BYTES_MAX, RecordLimiter};
use crate::args::Separator;
use crate::input::cells::{Cells, ENDS_IN_ESCAPE};
use crate::input::columns::split_at_spaces;
use crate::input::escapes::RowError;
use anyhow::{Context, anyhow, bail, ensure};
use csv::{ByteRecord, ReaderBuilder, Terminator};
use std::cell::Cell;
use std::io::{BufRead, Chain, Read};

/// How rows are split into cells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Dialect {
    pub(super) separator: Separator,
    pub(super) has_quotes: bool,
    /// Whether a CR ends a row. Otherwise it is part of the row.
    pub(super) cr_ends: bool,
}

impl Dialect {
    pub(super) const fn quoted(separator: Separator) -> Dialect {
        Dialect { separator, has_quotes: true, cr_ends: true }
    }

    pub(super) const fn unquoted(separator: Separator) -> Dialect {
        Dialect { separator, has_quotes: false, cr_ends: true }
    }

    /// Reads the rows of a file. `left` limits the size of a row. With `unescape`, decodes backslash escapes.
    pub(super) fn rows<R: BufRead>(self, source: R, left: &Cell<usize>, unescape: bool) -> RowReader<'_, R> {
        if unescape {
            let cells = Cells::unescaping(self.separator, self.has_quotes);
            return RowReader::Escaped(Box::new(EscapedRows { source, cells, text: Vec::new(), lines: 0 }));
        }
        let terminator = if self.cr_ends { Terminator::CRLF } else { Terminator::Any(b'\n') };
        // With this line ending, only a row with an open quote reaches the end of the input.
        let source = source.chain(&b"\n"[..]);
        let words = (self.has_quotes && self.separator == Separator::Spaces).then(|| Cells::new(self.separator, true));
        let reader = ReaderBuilder::new()
            .has_headers(false)
            .flexible(true)
            .delimiter(self.separator.byte())
            .quoting(self.has_quotes && words.is_none())
            .terminator(terminator)
            .from_reader(Numbered::new(RecordLimiter::new(source, left)));
        left.set(RECORD_BYTES_MAX);
        let record = ByteRecord::new();
        RowReader::Csv(Box::new(CsvRows { reader, record, separator: self.separator, words, text: Vec::new(), left }))
    }

    /// Joins cells with the separator.
    pub(super) fn join(self, cells: &[impl AsRef<[u8]>]) -> Vec<u8> {
        cells.iter().map(AsRef::as_ref).collect::<Vec<_>>().join(&self.separator.byte())
    }
}

/// A row of a table.
#[derive(Clone)]
pub(super) struct Row<C> {
    /// The line in which it begins.
    pub(super) line: u64,
    /// Its cells, without empty ones at its end.
    pub(super) cells: Vec<C>,
    /// Number of cells, including the empty ones at its end.
    pub(super) width: usize,
}

impl Row<&[u8]> {
    pub(super) fn copied(&self) -> Row<Vec<u8>> {
        Row { line: self.line, cells: self.cells.iter().map(|cell| cell.to_vec()).collect(), width: self.width }
    }
}

/// The input with a final line end, with a limit for each row, and with line numbers.
type Lines<'a, R> = Numbered<RecordLimiter<'a, Chain<R, &'static [u8]>>>;

/// A row, and how it was written.
pub(super) struct WrittenRow<'a> {
    pub(super) row: Row<&'a [u8]>,
    /// Its text, with the byte that ends it.
    pub(super) text: &'a [u8],
    /// What is wrong with its escapes. That does not keep it from showing the layout of its table.
    pub(super) error: Option<RowError>,
}

/// Why a row could not be read.
pub(super) struct Unreadable {
    pub(super) error: anyhow::Error,
    /// What was read of it.
    pub(super) text: Vec<u8>,
}

pub(super) enum RowReader<'a, R> {
    Csv(Box<CsvRows<'a, R>>),
    Escaped(Box<EscapedRows<R>>),
}

impl<R: BufRead> RowReader<'_, R> {
    /// The next row; `None` at the end of the file.
    #[inline]
    pub(super) fn next_row(&mut self) -> Result<Option<WrittenRow<'_>>, Unreadable> {
        match self {
            RowReader::Csv(rows) => match rows.read() {
                Ok(line) => Ok(line.map(|line| rows.row(line))),
                Err(error) => Err(Unreadable { error, text: rows.reader.get_ref().current_row().to_vec() }),
            },
            RowReader::Escaped(rows) => match rows.read() {
                Ok(line) => Ok(line.map(|line| rows.row(line))),
                Err(error) => Err(Unreadable { error, text: rows.text.clone() }),
            },
        }
    }
}

pub(super) struct CsvRows<'a, R> {
    reader: csv::Reader<Lines<'a, R>>,
    record: ByteRecord,
    separator: Separator,
    /// Reads quotes between spaces, which do not follow RFC 4180.
    words: Option<Cells>,
    /// The current line, for `words`.
    text: Vec<u8>,
    left: &'a Cell<usize>,
}

impl<R: Read> CsvRows<'_, R> {
    /// Reads the next row, and returns the line in which it begins.
    fn read(&mut self) -> anyhow::Result<Option<u64>> {
        let read = self.reader.read_byte_record(&mut self.record);
        let line = self.reader.get_ref().line();
        if !read.with_context(|| format!("line {line}: not CSV"))? {
            return Ok(None);
        }
        if self.reader.get_ref().has_ended() {
            bail!("line {line}: a quote is not closed before the end of the file");
        }
        self.left.set(RECORD_BYTES_MAX);
        let bytes = self.reader.position().byte();
        self.reader.get_mut().end_row(bytes);
        Ok(Some(line))
    }

    fn row(&mut self, line: u64) -> WrittenRow<'_> {
        let mut cells: Vec<&[u8]> = match (&mut self.words, self.separator) {
            (Some(words), _) => {
                self.text = self.record.iter().collect::<Vec<_>>().join(&b' ');
                words.push_line(&self.text);
                // A line with a broken quote is one cell, so it fits no layout.
                if words.is_broken() { vec![self.text.trim_ascii()] } else { words.iter().collect() }
            }
            (None, Separator::Spaces) => self.record.iter().flat_map(split_at_spaces).collect(),
            (None, Separator::Byte(_)) => self.record.iter().collect(),
        };
        let width = cells.len();
        while cells.pop_if(|cell| cell.trim_ascii().is_empty()).is_some() {}
        WrittenRow { row: Row { line, cells, width }, text: self.reader.get_ref().last_row(), error: None }
    }
}

pub(super) struct EscapedRows<R> {
    source: R,
    cells: Cells,
    /// The lines of the current row.
    text: Vec<u8>,
    /// Number of lines that were read.
    lines: u64,
}

impl<R: BufRead> EscapedRows<R> {
    /// Reads the next row, and returns the line in which it begins.
    fn read(&mut self) -> anyhow::Result<Option<u64>> {
        let first = self.lines + 1;
        self.text.clear();
        loop {
            let start = self.text.len();
            let mut limited = (&mut self.source).take((RECORD_BYTES_MAX + 1 - start) as u64);
            if limited.read_until(b'\n', &mut self.text).map_err(|error| anyhow!("line {first}: {error}"))? == 0 {
                ensure!(!self.cells.ends_in_escape(), "line {first}: {ENDS_IN_ESCAPE}");
                ensure!(start == 0, "line {first}: a quote is not closed before the end of the file");
                return Ok(None);
            }
            ensure!(self.text.len() <= RECORD_BYTES_MAX, "line {first}: a row has over {RECORD_BYTES_MAX} bytes");

            self.lines += 1;
            let line = &self.text[start..];
            self.cells.push_line(line.strip_suffix(b"\n").unwrap_or(line));
            if !self.cells.is_open() {
                return Ok(Some(first));
            }
        }
    }

    fn row(&self, line: u64) -> WrittenRow<'_> {
        let mut cells: Vec<&[u8]> = self.cells.iter().collect();
        let width = cells.len();
        // A key in the last column may be only white space, but a blank line is no row.
        let is_blank = self.text.trim_ascii().is_empty();
        while cells.pop_if(|cell| is_blank || cell.is_empty()).is_some() {}
        WrittenRow { row: Row { line, cells, width }, text: &self.text, error: self.cells.error() }
    }
}
